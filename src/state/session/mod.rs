//! Client sessions for exactly-once writes (Raft dissertation, 6.3; rules R2.22 to R2.29).
//!
//! A write in a session is applied at most once, and a retry gets the stored result. Only a log entry ends a session,
//! so it ends at the same index on every replica.
//!
//! **Invariants:** a session stores no result that its owner has acknowledged; the byte counts match the stored
//! results; every session is in the time index once, no later than its deadline; the counts by owner are exact.

pub(crate) mod results;
pub(super) mod rows;

use std::sync::Arc;

use imbl::{OrdMap, OrdSet};

use crate::base::id::Index;
use crate::state::restore::Restoring;
use crate::state::secret::conversion::Conversion;
use crate::state::secret::{is_key, is_key_digest, key_digest, was_key_stored};
use crate::state::session::results::StoredResult;
use crate::state::table::EntryPosition;
use crate::state::{Applied, ApplyResult, State, refused};
use crate::wire::class::{SESSION_EXPIRED, SESSION_FULL};
use crate::wire::entry::Command;
use crate::wire::entry::session::{SessionOpen, SessionStamp};

/// Maximum number of open client sessions.
pub const MAX_SESSIONS: usize = 16_384;
/// Maximum number of open sessions per owner: a token, a node or, where no token is needed, an address.
pub(crate) const MAX_SESSIONS_OF_ONE: usize = MAX_SESSIONS / 4;
/// Maximum number of sessions that a server opens for its own use. Opening another closes the oldest.
pub(crate) const MAX_SERVER_SESSIONS: usize = 8;
/// Maximum number of stored results per session.
pub const MAX_ANSWERS: usize = 4_096;
/// Maximum bytes of stored results per session.
pub const MAX_ANSWER_BYTES: usize = 1024 * 1024;
/// Maximum bytes of stored results in all sessions. Beyond it, each session is limited to [`MIN_ANSWER_BYTES`].
pub(crate) const MAX_ALL_ANSWER_BYTES: usize = 256 * 1024 * 1024;
/// Bytes of results that every session may store, regardless of the others.
pub(crate) const MIN_ANSWER_BYTES: usize = 16 * 1024;
/// Bytes charged for each stored result in addition to its own.
const ANSWER_OVERHEAD_BYTES: usize = 64;

/// A session.
#[derive(Clone, Debug, Default)]
pub struct Session {
    /// The index of the entry that opened it.
    pub id: u64,
    /// Parameters with which the session was opened.
    pub open: Arc<SessionOpen>,
    /// Date of the entry that opened the session, in nanoseconds since the Unix epoch.
    pub opened: i64,
    /// Log time of the last activity, in nanoseconds.
    pub active: i64,
    /// The client has received the reply to every write below this sequence number and will not retry them.
    pub acknowledged_below: u64,
    pub(super) answers: OrdMap<u64, Arc<[u8]>>,
    pub(super) answer_bytes: usize,
    /// The time under which the session is listed in the time index.
    indexed_at: i64,
}

/// Status of a sequence number in a session.
#[derive(Clone, Debug, PartialEq)]
pub enum SequenceStatus {
    /// The write has not been applied.
    Free,
    /// The write has been applied, with this result.
    Answered(Arc<StoredResult>),
    /// The write must not be applied, for the given reason.
    Refused(String),
}

/// The sessions.
#[derive(Clone, Debug, Default)]
pub(super) struct Sessions {
    by_id: OrdMap<u64, Arc<Session>>,
    /// Time at which to check each session for expiry: its deadline, or earlier if it has since been active.
    by_time: OrdSet<(i64, u64)>,
    of_clients: usize,
    /// Number of client sessions by owner.
    by_owner: OrdMap<String, usize>,
    answer_bytes: usize,
    index: Index,
}

impl Session {
    /// Builds a session from a snapshot row. `times` are those of its opening and of its last activity.
    pub(super) fn restored(
        id: u64,
        open: Arc<SessionOpen>,
        times: (i64, i64),
        acknowledged_below: u64,
        answers: OrdMap<u64, Arc<[u8]>>,
    ) -> Session {
        let answer_bytes = answers.values().map(|answer| size_of(answer)).sum();
        let (opened, active) = times;
        Session { id, open, opened, active, acknowledged_below, answers, answer_bytes, indexed_at: 0 }
    }

