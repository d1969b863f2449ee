//! An agent with a real server: registration, services, restarts, permissions, clones and calls.

use std::fs;
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::process::Command;

use rustix::process::{Pid, Signal, kill_process};

use crate::rig::cluster::SmallDisk;
use crate::rig::consul::Consul;
use crate::rig::received::{ACK, Item, WINDOW, frame};
use crate::rig::rpc::call_once;
use crate::rig::tls::{Authority, Files};
use crate::rig::{self, Daemon, HttpClient, RpcConn, Setup, Value, eventually, json, msgpack, nodes, own_address};

const ACLS: &str = "[acl]\nenabled = true\n";
const QUICK_HEARTBEATS: &str = "heartbeat.min_ttl = \"100ms\"\n";
const DB: &str = "[[node.service]]\nname = \"db\"\nport = 5432\n";
const REGISTERED: &str = "node registered: node_id=";

/// Returns the configuration of an agent whose state directory is beside the server's files.
pub fn config(server: &Daemon, lines: &str) -> String {
    let (rpc, state) = (server.rpc, server.setup.folder().join("state"));
    format!(
        "role = 'relay'\nname = 'n1'\nrelay.servers = ['{rpc}']\nnode.enabled = true\nnode.state_dir = {state:?}\n{lines}"
    )
}

pub fn start_agent(server: &Daemon, lines: &str) -> Daemon {
    Setup::new(&config(server, lines)).start()
}

fn reconfigure(agent: &Daemon, server: &Daemon, lines: &str) {
    agent.setup.clone().config(&config(server, lines));
    agent.reload();
}

/// Returns a listener and the service `web`, whose check connects to it.
fn web_service() -> (TcpListener, String) {
    let listener = TcpListener::bind(own_address()).unwrap();
    let address = listener.local_addr().unwrap();
    let check = format!("{{ tcp = '{address}', interval = '1s', failures = 1 }}");
    (listener, format!("[[node.service]]\nname = 'web'\nport = {}\ncheck = {check}\n", address.port()))
}

fn secret_file(server: &Daemon, name: &str, text: &str) -> PathBuf {
    let path = server.setup.folder().join(name);
    fs::write(&path, text).unwrap();
    fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).unwrap();
    path
}

/// Returns the field `id` or `secret` of the node's identity.
fn identity(server: &Daemon, field: &str) -> String {
    let text = fs::read_to_string(server.setup.folder().join("state/node-identity")).unwrap();
    text.lines().find_map(|line| line.strip_prefix(field)).unwrap().trim().to_owned()
}

fn text(value: &Value) -> String {
    value.as_str().unwrap().to_owned()
}

fn call(server: &Daemon, token: &str, method: &str, mut body: Value) -> rig::Reply {
    (body["Region"], body["AuthToken"]) = (json!("global"), json!(token));
    call_once(server.rpc, method, &body)
}

fn get(daemon: &Daemon, token: &str, path: &str) -> rig::http::Response {
    HttpClient::dial(daemon.http).request("GET", path, &[&format!("X-Nomad-Token: {token}")], b"")
}

fn until_listed(server: &Daemon, token: &str, name: &str, count: usize) -> Value {
    eventually("the list of instances", || {
        Some(get(server, token, &format!("/v1/service/{name}")).json())
            .filter(|all| all.as_array().unwrap().len() == count)
    })
}

fn until_conditions(agent: &Daemon, wanted: &[&str]) {
    eventually("the conditions", || {
        let health = get(agent, "", "/v1/holdfast/health").json();
        let names: Vec<String> = health["Conditions"].as_array()?.iter().map(|one| text(&one["Name"])).collect();
        (names == wanted).then_some(())
    });
}

fn token_with(server: &Daemon, management: &str, name: &str, rules: &str) -> String {
    call(server, management, "ACL.UpsertPolicies", json!({ "Policies": [{ "Name": name, "Rules": rules }] })).ok();
    let request = json!({ "Tokens": [{ "Type": "client", "Policies": [name] }] });
    text(&call(server, management, "ACL.UpsertTokens", request).ok()["Tokens"][0]["SecretID"])
}

fn bootstrap(server: &Daemon) -> String {
    text(&call(server, "", "ACL.Bootstrap", json!({})).ok()["Tokens"][0]["SecretID"])
}

