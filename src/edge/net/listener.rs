//! Listening sockets: opening them, accepting connections, and backing off when `accept` fails (R1.4 to R1.7).
//!
//! Never sleeps. A failure sets a delay, and a timer of the event loop retries, because connections already in the
//! backlog produce no further event.

use std::fs;
use std::io::{self, ErrorKind};
use std::net::{SocketAddr, UdpSocket};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::os::unix::fs::{FileTypeExt, PermissionsExt};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;
use std::time::Duration;

use mio::net::{TcpListener, TcpStream};
use mio::unix::SourceFd;
use mio::{Interest, Registry, Token};
use socket2::{Domain, Protocol, SockRef, Socket, TcpKeepalive, Type};

use crate::base::backoff::{Backoff, Delays};
use crate::base::time::Instant;
use crate::conn::liveness::{ASKED_AFTER, ASKED_AGAIN, GONE_AFTER};
use crate::server::io::Listener;

/// Requested length of the listen backlog. The kernel may cap it.
const BACKLOG: i32 = 4096;
/// The first delay after a failed accept.
const DELAY_FIRST: Duration = Duration::from_millis(5);
/// The longest delay after a transient error (out of descriptors or memory).
const DELAY_TRANSIENT_MAX: Duration = Duration::from_secs(1);
/// The longest delay after any other error.
const DELAY_OTHER_MAX: Duration = Duration::from_secs(5);

/// The ID of `nobody`, which the kernel also reports for every user that this process's user namespace does not map.
const OVERFLOW_UID: u32 = 65_534;

/// Opens a listening TCP socket.
///
/// `[::]` accepts IPv4 too. The event loop makes the socket non-blocking when it takes it over.
///
/// # Errors
/// Any I/O error. The caller adds the address and its configuration key.
pub(crate) fn listen(address: SocketAddr) -> io::Result<std::net::TcpListener> {
    listen_on(Socket::new(Domain::for_address(address), Type::STREAM, Some(Protocol::TCP))?, address)
}

/// Like [`listen`], but also for an address that this machine gets only later, as a bridge does.
pub(in crate::edge) fn listen_early(address: SocketAddr) -> io::Result<std::net::TcpListener> {
    listen_on(early_socket(address, Type::STREAM)?, address)
}

/// Opens a UDP socket, also at an address that this machine gets only later. `[::]` receives IPv4 too.
pub(in crate::edge) fn bind_udp_early(address: SocketAddr) -> io::Result<UdpSocket> {
    let socket = early_socket(address, Type::DGRAM)?;
    if address.is_ipv6() {
        socket.set_only_v6(!address.ip().is_unspecified())?;
    }
    socket.bind(&address.into())?;
    Ok(socket.into())
}

/// Whether no interface of this machine has the IP address at present.
pub(crate) fn is_absent(mut address: SocketAddr) -> bool {
    address.set_port(0);
    UdpSocket::bind(address).is_err_and(|error| error.kind() == ErrorKind::AddrNotAvailable)
}

fn early_socket(address: SocketAddr, kind: Type) -> io::Result<Socket> {
    let socket = Socket::new(Domain::for_address(address), kind, None)?;
    if is_absent(address) {
        // Linux applies IP_FREEBIND to IPv6 sockets too.
        socket.set_freebind_v4(true)?;
    }
    Ok(socket)
}

fn listen_on(socket: Socket, address: SocketAddr) -> io::Result<std::net::TcpListener> {
    socket.set_reuse_address(true)?;
    if address.is_ipv6() {
        socket.set_only_v6(!address.ip().is_unspecified())?;
    }
    socket.bind(&address.into())?;
    socket.listen(BACKLOG)?;
    Ok(socket.into())
}

/// A listening socket, ours or the service manager's.
#[derive(Debug)]
pub(crate) enum ListenSocket {
    /// A TCP socket.
    Tcp(std::net::TcpListener),
    /// A Unix domain socket.
    Unix(UnixListener),
    /// A UDP socket of the DNS port.
    Udp(UdpSocket),
}

impl From<std::net::TcpListener> for ListenSocket {
    fn from(socket: std::net::TcpListener) -> ListenSocket {
        ListenSocket::Tcp(socket)
    }
}

/// Opens a Unix domain socket that anyone who can reach its path may connect to. A stale socket file is replaced; one
/// that is in use is not.
///
/// # Errors
/// Another process listens on the path, another kind of file is there, or an I/O error occurs.
pub(crate) fn listen_at(path: &Path) -> io::Result<UnixListener> {
    let is_socket = fs::symlink_metadata(path).is_ok_and(|found| found.file_type().is_socket());
    if is_socket && UnixStream::connect(path).is_err() {
        fs::remove_file(path)?;
    }
    let socket = UnixListener::bind(path)?;
    fs::set_permissions(path, fs::Permissions::from_mode(0o666))?;
    Ok(socket)
}

