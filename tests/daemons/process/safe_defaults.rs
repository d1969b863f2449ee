//! Exports, files, the audit log and the metrics give no wrong answer and leak nothing under the defaults.

use std::fs;
use std::io::Read;
use std::os::unix::fs::PermissionsExt;
use std::process::Stdio;

use crate::process::start::with_acls;
use crate::rig::cluster::{Cluster, Shape, SmallDisk};
use crate::rig::consul::Consul;
use crate::rig::{Daemon, HttpClient, Setup, eventually, json};

const CONSUL: &str = "[listen]\nconsul = '127.0.0.1:0'\n";

/// Runs an export, and calls `change` while the command waits for its output to be read.
fn export_around(daemon: &Daemon, line: &[&str], change: impl FnOnce()) -> String {
    let mut child = daemon.cli().args(line).stdout(Stdio::piped()).spawn().unwrap();
    let (mut out, mut text) = (child.stdout.take().unwrap(), String::new());
    out.by_ref().take(100_000).read_to_string(&mut text).unwrap();
    change();
    out.read_to_string(&mut text).unwrap();
    assert!(child.wait().unwrap().success());
    text
}

#[test]
fn an_export_of_keys_is_the_state_at_one_index() {
    let daemon = Daemon::start(CONSUL).with_keys();
    let consul = Consul::of(&daemon);
    (0..30).for_each(|nth| assert!(consul.put(&format!("m/{nth}"), "v".repeat(400_000))));
    let write = |value: &str| ["a", "z"].into_iter().for_each(|key| assert!(consul.put(key, value)));
    write("old");
    let export: crate::rig::Value =
        serde_json::from_str(&export_around(&daemon, &["kv", "export"], || write("new"))).unwrap();
    assert_eq!([&export[0]["value"], &export[31]["value"]], ["b2xk", "b2xk"]);
}

#[test]
fn an_export_of_variables_is_the_state_at_one_index() {
    let daemon = Daemon::start("").with_keys();
    let put = |path: &str, value: &str| {
        let body = json!({ "Items": { "k": value } }).to_string();
        assert_eq!(
            HttpClient::dial(daemon.http).request("PUT", &format!("/v1/var/{path}"), &[], body.as_bytes()).status,
            200
        );
    };
    (0..600).for_each(|nth| put(&format!("m/{nth}"), &"v".repeat(10_000)));
    let write = |value: &str| ["a", "z"].into_iter().for_each(|path| put(path, value));
    write("before");
    let export = export_around(&daemon, &["var", "export"], || write("after"));
    assert_eq!((export.matches("before").count(), export.matches("vvvv\"").count()), (2, 600));
}

