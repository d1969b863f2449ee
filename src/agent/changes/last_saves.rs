//! Repeats the failed saves when the agent stops. An operator who has made room often restarts it before its next attempt.

use log::Level;

use super::{Changes, Save};
use crate::agent::io::{NodeOutput, SaveError};
use crate::agent::machine::Agent;
use crate::agent::step::{Action, Step};

impl Changes {
    /// Queues the contents of each file whose last save has failed. Call [`Changes::advance`] next.
    pub(crate) fn on_stop(&mut self, step: &mut Step<'_>, agent: &mut Agent) {
        let node_id = agent.setup().id.clone();
        if self.failed_at.is_some() {
            let all = self.draft(step, agent, false).whole();
            self.last_saves.push_back(NodeOutput::SaveRegistrations(node_id.clone(), all));
        }
        if self.orders_failed_at.is_some() {
            self.last_saves.push_back(NodeOutput::SaveMaintenance(node_id, agent.checks().orders.clone()));
        }
    }

    /// Leaves the files to a successor, so that the stop writes none.
    pub(crate) fn on_replaced(&mut self) {
        (self.failed_at, self.orders_failed_at) = (None, None);
    }

    /// Whether a stopped agent has yet to repeat a save.
    pub(crate) fn has_last_saves(&self) -> bool {
        !self.last_saves.is_empty() || matches!(self.saving, Some(Save::Last))
    }

    pub(super) fn begin_last_save(&mut self, step: &mut Step<'_>) {
        if self.saving.is_none()
            && let Some(output) = self.last_saves.pop_front()
        {
            step.actions.push(Action::Io(output));
            self.saving = Some(Save::Last);
        }
    }
}

/// Reports the end of a stopped agent's save.
pub(super) fn report(step: &mut Step<'_>, result: Result<(), SaveError>) {
    if let Err(SaveError::Failed(why)) = result {
        step.log(Level::Error, format!("the next start will undo the latest removals and maintenances: {why}"));
    }
}
