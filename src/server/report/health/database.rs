//! The health conditions of a server that refuses its database, or cannot write to it.

use crate::base::health::{Condition, Severity};
use crate::consensus::lease::history::Fault;
use crate::server::context::leader::Leader;

/// Returns the condition that the replica's view of its database calls for, if any.
pub(super) fn condition(leader: &Leader) -> Option<Condition> {
    let Some(fault) = leader.database.fault else { return cannot_write(leader) };
    let name = match fault {
        Fault::OtherCluster => "wrong_database",
        Fault::OldTimeline => "old_timeline",
    };
    Some(Condition::unavailable(name, fault.cause(), fault.remedy()))
}

fn cannot_write(leader: &Leader) -> Option<Condition> {
    leader.database.cannot_write.then(|| {
        let cause = "this server cannot write to the database, so it does not lead";
        let remedy = "see the log for the error, and check the role's password, privileges and connection limit";
        let severity = if leader.is_another() { Severity::Degraded } else { Severity::Unavailable };
        Condition { severity, ..Condition::degraded("database_unwritable", cause, remedy) }
    })
}
