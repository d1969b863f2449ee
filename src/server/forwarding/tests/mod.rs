//! Tests of forwarding from the sender's side. The other server is a yamux session whose replies the test supplies.

mod cut_off;
mod deadlines;
mod error_kinds;
mod future_events;
mod hold;
mod keys;
mod leaks;
mod loss;
mod many_waits;
mod merged_writes;
mod new_tokens;
mod own_sessions;
mod pair;
mod read_batches;
mod shared_queries;
mod silence;
mod slow;
mod trust;
mod waiters;
mod write_batches;

use std::sync::Arc;
use std::time::Duration;

use super::{Forwarding, Purpose};
use crate::api::outcome::Outcome;
use crate::api::{ServerEntry, ServerStatus};
use crate::base::id::{ConnId, ReplicaId, StreamId, Term};
use crate::base::metric::Id;
use crate::base::time::Instant;
use crate::conn::Refusal;
use crate::consensus::{LEASE_FOR_EVER, Leadership, Notice};
use crate::forward::retry::LOST_AFTER_SENT;
use crate::server::calls::handlers;
use crate::server::context::context;
use crate::server::io::{Input, Settings};
use crate::server::tests::rig::{self, Rig, query_options, settings};
use crate::state::State;
use crate::wire::body::node::go_time;
use crate::wire::body::node_call::NodeSpecificRequest;
use crate::wire::body::operator::{SchedulerConfiguration, SnapshotSaveResponse};
use crate::wire::body::query::{GenericRequest, QueryOptions};
use crate::wire::body::status::NodeConnQueryResponse;
use crate::wire::class::ErrorKind;
use crate::wire::msgpack::Msg;

pub(super) const SECOND: &str = "10.0.0.2:4647";
pub(super) const THIRD: &str = "10.0.0.3:4647";

pub(super) fn rig_with(settings: Settings) -> Rig {
    let mut rig = Rig::with(settings, State::new(), Default::default());
    let own = rig.server.ctx.servers[0].clone();
    let other = |nth: u64, address: &str| ServerEntry {
        name: format!("hf{nth}"),
        id: format!("00000000-0000-4000-8000-00000000000{nth}"),
        rpc_addr: address.to_owned(),
        replica: nth,
        status: ServerStatus::Alive,
        is_member: true,
        ..ServerEntry::default()
    };
    rig.server.ctx.servers = Arc::new([own, other(2, SECOND), other(3, THIRD)]);
    rig.server.refresh_neighbours(rig.now);
    rig
}

/// A follower of the server with this number, whose leader gives it no session.
pub(super) fn follower(leader: u64) -> Rig {
    let mut rig = stamping_follower(leader);
    rig.server.forwarding.stamps.refuse();
    rig
}

/// Returns a follower of the server with this number, whose leader grants it a session.
pub(super) fn stamping_follower(leader: u64) -> Rig {
    let mut rig = rig_with(settings());
    follow(&mut rig, Some(leader));
    rig
}

pub(super) fn follow(rig: &mut Rig, leader: Option<u64>) {
    let known = Leadership { term: Term(9), leader: leader.map(ReplicaId), ..Leadership::default() };
    rig.feed(Input::Notices(vec![Notice::Lease(Instant::ZERO), Notice::Leadership(known)]));
}

/// Adds a pooled connection to a server. An accepted connection stands in, since its yamux session works alike.
pub(super) fn connect(rig: &mut Rig, address: &str) -> ConnId {
    let conn = rig.dial(6);
    let address: Arc<str> = address.into();
    let now = rig.now;
    rig.server.at_outbound(now, |calls, conns| {
        calls.on_ready(now, conns, conn, &address);
        calls.on_checked(now, conns, (&address, conn), Ok(()));
    });
    rig.feed(Input::Timeout);
    conn
}

/// Returns the address, connection and stream of each call in flight, except for health probes.
pub(super) fn in_flight(forwarding: &Forwarding) -> Vec<(String, ConnId, StreamId)> {
    let calls = forwarding.outbound.under_way().filter(|(purpose, ..)| {
        !matches!(purpose, Purpose::Probe | Purpose::Confirmation | Purpose::Liveness | Purpose::ClusterCheck(..))
    });
    let sent = calls.filter_map(|(_, to, at)| at.map(|(conn, stream)| (conn, stream, to)));
    let mut sent: Vec<_> = sent.collect();
    sent.sort();
    sent.into_iter().map(|(conn, stream, to)| (to.to_string(), conn, stream)).collect()
}

