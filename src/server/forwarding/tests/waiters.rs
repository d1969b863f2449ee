//! Tests that a write that waits for a lock stops no other write (R2.25), and that no waiting call delays a shutdown
//! (R1.37), at a leader, a follower and a relay.

use std::collections::BTreeMap;
use std::time::Duration;

use super::pair::{ALL, Pair, Via};
use crate::base::id::ConnId;
use crate::consensus::{Notice, Resolution};
use crate::server::io::Input;
use crate::server::tests::rig::{Log, query_options, write};
use crate::wire::body::query::{GenericRequest, QueryOptions};
use crate::wire::body::var::{
    TxnOp, TxnRequest, TxnResponse, Variable, VariableLock, VariablesApplyRequest, VariablesApplyResponse,
};
use crate::wire::class::{Class, NO_LEADER};
use crate::wire::entry::Command;
use crate::wire::msgpack::Raw;

const SECOND_NANOS: i64 = 1_000_000_000;

fn variable(path: &str, bytes: usize) -> Variable {
    let items = Some(BTreeMap::from([("k".to_owned(), "v".repeat(bytes))]));
    Variable { path: path.to_owned(), items, ..Variable::default() }
}

fn request(op: &str, var: Variable) -> VariablesApplyRequest {
    VariablesApplyRequest { op: op.to_owned(), var: Some(var), write: write(), ..VariablesApplyRequest::default() }
}

fn lock(op: &str, path: &str, holder: u8, wait_seconds: i64) -> VariablesApplyRequest {
    let id = format!("0c5fc1d0-0000-4000-8000-00000000000{holder}");
    let lock = Some(VariableLock { id, ttl: 600 * SECOND_NANOS, lock_delay: 1 });
    let var = Variable { path: path.to_owned(), lock, ..Variable::default() };
    VariablesApplyRequest { wait_time: wait_seconds * SECOND_NANOS, keep_items: true, ..request(op, var) }
}

fn apply(pair: &mut Pair, conn: ConnId, request: &VariablesApplyRequest) -> String {
    pair.send(conn, "Variables.Apply", request);
    pair.entry().answer::<VariablesApplyResponse>(conn).unwrap().result
}

/// Runs `work` through each kind of server while two clients wait there for a lock, which they then get in order.
fn beside_waiters(work: impl Fn(&mut Pair, ConnId)) {
    for via in ALL {
        let mut pair = Pair::new(via);
        let [conn, first, second] = [(); 3].map(|()| pair.entry().dial(1));
        assert_eq!(apply(&mut pair, conn, &lock("lock-acquire", "lock", 1, 0)), "ok", "{via:?}");
        pair.send(first, "Variables.Apply", &lock("lock-acquire", "lock", 2, 200));
        pair.send(second, "Variables.Apply", &lock("lock-acquire", "lock", 3, 200));
        assert_eq!(pair.leader.server.lock_queue.len(), 2, "{via:?}");
        assert_ne!(pair.leader.current_state.load().session_count(), 0, "{via:?}");
        work(&mut pair, conn);
        for (holder, next) in [(1, first), (2, second)] {
            assert!(pair.entry().received(second).is_empty(), "{via:?}");
            assert_eq!(apply(&mut pair, conn, &lock("lock-release", "lock", holder, 0)), "ok", "{via:?}");
            assert_eq!(pair.entry().answer::<VariablesApplyResponse>(next).unwrap().result, "ok", "{via:?}");
        }
    }
}

/// Asserts that all results but the last have been acknowledged.
fn assert_acknowledged(pair: &Pair) {
    let kept: usize = pair.leader.current_state.load().sessions().map(|session| session.kept().0).sum();
    assert_eq!(kept, 1);
}

#[test]
fn a_lock_waiter_does_not_stop_large_transactions() {
    let op = |nth| TxnOp { op: "set".to_owned(), var: Some(variable(&format!("app/config/{nth}"), 1)), fence: 0 };
    let txn = TxnRequest { ops: (0..64).map(op).collect(), write: write(), ..TxnRequest::default() };
    beside_waiters(|pair, conn| {
        for _ in 0..320 {
            pair.send(conn, "Holdfast.VariablesTxn", &txn);
            assert_eq!(pair.entry().answer::<TxnResponse>(conn).unwrap().result, "ok");
        }
        assert_acknowledged(pair);
    });
}

#[test]
fn a_lock_waiter_does_not_stop_conflicting_writes() {
    beside_waiters(|pair, conn| {
        assert_eq!(apply(pair, conn, &request("set", variable("taken", 900))), "ok");
        for _ in 0..1_100 {
            assert_eq!(apply(pair, conn, &request("cas", variable("taken", 900))), "conflict");
        }
        assert_acknowledged(pair);
    });
}

