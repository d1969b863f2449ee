//! The request and the reply of Holdfast.Top.

use crate::wire_structs;

use super::query::QueryOptions;

/// The address or method of a row that sums up lighter rows.
pub(crate) const OTHER: &str = "(other)";

wire_structs! {
    /// Arguments of Holdfast.Top.
    pub struct TopRequest {
        /// Whether the server reports only its own counts, as it does for another server.
        local: bool = "Local",
        ..query: QueryOptions,
    }

    /// The use of one method by one client.
    pub struct TopRow {
        /// The client's IP address as a server or a trusted relay saw it.
        address: String = "Address",
        /// The address of that trusted relay, or empty.
        relay: String = "Relay",
        /// The address for which the client claims to be a relay, or empty. The claim is not verified.
        claimed_address: String = "ClaimedAddress",
        /// The token's name. Without an accessor: `(node)`, `(unknown)`, or empty for no token.
        token: String = "Token",
        /// The token's accessor ID.
        accessor_id: String = "AccessorID",
        /// The RPC method, or a word in parentheses for traffic that has none.
        method: String = "Method",
        /// Number of calls that have ended, and of streams that have begun.
        calls: u64 = "Calls",
        /// Size of the requests.
        bytes_in: u64 = "BytesIn",
        /// Size of the replies.
        bytes_out: u64 = "BytesOut",
        /// Number of refused calls and connections.
        refusals: u64 = "Refusals",
    }

    /// A server whose counts a reply lacks.
    pub struct MissingServer {
        /// The server's RPC address.
        address: String = "Address",
        /// The cause.
        error: String = "Error",
    }

    /// Reply of Holdfast.Top.
    pub struct TopResponse {
        /// The heaviest rows by calls, by bytes and by refusals, and the sums of the others.
        clients: Vec<TopRow> = "Clients",
        /// The servers that did not report.
        missing: Vec<MissingServer> = "Missing",
    }
}