    /// Returns the log time at which the session expires, in nanoseconds.
    pub(crate) fn deadline(&self) -> i64 {
        self.active.saturating_add(self.open.ttl)
    }

    /// Returns whether `key` is the session's key, comparing in constant time.
    pub(crate) fn has_key(&self, key: &[u8]) -> bool {
        is_key(key, &self.open.key.0)
    }

    /// Returns whether the session's key was stored before the conversion to digests, and so may be in a backup.
    pub(crate) fn was_key_stored(&self) -> bool {
        was_key_stored(&self.open.key.0)
    }

    /// Returns the number of stored results and their size in bytes.
    pub(crate) fn kept(&self) -> (usize, usize) {
        (self.answers.len(), self.answer_bytes)
    }

    /// Returns the stored result of a write, or `None` if there is none.
    pub fn answer(&self, sequence: u64) -> Option<StoredResult> {
        self.answers.get(&sequence).and_then(|bytes| StoredResult::decode(bytes).ok())
    }

    /// Returns the status of a sequence number. `tag` is the tag of the write's command, if known.
    pub fn place(&self, sequence: u64, tag: Option<u64>) -> SequenceStatus {
        let id = self.id;
        if sequence == 0 {
            return SequenceStatus::Refused(format!("writes in session {id} have numbers from 1 on"));
        }
        if sequence < self.acknowledged_below {
            return SequenceStatus::Refused(format!(
                "write {sequence} of session {id} was acknowledged: its answer is gone"
            ));
        }
        match self.answer(sequence) {
            None => SequenceStatus::Free,
            Some(answered) if tag.is_some_and(|tag| tag != answered.tag) => {
                SequenceStatus::Refused(another_write(id, sequence))
            }
            Some(answered) => SequenceStatus::Answered(Arc::new(answered)),
        }
    }

    fn forget_below(&mut self, below: u64) {
        self.acknowledged_below = self.acknowledged_below.max(below);
        if self.answers.len() > 1 && self.answers.get_max().is_some_and(|(last, _)| *last < self.acknowledged_below) {
            // Removing the answers of a batch one by one would copy and rebalance the nodes.
            (self.answers, self.answer_bytes) = Default::default();
        }
        while let Some((first, bytes)) = self.answers.get_min().filter(|(first, _)| *first < self.acknowledged_below) {
            let (first, size) = (*first, size_of(bytes));
            self.answer_bytes = self.answer_bytes.saturating_sub(size);
            self.answers.remove(&first);
        }
    }
}

/// Returns the error text for a write whose sequence number another write has used.
pub(crate) fn another_write(session: u64, sequence: u64) -> String {
    format!("write {sequence} of session {session} was another one")
}

fn size_of(answer: &[u8]) -> usize {
    answer.len() + ANSWER_OVERHEAD_BYTES
}

impl Sessions {
    /// Decides whether a write may be applied. Counts as activity of the session in any case.
    pub(super) fn admit(&mut self, at: EntryPosition, stamp: &SessionStamp, tag: u64) -> SequenceStatus {
        let Some(session) = self.by_id.get_mut(&stamp.session) else {
            return SequenceStatus::Refused(SESSION_EXPIRED.to_owned());
        };
        let session = Arc::make_mut(session);
        let before = session.answer_bytes;
        session.active = session.active.max(at.time_unix_nanos);
        // A write cannot acknowledge its own result.
        session.forget_below(stamp.acknowledged_below.min(stamp.sequence));
        self.answer_bytes -= before - session.answer_bytes;
        match session.place(stamp.sequence, Some(tag)) {
            SequenceStatus::Free if session.answers.len() >= MAX_ANSWERS => {
                SequenceStatus::Refused(format!("session {} has {MAX_ANSWERS} {SESSION_FULL}", session.id))
            }
            SequenceStatus::Free if !has_capacity(session.answer_bytes, self.answer_bytes) => {
                let (id, bytes) = (session.id, session.answer_bytes);
                SequenceStatus::Refused(format!("session {id} has {SESSION_FULL} of {bytes} bytes"))
            }
            place => place,
        }
    }

