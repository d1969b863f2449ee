//! Real node agents that fall silent, while their heartbeat TTL is far too long to notice it.

use rustix::process::Signal;

use crate::rig::cluster::{Cluster, Shape};
use crate::rig::{Daemon, Setup, Value, require, until};

fn start_agent(cluster: &Cluster, name: &str) -> Daemon {
    let (server, state) = (cluster.address(0), cluster.daemon(0).setup.folder().join(name));
    let node = format!("[node]\nenabled = true\nstate_dir = {state:?}\n[[node.service]]\nname = 'web'\nport = 80");
    Setup::new(&format!("role = 'relay'\nname = '{name}'\nrelay.servers = ['{server}']\n{node}")).start()
}

fn get(server: &Daemon, path: &str) -> Value {
    let response = crate::rig::HttpClient::dial(server.http).request("GET", path, &[], b"");
    serde_json::from_slice(&response.body).unwrap_or_default()
}

fn until_listed(server: &Daemon, count: usize) -> Vec<Value> {
    until("the list of instances", || {
        let listed = get(server, "/v1/service/web").as_array().cloned().ok_or("no list")?;
        require(listed.len() == count, &listed).map(|()| listed)
    })
}

#[test]
fn a_machine_that_dies_with_the_leader_is_unlisted_but_a_silent_fleet_is_kept() {
    let mut cluster = Cluster::start(Shape::of(3).direct().tables("[heartbeat]\nmin_ttl = '10m'"));
    let mut agents = ["n1", "n2", "n3"].map(|name| start_agent(&cluster, name));
    let leader = cluster.until_leader();
    let follower = (leader + 1) % 3;
    let before = until_listed(cluster.daemon(follower), 3);
    cluster.daemon(follower).until_metric("holdfast.heartbeat.agents", 3.0);

    agents[2].kill();
    cluster.kill(leader);
    let server = cluster.daemon(follower);
    assert!(until_listed(server, 2).iter().all(|instance| before.contains(instance)));

    agents[..2].iter().for_each(|agent| agent.signal(Signal::STOP));
    server.log.until("health condition began: name=agents_silent");
    server.until_metric("holdfast.heartbeat.agents", 0.0);
    until_listed(server, 2);
    agents[..2].iter().for_each(|agent| agent.signal(Signal::CONT));
    server.until_metric("holdfast.heartbeat.agents", 2.0);

    agents[..2].iter_mut().for_each(Daemon::stop);
    until_listed(server, 0);

    cluster.kill((leader + 2) % 3);
    until("a warning", || {
        let ran = cluster.daemon(follower).holdfast(&["service", "list"]);
        require(ran.out.contains("web") && ran.err.contains("may be out of date"), &ran)
    });
}

#[test]
fn an_agent_learns_of_a_new_member_at_once() {
    let mut cluster = Cluster::start(Shape::of(3).direct());
    let _agent = start_agent(&cluster, "n1");
    until_listed(cluster.daemon(0), 1);
    let new = cluster.more();
    cluster.run(new);
    until("the remembered servers", || {
        let known = std::fs::read_to_string(cluster.daemon(0).setup.folder().join("n1/servers")).unwrap_or_default();
        require(known.contains(&cluster.address(new).to_string()), &known)
    });
}
