//! Commands that run unattended and for long: under cron, as PID 1, and while credentials and servers change.

use std::fs;
use std::net::TcpListener;
use std::process::{Command, Stdio};

use rustix::process::{Pid, Signal, kill_process};

use super::{HOLDFAST, fresh, is_held, put};
use crate::rig::cli::{Follow, Ran, program, runs};
use crate::rig::tls::{Authority, Files, Identity};
use crate::rig::{Daemon, Setup, eventually, own_address};

/// Returns the children of a process's main thread, zombies included.
fn children(pid: u32) -> Vec<u32> {
    let listed = fs::read_to_string(format!("/proc/{pid}/task/{pid}/children")).unwrap();
    listed.split_whitespace().map(|child| child.parse().unwrap()).collect()
}

fn terminate(pid: u32) {
    kill_process(Pid::from_raw(pid.cast_signed()).unwrap(), Signal::TERM).unwrap();
}

#[test]
#[ignore = "needs setsid"]
fn lock_runs_without_a_terminal_or_environment() {
    let daemon = fresh();
    let mut cron = Command::new("/usr/bin/setsid");
    cron.env_clear().stdin(Stdio::null()).args(["--wait", HOLDFAST, "--address", &daemon.rpc.to_string()]);
    cron.args(["var", "lock", "--once-per", "24h", "job", "--", "echo", "ran"]);
    assert_eq!(Ran::of(cron.output().unwrap()).ok(), "ran\n");
    // Nobody reads the message that the run is skipped.
    let (reader, writer) = std::io::pipe().unwrap();
    drop(reader);
    assert_eq!(cron.stderr(writer).status().unwrap().code(), Some(0));
    assert!(!is_held(&daemon, "job"));
}

#[test]
#[ignore = "needs root, to make a namespace"]
fn as_pid_1_it_reaps_orphans_and_obeys_term() {
    let daemon = fresh();
    let works = Command::new("unshare").args(["--pid", "--fork", "true"]).status().is_ok_and(|status| status.success());
    assert!(works, "SKIP: a PID namespace needs root and `unshare`");
    let start = |line: &[&str]| {
        let mut unshare = Command::new("unshare");
        unshare.args(["--pid", "--kill-child", HOLDFAST, "--address", &daemon.rpc.to_string(), "var", "lock"]);
        Follow::start(unshare.args(line).stdin(Stdio::null()))
    };
    let mut holder = start(&["p", "--", "sh", "-c", "for n in $(seq 30); do (true &); done; echo up; exec sleep 1000"]);
    holder.out.until("up");
    let init = children(holder.child.id())[0];
    eventually("only the guard and the command", || (children(init).len() == 2).then_some(()));

    let mut waiter = start(&["--wait", "5m", "p", "true"]);
    eventually("a waiter", || {
        (daemon.holdfast(&["var", "lock", "show", "--json", "p"]).json()["waiting"] == 1).then_some(())
    });
    terminate(children(waiter.child.id())[0]);
    assert_eq!(waiter.status(), Some(143));
    terminate(init);
    assert_eq!((holder.status(), holder.err.lines()), (Some(143), Vec::new()));
}

#[test]
#[ignore = "needs root, to make a namespace"]
fn a_command_is_killed_in_a_container_whose_session_leader_is_outside() {
    let daemon = fresh();
    let container = ["--pid", "--kill-child", "--mount-proc"];
    let works = Command::new("unshare").args(container).arg("true").status().is_ok_and(|status| status.success());
    assert!(works, "SKIP: a PID namespace needs root and `unshare`");
    let mut unshare = Command::new("unshare");
    unshare.args(container).args([HOLDFAST, "--address", &daemon.rpc.to_string(), "var", "exec", "--watch"]);
    unshare.args(["--kill-after", "100ms", "app", "--", "sh", "-c", "trap '' TERM; echo up $a; sleep 1000"]);
    put(&daemon, "app", &["a=1"]);
    let exec = Follow::start(unshare.stdin(Stdio::null()));
    exec.out.until("up 1");
    put(&daemon, "app", &["a=2"]);
    exec.out.until("up 2");
    assert_eq!(exec.err.count("panicked"), 0);
}

// R8.2
#[test]
fn a_command_that_makes_its_own_process_group_ends_with_its_lock() {
    let daemon = fresh();
    let line = ["var", "lock", "--ttl", "2s", "p", "--", "timeout", "1000", "sh", "-c", "echo $$; exec sleep 1000"];
    let mut holder = daemon.follow(&line);
    let pid = holder.out.until("").parse().unwrap();
    daemon.holdfast(&["var", "lock", "break", "p"]).ok();
    assert_eq!(holder.status(), Some(76));
    assert!(!runs(pid));
}

