//! Requests that add or remove a node or a server which does not ask for that itself.

use crate::wire::body::query::{QueryOptions, WriteRequest};
use crate::wire::entry::catalog::{CatalogRegistration, CatalogRemoval, CatalogStep};
use crate::wire_structs;

wire_structs! {
    /// Arguments of Holdfast.CatalogRegister. The servers set the datacenter.
    pub struct RegisterRequest {
        /// For each check, its definition as a JSON object, or an empty text.
        definitions: Vec<String> = "Definitions",
        ..registration: CatalogRegistration,
        ..write: WriteRequest,
    }

    /// Arguments of Holdfast.CatalogBatch.
    pub struct BatchRequest {
        steps: Vec<CatalogStep> = "Steps",
        ..write: WriteRequest,
    }

    /// Arguments of Holdfast.CatalogDeregister.
    pub struct DeregisterRequest {
        /// Whether the caller has sent the token itself, which the removal of an agent's node needs.
        has_own_token: bool = "OwnToken",
        ..removal: CatalogRemoval,
        ..write: WriteRequest,
    }

    /// Arguments of Holdfast.NodeForceLeave.
    pub struct ForceLeaveRequest {
        /// The name of the node, or of the server.
        node: String = "Node",
        ..write: WriteRequest,
    }

    /// Arguments of Holdfast.Join and Holdfast.ForceLeave.
    pub struct MemberRequest {
        /// The address to join, or the server that is to leave.
        name: String = "Name",
        ..query: QueryOptions,
    }
}
