//! Adds the addresses of Consul's `agent/join` to the configured ones, for as long as the process runs.

use std::sync::Arc;

use super::Discovery;
use super::replacement::is_unformed;
use crate::base::time::Instant;
use crate::forward::outbound::OutboundRequest;
use crate::forward::servers::Servers;
use crate::server::io::Settings;
use crate::wire::body::query::QueryOptions;
use crate::wire::body::status::ServersResponse;

/// Number of added addresses that are kept. The oldest is forgotten first.
const JOINED_MAX: usize = 16;

impl Discovery {
    /// Returns the query that a server answers at once with its table.
    pub(in crate::server) fn first_query(&self, settings: &Settings) -> OutboundRequest {
        let query = QueryOptions { region: settings.region.clone(), allow_stale: true, ..QueryOptions::default() };
        self.table_query(0, query)
    }

    /// Whether the relay follows the cluster of a table.
    pub(in crate::server) fn follows(&self, table: &ServersResponse) -> bool {
        self.cluster.has(table)
    }

    /// Whether neither the known server nor that of a table has a cluster yet. Their tables then show no link.
    pub(in crate::server) fn are_both_unformed(&self, table: &ServersResponse) -> bool {
        !self.has_formed_cluster() && is_unformed(table)
    }

    /// Returns the reason, if any, not to join the server that has sent a table.
    pub(in crate::server) fn objection_to_join(
        &self,
        table: &ServersResponse,
        settings: &Settings,
        servers: &Servers,
    ) -> Option<String> {
        if self.follows(table) {
            return None;
        }
        if self.has_formed_cluster() && !is_unformed(table) && self.reaches_a_server(servers) {
            return Some("it belongs to another cluster, and two clusters never merge".to_owned());
        }
        self.terms.in_datacenter(&settings.datacenter).objection(table, false)
    }

    /// Adds the address of the server that has sent a table, and asks it at once if no other server answers.
    pub(in crate::server) fn join(
        &mut self,
        now: Instant,
        (address, table): (&Arc<str>, &ServersResponse),
        settings: &Settings,
    ) {
        // The relay follows another cluster only if all its addresses lead there.
        if self.has_formed_cluster() && !self.follows(table) && !is_unformed(table) {
            self.joined.retain(|other| other == address);
        }
        if !self.configured.contains(address) {
            self.joined.push(Arc::clone(address));
            self.joined.drain(..self.joined.len().saturating_sub(JOINED_MAX));
        }
        self.set_configured(settings.relay_servers());
        self.watches.iter_mut().for_each(|watch| watch.next_at = watch.next_at.min(now));
    }
}