#[test]
#[ignore = "needs root, to mount a disk"]
fn a_disk_that_takes_only_deletions_lists_no_instance_of_an_agent_that_cannot_register() {
    let setup = Setup::new("cluster.min_free_space = '16MiB'\nheartbeat.unlist_after = '2s'\n");
    let disk = SmallDisk::at(&setup.data_dir(), "48m");
    let server = setup.start();
    let mut agent = start_agent(&server, DB);
    until_listed(&server, "", "db", 1);
    disk.fill(3 << 19);
    server.log.until("writes are refused");
    agent.kill();
    let agent = start_agent(&server, &format!("node.meta.rack = 'r5'\n{DB}"));
    agent.log.until("the servers refuse to register the node");
    until_listed(&server, "", "db", 0);
    disk.clear();
    until_listed(&server, "", "db", 1);
}

#[test]
#[ignore = "needs root, to mount a disk"]
fn lookups_are_marked_as_out_of_date_while_the_disk_takes_nothing() {
    let setup = Setup::new("cluster.min_free_space = '16MiB'\nlisten.consul = '127.0.0.1:0'\n");
    let disk = SmallDisk::at(&setup.data_dir(), "48m");
    let server = setup.start();
    let (listener, web) = web_service();
    let (agent, consul) = (start_agent(&server, &web), Consul::of(&server));
    until_listed(&server, "", "web", 1);
    let is_current = |expected: bool| {
        let is_as_expected = || get(&server, "", "/v1/service/web").known_leader() == Some(expected);
        eventually("the mark", || is_as_expected().then_some(()));
        assert_eq!(get(&agent, "", "/v1/holdfast/service-instances").known_leader(), Some(expected));
        assert_eq!(get(&server, "", "/v1/nodes").known_leader(), Some(expected));
        let health = consul.get("health/service/web?passing");
        assert_eq!(health.header("x-consul-knownleader"), Some(expected.to_string().as_str()));
        assert_eq!(consul.get("health/service/web?consistent").status, if expected { 200 } else { 500 });
        assert_eq!(get(&agent, "", "/v1/service/web?consistent").text().contains("out of date"), !expected);
        assert_eq!(server.holdfast(&["service", "list"]).err.contains("may be out of date"), !expected);
        assert_eq!(get(&server, "", "/v1/vars?consistent").known_leader(), Some(true));
    };
    is_current(true);
    disk.fill(256 << 10);
    is_current(false);
    drop(listener);
    agent.log.until("the services are not published");
    assert!(get(&server, "", "/v1/service/web").last_contact_ms() > Some(0));
    disk.clear();
    let current = || Some(get(&server, "", "/v1/service/web")).filter(|reply| reply.known_leader() == Some(true));
    assert_eq!(eventually("the end of the mark", current).json(), json!([]));
    is_current(true);
}

#[test]
fn a_machine_registers_follows_reloads_and_unlists_a_failing_service() {
    let server = Daemon::start("");
    let (listener, web) = web_service();
    let agent = start_agent(&server, &format!("node.class = 'small'\nnode.meta.rack = 'r4'\n{web}"));
    let instance = until_listed(&server, "", "web", 1)[0].clone();
    let id = identity(&server, "id");
    assert_eq!((&instance["NodeID"], &instance["Address"]), (&json!(id), &json!("127.0.0.1")));
    let read = || get(&server, "", &format!("/v1/node/{id}")).json();
    let node = read();
    assert_eq!(
        [&node["Name"], &node["Status"], &node["NodeClass"], &node["Meta"]["rack"]],
        ["n1", "ready", "small", "r4"]
    );
    assert!(node["NodeResources"]["Memory"]["MemoryMB"].as_u64() > Some(0), "{node}");
    assert!(node["Attributes"]["holdfast.version"].is_string(), "{node}");

    call(&server, "", "Node.UpdateEligibility", json!({ "NodeID": id, "Eligibility": "ineligible" })).ok();
    reconfigure(&agent, &server, &format!("node.meta.rack = 'r5'\n{web}{DB}"));
    until_listed(&server, "", "db", 1);
    let node = eventually("the new metadata", || Some(read()).filter(|node| node["Meta"]["rack"] == "r5"));
    assert_eq!(node["SchedulingEligibility"], "ineligible");
    assert_eq!(until_listed(&server, "", "web", 1)[0], instance);

    drop(listener);
    until_listed(&server, "", "web", 0);
    agent.log.until("check fails: service=web");
    assert_eq!(agent.metrics().labelled("holdfast.relay.checks_failing", "default/web"), 1.0);
    until_conditions(&agent, &[]);
    assert_eq!((agent.log.count("check passes"), agent.log.count("check fails")), (1, 1));
}

