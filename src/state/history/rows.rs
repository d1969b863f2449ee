//! Snapshot sections of the versions of variables and of keys.

use std::sync::Arc;

use crate::base::id::Index;
use crate::state::State;
use crate::state::section::{Rows, Section, fields, tag};
use crate::state::watch::KV_NAMESPACE;
use crate::wire::entry::CommandTag;
use crate::wire::msgpack::{Decoder, Encoder, Msg, Result as Decoded, owned};

use super::{Content, History, HistoryRow, Store, Version};

/// Number of fields of a variable's version. A key's version also has its flags.
const FIELDS: usize = 7;

/// Tags of contents. Never reuse one.
const CURRENT: u64 = 0;
const REPLACED: u64 = 1;
const NO_ITEMS: u64 = 2;
const DELETED: u64 = 3;
const EMPTY: u64 = 4;
const HELD: u64 = 5;

pub(in crate::state) const OF_VARIABLES: Section =
    section::<false>(tag::VAR_HISTORY, "history of variables", CommandTag::HistoryReseal);
pub(in crate::state) const OF_KEYS: Section =
    section::<true>(tag::KV_HISTORY, "history of keys", CommandTag::KvHistoryReseal);

/// One row for each version, in the order of namespace, path and number.
const fn section<const HAS_KEYS: bool>(tag: u64, name: &'static str, command: CommandTag) -> Section {
    Section {
        tag,
        name,
        introduced_with: Some(command),
        index: |state| state.history(Store::of(HAS_KEYS)).index(),
        rows: rows::<HAS_KEYS>,
        restore_row: restore_row::<HAS_KEYS>,
        restore_index: |state, index| state.history_mut(Store::of(HAS_KEYS)).table.touch(index),
        reconcile: |_, _, _| {},
        on_restore: |restored, current, _| {
            restored.history_mut(Store::of(HAS_KEYS)).table.touch(current.history(Store::of(HAS_KEYS)).index());
        },
        lower_indexes: |state, most| state.history_mut(Store::of(HAS_KEYS)).lower_indexes(most),
        listed_rows: |_| 0,
        nomad_rows: None,
    }
}

fn rows<const HAS_KEYS: bool>(state: &State) -> Rows<'_> {
    let history = state.history_of(Store::of(HAS_KEYS));
    let mut versions = history.table.rows().flat_map(|row| row.versions.iter().map(move |one| (&row.key, one)));
    // The range tells a snapshot the number of rows, for which it would otherwise encode them all twice.
    Box::new((0..history.totals.versions).map(move |_| {
        versions.next().map_or_else(Vec::new, |(key, version)| owned(|e| encode(key, version, HAS_KEYS, e)))
    }))
}

pub(super) fn content_tag(content: &Content) -> u64 {
    match content {
        Content::Current => CURRENT,
        Content::Replaced(_) => REPLACED,
        Content::NoItems => NO_ITEMS,
        Content::Deleted => DELETED,
        Content::Empty => EMPTY,
        Content::Held => HELD,
    }
}

/// Returns the content with this tag, if it has no bytes.
pub(super) fn plain_content(tag: u64) -> Option<Content> {
    let all = [Content::Current, Content::NoItems, Content::Deleted, Content::Empty, Content::Held];
    all.into_iter().find(|content| content_tag(content) == tag)
}

fn encode(key: &str, version: &Version, has_flags: bool, e: &mut Encoder) {
    e.array(FIELDS + usize::from(has_flags));
    e.str(key);
    e.u64(version.number);
    e.i64(version.date);
    e.str(&version.author);
    e.bool(version.is_first);
    e.u64(content_tag(&version.content));
    match version.stored_items() {
        Some(items) => items.encode(e),
        None => e.nil(),
    }
    if has_flags {
        e.u64(version.flags);
    }
}

fn restore_row<const HAS_KEYS: bool>(state: &mut State, d: &mut Decoder<'_>) -> Decoded<()> {
    let malformed = d.error("a version of a variable or key is malformed or out of order");
    let (key, version) = fields(d, FIELDS + usize::from(HAS_KEYS), |d| {
        let (key, number, date, author, is_first) =
            (Arc::<str>::decode(d)?, d.u64()?, d.i64()?, Msg::decode(d)?, d.bool()?);
        let content = match (d.u64()?, Msg::decode(d)?) {
            (REPLACED, Some(items)) => Some(Content::Replaced(items)),
            (tag, None) if HAS_KEYS || tag <= DELETED => plain_content(tag),
            _ => None,
        };
        let (content, flags) = (content.ok_or_else(|| malformed.clone())?, if HAS_KEYS { d.u64()? } else { 0 });
        Ok((key, Version { number, date, author, is_first, content, flags }))
    })?;
    let follows = |last: &Arc<Version>| last.number < version.number && last.content != Content::Current;
    let is_next = |(last_key, row): (&Arc<str>, &Arc<HistoryRow>)| {
        *last_key < key || (*last_key == key && row.versions.last().is_some_and(follows))
    };
    let history = state.history_mut(Store::of(HAS_KEYS));
    let has_namespace = key.split_once('\0').is_some_and(|(namespace, _)| !HAS_KEYS || namespace == KV_NAMESPACE);
    if !has_namespace || !history.table.last().is_none_or(is_next) {
        return Err(malformed);
    }
    history.edit(Index(0), &key, |edit| edit.push(version));
    Ok(())
}

impl History {
    /// Drops the rows with a number above `most`, since two versions must not have one number.
    fn lower_indexes(&mut self, most: Index) {
        let rows = self.table.clone();
        for row in rows.rows().filter(|row| row.versions.last().is_some_and(|last| last.number > most.0)) {
            self.edit(most, &row.key, |edit| edit.keep_newest(0));
        }
        self.table.lower(most, |_| None);
    }
}
