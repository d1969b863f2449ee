//! The interface through which key distribution and snapshot transfers use the links to other servers.

use crate::base::id::ConnId;
use crate::base::time::Instant;
use crate::conn::table::Table;
use crate::wire::raft::RaftFrame;

use super::super::conns::ConnInfo;
use super::links::Links;

/// Lookup of links by replica, and sending on them.
pub(in crate::server) trait LinkSender {
    /// The link to a replica.
    fn to_replica(&self, replica: u64) -> Option<ConnId>;
    /// Returns all established outbound links.
    fn usable(&self) -> Vec<ConnId>;
    /// Returns the bytes queued on a link.
    fn waiting(&self, conn: ConnId) -> usize;
    /// Sends a frame; false when the link is gone or has too much to send.
    fn send(&mut self, conn: ConnId, frame: &RaftFrame) -> bool;
    /// Whether this server's disk has enough free space for a snapshot.
    fn has_space(&self) -> bool;
}

/// The implementation of [`LinkSender`] on a server's connection table.
pub(in crate::server) struct ServerLinkSender<'a> {
    pub(in crate::server) now: Instant,
    pub(in crate::server) links: &'a Links,
    pub(in crate::server) conns: &'a mut Table<ConnInfo>,
    pub(in crate::server) has_space: bool,
}

impl LinkSender for ServerLinkSender<'_> {
    fn to_replica(&self, replica: u64) -> Option<ConnId> {
        self.links.to_replica(replica)
    }

    fn usable(&self) -> Vec<ConnId> {
        self.links.usable()
    }

    fn waiting(&self, conn: ConnId) -> usize {
        self.conns.to_send(conn).len()
    }

    fn send(&mut self, conn: ConnId, frame: &RaftFrame) -> bool {
        self.conns.work(conn, |c| c.send_raft(self.now, frame)).unwrap_or(false)
    }

    fn has_space(&self) -> bool {
        self.has_space
    }
}
