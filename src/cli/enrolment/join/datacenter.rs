//! Gives a joining machine the datacenter of its cluster.

use crate::cli::enrolment::config_file::{DEFAULT_DATACENTER, datacenter_setting};
use crate::cli::output;
use crate::console::log_line;
use crate::edge::enrolment::store::Credentials;
use crate::wire::body::status::ServersRequest;
use crate::wire::enrolment::IssuedCertificate;
use crate::wire::methods::{self};

use super::Join;
use super::checks::servers_of;

impl Join<'_> {
    /// Returns the datacenter that this machine is to have, given the reply to the renewal of `held`. `is_new` says
    /// whether the machine begins anew in the cluster.
    pub(super) fn datacenter(&self, held: &Credentials, issued: &IssuedCertificate, is_new: bool) -> String {
        let (Join { machine, plan, .. }, present) = (self, &self.plan.datacenter);
        // A name is the operator's choice in a server that has run with it, and in an agent that has Consul's settings.
        let is_from_consul = plan.agent.services_dir.as_ref().is_some_and(|dir| *dir != machine.services_dir());
        let may_be_chosen = if machine.is_server { !is_new } else { is_from_consul };
        if may_be_chosen && present != DEFAULT_DATACENTER {
            return present.clone();
        }
        let Some(of_cluster) = of_cluster(held, issued) else { return present.clone() };
        if !machine.is_edited() {
            return of_cluster;
        }
        // A running agent answers to the name of its servers anyway.
        if machine.is_server && of_cluster != *present {
            log_line(&output::clean(&format!(
                "warning: the configuration has been edited, and is never overwritten; write this there, as the \
                 other servers have it: {}",
                datacenter_setting(&of_cluster)
            )));
        }
        present.clone()
    }
}

/// Returns the datacenter of the servers, if they tell it.
fn of_cluster(held: &Credentials, issued: &IssuedCertificate) -> Option<String> {
    if !issued.datacenter.is_empty() {
        return Some(issued.datacenter.clone());
    }
    // The servers of version 0.1.4 name it only in their table.
    let client = servers_of(held).ok().filter(|_| issued.is_from_leader)?;
    let table = client.invoke(methods::HoldfastServers, &ServersRequest::default()).ok()?;
    Some(table.datacenter).filter(|name| !name.is_empty())
}
