//! Tests of a replica whose database is replaced, loses entries or refuses writes, and of its linearizable reads.

use super::*;
use crate::consensus::lease::history::{DatabaseStatus, Fault, Memory};
use crate::wire::entry::server::{ServerRecord, recorded_build};
use crate::wire::raft::Timeline;

const REFRESH: Duration = Duration::from_secs(1);

fn others(is_valid: bool) -> Claim {
    Claim::Others { epoch: Term(1), replica: OTHER, address: "10.0.0.8:4647".to_owned(), is_valid, expiry: 1 }
}

impl Rig {
    /// Returns a starting replica, and a log with these members and commands.
    fn with_log(memory: Memory, members: &[ReplicaId], commands: Vec<Command>) -> Rig {
        let mut rig = Rig::new();
        rig.lease_input(io::Input::Recalled(memory));
        let data = Voters { voters: members.iter().map(|member| member.0).collect() }.to_bytes();
        rig.log.push(LogEntry { index: Index(1), term: Term(1), kind: MEMBERS, data });
        for (index, command) in (2..).zip(commands) {
            let data = Entry { time_unix_nanos: 1, session: None, command }.encode();
            rig.log.push(LogEntry { index: Index(index), term: Term(1), kind: 0, data });
        }
        rig
    }

    fn lease_input(&mut self, input: io::Input) {
        self.input(Input::Lease(input));
    }

    fn survey(&mut self, system: u64, number: u64, floor: u64) {
        self.lease_input(io::Input::Surveyed { timeline: Some(Timeline { system, number }), floor });
    }

    fn win(&mut self, epoch: u64) {
        self.claimed(Claim::Held(Term(epoch)));
        while self.reads.is_some() {
            self.read();
        }
        self.write();
        assert!(self.replica.leadership().ready);
    }

    /// Answers the next claim and any read. Returns whether the replica wanted the lease.
    fn wants_lease(&mut self, claim: Claim) -> bool {
        while self.claim.is_none() {
            self.wait(Duration::from_millis(50));
        }
        let takes = self.claim == Some(true);
        self.claimed(claim);
        if self.reads.is_some() {
            self.read();
        }
        takes
    }

    fn status(&self) -> DatabaseStatus {
        let last = self.notices.iter().rev().find_map(|notice| match notice {
            Notice::DatabaseStatus(status) => Some(*status),
            _ => None,
        });
        last.unwrap_or_default()
    }

    fn answers(&mut self) -> Vec<(u64, bool)> {
        let answers = std::mem::take(&mut self.notices).into_iter().filter_map(|notice| match notice {
            Notice::ReadReady { id, ok } => Some((id.0, ok)),
            _ => None,
        });
        answers.collect()
    }
}

#[test]
fn a_follower_reports_no_leader_until_it_has_read_the_log() {
    let mut rig = Rig::with_log(Memory::default(), &[ME, OTHER], Vec::new());
    rig.claimed(others(true));
    assert!(rig.replica.leadership().leader.is_none() && !rig.status().is_readable);
    rig.read();
    assert!(rig.replica.leadership().leader == Some(OTHER) && rig.status().is_readable);
}

#[test]
fn a_holder_stops_at_a_newer_timeline_of_the_same_system_only() {
    let mut rig = Rig::leading();
    rig.survey(5, 1, 0);
    rig.lease_input(io::Input::PeerTimeline(Timeline { system: 6, number: 9 }));
    assert!(rig.replica.leadership().ready);
    rig.lease_input(io::Input::PeerTimeline(Timeline { system: 5, number: 2 }));
    // The answer to a claim that was under way.
    rig.survey(5, 1, 0);
    rig.claimed(Claim::Held(Term(1)));
    let status = rig.status();
    assert!(!rig.replica.leadership().is_self && !status.is_readable && status.fault == Some(Fault::OldTimeline));
    // A dump starts the timelines again.
    rig.survey(6, 1, 0);
    rig.win(2);
    assert!(rig.status().is_readable);
}

#[test]
fn a_replica_that_finds_its_entry_lost_reports_the_index_and_ends() {
    let mut rig = Rig::leading();
    rig.propose(1);
    rig.write();
    assert_eq!(rig.remembered, 3);
    rig.claimed(Claim::Replaced);
    assert!(!rig.replica.leadership().is_self && !rig.status().is_readable && !rig.released);
    rig.lease_input(io::Input::StoodDown);
    assert_eq!((rig.released, rig.lost), (true, 3));
    rig.lease_input(io::Input::Released);
    assert!(matches!(rig.notices.last(), Some(Notice::Fatal(why)) if why.contains("lost entry 3")));
}

#[test]
fn a_new_holder_continues_above_the_index_that_it_remembers() {
    // The record of a member that has not returned since an upgrade holds nothing back.
    let build = recorded_build("0.1.0", 44, 0);
    let record = ServerRecord { id: "other".to_owned(), replica: OTHER.0, build, ..Default::default() };
    let memory = Memory { index: 39, ..Memory::default() };
    let mut rig = Rig::with_log(memory, &[ME, OTHER], vec![Command::ServerUpsert(record)]);
    rig.read();
    rig.claimed(others(false));
    assert_eq!(rig.lost, 39, "reported before the lease is taken");
    rig.win(2);
    let state = rig.replica.state();
    assert!(state.api_index().0 > 39 && state.index().0 < 39);
}

