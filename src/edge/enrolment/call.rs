//! Calls a server's enrolment methods without a client certificate, and blocks until it has answered.
//!
//! **Invariant:** no request is sent before the peer has proved that it is a server, and no relay, of the region and
//! under the trusted CA, or else that it has the key of the server on this machine.

use std::io::{self, ErrorKind as IoKind, Read, Write};
use std::net::ToSocketAddrs;
use std::sync::Arc;
use std::time::{Duration, Instant};

use rcgen::PublicKeyData;
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{ServerCertVerified, ServerCertVerifier};
use rustls::{CertificateError, ClientConfig, ClientConnection, Error, RootCertStore, StreamOwned};
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};

use crate::base::time::format_rfc3339;
use crate::client::{TimedSocket, connect_to_first};
use crate::conn::tls::ExpiryWaiver;
use crate::edge::tls::members::MembersOnly;
use crate::server::io::{RenewalError, RenewalErrorKind as Kind};
use crate::wire::certificate::{Fingerprint, fingerprint, inspect, key_pair, signing_request, sponsorship};
use crate::wire::class::{ErrorKind, split_status, without_hops};
use crate::wire::crypto::chain_only::signature_methods;
use crate::wire::crypto::provider;
use crate::wire::enrolment::{
    EnrolRequest, EnrolResponse, IssuedCertificate, LeaveRequest, LeaveResponse, RenewRequest, TOO_EARLY,
};
use crate::wire::first_byte::{ENROLMENT, FirstByte};
use crate::wire::methods::{self, RpcMethod, Unary};
use crate::wire::msgpack::{Bytes, Decoder, Msg, owned};
use crate::wire::{pem, rpc};

use super::store::Credentials;

/// Time limits for connecting to one address, for the handshake, and for the reply.
const CONNECT_WAIT: Duration = Duration::from_secs(3);
const HANDSHAKE_WAIT: Duration = Duration::from_secs(5);
const REPLY_WAIT: Duration = Duration::from_secs(15);
/// Time limit for all servers together, if the caller gives none.
const ALL_WAITS: Duration = Duration::from_secs(900);
/// Maximum number of addresses of one name that are tried, and of servers that are asked.
const ADDRESSES_MAX: usize = 16;
const REPLY_BYTES_MAX: usize = 256 * 1024;

/// The CA under which a server must be, or the key that it must have.
#[derive(Debug)]
pub(crate) enum Anchor {
    /// The one whose key has this fingerprint. The server presents its certificate.
    Pinned(Fingerprint),
    /// One of these.
    Certificates(Vec<CertificateDer<'static>>),
    /// No CA: the server has the key with this fingerprint, in a certificate of any issuer and age.
    ServerKey(Fingerprint),
}

impl Anchor {
    /// Returns the anchor that accepts only the server with this enrolment.
    ///
    /// # Errors
    /// Its key is damaged.
    pub(crate) fn of_server(server: &Credentials) -> Result<Anchor, String> {
        Ok(Anchor::ServerKey(fingerprint(&key_pair(&server.key)?.subject_public_key_info())))
    }

