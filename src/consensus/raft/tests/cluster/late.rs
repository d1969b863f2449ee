//! Messages that come so late that another leads.

use std::time::Duration;

use super::{Packet, World, cluster_limits, id};
use crate::base::id::CallId;
use crate::consensus::raft::io;
use crate::consensus::{Input, Replica, Resolution};

/// MsgTimeoutNow, as raft's messages are numbered.
const TIMEOUT_NOW: u8 = 14;

// The lease (Raft dissertation 6.4.1) against the right to campaign that a hand-over gives away (3.10)
#[test]
fn late_timeout_now_message_does_not_break_the_lease() {
    for seed in 0..20 {
        let (mut world, leader) = World::led(seed, cluster_limits());
        world.run(Duration::from_millis(500));
        let term = world.rig(leader).replica.leadership().term;
        let to = leader % 3 + 1;
        world.input(leader, Input::Transfer { id: CallId(1_000_001), to: Some(id(to)) });
        let mut late = Vec::new();
        for _ in 0..4 {
            let is_timeout_now =
                |packet: &Packet| matches!(packet, Packet::Message(message) if message.kind == TIMEOUT_NOW);
            late.extend(world.queue.extract_if(.., |_, packet| is_timeout_now(packet)).map(|(_, packet)| packet));
            world.step();
        }
        assert_eq!(late.len(), 1, "it was told once");
        // The target receives nothing else either; the others elect one of them.
        world.cut = vec![to];
        world.run(Duration::from_secs(4));
        assert!(matches!(world.other_ends[&1_000_001], Resolution::Rejected(..)), "{:?}", world.other_ends);
        let next = world.elect();
        let new_term = world.rig(next).replica.leadership().term;
        assert!(new_term > term, "whoever gave the right away leads no more in that term");
        world.run(Duration::from_secs(1));
        assert!(world.leases[&next] > world.now);
        world.cut.clear();
        for packet in late {
            let Packet::Message(message) = packet else { continue };
            world.input(to, Input::Raft(io::Input::Messages(vec![message])));
        }
        // `World` checks each reported lease for an overlap with another.
        for _ in 0..200 {
            world.step();
            assert!(world.leases[&next] > world.now, "seed {seed}: the lease of {next} is over at {}", world.now);
        }
        assert_eq!(world.rig(next).replica.leadership().term, new_term, "seed {seed}");
        world.settle_and_check();
    }
}

/// MsgReadIndexResp, as raft's messages are numbered.
const READ_INDEX_RESP: u8 = 16;

#[test]
fn a_read_that_a_late_answer_confirms_leaves_no_deadline_due() {
    let mut world = World::new(1, 3, cluster_limits());
    let follower = world.elect() % 3 + 1;
    world.run(Duration::from_millis(500));
    world.input(follower, Input::ReadIndex { id: CallId(1) });
    // Hold back the answers to the request and to its first retry.
    let mut answers = Vec::new();
    for _ in 0..1000 {
        let is_answer = |packet: &Packet| matches!(packet, Packet::Message(message) if message.kind == READ_INDEX_RESP);
        answers.extend(world.queue.extract_if(.., |_, packet| is_answer(packet)).map(|(_, packet)| packet));
        if answers.len() >= 2 {
            break;
        }
        world.step();
    }
    let Ok([Packet::Message(first), _]) = <[Packet; 2]>::try_from(answers) else { panic!("no retry") };
    world.input(follower, Input::Raft(io::Input::Messages(vec![first])));
    world.run(Duration::from_secs(1));
    assert_eq!(world.reads.get(&1), Some(&true));
    assert!(world.rig(follower).replica.poll_timeout().is_none_or(|at| at > world.now));
}
