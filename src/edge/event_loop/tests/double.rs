//! A test double of the server state machine. It echoes bytes, records its inputs and emits the outputs that a test
//! asks for.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::net::{SocketAddr, TcpStream};
use std::sync::{Arc, Condvar, Mutex, MutexGuard};
use std::thread::JoinHandle;
use std::time::Duration;

use arc_swap::ArcSwap;
use mio::Poll;

use crate::base::id::ConnId;
use crate::base::time::{Instant, WallTime};
use crate::server::io::{Input, Listener, Output};
use crate::server::machine::{HandshakeStage, Machine};
use crate::state::State;

use crate::edge::consensus::channel::ConsensusChannel;
use crate::edge::consensus::proposals::Proposals;
use crate::edge::event_loop::{BELL_TOKEN, Channels, EventLoop, LoopParts, Services};
use crate::edge::net::listener::listen;
use crate::edge::sys::clock::SystemClock;
use crate::edge::sys::systemd::Notifier;
use crate::edge::tls::expiry::ExpiryWarnings;
use crate::edge::workers::handler_pool::HandlerPool;
use crate::edge::workers::inbox::{InboxSender, LoopWaker};

/// Maximum time that a test waits for an expected event.
const DEADLINE: Duration = Duration::from_secs(60);

/// The inputs that the double has recorded, and its pending actions.
#[derive(Default)]
pub(in crate::edge) struct Seen {
    pub(super) accepted: Vec<(ConnId, SocketAddr)>,
    pub(super) received: BTreeMap<ConnId, usize>,
    pub(in crate::edge) ended: Vec<ConnId>,
    pub(in crate::edge) failed: Vec<ConnId>,
    pub(super) dialled: Vec<(u64, ConnId, SocketAddr)>,
    pub(super) dial_failed: Vec<(u64, String)>,
    /// Free disk space in each `Input::Process`.
    pub(super) disk_looks: Vec<Option<u64>>,
    /// Every other input, as `Debug` prints it.
    pub(in crate::edge) others: Vec<String>,
    pub(super) echo: bool,
    /// Connections whose bytes count as a TLS handshake. Each of them takes longer than a turn allows for all.
    pub(super) handshaking: Vec<ConnId>,
    /// The connection of each `Input::Received` and `None` for each write, while `handshaking` is not empty.
    pub(super) order: Vec<Option<ConnId>>,
    /// Connections of which the first that sends bytes has the others closed.
    pub(super) rivals: Vec<ConnId>,
    /// Bytes that the sockets have taken.
    pub(in crate::edge) sent: BTreeMap<ConnId, usize>,
    to_do: VecDeque<ToDo>,
}

enum ToDo {
    Output(Output),
    Send(ConnId, Vec<u8>),
}

type Shared = Arc<(Mutex<Seen>, Condvar)>;

fn lock(shared: &Shared) -> MutexGuard<'_, Seen> {
    shared.0.lock().unwrap()
}

/// The double.
pub(in crate::edge) struct Double {
    shared: Shared,
    outputs: VecDeque<Output>,
    out: BTreeMap<ConnId, (Vec<u8>, usize)>,
}

impl Double {
    fn send(&mut self, conn: ConnId, bytes: &[u8]) {
        self.out.entry(conn).or_default().0.extend_from_slice(bytes);
        self.outputs.push_back(Output::Flush(conn));
    }
}

impl Machine for Double {
    fn handle_input(&mut self, _: Instant, _: WallTime, input: Input<'_>) {
        let shared = Arc::clone(&self.shared);
        let mut seen = lock(&shared);
        match input {
            Input::Accepted { conn, peer, .. } => seen.accepted.push((conn, peer)),
            Input::Received { conn, bytes } => {
                *seen.received.entry(conn).or_default() += bytes.len();
                if !seen.handshaking.is_empty() {
                    seen.order.push(Some(conn));
                }
                if seen.handshaking.contains(&conn) {
                    std::thread::sleep(Duration::from_millis(3));
                }
                if seen.rivals.contains(&conn) {
                    let others = std::mem::take(&mut seen.rivals).into_iter().filter(|other| *other != conn);
                    self.outputs.extend(others.map(|conn| Output::Close {
                        conn,
                        linger: conn.0 % 2 == 0,
                        abort: false,
                    }));
                }
                if seen.echo {
                    self.send(conn, bytes);
                }
            }
            Input::Eof { conn } => seen.ended.push(conn),
            Input::Failed { conn, .. } => seen.failed.push(conn),
            Input::Dialled { ticket, conn, peer } => seen.dialled.push((ticket, conn, peer)),
            Input::DialFailed { ticket, error } => seen.dial_failed.push((ticket, error)),
            Input::Timeout => {
                for to_do in std::mem::take(&mut seen.to_do) {
                    match to_do {
                        ToDo::Output(output) => self.outputs.push_back(output),
                        ToDo::Send(conn, bytes) => self.send(conn, &bytes),
                    }
                }
            }
            Input::Heard(_) | Input::DiskSpace { .. } => {}
            Input::Process(stats) => seen.disk_looks.push(stats.disk_free_bytes),
            other => seen.others.push(format!("{other:?}")),
        }
        shared.1.notify_all();
    }

    fn poll_output(&mut self) -> Option<Output> {
        self.outputs.pop_front()
    }

    fn poll_timeout(&self) -> Option<Instant> {
        (!lock(&self.shared).to_do.is_empty()).then_some(Instant::ZERO)
    }

    fn to_send(&self, conn: ConnId) -> &[u8] {
        self.out.get(&conn).map_or(&[], |(bytes, at)| &bytes[*at..])
    }

