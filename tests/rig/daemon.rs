//! Runs the real daemon for one test, with its configuration and data in a temporary folder, and captures its log.

use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use rustix::process::{Pid, Resource, Rlimit, Signal};
use serde_json::Value;
use tempfile::TempDir;

use super::http::{self, Response};
use super::ports::ReservedPorts;
use super::{TIMEOUT, default_deadline, eventually, require, within};

/// Text that identifies the log line with the daemon's addresses, ` rpc=HOST:PORT http=HOST:PORT`.
pub const LISTENING: &str = "listening";
/// Text that the daemon logs once it is the leader and can serve requests.
pub const SERVING: &str = "serving requests";
/// The address for which each start reserves a new port.
const ANY_PORT: &str = "127.0.0.1:0";
/// Amount of a log that is kept. Only the long runs can reach it.
const LOG_BYTES_MAX: usize = 256 << 20;

/// The settings for starting a daemon.
#[derive(Clone)]
pub struct Setup {
    config: String,
    filter: String,
    env: Vec<(String, String)>,
    rpc: String,
    http: String,
    /// The ports of earlier starts, shared by all clones, so that a daemon can return to its address.
    ports: Arc<ReservedPorts>,
    /// The log text to wait for once the daemon listens.
    ready: Option<&'static str>,
    folder: Arc<TempDir>,
    /// Another program than the one under test.
    program: Option<PathBuf>,
    /// A command that runs the daemon as its child, such as `strace -f --`.
    wrapper: Vec<String>,
    /// Time limit of the start, of the exit, and of a request by [`Daemon::http`].
    timeout: Duration,
    /// The database for the replicated log with `HOLDFAST_TEST_ENGINE=postgres`. Unused if the test sets `[cluster]`.
    #[cfg(feature = "postgres")]
    database: Option<Arc<super::postgres::Postgres>>,
}

impl Setup {
    /// Creates a setup with this TOML configuration, in which top-level keys must precede tables.
    pub fn new(config: &str) -> Setup {
        let setup = Setup {
            config: String::new(),
            filter: "debug".to_owned(),
            env: Vec::new(),
            rpc: ANY_PORT.to_owned(),
            http: ANY_PORT.to_owned(),
            ports: Arc::default(),
            ready: Some(SERVING),
            folder: Arc::new(tempfile::tempdir().unwrap()),
            program: None,
            wrapper: Vec::new(),
            timeout: TIMEOUT,
            #[cfg(feature = "postgres")]
            database: std::env::var("HOLDFAST_TEST_ENGINE")
                .is_ok_and(|engine| engine == "postgres")
                .then(|| Arc::new(super::postgres::Postgres::start())),
        };
        setup.config(config)
    }

    /// Replaces the configuration, and keeps the data directory.
    pub fn config(mut self, config: &str) -> Setup {
        config.clone_into(&mut self.config);
        self.write_config();
        self
    }

    pub fn filter(mut self, filter: &str) -> Setup {
        filter.clone_into(&mut self.filter);
        self
    }

    pub fn env(mut self, name: &str, value: &str) -> Setup {
        self.env.push((name.to_owned(), value.to_owned()));
        self
    }

    pub fn rpc(mut self, address: &str) -> Setup {
        address.clone_into(&mut self.rpc);
        self
    }

    pub fn http(mut self, address: &str) -> Setup {
        address.clone_into(&mut self.http);
        self
    }

    /// Sets the executable to run. `None` selects the build under test.
    pub fn program(mut self, program: Option<&Path>) -> Setup {
        self.program = program.map(Path::to_owned);
        self
    }

    pub fn wrapper(mut self, words: &[&str]) -> Setup {
        self.wrapper = words.iter().map(|word| (*word).to_owned()).collect();
        self
    }

    /// Starts the daemon in place of a shell that has run `line`, such as `ulimit -v 1000`.
    pub fn after_shell(self, line: &str) -> Setup {
        self.wrapper(&["sh", "-c", &format!("{line} && exec \"$@\""), "sh"])
    }

