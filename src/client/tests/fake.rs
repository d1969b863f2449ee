//! A fake server for tests. It answers plain and yamux calls as a closure directs, with one thread per connection.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};

use crate::base::id::StreamId;
use crate::base::time::Instant;
use crate::mux::session::{Event, Limits, MuxSession, Side};
use crate::wire::crypto;
use crate::wire::msgpack::{Encoder, Msg, Scan, Scanner};
use crate::wire::rpc;
use crate::wire::yamux::GoAway;

/// The fake server's reaction to a call.
pub(crate) enum FakeAction {
    /// Answers with this body.
    Reply(Vec<u8>),
    /// Answers with this error and goes on.
    Refuse(&'static str),
    /// Answers with this error, then hangs up, as Go servers do for an unknown method.
    RefuseAndClose(&'static str),
    /// Answers, then hangs up.
    ReplyAndClose(Vec<u8>),
    /// Hangs up without an answer.
    Close,
    /// Never answers, and keeps the connection open.
    Silence,
    /// Answers with these bytes, whatever they are.
    Bytes(Vec<u8>),
    /// Answers with a body, or not at all, and then does this.
    Then(Option<Vec<u8>>, ConnAction),
}

/// An action of the server on a connection or on one of its streams.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ConnAction {
    /// Shuts down the write side, without a TLS `close_notify`.
    Fin,
    /// Sends a TLS `close_notify`, then acts as [`ConnAction::Fin`].
    Notify,
    /// Sends an unencrypted TLS alert.
    Alert,
    /// Resets the connection.
    Rst,
    /// Resets the stream.
    StreamRst,
    /// Ends the stream.
    StreamFin,
    /// Sends a yamux go-away and keeps the connection open.
    GoAway,
    /// Sends a yamux go-away and shuts down the write side.
    GoAwayFin,
    /// Pings.
    Ping,
    /// Sends one stray byte on the stream.
    Stray,
}

/// A connection as the server sees it.
pub(crate) enum Wire {
    Plain(TcpStream),
    Tls(Box<rustls::StreamOwned<rustls::ServerConnection, TcpStream>>),
}

impl Wire {
    fn socket(&mut self) -> &mut TcpStream {
        match self {
            Wire::Plain(socket) => socket,
            Wire::Tls(tls) => &mut tls.sock,
        }
    }

    /// Ends the connection. Returns false, and does nothing, if `how` does not end connections.
    fn end(&mut self, how: ConnAction) -> io::Result<bool> {
        match (how, &mut *self) {
            (ConnAction::Notify, Wire::Tls(tls)) => {
                tls.conn.send_close_notify();
                tls.flush()?;
            }
            (ConnAction::Alert, _) => self.socket().write_all(&[21, 3, 3, 0, 2, 2, 80])?,
            (ConnAction::Rst, _) => socket2::SockRef::from(&*self.socket()).set_linger(Some(Duration::ZERO))?,
            (ConnAction::Fin | ConnAction::Notify | ConnAction::GoAwayFin, _) => {}
            _ => return Ok(false),
        }
        if how != ConnAction::Rst {
            self.socket().shutdown(std::net::Shutdown::Write)?;
        }
        Ok(true)
    }
}

impl Read for Wire {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        match self {
            Wire::Plain(socket) => socket.read(into),
            Wire::Tls(tls) => tls.read(into),
        }
    }
}

impl Write for Wire {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            Wire::Plain(socket) => socket.write(bytes),
            Wire::Tls(tls) => tls.write(bytes),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        match self {
            Wire::Plain(socket) => socket.flush(),
            Wire::Tls(tls) => tls.flush(),
        }
    }
}

/// A reply with this value.
pub(crate) fn reply(value: &impl Msg) -> FakeAction {
    FakeAction::Reply(value.to_bytes())
}

/// Starts a server on a free port; every connection has a thread. Returns its address.
pub(crate) fn serve(
    tls: Option<Arc<rustls::ServerConfig>>,
    act: impl Fn(&str, &[u8]) -> FakeAction + Send + Sync + 'static,
) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let act = Arc::new(act);
    thread::spawn(move || {
        for stream in listener.incoming() {
            let Ok(stream) = stream else { return };
            let (tls, act) = (tls.clone(), Arc::clone(&act));
            thread::spawn(move || {
                // A client that goes away in the middle is part of the tests.
                let _ = greet(stream, tls, &*act);
            });
        }
    });
    address
}

