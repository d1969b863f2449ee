//! Creates, renews and ends Consul sessions, and keeps the lock delays that their ends start.
//!
//! A session exists, and can be renewed, until an entry ends it. Its deadline only says from when the leader may.

use std::sync::Arc;

use crate::base::id::Index;
use crate::state::table::EntryPosition;
use crate::state::watch::WatchKey;
use crate::state::weight::Weight;
use crate::state::{Applied, refused};
use crate::wire::entry::kv::KvSessionSpec;

use super::{Kv, KvRow, KvSession, record_change};

/// Maximum number of sessions.
const MAX_SESSIONS: usize = 65_536;
/// Maximum number of sessions per owner: a token or, without ACLs, an address.
const MAX_SESSIONS_OF_ONE: usize = MAX_SESSIONS / 4;
/// Longest lock delay that takes effect, in nanoseconds.
const MAX_LOCK_DELAY: i64 = 60_000_000_000;
/// Maximum number of past lock delays that one entry removes.
const DELAYS_AN_ENTRY: usize = 4_096;

/// Returns the error for the renewal of a session that has ended.
pub(crate) fn session_not_found(id: &str) -> String {
    format!("RPC Error:: 404,Session id '{id}' not found")
}

/// Records that a session has begun or ended, for the queries that show it.
fn record_session_change(spec: &KvSessionSpec, applied: &mut Applied) {
    if !applied.touched.keys.contains(&WatchKey::kv_sessions()) {
        applied.touched.keys.push(WatchKey::kv_sessions());
    }
    applied.touched.names.extend([WatchKey::kv_session(&spec.id), WatchKey::kv_sessions_of(&spec.node)]);
}

impl Kv {
    /// Applies `KvSessionCreate`. A known ID changes nothing.
    pub(in crate::state) fn create_session(&mut self, at: EntryPosition, spec: &KvSessionSpec) -> Applied {
        if self.sessions.row(&spec.id).is_some() {
            return Applied::default();
        }
        if self.by_owner.get(&spec.owner).is_some_and(|count| *count >= MAX_SESSIONS_OF_ONE) {
            let owner = &spec.owner;
            return refused(format!("RPC Error:: 429,{owner} has {MAX_SESSIONS_OF_ONE} sessions, which is the limit"));
        }
        if self.sessions.len() >= MAX_SESSIONS {
            return refused(format!("RPC Error:: 429,there are {MAX_SESSIONS} sessions, which is the limit"));
        }
        if self.history.is_empty() {
            self.history = Arc::clone(&spec.id);
        }
        self.known.insert(Arc::clone(&self.history), at.index.0);
        let session = KvSession {
            spec: spec.clone(),
            create_index: at.index.0,
            deadline: at.time_unix_nanos.saturating_add(spec.lifetime),
            graced: false,
            history: Arc::clone(&self.history),
        };
        self.add_session(at.index, session);
        let mut applied = Applied::default();
        record_session_change(spec, &mut applied);
        applied
    }

    /// Returns the error for a new session without a TTL, if half of a limit is used. Forgotten ones never end, and must
    /// not keep Patroni or Vault from getting theirs.
    pub(super) fn refusal_without_ttl(&self, owner: &str) -> Option<String> {
        let (own, all) = (self.by_owner.get(owner).copied().unwrap_or(0), self.sessions.len());
        (own >= MAX_SESSIONS_OF_ONE / 2 || all >= MAX_SESSIONS / 2).then(|| {
            format!(
                "RPC Error:: 429,{owner} has {own} of {all} sessions, so another needs a TTL: see holdfast kv sessions"
            )
        })
    }

    /// Adds a session that does not exist yet.
    pub(super) fn add_session(&mut self, index: Index, session: KvSession) {
        let id = Arc::clone(&session.spec.id);
        *self.by_owner.entry(Arc::clone(&session.spec.owner)).or_default() += 1;
        self.deadlines.put(Arc::clone(&id), session.deadline);
        self.session_weight += session.spec.weight();
        self.sessions.put(index, id, Arc::new(session));
    }