    pub fn timeout(mut self, timeout: Duration) -> Setup {
        self.timeout = timeout;
        self
    }

    /// Makes [`Setup::start`] wait only until the daemon listens, for a daemon that will not become the leader.
    pub fn without_leader(mut self) -> Setup {
        self.ready = None;
        self
    }

    pub fn folder(&self) -> &Path {
        self.folder.path()
    }

    pub fn data_dir(&self) -> PathBuf {
        self.folder().join("data")
    }

    pub fn config_file(&self) -> PathBuf {
        self.folder().join("holdfastd.toml")
    }

    pub fn write_config(&self) {
        #[allow(unused_mut)]
        let mut text = format!("data_dir = {:?}\n{}\n", self.data_dir(), self.config);
        #[cfg(feature = "postgres")]
        if let Some(database) = self.database.as_ref().filter(|_| !text.contains("[cluster")) {
            text.push_str(&database.tables(""));
        }
        fs::write(self.config_file(), text).unwrap();
        fs::set_permissions(self.config_file(), fs::Permissions::from_mode(0o600)).unwrap();
    }

    /// Returns the command that starts the daemon.
    pub fn command(&self) -> Command {
        let mut command = match &self.program {
            Some(program) => plain(Command::new(program)),
            None => program(),
        };
        if let [wrapper, args @ ..] = &self.wrapper[..] {
            let daemon = std::mem::replace(&mut command, plain(Command::new(wrapper)));
            command.args(args).arg(daemon.get_program());
        }
        command.arg("-c").arg(self.config_file());
        command.args(["--rpc", &self.rpc, "--http", &self.http, "--log", &self.filter]);
        command.envs(self.env.iter().cloned());
        command
    }

    /// Starts the daemon and waits until it serves requests.
    #[track_caller]
    pub fn start(&self) -> Daemon {
        let begun = Instant::now();
        let mut daemon = self.spawn();
        daemon.take_ports();
        if let Some(ready) = self.ready {
            daemon.log.until(ready);
        }
        daemon.start_time = begun.elapsed();
        assert!(daemon.start_time < self.timeout, "the start took {:?}", daemon.start_time);
        daemon
    }

    /// Starts the daemon without waiting for it to listen.
    pub fn spawn(&self) -> Daemon {
        let [rpc, http] = [&self.rpc, &self.http]
            .map(|address| if address == ANY_PORT { self.ports.reserve().to_string() } else { address.clone() });
        let mut command = Setup { rpc, http, ..self.clone() }.command();
        let mut child = command.stderr(Stdio::piped()).stdout(Stdio::null()).stdin(Stdio::null()).spawn().unwrap();
        let log = Log::read(child.stderr.take().unwrap());
        let nowhere: SocketAddr = ([127, 0, 0, 1], 0).into();
        Daemon { setup: self.clone(), child, log, rpc: nowhere, http: nowhere, start_time: Duration::ZERO }
    }
}

/// Returns a `holdfastd` command that inherits no logging or systemd variables from the test's environment.
pub fn program() -> Command {
    program_at(&super::built("holdfastd", env!("CARGO_BIN_EXE_holdfastd")))
}

/// Like [`program`], for another build.
pub fn program_at(path: &Path) -> Command {
    plain(Command::new(path))
}

/// Starts `holdfastd agent` with `rpc` as its address for servers, and with ports of its own for its clients.
pub fn start_like_consul(rpc: SocketAddr, dir: &Path, flags: &[&str]) -> Daemon {
    run_like_consul(program(), rpc, dir, flags)
}

