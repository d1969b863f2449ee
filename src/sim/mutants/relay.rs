//! Relay mutants: they alter a relay's requests to servers, and its clients' traffic after a server has died.

use std::ops::Range;

use super::fault::Mutant;
use super::find;
use crate::sim::context::SimContext;
use crate::sim::host::machine::HostNumber;
use crate::sim::network::{LinkId, Party};

/// Number of entries that a resumed stream skips.
const SKIPPED: u8 = 3;
/// Bytes of a yamux header.
const HEADER: usize = 12;

/// Per-process state of the relay mutants.
#[derive(Debug, Default)]
pub(in crate::sim) struct RelayMutants {
    /// Number of event streams requested so far; the first ones come from clients and are not resumptions.
    streams: usize,
    /// Whether the relay has lost or left a server and no mutant has acted on that yet.
    moves: bool,
}

impl RelayMutants {
    /// Mutates bytes that a relay sends to a server. Returns `None` if nothing changed.
    pub(in crate::sim) fn altered(&mut self, cx: &mut SimContext, bytes: &[u8]) -> Option<Vec<u8>> {
        let mut output = bytes.to_vec();
        match cx.options.fault? {
            Mutant::SkipEntries => {
                // The argument of an event stream has topics; other requests have none.
                let topics = find(bytes, b"Topics")?;
                self.streams += 1;
                let index = find(bytes, b"\xa5Index").filter(|at| at.abs_diff(topics) < 200)? + 6;
                // Find the low byte of the index, which is encoded in one or two bytes.
                let at = match *bytes.get(index)? {
                    small if (1..0x80).contains(&small) => index,
                    0xcc | 0xd0 => index + 1,
                    0xcd | 0xd1 => index + 2,
                    _ => return None,
                };
                let byte = output.get_mut(at)?;
                let most = if at == index { 0x7f } else { 0xff };
                if *byte > most - SKIPPED || self.streams < 2 || !cx.fault(Mutant::SkipEntries, 100) {
                    return None;
                }
                *byte += SKIPPED;
            }
            Mutant::LongerWait => {
                // Eight bytes follow the marker; the fourth counts in steps of four seconds.
                let at = find(bytes, b"MaxQueryTime")? + b"MaxQueryTime".len();
                let (mark, byte) = (*bytes.get(at)?, output.get_mut(at + 4)?);
                if !matches!(mark, 0xcf | 0xd3) || *byte > 0x7f || !cx.fault(Mutant::LongerWait, 100) {
                    return None;
                }
                *byte |= 0x80;
            }
            _ => return None,
        }
        Some(output)
    }

    /// Notes that an outgoing connection has ended or is being given up, which makes a relay move to another server.
    pub(in crate::sim) fn server_lost(&mut self, cx: &SimContext, host: HostNumber) {
        self.moves = cx.options.is_relay(host);
    }

    /// Mutates bytes that a relay sends to a client: half of an event is followed by the same event from its start.
    /// Returns `None` if nothing changed.
    pub(in crate::sim) fn torn(&mut self, cx: &mut SimContext, bytes: &[u8]) -> Option<Vec<u8>> {
        if !self.moves || cx.options.fault != Some(Mutant::TearMessage) {
            return None;
        }
        let event = payloads(bytes)?.into_iter().find(|payload| {
            bytes.get(payload.clone()).is_some_and(|payload| find(payload, b"\"Events\":[").is_some())
        })?;
        if !cx.fault(Mutant::TearMessage, 100) {
            return None;
        }
        self.moves = false;
        let half = event.start + event.len() / 2;
        let mut output = bytes.to_vec();
        output.copy_within(event.start..event.start + (event.end - half), half);
        Some(output)
    }

    /// Returns whether to drop bytes from a client. Only data frames on open streams are dropped.
    pub(in crate::sim) fn loses(&mut self, cx: &mut SimContext, bytes: &[u8]) -> bool {
        let lost = self.moves
            && cx.options.fault == Some(Mutant::LoseWhileMoving)
            && payloads(bytes).is_some_and(|payloads| !payloads.is_empty())
            && cx.fault(Mutant::LoseWhileMoving, 100);
        self.moves &= !lost;
        lost
    }
}

/// Returns whether to keep back the bytes that a process has for a client, because they contain events.
pub(in crate::sim) fn withholds(cx: &mut SimContext, link: LinkId, bytes: &[u8]) -> bool {
    cx.options.fault == Some(Mutant::WithholdEvents)
        && cx.network.link(link).is_some_and(|link| matches!(link.from, Party::Client(_)))
        && !cx.history.is_calm(cx.now, cx.now)
        && find(bytes, b"\"Events\":[").is_some()
        && cx.fault(Mutant::WithholdEvents, 100)
}

/// Returns the payload ranges if `bytes` consists of complete data frames on open streams, otherwise `None`.
fn payloads(bytes: &[u8]) -> Option<Vec<Range<usize>>> {
    let (mut at, mut found) = (0, Vec::new());
    while at < bytes.len() {
        let header = bytes.get(at..at + HEADER)?;
        let (kind, len) = header.split_at(8);
        if !kind.starts_with(&[0, 0, 0, 0]) {
            return None;
        }
        let len = usize::try_from(u32::from_be_bytes(len.try_into().ok()?)).ok()?;
        at += HEADER + len;
        found.push(at - len..at);
    }
    (at == bytes.len()).then_some(found)
}
