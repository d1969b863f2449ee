//! Backups that the servers take by themselves (R8.16): at intervals, as many as are kept, read back, and good for a
//! restore.

use std::fs;
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::{Path, PathBuf};

use crate::rig::cluster::{Cluster, Shape};
use crate::rig::consul::Consul;
use crate::rig::daemon::start_like_consul;
use crate::rig::{self, Daemon, HttpClient, Setup, Value, eventually, own_address};

const TAKEN: &str = "holdfast.backup.taken";
const KEPT: &str = "holdfast.backup.kept";
const DAMAGED: &str = "holdfast.backup.damaged";
const FAILED: &str = "holdfast.backup.failed";

/// A server's own place for backups.
fn folder(setup: &Setup) -> PathBuf {
    setup.data_dir().join("backups")
}

/// Files with the names of backups of the first region, oldest first.
fn backups(folder: &Path) -> Vec<PathBuf> {
    let Ok(listing) = fs::read_dir(folder) else { return Vec::new() };
    let is_one = |path: &PathBuf| {
        let name = path.file_name().unwrap().to_str().unwrap();
        name.starts_with("holdfast-global-2") && name.ends_with(".snap")
    };
    let mut found: Vec<PathBuf> = listing.map(|entry| entry.unwrap().path()).filter(is_one).collect();
    found.sort();
    found
}

fn mode(path: &Path) -> u32 {
    fs::metadata(path).unwrap().permissions().mode() & 0o777
}

#[track_caller]
fn until_at_least(daemon: &Daemon, metric: &str, value: f64) {
    eventually(metric, || (daemon.metric(metric) >= value).then_some(()));
}

#[track_caller]
fn until_no_more_backups(daemon: &Daemon) {
    eventually("the end of backups", || {
        let before = daemon.metric(TAKEN);
        rig::quiet_for(std::time::Duration::from_millis(1500));
        (daemon.metric(TAKEN) == before).then_some(())
    });
}

/// Other lines of configuration, put in force while it runs.
#[track_caller]
fn reconfigure(daemon: &Daemon, config: &str) {
    daemon.setup.clone().config(config);
    daemon.reload();
}

fn inspect(daemon: &Daemon, file: &Path) -> Option<Value> {
    let ran = daemon.holdfast(&["--json", "operator", "snapshot", "inspect", file.to_str().unwrap()]);
    (ran.status == Some(0)).then(|| serde_json::from_str(&ran.out).unwrap())
}

/// The newest one of at least this entry.
#[track_caller]
fn until_backup_of(daemon: &Daemon, folder: &Path, index: u64) -> PathBuf {
    eventually("a backup with what was written", || {
        let newest = backups(folder).pop()?;
        // It may have been removed for a newer one meanwhile.
        (inspect(daemon, &newest)?["index"].as_u64()? >= index).then_some(newest)
    })
}

