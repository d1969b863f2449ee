//! The states of instances and the IDs that their users gave, in the commands and the routes, with real agents.

use crate::consul::discovery::{PORTS, put};
use crate::rig::cli::Ran;
use crate::rig::consul::Consul;
use crate::rig::{Daemon, HttpClient, Setup, Value, eventually, json};

pub(super) fn run(at: &Daemon, line: &str) -> Ran {
    at.holdfast(&line.split(' ').collect::<Vec<_>>())
}

pub(super) fn agent(server: &Daemon, name: &str) -> Daemon {
    let (rpc, state) = (server.rpc, server.setup.folder().join(name));
    let node = format!("node.enabled = true\nnode.state_dir = {state:?}");
    Setup::new(&format!("role = 'relay'\nname = '{name}'\nrelay.servers = ['{rpc}']\n{node}\n{PORTS}")).start()
}

pub(super) fn register(agent: &Daemon, name: &str, id: &str, port: u16, status: &str) {
    let check = json!({ "TTL": "1h", "Status": status });
    let body = json!({ "Name": name, "ID": id, "Port": port, "Meta": { "v": "1" }, "Check": check });
    put(&Consul::of(agent), "service/register", body, 200);
}

/// Registers an instance of `db` on a node without an agent.
fn register_external(server: &Daemon, node: &str, id: &str) {
    let body = json!({ "Node": node, "Address": "192.0.2.9", "Service": { "Service": "db", "ID": id, "Port": 5432 } });
    assert!(Consul::of(server).done("PUT", "catalog/register", body.to_string()));
}

fn instances(server: &Daemon, name: &str) -> Vec<Value> {
    let all = HttpClient::dial(server.http).get(&format!("/v1/holdfast/service-instances?name={name}")).json();
    all.as_array().unwrap().clone()
}

/// Waits until the instances of a service are these, each as `NODE ID STATE`.
#[track_caller]
pub(super) fn await_instances(server: &Daemon, name: &str, expected: &[&str]) {
    let line = |one: &Value| ["NodeName", "GivenID", "State"].map(|field| one[field].as_str().unwrap()).join(" ");
    eventually(&format!("{expected:?}"), || {
        let mut lines: Vec<String> = instances(server, name).iter().map(line).collect();
        lines.sort();
        (lines == expected).then_some(())
    });
}

fn long_id(server: &Daemon, name: &str, node: &str) -> String {
    let on_node = instances(server, name).into_iter().find(|one| one["NodeName"] == node);
    on_node.unwrap()["ID"].as_str().unwrap().to_owned()
}

