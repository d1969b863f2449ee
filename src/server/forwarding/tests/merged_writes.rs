//! Tests that writes of keys that share a call and a log entry still behave as if alone.

use serde_json::Value;

use super::pair::{Pair, Via};
use super::*;
use crate::forward::servers::Neighbour;
use crate::server::context::Next;
use crate::server::io::Listener;
use crate::server::tests::rig::Log;
use crate::wire::body::kv::merged::{Mergeable, MergedRequest, MergedResponse};
use crate::wire::body::kv::{KvOperation, KvWriteRequest, KvWriteResponse};
use crate::wire::entry::Command;
use crate::wire::msgpack::{Bytes, Raw};
use crate::wire::rpc::RequestHead;

const HOST: &str = "192.0.2.7";

fn request(verb: &str, key: &str, bytes: usize) -> KvWriteRequest {
    let op = KvOperation { verb: verb.into(), key: key.into(), value: Bytes(vec![7; bytes]), ..Default::default() };
    KvWriteRequest { ops: vec![op], write: rig::write() }
}

/// Returns writes that each succeed only once.
fn creations(count: usize, bytes: usize) -> Vec<(&'static str, KvWriteRequest)> {
    (0..count).map(|nth| (HOST, request("cas", &format!("k{nth}"), bytes))).collect()
}

/// Sends requests from these hosts within one turn of the event loop. Their ports count from 1.
fn send(rig: &mut Rig, requests: &[(&str, KvWriteRequest)]) -> Vec<ConnId> {
    let peers = (1..).zip(requests).map(|(port, (host, _))| format!("{host}:{port}"));
    let conns: Vec<_> = peers.map(|peer| rig.accept(Listener::Rpc, &peer)).collect();
    let head = RequestHead { seq: 1, service_method: "Holdfast.KVApply".to_owned() }.to_bytes();
    for (&conn, (_, request)) in conns.iter().zip(requests) {
        rig.hand_in(Input::Received { conn, bytes: &[&[1][..], &head, &request.to_bytes()].concat() });
    }
    rig.feed(Input::Timeout);
    conns
}

/// Returns a pair whose forwarder has just seen many callers.
fn busy(via: Via) -> Pair {
    let mut pair = Pair::with_leader(via, own_sessions::leader_with(Settings { audit: true, ..pair::of_cluster() }, 1));
    pair.entry().server.settings.relay.iter_mut().for_each(|relay| relay.keys.replay_bytes = 1 << 20);
    send(pair.entry(), &vec![(HOST, request("set", "first", 1)); 40]);
    pair.exchange();
    pair.leader.proposed.clear();
    pair.leader.audited.clear();
    pair
}

fn results(pair: &mut Pair, conns: &[ConnId]) -> Vec<Result<(u64, bool), String>> {
    pair.exchange();
    pair.wait(Duration::from_secs(1));
    conns.iter().map(|conn| pair.entry().answer(*conn).map(|it: KvWriteResponse| (it.meta.index, it.applied))).collect()
}

/// Returns the number of writes in each proposed entry that writes keys.
fn entries(pair: &Pair) -> Vec<usize> {
    let of_keys =
        pair.leader.proposed.iter().filter(|it| matches!(it.inner(), Command::KvApply(_) | Command::KvBatch { .. }));
    of_keys.map(Command::write_count).collect()
}

fn audited(rig: &Rig, field: &str) -> Vec<Value> {
    rig.audited.iter().map(|line| serde_json::from_str::<Value>(line).unwrap()[field].clone()).collect()
}

#[test]
fn each_write_of_a_batch_has_the_index_result_and_audit_line_that_it_has_alone() {
    let writes = [("cas", "a"), ("cas", "a"), ("set", "b"), ("delete-cas", "b"), ("set", "c"), ("delete", "c")];
    for via in [Via::Follower, Via::Relay] {
        let [alone, merged] = [vec![1; 6], vec![6]].map(|expected| {
            let mut pair = busy(via);
            if expected.len() > 1 {
                pair.entry().server.forwarding.merged.paused_until = pair.entry().now + Duration::from_secs(60);
            }
            let conns = send(pair.entry(), &writes.map(|(verb, key)| (HOST, request(verb, key, 1))));
            let results = results(&mut pair, &conns);
            assert_eq!(entries(&pair), expected, "{via:?}");
            let state = pair.leader.current_state.load_full();
            state.check_summary();
            let keys: Vec<_> = state.kv_under("", "").map(|row| row.entry(Vec::new())).collect();
            (results, keys, state.api_index(), state.raised_offset(), pair.leader.audited)
        });
        assert_eq!(merged, alone);
        assert!(merged.4[3].contains("192.0.2.7:4") && merged.4[3].contains("conflict"), "{:?}", merged.4);
    }
}

