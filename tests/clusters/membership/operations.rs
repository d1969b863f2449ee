//! Three servers with TLS and tokens go through what operators do to machines, while `holdfast bench check` verifies that
//! no acknowledged write is lost, no lock has two holders, and health is never green during a lasting outage.
//!
//! `HOLDFAST_OPERATION_ROUNDS=N` selects the long run: N rounds, in which every abnormal state lasts long enough for the
//! health check to apply. `HOLDFAST_OPERATIONS=wipe,move` limits the first test to the operations named.

use std::time::{Duration, Instant};

use crate::rig::cluster::secured::{assert_figures, copies_of, until_whole};
use crate::rig::cluster::{Cluster, Member, Server, SmallDisk, join_list};
use crate::rig::{json, quiet_for, require, throughout, until};

/// Duration of an abnormal state that outlasts the 10 s within which a server must report an outage.
const LASTING: Duration = Duration::from_secs(12);
/// Duration of an abnormal state in the short run.
const BRIEF: Duration = Duration::from_secs(2);
/// Text that both sides log when two processes claim one ID.
const DUPLICATE: &str = "duplicate server ID";

/// An operation, which keeps its abnormal state for the given time.
type Operation = fn(&mut Cluster, Duration);

const OPERATIONS: [(&str, Operation); 5] = [
    ("clone-all", clone_all_servers),
    ("clone-leader", clone_the_leader),
    ("wipe", wipe_a_server),
    ("roll-back", roll_back_a_follower),
    ("move", move_all_servers),
];

/// Returns the number of rounds, and the duration of abnormal states.
fn length() -> (usize, Duration) {
    std::env::var("HOLDFAST_OPERATION_ROUNDS").map_or((1, BRIEF), |rounds| (rounds.parse().unwrap(), LASTING))
}

/// Bootstraps the cluster and performs `operations` under the bench.
fn run(mut cluster: Cluster, round: usize, operations: &[(&str, Operation)], time: Duration) {
    cluster.bootstrap();
    let mode = ["session", "library"][round % 2];
    let bench = cluster.start_bench(&format!("--mode {mode} {}", cluster.health_option()));
    for (name, operation) in operations {
        eprintln!("round {round}: {name}");
        let begun = Instant::now();
        operation(&mut cluster, time);
        until_whole(&cluster.servers);
        eprintln!("round {round}: {name} took {:.1?}", begun.elapsed());
    }
    let results = cluster.finish_bench(bench);
    let figure = |key: &str| results[key].as_f64().unwrap();
    for key in ["lost", "doubled", "stale", "locks_two_holders", "locks_lost_early", "outages_unreported"] {
        assert_eq!(figure(key), 0.0, "{key} in {results:#}");
    }
    assert_figures(
        &results,
        &["writes", "watches", "locks_acquired", "lock_renewals", "lock_conflicts", "health_green"],
    );
    assert!(figure("servers_read") >= 3.0, "{results:#}");
}

#[test]
#[ignore = "takes long"]
fn a_cluster_survives_clones_a_wipe_a_rollback_and_a_move() {
    let mut operations = OPERATIONS.to_vec();
    if let Ok(names) = std::env::var("HOLDFAST_OPERATIONS") {
        let named = |name: &str| *OPERATIONS.iter().find(|(known, _)| *known == name).expect("a known operation");
        operations = names.split(',').map(named).collect();
    }
    let (rounds, time) = length();
    for round in 0..rounds {
        run(Cluster::secured(), round, &operations, time);
        // Each round has another order, so that each operation meets what the others leave behind.
        operations.rotate_left(1);
    }
}

// This test is separate because it is skipped where no file system can be mounted.
#[test]
#[ignore = "needs root, to mount a disk"]
fn a_cluster_survives_full_disks() {
    for round in 0..length().0 {
        let mut cluster = Cluster::secured();
        cluster.mount_small_disks("160m");
        run(cluster, round, &[("fill", fill_all_disks)], LASTING);
    }
}

