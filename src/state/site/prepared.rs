//! The table of Consul's prepared queries.

use std::sync::Arc;

use imbl::OrdMap;

use crate::base::id::Index;
use crate::state::section::{Section, tag};
use crate::state::table::{EntryPosition, Table};
use crate::state::watch::WatchKey;
use crate::state::{Applied, State, refused};
use crate::wire::entry::CommandTag;
use crate::wire::entry::prepared::PreparedQuery;
use crate::wire::msgpack::Msg;

/// Maximum number of queries. Another value needs a new command.
const QUERIES_MAX: usize = 8_192;
/// Memory of a query of the largest size, in bytes.
const QUERY_WEIGHT: usize = 4_096;

#[derive(Clone, Debug, Default)]
pub(in crate::state) struct Queries {
    /// The queries by ID.
    rows: Table<PreparedQuery>,
    /// The IDs by name in lower case.
    ids: OrdMap<String, Arc<str>>,
}

impl Queries {
    /// Returns a bound on the memory of the queries, in bytes.
    pub(in crate::state) fn weight(&self) -> usize {
        self.rows.len() * QUERY_WEIGHT
    }

    /// Applies `QuerySet`.
    pub(in crate::state) fn set(&mut self, at: EntryPosition, query: &PreparedQuery, replaces: u64) -> Applied {
        let old = self.rows.row(&query.id).cloned();
        if old.as_ref().map_or(0, |old| old.modify_index) != replaces {
            return refused("the prepared query has been changed meanwhile; try again");
        }
        let name = query.name.to_ascii_lowercase();
        if self.ids.get(&name).is_some_and(|id| **id != query.id) || self.rows.row(&name).is_some() {
            return refused(format!("name '{}' aliases an existing query name", query.name));
        }
        if self.rows.len() >= QUERIES_MAX && old.is_none() {
            return refused(format!("there are {QUERIES_MAX} prepared queries already; delete some"));
        }
        let create_index = old.map_or(at.index.0, |old| old.create_index);
        self.delete(at, &query.id);
        self.put(at.index, PreparedQuery { create_index, modify_index: at.index.0, ..query.clone() });
        Applied::touching(WatchKey::queries())
    }

    /// Applies `QueryDelete`.
    pub(in crate::state) fn delete(&mut self, at: EntryPosition, id: &str) -> Applied {
        let Some(old) = self.rows.remove(at.index, id) else { return Applied::default() };
        self.ids.remove(&old.name.to_ascii_lowercase());
        Applied::touching(WatchKey::queries())
    }

    fn put(&mut self, index: Index, query: PreparedQuery) {
        let id: Arc<str> = query.id.as_str().into();
        self.ids.insert(query.name.to_ascii_lowercase(), Arc::clone(&id));
        self.rows.put(index, id, Arc::new(query));
    }
}

impl State {
    pub(crate) fn prepared_query(&self, id: &str) -> Option<&PreparedQuery> {
        self.queries.rows.row(id).map(Arc::as_ref)
    }

    /// Returns the query with this name in lower case, or else the template with the longest prefix of it.
    pub(crate) fn prepared_query_for(&self, name: &str) -> Option<&PreparedQuery> {
        (0..=name.len()).rev().find_map(|end| {
            let query = self.prepared_query(self.queries.ids.get(name.get(..end)?)?)?;
            (query.is_template || end == name.len()).then_some(query)
        })
    }

    /// Returns the queries in the order of their IDs.
    pub(crate) fn prepared_queries(&self) -> impl Iterator<Item = &PreparedQuery> {
        self.queries.rows.rows().map(Arc::as_ref)
    }

    /// Returns the index of the last change to a query, or 0 if there was none.
    pub(crate) fn queries_index(&self) -> Index {
        self.queries.rows.index()
    }
}

pub(in crate::state) const SECTION: Section = Section {
    tag: tag::PREPARED_QUERIES,
    name: "prepared queries",
    introduced_with: Some(CommandTag::QueryDelete),
    index: State::queries_index,
    rows: |state| Box::new(state.queries.rows.rows().map(|query| query.to_bytes())),
    restore_row: |state, d| {
        let disorder = d.error("prepared queries are out of order");
        let query = PreparedQuery::decode(d)?;
        if state.queries.rows.last().is_some_and(|(last, _)| **last >= *query.id) {
            return Err(disorder);
        }
        state.queries.put(Index(0), query);
        Ok(())
    },
    restore_index: |state, index| state.queries.rows.touch(index),
    reconcile: |restored, current, restore| {
        restored.queries.rows.mark_restored(&current.queries.rows, restore, |row| &mut row.modify_index);
    },
    on_restore: |restored, current, index| {
        if current.queries_index() != Index(0) {
            restored.queries.rows.touch(index);
        }
    },
    lower_indexes: |state, most| {
        state.queries.rows.lower_indexes(most, |row| [&mut row.create_index, &mut row.modify_index]);
    },
    listed_rows: |state| state.queries.rows.len(),
    nomad_rows: None,
};
