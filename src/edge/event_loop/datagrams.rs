//! UDP I/O of the DNS port. Its sockets are among the listeners, so they are paused, handed over and closed with them.

use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr};

use crate::edge::net::own_address::is_stranger_on_link;
use crate::server::io::Input;
use crate::server::machine::Machine;

use super::EventLoop;
use super::slice::Slice;

const DATAGRAMS_PER_TURN: usize = 256;
/// Size beyond which a question is cut, and so malformed.
const QUESTION_BYTES_MAX: usize = 4096;

impl<M: Machine> EventLoop<M> {
    /// Reads the datagrams that wait at the listener with this number.
    pub(super) fn receive_datagrams(&mut self, number: usize) {
        let mut buffer = [0; QUESTION_BYTES_MAX];
        let mut slice = Slice::default();
        for _ in 0..DATAGRAMS_PER_TURN {
            if !self.has_time(&mut slice) {
                return;
            }
            let Some((acceptor, socket)) = self.acceptors.get_mut(number).zip(self.dns_sockets.get(&number)) else {
                return;
            };
            let own = |asked: Option<IpAddr>| Ok(asked.map_or(socket.bound, |ip| (ip, socket.bound.port()).into()));
            match socket.receive(&mut buffer) {
                Ok((_, peer, asked)) if is_stranger_on_link(|| own(asked), peer) => {}
                Ok((count, peer, asked)) => {
                    self.feed(Input::Datagram { socket: number, peer, asked, bytes: &buffer[..count] });
                }
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(_) => {
                    acceptor.ready = false;
                    return;
                }
            }
        }
    }

    /// Sends a datagram from the listener with this number, once the queued audit lines are written.
    pub(super) fn send_datagram(&mut self, number: usize, from: Option<IpAddr>, to: SocketAddr, bytes: Vec<u8>) {
        if !self.has_audit_lines() {
            return self.send_at_once(number, from, to, &bytes);
        }
        self.held_datagrams.push((number, from, to, bytes));
        if self.held_datagrams.len() == DATAGRAMS_PER_TURN {
            self.flush_audit();
        }
    }

    pub(super) fn send_held_datagrams(&mut self) {
        self.held_datagrams.iter().for_each(|(number, from, to, bytes)| self.send_at_once(*number, *from, *to, bytes));
        self.held_datagrams.clear();
    }

    /// A datagram that cannot be sent counts as lost, and the caller asks again.
    fn send_at_once(&self, number: usize, from: Option<IpAddr>, to: SocketAddr, bytes: &[u8]) {
        if let Some(socket) = self.dns_sockets.get(&number) {
            let _ = socket.send(bytes, from, to);
        }
    }
}
