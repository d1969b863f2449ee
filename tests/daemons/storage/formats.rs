//! The format of the data directory: what an earlier version wrote is read, what a later one wrote is left alone
//! (R6.20). The directories were made by `tests/data_dirs/make` and `tests/released/unconverted/make`.

use std::fs;
use std::path::Path;
use std::process::Command;

use crate::rig::cluster::clock::unix_seconds;
use crate::rig::consul::{Consul, LISTEN};
use crate::rig::{Daemon, HttpClient, Setup, Value, eventually, hex, json, require, until};

/// What `tests/data_dirs/make` wrote.
const TOKEN_FILE: &str = "fixture-token";
/// The directory of the first release, which had no Consul keys and no services. The others are named by their commit.
const FIRST: &str = "0.1.0";

/// Every directory that was kept, by the release that wrote it.
fn kept() -> Vec<String> {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/data_dirs");
    let listing = fs::read_dir(folder).unwrap();
    let names = listing.map(|entry| entry.unwrap().file_name().into_string().unwrap());
    let mut versions: Vec<String> = names.filter_map(|name| name.strip_suffix(".tar.gz").map(str::to_owned)).collect();
    versions.sort();
    versions
}

fn unpacked(version: &str, config: &str) -> Setup {
    unpacked_from(&format!("data_dirs/{version}"), config)
}

fn unpacked_from(name: &str, config: &str) -> Setup {
    let setup = Setup::new(config);
    let archive = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("tests/{name}.tar.gz"));
    assert!(fs::metadata(&archive).unwrap().len() < 100_000, "{name}");
    let status = Command::new("tar").arg("-xzf").arg(archive).arg("-C").arg(setup.folder()).status().unwrap();
    assert!(status.success());
    setup
}

#[track_caller]
fn get(daemon: &Daemon, token: &str, line: &[&str]) -> Value {
    let line: Vec<&str> = ["--json"].iter().chain(line).copied().collect();
    daemon.holdfast_as(token, &line).json()
}

/// Reads all that the script wrote.
#[track_caller]
fn holds_everything(daemon: &Daemon, token: &str, version: &str) {
    let first = eventually("the key ring", || {
        let ran = daemon.holdfast_as(token, &["--json", "var", "get", "app/in-snapshot"]);
        (ran.status == Some(0)).then(|| serde_json::from_str::<Value>(&ran.out).unwrap())
    });
    assert_eq!(first["items"], json!({ "user": "alice", "password": "in the snapshot" }));
    let second = get(daemon, token, &["var", "get", "app/in-log"]);
    assert_eq!(second["items"]["password"], "in the log");
    let third = get(daemon, token, &["var", "get", "--namespace", "team", "app/of-team"]);
    assert_eq!(third["items"]["k"], "v");
    let locks = get(daemon, token, &["var", "lock", "ls"]);
    assert!(locks.to_string().contains("app/locked"), "{locks}");
    let names = get(daemon, token, &["namespace", "list"]).to_string();
    assert!(names.contains("team") && names.contains("of the fixture"), "{names}");
    let policies = get(daemon, token, &["acl", "policy", "list"]).to_string();
    assert!(policies.contains("reader"), "{policies}");
    let tokens = get(daemon, token, &["acl", "token", "list"]).to_string();
    assert!(tokens.contains("token of the fixture"), "{tokens}");
    let nodes = get(daemon, token, &["node", "list"]);
    assert_eq!(nodes.as_array().unwrap().len(), if version == FIRST { 3 } else { 5 }, "{nodes}");
    let sessions = get(daemon, token, &["session", "ls"]).to_string();
    assert!(sessions.contains("fixture-session"), "{sessions}");
    if version != FIRST {
        ["in-snapshot", "in-log"].into_iter().for_each(|name| holds_keys_and_service(daemon, token, name));
    }
}

/// Reads what the script's `add_keys_and_service` wrote.
#[track_caller]
fn holds_keys_and_service(daemon: &Daemon, token: &str, name: &str) {
    let consul = Consul::of(daemon).with_token(token);
    assert_eq!(consul.get(&format!("kv/{name}/plain?raw")).text(), format!("value {name}"));
    assert_eq!(consul.entry(&format!("{name}/plain"))["Flags"], 42);
    let held = consul.entry(&format!("{name}/held"));
    let session = held["Session"].as_str().unwrap();
    assert_eq!(consul.get(&format!("session/info/{session}")).json()[0]["Name"], name);
    assert_eq!(consul.renew(session), 200);
    let header = format!("X-Nomad-Token: {token}");
    let instances =
        HttpClient::dial(daemon.http).request("GET", &format!("/v1/service/{name}"), &[&header], b"").json();
    assert_eq!((&instances[0]["Port"], &instances[0]["Tags"]), (&json!(8080), &json!(["fixture"])), "{instances}");
}