fn greet(
    mut stream: TcpStream,
    tls: Option<Arc<rustls::ServerConfig>>,
    act: &dyn Fn(&str, &[u8]) -> FakeAction,
) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let mut first = [0];
    let mut wire = match tls {
        None => Wire::Plain(stream),
        Some(tls) => {
            stream.read_exact(&mut first)?;
            assert_eq!(first, [0x04]);
            let session = rustls::ServerConnection::new(tls).unwrap();
            Wire::Tls(Box::new(rustls::StreamOwned::new(session, stream)))
        }
    };
    wire.read_exact(&mut first)?;
    match first {
        [0x01] => serve_rpc(wire, act),
        [0x06] => Mux::new(wire).serve(act),
        other => panic!("first byte {other:?}"),
    }
}

/// Returns the bytes to send for `act`, the action that follows them, and whether the server then stays silent.
fn answer(act: FakeAction, seq: u64, method: &str) -> (Vec<u8>, Option<ConnAction>, bool) {
    let encode = |error: &str, body: &[u8]| {
        let mut e = Encoder::new();
        rpc::encode_reply_head(&mut e, error, seq, method);
        e.raw(body);
        e.out
    };
    match act {
        FakeAction::Reply(body) => (encode("", &body), None, false),
        FakeAction::ReplyAndClose(body) => (encode("", &body), Some(ConnAction::Fin), false),
        FakeAction::Refuse(error) => (encode(error, &[0x80]), None, false),
        FakeAction::RefuseAndClose(error) => (encode(error, &[0x80]), Some(ConnAction::Fin), false),
        FakeAction::Close => (Vec::new(), Some(ConnAction::Fin), false),
        FakeAction::Silence => (Vec::new(), None, true),
        FakeAction::Bytes(bytes) => (bytes, None, false),
        FakeAction::Then(body, ending) => (body.map(|body| encode("", &body)).unwrap_or_default(), Some(ending), false),
    }
}

fn serve_rpc(mut stream: Wire, act: &dyn Fn(&str, &[u8]) -> FakeAction) -> io::Result<()> {
    loop {
        let head = rpc::decode_request_head(&value(&mut stream)?).unwrap();
        let body = value(&mut stream)?;
        let (bytes, ending, is_silent) = answer(act(&head.service_method, &body), head.seq, &head.service_method);
        if is_silent {
            let _ = stream.read(&mut [0]);
            return Ok(());
        }
        stream.write_all(&bytes)?;
        stream.flush()?;
        match ending {
            Some(ConnAction::Stray) => stream.write_all(&[0x80]).and_then(|()| stream.flush())?,
            Some(ending) if stream.end(ending)? => return Ok(()),
            _ => {}
        }
    }
}

/// The server's side of a yamux session.
struct Mux {
    wire: Wire,
    session: MuxSession,
    /// Bytes received on each stream, including the protocol byte.
    incoming: BTreeMap<StreamId, Vec<u8>>,
    /// Bytes that wait for credit in the client's receive windows.
    outgoing: BTreeMap<StreamId, Vec<u8>>,
}

impl Mux {
    fn new(wire: Wire) -> Mux {
        let session = MuxSession::new(Side::Server, Limits::default(), Instant::ZERO);
        Mux { wire, session, incoming: BTreeMap::new(), outgoing: BTreeMap::new() }
    }

    fn serve(mut self, act: &dyn Fn(&str, &[u8]) -> FakeAction) -> io::Result<()> {
        let mut buffer = vec![0; 64 * 1024];
        loop {
            let count = self.wire.read(&mut buffer)?;
            if count == 0 {
                return Ok(());
            }
            self.session.handle_bytes(Instant::ZERO, &buffer[..count]);
            while let Some(event) = self.session.poll_event() {
                match event {
                    Event::Opened(stream) => {
                        self.session.accept(stream);
                        self.incoming.insert(stream, Vec::new());
                    }
                    Event::Data(stream, range) => {
                        self.session.consume(stream, range.len());
                        self.incoming.entry(stream).or_default().extend_from_slice(&buffer[range]);
                    }
                    Event::Writable(stream) => self.send(stream, &[]),
                    Event::Reset(stream) | Event::Closed(stream) => drop(self.incoming.remove(&stream)),
                    _ => {}
                }
            }
            self.flush()?;
            let streams: Vec<StreamId> = self.incoming.keys().copied().collect();
            for stream in streams {
                if self.serve_stream(stream, act)? {
                    return Ok(());
                }
            }
        }
    }

