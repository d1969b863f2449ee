//! Consul's service discovery at an agent with a real server: registration, reads, DNS and permissions.

use std::fs;
use std::io::{ErrorKind, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream, UdpSocket};
use std::os::unix::fs::PermissionsExt;
use std::process::Stdio;
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal};

use crate::rig::consul::{Consul, index_of};
use crate::rig::daemon::{Log, program};
use crate::rig::dns::{dig, dns_of, question, until_dig};
use crate::rig::{Daemon, HttpClient, Setup, TIMEOUT, Value, eventually, json};
use crate::services::agent::{Successor, start_agent};

pub const PORTS: &str = "listen.consul = '127.0.0.1:0'\nlisten.dns = '127.0.0.1:0'\n";
const SERVFAIL: Result<Vec<u8>, u8> = Err(2);
pub const NXDOMAIN: Result<Vec<u8>, u8> = Err(3);

#[track_caller]
pub fn put(consul: &Consul, path: &str, body: Value, status: u16) -> String {
    let response = consul.request("PUT", &format!("agent/{path}"), body.to_string());
    assert_eq!(response.status, status, "{path} {body}: {}", response.text());
    response.text()
}

/// Registers an instance at 192.0.2.`host`.
#[track_caller]
pub fn register(consul: &Consul, (name, host): (&str, u8), mut body: Value, status: u16) -> String {
    (body["name"], body["id"], body["port"]) = (json!(name), json!(format!("i/{host}")), json!(80));
    body["address"] = json!(format!("192.0.2.{host}"));
    put(consul, "service/register", body, status)
}

#[test]
fn registered_instances_are_checked_and_read() {
    let server = Daemon::start(PORTS);
    let agent = start_agent(&server, &format!("{PORTS}node.service = [{{ name = 'ssh', port = 22 }}]"));
    let (consul, listener) = (Consul::of(&agent), TcpListener::bind("127.0.0.1:0").unwrap());
    let probed = json!({ "tcp": listener.local_addr().unwrap().to_string(), "Interval": "0.5s" });
    register(&consul, ("Main_DB", 1), json!({ "Tags": ["Primary"], "Meta": { "v": "17" }, "Checks": [probed] }), 200);
    register(&consul, ("main_db", 2), json!({ "Weights": { "Passing": 1 }, "Kind": "", "Check": {} }), 200);
    until_dig(&agent, "main_db", Ok(vec![1, 2]));
    assert_eq!([dig(&server, "primary.MAIN_db"), dig(&agent, "replica.main_db")], [Ok(vec![1]), NXDOMAIN]);
    let names = consul.get("catalog/services");
    assert_eq!(names.json(), json!({ "Main_DB": ["Primary"], "consul": [], "main_db": [], "ssh": [] }));

    put(&consul, "check/register", json!({ "ID": "sealed", "ServiceID": "i/2", "TTL": "1h" }), 200);
    register(&consul, ("main_db", 2), json!({}), 200);
    until_dig(&agent, "main_db", Ok(vec![1]));
    for (path, pointer, expected) in [
        ("health/service/main_db?passing=false", "/1/Checks/1/Status", json!("critical")),
        ("health/service/main_db?passing", "/1", Value::Null),
        ("health/service/main_db?tag=primary", "/0/Service/Meta/v", json!("17")),
        ("health/service/main_db?tag=primary&tag=b", "", json!([])),
        ("health/service/main_db?filter=Service.ID==%22i/2%22", "/0/Service/Address", json!("192.0.2.2")),
        ("catalog/services?filter=Primary+in+ServiceTags", "", json!({ "Main_DB": ["Primary"] })),
        ("catalog/service/MAIN_DB", "/1/ServiceID", json!("i/2")),
        ("health/state/critical", "/0/CheckID", json!("sealed")),
        ("health/node/n1", "/0/CheckID", json!("serfHealth")),
        ("catalog/nodes", "/0/Address", json!("127.0.0.1")),
        ("catalog/datacenters", "", json!(["dc1"])),
        ("agent/checks", "/sealed/ServiceID", json!("i/2")),
        ("agent/services", "/i~11/Service", json!("Main_DB")),
    ] {
        assert_eq!(consul.get(path).json().pointer(pointer).unwrap_or(&Value::Null), &expected, "{path}");
    }
    for path in ["catalog/services", "health/service/ssh"] {
        let began = Instant::now();
        consul.get(&format!("{path}?index={}&wait=200ms", index_of(&names)));
        assert!(began.elapsed() >= Duration::from_millis(200), "{path} woke");
    }
    let seen = index_of(&consul.get("health/service/main_db"));
    let watcher = consul.clone();
    let next_names = std::thread::spawn(move || watcher.get(&format!("catalog/services?index={seen}")).json());
    drop(listener);
    assert_eq!(consul.get(&format!("health/service/main_db?passing&index={seen}")).json(), json!([]));
    put(&consul, "check/update/sealed", json!({ "Status": "passing" }), 200);
    until_dig(&agent, "main_db", Ok(vec![2]));
    put(&consul, "service/maintenance/i%2F2?enable=true", json!({}), 200);
    until_dig(&agent, "main_db", NXDOMAIN);
    let node = consul.get("catalog/nodes").json()[0]["Node"].as_str().unwrap().to_owned();
    let ended = server.holdfast(&["service", "maintenance", "--disable", "main_db", &node]);
    let remedy =
        "its program's maintenance; end it on the node with PUT /v1/agent/service/maintenance/i%2F2?enable=false";
    assert!(ended.failed(1).contains(remedy));

    let ssh = consul.get("catalog/service/ssh").json()[0]["ServiceID"].as_str().unwrap().to_owned();
    for (path, body, status, text) in [
        ("service/register", json!({ "Name": "a", "Port": 1, "Kind": "mesh" }), 400, "Kind"),
        ("service/register", json!({ "Name": "a", "Port": 65536 }), 400, "Port"),
        ("service/register", json!({ "Name": "a", "Port": 1, "Check": { "Args": ["x"] } }), 400, "Args"),
        ("check/register", json!({ "TTL": "1s" }), 400, "Missing check name"),
        ("check/pass/service:i/1", json!({}), 400, "TTL"),
        ("check/pass/none", json!({}), 404, "Unknown"),
        ("check/deregister/none", json!({}), 404, "Unknown check ID"),
        (&format!("service/deregister/{ssh}"), json!({}), 400, "configuration"),
        ("service/deregister/none", json!({}), 404, "Unknown service ID"),
        ("service/deregister/i/1", json!({}), 200, ""),
    ] {
        assert!(put(&consul, path, body, status).contains(text), "{path}");
    }
    assert_eq!(next_names.join().unwrap(), json!({ "consul": [], "main_db": [], "ssh": [] }));
    assert_eq!(
        ["agent/service/deregister/a", "catalog/services?peer=a"].map(|path| consul.get(path).status),
        [405, 400]
    );
    assert!(register(&Consul::of(&server), ("a", 1), json!({}), 501).contains("node.enabled=true"));
}

