//! The connection pool. It checks each connection before it is used again, and keeps only connections that still work.
//!
//! A connection serves one call at a time. Rules: R2.35, R2.36, R3.1 to R3.14.

use std::io;
use std::net::{SocketAddr, TcpStream, ToSocketAddrs};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use crate::base::host::{not_an_address, socket_path, split_address};
use crate::client::counters::{LiveCounters, add, subtract};
use crate::client::error::Error;
use crate::client::transport::link::{DeadLink, Link};
use crate::client::transport::socket::{Channel, TimedSocket};
use crate::client::{Settings, Speech};
use crate::mux::liveness::DeadReason;
use crate::wire::first_byte::FirstByte;

/// Number of times in a row that an address is dialled if its peer closes the connection when TLS begins (R3.11).
const DIALS_MAX: usize = 3;
/// The errors by which that shows.
const CLOSED: [io::ErrorKind; 3] =
    [io::ErrorKind::UnexpectedEof, io::ErrorKind::ConnectionReset, io::ErrorKind::BrokenPipe];

/// Limits on how many connections the client keeps, and for how long.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PoolLimits {
    /// The maximum number of open connections to one address. A call waits if all of them are in use. By default,
    /// servers accept 100 connections from one address.
    pub max_open: usize,
    /// Maximum idle time after which the client stops using a connection. Servers close idle connections after some
    /// minutes.
    pub idle_limit: Duration,
    /// The maximum age of a connection. The client closes an older one when its call is over, never during the call.
    pub max_lifetime: Option<Duration>,
    /// Whether the client checks a kept connection before it uses it again. Turn this off only to measure the cost of
    /// the check.
    pub check: bool,
}

impl Default for PoolLimits {
    fn default() -> PoolLimits {
        PoolLimits { max_open: 64, idle_limit: Duration::from_secs(120), max_lifetime: None, check: true }
    }
}

/// The connections of a client.
pub(crate) struct Pool {
    settings: Arc<Settings>,
    counters: Arc<LiveCounters>,
    addresses: Vec<String>,
    pools: Mutex<Vec<AddressPool>>,
    freed: Condvar,
}

/// The connections to one address.
#[derive(Default)]
struct AddressPool {
    /// Idle connections, the most recently used last.
    idle: Vec<Idle>,
    /// Number of slots taken: by connections that are idle, in use or being dialled.
    open: usize,
}

struct Idle {
    link: Link,
    born: Instant,
    since: Instant,
}

/// A connection checked out for one call. It is closed on drop unless it was given back.
pub(crate) struct PooledLink<'p> {
    pool: &'p Pool,
    at: usize,
    link: Option<Link>,
    born: Instant,
    /// Whether the connection has served an earlier call.
    pub(crate) is_used: bool,
}

impl Pool {
    pub(crate) fn new(settings: Arc<Settings>, counters: Arc<LiveCounters>) -> Pool {
        let addresses: Vec<String> = settings.addresses().into_iter().map(str::to_owned).collect();
        let pools = addresses.iter().map(|_| AddressPool::default()).collect();
        Pool { settings, counters, addresses, pools: Mutex::new(pools), freed: Condvar::new() }
    }

    pub(crate) fn addresses(&self) -> &[String] {
        &self.addresses
    }

    /// Checks out a connection to the address with index `at`, or to the next reachable one, and returns the index
    /// used. If `fresh` is set, the connection is newly dialled.
    ///
    /// # Errors
    /// Fails if no address is reachable, or if no connection becomes free before the deadline.
    pub(crate) fn take(&self, at: usize, fresh: bool, deadline: Instant) -> Result<(PooledLink<'_>, usize), Error> {
        let count = self.addresses.len();
        let mut causes = Vec::new();
        for nth in 0..count {
            let at = (at + nth) % count;
            let Some(address) = self.addresses.get(at) else { break };
            if let Some(lease) = self.reuse_or_reserve(at, fresh, deadline)? {
                return Ok((lease, at));
            }
            let left = deadline.saturating_duration_since(Instant::now());
            let others = u32::try_from(count - nth).unwrap_or(u32::MAX);
            let born = Instant::now();
            // The slot is reserved. Dropping the lease frees it if dialling fails.
            let mut lease = PooledLink { pool: self, at, link: None, born, is_used: false };
            let dial = || self.dial(address, self.settings.speech.first_byte(), born + left / others);
            // A load balancer closes the connection if the server that it has chosen is dead.
            let is_closed = |result: &io::Result<_>| result.as_ref().is_err_and(|cause| CLOSED.contains(&cause.kind()));
            let dials = if self.settings.tls.is_some() { DIALS_MAX } else { 1 };
            match (1..dials).fold(dial(), |result, _| if is_closed(&result) { dial() } else { result }) {
                Ok(channel) => {
                    add(&self.counters.open);
                    lease.link = Some(match self.settings.speech {
                        Speech::Plain => Link::plain(channel),
                        Speech::Multiplexed => Link::mux(channel),
                    });
                    return Ok((lease, at));
                }
                Err(_) if left.is_zero() && causes.is_empty() => return Err(Error::Deadline { sent: false }),
                Err(cause) => causes.push((address.as_str(), cause)),
            }
        }
        Err(unreachable(&causes))
    }

