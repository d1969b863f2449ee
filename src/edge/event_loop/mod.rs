//! The event loop: one thread that owns every socket. It turns mio's events into inputs of the server state machine,
//! and the outputs of that into system calls.
//!
//! The loop blocks briefly for the audit log, and otherwise only in the poll, until the next deadline of the state
//! machine or of its own timers. An idle daemon is woken by its peers, by the watchdog and, if it has certificates, once
//! an hour. Each kind of work that clients cause gets a slice of a turn (`slice.rs`). The remainder is done in the next
//! turn, after every other source has been served.
//!
//! This file is slightly over 500 lines. It holds the loop's state and the order of a turn; the steps are in the files
//! beside it.

mod certificate_files;
mod cluster;
mod datagrams;
mod dialer;
pub(crate) mod gauges;
mod perform;
mod read_progress;
mod recursors;
mod slice;
#[cfg(test)]
mod tests;
mod traffic;
pub(super) mod upgrade;

use std::collections::VecDeque;
use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::time::Duration;

use crossbeam_channel::{Receiver, TryRecvError};
use mio::{Events, Poll, Token};

use crate::base::id::ConnId;
use crate::base::time::{Clock, Instant};
use crate::base::timers::Timers;
use crate::consensus::Notice;
use crate::server::io::{ClusterFile, Input, Listener, LogLine};
use crate::server::machine::Machine;
use crate::wire::raft::SecretFile;

use self::certificate_files::CertificateFiles;
use self::dialer::Dials;
use self::gauges::{DiskSpace, TurnTimer};
use self::read_progress::ReadProgress;
use self::recursors::RecursorSockets;
use self::slice::Slice;
use self::upgrade::Succession;
use super::consensus::channel::ConsensusChannel;
use super::consensus::proposals::Proposals;
use super::net::connections::{Connections, FIRST_TOKEN};
use super::net::dns_socket::DnsSocket;
use super::net::listener::{Acceptor, ListenSocket};
use super::net::read_batch::ReadBatch;
use super::node::NodeWorkers;
use super::storage::bootstrap_reset::BootstrapReset;
use super::sys::clock::SystemClock;
use super::sys::open_files::{self, SocketCaps};
use super::sys::signals::Signals;
use super::sys::systemd::Notifier;
use super::tls::expiry::ExpiryWarnings;
use super::workers::audit::Audit;
use super::workers::backup_folder::BackupFolder;
use super::workers::file_worker::FileWorker;
use super::workers::handler_pool::HandlerPool;
use super::workers::inbox::{InboxMessage, InboxSender, LoopWaker};
use super::workers::keyring::Keyring;
use super::workers::logging::Logs;
use super::workers::reload::Reloader;
use super::workers::snapshot_in::SnapshotReceiver;
use super::workers::snapshot_out::SnapshotReaders;

/// Poll token of the loop's waker. The owner of the poll creates the waker with it.
pub(crate) const BELL_TOKEN: Token = Token(0);
const SIGNALS_TOKEN: Token = Token(1);
/// Poll token of the first listener; the others follow.
const FIRST_LISTENER_TOKEN: usize = 2;

/// Events taken from the poll at once.
const EVENTS_MAX: usize = 1024;
/// Messages of each channel in a turn.
const MESSAGES_PER_TURN: usize = 1024;
/// Time for which a connection is served before the next one with deferred requests gets its turn.
const QUANTUM: Duration = Duration::from_micros(250);
/// Maximum interval between checks of certificate expiry, because the wall clock may be set in between.
const CERTIFICATE_CHECK_INTERVAL: Duration = Duration::from_secs(3600);
/// Interval between retries when the service manager's socket is full.
const NOTIFY_RETRY: Duration = Duration::from_millis(100);
/// Interval between retries after loading the signing key has failed.
const SIGNING_KEY_RETRY: Duration = Duration::from_secs(10);
/// Time allowed at shutdown for closed connections to write their remaining bytes.
const LAST_BYTES_WAIT: Duration = Duration::from_secs(1);

/// The event loop's own timers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Timer {
    /// Resumes accepting on a listener after a failure.
    Accept(usize),
    /// Ends the lingering close of a connection.
    Linger(ConnId),
    /// Feeds the service manager's watchdog.
    Watchdog,
    /// Retries proposals that did not fit into the consensus thread's channel.
    Proposals,
    /// Retries notifications to the service manager.
    Notify,
    /// Checks certificate expiry.
    Certificates,
    /// Reads the TLS files again that are taken up without a signal.
    CertificateFiles,
    /// Retries loading the signing key.
    SigningKey,
    /// Times out a dial or one of its addresses.
    Dial(u64),
    /// Retries inputs that did not fit into the consensus thread's channel.
    Consensus,
    /// Rechecks free space while the disk is low on it.
    Gauges,
}

