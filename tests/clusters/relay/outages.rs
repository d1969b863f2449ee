//! An agent and its clients while servers are down.

use std::fs;

use serde_json::{Value, json};

use crate::rig::cluster::{Cluster, Shape};
use crate::rig::consul::Consul;
use crate::rig::dns::{dig, until_dig};
use crate::rig::{Daemon, HttpClient, Setup, eventually};

/// Returns the configuration of an agent that knows only this server, and publishes the service `db`.
fn agent_config(server: &Daemon, lines: &str) -> String {
    let (rpc, state) = (server.rpc, server.setup.folder().join("state"));
    format!(
        "role = 'relay'\nrelay.servers = ['{rpc}']\nnode.enabled = true\nnode.state_dir = {state:?}\n{lines}\n\
         [[node.service]]\nname = 'db'\nport = 5432\n"
    )
}

#[test]
fn lookups_outlive_the_quorum_and_the_last_server() {
    let mut cluster = Cluster::start(Shape::of(3).direct());
    let leader = cluster.until_leader();
    let [on, off] = [true, false].map(|flag| {
        agent_config(cluster.daemon(leader), &format!("rpc.hold_timeout = '1s'\nrelay.stale_lookups = {flag}"))
    });
    let agent = Setup::new(&on).start();
    let get = |path: &str| HttpClient::dial(agent.http).request("GET", path, &["X-Nomad-Token: any"], b"");
    let listed = eventually("the instance", || Some(get("/v1/service/db").json()).filter(|all| all[0].is_object()));

    cluster.running_but(leader).into_iter().for_each(|at| cluster.kill(at));
    eventually("the loss of the quorum", || cluster.leader_by(leader).is_none().then_some(()));
    let stale = get("/v1/services");
    assert_eq!((stale.status, stale.known_leader()), (200, Some(false)), "{}", stale.text());
    assert_eq!(stale.json()[0]["Services"][0]["ServiceName"], "db");

    cluster.kill(leader);
    let cached = get("/v1/service/db");
    assert_eq!((cached.json(), cached.known_leader()), (listed, Some(false)));
    assert!(cached.last_contact_ms() >= Some(1500));
    assert_eq!(
        ["stale", "cached"].map(|label| agent.metrics().labelled("holdfast.relay.stale_lookups", label)),
        [1.0; 2]
    );
    agent.log.until("results that may be out of date");

    agent.setup.clone().config(&off);
    agent.reload();
    assert_eq!(get("/v1/service/db").status, 500);
}

#[test]
fn dns_gives_the_address_of_the_newest_follower_when_the_leader_is_killed() {
    let dns = "listen.dns = '127.0.0.1:0'";
    let mut cluster = Cluster::start(Shape { top: format!("{dns}\nrpc.hold_timeout = '1s'"), ..Shape::of(4) });
    let leader = cluster.until_leader();
    let [lagging, newest, fourth] = cluster.running_but(leader)[..] else { panic!("four servers run") };
    let agent =
        Setup::new(&agent_config(cluster.daemon(leader), &format!("{dns}\nlisten.consul = '127.0.0.1:0'"))).start();
    let register = |address: &str| {
        let body = json!({ "Name": "web", "Port": 80, "Address": address }).to_string();
        assert_eq!(Consul::of(&agent).request("PUT", "agent/service/register", body).status, 200);
    };
    register("192.0.2.1");
    until_dig(&agent, "web", Ok(vec![1]));
    until_dig(cluster.daemon(lagging), "web", Ok(vec![1]));

    cluster.net.mute(leader, lagging);
    register("192.0.2.2");
    let stale = || HttpClient::dial(cluster.http(newest)).get("/v1/service/web?stale").json();
    eventually("the new address", || (stale()[0]["Address"] == "192.0.2.2").then_some(()));
    // Two of four servers elect no leader, so only a stale read can bring the new address. The simulation checks that
    // the first answer has it, which here depends on how soon the proxies pass a new connection.
    cluster.kill(fourth);
    cluster.kill(leader);
    until_dig(&agent, "web", Ok(vec![2]));
    until_dig(cluster.daemon(lagging), "web", Ok(vec![2]));

    cluster.kill(newest);
    assert_eq!([&agent, cluster.daemon(lagging)].map(|daemon| dig(daemon, "web")), [Ok(vec![2]), Ok(vec![2])]);
    let plain = HttpClient::dial(cluster.http(lagging)).get("/v1/service/web");
    assert_eq!(plain.status, 500, "a server gives HTTP no old result: {}", plain.text());
}

