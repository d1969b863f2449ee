//! Runs the probes of health checks. One thread drives all of them with non-blocking sockets, so that a stalled probe
//! costs a descriptor and delays no other.

mod attempt;
mod download;
mod exchange;
mod grpc;
mod http;
mod location;
mod request;
#[cfg(test)]
mod tests;
mod tls;
mod transport;
mod trust;
mod verdict;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{io, thread};

use crossbeam_channel::{Receiver, Sender, TryRecvError};
use mio::{Events, Poll, Token, Waker};
use rustls::ClientConfig;

use self::attempt::Attempt;
pub(in crate::edge) use self::download::{DOCUMENT_BYTES_MAX, download, download_as};
pub(in crate::edge) use self::trust::CheckTls;
pub(crate) use self::trust::{server_verifier, verifier_of};
use crate::base::service::{
    CHECKS_PER_OWNER_MAX, CONFIGURED_CHECKS_MAX, Probe, REGISTERED_CHECKS_MAX, SERVICES_PER_NODE_MAX,
};
use crate::edge::sys::open_files;
use crate::edge::workers::resolver::{Addresses, Lookup, Resolver, system_lookup};
use crate::server::io::NodeInput;

const WAKER_TOKEN: Token = Token(0);
/// Maximum number of probes that are queued, and that run. After a reload, those of the old checks may still run.
const PROBES_MAX: usize = 2 * (CONFIGURED_CHECKS_MAX + CHECKS_PER_OWNER_MAX + REGISTERED_CHECKS_MAX);
/// Maximum number of probes that still read a response after they have reported their result. The agent starts a check's
/// next probe meanwhile, so they would pile up where the timeout exceeds the interval.
const DRAINING_MAX: usize = 64;
/// Pause after a failed poll, which keeps a lasting failure from using a whole core.
const POLL_RETRY: Duration = Duration::from_millis(10);
const TOO_MANY: &str = "too many checks are running";

/// Receives the result of each probe. Returns `false` if nobody listens any more.
type Reply = Box<dyn Fn(NodeInput) -> bool + Send>;

/// Handle to the probing thread, which ends when this is dropped.
pub(super) struct Prober {
    /// `None` only while this is dropped. The attempts are boxed, because a channel takes the memory of all its slots at once.
    requests: Option<Sender<Box<Attempt>>>,
    cancels: Sender<u64>,
    waker: Arc<Waker>,
}

impl Prober {
    /// Starts the thread.
    pub(super) fn start(reply: Reply) -> io::Result<Prober> {
        Prober::with_resolver(reply, system_lookup)
    }

    fn with_resolver(reply: Reply, lookup: Lookup) -> io::Result<Prober> {
        let poll = Poll::new()?;
        let waker = Arc::new(Waker::new(poll.registry(), WAKER_TOKEN)?);
        let (requests, receiver) = crossbeam_channel::bounded(PROBES_MAX);
        let (sender, resolved) = crossbeam_channel::bounded(PROBES_MAX);
        let driver_waker = waker.clone();
        let resolver = Resolver::new(lookup, move |token, addresses| {
            if sender.send((Token(token as usize), addresses)).is_ok() {
                let _ = driver_waker.wake();
            }
        });
        let (cancels, cancelled) = crossbeam_channel::bounded(PROBES_MAX);
        let driver = Driver {
            poll,
            requests: receiver,
            cancelled,
            reply,
            attempts: BTreeMap::new(),
            last_token: 0,
            resolver,
            resolved,
        };
        thread::Builder::new().name("checks".to_owned()).spawn(move || driver.run())?;
        Ok(Prober { requests: Some(requests), cancels, waker })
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
        let attempt = Box::new(Attempt::new(ticket, &probe, timeout, tls)?);
        self.requests.as_ref().and_then(|requests| requests.try_send(attempt).ok()).ok_or(TOO_MANY)?;
        // Waking fails only if the thread has ended, which the next request notices.
        let _ = self.waker.wake();
        Ok(())
    }

    /// Ends a probe without a reply. One that misses this ends with its timeout.
    pub(super) fn cancel(&self, ticket: u64) {
        let _ = self.cancels.try_send(ticket).map(|()| self.waker.wake());
    }
}

impl Drop for Prober {
    fn drop(&mut self) {
        self.requests = None;
        let _ = self.waker.wake();
    }
}

/// The state of the probing thread.
struct Driver {
    poll: Poll,
    requests: Receiver<Box<Attempt>>,
    cancelled: Receiver<u64>,
    reply: Reply,
    attempts: BTreeMap<Token, Attempt>,
    last_token: usize,
    resolver: Resolver,
    resolved: Receiver<(Token, Addresses)>,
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
            // A probe is queued before it is cancelled.
            let cancelled: BTreeSet<u64> = self.cancelled.try_iter().collect();
            if !self.take_requests(&mut due) {
                return;
            }
            self.attempts.retain(|_, attempt| !cancelled.contains(&attempt.ticket));
            self.take_lookups(&mut due);
            let now = Instant::now();
            due.extend(self.attempts.iter().filter(|(_, attempt)| attempt.wake_at() <= now).map(|(token, _)| *token));
            for token in due {
                self.advance(token);
            }
            self.limit_draining();
        }
    }

    /// Starts the queued probes. Returns `false` if the [`Prober`] is gone.
    fn take_requests(&mut self, due: &mut BTreeSet<Token>) -> bool {
        loop {
            let attempt = match self.requests.try_recv() {
                Ok(attempt) => *attempt,
                Err(error) => return error == TryRecvError::Empty,
            };
            self.last_token = self.last_token.wrapping_add(1).max(1);
            if self.attempts.len() >= PROBES_MAX {
                (self.reply)(NodeInput::Probed { ticket: attempt.ticket, result: Err(TOO_MANY.to_owned()) });
                continue;
            }
            if self.attempts.len() >= open_files::probes_max(open_files::limit()) {
                let result = Err(format!("{TOO_MANY} for the agent's limit on open files"));
                (self.reply)(NodeInput::Probed { ticket: attempt.ticket, result });
                continue;
            }
            self.attempts.insert(Token(self.last_token), attempt);
            due.insert(Token(self.last_token));
        }
    }

    fn take_lookups(&mut self, due: &mut BTreeSet<Token>) {
        for (token, addresses) in self.resolved.try_iter() {
            if let Some(attempt) = self.attempts.get_mut(&token) {
                attempt.set_addresses(&addresses.unwrap_or_default());
                due.insert(token);
            }
        }
    }

    fn advance(&mut self, token: Token) {
        let Some(attempt) = self.attempts.get_mut(&token) else { return };
        let (verdict, is_over) = attempt.advance(self.poll.registry(), &self.resolver, token);
        if let Some(verdict) = verdict {
            (self.reply)(verdict.into_input(attempt.ticket));
        }
        if is_over {
            self.attempts.remove(&token);
        }
    }

    /// Ends the oldest probes beyond [`DRAINING_MAX`].
    fn limit_draining(&mut self) {
        let draining = self.attempts.iter().rev().filter(|(_, attempt)| attempt.is_reported);
        for token in draining.skip(DRAINING_MAX).map(|(token, _)| *token).collect::<Vec<_>>() {
            self.attempts.remove(&token);
        }
    }
}
