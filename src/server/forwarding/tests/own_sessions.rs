//! Tests of writes in this server's own session: they are resent with the same sequence number, and an unknown outcome
//! is never reported as success or failure.

use std::time::Duration;

use super::{SECOND, THIRD, answer, answer_on, connect, follow, in_flight, lose, rig_with, stamping_follower, write};
use crate::base::id::{ConnId, ReplicaId};
use crate::base::metric::Id;
use crate::consensus::{Membership, Notice};
use crate::server::forwarding::{Forwarding, Purpose};
use crate::server::io::{Input, Settings};
use crate::server::tables::calls::Phase;
use crate::server::tests::rig::{Log, Rig, registration, settings};
use crate::wire::body::node_call::NodeUpdateResponse;
use crate::wire::body::operator::SchedulerConfiguration;
use crate::wire::body::query::WriteMeta;
use crate::wire::body::session::{SessionKey, SessionReply, WriteStamp};
use crate::wire::body::var::VariablesApplyRequest;
use crate::wire::class::HEARTBEAT_NOT_RESET;
use crate::wire::entry::Command;
use crate::wire::entry::server::ServerRecord;
use crate::wire::msgpack::Msg;

fn is_opening(forwarding: &Forwarding) -> bool {
    forwarding.outbound.under_way().any(|(purpose, ..)| *purpose == Purpose::Session)
}

/// The leader's answer to Session.Open.
fn session(id: u64) -> Vec<u8> {
    let meta = WriteMeta { index: id };
    SessionReply { id, key: SessionKey(vec![5; 16]), ttl: 1, meta }.to_bytes()
}

/// A follower with a session, connected to both others.
fn with_session(id: u64) -> Rig {
    let mut rig = stamping_follower(2);
    connect(&mut rig, SECOND);
    connect(&mut rig, THIRD);
    let first = write(&mut rig);
    assert!(is_opening(&rig.server.forwarding), "a write waits for a session");
    answer(&mut rig, Ok(session(id)));
    assert_completes(&mut rig, first);
    rig
}

/// Returns a follower that lost a write in session 70 and now follows `next_leader`, and the writer's connection.
fn lost_write(next_leader: Option<u64>) -> (Rig, ConnId) {
    let mut rig = with_session(70);
    let conn = write(&mut rig);
    lose(&mut rig, true);
    follow(&mut rig, next_leader);
    (rig, conn)
}

/// Lets the leader accept the write in flight, and asserts that the writer is told of the success.
#[track_caller]
fn assert_completes(rig: &mut Rig, conn: ConnId) {
    answer(rig, Ok(b"\x80".to_vec()));
    assert!(rig.answer::<SchedulerConfiguration>(conn).is_ok());
}

/// Returns the session IDs and sequence numbers of the writes in flight.
fn places(rig: &Rig) -> Vec<WriteStamp> {
    let calls = rig.server.calls.ids().filter_map(|id| rig.server.calls.get(id));
    let active = calls.filter_map(|call| match &call.phase {
        Phase::Active(active) => active.stamp.as_deref().cloned(),
        Phase::Parked { .. } => None,
    });
    active.collect()
}

// R2.31, R2.32
#[test]
fn lost_write_is_resent_to_the_new_leader_with_the_same_stamp() {
    let mut rig = with_session(70);
    let conn = write(&mut rig);
    let place = places(&rig);
    assert_eq!(
        place.iter().map(|one| (one.id, one.sequence, one.acknowledged_below)).collect::<Vec<_>>(),
        [(70, 2, 2)]
    );
    lose(&mut rig, true);
    assert!(rig.received(conn).is_empty(), "neither failed nor unknown");
    follow(&mut rig, Some(3));
    assert_eq!(in_flight(&rig.server.forwarding)[0].0, THIRD);
    assert_eq!(places(&rig), place);
    // The new leader has lost its office before it could say.
    answer(&mut rig, Err("leadership lost while committing log"));
    follow(&mut rig, Some(2));
    assert_eq!((in_flight(&rig.server.forwarding)[0].0.as_str(), places(&rig)), (SECOND, place));
    assert_completes(&mut rig, conn);
    assert_eq!(rig.server.metrics().counter(Id::OutcomeUnknown), 0);
    assert_eq!(rig.server.metrics().counter(Id::Stamped), 2);
}

#[test]
fn only_a_write_that_is_sent_again_is_marked_as_resent() {
    let mut rig = with_session(70);
    let is_marked = |rig: &mut Rig| {
        let (_, conn, _) = in_flight(&rig.server.forwarding)[0];
        String::from_utf8_lossy(&rig.received(conn)).contains("HoldfastResent")
    };
    write(&mut rig);
    assert!(!is_marked(&mut rig));
    follow(&mut rig, Some(3));
    assert!(is_marked(&mut rig));
}

