//! Applies the leader's settings for the history of variables to the writes that it proposes.

use crate::api::memory::smallest_limit;
use crate::api::outcome::Finish;
use crate::server::Server;
use crate::server::budget::history::{room_in_memory, room_on_disks};
use crate::server::tasks::history::Retention;
use crate::state::State;
use crate::wire::entry::Command;
use crate::wire::entry::history::{HistoryLimits, VersionTerms, Versioned};

impl Server {
    fn history_limits(&self, state: &State) -> HistoryLimits {
        if !self.ctx.server.keeps_history {
            return HistoryLimits::default();
        }
        let mut bytes = room_in_memory(smallest_limit(&self.ctx).0, self.budget.state.data_bytes);
        // With a shared log, the snapshots are in the database.
        if !self.settings.shares_log {
            bytes = bytes.min(room_on_disks(self.space.own, &self.ctx.servers, state.history_bytes()));
        }
        HistoryLimits { versions: self.settings.history_versions, bytes }
    }

    /// Returns the limits for the task that removes versions, if this server may remove any.
    pub(super) fn retention(&self, state: &State) -> Option<Retention> {
        (self.ctx.is_leader && state.version_count() > 0 && self.space.takes_deletions())
            .then(|| Retention { time: self.settings.history_time, bytes_max: self.history_limits(state).bytes })
    }

    /// Wraps a write to variables so that it makes versions, unless the history is off.
    pub(super) fn with_history(&self, state: &State, command: Command, finish: &Finish) -> Command {
        let write = match finish {
            Finish::VarApply(write) => Some(&**write),
            Finish::VarTxn(writes) => writes.first(),
            _ => None,
        };
        let Some(write) = write.filter(|_| self.ctx.server.keeps_history) else { return command };
        let terms = VersionTerms { author: write.author.clone(), limits: self.history_limits(state) };
        Command::Versioned(Versioned { command: Box::new(command), terms })
    }
}
