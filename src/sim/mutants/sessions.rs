//! Session mutants: bugs that would apply a write twice or end a live session.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::base::id::CallId;
use crate::consensus::{Notice, Proposal, Resolution};
use crate::state::State;
use crate::wire::body::session::{STAMP, WriteStamp};
use crate::wire::class::ErrorKind;
use crate::wire::entry::Command;
use crate::wire::entry::Entry;
use crate::wire::msgpack::{Decoder, Msg};

use super::fault::Mutant;
use super::find;
use crate::sim::context::SimContext;
use crate::sim::host::machine::HostNumber;

/// Session ID and sequence number.
type Stamp = (u64, u64);

/// The key that precedes the sequence number in an encoded write.
const SEQUENCE: &[u8] = b"Sequence";

/// Per-process state of the session mutants.
#[derive(Debug, Default)]
pub(in crate::sim) struct SessionMutants {
    /// Session writes that this process has proposed, with their results once known.
    places: BTreeMap<Stamp, Option<Resolution>>,
    proposed: BTreeMap<CallId, Stamp>,
    /// Retries that wait for the result of the first attempt.
    waiting: Vec<(Stamp, CallId)>,
    /// Proposals to open a server's own session, which are to be rejected.
    refused: Vec<CallId>,
    /// Session writes that were already forwarded to another server.
    sent: BTreeSet<Stamp>,
    /// This server's diverged copy of the state.
    own: Option<Arc<State>>,
}

impl SessionMutants {
    /// Mutates proposals as they leave the server.
    pub(in crate::sim) fn proposals(
        &mut self,
        cx: &mut SimContext,
        host: HostNumber,
        state: &State,
        proposals: &mut Vec<Proposal>,
    ) {
        let mut left = Vec::with_capacity(proposals.len());
        for mut proposal in std::mem::take(proposals) {
            if needs_plain_writes(cx) && is_own_session(&proposal.command) {
                self.refused.push(proposal.id);
                continue;
            }
            if let Some(stamp) = &mut proposal.session
                && stamp.acknowledged_below < stamp.sequence
                && cx.fault(Mutant::DropReplies, 50)
            {
                stamp.acknowledged_below = stamp.sequence;
            }
            if let Some(stamp) = &proposal.session
                && cx.fault(Mutant::LeaderMemory, 100)
            {
                let place = (stamp.session, stamp.sequence);
                if self.places.contains_key(&place) {
                    self.waiting.push((place, proposal.id));
                    continue;
                }
                self.places.insert(place, None);
                self.proposed.insert(proposal.id, place);
                proposal.session = None;
            }
            left.push(proposal);
        }
        let wall = cx.wall(host).unix_nanos();
        for session in state.sessions().filter(|session| session.deadline() <= wall) {
            if cx.fault(Mutant::CalendarExpiry, 100) {
                let command = Command::SessionClose { id: session.id };
                left.push(Proposal { id: CallId(u64::MAX), session: None, command });
            }
        }
        *proposals = left;
    }

    /// Records the results of proposals, and adds results for those that a mutant withheld.
    pub(in crate::sim) fn notices(&mut self, notices: &mut Vec<Notice>) {
        for notice in notices.iter() {
            let Notice::Resolved { id, resolution } = notice else { continue };
            let Some(place) = self.proposed.remove(id) else { continue };
            match resolution {
                Resolution::Applied { .. } => drop(self.places.insert(place, Some(resolution.clone()))),
                _ => drop(self.places.remove(&place)),
            }
        }
        for id in std::mem::take(&mut self.refused) {
            notices.push(Notice::Resolved {
                id,
                resolution: Resolution::Rejected(ErrorKind::Other, "no session".to_owned()),
            });
        }
        for (place, id) in std::mem::take(&mut self.waiting) {
            match self.places.get(&place) {
                Some(Some(resolution)) => notices.push(Notice::Resolved { id, resolution: resolution.clone() }),
                Some(None) => self.waiting.push((place, id)),
                None => notices.push(Notice::Resolved { id, resolution: Resolution::NotLeader }),
            }
        }
    }

    /// Changes the sequence number of a session write that is forwarded a second time. Returns `None` if nothing
    /// changed.
    pub(in crate::sim) fn restamped(&mut self, cx: &mut SimContext, bytes: &[u8]) -> Option<Vec<u8>> {
        if cx.options.fault != Some(Mutant::Restamp) {
            return None;
        }
        let mut output = bytes.to_vec();
        let mut from = 0;
        while let Some(at) = find(output.get(from..)?, STAMP.as_bytes()) {
            from += at + STAMP.len();
            let Ok(stamp) = WriteStamp::decode(&mut Decoder::new(output.get(from..)?)) else { continue };
            if self.sent.insert((stamp.id, stamp.sequence)) {
                continue;
            }
            let number = from + find(output.get(from..)?, SEQUENCE)? + SEQUENCE.len();
            // Keep the encoded length: set the highest bit that is not part of the marker.
            let (at, bit) = match *output.get(number)? {
                marker if marker < 0x80 => (number, 0x40),
                _ => (number + 1, 0x80),
            };
            let byte = output.get_mut(at)?;
            if *byte & bit == 0 && cx.fault(Mutant::Restamp, 100) {
                *byte |= bit;
            }
        }
        (output != bytes).then_some(output)
    }

    /// Mutates a state before it is published: expiry entries are evaluated with this server's wall clock.
    pub(in crate::sim) fn published_state(
        &mut self,
        cx: &mut SimContext,
        host: HostNumber,
        state: Arc<State>,
    ) -> Arc<State> {
        if cx.options.fault != Some(Mutant::LocalExpiry) {
            return state;
        }
        let wall = cx.wall(host).unix_nanos();
        let mut own = match self.own.take() {
            Some(own) => (*own).clone(),
            None => return self.keep(state),
        };
        for index in own.index().0 + 1..=state.index().0 {
            let log = cx.hosts.get(host).and_then(|host| host.log.get(index)).cloned();
            let Some(entry) = log else { return self.keep(state) };
            let Ok(mut read) = Entry::decode(&entry.data) else { return self.keep(state) };
            if let Command::SessionsExpire { ids } = &mut read.command {
                let before = ids.len();
                ids.retain(|id| own.session(*id).is_none_or(|session| session.deadline() <= wall));
                if ids.len() != before {
                    cx.fault(Mutant::LocalExpiry, 100);
                }
            }
            own.apply(entry.index, entry.term, &read);
        }
        self.keep(Arc::new(own))
    }

    fn keep(&mut self, state: Arc<State>) -> Arc<State> {
        self.own = Some(Arc::clone(&state));
        state
    }
}

/// Returns whether the mutant is harmless to session writes, in which case servers are denied their own sessions.
fn needs_plain_writes(cx: &SimContext) -> bool {
    matches!(cx.options.fault, Some(Mutant::RetrySentWrite | Mutant::UnknownAsRefused))
}

fn is_own_session(command: &Command) -> bool {
    matches!(command, Command::SessionOpen(open) if !open.server_id.is_empty())
}