/// The services with which the loop performs outputs, apart from its sockets.
#[derive(Debug)]
pub(crate) struct Services {
    /// Runs jobs.
    pub pool: HandlerPool,
    /// Sender of proposals to the consensus thread.
    pub proposals: Proposals,
    /// Sender of all other input to the consensus thread.
    pub consensus: ConsensusChannel,
    /// Worker that reads and writes small files; `None` if they cannot be stored.
    pub files: Option<FileWorker>,
    /// Worker that stores incoming snapshots; `None` if they cannot be received.
    pub snapshot_keeper: Option<SnapshotReceiver>,
    /// The disk that is watched, if any.
    pub disk: Option<DiskSpace>,
    /// The log, for monitors and the filter; `None`: monitors see nothing.
    pub logs: Option<Logs>,
    /// The audit log, where there is one.
    pub audit: Option<Audit>,
    /// The backup directory; `None` if backups cannot be taken.
    pub backups: Option<BackupFolder>,
    /// The service manager.
    pub notifier: Notifier,
    /// Signing keys; `None`: none can be made.
    pub keyring: Option<Keyring>,
    /// Reloader of the configuration; `None` if it cannot be reloaded.
    pub reloader: Option<Reloader>,
    /// Starts a successor process; `None` if this process cannot hand over.
    pub succession: Option<Succession>,
    /// Tracker of certificate expiry.
    pub expiry: ExpiryWarnings,
    /// Reader of the file that allows a lost management token to be replaced; `None` disables that.
    pub bootstrap_reset: Option<BootstrapReset>,
    /// Inbox sender for threads that the loop starts.
    pub inbox: InboxSender,
    /// The inbox of the server in this node agent's process, if there is one.
    pub own_server: Option<InboxSender>,
    /// The way to the node agent in this server's process, if there is one.
    pub own_agent: Option<crossbeam_channel::Sender<crate::server::io::ServerReport>>,
}

/// Channels from other threads. Use `crossbeam_channel::never()` for a thread that does not exist.
#[derive(Debug)]
pub(crate) struct Channels {
    /// The inbox, for messages that have no channel of their own.
    pub messages: Receiver<InboxMessage>,
    /// Notices from the consensus thread. The daemon exits if this channel disconnects unexpectedly.
    pub notices: Receiver<Vec<Notice>>,
    /// Log lines for monitors.
    pub log_lines: Receiver<Arc<LogLine>>,
}

/// The components of an event loop.
#[derive(Debug)]
pub(crate) struct LoopParts<M> {
    /// The state machine to drive.
    pub machine: M,
    /// The poll, with which `bell` is registered.
    pub poll: Poll,
    /// Waker with which other threads interrupt the poll.
    pub bell: Arc<LoopWaker>,
    /// Source of time.
    pub clock: SystemClock,
    /// Open listening sockets.
    pub listeners: Vec<(Listener, ListenSocket)>,
    /// Signals, when this loop is the process's own.
    pub signals: Option<Signals>,
    /// Channels from other threads.
    pub channels: Channels,
    /// Services that perform outputs.
    pub hands: Services,
}

