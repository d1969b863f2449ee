//! Tests of Consul's view of nodes, servers and instances, and of the replies for DNS.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::*;
use crate::base::service::{CheckStatus, Extras};
use crate::wire::body::catalog::{CatalogRequest, CatalogResponse, Endpoints, Target, view};
use crate::wire::body::query::QueryOptions;
use crate::wire::entry::check::{CheckList, CheckRecord, NodeReport, kind};
use crate::wire::entry::liveness::{Contact, LivenessUpdate};
use crate::wire::entry::service::InstanceDetails;

fn ask(view: &str, name: &str) -> CatalogRequest {
    let query = QueryOptions { auth_token: ROOT.to_owned(), ..QueryOptions::default() };
    let [view, name, datacenter] = [view, name, "dc1"].map(str::to_owned);
    CatalogRequest { view, name, datacenter, query, ..CatalogRequest::default() }
}

fn in_rack(rack: &str, request: CatalogRequest) -> CatalogRequest {
    let node_meta = [("rack".to_owned(), rack.to_owned())].into();
    CatalogRequest { node_meta, ..request }
}

fn checked(status: CheckStatus) -> CheckList {
    let record = CheckRecord { id: "up", kind: kind::TTL, notes: "a note", ..CheckRecord::default() };
    CheckList::of([CheckRecord { status: Some(status), ..record }])
}

fn unresolved(host: &str) -> Extras {
    Extras { host: host.to_owned(), is_unresolved: true, ..Extras::default() }
}

/// Returns a world with ACLs, the server `golden`, and the node `n1` in the rack `r1`.
fn world() -> World {
    let mut world = World::with_acls();
    world.write(Command::NodeDeregister { node_ids: vec![NODE.into()] });
    world.add_node("n1", "r1");
    world
}

impl World {
    /// Registers a node whose ID is its name.
    fn add_node(&mut self, name: &str, rack: &str) {
        let head = [("ID", name), ("SecretID", name), ("Name", name), ("Datacenter", "dc1"), ("Status", "ready")];
        let mut fields = head.map(|(key, value)| (key, text(value))).to_vec();
        fields.extend([("HTTPAddr", text("10.0.0.1:4646")), ("Meta", texts(&[("rack", rack)]))]);
        self.write(Command::NodeRegister { node: Raw(map(&fields).into()) });
    }

    /// Adds an instance at 192.0.2.1 to `n1`. Its ID is its name.
    fn add_instance(&mut self, name: &str, extras: Extras, checks: CheckList) {
        let failure = checks.failure(false).map(Into::into);
        let id = InstanceName { namespace: "default".into(), service: name.into(), id: name.into() };
        let put = vec![InstanceSpec { name: id, address: "192.0.2.1".into(), port: 80, tags: Vec::new(), failure }];
        let details = InstanceDetails { id: name.to_owned(), meta: BTreeMap::new(), extras: Some(Box::new(extras)) };
        self.update_n1(put, [(name.to_owned(), details)].into(), [(name.to_owned(), checks)].into(), None);
    }

    fn update_n1(
        &mut self,
        put: Vec<InstanceSpec>,
        details: BTreeMap<String, InstanceDetails>,
        checks: BTreeMap<String, CheckList>,
        report: Option<NodeReport>,
    ) {
        let (node_index, revision) = (self.state.node("n1").unwrap().create_index, self.state.services_revision("n1"));
        let update = ServicesUpdate { node_id: "n1".into(), node_index, revision, put, ..Default::default() };
        self.write(Command::ServicesCheck { update, details, checks, report: report.map(Box::new) });
    }

    fn silence(&mut self, node: &str) {
        let node_index = self.state.node(node).unwrap().create_index;
        let update =
            LivenessUpdate { node_id: node.into(), node_index, contact: Contact::Silent, ..Default::default() };
        self.write(Command::LivenessSetUnconfirmed { updates: vec![update] });
    }

    fn read_catalog(&mut self, request: &CatalogRequest) -> Value {
        serde_json::from_slice(
            &self.call_bytes("Holdfast.Catalog", &request.to_sparse()).body::<CatalogResponse>().json.0,
        )
        .unwrap()
    }

    /// Returns `ID:STATUS` for each check of a list, or of its first row.
    fn statuses(&mut self, request: &CatalogRequest) -> String {
        let rows = self.read_catalog(request);
        let checks = rows.pointer("/0/Checks").unwrap_or(&rows).as_array().unwrap().iter();
        let shown = checks.map(|it| [&it["CheckID"], &it["Status"]].map(|text| text.as_str().unwrap()).join(":"));
        shown.collect::<Vec<_>>().join(" ")
    }

