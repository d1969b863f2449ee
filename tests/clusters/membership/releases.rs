//! Compatibility with earlier releases on both engines: a rolling upgrade from the latest release, which clients must
//! not notice, the opening of its data, and the refusal of an older server.

use std::io::Write;
use std::net::TcpListener;
use std::path::Path;
use std::sync::mpsc::{self, TryRecvError};
use std::time::Duration;

use crate::rig::cli::{self, Ran};
use crate::rig::cluster::load::Work;
use crate::rig::cluster::{Cluster, Load, Shape};
use crate::rig::consul::Consul;
use crate::rig::dns::until_dig;
use crate::rig::nodes::{id, registration};
use crate::rig::peer::Peer;
#[cfg(feature = "postgres")]
use crate::rig::postgres::Postgres;
use crate::rig::rpc::call_once;
use crate::rig::{Daemon, HttpClient, Setup, eventually, json, own_address, released, require, until};

/// The longest allowed interruption of service. It far exceeds a leader election, to allow for a busy test machine.
const GAP_MAX: Duration = Duration::from_secs(10);
/// The frame with which a server of 0.1.2 that has no cluster yet begins a link.
const OLD_HELLO: &[u8] = include_bytes!("../../released/hello-0.1.2");
const REMEDY: &str = "older than holdfast 0.1.4: go through 0.1.4 first, or upgrade all servers together";

/// Starts a server with this program, or with the one under test.
fn run(cluster: &mut Cluster, at: usize, program: Option<&Path>) {
    cluster.servers[at].setup = cluster.servers[at].setup.clone().program(program);
    cluster.run(at);
}

/// Stops a server gracefully and restarts it on its data, while the others keep serving the load.
fn restart(cluster: &mut Cluster, load: &Load, at: usize, program: Option<&Path>) {
    let log = cluster.daemon(at).log.clone();
    assert_eq!(cluster.stop(at), Some(0));
    log.until_end();
    assert_eq!(log.count("drain timeout"), 0, "{:#?}", log.lines());
    load.until_more(20);
    run(cluster, at, program);
    cluster.until_ready();
}

/// Starts an agent of this program, or of the one under test.
fn start_agent(cluster: &Cluster, name: &str, program: Option<&Path>) -> Daemon {
    let servers: Vec<String> = (0..cluster.servers.len()).map(|at| cluster.address(at).to_string()).collect();
    let setup = Setup::new("").program(program);
    let state = setup.folder().join("state");
    let config = format!(
        "role = 'relay'\nname = '{name}'\nrelay.servers = {servers:?}\nnode.enabled = true\nnode.state_dir = {state:?}\n\
         listen.consul = '127.0.0.1:0'\nlisten.dns = '127.0.0.1:0'"
    );
    setup.config(&config).start()
}

