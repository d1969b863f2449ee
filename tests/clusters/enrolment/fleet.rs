//! The machines of a cluster with its own CA, and its operator.

use std::net::{SocketAddr, UdpSocket};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicU16, Ordering};

use tempfile::TempDir;

use crate::rig::cli::{self, Follow, Ran};
use crate::rig::consul::Consul;
use crate::rig::daemon::{self, LISTENING, Log, SERVING};
use crate::rig::{TIMEOUT, Value, dns, http, json, own_address, require, until};

/// A server or an agent, with a directory and a block of ports.
pub struct Machine {
    pub name: String,
    pub rpc: SocketAddr,
    pub process: Option<Follow>,
    pub folder: TempDir,
}

impl Machine {
    pub fn new(name: &str) -> Machine {
        static NEXT: AtomicU16 = AtomicU16::new(0);
        let rpc = SocketAddr::new(own_address().ip(), 10_001 + 10 * NEXT.fetch_add(1, Ordering::Relaxed));
        Machine { name: name.to_owned(), rpc, process: None, folder: tempfile::tempdir().unwrap() }
    }

    pub fn dir(&self) -> &Path {
        self.folder.path()
    }

    pub fn config(&self) -> PathBuf {
        Some(self.dir().join("relay.toml")).filter(|file| file.exists()).unwrap_or(self.dir().join("holdfastd.toml"))
    }

    /// Runs `init` or `join` on this machine.
    pub fn holdfast(&self, fleet: &Fleet, line: &[&str]) -> Ran {
        let own = ["--json", "--name", &self.name, "--advertise", &self.rpc.to_string(), "--dir"];
        Ran::of(fleet.cli().args(line).args(own).arg(self.dir()).output().unwrap())
    }

    pub fn spawn(&mut self) {
        self.process = Some(Follow::start(daemon::program().arg("-c").arg(self.config())));
    }

    pub fn start(&mut self) {
        self.spawn();
        self.log().until(LISTENING);
    }

    /// Kills the process, and starts it with these settings of the form `KEY=VALUE`.
    pub fn restart_with(&mut self, settings: &[&str]) {
        self.kill();
        let options = settings.iter().flat_map(|setting| ["--set", setting]);
        self.process = Some(Follow::start(daemon::program().arg("-c").arg(self.config()).args(options)));
        self.log().until(LISTENING);
    }

    pub fn kill(&mut self) {
        self.process = None;
    }

    pub fn log(&self) -> &Log {
        &self.process.as_ref().unwrap().err
    }

    pub fn port(&self, above: u16) -> SocketAddr {
        SocketAddr::new(self.rpc.ip(), self.rpc.port() + above)
    }

    /// Returns a client of this agent's Consul port, without a token.
    pub fn consul(&self) -> Consul {
        Consul::at(self.port(3))
    }

    /// Registers a service at this agent, without a token, until the answer has this status.
    #[track_caller]
    pub fn register(&self, service: &str, status: u16) {
        let body = json!({"Name": service, "Address": "192.0.2.1", "Port": 80}).to_string();
        until("the registration", || {
            let reply =
                http::try_once(self.port(3), "PUT", "/v1/agent/service/register", &[], body.as_bytes(), TIMEOUT)
                    .unwrap();
            require(reply.status == status, (reply.text(), self.log().lines()))
        });
    }

    /// Whether this agent's DNS port resolves `service`.
    pub fn finds(&self, service: &str) -> bool {
        self.resolves(&format!("{service}.service.consul"))
    }

    /// Whether this agent's DNS port resolves a name to the address of [`Machine::register`].
    pub fn resolves(&self, name: &str) -> bool {
        let (socket, mut response) = (UdpSocket::bind("127.0.0.1:0").unwrap(), [0; 512]);
        socket.set_read_timeout(Some(TIMEOUT)).unwrap();
        socket.send_to(&dns::question_for(name), self.port(6)).unwrap();
        let length = socket.recv(&mut response).unwrap();
        response[..length].ends_with(&[192, 0, 2, 1])
    }

    #[track_caller]
    pub fn until_found(&self, service: &str) {
        until(service, || require(self.finds(service), self.log().lines()));
    }

    /// Returns the addresses of the servers that this agent has stored.
    pub fn stored_servers(&self) -> Vec<String> {
        let record = std::fs::read(self.dir().join("agent/enrolment/enrolment.json")).unwrap();
        serde_json::from_value(serde_json::from_slice::<Value>(&record).unwrap()["servers"].take()).unwrap()
    }
}

