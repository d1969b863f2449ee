//! Clients that wait for a lock while servers and agents stop, die or are replaced (R1.37, R8.28).

use std::fs;
use std::path::PathBuf;

use rustix::process::{Pid, Signal, kill_process};

use crate::rig::cli::{self, Follow};
use crate::rig::cluster::{Cluster, Shape};
use crate::rig::http::request;
use crate::rig::{Daemon, HttpClient, Setup, eventually};

const HELD: &[u8] = br#"{"Lock": {"ID": "0c5fc1d0-0000-4000-8000-000000000001", "TTL": "10m"}}"#;

fn start_agent(cluster: &Cluster) -> Daemon {
    let servers: Vec<String> = cluster.running().into_iter().map(|at| cluster.address(at).to_string()).collect();
    let state = cluster.folder().join("agent");
    Setup::new(&format!(
        "role = 'relay'\nrelay.servers = {servers:?}\nnode.enabled = true\nnode.state_dir = {state:?}\n"
    ))
    .start()
}

/// Acquires or releases the lock as its first holder.
fn hold(daemon: &Daemon, verb: &str) {
    eventually(verb, || {
        let response = HttpClient::dial(daemon.http).request("PUT", &format!("/v1/var/p?lock-{verb}"), &[], HELD);
        (response.status == 200).then_some(())
    });
}

fn until_waiting(daemon: &Daemon, count: usize) {
    eventually("the waiters", || {
        let shown = daemon.holdfast(&["var", "lock", "show", "--json", "p"]);
        (shown.status == Some(0) && shown.json()["waiting"] == count).then_some(())
    });
}

/// Runs of `var lock --wait`, each of which appends its number to a file.
struct Waiters {
    all: Vec<Follow>,
    file: PathBuf,
}

impl Waiters {
    /// Starts one waiter after another, each with its list of addresses.
    fn start(cluster: &Cluster, addresses: impl Iterator<Item = String>) -> Waiters {
        let file = cluster.folder().join("order");
        let start = |(nth, address): (usize, String)| {
            let mut command = cli::program();
            command.env("HOLDFAST_RPC_ADDR", address).args(["var", "lock", "--wait", "100s", "p", "--", "sh", "-c"]);
            let waiter = Follow::start(command.arg(format!("echo {nth} >> {}", file.display())));
            until_waiting(cluster.daemon(cluster.running()[0]), nth + 1);
            waiter
        };
        Waiters { all: addresses.enumerate().map(start).collect(), file }
    }

    fn assert_run_in_order(mut self) {
        for waiter in &mut self.all {
            assert_eq!(waiter.status(), Some(0), "{:?}", waiter.err.lines());
        }
        let order: Vec<usize> = fs::read_to_string(self.file).unwrap().lines().map(|it| it.parse().unwrap()).collect();
        assert_eq!(order, Vec::from_iter(0..self.all.len()));
    }
}

/// Removes the leader with `fault` while ten clients wait through the other servers and an agent. The lock is released
/// as soon as the next leader serves, which may be before they have all reached it.
fn keep_order(mut cluster: Cluster, fault: impl FnOnce(&mut Cluster, usize)) {
    let (leader, agent) = (cluster.until_leader(), start_agent(&cluster));
    let others = cluster.running_but(leader);
    hold(&agent, "acquire");
    let addresses = [agent.rpc, cluster.address(others[0]), cluster.address(others[1])];
    let waiters = Waiters::start(&cluster, addresses.iter().cycle().take(10).map(ToString::to_string));
    fault(&mut cluster, leader);
    hold(cluster.daemon(others[0]), "release");
    waiters.assert_run_in_order();
}

#[test]
fn waiters_keep_their_order_when_the_leader_dies() {
    keep_order(Cluster::start(Shape::of(3).direct()), Cluster::kill);
}

#[test]
#[ignore = "takes over ten seconds"]
fn waiters_keep_their_order_when_the_leader_freezes() {
    keep_order(Cluster::start(Shape::of(3).direct()), Cluster::pause);
}

