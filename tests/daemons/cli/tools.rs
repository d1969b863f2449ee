//! What an operator types in the first hour, against a real daemon: `holdfast tls`, `holdfast doctor`, `holdfast
//! operator debug`.

use std::fs;
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Output};

use crate::rig::rpc::call_once;
use crate::rig::{self, Daemon, Setup, Value, eventually, json, nodes, own_address};

/// Runs `holdfast tls` in a folder.
fn tls(folder: &Path, line: &[&str]) {
    let output = rig::cli::program().arg("tls").args(line).arg("--dir").arg(folder).output().unwrap();
    assert!(output.status.success(), "{line:?}: {}", String::from_utf8_lossy(&output.stderr));
}

/// The `[tls]` table of a server with these files.
fn table(folder: &Path, stem: &str) -> String {
    let at = |file: &str| folder.join(file);
    let (ca, cert, key) = (at("ca.pem"), at(&format!("{stem}.pem")), at(&format!("{stem}-key.pem")));
    let switches = "rpc = true\nhttp = true\nverify_server_hostname = true";
    format!("[tls]\n{switches}\nca_file = {ca:?}\ncert_file = {cert:?}\nkey_file = {key:?}\n")
}

fn closed(folder: &Path) {
    fs::create_dir_all(folder).unwrap();
    fs::set_permissions(folder, fs::Permissions::from_mode(0o700)).unwrap();
}

/// Runs `holdfast doctor` on a configuration with these lines, those outside of tables first.
fn doctor(folder: &Path, config: &str, change: impl Fn(&mut Command)) -> (Option<i32>, Value) {
    let file = folder.join("doctor.toml");
    fs::write(&file, config).unwrap();
    let mut command = rig::cli::program();
    command.args(["doctor", "--json", "-c"]).arg(&file);
    change(&mut command);
    let Output { status, stdout, stderr } = command.output().unwrap();
    let report = serde_json::from_slice(&stdout).unwrap_or_else(|_| panic!("{}", String::from_utf8_lossy(&stderr)));
    (status.code(), report)
}

/// The checks of a group that have this verdict, as texts.
fn found(report: &Value, group: &str, verdict: &str) -> Vec<String> {
    let all = report["checks"].as_array().unwrap().iter();
    let wanted = all.filter(|one| one["group"] == group && one["verdict"] == verdict);
    wanted.map(|one| format!("{}: {} ({})", one["what"], one["detail"], one["hint"])).collect()
}

/// What is the same in every configuration here: where the data is, and where the server listens.
fn places(daemon: &Daemon) -> String {
    format!(
        "data_dir = {:?}\n[listen]\nrpc = \"{}\"\nhttp = \"{}\"\n",
        daemon.setup.data_dir(),
        daemon.rpc,
        daemon.http
    )
}

