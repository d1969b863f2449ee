//! Tests of the handlers of services.

pub(super) mod agentless;
mod catalog;
mod checks;
mod consul_rules;
mod nomad_json;
mod unconfirmed;

use super::acl_world::*;
use super::outcome::StreamOutcome;
use super::*;
use crate::api::RefusalScope;
use crate::base::service::Extras;
use crate::state::events::{Event, Payload};
use crate::state::service::Scope;
use crate::wire::body::namespace::Namespace;
use crate::wire::body::node_agent::RegisteredService;
use crate::wire::body::query::WriteRequest;
use crate::wire::body::service::*;
use crate::wire::entry::service::{InstanceName, InstanceSpec, ServicesUpdate};

const GET: &str = "ServiceRegistration.GetService";
const LIST: &str = "ServiceRegistration.List";
const DELETE: &str = "ServiceRegistration.DeleteByID";
const INSTANCES: &str = "Holdfast.ServiceInstances";
const SUMMARIES: &str = "Holdfast.ServiceSummaries";

type Arguments<'a> = &'a [(&'a str, Vec<u8>)];

fn service(name: &str, port: i64, tags: &[&str]) -> PublishedService {
    PublishedService {
        name: name.to_owned(),
        address: "192.0.2.1".to_owned(),
        port,
        tags: tags.iter().map(|tag| (*tag).to_owned()).collect(),
        passing: Some(true),
        ..PublishedService::default()
    }
}

fn failing(reason: &str, service: PublishedService) -> PublishedService {
    PublishedService { passing: Some(false), reason: reason.to_owned(), ..service }
}

fn within(namespace: &str, service: PublishedService) -> PublishedService {
    PublishedService { namespace: namespace.to_owned(), ..service }
}

fn rule(namespace: &str, capability: &str) -> String {
    format!("namespace {namespace:?} {{\n capabilities = [{capability:?}]\n}}\n")
}

impl World {
    /// Makes the node ready, and adds the namespace `shop`.
    fn for_services(mut self) -> World {
        self.call("Node.UpdateStatus", &heartbeat(NODE, "ready", SECRET));
        self.caller = World::connection();
        let shop = Namespace { name: "shop".to_owned(), ..Namespace::default() };
        self.write(Command::NamespaceUpsert { namespaces: vec![shop] });
        self
    }

    fn publish_with(&mut self, token: &str, services: &[PublishedService]) -> ServicePublishResponse {
        let request = ServicePublishRequest {
            node_id: NODE.to_owned(),
            service_token: token.to_owned(),
            services: services.to_vec(),
            write: WriteRequest { auth_token: SECRET.to_owned(), ..WriteRequest::default() },
            ..ServicePublishRequest::default()
        };
        self.call_bytes("Holdfast.ServicePublish", &request.to_bytes()).body()
    }

    /// Publishes instances that must all be accepted. Returns whether that wrote an entry.
    fn publish(&mut self, services: &[PublishedService]) -> bool {
        let before = self.written.len();
        let reply = self.publish_with(ROOT, services);
        assert_eq!((reply.refused, reply.meta.index > 0), (Vec::new(), self.written.len() > before));
        reply.meta.index > 0
    }

    fn get_web(&mut self, fields: Arguments<'_>) -> CallResult {
        self.call_as(ROOT, GET, &[&[("ServiceName", text("web"))], fields].concat())
    }

    fn web(&mut self, fields: Arguments<'_>) -> ServiceByNameResponse {
        self.get_web(fields).body()
    }

    fn instances(&mut self, fields: Arguments<'_>) -> Vec<ServiceInstance> {
        self.call_as(ROOT, INSTANCES, fields).body::<ServiceInstancesResponse>().instances
    }

    /// Returns `NAMESPACE/NAME:TAGS` for each listed service.
    fn listed(&mut self, token: &str, fields: Arguments<'_>) -> Vec<String> {
        let reply: ServiceListResponse = self.call_as(token, LIST, fields).body();
        let of_namespace = |NamespaceServices { namespace, services }| {
            services
                .into_iter()
                .map(move |it: ServiceStub| format!("{namespace}/{}:{}", it.service_name, it.tags.join(",")))
        };
        reply.services.into_iter().flat_map(of_namespace).collect()
    }
}

#[test]
fn only_passing_instances_are_listed() {
    let mut world = World::with_node().for_services();
    let broken = [failing("HTTP 503", service("web", 81, &["c"])), failing("", service("db", 1, &[]))];
    world.publish(&[&[service("web", 80, &["b", "a"]), service("web-api", 80, &[])], &broken[..]].concat());
    let expected = ServiceRegistration {
        id: "web-d2656f4199be4e18514b51ef".to_owned(),
        service_name: "web".to_owned(),
        namespace: "default".to_owned(),
        node_id: NODE.to_owned(),
        datacenter: "dc1".to_owned(),
        tags: vec!["b".to_owned(), "a".to_owned()],
        address: "192.0.2.1".to_owned(),
        port: 80,
        create_index: world.state.index().0,
        modify_index: world.state.index().0,
        ..ServiceRegistration::default()
    };
    assert_eq!(world.web(&[]).services, [expected]);
    assert_eq!(world.listed("", &[("Filter", text("Port == 1"))]), ["default/web:a,b", "default/web-api:"]);
    assert_eq!(world.listed("", &[("Prefix", text("web-"))]), ["default/web-api:"]);
    assert!(world.listed("", &[("Namespace", text("shop"))]).is_empty());

    let [instance] = &world.instances(&[("Filter", text("Status == failing and Port == 81"))])[..] else { panic!() };
    assert_eq!((&*instance.node_name, &*instance.reason, instance.since), ("golden-node", "HTTP 503", NOW));
    assert_eq!(world.instances(&[("ServiceName", text("web")), ("NodeID", text(NODE))]).len(), 2);
    assert!(world.instances(&[("NodeID", text(OTHER))]).is_empty());
    let reply: ServiceSummariesResponse = world.call(SUMMARIES, &[("Prefix", text("w"))]).body();
    let rows: Vec<_> =
        reply.services.iter().map(|it| (&*it.service_name, it.listed, it.unlisted, it.tags.len())).collect();
    assert_eq!(rows, [("web", 1, 1, 3), ("web-api", 1, 0, 0)]);
}

#[test]
fn only_a_difference_is_written() {
    let mut world = World::with_node().for_services();
    let (web, db) = (|| service("web", 80, &["a", "b"]), || service("db", 1, &[]));
    let unknown = || PublishedService { passing: None, ..web() };
    assert!(!world.publish(&[]));
    assert!(world.publish(&[unknown(), db()]) && world.web(&[]).services.is_empty());
    assert!(world.publish(&[failing("refused", web()), db()]), "the first result replaces the lack of one");
    let Some(Command::ServicesUpdate(update)) = world.written.last() else { panic!() };
    assert_eq!((update.put.len(), update.remove.len()), (1, 0));
    assert!(world.publish(&[failing("timed out", web()), db()]) && !world.publish(&[db(), unknown()]));
    let undecided = || PublishedService { passing: None, ..failing("refused", web()) };
    assert!(world.publish(&[undecided(), db()]));
    assert!(!world.publish(&[failing("refused", web()), db()]));
    assert!(world.publish(&[failing(&format!("\x1b{}", "é".repeat(500)), web()), db()]));
    assert_eq!(world.instances(&[("Prefix", text("w"))])[0].reason, format!(" {}", "é".repeat(127)));
    assert!(world.publish(&[web()]) && world.instances(&[]).len() == 1);
    assert!(!world.publish(&[unknown()]) && !world.publish(&[service("web", 80, &["b", "a"])]));
    assert!(!world.publish(&[undecided()]));
    assert!(world.publish(&[service("web", 80, &["a"])]));
    let log =
        format!("{:?}", world.written.iter().filter(|it| matches!(it, Command::ServicesUpdate(_))).collect::<Vec<_>>());
    assert!(!log.contains(ROOT) && !log.contains(SECRET));
}

#[test]
fn bad_instances_are_refused_one_by_one() {
    let mut world = World::with_node().for_services();
    let at = |address: &str| PublishedService { address: address.to_owned(), ..service("web", 80, &[]) };
    for (bad, reason) in [
        (service("a b", 80, &[]), "a name has"),
        (service("web", 65_536, &[]), "the port must"),
        (service("web", 81, &[""]), "tag 1 must"),
        (at("0.0.0.0"), "0.0.0.0 is not"),
        (at("::ffff:192.0.2.1"), "an earlier instance"),
        (within("missing", at("192.0.2.2")), "namespace \"missing\" does not exist"),
    ] {
        let refused = world.publish_with("", &[service("web", 80, &[]), bad]).refused;
        assert!(matches!(&refused[..], [one] if one.position == 1 && one.reason.starts_with(reason)), "{refused:?}");
        assert_eq!(world.instances(&[("Namespace", text("*"))]).len(), 1);
    }
    let many: Vec<_> = (1..=257).map(|port| service("web", port, &[])).collect();
    let refused = world.publish_with("", &many).refused;
    let reason = "a publication has at most 256 instances".to_owned();
    assert_eq!(refused, [RefusedService { position: 256, reason }]);
}

#[test]
fn a_full_namespace_refuses_only_growth() {
    let mut world = World::with_node().for_services();
    world.publish(&[service("web", 80, &["a"])]);
    world.register(OTHER, OTHER_SECRET);
    let name = InstanceName { namespace: "default".into(), service: "big".into(), id: "big-1".into() };
    let put = vec![InstanceSpec { tags: vec!["x".repeat(1 << 10).into(); 64 << 10], name, ..InstanceSpec::default() }];
    let node_index = world.state.node(OTHER).unwrap().create_index;
    world.write(Command::ServicesUpdate(ServicesUpdate {
        node_id: OTHER.into(),
        node_index,
        put,
        ..Default::default()
    }));
    let services =
        [failing("x", service("web", 80, &["a"])), service("db", 1, &[]), within("shop", service("db", 1, &[]))];
    let refused = world.publish_with("", &services).refused;
    assert!(matches!(&refused[..], [one] if one.position == 1 && one.reason.contains("is full")), "{refused:?}");
}

#[test]
fn a_full_disk_refuses_only_new_instances() {
    let mut world = World::with_node().for_services();
    world.publish(&[service("web", 80, &[])]);
    world.ctx.growth_refusal = Some("full".into());
    let refused = world.publish_with("", &[failing("x", service("web", 80, &[])), service("db", 1, &[])]).refused;
    assert!(matches!(&refused[..], [one] if one.position == 1 && one.reason == "full"), "{refused:?}");
    assert_eq!((world.listed("", &[]).len(), world.instances(&[]).len()), (0, 1));
}

#[test]
fn an_instance_that_may_not_grow_is_unlisted_and_the_others_follow_their_checks() {
    let mut world = World::with_node().for_services();
    let long = "x".repeat(300);
    world.publish(&[service("api", 1, &["a", "b"]), service("db", 2, &["master"]), service("web", 3, &[])]);
    (world.ctx.growth_refusal, world.ctx.refusal_scope) = (Some("overfull".into()), RefusalScope::Larger);
    let changed =
        [service("api", 1, &["b", &long]), service("db", 2, &["replica"]), failing("x", service("web", 3, &[]))];
    for is_written in [true, false] {
        let reply = world.publish_with("", &changed);
        assert_eq!(reply.refused, [RefusedService { position: 0, reason: "overfull".to_owned() }]);
        assert_eq!((reply.meta.index > 0, world.listed("", &[])), (is_written, vec!["default/db:replica".to_owned()]));
    }
    assert!(world.instances(&[])[0].reason.starts_with("the servers cannot store"));
    assert_eq!(world.state.instances_on(NODE).next().unwrap().spec.tags[..], ["b".into()]);
    world.ctx.refusal_scope = RefusalScope::New;
    world.publish(&changed);
    assert_eq!(world.listed("", &[]), [format!("default/api:b,{long}"), "default/db:replica".to_owned()]);
}

#[test]
fn only_the_node_itself_publishes() {
    let mut world = World::with_node();
    world.register(OTHER, OTHER_SECRET);
    for (node, token, error) in [
        (NODE, "", "node not found"),
        (NODE, OTHER_SECRET, DENIED),
        (NODE, ROOT, DENIED),
        (NOBODY, SECRET, "node not found"),
    ] {
        assert_eq!(world.call_as(token, "Holdfast.ServicePublish", &[("NodeID", text(node))]).error(), error);
    }
}

#[test]
fn the_service_token_needs_submit_job() {
    let mut world = World::with_acls().for_services();
    let services = [service("web", 80, &[]), within("shop", service("web", 80, &[]))];
    let submits = world.token_with(1, &rule("shop", "submit-job"));
    let expired = world.write_token(2, &["policy-1"], &[], -1);
    for (token, positions, cause) in [
        (&*submits, &[0][..], "the node's token lacks"),
        (SECRET, &[0, 1], "the node's token lacks"),
        ("", &[0, 1], "the node has no token"),
        (NOBODY, &[0, 1], "the node's token is unknown"),
        (&*expired, &[0, 1], "the node's token has expired"),
    ] {
        world.publish(&services);
        let refused = world.publish_with(token, &services).refused;
        assert_eq!(refused.iter().map(|one| one.position).collect::<Vec<_>>(), positions);
        assert!(refused[0].reason.starts_with(cause) && refused[0].reason.ends_with("in namespace \"default\""));
        let kept = world.instances(&[("Namespace", text("*"))]);
        assert_eq!((kept.len(), &kept[0].reason), (2, &refused[0].reason));
        assert_eq!(world.web(&[("Namespace", text("*"))]).services.len(), 2 - positions.len());
        for changed in [service("web", 80, &["new"]), service("web", 81, &[]), failing("x", service("web", 80, &[]))] {
            assert_eq!(world.publish_with(token, &[changed, service("db", 1, &[]), services[1].clone()]).meta.index, 0);
        }
    }
    world.publish_with(NOBODY, &[]);
    assert_eq!(world.instances(&[]), [], "a node may always withdraw its own");
}

#[test]
fn reads_and_events_need_read_job() {
    let mut world = World::with_acls().for_services();
    world.publish(&[service("web", 80, &[]), within("shop", service("web", 81, &[]))]);
    let reads = world.token_with(1, &(rule("shop", "read-job") + &rule("default", "list-jobs")));
    let lists = world.token_with(2, &rule("*", "list-jobs"));
    let everywhere = [("Namespace", text("*")), ("ServiceName", text("web"))];
    for method in [LIST, GET, INSTANCES, SUMMARIES] {
        for token in [&*reads, SECRET] {
            assert_eq!(world.call_as(token, method, &[]).error(), DENIED);
        }
        let CallResult::Body(bytes) = world.call_as(&reads, method, &everywhere) else { panic!("{method}") };
        let reply = String::from_utf8_lossy(&bytes);
        assert!(reply.contains("shop") && !reply.contains("default"), "{method}");
    }
    assert_eq!(world.web(&everywhere).services.len(), 2);
    assert!(world.listed(&lists, &everywhere).is_empty());

    let subscribe = |token: &str, namespace: &str| {
        let topics = map(&[("Service", list_of(&["web"]))]);
        let request = map(&[("AuthToken", text(token)), ("Namespace", text(namespace)), ("Topics", topics)]);
        if let StreamOutcome::Events(filter) = world.stream("Event.Stream", &request) { Some(filter) } else { None }
    };
    assert!(subscribe(&reads, "default").is_none() && subscribe(&lists, "*").is_none());
    let event = |namespace: &str| Event {
        topic: "Service",
        kind: "ServiceRegistration",
        key: "web-1".into(),
        filter_keys: vec!["".into(), "web".into()],
        namespace: namespace.into(),
        payload: Payload::Service(Arc::default()),
    };
    for filter in [subscribe(&reads, "shop").unwrap(), subscribe(&reads, "*").unwrap()] {
        assert!(filter.matches(&event("shop")) && !filter.matches(&event("default")));
    }
}

#[test]
fn deletion_needs_a_capability_or_the_secret_of_the_owner() {
    let mut world = World::with_acls().for_services();
    world.register(OTHER, OTHER_SECRET);
    let foreign = with_field(&node_map(NOBODY, ROOT_ACCESSOR, "2.0.5"), "NodePool", &text("gpu"));
    world.write(Command::NodeRegister { node: Raw(foreign.into()) });
    let [deletes, submits, reads] = [(1, "delete-service-registration"), (2, "submit-job"), (3, "read-job")]
        .map(|(nth, capability)| world.token_with(nth, &rule("default", capability)));
    for (token, is_allowed) in [
        (&*deletes, true),
        (&submits, true),
        (SECRET, true),
        (OTHER_SECRET, false),
        (&reads, false),
        (ROOT_ACCESSOR, false),
    ] {
        world.publish(&[service("web", 80, &[])]);
        let id = [("ID", text(&world.web(&[]).services[0].id))];
        let result = world.call_as(token, DELETE, &id);
        assert_eq!(world.web(&[]).services.is_empty(), is_allowed, "{result:?}");
        let error = if is_allowed { "service registration not found" } else { DENIED };
        assert_eq!(world.call_as(token, DELETE, &id).error(), error);
    }
}

#[test]
fn the_filter_comes_before_the_page_and_the_page_before_the_choice() {
    let mut world = World::with_node().for_services();
    world.publish(&(1..=9).map(|port| service("web", port, if port > 3 { &["x"] } else { &[] })).collect::<Vec<_>>());
    let filter = ("Filter", text("Tags contains \"x\""));
    let all = world.web(std::slice::from_ref(&filter)).services;
    assert!(all.len() == 6 && all.is_sorted_by_key(|it| it.id.clone()));
    let first = world.web(&[filter.clone(), ("PerPage", number(4))]);
    assert_eq!((&first.services[..], &first.meta.next_token), (&all[..4], &format!("default.{}", all[4].id)));
    let token = ("NextToken", text(&first.meta.next_token));
    assert_eq!(world.web(&[filter.clone(), token.clone()]).services, all[4..]);
    let chosen = world.web(&[filter, token, ("Choose", text("1|k"))]).services;
    assert!(chosen.len() == 1 && all[4..].contains(&chosen[0]));
    for (choose, count) in [("0|k", 0), ("99|k|l", 9)] {
        assert_eq!(world.web(&[("Choose", text(choose))]).services.len(), count);
    }
    for choose in ["-1|k", "1", "1|", "x|k"] {
        assert!(world.get_web(&[("Choose", text(choose))]).error().contains("400,failed to choose services: Param"));
    }
    for (filter, error) in
        [("(", "400,failed to create result paginator"), ("No == 1", "400,failed to read result page")]
    {
        assert!(world.get_web(&[("Filter", text(filter))]).error().contains(error));
    }
}

#[test]
fn pages_continue_across_namespaces_in_both_directions() {
    let mut world = World::with_node().for_services();
    let names = [("default", "web"), ("default", "web-api"), ("shop", "db"), ("shop", "web")];
    world.publish(&names.map(|(namespace, name)| within(namespace, service(name, 80, &[]))));
    for (method, node, reverse) in [
        (INSTANCES, "", false),
        (INSTANCES, "", true),
        (INSTANCES, NODE, false),
        (SUMMARIES, "", false),
        (SUMMARIES, "", true),
    ] {
        let (mut token, mut expected) = (String::new(), names.to_vec());
        if reverse {
            expected.reverse();
        }
        for (namespace, name) in expected {
            let query = [("Namespace", text("*")), ("PerPage", number(1)), ("NodeID", text(node))];
            let result = world
                .call(method, &[&query[..], &[("Reverse", boolean(reverse)), ("NextToken", text(&token))]].concat());
            let (instances, summaries) =
                (result.body::<ServiceInstancesResponse>(), result.body::<ServiceSummariesResponse>());
            let of_instances =
                instances.instances.iter().map(|it| (&*it.registration.namespace, &*it.registration.service_name));
            let of_summaries = summaries.services.iter().map(|it| (&*it.namespace, &*it.service_name));
            assert_eq!(of_instances.chain(of_summaries).collect::<Vec<_>>(), [(namespace, name)]);
            token = instances.meta.next_token;
        }
        assert_eq!(token, "");
    }
}

#[test]
fn a_query_waits_for_a_change_in_its_own_scope() {
    let mut world = World::with_node().for_services();
    let (web, db) = (|| service("web", 80, &[]), || service("db", 1, &[]));
    world.publish(&[web()]);
    for (services, answered) in [
        (vec![web(), db()], [false, true, false]),
        (vec![web(), db(), failing("x", service("web", 81, &[]))], [false, false, true]),
        (vec![web(), db()], [false, false, true]),
        (vec![web(), db(), within("shop", web())], [false, false, false]),
        (vec![db()], [true, true, true]),
    ] {
        let seen = world.web(&[]).meta.index;
        assert!(world.publish(&services) && world.web(&[]).meta.index > seen);
        let query = [("ServiceName", text("web")), ("MinQueryIndex", number(seen))];
        let scopes = [Scope::listed("default", "web"), Scope::listed("default", ""), Scope::all("default", "web")];
        for ((method, scope), is_answered) in [GET, LIST, INSTANCES].into_iter().zip(scopes).zip(answered) {
            match world.call(method, &query) {
                CallResult::Park(park) => assert_eq!((is_answered, park.keys), (false, vec![scope.watch_key()])),
                other => assert!(is_answered && matches!(other, CallResult::Body(_)), "{method} {services:?}"),
            }
        }
    }
}

#[test]
fn a_new_token_of_the_node_must_publish_the_instances_of_its_files() {
    let mut world = World::with_acls().for_services();
    let narrow = world.token_with(1, &rule("shop", "submit-job"));
    for is_of_file in [true, false] {
        let write = WriteRequest { auth_token: SECRET.to_owned(), ..WriteRequest::default() };
        let request =
            ServicePublishRequest { node_id: NODE.into(), service_token: ROOT.into(), write, ..Default::default() };
        let (id, token, service) = ("db".to_owned(), ROOT.to_owned(), service("db", 1, &[]));
        let registered = vec![RegisteredService { id, token, is_of_file, service, ..Default::default() }];
        let request = ServicePublishRequest { registered, new_token: Some(narrow.clone()), ..request };
        let reply = world.call_bytes("Holdfast.ServicePublish", &request.to_bytes()).body::<ServicePublishResponse>();
        assert_eq!(reply.token_refusal.unwrap().contains("lacks the permission"), is_of_file);
    }
}

#[test]
fn an_instance_of_a_file_keeps_its_address_until_its_restarted_agent_has_one() {
    let mut world = World::with_node().for_services();
    for (host, address, passing, listed) in [
        ("a.example", "192.0.2.1", Some(true), &["192.0.2.1"][..]),
        ("a.example", "", None, &["192.0.2.1"]),
        ("a.example", "192.0.2.2", Some(true), &["192.0.2.2"]),
        ("b.example", "", Some(true), &[]),
    ] {
        let write = WriteRequest { auth_token: SECRET.to_owned(), ..WriteRequest::default() };
        let request = ServicePublishRequest { node_id: NODE.into(), write, ..Default::default() };
        let extras = Some(Extras { host: host.into(), is_unresolved: address.is_empty(), ..Extras::default() });
        let service = PublishedService { address: address.into(), passing, ..service("web", 1, &[]) };
        let one = RegisteredService { id: "web".into(), extras, is_of_file: true, service, ..Default::default() };
        let request = ServicePublishRequest { registered: vec![one], ..request };
        world.call_bytes("Holdfast.ServicePublish", &request.to_bytes()).body::<ServicePublishResponse>();
        assert_eq!(world.web(&[]).services.iter().map(|it| &*it.address).collect::<Vec<_>>(), listed, "{host}");
    }
}
