//! The commands of holdfast(1) with a profile, on the third of three servers, and on a server's files.

use std::fs;
use std::io::{self, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::os::unix::fs::symlink;
use std::process::{Command, Stdio};
use std::thread;

use super::fleet::{Fleet, Machine};
use crate::rig::cli::{self, Follow, Ran};
use crate::rig::{Value, eventually, json, require, until};

const RELOADED: &str = "configuration reloaded";

#[test]
#[ignore = "needs the program script"]
fn commands_on_the_third_server_act_on_the_server_that_was_meant() {
    let (mut fleet, mut servers) = Fleet::of_three(&[]);
    fleet.until_voters(3);
    fleet.profile = servers[2].dir().join("own.json");
    fleet.ok(&["profile", "admin", "--dir", servers[2].dir().to_str().unwrap()]);
    name_their_server(&fleet, &servers);
    work_with_the_profile(&fleet, &servers[2]);
    never_guess(&fleet, &servers);
    drain(&fleet, &mut servers);
}

fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

fn name_their_server(fleet: &Fleet, servers: &[Machine; 3]) {
    let file = servers[2].dir().join("stale.snap");
    let save = format!("operator snapshot save --stale {}", file.display());
    for (option, server) in [("", &servers[2]), (" --server hf2", &servers[1])] {
        for (command, place) in [
            ("status", "/server/name"),
            ("ui", "/server"),
            ("operator connections", "/0/server"),
            ("operator reload", "/server"),
            (&save, "/server"),
        ] {
            let value = fleet.json(&words(&format!("{command}{option}")));
            assert_eq!(value.pointer(place), Some(&json!(server.name)), "{command}{option}: {value}");
        }
        server.log().until(RELOADED);
        let remark = format!("server {} at {}", server.name, server.rpc);
        assert!(fleet.holdfast(&words(&format!("server members{option}"))).err.contains(&remark));
        Follow::start(fleet.cli().args(words(&format!("monitor{option}")))).err.until(&remark);
    }
    assert_eq!(servers.each_ref().map(|server| server.log().count(RELOADED)), [0, 1, 1]);
    assert!(fleet.ok(&words("operator top --server hf2")).starts_with("hf2: "));
    let debug = fleet.json(&words(&format!("operator debug --duration 10ms --server hf2 --out {}", file.display())));
    assert_eq!((&debug["servers"], &debug["missing"]), (&json!(["hf2"]), &json!(0)));
    assert!(fleet.holdfast(&words("operator drain --server hf")).failed(1).contains("are hf1, hf2, hf3"));
    fleet.holdfast(&["operator", "drain", "--server", ""]).failed(2);
    until("the new leader", || {
        let ran = fleet.holdfast(&words("operator raft transfer-leadership --server hf2"));
        require(ran.status == Some(0) && fleet.ok(&words("status --server leader")).starts_with("Server   hf2"), ran)
    });
}

/// Runs a command of each group that concerns the whole cluster. `DIR` stands for the server's directory.
fn work_with_the_profile(fleet: &Fleet, own: &Machine) {
    let run = |line: &str| fleet.ok(&words(&line.replace("DIR", own.dir().to_str().unwrap())));
    for (line, printed) in [
        ("var put app/db user=web", "app/db"),
        ("var exec app/db -- printenv user", "web"),
        ("var lock job -- printenv HOLDFAST_LOCK_PATH", "job"),
        ("kv put key value", "key"),
        ("namespace list", "default"),
        ("acl token self", "management"),
        ("node list --json", "[]"),
        ("service list --json", "[]"),
        ("session ls --json", "["),
        ("ca show", "BEGIN CERTIFICATE"),
        ("operator raft list-peers", "hf3"),
        ("operator keyring list", "active"),
        ("operator snapshot save DIR/all.snap", "Saved"),
    ] {
        assert!(run(line).contains(printed), "{line}");
    }
    // The archive of holdfast-backup(7).
    let tar = Command::new("tar").current_dir(own.dir()).args(words("-C data -cf keyring.tar keyring")).status();
    assert!(tar.unwrap().success());
    assert!(run("var export --snapshot DIR/all.snap --keyring DIR/keyring.tar").contains(r#"{"user":"web"}"#));
}

/// Passes each connection on to the next of `servers`, as a load balancer does.
fn balancer(servers: Vec<SocketAddr>) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    thread::spawn(move || {
        for (client, server) in listener.incoming().zip(servers.iter().cycle()) {
            let (Ok(client), Ok(server)) = (client, TcpStream::connect(server)) else { continue };
            for (mut from, mut to) in [(client.try_clone().unwrap(), server.try_clone().unwrap()), (server, client)] {
                thread::spawn(move || (io::copy(&mut from, &mut to).ok(), to.shutdown(Shutdown::Both)));
            }
        }
    });
    address
}

/// Runs a command against `address`, passing the profile's credentials as options.
fn at_address(fleet: &Fleet, folder: &Machine, address: SocketAddr, line: &str) -> Ran {
    let profile: Value = serde_json::from_slice(&fs::read(&fleet.profile).unwrap()).unwrap();
    let mut command = fleet.cli();
    for (option, field) in [("ca", "ca"), ("cert", "certificate"), ("key", "key"), ("token", "token")] {
        let file = folder.dir().join(format!("cli-{option}"));
        fs::write(&file, profile[field].as_str().unwrap()).unwrap();
        command.arg(format!("--{option}-file")).arg(file);
    }
    Ran::of(command.arg("--address").arg(address.to_string()).args(words(line)).output().unwrap())
}

fn never_guess(fleet: &Fleet, servers: &[Machine; 3]) {
    // Imitate a profile on another machine, whose only address is a load balancer in front of all servers.
    let mut profile: Value = serde_json::from_slice(&fs::read(&fleet.profile).unwrap()).unwrap();
    let balancer = balancer(servers.iter().map(|server| server.rpc).collect());
    (profile["enrolment_dir"], profile["servers"]) = (Value::Null, json!([balancer.to_string()]));
    let file = servers[2].dir().join("laptop.json");
    for command in ["drain", "reload"] {
        fs::write(&file, profile.to_string()).unwrap();
        let ran = Ran::of(fleet.cli().env("HOLDFAST_PROFILE", &file).args(["operator", command]).output().unwrap());
        assert!(ran.failed(2).contains("--server; the servers are hf1, hf2, hf3"));
    }
    // The command accepts a single explicit `--address`, and its output names the server that reloaded.
    let out = at_address(fleet, &servers[2], balancer, "operator reload").ok();
    let named = servers.iter().position(|server| out == format!("{}: Reloaded.\n", server.name)).unwrap();
    servers[named].log().until_count(RELOADED, [1, 2, 2][named]);
}

/// Types `operator drain` at a terminal, and answers the question.
fn drain_at_terminal(fleet: &Fleet, own: &Machine, server: &str, answer: &str) -> Option<i32> {
    let screen = own.dir().join(format!("screen-{}", answer.len()));
    let mut script = Command::new("script");
    script.args(["-qefc", &format!("\"$PROGRAM\" operator drain --server {server}")]).arg(&screen);
    script.env("SHELL", "/bin/sh").env("PROGRAM", cli::program().get_program()).env("HOLDFAST_PROFILE", &fleet.profile);
    let mut drain =
        Follow::start(script.env_remove("HOLDFAST_RPC_ADDR").env_remove("HOLDFAST_TOKEN").stdin(Stdio::piped()));
    if !answer.is_empty() {
        let question = format!("Without {server}, 1 of 3 voting servers would run");
        eventually("the question", || fs::read_to_string(&screen).ok()?.contains(&question).then_some(()));
        drain.child.stdin.as_mut().unwrap().write_all(answer.as_bytes()).unwrap();
    }
    drain.status()
}

fn drain(fleet: &Fleet, [hf1, hf2, hf3]: &mut [Machine; 3]) {
    assert_eq!(drain_at_terminal(fleet, hf3, "hf3", ""), Some(0), "the cluster can spare one server");
    assert_eq!(hf3.process.as_mut().unwrap().status(), Some(0));
    // With the local server stopped, `drain` must not act on another server, even one reached through a tunnel.
    assert!(fleet.holdfast(&["operator", "drain"]).failed(3).contains("hf3 was not reached"));
    let tunnel = balancer(vec![hf1.rpc]);
    let ran = at_address(fleet, hf3, tunnel, "operator drain --server hf3");
    let said = ran.failed(3);
    assert!(said.contains("\"hf1\" answers there"), "{said}");
    assert_eq!(drain_at_terminal(fleet, hf3, "hf2", "\n"), Some(1));
    until("a write", || {
        let ran = fleet.holdfast(&words("var put --force app/db user=next"));
        require(ran.status == Some(0), ran)
    });
    assert_eq!(drain_at_terminal(fleet, hf3, "hf2", "y\n"), Some(0));
    assert_eq!(hf2.process.as_mut().unwrap().status(), Some(0));
    assert!(fleet.ok(&words("operator drain --server hf1")).starts_with("hf1: Shutting down"), "a script is not asked");
}

#[test]
fn commands_neither_wait_at_the_lock_file_nor_write_through_it() {
    let (fleet, mut server) = Fleet::init(&[]);
    server.kill();
    let [lock, other] = ["data/lock", "other"].map(|name| server.dir().join(name));
    fs::write(&other, "kept").unwrap();
    fs::remove_file(&lock).unwrap();
    symlink(&other, &lock).unwrap();
    let ran = fleet.holdfast(&["operator", "recover", lock.parent().unwrap().to_str().unwrap()]);
    assert_eq!((fs::read_to_string(&other).unwrap().as_str(), ran.status), ("kept", Some(1)), "{ran:?}");

    fs::remove_file(&lock).unwrap();
    assert!(Command::new("mkfifo").arg(&lock).status().unwrap().success());
    let mut doctor = Follow::start(fleet.cli().arg("doctor").arg("-c").arg(server.config()));
    doctor.out.until("no server runs");
    assert!(doctor.status().is_some());
}
