//! `var lock --once-per`.

use std::fs;

use rustix::process::Signal;

use super::{HOLDFAST, fresh, is_held, put};
use crate::rig::cli::{Follow, Ran};
use crate::rig::{Daemon, eventually};

const DAILY: [&str; 4] = ["var", "lock", "--once-per", "24h"];

fn daily(daemon: &Daemon, script: &str) -> Ran {
    daemon.holdfast(&[&DAILY[..], &["job", "--", "sh", "-c", script]].concat())
}

#[track_caller]
fn assert_skipped(ran: &Ran) {
    assert!(ran.status == Some(0) && ran.out.is_empty() && ran.err.contains("skipped: job runs once per"), "{ran:?}");
}

#[test]
fn only_a_successful_run_counts() {
    let daemon = fresh();
    assert_eq!(daily(&daemon, "exit 3").status, Some(3));
    assert_eq!(daily(&daemon, "kill -KILL $$").status, Some(137));
    let short = ["--ttl", "2s", "--delay", "1s", "--kill-after", "500ms"];
    let killed = daemon.follow(&[&DAILY[..], &short, &["job", "--", "sh", "-c", "echo up; sleep 1000"]].concat());
    killed.out.until("up");
    killed.signal(Signal::KILL);
    eventually("the end of the lock", || (!is_held(&daemon, "job")).then_some(()));

    assert_eq!(daily(&daemon, &format!("{HOLDFAST} var put --force job own=item >/dev/null; echo ran")).ok(), "ran\n");
    assert_skipped(&daily(&daemon, "echo ran"));
    assert!(!is_held(&daemon, "job"));
    assert_eq!(daemon.holdfast(&["var", "get", "--item", "own", "job"]).ok(), "item");
    // Without the option the command always runs, and the record stays.
    let record = || daemon.holdfast(&["var", "get", "--item", "holdfast_last_run", "job"]).ok();
    let before = record();
    assert_eq!(daemon.holdfast(&["var", "lock", "job", "echo", "ran"]).ok(), "ran\n");
    assert_skipped(&daily(&daemon, "echo ran"));
    assert_eq!(record(), before);
}

#[test]
fn the_period_counts_from_the_start_of_the_run_and_a_bad_record_skips_nothing() {
    let daemon = fresh();
    let line = |script| ["var", "lock", "--once-per", "300ms", "job", "--", "sh", "-c", script];
    daemon.holdfast(&line("sleep 0.3")).ok();
    assert_eq!(daemon.holdfast(&line("echo ran")).ok(), "ran\n");
    for record in ["holdfast_last_run=2200-01-01T00:00:00Z", "holdfast_last_run=never"] {
        put(&daemon, "job", &[record]);
        let ran = daily(&daemon, "echo ran");
        assert!(ran.out == "ran\n" && ran.err.contains("is not a past time"), "{ran:?}");
        assert_skipped(&daily(&daemon, "echo ran"));
    }
    daemon.holdfast(&["var", "lock", "--once-per", "0s", "job", "true"]).failed(2);
}

#[test]
fn an_aligned_period_ends_with_the_calendars() {
    let daemon = fresh();
    // These periods begin in 1970 or 2000, and last for 200 years.
    let run = |aligned| daemon.holdfast(&["var", "lock", "--once-per", "73000d", aligned, "job", "echo", "ran"]);
    put(&daemon, "job", &["holdfast_last_run=1999-01-01T00:00:00Z"]);
    let skipped = run("--aligned");
    assert_skipped(&skipped);
    assert!(skipped.err.contains("the next period begins at 2169-"), "{skipped:?}");
    assert_eq!(run("--aligned=11000d").ok(), "ran\n");
    assert_skipped(&run("--aligned=11000d"));
    run("--aligned=73000d").failed(2);
    let spaced = daemon.holdfast(&[&DAILY[..], &["--aligned", "3h", "job", "--", "true"]].concat());
    assert!(spaced.failed(2).contains("write --aligned=3h"));
}

#[test]
#[ignore = "needs libfaketime"]
fn of_machines_that_start_together_with_wrong_clocks_one_runs() {
    let daemon = fresh();
    let folders = fs::read_dir("/usr/lib").unwrap().flatten().map(|entry| entry.path());
    let mut libraries = folders.chain(["/usr/lib".into()]).map(|folder| folder.join("faketime/libfaketimeMT.so.1"));
    let library =
        libraries.find(|path| path.exists()).expect("SKIP: libfaketime is missing (Debian package libfaketime)");
    let start = |offset: &&str| {
        let mut command = daemon.cli();
        command.env("LD_PRELOAD", &library).env("FAKETIME", offset).env("FAKETIME_DONT_FAKE_MONOTONIC", "1");
        Follow::start(command.args(DAILY).args(["--wait", "40s", "job", "echo", "ran"]))
    };
    let mut runs = 0;
    for mut machine in ["-9d", "-3d", "+0d", "+3d", "+9d"].iter().map(start).collect::<Vec<_>>() {
        assert_eq!(machine.status(), Some(0), "{:?}", machine.err.lines());
        machine.out.until_end();
        runs += machine.out.count("ran");
    }
    assert_eq!(runs, 1);
}
