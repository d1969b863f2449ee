//! Reads a store together with its history, in the same way for variables and for keys.

use std::sync::Arc;

use crate::base::id::Index;
use crate::state::State;
use crate::state::kv::KvRow;
use crate::state::table::{Span, SpanRows};
use crate::state::var::Var;
use crate::state::var::table::{key_of, with_key};
use crate::wire::entry::var::EncryptedItems;

use super::{Content, History, HistoryRow, Store, Version};

/// The text between an author's name and the point in time to which its write has returned.
const UNDO_MARK: &str = " \u{21b6}";

/// Returns the author of a write that returns to what was at `index`. The mark is part of the name, so that every
/// release stores it.
pub(crate) fn as_undo(author: &str, index: u64) -> String {
    format!("{author}{UNDO_MARK}{index}")
}

impl Version {
    /// Returns the writer's name, and the index to which the write has returned if it was an undo.
    pub(crate) fn writer(&self) -> (&str, Option<u64>) {
        let undo = self.author.rsplit_once(UNDO_MARK).and_then(|(name, index)| Some((name, index.parse().ok()?)));
        undo.map_or((&self.author, None), |(name, index)| (name, Some(index)))
    }
}

/// The items of a variable, or the value and flags of a key.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Value<'a> {
    /// `None` for a key's empty value.
    pub(crate) encrypted: Option<&'a EncryptedItems>,
    pub(crate) flags: u64,
}

impl Value<'_> {
    /// Returns the number of encrypted bytes.
    pub(crate) fn len(self) -> usize {
        self.encrypted.map_or(0, |items| items.bytes.0.len())
    }
}

/// A variable or key that exists. A key's times are 0.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Live<'a> {
    pub(crate) path: &'a str,
    /// `None` for a variable without items.
    pub(crate) value: Option<Value<'a>>,
    pub(crate) create_index: u64,
    pub(crate) create_time: i64,
    pub(crate) modify_index: u64,
    pub(crate) modify_time: i64,
    /// Whether a lock or a session holds it now.
    pub(crate) is_locked: bool,
    /// Whether it is a key that a session has held.
    pub(crate) was_held: bool,
}

impl<'a> Live<'a> {
    pub(super) fn of_var(var: &'a Var) -> Live<'a> {
        Live {
            path: &var.path,
            value: var.encrypted.as_ref().map(|items| Value { encrypted: Some(items), flags: 0 }),
            create_index: var.create_index,
            create_time: var.create_time,
            modify_index: var.modify_index,
            modify_time: var.modify_time,
            is_locked: var.lock.is_some(),
            was_held: false,
        }
    }

    pub(super) fn of_key(row: &'a KvRow) -> Live<'a> {
        Live {
            path: &row.key,
            value: Some(Value { encrypted: row.encrypted.as_ref(), flags: row.flags }),
            create_index: row.create_index,
            create_time: 0,
            modify_index: row.modify_index,
            modify_time: 0,
            is_locked: row.session.is_some(),
            was_held: row.lock_index > 0,
        }
    }
}

/// A value at an earlier index, as far as the history tells.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Past<'a> {
    /// There is nothing to undo: no write has changed it since, or it was a session's.
    AsNow,
    /// The variable or key did not exist, or had no items.
    Absent,
    Value(Value<'a>),
    /// The value is no longer kept.
    Lost,
}

/// One store of a state, with its history. The versions of keys are complete only in [`State::with_all_versions`].
#[derive(Clone, Copy)]
pub(crate) struct HistoryView<'a> {
    pub(crate) state: &'a State,
    pub(crate) store: Store,
}

impl State {
    pub(crate) fn history(&self, store: Store) -> HistoryView<'_> {
        HistoryView { state: self, store }
    }
}

