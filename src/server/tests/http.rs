//! Tests of HTTP requests over time: clients that do not read, responses rendered on the handler pool, and streams that
//! end before they begin.

use std::io::Read;
use std::time::Duration;

use super::rig::{Rig, large_registration, settings};
use crate::base::id::ConnId;
use crate::base::metric::Id;
use crate::server::io::{Input, Output, Settings};
use crate::server::streams::http_stream::BLOCKED_MAX;
use crate::state::State;
use crate::wire::body::node_call::NodeUpdateResponse;

const EVENTS: &str = "/v1/event/stream?topic=Node&index=0";

fn rig() -> Rig {
    let mut settings: Settings = settings();
    settings.conn.max_unsent_bytes = 1024 * 1024;
    Rig::with(settings, State::new(), Default::default())
}

fn get(rig: &mut Rig, conn: ConnId, target: &str, header: &str) {
    rig.say(conn, format!("GET {target} HTTP/1.1\r\nHost: a\r\n{header}\r\n").as_bytes());
}

fn received(rig: &mut Rig, conn: ConnId) -> String {
    String::from_utf8_lossy(&rig.received(conn)).into_owned()
}

/// Registers a node with so many bytes beside it: an event of that size.
fn register(rig: &mut Rig, number: u64, ballast_bytes: usize) {
    let request = large_registration(number, &"n".repeat(ballast_bytes));
    let conn = rig.call("Node.Register", &request);
    let answer: Result<NodeUpdateResponse, String> = rig.answer(conn);
    assert_eq!(answer.map(|answer| answer.heartbeat_ttl > 0), Ok(true));
}

// R1.104: a write blocked for 40 s ends the stream.
#[test]
fn stream_to_a_client_that_never_reads_is_closed() {
    let mut rig = rig();
    let (slow, quick) = (rig.dial_http(), rig.dial_http());
    for conn in [slow, quick] {
        get(&mut rig, conn, EVENTS, "");
        assert!(received(&mut rig, conn).ends_with("3\r\n{}\n\r\n"));
    }
    rig.deaf = Some(slow);
    for number in 0..20 {
        register(&mut rig, number, 50_000);
    }
    assert!(rig.server.to_send(slow).len() < 400_000, "{}", rig.server.to_send(slow).len());
    assert!(rig.received(quick).len() > 1_000_000);
    rig.wait(BLOCKED_MAX - Duration::from_millis(1));
    assert_eq!(rig.server.streams.subscribers(), 2);
    rig.wait(Duration::from_millis(1));
    assert_eq!(rig.server.streams.subscribers(), 1);
    assert!(rig.server.to_send(slow).is_empty(), "what it did not read is dropped");
    // The other one hears on; one that reads in between is not given up.
    rig.wait(Duration::from_secs(30));
    assert!(received(&mut rig, quick).contains("{}\n"));
    rig.deaf = Some(quick);
    for number in 0..20 {
        register(&mut rig, 100 + number, 50_000);
    }
    for _ in 0..5 {
        rig.wait(BLOCKED_MAX - Duration::from_secs(1));
        let some = rig.server.to_send(quick).len().min(200_000);
        rig.server.sent(rig.now, quick, some);
        rig.feed(Input::Timeout);
    }
    assert_eq!(rig.server.streams.subscribers(), 1);
}

// Whoever watches over a machine that has used up its connections is answered all the same.
#[test]
fn health_checks_are_served_over_the_connection_limit() {
    let settings = settings().with(|it| it.http_max_conns_per_client = 26);
    let mut rig = Rig::with(settings, State::new(), Default::default());
    let held: Vec<ConnId> = (0..26).map(|_| rig.dial_http()).collect();
    let ask = |rig: &mut Rig, target: &str| {
        let conn = rig.dial_http();
        get(rig, conn, target, "");
        received(rig, conn).split(' ').nth(1).unwrap_or_default().to_owned()
    };
    let health = ["/v1/agent/health", "/v1/status/leader", "/livez", "/readyz"];
    for round in 0..3 {
        for target in health {
            assert_eq!(ask(&mut rig, target), "200", "{round} {target}");
        }
        assert_eq!(ask(&mut rig, "/v1/regions"), "429");
        // Those that ask nothing make room for whoever does.
        for _ in 0..100 {
            rig.dial_http();
        }
        assert!(rig.server.conns.table.len() <= 30, "{}", rig.server.conns.table.len());
    }
    // A kept connection may ask for more as soon as there is a place.
    let kept = rig.dial_http();
    get(&mut rig, kept, health[1], "");
    assert!(received(&mut rig, kept).starts_with("HTTP/1.1 200 "));
    rig.feed(Input::Eof { conn: held[0] });
    get(&mut rig, kept, "/v1/regions", "");
    assert!(received(&mut rig, kept).starts_with("HTTP/1.1 200 "));
    assert_eq!(ask(&mut rig, "/v1/regions"), "429");
}

