//! Snapshot section of the history of variables.

use std::sync::Arc;

use crate::base::id::Index;
use crate::state::State;
use crate::state::section::{Rows, Section, fields, tag};
use crate::wire::entry::CommandTag;
use crate::wire::msgpack::{Decoder, Encoder, Msg, Result as Decoded, owned};

use super::{Content, Version};

const FIELDS: usize = 7;

/// Tags of contents. Never reuse one.
const CURRENT: u64 = 0;
const REPLACED: u64 = 1;
const NO_ITEMS: u64 = 2;
const DELETED: u64 = 3;

/// One row for each version, in the order of namespace, path and number.
pub(in crate::state) const SECTION: Section = Section {
    tag: tag::VAR_HISTORY,
    name: "history of variables",
    introduced_with: Some(CommandTag::HistoryReseal),
    index: State::history_index,
    rows,
    restore_row,
    restore_index: |state, index| state.history.table.touch(index),
    reconcile: |_, _, _| {},
    on_restore: |restored, current, _| restored.history.table.touch(current.history_index()),
    lower_indexes,
    listed_rows: |_| 0,
    nomad_rows: None,
};

fn rows(state: &State) -> Rows<'_> {
    let mut versions = state.history.table.rows().flat_map(|row| row.versions.iter().map(move |one| (&row.key, one)));
    // The range tells a snapshot the number of rows, for which it would otherwise encode them all twice.
    Box::new(
        (0..state.version_count())
            .map(move |_| versions.next().map_or_else(Vec::new, |(key, version)| owned(|e| encode(key, version, e)))),
    )
}

fn encode(key: &str, version: &Version, e: &mut Encoder) {
    e.array(FIELDS);
    e.str(key);
    e.u64(version.number);
    e.i64(version.date);
    e.str(&version.author);
    e.bool(version.is_first);
    e.u64(match version.content {
        Content::Current => CURRENT,
        Content::Replaced(_) => REPLACED,
        Content::NoItems => NO_ITEMS,
        Content::Deleted => DELETED,
    });
    match version.stored_items() {
        Some(items) => items.encode(e),
        None => e.nil(),
    }
}

fn restore_row(state: &mut State, d: &mut Decoder<'_>) -> Decoded<()> {
    let malformed = d.error("a version of a variable is malformed or out of order");
    let (key, version) = fields(d, FIELDS, |d| {
        let (key, number, date, author, is_first) =
            (Arc::<str>::decode(d)?, d.u64()?, d.i64()?, Msg::decode(d)?, d.bool()?);
        let content = match (d.u64()?, Msg::decode(d)?) {
            (CURRENT, None) => Content::Current,
            (REPLACED, Some(items)) => Content::Replaced(items),
            (NO_ITEMS, None) => Content::NoItems,
            (DELETED, None) => Content::Deleted,
            _ => return Err(malformed.clone()),
        };
        Ok((key, Version { number, date, author, is_first, content }))
    })?;
    let follows = |last: &Arc<Version>| last.number < version.number && last.content != Content::Current;
    let is_next = |(last_key, row): (&Arc<str>, &Arc<super::VarHistory>)| {
        *last_key < key || (*last_key == key && row.versions.last().is_some_and(follows))
    };
    if !key.contains('\0') || !state.history.table.last().is_none_or(is_next) {
        return Err(malformed);
    }
    state.history.edit(Index(0), &key, |edit| edit.push(version));
    Ok(())
}

/// Drops the histories with a number above `most`, since two versions must not have one number.
fn lower_indexes(state: &mut State, most: Index) {
    let rows = state.history.table.clone();
    for row in rows.rows().filter(|row| row.versions.last().is_some_and(|last| last.number > most.0)) {
        state.history.edit(most, &row.key, |edit| edit.keep_newest(0));
    }
    state.history.table.lower(most, |_| None);
}