// R1.67, R2.31: a stamped write at a leader that is silent is taken to the next one at once.
#[test]
fn stamped_write_moves_from_a_silent_leader_to_the_next() {
    let mut rig = with_session(70);
    let conn = write(&mut rig);
    let place = places(&rig);
    follow(&mut rig, Some(3));
    assert_eq!((in_flight(&rig.server.forwarding)[0].0.as_str(), places(&rig)), (THIRD, place));
    assert_completes(&mut rig, conn);
}

// R2.12, R2.28
#[test]
fn failed_retry_of_a_possibly_applied_write_has_an_unknown_outcome() {
    // Nobody leads any more.
    let (mut rig, conn) = lost_write(None);
    rig.wait_in_steps(100, Duration::from_millis(100));
    let error = rig.answer::<SchedulerConfiguration>(conn).unwrap_err();
    assert!(error.starts_with("outcome unknown: ") && error.contains("(session 70, write 2)"), "{error}");

    // The session is over by then.
    let (mut rig, conn) = lost_write(Some(3));
    answer(&mut rig, Err("session expired"));
    let error = rig.answer::<SchedulerConfiguration>(conn).unwrap_err();
    assert!(error.starts_with("outcome unknown: "), "{error}");
    // A refusal is one all the same: the leader that says so knows that the first try was not applied.
    let (mut rig, conn) = lost_write(Some(3));
    answer(&mut rig, Err("Permission denied"));
    assert_eq!(rig.answer::<SchedulerConfiguration>(conn).unwrap_err(), "rpc error: Permission denied");
}

// R2.28, R2.32
#[test]
fn write_in_an_expired_session_is_stamped_in_a_new_one() {
    let mut rig = with_session(70);
    let conn = write(&mut rig);
    answer(&mut rig, Err("session expired"));
    rig.wait(Duration::from_millis(400));
    assert!(is_opening(&rig.server.forwarding));
    answer(&mut rig, Ok(session(90)));
    assert_eq!(places(&rig).iter().map(|one| (one.id, one.sequence)).collect::<Vec<_>>(), [(90, 1)]);
    assert_completes(&mut rig, conn);
}

#[test]
fn a_resent_write_that_a_session_from_before_the_conversion_refuses_gets_a_new_number() {
    let (mut rig, conn) = lost_write(Some(3));
    answer(&mut rig, Err(crate::wire::class::SESSION_OUTDATED));
    rig.wait(Duration::from_millis(400));
    answer(&mut rig, Ok(session(90)));
    assert_eq!(places(&rig).iter().map(|one| (one.id, one.sequence)).collect::<Vec<_>>(), [(90, 1)]);
    assert_completes(&mut rig, conn);
}

// R2.31: a refusal that is about the moment is none: the write waits, and goes with a place.
#[test]
fn write_waits_for_a_session_through_temporary_refusals() {
    let mut rig = stamping_follower(2);
    connect(&mut rig, SECOND);
    let conn = write(&mut rig);
    for moment in ["too many writes wait to be agreed on (limit 3)", "leadership lost while committing log"] {
        answer(&mut rig, Err(moment));
        assert!(in_flight(&rig.server.forwarding).is_empty() && rig.received(conn).is_empty(), "{moment}");
        rig.wait(Duration::from_millis(400));
        assert!(is_opening(&rig.server.forwarding), "{moment}");
    }
    answer(&mut rig, Ok(session(70)));
    assert_eq!(places(&rig).len(), 1);
    assert_completes(&mut rig, conn);
    // Where none is to be had at all it goes without one in the end.
    let mut rig = stamping_follower(2);
    connect(&mut rig, SECOND);
    let conn = write(&mut rig);
    for _ in 0..3 {
        assert!(is_opening(&rig.server.forwarding));
        answer(&mut rig, Err("no session"));
        rig.wait(Duration::from_millis(400));
    }
    assert!(places(&rig).is_empty() && !is_opening(&rig.server.forwarding));
    assert_completes(&mut rig, conn);
}

// A leader that is silent is not waited for when another leads.
#[test]
fn the_next_leader_is_asked_for_a_session_at_once() {
    let mut rig = stamping_follower(2);
    connect(&mut rig, SECOND);
    connect(&mut rig, THIRD);
    let conn = write(&mut rig);
    assert!(is_opening(&rig.server.forwarding));
    follow(&mut rig, Some(3));
    let sent: Vec<String> = in_flight(&rig.server.forwarding).into_iter().map(|(address, ..)| address).collect();
    assert_eq!(sent, [SECOND, THIRD]);
    assert!(rig.received(conn).is_empty());
}

