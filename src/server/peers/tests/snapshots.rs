//! Tests of snapshot transfers with broken links, restarted receivers and senders that lose leadership.

use std::time::Duration;

use super::World;
use crate::base::rng::Rng;
use crate::consensus::Replica;
use crate::server::tests::rig::registration;
use crate::wire::entry::Command;

/// Returns a cluster whose leader has sent four chunks of a snapshot to a fourth server that joins.
fn joining() -> (World, usize) {
    let mut world = World::new(4, 3);
    let leader = world.elect(3, 20, Duration::from_secs(5));
    fill(&mut world, leader);
    world.join(leader, 3, 20);
    world.until_chunks(4);
    (world, leader)
}

fn fill(world: &mut World, leader: usize) {
    // Texts that no compression makes shorter than half.
    let mut rng = Rng::from_seed(3);
    for number in 0..120 {
        let ballast: String = (0..3_000).map(|_| format!("{:016x}", rng.next_u64())).collect();
        let node = registration(number, &ballast).node.raw;
        world.propose(leader, Command::NodeRegister { node });
        world.run(Duration::from_millis(20));
    }
    assert_eq!(world.server(leader).current_state.load().node_count(), 120);
}

impl World {
    fn until_chunks(&mut self, count: usize) {
        self.chunks.clear();
        for _ in 0..200_000 {
            if self.chunks.len() >= count {
                return;
            }
            self.run(Duration::from_micros(500));
        }
        panic!("{} chunks of {count}", self.chunks.len());
    }
}

#[test]
fn a_snapshot_goes_on_where_a_lost_link_left_off() {
    let (mut world, leader) = joining();
    let sent = world.chunks.iter().map(|(_, number)| *number).max().unwrap();
    world.end_conns(3);
    world.run(Duration::from_secs(10));
    let again = world.chunks[4..].iter().map(|(_, number)| *number).min().unwrap();
    assert!(again > 0 && again <= sent + 1, "from {again} after {sent}: {:?}", world.chunks);
    assert_eq!(world.server(3).current_state.load().digest(), world.server(leader).current_state.load().digest());
    let begun = world.hosts[3].lines.iter().filter(|line| line.contains("receiving a snapshot")).count();
    assert_eq!(begun, 1, "{:#?}", world.hosts[3].lines);
}

#[test]
fn restarted_receiver_gets_the_snapshot_from_its_first_chunk() {
    let (mut world, leader) = joining();
    world.kill(3);
    world.run(Duration::from_millis(500));
    world.join(leader, 3, 20);
    let from = world.chunks.len();
    world.run(Duration::from_secs(15));
    assert_eq!(world.chunks[from..].iter().map(|(_, number)| *number).min(), Some(0), "{:?}", world.chunks);
    assert_eq!(world.server(3).current_state.load().digest(), world.server(leader).current_state.load().digest());
}

#[test]
fn next_leader_sends_the_snapshot_after_an_interrupted_transfer() {
    let (mut world, leader) = joining();
    let next = (leader + 1) % 3;
    let id = world.hosts[next].settings.server_id.clone();
    world.ask(leader, "PUT", &format!("/v1/operator/raft/transfer-leadership?id={id}"));
    world.run(Duration::from_secs(15));
    assert_eq!(world.leader(), Some(next), "{:#?}", world.hosts[leader].lines);
    assert!(world.server(leader).peers.transfers.is_idle(), "{:#?}", world.hosts[leader].lines);
    assert!(world.chunks.iter().any(|(from, _)| *from == next), "{:?}", world.chunks);
    assert_eq!(world.server(3).current_state.load().digest(), world.server(next).current_state.load().digest());
}

#[test]
fn transfer_to_an_unreachable_receiver_is_dropped_and_retried() {
    let (mut world, leader) = joining();
    world.cut(3);
    world.run(Duration::from_secs(40));
    assert!(world.server(leader).peers.transfers.is_idle(), "{:#?}", world.hosts[leader].lines);
    world.cut.clear();
    world.run(Duration::from_secs(15));
    assert_eq!(world.server(3).current_state.load().digest(), world.server(leader).current_state.load().digest());
}

// R8.23: raft's messages get through beside a snapshot, also where its receiver is needed for the majority
#[test]
fn a_snapshot_on_a_slow_link_causes_no_election() {
    let mut world = World::new(3, 3);
    let leader = world.elect(3, 20, Duration::from_secs(5));
    let (slow, dead) = ((leader + 1) % 3, (leader + 2) % 3);
    world.kill(slow);
    fill(&mut world, leader);
    world.slow = Some((slow, 3_000_000));
    world.start(slow, 20);
    world.until_chunks(1);
    world.kill(dead);
    let term = world.hosts[leader].replica.as_ref().unwrap().leadership().term;
    for step in 0..100 {
        world.run(Duration::from_millis(100));
        let replica = world.hosts[leader].replica.as_ref().unwrap();
        let leads = (replica.leadership().term, replica.leadership().is_self);
        assert_eq!(leads, (term, true), "{step} {:?} {:#?}", world.chunks, world.hosts[slow].lines);
        assert!(world.server(leader).ctx.is_leader);
    }
    assert!(world.logged(slow, "receiving a snapshot"), "{:#?}", world.hosts[slow].lines);
    assert_eq!(world.server(slow).current_state.load().digest(), world.server(leader).current_state.load().digest());
}

// A leader that comes back in a later term goes on with the same snapshot. Nobody else can lead, so its place stays.
#[test]
fn a_leader_that_comes_back_goes_on_with_its_snapshot() {
    let mut world = World::new(3, 3);
    let leader = world.elect(3, 20, Duration::from_secs(5));
    let (late, dead) = ((leader + 1) % 3, (leader + 2) % 3);
    world.kill(late);
    fill(&mut world, leader);
    world.start(late, 20);
    world.until_chunks(2);
    world.kill(dead);
    world.kill(leader);
    world.start(leader, 20);
    world.run(Duration::from_secs(40));
    assert_eq!(world.leader(), Some(leader), "{:#?}", world.hosts[late].lines);
    assert_eq!(world.server(late).current_state.load().digest(), world.server(leader).current_state.load().digest());
    let offers = world.hosts[leader].lines.iter().filter(|line| line.contains("sending a snapshot")).count();
    assert!(offers <= 4, "{offers}");
}
