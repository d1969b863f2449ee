//! Tests of which servers may join a cluster.

use std::time::Duration;

use super::{World, cluster};

fn voters(world: &World, n: usize) -> usize {
    world.server(n).peers.members.as_ref().map_or(0, |members| members.voters.len())
}

#[test]
fn server_without_the_secret_is_refused_and_logs_the_remedy() {
    let (mut world, leader) = cluster();
    world.start(3, 1 << 40);
    world.run(Duration::from_secs(600));
    assert_eq!(voters(&world, leader), 3, "{:#?}", world.hosts[leader].lines);
    assert!(world.hosts[3].keys.is_empty() && world.server(3).current_state.load().index().0 == 0);
    assert!(world.logged(3, "holdfast operator secret show"), "{:#?}", world.hosts[3].lines);
    assert!(world.logged(leader, "refused a server: name=s3"), "{:#?}", world.hosts[leader].lines);
    for n in [3, leader] {
        let lines = world.hosts[n].lines.iter().filter(|line| line.contains("refused"));
        assert!(lines.clone().count() < 60, "{:#?}", lines.collect::<Vec<_>>());
    }
    world.kill(3);
    world.join(leader, 3, 1 << 40);
    world.run(Duration::from_secs(30));
    assert_eq!(voters(&world, leader), 4, "{:#?}", world.hosts[leader].lines);
    assert_eq!(world.hosts[3].settings.cluster_secrets.kept, world.hosts[leader].settings.cluster_secrets.kept);
}

#[test]
fn single_server_admits_another_only_with_its_secret() {
    let mut world = World::new(2, 1);
    world.hosts[1].settings.bootstrap_expect = 2;
    world.start(0, 1 << 40);
    world.run(Duration::from_secs(3));
    world.start(1, 1 << 40);
    world.run(Duration::from_secs(30));
    assert_eq!((world.leader(), voters(&world, 0)), (Some(0), 1), "{:#?}", world.hosts[0].lines);
    assert!(world.hosts[1].keys.is_empty());
    world.kill(1);
    world.run(Duration::from_secs(3));
    assert_eq!(world.leader(), Some(0), "it has not lost its majority");
    world.give_secret(0, 1);
    world.start(1, 1 << 40);
    world.run(Duration::from_secs(30));
    assert_eq!(voters(&world, 0), 2, "{:#?}", world.hosts[0].lines);
}

#[test]
fn witnessing_a_bootstrap_does_not_make_a_server_a_member() {
    let mut world = World::new(4, 3);
    let leader = world.elect(4, 1 << 40, Duration::from_secs(30));
    assert_eq!(voters(&world, leader), 3, "{:#?}", world.hosts[leader].lines);
    let members: Vec<usize> = (0..4).filter(|n| !world.hosts[*n].keys.is_empty()).collect();
    assert_eq!(members.len(), 3);
    let kept: Vec<_> = members.iter().map(|n| world.hosts[*n].settings.cluster_secrets.kept.clone()).collect();
    assert!(kept[0].is_strict && kept.iter().all(|one| *one == kept[0]), "{kept:?}");
}

#[test]
fn bootstrap_uses_a_configured_secret_and_requires_it_for_joins() {
    let mut world = World::new(5, 3);
    world.hosts[0].settings.cluster_secrets.kept.secret.0 = vec![9; 32];
    (1..4).for_each(|n| world.give_secret(0, n));
    world.hosts[0].settings.cluster_secrets = world.hosts[1].settings.cluster_secrets.clone();
    world.hosts[3].settings.cluster_secrets = Default::default();
    let leader = world.elect(4, 1 << 40, Duration::from_secs(20));
    assert!(leader < 3 && voters(&world, leader) == 3, "{:#?}", world.hosts[leader].lines);
    assert_eq!(world.hosts[leader].settings.cluster_secrets.kept.secret.0, [9; 32]);
    // One more, set up as they were.
    world.hosts[4].settings.cluster_secrets.given.0 = vec![9; 32];
    world.start(4, 1 << 40);
    world.run(Duration::from_secs(30));
    assert_eq!(voters(&world, leader), 4, "{:#?}", world.hosts[leader].lines);
}

#[test]
fn an_operator_changes_the_secret_for_another() {
    let (mut world, leader) = cluster();
    let before = world.hosts[leader].settings.cluster_secrets.kept.secret.clone();
    world.give_secret(leader, 3);
    // One is away: it comes back with the old one, and hears of the new one.
    let away = (leader + 1) % 3;
    world.kill(away);
    let via = (leader + 2) % 3;
    let conn = world.ask(via, "PUT", "/v1/operator/cluster-secret/rotate");
    world.run(Duration::from_secs(3));
    assert!(world.received(via, conn).starts_with("HTTP/1.1 200"), "{}", world.received(via, conn));
    let kept = world.hosts[leader].settings.cluster_secrets.kept.clone();
    assert!(kept.secret != before && kept.before == before);
    let conn = world.ask(leader, "PUT", "/v1/operator/cluster-secret/rotate");
    world.run(Duration::from_secs(3));
    assert!(world.received(leader, conn).contains(&format!("s{away}")), "{}", world.received(leader, conn));
    world.start(3, 1 << 40);
    world.run(Duration::from_secs(10));
    assert_eq!(voters(&world, leader), 3, "the old one is for members alone");
    world.start(away, 1 << 40);
    world.run(Duration::from_secs(10));
    let kept = world.hosts[away].settings.cluster_secrets.kept.clone();
    assert!(kept.before.0.is_empty() && kept == world.hosts[leader].settings.cluster_secrets.kept);
    assert!(world.server(away).ctx.known_leader, "{:#?}", world.hosts[away].lines);
}

/// Kills the leader at the moment at which a server first lists three voters, and expects another leader.
fn assert_three_voters_survive_the_leader(mut world: World, leader: usize, observer: usize) {
    let deadline = world.now + Duration::from_secs(120);
    while world.server(observer).ctx.servers.iter().filter(|server| server.voter).count() != 3 {
        assert!(world.now < deadline, "{:#?}", world.hosts[leader].lines);
        world.run(Duration::from_micros(500));
    }
    world.kill(leader);
    world.run(Duration::from_secs(10));
    assert!(world.leader().is_some(), "observer={observer}: {:#?}", world.hosts[observer].lines);
}

#[test]
fn a_third_voter_is_listed_only_once_the_leader_may_fail() {
    for observer in 0..3 {
        let mut world = World::new(3, 1);
        let leader = world.elect(1, 1 << 40, Duration::from_secs(3));
        for n in [1, 2] {
            world.hosts[n].settings.bootstrap_expect = 2;
            world.join(leader, n, 1 << 40);
        }
        assert_three_voters_survive_the_leader(world, leader, observer);
    }
}

#[test]
fn a_dead_fourth_voter_is_listed_until_the_leader_may_fail() {
    let mut world = World::new(4, 3);
    let leader = world.elect(3, 1 << 40, Duration::from_secs(10));
    world.join(leader, 3, 1 << 40);
    world.run(Duration::from_secs(30));
    assert_eq!(voters(&world, leader), 4);
    world.kill(3);
    assert_three_voters_survive_the_leader(world, leader, leader);
}
