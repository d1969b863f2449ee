//! Tests of how a lease replica handles each answer from the database. The simulation covers their interleavings.

use std::time::Duration;

use super::io::{Claim, MEMBERS};
use super::*;
use crate::consensus::applier::tests::applied;
use crate::consensus::applier::tests::large_restore;
use crate::consensus::applier::tests::{limits, lock};
use crate::consensus::raft::MemberChange;
use crate::consensus::{Append, AppendError, LogEntry, Proposal, Resolution, SnapshotMeta};
use crate::wire::body::session::SessionKey;
use crate::wire::entry::server::Voters;
use crate::wire::entry::session::SessionOpen;
use crate::wire::entry::{Command, Entry};
use crate::wire::msgpack::Msg;

mod history;

const ME: ReplicaId = ReplicaId(7);
const OTHER: ReplicaId = ReplicaId(8);

/// A replica, and what it asked for and was not answered.
struct Rig {
    replica: LeaseReplica,
    now: Instant,
    log: Vec<LogEntry>,
    claim: Option<bool>,
    reads: Option<Index>,
    released: bool,
    /// The highest index reported as lost, and the last one stored.
    lost: u64,
    remembered: u64,
    append: Option<Append>,
    notices: Vec<Notice>,
    /// The snapshots that are being written.
    applied: Option<Input>,
    snapshots: Vec<(SnapshotMeta, Arc<State>)>,
}

impl Rig {
    fn new() -> Rig {
        let now = Instant::ZERO + Duration::from_secs(100);
        let replica = LeaseReplica::new(ME, 1, &limits(), LeaseTimes::default(), now);
        let mut rig = Rig {
            replica,
            now,
            log: Vec::new(),
            claim: None,
            reads: None,
            released: false,
            lost: 0,
            remembered: 0,
            append: None,
            notices: Vec::new(),
            snapshots: Vec::new(),
            applied: None,
        };
        rig.poll();
        rig
    }

    /// Returns a rig whose replica is the leader.
    fn leading() -> Rig {
        let mut rig = Rig::new();
        rig.read();
        rig.claimed(Claim::Nobody);
        rig.claimed(Claim::Held(Term(1)));
        rig.read();
        rig.write();
        assert!(rig.replica.leadership().ready, "{:?}", rig.replica.leadership());
        rig.notices.clear();
        rig
    }

    fn input(&mut self, input: Input) {
        self.replica.handle_input(self.now, WallTime::from_unix_nanos(1_000), input);
        self.poll();
    }

    fn poll(&mut self) {
        while let Some(output) = self.replica.poll_output() {
            match output {
                Output::Append(append) => assert!(self.append.replace(append).is_none(), "one at a time"),
                Output::Publish { notices, .. } => self.notices.extend(notices),
                Output::Lease(io::Output::Claim { takes, lost, .. }) => {
                    assert!(self.claim.replace(takes).is_none());
                    self.lost = self.lost.max(lost);
                }
                Output::Lease(io::Output::RememberIndex(index)) => self.remembered = index,
                Output::Lease(io::Output::Read { after, .. }) => assert!(self.reads.replace(after).is_none()),
                Output::Lease(io::Output::Release { lost, .. }) => {
                    (self.released, self.lost) = (true, self.lost.max(lost))
                }
                Output::Apply(entry) => self.applied = Some(entry.apply()),
                Output::WriteSnapshot(meta, state) => self.snapshots.push((meta, state)),
                Output::Compact(_) | Output::Lease(io::Output::RememberTimeline(_)) => {}
                other => panic!("{other:?}"),
            }
        }
    }

    fn claimed(&mut self, claim: Claim) {
        while self.claim.take().is_none() {
            self.wait(Duration::from_millis(50));
        }
        let began = self.now;
        self.input(Input::Lease(io::Input::Claimed { began, claim }));
    }

