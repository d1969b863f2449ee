//! Consul's files in `node.services_dir`, commands as checks, and `holdfast consul check`.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use crate::consul::discovery::{NXDOMAIN, PORTS, put};
use crate::rig::cli::{Ran, program, until_gone};
use crate::rig::consul::Consul;
use crate::rig::dns::{dig, until_dig};
use crate::rig::{Daemon, HttpClient, Value, eventually, json};
use crate::services::agent::start_agent;

/// Returns the service `name` at 192.0.2.`host` in HCL, with further fields.
pub fn service(name: &str, host: u8, more: &str) -> String {
    format!("service {{\n name = {name:?}\n address = \"192.0.2.{host}\"\n {more}\n}}\n")
}

pub fn start(server: &Daemon, folder: &Path, lines: &str) -> Daemon {
    start_agent(server, &format!("{PORTS}node.services_dir = {folder:?}\n{lines}"))
}

fn reload(agent: &Daemon, status: u16) -> String {
    put(&Consul::of(agent), "reload", Value::Null, status)
}

fn until_health(agent: &Daemon, text: &str, is_there: bool) {
    let health = || HttpClient::dial(agent.http).get("/v1/holdfast/health").text();
    eventually(text, || (health().contains(text) == is_there).then_some(()));
}

/// Waits until the servers show a check with this status, and returns its output.
pub fn until_check(agent: &Daemon, id: &str, status: &str) -> String {
    eventually(&format!("{id} is {status}"), || {
        let all = Consul::of(agent).get(&format!("health/state/{status}")).json_or_null();
        Some(all.as_array()?.iter().find(|check| check["CheckID"] == id)?["Output"].as_str()?.to_owned())
    })
}

#[test]
fn a_command_does_not_run_while_every_user_can_write_its_file_or_directory() {
    let (server, folder) = (Daemon::start(""), tempfile::tempdir().unwrap());
    let file = folder.path().join("web.hcl");
    fs::write(&file, service("web", 1, "check { args = [\"true\"] interval = \"100ms\" }")).unwrap();
    let chmod = |path: &Path, mode| fs::set_permissions(path, fs::Permissions::from_mode(mode)).unwrap();
    chmod(&file, 0o644);
    let agent = start(&server, folder.path(), "node.allow_commands = true");
    for (path, mode) in [(folder.path(), 0o755), (&file, 0o644)] {
        until_check(&agent, "service:web", "passing");
        chmod(path, mode | 0o002);
        reload(&agent, 200);
        let why = format!("every user can write {}; run chmod", path.display());
        assert!(until_check(&agent, "service:web", "critical").contains(&why));
        until_health(&agent, &why, true);
        chmod(path, mode);
        reload(&agent, 200);
    }
}

#[test]
#[ignore = "needs root"]
fn health_warns_of_commands_that_run_as_root() {
    assert!(rustix::process::geteuid().is_root(), "SKIP: needs root");
    let (server, folder) = (Daemon::start(""), tempfile::tempdir().unwrap());
    let check = "check { args = [\"sh\", \"-c\", \"id -un; exit 1\"] interval = \"100ms\" }";
    fs::write(folder.path().join("web.hcl"), service("web", 1, check)).unwrap();
    let agent = start(&server, folder.path(), "node.allow_commands = true");
    assert!(until_check(&agent, "service:web", "warning").ends_with("root"));
    until_health(&agent, "commands_as_root", true);

    let config = fs::read_to_string(agent.setup.config_file()).unwrap();
    fs::write(agent.setup.config_file(), format!("node.command_user = 'nobody'\n{config}")).unwrap();
    agent.reload();
    until_health(&agent, "commands_as_root", false);
    eventually("the user", || Consul::of(&agent).get("agent/checks").text().contains("nobody").then_some(()));
}

