//! Tests of nodes without an agent, from the HTTP request to the state.

use serde_json::{Value, json};

use super::*;
use crate::api::http::{ConsulAgent, HttpInfo, Plan, plan, render};
use crate::api::site::names::SiteNames;
use crate::state::service::Instance;
use crate::state::snapshot;
use crate::wire::body::agentless::BatchRequest;
use crate::wire::body::query::WriteRequest;
use crate::wire::entry::catalog::{CatalogCheck, CatalogInstance, CatalogRegistration, CatalogRemoval, CatalogStep};
use crate::wire::entry::service::InstanceDetails;
use crate::wire::entry::{Command, CommandTag};
use crate::wire::http::HttpRequest;

impl World {
    /// Sends a request to a Consul listener. Returns the status and the body of the response.
    pub(in crate::api::tests) fn ask_consul_port(
        &mut self,
        info: &HttpInfo,
        line: &str,
        body: &Value,
    ) -> (u16, String) {
        let (method, target) = line.split_once(' ').unwrap();
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        let (method, path, query) = (method.to_owned(), format!("/v1/{path}"), query.to_owned());
        let (headers, body) = (vec![("host".to_owned(), "localhost".to_owned())], body.to_string().into_bytes());
        self.ctx.seed += 1;
        self.caller.provenance.is_on_loopback = Some(info.is_loopback);
        let reply = match plan(&HttpRequest { method, path, query, headers, body, upload: false }, info) {
            Plan::Reply(reply) => reply,
            Plan::Call { method, body, view, .. } => match self.call_bytes(method.name, &body) {
                CallResult::Body(bytes) => render(&view, &ReplyResult::Body(bytes.into()), None, ""),
                other => render(&view, &ReplyResult::Error(other.error().to_owned()), None, ""),
            },
            _ => panic!("{line} is no call"),
        };
        self.caller.provenance.is_on_loopback = None;
        let restarted = snapshot::read(&snapshot::write(&self.state).flatten().collect::<Vec<u8>>()).unwrap();
        [&self.state, &restarted].into_iter().for_each(State::check_service_invariants);
        assert!(restarted == self.state && restarted.bytes_about() == self.state.bytes_about());
        (reply.status, String::from_utf8(reply.body).unwrap())
    }

    /// Sends a write to the catalog that must succeed.
    #[track_caller]
    pub(in crate::api::tests) fn change_catalog(&mut self, action: &str, body: Value) {
        let (status, text) = self.ask_consul_port(&consul_port(), &format!("PUT catalog/{action}?token={ROOT}"), &body);
        assert_eq!((status, text.trim()), (200, "true"), "{body}");
    }

    fn on_rds(&self, id: &str) -> Option<&Instance> {
        self.state.instances_on(&self.state.agentless_node("rds")?.id).map(Arc::as_ref).find(|it| it.consul_id() == id)
    }

    /// Returns the address, status and reason of each instance that operators see.
    fn shown_on_rds(&self, ids: &[&str]) -> Vec<String> {
        let show = |instance: &Instance| {
            let shown =
                ServiceRegistration::from_bytes(&crate::wire::msgpack::owned(|e| instance.encode_registration(e)));
            let (status, reason) = instance.health(false);
            format!("{} {} {reason}", shown.unwrap().address, status.as_str()).trim().to_owned()
        };
        ids.iter().map(|id| self.on_rds(id).map(show).unwrap_or_default()).collect()
    }
}

/// Describes a request over loopback to the Consul port of a server.
pub(in crate::api::tests) fn consul_port() -> HttpInfo {
    let sites = Arc::new(SiteNames::new("dc1", Some("dc1"), vec![]));
    let agent = Arc::new(ConsulAgent { name: "golden".into(), sites, ..ConsulAgent::default() });
    HttpInfo { region: "global".into(), is_loopback: true, is_consul: true, agent, ..HttpInfo::default() }
}

fn rds(mut fields: Value) -> Value {
    fields["Node"] = json!("rds");
    fields.as_object_mut().unwrap().entry("Address").or_insert(json!("192.0.2.9"));
    fields
}