/// Asserts that the cluster of `hosts` has exactly these members.
#[track_caller]
fn assert_members(hosts: &[Server], expected: &[Member]) {
    for host in hosts {
        assert_eq!(until("the members", || host.members()), expected, "according to {}", host.name);
    }
}

/// Starts copies of all three servers beside the originals, with their own names, addresses and join list.
fn clone_all_servers(cluster: &mut Cluster, time: Duration) {
    let (originals, members) = (&cluster.servers, until_whole(&cluster.servers));
    let mut copies = copies_of(originals);
    let join = join_list(&copies);
    copies.iter_mut().for_each(|copy| copy.start(&cluster.shape, &join));
    until("a cluster of the copies", || {
        assert_members(originals, &members);
        copies[0].put("clones/of-copies")
    });
    let copied_members = until_whole(&copies);
    until("a write", || originals[0].put("clones/of-originals"));
    let benched = until("a list", || copies[0].get("/v1/vars?prefix=bench/"));
    throughout(time, || {
        assert_members(originals, &members);
        assert_members(&copies, &copied_members);
    });
    for (hosts, foreign) in [(originals, "of-copies"), (&copies, "of-originals")] {
        for host in hosts {
            let (status, body) = host.request("GET", &format!("/v1/var/clones/{foreign}?stale"), "");
            assert_eq!(status, 404, "{} has a write of the other cluster: {body}", host.name);
        }
    }
    // The copies expire the locks that they inherited, so only the number of variables is constant.
    let count = |list: &serde_json::Value| list.as_array().unwrap().len();
    let later = until("a list", || copies[0].get("/v1/vars?prefix=bench/"));
    assert_eq!(count(&later), count(&benched), "writes of the bench reached the copies");
}

/// Starts a copy of the leader that has another name and address but the join list of the originals.
fn clone_the_leader(cluster: &mut Cluster, time: Duration) {
    let (members, original) = (until_whole(&cluster.servers), cluster.leader());
    let mut copy = copies_of(&cluster.servers[original..=original]).remove(0);
    copy.start(&cluster.shape, &join_list(&cluster.servers));
    let logs_duplicate = |host: &Server| host.daemon().log.count(DUPLICATE) > 0;
    until("both sides to log the duplicate", || {
        let sides = (logs_duplicate(&copy), cluster.servers.iter().any(logs_duplicate));
        require(sides == (true, true), ("the copy, the originals", sides))
    });
    let assert_refused = |originals: &[Server]| {
        assert_ne!(copy.request("GET", "/readyz", "").0, 200, "the copy is ready");
        assert_members(originals, &members);
        originals.iter().for_each(|host| drop(until("a ready original", || host.get("/readyz"))));
    };
    throughout(time, || assert_refused(&cluster.servers));
    cluster.servers[original].stop();
    let other = (original + 1) % 3;
    throughout(time, || assert_refused(&cluster.servers[other..=other]));
    cluster.run(original);
    throughout(time, || assert_refused(&cluster.servers));
    drop(copy);
    assert_eq!(until_whole(&cluster.servers), members);
}

/// Stops the leader, deletes its data and starts it again. Its certificate is all that it needs to join.
fn wipe_a_server(cluster: &mut Cluster, time: Duration) {
    let (before, wiped) = (until_whole(&cluster.servers), cluster.leader());
    cluster.servers[wiped].stop();
    cluster.servers[wiped].wipe();
    cluster.run(wiped);
    let address = cluster.servers[wiped].ports.rpc.to_string();
    until("the wiped server to replace its former self under a new ID", || {
        let after = until_whole(&cluster.servers);
        let changed: Vec<&Member> = after.iter().filter(|member| !before.contains(member)).collect();
        require(changed.len() == 1 && changed[0].address == address, &after)
    });
    let restarted = (wiped + 1) % 3;
    cluster.servers[restarted].stop();
    throughout(time, || drop(until("a write with one server down", || cluster.servers[wiped].put("wipe/after"))));
    cluster.run(restarted);
}

