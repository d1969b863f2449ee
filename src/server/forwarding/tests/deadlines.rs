//! Tests of the deadline of a call whose server has fallen silent without closing its connections.

use super::pair::{Pair, Via};
use super::*;
use crate::server::io::Listener;
use crate::wire::body::kv::{KvOperation, KvWriteRequest};
use crate::wire::body::var::{Variable, VariablesApplyRequest};
use crate::wire::rpc::RequestHead;

const HOLD: Duration = Duration::from_secs(5);
/// Time in which a late answer shows a server to be silent, and that in which a quiet connection does.
const LATE_SILENCE: Duration = Duration::from_millis(2800);
const QUIET_SILENCE: Duration = Duration::from_secs(5);
const STEP: Duration = Duration::from_millis(100);

fn http(pair: &mut Pair, listener: Listener, line: &str) -> ConnId {
    let conn = pair.entry().accept(listener, "127.0.0.1:4000");
    pair.entry().say(conn, format!("{line} HTTP/1.1\r\nHost: localhost\r\nContent-Length: 0\r\n\r\n").as_bytes());
    conn
}

/// Writes so many keys within one turn of the event loop that they are merged.
fn write_keys(rig: &mut Rig) -> Vec<ConnId> {
    let op = KvOperation { verb: "set".into(), key: "k".into(), ..Default::default() };
    let head = RequestHead { seq: 1, service_method: "Holdfast.KVApply".to_owned() }.to_bytes();
    let bytes = [head, KvWriteRequest { ops: vec![op], write: rig::write() }.to_bytes()].concat();
    let conns: Vec<_> = (0..40).map(|_| rig.dial(1)).collect();
    conns.iter().for_each(|&conn| rig.hand_in(Input::Received { conn, bytes: &bytes }));
    rig.feed(Input::Timeout);
    conns
}

pub(super) fn acquire(rig: &mut Rig) -> ConnId {
    let var = Some(Variable { path: "lock".to_owned(), ..Variable::default() });
    let (op, wait_time, write) = ("lock-acquire".to_owned(), 200_000_000_000, rig::write());
    rig.call("Variables.Apply", &VariablesApplyRequest { op, var, wait_time, write, ..Default::default() })
}

/// Returns a pair whose forwarder has its session, and merges writes.
fn warm(via: Via) -> Pair {
    let mut pair = Pair::with_leader(via, own_sessions::leader_with(pair::of_cluster(), 1));
    pair.entry().server.settings.relay.iter_mut().for_each(|relay| relay.keys.replay_bytes = 1 << 20);
    write_keys(pair.entry());
    pair.wait(Duration::from_secs(1));
    pair
}

/// Makes calls of many kinds. Returns each one's connection, and a part of its error.
fn calls(pair: &mut Pair, via: Via) -> Vec<(ConnId, &'static str)> {
    let mut calls = vec![
        (read(pair.entry(), "global", false), "No cluster leader"),
        (write(pair.entry()), "outcome unknown"),
        (http(pair, Listener::Http, "GET /v1/vars"), "No cluster leader"),
        (http(pair, Listener::Consul, "GET /v1/kv/a"), "No cluster leader"),
        (http(pair, Listener::Consul, "GET /v1/kv/b"), "No cluster leader"),
        (http(pair, Listener::Consul, "PUT /v1/session/renew/00000000-0000-4000-8000-000000000001"), "HTTP/1.1 5"),
        (http(pair, Listener::Http, "GET /v1/operator/snapshot"), "HTTP/1.1 5"),
        // A waiter needs a session of its own first.
        (acquire(pair.entry()), "No cluster leader"),
    ];
    calls.extend(write_keys(pair.entry()).into_iter().map(|conn| (conn, "outcome unknown")));
    if via == Via::Relay {
        calls.push((read(pair.entry(), "global", true), "No cluster leader"));
    }
    calls
}

#[track_caller]
fn assert_ended(pair: &mut Pair, calls: &[(ConnId, &str)], what: &str) {
    for (nth, (conn, error)) in calls.iter().enumerate() {
        let answer = String::from_utf8_lossy(&pair.entry().received(*conn)).into_owned();
        assert!(answer.contains(error), "{what}, call {nth}: {answer:?}");
    }
}

