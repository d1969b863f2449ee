//! Tests of the memory budget: who waits, who is refused, and which replies are shared.

use std::time::Duration;

use super::large_bodies::{request, response};
use super::large_calls::{ROOT, jobs_of, roomy, with_acls, with_acls_and, with_settings};
use super::rig::{Rig, large_registration, node_id, query_options, registration, write};
use super::stored_secrets::learn_members;
use crate::base::id::{ConnId, StreamId};
use crate::server::budget::Part;
use crate::server::budget::pool::WAIT_MAX;
use crate::server::budget::state::StateMemory;
use crate::server::conns::StreamUse;
use crate::server::io::{Input, Listener, Settings, Work};
use crate::wire::body::node_call::NodeSpecificRequest;
use crate::wire::body::query::WriteRequest;
use crate::wire::body::service::{PublishedService, ServicePublishRequest, ServicePublishResponse};
use crate::wire::msgpack::{Msg, Raw};
use crate::wire::rpc::RequestHead;
use crate::wire::streaming::StreamingHeader;
use crate::wire::yamux::{FrameType, Header, SYN};

const LARGE: usize = 900_000;
const TXN: &str = "PUT /v1/holdfast/txn";
const SECOND: Duration = Duration::from_secs(1);

/// Returns a server at which one message of [`LARGE`] bytes exceeds a client's share.
fn small() -> Rig {
    with_settings(Settings { memory_bytes: 8 << 20, ..roomy() })
}

fn send(rig: &mut Rig, listener: Listener, bytes: impl AsRef<[u8]>) -> ConnId {
    let conn = rig.accept(listener, "192.0.2.7:4000");
    rig.say(conn, bytes.as_ref());
    conn
}

fn ask(rig: &mut Rig, line: &str, body: &str) -> (u16, String) {
    let conn = send(rig, Listener::Http, request(line, "", body));
    response(rig, conn)
}

fn head(line: &str, token: &str, length: usize) -> String {
    request(line, token, "").replace("Length: 0", &format!("Length: {length}"))
}

fn call(method: &str, body: &impl Msg) -> Vec<u8> {
    [RequestHead { seq: 1, service_method: method.to_owned() }.to_bytes(), body.to_bytes()].concat()
}

fn frame(stream: u32, bytes: &[u8]) -> Vec<u8> {
    let header = Header { frame_type: FrameType::Data, flags: SYN, stream, length: bytes.len() as u32 };
    [&header.encode()[..], bytes].concat()
}

fn is_open(rig: &Rig, conn: ConnId) -> bool {
    rig.server.conns.table.conn(conn).is_some()
}

#[test]
fn a_useless_body_is_refused_at_the_head_and_skipped() {
    let mut rig = with_acls();
    for (listener, line, token, status) in [
        (Listener::Http, TXN, "", 403),
        (Listener::Http, "PUT /v1/nothing", ROOT, 404),
        (Listener::Http, "PUT /v1/var/a", ROOT, 413),
        (Listener::Consul, "PUT /v1/kv/a", ROOT, 413),
    ] {
        let conn = send(&mut rig, listener, head(line, token, 3_000_000));
        assert_eq!(response(&mut rig, conn).0, status, "{line}");
        rig.say(conn, ("x".repeat(3_000_000) + &request("GET /v1/status/leader", "", "")).as_bytes());
        assert_eq!(response(&mut rig, conn).0, 200, "{line}");
    }
}

#[test]
fn a_chunked_body_continues_after_its_grant() {
    let mut rig = small();
    let conn =
        send(&mut rig, Listener::Http, "PUT /v1/var/a HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n");
    for part in ["{", &" ".repeat(100_000), r#""Items":{"k":"v"}}"#, ""] {
        rig.say(conn, format!("{:x}\r\n{part}\r\n", part.len()).as_bytes());
    }
    assert_eq!(response(&mut rig, conn).0, 200);
}