/// Lets time pass, while the leader confirms that it leads whenever it is asked.
pub(super) fn wait_with_leader(rig: &mut Rig, time: Duration) {
    for _ in 0..5 {
        rig.wait(time / 5);
        let calls = rig.server.forwarding.outbound.under_way();
        let probes = calls.filter(|(purpose, ..)| matches!(purpose, Purpose::Confirmation | Purpose::Liveness));
        for (conn, stream) in probes.filter_map(|(.., at)| at).collect::<Vec<_>>() {
            answer_on(rig, conn, stream, Ok(SECOND.to_owned().to_bytes().into()));
        }
    }
}

/// Answers the only call under way.
pub(super) fn answer(rig: &mut Rig, result: Result<Vec<u8>, &str>) {
    let flights = in_flight(&rig.server.forwarding);
    let [(_, conn, stream)] = flights.as_slice() else { panic!("one call under way: {flights:?}") };
    let result = result.map(Vec::into_boxed_slice).map_err(Refusal::from);
    answer_on(rig, *conn, *stream, result);
}

/// Answers the call on a stream.
fn answer_on(rig: &mut Rig, conn: ConnId, stream: StreamId, result: Result<Box<[u8]>, Refusal>) {
    rig.server.at_outbound(rig.now, |calls, _| calls.on_answer(rig.now, conn, stream, result));
    rig.feed(Input::Timeout);
}

pub(super) fn lose(rig: &mut Rig, written: bool) {
    let flights = in_flight(&rig.server.forwarding);
    let [(_, conn, stream)] = flights.as_slice() else { panic!("one call under way: {flights:?}") };
    let now = rig.now;
    rig.server.at_outbound(now, |calls, _| calls.on_lost(now, *conn, *stream, written));
    rig.feed(Input::Timeout);
}

pub(super) fn read(rig: &mut Rig, region: &str, stale: bool) -> ConnId {
    let query = QueryOptions { region: region.to_owned(), allow_stale: stale, ..QueryOptions::default() };
    rig.call("Status.Leader", &GenericRequest { query })
}

/// A write without much of a body.
pub(super) fn write(rig: &mut Rig) -> ConnId {
    let write = rig::write();
    rig.call("Operator.SchedulerSetConfiguration", &write)
}

#[test]
fn a_follower_passes_calls_on_and_gives_answers_back_as_they_came() {
    // R1.67, R1.77, R1.78
    let mut rig = follower(2);
    let (first, second) = (read(&mut rig, "global", false), write(&mut rig));
    assert_eq!(rig.server.forwarding.outbound.waiting(), 2, "both wait for the one dial");
    assert!(rig.received(first).is_empty());
    connect(&mut rig, SECOND);
    assert_eq!(in_flight(&rig.server.forwarding).len(), 2);
    for (nth, (_, conn, stream)) in in_flight(&rig.server.forwarding).into_iter().enumerate() {
        let result = if nth == 0 { Ok(b"\xa3abc".as_slice().into()) } else { Err("Permission denied".into()) };
        answer_on(&mut rig, conn, stream, result);
    }
    assert_eq!(rig.answer::<String>(first), Ok("abc".to_owned()));
    assert_eq!(rig.answer::<SchedulerConfiguration>(second).unwrap_err(), "rpc error: Permission denied");
    assert_eq!(rig.server.forwarding.count(&mut rig.server.outputs.metrics), 0);
    assert_eq!(rig.server.forwarding.outbound.connections(), (1, 1));
}

// R1.68: an engine may know a leader that no link knows.
#[test]
fn a_leader_that_is_known_by_its_address_alone_is_asked_there() {
    const NINTH: &str = "10.0.0.9:4647";
    let mut rig = rig_with(settings());
    rig.server.forwarding.stamps.refuse();
    let (leader, address) = (Some(ReplicaId(9)), NINTH.to_owned());
    let known = Leadership { term: Term(9), leader, address, ..Leadership::default() };
    rig.feed(Input::Notices(vec![Notice::Lease(Instant::ZERO), Notice::Leadership(known)]));
    read(&mut rig, "global", false);
    connect(&mut rig, NINTH);
    assert_eq!(in_flight(&rig.server.forwarding)[0].0, NINTH);
}

#[test]
fn stale_reads_are_answered_where_they_were_asked() {
    // R1.65
    let mut rig = follower(2);
    let conn = read(&mut rig, "global", true);
    assert!(rig.answer::<String>(conn).is_ok());
    assert!(in_flight(&rig.server.forwarding).is_empty());
}

