//! Decides which cluster a server without one may join, and when it may found one.
//!
//! A server joins only a cluster that its configuration leads to, or whose configuration leads to it. It founds one only
//! if no such server has one.

use std::time::Duration;

use crate::base::id::ConnId;
use crate::base::time::Instant;
use crate::server::io::Settings;
use crate::wire::raft::Hello;

use crate::server::peers::machine::PeerMachine;
use crate::server::peers::table::Peer;

/// Time after which a server no longer waits for the named servers that have not answered.
const ASK_FOR: Duration = Duration::from_secs(5);
/// Time for which another server's cluster keeps this one from founding. It exceeds the longest delay between two dials.
const SEEN_FOR: Duration = Duration::from_secs(75);

/// The progress of a server in asking those that it names.
#[derive(Debug)]
pub(in crate::server::peers) struct Asking {
    /// The end of [`ASK_FOR`], until it has passed.
    pub(in crate::server::peers) until: Option<Instant>,
    /// Time at which a named server last said that it has a cluster.
    cluster_seen_at: Option<Instant>,
    /// Whether the cluster's own CA vouches for every server.
    is_enrolled: bool,
    /// Whether servers of another datacenter are refused, and every removed server may return.
    pub(in crate::server::peers) has_consul_membership: bool,
}

impl Asking {
    pub(in crate::server::peers) fn new(settings: &Settings, now: Instant) -> Asking {
        Asking {
            until: Some(now + ASK_FOR),
            cluster_seen_at: None,
            is_enrolled: settings.enrolment.is_some(),
            has_consul_membership: settings.like_consul.has_consul_membership,
        }
    }
}

impl PeerMachine {
    /// Notes the cluster of a server that this one has dialled.
    pub(in crate::server::peers) fn note_answer(&mut self, now: Instant, conn: ConnId, hello: &Hello) {
        let is_foreign =
            hello.server.region != self.peer_table.own().region || self.datacenter_objection(hello).is_some();
        if !hello.cluster_id.is_empty() && !is_foreign && self.links.is_named(conn, &hello.server.id) {
            self.asking.cluster_seen_at = Some(now);
        }
    }

    /// Whether a server has lately shown that there is a cluster to join. That is a named server, even if it does not admit
    /// this one, or an admitted one. Its link may go in either direction, as for `Links::has_asked_all`.
    pub(in crate::server::peers) fn knows_cluster(&self, now: Instant) -> bool {
        let has_cluster = |peer: &&Peer| peer.hello.as_ref().is_some_and(|hello| !hello.cluster_id.is_empty());
        let heard = self.peer_table.peers().map(|(_, peer)| peer).filter(has_cluster).filter_map(|peer| peer.heard);
        heard.chain(self.asking.cluster_seen_at).any(|at| now.since(at) < SEEN_FOR)
    }

    pub(in crate::server::peers) fn may_found(&self, now: Instant) -> bool {
        !self.knows_cluster(now) && (self.asking.until.is_none_or(|at| at <= now) || self.links.has_asked_all())
    }

    /// Whether a link may tell this server which cluster to join. The other end of a link that rests only on a remembered
    /// address may have meant the server that had the address before.
    pub(in crate::server::peers) fn is_meant(&self, conn: ConnId, is_incoming: bool, hello: &Hello) -> bool {
        let id = &hello.server.id;
        !self.bootstrap.is_waiting()
            || hello.cluster_id.is_empty()
            || self.asking.is_enrolled
            || self.bootstrap.is_bound_for(&hello.cluster_id)
            || (is_incoming && !hello.is_guessing)
            || self.links.is_named(conn, id)
            || self.links.is_linked(id)
    }

    /// Returns the reason, if any, to refuse a server for its datacenter.
    pub(in crate::server::peers) fn datacenter_objection(&self, hello: &Hello) -> Option<String> {
        let (own, its) = (&self.peer_table.own().datacenter, &hello.server.datacenter);
        let is_member = !hello.cluster_id.is_empty() && hello.cluster_id == self.cluster_id();
        (self.asking.has_consul_membership && !is_member && !own.eq_ignore_ascii_case(its))
            .then(|| format!("it is of datacenter {its:?}, not {own:?}"))
    }
}
