//! Feeds recorded, unusual and damaged responses to the health call.

use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::*;

/// The frames of the health server of grpc-go 1.75.1: settings, their acknowledgement, a window update and a ping, and then
/// the answer about a service that serves, one that does not, and an unknown one.
const START: &str = "000006040000000000000500004000000000040100000000000004080000000000000000070000080600000000\
    0002041010090e0707";
const RECORDED: [(&str, &str); 3] = [
    (
        "00000e010400000001885f8b1d75d0620d263d4c4d6564000007000000000001000000000208010000180105000000014088\
        9acac8b21234da8f013040899acac8b5254207317f00",
        "passes",
    ),
    (
        "00000e010400000001885f8b1d75d0620d263d4c4d6564000007000000000001000000000208020000180105000000014088\
        9acac8b21234da8f013040899acac8b5254207317f00",
        "serving status NOT_SERVING",
    ),
    (
        "000031010500000001885f8b1d75d0620d263d4c4d656440889acac8b21234da8f013540899acac8b5254207317f8bb6aeb5\
        1fc54a20b677310b",
        "gRPC status NOT_FOUND",
    ),
];
const MESSAGE: &[u8] = &[0, 0, 0, 0, 2, 8, 1];
const TRAILERS: &[u8] = b"\0\x0bgrpc-status\x010";

fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::new();
    push_frame(&mut bytes, kind, flags, stream, payload);
    bytes
}

fn recorded(nth: usize) -> Vec<u8> {
    hex::decode(format!("{START}{}", RECORDED[nth].0)).unwrap()
}

/// Returns a passing response that uses all that HTTP/2 permits.
fn unusual() -> Vec<u8> {
    [
        frame(SETTINGS, 0, 0, &[]),
        frame(0xee, 0xff, 7, b"unknown"),
        frame(HEADERS, END_HEADERS, STREAM, b"\x20\x3f\xe1\x1f\x08\x03103"),
        frame(HEADERS, PADDED | PRIORITY, STREAM, b"\x02\0\0\0\0\x10\x40\x0bgrpc-\0\0"),
        frame(CONTINUATION, PADDED, STREAM, b"status\x81\x07"),
        frame(CONTINUATION, END_HEADERS, STREAM, b"\x88\x40\x01a\x82\xff\xff"),
        frame(GOAWAY, 0, 0, b"\x7f\xff\xff\xff\0\0\0\0bye"),
        frame(DATA, PADDED, STREAM | (1 << 31), &[1, 0, 0, 0, 0, 0]),
        frame(PING, ACK, 0, &[0; 8]),
        frame(DATA, 0, STREAM, &[8, 0x12, 1, 0xff, 0x18, 0x80, 1, 8, 1]),
        frame(HEADERS, END_STREAM, STREAM, &[]),
        frame(CONTINUATION, END_HEADERS, STREAM, &[0x80 | 63]),
    ]
    .concat()
}

/// Returns the result and the bytes sent, after the response has arrived in parts of this size.
fn run(response: &[u8], part_bytes: usize) -> (String, Vec<u8>) {
    let (mut call, mut sent) = (HealthCall::default(), Vec::new());
    for part in response.chunks(part_bytes) {
        assert_eq!(call.on_received(part, &mut sent), call.verdict().is_some());
    }
    let result = call.result.map(|result| result.err().unwrap_or_else(|| "passes".to_owned()));
    (result.unwrap_or_else(|| "waits".to_owned()), sent)
}

#[test]
fn recorded_responses_are_read_and_acknowledged_in_every_split() {
    let ping = [2, 4, 16, 16, 9, 14, 7, 7];
    let sent = [frame(SETTINGS, ACK, 0, &[]), frame(PING, ACK, 0, &ping), frame(GOAWAY, 0, 0, &[0; 8])].concat();
    for (nth, (_, result)) in RECORDED.into_iter().enumerate() {
        let response = recorded(nth);
        for size in 1..=response.len() {
            assert_eq!(run(&response, size), (result.to_owned(), sent.clone()));
            assert_eq!(run(&response[..size - 1], size).0, "waits");
        }
    }
}

#[test]
fn padding_continuations_and_the_dynamic_table_are_understood() {
    assert_eq!(run(&unusual(), 1).0, "passes");
}