// R8.16
#[test]
fn backups_follow_the_interval_and_retention_count() {
    let setup = Setup::new("[backup]\nevery = \"1s\"\nkeep = 2");
    let folder = folder(&setup);
    fs::DirBuilder::new().recursive(true).mode(0o700).create(&folder).unwrap();
    let foreign = ["notes", "holdfast-west-20200101T000000Z-7.snap", "holdfast-global-20200101T000000Z.snap"];
    foreign.iter().for_each(|name| fs::write(folder.join(name), name).unwrap());
    let left = folder.join("holdfast-global-20200101T000000Z-7.snap.tmp");
    fs::write(&left, "half").unwrap();
    let daemon = setup.start().with_keys();
    daemon.holdfast(&["var", "put", "app/db", "password=s3cret"]).ok();
    until_at_least(&daemon, TAKEN, 4.0);
    let kept = eventually("two backups", || {
        let found = backups(&folder);
        (found.len() == 3).then_some(found)
    });
    // The third is foreign: its name lacks the entry.
    assert!(!left.exists(), "what was left half written is gone");
    foreign.iter().for_each(|name| assert_eq!(fs::read_to_string(folder.join(name)).unwrap(), *name));
    assert!(kept[0].ends_with(foreign[2]), "{kept:?}");
    assert_eq!(mode(&folder), 0o700);
    assert_eq!((daemon.metric(KEPT), daemon.metric(DAMAGED), daemon.metric(FAILED)), (2.0, 0.0, 0.0));

    reconfigure(&daemon, "[backup]\nevery = \"0s\"");
    until_no_more_backups(&daemon);
    assert_eq!((daemon.metric(KEPT), daemon.metric("holdfast.backup.age")), (0.0, 0.0), "none are looked after");
    let newest = backups(&folder).pop().unwrap();
    assert_eq!(mode(&newest), 0o600);
    let held = inspect(&daemon, &newest).unwrap();
    assert_eq!(held["holds"]["variables"], 1, "{held}");
    assert!(!String::from_utf8_lossy(&fs::read(&newest).unwrap()).contains("s3cret"));

    // Turned on again, at an interval that has not gone by: the age of what is there counts.
    reconfigure(&daemon, "[backup]\nevery = \"1h\"\nkeep = 2");
    daemon.until_metric(KEPT, 2.0);
    until_at_least(&daemon, "holdfast.backup.age", 1.0);
    assert_eq!(daemon.metric("holdfast.backup.size"), fs::metadata(&newest).unwrap().len() as f64);
    assert_eq!(backups(&folder).pop().unwrap(), newest);
}

#[test]
fn a_new_cluster_leaves_the_backups_of_a_former_one_in_its_directory() {
    let shared = tempfile::tempdir().unwrap();
    let config = format!("[backup]\nevery = \"1s\"\nkeep = 2\ndir = {:?}", shared.path());
    let mut former = Daemon::start(&config);
    former.until_metric(KEPT, 2.0);
    former.stop();
    let kept = backups(shared.path());
    let new = Daemon::start(&config);
    let line = new.log.until("the backups of other clusters or users are not removed");
    assert!(line.contains(kept[0].file_name().unwrap().to_str().unwrap()), "{line}");
    until_at_least(&new, TAKEN, 4.0);
    eventually("two of its own", || (backups(shared.path()).len() == kept.len() + 2).then_some(()));
    assert!(backups(shared.path()).starts_with(&kept));
}

// R8.16
#[test]
fn damaged_backup_is_logged_and_not_counted() {
    let daemon = Daemon::start("[backup]\nevery = \"1s\"\nkeep = 3");
    let folder = folder(&daemon.setup);
    daemon.until_metric(KEPT, 3.0);
    reconfigure(&daemon, "[backup]\nevery = \"1h\"\nkeep = 3");
    let three = eventually("three at rest", || {
        let found = backups(&folder);
        (found.len() == 3 && daemon.metric(KEPT) == 3.0).then_some(found)
    });
    let mut bytes = fs::read(&three[1]).unwrap();
    let middle = bytes.len() / 2;
    // A single bit may only change how a run of zeros is compressed.
    bytes[middle..middle + 16].iter_mut().for_each(|byte| *byte ^= 0xff);
    fs::write(&three[1], &bytes).unwrap();

    // Read back at the next round: here that of a change.
    reconfigure(&daemon, "[backup]\nevery = \"1h\"\nkeep = 4");
    let line = daemon.log.until("backup is damaged: ");
    assert!(line.contains(" ERROR ") && line.contains(three[1].to_str().unwrap()), "{line}");
    daemon.until_metric(DAMAGED, 1.0);
    assert_eq!(daemon.metric(KEPT), 2.0);
    assert_eq!(backups(&folder), three, "the two good ones are there, and the damaged one to be looked at");

    // With the two good ones a third and a fourth are kept: the damaged one takes no place.
    let taken = daemon.metric(TAKEN);
    reconfigure(&daemon, "[backup]\nevery = \"1s\"\nkeep = 4");
    until_at_least(&daemon, TAKEN, taken + 2.0);
    daemon.until_metric(KEPT, 4.0);
    eventually("the end of the damaged one", || (!three[1].exists()).then_some(()));
    daemon.until_metric(DAMAGED, 0.0);
    assert_eq!(daemon.metric(FAILED), 0.0);
}