#[test]
fn certificates_of_ours_secure_a_server_and_the_doctor_agrees() {
    let setup = Setup::new("");
    let folder = setup.folder().to_owned();
    closed(&setup.data_dir());
    tls(&folder, &["ca"]);
    tls(&folder, &["cert", "--server"]);
    tls(&folder, &["cert", "--server", "--region", "west", "--name", "west"]);
    tls(&folder, &["cert", "--cli"]);
    let daemon = setup.config(&table(&folder, "server")).start();
    let at = |file: &str| folder.join(file).to_str().unwrap().to_owned();
    let (ca, cert, key) = (at("ca.pem"), at("cli.pem"), at("cli-key.pem"));
    let secure = ["--ca-file", &ca, "--cert-file", &cert, "--key-file", &key];
    let status = daemon.holdfast(&[&secure[..], &["status"]].concat()).ok();
    assert!(status.contains("1 server: 1 alive"), "{status}");
    // Who has no certificate is nobody, and a server of another region is not the one that is meant.
    daemon.holdfast(&["--ca-file", &ca, "status"]).failed(3);
    daemon.holdfast(&["status"]).failed(3);
    let named = daemon.holdfast(&[&secure[..], &["--tls-server-name", "server.west.nomad", "status"]].concat());
    assert!(named.failed(3).contains("server.global.nomad"), "the name that it has is told");

    let (status, report) = doctor(&folder, &format!("{}{}", places(&daemon), table(&folder, "server")), |_| ());
    assert_eq!((status, &report["fail"]), (Some(0), &json!(0)), "{report:#}");
    assert_eq!(found(&report, "ports", "ok").len(), 2, "{report:#}");
    assert!(found(&report, "ports", "ok")[0].contains("which answers"), "{report:#}");
    assert_eq!(found(&report, "certificates", "ok").len(), 4, "{report:#}");
    assert!(found(&report, "data", "fail").is_empty() && !found(&report, "data", "ok").is_empty(), "{report:#}");
    let has_files =
        rustix::process::getrlimit(rustix::process::Resource::Nofile).current.is_none_or(|most| most >= 4096);
    assert!(
        found(&report, "limits", if has_files { "ok" } else { "warn" }).iter().any(|one| one.contains(" open")),
        "{report:#}"
    );
    assert!(found(&report, "cluster", "ok").iter().any(|one| one.contains("all servers are healthy")), "{report:#}");

    // The certificate of the wrong region: nobody would take this server for one of its region.
    let (status, report) = doctor(&folder, &format!("{}{}", places(&daemon), table(&folder, "west")), |_| ());
    assert_eq!(status, Some(1));
    let failed = found(&report, "certificates", "fail");
    assert!(failed.len() == 1 && failed[0].contains("is not for server.global.nomad"), "{report:#}");
    // A key that everybody can read.
    fs::set_permissions(at("server-key.pem"), fs::Permissions::from_mode(0o644)).unwrap();
    let (status, report) = doctor(&folder, &format!("{}{}", places(&daemon), table(&folder, "server")), |_| ());
    assert_eq!((status, found(&report, "secrets", "fail").len()), (Some(1), 1), "{report:#}");
}

#[test]
fn doctor_shows_the_advertised_address() {
    let setup = Setup::new("");
    let listen = "[listen]\nrpc = \"0.0.0.0:0\"\nhttp = \"127.0.0.1:0\"";
    let everywhere = format!("data_dir = {:?}\n{listen}\n", setup.data_dir());
    for (advertise, lines) in [("", 1), ("[advertise]\nrpc = \"10.0.0.1:4647\"\n", 0)] {
        let (_, report) = doctor(setup.folder(), &format!("{everywhere}{advertise}"), |_| ());
        let shown = report["checks"].as_array().unwrap().iter().filter(|one| one["what"] == "advertise.rpc");
        assert_eq!(shown.count(), lines, "{report:#}");
    }
}

#[test]
fn doctor_reports_taken_ports_and_unreachable_or_silent_servers() {
    let daemon = Daemon::start("");
    let folder = daemon.setup.folder();
    // Takes connections, and says nothing.
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let taken = silent.local_addr().unwrap();
    let gone = own_address();
    let absent = folder.join("nowhere/at/all").display().to_string();
    let config = format!(
        "data_dir = {absent:?}\n[listen]\nrpc = \"{taken}\"\nhttp = \"127.0.0.1:0\"\n\
         [cluster]\nbootstrap_expect = 3\njoin = [\"{}\", \"{gone}\", \"nowhere.invalid:4647\"]\n\
         [regions]\nwest = [\"{}\"]\n",
        daemon.rpc, daemon.rpc
    );
    let (status, report) = doctor(folder, &config, |_| ());
    assert_eq!(status, Some(1));
    let ports = found(&report, "ports", "fail");
    assert!(ports.len() == 1 && ports[0].contains("another program uses") && ports[0].contains("ss -"), "{report:#}");
    assert!(
        found(&report, "data", "note").iter().any(|one| one.contains(&format!("{absent} does not exist"))),
        "{report:#}"
    );
    let up = found(&report, "peers", "ok");
    assert!(up.iter().any(|one| one.contains(".global, name")), "{report:#}");
    assert!(up.iter().any(|one| one.contains("clock of")), "{report:#}");
    let refused = found(&report, "peers", "warn");
    assert!(refused.len() == 1 && refused[0].contains(&gone.to_string()), "{report:#}");
    let failed = found(&report, "peers", "fail");
    assert!(failed.iter().any(|one| one.contains("nowhere.invalid")), "{report:#}");
    assert!(failed.iter().any(|one| one.contains("of another region than west")), "{report:#}");
    // What answers first speaks for the cluster.
    assert!(found(&report, "cluster", "warn").iter().any(|one| one.contains("3 expected")), "{report:#}");

    // With ACLs on a server is known to be one, and who it is only with a token.
    let shut = Daemon::start("[acl]\nenabled = true\n");
    let config = format!("{}[acl]\nenabled = true\n", places(&shut));
    let (_, report) = doctor(shut.setup.folder(), &config, |_| ());
    assert_eq!(found(&report, "ports", "ok").len(), 2, "{report:#}");
    assert!(found(&report, "cluster", "note").iter().any(|one| one.contains("Permission denied")), "{report:#}");
    let management = shut.holdfast(&["acl", "bootstrap", "--json"]).json()["secret"].as_str().unwrap().to_owned();
    let (_, report) = doctor(shut.setup.folder(), &config, |command| {
        command.env("HOLDFAST_TOKEN", &management);
    });
    assert!(found(&report, "cluster", "ok").iter().any(|one| one.contains("all servers are healthy")), "{report:#}");

    let output = rig::cli::program().args(["doctor", "-c", "/nowhere/at/all.toml"]).output().unwrap();
    assert_eq!((output.status.code(), output.stdout.len()), (Some(2), 0));
}

