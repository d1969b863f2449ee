//! Log representation of changes to nodes without an agent. The requests that cause them have the same fields.

use std::collections::BTreeMap;

use super::service::InstanceDetails;
use crate::wire_structs;

/// The attribute by which people and their tools tell a node without an agent. The servers never rely on it.
#[cfg(feature = "server")]
pub(crate) const AGENTLESS: &str = "holdfast.agentless";

wire_structs! {
    /// An instance on a node without an agent.
    pub struct CatalogInstance {
        /// Name of the service.
        name: String = "Name",
        /// An IP address or a host name; empty for that of the node.
        address: String = "Address",
        /// Port of the instance, or 0.
        port: u16 = "Port",
        /// Tags of the instance.
        tags: Vec<String> = "Tags",
        /// The instance's ID on its node, and its optional fields. Their host name is set from `address`.
        details: InstanceDetails = "Details",
    }

    /// A check whose status a caller sets.
    pub struct CatalogCheck {
        /// ID of the check, which is unique on its node.
        id: String = "ID",
        /// Name of the check.
        name: String = "Name",
        /// ID of the instance that the check belongs to; empty for the node.
        service_id: String = "ServiceID",
        /// Consul's word for the kind of check.
        kind: String = "Type",
        /// `passing`, `warning` or `critical`.
        status: String = "Status",
        /// Text from the checked program.
        output: String = "Output",
        /// The caller's words about the check.
        notes: String = "Notes",
        + {
            /// The interval and the timeout, which are only shown. Only `Extended` may carry these.
            interval: String = "Interval",
            /// See `interval`.
            timeout: String = "Timeout",
        }
    }

    /// One change of a batch: a registration, or else a removal.
    pub struct CatalogStep {
        /// The objects to add or to replace.
        registration: Option<CatalogRegistration> = "Registration",
        /// For each check of the registration, a JSON object or an empty text.
        definitions: Vec<String> = "Definitions",
        /// Whether a node that exists is shown with the registration's ID from now on.
        takes_id: bool = "TakesID",
        /// The object to remove.
        removal: CatalogRemoval = "Removal",
    }

    /// Adds to a node without an agent, which is created if need be. The node keeps all else.
    pub struct CatalogRegistration {
        /// Name of the node, in any letter case.
        node: String = "Node",
        /// The ID that the node gets if it is new.
        node_id: String = "NodeID",
        /// The datacenter of the node.
        datacenter: String = "Datacenter",
        /// IP address or host name of the node.
        address: String = "Address",
        /// Further addresses of the node.
        tagged_addresses: BTreeMap<String, String> = "TaggedAddresses",
        /// Metadata of the node.
        meta: BTreeMap<String, String> = "NodeMeta",
        /// Whether a node that exists keeps its own fields.
        keeps_node: bool = "SkipNodeUpdate",
        /// The instance to add or replace. A replaced one keeps its checks.
        instance: Option<CatalogInstance> = "Service",
        /// The checks to add or replace.
        checks: Vec<CatalogCheck> = "Checks",
        + {
            /// The region and the zone of the node, or nothing. Only `Extended` may carry this.
            locality: Vec<String> = "Locality",
        }
    }

    /// Removes an instance with its checks, or else a check, or else the whole node.
    pub struct CatalogRemoval {
        /// Name of the node, in any letter case.
        node: String = "Node",
        /// ID of the instance on its node.
        service_id: String = "ServiceID",
        /// ID of the check.
        check_id: String = "CheckID",
    }
}

impl CatalogRegistration {
    /// Whether the registration has a field that only `Extended` may carry.
    #[cfg(feature = "server")]
    pub(crate) fn is_extended(&self) -> bool {
        !self.locality.is_empty()
            || self.instance.as_ref().is_some_and(|instance| instance.details.has_locality())
            || self.checks.iter().any(|check| !check.interval.is_empty() || !check.timeout.is_empty())
    }
}