/// Registers a service and locks a key at each agent, and checks that every agent finds both.
fn assert_agents_serve(agents: &[Daemon], step: u64) {
    for (nth, via) in agents.iter().enumerate() {
        let (name, consul) = (format!("s{step}-{nth}"), Consul::of(via).ready());
        let check = json!({ "TTL": "1h", "Status": "passing" });
        let service = json!({ "Name": name, "Address": "192.0.2.7", "Port": 80, "Check": check });
        assert_eq!(consul.request("PUT", "agent/service/register", service.to_string()).status, 200);
        until_dig(via, &name, Ok(vec![7]));
        let session = consul.session(r#"{"TTL": "1h"}"#);
        assert!(consul.put(&format!("{name}?acquire={session}"), "held"));
        for agent in agents {
            until_dig(agent, &name, Ok(vec![7]));
            assert_eq!(Consul::of(agent).entry(&name)["Session"], session);
        }
    }
}

/// Checks that an instance with many checks and a locality follows its last check at an agent of this version. A large
/// registration must be refused, and change nothing, until the cluster `is_upgraded`.
fn assert_higher_limits_do_no_harm(agent: &Daemon, is_upgraded: bool) {
    let consul = Consul::of(agent);
    let put = |path: &str, body: String| consul.request("PUT", &format!("agent/{path}"), body);
    let checks = vec![json!({ "TTL": "1h", "Status": "passing" }); 40];
    let mut service = json!({ "Name": "many", "Address": "192.0.2.8", "Locality": { "Zone": "a" }, "Checks": checks });
    assert_eq!(put("service/register", service.to_string()).status, 200);
    for (report, found) in [("fail", Err(3)), ("pass", Ok(vec![8]))] {
        assert_eq!(put(&format!("check/{report}/service:many:40"), String::new()).status, 200);
        until_dig(agent, "many", found);
    }
    service["Tags"] = (0..300).map(|nth| format!("t{nth}")).collect();
    until("the verdict on a large instance", || {
        let answer = put("service/register", service.to_string());
        require(
            if is_upgraded { answer.status == 200 } else { answer.text().contains("this version first") },
            answer.text(),
        )
    });
    until_dig(agent, if is_upgraded { "t299.many" } else { "many" }, Ok(vec![8]));
}

/// Runs the common commands of the released `holdfast`, and of the one under test, at each server.
fn assert_commands_work(cluster: &Cluster, step: u64) {
    for via in cluster.running() {
        let programs = [cli::program_at(&released::latest().with_file_name("holdfast")), cli::program()];
        for (nth, program) in programs.iter().enumerate() {
            let holdfast = |line: &str| {
                let mut command = cli::program_at(Path::new(program.get_program()));
                command.env("HOLDFAST_RPC_ADDR", cluster.daemon(via).rpc.to_string()).args(line.split(' '));
                Ran::of(command.output().unwrap()).ok()
            };
            let path = format!("commands/{step}/{via}/{nth}");
            holdfast(&format!("var put {path} k=kept"));
            holdfast(&format!("var put --force {path} k=wrong"));
            holdfast(&format!("var undo {path}"));
            assert_eq!(holdfast(&format!("var get --item k {path}")).trim_end(), "kept");
            holdfast(&format!("kv put {path} value"));
            assert_eq!(holdfast(&format!("kv get {path}")).trim_end(), "value");
            assert!(holdfast("service list").contains(&format!("s{step}-0")));
            assert!(holdfast("node list").contains("released"));
        }
    }
}

/// Writes a variable and registers a node through each server, and checks that every server gets both. Then checks the
/// agents and the command line of both versions.
fn assert_all_serve(cluster: &Cluster, load: &Load, agents: &[Daemon], step: u64) {
    load.until_more(50);
    for via in cluster.running() {
        let mark = 100 * step + via as u64;
        let (path, node) = (format!("mixed/{step}/{via}"), id(mark));
        cluster.put(via, &path, mark).unwrap();
        call_once(cluster.daemon(via).rpc, "Node.Register", &registration(&node)).ok();
        for held in cluster.running() {
            cluster.until_held(held, &path, mark);
            let query = json!({ "Region": "global", "NodeID": node });
            assert_eq!(call_once(cluster.daemon(held).rpc, "Node.GetNode", &query).ok()["Node"]["ID"], node);
        }
    }
    assert_agents_serve(agents, step);
    assert_commands_work(cluster, step);
}

/// Upgrades a cluster of released servers under load. Each version leads the other on the way: `make_leader` gives the
/// leadership to the server that is upgraded first.
fn upgrade(mut cluster: Cluster, make_leader: impl FnOnce(&mut Cluster, &Load, usize)) {
    cluster.until_ready();
    let load = Load::start(&cluster, Work::through(&cluster.running()));
    let agents = [start_agent(&cluster, "released", Some(&released::latest())), start_agent(&cluster, "new", None)];
    assert_all_serve(&cluster, &load, &agents, 0);
    assert_higher_limits_do_no_harm(&agents[1], false);

    let first = cluster.running_but(cluster.until_leader())[0];
    restart(&mut cluster, &load, first, None);
    assert_all_serve(&cluster, &load, &agents, 1);

    make_leader(&mut cluster, &load, first);
    assert_all_serve(&cluster, &load, &agents, 2);
    assert_higher_limits_do_no_harm(&agents[1], false);

    for (at, step) in cluster.running_but(first).into_iter().zip(3..) {
        restart(&mut cluster, &load, at, None);
        assert_all_serve(&cluster, &load, &agents, step);
    }
    assert_higher_limits_do_no_harm(&agents[1], true);
    for agent in &agents {
        until_dig(agent, "s0-0", Ok(vec![7]));
        assert!(Consul::of(agent).entry("s0-0")["Session"].is_string(), "a lock from before the upgrade is held");
    }
    // The released servers have written this key, and a released agent deletes it.
    assert!(Consul::of(&agents[0]).done("DELETE", "kv/commands/0/?recurse", ""));
    let key = format!("commands/0/{first}/0");
    cluster.daemon(first).holdfast(&["kv", "undo", &key]).ok();
    assert_eq!(cluster.daemon(first).holdfast(&["kv", "get", &key]).ok().trim_end(), "value");

    let report = load.finish();
    eprintln!("{}", report.line("upgrade"));
    report.assert_sound(GAP_MAX);
    assert_eq!((report.unknown, report.unanswered), (0, 0), "every call is answered, and every write has an outcome");
}

// R6.19
#[test]
#[ignore = "needs an earlier release"]
fn a_cluster_is_upgraded_server_by_server_under_load() {
    let previous = released::latest();
    let mut cluster = Cluster::prepare(Shape::of(3));
    (0..3).for_each(|at| run(&mut cluster, at, Some(&previous)));
    upgrade(cluster, |cluster, _, at| {
        let id = cluster.id_of(at, at);
        eventually("the upgraded server's lead", || {
            cluster.daemon(at).holdfast(&["operator", "raft", "transfer-leadership", &id]);
            (cluster.until_leader() == at).then_some(())
        });
    });
}

// R6.19
#[cfg(feature = "postgres")]
#[test]
#[ignore = "needs an earlier release"]
fn a_cluster_on_postgres_is_upgraded_server_by_server_under_load() {
    let previous = released::latest();
    let database = Postgres::start();
    let tables = format!("[cluster.postgres]\nurl = {:?}", database.url());
    let mut cluster = Cluster::prepare(Shape::of(2).cluster("engine = \"postgres\"").tables(&tables));
    run(&mut cluster, 0, Some(&previous));
    cluster.until_ready();
    cluster.give_secret(1);
    run(&mut cluster, 1, Some(&previous));
    cluster.daemon(1).log.until("keys that were missing are on this server now");
    upgrade(cluster, |cluster, load, at| {
        // A leader that stops releases its lease, and only one server is there to take it.
        let other = cluster.running_but(at)[0];
        restart(cluster, load, other, Some(&previous));
        assert_eq!(cluster.until_leader(), at);
    });
}

/// A policy of the latest release, in which a `variables` block also covers keys.
const VARIABLES_POLICY: &str = r#"namespace "default" { variables {
    path "*" { capabilities = ["read", "write"] }
    path "secret" { capabilities = ["deny"] }
} }"#;

