//! Opens outgoing connections for the server: resolves the name and tries its addresses in order, within a deadline
//! (R8.19, R1.76). An established connection is then handled like an accepted one.
//!
//! Never blocks: connecting goes through the poll, and names go to the resolver's threads. Error texts match Go's
//! `net.OpError`, which appears in Nomad's logs and replies.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use mio::net::TcpStream;
use socket2::SockRef;

use crate::base::id::ConnId;
use crate::base::time::{Clock, Instant};
use crate::server::io::Input;
use crate::server::machine::Machine;

use super::{EventLoop, Timer};
use crate::edge::kubernetes::pods::{self, RecentLists};
use crate::edge::net::listener;
use crate::edge::net::socket::connected_peer;
use crate::edge::workers::inbox::InboxMessage;
use crate::edge::workers::resolver::{Resolver, system_lookup};

/// Maximum number of dials in progress; further ones fail at once. A region's seven servers and those of a few other
/// regions need far fewer.
const UNDER_WAY_MAX: usize = 256;
/// Minimum time for each address when the timeout is divided among several (Go's `partialDeadline`).
const ADDRESS_TIME_MIN: Duration = Duration::from_secs(2);

/// A dial under way.
#[derive(Debug)]
struct Dial {
    host: String,
    deadline: Instant,
    /// Addresses not tried yet.
    rest: VecDeque<SocketAddr>,
    /// The connection attempt in progress, and its address.
    trying: Option<(ConnId, SocketAddr)>,
    /// Expiry time of the dial's only timer.
    timer: Instant,
    /// The first error, which is the one that Go reports.
    first_error: Option<String>,
}

/// Dials under way, by ticket.
#[derive(Debug, Default)]
pub(in crate::edge) struct Dials {
    by_ticket: BTreeMap<u64, Dial>,
    /// The resolver, started when the first host name is dialled.
    resolver: Option<Resolver>,
    pod_lists: RecentLists,
}

/// The parsed form of an address to dial.
#[derive(Debug, PartialEq, Eq)]
enum Target {
    Address(SocketAddr),
    Name(String, u16),
    Invalid(&'static str),
}

fn target_of(address: &str) -> Target {
    let Some((host, port)) = address.rsplit_once(':') else { return Target::Invalid("missing port in address") };
    let Ok(port) = port.parse::<u16>() else { return Target::Invalid("invalid port") };
    let host = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host);
    match host.parse::<IpAddr>() {
        Ok(ip) => Target::Address(SocketAddr::new(ip, port)),
        Err(_) if host.is_empty() => Target::Invalid("missing host in address"),
        Err(_) => Target::Name(host.to_owned(), port),
    }
}

/// Formats an OS error as Go does, for example `connection refused`.
fn go_error_text(error: &io::Error) -> String {
    let text = error.to_string();
    let text = text.split(" (os error").next().unwrap_or(&text);
    let mut letters = text.chars();
    letters.next().map(|first| first.to_lowercase().chain(letters).collect()).unwrap_or_default()
}

/// Returns the time allowed for the next of `addresses` remaining addresses.
fn part_of(left: Duration, addresses: usize) -> Duration {
    let share = left / u32::try_from(addresses.max(1)).unwrap_or(u32::MAX);
    share.max(ADDRESS_TIME_MIN).min(left)
}

impl<M: Machine> EventLoop<M> {
    /// Begins a dial.
    pub(in crate::edge) fn dial(&mut self, ticket: u64, address: &str, timeout: Duration) {
        let now = self.clock.now();
        let deadline = now + timeout;
        let place = target_of(address);
        if self.dials.by_ticket.len() >= UNDER_WAY_MAX {
            return self.refuse_dial(ticket, format!("dial tcp {address}: too many connections are being dialled"));
        }
        let mut dial = Dial {
            host: address.to_owned(),
            deadline,
            rest: VecDeque::new(),
            trying: None,
            timer: deadline,
            first_error: None,
        };
        match place {
            Target::Address(address) => dial.rest.push_back(address),
            Target::Name(host, port) => {
                if let Err(why) = self.resolve(ticket, &host, port, timeout) {
                    return self.refuse_dial(ticket, format!("dial tcp: lookup {host}: {why}"));
                }
                dial.host = host;
            }
            Target::Invalid(why) => return self.refuse_dial(ticket, format!("dial tcp: address {address}: {why}")),
        }
        self.timers.set(deadline, Timer::Dial(ticket));
        let is_address = !dial.rest.is_empty();
        self.dials.by_ticket.insert(ticket, dial);
        if is_address {
            self.try_next_address(ticket);
        }
    }

