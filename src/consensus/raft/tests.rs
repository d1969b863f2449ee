//! Tests of the raft replica without threads or files, using a rig that performs or drops its outputs.

mod cluster;
mod group;
mod purge;
mod recovery;
mod replay;
mod space;

use super::*;
use crate::base::id::CallId;
use crate::consensus::applier::tests::{applied, limits as applier_limits, proposal};
use crate::consensus::{Input, LogEntry, Notice, Output, Proposal, Resolution, SnapshotMeta};
use crate::wire::entry::Command;
use crate::wire::entry::var::{LockName, VarApply, VarOp, VarOpKind};
use crate::wire::raft::RaftMessage;

/// Settings small enough for tests.
pub(super) fn limits() -> Limits {
    Limits { snapshot_entries: 1 << 40, heartbeat_ticks: 2, ..applier_limits() }
}

/// The data that survives a crash.
#[derive(Clone, Default)]
pub(super) struct Disk {
    pub(super) entries: Vec<LogEntry>,
    pub(super) hard_state: HardState,
    pub(super) snapshots: Vec<(SnapshotMeta, State)>,
    /// Whether the committed entries are applied before the replica starts.
    pub(super) is_log_long: bool,
}

impl Disk {
    pub(super) fn persist(&mut self, what: &Persist) {
        if let Some(first) = what.entries.first() {
            self.entries.retain(|entry| entry.index < first.index);
            let last = self.entries.last().map(|entry| entry.index.0);
            assert!(last.is_none_or(|last| last + 1 == first.index.0), "no gap");
            self.entries.extend(what.entries.iter().cloned());
        }
        self.hard_state = what.hard_state.unwrap_or(self.hard_state);
    }

    pub(super) fn recovered(&self) -> Recovered {
        let snapshot = self.snapshots.last().cloned();
        let after = snapshot.as_ref().map_or(Index(0), |(meta, _)| meta.index);
        let entries = self.entries.iter().filter(|entry| entry.index > after).cloned().collect();
        let mut recovered = Recovered { snapshot, replayed: None, entries, hard_state: self.hard_state };
        if self.is_log_long {
            recovered.apply_committed().unwrap();
        }
        recovered
    }
}

/// A replica, its disk, and what it asked for.
pub(super) struct Rig {
    pub(super) replica: RaftReplica,
    pub(super) disk: Disk,
    pub(super) now: Instant,
    pub(super) wall: i64,
    pub(super) pending: VecDeque<Persist>,
    pub(super) pending_install: Option<(u64, SnapshotMeta, State, HardState)>,
    /// Messages for other replicas.
    pub(super) outbox: Vec<RaftMessage>,
    pub(super) pending_snapshot: Option<(SnapshotMeta, State)>,
    pub(super) pending_apply: Option<Input>,
    pub(super) compacted: Vec<Index>,
    pub(super) purge_steps: Vec<&'static str>,
    pub(super) state: Arc<State>,
    pub(super) notices: Vec<Notice>,
    pub(super) syncs: usize,
}

impl Rig {
    pub(super) fn start(id: u64, limits: Limits, disk: Disk, bootstrap: Option<Vec<ReplicaId>>) -> Rig {
        Rig::start_at(id, 42, limits, disk, bootstrap, Instant::ZERO)
    }

    pub(super) fn start_at(
        id: u64,
        seed: u64,
        limits: Limits,
        disk: Disk,
        bootstrap: Option<Vec<ReplicaId>>,
        now: Instant,
    ) -> Rig {
        let replica = RaftReplica::new(ReplicaId(id), seed, limits, disk.recovered(), bootstrap, now).unwrap();
        let mut rig = Rig {
            state: replica.state(),
            replica,
            disk,
            now,
            wall: 1_000,
            pending: VecDeque::new(),
            pending_install: None,
            outbox: Vec::new(),
            pending_snapshot: None,
            pending_apply: None,
            compacted: Vec::new(),
            purge_steps: Vec::new(),
            notices: Vec::new(),
            syncs: 0,
        };
        rig.poll();
        rig
    }

