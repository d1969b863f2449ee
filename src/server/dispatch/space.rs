//! Passes readings of the data disk to the space monitor and the replica, performs the monitor's actions, and proposes
//! the writes for which there is room.

use log::Level;

use crate::api::Ctx;
use crate::api::RefusalScope;
use crate::api::outcome::Finish;
use crate::api::reserve::Claim;
use crate::base::id::CallId;
use crate::base::metric::Id;
use crate::base::time::Instant;
use crate::consensus::raft;
use crate::server::Server;
use crate::server::budget::growth::Write;
use crate::server::calls::{proposing, sessions};
use crate::server::context::{Next, context, space};
use crate::server::tasks;
use crate::state::State;
use crate::wire::class::ErrorKind;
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
            self.peers.broadcast_status(context!(self, now));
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
    }

    pub(super) fn on_space_action(&mut self, now: Instant, action: space::SpaceAction) {
        match action {
            space::SpaceAction::Refuses(refuses, text) => {
                self.outputs.metrics.set(Id::WritesRefused, f64::from(u8::from(refuses)));
                self.outputs.log(if refuses { Level::Error } else { Level::Info }, text);
                self.health.check_soon();
            }
            space::SpaceAction::ResumeExpiry => {
                self.tasks.heartbeat_expiry.heartbeats.on_shortage_ended(now);
                self.drive_tasks(now, tasks::Input::Applied);
            }
            space::SpaceAction::Tell(disks) => self.writes.send_input(raft::Input::Disks(disks).into()),
            space::SpaceAction::LeadElsewhere(to, what) => {
                self.outputs.log(Level::Warn, what.clone());
                self.peers.transfer_for_space(&mut self.writes, to, what);
            }
        }
    }

    /// Proposes a call's write, unless it must wait or is refused.
    pub(super) fn propose_write(
        &mut self,
        now: Instant,
        id: CallId,
        command: Command,
        finish: Finish,
        claims: Option<&[Claim]>,
    ) -> Next {
        if let Some(next) = sessions::refuse_secret(context!(self, now), &mut self.forwarding.stamps, id, &finish) {
            return next;
        }
        let may_free = self.tasks.expiry.ends_locks();
        if self.lock_queue.must_wait(context!(self, now), id, &finish, may_free) {
            return Next::Wait;
        }
        let state = self.current_state.load();
        if let Some(next) = self.refuse_write(now, id, (&command, &finish), claims, &state) {
            return next;
        }
        if self.awaits_policy_migration(id, &command, &state) {
            return Next::Hold;
        }
        if !self.budget.claim_kv_reads(context!(self, now), id, &state, &command) {
            return Next::Wait;
        }
        proposing::propose_prerequisites(&mut self.writes, (&state, &self.ctx), &command, &finish);
        self.lock_queue.note_write(id, &command);
        let command = self.with_history(&state, command, &finish);
        proposing::propose(context!(self, now), id, command, finish);
        Next::Wait
    }

    /// Returns the next step of a call whose write may not be proposed. `claims` are those of a publication whose handler
    /// knew that memory is short.
    fn refuse_write(
        &mut self,
        now: Instant,
        id: CallId,
        (command, finish): (&Command, &Finish),
        claims: Option<&[Claim]>,
        state: &State,
    ) -> Option<Next> {
        let level = space::refused_from_for_call(command, finish, state);
        let is_publication = matches!(finish, Finish::ServicePublish(_));
        // A shortage that refuses a publication began after its handler ran. The next run refuses single instances, and
        // keeps the results of the others' checks.
        if let Some(text) = self.space.refusal_from(level) {
            let waits = is_publication && self.space.takes_deletions();
            return Some(if waits { Next::Hold } else { Next::refuse(ErrorKind::Overloaded, text) });
        }
        if let Err(text) = self.peers.check_all_support(state, command.tag()) {
            return Some(Next::refuse(ErrorKind::NeedsUpgrade, text));
        }
        let command = command.inner();
        let write = Write { command, level, body: &self.calls.active(id)?.query.body, is_alone: self.writes.is_idle() };
        let memory = &mut self.budget.state;
        memory.update(now, state, &self.ctx, write.body.len(), |call| self.writes.is_unresolved(call));
        if is_publication {
            return (!memory.admit_publication(id, write, claims, state)).then_some(Next::Hold);
        }
        memory.admit(id, write, state, &self.ctx).err().map(|text| Next::refuse(ErrorKind::Overloaded, text))
    }

    /// Returns the context that tells the handler of a publication of `bytes` which instances to refuse.
    pub(super) fn ctx_with_growth_refusals(&mut self, now: Instant, bytes: usize) -> Ctx {
        let state = self.current_state.load();
        self.budget.state.update(now, &state, &self.ctx, bytes, |call| self.writes.is_unresolved(call));
        let instance_reserve = self.budget.state.instance_reserve(&state);
        let (refusal_scope, reason) = match self.space.refusal_from(Shortage::Critical) {
            Some(reason) => (RefusalScope::Changed, Some(reason)),
            None => (RefusalScope::New, self.space.refusal()),
        };
        Ctx { instance_reserve, refusal_scope, growth_refusal: reason.map(Into::into), ..self.ctx.clone() }
    }
}