#[test]
fn a_deleted_token_gets_no_old_result_without_a_leader() {
    let mut cluster = Cluster::prepare(Shape::of(3).direct().tables("[acl]\nenabled = true\n"));
    cluster.run_all();
    let leader = cluster.until_leader();
    let server = cluster.http(leader);
    let call = |to, token: &Value, method: &str, path: &str, body: &str| {
        let header = format!("X-Nomad-Token: {}", token["SecretID"].as_str().unwrap_or_default());
        HttpClient::dial(to).request(method, path, &[&header], body.as_bytes())
    };
    let bootstrap = || Some(call(server, &Value::Null, "POST", "/v1/acl/bootstrap", "")).filter(|it| it.status == 200);
    let root = eventually("the first token", bootstrap).json();
    let token = call(server, &root, "POST", "/v1/acl/token", r#"{"Type": "management"}"#).json();
    let relay = Setup::new(&format!("role = 'relay'\nrelay.servers = ['{}']", cluster.daemon(leader).rpc)).start();
    let look_up = |token: &Value| call(relay.http, token, "GET", "/v1/service/db", "").status;
    assert_eq!([&token, &root, &token].map(look_up), [200; 3]);

    let path = format!("/v1/acl/token/{}", token["AccessorID"].as_str().unwrap());
    assert_eq!(call(server, &root, "DELETE", &path, "").status, 200);
    cluster.running_but(leader).into_iter().for_each(|at| cluster.kill(at));
    eventually("the loss of the quorum", || cluster.leader_by(leader).is_none().then_some(()));
    assert_eq!([&root, &token].map(look_up), [200, 403]);
}

#[test]
fn a_token_that_is_refused_on_another_call_gets_no_old_result() {
    let mut server = Daemon::start("acl.enabled = true");
    let call = |to, token: &Value, method: &str, path: &str, body: &str| {
        let header = format!("X-Nomad-Token: {}", token["SecretID"].as_str().unwrap_or_default());
        HttpClient::dial(to).request(method, path, &[&header], body.as_bytes())
    };
    let bootstrap =
        || Some(call(server.http, &Value::Null, "POST", "/v1/acl/bootstrap", "")).filter(|it| it.status == 200);
    let root = eventually("the first token", bootstrap).json();
    let token = call(server.http, &root, "POST", "/v1/acl/token", r#"{"Type": "management"}"#).json();
    let relay = Setup::new(&format!("role = 'relay'\nrelay.servers = ['{}']", server.rpc)).start();
    let get = |token: &Value, path: &str| call(relay.http, token, "GET", path, "").status;
    assert_eq!([&token, &root, &token, &root].map(|token| get(token, "/v1/service/db")), [200; 4]);

    let path = format!("/v1/acl/token/{}", token["AccessorID"].as_str().unwrap());
    assert_eq!(call(server.http, &root, "DELETE", &path, "").status, 200);
    assert_eq!([&token, &root].map(|token| get(token, "/v1/nodes")), [403, 200]);
    server.kill();
    assert_eq!([&root, &token].map(|token| get(token, "/v1/service/db")), [200, 500]);
}

#[test]
fn an_agent_restarts_while_its_only_configured_server_is_frozen() {
    let mut cluster = Cluster::start(Shape::of(3).direct());
    let follower = cluster.running_but(cluster.until_leader())[0];
    let file = cluster.daemon(follower).setup.folder().join("state/servers");
    let setup = Setup::new(&agent_config(cluster.daemon(follower), ""));

    // A directory in the file's place can be neither read nor replaced.
    fs::create_dir_all(&file).unwrap();
    let mut agent = setup.start();
    agent.log.until("cannot be remembered");
    agent.stop();
    fs::remove_dir(&file).unwrap();
    fs::write(&file, "format 1\nserv").unwrap();
    let mut agent = setup.start();
    agent.log.until("is damaged");
    eventually("the file", || fs::read_to_string(&file).ok().filter(|text| text.matches("server ").count() == 3));
    agent.stop();

    cluster.pause(follower);
    setup.spawn().log.until("node registered");
    cluster.resume(follower);
}
