//! Tests that many concurrent writes wait for each other at a forwarder, but never for long.

use super::*;
use crate::wire::body::kv::{KvOperation, KvWriteRequest, KvWriteResponse};
use crate::wire::msgpack::Bytes;
use crate::wire::rpc::RequestHead;

const MILLISECOND: Duration = Duration::from_millis(1);

/// Sends writes within one turn of the event loop.
fn put(rig: &mut Rig, count: usize, bytes: usize) -> Vec<ConnId> {
    let conns: Vec<ConnId> = (0..count).map(|_| rig.dial(1)).collect();
    let head = RequestHead { seq: 1, service_method: "Holdfast.KVApply".to_owned() };
    for &conn in &conns {
        let (key, value) = (format!("k{}", conn.0), Bytes(vec![7; bytes]));
        let op = KvOperation { verb: "set".to_owned(), key: key.as_str().into(), value, ..Default::default() };
        let request = KvWriteRequest { ops: vec![op], write: rig::write() };
        rig.hand_in(Input::Received { conn, bytes: &[head.to_bytes(), request.to_bytes()].concat() });
    }
    rig.feed(Input::Timeout);
    conns
}

/// Returns a follower that expects so many callers, whose last writes have just taken this time.
fn follower_after(callers: usize, took: Duration) -> Rig {
    // The first batch is incomplete, which reduces the expected number by a quarter.
    let writes = (callers * 4).div_ceil(3);
    let mut rig = follower(2);
    connect(&mut rig, SECOND);
    connect(&mut rig, THIRD);
    // Each write is then a call of its own.
    rig.server.forwarding.merged.paused_until = rig.now + Duration::from_secs(3600);
    put(&mut rig, writes, 1);
    assert_eq!(sent(&rig), writes);
    rig.now += took;
    for (_, conn, stream) in in_flight(&rig.server.forwarding) {
        answer_on(&mut rig, conn, stream, Ok(KvWriteResponse::default().to_bytes().into()));
    }
    rig
}

/// Returns the number of unanswered writes that have been forwarded.
fn sent(rig: &Rig) -> usize {
    in_flight(&rig.server.forwarding).len()
}

#[test]
fn writes_move_on_when_all_callers_are_back() {
    let mut rig = follower_after(16, MILLISECOND);
    put(&mut rig, 15, 1);
    assert_eq!(sent(&rig), 0);
    put(&mut rig, 1, 1);
    assert_eq!(sent(&rig), 16);
}

#[test]
fn a_lone_write_waits_once_and_no_longer_than_the_last_one_took() {
    for (took, waits) in [(3, 3), (50, 10)] {
        let mut rig = follower_after(16, took * MILLISECOND);
        put(&mut rig, 1, 1);
        rig.wait((waits - 1) * MILLISECOND);
        assert_eq!((sent(&rig), rig.server.poll_timeout()), (0, Some(rig.now + MILLISECOND)));
        rig.wait(MILLISECOND);
        assert_eq!(sent(&rig), 1);
        put(&mut rig, 1, 1);
        assert_eq!(sent(&rig), 2);
    }
}

#[test]
fn no_write_waits_among_few_callers_after_a_pause_or_if_it_is_large() {
    for (callers, pause, bytes) in [(15, 0, 1), (16, 2000, 1), (16, 0, 5000)] {
        let mut rig = follower_after(callers, MILLISECOND);
        rig.now += pause * MILLISECOND;
        put(&mut rig, 1, bytes);
        assert_eq!(sent(&rig), 1, "{callers} {pause} {bytes}");
    }
}

#[test]
fn waiting_writes_go_to_a_new_leader_unless_their_callers_have_gone() {
    let mut rig = follower_after(16, MILLISECOND);
    let conns = put(&mut rig, 3, 1);
    rig.feed(Input::Failed { conn: conns[0], error: "reset".to_owned() });
    follow(&mut rig, Some(3));
    rig.wait(3 * MILLISECOND);
    let addresses: Vec<String> = in_flight(&rig.server.forwarding).into_iter().map(|(to, ..)| to).collect();
    assert_eq!(addresses, [THIRD; 2]);
}

#[test]
fn writes_of_other_kinds_neither_wait_nor_count_as_callers() {
    for (callers, expected) in [(16, 20), (1, 21)] {
        let mut rig = follower_after(callers, MILLISECOND);
        (0..20).for_each(|_| _ = write(&mut rig));
        put(&mut rig, 1, 1);
        assert_eq!(sent(&rig), expected);
    }
}

#[test]
fn a_shutdown_forwards_the_waiting_writes_at_once() {
    let mut rig = follower_after(16, MILLISECOND);
    put(&mut rig, 3, 1);
    assert_eq!(sent(&rig), 0);
    rig.hand_in(Input::Stop);
    assert_eq!(rig.server.forwarding.forwarded_to(|to| to == SECOND).len(), 3);
}