/// The event loop, which drives the state machine `M`.
pub(crate) struct EventLoop<M> {
    pub(super) machine: M,
    pub(super) poll: Poll,
    waker: Arc<LoopWaker>,
    pub(super) clock: SystemClock,
    pub(super) acceptors: Vec<Acceptor>,
    /// The UDP sockets of the DNS port by the numbers of their listeners, which they outlast for the last responses.
    dns_sockets: std::collections::BTreeMap<usize, DnsSocket>,
    /// DNS responses that wait for audit lines: the listener's number, the source, the receiver and the bytes.
    held_datagrams: Vec<(usize, Option<std::net::IpAddr>, std::net::SocketAddr, Vec<u8>)>,
    recursors: RecursorSockets,
    signals: Option<Signals>,
    channels: Channels,
    pub(super) services: Services,
    pub(super) connections: Connections,
    pub(super) dials: Dials,
    pub(super) timers: Timers<Timer>,
    read_progress: ReadProgress,
    /// Inputs that result from performing outputs. They are fed in later in the turn.
    pub(super) follow_ups: VecDeque<Input<'static>>,
    /// Expiry time of the single [`Timer::Proposals`] timer.
    pub(super) proposals_timer: Option<Instant>,
    /// Expiry time of the single [`Timer::Consensus`] timer.
    pub(super) consensus_timer: Option<Instant>,
    /// Snapshots being sent to other servers.
    pub(super) snapshot_readers: SnapshotReaders,
    /// Threads that work for the node agent.
    node_workers: NodeWorkers,
    /// A write of the cluster file that did not fit into the file worker's queue.
    pub(super) cluster_to_keep: Option<ClusterFile>,
    /// A write of the cluster secret that did not fit into the file worker's queue.
    pub(super) secret_to_keep: Option<SecretFile>,
    /// Whether the disk is low on free space.
    pub(super) disk_is_short: bool,
    /// The last report of the audit log: its lost lines, and whether it has stalled.
    audit_report: (u64, bool),
    /// Time at which the status of the audit log is next compared with that report.
    audit_poll_at: Instant,
    /// ID of the signing key that failed to load.
    wanted_key: Option<String>,
    /// Whether the single [`Timer::SigningKey`] timer is set.
    key_timer_set: bool,
    /// Whether a channel may hold more messages than the last turn took.
    more_messages: bool,
    /// Whether the server has reported that it is ready.
    pub(super) ready: bool,
    /// Whether a reload has been requested and not yet started.
    pub(super) reload_wanted: bool,
    pub(super) stopping: bool,
    pub(super) gauges_at: Option<Instant>,
    certificates: CertificateFiles,
    pub(super) exit: Option<u8>,
    pub(super) reads: ReadBatch,
    /// Time at which the last input or write began.
    work_began: Instant,
    caps: SocketCaps,
}

impl<M: Machine> EventLoop<M> {
    /// Builds a loop. No connection is accepted before [`EventLoop::run`].
    ///
    /// # Errors
    /// There are too many sockets, or one cannot be registered with the poll.
    pub(crate) fn new(mut parts: LoopParts<M>) -> io::Result<EventLoop<M>> {
        if FIRST_LISTENER_TOKEN + parts.listeners.len() > FIRST_TOKEN {
            return Err(io::Error::other(format!(
                "more than {} listening sockets",
                FIRST_TOKEN - FIRST_LISTENER_TOKEN
            )));
        }
        let (mut acceptors, mut dns_sockets) = (Vec::new(), std::collections::BTreeMap::new());
        for (number, (listener, socket)) in parts.listeners.into_iter().enumerate() {
            let acceptor = Acceptor::new(listener, socket)?;
            let token = Token(FIRST_LISTENER_TOKEN + number);
            acceptor.register(parts.poll.registry(), token)?;
            if let Some(socket) = acceptor.udp() {
                dns_sockets.insert(number, DnsSocket::new(socket.try_clone()?)?);
            }
            acceptors.push(acceptor);
        }
        if let Some(signals) = &mut parts.signals {
            signals.register(parts.poll.registry(), SIGNALS_TOKEN)?;
        }
        let mut timers = Timers::default();
        timers.set(Instant::ZERO, Timer::Certificates);
        if parts.hands.notifier.watchdog_interval().is_some() {
            timers.set(Instant::ZERO, Timer::Watchdog);
        }
        let snapshot_readers = SnapshotReaders::new(&parts.hands.inbox);
        Ok(EventLoop {
            machine: parts.machine,
            poll: parts.poll,
            waker: parts.bell,
            clock: parts.clock,
            dns_sockets,
            held_datagrams: Vec::new(),
            recursors: RecursorSockets::default(),
            acceptors,
            signals: parts.signals,
            channels: parts.channels,
            services: parts.hands,
            connections: Connections::default(),
            dials: Dials::default(),
            timers,
            read_progress: ReadProgress::default(),
            follow_ups: VecDeque::new(),
            proposals_timer: None,
            consensus_timer: None,
            snapshot_readers,
            node_workers: NodeWorkers::default(),
            cluster_to_keep: None,
            secret_to_keep: None,
            disk_is_short: false,
            audit_report: (0, false),
            audit_poll_at: Instant::ZERO,
            wanted_key: None,
            key_timer_set: false,
            more_messages: false,
            ready: false,
            reload_wanted: false,
            stopping: false,
            gauges_at: None,
            certificates: CertificateFiles::default(),
            exit: None,
            reads: ReadBatch::default(),
            work_began: Instant::ZERO,
            caps: SocketCaps::of(open_files::limit(), false, false),
        })
    }