    fn resolve(&mut self, ticket: u64, host: &str, port: u16, timeout: Duration) -> Result<(), String> {
        let resolver = self.dials.resolver.get_or_insert_with(|| {
            let inbox = self.services.inbox.clone();
            Resolver::new(system_lookup, move |ticket, result| {
                inbox.tell(InboxMessage::Resolved { ticket, result });
            })
        });
        let mut queries = self.services.reloader.iter().flat_map(|reloader| &reloader.config().pod_queries);
        let Some(query) = queries.find(|query| query.host() == host).cloned() else {
            return resolver.resolve(ticket, host, port, timeout);
        };
        let lists = self.dials.pod_lists.clone();
        resolver.resolve_by((move |_: &str| lists.addresses(&query), pods::STACK_BYTES), ticket, host, port, timeout)
    }

    /// Reports a failed dial. Like every reply, it is queued instead of being fed in during the output that caused it.
    fn refuse_dial(&mut self, ticket: u64, error: String) {
        self.follow_ups.push_back(Input::DialFailed { ticket, error });
    }

    /// Handles the resolver's reply, which may be for a dial that has already ended.
    pub(in crate::edge) fn resolved(&mut self, ticket: u64, result: Result<Vec<SocketAddr>, String>) {
        let Some(dial) = self.dials.by_ticket.get_mut(&ticket) else { return };
        match result {
            Ok(addresses) => {
                dial.rest = addresses.iter().copied().collect();
                if addresses.len() > 1 {
                    self.follow_ups.push_back(Input::Resolved { ticket, addresses });
                }
                self.try_next_address(ticket);
            }
            Err(why) => {
                let error = format!("dial tcp: lookup {}: {why}", dial.host);
                self.end_dial(ticket);
                self.refuse_dial(ticket, error);
            }
        }
    }

    /// Tries addresses until a connection attempt is in progress or none is left.
    fn try_next_address(&mut self, ticket: u64) {
        loop {
            let now = self.clock.now();
            let Some(dial) = self.dials.by_ticket.get_mut(&ticket) else { return };
            let Some(address) = dial.rest.pop_front() else {
                let error = dial.first_error.take().unwrap_or_else(|| format!("dial tcp {}: i/o timeout", dial.host));
                self.end_dial(ticket);
                return self.refuse_dial(ticket, error);
            };
            let (deadline, addresses, before) = (dial.deadline, dial.rest.len() + 1, dial.timer);
            match self.connect(ticket, address) {
                Ok(conn) => {
                    let until = now + part_of(deadline.since(now), addresses);
                    let Some(dial) = self.dials.by_ticket.get_mut(&ticket) else { return };
                    (dial.trying, dial.timer) = (Some((conn, address)), until);
                    self.timers.cancel(before, Timer::Dial(ticket));
                    self.timers.set(until, Timer::Dial(ticket));
                    return;
                }
                Err(error) => self.note_dial_error(ticket, address, &format!("connect: {}", go_error_text(&error))),
            }
        }
    }

    fn note_dial_error(&mut self, ticket: u64, address: SocketAddr, what: &str) {
        if let Some(dial) = self.dials.by_ticket.get_mut(&ticket) {
            dial.first_error.get_or_insert_with(|| format!("dial tcp {address}: {what}"));
        }
    }