    /// Returns a live idle connection, or reserves a slot and returns `None` if the caller must dial.
    fn reuse_or_reserve(&self, at: usize, fresh: bool, deadline: Instant) -> Result<Option<PooledLink<'_>>, Error> {
        let mut pools = self.pools();
        loop {
            let Some(shelf) = pools.get_mut(at) else { return Ok(None) };
            let now = Instant::now();
            let old = self.aged(shelf, now);
            let full = shelf.open.saturating_sub(old.len()) >= self.settings.pool.max_open.max(1);
            // A fresh connection needs its own slot. If none is free, evict the least recently used connection.
            let wanted = if !fresh {
                shelf.idle.pop()
            } else if full && !shelf.idle.is_empty() {
                Some(shelf.idle.remove(0))
            } else {
                None
            };
            if wanted.is_some() || !old.is_empty() {
                drop(pools);
                for idle in old {
                    self.closed_for_age(at, idle);
                }
                let Some(idle) = wanted else {
                    pools = self.pools();
                    continue;
                };
                subtract(&self.counters.idle);
                if fresh {
                    self.discard(at, "fresh", idle.link);
                } else if let Some(lease) = self.inspect(at, idle) {
                    return Ok(Some(lease));
                }
                pools = self.pools();
                continue;
            }
            if !full {
                shelf.open += 1;
                return Ok(None);
            }
            let left = deadline.saturating_duration_since(now);
            if left.is_zero() {
                return Err(Error::Deadline { sent: false });
            }
            pools = self.freed.wait_timeout(pools, left).unwrap_or_else(PoisonError::into_inner).0;
        }
    }

    /// Removes and returns the idle connections that have exceeded the idle limit or their lifetime.
    fn aged(&self, shelf: &mut AddressPool, now: Instant) -> Vec<Idle> {
        let (old, kept) = shelf.idle.drain(..).partition(|idle| self.is_expired(idle, now));
        shelf.idle = kept;
        old
    }

    fn is_expired(&self, idle: &Idle, now: Instant) -> bool {
        now.saturating_duration_since(idle.since) >= self.settings.pool.idle_limit || self.is_too_old(idle.born, now)
    }

    fn is_too_old(&self, born: Instant, now: Instant) -> bool {
        self.settings.pool.max_lifetime.is_some_and(|limit| now.saturating_duration_since(born) >= limit)
    }

    fn closed_for_age(&self, at: usize, idle: Idle) {
        subtract(&self.counters.idle);
        let reason = if self.is_too_old(idle.born, Instant::now()) { "lifetime" } else { "idle" };
        self.discard(at, reason, idle.link);
    }

    /// Checks the liveness of an idle connection before it is reused, and discards it if it is dead (R3.1, R3.13).
    fn inspect(&self, at: usize, mut idle: Idle) -> Option<PooledLink<'_>> {
        if self.settings.pool.check {
            add(&self.counters.check);
            if let Err(found) = idle.link.liveness() {
                add(&self.counters.check_dead);
                log_dead(self.addresses.get(at).map_or("", String::as_str), found, idle.since.elapsed());
                self.discard(at, found.dead.text(), idle.link);
                return None;
            }
        }
        Some(PooledLink { pool: self, at, link: Some(idle.link), born: idle.born, is_used: true })
    }

    /// Closes a connection.
    fn discard(&self, at: usize, reason: &str, link: Link) {
        drop(link);
        self.counters.discard(reason);
        subtract(&self.counters.open);
        self.free_slot(at);
    }

    /// Frees a slot and wakes the callers that wait for one.
    fn free_slot(&self, at: usize) {
        if let Some(shelf) = self.pools().get_mut(at) {
            shelf.open = shelf.open.saturating_sub(1);
        }
        self.freed.notify_all();
    }

    /// Closes connections that were idle for too long. The keep-alive thread calls this.
    pub(crate) fn sweep(&self) {
        let now = Instant::now();
        for at in 0..self.addresses.len() {
            let old: Vec<Idle> = match self.pools().get_mut(at) {
                None => continue,
                Some(shelf) => self.aged(shelf, now),
            };
            for idle in old {
                self.closed_for_age(at, idle);
            }
        }
    }

    /// Connects, with TLS if it is configured, and sends the protocol byte.
    ///
    /// # Errors
    /// Fails on an I/O error, or if the TLS handshake fails.
    pub(crate) fn dial(&self, address: &str, speech: FirstByte, deadline: Instant) -> io::Result<Channel> {
        let socket = connect(address, deadline)?;
        // A relay's Unix socket never speaks TLS.
        let mut channel = match self.settings.tls.as_ref().filter(|_| socket_path(address).is_none()) {
            None => Channel::plain(socket),
            Some(tls) => Channel::secure(socket, tls, deadline)?,
        };
        channel.send_first_byte(speech)?;
        Ok(channel)
    }

    /// Calls `look` with the idle connection that would be used next.
    #[cfg(test)]
    pub(crate) fn peek<T>(&self, look: impl FnOnce(&mut Link) -> T) -> Option<T> {
        let mut pools = self.pools();
        pools.iter_mut().find_map(|shelf| shelf.idle.last_mut()).map(|idle| look(&mut idle.link))
    }

    fn pools(&self) -> MutexGuard<'_, Vec<AddressPool>> {
        self.pools.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl PooledLink<'_> {
    /// Returns the connection.
    pub(crate) fn link(&mut self) -> Option<&mut Link> {
        self.link.as_mut()
    }

    /// Returns the connection to the pool, or closes it if `discard` gives a reason or its lifetime is over.
    pub(crate) fn give_back(mut self, discard: Option<&'static str>) {
        let Some(link) = self.link.take() else { return };
        let (pool, now) = (self.pool, Instant::now());
        let discard = discard.or_else(|| pool.is_too_old(self.born, now).then_some("lifetime"));
        match discard {
            Some(reason) => {
                drop(link);
                pool.counters.discard(reason);
                subtract(&pool.counters.open);
            }
            None => {
                add(&pool.counters.idle);
                let mut pools = pool.pools();
                if let Some(shelf) = pools.get_mut(self.at) {
                    shelf.idle.push(Idle { link, born: self.born, since: now });
                    // Dropping the lease frees a slot, but the idle connection still needs it.
                    shelf.open += 1;
                }
            }
        }
    }
}