    /// Stores the result of a write that was just applied.
    pub(super) fn store_result(
        &mut self,
        at: EntryPosition,
        stamp: &SessionStamp,
        command: &Command,
        result: &ApplyResult,
    ) {
        if stamp.forgets_refusal && result.is_refusal() {
            return;
        }
        // A command may end its own session.
        let Some(session) = self.by_id.get_mut(&stamp.session) else { return };
        let bytes: Arc<[u8]> = StoredResult::encode(at.index, command, result, &stamp.finish).into();
        let session = Arc::make_mut(session);
        session.answer_bytes += size_of(&bytes);
        self.answer_bytes += size_of(&bytes);
        session.answers.insert(stamp.sequence, bytes);
    }

    pub(super) fn open(&mut self, at: EntryPosition, open: &SessionOpen) -> Applied {
        if open.server_id.is_empty() {
            if self.of_clients >= MAX_SESSIONS {
                return refused(format!("there are {MAX_SESSIONS} sessions, more are not kept"));
            }
        } else {
            let own: Vec<u64> = self.of_server(&open.server_id).map(|session| session.id).collect();
            let too_many = (own.len() + 1).saturating_sub(MAX_SERVER_SESSIONS);
            own.into_iter().take(too_many).for_each(|id| self.remove(at.index, id));
        }
        let session = Session {
            id: at.index.0,
            open: Arc::new(open.clone()),
            opened: at.date_unix_nanos,
            active: at.time_unix_nanos,
            ..Session::default()
        };
        self.put(Arc::new(session));
        self.index = at.index;
        Applied::default()
    }

    fn of_server(&self, server_id: &str) -> impl Iterator<Item = &Arc<Session>> {
        self.by_id.values().filter(move |session| session.open.server_id == server_id)
    }

    fn put(&mut self, mut session: Arc<Session>) {
        let noted = session.deadline();
        Arc::make_mut(&mut session).indexed_at = noted;
        self.by_time.insert((noted, session.id));
        self.answer_bytes += session.answer_bytes;
        if session.open.server_id.is_empty() {
            self.of_clients += 1;
            *self.by_owner.entry(session.open.accessor_id.clone()).or_default() += 1;
        }
        self.by_id.insert(session.id, session);
    }

    fn remove(&mut self, index: Index, id: u64) {
        let Some(session) = self.by_id.remove(&id) else { return };
        self.answer_bytes -= session.answer_bytes;
        if session.open.server_id.is_empty() {
            self.of_clients -= 1;
            match self.by_owner.get_mut(&session.open.accessor_id) {
                Some(count) if *count > 1 => *count -= 1,
                _ => drop(self.by_owner.remove(&session.open.accessor_id)),
            }
        }
        self.index = index;
        self.by_time.remove(&(session.indexed_at, id));
    }

    pub(super) fn keep_alive(&mut self, at: EntryPosition, id: u64) -> Applied {
        let Some(session) = self.by_id.get_mut(&id) else { return refused(SESSION_EXPIRED) };
        let session = Arc::make_mut(session);
        session.active = session.active.max(at.time_unix_nanos);
        Applied::default()
    }

    pub(super) fn close(&mut self, at: EntryPosition, id: u64) -> Applied {
        if !self.by_id.contains_key(&id) {
            return refused(SESSION_EXPIRED);
        }
        self.remove(at.index, id);
        Applied::default()
    }

    /// Closes the sessions that have expired at the entry's time, and reschedules the others for their deadlines.
    pub(super) fn expire(&mut self, at: EntryPosition, ids: &[u64]) -> Applied {
        for id in ids {
            let Some(session) = self.by_id.get_mut(id) else { continue };
            let deadline = session.deadline();
            if deadline <= at.time_unix_nanos {
                self.remove(at.index, *id);
            } else if session.indexed_at != deadline {
                self.by_time.remove(&(session.indexed_at, *id));
                self.by_time.insert((deadline, *id));
                Arc::make_mut(session).indexed_at = deadline;
            }
        }
        Applied::default()
    }

    /// Adds the `current` sessions to those of a restored snapshot, so that connected clients can continue. Drops saved
    /// sessions whose IDs this log has yet to assign.
    pub(super) fn join(&mut self, current: &Sessions, most: Index) {
        let beyond: Vec<u64> = self.by_id.keys().copied().filter(|id| *id >= most.0).collect();
        beyond.into_iter().for_each(|id| self.remove(most, id));
        for session in current.by_id.values() {
            self.remove(most, session.id);
            self.put(Arc::clone(session));
        }
    }