    /// A group of one that is ready.
    pub(super) fn one(limits: Limits) -> Rig {
        let mut rig = Rig::start(1, limits, Disk::default(), Some(vec![ReplicaId(1)]));
        rig.settle();
        rig.notices.clear();
        rig.syncs = 0;
        rig
    }

    pub(super) fn input(&mut self, input: Input) {
        self.replica.handle_input(self.now, WallTime::from_unix_nanos(self.wall), input);
        self.poll();
    }

    fn poll(&mut self) {
        while let Some(output) = self.replica.poll_output() {
            match output {
                Output::Raft(io::Output::Step(_)) => {}
                Output::Raft(io::Output::MarkSecrets(_)) => self.purge_steps.push("mark"),
                Output::Raft(io::Output::EraseSecrets(_)) => self.purge_steps.push("erase"),
                Output::Raft(io::Output::Install { ticket, meta, state, hard_state }) => {
                    assert!(self.pending.is_empty() && self.pending_install.is_none(), "one request at a time");
                    self.pending_install = Some((ticket, meta, State::clone(&state), hard_state));
                }
                Output::Raft(io::Output::Persist(persist)) => self.pending.push_back(persist),
                Output::Lease(_) => panic!("raft's lease is its followers' patience"),
                Output::Append(_) => panic!("raft keeps a hard state beside its entries"),
                Output::Publish { state, notices } => {
                    self.state = state.unwrap_or_else(|| self.state.clone());
                    for notice in notices {
                        match notice {
                            Notice::Raft(io::Notice::Send(message)) => self.outbox.push(*message),
                            other => self.notices.push(other),
                        }
                    }
                }
                Output::WriteSnapshot(meta, state) => {
                    assert!(self.pending_snapshot.is_none(), "one at a time");
                    self.pending_snapshot = Some((meta, State::clone(&state)));
                }
                Output::Raft(io::Output::Read(range)) => {
                    let entries = self.disk.entries.iter().filter(|entry| range.contains(&entry.index));
                    self.input(io::Input::Read(Ok(entries.cloned().collect())).into());
                }
                Output::Apply(entry) => assert!(self.pending_apply.replace(entry.apply()).is_none()),
                Output::Compact(index) => {
                    self.compacted.push(index);
                    self.disk.entries.retain(|entry| entry.index > index);
                }
            }
        }
        assert!(self.pending.len() <= 1, "one Persist is under way at most");
    }

    /// Does the sync that was asked for.
    pub(super) fn sync(&mut self) -> bool {
        if let Some((ticket, meta, state, hard_state)) = self.pending_install.take() {
            self.disk = Disk { hard_state, snapshots: vec![(meta, state)], ..Disk::default() };
            self.syncs += 1;
            self.input(Input::Persisted { ticket });
            return true;
        }
        let Some(persist) = self.pending.pop_front() else { return false };
        self.disk.persist(&persist);
        self.syncs += 1;
        self.input(Input::Persisted { ticket: persist.ticket });
        true
    }

    pub(super) fn settle(&mut self) {
        while self.sync() {}
    }

    pub(super) fn snapshot(&mut self) -> bool {
        let Some(snapshot) = self.pending_snapshot.take() else { return false };
        let index = snapshot.0.index;
        self.disk.snapshots.push(snapshot);
        self.input(Input::SnapshotWritten { index });
        true
    }

    pub(super) fn propose(&mut self, ids: impl IntoIterator<Item = u64>) {
        self.input(Input::Propose(ids.into_iter().map(|id| proposal(id, 0)).collect()));
    }

    /// Makes each proposal, and finishes its writes before the next.
    pub(super) fn commit(&mut self, ids: impl IntoIterator<Item = u64>) {
        for id in ids {
            self.propose([id]);
            self.settle();
        }
    }

    /// Returns the resolutions since the last call.
    pub(super) fn resolved(&mut self) -> Vec<(u64, Resolution)> {
        let ended = self.notices.drain(..).filter_map(|notice| match notice {
            Notice::Resolved { id, resolution } => Some((id.0, resolution)),
            _ => None,
        });
        ended.collect()
    }
}