#[test]
fn the_maintenance_of_one_service_survives_a_reload_and_a_crash() {
    let server = Daemon::start("");
    let folder = tempfile::tempdir().unwrap();
    let add = |name: &str, port: u16| {
        fs::write(folder.path().join(format!("{name}.toml")), format!("name = '{name}'\nport = {port}")).unwrap();
    };
    add("db", 5433);
    let mut agent = start_agent(&server, &format!("node.services_dir = {:?}\n{DB}", folder.path()));
    until_listed(&server, "", "db", 2);
    let stats = format!("/v1/client/stats?node_id={}", identity(&server, "id"));
    let maintenance = |arguments: &[&str]| {
        eventually("a call to the node", || (get(&server, "", &stats).status == 200).then_some(()));
        server.holdfast(&[&["service", "maintenance"], arguments, &["n1"]].concat())
    };
    let listed = || get(&server, "", "/v1/service/db").json().as_array().unwrap().len();
    assert!(maintenance(&["web"]).failed(1).contains("the node has no such service"));
    assert!(maintenance(&["--reason", "a\nb", "db"]).failed(1).contains("must be one line"));
    maintenance(&["--port", "5433", "--reason", "new disk", "db"]).ok();
    assert_eq!(listed(), 1);

    add("web", 80);
    agent.reload();
    until_listed(&server, "", "web", 1);
    assert_eq!(listed(), 1);
    add("api", 81);
    agent.signal(Signal::KILL);
    agent.exit();
    let _agent = agent.setup.start();
    until_listed(&server, "", "api", 1);
    let shown = server.holdfast(&["service", "info", "db"]).ok();
    assert!(shown.contains("in maintenance: new disk") && shown.contains("  maintenance  "), "{shown}");
    maintenance(&["--disable", "db"]).ok();
    assert_eq!(listed(), 2);
}

#[test]
fn a_stop_is_announced_although_a_client_outlasts_the_drain() {
    let server = Daemon::start("heartbeat.unlist_after = '2s'");
    let mut agent = start_agent(&server, &format!("rpc.drain_timeout = '100ms'\n{DB}"));
    server.until_metric("holdfast.heartbeat.agents", 1.0);
    let mut client = rig::Peer::dial(agent.http);
    client.write(b"PUT /v1/var/a HTTP/1.1\r\nHost: localhost\r\nContent-Length: 9\r\n\r\n");
    until_listed(&agent, "", "db", 1);
    agent.stop();
    agent.log.until("drain timeout");
    server.log.until("node agent has stopped");
}

#[test]
fn a_node_whose_agent_is_not_heard_is_not_shown_as_ready() {
    let server = Daemon::start("heartbeat.unlist_after = '2s'\nheartbeat.min_ttl = '10m'");
    let agent = start_agent(&server, DB);
    server.until_metric("holdfast.heartbeat.agents", 1.0);
    let shown = |line: &[&str], word: &str| server.holdfast(line).ok().contains(word).then_some(());
    agent.signal(Signal::STOP);
    eventually("the silence", || shown(&["node", "list"], " silent\n"));
    shown(&["node", "status", "n1"], " silent\n").and(shown(&["status"], "1 silent")).unwrap();
    let node = &server.holdfast(&["node", "list", "--json"]).json()[0];
    assert_eq!([&node["status"], &node["silence"]], ["ready", "silent"]);
    assert!(!get(&server, "", "/v1/nodes").text().contains("Silence"));
    agent.signal(Signal::CONT);
    eventually("the return", || shown(&["node", "list"], " ready\n"));
}

/// The process that an agent has started to replace itself. It is killed when the test ends.
pub struct Successor(pub Pid);

impl Drop for Successor {
    fn drop(&mut self) {
        let _ = kill_process(self.0, Signal::KILL);
    }
}