#[test]
fn each_failure_has_its_reason() {
    let head = || frame(HEADERS, END_HEADERS, STREAM, &[0x88]);
    let last = |block: &[u8]| frame(HEADERS, END_HEADERS | END_STREAM, STREAM, block);
    let whole = |data: &[u8], block: &[u8]| vec![head(), frame(DATA, 0, STREAM, data), last(block)];
    let full = |kind| frame(kind, 0, STREAM, &[0; PAYLOAD_BYTES_MAX]);
    for (frames, result) in [
        (whole(MESSAGE, TRAILERS), "passes"),
        (whole(MESSAGE, b"\0\x0bgrpc-status\x0216"), "gRPC status UNAUTHENTICATED"),
        (whole(MESSAGE, b"\0\x0bgrpc-status\x0299"), "gRPC status 99"),
        (whole(&[0; 5], TRAILERS), "serving status UNKNOWN"),
        (whole(MESSAGE, &[]), NOT_GRPC),
        (whole(&[], TRAILERS), NOT_GRPC),
        (whole(&[1, 0, 0, 0, 2, 8, 1], TRAILERS), NOT_GRPC),
        (whole(&MESSAGE.repeat(2), TRAILERS), NOT_GRPC),
        (vec![last(&[&[0x88], TRAILERS].concat())], NOT_GRPC),
        (vec![head(), frame(DATA, END_STREAM, STREAM, MESSAGE)], NOT_GRPC),
        (vec![last(&[0x8d])], "status 404"),
        (vec![last(b"\0\x85\xb8\x84\x8d\x36\xa3\x83\x6c\x0c\xff")], "status 503"),
        (vec![frame(RST_STREAM, 0, STREAM, &[0, 0, 0, 7])], "the call was reset with HTTP/2 error 7"),
        (vec![frame(GOAWAY, 0, 0, &[0; 8])], "the connection was ended with HTTP/2 error 0"),
        (vec![frame(GOAWAY, 0, 0, &[0, 0, 0, 1, 0, 0, 0, 2])], "the connection was ended with HTTP/2 error 2"),
        (vec![frame(DATA, 0, STREAM, MESSAGE)], MALFORMED),
        (vec![frame(HEADERS, END_HEADERS, 3, &[0x88])], MALFORMED),
        (vec![frame(HEADERS, 0, STREAM, &[0x88]), frame(PING, 0, 0, &[0; 8])], MALFORMED),
        (vec![frame(CONTINUATION, END_HEADERS, STREAM, &[0x88])], MALFORMED),
        (vec![frame(HEADERS, END_HEADERS | PADDED, STREAM, &[2, 0x88])], MALFORMED),
        (vec![frame(PUSH_PROMISE, END_HEADERS, STREAM, &[0, 0, 0, 2])], MALFORMED),
        (vec![last(&[0x80 | 62])], MALFORMED),
        (vec![last(&[0xff; 12])], MALFORMED),
        (vec![vec![0, 0x40, 1, DATA, 0, 0, 0, 0, 1]], MALFORMED),
        (vec![head(), full(DATA), full(DATA)], TOO_LONG),
        (vec![full(HEADERS), full(CONTINUATION)], TOO_LONG),
    ] {
        let response = [frame(SETTINGS, 0, 0, &[]), frames.concat()].concat();
        assert_eq!(run(&response, 100).0, result, "{:x?}", &response[..response.len().min(80)]);
    }
    assert_eq!(run(b"HTTP/1.1 400 Bad Request\r\n", 1), (NOT_HTTP2.to_owned(), Vec::new()));
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 2000, rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn a_damaged_response_has_the_same_result_in_any_split(
        nth in 0..=RECORDED.len(),
        damage in prop::collection::vec(any::<(usize, u8)>(), 1..4),
        part_bytes in 1..40_usize,
    ) {
        let mut response = if nth < RECORDED.len() { recorded(nth) } else { unusual() };
        let length = response.len();
        for (at, byte) in damage {
            response[at % length] = byte;
        }
        prop_assert_eq!(run(&response, part_bytes), run(&response, length));
    }

    #[test]
    fn random_frames_never_pass_and_get_no_more_than_they_bring(
        frames in prop::collection::vec((0..11_u8, any::<u8>(), 0..2_u32, prop::collection::vec(any::<u8>(), 0..13)), 0..8),
    ) {
        let mut response = [frame(SETTINGS, 0, 0, &[]), frame(HEADERS, END_HEADERS, STREAM, &[0x88])].concat();
        for (kind, flags, stream, payload) in frames {
            push_frame(&mut response, kind, flags, stream, &payload);
        }
        let (result, sent) = run(&response, 7);
        prop_assert!(result != "passes" && sent.len() <= response.len() + frame(GOAWAY, 0, 0, &[0; 8]).len());
    }

    #[test]
    fn random_bytes_before_a_failed_status_never_hide_it(noise in prop::collection::vec(any::<u8>(), 0..24)) {
        let mut block = Vec::new();
        push_field(&mut block, "other", &hex::encode(&noise).repeat(9));
        push_field(&mut block, "grpc-status", "14");
        prop_assert_eq!(Decoder::default().decode(&block), Some(Statuses { http: None, grpc: Some(14) }));
        let statuses = Decoder::default().decode(&[&noise[..], &block].concat());
        prop_assert!(statuses.is_none_or(|statuses| statuses.grpc != Some(0)));
    }

    #[test]
    fn a_field_after_any_valid_message_sets_the_status(fields in prop::collection::vec(any::<u8>(), 0..12)) {
        let read = |message: &[u8]| message::serving_status(&[&[0, 0, 0, 0, message.len() as u8], message].concat());
        let extended = read(&[&fields[..], &[8, 2]].concat());
        prop_assert!(read(&fields).is_none() || extended == Some(2));
    }
}
