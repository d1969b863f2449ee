//! Carries the history over a restore in the snapshot's own cluster, so that erased versions stay erased.

use std::sync::Arc;

use crate::state::State;
use crate::state::table::EntryPosition;

use super::{Content, Version};

impl State {
    /// Gives a restored snapshot the history of the `current` state. Where the restore changes a variable that has a
    /// history, it makes a version as a write does.
    pub(in crate::state) fn continue_history(&mut self, current: &State, at: EntryPosition) {
        self.history = current.history.clone();
        for row in current.history.table.rows() {
            let (namespace, path) = row.name();
            let (old, new) = (current.var(namespace, path), self.var(namespace, path));
            let [old_items, new_items] = [old, new].map(|var| var.and_then(|var| var.encrypted.as_ref()));
            let [old_time, new_time] = [old, new].map(|var| var.map(|var| var.modify_time));
            let content = match new {
                // A later namespace of this name may have other users.
                _ if self.namespace(namespace).is_none() => None,
                // A rotation of the key ring changes the ciphertext, but not the time.
                _ if old_items == new_items || (old_items.and(new_items).is_some() && old_time == new_time) => continue,
                Some(_) if new_items.is_some() => Some(Content::Current),
                Some(_) => Some(Content::NoItems),
                None => Some(Content::Deleted),
            };
            self.history.edit(at.index, &row.key, |edit| {
                let Some(content) = content else { return edit.keep_newest(0) };
                old.and_then(|old| Some((old, old.encrypted.as_ref()?)))
                    .into_iter()
                    .for_each(|(old, items)| edit.keep_replaced(old, items));
                let (number, date, is_first) =
                    (at.index.0, at.date_unix_nanos, old.is_none_or(|old| old.encrypted.is_none()));
                edit.push(Version { number, date, author: Arc::from(RESTORE_AUTHOR), is_first, content });
            });
        }
    }
}

/// The author of a version that a restore has made.
pub(crate) const RESTORE_AUTHOR: &str = "snapshot restore";