/// Upgrades a cluster with ACLs whose servers all run the latest release. A token with [`VARIABLES_POLICY`] must keep
/// its keys and its deny, whichever server leads.
fn upgrade_with_a_variables_policy(mut cluster: Cluster, root: &str) {
    let token = ["acl", "token", "create", "--json", "--policy", "app"];
    let token = cluster.daemon(0).holdfast_as(root, &token).json()["secret"].as_str().unwrap().to_owned();
    cluster.daemon(0).holdfast_as(root, &["kv", "put", "secret", "v"]).ok();
    let servers: Vec<String> = cluster.running().into_iter().map(|at| cluster.address(at).to_string()).collect();
    let assert_keeps_keys = |servers: &str, must_answer: bool| {
        for (line, is_denied) in [("kv put open v", false), ("kv get open", false), ("kv get secret", true)] {
            let mut command = cli::program();
            command.env("HOLDFAST_RPC_ADDR", servers).env("HOLDFAST_TOKEN", &token).args(line.split(' '));
            let ran = Ran::of(command.output().unwrap());
            let (was_allowed, was_denied) = (ran.status == Some(0), ran.err.contains("Permission denied"));
            let (right, wrong) = if is_denied { (was_denied, was_allowed) } else { (was_allowed, was_denied) };
            assert!(!wrong && (right || !must_answer), "{line} at {servers}: {ran:?}");
        }
    };
    let has_keys_block = |cluster: &Cluster| {
        cluster.daemon(0).holdfast_as(root, &["acl", "policy", "info", "app"]).ok().contains("keys {")
    };
    for at in cluster.running() {
        // While a server runs the release, the policy stays as it is and may be applied again.
        assert!(!has_keys_block(&cluster));
        apply_variables_policy(&cluster, root, "app").ok();
        std::thread::scope(|scope| {
            // The sender ends the loop when it is dropped, also by a panic.
            let (_restarting, restarted) = mpsc::channel::<()>();
            let (assert_keeps_keys, all) = (&assert_keeps_keys, servers.join(","));
            scope.spawn(move || {
                while restarted.try_recv() == Err(TryRecvError::Empty) {
                    assert_keeps_keys(&all, false);
                }
            });
            assert_eq!(cluster.stop(at), Some(0));
            run(&mut cluster, at, None);
            cluster.until_ready();
        });
        servers.iter().for_each(|server| assert_keeps_keys(server, true));
    }
    eventually("the migration", || has_keys_block(&cluster).then_some(()));
    assert!(cluster.daemon(cluster.until_leader()).log.until("policies got a keys block").contains("anonymous,app"));
    assert!(apply_variables_policy(&cluster, root, "app").failed(1).contains("would lose a deny"));
    servers.iter().for_each(|server| assert_keeps_keys(server, true));
}

fn apply_variables_policy(cluster: &Cluster, root: &str, name: &str) -> Ran {
    let file = cluster.daemon(0).setup.folder().join("policy.hcl");
    std::fs::write(&file, VARIABLES_POLICY).unwrap();
    cluster.daemon(0).holdfast_as(root, &["acl", "policy", "apply", name, file.to_str().unwrap()])
}

