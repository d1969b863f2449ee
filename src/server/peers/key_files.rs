//! Keeps this server's key files, and the keys loaded from them, in step with the replicated state.
//!
//! The decisions depend on the state alone, so they are the same after an entry, a snapshot, a replay and a restore.
//!
//! **Invariants:** a key is set aside only on evidence of its removal, never because the state does not list it; and a
//! key that encrypts a row is never set aside, and is put back if it was.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use crate::api::var::encryption::VariableCipher;
use crate::base::backoff::Backoff;
use crate::base::health::Condition;
use crate::base::id::Index;
use crate::base::time::Instant;
use crate::state::State;
use crate::state::retired_keys::MAX_RETIRED_KEYS;

/// First delay before a correction is repeated. It doubles each time.
const RETRY_MIN: Duration = Duration::from_secs(1);
/// Longest delay before a correction is repeated.
const RETRY_MAX: Duration = Duration::from_secs(60);
/// Maximum number of keys that one correction sets aside, which keeps it within the file worker's queue.
const SET_ASIDE_MAX: usize = 64;

/// The difference between the loaded keys and those that the state calls for. The keys are loaded again after it has
/// been corrected, which shows whether that worked.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::server) struct Correction {
    /// Keys that were removed and are still loaded.
    pub(in crate::server) set_aside: Vec<String>,
    /// Keys that encrypt rows and are not loaded.
    pub(in crate::server) put_back: Vec<String>,
    /// The newest key, if another one is used for encryption.
    newest: Option<String>,
}

/// The comparison of the key files with the state.
#[derive(Default)]
pub(in crate::server) struct KeyFiles {
    /// Indexes of the keyring and of the retired keys at the last comparison.
    indexes: (Index, Index),
    /// IDs in the keyring at the last comparison.
    listed: Vec<String>,
    /// The keys that were loaded at the last comparison, and those of them that had been removed.
    loaded: Option<Arc<VariableCipher>>,
    removed: Vec<String>,
    /// Keys that have left the keyring without a record in the state, because a member was too old for one.
    unrecorded: BTreeSet<String>,
    /// Whether this leader has proposed the record for `unrecorded`.
    is_recording: bool,
    correction: Correction,
    retry_at: Option<Instant>,
    backoff: Backoff,
}

impl KeyFiles {
    /// Starts from the state with which the process starts.
    pub(in crate::server) fn new(state: &State) -> KeyFiles {
        let mut files = KeyFiles::default();
        files.note_keyring(state);
        files
    }

    /// Returns the time at which to repeat a correction.
    pub(super) fn next(&self) -> Option<Instant> {
        self.retry_at
    }

    /// Returns whether this key is known to have been removed.
    pub(in crate::server) fn is_removed(&self, state: &State, key_id: &str) -> bool {
        // Only `RootKeyDelete` takes a key off the list: a restore keeps the current keys.
        let was_listed = || self.unrecorded.contains(key_id) || self.listed.iter().any(|known| known == key_id);
        !state.is_key_listed(key_id) && (state.is_key_removed(key_id) || was_listed())
    }

    /// Notes the keys that have left the keyring. Returns whether the keyring or the retired keys have changed.
    fn note_keyring(&mut self, state: &State) -> bool {
        let indexes = (state.signing_keys_index(), state.retired_keys_index());
        if std::mem::replace(&mut self.indexes, indexes) == indexes {
            return false;
        }
        let listed = state.signing_keys().iter().map(|key| key.key_id.clone()).collect();
        self.unrecorded.extend(std::mem::replace(&mut self.listed, listed));
        self.unrecorded.retain(|key_id| !state.is_key_listed(key_id) && !state.is_key_removed(key_id));
        while self.unrecorded.len() > MAX_RETIRED_KEYS {
            self.unrecorded.pop_first();
        }
        self.is_recording = false;
        true
    }

    /// Compares the `loaded` keys with the state. Returns the correction to make now, if any.
    pub(in crate::server) fn compare(
        &mut self,
        now: Instant,
        state: &State,
        loaded: Option<&Arc<VariableCipher>>,
    ) -> Option<Correction> {
        if self.note_keyring(state) || loaded.map(Arc::as_ptr) != self.loaded.as_ref().map(Arc::as_ptr) {
            let ids = loaded.into_iter().flat_map(|loaded| loaded.ids());
            self.removed = ids.filter(|key_id| self.is_removed(state, key_id)).map(str::to_owned).collect();
            self.loaded = loaded.cloned();
        }
        let correction = loaded.map(|loaded| self.difference(state, loaded)).unwrap_or_default();
        if correction != self.correction {
            self.retry_at = (correction != Correction::default()).then_some(now);
            (self.correction, self.backoff) = (correction, Backoff::default());
        }
        self.retry_at.filter(|at| *at <= now)?;
        self.retry_at = Some(now + self.backoff.next_nominal(RETRY_MIN..=RETRY_MAX));
        Some(self.correction.clone())
    }

    fn difference(&self, state: &State, loaded: &VariableCipher) -> Correction {
        let unused = self.removed.iter().filter(|key_id| !state.is_key_used(key_id));
        let lacking = state.key_uses().map(|(key_id, _)| key_id).filter(|key_id| !loaded.has(key_id));
        Correction {
            set_aside: unused.take(SET_ASIDE_MAX).cloned().collect(),
            put_back: lacking.map(str::to_owned).collect(),
            newest: self.listed.last().filter(|newest| newest.as_str() != &**loaded.active_id()).cloned(),
        }
    }

    /// Returns the removed keys that a leader should record now, for the servers that did not see them go.
    pub(in crate::server) fn take_unrecorded(&mut self, leads: bool) -> Option<Vec<String>> {
        self.is_recording &= leads;
        let is_due = leads && !self.is_recording && !self.unrecorded.is_empty();
        self.is_recording |= is_due;
        is_due.then(|| self.unrecorded.iter().cloned().collect())
    }

    /// Reports removed keys that are still loaded.
    pub(in crate::server) fn condition(&self) -> Option<Condition> {
        (!self.correction.set_aside.is_empty()).then(|| {
            let remedy = "see the log for the error, and check the permissions of the key ring and its disk";
            Condition::degraded("removed_key_present", "the file of a removed key cannot be set aside", remedy)
        })
    }
}
