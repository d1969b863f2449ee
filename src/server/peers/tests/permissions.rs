//! Tests of every method's permissions: a call gets the same verdict at the leader, at a follower and through another
//! region. The tables of `tests/rights.txt` are generated here.

use std::collections::BTreeSet;
use std::fmt::Write as _;

use super::*;
use crate::api::service::agentless::NOT_LOCAL;
use crate::api::{http, methods};
use crate::server::tests::rig::{node_id, registration};
use crate::server::tests::routes::{info, samples};
use crate::wire::body::acl::{AclPolicy, AclToken};
use crate::wire::msgpack::{Decoder, Encoder, Msg, Raw};
use crate::wire::rpc::{ReplyHead, RequestHead};
use crate::wire::streaming::{StreamingAck, StreamingHeader};

const TABLES: &str = include_str!("../../../../tests/rights.txt");
/// A token that may read nodes, and nothing else.
const NARROW: &str = "5ec0de00-0000-4000-8000-000000000001";
/// A UUID that belongs to nobody.
const STRANGER: &str = "5ec0de00-0000-4000-8000-000000000002";
/// The server of the other region.
const ABROAD: usize = 3;

/// Three servers with ACLs, a policy, a token and a node; and one of another region.
fn regions() -> (World, usize) {
    let mut world = World::new(4, 3);
    for host in &mut world.hosts {
        (host.settings.acl_enabled, host.settings.audit) = (true, true);
    }
    let servers = (0..3).map(|n| format!("10.0.0.{n}:4647")).collect();
    let west = &mut world.hosts[ABROAD].settings;
    west.region = "west".to_owned();
    west.regions = vec![("global".to_owned(), servers)];
    (west.join, west.bootstrap_expect) = (Vec::new(), 1);
    let leader = world.elect(4, 1 << 40, Duration::from_secs(5));
    assert_ne!(leader, ABROAD);
    let rules = "node {\n policy = \"read\"\n}\n".to_owned();
    let policy = AclPolicy { name: "narrow".to_owned(), rules, ..AclPolicy::default() };
    world.propose(leader, Command::AclUpsertPolicies { policies: vec![policy] });
    world.propose(leader, Command::AclUpsertTokens { tokens: vec![narrow()] });
    world.run(Duration::from_secs(1));
    (world, leader)
}

fn narrow() -> AclToken {
    AclToken {
        accessor_id: "acce5500-0000-4000-8000-000000000001".to_owned(),
        secret_id: NARROW.to_owned(),
        name: "narrow".to_owned(),
        kind: "client".to_owned(),
        policies: Some(vec!["narrow".to_owned()]),
        ..AclToken::default()
    }
}

impl World {
    /// A connection to the RPC port, past its first byte.
    fn connect(&mut self, n: usize, first: u8) -> ConnId {
        self.conns += 2;
        let conn = ConnId(self.conns);
        self.received.insert((n, conn), Vec::new());
        let peer = "192.0.2.7:4000".parse().unwrap();
        self.input(n, Input::Accepted { conn, listener: Listener::Rpc, peer });
        self.input(n, Input::Received { conn, bytes: &[first] });
        conn
    }

    /// Calls, and waits for the answer: nothing, or the text of the error.
    fn call(&mut self, n: usize, conn: ConnId, method: &str, body: &[u8]) -> Result<(), String> {
        self.received.insert((n, conn), Vec::new());
        let head = RequestHead { seq: 1, service_method: method.to_owned() }.to_bytes();
        self.input(n, Input::Received { conn, bytes: &[head.as_slice(), body].concat() });
        for _ in 0..10_000 {
            let mut d = Decoder::new(&self.received[&(n, conn)]);
            if let Ok(head) = ReplyHead::decode(&mut d)
                && Raw::decode(&mut d).is_ok()
            {
                return if head.error.is_empty() { Ok(()) } else { Err(head.error) };
            }
            self.run(Duration::from_millis(2));
        }
        panic!("{method} is not answered at {n}: {:?}", self.hosts[n].lines.last());
    }

    /// Begins a streaming call, and waits for its first message or for three seconds of nothing.
    fn open(&mut self, n: usize, method: &str, body: &[u8]) -> Result<(), String> {
        let conn = self.connect(n, 5);
        self.input(n, Input::Received { conn, bytes: &StreamingHeader { method: method.to_owned() }.to_bytes() });
        assert_eq!(StreamingAck::from_bytes(&self.received[&(n, conn)]).unwrap().error, "");
        self.received.insert((n, conn), Vec::new());
        self.input(n, Input::Received { conn, bytes: body });
        for _ in 0..300 {
            if !self.received[&(n, conn)].is_empty() {
                break;
            }
            self.run(Duration::from_millis(10));
        }
        let received = self.received(n, conn);
        if received.contains("Permission denied") { Err("Permission denied".to_owned()) } else { Ok(()) }
    }
}

