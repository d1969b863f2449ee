//! Tests of the time that a call spends without a leader, across hops and tries.

use std::time::Duration;

use super::follow;
use super::pair::{ALL, Pair, Via};
use crate::base::id::ConnId;
use crate::wire::body::operator::SchedulerConfiguration;
use crate::wire::body::query::{GenericRequest, QueryOptions, WriteRequest};
use crate::wire::msgpack::Raw;

const HOLD: Duration = Duration::from_secs(5);
const STEP: Duration = Duration::from_millis(100);

fn send_write(pair: &mut Pair) -> ConnId {
    let conn = pair.entry().dial(1);
    let write = WriteRequest { region: "global".to_owned(), ..WriteRequest::default() };
    pair.send(conn, "Operator.SchedulerSetConfiguration", &write);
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
    while pair.entry().heard.get(&conn).is_none_or(Vec::is_empty) && waited < HOLD * 4 {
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
fn a_blocking_query_fails_one_hold_timeout_after_the_leader_is_lost() {
    for via in ALL {
        let mut pair = Pair::new(via);
        let conn = pair.entry().dial(1);
        let query = QueryOptions { region: "global".to_owned(), min_query_index: 1_000, ..QueryOptions::default() };
        pair.send(conn, "Node.List", &GenericRequest { query });
        pair.wait(HOLD * 2);
        lose_leader(&mut pair, via);
        assert_refused_after_the_hold_timeout(&mut pair, conn, &format!("{via:?}"));
    }
}