// Large answers are made on the pool, and here when that has no room.
#[test]
fn large_replies_are_rendered_on_the_pool_unless_it_is_full() {
    let mut rig = rig();
    for number in 0..3 {
        register(&mut rig, number, 40_000);
    }
    let conn = rig.dial_http();
    for runs in [true, false] {
        rig.runs = runs;
        let overloads = rig.server.metrics().counter(Id::HandlerOverload);
        get(&mut rig, conn, "/v1/nodes", "");
        let plain = received(&mut rig, conn);
        let (_, plain) = plain.split_once("\r\n\r\n").unwrap();
        assert!(plain.len() > 120_000 && plain.starts_with("[{") && plain.ends_with("}]"));
        get(&mut rig, conn, "/v1/nodes", "Accept-Encoding: gzip\r\n");
        let compressed = rig.received(conn);
        let at = compressed.windows(4).position(|four| four == b"\r\n\r\n").unwrap() + 4;
        assert!(String::from_utf8_lossy(&compressed[..at]).contains("\r\nContent-Encoding: gzip\r\n"));
        let mut text = String::new();
        flate2::read::GzDecoder::new(&compressed[at..]).read_to_string(&mut text).unwrap();
        assert_eq!(text, plain);
        assert_eq!(rig.server.metrics().counter(Id::HandlerOverload), overloads);
    }
}

// R6.8: a filter of regular expressions keeps the loop for longer than a few rows do.
#[test]
fn filters_are_read_on_the_pool() {
    let mut rig = rig();
    register(&mut rig, 1, 10);
    let conn = rig.dial_http();
    for (has_capacity, filter, answer) in [
        (false, "", "[{"),
        (false, "Name+matches+%22n%22", "server is overloaded"),
        (true, "Name+matches+%22n%22", "[{"),
    ] {
        rig.runs = has_capacity;
        get(&mut rig, conn, &format!("/v1/nodes?filter={filter}"), "");
        let received = received(&mut rig, conn);
        assert!(received.split_once("\r\n\r\n").unwrap().1.starts_with(answer), "{received}");
    }
}

// R1.97: what came with the end of its client is not parked; what was is dropped at its end.
#[test]
fn queries_of_a_disconnected_client_are_dropped() {
    let mut rig = rig();
    register(&mut rig, 1, 10);
    let index = rig.current_state.load().nodes_index().0;
    let waits = format!("/v1/nodes?index={index}&wait=60s");
    let conn = rig.dial_http();
    get(&mut rig, conn, &waits, "");
    assert_eq!(received(&mut rig, conn), "");
    rig.feed(Input::Eof { conn });
    let streamed = rig.dial_http();
    get(&mut rig, streamed, EVENTS, "");
    rig.feed(Input::Eof { conn: streamed });
    // A second request whose turn comes after the end of its client.
    let pipelined = rig.dial_http();
    rig.runs = false;
    let both = format!("GET /v1/regions HTTP/1.1\r\nHost: a\r\n\r\nGET {waits} HTTP/1.1\r\nHost: a\r\n\r\n");
    rig.say(pipelined, both.as_bytes());
    rig.feed(Input::Eof { conn: pipelined });
    assert_eq!(received(&mut rig, pipelined).matches("HTTP/1.1 200").count(), 1);
    assert_eq!(
        (rig.server.streams.subscribers(), rig.server.parking.parked.waiters(), rig.server.calls.len()),
        (0, 0, 0)
    );
    assert_eq!(rig.server.conns.table.len(), 1, "the one that registered");
}

#[test]
fn equal_blocking_queries_get_identical_replies_per_format() {
    let mut rig = rig();
    register(&mut rig, 1, 10);
    let index = rig.current_state.load().nodes_index().0;
    let waits = format!("/v1/nodes?index={index}&wait=60s");
    let conns: Vec<ConnId> = (0..10).map(|_| rig.dial_http()).collect();
    for (nth, conn) in conns.iter().enumerate() {
        let (pretty, gzip) =
            (if nth % 2 == 0 { "" } else { "&pretty" }, if nth % 3 == 0 { "Accept-Encoding: gzip\r\n" } else { "" });
        get(&mut rig, *conn, &format!("{waits}{pretty}"), gzip);
    }
    register(&mut rig, 2, 10);
    let mut answers: Vec<Vec<u8>> = conns.iter().map(|conn| rig.received(*conn)).collect();
    assert!(answers.iter().all(|answer| answer.starts_with(b"HTTP/1.1 200 OK\r\n")));
    answers.sort();
    answers.dedup();
    assert_eq!(answers.len(), 4, "plain and pretty, packed and not");
}

#[test]
fn a_stopping_server_ends_its_replies_in_order() {
    let mut rig = rig();
    let (events, parked) = (rig.dial_http(), rig.dial_http());
    get(&mut rig, events, EVENTS, "");
    register(&mut rig, 1, 10);
    let index = rig.current_state.load().nodes_index().0;
    get(&mut rig, parked, &format!("/v1/nodes?index={index}"), "");
    rig.feed(Input::Stop);
    assert!(received(&mut rig, events).ends_with("0\r\n\r\n"));
    let answer = received(&mut rig, parked);
    assert!(answer.starts_with("HTTP/1.1 200 OK\r\n") && answer.contains("\r\nConnection: close\r\n"), "{answer}");
    // Whoever was not told that its connection ends may still use it.
    rig.wait_in_steps(3, Duration::from_secs(1));
    assert_eq!(rig.server.conns.table.len(), 0);
}

// R4.49
#[test]
fn connection_accepted_during_shutdown_is_answered() {
    let mut rig = rig();
    rig.hand_in(Input::Stop);
    while let Some(output) = rig.server.poll_output() {
        assert!(
            !matches!(output, Output::Exit { .. }),
            "nobody is there, but somebody may come with the doors' closing"
        );
    }
    let late = rig.dial_http();
    get(&mut rig, late, "/v1/status/leader", "");
    let answer = received(&mut rig, late);
    assert!(answer.starts_with("HTTP/1.1 200 OK\r\n"), "{answer}");
}