fn text(value: &str) -> Vec<u8> {
    value.to_owned().to_bytes()
}

fn list(items: &[Vec<u8>]) -> Vec<u8> {
    let mut e = Encoder::new();
    e.array(items.len());
    items.iter().for_each(|item| e.raw(item));
    e.out
}

fn map(fields: &[(&str, Vec<u8>)]) -> Vec<u8> {
    let mut e = Encoder::new();
    e.map(fields.len());
    for (name, value) in fields {
        e.str(name);
        e.raw(value);
    }
    e.out
}

/// Arguments with which each method gets to the point where it looks who is calling. Every node that they name is the
/// one whose connection may be in use.
fn arguments(method: &str, token: &str) -> Vec<u8> {
    let node = node_id(1);
    if method == "Node.Register" {
        let mut request = registration(1, "n1");
        request.write.auth_token = token.to_owned();
        return request.to_bytes();
    }
    let var = || map(&[("Path", text("a")), ("Items", map(&[("k", text("v"))]))]);
    let mut fields = vec![
        ("Region", text("global")),
        ("AuthToken", text(token)),
        ("NodeID", text(&node)),
        ("NodeIDs", list(&[text(&node)])),
        ("Status", text("ready")),
        ("Namespace", text("default")),
        ("Path", text("a")),
        ("LockID", text("x")),
        ("Op", text("set")),
        ("Var", var()),
        ("Ops", list(&[map(&[("Op", text("set")), ("Var", var())])])),
        ("Name", text("default")),
        ("Names", list(&[text("x")])),
        ("NodePools", list(&[map(&[("Name", text("x"))])])),
        ("AccessorID", text(STRANGER)),
        ("AccessorIDs", list(&[text(STRANGER)])),
        ("AccessorIDS", list(&[text(STRANGER)])),
        ("RoleID", text("x")),
        ("RoleName", text("x")),
        ("ACLRoleIDs", list(&[text("x")])),
        ("Action", text("create")),
        ("Query", map(&[("Name", text("x"))])),
        ("Eligibility", text("ineligible")),
        ("Topics", map(&[("Node", list(&[text("*")]))])),
    ];
    match method {
        "Node.EmitEvents" => {
            fields.push(("NodeEvents", map(&[(node.as_str(), list(&[map(&[("Message", text("x"))])]))])));
        }
        "Node.UpdateAlloc" => fields.push(("Alloc", list(&[map(&[("ID", text("x")), ("NodeID", text(&node))])]))),
        _ => {}
    }
    map(&fields)
}

/// Returns the reason why a call was denied, whichever server forwarded it, or `None` if it was allowed.
fn refusal(result: Result<(), String>) -> Option<String> {
    let text = result.err()?;
    assert!(!text.contains("msgpack"), "{text}");
    let own = text.trim_start_matches("rpc error: ");
    let unproven = ["node not found", "missing node secret ID for client status update"];
    let refused = own == "Permission denied" || unproven.contains(&own) || own.starts_with("session expired");
    let refused = refused || own.contains("acts only on the process that receives it") || own.ends_with(NOT_LOCAL);
    refused.then(|| own.to_owned())
}

/// Every method, for whoever shows nothing, for a token with one right, and over the connection of a node whose agent
/// sends no tokens: `+` for let in and `-` for refused, at the leader, at a follower and through another region.
fn methods() -> String {
    let (mut world, leader) = regions();
    let places = [leader, (leader + 1) % 3, ABROAD];
    let nodes = places.map(|n| {
        let conn = world.connect(n, 1);
        world.call(n, conn, "Node.Register", &arguments("Node.Register", "")).unwrap();
        conn
    });
    let mut table = String::new();
    for row in methods::rows() {
        let _ = write!(table, "{:<36}{:<23}", row.name, row.permission.notation());
        for (column, token) in ["", NARROW, ""].into_iter().enumerate() {
            let body = arguments(row.name, token);
            let verdicts: Vec<Option<String>> = (0..3)
                .map(|place| {
                    let n = places[place];
                    if crate::api::streaming_method(row.name).is_ok() {
                        return refusal(world.open(n, row.name, &body));
                    }
                    let conn = if column == 2 { nodes[place] } else { world.connect(n, 1) };
                    refusal(world.call(n, conn, row.name, &body))
                })
                .collect();
            assert_eq!(verdicts[0], verdicts[1], "{} differs at a follower: column {column}", row.name);
            let signs: String = verdicts.iter().map(|verdict| if verdict.is_none() { '+' } else { '-' }).collect();
            let _ = write!(table, " {signs}");
        }
        table.push('\n');
    }
    table
}

