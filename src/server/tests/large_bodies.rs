//! Tests of large HTTP bodies: the token is checked first, and the body is parsed on the handler pool.

use super::large_calls::{ROOT, jobs_of, roomy, with_acls, with_settings};
use super::rig::{Rig, node_id};
use crate::base::id::{ConnId, ReplicaId, Term};
use crate::base::metric::Id;
use crate::config::RelayConfig;
use crate::consensus::{Leadership, Notice};
use crate::forward::servers::Neighbour;
use crate::server::io::{Input, Relay, Settings};
use crate::server::tables::calls::Step;
use crate::wire::body::acl::AclPolicy;
use crate::wire::body::query::{GenericRequest, QueryOptions};
use crate::wire::entry::Command;
use crate::wire::msgpack::Raw;

/// Returns a request line such as `PUT /v1/var/a` as a whole request.
pub(super) fn request(line: &str, token: &str, body: &str) -> String {
    format!("{line} HTTP/1.1\r\nHost: a\r\nX-Nomad-Token: {token}\r\nContent-Length: {}\r\n\r\n{body}", body.len())
}

/// Takes the status and the body of the response on a connection.
pub(super) fn response(rig: &mut Rig, conn: ConnId) -> (u16, String) {
    let received = String::from_utf8_lossy(&rig.received(conn)).into_owned();
    let status = received.split(' ').nth(1).map_or(0, |status| status.parse().unwrap());
    (status, received.split_once("\r\n\r\n").unwrap_or_default().1.to_owned())
}

fn begin(rig: &mut Rig, line: &str, token: &str, body: &str) -> (Vec<&'static str>, ConnId) {
    let conn = rig.dial_http();
    (jobs_of(rig, |rig| rig.say(conn, request(line, token, body).as_bytes())).0, conn)
}

/// Sends a request, and returns the kinds of its jobs and its status.
fn send(rig: &mut Rig, line: &str, token: &str, body: &str) -> (Vec<&'static str>, u16) {
    let (jobs, conn) = begin(rig, line, token, body);
    (jobs, response(rig, conn).0)
}

