//! The table of the cluster's servers, with their identities and addresses. Raft's own configuration says which of them
//! vote.

use std::sync::Arc;

use crate::base::id::Index;
use crate::state::section::{Section, tag};
use crate::state::table::{EntryPosition, Table};
use crate::state::watch::WatchKey;
use crate::state::{Applied, State};
use crate::wire::entry::server::ServerRecord;
use crate::wire::msgpack::Msg;

/// The servers, by id.
#[derive(Clone, Debug, Default)]
pub(super) struct Servers {
    table: Table<ServerRecord>,
}

impl Servers {
    pub(super) fn put(&mut self, at: EntryPosition, record: &ServerRecord) -> Applied {
        let mut record = record.clone();
        record.create_index = self.table.row(&record.id).map_or(at.index.0, |known| known.create_index);
        record.modify_index = at.index.0;
        self.table.put(at.index, record.id.as_str().into(), Arc::new(record));
        Applied::touching(WatchKey::servers())
    }

    pub(super) fn remove(&mut self, at: EntryPosition, id: &str) -> Applied {
        if self.table.remove(at.index, id).is_some() {
            Applied::touching(WatchKey::servers())
        } else {
            Applied::default()
        }
    }
}

/// Snapshot section of the servers.
pub(super) const SECTION: Section = Section {
    tag: tag::SERVERS,
    name: "servers",
    introduced_with: None,
    index: State::servers_index,
    rows: |state| Box::new(state.servers.table.rows().map(|record| record.to_bytes())),
    restore_row: |state, d| {
        let disorder = d.error("servers are out of order");
        let record = ServerRecord::decode(d)?;
        if state.servers.table.rows_from(&record.id).next().is_some() {
            return Err(disorder);
        }
        let index = Index(record.modify_index);
        state.servers.table.put(index, record.id.as_str().into(), Arc::new(record));
        Ok(())
    },
    restore_index: |state, index| state.servers.table.touch(index),
    reconcile: |_, _, _| {},
    // Membership belongs to this cluster, not to the one that was saved.
    on_restore: |restored, current, _| restored.servers = current.servers.clone(),
    lower_indexes: |state, most| {
        state.servers.table.lower_indexes(most, |row| [&mut row.create_index, &mut row.modify_index]);
    },
    listed_rows: |_| 0,
    nomad_rows: None,
};

impl State {
    /// Returns the servers in ID order. A server that has always run alone is not listed.
    pub fn servers(&self) -> impl Iterator<Item = &Arc<ServerRecord>> {
        self.servers.table.rows()
    }

    /// Returns the server with this ID.
    pub fn server(&self, id: &str) -> Option<&Arc<ServerRecord>> {
        self.servers.table.row(id)
    }

    /// Returns the index of the last change to the servers, or 0 if there was none.
    pub(crate) fn servers_index(&self) -> Index {
        self.servers.table.index()
    }
}
