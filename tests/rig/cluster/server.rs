//! One server of a cluster: its configuration, addresses and data directory, and the daemon while it runs.

use std::fs;
use std::net::SocketAddr;
use std::process::Command;
use std::time::Duration;

use serde_json::{Value, json};

use super::clock::{FakeClock, unlink_shared_memory};
use super::network::LinkProxy;
use crate::rig::{Daemon, Setup, http, own_address, require};

/// Time limit of an HTTP request, above the time for which a server holds a call without a leader.
const HTTP_TIMEOUT: Duration = Duration::from_secs(8);

/// The size of a test cluster and the configuration that its servers share.
#[derive(Clone)]
pub struct Shape {
    pub count: usize,
    pub expect: usize,
    /// Top-level configuration lines, outside any TOML table.
    pub top: String,
    /// TOML tables to append after those that the rig generates.
    pub tables: String,
    /// Lines of `[cluster]`.
    pub cluster: String,
    /// Servers reach each other without proxies: for measurements.
    pub direct: bool,
    /// Servers are set up as in holdfast-cluster(7): one join list for all, fixed HTTP addresses and default limits.
    pub follows_manual: bool,
}

impl Shape {
    /// Returns the settings for `count` servers that bootstrap one cluster.
    pub fn of(count: usize) -> Shape {
        let empty = String::new;
        Shape {
            count,
            expect: count,
            top: empty(),
            tables: empty(),
            cluster: empty(),
            direct: false,
            follows_manual: false,
        }
    }

    pub fn tables(mut self, tables: &str) -> Shape {
        tables.clone_into(&mut self.tables);
        self
    }

    pub fn cluster(mut self, lines: &str) -> Shape {
        lines.clone_into(&mut self.cluster);
        self
    }

    pub fn direct(mut self) -> Shape {
        self.direct = true;
        self
    }
}

/// The addresses of a server.
#[derive(Clone, Copy, Debug)]
pub struct Ports {
    pub rpc: SocketAddr,
    pub http: SocketAddr,
}

impl Ports {
    pub fn unused() -> Ports {
        Ports { rpc: own_address(), http: own_address() }
    }
}

/// A member of the Raft configuration.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Member {
    pub address: String,
    pub id: String,
    pub is_voter: bool,
}

/// One server, running or not.
pub struct Server {
    pub name: String,
    /// The addresses at which others reach it.
    pub ports: Ports,
    pub daemon: Option<Daemon>,
    pub setup: Setup,
    /// Configuration tables that only this server has.
    pub own_tables: String,
    /// A join list that replaces the cluster's.
    pub join: Option<Vec<SocketAddr>>,
    pub is_paused: bool,
    /// The proxy at `ports.rpc`, unless the server is down or listens there itself.
    pub(super) proxy: Option<LinkProxy>,
    pub(super) clock: Option<FakeClock>,
    /// The secret of the management token, if there is one.
    pub(super) token: String,
}

impl Server {
    pub(super) fn new(name: String) -> Server {
        Server {
            name,
            ports: Ports::unused(),
            daemon: None,
            setup: Setup::new("").without_leader().filter("info"),
            own_tables: String::new(),
            join: None,
            is_paused: false,
            proxy: None,
            clock: None,
            token: String::new(),
        }
    }

    fn config(&self, shape: &Shape, join: &[SocketAddr]) -> String {
        let Server { name, ports, own_tables, .. } = self;
        let Shape { top, cluster, tables, expect, .. } = shape;
        let (mut join, mut rig_tables) = (join.to_vec(), String::new());
        if !shape.follows_manual {
            join.retain(|address| *address != ports.rpc);
            rig_tables = format!(
                "[advertise]\nrpc = \"{}\"\n[limits]\nrpc_max_conns_per_client = 0\nhttp_max_conns_per_client = 0",
                ports.rpc
            );
        }
        let join: Vec<String> = self.join.as_ref().unwrap_or(&join).iter().map(SocketAddr::to_string).collect();
        format!(
            "name = {name:?}\n{top}\n[cluster]\nbootstrap_expect = {expect}\njoin = {join:?}\n{cluster}\n\
             {rig_tables}\n{tables}\n{own_tables}\n"
        )
    }

    /// Starts a server that is outside of the rig's cluster, such as a copy, and waits until it listens.
    #[track_caller]
    pub fn start(&mut self, shape: &Shape, join: &[SocketAddr]) {
        self.spawn(shape, join);
        self.until_listening();
    }

    /// Starts the daemon on its existing data, without waiting for it to listen.
    #[track_caller]
    pub(super) fn spawn(&mut self, shape: &Shape, join: &[SocketAddr]) {
        assert!(self.daemon.is_none(), "{} runs", self.name);
        let mut setup = self.setup.clone().config(&self.config(shape, join));
        if shape.direct {
            setup = setup.rpc(&self.ports.rpc.to_string());
        }
        if shape.follows_manual {
            setup = setup.http(&self.ports.http.to_string());
        }
        self.daemon = Some(self.clock.as_ref().map_or_else(|| setup.spawn(), |clock| clock.spawn(setup.clone())));
        (self.setup, self.is_paused) = (setup, false);
    }

