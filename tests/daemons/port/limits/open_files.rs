//! Connections cannot take the descriptors that storage, other servers, checks and probes of health need.

use std::fs;
use std::io::Write;
use std::net::{SocketAddr, TcpListener, TcpStream};

use super::start_pair;
use crate::rig::cluster::{Cluster, Shape};
use crate::rig::consul::Consul;
use crate::rig::dns::dns_of;
use crate::rig::http::request;
use crate::rig::{Daemon, HttpClient, Setup, eventually, json};

const NO_LIMITS: &str = "[limits]\nrpc_max_conns_per_client = 0\nhttp_max_conns_per_client = 0\n";
const LIMIT: usize = 256;

/// Opens `count` connections that send `bytes`, and nothing more.
fn hold(address: SocketAddr, bytes: &[u8], count: usize) -> Vec<TcpStream> {
    let open = |_| {
        let mut stream = TcpStream::connect(address).unwrap();
        // The daemon may have closed it already.
        let _ = stream.write_all(bytes);
        stream
    };
    (0..count).map(open).collect()
}

#[track_caller]
fn assert_leaves_room(daemon: &Daemon) {
    let open = daemon.descriptors();
    assert!(open < LIMIT - 32 && daemon.log.count("Too many open files") == 0, "{open} files are open");
}

fn soft_limit(limits: &str) -> &str {
    limits.split("Max open files").nth(1).unwrap().split_whitespace().next().unwrap()
}

#[test]
fn the_soft_limit_is_raised_and_commands_get_the_original() {
    let dir = tempfile::tempdir().unwrap();
    let check =
        r#"check { id = "limits" name = "limits" args = ["grep", "op.n", "/proc/self/limits"] interval = "1s" }"#;
    let flags = ["-enable-local-script-checks", "-hcl", check];
    let agent = start_pair("ulimit -Sn 300 && ulimit -Hn 2000", dir.path(), &flags);
    let consul = Consul::of(&agent).ready();
    assert_eq!(soft_limit(&fs::read_to_string(format!("/proc/{}/limits", agent.child.id())).unwrap()), "2000");
    let output = eventually("the check's output", || {
        let output = consul.get("agent/checks").json()["limits"]["Output"].as_str()?.to_owned();
        output.contains("Max open files").then_some(output)
    });
    assert_eq!(soft_limit(&output), "300");
}

#[test]
fn the_command_of_a_check_and_its_guard_get_only_their_standard_streams() {
    let dir = tempfile::tempdir().unwrap();
    // The guard leads the command's process group.
    let script = "read _ _ _ _ guard _ </proc/self/stat; ls /proc/$guard/fd; ls /proc/self/fd";
    let check = format!(r#"check {{ id = "files" name = "files" args = ["sh", "-c", "{script}"] interval = "1s" }}"#);
    let agent = start_pair("exec 7</dev/null", dir.path(), &["-enable-local-script-checks", "-hcl", &check]);
    let consul = Consul::of(&agent).ready();
    // The last descriptor is the directory that `ls` reads. A guard that is still starting has its libraries open.
    eventually("a check that sees no other descriptor", || {
        (consul.get("agent/checks").json()["files"]["Output"] == "0\n1\n2\n0\n1\n2\n3").then_some(())
    });
}

#[test]
fn idle_connections_leave_room_for_the_log_for_probes_and_for_writers() {
    let daemon = Setup::new(NO_LIMITS).filter("info").after_shell(&format!("ulimit -n {LIMIT}")).start();
    let _idle = [hold(daemon.rpc, &[6], LIMIT), hold(daemon.http, b"", LIMIT)];
    let health = daemon.http("GET /v1/holdfast/health").text();
    assert!(health.contains("many_connections") && health.contains("limit on open files"), "{health}");
    assert_leaves_room(&daemon);
    let (mut writer, mut bits) = (HttpClient::dial(daemon.http), 1_u64);
    eventually("a key ring", || {
        (writer.request("PUT", "/v1/var/a", &[], br#"{"Items":{"k":"v"}}"#).status == 200).then_some(())
    });
    // The values are random, because entries are compressed. Together they fill a file of the log.
    let mut letter = || {
        bits = bits.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        char::from(b'a' + u8::try_from((bits >> 40) % 26).unwrap())
    };
    let body = json!({ "Items": { "k": (0..60_000).map(|_| letter()).collect::<String>() } }).to_string();
    for nth in 0..300 {
        assert_eq!(writer.request("PUT", &format!("/v1/var/v{nth}"), &[], body.as_bytes()).status, 200);
    }
}

#[test]
fn refused_connections_do_not_pile_up_while_they_close() {
    let config = "[limits]\nhttp_max_conns_per_client = 26\nrpc_max_conns_per_client = 26";
    let daemon = Setup::new(config).filter("info").after_shell(&format!("ulimit -n {LIMIT}")).start();
    let _refused = hold(daemon.http, b"", 3 * LIMIT);
    assert_eq!(daemon.http("GET /v1/holdfast/health").status, 200);
    assert_leaves_room(&daemon);
}

#[test]
fn watches_dns_and_checks_of_an_agent_leave_room_for_its_server() {
    let dir = tempfile::tempdir().unwrap();
    let agent = start_pair(&format!("ulimit -n {LIMIT}"), dir.path(), &[]);
    let consul = Consul::of(&agent).ready();
    assert!(consul.put("watched", "1"));
    let mut writer = HttpClient::dial(consul.address);
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let check =
        json!({ "HTTP": format!("http://{}/", silent.local_addr().unwrap()), "Interval": "1s", "Timeout": "1m" });
    for nth in 0..16 {
        let service = json!({ "Name": format!("s{nth}"), "Checks": vec![&check; 16] }).to_string();
        assert_eq!(writer.request("PUT", "/v1/agent/service/register", &[], service.as_bytes()).status, 200);
    }
    eventually("checks without descriptors", || {
        writer.get("/v1/agent/checks").text().contains("open files").then_some(())
    });
    drop(writer);
    let _questions = hold(dns_of(&agent), b"", LIMIT);
    let watch = request(
        "GET",
        &format!("/v1/kv/watched?index={}", consul.get("kv/watched").header("x-consul-index").unwrap()),
        &[],
        b"",
    );
    let _watches = hold(consul.address, &watch, LIMIT);
    assert_eq!(consul.get("status/leader").status, 200);
    eventually("a refusal", || {
        let response = consul.get("kv/watched");
        (response.status == 500 && response.text().contains("too many connections")).then_some(())
    });
    assert_leaves_room(&agent);
}

#[test]
fn a_server_rejoins_others_that_are_full_of_idle_connections() {
    let mut cluster = Cluster::prepare(Shape::of(3).direct());
    for server in &mut cluster.servers {
        server.setup = server.setup.clone().after_shell(&format!("ulimit -n {LIMIT}"));
    }
    cluster.run_all();
    cluster.until_ready();
    let leader = cluster.until_leader();
    let others = cluster.running_but(leader);
    cluster.kill(leader);
    let _idle: Vec<_> = others.iter().map(|at| hold(cluster.daemon(*at).rpc, &[6], 2 * LIMIT)).collect();
    cluster.run(leader);
    eventually("a write through the server that is back", || cluster.put(leader, "back", 1).ok());
    others.iter().for_each(|at| assert_leaves_room(cluster.daemon(*at)));
}