#[test]
fn files_are_served_and_reloaded_and_a_broken_one_keeps_its_last_version() {
    let (server, folder) = (Daemon::start(""), tempfile::tempdir().unwrap());
    let write = |name: &str, text: &str| fs::write(folder.path().join(name), text).unwrap();
    write("consul.hcl", "datacenter = \"dc1\"\nencrypt = \"hunter2\"");
    write("web.hcl", &service("web", 1, "id = \"web/1\" meta { v = \"7\" } token = \"hunter2\""));
    write("ssh.toml", "name = 'ssh'\naddress = '192.0.2.9'\nport = 22");
    let agent = start(&server, folder.path(), "");
    let consul = Consul::of(&agent);
    until_dig(&agent, "web", Ok(vec![1]));
    let row = &consul.get("catalog/service/web").json()[0];
    assert_eq!([&row["ServiceID"], &row["ServiceMeta"]["v"]], ["web/1", "7"]);
    assert!(put(&consul, "service/deregister/web/1", Value::Null, 400).contains("agent's configuration"));

    put(&consul, "service/register", json!({ "Name": "db", "Address": "192.0.2.3" }), 200);
    write("db.json", "\u{feff}{\"service\": {\"name\": \"db\",\r\n\"address\": \"192.0.2.2\"}}");
    write("local.hcl", "service { name = \"local\" address = \"localhost\" port = 1 }");
    write("web.hcl", &service("web", 4, "prot = 80"));
    // A reload through Consul's API reads only the service files, so a broken main configuration does not affect it.
    fs::write(agent.setup.config_file(), "broken").unwrap();
    assert!(reload(&agent, 200).contains("web.hcl: line 4"));
    until_dig(&agent, "db", Ok(vec![2]));
    until_dig(&agent, "local", Ok(vec![1]));
    until_health(&agent, "web.hcl: line 4: the field", true);
    agent.setup.write_config();
    agent.reload();
    assert_eq!([dig(&agent, "web"), dig(&agent, "ssh")], [Ok(vec![1]), Ok(vec![9])]);

    write("ssh.toml", "name = ");
    assert!(reload(&agent, 400).contains("ssh.toml:1"));
    write("ssh.toml", "");
    assert_eq!(agent.log.count("hunter2"), 0);
    let agent = agent.killed_and_again();
    until_dig(&agent, "web", NXDOMAIN);
    assert_eq!(dig(&agent, "db"), Ok(vec![2]));
    write("web.hcl", &service("web", 4, ""));
    reload(&agent, 200);
    until_dig(&agent, "web", Ok(vec![4]));
    until_health(&agent, "service_files", false);
}

#[test]
fn the_nodes_token_publishes_the_files_and_programs_renew_their_ttls() {
    let (server, folder) = (Daemon::start("acl.enabled = true"), tempfile::tempdir().unwrap());
    let root = HttpClient::dial(server.http).request("PUT", "/v1/acl/bootstrap", &[], b"{}").json();
    let (root, file) = (root["SecretID"].as_str().unwrap(), folder.path().join("token"));
    let text = service("web", 1, "check { ttl = \"1h\" }") + "check { name = \"disk\" ttl = \"1h\" }";
    fs::write(&file, root).and_then(|()| fs::write(folder.path().join("web.hcl"), text)).unwrap();
    let tokens = ["relay", "node", "dns"].map(|table| format!("{table}.token_file = {file:?}\n")).concat();
    let agent = start(&server, folder.path(), &tokens);
    let (anybody, consul) = (Consul::of(&agent), Consul::of(&agent).with_token(root));
    eventually("the instance", || consul.get("catalog/service/web").json_or_null().get(0).map(drop));
    for id in ["service:web", "disk"] {
        put(&anybody, &format!("check/pass/{id}"), Value::Null, 403);
        assert_eq!(dig(&agent, "web"), NXDOMAIN);
        put(&consul, &format!("check/pass/{id}"), Value::Null, 200);
        put(&consul, &format!("check/deregister/{id}"), Value::Null, 400);
        put(&consul, "check/register", json!({ "ID": id, "TTL": "1h" }), 400);
    }
    until_dig(&agent, "web", Ok(vec![1]));
    reload(&agent, 200);
    let agent = agent.killed_and_again();
    let consul = Consul::of(&agent).with_token(root);
    // This request returns only after the restarted agent has published to the servers.
    put(&consul, "check/warn/disk", Value::Null, 200);
    until_dig(&agent, "web", Ok(vec![1]));
    put(&consul, "service/maintenance/web?enable=true", Value::Null, 200);
    until_dig(&agent, "web", NXDOMAIN);
}

