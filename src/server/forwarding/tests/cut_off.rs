//! Tests of the clients that wait for news at a server which cannot learn of new entries.

use super::deadlines::acquire;
use super::pair::{Pair, Via};
use super::*;
use crate::server::tests::rig::{node_id, registration};
use crate::wire::body::event::EventStreamRequest;

const HOLD: Duration = Duration::from_secs(5);
const ONE: Duration = Duration::from_secs(1);

fn subscribe(rig: &mut Rig, allow_stale: bool) -> ConnId {
    let query = QueryOptions { allow_stale, ..query_options() };
    rig.stream("Event.Stream", &EventStreamRequest { query, ..EventStreamRequest::default() })
}

fn text(rig: &mut Rig, conn: ConnId) -> String {
    String::from_utf8_lossy(&rig.received(conn)).into_owned()
}

#[test]
fn a_server_without_a_leader_ends_and_refuses_the_streams_that_are_not_stale() {
    let mut rig = Rig::new();
    let (current, stale) = (subscribe(&mut rig, false), subscribe(&mut rig, true));
    rig.wait(100 * HOLD);
    follow(&mut rig, None);
    rig.wait(HOLD - ONE);
    assert_eq!(rig.server.streams.subscribers(), 2);
    rig.wait(2 * ONE);
    assert!(text(&mut rig, current).contains("No cluster leader"));

    let (refused, new_stale) = (subscribe(&mut rig, false), subscribe(&mut rig, true));
    rig.wait(HOLD + ONE);
    assert!(text(&mut rig, refused).contains("No cluster leader"));
    let held = subscribe(&mut rig, false);
    rig.lead(10);
    rig.wait(ONE);
    rig.call("Node.Register", &registration(1, "n"));
    for conn in [stale, new_stale, held] {
        assert!(text(&mut rig, conn).contains(&node_id(1)));
    }
}

#[test]
fn a_follower_keeps_its_streams_while_it_reads_the_database_or_applies_entries() {
    let mut rig = follower(2);
    let conn = subscribe(&mut rig, false);
    for second in 0..30 {
        match second < 15 {
            true => rig.feed(Input::Notices(vec![Notice::Heard(rig.now)])),
            false => rig.apply_and_notify(crate::wire::entry::Command::Noop),
        }
        rig.wait(ONE);
    }
    assert_eq!(rig.server.streams.subscribers(), 1);
    rig.wait(HOLD);
    assert!(text(&mut rig, conn).contains("No cluster leader"));
}

#[test]
fn a_relays_stream_bridges_an_outage_until_the_transfer_timeout() {
    for (outage, goes_on) in [(3 * HOLD, true), (5 * HOLD, false)] {
        let mut pair = Pair::new(Via::Relay);
        let conn = subscribe(pair.entry(), false);
        pair.wait(ONE);
        follow(&mut pair.leader, None);
        pair.wait(outage);
        pair.leader.lead(10);
        pair.leader.call("Node.Register", &registration(1, "n"));
        pair.wait(HOLD);
        let received = text(pair.entry(), conn);
        assert_eq!((received.contains(&node_id(1)), received.contains("No cluster leader")), (goes_on, !goes_on));
    }
}

#[test]
fn a_stream_that_a_follower_has_passed_on_ends_when_the_leader_falls_silent() {
    let mut pair = Pair::new(Via::Follower);
    let conn = pair.entry().dial_http();
    pair.entry().say(conn, b"GET /v1/event/stream?index=1000 HTTP/1.1\r\nHost: a\r\n\r\n");
    pair.wait(2 * HOLD);
    let bridged = |rig: &mut Rig| rig.server.streams.list_bridged(&rig.server.conns).len();
    assert_eq!(bridged(pair.entry()), 1);
    pair.drops_packets = true;
    pair.wait(2 * HOLD + ONE);
    assert_eq!(bridged(pair.entry()), 0);
}

// A leader whose consensus thread hangs never learns that it is deposed.
#[test]
fn a_leader_whose_lease_has_lapsed_keeps_no_lock_waiter() {
    let mut rig = Rig::new();
    let [_, waiter] = [acquire(&mut rig), acquire(&mut rig)];
    rig.feed(Input::Notices(vec![Notice::Lease(rig.now + ONE)]));
    rig.wait(HOLD + 3 * ONE);
    assert!(text(&mut rig, waiter).contains("Not ready"));
}
