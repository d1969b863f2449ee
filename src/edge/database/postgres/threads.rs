//! The database threads other than the log writer: one that holds the lease, on a connection used for nothing else, and
//! one that reads the log and handles notifications.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::Builder;
use std::time::Duration;

use crossbeam_channel::{Receiver, Sender, bounded};
use log::{Level, debug, error, info, log, trace, warn};
use rustix::event::{PollFd, PollFlags, Timespec, poll};

use crate::base::id::{ReplicaId, Term};
use crate::base::time::{Clock, Instant};
use crate::consensus::lease::history::{Memory, Position};
use crate::consensus::lease::io::{Claim, Input, Output};
use crate::edge::consensus::LeaseChannel;
use crate::edge::database::DATABASE;
use crate::edge::sys::clock::SystemClock;

use super::gate::Gate;
use super::history::{Guard, Survey};
use super::libpq::{Connection, Error};
use super::notify_signal::NotifySignal;
use super::statements::{FREE, Statements};

/// Maximum number of queued requests. There is one of each kind at a time.
const REQUESTS_MAX: usize = 16;
/// Answers that may wait for the consensus thread.
const ANSWERS_MAX: usize = 64;
/// Maximum number of attempts for one claim when connections are lost.
const TRIES: u32 = 3;

/// State shared by the database threads.
#[derive(Clone)]
pub(super) struct Shared {
    pub(super) url: Arc<str>,
    pub(super) statements: Statements,
    pub(super) clock: SystemClock,
    pub(super) gate: Arc<Gate>,
    pub(super) signal: Arc<NotifySignal>,
}

/// Starts both threads. They end when the returned channels are dropped.
pub(super) fn start(shared: &Shared, guard: Arc<Guard>, memory: Memory) -> std::io::Result<LeaseChannel> {
    let (answer, answers) = bounded(ANSWERS_MAX);
    answer.try_send(Input::Recalled(memory)).map_err(std::io::Error::other)?;
    let (claims, claimed) = bounded(REQUESTS_MAX);
    let (reads, requests) = bounded(REQUESTS_MAX);
    let holder = LeaseThread {
        shared: shared.clone(),
        guard: Arc::clone(&guard),
        connection: None,
        held: None,
        tries: 0,
        refusals: 0,
    };
    let to = answer.clone();
    Builder::new().name("lease".to_owned()).spawn(move || holder.run(&claimed, &to))?;
    let reader = ReadThread {
        shared: shared.clone(),
        connection: None,
        timeline_tag: String::new(),
        failures: 0,
        notifier: None,
        notify_at: Instant::ZERO,
        requests,
    };
    Builder::new().name("log-reader".to_owned()).spawn(move || reader.run(&answer))?;
    let signal = Arc::clone(&shared.signal);
    let ask = move |request: Output| {
        let sent = match request {
            Output::RememberIndex(index) => return guard.files.keep_index(index),
            Output::Read { after, epoch, sum } => {
                let sent = reads.try_send(Position { index: after, epoch, sum }).is_ok();
                signal.wake();
                sent
            }
            other => claims.try_send(other).is_ok(),
        };
        if !sent {
            debug!("a thread that speaks with the database is behind: {request:?}");
        }
    };
    Ok(LeaseChannel { ask: Box::new(ask), answers })
}

struct LeaseThread {
    shared: Shared,
    guard: Arc<Guard>,
    connection: Option<Connection>,
    /// Epoch of the lease while it is held, and the start time of the last successful claim.
    held: Option<(Term, Instant)>,
    /// Number of consecutive claims that failed or found another holder.
    tries: u64,
    /// Number of consecutive claims at which the database was refused.
    refusals: u64,
}

/// The fields of [`Output::Claim`].
#[derive(Clone, Copy)]
struct Request {
    takes: bool,
    last: Position,
    lost: u64,
}

/// Whether attempt number `tries` is logged: 0, 1, 2, 4 and so on to 512, then every thousandth.
fn is_logged(tries: u64) -> bool {
    if tries < 1000 { tries == 0 || tries.is_power_of_two() } else { tries.is_multiple_of(1000) }
}

impl LeaseThread {
    fn run(mut self, requests: &Receiver<Output>, answers: &Sender<Input>) {
        for request in requests {
            let answer = match request {
                Output::Claim { takes, last, lost } => {
                    let began = self.shared.clock.now();
                    let claim = self.claim(Request { takes, last, lost }, began, answers);
                    Input::Claimed { began, claim }
                }
                Output::Release { heir, lost } => {
                    if let Err(why) = self.release(heir, lost) {
                        warn!("Error trying to release lease on cancelled ctx: {why}");
                    }
                    self.forget();
                    Input::Released
                }
                Output::RememberTimeline(timeline) => {
                    self.guard.learn(timeline);
                    self.connection = None;
                    continue;
                }
                Output::Read { .. } | Output::RememberIndex(_) => continue,
            };
            if answers.send(answer).is_err() {
                return;
            }
        }
    }