// An agent also takes its calls back if it learns of the election before the leader does, but a test cannot force that.
#[test]
fn waiters_keep_their_order_if_their_agent_is_away_during_a_transfer() {
    let cluster = Cluster::start(Shape::of(3).direct());
    let (leader, mut agent) = (cluster.until_leader(), start_agent(&cluster));
    let next = cluster.running_but(leader)[0];
    let (server, id) = (cluster.daemon(next), cluster.id_of(next, next));
    hold(server, "acquire");
    let waiters = Waiters::start(&cluster, [agent.rpc, server.rpc].iter().cycle().take(4).map(ToString::to_string));
    agent.signal(Signal::TERM);
    assert_eq!(agent.exit().code(), Some(0));
    until_waiting(server, 2);
    eventually("the transfer", || {
        server.holdfast(&["operator", "raft", "transfer-leadership", &id]);
        (cluster.until_leader() == next).then_some(())
    });
    let _agent = agent.setup.clone().rpc(&agent.rpc.to_string()).start();
    until_waiting(server, 4);
    hold(server, "release");
    waiters.assert_run_in_order();
}

#[test]
#[cfg(feature = "postgres")]
#[ignore = "needs PostgreSQL"]
fn waiters_keep_their_order_on_postgres() {
    let mut cluster = Cluster::prepare(Shape::of(3).direct()).on_postgres();
    cluster.run(0);
    for at in [1, 2] {
        cluster.give_secret(at);
        cluster.run(at);
    }
    cluster.until_voters(0, 3);
    cluster.until_ready();
    keep_order(cluster, Cluster::kill);
}

#[test]
fn servers_with_waiters_stop_at_once_and_the_waiters_go_on() {
    let mut cluster = Cluster::start(Shape::of(3).direct());
    let leader = cluster.until_leader();
    hold(cluster.daemon(leader), "acquire");
    let from = |first: usize| [0, 1, 2].map(|nth| cluster.address((first + nth) % 3).to_string()).join(",");
    let waiters = Waiters::start(&cluster, (0..6).map(from));
    for at in [(leader + 1) % 3, leader] {
        let log = cluster.daemon(at).log.clone();
        assert_eq!(cluster.stop(at), Some(0));
        log.until_end();
        assert_eq!(log.count("drain timeout"), 0);
        cluster.run(at);
        until_waiting(cluster.daemon(at), 6);
    }
    hold(cluster.daemon(leader), "release");
    waiters.assert_run_in_order();
}

/// A process that the agent has started, which is killed when the test ends.
struct Successor(Pid);

impl Drop for Successor {
    fn drop(&mut self) {
        let _ = kill_process(self.0, Signal::KILL);
    }
}

#[test]
fn an_agent_with_waiters_stops_at_once_and_the_waiters_go_on() {
    for signal in [Signal::TERM, Signal::USR2] {
        let cluster = Cluster::start(Shape::of(1).direct());
        let (server, mut agent) = (cluster.daemon(0), start_agent(&cluster));
        hold(server, "acquire");
        let waiters = Waiters::start(&cluster, [agent.rpc, server.rpc, agent.rpc].iter().map(ToString::to_string));
        let mut over_http = HttpClient::dial(agent.http);
        over_http.peer.write(&request("PUT", "/v1/var/p?lock-acquire&wait=100s", &[], b"{}"));
        until_waiting(server, 4);
        agent.signal(signal);
        assert_eq!(over_http.response().status, 409);
        assert_eq!(agent.exit().code(), Some(0));
        let _next = if signal == Signal::TERM {
            Ok(agent.setup.clone().rpc(&agent.rpc.to_string()).start())
        } else {
            let line = agent.log.until("this one ends: successor=");
            Err(Successor(Pid::from_raw(line.rsplit('=').next().unwrap().trim().parse().unwrap()).unwrap()))
        };
        until_waiting(server, 3);
        hold(server, "release");
        waiters.assert_run_in_order();
        assert_eq!(agent.log.count("drain timeout"), 0);
    }
}
