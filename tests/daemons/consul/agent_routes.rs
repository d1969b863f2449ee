//! Consul's routes under `agent`: several checks, the node's checks, maintenance, the optional fields and refusals.

use std::fs;

use crate::consul::discovery::{NXDOMAIN, PORTS, put, register};
use crate::rig::consul::Consul;
use crate::rig::dns::{dig, until_dig};
use crate::rig::{Daemon, HttpClient, Setup, Value, eventually, json, own_address};
use crate::services::agent::start_agent;

fn check_ids(consul: &Consul) -> Vec<String> {
    consul.get("agent/checks").json().as_object().unwrap().keys().cloned().collect()
}

fn health(consul: &Consul, path: &str) -> (u16, String) {
    let response = consul.get(&format!("agent/health/service/{path}?format=text"));
    (response.status, response.text())
}

#[test]
fn checks_are_added_replaced_and_removed_by_their_ids_and_the_worst_decides() {
    let server = Daemon::start("");
    let agent = start_agent(&server, PORTS);
    let consul = Consul::of(&agent);
    let passing = json!({ "TTL": "1h", "Status": "passing", "Notes": "ask the team" });
    register(&consul, ("web", 1), json!({ "Checks": [passing, passing] }), 200);
    assert_eq!((dig(&agent, "web"), health(&consul, "name/web")), (Ok(vec![1]), (200, "passing".into())));
    put(&consul, "check/warn/service:i/1:2", Value::Null, 200);
    assert_eq!(health(&consul, "id/i/1"), (429, "warning".into()));
    put(&consul, "check/register", json!({ "Name": "third", "ServiceID": "i/1", "TTL": "1h" }), 200);
    assert_eq!((dig(&agent, "web"), health(&consul, "name/web").0), (NXDOMAIN, 503));

    let agent = agent.killed_and_again();
    let consul = Consul::of(&agent);
    register(&consul, ("web", 1), json!({ "Checks": [passing, passing] }), 200);
    assert_eq!(check_ids(&consul), ["service:i/1:1", "service:i/1:2", "third"]);
    let second = &consul.get("agent/checks").json()["service:i/1:2"];
    assert_eq!([&second["Status"], &second["Notes"]], ["warning", "ask the team"]);
    put(&consul, "check/deregister/third", Value::Null, 200);
    until_dig(&agent, "web", Ok(vec![1]));
    let replacement = json!({ "ID": "i/1", "Name": "web", "Check": passing });
    put(&consul, "service/register?replace-existing-checks", replacement, 200);
    assert_eq!(check_ids(&consul), ["service:i/1"]);
    assert_eq!([health(&consul, "name/db").0, consul.get("agent/service/i/2").status], [404, 404]);
}

