//! Tests that a write that waits for a lock stops no other write, at a leader, a follower and a relay (R2.25).

use std::collections::BTreeMap;

use super::pair::{ALL, Pair};
use crate::base::id::ConnId;
use crate::server::tests::rig::write;
use crate::wire::body::var::{
    TxnOp, TxnRequest, TxnResponse, Variable, VariableLock, VariablesApplyRequest, VariablesApplyResponse,
};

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
    let txn = TxnRequest { ops: (0..64).map(op).collect(), write: write() };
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
        pair.wait(std::time::Duration::from_secs(1));
        assert_eq!(pair.leader.server.lock_queue.len(), 1, "{via:?}");
        pair.entry().feed(crate::server::io::Input::Eof { conn: waiter });
        pair.exchange();
        assert_eq!(pair.leader.server.lock_queue.len(), 0, "{via:?}");
    }
}
