//! Tests of applying entries, without an engine.

use std::time::Duration;

use super::*;
use crate::state::ApplyResult;
use crate::wire::entry::restore::{RestoreBegin, RestoreEnd};
use crate::wire::entry::var::{EncryptedItems, VarApply, VarOp, VarOpKind};
use crate::wire::msgpack::SharedBytes;

/// Limits that tests reach with a few entries.
pub(in crate::consensus) fn limits() -> Limits {
    Limits {
        max_entry_bytes: 4096,
        warn_entry_bytes: 1024,
        snapshot_entries: 4,
        snapshot_bytes: 1 << 40,
        tick: Duration::from_millis(100),
        election_ticks: 10,
        heartbeat_ticks: 1,
        stalled_sync: Duration::from_secs(10),
        max_waiting_proposals: 100,
        max_waiting_bytes: usize::MAX,
    }
}

/// The first and the last command of a restore that counts as large. It fails for lack of chunks.
pub(in crate::consensus) fn large_restore() -> [Command; 2] {
    let begin = RestoreBegin { id: 1, total_bytes: background::LARGE_RESTORE_BYTES };
    [Command::RestoreBegin(begin), Command::RestoreEnd(RestoreEnd { id: 1, ..RestoreEnd::default() })]
}

/// A command that acquires a lock for a minute.
pub(in crate::consensus) fn lock() -> Command {
    let op = VarOp {
        kind: VarOpKind::LockAcquire,
        namespace: "default".into(),
        path: "lock".into(),
        lock_id: "holder".to_owned(),
        ttl: 60_000_000_000,
        ..VarOp::default()
    };
    Command::VarApply(VarApply { ops: vec![op] })
}

fn new() -> Applier {
    Applier::new(State::new(), &limits())
}

pub(in crate::consensus) fn applied(index: u64) -> Resolution {
    Resolution::Applied { index: Index(index), result: ApplyResult::Done }
}

/// Adds a key, with a name that is longer by `padding` bytes.
pub(in crate::consensus) fn proposal(id: u64, padding: usize) -> Proposal {
    let key_id = format!("key-{id}{}", "x".repeat(padding));
    let command = Command::SigningKeyAdd { key_id, public_key: vec![7; 32], create_time: 1 };
    Proposal { id: CallId(id), session: None, command }
}

fn stamp(applying: &mut Applier, wall: i64, proposals: Vec<Proposal>) -> Vec<Stamped> {
    applying.stamp(Instant::ZERO, WallTime::from_unix_nanos(wall), vec![(Instant::ZERO, proposals)])
}

/// Returns whether the state has changed, and the notices since the last call.
fn published(applying: &mut Applier) -> (bool, Vec<Notice>) {
    match applying.publish(Instant::ZERO) {
        Some(Output::Publish { state, notices }) => (state.is_some(), notices),
        None => (false, Vec::new()),
        other => panic!("{other:?}"),
    }
}

fn ended(notices: &[Notice]) -> Vec<(u64, Resolution)> {
    let resolved = notices.iter().filter_map(|notice| match notice {
        Notice::Resolved { id, resolution } => Some((id.0, resolution.clone())),
        _ => None,
    });
    resolved.collect()
}

#[test]
fn notices_leave_in_one_order_whatever_came_first() {
    let mut applying = new();
    let [one] = &stamp(&mut applying, 5, vec![proposal(1, 0)])[..] else { panic!("one entry") };
    applying.wait(Index(1), Term(2), PendingProposal { id: one.id, bytes: one.data.len(), entry: None });
    applying.notify(Notice::Installed { index: Index(9) });
    applying.resolve(CallId(7), Resolution::NotLeader);
    applying.apply(Index(1), Term(2), &one.data).unwrap();
    applying.notify_lease(Instant::ZERO);
    let (state, notices) = published(&mut applying);
    assert!(state);
    let done = Resolution::Applied { index: Index(1), result: ApplyResult::Done };
    assert_eq!(ended(&notices), [(7, Resolution::NotLeader), (1, done)]);
    let [Notice::Lease(_), Notice::Applied { index: Index(1), .. }, _, _, Notice::Installed { .. }] = &notices[..]
    else {
        panic!("{notices:?}")
    };
    assert_eq!(published(&mut applying), (false, vec![]), "nothing is told twice");
}

