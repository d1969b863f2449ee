//! Tests of copied, wiped and rolled-back data directories, and of servers that move.

use std::time::Duration;

use super::{Disk, Event, Host, World};
use crate::base::id::ReplicaId;
use crate::server::io::{ClusterFile, Settings};
use crate::wire::raft::SecretFile;

const NO_SNAPSHOTS: u64 = 1 << 40;

fn seconds(count: u64) -> Duration {
    Duration::from_secs(count)
}

fn address(n: usize) -> String {
    format!("10.0.0.{n}:4647")
}

/// Starts three servers among `hosts` hosts. Returns the leader and the two followers.
fn started(hosts: usize) -> (World, [usize; 3]) {
    let mut world = World::new(hosts, 3);
    let leader = world.elect(3, NO_SNAPSHOTS, seconds(5));
    (world, [leader, (leader + 1) % 3, (leader + 2) % 3])
}

impl World {
    /// Copies a data directory to a host that keeps its own name and address.
    fn copy(&mut self, from: usize, to: usize, join: &[usize]) {
        let Host { settings, disk, keys, .. } = &self.hosts[from];
        let (name, advertise_rpc) = (format!("s{to}"), address(to));
        let join = join.iter().copied().map(address).collect();
        let copied = (
            Settings { advertise_rpc, ..settings.clone() }.with(|it| (it.name, it.join) = (name, join)),
            disk.clone(),
            keys.clone(),
        );
        let host = &mut self.hosts[to];
        (host.settings, host.disk, host.keys) = copied;
    }

    /// Empties a data directory. The configuration supplies the cluster's secret.
    fn wipe(&mut self, n: usize) {
        self.kill(n);
        self.give_secret(n, n);
        let host = &mut self.hosts[n];
        (host.disk, host.settings.cluster) = (Disk::default(), ClusterFile::default());
        host.keys.clear();
        host.settings.cluster_secrets.kept = SecretFile::default();
        host.settings.replica = ReplicaId(host.settings.replica.0 + 100);
        host.settings.server_id = format!("00000000-0000-4000-9000-{:012}", host.settings.replica.0);
    }

    fn conditions(&self, n: usize) -> Vec<&'static str> {
        self.server(n).peers.identity_conditions().iter().map(|condition| condition.name).collect()
    }

    /// Returns the addresses of the servers that a server lists.
    fn addresses(&self, n: usize) -> Vec<String> {
        let mut all: Vec<String> = self.server(n).ctx.servers.iter().map(|server| server.rpc_addr.clone()).collect();
        all.sort();
        all
    }

    fn index(&self, n: usize) -> u64 {
        self.server(n).current_state.load().index().0
    }

    #[track_caller]
    fn assert_cluster(&mut self, hosts: &[usize]) {
        let leader = hosts.iter().copied().find(|n| self.server(*n).ctx.is_leader);
        self.write(leader.unwrap_or_else(|| panic!("no leader: {:#?}", self.hosts[hosts[0]].lines)), 3);
        let mut voters: Vec<ReplicaId> = hosts.iter().map(|n| self.hosts[*n].settings.replica).collect();
        let mut addresses: Vec<String> = hosts.iter().map(|n| self.hosts[*n].settings.advertise_rpc.clone()).collect();
        voters.sort();
        addresses.sort();
        for n in hosts {
            let found = (&self.server(*n).peers.members.as_ref().unwrap().voters, self.addresses(*n), self.index(*n));
            assert_eq!(found, (&voters, addresses.clone(), self.index(hosts[0])), "{:#?}", self.hosts[*n].lines);
            assert_eq!(self.conditions(*n), [""; 0]);
        }
    }
}

#[test]
fn a_copy_is_refused_and_stays_out_through_all_restarts() {
    for (role, has_join) in [(0, true), (1, true), (0, false)] {
        let (mut world, roles) = started(4);
        let original = roles[role];
        world.copy(original, 3, if has_join { &[0, 1, 2] } else { &[] });
        world.start(3, NO_SNAPSHOTS);
        world.run(seconds(3));
        assert_eq!(world.conditions(3), ["duplicate_id"], "{:#?}", world.hosts[3].lines);
        assert!(world.logged(3, "duplicate server ID") && (0..3).any(|n| world.logged(n, "refused a server: name=s3")));
        assert_eq!(world.leader(), Some(roles[0]));
        world.assert_cluster(&[0, 1, 2]);
        let stale = world.index(3);
        world.kill(original);
        world.run(seconds(70));
        world.kill(3);
        world.start(3, NO_SNAPSHOTS);
        world.run(seconds(5));
        assert!(world.conditions(3) == ["duplicate_id"] && world.index(3) <= stale);
        assert!(!world.addresses(world.leader().unwrap()).contains(&address(3)));
    }
}