/// The state that a log gives from the beginning.
pub(super) fn replay(entries: &[LogEntry], up_to: Index) -> State {
    let mut state = State::new();
    for entry in entries.iter().filter(|entry| entry.index <= up_to) {
        let noop = Entry { time_unix_nanos: state.time_unix_nanos(), session: None, command: Command::Noop };
        let command =
            if entry.kind == 0 && !entry.data.is_empty() { Entry::decode(&entry.data).unwrap() } else { noop };
        state.apply(entry.index, entry.term, &command);
    }
    state
}

fn leadership(term: u64, ready: bool) -> Notice {
    Notice::Leadership(Leadership {
        term: Term(term),
        leader: Some(ReplicaId(1)),
        address: String::new(),
        is_self: true,
        ready,
    })
}

// R1.66, R1.72
#[test]
fn a_group_of_one_elects_itself_at_once_and_is_ready_after_its_barrier() {
    let mut rig = Rig::start(1, limits(), Disk::default(), Some(vec![ReplicaId(1)]));
    assert!(rig.notices.contains(&leadership(2, false)), "{:?}", rig.notices);
    assert!(!rig.notices.contains(&leadership(2, true)));
    assert!(!rig.replica.leadership().ready);
    let first = rig.pending.front().unwrap();
    assert_eq!(first.entries.iter().map(|entry| entry.kind).collect::<Vec<_>>(), [1, 0], "its voter, its barrier");
    assert!(rig.sync());
    assert_eq!(rig.notices.last(), Some(&leadership(2, true)));
    assert_eq!((rig.state.index(), rig.pending.len()), (Index(2), 0));
    assert_eq!(rig.replica.poll_timeout(), None, "an idle group of one needs no tick");
    rig.now += Duration::from_secs(3600);
    rig.notices.clear();
    rig.input(Input::Timeout);
    assert_eq!((rig.notices.len(), rig.pending.len(), rig.replica.poll_timeout()), (0, 0, None));
}

#[test]
fn replica_without_a_configuration_waits_indefinitely() {
    for bootstrap in [None, Some(Vec::new())] {
        let mut rig = Rig::start(1, limits(), Disk::default(), bootstrap);
        assert_eq!((rig.pending.len(), rig.replica.poll_timeout()), (0, None));
        // The empty membership is reported, because only then may a cluster be bootstrapped.
        assert_eq!(rig.notices, [Notice::Members(Membership::default())]);
        rig.propose([1]);
        assert_eq!(rig.resolved(), [(1, Resolution::NotLeader)]);
        rig.input(Input::Stop);
        assert_eq!(rig.replica.poll_timeout(), None);
    }
}

#[test]
fn a_proposal_is_applied_after_one_sync() {
    let mut rig = Rig::one(limits());
    rig.propose([7]);
    assert_eq!(rig.resolved(), [], "nothing is said before the disk has promised it");
    assert_eq!(rig.pending.front().unwrap().entries.len(), 1);
    rig.settle();
    assert_eq!(rig.syncs, 1, "the commit index has no sync of its own");
    assert_eq!(rig.state.index(), Index(3));
    assert_eq!(rig.state.signing_keys().len(), 1);
    assert!(matches!(rig.notices.first(), Some(Notice::Applied { index: Index(3), .. })), "applied, then resolved");
    assert_eq!(rig.resolved(), [(7, applied(3))]);
}

#[test]
fn proposals_that_come_during_a_sync_share_the_next_one() {
    let mut rig = Rig::one(limits());
    rig.propose([1]);
    for id in 2..=50 {
        rig.propose([id]);
    }
    assert_eq!(rig.pending.len(), 1);
    rig.sync();
    assert_eq!(rig.resolved(), [(1, applied(3))]);
    assert_eq!(rig.pending.front().unwrap().entries.len(), 49);
    rig.settle();
    assert_eq!(rig.syncs, 2);
    let rest: Vec<_> = (2..=50).map(|id| (id, applied(id + 2))).collect();
    assert_eq!(rig.resolved(), rest);
}

