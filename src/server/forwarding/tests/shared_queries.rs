//! Tests that equal blocking queries with a large reply share one forwarded query, and still behave as if alone.

use super::pair::{Pair, Via};
use super::*;
use crate::server::forwarding::shared_queries::LARGE_BYTES;
use crate::wire::body::var::{Variable, VariablesApplyRequest, VariablesReadRequest, VariablesReadResponse};

const READ: &str = "Variables.Read";

fn request(min_query_index: u64, seconds: i64, token: &str) -> VariablesReadRequest {
    let (max_query_time, auth_token) = (seconds * 1_000_000_000, token.to_owned());
    let query = QueryOptions { min_query_index, max_query_time, auth_token, ..query_options() };
    VariablesReadRequest { path: "large".to_owned(), query }
}

fn set(pair: &mut Pair, letter: &str) {
    let items = Some([("k".to_owned(), letter.repeat(LARGE_BYTES))].into());
    let var = Some(Variable { path: "large".to_owned(), items, ..Variable::default() });
    let request = VariablesApplyRequest { op: "set".to_owned(), var, write: rig::write(), ..Default::default() };
    pair.leader.call("Variables.Apply", &request);
}

fn send(pair: &mut Pair, request: &VariablesReadRequest) -> ConnId {
    let conn = pair.entry().dial(1);
    pair.send(conn, READ, request);
    conn
}

fn index_of(pair: &mut Pair, conn: ConnId) -> u64 {
    pair.entry().answer::<VariablesReadResponse>(conn).unwrap().meta.index
}

/// Runs `work` through a follower and a relay that have forwarded a large reply, with the index of that reply.
fn after_a_large_reply(work: impl Fn(&mut Pair, u64)) {
    for via in [Via::Follower, Via::Relay] {
        let mut pair = Pair::new(via);
        set(&mut pair, "a");
        let conn = send(&mut pair, &request(0, 0, ""));
        let index = index_of(&mut pair, conn);
        work(&mut pair, index);
        assert!(pair.entry().server.forwarding.shared.is_idle(), "{via:?}");
    }
}

#[test]
fn a_change_is_fetched_twice_for_any_number_of_watchers() {
    after_a_large_reply(|pair, index| {
        let watchers: Vec<_> = (0..70).map(|nth| send(pair, &request(index, 60 + nth, ""))).collect();
        pair.entry().feed(Input::Failed { conn: watchers[0], error: "reset".to_owned() });
        pair.wait(Duration::from_millis(200));
        set(pair, "b");
        pair.wait(Duration::from_millis(500));
        assert!(watchers[1..].iter().all(|conn| index_of(pair, *conn) > index));
        assert!(pair.entry().server.metrics().counter(Id::RpcQueryShared) >= 67);
    });
}

#[test]
fn each_watcher_waits_for_its_own_time() {
    after_a_large_reply(|pair, index| {
        let watchers = [2, 4, 6].map(|seconds| send(pair, &request(index, seconds, "")));
        for conn in watchers {
            pair.wait(Duration::from_secs(1));
            assert!(pair.entry().received(conn).is_empty());
            pair.wait(Duration::from_millis(if conn == watchers[0] { 1800 } else { 1000 }));
            assert_eq!(index_of(pair, conn), index);
        }
    });
}

/// Returns a follower that has forwarded a large reply for each of two tokens.
fn follower_with_large_replies() -> Rig {
    let mut rig = follower(2);
    connect(&mut rig, SECOND);
    for token in ["one", "two"] {
        rig.call(READ, &request(0, 0, token));
        answer(&mut rig, Ok("x".repeat(LARGE_BYTES).to_bytes()));
    }
    rig
}

#[test]
fn a_query_gets_no_reply_to_a_request_that_was_sent_before_it_arrived() {
    let mut rig = follower_with_large_replies();
    let [first, second, third] = [(); 3].map(|()| rig.call(READ, &request(5, 60, "one")));
    answer(&mut rig, Ok("a".to_owned().to_bytes()));
    let late = rig.call(READ, &request(5, 60, "one"));
    answer(&mut rig, Ok("b".to_owned().to_bytes()));
    answer(&mut rig, Ok("c".to_owned().to_bytes()));
    assert_eq!([first, second, third, late].map(|conn| rig.answer::<String>(conn).unwrap()), ["a", "b", "b", "c"]);
}

#[test]
fn queries_with_other_tokens_or_indexes_are_not_equal() {
    let mut rig = follower_with_large_replies();
    for (index, token) in [(5, "one"), (5, "two"), (6, "one"), (5, "one")] {
        rig.call(READ, &request(index, 60, token));
    }
    assert_eq!(in_flight(&rig.server.forwarding).len(), 3);
}

#[test]
fn a_group_follows_the_leader_and_an_error_dissolves_it() {
    let mut rig = follower_with_large_replies();
    connect(&mut rig, THIRD);
    for _ in 0..4 {
        rig.call(READ, &request(5, 60, "one"));
    }
    follow(&mut rig, Some(3));
    assert_eq!(in_flight(&rig.server.forwarding)[0].0, THIRD);
    answer(&mut rig, Err("Permission denied"));
    assert_eq!(in_flight(&rig.server.forwarding).len(), 3);
    assert!(rig.server.forwarding.shared.is_idle());
}

#[test]
fn a_repeated_field_makes_another_query() {
    let mut rig = follower_with_large_replies();
    let body = request(5, 60, "one").to_bytes();
    let repeated = crate::wire::patch::replace_fields(&body, &[], &[("Path", String::new().to_bytes())]).unwrap();
    rig.call(READ, &crate::wire::msgpack::Raw(repeated));
    rig.call(READ, &request(5, 60, "one"));
    assert_eq!(in_flight(&rig.server.forwarding).len(), 2);
}

#[test]
fn all_queries_fail_soon_if_the_leader_is_unreachable() {
    let mut rig = follower_with_large_replies();
    let watchers = [(); 5].map(|()| rig.call(READ, &request(5, 60, "one")));
    follow(&mut rig, Some(3));
    rig.wait_in_steps(130, Duration::from_millis(100));
    assert!(watchers.iter().all(|conn| rig.answer::<String>(*conn).is_err()));
}