#[test]
fn a_lock_waiter_does_not_stop_the_acquisitions_of_another_lock() {
    beside_waiters(|pair, conn| {
        assert_eq!(apply(pair, conn, &request("set", variable("other", 900))), "ok");
        for _ in 0..1_100 {
            assert_eq!(apply(pair, conn, &lock("lock-acquire", "other", 4, 200)), "ok");
            pair.replicate();
        }
    });
}

#[test]
fn a_waiter_that_has_disconnected_leaves_the_queue() {
    for via in ALL {
        let mut pair = Pair::new(via);
        let [holder, waiter] = [(); 2].map(|()| pair.entry().dial(1));
        assert_eq!(apply(&mut pair, holder, &lock("lock-acquire", "lock", 1, 0)), "ok", "{via:?}");
        pair.send(waiter, "Variables.Apply", &lock("lock-acquire", "lock", 2, 200));
        pair.wait(Duration::from_secs(1));
        assert_eq!(pair.leader.server.lock_queue.len(), 1, "{via:?}");
        pair.entry().feed(Input::Eof { conn: waiter });
        pair.exchange();
        assert_eq!(pair.leader.server.lock_queue.len(), 0, "{via:?}");
    }
}

/// Returns a pair whose lock has the holder 1, and the connection on which holder 2 waits.
fn with_waiter(via: Via) -> (Pair, ConnId) {
    let mut pair = Pair::new(via);
    let [holder, waiter] = [(); 2].map(|()| pair.entry().dial(1));
    assert_eq!(apply(&mut pair, holder, &lock("lock-acquire", "lock", 1, 0)), "ok", "{via:?}");
    pair.send(waiter, "Variables.Apply", &lock("lock-acquire", "lock", 2, 200));
    pair.wait(Duration::from_secs(1));
    (pair, waiter)
}

#[test]
fn a_stopping_forwarder_tells_its_waiter_whether_it_has_the_lock() {
    for (via, is_granted) in [Via::Follower, Via::Relay].into_iter().flat_map(|via| [(via, false), (via, true)]) {
        let (mut pair, waiter) = with_waiter(via);
        if is_granted {
            // The grant is on its way when the stop begins.
            pair.leader.call("Variables.Apply", &lock("lock-release", "lock", 1, 0));
        }
        pair.entry().feed(Input::Stop);
        pair.wait(Duration::from_millis(200));
        let result = pair.entry().answer::<VariablesApplyResponse>(waiter).unwrap().result;
        assert_eq!(result, if is_granted { "ok" } else { "conflict" }, "{via:?}");
        assert_eq!(pair.leader.server.lock_queue.len(), 0, "{via:?}");
    }
}

#[test]
fn a_stopping_forwarder_does_not_wait_for_a_silent_leader() {
    for via in [Via::Follower, Via::Relay] {
        let (mut pair, waiter) = with_waiter(via);
        let watcher = pair.entry().dial(1);
        let query = QueryOptions { min_query_index: 1 << 40, ..query_options() };
        pair.send(watcher, "Namespace.ListNamespaces", &GenericRequest { query });
        pair.entry().feed(Input::Stop);
        pair.entry().wait_in_steps(21, Duration::from_millis(100));
        let class = |pair: &mut Pair, conn| Class::of_text(&pair.entry().answer::<Raw>(conn).unwrap_err());
        assert_eq!(class(&mut pair, waiter), Class::OutcomeUnknown, "{via:?}");
        assert_eq!(class(&mut pair, watcher), Class::NotLeader, "{via:?}");
    }
}

#[test]
fn a_stream_that_arrives_during_the_drain_is_refused() {
    for via in [Via::Follower, Via::Relay] {
        let mut pair = Pair::new(via);
        let late = pair.entry().dial_http();
        pair.entry().feed(Input::Stop);
        pair.entry().say(late, b"GET /v1/event/stream HTTP/1.1\r\nHost: localhost\r\n\r\n");
        pair.exchange();
        let response = String::from_utf8(pair.entry().received(late)).unwrap();
        assert!(response.contains(NO_LEADER), "{via:?}: {response}");
    }
}

/// Has a holder wait at the leader.
fn wait_at_leader(pair: &mut Pair, holder: u8, seconds: i64) -> ConnId {
    pair.leader.call("Variables.Apply", &lock("lock-acquire", "lock", holder, seconds))
}

/// Returns a leader that has taken over a lock of holder 1, for which holders 2 and 3 waited. Their calls are gone.
fn after_takeover() -> Pair {
    let (mut old, _) = with_waiter(Via::Leader);
    wait_at_leader(&mut old, 3, 200);
    successor_of(old)
}

/// Returns a leader that has the lock of holder 1, and the last list of the waiters at `old`.
fn successor_of(mut old: Pair) -> Pair {
    old.leader.server.lock_queue.order.resend();
    let list = old.leader.server.lock_queue.order.take_list(old.leader.now + Duration::from_secs(1)).unwrap();
    let mut new = Pair::new(Via::Leader);
    wait_at_leader(&mut new, 1, 0);
    super::follow(&mut new.leader, Some(2));
    new.leader.server.lock_queue.order.on_list(9, 9, list);
    new.leader.lead(10);
    new.wait(Duration::from_millis(100));
    new
}