/// The operator's profile, and the tokens that `init` has printed.
pub struct Fleet {
    pub profile: PathBuf,
    pub server_tokens: Vec<String>,
    pub agent_token: String,
    _home: TempDir,
}

impl Default for Fleet {
    /// An operator who has no profile yet.
    fn default() -> Fleet {
        let home = tempfile::tempdir().unwrap();
        let profile = home.path().join("holdfast/profile.json");
        Fleet { profile, server_tokens: Vec::new(), agent_token: String::new(), _home: home }
    }
}

impl Fleet {
    /// Creates a cluster, and starts its server.
    pub fn init(options: &[&str]) -> (Fleet, Machine) {
        let (mut fleet, mut first) = (Fleet::default(), Machine::new("hf1"));
        let made = first.holdfast(&fleet, &[&["init"], options].concat()).json();
        fleet.server_tokens = serde_json::from_value(made["server_tokens"].clone()).unwrap();
        fleet.agent_token = made["agent_token"].as_str().unwrap().to_owned();
        first.start();
        first.log().until(SERVING);
        (fleet, first)
    }

    /// Like [`Fleet::init`], with two more servers. They are members, but may not vote yet.
    pub fn of_three(options: &[&str]) -> (Fleet, [Machine; 3]) {
        let (fleet, first) = Fleet::init(options);
        let [second, third] = [0, 1].map(|nth| fleet.join(&format!("hf{}", nth + 2), &fleet.server_tokens[nth]));
        (fleet, [first, second, third])
    }

    /// Joins a new machine and starts it.
    #[track_caller]
    pub fn join(&self, name: &str, token: &str) -> Machine {
        let mut machine = Machine::new(name);
        let ran = machine.holdfast(self, &["join", token]);
        assert_eq!(ran.status, Some(0), "{ran:?}");
        machine.start();
        machine.log().until("certificate renewed");
        if machine.config().ends_with("relay.toml") {
            machine.log().until("node registered");
        }
        machine
    }

    /// Creates a profile, and returns its user.
    #[track_caller]
    pub fn colleague(&self, name: &str, options: &[&str]) -> Fleet {
        let colleague = Fleet::default();
        std::fs::create_dir(colleague.profile.parent().unwrap()).unwrap();
        self.ok(&[&["profile", "create", "--out", colleague.profile.to_str().unwrap(), name], options].concat());
        colleague
    }

    /// Gives the operator a profile that outlasts the first server.
    #[track_caller]
    pub fn become_independent(&self) {
        std::fs::copy(&self.colleague("operator", &["--admin"]).profile, &self.profile).unwrap();
    }

    /// Asserts that the profile reads nothing, until a server has told it why. A revoked server is the last to know.
    #[track_caller]
    pub fn assert_revoked(&self) {
        until("the reason", || {
            let ran = self.holdfast(&["var", "list"]);
            assert_ne!(ran.status, Some(0), "a revoked profile reads: {ran:?}");
            require(ran.status == Some(1) && ran.err.contains("revoked"), ran)
        });
    }

    pub fn cli(&self) -> Command {
        let mut command = cli::program();
        command.env_remove("HOLDFAST_RPC_ADDR").env("HOLDFAST_PROFILE", &self.profile);
        command
    }

    pub fn holdfast(&self, line: &[&str]) -> Ran {
        Ran::of(self.cli().args(line).output().unwrap())
    }

    #[track_caller]
    pub fn ok(&self, line: &[&str]) -> String {
        let ran = self.holdfast(line);
        assert_eq!(ran.status, Some(0), "{ran:?}");
        ran.out
    }

    #[track_caller]
    pub fn json(&self, line: &[&str]) -> Value {
        serde_json::from_str(&self.ok(&[line, &["--json"]].concat())).unwrap()
    }

    #[track_caller]
    pub fn token(&self, options: &[&str]) -> String {
        self.ok(&[&["join-token"], options].concat()).trim().to_owned()
    }

    #[track_caller]
    pub fn enrolments(&self) -> Vec<Value> {
        serde_json::from_value(self.json(&["enrolment", "list"])).unwrap()
    }

    /// Waits for a leader, and returns the status of the enrolment with this name.
    #[track_caller]
    pub fn status_of(&self, name: &str) -> Value {
        self.until_voters(1);
        self.enrolments().iter().find(|row| row["name"] == name).unwrap()["status"].clone()
    }

    #[track_caller]
    pub fn until_voters(&self, count: usize) {
        until("the voters", || {
            let status = self.holdfast(&["status"]);
            require(status.out.contains(&format!("{count} alive; {count} voting")), status)
        });
    }
}