#[test]
fn calls_at_a_silent_server_end_one_hold_timeout_after_that_is_known() {
    for via in [Via::Relay, Via::Follower] {
        let mut pair = warm(via);
        pair.drops_packets = true;
        let first = calls(&mut pair, via);
        pair.wait(LATE_SILENCE + HOLD);
        assert_ended(&mut pair, &first, &format!("{via:?}, first"));

        let later = calls(&mut pair, via);
        pair.wait(HOLD - STEP);
        assert!(pair.entry().received(later[0].0).is_empty(), "{via:?}: the server may still come back");
        pair.wait(2 * STEP);
        assert_ended(&mut pair, &later, &format!("{via:?}, later"));
    }
}

#[test]
fn calls_at_a_lost_leader_end_one_hold_timeout_after_the_loss() {
    let mut pair = warm(Via::Follower);
    pair.drops_packets = true;
    let sent = calls(&mut pair, Via::Follower);
    pair.wait(STEP);
    follow(pair.entry(), None);
    pair.wait(HOLD + STEP);
    assert_ended(&mut pair, &sent, "no leader");
}

#[test]
fn calls_outlast_a_silence_that_ends_in_time() {
    for via in [Via::Relay, Via::Follower] {
        let mut pair = warm(via);
        acquire(pair.entry());
        pair.wait(Duration::from_secs(1));
        pair.drops_packets = true;
        let (waiter, writer) = (acquire(pair.entry()), write(pair.entry()));
        pair.wait(HOLD + Duration::from_secs(2));
        pair.drops_packets = false;
        pair.wait(HOLD);
        assert!(pair.entry().answer::<SchedulerConfiguration>(writer).is_ok(), "{via:?}");
        assert!(pair.entry().received(waiter).is_empty(), "{via:?}");
    }
}

#[test]
fn a_lock_waiter_learns_that_its_server_has_fallen_silent() {
    for via in [Via::Relay, Via::Follower] {
        let mut pair = warm(via);
        acquire(pair.entry());
        pair.wait(Duration::from_secs(1));
        let waiter = acquire(pair.entry());
        pair.wait(HOLD);
        pair.drops_packets = true;
        pair.wait(QUIET_SILENCE + HOLD);
        assert_ended(&mut pair, &[(waiter, "outcome unknown")], &format!("{via:?}"));
    }
}

#[test]
fn a_stale_query_bridges_a_silence_until_its_wait_is_over() {
    let mut pair = warm(Via::Relay);
    let query = QueryOptions { min_query_index: 1 << 40, max_query_time: 20_000_000_000, ..query_options() };
    let conn = pair.entry().call("Node.List", &GenericRequest { query: QueryOptions { allow_stale: true, ..query } });
    pair.wait(STEP);
    pair.drops_packets = true;
    pair.wait(Duration::from_secs(20));
    assert!(pair.entry().received(conn).is_empty());
    pair.wait(HOLD);
    assert_ended(&mut pair, &[(conn, "No cluster leader")], "the query");
}

#[test]
fn a_deposed_leader_holds_an_unresolved_write_no_longer_than_any_call() {
    let mut rig = Rig::new();
    rig.log = rig::Log::Waits;
    let conn = write(&mut rig);
    follow(&mut rig, None);
    rig.wait(HOLD);
    assert_eq!(rig.answer::<SchedulerConfiguration>(conn).unwrap_err(), "leadership lost while committing log");
    rig.agree();
    assert!(rig.received(conn).is_empty());
}

#[test]
fn a_read_passes_over_the_silent_servers_of_another_region() {
    let regions = vec![("west".to_owned(), vec!["w1:1".to_owned(), "w2:1".to_owned()])];
    let mut rig = rig_with(settings().with(|it| it.regions = regions));
    connect(&mut rig, "w1:1");
    let conn = read(&mut rig, "west", true);
    rig.wait(2 * LATE_SILENCE + HOLD);
    assert!(!rig.received(conn).is_empty());
}
