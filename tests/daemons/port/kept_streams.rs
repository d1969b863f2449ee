//! A stop in order while clients write on connections that they have kept: every write has an answer, or was never sent.
//!
//! The clients do as the pool of Nomad's agents does (`helper/pool`): one session for each
//! server, streams that are kept after a success and used again whatever the server has said meanwhile, the first answer
//! on a stream taken for that of the call. Others keep plain connections, or HTTP ones.

use std::collections::BTreeMap;
use std::io::Write as _;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use crate::rig::peer::Read1;
use crate::rig::received::{FIN, Item, WINDOW, frame};
use crate::rig::{self, Daemon, Peer, RpcConn, Setup, Value, default_deadline, eventually, json};
use rustix::process::Signal;

/// What a client knows of a write.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Fate {
    Done,
    /// The server said no.
    Refused(String),
    /// Not a byte of it was sent.
    NotSent,
    /// It was sent, and the connection ended: nobody knows.
    Unknown(String),
}

/// How a client keeps its connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Keeps {
    Streams,
    Plain,
    Http,
}

/// The only session with a server, and the streams on it that are kept: the last used is used next.
struct Pool {
    server: SocketAddr,
    keeps: Keeps,
    conn: Option<RpcConn>,
    /// Streams, and how many messages came on them.
    kept: Vec<(u32, usize)>,
}

fn body(path: &str) -> Value {
    let variable = json!({ "Namespace": "default", "Path": path, "Items": { "a": "b" } });
    json!({ "Region": "global", "Op": "set", "Var": variable })
}

impl Pool {
    fn new(server: SocketAddr, keeps: Keeps) -> Pool {
        Pool { server, keeps, conn: None, kept: Vec::new() }
    }

    fn drop_session(&mut self) {
        self.conn = None;
        self.kept.clear();
    }

    /// Takes a stream that was kept, or opens one; redials once, as `getClient` does.
    fn stream(&mut self) -> Option<(u32, usize)> {
        for _ in 0..2 {
            if self.conn.is_none() {
                let stream = std::net::TcpStream::connect_timeout(&self.server, Duration::from_secs(5)).ok()?;
                let first = if self.keeps == Keeps::Streams { 6 } else { 1 };
                let mut peer = Peer::over(stream);
                peer.try_write(&[first]).ok()?;
                self.conn = Some(RpcConn::after(peer, first));
            }
            let conn = self.conn.as_mut()?;
            // What has come by now, the pool's reader has seen.
            conn.pump(Instant::now(), |_| false);
            if let Some(kept) = self.kept.pop() {
                return Some(kept);
            }
            let may_open = !conn.received.ended && conn.received.go_aways.is_empty();
            if may_open {
                let stream = if self.keeps == Keeps::Streams { conn.fresh_stream() } else { 0 };
                if self.keeps == Keeps::Plain {
                    return Some((0, 0));
                }
                let mut bytes = frame(WINDOW, 1, stream, 0);
                bytes.extend(frame(0, 0, stream, 1));
                bytes.push(1);
                if conn.peer.try_write(&bytes).is_ok() {
                    return Some((stream, 0));
                }
            }
            self.drop_session();
        }
        None
    }

    fn write(&mut self, path: &str) -> Fate {
        if self.keeps == Keeps::Http {
            return self.write_http(path);
        }
        let Some((stream, seen)) = self.stream() else { return Fate::NotSent };
        let Some(conn) = &mut self.conn else { return Fate::NotSent };
        // An answer that is there already is the answer, whatever is sent now.
        if conn.received.ended && conn.received.values(stream).len() < seen + 2 {
            self.drop_session();
            return Fate::NotSent;
        }
        let call = rig::rpc::call_bytes(7, "Variables.Apply", &body(path));
        let mut bytes = Vec::new();
        if self.keeps == Keeps::Streams {
            bytes.extend(frame(0, 0, stream, u32::try_from(call.len()).unwrap()));
        }
        bytes.extend(call);
        let written = conn.peer.try_write(&bytes);
        let answered = conn.pump(default_deadline(), |received| {
            let items = received.items(stream);
            received.values(stream).len() >= seen + 2 || items.contains(&Item::Rst) || items.contains(&Item::Fin)
        });
        let values = conn.received.values(stream);
        let Some(head) = values.get(seen).filter(|_| values.len() >= seen + 2) else {
            let how = format!("answered={answered} written={written:?} ended={}", conn.received.ended);
            self.drop_session();
            return Fate::Unknown(how);
        };
        let error = head["Error"].as_str().unwrap().to_owned();
        if error.is_empty() {
            self.kept.push((stream, seen + 2));
            return Fate::Done;
        }
        if self.keeps == Keeps::Streams {
            let _ = conn.peer.try_write(&frame(WINDOW, FIN, stream, 0));
        } else {
            self.drop_session();
        }
        Fate::Refused(error)
    }

