//! One probe, from its host name through its redirects to its result, under one deadline.

use std::collections::VecDeque;
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use mio::net::TcpStream;
use mio::{Interest, Registry, Token};
use rustls::ClientConfig;

use super::exchange::Exchange;
use super::verdict::Verdict;
use crate::base::host::Host;
use crate::base::service::Probe;
use crate::base::time::format_duration;
use crate::edge::net::socket::connected_peer;
use crate::edge::workers::resolver::Resolver;

/// Maximum number of a name's addresses that are tried.
const ADDRESSES_MAX: usize = 8;
/// Lateness beyond which this process counts as having stalled, and the most time that a probe then gets anew.
const STALL_MIN: Duration = Duration::from_millis(250);
const EXTENSION_MAX: Duration = Duration::from_secs(5);

enum Stage {
    /// Is about to find the addresses of this host and port.
    Starting(Host, u16),
    /// Waits for the addresses of a name.
    Resolving,
    /// Is about to try the next address.
    Dialing,
    /// Tries an address until this time.
    Connecting(TcpStream, Instant),
    Connected(TcpStream),
}

/// A probe that is under way.
pub(super) struct Attempt {
    pub(super) ticket: u64,
    timeout: Duration,
    deadline: Instant,
    /// The addresses that have not been tried.
    addresses: VecDeque<SocketAddr>,
    /// The reason why the last address failed.
    failure: String,
    stage: Stage,
    /// `None` for a TCP probe.
    exchange: Option<Box<Exchange>>,
    pub(super) is_reported: bool,
    is_extended: bool,
}

impl Attempt {
    /// Prepares a probe whose timeout begins now.
    pub(super) fn new(
        ticket: u64,
        probe: &Probe,
        timeout: Duration,
        tls: Option<Arc<ClientConfig>>,
    ) -> Result<Attempt, String> {
        let (exchange, (host, port)) = match probe {
            Probe::Tcp(address) => (None, host_and_port(address)?),
            Probe::Tls(address, options) => {
                let peer = host_and_port(address)?;
                (Some(Exchange::handshake(options.server_name.as_ref().unwrap_or(&peer.0), tls)), peer)
            }
            Probe::Command(_) => return Err("a command is not a request".to_owned()),
            Probe::Grpc(target, options) => {
                let (address, service) = target.split_once('/').unwrap_or((target, ""));
                let peer = host_and_port(address)?;
                (Some(Exchange::grpc(&peer, service, options.as_deref(), tls)?), peer)
            }
            Probe::Http(url, options) => Exchange::http(url, options, tls).map(|(it, to)| (Some(it), to))?,
        };
        Ok(Attempt {
            ticket,
            timeout,
            deadline: Instant::now() + timeout,
            addresses: VecDeque::new(),
            failure: String::new(),
            stage: Stage::Starting(host, port),
            exchange: exchange.map(Box::new),
            is_reported: false,
            is_extended: false,
        })
    }

    /// Passes in the addresses of the host name.
    pub(super) fn set_addresses(&mut self, found: &[SocketAddr]) {
        self.addresses = found.iter().take(ADDRESSES_MAX).copied().collect();
        (self.failure, self.stage) = ("cannot resolve the host name".to_owned(), Stage::Dialing);
    }

    /// Returns the time at which [`Attempt::advance`] must be called even without an event.
    pub(super) fn wake_at(&self) -> Instant {
        if let Stage::Connecting(_, until) = &self.stage { *until } else { self.deadline }
    }

    /// Does all that is possible without blocking. Returns the result once, as soon as it is known, and whether the
    /// probe is over.
    pub(super) fn advance(
        &mut self,
        registry: &Registry,
        resolver: &Resolver,
        token: Token,
    ) -> (Option<Verdict>, bool) {
        // The socket is looked at after the clock, so that a pause of this process does not fail a healthy service.
        let now = Instant::now();
        if now > self.deadline + STALL_MIN && !self.is_extended {
            // The request may not even have been sent.
            (self.deadline, self.is_extended) = (now + self.timeout.min(EXTENSION_MAX), true);
        }
        let end = self.step(registry, resolver, token, now);
        let end = end.or_else(|| (now >= self.deadline).then(|| Err(self.late())));
        let is_over = end.is_some();
        if self.is_reported {
            return (None, is_over);
        }
        let answered = self.exchange.as_ref().and_then(|exchange| exchange.verdict(is_over));
        let verdict = answered.or(end.map(|end| end.map_or_else(Verdict::Failed, |()| Verdict::Passed)));
        self.is_reported = verdict.is_some();
        (verdict, is_over)
    }

