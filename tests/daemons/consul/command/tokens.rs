//! The default token on the second day, and the first start on a volume of Consul's.

use super::*;
use crate::rig::Value;

const ACL: &str = "-hcl=acl { enabled = true default_policy = \"deny\" tokens { initial_management = \"root\" } }";
const WRITER: &str = "service_prefix \"\" { policy = \"write\" } node_prefix \"\" { policy = \"write\" } \
                      agent_prefix \"\" { policy = \"write\" }";

/// Creates a token with the policy `writer`, and returns its secret and the path that deletes it.
fn new_token(root: &Consul) -> (String, String) {
    let token = root.request("PUT", "acl/token", json!({ "Policies": [{ "Name": "writer" }] }).to_string()).json();
    (token["SecretID"].as_str().unwrap().to_owned(), format!("acl/token/{}", token["AccessorID"].as_str().unwrap()))
}

fn start_with_policy(rpc: SocketAddr, dir: &Path, more: &[&str]) -> (Daemon, Consul) {
    let agent = start(rpc, dir, &[&["-server", "-bootstrap", ACL], more].concat());
    let root = Consul::of(&agent).with_token("root").ready();
    root.request("PUT", "acl/policy", json!({ "Name": "writer", "Rules": WRITER }).to_string());
    (agent, root)
}

fn register(consul: &Consul, name: &str, host: u8) -> u16 {
    let body = json!({ "Name": name, "Port": 80, "Address": format!("192.0.2.{host}") });
    consul.request("PUT", "agent/service/register", body.to_string()).status
}

