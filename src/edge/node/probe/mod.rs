//! Runs the probes of health checks. One thread drives all of them with non-blocking sockets, so that a stalled probe
//! costs a descriptor and delays no other.
//!
//! The system's resolver blocks. Each host name that is being resolved therefore has a thread, which all probes of that
//! name share.

mod attempt;
mod http;
#[cfg(test)]
mod tests;
mod tls;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{io, thread};

use crossbeam_channel::{Receiver, Sender, TryRecvError};
use mio::{Events, Poll, Token, Waker};
use rustls::ClientConfig;

use self::attempt::Attempt;
pub(super) use self::tls::tls_config;
use crate::base::service::{Probe, SERVICES_PER_NODE_MAX};
use crate::server::io::NodeInput;

const WAKER_TOKEN: Token = Token(0);
/// Maximum number of probes that are queued, and that run. After a reload, those of the old checks may still run.
const PROBES_MAX: usize = 4 * SERVICES_PER_NODE_MAX;
/// Maximum number of names that are being resolved, and so of resolver threads.
const LOOKUPS_MAX: usize = SERVICES_PER_NODE_MAX;
/// Pause after a failed poll, which keeps a lasting failure from using a whole core.
const POLL_RETRY: Duration = Duration::from_millis(10);
const TOO_MANY: &str = "too many checks are running";

/// Receives the result of each probe. Returns `false` if nobody listens any more.
type Reply = Box<dyn Fn(NodeInput) -> bool + Send>;
/// Resolves a host name. An unknown name has no addresses.
type Resolve = fn(&str) -> Vec<SocketAddr>;

/// Handle to the probing thread, which ends when this is dropped.
pub(super) struct Prober {
    /// `None` only while this is dropped.
    requests: Option<Sender<Attempt>>,
    waker: Arc<Waker>,
}

impl Prober {
    /// Starts the thread.
    pub(super) fn start(reply: Reply) -> io::Result<Prober> {
        Prober::with_resolver(reply, |name| (name, 0).to_socket_addrs().map(Iterator::collect).unwrap_or_default())
    }

    fn with_resolver(reply: Reply, resolve: Resolve) -> io::Result<Prober> {
        let poll = Poll::new()?;
        let waker = Arc::new(Waker::new(poll.registry(), WAKER_TOKEN)?);
        let (requests, receiver) = crossbeam_channel::bounded(PROBES_MAX);
        let (sender, results) = crossbeam_channel::bounded(LOOKUPS_MAX);
        let lookups = Lookups { resolve, names: BTreeSet::new(), sender, results, waker: waker.clone() };
        let driver = Driver { poll, requests: receiver, reply, attempts: BTreeMap::new(), last_token: 0, lookups };
        thread::Builder::new().name("checks".to_owned()).spawn(move || driver.run())?;
        Ok(Prober { requests: Some(requests), waker })
    }

    /// Queues a probe. Its timeout begins now.
    ///
    /// # Errors
    /// The probe has failed at once, and gets no reply.
    pub(super) fn probe(
        &self,
        ticket: u64,
        probe: Probe,
        timeout: Duration,
        tls: Option<Arc<ClientConfig>>,
    ) -> Result<(), String> {
        let attempt = Attempt::new(ticket, &probe, timeout, tls)?;
        self.requests.as_ref().and_then(|requests| requests.try_send(attempt).ok()).ok_or(TOO_MANY)?;
        // Waking fails only if the thread has ended, which the next request notices.
        let _ = self.waker.wake();
        Ok(())
    }
}

impl Drop for Prober {
    fn drop(&mut self) {
        self.requests = None;
        let _ = self.waker.wake();
    }
}

/// The host names that are being resolved.
struct Lookups {
    resolve: Resolve,
    names: BTreeSet<String>,
    sender: Sender<(String, Vec<SocketAddr>)>,
    results: Receiver<(String, Vec<SocketAddr>)>,
    waker: Arc<Waker>,
}

impl Lookups {
    /// Starts to resolve a name, unless that is under way.
    fn start(&mut self, name: &str) -> Result<(), String> {
        if self.names.contains(name) {
            return Ok(());
        }
        if self.names.len() >= LOOKUPS_MAX {
            return Err("too many names wait to be resolved".to_owned());
        }
        let (resolve, sender, waker, owned) = (self.resolve, self.sender.clone(), self.waker.clone(), name.to_owned());
        let spawned = thread::Builder::new().name("check-resolver".to_owned()).spawn(move || {
            let addresses = resolve(&owned);
            if sender.send((owned, addresses)).is_ok() {
                let _ = waker.wake();
            }
        });
        spawned.map_err(|error| format!("cannot start a thread: {error}"))?;
        self.names.insert(name.to_owned());
        Ok(())
    }
}

/// The state of the probing thread.
struct Driver {
    poll: Poll,
    requests: Receiver<Attempt>,
    reply: Reply,
    attempts: BTreeMap<Token, Attempt>,
    last_token: usize,
    lookups: Lookups,
}

impl Driver {
    fn run(mut self) {
        let mut events = Events::with_capacity(SERVICES_PER_NODE_MAX);
        loop {
            let next = self.attempts.values().map(Attempt::wake_at).min();
            if self.poll.poll(&mut events, next.map(|at| at.saturating_duration_since(Instant::now()))).is_err() {
                thread::sleep(POLL_RETRY);
            }
            let mut due: BTreeSet<Token> = events.iter().map(|event| event.token()).collect();
            if !self.take_requests(&mut due) {
                return;
            }
            self.take_lookups(&mut due);
            let now = Instant::now();
            due.extend(self.attempts.iter().filter(|(_, attempt)| attempt.wake_at() <= now).map(|(token, _)| *token));
            for token in due {
                self.advance(token);
            }
        }
    }

    /// Starts the queued probes. Returns `false` if the [`Prober`] is gone.
    fn take_requests(&mut self, due: &mut BTreeSet<Token>) -> bool {
        loop {
            let attempt = match self.requests.try_recv() {
                Ok(attempt) => attempt,
                Err(error) => return error == TryRecvError::Empty,
            };
            let started = match attempt.unresolved_name() {
                _ if self.attempts.len() >= PROBES_MAX => Err(TOO_MANY.to_owned()),
                Some(name) => self.lookups.start(name),
                None => Ok(()),
            };
            if started.is_err() {
                (self.reply)(NodeInput::Probed { ticket: attempt.ticket, result: started });
                continue;
            }
            self.last_token = self.last_token.wrapping_add(1).max(1);
            self.attempts.insert(Token(self.last_token), attempt);
            due.insert(Token(self.last_token));
        }
    }

    fn take_lookups(&mut self, due: &mut BTreeSet<Token>) {
        while let Ok((name, addresses)) = self.lookups.results.try_recv() {
            self.lookups.names.remove(&name);
            for (token, attempt) in &mut self.attempts {
                if attempt.unresolved_name() == Some(name.as_str()) {
                    attempt.set_addresses(&addresses);
                    due.insert(*token);
                }
            }
        }
    }

    fn advance(&mut self, token: Token) {
        let Some(attempt) = self.attempts.get_mut(&token) else { return };
        let is_over = attempt.advance(self.poll.registry(), token);
        if let Some(result) = attempt.take_result() {
            (self.reply)(NodeInput::Probed { ticket: attempt.ticket, result });
        }
        if is_over {
            self.attempts.remove(&token);
        }
    }
}
