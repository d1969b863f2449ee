//! Tests that three servers bootstrap a cluster, elect a leader, and survive the loss of one.

use std::time::Duration;

use super::{World, cluster};
use crate::base::id::CallId;
use crate::consensus::{self, raft};
use crate::server::io::{ClusterFile, Input};

#[test]
fn three_servers_bootstrap_elect_and_share_a_key() {
    let (world, leader) = cluster();
    let address = &world.hosts[leader].settings.advertise_rpc;
    for n in 0..3 {
        let server = world.server(n);
        assert_eq!(*server.ctx.leader_rpc_addr, **address, "server {n}");
        assert_eq!(server.ctx.servers.iter().filter(|entry| entry.voter).count(), 3, "server {n}");
        assert!(server.current_state.load().signing_keys().len() == 1, "server {n}");
        let key = server.ctx.signer.as_ref().map(|signer| signer.key_id().to_owned());
        assert_eq!(key.as_deref(), Some(&*server.current_state.load().signing_keys()[0].key_id), "server {n}");
        assert_eq!(server.current_state.load().servers().count(), 3, "server {n}");
    }
}

#[test]
fn another_leads_after_a_death_and_the_dead_is_removed() {
    let (mut world, leader) = cluster();
    world.kill(leader);
    world.run(Duration::from_secs(3));
    let next = world.leader().unwrap();
    assert_ne!(next, leader);
    assert_eq!(world.server(next).current_state.load().signing_keys().len(), 1, "it has the key already");
    world.run(Duration::from_secs(70));
    assert_eq!(world.server(next).peers.members.as_ref().unwrap().voters.len(), 2, "{:#?}", world.hosts[next].lines);
    assert_eq!(world.server(next).current_state.load().servers().count(), 2);
}

#[test]
fn a_server_that_joins_gets_a_snapshot_and_then_its_vote() {
    let mut world = World::new(4, 3);
    let leader = world.elect(3, 200, Duration::from_secs(5));
    world.write(leader, 3_000);
    world.join(leader, 3, 200);
    world.run(Duration::from_secs(20));
    let members = world.server(leader).peers.members.clone().unwrap();
    assert_eq!(members.voters.len(), 4, "{:#?} {:#?}", world.hosts[leader].lines, world.hosts[3].lines);
    assert_eq!(world.server(3).current_state.load().index(), world.server(leader).current_state.load().index());
    assert!(world.logged(3, "receiving a snapshot"), "{:#?}", world.hosts[3].lines);
    assert!(world.server(3).ctx.signer.is_some(), "it asked for the key");
}

#[test]
fn a_leader_that_stops_hands_over_first() {
    let (mut world, leader) = cluster();
    world.input(leader, Input::Stop);
    world.run(Duration::from_millis(300));
    let next = world.leader();
    assert!(next.is_some_and(|next| next != leader), "{:#?}", world.hosts[leader].lines);
    assert!(world.hosts[leader].exited, "{:#?}", world.hosts[leader].lines);
}

#[test]
fn bootstrap_persists_the_cluster_file_on_every_server() {
    let (world, _) = cluster();
    let ids: Vec<String> = world.hosts.iter().take(3).map(|host| host.settings.cluster.cluster_id.clone()).collect();
    assert!(!ids[0].is_empty() && ids.iter().all(|id| *id == ids[0]), "{ids:?}");
    let ClusterFile { known, founders, .. } = &world.hosts[0].settings.cluster;
    assert_eq!((known.len(), founders.len()), (3, 3));
}

#[test]
fn replicas_compare_themselves_and_one_that_differs_stops_serving() {
    // R8.18
    let mut world = World::new(3, 3);
    (0..3).for_each(|n| world.hosts[n].settings.digest_entries = 100);
    let leader = world.elect(3, 1 << 40, Duration::from_secs(5));
    world.write(leader, 300);
    world.run(Duration::from_secs(2));
    assert!((0..3).all(|n| !world.server(n).leader.diverged), "all the same");
    let wrong = (leader + 1) % 3;
    let server = world.hosts[wrong].server.as_mut().unwrap();
    // This server's digest at a mark differs from the others'.
    let (mark, mut digest) = server.peers.digests.own();
    assert!(mark > 0);
    digest[3] ^= 1;
    let now = world.now;
    let server = world.hosts[wrong].server.as_mut().unwrap();
    server.at_peers(now, |peers, cx| peers.on_digested(cx, mark, digest));
    world.drain(wrong);
    world.run(Duration::from_secs(1));
    assert!(world.server(wrong).leader.diverged);
    assert!(!world.server(wrong).ctx.known_leader);
    assert!(world.logged(wrong, "tables=\"nodes\""), "{:#?}", world.hosts[wrong].lines);
    assert!((0..3).all(|n| n == wrong || !world.server(n).leader.diverged));
}

#[test]
fn a_server_that_was_removed_learns_it_and_stays_away() {
    let (mut world, leader) = cluster();
    let gone = (leader + 1) % 3;
    let change = raft::MemberChange::Remove(world.hosts[gone].settings.replica);
    world.consensus(leader, consensus::Input::Raft(raft::Input::ChangeMember { id: CallId(77), change }));
    world.drain(leader);
    world.run(Duration::from_secs(30));
    assert_eq!(world.server(leader).peers.members.as_ref().unwrap().voters.len(), 2);
    assert!(world.logged(gone, "was removed from the cluster"), "{:#?}", world.hosts[gone].lines);
    assert!(world.server(gone).peers.machine.is_removed());
    assert!(world.leader().is_some_and(|leader| leader != gone));
    assert_eq!(world.server(leader).current_state.load().servers().count(), 2, "{:#?}", world.hosts[leader].lines);
}

#[test]
fn full_disk_refuses_writes_until_space_is_freed() {
    // R8.17
    use crate::server::io::ProcessStats;
    let mut world = World::new(1, 1);
    world.hosts[0].settings.min_free_bytes = 1000;
    world.start(0, 1 << 40);
    for (free, refused) in [(5000, false), (999, true), (1050, true), (1100, false), (1000, false), (0, true)] {
        let snapshot = world.server(0).current_state.load().bytes_about();
        let stats = ProcessStats { disk_free_bytes: Some(free + snapshot), ..ProcessStats::default() };
        world.input(0, Input::Process(stats));
        assert_eq!(world.server(0).space.refusal().is_some(), refused, "{free}");
    }
    let text = world.server(0).space.refusal().unwrap();
    let snapshot = world.server(0).current_state.load().bytes_about();
    let figures = format!("has {snapshot} bytes free and needs {}", 1000 + snapshot);
    assert_eq!(text, format!("writes are refused: the disk of the data directory of s0 {figures}"));
}
