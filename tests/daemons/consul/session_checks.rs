//! Consul sessions tied to the checks of an agent or of an agentless node. Both kinds survive restarts and restores.

use std::net::TcpListener;

use rustix::process::Signal;

use crate::consul::discovery::{NXDOMAIN, PORTS, put, register};
use crate::rig::consul::Consul;
use crate::rig::dns::until_dig;
use crate::rig::{Daemon, Value, eventually, json, own_address};
use crate::services::agent::start_agent;

/// Creates a session with these fields, which then holds a key.
#[track_caller]
fn holder(consul: &Consul, key: &str, fields: Value) -> String {
    let id = consul.session(&fields.to_string());
    assert!(consul.put(&format!("{key}?acquire={id}"), ""));
    id
}

#[track_caller]
fn refusal(consul: &Consul, fields: Value) -> String {
    let response = consul.request("PUT", "session/create", fields.to_string());
    assert_eq!(response.status, 500, "{}", response.text());
    response.text().trim().to_owned()
}

#[test]
fn a_session_ends_with_the_check_that_a_program_has_just_registered() {
    let server = Daemon::start(PORTS);
    let agent = start_agent(&server, PORTS);
    let consul = Consul::of(&agent).ready();
    let passing = json!({ "TTL": "1h", "Status": "passing" });
    register(&consul, ("web", 1), json!({ "Check": passing }), 200);
    let web = holder(&consul, "web", json!({ "ServiceChecks": [{ "ID": "service:i/1" }], "Behavior": "delete" }));
    let info = &consul.get(&format!("session/info/{web}")).json()[0];
    assert_eq!(info["NodeChecks"], json!(["serfHealth"]));
    assert_eq!(info["ServiceChecks"], json!([{ "ID": "service:i/1", "Namespace": "" }]));

    let of_disk = json!({ "Checks": ["serfHealth", "disk"], "TTL": "1h" });
    assert_eq!(refusal(&consul, of_disk.clone()), "Missing check 'disk' registration");
    put(&consul, "check/register", json!({ "Name": "disk", "TTL": "1h" }), 200);
    assert_eq!(refusal(&consul, of_disk.clone()), "Check 'disk' is in critical state");
    put(&consul, "check/pass/disk", Value::Null, 200);
    let disk = holder(&consul, "disk", of_disk);

    for path in ["check/warn/disk", "maintenance?enable=true", "service/maintenance/i/1?enable=true"] {
        put(&consul, path, Value::Null, 200);
    }
    register(&consul, ("web", 1), json!({ "Check": passing, "Tags": ["new"] }), 200);
    assert_eq!([consul.renew(&web), consul.renew(&disk)], [200, 200]);
    put(&consul, "check/fail/disk", Value::Null, 200);
    assert_eq!([consul.renew(&web), consul.renew(&disk)], [200, 404]);
    assert!(server.log.until("Consul session ended with its checks").contains("'disk' is in critical state"));
    let rival = consul.session("");
    assert!(consul.entry("disk")["Session"].is_null() && !consul.put(&format!("disk?acquire={rival}"), ""));
    put(&consul, "service/deregister/i/1", Value::Null, 200);
    assert_eq!((consul.renew(&web), consul.entry("web")), (404, Value::Null));
}

#[test]
fn a_session_outlasts_the_silence_and_the_restart_of_its_agent_but_not_a_configured_check() {
    let (server, listener) = (Daemon::start(PORTS), TcpListener::bind(own_address()).unwrap());
    let target = listener.local_addr().unwrap();
    let check = format!("{{ name = 'up', tcp = '{target}', interval = '1s', failures = 1 }}");
    let agent = start_agent(&server, &format!("[[node.service]]\nname = 'web'\nport = 80\ncheck = {check}\n"));
    let consul = Consul::of(&server).ready();
    let until_passing = |count: usize| {
        eventually("the health of web", || {
            let all = consul.get("health/service/web?passing").json();
            (all.as_array()?.len() == count).then_some(all)
        })
    };
    let id = until_passing(1)[0]["Checks"][1]["CheckID"].clone();
    let session = holder(&consul, "k", json!({ "Node": "n1", "Checks": [id] }));
    agent.signal(Signal::STOP);
    until_passing(0);
    let _agent = agent.killed_and_again();
    until_passing(1);
    assert_eq!(consul.entry("k")["Session"], session);
    drop(listener);
    eventually("the end of the session", || (consul.renew(&session) == 404).then_some(()));
}

fn set_status(consul: &Consul, status: &str) {
    let check = json!({ "CheckID": "up", "ServiceID": "db", "Status": status });
    let body = json!({ "Node": "rds", "Address": "192.0.2.9", "Service": { "Service": "db" }, "Check": check });
    assert!(consul.done("PUT", "catalog/register", body.to_string()));
}

/// Takes a service without an agent, and a session that names its check, through a restart and two restores.
fn restart_and_restore(server: Daemon) {
    let consul = Consul::of(&server).ready();
    let directory = tempfile::tempdir().unwrap();
    let [empty, full] = ["empty.snap", "full.snap"].map(|name| directory.path().join(name).display().to_string());
    server.holdfast(&["operator", "snapshot", "save", &empty]).ok();
    set_status(&consul, "passing");
    let id = holder(&consul, "k", json!({ "Node": "rds", "NodeChecks": ["up"] }));
    server.holdfast(&["operator", "snapshot", "save", &full]).ok();

    let server = server.killed_and_again();
    let consul = Consul::of(&server).ready();
    for (file, answer) in [(None, Ok(vec![9])), (Some(&empty), NXDOMAIN), (Some(&full), Ok(vec![9]))] {
        if let Some(file) = file {
            server.holdfast(&["operator", "snapshot", "restore", file]).ok();
        }
        until_dig(&server, "db", answer);
        assert_eq!(consul.get(&format!("session/info/{id}")).json()[0]["NodeChecks"], json!(["up"]), "{file:?}");
        assert_eq!(consul.entry("k")["Session"], id, "{file:?}");
    }
    set_status(&consul, "critical");
    assert_eq!((consul.renew(&id), &consul.entry("k")["Session"]), (404, &Value::Null));
    server.holdfast(&["operator", "snapshot", "restore", &full]).ok();
    until_dig(&server, "db", Ok(vec![9]));
    assert_eq!(consul.renew(&id), 404);
}

#[test]
fn a_service_without_an_agent_and_its_session_survive_a_restart_and_a_restore() {
    restart_and_restore(Daemon::start(PORTS));
}

#[cfg(feature = "postgres")]
#[test]
#[ignore = "needs PostgreSQL"]
fn a_service_without_an_agent_and_its_session_survive_in_postgresql() {
    let database = crate::rig::postgres::Postgres::start();
    restart_and_restore(Daemon::start(&format!("{PORTS}{}", database.tables(""))));
}
