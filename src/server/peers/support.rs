//! Decides whether a log command may be proposed. A member stops at a command that its build does not know.
//!
//! A server announces its newest command in its hello. The leader copies that number into the server's record, as build
//! metadata after the version, so that it is known also while the server is down.

use crate::state::State;
use crate::wire::entry::CommandTag;
use crate::wire::entry::server::split_build;

use super::Peers;

/// The newest command of the oldest release that can be a member.
pub(super) const SUPPORTED_BY_ALL: u64 = CommandTag::HistoryTrim as u64;

impl Peers {
    /// Checks that every member is known to support the command with the tag `command`.
    ///
    /// # Errors
    /// Returns a message that names a member whose build is older or unknown.
    pub(in crate::server) fn check_all_support(&self, state: &State, command: u64) -> Result<(), String> {
        if command <= SUPPORTED_BY_ALL {
            return Ok(());
        }
        let refusal = |why: String| Err(format!("all servers must run this version first, and {why}"));
        let Some(members) = &self.members else { return refusal("the members are not known yet".to_owned()) };
        let table = &self.machine.peer_table;
        let all = [&members.voters, &members.learners, &members.voters_outgoing].into_iter().flatten();
        for replica in all.map(|replica| replica.0).filter(|replica| *replica != table.own().replica) {
            if let Some(peer) = table.by_replica(replica)
                && let Some(hello) = &peer.hello
            {
                if command > hello.newest_command {
                    return refusal(format!("{} runs an earlier one", peer.server.name));
                }
                continue;
            }
            let record = state.servers().find(|record| record.replica == replica);
            // A member that cannot read the state is of no use already.
            let newest = record.map_or(0, |record| split_build(&record.build).1).max(state.newest_command());
            if command > newest {
                let name = record.map_or_else(|| format!("replica {replica}"), |record| record.name.clone());
                return refusal(format!("{name} has not been seen to run it"));
            }
        }
        Ok(())
    }
}
