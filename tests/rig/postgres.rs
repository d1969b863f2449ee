//! A PostgreSQL server of a test's own: in a temporary folder, as an ordinary user, on loopback. Ends with the test.
//!
//! Unit tests include this file by its path, so it uses nothing else of the rig.

use std::fs;
use std::hash::{BuildHasher, RandomState};
use std::io::Write;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::time::{Duration, Instant};

use socket2::{Domain, Socket, Type};
use tempfile::TempDir;

/// Who runs the server when the tests are root, who may not.
const ORDINARY: &str = "nobody";
/// Time limit of [`Postgres::await_sql`].
const TIMEOUT: Duration = Duration::from_secs(60);

/// A server.
pub struct Postgres {
    folder: TempDir,
    programs: PathBuf,
    port: u16,
    /// Keeps the port while the server is down, as `ports.rs` explains.
    _reservation: Socket,
}

/// Where Debian has the programs, or the path.
fn programs() -> PathBuf {
    let versions = fs::read_dir("/usr/lib/postgresql").into_iter().flatten().flatten();
    let found = versions.map(|version| version.path().join("bin")).filter(|bin| bin.join("initdb").exists()).max();
    found.unwrap_or_default()
}

/// Returns a data directory with the empty database `hf`. It is made once and kept beside the test program, because
/// initdb takes several times as long as a copy.
fn template() -> PathBuf {
    let version = Command::new(programs().join("initdb")).arg("--version").output().map(|output| output.stdout);
    let version: String =
        version.unwrap_or_default().into_iter().map(char::from).filter(char::is_ascii_digit).collect();
    let template = std::env::current_exe().unwrap().with_file_name(format!("postgres-template-{version}"));
    let lock = fs::File::create(template.with_extension("lock")).unwrap();
    lock.lock().unwrap();
    if !template.exists() {
        let server = Postgres::without_data();
        let data = server.data();
        server.must("initdb", &["-D", &data, "-U", "holdfast", "--auth=trust", "-E", "UTF8", "--no-locale", "-N"]);
        server.configure();
        server.resume();
        server.sql("CREATE DATABASE hf");
        server.must("pg_ctl", &["-D", &data, "-w", "stop"]);
        let unfinished = template.with_extension("new");
        let _ = fs::remove_dir_all(&unfinished);
        assert!(Command::new("cp").arg("-a").arg(&data).arg(&unfinished).status().unwrap().success());
        fs::rename(unfinished, &template).unwrap();
    }
    template
}

impl Postgres {
    /// Starts a new primary with the empty database `hf`.
    pub fn start() -> Postgres {
        let server = Postgres::without_data();
        let data = server.data();
        let copied = Command::new("cp").arg("-a").arg(template()).arg(&data).status().unwrap();
        assert!(copied.success());
        // Servers tell databases apart by the system identifier, the first field of the control file. pg_resetwal
        // repairs the file's checksum, and starts a WAL for the new identifier.
        let identifier = RandomState::new().hash_one(&data) >> 1;
        let mut control = fs::File::options().write(true).open(format!("{data}/global/pg_control")).unwrap();
        control.write_all(&identifier.to_ne_bytes()).unwrap();
        server.must("pg_resetwal", &["--force", "-D", &data]);
        server.configure();
        server.resume();
        server
    }

    /// Starts a standby of this server. Replication is streaming and asynchronous, and runs when this returns.
    pub fn standby(&self) -> Postgres {
        let standby = Postgres::without_data();
        let source = format!("host=127.0.0.1 port={} user=holdfast", self.port);
        standby.must("pg_basebackup", &["-d", &source, "-D", &standby.data(), "-R", "-N", "--checkpoint=fast"]);
        standby.configure();
        standby.resume();
        standby.await_sql("SELECT status FROM pg_stat_wal_receiver", "streaming");
        standby
    }

    /// Promotes this standby. It accepts writes when this returns.
    pub fn promote(&self) {
        self.must("pg_ctl", &["-D", &self.data(), "-w", "promote"]);
        self.await_sql("SELECT pg_is_in_recovery()", "f");
    }

    /// Returns a URL that lists `servers` in order and selects the first that accepts writes.
    pub fn url_of(servers: &[&Postgres]) -> String {
        let hosts: Vec<String> = servers.iter().map(|server| format!("127.0.0.1:{}", server.port)).collect();
        format!("postgres://holdfast@{}/hf?target_session_attrs=read-write", hosts.join(","))
    }