// R8.16
#[test]
fn missing_backup_folder_is_logged_and_retried() {
    let outside = tempfile::tempdir().unwrap();
    let mount = outside.path().join("mount");
    let dir = mount.join("holdfast");
    let daemon = Daemon::start(&format!("[backup]\nevery = \"1s\"\ndir = {dir:?}")).with_keys();
    until_at_least(&daemon, FAILED, 2.0);
    let line = daemon.log.until("no backup: ");
    assert!(line.contains(" ERROR ") && line.contains(dir.to_str().unwrap()), "{line}");
    assert!(line.contains("No such file or directory") && line.contains("retry=1s"), "{line}");
    assert!(!mount.exists(), "nothing is put in the place of what is not mounted");
    daemon.holdfast(&["var", "put", "app/db", "k=v"]).ok();
    assert_eq!((daemon.metric(TAKEN), daemon.metric(KEPT)), (0.0, 0.0));
    fs::create_dir(&mount).unwrap();
    until_at_least(&daemon, TAKEN, 1.0);
    assert_eq!(mode(&dir), 0o700);
}

// R8.16: the drill of holdfast-backup(7).
#[test]
fn a_backup_and_the_key_ring_make_a_new_server_of_the_same_state() {
    let daemon = Daemon::start("[backup]\nevery = \"1s\"").with_keys();
    daemon.holdfast(&["var", "put", "app/db", "password=s3cret"]).ok();
    let index = daemon.holdfast(&["--json", "var", "get", "app/db"]).json()["modify_index"].as_u64().unwrap();
    let backup = until_backup_of(&daemon, &folder(&daemon.setup), index);
    let fresh = Setup::new("");
    let (ring, copy) = (daemon.setup.data_dir().join("keyring"), fresh.data_dir().join("keyring"));
    fs::DirBuilder::new().recursive(true).mode(0o700).create(&copy).unwrap();
    for entry in fs::read_dir(&ring).unwrap() {
        let path = entry.unwrap().path();
        fs::copy(&path, copy.join(path.file_name().unwrap())).unwrap();
    }
    let kept = fresh.folder().join("kept.snap");
    fs::copy(&backup, &kept).unwrap();
    drop(daemon);

    let restored = fresh.start();
    restored.holdfast(&["operator", "snapshot", "restore", kept.to_str().unwrap()]).ok();
    let read = eventually("the variable", || {
        let ran = restored.holdfast(&["--json", "var", "get", "app/db"]);
        (ran.status == Some(0)).then(|| serde_json::from_str::<Value>(&ran.out).unwrap())
    });
    assert_eq!(read["items"]["password"], "s3cret");
    restored.holdfast(&["var", "put", "app/other", "k=v"]).ok();

    // Without the keys, only a forced restore proceeds. It brings back everything but the items.
    let without = Setup::new("").start();
    let unforced = without.holdfast(&["operator", "snapshot", "restore", kept.to_str().unwrap()]);
    assert!(unforced.status == Some(1) && unforced.err.contains("recovery key"), "{unforced:?}");
    let forced = without.holdfast(&["operator", "snapshot", "restore", "--force", kept.to_str().unwrap()]);
    assert_eq!(forced.status, Some(0), "{forced:?}");
    let listed = without.holdfast(&["var", "list"]).ok();
    assert!(listed.contains("app/db"), "{listed}");
    let refused = without.holdfast(&["var", "get", "app/db"]);
    assert!(refused.status != Some(0) && !refused.out.contains("s3cret"), "{refused:?}");
}

// R8.16
#[test]
fn each_server_takes_backups_unless_it_is_cut_off() {
    let mut cluster = Cluster::start(Shape::of(3).tables("[backup]\nevery = \"1s\"\nkeep = 3"));
    let index = cluster.put(cluster.until_leader(), "rig/kept", 7).unwrap();
    for at in 0..3 {
        until_backup_of(cluster.daemon(at), &folder(&cluster.servers[at].setup), index);
    }
    let last = cluster.running_but(cluster.until_leader())[0];
    cluster.running_but(last).into_iter().for_each(|at| cluster.kill(at));
    until_no_more_backups(cluster.daemon(last));
}

