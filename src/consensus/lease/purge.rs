//! Removes readable secrets from the database once the state has none left, so that a dump grants no access.
//!
//! The database keeps two snapshots, and the log after the older one. Two new snapshots therefore replace everything.

use crate::consensus::{Output, SnapshotMeta};
use crate::state::State;
use crate::wire::entry::{Command, Entry};

use super::{LeaseReplica, Role};

/// Number of indexes after a conversion in which a snapshot may be the first of the two.
const RECENT_INDEXES: u64 = 1_000;

/// The snapshots that are due because of the conversion of secrets. Every replica tracks them, since any may lead next.
#[derive(Debug, Default)]
pub(super) struct Purge {
    has_secrets: bool,
    snapshots_left: u8,
}

impl Purge {
    /// Takes note of a snapshot from the database. Its writer may have stopped before the second one.
    pub(super) fn on_loaded(&mut self, state: &State) {
        // A batch of writes counts once.
        let index = state.index().0 + state.raised_offset();
        if state.stores_digests() && index < state.conversion_index().0 + RECENT_INDEXES {
            self.snapshots_left = self.snapshots_left.max(1);
        }
        self.observe(state);
    }

    /// Takes note of the state after an entry.
    pub(super) fn observe(&mut self, state: &State) {
        let had_secrets = std::mem::replace(&mut self.has_secrets, state.has_readable_secrets());
        if had_secrets && state.stores_digests() {
            self.snapshots_left = 2;
        }
    }

    /// Returns whether a snapshot of this state is due.
    fn is_due(&mut self, state: &State) -> bool {
        self.observe(state);
        self.snapshots_left > 0 && !self.has_secrets
    }
}

impl LeaseReplica {
    /// Starts a snapshot if this replica leads, and the log is long or has readable secrets.
    pub(super) fn begin_due_snapshot(&mut self) {
        let purges = self.purge.is_due(self.applier.state()) && self.applier.can_snapshot();
        let leads = self.role == Role::Leading && self.leadership.ready && !self.stopping;
        if !leads || !(purges || self.applier.is_snapshot_due()) {
            return;
        }
        let (index, term, voters) = (self.applier.index(), self.last.epoch, self.members.clone());
        let meta = SnapshotMeta { index, term, voters, learners: Vec::new() };
        self.outputs.push_back(Output::WriteSnapshot(meta, self.applier.begin_snapshot()));
        self.purge.snapshots_left -= u8::from(purges);
        if purges && self.purge.snapshots_left > 0 {
            // The second snapshot needs a higher index, also in an idle cluster.
            let entry = Entry {
                time_unix_nanos: self.applier.state().time_unix_nanos(),
                session: None,
                command: Command::Noop,
            };
            self.tail.push(self.epoch, 0, entry.encode());
        }
    }
}
