//! Tests of concurrent statements on a real database. One session is paused inside its transaction while another
//! proceeds; then the first commits or rolls back.

use std::sync::{Arc, mpsc};
use std::thread;
use std::time::{Duration, Instant};

use super::diagnose;
use super::history::Guard;
use super::libpq::{Connection, Error};
use super::memory::MemoryFiles;
use super::notify_signal::NotifySignal;
use super::statements::{Appended, Holder, Statements};
use super::threads::{self, Shared};
use crate::base::id::{Index, ReplicaId, Term};
use crate::config::{PostgresConfig, Url};
use crate::consensus::lease::history::Position;
use crate::consensus::lease::io::{Claim, Input, LeaseTimes, Output};
use crate::consensus::{LogEntry, SnapshotMeta};
use crate::edge::sys::clock::SystemClock;

#[path = "../../../../tests/rig/postgres.rs"]
#[allow(dead_code, unreachable_pub)]
mod server;

mod history;

use self::server::Postgres;

const TIMEOUT: Duration = Duration::from_secs(20);

fn statements(replica: u64) -> Statements {
    let holder = Holder {
        client_id: format!("00000000-0000-4000-8000-{replica:012}"),
        replica: ReplicaId(replica),
        name: format!("s{replica}"),
        address: format!("10.0.0.{replica}:4647"),
    };
    let times = LeaseTimes { duration: TIMEOUT, refresh: Duration::from_secs(1) };
    Statements { schema: "holdfast".to_owned(), holder, times, guard: None }
}

fn entry(index: u64, epoch: u64) -> LogEntry {
    LogEntry { index: Index(index), term: Term(epoch), kind: 0, data: Vec::new() }
}

fn connect(server: &Postgres, replica: u64) -> Connection {
    let mut connection = statements(replica).connect(&server.url(), TIMEOUT).unwrap();
    statements(replica).make_tables(&mut connection, "cluster").unwrap();
    connection
}

/// An operation of a database session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    /// The first holder writes entry 2.
    Append,
    /// The first holder renews.
    Refresh,
    /// Another takes the lease, which has run out.
    TakeOver,
}

/// The result of an operation.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Came {
    Appended(Appended),
    Claimed(Claim),
}

fn perform(step: Step, connection: &mut Connection) -> Result<Came, Error> {
    match step {
        Step::Append => statements(1).append(connection, &[entry(2, 1)]).map(Came::Appended),
        Step::Refresh => statements(1).claim(connection, true, TIMEOUT).map(Came::Claimed),
        Step::TakeOver => statements(2).claim(connection, true, TIMEOUT).map(Came::Claimed),
    }
}

// R5.4, R5.30
#[test]
#[ignore = "needs PostgreSQL"]
fn old_epoch_entries_never_follow_new_ones_in_any_interleaving() {
    let server = Postgres::start();
    let (mut first, mut second) = (connect(&server, 1), connect(&server, 2));
    let steps = [Step::Append, Step::Refresh, Step::TakeOver];
    let pairs = steps.iter().flat_map(|held| steps.iter().map(move |other| (*held, *other)));
    for (held, other) in pairs.filter(|(held, other)| held != other) {
        for commits in [true, false] {
            let case = format!("{held:?} is held, {other:?} comes, commits: {commits}");
            server.sql(
                "TRUNCATE holdfast.lease, holdfast.log; UPDATE holdfast.cluster SET last_epoch = 0, held_until = NULL",
            );
            assert_eq!(perform(Step::Refresh, &mut first), Ok(Came::Claimed(Claim::Held(Term(1)))), "{case}");
            assert_eq!(statements(1).append(&mut first, &[entry(1, 1)]), Ok(Appended::Done), "{case}");
            server.sql("UPDATE holdfast.lease SET expires_at = now() - interval '1 hour'");
            first.run("BEGIN", &[], TIMEOUT).unwrap();
            let before = perform(held, &mut first).unwrap();
            let (sender, came) = mpsc::channel();
            let waits = thread::spawn(move || {
                sender.send(perform(other, &mut second)).unwrap();
                second
            });
            // The second one waits for the first, as each locks the same row.
            let blocked = "SELECT count(*) FROM pg_stat_activity WHERE wait_event_type = 'Lock'";
            while server.sql(blocked) == "0" {
                assert!(came.try_recv().is_err(), "{case}: it did not wait");
            }
            first.run(if commits { "COMMIT" } else { "ROLLBACK" }, &[], TIMEOUT).unwrap();
            let after = came.recv().unwrap().unwrap();
            second = waits.join().unwrap();
            let overtakes = |came: &Came| *came == Came::Claimed(Claim::Held(Term(2)));
            match (held, other) {
                (Step::TakeOver, Step::Append) => {
                    assert!(overtakes(&before), "{case}: {before:?}");
                    let fenced = if commits { Appended::Fenced } else { Appended::Done };
                    assert_eq!(after, Came::Appended(fenced), "{case}");
                }
                // The first claim gets the lease; the second finds it unexpired, or held by another.
                (Step::TakeOver, Step::Refresh) | (Step::Refresh, Step::TakeOver) if commits => {
                    assert!(overtakes(&before), "{case}: {before:?}");
                    assert!(!matches!(after, Came::Claimed(Claim::Held(_))), "{case}: {after:?}");
                }
                (Step::Append, Step::Refresh | Step::TakeOver) => {
                    assert!(overtakes(&after), "{case}: {after:?}");
                    let written = server.sql("SELECT count(*) FROM holdfast.log WHERE \"index\" = 2");
                    assert_eq!(written, if commits { "1" } else { "0" }, "{case}");
                }
                _ => {}
            }
            // A holder that has lost the lease writes nothing more.
            let epoch: u64 = server.sql("SELECT epoch FROM holdfast.lease").parse().unwrap();
            let late = statements(1).append(&mut first, &[entry(3, 1)]).unwrap();
            assert_eq!(late, if epoch == 1 { Appended::Done } else { Appended::Fenced }, "{case}");
        }
    }
}

