//! The table of explicitly created node pools.
//!
//! Other pools are not stored: the two built-in ones always exist, and the rest exist while a node names them. Source:
//! Nomad `nomad/state/state_store_node_pools.go`.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::base::id::Index;
use crate::state::acl::hashes;
use crate::state::section::{NomadRows, Section, tag};
use crate::state::table::{EntryPosition, Table};
use crate::state::watch::WatchKey;
use crate::state::{Applied, State, refused};
use crate::wire::body::node_pool::NodePool;
use crate::wire::entry::CommandTag;
use crate::wire::msgpack::Msg;

/// The explicitly created node pools.
#[derive(Clone, Debug)]
pub(in crate::state) struct NodePools {
    table: Table<NodePool>,
}

impl Default for NodePools {
    fn default() -> NodePools {
        NodePools { table: Table::weighed() }
    }
}

impl NodePools {
    pub(in crate::state) fn len(&self) -> usize {
        self.table.len()
    }

    pub(in crate::state) fn weight(&self) -> usize {
        self.table.weight()
    }

    fn put(&mut self, index: Index, pool: NodePool) {
        self.table.put(index, pool.name.as_str().into(), Arc::new(pool));
    }

    pub(in crate::state) fn upsert(&mut self, at: EntryPosition, pools: &[NodePool]) -> Applied {
        for one in pools {
            let mut pool = one.clone();
            pool.create_index = self.table.row(&one.name).map_or(at.index.0, |known| known.create_index);
            pool.modify_index = at.index.0;
            pool.hash = hashes::of_node_pool(&pool);
            self.put(at.index, pool);
        }
        if pools.is_empty() { Applied::default() } else { Applied::touching(WatchKey::node_pools()) }
    }

    /// Deletes all of the pools, or none.
    pub(in crate::state) fn delete(&mut self, at: EntryPosition, names: &[String]) -> Applied {
        let names: BTreeSet<&str> = names.iter().map(String::as_str).collect();
        if let Some(missing) = names.iter().find(|name| self.table.row(name).is_none()) {
            return refused(format!("node pool {missing} not found"));
        }
        for name in &names {
            self.table.remove(at.index, name);
        }
        if names.is_empty() { Applied::default() } else { Applied::touching(WatchKey::node_pools()) }
    }
}

/// Snapshot section of the node pools.
pub(in crate::state) const SECTION: Section = Section {
    tag: tag::NODE_POOLS,
    name: "node pools",
    introduced_with: Some(CommandTag::OneTimeTokensExpire),
    index: State::node_pools_index,
    rows: |state| Box::new(state.node_pools.table.rows().map(|pool| pool.to_bytes())),
    restore_row: |state, d| {
        let disorder = d.error("node pools are out of order");
        let pool = NodePool::decode(d)?;
        if state.node_pools.table.rows_from(&pool.name).next().is_some() {
            return Err(disorder);
        }
        state.node_pools.put(Index(pool.modify_index), pool);
        Ok(())
    },
    restore_index: |state, index| state.node_pools.table.touch(index),
    reconcile: |restored, current, restore| {
        restored.node_pools.table.mark_restored(&current.node_pools.table, restore, |pool| &mut pool.modify_index);
        // The list changes also if the snapshot is from before the first pool.
        restored.node_pools.table.touch(restore.at.index);
    },
    on_restore: |_, _, _| {},
    lower_indexes: |state, most| {
        state.node_pools.table.lower_indexes(most, |row| [&mut row.create_index, &mut row.modify_index]);
    },
    listed_rows: |state| state.node_pools.table.len(),
    nomad_rows: Some(NomadRows {
        position: 1,
        kind: 28,
        rows: |state| Box::new(state.node_pools().map(|pool| pool.to_bytes())),
    }),
};

impl State {
    /// Returns the pool with this name, if it was explicitly created.
    pub fn node_pool(&self, name: &str) -> Option<&Arc<NodePool>> {
        self.node_pools.table.row(name)
    }

    /// Returns the explicitly created pools in name order.
    pub(crate) fn node_pools(&self) -> impl DoubleEndedIterator<Item = &Arc<NodePool>> {
        self.node_pools.table.rows()
    }

    /// Returns the index of the last change to the explicitly created pools, or 0 if there was none.
    pub(crate) fn node_pools_index(&self) -> Index {
        self.node_pools.table.index()
    }
}
