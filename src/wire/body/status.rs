//! Bodies of Status.*.
//!
//! Source: Nomad `nomad/status_endpoint.go`.

use std::collections::BTreeMap;

use crate::wire::body::query::{QueryMeta, QueryOptions};
use crate::wire::msgpack::Bytes;
use crate::wire_structs;

/// The field of the arguments of Status.Members that asks only for the places of the web page.
#[cfg(feature = "server")]
pub(crate) const PAGES_ONLY: &str = "HoldfastPagesOnly";

wire_structs! {
    /// A server, as Status.Members lists it.
    pub struct Member {
        /// `<name>.<region>`.
        name: String = "Name",
        /// The server's IP address, 4 or 16 bytes; empty if its address is a host name.
        addr: Bytes = "Addr",
        /// The server's port.
        port: u16 = "Port",
        /// `role`, `region`, `dc`, `build`, `port`, `id` and more; the `nomad` CLI reads them.
        tags: BTreeMap<String, String> = "Tags",
        /// Membership status, such as `alive`.
        status: String = "Status",
        /// The least protocol version spoken between servers.
        protocol_min: u8 = "ProtocolMin",
        /// The greatest protocol version spoken between servers.
        protocol_max: u8 = "ProtocolMax",
        /// The protocol version in use.
        protocol_cur: u8 = "ProtocolCur",
        /// The least delegate (application) protocol version.
        delegate_min: u8 = "DelegateMin",
        /// The greatest delegate protocol version.
        delegate_max: u8 = "DelegateMax",
        /// The delegate protocol version in use.
        delegate_cur: u8 = "DelegateCur",
    }
    /// Reply of Status.Members.
    pub struct ServerMembersResponse {
        /// The answering server's name, without the region.
        server_name: String = "ServerName",
        /// The answering server's region.
        server_region: String = "ServerRegion",
        /// The answering server's datacenter.
        server_dc: String = "ServerDC",
        /// All servers of the region.
        members: Vec<Member> = "Members",
    }
    /// Argument of Holdfast.Servers.
    pub struct ServersRequest {
        /// The [`ServersResponse::mark`] of the caller's table. The call blocks until the mark differs; 0 returns at
        /// once.
        known: u64 = "Known",
        ..query: QueryOptions,
        + {
            /// The ID of an enrolment, or the start of that, whose [`ServersResponse::holder`] is wanted.
            enrolment: String = "Enrolment",
            /// Random text, if the caller wants [`ServersResponse::proof`].
            challenge: String = "Challenge",
        }
    }
    /// A server, as Holdfast.Servers lists it.
    pub struct ServerRow {
        /// The server's ID.
        id: String = "ID",
        /// The server's name, without the region.
        name: String = "Name",
        /// The server's RPC address.
        address: String = "Address",
        /// Whether the server was heard from recently and is not shutting down.
        alive: bool = "Alive",
        + {
            /// Whether the server's state is old, or may be. Another server is then the better choice.
            behind: bool = "Behind",
        }
    }
    /// Reply of Holdfast.Servers.
    pub struct ServersResponse {
        /// Identifies this version of the table; never 0.
        mark: u64 = "Mark",
        /// The last term that is known.
        term: u64 = "Term",
        /// The address of the server that leads; empty when nobody is known to.
        leader: String = "Leader",
        /// All servers of the region.
        servers: Vec<ServerRow> = "Servers",
        + {
            /// Generation of the cluster's own CA; 0 without one.
            generation: u64 = "CAGeneration",
            /// With an own CA: the RPC addresses of the servers that have a vote.
            voters: Vec<String> = "Voters",
            /// With an own CA: the ID of the server that holds [`ServersRequest::enrolment`].
            holder: String = "Holder",
            /// With an own CA: the index that the server has reached.
            index: u64 = "Index",
            /// The cluster's ID. Empty from a server that has no cluster yet.
            cluster: String = "Cluster",
            /// The answering server's datacenter.
            datacenter: String = "Datacenter",
            /// Shows that the server has a gossip key, and which one, to a caller that has it too.
            proof: String = "Proof",
            /// The names of the sites that the cluster is linked to.
            sites: Vec<String> = "Sites",
        }
    }
    /// Reply of Status.RaftStats.
    pub struct RaftStatsResponse {
        /// A duration as text; `0` from the leader, `never` when none was ever heard.
        last_contact: String = "LastContact",
        /// The last term.
        last_term: u64 = "LastTerm",
        /// The last index in the log.
        last_index: u64 = "LastIndex",
    }
    /// Argument of Status.RaftStats that can ask for a [`DataFill`].
    pub struct DataFillRequest {
        /// Whether the field is wanted. Without it, the reply is Nomad's.
        wants_data: bool = "HoldfastData",
        ..query: QueryOptions,
    }
    /// Reply of Status.RaftStats to a [`DataFillRequest`].
    pub struct DataFillResponse {
        /// The size of the data; `None` from Nomad.
        data: Option<DataFill> = "HoldfastData",
        ..raft: RaftStatsResponse,
    }
    /// The memory that the stored data takes, and that it may take.
    pub struct DataFill {
        /// Estimated memory of the data.
        bytes: u64 = "Bytes",
        /// The size from which the data cannot grow.
        room_bytes: u64 = "RoomBytes",
        /// The smallest `limits.memory` among the members, of which the room is a part.
        limit_bytes: u64 = "LimitBytes",
        /// Name of the server with that limit.
        server: String = "Server",
    }
    /// Reply of Status.HasNodeConn.
    pub struct NodeConnQueryResponse {
        /// Whether a connection of this server leads to the node.
        connected: bool = "Connected",
        /// Go's binary time: when the newest one was last bound.
        established: Bytes = "Established",
        ..meta: QueryMeta,
    }
}

impl DataFill {
    /// Returns the part of its room that the data takes, which is 1 for all of it.
    pub fn ratio(&self) -> f64 {
        self.bytes as f64 / self.room_bytes.max(1) as f64
    }
}