#[test]
fn an_entry_is_never_stamped_before_the_last_one() {
    let mut applying = new();
    let time = |stamped: &[Stamped]| Entry::decode(&stamped[0].data).unwrap().time_unix_nanos;
    for (wall, expected) in [(5_000, 5_000), (4_000, 5_000), (6_000, 6_000)] {
        assert_eq!(time(&stamp(&mut applying, wall, vec![proposal(1, 0)])), expected);
    }
    applying.begin_term(Instant::ZERO, Some((Index(1), 9_000)));
    assert_eq!(time(&stamp(&mut applying, 7_000, vec![proposal(1, 0)])), 9_000, "nor before what another leader wrote");
}

// R7.17
#[test]
fn the_wall_clock_is_ignored_while_an_entry_of_unknown_outcome_may_acquire_a_lock() {
    let mut applier = new();
    stamp(&mut applier, 5_000, vec![Proposal { id: CallId(1), session: None, command: lock() }]);
    applier.wait(Index(1), Term(1), PendingProposal { id: CallId(1), bytes: 10, entry: None });
    applier.settle_until(Instant::ZERO);
    applier.expire(Instant::ZERO);
    let next = |applier: &mut Applier| Entry::decode(&stamp(applier, 9_000, vec![proposal(2, 0)])[0].data).unwrap();
    assert_eq!(next(&mut applier).time_unix_nanos, 5_000);
    applier.withdraw(Index(1), &Resolution::NotLeader);
    assert_eq!(next(&mut applier).time_unix_nanos, 9_000);
}

#[test]
fn oversized_proposal_is_rejected_without_affecting_its_batch() {
    let mut applying = new();
    let taken = stamp(&mut applying, 1, vec![proposal(1, 0), proposal(2, 5000), proposal(3, 2000)]);
    assert_eq!(taken.iter().map(|one| one.id.0).collect::<Vec<_>>(), [1, 3]);
    let (_, notices) = published(&mut applying);
    let [Notice::Resolved { id: CallId(2), resolution: Resolution::Rejected(..) }, Notice::LargeEntry { .. }] =
        &notices[..]
    else {
        panic!("{notices:?}")
    };
}

#[test]
fn internal_entry_advances_the_index_but_not_the_time() {
    let mut applying = new();
    let one = stamp(&mut applying, 5_000, vec![proposal(1, 0)]).remove(0);
    applying.apply(Index(1), Term(1), &one.data).unwrap();
    applying.apply(Index(2), Term(1), &[]).unwrap();
    applying.apply_internal(Index(3), Term(1), 100);
    assert_eq!((applying.index(), applying.current_state().time_unix_nanos()), (Index(3), 5_000));
    assert!(applying.apply(Index(4), Term(1), &[0xc1; 5]).is_err());
    assert_eq!(applying.index(), Index(3), "what cannot be read changes nothing");
}

#[test]
fn snapshots_are_due_by_entry_count() {
    let mut applying = new();
    let pass = |applying: &mut Applier, to: u64| {
        (applying.index().0 + 1..=to).for_each(|index| applying.apply_internal(Index(index), Term(1), 0));
    };
    pass(&mut applying, 3);
    assert!(!applying.is_snapshot_due());
    pass(&mut applying, 4);
    assert!(applying.is_snapshot_due());
    assert_eq!(applying.begin_snapshot().index(), Index(4));
    pass(&mut applying, 9);
    assert!(!applying.is_snapshot_due(), "one at a time");
    assert_eq!(applying.snapshot_written(Index(3)), None, "another one");
    assert_eq!(applying.snapshot_written(Index(4)), Some(Index(0)));
    assert!(applying.is_snapshot_due());
    applying.begin_snapshot();
    assert_eq!(applying.snapshot_written(Index(9)), Some(Index(4)), "the log is kept back to the one before");
}