#[test]
fn the_optional_fields_come_back_as_they_were_given_and_others_are_refused_by_name() {
    let server = Daemon::start("");
    let agent = start_agent(&server, PORTS);
    let consul = Consul::of(&agent);
    let tags: Vec<_> = (0..80).map(|nth| format!("e-{nth:0>100}")).collect();
    let mut given = json!({
        "ID": "m", "Tags": tags, "Meta": { "k": "v" }, "Port": 0, "Address": "localhost", "EnableTagOverride": true,
        "Weights": { "Passing": 5, "Warning": 0 },
        "TaggedAddresses": { "grpc": { "Address": "grpc://localhost:9000", "Port": 9000 } },
        "Name": "go.micro server_",
    });
    put(&consul, "service/register", given.clone(), 200);
    given["Service"] = given.as_object_mut().unwrap().remove("Name").unwrap();
    given["Datacenter"] = "dc1".into();
    assert_eq!(consul.get("agent/services").json()["m"], given);
    assert_eq!(consul.get("catalog/service/go.micro%20server_").json()[0]["ServiceTags"], json!(tags));

    let probe = |kind: &str, target: Value| json!({ "Check": { kind: target, "Interval": "1s" } });
    for (body, text) in [
        (json!({ "Connect": { "SidecarService": {} } }), "Connect: the service mesh"),
        (json!({ "Namespace": "shop" }), "namespaces"),
        (json!({ "Weights": { "Warning": 1 } }), "Passing must be at least 1"),
        (json!({ "Checks": [{ "TTL": "1s" }, { "TTL": "soon" }] }), "check 2: TTL is an invalid duration"),
        (json!({ "Ports": [{ "Name": "a", "Port": 1 }] }), "Ports: exactly one must be the default"),
        (json!({ "Check": { "CheckID": "serfHealth", "TTL": "1s" } }), "belongs to the agent"),
        (probe("Args", json!(["/bin/true"])), "commands are never accepted over HTTP"),
        (probe("UDP", json!("127.0.0.1:1")), "UDP checks"),
        (probe("H2PING", json!("127.0.0.1:1")), "HTTP/2 ping"),
        (probe("DockerContainerID", json!("a")), "Docker"),
        (probe("GRPC", json!("/service")), "GRPC: "),
    ] {
        let error = register(&consul, ("web", 1), body, 400);
        assert!(error.contains(text), "{error}");
    }
    let unused = json!({ "Connect": { "Native": false }, "Proxy": { "Expose": {} }, "Namespace": "default" });
    register(&consul, ("web", 1), unused, 200);
}

#[test]
fn a_body_with_too_many_checks_or_values_is_refused_but_a_text_may_have_any_commas() {
    let server = Daemon::start("");
    let agent = start_agent(&server, PORTS);
    let consul = Consul::of(&agent);
    let error = register(&consul, ("web", 1), json!({ "Checks": vec![json!({ "TTL": "1h" }); 30_000] }), 400);
    assert!(error.contains("Checks: a node has at most 8192"), "{error}");
    register(&consul, ("web", 1), json!({ "Check": { "CheckID": "c", "TTL": "1h" } }), 200);
    let error = put(&consul, "check/update/c", json!({ "Status": "passing", "Output": vec![0; 200_000] }), 413);
    assert!(error.contains("100000 values"), "{error}");
    put(&consul, "check/update/c", json!({ "Status": "passing", "Output": "\",".repeat(300_000) }), 200);
}

#[test]
fn odd_spellings_get_the_answers_of_consul() {
    let server = Daemon::start("");
    let agent = start_agent(&server, PORTS);
    let consul = Consul::of(&agent);
    let checks = ["critical", "passing"].map(|status| json!({ "CheckID": "same", "TTL": "1h", "Status": status }));
    register(&consul, ("web", 1), json!({ "Checks": checks }), 200);
    assert_eq!(check_ids(&consul), ["same"]);
    until_dig(&agent, "web", Ok(vec![1]));
    assert_eq!(["1", "-1"].map(|index| consul.get(&format!("agent/service/i/1?index={index}")).status), [200, 400]);
    let is_empty = |state: &str| consul.get(&format!("health/state/{state}")).json() == json!([]);
    assert_eq!(["any", "PASSING", "ANY"].map(is_empty), [false, false, true]);
    for path in ["agent/service//deregister/i/1", "agent//service/deregister/i/1"] {
        let response = consul.request("PUT", path, "");
        assert_eq!((response.status, response.header("location")), (307, Some("/v1/agent/service/deregister/i/1")));
    }
    assert_eq!(check_ids(&consul), ["same"]);
}

