//! Requests that arrive together are served in many short turns of the event loop.

use std::io::{Read, Write};
use std::net::{TcpStream, UdpSocket};
use std::time::Duration;

use rustix::process::Signal;

use crate::rig::daemon::Metrics;
use crate::rig::dns::{dns_of, question};
use crate::rig::http::request;
use crate::rig::rpc::call_bytes;
use crate::rig::{Daemon, HttpClient, RpcConn, Setup, TIMEOUT, json};

const LONGEST_TURN: &str = "holdfast.loop.longest_turn";

fn start() -> Daemon {
    let config =
        "[listen]\ndns = \"127.0.0.1:0\"\n[limits]\nrpc_max_conns_per_client = 0\nhttp_max_conns_per_client = 0";
    Setup::new(config).filter("info").start()
}

/// Lets `send` write while the daemon is stopped, so that all requests are there at once. Asserts that no turn takes
/// more than a tenth of the work. `receive` returns the longest turn that the replies have shown.
#[track_caller]
fn assert_short_turns<T>(daemon: &Daemon, send: impl FnOnce() -> T, receive: impl FnOnce(T) -> f64) {
    daemon.metrics();
    let before = daemon.cpu();
    daemon.signal(Signal::STOP);
    let sent = send();
    daemon.signal(Signal::CONT);
    let longest = Duration::from_secs_f64(receive(sent).max(daemon.metric(LONGEST_TURN)));
    let all = daemon.cpu() - before;
    eprintln!("the longest turn took {longest:?} of {all:?}");
    // An optimized build may need only a few turns for everything.
    assert!(longest < (all / 10).max(Duration::from_millis(20)));
}

#[test]
fn http_requests_take_turns_whether_pipelined_or_on_many_connections() {
    for (conns, pipelined) in [(4, 100), (400, 1)] {
        let daemon = start();
        let mut clients: Vec<_> = (0..conns).map(|_| HttpClient::dial(daemon.http)).collect();
        let requests = request("GET", "/v1/metrics", &[], b"").repeat(pipelined);
        let send = || {
            clients.iter_mut().for_each(|client| client.peer.write(&requests));
            clients
        };
        assert_short_turns(&daemon, send, |mut clients| {
            let each =
                (0..pipelined * conns).map(|nth| Metrics(clients[nth % conns].response().json()).get(LONGEST_TURN));
            each.fold(0.0, f64::max)
        });
    }
}

#[test]
fn pipelined_calls_take_turns_and_keep_their_order() {
    let daemon = start();
    let calls: Vec<u8> = (0..1000).flat_map(|seq| call_bytes(seq, "Holdfast.Health", &json!({}))).collect();
    let send = || {
        [(); 4].map(|()| {
            let mut conn = RpcConn::dial(daemon.rpc, 1);
            conn.peer.write(&calls);
            conn
        })
    };
    assert_short_turns(&daemon, send, |conns| {
        for mut conn in conns {
            (0..1000).for_each(|seq| assert_eq!(conn.reply(0).seq, seq));
        }
        0.0
    });
}

#[test]
fn the_streams_of_a_session_take_turns() {
    let daemon = start();
    let send = || {
        [(); 16].map(|()| {
            let mut conn = RpcConn::dial(daemon.rpc, 6);
            let streams = [(); 250].map(|()| {
                let stream = conn.open();
                conn.request(stream, "Holdfast.Health", &json!({}));
                stream
            });
            (conn, streams)
        })
    };
    assert_short_turns(&daemon, send, |conns| {
        for (mut conn, streams) in conns {
            streams.into_iter().for_each(|stream| drop(conn.reply(stream).ok()));
        }
        0.0
    });
}

#[test]
fn dns_questions_take_turns_and_all_are_answered_before_a_close() {
    let daemon = start();
    let (address, asked) = (dns_of(&daemon), question("web"));
    let questions = [&[0, u8::try_from(asked.len()).unwrap()], &asked[..]].concat().repeat(1000);
    let send = || {
        let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
        (0..200).for_each(|_| assert!(socket.send_to(&asked, address).is_ok()));
        [(); 4].map(|()| {
            let mut stream = TcpStream::connect(address).unwrap();
            stream.set_read_timeout(Some(TIMEOUT)).unwrap();
            stream.write_all(&questions).unwrap();
            stream.shutdown(std::net::Shutdown::Write).unwrap();
            stream
        })
    };
    assert_short_turns(&daemon, send, |streams| {
        for mut stream in streams {
            let mut responses = Vec::new();
            stream.read_to_end(&mut responses).unwrap();
            assert_eq!(responses.len(), 1000 * (2 + usize::from(responses[1])));
        }
        0.0
    });
}
