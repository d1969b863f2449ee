//! A restore saves the present state first, says how to go back, and asks at a terminal.

use std::fs;
use std::io::Write;
use std::process::{Command, Stdio};

use crate::rig::cli::{self, Follow};
use crate::rig::{Daemon, HttpClient, eventually};

/// Returns a server with the variable `later`, and a snapshot from before it.
fn with_snapshot() -> (Daemon, String) {
    let daemon = Daemon::start("").with_keys();
    let file = daemon.setup.folder().join("early.snap").display().to_string();
    daemon.holdfast(&["operator", "snapshot", "save", &file]).ok();
    daemon.holdfast(&["var", "put", "later", "k=v"]).ok();
    (daemon, file)
}

fn has_later(daemon: &Daemon) -> bool {
    daemon.holdfast(&["var", "get", "later"]).status == Some(0)
}

#[test]
fn the_printed_command_takes_a_series_of_restores_back() {
    let (daemon, file) = with_snapshot();
    let said = daemon.holdfast(&["operator", "snapshot", "restore", &file]).ok();
    let way_back: Vec<&str> = said.lines().last().unwrap().split_whitespace().collect();
    assert_eq!(way_back[..4], ["holdfast", "operator", "snapshot", "restore"], "{said}");
    for _ in 0..7 {
        let backup = &daemon.holdfast(&["operator", "snapshot", "restore", "--json", &file]).json()["backup"];
        assert!(backup["file"].as_str().unwrap().contains("/backups/before-restore-"), "{backup}");
    }
    let files = fs::read_dir(daemon.setup.data_dir().join("backups")).unwrap().map(|file| file.unwrap().file_name());
    assert_eq!(files.filter(|name| name.to_string_lossy().starts_with("before-restore-")).count(), 6);
    assert!(!has_later(&daemon));
    daemon.holdfast(&way_back[1..]).ok();
    assert!(has_later(&daemon));
}

#[test]
fn a_restore_that_cannot_save_the_present_state_needs_no_backup() {
    let (daemon, file) = with_snapshot();
    fs::write(daemon.setup.data_dir().join("backups"), "no directory").unwrap();
    let refusal = daemon.holdfast(&["operator", "snapshot", "restore", &file]).failed(1);
    assert!(refusal.contains("--no-backup") && refusal.contains("/backups"), "{refusal}");
    let put = |path| HttpClient::dial(daemon.http).request("PUT", path, &[], &fs::read(&file).unwrap()).status;
    assert_eq!((put("/v1/operator/snapshot"), has_later(&daemon)), (409, true));
    assert_eq!((put("/v1/operator/snapshot?no_backup=true"), has_later(&daemon)), (200, false));
    assert_eq!(daemon.holdfast(&["operator", "snapshot", "restore", "--no-backup", &file]).ok().lines().count(), 1);
}

#[test]
#[ignore = "needs the program script"]
fn a_restore_describes_the_snapshot_and_asks_at_a_terminal() {
    let (daemon, file) = with_snapshot();
    for (option, answer, status) in [("", "\n", 1), ("", "y\n", 0), ("--yes", "", 0)] {
        let screen = daemon.setup.folder().join(format!("screen-{}", answer.len()));
        let mut script = Command::new("script");
        script.args(["-qefc", &format!("\"$PROGRAM\" operator snapshot restore {option} {file}")]).arg(&screen);
        script.env("SHELL", "/bin/sh").env("PROGRAM", cli::program().get_program()).stdin(Stdio::piped());
        script.env("HOLDFAST_RPC_ADDR", daemon.rpc.to_string()).env("XDG_CONFIG_HOME", "/nonexistent");
        let mut restore = Follow::start(script.env_remove("HOLDFAST_TOKEN").env_remove("HOLDFAST_PROFILE"));
        if !answer.is_empty() {
            let shown =
                eventually("the question", || fs::read_to_string(&screen).ok().filter(|it| it.contains("[y/N]")));
            assert!(shown.contains("last write was") && shown.contains("Variables          0"), "{shown}");
            restore.child.stdin.as_mut().unwrap().write_all(answer.as_bytes()).unwrap();
        }
        assert_eq!((restore.status(), has_later(&daemon)), (Some(status), status == 1));
    }
}