// R5.34
#[test]
#[ignore = "needs PostgreSQL"]
fn entries_that_are_there_are_not_written_twice() {
    let server = Postgres::start();
    let mut connection = connect(&server, 1);
    let me = statements(1);
    assert_eq!(me.claim(&mut connection, false, TIMEOUT), Ok(Claim::Nobody));
    assert_eq!(me.append(&mut connection, &[entry(1, 1)]), Ok(Appended::Fenced), "without a lease");
    assert_eq!(me.claim(&mut connection, true, TIMEOUT), Ok(Claim::Held(Term(1))));
    for entries in [&[entry(1, 1)][..], &[entry(1, 1)], &[entry(1, 1), entry(2, 1)]] {
        assert_eq!(me.append(&mut connection, entries), Ok(Appended::Done));
    }
    let other = LogEntry { data: vec![1], ..entry(2, 1) };
    assert_eq!(me.append(&mut connection, &[other]), Ok(Appended::Taken));
    let page = me.read(&mut connection, Position::default()).unwrap();
    assert_eq!((page.entries, page.is_end), (vec![entry(1, 1), entry(2, 1)], true));
}

// R5.29
#[test]
#[ignore = "needs PostgreSQL"]
fn database_that_lost_entries_is_detected() {
    let server = Postgres::start();
    let mut connection = connect(&server, 1);
    let me = statements(1);
    me.claim(&mut connection, true, TIMEOUT).unwrap();
    let entries: Vec<LogEntry> = (1..=5).map(|index| entry(index, 1)).collect();
    assert_eq!(me.append(&mut connection, &entries), Ok(Appended::Done));
    let mut is_replaced =
        |after, epoch| me.read(&mut connection, Position::of(Index(after), Term(epoch), &[])).unwrap().is_replaced;
    assert_eq!([is_replaced(0, 0), is_replaced(3, 1), is_replaced(5, 1)], [false; 3]);
    // As after a failover to a standby that had not got all.
    server.sql("DELETE FROM holdfast.log WHERE \"index\" > 3; UPDATE holdfast.log SET epoch = 2 WHERE \"index\" = 3");
    assert_eq!([is_replaced(5, 1), is_replaced(3, 1), is_replaced(2, 1)], [true, true, false]);
    server.sql("UPDATE holdfast.log SET entry = 'another' WHERE \"index\" = 2");
    assert!(is_replaced(2, 1), "the same index and epoch");
    assert_eq!(me.append(&mut connection, &[entry(6, 1)]), Ok(Appended::Taken));
    assert_eq!(me.append(&mut connection, &[entry(4, 1)]), Ok(Appended::Done));
}

// R5.1, R5.2, R5.32
#[test]
#[ignore = "needs PostgreSQL"]
fn tables_are_made_once_and_epochs_never_come_again() {
    let server = Postgres::start();
    let url = server.url();
    let all: Vec<_> = (0..20)
        .map(|replica| {
            let url = url.clone();
            thread::spawn(move || {
                let me = statements(replica);
                let mut connection = me.connect(&url, TIMEOUT)?;
                me.make_tables(&mut connection, &format!("cluster {replica}"))
            })
        })
        .collect();
    let ids: Vec<String> = all.into_iter().map(|one| one.join().unwrap().unwrap()).collect();
    assert!(ids.iter().all(|id| *id == ids[0]), "one cluster: {ids:?}");
    let (mut first, mut second) = (connect(&server, 1), connect(&server, 2));
    assert_eq!(statements(1).claim(&mut first, true, TIMEOUT), Ok(Claim::Held(Term(1))));
    server.sql("DELETE FROM holdfast.lease");
    // The deleted lease has not expired yet.
    assert_eq!(statements(2).claim(&mut second, true, TIMEOUT), Ok(Claim::Nobody));
    assert_eq!(statements(1).claim(&mut first, true, TIMEOUT), Ok(Claim::Held(Term(2))));
    statements(1).release(&mut first, Some(ReplicaId(3)), TIMEOUT).unwrap();
    let others = statements(2).claim(&mut second, true, TIMEOUT).unwrap();
    assert!(matches!(others, Claim::Others { is_valid: false, .. }), "it is meant for another: {others:?}");
    statements(1).release(&mut first, None, TIMEOUT).unwrap();
    server.sql("UPDATE holdfast.lease SET heir = NULL");
    assert_eq!(statements(2).claim(&mut second, true, TIMEOUT), Ok(Claim::Held(Term(3))));
}

