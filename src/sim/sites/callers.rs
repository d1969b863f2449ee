//! Connections to the RPC port: those of a site's own users, and those of a mock site.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::Value;

use crate::sim::clients::transport::{Transport, TransportEvent};
use crate::sim::context::NetEvent;
use crate::sim::host::machine::HostNumber;
use crate::sim::mutants::sites as mutants;
use crate::sim::network::{LinkFailure, LinkId, Party, Side};
use crate::wire::class::Class;
use crate::wire::first_byte::FirstByte;
use crate::wire::msgpack::Decoder;

use super::credentials::SiteKey;
use super::pipe::Pipe;
use super::{Sites, json, tls};

/// The clients as which users and mock sites appear, so that they have different addresses.
const USER: Party = Party::Client(1);
const MOCK_SITE: Party = Party::Client(2);

/// The error of a call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    /// The server's text, or the reason why there is none.
    pub text: String,
    /// The class of the error.
    pub class: Class,
}

impl Failure {
    pub(super) fn new(class: Class, text: impl Into<String>) -> Failure {
        Failure { text: text.into(), class }
    }
}

/// A call that has ended.
#[derive(Clone, Debug)]
pub struct Ended {
    /// The number of the call.
    pub call: u64,
    /// The virtual time of its end.
    pub at: Duration,
    /// Its reply or its error.
    pub result: Result<Value, Failure>,
}

pub(super) struct Caller {
    pipe: Pipe,
    /// `None` on a connection that only sends given bytes.
    transport: Option<Transport>,
    /// The calls under way, by stream.
    calls: BTreeMap<u32, u64>,
    /// Bytes of plain text that have arrived on no call's stream.
    stray_bytes: usize,
}

impl Caller {
    /// Takes bytes from the server, and returns the calls that they end.
    fn take(&mut self, now: crate::base::time::Instant, bytes: &[u8]) -> Vec<(u64, Result<Value, Failure>)> {
        let Some(transport) = &mut self.transport else {
            self.stray_bytes += bytes.len();
            return Vec::new();
        };
        let mut ended = Vec::new();
        for event in transport.handle_bytes(now, bytes) {
            let (stream, result) = match event {
                TransportEvent::Data(stream) if !self.calls.contains_key(&stream) => {
                    self.stray_bytes += bytes.len();
                    continue;
                }
                TransportEvent::Data(stream) => match transport.take_reply(stream) {
                    Ok(None) => continue,
                    Ok(Some((head, body))) if head.error.is_empty() => {
                        let reply = json::decode(&mut Decoder::new(&body));
                        (stream, reply.map_err(|error| Failure::new(Class::Broken, error.to_string())))
                    }
                    Ok(Some((head, _))) => (stream, Err(Failure::new(Class::of(&head.class, &head.error), head.error))),
                    Err(why) => (stream, Err(Failure::new(Class::Broken, why))),
                },
                TransportEvent::Finished(stream) | TransportEvent::Gone(stream) => {
                    (stream, Err(Failure::new(Class::Broken, "the stream has ended")))
                }
                TransportEvent::GoAway | TransportEvent::Over(_) => continue,
            };
            transport.reset(stream);
            ended.extend(self.calls.remove(&stream).map(|call| (call, result)));
        }
        ended
    }
}

impl Sites {
    /// Connects to a host as one of its site's users. Returns the number of the connection.
    pub fn connect(&mut self, host: HostNumber) -> u64 {
        self.add_caller(USER, host, None, None)
    }

    /// Connects to a host as the site with this key.
    pub fn connect_as_site(&mut self, host: HostNumber, key: SiteKey) -> u64 {
        self.connect_as_impostor(host, key, key)
    }

    /// Connects to a host as a site that shows the public key of `shown`, but has only `held`.
    pub fn connect_as_impostor(&mut self, host: HostNumber, shown: SiteKey, held: SiteKey) -> u64 {
        self.add_caller(MOCK_SITE, host, tls::client(shown, held).ok(), None)
    }

    /// Connects to a host as the site with this key, and sends only these bytes inside TLS.
    pub fn send_as_site(&mut self, host: HostNumber, key: SiteKey, bytes: &[u8]) -> u64 {
        self.add_caller(MOCK_SITE, host, tls::client(key, key).ok(), Some(bytes))
    }

