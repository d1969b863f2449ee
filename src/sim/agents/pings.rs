//! Checks, as it happens, that no agent is found silent while it knows that a leader has heard it in time.

use crate::sim::context::SimContext;
use crate::sim::host::process::Process;
use crate::wire::entry::Command;
use crate::wire::entry::liveness::Contact;

use super::UNLIST_AFTER;

impl Process {
    /// Records the last ping of this process's agent that a leader has accepted.
    pub(in crate::sim) fn note_ping(&self, cx: &mut SimContext) {
        let Some(at) = self.server.accepted_ping().map(|at| cx.when(self.host, at)) else { return };
        for machine in cx.history.machines.all.iter_mut().filter(|machine| machine.host == self.host) {
            machine.heard_at = Some(at);
        }
    }

    /// Checks a command that this process proposes.
    pub(in crate::sim) fn check_unlisting(&self, cx: &mut SimContext, command: &Command) {
        let Some(updates) = command.liveness_updates() else { return };
        for update in updates.iter().filter(|update| update.contact != Contact::Heard) {
            let was_heard =
                self.current_state.load().agent(&update.node_id).is_some_and(|row| row.contact == Contact::Heard);
            let node = cx.history.number(&update.node_id).filter(|_| was_heard);
            let heard_at =
                cx.history.machines.all.iter().find(|one| Some(one.node) == node).and_then(|one| one.heard_at);
            // Clocks drift by less than one part in a hundred.
            if let Some(at) = heard_at.filter(|at| cx.now.since(*at) < UNLIST_AFTER * 99 / 100) {
                let text = format!("an agent that was heard at t={at} is unlisted at t={}: {update:?}", cx.now);
                cx.history.machines.early_verdict.get_or_insert(text);
            }
        }
    }
}
