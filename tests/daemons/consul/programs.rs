//! Programs that were set up for Consul: they call over HTTPS, register what a file defines, and scrape metrics.

use std::fs;

use crate::consul::discovery::{NXDOMAIN, PORTS, put};
use crate::consul::files::{service, start, until_check};
use crate::rig::consul::Consul;
use crate::rig::dns::{dig, until_dig};
use crate::rig::tls::{Authority, Files, Identity};
use crate::rig::{Daemon, HttpClient, Peer, Value, eventually, json};

fn bootstrap(server: &Daemon) -> String {
    let root = HttpClient::dial(server.http).request("PUT", "/v1/acl/bootstrap", &[], b"{}").json();
    root["SecretID"].as_str().unwrap().to_owned()
}

#[test]
fn a_program_takes_the_place_of_a_files_service_until_it_leaves_or_the_file_changes() {
    let (server, folder) = (Daemon::start(""), tempfile::tempdir().unwrap());
    let checks = "checks = [{ id = \"beat\" ttl = \"1h\" }, { id = \"up\" args = [\"true\"] interval = \"100ms\" }]";
    let write = |host| fs::write(folder.path().join("web.hcl"), service("web", host, checks)).unwrap();
    let ids = |consul: &Consul| Vec::from_iter(consul.get("agent/checks").json().as_object().unwrap().keys().cloned());
    let own = json!({ "Name": "web", "Address": "192.0.2.2", "Check": { "TTL": "1h", "Status": "passing" } });
    write(1);
    let agent = start(&server, folder.path(), "node.allow_commands = true");
    let consul = Consul::of(&agent);
    put(&consul, "check/pass/beat", Value::Null, 200);
    until_dig(&agent, "web", Ok(vec![1]));
    put(&consul, "service/register", own.clone(), 200);
    until_dig(&agent, "web", Ok(vec![2]));

    let agent = agent.killed_and_again();
    let consul = Consul::of(&agent);
    put(&consul, "reload", Value::Null, 200);
    assert_eq!(ids(&consul), ["beat", "service:web", "up"]);
    put(&consul, "check/fail/beat", Value::Null, 200);
    until_dig(&agent, "web", NXDOMAIN);
    until_check(&agent, "up", "passing");
    put(&consul, "service/register?replace-existing-checks", own.clone(), 200);
    assert_eq!(ids(&consul), ["service:web"]);
    until_dig(&agent, "web", Ok(vec![2]));

    put(&consul, "service/deregister/web", Value::Null, 200);
    put(
        &consul,
        "check/register",
        json!({ "Name": "more", "ServiceID": "web", "TTL": "1h", "Status": "passing" }),
        200,
    );
    put(&consul, "check/pass/beat", Value::Null, 200);
    until_dig(&agent, "web", Ok(vec![1]));
    write(3);
    put(&consul, "reload", Value::Null, 200);
    until_dig(&agent, "web", Ok(vec![3]));
    assert_eq!(ids(&consul), ["beat", "up"]);

    put(&consul, "service/maintenance/web?enable=true", Value::Null, 200);
    put(&consul, "service/register", own, 200);
    assert_eq!(dig(&agent, "web"), NXDOMAIN);
}

