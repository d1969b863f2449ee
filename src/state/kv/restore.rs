//! Carries sessions, held keys and lock delays over a restore, which must not give a key a second holder or bring a
//! former one back.

use std::sync::Arc;

use crate::base::id::Index;
use crate::state::restore::Restoring;
use crate::state::table::EntryPosition;

use super::{Kv, KvRow, KvSession};

impl Kv {
    /// Reconciles these tables of a snapshot with the `current` ones.
    pub(super) fn reconcile(&mut self, current: &Kv, restore: Restoring) {
        let at = restore.at;
        self.review_saved_sessions(current, at);
        for session in current.sessions.rows() {
            self.add_session(at.index, KvSession::clone(session));
        }
        // A held key keeps its value too: Patroni reads the name of the primary there.
        for live in current.held.values().flatten().filter_map(|key| current.keys.row(key)) {
            let saved = self.keys.row(&live.key).cloned();
            self.store(at.index, saved.as_deref(), KvRow::clone(live));
        }
        self.keys.rewrite(|key, row| {
            let lock_index = current.keys.row(key)?.lock_index;
            (lock_index > row.lock_index).then(|| KvRow { lock_index, ..row.clone() })
        });
        self.keys.mark_restored(&current.keys, restore, |row| &mut row.modify_index);
        // The saved delays are in another log time. They began before the snapshot was taken, and are short.
        self.delays = current.delays.clone();
        for (history, newest) in &current.known {
            let known = self.known.entry(Arc::clone(history)).or_default();
            *known = (*known).max(*newest);
        }
        self.history = Arc::default();
    }

    /// Ends each saved session that this cluster has had: it knows better what became of it and its keys. The owners
    /// of the others may still run. They get a full lifetime, because their deadlines are in another log's time.
    fn review_saved_sessions(&mut self, current: &Kv, at: EntryPosition) {
        for session in self.sessions.rows().cloned().collect::<Vec<_>>() {
            let spec = &session.spec;
            let was_here = current.known.get(&session.history).is_some_and(|newest| session.create_index <= *newest);
            if was_here || current.sessions.row(&spec.id).is_some() {
                self.remove_session(at.index, &spec.id);
                self.free_keys(at.index, spec);
            } else {
                self.set_deadline(&spec.id, at.time_unix_nanos.saturating_add(spec.lifetime), false);
            }
        }
    }

    /// Caps every key's indexes at `most` and sets the tables' indexes to it. Any key may be gone after a restore, so
    /// that counts as a deletion.
    pub(super) fn lower_indexes(&mut self, most: Index) {
        self.keys.lower_indexes(most, |row| [&mut row.create_index, &mut row.modify_index]);
        self.sessions.lower(most, |_| None);
        self.deleted = most;
    }
}
