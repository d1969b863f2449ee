//! A cluster set up as in holdfast-cluster(7), with TLS and tokens, whose hosts can be copied, wiped and moved, or
//! have their clocks set, while `holdfast bench check` runs against it.

use std::fs;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use rustix::process::Signal;
use serde_json::{Value, json};
use tempfile::TempDir;

use super::clock::FakeClock;
use super::disks::SmallDisk;
use super::doors::own_address;
use super::servers::{Cluster, Shape};
use crate::rig::cli::{self, Follow, Ran};
#[cfg(feature = "postgres")]
use crate::rig::postgres::Postgres;
use crate::rig::tls::{Authority, Files};
use crate::rig::{Daemon, Setup, http, require, until};

/// Time limit of an HTTP request, above the time for which a server holds a call without a leader.
const HTTP_TIMEOUT: Duration = Duration::from_secs(8);
/// Lifetime of the servers' certificates, which must outlast a clock that is set a year ahead.
const CERTIFICATE_DAYS: u64 = 3 * 365;

/// Asserts that these figures of a bench are above zero.
#[track_caller]
pub fn assert_figures(results: &Value, keys: &[&str]) {
    for key in keys {
        assert!(results[key].as_f64().is_some_and(|figure| figure > 0.0), "{key} in {results:#}");
    }
}

/// The addresses of a host.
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

/// A host with a data directory, on which a server may run.
pub struct Host {
    pub name: String,
    pub ports: Ports,
    pub daemon: Option<Daemon>,
    pub setup: Setup,
    /// More lines of the table `[cluster]`, which may be followed by its subtables.
    pub cluster_lines: String,
    clock: Option<FakeClock>,
    /// The configuration tables that all hosts share.
    tables: String,
    token: String,
}

impl Host {
    /// Starts the server, with the hosts at `join` as its join list.
    pub fn start(&mut self, join: &[Ports]) {
        let join: Vec<String> = join.iter().map(|ports| ports.rpc.to_string()).collect();
        let cluster = format!("[cluster]\nbootstrap_expect = 3\njoin = {join:?}\nmin_free_space = \"16MiB\"");
        let config = format!("name = {:?}\n{cluster}\n{}\n{}", self.name, self.cluster_lines, self.tables);
        let setup = self.setup.clone().rpc(&self.ports.rpc.to_string()).http(&self.ports.http.to_string());
        let setup = setup.config(&config);
        self.daemon = Some(match &self.clock {
            Some(clock) => clock.start(setup),
            None => setup.start(),
        });
    }

    /// Shuts the server down in order.
    pub fn stop(&mut self) {
        self.daemon.take().unwrap().stop();
    }

    pub fn daemon(&self) -> &Daemon {
        self.daemon.as_ref().unwrap()
    }

    /// Returns the clock that [`SecuredCluster::fake_clocks`] gave to this host.
    pub fn clock(&self) -> &FakeClock {
        self.clock.as_ref().unwrap()
    }

    pub fn is_running(&mut self) -> bool {
        self.daemon.as_mut().is_some_and(|daemon| daemon.child.try_wait().unwrap().is_none())
    }

    /// Makes an HTTP request with the management token. Returns the status and the body, or 0 and the I/O error.
    pub fn ask(&self, method: &str, target: &str, body: &str) -> (u16, String) {
        self.ask_with_token(&self.token, method, target, body)
    }

    pub fn ask_with_token(&self, token: &str, method: &str, target: &str, body: &str) -> (u16, String) {
        let token = format!("X-Nomad-Token: {token}");
        match http::try_once(self.ports.http, method, target, &[&token], body.as_bytes(), HTTP_TIMEOUT) {
            Ok(answer) => (answer.status, answer.text()),
            Err(error) => (0, format!("{error:?}")),
        }
    }