#[test]
fn persisted_input_with_an_unknown_ticket_is_ignored() {
    let mut rig = Rig::one(limits());
    rig.propose([1]);
    rig.input(Input::Persisted { ticket: 999 });
    assert_eq!(rig.resolved(), []);
    rig.settle();
    assert_eq!(rig.resolved(), [(1, applied(3))]);
}

#[test]
fn time_never_goes_back_in_the_log() {
    let mut rig = Rig::one(limits());
    for (wall, expected) in [(5_000, 5_000), (4_000, 5_000), (6_000, 6_000)] {
        rig.wall = wall;
        rig.commit([1]);
        assert_eq!(rig.state.time_unix_nanos(), expected);
    }
    let mut again = Rig::start(1, limits(), rig.disk.clone(), None);
    again.wall = 1;
    again.commit([9]);
    assert_eq!(again.state.time_unix_nanos(), 6_000, "nor after a restart");
}

// R8.3: while a disk hangs, what was asked for in time waits, and is timed as it was taken up.
#[test]
fn a_lock_that_was_renewed_in_time_outlives_a_slow_disk() {
    const SECOND: i64 = 1_000_000_000;
    let mut rig = Rig::one(limits());
    let name = LockName { namespace: "default".into(), path: "lock".into(), lock_id: "one".to_owned() };
    let (namespace, path, lock_id) = (name.namespace.clone(), name.path.clone(), name.lock_id.clone());
    let take = VarOp { kind: VarOpKind::LockAcquire, namespace, path, lock_id, ttl: 10 * SECOND, ..VarOp::default() };
    let one = |id, command| vec![Proposal { id: CallId(id), session: None, command }];
    rig.input(Input::Propose(one(1, Command::VarApply(VarApply { ops: vec![take] }))));
    rig.settle();
    let taken = rig.state.time_unix_nanos();
    let start = rig.now;
    let renew = |id| one(id, Command::LockRenew(name.clone()));
    rig.now += Duration::from_secs(15);
    rig.input(Input::ProposeSince(vec![
        (start + Duration::from_secs(5), renew(2)),
        (start + Duration::from_secs(14), renew(3)),
    ]));
    rig.settle();
    assert_eq!(rig.state.time_unix_nanos(), taken + 14 * SECOND);
    // Nobody's time runs backwards.
    rig.input(Input::ProposeSince(vec![(start, renew(4)), (rig.now, renew(5))]));
    rig.settle();
    assert_eq!(rig.state.time_unix_nanos(), taken + 15 * SECOND);
    rig.now += Duration::from_secs(11);
    rig.input(Input::ProposeSince(vec![(rig.now, renew(6))]));
    rig.settle();
    let refused: Vec<(u64, bool)> = rig
        .resolved()
        .iter()
        .map(|(id, end)| {
            let Resolution::Applied { result, .. } = end else { panic!("{end:?}") };
            (*id, result.is_refusal())
        })
        .collect();
    assert_eq!(refused, [(1, false), (2, false), (3, false), (4, false), (5, false), (6, true)]);
}

// R1.80, R8.22
#[test]
fn large_entries_are_reported_and_oversized_ones_rejected() {
    let mut rig = Rig::one(limits());
    rig.input(Input::Propose(vec![proposal(1, 0), proposal(2, 5000), proposal(3, 2000)]));
    rig.settle();
    let large: Vec<_> = rig.notices.iter().filter(|n| matches!(n, Notice::LargeEntry { .. })).cloned().collect();
    let [Notice::LargeEntry { kind: "RootKeyMetaUpsertRequestType", bytes }] = large[..] else { panic!("{large:?}") };
    assert!(bytes > 2000);
    let ended = rig.resolved();
    let (2, Resolution::Rejected(_, why)) = &ended[0] else { panic!("{ended:?}") };
    assert!(why.starts_with("entry of ") && why.ends_with(" bytes is over the limit of 4096"), "{why}");
    assert_eq!(ended[1..], [(1, applied(3)), (3, applied(4))]);
    assert_eq!(rig.syncs, 1);
}

