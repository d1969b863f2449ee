//! Tests of reads at a server that has no key ring yet: the leader answers them, or they wait.

use std::time::Duration;

use super::{SECOND, answer, answer_on, connect, follow, in_flight, rig_with};
use crate::base::id::ConnId;
use crate::server::tests::rig::{Rig, query_options, settings, write};
use crate::wire::body::query::QueryOptions;
use crate::wire::body::var::{
    Variable, VariablesApplyRequest, VariablesApplyResponse, VariablesReadRequest, VariablesReadResponse,
};

/// A stale read of the variable that [`with_a_variable`] writes; above 0 `seen` makes it wait for a change.
fn read_variable(rig: &mut Rig, seen: u64) -> ConnId {
    let query = QueryOptions { allow_stale: true, ..query_options() };
    let query = QueryOptions { min_query_index: seen, ..query };
    rig.call("Variables.Read", &VariablesReadRequest { path: "a".to_owned(), query })
}

/// A follower that holds a variable, and has no key ring yet.
fn with_a_variable(leader: Option<u64>) -> Rig {
    let mut rig = rig_with(settings());
    let items = [("k".to_owned(), "v".to_owned())].into();
    let var = Variable { path: "a".to_owned(), items: Some(items), ..Variable::default() };
    let write = write();
    let set = VariablesApplyRequest { op: "set".to_owned(), var: Some(var), write, ..Default::default() };
    let conn = rig.call("Variables.Apply", &set);
    assert!(rig.answer::<VariablesApplyResponse>(conn).is_ok());
    follow(&mut rig, leader);
    rig.server.ctx.cipher = None;
    rig
}

#[test]
fn a_query_that_wakes_before_the_key_ring_is_there_is_served_by_the_leader() {
    let mut rig = with_a_variable(Some(2));
    let seen = rig.current_state.load().index().0;
    let conns = [read_variable(&mut rig, seen), read_variable(&mut rig, seen)];
    assert_eq!((rig.server.parking.parked.waiters(), rig.server.parking.parked.groups()), (2, 1));
    let again = rig.proposed.last().unwrap().clone();
    rig.apply_and_notify(again);
    assert!(conns.iter().all(|conn| rig.received(*conn).is_empty()), "nobody is told of keys");
    assert_eq!((rig.server.parking.parked.waiters(), rig.server.parking.parked.groups()), (0, 0));
    connect(&mut rig, SECOND);
    for (_, conn, stream) in in_flight(&rig.server.forwarding) {
        answer_on(&mut rig, conn, stream, Ok(b"\x80".as_slice().into()));
    }
    assert!(conns.iter().all(|conn| rig.answer::<VariablesReadResponse>(*conn).is_ok()));
}

#[test]
fn read_waits_for_the_key_ring_while_there_is_no_leader() {
    // The next leader has it.
    let mut rig = with_a_variable(None);
    let conn = read_variable(&mut rig, 0);
    rig.wait(Duration::from_secs(1));
    assert!(rig.received(conn).is_empty());
    follow(&mut rig, Some(2));
    connect(&mut rig, SECOND);
    answer(&mut rig, Ok(b"\x80".to_vec()));
    assert!(rig.answer::<VariablesReadResponse>(conn).is_ok());
    // Nobody has it in time.
    let mut rig = with_a_variable(None);
    let conn = read_variable(&mut rig, 0);
    rig.wait_in_steps(60, Duration::from_millis(100));
    assert!(rig.answer::<VariablesReadResponse>(conn).is_err());
}