    /// Drops these sessions of a snapshot that is older than the current state, which has those that are still open.
    /// Otherwise restarts their TTLs, because their last activity is in the log time of another cluster.
    pub(super) fn reconcile(&mut self, restore: Restoring) {
        for session in std::mem::take(self).by_id.values().filter(|_| restore.is_ahead) {
            self.put(Arc::new(Session { active: restore.at.time_unix_nanos, ..Session::clone(session) }));
        }
    }

    /// Replaces the sessions' keys, and the lock IDs in their results, with digests.
    pub(super) fn convert_secrets(&mut self, conversion: &mut Conversion) {
        let index = self.index;
        for session in std::mem::take(self).by_id.values() {
            let mut open = SessionOpen::clone(&session.open);
            if !is_key_digest(&open.key.0) {
                open.key.0 = key_digest(&open.key.0, true);
            }
            let answers = session.answers.iter().map(|(sequence, bytes)| {
                (*sequence, StoredResult::converted(bytes, conversion).map_or_else(|| Arc::clone(bytes), Arc::from))
            });
            let (times, answers) = ((session.opened, session.active), answers.collect());
            self.put(Arc::new(Session::restored(session.id, open.into(), times, session.acknowledged_below, answers)));
        }
        self.index = index;
    }

    pub(super) fn set_index(&mut self, index: Index) {
        self.index = index;
    }

    /// Inserts a session read from a snapshot. Returns `false` if it is out of order.
    pub(super) fn restore(&mut self, session: Session) -> bool {
        let is_next = self.by_id.get_max().is_none_or(|(last, _)| *last < session.id);
        self.put(Arc::new(session));
        is_next
    }
}

/// Returns whether a session that stores `own` of `all` bytes may store another result.
fn has_capacity(own: usize, all: usize) -> bool {
    own < MAX_ANSWER_BYTES && (all < MAX_ALL_ANSWER_BYTES || own < MIN_ANSWER_BYTES)
}

impl State {
    /// Returns the session with this ID.
    pub fn session(&self, id: u64) -> Option<&Arc<Session>> {
        self.sessions.by_id.get(&id)
    }

    /// Returns the sessions in the order in which they were opened.
    pub fn sessions(&self) -> impl ExactSizeIterator<Item = &Arc<Session>> {
        self.sessions.by_id.values()
    }

    /// Returns the number of sessions.
    pub(crate) fn session_count(&self) -> usize {
        self.sessions.by_id.len()
    }

    /// Returns the number of open sessions of a token, node or address.
    pub(crate) fn sessions_of(&self, owner: &str) -> usize {
        self.sessions.by_owner.get(owner).copied().unwrap_or(0)
    }

    /// Returns the distinct owners of client sessions, sorted. Omits unknown owners.
    pub(crate) fn session_owners(&self) -> impl Iterator<Item = &str> {
        self.sessions.by_owner.keys().map(String::as_str).filter(|owner| !owner.is_empty())
    }

    /// Returns the size of all stored results in bytes.
    pub(crate) fn session_answer_bytes(&self) -> usize {
        self.sessions.answer_bytes
    }

    /// Returns the index at which a session was last opened or closed, or 0 if there never was one.
    pub(crate) fn sessions_index(&self) -> Index {
        self.sessions.index
    }

    /// Returns the time of the next expiry check, in nanoseconds since the Unix epoch.
    pub(crate) fn next_session_look(&self) -> Option<i64> {
        self.sessions.by_time.get_min().map(|(time, _)| *time)
    }

    /// Returns up to `most` sessions that are due for an expiry check at `unix_nanos`, earliest first. Some may have
    /// been active since.
    pub(crate) fn sessions_to_look_at(&self, unix_nanos: i64, most: usize) -> Vec<Arc<Session>> {
        let due = self.sessions.by_time.iter().take_while(|(time, _)| *time <= unix_nanos);
        due.take(most).filter_map(|(_, id)| self.sessions.by_id.get(id).cloned()).collect()
    }
}
