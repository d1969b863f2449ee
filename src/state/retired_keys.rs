//! The IDs of the keys whose removal an operator has asked for.
//!
//! A key that the keyring does not list may be about to be added, or may have been copied in for a restore. This table
//! tells a removed key from those, also on a server that gets a snapshot in place of the entry that removed it.

use std::sync::Arc;

use crate::base::id::Index;
use crate::state::section::{Section, fields, tag};
use crate::state::{Applied, State};
use crate::wire::entry::CommandTag;
use crate::wire::msgpack::{Msg, owned};

/// Maximum number of IDs. The oldest are dropped first.
pub(crate) const MAX_RETIRED_KEYS: usize = 1024;

/// The IDs, oldest first.
#[derive(Clone, Debug, Default)]
pub(super) struct RetiredKeys {
    ids: Arc<Vec<String>>,
    index: Index,
}

impl RetiredKeys {
    /// Applies `KeysRetire`.
    pub(super) fn add(&mut self, index: Index, key_ids: &[String]) -> Applied {
        let ids = Arc::make_mut(&mut self.ids);
        for key_id in key_ids {
            ids.retain(|known| known != key_id);
            ids.push(key_id.clone());
        }
        ids.drain(..ids.len().saturating_sub(MAX_RETIRED_KEYS));
        self.index = index;
        Applied::default()
    }
}

impl State {
    /// Returns whether the log records the removal of this key, and the keyring does not list it.
    pub(crate) fn is_key_removed(&self, key_id: &str) -> bool {
        !self.is_key_listed(key_id) && self.retired_keys.ids.iter().any(|known| known == key_id)
    }

    /// Returns the index of the last change to the retired keys, or 0 if there was none.
    pub(crate) fn retired_keys_index(&self) -> Index {
        self.retired_keys.index
    }
}

/// Snapshot section of the retired keys, oldest first.
pub(super) const SECTION: Section = Section {
    tag: tag::RETIRED_KEYS,
    name: "retired keys",
    introduced_with: Some(CommandTag::KeysRetire),
    index: State::retired_keys_index,
    rows: |state| {
        Box::new(state.retired_keys.ids.iter().map(|key_id| {
            owned(|e| {
                e.array(1);
                e.str(key_id);
            })
        }))
    },
    restore_row: |state, d| {
        let key_id: String = fields(d, 1, Msg::decode)?;
        Arc::make_mut(&mut state.retired_keys.ids).push(key_id);
        Ok(())
    },
    restore_index: |state, index| state.retired_keys.index = index,
    reconcile: |_, _, _| {},
    // Only removals in this cluster count: the operator may have copied in keys that the snapshot's cluster removed.
    on_restore: |restored, current, _| restored.retired_keys = current.retired_keys.clone(),
    lower_indexes: |_, _| {},
    listed_rows: |_| 0,
    nomad_rows: None,
};