#[test]
fn commands_run_only_if_allowed_and_end_with_the_agent() {
    let (server, folder) = (Daemon::start(""), tempfile::tempdir().unwrap());
    let write = |name: &str, text: &str| fs::write(folder.path().join(name), text).unwrap();
    let (script, pid_file) = (folder.path().join("check.sh"), folder.path().join("pid"));
    write("check.sh", "echo $0 >>$0.ran");
    write("web.hcl", &service("web", 1, &format!("check {{ args = [\"sh\", {script:?}] interval = \"100ms\" }}")));
    write("db.toml", "name = 'db'\naddress = '192.0.2.2'\nport = 1\ncheck = { command = ['true'] }");
    let mut agent = start(&server, folder.path(), "");
    assert!(until_check(&agent, "service:web", "critical").contains("node.allow_commands = true"));
    until_health(&agent, "web.hcl:4: check", true);
    assert_eq!([dig(&agent, "web"), dig(&agent, "db")], [NXDOMAIN, NXDOMAIN]);
    assert!(!folder.path().join("check.sh.ran").exists());

    let config = fs::read_to_string(agent.setup.config_file()).unwrap();
    fs::write(agent.setup.config_file(), format!("node.allow_commands = true\n{config}")).unwrap();
    agent.reload();
    until_dig(&agent, "web", Ok(vec![1]));
    until_dig(&agent, "db", Ok(vec![2]));
    let by_http = json!({ "Name": "x", "Args": ["true"], "Interval": "1s" });
    assert!(put(&Consul::of(&agent), "check/register", by_http, 400).contains("never accepted"));
    for (status, word) in [(1, "warning"), (2, "critical")] {
        write("check.sh", &format!("echo lag; exit {status}"));
        let output = until_check(&agent, "service:web", word);
        assert!(output.starts_with(&format!("exit status {status}")) && output.ends_with(": lag"), "{output}");
    }

    let (skipped, is_open) = (folder.path().join("skipped.hcl"), fs::Permissions::from_mode(0o666));
    write("skipped.hcl", "}");
    [&script, &skipped].into_iter().for_each(|file| fs::set_permissions(file, is_open.clone()).unwrap());
    let doctor = Ran::of(program().args(["doctor", "--json", "-c"]).arg(agent.setup.config_file()).output().unwrap());
    for file in [&script, &skipped] {
        assert!(doctor.out.contains(&format!("every user can write {}", file.display())), "{}", doctor.out);
    }

    eventually("the refusal", || {
        Consul::of(&agent).get("agent/checks").text().contains("every user can").then_some(())
    });
    fs::set_permissions(&script, fs::Permissions::from_mode(0o644)).unwrap();
    write("check.sh", &format!("sleep 99 & echo $! >{pid_file:?}; wait"));
    let pid = eventually("the command", || fs::read_to_string(&pid_file).ok()?.trim().parse().ok());
    agent.kill();
    until_gone(pid);
}