    fn release(&mut self, heir: Option<ReplicaId>, lost: u64) -> Result<(), Error> {
        let statements = &self.shared.statements;
        let timeout = statements.times.duration;
        let connection = self.shared.connected(&mut self.connection, timeout)?;
        if lost > 0 {
            self.guard.survey(statements, connection, Position::default(), lost, timeout)?;
        }
        statements.release(connection, heir, timeout)
    }

    /// Checks the database, and claims the lease on the same connection if it passes.
    fn try_claim(&mut self, request: Request, answers: &Sender<Input>) -> Result<Claim, Error> {
        let timeout = self.timeout(self.shared.clock.now());
        let statements = &self.shared.statements;
        let connection = self.shared.connected(&mut self.connection, timeout)?;
        match self.guard.survey(statements, connection, request.last, request.lost, timeout)? {
            Survey::Replaced => return Ok(Claim::Replaced),
            // If the replica has ended, the next answer fails too and ends the thread.
            Survey::Intact { timeline, floor } => drop(answers.send(Input::Surveyed { timeline, floor })),
        }
        let _first = self.shared.gate.refresh();
        statements.claim(connection, request.takes, timeout)
    }

    fn forget(&mut self) {
        self.held = None;
        DATABASE.renewed.store(0, Ordering::Relaxed);
    }

    /// Returns the timeout of a claim. For the holder it is the remaining lease time, but at least one refresh
    /// interval.
    fn timeout(&self, now: Instant) -> Duration {
        let times = self.shared.statements.times;
        match self.held {
            Some((_, began)) => (began + times.duration).since(now).max(times.refresh),
            None => times.duration,
        }
    }

    fn claim(&mut self, request: Request, began: Instant, answers: &Sender<Input>) -> Claim {
        let id = self.shared.statements.holder.client_id.clone();
        match self.held {
            Some((epoch, _)) => trace!("Refreshing database lease: client_id={id} epoch={epoch}"),
            None if request.takes => {
                debug!("Taking initial lease...: client_id={id} tryCount={}", self.tries)
            }
            None => {}
        }
        let mut why = None;
        for nth in 0..TRIES {
            let had = self.connection.is_some();
            match self.try_claim(request, answers) {
                Ok(claim) => return self.claimed(claim, began),
                Err(error @ Error::Refused { .. }) => {
                    // A new connection checks the tables again, and migrates them.
                    (self.connection, why) = (None, Some(error.to_string()));
                    break;
                }
                Err(error) => {
                    if had {
                        warn!("DB connection was unexpectedly closed; checking out a new one: {error}");
                    }
                    self.connection = None;
                    why = Some(error.to_string());
                    // Reconnect at once the first time; further attempts wait for the next claim.
                    if !had || nth > 0 {
                        break;
                    }
                }
            }
        }
        let why = why.unwrap_or_default();
        if let Some(fault) = self.guard.fault() {
            if self.held.is_some() || is_logged(self.refusals) {
                error!("refusing the database: error={why:?} remedy={:?}", fault.remedy());
            }
            self.forget();
            self.refusals += 1;
            return Claim::Unusable(fault);
        }
        if self.held.is_some() {
            error!("Error trying to refresh database lease: {why}");
        } else {
            if is_logged(self.tries) {
                warn!("the lease cannot be asked for: tryCount={} error={why:?}", self.tries);
            }
            self.tries += 1;
        }
        Claim::Failed
    }

    fn claimed(&mut self, claim: Claim, began: Instant) -> Claim {
        self.refusals = 0;
        match &claim {
            Claim::Held(epoch) => {
                if self.held.is_none_or(|(held, _)| held != *epoch) {
                    let id = &self.shared.statements.holder.client_id;
                    debug!("Got exclusive lease on database: client_id={id} epoch={epoch}");
                }
                (self.held, self.tries) = (Some((*epoch, began)), 0);
                DATABASE.renewed.store(began.as_nanos(), Ordering::Relaxed);
            }
            Claim::Others { epoch, address, is_valid, .. } => {
                if is_logged(self.tries) {
                    let who = if *is_valid { "another server leads" } else { "nobody leads, this server waits" };
                    info!("{who}: address={address} epoch={epoch} tryCount={}", self.tries);
                }
                self.forget();
                self.tries += 1;
            }
            Claim::Nobody | Claim::Failed | Claim::Unusable(_) | Claim::Replaced => {}
        }
        claim
    }
}

struct ReadThread {
    shared: Shared,
    /// Connection for reading the log and receiving notifications.
    connection: Option<Connection>,
    /// The newest timeline known when that connection was opened.
    timeline_tag: String,
    /// Number of consecutive reads that failed.
    failures: u64,
    /// Connection for sending notifications while this process writes the log.
    notifier: Option<Connection>,
    /// Earliest time of the next notification.
    notify_at: Instant,
    requests: Receiver<Position>,
}