#[test]
fn a_large_state_is_not_written_for_a_few_entries() {
    let write = |path: u64, bytes: usize| {
        let encrypted = Some(EncryptedItems { key_id: "k".into(), bytes: SharedBytes(vec![1; bytes].into()) });
        let op = VarOp { namespace: "default".into(), path: format!("{path}").into(), encrypted, ..VarOp::default() };
        Entry { time_unix_nanos: 5, session: None, command: Command::VarApply(VarApply { ops: vec![op] }) }.encode()
    };
    let mut applying = new();
    // 20 MiB of variables, and a snapshot of them.
    for at in 1..=20 {
        applying.apply(Index(at), Term(1), &write(at, 1024 * 1024)).unwrap();
    }
    applying.begin_snapshot();
    applying.snapshot_written(Index(20));
    // Four entries are enough for a small state; for this one, a quarter of what is above 4 MiB.
    let (mut at, mut bytes) = (20, 0);
    while !applying.is_snapshot_due() {
        at += 1;
        bytes += 100 * 1024;
        applying.apply(Index(at), Term(1), &write(1, 100 * 1024)).unwrap();
    }
    assert!((3 << 20..5 << 20).contains(&bytes), "{bytes}");
}

#[test]
fn a_snapshot_in_place_of_entries_leaves_their_proposals_unknown() {
    let mut applying = new();
    applying.wait(Index(1), Term(1), PendingProposal { id: CallId(1), bytes: 10, entry: None });
    applying.wait(Index(9), Term(1), PendingProposal { id: CallId(2), bytes: 10, entry: None });
    let mut other = new();
    (1..=6).for_each(|index| other.apply_internal(Index(index), Term(1), 0));
    applying.install(&other.current_state());
    let (state, notices) = published(&mut applying);
    assert_eq!((state, ended(&notices)), (true, vec![(1, Resolution::Unknown)]));
    assert!(applying.is_awaited() && !applying.is_snapshot_due());
}

const SECOND: i64 = 1_000_000_000;
const YEAR: i64 = 365 * 86_400 * SECOND;
const NOW: i64 = 57 * YEAR;

/// Stamps and applies a command, `seconds` after the start and at the wall time `wall`. Returns the number of entries.
fn write_at(applier: &mut Applier, seconds: u64, wall: i64, command: Command) -> usize {
    let now = Instant::ZERO + Duration::from_secs(seconds);
    let proposals = vec![Proposal { id: CallId(1), session: None, command }];
    let stamped = applier.stamp(now, WallTime::from_unix_nanos(wall), vec![(now, proposals)]);
    for Stamped { id, data, .. } in &stamped {
        let index = Index(applier.index().0 + 1);
        applier.wait(index, Term(1), PendingProposal { id: *id, bytes: data.len(), entry: None });
        applier.apply(index, Term(1), data).unwrap();
    }
    assert_eq!(ended(&published(applier).1).len(), 1, "only the proposal is resolved");
    stamped.len()
}

#[test]
fn dates_follow_a_clock_that_is_set_a_year_ahead_and_back_while_log_time_does_not() {
    let mut applier = new();
    for (seconds, error, entries) in
        [(0, 0, 1), (1, YEAR, 2), (2, YEAR, 1), (3, 0, 2), (4, 600 * SECOND, 2), (5, -YEAR, 2)]
    {
        let time = NOW + seconds * SECOND;
        assert_eq!(write_at(&mut applier, seconds.cast_unsigned(), time + error, Command::Noop), entries, "{seconds}");
        assert_eq!((applier.state.time_unix_nanos(), applier.state.date_unix_nanos()), (time, time + error));
    }
}

#[test]
fn writes_after_downtime_are_dated_now_with_or_without_a_lock() {
    for (command, entries) in [(lock(), 2), (Command::Noop, 1)] {
        let mut applier = new();
        write_at(&mut applier, 0, NOW, command);
        let mut restarted = Applier::new(applier.state.clone(), &limits());
        restarted.begin_term(Instant::ZERO, None);
        assert_eq!(write_at(&mut restarted, 0, NOW + 100 * SECOND, Command::Noop), entries);
        assert_eq!(restarted.state.date_unix_nanos(), NOW + 100 * SECOND);
        assert!(restarted.state.locks_due(restarted.state.time_unix_nanos(), 1).is_empty());
    }
}

#[test]
fn the_calendar_is_set_once_and_again_if_that_entry_is_withdrawn() {
    let mut applier = new();
    write_at(&mut applier, 0, NOW, Command::Noop);
    assert_eq!([1, 2].map(|id| stamp(&mut applier, NOW - YEAR, vec![proposal(id, 0)]).len()), [2, 1]);
    applier.withdraw(Index(2), &Resolution::NotLeader);
    assert_eq!(stamp(&mut applier, NOW - YEAR, vec![proposal(3, 0)]).len(), 2);
}
