//! Applies the leader's settings for the history of variables to the writes that it proposes.

use crate::api::memory::{data_bytes, smallest_limit};
use crate::api::outcome::Finish;
use crate::api::portions;
use crate::api::var::history::HistorySpace;
use crate::server::Server;
use crate::server::budget::history::{room_in_memory, room_on_disks};
use crate::server::tasks::history::Retention;
use crate::state::State;
use crate::wire::entry::Command;
use crate::wire::entry::history::{HistoryLimits, VersionTerms, Versioned};

impl Server {
    pub(super) fn history_space(&self, state: &State) -> HistorySpace {
        if !self.ctx.server.keeps_history {
            return HistorySpace::default();
        }
        let mut free_space =
            room_in_memory(smallest_limit(&self.ctx).0, portions::HISTORY, self.restores.needed_bytes());
        // With a shared log, the snapshots are in the database.
        if !self.settings.shares_log {
            free_space.most =
                free_space.most.min(room_on_disks(self.space.own, &self.ctx.servers, state.history_bytes()));
        }
        free_space
    }

    fn history_bytes_max(&self, state: &State) -> u64 {
        let free_space = self.history_space(state);
        match free_space.beside(self.budget.state.data_bytes as u64) {
            bytes if state.history_bytes() < bytes / 2 => bytes,
            // No version may go for data that has been deleted since it was measured. The room allows for a restore.
            _ => free_space.beside((data_bytes(state) as u64).saturating_sub(state.staged_restore_bytes())),
        }
    }

    /// Returns the limits for the task that removes versions, if this server may remove any.
    pub(super) fn retention(&self, state: &State) -> Option<Retention> {
        (self.ctx.is_leader && state.version_count() > 0 && self.space.takes_deletions()).then(|| Retention {
            time: self.settings.history_time,
            bytes_max: self.history_bytes_max(state),
            is_fair: self.ctx.server.keeps_history,
        })
    }

    /// Wraps a write to variables so that it makes versions, unless the history is off.
    pub(super) fn with_history(&self, state: &State, command: Command, finish: &Finish) -> Command {
        let write = match finish {
            Finish::VarApply(write) => Some(&**write),
            Finish::VarTxn(writes) => writes.first(),
            _ => None,
        };
        let Some(write) = write.filter(|_| self.ctx.server.keeps_history) else { return command };
        let limits = HistoryLimits { versions: self.settings.history_versions, bytes: self.history_bytes_max(state) };
        let terms = VersionTerms { author: write.author.clone(), limits };
        Command::VersionedFairly(Versioned { command: Box::new(command), terms })
    }
}
