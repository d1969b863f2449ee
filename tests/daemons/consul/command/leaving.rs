//! Machines that join by a call, leave, or are removed after their death.

use super::membership::{Container, another, three};
use super::*;
use crate::rig::throughout;

const ACL: &str = "-hcl=acl { enabled = true default_policy = \"deny\" tokens { initial_management = \"root\" } }";
const STOP_LIMIT: Duration = Duration::from_secs(8);

impl Container {
    fn name(&self) -> String {
        format!("n{}", self.daemon.rpc.port())
    }

    fn end_with(&mut self, signal: Signal) {
        self.daemon.signal(signal);
        assert_eq!(self.daemon.exit_within(STOP_LIMIT).code(), Some(0));
    }
}

fn lone_server(flags: &[&str]) -> Container {
    Container::at(own_address(), &[&["-server", "-bootstrap"], flags].concat())
}

fn client_of(server: &Container, flags: &[&str]) -> Container {
    Container::at(own_address(), &[&[&*format!("-retry-join={}", server.daemon.rpc)], flags].concat())
}

#[track_caller]
fn call(consul: &Consul, method: &str, path: &str, wanted: u16) -> String {
    let response = consul.request(method, path, "");
    assert_eq!(response.status, wanted, "{path}: {}", response.text());
    response.text()
}

fn has_node(consul: &Consul, container: &Container) -> bool {
    consul.get("catalog/nodes").text().contains(&format!("\"{}\"", container.name()))
}

fn instances(consul: &Consul, query: &str) -> usize {
    consul.get(&format!("health/service/web{query}")).json().as_array().unwrap().len()
}