#[test]
fn a_restart_and_an_upgrade_write_nothing() {
    let server = Daemon::start("").with_keys();
    let (_listener, web) = web_service();
    let mut agent = start_agent(&server, &web);
    until_listed(&server, "", "web", 1);
    let indexes = || {
        ["/v1/nodes", "/v1/service/web"].map(|path| get(&server, "", path).header("x-nomad-index").unwrap().to_owned())
    };
    let before = indexes();
    let until_published = |earlier: usize| server.log.until_count("Holdfast.ServicePublish", earlier + 1);

    agent.stop();
    let earlier = server.log.count("Holdfast.ServicePublish");
    // The HTTP address is part of the registration.
    let mut agent = agent.setup.clone().http(&agent.http.to_string()).start();
    until_published(earlier);
    agent.signal(Signal::USR2);
    let line = agent.log.until("the new process is ready, this one ends: successor=");
    let _successor = Successor(Pid::from_raw(line.rsplit('=').next().unwrap().trim().parse().unwrap()).unwrap());
    assert_eq!(agent.exit().code(), Some(0));
    agent.log.until_count(REGISTERED, 2);
    agent.log.until_count("check passes", 2);
    until_published(earlier + 1);
    let stats = format!("/v1/client/stats?node_id={}", identity(&server, "id"));
    eventually("a call to the successor", || (get(&server, "", &stats).status == 200).then_some(()));
    assert_eq!(indexes(), before);
}

#[test]
fn the_node_outlasts_a_restart_of_the_server_and_a_purge_but_not_its_agent() {
    let mut server = Daemon::start(&format!("{QUICK_HEARTBEATS}heartbeat.grace = '2s'"));
    let mut agent = start_agent(&server, DB);
    let instances = until_listed(&server, "", "db", 1);
    server.stop();
    let server = server.setup.clone().rpc(&server.rpc.to_string()).start();
    assert_eq!(get(&server, "", "/v1/service/db").json(), instances);
    call(&server, "", "Node.Deregister", json!({ "NodeID": identity(&server, "id") })).ok();
    assert_eq!(until_listed(&server, "", "db", 1)[0]["ID"], instances[0]["ID"]);
    agent.stop();
    until_listed(&server, "", "db", 0);
    let _agent = agent.setup.start();
    until_listed(&server, "", "db", 1);
}

#[test]
fn services_and_calls_to_the_node_need_their_permissions() {
    let server = Daemon::start(ACLS);
    let management = bootstrap(&server);
    let nodes = token_with(&server, &management, "nodes", "node {\n policy = \"read\"\n}\n");
    let logs = token_with(&server, &management, "logs", "agent {\n policy = \"read\"\n}\n");
    let rules = "namespace \"default\" {\n capabilities = [\"submit-job\"]\n}\n";
    let publisher = token_with(&server, &management, "publisher", rules);
    let file = secret_file(&server, "token", &nodes);
    let agent = start_agent(&server, &format!("relay.token_file = {file:?}\nnode.token_file = {file:?}\n{DB}"));
    until_conditions(&agent, &["services_refused"]);
    agent.log.until("the servers refuse a service: service=db");
    until_listed(&server, &management, "db", 0);
    secret_file(&server, "token", &publisher);
    agent.reload();
    until_listed(&server, &management, "db", 1);
    until_conditions(&agent, &[]);

    let id = identity(&server, "id");
    let path = format!("/v1/client/stats?node_id={id}");
    let stats =
        eventually("the statistics", || Some(get(&agent, &nodes, &path)).filter(|response| response.status == 200));
    assert!(stats.json()["Memory"]["Total"].as_u64() > Some(0), "{}", stats.text());
    assert_eq!([get(&agent, &logs, &path).status, get(&server, "", &path).status], [403, 403]);
    let error = call(&server, &nodes, "NodeMeta.Read", json!({ "NodeID": id })).err();
    assert!(error.contains("holdfast's agent, which does not support NodeMeta.Read"), "{error}");

    let path = format!("/v1/agent/monitor?node_id={id}&plain=true");
    assert_eq!(get(&server, &nodes, &path).status, 403);
    let monitor =
        rig::cli::Follow::start(server.cli().env("HOLDFAST_TOKEN", &management).args(["monitor", "--node", &id]));
    eventually("the relay's log", || {
        agent.reload();
        (monitor.out.count("configuration reloaded") > 0).then_some(())
    });
    for secret in [nodes, publisher, identity(&server, "secret")] {
        assert_eq!(agent.log.count(&secret) + server.log.count(&secret), 0);
    }
}

