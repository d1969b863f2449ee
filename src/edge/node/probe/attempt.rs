//! One probe, from its host name to its result, under one deadline.

use std::collections::VecDeque;
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use mio::net::TcpStream;
use mio::{Interest, Registry, Token};
use rustls::ClientConfig;

use super::http::Exchange;
use crate::base::host::Host;
use crate::base::service::{HttpOptions, Probe};
use crate::base::time::format_duration;
use crate::config::node::url::CheckUrl;
use crate::edge::net::socket::connected_peer;

/// Maximum number of a name's addresses that are tried.
const ADDRESSES_MAX: usize = 8;
/// Lateness beyond which this process counts as having stalled, and the most time that a probe then gets anew.
const STALL_MIN: Duration = Duration::from_millis(250);
const EXTENSION_MAX: Duration = Duration::from_secs(5);

enum Stage {
    /// Waits for the addresses of this name.
    Resolving(String),
    /// Is about to try the next address.
    Dialing,
    /// Tries an address until this time.
    Connecting(TcpStream, Instant),
    Connected(TcpStream),
}

/// A probe that is under way.
pub(super) struct Attempt {
    pub(super) ticket: u64,
    pub(super) timeout: Duration,
    deadline: Instant,
    pub(super) port: u16,
    /// The addresses that have not been tried.
    addresses: VecDeque<SocketAddr>,
    /// The reason why the last address failed.
    failure: String,
    stage: Stage,
    /// `None` for a TCP probe.
    exchange: Option<Box<Exchange>>,
    is_reported: bool,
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
        let http = |url: &str, options: &HttpOptions| {
            let url = CheckUrl::parse(url)?;
            let exchange = Box::new(Exchange::new(&url, options, tls));
            Ok::<_, &'static str>((url.host, url.port, Some(exchange)))
        };
        let (host, port, exchange) = match probe {
            Probe::Tcp(address) => match Host::parse_with_port(address) {
                Some((host, Some(port))) => (host, port, None),
                _ => return Err("the address is not HOST:PORT".to_owned()),
            },
            Probe::Grpc(..) => return Err("gRPC is not served".to_owned()),
            Probe::Http(url) => http(url, &HttpOptions::default())?,
            Probe::HttpWith(url, options) => http(url, options)?,
        };
        let (stage, addresses) = match host {
            Host::Name(name) => (Stage::Resolving(name), VecDeque::new()),
            Host::Address(ip) => (Stage::Dialing, VecDeque::from([SocketAddr::new(ip, port)])),
        };
        Ok(Attempt {
            ticket,
            timeout,
            deadline: Instant::now() + timeout,
            port,
            addresses,
            failure: "cannot resolve the host name".to_owned(),
            stage,
            exchange,
            is_reported: false,
            is_extended: false,
        })
    }

    /// Returns the host name for which the probe waits, if any.
    pub(super) fn unresolved_name(&self) -> Option<&str> {
        if let Stage::Resolving(name) = &self.stage { Some(name) } else { None }
    }

    /// Passes in the addresses of the host name.
    pub(super) fn set_addresses(&mut self, found: &[SocketAddr]) {
        self.addresses = found.iter().take(ADDRESSES_MAX).copied().collect();
        self.stage = Stage::Dialing;
    }

    /// Returns the time at which [`Attempt::advance`] must be called even without an event.
    pub(super) fn wake_at(&self) -> Instant {
        if let Stage::Connecting(_, until) = &self.stage { *until } else { self.deadline }
    }

    /// Does all that is possible without blocking. Returns the result once, as soon as it is known, and whether the
    /// probe is over.
    pub(super) fn advance(&mut self, registry: &Registry, token: Token) -> (Option<Result<(), String>>, bool) {
        // The socket is looked at after the clock, so that a pause of this process does not fail a healthy service.
        let now = Instant::now();
        if now > self.deadline + STALL_MIN && !self.is_extended {
            // The request may not even have been sent.
            (self.deadline, self.is_extended) = (now + self.timeout.min(EXTENSION_MAX), true);
        }
        let end = self.step(registry, token, now).or_else(|| (now >= self.deadline).then(|| Err(self.late())));
        let is_over = end.is_some();
        let status = self.exchange.as_ref().and_then(|exchange| exchange.result(is_over));
        let result = status.or(end).filter(|_| !self.is_reported);
        self.is_reported |= result.is_some();
        (result, is_over)
    }

    fn late(&self) -> String {
        let what = if self.unresolved_name().is_some() { "host name not resolved" } else { "no answer" };
        format!("{what} within {}", format_duration(self.timeout))
    }

    /// Goes through the stages. Returns `None` if the probe must wait.
    fn step(&mut self, registry: &Registry, token: Token, now: Instant) -> Option<Result<(), String>> {
        loop {
            match &mut self.stage {
                Stage::Resolving(_) => return None,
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
                    return (error.kind() != ErrorKind::WouldBlock).then(|| Err(reason(&error)));
                }
            }
        }
    }
}

fn connect(address: SocketAddr, registry: &Registry, token: Token) -> io::Result<TcpStream> {
    let mut socket = TcpStream::connect(address)?;
    socket.set_nodelay(true)?;
    registry.register(&mut socket, token, Interest::READABLE | Interest::WRITABLE)?;
    Ok(socket)
}

/// Returns a short reason that stays the same as long as the fault does, because each new reason is written to the log.
fn reason(error: &io::Error) -> String {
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
