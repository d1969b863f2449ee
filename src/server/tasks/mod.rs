//! The leader's background tasks: marking silent nodes down, expiring locks, tokens and sessions, re-encrypting
//! variables under the newest key, and scheduling backups.
//!
//! Each task is a state machine that reads a [`Moment`] and emits actions. The result of a proposed write comes back
//! with the write's purpose. No task knows the server, calls or connections.

pub mod backups;
pub(crate) mod expiry;
pub mod heartbeat;
mod heartbeat_expiry;
mod orphans;
pub(crate) mod reencrypt;
pub(crate) mod restore;
mod sessions;

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use log::Level;

use crate::base::metric::Id;
use crate::base::time::{Instant, WallTime};
use crate::consensus::Resolution;
use crate::state::State;
use crate::wire::entry::Command;
use crate::wire::entry::var::LockName;

use self::backups::{BackupReport, Backups};
use self::expiry::Ends;
use self::heartbeat::Times;
use self::heartbeat_expiry::Silence;
use self::orphans::Owners;
use self::reencrypt::{Batch, Resealing};
use self::sessions::SessionEnds;

/// The time, state and leadership status that a task runs with.
pub(super) struct Moment<'a> {
    pub(super) now: Instant,
    pub(super) wall: WallTime,
    /// Time up to which all input from the network has been read.
    pub(super) heard: Instant,
    pub(super) state: &'a State,
    pub(super) is_leader: bool,
    /// Whether the leader has applied all entries from before its term.
    pub(super) is_ready: bool,
    /// Whether ACLs are enabled.
    pub(super) has_acl: bool,
}

impl Moment<'_> {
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
    Settled(Errand, &'a Resolution),
    /// This server was stalled for this long before the current input.
    StoodStill(Duration),
    /// Re-encrypt all variables under the newest key.
    Reseal,
    /// A batch of re-encrypted variables is ready to be proposed.
    Resealed { run: u64, batch: Batch },
    /// The job to re-encrypt a batch failed.
    NotResealed { run: u64 },
    /// A backup request has finished.
    BackedUp(&'a BackupReport),
}

/// An action that a leader task asks the server to perform.
#[derive(Debug)]
#[allow(clippy::large_enum_variant)] // Few wait at once, and not for long.
pub(super) enum Act {
    /// Propose this command, and report its resolution with this purpose.
    Propose(Command, Errand),
    /// Log this line.
    Say(Level, String),
    /// Add this amount to a counter.
    Count(Id, u64),
    /// Recheck the permissions of open streams and queries, because tokens have expired.
    RecheckRights,
    /// Re-encrypt a batch from the first `most` variables that are not under the newest key.
    Reseal { run: u64, most: usize },
    /// Scan the backup folder and, with `take`, take a backup.
    BackUp { keep: usize, take: bool },
}

/// The queue of pending actions.
type Acts = VecDeque<Act>;

/// The purpose of a write that a leader task proposed.
#[derive(Clone, Debug)]
pub(super) enum Errand {
    /// Marks down a node that missed its heartbeat.
    NodeDown(Arc<str>),
    /// Grants all locks their grace period.
    Grace,
    /// Expires these locks.
    LocksExpired(Vec<LockName>),
    /// Expires tokens.
    TokensExpired,
    /// Expires these sessions.
    SessionsExpired(Vec<u64>),
    /// Closes a session whose owner is gone.
    SessionClosed,
    /// Stores variables re-encrypted under the newest key.
    Reseal,
}

/// All leader tasks, and their pending actions.
pub(super) struct Chores {
    pub(super) silence: Silence,
    pub(super) ends: Ends,
    pub(super) sessions: SessionEnds,
    owners: Owners,
    pub(super) resealing: Resealing,
    pub(super) backups: Backups,
    acts: Acts,
}

impl Chores {
    pub(super) fn new(times: Times, backups: Backups) -> Chores {
        Chores {
            silence: Silence::new(times),
            ends: Ends::default(),
            sessions: SessionEnds::default(),
            owners: Owners::default(),
            resealing: Resealing::default(),
            backups,
            acts: Acts::new(),
        }
    }

    /// Handles one input. Afterwards, call [`Chores::poll_act`] until it returns `None`.
    pub(super) fn handle_input(&mut self, at: &Moment<'_>, input: Input<'_>) {
        let acts = &mut self.acts;
        match input {
            Input::Begins | Input::Applied => {
                if matches!(input, Input::Begins) {
                    self.ends.begin();
                }
                self.ends.look(at, acts);
                self.sessions.look_again(at, acts);
                self.owners.look(at, true, acts);
            }
            Input::Due { silent_server } => {
                self.silence.on_due(at, silent_server, acts);
                if self.ends.next().is_some_and(|next| next <= at.now) {
                    self.ends.look(at, acts);
                }
                if self.sessions.next().is_some_and(|next| next <= at.now) {
                    self.owners.look(at, false, acts);
                    self.sessions.look(at, acts);
                }
                self.resealing.on_due(at.now, acts);
                self.backups.on_due(at.now, acts);
            }
            Input::Settled(errand, resolution) => match errand {
                Errand::NodeDown(node_id) => self.silence.on_settled(at, &node_id, resolution),
                Errand::Grace => self.ends.on_grace(at, resolution, acts),
                Errand::LocksExpired(locks) => self.ends.on_locks(at, &locks, resolution, acts),
                Errand::TokensExpired => self.ends.on_tokens(at, acts),
                Errand::SessionsExpired(ids) => self.sessions.on_settled(at, &ids, resolution, acts),
                Errand::SessionClosed => self.owners.on_closed(at, acts),
                Errand::Reseal => self.resealing.on_settled(at.now, resolution, acts),
            },
            Input::StoodStill(time) => {
                self.silence.heartbeats.stood_still(at.now, time);
                self.sessions.stood_still();
                // The grace entry must precede the lock renewals that are read next, or they would come too late.
                self.ends.grace_again();
                self.ends.look(at, acts);
            }
            Input::Reseal => self.resealing.start(acts),
            Input::Resealed { run, batch } => self.resealing.on_batch(at.now, run, batch, acts),
            Input::NotResealed { run } => self.resealing.on_failed(at.now, run),
            Input::BackedUp(report) => self.backups.on_report(at.now, at.wall, report, acts),
        }
    }

    /// Returns the next action.
    pub(super) fn poll_act(&mut self) -> Option<Act> {
        self.acts.pop_front()
    }

    /// Returns, for each task by name, the time at which it needs [`Input::Due`].
    pub(super) fn deadlines(&self) -> [(&'static str, Option<Instant>); 5] {
        [
            ("heartbeats", self.silence.next()),
            ("locks and tokens", self.ends.next()),
            ("sessions", self.sessions.next()),
            ("variables under a new key", self.resealing.next()),
            ("backups", self.backups.next()),
        ]
    }

    /// Returns whether any node, lock or session may expire if this server does not hear from it.
    pub(super) fn awaits_somebody(&self) -> bool {
        !self.silence.heartbeats.is_empty() || self.ends.awaits_holders() || self.sessions.next().is_some()
    }
}
