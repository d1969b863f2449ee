//! The leader task that closes sessions whose owner is gone: a deleted or expired token, or a removed node.

use crate::api::auth::owner::Owner;
use crate::state::State;
use crate::wire::entry::Command;

use super::{TaskAction, TaskActions, TaskContext, WritePurpose};

/// Maximum number of sessions closed in one round. The next round starts when those are resolved.
const AT_ONCE: usize = 256;

/// The progress of the search for sessions without an owner.
#[derive(Debug, Default)]
pub(super) struct OrphanedSessions {
    /// Indexes of the token and node tables at the last check that found nothing to do.
    seen: (u64, u64),
    in_flight: usize,
}

impl OrphanedSessions {
    /// Proposes to close the sessions whose owner is gone, if tokens or nodes have changed. With `tokens_only`, a
    /// change of nodes alone triggers no check.
    pub(super) fn look(&mut self, at: &TaskContext<'_>, tokens_only: bool, actions: &mut TaskActions) {
        if !at.has_acl || !at.leads() || self.in_flight > 0 {
            return;
        }
        let seen = (at.state.all_tokens_index().0, at.state.nodes_index().0);
        if seen == self.seen || (tokens_only && seen.0 == self.seen.0) {
            return;
        }
        let gone = without_owner(at.state);
        if gone.is_empty() {
            self.seen = seen;
            return;
        }
        self.in_flight = gone.len();
        actions.extend(
            gone.into_iter().map(|id| TaskAction::Propose(Command::SessionClose { id }, WritePurpose::SessionClosed)),
        );
    }

    /// Handles the resolution of one close, successful or not.
    pub(super) fn on_closed(&mut self, at: &TaskContext<'_>, actions: &mut TaskActions) {
        self.in_flight = self.in_flight.saturating_sub(1);
        self.look(at, false, actions);
    }
}

/// Returns up to [`AT_ONCE`] sessions whose owner no longer exists.
fn without_owner(state: &State) -> Vec<u64> {
    let gone: Vec<&str> = state.session_owners().filter(|owner| !Owner::parse(owner).exists(state)).collect();
    if gone.is_empty() {
        return Vec::new();
    }
    let of_gone = state.sessions().filter(|session| gone.binary_search(&session.open.accessor_id.as_str()).is_ok());
    of_gone.take(AT_ONCE).map(|session| session.id).collect()
}
