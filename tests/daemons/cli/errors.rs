//! Errors of the command line and of HTTP name their cause and the remedy, and bad input changes nothing.

use std::fs;
use std::net::TcpListener;
use std::process::Command;

use crate::rig::cli::Ran;
use crate::rig::daemon::Setup;
use crate::rig::tls::{Authority, Files};
use crate::rig::{self, Daemon, HttpClient, Value, eventually};

const RULES: &str = r#"namespace "default" { variables { path "app/*" { capabilities = ["read"] } } }"#;

fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

#[test]
fn a_denial_names_the_permission_or_the_fault_of_the_token() {
    let daemon = Daemon::start("acl.enabled = true\nacl.max_token_ttl = \"48h\"");
    let empty = daemon.holdfast_reads(b"\n", &words("acl bootstrap --secret-file -")).failed(2);
    assert!(empty.contains("the input is empty"), "{empty}");
    let field = |shown: &Value, name: &str| shown[name].as_str().unwrap().to_owned();
    let management = field(&daemon.holdfast(&words("acl bootstrap --json")).json(), "secret");
    let file = daemon.setup.folder().join("rules.hcl");
    fs::write(&file, RULES).unwrap();
    daemon.holdfast_as(&management, &["acl", "policy", "apply", "reader", file.to_str().unwrap()]).ok();
    let long = daemon.holdfast_as(&management, &words("acl token create --policy reader --ttl 49h")).failed(1);
    assert!(long.contains("more than 48h0m0s") && long.contains("acl.max_token_ttl"), "{long}");
    let made = daemon.holdfast_as(&management, &words("acl token create --policy reader --ttl 48h --json")).json();
    let (reader, accessor) = (made["secret"].as_str().unwrap(), made["accessor"].as_str().unwrap());
    for (token, line, detail) in [
        (reader, "var put app/db k=v", r#"needs variables:write on "app/db" in the namespace "default"; the token"#),
        (reader, "var purge app/db", r#"needs variables:destroy on "app/db""#),
        (reader, "var get --namespace web db", r#"needs variables:read on "db" in the namespace "web""#),
        (reader, "var lock jobs/a -- true", r#"needs variables:read and variables:write on "jobs/a""#),
        (reader, "var set jobs/a k=v", r#"needs variables:read and variables:write on "jobs/a""#),
        (reader, "var undo jobs/a", r#"needs variables:history and variables:write on "jobs/a""#),
        (reader, "var history --erase jobs/a", r#"needs variables:history and variables:destroy on "jobs/a""#),
        (reader, "var lock show jobs/a", r#"needs variables:lock-read on "jobs/a""#),
        (reader, "acl token ls", "needs a management token; the token has the policy reader\n"),
        (reader, "operator snapshot save -", "needs operator:snapshot-save;"),
        (reader, "events", "a management token for other topics or for all"),
        (reader, "status", "needs node:read;"),
        ("", "node ls", "needs node:read; no token was given"),
        (accessor, "node ls", "the token is unknown"),
        ("hunter2", "node ls", "the token is malformed"),
    ] {
        let output = daemon.holdfast_as(token, &words(line)).failed(1);
        assert!(output.contains(detail) && (token.is_empty() || !output.contains(token)), "{line}: {output}");
    }
    let json: Value = serde_json::from_str(&daemon.holdfast(&words("node ls --json")).failed(1)).unwrap();
    assert_eq!(json["error"], "Permission denied");
    assert!(field(&json, "detail").contains("node:read"), "{json}");
    assert_eq!(daemon.http("GET /v1/nodes").text(), "Permission denied");

    for input in ["", " \n", "# nothing\n", "// web\n{\"node\":{\"policy\":\"read\"}}"] {
        fs::write(&file, input).unwrap();
        daemon.holdfast_as(&management, &["acl", "policy", "apply", "reader", file.to_str().unwrap()]).failed(2);
    }
    assert_eq!(daemon.holdfast_as(&management, &words("acl policy info --json reader")).json()["rules"], RULES);
}

#[test]
fn a_rejected_certificate_is_explained_and_leaves_no_doubt_about_a_write() {
    let (folder, other_folder) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let (authority, other) = (Authority::new(), Authority::new());
    let files = Files::write(folder.path(), &authority, &authority.issue("server.global.nomad", 1));
    Files::write(other_folder.path(), &other, &other.issue("server.global.nomad", 2));
    let daemon = Daemon::start(&files.table(""));
    let (own, foreign) = (folder.path().display(), other_folder.path().display());
    let foreign_pair = format!("--cert-file {foreign}/server.pem --key-file {foreign}/server-key.pem");
    for (options, cause, hint) in [
        (format!("--ca-file {foreign}/ca.pem"), "is from another CA", "see --ca-file"),
        (format!("--ca-file {own}/ca.pem --tls-server-name x"), "lacks the expected name", "--tls-server-name"),
        (format!("--ca-file {own}/ca.pem"), "requires a client certificate", "see --cert-file"),
        (format!("--ca-file {own}/ca.pem {foreign_pair}"), "does not trust the CA", "see --cert-file"),
    ] {
        for command in ["status", "namespace rm web", "monitor"] {
            let output = daemon.holdfast(&words(&format!("{options} {command}"))).failed(3);
            assert!(output.contains(cause) && output.contains(hint), "{command}: {output}");
        }
    }
}

#[test]
fn a_benchmark_names_the_limit_or_the_certificate_that_stops_it() {
    let output = Daemon::start("").holdfast(&words("bench idle --count 300")).failed(3);
    assert!(output.contains("raise limits.rpc_max_conns_per_client"), "{output}");
    // The remedy does not depend on which connection is refused, or on the default of the limit.
    let daemon = Daemon::start("[limits]\nrpc_max_conns_per_client = 26");
    let output = daemon.holdfast(&words("bench idle --count 30")).failed(3);
    assert!(output.contains("raise limits.rpc_max_conns_per_client"), "{output}");
    let output = daemon.holdfast(&words(&format!("bench idle --count 300 --address {}", daemon.http))).failed(3);
    assert!(!output.contains("limits."), "{output}");

    let (server, cli, authority) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap(), Authority::new());
    let files = Files::write(server.path(), &authority, &authority.issue("server.global.nomad", 1));
    Files::write(cli.path(), &authority, &authority.issue("cli.global.nomad", 2));
    let (daemon, cli) = (Daemon::start(&files.table("")), cli.path().display());
    let options = format!("--ca-file {cli}/ca.pem --cert-file {cli}/server.pem --key-file {cli}/server-key.pem");
    let output = daemon.holdfast(&words(&format!("{options} bench heartbeat --nodes 2 --duration 10ms"))).failed(1);
    assert!(output.contains("tls cert --client"), "{output}");
}

#[test]
fn without_a_leader_every_command_ends_alike_and_names_the_awaited_server() {
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let awaited = silent.local_addr().unwrap();
    let config = format!("[cluster]\nbootstrap_expect = 2\njoin = [\"{awaited}\"]");
    let daemon = Setup::new(&config).without_leader().start();
    daemon.log.until(&format!("waiting for 2 servers, know 1: only this one; awaited: {awaited}"));
    eventually("the condition", || daemon.http("GET /readyz").text().contains("awaited").then_some(()));
    // The second wait of 5 s for a leader would outlast the default time limit.
    let thrice = format!("--address {0},{0},{0} namespace rm web", daemon.rpc);
    let lines = [
        "var put a k=v",
        "var get a",
        "--timeout 3s var put a k=v",
        "--timeout 3s var get a",
        "operator snapshot save -",
        &thrice,
    ];
    let mut running = lines.map(|line| daemon.follow(&words(line)));
    for (line, run) in lines.iter().zip(&mut running) {
        let status = run.status();
        run.err.until_end();
        let output = run.err.lines();
        assert_eq!(status, Some(1), "{line}: {output:?}");
        assert!(output[0].starts_with("holdfast: No cluster leader; the request was not carried out"), "{output:?}");
        assert!(output[1].contains(&format!("awaited: {awaited}")), "{line}: {output:?}");
    }
}

#[test]
fn a_silent_server_does_not_use_up_the_time_limit() {
    let (daemon, silent) = (Daemon::start("").with_keys(), TcpListener::bind("127.0.0.1:0").unwrap());
    let silent = silent.local_addr().unwrap();
    for line in ["var put a k=v", "--region global var get a"] {
        daemon.holdfast(&words(&format!("--address {silent},{} --timeout 5s {line}", daemon.rpc))).ok();
        let output = daemon.holdfast(&words(&format!("--address {silent},{silent} --timeout 200ms {line}"))).failed(3);
        assert!(output.contains("no answer in time"), "{output}");
    }
}

#[test]
fn a_key_that_ends_with_a_star_selects_a_prefix() {
    let daemon = Daemon::start("").with_keys();
    for path in ["apple", "app/db", "other", "app/last"] {
        daemon.holdfast(&["var", "put", path, "k=v"]).ok();
    }
    let events = daemon.follow(&words("events --index 1 --topic Variable:app/*"));
    events.out.until("app/last");
    assert_eq!((events.out.lines().len(), events.out.count("app/db")), (2, 1), "{:?}", events.out.lines());
    daemon.follow(&words("events --topic Variable:app/")).err.until("selects only this exact key");
    let mut client = HttpClient::dial(daemon.http);
    client.peer.write(&rig::http::request("GET", "/v1/event/stream?index=1&topic=Variable:app/*", &[], b""));
    assert_eq!(client.head().status, 200);
    let first = std::iter::from_fn(|| client.document()).find(|document| document["Events"][0].is_object()).unwrap();
    assert_eq!(first["Events"][0]["Key"], "app/db");
}

#[test]
fn http_gives_the_rule_for_paths_and_both_lists_of_servers_give_one_version() {
    let daemon = Daemon::start("").with_keys();
    let txn = r#"{"Ops":[{"Op":"set","Var":{"Path":"a.b","Items":{"k":"v"}}}]}"#;
    for (target, body) in [("/v1/var/a.b", r#"{"Items":{"k":"v"}}"#), ("/v1/holdfast/txn", txn)] {
        let response = HttpClient::dial(daemon.http).request("PUT", target, &[], body.as_bytes());
        assert_eq!(response.status, 400);
        assert!(response.text().contains("invalid path \"a.b\"; a path has up to 128"), "{}", response.text());
    }
    for line in ["status", "server members"] {
        let shown = daemon.holdfast(&words(line)).ok();
        assert!(shown.trim_end().ends_with(env!("CARGO_PKG_VERSION")), "{shown}");
    }
}

#[test]
#[ignore = "needs the program script"]
fn a_long_command_shows_progress_only_on_a_terminal() {
    let daemon = Daemon::start("");
    let file = daemon.setup.folder().join("debug.tar.gz");
    let arguments = format!("--address {} operator debug --duration 2s --out {}", daemon.rpc, file.display());
    let mut piped = daemon.follow(&words(&format!("{arguments}.2")));
    let line = format!("'{}' {arguments}", rig::cli::program().get_program().display());
    let script = Command::new("script").args(["-qec", &line, "/dev/null"]).output();
    let shown = Ran::of(script.expect("SKIP: a terminal needs `script`")).ok();
    assert!(shown.contains("Collecting logs and metrics (") && shown.contains("\r\x1b[KWrote "), "{shown:?}");
    assert_eq!(piped.status(), Some(0));
    piped.err.until_end();
    assert_eq!(piped.err.lines(), [""; 0]);
}

#[test]
fn an_empty_result_without_a_token_is_not_taken_for_an_empty_cluster() {
    let daemon = Daemon::start("[acl]\nenabled = true\n");
    for line in ["var list", "var lock ls", "var purge --recursive --yes app/"] {
        let ran = daemon.holdfast(&words(line));
        assert!(ran.status == Some(0) && ran.err.contains("no token was given"), "{line}: {ran:?}");
    }
}

#[test]
fn faults_in_the_command_line_show_no_secret_and_replace_no_file() {
    let folder = tempfile::tempdir().unwrap();
    let run = |line: &str| {
        let mut command = rig::cli::program();
        command.current_dir(folder.path()).env("HOLDFAST_RPC_ADDR", "unix:/nonexistent");
        command.args(words(line));
        command
    };
    let error = Ran::of(run("var put a password=@hunter2").output().unwrap()).failed(2);
    assert!(error.contains("password=-") && !error.contains("hunter2"), "{error}");
    fs::write(folder.path().join("m.snap"), "kept").unwrap();
    let error = Ran::of(run("var export --snapshot m.snap --keyring . --out ./m.snap").output().unwrap()).failed(2);
    assert!(error.contains("would replace the snapshot"), "{error}");
    // The environment may already name the files that the command makes.
    assert!(run("tls ca").env("HOLDFAST_CA_FILE", "ca.pem").output().unwrap().status.success());
}