#[test]
fn a_new_server_answers_no_stale_read_before_it_has_applied_its_own_join() {
    use crate::base::id::ReplicaId;
    use crate::consensus::{Membership, Notice};

    let mut rig = follower(2);
    let own = rig.server.settings.replica;
    rig.apply_and_notify(crate::wire::entry::Command::Noop);
    for (voters, learners) in [(vec![], vec![]), (vec![ReplicaId(2)], vec![]), (vec![ReplicaId(2)], vec![own])] {
        let is_member = !learners.is_empty();
        rig.feed(Input::Notices(vec![Notice::Members(Membership { voters, learners, ..Membership::default() })]));
        let query = QueryOptions { region: "global".to_owned(), allow_stale: true, ..QueryOptions::default() };
        let conn = rig.call("Node.List", &GenericRequest { query });
        assert_eq!(!rig.received(conn).is_empty(), is_member);
    }
}

#[test]
fn a_read_goes_to_the_next_leader_and_a_write_that_was_sent_is_of_unknown_outcome() {
    // R1.67, R1.70, R2.20, R3.10
    let mut rig = follower(2);
    let conn = read(&mut rig, "global", false);
    connect(&mut rig, SECOND);
    connect(&mut rig, THIRD);
    follow(&mut rig, None);
    lose(&mut rig, true);
    assert!(rig.received(conn).is_empty(), "it is held");
    follow(&mut rig, Some(3));
    assert_eq!(in_flight(&rig.server.forwarding)[0].0, THIRD);
    answer(&mut rig, Ok(b"\xa1x".to_vec()));
    assert_eq!(rig.answer::<String>(conn), Ok("x".to_owned()));
    // A write.
    let conn = write(&mut rig);
    lose(&mut rig, true);
    assert_eq!(rig.answer::<SchedulerConfiguration>(conn).unwrap_err(), LOST_AFTER_SENT);
    assert_eq!(rig.server.metrics().counter(Id::OutcomeUnknown), 1);
    // A write of which no byte has left is not lost.
    let conn = write(&mut rig);
    lose(&mut rig, false);
    assert!(rig.received(conn).is_empty());
    follow(&mut rig, Some(2));
    assert_eq!(in_flight(&rig.server.forwarding)[0].0, SECOND);
}

#[test]
fn leader_change_moves_a_pending_read_and_times_out_a_pending_write() {
    // R1.67: a read goes there; a write has the hold timeout left, and no answer is given twice.
    let mut rig = follower(2);
    connect(&mut rig, SECOND);
    connect(&mut rig, THIRD);
    let (first, second) = (read(&mut rig, "global", false), write(&mut rig));
    follow(&mut rig, Some(3));
    let addresses: Vec<String> = in_flight(&rig.server.forwarding).into_iter().map(|flight| flight.0).collect();
    assert!(addresses.contains(&SECOND.to_owned()) && addresses.contains(&THIRD.to_owned()), "{addresses:?}");
    rig.wait(Duration::from_secs(6));
    assert_eq!(rig.answer::<SchedulerConfiguration>(second).unwrap_err(), LOST_AFTER_SENT);
    answer(&mut rig, Ok(b"\xa1y".to_vec()));
    assert_eq!(rig.answer::<String>(first), Ok("y".to_owned()));
}

#[test]
fn call_is_held_and_then_fails_if_the_leader_is_unreachable() {
    // R1.68, R1.69, R1.72
    for leader in [None, Some(2), Some(77)] {
        let mut rig = follower(2);
        follow(&mut rig, leader);
        let conn = write(&mut rig);
        for _ in 0..60 {
            if rig.server.forwarding.outbound.waiting() > 0 {
                let now = rig.now;
                rig.server.at_outbound(now, |calls, _| calls.on_dial_failed(now, SECOND, "connection refused"));
            }
            rig.wait(Duration::from_millis(80));
        }
        assert!(rig.received(conn).is_empty(), "{leader:?}");
        rig.wait(Duration::from_millis(600));
        assert_eq!(rig.answer::<SchedulerConfiguration>(conn).unwrap_err(), "No cluster leader");
    }
}