impl Drop for PooledLink<'_> {
    fn drop(&mut self) {
        if self.link.take().is_some() {
            self.pool.counters.discard("error");
            subtract(&self.pool.counters.open);
        }
        self.pool.free_slot(self.at);
    }
}

impl std::fmt::Debug for Pool {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Pool").field("addresses", &self.addresses).finish_non_exhaustive()
    }
}

fn log_dead(server: &str, found: DeadLink, idle: Duration) {
    let (error, idle) = (found.dead.text(), idle.as_millis());
    let level = match (found.dead, found.orderly) {
        (DeadReason::Stray, _) => log::Level::Warn,
        // A server shutdown or an idle timeout is routine (R2.4, R3.15).
        (_, true) => log::Level::Debug,
        (_, false) => log::Level::Info,
    };
    log::log!(level, "closing bad idle connection: {error} server={server} idle_ms={idle}");
}

/// Connects to the first address of `name` that accepts the connection, or to the Unix socket that it names.
pub(crate) fn connect(name: &str, deadline: Instant) -> io::Result<TimedSocket> {
    if let Some(path) = socket_path(name) {
        return TimedSocket::unix(path, deadline);
    }
    let invalid = |why: String| io::Error::new(io::ErrorKind::InvalidInput, not_an_address(name, &why));
    split_address(name).map_err(invalid)?;
    connect_to_first(name.to_socket_addrs()?, || deadline)
}

/// Connects to the first of a name's addresses that accepts the connection. `deadline` is called before each attempt.
pub(crate) fn connect_to_first(
    addresses: impl Iterator<Item = SocketAddr>,
    deadline: impl Fn() -> Instant,
) -> io::Result<TimedSocket> {
    let mut last = io::Error::new(io::ErrorKind::NotFound, "the name has no address");
    for address in addresses {
        let deadline = deadline();
        let left = deadline.saturating_duration_since(Instant::now());
        if left.is_zero() {
            return Err(io::ErrorKind::TimedOut.into());
        }
        match TcpStream::connect_timeout(&address, left) {
            Ok(stream) => return TimedSocket::new(stream, deadline),
            Err(cause) => last = cause,
        }
    }
    Err(last)
}

/// Builds the error for failed dials. If there are several causes, each is prefixed with its address.
pub(crate) fn unreachable(causes: &[(&str, io::Error)]) -> Error {
    let all: Vec<&str> = causes.iter().map(|(address, _)| *address).collect();
    let cause = match causes {
        [] => "no address is given".to_owned(),
        [(_, cause)] => cause.to_string(),
        _ => causes.iter().map(|(address, cause)| format!("{address}: {cause}")).collect::<Vec<_>>().join("; "),
    };
    Error::Connect { address: all.join(", "), cause }
}
