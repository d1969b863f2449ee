//! Drives snapshot restores, and performs the actions that they request.

use std::sync::Arc;
use std::time::Duration;

use log::Level;

use crate::api::operator::snapshot;
use crate::api::stream_error;
use crate::base::metric::Id;
use crate::base::slab::Key;
use crate::base::time::Instant;
use crate::server::Server;
use crate::server::calls::audit;
use crate::server::calls::jobs::JobPurpose;
use crate::server::context::consensus_queue::OwnProposal;
use crate::server::context::context;
use crate::server::io::{Output, Work};
use crate::server::tasks::restore::backup::{self, RestoreBackup};
use crate::server::tasks::restore::plan::Target;
use crate::server::tasks::restore::{RestoreAction, RestoreResult, Restored, Unpacked};
use crate::state::history::Store;
use crate::wire::class::Class;
use crate::wire::entry::{Command, CommandTag};
use crate::wire::methods::{self, RpcMethod};

/// Time for which calls wait for the keys of a restored snapshot, which are on the disk already.
const KEYS_WAIT: Duration = Duration::from_secs(2);

impl Server {
    /// Continues a restore whose archive has been validated, if the cluster can take it.
    pub(super) fn on_unpacked(&mut self, run: u64, result: Result<Arc<Unpacked>, String>) {
        let (id, state) = (self.rng.next_u64(), self.current_state.load_full());
        let result = result.and_then(|unpacked| {
            self.peers.check_all_support(&state, unpacked.newest_command)?;
            let fits =
                self.space.check_restore(&self.ctx.servers, self.settings.replica.0, unpacked.state.len() as u64);
            fits.map_err(|why| match state.history_bytes() >> 20 {
                0 | 1 => why,
                mib => format!("{why}; \"holdfast var history --erase\" and its twin for kv free up to {mib} MiB with the next snapshot"),
            })?;
            Ok(unpacked)
        });
        // The restore can record that it replaces the history only where losses are recorded.
        let has_history = result.as_ref().is_ok_and(|it| it.newest_command >= CommandTag::HistoryReseal as u64);
        if has_history && !state.history(Store::Variables).records_losses() {
            self.writes.propose_own(Command::HistoryTrim { bytes_max: u64::MAX }, OwnProposal::Other);
        }
        // A restore migrates the policies of an older snapshot. They must not get the earlier values of keys.
        let migrates = result.as_ref().is_ok_and(|it| it.newest_command < CommandTag::AclMigratePolicies as u64);
        if migrates {
            self.begin_key_history(&state);
        }
        let (cipher, name) = (self.ctx.cipher.clone(), self.settings.name.clone());
        let clocks_disagree = self.peers.clock_condition().is_some();
        let has_command = self.peers.check_all_support(&state, CommandTag::AclDeletionsRecord as u64).is_ok();
        let (wall, cipher) = (self.ctx.wall, cipher.as_deref());
        let target = Target { state: &state, wall, clocks_disagree, cipher, leader: &name, has_command };
        self.restores.on_unpacked(id, run, result, &target);
    }

    /// Drops the chunks that a failed restore has left in the state, where they would fill every snapshot and backup.
    pub(super) fn drop_abandoned_restore(&mut self) {
        if let Some(command) = self.restores.cleanup(&self.current_state.load()) {
            self.writes.propose_own(command, OwnProposal::Other);
        }
    }

    pub(super) fn on_restore_action(&mut self, now: Instant, action: RestoreAction) {
        if let RestoreAction::Ended(_, result, _) | RestoreAction::Tell(_, result) = &action {
            let class = if let RestoreAction::Ended(.., class) = action { class } else { Class::Refused };
            let index = result.as_ref().map(|restored| restored.index.0).map_err(|(_, text)| (text.as_str(), class));
            audit::without_caller(context!(self, now), methods::OperatorSnapshotRestore::NAME, "", index);
        }
        match action {
            RestoreAction::Unpack { run, archive, token } => {
                // The history must yield now.
                self.drive_tasks(now, crate::server::tasks::Input::Applied);
                let tokens = [token, self.settings.initial_token.clone()];
                self.run_own(Work::Restore { archive, tokens }, JobPurpose::Restore(run));
            }
            RestoreAction::ReadKeys { id, carried, needed } => {
                self.peers.exchange(context!(self, now), |keys, _, _| keys.find(id, carried, needed))
            }
            RestoreAction::BackUp { id } => self.back_up_before_restore(now, id),
            RestoreAction::Propose(command, id) => self.writes.propose_own(command, OwnProposal::Restore(id)),
            RestoreAction::Ended(caller, result, _) => {
                self.on_restored(now, &result);
                if let Some(caller) = caller {
                    self.send_restore_result(now, caller, result);
                }
            }
            RestoreAction::Tell(caller, result) => self.send_restore_result(now, caller, result),
        }
    }

    fn back_up_before_restore(&mut self, now: Instant, id: u64) {
        let contents = self.backup_contents(&self.current_state.load_full());
        self.restores.limit_backup(now + backup::time_limit(&contents.state));
        self.outputs.output(Output::SaveBeforeRestore(Box::new(RestoreBackup { id, contents })));
    }

    pub(super) fn on_saved_before_restore(&mut self, id: u64, result: Result<String, String>) {
        if let Ok(file) = &result {
            self.outputs.log(Level::Info, format!("state saved before a restore: file={file}"));
        }
        self.restores.on_backup(id, result);
    }

    fn on_restored(&mut self, now: Instant, result: &RestoreResult<Restored>) {
        match result {
            Ok(Restored { index, warnings, new_keys, .. }) => {
                self.outputs.metrics.count(Id::SnapshotRestored);
                let nodes = self.current_state.load().node_count();
                self.outputs.log(Level::Info, format!("snapshot restored: index={index} nodes={nodes}"));
                for warning in warnings {
                    self.outputs.log(Level::Warn, format!("snapshot restored with a warning: warning={warning:?}"));
                }
                // The nodes have changed, and the keys may have: proceed as at the start of leadership.
                self.tasks.heartbeat_expiry.heartbeats.clear_all();
                self.tasks.liveness.clock.on_restore(now, self.current_state.load().agents().len());
                if self.ctx.is_leader {
                    if !new_keys.is_empty() {
                        self.leader.await_keys(new_keys.clone(), now + KEYS_WAIT);
                    }
                    self.begin_to_lead(now);
                    self.renew_initial_token(now);
                }
            }
            Err((_, text)) => {
                self.outputs.log(Level::Warn, format!("snapshot not restored: error={text:?}"));
                self.drop_abandoned_restore();
            }
        }
    }

    /// Sends the result of a restore on the stream that delivered the archive.
    fn send_restore_result(&mut self, now: Instant, caller: Key, result: RestoreResult<Restored>) {
        let message = match result {
            Ok(Restored { index, warnings, backup, .. }) => {
                snapshot::restored(&self.own_ctx(), index.0, warnings, backup)
            }
            Err((code, text)) => stream_error::response(code, &text),
        };
        self.with_streams(now, |streams, cx| streams.send_last(cx, caller, message.into()));
    }
}