#[test]
fn a_renewed_token_is_taken_up_and_a_revoked_one_ends_no_service() {
    let daemon = Daemon::start("locks.min_ttl = \"2s\"\n[acl]\nenabled = true\n");
    let management = daemon.holdfast(&["acl", "bootstrap", "--json"]).json()["secret"].as_str().unwrap().to_owned();
    let admin = |line: &[&str]| daemon.holdfast_as(&management, line);
    eventually("a key ring", || (admin(&["var", "put", "app", "a=1"]).status == Some(0)).then_some(()));
    let at = |name: &str| daemon.setup.folder().join(name).to_str().unwrap().to_owned();
    let rules = "namespace \"default\" {\n variables {\n path \"app\" { capabilities = [\"read\"] }\n \
                 path \"job\" { capabilities = [\"read\", \"write\"] }\n }\n}\n";
    fs::write(at("rules"), rules).unwrap();
    admin(&["acl", "policy", "apply", "narrow", &at("rules")]).ok();
    let issue = || {
        let token = admin(&["acl", "token", "create", "--json", "--policy", "narrow"]).json();
        fs::write(at("token"), token["secret"].as_str().unwrap()).unwrap();
        token["accessor"].as_str().unwrap().to_owned()
    };
    let start = |line: &[&str]| Follow::start(daemon.cli().args(["--token-file", &at("token"), "var"]).args(line));
    let first = issue();
    let waits = format!("echo up; while [ ! -e {} ]; do sleep 0.05; done", at("done"));
    let mut holder = start(&["lock", "--ttl", "6s", "--once-per", "24h", "job", "--", "sh", "-c", &waits]);
    let service = start(&["exec", "--watch", "app", "--", "sh", "-c", "echo up $a; exec sleep 1000"]);
    holder.out.until("up");
    service.out.until("up 1");

    let second = issue();
    admin(&["acl", "token", "delete", &first]).ok();
    let deadline = || admin(&["var", "lock", "show", "--json", "job"]).json()["until"].to_string();
    let before = deadline();
    eventually("a renewal with the new token", || (deadline() > before).then_some(()));
    fs::write(at("done"), "").unwrap();
    assert_eq!((holder.status(), holder.err.lines()), (Some(0), Vec::new()));
    start(&["lock", "--once-per", "24h", "job", "false"]).err.until("skipped");

    admin(&["acl", "token", "delete", &second]).ok();
    admin(&["var", "put", "--force", "app", "a=2"]).ok();
    service.err.until("the command keeps the last items of app");
    issue();
    service.out.until("up 2");
    assert_eq!(service.out.count("up"), 2);
}

#[test]
fn a_renewed_certificate_is_taken_up() {
    let (setup, old, new) = (Setup::new(""), Authority::new(), Authority::new());
    let folder = setup.folder().to_owned();
    let install = |authority: &Authority| {
        let Identity { certificate, key, .. } = authority.issue("cli.global.nomad", 2);
        fs::write(folder.join("cli.pem"), certificate.pem()).unwrap();
        fs::write(folder.join("cli-key.pem"), key.serialize_pem()).unwrap();
        Files::write(&folder, authority, &authority.issue("server.global.nomad", 1))
    };
    let setup = setup.config(&install(&old).table(""));
    let daemon = setup.start();
    let address = daemon.rpc.to_string();
    let cli = |line: &[&str]| {
        let mut command = program();
        command.current_dir(&folder).args(["--address", &address, "--ca-file", "ca.pem", "--tls-server-name", "none"]);
        command.args(["--cert-file", "cli.pem", "--key-file", "cli-key.pem", "var"]).args(line);
        command
    };
    let write = |item| {
        eventually("a write", || {
            cli(&["put", "--force", "app", item]).output().unwrap().status.success().then_some(())
        });
    };
    write("k=one\n");
    let watch = Follow::start(&mut cli(&["watch", "--item", "k", "--out", "file", "app", "--", "cat", "file"]));
    watch.out.until("one");
    drop(daemon);
    install(&new);
    let _daemon = setup.rpc(&address).start();
    write("k=two\n");
    watch.out.until("two");
}