    fn dns_reply(&mut self, request: &CatalogRequest) -> Vec<u8> {
        let CallResult::Body(body) = self.call_bytes("Holdfast.Catalog", &request.to_sparse()) else {
            panic!("no body")
        };
        body
    }

    /// Returns `TARGET:PORT/WEIGHT` for each instance that DNS answers with.
    fn targets(&mut self, view: &str, name: &str) -> Vec<String> {
        let body = self.dns_reply(&ask(view, name));
        let endpoints = Endpoints::parse(&body).unwrap();
        let shown = endpoints.with_tag(None).into_iter().map(|it| match it.target {
            Target::Address(address) => format!("{address}:{}/{}", it.port, it.weight),
            Target::Host(host) => format!("{host}:{}/{}", it.port, it.weight),
        });
        shown.collect()
    }

    /// Returns whether a change ends the wait of a query.
    fn wakes(&mut self, mut request: CatalogRequest, change: impl FnOnce(&mut World)) -> bool {
        let read =
            |world: &mut World, request: &CatalogRequest| world.call_bytes("Holdfast.Catalog", &request.to_sparse());
        request.query.min_query_index = read(self, &request).body::<CatalogResponse>().meta.index;
        let (CallResult::Park(park), mut before) = (read(self, &request), self.state.clone()) else {
            panic!("no wait")
        };
        change(self);
        let entry = Entry { time_unix_nanos: NOW, session: None, command: self.written.last().unwrap().clone() };
        let touched = before.apply(self.state.index(), Term(1), &entry).touched;
        park.keys.iter().any(|key| touched.keys.contains(key) || touched.names.contains(key))
            && matches!(read(self, &request), CallResult::Body(_))
    }
}

#[test]
fn every_row_keeps_the_node_apart_from_the_instance_and_has_its_further_fields() {
    let mut world = world();
    let tagged_addresses = [("grpc".to_owned(), ("grpc://h:1".to_owned(), 1))].into();
    let host = "DB.example.org".to_owned();
    let extras =
        Extras { host, weights: Some([5, 2]), tagged_addresses, enables_tag_override: true, ..Extras::default() };
    world.add_instance("db", extras, checked(CheckStatus::Warning));
    for (view, name, node, meta, service) in [
        (view::SERVICE, "db", "/0/", "NodeMeta", "/0/Service"),
        (view::SERVICE_HEALTH, "db", "/0/Node/", "Meta", "/0/Service/"),
        (view::NODE, "N1", "/Node/", "Meta", "/Services/db/"),
        (view::NODE_SERVICES, "n1", "/Node/", "Meta", "/Services/0/"),
    ] {
        let reply = world.read_catalog(&ask(view, name));
        for (start, field, expected) in [
            (node, "Address", json!("10.0.0.1")),
            (node, "TaggedAddresses/wan", json!("10.0.0.1")),
            (node, meta, json!({ "rack": "r1" })),
            (service, "Address", json!("DB.example.org")),
            (service, "Weights", json!({ "Passing": 5, "Warning": 2 })),
            (service, "TaggedAddresses", json!({ "grpc": { "Address": "grpc://h:1", "Port": 1 } })),
            (service, "EnableTagOverride", json!(true)),
        ] {
            assert_eq!(reply.pointer(&[start, field].concat()), Some(&expected), "{field} in {reply}");
        }
    }
    assert_eq!(world.read_catalog(&ask(view::SERVICE_CHECKS, "db"))[0]["Notes"], "a note");
    assert_eq!(world.read_catalog(&ask(view::NODE, "n2")), Value::Null);
    assert_eq!(world.targets(view::ENDPOINTS, "db"), ["192.0.2.1:80/2"]);
    assert_eq!(world.targets(view::NODE_ENDPOINTS, "n1"), ["10.0.0.1:0/1"]);

    let mut filtered = ask(view::SERVICES, "");
    filtered.query.filter = "NodeMeta.rack == r1 and ServiceMeta.absent != x".to_owned();
    assert_eq!(world.read_catalog(&filtered), json!({ "db": [] }));
}

