//! Several replicas over messages handed from one to another: the rules that a group of one never needs.

mod catch_up;
mod spare_followers;
mod window;

use std::time::Duration;

use super::{Disk, Rig, applied, limits};
use crate::base::id::{CallId, ReplicaId};
use crate::consensus::applier::tests::{large_restore, lock};
use crate::consensus::raft::io;
use crate::consensus::{Input, Limits, Notice, Proposal, Replica, Resolution};
use crate::wire::entry::Command;
use crate::wire::entry::server::ServerRecord;

struct Group {
    rigs: Vec<Rig>,
    /// Replicas that are cut off in both directions.
    cut: Vec<u64>,
    /// Whether the next leader gets a proposal before it has applied its log.
    proposes_when_elected: bool,
}

impl Group {
    fn start(limits: &Limits) -> Group {
        let voters: Vec<ReplicaId> = (1..=3).map(ReplicaId).collect();
        let rigs = (1..=3).map(|id| Rig::start(id, limits.clone(), Disk::default(), Some(voters.clone()))).collect();
        Group { rigs, cut: Vec::new(), proposes_when_elected: false }
    }

    /// Returns a group that has elected a leader, and the leader's position.
    fn led(limits: &Limits) -> (Group, usize) {
        let mut group = Group::start(limits);
        let leader = group.elect(&[1, 2, 3]);
        (group, leader)
    }

    fn deliver(&mut self) {
        loop {
            let mut messages = Vec::new();
            for rig in &mut self.rigs {
                rig.settle();
                let leadership = rig.replica.leadership();
                if leadership.is_self && !leadership.ready && std::mem::take(&mut self.proposes_when_elected) {
                    rig.propose([2]);
                    rig.settle();
                }
                messages.append(&mut rig.outbox);
            }
            messages.retain(|message| !self.cut.contains(&message.from) && !self.cut.contains(&message.to));
            if messages.is_empty() {
                return;
            }
            for message in messages {
                let rig = self.rigs.iter_mut().find(|rig| rig.replica.id.0 == message.to).unwrap();
                rig.input(Input::Raft(io::Input::Messages(vec![message])));
            }
        }
    }

    fn tick(&mut self) {
        for rig in &mut self.rigs {
            rig.now += limits().tick;
            rig.input(Input::Timeout);
        }
        self.deliver();
    }

    fn run(&mut self, ticks: usize) {
        (0..ticks).for_each(|_| self.tick());
    }

    fn leader(&self, among: &[u64]) -> Option<usize> {
        let ready = |rig: &Rig| rig.replica.leadership().ready && among.contains(&rig.replica.id.0);
        self.rigs.iter().position(ready)
    }

    fn elect(&mut self, among: &[u64]) -> usize {
        for _ in 0..200 {
            self.tick();
            if let Some(leader) = self.leader(among) {
                return leader;
            }
        }
        panic!("nobody was elected");
    }

    /// Transfers leadership between two replicas, given by position.
    fn transfer(&mut self, from: usize, to: usize) {
        let id = self.rigs[to].replica.id;
        self.rigs[from].input(Input::Transfer { id: CallId(99), to: Some(id) });
        assert_eq!(self.elect(&[id.0]), to);
    }

    /// Commits a command at the leader, and returns its log time.
    fn write(&mut self, leader: usize, command: Command) -> i64 {
        let before = self.rigs[leader].state.index();
        self.rigs[leader].input(Input::Propose(vec![Proposal { id: CallId(1), session: None, command }]));
        self.run(3);
        assert!(self.rigs[leader].state.index() > before);
        self.rigs[leader].state.time_unix_nanos()
    }
}

fn others(of: u64) -> Vec<u64> {
    (1..=3).filter(|id| *id != of).collect()
}

#[test]
fn three_replicas_agree_deterministically() {
    let run = || {
        let mut group = Group::start(&limits());
        assert!(group.rigs[0].replica.poll_timeout().is_some(), "a group of several ticks");
        let leader = group.elect(&[1, 2, 3]);
        group.rigs[leader].propose(1..=5);
        group.deliver();
        let first = group.rigs[leader].resolved();
        assert_eq!(first, (1..=5).map(|id| (id, applied(id + 4))).collect::<Vec<_>>());
        group.run(3);
        let digests: Vec<_> = group.rigs.iter().map(|rig| rig.state.digest()).collect();
        assert!(digests.iter().all(|digest| *digest == digests[0]));
        (leader, group.rigs[leader].now, group.rigs[leader].replica.leadership().clone())
    };
    let first = run();
    assert!((0..10).all(|_| run() == first));
}

#[test]
fn all_replicas_learn_the_leaders_address() {
    let (mut group, leader) = Group::led(&limits());
    assert!(group.rigs.iter().all(|rig| rig.replica.leadership().address.is_empty()));
    let rpc_addr = "10.0.0.1:4647".to_owned();
    let replica = group.rigs[leader].replica.id.0;
    let record = ServerRecord { id: "one".to_owned(), replica, rpc_addr, ..ServerRecord::default() };
    let command = Command::ServerUpsert(record);
    group.rigs[leader].input(Input::Propose(vec![Proposal { id: CallId(1), session: None, command }]));
    group.deliver();
    group.run(3);
    assert!(group.rigs.iter().all(|rig| rig.replica.leadership().address == "10.0.0.1:4647"));
}

