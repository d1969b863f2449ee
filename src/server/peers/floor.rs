//! Keeps servers that are older than [`OLDEST_PEER`] out of the cluster.
//!
//! Only a hello decides, and it is refused whichever side has dialled. A server's record never does: after all servers
//! were upgraded together, the records name the old build until a leader has rewritten them, and that of a dead member
//! for good.
//!
//! The database cannot keep an old server from the log or the lease. But calls go only to a leader that is linked, so
//! such a holder gets none from this server. An old server stops at the first command that it does not know.

use crate::api::node::version::{OLDEST_PEER, is_outdated};
use crate::base::health::Condition;
use crate::state::State;
use crate::wire::entry::server::split_build;
use crate::wire::raft::Hello;

use super::Peers;
use super::support::SUPPORTED_BY_ALL;

fn remedy() -> String {
    format!("go through {OLDEST_PEER} first, or upgrade all servers together")
}

/// Returns the reason, if any, to refuse the server that sent `hello` for its version. Builds from before a release bear
/// its number too, and lack commands.
pub(super) fn objection(hello: &Hello) -> Option<String> {
    (is_outdated(&hello.server.build) || hello.newest_command < SUPPORTED_BY_ALL)
        .then(|| format!("it is older than holdfast {OLDEST_PEER}: {}", remedy()))
}

impl Peers {
    /// Reports the members whose records name an outdated build, and which this process has never admitted.
    pub(in crate::server) fn outdated_condition(&self, state: &State) -> Option<Condition> {
        let table = &self.machine.peer_table;
        let unheard = state.servers().filter(|record| {
            self.is_member(record.replica) && record.id != table.own().id && table.hello_of(&record.id).is_none()
        });
        let outdated = unheard.filter(|record| is_outdated(split_build(&record.build).0));
        let names: Vec<&str> = outdated.map(|record| record.name.as_str()).collect();
        (!names.is_empty()).then(|| {
            let names = names.join(", ");
            let cause = format!("members that last ran a version before {OLDEST_PEER} are refused: {names}");
            let remedy = format!("{}; remove a server that is gone for good", remedy());
            Condition::degraded("servers_outdated", cause, remedy)
        })
    }
}
