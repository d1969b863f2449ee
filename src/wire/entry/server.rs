//! Log representation of the cluster's servers.

use crate::wire_structs;

wire_structs! {
    /// Identity and addresses of a cluster member.
    pub struct ServerRecord {
        /// A UUID.
        id: String = "i",
        /// The server's Raft ID.
        replica: u64 = "r",
        /// Name without the region.
        name: String = "n",
        /// The server's datacenter.
        datacenter: String = "d",
        /// `host:port` of the server's RPC listener.
        rpc_addr: String = "a",
        /// `host:port` of the server's HTTP listener.
        http_addr: String = "h",
        /// The server's version, and after `+command.` the tag of its newest command if that is above 44.
        build: String = "b",
        /// Index of the entry that added the server.
        create_index: u64 = "c",
        /// Index of the entry that last changed the record.
        modify_index: u64 = "m",
    }
    /// Cluster membership, for a consensus engine that stores it in its log.
    pub struct Voters {
        /// Raft IDs of the voters.
        voters: Vec<u64> = "v",
    }
}