#[test]
fn instances_follow_their_nodes_address_unless_they_have_their_own() {
    let mut world = World::new();
    world.change_catalog("register", rds(json!({ "Service": { "Service": "db", "Port": 5432 } })));
    world.change_catalog(
        "register",
        rds(json!({ "Service": { "Service": "db", "ID": "own", "Address": "192.0.2.9" } })),
    );
    assert_eq!(world.shown_on_rds(&["db", "own"]), ["192.0.2.9 passing"; 2]);
    for (address, shown) in [("[2001:DB8::9]", "2001:db8::9"), ("db.example", "db.example"), ("192.0.2.8", "192.0.2.8")]
    {
        world.change_catalog("register", json!({ "Node": "RDS", "Address": address }));
        world.change_catalog("register", json!({ "Node": "rds", "Address": "192.0.2.1", "SkipNodeUpdate": true }));
        assert_eq!(world.shown_on_rds(&["db", "own"]), [&*format!("{shown} passing"), "192.0.2.9 passing"]);
        let extras = world.on_rds("db").unwrap().details.as_ref().unwrap().extras.as_deref();
        assert_eq!(extras.map(|it| (&*it.host, it.is_unresolved)), (shown == "db.example").then_some((shown, true)));
    }
    assert_eq!(world.state.node_count(), 1);
}

#[test]
fn a_registration_replaces_its_instance_and_writes_only_a_change() {
    let mut world = World::new();
    let service = json!({
        "ID": "one", "Service": "db", "Tags": ["a"], "Meta": { "v": "17" }, "Weights": { "Passing": 3, "Warning": 0 },
        "TaggedAddresses": { "wan": { "Address": "db.example", "Port": 1 } }, "EnableTagOverride": true, "Proxy": {},
    });
    let check = json!({ "CheckID": "c", "ServiceID": "one", "Status": "warning" });
    let body = rds(json!({ "Service": service, "Check": check, "NodeMeta": { "external-node": "true" } }));
    [(); 2].into_iter().for_each(|()| world.change_catalog("register", body.clone()));
    assert_eq!(world.written.len(), 1);
    let extras = world.on_rds("one").unwrap().details.as_ref().unwrap().extras.clone().unwrap();
    assert_eq!((extras.weights, extras.enables_tag_override, extras.tagged_addresses.len()), (Some([3, 0]), true, 1));
    world.change_catalog("register", rds(json!({ "Service": { "ID": "one", "Service": "other" } })));
    let renamed = world.on_rds("one").unwrap();
    assert!(renamed.details.as_ref().unwrap().extras.is_none() && renamed.checks.iter().count() == 1);
    assert!(world.state.service("default", "db").is_none() && world.state.service("default", "other").is_some());
}

