//! Refuses the writes for which there is no disk space or memory, or that a member does not support.

use crate::api::RefusalScope;
use crate::api::outcome::Finish;
use crate::base::id::CallId;
use crate::server::Server;
use crate::server::budget::state::Growth;
use crate::server::context::{Next, space};
use crate::state::State;
use crate::wire::entry::Command;
use crate::wire::raft::disk::Shortage;

impl Server {
    /// Returns the next step of a call whose write may not be proposed.
    pub(super) fn refuse_write(
        &mut self,
        id: CallId,
        command: &Command,
        finish: &Finish,
        state: &State,
    ) -> Option<Next> {
        let level = space::refused_from_for_call(command, finish, state);
        let shortage = self.space.refusal_from(level).or_else(|| {
            let growth = space::growth_of(command, level, self.calls.active(id)?.query.body.len(), state)?;
            self.budget.state.refusal(state, &self.ctx, growth)
        });
        let is_publication = matches!(finish, Finish::ServicePublish(_) | Finish::ServicePublishWithToken(..));
        if shortage.is_some() && is_publication && self.space.takes_deletions() {
            // The shortage began after the handler ran. Its next run refuses single instances, and keeps the results of
            // the others' checks.
            return Some(Next::Hold);
        }
        shortage.or_else(|| self.peers.check_all_support(state, command.tag()).err()).map(Next::fail)
    }

    /// Tells the handler of a publication of `bytes` which instances to refuse.
    pub(super) fn add_growth_refusals(&mut self, bytes: usize) {
        let state = self.current_state.load();
        let mut of_memory = |bytes, is_favoured| {
            self.budget.state.refusal(&state, &self.ctx, Growth { bytes, is_favoured, is_of_agent: true })
        };
        let of_new = of_memory(bytes, false);
        let of_known = of_new.as_ref().and_then(|_| of_memory(0, true));
        let (scope, reason) = match (self.space.refusal_from(Shortage::Critical), of_known) {
            (Some(reason), _) => (RefusalScope::Changed, Some(reason)),
            (None, Some(reason)) => (RefusalScope::Larger, Some(reason)),
            (None, None) => (RefusalScope::New, self.space.refusal().or(of_new)),
        };
        (self.ctx.refusal_scope, self.ctx.growth_refusal) = (scope, reason.map(Into::into));
    }
}
