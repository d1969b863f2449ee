//! The changes to keys that wait for their versions, and their snapshot section.
//!
//! Making the versions of a large prefix takes several times as long as deleting it, and no other write is applied
//! meanwhile. The deletion therefore only queues the old rows. Later entries record them in steps, in their order and
//! before any later change.
//!
//! The versions of a small key take about twice its memory, and each reader of the queue makes its own. A deletion therefore
//! queues no more than the history has room for: see [`History::within_room`].

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use imbl::Vector;

use crate::base::id::Index;
use crate::state::State;
use crate::state::kv::KvRow;
use crate::state::section::{Rows, Section, fields, tag};
use crate::state::table::EntryPosition;
use crate::state::var::table::with_key;
use crate::state::watch::KV_NAMESPACE;
use crate::wire::entry::CommandTag;
use crate::wire::entry::history::VersionTerms;
use crate::wire::entry::var::EncryptedItems;
use crate::wire::msgpack::{Decoder, Msg, Result as Decoded, owned};

use super::keys::KeyWrite;
use super::losses::{Point, directory};
use super::rows::{content_tag, plain_content};
use super::{Content, History, VERSION_BYTES};

const FIELDS: usize = 6;

#[derive(Clone, Debug, Default)]
pub(super) struct Backlog {
    writes: Vector<(KeyWrite, VersionTerms)>,
    /// The most memory that the versions of these writes will take.
    pub(super) bytes: u64,
}

impl Backlog {
    pub(super) fn is_empty(&self) -> bool {
        self.writes.is_empty()
    }
}

impl KeyWrite {
    fn old_items(&self) -> Option<&EncryptedItems> {
        self.old.as_ref()?.encrypted.as_ref()
    }

    fn bytes(&self, terms: &VersionTerms) -> u64 {
        let texts = 2 * self.key.len() + terms.author.len() + self.old_items().map_or(0, |items| items.bytes.0.len());
        2 * VERSION_BYTES + texts as u64
    }
}

impl History {
    /// Returns the changes of a large deletion that fit, and records the others as lost. Small directories come first.
    ///
    /// The history may grow to twice its room, since only a later trim decides whether older versions or these must go. A
    /// key that has versions always gets its deletion, or else the last of them would pass for current.
    pub(super) fn within_room(
        &mut self,
        at: EntryPosition,
        writes: Vec<KeyWrite>,
        terms: &VersionTerms,
    ) -> Vec<KeyWrite> {
        let mut free = terms.limits.bytes.saturating_mul(2).saturating_sub(self.totals.bytes + self.backlog.bytes);
        if writes.iter().map(|write| write.bytes(terms)).sum::<u64>() <= free {
            return writes;
        }
        let mut shares = BTreeMap::<&str, u64>::new();
        for write in &writes {
            *shares.entry(directory(&write.key)).or_default() += write.bytes(terms);
        }
        let mut by_size: Vec<&mut u64> = shares.values_mut().collect();
        by_size.sort();
        for share in by_size {
            *share = free.min(*share);
            free -= *share;
        }
        let queued = self.backlog.writes.iter().filter(|(write, _)| write.content == Content::Current);
        let queued: BTreeSet<&str> = queued.map(|(write, _)| &*write.key).collect();
        let mut kept = Vec::new();
        for write in &writes {
            let (share, bytes) = (shares.entry(directory(&write.key)).or_default(), write.bytes(terms));
            let has_versions =
                queued.contains(&*write.key) || with_key(KV_NAMESPACE, &write.key, |key| self.table.row(key).is_some());
            if bytes <= *share || has_versions || write.content != Content::Deleted {
                *share = share.saturating_sub(bytes);
                kept.push(write.clone());
            } else {
                with_key(KV_NAMESPACE, &write.key, |key| self.losses.note(at.index, key, write.at));
            }
        }
        self.losses.note_early(at, (writes.len() - kept.len()) as u64);
        kept
    }

    /// Records up to `most` changes: first those of the backlog, and then these. The rest joins the backlog.
    pub(super) fn record_keys(&mut self, index: Index, writes: Vec<KeyWrite>, terms: &VersionTerms, most: usize) {
        if self.backlog.is_empty() && writes.len() <= most {
            return writes.iter().for_each(|write| self.record_key(index, write, terms));
        }
        writes.into_iter().for_each(|write| self.postpone(write, terms.clone()));
        self.record_backlog(index, most);
    }

    fn postpone(&mut self, write: KeyWrite, terms: VersionTerms) {
        if let Some(items) = write.old_items() {
            self.totals.key_uses.add(&items.key_id);
        }
        self.backlog.bytes += write.bytes(&terms);
        self.backlog.writes.push_back((write, terms));
    }

    /// Records up to `most` changes of the backlog.
    pub(super) fn record_backlog(&mut self, index: Index, most: usize) {
        for _ in 0..most {
            let Some((write, terms)) = self.backlog.writes.pop_front() else { return };
            self.record_key(index, &write, &terms);
            self.totals.key_uses.replace(write.old_items(), None);
            self.backlog.bytes -= write.bytes(&terms);
            self.table.touch(index);
        }
    }
}

impl State {
    /// Returns this state with the versions of the whole backlog. That may take too long for the event loop.
    pub(crate) fn with_all_versions(&self) -> Cow<'_, State> {
        let mut state = Cow::Borrowed(self);
        if !self.key_history.backlog.is_empty() {
            state.to_mut().key_history.record_backlog(self.key_history.table.index(), usize::MAX);
        }
        state
    }
}

/// One row for each change, the oldest first.
pub(in crate::state) const SECTION: Section = Section {
    tag: tag::KV_HISTORY_BACKLOG,
    name: "backlog of the history of keys",
    introduced_with: Some(CommandTag::KvHistoryReseal),
    index: |state| state.key_history.table.index(),
    rows,
    restore_row,
    restore_index: |_, _| {},
    reconcile: |_, _, _| {},
    on_restore: |restored, _, index| restored.key_history.record_backlog(index, usize::MAX),
    lower_indexes: |_, _| {},
    listed_rows: |_| 0,
    nomad_rows: None,
};

fn rows(state: &State) -> Rows<'_> {
    Box::new(state.key_history.backlog.writes.iter().map(|(write, terms)| {
        owned(|e| {
            e.array(FIELDS);
            e.str(&write.key);
            e.u64(write.at.index);
            e.i64(write.at.date);
            e.u64(content_tag(&write.content));
            terms.encode(e);
            match &write.old {
                Some(row) => KvRow::encode(row, e),
                None => e.nil(),
            }
        })
    }))
}

fn restore_row(state: &mut State, d: &mut Decoder<'_>) -> Decoded<()> {
    let malformed = d.error("a change in the backlog of the history is malformed");
    let (write, terms) = fields(d, FIELDS, |d| {
        let (key, at) = (Arc::<str>::decode(d)?, Point { index: d.u64()?, date: d.i64()? });
        let is_of_write = |it: &Content| matches!(it, Content::Current | Content::Deleted | Content::Held);
        let content = plain_content(d.u64()?).filter(is_of_write).ok_or_else(|| malformed.clone())?;
        let (terms, old) = (VersionTerms::decode(d)?, Option::<KvRow>::decode(d)?.map(Arc::new));
        Ok((KeyWrite { key, at, old, content }, terms))
    })?;
    state.key_history.postpone(write, terms);
    Ok(())
}