#[test]
fn a_holder_raises_the_index_to_a_new_floor_once() {
    let mut rig = Rig::leading();
    rig.survey(5, 1, 1_000);
    rig.survey(5, 1, 1_000);
    rig.write();
    assert_eq!((rig.replica.state().api_index(), rig.append.is_none()), (Index(1_001), true));
}

#[test]
fn a_holder_that_cannot_write_releases_the_lease_until_a_probe_passes() {
    for error in [AppendError::Unsent, AppendError::Refused, AppendError::Unknown] {
        let error = || error("too many connections".to_owned());
        let mut rig = Rig::leading();
        rig.propose(1);
        for _ in 0..40 {
            if rig.append.is_some() {
                rig.fail(error());
            }
            if !rig.replica.leadership().is_self {
                break;
            }
            if rig.claim.is_some() {
                rig.claimed(Claim::Held(Term(1)));
            }
            rig.wait(REFRESH / 4);
        }
        rig.lease_input(io::Input::StoodDown);
        assert!(rig.released && rig.status().cannot_write, "{}", error());
        assert!(rig.notices.iter().any(|one| matches!(one, Notice::Warning(text) if text.contains("too many"))));
        rig.lease_input(io::Input::Released);
        rig.claim.take().inspect(|_| rig.lease_input(io::Input::Claimed { began: rig.now, claim: Claim::Failed }));
        for _ in 0..60 {
            assert!(!rig.wants_lease(Claim::Nobody), "{}", error());
            if rig.append.is_some() {
                rig.fail(error());
            }
        }
        let recovers = (0..20).any(|_| {
            if rig.append.is_some() {
                rig.fail(AppendError::Fenced);
            }
            rig.wants_lease(Claim::Nobody)
        });
        assert!(recovers && !rig.status().cannot_write, "{}", error());
    }
}

#[test]
fn a_holder_keeps_the_lease_while_the_whole_database_is_away() {
    let mut rig = Rig::leading();
    rig.propose(1);
    for _ in 0..28 {
        rig.fail(AppendError::Unsent("connection refused".to_owned()));
        if rig.claim.is_some() {
            rig.claimed(Claim::Failed);
        }
        rig.wait(REFRESH / 4);
    }
    assert!(rig.replica.leadership().ready && !rig.status().cannot_write);
}

#[test]
fn only_a_server_with_a_key_and_the_secret_succeeds_the_members() {
    let key = Command::SigningKeyAdd { key_id: "key".to_owned(), public_key: vec![0; 32], create_time: 1 };
    let both = [OTHER, ReplicaId(9)];
    for (key_id, has_secret, members, is_removed, succeeds) in [
        ("key", true, &both[..], false, true),
        ("another", true, &both, false, false),
        ("key", false, &both, false, false),
        ("key", false, &[OTHER], false, true),
        ("key", true, &both, true, false),
    ] {
        let memory = Memory { key_ids: vec![key_id.to_owned()], has_secret, ..Memory::default() };
        let mut rig = Rig::with_log(memory, members, vec![key.clone()]);
        if is_removed {
            rig.lease_input(io::Input::Removed);
        }
        assert!(!(0..15).any(|_| rig.wants_lease(others(true))), "a member leads");
        assert!(!(0..8).any(|_| rig.wants_lease(others(false))), "members go first");
        assert_eq!((0..8).any(|_| rig.wants_lease(others(false))), succeeds, "{key_id} {has_secret} {members:?}");
        if succeeds {
            rig.win(2);
            assert_eq!(rig.replica.members.len(), members.len() + 1);
        }
    }
}

#[test]
fn a_read_at_the_holder_waits_for_an_append_that_a_follower_may_have_read() {
    let mut rig = Rig::leading();
    rig.input(Input::ReadIndex { id: CallId(1) });
    assert_eq!(rig.answers(), [(1, true)]);
    rig.propose(2);
    rig.input(Input::ReadIndex { id: CallId(3) });
    rig.fail(AppendError::Unknown("the connection ended".to_owned()));
    rig.wait(REFRESH / 4);
    assert_eq!(rig.answers(), []);
    // A later append does not hold the read back.
    rig.propose(4);
    rig.write();
    assert_eq!(rig.answers(), [(3, true)]);
    rig.input(Input::ReadIndex { id: CallId(5) });
    rig.wait(REFRESH * 10);
    assert_eq!(rig.answers(), [(5, false)]);
}

#[test]
fn every_read_at_a_follower_is_answered() {
    let mut rig = Rig::new();
    (0..5_000).for_each(|id| rig.input(Input::ReadIndex { id: CallId(id) }));
    while rig.reads.is_some() {
        rig.read();
    }
    assert_eq!(rig.answers().len(), 5_000);
}

#[test]
fn a_new_server_follows_a_holder_only_once_it_has_seen_a_renewal() {
    let held_until =
        |expiry| Claim::Others { epoch: Term(1), replica: OTHER, address: "a:1".into(), is_valid: true, expiry };
    let mut rig = Rig::with_log(Memory::default(), &[OTHER], Vec::new());
    rig.read();
    for _ in 0..25 {
        rig.claimed(held_until(1));
        assert_eq!((rig.replica.leadership().leader, &*rig.replica.leadership().address), (None, ""));
    }
    let is_warning = |notice: &&Notice| matches!(notice, Notice::Warning(text) if text.contains("clock was set back"));
    assert_eq!(rig.notices.iter().filter(is_warning).count(), 1);
    rig.claimed(others(false));
    assert_eq!(rig.replica.leadership().address, "");
    rig.claimed(held_until(2));
    rig.claimed(held_until(3));
    assert_eq!(rig.replica.leadership().leader, Some(OTHER));
}