impl<'a> HistoryView<'a> {
    pub(super) fn tables(self) -> &'a History {
        self.state.history_of(self.store)
    }

    /// Returns the variable or key, if it exists.
    pub(crate) fn live(self, namespace: &str, path: &str) -> Option<Live<'a>> {
        match self.store {
            Store::Variables => self.state.var(namespace, path).map(|var| Live::of_var(var)),
            Store::Keys => self.state.kv(path).map(|row| Live::of_key(row)),
        }
    }

    /// Returns the variables or keys under a prefix, starting at `from` if that is later.
    pub(crate) fn live_under(self, namespace: &str, prefix: &'a str, from: &str) -> SpanRows<'a, Live<'a>> {
        match self.store {
            Store::Variables => {
                Box::new(self.state.vars_in(&span(namespace, prefix, from)).map(|var| Live::of_var(var)))
            }
            Store::Keys => Box::new(self.state.kv_under(prefix, from).map(|row| Live::of_key(row))),
        }
    }

    /// Returns the index of the last change to the store itself.
    pub(crate) fn live_index(self) -> Index {
        match self.store {
            Store::Variables => self.state.vars_index(),
            Store::Keys => self.state.kv_index(),
        }
    }

    fn recorded(self, namespace: &str, path: &str) -> &'a [Arc<Version>] {
        with_key(namespace, path, |key| self.tables().table.row(key)).map_or(&[], |row| &row.versions)
    }

    /// Returns the versions that callers see, the oldest first. The last is current, unless there is no value or it is a
    /// session's.
    pub(crate) fn versions(self, namespace: &str, path: &str) -> Vec<Arc<Version>> {
        let recorded = self.recorded(namespace, path);
        let mut versions = Vec::from_iter(recorded.iter().filter(|one| one.content != Content::Held).cloned());
        let is_of_session = |live: &Live<'_>| live.was_held && (live.is_locked || recorded.is_empty());
        if let Some(live) = self.live(namespace, path).filter(|live| live.value.is_some() && !is_of_session(live))
            && versions.last().is_none_or(|last| last.content != Content::Current)
        {
            versions.push(Arc::new(Version::unrecorded(&live)));
        }
        versions
    }

    /// Returns what a variable or key was at an index. That is certain only from [`HistoryView::known_from`] on.
    pub(crate) fn at(self, namespace: &str, path: &str, index: u64) -> Past<'a> {
        let versions = self.recorded(namespace, path);
        let Some((oldest, newest)) = versions.first().zip(versions.last()) else {
            let is_new = self.live(namespace, path).is_some_and(|live| live.create_index > index && !live.was_held);
            return if is_new { Past::Absent } else { Past::AsNow };
        };
        let mut later = versions.iter().filter(|version| version.number > index);
        if self.store == Store::Keys && later.all(|version| version.content == Content::Held) {
            return Past::AsNow;
        }
        match versions.iter().rfind(|version| version.number <= index) {
            Some(version) if matches!(version.content, Content::NoItems | Content::Deleted) => Past::Absent,
            Some(version) => version.stored_value().map_or(Past::AsNow, Past::Value),
            None if oldest.is_first => Past::Absent,
            // The undo's own write has pushed out the version that it has brought back.
            None if newest.writer().1 == Some(index) => Past::AsNow,
            None => Past::Lost,
        }
    }

    /// Returns whether any version of a variable or key is recorded.
    pub(crate) fn has_row(self, namespace: &str, path: &str) -> bool {
        !self.recorded(namespace, path).is_empty()
    }

    /// Returns the rows whose keys are in a span.
    pub(crate) fn rows_in(self, span: &Span) -> SpanRows<'a, &'a Arc<HistoryRow>> {
        self.tables().table.rows_in(span)
    }

    /// Returns the rows under a prefix, starting at `from` if that is later.
    pub(crate) fn rows_under(self, namespace: &str, prefix: &str, from: &str) -> SpanRows<'a, &'a Arc<HistoryRow>> {
        self.rows_in(&span(namespace, prefix, from))
    }

    /// Returns all rows, in the order of namespace and path.
    pub(crate) fn rows(self) -> impl Iterator<Item = &'a HistoryRow> {
        self.tables().table.rows().map(Arc::as_ref)
    }

    /// Returns the versions whose values are encrypted under one of these keys, each with its row.
    pub(crate) fn versions_under_keys(
        self,
        key_ids: &'a [&str],
    ) -> impl Iterator<Item = (&'a HistoryRow, &'a Version)> {
        let all = self.rows().flat_map(|row| row.versions.iter().map(move |version| (row, &**version)));
        let is_under = move |items: &EncryptedItems| key_ids.contains(&&*items.key_id);
        all.filter(move |(_, version)| version.stored_items().is_some_and(is_under))
            .take(self.tables().key_uses().total_under(key_ids))
    }

    /// Returns the index of the last change to the history, or 0 if it has not begun.
    pub(crate) fn index(self) -> Index {
        self.tables().table.index()
    }

    /// Returns the estimated memory of the history, in bytes.
    pub(crate) fn bytes(self) -> u64 {
        self.tables().totals.bytes + self.tables().backlog.bytes
    }

    pub(crate) fn version_count(self) -> usize {
        self.tables().totals.versions
    }

    /// Returns whether writes wait for their versions.
    pub(crate) fn has_backlog(self) -> bool {
        !self.tables().backlog.is_empty()
    }

    /// Returns this history's part of the room that both have: what the other leaves, and at least half.
    pub(crate) fn share_of(self, room_bytes: u64) -> u64 {
        room_bytes - (self.state.history_bytes() - self.bytes()).min(room_bytes / 2)
    }

    /// Returns a date before which no version that is still kept ceased to be current. An expiry moves it past its own
    /// date.
    pub(crate) fn oldest_version_end(self) -> Option<i64> {
        self.tables().queue.get_min().and_then(|((is_current, since), _)| (!is_current).then_some(*since))
    }
}

fn span(namespace: &str, prefix: &str, from: &str) -> Span {
    Span::new(&key_of(namespace, prefix), &key_of(namespace, from), false)
}
