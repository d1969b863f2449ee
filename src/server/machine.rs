//! The interface through which the event loop and the simulation drive a process, whatever its role.

use std::time::Duration;

use crate::api::{ServerEntry, ServerStatus};
use crate::base::id::ConnId;
use crate::base::metric::{Id, Metrics};
use crate::base::time::{Instant, WallTime};

use super::Server;
use super::io::{Input, Output};
use super::tasks::backups::BackupOwner;

/// The progress of a TLS handshake that waits for the peer's bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HandshakeStage {
    /// Nothing has been sent to the peer yet.
    New,
    /// The peer's first message has been answered.
    Begun,
}

/// A process without its sockets, files, threads and clocks.
///
/// The driver delivers an input, polls outputs until there are none, and sleeps until the timeout. Two rules relate the
/// outputs to the bytes to send:
/// - [`Output::Flush`] is performed at the end of the loop iteration, as one write of all that was queued during it.
/// - For [`Output::Close`] with `linger`, the driver must take all pending bytes with [`Machine::to_send`] and
///   [`Machine::sent`] before any other input or output. Afterwards the state machine may forget the connection.
pub trait Machine {
    /// Handles one input.
    fn handle_input(&mut self, now: Instant, wall: WallTime, input: Input<'_>);
    /// Returns the next output. Outputs must be performed in order.
    #[must_use]
    fn poll_output(&mut self) -> Option<Output>;
    /// Returns the time at which to deliver [`Input::Timeout`].
    #[must_use]
    fn poll_timeout(&self) -> Option<Instant>;
    /// Returns the bytes waiting to be written to a connection; empty if there are none or the connection is unknown.
    #[must_use]
    fn to_send(&self, conn: ConnId) -> &[u8];
    /// Records that the socket accepted the first `bytes` bytes of [`Machine::to_send`].
    fn sent(&mut self, now: Instant, conn: ConnId, bytes: usize);
    /// Returns the stage of an accepted connection's TLS handshake, or `None` if its next bytes cannot be part of one.
    /// Those bytes cost up to milliseconds, so a driver reads other connections first.
    fn handshake_stage(&self, _conn: ConnId) -> Option<HandshakeStage> {
        None
    }
    /// Whether requests wait for [`Input::Resume`].
    fn has_deferred(&self) -> bool {
        false
    }
    /// Whether further connections of clients exceed the cap, so that a driver must read between its accepts.
    fn is_full(&self) -> bool {
        false
    }
    /// Whether a connection leads to another server, so that it must not wait behind those of clients.
    fn is_peer(&self, _conn: ConnId) -> bool {
        false
    }
    /// Returns the deadlines behind [`Machine::poll_timeout`] by name, which helps to find one that keeps firing.
    fn deadlines(&self) -> Vec<(&'static str, Instant)> {
        self.poll_timeout().map(|at| ("all", at)).into_iter().collect()
    }
    /// Returns all metrics, with the gauges brought up to date; `None` for a state machine without metrics.
    fn metrics(&mut self) -> Option<&Metrics> {
        None
    }
    /// Records the processor time of a turn of the event loop.
    fn note_turn(&mut self, _took: Duration) {}
    /// Moves a relay's traffic off the server at this address, as `holdfast operator relay move` does.
    fn leave_server(&mut self, _now: Instant, _address: &str) {}
    /// Returns the time at which a relay's node agent sent the last ping that a leader has accepted.
    fn accepted_ping(&self) -> Option<Instant> {
        None
    }
    /// Returns the cluster for which to perform an [`Output::Backup`].
    fn backup_owner(&self) -> BackupOwner {
        BackupOwner::default()
    }
}

impl Machine for Server {
    fn handle_input(&mut self, now: Instant, wall: WallTime, input: Input<'_>) {
        Server::handle_input(self, now, wall, input);
    }

    fn poll_output(&mut self) -> Option<Output> {
        Server::poll_output(self)
    }

    fn poll_timeout(&self) -> Option<Instant> {
        Server::poll_timeout(self)
    }

    fn to_send(&self, conn: ConnId) -> &[u8] {
        Server::to_send(self, conn)
    }

    fn sent(&mut self, now: Instant, conn: ConnId, bytes: usize) {
        Server::sent(self, now, conn, bytes);
    }

    fn handshake_stage(&self, conn: ConnId) -> Option<HandshakeStage> {
        let (_, sent_bytes) = self.conns.table.conn(conn).filter(|conn| conn.expects_handshake())?.unread();
        Some(if sent_bytes == 0 { HandshakeStage::New } else { HandshakeStage::Begun })
    }

    fn has_deferred(&self) -> bool {
        self.conns.table.has_deferred() || self.dns.streams.has_deferred()
    }

    fn is_full(&self) -> bool {
        self.is_at_cap()
    }

    fn is_peer(&self, conn: ConnId) -> bool {
        self.conns.table.conn(conn).is_some_and(|conn| conn.is_peer)
    }

    fn deadlines(&self) -> Vec<(&'static str, Instant)> {
        self.timers().into_iter().filter_map(|(name, at)| Some((name, at?))).collect()
    }

    fn backup_owner(&self) -> BackupOwner {
        // A copy of a database has the original's members, but never reaches them.
        let is_own = |it: &&ServerEntry| it.is_member && it.status == ServerStatus::Alive;
        let members = self.ctx.servers.iter().filter(|it| is_own(it) || it.id == self.settings.server_id);
        BackupOwner::new(self.peers.machine.cluster_id(), members.map(|server| server.id.clone()).collect())
    }

    fn metrics(&mut self) -> Option<&Metrics> {
        Some(Server::metrics(self))
    }

    fn note_turn(&mut self, took: Duration) {
        let metrics = &mut self.outputs.metrics;
        metrics.set(Id::LongestTurn, metrics.gauge(Id::LongestTurn).max(took.as_secs_f64()));
    }

    fn leave_server(&mut self, now: Instant, address: &str) {
        self.leave(now, address);
        self.settle(now);
    }

    fn accepted_ping(&self) -> Option<Instant> {
        self.relay.as_ref()?.agent.accepted_ping()
    }
}
