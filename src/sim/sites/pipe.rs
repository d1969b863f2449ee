//! The end of a link that belongs to a caller or a tap, in plain text or with the TLS of sites.

use std::io::{Read, Write};

use rustls::Connection;

use crate::sim::context::{NetEvent, SimContext};
use crate::sim::network::{LinkId, ReadResult, Side, WriteResult};
use crate::wire::first_byte::SITE;

pub(super) struct Pipe {
    pub(super) link: LinkId,
    side: Side,
    tls: Option<Box<Connection>>,
    /// Whether the byte that precedes the peer's handshake has yet to arrive.
    awaits_first_byte: bool,
    unsent: Vec<u8>,
    pub(super) is_open: bool,
}

impl Pipe {
    pub(super) fn new(link: LinkId, side: Side, mut tls: Option<Connection>) -> Pipe {
        tls.iter_mut().for_each(|tls| tls.set_buffer_limit(None));
        let unsent = if tls.is_some() && side == Side::Client { vec![SITE] } else { Vec::new() };
        let awaits_first_byte = tls.is_some() && side == Side::Server;
        Pipe { link, side, tls: tls.map(Box::new), awaits_first_byte, unsent, is_open: true }
    }

    /// Queues plain text, and writes as much as the link takes.
    pub(super) fn send(&mut self, cx: &mut SimContext, plain: &[u8]) {
        match &mut self.tls {
            None => self.unsent.extend_from_slice(plain),
            Some(tls) => {
                _ = tls.writer().write_all(plain);
                while tls.wants_write() && tls.write_tls(&mut self.unsent).is_ok() {}
            }
        }
        while !self.unsent.is_empty()
            && let WriteResult::Took(taken) = cx.write(self.link, self.side, &self.unsent)
        {
            self.unsent.drain(..taken);
        }
    }

    /// Handles an event of this end, and returns the plain text that has arrived.
    pub(super) fn receive(&mut self, cx: &mut SimContext, net: &NetEvent) -> Vec<u8> {
        match net {
            NetEvent::Reset(..) => {
                cx.reset_arrives(self.link, self.side);
                self.is_open = false;
            }
            NetEvent::Read(..) => match cx.read(self.link, self.side) {
                ReadResult::Bytes(bytes) => return self.decrypt(cx, bytes),
                ReadResult::Eof => self.close(cx),
                ReadResult::Nothing => {}
            },
            _ => {}
        }
        Vec::new()
    }

    fn decrypt(&mut self, cx: &mut SimContext, bytes: Vec<u8>) -> Vec<u8> {
        let Some(tls) = &mut self.tls else { return bytes };
        let mut rest = &bytes[usize::from(std::mem::take(&mut self.awaits_first_byte))..];
        let (mut plain, mut is_sound) = (Vec::new(), true);
        while is_sound && !rest.is_empty() {
            is_sound = tls.read_tls(&mut rest).is_ok_and(|count| count > 0) && tls.process_new_packets().is_ok();
            // The error says that no more has arrived.
            _ = tls.reader().read_to_end(&mut plain);
        }
        if !is_sound {
            self.close(cx);
        }
        plain
    }

    /// Closes the end. Bytes that the link has not taken are lost.
    pub(super) fn close(&mut self, cx: &mut SimContext) {
        if std::mem::take(&mut self.is_open) {
            cx.close(self.link, self.side);
        }
    }
}
