//! Tests of connections to real servers.

use std::net::TcpListener;
use std::thread;
use std::time::Duration;

use super::super::libpq::{Connection, Error};
use super::super::statements::{Holder, Statements};
use crate::base::id::ReplicaId;
use crate::consensus::lease::io::LeaseTimes;

#[path = "../../../../../tests/rig/postgres.rs"]
#[allow(dead_code, unreachable_pub, clippy::duplicate_mod)]
mod server;

use self::server::Postgres;

/// Longer than any wait of the rig, so that no timeout of the database makes a test pass.
const TIMEOUT: Duration = Duration::from_secs(120);
const WAITING: &str = "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'SyncRep'";

fn connect(url: &str) -> Result<Connection, Error> {
    let holder =
        Holder { client_id: String::new(), replica: ReplicaId(0), name: String::new(), address: String::new() };
    let times = LeaseTimes { duration: TIMEOUT, refresh: Duration::from_secs(1) };
    Statements { schema: "holdfast".to_owned(), holder, times, guard: None }.connect(url, TIMEOUT)
}

fn ask(connection: &mut Connection, sql: &str) -> Result<String, Error> {
    connection.run(sql, &[], TIMEOUT).map(|rows| rows.text(0, 0))
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_commit_whose_wait_for_the_standby_ends_early_has_an_unknown_outcome() {
    let server = Postgres::start();
    server.sql("CREATE TABLE t (n int); ALTER ROLE holdfast SET client_min_messages = error");
    server.set("synchronous_standby_names", "absent");
    // Commits wait only once the checkpointer has read the setting.
    server.sql("CHECKPOINT");
    let mut connection = connect(&server.url()).unwrap();
    assert_eq!(ask(&mut connection, "DO $$ BEGIN RAISE WARNING 'unrelated'; END $$"), Ok(String::new()));
    let insert = thread::spawn(move || ask(&mut connection, "INSERT INTO public.t VALUES (1)"));
    server.await_sql(WAITING, "1");
    server.sql("SELECT pg_cancel_backend(pid) FROM pg_stat_activity WHERE wait_event = 'SyncRep'");
    let outcome = insert.join().unwrap();
    assert!(matches!(&outcome, Err(Error::Lost(why)) if why.contains("may not be replicated")), "{outcome:?}");
    // A statement that times out leaves no backend behind.
    let mut connection = connect(&server.url()).unwrap();
    let outcome = connection.run("INSERT INTO public.t VALUES (2)", &[], Duration::from_millis(500)).err();
    assert!(matches!(outcome, Some(Error::Lost(_))), "{outcome:?}");
    drop(connection);
    server.await_sql("SELECT count(*) FROM pg_stat_activity WHERE application_name = 'holdfastd'", "0");
}

#[test]
#[ignore = "needs PostgreSQL"]
fn all_connections_leave_a_silent_primary_once_one_has_found_the_next() {
    let (silent, primary) = (TcpListener::bind("127.0.0.1:0").unwrap(), Postgres::start());
    let standby = primary.standby();
    let ports = [silent.local_addr().unwrap().port(), standby.port(), primary.port()].map(|port| port.to_string());
    let url = format!("host=127.0.0.1,127.0.0.1,127.0.0.1 port={} user=holdfast dbname=hf", ports.join(","));
    let (mut idle, mut busy) = (connect(&url).unwrap(), connect(&url).unwrap());
    assert_eq!(ask(&mut idle, "SHOW port").as_ref(), Ok(&ports[2]));
    let waits = thread::spawn(move || ask(&mut busy, "SELECT pg_sleep(100)"));
    primary.await_sql("SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep'", "1");
    drop(silent);
    let _frozen = primary.freeze();
    standby.promote();
    assert_eq!(ask(&mut connect(&url).unwrap(), "SHOW port").as_ref(), Ok(&ports[1]));
    let replaced = Err(Error::Lost("the database has restarted or failed over".to_owned()));
    assert_eq!(waits.join().unwrap(), replaced);
    assert_eq!(ask(&mut idle, "SELECT 1"), replaced);
}

#[test]
fn the_timeout_of_the_url_applies_to_each_host() {
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = silent.local_addr().unwrap();
    let why = connect(&format!("postgres://{address},{address}/x?connect_timeout=1")).err().unwrap();
    assert_eq!(why.to_string().matches("no answer within 1s").count(), 2, "{why}");
    assert!(!why.is_permanent());
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_read_only_server_is_left_and_a_read_only_role_is_overridden() {
    let server = Postgres::start();
    let mut connection = connect(&server.url()).unwrap();
    server.sql(
        "CREATE TABLE t (n int); CREATE ROLE reader LOGIN; ALTER ROLE reader SET default_transaction_read_only = on",
    );
    let mut reader = connect(&server.url().replace("holdfast@", "reader@")).unwrap();
    assert_eq!(ask(&mut reader, "SHOW transaction_read_only").unwrap(), "off");
    server.set("default_transaction_read_only", "on");
    let refused = (0..1000).find_map(|_| ask(&mut connection, "INSERT INTO public.t VALUES (1)").err());
    assert!(matches!(&refused, Some(Error::Unreached(why)) if why.contains("25006")), "{refused:?}");
    let why = connect(&server.url()).err().unwrap();
    assert!(why.to_string().contains("read-only") && !why.is_permanent(), "{why}");
}