// R6.20
#[test]
fn data_directories_of_earlier_versions_are_read() {
    let versions = kept();
    for required in [FIRST, &include_str!("../../released/commit")[..7]] {
        assert!(versions.iter().any(|version| version == required), "run tests/data_dirs/make {required}");
    }
    for version in versions {
        let setup = unpacked(&version, &format!("{LISTEN}[acl]\nenabled = true"));
        let data = setup.data_dir();
        assert!(fs::read_dir(data.join("snapshots")).unwrap().count() > 0, "{version}");
        assert_eq!(fs::read_to_string(data.join("format")).unwrap(), "1\n");
        let token = fs::read_to_string(setup.folder().join(TOKEN_FILE)).unwrap().trim().to_owned();
        let daemon = setup.start();
        holds_everything(&daemon, &token, &version);
        daemon.holdfast_as(&token, &["var", "put", "app/new", "k=v"]).ok();
        // And what this one wrote beside it.
        let daemon = daemon.killed_and_again();
        holds_everything(&daemon, &token, &version);
        assert_eq!(get(&daemon, &token, &["var", "get", "app/new"])["items"]["k"], "v");
        daemon.holdfast_as(&token, &["var", "put", "--force", "app/in-log", "k=wrong"]).ok();
        daemon.holdfast_as(&token, &["var", "undo", "app/in-log"]).ok();
        holds_everything(&daemon, &token, &version);
    }
}

// R6.20
#[test]
fn directory_without_a_format_file_is_format_1() {
    let setup = unpacked(FIRST, "[acl]\nenabled = true");
    let (file, token) = (setup.data_dir().join("format"), fs::read_to_string(setup.folder().join(TOKEN_FILE)).unwrap());
    fs::remove_file(&file).unwrap();
    let daemon = setup.start();
    holds_everything(&daemon, token.trim(), FIRST);
    assert_eq!(fs::read_to_string(&file).unwrap(), "1\n");
}

// R6.20, R6.23
#[test]
fn newer_format_is_refused_and_left_unchanged() {
    let setup = unpacked(FIRST, "[acl]\nenabled = true");
    let file = setup.data_dir().join("format");
    fs::write(&file, "2\n").unwrap();
    let everything = || {
        let mut found: Vec<(std::path::PathBuf, u64)> = Vec::new();
        let mut folders = vec![setup.data_dir()];
        while let Some(folder) = folders.pop() {
            for entry in fs::read_dir(folder).unwrap() {
                let entry = entry.unwrap();
                let kind = entry.metadata().unwrap();
                if kind.is_dir() { folders.push(entry.path()) } else { found.push((entry.path(), kind.len())) }
            }
        }
        found.sort();
        found
    };
    let before = everything();
    let mut daemon = setup.spawn();
    assert_eq!(daemon.exit().code(), Some(2));
    let line = daemon.log.until("could not start: ");
    let output =
        format!("the data directory {} is of format 2, and this build knows up to 1", setup.data_dir().display());
    assert!(line.contains(&output), "{line}");
    assert_eq!(everything(), before);
    fs::write(&file, "none").unwrap();
    let mut daemon = setup.spawn();
    assert_eq!(daemon.exit().code(), Some(2));
    daemon.log.until("format: it holds no number of a format");
}