#[test]
fn leader_without_a_lease_serves_no_consistent_reads() {
    // R1.66, R1.72: without a lease nothing says that nobody else leads.
    let mut rig = rig_with(settings());
    rig.feed(Input::Notices(vec![Notice::Lease(Instant::ZERO)]));
    let conn = read(&mut rig, "global", false);
    assert!(rig.received(conn).is_empty());
    rig.feed(Input::Notices(vec![Notice::Lease(LEASE_FOR_EVER)]));
    assert!(rig.answer::<String>(conn).is_ok(), "served at once when the lease is renewed");
    rig.feed(Input::Notices(vec![Notice::Lease(Instant::ZERO)]));
    let conn = read(&mut rig, "global", false);
    rig.wait(Duration::from_secs(6));
    assert_eq!(rig.answer::<String>(conn).unwrap_err(), "Not ready to serve consistent reads");
}

#[test]
fn queries_parked_at_a_deposed_leader_go_to_the_new_one() {
    // R1.89, R1.99
    let mut rig = rig_with(settings());
    let ask = |stale: bool| QueryOptions {
        min_query_index: 1 << 40,
        max_query_time: 60_000_000_000,
        allow_stale: stale,
        ..query_options()
    };
    let consistent = rig.call("Namespace.ListNamespaces", &GenericRequest { query: ask(false) });
    let stale = rig.call("Namespace.ListNamespaces", &GenericRequest { query: ask(true) });
    assert_eq!(rig.server.parking.parked.waiters(), 2);
    follow(&mut rig, Some(2));
    assert_eq!(rig.server.parking.parked.waiters(), 1, "who allows stale answers stays");
    connect(&mut rig, SECOND);
    answer(&mut rig, Ok(b"\x80".to_vec()));
    assert!(!rig.received(consistent).is_empty() && rig.received(stale).is_empty());
}

// R1.89: a paused leader wakes up to changes that it has not told yet, and learns only then that another leads.
#[test]
fn paused_leader_does_not_answer_queries_from_its_old_state() {
    let mut rig = rig_with(settings());
    let query = QueryOptions { min_query_index: 1, max_query_time: 60_000_000_000, ..query_options() };
    let conn = rig.call("Namespace.ListNamespaces", &GenericRequest { query });
    assert_eq!(rig.server.parking.parked.waiters(), 1);
    let command = crate::wire::entry::Command::NamespaceUpsert { namespaces: vec![Default::default()] };
    let (index, applied) = rig.apply(command);
    rig.feed(Input::Notices(vec![Notice::Lease(rig.now + Duration::from_secs(1))]));
    rig.now += Duration::from_secs(3);
    rig.feed(Input::Notices(vec![Notice::Applied { index, touched: applied.touched, events: applied.events }]));
    assert!(rig.received(conn).is_empty(), "somebody else may have written since");
    follow(&mut rig, Some(2));
    connect(&mut rig, SECOND);
    rig.wait(Duration::from_millis(400));
    answer(&mut rig, Ok(b"\x80".to_vec()));
    assert!(!rig.received(conn).is_empty());
}

#[test]
fn a_caller_that_is_gone_is_not_waited_for() {
    // R1.97
    let mut rig = follower(2);
    connect(&mut rig, SECOND);
    let conn = read(&mut rig, "global", false);
    assert_eq!(in_flight(&rig.server.forwarding).len(), 1);
    rig.feed(Input::Failed { conn, error: "reset".to_owned() });
    assert!(
        in_flight(&rig.server.forwarding).is_empty()
            && rig.server.forwarding.count(&mut rig.server.outputs.metrics) == 0
    );
    assert_eq!(rig.server.forwarding.outbound.connections(), (1, 1));
}

#[test]
fn another_region_is_reached_by_any_of_its_servers() {
    // R1.64, R8.24
    let mut settings = settings();
    settings.regions = vec![("west".to_owned(), vec!["w1:1".to_owned(), "w2:1".to_owned()])];
    let mut rig = rig_with(settings);
    let conn = read(&mut rig, "west", true);
    let mut tried = 0;
    while rig.server.forwarding.outbound.waiting() > 0 && tried < 4 {
        tried += 1;
        let now = rig.now;
        for address in ["w1:1", "w2:1"] {
            rig.server.at_outbound(now, |calls, _| calls.on_dial_failed(now, address, "connection refused"));
        }
        rig.feed(Input::Timeout);
    }
    assert_eq!(rig.answer::<String>(conn).unwrap_err(), "rpc error: failed to get conn: connection refused");
    let conn = read(&mut rig, "mars", false);
    assert_eq!(rig.answer::<String>(conn).unwrap_err(), "No path to region");
    rig.server.learn_regions(&[("mars".to_owned(), vec!["m:1".to_owned()])]);
    assert_eq!(rig.server.ctx.server.regions, ["global", "mars", "west"]);
    assert_eq!(rig.server.peers.machine.regions.len(), 2);
}