impl ReadThread {
    fn run(mut self, answers: &Sender<Input>) {
        loop {
            let answer = match self.requests.try_recv() {
                Ok(last) => Some(self.read(last)),
                Err(crossbeam_channel::TryRecvError::Disconnected) => return,
                Err(crossbeam_channel::TryRecvError::Empty) => {
                    self.notify();
                    self.wait();
                    None
                }
            };
            if answer.into_iter().chain(self.news()).any(|answer| answers.send(answer).is_err()) {
                return;
            }
        }
    }

    /// Tells the other servers of new entries, no more often than they would read them.
    fn notify(&mut self) {
        let now = self.shared.clock.now();
        if now < self.notify_at || !self.shared.signal.is_set() {
            return;
        }
        let Shared { statements, signal, .. } = &self.shared;
        self.notify_at = now + statements.times.news_gap();
        signal.clear();
        // The writer needs no notifications.
        self.connection = None;
        let timeout = statements.times.duration;
        let sent = self.shared.connected(&mut self.notifier, timeout).and_then(|notifier| statements.notify(notifier));
        if let Err(why) = sent {
            // The other servers also poll the log.
            debug!("the other servers were not told of new entries: {why}");
            self.notifier = None;
        }
    }

    /// Sleeps until a read is requested, a notification is due, or one arrives from the database.
    fn wait(&self) {
        let Shared { signal, clock, .. } = &self.shared;
        let until = signal.is_set().then(|| Timespec::try_from(self.notify_at.since(clock.now())).ok()).flatten();
        let socket = self.connection.as_ref().and_then(Connection::socket);
        let woken = signal.woken();
        let mut polled = vec![PollFd::new(&woken, PollFlags::IN)];
        polled.extend(socket.as_ref().map(|socket| PollFd::new(socket, PollFlags::IN)));
        let _ = poll(&mut polled, until.as_ref());
        signal.rest();
    }

    /// Takes the notifications. Those that arrived during a read are in libpq's queue, and no longer on the socket.
    fn news(&mut self) -> Option<Input> {
        match self.connection.as_mut().map(Connection::notifications) {
            Some(Ok(all)) if all.is_empty() => None,
            Some(Ok(all)) => Some(Input::News { is_free: all.iter().any(|word| word == FREE) }),
            // The next read makes another one.
            _ => {
                self.connection = None;
                None
            }
        }
    }

    fn read(&mut self, last: Position) -> Input {
        match self.try_read(last) {
            Ok(input) => {
                self.failures = 0;
                input
            }
            Err(why) => {
                // A single failure is usual after the database has restarted.
                let level = if self.failures > 0 && is_logged(self.failures) { Level::Warn } else { Level::Debug };
                log!(level, "the log was not read: {why}");
                (self.connection, self.failures) = (None, self.failures + 1);
                Input::NotRead
            }
        }
    }

    fn try_read(&mut self, last: Position) -> Result<Input, Error> {
        let (began, after) = (self.shared.clock.now(), last.index);
        let statements = &self.shared.statements;
        let timeout = statements.times.duration;
        let tag = statements.timeline_tag();
        if tag != self.timeline_tag {
            (self.connection, self.notifier, self.timeline_tag) = (None, None, tag);
        }
        let connection = match &mut self.connection {
            Some(connection) => connection,
            None => {
                let mut connection = statements.connect(&self.shared.url, timeout)?;
                connection.run(&format!("LISTEN {}", super::statements::quoted(&statements.schema)), &[], timeout)?;
                self.connection.insert(connection)
            }
        };
        let page = statements.read(connection, last)?;
        // Entries that a failover could still lose must not be applied.
        if !page.entries.is_empty() {
            statements.await_replication(connection)?;
        }
        if page.is_anchored && !page.is_replaced && after.0 > 0 {
            return Ok(Input::Read { began, entries: page.entries, is_end: page.is_end });
        }
        // Nothing ties the page to the replica's state, and the tables may have been exchanged under the connection.
        statements.admit_with_log(connection)?;
        if page.is_replaced {
            return Ok(Input::Replaced);
        }
        if page.is_anchored {
            return Ok(Input::Read { began, entries: page.entries, is_end: page.is_end });
        }
        let Some((meta, parts)) = statements.newest_snapshot(connection)?.filter(|(meta, _)| meta.index > after) else {
            // An empty log, or one that is damaged: the replica says so.
            return Ok(Input::Read { began, entries: page.entries, is_end: page.is_end });
        };
        match statements.read_snapshot(connection, meta.index, parts)? {
            Ok(state) => Ok(Input::Snapshot(meta, Arc::new(state))),
            // A newer one took its place meanwhile, or it is damaged: it is read again.
            Err(why) => {
                warn!("the snapshot at {} cannot be read: {why}", meta.index);
                Ok(Input::NotRead)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    // R5.15
    #[test]
    fn retries_are_logged_at_growing_intervals() {
        let logged: Vec<u64> = (0..2500).filter(|tries| is_logged(*tries)).collect();
        assert_eq!(logged, [0, 1, 2, 4, 8, 16, 32, 64, 128, 256, 512, 1000, 2000]);
    }
}
