//! An agent that cannot write its files, or finds them empty.

use std::fs;
use std::path::PathBuf;

use rustix::process::Signal;

use super::states::{agent, await_instances, register, run};
use crate::consul::discovery::put;
use crate::rig::cluster::SmallDisk;
use crate::rig::consul::Consul;
use crate::rig::{Daemon, Value, eventually, json};

const EXPECTED: [&str; 3] = ["one failed failing", "one ordered maintenance", "one resting maintenance"];

fn agent_with_instances(server: &Daemon) -> Daemon {
    let one = agent(server, "one");
    for (port, id) in (1..).zip(["gone", "failed", "resting", "ordered"]) {
        register(&one, "web", id, port, "passing");
    }
    one
}

/// Returns an agent with changes that it cannot save, and the directories that are in its way.
fn agent_with_unsaved_changes(server: &Daemon) -> (Daemon, [PathBuf; 2]) {
    let one = agent_with_instances(server);
    // A new version of a file is first written under such a name.
    let obstacles = ["registrations.new", "maintenance.new"].map(|name| server.setup.folder().join("one").join(name));
    obstacles.iter().for_each(|path| fs::create_dir(path).unwrap());
    change_instances(server, &one);
    put(&Consul::of(&one), "service/register", json!({ "Name": "web", "ID": "refused" }), 500);
    await_instances(server, "web", &EXPECTED);
    (one, obstacles)
}

fn change_instances(server: &Daemon, one: &Daemon) {
    let consul = Consul::of(one);
    for path in ["service/deregister/gone", "check/fail/service:failed", "service/maintenance/resting?enable=true"] {
        put(&consul, path, Value::Null, 200);
    }
    let stats = format!(
        "GET /v1/client/stats?node_id={}",
        run(server, "node status --json one").json()["id"].as_str().unwrap()
    );
    eventually("a call to the node", || (server.http(&stats).status == 200).then_some(()));
    run(server, "service maintenance --port 4 web one").ok();
}

/// Checks what a restarted agent publishes.
fn assert_changes_are_kept(server: &Daemon, one: &Daemon) {
    register(one, "other", "other", 5, "passing");
    await_instances(server, "other", &["one other passing"]);
    await_instances(server, "web", &EXPECTED);
}

#[test]
fn removals_failures_and_maintenances_take_effect_and_are_saved_once_there_is_room() {
    let server = Daemon::start("");
    let (one, obstacles) = agent_with_unsaved_changes(&server);
    let is_reported = || one.http("GET /v1/holdfast/health").text().contains("registrations_unsaved");
    eventually("the condition", || is_reported().then_some(()));
    one.signal(Signal::USR2);
    one.log.until("would undo unsaved changes");
    obstacles.iter().for_each(|path| fs::remove_dir(path).unwrap());
    eventually("the saves", || (!is_reported()).then_some(()));
    assert_changes_are_kept(&server, &one.killed_and_again());
}

#[test]
fn a_restart_right_after_making_room_undoes_nothing() {
    let server = Daemon::start("");
    let (mut one, obstacles) = agent_with_unsaved_changes(&server);
    obstacles.iter().for_each(|path| fs::remove_dir(path).unwrap());
    one.stop();
    assert_changes_are_kept(&server, &one.setup.start());
}

#[test]
#[ignore = "mounts a file system"]
fn changes_on_a_disk_that_stays_full_survive_a_crash() {
    let server = Daemon::start("");
    let disk = SmallDisk::at(&server.setup.folder().join("one"), "2m");
    let one = agent_with_instances(&server);
    disk.fill(0);
    change_instances(&server, &one);
    assert_changes_are_kept(&server, &one.killed_and_again());
    assert_eq!(disk.free(), 0);
}

#[test]
fn empty_files_do_not_stop_the_start() {
    let server = Daemon::start("");
    let mut one = agent(&server, "one");
    register(&one, "web", "lost", 1, "passing");
    one.kill();
    for name in ["registrations.json", "maintenance.json", "from-consul.json", "servers"] {
        fs::write(server.setup.folder().join("one").join(name), "").unwrap();
    }
    let one = one.setup.start();
    one.log.until("registrations.json is empty");
    register(&one, "web", "new", 2, "passing");
    await_instances(&server, "web", &["one new passing"]);
}
