//! Checks and definitions as people write them for Consul: each has its effect, or says why not.

use std::fs;
use std::net::TcpStream;
use std::process::Command;

use crate::consul::discovery::{PORTS, put};
use crate::consul::files::{service, start, until_check};
use crate::rig::cli::{Follow, Ran};
use crate::rig::consul::Consul;
use crate::rig::{Daemon, Setup, Value, eventually, json, own_address};
use crate::services::agent::config;

fn filtered(consul: &Consul, path: &str, filter: &str) -> Result<usize, u16> {
    let response = consul.get(&format!("{path}?filter={}", filter.replace(' ', "%20").replace('"', "%22")));
    let count = |all: Value| all.as_array().map_or_else(|| all.as_object().unwrap().len(), Vec::len);
    if response.status == 200 { Ok(count(response.json())) } else { Err(response.status) }
}

#[test]
fn filters_go_through_lists_and_know_all_of_consuls_fields() {
    let (server, folder) = (Daemon::start(""), tempfile::tempdir().unwrap());
    let agent = start(&server, folder.path(), "");
    let consul = Consul::of(&agent);
    let check = json!({"TTL": "1h", "ServiceID": "web", "Shell": "/bin/bash"});
    put(&consul, "service/register", json!({"Name": "web", "Tags": ["a", null], "Check": check}), 200);
    until_check(&agent, "service:web", "critical");
    for (path, filter, expected) in [
        ("health/service/web", r#"Checks.Status != "critical""#, Ok(1)),
        ("health/service/web", r#"Checks.Status == "critical""#, Ok(1)),
        ("health/service/web", r#"not Checks.Status == "critical""#, Ok(0)),
        ("health/service/web", r#"Checks.Status == "warning""#, Ok(0)),
        ("health/service/web", r#"a in Checks.ServiceTags and Checks.ExposedPort == 0"#, Ok(1)),
        ("health/service/web", r#"Service.Kind == "" and Service.Connect.Native == false"#, Ok(1)),
        ("health/service/web", r#"Service.Proxy.Upstreams.DestinationName != "db""#, Ok(0)),
        ("health/service/web", r#"Node.PeerName is empty"#, Ok(1)),
        ("catalog/service/web", r#"ServiceProxy.Expose.Checks == false"#, Ok(1)),
        ("catalog/service/web", r#"ServiceKind != "connect-proxy""#, Ok(1)),
        ("agent/services", r#"Kind == "connect-proxy""#, Ok(0)),
        ("health/service/web", r#"Checks.Colour == "red""#, Err(400)),
        ("health/service/web", r#"Service.Connect.Colour == "red""#, Err(400)),
        ("catalog/service/web", r#"Kind == """#, Err(400)),
    ] {
        assert_eq!(filtered(&consul, path, filter), expected, "{filter}");
    }
}

#[test]
fn an_instance_called_consul_stands_beside_the_server() {
    let (server, folder) = (Daemon::start("name = 'n1'"), tempfile::tempdir().unwrap());
    fs::write(folder.path().join("ui.hcl"), service("consul", 1, "id = \"consul\" port = 8500")).unwrap();
    let agent = start(&server, folder.path(), "");
    let consul = Consul::of(&agent);
    eventually("both instances", || (filtered(&consul, "catalog/service/consul", "") == Ok(2)).then_some(()));
    let by_id = consul.get("catalog/node/n1").json()["Services"].take();
    assert_eq!([&by_id["consul"]["Port"], &by_id["consul:8500"]["Port"]], [server.rpc.port(), 8500]);
    assert_eq!(consul.get("catalog/node-services/n1").json()["Services"].as_array().unwrap().len(), 2);
}

#[test]
fn the_output_of_a_passing_command_stays_at_its_agent() {
    let (server, folder) = (Daemon::start(""), tempfile::tempdir().unwrap());
    let check = "check { args = [\"sh\", \"-c\", \"echo run $$\"] interval = \"100ms\" }";
    fs::write(folder.path().join("web.hcl"), service("web", 1, check)).unwrap();
    let agent = start(&server, folder.path(), "node.allow_commands = true");
    let consul = Consul::of(&agent);
    assert_eq!(until_check(&agent, "service:web", "passing"), "");
    let output = || consul.get("agent/checks").json()["service:web"]["Output"].as_str().unwrap().to_owned();
    let (first, published) = (output(), consul.get("health/checks/web").json());
    assert!(first.starts_with("run "), "{first}");
    eventually("another output", || (output() != first).then_some(()));
    assert_eq!(consul.get("health/checks/web").json(), published);
}

#[test]
#[ignore = "needs unshare, ps and user namespaces"]
fn process_1_keeps_no_zombies() {
    let (server, folder) = (Daemon::start(""), tempfile::tempdir().unwrap());
    let check = "check { args = [\"sh\", \"-c\", \"sleep 9 | sleep 9\"] interval = \"1h\" timeout = \"300ms\" }";
    fs::write(folder.path().join("web.hcl"), service("web", 1, check)).unwrap();
    let lines = format!("{PORTS}node.services_dir = {:?}\nnode.allow_commands = true", folder.path());
    let agent =
        Setup::new(&config(&server, &lines)).wrapper(&["unshare", "-rpf", "--kill-child", "--mount-proc"]).start();
    eventually("the timeout", || Consul::of(&agent).get("agent/checks").text().contains("timed out").then_some(()));
    let pid = agent.pid().as_raw_pid().to_string();
    let children = || Command::new("ps").args(["h", "--ppid", &pid]).output().unwrap().stdout;
    eventually("the end of the zombies", || children().is_empty().then_some(()));
}

#[test]
#[ignore = "needs openssl"]
fn an_https_check_works_or_says_why_it_cannot() {
    const CANNOT: &str = "use a TCP or command check";
    let (server, folder) = (Daemon::start(""), tempfile::tempdir().unwrap());
    let openssl = |line: &str| {
        let mut command = Command::new("openssl");
        command.current_dir(folder.path()).args(line.split(' '));
        command
    };
    for (name, key) in [("p521", "ec -pkeyopt ec_paramgen_curve:P-521"), ("rsa", "rsa:2048")] {
        let line = format!("req -x509 -nodes -subj /CN=db -newkey {key} -keyout {name}.key -out {name}.pem");
        assert_eq!(Ran::of(openssl(&line).output().unwrap()).status, Some(0));
    }
    let trusted = folder.path().join("rsa.pem");
    let agent = Setup::new(&config(&server, PORTS)).env("SSL_CERT_FILE", trusted.to_str().unwrap()).start();
    for (nth, (name, options, skips, refusal)) in [
        ("p521", "", true, None),
        ("rsa", "", false, None),
        ("p521", "", false, Some(CANNOT)),
        ("rsa", " -tls1_2 -cipher ECDHE-RSA-AES128-SHA256", true, Some(CANNOT)),
        ("rsa", " -tls1_2 -cipher AES128-GCM-SHA256", true, Some(CANNOT)),
    ]
    .into_iter()
    .enumerate()
    {
        let (address, id) = (own_address(), nth.to_string());
        let _site = Follow::start(&mut openssl(&format!(
            "s_server -www -accept {address} -cert {name}.pem -key {name}.key{options}"
        )));
        eventually("the site", || TcpStream::connect(address).ok());
        let check = json!({
            "ID": id, "HTTP": format!("https://{address}"), "TLSServerName": "db", "TLSSkipVerify": skips, "Interval": "1h",
            "Status": "warning",
        });
        put(&Consul::of(&agent), "check/register", check, 200);
        let output = until_check(&agent, &id, if refusal.is_some() { "critical" } else { "passing" });
        assert!(output.ends_with(refusal.unwrap_or_default()), "{name}{options}: {output}");
    }
}