#[test]
fn the_instances_of_a_mass_silence_answer_only_lookups_without_a_live_instance_and_are_purged_after_keep_for() {
    let times = "[heartbeat]\nkeep_for = '10s'\nmin_ttl = '1s'\ngrace = '2s'\npurge_after = '200ms'";
    let server = Daemon::start(&format!("{PORTS}{times}"));
    let start = |host: u8, service: &str, tag: &str| {
        let (rpc, state) = (server.rpc, server.setup.folder().join(format!("state-{host}")));
        let relay = format!("role = 'relay'\nname = 'n{host}'\nrelay.servers = ['{rpc}']\n{PORTS}");
        let instance = format!("{{ name = '{service}', address = '192.0.2.{host}', port = 80, tags = ['{tag}'] }}");
        Setup::new(&format!("{relay}[node]\nenabled = true\nstate_dir = {state:?}\nservice = [{instance}]")).start()
    };
    let mut dying = [start(1, "web", "blue"), start(2, "mail", "v1"), start(3, "billing", "v1")];
    let green = start(4, "web", "green");
    until_dig(&green, "web", Ok(vec![1, 4]));
    until_dig(&green, "billing", Ok(vec![3]));
    until_dig(&green, "mail", Ok(vec![2]));
    server.until_metric("holdfast.heartbeat.agents", 4.0);

    dying.iter_mut().for_each(Daemon::kill);
    green.signal(Signal::STOP);
    server.log.until("health condition began: name=agents_silent");
    green.signal(Signal::CONT);
    until_dig(&green, "web", Ok(vec![4]));
    assert_eq!([dig(&green, "blue.web"), dig(&green, "billing")], [Ok(vec![1]), Ok(vec![3])]);
    register(&Consul::of(&green), ("shop", 3), json!({}), 200);
    until_dig(&green, "billing", NXDOMAIN);
    assert_eq!(dig(&green, "blue.web"), Ok(vec![1]));

    server.log.until("health condition ended: name=agents_silent");
    assert_eq!(dig(&green, "blue.web"), NXDOMAIN);
    server.log.until_count("node purged after heartbeat.purge_after", 3);
}

