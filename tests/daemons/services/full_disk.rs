//! An agent that cannot write its files, or finds them empty.

use std::fs;
use std::path::PathBuf;

use rustix::process::Signal;

use super::states::{agent, await_instances, register, run};
use crate::consul::discovery::put;
use crate::rig::consul::Consul;
use crate::rig::{Daemon, Value, eventually, json};

const EXPECTED: [&str; 3] = ["one failed failing", "one ordered maintenance", "one resting maintenance"];

/// Returns an agent with changes that it cannot save, and the directories that are in its way.
fn agent_with_unsaved_changes(server: &Daemon) -> (Daemon, [PathBuf; 2]) {
    let one = agent(server, "one");
    for (port, id) in (1..).zip(["gone", "failed", "resting", "ordered"]) {
        register(&one, "web", id, port, "passing");
    }
    // A new version of a file is first written under such a name.
    let obstacles = ["registrations.new", "maintenance.new"].map(|name| server.setup.folder().join("one").join(name));
    obstacles.iter().for_each(|path| fs::create_dir(path).unwrap());
    let consul = Consul::of(&one);
    for path in ["service/deregister/gone", "check/fail/service:failed", "service/maintenance/resting?enable=true"] {
        put(&consul, path, Value::Null, 200);
    }
    put(&consul, "service/register", json!({ "Name": "web", "ID": "refused" }), 500);
    let stats = format!(
        "GET /v1/client/stats?node_id={}",
        run(server, "node status --json one").json()["id"].as_str().unwrap()
    );
    eventually("a call to the node", || (server.http(&stats).status == 200).then_some(()));
    run(server, "service maintenance --port 4 web one").ok();
    await_instances(server, "web", &EXPECTED);
    (one, obstacles)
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