    /// Runs until the state machine asks to exit. Returns the exit status and the services to shut down.
    ///
    /// # Errors
    /// Polling failed, so the daemon can no longer receive events.
    pub(crate) fn run(mut self) -> io::Result<(u8, Services)> {
        self.adopt_certificates();
        let mut events = Events::with_capacity(EVENTS_MAX);
        self.services.notifier.running();
        self.notify_waiting();
        self.leave_clients_to_predecessor();
        self.drain_outputs();
        let mut timer = TurnTimer::start();
        while self.exit.is_none() {
            self.wait(&mut events)?;
            let began = self.clock.now();
            self.turn(&events);
            self.machine.note_turn(timer.end_turn(self.clock.now().since(began)));
        }
        self.write_last_bytes(&mut events)?;
        Ok((self.exit.unwrap_or(3), self.services))
    }

    fn wait(&mut self, events: &mut Events) -> io::Result<()> {
        let now = self.clock.now();
        self.read_progress.before_poll(now, self.connections.len());
        let busy = self.more_messages
            || !self.follow_ups.is_empty()
            || self.has_reads()
            || self.connections.has_writes()
            || self.has_pending_accepts();
        let timeout = if busy {
            Some(Duration::ZERO)
        } else {
            let next = [self.machine.poll_timeout(), self.timers.next()].into_iter().flatten().min();
            next.map(|at| at.since(now))
        };
        match self.poll.poll(events, timeout) {
            // Interrupted by a signal or because the process was stopped: events since then are not reported yet.
            Err(error) if error.kind() == ErrorKind::Interrupted => return Ok(()),
            polled => polled?,
        }
        self.read_progress.after_poll(events.iter().count(), EVENTS_MAX);
        // The poll may return early, because the kernel caps the timeout.
        let end = timeout.filter(|_| events.is_empty()).map(|timeout| now + timeout);
        if let Some(end) = end.filter(|end| *end <= self.clock.now()) {
            self.read_progress.was_quiet(end);
        }
        Ok(())
    }

    fn has_reads(&self) -> bool {
        self.connections.has_reads() || !self.reads.is_empty()
    }

    /// Whether a slice has time for more work. The last bytes of a process are not rationed.
    fn has_time(&self, slice: &mut Slice) -> bool {
        slice.allows(self.work_began) || self.exit.is_some()
    }

    /// Serves the connections whose requests the state machine has deferred, each for about the same time.
    fn serve_deferred(&mut self) {
        let (mut slice, mut quantum_end) = (Slice::default(), Instant::ZERO);
        while self.machine.has_deferred() && slice.allows(self.work_began) {
            let now = self.clock.now();
            let is_same = now < quantum_end;
            if !is_same {
                quantum_end = now + QUANTUM;
            }
            self.feed(Input::Resume { is_same });
        }
    }

    fn has_pending_accepts(&self) -> bool {
        self.acceptors.iter().any(|acceptor| acceptor.ready && acceptor.paused_until.is_none())
    }

    fn turn(&mut self, events: &Events) {
        let mut signals = false;
        let (mut broken, mut of_recursors) = (Vec::new(), Vec::new());
        for event in events {
            match event.token() {
                BELL_TOKEN => {}
                SIGNALS_TOKEN => signals = true,
                Token(number) if number & recursors::TOKEN_BIT != 0 => of_recursors.push(event.token()),
                Token(number) => {
                    match number.checked_sub(FIRST_LISTENER_TOKEN).and_then(|at| self.acceptors.get_mut(at)) {
                        Some(acceptor) => acceptor.ready = true,
                        None => broken.extend(self.connections.note(event)),
                    }
                }
            }
        }
        self.report_gauges();
        for conn in broken {
            self.check_broken(conn);
        }
        if signals {
            self.handle_signals();
        }
        self.drain_channels();
        self.poll_dials();
        of_recursors.into_iter().for_each(|token| self.serve_recursor(token));
        // A connection accepted in this turn may already have sent data, which the next poll reports.
        let accepts_pending = self.has_pending_accepts();
        self.accept();
        let completes_pass = self.read_sockets();
        self.serve_deferred();
        if completes_pass && self.machine.has_deferred() {
            self.read_progress.after_deferring(self.work_began);
        } else if completes_pass {
            self.read_progress.after_reads(accepts_pending || self.has_reads(), self.work_began);
        }
        self.fire_timers();
        for _ in 0..self.follow_ups.len() {
            if let Some(input) = self.follow_ups.pop_front() {
                self.feed(input);
            }
        }
        self.write_sockets();
    }