    fn overtaken(&mut self) {
        let address = "10.0.0.8:4647".to_owned();
        self.claimed(Claim::Others { epoch: Term(2), replica: OTHER, address, is_valid: true, expiry: 1 });
    }

    fn read(&mut self) {
        let after = self.reads.take().unwrap();
        let entries = self.log.iter().filter(|entry| entry.index > after).cloned().collect();
        self.input(Input::Lease(io::Input::Read { began: self.now, entries, is_end: true }));
    }

    fn write(&mut self) {
        let Append { ticket, entries } = self.append.take().unwrap();
        let last = self.log.last().map_or(0, |entry| entry.index.0);
        self.log.extend(entries.into_iter().filter(|entry| entry.index.0 > last));
        self.input(Input::Persisted { ticket });
    }

    fn fail(&mut self, error: AppendError) {
        let ticket = self.append.take().unwrap().ticket;
        self.input(Input::AppendFailed { ticket, error });
    }

    fn propose(&mut self, id: u64) {
        self.input(Input::Propose(vec![Proposal { id: CallId(id), session: None, command: Command::Noop }]));
    }

    fn wait(&mut self, time: Duration) {
        self.now += time;
        self.input(Input::Timeout);
    }

    /// Returns the resolutions since the last call.
    fn ends(&mut self) -> Vec<(u64, Resolution)> {
        let ended = std::mem::take(&mut self.notices).into_iter().filter_map(|notice| match notice {
            Notice::Resolved { id, resolution } => Some((id.0, resolution)),
            _ => None,
        });
        ended.collect()
    }
}

// R5.27
#[test]
fn a_new_holder_reads_the_log_to_its_end_before_it_writes() {
    let mut rig = Rig::new();
    assert_eq!(rig.claim, Some(false), "who may lead is not known before the log was read");
    rig.read();
    rig.claimed(Claim::Nobody);
    assert_eq!(rig.claim, Some(true));
    rig.claimed(Claim::Held(Term(3)));
    assert!(rig.append.is_none() && rig.replica.leadership().is_self && !rig.replica.leadership().ready);
    // An entry that another server wrote before it lost the lease.
    let data = Voters { voters: vec![ME.0, OTHER.0] }.to_bytes();
    rig.log.push(LogEntry { index: Index(1), term: Term(1), kind: MEMBERS, data });
    rig.read();
    let entries = &rig.append.as_ref().unwrap().entries;
    assert_eq!(entries.iter().map(|entry| (entry.index.0, entry.term.0)).collect::<Vec<_>>(), [(2, 3)]);
    rig.write();
    assert!(rig.replica.leadership().ready);
}

// R5.34
#[test]
fn a_lost_answer_is_asked_for_until_it_is_known() {
    let mut rig = Rig::leading();
    rig.propose(1);
    // The append was written, but its answer was lost.
    rig.log.extend(rig.append.as_ref().unwrap().entries.clone());
    rig.fail(AppendError::Unknown("the connection ended".to_owned()));
    rig.propose(2);
    assert!(rig.append.is_none() && rig.ends().is_empty());
    rig.wait(Duration::from_millis(250));
    // A refusal of the second try says nothing of the first one.
    rig.fail(AppendError::Refused("no room".to_owned()));
    rig.wait(Duration::from_millis(250));
    assert_eq!(rig.append.as_ref().unwrap().entries.len(), 2);
    rig.write();
    assert_eq!(rig.ends(), [(1, applied(3)), (2, applied(4))]);
}