// A timeout clears the deadline that caused it, even if it is late. Otherwise the thread would spin.
#[test]
fn a_read_whose_time_is_over_leaves_no_deadline() {
    let (mut group, leader) = Group::led(&limits());
    let rig = &mut group.rigs[(leader + 1) % 3];
    // Nobody answers.
    rig.input(Input::ReadIndex { id: CallId(7) });
    for _ in 0..100 {
        let due = rig.replica.poll_timeout().unwrap();
        rig.now = rig.now.max(due + Duration::from_millis(7));
        rig.input(Input::Timeout);
        rig.settle();
        assert!(rig.replica.poll_timeout().is_some_and(|next| next > rig.now), "at {}", rig.now);
    }
    assert!(rig.notices.contains(&Notice::ReadReady { id: CallId(7), ok: false }));
}

#[test]
fn a_read_is_confirmed_by_an_answer_that_comes_after_the_retry() {
    let (mut group, leader) = Group::led(&limits());
    let follower = (leader + 1) % 3;
    let rig = &mut group.rigs[follower];
    rig.input(Input::ReadIndex { id: CallId(7) });
    rig.settle();
    let first = std::mem::take(&mut rig.outbox);
    rig.now += limits().tick * 3;
    rig.input(Input::Timeout);
    rig.settle();
    assert!(!rig.outbox.is_empty(), "the request is repeated");
    rig.outbox = first;
    group.deliver();
    assert!(group.rigs[follower].notices.contains(&Notice::ReadReady { id: CallId(7), ok: true }));
}

// R2.18, R2.19
#[test]
fn a_deposed_leaders_proposals_are_settled_by_their_index() {
    let (mut group, old) = Group::led(&limits());
    let old_id = group.rigs[old].replica.id.0;
    group.cut = vec![old_id];
    group.rigs[old].propose([1]);
    group.deliver();
    let new = group.elect(&others(old_id));
    group.rigs[new].propose([2]);
    group.deliver();
    group.cut.clear();
    group.run(5);
    assert_eq!(group.rigs[old].resolved(), [(1, Resolution::NotLeader)], "another entry stands at its index");
    assert!(matches!(group.rigs[new].resolved()[..], [(2, Resolution::Applied { .. })]));
    group.rigs[old].propose([3]);
    assert_eq!(group.rigs[old].resolved(), [(3, Resolution::NotLeader)]);
    let leads = group.rigs[old].replica.leadership();
    assert_eq!(leads.leader, Some(group.rigs[new].replica.id), "with a hint");
}

// R2.18
#[test]
fn a_proposal_that_outlived_its_leadership_succeeded() {
    let (mut group, old) = Group::led(&limits());
    let old_id = group.rigs[old].replica.id.0;
    // The followers get the entry, and their answers do not come back.
    group.rigs[old].propose([1]);
    group.rigs[old].settle();
    let messages = std::mem::take(&mut group.rigs[old].outbox);
    for message in messages {
        let rig = group.rigs.iter_mut().find(|rig| rig.replica.id.0 == message.to).unwrap();
        rig.input(Input::Raft(io::Input::Messages(vec![message])));
    }
    group.cut = vec![old_id];
    group.deliver();
    group.elect(&others(old_id));
    group.cut.clear();
    group.run(5);
    assert!(!group.rigs[old].replica.leadership().is_self);
    assert!(matches!(group.rigs[old].resolved()[..], [(1, Resolution::Applied { .. })]));
}

// R2.14, R2.18
#[test]
fn unresolved_proposal_becomes_unknown_after_a_bounded_wait() {
    let (mut group, old) = Group::led(&limits());
    group.cut = vec![group.rigs[old].replica.id.0];
    group.rigs[old].propose([1]);
    let mut ticks = 0;
    let ended = loop {
        group.tick();
        ticks += 1;
        let ended = group.rigs[old].resolved();
        if !ended.is_empty() {
            break ended;
        }
        assert!(ticks < 200);
    };
    assert_eq!(ended, [(1, Resolution::Unknown)]);
    assert!(ticks > 100, "after it stepped down and waited, not at once: {ticks}");
}

const SECOND_NANOS: i64 = 1_000_000_000;
const HOUR_NANOS: i64 = 3600 * SECOND_NANOS;

// R7.17
#[test]
fn a_returning_leader_takes_its_time_from_the_log() {
    let (mut group, old) = Group::led(&limits());
    let old_id = group.rigs[old].replica.id.0;
    // An entry that is never committed takes the first leader's clock an hour ahead.
    group.cut = vec![old_id];
    group.rigs[old].wall += HOUR_NANOS;
    group.rigs[old].propose([1]);
    let new = group.elect(&others(old_id));
    group.cut.clear();
    let (start, locked) = (group.rigs[new].now, group.write(new, lock()));
    group.transfer(new, old);
    let passed = group.rigs[old].now.since(start);
    let counted = group.write(old, Command::Noop) - locked;
    assert!(u128::try_from(counted).unwrap() <= passed.as_nanos(), "{counted} ns in {passed:?}");
}