/// Like [`start_like_consul`], with a `command` that runs the program.
pub fn run_like_consul(mut command: Command, rpc: SocketAddr, dir: &Path, flags: &[&str]) -> Daemon {
    command.args(["agent", &format!("-bind={}", rpc.ip()), &format!("-server-port={}", rpc.port())]);
    command.args([format!("-node=n{}", rpc.port()), format!("-client={}", rpc.ip())]).arg("-data-dir").arg(dir);
    command.args(["http", "dns"].map(|name| format!("-{name}-port={}", super::own_address().port()))).args(flags);
    let mut child = command.stdin(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();
    let log = Log::read(child.stderr.take().unwrap());
    Daemon { setup: Setup::new(""), child, log, rpc, http: rpc, start_time: Duration::ZERO }
}

fn plain(mut command: Command) -> Command {
    for name in ["RUST_LOG", "NOTIFY_SOCKET", "WATCHDOG_USEC", "WATCHDOG_PID", "LISTEN_FDS", "JOURNAL_STREAM"] {
        command.env_remove(name);
    }
    command
}

/// A running daemon. It is killed when dropped.
pub struct Daemon {
    pub setup: Setup,
    pub child: Child,
    pub log: Log,
    pub rpc: SocketAddr,
    pub http: SocketAddr,
    /// Time that [`Setup::start`] took.
    pub start_time: Duration,
}

impl Drop for Daemon {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
        if thread::panicking() {
            let lines = self.log.lines();
            let last = lines.len().saturating_sub(60);
            let _ = writeln!(std::io::stderr(), "the daemon's last lines:\n{}", lines[last..].join("\n"));
        }
    }
}

impl Daemon {
    /// Starts a single-server cluster with this configuration.
    #[track_caller]
    pub fn start(config: &str) -> Daemon {
        Setup::new(config).start()
    }

    /// Starts one of a cluster's two servers anew, so that it has a state, and has never heard of a leader since.
    #[track_caller]
    pub fn without_quorum(config: &str) -> Daemon {
        let addresses = [(); 2].map(|()| super::own_address().to_string());
        let config = format!("{config}\n[cluster]\nbootstrap_expect = 2\njoin = {addresses:?}");
        let start = |at: String| Setup::new(&format!("name = {at:?}\n{config}")).rpc(&at).without_leader().start();
        let [first, second] = addresses.map(start);
        let stale = super::json!({ "Region": "global", "AllowStale": true });
        let has_state = || super::rpc::call_once(first.rpc, "Node.List", &stale).error.is_empty();
        eventually("a first state", || has_state().then_some(()));
        drop(second);
        first.killed_and_again()
    }

    /// Takes the ports from the log.
    #[track_caller]
    pub fn take_ports(&mut self) {
        let line = self.log.until(LISTENING);
        let port = |key: &str| -> SocketAddr {
            let at = line.find(key).unwrap_or_else(|| panic!("no {key} in {line}")) + key.len();
            line[at..].split_whitespace().next().unwrap().parse().unwrap()
        };
        (self.rpc, self.http) = (port(" rpc="), port(" http="));
    }

    #[track_caller]
    pub fn signal(&self, signal: Signal) {
        super::signals::send(self.pid(), signal);
    }

    /// Returns the ID of the daemon's own process, also under a wrapper.
    pub fn pid(&self) -> Pid {
        if self.setup.wrapper.first().is_none_or(|program| program == "sh") {
            return Pid::from_child(&self.child);
        }
        let children = fs::read_to_string(format!("/proc/{0}/task/{0}/children", self.child.id())).unwrap();
        Pid::from_raw(children.split_whitespace().next().unwrap().parse().unwrap()).unwrap()
    }

    /// Sets the daemon's limit on open file descriptors.
    pub fn limit_descriptors(&self, count: u64) {
        let old = rustix::process::getrlimit(Resource::Nofile);
        let limit = Rlimit { current: Some(count), maximum: old.maximum };
        rustix::process::prlimit(Some(self.pid()), Resource::Nofile, limit).unwrap();
    }

    /// Returns the number of file descriptors that the daemon has open.
    pub fn descriptors(&self) -> usize {
        fs::read_dir(format!("/proc/{}/fd", self.child.id())).unwrap().count()
    }