// R5.20, R5.35
#[test]
fn superseded_holder_resolves_its_proposals_and_stops() {
    for is_written in [false, true] {
        let mut rig = Rig::leading();
        rig.propose(1);
        let mine = rig.append.as_ref().unwrap().entries.clone();
        rig.fail(AppendError::Unknown("the connection ended".to_owned()));
        rig.wait(Duration::from_secs(1));
        rig.propose(2);
        rig.overtaken();
        assert!(!rig.replica.leadership().is_self, "first of all it answers nothing more");
        assert_eq!(rig.ends(), [(2, Resolution::NotLeader)], "never sent");
        if is_written {
            rig.log.extend(mine);
        }
        rig.fail(AppendError::Fenced);
        while rig.reads.is_some() {
            assert!(!rig.notices.contains(&Notice::Overtaken));
            rig.read();
        }
        assert_eq!(rig.notices.last(), Some(&Notice::Overtaken));
        assert_eq!(rig.ends(), [(1, if is_written { applied(3) } else { Resolution::NotLeader })]);
        assert_eq!(rig.replica.poll_timeout(), None);
    }
}

// R5.19
#[test]
fn a_holder_stops_to_lead_by_its_own_clock_and_may_go_on_later() {
    let mut rig = Rig::leading();
    let (won, lasts) = (rig.now, Duration::from_secs(9));
    while rig.now.since(won) < lasts - Duration::from_millis(100) {
        assert!(rig.replica.leadership().is_self);
        rig.wait(Duration::from_millis(50));
        if rig.claim.is_some() {
            rig.claimed(Claim::Failed);
        }
    }
    rig.wait(Duration::from_millis(100));
    assert!(!rig.replica.leadership().is_self && rig.notices.contains(&Notice::Lease(Instant::ZERO)));
    rig.propose(1);
    assert_eq!(rig.ends(), [(1, Resolution::NotLeader)]);
    // Nobody has taken it meanwhile.
    rig.claimed(Claim::Held(Term(2)));
    while rig.reads.is_some() {
        rig.read();
    }
    rig.write();
    assert!(rig.replica.leadership().ready);
}

// R5.22
#[test]
fn the_lease_goes_back_once_the_server_answers_nothing_more() {
    let mut rig = Rig::leading();
    rig.input(Input::Transfer { id: CallId(1), to: None });
    assert!(matches!(rig.ends()[..], [(1, Resolution::Rejected(..))]), "there is nobody else");
    rig.input(Input::Raft(raft::Input::ChangeMember { id: CallId(2), change: MemberChange::AddLearner(OTHER) }));
    rig.write();
    rig.propose(3);
    rig.input(Input::Transfer { id: CallId(4), to: None });
    assert_eq!(rig.ends(), [(2, applied(3))]);
    rig.input(Input::Lease(io::Input::StoodDown));
    assert!(!rig.released, "an entry is on its way");
    rig.write();
    assert!(rig.released && rig.ends() == [(3, applied(4))]);
    rig.input(Input::Lease(io::Input::Released));
    rig.wait(Duration::from_secs(1));
    if rig.claim.is_some() {
        rig.overtaken();
    }
    assert_eq!(rig.ends(), [(4, applied(4))]);
    assert!(!rig.notices.contains(&Notice::Overtaken) && rig.replica.leadership().leader == Some(OTHER));
}

// A stopping server waits only a second for its successor, and then fails the calls that it holds.
#[test]
fn a_former_holder_soon_finds_a_slow_successor() {
    let mut rig = Rig::leading();
    rig.input(Input::Raft(raft::Input::ChangeMember { id: CallId(1), change: MemberChange::AddLearner(OTHER) }));
    rig.write();
    rig.input(Input::Transfer { id: CallId(2), to: None });
    rig.input(Input::Lease(io::Input::StoodDown));
    rig.input(Input::Lease(io::Input::Released));
    let released = rig.now;
    for _ in 0..3 {
        rig.claimed(Claim::Others { epoch: Term(1), replica: ME, address: String::new(), is_valid: false, expiry: 1 });
    }
    rig.overtaken();
    assert_eq!(rig.replica.leadership().leader, Some(OTHER));
    assert_eq!(rig.now.since(released), Duration::from_millis(400));
}

