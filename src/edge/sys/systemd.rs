//! Integration with the service manager: notifications (`sd_notify(3)`), the watchdog, and socket activation
//! (`sd_listen_fds(3)`).
//!
//! Notifying never blocks. A datagram that does not fit into the manager's socket is queued, and a later one replaces
//! it if that loses nothing. Without a service manager everything here is a no-op.

use std::collections::VecDeque;
use std::env;
use std::ffi::OsStr;
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::{SocketAddr as UnixAddress, UnixDatagram};
use std::time::Duration;

use sd_notify::NotifyState;

use crate::server::io::Listener;

use super::os;
use crate::edge::net::listener::ListenSocket;

/// Maximum number of queued datagrams. The oldest is dropped first.
const WAITING_MAX: usize = 16;

/// Number of watchdog intervals by which a slow start's timeout is extended.
const TURNS_OF_A_LONG_START: u32 = 4;

/// Sends state notifications to the service manager.
#[derive(Debug, Default)]
pub(crate) struct Notifier {
    socket: Option<UnixDatagram>,
    waiting: VecDeque<String>,
    watchdog: Option<Duration>,
    /// Whether `READY=1` has been sent.
    sent_ready: bool,
    /// Whether another process has become the main process of the service.
    passed_on: bool,
}

impl Notifier {
    /// Creates a notifier from the environment variables that the service manager has set.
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
        Ok(Notifier { socket: Some(socket), waiting: VecDeque::new(), watchdog, ..Notifier::default() })
    }

    /// Returns the interval at which to feed the watchdog, which is half of its timeout.
    pub(crate) fn watchdog_interval(&self) -> Option<Duration> {
        self.watchdog.filter(|interval| self.socket.is_some() && !interval.is_zero()).map(|interval| interval / 2)
    }

    /// `READY=1`
    pub(crate) fn ready(&mut self) {
        self.sent_ready = true;
        self.tell(&[NotifyState::Ready]);
    }

    /// Sends `READY=1` at the end of a reload. A reload during startup is not reported, so that it does not end the
    /// startup.
    pub(crate) fn reloaded(&mut self) {
        if self.sent_ready {
            self.tell(&[NotifyState::Ready]);
        }
    }

    /// `RELOADING=1`, with the time that the manager compares the end with.
    pub(crate) fn reloading(&mut self) {
        if !self.sent_ready {
            return;
        }
        match NotifyState::monotonic_usec_now() {
            Ok(now) => self.tell(&[NotifyState::Reloading, now]),
            Err(_) => self.tell(&[NotifyState::Reloading]),
        }
    }

    /// `STOPPING=1`
    pub(crate) fn stopping(&mut self) {
        self.tell(&[NotifyState::Stopping]);
    }

    /// Sends `MAINPID=`, which makes `pid` the main process. This process sends nothing afterwards.
    pub(crate) fn pass_on(&mut self, pid: u32) {
        self.tell(&[NotifyState::MainPid(pid)]);
        self.passed_on = true;
    }

    /// `STATUS=`, one line.
    pub(crate) fn status(&mut self, text: &str) {
        let line: String = text.chars().map(|c| if c.is_control() { ' ' } else { c }).collect();
        // Only the last one counts.
        self.waiting.retain(|waiting| !waiting.starts_with("STATUS="));
        self.tell(&[NotifyState::Status(&line)]);
    }

    /// `WATCHDOG=1`
    pub(crate) fn feed_watchdog(&mut self) {
        // A second notification is useless while one is queued.
        if self.waiting.is_empty() {
            self.tell(&[NotifyState::Watchdog]);
        }
    }

    /// Sends `EXTEND_TIMEOUT_USEC=` during a slow start that a restart would not speed up. It lasts a few watchdog
    /// intervals and must be repeated in each.
    pub(crate) fn still_starting(&mut self) {
        let Some(interval) = self.watchdog_interval() else { return };
        let micros = u32::try_from((interval * TURNS_OF_A_LONG_START).as_micros()).unwrap_or(u32::MAX);
        if self.waiting.is_empty() {
            self.tell(&[NotifyState::ExtendTimeoutUsec(micros)]);
        }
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

    /// Sends as many queued datagrams as fit. Returns whether some remain.
    pub(crate) fn send_waiting(&mut self) -> bool {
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
        let mut notifier = Notifier::to(path.as_os_str(), Some(Duration::from_secs(30))).unwrap();
        assert_eq!(notifier.watchdog_interval(), Some(Duration::from_secs(15)));
        // A reload during the start says nothing.
        notifier.reloading();
        notifier.reloaded();
        notifier.still_starting();
        notifier.status("leader\nhf1");
        notifier.ready();
        notifier.feed_watchdog();
        notifier.reloading();
        notifier.reloaded();
        notifier.stopping();
        assert_eq!(receive(&manager), "EXTEND_TIMEOUT_USEC=60000000\n");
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
    fn an_abstract_name_is_reached_too() {
        let name = format!("holdfast-notify-{}", std::process::id());
        let manager = UnixDatagram::bind_addr(&UnixAddress::from_abstract_name(&name).unwrap()).unwrap();
        let mut notifier = Notifier::to(OsStr::new(&format!("@{name}")), None).unwrap();
        notifier.ready();
        assert_eq!(receive(&manager), "READY=1\n");
    }

    // R6.8
    #[test]
    fn notifier_does_not_block_when_the_manager_does_not_read() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("notify");
        let manager = UnixDatagram::bind(&path).unwrap();
        let mut notifier = Notifier::to(path.as_os_str(), None).unwrap();
        for number in 0..10_000 {
            notifier.status(&format!("{number}"));
        }
        notifier.ready();
        assert_eq!(notifier.waiting, ["STATUS=9999\n", "READY=1\n"]);
        assert!(notifier.send_waiting(), "the queue of a socket has a cap");
        while receive(&manager) != "READY=1\n" {
            notifier.send_waiting();
        }
        assert!(!notifier.send_waiting());
    }

    #[test]
    fn without_a_manager_nothing_happens() {
        let mut notifier = Notifier::default();
        notifier.ready();
        assert_eq!(notifier.watchdog_interval(), None);
        assert!(!notifier.send_waiting());
    }
}
