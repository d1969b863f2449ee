//! A cluster set up as in holdfast-cluster(7), with TLS and tokens, whose hosts can be copied, wiped and moved, or
//! have their clocks set, while `holdfast bench check` runs against it.

use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;

use rustix::process::Signal;
use serde_json::{Value, json};

use super::clock::FakeClock;
use super::disks::SmallDisk;
use super::server::{Member, Ports, Server, Shape};
use super::servers::Cluster;
use crate::rig::cli::{self, Follow, Ran};
#[cfg(feature = "postgres")]
use crate::rig::postgres::Postgres;
use crate::rig::tls::{Authority, Files};
use crate::rig::{require, until};

/// Lifetime of the servers' certificates, which must outlast a clock that is set a year ahead.
const CERTIFICATE_DAYS: u64 = 3 * 365;

/// Asserts that these figures of a bench are above zero.
#[track_caller]
pub fn assert_figures(results: &Value, keys: &[&str]) {
    for key in keys {
        assert!(results[key].as_f64().is_some_and(|figure| figure > 0.0), "{key} in {results:#}");
    }
}

/// Copies running hosts at one moment, like a snapshot of their virtual machines. The copies have other names and
/// addresses, and are not started.
pub fn copies_of(hosts: &[Server]) -> Vec<Server> {
    let copies: Vec<Server> = hosts.iter().map(|host| host.sibling(format!("copy-of-{}", host.name))).collect();
    hosts.iter().for_each(|host| host.daemon().signal(Signal::STOP));
    copies.iter().zip(hosts).for_each(|(copy, host)| copy.copy_data_from(host));
    hosts.iter().for_each(|host| host.daemon().signal(Signal::CONT));
    copies
}