/// Puts a follower's data directory back to a copy that lacks entries which the follower has acknowledged.
fn roll_back_a_follower(cluster: &mut Cluster, time: Duration) {
    let leader = cluster.leader();
    let follower = (leader + 1) % 3;
    let backup = copies_of(&cluster.servers[follower..=follower]).remove(0);
    quiet_for(time);
    let replicate = |cluster: &Cluster, path: &str| {
        until("a write", || cluster.servers[leader].put(path));
        until("the follower to catch up", || cluster.servers[follower].get(&format!("/v1/var/{path}?stale")));
    };
    replicate(cluster, "rollback/before");
    cluster.servers[follower].stop();
    cluster.servers[follower].copy_data_from(&backup);
    cluster.run(follower);
    replicate(cluster, "rollback/after");
    until("the write that the copy lacked", || cluster.servers[follower].get("/v1/var/rollback/before?stale"));
}

/// Kills all servers and starts them at other addresses, with a new join list.
fn move_all_servers(cluster: &mut Cluster, time: Duration) {
    let ids =
        |members: Vec<Member>| members.into_iter().map(|member| member.id).collect::<std::collections::BTreeSet<_>>();
    let before = ids(until_whole(&cluster.servers));
    for (host, spare) in cluster.servers.iter_mut().zip(&mut cluster.spare) {
        // Killed, because a server without a quorum takes long to finish its calls.
        host.daemon = None;
        std::mem::swap(&mut host.ports, spare);
    }
    // The first server cannot serve alone, and must say so.
    cluster.run(0);
    throughout(time, || assert!(cluster.servers[0].green().is_err(), "a server without a quorum reports no condition"));
    (1..3).for_each(|at| cluster.run(at));
    assert_eq!(ids(until_whole(&cluster.servers)), before);
}

/// Fills every disk beyond `cluster.min_free_space` while a lock is held, then frees the space.
fn fill_all_disks(cluster: &mut Cluster, time: Duration) {
    // Filling takes long, so most of it happens before the lock needs renewals.
    cluster.disks.iter().for_each(|disk| disk.fill(48 << 20));
    let hosts = &cluster.servers;
    let lock = json!({ "Lock": { "ID": "6f1c2a34-9d0b-4e57-8a21-3c5d7e9f0b12", "TTL": "8s" } }).to_string();
    until("a lock", || hosts[0].json("PUT", "/v1/var/full/lock?lock-acquire", &lock));
    // A renewal may meet an election, but must never be refused for lack of space or find the lock gone.
    let renew = || {
        until("a renewal", || {
            let (status, body) = hosts[0].request("PUT", "/v1/var/full/lock?lock-renew", &lock);
            assert!(status != 409 && !body.contains("writes are refused"), "a live holder cannot renew: {body}");
            require(status == 200, body)
        });
    };
    for disk in &cluster.disks {
        renew();
        disk.fill(8 << 20);
    }
    let refuses = |host: &Server| {
        let response = host.put("full/refused");
        require(response.as_ref().is_err_and(|text| text.contains("writes are refused")), response)
    };
    until("every server to refuse writes and report it", || {
        renew();
        hosts.iter().try_for_each(|host| refuses(host).and_then(|()| require(host.green().is_err(), "green")))
    });
    throughout(time, || {
        renew();
        for host in hosts {
            until("a refusal", || refuses(host));
            until("a read", || host.get("/v1/var/rig/whole"));
            until("readiness", || host.get("/readyz"));
            assert!(host.green().is_err(), "{} reports no condition", host.name);
        }
    });
    until("a release", || hosts[0].json("PUT", "/v1/var/full/lock?lock-release", &lock));
    assert!(cluster.servers.iter_mut().all(Server::is_running), "a server has died");
    cluster.disks.iter().for_each(SmallDisk::clear);
}
