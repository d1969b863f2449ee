//! Servers that lead by a lease in a real database: one dies, stands still, is robbed of its lease, or is stopped, and the
//! database itself goes and comes back.

use std::time::Duration;

use rustix::process::Signal;

use crate::rig::consul::{Consul, LISTEN};
use crate::rig::postgres::Postgres;
use crate::rig::rpc::call_once;
use crate::rig::{Daemon, HttpClient, Setup, eventually, json};

const LEADS: &str = "cluster leadership acquired";

/// Two servers beside a database; the first one leads.
struct Pair {
    database: Postgres,
    servers: [Daemon; 2],
}

impl Pair {
    fn start() -> Pair {
        Pair::start_at(Postgres::start(), "holdfast")
    }

    /// Starts a pair whose second server connects to the database as `role`.
    fn start_at(database: Postgres, role: &str) -> Pair {
        let first = Setup::new(&(database.tables("") + LISTEN)).start();
        let data = first.setup.data_dir();
        let shown = eventually("the secret is on disk", || {
            let ran = first.holdfast(&["operator", "secret", "show", data.to_str().unwrap()]);
            (ran.status == Some(0)).then_some(ran.out)
        });
        let setup = Setup::new("");
        let secret = setup.folder().join("secret");
        std::fs::write(&secret, shown).unwrap();
        let tables =
            database.tables(&format!("secret_file = {secret:?}")).replace("//holdfast@", &format!("//{role}@"));
        let second = setup.config(&(tables + LISTEN)).start();
        eventually("both are members", || {
            (database.sql("SELECT count(*) FROM holdfast.log WHERE kind = 1") == "2").then_some(())
        });
        // Whoever takes over at once needs the key of the first one, which travels after the join.
        second.log.until("keys that were missing are on this server now");
        Pair { database, servers: [first, second] }
    }

    fn check(&self) {
        let config = self.servers[0].setup.config_file();
        let output = self.servers[0].holdfast(&["operator", "check", "-c", config.to_str().unwrap()]).ok();
        assert!(output.contains("The log is intact"), "{output}");
    }
}

/// Writes a variable through this server, however long it takes until somebody leads.
#[track_caller]
fn write(server: &Daemon, path: &str) {
    let body = format!("{{\"Items\":{{\"from\":\"{path}\"}}}}");
    eventually("a write", || {
        let reply = HttpClient::dial(server.http).request("PUT", &format!("/v1/var/{path}"), &[], body.as_bytes());
        (reply.status == 200).then_some(())
    });
}

#[track_caller]
fn reads(server: &Daemon, path: &str) {
    eventually("a read", || {
        let reply = HttpClient::dial(server.http).get(&format!("/v1/var/{path}?stale"));
        (reply.status == 200 && reply.text().contains(path)).then_some(())
    });
}

