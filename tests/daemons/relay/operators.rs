//! A relay as its operator sees it: who may command it, its token, its mistakes, and its upgrades.

use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::os::unix::net::UnixDatagram;

use rustix::process::{Pid, Signal, kill_process};

use crate::rig::cli::{self, Ran};
use crate::rig::rpc::call_once;
use crate::rig::{self, Daemon, HttpClient, Setup, Value, eventually, json};

const ACLS: &str = "[acl]\nenabled = true\n";

/// Returns the setup of a relay to `server`. `lines` are top-level keys.
fn relay_to(server: &Daemon, lines: &str) -> Setup {
    Setup::new(&relay_config(server, lines))
}

fn relay_config(server: &Daemon, lines: &str) -> String {
    format!("role = \"relay\"\nname = \"r1\"\nrelay.servers = [\"{}\"]\n{lines}\n", server.rpc)
}

fn call(daemon: &Daemon, token: &str, method: &str, mut body: Value) -> rig::Reply {
    (body["Region"], body["AuthToken"]) = (json!("global"), json!(token));
    call_once(daemon.rpc, method, &body)
}

fn text(value: &Value) -> String {
    value.as_str().unwrap().to_owned()
}

fn bootstrap(server: &Daemon) -> String {
    text(&call(server, "", "ACL.Bootstrap", json!({})).ok()["Tokens"][0]["SecretID"])
}

/// Creates a token that has `level` in one block of a policy. Returns its secret and its accessor.
fn token_with(server: &Daemon, management: &str, block: &str, level: &str) -> (String, String) {
    let rules = format!("{block} {{\n  policy = \"{level}\"\n}}\n");
    call(server, management, "ACL.UpsertPolicies", json!({ "Policies": [{ "Name": block, "Rules": rules }] })).ok();
    let request = json!({ "Tokens": [{ "Type": "client", "Policies": [block] }] });
    let token = call(server, management, "ACL.UpsertTokens", request).ok()["Tokens"][0].clone();
    (text(&token["SecretID"]), text(&token["AccessorID"]))
}

fn until_conditions(relay: &Daemon, wanted: &[&str]) {
    eventually("the conditions", || {
        let health = HttpClient::dial(relay.http).get("/v1/holdfast/health").json();
        let causes: Vec<String> = health["Conditions"].as_array()?.iter().map(|one| text(&one["Cause"])).collect();
        (causes.len() == wanted.len() && causes.iter().zip(wanted).all(|(is, part)| is.contains(part))).then_some(())
    });
}

#[test]
fn max_message_limits_forwarded_requests_but_not_their_replies() {
    let server = Daemon::start("");
    let relay = relay_to(&server, "rpc.max_message = \"64KiB\"").start();
    for nth in 0..400 {
        let var = json!({ "Path": format!("{nth:0120}"), "Items": { "k": "v" } });
        call(&server, "", "Variables.Apply", json!({ "Op": "set", "Var": var })).ok();
    }
    for query in ["", "?stale", "?consistent"] {
        let response = relay.http(&format!("GET /v1/vars{query}"));
        assert_eq!(response.json().as_array().map(Vec::len), Some(400));
    }
    assert_eq!(relay.http("GET /v1/vars?per_page=100").status, 200);

    let body = json!({ "Items": { "k": "v".repeat(65_500) } }).to_string();
    let response = HttpClient::dial(relay.http).request("PUT", "/v1/var/large", &[], body.as_bytes());
    assert!(
        response.status == 413 && response.text().contains("rpc.max_message"),
        "{} {}",
        response.status,
        response.text()
    );
    assert_eq!(relay.http("GET /v1/var/large").status, 404);
}