#[test]
fn instances_without_a_token_follow_the_default_one() {
    let (rpc, dir, files) = (own_address(), tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let config_dir = format!("-config-dir={}", files.path().display());
    let (mut agent, root) = start_with_policy(rpc, dir.path(), &[&config_dir]);
    let (anybody, [first, second, third]) = (Consul::of(&agent), [(); 3].map(|()| new_token(&root)));
    let write =
        |secret: &str| fs::write(files.path().join("a.hcl"), format!("acl {{ tokens {{ default = {secret:?} }} }}"));
    let set = |caller: &Consul, secret: &str| {
        caller.request("PUT", "agent/token/default", json!({ "Token": secret }).to_string()).status
    };
    // A new instance makes the agent publish all, so that the servers judge their tokens.
    let assert_published = |agent: &Daemon, root: &Consul, nth: u8| {
        assert_eq!(register(root, "marker", nth), 200);
        until_dig(agent, "marker", Ok(vec![nth]));
        until_dig(agent, "web", Ok(vec![7]));
    };
    assert_eq!(register(&anybody, "web", 7), 403);
    write(&first.0).unwrap();
    assert_eq!(anybody.request("PUT", "agent/reload", "").status, 200);
    assert_eq!((register(&anybody, "web", 7), set(&anybody, "x")), (200, 403));

    fs::write(files.path().join("bad.hcl"), "service {").unwrap();
    assert_eq!((set(&root, &second.0), anybody.request("PUT", "agent/reload", "").status), (200, 200));
    fs::remove_file(files.path().join("bad.hcl")).unwrap();
    assert!(root.done("DELETE", &first.1, ""));
    assert_published(&agent, &root, 1);
    write(&third.0).unwrap();
    agent.stop();
    let (agent, root) = start_with_policy(rpc, dir.path(), &[&config_dir]);
    let accessor =
        || format!("acl/token/{}", Consul::of(&agent).get("acl/token/self").json()["AccessorID"].as_str().unwrap());
    assert_eq!(accessor(), second.1);
    agent.log.until("hides another one");

    assert_eq!(set(&root, ""), 200);
    assert_eq!(accessor(), third.1);
    assert!(root.done("DELETE", &second.1, ""));
    assert_published(&agent, &root, 2);
    assert_eq!(agent.log.count(&second.0) + agent.log.count(&third.0), 0);
}

#[test]
fn dns_takes_a_token_of_its_own_at_once_and_keeps_it_until_it_is_cleared() {
    let (rpc, dir) = (own_address(), tempfile::tempdir().unwrap());
    let (mut agent, root) = start_with_policy(rpc, dir.path(), &[]);
    let (secret, _) = new_token(&root);
    let set = |caller: &Consul, secret: &str| {
        caller.request("PUT", "agent/token/dns", json!({ "Token": secret }).to_string()).status
    };
    assert_eq!(register(&root, "web", 7), 200);
    until_dig(&agent, "web", Err(3));
    assert_eq!((set(&Consul::of(&agent), &secret), set(&root, &secret)), (403, 200));
    until_dig(&agent, "web", Ok(vec![7]));
    assert_eq!(register(&Consul::of(&agent), "db", 8), 403, "the API must not lend that token");
    agent.stop();
    let (agent, root) = start_with_policy(rpc, dir.path(), &[]);
    until_dig(&agent, "web", Ok(vec![7]));
    assert_eq!(set(&root, ""), 200);
    until_dig(&agent, "web", Err(3));
}

#[test]
fn the_services_of_files_are_published_with_a_token_from_the_api_across_a_restart() {
    let (rpc, dir) = (own_address(), tempfile::tempdir().unwrap());
    let flags = ["-hcl=service { name = \"filed\" }"];
    let (mut agent, root) = start_with_policy(rpc, dir.path(), &flags);
    let is_listed = |root: &Consul, name: &str| root.get(&format!("health/service/{name}?passing")).json() != json!([]);
    agent.log.until("the servers refuse a service");
    let body = json!({ "Token": new_token(&root).0 }).to_string();
    let set = |caller: &Consul| caller.request("PUT", "agent/token/config_file_service_registration", &body).status;
    assert_eq!((is_listed(&root, "filed"), set(&Consul::of(&agent)), set(&root)), (false, 403, 200));
    eventually("the service", || is_listed(&root, "filed").then_some(()));
    agent.stop();
    let (_agent, root) = start_with_policy(rpc, dir.path(), &["-hcl=service { name = \"later\" }"]);
    eventually("the later service", || is_listed(&root, "later").then_some(()));
}

#[test]
fn a_deleted_token_changes_nothing_but_a_ttl() {
    let dir = tempfile::tempdir().unwrap();
    let (_agent, root) = start_with_policy(own_address(), dir.path(), &[]);
    let (secret, path) = new_token(&root);
    let program = root.with_token(&secret);
    let ttl = json!({ "ID": "ttl", "Name": "ttl", "ServiceID": "web", "TTL": "1h" }).to_string();
    assert_eq!((register(&program, "web", 7), program.request("PUT", "agent/check/register", ttl).status), (200, 200));
    assert!(root.done("DELETE", &path, ""));
    let http = json!({ "Name": "c", "ServiceID": "web", "HTTP": "http://127.0.0.1:1/", "Interval": "1h" }).to_string();
    for (path, body) in [
        ("service/maintenance/web?enable=true", ""),
        ("check/register", &http),
        ("check/deregister/ttl", ""),
        ("service/deregister/web", ""),
    ] {
        assert_eq!(program.request("PUT", &format!("agent/{path}"), body).status, 403, "{path}");
    }
    assert_eq!(register(&program, "web", 8), 403);
    assert_eq!(root.get("agent/service/web").json()["Address"], "192.0.2.7");
    assert_eq!(root.get("agent/checks").json().as_object().unwrap().len(), 1);
}

#[test]
fn the_acl_routes_know_the_initial_token_a_bootstrap_and_a_large_policy() {
    let dir = tempfile::tempdir().unwrap();
    let (_agent, root) = start_with_policy(own_address(), dir.path(), &["-ui"]);
    let own = json!({ "Name": "own", "Type": "management" }).to_string();
    assert_eq!(status(&root, "PUT", "/ui/api/v1/acl/token", &["X-Nomad-Token: root"], &own), 200);
    let accessor = root.get("acl/token/self").json()["AccessorID"].clone();
    let listed = root.get("acl/tokens").json();
    let listed: Vec<&Value> = listed.as_array().unwrap().iter().map(|token| &token["AccessorID"]).collect();
    assert_eq!(listed, [&json!("00000000-0000-0000-0000-000000000002"), &accessor]);
    assert_eq!(root.get(&format!("acl/token/{}", accessor.as_str().unwrap())).json()["SecretID"], "root");
    for secret in ["", "root", &new_token(&root).0] {
        let body = json!({ "BootstrapSecret": secret }).to_string();
        assert_eq!(root.with_token("").request("PUT", "acl/bootstrap", body).status, 403);
    }
    let path = format!("acl/policy/{}", root.get("acl/policy/name/writer").json()["ID"].as_str().unwrap());
    let rules: String = (0..20_000).map(|nth| format!("key \"k{nth}\" {{ policy = \"read\" }}\n")).collect();
    assert_eq!(root.request("PUT", &path, json!({ "Name": "writer", "Rules": rules }).to_string()).status, 200);
}

#[test]
fn the_first_start_takes_registrations_and_maintenance_from_the_volume() {
    let (rpc, dir) = (own_address(), tempfile::tempdir().unwrap());
    let recorded = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/consul/data-1.16.4/.");
    assert!(Command::new("cp").arg("-r").arg(recorded).arg(dir.path()).status().unwrap().success());
    let flags = ["-server", "-bootstrap", "-hcl=service { name = \"filed\" }"];
    let mut agent = start(rpc, dir.path(), &flags);
    let consul = Consul::of(&agent).ready();
    eventually("the maintenance", || {
        let checks = consul.get("health/state/critical").text();
        ["_service_maintenance:resting", "_node_maintenance"].iter().all(|id| checks.contains(id)).then_some(())
    });
    assert_eq!(agent.log.count("\"px\" is lost"), 1);
    assert_eq!(consul.request("PUT", "agent/service/deregister/api-1", "").status, 200);
    agent.stop();
    let agent = start(rpc, dir.path(), &flags);
    let consul = Consul::of(&agent).ready();
    assert_eq!(["api-1", "resting"].map(|id| consul.get(&format!("agent/service/{id}")).status), [404, 200]);
}

#[test]
fn the_first_start_takes_the_token_for_dns_from_the_volume() {
    let (rpc, dir) = (own_address(), tempfile::tempdir().unwrap());
    fs::write(dir.path().join("acl-tokens.json"), r#"{"dns":"root"}"#).unwrap();
    for host in [1, 2] {
        let (mut agent, root) = start_with_policy(rpc, dir.path(), &["-hcl=acl { enable_token_persistence = true }"]);
        assert_eq!((register(&root, "web", host), register(&root.with_token(""), "web", 9)), (200, 403));
        until_dig(&agent, "web", Ok(vec![host]));
        agent.stop();
    }
}

#[test]
fn a_name_that_the_token_may_not_read_does_not_exist() {
    let dir = tempfile::tempdir().unwrap();
    let (agent, root) = start_with_policy(own_address(), dir.path(), &[]);
    let rules = "service \"web\" { policy = \"read\" } node_prefix \"\" { policy = \"read\" }";
    root.request("PUT", "acl/policy", json!({ "Name": "web", "Rules": rules }).to_string());
    let token = root.request("PUT", "acl/token", json!({ "Policies": [{ "Name": "web" }] }).to_string()).json();
    assert_eq!((register(&root, "db", 2), register(&root, "web", 1)), (200, 200));
    let set = |secret: &Value| {
        assert_eq!(root.request("PUT", "agent/token/default", json!({ "Token": secret }).to_string()).status, 200);
    };
    let blind = root.request("PUT", "acl/token", "{}").json();
    for withdrawal in [&json!("anonymous"), &blind["SecretID"]] {
        set(&token["SecretID"]);
        until_dig(&agent, "web", Ok(vec![1]));
        until_dig(&agent, "db", Err(3));
        set(withdrawal);
        until_dig(&agent, "web", Err(3));
    }
}

#[test]
fn the_reset_file_counts_in_consuls_directory_unless_it_is_left_from_consul() {
    let dir = tempfile::tempdir().unwrap();
    let (_agent, root) = start_with_policy(own_address(), dir.path(), &[]);
    let bootstrap = || root.with_token("").request("PUT", "acl/bootstrap", "");
    let (refusal, file) = (bootstrap().text(), dir.path().join("acl-bootstrap-reset"));
    let index: String = refusal.chars().filter(char::is_ascii_digit).collect();
    fs::write(&file, &index).unwrap();
    fs::File::open(&file).unwrap().set_modified(std::time::UNIX_EPOCH).unwrap();
    assert!(bootstrap().text().contains("write it again"));
    // A used file in the other place hides nothing.
    fs::write(dir.path().join("holdfast/acl-bootstrap-reset"), "1").unwrap();
    fs::write(&file, &index).unwrap();
    assert_eq!(bootstrap().status, 200);
    assert_ne!(bootstrap().status, 200);
}

#[test]
fn only_passing_keeps_an_instance_with_a_warning_out_of_dns() {
    let dir = tempfile::tempdir().unwrap();
    let agent = start(own_address(), dir.path(), &["-dev", "-hcl=dns_config { only_passing = true }"]);
    let consul = Consul::of(&agent).ready();
    for (host, status) in [(1, "warning"), (2, "passing")] {
        let (address, check) = (format!("192.0.2.{host}"), json!({ "TTL": "1h", "Status": status }));
        let body = json!({ "ID": status, "Name": "web", "Address": address, "Check": check });
        assert_eq!(consul.request("PUT", "agent/service/register", body.to_string()).status, 200);
    }
    eventually("both instances", || (consul.get("health/service/web").json().as_array()?.len() == 2).then_some(()));
    until_dig(&agent, "web", Ok(vec![2]));
}
