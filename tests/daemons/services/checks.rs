//! Checks with a real server and agent: several for an instance, those of the node, their display, and TTLs.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use rustix::process::Signal;

use crate::consul::discovery::{NXDOMAIN, PORTS, put, register};
use crate::rig::consul::Consul;
use crate::rig::dns::{dig, until_dig};
use crate::rig::{Daemon, HttpClient, Value, eventually, json, quiet_for, require, until};
use crate::services::agent::{config, start_agent};

/// An HTTP server that answers every request with the same status, and with the request as its body.
struct Site {
    address: SocketAddr,
    status: Arc<Mutex<u16>>,
}

impl Site {
    fn start() -> Site {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let site = Site { address: listener.local_addr().unwrap(), status: Arc::new(Mutex::new(200)) };
        let status = Arc::downgrade(&site.status);
        std::thread::spawn(move || {
            for mut stream in listener.incoming().flatten() {
                let (Some(status), mut request) = (status.upgrade(), [0; 1024]) else { return };
                let length = stream.read(&mut request).unwrap_or(0);
                let head = format!("HTTP/1.1 {} X\r\n\r\n\x1b[2Jdb is down ", status.lock().unwrap());
                let _ = stream.write_all(&[head.as_bytes(), &request[..length]].concat());
            }
        });
        site
    }

    fn set(&self, status: u16) {
        *self.status.lock().unwrap() = status;
    }

    fn check(&self, name: &str) -> String {
        let url = format!("http://u:hunter1@{}/{name}?key=hunter2", self.address);
        format!("{{ name = '{name}', http = '{url}', headers.Key = 'hunter3', interval = '1s', failures = 1 }}")
    }
}

/// Returns three HTTP servers, and a configuration that probes them with two checks of `web` and one node check.
fn sites_and_lines() -> ([Site; 3], String) {
    let sites = [(); 3].map(|()| Site::start());
    let [app, db, disk] = [(0, "app"), (1, "db"), (2, "disk")].map(|(nth, name)| sites[nth].check(name));
    let web = format!("{{ name = 'web', address = '192.0.2.1', port = 80, check = [{app}, {db}] }}");
    let cron = "{ name = 'cron', address = '192.0.2.2' }";
    (sites, format!("{PORTS}node.check = [{disk}]\nnode.service = [{web}, {cron}]\n"))
}

/// Waits until a command prints a line with all these words, and returns its output.
#[track_caller]
fn until_line(server: &Daemon, command: &[&str], words: &[&str]) -> String {
    until(&format!("a line with {words:?}"), || {
        let out = server.holdfast(command).out;
        require(out.lines().any(|line| words.iter().all(|word| line.contains(word))), &out).map(|()| out.clone())
    })
}

#[test]
fn every_check_of_an_instance_and_its_node_counts_and_is_shown_without_secrets() {
    let (server, ([_app, db, disk], lines)) = (Daemon::start(""), sites_and_lines());
    let agent = start_agent(&server, &lines);
    until_dig(&agent, "web", Ok(vec![1]));
    assert_eq!(HttpClient::dial(server.http).get("/v1/service/cron").json()[0]["Port"], 0);

    db.set(503);
    until_dig(&agent, "web", NXDOMAIN);
    assert_eq!(dig(&agent, "cron"), Ok(vec![2]));
    for command in [&["service", "info", "web"][..], &["node", "status", "n1"]] {
        let target = format!("http://{}/db ", db.address);
        let out = until_line(&server, command, &[&target, "critical", "status 503", "db is down"]);
        assert!(out.contains("/disk ") && out.contains("db: status 503\n"), "{out}");
        let all = out + &server.holdfast(&[command, &["--json"]].concat()).out;
        assert!(!all.contains("hunter") && !all.contains('\x1b') && !all.contains("u001b"), "{all}");
    }

    db.set(200);
    disk.set(500);
    until_dig(&agent, "cron", NXDOMAIN);
    until_line(&server, &["service", "info", "web"], &["failing", "node check disk"]);
    until_line(&server, &["service", "info", "web"], &["disk", "critical", "status 500"]);
    disk.set(200);
    until_dig(&agent, "web", Ok(vec![1]));
}

#[test]
fn a_refused_reload_is_shown_at_the_servers_until_one_succeeds() {
    let server = Daemon::start("");
    let lines = "node.service = [{ name = 'web', port = 80 }]\n";
    let agent = start_agent(&server, lines);
    agent.setup.clone().config(&config(&server, "node.servise = 1"));
    agent.signal(Signal::HUP);
    for command in [&["service", "info", "web"][..], &["node", "status", "n1"]] {
        until_line(&server, command, &["reload_refused", "notice"]);
    }
    until_line(&server, &["service", "info", "web"], &["web-", "passing"]);
    agent.setup.clone().config(&config(&server, lines));
    agent.reload();
    let conditions = || server.holdfast(&["node", "status", "n1", "--json"]).json()["agent_conditions"].clone();
    eventually("the end of the condition", || (conditions() == json!([])).then_some(()));
}

#[test]
fn an_instance_with_a_warning_stays_in_dns_but_does_not_strictly_pass() {
    let server = Daemon::start("");
    let agent = start_agent(&server, PORTS);
    let consul = Consul::of(&agent);
    register(&consul, ("web", 1), json!({ "Check": { "CheckID": "load", "Name": "Load", "TTL": "1h" } }), 200);
    put(&consul, "check/warn/load?note=busy", Value::Null, 200);
    until_dig(&agent, "web", Ok(vec![1]));
    assert_eq!(consul.get("health/service/web?passing").json(), json!([]));
    let mut at_servers = consul.get("health/state/warning").json()[0].clone();
    at_servers.as_object_mut().unwrap().retain(|name, _| !name.ends_with("Index"));
    assert_eq!(at_servers, consul.get("agent/checks").json()["load"]);
    until_line(&server, &["service", "info", "web"], &["Load", "TTL 1h", "warning", "busy"]);
}

#[test]
fn a_ttl_that_ran_out_while_the_agent_was_dead_is_critical_at_its_start() {
    let server = Daemon::start("");
    let mut agent = start_agent(&server, PORTS);
    for (host, ttl) in [(1, "3s"), (2, "1h")] {
        register(&Consul::of(&agent), ("web", host), json!({ "Check": { "TTL": ttl, "Status": "passing" } }), 200);
    }
    agent.kill();
    // The shorter TTL must run out.
    quiet_for(Duration::from_secs(3));
    let agent = start_agent(&server, PORTS);
    let checks = Consul::of(&agent).get("agent/checks").json();
    assert_eq!([&checks["service:i/1"]["Status"], &checks["service:i/2"]["Status"]], ["critical", "passing"]);
    until_dig(&agent, "web", Ok(vec![2]));
}