#[test]
fn servers_check_the_token_of_a_relay_command() {
    let server = Daemon::start(ACLS);
    let management = bootstrap(&server);
    let (reader, _) = token_with(&server, &management, "operator", "read");
    let (writer, accessor) = token_with(&server, &management, "agent", "write");
    let address = server.rpc.to_string();
    for lines in ["audit.file = \"stderr\"", "acl.enabled = true"] {
        let mut relay = relay_to(&server, lines).start();
        for (command, allowed, other) in [
            (&["operator", "connections"][..], &reader, &writer),
            (&["operator", "relay"], &reader, &writer),
            (&["operator", "drain"], &writer, &reader),
        ] {
            for token in ["", other, "00000000-0000-4000-8000-000000000000", "nonsense"] {
                let ran = relay.holdfast_as(token, command);
                assert!(ran.err.contains("Permission denied"), "{command:?}: {ran:?}");
            }
            if command[1] != "drain" {
                relay.holdfast_as(allowed, command).ok();
                relay.holdfast_as(&management, command).ok();
            }
        }
        for (token, server, error) in [
            (&reader, &*address, "Permission denied"),
            (&writer, &address, "is alive"),
            (&management, "b:1", "no such server"),
        ] {
            let ran = relay.holdfast_as(token, &["operator", "relay", "move", server]);
            assert!(ran.status != Some(0) && ran.err.contains(error), "{ran:?}");
        }

        let header = format!("X-Nomad-Token: {writer}");
        assert_eq!(HttpClient::dial(relay.http).request("PUT", "/v1/agent/reload", &[], b"").status, 403);
        assert_eq!(HttpClient::dial(relay.http).request("PUT", "/v1/agent/reload", &[&header], b"").status, 200);
        relay.log.until("configuration reloaded");
        assert_eq!(server.log.count("reloading"), 0);
        assert_eq!(HttpClient::dial(relay.http).get("/v1/agent/self").status, 403);
        let config =
            HttpClient::dial(relay.http).request("GET", "/v1/agent/self", &[&header], b"").json()["config"].clone();
        assert_eq!((&config["NodeName"], &config["ACL"]["Enabled"]), (&json!("r1"), &json!(true)));

        relay.holdfast_as(&writer, &["operator", "drain"]).ok();
        assert_eq!(relay.exit().code(), Some(0));
        relay.log.until_end();
        let lines = relay.log.lines();
        let is_drain = |line: &&String| line.contains("\"Holdfast.Drain\"") && line.contains("\"result\":\"ok\"");
        assert!(lines.iter().find(is_drain).is_some_and(|line| line.contains(&accessor)), "{lines:#?}");
        assert!(relay.log.count("\"result\":\"refused\"") > 0 && relay.log.count(&writer) == 0, "{lines:#?}");
    }
}

#[test]
fn the_owner_needs_no_server_on_the_unix_socket() {
    let mut server = Daemon::start(ACLS);
    let management = bootstrap(&server);
    let socket = server.setup.folder().join("relay.sock");
    let mut relay = relay_to(&server, &format!("listen.unix = {socket:?}\nrpc.hold_timeout = \"200ms\"")).start();
    server.stop();
    let ran = relay.holdfast_as(&management, &["operator", "drain"]);
    assert!(ran.err.contains("the servers cannot check the token"), "{ran:?}");
    let address = format!("unix:{}", socket.display());
    for command in ["connections", "relay", "drain"] {
        relay.holdfast(&["--address", &address, "operator", command]).ok();
    }
    assert_eq!(relay.exit().code(), Some(0));
    relay.log.until_count("\"accessor\":\"uid:", 3);
}

#[test]
fn a_missing_or_refused_token_is_reported_and_a_reload_mends_it() {
    let server = Daemon::start(ACLS);
    let management = bootstrap(&server);
    let relay = relay_to(&server, "").start();
    until_conditions(&relay, &["the relay has no token"]);
    relay.log.until("health condition began: name=no_session");

    let file = relay.setup.folder().join("token");
    let setup = relay.setup.clone().config(&relay_config(&server, &format!("relay.token_file = {file:?}")));
    setup.write_config();
    assert!(Ran::of(setup.command().arg("-t").output().unwrap()).failed(1).contains("relay.token_file"));
    fs::write(&file, "00000000-0000-4000-8000-000000000000").unwrap();
    relay.reload();
    until_conditions(&relay, &["refuse the relay's token"]);
    fs::write(&file, &management).unwrap();
    relay.reload();
    until_conditions(&relay, &[]);
    fs::write(&file, "mistyped").unwrap();
    relay.reload();
    until_conditions(&relay, &["the previous one stays in use"]);
    relay.holdfast_as(&management, &["namespace", "apply", "one"]).ok();
    assert_eq!(call(&server, &management, "Session.List", json!({})).ok()["Sessions"].as_array().unwrap().len(), 1);
    assert_eq!(relay.log.count("need a restart"), 0);
}

#[test]
fn a_relay_that_stops_closes_its_session_but_does_not_wait_for_a_frozen_server() {
    let server = Daemon::start("");
    let sessions = || call(&server, "", "Session.List", json!({})).ok()["Sessions"].as_array().map_or(0, Vec::len);
    let [mut first, mut second] = ["one", "two"].map(|name| {
        let relay = relay_to(&server, "").start();
        relay.holdfast_as("", &["namespace", "apply", name]).ok();
        relay
    });
    assert_eq!(sessions(), 2);
    first.stop();
    eventually("the session's end", || (sessions() == 1).then_some(()));
    server.signal(Signal::STOP);
    second.stop();
    server.signal(Signal::CONT);
    second.log.until_end();
    assert_eq!(second.log.count("drain timeout"), 0);
}

