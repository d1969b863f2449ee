//! Fuzzes the HTTP parser: its parts alone, and a whole connection with the input split in different ways.

use std::sync::Arc;

use holdfast::internal::base::time::Instant;
use holdfast::internal::conn::{Conn, Event, Limits, Security};
use holdfast::internal::wire::http::{ChunkedBody, HttpReply, HttpRequest, head_end, parse_request_head};

use super::assert_small;
use super::server::conn_limits;
use crate::rig::hostile::fuzz::fuzz;
use crate::rig::hostile::mutate::http_requests;

#[test]
fn http_parsers_survive_fuzzing() {
    let mut samples = http_requests();
    samples.push(b"4\r\nabcd\r\n1;x=\"y\"\r\ne\r\n0\r\nTrailer: a\r\n\r\nGET / HTTP/1.1\r\n\r\n".to_vec());
    samples.push(b"ffffffffffffffff\r\n".to_vec());
    fuzz("http", &samples, |input| {
        if let Ok(Some((head, length))) = parse_request_head(input) {
            assert!(length <= input.len());
            let _ = (head.body_length(), head.keeps_alive(), head.lists("connection", "close"));
        }
        let _ = head_end(input, input.len() / 2);
        let (mut whole, mut body) = (ChunkedBody::default(), Vec::new());
        let taken = whole.take(input, &mut body, 100);
        assert!(body.len() <= 100);
        let (mut pieces, mut joined, mut at) = (ChunkedBody::default(), Vec::new(), 0);
        let by_pieces = input.chunks(1).try_for_each(|piece| {
            at += pieces.take(piece, &mut joined, 100)?;
            Ok::<(), holdfast::internal::wire::http::ChunkError>(())
        });
        assert_eq!(by_pieces.err(), taken.err());
        if let Ok(taken) = taken {
            assert_eq!((taken, body), (at, joined));
        }
    });
    assert_small();
}

/// Feeds pieces to a connection and answers each request. Returns the requests, and the reports of refusals.
fn outcome<'a>(limits: &Arc<Limits>, pieces: impl IntoIterator<Item = &'a [u8]>) -> (Vec<HttpRequest>, Vec<String>) {
    let now = Instant::ZERO;
    let mut conn = Conn::accept_http(now, Arc::clone(limits), &Security::default());
    let (mut requests, mut refusals) = (Vec::new(), Vec::new());
    for piece in pieces {
        conn.handle_bytes(now, piece);
        while let Some(event) = conn.poll_event() {
            match event {
                Event::Protocol(_) => conn.admit(now),
                Event::Http(request) => {
                    requests.push(request);
                    conn.http_reply(now, HttpReply { status: 204, ..HttpReply::default() });
                }
                Event::Report(report) => refusals.push(report.fields),
                _ => {}
            }
        }
    }
    (requests, refusals)
}

/// Checks that a served request had exactly one framing, spelled as RFC 9112 section 6 demands.
fn assert_framed(request: &HttpRequest) {
    let length = request.header("content-length");
    match request.header("transfer-encoding") {
        Some(coding) => assert!(coding.eq_ignore_ascii_case("chunked") && length.is_none(), "{request:?}"),
        None => {
            let digits = length.unwrap_or("0");
            assert!(digits.bytes().all(|byte| byte.is_ascii_digit()), "{request:?}");
            assert_eq!(digits.parse(), Ok(request.body.len()));
        }
    }
}

#[test]
fn http_requests_do_not_depend_on_their_split() {
    let limits = Limits { http_max_head_bytes: 120, http_max_body_bytes: 20, http_uploads: &[], ..conn_limits() };
    let limits = Arc::new(limits);
    let get = "GET /a?b HTTP/1.1\r\nHost: a\r\n\r\n";
    let samples = [
        format!("\r\n\n{get}HEAD http://a:1/ HTTP/1.0\nConnection: keep-alive\n\n{get}"),
        format!("PUT / HTTP/1.1\r\nHost: a\r\nContent-Length: 3\r\nExpect: 100-continue\r\n\r\nabc{get}"),
        format!(
            "PUT / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n2 ;x=\"y\"\r\nab\r\n0\r\nT: v\r\n\r\n{get}"
        ),
        format!("{}{get}", "\r\n".repeat(44)),
        format!("{get}GET / HTTP/1.1\r\nHost: a\r\nA: {}\r\n\r\n", "b".repeat(88)),
    ];
    let samples = samples.map(String::into_bytes);
    for sample in &samples {
        let (requests, refusals) = outcome(&limits, [sample.as_slice()]);
        assert!(!requests.is_empty() && refusals.is_empty(), "{refusals:?}");
    }
    fuzz("http splits", &samples, |input| {
        let input = &input[..input.len().min(400)];
        let whole = outcome(&limits, [input]);
        whole.0.iter().for_each(assert_framed);
        assert_eq!(outcome(&limits, input.chunks(1)), whole, "byte by byte");
        for at in 1..input.len() {
            assert_eq!(outcome(&limits, [&input[..at], &input[at..]]), whole, "split at {at}");
        }
    });
}
