//! Several servers on this machine, each with its data in a folder of its own and behind a proxy of the test's.

use std::net::{SocketAddr, TcpStream};
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::time::Duration;

use rustix::process::Signal;
use serde_json::Value;
use tempfile::TempDir;

use crate::rig::{Daemon, Setup, eventually};

use super::caller::{Caller, number_of};
use super::disks::SmallDisk;
use super::network::{LinkProxy, Net};
use super::server::{Ports, Server, Shape, join_list};

/// Clusters that may run at once: more would take each other's time, and elections would be lost for it.
const AT_ONCE: usize = 2;

/// How many run.
static RUNNING: (Mutex<usize>, Condvar) = (Mutex::new(0), Condvar::new());

/// A place among them.
struct Turn;

impl Turn {
    fn wait() -> Turn {
        let (running, changed) = &RUNNING;
        let running = running.lock().unwrap_or_else(PoisonError::into_inner);
        let is_full = |running: &mut usize| *running >= AT_ONCE;
        *changed.wait_while(running, is_full).unwrap_or_else(PoisonError::into_inner) += 1;
        Turn
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        let (running, changed) = &RUNNING;
        *running.lock().unwrap_or_else(PoisonError::into_inner) -= 1;
        changed.notify_one();
    }
}

/// HTTP addresses by server, `None` while it is down: what clients know.
pub type Addresses = Arc<Mutex<Vec<Option<SocketAddr>>>>;

/// All of them.
pub struct Cluster {
    /// The servers' small disks, if any. They are unmounted before the servers' folders are removed.
    pub disks: Vec<SmallDisk>,
    pub servers: Vec<Server>,
    pub net: Arc<Net>,
    pub shape: Shape,
    pub addresses: Addresses,
    /// Unused addresses that the servers can move to. The bench knows them from its start.
    pub spare: Vec<Ports>,
    /// The database of the engine postgres, which outlives the servers.
    #[cfg(feature = "postgres")]
    pub(super) database: Option<crate::rig::postgres::Postgres>,
    /// The operator's folder, for certificates and snapshots.
    pub(super) folder: TempDir,
    _turn: Option<Turn>,
}

impl Cluster {
    /// Starts all and waits until each serves writes.
    #[track_caller]
    pub fn start(shape: Shape) -> Cluster {
        let mut cluster = Cluster::prepare(shape);
        cluster.run_all();
        cluster.until_ready();
        cluster
    }

    /// Three.
    #[track_caller]
    pub fn three() -> Cluster {
        Cluster::start(Shape::of(3))
    }

    /// Starts none.
    pub fn prepare(shape: Shape) -> Cluster {
        let turn = Turn::wait();
        let mut cluster = Cluster::beside(shape);
        cluster._turn = Some(turn);
        cluster
    }

    /// One more beside one that is there.
    pub fn beside(shape: Shape) -> Cluster {
        let mut cluster = Cluster {
            disks: Vec::new(),
            servers: Vec::new(),
            net: Net::new(),
            shape,
            addresses: Arc::default(),
            spare: Vec::new(),
            #[cfg(feature = "postgres")]
            database: None,
            folder: tempfile::tempdir().unwrap(),
            _turn: None,
        };
        (0..cluster.shape.count).for_each(|_| {
            cluster.more();
        });
        cluster
    }

    /// One more, with an empty disk, not started yet.
    pub fn more(&mut self) -> usize {
        let at = self.servers.len();
        self.servers.push(Server::new(format!("s{}", at + 1)));
        self.addresses.lock().unwrap().push(None);
        // One that comes later is given the secret of those that are there.
        if !self.running().is_empty() {
            self.give_secret(at);
        }
        at
    }