    fn write_http(&mut self, path: &str) -> Fate {
        if self.conn.is_none() {
            let Ok(stream) = std::net::TcpStream::connect_timeout(&self.server, Duration::from_secs(5)) else {
                return Fate::NotSent;
            };
            self.conn = Some(RpcConn::after(Peer::over(stream), 0));
        }
        let Some(conn) = &mut self.conn else { return Fate::NotSent };
        if matches!(conn.peer.read(Instant::now()), Read1::End(_)) {
            self.conn = None;
            return Fate::NotSent;
        }
        let text = json!({ "Namespace": "default", "Path": path, "Items": { "a": "b" } }).to_string();
        let request = rig::http::request("PUT", &format!("/v1/var/{path}"), &[], text.as_bytes());
        let written = conn.peer.try_write(&request);
        let (mut all, deadline) = (Vec::new(), default_deadline());
        loop {
            let text = String::from_utf8_lossy(&all).into_owned();
            if let Some((head, body)) = text.split_once("\r\n\r\n") {
                let length = head.lines().find_map(|line| line.strip_prefix("Content-Length: "));
                if length.is_some_and(|length| body.len() >= length.parse().unwrap()) {
                    if head.contains("Connection: close") {
                        self.conn = None;
                    }
                    let done = head.starts_with("HTTP/1.1 200");
                    return if done { Fate::Done } else { Fate::Refused(body.to_owned()) };
                }
            }
            match conn.peer.read(deadline) {
                Read1::Bytes(bytes) => all.extend(bytes),
                Read1::Nothing | Read1::End(_) => {
                    self.conn = None;
                    return Fate::Unknown(format!("written={written:?} heard={text:?}"));
                }
            }
        }
    }
}

/// Clients of all kinds write until the server is gone; gives what became of each write.
fn write_through_a_stop(daemon: &mut Daemon, round: u64) -> BTreeMap<String, Fate> {
    let (over, done) = (AtomicBool::new(false), AtomicU64::new(0));
    let (rpc, http) = (daemon.rpc, daemon.http);
    thread::scope(|scope| {
        let clients: Vec<_> = (0..12u64)
            .map(|client| {
                let (over, done) = (&over, &done);
                scope.spawn(move || {
                    let keeps = [Keeps::Streams, Keeps::Streams, Keeps::Plain, Keeps::Http][client as usize % 4];
                    let mut pool = Pool::new(if keeps == Keeps::Http { http } else { rpc }, keeps);
                    let mut fates = BTreeMap::new();
                    // Some write at once again, others after a while.
                    let pause = Duration::from_millis([0, 1, 7, 40][client as usize / 4 % 4]);
                    for number in 0.. {
                        let path = format!("r{round}/c{client}/n{number}");
                        let fate = pool.write(&path);
                        let refused = fate == Fate::NotSent;
                        if fate == Fate::Done {
                            done.fetch_add(1, Ordering::Relaxed);
                        }
                        fates.insert(path, fate);
                        if refused && over.load(Ordering::Relaxed) {
                            return fates;
                        }
                        if !pause.is_zero() || refused {
                            rig::quiet_for(pause.max(Duration::from_millis(1)));
                        }
                    }
                    fates
                })
            })
            .collect();
        eventually("writes", || (done.load(Ordering::Relaxed) > 100 + 10 * round).then_some(()));
        daemon.signal(Signal::TERM);
        let status = daemon.exit();
        over.store(true, Ordering::Relaxed);
        assert_eq!(status.code(), Some(0));
        clients.into_iter().flat_map(|client| client.join().unwrap()).collect()
    })
}

// R1.37, R3.15
#[test]
fn no_write_during_a_graceful_stop_has_an_unknown_outcome() {
    let setup = Setup::new("[limits]\nrpc_max_conns_per_client = 0\nhttp_max_conns_per_client = 0");
    let mut daemon = setup.start();
    let mut all = BTreeMap::new();
    for round in 0..10 {
        all.extend(write_through_a_stop(&mut daemon, round));
        daemon = setup.start();
    }
    let mut counts: BTreeMap<String, usize> = BTreeMap::new();
    let mut violations = Vec::new();
    let mut session = RpcConn::dial(daemon.rpc, 1);
    for (path, fate) in &all {
        let name = match fate {
            Fate::Done | Fate::NotSent => format!("{fate:?}"),
            Fate::Refused(text) => text.clone(),
            Fate::Unknown(_) => "unknown".to_owned(),
        };
        *counts.entry(name).or_default() += 1;
        let read = json!({ "Region": "global", "Namespace": "default", "Path": path });
        let is_there = !session.call(0, "Variables.Read", &read).ok()["Data"].is_null();
        let fits = match fate {
            Fate::Done => is_there,
            Fate::Refused(text) => !is_there && text.contains("No cluster leader"),
            Fate::NotSent => !is_there,
            Fate::Unknown(_) => false,
        };
        if !fits {
            violations.push(format!("{path}: {fate:?}, applied: {is_there}"));
        }
    }
    let _ = writeln!(std::io::stderr(), "{counts:?}");
    assert!(
        violations.is_empty(),
        "{} of {}: {:#?}",
        violations.len(),
        all.len(),
        &violations[..violations.len().min(20)]
    );
}