    #[track_caller]
    pub(super) fn until_listening(&mut self) {
        let daemon = self.daemon.as_mut().unwrap();
        daemon.take_ports();
        self.ports.http = daemon.http;
        if self.clock.is_some() {
            unlink_shared_memory(daemon.child.id());
        }
    }

    /// Shuts the server down gracefully.
    pub fn stop(&mut self) {
        self.daemon.take().unwrap().stop();
    }

    pub fn daemon(&self) -> &Daemon {
        self.daemon.as_ref().unwrap_or_else(|| panic!("{} is down", self.name))
    }

    /// Returns the clock that [`super::Cluster::fake_clocks`] gave to this server.
    pub fn clock(&self) -> &FakeClock {
        self.clock.as_ref().unwrap()
    }

    pub fn is_running(&mut self) -> bool {
        self.daemon.as_mut().is_some_and(|daemon| daemon.child.try_wait().unwrap().is_none())
    }

    /// Makes an HTTP request with the management token. Returns the status and the body, or 0 and the I/O error.
    pub fn request(&self, method: &str, target: &str, body: &str) -> (u16, String) {
        self.request_with_token(&self.token, method, target, body)
    }

    pub fn request_with_token(&self, token: &str, method: &str, target: &str, body: &str) -> (u16, String) {
        let token = format!("X-Nomad-Token: {token}");
        match http::try_once(self.ports.http, method, target, &[&token], body.as_bytes(), HTTP_TIMEOUT) {
            Ok(response) => (response.status, response.text()),
            Err(error) => (0, format!("{error:?}")),
        }
    }

    /// Makes an HTTP request that must have status 200, and returns its JSON body.
    pub fn json(&self, method: &str, target: &str, body: &str) -> Result<Value, String> {
        match self.request(method, target, body) {
            (200, text) => Ok(serde_json::from_str(&text).unwrap_or(Value::Null)),
            (status, text) => Err(format!("{} answered {method} {target} with {status}: {text}", self.name)),
        }
    }

    pub fn get(&self, target: &str) -> Result<Value, String> {
        self.json("GET", target, "")
    }

    pub fn put(&self, path: &str) -> Result<Value, String> {
        self.json("PUT", &format!("/v1/var/{path}"), &json!({ "Items": { "by": self.name } }).to_string())
    }

    /// Acquires, renews or releases the lock at `path`. Its TTL outlasts any test.
    pub fn lock(&self, verb: &str, path: &str, id: &str) -> Result<Value, String> {
        let body = json!({ "Lock": { "ID": id, "TTL": "10m" } }).to_string();
        self.json("PUT", &format!("/v1/var/{path}?lock-{verb}"), &body)
    }

    /// Succeeds if the server reports no condition, not even a degraded one.
    pub fn green(&self) -> Result<(), String> {
        let report = self.get("/v1/agent/health")?;
        require(report["server"]["message"] == "ok", (&self.name, report.to_string()))
    }

    /// Returns the members of the cluster that this server belongs to, ordered by address.
    pub fn members(&self) -> Result<Vec<Member>, String> {
        let listed = self.get("/v1/operator/raft/configuration")?;
        let text = |value: &Value| value.as_str().unwrap().to_owned();
        let member = |one: &Value| Member {
            address: text(&one["Address"]),
            id: text(&one["ID"]),
            is_voter: one["Voter"] == true,
        };
        let mut members: Vec<Member> = listed["Servers"].as_array().unwrap().iter().map(member).collect();
        members.sort();
        Ok(members)
    }

    /// Replaces the data directory with that of `other`, which must be stopped or suspended.
    pub fn copy_data_from(&self, other: &Server) {
        self.wipe();
        let (from, to) = (other.setup.data_dir(), self.setup.data_dir());
        assert!(Command::new("cp").args(["-a", "--sparse=always", "-T"]).arg(from).arg(to).status().unwrap().success());
    }

    pub fn wipe(&self) {
        if self.setup.data_dir().exists() {
            fs::remove_dir_all(self.setup.data_dir()).unwrap();
        }
    }

    /// Returns a handle through which another thread can call this server.
    pub fn handle(&self) -> Server {
        Server { ports: self.ports, ..self.sibling(self.name.clone()) }
    }

    /// Returns a server with the same token, but with an empty disk, another name and other addresses.
    pub(super) fn sibling(&self, name: String) -> Server {
        Server { token: self.token.clone(), ..Server::new(name) }
    }
}

/// Returns the RPC addresses of `servers`.
pub fn join_list(servers: &[Server]) -> Vec<SocketAddr> {
    servers.iter().map(|server| server.ports.rpc).collect()
}
