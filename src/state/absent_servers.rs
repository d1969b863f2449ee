//! The servers that were removed for their silence, which may join again with their data. No archive has them.

use std::sync::Arc;

use crate::base::id::Index;
use crate::state::section::{Section, tag};
use crate::state::{Applied, State};
use crate::wire::entry::CommandTag;
use crate::wire::msgpack::Msg;

#[derive(Clone, Debug, Default)]
pub(super) struct AbsentServers {
    ids: Arc<Vec<String>>,
    index: Index,
}

impl AbsentServers {
    /// Applies `ServersMayReturn`.
    pub(super) fn set(&mut self, index: Index, ids: &[String]) -> Applied {
        *self = AbsentServers { ids: Arc::new(ids.to_vec()), index };
        Applied::default()
    }
}

impl State {
    /// Returns the IDs of the servers that may return, the oldest removal first.
    pub(crate) fn absent_servers(&self) -> &[String] {
        &self.absent_servers.ids
    }
}

pub(super) const SECTION: Section = Section {
    tag: tag::ABSENT_SERVERS,
    name: "absent servers",
    introduced_with: Some(CommandTag::ServersMayReturn),
    index: |state| state.absent_servers.index,
    rows: |state| Box::new(state.absent_servers().iter().map(Msg::to_bytes)),
    restore_row: |state, d| {
        Arc::make_mut(&mut state.absent_servers.ids).push(String::decode(d)?);
        Ok(())
    },
    restore_index: |state, index| state.absent_servers.index = index,
    reconcile: |_, _, _| {},
    on_restore: |restored, current, _| restored.absent_servers = current.absent_servers.clone(),
    lower_indexes: |_, _| {},
    listed_rows: |_| 0,
    nomad_rows: None,
};