#[test]
fn checks_decide_the_status_until_they_are_moved_or_removed() {
    let mut world = World::new();
    let definition = json!({ "HTTP": "http://db/", "Interval": "10s", "Timeout": "0s", "Header": null });
    let check = json!({ "Node": "RDS", "Name": "up", "ServiceID": "a", "Output": "refused", "Definition": definition });
    world.change_catalog("register", rds(json!({ "Service": { "Service": "b" } })));
    world.change_catalog("register", rds(json!({ "Service": { "Service": "a" }, "Checks": [check] })));
    assert_eq!(world.shown_on_rds(&["a", "b"]), ["192.0.2.9 failing refused", "192.0.2.9 passing"]);
    assert_eq!(
        world.on_rds("a").unwrap().checks.iter().map(|it| (it.id, it.kind)).collect::<Vec<_>>(),
        [("up", "http")]
    );
    let stored = world.on_rds("a").unwrap().checks.iter().next().unwrap().definition.to_owned();
    assert_eq!(stored, r#"{"HTTP":"http://db/","Interval":"10s"}"#);
    world.change_catalog("register", rds(json!({ "Check": { "CheckID": "up", "Status": "critical" } })));
    assert_eq!(world.shown_on_rds(&["a", "b"]), ["192.0.2.9 failing node check up"; 2]);
    world.change_catalog("deregister", json!({ "Node": "rds", "CheckID": "UP" }));
    world.change_catalog(
        "deregister",
        json!({ "Node": "rds", "ServiceID": "B", "Address": "192.0.2.9", "Datacenter": "dc1" }),
    );
    assert_eq!(world.shown_on_rds(&["a", "b"]), ["192.0.2.9 passing", ""]);
    let written = world.written.len();
    for unknown in [json!({ "Node": "x" }), rds(json!({ "ServiceID": "x" })), rds(json!({ "CheckID": "x" }))] {
        world.change_catalog("deregister", unknown);
    }
    assert_eq!(world.written.len(), written);
    world.change_catalog("deregister", json!({ "Node": "rds" }));
    assert_eq!((world.state.node_count(), world.state.instances_from("").count()), (0, 0));
}

#[test]
fn a_node_takes_another_id_and_has_no_empty_object_of_addresses() {
    let mut world = World::with_node();
    world.change_catalog("register", rds(json!({ "Service": { "Service": "db" } })));
    let own = world.state.agentless_node("rds").unwrap().id.clone();
    for id in [OTHER, "b1b2c3d4-0001-0002-0003-000000000002", &own] {
        world.change_catalog("register", rds(json!({ "ID": id })));
        world.change_catalog("register", rds(json!({ "NodeMeta": { "of": id } })));
        let (_, text) = world.ask_consul_port(&consul_port(), "GET health/service/db", &Value::Null);
        let node = &serde_json::from_str::<Value>(&text).unwrap()[0]["Node"];
        assert_eq!((node["ID"].as_str(), node.get("TaggedAddresses")), (Some(id), Some(&Value::Null)), "{text}");
    }
}

#[test]
fn a_bad_registration_is_refused_with_its_cause() {
    let mut world = World::with_node();
    world.change_catalog("register", rds(json!({})));
    let agent = world.state.node(NODE).unwrap().name.to_uppercase();
    let many: Vec<Value> = (0..513).map(|nth| json!({ "CheckID": nth.to_string() })).collect();
    let written = world.written.len();
    for (body, status, cause) in [
        (json!({}), 400, "Must provide node"),
        (json!({ "Node": "new", "SkipNodeUpdate": true }), 400, "Must provide address"),
        (json!({ "Node": agent, "Address": "192.0.2.9" }), 400, "has an agent"),
        (json!({ "Node": "golden", "Address": "192.0.2.9" }), 400, "is a server"),
        (json!({ "Node": "new", "Address": "192.0.2.9", "ID": NODE }), 400, "belongs to another node"),
        (rds(json!({ "ID": "x" })), 400, "UUID"),
        (rds(json!({ "Address": "0.0.0.0" })), 400, "one machine"),
        (rds(json!({ "Address": "db 5432" })), 400, "white space"),
        (rds(json!({ "Address": "[0.0.0.0]" })), 400, "bracket"),
        (rds(json!({ "Datacenter": "far" })), 500, "No path to datacenter"),
        (rds(json!({ "Adress": "db" })), 400, "Adress"),
        (rds(json!({ "Service": { "ID": "a" } })), 400, "Service: Service: "),
        (rds(json!({ "Service": { "Service": "a", "Kind": "connect-proxy" } })), 400, "Kind"),
        (rds(json!({ "Service": { "Service": "a", "Address": "10.0.0.2\n" } })), 400, "control character"),
        (rds(json!({ "Service": { "Service": "a", "Connect": { "SidecarService": {} } } })), 400, "the service mesh"),
        (rds(json!({ "Check": { "Status": "passing" } })), 400, "CheckID"),
        (rds(json!({ "Check": { "CheckID": "serfHealth" } })), 400, "serfHealth"),
        (rds(json!({ "Check": { "CheckID": "c", "Node": "other" } })), 400, "does not match"),
        (rds(json!({ "Check": { "CheckID": "c", "ServiceID": "x" } })), 400, "Missing service registration"),
        (rds(json!({ "Checks": many })), 400, "at most 512 checks"),
        (rds(json!({ "Check": { "CheckID": "c", "Type": "session" } })), 400, "the type session"),
    ] {
        let (got, text) = world.ask_consul_port(&consul_port(), "PUT catalog/register", &body);
        assert!(got == status && text.contains(cause), "{body}: {got} {text}");
    }
    assert_eq!(world.ask_consul_port(&consul_port(), "PUT catalog/deregister", &json!({ "Node": agent })).0, 400);
    for line in ["PUT catalog/register", "PUT catalog/deregister"] {
        let (status, text) =
            world.ask_consul_port(&HttpInfo { is_loopback: false, ..consul_port() }, line, &rds(json!({})));
        assert!(status == 403 && text.contains("loopback"), "{text}");
    }
    assert_eq!(world.written.len(), written);
}

#[test]
fn only_the_extended_command_gives_an_owner_more_than_16_checks() {
    let mut world = World::new();
    let checks = |count: usize| Vec::from_iter((0..count).map(|nth| json!({ "CheckID": nth.to_string() })));
    world.ctx.has_earlier_member = true;
    world.change_catalog("register", rds(json!({ "Service": { "Service": "db" }, "Checks": checks(16) })));
    assert!(matches!(world.written[..], [Command::CatalogBatch { .. }]));
    let seventeen = rds(json!({ "Checks": checks(17) }));
    let (status, text) = world.ask_consul_port(&consul_port(), "PUT catalog/register", &seventeen);
    assert!(status == 400 && text.contains("at most 16 checks"), "{text}");

    world.ctx.has_earlier_member = false;
    world.change_catalog("register", rds(json!({ "Checks": checks(512) })));
    assert!(matches!(world.written[..], [_, Command::Extended(_)]));
    world.change_catalog("deregister", json!({ "Node": "rds", "CheckID": "0" }));
    assert_eq!(world.on_rds("db").unwrap().node.checks.iter().count(), 511);
}

#[test]
fn a_caller_needs_node_write_and_every_name_that_it_affects() {
    let mut world = World::with_acls();
    let names = "namespace \"default\" {\n service \"db\" {\n policy = \"write\"\n }\n}\n";
    let own = world.token_with(1, &format!("{names}node {{\n policy = \"write\"\n}}\n"));
    let without_node = world.token_with(2, &all_rules_but("node"));
    let (db, remote) =
        (rds(json!({ "Service": { "Service": "db" } })), HttpInfo { is_loopback: false, ..consul_port() });
    let status = |world: &mut World, token: &str, action: &str, body: &Value| {
        world.ask_consul_port(&remote, &format!("PUT catalog/{action}?token={token}"), body).0
    };
    assert_eq!(["", &without_node, &own].map(|token| status(&mut world, token, "register", &db)), [403, 403, 200]);
    let check = json!({ "CheckID": "c", "ServiceID": "web" });
    world.change_catalog("register", rds(json!({ "Service": { "Service": "web" }, "Check": check })));
    for (action, fields) in [
        ("register", json!({ "Service": { "Service": "web" } })),
        ("register", json!({ "Service": { "Service": "db", "ID": "web" } })),
        ("register", json!({ "Address": "192.0.2.66" })),
        ("register", json!({ "Check": { "CheckID": "node" } })),
        ("register", json!({ "Check": { "CheckID": "c", "ServiceID": "db" } })),
        ("deregister", json!({ "CheckID": "c" })),
        ("deregister", json!({ "ServiceID": "web" })),
        ("deregister", json!({})),
    ] {
        assert_eq!(status(&mut world, &own, action, &rds(fields.clone())), 403, "{action} {fields}");
    }
    let node_id = [("NodeID", text(&world.on_rds("web").unwrap().node.id))];
    assert_eq!(world.call_as(&own, "Node.Deregister", &node_id).error(), DENIED);
    let id = [("ID", text(&world.on_rds("web").unwrap().spec.name.id))];
    assert_eq!(world.call_as(&without_node, DELETE, &id).error(), DENIED);
    world.call_as(ROOT, DELETE, &id);
    // The command was permitted while the node had only db, and is applied after it has got another service.
    assert_eq!(status(&mut world, &own, "deregister", &rds(json!({}))), 200);
    let late = world.written.last().cloned().unwrap();
    world.change_catalog("register", rds(json!({ "Service": { "Service": "web" } })));
    assert!(world.write(late).result.is_refusal() && world.on_rds("web").is_some());
}

#[test]
fn an_operator_needs_what_the_catalog_needs() {
    for method in ["Node.Deregister", "Node.BatchDeregister", "Node.UpdateDrain", "Node.UpdateEligibility", DELETE] {
        let prepare = |world: &mut World| {
            world.change_catalog("register", rds(json!({ "Service": { "Service": "db" } })));
            let Instance { node, spec, .. } = world.on_rds("db").unwrap();
            let (id, ids) = (text(&node.id), vec![node.id.to_string()].to_bytes());
            [("NodeID", id), ("NodeIDs", ids), ("ID", text(&spec.name.id)), ("Eligibility", text("ineligible"))]
        };
        let mut world = World::new();
        let (fields, written) = (prepare(&mut world), world.written.len());
        assert!(world.call_as("", method, &fields).error().contains("without ACLs"), "{method}");
        world.caller.peer = "[::1]:1".parse().unwrap();
        world.call_as("", method, &fields);
        assert_eq!(world.written.len(), written + 1, "{method}");
        let mut world = World::with_acls();
        let (fields, token) = (prepare(&mut world), world.token_with(1, "node {\n policy = \"write\"\n}\n"));
        assert_eq!(world.call_as(&token, method, &fields).error(), DENIED, "{method}");
        let rules = r#"node { policy = "write" } namespace "default" { service "db" { policy = "write" } }"#;
        let token = world.token_with(2, &rules.replace("{ ", "{\n").replace(" }", "\n}\n"));
        assert!(matches!(world.call_as(&token, method, &fields), CallResult::Body(_)), "{method}");
    }
}

/// Runs each of an operator's actions on the node `NODE`, and applies its command only after `overtake` has changed the
/// state. Returns for each whether it was refused.
fn are_refused_after(mut world: World, token: &str, overtake: impl Fn(&mut World)) -> [bool; 4] {
    let before = world.state.clone();
    let fields = [
        ("NodeID", text(NODE)),
        ("NodeIDs", vec![NODE.to_owned()].to_bytes()),
        ("Eligibility", text("ineligible")),
        ("DrainStrategy", map(&[])),
    ];
    ["Node.Deregister", "Node.BatchDeregister", "Node.UpdateDrain", "Node.UpdateEligibility"].map(|method| {
        (world.state, world.written) = (before.clone(), Vec::new());
        assert!(matches!(world.call_as(token, method, &fields), CallResult::Body(_)), "{method}");
        let late = world.written.remove(0);
        world.state = before.clone();
        overtake(&mut world);
        let digests = world.state.table_digests();
        let is_refused = world.write(late).result.is_refusal();
        assert_eq!(world.state.table_digests() == digests, is_refused, "{method}");
        is_refused
    })
}

#[test]
fn an_operators_action_spares_a_service_that_was_registered_meanwhile() {
    let rules =
        "node {\n policy = \"write\"\n}\nnamespace \"default\" {\n service \"db\" {\n policy = \"write\"\n }\n}\n";
    for (is_management, service, is_refused) in [(false, "web", true), (false, "db", false), (true, "web", false)] {
        let mut world = World::with_acls();
        let token = if is_management { ROOT.to_owned() } else { world.token_with(1, rules) };
        world.write(Command::NodeDeregister { node_ids: vec![NODE.to_owned()] });
        world.change_catalog("register", rds(json!({ "ID": NODE, "Service": { "Service": "db" } })));
        let second = rds(json!({ "Service": { "Service": service, "ID": "second" } }));
        let refused = are_refused_after(world, &token, |world| world.change_catalog("register", second.clone()));
        assert_eq!(refused, [is_refused; 4], "{service}");
    }
}

#[test]
fn an_operators_action_spares_a_node_that_has_taken_an_agents_id_meanwhile() {
    let replace = |world: &mut World| {
        world.write(Command::NodeDeregister { node_ids: vec![NODE.to_owned()] });
        world.change_catalog("register", rds(json!({ "ID": NODE })));
    };
    assert_eq!(are_refused_after(World::with_node(), "", replace), [true; 4]);
    assert_eq!(are_refused_after(World::with_node(), "", |_| ()), [false; 4]);
}

#[test]
fn a_body_may_repeat_its_token_and_name_the_default_namespace() {
    let mut world = World::with_acls();
    let removal = rds(json!({ "WriteRequest": { "Token": ROOT }, "Namespace": "default", "Partition": "default" }));
    let mut registration = removal.clone();
    registration["Check"] = json!({ "Name": "c", "Namespace": "default" });
    world.change_catalog("register", registration);
    assert_eq!(world.ask_consul_port(&consul_port(), "PUT catalog/deregister", &removal).0, 403);
    world.change_catalog("deregister", removal);
    assert!(world.state.agentless_node("rds").is_none());
}

#[test]
fn a_check_moves_between_owners_within_a_request_of_limited_length() {
    let mut world = World::new();
    let check = |owner: &str| json!({ "CheckID": "c", "ServiceID": owner });
    world.change_catalog("register", rds(json!({ "Service": { "Service": "a" }, "Check": check("a") })));
    let moves = ["b", "", "a", "b"].map(check);
    world.change_catalog("register", rds(json!({ "Service": { "Service": "b" }, "Checks": moves })));
    assert_eq!(world.shown_on_rds(&["a"]), ["192.0.2.9 passing"]);
    assert_eq!(world.on_rds("b").unwrap().checks.iter().count(), 1);
    for (count, status) in [(512, 200), (513, 400)] {
        let body = rds(json!({ "Checks": vec![check("a"); count] }));
        assert_eq!(world.ask_consul_port(&consul_port(), "PUT catalog/register", &body).0, status);
    }
}

#[test]
fn concurrent_registrations_make_one_node() {
    let mut world = World::new();
    let commands = ["a", "b"].map(|name| {
        world.change_catalog("register", rds(json!({ "Service": { "Service": name } })));
        world.state = State::new();
        world.written.pop().unwrap()
    });
    assert_eq!(commands.map(|command| world.write(command).result.is_refusal()), [false; 2]);
    assert!(world.state.node_count() == 1 && world.on_rds("a").is_some() && world.on_rds("b").is_some());
}

#[test]
fn an_agent_may_have_the_name_but_nobody_is_the_node() {
    let mut world = World::with_node();
    let name = world.state.node(NODE).unwrap().name.to_string();
    world.write(Command::NodeDeregister { node_ids: vec![NODE.to_owned()] });
    world.change_catalog("register", json!({ "Node": name, "ID": OTHER, "Address": "192.0.2.9" }));
    assert_eq!(world.state.check_name_is_free(&name, false, |_| false), Ok(()));
    world.register(NODE, SECRET);
    world.caller = World::connection();
    world.write(Command::SecretsConvert);
    assert!(world.state.node(OTHER).unwrap().is_agentless() && world.state.node_by_secret("").is_none());
    assert!(world.register(OTHER, SECRET).error().contains("does not match"));
    assert!(matches!(world.call("Node.UpdateStatus", &heartbeat(OTHER, "down", "")), CallResult::Error(_)));
    assert_eq!(
        world.ask_consul_port(&consul_port(), "PUT catalog/register", &json!({ "Node": name, "Address": "db" })).0,
        400
    );
    world.change_catalog("deregister", json!({ "Node": name }));
    assert_eq!(world.state.nodes_from("").map(|node| &*node.id).collect::<Vec<_>>(), [NODE]);
}

#[test]
fn a_restore_brings_the_node_back_and_older_builds_get_no_snapshot() {
    let mut world = World::new();
    world.change_catalog("register", rds(json!({ "Service": { "Service": "db" } })));
    let saved = world.state.clone();
    assert!(saved.newest_command() >= CommandTag::CatalogRegister as u64);
    world.change_catalog("deregister", rds(json!({})));
    world.restore(&saved);
    assert_eq!(world.shown_on_rds(&["db"]), ["192.0.2.9 passing"]);
    world.change_catalog("deregister", rds(json!({ "ServiceID": "db" })));
    assert!(world.on_rds("db").is_none());
}

#[test]
fn only_a_caller_that_could_have_stored_a_definition_sees_its_secrets() {
    let mut world = World::with_acls();
    let reads =
        "namespace \"default\" {\n service \"db\" {\n policy = \"read\"\n }\n}\nnode {\n policy = \"read\"\n}\n";
    let reader = world.token_with(1, reads);
    let definition =
        json!({ "HTTP": "http://u:hunter2@db/up?hunter2", "Header": { "A": ["hunter2"] }, "Body": "hunter2" });
    let checks = ["db", ""].map(|id| json!({ "Name": format!("of {id}"), "ServiceID": id, "Definition": definition }));
    world.change_catalog("register", rds(json!({ "Service": { "Service": "db" }, "Checks": checks })));
    for path in ["service/db", "checks/db", "node/rds", "state/any"] {
        let [whole, cut] = [ROOT, reader.as_str()].map(|token| {
            world.ask_consul_port(&consul_port(), &format!("GET health/{path}?token={token}"), &json!({})).1
        });
        assert!(whole.contains(&definition.to_string()), "{whole}");
        assert!(cut.contains(r#"{"HTTP":"http://db/up"}"#) && !cut.contains("hunter2"), "{cut}");
    }
}

#[test]
fn the_text_of_a_nodes_maintenance_stays_out_of_its_instances() {
    let mut world = World::new();
    let check = json!({ "CheckID": "m", "Type": "maintenance", "Status": "critical", "Output": "private" });
    world.change_catalog("register", rds(json!({ "Service": { "Service": "db" }, "Check": check })));
    let instance = world.on_rds("db").unwrap();
    assert_eq!(instance.spec.failure.as_deref(), Some("in maintenance"));
    assert_eq!(instance.node.checks.iter().next().unwrap().notes, "private");
}

fn step(node: &str, id: usize) -> CatalogStep {
    let details = InstanceDetails { id: format!("i{id}"), ..InstanceDetails::default() };
    let instance = Some(CatalogInstance { name: "db".to_owned(), details, ..CatalogInstance::default() });
    let (node, address) = (node.to_owned(), "192.0.2.9".to_owned());
    let registration = Some(CatalogRegistration { node, address, instance, ..CatalogRegistration::default() });
    CatalogStep { registration, ..CatalogStep::default() }
}

impl World {
    fn send_batch(&mut self, token: &str, steps: Vec<CatalogStep>) -> CallResult {
        let write = WriteRequest { auth_token: token.to_owned(), ..WriteRequest::default() };
        self.ctx.seed += 1;
        self.call_bytes("Holdfast.CatalogBatch", &BatchRequest { steps, write }.to_bytes())
    }
}

#[test]
fn a_batch_is_one_entry_that_applies_whole_or_not_at_all() {
    let mut world = World::with_acls();
    let writer = world.token_with(1, "node {\n policy = \"write\"\n}\n");
    assert!(world.send_batch(&writer, vec![step("a", 0)]).error().contains("Permission denied"));
    let mut orphan = step("b", 1);
    let check = CatalogCheck { id: "c".to_owned(), service_id: "absent".to_owned(), ..CatalogCheck::default() };
    orphan.registration.as_mut().unwrap().checks.push(CatalogCheck { status: "passing".to_owned(), ..check });
    let (nodes, entries) = (world.state.node_count(), world.written.len());
    assert!(world.send_batch(ROOT, vec![step("a", 0), orphan]).error().contains("absent"));
    assert_eq!((world.state.node_count(), world.written.len()), (nodes, entries));

    let removal = CatalogRemoval { node: "a".to_owned(), ..CatalogRemoval::default() };
    let removal = CatalogStep { removal, ..CatalogStep::default() };
    world.send_batch(ROOT, vec![step("a", 0), step("a", 1), step("b", 0), removal, step("a", 2)]);
    let count = |name| world.state.instance_count_on(&world.state.agentless_node(name).unwrap().id);
    assert_eq!((count("a"), count("b"), world.written.len()), (1, 1, entries + 1));
    world.state.check_service_invariants();
}

#[test]
fn only_the_batch_gives_a_node_more_than_256_instances() {
    let mut world = World::with_acls();
    world.send_batch(ROOT, (0..256).map(|id| step("rds", id)).collect());
    let registration = Box::new(step("rds", 256).registration.unwrap());
    let released = Command::CatalogRegister { registration, namespace: "default".to_owned(), permitted: None };
    assert!(world.state.trial(released).1.is_refusal());
    world.change_catalog("register", rds(json!({ "Service": { "ID": "i256", "Service": "db" } })));
    assert!(world.on_rds("i256").is_some());

    for first in (257..4096).step_by(256) {
        world.send_batch(ROOT, (first..4096.min(first + 256)).map(|id| step("rds", id)).collect());
    }
    assert!(world.on_rds("i4095").is_some());
    assert!(world.send_batch(ROOT, vec![step("rds", 4096)]).error().contains("at most 4096 instances"));
}
