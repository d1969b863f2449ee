//! Applies the leader's settings for the histories of variables and keys to the writes that it proposes.

use crate::api::history::HistorySpace;
use crate::api::memory::{data_bytes, smallest_limit};
use crate::api::outcome::Finish;
use crate::api::portions;
use crate::server::Server;
use crate::server::budget::history::{room_in_memory, room_on_disks};
use crate::server::context::consensus_queue::OwnProposal;
use crate::server::tasks::history::{Retention, Room};
use crate::state::State;
use crate::state::history::Store;
use crate::wire::entry::history::{HistoryLimits, KvVersioned, VersionTerms, Versioned};
use crate::wire::entry::kv::KvVerb;
use crate::wire::entry::{Command, CommandTag};

fn deletes_prefix(command: &Command) -> bool {
    match command {
        Command::KvApply(op) | Command::KvDeleteTree { op, .. } => op.verb == KvVerb::DeleteTree,
        Command::KvTransact { ops } => ops.iter().any(|op| op.verb == KvVerb::DeleteTree),
        _ => false,
    }
}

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

    /// Returns the room of both histories together.
    fn history_room(&self, state: &State) -> u64 {
        let free_space = self.history_space(state);
        match free_space.beside(self.budget.state.data_bytes as u64) {
            bytes if state.history_bytes() < bytes / 2 => bytes,
            // No version may go for data that has been deleted since it was measured. The room allows for a restore.
            _ => free_space.beside((data_bytes(state) as u64).saturating_sub(state.staged_restore_bytes())),
        }
    }

    fn history_bytes_max(&self, state: &State, store: Store) -> u64 {
        if self.ctx.server.keeps_history_of(store) {
            state.history(store).share_of(self.history_room(state))
        } else {
            0
        }
    }

    /// Whether every member knows the commands of the history of keys.
    fn supports_key_history(&self, state: &State) -> bool {
        state.history(Store::Keys).records_losses()
            || self.peers.check_all_support(state, CommandTag::KvHistoryReseal as u64).is_ok()
    }

    /// Proposes to begin the history of keys, if that is possible and has not happened.
    pub(super) fn begin_key_history(&mut self, state: &State) {
        if !state.history(Store::Keys).records_losses() && self.supports_key_history(state) {
            self.writes.propose_own(Command::KvHistoryTrim { bytes_max: u64::MAX }, OwnProposal::Other);
        }
    }

    /// Returns the limits for the task that removes versions, if this server may remove any.
    pub(super) fn retention(&self, state: &State) -> Option<Retention> {
        let room = |store| {
            let (history, is_fair) = (state.history(store), self.ctx.server.keeps_history_of(store));
            // A history that began with its first write could not tell that nothing was lost just before that write.
            let must_begin = store == Store::Keys
                && is_fair
                && !history.records_losses()
                && history.live_index().0 > 0
                && self.supports_key_history(state);
            let has_work = must_begin || history.bytes() > 0;
            has_work.then(|| Room { bytes_max: self.history_bytes_max(state, store), is_fair, must_begin })
        };
        (self.ctx.is_leader && self.space.takes_deletions())
            .then(|| Retention { time: self.settings.history_time, rooms: Store::ALL.map(room) })
    }

    /// Wraps a write to variables or keys so that it makes versions, unless their history is off.
    pub(super) fn with_history(&self, state: &State, command: Command, finish: &Finish) -> Command {
        let (store, author) = match finish {
            Finish::VarApply(write) => (Store::Variables, &write.author),
            Finish::VarTxn(writes) if let Some(write) = writes.first() => (Store::Variables, &write.author),
            Finish::KvWrite { author } if self.supports_key_history(state) => (Store::Keys, author),
            _ => return command,
        };
        if !self.ctx.server.keeps_history_of(store) {
            return command;
        }
        let versions = self.settings.history_versions;
        // The deletion of a prefix may free all the memory that the data takes.
        let bytes = if deletes_prefix(&command) {
            self.history_space(state).beside(0)
        } else {
            self.history_bytes_max(state, store)
        };
        let terms = VersionTerms { author: author.clone(), limits: HistoryLimits { versions, bytes } };
        match store {
            Store::Variables => Command::VersionedFairly(Versioned { command: Box::new(command), terms }),
            Store::Keys => Command::KvVersioned(KvVersioned { command: Box::new(command), terms }),
        }
    }
}