    /// Applies `KvSessionRenew`. No index changes, and a grace period is never cut short. A session that is tied to a
    /// node depends on that alone.
    pub(in crate::state) fn renew_session(&mut self, at: EntryPosition, id: &str) -> Applied {
        let Some(session) = self.sessions.row(id) else { return refused(session_not_found(id)) };
        if self.ties.node_of(id).is_some() {
            return Applied::default();
        }
        let deadline = at.time_unix_nanos.saturating_add(session.spec.lifetime).max(session.deadline);
        self.set_deadline(id, deadline, false);
        Applied::default()
    }

    pub(super) fn set_deadline(&mut self, id: &str, deadline: i64, graced: bool) {
        if let Some(session) = self.sessions.row_mut(id).map(Arc::make_mut) {
            (session.deadline, session.graced) = (deadline, graced);
            self.deadlines.put(Arc::clone(&session.spec.id), deadline);
        }
    }

    /// Gives every session at least `grace` nanoseconds to find the new leader, once between renewals like a lock.
    pub(in crate::state) fn grace(&mut self, at: EntryPosition, grace: i64) {
        let least = at.time_unix_nanos.saturating_add(grace);
        for id in self.deadlines.due(least.saturating_sub(1)).cloned().collect::<Vec<_>>() {
            if self.sessions.row(&id).is_some_and(|session| !session.graced) {
                self.set_deadline(&id, least, true);
            }
        }
    }

    /// Applies `KvSessionDestroy`.
    pub(in crate::state) fn destroy_session(&mut self, at: EntryPosition, id: &str) -> Applied {
        let mut applied = Applied::default();
        self.end_session(at, id, &mut applied);
        applied
    }

    /// Applies `KvSessionsExpire`: ends those of the sessions that are due, and removes past lock delays.
    pub(in crate::state) fn expire(&mut self, at: EntryPosition, ids: &[Arc<str>]) -> Applied {
        let mut applied = Applied::default();
        for id in ids {
            let ends = [self.sessions.row(id).map(|session| session.deadline), self.bindings.graces.due_of(id)];
            if ends.into_iter().flatten().any(|end| end <= at.time_unix_nanos) {
                self.end_session(at, id, &mut applied);
            }
        }
        for key in self.delays.due(at.time_unix_nanos).take(DELAYS_AN_ENTRY).cloned().collect::<Vec<_>>() {
            self.delays.remove(&key);
        }
        applied
    }

    pub(super) fn end_session(&mut self, at: EntryPosition, id: &str, applied: &mut Applied) {
        let Some(session) = self.remove_session(at.index, id) else { return };
        let delay = session.spec.lock_delay.min(MAX_LOCK_DELAY);
        for key in self.free_keys(at.index, &session.spec) {
            record_change(&key, applied);
            if delay > 0 {
                self.delays.put(key, at.time_unix_nanos.saturating_add(delay));
            }
        }
        record_session_change(&session.spec, applied);
    }

    /// Removes a session. The caller must free its keys.
    pub(super) fn remove_session(&mut self, index: Index, id: &str) -> Option<Arc<KvSession>> {
        let session = self.sessions.remove(index, id)?;
        self.session_weight -= session.spec.weight();
        self.deadlines.remove(id);
        self.ties.remove(index, id);
        self.bindings.remove(index, id);
        match self.by_owner.get_mut(&session.spec.owner) {
            Some(count) if *count > 1 => *count -= 1,
            _ => drop(self.by_owner.remove(&session.spec.owner)),
        }
        Some(session)
    }

    /// Releases or deletes the keys that a session holds, as its behavior says. Returns their names.
    pub(super) fn free_keys(&mut self, index: Index, spec: &KvSessionSpec) -> Vec<Arc<str>> {
        let keys: Vec<Arc<str>> = self.held_by(&spec.id).cloned().collect();
        for key in &keys {
            if spec.deletes {
                self.remove(index, key);
            } else if let Some(old) = self.keys.row(key).cloned() {
                self.store(index, Some(&old), KvRow { session: None, modify_index: index.0, ..KvRow::clone(&old) });
            }
        }
        keys
    }
}