// R7.17
#[test]
fn a_returning_holder_takes_its_time_from_the_log() {
    let mut rig = Rig::leading();
    rig.propose(1);
    rig.write();
    rig.wait(Duration::from_secs(100));
    assert!(!rig.replica.leadership().is_self);
    // The other holder's log time lacks those 100 s, as after a restart.
    let data = Entry { time_unix_nanos: 2_000, session: None, command: lock() }.encode();
    rig.log.push(LogEntry { index: Index(rig.log.len() as u64 + 1), term: Term(2), kind: 0, data });
    let start = rig.now;
    rig.claimed(Claim::Held(Term(3)));
    while rig.reads.is_some() {
        rig.read();
    }
    rig.write();
    rig.propose(2);
    rig.write();
    let state = rig.replica.state();
    assert_eq!((state.lock_count(), state.index().0), (1, rig.log.len() as u64));
    let counted = u128::try_from(state.time_unix_nanos() - 2_000).unwrap();
    assert!(counted <= rig.now.since(start).as_nanos(), "{counted} ns");
}

#[test]
fn a_restarted_leader_finishes_the_removal_of_readable_secrets() {
    let mut first = Rig::leading();
    let open = SessionOpen { key: SessionKey(vec![7; 16]), ttl: 60_000_000_000, ..SessionOpen::default() };
    for command in [Command::SessionOpen(open), Command::SecretsConvert] {
        first.input(Input::Propose(vec![Proposal { id: CallId(1), session: None, command }]));
        first.write();
    }
    for (written, due) in [(None, 2), (first.snapshots.pop(), 1)] {
        let mut rig = Rig::new();
        rig.log = first.log.clone();
        if let Some((meta, state)) = written {
            rig.reads = None;
            rig.input(Input::Lease(io::Input::Snapshot(meta, state)));
        }
        rig.read();
        rig.claimed(Claim::Nobody);
        rig.claimed(Claim::Held(Term(2)));
        rig.read();
        let mut count = 0;
        while rig.append.is_some() || !rig.snapshots.is_empty() {
            match rig.snapshots.pop() {
                Some((meta, _)) => {
                    count += 1;
                    rig.input(Input::SnapshotWritten { index: meta.index });
                }
                None => rig.write(),
            }
        }
        assert_eq!(count, due);
    }
}

#[test]
fn a_server_that_got_the_keys_but_no_membership_succeeds_the_only_member() {
    let mut rig = Rig::new();
    let key = Command::SigningKeyAdd { key_id: "k".to_owned(), public_key: vec![0; 32], create_time: 1 };
    let members = Voters { voters: vec![OTHER.0] }.to_bytes();
    let key = Entry { time_unix_nanos: 0, session: None, command: key }.encode();
    for (index, kind, data) in [(1, MEMBERS, members), (2, 0, key)] {
        rig.log.push(LogEntry { index: Index(index), term: Term(1), kind, data });
    }
    rig.read();
    rig.claimed(Claim::Nobody);
    let later = rig.now + LeaseTimes::default().duration;
    assert!(!rig.replica.may_succeed(later));
    rig.input(Input::Lease(io::Input::KeysLoaded(vec!["k".to_owned()])));
    assert!(rig.replica.may_succeed(later));
}

#[test]
fn a_holder_renews_its_lease_while_the_end_of_a_restore_is_applied() {
    let mut rig = Rig::leading();
    for (id, command) in (1..).zip(large_restore()) {
        rig.input(Input::Propose(vec![Proposal { id: CallId(id), session: None, command }]));
        rig.write();
    }
    rig.propose(3);
    for _ in 0..20 {
        rig.claimed(Claim::Held(rig.replica.epoch));
    }
    assert!(rig.replica.leadership().ready && rig.ends().len() == 1);
    let answer = rig.applied.take().unwrap();
    rig.input(answer);
    rig.write();
    assert_eq!((rig.ends().len(), rig.replica.state().restore_under_way()), (2, None));
}
