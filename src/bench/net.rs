//! All connections of the load generator and the one loop that serves them, on one thread.

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, ToSocketAddrs};
use std::time::Duration;

use mio::{Events, Interest, Poll, Token};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::base::time::Instant;
use crate::bench::link::{ConnAction, Link, LinkProtocol, Load, broken};
use crate::bench::pipe::Pipe;
use crate::client::{self, Client, Settings};
use crate::console::Failure;
use crate::mux::session::Limits;
use crate::wire::body::query::GenericRequest;
use crate::wire::methods::{self};
use crate::wire::msgpack::Raw;

/// Bytes read from a socket at a time.
const READ_BYTES: usize = 256 * 1024;
/// Events taken from the system at a time.
const EVENTS: usize = 1024;
/// Interval for checking the timers of the yamux sessions.
const SWEEP: Duration = Duration::from_secs(1);
/// Descriptors needed beside the connections.
const OTHER_FILES: u64 = 64;
/// Pings that may fail while a server notices that the load generator's connections are closed.
const DIAGNOSIS_PINGS: usize = 5;
/// The remedy for connections that the server refused.
const LIMIT_REMEDY: &str = "; for so many connections, raise limits.rpc_max_conns_per_client or use --sources";

/// Options for new connections.
#[derive(Clone, Debug)]
pub(crate) struct Plan {
    /// The protocol of each connection.
    pub(crate) protocol: LinkProtocol,
    /// Number of channels on each connection.
    pub(crate) streams: usize,
    /// Whether the requests triggered by one read are written together.
    pub(crate) batch: bool,
    /// Number of loopback source addresses to use.
    pub(crate) sources: u8,
}

/// The connections and their loop.
pub(crate) struct Net {
    poll: Poll,
    events: Option<Events>,
    origin: std::time::Instant,
    settings: Settings,
    /// Server addresses, used round-robin.
    targets: Vec<SocketAddr>,
    pub(crate) plan: Plan,
    limits: Limits,
    links: Vec<Option<Link>>,
    free: Vec<usize>,
    opened: usize,
    /// A server that closed a connection without sending anything, while others were open.
    refused_by: Option<SocketAddr>,
    next_sweep: Instant,
    buffer: Vec<u8>,
}

impl Net {
    /// Creates an event loop without connections, and raises the file descriptor limit to fit `connections`.
    ///
    /// # Errors
    /// Fails if a name does not resolve, the descriptor limit is too low, or several sources are requested for a server
    /// that is not on loopback.
    pub(crate) fn new(settings: &Settings, plan: Plan, connections: usize) -> Result<Net, Failure> {
        let targets = settings.addresses().into_iter().map(resolve).collect::<Result<Vec<_>, _>>()?;
        if plan.sources > 1 && !targets.iter().all(|target| target.ip().is_loopback()) {
            return Err(Failure::Usage("--sources needs a server on loopback".to_owned()));
        }
        raise_file_limit(connections as u64 + OTHER_FILES)?;
        // The generator sends no pings of its own: nothing but the load, and the server's own pings, cost the server.
        let limits = Limits {
            keepalive_interval: Duration::ZERO,
            max_streams: plan.streams.saturating_add(Limits::default().max_streams),
            ..Limits::default()
        };
        Ok(Net {
            poll: Poll::new().map_err(system)?,
            events: Some(Events::with_capacity(EVENTS)),
            origin: std::time::Instant::now(),
            settings: settings.clone(),
            targets,
            plan,
            limits,
            links: Vec::new(),
            free: Vec::new(),
            opened: 0,
            refused_by: None,
            next_sweep: Instant::ZERO + SWEEP,
            buffer: vec![0; READ_BYTES],
        })
    }

    /// Returns the time since this loop was created.
    pub(crate) fn now(&self) -> Instant {
        since(self.origin)
    }

    /// Starts a connection attempt.
    ///
    /// # Errors
    /// Fails if the operating system refuses it.
    pub(crate) fn open(&mut self) -> Result<(), Failure> {
        let source = self.source();
        let target = self.targets.get(self.opened % self.targets.len().max(1)).copied();
        let target = target.ok_or_else(|| Failure::Usage("no address is given".to_owned()))?;
        self.opened += 1;
        let mut pipe = Pipe::connect(target, source, self.settings.tls.as_ref()).map_err(|error| {
            if error.kind() == io::ErrorKind::AddrNotAvailable {
                Failure::Other(format!("no local port is free ({error}): --sources makes more"))
            } else {
                Failure::Lost(format!("cannot reach {target}: {error}"))
            }
        })?;
        let id = self.free.pop().unwrap_or(self.links.len());
        let interest = Interest::READABLE | Interest::WRITABLE;
        self.poll.registry().register(&mut pipe.socket, Token(id), interest).map_err(system)?;
        let now = self.now();
        let link = Link::new(id, pipe, &self.plan, self.limits.clone(), now);
        if id == self.links.len() {
            self.links.push(None);
        }
        self.links[id] = Some(link);
        Ok(())
    }

