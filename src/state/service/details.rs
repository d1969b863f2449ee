//! Snapshot section of the IDs and metadata that programs have given their instances.

use std::sync::Arc;

use crate::state::State;
use crate::state::section::{Section, tag};
use crate::wire::entry::CommandTag;
use crate::wire::entry::service::{InstanceDetails, InstanceName};
use crate::wire::msgpack::{Decoder, Msg, Result as Decoded};
use crate::wire_structs;

use super::{Instance, instance_key};

wire_structs! {
    /// The details of one instance.
    pub struct DetailsRow {
        name: InstanceName = "n",
        details: InstanceDetails = "d",
    }
}

pub(in crate::state) const SECTION: Section = Section {
    tag: tag::SERVICE_DETAILS,
    name: "service details",
    introduced_with: Some(CommandTag::ServicesRegister),
    index: |state| state.services.details_index,
    rows: |state| Box::new(state.services.instances.rows().filter_map(|instance| row_of(instance))),
    restore_row,
    restore_index: |state, index| state.services.details_index = index,
    reconcile: |_, _, _| {},
    on_restore: |_, _, _| {},
    lower_indexes: |state, most| state.services.details_index = most,
    listed_rows: |_| 0,
    nomad_rows: None,
};

fn row_of(instance: &Instance) -> Option<Vec<u8>> {
    let details = instance.details.as_deref()?.clone();
    Some(DetailsRow { name: instance.spec.name.clone(), details }.to_bytes())
}

/// Reads a row. The section of the services has been read before.
fn restore_row(state: &mut State, d: &mut Decoder<'_>) -> Decoded<()> {
    let malformed = d.error("a row of the services' details is repeated, or of an unknown instance");
    let DetailsRow { name, details } = DetailsRow::decode(d)?;
    let (key, index) = (Arc::<str>::from(instance_key(&name)), state.services_index());
    let old = state.services.remove(index, &key).filter(|old| old.details.is_none()).ok_or(malformed)?;
    let new = Instance { details: Some(Arc::new(details)), ..Instance::clone(&old) };
    let new = state.services.insert(index, Arc::clone(&key), new);
    if let Some(publisher) = state.services.publishers.row_mut(&new.node.id) {
        Arc::make_mut(publisher).members.put(&key, &new);
    }
    Ok(())
}
