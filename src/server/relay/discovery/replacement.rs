//! Decides when a relay follows a table that has no server in common with the one that it knows.
//!
//! Such a table is from another cluster: the replacement of the known one, or a former one that is still configured.
//! Writes must not go there because of an election or a short outage, so the known cluster has to be gone first.

use std::time::Duration;

use log::Level;

use super::Discovery;
use crate::base::time::Instant;
use crate::conn::report::Cause;
use crate::forward::servers::Neighbour;
use crate::server::outputs::Outputs;

/// Time for which no server of the known cluster must have answered before the relay follows another cluster.
const GONE_AFTER: Duration = Duration::from_secs(20);

impl Discovery {
    /// Notes that the known cluster is still there, if a watch or a probe shows that.
    pub(super) fn note_contact(&mut self, now: Instant) {
        if self.is_confirmed() || (self.servers_are_nomad && !self.probes.are_all_silent()) {
            self.contact_at = now;
        }
    }

    /// Returns whether the relay may use the table that the server `to` has sent.
    pub(super) fn admits(&mut self, now: Instant, outputs: &mut Outputs, to: &str, table: &[Neighbour]) -> bool {
        let is_same = |one: &Neighbour, other: &Neighbour| {
            one.address == other.address || (!one.id.is_empty() && one.id == other.id)
        };
        let is_known = |server: &Neighbour| self.listed.iter().any(|known| is_same(known, server));
        if !self.listed.is_empty() && !table.iter().any(is_known) {
            if now.since(self.contact_at) < GONE_AFTER {
                let text = format!(
                    "a server belongs to another cluster, and is ignored until the present one has been gone for \
                     {GONE_AFTER:?}; check relay.servers: server={to}"
                );
                outputs.log_limited(now, Cause::OtherCluster, Level::Warn, text);
                return false;
            }
            outputs.log(Level::Warn, format!("all known servers are gone, following another cluster: server={to}"));
            // Terms of different clusters cannot be compared.
            (self.term, self.leader) = (0, "".into());
        }
        self.contact_at = now;
        true
    }
}