// A write at the leader itself has a place before it is proposed: it may outlive that leadership.
#[test]
fn leader_stamps_its_own_writes_from_the_first() {
    let mut rig = leader_of(3);
    let conn = write(&mut rig);
    assert!(!rig.received(conn).is_empty());
    assert_eq!(rig.server.metrics().counter(Id::Stamped), 1);
}

/// Returns the leader of a cluster with this many voters.
fn leader_of(voters: u64) -> Rig {
    leader_with(settings(), voters)
}

pub(super) fn leader_with(settings: Settings, voters: u64) -> Rig {
    let mut rig = rig_with(settings);
    for (replica, address) in [(2, SECOND), (3, THIRD)] {
        let id = format!("00000000-0000-4000-8000-00000000000{replica}");
        let rpc_addr = address.to_owned();
        rig.apply(Command::ServerUpsert(ServerRecord { id, rpc_addr, replica, ..ServerRecord::default() }));
    }
    let voters = (1..=voters).map(ReplicaId).collect();
    rig.feed(Input::Notices(vec![Notice::Members(Membership { voters, ..Membership::default() })]));
    rig
}

/// A registration whose entry is agreed on when the server that proposed it follows another.
fn register_late(voters: u64) -> (Rig, ConnId) {
    let mut rig = leader_of(voters);
    let session = write(&mut rig);
    assert!(!rig.received(session).is_empty());
    rig.log = Log::Waits;
    let conn = rig.call("Node.Register", &registration(1, "n"));
    follow(&mut rig, Some(2));
    connect(&mut rig, SECOND);
    rig.agree();
    rig.wait(Duration::from_millis(400));
    (rig, conn)
}

// R2.18, R2.20: the leader that proposed it could not set the node's timer any more.
#[test]
fn a_registration_that_outlived_its_leadership_is_not_written_twice() {
    // Without a place in a session it is not made again.
    let (mut rig, conn) = register_late(1);
    assert!(in_flight(&rig.server.forwarding).is_empty());
    assert_eq!(rig.answer::<NodeUpdateResponse>(conn).unwrap_err(), HEARTBEAT_NOT_RESET);
    // With one it is, and its caller hears nothing of that.
    let (mut rig, conn) = register_late(3);
    assert!(rig.received(conn).is_empty());
    assert_eq!((in_flight(&rig.server.forwarding).len(), places(&rig).len()), (1, 1));
    answer(&mut rig, Ok(b"\x80".to_vec()));
    assert!(rig.answer::<NodeUpdateResponse>(conn).is_ok());
}

// A leader that gives no session serves the write all the same.
#[test]
fn a_leader_without_sessions_is_sent_plain_writes() {
    let mut rig = stamping_follower(2);
    connect(&mut rig, SECOND);
    let conn = write(&mut rig);
    answer(&mut rig, Err("rpc: can't find service Session.Open"));
    rig.wait(Duration::from_millis(400));
    assert!(places(&rig).is_empty() && !is_opening(&rig.server.forwarding));
    assert_completes(&mut rig, conn);
}

// R2.25: a slow write has filled the session.
#[test]
fn write_in_a_full_session_is_stamped_in_a_new_one() {
    let mut rig = with_session(70);
    let conn = write(&mut rig);
    // The refusal comes later than the hold timeout.
    rig.wait(Duration::from_secs(7));
    answer(&mut rig, Err("session 70 has unacknowledged answers of 1048600 bytes"));
    let calls = rig.server.forwarding.outbound.under_way();
    let (at, stream) = calls.filter(|call| *call.0 == Purpose::Session).find_map(|call| call.2).unwrap();
    answer_on(&mut rig, at, stream, Ok(session(90).into()));
    assert_eq!(places(&rig).iter().map(|one| (one.id, one.sequence)).collect::<Vec<_>>(), [(90, 1)]);
    assert!(rig.received(conn).is_empty());
}

// R2.31
#[test]
fn a_lock_waiter_keeps_its_place_in_a_session_of_its_own_over_a_change_of_leader() {
    let mut rig = with_session(70);
    let mut request = VariablesApplyRequest { wait_time: 200_000_000_000, ..VariablesApplyRequest::default() };
    request.write.region = "global".to_owned();
    rig.call("Variables.Apply", &request);
    assert!(is_opening(&rig.server.forwarding));
    answer(&mut rig, Ok(session(90)));
    let place = places(&rig);
    assert_eq!((place[0].id, place[0].sequence), (90, 1));
    follow(&mut rig, Some(3));
    assert_eq!((in_flight(&rig.server.forwarding)[0].0.as_str(), places(&rig)), (THIRD, place));
    write(&mut rig);
    assert!(places(&rig).iter().any(|one| (one.id, one.sequence, one.acknowledged_below) == (70, 2, 2)));
}
