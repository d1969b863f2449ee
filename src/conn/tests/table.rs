//! The table of connections: the deadlines that it reports, and its TLS records.

use super::*;
use crate::base::id::ConnId;
use crate::conn::table::{Output, Table};
use crate::wire::http::HttpReply;

const ID: ConnId = ConnId(1);

fn at(seconds: u64) -> Instant {
    Instant::ZERO + Duration::from_secs(seconds)
}

fn work(table: &mut Table<()>, work: impl FnOnce(&mut Conn)) {
    table.work(ID, work).unwrap();
    while table.poll_event().is_some() {}
}

/// Returns a table with an HTTP connection that was accepted at second 0, and whose request came at second 1.
fn with_request() -> Table<()> {
    let mut table = Table::default();
    table.insert(ID, Conn::accept_http(at(0), Arc::new(limits()), &Security::default()), ());
    work(&mut table, |_| {});
    work(&mut table, |conn| conn.handle_bytes(at(1), b"GET / HTTP/1.1\r\nHost: a\r\n\r\n"));
    table
}

fn answer(table: &mut Table<()>, now: Instant) {
    work(table, |conn| conn.http_reply(now, HttpReply { status: 204, ..HttpReply::default() }));
}

#[test]
fn a_postponed_deadline_is_due_only_at_its_new_time() {
    let mut table = with_request();
    answer(&mut table, at(2));
    assert_eq!(table.pop_due(at(61)), None);
    assert_eq!(table.poll_timeout(), Some(at(62)));
    assert_eq!(table.pop_due(at(62)), Some(ID));

    let mut late = with_request();
    answer(&mut late, at(2));
    assert_eq!(late.pop_due(at(100)), Some(ID), "both times have passed");
}

#[test]
fn a_request_in_progress_has_no_deadline_and_an_earlier_one_applies_at_once() {
    let mut table = with_request();
    assert_eq!((table.pop_due(at(100)), table.poll_timeout()), (None, None));
    answer(&mut table, at(100));
    work(&mut table, |conn| conn.handle_bytes(at(101), b"GET /"));
    assert_eq!(table.poll_timeout(), Some(at(111)));
}

#[test]
fn scheduled_check_fires_at_the_time_of_a_postponed_deadline() {
    let mut table = with_request();
    answer(&mut table, at(2));
    table.look_at(at(30), ID);
    assert_eq!(table.pop_due(at(30)), Some(ID));
    work(&mut table, |conn| conn.handle_timeout(at(30)));
    assert_eq!(table.poll_timeout(), Some(at(62)));
}

#[test]
fn the_calls_of_one_step_share_a_tls_record() {
    let (world, now) = (tls::layer_cx(true), Instant::ZERO);
    let client = world.dialler("server.global.nomad");
    let dialler = Conn::dial_mux(now, Arc::new(limits()), Some((&client, "server.global.nomad")));
    let mut pair = dialled::Pair::new(dialler, &world.security, 100_000);
    pair.carry();
    let mut table = Table::default();
    table.insert(ID, pair.dialler.conn, ());
    for method in ["A.B", "C.D", "E.F"] {
        table.work(ID, |c| c.call(now, method, &[0x80]).unwrap());
    }
    while table.poll_event().is_some() {}
    assert_eq!(table.poll_output(), Some(Output::Flush(ID)));
    let (head, record) = table.to_send(ID).split_at(5);
    assert_eq!(usize::from(u16::from_be_bytes([head[3], head[4]])), record.len());
    pair.server.bytes(table.to_send(ID));
    assert_eq!(pair.server.methods(), ["A.B", "C.D", "E.F"]);
}
