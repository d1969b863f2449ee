//! An RPC connection over one [`Peer`]: streams, calls and replies. Unprompted it only answers pings and grants window,
//! and both can be turned off.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use super::peer::{Peer, Read1};
use super::received::{ACK, DATA, FIN, GO_AWAY, Item, PING, RST, Received, SYN, WINDOW, frame};
use super::{TIMEOUT, default_deadline, msgpack};

/// Half of a window: what is granted again at once.
const GRANT_BYTES: usize = 128 * 1024;

/// An answer.
#[derive(Clone, Debug, PartialEq)]
pub struct Reply {
    pub error: String,
    pub seq: u64,
    pub method: String,
    pub body: Value,
}

impl Reply {
    /// The body of an answer that is no error.
    #[track_caller]
    pub fn ok(self) -> Value {
        assert_eq!(self.error, "", "{}", self.method);
        self.body
    }

    /// The text of an answer that is an error; its body is an empty map.
    #[track_caller]
    pub fn err(self) -> String {
        assert_ne!(self.error, "", "{}: {}", self.method, self.body);
        assert_eq!(self.body, json!({}), "{}", self.error);
        self.error
    }
}

/// The bytes of a call.
pub fn call_bytes(seq: u64, method: &str, body: &Value) -> Vec<u8> {
    let mut bytes = msgpack::pack(&json!({ "Seq": seq, "ServiceMethod": method }));
    bytes.extend(msgpack::pack(body));
    bytes
}

/// An RPC connection.
pub struct RpcConn {
    pub peer: Peer,
    pub received: Received,
    first: u8,
    next_stream: u32,
    next_seq: u64,
    /// Items of each stream that were looked at.
    taken: BTreeMap<u32, usize>,
    /// Bytes of each stream that were granted again.
    granted: BTreeMap<u32, usize>,
    answered_pings: usize,
    /// Answers pings.
    pub pongs: bool,
    /// Grants window.
    pub grants: bool,
}

impl RpcConn {
    /// Opens a connection with this first byte.
    pub fn dial(address: SocketAddr, first: u8) -> RpcConn {
        RpcConn::over(Peer::dial(address), first)
    }

    pub fn over(mut peer: Peer, first: u8) -> RpcConn {
        peer.write(&[first]);
        RpcConn::after(peer, first)
    }

    /// On a connection whose first byte was said.
    pub fn after(peer: Peer, first: u8) -> RpcConn {
        RpcConn {
            peer,
            received: Received::after(Some(first)),
            first,
            next_stream: 1,
            next_seq: 1,
            taken: BTreeMap::new(),
            granted: BTreeMap::new(),
            answered_pings: 0,
            pongs: true,
            grants: true,
        }
    }

    fn is_mux(&self) -> bool {
        matches!(self.first, 3 | 6)
    }

    /// A stream number nobody used.
    pub fn fresh_stream(&mut self) -> u32 {
        self.next_stream += 2;
        self.next_stream - 2
    }

    /// Opens a stream for calls.
    pub fn open(&mut self) -> u32 {
        self.open_kind(1)
    }

    /// Opens a stream; its kind is said on v2 only.
    pub fn open_kind(&mut self, kind: u8) -> u32 {
        if !self.is_mux() {
            return 0;
        }
        let stream = self.fresh_stream();
        let mut bytes = frame(WINDOW, SYN, stream, 0);
        if self.first == 6 {
            bytes.extend(frame(DATA, 0, stream, 1));
            bytes.push(kind);
        }
        self.peer.write(&bytes);
        stream
    }

    /// Sends bytes on a stream.
    pub fn send(&mut self, stream: u32, bytes: &[u8]) {
        if self.is_mux() {
            let mut framed = frame(DATA, 0, stream, u32::try_from(bytes.len()).unwrap());
            framed.extend_from_slice(bytes);
            self.peer.write(&framed);
        } else {
            self.peer.write(bytes);
        }
    }

    pub fn fin(&mut self, stream: u32) {
        self.peer.write(&frame(WINDOW, FIN, stream, 0));
    }

    pub fn rst(&mut self, stream: u32) {
        self.peer.write(&frame(WINDOW, RST, stream, 0));
    }

    pub fn go_away(&mut self, code: u32) {
        self.peer.write(&frame(GO_AWAY, 0, 0, code));
    }

    /// Sends a ping and waits for its answer: all before it was taken by then.
    #[track_caller]
    pub fn ping(&mut self, value: u32) {
        self.peer.write(&frame(PING, SYN, 0, value));
        self.until("an answer to a ping", |received| received.pongs.contains(&value));
    }

