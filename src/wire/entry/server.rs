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

/// Separates the version from the newest command in [`ServerRecord::build`].
#[cfg(feature = "server")]
const SEPARATOR: &str = "+command.";

/// The newest command that a member of unknown build is assumed to support, as released builds assume it too.
#[cfg(feature = "server")]
pub(crate) const ASSUMED: u64 = super::CommandTag::OneTimeTokensExpire as u64;

/// Returns the `build` field of a server's record.
#[cfg(feature = "server")]
pub(crate) fn recorded_build(version: &str, newest_command: u64) -> String {
    if newest_command > ASSUMED { format!("{version}{SEPARATOR}{newest_command}") } else { version.to_owned() }
}

/// Splits the `build` field of a server's record into the version and the newest command.
#[cfg(feature = "server")]
pub(crate) fn split_build(build: &str) -> (&str, u64) {
    let parts = build.rsplit_once(SEPARATOR).and_then(|(version, newest)| Some((version, newest.parse().ok()?)));
    parts.unwrap_or((build, ASSUMED))
}
