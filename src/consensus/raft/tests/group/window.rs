//! Tests of the bytes that a leader sends to a follower whose appends are delayed or lost.

use super::super::proposal;
use super::*;
use crate::consensus::raft::window::WINDOW_BYTES;
use crate::wire::raft::{APPEND, RaftMessage};

const ENTRY_BYTES: usize = 700_000;

/// A group, its leader's position, and the appends that are held back from one follower.
struct SlowFollower {
    group: Group,
    leader: usize,
    slow: usize,
    held: Vec<RaftMessage>,
}

impl SlowFollower {
    fn start() -> SlowFollower {
        let (group, leader) = Group::led(&Limits { max_entry_bytes: 16 << 20, ..limits() });
        SlowFollower { group, leader, slow: (leader + 1) % 3, held: Vec::new() }
    }

    fn slow_id(&self) -> ReplicaId {
        self.group.rigs[self.slow].replica.id
    }

    fn propose(&mut self, ids: std::ops::Range<u64>, bytes: usize) {
        self.group.rigs[self.leader].input(Input::Propose(ids.map(|id| proposal(id, bytes)).collect()));
    }

    /// Runs for two election timeouts, in which everything arrives but the slow follower's appends.
    fn run(&mut self) {
        let slow = self.slow_id().0;
        for step in 0..200 {
            let mut messages = Vec::new();
            for rig in &mut self.group.rigs {
                if step % 10 == 0 {
                    rig.now += limits().tick;
                    rig.input(Input::Timeout);
                }
                rig.settle();
                messages.append(&mut rig.outbox);
            }
            for message in messages {
                if message.to == slow && message.kind == APPEND {
                    self.held.push(message);
                } else {
                    self.group.rigs[message.to as usize - 1].input(Input::Raft(io::Input::Messages(vec![message])));
                }
            }
        }
    }

    fn held_bytes(&self) -> usize {
        self.held.iter().flat_map(|message| &message.entries).map(|entry| entry.data.len()).sum()
    }

    /// Delivers the held appends until the follower has caught up. Returns the total bytes of their entries.
    fn catch_up(&mut self) -> usize {
        let mut total = 0;
        for _ in 0..10 {
            total += self.held_bytes();
            self.group.rigs[self.slow].input(Input::Raft(io::Input::Messages(std::mem::take(&mut self.held))));
            self.run();
            assert!(self.held_bytes() <= WINDOW_BYTES, "{}", self.held_bytes());
        }
        assert_eq!(self.group.rigs[self.slow].state.index(), self.group.rigs[self.leader].state.index());
        total
    }
}

#[test]
fn a_slow_follower_has_one_window_in_flight_and_gets_each_entry_once() {
    let mut slow = SlowFollower::start();
    (0..15).for_each(|id| slow.propose(2 * id..2 * id + 2, ENTRY_BYTES));
    slow.run();
    assert!((WINDOW_BYTES / 2..=WINDOW_BYTES).contains(&slow.held_bytes()), "{}", slow.held_bytes());
    assert_eq!(slow.catch_up() / ENTRY_BYTES, 30);
}

#[test]
fn a_window_of_lost_appends_is_sent_again() {
    let mut slow = SlowFollower::start();
    slow.propose(0..15, ENTRY_BYTES);
    slow.run();
    slow.held.clear();
    assert_eq!(slow.catch_up() / ENTRY_BYTES, 15);
}

#[test]
fn an_entry_larger_than_the_window_goes_alone() {
    let mut slow = SlowFollower::start();
    slow.propose(0..1, WINDOW_BYTES + ENTRY_BYTES);
    slow.propose(1..2, ENTRY_BYTES);
    slow.run();
    assert_eq!(slow.held.iter().map(|message| message.entries.len()).sum::<usize>(), 1);
    slow.catch_up();
}

#[test]
fn a_probe_does_not_repeat_a_large_entry() {
    for cause in [io::Input::Unreachable, io::Input::LinkChanged] {
        let mut slow = SlowFollower::start();
        let input = Input::Raft(cause(slow.slow_id()));
        slow.group.rigs[slow.leader].input(input);
        slow.propose(0..1, ENTRY_BYTES);
        slow.run();
        assert_eq!(slow.catch_up() / ENTRY_BYTES, 1);
    }
}

#[test]
fn links_know_the_kind_of_an_append() {
    assert_eq!(APPEND, raft::eraftpb::MessageType::MsgAppend as u8);
}