#[test]
fn the_locks_of_dead_machines_are_free_despite_a_ttl_and_a_mass_silence() {
    let server = Daemon::start(&format!("{PORTS}[heartbeat]\nmin_ttl = '1s'\ngrace = '1s'")).with_keys();
    let mut agents = ["1h", ""].map(|ttl| {
        let (rpc, state) = (server.rpc, server.setup.folder().join(format!("state-{ttl}")));
        let relay = format!("role = 'relay'\nname = 'n{ttl}'\nrelay.servers = ['{rpc}']\n{PORTS}");
        let agent = Setup::new(&format!("{relay}[node]\nenabled = true\nstate_dir = {state:?}")).start();
        agent.log.until("node registered");
        let consul = Consul::of(&agent);
        let session = consul.session(&json!({ "TTL": ttl, "LockDelay": "1ms" }).to_string());
        assert_eq!(consul.request("PUT", &format!("kv/lock{ttl}?acquire={session}"), "").text().trim(), "true");
        agent
    });
    server.until_metric("holdfast.heartbeat.agents", 2.0);
    agents.iter_mut().for_each(Daemon::kill);
    server.log.until("health condition began: name=agents_silent");
    server.log.until_count("its node is down", 2);
    assert_eq!(Consul::of(&server).get("session/list").json(), json!([]));
}