#[test]
fn a_node_is_looked_for_at_all_other_servers() {
    // R1.61
    let mut rig = rig_with(settings());
    let call = |rig: &mut Rig| {
        let query = query_options();
        let node_id = "00000000-0000-4000-8000-0000000000aa".to_owned();
        let request = NodeSpecificRequest { node_id, query, ..NodeSpecificRequest::default() };
        let conn = rig.dial(1);
        let to_node = crate::api::outcome::ToNode {
            node_id: "n".into(),
            method: "ClientStats.Stats".to_owned(),
            body: request.to_bytes().into(),
            no_path: "No path to node".to_owned(),
        };
        let caller = rig.server.conns.caller_of(conn).unwrap();
        let origin = crate::server::tables::calls::Origin::Rpc { conn, stream: StreamId(0), seq: 1 };
        let method = crate::api::method("ClientStats.Stats").unwrap();
        let now = rig.now;
        let id = handlers::begin(context!(rig.server, now), origin, method, to_node.body.clone(), 0, caller);
        rig.server.end_handler(now, id, Outcome::ToNode(to_node));
        rig.feed(Input::Timeout);
        id
    };
    connect(&mut rig, SECOND);
    connect(&mut rig, THIRD);
    let id = call(&mut rig);
    assert_eq!(in_flight(&rig.server.forwarding).len(), 2);
    for (address, conn, stream) in in_flight(&rig.server.forwarding) {
        let established = go_time(if address == THIRD { 2_000_000_000 } else { 1_000_000_000 });
        let reply = NodeConnQueryResponse { connected: true, established, ..NodeConnQueryResponse::default() };
        let now = rig.now;
        rig.server.at_outbound(now, |calls, _| calls.on_answer(now, conn, stream, Ok(reply.to_bytes().into())));
    }
    let flights = in_flight(&rig.server.forwarding);
    assert_eq!((flights.len(), flights[0].0.as_str()), (1, THIRD), "the newest connection is used");
    assert!(matches!(
        rig.server.forwarding.outbound.under_way().next(),
        Some((Purpose::Call(its), ..)) if *its == id
    ));
    answer(&mut rig, Ok(b"\x80".to_vec()));
    // Nobody has it, and one does not answer.
    call(&mut rig);
    let first = in_flight(&rig.server.forwarding)[0].clone();
    let now = rig.now;
    let none = NodeConnQueryResponse::default().to_bytes();
    rig.server.at_outbound(now, |calls, _| calls.on_answer(now, first.1, first.2, Ok(none.into())));
    assert_eq!(rig.server.calls.len(), 1);
    rig.wait(Duration::from_secs(6));
    assert_eq!(rig.server.calls.len(), 0, "answered without it");
}

#[test]
fn a_consistent_read_waits_until_this_replica_has_caught_up() {
    let mut rig = follower(2);
    let body = GenericRequest { query: query_options() }.to_bytes();
    let patch = crate::wire::patch::Patch { consistent: true, ..Default::default() };
    let body = crate::wire::patch::patched(&body, &patch).unwrap();
    let conn = rig.call("Status.Peers", &crate::wire::msgpack::Raw(body.into()));
    assert!(rig.received(conn).is_empty() && in_flight(&rig.server.forwarding).is_empty());
    let id = rig.server.calls.ids().next().unwrap();
    rig.feed(Input::Notices(vec![Notice::ReadReady { id, ok: false }]));
    assert!(rig.received(conn).is_empty(), "it is held and asked for again");
    rig.wait(Duration::from_millis(400));
    rig.feed(Input::Notices(vec![Notice::ReadReady { id, ok: true }]));
    assert_eq!(rig.answer::<Vec<String>>(conn).map(|peers| peers.len()), Ok(3));
}

