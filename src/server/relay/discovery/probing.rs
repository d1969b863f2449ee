//! Corrects a relay's table of servers by the results of its probes.

use std::sync::Arc;

use log::Level;

use super::{AFTER_NEWS, Discovery, WATCHES};
use crate::forward::outbound::OutboundResult;
use crate::server::context::ServerContext;
use crate::server::forwarding::Forwarding;

impl Discovery {
    /// Handles the reply to a probe, or its failure. Returns whether the routing table changed.
    pub(in crate::server) fn on_probed(
        &mut self,
        cx: &mut ServerContext<'_>,
        forwarding: &mut Forwarding,
        to: &Arc<str>,
        how: OutboundResult,
    ) -> bool {
        if forwarding.on_probed(cx, to, how) {
            if forwarding.servers.reachability.are_all_silent() {
                // No server is left that could report new addresses, so the watches turn to the configured ones.
                self.note_contact(cx.now, &forwarding.servers);
                for nth in 0..WATCHES {
                    self.give_up(cx, forwarding, nth);
                    self.end(cx.now, nth, None);
                }
            }
            // The server may have been replaced.
            self.watches.iter_mut().for_each(|watch| watch.next_at = watch.next_at.min(cx.now + AFTER_NEWS));
        }
        if forwarding.fronts_nomad() && self.leader != *forwarding.servers.reachability.leader() {
            self.leader = Arc::clone(forwarding.servers.reachability.leader());
            cx.outputs.log(Level::Info, format!("leader of the servers: leader={:?}", self.leader));
            forwarding.leader_changed();
        }
        self.publish(cx, forwarding)
    }
}
