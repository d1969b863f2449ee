//! A TCP tunnel on loopback, which stands for NAT or a load balancer.

use std::io;
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::thread;

/// A second address of a server. Dropping it ends its connections and refuses new ones.
pub struct Tunnel {
    pub address: SocketAddr,
    /// The accepted connections; `None` once the tunnel is closed.
    open: Arc<Mutex<Option<Vec<TcpStream>>>>,
}

impl Tunnel {
    pub fn to(server: SocketAddr) -> Tunnel {
        Tunnel::balancing(vec![server])
    }

    /// Passes connections to these servers in turn, and closes one whose server refuses it.
    pub fn balancing(servers: Vec<SocketAddr>) -> Tunnel {
        let listener = TcpListener::bind((servers[0].ip(), 0)).unwrap();
        let tunnel = Tunnel { address: listener.local_addr().unwrap(), open: Arc::new(Mutex::new(Some(Vec::new()))) };
        let open = Arc::clone(&tunnel.open);
        thread::spawn(move || {
            for (near, server) in listener.incoming().flatten().zip(servers.iter().cycle()) {
                let mut open = open.lock().unwrap();
                let Some(open) = open.as_mut() else { return };
                let Ok(far) = TcpStream::connect(server) else { continue };
                for (from, to) in [(&near, &far), (&far, &near)] {
                    let (mut from, mut to) = (from.try_clone().unwrap(), to.try_clone().unwrap());
                    thread::spawn(move || (io::copy(&mut from, &mut to), to.shutdown(Shutdown::Both)));
                }
                open.push(near);
            }
        });
        tunnel
    }
}

impl Drop for Tunnel {
    fn drop(&mut self) {
        for connection in self.open.lock().unwrap().take().unwrap_or_default() {
            let _ = connection.shutdown(Shutdown::Both);
        }
        // The listener's thread ends at its next connection.
        let _ = TcpStream::connect(self.address);
    }
}
