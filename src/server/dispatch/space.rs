//! Passes readings of the data disk to the space monitor and the replica, and performs the monitor's actions.

use log::Level;

use crate::base::metric::Id;
use crate::base::time::Instant;
use crate::consensus::raft;
use crate::server::Server;
use crate::server::context::space;
use crate::server::peers::Peers;
use crate::server::tasks;
use crate::wire::raft::DiskStatus;

impl Server {
    /// Records a reading of this server's disk.
    pub(super) fn note_space(&mut self, now: Instant, free_bytes: u64, surplus_bytes: u64) {
        let floor_bytes = self.settings.min_free_bytes;
        // With a shared log, the snapshots are in the database.
        let snapshot_bytes = if self.settings.shares_log { 0 } else { self.current_state.load().bytes_about() };
        let reading = DiskStatus { free_bytes, floor_bytes, is_short: false, snapshot_bytes, surplus_bytes };
        let is_news = self.space.read(reading);
        self.outputs.metrics.set(Id::DiskFree, free_bytes as f64);
        self.outputs.metrics.set(Id::DiskFloor, reading.reserve_bytes() as f64);
        if let Some(disk) = self.space.own.filter(|_| !self.settings.shares_log) {
            self.writes.send_input(raft::Input::Space(disk).into());
        }
        let mut servers = self.ctx.servers.to_vec();
        let itself = servers.iter_mut().filter(|server| server.id == self.settings.server_id);
        itself.for_each(|server| server.disk = self.space.own);
        self.ctx.servers = servers.into();
        self.check_space(now);
        if is_news && !self.peers.is_alone() {
            // Tell the other servers at once, so that they know before any election.
            self.with_peers(now, Peers::broadcast_status);
        }
    }

    /// Records that a snapshot waits for space, or no longer does.
    pub(super) fn on_snapshot_postponed(&mut self, now: Instant, is_postponed: bool) {
        self.space.set_postponed(is_postponed);
        if let Some(disk) = self.space.own {
            self.note_space(now, disk.free_bytes, disk.surplus_bytes);
        }
    }

    /// Evaluates the free space of all servers, and refuses writes or transfers leadership if necessary.
    pub(super) fn check_space(&mut self, now: Instant) {
        let leads = self.leader.known.is_self;
        let servers = space::SpaceContext {
            all: &self.ctx.servers,
            own: self.settings.replica,
            leader: self.leader.known.leader,
            is_alone: self.peers.is_alone(),
            leads,
            may_hand_over: leads && self.leader.known.ready && !self.shutdown.is_stopping(),
            is_lax: self.leader.lax.is_some(),
        };
        self.space.evaluate(now, &servers);
        while let Some(action) = self.space.poll_action() {
            match action {
                space::SpaceAction::Refuses(refuses, text) => {
                    self.outputs.metrics.set(Id::WritesRefused, f64::from(u8::from(refuses)));
                    self.outputs.log(if refuses { Level::Error } else { Level::Info }, text);
                    self.health.check_soon();
                }
                space::SpaceAction::ResumeExpiry => self.drive_tasks(now, tasks::Input::Applied),
                space::SpaceAction::Tell(disks) => self.writes.send_input(raft::Input::Disks(disks).into()),
                space::SpaceAction::LeadElsewhere(to, what) => {
                    self.outputs.log(Level::Warn, what.clone());
                    self.peers.transfer_for_space(&mut self.writes, to, what);
                }
            }
        }
    }
}
