//! `holdfastd agent`, which takes the command line of Consul's agent.

mod client;
mod encrypt;
mod halves;
mod leaving;
mod membership;
mod restores;
mod sites;
mod tls;
mod tokens;

use std::fs;
use std::io::Write;
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use rustix::process::Signal;

use crate::rig::consul::Consul;
use crate::rig::daemon::start_like_consul as start;
use crate::rig::dns::until_dig;
use crate::rig::{Daemon, HttpClient, Setup, eventually, json, own_address, require, until};

const KEY: &str = "-encrypt=YSBnb3NzaXAga2V5IGZvciB0aGVzZSB0ZXN0cyAzMmI=";

fn status(consul: &Consul, method: &str, path: &str, headers: &[&str], body: &str) -> u16 {
    HttpClient::dial(consul.address).request(method, path, headers, body.as_bytes()).status
}

fn status_for_host(consul: &Consul, host: &str) -> u16 {
    let mut stream = TcpStream::connect(consul.address).unwrap();
    write!(stream, "GET /v1/kv/none HTTP/1.1\r\nHost: {host}:8500\r\nConnection: close\r\n\r\n").unwrap();
    std::io::read_to_string(stream).unwrap()[9..12].parse().unwrap()
}

fn until_healthy(consul: &Consul) {
    let health = || HttpClient::dial(consul.address).get("/ui/api/v1/holdfast/health").json();
    eventually("a healthy agent", || (health()["Status"] == "ok").then_some(()));
}

#[test]
fn dev_serves_files_the_page_and_private_names_and_reloads() {
    let dir = tempfile::tempdir().unwrap();
    let service = |name: &str| format!("service {{ name = \"{name}\" port = 80 address = \"10.0.0.7\" }}");
    let config_dir = format!("-config-dir={}", dir.path().display());
    // The process cannot reach the address that it advertises.
    let flags = ["-dev", &config_dir, "-hcl", &service("inline"), "-advertise=127.255.255.7", "-domain=example.org"];
    let mut agent = start(own_address(), dir.path(), &flags);
    let consul = Consul::of(&agent).ready();
    fs::write(dir.path().join("web.hcl"), service("web")).unwrap();
    agent.signal(Signal::HUP);
    let all = json!({ "consul": [], "inline": [], "web": [] });
    eventually("both services", || (consul.get("catalog/services").json() == all).then_some(()));

    let hosts = ["consul", "app_consul_1", "10.0.0.1", "host.docker.internal", "a.local", "a.example.org"];
    assert_eq!(hosts.map(|host| status_for_host(&consul, host)), [404; 6]);
    let hosts = ["consul.shop.svc", "nas.lan", "nas.home.arpa", "consul-0.consul-headless"];
    assert_eq!(hosts.map(|host| status_for_host(&consul, host)), [404; 4]);
    let public = ["evil.example.com", "notexample.org", "evil-name.com", "a.xn--p1ai", "a.svc.com", "a.nothome.arpa"];
    assert_eq!(public.map(|host| status_for_host(&consul, host)), [403; 6]);
    assert!(HttpClient::dial(consul.address).get("/ui/").text().contains("data-api=\"/ui/api\""));
    let large = json!({ "Items": { "k": "v".repeat(40_000) } }).to_string();
    assert_eq!(status(&consul, "PUT", "/ui/api/v1/var/a", &[], &large), 200);
    assert_eq!(["/v1/var/a", "/ui/api/v1/var/a"].map(|path| status(&consul, "GET", path, &[], "")), [501, 200]);
    let command = json!({ "Name": "c", "Args": ["true"], "Interval": "1s" }).to_string();
    assert_eq!(consul.request("PUT", "agent/check/register", command).status, 400);
    agent.stop();
    assert_eq!(agent.log.count("the cluster is open"), 1);
    assert!(!dir.path().join("holdfast").exists());
}