#[test]
fn an_instance_without_a_check_has_one_only_while_no_visible_check_explains_its_failure() {
    let mut world = world();
    world.add_instance("web", Extras::default(), CheckList::default());
    let (health, checks) = (ask(view::SERVICE_HEALTH, "web"), ask(view::SERVICE_CHECKS, "web"));
    assert_eq!([world.statuses(&health), world.statuses(&checks)], ["serfHealth:passing", ""]);

    let report = |checks| Some(NodeReport { checks, conditions: Vec::new() });
    world.update_n1(Vec::new(), BTreeMap::new(), BTreeMap::new(), report(checked(CheckStatus::Critical)));
    let mut critical = ask(view::CHECKS, "critical");
    assert_eq!([world.statuses(&health), world.statuses(&critical)], ["serfHealth:passing up:critical", "up:critical"]);
    critical.query.auth_token = world.token_with(1, &rule("default", "read-job"));
    assert_eq!(world.statuses(&critical), "service:web:critical");

    world.update_n1(Vec::new(), BTreeMap::new(), BTreeMap::new(), report(CheckList::default()));
    let mut refused = world.state.instances_on("n1").next().unwrap().spec.clone();
    refused.failure = Some("the token has ended".into());
    world.update_n1(vec![refused], BTreeMap::new(), BTreeMap::new(), None);
    assert_eq!(world.statuses(&health), "serfHealth:passing service:web:critical");
    world.silence("n1");
    assert_eq!(world.statuses(&health), "serfHealth:critical service:web:critical");
}

#[test]
fn the_servers_are_the_service_consul_and_share_the_node_of_their_name() {
    let mut world = world();
    let names = |world: &mut World, view, field: &str| -> Value {
        world.read_catalog(&ask(view, "consul")).as_array().unwrap().iter().map(|row| row[field].clone()).collect()
    };
    assert_eq!(world.read_catalog(&ask(view::SERVICES, "")), json!({ "consul": [] }));
    assert_eq!(names(&mut world, view::NODES, "Address"), json!(["127.0.0.1", "10.0.0.1"]));
    assert_eq!(world.statuses(&ask(view::NODE_HEALTH, "golden")), "serfHealth:passing");
    assert_eq!(world.listed(ROOT, &[]), [""; 0]);

    assert!(world.wakes(in_rack("r2", ask(view::SERVICE, "consul")), |world| world.add_node("golden", "r2")));
    assert_eq!(world.read_catalog(&in_rack("r2", ask(view::SERVICES, ""))), json!({ "consul": [] }));
    assert_eq!(names(&mut world, view::NODES, "ID"), json!(["golden", "n1"]));
    assert_eq!(names(&mut world, view::MEMBERS, "Port"), json!([24647, 4646]));
    assert_eq!(world.read_catalog(&ask(view::MEMBERS, view::WAN))[0]["Name"], "golden.dc1");
    assert_eq!(world.read_catalog(&ask(view::NODE, "golden"))["Services"]["consul"]["Port"], 24647);

    world.add_instance("consul", Extras::default(), CheckList::default());
    assert_eq!(world.targets(view::ENDPOINTS, "consul"), ["127.0.0.1:24647/1", "192.0.2.1:80/1"]);
    world.ctx.servers = Arc::from([ServerEntry { status: ServerStatus::Failed, ..world.ctx.servers[0].clone() }]);
    assert_eq!(world.targets(view::ENDPOINTS, "consul"), ["192.0.2.1:80/1"]);
    let passing = CatalogRequest { passing: true, ..ask(view::SERVICE_HEALTH, "consul") };
    assert_eq!(world.read_catalog(&passing).as_array().unwrap().len(), 1);
    assert_eq!(names(&mut world, view::MEMBERS, "Status"), json!([4, 1]));
}

