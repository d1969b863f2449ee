//! Checks whose target is a port of holdfast itself: their probes never count as local callers.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};

use crate::consul::discovery::{PORTS, put};
use crate::rig::consul::Consul;
use crate::rig::{Daemon, HttpClient, TIMEOUT, Value, eventually, json};
use crate::services::agent::start_agent;

const REFUSED: &str = "the probe of a check may only read";

/// Registers a service with this check, and returns the check's status and output after its first probe.
#[track_caller]
fn probe(consul: &Consul, id: &str, mut check: Value) -> String {
    (check["CheckID"], check["Interval"]) = (json!(id), json!("200ms"));
    put(consul, "service/register", json!({ "Name": id, "Port": 1, "Check": check }), 200);
    eventually("the first probe", || {
        let check = &consul.get("agent/checks").json()[id];
        let result = format!("{} {}", check["Status"].as_str()?, check["Output"].as_str()?);
        (result.starts_with("passing") || result.contains("status ")).then_some(result)
    })
}

/// Returns a URL that answers each request without a body with a redirect that keeps its method.
fn redirect_to(location: String) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            BufReader::new(&stream).lines().map_while(Result::ok).find(String::is_empty);
            let _ = write!(stream, "HTTP/1.1 307 Moved\r\nLocation: {location}\r\n\r\n");
        }
    });
    url
}

#[test]
fn a_probe_changes_nothing_at_its_own_agent_or_at_another_process() {
    let server = Daemon::start(PORTS);
    let agent = start_agent(&server, PORTS);
    let (other, own) = (Consul::of(&server).ready(), Consul::of(&agent));
    put(&own, "service/register", json!({ "Name": "kept", "Port": 1 }), 200);
    let deregister = format!("http://{}/v1/agent/service/deregister/kept", own.address);
    let key = format!("http://{}/v1/kv/x", other.address);
    let headers = json!({ "Holdfast-Check": ["0"], "User-Agent": ["curl"] });
    for (id, check) in [
        ("own", json!({ "HTTP": deregister, "Method": "PUT" })),
        ("other", json!({ "HTTP": key, "Method": "PUT", "Body": "v" })),
        ("disguised", json!({ "HTTP": key, "Method": "PUT", "Header": headers })),
        ("redirected", json!({ "HTTP": redirect_to(deregister.clone()), "Method": "PUT" })),
        ("listing", json!({ "HTTP": format!("http://{}/v1/holdfast/connections", agent.http) })),
    ] {
        let result = probe(&own, id, check);
        assert!(result.starts_with("critical") && result.contains(REFUSED), "{id}: {result}");
    }
    assert_eq!(other.entry("x"), Value::Null);
    assert_eq!(own.get("agent/services").json()["kept"]["Service"], "kept");
    let health = probe(&own, "health", json!({ "HTTP": format!("http://{}/v1/agent/health", server.http) }));
    assert!(health.starts_with("passing"), "{health}");
}

#[test]
fn a_probe_does_not_get_the_token_of_local_callers() {
    let server = Daemon::start("acl.enabled = true");
    let token = HttpClient::dial(server.http).request("PUT", "/v1/acl/bootstrap", &[], b"{}").json();
    let (token, file) = (token["SecretID"].as_str().unwrap(), server.setup.folder().join("token"));
    fs::write(&file, token).unwrap();
    let files = ["relay", "node", "consul"].map(|table| format!("{table}.token_file = {file:?}\n")).concat();
    let agent = start_agent(&server, &format!("{PORTS}{files}"));
    let consul = Consul::of(&agent).ready();
    assert!(consul.put("x", "v"));
    let url = format!("http://{}/v1/kv/x", consul.address);
    let without = probe(&consul, "without", json!({ "HTTP": url }));
    assert!(without.starts_with("critical") && without.contains("status 403"), "{without}");
    let with = probe(&consul, "with", json!({ "HTTP": url, "Header": { "X-Consul-Token": [token] } }));
    assert!(with.starts_with("passing"), "{with}");
}

#[test]
fn the_mark_of_a_probe_refuses_writes_and_does_not_relax_the_origin_policy() {
    let server = Daemon::start(PORTS);
    let consul = Consul::of(&server).ready();
    let send = |method, headers: &[&str]| HttpClient::dial(consul.address).request(method, "/v1/kv/x", headers, b"");
    assert!(send("PUT", &["Holdfast-Check: 1"]).text().contains(REFUSED));
    assert_eq!(send("GET", &["Holdfast-Check: 1"]).status, 404);
    let mut stream = TcpStream::connect(consul.address).unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    stream.write_all(b"GET /v1/kv/x HTTP/1.1\r\nHost: rebound.example\r\nHoldfast-Check: 1\r\n\r\n").unwrap();
    assert_eq!(BufReader::new(stream).lines().next().unwrap().unwrap(), "HTTP/1.1 403 Forbidden");
}