    /// Returns the source address for the next connection, or `None` to let the system choose.
    fn source(&self) -> Option<SocketAddr> {
        if self.plan.sources <= 1 {
            return None;
        }
        let last = u8::try_from(self.opened % usize::from(self.plan.sources)).unwrap_or(0);
        Some(SocketAddr::new(IpAddr::V4(Ipv4Addr::new(127, 0, 0, last + 1)), 0))
    }

    /// Returns the IDs of the open connections.
    pub(crate) fn ids(&self) -> Vec<usize> {
        self.links.iter().flatten().map(|link| link.id).collect()
    }

    /// Returns the number of channels waiting for their stream to open.
    pub(crate) fn opening(&self) -> usize {
        self.links.iter().flatten().map(Link::opening).sum()
    }

    fn link(&mut self, id: usize) -> Result<&mut Link, Failure> {
        self.links.get_mut(id).and_then(Option::as_mut).ok_or_else(|| Failure::Lost("connection lost".to_owned()))
    }

    /// Starts a call on a connection and sends it.
    ///
    /// # Errors
    /// A connection that is gone, or cannot take it.
    pub(crate) fn call(&mut self, link: usize, channel: usize, method: &str, body: &[u8]) -> Result<(), Failure> {
        let now = self.now();
        let link = self.link(link)?;
        link.call(channel, method, body, now)?;
        link.flush().map_err(broken)
    }

    /// Starts a streaming call on a channel of a connection.
    ///
    /// # Errors
    /// A connection that is gone, or cannot take it.
    pub(crate) fn stream(&mut self, link: usize, channel: usize, method: &str, body: &[u8]) -> Result<(), Failure> {
        let now = self.now();
        let link = self.link(link)?;
        link.stream(channel, method, body, now)?;
        link.flush().map_err(broken)
    }

    /// Waits for socket events, until `until` at the latest, and handles them.
    ///
    /// # Errors
    /// An error ends the run: see [`Load`].
    pub(crate) fn turn(&mut self, load: &mut impl Load, until: Instant) -> Result<(), Failure> {
        let now = self.now();
        let wait = until.min(self.next_sweep) - now;
        let mut events = self.events.take().unwrap_or_else(|| Events::with_capacity(EVENTS));
        let polled = self.poll.poll(&mut events, Some(wait));
        let outcome = match polled {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => Ok(()),
            Err(error) => Err(system(error)),
            Ok(()) => events.iter().try_for_each(|event| self.ready(event, load)),
        };
        self.events = Some(events);
        if let Err(Failure::Lost(cause)) = outcome {
            return Err(Failure::Lost(self.close_and_explain(cause)));
        }
        outcome?;
        if self.now() >= self.next_sweep {
            self.sweep(load)?;
        }
        Ok(())
    }

    /// Runs the loop while `go_on` returns true.
    ///
    /// # Errors
    /// As [`Net::turn`], and if the timeout for a reply passes first.
    pub(crate) fn turn_while<L: Load>(
        &mut self,
        load: &mut L,
        what: &str,
        go_on: impl Fn(&L) -> bool,
    ) -> Result<(), Failure> {
        let until = self.now() + self.settings.timeout;
        while go_on(load) {
            if self.now() >= until {
                return Err(Failure::Lost(format!("no answer in time, {what}")));
            }
            self.turn(load, until)?;
        }
        Ok(())
    }

    /// Runs the loop for `time`.
    pub(crate) fn turn_for(&mut self, load: &mut impl Load, time: Duration) -> Result<(), Failure> {
        let until = self.now() + time;
        while self.now() < until {
            self.turn(load, until)?;
        }
        Ok(())
    }

    /// Makes a write on another thread, so that its latency does not include the generator's, and runs the loop while
    /// `go_on` returns true. Returns the start of the write and its latency.
    pub(crate) fn turn_during_write<L: Load>(
        &mut self,
        load: &mut L,
        write: impl FnOnce() -> Result<Raw, client::Error> + Send,
        what: &str,
        go_on: impl Fn(&L) -> bool,
    ) -> Result<(Instant, Duration), Failure> {
        let origin = self.origin;
        std::thread::scope(|scope| {
            let writer = scope.spawn(|| {
                let begun = since(origin);
                write().map(|_| (begun, since(origin) - begun))
            });
            let turned = self.turn_while(load, what, go_on);
            let times = writer.join().map_err(|_| Failure::Other("the writing thread failed".to_owned()))??;
            turned.map(|()| times)
        })
    }