// R7.17
#[test]
fn a_new_leader_ignores_its_wall_clock_until_it_has_applied_its_log() {
    let (mut group, old) = Group::led(&limits());
    let wall = group.rigs[old].wall;
    // The followers store the acquisition, and do not learn that it is committed.
    group.rigs[old].input(Input::Propose(vec![Proposal { id: CallId(1), session: None, command: lock() }]));
    group.rigs[old].settle();
    for message in std::mem::take(&mut group.rigs[old].outbox) {
        group.rigs[usize::try_from(message.to).unwrap() - 1].input(Input::Raft(io::Input::Messages(vec![message])));
    }
    group.cut = vec![group.rigs[old].replica.id.0];
    group.rigs.iter_mut().for_each(|rig| rig.wall += HOUR_NANOS);
    group.proposes_when_elected = true;
    let new = group.elect(&others(group.cut[0]));
    let state = &group.rigs[new].state;
    assert_eq!(state.lock_count(), 1);
    assert!(state.time_unix_nanos() - wall < 60 * SECOND_NANOS, "{} ns", state.time_unix_nanos() - wall);
    assert!(matches!(group.rigs[new].resolved()[..], [(2, Resolution::Applied { .. })]));
}

// R8.3
#[test]
fn log_time_advances_under_a_succession_of_idle_leaders() {
    let (mut group, mut leader) = Group::led(&limits());
    let (start, locked) = (group.rigs[leader].now, group.write(leader, lock()));
    for _ in 0..4 {
        group.run(50);
        group.transfer(leader, (leader + 1) % 3);
        leader = (leader + 1) % 3;
        let passed = group.rigs[leader].now.since(start).as_nanos();
        let counted = u128::try_from(group.write(leader, Command::Noop) - locked).unwrap();
        assert!((passed * 9 / 10..=passed).contains(&counted), "{counted} of {passed} ns");
    }
}

#[test]
fn followers_erase_their_secrets_also_if_a_snapshot_skips_the_conversion() {
    let (mut group, leader) = Group::led(&Limits { snapshot_entries: 2, ..limits() });
    let absent = (leader + 1) % 3;
    group.write(leader, Command::OneTimeTokenTake { secret_id: "secret".to_owned() });
    group.cut = vec![group.rigs[absent].replica.id.0];
    // The log is kept for a follower that was heard a moment ago.
    group.run(20);
    for command in [Command::SecretsConvert, Command::Noop, Command::Noop, Command::Noop] {
        group.write(leader, command);
    }
    group.rigs.iter_mut().for_each(|rig| while rig.snapshot() {});
    assert_eq!(group.rigs[absent].purge_steps, ["mark"]);
    group.cut.clear();
    group.run(40);
    let sent = group.rigs[leader].notices.drain(..).find_map(|notice| match notice {
        Notice::Raft(io::Notice::SendSnapshot { message, state }) => {
            Some(io::Input::SnapshotReceived { message, state })
        }
        _ => None,
    });
    group.rigs[absent].input(sent.unwrap().into());
    group.deliver();
    assert!(group.rigs.iter().all(|rig| rig.purge_steps == ["mark", "erase"]));
}

#[test]
fn a_leader_stays_while_the_end_of_a_restore_is_applied() {
    let (mut group, leader) = Group::led(&limits());
    let [begin, end] = large_restore();
    group.write(leader, begin);
    let (index, leadership) = (group.rigs[leader].state.index().0, group.rigs[leader].replica.leadership().clone());
    group.rigs[leader].input(Input::Propose(vec![Proposal { id: CallId(2), session: None, command: end }]));
    group.rigs[leader].propose([3]);
    group.run(50);
    assert_eq!(group.rigs.iter().filter(|rig| rig.pending_apply.is_some()).count(), 1, "no follower is ahead");
    for nth in 0..3 {
        let rig = &mut group.rigs[(leader + nth) % 3];
        assert_eq!(rig.state.index().0, index);
        let answer = rig.pending_apply.take().unwrap();
        rig.input(answer);
        assert_eq!((rig.state.index().0, rig.state.restore_under_way()), (index + 2, None));
        group.run(50);
    }
    assert_eq!(*group.rigs[leader].replica.leadership(), leadership);
    assert_eq!(group.rigs[leader].resolved().len(), 3);
}

#[test]
fn entries_behind_a_slow_sync_wait_for_a_limited_time_if_the_disk_has_filled() {
    for is_freed in [true, false] {
        let (mut group, leader) = Group::led(&limits());
        let rig = &mut group.rigs[leader];
        rig.propose([0]);
        rig.propose(1..=60);
        super::space::has_free(rig, 100);
        group.deliver();
        assert_eq!(group.rigs[leader].resolved().len(), 1);
        if is_freed {
            super::space::has_free(&mut group.rigs[leader], 1 << 30);
            group.deliver();
            assert_eq!(group.rigs[leader].resolved().len(), 60);
        } else {
            assert_ne!(group.elect(&others(group.rigs[leader].replica.id.0)), leader);
        }
    }
}