#[test]
fn the_default_policy_covers_only_consuls_routes_and_the_page_is_lent_no_token() {
    let dir = tempfile::tempdir().unwrap();
    let acl =
        |more: &str| format!("-hcl=acl {{ enabled = true tokens {{ initial_management = \"my root\" }} {more} }}");
    let start = |more: &str| start(own_address(), dir.path(), &["-server", "-bootstrap", "-ui", &acl(more)]);
    let of_page = |consul: &Consul, path: &str| status(consul, "GET", &format!("/ui/api/v1/{path}"), &[], "");

    let mut agent = start("");
    let consul = Consul::of(&agent).ready();
    let web = json!({ "Name": "web", "Port": 80, "Address": "10.0.0.7" }).to_string();
    assert_eq!(consul.request("PUT", "agent/service/register", &web).status, 200);
    until_dig(&agent, "web", Ok(vec![7]));
    assert!(consul.put(&format!("a?acquire={}", consul.session(r#"{"TTL": "1m"}"#)), "kept"));
    assert_eq!(["var/a", "nodes", "services"].map(|path| of_page(&consul, path)), [403; 3]);
    assert_eq!(status(&consul, "PUT", "/ui/api/v1/acl/bootstrap", &[], ""), 400);
    until_healthy(&consul);
    let (join, client_dir) = (format!("-retry-join={}", agent.rpc), tempfile::tempdir().unwrap());
    let client = self::start(own_address(), client_dir.path(), &[&join, &acl("default_policy = \"deny\"")]);
    assert_eq!(Consul::of(&client).ready().request("PUT", "agent/service/register", &web).status, 403);
    agent.stop();

    let mut agent = start("default_policy = \"deny\"");
    let consul = Consul::of(&agent);
    let root = consul.with_token("my root").ready();
    assert_eq!([consul.get("kv/a").status, consul.with_token("other").get("kv/a").status], [403, 403]);
    assert_eq!(consul.request("PUT", "agent/maintenance?enable=true", "").status, 403);
    assert_eq!(root.get("kv/a?raw").text(), "kept");
    agent.stop();

    let agent = start("default_policy = \"deny\" tokens { default = \"my root\" }");
    let consul = Consul::of(&agent).ready();
    assert_eq!(of_page(&consul, "var/a"), 403);
    assert_eq!(status(&consul, "GET", "/ui/api/v1/var/a", &["X-Nomad-Token: my root"], ""), 404);
    assert_eq!(agent.log.count("my root"), 0);
}

#[test]
fn servers_that_expect_nothing_found_a_cluster_that_returns_at_new_addresses() {
    let dirs = [(); 5].map(|()| tempfile::tempdir().unwrap());
    let start_three = || {
        let first = own_address();
        let join = format!("-retry-join={first}");
        let other = |nth: usize| start(own_address(), dirs[nth].path(), &["-server", KEY, &join]);
        (join.clone(), [start(first, dirs[0].path(), &["-server", KEY, "-bootstrap-expect", "3"]), other(1), other(2)])
    };
    let alone = start(own_address(), dirs[4].path(), &["-server", "-bootstrap-expect=3"]);
    assert_eq!(Consul::of(&alone).get("status/leader").text().trim(), "\"\"");
    drop(alone);
    let (join, mut servers) = start_three();
    let client = start(own_address(), dirs[3].path(), &[&join]);
    assert!(Consul::of(&client).ready().put("a", "kept"));
    assert_eq!(status(&Consul::of(&client), "GET", "/ui/", &[], ""), 501);
    let stranger = start(own_address(), dirs[4].path(), &["-server", &join]);
    stranger.log.until("another server refused this one");
    assert_eq!(Consul::of(&client).get("status/peers").json().as_array().unwrap().len(), 3);
    for server in &mut servers {
        server.signal(Signal::TERM);
        assert_eq!(server.exit_within(Duration::from_secs(8)).code(), Some(0));
    }

    let (_, servers) = start_three();
    let consul = Consul::of(&servers[2]).ready();
    assert_eq!(consul.get("kv/a?raw").text(), "kept");
    // Each process has another name now, and its node has followed.
    for server in &servers {
        let path = format!("health/node/n{}", server.rpc.port());
        let web = json!({ "Name": "web", "Check": { "TTL": "1h", "CheckID": "of-web" } }).to_string();
        assert_eq!(Consul::of(server).request("PUT", "agent/service/register", web).status, 200);
        eventually("the node's service", || consul.get(&path).text().contains("of-web").then_some(()));
    }
}

#[test]
fn an_agent_stays_with_its_own_server() {
    let dirs = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let address = own_address();
    let own = start(own_address(), dirs[1].path(), &["-dev", &format!("-retry-join={address}")]);
    Consul::of(&own).ready();
    let other = start(address, dirs[0].path(), &["-dev"]);
    assert!(Consul::of(&other).ready().put("a", "other"));
    assert!(!own.log.until("role=relay").contains(&other.rpc.to_string()));
    assert_eq!(Consul::of(&own).ready().get("kv/a").status, 404);
}

#[test]
fn a_new_server_leaves_consuls_data_alone() {
    let dir = tempfile::tempdir().unwrap();
    fs::create_dir(dir.path().join("raft")).unwrap();
    fs::write(dir.path().join("raft/raft.db"), "Consul's").unwrap();
    let mut refused = start(own_address(), dir.path(), &["-server", "-bootstrap"]);
    refused.log.until("consul.start_empty");
    assert_eq!((refused.exit().code(), dir.path().join("holdfast").exists()), (Some(2), false));
    let agent = start(own_address(), dir.path(), &["-server", "-bootstrap", "--set", "consul.start_empty=true"]);
    Consul::of(&agent).ready();
    assert_eq!(fs::read(dir.path().join("raft/raft.db")).unwrap(), b"Consul's");
}

/// Starts a server and a client on what `tests/released/volumes/make` wrote, at other addresses.
fn assert_volumes_open(archive: &Path) {
    let dir = tempfile::tempdir().unwrap();
    assert!(Command::new("tar").arg("-xzf").arg(archive).arg("-C").arg(dir.path()).status().unwrap().success());
    let start = |name: &str, flags: &[&str]| {
        let acl = "-hcl=acl { enabled = true default_policy = \"deny\" }";
        start(own_address(), &dir.path().join(name), &[&[KEY, acl, "-node", name], flags].concat())
    };
    let server = start("server", &["-server", "-bootstrap"]);
    let client = start("client", &[&format!("-retry-join={}", server.rpc)]);
    let [at_server, at_client] = [&server, &client].map(|daemon| Consul::of(daemon).with_token("root").ready());

    let reader = at_client.with_token("6f1c2a34-9d0b-4e57-8a21-3c5d7e9f0b12");
    assert_eq!(reader.get("kv/app/plain?raw").text(), "a value");
    assert_eq!((&reader.entry("app/plain")["Flags"], reader.get("kv/other").status), (&json!(42), 403));
    let held = reader.entry("app/held");
    assert_eq!(at_client.renew(held["Session"].as_str().unwrap()), 200);

    for (consul, node, name) in [(&at_server, "server", "shop"), (&at_client, "client", "cart")] {
        // The TTL of the check has run out since.
        assert_eq!(consul.request("PUT", &format!("agent/check/pass/of-{name}"), "").status, 200);
        let rows = until(name, || {
            let rows = at_server.get(&format!("health/service/{name}?passing")).json();
            require(rows.as_array().unwrap().len() == 1, &rows).map(|()| rows)
        });
        let identity = fs::read_to_string(dir.path().join(node).join("holdfast/agent/node-identity")).unwrap();
        assert!(rows[0]["Node"]["Node"] == node && identity.contains(rows[0]["Node"]["ID"].as_str().unwrap()));
        assert_eq!(
            (&rows[0]["Service"]["Tags"][0], &rows[0]["Service"]["Meta"]["of"]),
            (&json!("fixture"), &json!(name))
        );
    }
    assert_eq!(at_client.get("agent/checks").json()["_service_maintenance:mail"]["Notes"], "of the fixture");
    assert_eq!(at_server.get("catalog/nodes").json().as_array().unwrap().len(), 2, "no node has a new identity");
}

// R6.20
#[test]
fn the_volumes_of_each_release_open_with_their_keys_and_registrations() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/released/volumes");
    let latest = &include_str!("../../released/commit")[..7];
    assert!(folder.join(format!("{latest}.tar.gz")).exists(), "run tests/released/volumes/make {latest}");
    let files = fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path());
    files.filter(|file| file.extension().is_some_and(|it| it == "gz")).for_each(|file| assert_volumes_open(&file));
}
