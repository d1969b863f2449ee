//! Fuzzes every decoder of external input with random bytes and with mutated traffic from real peers. No decoder may
//! panic, hang or use unbounded memory.
//!
//! Each test runs for one second by default. `HOLDFAST_FUZZ_SECONDS` sets the duration, and `HOLDFAST_SEED` reproduces
//! a run. Modules have property tests beside their code; the targets here use the public API and suit long runs.

mod consul_files;
mod http;
mod jwt;
mod links;
mod recursors;
mod server;

use std::sync::Arc;
use std::time::Duration;

use holdfast::internal::api::auth::identity::Signer;
use holdfast::internal::api::outcome::{Effect, Outcome};
use holdfast::internal::base::id::{Index, StreamId, Term};
use holdfast::internal::base::time::{Instant, WallTime};
use holdfast::internal::config::{Config, Overrides};
use holdfast::internal::conn::{Answer, Conn, Event, Security};
use holdfast::internal::mux::limits::{Limits as MuxLimits, Side};
use holdfast::internal::mux::session::MuxSession;
use holdfast::internal::state::State;
use holdfast::internal::state::acl::rules::{Acl, Rules, VarCapability};
use holdfast::internal::state::snapshot;
use holdfast::internal::wire::entry::{Command, Entry};
use holdfast::internal::wire::json;
use holdfast::internal::wire::msgpack::{Scan, Scanner};
use holdfast::internal::wire::proxy::{HEADER_BYTES_MAX, ProxyReader, SIGNATURE};
use holdfast::internal::wire::rpc;
use holdfast::internal::wire::streaming::{EventStreamWrapper, StreamErrWrapper, StreamingAck, StreamingHeader};
use holdfast::wire::body::node_call::{NodeListRequest, NodeUpdateStatusRequest};
use holdfast::wire::body::query::{QueryOptions, WriteRequest, route_fields};
use holdfast::wire::msgpack::{Decoder, Encoder, Msg, Raw};

use crate::rig::hostile::fuzz::fuzz;
use crate::rig::hostile::mutate::{conversations, http_requests};
use crate::rig::hostile::nodes;
use server::{Rig, conn_limits, ctx, state_with_nodes};

/// The limit on this process's peak resident memory, in KiB. Most of it is the baseline use of proptest, the recorded
/// conversations and the allocator of a debug build.
const PEAK_KIB_MAX: u64 = 600 << 10;

fn assert_small() {
    let text = std::fs::read_to_string("/proc/self/status").unwrap();
    let line = text.lines().find(|line| line.starts_with("VmHWM:")).unwrap();
    let peak_kib: u64 = line.split_whitespace().nth(1).unwrap().parse().unwrap();
    assert!(peak_kib < PEAK_KIB_MAX, "{peak_kib} KiB were in use");
}

/// Returns the bytes that the client sent in each recorded conversation.
fn samples() -> Vec<Vec<u8>> {
    conversations().into_iter().map(|turns| turns.concat()).collect()
}

/// Messages within the streams of recorded conversations: heads and bodies.
fn messages() -> Vec<Vec<u8>> {
    let mut found = Vec::new();
    for conversation in samples() {
        // Look for a msgpack map at every offset, ignoring frame boundaries.
        for (at, _) in conversation.iter().enumerate().filter(|(_, byte)| matches!(byte, 0x81..=0x8f | 0xde)) {
            if let Ok(Scan::Complete(length)) = Scanner::default().scan(&conversation[at..], 1 << 20)
                && length > 8
            {
                found.push(conversation[at..at + length].to_vec());
            }
        }
    }
    found.sort();
    found.dedup();
    assert!(found.len() > 100);
    found
}

