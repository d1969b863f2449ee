//! Log representation of changes to the instances of services.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::wire_structs;

wire_structs! {
    /// Identifies an instance.
    pub struct InstanceName {
        /// Namespace of the service.
        namespace: Arc<str> = "n",
        /// Name of the service.
        service: Arc<str> = "s",
        /// ID of the instance.
        id: Arc<str> = "i",
    }

    /// An instance as its node reports it.
    pub struct InstanceSpec {
        /// IP address of the instance.
        address: Arc<str> = "a",
        /// Port of the instance.
        port: u16 = "p",
        /// Tags of the instance.
        tags: Vec<Arc<str>> = "t",
        /// The reason why a check of the instance or of its node is critical, or why the servers refuse the instance.
        failure: Option<Arc<str>> = "f",
        ..name: InstanceName,
    }

    /// The fields that an instance has only if a program has registered it.
    #[non_exhaustive]
    pub struct InstanceDetails {
        /// The program's ID for the instance, which is unique on its node.
        id: String = "i",
        /// The program's metadata.
        meta: BTreeMap<String, String> = "m",
    }

    /// The difference between the stored instances of a node and those that it publishes.
    pub struct ServicesUpdate {
        /// ID of the node.
        node_id: Arc<str> = "n",
        /// CreateIndex of the node, which tells it from a later node with the same ID.
        node_index: u64 = "c",
        /// Index of the last change to the set that the difference applies to; 0 for the empty set.
        revision: u64 = "r",
        /// The instances to add or replace.
        put: Vec<InstanceSpec> = "p",
        /// The instances to remove.
        remove: Vec<InstanceName> = "d",
    }
}

impl InstanceSpec {
    /// Returns the size of the tags in bytes. The other fields are small.
    #[cfg(feature = "server")]
    pub(crate) fn tag_bytes(&self) -> usize {
        self.tags.iter().map(|tag| tag.len()).sum()
    }
}

impl InstanceDetails {
    /// Returns the size of the metadata in bytes.
    #[cfg(feature = "server")]
    pub(crate) fn meta_bytes(&self) -> usize {
        self.meta.iter().map(|(key, value)| key.len() + value.len()).sum()
    }
}
