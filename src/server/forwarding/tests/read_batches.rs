//! Tests that reads of keys that arrive together share one forwarded call, and still behave as if alone.

use super::pair::{Pair, Via, of_cluster};
use super::*;
use crate::server::io::Listener;
use crate::wire::body::kv::{KvOperation, KvReadRequest, KvReadResponse, KvWriteRequest, KvWriteResponse};
use crate::wire::msgpack::Bytes;
use crate::wire::rpc::RequestHead;

fn request(key: &str) -> KvReadRequest {
    KvReadRequest { key: key.to_owned(), query: query_options(), ..KvReadRequest::default() }
}

/// Sends requests from these addresses within one turn of the event loop.
fn send_from(rig: &mut Rig, requests: &[(&str, KvReadRequest)]) -> Vec<ConnId> {
    let conns: Vec<_> = requests.iter().map(|(peer, _)| rig.accept(Listener::Rpc, peer)).collect();
    let head = RequestHead { seq: 1, service_method: "Holdfast.KVRead".to_owned() }.to_bytes();
    for (&conn, (_, request)) in conns.iter().zip(requests) {
        rig.hand_in(Input::Received { conn, bytes: &[&[1][..], &head, &request.to_bytes()].concat() });
    }
    rig.feed(Input::Timeout);
    conns
}

fn send(rig: &mut Rig, keys: &[&str]) -> Vec<ConnId> {
    send_from(rig, &keys.iter().map(|key| ("192.0.2.7:1", request(key))).collect::<Vec<_>>())
}

fn read_together(pair: &mut Pair, keys: &[&str]) -> Vec<Result<KvReadResponse, String>> {
    let conns = send(pair.entry(), keys);
    pair.entry().wait(Duration::from_millis(2));
    pair.exchange();
    conns.into_iter().map(|conn| pair.entry().answer(conn)).collect()
}

#[test]
fn each_read_of_a_batch_gets_the_reply_that_it_gets_alone() {
    for via in [Via::Follower, Via::Relay] {
        let mut pair = Pair::with_leader(via, own_sessions::leader_with(of_cluster(), 1));
        for (key, bytes) in [("a", 1), ("b", 2), ("large", 50_000)] {
            let (verb, value) = ("set".to_owned(), Bytes(vec![7; bytes]));
            let op = KvOperation { verb, key: key.into(), value, ..Default::default() };
            let conn = pair.leader.call("Holdfast.KVApply", &KvWriteRequest { ops: vec![op], write: rig::write() });
            assert!(pair.leader.answer::<KvWriteResponse>(conn).unwrap().applied);
        }
        for (keys, calls) in [
            (&["a", "b", "missing", "a", "b"][..], 2),
            (&["b"; 70], 3),
            (&["a", "b", "large", "a"], 4),
            (&["a", "b", "\n", "a"], 4),
            (&["a", "\n", "b", "a"], 4),
        ] {
            pair.wait(Duration::from_secs(1));
            let alone: Vec<_> = keys.iter().flat_map(|key| read_together(&mut pair, &[key])).collect();
            assert_eq!(alone[0].as_ref().unwrap().entries.len(), 1);
            let before = pair.leader.server.metrics().counter(Id::RpcRequest);
            assert_eq!(read_together(&mut pair, keys), alone, "{via:?} {keys:?}");
            assert_eq!(pair.leader.server.metrics().counter(Id::RpcRequest) - before, calls, "{via:?} {keys:?}");
        }
    }
}

#[test]
fn only_reads_with_equal_options_from_one_address_share_a_call() {
    let with = |query| KvReadRequest { query, ..request("c") };
    for (other, calls) in [
        (("192.0.2.7:2", request("c")), 2),
        (("192.0.2.8:1", request("c")), 3),
        (("192.0.2.7:1", with(QueryOptions { auth_token: "t".into(), ..query_options() })), 3),
        (("192.0.2.7:1", with(QueryOptions { min_query_index: 1, ..query_options() })), 3),
    ] {
        let mut rig = follower(2);
        connect(&mut rig, SECOND);
        send_from(&mut rig, &[("192.0.2.7:1", request("a")), ("192.0.2.7:1", request("b")), other]);
        assert_eq!(in_flight(&rig.server.forwarding).len(), calls);
    }
}