    fn sent(&mut self, _: Instant, conn: ConnId, bytes: usize) {
        if let Some((waiting, at)) = self.out.get_mut(&conn) {
            *at += bytes;
            if *at == waiting.len() {
                (*waiting, *at) = (Vec::new(), 0);
            }
        }
        let mut seen = lock(&self.shared);
        *seen.sent.entry(conn).or_default() += bytes;
        if !seen.handshaking.is_empty() {
            seen.order.push(None);
        }
        self.shared.1.notify_all();
    }

    fn handshake_stage(&self, conn: ConnId) -> Option<HandshakeStage> {
        lock(&self.shared).handshaking.contains(&conn).then_some(HandshakeStage::New)
    }
}

/// A running loop with a double in it.
pub(in crate::edge) struct Rig {
    shared: Shared,
    waker: Arc<LoopWaker>,
    pub(in crate::edge) address: SocketAddr,
    thread: Option<JoinHandle<io::Result<u8>>>,
}

/// The parts of a loop with a double in it, for a test to change before they run.
pub(in crate::edge) struct RigParts {
    shared: Shared,
    pub(in crate::edge) parts: LoopParts<Double>,
    address: SocketAddr,
}

impl RigParts {
    pub(in crate::edge) fn new() -> RigParts {
        let shared: Shared = Arc::default();
        lock(&shared).echo = true;
        let poll = Poll::new().unwrap();
        let waker = Arc::new(LoopWaker::new(poll.registry(), BELL_TOKEN).unwrap());
        let (inbox, messages) = InboxSender::new(Arc::clone(&waker));
        let current_state = Arc::new(ArcSwap::from_pointee(State::default()));
        let pool = HandlerPool::start(1, 4, &current_state, &inbox).unwrap();
        let listener = listen("127.0.0.1:0".parse().unwrap()).unwrap();
        let address = listener.local_addr().unwrap();
        let machine = Double { shared: Arc::clone(&shared), outputs: VecDeque::new(), out: BTreeMap::new() };
        let services = Services {
            audit: None,
            pool,
            proposals: Proposals::new(Box::new(|_, proposals| Err(proposals))),
            consensus: ConsensusChannel::new().0,
            files: None,
            snapshot_keeper: None,
            disk: None,
            logs: None,
            notifier: Notifier::default(),
            keyring: None,
            reloader: None,
            expiry: ExpiryWarnings::default(),
            succession: None,
            bootstrap_reset: None,
            backups: None,
            inbox,
            own_server: None,
            own_agent: None,
        };
        let channels =
            Channels { messages, notices: crossbeam_channel::never(), log_lines: crossbeam_channel::never() };
        let parts = LoopParts {
            machine,
            poll,
            bell: waker,
            clock: SystemClock::start(),
            listeners: vec![(Listener::Rpc, listener.into())],
            signals: None,
            channels,
            hands: services,
        };
        RigParts { shared, parts, address }
    }

    pub(in crate::edge) fn start(self) -> Rig {
        let RigParts { shared, parts, address } = self;
        let waker = Arc::clone(&parts.bell);
        let thread = std::thread::spawn(move || {
            let (status, services) = EventLoop::new(parts)?.run()?;
            assert!(services.pool.stop());
            Ok(status)
        });
        Rig { shared, waker, address, thread: Some(thread) }
    }
}

impl Rig {
    pub(in crate::edge) fn start() -> Rig {
        RigParts::new().start()
    }

    pub(in crate::edge) fn seen(&self) -> MutexGuard<'_, Seen> {
        lock(&self.shared)
    }

    /// Makes the double emit `output`.
    pub(in crate::edge) fn perform(&self, output: Output) {
        self.perform_together([output]);
    }

    /// Makes the double emit `outputs` in the same turn.
    pub(super) fn perform_together(&self, outputs: impl IntoIterator<Item = Output>) {
        self.seen().to_do.extend(outputs.into_iter().map(ToDo::Output));
        self.waker.ring();
    }

    pub(in crate::edge) fn send(&self, conn: ConnId, bytes: Vec<u8>) {
        self.seen().to_do.push_back(ToDo::Send(conn, bytes));
        self.waker.ring();
    }

    /// Makes the double emit an audit line and a reply of one byte in the same turn.
    pub(super) fn answer_audited(&self, conn: ConnId, line: String, closes: bool) {
        let close = closes.then_some(ToDo::Output(Output::Close { conn, linger: true, abort: false }));
        self.seen()
            .to_do
            .extend([ToDo::Output(Output::Audit(line)), ToDo::Send(conn, vec![0])].into_iter().chain(close));
        self.waker.ring();
    }

    /// Waits until `happened` is true of the recorded inputs.
    pub(in crate::edge) fn wait(&self, what: &str, mut happened: impl FnMut(&Seen) -> bool) {
        let waited = self.shared.1.wait_timeout_while(self.seen(), DEADLINE, |seen| !happened(seen)).unwrap();
        assert!(!waited.1.timed_out(), "{what} did not happen");
    }

    /// A connection, and the id that the loop gave it.
    pub(in crate::edge) fn connect(&self) -> (TcpStream, ConnId) {
        let stream = TcpStream::connect(self.address).unwrap();
        stream.set_read_timeout(Some(DEADLINE)).unwrap();
        let ours = stream.local_addr().unwrap();
        let mut conn = None;
        self.wait("the accept", |seen| {
            conn = seen.accepted.iter().find(|(_, peer)| *peer == ours).map(|(conn, _)| *conn);
            conn.is_some()
        });
        (stream, conn.unwrap())
    }

    pub(in crate::edge) fn stop(mut self) -> u8 {
        self.perform(Output::Exit { status: 0 });
        self.thread.take().unwrap().join().unwrap().unwrap()
    }
}
