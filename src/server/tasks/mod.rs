//! The leader's background tasks: unlisting silent nodes, marking them down and purging them, expiring locks, tokens,
//! sessions, enrolments and versions, and re-encrypting variables under the newest key. Every server schedules backups.
//!
//! Each task is a state machine that reads a [`TaskContext`] and emits actions. The result of a proposed write comes back
//! with the write's purpose. No task knows the server, calls or connections.

pub(crate) mod backups;
mod conversion;
mod departures;
pub(crate) mod expiry;
pub(crate) mod heartbeat;
mod heartbeat_expiry;
pub(super) mod history;
pub(super) mod liveness;
mod orphans;
mod policy_migration;
mod purge;
mod recovery_key;
pub(crate) mod reencrypt;
pub(crate) mod restore;
mod serf_health;
mod sessions;
mod tokens;

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use log::Level;

use crate::base::metric::Id;
use crate::base::time::{Instant, WallTime};
use crate::consensus::Resolution;
use crate::state::State;
use crate::state::history::Store;
use crate::state::kv::KvSession;
use crate::state::watch::WatchKey;
use crate::wire::entry::Command;
use crate::wire::entry::var::LockName;

use self::backups::{BackupReport, Backups};
use self::conversion::SecretConversion;
use self::departures::DepartureWatch;
use self::expiry::LockExpiry;
use self::heartbeat::HeartbeatSettings;
use self::heartbeat_expiry::HeartbeatExpiry;
use self::history::{HistoryExpiry, Retention};
use self::liveness::LivenessWatch;
use self::orphans::OrphanedSessions;
use self::policy_migration::PolicyMigration;
use self::purge::NodePurge;
use self::recovery_key::RecoveryKeyUpkeep;
use self::reencrypt::{ReencryptedBatch, Reencryption};
use self::serf_health::SerfHealthWatch;
use self::sessions::SessionExpiry;
use self::tokens::TokenExpiry;

/// The time, state and leadership status that a task runs with.
pub(super) struct TaskContext<'a> {
    pub(super) now: Instant,
    pub(super) wall: WallTime,
    /// Time up to which all input from the network has been read.
    pub(super) read_until: Instant,
    pub(super) state: &'a State,
    pub(super) is_leader: bool,
    /// Whether another server leads, or this one leads and is ready.
    pub(super) has_leader: bool,
    /// Whether the leader has applied all entries from before its term.
    pub(super) is_ready: bool,
    /// Whether this server answers the pings of agents, and may write what follows from them.
    pub(super) watches_agents: bool,
    /// Whether ACLs are enabled.
    pub(super) has_acl: bool,
    /// The limits of the histories, if this server may remove versions.
    pub(super) retention: Option<Retention>,
    /// Whether this server serves as the leader and encrypts with the newest key.
    pub(super) may_reencrypt: bool,
    /// Whether the cluster is to have a recovery key.
    pub(super) keeps_recovery_key: bool,
}

impl TaskContext<'_> {
    /// Returns whether this server is a ready leader, and so runs the tasks.
    fn leads(&self) -> bool {
        self.is_leader && self.is_ready
    }
}