    /// Sends a call and gives its number.
    pub fn request(&mut self, stream: u32, method: &str, body: &Value) -> u64 {
        let seq = self.next_seq;
        self.next_seq += 1;
        self.send(stream, &call_bytes(seq, method, body));
        seq
    }

    /// The next answer on a stream.
    #[track_caller]
    pub fn reply(&mut self, stream: u32) -> Reply {
        self.reply_within(stream, TIMEOUT)
    }

    #[track_caller]
    pub fn reply_within(&mut self, stream: u32, time: Duration) -> Reply {
        let head = self.value_within(stream, time);
        let body = self.value_within(stream, time);
        Reply {
            error: head["Error"].as_str().unwrap().to_owned(),
            seq: head["Seq"].as_u64().unwrap(),
            method: head["ServiceMethod"].as_str().unwrap().to_owned(),
            body,
        }
    }

    /// A call and its answer.
    #[track_caller]
    pub fn call(&mut self, stream: u32, method: &str, body: &Value) -> Reply {
        let seq = self.request(stream, method, body);
        let reply = self.reply(stream);
        assert_eq!((reply.seq, reply.method.as_str()), (seq, method));
        reply
    }

    /// The next message on a stream.
    #[track_caller]
    pub fn value(&mut self, stream: u32) -> Value {
        self.value_within(stream, TIMEOUT)
    }

    #[track_caller]
    pub fn value_within(&mut self, stream: u32, time: Duration) -> Value {
        match self.item_within(stream, time) {
            Item::Value(value) => value,
            other => panic!("stream {stream}: {other:?} in the place of a message"),
        }
    }

    /// The next thing on a stream, message or end.
    #[track_caller]
    pub fn item(&mut self, stream: u32) -> Item {
        self.item_within(stream, TIMEOUT)
    }

    #[track_caller]
    pub fn item_within(&mut self, stream: u32, time: Duration) -> Item {
        let at = self.taken.get(&stream).copied().unwrap_or(0);
        let came = self.pump(Instant::now() + time, |received| received.items(stream).len() > at);
        assert!(came, "stream {stream}: nothing in {time:?}, ended={}", self.received.ended);
        self.taken.insert(stream, at + 1);
        self.received.items(stream)[at].clone()
    }

    /// Whether anything on a stream waits to be looked at.
    pub fn has_item(&self, stream: u32) -> bool {
        self.received.items(stream).len() > self.taken.get(&stream).copied().unwrap_or(0)
    }

    /// Reads until the condition holds; false when the deadline came first, or the end.
    pub fn pump(&mut self, deadline: Instant, mut until: impl FnMut(&Received) -> bool) -> bool {
        loop {
            if until(&self.received) {
                return true;
            }
            if self.received.ended {
                return false;
            }
            match self.peer.read(deadline) {
                Read1::Bytes(bytes) => {
                    self.received.feed(&bytes);
                    self.be_polite();
                }
                Read1::End(_) => self.received.ended = true,
                Read1::Nothing if Instant::now() >= deadline => return until(&self.received),
                Read1::Nothing => {}
            }
        }
    }

    #[track_caller]
    pub fn until(&mut self, what: &str, until: impl FnMut(&Received) -> bool) {
        let came = self.pump(default_deadline(), until);
        assert!(came, "no {what}; received {:?}", self.received);
    }

    /// Waits until the daemon closes.
    #[track_caller]
    pub fn until_closed(&mut self) {
        self.until("end of the connection", |received| received.ended);
    }

    /// Reads for a time, for what must not come.
    pub fn listen(&mut self, time: Duration) {
        self.pump(Instant::now() + time, |_| false);
    }

    fn be_polite(&mut self) {
        let mut bytes = Vec::new();
        while self.pongs && self.answered_pings < self.received.pings.len() {
            bytes.extend(frame(PING, ACK, 0, self.received.pings[self.answered_pings]));
            self.answered_pings += 1;
        }
        if self.grants && self.is_mux() {
            for (stream, state) in &self.received.streams {
                let granted = self.granted.entry(*stream).or_default();
                let due = state.bytes.len() - *granted;
                if due >= GRANT_BYTES {
                    *granted += due;
                    bytes.extend(frame(WINDOW, 0, *stream, u32::try_from(due).unwrap()));
                }
            }
        }
        if !bytes.is_empty() {
            let _ = self.peer.try_write(&bytes);
        }
    }
}

/// A call on a connection of its own, with the least options of a read or write.
#[track_caller]
pub fn call_once(address: SocketAddr, method: &str, body: &Value) -> Reply {
    let mut conn = RpcConn::dial(address, 1);
    conn.call(0, method, body)
}