#[test]
fn node_meta_selects_and_wakes_and_needs_the_right_to_read_nodes() {
    let mut world = world();
    world.add_instance("web", Extras::default(), checked(CheckStatus::Passing));
    let blind = world.token_with(1, &rule("default", "read-job"));
    for view in [view::NODES, view::SERVICES, view::SERVICE, view::SERVICE_HEALTH, view::SERVICE_CHECKS, view::CHECKS] {
        let mut request = in_rack("r1", ask(view, if view == view::CHECKS { "any" } else { "web" }));
        let is_empty = |world: &mut World, request: &CatalogRequest| world.read_catalog(request).to_string().len() == 2;
        assert!(world.wakes(request.clone(), |world| world.add_node("n1", "r2")), "{view}");
        assert!(is_empty(&mut world, &request), "{view}");
        assert!(world.wakes(request.clone(), |world| world.add_node("n1", "r1")), "{view}");
        assert!(!is_empty(&mut world, &request), "{view}");
        request.query.auth_token.clone_from(&blind);
        assert!(is_empty(&mut world, &request), "{view}");
    }
    assert!(!world.wakes(ask(view::SERVICE_HEALTH, "web"), |world| world.add_node("n2", "r1")));

    let blindly = |mut request: CatalogRequest| {
        request.query.auth_token.clone_from(&blind);
        request
    };
    assert_eq!(world.read_catalog(&blindly(ask(view::SERVICE, "web")))[0]["NodeMeta"], json!({}));
    assert_eq!(world.read_catalog(&blindly(ask(view::NODE, "n1"))), Value::Null);
    assert_eq!(world.read_catalog(&blindly(ask(view::MEMBERS, ""))), json!([]));
    assert_eq!(
        world.call_bytes("Holdfast.Catalog", &blindly(ask(view::NODE_ENDPOINTS, "n1")).to_sparse()).error(),
        DENIED
    );
}

#[test]
fn the_placeholder_of_a_host_name_that_did_not_resolve_is_given_to_nobody() {
    let mut world = world();
    world.add_instance("web", unresolved("DB.service.dc1.consul."), CheckList::default());
    world.add_instance("db", unresolved("n1.node.consul"), CheckList::default());
    assert_eq!(world.targets(view::ENDPOINTS, "web"), ["db.service.dc1.consul:80/1"]);
    assert_eq!(
        (world.web(&[]).services, &*world.instances(&[])[0].registration.address),
        (Vec::new(), "n1.node.consul")
    );

    let mut request = ask(view::ENDPOINTS, "web");
    let body = world.dns_reply(&request);
    assert!(!String::from_utf8_lossy(&body).contains("192.0.2.1") && !Endpoints::is_empty_reply(&body));
    let followed = Endpoints::parse(&body).unwrap().hosts.followed;
    assert_eq!((&*followed[0].alias, &*followed[1].addresses), ("n1.node.consul", &["10.0.0.1".to_owned()][..]));
    request.query.auth_token =
        world.token_with(1, "namespace \"default\" {\n service \"web\" { policy = \"read\" }\n}");
    assert!(!String::from_utf8_lossy(&world.dns_reply(&request)).contains("n1.node"), "the token may not read db");
}

#[test]
fn a_page_token_can_name_a_service_with_a_dot() {
    let mut world = world();
    ["a", "a-b", "a.b", "a.c"]
        .into_iter()
        .for_each(|name| world.add_instance(name, Extras::default(), CheckList::default()));
    let first: ServiceInstancesResponse = world.call_as(ROOT, INSTANCES, &[("PerPage", number(3))]).body();
    let rest = world.instances(&[("NextToken", text(&first.meta.next_token))]);
    assert_eq!(rest.iter().map(|it| &*it.registration.service_name).collect::<Vec<_>>(), ["a.c"]);
}

#[test]
fn a_dead_node_is_left_out_once_a_live_agent_has_its_name() {
    let mut world = world();
    world.add_instance("web", Extras::default(), checked(CheckStatus::Passing));
    world.silence("n1");
    let critical = |world: &mut World| {
        let lists = [(view::CHECKS, "critical"), (view::SERVICE, "web"), (view::SERVICE_CHECKS, "web")];
        lists.map(|(view, name)| world.read_catalog(&ask(view, name)).as_array().unwrap().len())
    };
    assert_eq!(critical(&mut world), [2, 1, 1]);
    let head = [("ID", "new"), ("SecretID", "new"), ("Name", "n1"), ("Datacenter", "dc1"), ("Status", "ready")];
    let node = Raw(map(&head.map(|(key, value)| (key, text(value)))).into());
    let names = ask(view::SERVICES, "");
    assert!(!world.wakes(names.clone(), |world| world.add_node("n2", "r1")));
    assert!(world.wakes(names.clone(), |world| drop(world.write(Command::NodeRegister { node }))));
    assert_eq!((critical(&mut world), world.read_catalog(&names)), ([0; 3], json!({ "consul": [] })));
    for name_or_id in ["n1", "new"] {
        assert_eq!(world.read_catalog(&ask(view::NODE, name_or_id))["Node"]["ID"], "new");
    }
    assert!(!world.wakes(names.clone(), |world| world.add_node("n2", "r2")));
    let web = json!({ "Node": "rds", "Address": "192.0.2.9", "Service": { "Service": "web" } });
    assert!(world.wakes(names.clone(), |world| world.change_catalog("register", web)));
    assert!(world.wakes(names.clone(), |world| world.change_catalog("deregister", json!({ "Node": "rds" }))));
    let purge = Command::NodeDeregister { node_ids: vec!["new".into()] };
    assert!(world.wakes(names.clone(), |world| drop(world.write(purge))));
    assert_eq!(world.read_catalog(&names), json!({ "consul": [], "web": [] }));
    assert!(!world.wakes(names, |world| world.add_node("n3", "r1")));
}