#[test]
fn a_silent_sender_keeps_its_memory_only_while_nobody_waits() {
    let mut rig = small();
    let silent = send(&mut rig, Listener::Http, head(TXN, "", LARGE));
    rig.wait(10 * SECOND);
    let body = " ".repeat(500_000) + r#"{"Items":{"k":"v"}}"#;
    let expects = head("PUT /v1/var/a", "", body.len()).replace("Host", "Expect: 100-continue\r\nHost");
    let next = send(&mut rig, Listener::Http, expects);
    assert!(is_open(&rig, silent) && rig.received(next).is_empty());
    rig.wait(3 * SECOND);
    assert!(!is_open(&rig, silent) && response(&mut rig, next).0 == 100);
    rig.say(next, body.as_bytes());
    assert_eq!(response(&mut rig, next).0, 200);
}

#[test]
fn a_wait_ends_with_its_cause_on_every_port() {
    let mut rig = small();
    let steady = send(&mut rig, Listener::Http, head(TXN, "", 4_000_000));
    let http = send(&mut rig, Listener::Http, head(TXN, "", LARGE));
    let consul = send(&mut rig, Listener::Consul, head("PUT /v1/kv/a", "", 500_000));
    let rpc = rig.dial(1);
    rig.say(rpc, &call("Node.Register", &large_registration(1, &"n".repeat(LARGE)))[..100_000]);
    assert!(!rig.server.conns.table.conn(rpc).unwrap().wants_read());
    for _ in 0..WAIT_MAX.as_secs() + 3 {
        rig.say(steady, &vec![b' '; 150_000]);
        assert_eq!(ask(&mut rig, "PUT /v1/var/a", r#"{"Items":{"k":"v"}}"#).0, 200);
        rig.wait(SECOND);
    }
    for (conn, expected) in [(http, 503), (consul, 500)] {
        let (status, text) = response(&mut rig, conn);
        assert!(status == expected && text.starts_with("no memory to spare"), "{status} {text}");
    }
    assert!(rig.answer::<Raw>(rpc).unwrap_err().contains("503,no memory to spare") && is_open(&rig, steady));
}

#[test]
fn only_equal_replies_with_equal_views_are_rendered_once() {
    let mut rig = with_settings(roomy());
    for (nth, letter) in [(1, "a"), (2, "b")] {
        rig.call("Node.Register", &large_registration(nth, &letter.repeat(LARGE)));
    }
    let reads = [(1, ""), (2, ""), (1, ""), (1, "?pretty"), (2, "")];
    let read = |(nth, query)| request(&format!("GET /v1/node/{}{query}", node_id(nth)), "", "");
    let (jobs, conns) = jobs_of(&mut rig, |rig| reads.map(|it| send(rig, Listener::Http, read(it))));
    assert_eq!(jobs, ["show"; 3]);
    for ((nth, query), conn) in reads.into_iter().zip(conns) {
        let (_, body) = response(&mut rig, conn);
        assert!(body.len() > LARGE && body.contains(&node_id(nth)) && body.contains("    ") != query.is_empty());
    }
}

#[test]
fn a_read_waits_until_an_unread_reply_is_cut_off() {
    let mut rig = small();
    let read = |nth| NodeSpecificRequest { node_id: node_id(nth), query: query_options(), ..Default::default() };
    for nth in [1, 2] {
        rig.call("Node.Register", &large_registration(nth, &"n".repeat(LARGE)));
    }
    let deaf = rig.dial(3);
    rig.say(deaf, &frame(1, &call("Node.GetNode", &read(1))));
    let [equal, other] = [1, 2].map(|nth| rig.call("Node.GetNode", &read(nth)));
    assert!(rig.received(equal).len() > LARGE && rig.received(other).is_empty());
    rig.wait(10 * SECOND);
    assert!(rig.received(other).len() > LARGE && is_open(&rig, deaf));
    assert_eq!(rig.server.calls.len(), 0);
}

#[test]
fn many_small_partial_requests_cost_only_their_own_connection() {
    let mut rig = small();
    let part = &call("Node.Register", &large_registration(1, &"n".repeat(LARGE)))[..60_000];
    let (modest, greedy) = (rig.dial(3), rig.dial(3));
    rig.say(modest, &frame(1, part));
    (0..10).for_each(|nth| rig.say(greedy, &frame(2 * nth + 1, part)));
    assert!(is_open(&rig, modest) && !is_open(&rig, greedy));
}

#[test]
fn full_buffers_cost_a_session_only_its_paused_requests() {
    let mut rig = small();
    send(&mut rig, Listener::Http, head(TXN, "", LARGE));
    let part = &call("Node.Register", &large_registration(1, &"n".repeat(LARGE)))[..100_000];
    let forwarder = rig.dial(3);
    (0..10).for_each(|nth| rig.say(forwarder, &frame(2 * nth + 1, part)));
    assert!(is_open(&rig, forwarder));
    assert!(String::from_utf8_lossy(&rig.received(forwarder)).contains("no memory to spare"));
}

#[test]
fn a_consul_session_with_a_large_body_is_refused_at_the_head() {
    let mut rig = small();
    let conn = send(&mut rig, Listener::Consul, head("PUT /v1/session/create", "", 100_000));
    assert_eq!(response(&mut rig, conn).0, 413);
}

#[test]
fn parked_calls_and_streams_have_a_share() {
    for path in ["vars?index=999999&prefix=", "event/stream?topic=Node:"] {
        let mut rig = small();
        let watch = request(&format!("GET /v1/{path}{}", "p".repeat(10_000)), "", "");
        let conns = [(); 20].map(|()| send(&mut rig, Listener::Http, &watch));
        assert_eq!(response(&mut rig, conns[19]).0, 429, "{path}");
        let other = rig.accept(Listener::Http, "192.0.2.8:4000");
        rig.say(other, watch.as_bytes());
        rig.feed(Input::Eof { conn: conns[0] });
        let next = send(&mut rig, Listener::Http, &watch);
        assert!([other, next].into_iter().all(|conn| response(&mut rig, conn).0 <= 200), "{path}");
    }
}

#[test]
fn a_state_near_the_limit_refuses_growth_until_it_shrinks() {
    let mut rig = small();
    let items = format!(r#"{{"Items":{{"k":"{}"}}}}"#, "v".repeat(60_000));
    let written = (0..100).take_while(|nth| ask(&mut rig, &format!("PUT /v1/var/v{nth}"), &items).0 == 200).count();
    assert!((48..62).contains(&written), "{written}");
    assert!(ask(&mut rig, "PUT /v1/var/a", &items).1.starts_with("writes are refused: the data takes"));
    assert!(ask(&mut rig, "GET /v1/holdfast/health", "").1.contains(r#""memory""#));
    assert!((0..20).all(|nth| ask(&mut rig, &format!("DELETE /v1/var/v{nth}"), "").0 < 300));
    assert_eq!(ask(&mut rig, "PUT /v1/var/a", &items).0, 200);
    assert!(!ask(&mut rig, "GET /v1/holdfast/health", "").1.contains(r#""memory""#));
}

fn register(rig: &mut Rig, nth: u64, bytes: usize) -> Result<Raw, String> {
    let conn = rig.call("Node.Register", &large_registration(nth, &"n".repeat(bytes)));
    rig.answer(conn)
}

/// Begins a publication of the first node: `web` with this result, and `db` with so many tags.
fn begin_publication(rig: &mut Rig, is_passing: bool, tags: usize) -> ConnId {
    let service = |name: &str, tags, is_passing| {
        let (name, address) = (name.to_owned(), "192.0.2.1".to_owned());
        let tags = (0..tags).map(|nth: usize| nth.to_string()).collect();
        // A failure makes the request large enough for a handler thread.
        let (passing, reason) = (Some(is_passing), "r".repeat(if is_passing { 0 } else { 20_000 }));
        PublishedService { name, address, port: 80, tags, passing, reason, ..Default::default() }
    };
    let services = vec![service("web", 1, is_passing), service("db", tags, true)];
    let write = WriteRequest { auth_token: node_id(0), ..write() };
    let request = ServicePublishRequest {
        node_id: node_id(0),
        service_token: ROOT.into(),
        services,
        write,
        ..Default::default()
    };
    rig.call("Holdfast.ServicePublish", &request)
}

/// Returns the positions that a publication has refused, and the services that are listed after it.
fn published(rig: &mut Rig, conn: ConnId) -> (Vec<u64>, Vec<String>) {
    let refused = rig.answer::<ServicePublishResponse>(conn).unwrap().refused;
    let state = rig.current_state.load_full();
    let listed = state.instances_on(&node_id(0)).filter(|one| one.spec.failure.is_none());
    (refused.iter().map(|one| one.position).collect(), listed.map(|one| one.spec.name.service.to_string()).collect())
}

fn publish(rig: &mut Rig, is_passing: bool, tags: usize) -> (Vec<u64>, Vec<String>) {
    let conn = begin_publication(rig, is_passing, tags);
    published(rig, conn)
}

#[test]
fn a_shortage_that_begins_while_a_publication_is_handled_does_not_hide_a_failed_check() {
    let mut rig = small();
    learn_members(&mut rig);
    assert!((0..50).all(|nth| register(&mut rig, nth, 1).is_ok()));
    assert_eq!(publish(&mut rig, true, 1).1, ["db", "web"]);
    rig.held_jobs = Some(Vec::new());
    let conn = begin_publication(&mut rig, false, 60);
    while !rig.held_jobs.iter().flatten().any(|job| matches!(job.work, Work::Call { .. })) {
        assert!(!rig.run_jobs().is_empty());
    }
    let held = rig.held_jobs.take();
    assert!((50..150).any(|nth| register(&mut rig, nth, 60_000).is_err()));
    assert!((150..250).any(|nth| register(&mut rig, nth, 1).is_err()));
    rig.held_jobs = held;
    jobs_of(&mut rig, |_| ());
    rig.wait(SECOND);
    assert_eq!(published(&mut rig, conn), (vec![1], vec![]));
}

#[test]
fn a_disk_that_takes_only_deletions_takes_failed_checks_too() {
    let mut rig = with_settings(roomy().with(|it| it.min_free_bytes = 64 << 20));
    learn_members(&mut rig);
    assert!(register(&mut rig, 0, 1).is_ok());
    assert_eq!(publish(&mut rig, true, 1).1, ["db", "web"]);
    rig.feed(Input::DiskSpace { free_bytes: 4 << 20, surplus_bytes: 0 });
    assert_eq!(publish(&mut rig, false, 1), (vec![], vec!["db".to_owned()]));
    // Each instance is unlisted once, so that these writes end.
    assert_eq!(publish(&mut rig, true, 2), (vec![0, 1], vec![]));
    let written = rig.proposed.len();
    assert_eq!((publish(&mut rig, true, 3).0, rig.proposed.len()), (vec![0, 1], written));
    rig.feed(Input::DiskSpace { free_bytes: 1 << 30, surplus_bytes: 0 });
    assert_eq!(publish(&mut rig, true, 3).1, ["db", "web"]);
}

#[test]
fn a_node_has_time_to_register_after_a_full_disk() {
    let mut rig = with_settings(roomy().with(|it| it.min_free_bytes = 64 << 20));
    learn_members(&mut rig);
    assert!(register(&mut rig, 0, 1).is_ok());
    let are_down = [(4 << 20, 60), (1 << 30, 25), (1 << 30, 20)].map(|(free_bytes, seconds)| {
        rig.feed(Input::DiskSpace { free_bytes, surplus_bytes: 0 });
        rig.wait(Duration::from_secs(seconds));
        rig.current_state.load().node(&node_id(0)).unwrap().status.as_str() == "down"
    });
    assert_eq!(are_down, [false, false, true]);
}

#[test]
fn other_data_does_not_take_the_room_in_which_known_instances_grow() {
    let mut rig = with_acls_and(Settings { memory_bytes: 16 << 20, ..roomy() });
    learn_members(&mut rig);
    assert!(register(&mut rig, 0, 1).is_ok());
    assert_eq!(publish(&mut rig, true, 1).1, ["db", "web"]);
    let items = format!(r#"{{"Items":{{"k":"{}"}}}}"#, "v".repeat(60_000));
    assert!((0..200).any(|nth| {
        let conn = send(&mut rig, Listener::Http, request(&format!("PUT /v1/var/v{nth}"), ROOT, &items));
        response(&mut rig, conn).0 != 200
    }));
    assert_eq!(publish(&mut rig, true, 60).1, ["db", "web"]);
    let drain = request(&format!("PUT /v1/node/{}/drain", node_id(0)), ROOT, r#"{"DrainSpec":{"Deadline":0}}"#);
    let conn = send(&mut rig, Listener::Http, drain);
    assert_eq!(response(&mut rig, conn).0, 200);
}

#[test]
fn large_nodes_count_and_known_ones_cannot_grow_without_limit() {
    let mut rig = small();
    assert!((0..50).all(|nth| register(&mut rig, nth, 1).is_ok()));
    let added = (50..150).take_while(|nth| register(&mut rig, *nth, 60_000).is_ok()).count();
    assert!((40..56).contains(&added), "{added}");
    let grown = (0..50).take_while(|nth| register(&mut rig, *nth, 18_000).is_ok()).count();
    assert!((1..10).contains(&grown), "{grown}");
    assert!(register(&mut rig, 49, 18_000).unwrap_err().starts_with("writes are refused: the data takes"));
}

#[test]
fn strangers_who_register_nodes_leave_room_for_the_holders_of_tokens() {
    let mut rig = with_acls_and(Settings { memory_bytes: 16 << 20, ..roomy() });
    learn_members(&mut rig);
    let items = format!(r#"{{"Items":{{"k":"{}"}}}}"#, "v".repeat(60_000));
    for nth in 0..52 {
        let conn = send(&mut rig, Listener::Http, request(&format!("PUT /v1/var/v{nth}"), ROOT, &items));
        assert_eq!(response(&mut rig, conn).0, 200);
    }
    assert!((0..50).all(|nth| register(&mut rig, nth, 1).is_ok()));
    assert_eq!(publish(&mut rig, true, 1).1, ["db", "web"]);
    let added = (50..150).take_while(|nth| register(&mut rig, *nth, 60_000).is_ok()).count();
    let grow = |rig: &mut Rig, from| (from..50).take_while(|nth| register(rig, *nth, 18_000).is_ok()).count();
    let grown = grow(&mut rig, 0);
    assert!((20..40).contains(&added) && (1..10).contains(&grown), "{added} {grown}");
    // Strangers have one half of the reserve together, and an agent that restarts is not shut out.
    assert_eq!(publish(&mut rig, true, 60), (vec![], vec!["db".to_owned(), "web".to_owned()]));
    assert!(register(&mut rig, 49, 20).is_ok() && register(&mut rig, 0, 18_000).is_ok());
    // After a restart of the server, the part has its least size.
    rig.server.budget.state = StateMemory::default();
    rig.wait(30 * SECOND);
    assert!((1..5).contains(&grow(&mut rig, 20)));
    assert!(ask(&mut rig, "GET /v1/holdfast/health", "").1.contains("grow only from a small reserve"));
    let conn = send(&mut rig, Listener::Http, request("PUT /v1/var/a", ROOT, r#"{"Items":{"k":"v"}}"#));
    assert_eq!(response(&mut rig, conn).0, 200);
}

#[test]
fn a_node_has_a_limited_size_also_as_json() {
    let mut rig = with_settings(roomy());
    for (request, limit) in [
        (registration(1, &"n".repeat(513)), "Name may have at most 512 bytes"),
        (large_registration(1, &"n".repeat(1 << 20)), "at most 1024 KiB"),
        (large_registration(1, &"\u{1}".repeat(200_000)), "at most 1024 KiB"),
    ] {
        let conn = rig.call("Node.Register", &request);
        assert!(rig.answer::<Raw>(conn).unwrap_err().ends_with(limit), "{limit}");
    }
}

#[test]
fn large_namespaces_policies_and_pools_count() {
    let large = "x".repeat(60_000);
    for (path, field) in [
        ("namespace", format!(r#""Meta":{{"k":"{large}"}}"#)),
        ("node/pool", format!(r#""Meta":{{"k":"{large}"}}"#)),
        ("acl/policy", format!(r#""Rules":"node {{ policy = \"read\" }} #{large}""#)),
    ] {
        let mut rig = with_acls();
        let before = rig.current_state.load().bytes_about();
        let body = format!(r#"{{"Name":"a",{field}}}"#);
        let conn = send(&mut rig, Listener::Http, request(&format!("PUT /v1/{path}/a"), ROOT, &body));
        assert_eq!(response(&mut rig, conn).0, 200, "{path}");
        assert!(rig.current_state.load().bytes_about() > before + 60_000, "{path}");
    }
}

#[test]
fn a_list_of_large_nodes_is_refused_and_a_page_is_not() {
    let mut rig = with_settings(Settings { memory_bytes: 64 << 20, ..roomy() });
    assert!((0..20).all(|nth| register(&mut rig, nth, LARGE).is_ok()));
    assert!(ask(&mut rig, "GET /v1/nodes", "").1.starts_with("the list is too large"));
    assert_eq!(ask(&mut rig, "GET /v1/nodes?per_page=1", "").0, 200);
}

#[test]
fn unread_stream_data_costs_the_largest_stream() {
    let mut rig = with_settings(Settings { memory_bytes: 112 << 20, ..roomy() });
    let conns = [1_500_000, 3_000_000, 1_500_000].map(|bytes| {
        let conn = rig.dial(5);
        rig.say(conn, &StreamingHeader { method: "Event.Stream".to_owned() }.to_bytes());
        rig.deaf = Some(conn);
        let Some(StreamUse::Stream(key)) = rig.server.conns.busy(conn, StreamId(0)) else { panic!("no stream") };
        rig.server.at_streams(rig.now, |streams, cx| streams.send_last(cx, key, vec![0_u8; bytes].into()));
        // Any input makes the server settle its connections.
        rig.dial(1);
        conn
    });
    assert_eq!(conns.map(|conn| is_open(&rig, conn)), [true, false, true]);
}

#[test]
fn connections_have_a_total_limit_and_shrink_the_pools() {
    let mut rig = small();
    let has_room = |rig: &mut Rig| rig.server.budget.pool(Part::Calls).take([192, 0, 2, 7].into(), 100_000).is_some();
    assert!(has_room(&mut rig));
    let conns: Vec<_> = (0..1100).map(|_| rig.accept(Listener::Http, "192.0.2.7:4000")).collect();
    assert_eq!(conns.iter().filter(|conn| is_open(&rig, **conn)).count(), 1024);
    (0..3).for_each(|_| rig.wait(SECOND));
    assert!(!has_room(&mut rig));
}

#[test]
fn a_body_that_exceeds_the_overdraft_is_refused_at_once() {
    let mut rig = small();
    let conn = send(&mut rig, Listener::Http, head(TXN, "", 5_000_000));
    assert_eq!(response(&mut rig, conn).0, 503);
}

#[test]
fn the_bytes_of_unfinished_bodies_count_against_their_sender() {
    let mut rig = with_settings(roomy());
    let unfinished = |rig: &mut Rig| -> u64 {
        let rows = rig.server.outputs.usage.rows(rig.now);
        rows.into_iter().filter(|row| row.label.method == "(unfinished)").map(|row| row.into_wire().bytes_in).sum()
    };
    let http = request("PUT /v1/var/a", "", &(" ".repeat(LARGE) + r#"{"Items":{"k":"v"}}"#)).into_bytes();
    let rpc = [vec![1], call("Node.Register", &large_registration(1, &"n".repeat(LARGE)))].concat();
    for (listener, bytes) in [(Listener::Http, http), (Listener::Rpc, rpc)] {
        for (sent, expected) in [(bytes.len(), 0..1), (300_000, 299_000..300_000)] {
            let (before, conn) = (unfinished(&mut rig), rig.accept(listener, "192.0.2.7:4000"));
            bytes[..sent].chunks(50_000).for_each(|piece| rig.say(conn, piece));
            assert_eq!(rig.received(conn).is_empty(), sent < bytes.len());
            rig.feed(Input::Eof { conn });
            rig.wait(SECOND);
            let counted = unfinished(&mut rig) - before;
            assert!(expected.contains(&counted), "{counted} of {sent} at {listener:?}");
        }
    }
}