/// Returns the user ID of a Unix socket's peer, if that is root or the user of this process.
pub(in crate::edge) fn owner_uid(socket: &TcpStream) -> Option<u32> {
    let uid = rustix::net::sockopt::socket_peercred(socket).ok()?.uid.as_raw();
    is_owner(uid, rustix::process::geteuid().as_raw()).then_some(uid)
}

fn is_owner(peer_uid: u32, own_uid: u32) -> bool {
    peer_uid == 0 || (peer_uid == own_uid && peer_uid != OVERFLOW_UID)
}

/// Sets the options that every connection has: no send delay, keepalive probes, and a timeout for dead peers.
///
/// # Errors
/// An option cannot be set.
pub(in crate::edge) fn set_options(socket: &SockRef<'_>) -> io::Result<()> {
    socket.set_tcp_nodelay(true)?;
    socket.set_tcp_keepalive(&TcpKeepalive::new().with_time(ASKED_AFTER).with_interval(ASKED_AGAIN))?;
    socket.set_tcp_user_timeout(Some(GONE_AFTER))
}

/// Converts an IPv4-mapped IPv6 address to IPv4, the form that the server expects.
pub(in crate::edge) fn plain_address(address: SocketAddr) -> SocketAddr {
    let ip = address.ip().to_canonical();
    if ip.is_ipv4() { SocketAddr::new(ip, address.port()) } else { address }
}

/// The result of one call to `accept`.
#[derive(Debug)]
pub(in crate::edge) enum Accepted {
    /// A connection.
    Connection(TcpStream, SocketAddr),
    /// No connection is pending.
    WouldBlock,
    /// The call failed and should be retried after `delay`.
    Refused {
        /// The error from `accept`.
        error: io::Error,
        /// Time to wait before retrying.
        delay: Duration,
    },
}

/// A listening socket in the form that the poll needs.
#[derive(Debug)]
enum PolledSocket {
    Tcp(TcpListener),
    Unix(UnixListener),
    Udp(UdpSocket),
}

/// A listening socket of the event loop, with its readiness and backoff state.
#[derive(Debug)]
pub(in crate::edge) struct Acceptor {
    pub(in crate::edge) listener: Listener,
    socket: PolledSocket,
    /// Whether a connection may be pending.
    pub(in crate::edge) ready: bool,
    /// Time until which accepting is paused after a failure.
    pub(in crate::edge) paused_until: Option<Instant>,
    /// Counts the failures since the last accepted connection.
    backoff: Backoff,
}

impl Acceptor {
    /// Takes over a listening socket, opened by this process or by the service manager.
    ///
    /// # Errors
    /// The socket's options cannot be set.
    pub(in crate::edge) fn new(listener: Listener, socket: impl Into<ListenSocket>) -> io::Result<Acceptor> {
        let socket = match socket.into() {
            ListenSocket::Tcp(socket) => {
                socket.set_nonblocking(true)?;
                // Connections inherit these from the socket they came to, which saves the calls on each.
                set_options(&SockRef::from(&socket))?;
                PolledSocket::Tcp(TcpListener::from_std(socket))
            }
            ListenSocket::Unix(socket) => {
                socket.set_nonblocking(true)?;
                PolledSocket::Unix(socket)
            }
            ListenSocket::Udp(socket) => {
                socket.set_nonblocking(true)?;
                PolledSocket::Udp(socket)
            }
        };
        Ok(Acceptor { listener, socket, ready: false, paused_until: None, backoff: Backoff::default() })
    }

    /// Returns the socket if it takes datagrams instead of connections.
    pub(in crate::edge) fn udp(&self) -> Option<&UdpSocket> {
        if let PolledSocket::Udp(socket) = &self.socket { Some(socket) } else { None }
    }

    /// Duplicates the socket's descriptor, for a successor.
    pub(in crate::edge) fn duplicate(&self) -> io::Result<OwnedFd> {
        self.descriptor().try_clone_to_owned()
    }

    /// Registers the socket with the poll.
    pub(in crate::edge) fn register(&self, registry: &Registry, token: Token) -> io::Result<()> {
        registry.register(&mut SourceFd(&self.descriptor().as_raw_fd()), token, Interest::READABLE)
    }

    /// Stops polling the socket, which may stay open in other processes.
    pub(in crate::edge) fn deregister(&self, registry: &Registry) -> io::Result<()> {
        registry.deregister(&mut SourceFd(&self.descriptor().as_raw_fd()))
    }