    /// Waits until `sql` returns `expected`.
    pub fn await_sql(&self, sql: &str, expected: &str) {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let found = self.sql(sql);
            if found == expected {
                return;
            }
            assert!(Instant::now() < deadline, "{sql}: {found:?}, expected {expected:?}");
            std::thread::sleep(Duration::from_millis(20));
        }
    }

    /// Reserves a port and creates the temporary folder.
    fn without_data() -> Postgres {
        let folder = tempfile::tempdir().unwrap();
        let socket = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
        socket.set_reuse_address(true).unwrap();
        socket.bind(&SocketAddr::from(([127, 0, 0, 1], 0)).into()).unwrap();
        let port = socket.local_addr().unwrap().as_socket().unwrap().port();
        if rustix::process::geteuid().is_root() {
            let owner = Command::new("chown").arg(ORDINARY).arg(folder.path()).status().unwrap();
            assert!(owner.success());
        }
        Postgres { folder, programs: programs(), port, _reservation: socket }
    }

    /// Appends this server's addresses to `postgresql.conf`, where the last value of a setting applies.
    fn configure(&self) {
        let settings = format!(
            "port = {}\nlisten_addresses = '127.0.0.1'\nunix_socket_directories = '{}'\nmax_connections = 200\n",
            self.port,
            self.folder.path().display()
        );
        let file = Path::new(&self.data()).join("postgresql.conf");
        fs::write(&file, fs::read_to_string(&file).unwrap() + &settings).unwrap();
    }

    /// Runs one of PostgreSQL's programs, which must succeed.
    fn must(&self, program: &str, args: &[&str]) {
        let output = self.run(program, args);
        assert!(output.status.success(), "{program}: {}", String::from_utf8_lossy(&output.stderr));
    }

    fn data(&self) -> String {
        self.folder.path().join("data").display().to_string()
    }

    fn run(&self, program: &str, args: &[&str]) -> Output {
        let path = self.programs.join(program);
        let mut command = match rustix::process::geteuid().is_root() {
            true => {
                let mut command = Command::new("runuser");
                command.args(["-u", ORDINARY, "--"]).arg(path);
                command
            }
            false => Command::new(path),
        };
        let output = command.args(args).current_dir("/").output();
        output.unwrap_or_else(|error| {
            panic!("{program}: {error}: these tests need PostgreSQL (Debian package postgresql)")
        })
    }

    /// Starts it, after [`Postgres::halt`].
    pub fn resume(&self) {
        let (data, log) = (self.data(), self.folder.path().join("log").display().to_string());
        let started = self.run("pg_ctl", &["-D", &data, "-l", &log, "-w", "start"]);
        assert!(started.status.success(), "{}", fs::read_to_string(log).unwrap_or_default());
    }

    /// Ends it at once, as a crash does.
    pub fn halt(&self) {
        self.run("pg_ctl", &["-D", &self.data(), "-m", "immediate", "-w", "stop"]);
    }

    /// Runs a statement; the values of its rows, apart by `|`.
    pub fn sql(&self, sql: &str) -> String {
        let port = self.port.to_string();
        let database = if sql.starts_with("CREATE DATABASE") { "postgres" } else { "hf" };
        let output = self.run(
            "psql",
            &["-h", "127.0.0.1", "-p", &port, "-U", "holdfast", "-XAtqc", sql, "-v", "ON_ERROR_STOP=1", database],
        );
        assert!(output.status.success(), "{sql}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8_lossy(&output.stdout).trim().to_owned()
    }

    pub fn url(&self) -> String {
        format!("postgres://holdfast@127.0.0.1:{}/hf", self.port)
    }

    /// The tables of a server's configuration that make it lead by a lease here.
    pub fn tables(&self, more: &str) -> String {
        format!(
            "[cluster]\nengine = \"postgres\"\n{more}\n[cluster.postgres]\nurl = {:?}\n\
             lease_duration = \"3s\"\nlease_refresh = \"300ms\"\n",
            self.url()
        )
    }
}

impl Drop for Postgres {
    fn drop(&mut self) {
        self.halt();
    }
}

/// Operations of an administrator, and faults.
impl Postgres {
    pub fn port(&self) -> u16 {
        self.port
    }

    /// Changes a setting of the whole server, and waits until new sessions have it.
    pub fn set(&self, name: &str, value: &str) {
        self.sql(&format!("ALTER SYSTEM SET {name} = '{value}'"));
        self.sql("SELECT pg_reload_conf()");
        self.await_sql(&format!("SHOW {name}"), value);
    }

    /// Runs `script` with psql as `user`, with `variables` of the form `NAME=VALUE`.
    pub fn script(&self, user: &str, database: &str, script: &str, variables: &[&str]) {
        let (file, port) = (self.folder.path().join("script.sql").display().to_string(), self.port.to_string());
        fs::write(&file, script).unwrap();
        let mut args = vec!["-h", "127.0.0.1", "-p", &port, "-U", user, "-d", database, "-Xqf", &file];
        args.extend(["ON_ERROR_STOP=1"].iter().chain(variables).flat_map(|variable| ["-v", variable]));
        self.must("psql", &args);
    }

    /// Stops all of the server's processes, so that its sockets stay open and silent, until the result is dropped.
    pub fn freeze(&self) -> Frozen {
        let file = fs::read_to_string(Path::new(&self.data()).join("postmaster.pid")).unwrap();
        let postmaster = file.lines().next().unwrap();
        let pid = |text: &str| rustix::process::Pid::from_raw(text.parse().ok()?);
        let stop =
            |pid: &rustix::process::Pid| rustix::process::kill_process(*pid, rustix::process::Signal::STOP).is_ok();
        let mut stopped: Vec<_> = pid(postmaster).filter(stop).into_iter().collect();
        for process in fs::read_dir("/proc").unwrap().flatten() {
            let status = fs::read_to_string(process.path().join("status")).unwrap_or_default();
            if status.contains(&format!("\nPPid:\t{postmaster}\n")) {
                stopped.extend(pid(&process.file_name().to_string_lossy()).filter(stop));
            }
        }
        Frozen(stopped)
    }
}

/// The stopped processes of a server. They continue when this is dropped.
pub struct Frozen(Vec<rustix::process::Pid>);

impl Drop for Frozen {
    fn drop(&mut self) {
        for pid in &self.0 {
            let _ = rustix::process::kill_process(*pid, rustix::process::Signal::CONT);
        }
    }
}