fn items(bytes: usize) -> String {
    format!(r#"{{"Items":{{"k":"{}"}}}}"#, "v".repeat(bytes))
}

fn allow_anonymous(rig: &mut Rig) {
    let rules = r#"namespace "default" { variables { path "*" { capabilities = ["write"] } } }"#.to_owned();
    let policies = vec![AclPolicy { name: "anonymous".to_owned(), rules, ..AclPolicy::default() }];
    rig.apply(Command::AclUpsertPolicies { policies });
}

fn leader() -> Neighbour {
    Neighbour { address: "a:1".into(), id: "a".into(), name: "a".into(), leads: true, is_alive: true }
}

const PUT: &str = "PUT /v1/var/a";

#[test]
fn a_large_body_is_parsed_on_the_pool() {
    let mut rig = with_settings(roomy());
    assert_eq!(send(&mut rig, PUT, "", &items(10)), (vec![], 200));
    let (jobs, conn) = begin(&mut rig, PUT, "", &items(20_000));
    let (status, body) = response(&mut rig, conn);
    assert_eq!((jobs, status), (vec!["parse", "call"], 200));
    assert!(body.starts_with('{') && body.contains(&"v".repeat(20_000)), "{body}");
    assert!(rig.audited.pop().unwrap().contains(r#""objects":["a"],"result":"ok""#));
    assert_eq!(send(&mut rig, PUT, "", &"[".repeat(20_000)), (vec!["parse"], 400));
    assert_eq!(send(&mut rig, "GET /v1/regions", "", &items(20_000)), (vec![], 200), "this body is not read");
    assert_eq!(rig.server.calls.len(), 0);

    rig.runs = false;
    let conn = rig.dial_http();
    rig.say(conn, request(PUT, "", &items(20_000)).as_bytes());
    assert!(response(&mut rig, conn).1.starts_with("server is overloaded"));
}

#[test]
fn pipelined_requests_are_answered_in_order() {
    let mut rig = with_settings(roomy());
    let conn = rig.dial_http();
    let requests = [(PUT, "[".repeat(20_000)), (PUT, items(20_000)), ("GET /v1/var/b", String::new())];
    let bytes = requests.map(|(line, body)| request(line, "", &body)).concat();
    jobs_of(&mut rig, |rig| rig.say(conn, bytes.as_bytes()));
    let received = String::from_utf8(rig.received(conn)).unwrap();
    let statuses: Vec<&str> = received.split("HTTP/1.1 ").skip(1).map(|rest| &rest[..3]).collect();
    assert_eq!(statuses, ["400", "200", "404"]);
}

#[test]
fn the_token_is_checked_before_a_large_body_is_parsed() {
    let mut rig = with_acls();
    let body = items(20_000);
    for token in ["", &node_id(5), "junk"] {
        for line in [PUT, "PUT /v1/holdfast/txn", "PUT /v1/acl/policy/a"] {
            assert_eq!(send(&mut rig, line, token, &body), (vec![], 403), "{line} {token}");
        }
        let line = rig.audited.pop().unwrap();
        assert!(line.contains("ACL.UpsertPolicies") && line.contains(r#"["a"],"result":"refused""#), "{line}");
    }
    assert_eq!(send(&mut rig, PUT, ROOT, &body), (vec!["parse", "call"], 200));
    // Routes that need no token.
    assert_eq!(send(&mut rig, "PUT /v1/acl/bootstrap", "junk", &body), (vec!["parse", "call"], 400));
    let search = format!(r#"{{"Context":"all"{}}}"#, " ".repeat(20_000));
    assert_eq!(send(&mut rig, "PUT /v1/search", "", &search), (vec!["parse"], 200));
    // The token may be one of the other region.
    assert_eq!(send(&mut rig, "PUT /v1/var/a?region=east", &node_id(5), &body).0, ["parse"]);
    allow_anonymous(&mut rig);
    assert_eq!(send(&mut rig, PUT, "", &body), (vec!["parse", "call"], 200));
    assert_eq!(send(&mut rig, "PUT /v1/acl/policy/a", "", &body), (vec![], 403));
}

#[test]
fn a_follower_catches_up_before_it_denies_a_token() {
    for is_allowed_meanwhile in [false, true] {
        let mut rig = with_acls();
        let leadership = Leadership { term: Term(3), leader: Some(ReplicaId(2)), ..Leadership::default() };
        rig.feed(Input::Notices(vec![Notice::Leadership(leadership)]));
        rig.server.forwarding.servers.set_neighbours(vec![leader()]);
        let (jobs, conn) = begin(&mut rig, PUT, "", &items(20_000));
        let id = rig.server.calls.ids().next().unwrap();
        assert!(jobs.is_empty() && matches!(rig.server.calls.active(id).unwrap().step(), Step::CatchingUp { .. }));
        if is_allowed_meanwhile {
            allow_anonymous(&mut rig);
        }
        let (jobs, ()) = jobs_of(&mut rig, |rig| rig.feed(Input::Notices(vec![Notice::ReadReady { id, ok: true }])));
        let expected = if is_allowed_meanwhile { (vec!["parse"], 0) } else { (vec![], 403) };
        assert_eq!((jobs, response(&mut rig, conn).0), expected);
    }
}

#[test]
fn a_relay_parses_on_its_pool_and_leaves_the_token_to_the_servers() {
    let relay = Some(Relay::from(RelayConfig { servers: vec!["a:1".to_owned()], ..RelayConfig::default() }));
    let mut rig = with_settings(Settings { relay, ..roomy() }.with(|it| it.acl_enabled = true));
    rig.server.forwarding.servers.set_neighbours(vec![leader()]);
    assert_eq!(send(&mut rig, PUT, "", &items(20_000)), (vec!["parse"], 0));
    let id = rig.server.calls.ids().next().unwrap();
    assert!(rig.server.calls.active(id).unwrap().query.body.len() > 20_000);

    let padded = GenericRequest { query: QueryOptions { prefix: "p".repeat(200_000), ..QueryOptions::default() } };
    let (jobs, conn) = jobs_of(&mut rig, |rig| rig.call("Status.Ping", &padded));
    assert_eq!((jobs, rig.answer::<Raw>(conn).err()), (vec!["parse", "call"], None));
    let conn = rig.call("Holdfast.Health", &padded);
    assert!(rig.answer::<Raw>(conn).unwrap_err().contains("a command to a relay is limited"));
}

#[test]
fn too_many_items_are_named_as_such() {
    let mut rig = with_settings(roomy());
    let items: Vec<String> = (0..500).map(|nth| format!(r#""k{nth}":"v""#)).collect();
    let op = |nth| format!(r#"{{"Op":"set","Var":{{"Path":"v{nth}","Items":{{{}}}}}}}"#, items.join(","));
    let ops = format!("[{}]", (0..64).map(op).collect::<Vec<_>>().join(","));
    let (_, conn) = begin(&mut rig, "PUT /v1/holdfast/txn", "", &format!(r#"{{"Ops":{ops}}}"#));
    let (status, text) = response(&mut rig, conn);
    assert!(status == 400 && text.starts_with("too many items: a request may have about 14000 items"), "{text}");
    assert_eq!(crate::api::http::read_ops(ops.as_bytes()), Err(text));
}

#[test]
fn the_longest_turn_is_reported_once() {
    use crate::server::machine::Machine;
    let mut rig = with_settings(roomy().with(|it| it.prometheus = true));
    [250, 500, 125].map(std::time::Duration::from_millis).into_iter().for_each(|took| rig.server.note_turn(took));
    for seconds in ["0.5", "0"] {
        let (_, conn) = begin(&mut rig, "GET /v1/metrics?format=prometheus", "", "");
        let line = format!("\n{} {seconds}\n", Id::LongestTurn.metric().prometheus);
        assert!(response(&mut rig, conn).1.contains(&line), "{line}");
    }
}
