//! Three servers with TLS and tokens rotate and remove keys while servers are killed.
//!
//! `HOLDFAST_ROTATION_VARIABLES=N` sets the number of variables that are re-encrypted under `holdfast bench check`.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::thread;
use std::time::Duration;

use crate::rig::cluster::secured::until_whole;
use crate::rig::cluster::{Cluster, Server};
use crate::rig::{Value, eventually, json, quiet_for, require, until};

/// The line with which a leader starts or continues re-encryption, and the one with which it finishes.
const STARTED: &str = "re-encrypting variables";
const FINISHED: &str = "all variables are encrypted with the newest key";
/// Variables written by one transaction.
const TXN_WRITES: usize = 64;

fn write_variables(host: &Server, count: usize) {
    for from in (0..count).step_by(TXN_WRITES) {
        let op =
            |nth: usize| json!({"Op": "set", "Var": {"Path": format!("old/{nth}"), "Items": {"n": nth.to_string()}}});
        let ops: Vec<Value> = (from..count.min(from + TXN_WRITES)).map(op).collect();
        until("a transaction", || host.json("PUT", "/v1/holdfast/txn", &json!({ "Ops": ops }).to_string()));
    }
}

/// Waits until each host reads a sample of the variables from its own state.
fn until_readable(hosts: &[Server], count: usize) {
    for (host, nth) in hosts.iter().flat_map(|host| [0, count / 2, count - 1].map(|nth| (host, nth))) {
        let var = until("a variable", || host.get(&format!("/v1/var/old/{nth}?stale")));
        assert_eq!(var["Items"]["n"], nth.to_string());
    }
}

fn rotate(host: &Server) {
    until("a rotation", || host.json("PUT", "/v1/operator/keyring/rotate?full=true", ""));
}

/// Waits until re-encryption has finished, then removes all keys but the newest and returns their IDs.
fn remove_old_keys(host: &Server) -> Vec<String> {
    let old: Vec<String> = until("the end of re-encryption", || {
        let listed = host.get("/v1/operator/keyring/keys")?;
        let old = &listed.as_array().unwrap()[1..];
        require(old.iter().all(|key| key["State"] == "inactive"), &listed)?;
        Ok(old.iter().map(|key| key["KeyID"].as_str().unwrap().to_owned()).collect())
    });
    for key_id in &old {
        let removal = || host.request("DELETE", &format!("/v1/operator/keyring/key/{key_id}"), "");
        until("a removal", || {
            let (status, text) = removal();
            require(matches!(status, 200 | 404), text)
        });
    }
    assert!(!old.is_empty());
    old
}

fn until_gone(hosts: &[Server], key_ids: &[String]) {
    for (host, key_id) in hosts.iter().flat_map(|host| key_ids.iter().map(move |key_id| (host, key_id))) {
        let file = host.setup.data_dir().join(format!("keyring/{key_id}.pk8"));
        until("a removed key's file to go", || require(!file.exists(), (&host.name, key_id)));
    }
}

/// Writes and reads through one host, and collects the failures that its own outages do not explain.
struct Prober {
    /// Number of times that the host was killed or became healthy again, which is odd while it is out.
    changes: Arc<AtomicUsize>,
    stop: Arc<AtomicBool>,
    thread: thread::JoinHandle<Vec<String>>,
}

impl Prober {
    fn start(host: &Server) -> Prober {
        let (changes, stop) = (Arc::new(AtomicUsize::new(0)), Arc::new(AtomicBool::new(false)));
        let (host, seen, stopped) = (host.handle(), Arc::clone(&changes), Arc::clone(&stop));
        let thread = thread::spawn(move || {
            let mut failures = Vec::new();
            // The second condition ends the thread of a test that has failed.
            while !stopped.load(SeqCst) && Arc::strong_count(&stopped) > 1 {
                let before = seen.load(SeqCst);
                let result = host.put(&format!("probe/{}", host.name)).and_then(|_| host.get("/v1/var/old/0"));
                failures.extend(result.err().filter(|_| before % 2 == 0 && seen.load(SeqCst) == before));
                quiet_for(Duration::from_millis(20));
            }
            failures
        });
        Prober { changes, stop, thread }
    }

    fn failures(self) -> Vec<String> {
        self.stop.store(true, SeqCst);
        self.thread.join().unwrap()
    }
}

/// Returns how often each host has logged a line.
fn counts(cluster: &Cluster, line: &str) -> Vec<usize> {
    cluster.servers.iter().map(|host| host.daemon().log.count(line)).collect()
}