#[test]
fn a_namesake_that_hides_or_reveals_an_instance_wakes_the_watchers_of_its_service() {
    for view in [view::SERVICE, view::SERVICE_HEALTH, view::SERVICE_CHECKS] {
        let (mut world, web) = (world(), ask(view, "web"));
        world.add_instance("web", Extras::default(), checked(CheckStatus::Passing));
        world.silence("n1");
        assert!(world.wakes(web.clone(), |world| world.add_node("N1", "r1")), "{view}");
        assert_eq!(world.read_catalog(&web), json!([]));
        assert!(!world.wakes(web.clone(), |world| world.add_node("n2", "r1")), "{view}");
        assert!(!world.wakes(web.clone(), |world| world.silence("n2")), "{view}");
        assert!(world.wakes(web.clone(), |world| world.silence("N1")), "{view}");
        let purge = Command::NodeDeregister { node_ids: vec!["N1".into()] };
        assert!(world.wakes(web.clone(), |world| drop(world.write(purge))), "{view}");
        assert_ne!(world.read_catalog(&web), json!([]));
    }
}

#[test]
fn the_liveness_of_a_namesake_wakes_the_watchers_of_nodes() {
    for request in [ask(view::NODES, ""), ask(view::NODE, "n1")] {
        let mut world = world();
        ["N1", "n2"].into_iter().for_each(|name| world.add_node(name, "r1"));
        assert!(world.wakes(request.clone(), |world| world.silence("N1")), "{}", request.view);
        assert!(!world.wakes(request, |world| world.silence("n2")));
    }
}

#[test]
fn of_dead_namesakes_the_one_that_was_alive_last_stays() {
    let mut world = world();
    world.add_node("N1", "r1");
    world.silence("N1");
    let before = world.state.clone();
    world.silence("n1");
    let later = Entry { time_unix_nanos: NOW + 1, session: None, command: world.written.pop().unwrap() };
    let index = std::mem::replace(&mut world.state, before).index();
    world.state.apply(index, Term(1), &later);
    assert_eq!(world.read_catalog(&ask(view::NODE, "n1"))["Node"]["ID"], "n1");
}

#[test]
fn a_namesake_that_is_down_ranks_by_its_last_change_of_status() {
    let mut world = world();
    world.add_node("N1", "r1");
    for (id, updated_at) in [("N1", 100), ("n1", 200)] {
        world.write(Command::NodeUpdateStatus {
            node_id: id.into(),
            status: "down".into(),
            event: None,
            updated_at,
            identity_signing_key_id: String::new(),
            expected_modify_index: None,
        });
    }
    assert_eq!(world.read_catalog(&ask(view::NODE, "n1"))["Node"]["ID"], "n1");
}

#[test]
fn nodes_are_found_by_their_present_names_and_by_their_domains() {
    let mut world = world();
    ["a.Rack.example", "rack.example.org", "xrack.example"].into_iter().for_each(|name| world.add_node(name, "r1"));
    let head = [("ID", "n1"), ("SecretID", "n1"), ("Name", "N2"), ("Datacenter", "dc1"), ("Status", "ready")];
    world.write(Command::NodeRegister { node: Raw(map(&head.map(|(key, value)| (key, text(value)))).into()) });
    let counts = ["n1", "n2", "A.rack.example", "rack.example"].map(|name| world.state.nodes_named(name).count());
    assert_eq!(counts, [0, 1, 1, 0]);
    assert_eq!([".rack.example", ".org", ".rack"].map(|end| world.state.has_node_ending_in(end)), [true, true, false]);
    world.write(Command::NodeDeregister { node_ids: vec!["a.Rack.example".into()] });
    assert!(!world.state.has_node_ending_in(".rack.example"));
}