#[test]
fn doctor_does_not_fail_checks_that_its_user_cannot_run() {
    const NOBODY: u32 = 65_534;
    let setup = Setup::new("");
    let folder = setup.folder();
    closed(&setup.data_dir());
    fs::set_permissions(folder, fs::Permissions::from_mode(0o755)).unwrap();
    let is_root = rustix::process::geteuid().is_root();
    if !is_root {
        // Its owner sees a folder that is closed to him as others do.
        fs::set_permissions(setup.data_dir(), fs::Permissions::from_mode(0o000)).unwrap();
    }
    let config =
        format!("data_dir = {:?}\n[listen]\nrpc = \"127.0.0.1:0\"\nhttp = \"127.0.0.1:0\"\n", setup.data_dir());
    // The program may lie where nobody else looks.
    let copy = folder.join("holdfast");
    // A copy made here would be open for writing in every child that another test forks meanwhile, and could not run.
    assert!(Command::new("cp").arg(rig::cli::program().get_program()).arg(&copy).status().unwrap().success());
    fs::write(folder.join("doctor.toml"), config).unwrap();
    let mut command = Command::new(&copy);
    command.args(["doctor", "--json", "-c"]).arg(folder.join("doctor.toml"));
    if is_root {
        command.uid(NOBODY).gid(NOBODY);
    }
    let output = command.output().unwrap();
    let report: Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!(output.status.code(), Some(0), "{report:#}");
    let unseen = found(&report, "data", "note");
    assert!(unseen.len() == 1 && unseen[0].contains("this user cannot measure it"), "{report:#}");
}

/// Every file below a folder.
fn files(folder: &Path, into: &mut Vec<std::path::PathBuf>) {
    for entry in fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() { files(&path, into) } else { into.push(path) }
    }
}