    fn ready(&mut self, event: &mio::event::Event, load: &mut impl Load) -> Result<(), Failure> {
        let id = event.token().0;
        let origin = self.origin;
        let Some(Some(link)) = self.links.get_mut(id) else { return Ok(()) };
        let after_end = event.is_read_closed() || event.is_error();
        match handle_ready(link, &mut self.buffer, after_end, &|| since(origin), load) {
            Ok(ConnAction::Keep) => Ok(()),
            Ok(ConnAction::Close) => {
                self.drop_link(id);
                Ok(())
            }
            Err(Failure::Lost(cause)) => {
                let silent_server = (!link.has_received).then_some(link.pipe.peer);
                self.drop_link(id);
                if self.free.len() < self.links.len() {
                    self.refused_by = self.refused_by.or(silent_server);
                }
                load.lost(&cause)
            }
            Err(other) => Err(other),
        }
    }

    /// Closes all connections, and adds a remedy to `cause` if the server's connection limit caused a loss.
    ///
    /// A server refuses a connection by closing it without a word, as a dying server or another program might. Only a
    /// server at its limit answers a ping once the other connections are gone.
    pub(crate) fn close_and_explain(&mut self, cause: String) -> String {
        (0..self.links.len()).for_each(|id| self.drop_link(id));
        let Some(server) = self.refused_by.take() else { return cause };
        let client =
            Client::new(Settings { address: server.to_string(), waits_for_leader: false, ..self.settings.clone() });
        for _ in 0..DIAGNOSIS_PINGS {
            match client.invoke(methods::StatusPing, &GenericRequest::default()) {
                Ok(_) | Err(client::Error::Answered { .. }) => return cause + LIMIT_REMEDY,
                Err(client::Error::Deadline { .. }) => break,
                Err(_) => {}
            }
        }
        cause
    }

    fn drop_link(&mut self, id: usize) {
        if let Some(mut link) = self.links.get_mut(id).and_then(Option::take) {
            // Closing takes the socket out of the poll as well; this only tells mio.
            let _ = self.poll.registry().deregister(&mut link.pipe.socket);
            self.free.push(id);
        }
    }

    fn sweep(&mut self, load: &mut impl Load) -> Result<(), Failure> {
        let now = self.now();
        self.next_sweep = now + SWEEP;
        for id in 0..self.links.len() {
            let Some(Some(link)) = self.links.get_mut(id) else { continue };
            match link.handle_timeout(now) {
                Err(Failure::Lost(cause)) => {
                    self.drop_link(id);
                    load.lost(&cause)?;
                }
                other => other?,
            }
        }
        Ok(())
    }
}

/// The first address of a name.
fn resolve(name: &str) -> Result<SocketAddr, Failure> {
    let unknown = |cause: String| Failure::Lost(format!("cannot reach {name}: {cause}"));
    let mut addresses = name.to_socket_addrs().map_err(|error| unknown(error.to_string()))?;
    addresses.next().ok_or_else(|| unknown("the name has no address".to_owned()))
}

/// Handles a readiness event for one connection.
fn handle_ready(
    link: &mut Link,
    buffer: &mut [u8],
    after_end: bool,
    clock: &impl Fn() -> Instant,
    load: &mut impl Load,
) -> Result<ConnAction, Failure> {
    if !link.is_up {
        if !link.pipe.is_connected().map_err(broken)? {
            return Ok(ConnAction::Keep);
        }
        link.send_first_byte().map_err(broken)?;
        load.up(link, clock())?;
    }
    let after = link.receive(buffer, after_end, clock, load)?;
    if after == ConnAction::Keep {
        link.flush().map_err(broken)?;
    }
    Ok(after)
}

fn since(origin: std::time::Instant) -> Instant {
    Instant::from_nanos(u64::try_from(origin.elapsed().as_nanos()).unwrap_or(u64::MAX))
}

fn system(error: io::Error) -> Failure {
    Failure::Other(error.to_string())
}

/// Makes sure that `needed` descriptors may be open, raising the limit if the system lets us.
fn raise_file_limit(needed: u64) -> Result<(), Failure> {
    let limit = getrlimit(Resource::Nofile);
    if limit.current.is_none_or(|current| current >= needed) {
        return Ok(());
    }
    let maximum = limit.maximum.map(|maximum| maximum.max(needed));
    let within = Rlimit { current: Some(needed), maximum: limit.maximum };
    // Beyond the hard limit only a privileged process may go.
    let beyond = Rlimit { current: Some(needed), maximum };
    setrlimit(Resource::Nofile, within).or_else(|_| setrlimit(Resource::Nofile, beyond)).map_err(|_| {
        let hard = limit.maximum.unwrap_or(u64::MAX);
        Failure::Other(format!("{needed} open files are needed and the hard limit is {hard}: raise it (ulimit -Hn)"))
    })
}