#[test]
fn a_batch_takes_a_limited_amount_of_plain_writes_from_one_address_and_token() {
    let mut with_token = request("set", "a", 1);
    with_token.write.auth_token = "other".into();
    let beside = |other| [creations(2, 1), vec![other]].concat();
    for (writes, expected) in [
        (creations(70, 1), vec![64, 6]),
        (creations(6, 3_000), vec![4, 2]),
        (beside((HOST, with_token)), vec![2, 1]),
        (beside(("192.0.2.8", request("set", "a", 1))), vec![2, 1]),
        (beside((HOST, request("delete-tree", "a", 0))), vec![2, 1]),
    ] {
        let mut pair = busy(Via::Follower);
        let conns = send(pair.entry(), &writes);
        assert!(results(&mut pair, &conns).into_iter().all(|result| result.unwrap().1));
        assert_eq!(entries(&pair), expected);
        assert_eq!(audited(&pair.leader, "result"), vec!["ok"; writes.len()]);
    }
}

#[test]
fn a_refused_write_does_not_fail_the_others_and_pauses_the_batches() {
    let mut pair = busy(Via::Follower);
    let conns = send(pair.entry(), &["a", "\n", "b"].map(|key| (HOST, request("set", key, 1))));
    pair.exchange();
    send(pair.entry(), &creations(30, 1));
    assert_eq!(results(&mut pair, &conns).iter().map(Result::is_ok).collect::<Vec<_>>(), [true, false, true]);
    assert_eq!(entries(&pair), [1; 32]);
    assert_eq!(audited(&pair.leader, "method")[..2], ["Holdfast.KVBatch", "Holdfast.KVApply"]);
}

#[test]
fn a_batch_whose_reply_is_lost_is_applied_once() {
    for is_committed_late in [false, true] {
        let mut pair = busy(Via::Relay);
        pair.leader.log = Log::Waits;
        let conns = send(pair.entry(), &creations(3, 1));
        pair.exchange();
        pair.cut();
        if is_committed_late {
            pair.wait(Duration::from_secs(1));
        }
        pair.leader.agree();
        for (nth, result) in results(&mut pair, &conns).into_iter().enumerate() {
            let created = pair.leader.current_state.load().kv(&format!("k{nth}")).unwrap().create_index;
            assert_eq!(result, Ok((created, true)));
        }
        assert_eq!(entries(&pair), [3]);
        assert_eq!(audited(&pair.leader, "result"), ["unknown", "unknown", "unknown", "ok", "ok", "ok"]);
    }
}

#[test]
fn after_a_lost_batch_only_the_writes_whose_callers_still_wait_are_applied() {
    let mut pair = busy(Via::Follower);
    pair.leader.log = Log::Waits;
    let conns = send(pair.entry(), &creations(3, 1));
    pair.exchange();
    let late = std::mem::take(&mut pair.leader.waiting);
    pair.leader.agree();
    pair.entry().feed(Input::Failed { conn: conns[0], error: "reset".to_owned() });
    pair.cut();
    assert!(results(&mut pair, &conns[1..]).into_iter().all(|result| result.unwrap().1));
    pair.leader.waiting = late;
    pair.leader.agree();
    assert_eq!(entries(&pair), [1, 1, 3]);
    assert_eq!(pair.leader.current_state.load().kv_under("k", "").count(), 2);
}

#[test]
fn a_batch_is_withdrawn_if_a_caller_goes_before_it_is_sent_or_if_all_have_gone() {
    let leave = |pair: &mut Pair, conn| pair.entry().feed(Input::Failed { conn, error: "reset".to_owned() });
    let mut pair = busy(Via::Follower);
    pair.cut();
    let conns = send(pair.entry(), &creations(3, 1));
    assert_eq!(pair.entry().server.calls.len(), 4);
    leave(&mut pair, conns[0]);
    assert!(results(&mut pair, &conns[1..]).iter().all(Result::is_ok));
    assert_eq!(entries(&pair), [1, 1]);

    let mut pair = busy(Via::Follower);
    send(pair.entry(), &creations(3, 1)).into_iter().for_each(|conn| leave(&mut pair, conn));
    assert_eq!(pair.entry().server.calls.len(), 0);
}

#[test]
fn the_refusal_of_a_resent_batch_for_another_reason_leaves_its_outcome_unknown() {
    let mut pair = busy(Via::Follower);
    let rig = pair.entry();
    let conns = send(rig, &creations(3, 1));
    connect(rig, THIRD);
    follow(rig, Some(3));
    answer(rig, Err("Permission denied"));
    assert!(
        conns.into_iter().all(|conn| rig.answer::<KvWriteResponse>(conn).unwrap_err().starts_with("outcome unknown"))
    );
}