    pub fn threads(&self) -> usize {
        // Ignore the heap-trimming thread: an unoptimized build uses enough memory to start it even when idle.
        let trims = |task: &fs::DirEntry| fs::read(task.path().join("comm")).is_ok_and(|name| name == b"trim\n");
        fs::read_dir(format!("/proc/{}/task", self.child.id())).unwrap().flatten().filter(|task| !trims(task)).count()
    }

    /// Returns the daemon's CPU time, user plus system.
    pub fn cpu(&self) -> Duration {
        let stat = fs::read_to_string(format!("/proc/{}/stat", self.child.id())).unwrap();
        let fields: Vec<&str> = stat.rsplit(')').next().unwrap().split_whitespace().collect();
        let ticks: u64 = fields[11].parse::<u64>().unwrap() + fields[12].parse::<u64>().unwrap();
        Duration::from_millis(ticks * 10)
    }

    /// Returns the fraction of a core that the daemon's threads got while they were ready to run.
    pub fn cpu_share(&self) -> f64 {
        let (mut ran, mut waited) = (0.0, 0.0);
        for task in fs::read_dir(format!("/proc/{}/task", self.child.id())).unwrap().flatten() {
            // A thread may have ended meanwhile.
            let stat = fs::read_to_string(task.path().join("schedstat")).unwrap_or_default();
            let mut nanos = stat.split_whitespace().map(|field| field.parse::<f64>().unwrap());
            ran += nanos.next().unwrap_or(0.0);
            waited += nanos.next().unwrap_or(0.0);
        }
        ran / (ran + waited)
    }

    /// Returns the daemon's resident memory in bytes.
    pub fn resident(&self) -> usize {
        let statm = fs::read_to_string(format!("/proc/{}/statm", self.child.id())).unwrap();
        statm.split_whitespace().nth(1).unwrap().parse::<usize>().unwrap() * 4096
    }

    /// Sends SIGHUP and waits until the daemon has reloaded its configuration.
    #[track_caller]
    pub fn reload(&self) {
        let before = self.log.count("configuration reloaded");
        self.signal(Signal::HUP);
        eventually("reload", || (self.log.count("configuration reloaded") > before).then_some(()));
    }

    /// Waits for the daemon to exit, and returns its exit status.
    #[track_caller]
    pub fn exit(&mut self) -> ExitStatus {
        self.exit_within(self.setup.timeout)
    }

    #[track_caller]
    pub fn exit_within(&mut self, time: Duration) -> ExitStatus {
        within(time, "the daemon's exit", || self.child.try_wait().unwrap().ok_or_else(|| "still running".to_owned()))
    }

    /// Stops the daemon gracefully, and asserts that it exits with status 0.
    #[track_caller]
    pub fn stop(&mut self) {
        self.signal(Signal::TERM);
        assert_eq!(self.exit().code(), Some(0));
    }

    /// Sends SIGKILL and waits until the process is gone.
    pub fn kill(&mut self) {
        self.child.kill().unwrap();
        self.child.wait().unwrap();
    }

    /// Kills the daemon and restarts it on the same data, with new ports.
    #[track_caller]
    pub fn killed_and_again(mut self) -> Daemon {
        self.kill();
        self.setup.start()
    }

    /// Makes an HTTP request without a body, given as `METHOD TARGET`.
    #[track_caller]
    pub fn http(&self, request: &str) -> Response {
        let (method, target) = request.split_once(' ').unwrap();
        http::try_once(self.http, method, target, &[], b"", self.setup.timeout).unwrap()
    }

    pub fn metrics(&self) -> Metrics {
        let response = self.http("GET /v1/metrics");
        assert_eq!(response.status, 200, "{}", response.text());
        Metrics(response.json())
    }

    /// A counter's or gauge's value.
    pub fn metric(&self, name: &str) -> f64 {
        self.metrics().get(name)
    }

    /// Waits until a metric has this value.
    #[track_caller]
    pub fn until_metric(&self, name: &str, value: f64) {
        within(TIMEOUT, &format!("{name} = {value}"), || {
            let now = self.metric(name);
            require(now == value, now)
        });
    }
}

/// All metrics at one time.
pub struct Metrics(pub Value);