    fn connect(&mut self, ticket: u64, address: SocketAddr) -> io::Result<ConnId> {
        if !self.make_room_for_socket() {
            return Err(rustix::io::Errno::MFILE.into());
        }
        let stream = TcpStream::connect(address)?;
        listener::set_options(&SockRef::from(&stream))?;
        let conn = self.connections.insert_dialling(stream, ticket);
        if let Err(error) = self.connections.register(conn, self.poll.registry()) {
            self.connections.remove(conn);
            return Err(error);
        }
        Ok(conn)
    }

    /// Checks the connecting sockets that had an event.
    pub(super) fn poll_dials(&mut self) {
        for conn in self.connections.take_dialling() {
            let Some(socket) = self.connections.get_mut(conn) else { continue };
            let Some(ticket) = socket.dialling else { continue };
            match connected_peer(&socket.stream) {
                Ok(Some(peer)) => {
                    socket.dialling = None;
                    self.end_dial(ticket);
                    self.feed(Input::Dialled { ticket, conn, peer: listener::plain_address(peer) });
                    self.connections.queue_read(conn);
                    self.connections.queue_write(conn);
                }
                Ok(None) => {}
                Err(error) => self.dial_broke(ticket, &format!("connect: {}", go_error_text(&error))),
            }
        }
    }

    fn dial_broke(&mut self, ticket: u64, what: &str) {
        let Some(dial) = self.dials.by_ticket.get_mut(&ticket) else { return };
        if let Some((conn, address)) = dial.trying.take() {
            self.connections.remove(conn);
            self.note_dial_error(ticket, address, what);
        }
        self.try_next_address(ticket);
    }

    /// Handles the timeout of a dial or of one of its addresses.
    pub(super) fn dial_timed_out(&mut self, now: Instant, ticket: u64) {
        let Some(dial) = self.dials.by_ticket.get_mut(&ticket) else { return };
        match dial.trying {
            Some(_) => {
                if now >= dial.deadline {
                    dial.rest.clear();
                }
                self.dial_broke(ticket, "i/o timeout");
            }
            None => {
                let error = format!("dial tcp: lookup {}: i/o timeout", dial.host);
                self.end_dial(ticket);
                self.refuse_dial(ticket, error);
            }
        }
    }

    fn end_dial(&mut self, ticket: u64) {
        if let Some(dial) = self.dials.by_ticket.remove(&ticket) {
            self.timers.cancel(dial.timer, Timer::Dial(ticket));
        }
    }

    /// Abandons all dials at shutdown.
    pub(super) fn give_up_dials(&mut self) {
        for (_, dial) in std::mem::take(&mut self.dials).by_ticket {
            if let Some((conn, _)) = dial.trying {
                self.connections.remove(conn);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dial_target_parses_as_address_name_or_invalid() {
        for (text, wanted) in [
            ("10.0.0.1:4647", Target::Address("10.0.0.1:4647".parse().unwrap())),
            ("[fd00::1]:1", Target::Address("[fd00::1]:1".parse().unwrap())),
            ("hf1.example.org:4647", Target::Name("hf1.example.org".to_owned(), 4647)),
            ("hf1", Target::Invalid("missing port in address")),
            ("hf1:70000", Target::Invalid("invalid port")),
            (":4647", Target::Invalid("missing host in address")),
        ] {
            assert_eq!(target_of(text), wanted, "{text}");
        }
    }

    #[test]
    fn dial_timeout_is_divided_among_addresses() {
        let secs = Duration::from_secs;
        for (left, addresses, wanted) in [(10, 1, 10), (10, 2, 5), (10, 9, 2), (1, 3, 1)] {
            assert_eq!(part_of(secs(left), addresses), secs(wanted), "{left} {addresses}");
        }
    }

    #[test]
    fn dial_error_texts_match_go() {
        use rustix::io::Errno;
        for (errno, text) in [
            (Errno::CONNREFUSED, "connection refused"),
            (Errno::HOSTUNREACH, "no route to host"),
            (Errno::NETUNREACH, "network is unreachable"),
        ] {
            assert_eq!(go_error_text(&errno.into()), text);
        }
    }
}
