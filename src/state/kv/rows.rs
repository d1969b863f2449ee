//! Snapshot section of Consul's keys and sessions: the indexes, then the histories, sessions, lock delays and keys.
//!
//! Each row is an array that begins with its kind.

use std::sync::Arc;

use crate::base::id::Index;
use crate::state::State;
use crate::state::operator::row;
use crate::state::section::{Rows, Section, fields, tag};
use crate::wire::entry::CommandTag;
use crate::wire::msgpack::{Decoder, Msg, Result as Decoded};
use crate::wire_structs;

use super::{Kv, KvRow, KvSession};

/// Kinds of rows. Never reuse one.
const ROW_INDEXES: u64 = 0;
const ROW_HISTORY: u64 = 1;
pub(in crate::state) const ROW_SESSION: u64 = 2;
const ROW_DELAY: u64 = 3;
pub(in crate::state) const ROW_KEY: u64 = 4;

wire_structs! {
    /// The first row.
    pub struct Indexes {
        /// Index of the last change to the keys.
        keys: u64 = "k",
        /// Index of the last deletion of a key.
        deleted: u64 = "d",
        /// Index of the last change to the sessions.
        sessions: u64 = "s",
        /// The current history.
        history: Arc<str> = "h",
    }

    /// A history whose sessions this cluster has had.
    pub struct History {
        /// The history's ID.
        id: Arc<str> = "h",
        /// Index of the newest of those sessions.
        newest: u64 = "n",
    }

    /// A lock delay.
    pub struct Delay {
        /// The key that nobody can acquire.
        key: Arc<str> = "k",
        /// Log time at which the delay ends, in nanoseconds.
        until: i64 = "u",
    }
}

pub(in crate::state) const SECTION: Section = Section {
    tag: tag::KV,
    name: "keys and their sessions",
    introduced_with: Some(CommandTag::KvReseal),
    index,
    rows,
    restore_row: |state, d| {
        let malformed = d.error("a row of the keys and their sessions is unknown or out of order");
        if fields(d, 2, |d| state.kv.restore_row(d))? { Ok(()) } else { Err(malformed) }
    },
    restore_index: |_, _| {},
    reconcile: |restored, current, restore| restored.kv.reconcile(&current.kv, restore),
    on_restore: |restored, current, at| {
        if index(current) != Index(0) {
            restored.kv.keys.touch(at);
        }
    },
    lower_indexes: |state, most| state.kv.lower_indexes(most),
    listed_rows: |state| state.kv.keys.len() + state.kv.sessions.len(),
    nomad_rows: None,
};

fn index(state: &State) -> Index {
    state.kv.keys.index().max(state.kv.sessions.index())
}

fn rows(state: &State) -> Rows<'_> {
    let kv = &state.kv;
    let indexes = (index(state) != Index(0)).then(|| {
        let (keys, sessions) = (kv.keys.index().0, kv.sessions.index().0);
        row(ROW_INDEXES, &Indexes { keys, deleted: kv.deleted.0, sessions, history: Arc::clone(&kv.history) })
    });
    let histories =
        kv.known.iter().map(|(id, newest)| row(ROW_HISTORY, &History { id: Arc::clone(id), newest: *newest }));
    let sessions = kv.sessions.rows().map(|session| row(ROW_SESSION, &**session));
    let delays = kv.delays.all().map(|(key, until)| row(ROW_DELAY, &Delay { key: Arc::clone(key), until: *until }));
    let keys = kv.keys.rows().map(|key| row(ROW_KEY, &**key));
    Box::new(indexes.into_iter().chain(histories).chain(sessions).chain(delays).chain(keys))
}

impl Kv {
    /// Reads a row's kind and body. Returns `false` if it is unknown, out of order, or held by no session.
    fn restore_row(&mut self, d: &mut Decoder<'_>) -> Decoded<bool> {
        match d.u64()? {
            ROW_INDEXES => {
                let Indexes { keys, deleted, sessions, history } = Msg::decode(d)?;
                self.keys.touch(Index(keys));
                self.sessions.touch(Index(sessions));
                (self.deleted, self.history) = (Index(deleted), history);
            }
            ROW_HISTORY => {
                let History { id, newest } = Msg::decode(d)?;
                self.known.insert(id, newest);
            }
            ROW_SESSION => {
                let session = KvSession::decode(d)?;
                if self.sessions.last().is_some_and(|(last, _)| *last >= session.spec.id) {
                    return Ok(false);
                }
                self.add_session(Index(0), session);
            }
            ROW_DELAY => {
                let Delay { key, until } = Msg::decode(d)?;
                self.delays.put(key, until);
            }
            ROW_KEY => {
                let key = KvRow::decode(d)?;
                let has_no_holder = key.session.as_ref().is_some_and(|id| self.sessions.row(id).is_none());
                if has_no_holder || self.keys.last().is_some_and(|(last, _)| *last >= key.key) {
                    return Ok(false);
                }
                self.store(Index(0), None, key);
            }
            _ => return Ok(false),
        }
        Ok(true)
    }
}