#[test]
fn the_reads_of_a_batch_that_brings_no_replies_are_forwarded_singly() {
    type Fault = fn(&mut Rig, ConnId);
    let faults: [(Fault, usize); 5] = [
        (|rig, _| answer(rig, Ok(KvReadResponse::default().to_bytes())), 2),
        (|rig, _| answer(rig, Err("Permission denied")), 2),
        (|rig, conn| rig.feed(Input::Failed { conn, error: "reset".to_owned() }), 2),
        (|rig, _| follow(rig, Some(3)), 3),
        (|rig, _| rig.wait(Duration::from_secs(1)), 3),
    ];
    for (nth, (fault, calls)) in faults.into_iter().enumerate() {
        let mut rig = follower(2);
        connect(&mut rig, SECOND);
        connect(&mut rig, THIRD);
        let conns = send(&mut rig, &["alone", "first", "a", "b"]);
        rig.feed(Input::Failed { conn: conns[0], error: "reset".to_owned() });
        assert_eq!(in_flight(&rig.server.forwarding).len(), 1);
        fault(&mut rig, conns[1]);
        assert_eq!(in_flight(&rig.server.forwarding).len(), calls, "{nth}");
        assert!(conns[2..].iter().all(|conn| rig.received(*conn).is_empty()), "{nth}");
        // Only a leader that declines causes a pause.
        send(&mut rig, &["c", "d"]);
        assert_eq!(in_flight(&rig.server.forwarding).len() - calls, if nth == 0 { 2 } else { 1 }, "{nth}");
    }
}

#[test]
fn a_shutdown_forwards_the_waiting_reads_at_once() {
    let mut rig = follower(2);
    connect(&mut rig, SECOND);
    send(&mut rig, &["a"; 20]);
    let sent = |rig: &Rig| rig.server.forwarding.forwarded_to(|to| to == SECOND).len();
    let before = sent(&rig);
    send(&mut rig, &["b", "c"]);
    assert_eq!(sent(&rig), before);
    rig.hand_in(Input::Stop);
    assert_eq!(sent(&rig), before + 1);
}

/// Sends lookups over HTTP within one turn of the event loop. Each has a path and a token.
fn look_up(rig: &mut Rig, lookups: &[(&str, &str)]) -> Vec<ConnId> {
    let conns: Vec<_> = lookups.iter().map(|_| rig.accept(Listener::Consul, "127.0.0.1:1")).collect();
    for (&conn, (path, token)) in conns.iter().zip(lookups) {
        let head = format!("GET /v1/{path} HTTP/1.1\r\nHost: localhost\r\nX-Consul-Token: {token}\r\n\r\n");
        rig.hand_in(Input::Received { conn, bytes: head.as_bytes() });
    }
    rig.feed(Input::Timeout);
    rig.wait(Duration::from_millis(2));
    conns
}

const WEB: (&str, &str) = ("health/service/web", "t");

#[test]
fn among_many_callers_only_equal_lookups_share_a_call_that_has_not_left() {
    let mut rig = follower(2);
    connect(&mut rig, SECOND);
    for (lookups, calls) in [
        (&[WEB; 15][..], 15),
        (&[WEB; 10], 1),
        (&[WEB], 1),
        (&[WEB, WEB, (WEB.0, "other"), ("health/service/db", "t"), ("health/service/web?passing", "t")], 4),
    ] {
        let before = in_flight(&rig.server.forwarding).len();
        look_up(&mut rig, lookups);
        assert_eq!(in_flight(&rig.server.forwarding).len() - before, calls, "{lookups:?}");
    }
    // A slow reply must still count for all callers.
    let before = in_flight(&rig.server.forwarding).len();
    rig.wait(crate::server::lookups::END_AFTER);
    assert_eq!(in_flight(&rig.server.forwarding).len(), before);
}

#[test]
fn a_declined_batch_of_keys_does_not_keep_lookups_apart() {
    let mut rig = follower(2);
    connect(&mut rig, SECOND);
    let conns = send(&mut rig, &["alone", "first", "a"]);
    rig.feed(Input::Failed { conn: conns[0], error: "reset".to_owned() });
    answer(&mut rig, Ok(KvReadResponse::default().to_bytes()));
    look_up(&mut rig, &[WEB; 30]);
    assert!(in_flight(&rig.server.forwarding).len() < 20);
}

#[test]
fn each_shared_lookup_gets_the_response_that_it_gets_alone() {
    for via in [Via::Follower, Via::Relay] {
        let mut pair = Pair::with_leader(via, own_sessions::leader_with(of_cluster(), 1));
        let mut responses = |lookups: &[(&str, &str)]| {
            let conns = look_up(pair.entry(), lookups);
            pair.exchange();
            pair.entry().feed(Input::Timeout);
            pair.exchange();
            let texts = conns.into_iter().map(|conn| String::from_utf8(pair.entry().received(conn)).unwrap());
            texts.map(|text| format!("{} {}", &text[9..12], text.split_once("\r\n\r\n").unwrap().1)).collect::<Vec<_>>()
        };
        let kinds = [WEB, ("catalog/services", "t"), ("health/service/web?filter=(", "t")];
        let alone = responses(&kinds);
        assert!(alone[0].starts_with("200 []") && alone[1].starts_with("200 {"), "{alone:?}");
        assert_eq!(responses(&kinds.repeat(10)), vec![alone; 10].concat(), "{via:?}");
        assert_eq!(pair.entry().server.metrics().counter(Id::RpcQueryShared), 8, "{via:?}");
    }
}
