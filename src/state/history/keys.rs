//! Turns the writes to Consul's keys into versions.
//!
//! A write makes none if a session holds the key before or after it, or if it changes neither value nor flags.

use std::sync::Arc;

use crate::base::id::Index;
use crate::state::kv::{KvChange, KvRow};
use crate::state::table::EntryPosition;
use crate::state::var::table::with_key;
use crate::state::watch::KV_NAMESPACE;
use crate::state::{Applied, State};
use crate::wire::entry::Command;
use crate::wire::entry::history::VersionTerms;

use super::losses::Point;
use super::{Content, History, Live, Store, Write, trimmed_bytes};

// Both numbers decide the replicated state, so other values need new commands.
/// Most changes that an entry with writes records. A transaction without the deletion of a prefix has half as many.
const RECORDED_BY_WRITE: usize = 256;
/// Most changes of the backlog that one `KvHistoryTrim` records.
const RECORDED_BY_TRIM: usize = 4_096;

/// A change to a key that the history records.
#[derive(Clone, Debug)]
pub(super) struct KeyWrite {
    pub(super) key: Arc<str>,
    pub(super) at: Point,
    pub(super) old: Option<Arc<KvRow>>,
    /// [`Content::Current`], [`Content::Deleted`] or [`Content::Held`].
    pub(super) content: Content,
}

impl KeyWrite {
    /// Returns what the history records of a change at this date.
    pub(super) fn of(KvChange { index, old, new }: KvChange, date: i64) -> Option<KeyWrite> {
        let content = match (&old, &new) {
            (Some(old), _) if old.session.is_some() => return None,
            (_, Some(new)) if new.session.is_some() => Content::Held,
            (Some(old), Some(new)) if old.flags == new.flags && old.encrypted == new.encrypted => return None,
            (_, Some(_)) => Content::Current,
            (_, None) => Content::Deleted,
        };
        let key = Arc::clone(&old.as_ref().or(new.as_ref())?.key);
        Some(KeyWrite { key, at: Point { index: index.0, date }, old, content })
    }
}

/// Merges the changes that a transaction has made to one key.
fn net_changes(mut changes: Vec<KvChange>) -> Vec<KvChange> {
    fn key_of(change: &KvChange) -> Option<&str> {
        change.old.as_ref().or(change.new.as_ref()).map(|row| &*row.key)
    }
    changes.sort_by(|a, b| key_of(a).cmp(&key_of(b)));
    let net = |all: &[KvChange]| KvChange { new: all[all.len() - 1].new.clone(), ..all[0].clone() };
    changes.chunk_by(|a, b| key_of(a) == key_of(b)).map(net).collect()
}

impl History {
    /// Records a change to a key during the entry `index`.
    pub(super) fn record_key(&mut self, index: Index, change: &KeyWrite, terms: &VersionTerms) {
        let write =
            Write { at: change.at, old: change.old.as_deref().map(Live::of_key), content: change.content.clone() };
        with_key(KV_NAMESPACE, &change.key, |key| {
            if write.content != Content::Held {
                return self.record(index, key, write, terms);
            }
            // Most locks have no versions, and none of the others loses one to the mark.
            if self.table.row(key).and_then(|row| row.versions.last()).is_some_and(|it| it.content != Content::Held) {
                self.edit(index, key, |edit| edit.append(write, &Arc::default()));
            }
        });
    }
}

impl State {
    /// Begins the history of keys, unless it has begun. From then on, the state says that a server must know its commands.
    pub(in crate::state) fn begin_key_history(&mut self, at: EntryPosition) {
        if !self.history(Store::Keys).records_losses() {
            self.begin_losses(Store::Keys, at);
            self.key_history.table.touch(at.index);
        }
    }

    /// Applies `KvVersioned`.
    pub(in crate::state) fn write_keys_versioned(
        &mut self,
        at: EntryPosition,
        command: &Command,
        terms: &VersionTerms,
    ) -> Applied {
        self.begin_key_history(at);
        let (applied, writes) = self.write_keys(at, command);
        // A write makes room for its own versions. A deletion frees the memory that its versions take, and the rest of a
        // lowered limit is left to the leader.
        let history = &mut self.key_history;
        let makes_room = history.backlog.is_empty() && writes.iter().any(|write| write.content == Content::Current);
        let bytes_max = terms.limits.bytes.max(history.totals.bytes);
        let writes = if writes.len() > RECORDED_BY_WRITE { history.within_room(at, writes, terms) } else { writes };
        history.record_keys(at.index, writes, terms, RECORDED_BY_WRITE);
        if makes_room && history.backlog.is_empty() && history.totals.bytes > bytes_max {
            history.trim(at, trimmed_bytes(bytes_max));
        }
        applied
    }

    /// Applies a write to keys that makes no versions. Once the history has begun, the written keys lose theirs, because
    /// it would otherwise ascribe the new value to the previous writer.
    pub(in crate::state) fn write_keys_unversioned(&mut self, at: EntryPosition, command: &Command) -> Applied {
        if !self.history(Store::Keys).records_losses() {
            return self.kv.apply_write(at, command);
        }
        let (applied, writes) = self.write_keys(at, command);
        if writes.iter().any(|write| write.content != Content::Held) {
            self.key_history.losses.note_everywhere(at);
        }
        if self.history(Store::Keys).bytes() > 0 {
            self.key_history.record_keys(at.index, writes, &VersionTerms::default(), RECORDED_BY_WRITE);
        }
        applied
    }

    fn write_keys(&mut self, at: EntryPosition, command: &Command) -> (Applied, Vec<KeyWrite>) {
        let (applied, mut changes) = self.kv.apply_write_with_changes(at, command);
        if matches!(command, Command::KvTransact { ops } | Command::KvTxn { ops } if ops.len() > 1) {
            changes = net_changes(changes);
        }
        (applied, changes.into_iter().filter_map(|change| KeyWrite::of(change, at.date_unix_nanos)).collect())
    }

    /// Applies `KvHistoryTrim`.
    pub(in crate::state) fn trim_key_history(&mut self, at: EntryPosition, bytes_max: u64) -> Applied {
        self.begin_key_history(at);
        self.key_history.record_backlog(at.index, RECORDED_BY_TRIM);
        if self.key_history.backlog.is_empty() {
            self.key_history.trim(at, bytes_max);
        }
        Applied::default()
    }

    /// Applies `KvHistoryErase`.
    pub(in crate::state) fn erase_key_history(&mut self, at: EntryPosition, key: &str, is_prefix: bool) -> Applied {
        self.key_history.record_backlog(at.index, usize::MAX);
        self.key_history.erase(at, KV_NAMESPACE, key, is_prefix)
    }
}
