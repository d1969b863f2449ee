//! Carries the histories over a restore. In the snapshot's own cluster they stay, so that erased versions stay erased.

use std::sync::Arc;

use crate::state::State;
use crate::state::kv::{KvChange, KvRow};
use crate::state::table::EntryPosition;
use crate::wire::entry::history::{HistoryLimits, VersionTerms};

use super::keys::KeyWrite;
use super::losses::Point;
use super::variables::content_of;
use super::{Live, Store, Write};

/// The author of a version that a restore has made.
pub(crate) const RESTORE_AUTHOR: &str = "snapshot restore";

impl State {
    /// Gives this restored state its histories: those of the `current` state if it `keeps_history`, and else those of
    /// the snapshot, whose keys and their history are in `saved`. Where the restore changes something that has a history,
    /// it makes a version as a write does.
    pub(in crate::state) fn follow_restore(
        &mut self,
        [saved, current]: [&State; 2],
        at: EntryPosition,
        keeps_history: bool,
    ) {
        if keeps_history {
            self.continue_variables(current, at);
        }
        self.continue_keys(if keeps_history { current } else { saved }, saved, at);
        for store in Store::ALL {
            self.history_mut(store).losses.note_restore(&current.history_of(store).losses, at, !keeps_history);
        }
    }

    fn continue_variables(&mut self, current: &State, at: EntryPosition) {
        self.history = current.history.clone();
        let author = Arc::from(RESTORE_AUTHOR);
        for row in current.history.table.rows() {
            let (namespace, path) = row.name();
            let [old, new] = [current, &*self].map(|state| state.var(namespace, path).map(Arc::as_ref));
            let [old_items, new_items] = [old, new].map(|var| var.and_then(|var| var.encrypted.as_ref()));
            let [old_time, new_time] = [old, new].map(|var| var.map(|var| var.modify_time));
            // A rotation of the key ring changes the ciphertext, but not the time.
            let is_same = old_items == new_items || (old_items.and(new_items).is_some() && old_time == new_time);
            let content = content_of(new);
            if self.namespace(namespace).is_none() {
                // A later namespace of this name may have other users.
                self.history.edit(at.index, &row.key, |edit| edit.keep_newest(0));
            } else if !is_same {
                let old = current.var(namespace, path).map(|var| Live::of_var(var));
                let write = Write { at: Point::of(at), old, content };
                self.history.edit(at.index, &row.key, |edit| edit.append(write, &author));
            }
        }
    }

    /// Continues the history of keys that `before` has. Even the snapshot's own must follow, since held keys stay as they
    /// are.
    fn continue_keys(&mut self, before: &State, saved: &State, at: EntryPosition) {
        self.key_history = before.key_history.clone();
        self.key_history.record_backlog(at.index, usize::MAX);
        let limits = HistoryLimits { versions: u64::MAX, bytes: u64::MAX };
        let terms = VersionTerms { author: RESTORE_AUTHOR.into(), limits };
        for row in self.key_history.table.clone().rows() {
            let key = row.name().1;
            let (old, new) = (before.kv(key).cloned(), self.kv(key).cloned());
            let is_free = new.as_ref().is_some_and(|new| new.session.is_none());
            if is_free && old.as_ref().zip(saved.kv(key)).is_some_and(|(old, saved)| is_reencrypted(old, saved)) {
                continue;
            }
            if let Some(write) = KeyWrite::of(KvChange { index: at.index, old, new }, at.date_unix_nanos) {
                self.key_history.record_key(at.index, &write, &terms);
            }
        }
    }
}

/// Whether two rows stem from one write, with a rotation of the key ring in between.
fn is_reencrypted(a: &KvRow, b: &KvRow) -> bool {
    let has_other_key = a.encrypted.as_ref().zip(b.encrypted.as_ref()).is_some_and(|(a, b)| a.key_id != b.key_id);
    has_other_key && (a.modify_index, a.flags, a.usage()) == (b.modify_index, b.flags, b.usage())
}
