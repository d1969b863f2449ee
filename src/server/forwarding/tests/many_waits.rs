//! Tests with more blocking queries than a connection has streams.

use super::own_sessions::leader_with;
use super::pair::{Pair, Via, of_cluster};
use super::*;
use crate::wire::body::var::{Variable, VariablesApplyRequest, VariablesReadRequest, VariablesReadResponse};

const STREAMS: usize = 8;

/// Runs `work` through a follower and a relay. The leader resets the streams beyond the limit, as any version does.
fn with_few_streams(work: impl Fn(&mut Pair)) {
    let mut settings = of_cluster();
    (settings.conn.mux.max_streams, settings.conn.mux.accept_backlog) = (STREAMS, STREAMS / 2);
    for via in [Via::Follower, Via::Relay] {
        let mut pair = Pair::with_settings(via, leader_with(settings.clone(), 3), settings.clone());
        set(&mut pair, "other");
        work(&mut pair);
    }
}

fn set(pair: &mut Pair, path: &str) {
    let items = Some([("k".to_owned(), "v".to_owned())].into());
    let var = Some(Variable { path: path.to_owned(), items, ..Variable::default() });
    let request = VariablesApplyRequest { op: "set".to_owned(), var, write: rig::write(), ..Default::default() };
    pair.leader.call("Variables.Apply", &request);
}

fn get(pair: &mut Pair, path: &str, min_query_index: u64) -> ConnId {
    let query = QueryOptions { min_query_index, max_query_time: 300_000_000_000, ..query_options() };
    let conn = pair.entry().dial(1);
    pair.send(conn, "Variables.Read", &VariablesReadRequest { path: path.to_owned(), query });
    conn
}

/// Makes a read that must be answered without any time passing, and returns its index.
fn read_at_once(pair: &mut Pair) -> u64 {
    let conn = get(pair, "other", 0);
    pair.entry().answer::<VariablesReadResponse>(conn).unwrap().meta.index
}

fn watch(pair: &mut Pair, count: usize) -> Vec<ConnId> {
    let index = read_at_once(pair);
    (0..count).map(|nth| get(pair, &format!("watched/{nth}"), index)).collect()
}

fn assert_all_see_their_change(pair: &mut Pair, watchers: &[ConnId]) {
    for (nth, conn) in watchers.iter().enumerate() {
        set(pair, &format!("watched/{nth}"));
        pair.wait(Duration::from_millis(100));
        assert!(pair.entry().answer::<VariablesReadResponse>(*conn).unwrap().data.is_some(), "{nth}");
    }
}

#[test]
fn watches_delay_no_other_call_and_survive_the_loss_of_their_connections() {
    with_few_streams(|pair| {
        let watchers = watch(pair, 12 * STREAMS);
        read_at_once(pair);
        pair.wait(Duration::from_secs(8));
        pair.cut();
        pair.wait(Duration::from_secs(2));
        read_at_once(pair);
        assert_all_see_their_change(pair, &watchers);
        pair.wait(Duration::from_secs(130));
        assert!(pair.entry().server.forwarding.outbound.connections().0 <= 3, "at most one for each server stays");
    });
}

#[test]
fn a_watch_beyond_the_limit_is_refused_and_harms_nothing() {
    with_few_streams(|pair| {
        let limit = pair.entry().server.settings.wait_conns_max * STREAMS;
        let watchers = watch(pair, limit + 2);
        let error = pair.entry().answer::<VariablesReadResponse>(watchers[limit + 1]).unwrap_err();
        assert!(error.contains("429,too many watches") && error.contains("128 is the limit"), "{error}");
        read_at_once(pair);
        assert_all_see_their_change(pair, &watchers[..limit]);
    });
}

#[test]
fn one_connection_that_drops_its_packets_is_replaced_within_seconds() {
    for is_first in [false, true] {
        with_few_streams(|pair| {
            let watchers = watch(pair, 3 * STREAMS);
            let dials = pair.entry().server.metrics().counter(Id::PoolDial);
            pair.wait(Duration::from_secs(10));
            assert_eq!(pair.entry().server.metrics().counter(Id::PoolDial), dials, "quiet connections stay");
            let calls = pair.entry().server.forwarding.outbound.under_way();
            let conns: Vec<_> = calls.filter(|(it, ..)| matches!(it, Purpose::Call(_))).filter_map(|it| it.2).collect();
            pair.mute(conns[if is_first { 0 } else { conns.len() - 1 }].0);
            pair.wait(Duration::from_millis(4900));
            read_at_once(pair);
            assert_all_see_their_change(pair, &watchers);
        });
    }
}