fn words(text: &str) -> String {
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

#[test]
fn status_names_the_services_that_are_down_and_a_warning_or_a_maintenance_is_no_failure() {
    let server = Daemon::start("");
    let (one, mut two) = (agent(&server, "one"), agent(&server, "two"));
    register(&one, "payments", "pay", 1, "critical");
    register(&two, "payments", "pay", 1, "critical");
    register(&one, "web", "web", 2, "warning");
    register(&one, "cart", "cart", 3, "passing");
    let consul = Consul::of(&one);
    put(&consul, "service/maintenance/cart?enable=true", Value::Null, 200);
    put(&consul, "check/warn/service:web?note=slow", Value::Null, 200);
    // The output of a check makes no maintenance.
    put(&consul, "check/fail/service:pay?note=in+maintenance", Value::Null, 200);
    await_instances(&server, "cart", &["one cart maintenance"]);
    await_instances(&server, "payments", &["one pay failing", "two pay failing"]);

    for at in [&server, &one] {
        let shown = words(&run(at, "status").ok());
        let expected = "Services 3: 1 available, 1 unavailable, 1 in maintenance or draining \
            Instances 4: 1 warning, 2 failing, 1 maintenance Degraded web: 1 of 1 instance with a warning \
            Services without a healthy instance Namespace Service Instances default payments 2 failing default cart 1 maintenance Name";
        assert!(shown.contains(expected), "{shown}");
    }
    for line in ["service list", "service info web", "node status one"] {
        eventually(line, || words(&run(&server, line).ok()).contains(":2 warning - slow").then_some(()));
    }
    let shown = words(&run(&server, "node status one").ok());
    assert!(shown.contains("Services Service ID Address") && shown.contains(" payments pay "), "{shown}");
    let shown = words(&run(&server, "service info cart").ok());
    let checks = shown.split_once(" Checks ").unwrap().1;
    assert!(checks.contains(" program maintenance ") && !checks.contains("critical"), "{shown}");
    let web = &run(&server, "service list --json web").json()[0]["warning_instances"][0];
    assert_eq!(
        [&web["status"], &web["state"], &web["given_id"], &web["meta"]["v"]],
        ["passing", "warning", "web", "1"]
    );
    assert_eq!(web["id"], long_id(&server, "web", "one"));
    let get = |path: &str| HttpClient::dial(one.http).get(&format!("/v1/holdfast/{path}")).json();
    assert_eq!((&get("services")[0]["Maintenance"], &get("services")[2]["Warning"]), (&json!(1), &json!(1)));
    assert_eq!(get("service-health?namespace=*")["WithoutHealthy"][0]["Failing"], 2);

    two.stop();
    await_instances(&server, "payments", &["one pay failing", "two pay node-down"]);
    let silent = get("silent-nodes");
    assert_eq!(
        (&silent[0]["Name"], &silent[0]["Silence"], &silent[1]),
        (&json!("two"), &json!("stopped"), &Value::Null)
    );
    assert_eq!(get("silent-nodes?prefix=x"), json!([]));
    assert_eq!(get("failing-node-checks"), json!([]));
    put(&consul, "maintenance?enable=true", Value::Null, 200);
    await_instances(&server, "web", &["one web maintenance"]);
    let failing = get("failing-node-checks");
    assert_eq!([&failing[0]["Name"], &failing[0]["Status"]], ["one", "maintenance"]);
    let all = run(&server, "status --json").json();
    let counts = json!({ "healthy": 0, "warning": 0, "failing": 0, "node_down": 1, "maintenance": 3, "draining": 0 });
    assert_eq!((&all["nodes_down"], &all["services"]["instances"]), (&json!(1), &counts));
    assert_eq!((&all["services"]["unavailable"], &all["services"]["partial"]), (&json!(1), &json!(false)));
}

#[test]
fn an_agent_takes_both_ids_and_refuses_the_long_id_of_another_node() {
    let server = Daemon::start("");
    let (one, two) = (agent(&server, "one"), agent(&server, "two"));
    [&one, &two].into_iter().for_each(|agent| register(agent, "web", "web", 80, "passing"));
    await_instances(&server, "web", &["one web passing", "two web passing"]);
    let (consul, id) = (Consul::of(&one), long_id(&server, "web", "one"));
    let shown = run(&server, "service info web").ok();
    assert!(words(&shown).contains("web one") && !shown.contains(&id), "{shown}");

    let refusal = put(&Consul::of(&two), &format!("service/deregister/{id}"), Value::Null, 400);
    assert!(refusal.contains("on another node"), "{refusal}");
    put(&consul, &format!("service/maintenance/{id}?enable=true"), Value::Null, 200);
    await_instances(&server, "web", &["one web maintenance", "two web passing"]);
    put(&consul, &format!("service/deregister/{id}"), Value::Null, 200);
    await_instances(&server, "web", &["two web passing"]);
    for unknown in [&id, "web", "other"] {
        put(&consul, &format!("service/deregister/{unknown}"), Value::Null, 404);
    }
    assert!(run(&server, "service delete web web").ok().contains("PUT /v1/agent/service/deregister/web"));
}

#[test]
fn a_maintenance_takes_the_id_of_one_instance() {
    let server = Daemon::start("");
    let one = agent(&server, "one");
    register(&one, "web", "blue", 80, "passing");
    register(&one, "web", "green", 81, "passing");
    let passing = ["one blue passing", "one green passing"];
    await_instances(&server, "web", &passing);
    run(&server, "service maintenance --id blue web one").ok();
    await_instances(&server, "web", &["one blue maintenance", "one green passing"]);
    run(&server, "service maintenance --disable blue one").ok();
    await_instances(&server, "web", &passing);
    assert!(run(&server, "service maintenance --id red web one").failed(1).contains("no instance \"red\""));

    register(&one, "web", "red", 80, "passing");
    await_instances(&server, "web", &[passing[0], passing[1], "one red passing"]);
    let refusal = run(&server, "service maintenance red one").failed(1);
    assert!(refusal.contains("nothing was changed") && refusal.contains("/maintenance/red?enable=true"), "{refusal}");
}

#[test]
fn a_deletion_takes_both_ids_and_never_chooses_among_nodes() {
    let server = Daemon::start(PORTS);
    let consul = Consul::of(&server).ready();
    ["a", "b", "c", "d", "e"].into_iter().for_each(|node| register_external(&server, node, "main"));
    let delete = |path: &str| HttpClient::dial(server.http).request("DELETE", &format!("/v1/service/{path}"), &[], b"");
    let deregister = |node: &str, id: &str| {
        consul.request("PUT", "catalog/deregister", json!({ "Node": node, "ServiceID": id }).to_string()).status
    };
    let of_c = long_id(&server, "db", "c");
    assert!(run(&server, "service delete db main").failed(1).contains("5 nodes have"));
    for line in ["--node f db main", &format!("--node a db {of_c}")] {
        assert!(run(&server, &format!("service delete {line}")).failed(1).contains("has no instance"), "{line}");
    }
    let paths = ["db/main", "db/main?node=f", "web/main", &format!("db/{of_c}?node=a")];
    assert_eq!(paths.map(|path| delete(path).status), [409, 500, 500, 500]);
    assert_eq!([deregister("a", &of_c), deregister("f", &of_c), deregister("a", "other")], [400, 400, 200]);
    assert_eq!(instances(&server, "db").len(), 5);

    assert!(!run(&server, "service delete --node a db main").ok().contains("agent"));
    assert_eq!([delete("db/main?node=b").status, deregister("c", &of_c)], [200, 200]);
    run(&server, &format!("service delete db {}", long_id(&server, "db", "d"))).ok();
    await_instances(&server, "db", &["e main passing"]);
    assert_eq!(delete("db/main").status, 200);
    await_instances(&server, "db", &[]);
}
