//! Tests of the memory engine, including each kind of append failure.

use super::*;
use crate::consensus::Append;
use crate::consensus::applier::tests::limits;
use crate::wire::class::ErrorKind;
use crate::wire::entry::Command;

/// A replica, and a log that answers as it is told.
struct Rig {
    replica: MemoryReplica,
    now: Instant,
    log: Recovered,
    pending: Option<Append>,
    snapshot: Option<(SnapshotMeta, State)>,
    notices: Vec<Notice>,
}

impl Rig {
    fn start(log: Recovered) -> Rig {
        let replica = MemoryReplica::new(ReplicaId(1), &limits(), log.clone()).unwrap();
        let mut rig = Rig { replica, now: Instant::ZERO, log, pending: None, snapshot: None, notices: Vec::new() };
        rig.poll();
        rig
    }

    fn ready() -> Rig {
        let mut rig = Rig::start(Recovered::default());
        rig.write();
        assert!(rig.replica.leadership().ready);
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
                Output::Append(append) => assert!(self.pending.replace(append).is_none(), "one at a time"),
                Output::Publish { notices, .. } => self.notices.extend(notices),
                Output::WriteSnapshot(meta, state) => self.snapshot = Some((meta, State::clone(&state))),
                Output::Compact(index) => self.log.entries.retain(|entry| entry.index > index),
                other @ (Output::Apply(_) | Output::Raft(_) | Output::Lease(_)) => panic!("{other:?}"),
            }
        }
    }

    fn write(&mut self) {
        let Append { ticket, entries } = self.pending.take().unwrap();
        self.log.entries.extend(entries);
        self.input(Input::Persisted { ticket });
    }

    fn fail(&mut self, error: AppendError) {
        let ticket = self.pending.take().unwrap().ticket;
        self.input(Input::AppendFailed { ticket, error });
    }

    fn pass(&mut self) {
        self.now = self.replica.poll_timeout().unwrap();
        self.input(Input::Timeout);
    }

    fn propose(&mut self, id: u64) {
        let command = Command::SigningKeyAdd { key_id: format!("key-{id}"), public_key: vec![7; 32], create_time: 1 };
        self.input(Input::Propose(vec![Proposal { id: CallId(id), session: None, command }]));
    }

    /// Returns the proposals resolved since the last call, each with its index or the reason why it was not applied.
    fn ended(&mut self) -> Vec<(u64, Result<u64, Resolution>)> {
        let ended = self.notices.drain(..).filter_map(|notice| match notice {
            Notice::Resolved { id, resolution: Resolution::Applied { index, .. } } => Some((id.0, Ok(index.0))),
            Notice::Resolved { id, resolution } => Some((id.0, Err(resolution))),
            _ => None,
        });
        ended.collect()
    }
}

#[test]
fn replica_leads_at_once_and_resumes_from_the_end_of_the_log() {
    let mut rig = Rig::ready();
    rig.propose(1);
    rig.propose(2);
    assert_eq!(rig.ended(), [], "nothing is said before the log has promised it");
    rig.write();
    rig.write();
    assert_eq!(rig.ended(), [(1, Ok(2)), (2, Ok(3))]);
    assert_eq!(rig.replica.poll_timeout(), None, "it sleeps");
    let mut again = Rig::start(rig.log);
    assert_eq!(again.replica.state().digest(), rig.replica.state().digest());
    again.write();
    assert_eq!(again.replica.leadership().term, Term(2));
}

#[test]
fn a_refused_append_did_not_happen_and_the_next_one_takes_its_place() {
    let mut rig = Rig::ready();
    rig.propose(1);
    rig.propose(2);
    rig.fail(AppendError::Refused("no room".to_owned()));
    let refused = || Err(Resolution::Rejected(ErrorKind::Other, "no room".to_owned()));
    assert_eq!(rig.ended(), [(1, refused()), (2, refused())]);
    rig.propose(3);
    assert_eq!(rig.pending, None, "the log is left alone for a moment");
    rig.pass();
    rig.write();
    assert_eq!(rig.ended(), [(3, Ok(2))]);
}

#[test]
fn an_append_whose_end_is_unknown_is_made_again_at_the_same_place() {
    let mut rig = Rig::ready();
    rig.propose(1);
    let first = rig.pending.clone().unwrap().entries;
    rig.fail(AppendError::Unknown("connection lost".to_owned()));
    rig.propose(2);
    rig.pass();
    assert_eq!(rig.pending.as_ref().unwrap().entries[..1], first);
    rig.write();
    assert_eq!(rig.ended(), [(1, Ok(2)), (2, Ok(3))]);
}

#[test]
fn broken_log_or_repeated_unknown_appends_are_fatal() {
    let mut rig = Rig::ready();
    rig.propose(1);
    rig.fail(AppendError::Broken("input/output error".to_owned()));
    assert_eq!(rig.notices, [Notice::Fatal("input/output error".to_owned())]);
    let mut rig = Rig::ready();
    rig.propose(1);
    for _ in 0..UNKNOWN_MAX {
        rig.fail(AppendError::Unknown("connection lost".to_owned()));
        assert_eq!(rig.notices, []);
        rig.pass();
    }
    rig.fail(AppendError::Unknown("connection lost".to_owned()));
    assert_eq!((rig.notices.len(), rig.replica.poll_timeout()), (1, None));
}

#[test]
fn a_snapshot_takes_the_place_of_entries() {
    let mut rig = Rig::ready();
    for id in 1..=3 {
        rig.propose(id);
        rig.write();
    }
    let (meta, state) = rig.snapshot.take().unwrap();
    assert_eq!((meta.index, meta.term, state.index()), (Index(4), Term(1), Index(4)));
    rig.input(Input::SnapshotWritten { index: meta.index });
    let entries = rig.log.entries.split_off(4);
    let again = Rig::start(Recovered { snapshot: Some((meta, state)), entries, ..Recovered::default() });
    assert_eq!(again.replica.state().digest(), rig.replica.state().digest());
}

#[test]
fn memory_replica_refuses_a_raft_log() {
    let hard_state = HardState { term: Term(1), ..HardState::default() };
    let raft = Recovered { hard_state, ..Recovered::default() };
    assert!(MemoryReplica::new(ReplicaId(1), &limits(), raft).is_err());
}