    /// Returns the TLS configuration, still without a client certificate, and the name of a region's servers.
    fn client(self, waiver: ExpiryWaiver, region: &str) -> Result<(ClientBuilder, ServerName<'static>), String> {
        let builder =
            ClientConfig::builder_with_provider(provider()).with_protocol_versions(&[&rustls::version::TLS13]);
        let builder = builder.map_err(|error| error.to_string())?.dangerous();
        let name = ServerName::try_from(format!("server.{region}.nomad")).map_err(|_| "the region is malformed")?;
        Ok((builder.with_custom_certificate_verifier(Arc::new(UnderAnchor(self, waiver))), name))
    }
}

type ClientBuilder = rustls::ConfigBuilder<ClientConfig, rustls::client::WantsClientCert>;

/// Returns the TLS configuration with which root calls the server on this machine, with that server's own certificate.
///
/// # Errors
/// The key or the certificate is damaged.
pub(crate) fn as_own_server(server: &Credentials) -> Result<(ClientConfig, ServerName<'static>), String> {
    let (builder, name) = Anchor::of_server(server)?.client(ExpiryWaiver::default(), &server.record.region)?;
    let chain = pem::certificates(server.chain.as_bytes()).map_err(|error| error.cause().to_owned())?;
    let key = pem::private_key(server.key.as_bytes()).map_err(|error| error.cause().to_owned())?;
    Ok((builder.with_client_auth_cert(chain, key).map_err(|error| error.to_string())?, name))
}

#[derive(Debug)]
struct UnderAnchor(Anchor, ExpiryWaiver);

impl ServerCertVerifier for UnderAnchor {
    fn verify_server_cert(
        &self,
        own: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let mut roots = RootCertStore::empty();
        match &self.0 {
            // The handshake's signature proves that the peer has the key in its certificate.
            Anchor::ServerKey(pin) if inspect(own).is_some_and(|(key, _)| key == *pin) => {
                return Ok(ServerCertVerified::assertion());
            }
            Anchor::ServerKey(_) => return Err(Error::General("it lacks the key of this machine's server".into())),
            Anchor::Certificates(all) => roots.add_parsable_certificates(all.iter().cloned()),
            Anchor::Pinned(pin) => roots.add_parsable_certificates(
                chain.iter().filter(|one| inspect(one).is_some_and(|(key, _)| key == *pin)).cloned(),
            ),
        };
        let verifier = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), provider()).build();
        let verifier = verifier.map_err(|_| Error::InvalidCertificate(CertificateError::UnknownIssuer))?;
        let verifier = MembersOnly(verifier);
        self.1.verify(own, now, |at| verifier.verify_server_cert(own, chain, name, ocsp, at))
    }

    signature_methods!();
}

/// A caller of the servers of one cluster.
pub(crate) struct EnrolmentClient {
    config: Arc<ClientConfig>,
    name: ServerName<'static>,
    servers: Vec<String>,
    /// The time limit of one request to all servers together.
    limit: Option<Duration>,
}

/// One server's turn at a request.
#[derive(Clone, Copy)]
struct Turn<'a> {
    address: &'a str,
    /// Time by which the server must have shaken hands, so that a silent one leaves time for the others.
    reached_by: Instant,
    deadline: Instant,
}

impl EnrolmentClient {
    /// Creates a client that asks these servers in turn.
    ///
    /// # Errors
    /// The region is no part of a host name.
    pub(crate) fn new(anchor: Anchor, region: &str, servers: &[String]) -> Result<EnrolmentClient, String> {
        anchor.client(ExpiryWaiver::default(), region).map(|client| EnrolmentClient::of(client, servers))
    }

