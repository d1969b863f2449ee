//! Servers whose database is exchanged, promoted, restored or closed to them, and servers that replace lost ones.

use std::fs;
use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;
use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use crate::rig::http::request;
use crate::rig::postgres::Postgres;
use crate::rig::rpc::call_once;
use crate::rig::{Daemon, HttpClient, Setup, Value, eventually, json, quiet_for, released};

const LEADS: &str = "cluster leadership acquired";
const SECRET: &str = "secret";

/// Configures a server for the database at `url`, with the secret in its folder if there is one.
fn on(setup: &Setup, url: &str) -> Setup {
    let secret = setup.folder().join(SECRET);
    let secret = if secret.exists() { format!("secret_file = {secret:?}") } else { String::new() };
    setup.clone().config(&format!(
        "[cluster]\nengine = \"postgres\"\n{secret}\n[cluster.postgres]\nurl = {url:?}\n\
         lease_duration = \"3s\"\nlease_refresh = \"300ms\"\n"
    ))
}

/// Returns a new server's setup, with the cluster secret of `member`.
fn with_secret_of(member: &Daemon) -> Setup {
    let data = member.setup.data_dir();
    let shown = eventually("the secret is on disk", || {
        let ran = member.holdfast(&["operator", "secret", "show", data.to_str().unwrap()]);
        (ran.status == Some(0)).then_some(ran.out)
    });
    let setup = Setup::new("");
    fs::write(setup.folder().join(SECRET), shown).unwrap();
    setup
}

fn copy_keyring(from: &Setup, to: &Setup) {
    fs::create_dir_all(to.data_dir()).unwrap();
    let copied = Command::new("cp").arg("-a").arg(from.data_dir().join("keyring")).arg(to.data_dir()).status();
    assert!(copied.unwrap().success());
}

/// Starts two servers of a program, of which the first leads, and waits until each could take over.
fn pair_of(program: Option<&Path>, urls: [&str; 2]) -> [Daemon; 2] {
    let first = on(&Setup::new("").program(program), urls[0]).start();
    let second = on(&with_secret_of(&first).program(program), urls[1]).start();
    second.log.until("keys that were missing are on this server now");
    eventually("the second server has a record", || {
        let servers = HttpClient::dial(first.http).get("/v1/operator/raft/configuration").json();
        (servers["Servers"].as_array()?.len() == 2 && second.setup.data_dir().join("cluster-secret").exists())
            .then_some(())
    });
    [first, second]
}

fn pair(url: &str) -> [Daemon; 2] {
    pair_of(None, [url, url])
}

fn kill(server: &mut Daemon) {
    server.child.kill().unwrap();
    server.exit();
}

fn put(server: &Daemon, path: &str, value: &str) -> u16 {
    let body = json!({ "Items": { "value": value } }).to_string();
    HttpClient::dial(server.http).request("PUT", &format!("/v1/var/{path}"), &[], body.as_bytes()).status
}

#[track_caller]
fn write(server: &Daemon, path: &str) {
    eventually("a write", || (put(server, path, path) == 200).then_some(()));
}

fn status(server: &Daemon, target: &str) -> u16 {
    HttpClient::dial(server.http).get(&format!("/v1/var/{target}")).status
}

#[track_caller]
fn reads(server: &Daemon, target: &str) {
    eventually("a read", || (status(server, target) == 200).then_some(()));
}

/// Acquires and releases one lock, and returns its fence.
#[track_caller]
fn fence(server: &Daemon) -> u64 {
    let call = |op: &str| {
        let lock = json!({ "ID": "00000000-0000-4000-8000-000000000001", "TTL": 60_000_000_000u64 });
        let body = json!({ "Region": "global", "Op": op, "Var": { "Path": "lock", "Lock": lock } });
        let reply = call_once(server.rpc, "Variables.Apply", &body);
        reply.error.is_empty().then_some(reply.body)
    };
    let fence = eventually("the lock", || call("lock-acquire")?["Fence"].as_u64());
    eventually("its release", || call("lock-release"));
    fence
}

/// Returns the last of several fences, once `follower` has seen it.
fn later_fence(leader: &Daemon, follower: &Daemon) -> u64 {
    let last = (0..20).map(|_| fence(leader)).max().unwrap();
    write(leader, "lost");
    reads(follower, "lost?stale");
    last
}

