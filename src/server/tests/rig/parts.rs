//! Lets tests act on one part of a server, as an input would.

use crate::api::outcome::Outcome;
use crate::base::id::CallId;
use crate::base::time::Instant;
use crate::conn::table::Table;
use crate::forward::outbound::Outbound;
use crate::server::Server;
use crate::server::conns::ConnInfo;
use crate::server::context::{ServerContext, context};
use crate::server::forwarding::Purpose;
use crate::server::peers::Peers;
use crate::server::streams::ServedStreams;
use crate::server::streams::context::StreamContext;

impl Server {
    pub(in crate::server) fn at_outbound(
        &mut self,
        now: Instant,
        work: impl FnOnce(&mut Outbound<Purpose>, &mut Table<ConnInfo>),
    ) {
        work(&mut self.forwarding.outbound, &mut self.conns.table);
        self.settle(now);
    }

    pub(in crate::server) fn at_peers(&mut self, now: Instant, work: impl FnOnce(&mut Peers, &mut ServerContext<'_>)) {
        work(&mut self.peers, context!(self, now));
        self.settle(now);
    }

    pub(in crate::server) fn at_streams(
        &mut self,
        now: Instant,
        work: impl FnOnce(&mut ServedStreams, &mut StreamContext<'_>),
    ) {
        self.with_streams(now, work);
        self.settle(now);
    }

    /// Continues a call as if its handler had returned `outcome`.
    pub(in crate::server) fn end_handler(&mut self, now: Instant, id: CallId, outcome: Outcome) {
        self.resume_with(now, id, outcome);
        self.settle(now);
    }
}