// R1.17 to R1.42, R7.13: a connection survives arbitrary input, whether it arrives whole or byte by byte.
#[test]
fn accepted_connections_survive_fuzzing() {
    let mut samples = samples();
    samples.extend(http_requests());
    fuzz("connections", &samples, |input| {
        let Some((&how, bytes)) = input.split_first() else { return };
        let now = Instant::ZERO;
        let limits = Arc::new(conn_limits());
        for (is_http, proxied) in [(false, false), (true, false), (false, true), (true, true)] {
            let (limits, security) = (limits.clone(), Security::default());
            let mut conn = match (is_http, proxied) {
                (_, true) => Conn::accept_proxied(now, limits, &security, is_http),
                (true, false) => Conn::accept_http(now, limits, &security),
                (false, false) => Conn::accept_rpc(now, limits, &security),
            };
            if proxied {
                conn.handle_bytes(now, &proxy_headers()[0]);
                serve(&mut conn, now, 0);
            }
            // A sample's first byte selects the RPC protocol, so half the runs keep that byte in the input.
            let bytes = if how & 1 == 0 || is_http { input } else { bytes };
            for (nth, piece) in bytes.chunks(1 + usize::from(how >> 1)).enumerate() {
                conn.handle_bytes(now, piece);
                serve(&mut conn, now, nth);
            }
            let late = now + Duration::from_secs(60);
            conn.handle_timeout(late);
            serve(&mut conn, late, 1);
            conn.handle_eof(late);
            serve(&mut conn, late, 1);
            conn.handle_failure(late, "reset");
            serve(&mut conn, late, 0);
        }
    });
    assert_small();
}

/// Handles the connection's events as a server would. Calls succeed on even turns and fail on odd ones.
fn serve(conn: &mut Conn, now: Instant, turn: usize) {
    let mut events = 0;
    while let Some(event) = conn.poll_event() {
        events += 1;
        assert!(events < 100_000, "events without an end");
        match event {
            Event::Protocol(_) | Event::Proxied(_) => conn.admit(now),
            Event::Call(call) if turn.is_multiple_of(2) => {
                conn.reply(now, call.stream, call.seq, &call.method, Answer::Body(&[0x80]));
            }
            Event::Call(call) => conn.reply(now, call.stream, call.seq, &call.method, Answer::Error("no")),
            Event::Streaming { stream, method } => {
                conn.streaming_ack(now, stream, if method.is_empty() { "unknown" } else { "" });
            }
            Event::Argument { stream, .. } => {
                conn.send_bytes(now, stream, b"\x81\xa5Event\x80");
            }
            Event::Bytes { stream, bytes } => conn.consumed(now, stream, bytes.len()),
            Event::Finished(stream) => conn.finish(now, stream),
            Event::Http(request) => {
                let reply =
                    holdfast::internal::wire::http::HttpReply { status: 200, body: request.body, ..Default::default() };
                conn.http_reply(now, reply);
            }
            _ => {}
        }
    }
    if turn % 3 == 1 {
        let _ = conn.call(now, "NodeMeta.Read", &[0x80]);
        let _ = conn.open_streaming(now, "FileSystem.Logs");
        conn.reset(now, StreamId(2));
    }
    let waiting = conn.to_send().len();
    conn.sent(now, waiting - waiting / 3 * usize::from(turn % 4 == 3));
    assert!(conn.streams() <= 64);
}

// R1.42
#[test]
fn mux_sessions_survive_fuzzing() {
    let limits = MuxLimits { window_bytes: 4096, max_streams: 32, accept_backlog: 8, ..MuxLimits::default() };
    // The yamux frames start after the connection's protocol byte.
    let samples: Vec<Vec<u8>> = samples().into_iter().map(|sample| sample[1..].to_vec()).collect();
    fuzz("mux sessions", &samples, |input| {
        for side in [Side::Client, Side::Server] {
            let mut session = MuxSession::new(side, limits.clone(), Instant::ZERO);
            let mut output = Vec::new();
            for piece in input.chunks(97) {
                session.handle_bytes(Instant::ZERO, piece);
                while let Some(event) = session.poll_event() {
                    if let Some(stream) = event.stream() {
                        session.accept(stream);
                        let _ = session.send(stream, piece);
                        session.consume(stream, piece.len());
                    }
                }
                session.take_output(&mut output);
                assert!(session.streams() <= limits.max_streams);
            }
            session.handle_timeout(Instant::ZERO + Duration::from_secs(600));
            session.take_output(&mut output);
        }
    });
    assert_small();
}