#[test]
fn a_refused_token_changes_nothing_at_a_reload_and_unlists_at_a_start() {
    const MISTYPED: &str = "5ec0de00-0000-4000-8000-000000000001";
    let server = Daemon::start(ACLS);
    let management = bootstrap(&server);
    let [narrow, first, second] = ["read-job", "submit-job", "submit-job"].map(|right| {
        token_with(&server, &management, right, &format!("namespace \"default\" {{\n capabilities = [{right:?}]\n}}\n"))
    });
    let file = secret_file(&server, "token", &first);
    let mut agent = start_agent(&server, &format!("relay.token_file = {file:?}\nnode.token_file = {file:?}\n{DB}"));
    let listed = until_listed(&server, &management, "db", 1);
    for (token, line, is_refused) in [
        (MISTYPED, "stays in use: reason=\"the node's token is unknown", true),
        (&narrow, "stays in use: reason=\"the node's token lacks", true),
        (&second, "the new token of node.token_file is in use", false),
    ] {
        secret_file(&server, "token", token);
        agent.reload();
        agent.log.until(line);
        let health = || get(&agent, "", "/v1/holdfast/health");
        eventually("the condition", || (health().text().contains("node_token_refused") == is_refused).then_some(()));
        assert_eq!(until_listed(&server, &management, "db", 1), listed);
        assert_eq!(agent.log.count(token) + server.log.count(token), 0);
    }
    secret_file(&server, "token", MISTYPED);
    agent.stop();
    let agent = agent.setup.start();
    agent.log.until("the servers refuse a service");
    let kept = get(&server, &management, "/v1/holdfast/service-instances").json();
    assert!(text(&kept[0]["Reason"]).starts_with("the node's token is unknown"), "{kept}");
}

#[test]
fn an_introduction_token_must_fit_until_it_expires() {
    let server = Daemon::start(ACLS);
    let management = bootstrap(&server);
    let introduce = |name: &str, seconds: u64| {
        let request = json!({ "NodeName": name, "NodePool": "default", "TTL": seconds * 1_000_000_000 });
        let made = eventually("a key to sign with", || {
            Some(call(&server, &management, "ACL.CreateClientIntroductionToken", request.clone()))
                .filter(|it| it.error.is_empty())
        });
        secret_file(&server, "intro", &text(&made.ok()["JWT"]))
    };
    let (file, token) = (introduce("another", 300), secret_file(&server, "token", &management));
    let mut agent = start_agent(&server, &format!("relay.token_file = {token:?}\nnode.intro_token_file = {file:?}"));
    until_conditions(&agent, &["node_not_registered"]);
    introduce("n1", 300);
    agent.reload();
    agent.log.until(REGISTERED);
    until_conditions(&agent, &[]);

    // The servers refuse this token at once, so only its expiry lets the agent register.
    introduce("another", 1);
    agent.stop();
    agent.setup.start().log.until(REGISTERED);
}

#[test]
fn a_purged_machine_returns_with_a_used_or_an_expired_introduction_token() {
    let server = Daemon::start(&format!("heartbeat.purge_after = '200ms'\n{ACLS}"));
    let management = bootstrap(&server);
    let introduce = |seconds: u64| {
        let request = json!({ "NodeName": "n1", "NodePool": "default", "TTL": seconds * 1_000_000_000 });
        text(&call(&server, &management, "ACL.CreateClientIntroductionToken", request).ok()["JWT"])
    };
    let (used, expired, made) = (introduce(300), introduce(1), std::time::Instant::now());
    let token = secret_file(&server, "token", &management);
    for introduction in [&used, &used, &expired] {
        eventually("the expiry", || (*introduction == used || made.elapsed().as_secs() >= 2).then_some(()));
        let file = secret_file(&server, "intro", introduction);
        let files =
            format!("relay.token_file = {token:?}\nnode.token_file = {token:?}\nnode.intro_token_file = {file:?}");
        let mut agent = start_agent(&server, &format!("{files}\n{DB}"));
        until_listed(&server, &management, "db", 1);
        agent.stop();
        let down = json!({ "NodeID": identity(&server, "id"), "Status": "down" });
        call(&server, &identity(&server, "secret"), "Node.UpdateStatus", down).ok();
        eventually("the purge", || (get(&server, &management, "/v1/nodes").json() == json!([])).then_some(()));
        assert_eq!(server.holdfast_as(&management, &["service", "ls", "--json"]).json(), json!([]));
    }
}

