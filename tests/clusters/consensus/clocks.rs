//! Three servers with TLS and tokens have their wall clocks set a year ahead and back. Dates and tokens follow the
//! clock, while `holdfast bench check` verifies that locks, sessions and watchers are undisturbed.

use std::time::{Duration, Instant};

use crate::rig::cluster::clock::YEAR;
use crate::rig::cluster::secured::{assert_figures, until_whole};
use crate::rig::cluster::{Cluster, Server};
use crate::rig::{require, until};

/// Time within which a server must report a wrong clock.
const REPORT_WITHIN: Duration = Duration::from_secs(10);
/// The time for which the servers seem to have been down, in seconds. It is longer than the TTL of the test's lock.
const DOWNTIME: i64 = 1000;
const LOCK_ID: &str = "6f1c2a34-9d0b-4e57-8a21-3c5d7e9f0b12";

fn reports_clocks(host: &Server) -> Result<(), String> {
    let health = host.get("/v1/holdfast/health")?;
    let is_reported = health["Conditions"].as_array().unwrap().iter().any(|one| one["Name"] == "clocks_disagree");
    require(is_reported && health["Status"] == "degraded", (&host.name, health.to_string()))
}

/// Sets all clocks a year ahead and back.
fn jump_together(cluster: &Cluster) {
    let host = &cluster.servers[0];
    let earlier = host.token_with_ttl();
    cluster.set_clocks_ahead(YEAR);
    host.assert_dates_ahead(YEAR);
    assert_eq!(host.status_with_token(&earlier), 403, "a token outlives its TTL");
    host.assert_token_stays(&host.token_with_ttl());
    cluster.until_bench_advances();

    cluster.set_clocks_ahead(0);
    host.assert_dates_ahead(0);
    assert_eq!(host.status_with_token(&earlier), 200, "a wrong clock deleted a token");
    host.assert_token_stays(&host.token_with_ttl());
    until_whole(&cluster.servers);
}

/// Sets only the leader's clock a year ahead and back.
fn jump_alone(cluster: &Cluster) {
    let (wrong, begun) = (&cluster.servers[cluster.leader()], Instant::now());
    wrong.clock().set_ahead(YEAR);
    until("every server to report the clocks", || cluster.servers.iter().try_for_each(reports_clocks));
    assert!(begun.elapsed() < REPORT_WITHIN, "the report took {:?}", begun.elapsed());
    wrong.clock().set_ahead(0);
    until_whole(&cluster.servers);
    wrong.assert_dates_ahead(0);
}

/// Kills all servers while a lock is held, and starts them with clocks that have moved on.
fn resume_after_downtime(cluster: &mut Cluster) {
    until("a lock", || cluster.servers[0].lock("acquire", "own/lock", LOCK_ID));
    cluster.servers.iter_mut().for_each(|host| host.daemon = None);
    cluster.set_clocks_ahead(DOWNTIME);
    cluster.run_all();
    cluster.servers[0].assert_dates_ahead(DOWNTIME);
    until("a renewal", || cluster.servers[0].lock("renew", "own/lock", LOCK_ID));
}

fn jump_clocks(mut cluster: Cluster) {
    cluster.fake_clocks();
    cluster.bootstrap();
    let bench = cluster.start_bench(&format!("--mode session {}", cluster.health_option()));
    jump_together(&cluster);
    jump_alone(&cluster);
    assert_figures(&cluster.finish_bench(bench), &["writes", "watches_changed", "locks_acquired", "lock_renewals"]);
    resume_after_downtime(&mut cluster);
}

#[test]
#[ignore = "needs libfaketime"]
fn cluster_recovers_from_clock_jumps() {
    jump_clocks(Cluster::secured());
}

#[cfg(feature = "postgres")]
#[test]
#[ignore = "needs libfaketime"]
fn cluster_recovers_from_clock_jumps_on_postgres() {
    jump_clocks(Cluster::secured().on_postgres());
}