    fn add_caller(&mut self, from: Party, to: HostNumber, tls: Option<rustls::Connection>, raw: Option<&[u8]>) -> u64 {
        let cx = &mut self.world.cx;
        let link = cx.dial(from, to, LinkFailure::default());
        let mut pipe = Pipe::new(link, Side::Client, tls);
        pipe.send(cx, raw.unwrap_or_default());
        let transport = raw.is_none().then(|| Transport::new(FirstByte::MultiplexV2, cx.options.mux(), cx.now));
        self.callers.insert(link, Caller { pipe, transport, calls: BTreeMap::new(), stray_bytes: 0 });
        self.flush_caller(link);
        link
    }

    /// Returns whether a connection is open and takes calls.
    pub fn is_open(&self, conn: u64) -> bool {
        self.callers.get(&conn).is_some_and(|it| it.pipe.is_open && it.transport.iter().all(Transport::takes_calls))
    }

    /// Returns the bytes that a connection has got outside the replies to its calls, as on a stream.
    pub fn stray_bytes(&self, conn: u64) -> usize {
        self.callers.get(&conn).map_or(0, |caller| caller.stray_bytes)
    }

    /// Makes a call, and returns its number. A string that begins with `hex:` stands for bytes.
    pub fn send(&mut self, conn: u64, method: &str, mut body: Value) -> u64 {
        let cx = &mut self.world.cx;
        mutants::request(cx, &mut body);
        let (call, now) = (cx.nonce(), cx.now);
        let sent = self.callers.get_mut(&conn).filter(|caller| caller.pipe.is_open).and_then(|caller| {
            let transport = caller.transport.as_mut()?;
            let stream = transport.open(now)?;
            transport.call(stream, call, method, &json::encode(&body));
            caller.calls.insert(stream, call);
            Some(())
        });
        match sent {
            Some(()) => self.flush_caller(conn),
            None => self.end_call(call, Err(Failure::new(Class::NotSent, "no stream can be opened"))),
        }
        call
    }

    /// Opens a stream of a streaming method. What it gets counts in [`Sites::stray_bytes`].
    pub fn open_stream(&mut self, conn: u64, method: &str, body: &Value) {
        if let Some(transport) = self.callers.get_mut(&conn).and_then(|caller| caller.transport.as_mut()) {
            transport.open_streaming(self.world.cx.now, method, &json::encode(body));
        }
        self.flush_caller(conn);
    }

    /// Takes the calls that have ended.
    pub fn take_ended(&mut self) -> Vec<Ended> {
        let now = self.now();
        self.ended.extract_if(.., |ended| ended.at <= now).collect()
    }

    pub(super) fn end_call(&mut self, call: u64, result: Result<Value, Failure>) {
        let at = self.now() + mutants::delay(&mut self.world.cx, &result);
        let text = result.as_ref().map_or_else(|failure| failure.text.clone(), Value::to_string);
        self.world.cx.trace.bytes(text.as_bytes());
        self.ended.push(Ended { call, at, result });
    }

    fn flush_caller(&mut self, link: LinkId) {
        let Some(Caller { pipe, transport, .. }) = self.callers.get_mut(&link) else { return };
        let output = transport.as_mut().map(|transport| std::mem::take(transport.output()));
        pipe.send(&mut self.world.cx, &output.unwrap_or_default());
    }

    /// Handles an event of a link, if that is a caller's.
    pub(super) fn serve_caller(&mut self, link: LinkId, net: &NetEvent) {
        let Some(caller) = self.callers.get_mut(&link) else { return };
        let bytes = caller.pipe.receive(&mut self.world.cx, net);
        let mut ended = caller.take(self.world.cx.now, &bytes);
        if !caller.pipe.is_open {
            let lost = std::mem::take(&mut caller.calls).into_values();
            ended.extend(lost.map(|call| (call, Err(Failure::new(Class::Broken, "the connection has ended")))));
        }
        self.flush_caller(link);
        ended.into_iter().for_each(|(call, result)| self.end_call(call, result));
    }
}