    /// Passes an input to the state machine and performs the resulting outputs.
    pub(super) fn feed(&mut self, input: Input<'_>) {
        self.work_began = self.clock.now();
        self.machine.handle_input(self.work_began, self.clock.wall(), input);
        self.drain_outputs();
    }

    fn handle_signals(&mut self) {
        let Some(caught) = self.signals.as_mut().map(Signals::take) else { return };
        if caught.machine_stops {
            self.feed(Input::MachineStops);
        }
        for _ in 0..caught.stop {
            let leaves = caught.leaves && !self.stopping;
            self.begin_to_stop();
            self.feed(if leaves { Input::Leave } else { Input::Stop });
        }
        if caught.dump_metrics {
            self.feed(Input::DumpMetrics);
        }
        if caught.hand_over {
            self.hand_over();
        }
        if caught.reload {
            self.reopen_audit();
        }
        if caught.reload && !self.stopping {
            self.reload_wanted = true;
            self.start_reload();
        }
    }

    /// Notifies the service manager of the shutdown, once.
    pub(super) fn begin_to_stop(&mut self) {
        if !std::mem::replace(&mut self.stopping, true) {
            self.services.notifier.stopping();
            self.notify_waiting();
        }
    }

    fn drain_channels(&mut self) {
        self.waker.rearm();
        let (mut slice, mut taken) = (Slice::default(), 0);
        self.more_messages = loop {
            if taken == MESSAGES_PER_TURN || !self.has_time(&mut slice) {
                break true;
            }
            let Ok(message) = self.channels.messages.try_recv() else { break false };
            taken += 1;
            self.handle_message(message);
        };
        self.drain_notices();
        // A crash later in this turn must not lose the lines of committed writes.
        self.flush_audit();
        let mut slice = Slice::default();
        for _ in 0..MESSAGES_PER_TURN {
            let Ok(line) = self.channels.log_lines.try_recv() else { return };
            self.feed(Input::LogLine(line));
            if !self.has_time(&mut slice) {
                break;
            }
        }
        self.more_messages = true;
    }

    fn drain_notices(&mut self) {
        for _ in 0..MESSAGES_PER_TURN {
            match self.channels.notices.try_recv() {
                Ok(notices) => self.feed(Input::Notices(notices)),
                Err(TryRecvError::Empty) => return,
                Err(TryRecvError::Disconnected) => {
                    if self.exit.is_none() && !self.stopping {
                        log::error!("the consensus thread has ended: this server cannot write any more");
                        self.exit = Some(3);
                    }
                    self.channels.notices = crossbeam_channel::never();
                    return;
                }
            }
        }
        self.more_messages = true;
    }

    fn handle_message(&mut self, message: InboxMessage) {
        match message {
            InboxMessage::Ran { job, outcome } => self.feed(Input::Ran { job, outcome: *outcome }),
            InboxMessage::Receipt(receipt) => drop(receipt),
            InboxMessage::SigningKey { result: Ok((signer, cipher)), .. } => self.feed(Input::Keys { signer, cipher }),
            InboxMessage::SigningKey { fresh: true, result: Err(error), .. } => {
                log::error!("cannot make a new key: error=\"{error}\"");
                self.feed(Input::NoKey { error });
            }
            InboxMessage::SigningKey { wanted, result: Err(error), .. } => self.retry_signing_key(wanted, &error),
            InboxMessage::Reloaded(result) => self.end_reload(result),
            InboxMessage::ServicesRead(result) => self.end_services_reload(result),
            InboxMessage::Succeeded(result) => self.end_succession(result),
            InboxMessage::KeysFetched(source, result) => self.feed(Input::KeysFetched(source, result)),
            InboxMessage::Renewed(result) => self.end_renewal(result),
            InboxMessage::CertificatesRead(readings) => self.end_certificate_reading(*readings),
            InboxMessage::SavedBeforeRestore { id, result } => self.feed(Input::SavedBeforeRestore { id, result }),
            InboxMessage::BackedUp(report) => self.feed(Input::BackedUp(*report)),
            InboxMessage::Node(input) => self.feed_node(input),
            InboxMessage::Resolved { ticket, result } => self.resolved(ticket, result),
            InboxMessage::AuditSynced(ticket, is_durable) => self.feed(Input::AuditSynced { ticket, is_durable }),
            InboxMessage::Order(order) => self.feed(Input::Order(order)),
            InboxMessage::FromOwnServer(report) => self.feed(Input::FromOwnServer(report)),
            InboxMessage::ClusterKept => self.feed_file_reply(Input::ClusterKept),
            InboxMessage::SecretKept => self.feed_file_reply(Input::SecretKept),
            InboxMessage::KeyFiles(files) => self.feed_file_reply(Input::KeyFiles(files)),
            InboxMessage::KeyKept { key_id, error } => self.feed_file_reply(Input::KeyKept { key_id, error }),
            InboxMessage::SnapshotChunk { ticket, number, bytes, last } => {
                self.feed(Input::SnapshotChunk { ticket, number, bytes, last });
            }
            InboxMessage::SnapshotWhole { ticket, result } => self.feed(Input::SnapshotWhole { ticket, result }),
        }
    }