#[test]
fn a_files_token_publishes_it_and_a_program_needs_both_names() {
    let (server, folder) = (Daemon::start(&format!("{PORTS}acl.enabled = true")), tempfile::tempdir().unwrap());
    let (secret, file) = (bootstrap(&server), folder.path().join("token"));
    let root = Consul::of(&server).with_token(&secret);
    let [web, shop, both] = [&["web"][..], &["shop"], &["web", "shop"]].map(|names| {
        let identities: Vec<_> = names.iter().map(|name| json!({ "ServiceName": name })).collect();
        let made = root.request("PUT", "acl/token", json!({ "ServiceIdentities": identities }).to_string());
        made.json()["SecretID"].as_str().unwrap().to_owned()
    });
    fs::write(&file, &secret).unwrap();
    fs::write(folder.path().join("a.hcl"), service("db", 9, "") + &service("web", 1, &format!("token = {web:?}")))
        .unwrap();
    let agent = start(&server, folder.path(), &format!("relay.token_file = {file:?}\ndns.token_file = {file:?}"));
    until_dig(&agent, "web", Ok(vec![1]));
    assert_eq!(dig(&agent, "db"), NXDOMAIN);
    for (token, status) in [(&web, 403), (&shop, 403), (&both, 200)] {
        let body = json!({ "ID": "web", "Name": "shop", "Address": "192.0.2.2" });
        put(&Consul::of(&agent).with_token(token), "service/register", body, status);
    }
    assert_eq!([dig(&agent, "shop"), dig(&agent, "web")], [Ok(vec![2]), NXDOMAIN]);
}

#[test]
fn https_is_served_beside_the_plain_port_with_the_default_token_and_a_demand_for_certificates() {
    let (server, folder, authority) =
        (Daemon::start("acl.enabled = true"), tempfile::tempdir().unwrap(), Authority::new());
    Files::write(folder.path(), &authority, &authority.issue("localhost", 1));
    let [token, cert, key, ca] = ["token", "server.pem", "server-key.pem", "ca.pem"].map(|it| folder.path().join(it));
    fs::write(&token, bootstrap(&server)).unwrap();
    let tokens = format!("relay.token_file = {token:?}\nconsul.token_file = {token:?}\n");
    let https =
        format!("listen.consul_https = '127.0.0.1:0'\nconsul.cert_file = {cert:?}\nconsul.key_file = {key:?}\n");
    let agent = start(&server, folder.path(), &(tokens + &https));
    let line = agent.log.until(" consul-https=");
    let address = line.split(" consul-https=").nth(1).unwrap().split_whitespace().next().unwrap().parse().unwrap();
    let read = |identity: Option<&Identity>| {
        let peer = Peer::dial(address).shake_hands(&authority.client(identity), "localhost").ok()?;
        HttpClient::over(peer).try_request("GET", "/v1/kv/k?raw", &[], b"").ok().map(|reply| reply.text())
    };
    assert!(Consul::of(&agent).ready().put("k", "v"));
    assert_eq!(read(None).as_deref(), Some("v"));

    let config = fs::read_to_string(agent.setup.config_file()).unwrap();
    fs::write(agent.setup.config_file(), format!("consul.client_ca_file = {ca:?}\n{config}")).unwrap();
    agent.reload();
    let (known, foreign) = (authority.issue("program", 2), Authority::new().issue("program", 3));
    assert_eq!([None, Some(&foreign), Some(&known)].map(read), [None, None, Some("v".to_owned())]);

    // The socket stays until a restart, and must not turn into a plain one.
    fs::write(agent.setup.config_file(), config.replace(&https, "")).unwrap();
    agent.signal(rustix::process::Signal::HUP);
    eventually("the end of HTTPS", || read(Some(&known)).is_none().then_some(()));
    let plain = HttpClient::dial(address).try_request("GET", "/v1/kv/k?raw", &[], b"");
    assert!(plain.is_err());
}

#[test]
fn the_metrics_have_consuls_route_and_formats() {
    let server = Daemon::start(PORTS);
    let consul = Consul::of(&server);
    let json = consul.get("agent/metrics").json();
    assert!(json["Timestamp"].is_string() && json["Gauges"][0]["Name"].is_string() && json["Counters"].is_array());
    assert!(consul.get("agent/metrics?format=prometheus").text().contains("# TYPE "));
    let scraped = HttpClient::dial(consul.address).request(
        "GET",
        "/v1/agent/metrics",
        &["Accept: text/plain;version=0.0.4"],
        b"",
    );
    assert!(scraped.text().contains("# TYPE "));
}
