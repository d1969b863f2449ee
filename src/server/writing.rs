//! What goes to the consensus thread: the writes of calls, the server's own, and everything else that it is told.

use std::collections::BTreeMap;

use crate::base::id::CallId;
use crate::consensus::{self, Proposal, raft};
use crate::wire::body::session::SessionKey;
use crate::wire::entry::Command;
use crate::wire::raft::RaftMessage;

use super::chores::Errand;

/// Proposals of the server itself.
#[derive(Clone, Debug)]
pub(super) enum Internal {
    /// A chore's.
    Chore(Errand),
    /// A fresh key is made known.
    NewKey,
    /// A step of this restore.
    Restore(u64),
    /// A server's record.
    ServerWritten,
    /// A change of the cluster, which is no write.
    Member,
    /// This server's own session begins.
    OwnSession(SessionKey),
    /// Nobody waits.
    Other,
}

/// Where ids of the server's own proposals begin; no key of a table reaches it.
const FIRST_OWN: u64 = 1 << 62;

/// What is to be written, and what of it is the server's own.
#[derive(Default)]
pub(super) struct Writes {
    proposals: Vec<Proposal>,
    own: BTreeMap<CallId, Internal>,
    last_own: u64,
    inputs: Vec<consensus::Input>,
}

impl Writes {
    /// Writes for a call.
    pub(super) fn propose(&mut self, proposal: Proposal) {
        self.proposals.push(proposal);
    }

    /// Writes on the server's own account.
    pub(super) fn propose_own(&mut self, command: Command, internal: Internal) {
        let id = self.id_of(internal);
        self.proposals.push(Proposal { id, session: None, command });
    }

    /// An id for something of the server's own that the consensus thread settles.
    pub(super) fn id_of(&mut self, internal: Internal) -> CallId {
        self.last_own += 1;
        let id = CallId(FIRST_OWN + self.last_own);
        self.own.insert(id, internal);
        id
    }

    /// Whether an id is of something of the server's own that is not settled.
    pub(super) fn is_own(&self, id: CallId) -> bool {
        self.own.contains_key(&id)
    }

    /// Something is settled: what it was, if it was the server's own.
    pub(super) fn settle(&mut self, id: CallId) -> Option<Internal> {
        self.own.remove(&id)
    }

    /// Tells the consensus thread something that is no proposal.
    pub(super) fn tell(&mut self, input: consensus::Input) {
        self.inputs.push(input);
    }

    /// The same for a message of raft; those of one input go together.
    pub(super) fn tell_message(&mut self, message: RaftMessage) {
        match self.inputs.last_mut() {
            Some(consensus::Input::Raft(raft::Input::Messages(batch))) => batch.push(message),
            _ => self.tell(raft::Input::Messages(vec![message]).into()),
        }
    }

    /// All that was told since the last time.
    pub(super) fn take_inputs(&mut self) -> Option<Vec<consensus::Input>> {
        (!self.inputs.is_empty()).then(|| std::mem::take(&mut self.inputs))
    }

    /// All that was proposed since the last time.
    pub(super) fn take(&mut self) -> Option<Vec<Proposal>> {
        (!self.proposals.is_empty()).then(|| std::mem::take(&mut self.proposals))
    }
}