#[test]
fn msgpack_decoder_survives_fuzzing() {
    fuzz("msgpack values", &messages(), |input| {
        for cap in [64, 16 << 20] {
            let whole = Scanner::default().scan(input, cap);
            // Scanning byte by byte must give the same result as scanning the whole input.
            let mut scanner = Scanner::default();
            let mut found = Ok(Scan::Partial);
            for end in 0..=input.len().min(400) {
                found = scanner.scan(&input[..end], cap);
                if found != Ok(Scan::Partial) {
                    break;
                }
            }
            if input.len() <= 400 {
                assert_eq!(found.is_ok(), whole.is_ok());
                if let (Ok(a), Ok(b)) = (&found, &whole) {
                    assert_eq!(a, b);
                }
            }
            if let Ok(Scan::Complete(length)) = whole {
                let value = &input[..length];
                assert_eq!(Decoder::new(value).raw().map(<[u8]>::len), Ok(length));
                let _ = Raw::from_bytes(value).map(|raw| raw.to_bytes());
                let mut text = String::new();
                let _ = json::to_json(value, &mut text);
                assert!(text.len() <= 64 + 8 * value.len(), "{} characters of {} bytes", text.len(), value.len());
            }
        }
    });
    assert_small();
}

#[test]
fn rpc_head_and_routing_decoders_survive_fuzzing() {
    fuzz("rpc heads", &messages(), |input| {
        let _ = rpc::decode_request_head(input);
        let _ = rpc::decode_reply_head(input);
        let _ = route_fields(input, u64::MAX - 3);
    });
    assert_small();
}

#[test]
fn streaming_message_decoders_survive_fuzzing() {
    fuzz("streaming messages", &messages(), |input| {
        let _ = StreamingHeader::from_bytes(input);
        let _ = StreamingAck::from_bytes(input);
        if let Ok(event) = EventStreamWrapper::from_bytes(input) {
            assert_eq!(EventStreamWrapper::from_bytes(&event.to_bytes()).unwrap(), event);
        }
        let _ = StreamErrWrapper::from_bytes(input).map(|message| message.to_bytes());
    });
    assert_small();
}

/// Returns PROXY protocol headers: IPv4, IPv6, with extra fields, and for a load balancer's own connection.
fn proxy_headers() -> Vec<Vec<u8>> {
    let with = |version: u8, family: u8, block: &[u8]| {
        let length = u16::try_from(block.len()).unwrap().to_be_bytes();
        [&SIGNATURE[..], &[version, family], &length, block].concat()
    };
    let ipv4 = [192, 0, 2, 7, 10, 0, 0, 1, 0x1f, 0x90, 0x12, 0x27];
    let fields = [&ipv4[..], &[0x02, 0, 3], b"web", &[0x03, 0, 4, 0, 0, 0, 0], &[0x20, 0, 5, 1, 0, 0, 0, 0]].concat();
    vec![
        with(0x21, 0x11, &ipv4),
        with(0x21, 0x11, &fields),
        with(0x21, 0x21, &[7; 36]),
        with(0x21, 0x31, &[7; 216]),
        with(0x20, 0x00, &[]),
    ]
}

// R8.12: a header parses the same whole and in small pieces, and the reader never buffers more than the size limit.
#[test]
fn proxy_header_reader_survives_fuzzing() {
    fuzz("proxy headers", &proxy_headers(), |input| {
        let whole = ProxyReader::default().take(&mut &input[..]);
        let (mut reader, mut found) = (ProxyReader::default(), Ok(None));
        for mut piece in input.chunks(3) {
            found = reader.take(&mut piece);
            assert!(reader.held_bytes() <= HEADER_BYTES_MAX);
            if found != Ok(None) {
                break;
            }
        }
        assert_eq!(found, whole);
    });
    assert_small();
}