    fn of((config, name): (ClientBuilder, ServerName<'static>), servers: &[String]) -> EnrolmentClient {
        let servers = servers.iter().take(ADDRESSES_MAX).cloned().collect();
        EnrolmentClient { config: Arc::new(config.with_no_client_auth()), name, servers, limit: None }
    }

    /// Limits the time of each request, for all servers together.
    pub(crate) fn within(self, limit: Duration) -> EnrolmentClient {
        EnrolmentClient { limit: Some(limit), ..self }
    }

    /// Creates a client that trusts the CAs of an enrolment.
    ///
    /// # Errors
    /// Their certificates cannot be read.
    pub(crate) fn trusting(held: &Credentials, servers: &[String]) -> Result<EnrolmentClient, String> {
        EnrolmentClient::waiving(held, servers, ExpiryWaiver::default())
    }

    /// Like [`EnrolmentClient::trusting`], for a server that may have to accept expired certificates.
    pub(super) fn waiving(
        held: &Credentials,
        servers: &[String],
        waiver: ExpiryWaiver,
    ) -> Result<EnrolmentClient, String> {
        let all =
            pem::authorities(held.authorities.as_bytes()).map_err(|error| format!("the CA: {}", error.cause()))?;
        Anchor::Certificates(all).client(waiver, &held.record.region).map(|client| EnrolmentClient::of(client, servers))
    }

    /// Enrols the key of `new` with the credentials in `request`, and gets its first certificate.
    ///
    /// # Errors
    /// No server has done so.
    pub(crate) fn enrol(&self, new: &mut Credentials, request: EnrolRequest) -> Result<(), RenewalError> {
        self.enrol_key(new, request)?;
        self.renew(new, RenewRequest::default()).map(drop)
    }

    /// Like [`EnrolmentClient::enrol`], but gets no certificate.
    ///
    /// # Errors
    /// No server has enrolled the key.
    pub(crate) fn enrol_key(
        &self,
        new: &Credentials,
        mut request: EnrolRequest,
    ) -> Result<EnrolResponse, RenewalError> {
        (request.signing_request, request.name) = (Bytes(signing_request(&new.key)?), new.record.name.clone());
        request.time = crate::edge::sys::clock::wall().unix_seconds();
        request.write.region.clone_from(&new.record.region);
        self.ask_each(|turn| self.call(turn, methods::HoldfastEnrol, &request).map_err(|(error, _)| error))
    }

    /// Gets a new certificate for `held`. Returns whether the leader has issued it.
    ///
    /// # Errors
    /// No server has issued one.
    pub(crate) fn renew(&self, held: &mut Credentials, request: RenewRequest) -> Result<bool, RenewalError> {
        self.fetch(held, request).map(|issued| issued.is_from_leader)
    }

    /// Like [`EnrolmentClient::renew`], and returns the whole reply.
    ///
    /// # Errors
    /// No server has issued a certificate.
    pub(crate) fn fetch(
        &self,
        held: &mut Credentials,
        mut request: RenewRequest,
    ) -> Result<IssuedCertificate, RenewalError> {
        (request.signing_request, request.name) = (Bytes(signing_request(&held.key)?), held.record.name.clone());
        (request.id, request.query.region) = (held.id()?, held.record.region.clone());
        let mut stale = request.clone();
        stale.query.allow_stale = true;
        self.ask_each(|turn| {
            // A server without a leader holds the request, and time must remain to ask for its own answer.
            let for_leader = Turn { deadline: turn.deadline - time_until(turn.deadline) / 4, ..turn };
            let issued: IssuedCertificate = match self.call(for_leader, methods::EnrolmentRenew, &request) {
                // Only the leader can tell for certain that a key is not enrolled.
                Err((_, ErrorKind::NoLeader)) => {
                    let turn = Turn { reached_by: turn.deadline, ..turn };
                    self.call(turn, methods::EnrolmentRenew, &stale).map_err(|(error, _)| RenewalError {
                        kind: error.kind.min(Kind::Failed),
                        text: format!("the cluster has no leader, and {}", error.text),
                    })?
                }
                result => result.map_err(|(error, _)| error)?,
            };
            held.adopt(issued.clone())?;
            Ok(issued)
        })
    }

    /// Takes the next step in ending the enrolment of `held`.
    ///
    /// # Errors
    /// No server has taken it.
    pub(crate) fn leave(&self, held: &Credentials, mut request: LeaveRequest) -> Result<LeaveResponse, RenewalError> {
        request.proof = Bytes(sponsorship(&held.key, methods::EnrolmentLeave::NAME)?);
        request.write.region.clone_from(&held.record.region);
        self.ask_each(|turn| self.call(turn, methods::EnrolmentLeave, &request).map_err(|(error, _)| error))
    }

    /// Asks one server after the other, until one succeeds or refuses for good.
    fn ask_each<T>(&self, mut ask: impl FnMut(Turn<'_>) -> Result<T, RenewalError>) -> Result<T, RenewalError> {
        let (mut kind, mut texts) = (Kind::Unreachable, Vec::new());
        let deadline = Instant::now() + self.limit.unwrap_or(ALL_WAITS);
        for (nth, address) in self.servers.iter().enumerate() {
            let others = u32::try_from(self.servers.len() - nth).unwrap_or(u32::MAX);
            match ask(Turn { address, reached_by: Instant::now() + time_until(deadline) / others, deadline }) {
                Err(error) if error.kind < Kind::TooEarly => {
                    kind = kind.max(error.kind);
                    texts.push(format!("{address}: {}", error.text));
                }
                result => return result,
            }
        }
        Err(RenewalError {
            kind,
            text: if texts.is_empty() { "no other server is known".into() } else { texts.join("; ") },
        })
    }

    /// Makes one call. An error comes with the kind that the server has given it.
    fn call<M: Unary>(
        &self,
        turn: Turn<'_>,
        _: M,
        request: &M::Request,
    ) -> Result<M::Reply, (RenewalError, ErrorKind)> {
        let message = owned(|e| {
            e.raw(&[FirstByte::Rpc.byte()]);
            rpc::encode_request_head(e, 1, M::NAME);
            request.encode(e);
        });
        let mut stream = self.connect(turn).map_err(|error| (transport_error(&error), ErrorKind::Other))?;
        stream.sock.set_fixed_deadline(turn.deadline.min(Instant::now() + REPLY_WAIT));
        let reply = exchange(&mut stream, &message).map_err(|error| {
            // A server that has shaken hands and has not answered by the caller's limit is waiting for a leader.
            let is_held = self.limit.is_some() && matches!(error.kind(), IoKind::TimedOut | IoKind::WouldBlock);
            (transport_error(&error), if is_held { ErrorKind::NoLeader } else { ErrorKind::Other })
        })?;
        let malformed = |_| (RenewalError::from("the reply is malformed".to_owned()), ErrorKind::Other);
        let mut d = Decoder::new(&reply).within_own_size();
        let head = d.raw().and_then(rpc::decode_reply_head).map_err(malformed)?;
        if head.error.is_empty() {
            return Msg::decode(&mut d).map_err(malformed);
        }
        let (status, text) = split_status(without_hops(&head.error)).unwrap_or((500, without_hops(&head.error)));
        let of_server = ErrorKind::of_foreign(&head.error);
        let kind = match of_server {
            ErrorKind::NotEnrolled => Kind::NotEnrolled,
            ErrorKind::MissingKey => Kind::MissingKey,
            ErrorKind::Denied | ErrorKind::UnknownToken | ErrorKind::ExpiredToken => Kind::Refused,
            _ if status == TOO_EARLY => Kind::TooEarly,
            _ if status < 500 => Kind::Refused,
            _ => Kind::Failed,
        };
        Err((RenewalError { kind, text: text.to_owned() }, of_server))
    }

    /// Connects to a server, which must prove that it is one.
    fn connect(&self, turn: Turn<'_>) -> io::Result<StreamOwned<ClientConnection, TimedSocket>> {
        let within = |wait| turn.reached_by.min(Instant::now() + wait);
        let addresses = turn.address.to_socket_addrs()?.take(ADDRESSES_MAX);
        let mut socket = connect_to_first(addresses, || within(CONNECT_WAIT))?;
        socket.set_fixed_deadline(within(HANDSHAKE_WAIT));
        socket.write_all(&[ENROLMENT])?;
        let mut tls = ClientConnection::new(Arc::clone(&self.config), self.name.clone()).map_err(io::Error::other)?;
        while tls.is_handshaking() {
            tls.complete_io(&mut socket)?;
        }
        Ok(StreamOwned::new(tls, socket))
    }
}

fn time_until(deadline: Instant) -> Duration {
    deadline.saturating_duration_since(Instant::now())
}

/// Sends a message, and returns the two values of the reply.
fn exchange(stream: &mut (impl Read + Write), message: &[u8]) -> io::Result<Vec<u8>> {
    stream.write_all(message).and_then(|()| stream.flush())?;
    let (mut reply, mut piece) = (Vec::new(), [0; 16 * 1024]);
    while reply.len() < REPLY_BYTES_MAX {
        match stream.read(&mut piece)? {
            0 => return Err(IoKind::UnexpectedEof.into()),
            count => reply.extend(&piece[..count]),
        }
        let mut d = Decoder::new(&reply);
        if d.raw().is_ok() && d.raw().is_ok() {
            break;
        }
    }
    Ok(reply)
}

fn transport_error(error: &io::Error) -> RenewalError {
    let date = |time: &UnixTime| format_rfc3339(i64::try_from(time.as_secs()).unwrap_or(0), 0);
    let clock = |time, what, limit| {
        format!("this machine's clock says {}, and the server's certificate {what} {}", date(time), date(limit))
    };
    let (kind, text) = match error.get_ref().and_then(|inner| inner.downcast_ref::<Error>()) {
        Some(Error::InvalidCertificate(CertificateError::ExpiredContext { time, not_after })) => {
            (Kind::Expired, clock(time, "has expired at", not_after))
        }
        Some(Error::InvalidCertificate(CertificateError::NotValidYetContext { time, not_before })) => {
            (Kind::Clock, clock(time, "is valid from", not_before))
        }
        Some(fault @ (Error::InvalidCertificate(_) | Error::General(_))) => {
            (Kind::Untrusted, format!("the peer is not a server of this cluster ({fault})"))
        }
        _ if matches!(error.kind(), IoKind::UnexpectedEof | IoKind::ConnectionReset | IoKind::InvalidData) => {
            (Kind::Unreachable, "the peer has closed the connection, or does not offer enrolment".to_owned())
        }
        _ if error.kind() == IoKind::WouldBlock => (Kind::Unreachable, IoKind::TimedOut.to_string()),
        _ => (Kind::Unreachable, error.to_string()),
    };
    RenewalError { kind, text }
}