// R5.23, R5.25, R5.26
#[test]
#[ignore = "needs PostgreSQL"]
fn a_standby_takes_over_from_a_server_that_died() {
    let mut pair = Pair::start();
    write(&pair.servers[1], "before");
    reads(&pair.servers[0], "before");
    pair.servers[0].child.kill().unwrap();
    pair.servers[0].exit();
    write(&pair.servers[1], "after");
    reads(&pair.servers[1], "before");
    assert_eq!(pair.database.sql("SELECT epoch FROM holdfast.lease"), "2");
    // It comes back as a follower.
    let again = pair.servers[0].setup.clone().start();
    reads(&again, "after");
    write(&again, "again");
    assert_eq!(again.log.count(LEADS), 0);
    pair.check();
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_consul_session_and_its_key_outlive_the_server_that_held_the_lease() {
    let mut pair = Pair::start();
    let consul = Consul::of(&pair.servers[1]).ready();
    let [id, rival] = [(); 2].map(|()| consul.session(r#"{"TTL":"60s","LockDelay":0}"#));
    assert!(consul.put(&format!("leader?acquire={id}"), "db1"));
    let held = consul.entry("leader");
    pair.servers[0].child.kill().unwrap();
    let status = eventually("a renewal", || Some(consul.renew(&id)).filter(|status| *status != 500));
    assert_eq!((status, consul.entry("leader")), (200, held));
    assert!(!consul.put(&format!("leader?acquire={rival}"), "db2"));
    assert!(
        consul.done("PUT", &format!("session/destroy/{id}"), "")
            && consul.put(&format!("leader?acquire={rival}"), "db2")
    );
    pair.check();
}

// R5.20, R5.21
#[test]
#[ignore = "needs PostgreSQL"]
fn paused_holder_exits_after_its_lease_is_taken() {
    let mut pair = Pair::start();
    write(&pair.servers[0], "before");
    pair.servers[0].signal(Signal::STOP);
    pair.servers[1].log.until(LEADS);
    write(&pair.servers[1], "after");
    pair.servers[0].signal(Signal::CONT);
    pair.servers[0].log.until("Another node has taken the lease, exiting immediately");
    assert_eq!(pair.servers[0].exit().code(), Some(3));
    pair.check();
}

// R5.20
#[test]
#[ignore = "needs PostgreSQL"]
fn a_lease_that_is_taken_by_hand_ends_its_holder() {
    let mut pair = Pair::start();
    pair.database.sql("UPDATE holdfast.lease SET client_id = gen_random_uuid(), epoch = epoch + 5, replica = 1");
    assert_eq!(pair.servers[0].exit().code(), Some(3));
    write(&pair.servers[1], "after");
    assert_eq!(pair.database.sql("SELECT epoch FROM holdfast.lease"), "7");
    pair.check();
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_server_without_the_secret_and_one_without_the_database_are_not_ready() {
    let pair = Pair::start();
    let outsider = Setup::new(&pair.database.tables("")).without_leader().start();
    outsider.log.until("another server refused this one");
    assert_eq!(outsider.http("GET /readyz").status, 503);
    assert_eq!(pair.servers[1].http("GET /readyz").status, 200);
    let line = outsider.log.until("health condition began: name=refused");
    assert!(line.contains("secret"), "{line}");
    let body = br#"{"Items":{"by":"outsider"}}"#;
    let refused = HttpClient::dial(outsider.http).request("PUT", "/v1/var/outsider", &[], body);
    assert_eq!((refused.status, pair.servers[0].http("GET /v1/var/outsider").status), (500, 404), "{}", refused.text());
    // Neither a client nor a relay may learn the way to the other cluster from it.
    let names_leader = |server: &Daemon| {
        let query = json!({ "Region": "global", "AllowStale": true });
        ["Status.Leader", "Holdfast.Servers"].map(|method| {
            call_once(server.rpc, method, &query).ok().to_string().contains(&pair.servers[0].rpc.to_string())
        })
    };
    assert_eq!([&pair.servers[1], &outsider].map(names_leader), [[true; 2], [false; 2]]);
    pair.database.halt();
    pair.servers[0].log.until("health condition began: name=database_unreachable");
    assert_eq!(pair.servers[0].http("GET /readyz").status, 503);
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_relay_leaves_a_follower_that_has_lost_its_database() {
    let database = Postgres::start();
    database.sql("CREATE ROLE follower LOGIN IN ROLE holdfast");
    let pair = Pair::start_at(database, "follower");
    let follower = &pair.servers[1];
    let relay = Setup::new(&format!("role = \"relay\"\nrelay.servers = [\"{}\"]\n", pair.servers[0].rpc)).start();
    let until_alive = |wanted: &str| {
        eventually("the follower's row at the relay", || {
            let table = relay.holdfast(&["operator", "relay"]).ok();
            let row = table.lines().find(|row| row.starts_with(&follower.rpc.to_string()))?;
            (row.split_whitespace().nth(2) == Some(wanted)).then_some(())
        });
    };
    until_alive("yes");
    pair.database.sql("ALTER ROLE follower NOLOGIN");
    pair.database.sql("SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = 'follower'");
    until_alive("no");
    write(&relay, "after");
    assert_eq!(relay.http("GET /v1/var/after?consistent").status, 200);
    pair.database.sql("ALTER ROLE follower LOGIN");
    until_alive("yes");
}

// A database makes a leader of a server that nobody can give a key.
#[test]
#[ignore = "needs PostgreSQL"]
fn leader_without_a_key_creates_one() {
    let mut pair = Pair::start();
    write(&pair.servers[0], "before");
    for server in &mut pair.servers {
        server.child.kill().unwrap();
        server.exit();
    }
    std::fs::remove_dir_all(pair.servers[1].setup.data_dir().join("keyring")).unwrap();
    pair.servers[1] = pair.servers[1].setup.clone().start();
    write(&pair.servers[1], "after");
    // The other one brings its key along, and gets the new one.
    pair.servers[0] = pair.servers[0].setup.clone().start();
    for server in &pair.servers {
        reads(server, "before");
        reads(server, "after");
    }
    pair.check();
}

// R5.22
#[test]
#[ignore = "needs PostgreSQL"]
fn a_server_that_is_stopped_gives_its_lease_back() {
    let mut pair = Pair::start();
    write(&pair.servers[1], "before");
    pair.servers[0].signal(Signal::TERM);
    assert_eq!(pair.servers[0].exit().code(), Some(0));
    pair.servers[1].log.until(LEADS);
    write(&pair.servers[1], "after");
    // Its time was not over.
    assert_eq!(pair.servers[1].log.count("nobody leads, this server waits"), 0);
    pair.check();
}

// R5.12, R5.14, R5.17
#[test]
#[ignore = "needs PostgreSQL"]
fn service_resumes_after_a_database_crash() {
    let pair = Pair::start();
    write(&pair.servers[0], "before");
    pair.database.halt();
    pair.servers[0].log.until("Error trying to refresh database lease");
    pair.database.resume();
    write(&pair.servers[1], "after");
    reads(&pair.servers[1], "after");
    if pair.database.sql("SELECT epoch FROM holdfast.lease") == "1" {
        // Else the lease ran out meanwhile, and its holder has ended.
        reads(&pair.servers[0], "after");
    }
    pair.check();
    pair.database.halt();
    // One that starts without it waits, and ends when it is told to.
    let mut late = Setup::new(&pair.database.tables("")).without_leader().spawn();
    late.log.until("waiting for the database");
    late.signal(Signal::TERM);
    assert_eq!(late.exit_within(Duration::from_secs(20)).code(), Some(0));
}

// R5.12
#[test]
#[ignore = "needs PostgreSQL"]
fn database_refusal_fails_startup() {
    let database = Postgres::start();
    let tables = database.tables("").replace("/hf\"", "/none\"");
    let mut daemon = Setup::new(&tables).without_leader().spawn();
    assert_eq!(daemon.exit().code(), Some(2));
    daemon.log.until("the database refuses");
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_server_that_restarts_alone_still_names_the_other_member_to_relays() {
    let Pair { database: _database, servers: [first, second] } = Pair::start();
    write(&second, "linked");
    let address = second.rpc.to_string();
    let file = first.setup.data_dir().join("cluster.json");
    eventually("the record of the link", || std::fs::read_to_string(&file).ok().filter(|text| text.contains(&address)));
    drop(second);
    let first = first.killed_and_again();
    let table = call_once(first.rpc, "Holdfast.Servers", &json!({ "Region": "global" })).ok();
    assert!(table.to_string().contains(&address), "{table}");
}