fn entries() -> Vec<Vec<u8>> {
    let command = |command| Entry { time_unix_nanos: 5, session: None, command }.encode();
    let raw = nodes::register(1, 2, 30).node.raw;
    let mut found = vec![
        command(Command::Noop),
        command(Command::NodeRegister { node: raw }),
        command(Command::NodeDrainComplete { node_id: nodes::node_id(1) }),
        command(Command::SigningKeyAdd { key_id: "k".into(), public_key: vec![1; 32], create_time: 1 }),
    ];
    // The remaining samples are the commands that handlers propose for recorded request bodies.
    let (state, ctx) = (state_with_nodes(), ctx());
    for body in messages() {
        for name in server::METHODS {
            let method = holdfast::internal::api::method(name).unwrap();
            let caller = server::caller();
            if let Outcome::Propose { command: proposed, .. } =
                holdfast::internal::api::run_call(method, &body, 0, &caller, true, &state, &ctx)
            {
                found.push(command(proposed));
            }
        }
    }
    found.sort();
    found.dedup();
    assert!(found.len() > 5, "only {} entries", found.len());
    found
}

/// Every entry that decodes is also applied, because a log may contain entries that an older or newer build accepted.
#[test]
fn log_entry_decoder_survives_fuzzing() {
    let begin = state_with_nodes();
    fuzz("entries", &entries(), |input| {
        let _ = Entry::version_and_tag(input);
        if let Ok(entry) = Entry::decode(input) {
            // A round trip must preserve the entry. The bytes may differ, because the decoder skips unknown fields.
            assert_eq!(Entry::decode(&entry.encode()).as_ref(), Ok(&entry));
            let mut state = begin.clone();
            let index = Index(state.index().0 + 1);
            state.apply(index, Term(1), &entry);
            assert_eq!(state.index(), index);
            let _ = state.digest();
        }
    });
    assert_small();
}

#[test]
fn snapshot_reader_survives_fuzzing() {
    let samples: Vec<Vec<u8>> =
        [State::new(), state_with_nodes()].iter().map(|state| snapshot::write(state).flatten().collect()).collect();
    fuzz("snapshots", &samples, |input| {
        if let Ok(state) = snapshot::read(input) {
            // Only an intact snapshot is accepted, so writing it again must reproduce the input.
            assert!(snapshot::write(&state).flatten().collect::<Vec<u8>>() == input);
        }
    });
    assert_small();
}

#[test]
fn configuration_parser_survives_fuzzing() {
    let path = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("packaging/holdfastd.toml");
    let sample = std::fs::read(path).unwrap();
    // The sample configuration has its keys commented out, so also fuzz a copy with the keys uncommented.
    let set = String::from_utf8(sample.clone()).unwrap().replace("\n#", "\n").into_bytes();
    let small = b"data_dir = \"/x\"\n[rpc]\nhold_timeout = \"5s\"\nmax_message = \"16MiB\"\n[regions]\nw=[]\n".to_vec();
    fuzz("configurations", &[sample, set, small], |input| {
        let text = String::from_utf8_lossy(input);
        if let Err(errors) = Config::parse("f.toml", &text, &Overrides::default(), "host") {
            assert!(!errors.is_empty());
            errors.iter().for_each(|error| drop(error.to_string()));
        }
    });
    assert_small();
}