#[test]
fn with_tls_the_relay_needs_the_certificate_of_a_node() {
    let (setup, authority) = (Setup::new(""), Authority::new());
    let files = Files::write(setup.folder(), &authority, &authority.issue("server.global.nomad", 1));
    let server = setup.config(&files.table("verify_server_hostname = true")).start();
    let relay = Setup::new("");
    let files = Files::write(relay.folder(), &authority, &authority.issue("relay.global.nomad", 2));
    let agent = relay.config(&config(&server, &format!("{DB}{}", files.table("").replace("rpc = true\n", "")))).start();
    until_conditions(&agent, &["node_not_registered"]);
    assert!(get(&agent, "", "/v1/holdfast/health").text().contains("client.REGION.nomad"));
    files.show(&authority.issue("client.global.nomad", 3));
    agent.reload();
    until_listed(&server, "", "db", 1);
    let stats = format!("/v1/client/stats?node_id={}", identity(&server, "id"));
    eventually("a call to the node", || (get(&server, "", &stats).status == 200).then_some(()));
}

#[test]
fn a_copy_of_the_state_on_the_same_kernel_is_a_clone() {
    let server = Daemon::start("");
    let agent = start_agent(&server, DB);
    let listed = until_listed(&server, "", "db", 1);
    let [state, copy] = ["state", "copy"].map(|name| server.setup.folder().join(name));
    assert!(Command::new("cp").arg("-a").args([&state, &copy]).status().unwrap().success());
    let lines = config(&server, &DB.replace("5432", "5433")).replace(state.to_str().unwrap(), copy.to_str().unwrap());
    let clone = Setup::new(&lines).start();
    until_conditions(&clone, &["node_cloned"]);
    until_conditions(&agent, &["node_cloned"]);
    assert_eq!(until_listed(&server, "", "db", 1), listed);
}

#[test]
fn a_restored_snapshot_is_corrected_at_the_next_heartbeat() {
    let server = Daemon::start(QUICK_HEARTBEATS);
    let agent = start_agent(&server, DB);
    until_listed(&server, "", "db", 1);
    let file = server.setup.folder().join("snapshot");
    let file = file.to_str().unwrap();
    server.holdfast(&["operator", "snapshot", "save", file]).ok();
    // Restore several times: a new agent repeats its first publications, which would hide a failure to republish.
    for name in ["one", "two", "three", "four"] {
        reconfigure(&agent, &server, &DB.replace("db", name));
        until_listed(&server, "", name, 1);
        server.holdfast(&["operator", "snapshot", "restore", file]).ok();
        until_listed(&server, "", name, 1);
        until_listed(&server, "", "db", 0);
    }
}

/// The test plays the other machine, so that it controls the order of the steps.
#[test]
fn clones_are_named_and_only_the_holder_publishes() {
    let server = Daemon::start(QUICK_HEARTBEATS);
    let agent = start_agent(&server, DB);
    until_listed(&server, "", "db", 1);
    let (id, secret) = (identity(&server, "id"), identity(&server, "secret"));
    let other = json!({ "BootID": "other", "Address": "192.0.2.9" });
    let mut registration = nodes::registration(&id);
    registration["Node"]["SecretID"] = json!(secret);
    registration["Node"]["Attributes"]["unique.holdfast.boot_id"] = json!("other");
    registration["HoldfastBootID"] = json!("other");
    assert!(call_once(server.rpc, "Node.Register", &registration).err().contains("held by another machine"));
    let withdrawal = json!({ "NodeID": id, "Services": [], "HoldfastBootID": "other" });
    assert!(call(&server, &secret, "Holdfast.ServicePublish", withdrawal).err().contains("held by another machine"));
    let request = json!({ "NodeID": id, "Claimant": other });
    eventually("the holder", || {
        call(&server, &secret, "Holdfast.NodeHolder", request.clone()).error.is_empty().then_some(())
    });
    until_conditions(&agent, &["node_cloned"]);
    assert!(agent.log.until("a clone of this machine claims its node").contains("192.0.2.9"));
    until_listed(&server, "", "db", 1);

    registration["HoldfastTakesOver"] = json!(true);
    let mut holder = RpcConn::dial(server.rpc, 6);
    let stream = holder.open();
    holder.call(stream, "Node.Register", &registration).ok();
    assert_eq!(holder.item(2), Item::Kind(1));
    let head = holder.value(2);
    holder.peer.write(&frame(WINDOW, ACK, 2, 0));
    let reply = json!({ "Error": "", "Seq": head["Seq"], "ServiceMethod": "Holdfast.NodeHolder" });
    holder.send(2, &[msgpack::pack(&reply), msgpack::pack(&other)].concat());
    assert!(agent.log.until("this machine is a clone").contains("192.0.2.9"));
    assert_eq!(agent.metric("holdfast.relay.node_registered"), 0.0);
}
