//! Decides when a relay follows a table that has no server in common with the one that it knows.
//!
//! Such a table is from another cluster, which would grant the locks that are held in the known one. The relay follows
//! it only once the known cluster is gone, and only if the operator has put it in that cluster's place: behind an
//! address that led to the known cluster, or in a `relay.servers` that no longer lists the known cluster.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use log::Level;

use super::Discovery;
use crate::base::time::Instant;
use crate::conn::report::Cause;
use crate::forward::servers::{Neighbour, Servers};
use crate::server::outputs::Outputs;

/// Time for which no server of the known cluster must have answered before the relay follows another cluster.
const GONE_AFTER: Duration = Duration::from_secs(20);

/// The state that decides whether another cluster may replace the known one.
#[derive(Debug, Default)]
pub(super) struct Replacement {
    /// The last time at which a server of the known cluster was known to answer.
    contact_at: Instant,
    /// The addresses, configured now or before, at which the known cluster has answered. Its table may spell them differently.
    reached_at: BTreeSet<Arc<str>>,
    /// The addresses that were added to `relay.servers` while it listed no server of the known cluster.
    successors: BTreeSet<Arc<str>>,
    /// The addresses that have sent another cluster's table since a table was last admitted.
    refused: BTreeSet<Arc<str>>,
}

impl Discovery {
    /// Replaces the configured addresses after a reload.
    pub(in crate::server) fn set_configured(&mut self, addresses: &[String]) {
        let addresses = addresses.iter().map(|address| address.as_str().into()).collect();
        let previous = std::mem::replace(&mut self.configured, addresses);
        self.warnings.clear();
        self.replacement.successors.retain(|address| self.configured.contains(address));
        if self.is_known_cluster_configured() {
            self.replacement.successors.clear();
        } else {
            self.replacement.successors.extend(self.configured.iter().filter(|one| !previous.contains(one)).cloned());
        }
    }

    /// Whether a server of another cluster has answered since the known cluster last did.
    pub(in crate::server) fn refuses_another_cluster(&self) -> bool {
        !self.replacement.refused.is_empty()
    }

    pub(super) fn is_known_address(&self, address: &str) -> bool {
        self.replacement.reached_at.contains(address) || self.listed.iter().any(|server| *server.address == *address)
    }

    pub(super) fn is_known_cluster_configured(&self) -> bool {
        self.configured.iter().any(|address| self.is_known_address(address))
    }

    /// Notes that the known cluster is still there, if a watch or a probe shows that.
    pub(super) fn note_contact(&mut self, now: Instant, servers: &Servers) {
        if self.is_confirmed() || (servers.are_nomad && !servers.reachability.are_all_silent()) {
            self.replacement.contact_at = now;
        }
    }

    /// Returns whether the relay may use the table that the server `to` has sent. `is_same_kind` is false if only
    /// one of that server and the known cluster is Nomad's.
    pub(super) fn admits(
        &mut self,
        now: Instant,
        outputs: &mut Outputs,
        to: &Arc<str>,
        table: &[Neighbour],
        is_same_kind: bool,
    ) -> bool {
        let is_same = |one: &Neighbour, other: &Neighbour| {
            one.address == other.address || (!one.id.is_empty() && one.id == other.id)
        };
        let is_known = |server: &Neighbour| is_same_kind && self.listed.iter().any(|known| is_same(known, server));
        if !self.listed.is_empty() && !table.iter().any(is_known) {
            self.replacement.refused.insert(Arc::clone(to));
            // Any other address may be one of the known cluster's, under another name.
            let is_foreign =
                |one| self.replacement.refused.contains(one) || table.iter().any(|its| its.address == *one);
            let is_successor = |one: &Arc<str>| self.replacement.successors.contains(one);
            let is_its = |one| is_foreign(one) || (is_successor(to) && is_successor(one));
            let is_meant = self.configured.iter().all(is_its) || self.is_known_address(to);
            if !is_meant || now.since(self.replacement.contact_at) < GONE_AFTER {
                let until = match is_meant {
                    true => format!("the present one has been gone for {GONE_AFTER:?}"),
                    false => "relay.servers lists only that cluster or the relay restarts".to_owned(),
                };
                let text = format!("a server belongs to another cluster, and is ignored until {until}: server={to}");
                self.warn_once(now, outputs, Cause::OtherCluster, to, text);
                return false;
            }
            outputs.log(Level::Warn, format!("all known servers are gone, following another cluster: server={to}"));
            // Terms of different clusters cannot be compared.
            (self.term, self.leader, self.replacement) = (0, "".into(), Replacement::default());
        }
        self.replacement.reached_at.retain(|address| self.configured.contains(address));
        if self.configured.contains(to) {
            self.replacement.reached_at.insert(Arc::clone(to));
        }
        if self.is_known_cluster_configured() {
            self.replacement.successors.clear();
        }
        self.replacement.contact_at = now;
        self.replacement.refused.clear();
        self.warnings.retain(|(address, _)| address != to);
        true
    }
}