#[test]
fn a_copy_that_reaches_a_restarted_server_before_the_original_does_is_refused() {
    let (mut world, [leader, restarted, _]) = started(4);
    world.kill(restarted);
    world.run(seconds(10));
    world.copy(leader, 3, &[restarted]);
    world.start(restarted, NO_SNAPSHOTS);
    world.start(3, NO_SNAPSHOTS);
    // The restarted server's own dials take a while.
    let dials = world.events.extract_if(.., |_, (n, event)| *n == restarted && matches!(event, Event::Dial(..)));
    for (_, (n, dial)) in dials.collect::<Vec<_>>() {
        world.schedule_at(world.now + Duration::from_millis(500), n, dial);
    }
    world.run(seconds(8));
    assert_eq!(world.conditions(3), ["duplicate_id"], "{:#?}", world.hosts[restarted].lines);
    assert!(
        world.logged(restarted, "refused a server: name=s3") && !world.logged(restarted, "linked to a server: name=s3")
    );
    world.assert_cluster(&[0, 1, 2]);
}

#[test]
fn copies_of_all_servers_leave_the_originals_alone() {
    for has_own_entry in [true, false] {
        let (mut world, [leader, ..]) = started(6);
        for n in 0..3 {
            world.copy(n, n + 3, &[3, 4, 5]);
            // The released version does not list a server in its own cluster file.
            let Settings { cluster, server_id, .. } = &mut world.hosts[n + 3].settings;
            cluster.known.retain(|(id, _)| has_own_entry || id != server_id);
            world.start(n + 3, NO_SNAPSHOTS);
        }
        world.run(seconds(10));
        for n in 3..6 {
            world.kill(n);
            world.start(n, NO_SNAPSHOTS);
        }
        world.run(seconds(10));
        world.assert_cluster(&[3, 4, 5]);
        world.assert_cluster(&[0, 1, 2]);
        assert!(world.server(leader).ctx.is_leader && (0..6).all(|n| !world.logged(n, "duplicate")));
    }
}

#[test]
fn a_cluster_of_copies_never_takes_the_place_of_an_original_that_is_down() {
    for (copies, others_restart) in [(3, false), (3, true), (2, false)] {
        let (mut world, _) = started(6);
        for n in 3 - copies..3 {
            world.copy(n, n + 3, &[3, 4, 5]);
            world.start(n + 3, NO_SNAPSHOTS);
        }
        world.run(seconds(10));
        let leader = (6 - copies..6).find(|n| world.server(*n).ctx.is_leader).unwrap();
        world.write(leader, 50);
        world.kill(2);
        world.kill(5);
        for n in [0, 1, 0, 1].into_iter().filter(|_| others_restart) {
            world.kill(n);
            world.start(n, NO_SNAPSHOTS);
            world.run(seconds(3));
        }
        world.hosts[5].settings.join = [0, 1, 2, 3, 4].map(address).to_vec();
        world.start(5, NO_SNAPSHOTS);
        world.run(seconds(90));
        assert!(
            world.logged(0, "linked to a copy of") && (0..2).all(|n| !world.logged(n, "linked to a server: name=s5"))
        );
        // The original has been removed as dead by now, and its ID is still not free for the copy.
        world.assert_cluster(&[0, 1]);
    }
}

#[test]
fn an_original_that_dials_a_cluster_of_copies_is_not_taken_in() {
    let (mut world, _) = started(6);
    for n in 0..3 {
        world.copy(n, n + 3, &[3, 4, 5]);
        world.start(n + 3, NO_SNAPSHOTS);
    }
    world.run(seconds(10));
    [0, 2, 3].into_iter().for_each(|n| world.kill(n));
    world.hosts[0].settings.join = [1, 2, 5].map(address).to_vec();
    world.start(0, NO_SNAPSHOTS);
    world.run(seconds(30));
    assert!(!world.logged(0, "linked to a server: name=s5") && !world.logged(5, "linked to a server: name=s0"));
    world.start(2, NO_SNAPSHOTS);
    world.run(seconds(10));
    world.assert_cluster(&[0, 1, 2]);
}