#[test]
fn the_lock_of_a_machine_that_dies_with_the_leader_does_not_wait_for_the_failover_ttl() {
    let (rpc, times) = (crate::rig::own_address().to_string(), "[heartbeat]\nmin_ttl = '1s'\ngrace = '1s'");
    let mut server = Setup::new(&format!("{PORTS}{times}")).rpc(&rpc).start().with_keys();
    let state = server.setup.folder().join("state");
    let relay = format!("role = 'relay'\nrelay.servers = ['{rpc}']\n{PORTS}");
    let mut agent = Setup::new(&format!("{relay}[node]\nenabled = true\nstate_dir = {state:?}")).start();
    server.until_metric("holdfast.heartbeat.agents", 1.0);
    agent.log.until("node registered");
    Consul::of(&agent).session(r#"{"TTL": "1h"}"#);
    agent.signal(Signal::STOP);
    server.kill();
    agent.kill();
    server.setup.start().log.until("its node is down");
}

#[test]
fn registrations_survive_a_kill_an_upgrade_and_a_restore() {
    let server = Daemon::start("").with_keys();
    let agent = start_agent(&server, PORTS);
    let check = json!({ "TTL": "1h", "Status": "passing" });
    register(&Consul::of(&agent), ("web", 1), json!({ "Check": check, "Meta": { "k": "" } }), 200);
    until_dig(&agent, "web", Ok(vec![1]));
    let snapshot = HttpClient::dial(server.http).get("/v1/operator/snapshot").body;
    let file = server.setup.folder().join("state/registrations.json");
    assert_eq!(fs::metadata(file).unwrap().permissions().mode() & 0o777, 0o600);

    let mut agent = agent.killed_and_again();
    let consul = Consul::of(&agent);
    register(&consul, ("web", 2), json!({}), 200);
    agent.reload();
    agent.signal(Signal::USR2);
    let line = agent.log.until("this one ends: successor=");
    let _successor = Successor(Pid::from_raw(line.rsplit('=').next().unwrap().trim().parse().unwrap()).unwrap());
    assert_eq!(agent.exit().code(), Some(0));
    assert_eq!(HttpClient::dial(server.http).request("PUT", "/v1/operator/snapshot", &[], &snapshot).status, 200);
    assert_eq!(
        consul.get("catalog/service/web?filter=ServiceID==%22i/1%22").json()[0]["ServiceMeta"],
        json!({ "k": "" })
    );
    register(&consul, ("web", 3), json!({}), 200);
    until_dig(&agent, "web", Ok(vec![1, 2, 3]));
}

#[test]
fn a_stopping_process_refuses_dns_questions() {
    let server = Daemon::start(&format!("{PORTS}rpc.drain_timeout = '60s'"));
    // An unfinished request prolongs the drain.
    let mut client = TcpStream::connect(server.http).unwrap();
    client.write_all(b"PUT /v1/var/a HTTP/1.1\r\nHost: localhost\r\nContent-Length: 2\r\n\r\n{").unwrap();
    assert_eq!(dig(&server, "web"), NXDOMAIN);
    let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
    socket.connect(dns_of(&server)).unwrap();
    socket.set_read_timeout(Some(Duration::from_millis(100))).unwrap();
    server.signal(Signal::TERM);
    eventually("a refusal", || {
        let error = socket.send(&question("web")).and_then(|_| socket.recv(&mut [0; 512])).err()?;
        (error.kind() == ErrorKind::ConnectionRefused).then_some(())
    });
    client.set_nonblocking(true).unwrap();
    assert_eq!(client.read(&mut [0]).map_err(|error| error.kind()), Err(ErrorKind::WouldBlock), "the drain has ended");
}

#[test]
fn dns_outlasts_malformed_messages_and_the_last_server() {
    let mut server = Daemon::start("");
    let agent = start_agent(&server, PORTS);
    register(&Consul::of(&agent), ("web", 1), json!({}), 200);
    until_dig(&agent, "web", Ok(vec![1]));
    let (asked, socket) = (question("web"), UdpSocket::bind("127.0.0.1:0").unwrap());
    let framed = [&[0, asked.len() as u8], &*asked].concat();
    let over_tcp = |bytes: &[u8]| {
        let (mut stream, mut response) = (TcpStream::connect(dns_of(&agent)).unwrap(), Vec::new());
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        stream.write_all(bytes).unwrap();
        // The agent may have closed the connection already.
        let _ = stream.shutdown(Shutdown::Write);
        stream.read_to_end(&mut response).unwrap()
    };
    for cut in 0..asked.len() {
        socket.send_to(&asked[..cut], dns_of(&agent)).unwrap();
        assert_eq!(over_tcp(&framed[..cut]), 0);
    }
    assert_eq!([over_tcp(&[255; 99]), over_tcp(&framed.repeat(3))], [0, 3 * (framed.len() + 16)]);
    assert_eq!(dig(&agent, "db"), NXDOMAIN);

    server.signal(Signal::STOP);
    assert_eq!(dig(&agent, "web"), Ok(vec![1]));
    server.kill();
    assert_eq!(["db", "web", "tag.web"].map(|name| dig(&agent, name)), [SERVFAIL, Ok(vec![1]), SERVFAIL]);
    assert_eq!(agent.metrics().labelled("holdfast.dns.answers", "failed"), 2.0);
    agent.log.until("DNS questions get old answers");
}

#[test]
fn the_token_of_the_caller_decides() {
    let mut server = Daemon::start("acl.enabled = true");
    let http = server.http;
    let acl = |method, path: &str, token: &str, body: Value| {
        let (path, header) = (format!("/v1/acl/{path}"), format!("X-Nomad-Token: {token}"));
        HttpClient::dial(http).request(method, &path, &[&header], body.to_string().as_bytes()).json_or_null()
    };
    let secret = |token: Value| token["SecretID"].as_str().unwrap().to_owned();
    let root = secret(acl("PUT", "bootstrap", "", json!({})));
    let token = |name: &str, glob: &str, policy: &str| {
        let rules = format!("namespace \"default\" {{\n service {glob:?} {{ policy = {policy:?} }}\n}}");
        acl("PUT", &format!("policy/{name}"), &root, json!({ "Name": name, "Rules": rules }));
        secret(acl("PUT", "token", &root, json!({ "Type": "client", "Policies": [name] })))
    };
    let [one, two, other, reader] =
        [("one", "DB*", "write"), ("two", "db", "write"), ("other", "vault", "write"), ("r", "db", "read")]
            .map(|(name, glob, policy)| token(name, glob, policy));
    let [own, dns] = ["own", "dns"].map(|name| server.setup.folder().join(name));
    fs::write(&own, &root).and_then(|()| fs::write(&dns, &reader)).unwrap();
    let files = format!("relay.token_file = {own:?}\nnode.token_file = {own:?}\ndns.token_file = {dns:?}");
    let agent = start_agent(&server, &format!("{PORTS}{files}"));
    let with = |token: &str| Consul::of(&agent).with_token(token);
    register(&with(&one), ("db", 1), json!({}), 200);
    register(&with(&two), ("db", 2), json!({}), 200);
    register(&with(&other), ("vault", 3), json!({}), 200);
    for (token, instance) in
        [("", ("db", 4)), ("x", ("db", 4)), (&reader, ("db", 4)), (&one, ("vault", 1)), (&one, ("db", 3))]
    {
        register(&with(token), instance, json!({}), 403);
    }
    put(&with(&other), "service/deregister/i/1", json!({}), 403);
    until_dig(&agent, "db", Ok(vec![1, 2]));
    assert_eq!(with(&one).get("catalog/services").json(), json!({ "db": [] }));
    for path in ["catalog/services", "health/service/db", "health/state/any", "catalog/nodes", "agent/services"] {
        assert!(["{}", "[]"].contains(&&*with("").get(path).text()), "{path}");
    }
    assert_eq!(dig(&agent, "vault"), SERVFAIL);
    agent.log.until("DNS may not read");
    let top = agent.holdfast_as(&root, &["--json", "operator", "top", "--limit", "50"]).json();
    let refusals = |method: &str| -> u64 {
        let rows = top["refusals"].as_array().unwrap().iter().filter(|row| row["method"] == method);
        rows.map(|row| row["refusals"].as_u64().unwrap()).sum()
    };
    assert_eq!(["(dns)", "Holdfast.AgentService"].map(refusals), [1, 6], "{top}");
    assert!(!top.to_string().contains("0.0.0.0"), "{top}");

    let reload_with = |token: &str| {
        fs::write(&dns, token).unwrap();
        agent.reload();
    };
    // A valid token that may read none of the queried services does not replace the working token.
    reload_with(&other);
    agent.log.until("refuse the new token of dns.token_file");
    assert_eq!([dig(&agent, "db"), dig(&agent, "vault")], [Ok(vec![1, 2]), SERVFAIL]);
    reload_with("5ee8a9de-51fb-4d38-a8e0-3d2ab3d8b6a9");
    assert_eq!(dig(&agent, "db"), Ok(vec![1, 2]));
    reload_with(&root);
    until_dig(&agent, "vault", Ok(vec![3]));
    // A narrower token takes effect, although it may not read the service that was found last.
    reload_with(&reader);
    until_dig(&agent, "vault", SERVFAIL);
    assert_eq!(dig(&agent, "db"), Ok(vec![1, 2]));

    acl("DELETE", "policy/one", &root, json!({}));
    put(&with(&other), "service/deregister/i/3", json!({}), 200);
    until_dig(&agent, "db", Ok(vec![2]));
    eventually("the revoked token is refused", || {
        (with(&one).request("PUT", "agent/service/maintenance/i/1?enable=false", String::new()).status == 403)
            .then_some(())
    });
    assert!(put(&with(&two), "service/maintenance/i/1?enable=false", json!({}), 500).contains("servers refuse"));
    server.kill();
    register(&with(&two), ("db", 2), json!({ "Tags": ["replica"] }), 200);
    assert_eq!(dig(&agent, "db"), Ok(vec![2]));
    assert_eq!([&one, &two, &reader].map(|secret| agent.log.count(secret) + server.log.count(secret)), [0; 3]);
}

#[test]
fn dev_with_agent_needs_nothing_else() {
    let (setup, mut command) = (Setup::new(""), program());
    command.args(["--dev", "--agent"]).env("TMPDIR", setup.folder());
    command.args(["rpc", "http", "consul", "dns"].map(|key| format!("--set=listen.{key}=127.0.0.1:0")));
    let mut child = command.stderr(Stdio::piped()).spawn().unwrap();
    let (log, rpc) = (Log::read(child.stderr.take().unwrap()), ([127, 0, 0, 1], 0).into());
    let mut daemon = Daemon { setup, child, log, rpc, http: rpc, start_time: Duration::ZERO };
    daemon.log.until("node registered");
    put(&Consul::of(&daemon), "service/register", json!({ "Name": "web", "Port": 80, "Address": "localhost" }), 200);
    until_dig(&daemon, "web", Ok(vec![1]));
    daemon.stop();
    assert_eq!(fs::read_dir(daemon.setup.folder()).unwrap().count(), 1, "a temporary directory is left");
}