/// Waits until a server reports a condition, and returns its remedy.
#[track_caller]
fn condition(server: &Daemon, name: &str) -> String {
    eventually(name, || {
        let health = HttpClient::dial(server.http).get("/v1/holdfast/health").json();
        let found = health["Conditions"].as_array()?.iter().find(|condition| condition["Name"] == name)?;
        found["Remedy"].as_str().map(str::to_owned)
    })
}

#[track_caller]
fn becomes_healthy(server: &Daemon) {
    eventually("health", || {
        (HttpClient::dial(server.http).get("/v1/holdfast/health").json()["Status"] == "ok").then_some(())
    });
}

/// Runs `pg_dump` or `pg_restore` on the database, with a file.
fn run_tool(database: &Postgres, tool: &str, args: &[&str], file: &Path) {
    let program = Path::new(&database.sql("SELECT setting FROM pg_config WHERE name = 'BINDIR'")).join(tool);
    let ran = Command::new(program).args(["-d", &database.url()]).args(args).arg(file).output().unwrap();
    assert!(ran.status.success(), "{tool}: {}", String::from_utf8_lossy(&ran.stderr));
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_server_refuses_a_database_without_its_cluster_and_creates_nothing() {
    let database = Postgres::start();
    database.sql("CREATE DATABASE other");
    database.sql("CREATE PUBLICATION everything FOR ALL TABLES");
    let (right, wrong) = (database.url().replace("/hf", "/other"), database.url());
    let mut server = on(&Setup::new(""), &right).start();
    write(&server, "mine");
    // A released version left the cluster secret on a single server, but no cluster file.
    eventually("the stored secret", || server.setup.data_dir().join("cluster-secret").exists().then_some(()));
    server.stop();
    fs::remove_file(server.setup.data_dir().join("cluster.json")).unwrap();
    let mut server = on(&server.setup, &wrong).without_leader().start();
    assert!(condition(&server, "wrong_database").contains("cluster.postgres.url"));
    let line = server.log.until("refusing the database");
    assert!(line.contains("cluster_id=none") && line.contains("restore the database"), "{line}");
    assert_eq!(database.sql("SELECT count(*) FROM pg_namespace WHERE nspname = 'holdfast'"), "0");
    // Another cluster moves in, under the publication.
    let stranger = on(&Setup::new(""), &wrong).start();
    write(&stranger, "theirs");
    assert_eq!([put(&server, "mine", "again"), server.http("GET /readyz").status], [500, 503]);
    assert_eq!((status(&stranger, "mine"), server.log.count("serving requests")), (404, 0));
    server.stop();
    reads(&on(&server.setup, &right).start(), "mine");
}

#[test]
#[ignore = "needs PostgreSQL"]
fn running_servers_wait_for_a_restored_dump_and_continue_above_their_fences() {
    let database = Postgres::start();
    let [mut first, mut second] = pair(&database.url());
    write(&first, "kept");
    let dump = first.setup.folder().join("dump");
    run_tool(&database, "pg_dump", &["-Fc", "-f"], &dump);
    let lost = later_fence(&first, &second);
    database.sql("DROP SCHEMA holdfast CASCADE");
    for server in [&first, &second] {
        condition(server, "wrong_database");
    }
    assert_eq!(database.sql("SELECT count(*) FROM pg_namespace WHERE nspname = 'holdfast'"), "0");
    run_tool(&database, "pg_restore", &[], &dump);
    assert_eq!([first.exit().code(), second.exit().code()], [Some(3); 2]);
    let second = second.setup.start();
    assert!(fence(&second) > lost);
    assert_eq!([status(&second, "kept"), status(&second, "lost")], [200, 404]);
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_copy_from_a_dump_leaves_the_originals_backups_and_a_restart_does_not() {
    let (databases, shared) = ([Postgres::start(), Postgres::start()], tempfile::tempdir().unwrap());
    let backup = format!("[backup]\nevery = '1s'\nkeep = 1\ndir = {:?}", shared.path());
    let names = || {
        let paths = fs::read_dir(shared.path()).unwrap().map(|entry| entry.unwrap().path());
        paths.filter(|path| path.extension() == Some("snap".as_ref())).collect::<Vec<_>>()
    };
    let take_two = |setup: &Setup, database: &Postgres, files: usize| {
        let mut server = setup.clone().config(&(database.tables("") + &backup)).start();
        server.log.until_count("backup taken", 2);
        eventually("the rotation", || (names().len() == files).then_some(()));
        server.stop();
    };
    let (original, copy) = (Setup::new(""), Setup::new(""));
    (0..2).for_each(|_| take_two(&original, &databases[0], 1));
    let (kept, dump) = (names().into_iter().max().unwrap(), original.folder().join("dump"));
    run_tool(&databases[0], "pg_dump", &["-Fc", "-f"], &dump);
    run_tool(&databases[1], "pg_restore", &[], &dump);
    let files = names().len();
    fs::DirBuilder::new().mode(0o700).create(copy.data_dir()).unwrap();
    let keyring = original.data_dir().join("keyring");
    assert!(Command::new("cp").arg("-a").arg(keyring).arg(copy.data_dir()).status().unwrap().success());
    take_two(&copy, &databases[1], files + 1);
    assert!(kept.exists());
}

#[test]
#[ignore = "needs PostgreSQL"]
fn watchers_learn_that_a_restored_dump_has_undone_a_write() {
    let database = Postgres::start();
    let mut server = on(&Setup::new(""), &database.url()).start();
    let read = |server: &Daemon, target: &str| {
        let response = HttpClient::dial(server.http).get(target);
        (response.header("x-nomad-index").unwrap().parse::<u64>().unwrap(), response.text())
    };
    write(&server, "kept");
    let kept = read(&server, "/v1/var/kept").0;
    let dump = server.setup.folder().join("dump");
    run_tool(&database, "pg_dump", &["-Fc", "-f"], &dump);
    for _ in 0..10 {
        assert_eq!(put(&server, "kept", "undone"), 200);
    }
    let lost = read(&server, "/v1/var/kept").0;
    database.sql("DROP SCHEMA holdfast CASCADE");
    run_tool(&database, "pg_restore", &[], &dump);
    assert_eq!(server.exit().code(), Some(3));
    // The first start raises the index, and the second one finds it raised.
    for _ in 0..2 {
        let mut server = server.setup.start();
        write(&server, "other");
        for target in ["/v1/var/kept?", "/v1/vars?prefix=kept&"] {
            let (index, text) = read(&server, &format!("{target}index={lost}&wait=5m"));
            assert!(index > lost && text.contains(&format!("\"ModifyIndex\":{kept}")), "{index} {text}");
            let began = Instant::now();
            read(&server, &format!("{target}index={index}&wait=200ms"));
            assert!(began.elapsed() >= Duration::from_millis(200), "the next query waits");
        }
        let mut stream = HttpClient::dial(server.http);
        stream.peer.write(&request("GET", &format!("/v1/event/stream?topic=Variable&index={}", lost + 1), &[], b""));
        assert_eq!(stream.head().status, 200);
        let first = std::iter::from_fn(|| stream.line()).find(|line| line.trim() != "{}").unwrap();
        assert!(first.contains("Gap"), "{first}");
        server.stop();
    }
}

#[test]
#[ignore = "needs PostgreSQL"]
fn an_idle_leader_notices_a_promotion_that_lost_its_writes() {
    let primary = Postgres::start();
    let standby = primary.standby();
    let [mut first, mut second] = pair(&Postgres::url_of(&[&primary, &standby]));
    write(&first, "kept");
    let end = "SELECT max(\"index\") FROM holdfast.log";
    standby.await_sql(&format!("SELECT ({end}) >= {}", primary.sql(end)), "t");
    standby.halt();
    let lost = later_fence(&first, &second);
    // No surviving server has seen the last fence.
    kill(&mut second);
    let unseen = fence(&first);
    primary.halt();
    standby.resume();
    standby.promote();
    first.log.until("the database has lost entry");
    assert_eq!(first.exit().code(), Some(3));
    let second = second.setup.start();
    assert!(fence(&second) > unseen && unseen > lost);
    assert_eq!([status(&second, "kept"), status(&second, "lost")], [200, 404]);
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_killed_follower_remembers_the_fences_that_the_database_forgets() {
    let database = Postgres::start();
    let [mut first, mut second] = pair(&database.url());
    write(&first, "kept");
    let end = database.sql("SELECT max(\"index\") FROM holdfast.log");
    let lost = later_fence(&first, &second);
    kill(&mut second);
    kill(&mut first);
    // A snapshot of the database's disk keeps the timeline and the tables' identity.
    database.sql(&format!("DELETE FROM holdfast.log WHERE \"index\" > {end}; DELETE FROM holdfast.lease"));
    let second = second.setup.start();
    assert!(fence(&second) > lost);
    second.log.until("indexes and fences continue higher");
}

#[test]
#[ignore = "needs PostgreSQL"]
fn an_idle_leader_checks_the_end_of_the_log_when_it_renews() {
    let database = Postgres::start();
    let mut server = on(&Setup::new(""), &database.url()).start();
    write(&server, "lost");
    // A leader that has just started may still append entries of its own, and only the last one is checked.
    eventually("the check of the last entry", || {
        database.sql("UPDATE holdfast.log SET entry = '' WHERE kind = 0");
        (server.log.count("the database has lost entry") > 0).then_some(())
    });
    assert_eq!(server.exit().code(), Some(3));
    assert_eq!(database.sql("SELECT expires_at < now() FROM holdfast.lease"), "t", "the next holder need not wait");
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_follower_notices_another_entry_with_the_same_index_and_epoch() {
    let database = Postgres::start();
    let [mut first, mut second] = pair(&database.url());
    write(&first, "before");
    kill(&mut first);
    // The lease stays with the dead leader, so the follower stays one.
    database.sql("UPDATE holdfast.lease SET expires_at = now() + interval '1 hour'");
    reads(&second, "before?consistent");
    database.sql("UPDATE holdfast.log SET entry = '' WHERE kind = 0");
    second.log.until("the database has lost entry");
    assert_eq!(second.exit().code(), Some(3));
}

#[test]
#[ignore = "needs PostgreSQL"]
fn the_leader_on_a_former_primary_stops_serving() {
    let primary = Postgres::start();
    let [mut first, mut second] = pair(&primary.url());
    write(&first, "before");
    second.stop();
    let standby = primary.standby();
    standby.promote();
    let second = on(&second.setup.clone().rpc(&second.rpc.to_string()), &standby.url()).start();
    assert!(condition(&first, "old_timeline").contains("former primary"));
    write(&second, "after");
    first.log.until("timeline=1 expected=2");
    thread::scope(|scope| {
        scope.spawn(|| assert_eq!(status(&first, "before?stale"), 500));
        assert_eq!(put(&first, "split", "no"), 500);
    });
    // The server remembers the newer timeline when it is alone.
    drop(second);
    kill(&mut first);
    let mut first = first.setup.clone().without_leader().start();
    condition(&first, "old_timeline");
    first.stop();
    fs::remove_file(first.setup.data_dir().join("database-timeline")).unwrap();
    write(&first.setup.start(), "on-purpose");
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_restarted_follower_answers_no_stale_read_before_it_has_the_log() {
    let database = Postgres::start();
    let [first, mut second] = pair(&database.url());
    write(&first, "there");
    second.stop();
    thread::scope(|scope| {
        // The statement ends with an error once it is cancelled, which the block catches.
        let lock = "DO $$ BEGIN LOCK holdfast.log; PERFORM pg_sleep(40); EXCEPTION WHEN query_canceled THEN END $$";
        scope.spawn(|| database.sql(lock));
        let sleeper = "FROM pg_stat_activity WHERE wait_event = 'PgSleep'";
        database.await_sql(&format!("SELECT count(*) {sleeper}"), "1");
        let second = second.setup.clone().without_leader().start();
        let mut client = HttpClient::dial(second.http);
        let read = scope.spawn(move || client.get("/v1/var/there?stale").status);
        quiet_for(Duration::from_millis(300));
        let readiness = (second.http("GET /readyz").status, second.log.count("serving requests"));
        database.sql(&format!("SELECT pg_cancel_backend(pid) {sleeper}"));
        assert_eq!((readiness, read.join().unwrap()), ((503, 0), 200));
        assert!(!second.log.until("serving requests").ends_with("index=0"));
    });
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_holder_that_cannot_write_says_so_and_releases_the_lease() {
    let database = Postgres::start();
    database.sql("CREATE ROLE limited LOGIN; GRANT CREATE ON DATABASE hf TO limited");
    let [first, mut second] = pair_of(None, [&database.url().replace("holdfast@", "limited@"), &database.url()]);
    write(&first, "before");
    database.sql("ALTER ROLE limited CONNECTION LIMIT 0");
    // The connection that renews the lease stays.
    database.sql(
        "SELECT pg_terminate_backend(pid) FROM pg_stat_activity \
         WHERE usename = 'limited' AND query NOT LIKE '%WITH taken%' AND query NOT LIKE '%c.tableoid%' \
         AND query NOT LIKE '%pg_control_system%'",
    );
    write(&second, "after");
    assert!(first.log.until("releasing the lease").contains("too many connections"));
    assert!(condition(&first, "database_unwritable").contains("connection limit"));
    second.stop();
    quiet_for(Duration::from_secs(1));
    assert_eq!(database.sql("SELECT epoch FROM holdfast.lease"), "2", "it leaves the lease alone");
    database.sql("ALTER ROLE limited CONNECTION LIMIT -1");
    write(&first, "again");
    becomes_healthy(&first);
}

#[test]
#[ignore = "needs PostgreSQL"]
fn servers_with_the_key_ring_and_the_secret_succeed_lost_ones() {
    let database = Postgres::start();
    let mut old = pair(&database.url());
    write(&old[0], "before");
    let new = [(); 2].map(|()| on(&with_secret_of(&old[0]), &database.url()).without_leader());
    old.iter_mut().for_each(kill);
    let keyless = new[0].start();
    copy_keyring(&old[0].setup, &new[1]);
    let heir = new[1].start();
    heir.log.until(LEADS);
    assert_eq!(keyless.log.count(LEADS), 0);
    assert!(fence(&heir) > 1 << 40, "nobody knows whether the log has lost a higher fence");
    for server in [&heir, &keyless] {
        reads(server, "before?stale");
        write(server, "after");
    }
    // The lost members can be removed, after which the secret can be changed.
    let listed = HttpClient::dial(heir.http).get("/v1/operator/raft/configuration").json();
    let is_lost = |server: &&Value| old.iter().any(|old| server["Address"] == old.rpc.to_string());
    let lost: Vec<&Value> = listed["Servers"].as_array().unwrap().iter().filter(is_lost).collect();
    assert_eq!(lost.len(), 2, "{listed}");
    for server in lost {
        let target = format!("/v1/operator/raft/peer?id={}", server["ID"].as_str().unwrap());
        eventually("a removal", || {
            (HttpClient::dial(heir.http).request("DELETE", &target, &[], &[]).status == 200).then_some(())
        });
    }
    eventually("a rotation", || (heir.holdfast(&["operator", "secret", "rotate"]).status == Some(0)).then_some(()));
}

// "Change the engine" of holdfast-setups(7). On the way back the old tables are still there.
#[test]
#[ignore = "needs PostgreSQL"]
fn the_state_moves_to_raft_and_back() {
    let database = Postgres::start();
    let [mut server, mut second] = pair(&database.url());
    second.stop();
    for (step, url) in [("raft", None), ("postgres", Some(database.url()))] {
        write(&server, step);
        let before = fence(&server);
        let file = server.setup.folder().join("saved.snap");
        server.holdfast(&["operator", "snapshot", "save", file.to_str().unwrap()]).ok();
        let setup = with_secret_of(&server);
        server.stop();
        copy_keyring(&server.setup, &setup);
        let next = match url {
            Some(url) => on(&setup, &url).start(),
            None => {
                setup.clone().config(&format!("[cluster]\nsecret_file = {:?}", setup.folder().join(SECRET))).start()
            }
        };
        next.holdfast(&["operator", "snapshot", "restore", file.to_str().unwrap()]).ok();
        reads(&next, step);
        assert!(fence(&next) > before, "{step}");
        server = next;
    }
    reads(&server, "raft");
}

/// Forwards connections to the database and delays its answers. Returns the URL.
fn with_slow_answers(database: &Postgres) -> String {
    let (listener, port) = (TcpListener::bind("127.0.0.1:0").unwrap(), database.sql("SHOW port"));
    let url = format!("postgres://holdfast@{}/hf", listener.local_addr().unwrap());
    let copy = |mut from: TcpStream, mut to: TcpStream, delay| {
        let mut buffer = [0; 65_536];
        while let Ok(count @ 1..) = from.read(&mut buffer) {
            quiet_for(delay);
            if to.write_all(&buffer[..count]).is_err() {
                break;
            }
        }
        let _ = to.shutdown(Shutdown::Both);
    };
    thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let Ok(server) = TcpStream::connect(format!("127.0.0.1:{port}")) else { return };
            let (from, to) = (client.try_clone().unwrap(), server.try_clone().unwrap());
            thread::spawn(move || copy(from, to, Duration::ZERO));
            thread::spawn(move || copy(server, client, Duration::from_millis(20)));
        }
    });
    url
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_default_read_is_not_behind_a_consistent_read_at_a_follower() {
    let database = Postgres::start();
    let [leader, follower] = pair_of(None, [&with_slow_answers(&database), &database.url()]);
    write(&leader, "counter");
    let index = |server: &Daemon, query: &str| {
        HttpClient::dial(server.http).get(&format!("/v1/var/counter{query}")).json()["ModifyIndex"].as_u64().unwrap()
    };
    thread::scope(|scope| {
        let writer =
            scope.spawn(|| (0..30).for_each(|value| assert_eq!(put(&leader, "counter", &value.to_string()), 200)));
        while !writer.is_finished() {
            let (earlier, later) = (index(&follower, "?consistent"), index(&leader, ""));
            assert!(later >= earlier, "{later} after {earlier}");
        }
    });
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_server_on_a_promoted_copy_leaves_the_original_alone() {
    let database = Postgres::start();
    let [first, _second] = pair(&database.url());
    write(&first, "original");
    let setup = with_secret_of(&first);
    copy_keyring(&first.setup, &setup);
    let copy = database.standby();
    copy.promote();
    let drill = on(&setup, &copy.url()).without_leader().start();
    write(&drill, "drill");
    drill.log.until(LEADS);
    assert_eq!([status(&first, "original"), status(&first, "drill"), put(&first, "later", "x")], [200, 404, 200]);
    let servers = HttpClient::dial(first.http).get("/v1/operator/raft/configuration").json();
    assert_eq!(servers["Servers"].as_array().unwrap().len(), 2, "{servers}");
    assert_eq!(first.log.count("old_timeline"), 0);
    let for_relays = call_once(drill.rpc, "Holdfast.Servers", &json!({ "Region": "global" })).ok();
    assert_eq!(for_relays["Servers"].as_array().unwrap().len(), 1, "{for_relays}");
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_member_that_starts_without_its_database_says_so_and_carries_on() {
    let database = Postgres::start();
    let mut server = on(&Setup::new(""), &database.url()).start();
    write(&server, "kept");
    server.stop();
    database.halt();
    let server = server.setup.clone().without_leader().start();
    condition(&server, "database_unreachable");
    database.resume();
    reads(&server, "kept");
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_server_waits_for_the_log_while_tables_are_restored_one_by_one() {
    let database = Postgres::start();
    let mut server = on(&Setup::new(""), &database.url()).start();
    write(&server, "kept");
    server.stop();
    database.sql("CREATE TABLE public.saved AS SELECT * FROM holdfast.log; TRUNCATE holdfast.log");
    let server = server.setup.clone().without_leader().start();
    condition(&server, "wrong_database");
    server.log.until("log=empty");
    database.sql("INSERT INTO holdfast.log SELECT * FROM public.saved");
    reads(&server, "kept");
}

#[test]
#[ignore = "needs an earlier release"]
fn released_and_current_servers_share_the_tables() {
    let database = Postgres::start();
    let [mut first, mut second] = pair_of(Some(&released::latest()), [&database.url(), &database.url()]);
    write(&first, "released");
    second.stop();
    let mut second = second.setup.clone().program(None).start();
    // The released server restarts, and reads the entries of the current one.
    first.stop();
    write(&second, "mixed");
    let mut first = first.setup.start();
    reads(&first, "mixed?stale");
    let end = database.sql("SELECT max(\"index\") FROM holdfast.log");
    let lost = later_fence(&second, &first);
    [&mut first, &mut second].into_iter().for_each(kill);
    database.sql(&format!("DELETE FROM holdfast.log WHERE \"index\" > {end}; DELETE FROM holdfast.lease"));
    let mut second = second.setup.start();
    assert!(fence(&second) > lost);
    let mut first = first.setup.start();
    second.stop();
    write(&first, "released-again");
    let second = second.setup.start();
    first.stop();
    let first = first.setup.clone().program(None).start();
    for server in [&first, &second] {
        reads(server, "released?stale");
        reads(server, "released-again?stale");
    }
    assert!(fence(&first) > 1 << 24, "both versions keep the raise");
}