    /// Answers all complete requests on `stream`. Returns true if the connection has ended.
    fn serve_stream(&mut self, stream: StreamId, act: &dyn Fn(&str, &[u8]) -> FakeAction) -> io::Result<bool> {
        while let Some(bytes) = self.incoming.get(&stream) {
            let Some((0x01, rest)) = bytes.split_first() else { return Ok(false) };
            let Some((head, rest)) = split(rest) else { return Ok(false) };
            let Some((body, rest)) = split(rest) else { return Ok(false) };
            let (head, body) = (rpc::decode_request_head(head).unwrap(), body.to_vec());
            let rest = [&[0x01], rest].concat();
            self.incoming.insert(stream, rest);
            let (bytes, ending, _) = answer(act(&head.service_method, &body), head.seq, &head.service_method);
            self.send(stream, &bytes);
            match ending {
                Some(ConnAction::StreamRst) => self.session.reset(stream),
                Some(ConnAction::StreamFin) => self.session.finish(Instant::ZERO, stream),
                Some(ConnAction::GoAway | ConnAction::GoAwayFin) => self.session.go_away(GoAway::Normal),
                Some(ConnAction::Ping) => self.session.probe(),
                Some(ConnAction::Stray) => drop(self.session.send(stream, &[0x80])),
                _ => {}
            }
            self.flush()?;
            if let Some(ending) = ending
                && self.wire.end(ending)?
            {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn send(&mut self, stream: StreamId, bytes: &[u8]) {
        let waiting = self.outgoing.entry(stream).or_default();
        waiting.extend_from_slice(bytes);
        let taken = self.session.send(stream, waiting).unwrap_or(waiting.len());
        waiting.drain(..taken);
    }

    fn flush(&mut self) -> io::Result<()> {
        let mut out = Vec::new();
        self.session.take_output(&mut out);
        self.wire.write_all(&out)?;
        self.wire.flush()
    }
}

/// Splits off the first msgpack value, if it is complete.
fn split(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    match Scanner::default().scan(bytes, usize::MAX - 1).unwrap() {
        Scan::Complete(len) => Some(bytes.split_at(len)),
        Scan::Partial => None,
    }
}

/// One msgpack value, read byte by byte.
fn value(stream: &mut impl Read) -> io::Result<Vec<u8>> {
    let (mut bytes, mut scanner) = (Vec::new(), Scanner::default());
    loop {
        let mut byte = [0];
        stream.read_exact(&mut byte)?;
        bytes.push(byte[0]);
        if let Scan::Complete(_) = scanner.scan(&bytes, usize::MAX - 1).unwrap() {
            return Ok(bytes);
        }
    }
}

/// Writes a CA to `ca.pem` in `folder`, and for each name a certificate `<name>.pem` and its key `<name>-key.pem`.
pub(crate) fn certificates(folder: &Path, names: &[&str]) {
    let ca_key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    let mut ca = CertificateParams::new(Vec::<String>::new()).unwrap();
    ca.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let ca_certificate = ca.self_signed(&ca_key).unwrap();
    fs::write(folder.join("ca.pem"), ca_certificate.pem()).unwrap();
    let issuer = Issuer::new(ca, ca_key);
    for name in names {
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let certificate = CertificateParams::new(vec![(*name).to_owned()]).unwrap().signed_by(&key, &issuer).unwrap();
        fs::write(folder.join(format!("{name}.pem")), certificate.pem()).unwrap();
        fs::write(folder.join(format!("{name}-key.pem")), key.serialize_pem()).unwrap();
    }
}

/// A server's side of TLS that demands a certificate of the same CA.
pub(crate) fn server_tls(folder: &Path, name: &str) -> Arc<rustls::ServerConfig> {
    let load = |file: String| CertificateDer::from_pem_file(folder.join(file)).unwrap();
    let mut roots = rustls::RootCertStore::empty();
    roots.add(load("ca.pem".to_owned())).unwrap();
    let provider = crypto::provider();
    let verifier =
        rustls::server::WebPkiClientVerifier::builder_with_provider(Arc::new(roots), Arc::clone(&provider)).build();
    let key = PrivateKeyDer::from_pem_file(folder.join(format!("{name}-key.pem"))).unwrap();
    let config = rustls::ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_client_cert_verifier(verifier.unwrap())
        .with_single_cert(vec![load(format!("{name}.pem"))], key)
        .unwrap();
    Arc::new(config)
}
