//! Addresses that no other test can take, neither before a server listens nor while it is down.
//!
//! Never find a port by binding port 0 and closing the socket: the kernel may give it to the next process that asks.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU16, Ordering};

use socket2::{Domain, Socket, Type};

/// Number of ports that one owner keeps. A test with a thousand restarts would otherwise run out of descriptors.
const RESERVED_MAX: usize = 64;

/// Ports of 127.0.0.1 that stay reserved until this is dropped.
///
/// A socket that is bound but does not listen keeps Linux from handing out its port, and refuses connections. A program
/// that sets `SO_REUSEADDR` can still listen there.
#[derive(Default)]
pub struct ReservedPorts(Mutex<VecDeque<Socket>>);

impl ReservedPorts {
    /// Reserves another port. At the limit, it releases the oldest.
    pub fn reserve(&self) -> SocketAddr {
        let socket = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
        socket.set_reuse_address(true).unwrap();
        socket.bind(&SocketAddr::from(([127, 0, 0, 1], 0)).into()).unwrap();
        let address = socket.local_addr().unwrap().as_socket().unwrap();
        let mut sockets = self.0.lock().unwrap();
        sockets.push_front(socket);
        sockets.truncate(RESERVED_MAX);
        address
    }
}

/// Returns a new address that needs no owner to keep it.
///
/// Its loopback IP address is derived from the process ID, and its port is below those that Linux hands out.
pub fn own_address() -> SocketAddr {
    static NEXT: AtomicU16 = AtomicU16::new(0);
    let [_, a, b, c] = std::process::id().to_be_bytes();
    SocketAddr::from(([127, 1 + a % 200, b, c], 20_000 + NEXT.fetch_add(1, Ordering::Relaxed) % 10_000))
}