/// Waits until exactly `hosts` are the members of a cluster, all vote, report no condition and accept writes.
#[track_caller]
pub fn until_whole(hosts: &[Server]) -> Vec<Member> {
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

impl Cluster {
    /// Creates three servers with certificates and ACLs. [`Cluster::bootstrap`] starts them.
    pub fn secured() -> Cluster {
        let shape = Shape::of(3).direct().cluster("min_free_space = \"16MiB\"\n");
        let mut cluster = Cluster::prepare(Shape { follows_manual: true, ..shape });
        let (authority, folder) = (Authority::new(), &cluster.folder);
        let files =
            Files::write(folder.path(), &authority, &authority.issue_for("server.global.nomad", 1, CERTIFICATE_DAYS));
        let admin = authority.issue_for("cli.global.nomad", 2, CERTIFICATE_DAYS);
        fs::write(folder.path().join("admin.pem"), admin.certificate.pem()).unwrap();
        fs::write(folder.path().join("admin-key.pem"), admin.key.serialize_pem()).unwrap();
        let tls = files.table("verify_server_hostname = true");
        cluster.shape.tables = format!("[acl]\nenabled = true\n[locks]\nmin_ttl = \"2s\"\n{tls}");
        cluster.spare = (0..3).map(|_| Ports::unused()).collect();
        cluster
    }

    /// Selects the engine postgres, with a new database.
    #[cfg(feature = "postgres")]
    pub fn on_postgres(mut self) -> Cluster {
        let database = Postgres::start();
        let lease = "lease_duration = \"5s\"\nlease_refresh = \"300ms\"";
        let lines = format!("engine = \"postgres\"\n[cluster.postgres]\nurl = {:?}\n{lease}", database.url());
        self.shape.cluster.push_str(&lines);
        self.database = Some(database);
        self
    }

    #[cfg(feature = "postgres")]
    pub fn database(&self) -> &Postgres {
        self.database.as_ref().unwrap()
    }

    /// Makes the servers use the revocation lists in `crl.pem` of [`Cluster::folder`], from their next start on.
    pub fn use_revocation_lists(&mut self) {
        let line = format!("crl_file = {:?}\n", self.folder().join("crl.pem"));
        self.shape.tables.push_str(&line);
    }

    /// Gives each host a clock of its own, from its next start on. Skips the test where libfaketime is missing.
    pub fn fake_clocks(&mut self) {
        self.servers.iter_mut().for_each(|host| host.clock = Some(FakeClock::new(&host.setup)));
    }

    /// Sets every host's clock to the real time plus `seconds`.
    pub fn set_clocks_ahead(&self, seconds: i64) {
        self.servers.iter().for_each(|host| host.clock().set_ahead(seconds));
    }

    /// Kills all servers, and deletes their data directories and the contents of their database.
    pub fn lose_everything(&mut self) {
        self.servers.iter_mut().for_each(|host| host.daemon = None);
        self.servers.iter().for_each(Server::wipe);
        self.set_token("");
        #[cfg(feature = "postgres")]
        if let Some(database) = &self.database {
            database.sql("DROP SCHEMA holdfast CASCADE");
        }
    }

    /// Returns the secret of the management token that the test uses.
    pub fn token(&self) -> String {
        self.servers[0].token.clone()
    }

    pub fn set_token(&mut self, secret: &str) {
        self.servers.iter_mut().for_each(|host| secret.clone_into(&mut host.token));
    }

    /// Puts each data directory on a disk of its own. Skips the test where mounting is not allowed.
    pub fn mount_small_disks(&mut self, size: &str) {
        self.disks = self.servers.iter().map(|host| SmallDisk::at(&host.setup.data_dir(), size)).collect();
    }

    /// Starts the servers, creates the management token and waits until the cluster is healthy.
    pub fn bootstrap(&mut self) {
        self.run_all();
        let token = until("the first token", || self.servers[0].json("POST", "/v1/acl/bootstrap", ""));
        self.set_token(token["SecretID"].as_str().unwrap());
        // By default a new server waits 10 s for its vote.
        until("a short stabilization time", || {
            let path = "/v1/operator/autopilot/configuration";
            let mut config = self.servers[0].get(path)?;
            config["ServerStabilizationTime"] = "500ms".into();
            self.servers[0].json("PUT", path, &config.to_string())
        });
        until_whole(&self.servers);
    }

    /// Returns the position of the leader.
    pub fn leader(&self) -> usize {
        until("a leader", || {
            let named = self.servers[0].get("/v1/status/leader")?;
            self.servers.iter().position(|host| named == host.ports.rpc.to_string()).ok_or_else(|| named.to_string())
        })
    }

    /// Returns the command-line program with the management token and the certificate `admin.pem`.
    pub fn cli(&self) -> Command {
        let mut command = cli::program();
        command.current_dir(self.folder.path()).env("HOLDFAST_TOKEN", &self.servers[0].token);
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
        let address = self.servers[0].ports.rpc.to_string();
        Ran::of(self.cli().env("HOLDFAST_RPC_ADDR", address).args(line.split(' ')).output().unwrap())
    }

    /// Saves or restores the test's one snapshot.
    pub fn snapshot(&self, verb: &str) -> Ran {
        self.holdfast(&format!("operator snapshot {verb} saved.snap"))
    }

    /// Lists one address of every host and of every spare.
    fn address_list(&self, port: fn(&Ports) -> SocketAddr) -> String {
        let all = self.servers.iter().map(|host| &host.ports).chain(&self.spare);
        all.map(|ports| port(ports).to_string()).collect::<Vec<_>>().join(",")
    }

    /// Returns the option with which the bench watches the health of every host.
    pub fn health_option(&self) -> String {
        format!("--health {}", self.address_list(|ports| ports.http))
    }

    /// Starts a light `bench check` with more `options`, and waits until it holds a lock.
    pub fn start_bench(&self, options: &str) -> Follow {
        let load = "--writers 2 --readers 1 --watchers 18 --pause 100ms --lock-ttl 3s --duration 15m --history history";
        let mut command = self.cli();
        command.args([
            "--json",
            "--timeout",
            "5s",
            "--address",
            &self.address_list(|ports| ports.rpc),
            "bench",
            "check",
        ]);
        command.args(options.split(' ')).args(load.split(' '));
        let bench = Follow::start(&mut command);
        until("the bench's locks", || {
            let locks = self.servers[0].get("/v1/holdfast/locks")?.to_string();
            require(locks.contains("/lock/1"), (locks, bench.err.lines()))
        });
        bench
    }

    /// Waits until the bench has created more variables and passed on its first lock.
    #[track_caller]
    pub fn until_bench_advances(&self) {
        let progress = || {
            let listed = self.servers[0].get("/v1/vars?prefix=bench/")?;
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
        assert_eq!(until("a list", || self.servers[0].get("/v1/vars?prefix=bench/")), json!([]), "{report:#}");
        report["results"].clone()
    }
}