#[test]
fn a_member_that_has_missed_a_move_of_the_others_is_no_copy() {
    // The server at address 6 has not been met, and must learn the former addresses of the other one.
    for (remembers, join) in [(true, &[5][..]), (true, &[6]), (false, &[5, 6])] {
        let (mut world, _) = started(3);
        let move_to = |world: &mut World, n: usize, place: usize, join: &[usize]| {
            let settings = &mut world.hosts[n].settings;
            (settings.advertise_rpc, settings.join) = (address(place), join.iter().copied().map(address).collect());
            settings.cluster.addresses.retain(|_| remembers);
            world.start(n, NO_SNAPSHOTS);
        };
        (0..3).for_each(|n| world.kill(n));
        // Two servers meet, and move apart before they have elected a leader.
        move_to(&mut world, 0, 3, &[4]);
        move_to(&mut world, 1, 4, &[3]);
        world.run(Duration::from_millis(100));
        assert!(world.leader().is_none() && world.hosts[1].settings.cluster.known.iter().any(|it| it.1 == address(3)));
        (0..2).for_each(|n| world.kill(n));
        move_to(&mut world, 0, 5, &[6]);
        move_to(&mut world, 2, 6, &[5]);
        world.run(seconds(5));
        world.kill(0);
        move_to(&mut world, 0, 5, &[6]);
        world.run(seconds(5));
        move_to(&mut world, 1, 4, join);
        world.run(seconds(10));
        assert_eq!(world.conditions(1).is_empty() && world.server(1).peers.machine.own_beat.leader != 0, remembers);
    }
}

#[test]
fn wiped_server_that_bootstraps_at_its_former_address_reports_it() {
    let (mut world, [_, wiped, _]) = started(3);
    world.wipe(wiped);
    let settings = &mut world.hosts[wiped].settings;
    (settings.bootstrap_expect, settings.join) = (1, Vec::new());
    world.start(wiped, NO_SNAPSHOTS);
    world.run(seconds(8));
    assert_eq!(world.conditions(wiped), ["other_cluster"]);
    (0..3).filter(|n| *n != wiped).for_each(|n| world.kill(n));
    world.run(seconds(80));
    assert_eq!(world.conditions(wiped), [""; 0]);
}

#[test]
fn a_server_moves_while_its_former_host_is_silent() {
    let (mut world, [leader, moved, other]) = started(4);
    world.copy(moved, 3, &[other]);
    world.kill(moved);
    world.start(3, NO_SNAPSHOTS);
    world.run(seconds(5));
    world.assert_cluster(&[leader, other, 3]);
    // The machine that was left behind comes back to life.
    world.start(moved, NO_SNAPSHOTS);
    world.run(seconds(5));
    assert_eq!(world.conditions(moved), ["duplicate_id"]);
    world.assert_cluster(&[leader, other, 3]);
}

#[test]
fn a_wiped_server_replaces_its_former_self_in_one_change() {
    for (role, moves) in [(0, false), (1, false), (1, true)] {
        let (mut world, roles) = started(3);
        let wiped = roles[role];
        world.wipe(wiped);
        if moves {
            world.hosts[wiped].settings.advertise_rpc = address(7);
        }
        world.start(wiped, NO_SNAPSHOTS);
        for _ in 0..300 {
            world.run(Duration::from_millis(100));
            assert_eq!(world.server(roles[2]).peers.members.as_ref().unwrap().voters.len(), 3);
        }
        world.assert_cluster(&[0, 1, 2]);
    }
}

#[test]
fn a_server_that_is_wiped_again_as_a_learner_leaves_no_member_behind() {
    let (mut world, [leader, wiped, _]) = started(3);
    for time in [5, 30] {
        world.wipe(wiped);
        world.start(wiped, NO_SNAPSHOTS);
        world.run(seconds(time));
    }
    world.assert_cluster(&[0, 1, 2]);
    assert_eq!(world.server(leader).peers.members.as_ref().unwrap().learners, []);
}

#[test]
fn a_leader_that_resumes_from_a_pause_takes_no_member_for_its_own_replacement() {
    let (mut world, [leader, ..]) = started(3);
    let now = world.now;
    world.hosts[leader].server.as_mut().unwrap().at_peers(now, |peers, cx| {
        // The links are up, and nothing has been read from them for a while.
        peers.machine.peer_table.each(|peer| peer.heard = None);
        peers.changes.look_at = Some(now);
        peers.check_members(cx);
    });
    world.run(seconds(3));
    world.assert_cluster(&[0, 1, 2]);
}