impl Metrics {
    /// Returns a metric's value summed over all labels. Panics if the metric is missing.
    #[track_caller]
    pub fn get(&self, name: &str) -> f64 {
        self.find(name, |_| true).unwrap_or_else(|| panic!("no metric {name}"))
    }

    /// Returns a metric's value for the label value `label`, or 0 if there is none.
    pub fn labelled(&self, name: &str, label: &str) -> f64 {
        let is_it = |labels: &Value| labels.as_object().is_some_and(|map| map.values().any(|text| text == label));
        self.find(name, is_it).unwrap_or(0.0)
    }

    fn find(&self, name: &str, labels: impl Fn(&Value) -> bool) -> Option<f64> {
        let lists = [("Counters", "Count"), ("Gauges", "Value"), ("Samples", "Count")];
        let values = lists.iter().flat_map(|(list, key)| {
            self.0[*list].as_array().unwrap().iter().map(move |metric| (metric, metric[*key].as_f64().unwrap()))
        });
        let found: Vec<f64> = values
            .filter(|(metric, _)| metric["Name"] == name && labels(&metric["Labels"]))
            .map(|(_, value)| value)
            .collect();
        (!found.is_empty()).then(|| found.iter().sum())
    }
}

/// The lines on standard error so far.
#[derive(Clone)]
pub struct Log(Arc<(Mutex<Lines>, Condvar)>);

#[derive(Default)]
struct Lines {
    lines: Vec<String>,
    ended: bool,
}

impl Log {
    pub fn read(from: impl Read + Send + 'static) -> Log {
        let log = Log(Arc::default());
        let ours = log.clone();
        thread::spawn(move || {
            let mut bytes = 0;
            for line in BufReader::new(from).split(b'\n') {
                let Ok(line) = line else { break };
                bytes += line.len();
                if bytes <= LOG_BYTES_MAX {
                    ours.all().lines.push(String::from_utf8_lossy(&line).into_owned());
                }
                ours.0.1.notify_all();
            }
            ours.all().ended = true;
            ours.0.1.notify_all();
        });
        log
    }

    /// Locks the lines, even if a failed test has poisoned the mutex.
    fn all(&self) -> MutexGuard<'_, Lines> {
        self.0.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits for a line that contains `text`, and returns the first such line.
    #[track_caller]
    pub fn until(&self, text: &str) -> String {
        self.until_count(text, 1)
    }

    /// Waits until `count` lines contain `text`, and returns the last of those lines.
    #[track_caller]
    pub fn until_count(&self, text: &str, count: usize) -> String {
        let deadline = default_deadline();
        let mut lines = self.all();
        loop {
            let mut with = lines.lines.iter().filter(|line| line.contains(text));
            if let Some(line) = with.nth(count - 1) {
                return line.clone();
            }
            let left = deadline.saturating_duration_since(Instant::now());
            let over = left.is_zero() || lines.ended;
            assert!(!over, "no line {count} with {text:?} in the log, ended={}", lines.ended);
            lines = self.0.1.wait_timeout(lines, left).unwrap_or_else(PoisonError::into_inner).0;
        }
    }

    /// Waits until standard error is closed.
    pub fn until_end(&self) {
        let deadline = default_deadline();
        let mut lines = self.all();
        while !lines.ended {
            let left = deadline.saturating_duration_since(Instant::now());
            assert!(!left.is_zero(), "standard error stays open");
            lines = self.0.1.wait_timeout(lines, left).unwrap_or_else(PoisonError::into_inner).0;
        }
    }

    pub fn lines(&self) -> Vec<String> {
        self.all().lines.clone()
    }

    pub fn count(&self, text: &str) -> usize {
        self.all().lines.iter().filter(|line| line.contains(text)).count()
    }

    /// Returns the lines logged at level WARN or ERROR.
    pub fn errors(&self) -> Vec<String> {
        self.lines().into_iter().filter(|line| line.contains(" ERROR ") || line.contains(" WARN ")).collect()
    }
}
