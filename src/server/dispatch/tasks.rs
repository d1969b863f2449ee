//! Drives the leader tasks and the key ring, and performs the actions that they request.

mod backups;

use std::sync::Arc;
use std::time::Duration;

use crate::api::auth::identity::Signer;
use crate::api::operator::recovery_key;
use crate::api::outcome::Finish;
use crate::api::var::encryption::VariableCipher;
use crate::base::id::{CallId, Index};
use crate::base::time::Instant;
use crate::consensus::{self, Resolution, lease};
use crate::server::Server;
use crate::server::calls::handlers::use_keys;
use crate::server::calls::jobs::JobPurpose;
use crate::server::context::consensus_queue::OwnProposal;
use crate::server::context::{Next, context, space};
use crate::server::io::work::AppliedWrite;
use crate::server::io::{ClusterOutput, Output, Work};
use crate::server::peers::keyring::{KeyManager, KeyringAction, KeyringContext};
use crate::server::tables::calls::{Step, Written};
use crate::server::tasks::{self, TaskAction, TaskContext, WritePurpose};
use crate::state::State;
use crate::state::events::{Event, NODE_DRAIN, NODE_ELIGIBILITY, Payload, TOPIC_NODE};
use crate::state::node::NodeStatus;
use crate::wire::class::{ErrorKind, with_status};
use crate::wire::entry::object::ObjectWrite;
use crate::wire::entry::{Command, CommandTag};

use super::settle::Stage;

impl Server {
    /// Passes an input to the leader tasks.
    pub(super) fn drive_tasks(&mut self, now: Instant, input: tasks::Input<'_>) {
        let state = self.current_state.load_full();
        let newest_key = state.signing_keys().last().map(|key| key.key_id.as_str());
        let active_key = self.ctx.cipher.as_ref().map(|cipher| &**cipher.active_id());
        let watches_agents = matches!(input, tasks::Input::Due { .. })
            && self.leader.leads_with_lease(now)
            && self.space.takes_deletions()
            && !self.shutdown.is_stopping();
        // Nothing may expire while its renewal would be refused.
        let is_ready = self.leader.known.ready && self.space.takes_renewals();
        let moment = TaskContext {
            now,
            wall: self.ctx.wall,
            read_until: self.stalls.read_until(now),
            state: &state,
            is_leader: self.leader.known.is_self,
            has_leader: self.leader.is_another() || (self.leader.known.is_self && is_ready),
            is_ready,
            watches_agents,
            has_acl: self.settings.acl_enabled,
            retention: self.retention(&state),
            may_reencrypt: self.ctx.is_leader && active_key == newest_key,
            keeps_recovery_key: self.settings.keeps_recovery_key || state.recovery().is_some(),
        };
        self.tasks.handle_input(&moment, input);
    }

    /// Proposes a task's command. If there is none, or it is refused, tells the task at once.
    fn propose_or_settle(&mut self, now: Instant, command: Option<Command>, purpose: WritePurpose) {
        let refused = match command {
            Some(command) => self.propose_for_task(command, purpose),
            None => Some((purpose, String::new())),
        };
        if let Some((purpose, text)) = refused {
            self.drive_tasks(now, tasks::Input::Settled(purpose, &Resolution::Rejected(ErrorKind::Other, text)));
        }
    }

    pub(super) fn on_task_action(&mut self, now: Instant, action: TaskAction) {
        match action {
            TaskAction::Propose(command, purpose) => self.propose_or_settle(now, Some(command), purpose),
            TaskAction::Log(level, text) => self.outputs.log(level, text),
            TaskAction::Count(id, more) => self.outputs.metrics.add(id, more),
            TaskAction::RecheckPermissions(tokens) => self.on_tokens_expired(now, tokens),
            TaskAction::Reencrypt { run, most } => self.run_own(Work::Reseal { most }, JobPurpose::Reencrypt(run)),
            TaskAction::StoreRecoveryKey => {
                let command = recovery_key::upkeep(&self.current_state.load_full(), &self.own_ctx());
                self.propose_or_settle(now, command, WritePurpose::RecoveryKey);
            }
            TaskAction::BackUp => self.on_backup_due(now),
        }
    }

    /// Proposes a task's write, or returns it with the reason if a member does not support it or there is no disk space
    /// for it. Only re-encryption, the conversions of secrets and policies, and the expiry of nodes need space. All are
    /// retried later.
    fn propose_for_task(&mut self, command: Command, purpose: WritePurpose) -> Option<(WritePurpose, String)> {
        if matches!(
            purpose,
            WritePurpose::Reencrypt
                | WritePurpose::Conversion
                | WritePurpose::PolicyMigration
                | WritePurpose::NodeDown(_)
        ) && let Some(text) = self.space.refusal_from(space::refused_from(&command))
        {
            return Some((purpose, text));
        }
        // A member that cannot read the state is of no use already, and must not keep locks from expiring.
        let state = self.current_state.load();
        if let Err(text) = self.peers.check_all_support(&state, command.tag())
            && command.tag() > state.newest_command()
        {
            return Some((purpose, text));
        }
        self.writes.propose_own(command, OwnProposal::Task(purpose));
        None
    }

