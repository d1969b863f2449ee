//! Checks that a cluster can spare a server whose data is about to be set aside.
//!
//! Each other server is asked itself, since they notice each other's failures only after some seconds.

use crate::cli::Failure;
use crate::client::{Client, Settings};
use crate::edge::enrolment::store::Credentials;
use crate::wire::body::status::{ServersRequest, ServersResponse};
use crate::wire::methods::{self};

use super::machine::{Machine, Plan};
use super::profile_use;

const NO_MAJORITY: &str = "the cluster has no majority without this server's data; first start or add other servers, or \
                           remove this one with \"holdfast operator raft remove-peer\"";

/// Refuses unless the cluster of `held`, which the server is to join, has a leader and a majority without it.
pub(super) fn check_joined(machine: &Machine, held: &Credentials, plan: &Plan) -> Result<(), Failure> {
    let is_spare = |mut replies: Vec<ServersResponse>| {
        replies.retain(|reply| !reply.leader.is_empty());
        is_majority(&replies)
    };
    if other_voters(machine, held, plan)?.is_none_or(is_spare) {
        Ok(())
    } else {
        Err(Failure::Other(NO_MAJORITY.into()))
    }
}

/// Refuses if the cluster of `held`, which the server is to leave, still runs and needs it for its majority.
pub(super) fn check_left(machine: &Machine, held: &Credentials, plan: &Plan) -> Result<(), Failure> {
    // Credentials that are damaged must not stand in the way of new ones.
    let mut replies = other_voters(machine, held, plan).unwrap_or_default().unwrap_or_default();
    replies.retain(|reply| reply.voters.iter().any(|voter| machine.is_own_address(voter, plan)));
    if replies.is_empty() || is_majority(&replies) {
        return Ok(());
    }
    Err(Failure::Other(format!(
        "this server's former cluster still answers, and has no majority without this server's data; {}start its \
         missing servers, or stop all its servers to give it up",
        if replies.iter().any(|reply| !reply.leader.is_empty()) { "remove this server from it, " } else { "" }
    )))
}

fn is_majority(replies: &[ServersResponse]) -> bool {
    replies.iter().map(|reply| reply.voters.len()).max().is_some_and(|voters| replies.len() * 2 > voters)
}

/// Returns the replies of the other voters that answer, or `None` if this server has no cluster's data.
fn other_voters(machine: &Machine, held: &Credentials, plan: &Plan) -> Result<Option<Vec<ServersResponse>>, Failure> {
    if !machine.is_configured() || !machine.has_cluster() {
        return Ok(None);
    }
    let tls = profile_use::tls_settings(held)?;
    let ask = |address: &String| {
        let client =
            Client::new(Settings { tls: Some(tls.clone()), waits_for_leader: false, ..Settings::new(address) });
        let reply = client.invoke(methods::HoldfastServers, &ServersRequest::default()).ok()?;
        reply.voters.contains(address).then_some(reply)
    };
    let others = held.record.servers.iter().filter(|address| !machine.is_own_address(address, plan));
    Ok(Some(others.filter_map(ask).collect()))
}
