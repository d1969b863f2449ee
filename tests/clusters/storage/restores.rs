//! Three servers with TLS and tokens are restored from a snapshot while `holdfast bench check` verifies that nothing is
//! lost but what the restore undoes, that no index or fence is reused, and that no watcher sleeps through a change.

use std::fs;
use std::thread;

use crate::rig::cluster::secured::{assert_figures, until_whole};
use crate::rig::cluster::{Cluster, Server};
use crate::rig::{Value, json, require, until};

/// Two lock IDs.
const FIRST: &str = "6f1c2a34-9d0b-4e57-8a21-3c5d7e9f0b12";
const SECOND: &str = "0b7e4d19-52c3-4a86-9f10-7a2b6c8d4e35";
/// The lock that the test takes after the snapshot.
const LOCK: &str = "own/lock";

/// The state that the test adds after the snapshot.
struct Unsaved {
    /// The modify index of the variable `own/changed`.
    index: u64,
    fence: u64,
}

fn number(value: &Value, field: &str) -> u64 {
    value[field].as_u64().unwrap_or_else(|| panic!("no {field} in {value}"))
}

/// Saves a snapshot under load, then changes a variable, creates another and takes a lock.
fn save_and_go_on(cluster: &Cluster) -> Unsaved {
    let hosts = &cluster.servers;
    until("a write", || hosts[0].put("own/changed"));
    cluster.until_bench_advances();
    cluster.snapshot("save").ok();
    cluster.until_bench_advances();
    until("a write", || hosts[1].put("own/created"));
    let fence = number(&until("a lock", || hosts[1].lock("acquire", LOCK, FIRST)), "Fence");
    Unsaved { index: number(&until("a write", || hosts[1].put("own/changed")), "ModifyIndex"), fence }
}

/// Asserts that every server has the snapshot's variables, under an index that wakes their watchers.
fn assert_restored(hosts: &[Server], unsaved: &Unsaved) {
    for host in hosts {
        let changed = until("the snapshot's value", || {
            let var = host.get("/v1/var/own/changed?stale")?;
            require(var["Items"]["by"] == hosts[0].name, &var).map(|()| var)
        });
        let index = number(&changed, "ModifyIndex");
        assert!(unsaved.index < index && index < 1 << 53, "{} is followed by {changed}", unsaved.index);
        assert_eq!(host.request("GET", "/v1/var/own/created?stale", "").0, 404);
    }
}

/// Asserts that the test's lock is granted with a higher fence than before the restore.
fn assert_fence_grows(host: &Server, unsaved: &Unsaved) {
    let granted = until("the lock", || host.lock("acquire", LOCK, SECOND));
    assert!(number(&granted, "Fence") > unsaved.fence, "fence {} is followed by {granted}", unsaved.fence);
}

