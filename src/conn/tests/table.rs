//! The table of connections: the deadlines that it reports.

use super::*;
use crate::base::id::ConnId;
use crate::conn::table::Table;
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
