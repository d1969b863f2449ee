//! The clusters whose snapshots this one was rebuilt from. They tell a later restore what has happened here since.

use std::sync::Arc;

use crate::base::id::Index;
use crate::state::State;
use crate::state::section::{Section, tag};
use crate::state::table::Table;
use crate::wire::entry::CommandTag;
use crate::wire::msgpack::Msg;
use crate::wire_structs;

/// Maximum number of clusters. Another value needs a new command.
const CLUSTERS_MAX: usize = 64;

wire_structs! {
    /// The restores that have brought the state of one cluster into this one. All indexes are API indexes.
    pub struct Rebuild {
        /// The name of that cluster.
        cluster: String = "c",
        /// Index of its newest snapshot that was restored.
        saved_index: u64 = "s",
        /// The same for the snapshots that have brought their policies, roles and tokens; 0 for none.
        acl_index: u64 = "a",
        /// Index of the first of these restores.
        first_index: u64 = "f",
        /// Index of the last one.
        last_index: u64 = "l",
    }
}

/// The rebuilds by the name of the cluster.
#[derive(Clone, Debug, Default)]
pub(in crate::state) struct Rebuilds(Table<Rebuild>);

impl Rebuilds {
    /// Records that the entry at `index` restores a snapshot of `cluster` with the index `saved`.
    pub(super) fn note(&mut self, index: Index, cluster: &str, saved: Index, brings_acls: bool) {
        let first = || Rebuild { cluster: cluster.to_owned(), first_index: index.0, ..Rebuild::default() };
        let mut row = self.0.row(cluster).map_or_else(first, |known| Rebuild::clone(known));
        (row.saved_index, row.last_index) = (row.saved_index.max(saved.0), index.0);
        if brings_acls {
            row.acl_index = row.acl_index.max(saved.0);
        }
        self.0.put(index, cluster.into(), Arc::new(row));
    }

    /// Adds the rebuilds of the `current` state to those of a restored snapshot.
    fn join(&mut self, current: &Rebuilds, index: Index) {
        current.0.entries().for_each(|(cluster, row)| self.0.put(index, Arc::clone(cluster), Arc::clone(row)));
        let mut newest_first: Vec<_> = self.0.rows().cloned().collect();
        newest_first.sort_by_key(|row| std::cmp::Reverse(row.last_index));
        for row in newest_first.iter().skip(CLUSTERS_MAX) {
            self.0.remove(index, &row.cluster);
        }
    }
}

impl State {
    /// Returns the record of the restores that have brought this cluster's state from the named one.
    pub(crate) fn rebuild_from(&self, cluster: &str) -> Option<&Rebuild> {
        self.rebuilds.0.row(cluster).map(Arc::as_ref)
    }
}

/// Archives have this section, so that a cluster which is rebuilt again knows the earlier ones too.
pub(in crate::state) const SECTION: Section = Section {
    tag: tag::REBUILDS,
    name: "rebuilds",
    introduced_with: Some(CommandTag::RestoreScoped),
    index: |state| state.rebuilds.0.index(),
    rows: |state| Box::new(state.rebuilds.0.rows().map(|row| row.to_bytes())),
    restore_row: |state, d| {
        let disorder = d.error("rebuilds are out of order");
        let row = Rebuild::decode(d)?;
        if state.rebuilds.0.last().is_some_and(|(last, _)| **last >= *row.cluster) {
            return Err(disorder);
        }
        state.rebuilds.0.put(Index(0), row.cluster.as_str().into(), Arc::new(row));
        Ok(())
    },
    restore_index: |state, index| state.rebuilds.0.touch(index),
    reconcile: |_, _, _| {},
    on_restore: |restored, current, index| restored.rebuilds.join(&current.rebuilds, index),
    lower_indexes: |state, most| state.rebuilds.0.lower(most, |_| None),
    listed_rows: |_| 0,
    nomad_rows: None,
};
