//! `var exec`, with and without `--watch`.

use rustix::process::Signal;

use super::{fresh, put};
use crate::rig::Setup;
use crate::rig::cli::{Ran, program_at, runs, until_gone};

/// Prints its settings and its process ID, and runs until it is ended.
const SERVICE: &str = "echo \"up $a $b $$\"; exec sleep 1000";

fn pid_in(line: &str) -> u32 {
    line.rsplit(' ').next().unwrap().parse().unwrap()
}

#[test]
fn items_reach_the_command_as_data() {
    let daemon = fresh();
    let value = "$(touch ran) `touch ran`; 'x' \"y\"\r\n\\";
    put(&daemon, "common", &["a=common", "b=common", "tls.crt=s3cret"]);
    put(&daemon, "web", &[&format!("b={value}")]);
    let mut command = daemon.cli();
    command.current_dir(daemon.setup.folder()).env("a", "inherited");
    let ran = Ran::of(command.args(["var", "exec", "common", "/web", "--", "printenv", "a", "b"]).output().unwrap());
    assert_eq!((ran.status, ran.out), (Some(0), format!("common\n{value}\n")));
    assert!(ran.err.contains("\"tls.crt\" of common is left out") && !ran.err.contains("s3cret"), "{}", ran.err);
    assert!(!daemon.setup.folder().join("ran").exists());
    for start in [&["var", "exec"][..], &["var", "exec", "--watch"]] {
        assert_eq!(daemon.holdfast(&[start, &["web", "--", "sh", "-c", "exit 7"]].concat()).status, Some(7));
        daemon.holdfast(&[start, &["web", "--", "/nonexistent"]].concat()).failed(127);
        assert!(daemon.holdfast(&[start, &["web", "none", "--", "true"]].concat()).failed(1).contains("\"none\""));
    }
    assert!(daemon.holdfast(&["var", "exec", "web", "true"]).failed(2).contains("-- <COMMAND>"));
}

#[test]
fn a_value_of_one_line_reaches_an_environment_without_its_line_end() {
    let daemon = fresh();
    put(&daemon, "db", &["b=windows\r\n", "c=two\nlines\n"]);
    daemon.holdfast_reads(b"hunter2\n", &["var", "set", "db", "a=-"]).ok();
    assert_eq!(daemon.holdfast(&["var", "get", "--item", "a", "db"]).ok(), "hunter2\n");
    for start in [&["var", "exec"][..], &["var", "exec", "--watch"]] {
        let printed = daemon.holdfast(&[start, &["db", "--", "printenv", "a", "b", "c"]].concat()).ok();
        assert_eq!(printed, "hunter2\nwindows\ntwo\nlines\n\n");
    }
    assert_eq!(daemon.holdfast(&["var", "get", "--env", "db"]).ok(), "a=hunter2\nb=windows\nc='two\nlines\n'\n");
}

#[test]
fn a_users_command_keeps_the_descriptors_of_its_caller_and_gets_none_of_holdfasts() {
    let daemon = fresh();
    put(&daemon, "db", &["a=1"]);
    let list = |holdfast: &str| {
        let mut shell = program_at("sh".as_ref());
        let cli = daemon.cli();
        shell.envs(cli.get_envs().filter_map(|(name, value)| Some((name, value?))));
        let script = format!("exec {holdfast} ls /proc/self/fd 7</dev/null");
        Ran::of(shell.args(["-c", &script, "sh"]).arg(cli.get_program()).output().unwrap()).ok()
    };
    let of_caller = list("");
    assert!(of_caller.contains("7\n"), "{of_caller}");
    for verb in ["exec", "exec --watch", "lock"] {
        assert_eq!(list(&format!("\"$@\" var {verb} db --")), of_caller, "{verb}");
    }
}

#[test]
fn items_that_cannot_be_passed_safely_start_nothing() {
    let daemon = fresh();
    put(&daemon, "loader", &["BASH_ENV=s3cret"]);
    daemon.holdfast_reads(b"s3cret\0", &["var", "put", "nul", "k=-"]).ok();
    for (path, part) in [("loader", "--allow BASH_ENV"), ("nul", "NUL")] {
        let ran = daemon.holdfast(&["var", "exec", path, "--", "echo", "ran"]);
        assert_eq!(ran.out, "");
        let output = ran.failed(1);
        assert!(output.contains(part) && !output.contains("s3cret"), "{output}");
    }
    for (option, text, name) in [("--prefix", "APP_", "APP_BASH_ENV"), ("--allow", "BASH_ENV", "BASH_ENV")] {
        assert_eq!(daemon.holdfast(&["var", "exec", option, text, "loader", "--", "printenv", name]).ok(), "s3cret\n");
    }
}

#[test]
fn only_a_new_and_usable_environment_restarts_the_command() {
    let setup = Setup::new("");
    let daemon = setup.start().with_keys();
    put(&daemon, "one", &["a=1"]);
    put(&daemon, "two", &["b=1"]);
    let mut exec = daemon.follow(&["var", "exec", "--watch", "one", "two", "--", "sh", "-c", SERVICE]);
    let first = pid_in(&exec.out.until("up 1 1"));
    put(&daemon, "two", &["b=2"]);
    let second = pid_in(&exec.out.until("up 1 2"));
    assert!(!runs(first));

    put(&daemon, "one", &["a=9", "LD_PRELOAD=s3cret"]);
    exec.err.until("the command keeps its environment: the item \"LD_PRELOAD\" of one");
    daemon.holdfast(&["var", "purge", "one"]).ok();
    exec.err.until("keeps the last items of one: there is no variable");
    put(&daemon, "one", &["a=1"]);
    exec.err.until("the items can be used again");
    let port = daemon.rpc.to_string();
    drop(daemon);
    exec.err.until("keeps the last items of two");
    let daemon = setup.rpc(&port).start();
    exec.err.until("two can be read again");
    assert!(runs(second));

    put(&daemon, "two", &["b=3"]);
    let third = pid_in(&exec.out.until("up 1 3"));
    exec.signal(Signal::TERM);
    assert_eq!(exec.status(), Some(143));
    assert!(!runs(third));
    assert_eq!((exec.out.count("up"), exec.err.count("s3cret")), (3, 0));
}

#[test]
fn a_restart_kills_a_deaf_command_and_term_cancels_a_restart() {
    let daemon = fresh();
    put(&daemon, "app", &["a=1"]);
    let deaf = "trap 'echo asked' TERM; echo \"up $a $$\"; while :; do sleep 0.05; done";
    let start = |time| daemon.follow(&["var", "exec", "--watch", "--kill-after", time, "app", "--", "sh", "-c", deaf]);
    let (quick, mut patient) = (start("100ms"), start("5m"));
    let pids = [&quick, &patient].map(|exec| pid_in(&exec.out.until("up 1")));
    put(&daemon, "app", &["a=2"]);
    let restarted = pid_in(&quick.out.until("up 2"));
    assert!(!runs(pids[0]));
    quick.signal(Signal::KILL);
    until_gone(restarted);

    patient.out.until("asked");
    patient.signal(Signal::TERM);
    patient.out.until_count("asked", 2);
    rustix::process::kill_process(rustix::process::Pid::from_raw(pids[1].cast_signed()).unwrap(), Signal::KILL)
        .unwrap();
    assert_eq!((patient.status(), patient.out.count("up")), (Some(137), 1));
}
