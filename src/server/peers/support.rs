//! Decides whether a log command may be proposed. A member stops at a command that its build does not know.
//!
//! A server announces its newest command in its hello. The leader copies that number into the server's record, as build
//! metadata after the version, so that it is known also while the server is down. An earlier leader removes it again,
//! which errs on the safe side.

use crate::api::outcome::Finish;
use crate::server::context::consensus_queue::{ConsensusQueue, OwnProposal};
use crate::state::State;
use crate::wire::entry::server::{ASSUMED, split_build};
use crate::wire::entry::{Command, CommandTag, is_known_to};

use super::Peers;

impl Peers {
    /// Returns the command that has superseded this one if every member supports it, and otherwise this one.
    pub(in crate::server) fn newest_form(&self, state: &State, command: Command) -> Command {
        let is_supported = |tag: CommandTag| self.check_all_support(state, tag as u64).is_ok();
        match command {
            Command::AclUpsertRoles { roles } if is_supported(CommandTag::AclWriteRoles) => {
                Command::AclWriteRoles { roles }
            }
            Command::KvTxn { ops } if is_supported(CommandTag::KvTransact) => Command::KvTransact { ops },
            command => command,
        }
    }

    /// Checks that every member is known to support the command with the tag `command`.
    ///
    /// # Errors
    /// Returns a message that names a member whose build is older or unknown.
    pub(in crate::server) fn check_all_support(&self, state: &State, command: u64) -> Result<(), String> {
        if is_known_to(0, command) {
            return Ok(());
        }
        let refusal = |why: String| Err(format!("all servers must run this version first, and {why}"));
        let Some(members) = &self.members else {
            return if command <= ASSUMED { Ok(()) } else { refusal("the members are not known yet".to_owned()) };
        };
        let table = &self.machine.peer_table;
        let all = [&members.voters, &members.learners, &members.voters_outgoing].into_iter().flatten();
        for replica in all.map(|replica| replica.0).filter(|replica| *replica != table.own().replica) {
            if let Some(peer) = table.by_replica(replica)
                && let Some(hello) = &peer.hello
            {
                if !is_known_to(hello.newest_command, command) {
                    return refusal(format!("{} runs an earlier one", peer.server.name));
                }
                continue;
            }
            let record = state.servers().find(|record| record.replica == replica);
            // A member that cannot read the state is of no use already.
            let newest = record.map_or(ASSUMED, |record| split_build(&record.build).1).max(state.newest_command());
            if command > newest {
                let name = record.map_or_else(|| format!("replica {replica}"), |record| record.name.clone());
                return refusal(format!("{name} has not been seen to run it"));
            }
        }
        Ok(())
    }

    /// Proposes the entries that must precede a write in the log, as far as every member supports them.
    pub(in crate::server) fn propose_prerequisites(
        &self,
        writes: &mut ConsensusQueue,
        state: &State,
        write: &Command,
        finish: &Finish,
    ) {
        let mut propose = |command, needed: CommandTag| {
            if self.check_all_support(state, needed as u64).is_ok() {
                writes.propose_own(command, OwnProposal::Other);
            }
        };
        // No crash may come between the removal of a key and its record. With an older member there is no record until
        // that member has been upgraded.
        if let Command::RootKeyDelete { key_id } = write {
            propose(Command::KeysRetire { key_ids: vec![key_id.clone()] }, CommandTag::KeysRetire);
        }
        if state.needs_fence_exemption(write) {
            propose(Command::FencesExemptHeld, CommandTag::FencesExemptHeld);
        }
        if matches!(finish, Finish::KvWrite) && !state.keeps_kv_tombstones() {
            propose(Command::KvTombstonesStart, CommandTag::KvDeleteTree);
        }
    }
}