#[test]
fn servers_that_share_a_directory_take_each_backup_once() {
    let shared = tempfile::tempdir().unwrap();
    let mut cluster =
        Cluster::start(Shape::of(3).tables(&format!("[backup]\nevery = \"1h\"\ndir = {:?}", shared.path())));
    (0..3).for_each(|at| cluster.daemon(at).until_metric(KEPT, 1.0));
    let leader = cluster.until_leader();
    let index = cluster.put(leader, "rig/kept", 7).unwrap();
    cluster.daemon(leader).holdfast(&["operator", "keyring", "rotate"]).ok();
    let newest = until_backup_of(cluster.daemon(leader), shared.path(), index + 1);
    let bytes = fs::metadata(&newest).unwrap().len() as f64;
    (0..3).for_each(|at| cluster.daemon(at).until_metric("holdfast.backup.size", bytes));
    let total = |metric| (0..3).map(|at| cluster.daemon(at).metric(metric)).sum::<f64>();
    eventually("the counters", || (total(TAKEN) == backups(shared.path()).len() as f64).then_some(()));
    assert_eq!((total(FAILED), total(KEPT)), (0.0, 3.0));
    (0..3).for_each(|at| cluster.kill(at));
    assert!(backups(shared.path()).len() <= 2, "{:?}", backups(shared.path()));
}

fn container(dir: &Path, acl: &str) -> Daemon {
    let acl = format!("-hcl=acl {{ enabled = true {acl} }}");
    start_like_consul(own_address(), dir, &["-server", "-bootstrap", "-ui", &acl, "--set", "backup.every=1s"])
}

#[test]
fn a_containers_backup_opens_with_its_token_or_else_health_asks_for_the_recovery_key() {
    let volumes = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let with = container(volumes[0].path(), "tokens { initial_management = \"my-root\" }");
    let without = container(volumes[1].path(), "");
    let warns = |daemon: &Daemon| {
        let health = HttpClient::dial(Consul::of(daemon).address).get("/ui/api/v1/holdfast/health");
        health.text().contains("recovery_key_unsaved")
    };
    Consul::of(&with).with_token("my-root").ready();
    let index = with.holdfast_as("my-root", &["--json", "var", "put", "app/db", "k=s3cret"]).json()["index"].take();
    let (kept, token) = (with.setup.folder().join("kept.snap"), with.setup.folder().join("token"));
    let scheduled = until_backup_of(&with, &volumes[0].path().join("holdfast/backups"), index.as_u64().unwrap());
    fs::copy(scheduled, &kept).unwrap();
    assert_eq!((&inspect(&with, &kept).unwrap()["readable_secrets"], warns(&with)), (&false.into(), false));
    let [kept, token] = [&kept, &token].map(|path| path.to_str().unwrap());
    let export = ["var", "export", "--snapshot", kept, "--keyring", token, "app"];
    fs::write(token, "another\n").unwrap();
    assert!(with.holdfast(&export).failed(2).contains("management token"));
    fs::write(token, "my-root\n").unwrap();
    assert!(with.holdfast(&export).out.contains("s3cret"));

    eventually("the warning", || warns(&without).then_some(()));
    without.log.until("backup taken");
    let root = without.holdfast(&["--json", "acl", "bootstrap"]).out;
    let root = serde_json::from_str::<Value>(&root).unwrap()["secret"].as_str().unwrap().to_owned();
    without.holdfast_as(&root, &["operator", "keyring", "recovery-key"]).ok();
    eventually("the end of the warning", || (!warns(&without)).then_some(()));

    let refused = without.holdfast_as(&root, &["operator", "snapshot", "restore", kept]);
    assert!(refused.failed(1).contains("management token"));
    let restored = without.holdfast_as(&root, &["operator", "snapshot", "restore", "--keyring", token, kept]);
    assert_eq!(restored.status, Some(0), "{restored:?}");
    eventually("the variable", || without.holdfast_as("my-root", &["var", "get", "app/db"]).out.find("s3cret"));
}