#[test]
fn nothing_is_replaced_without_a_quorum() {
    let (mut world, [leader, wiped, down]) = started(3);
    let before = world.server(leader).peers.members.clone();
    world.kill(down);
    world.wipe(wiped);
    world.start(wiped, NO_SNAPSHOTS);
    world.run(seconds(40));
    assert_eq!((world.leader(), &world.server(leader).peers.members), (None, &before));
    world.start(down, NO_SNAPSHOTS);
    world.run(seconds(30));
    world.assert_cluster(&[0, 1, 2]);
}

#[test]
fn with_removal_off_a_new_server_does_not_replace_the_down_member_whose_address_it_has() {
    let mut world = World::new(4, 3);
    world.hosts.iter_mut().for_each(|host| host.settings.dead_server_after = seconds(0));
    let leader = world.elect(3, NO_SNAPSHOTS, seconds(5));
    let down = (leader + 1) % 3;
    world.kill(down);
    world.give_secret(leader, 3);
    world.hosts[3].settings.advertise_rpc = address(down);
    world.start(3, NO_SNAPSHOTS);
    world.run(seconds(30));
    assert_eq!(world.server(leader).peers.members.as_ref().unwrap().voters.len(), 4);
}

#[test]
fn rolled_back_follower_catches_up_under_the_same_leader() {
    for snapshot_entries in [NO_SNAPSHOTS, 10] {
        let mut world = World::new(3, 3);
        let leader = world.elect(3, snapshot_entries, seconds(5));
        let follower = (leader + 1) % 3;
        let earlier = world.hosts[follower].disk.clone();
        world.write(leader, 100);
        world.kill(follower);
        world.hosts[follower].disk = earlier;
        world.start(follower, snapshot_entries);
        world.run(seconds(3));
        assert!(world.logged(follower, "has lost entries") && world.leader() == Some(leader));
        world.assert_cluster(&[0, 1, 2]);
        assert_eq!(world.hosts[follower].settings.cluster.lost_entries, 0);
    }
}

#[test]
fn rolled_back_member_elects_no_server_that_lacks_acknowledged_entries() {
    let (mut world, [leader, put_back, behind]) = started(3);
    let earlier = world.hosts[put_back].disk.clone();
    world.kill(behind);
    world.write(leader, 20);
    let acknowledged = world.index(leader);
    world.kill(put_back);
    world.run(seconds(3));
    world.hosts[put_back].disk = earlier;
    world.start(put_back, NO_SNAPSHOTS);
    world.run(seconds(3));
    assert_eq!(world.conditions(put_back), ["lost_entries"]);
    // The follower remembers its loss when the only witness is gone and it has restarted.
    world.kill(leader);
    world.kill(put_back);
    [put_back, behind].into_iter().for_each(|n| world.start(n, NO_SNAPSHOTS));
    world.run(seconds(20));
    assert_eq!((world.leader(), world.conditions(put_back)), (None, vec!["lost_entries"]));
    world.start(leader, NO_SNAPSHOTS);
    world.run(seconds(10));
    world.assert_cluster(&[0, 1, 2]);
    assert!(world.leader() == Some(leader) && world.index(put_back) > acknowledged);
}

#[test]
fn servers_bootstrap_and_join_through_one_name_that_lists_each_first() {
    let mut world = World::new(5, 4);
    for host in &mut world.hosts {
        host.settings.join = vec![super::SERVICE.to_owned()];
        host.settings.cluster_secrets.given.0 = vec![9; 32];
    }
    // The name lists the running servers, so at first it leads only to the server that asks.
    for n in 0..4 {
        world.start(n, NO_SNAPSHOTS);
        world.run(seconds(3));
    }
    world.assert_cluster(&[0, 1, 2, 3]);
    world.start(4, NO_SNAPSHOTS);
    world.run(seconds(20));
    world.assert_cluster(&[0, 1, 2, 3, 4]);
}

#[test]
fn a_founder_that_has_lost_its_log_makes_no_empty_state() {
    let (mut world, [_, founder, _]) = started(3);
    (0..3).for_each(|n| world.kill(n));
    let host = &mut world.hosts[founder];
    (host.disk, host.settings.cluster.lost_entries) = (Disk::default(), 1);
    (0..3).filter(|n| *n != (founder + 1) % 3).for_each(|n| world.start(n, NO_SNAPSHOTS));
    world.run(seconds(10));
    assert_eq!(world.leader(), None);
    assert!(world.hosts[founder].disk.entries.is_empty() && world.hosts[founder].disk.snapshot.is_none());
}