#[test]
fn a_wrong_region_is_reported() {
    let server = Daemon::start("");
    let path = server.setup.folder().join("notify");
    let manager = UnixDatagram::bind(&path).unwrap();
    manager.set_nonblocking(true).unwrap();
    let mut relay = relay_to(&server, "region = \"west\"").env("NOTIFY_SOCKET", path.to_str().unwrap()).spawn();
    relay.take_ports();
    until_conditions(&relay, &["another region, \"global\""]);
    let mut message = [0; 512];
    eventually("the end of the start", || manager.recv(&mut message).ok().filter(|_| message.starts_with(b"READY=1")));
    assert_eq!(relay.log.count("serving requests"), 0);
}

#[test]
fn relay_checks_hosts_and_origins_like_the_servers() {
    let status = |daemon: &Daemon, host: &str, origin: &str| {
        let head = format!("Host: {host}\r\nOrigin: {origin}\r\nContent-Length: 0\r\nConnection: close");
        let mut client = HttpClient::dial(daemon.http);
        client.peer.write(format!("PUT /v1/status/leader HTTP/1.1\r\n{head}\r\n\r\n").as_bytes());
        client.response().status
    };
    let open = "listen.http_origins = [\"https://tools.example.org\"]\n";
    for (of_server, of_relay, expected) in [(ACLS, "", [403; 3]), (open, "acl.enabled = true", [403, 403, 405])] {
        let server = Daemon::start(of_server);
        let relay = relay_to(&server, of_relay).start();
        let requests = [
            ("other.example.org", "http://other.example.org"),
            ("localhost", "https://other.example.org"),
            ("localhost", "https://tools.example.org"),
        ];
        for daemon in [&server, &relay] {
            assert_eq!(requests.map(|(host, origin)| status(daemon, host, origin)), expected);
        }
    }
}

#[test]
fn ui_and_doctor_know_a_relay() {
    let server = Daemon::start("");
    let relay = relay_to(&server, "").start();
    assert_eq!(relay.holdfast(&["ui", "--print"]).ok().trim(), format!("http://{}/ui/", relay.http));

    let file = relay.setup.folder().join("doctor.toml");
    let examine = |at: &Daemon| {
        let ports = format!("listen.rpc = \"{}\"\nlisten.http = \"{}\"", relay.rpc, at.http);
        fs::write(&file, relay_config(&server, &ports)).unwrap();
        Ran::of(cli::program().args(["doctor", "-c"]).arg(&file).output().unwrap()).out
    };
    let report = examine(&relay);
    assert_eq!(report.matches("held by the relay r1").count(), 2, "{report}");
    assert!(report.lines().any(|line| line.contains(&server.rpc.to_string()) && line.contains("answer")), "{report}");
    assert!(examine(&server).contains("which is not a relay"));
}

/// A process that the relay has started, which is killed when the test ends.
struct Successor(Pid);

impl Drop for Successor {
    fn drop(&mut self) {
        let _ = kill_process(self.0, Signal::KILL);
    }
}

#[test]
fn an_upgrade_follows_a_switched_link_and_survives_a_wrong_program() {
    let server = Daemon::start("");
    let (link, wrong) = (server.setup.folder().join("holdfastd"), server.setup.folder().join("wrong"));
    let right = rig::built("holdfastd", env!("CARGO_BIN_EXE_holdfastd"));
    symlink(&right, &link).unwrap();
    let mut relay = relay_to(&server, "").program(Some(&link)).start();
    let install = |program: &std::path::Path| {
        fs::remove_file(&link).unwrap();
        symlink(program, &link).unwrap();
        relay.signal(Signal::USR2);
    };
    fs::write(&wrong, "#!/bin/sh\necho usage\n").unwrap();
    fs::set_permissions(&wrong, fs::Permissions::from_mode(0o755)).unwrap();
    install(&wrong);
    relay.log.until("the new process did not become ready, this one continues");
    assert_eq!(HttpClient::dial(relay.http).get("/v1/status/leader").status, 200);

    install(&right);
    let line = relay.log.until("the new process is ready, this one ends: successor=");
    let _successor = Successor(Pid::from_raw(line.rsplit('=').next().unwrap().trim().parse().unwrap()).unwrap());
    assert_eq!(relay.exit().code(), Some(0));
    assert_eq!(HttpClient::dial(relay.http).get("/v1/status/leader").status, 200);
}
