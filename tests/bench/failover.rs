//! Measures what a change of leader costs the callers of a cluster. `tests/bench/cluster_failover` runs it.

// Clippy applies its settings for tests only to code under `cfg(test)`.
#![cfg(test)]
#![allow(clippy::print_stderr, unreachable_pub)]

#[path = "../rig/mod.rs"]
mod rig;

use std::time::Duration;

use crate::rig::cluster::load::Work;
use crate::rig::cluster::{Cluster, Load, Shape};
use crate::rig::{eventually, quiet_for};

/// What is done to a cluster under load.
type Fault = fn(&mut Cluster, usize, &Load);

/// Faults, by the name they have in the table, and whether clients of all servers are asked, not only of followers.
const FAULTS: [(&str, bool, Fault); 5] = [
    ("kill -9", false, |cluster, leader, _| cluster.kill(leader)),
    ("graceful stop", false, |cluster, leader, _| assert_eq!(cluster.stop(leader), Some(0))),
    ("hand-over", false, |cluster, leader, _| {
        let next = cluster.running_but(leader)[0];
        let id = cluster.id_of(leader, next);
        let ran = cluster.daemon(leader).holdfast(&["operator", "raft", "transfer-leadership", &id]);
        assert_eq!(ran.status, Some(0), "{ran:?}");
        eventually("the hand-over", || (cluster.until_leader() == next).then_some(()));
    }),
    ("rolling restart", true, |cluster, _, load| {
        for at in 0..3 {
            cluster.stop(at);
            load.until_more(50);
            cluster.run(at);
            cluster.until_leader();
            cluster.until_held(at, "rig/first", 1);
        }
    }),
    ("SIGSTOP 3 s", false, |cluster, leader, _| {
        cluster.pause(leader);
        quiet_for(Duration::from_secs(3));
        cluster.resume(leader);
    }),
];

fn main() {
    let rounds = std::env::var("HOLDFAST_FAILOVER_ROUNDS").ok().and_then(|text| text.parse().ok()).unwrap_or(3);
    for (what, all, fault) in FAULTS {
        for _ in 0..rounds {
            let mut cluster = Cluster::start(Shape::of(3).direct());
            let leader = cluster.until_leader();
            let servers = if all { vec![0, 1, 2] } else { cluster.running_but(leader) };
            let load = Load::start(&cluster, Work::through(&servers));
            load.until_more(500);
            fault(&mut cluster, leader, &load);
            load.until_more(500);
            quiet_for(Duration::from_secs(2));
            let report = load.finish();
            eprintln!("{}", report.line(what));
            report.failures.iter().take(5).for_each(|failure| eprintln!("    {failure}"));
        }
    }
}
