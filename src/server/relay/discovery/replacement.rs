//! Decides when a relay follows a table of another cluster than the one that it knows.
//!
//! That cluster would grant the locks that are held in the known one. The relay follows it only once the known cluster is
//! gone, and only if the operator has put it in that cluster's place: behind a configured address that led to the known
//! cluster, or in a `relay.servers` that no longer lists the known cluster. An address that the relay has only learned
//! proves nothing, because addresses are reassigned.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use log::Level;

use super::Discovery;
use crate::base::time::Instant;
use crate::conn::report::Cause;
use crate::forward::servers::Servers;
use crate::server::outputs::Outputs;
use crate::wire::body::status::ServersResponse;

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
        self.joined.retain(|joined| addresses.iter().all(|address| **address != **joined));
        let addresses = addresses.iter().map(|address| address.as_str().into()).chain(self.joined.clone()).collect();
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
        table: &ServersResponse,
        is_same_kind: bool,
    ) -> bool {
        let is_rebuilt = self.terms.is_enrolled && self.listed.iter().any(|known| lists(table, &known.address));
        if !(is_same_kind && (self.cluster.has(table) || is_rebuilt)) {
            if let Some(why) = self.objection(now, to, table) {
                self.replacement.refused.insert(Arc::clone(to));
                self.warn_once(now, outputs, Cause::OtherCluster, to, format!("{why}: server={to}"));
                return false;
            }
            if self.has_formed_cluster() {
                outputs.log(Level::Warn, format!("all known servers are gone, following another cluster: server={to}"));
            }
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

    /// Whether the relay knows a cluster, and not only a server that has yet to join or found one.
    pub(super) fn has_formed_cluster(&self) -> bool {
        !self.listed.is_empty() && !self.is_unformed
    }

    /// Returns the reason, if any, not to follow the other cluster whose table the server `to` has sent.
    fn objection(&self, now: Instant, to: &Arc<str>, table: &ServersResponse) -> Option<String> {
        let was_member = self.listed.is_empty() && self.remembers(table);
        if let Some(why) = self.terms.objection(table, was_member) {
            return Some(format!("a server is ignored: {why}"));
        }
        let is_configured = self.configured.contains(to);
        if !self.has_formed_cluster() && (is_configured || was_member) {
            return None;
        }
        // Any other address may be one of the known cluster's, under another name.
        let is_foreign = |one: &Arc<str>| one == to || self.replacement.refused.contains(one) || lists(table, one);
        let is_successor = |one: &Arc<str>| self.replacement.successors.contains(one);
        let is_its = |one| is_foreign(one) || (is_successor(to) && is_successor(one));
        let is_meant = (is_configured || self.terms.is_enrolled)
            && (self.configured.iter().all(is_its) || self.is_known_address(to));
        let is_gone = now.since(self.replacement.contact_at) >= GONE_AFTER
            || self.listed.iter().all(|known| lists(table, &known.address));
        let until = match () {
            () if !is_meant => "relay.servers lists only that cluster or the relay restarts".to_owned(),
            () if is_unformed(table) => return Some("a server is ignored until it has joined a cluster".to_owned()),
            () if !is_gone => format!("the present one has been gone for {GONE_AFTER:?}"),
            () => return None,
        };
        Some(format!("a server belongs to another cluster, and is ignored until {until}"))
    }
}

fn lists(table: &ServersResponse, address: &str) -> bool {
    table.servers.iter().any(|row| row.address == address)
}

/// Whether a table is from a server that has no cluster yet.
pub(super) fn is_unformed(table: &ServersResponse) -> bool {
    table.cluster.is_empty() && !table.datacenter.is_empty()
}
