//! Integration with the service manager: notifications (`sd_notify(3)`), the watchdog, and socket activation
//! (`sd_listen_fds(3)`).
//!
//! Notifying never blocks. A datagram that does not fit into the manager's socket is queued, and a later one replaces
//! it if that loses nothing. Without a service manager everything here is a no-op.
//!
//! The manager sees one process, which may have two event loops. It is ready once both are, it reloads while either
//! does, and its watchdog is fed only while both run.

use std::collections::VecDeque;
use std::env;
use std::ffi::OsStr;
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::{SocketAddr as UnixAddress, UnixDatagram};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use sd_notify::NotifyState;

use crate::server::io::Listener;

use super::os;
use crate::edge::net::listener::ListenSocket;

/// Maximum number of queued datagrams. The oldest is dropped first.
const WAITING_MAX: usize = 16;

/// Number of watchdog intervals by which a slow start's timeout is extended.
const TURNS_OF_A_LONG_START: u32 = 4;

/// One event loop's handle on the notifications of its process.
#[derive(Debug)]
pub(crate) struct Notifier {
    process: Arc<Mutex<Process>>,
    /// The index of this loop in [`Process::loops`].
    at: usize,
}

/// The state of the process, as the service manager has been told.
#[derive(Debug, Default)]
struct Process {
    socket: Option<UnixDatagram>,
    waiting: VecDeque<String>,
    watchdog: Option<Duration>,
    loops: Vec<LoopState>,
    sent_ready: bool,
    sent_stopping: bool,
    /// Whether another process has become the main process of the service.
    passed_on: bool,
    /// Whether only a reload can make the process ready.
    needs_operator: bool,
}

/// The last report of one event loop.
#[derive(Debug, Default)]
struct LoopState {
    /// Whether the loop has its listeners, and has not ended.
    is_running: bool,
    is_ready: bool,
    is_reloading: bool,
    /// Whether the loop has given a sign of life since the last `WATCHDOG=1`.
    has_fed: bool,
    status: String,
}

impl Default for Notifier {
    fn default() -> Notifier {
        Notifier::of(Process::default())
    }
}

impl Drop for Notifier {
    fn drop(&mut self) {
        self.process().loops[self.at].is_running = false;
    }
}

impl Notifier {
    /// Creates the process's notifier from the environment variables that the service manager has set.
    pub(crate) fn from_environment() -> Notifier {
        let watchdog = sd_notify::watchdog_enabled();
        let Some(address) = env::var_os("NOTIFY_SOCKET") else { return Notifier::default() };
        Notifier::to(&address, watchdog).unwrap_or_else(|error| {
            let socket = address.display();
            log::warn!("cannot notify the service manager: socket={socket} error=\"{error}\"");
            Notifier::default()
        })
    }

    /// Creates a notifier for the socket at `address`. A leading `@` denotes an abstract name.
    ///
    /// # Errors
    /// The socket does not exist.
    pub(crate) fn to(address: &OsStr, watchdog: Option<Duration>) -> io::Result<Notifier> {
        let socket = UnixDatagram::unbound()?;
        socket.set_nonblocking(true)?;
        match address.as_bytes() {
            [b'@', name @ ..] => socket.connect_addr(&UnixAddress::from_abstract_name(name)?)?,
            _ => socket.connect(address)?,
        }
        let watchdog = watchdog.filter(|timeout| !timeout.is_zero());
        Ok(Notifier::of(Process { socket: Some(socket), watchdog, ..Process::default() }))
    }

    fn of(process: Process) -> Notifier {
        Notifier { process: Arc::new(Mutex::new(Process { loops: vec![LoopState::default()], ..process })), at: 0 }
    }

    /// Returns the handle of a further loop. Call it before any loop runs.
    pub(crate) fn split_off(&self) -> Notifier {
        let mut process = self.process();
        process.loops.push(LoopState::default());
        Notifier { process: Arc::clone(&self.process), at: process.loops.len() - 1 }
    }

    fn process(&self) -> MutexGuard<'_, Process> {
        self.process.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the interval at which to feed the watchdog, which is half of its timeout.
    pub(crate) fn watchdog_interval(&self) -> Option<Duration> {
        self.process().watchdog_interval()
    }

