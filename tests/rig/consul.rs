//! A client of the Consul listener.

use std::net::SocketAddr;

use serde_json::Value;

use super::http::Response;
use super::{Daemon, HttpClient, eventually};

/// The lines of a configuration that open the listener, with the shortest TTL that there is.
pub const LISTEN: &str = "[listen]\nconsul = \"127.0.0.1:0\"\n";
pub const SHORT_TTL: &str = "[locks]\nmin_ttl = \"2s\"\n";

/// The address of a listener, and the token to send. Each request has a connection of its own.
#[derive(Clone)]
pub struct Consul {
    pub address: SocketAddr,
    token: String,
}

impl Consul {
    /// The listener of a server or relay.
    #[track_caller]
    pub fn of(daemon: &Daemon) -> Consul {
        let line = daemon.log.until(" consul=");
        let address = line.split(" consul=").nth(1).unwrap().split_whitespace().next().unwrap().parse().unwrap();
        Consul::at(address)
    }

    pub fn at(address: SocketAddr) -> Consul {
        Consul { address, token: String::new() }
    }

    pub fn with_token(&self, token: &str) -> Consul {
        Consul { address: self.address, token: token.to_owned() }
    }

    /// Waits until values can be written, which needs a leader with a key ring.
    #[track_caller]
    pub fn ready(self) -> Consul {
        eventually("a first write", || (self.request("PUT", "kv/rig", "x").status == 200).then_some(()));
        assert!(self.done("DELETE", "kv/rig", ""));
        self
    }

    /// Sends a request for a path under `/v1/`.
    #[track_caller]
    pub fn request(&self, method: &str, path: &str, body: impl AsRef<[u8]>) -> Response {
        let token = format!("X-Consul-Token: {}", self.token);
        HttpClient::dial(self.address).request(method, &format!("/v1/{path}"), &[&token], body.as_ref())
    }

    #[track_caller]
    pub fn get(&self, path: &str) -> Response {
        self.request("GET", path, "")
    }

    /// Sends a write that must be answered with `true` or `false`.
    #[track_caller]
    pub fn done(&self, method: &str, path: &str, body: impl AsRef<[u8]>) -> bool {
        let response = self.request(method, path, body);
        assert_eq!(response.status, 200, "{method} {path}: {}", response.text());
        response.json().as_bool().unwrap()
    }

    /// Writes a key, which may have parameters.
    #[track_caller]
    pub fn put(&self, key: &str, value: impl AsRef<[u8]>) -> bool {
        self.done("PUT", &format!("kv/{key}"), value)
    }

    /// Returns a key's entry, or null if it is missing.
    #[track_caller]
    pub fn entry(&self, key: &str) -> Value {
        let response = self.get(&format!("kv/{key}"));
        assert!(matches!(response.status, 200 | 404), "{key}: {} {}", response.status, response.text());
        if response.status == 404 { Value::Null } else { response.json()[0].clone() }
    }

    /// Creates a session and returns its ID.
    #[track_caller]
    pub fn session(&self, body: &str) -> String {
        let response = self.request("PUT", "session/create", body);
        assert_eq!(response.status, 200, "{}", response.text());
        response.json()["ID"].as_str().unwrap().to_owned()
    }

    /// Renews a session and returns the status.
    #[track_caller]
    pub fn renew(&self, id: &str) -> u16 {
        self.request("PUT", &format!("session/renew/{id}"), "").status
    }
}

/// Returns the index of a read's answer.
#[track_caller]
pub fn index_of(response: &Response) -> u64 {
    assert!(response.header("x-consul-lastcontact").is_some() && response.header("x-consul-knownleader").is_some());
    response.header("x-consul-index").unwrap().parse().unwrap()
}
