//! The requests and replies of the methods for Consul's prepared queries. Holdfast.Catalog executes a query.

use crate::wire::body::query::{QueryOptions, WriteMeta, WriteRequest};
use crate::wire::entry::prepared::PreparedQuery;
use crate::wire_structs;

/// The values of [`QueryApplyRequest::action`].
pub(crate) mod action {
    pub(crate) const CREATE: &str = "create";
    pub(crate) const UPDATE: &str = "update";
    pub(crate) const DELETE: &str = "delete";
    /// Creates or replaces the query with this ID, for a management token.
    pub(crate) const IMPORT: &str = "import";
}

/// The fields that the reply to an execution may have beside those of its view.
pub(crate) mod field {
    /// The TTL of DNS answers, in seconds.
    pub(crate) const TTL: &str = "QueryTTL";
    /// After a failover: the site that has answered, and whether it has an instance.
    pub(crate) const SITE: &str = "QuerySite";
    pub(crate) const FOUND: &str = "QueryFound";
}

wire_structs! {
    /// Arguments of Holdfast.QueryApply.
    pub struct QueryApplyRequest {
        /// One of [`action`].
        action: String = "Action",
        query: PreparedQuery = "Query",
        ..write: WriteRequest,
    }

    /// The reply of Holdfast.QueryApply.
    pub struct QueryApplyResponse {
        id: String = "ID",
        ..meta: WriteMeta,
    }

    /// Arguments of Holdfast.QueryRead, which replies with Consul's JSON in a `CatalogResponse`.
    pub struct QueryReadRequest {
        /// The ID of one query; empty for a list.
        id: String = "ID",
        /// Whether `id` may be a name too, and the reply is the query as it would be executed.
        explains: bool = "Explain",
        ..query: QueryOptions,
    }

    /// A query that another site is to execute, because the sender has no instance for it.
    pub struct Failover {
        /// The query, with its template filled in.
        query: PreparedQuery = "Query",
        /// Number of sites that have been asked, including this one.
        count: u32 = "Count",
    }
}