#[test]
fn the_conversion_leaves_no_token_in_any_file_even_after_a_crash() {
    const REMOVED: &str = "readable secrets removed";
    let setup = unpacked("a584293", &format!("{LISTEN}[acl]\nenabled = true"));
    let (data, token) = (setup.data_dir(), fs::read_to_string(setup.folder().join(TOKEN_FILE)).unwrap());
    let files_with = |text: &str| {
        String::from_utf8(Command::new("grep").args(["-rlF", text]).arg(&data).output().unwrap().stdout).unwrap()
    };
    let (token, snapshot) = (token.trim(), data.join("snapshots/2-19.snap"));
    let old = fs::read(&snapshot).unwrap();
    fs::write(data.join("snapshots/1-9.damaged"), &old).unwrap();
    assert!(files_with(token).contains(".raftlog") && files_with(token).contains(".snap"));
    let mut daemon = setup.spawn();
    daemon.log.until(REMOVED);
    assert_eq!(files_with(token), "");
    daemon.stop();

    // A crash after the new snapshot leaves the old one and the marker.
    let marker = data.join("readable-secrets-19");
    fs::write(&snapshot, old).unwrap();
    fs::write(&marker, "").unwrap();
    let daemon = setup.start();
    eventually("the removal", || (!marker.exists()).then_some(()));
    assert_eq!(files_with(token), "");
    holds_everything(&daemon, token, "a584293");
}

/// Starts a server on what `tests/released/unconverted/make` wrote. Its secrets must keep working and vanish from the
/// store, whose bytes `stored` returns in hexadecimal digits, and its calendar must be corrected.
fn assert_converted(setup: &Setup, stored: impl Fn() -> String) {
    let text = fs::read_to_string(setup.folder().join("secrets")).unwrap();
    let [token, session, lock]: [&str; 3] = text.lines().collect::<Vec<_>>().try_into().unwrap();
    let secrets = [hex(token.as_bytes()), session.split_once(':').unwrap().1.to_owned(), hex(lock.as_bytes())];
    let readable = || {
        let stored = stored();
        secrets.iter().filter(|secret| stored.contains(*secret)).count()
    };
    assert_eq!(readable(), secrets.len(), "the search finds what the release has stored");

    let daemon = setup.start();
    until("the old secrets to go", || require(readable() == 0, readable()));
    let with_token = format!("X-Nomad-Token: {token}");
    let call = |method: &str, target: &str, headers: &[&str], body: Value| {
        until(target, || {
            let (headers, body) = ([&[with_token.as_str()], headers].concat(), body.to_string());
            let response = HttpClient::dial(daemon.http).request(method, target, &headers, body.as_bytes());
            require(response.status == 200, response.text()).map(|()| response.json())
        })
    };
    let in_session = [&format!("X-Holdfast-Session: {session}"), "X-Holdfast-Sequence: 1"];
    let repeated = call("PUT", "/v1/var/app/locked?lock-acquire", &in_session, json!({ "Lock": { "TTL": "1h" } }));
    assert_eq!(repeated["Lock"]["ID"], lock);
    call("PUT", "/v1/var/app/locked?lock-renew", &[], json!({ "Lock": { "ID": lock } }));

    let seconds_ahead = |var: &Value| var["ModifyTime"].as_i64().unwrap() / 1_000_000_000 - unix_seconds();
    let spoiled = call("GET", "/v1/var/app/db", &[], Value::Null);
    assert!(spoiled["Items"]["user"] == "alice" && seconds_ahead(&spoiled) > 1 << 30, "{spoiled}");
    let new = call("PUT", "/v1/var/app/new", &[], json!({ "Items": { "k": "v" } }));
    assert!(seconds_ahead(&new).abs() < 60, "{new}");
    assert_eq!(readable(), 0);
}

// R6.20
#[test]
fn stored_secrets_and_a_spoiled_calendar_are_converted() {
    let setup = unpacked_from("released/unconverted/raft", "[acl]\nenabled = true\n[cluster]");
    assert_converted(&setup, || {
        let folders = ["raft", "snapshots"].map(|name| fs::read_dir(setup.data_dir().join(name)).unwrap());
        folders.into_iter().flatten().map(|file| hex(&fs::read(file.unwrap().path()).unwrap_or_default())).collect()
    });
}

// R6.20
#[cfg(feature = "postgres")]
#[test]
#[ignore = "needs PostgreSQL"]
fn the_first_schema_with_stored_secrets_and_a_spoiled_calendar_is_converted() {
    let database = crate::rig::postgres::Postgres::start();
    let setup =
        unpacked_from("released/unconverted/postgres", &format!("[acl]\nenabled = true\n{}", database.tables("")));
    database.script("holdfast", "hf", &fs::read_to_string(setup.folder().join("dump.sql")).unwrap(), &[]);
    let rows = "SELECT entry FROM holdfast.log UNION ALL SELECT bytes FROM holdfast.snapshot_part";
    assert_converted(&setup, || database.sql(rows));
}