    /// Puts the migration before a write of policies, if all members support it. Returns whether the write's handler
    /// must run again, because it has compared the new text with a policy that is not migrated yet.
    pub(super) fn awaits_policy_migration(&mut self, id: CallId, command: &Command, state: &State) -> bool {
        if !matches!(
            command,
            Command::AclUpsertPolicies { .. } | Command::CheckAndSet { write: ObjectWrite::PutPolicy(_), .. }
        ) {
            return false;
        }
        if !state.variables_cover_keys() {
            return self.calls.active(id).is_some_and(|active| active.decided_at < state.policy_migration().0.0);
        }
        if self.peers.check_all_support(state, CommandTag::AclMigratePolicies as u64).is_err() {
            return false;
        }
        if state.migration_may_grant_history() {
            self.begin_key_history(state);
        }
        self.writes.propose_own(Command::AclMigratePolicies, OwnProposal::Other);
        state.has_policies()
    }

    /// Restarts a node's timer on the leader. For an agent that has instances but sends no pings, this is the sign of life.
    pub(super) fn note_heartbeat(&mut self, now: Instant, node_id: &Arc<str>, ttl: Duration, passed_on: bool) {
        if !self.leader.view().is_self {
            return;
        }
        let state = self.current_state.load();
        self.tasks.heartbeat_expiry.heartbeats.reset(now, node_id, ttl, passed_on);
        let needs_row = || state.services_revision(node_id) > 0 && state.agent(node_id).is_none();
        if (state.is_pingless(node_id) || needs_row())
            && state.node(node_id).is_some_and(|node| node.status == NodeStatus::Ready && !node.sends_pings())
        {
            self.tasks.liveness.on_heartbeat(now, node_id, ttl, state.api_index().0);
        }
    }

    /// Starts generating the key that a call asked for, unless another is being generated.
    pub(super) fn make_key(&mut self, now: Instant, id: CallId, replaces_recovery_key: bool, finish: Finish) -> Next {
        if let Some(text) = self.space.refusal() {
            return Next::refuse(ErrorKind::Overloaded, text);
        }
        let tag = if replaces_recovery_key { CommandTag::RecoveryKeyReplace } else { CommandTag::RootKeyAdd };
        if let Err(text) = self.peers.check_all_support(&self.current_state.load(), tag as u64) {
            return Next::refuse(ErrorKind::NeedsUpgrade, text);
        }
        let replacement = replaces_recovery_key.then(|| recovery_key::Replacement::generate(&self.own_ctx()));
        if !self.keys.make(now, id, finish, replacement) {
            return Next::fail(with_status(429, "a new key is being made already"));
        }
        self.calls.enter(id, Step::MakingKey);
        Next::Wait
    }

    /// Puts loaded or generated keys to use.
    pub(super) fn on_keys(&mut self, signer: Arc<Signer>, cipher: Arc<VariableCipher>) {
        if self.settings.shares_log {
            let key_ids = cipher.ids().map(str::to_owned).collect();
            self.writes.send_input(consensus::Input::Lease(lease::io::Input::KeysLoaded(key_ids)));
        }
        self.with_keyring(|keys, cx| keys.on_keys(cx, signer, cipher));
        self.stages.push_back(Stage::KeysLoaded);
    }

    pub(super) fn on_keys_loaded(&mut self, now: Instant) {
        self.check_key_files(now);
        self.update_expiry_waiver();
        self.follow_links(now);
        self.drive_tasks(now, tasks::Input::KeysLoaded);
    }

    /// Handles the result of storing a key from another server.
    pub(super) fn on_key_kept(&mut self, now: Instant, key_id: &str, error: Option<String>) {
        self.peers.exchange(context!(self, now), |keys, ring, links| keys.on_kept(ring, links, key_id, error));
        // A restore may be about to use the key, and is followed by a comparison of its own.
        if self.keys.files.is_removed(&self.current_state.load(), key_id) && !self.restores.is_under_way() {
            self.reload_keys(now);
        }
    }

    /// Loads the keys on disk again, and asks the other servers for those that are missing.
    pub(super) fn reload_keys(&mut self, now: Instant) {
        self.peers.exchange(context!(self, now), |keys, ring, _| keys.reload(ring));
    }

