//! Log representation of Consul's prepared queries.

use crate::wire_structs;

wire_structs! {
    /// A stored lookup of a service, which may fail over to other sites.
    pub struct PreparedQuery {
        /// A UUID.
        id: String = "ID",
        /// The name. A template serves all names that begin with it, and only its name may be empty.
        name: String = "Name",
        /// Whether the service, the tags and the sites may have `${name.full}`, `${name.prefix}` and `${name.suffix}`.
        is_template: bool = "Template",
        /// The service.
        service: String = "Service",
        /// The tags that an instance must have or, after `!`, must lack.
        tags: Vec<String> = "Tags",
        /// Whether instances with a warning are left out.
        only_passing: bool = "OnlyPassing",
        /// Number of the nearest linked sites that are tried first.
        nearest: u32 = "NearestN",
        /// The sites that are tried next, in this order.
        sites: Vec<String> = "Datacenters",
        /// The TTL of DNS answers as Go writes a duration; empty for `dns.ttl`.
        ttl: String = "TTL",
        /// Index of the creation.
        create_index: u64 = "CreateIndex",
        /// Index of the last change.
        modify_index: u64 = "ModifyIndex",
    }
}
