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
        /// The server's version; after `+memory.` its memory limit in bytes, if it has one; and after `+command.` the
        /// tag of its newest command, if that is above 44.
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

/// Separates the version from the memory limit.
#[cfg(feature = "server")]
const MEMORY_SEPARATOR: &str = "+memory.";

/// The newest command of a build whose record names none.
#[cfg(feature = "server")]
pub(crate) const ASSUMED: u64 = super::CommandTag::OneTimeTokensExpire as u64;

/// Returns the `build` field of a server's record. `memory_bytes` is 0 if it is unknown.
#[cfg(feature = "server")]
pub(crate) fn recorded_build(version: &str, newest_command: u64, memory_bytes: u64) -> String {
    let has_limit = (1..usize::MAX as u64).contains(&memory_bytes);
    let start = if has_limit { format!("{version}{MEMORY_SEPARATOR}{memory_bytes}") } else { version.to_owned() };
    if newest_command > ASSUMED { format!("{start}{SEPARATOR}{newest_command}") } else { start }
}

/// Splits off the number after `separator`, if `text` ends with one.
#[cfg(feature = "server")]
fn split_number<'a>(text: &'a str, separator: &str, otherwise: u64) -> (&'a str, u64) {
    let parts = text.rsplit_once(separator).and_then(|(start, number)| Some((start, number.parse().ok()?)));
    parts.unwrap_or((text, otherwise))
}

/// Splits the `build` field of a server's record into the version and the newest command.
#[cfg(feature = "server")]
pub(crate) fn split_build(build: &str) -> (&str, u64) {
    let (start, newest) = split_number(build, SEPARATOR, ASSUMED);
    (split_number(start, MEMORY_SEPARATOR, 0).0, newest)
}

/// Returns the memory limit in the `build` field of a server's record, in bytes; 0 if it has none.
#[cfg(feature = "server")]
pub(crate) fn recorded_memory(build: &str) -> u64 {
    split_number(split_number(build, SEPARATOR, 0).0, MEMORY_SEPARATOR, 0).1
}

#[cfg(all(test, feature = "server"))]
mod tests {
    use super::*;

    #[test]
    fn every_stored_form_of_a_build_is_read() {
        for (build, newest, memory) in
            [("1.0.0", ASSUMED, 0), ("1.0.0+command.66", 66, 0), ("1.0.0+memory.4096+command.73", 73, 4096)]
        {
            assert_eq!(recorded_build("1.0.0", newest, memory), build);
            assert_eq!((split_build(build), recorded_memory(build)), (("1.0.0", newest), memory));
        }
    }
}