// R5.28, R5.33
#[test]
#[ignore = "needs PostgreSQL"]
fn a_log_that_was_damaged_by_hand_is_found_out() {
    let server = Postgres::start();
    let mut connection = connect(&server, 1);
    let me = statements(1);
    me.claim(&mut connection, true, TIMEOUT).unwrap();
    let entries: Vec<LogEntry> = (1..=2500).map(|index| entry(index, 1)).collect();
    assert_eq!(me.append(&mut connection, &entries), Ok(Appended::Done));
    let config = PostgresConfig {
        url: Some(Url(server.url())),
        schema: "holdfast".to_owned(),
        lease_duration: Duration::from_secs(10),
        lease_refresh: Duration::from_secs(1),
    };
    let url = server.url();
    let report = diagnose::check_log(&config, &url).unwrap();
    assert_eq!((report.first, report.last, report.faults.len()), (1, 2500, 0), "{report:?}");
    // Nothing goes that no snapshot holds.
    me.prune(&mut connection, Term(1), Index(2000)).unwrap();
    assert_eq!(diagnose::check_log(&config, &url).unwrap().first, 1);
    let meta = SnapshotMeta { index: Index(0), term: Term(1), voters: vec![ReplicaId(1)], learners: Vec::new() };
    assert_eq!(me.finish_snapshot(&mut connection, &meta, 0), Ok(true));
    assert_eq!(me.finish_snapshot(&mut connection, &SnapshotMeta { term: Term(9), ..meta }, 0), Ok(false));
    server
        .sql("DELETE FROM holdfast.log WHERE \"index\" = 1200; UPDATE holdfast.log SET epoch = 2 WHERE \"index\" = 7");
    let faults = diagnose::check_log(&config, &url).unwrap().faults.join("\n");
    for what in ["after entry 1199 comes entry 1201", "entry 8 is of epoch 1, the one before of 2"] {
        assert!(faults.contains(what), "{faults}");
    }
    let seen = diagnose::examine(&config);
    assert!(seen.iter().all(|one| one.severity == 0 || one.what == "commit"), "{seen:?}");
}

#[test]
fn connect_errors_never_contain_the_password() {
    for url in ["postgres://u:hunter2@127.0.0.1:1/x", "postgres://u:hunter2@[bad", "postgres://u:hun%zzter2@h:port/x"] {
        let Err(why) = Connection::open(url, Duration::from_secs(2)) else { panic!("connected") };
        assert!(!why.to_string().contains("hun"), "{why}");
    }
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_release_during_a_read_of_the_log_is_noticed() {
    let server = Postgres::start();
    let mut holder = connect(&server, 1);
    assert_eq!(statements(1).claim(&mut holder, true, TIMEOUT), Ok(Claim::Held(Term(1))));
    let data_dir = tempfile::tempdir().unwrap();
    let (files, memory) = MemoryFiles::open(data_dir.path(), false).unwrap();
    let shared = Shared {
        url: server.url().into(),
        statements: statements(2),
        clock: SystemClock::start(),
        gate: Arc::default(),
        signal: Arc::new(NotifySignal::new().unwrap()),
    };
    let standby = threads::start(&shared, Guard::new("cluster".to_owned(), &files), memory).unwrap();
    for sql in ["BEGIN", "LOCK holdfast.log"] {
        holder.run(sql, &[], TIMEOUT).unwrap();
    }
    (standby.ask)(Output::Read { after: Index(0), epoch: Term(0), sum: None });
    let began = Instant::now();
    while server.sql("SELECT count(*) FROM pg_stat_activity WHERE wait_event_type = 'Lock'") == "0" {
        assert!(began.elapsed() < TIMEOUT, "the read did not wait");
    }
    statements(1).release(&mut holder, None, TIMEOUT).unwrap();
    holder.run("COMMIT", &[], TIMEOUT).unwrap();
    let mut answers = std::iter::from_fn(|| standby.answers.recv_timeout(TIMEOUT).ok());
    assert!(answers.any(|answer| matches!(answer, Input::News { is_free: true })));
}