    /// Records that the loop has opened its listeners and begins to run.
    pub(crate) fn running(&self) {
        self.advance(|process| process.loops[self.at].is_running = true);
    }

    /// Records that the loop serves requests.
    pub(crate) fn ready(&self) {
        self.advance(|process| process.loops[self.at].is_ready = true);
    }

    /// Ends the start although the loop does not serve, because systemd passes no reload on before that (`unit_reload`).
    pub(crate) fn needs_operator(&self) {
        self.advance(|process| process.needs_operator = true);
    }

    /// Makes a change, and sends `READY=1` if that ends the start.
    fn advance(&self, change: impl FnOnce(&mut Process)) {
        let mut process = self.process();
        change(&mut process);
        let has_started = process.loops.iter().all(|one| one.is_running && (one.is_ready || process.needs_operator));
        if has_started && !process.sent_stopping && !std::mem::replace(&mut process.sent_ready, true) {
            process.tell(&[NotifyState::Ready]);
        }
    }

    /// Sends `RELOADING=1`, with the time that the manager compares the end with. A reload during startup is not
    /// reported, so that it does not end the startup.
    pub(crate) fn reloading(&self) {
        let mut process = self.process();
        if !process.sent_ready || process.sent_stopping {
            return;
        }
        process.loops[self.at].is_reloading = true;
        match NotifyState::monotonic_usec_now() {
            Ok(now) => process.tell(&[NotifyState::Reloading, now]),
            Err(_) => process.tell(&[NotifyState::Reloading]),
        }
    }

    /// Sends `READY=1` at the end of a reload, unless another loop still reloads.
    pub(crate) fn reloaded(&self) {
        let mut process = self.process();
        let was_reported = std::mem::take(&mut process.loops[self.at].is_reloading);
        if was_reported && !process.sent_stopping && process.loops.iter().all(|one| !one.is_reloading) {
            process.tell(&[NotifyState::Ready]);
        }
    }

    /// Sends `STOPPING=1`, once.
    pub(crate) fn stopping(&self) {
        let mut process = self.process();
        if !std::mem::replace(&mut process.sent_stopping, true) {
            process.tell(&[NotifyState::Stopping]);
        }
    }

    /// Sends `MAINPID=`, which makes `pid` the main process. This process sends nothing afterwards.
    pub(crate) fn pass_on(&self, pid: u32) {
        let mut process = self.process();
        process.tell(&[NotifyState::MainPid(pid)]);
        process.passed_on = true;
    }

    /// Sends `STATUS=`, one line with the texts of all loops.
    pub(crate) fn status(&self, text: &str) {
        let mut process = self.process();
        process.loops[self.at].status = text.replace(char::is_control, " ");
        let texts = process.loops.iter().map(|one| one.status.as_str()).filter(|text| !text.is_empty());
        let line = Vec::from_iter(texts).join("; ");
        // Only the last one counts.
        process.waiting.retain(|waiting| !waiting.starts_with("STATUS="));
        process.tell(&[NotifyState::Status(&line)]);
    }

    /// Gives the loop's sign of life, and sends `WATCHDOG=1` once every running loop has.
    ///
    /// Also extends the start by a few intervals, because killing a server that waits for others would not help it.
    pub(crate) fn feed_watchdog(&self) {
        let mut process = self.process();
        process.loops[self.at].has_fed = true;
        // A second notification is useless while one is queued.
        if process.loops.iter().any(|one| one.is_running && !one.has_fed) || !process.waiting.is_empty() {
            return;
        }
        process.loops.iter_mut().for_each(|one| one.has_fed = false);
        if let Some(interval) = process.watchdog_interval().filter(|_| !process.sent_ready) {
            let micros = u32::try_from((interval * TURNS_OF_A_LONG_START).as_micros()).unwrap_or(u32::MAX);
            process.tell(&[NotifyState::ExtendTimeoutUsec(micros)]);
        }
        process.tell(&[NotifyState::Watchdog]);
    }

    /// Sends as many queued datagrams as fit. Returns whether some remain.
    pub(crate) fn send_waiting(&self) -> bool {
        self.process().send_waiting()
    }
}

impl Process {
    fn watchdog_interval(&self) -> Option<Duration> {
        self.watchdog.map(|timeout| timeout / 2)
    }