/// Starts a full rotation, and kills and restarts up to two leaders that work on it. Returns whether both were killed
/// before they had finished.
fn rotate_and_kill_twice(cluster: &mut Cluster, probers: &[Prober]) -> bool {
    let (mut started, finished) = (counts(cluster, STARTED), counts(cluster, FINISHED));
    let (mut killed, mut is_in_time) = (Vec::new(), true);
    rotate(&cluster.servers[0]);
    while is_in_time && killed.len() < 2 {
        let is_done =
            || cluster.servers[0].get("/v1/operator/keyring/keys").is_ok_and(|keys| keys[1]["State"] == "inactive");
        let leader = eventually("a leader that re-encrypts", || {
            let working = || counts(cluster, STARTED).iter().zip(&started).position(|(now, before)| now > before);
            working().map(Some).or_else(|| is_done().then(working))
        });
        let Some(leader) = leader else { break };
        if !killed.contains(&leader) {
            probers[leader].changes.fetch_add(1, SeqCst);
        }
        let mut daemon = cluster.servers[leader].daemon.take().unwrap();
        daemon.kill();
        daemon.log.until_end();
        is_in_time = daemon.log.count(FINISHED) == if killed.contains(&leader) { 0 } else { finished[leader] };
        killed.push(leader);
        started[leader] = 0;
        cluster.run(leader);
    }
    until_whole(&cluster.servers);
    let is_twice = is_in_time && killed.len() == 2;
    killed.dedup();
    for host in killed {
        probers[host].changes.fetch_add(1, SeqCst);
    }
    is_twice
}

#[test]
#[ignore = "takes long"]
fn a_full_rotation_finishes_although_the_leader_is_killed_twice() {
    let count = std::env::var("HOLDFAST_ROTATION_VARIABLES").map_or(5_000, |count| count.parse().unwrap());
    let mut cluster = Cluster::secured();
    cluster.bootstrap();
    write_variables(&cluster.servers[0], count);
    let bench = cluster.start_bench("--mode session");
    let probers: Vec<Prober> = cluster.servers.iter().map(Prober::start).collect();
    // On a loaded machine a leader may finish before the test gets to kill it.
    assert!((0..5).any(|_| rotate_and_kill_twice(&mut cluster, &probers)), "no leader was killed in time");
    let old = remove_old_keys(&cluster.servers[0]);
    until_gone(&cluster.servers, &old);
    until_readable(&cluster.servers, count);
    cluster.until_bench_advances();
    assert_eq!(probers.into_iter().flat_map(Prober::failures).collect::<Vec<_>>(), [""; 0]);
    let results = cluster.finish_bench(bench);
    assert_eq!(results["unknown"].as_f64(), Some(0.0), "{results:#}");
}

fn remove_while_one_is_down_then_restore(mut cluster: Cluster) {
    cluster.bootstrap();
    write_variables(&cluster.servers[0], 10);
    cluster.snapshot("save").ok();
    let down = if cluster.leader() == 2 { 1 } else { 2 };
    cluster.servers[down].daemon = None;
    rotate(&cluster.servers[0]);
    let old = remove_old_keys(&cluster.servers[0]);
    cluster.run(down);
    until_gone(&cluster.servers, &old);
    until_readable(&cluster.servers, 10);

    // The snapshot carries the key. Its variables move to the newest key, because the old one may have leaked.
    cluster.snapshot("restore").ok();
    until_readable(&cluster.servers, 10);
    until_gone(&cluster.servers, &old);
    cluster.snapshot("restore --all").ok();
    // A replay of the removal must not cost the key.
    cluster.servers[down].daemon = None;
    cluster.run(down);
    until_readable(&cluster.servers, 10);
    assert_eq!(remove_old_keys(&cluster.servers[0]), old);
    until_gone(&cluster.servers, &old);
    until_readable(&cluster.servers, 10);
}

#[test]
fn a_removed_key_leaves_a_server_that_was_down_and_returns_with_a_restore() {
    remove_while_one_is_down_then_restore(Cluster::secured());
}

#[cfg(feature = "postgres")]
#[test]
#[ignore = "needs PostgreSQL"]
fn on_postgres_a_removed_key_leaves_a_server_that_was_down_and_returns_with_a_restore() {
    remove_while_one_is_down_then_restore(Cluster::secured().on_postgres());
}

#[test]
#[ignore = "takes long"]
fn a_server_that_was_down_loads_the_newest_of_many_keys() {
    let mut cluster = Cluster::secured();
    cluster.bootstrap();
    let down = if cluster.leader() == 2 { 1 } else { 2 };
    cluster.servers[down].daemon = None;
    (0..70).for_each(|_| rotate(&cluster.servers[0]));
    write_variables(&cluster.servers[0], 1);
    cluster.run(down);
    until_whole(&cluster.servers);
    until_readable(&cluster.servers, 1);
    cluster.servers[down].daemon().log.until("keys that were missing are on this server now");
    // Without the others, it cannot forward a read for which it lacks the key.
    let alone = cluster.servers.remove(down);
    cluster.servers.clear();
    until_readable(&[alone], 1);
}