    /// Writes what an operator is shown on one server's machine to where a unit of systemd finds it.
    #[track_caller]
    fn credential(&self, member: usize, of: &Setup) -> String {
        let data = self.servers[member].setup.data_dir();
        let show = || crate::rig::cli::program().args(["operator", "secret", "show"]).arg(&data).output().unwrap();
        let shown = eventually("a secret", || Some(show()).filter(|ran| ran.status.success()));
        let folder = of.folder().join("credentials");
        std::fs::create_dir_all(&folder).unwrap();
        std::fs::write(folder.join("cluster.secret"), shown.stdout).unwrap();
        folder.to_str().unwrap().to_owned()
    }

    /// One that starts anew, with nothing on its disk, is given the secret by an operator.
    pub fn give_secret(&mut self, at: usize) {
        let there = self.running_but(at)[0];
        let setup = self.servers[at].setup.clone();
        let folder = self.credential(there, &setup);
        self.servers[at].setup = setup.env("CREDENTIALS_DIRECTORY", &folder);
    }

    /// The address that others are told.
    pub fn address(&self, at: usize) -> SocketAddr {
        self.servers[at].ports.rpc
    }

    /// Starts one, on the data that it has.
    #[track_caller]
    pub fn run(&mut self, at: usize) {
        let join = join_list(&self.servers);
        let server = &mut self.servers[at];
        server.spawn(&self.shape, &join);
        self.net.runs(server.daemon().child.id(), at);
        server.until_listening();
        if !self.shape.direct {
            server.proxy = Some(LinkProxy::open(self.net.clone(), at, server.ports.rpc, server.daemon().rpc));
        }
        self.addresses.lock().unwrap()[at] = Some(server.ports.http);
    }

    pub fn run_all(&mut self) {
        (0..self.servers.len()).for_each(|at| self.run(at));
    }

    pub fn daemon(&self, at: usize) -> &Daemon {
        self.servers[at].daemon()
    }

    pub fn http(&self, at: usize) -> SocketAddr {
        self.daemon(at).http
    }

    /// Those that run and are not paused.
    pub fn running(&self) -> Vec<usize> {
        let runs = |at: &usize| self.servers[*at].daemon.is_some() && !self.servers[*at].is_paused;
        (0..self.servers.len()).filter(runs).collect()
    }

    pub fn running_but(&self, but: usize) -> Vec<usize> {
        self.running().into_iter().filter(|at| *at != but).collect()
    }

    /// Ends it as a loss of power would. Who dials it is refused from then on.
    pub fn kill(&mut self, at: usize) {
        self.servers[at].proxy = None;
        self.addresses.lock().unwrap()[at] = None;
        self.servers[at].daemon.take().unwrap().kill();
    }

    /// Stops it in order; gives its exit status. Its proxy is closed when it no longer listens itself.
    #[track_caller]
    pub fn stop(&mut self, at: usize) -> Option<i32> {
        let mut daemon = self.servers[at].daemon.take().unwrap();
        daemon.signal(Signal::TERM);
        eventually("the end of listening", || TcpStream::connect(daemon.rpc).is_err().then_some(()));
        self.servers[at].proxy = None;
        let status = daemon.exit().code();
        self.addresses.lock().unwrap()[at] = None;
        status
    }

    pub fn pause(&mut self, at: usize) {
        self.servers[at].is_paused = true;
        self.daemon(at).signal(Signal::STOP);
    }

    pub fn resume(&mut self, at: usize) {
        self.daemon(at).signal(Signal::CONT);
        self.servers[at].is_paused = false;
    }

    /// It is reached at another address from its next start on.
    pub fn moves(&mut self, at: usize) {
        self.servers[at].proxy = None;
        self.servers[at].ports = Ports::unused();
    }

    /// Whom a server takes for the leader.
    pub fn leader_by(&self, at: usize) -> Option<usize> {
        let response = Caller::default().get(self.http(at), "/v1/status/leader").ok()?;
        let address = response.json_or_null().as_str()?.parse::<SocketAddr>().ok()?;
        (0..self.servers.len()).find(|server| self.address(*server) == address)
    }