#[test]
fn a_reader_of_a_service_sees_no_text_of_its_nodes_checks() {
    let mut world = world();
    world.add_instance("web", Extras::default(), CheckList::default());
    let (status, notes, output) = (Some(CheckStatus::Critical), "a note", "a note");
    let checks =
        CheckList::of([CheckRecord { id: "up", kind: kind::TTL, status, notes, output, ..Default::default() }]);
    assert_eq!(checks.failure(true).unwrap(), "node check up");
    let report = NodeReport { checks, ..NodeReport::default() };
    world.update_n1(Vec::new(), BTreeMap::new(), BTreeMap::new(), Some(report));
    let mut request = ask(view::SERVICE_HEALTH, "web");
    assert!(world.read_catalog(&request).to_string().contains("a note"));
    request.query.auth_token = world.token_with(1, &rule("default", "read-job"));
    assert!(!world.read_catalog(&request).to_string().contains("a note"));
    assert!(world.statuses(&request).starts_with("serfHealth:passing up:critical"));
    for (token, is_shown) in [(ROOT, true), (&*request.query.auth_token, false)] {
        let CallResult::Body(body) = world.call_as(token, INSTANCES, &[]) else { panic!("no body") };
        assert_eq!(String::from_utf8_lossy(&body).contains("a note"), is_shown);
    }
}

#[test]
fn dns_follows_the_host_name_of_each_instance() {
    let mut world = world();
    for nth in 0..40 {
        let (address, tag) = (format!("db{nth}.node.consul"), format!("t{}", nth % 20));
        let service = json!({ "ID": nth.to_string(), "Service": "db", "Address": address, "Tags": [tag] });
        world.change_catalog("register", json!({ "Node": "rds", "Address": "192.0.2.9", "Service": service }));
    }
    let body = world.dns_reply(&ask(view::ENDPOINTS, "db"));
    let followed = Endpoints::parse(&body).unwrap().hosts.followed;
    assert!((0..40).all(|nth| followed.iter().any(|it| it.host == format!("db{nth}.node.consul"))));
}

#[test]
fn dns_gets_the_owner_of_an_address_and_metadata_as_far_as_it_may_read() {
    let mut world = world();
    let service = json!({ "Service": "db", "Address": "fd00:0::1" });
    let node = json!({ "Node": "rds", "Address": "192.0.2.9", "NodeMeta": { "a": "b" }, "Service": service });
    world.change_catalog("register", node);
    let blind = world.token_with(1, "namespace \"default\" {\n service \"web\" { policy = \"read\" }\n}");
    for (address, owner) in [("192.0.2.9", "rds.node"), ("fd00::1", "db.service"), ("192.0.2.8", "")] {
        let mut request = ask(view::OWNER, address);
        assert_eq!(Endpoints::parse(&world.dns_reply(&request)).unwrap().owner, owner);
        request.query.auth_token.clone_from(&blind);
        assert_eq!(Endpoints::parse(&world.dns_reply(&request)).unwrap().owner, "");
    }
    for (has_meta, pairs) in [(false, &[][..]), (true, &[("a", "b")])] {
        let body = world.dns_reply(&CatalogRequest { has_meta, ..ask(view::NODE_ENDPOINTS, "rds") });
        assert_eq!(Endpoints::parse(&body).unwrap().meta, pairs);
    }
}

#[test]
fn small_selections_are_not_sized_as_the_whole_state() {
    use crate::api::cost::{is_small_call, listed_bytes};
    let mut world = world();
    (0..600).for_each(|nth| world.add_node(&format!("m{nth}"), "r2"));
    world.add_instance("web", Extras::default(), checked(CheckStatus::Critical));
    let size = |request: CatalogRequest| {
        let (method, body) = (method("Holdfast.Catalog").unwrap(), request.to_sparse());
        (is_small_call(method, &body, &world.state), listed_bytes(method, &body, &world.state) < 8192)
    };
    let racks = ["r1", "r2"].map(|rack| in_rack(rack, ask(view::CHECKS, "any")));
    for request in
        [ask(view::NODE_HEALTH, "N1"), ask(view::NODE, "n1"), ask(view::CHECKS, "critical"), racks[0].clone()]
    {
        assert_eq!(size(request), (true, true));
    }
    for request in [ask(view::NODES, ""), ask(view::CHECKS, "passing"), racks[1].clone()] {
        assert_eq!(size(request), (false, false));
    }
}
