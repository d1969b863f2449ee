//! The recovery key and the name of the cluster. Archives have neither in their state.

use std::sync::Arc;

use crate::base::id::Index;
use crate::state::section::{Section, tag};
use crate::state::{Applied, State, refused};
use crate::wire::entry::CommandTag;
use crate::wire::entry::key::{RecoveryRecord, RootKey};
use crate::wire::msgpack::Msg;

#[derive(Clone, Debug, Default)]
pub(super) struct Recovery {
    record: Option<Arc<RecoveryRecord>>,
    pub(super) index: Index,
}

impl Recovery {
    /// Applies `RecoveryKeySet`.
    pub(super) fn set(&mut self, index: Index, record: &RecoveryRecord, replaces: &str) -> Applied {
        if self.record.as_ref().map_or("", |old| &old.id) != replaces {
            return refused("the recovery key has just been replaced: try again");
        }
        self.store(index, record);
        Applied::default()
    }

    fn store(&mut self, index: Index, record: &RecoveryRecord) {
        let mut record = record.clone();
        if let Some(old) = &self.record {
            record.cluster.clone_from(&old.cluster);
            record.is_shown |= old.is_shown && old.id == record.id;
        }
        *self = Recovery { record: Some(Arc::new(record)), index };
    }
}

impl State {
    /// Applies `RecoveryKeyReplace`.
    pub(super) fn replace_recovery_key(&mut self, index: Index, key: &RootKey, record: &RecoveryRecord) -> Applied {
        let applied = self.signing_keys.add(index, key.into());
        if !applied.result.is_refusal() {
            self.recovery.store(index, record);
        }
        applied
    }

    /// Returns the recovery key, once the cluster has one.
    pub(crate) fn recovery(&self) -> Option<&RecoveryRecord> {
        self.recovery.record.as_deref()
    }

    /// Returns the state that an operator's snapshot holds.
    pub(crate) fn for_archive(&self) -> State {
        State { recovery: Recovery::default(), absent_servers: Default::default(), ..self.clone() }
    }
}

pub(super) const SECTION: Section = Section {
    tag: tag::RECOVERY,
    name: "recovery key",
    introduced_with: Some(CommandTag::RecoveryKeySet),
    index: |state| state.recovery.index,
    rows: |state| Box::new(state.recovery().map(Msg::to_bytes).into_iter()),
    restore_row: |state, d| {
        let repeated = d.error("there are two recovery keys");
        let earlier = state.recovery.record.replace(Arc::new(RecoveryRecord::decode(d)?));
        earlier.map_or(Ok(()), |_| Err(repeated))
    },
    restore_index: |state, index| state.recovery.index = index,
    reconcile: |_, _, _| {},
    on_restore: |restored, current, _| restored.recovery = current.recovery.clone(),
    lower_indexes: |_, _| {},
    listed_rows: |_| 0,
    nomad_rows: None,
};