    /// Sets aside the keys that were removed, and loads those that the state needs.
    pub(super) fn check_key_files(&mut self, now: Instant) {
        let state = self.current_state.load_full();
        // While the log is read from a database, the state goes through its past and may need keys that are long gone.
        let is_current = !self.settings.shares_log || self.leader.database.is_readable;
        let correction = self.keys.files.compare(now, &state, self.ctx.cipher.as_ref().filter(|_| is_current));
        if let Some(key_ids) = self.keys.files.take_unrecorded(self.ctx.is_leader) {
            self.writes.propose_own(Command::KeysRetire { key_ids }, OwnProposal::Other);
        }
        let Some(correction) = correction else { return };
        for key_id in correction.set_aside {
            self.ctx.older_signer.take_if(|signer| signer.key_id() == key_id);
            self.outputs.output(Output::ForgetKey { key_id });
        }
        if !correction.put_back.is_empty() {
            self.outputs.output(ClusterOutput::PutBackKeys(correction.put_back));
        }
        self.reload_keys(now);
    }

    /// Starts the leader's work that follows from an entry about a node, whether or not the writer still waits.
    pub(super) fn follow_up_nodes(&mut self, now: Instant, api_index: Index, events: &[Event]) {
        if !self.leader.known.is_self || !self.leader.known.ready {
            return;
        }
        for event in events.iter().filter(|event| event.topic == TOPIC_NODE) {
            let state = self.current_state.load();
            if state.agent(&event.key).is_none() {
                self.tasks.liveness.forget(&event.key);
            }
            let (Payload::Node(written), Some(node)) = (&event.payload, state.node(&event.key)) else { continue };
            if event.kind == NODE_DRAIN && written.drain.is_some() && node.drain.is_some() {
                // There is nothing to migrate. A separate entry lets watchers see the drain begin and end, as in Nomad.
                self.writes
                    .propose_own(Command::NodeDrainComplete { node_id: node.id.to_string() }, OwnProposal::Other);
            }
            // An operator's write is no sign of life. Its node has a timer, unless that has just expired.
            let is_by_agent = event.kind != NODE_DRAIN && event.kind != NODE_ELIGIBILITY;
            if is_by_agent && written.modify_index == api_index.0 && node.status != NodeStatus::Down {
                // The reply, if one is sent, replaces this timer with one for the TTL that it names.
                self.tasks.heartbeat_expiry.heartbeats.lead(now, std::iter::once(&node.id));
            }
        }
    }

    /// Runs `work` on the key ring.
    pub(super) fn with_keyring(&mut self, work: impl FnOnce(&mut KeyManager, &KeyringContext<'_>)) {
        let state = self.current_state.load_full();
        let cx = KeyringContext {
            wall: self.ctx.wall,
            state: &state,
            leads: self.leader.known.is_self,
            is_shared: self.peers.shares_keys(),
            signer: self.ctx.signer.as_deref(),
        };
        work(&mut self.keys, &cx);
    }

    pub(super) fn on_keyring_action(&mut self, now: Instant, action: KeyringAction) {
        match action {
            KeyringAction::Load { key_id, fresh } => self.outputs.output(Output::MakeSigningKey { key_id, fresh }),
            KeyringAction::Spread(fresh) => {
                self.peers.exchange(context!(self, now), |exchange, ring, _| exchange.spread(ring, fresh))
            }
            KeyringAction::FetchMissing => {
                self.peers.exchange(context!(self, now), |exchange, ring, _| exchange.look_anew(ring))
            }
            KeyringAction::Use(signer, cipher) => use_keys(&mut self.ctx, &self.current_state.load(), signer, cipher),
            KeyringAction::Serve => self.begin_to_serve(now),
            KeyringAction::Refuse(call, failure) => {
                if self.waits_for_key(call) {
                    self.calls.resume(call, failure);
                }
            }
            KeyringAction::Finish(call, finish, resolved) => {
                if self.waits_for_key(call) {
                    self.note_new_key(call, resolved.index);
                    self.reply_to_write(now, call, AppliedWrite::first(finish, resolved), true);
                }
            }
            KeyringAction::Log(level, text) => self.outputs.log(level, text),
        }
    }

    /// Gives a rotation's audit line its entry's index, and the ID of the key that the entry has added.
    fn note_new_key(&mut self, call: CallId, index: Index) {
        let state = self.current_state.load();
        let added = state.signing_keys().iter().filter(|key| key.create_index == index.0);
        if let Some(active) = self.calls.active(call) {
            active.written = Some(Written::at(index));
            active.written_ids = added.map(|key| key.key_id.clone()).collect();
        }
    }

    /// Returns whether the call still waits for its key. The caller may be gone, and the call's slot reused.
    fn waits_for_key(&mut self, call: CallId) -> bool {
        self.calls.active(call).is_some_and(|active| matches!(active.step(), Step::MakingKey))
    }
}