#[test]
fn the_checks_and_the_maintenance_of_the_node_unlist_all_instances_across_a_restart() {
    let server = Daemon::start("");
    let lines = format!("{PORTS}node.service = [{{ name = 'ssh', address = '192.0.2.9', port = 22 }}]");
    let mut agent = start_agent(&server, &lines);
    for (begin, id) in [("check/register", "disk"), ("maintenance?enable=true&reason=moving", "_node_maintenance")] {
        until_dig(&agent, "ssh", Ok(vec![9]));
        put(&Consul::of(&agent), begin, json!({ "Name": "disk", "TTL": "1h" }), 200);
        assert_eq!(dig(&agent, "ssh"), NXDOMAIN);
        agent = agent.killed_and_again();
        let consul = Consul::of(&agent);
        assert_eq!(check_ids(&consul), [id]);
        assert_eq!(health(&consul, "name/ssh").0, 503);
        put(&consul, &format!("check/deregister/{id}"), Value::Null, 200);
    }
    until_dig(&agent, "ssh", Ok(vec![9]));
}

#[test]
fn a_program_maintains_a_configured_service_but_needs_more_for_the_node() {
    let server = Daemon::start("acl.enabled = true");
    let acl = |path: &str, token: &str, body: Value| {
        let (path, header) = (format!("/v1/acl/{path}"), format!("X-Nomad-Token: {token}"));
        HttpClient::dial(server.http).request("PUT", &path, &[&header], body.to_string().as_bytes()).json_or_null()
    };
    let secret = |token: Value| token["SecretID"].as_str().unwrap().to_owned();
    let root = secret(acl("bootstrap", "", json!({})));
    let service = |name: &str| format!("namespace \"default\" {{\n service {name:?} {{ policy = \"write\" }}\n}}");
    let policies = [service("*"), service("ssh"), service("db"), "node { policy = \"write\" }".to_owned()];
    let [own, ssh, db, node] = [0, 1, 2, 3].map(|nth| {
        let name = format!("p{nth}");
        acl(&format!("policy/{name}"), &root, json!({ "Name": name, "Rules": policies[nth] }));
        secret(acl("token", &root, json!({ "Type": "client", "Policies": [name] })))
    });
    let [own_file, root_file] = ["own", "root"].map(|name| server.setup.folder().join(name));
    fs::write(&own_file, &own).and_then(|()| fs::write(&root_file, &root)).unwrap();
    let files =
        format!("relay.token_file = {root_file:?}\nnode.token_file = {own_file:?}\ndns.token_file = {own_file:?}");
    let configured = "node.service = [{ name = 'ssh', address = '192.0.2.9', port = 22 }]";
    let agent = start_agent(&server, &format!("{PORTS}{files}\n{configured}"));
    let with = |token: &str| Consul::of(&agent).with_token(token);
    until_dig(&agent, "ssh", Ok(vec![9]));
    let id = with(&ssh).get("agent/services").json().as_object().unwrap().keys().next().unwrap().clone();
    let maintain = |token: &str, is_on: bool, status| {
        put(&with(token), &format!("service/maintenance/{id}?enable={is_on}"), Value::Null, status)
    };
    let order = |switch| server.holdfast_as(&root, &["service", "maintenance", switch, "ssh", "n1"]);

    let borrowed = json!({ "Check": { "CheckID": format!("service:{id}"), "TTL": "1h" } });
    assert!(register(&with(&db), ("db", 1), borrowed, 400).contains("configuration"));
    let rds = json!({ "Node": "rds", "Address": "192.0.2.8", "Service": { "Service": "far" } });
    assert!(with(&root).done("PUT", "catalog/register", rds.to_string()));
    let alias = json!({ "Name": "far", "AliasNode": "rds", "AliasService": "far" });
    put(&with(&root), "check/register", alias, 200);
    put(&with(&node), "maintenance?enable=false", Value::Null, 200);
    until_dig(&agent, "ssh", Ok(vec![9]));
    let keys = "namespace \"default\" {\n keys {\n path \"*\" { capabilities = [\"write\"] }\n }\n}";
    acl("policy/keys", &root, json!({ "Name": "keys", "Rules": keys }));
    let writer = secret(acl("token", &root, json!({ "Type": "client", "Policies": ["keys"] })));
    let create = |token: &str| with(token).request("PUT", "session/create", r#"{"Checks": ["far"], "TTL": "1h"}"#);
    assert_eq!((create(&root).status, create(&writer).text().trim()), (200, "Missing check 'far' registration"));
    put(&with(&node), "check/deregister/far", Value::Null, 200);

    maintain(&db, true, 403);
    maintain(&ssh, true, 200);
    assert_eq!(dig(&agent, "ssh"), NXDOMAIN);
    order("--enable").ok();
    assert!(maintain(&ssh, false, 409).contains("an operator's maintenance continues"));
    maintain(&ssh, true, 200);
    assert!(order("--disable").failed(1).contains("its program's maintenance"));
    assert_eq!(dig(&agent, "ssh"), NXDOMAIN);
    maintain(&ssh, false, 200);
    assert_eq!(dig(&agent, "ssh"), Ok(vec![9]));

    for (token, status) in [(&*own, 200), (&node, 200), (&ssh, 403), ("", 403)] {
        put(&with(token), "check/register", json!({ "Name": "disk", "TTL": "1h" }), status);
        put(&with(token), "check/pass/disk", Value::Null, status);
        put(&with(token), "maintenance?enable=false", Value::Null, status);
    }
    put(&with(&ssh), "check/deregister/disk", Value::Null, 403);
    register(&with(&ssh), ("ssh", 2), json!({ "Check": { "CheckID": "disk", "TTL": "1h" } }), 403);
    assert_eq!([check_ids(&with(&own)).len(), check_ids(&with(&ssh)).len()], [1, 0]);

    let delete = |secret: &str| {
        let get = HttpClient::dial(server.http).request(
            "GET",
            "/v1/acl/token/self",
            &[&format!("X-Nomad-Token: {secret}")],
            b"",
        );
        let path = format!("/v1/acl/token/{}", get.json()["AccessorID"].as_str().unwrap());
        assert_eq!(
            HttpClient::dial(server.http).request("DELETE", &path, &[&format!("X-Nomad-Token: {root}")], b"").status,
            200
        );
    };
    let named = json!({ "Check": { "CheckID": "up", "TTL": "1h", "Status": "passing" } });
    register(&with(&db), ("db", 1), named.clone(), 200);
    assert!(register(&with(&ssh), ("ssh", 2), named, 403).contains("this CheckID"));
    put(&with(&node), "check/register", json!({ "Name": "up", "TTL": "1h" }), 403);
    register(&with(&ssh), ("ssh", 2), json!({ "Check": { "AliasService": "i/1" } }), 200);
    let checks = || with(&ssh).get("agent/checks").json().to_string();
    eventually("the alias is denied", || checks().contains("may not read").then_some(()));
    register(&with(&own), ("ssh", 2), json!({ "Check": { "AliasService": "i/1" } }), 200);
    eventually("the alias follows", || (health(&with(&root), "id/i/2").0 == 200).then_some(()));
    delete(&db);
    put(&with(&node), "check/warn/disk", Value::Null, 200);
    for path in ["id/i/1", "id/i/2"] {
        eventually("a refused instance and its alias fail", || (health(&with(&root), path).0 == 503).then_some(()));
    }
    delete(&own);
    put(&with(&own), "maintenance?enable=true", Value::Null, 403);
    put(&with(&node), "check/pass/disk", Value::Null, 200);
    let path = format!("id/{id}");
    eventually("a refused configured instance fails", || (health(&with(&root), &path).0 == 503).then_some(()));
}

#[test]
fn a_check_moves_to_the_last_owner_that_registers_its_id_and_keeps_its_status() {
    let server = Daemon::start("");
    let agent = start_agent(&server, PORTS);
    let consul = Consul::of(&agent);
    let check = json!({ "CheckID": "up", "Name": "up", "TTL": "1h" });
    let shown = || {
        let all = consul.get("health/node/n1").json();
        let rows = all.as_array().unwrap().iter().filter(|row| row["CheckID"] == "up");
        json!(rows.map(|row| [&row["ServiceID"], &row["Status"]]).collect::<Vec<_>>())
    };
    register(&consul, ("web", 1), json!({ "Check": check }), 200);
    put(&consul, "check/warn/up", Value::Null, 200);
    put(&consul, "check/register", check.clone(), 200);
    assert_eq!(shown(), json!([["", "warning"]]));
    register(&consul, ("db", 2), json!({ "Check": check }), 200);
    assert_eq!(shown(), json!([["i/2", "warning"]]));
    agent.log.until("a check has moved to another owner");
    let unnamed = json!({ "TTL": "1h" });
    put(&consul, "service/register", json!({ "Name": "api", "Checks": [unnamed, unnamed] }), 200);
    assert!(put(&consul, "service/register", json!({ "Name": "api:1", "Check": unnamed }), 400).contains("default ID"));
}

#[test]
fn the_agents_health_counts_a_drain_and_a_maintenance_keeps_its_first_reason() {
    let server = Daemon::start("");
    let agent = start_agent(&server, PORTS);
    let consul = Consul::of(&agent);
    register(&consul, ("web", 1), json!({ "Check": { "TTL": "1h", "Status": "passing" } }), 200);
    server.holdfast(&["node", "drain", "n1"]).ok();
    assert_eq!(health(&consul, "name/web"), (503, "critical".into()));
    assert_eq!(consul.get("agent/checks").json()["service:i/1"]["Status"], "passing");
    server.holdfast(&["node", "eligibility", "--enable", "n1"]).ok();
    assert_eq!(health(&consul, "name/web").0, 200);

    for query in ["", "&reason=later"] {
        put(&consul, &format!("service/maintenance/i/1?enable=true{query}"), Value::Null, 200);
        let notes = consul.get("agent/checks").json()["_service_maintenance:i/1"]["Notes"].to_string();
        assert!(notes.contains("no reason was provided"), "{notes}");
    }
    let twice = [json!({ "CheckID": "a", "TTL": "1h" }), json!({ "CheckID": "a", "TTL": "1h", "Status": "passing" })];
    let replacement = json!({ "ID": "i/1", "Name": "web", "Checks": twice });
    put(&consul, "service/register?replace-existing-checks", replacement, 200);
    assert_eq!((check_ids(&consul), health(&consul, "name/web").0), (vec!["a".to_owned()], 200));
    let [by_name, by_id] = ["name", "id"].map(|kind| consul.get(&format!("agent/health/service/{kind}/db")));
    assert_eq!((by_name.status, by_name.json()), (404, json!([])));
    assert_eq!((by_id.status, &by_id.json()["AggregatedStatus"]), (404, &json!("critical")));
}

#[test]
fn an_alias_follows_an_instance_on_another_node_across_a_restart() {
    let server = Daemon::start("");
    let agent = start_agent(&server, PORTS);
    let set = |agent: &Daemon, status: &str| {
        let check = json!({ "Name": "up", "ServiceID": "db", "Status": status });
        let body = json!({ "Node": "rds", "Address": "192.0.2.9", "Service": { "Service": "db" }, "Check": check });
        assert!(Consul::of(agent).done("PUT", "catalog/register", body.to_string()));
    };
    let until = |agent: &Daemon, status| {
        eventually("the alias follows", || (health(&Consul::of(agent), "name/web").0 == status).then_some(()));
    };
    register(&Consul::of(&agent), ("web", 1), json!({ "Check": { "AliasNode": "RDS", "AliasService": "db" } }), 200);
    assert_eq!(dig(&agent, "web"), NXDOMAIN);
    set(&agent, "passing");
    until_dig(&agent, "web", Ok(vec![1]));
    let agent = agent.killed_and_again();
    set(&agent, "warning");
    until(&agent, 429);
    let output = Consul::of(&agent).get("agent/health/service/name/web").json()[0]["Checks"][0]["Output"].clone();
    assert_eq!(output, "the alias follows the check \"up\", whose status is warning");
    let removal = json!({ "Node": "rds", "ServiceID": "db" });
    assert!(Consul::of(&agent).done("PUT", "catalog/deregister", removal.to_string()));
    until_dig(&agent, "web", NXDOMAIN);
}

#[test]
fn a_registration_at_a_boot_without_servers_is_published_when_they_return() {
    let setup = Setup::new("").rpc(&own_address().to_string());
    let mut server = setup.clone().start();
    let mut agent = start_agent(&server, PORTS);
    let file = server.setup.folder().join("state/permissions.json");
    eventually("the agent stores its permissions", || file.exists().then_some(()));
    agent.kill();
    server.kill();
    let agent = agent.setup.clone().spawn();
    let consul = Consul::of(&agent);
    register(&consul, ("web", 1), json!({}), 200);
    assert_eq!(consul.get("agent/services").json()["i/1"]["Service"], "web");
    let _server = setup.start();
    until_dig(&agent, "web", Ok(vec![1]));
}

#[test]
fn the_default_ids_of_checks_stay_whole_for_the_longest_instance_id() {
    let server = Daemon::start("");
    let agent = start_agent(&server, PORTS);
    let (consul, id, check) = (Consul::of(&agent), "x".repeat(256), json!({ "TTL": "1h" }));
    put(&consul, "service/register", json!({ "Name": "web", "ID": id, "Checks": [check, check] }), 200);
    put(&consul, &format!("check/pass/service:{id}:2"), Value::Null, 200);
    for (nth, status) in [(1, "critical"), (2, "passing")] {
        let id = format!("service:{id}:{nth}");
        assert_eq!(consul.get("agent/checks").json()[&id]["Status"], status);
        eventually("the check in the catalog", || {
            let all = consul.get("health/checks/web").json();
            all.as_array()?.iter().any(|row| row["CheckID"] == id && row["Status"] == status).then_some(())
        });
    }
}

#[test]
fn no_token_takes_a_check_id_from_a_service_that_it_may_not_change() {
    let server = Daemon::start("acl.enabled = true");
    let acl = |path: &str, token: &str, body: Value| {
        let (path, header) = (format!("/v1/acl/{path}"), format!("X-Nomad-Token: {token}"));
        let reply = HttpClient::dial(server.http).request("PUT", &path, &[&header], body.to_string().as_bytes());
        reply.json_or_null()["SecretID"].as_str().unwrap_or_default().to_owned()
    };
    let (root, file) = (acl("bootstrap", "", json!({})), server.setup.folder().join("root"));
    fs::write(&file, &root).unwrap();
    let agent = start_agent(&server, &format!("{PORTS}relay.token_file = {file:?}\nnode.token_file = {file:?}"));
    let [web, db] = ["web", "db"].map(|name| {
        let rules = format!("namespace \"default\" {{\n service {name:?} {{ policy = \"write\" }}\n}}");
        acl(&format!("policy/{name}"), &root, json!({ "Name": name, "Rules": rules }));
        Consul::of(&agent).with_token(&acl("token", &root, json!({ "Type": "client", "Policies": [name] })))
    });
    let checks = ["service:web-1", "service:db"].map(|id| json!({ "CheckID": id, "TTL": "1h", "Status": "passing" }));
    let occupant = json!({ "Name": "db", "ID": "db-1", "Checks": checks });
    let unnamed = |id: &str| json!({ "Name": "web", "ID": id, "Check": { "TTL": "1h" } });
    put(&db, "service/register", occupant, 200);
    // A session that names one of these checks would otherwise depend on the new owner.
    for id in ["web-1", "db"] {
        assert!(put(&web, "service/register", unnamed(id), 403).contains("this CheckID"));
    }
    assert_eq!(check_ids(&db), ["service:db", "service:web-1"]);
    put(&db, "check/deregister/service:web-1", Value::Null, 200);
    put(&web, "service/register", unnamed("web-1"), 200);
    assert_eq!(check_ids(&db), ["service:db"]);
}
