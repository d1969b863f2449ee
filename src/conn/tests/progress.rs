//! Timeouts of large requests and replies: a slow peer is served, and one that stalls or trickles is not.

use super::*;
use crate::conn::Answer;
use crate::conn::closing::FLUSH_TIMEOUT;
use crate::conn::rpc_server::REQUEST_TIMEOUT;
use crate::wire::http::HttpReply;

const SECOND: Duration = Duration::from_secs(1);
const REPLY_BYTES: usize = 12_000_000;

/// Returns an HTTP and an RPC connection that end after a large reply, of which nothing has been sent.
fn with_last_replies() -> [Rig; 2] {
    let mut http = Rig::http(limits(), &Security::default());
    http.bytes(b"GET / HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n");
    http.conn.http_reply(http.now, HttpReply { status: 200, body: vec![b'x'; REPLY_BYTES], ..HttpReply::default() });
    let mut rpc = Rig::after(&[0x01]);
    rpc.bytes(&call(1, "A.B", &[0x80]));
    rpc.eof();
    rpc.conn.reply(rpc.now, id(0), 1, "A.B", Answer::Body(&vec![0; REPLY_BYTES]));
    [http, rpc]
}

/// Reads so many bytes a second until the connection is closed. Returns the bytes read and the time taken.
fn read_at(rig: &mut Rig, bytes_per_second: usize) -> (usize, Duration) {
    let (start, mut read) = (rig.now, 0);
    rig.take_events();
    while !rig.is_closed() {
        rig.now += SECOND;
        let count = rig.conn.to_send().len().min(bytes_per_second);
        read += count;
        if count > 0 {
            rig.conn.sent(rig.now, count);
        }
        if rig.conn.poll_timeout().is_some_and(|at| at <= rig.now) {
            rig.conn.handle_timeout(rig.now);
        }
        rig.take_events();
        assert!(rig.now.since(start) < 3_600 * SECOND);
    }
    (read, rig.now.since(start))
}

#[test]
fn a_last_reply_is_sent_for_as_long_as_the_peer_reads() {
    for rate in [320_000, 10_000] {
        for mut rig in with_last_replies() {
            assert!(read_at(&mut rig, rate).0 > REPLY_BYTES);
        }
    }
}

#[test]
fn a_last_reply_is_dropped_if_the_peer_stalls_trickles_or_fails() {
    for rate in [0, 1] {
        for mut rig in with_last_replies() {
            assert_eq!(read_at(&mut rig, rate).1, FLUSH_TIMEOUT);
            assert!(rig.conn.to_send().is_empty());
        }
    }
    for mut rig in with_last_replies() {
        rig.conn.handle_failure(rig.now, "connection reset");
        rig.take_events();
        assert!(rig.is_closed());
    }
}

#[test]
fn a_body_that_arrives_steadily_may_take_longer_than_its_timeout() {
    let limits = Limits { http_body_timeout: 2 * SECOND, http_max_body_bytes: 1 << 20, ..limits() };
    let mut rig = Rig::http(limits, &Security::default());
    rig.bytes(b"PUT / HTTP/1.1\r\nHost: a\r\nContent-Length: 200000\r\n\r\n");
    for _ in 0..20 {
        rig.pass(SECOND);
        rig.bytes(&[b'x'; 10_000]);
    }
    assert!(matches!(rig.events.last(), Some(Event::Http(request)) if request.body.len() == 200_000));
}

#[test]
fn a_call_may_arrive_slowly_but_not_in_a_trickle() {
    let request = call(1, "A.B", &long_value(900_000));
    for (bytes_per_second, is_served) in [(10_000, true), (1, false)] {
        let limits = Limits { max_message_bytes: 1 << 20, max_partial_bytes: 1 << 20, ..limits() };
        let mut rig = Rig::with(limits, &Security::default());
        rig.bytes(&[0x01]);
        let start = rig.now;
        for piece in request.chunks(bytes_per_second).take(100) {
            rig.bytes(piece);
            rig.pass(SECOND);
        }
        assert!(rig.now.since(start) > REQUEST_TIMEOUT);
        assert_eq!((rig.calls().len(), rig.is_closed()), (usize::from(is_served), !is_served));
    }
}