    fn tell(&mut self, states: &[NotifyState<'_>]) {
        if self.socket.is_none() || self.passed_on {
            return;
        }
        if self.waiting.len() >= WAITING_MAX {
            self.waiting.pop_front();
        }
        self.waiting.push_back(states.iter().map(|state| format!("{state}\n")).collect());
        self.send_waiting();
    }

    fn send_waiting(&mut self) -> bool {
        let Some(socket) = &self.socket else { return false };
        while let Some(text) = self.waiting.front() {
            match socket.send(text.as_bytes()) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => return true,
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                // A manager that is gone needs to be told nothing.
                Ok(_) | Err(_) => drop(self.waiting.pop_front()),
            }
        }
        false
    }
}

/// The names of listeners, for sockets that others have opened (`FileDescriptorName=`).
const NAMES: [(&str, Listener); 6] = [
    ("rpc", Listener::Rpc),
    ("http", Listener::Http),
    ("unix", Listener::Local),
    ("consul", Listener::Consul),
    ("consul-https", Listener::ConsulHttps),
    ("dns", Listener::Dns),
];

/// The name of a listener.
pub(in crate::edge) fn name_of(listener: Listener) -> &'static str {
    NAMES.iter().find(|(_, named)| *named == listener).map_or("", |(name, _)| name)
}

/// Takes over the inherited `descriptor` as the listener called `name`.
pub(in crate::edge) fn socket_named(name: &str, descriptor: i32) -> Result<(Listener, ListenSocket), String> {
    let Some((_, listener)) = NAMES.iter().find(|(known, _)| *known == name) else {
        return Err(format!(
            "descriptor {descriptor} is named {name:?}, not \"rpc\", \"http\", \"consul\", \"dns\" or \"unix\""
        ));
    };
    let socket = match listener {
        Listener::Dns => os::inherited_udp(descriptor)
            .map(ListenSocket::Udp)
            .or_else(|_| os::inherited_listener(descriptor).map(ListenSocket::Tcp)),
        Listener::Local => os::inherited_unix_listener(descriptor).map(ListenSocket::Unix),
        Listener::Rpc | Listener::Http | Listener::Consul | Listener::ConsulHttps => {
            os::inherited_listener(descriptor).map(ListenSocket::Tcp)
        }
    };
    let socket = socket.map_err(|error| format!("descriptor {descriptor} ({name}): {error}"))?;
    Ok((*listener, socket))
}

/// Returns the sockets that the service manager opened, identified by the names `rpc`, `http`, `consul`, `dns` and `unix`
/// (`FileDescriptorName=`).
///
/// # Errors
/// The environment is malformed, a name is unknown, or a descriptor is not a listening socket of the right kind.
pub(crate) fn inherited_listeners() -> Result<Vec<(Listener, ListenSocket)>, String> {
    let wrong = |why: &dyn std::fmt::Display| format!("socket activation: {why}");
    let named = sd_notify::listen_fds_with_names().map_err(|error| wrong(&error))?;
    named.into_iter().map(|(descriptor, name)| socket_named(&name, descriptor).map_err(|why| wrong(&why))).collect()
}