    /// Makes an HTTP request that must have status 200, and returns its JSON body.
    pub fn json(&self, method: &str, target: &str, body: &str) -> Result<Value, String> {
        match self.ask(method, target, body) {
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

    /// Returns the members of the cluster that this host belongs to, ordered by address.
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

    /// Replaces the data directory with that of `other`, whose server must be stopped or suspended.
    pub fn copy_data_from(&self, other: &Host) {
        self.wipe();
        let (from, to) = (other.setup.data_dir(), self.setup.data_dir());
        assert!(Command::new("cp").args(["-a", "--sparse=always", "-T"]).arg(from).arg(to).status().unwrap().success());
    }

    pub fn wipe(&self) {
        if self.setup.data_dir().exists() {
            fs::remove_dir_all(self.setup.data_dir()).unwrap();
        }
    }

    /// Returns a handle through which another thread can call this host's server.
    pub fn handle(&self) -> Host {
        Host { ports: self.ports, ..self.sibling(self.name.clone()) }
    }

    /// Returns a host with the same configuration and an empty disk, but another name and other addresses.
    fn sibling(&self, name: String) -> Host {
        let (tables, token) = (self.tables.clone(), self.token.clone());
        Host { token, cluster_lines: self.cluster_lines.clone(), ..Host::new(name, tables) }
    }

    fn new(name: String, tables: String) -> Host {
        let (ports, setup) = (Ports::unused(), Setup::new("").without_leader().filter("info"));
        Host {
            name,
            ports,
            daemon: None,
            setup,
            cluster_lines: String::new(),
            clock: None,
            tables,
            token: String::new(),
        }
    }
}

pub fn ports_of(hosts: &[Host]) -> Vec<Ports> {
    hosts.iter().map(|host| host.ports).collect()
}

/// Starts the servers of `hosts`, each with all of them as its join list.
pub fn start_all(hosts: &mut [Host]) {
    let join = ports_of(hosts);
    hosts.iter_mut().for_each(|host| host.start(&join));
}

/// Copies running hosts at one moment, like a snapshot of their virtual machines. The copies have other names and
/// addresses, and are not started.
pub fn copies_of(hosts: &[Host]) -> Vec<Host> {
    let copies: Vec<Host> = hosts.iter().map(|host| host.sibling(format!("copy-of-{}", host.name))).collect();
    hosts.iter().for_each(|host| host.daemon().signal(Signal::STOP));
    copies.iter().zip(hosts).for_each(|(copy, host)| copy.copy_data_from(host));
    hosts.iter().for_each(|host| host.daemon().signal(Signal::CONT));
    copies
}

/// Waits until exactly `hosts` are the members of a cluster, all vote, report no condition and accept writes.
#[track_caller]
pub fn until_whole(hosts: &[Host]) -> Vec<Member> {
    let mut expected: Vec<(String, bool)> = hosts.iter().map(|host| (host.ports.rpc.to_string(), true)).collect();
    expected.sort();
    until("a healthy cluster of exactly these voters", || {
        for host in hosts {
            host.green()?;
            host.put("rig/whole")?;
        }
        let members = hosts[0].members()?;
        let found: Vec<(String, bool)> = members.iter().map(|one| (one.address.clone(), one.is_voter)).collect();
        require(found == expected, &members).map(|()| members)
    })
}

/// Three hosts with their certificates and management token.
pub struct SecuredCluster {
    /// The hosts' small disks, if any. They are unmounted before the hosts' folders are removed.
    pub disks: Vec<SmallDisk>,
    pub hosts: Vec<Host>,
    /// Unused addresses that the hosts can move to. The bench knows them from its start.
    pub spare: Vec<Ports>,
    /// The database of the engine postgres, which outlives the servers.
    #[cfg(feature = "postgres")]
    database: Option<Postgres>,
    folder: TempDir,
    /// A cluster without servers, which counts this one against the limit on concurrent clusters.
    _turn: Cluster,
}

impl SecuredCluster {
    /// Creates the hosts without starting a server.
    pub fn prepare() -> SecuredCluster {
        let turn = Cluster::prepare(Shape::of(0));
        let (authority, folder) = (Authority::new(), tempfile::tempdir().unwrap());
        let files =
            Files::write(folder.path(), &authority, &authority.issue_for("server.global.nomad", 1, CERTIFICATE_DAYS));
        let admin = authority.issue_for("cli.global.nomad", 2, CERTIFICATE_DAYS);
        fs::write(folder.path().join("admin.pem"), admin.certificate.pem()).unwrap();
        fs::write(folder.path().join("admin-key.pem"), admin.key.serialize_pem()).unwrap();
        let tls = files.table("verify_server_hostname = true");
        let tables = format!("[acl]\nenabled = true\n[locks]\nmin_ttl = \"2s\"\n{tls}");
        let host = |number: usize| Host::new(format!("s{number}"), tables.clone());
        let (hosts, spare) = ((1..=3).map(host).collect(), (1..=3).map(|_| Ports::unused()).collect());
        SecuredCluster {
            disks: Vec::new(),
            hosts,
            spare,
            #[cfg(feature = "postgres")]
            database: None,
            folder,
            _turn: turn,
        }
    }

    /// Selects the engine postgres, with a new database.
    #[cfg(feature = "postgres")]
    pub fn on_postgres(mut self) -> SecuredCluster {
        let database = Postgres::start();
        let lease = "lease_duration = \"5s\"\nlease_refresh = \"300ms\"";
        let lines = format!("engine = \"postgres\"\n[cluster.postgres]\nurl = {:?}\n{lease}", database.url());
        self.hosts.iter_mut().for_each(|host| host.cluster_lines.clone_from(&lines));
        self.database = Some(database);
        self
    }

    #[cfg(feature = "postgres")]
    pub fn database(&self) -> &Postgres {
        self.database.as_ref().unwrap()
    }

    /// Makes the servers use the revocation lists in `crl.pem` of [`SecuredCluster::folder`], from their next start on.
    pub fn use_revocation_lists(&mut self) {
        let line = format!("crl_file = {:?}\n", self.folder().join("crl.pem"));
        self.hosts.iter_mut().for_each(|host| host.tables.push_str(&line));
    }

    /// Gives each host a clock of its own, from its next start on. Skips the test where libfaketime is missing.
    pub fn fake_clocks(&mut self) {
        self.hosts.iter_mut().for_each(|host| host.clock = Some(FakeClock::new(&host.setup)));
    }

    /// Sets every host's clock to the real time plus `seconds`.
    pub fn set_clocks_ahead(&self, seconds: i64) {
        self.hosts.iter().for_each(|host| host.clock().set_ahead(seconds));
    }

    /// Kills all servers, and deletes their data directories and the contents of their database.
    pub fn lose_everything(&mut self) {
        self.hosts.iter_mut().for_each(|host| host.daemon = None);
        self.hosts.iter().for_each(Host::wipe);
        self.set_token("");
        #[cfg(feature = "postgres")]
        if let Some(database) = &self.database {
            database.sql("DROP SCHEMA holdfast CASCADE");
        }
    }

    /// Returns the secret of the management token that the test uses.
    pub fn token(&self) -> String {
        self.hosts[0].token.clone()
    }

    pub fn set_token(&mut self, secret: &str) {
        self.hosts.iter_mut().for_each(|host| secret.clone_into(&mut host.token));
    }

    /// Puts each data directory on a disk of its own. Skips the test where mounting is not allowed.
    pub fn mount_small_disks(&mut self, size: &str) {
        self.disks = self.hosts.iter().map(|host| SmallDisk::at(&host.setup.data_dir(), size)).collect();
    }

    /// Starts the servers, creates the management token and waits until the cluster is healthy.
    pub fn bootstrap(&mut self) {
        start_all(&mut self.hosts);
        let token = until("the first token", || self.hosts[0].json("POST", "/v1/acl/bootstrap", ""));
        self.set_token(token["SecretID"].as_str().unwrap());
        // By default a new server waits 10 s for its vote.
        until("a short stabilization time", || {
            let path = "/v1/operator/autopilot/configuration";
            let mut config = self.hosts[0].get(path)?;
            config["ServerStabilizationTime"] = "500ms".into();
            self.hosts[0].json("PUT", path, &config.to_string())
        });
        until_whole(&self.hosts);
    }

    /// Starts one server with the usual join list.
    pub fn start(&mut self, at: usize) {
        let join = ports_of(&self.hosts);
        self.hosts[at].start(&join);
    }

    /// Returns the position of the leader.
    pub fn leader(&self) -> usize {
        until("a leader", || {
            let named = self.hosts[0].get("/v1/status/leader")?;
            self.hosts.iter().position(|host| named == host.ports.rpc.to_string()).ok_or_else(|| named.to_string())
        })
    }

    /// Returns the command-line program with the management token and the certificate `admin.pem`.
    pub fn cli(&self) -> Command {
        let mut command = cli::program();
        command.current_dir(self.folder.path()).env("HOLDFAST_TOKEN", &self.hosts[0].token);
        command.env("HOLDFAST_CA_FILE", "ca.pem").env("HOLDFAST_CERT_FILE", "admin.pem");
        command.env("HOLDFAST_KEY_FILE", "admin-key.pem");
        command
    }

    /// Returns the folder in which the command-line program runs.
    pub fn folder(&self) -> &Path {
        self.folder.path()
    }

    /// Runs a command line against the first host, with the management token.
    pub fn holdfast(&self, line: &str) -> Ran {
        let address = self.hosts[0].ports.rpc.to_string();
        Ran::of(self.cli().env("HOLDFAST_RPC_ADDR", address).args(line.split(' ')).output().unwrap())
    }

    /// Saves or restores the test's one snapshot.
    pub fn snapshot(&self, verb: &str) -> Ran {
        self.holdfast(&format!("operator snapshot {verb} saved.snap"))
    }

    /// Lists one address of every host and of every spare.
    fn addresses(&self, port: fn(&Ports) -> SocketAddr) -> String {
        let all = [ports_of(&self.hosts), self.spare.clone()].concat();
        all.iter().map(|ports| port(ports).to_string()).collect::<Vec<_>>().join(",")
    }

    /// Returns the option with which the bench watches the health of every host.
    pub fn health_option(&self) -> String {
        format!("--health {}", self.addresses(|ports| ports.http))
    }

    /// Starts a light `bench check` with more `options`, and waits until it holds a lock.
    pub fn start_bench(&self, options: &str) -> Follow {
        let load = "--writers 2 --readers 1 --watchers 18 --pause 100ms --lock-ttl 3s --duration 15m --history history";
        let mut command = self.cli();
        command.args(["--json", "--timeout", "5s", "--address", &self.addresses(|ports| ports.rpc), "bench", "check"]);
        command.args(options.split(' ')).args(load.split(' '));
        let bench = Follow::start(&mut command);
        until("the bench's locks", || {
            let locks = self.hosts[0].get("/v1/holdfast/locks")?.to_string();
            require(locks.contains("/lock/1"), (locks, bench.err.lines()))
        });
        bench
    }

    /// Waits until the bench has created more variables and passed on its first lock.
    #[track_caller]
    pub fn until_bench_advances(&self) {
        let progress = || {
            let listed = self.hosts[0].get("/v1/vars?prefix=bench/")?;
            let vars = listed.as_array().unwrap();
            let lock = vars.iter().find(|var| var["Path"].as_str().unwrap().ends_with("/lock/0"));
            Ok((vars.len(), lock.and_then(|lock| lock["ModifyIndex"].as_u64())))
        };
        let before = until("the bench's variables", progress);
        until("the bench to advance", || {
            let now = progress()?;
            require(now.0 >= before.0 + 10 && now.1 > before.1, (before, now))
        });
    }

    /// Ends the bench, asserts that it checked everything, found nothing and left nothing, and returns its figures.
    pub fn finish_bench(&self, mut bench: Follow) -> Value {
        bench.signal(Signal::INT);
        assert_eq!(bench.status(), Some(130), "{:?}", bench.err.lines());
        bench.out.until_end();
        let report: Value = serde_json::from_str(&bench.out.lines().join("\n")).unwrap();
        let verdict = self.holdfast("bench check --verify history");
        assert_eq!(verdict.status, Some(0), "{}{}", verdict.out, verdict.err);
        assert_eq!(until("a list", || self.hosts[0].get("/v1/vars?prefix=bench/")), json!([]), "{report:#}");
        report["results"].clone()
    }
}