/// An input to the leader tasks.
pub(super) enum Input<'a> {
    /// This server has begun to lead.
    Begins,
    /// Entries were applied, or the leader has changed.
    Applied,
    /// A deadline may have passed. If another server is currently silent, `silent_server` is when it was last heard.
    Due { silent_server: Option<Instant> },
    /// A proposed write was resolved.
    Settled(WritePurpose, &'a Resolution),
    /// This server was stalled for this long before the current input.
    Stalled(Duration),
    /// The keys on disk were loaded again.
    KeysLoaded,
    /// A batch of re-encrypted variables is ready to be proposed.
    Reencrypted { run: u64, batch: ReencryptedBatch },
    /// The job to re-encrypt a batch failed.
    ReencryptionFailed { run: u64 },
    /// A backup request has finished.
    BackedUp(&'a BackupReport),
}

/// An action that a leader task asks the server to perform.
#[derive(Debug)]
#[allow(clippy::large_enum_variant)] // Few wait at once, and not for long.
pub(super) enum TaskAction {
    /// Propose this command, and report its resolution with this purpose.
    Propose(Command, WritePurpose),
    /// Log this line.
    Log(Level, String),
    /// Add this amount to a counter.
    Count(Id, u64),
    /// Recheck the permissions of open streams and queries, because the tokens with these keys have expired.
    RecheckPermissions(Vec<WatchKey>),
    /// Re-encrypt a batch from the first `most` variables that are not under the newest key.
    Reencrypt { run: u64, most: usize },
    /// Propose the recovery key under the newest key, for [`WritePurpose::RecoveryKey`].
    StoreRecoveryKey,
    /// Tell [`Backups::begin`] about the state, and perform the step that it returns.
    BackUp,
}

/// The queue of pending actions.
type TaskActions = VecDeque<TaskAction>;

/// The purpose of a write that a leader task proposed.
#[derive(Clone, Debug)]
pub(super) enum WritePurpose {
    /// Marks down a node that missed its heartbeat.
    NodeDown(Arc<str>),
    /// Records the liveness of node agents.
    Liveness,
    /// Grants all locks their grace period.
    Grace,
    /// Expires these locks.
    LocksExpired(Vec<LockName>),
    /// Expires these Consul sessions, each with the number of keys that it holds, and removes past lock delays.
    KvSessionsExpired(Vec<(Arc<KvSession>, usize)>),
    /// Ends the Consul sessions of nodes that are down.
    SerfHealth,
    /// Expires tokens.
    TokensExpired,
    /// Removes old versions of variables.
    HistoryExpired(Store),
    /// Expires these sessions.
    SessionsExpired(Vec<u64>),
    /// Closes a session whose owner is gone.
    SessionClosed,
    /// Stores variables re-encrypted under the newest key.
    Reencrypt,
    /// Stores the recovery key.
    RecoveryKey,
    /// Converts the stored secrets to digests.
    Conversion,
    /// Gives the stored policies their `keys` blocks.
    PolicyMigration,
    /// Removes nodes that have been down for long.
    NodesPurged,
    /// Removes the node of a dead agent, as an operator has asked.
    NodeDismissed,
    /// Records, revokes and removes the enrolments of holders that have left.
    Departures,
}

/// All leader tasks, and their pending actions.
pub(super) struct LeaderTasks {
    pub(super) liveness: LivenessWatch,
    pub(super) heartbeat_expiry: HeartbeatExpiry,
    pub(super) expiry: LockExpiry,
    pub(super) serf_health: SerfHealthWatch,
    tokens: TokenExpiry,
    histories: [HistoryExpiry; 2],
    pub(super) sessions: SessionExpiry,
    owners: OrphanedSessions,
    purge: NodePurge,
    pub(super) departures: DepartureWatch,
    pub(super) reencryption: Reencryption,
    pub(super) conversion: SecretConversion,
    policy_migration: PolicyMigration,
    recovery_key: RecoveryKeyUpkeep,
    pub(super) backups: Backups,
    actions: TaskActions,
}

impl LeaderTasks {
    pub(super) fn new(
        times: HeartbeatSettings,
        liveness: LivenessWatch,
        purge_after: Duration,
        backups: Backups,
    ) -> LeaderTasks {
        LeaderTasks {
            liveness,
            serf_health: SerfHealthWatch::new(&times),
            heartbeat_expiry: HeartbeatExpiry::new(times),
            expiry: LockExpiry::default(),
            tokens: TokenExpiry::default(),
            histories: Store::ALL.map(HistoryExpiry::new),
            sessions: SessionExpiry::default(),
            owners: OrphanedSessions::default(),
            purge: NodePurge::new(purge_after),
            departures: DepartureWatch::new(purge_after),
            reencryption: Reencryption::default(),
            conversion: SecretConversion::default(),
            policy_migration: PolicyMigration::default(),
            recovery_key: RecoveryKeyUpkeep::default(),
            backups,
            actions: TaskActions::new(),
        }
    }

    /// Handles one input. Afterwards, call [`LeaderTasks::poll_action`] until it returns `None`.
    pub(super) fn handle_input(&mut self, at: &TaskContext<'_>, input: Input<'_>) {
        let actions = &mut self.actions;
        self.purge.check(at, at.state.has_mass_silence(), actions);
        self.departures.check(at, actions);
        self.histories.iter_mut().for_each(|history| history.check(at, actions));
        self.recovery_key.check(at, actions);
        match input {
            Input::Begins | Input::Applied => {
                if matches!(input, Input::Begins) {
                    self.liveness.begin(at);
                    self.expiry.begin();
                    self.serf_health.begin(at);
                    self.reencryption.forget_damage();
                }
                self.backups.on_applied(at.now, at.state.vital_index().0, at.state.api_index().0);
                self.expiry.check(at, actions);
                self.serf_health.check(at, &self.liveness, actions);
                self.tokens.check(at, actions);
                self.sessions.look_again(at, actions);
                self.owners.look(at, true, actions);
                self.conversion.check(at, actions);
                self.policy_migration.check(at, actions);
                self.reencryption.check(at, actions);
            }
            Input::Due { silent_server } => {
                self.liveness.on_due(at, actions);
                self.heartbeat_expiry.on_due(at, silent_server, &mut self.liveness, actions);
                if self.expiry.next().is_some_and(|next| next <= at.now) {
                    self.expiry.check(at, actions);
                }
                self.serf_health.check(at, &self.liveness, actions);
                if self.tokens.next().is_some_and(|next| next <= at.now) {
                    self.tokens.check(at, actions);
                }
                if self.sessions.next().is_some_and(|next| next <= at.now) {
                    self.owners.look(at, false, actions);
                    self.sessions.look(at, actions);
                }
                self.reencryption.check(at, actions);
                self.reencryption.on_due(at.now, actions);
                self.backups.on_due(at.now, actions);
            }
            Input::Settled(purpose, resolution) => match purpose {
                WritePurpose::NodeDown(node_id) => self.heartbeat_expiry.on_settled(at, &node_id, resolution),
                WritePurpose::Liveness => self.liveness.on_settled(resolution, actions),
                WritePurpose::Grace => self.expiry.on_grace(at, resolution, actions),
                WritePurpose::LocksExpired(locks) => self.expiry.on_locks(at, &locks, resolution, actions),
                WritePurpose::KvSessionsExpired(due) => self.expiry.on_kv_sessions(at, &due, resolution, actions),
                WritePurpose::SerfHealth => self.serf_health.on_settled(at, &self.liveness, resolution, actions),
                WritePurpose::TokensExpired => self.tokens.on_settled(at, actions),
                WritePurpose::HistoryExpired(store) => self.histories[store as usize].on_settled(at, actions),
                WritePurpose::SessionsExpired(ids) => self.sessions.on_settled(at, &ids, resolution, actions),
                WritePurpose::SessionClosed => self.owners.on_closed(at, actions),
                WritePurpose::Reencrypt => self.reencryption.on_settled(at.now, resolution, actions),
                WritePurpose::RecoveryKey => self.recovery_key.on_settled(at, resolution, actions),
                WritePurpose::NodesPurged => self.purge.on_settled(at, resolution, actions),
                WritePurpose::NodeDismissed => {}
                WritePurpose::Departures => self.departures.on_settled(at.state, actions),
                WritePurpose::Conversion => self.conversion.on_settled(resolution, actions),
                WritePurpose::PolicyMigration => self.policy_migration.on_settled(),
            },
            Input::Stalled(time) => {
                self.heartbeat_expiry.heartbeats.stalled(at.now, time);
                self.liveness.clock.on_stall(at.now, time, at.state.agents().len());
                self.sessions.on_stall();
                // The grace entry must precede the lock renewals that are read next, or they would come too late.
                self.expiry.grace_again();
                self.expiry.check(at, actions);
            }
            Input::KeysLoaded => {
                self.reencryption.forget_damage();
                self.reencryption.check(at, actions);
            }
            // The job saw an older state or other keys than the leader has now.
            Input::Reencrypted { run, batch } if batch.is_empty() && at.state.rows_to_reencrypt() > 0 => {
                self.reencryption.on_failed(at.now, run)
            }
            Input::Reencrypted { run, batch } => self.reencryption.on_batch(at.now, run, batch, actions),
            Input::ReencryptionFailed { run } => self.reencryption.on_failed(at.now, run),
            Input::BackedUp(report) => self.backups.on_report(at.now, at.wall, report, actions),
        }
    }

    /// Returns the next action.
    pub(super) fn poll_action(&mut self) -> Option<TaskAction> {
        self.actions.pop_front()
    }

    /// Returns, for each task by name, the time at which it needs [`Input::Due`].
    pub(super) fn deadlines(&self) -> [(&'static str, Option<Instant>); 9] {
        [
            ("heartbeats", self.heartbeat_expiry.next().into_iter().chain(self.liveness.next()).min()),
            ("locks and tokens", self.expiry.next().into_iter().chain(self.tokens.next()).min()),
            ("sessions", self.sessions.next()),
            ("sessions of nodes", self.serf_health.next()),
            ("versions", self.histories.iter().filter_map(HistoryExpiry::next).min()),
            ("variables under a new key", self.reencryption.next()),
            ("the recovery key", self.recovery_key.next()),
            ("backups", self.backups.next()),
            ("nodes to purge", self.purge.next().into_iter().chain(self.departures.next()).min()),
        ]
    }

    /// Returns whether any node, lock or session may expire if this server does not hear from it.
    pub(super) fn awaits_somebody(&self) -> bool {
        !self.heartbeat_expiry.heartbeats.is_empty() || self.expiry.awaits_holders() || self.sessions.next().is_some()
    }
}