    fn late(&self) -> String {
        let what = if matches!(self.stage, Stage::Resolving) { "host name not resolved" } else { "no answer" };
        format!("{what} within {}", format_duration(self.timeout))
    }

    /// Goes through the stages. Returns `None` if the probe must wait.
    fn step(
        &mut self,
        registry: &Registry,
        resolver: &Resolver,
        token: Token,
        now: Instant,
    ) -> Option<Result<(), String>> {
        loop {
            match &mut self.stage {
                Stage::Starting(Host::Address(ip), port) => {
                    let address = SocketAddr::new(*ip, *port);
                    self.set_addresses(&[address]);
                }
                Stage::Starting(Host::Name(name), port) => {
                    let started = resolver.resolve(token.0 as u64, name, *port, self.timeout);
                    self.stage = Stage::Resolving;
                    return started.err().map(Err);
                }
                Stage::Resolving => return None,
                Stage::Dialing => {
                    let Some(address) = self.addresses.pop_front() else { return Some(Err(self.failure.clone())) };
                    // Each address gets an equal share of the remaining time.
                    let shares = u32::try_from(self.addresses.len() + 1).unwrap_or(u32::MAX);
                    let until = now + self.deadline.saturating_duration_since(now) / shares;
                    match connect(address, registry, token) {
                        Ok(socket) => self.stage = Stage::Connecting(socket, until),
                        Err(error) => self.failure = reason(&error),
                    }
                }
                Stage::Connecting(socket, until) => match connected_peer(socket) {
                    Ok(None) if now < *until => return None,
                    Ok(None) => (self.failure, self.stage) = (self.late(), Stage::Dialing),
                    // The service has accepted the connection and closed it at once.
                    Err(error) if error.kind() == ErrorKind::ConnectionReset && self.exchange.is_none() => {
                        return Some(Ok(()));
                    }
                    Err(error) => (self.failure, self.stage) = (reason(&error), Stage::Dialing),
                    Ok(Some(_)) => {
                        if let Stage::Connecting(socket, _) = std::mem::replace(&mut self.stage, Stage::Dialing) {
                            self.stage = Stage::Connected(socket);
                        }
                    }
                },
                Stage::Connected(socket) => {
                    let Some(exchange) = &mut self.exchange else { return Some(Ok(())) };
                    let error = exchange.run(socket);
                    if error.kind() == ErrorKind::WouldBlock {
                        return None;
                    }
                    let Some((host, port)) = exchange.follow_redirect() else { return Some(Err(reason(&error))) };
                    self.stage = Stage::Starting(host, port);
                }
            }
        }
    }
}

fn host_and_port(address: &str) -> Result<(Host, u16), &'static str> {
    Host::parse_with_port(address).and_then(|(host, port)| Some((host, port?))).ok_or("the address is not HOST:PORT")
}

fn connect(address: SocketAddr, registry: &Registry, token: Token) -> io::Result<TcpStream> {
    let mut socket = TcpStream::connect(address)?;
    socket.set_nodelay(true)?;
    registry.register(&mut socket, token, Interest::READABLE | Interest::WRITABLE)?;
    Ok(socket)
}

/// Returns a short reason that stays the same as long as the fault does, because each new reason is written to the log.
pub(super) fn reason(error: &io::Error) -> String {
    match error.kind() {
        ErrorKind::ConnectionRefused => "connection refused".to_owned(),
        // Timing decides which of these a closed connection causes.
        ErrorKind::ConnectionReset | ErrorKind::BrokenPipe | ErrorKind::UnexpectedEof => {
            "connection closed without an answer".to_owned()
        }
        ErrorKind::HostUnreachable => "no route to host".to_owned(),
        ErrorKind::NetworkUnreachable => "network unreachable".to_owned(),
        _ => error.to_string(),
    }
}