    /// The leader on which all of these agree.
    #[track_caller]
    pub fn until_leader_of(&self, servers: &[usize]) -> usize {
        eventually("a leader", || {
            let named: Vec<Option<usize>> = servers.iter().map(|at| self.leader_by(*at)).collect();
            let first = named.first().copied().flatten()?;
            (named.iter().all(|leader| *leader == Some(first)) && servers.contains(&first)).then_some(first)
        })
    }

    #[track_caller]
    pub fn until_leader(&self) -> usize {
        self.until_leader_of(&self.running())
    }

    /// Waits until all that run say that they are ready, and a write through each is done.
    #[track_caller]
    pub fn until_ready(&self) {
        self.until_leader();
        for at in self.running() {
            let ready = || Caller::default().get(self.http(at), "/readyz").is_ok_and(|response| response.status == 200);
            eventually("readiness", || ready().then_some(()));
            eventually("a write", || self.put(at, "rig/first", 1).ok());
        }
    }

    /// Writes a number through one server; gives the variable's index.
    pub fn put(&self, at: usize, path: &str, number: u64) -> Result<u64, String> {
        let response = Caller::default().write_var(self.http(at), path, number, "").map_err(|e| format!("{e:?}"))?;
        number_of(&response).map(|(_, index)| index).ok_or_else(|| format!("{}: {}", response.status, response.text()))
    }

    /// Reads it through one server, `query` as in `?stale`.
    pub fn get(&self, at: usize, path: &str, query: &str) -> Result<Option<u64>, String> {
        let read = Caller::default().read_var(self.http(at), path, query).map_err(|e| format!("{e:?}"))?;
        match read {
            (Some((number, _)), _) => Ok(Some(number)),
            (None, response) if response.status == 404 => Ok(None),
            (None, response) => Err(format!("{}: {}", response.status, response.text())),
        }
    }

    /// Waits until a server itself holds this number, whatever the others do.
    #[track_caller]
    pub fn until_held(&self, at: usize, path: &str, number: u64) {
        let holds = || self.get(at, path, "?stale") == Ok(Some(number));
        eventually("a number on a server's own disk", || holds().then_some(()));
    }

    /// `operator raft list-peers` as one server answers it.
    pub fn peers(&self, at: usize) -> Vec<Value> {
        let ran = self.daemon(at).holdfast(&["--json", "operator", "raft", "list-peers"]);
        let listed: Option<Value> = serde_json::from_str(&ran.out).ok();
        listed.and_then(|listed| listed.as_array().cloned()).unwrap_or_default()
    }

    /// The entry of one server in another's list.
    pub fn peer(&self, via: usize, at: usize) -> Option<Value> {
        let address = self.address(at).to_string();
        self.peers(via).into_iter().find(|peer| peer["address"] == address.as_str())
    }

    /// Waits until so many voters are listed, and no one else.
    #[track_caller]
    pub fn until_voters(&self, via: usize, count: usize) {
        eventually("voters", || {
            let peers = self.peers(via);
            (peers.len() == count && peers.iter().all(|peer| peer["voter"] == true)).then_some(())
        });
    }

    /// Raft's id of a server.
    #[track_caller]
    pub fn id_of(&self, via: usize, at: usize) -> String {
        eventually("a listed server", || Some(self.peer(via, at)?["id"].as_str()?.to_owned()))
    }

    /// Changes autopilot's configuration; only what is named.
    #[track_caller]
    pub fn autopilot(&self, at: usize, changes: &[(&str, Value)]) {
        let (path, mut caller) = ("/v1/operator/autopilot/configuration", Caller::default());
        let mut config = caller.get(self.http(at), path).unwrap().json();
        for (key, value) in changes {
            config[*key] = value.clone();
        }
        let body = config.to_string();
        let response = caller.request(self.http(at), "PUT", path, body.as_bytes(), Duration::from_secs(10)).unwrap();
        assert_eq!(response.status, 200, "{}", response.text());
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        self.net.end();
    }
}