    fn descriptor(&self) -> BorrowedFd<'_> {
        match &self.socket {
            PolledSocket::Tcp(socket) => socket.as_fd(),
            PolledSocket::Unix(socket) => socket.as_fd(),
            PolledSocket::Udp(socket) => socket.as_fd(),
        }
    }

    fn accept_once(&self) -> io::Result<(TcpStream, SocketAddr)> {
        match &self.socket {
            PolledSocket::Tcp(socket) => socket.accept(),
            PolledSocket::Udp(_) => Err(ErrorKind::Unsupported.into()),
            PolledSocket::Unix(socket) => {
                let (stream, _) = socket.accept()?;
                stream.set_nonblocking(true)?;
                // Reading, writing and closing are the same for both.
                let stream = std::net::TcpStream::from(OwnedFd::from(stream));
                Ok((TcpStream::from_std(stream), SocketAddr::from(([127, 0, 0, 1], 0))))
            }
        }
    }

    /// Accepts one connection, if one is pending.
    pub(in crate::edge) fn accept(&mut self) -> Accepted {
        loop {
            return match self.accept_once() {
                Ok((stream, peer)) => {
                    self.backoff.reset();
                    Accepted::Connection(stream, plain_address(peer))
                }
                Err(error) if error.kind() == ErrorKind::WouldBlock => {
                    self.ready = false;
                    Accepted::WouldBlock
                }
                // The peer was gone before it was accepted: it has left the backlog, and the next one is as good.
                Err(error) if is_of_one_peer(&error) => continue,
                Err(error) => {
                    let delay = self.backoff.next_nominal(delays_after(&error));
                    Accepted::Refused { error, delay }
                }
            };
        }
    }

    /// The name that log lines use.
    pub(in crate::edge) fn name(&self) -> &'static str {
        match self.listener {
            Listener::Rpc => "RPC",
            Listener::Http => "HTTP",
            Listener::Local => "local",
            Listener::Consul => "Consul",
            Listener::ConsulHttps => "Consul HTTPS",
            Listener::Dns => "DNS",
        }
    }
}

fn is_of_one_peer(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::ConnectionAborted | ErrorKind::ConnectionReset | ErrorKind::Interrupted)
}

/// Whether an error from `accept` is transient: out of descriptors or memory (R1.5).
fn is_transient(error: &io::Error) -> bool {
    use rustix::io::Errno;
    let passing = [Errno::MFILE, Errno::NFILE, Errno::NOBUFS, Errno::NOMEM];
    Errno::from_io_error(error).is_some_and(|errno| passing.contains(&errno))
}

fn delays_after(error: &io::Error) -> Delays {
    DELAY_FIRST..=if is_transient(error) { DELAY_TRANSIENT_MAX } else { DELAY_OTHER_MAX }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rustix::io::Errno;

    // R1.5
    #[test]
    fn delays_double_up_to_a_cap_that_the_error_sets() {
        for (errno, max_ms) in [(Errno::MFILE, 1000), (Errno::NFILE, 1000), (Errno::INVAL, 5000)] {
            let (error, mut backoff) = (io::Error::from(errno), Backoff::default());
            let seen = [(); 12].map(|()| backoff.next_nominal(delays_after(&error)).as_millis());
            assert_eq!(&seen[..4], [5, 10, 20, 40], "{errno:?}");
            assert_eq!(&seen[10..], [max_ms, max_ms], "{errno:?}");
        }
    }

    #[test]
    fn only_root_and_the_own_user_are_owners() {
        assert!(is_owner(0, 990) && is_owner(990, 990));
        assert!(!is_owner(1000, 990) && !is_owner(1000, 0) && !is_owner(OVERFLOW_UID, OVERFLOW_UID));
    }

    #[test]
    fn ipv4_that_came_by_ipv6_is_ipv4() {
        for (given, wanted) in
            [("[::ffff:10.0.0.7]:80", "10.0.0.7:80"), ("[::1]:80", "[::1]:80"), ("10.0.0.7:80", "10.0.0.7:80")]
        {
            assert_eq!(plain_address(given.parse().unwrap()), wanted.parse().unwrap());
        }
    }

    #[test]
    fn accepted_connections_inherit_their_options() {
        let socket = listen("127.0.0.1:0".parse().unwrap()).unwrap();
        let address = socket.local_addr().unwrap();
        let mut acceptor = Acceptor::new(Listener::Rpc, socket).unwrap();
        let peer = std::net::TcpStream::connect(address).unwrap();
        let Accepted::Connection(stream, from) = acceptor.accept() else { panic!("nobody came") };
        assert_eq!(from, peer.local_addr().unwrap());
        let options = SockRef::from(&stream);
        assert!(options.tcp_nodelay().unwrap());
        assert!(options.keepalive().unwrap());
        assert_eq!(options.tcp_keepalive_time().unwrap(), ASKED_AFTER);
        assert_eq!(options.tcp_user_timeout().unwrap(), Some(GONE_AFTER));
        assert!(matches!(acceptor.accept(), Accepted::WouldBlock));
    }

    #[test]
    #[ignore = "needs IPv6"]
    fn the_unspecified_ipv6_address_takes_both() {
        std::net::TcpListener::bind("[::]:0").expect("SKIP: this host has no IPv6");
        let socket = listen("[::]:0".parse().unwrap()).unwrap();
        let port = socket.local_addr().unwrap().port();
        let mut acceptor = Acceptor::new(Listener::Http, socket).unwrap();
        let _peer = std::net::TcpStream::connect(("127.0.0.1", port)).unwrap();
        let Accepted::Connection(_, from) = acceptor.accept() else { panic!("nobody came") };
        assert!(from.is_ipv4());
    }
}