#[test]
fn read_with_a_missing_key_is_forwarded_to_the_leader() {
    let mut rig = follower(2);
    connect(&mut rig, SECOND);
    let query = QueryOptions { allow_stale: true, ..query_options() };
    for (text, is_forwarded) in [("key ring is not ready", true), ("variable not found", false)] {
        let body: Arc<[u8]> = GenericRequest { query: query.clone() }.to_bytes().into();
        let conn = rig.dial(1);
        let caller = rig.server.conns.caller_of(conn).unwrap();
        let origin = crate::server::tables::calls::Origin::Rpc { conn, stream: StreamId(0), seq: 1 };
        let (now, method) = (rig.now, crate::api::method("Variables.Read").unwrap());
        let id = handlers::begin(context!(rig.server, now), origin, method, body, 0, caller);
        let kind = if is_forwarded { ErrorKind::MissingKey } else { ErrorKind::Other };
        let reply = crate::api::outcome::Reply::error(kind, text);
        rig.server.end_handler(now, id, Outcome::Reply(reply));
        assert_eq!(in_flight(&rig.server.forwarding).len(), usize::from(is_forwarded), "{text}");
        if is_forwarded {
            answer(&mut rig, Ok(b"\x80".to_vec()));
        }
        rig.feed(Input::Timeout);
        assert_eq!(rig.server.calls.len(), 0);
    }
}

#[test]
fn idle_outbound_connections_are_closed() {
    // R1.77
    let mut rig = follower(2);
    connect(&mut rig, SECOND);
    assert_eq!(rig.server.forwarding.outbound.connections(), (1, 1));
    rig.wait(Duration::from_secs(121));
    assert_eq!(rig.server.forwarding.outbound.connections(), (0, 0));
}

#[test]
fn snapshot_request_is_forwarded_to_the_leader() {
    let mut rig = follower(2);
    let options = query_options();
    let conn = rig.stream("Operator.SnapshotSave", &options);
    assert!(rig.received(conn).is_empty(), "it waits for the dial");
    let far = connect(&mut rig, SECOND);
    let (now, stream) = (rig.now, StreamId(2));
    assert!(matches!(rig.server.conns.busy(far, stream), Some(crate::server::conns::StreamUse::Stream(_))));
    rig.server.at_streams(now, |streams, h| streams.on_acked(h, far, stream, ""));
    rig.server.at_streams(now, |streams, h| streams.on_bytes(h, far, stream, b"archive".to_vec()));
    rig.server.at_streams(now, |streams, h| streams.on_finished(h, far, stream));
    rig.feed(Input::Timeout);
    assert_eq!(rig.received(conn), b"archive");
    // The leader is lost before it said anything.
    let conn = rig.stream("Operator.SnapshotSave", &options);
    rig.server.at_streams(now, |streams, h| streams.on_acked(h, far, StreamId(4), ""));
    rig.feed(Input::Failed { conn: far, error: "reset".to_owned() });
    let reply = SnapshotSaveResponse::from_bytes(&rig.received(conn)).unwrap();
    assert_eq!((reply.error_code, reply.error_msg.as_str()), (500, "rpc error: stream closed"));
    // Nobody leads.
    follow(&mut rig, None);
    let conn = rig.stream("Operator.SnapshotSave", &options);
    rig.wait_in_steps(20, Duration::from_millis(300));
    let reply = SnapshotSaveResponse::from_bytes(&rig.received(conn)).unwrap();
    assert_eq!((reply.error_code, reply.error_msg.as_str()), (500, "No cluster leader"));
}

#[test]
fn a_forwarded_snapshot_waits_until_the_new_leader_is_ready() {
    let mut rig = follower(2);
    let elected = Leadership { term: Term(10), leader: Some(ReplicaId(1)), is_self: true, ..Leadership::default() };
    rig.feed(Input::Notices(vec![Notice::Leadership(elected)]));
    let options = query_options();
    let hop = crate::wire::patch::Patch { hop: true, ..crate::wire::patch::Patch::default() };
    let argument = crate::wire::msgpack::Raw(crate::wire::patch::patched(&options.to_bytes(), &hop).unwrap().into());
    let conn = rig.stream("Operator.SnapshotSave", &argument);
    assert!(rig.received(conn).is_empty());
    rig.lead(10);
    rig.wait(Duration::from_secs(1));
    let first = SnapshotSaveResponse::decode(&mut crate::wire::msgpack::Decoder::new(&rig.received(conn))).unwrap();
    assert_eq!(first.error_msg, "");
}

#[test]
fn closing_an_idle_connection_is_logged() {
    // R3.13
    let mut rig = follower(2);
    connect(&mut rig, SECOND);
    rig.wait(Duration::from_secs(121));
    let lines: Vec<_> = rig.lines.iter().filter(|line| line.starts_with("closing bad idle connection: ")).collect();
    let [line] = lines[..] else { panic!("one line: {lines:?}") };
    assert!([SECOND, "idle_ms=", "error=\"idle\""].iter().all(|part| line.contains(part)), "{line}");
}