#[test]
fn a_batch_does_not_exceed_the_quota() {
    let mut settings = settings();
    settings.quotas.variables = 2;
    let mut leader = own_sessions::leader_with(settings, 1);
    for (keys, is_taken) in [(["a", "b", "c"], false), (["a", "b", "a"], true), (["b", "a", "b"], true)] {
        let writes = keys.iter().flat_map(|key| request("set", key, 1).ops).collect();
        let conn = leader.call("Holdfast.KVBatch", &MergedRequest { writes, ports: Vec::new(), write: rig::write() });
        assert_eq!(leader.answer::<MergedResponse>(conn).is_ok(), is_taken, "{keys:?}");
    }
}

/// Returns a busy follower without a session.
fn merging_follower() -> Rig {
    let mut rig = follower(2);
    connect(&mut rig, SECOND);
    send(&mut rig, &creations(40, 1));
    let reply = KvWriteResponse::default().to_bytes();
    for (_, conn, stream) in in_flight(&rig.server.forwarding) {
        answer_on(&mut rig, conn, stream, Ok(reply.clone().into()));
    }
    rig
}

#[test]
fn writes_whose_batch_may_have_been_applied_without_a_session_are_not_repeated() {
    let mut rig = merging_follower();
    let conns = send(&mut rig, &creations(3, 1));
    lose(&mut rig, true);
    assert!(conns.into_iter().all(|conn| rig.answer::<KvWriteResponse>(conn) == Err(LOST_AFTER_SENT.to_owned())));
    assert_eq!(rig.server.calls.len(), 0);
}

#[test]
fn a_direct_caller_can_neither_choose_its_ports_nor_exceed_a_batch() {
    let mut leader = busy(Via::Leader).leader;
    let one = Mergeable::of(&request("set", "a", 1).to_bytes().into()).unwrap();
    for (verb, count, bytes, lines) in
        [("set", 2, 1, 2), ("set", 0, 1, 1), ("set", 65, 1, 1), ("set", 2, 9_000, 1), ("delete-tree", 2, 0, 1)]
    {
        leader.audited.clear();
        let body = one.merged(&request(verb, "a", bytes).ops[0].to_bytes().repeat(count), &vec![7; count]);
        let conn = leader.call("Holdfast.KVBatch", &Raw(body.to_vec().into()));
        assert_eq!(leader.answer::<MergedResponse>(conn).is_ok(), lines == 2);
        let peers = audited(&leader, "peer");
        assert_eq!(peers.iter().filter(|peer| !peer.as_str().unwrap().ends_with(":7")).count(), lines);
    }
}

#[test]
fn a_batch_with_malformed_ports_is_refused() {
    let mut leader = busy(Via::Leader).leader;
    let one = Mergeable::of(&request("set", "a", 1).to_bytes().into()).unwrap();
    let mut body = one.merged(&one.operation().repeat(2), &[7, 7]).to_vec();
    *body.last_mut().unwrap() = 0xa0;
    leader.call("Holdfast.KVBatch", &Raw(body.into()));
    assert!(leader.current_state.load().kv("a").is_none());
}

#[test]
fn the_reply_to_a_write_of_a_batch_has_all_fields() {
    let mut pair = busy(Via::Follower);
    let conns = send(pair.entry(), &creations(2, 1));
    pair.exchange();
    let reply: Raw = pair.entry().answer(conns[0]).unwrap();
    assert_eq!(entries(&pair), [2]);
    assert_eq!(reply.0[..], KvWriteResponse::from_bytes(&reply.0).unwrap().to_bytes());
}

#[test]
fn a_write_or_batch_whose_loss_is_still_queued_does_not_count_as_unsent() {
    for writes in [1, 3] {
        let mut rig = merging_follower();
        send(&mut rig, &creations(writes, 1));
        let (server, now) = (&mut rig.server, rig.now);
        let [(_, conn, stream)] = in_flight(&server.forwarding)[..] else { panic!("{writes}") };
        let id = server.forwarding.forwarded_to(|_| true)[0];
        server.forwarding.outbound.on_lost(now, conn, stream, true);
        let next =
            Neighbour { address: "next".into(), id: "next".into(), name: "next".into(), leads: true, is_alive: true };
        server.forwarding.servers.set_neighbours(vec![next]);
        assert!(matches!(server.forwarding.reroute_forward(context!(server, now), id), Next::Wait));
        assert!(writes == 1 || matches!(server.forwarding.on_member_gone(context!(server, now), id), Next::Wait));
        assert!(!matches!(server.forwarding.on_forward_timeout(context!(server, now), id), Next::Hold));
    }
}

#[test]
fn a_starting_server_does_not_publish_the_events_from_before_a_batch_again() {
    let mut first = Rig::new();
    let (index, applied) = first.apply(Command::NodeRegister { node: rig::registration(1, "n").node.raw });
    assert!(!applied.events.is_empty());
    first.apply(Command::KvBatch { ops: vec![Default::default(); 9] });
    let mut rig = Rig::on(State::clone(&first.current_state.load()), first.keys.clone());
    rig.feed(Input::Notices(vec![Notice::Applied { index, touched: applied.touched, events: applied.events }]));
    assert_eq!(rig.server.streams.events.len(), 0);
}