/// Filters (go-bexpr), run over a list of nodes.
#[test]
fn filters_survive_fuzzing() {
    let samples: Vec<Vec<u8>> = [
        "Status == \"ready\"",
        "Attributes[\"mark\"] != `2` and not (Name matches \"no.*\" or ID contains \"-\")",
        "Attributes.mark is empty or \"x\" not in Name",
        "((((((((Status == ready))))))))",
        "not not not not Status == ready",
        "Name matches \"(a+)+$\"",
        "Drivers.ballast.x.y == 1 and ModifyIndex > 3",
    ]
    .iter()
    .map(|text| text.as_bytes().to_vec())
    .collect();
    let (state, ctx, caller) = (state_with_nodes(), ctx(), server::caller());
    let list = holdfast::internal::api::method("Node.List").unwrap();
    fuzz("filters", &samples, |input| {
        let filter = String::from_utf8_lossy(input).into_owned();
        let query = QueryOptions { filter, ..nodes::options() };
        let body = NodeListRequest { query, ..NodeListRequest::default() }.to_bytes();
        holdfast::internal::api::run_call(list, &body, 0, &caller, true, &state, &ctx);
    });
    // Deeply nested or very long filters must not overflow the stack.
    for filter in ["(".repeat(200_000), "not ".repeat(200_000), "a.".repeat(200_000), "a == b or ".repeat(100_000)] {
        let query = QueryOptions { filter, ..nodes::options() };
        let body = NodeListRequest { query, ..NodeListRequest::default() }.to_bytes();
        holdfast::internal::api::run_call(list, &body, 0, &caller, true, &state, &ctx);
    }
    assert_small();
}

/// Fuzzes node identities (JSON Web Tokens) that a caller presents to authenticate as a node.
#[test]
fn fuzzed_identities_do_not_authenticate() {
    let state = state_with_nodes();
    let mut ctx = ctx();
    let random = ring::rand::SystemRandom::new();
    let pkcs8 = ring::signature::Ed25519KeyPair::generate_pkcs8(&random).unwrap();
    let signer = Arc::new(Signer::new("key-1", pkcs8.as_ref()).unwrap());
    ctx.signer = Some(signer.clone());
    let node = state.node(&nodes::node_id(1)).unwrap();
    let token = signer.sign(node, "global", WallTime::from_unix_nanos(1_795_261_300_000_000_000), 86_400, 7);
    let method = holdfast::internal::api::method("Node.UpdateStatus").unwrap();
    let caller = server::caller();
    let run = |token: String| {
        let request = NodeUpdateStatusRequest {
            write: WriteRequest { auth_token: token, region: "global".into(), ..WriteRequest::default() },
            ..nodes::update_status(1, "ready")
        };
        holdfast::internal::api::run_call(method, &request.to_bytes(), 0, &caller, true, &state, &ctx)
    };
    let proves = |outcome: &Outcome| match outcome {
        Outcome::Reply(reply) => reply.effects.iter().any(|effect| matches!(effect, Effect::ProveNode(_))),
        Outcome::Propose { .. } => true,
        _ => false,
    };
    assert!(proves(&run(token.clone())) && proves(&run(nodes::secret_id(1))));
    let (signed, _) = token.rsplit_once('.').unwrap();
    let samples = [token.clone().into_bytes(), b"a.b.c".to_vec(), b"eyJhbGciOiJub25lIn0.e30.".to_vec()];
    fuzz("identities", &samples, |input| {
        let shown = String::from_utf8_lossy(input).into_owned();
        // The signature covers the exact header and payload, so changing either must fail authentication. The
        // signature's own text may differ, because its last Base64 character has unused bits.
        let may_prove = shown.rsplit_once('.').is_some_and(|(begin, _)| begin == signed);
        assert!(may_prove || !proves(&run(shown)));
    });
    assert_small();
}