#[test]
fn every_read_of_a_tree_leaves_an_audit_line_with_its_prefix() {
    let setup = Setup::new("");
    let audit = setup.folder().join("audit.json");
    let daemon = setup.config(&format!("{CONSUL}[audit]\nfile = {audit:?}\n")).start().with_keys();
    assert!(Consul::of(&daemon).put("app/a", "s3cret"));
    daemon.holdfast(&["var", "put", "app/db", "password=s3cret"]).ok();
    daemon.holdfast(&["var", "export", "app/"]).ok();
    daemon.holdfast(&["kv", "export", "app/"]).ok();
    daemon.holdfast(&["var", "undo", "--recursive", "--since", "10m", "--yes", "app/"]);
    for method in ["Holdfast.VariablesExport", "Holdfast.KVExport", "Holdfast.VariablesAt"] {
        let line = eventually(method, || {
            fs::read_to_string(&audit).ok()?.lines().find(|line| line.contains(method)).map(str::to_owned)
        });
        assert!(line.contains(r#""namespace":"default","objects":["app/"]"#) && !line.contains("s3cret"), "{line}");
    }
}

#[test]
fn a_secret_goes_into_a_file_that_all_can_read_only_with_a_mode() {
    let daemon = Daemon::start("").with_keys();
    daemon.holdfast(&["var", "put", "app/db", "password=s3cret"]).ok();
    let file = daemon.setup.folder().join("out");
    fs::write(&file, "old").and_then(|()| fs::set_permissions(&file, fs::Permissions::from_mode(0o644))).unwrap();
    let line = ["var", "get", "app/db", "--item", "password", "--out", file.to_str().unwrap()];
    assert!(daemon.holdfast(&line).failed(2).contains("--mode 0600"));
    assert_eq!(fs::read_to_string(&file).unwrap(), "old");
    daemon.holdfast(&[&line[..], &["--mode", "0644"]].concat()).ok();
    assert_eq!(fs::read_to_string(&file).unwrap(), "s3cret");
}

#[test]
fn the_metrics_name_a_service_only_to_a_caller_who_may_list_it() {
    let (daemon, root) = with_acls(CONSUL);
    let check = json!({ "CheckID": "c", "Name": "c", "Status": "critical", "ServiceID": "payroll" });
    let node = json!({ "Node": "n", "Address": "192.0.2.1", "Service": { "Service": "payroll" }, "Check": check });
    assert!(Consul::of(&daemon).with_token(&root).done("PUT", "catalog/register", node.to_string()));
    let scrape = |headers: &[&str]| {
        HttpClient::dial(daemon.http).request("GET", "/v1/metrics?format=prometheus", headers, b"").text()
    };
    assert!(scrape(&[&format!("X-Nomad-Token: {root}")]).contains("payroll"));
    assert!(Consul::of(&daemon).with_token(&root).get("agent/metrics?format=prometheus").text().contains("payroll"));
    for headers in [&[][..], &["X-Nomad-Token: wrong"]] {
        let text = scrape(headers);
        assert!(!text.contains("payroll") && text.contains("\nholdfast_services_unavailable 1\n"), "{text}");
    }
}

#[test]
#[ignore = "needs root, to mount a small disk"]
fn the_audit_log_takes_a_tenth_of_its_disk_and_keeps_changes_despite_refusals() {
    let folder = tempfile::tempdir().unwrap();
    let _disk = SmallDisk::at(folder.path(), "4m");
    let file = folder.path().join("audit.json");
    fs::write(&file, "{}\n".repeat(500_000)).unwrap();
    let (daemon, root) = with_acls(&format!("audit.file = {file:?}\n{CONSUL}"));
    let consul = Consul::of(&daemon);
    let all = || {
        let files = fs::read_dir(folder.path()).unwrap();
        files.map(|file| fs::read_to_string(file.unwrap().path()).unwrap_or_default()).collect::<String>()
    };
    let (mut client, token) = (HttpClient::dial(daemon.http), format!("X-Nomad-Token: {root}"));
    let mut put = |path: &str, headers: &[&str]| {
        client.request("PUT", &format!("/v1/var/{path}"), headers, br#"{"Items":{"k":"v"}}"#).status
    };
    (0..2000).for_each(|_| assert_eq!(put("often", &[&token]), 200));
    assert_eq!(put("remembered", &[&token]), 200);
    (0..3000).for_each(|_| assert_eq!(put("refused", &[]), 403));
    (0..3000).for_each(|_| drop(consul.get("kv/?recurse")));
    eventually("a bounded log", || (all().len() <= (4 << 20) / 10).then_some(()));
    assert!(all().contains("remembered"));
}

#[test]
fn an_export_needs_a_leader_unless_it_may_be_stale() {
    let mut cluster = Cluster::start(Shape::of(2).tables("[rpc]\nhold_timeout = '1s'"));
    let leader = cluster.until_leader();
    cluster.daemon(leader).holdfast(&["kv", "put", "kept", "v"]).ok();
    cluster.kill(1 - leader);
    cluster.daemon(leader).log.until("cluster leadership lost");
    assert!(cluster.daemon(leader).holdfast(&["kv", "export"]).err.contains("No cluster leader"));
    assert!(cluster.daemon(leader).holdfast(&["kv", "export", "--stale"]).out.contains("kept"));
}