/// Returns the methods that a verb and a pattern call, with `none` for an answer without a call.
fn calls(verb: &str, pattern: &str, is_consul: bool) -> BTreeSet<&'static str> {
    let infos = [false, true].map(|is_loopback| info(is_consul, is_loopback));
    let requests = samples(verb, pattern, is_consul);
    let plans = requests.iter().flat_map(|request| infos.iter().map(move |info| http::plan(request, info)));
    let called = plans.filter_map(|plan| match plan {
        http::Plan::Call { method, .. } => Some(method.name),
        http::Plan::Stream { method, .. } | http::Plan::Upload { method, .. } => Some(method.name),
        http::Plan::Metrics { .. } => Some("none"),
        http::Plan::Reply(reply) => (reply.status < 300).then_some("none"),
    });
    called.collect()
}

/// The methods that each path of the ordinary port calls.
fn paths() -> String {
    let mut patterns: Vec<&str> = http::routes(false).iter().map(|route| route.pattern).collect();
    patterns.dedup();
    let mut table = String::new();
    for (pattern, verb) in patterns.into_iter().flat_map(|it| ["DELETE", "GET", "PUT"].map(|verb| (it, verb))) {
        for method in calls(verb, pattern, false) {
            let _ = writeln!(table, "{verb:<7}{pattern:<37} {method}");
        }
    }
    table
}

/// The methods that each route of Consul's port calls, and the permission in its row.
fn consul_paths() -> String {
    let mut table = String::new();
    for &http::Route { verbs, pattern, permission, .. } in http::routes(true) {
        for verb in verbs.iter().filter(|verb| !["ANY", "HEAD"].contains(*verb)) {
            let methods = calls(verb, pattern, true);
            for method in methods.iter().chain(methods.is_empty().then_some(&"none")) {
                let _ = writeln!(table, "{verb:<7}{pattern:<37} {method:<31} {permission}");
            }
        }
    }
    table
}

/// Compares a table of `tests/rights.txt` with what was found.
fn check(heading: &str, found: &str) {
    let section = TABLES.split(&format!("\n== {heading}\n")).nth(1).unwrap_or_else(|| panic!("no {heading}"));
    let table = section.split("\n== ").next().unwrap();
    assert!(table == found, "{heading} of tests/rights.txt is to be:\n{found}");
}

#[test]
fn a_call_gets_the_same_verdict_wherever_it_is_asked() {
    check("METHODS", &methods());
}

#[test]
fn the_page_names_the_calls_of_every_path() {
    check("PATHS", &paths());
}

#[test]
fn every_route_of_consuls_port_is_listed_with_its_calls() {
    check("CONSUL", &consul_paths());
}

#[test]
fn manual_lists_the_permissions_that_nomad_requires() {
    let rows = methods::rows().into_iter().filter(|row| !row.nomad.is_empty());
    let table: String = rows.map(|row| format!("{:<36}{}\n", row.name, row.nomad)).collect();
    check("NOMAD", &table);
}

/// A leader hears by servers whose call it is, and from nobody else.
#[test]
fn the_audit_log_names_the_caller_wherever_it_asked() {
    let (mut world, leader) = regions();
    for n in [leader, (leader + 1) % 3] {
        let conn = world.connect(n, 1);
        world.call(n, conn, "Node.Register", &arguments("Node.Register", "")).unwrap();
        for token in ["", STRANGER] {
            world.hosts[leader].lines.clear();
            world.call(n, conn, "Node.UpdateDrain", &arguments("Node.UpdateDrain", token)).unwrap_err();
            let lines = &world.hosts[leader].lines;
            let line = lines.iter().find(|line| line.contains("Node.UpdateDrain")).unwrap();
            let accessor = if token.is_empty() { "anonymous" } else { "unknown" };
            assert!(line.contains("\"peer\":\"192.0.2.7:4000\""), "{line}");
            assert!(line.contains(&format!("\"accessor\":\"{accessor}\"")) && !line.contains("node_id"), "{line}");
        }
    }
    // A client that names somebody else.
    let note = map(&[("Peer", text("198.51.100.1:1"))]);
    let body = map(&[("Region", text("global")), ("HoldfastCaller", note), ("NodeID", text(&node_id(1)))]);
    for n in [leader, (leader + 1) % 3] {
        world.hosts[leader].lines.clear();
        let conn = world.connect(n, 1);
        world.call(n, conn, "Node.UpdateDrain", &body).unwrap_err();
        assert!(world.logged(leader, "192.0.2.7:4000") && !world.logged(leader, "198.51.100.1"), "{n}");
    }
}