/// Calls every method's handler with mutated request bodies, and applies the commands that it proposes.
#[test]
fn handlers_survive_fuzzing() {
    let (begin, ctx, caller) = (state_with_nodes(), ctx(), server::caller());
    let mut samples = messages();
    samples.push(nodes::register(1, 2, 10).to_bytes());
    samples.push(nodes::update_status(1, "ready").to_bytes());
    samples.push(nodes::get_node(1).to_bytes());
    fuzz("handlers", &samples, |input| {
        let mut state = begin.clone();
        for name in server::METHODS {
            let method = holdfast::internal::api::method(name).unwrap();
            let outcome = holdfast::internal::api::run_call(
                method,
                input,
                7,
                &caller,
                input.len().is_multiple_of(2),
                &state,
                &ctx,
            );
            if let Outcome::Propose { command, finish } = outcome {
                let index = Index(state.index().0 + 1);
                let entry = Entry { time_unix_nanos: 9, session: None, command };
                // Every proposed command must survive encoding and decoding.
                assert_eq!(Entry::decode(&entry.encode()).as_ref(), Ok(&entry), "{name}");
                let result = state.apply(index, Term(1), &entry).result;
                let resolved = holdfast::internal::api::outcome::Resolved { index, result };
                holdfast::internal::api::finish(&finish, &resolved, &state, &ctx);
            }
        }
        for name in ["Agent.Monitor", "Event.Stream", "FileSystem.Logs"] {
            let method = holdfast::internal::api::streaming_method(name).unwrap();
            holdfast::internal::api::run_streaming(method, input, 7, &caller, &state, &ctx);
        }
        if state.index() > begin.index() {
            // The resulting state must survive a round trip through a snapshot.
            let written: Vec<u8> = snapshot::write(&state).flatten().collect();
            assert_eq!(snapshot::read(&written).map(|read| read.digest()).ok(), Some(state.digest()));
        }
    });
    assert_small();
}

/// A whole server without sockets: several connections at once, writes applied, jobs run, time passing.
#[test]
fn server_survives_fuzzing() {
    let mut samples: Vec<Vec<u8>> = samples();
    samples.extend(http_requests());
    for body in [nodes::register(3, 1, 10).to_bytes(), nodes::update_status(3, "ready").to_bytes()] {
        let mut e = Encoder::new();
        e.raw(&[1]);
        rpc::encode_request_head(&mut e, 1, "Node.Register");
        e.raw(&body);
        rpc::encode_request_head(&mut e, 2, "Node.UpdateStatus");
        e.raw(&body);
        samples.push(e.out);
    }
    let mut rig = Rig::new();
    fuzz("a whole server", &samples, |input| rig.feed(input));
    rig.assert_empty();
    assert_small();
}

// R7.13: a policy is either parsed completely or refused, and a parsed policy can be queried and displayed.
#[test]
fn policy_parser_survives_fuzzing() {
    let hcl = r#"
        # A comment, // another, /* and one more */
        namespace "dev-*" {
          policy = "read" capabilities = ["submit-job", "read-fs",]
          variables { path "app/*" { capabilities = ["read", "write"] } path "\u0041b" { capabilities = [] } }
        }
        "node" { policy = <<-WORD
          read
          WORD
        }
        operator = { capabilities = ["snapshot-save"] }
    "#;
    let json = r#"{"namespace": [{"default": {"policy": "write", "variables": {"path": {"*": {"capabilities": ["list"]}}}}}],
        "agent": {"policy": "read"}, "node": [{"policy": "deny"}]}"#;
    let samples = [hcl.as_bytes().to_vec(), json.as_bytes().to_vec()];
    fuzz("policies", &samples, |input| {
        if let Ok(rules) = Rules::parse(&String::from_utf8_lossy(input)) {
            json::to_json(&rules.to_rules_json().0, &mut String::new()).unwrap();
            let acl = Acl::of(vec![Arc::new(rules)]);
            acl.allows_variable("dev-1", "app/x", VarCapability::Read);
        }
    });
    for deep in ["a {".repeat(200_000), "a = [".repeat(200_000), "{\"a\":".repeat(200_000), "[".repeat(200_000)] {
        assert!(Rules::parse(&deep).is_err());
    }
    assert_small();
}

// R1.10, R6.24: a connection that fails with a reply still unsent does not delay shutdown.
#[test]
fn broken_peer_does_not_delay_shutdown() {
    for ping in [
        &b"\x01\x82\xa3Seq\x01\xadServiceMethod\xabStatus.Ping\x80"[..],
        b"\x06\x00\x02\x00\x01\x00\x00\x00\x00\x00\x00\x00\x07",
        b"\x05\x81\xa6Method\xabNope.Stream",
    ] {
        assert!(Rig::new().ends_at_once_after_a_break(ping), "{ping:02x?}");
    }
}
