//! Tests of the time that a call spends without a leader, across hops and tries.

use std::time::Duration;

use super::pair::{ALL, Pair, Via};
use super::{SECOND, answer, connect, follow, follower, in_flight};
use crate::base::id::ConnId;
use crate::consensus::Notice;
use crate::server::io::Input;
use crate::server::tests::rig::{query_options, write};
use crate::wire::body::operator::SchedulerConfiguration;
use crate::wire::body::query::{GenericRequest, QueryOptions};
use crate::wire::body::var::{Variable, VariablesApplyRequest};
use crate::wire::msgpack::{Msg, Raw};
use crate::wire::patch::{Patch, patched};

const HOLD: Duration = Duration::from_secs(5);
const STEP: Duration = Duration::from_millis(100);

fn send_write(pair: &mut Pair) -> ConnId {
    let conn = pair.entry().dial(1);
    pair.send(conn, "Operator.SchedulerSetConfiguration", &write());
    conn
}

/// Deposes the leader. A relay learns of that only from the server.
fn lose_leader(pair: &mut Pair, via: Via) {
    follow(&mut pair.leader, None);
    if via == Via::Follower {
        follow(pair.entry(), None);
    }
}

/// Returns the error that a call gets, and the time that it takes from now.
fn refusal(pair: &mut Pair, conn: ConnId) -> (String, Duration) {
    let mut waited = Duration::ZERO;
    while pair.entry().received.get(&conn).is_none_or(Vec::is_empty) && waited < HOLD * 4 {
        pair.wait(STEP);
        waited += STEP;
    }
    (pair.entry().answer::<Raw>(conn).unwrap_err(), waited)
}

fn assert_refused_after_the_hold_timeout(pair: &mut Pair, conn: ConnId, what: &str) {
    let (error, waited) = refusal(pair, conn);
    assert!(error.ends_with("No cluster leader") && !error.contains("unknown"), "{what}: {error}");
    assert!((HOLD - STEP..=HOLD + STEP * 3).contains(&waited), "{what}: {waited:?}");
}

#[test]
fn a_write_without_a_leader_is_refused_after_one_hold_timeout() {
    for via in ALL {
        for delay in [Duration::ZERO, Duration::from_secs(3)] {
            let mut pair = Pair::new(via);
            // The first write opens the session that stamps the second.
            let first = send_write(&mut pair);
            pair.wait(Duration::from_secs(1));
            pair.entry().answer::<SchedulerConfiguration>(first).unwrap();
            lose_leader(&mut pair, via);
            pair.wait(delay);
            let conn = send_write(&mut pair);
            assert_refused_after_the_hold_timeout(&mut pair, conn, &format!("{via:?} {delay:?}"));
        }
    }
}

#[test]
fn a_blocking_query_fails_one_hold_timeout_after_the_leaders_last_confirmation() {
    for via in ALL {
        let mut pair = Pair::new(via);
        let conn = pair.entry().dial(1);
        let query = QueryOptions { min_query_index: 1_000, ..query_options() };
        pair.send(conn, "Node.List", &GenericRequest { query });
        pair.wait(HOLD * 2);
        lose_leader(&mut pair, via);
        // The time counts from the leader's last confirmation, which comes every quarter of it.
        let (error, waited) = refusal(&mut pair, conn);
        assert!(error.ends_with("No cluster leader"), "{via:?}: {error}");
        assert!((HOLD * 3 / 4..=HOLD + STEP * 3).contains(&waited), "{via:?}: {waited:?}");
    }
}

#[test]
fn a_hold_timeout_of_zero_ends_no_query_that_has_a_leader() {
    let mut rig = follower(2);
    rig.server.settings.hold_timeout = Duration::ZERO;
    let query = QueryOptions { min_query_index: 1_000, ..query_options() };
    connect(&mut rig, SECOND);
    let conn = rig.call("Node.List", &GenericRequest { query });
    (0..10).for_each(|_| super::wait_with_leader(&mut rig, Duration::from_millis(500)));
    assert!(rig.received(conn).is_empty());
}

#[test]
fn a_forwarder_without_time_left_does_not_cut_a_consistent_read_short() {
    let mut rig = follower(2);
    let query = query_options();
    let patch = Patch { consistent: true, forwarded: true, hold_left: Some(0), ..Patch::default() };
    let conn = rig.call("Status.Peers", &Raw(patched(&GenericRequest { query }.to_bytes(), &patch).unwrap().into()));
    let id = rig.server.calls.ids().next().expect("the read waits");
    rig.feed(Input::Notices(vec![Notice::ReadReady { id, ok: true }]));
    assert!(rig.answer::<Raw>(conn).is_ok());
}

#[test]
fn a_lock_waiter_behind_a_relay_outlasts_a_handover_at_any_time() {
    for waited in [3_000, 5_000, 5_500, 7_000] {
        let mut pair = Pair::new(Via::Relay);
        let acquire = |pair: &mut Pair| {
            let conn = pair.entry().dial(1);
            let var = Some(Variable { path: "lock".to_owned(), ..Variable::default() });
            let write = write();
            let (op, wait_time) = ("lock-acquire".to_owned(), 60_000_000_000);
            pair.send(
                conn,
                "Variables.Apply",
                &VariablesApplyRequest { op, var, wait_time, write, ..Default::default() },
            );
            conn
        };
        let holder = acquire(&mut pair);
        pair.wait(Duration::from_secs(1));
        assert!(pair.entry().answer::<Raw>(holder).is_ok());
        let waiter = acquire(&mut pair);
        pair.wait(Duration::from_millis(waited));
        follow(&mut pair.leader, None);
        pair.exchange();
        pair.leader.lead(10);
        pair.wait(Duration::from_secs(1));
        assert_eq!(String::from_utf8_lossy(&pair.entry().received(waiter)), "", "after {waited} ms");
    }
}

#[test]
fn a_follower_that_stays_behind_forwards_a_consistent_read() {
    let mut rig = follower(2);
    connect(&mut rig, SECOND);
    let query = query_options();
    let patch = Patch { consistent: true, ..Default::default() };
    let body = patched(&GenericRequest { query }.to_bytes(), &patch).unwrap();
    let conn = rig.call("Status.Peers", &Raw(body.into()));
    rig.wait(Duration::from_millis(900));
    assert!(in_flight(&rig.server.forwarding).is_empty());
    rig.wait(Duration::from_millis(200));
    answer(&mut rig, Ok(vec![SECOND.to_owned()].to_bytes()));
    assert_eq!(rig.answer::<Vec<String>>(conn).unwrap(), [SECOND]);
}
