//! Queues everything bound for the consensus thread: the proposals of calls, the server's own proposals, and other
//! inputs.

use std::collections::BTreeMap;

use crate::base::id::CallId;
use crate::base::slab::Key;
use crate::base::time::Instant;
use crate::consensus::{self, Proposal, raft};
use crate::wire::body::session::SessionKey;
use crate::wire::entry::Command;
use crate::wire::raft::RaftMessage;

use crate::server::tasks::WritePurpose;

/// The purpose of a proposal that the server makes for itself.
#[derive(Clone, Debug)]
pub(in crate::server) enum OwnProposal {
    /// A leader task's write.
    Task(WritePurpose),
    /// Adds a new key to the key ring.
    NewKey,
    /// Creates the token of `acl.initial_token_file`.
    InitialToken,
    /// A step of the restore with this ID.
    Restore(u64),
    /// Writes a server's record.
    ServerWritten,
    /// A change of the cluster rather than of the state.
    Member,
    /// Opens this server's own session, with this key.
    OwnSession(SessionKey),
    /// A read index for this streaming call.
    StreamRead(Key),
    /// A write whose result is not needed.
    Other,
}

/// Base of the IDs of the server's own proposals. No key of the call table reaches it.
const FIRST_OWN: u64 = 1 << 62;

/// The proposals and inputs queued for the consensus thread, and the purposes of the server's unresolved own proposals.
#[derive(Default)]
pub(in crate::server) struct ConsensusQueue {
    proposals: Vec<Proposal>,
    own: BTreeMap<CallId, OwnProposal>,
    last_own: u64,
    inputs: Vec<consensus::Input>,
    /// The proposals that were taken and are not resolved yet, with the time at which each was taken.
    unresolved: BTreeMap<CallId, Instant>,
    /// Time at which a proposal was last applied.
    applied_at: Instant,
}

impl ConsensusQueue {
    /// Queues a call's proposal.
    pub(in crate::server) fn propose(&mut self, proposal: Proposal) {
        // Most inputs yield one proposal, and room for several is a large allocation.
        if self.proposals.is_empty() {
            self.proposals.reserve_exact(1);
        }
        self.proposals.push(proposal);
    }

    /// Queues a proposal of the server's own.
    pub(in crate::server) fn propose_own(&mut self, command: Command, internal: OwnProposal) {
        let id = self.id_of(internal);
        self.proposals.push(Proposal { id, session: None, command });
    }

    /// Allocates an ID for one of the server's own requests that the consensus thread will resolve.
    pub(in crate::server) fn id_of(&mut self, internal: OwnProposal) -> CallId {
        self.last_own += 1;
        let id = CallId(FIRST_OWN + self.last_own);
        self.own.insert(id, internal);
        id
    }

    /// Returns whether the ID belongs to an unresolved request of the server's own.
    pub(in crate::server) fn is_own(&self, id: CallId) -> bool {
        self.own.contains_key(&id)
    }

    /// Removes a resolved request and returns its purpose, or `None` if it was not the server's own.
    pub(in crate::server) fn settle(&mut self, id: CallId) -> Option<OwnProposal> {
        self.own.remove(&id)
    }

    /// Queues an input other than a proposal for the consensus thread.
    pub(in crate::server) fn send_input(&mut self, input: consensus::Input) {
        self.inputs.push(input);
    }

    /// Queues a Raft message for the consensus thread. Consecutive messages are batched into one input.
    pub(in crate::server) fn send_message(&mut self, message: RaftMessage) {
        match self.inputs.last_mut() {
            Some(consensus::Input::Raft(raft::Input::Messages(batch))) => batch.push(message),
            _ => self.send_input(raft::Input::Messages(vec![message]).into()),
        }
    }

    /// Takes the queued inputs, if there are any.
    pub(in crate::server) fn take_inputs(&mut self) -> Option<Vec<consensus::Input>> {
        (!self.inputs.is_empty()).then(|| std::mem::take(&mut self.inputs))
    }

    /// Takes the queued proposals, if there are any.
    pub(in crate::server) fn take(&mut self, now: Instant) -> Option<Vec<Proposal>> {
        self.unresolved.extend(self.proposals.iter().map(|proposal| (proposal.id, now)));
        (!self.proposals.is_empty()).then(|| std::mem::take(&mut self.proposals))
    }

    /// Notes that a proposal is resolved, and whether it was applied.
    pub(in crate::server) fn on_resolved(&mut self, now: Instant, id: CallId, is_applied: bool) {
        if self.unresolved.remove(&id).is_some() && is_applied {
            self.applied_at = now;
        }
    }

    /// Returns the time since which a proposal has been waiting and none has been applied, if any waits.
    pub(in crate::server) fn stalled_since(&self) -> Option<Instant> {
        self.unresolved.values().min().map(|oldest| self.applied_at.max(*oldest))
    }

    /// Whether the proposal of this call is queued, or waits for its resolution.
    pub(in crate::server) fn is_unresolved(&self, id: CallId) -> bool {
        self.unresolved.contains_key(&id) || self.proposals.iter().any(|proposal| proposal.id == id)
    }

    /// Whether no proposal is queued or waits for its resolution.
    pub(in crate::server) fn is_idle(&self) -> bool {
        self.proposals.is_empty() && self.unresolved.is_empty()
    }

    /// Whether a proposal waits for its resolution.
    pub(in crate::server) fn has_unresolved(&self) -> bool {
        !self.unresolved.is_empty()
    }
}