#[test]
fn a_waiter_gets_its_lock_after_the_server_has_reloaded_its_certificate() {
    let (setup, authority) = (Setup::new(""), Authority::new());
    let directory = setup.folder().to_owned();
    let Identity { certificate, key, .. } = authority.issue("cli.global.nomad", 1);
    fs::write(directory.join("cli.pem"), certificate.pem()).unwrap();
    fs::write(directory.join("cli-key.pem"), key.serialize_pem()).unwrap();
    let install = |serial| Files::write(&directory, &authority, &authority.issue("server.global.nomad", serial));
    let daemon = setup.config(&install(2).table("")).start();
    let cli = |line: &[&str]| {
        let mut command = program();
        command.current_dir(&directory).args(["--address", &daemon.rpc.to_string(), "--ca-file", "ca.pem"]);
        command.args(["--tls-server-name", "none", "--cert-file", "cli.pem", "--key-file", "cli-key.pem"]).args(line);
        command
    };
    let mut holder = Follow::start(
        cli(&["var", "lock", "--wait", "40s", "p", "--", "sh", "-c", "echo up; cat"]).stdin(Stdio::piped()),
    );
    holder.out.until("up");
    let mut waiter = Follow::start(&mut cli(&["var", "lock", "--wait", "40s", "p", "true"]));
    eventually("a waiter", || {
        (Ran::of(cli(&["var", "lock", "show", "--json", "p"]).output().unwrap()).json()["waiting"] == 1).then_some(())
    });
    install(3);
    Ran::of(cli(&["operator", "reload"]).output().unwrap()).ok();
    drop(holder.child.stdin.take());
    assert_eq!((holder.status(), waiter.status()), (Some(0), Some(0)), "{:?}", waiter.err.lines());
}

#[test]
fn renewals_move_on_from_a_server_that_has_gone_silent() {
    let setup = Setup::new("locks.min_ttl = \"2s\"");
    let daemon = setup.start().with_keys();
    let first = daemon.rpc;
    let second = own_address().to_string();
    let addresses = format!("{first},{second}");
    let line = ["--address", &addresses, "--timeout", "2s", "var", "lock", "p", "--", "sh", "-c", "echo up; cat"];
    let mut holder = Follow::start(program().args(line).stdin(Stdio::piped()));
    holder.out.until("up");
    drop(daemon);
    let _silent = TcpListener::bind(first).unwrap();
    let daemon = setup.rpc(&second).start().with_keys();
    let deadline = || daemon.holdfast(&["var", "lock", "show", "--json", "p"]).json()["until"].to_string();
    let before = deadline();
    eventually("a renewal at the other address", || (deadline() > before).then_some(()));
    drop(holder.child.stdin.take());
    assert_eq!(holder.status(), Some(0), "{:?}", holder.err.lines());
    assert!(!is_held(&daemon, "p"));
}

/// `HOLDFAST_TEST_RESTARTS` sets the number of restarts.
#[test]
fn restarts_leave_nothing_behind_and_survive_an_upgrade() {
    let restarts: usize = std::env::var("HOLDFAST_TEST_RESTARTS").map_or(4, |count| count.parse().unwrap());
    let daemon = fresh();
    put(&daemon, "app", &["a=0"]);
    let installed = daemon.setup.folder().join("holdfast");
    assert!(Command::new("cp").arg(HOLDFAST).arg(&installed).status().unwrap().success());
    let mut command = Command::new(&installed);
    command.args(["--address", &daemon.rpc.to_string(), "var", "exec", "--watch", "app", "--"]).stdin(Stdio::null());
    let exec = Follow::start(command.args(["sh", "-c", "sleep 1000 & echo \"up $a $!\"; wait"]));
    let mut helper: u32 = exec.out.until("up 0 ").rsplit(' ').next().unwrap().parse().unwrap();
    fs::remove_file(installed).unwrap();
    let pid = exec.child.id();
    let usage = || ["fd", "task"].map(|what| fs::read_dir(format!("/proc/{pid}/{what}")).unwrap().count());
    let mut first = None;
    for nth in 1..=restarts {
        put(&daemon, "app", &[&format!("a={nth}")]);
        let line = exec.out.until(&format!("up {nth} "));
        assert!(!runs(helper));
        helper = line.rsplit(' ').next().unwrap().parse().unwrap();
        let first = *first.get_or_insert_with(usage);
        eventually("no more descriptors and threads", || {
            (usage()[0] <= first[0] && usage()[1] <= first[1]).then_some(())
        });
        assert_eq!(children(pid).len(), 2);
    }
}