#[test]
fn one_proposal_more_than_may_wait_is_rejected() {
    let mut rig = Rig::one(limits());
    rig.propose(1..=60);
    rig.propose(61..=101);
    let ended = rig.resolved();
    let [(101, Resolution::Rejected(_, why))] = &ended[..] else { panic!("{ended:?}") };
    assert!(why.contains("limit 100"), "{why}");
    rig.settle();
    assert_eq!(rig.resolved().len(), 100);
    rig.commit([102]);
    assert_eq!(rig.resolved(), [(102, applied(103))], "and there is room again");
}

#[test]
fn stop_resolves_pending_proposals_and_refuses_new_ones() {
    let mut rig = Rig::one(limits());
    rig.propose([1]);
    rig.propose([2]);
    rig.input(Input::Stop);
    rig.propose([3]);
    assert_eq!(rig.resolved(), [(3, Resolution::NotLeader)]);
    rig.settle();
    assert_eq!(rig.resolved(), [(1, applied(3)), (2, applied(4))]);
    assert_eq!(rig.replica.poll_timeout(), None, "quiet");
}

#[test]
fn a_snapshot_is_asked_for_by_entries_and_by_bytes() {
    for limits in [Limits { snapshot_entries: 10, ..limits() }, Limits { snapshot_bytes: 1000, ..limits() }] {
        let mut rig = Rig::one(limits.clone());
        rig.commit(0..10);
        let (meta, state) = rig.pending_snapshot.clone().unwrap();
        assert_eq!((meta.voters.clone(), meta.learners.clone()), (vec![ReplicaId(1)], vec![]));
        assert_eq!((state.index(), meta.term), (meta.index, Term(2)));
        assert_eq!(state.digest(), replay(&rig.disk.entries, meta.index).digest());
        assert!(rig.snapshot());
        assert_eq!(rig.compacted, [], "the log still reaches back to the beginning");
        rig.commit(10..30);
        assert!(rig.snapshot());
        assert_eq!(rig.compacted, [meta.index], "back to the snapshot before");
        assert_eq!(rig.disk.snapshots.len(), 2);
        let before = rig.state.digest();
        let mut again = Rig::start(1, limits, rig.disk.clone(), None);
        again.settle();
        assert_eq!(again.state.signing_keys().len(), 30);
        assert_ne!(again.state.digest(), before, "its barrier took an index");
    }
}

#[test]
fn unreadable_entry_is_fatal() {
    let mut rig = Rig::one(limits());
    rig.commit([1]);
    let mut disk = rig.disk;
    disk.entries[2].data = vec![0xc1; 5];
    let mut rig = Rig::start(1, limits(), disk, None);
    rig.settle();
    let Some(Notice::Fatal(why)) = rig.notices.last() else { panic!("{:?}", rig.notices) };
    assert!(why.starts_with("entry 3 of the log cannot be applied"), "{why}");
    rig.propose([2]);
    rig.input(Input::Stop);
    assert!(matches!(rig.notices.last(), Some(Notice::Fatal(_))));
    assert_eq!((rig.replica.poll_timeout(), rig.pending.len()), (None, 0));
}

#[test]
fn a_group_of_one_keeps_few_entries_in_memory_and_all_on_disk() {
    let mut rig = Rig::one(limits());
    for batch in 0u64..50 {
        let nothing = |nth: u64| Proposal { id: CallId(batch * 100 + nth), session: None, command: Command::Noop };
        rig.input(Input::Propose((0..100).map(nothing).collect()));
        rig.settle();
        assert!(rig.replica.node.store().after(0).count() <= 2048);
    }
    assert!(rig.state.index() > Index(5000) && rig.compacted.is_empty());
    assert_eq!(rig.disk.entries.len() as u64, rig.state.index().0);
}