/// Releases the lock of `holder`, and asserts that it goes to the waiter on `next`.
#[track_caller]
fn pass_on(pair: &mut Pair, holder: u8, next: ConnId) {
    pair.leader.call("Variables.Apply", &lock("lock-release", "lock", holder, 0));
    assert_eq!(pair.leader.answer::<VariablesApplyResponse>(next).unwrap().result, "ok");
}

// R8.28
#[test]
fn a_new_leader_keeps_a_free_lock_for_the_first_waiter() {
    let mut pair = after_takeover();
    pair.leader.call("Variables.Apply", &lock("lock-release", "lock", 1, 0));
    let [fourth, third, second] = [4, 3, 2].map(|holder| wait_at_leader(&mut pair, holder, 200));
    assert_eq!(pair.leader.answer::<VariablesApplyResponse>(second).unwrap().result, "ok");
    // A place is good for one turn.
    pass_on(&mut pair, 2, third);
    let again = wait_at_leader(&mut pair, 2, 200);
    pass_on(&mut pair, 3, fourth);
    pass_on(&mut pair, 4, again);
}

#[test]
fn a_place_is_passed_on_for_as_long_as_it_is_kept() {
    for (pause, order) in [(1, [2, 3]), (12, [3, 2])] {
        let (mut old, second) = with_waiter(Via::Relay);
        wait_at_leader(&mut old, 3, 200);
        old.entry().feed(Input::Eof { conn: second });
        old.wait(Duration::from_secs(pause));
        assert_eq!(old.leader.server.lock_queue.order.next().is_some(), pause == 1, "the end of a place is announced");
        let mut pair = successor_of(old);
        let [third, second] = [3, 2].map(|holder| wait_at_leader(&mut pair, holder, 200));
        let conn = |holder| if holder == 2 { second } else { third };
        pass_on(&mut pair, 1, conn(order[0]));
        pass_on(&mut pair, order[0], conn(order[1]));
    }
}

#[test]
fn a_waiter_that_misses_its_turn_loses_its_place() {
    let mut pair = after_takeover();
    let [fourth, third] = [4, 3].map(|holder| wait_at_leader(&mut pair, holder, 200));
    pair.leader.call("Variables.Apply", &lock("lock-release", "lock", 1, 0));
    pair.wait(Duration::from_secs(2));
    assert!(pair.leader.received(third).is_empty());
    pair.wait(Duration::from_secs(1));
    assert_eq!(pair.leader.answer::<VariablesApplyResponse>(third).unwrap().result, "ok");
    let late = wait_at_leader(&mut pair, 2, 200);
    pass_on(&mut pair, 3, fourth);
    pass_on(&mut pair, 4, late);
}

#[test]
fn a_waiter_that_asks_again_soon_keeps_its_place() {
    for (pause, order) in [(2, [2, 3]), (12, [3, 2])] {
        let mut pair = Pair::new(Via::Leader);
        for (holder, seconds) in [(1, 0), (2, 1)] {
            wait_at_leader(&mut pair, holder, seconds);
            pair.wait(Duration::from_millis(100));
        }
        let third = wait_at_leader(&mut pair, 3, 200);
        pair.wait(Duration::from_secs(pause));
        let second = wait_at_leader(&mut pair, 2, 200);
        let conn = |holder| if holder == 2 { second } else { third };
        pass_on(&mut pair, 1, conn(order[0]));
        pass_on(&mut pair, order[0], conn(order[1]));
    }
}

#[test]
fn a_waiter_that_asks_twice_gets_both_answers() {
    let (mut pair, lost) = with_waiter(Via::Leader);
    let [third, again] = [3, 2].map(|holder| wait_at_leader(&mut pair, holder, 200));
    pass_on(&mut pair, 1, lost);
    assert_eq!(pair.leader.answer::<VariablesApplyResponse>(again).unwrap().result, "ok");
    pass_on(&mut pair, 2, third);
}

#[test]
fn a_waiter_whose_write_the_log_loses_keeps_its_turn() {
    let (mut pair, second) = with_waiter(Via::Follower);
    let third = wait_at_leader(&mut pair, 3, 200);
    pair.leader.log = Log::Waits;
    let (namespace, path) = ("default".to_owned(), "lock".to_owned());
    pair.leader.apply_and_notify(Command::LockBreak { namespace, path });
    let id = pair.leader.waiting.pop().unwrap().id;
    pair.leader.log = Log::Applies;
    pair.leader.feed(Input::Notices(vec![Notice::Resolved { id, resolution: Resolution::Unknown }]));
    pair.wait(Duration::from_secs(1));
    assert_eq!(pair.entry().answer::<VariablesApplyResponse>(second).unwrap().result, "ok");
    pass_on(&mut pair, 2, third);
}
