//! A server's connections to PostgreSQL: failovers, cancelled commits, foreign defaults, poolers and passwords, and
//! the findings of `doctor` about them.

use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::{fs, thread};

use crate::rig::cli::{self, Ran};
use crate::rig::postgres::Postgres;
use crate::rig::{Daemon, HttpClient, Setup, Value, eventually};

const TIMES: &str = "lease_duration = \"3s\"\nlease_refresh = \"300ms\"\n";

fn setup(url: &str) -> Setup {
    Setup::new(&format!("[cluster]\nengine = \"postgres\"\n[cluster.postgres]\nurl = {url:?}\n{TIMES}"))
}

/// Tries once to write a variable, and returns the status.
fn put(server: SocketAddr, path: &str) -> u16 {
    HttpClient::dial(server).request("PUT", &format!("/v1/var/{path}"), &[], br#"{"Items":{"a":"b"}}"#).status
}

#[track_caller]
fn write(server: &Daemon, path: &str) {
    eventually("a write", || (put(server.http, path) == 200).then_some(()));
}

fn stale_read(server: &Daemon, path: &str) -> u16 {
    HttpClient::dial(server.http).get(&format!("/v1/var/{path}?stale")).status
}

/// Makes commits of `primary` wait for its standby.
fn make_synchronous(primary: &Postgres) {
    primary.set("synchronous_standby_names", "*");
    primary.await_sql("SELECT sync_state FROM pg_stat_replication", "sync");
    // Commits wait only once the checkpointer has read the setting.
    primary.sql("CHECKPOINT");
}

/// Returns the findings of `doctor`, one a line, as `VERDICT WHAT: DETAIL; HINT`.
fn doctor(setup: &Setup) -> String {
    doctor_of(setup, "127.0.0.1:0")
}

/// Runs `doctor` for a server whose RPC address is `rpc`.
fn doctor_of(setup: &Setup, rpc: &str) -> String {
    let (file, config) = (setup.folder().join("doctor.toml"), fs::read_to_string(setup.config_file()).unwrap());
    fs::write(&file, format!("{config}[listen]\nrpc = \"{rpc}\"\nhttp = \"127.0.0.1:0\"\n")).unwrap();
    let ran = Ran::of(cli::program().args(["doctor", "--json", "-c"]).arg(file).output().unwrap());
    let report: Value = serde_json::from_str(&ran.out).unwrap();
    let line = |check: &Value| {
        let [verdict, what, detail, hint] =
            ["verdict", "what", "detail", "hint"].map(|name| check[name].as_str().unwrap());
        format!("{} {what}: {detail}; {hint}\n", verdict.to_lowercase())
    };
    report["checks"].as_array().unwrap().iter().map(line).collect()
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_commit_that_the_standby_lacks_is_neither_acknowledged_nor_read() {
    let primary = Postgres::start();
    let standby = primary.standby();
    primary.sql("ALTER ROLE holdfast SET client_min_messages = error");
    primary.sql("ALTER ROLE holdfast SET synchronous_commit = local");
    make_synchronous(&primary);
    let server = setup(&Postgres::url_of(&[&primary, &standby])).start();
    write(&server, "before");
    let last = primary.sql("SELECT max(index) FROM holdfast.log");
    standby.halt();
    let address = server.http;
    let writer = thread::spawn(move || put(address, "unreplicated"));
    // A renewal may wait too, and the write for it. Every wait is cancelled until the entry is visible.
    eventually("the entry is in the primary's log", || {
        primary.sql("SELECT pg_cancel_backend(pid) FROM pg_stat_activity WHERE wait_event = 'SyncRep'");
        (primary.sql(&format!("SELECT max(index) > {last} FROM holdfast.log")) == "t" || writer.is_finished())
            .then_some(())
    });
    // The lease expires meanwhile, and the server reads the log as a follower does.
    assert_ne!(writer.join().unwrap(), 200);
    assert_ne!(stale_read(&server, "unreplicated"), 200);
    let found = doctor_of(&server.setup, &server.rpc.to_string());
    assert!(found.contains("fail leader: ") && !found.contains("majority"), "{found}");
    assert!(found.contains("fail commit: ") && found.contains("wait for 1 of 0"), "{found}");
    primary.halt();
    standby.resume();
    standby.promote();
    write(&server, "after");
    assert_eq!(stale_read(&server, "before"), 200);
}

#[test]
#[ignore = "needs PostgreSQL"]
fn writes_resume_after_a_promotion_while_the_old_primary_is_silent() {
    let primary = Postgres::start();
    let standby = primary.standby();
    make_synchronous(&primary);
    // The hosts come from a service file, and nothing asks libpq for a writable one.
    let setup = setup("postgres:///hf?service=pair");
    let services = setup.folder().join("services");
    let ports = format!("{},{}", standby.port(), primary.port());
    fs::write(&services, format!("[pair]\nhost=127.0.0.1,127.0.0.1\nport={ports}\nuser=holdfast\n")).unwrap();
    let server = setup.env("PGSERVICEFILE", services.to_str().unwrap()).start();
    write(&server, "before");
    let _frozen = primary.freeze();
    standby.promote();
    write(&server, "after");
    assert_eq!(stale_read(&server, "before"), 200);
    server.log.until("the database has restarted or failed over: primary=");
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_primary_that_turns_read_only_is_left_for_the_promoted_standby() {
    let primary = Postgres::start();
    let standby = primary.standby();
    make_synchronous(&primary);
    let server = setup(&Postgres::url_of(&[&primary, &standby])).start();
    write(&server, "before");
    primary.set("default_transaction_read_only", "on");
    server.log.until("read-only");
    standby.promote();
    write(&server, "after");
    assert_eq!(stale_read(&server, "before"), 200);
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_server_works_in_a_database_with_another_owner_and_unusual_defaults() {
    let database = Postgres::start();
    database.sql("CREATE ROLE owner LOGIN; CREATE ROLE app LOGIN");
    database.sql("CREATE DATABASE theirs OWNER owner ENCODING LATIN1 TEMPLATE template0");
    for _ in 0..2 {
        database.script(
            "owner",
            "theirs",
            include_str!("../../../packaging/postgres.sql"),
            &["role=app", "schema=holdfast"],
        );
    }
    let defaults = [
        "search_path = public, pg_catalog",
        "default_transaction_isolation = serializable",
        "default_transaction_deferrable = on",
        "synchronous_commit = off",
        "client_encoding = 'SQL_ASCII'",
        "DateStyle = 'German'",
        "IntervalStyle = sql_standard",
        "idle_session_timeout = '500ms'",
        "standard_conforming_strings = off",
        "default_transaction_read_only = on",
    ];
    let defaults: String = defaults.iter().map(|default| format!("ALTER DATABASE theirs SET {default};\n")).collect();
    let shadow = "CREATE FUNCTION public.now() RETURNS timestamptz LANGUAGE sql AS 'SELECT NULL::timestamptz';\n";
    database.script("owner", "theirs", &format!("{shadow}{defaults}"), &[]);
    let setup = setup(&format!("postgres://app@127.0.0.1:{}/theirs", database.port()));
    let server = setup.start();
    let address = server.http;
    write(&server, "first");
    let writer = |nth| thread::spawn(move || (0..25).for_each(|_| assert_eq!(put(address, &format!("w{nth}")), 200)));
    (0..4).map(writer).collect::<Vec<_>>().into_iter().for_each(|writer| writer.join().unwrap());
    // A connection outlasts the database's limit for idle sessions.
    let idle =
        "SELECT count(*) > 0 FROM pg_stat_activity WHERE usename = 'app' AND state_change < now() - interval '1 s'";
    database.await_sql(idle, "t");
    let found = doctor(&setup);
    assert!(found.contains("ok rights: ") && found.contains("note commit mode: synchronous_commit = off"), "{found}");
    write(&server, "last");
    database.halt();
    drop(server);
    database.resume();
    let server = setup.start();
    write(&server, "again");
    assert_eq!(stale_read(&server, "last"), 200);
}

#[test]
#[ignore = "needs PostgreSQL"]
fn doctor_and_log_tell_whether_a_failover_may_lose_writes() {
    let primary = Postgres::start();
    primary.sql(
        "CREATE ROLE app LOGIN; GRANT CREATE ON DATABASE hf TO app; ALTER ROLE app SET synchronous_commit = local",
    );
    let setup_for = |server: &Postgres| setup(&server.url().replace("holdfast@", "app@"));
    let found = doctor(&setup_for(&primary));
    assert!(found.contains("ok failover: no standby"), "{found}");
    assert!(found.contains("note commit mode: synchronous_commit = local"), "{found}");
    let standby = primary.standby();
    let found = doctor(&setup_for(&primary));
    assert!(found.contains("warn failover: replication is asynchronous"), "{found}");
    setup_for(&primary).start().log.until("the database may lose confirmed writes: replication is asynchronous");
    make_synchronous(&primary);
    let found = doctor(&setup_for(&primary));
    assert!(found.contains("ok failover: commits wait for 1 of 1"), "{found}");
    let found = doctor(&setup_for(&standby));
    assert!(found.contains("fail role of the database: a standby"), "{found}");
}

/// Reads one message of PostgreSQL's protocol that has `head` bytes before its length.
fn message(from: &mut TcpStream, head: usize) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; head + 4];
    from.read_exact(&mut bytes)?;
    bytes.resize(head + u32::from_be_bytes(bytes[head..].try_into().unwrap()) as usize, 0);
    from.read_exact(&mut bytes[head + 4..])?;
    Ok(bytes)
}

/// Reads the server's messages up to `ReadyForQuery`, and replaces the backend's PID as a pooler does.
fn answers(backend: &mut TcpStream) -> io::Result<Vec<u8>> {
    let mut all = Vec::new();
    loop {
        let mut one = message(backend, 1)?;
        if one[0] == b'K' {
            one[5..9].fill(0x7f);
        }
        all.extend(&one);
        if one[0] == b'Z' {
            return Ok(all);
        }
    }
}

/// Starts a minimal pooler and returns its URL. With `shares`, all clients take turns on one session.
fn pooler(database: &Postgres, shares: bool) -> String {
    type Session = Mutex<Option<(TcpStream, Vec<u8>)>>;
    let (listener, port) = (TcpListener::bind("127.0.0.1:0").unwrap(), database.port());
    let url = format!("postgres://holdfast@{}/hf?sslmode=disable&gssencmode=disable", listener.local_addr().unwrap());
    let serve = move |mut client: TcpStream, session: &Session| -> io::Result<()> {
        let mut request = message(&mut client, 0)?;
        if let empty @ None = &mut *session.lock().unwrap() {
            let mut backend = TcpStream::connect(("127.0.0.1", port))?;
            backend.write_all(&request)?;
            let handshake = answers(&mut backend)?;
            *empty = Some((backend, handshake));
        }
        client.write_all(&session.lock().unwrap().as_ref().unwrap().1)?;
        loop {
            request.clear();
            // A request ends with `Query` or `Sync`. `Terminate` is followed by the end of the stream.
            loop {
                let one = message(&mut client, 1)?;
                request.extend(&one);
                if matches!(one[0], b'Q' | b'S') {
                    break;
                }
            }
            let mut session = session.lock().unwrap();
            let backend = &mut session.as_mut().unwrap().0;
            backend.write_all(&request)?;
            client.write_all(&answers(backend)?)?;
        }
    };
    thread::spawn(move || {
        let shared = Arc::new(Session::default());
        for client in listener.incoming().flatten() {
            let session = if shares { Arc::clone(&shared) } else { Arc::default() };
            thread::spawn(move || serve(client, &session));
        }
    });
    url
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_pooler_works_in_session_mode_and_is_named_in_transaction_mode() {
    let database = Postgres::start();
    let shared = setup(&pooler(&database, true));
    let mut server = shared.spawn();
    assert_eq!(server.exit().code(), Some(2));
    server.log.until("pooler in transaction or statement mode");
    let found = doctor(&shared);
    assert!(found.contains("fail pooler: ") && found.contains("pool_mode = session"), "{found}");
    let separate = setup(&pooler(&database, false));
    write(&separate.start(), "pooled");
    let found = doctor(&separate);
    assert!(found.contains("note pooler: "), "{found}");
}

#[test]
#[ignore = "needs PostgreSQL"]
fn no_output_has_a_part_of_a_password() {
    let database = Postgres::start();
    let port = database.port();
    for url in [
        format!("postgres://127.0.0.1:hunter/hunter@127.0.0.1:{port}/hf"),
        format!("postgres://127.0.0.1:{port}/hunter@127.0.0.1/hf?user=holdfast"),
        format!("postgres://holdfast@127.0.0.1:{port}/hf&password=hunter"),
        format!("host=127.0.0.1 port={port} user= password=hunter"),
        format!("host=127.0.0.1 port={port} password=hunter hunter"),
    ] {
        // Only the credential may have the form `key=value`.
        let setup = Setup::new("[cluster]\nengine = \"postgres\"\n[cluster.postgres]\n");
        fs::write(setup.folder().join("postgres.url"), &url).unwrap();
        let folder = setup.folder().to_str().unwrap().to_owned();
        let mut server = setup.env("CREDENTIALS_DIRECTORY", &folder).filter("trace").spawn();
        assert_eq!(server.exit().code(), Some(2), "{url}");
        server.log.until_end();
        let mut check = cli::program();
        check.args(["operator", "check", "-c"]).arg(server.setup.config_file()).env("CREDENTIALS_DIRECTORY", &folder);
        let mut outputs = vec![server.log.lines().join("\n"), Ran::of(check.output().unwrap()).err];
        outputs.extend(url.starts_with("postgres:").then(|| doctor(&self::setup(&url))));
        for output in outputs {
            assert!(output.contains("percent-encode") && !output.contains("hunter"), "{url}: {output}");
        }
    }
    let server = setup(&database.url().replace('@', ":hunter%2Fhunter@")).filter("trace").start();
    write(&server, "a");
    let config = HttpClient::dial(server.http).get("/v1/agent/self").text();
    assert!(config.contains("config") && !config.contains("hunter") && server.log.count("hunter") == 0, "{config}");
}

#[test]
fn the_programs_start_without_libpq() {
    for program in [env!("CARGO_BIN_EXE_holdfastd"), env!("CARGO_BIN_EXE_holdfast")] {
        let listed = std::process::Command::new("ldd").arg(program).output().unwrap();
        let libraries = String::from_utf8_lossy(&listed.stdout);
        assert!(libraries.contains("libc.so") && !libraries.contains("libpq"), "{libraries}");
    }
}
