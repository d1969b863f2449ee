//! Bodies of Namespace.*.
//!
//! Source: Nomad `nomad/structs/namespace.go`.

use std::collections::BTreeMap;

use crate::wire::body::query::{QueryMeta, QueryOptions, WriteRequest};
use crate::wire::msgpack::Raw;
use crate::wire_structs;

wire_structs! {
    /// A namespace.
    pub struct Namespace {
        /// Unique name.
        name: String = "Name",
        /// Free-form description.
        description: String = "Description",
        /// Stored and returned, but not interpreted.
        quota: String = "Quota",
        /// Stored and returned, but not interpreted.
        capabilities: Raw = "Capabilities",
        /// Stored and returned, but not interpreted.
        node_pool_configuration: Raw = "NodePoolConfiguration",
        /// Stored and returned, but not interpreted.
        vault_configuration: Raw = "VaultConfiguration",
        /// Stored and returned, but not interpreted.
        consul_configuration: Raw = "ConsulConfiguration",
        /// User-defined metadata.
        meta: Option<BTreeMap<String, String>> = "Meta",
        /// Hash of the identifying fields, or nil.
        hash: Raw = "Hash",
        /// Index at which the object was created.
        create_index: u64 = "CreateIndex",
        /// Index of the last modification.
        modify_index: u64 = "ModifyIndex",
        /// Stored and returned, but not interpreted.
        required_extra_claims: Raw = "RequiredExtraClaims",
        /// Stored and returned, but not interpreted.
        optional_extra_claims: Raw = "OptionalExtraClaims",
    }
    /// Reply of Namespace.ListNamespaces.
    pub struct NamespaceListResponse {
        /// In the order of their names.
        namespaces: Vec<Namespace> = "Namespaces",
        ..meta: QueryMeta,
    }
    /// Arguments of Namespace.GetNamespace.
    pub struct NamespaceSpecificRequest {
        /// Name of the namespace.
        name: String = "Name",
        ..query: QueryOptions,
    }
    /// Reply of Namespace.GetNamespace.
    pub struct SingleNamespaceResponse {
        /// nil when there is none of that name.
        namespace: Option<Namespace> = "Namespace",
        ..meta: QueryMeta,
    }
    /// Arguments of Namespace.GetNamespaces.
    pub struct NamespaceSetRequest {
        /// Names of the namespaces.
        namespaces: Vec<String> = "Namespaces",
        ..query: QueryOptions,
    }
    /// Reply of Namespace.GetNamespaces.
    pub struct NamespaceSetResponse {
        /// By name; unknown ones are left out.
        namespaces: BTreeMap<String, Namespace> = "Namespaces",
        ..meta: QueryMeta,
    }
    /// Arguments of Namespace.UpsertNamespaces.
    pub struct NamespaceUpsertRequest {
        /// The objects to create or update.
        namespaces: Vec<Namespace> = "Namespaces",
        ..write: WriteRequest,
    }
    /// Arguments of Namespace.DeleteNamespaces.
    pub struct NamespaceDeleteRequest {
        /// Names of the namespaces to delete.
        namespaces: Vec<String> = "Namespaces",
        ..write: WriteRequest,
    }
}