// R8.26
#[test]
fn debug_archive_has_diagnostics_and_no_secret() {
    const VALUE: &str = "the-value-of-a-variable";
    const LOCK: &str = "10c40001-0000-4000-8000-000000000001";
    let daemon = Daemon::start("[acl]\nenabled = true\n");
    let management = daemon.holdfast(&["acl", "bootstrap", "--json"]).json()["secret"].as_str().unwrap().to_owned();
    eventually("a key ring", || {
        let ran = daemon.holdfast_as(&management, &["var", "put", "--force", "app/db", &format!("password={VALUE}")]);
        (ran.status == Some(0)).then_some(())
    });
    let made = daemon
        .holdfast_as(&management, &["acl", "token", "create", "--management", "--name", "second", "--json"])
        .json();
    let second = made["secret"].as_str().unwrap().to_owned();
    let lock = json!({ "ID": LOCK, "TTL": 3_600_000_000_000_u64, "LockDelay": 0 });
    let var = json!({ "Path": "jobs/nightly", "Lock": lock, "Items": { "k": VALUE } });
    let body =
        json!({ "Region": "global", "AuthToken": management, "Op": "lock-acquire", "Var": var, "Owner": "tester" });
    call_once(daemon.rpc, "Variables.Apply", &body).ok();
    let open = json!({ "Region": "global", "AuthToken": management, "Name": "billing", "TTL": 3_600_000_000_000_u64 });
    let opened = call_once(daemon.rpc, "Session.Open", &open).ok();
    let id = nodes::id(7);
    let _node = nodes::session(daemon.rpc, &id);

    let archive = daemon.setup.folder().join("debug.tar.gz");
    let line = ["operator", "debug", "--json", "--duration", "1s", "-o", archive.to_str().unwrap()];
    let report = daemon.holdfast_as(&management, &line).json();
    assert_eq!(report["missing"], 0, "{report}");
    assert_eq!(fs::metadata(&archive).unwrap().permissions().mode() & 0o777, 0o600);
    let unpacked = tempfile::tempdir().unwrap();
    let tar = Command::new("tar").arg("-xzf").arg(&archive).arg("-C").arg(unpacked.path()).output().unwrap();
    assert!(tar.status.success() && tar.stderr.is_empty(), "{}", String::from_utf8_lossy(&tar.stderr));

    let read = |name: &str| fs::read_to_string(unpacked.path().join(name)).unwrap();
    let index: Value = serde_json::from_str(&read("index.json")).unwrap();
    let listed = index["files"].as_array().unwrap();
    let names: Vec<&str> = listed.iter().map(|entry| entry["file"].as_str().unwrap()).collect();
    assert_eq!(listed.len(), report["files"].as_u64().unwrap() as usize);
    for entry in listed {
        let name = entry["file"].as_str().unwrap();
        assert_eq!(read(name).len() as u64, entry["bytes"].as_u64().unwrap(), "{name}");
        if name.ends_with(".json") {
            let _: Value = serde_json::from_str(&read(name)).unwrap_or_else(|error| panic!("{name}: {error}"));
        }
    }
    // The things are there, only their secrets are not.
    assert!(read("cluster/locks.json").contains("jobs/nightly") && read("cluster/locks.json").contains("tester"));
    assert!(read("cluster/sessions.json").contains("billing") && read("cluster/nodes.json").contains(&id));
    let of = |end: &str| read(names.iter().find(|name| name.ends_with(end)).unwrap());
    let report: Value = serde_json::from_str(&of("agent-self.json")).unwrap();
    assert_eq!(report["config"]["ACL"]["Enabled"], true);
    assert!(report["stats"]["holdfast"]["digest_index"].is_string(), "{report:#}");
    assert!(of("metrics-end.prom").contains("# TYPE holdfast_") && of("connections.json").contains(&id));
    assert!(of("log.txt").contains("DEBUG") || of("log.txt").contains("TRACE") || of("log.txt").is_empty());

    let mut secrets = vec![management, second, VALUE.to_owned(), LOCK.to_owned(), nodes::SECRET.to_owned()];
    secrets.push(key_of(&opened));
    let mut all = Vec::new();
    files(unpacked.path(), &mut all);
    assert_eq!(all.len(), names.len() + 1);
    for file in all {
        let text = fs::read_to_string(&file).unwrap();
        for secret in &secrets {
            assert!(!text.contains(secret.as_str()), "{}: {secret}", file.display());
        }
    }
}

/// The key of a session that was opened, in hexadecimal digits.
fn key_of(opened: &Value) -> String {
    match opened["Key"].as_str() {
        Some(text) => rig::hex(text.as_bytes()),
        None => opened["Key"]["$raw_hex"].as_str().unwrap().to_owned(),
    }
}

#[test]
fn without_a_token_or_a_server_there_is_an_archive_that_says_so() {
    let daemon = Daemon::start("[acl]\nenabled = true\n");
    let archive = daemon.setup.folder().join("debug.tar.gz");
    let line = ["operator", "debug", "--json", "--duration", "100ms", "--out", archive.to_str().unwrap()];
    let report = daemon.holdfast(&line).json();
    assert!(report["missing"].as_u64().unwrap() > 3 && report["files"].as_u64().unwrap() > 3, "{report}");
    let index = Command::new("tar").arg("-xOzf").arg(&archive).arg("index.json").output().unwrap().stdout;
    let index: Value = serde_json::from_slice(&index).unwrap();
    let refused = index["files"].as_array().unwrap().iter().filter(|entry| entry["error"] == "Permission denied");
    assert!(refused.count() > 3, "{index:#}");

    let nobody = own_address().to_string();
    let output = rig::cli::program().args(["--address", &nobody]).args(line).output().unwrap();
    assert_eq!(output.status.code(), Some(3));
    let report: Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!((&report["files"], &report["missing"]), (&json!(2), &json!(1)));
}
