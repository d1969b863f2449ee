//! Tests of forwarded calls that are lost more than once.

use std::time::Duration;

use super::{SECOND, THIRD, answer, connect, follow, follower, in_flight, lose, read, wait_with_leader};
use crate::base::metric::Id;
use crate::server::io::Input;
use crate::server::tests::rig::{Rig, query_options, write};
use crate::wire::body::query::{GenericRequest, QueryOptions};
use crate::wire::body::var::{Variable, VariablesApplyRequest};
use crate::wire::msgpack::Decoder;

#[test]
fn a_call_that_was_lost_twice_goes_over_a_connection_made_for_it() {
    // R3.11, R3.18
    let mut rig = follower(2);
    for _ in 0..3 {
        connect(&mut rig, SECOND);
    }
    assert_eq!(rig.server.forwarding.outbound.connections().0, 3);
    let conn = read(&mut rig, "global", false);
    for _ in 0..2 {
        lose(&mut rig, true);
        // The call is held briefly, and routed again.
        rig.wait_in_steps(4, Duration::from_millis(100));
    }
    assert!(in_flight(&rig.server.forwarding).is_empty());
    assert_eq!((rig.server.forwarding.outbound.connections().0, rig.server.forwarding.outbound.waiting()), (0, 1));
    for (id, expected) in [(Id::PoolRetry, 2), (Id::PoolFresh, 1), (Id::PoolCheck, 2), (Id::PoolCheckDead, 0)] {
        assert_eq!(rig.server.metrics().counter(id), expected, "{id:?}");
    }
    connect(&mut rig, SECOND);
    answer(&mut rig, Ok(b"\x80".to_vec()));
    assert!(!rig.received(conn).is_empty());
}

#[test]
fn blocking_query_survives_repeated_server_losses() {
    // R1.99, R4.14: one that ends each server as soon as it comes is given up.
    for (stay, rounds, is_answered) in [(Duration::from_secs(2), 8, false), (Duration::from_millis(5), 100, true)] {
        let mut rig = follower(2);
        let query = QueryOptions { min_query_index: 1 << 40, max_query_time: 600_000_000_000, ..query_options() };
        let conn = rig.call("Namespace.ListNamespaces", &GenericRequest { query });
        for _ in 0..rounds {
            let there = loop {
                if let Some((_, there, _)) = in_flight(&rig.server.forwarding).into_iter().next() {
                    break there;
                }
                if !rig.received(conn).is_empty() {
                    assert!(is_answered);
                    return;
                }
                if rig.server.forwarding.outbound.waiting() > 0 {
                    connect(&mut rig, SECOND);
                }
                rig.wait(Duration::from_millis(50));
            };
            wait_with_leader(&mut rig, stay);
            rig.feed(Input::Failed { conn: there, error: "connection reset by peer".to_owned() });
        }
        assert!(!is_answered && rig.received(conn).is_empty());
    }
}

#[test]
fn calls_that_were_lost_twice_share_the_connection_that_was_made_for_one() {
    // R3.11
    let mut rig = follower(2);
    connect(&mut rig, SECOND);
    let conns = [(); 4].map(|()| read(&mut rig, "global", false));
    let look = |rig: &mut Rig| {
        for _ in 0..16 {
            rig.wait(Duration::from_millis(25));
            if rig.server.forwarding.outbound.waiting() > 0 {
                connect(rig, SECOND);
            }
        }
    };
    for _ in 0..2 {
        for (_, conn, stream) in in_flight(&rig.server.forwarding) {
            let now = rig.now;
            rig.server.at_outbound(now, |calls, _| calls.on_lost(now, conn, stream, true));
        }
        look(&mut rig);
    }
    let flights = in_flight(&rig.server.forwarding);
    assert_eq!(flights.len(), conns.len());
    assert!(flights.iter().all(|flight| flight.1 == flights[0].1), "{flights:?}");
    assert_eq!(rig.server.metrics().counter(Id::PoolFresh), 4);
}

// R8.28: a lock's waiter that is sent on is sent with what is left of its time, not with all of it again.
#[test]
fn leader_change_does_not_extend_a_lock_wait() {
    let mut rig = follower(2);
    let (second, third) = (connect(&mut rig, SECOND), connect(&mut rig, THIRD));
    let request = VariablesApplyRequest {
        op: "lock-acquire".to_owned(),
        var: Some(Variable { path: "lock".to_owned(), ..Variable::default() }),
        wait_time: 10_000_000_000,
        write: write(),
        ..VariablesApplyRequest::default()
    };
    rig.call("Variables.Apply", &request);
    for (leader, conn, left) in [(2, second, 10), (3, third, 6), (2, second, 2), (3, third, 0)] {
        follow(&mut rig, Some(leader));
        // Whoever is deposed settles what it has, and says so.
        if in_flight(&rig.server.forwarding).iter().any(|(_, at, _)| *at != conn) {
            answer(&mut rig, Err("No cluster leader"));
            rig.wait(Duration::from_millis(400));
        }
        assert_eq!(in_flight(&rig.server.forwarding).len(), 1, "with {left} s left");
        let sent = rig.received(conn);
        let at = sent.windows(8).position(|name| name == b"WaitTime").expect("it says how long it waits");
        let wait_nanos = Decoder::new(&sent[at + 8..]).i64().unwrap();
        assert_eq!((wait_nanos + 500_000_000) / 1_000_000_000, left, "{wait_nanos}");
        wait_with_leader(&mut rig, Duration::from_millis(3_600));
    }
}