    /// Logs that a key failed to load and schedules a retry. Repeated failures share one timer.
    pub(super) fn retry_signing_key(&mut self, wanted: Option<String>, error: &str) {
        log::error!("cannot read or make the signing key: error=\"{error}\" retry={SIGNING_KEY_RETRY:?}");
        self.wanted_key = wanted;
        if !std::mem::replace(&mut self.key_timer_set, true) {
            self.timers.set(self.clock.now() + SIGNING_KEY_RETRY, Timer::SigningKey);
        }
    }

    fn fire_timers(&mut self) {
        // Later deadlines wait for the next turn, which follows at once: unread input may still cancel them.
        let (now, read_until) = (self.clock.now(), self.read_progress.read_until());
        while let Some((_, timer)) = self.timers.pop_due(read_until) {
            self.handle_timer(now, timer);
        }
        if self.machine.poll_timeout().is_some_and(|at| at <= read_until) {
            self.feed(Input::Heard(read_until));
            self.feed(Input::Timeout);
        }
        // The consensus thread may have drained its channels meanwhile.
        self.retry_consensus(now);
        self.retry_proposals(now);
    }

    fn handle_timer(&mut self, now: Instant, timer: Timer) {
        match timer {
            Timer::Accept(number) => {
                if let Some(acceptor) = self.acceptors.get_mut(number) {
                    acceptor.paused_until = None;
                }
            }
            Timer::Linger(conn) => self.continue_lingering(conn),
            Timer::Dial(ticket) => self.dial_timed_out(now, ticket),
            Timer::Watchdog => {
                self.services.notifier.feed_watchdog();
                self.notify_waiting();
                if let Some(interval) = self.services.notifier.watchdog_interval() {
                    self.timers.set(now + interval, Timer::Watchdog);
                }
            }
            // Every turn retries; the timer only ensures that a turn happens.
            Timer::Proposals => self.proposals_timer = None,
            Timer::Consensus => self.consensus_timer = None,
            Timer::Gauges => {}
            Timer::Notify => self.notify_waiting(),
            Timer::Certificates => self.check_certificates(),
            Timer::CertificateFiles => self.start_certificate_reading(),
            Timer::SigningKey => {
                self.key_timer_set = false;
                let wanted = self.wanted_key.take();
                self.fetch_signing_key(wanted, false);
            }
        }
    }

    fn check_certificates(&mut self) {
        let wall = self.clock.wall();
        for (level, text) in self.services.expiry.due(wall) {
            log::log!(level, "{text}");
        }
        if let Some(wait) = self.services.expiry.next(wall) {
            self.timers.set(self.clock.now() + wait.min(CERTIFICATE_CHECK_INTERVAL), Timer::Certificates);
        }
    }

    /// Sends queued notifications to the service manager, and schedules a retry if some remain.
    pub(super) fn notify_waiting(&mut self) {
        if self.services.notifier.send_waiting() {
            self.timers.set(self.clock.now() + NOTIFY_RETRY, Timer::Notify);
        }
    }

    fn write_last_bytes(&mut self, events: &mut Events) -> io::Result<()> {
        self.give_up_dials();
        self.write_sockets();
        self.connections.keep_tails();
        let deadline = self.clock.now() + LAST_BYTES_WAIT;
        while self.connections.tails() > 0 && self.clock.now() < deadline {
            match self.poll.poll(events, Some(deadline.since(self.clock.now()))) {
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                polled => polled?,
            }
            for event in &*events {
                self.connections.note(event);
            }
            self.read_sockets();
            self.write_sockets();
            self.connections.keep_tails();
        }
        Ok(())
    }
}