#[test]
fn consul_check_judges_each_definition_and_setting_without_a_cluster() {
    let folder = tempfile::tempdir().unwrap();
    let write = |name: &str, text: &str| fs::write(folder.path().join(name), text).unwrap();
    let check =
        |more: &[&str]| Ran::of(program().args(["consul", "check"]).arg(folder.path()).args(more).output().unwrap());
    assert!(check(&[]).failed(2).contains("no .json or .hcl file"));
    write("ports.hcl", &format!("client_addr = \"{}\"", crate::rig::own_address().ip()));
    write("agent.json", r#"{"node_name": "a", "encrypt": "hunter2hunter2hunter2w==", "connect": {"enabled": false}}"#);
    write(
        "off.json",
        r#"{"recursors": [], "translate_wan_addrs": false, "watches": null, "partition": "default", "peering": {}}"#,
    );
    write("dns.hcl", "recursors = [\"192.0.2.53\"]");
    write("web.hcl", &service("web", 1, "check { args = [\"x\", \"hunter2\"] interval = \"1s\" }"));
    let text = check(&[]).ok();
    assert!(
        text.ends_with("Nothing is lost.\n") && text.contains("allow_commands") && !text.contains("hunter2"),
        "{text}"
    );

    write("dns.hcl", "retry_join = [\"provider=aws hunter2\"]\nverify_outgoing = true");
    let text = check(&[]).ok();
    assert!(
        text.ends_with("Lost in a container: 2.\n") && text.matches("; in a container lost: ").count() == 2,
        "{text}"
    );
    assert!(text.contains("Not checked:\n- what programs have registered: ") && !text.contains("hunter2"), "{text}");
    let fixture =
        |name: &str| Path::new(env!("CARGO_MANIFEST_DIR")).join("src/edge/tls/tests/samples/openssl").join(name);
    let files = format!("cert_file = {:?} key_file = {:?}", fixture("v1.pem"), fixture("server-key.pem"));
    write("dns.hcl", &format!("ports {{ https = 1 }} {files}"));
    let ran = check(&[]);
    assert!(ran.status == Some(1) && ran.out.contains("format of version 1"), "{ran:?}");

    ["off.json", "dns.hcl"].iter().for_each(|name| fs::remove_file(folder.path().join(name)).unwrap());
    write("x.hcl", "watches = []\nservice {");
    write("y.hcl", "\nwatches = [{ type = \"nodes\" }]");
    write("~z.hcl", "");
    let ran = check(&["--json"]);
    let report: Value = serde_json::from_str(&ran.out).unwrap();
    let verdicts: Vec<&Value> = report["items"].as_array().unwrap().iter().map(|item| &item["verdict"]).collect();
    assert_eq!(verdicts, ["unneeded", "unneeded", "replaced", "replaced", "served", "served", "lost", "lost", "lost"]);
    assert_eq!((ran.status, &report["lost"], &report["items"][7]["line"]), (Some(1), &json!(3), &json!(2)));
}

#[test]
fn a_ttl_in_a_file_passes_only_by_its_programs_last_report() {
    let (server, folder) = (Daemon::start(""), tempfile::tempdir().unwrap());
    let write = |more: &str| fs::write(folder.path().join("web.hcl"), service("web", 1, more)).unwrap();
    write("check { id = \"a\" ttl = \"1h\" status = \"passing\" }");
    let agent = start(&server, folder.path(), "");
    until_dig(&agent, "web", Ok(vec![1]));
    write("check { id = \"a\" ttl = \"1h\" status = \"passing\" } check { id = \"b\" ttl = \"1h\" }");
    reload(&agent, 200);
    until_check(&agent, "b", "critical");
    put(&Consul::of(&agent), "check/fail/a", Value::Null, 200);
    let agent = agent.killed_and_again();
    put(&Consul::of(&agent), "check/pass/b", Value::Null, 200);
    until_check(&agent, "b", "passing");
    assert_eq!(dig(&agent, "web"), NXDOMAIN);
}

#[test]
fn a_file_takes_the_ids_of_a_programs_instance_and_check_for_good() {
    let (server, folder) = (Daemon::start(""), tempfile::tempdir().unwrap());
    let agent = start(&server, folder.path(), "");
    let check = json!({ "CheckID": "alive", "TTL": "1h", "Status": "passing" });
    put(&Consul::of(&agent), "service/register", json!({ "Name": "db", "Check": check }), 200);
    put(&Consul::of(&agent), "service/register", json!({ "Name": "web", "Tags": ["replaced"] }), 200);
    fs::write(folder.path().join("web.hcl"), service("web", 1, "check { id = \"alive\" ttl = \"1h\" }")).unwrap();
    reload(&agent, 200);
    assert!(until_check(&agent, "alive:db", "critical").contains("a file of the agent"));
    until_check(&agent, "alive", "critical");
    let file = server.setup.folder().join("state/registrations.json");
    eventually("the replaced instance", || (!fs::read_to_string(&file).ok()?.contains("replaced")).then_some(()));
    fs::remove_file(folder.path().join("web.hcl")).unwrap();
    reload(&agent, 200);
    until_check(&agent, "alive", "passing");
}

#[test]
fn no_instance_passes_without_the_check_that_a_file_has_for_it() {
    let (server, folder) = (Daemon::start(""), tempfile::tempdir().unwrap());
    let write = |name: &str, text: &str| fs::write(folder.path().join(name), text).unwrap();
    let check =
        |id: &str| format!("check {{ name = \"of {id}\" service_id = {id:?} ttl = \"1h\" status = \"passing\" }}");
    write("web.hcl", &service("web", 1, ""));
    write("ssh.toml", "name = 'ssh'\naddress = '192.0.2.9'\nport = 22");
    write("broken.hcl", &(check("web") + "}"));
    write("others.hcl", &(check("db") + &check("ssh")));
    let agent = start(&server, folder.path(), "");
    put(&Consul::of(&agent), "service/register", json!({ "Name": "db", "Address": "192.0.2.2" }), 200);
    for (id, cause) in [("web", "broken.hcl"), ("db", "of db"), ("ssh", "of ssh")] {
        assert!(until_check(&agent, &format!("_unchecked:{id}"), "critical").contains(cause));
        assert_eq!(dig(&agent, id), NXDOMAIN);
    }
    write("broken.hcl", &check("web"));
    write("others.hcl", "");
    reload(&agent, 200);
    for (id, host) in [("web", 1), ("db", 2), ("ssh", 9)] {
        until_dig(&agent, id, Ok(vec![host]));
    }
}

#[test]
fn an_alias_in_a_file_follows_another_node() {
    let (server, folder) = (Daemon::start(""), tempfile::tempdir().unwrap());
    fs::write(folder.path().join("web.hcl"), service("web", 1, "check { alias_node = \"rds\" }")).unwrap();
    let agent = start(&server, folder.path(), "");
    until_check(&agent, "service:web", "critical");
    let node = json!({ "Node": "rds", "Address": "192.0.2.9" });
    assert!(Consul::of(&agent).done("PUT", "catalog/register", node.to_string()));
    until_dig(&agent, "web", Ok(vec![1]));
}

#[test]
fn overlapping_reloads_are_each_answered_with_their_own_change() {
    let (server, folder) = (Daemon::start(""), tempfile::tempdir().unwrap());
    fs::write(folder.path().join("slow.hcl"), "log_level = \"info\"\n".repeat(1000)).unwrap();
    let agent = start(&server, folder.path(), "");
    std::thread::scope(|scope| {
        for nth in 0..8 {
            let (consul, folder) = (Consul::of(&agent), folder.path());
            scope.spawn(move || {
                for name in (0..4).map(|round| format!("s{nth}-{round}")) {
                    fs::write(folder.join(format!("{name}.hcl")), service(&name, 1, "")).unwrap();
                    put(&consul, "reload", Value::Null, 200);
                    assert_eq!(consul.get(&format!("agent/service/{name}")).status, 200);
                }
            });
        }
    });
}

#[test]
fn an_alias_in_a_file_follows_a_programs_instance_unless_they_form_a_circle() {
    let (server, folder) = (Daemon::start(""), tempfile::tempdir().unwrap());
    fs::write(folder.path().join("web.hcl"), service("web", 1, "check { alias_service = \"db\" }")).unwrap();
    let agent = start(&server, folder.path(), "");
    put(&Consul::of(&agent), "service/register", json!({ "Name": "db" }), 200);
    until_dig(&agent, "web", Ok(vec![1]));
    let back = json!({ "Name": "db", "Check": { "AliasService": "web", "Status": "passing" } });
    put(&Consul::of(&agent), "service/register", back, 200);
    assert!(until_check(&agent, "service:web", "critical").contains("circle"));
    until_dig(&agent, "db", NXDOMAIN);
}

#[test]
fn a_programs_maintenance_follows_the_id_of_a_files_instance() {
    let (server, folder) = (Daemon::start(""), tempfile::tempdir().unwrap());
    let write = |port: u16| {
        let text = [1, 2].map(|host| service("db", host, &format!("id = \"db{host}\" port = {port}"))).concat();
        fs::write(folder.path().join("db.hcl"), text).unwrap();
    };
    let maintain = |agent: &Daemon, id: &str, is_on: bool| {
        put(&Consul::of(agent), &format!("service/maintenance/{id}?enable={is_on}"), Value::Null, 200);
        ["db1", "db2", "db"].map(|id| Consul::of(agent).get(&format!("agent/health/service/id/{id}")).status)
    };
    write(1);
    let agent = start(&server, folder.path(), "");
    put(&Consul::of(&agent), "service/register", json!({ "Name": "db", "Address": "192.0.2.3", "Port": 1 }), 200);
    assert_eq!(maintain(&agent, "db1", true), [503, 200, 200]);
    until_dig(&agent, "db", Ok(vec![2, 3]));
    write(2);
    let agent = agent.killed_and_again();
    assert_eq!(maintain(&agent, "db2", false), [503, 200, 200]);
    assert_eq!(maintain(&agent, "db1", false), [200; 3]);
}

fn health_at_agent(agent: &Daemon, id: &str) -> u16 {
    Consul::of(agent).get(&format!("agent/health/service/id/{id}")).status
}

/// Waits until a file of the agent's state has this text.
fn until_saved(server: &Daemon, file: &str, text: &str) {
    let file = server.setup.folder().join("state").join(file);
    eventually(text, || fs::read_to_string(&file).ok()?.contains(text).then_some(()));
}

#[test]
fn a_ttl_in_a_file_keeps_its_status_across_restarts_and_outages() {
    let (mut server, folder) = (Daemon::start(""), tempfile::tempdir().unwrap());
    let text = service("web", 1, "check { ttl = \"1h\" }")
        + &service("db", 2, "check { ttl = \"2s\" status = \"passing\" }")
        + "check { name = \"disk\" ttl = \"1h\" }";
    fs::write(folder.path().join("web.hcl"), text).unwrap();
    let agent = start(&server, folder.path(), "");
    until_check(&agent, "service:db", "critical");
    for id in ["service:web", "disk"] {
        put(&Consul::of(&agent), &format!("check/pass/{id}"), Value::Null, 200);
    }
    let mut agent = agent.killed_and_again();
    assert_eq!([health_at_agent(&agent, "web"), health_at_agent(&agent, "db")], [200, 503]);
    until_dig(&agent, "web", Ok(vec![1]));

    until_saved(&server, "permissions.json", "default");
    server.kill();
    put(&Consul::of(&agent), "check/fail/service:web?note=full", Value::Null, 200);
    agent.kill();
    let server = server.killed_and_again();
    let agent = start(&server, folder.path(), "");
    assert_eq!(until_check(&agent, "service:web", "critical"), "full");
    assert_eq!(health_at_agent(&agent, "web"), 503);
}

#[test]
fn a_file_that_cannot_be_read_at_the_start_withdraws_only_what_it_checks() {
    let (server, folder) = (Daemon::start(""), tempfile::tempdir().unwrap());
    let write = |name: &str, text: &str| fs::write(folder.path().join(name), text).unwrap();
    let remove = |name: &str| fs::remove_file(folder.path().join(name)).unwrap();
    // A dangling symbolic link makes the file unreadable even for root, who ignores file permissions.
    let spoil = |name: &str| {
        remove(name);
        std::os::unix::fs::symlink("missing", folder.path().join(name)).unwrap();
    };
    let check =
        |id: &str| format!("check {{ name = \"of {id}\" service_id = {id:?} ttl = \"1h\" status = \"passing\" }}");
    let statuses = |agent: &Daemon| ["web", "db", "ssh"].map(|id| health_at_agent(agent, id));
    write("all.hcl", &[service("web", 1, ""), service("db", 2, ""), service("ssh", 3, "")].concat());
    write("consul.hcl", "datacenter = \"dc1\"");
    write("web.hcl", &check("web"));
    write("node.hcl", &check(""));
    write("large.hcl", &(" ".repeat(1 << 20) + &check("db")));
    let mut agent = start(&server, folder.path(), "");
    assert_eq!(statuses(&agent), [200, 503, 200]);
    until_saved(&server, "registrations.json", "web.hcl");
    spoil("consul.hcl");
    spoil("web.hcl");
    for _ in 0..2 {
        agent = agent.killed_and_again();
        assert!(until_check(&agent, "_unchecked:web", "critical").contains("web.hcl"));
        assert_eq!(statuses(&agent), [503, 503, 200]);
    }
    spoil("node.hcl");
    let agent = agent.killed_and_again();
    assert_eq!(statuses(&agent), [503; 3]);
    ["web.hcl", "node.hcl", "large.hcl"].into_iter().for_each(remove);
    reload(&agent, 200);
    assert_eq!(statuses(&agent), [200; 3]);
}
