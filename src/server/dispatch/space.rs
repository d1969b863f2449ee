//! Passes readings of the data disk to the space monitor and the replica, performs the monitor's actions, and refuses the
//! writes for which there is no room.

use log::Level;

use crate::api::RefusalScope;
use crate::api::outcome::Finish;
use crate::base::id::CallId;
use crate::base::metric::Id;
use crate::base::time::Instant;
use crate::consensus::raft;
use crate::server::Server;
use crate::server::budget::state::Growth;
use crate::server::context::{Next, space};
use crate::server::peers::Peers;
use crate::server::tasks;
use crate::state::State;
use crate::wire::entry::Command;
use crate::wire::raft::DiskStatus;
use crate::wire::raft::disk::Shortage;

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

    /// Returns the next step of a call whose write may not be proposed.
    pub(super) fn refuse_write(
        &mut self,
        id: CallId,
        command: &Command,
        finish: &Finish,
        state: &State,
    ) -> Option<Next> {
        let level = space::refused_from_for_call(command, finish, state);
        let shortage = self.space.refusal_from(level).or_else(|| {
            let growth = space::growth_of(command, level, self.calls.active(id)?.query.body.len(), state)?;
            self.budget.state.refusal(state, &self.ctx, growth)
        });
        let is_publication = matches!(finish, Finish::ServicePublish(_) | Finish::ServicePublishWithToken(..));
        if shortage.is_some() && is_publication && self.space.takes_deletions() {
            // The shortage began after the handler ran. Its next run refuses single instances, and keeps the results of
            // the others' checks.
            return Some(Next::Hold);
        }
        shortage.or_else(|| self.peers.check_all_support(state, command.tag()).err()).map(Next::fail)
    }

    /// Tells the handler of a publication of `bytes` which instances to refuse.
    pub(super) fn add_growth_refusals(&mut self, bytes: usize) {
        let state = self.current_state.load();
        let mut of_memory = |bytes, is_favoured| {
            self.budget.state.refusal(&state, &self.ctx, Growth { bytes, is_favoured, is_of_agent: true })
        };
        let of_new = of_memory(bytes, false);
        let of_known = of_new.as_ref().and_then(|_| of_memory(0, true));
        let (scope, reason) = match (self.space.refusal_from(Shortage::Critical), of_known) {
            (Some(reason), _) => (RefusalScope::Changed, Some(reason)),
            (None, Some(reason)) => (RefusalScope::Larger, Some(reason)),
            (None, None) => (RefusalScope::New, self.space.refusal().or(of_new)),
        };
        (self.ctx.refusal_scope, self.ctx.growth_refusal) = (scope, reason.map(Into::into));
    }
}