/// Asserts that the bench saw one restore, and that the writes which it undid count as lost unless it is recorded.
fn assert_one_restore(cluster: &Cluster, results: &Value) {
    assert_figures(results, &["undone", "watches_changed", "locks_acquired"]);
    assert_eq!(results["restores"].as_f64(), Some(1.0), "{results:#}");
    let history = fs::read_to_string(cluster.folder().join("history")).unwrap();
    let calls: Vec<&str> = history.lines().filter(|line| !line.contains(r#""kind":"restore""#)).collect();
    fs::write(cluster.folder().join("calls"), calls.join("\n")).unwrap();
    let unexcused = cluster.holdfast("--json bench check --verify calls");
    let report: Value = serde_json::from_str(&unexcused.out).unwrap();
    assert_eq!((unexcused.status, &report["results"]["lost"]), (Some(1), &results["undone"]), "{report:#}");
}

fn restore_in_place(mut cluster: Cluster, mode: &str) {
    cluster.bootstrap();
    let bench = cluster.start_bench(&format!("--mode {mode} --restores in-place {}", cluster.health_option()));
    let unsaved = save_and_go_on(&cluster);
    let hosts = &cluster.servers;
    let watch = format!("/v1/var/own/changed?index={}&wait=5m", unsaved.index);
    thread::scope(|scope| {
        let watchers: Vec<_> = hosts.iter().map(|host| scope.spawn(|| until("a wake", || host.get(&watch)))).collect();
        let restored = cluster.snapshot("restore");
        assert_eq!(restored.status, Some(0), "{restored:?}");
        assert_restored(hosts, &unsaved);
        for watcher in watchers {
            assert_eq!(watcher.join().unwrap()["Items"]["by"], hosts[0].name);
        }
    });
    let taken = hosts[0].lock("acquire", LOCK, SECOND);
    assert!(taken.as_ref().is_err_and(|text| text.contains("with 409")), "the lock has two holders: {taken:?}");
    until("a renewal", || hosts[0].lock("renew", LOCK, FIRST));
    until("a release", || hosts[0].lock("release", LOCK, FIRST));
    assert_fence_grows(&hosts[0], &unsaved);
    until_whole(hosts);
    cluster.until_bench_advances();
    let results = cluster.finish_bench(bench);
    assert_one_restore(&cluster, &results);
}

/// Returns the names and contents of the files in a host's key ring.
fn key_ring(host: &Server) -> Vec<(String, Vec<u8>)> {
    let files = fs::read_dir(host.setup.data_dir().join("keyring")).unwrap().map(Result::unwrap);
    files.map(|file| (file.file_name().into_string().unwrap(), fs::read(file.path()).unwrap())).collect()
}

fn restore_onto_new_machines(mut cluster: Cluster, mode: &str) {
    cluster.bootstrap();
    // Health is not watched: until the restore, healthy servers refuse the bench's token.
    let bench = cluster.start_bench(&format!("--mode {mode} --restores new-cluster"));
    let unsaved = save_and_go_on(&cluster);
    let (keys, token) = (key_ring(&cluster.servers[cluster.leader()]), cluster.token());
    cluster.lose_everything();
    cluster.bootstrap();

    let refusal = cluster.snapshot("restore").failed(1);
    assert!(refusal.contains("need the recovery key"), "{refusal}");
    assert_eq!(until("a list", || cluster.servers[0].get("/v1/vars?prefix=own/")), json!([]), "a refusal restored");

    // Only the leader gets the keys, and the others must fetch them. It may lose the lead before the restore.
    until("a restore with the keys", || {
        let ring = cluster.servers[cluster.leader()].setup.data_dir().join("keyring");
        for (name, key) in &keys {
            fs::write(ring.join(name), key).unwrap();
            fs::set_permissions(ring.join(name), std::os::unix::fs::PermissionsExt::from_mode(0o600)).unwrap();
        }
        let restored = cluster.snapshot("restore");
        assert!(restored.status == Some(0) || restored.err.contains("need the recovery key"), "{restored:?}");
        require(restored.status == Some(0), restored)
    });
    cluster.set_token(&token);
    assert_restored(&cluster.servers, &unsaved);
    for host in &cluster.servers {
        until("the keys at every server", || require(keys.iter().all(|key| key_ring(host).contains(key)), &host.name));
    }
    assert_fence_grows(&cluster.servers[0], &unsaved);
    until_whole(&cluster.servers);
    cluster.until_bench_advances();
    let results = cluster.finish_bench(bench);
    assert_one_restore(&cluster, &results);
}

#[test]
fn a_restore_in_place_keeps_locks_and_wakes_watchers() {
    restore_in_place(Cluster::secured(), "session");
}

#[test]
#[ignore = "takes long"]
fn a_restore_onto_new_machines_needs_the_keys_and_reuses_no_index() {
    restore_onto_new_machines(Cluster::secured(), "library");
}

#[cfg(feature = "postgres")]
#[test]
#[ignore = "needs PostgreSQL"]
fn a_restore_in_place_on_postgres_keeps_locks_and_wakes_watchers() {
    restore_in_place(Cluster::secured().on_postgres(), "library");
}

#[cfg(feature = "postgres")]
#[test]
#[ignore = "needs PostgreSQL"]
fn a_restore_into_a_new_database_needs_the_keys_and_reuses_no_index() {
    restore_onto_new_machines(Cluster::secured().on_postgres(), "session");
}
