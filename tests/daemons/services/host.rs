//! The node agent on its machine: the state directory, the identity, and checks of real sockets.

use std::fs;
use std::net::TcpListener;

use rustix::process::{Pid, Signal, kill_process};

use crate::rig::cli::{self, Ran};
use crate::rig::{Daemon, HttpClient, Setup, eventually, own_address};

/// Returns the configuration of an agent whose state directory is beside the server's files.
fn config(server: &Daemon, lines: &str) -> String {
    let (rpc, state) = (server.rpc, server.setup.folder().join("state"));
    format!(
        "role = 'relay'\nname = 'n1'\nrelay.servers = ['{rpc}']\nnode.enabled = true\nnode.state_dir = {state:?}\n{lines}"
    )
}

/// Returns the node's ID from the log of the `nth` process.
fn node_id(agent: &Daemon, nth: usize) -> String {
    let line = agent.log.until_count("node agent enabled: id=", nth);
    line.split("id=").nth(1).unwrap().split(' ').next().unwrap().to_owned()
}

/// A process that the relay has started, which is killed when the test ends.
struct Successor(Pid);

impl Drop for Successor {
    fn drop(&mut self) {
        let _ = kill_process(self.0, Signal::KILL);
    }
}

#[test]
fn the_identity_survives_a_kill_and_an_upgrade_and_is_never_shared() {
    let server = Daemon::start("");
    let (setup, state) = (Setup::new(&config(&server, "")), server.setup.folder().join("state"));
    let check = || Ran::of(setup.command().arg("-t").output().unwrap());
    setup.write_config();
    check().ok();
    assert!(!state.exists());

    let first = setup.start();
    let id = node_id(&first, 1);
    let mut agent = first.killed_and_again();
    assert_eq!(node_id(&agent, 1), id);
    agent.signal(Signal::USR2);
    let line = agent.log.until("the new process is ready, this one ends: successor=");
    let successor = Successor(Pid::from_raw(line.rsplit('=').next().unwrap().trim().parse().unwrap()).unwrap());
    assert_eq!((node_id(&agent, 2), agent.exit().code()), (id, Some(0)));

    let mut second = Setup::new(&config(&server, "")).spawn();
    assert!(second.log.until("another relay uses it").contains("node.state_dir"));
    assert_eq!(second.exit().code(), Some(2));

    drop(successor);
    fs::write(state.join("node-identity"), "").unwrap();
    assert!(check().failed(1).contains("node-identity is damaged"));
    let doctor = Ran::of(cli::program().args(["doctor", "-c"]).arg(setup.config_file()).output().unwrap());
    assert!(doctor.out.contains("damaged"), "{doctor:?}");
    let mut damaged = setup.spawn();
    damaged.log.until("node-identity is damaged");
    assert_eq!(damaged.exit().code(), Some(2));
}

#[test]
fn a_reload_adds_a_service_that_is_listed_while_its_port_is_open() {
    let server = Daemon::start("");
    let agent = Setup::new(&config(&server, "")).start();
    let get = |path: &str| HttpClient::dial(server.http).get(path);
    let listener = TcpListener::bind(own_address()).unwrap();
    let address = listener.local_addr().unwrap();
    let check = format!("{{ tcp = '{address}', interval = '100ms' }}");
    let lines = format!("node.meta.rack = 'r4'\n[[node.service]]\nname = 'web'\nport = 80\ncheck = {check}");
    agent.setup.clone().config(&config(&server, &lines)).write_config();
    agent.reload();
    eventually("the instance", || (get("/v1/service/web").json()[0]["Address"] == "127.0.0.1").then_some(()));
    let id = node_id(&agent, 1);
    let node = eventually("the metadata", || {
        Some(get(&format!("/v1/node/{id}")).json()).filter(|node| node["Meta"]["rack"] == "r4")
    });
    assert_eq!(node["Attributes"]["kernel.name"], "linux");
    let stats = eventually("the statistics", || {
        Some(get(&format!("/v1/client/stats?node_id={id}"))).filter(|response| response.status == 200)
    });
    assert!(stats.json()["Memory"]["Total"].as_u64().unwrap() > 0);

    drop(listener);
    eventually("the reason", || {
        get("/v1/holdfast/service-instances?name=web").json().to_string().contains("connection refused").then_some(())
    });
    assert_eq!(get("/v1/service/web").json().to_string(), "[]");
    assert_eq!(agent.log.count("need a restart"), 0);
}