/// Bootstraps the ACLs, and stores the policies of the token and of the rig's own writes. Returns the management token.
fn store_variables_policies(cluster: &Cluster) -> String {
    cluster.until_leader();
    let made = cluster.daemon(0).holdfast(&["acl", "bootstrap", "--json"]).json();
    let root = made["secret"].as_str().unwrap().to_owned();
    for name in ["app", "anonymous"] {
        apply_variables_policy(cluster, &root, name).ok();
    }
    cluster.until_ready();
    root
}

#[test]
#[ignore = "needs an earlier release"]
fn a_variables_policy_keeps_its_keys_throughout_an_upgrade() {
    let mut cluster = Cluster::prepare(Shape::of(3).tables("[acl]\nenabled = true"));
    (0..3).for_each(|at| run(&mut cluster, at, Some(&released::latest())));
    let root = store_variables_policies(&cluster);
    upgrade_with_a_variables_policy(cluster, &root);
}

#[cfg(feature = "postgres")]
#[test]
#[ignore = "needs an earlier release"]
fn a_variables_policy_keeps_its_keys_throughout_an_upgrade_on_postgres() {
    let database = Postgres::start();
    let tables = format!("[cluster.postgres]\nurl = {:?}\n[acl]\nenabled = true", database.url());
    let mut cluster = Cluster::prepare(Shape::of(2).cluster("engine = \"postgres\"").tables(&tables));
    run(&mut cluster, 0, Some(&released::latest()));
    let root = store_variables_policies(&cluster);
    cluster.give_secret(1);
    run(&mut cluster, 1, Some(&released::latest()));
    cluster.daemon(1).log.until("keys that were missing are on this server now");
    upgrade_with_a_variables_policy(cluster, &root);
}

/// Kills a released server after a write, and reads it from this version.
fn assert_data_is_opened(config: &str) {
    let setup = Setup::new(config).filter("info");
    let daemon = setup.clone().program(Some(&released::latest())).start();
    daemon.holdfast(&["var", "put", "app/db", "user=web"]).ok();
    drop(daemon);
    let daemon = setup.start();
    assert_eq!(daemon.holdfast(&["var", "get", "--item", "user", "app/db"]).ok().trim_end(), "web");
}

// R6.20
#[test]
#[ignore = "needs an earlier release"]
fn data_directory_of_the_latest_release_opens() {
    assert_data_is_opened("");
}

// R6.20
#[cfg(feature = "postgres")]
#[test]
#[ignore = "needs an earlier release"]
fn database_of_the_latest_release_opens() {
    assert_data_is_opened(&Postgres::start().tables(""));
}

/// Dials a server as one of 0.1.2.
fn assert_old_hello_is_refused(server: &Daemon) {
    for _ in 0..3 {
        let mut link = Peer::dial(server.rpc);
        link.write(&[&[2], OLD_HELLO].concat());
        assert!(link.read_to_end().ends_with(REMEDY.as_bytes()));
    }
    assert!(server.log.until(REMEDY).contains("refused a server: name=old "));
    assert_eq!(server.log.count(REMEDY), 1);
}

// R6.19
#[test]
fn a_hello_of_0_1_2_is_refused_with_the_remedy() {
    let old = TcpListener::bind(own_address()).unwrap();
    old.set_nonblocking(true).unwrap();
    let config = format!("[cluster]\nbootstrap_expect = 2\njoin = ['{}']", old.local_addr().unwrap());
    let server = Setup::new(&config).without_leader().start();
    let (mut dialled, _) = eventually("a dial", || old.accept().ok());
    dialled.write_all(OLD_HELLO).unwrap();
    server.log.until(REMEDY);
    assert_old_hello_is_refused(&server);
}

// R6.19
#[cfg(feature = "postgres")]
#[test]
#[ignore = "needs PostgreSQL"]
fn a_hello_of_0_1_2_is_refused_with_the_remedy_on_postgres() {
    let database = Postgres::start();
    assert_old_hello_is_refused(&Daemon::start(&database.tables("")));
}

#[test]
fn health_names_an_agent_of_0_1_3_and_stays_ok() {
    let server = Daemon::start("");
    for (nth, version) in [(1, "1.10.0+holdfast.0.1.3"), (2, "1.10.0+holdfast.0.1.4"), (3, "1.1.2")] {
        let mut request = registration(&id(nth));
        request["Node"]["Name"] = json!(format!("web{nth}"));
        request["Node"]["Attributes"]["nomad.version"] = json!(version);
        call_once(server.rpc, "Node.Register", &request).ok();
    }
    until("the notice", || {
        let health = HttpClient::dial(server.http).get("/v1/holdfast/health").json();
        let cause = "a version before 0.1.4 runs on 1 of the agents: web1";
        require(health["Conditions"][0]["Cause"] == cause && health["Status"] == "ok", health)
    });
}