/// Gives a client an instance of `web` and the lock on `lock`.
fn put_to_work(consul: &Consul) {
    let web = json!({ "Name": "web", "Port": 80, "Address": "10.0.0.7" }).to_string();
    assert_eq!(consul.request("PUT", "agent/service/register", web).status, 200);
    eventually("the instance", || (instances(consul, "?passing") > 0).then_some(()));
    assert!(consul.put(&format!("lock?acquire={}", consul.session(r#"{"LockDelay": "0s"}"#)), ""));
}

fn is_locked(consul: &Consul) -> bool {
    consul.entry("lock").get("Session").is_some()
}

#[test]
fn a_client_that_is_stopped_has_left_when_it_ends_unless_its_settings_say_otherwise() {
    let server = lone_server(&[]);
    let consul = server.consul().ready();
    let mut client = client_of(&server, &[]);
    for signal in [Signal::TERM, Signal::INT] {
        put_to_work(&client.consul().ready());
        client.end_with(signal);
        assert_eq!((has_node(&consul, &client), instances(&consul, "")), (false, 0));
        eventually("the end of the session", || (!is_locked(&consul)).then_some(()));
        client.start_again();
    }
    eventually("the stored instance", || (instances(&consul, "?passing") == 1).then_some(()));

    server.holdfast(&["node", "drain", "--enable", &client.name()]).ok();
    client.end_with(Signal::TERM);
    assert!(has_node(&consul, &client), "a drain outlasts a restart");

    for (setting, signal) in [("leave_on_terminate=false", Signal::TERM), ("skip_leave_on_interrupt=true", Signal::INT)]
    {
        let mut client = client_of(&server, &["-hcl", setting]);
        client.daemon.log.until("node registered");
        client.end_with(signal);
        assert!(has_node(&consul, &client), "{setting}");
    }
}

#[test]
fn a_machine_that_shuts_down_unlists_its_instances_and_keeps_its_node_and_sessions() {
    let times = ["heartbeat.min_ttl=1s", "heartbeat.grace=1s"].map(|key| format!("--set={key}"));
    let server = lone_server(&[&times[0], &times[1]]);
    let (consul, client) = (server.consul().ready(), client_of(&server, &[]));
    put_to_work(&client.consul().ready());
    client.daemon.signal(Signal::POWER);
    eventually("no instance", || (instances(&consul, "?passing") == 0).then_some(()));
    throughout(Duration::from_secs(4), || assert_eq!((is_locked(&consul), instances(&consul, "?passing")), (true, 0)));
    assert_eq!(instances(&consul, ""), 1);
}

#[test]
fn servers_give_up_their_votes_down_to_the_last_and_return_with_their_keys() {
    let ([mut first, mut second, mut third], _) = three();
    first.until_voters(&[&first, &second, &third]);
    // A server does not leave by default.
    third.end_with(Signal::TERM);
    assert_eq!(first.consul().ready().get("status/peers").json().as_array().unwrap().len(), 3);
    third.flags.push("-hcl=leave_on_terminate=true".to_owned());
    third.start_again();
    third.consul().ready();
    second.holdfast(&["operator", "raft", "transfer-leadership", &first.daemon.rpc.to_string()]).ok();
    until("three live servers", || {
        let members = first.consul().get("agent/members").text();
        require(members.matches("\"Status\":1").count() == 3, members)
    });

    call(&first.consul(), "PUT", "agent/leave", 200);
    assert_eq!(second.consul().get("status/peers").json().as_array().unwrap().len(), 2);
    assert!(!has_node(&second.consul(), &first));
    assert_eq!(first.daemon.exit_within(STOP_LIMIT).code(), Some(0));
    third.end_with(Signal::TERM);
    assert!(second.consul().put("b", "written alone"));
    call(&second.consul(), "PUT", "agent/leave", 200);
    assert_eq!(second.daemon.exit_within(STOP_LIMIT).code(), Some(0));

    [&mut first, &mut third].into_iter().for_each(Container::start_again);
    throughout(Duration::from_secs(2), || assert!(!first.consul().get("status/leader").text().contains("127.")));
    second.start_again();
    assert_eq!(first.consul().ready().get("kv/b?raw").text(), "written alone");
    first.until_voters(&[&first, &second, &third]);
}

#[test]
fn a_server_whose_removal_could_not_commit_stops_in_time_and_keeps_its_vote() {
    let ([mut first, second, third], _) = three();
    first.until_voters(&[&first, &second, &third]);
    second.holdfast(&["operator", "raft", "transfer-leadership", &first.daemon.rpc.to_string()]).ok();
    third.daemon.signal(Signal::STOP);
    eventually("the failure", || first.holdfast(&["server", "members"]).out.contains("failed").then_some(()));
    // The next leader must not count on the frozen server either.
    assert!(call(&first.consul(), "PUT", "agent/leave", 500).contains("keeps its vote"));
    assert_eq!(first.daemon.exit_within(STOP_LIMIT).code(), Some(0));
    first.start_again();
    assert_eq!(first.consul().ready().get("kv/a?raw").text(), "kept");
}

#[test]
fn a_client_leaves_although_the_leader_has_just_died() {
    let ([mut first, second, third], _) = three();
    let mut client = client_of(&second, &[]);
    client.daemon.log.until("node registered");
    first.until_voters(&[&first, &second, &third]);
    second.holdfast(&["operator", "raft", "transfer-leadership", &first.daemon.rpc.to_string()]).ok();
    assert!(client.consul().put("b", ""));
    first.daemon.kill();
    client.end_with(Signal::TERM);
    assert!(!has_node(&second.consul().ready(), &client));
}

#[test]
fn dead_machines_are_removed_and_running_ones_stay() {
    let ([first, second, mut third], flags) = three();
    let (consul, mut fourth) = (first.consul(), another(own_address(), &flags));
    let (mut dead, mut killed, live) = (client_of(&first, &[]), client_of(&first, &[]), client_of(&first, &[]));
    put_to_work(&dead.consul().ready());
    [&killed, &live].into_iter().for_each(|client| drop(client.daemon.log.until("node registered")));
    first.until_voters(&[&first, &second, &third, &fourth]);
    let deregister = |body: serde_json::Value| consul.request("PUT", "catalog/deregister", body.to_string()).status;
    assert_eq!(deregister(json!({ "Node": dead.name() })), 400);
    assert!(call(&consul, "PUT", &format!("agent/force-leave/{}", second.name()), 409).contains("stop it first"));

    dead.daemon.kill();
    killed.daemon.kill();
    for client in [&killed, &live] {
        call(&consul, "PUT", &format!("agent/force-leave/{}?prune", client.name()), 200);
    }
    eventually("the removal of the killed node", || (!has_node(&consul, &killed)).then_some(()));
    eventually("the silence", || (instances(&consul, "?passing") == 0).then_some(()));
    assert_eq!(deregister(json!({ "Node": dead.name(), "ServiceID": "web" })), 200);
    assert_eq!((instances(&consul, ""), has_node(&consul, &dead)), (0, true));
    assert_eq!(deregister(json!({ "Node": dead.name() })), 200);
    assert!(!has_node(&consul, &dead) && has_node(&consul, &live));
    assert_eq!(live.daemon.log.count("node registered"), 1);
    call(&consul, "PUT", &format!("agent/force-leave/{}", dead.name()), 404);

    fourth.daemon.kill();
    let path = format!("agent/force-leave/{}", fourth.name());
    eventually("the server's removal", || (consul.request("PUT", &path, "").status == 200).then_some(()));
    eventually("the removal of its node", || (!has_node(&consul, &fourth)).then_some(()));
    third.daemon.kill();
    call(&consul, "DELETE", "operator/raft/peer", 400);
    let by_address = |server: &Container| format!("operator/raft/peer?address={}", server.daemon.rpc);
    eventually("the peer's removal", || {
        (consul.request("DELETE", &by_address(&third), "").status == 200).then_some(())
    });
    assert!(call(&consul, "DELETE", &by_address(&second), 409).contains("give its ID"));
    first.until_voters(&[&first, &second]);
}

#[test]
fn with_acls_no_stored_token_removes_a_machine() {
    let lent = "-hcl=acl { tokens { default = \"root\" } }";
    let server = lone_server(&[ACL, lent]);
    let (consul, mut client) = (server.consul().ready(), client_of(&server, &[ACL, lent]));
    let root = consul.with_token("root");
    let token_with = |name: &str, rules: &str| {
        assert_eq!(root.request("PUT", "acl/policy", json!({ "Name": name, "Rules": rules }).to_string()).status, 200);
        let token = root.request("PUT", "acl/token", json!({ "Policies": [{ "Name": name }] }).to_string()).json();
        token["SecretID"].as_str().unwrap().to_owned()
    };
    let operator = token_with("operator", "operator = \"write\"");
    let of_agents = token_with("agents", "agent_prefix \"\" { policy = \"write\" }");
    let force_leave = |container: &Container| format!("agent/force-leave/{}", container.name());
    let (join, peer) =
        (format!("agent/join/{}", server.daemon.rpc), format!("operator/raft/peer?address={}", server.daemon.rpc));

    put_to_work(&client.consul().ready());
    for token in ["", "anonymous", &operator] {
        ["agent/leave", &join]
            .into_iter()
            .for_each(|path| drop(call(&client.consul().with_token(token), "PUT", path, 403)));
    }
    for token in ["", &operator, &of_agents] {
        call(&consul.with_token(token), "DELETE", &peer, 403);
        call(&consul.with_token(token), "PUT", &force_leave(&server), 403);
    }
    client.daemon.kill();
    eventually("the silence", || (instances(&consul, "?passing") == 0).then_some(()));
    let removal = json!({ "Node": client.name(), "ServiceID": "web" }).to_string();
    assert_eq!([&consul, &root].map(|it| it.request("PUT", "catalog/deregister", &removal).status), [403, 200]);
    for (token, status) in [("", 403), (&of_agents, 403), (&operator, 200)] {
        call(&consul.with_token(token), "PUT", &force_leave(&client), status);
    }

    let mut waiting = Container::at(own_address(), &[ACL, "-hcl=acl { tokens { agent_master = \"rescue\" } }"]);
    assert!(call(&waiting.consul().with_token("root"), "PUT", &join, 403).contains("agent_recovery"));
    let rescuer = waiting.consul().with_token("rescue");
    assert_eq!(rescuer.request("PUT", "agent/token/agent_recovery", r#"{"Token":"second"}"#).status, 200);
    call(&rescuer, "PUT", &join, 403);
    call(&rescuer.with_token("second"), "PUT", &join, 200);
    waiting.daemon.log.until("node registered");
    call(&waiting.consul().with_token(&of_agents), "PUT", "agent/leave", 200);
    assert_eq!(waiting.daemon.exit_within(STOP_LIMIT).code(), Some(0));
    assert!(!has_node(&consul, &client) && !has_node(&consul, &waiting));
}

#[test]
fn clients_and_servers_without_a_join_list_wait_for_the_call() {
    let join =
        |from: &Container, to: SocketAddr, status| call(&from.consul(), "PUT", &format!("agent/join/{to}"), status);
    let servers = [(); 3].map(|()| Container::at(own_address(), &["-server", "-bootstrap-expect=3"]));
    let (other, elsewhere) = (lone_server(&[]), lone_server(&["-datacenter=dc2"]));
    let mut client = Container::at(own_address(), &[]);
    [&other, &elsewhere].into_iter().for_each(|server| drop(server.consul().ready()));
    servers.iter().for_each(|server| drop(server.consul()));
    assert_eq!(client.consul().get("agent/members").json()[0]["Name"], client.name());
    assert!(join(&client, own_address(), 500).contains("no server answers"));
    assert!(join(&client, elsewhere.daemon.rpc, 500).contains("datacenter"));
    call(&client.consul(), "PUT", "agent/join/a:b", 400);

    for from in [&servers[1], &servers[2], &client] {
        join(from, servers[0].daemon.rpc, 200);
    }
    assert!(client.consul().ready().put("a", "kept"));
    assert_eq!(client.consul().get("status/peers").json().as_array().unwrap().len(), 3);
    for from in [&client, &servers[1]] {
        assert!(join(from, other.daemon.rpc, 500).contains("another cluster"));
    }
    let late = Container::at(own_address(), &["-server"]);
    drop(late.consul());
    join(&servers[2], late.daemon.rpc, 200);
    assert_eq!(late.consul().ready().get("kv/a?raw").text(), "kept");

    client.daemon.log.until("node registered");
    client.end_with(Signal::TERM);
    client.start_again();
    assert_eq!(client.consul().ready().get("kv/a?raw").text(), "kept");

    drop((servers, late));
    client.daemon.kill();
    client.start_again();
    join(&client, other.daemon.rpc, 200);
    assert_eq!(client.consul().ready().get("kv/a").status, 404);

    call(&client.consul(), "PUT", "agent/leave", 200);
    client.daemon.exit_within(STOP_LIMIT);
    client.start_again();
    assert_eq!(client.consul().get("agent/members").json().as_array().unwrap().len(), 1);
    assert_eq!(client.consul().get("kv/a").status, 500);
}