/// Returns the local address of a TCP or UDP socket.
///
/// # Errors
/// The socket is a Unix domain socket, or an I/O error occurs.
pub(crate) fn address_of(socket: &ListenSocket) -> io::Result<SocketAddr> {
    match socket {
        ListenSocket::Tcp(socket) => socket.local_addr(),
        ListenSocket::Udp(socket) => socket.local_addr(),
        ListenSocket::Unix(_) => Err(ErrorKind::Unsupported.into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn receive(socket: &UnixDatagram) -> String {
        let mut buffer = [0; 4096];
        let count = socket.recv(&mut buffer).unwrap();
        String::from_utf8(buffer[..count].to_vec()).unwrap()
    }

    // R6.21
    #[test]
    fn datagrams_come_in_order() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("notify");
        let manager = UnixDatagram::bind(&path).unwrap();
        let notifier = Notifier::to(path.as_os_str(), Some(Duration::from_secs(30))).unwrap();
        assert_eq!(notifier.watchdog_interval(), Some(Duration::from_secs(15)));
        notifier.running();
        // A reload during the start says nothing.
        notifier.reloading();
        notifier.reloaded();
        notifier.feed_watchdog();
        notifier.status("leader\nhf1");
        notifier.ready();
        notifier.feed_watchdog();
        notifier.reloading();
        notifier.reloaded();
        notifier.stopping();
        assert_eq!(receive(&manager), "EXTEND_TIMEOUT_USEC=60000000\n");
        assert_eq!(receive(&manager), "WATCHDOG=1\n");
        assert_eq!(receive(&manager), "STATUS=leader hf1\n");
        assert_eq!(receive(&manager), "READY=1\n");
        assert_eq!(receive(&manager), "WATCHDOG=1\n");
        let reloading = receive(&manager);
        let usec = reloading.strip_prefix("RELOADING=1\nMONOTONIC_USEC=").unwrap().trim_end();
        assert!(usec.parse::<u64>().unwrap() > 0);
        assert_eq!(receive(&manager), "READY=1\n");
        assert_eq!(receive(&manager), "STOPPING=1\n");
    }

    #[test]
    fn two_loops_report_as_one_process() {
        type Report = fn(&Notifier);
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("notify");
        let manager = UnixDatagram::bind(&path).unwrap();
        let server = Notifier::to(path.as_os_str(), None).unwrap();
        let agent = server.split_off();
        let sent = |by: &Notifier, report: Report| {
            report(by);
            by.process().tell(&[NotifyState::Custom("END")]);
            let all = std::iter::repeat_with(|| receive(&manager)).take_while(|text| text != "END\n");
            all.map(|text| text.lines().next().unwrap().to_owned()).collect::<String>()
        };
        let steps: [(&Notifier, Report, &str); 15] = [
            (&server, Notifier::running, ""),
            (&server, Notifier::ready, ""),
            (&agent, Notifier::running, ""),
            (&agent, Notifier::ready, "READY=1"),
            (&agent, |it| it.status("relay"), "STATUS=relay"),
            (&server, |it| it.status("leader"), "STATUS=leader; relay"),
            (&agent, Notifier::feed_watchdog, ""),
            (&agent, Notifier::feed_watchdog, ""),
            (&server, Notifier::feed_watchdog, "WATCHDOG=1"),
            (&server, Notifier::reloading, "RELOADING=1"),
            (&agent, Notifier::reloading, "RELOADING=1"),
            (&server, Notifier::reloaded, ""),
            (&agent, Notifier::reloaded, "READY=1"),
            (&agent, Notifier::stopping, "STOPPING=1"),
            (&server, Notifier::stopping, ""),
        ];
        for (nth, (by, report, wanted)) in steps.into_iter().enumerate() {
            assert_eq!(sent(by, report), wanted, "step {nth}");
        }
        drop(agent);
        assert_eq!(sent(&server, Notifier::feed_watchdog), "WATCHDOG=1");
    }

    #[test]
    fn an_abstract_name_is_reached_too() {
        let name = format!("holdfast-notify-{}", std::process::id());
        let manager = UnixDatagram::bind_addr(&UnixAddress::from_abstract_name(&name).unwrap()).unwrap();
        let notifier = Notifier::to(OsStr::new(&format!("@{name}")), None).unwrap();
        notifier.running();
        notifier.ready();
        assert_eq!(receive(&manager), "READY=1\n");
    }

    // R6.8
    #[test]
    fn notifier_does_not_block_when_the_manager_does_not_read() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("notify");
        let manager = UnixDatagram::bind(&path).unwrap();
        let notifier = Notifier::to(path.as_os_str(), None).unwrap();
        notifier.running();
        for number in 0..10_000 {
            notifier.status(&format!("{number}"));
        }
        notifier.ready();
        assert_eq!(notifier.process().waiting, ["STATUS=9999\n", "READY=1\n"]);
        assert!(notifier.send_waiting(), "the queue of a socket has a cap");
        while receive(&manager) != "READY=1\n" {
            notifier.send_waiting();
        }
        assert!(!notifier.send_waiting());
    }

    #[test]
    fn without_a_manager_nothing_happens() {
        let notifier = Notifier::default();
        notifier.ready();
        assert_eq!(notifier.watchdog_interval(), None);
        assert!(!notifier.send_waiting());
    }
}
