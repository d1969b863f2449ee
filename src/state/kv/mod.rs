//! Consul's keys, and the sessions that hold them. These sessions are unrelated to those for exactly-once writes.
//!
//! Values are encrypted before they reach the state. Locks are advisory: only `lock` and `unlock` heed the holder.
//!
//! **Invariants:** a key's holder is a session that exists, and the index of held keys has exactly those pairs; every
//! session is in the index of deadlines; the usage and the counts per keyring key match the rows.

pub(super) mod batches;
pub(super) mod checks;
mod replay;
mod restore;
pub(super) mod rows;
mod serf_health;
mod sessions;
pub(crate) mod ties;
pub(super) mod tombstones;
pub(crate) mod txn;
mod writes;

use std::sync::{Arc, LazyLock};

use imbl::{OrdMap, OrdSet};

use crate::base::id::Index;
use crate::state::table::Table;
use crate::state::var::locks::Locks;
use crate::state::var::table::KeyUseCounts;
use crate::state::var::usage::VarUsage;
use crate::state::watch::KV_NAMESPACE;
use crate::state::{Applied, State};
use crate::wire::body::kv::KvEntry;
use crate::wire::entry::kv::KvSessionSpec;
use crate::wire::entry::var::EncryptedItems;
use crate::wire::msgpack::Bytes;
use crate::wire_structs;

pub(crate) use self::checks::missing_check;
pub(crate) use self::sessions::session_not_found;
pub(crate) use self::ties::NEVER;

wire_structs! {
    /// A key. This is also its form in snapshots.
    pub struct KvRow {
        /// The key's name.
        key: Arc<str> = "k",
        /// The encrypted value; `None` for an empty one.
        encrypted: Option<EncryptedItems> = "v",
        /// The client's flags.
        flags: u64 = "f",
        /// Number of times that the key got a new holder.
        lock_index: u64 = "l",
        /// ID of the session that holds the key.
        session: Option<Arc<str>> = "s",
        /// Index of the entry that created the key.
        create_index: u64 = "c",
        /// Index of the last change.
        modify_index: u64 = "m",
    }

    /// A session. This is also its form in snapshots.
    pub struct KvSession {
        /// The parameters with which the session was created.
        spec: KvSessionSpec = "s",
        /// Index of the entry that created the session.
        create_index: u64 = "c",
        /// Log time from which the leader may end the session, in nanoseconds.
        deadline: i64 = "d",
        /// Whether a new leader has extended the deadline since the last renewal.
        graced: bool = "g",
        /// The history in which the session was created: see `Kv::history`.
        history: Arc<str> = "h",
    }
}

impl KvRow {
    /// Returns the key as clients see it, with this value.
    pub(crate) fn entry(&self, value: Vec<u8>) -> KvEntry {
        KvEntry {
            key: Arc::clone(&self.key),
            value: Bytes(value),
            flags: self.flags,
            lock_index: self.lock_index,
            session: self.session.clone(),
            create_index: self.create_index,
            modify_index: self.modify_index,
        }
    }

    /// Returns the key's share of the quota.
    pub(crate) fn usage(&self) -> VarUsage {
        VarUsage::of_stored(&self.key, self.encrypted.as_ref())
    }
}

/// The effect of an operation on one key.
#[derive(Clone, Debug)]
pub(super) struct KvChange {
    pub(super) index: Index,
    pub(super) old: Option<Arc<KvRow>>,
    pub(super) new: Option<Arc<KvRow>>,
}

/// The keys, the sessions and the lock delays.
#[derive(Clone, Debug, Default)]
pub(super) struct Kv {
    /// The weight of all sessions.
    pub(super) session_weight: usize,
    keys: Table<KvRow>,
    /// Index of the last deletion of any key.
    deleted: Index,
    tombstones: tombstones::Tombstones,
    usage: VarUsage,
    pub(super) key_uses: KeyUseCounts,
    /// The key that was re-encrypted last. The search for more starts there, so that a rotation visits each key once.
    /// No command depends on it, and snapshots omit it.
    reencrypted_to: Arc<str>,
    sessions: Table<KvSession>,
    deadlines: Locks,
    ties: ties::Ties,
    bindings: checks::Bindings,
    /// The held keys, by session. Sessions that hold none are absent.
    held: OrdMap<Arc<str>, OrdSet<Arc<str>>>,
    held_count: usize,
    /// Number of sessions by owner.
    by_owner: OrdMap<Arc<str>, usize>,
    /// The log time until which nobody can acquire a key, whether or not it exists.
    delays: Locks,
    /// ID of the first session since the last restore, or empty. No other cluster's log shares it.
    history: Arc<str>,
    /// For each history, the index of the newest session that this cluster has had. A restore tells by it whether a
    /// saved session has ended here or is unknown.
    known: OrdMap<Arc<str>, u64>,
    /// The changes of the write that is being applied, if they are wanted. `None` between entries.
    changes: Option<Vec<KvChange>>,
}

impl Kv {
    /// Returns the keys under a prefix, starting at `from` if that is later.
    fn under<'a>(&'a self, prefix: &'a str, from: &str) -> impl Iterator<Item = &'a Arc<KvRow>> + use<'a> {
        self.keys.rows_from(prefix.max(from)).take_while(move |row| row.key.starts_with(prefix))
    }

    /// Adds or replaces a key, and updates all that derives from the rows. Returns the new row.
    fn store(&mut self, index: Index, old: Option<&KvRow>, mut row: KvRow) -> Arc<KvRow> {
        if let Some(old) = old {
            self.usage -= old.usage();
        }
        self.usage += row.usage();
        row.encrypted = self.key_uses.replace(old.and_then(|old| old.encrypted.as_ref()), row.encrypted.as_ref());
        self.change_holder(&row.key, old.and_then(|old| old.session.as_ref()), row.session.as_ref());
        let row = Arc::new(row);
        self.keys.put(index, Arc::clone(&row.key), Arc::clone(&row));
        row
    }

    /// Removes a key. Returns its row, if it existed.
    fn remove(&mut self, index: Index, key: &str) -> Option<Arc<KvRow>> {
        let old = Arc::clone(self.keys.row(key)?);
        self.remove_row(index, &old);
        self.tombstones.add(&old.key, index);
        Some(old)
    }

    /// Removes a key that exists, and leaves no tombstone.
    fn remove_row(&mut self, index: Index, old: &KvRow) {
        self.keys.remove_row(index, &old.key, old);
        self.usage -= old.usage();
        self.key_uses.replace(old.encrypted.as_ref(), None);
        self.change_holder(&old.key, old.session.as_ref(), None);
        self.deleted = index;
    }

    fn change_holder(&mut self, key: &Arc<str>, old: Option<&Arc<str>>, new: Option<&Arc<str>>) {
        if old == new {
            return;
        }
        if let Some(old) = old
            && let Some(keys) = self.held.get_mut(old)
        {
            keys.remove(key);
            self.held_count -= 1;
            if keys.is_empty() {
                self.held.remove(old);
            }
        }
        if let Some(new) = new {
            self.held.entry(Arc::clone(new)).or_default().insert(Arc::clone(key));
            self.held_count += 1;
        }
    }

    /// Returns the keys that a session holds, in order.
    fn held_by<'a>(&'a self, id: &str) -> impl Iterator<Item = &'a Arc<str>> + use<'a> {
        self.held.get(id).into_iter().flatten()
    }

    fn held_count_of(&self, id: &str) -> usize {
        self.held.get(id).map_or(0, OrdSet::len)
    }
}

/// Records a change to a key for parked queries.
fn record_change(key: &Arc<str>, applied: &mut Applied) {
    static NAMESPACE: LazyLock<Arc<str>> = LazyLock::new(|| KV_NAMESPACE.into());
    applied.touched.vars.push((Arc::clone(&NAMESPACE), Arc::clone(key)));
}

impl State {
    /// Returns a key.
    pub(crate) fn kv(&self, key: &str) -> Option<&Arc<KvRow>> {
        self.kv.keys.row(key)
    }

    /// Returns the keys under a prefix in byte order, starting at `from` if that is later.
    pub(crate) fn kv_under<'a>(
        &'a self,
        prefix: &'a str,
        from: &str,
    ) -> impl Iterator<Item = &'a Arc<KvRow>> + use<'a> {
        self.kv.under(prefix, from)
    }

    /// Returns the keys whose values are encrypted under one of these keyring keys, from where re-encryption stopped.
    pub(crate) fn kv_under_keys<'a>(&'a self, key_ids: &'a [&str]) -> impl Iterator<Item = &'a Arc<KvRow>> {
        let rows = self.kv.keys.rows_from(&self.kv.reencrypted_to).chain(self.kv.keys.rows());
        let is_under =
            |row: &&Arc<KvRow>| row.encrypted.as_ref().is_some_and(|encrypted| key_ids.contains(&&*encrypted.key_id));
        // The count ends the search before it meets a key for the second time.
        rows.filter(is_under).take(self.kv.key_uses.total_under(key_ids))
    }

    /// Returns the index of the last change to any key, or 0 if there was none.
    pub(crate) fn kv_index(&self) -> Index {
        self.kv.keys.index()
    }

    /// Returns the index of the last deletion of any key, or 0 if there was none.
    pub(crate) fn kv_deleted_index(&self) -> Index {
        self.kv.deleted
    }

    /// Returns the number and the stored size of all keys.
    pub(crate) fn kv_usage(&self) -> VarUsage {
        self.kv.usage
    }

    /// Returns the number of keys that a session holds, or that all do for `None`.
    pub(crate) fn kv_held_count(&self, session: Option<&str>) -> usize {
        session.map_or(self.kv.held_count, |id| self.kv.held_count_of(id))
    }

    /// Returns the keys that a session holds, in order.
    pub(crate) fn kv_held_by<'a>(&'a self, id: &str) -> impl Iterator<Item = &'a Arc<str>> + use<'a> {
        self.kv.held_by(id)
    }

    /// Returns the Consul session with this ID.
    pub(crate) fn kv_session(&self, id: &str) -> Option<&Arc<KvSession>> {
        self.kv.sessions.row(id)
    }

    /// Returns the Consul sessions, ordered by ID.
    pub(crate) fn kv_sessions(&self) -> impl ExactSizeIterator<Item = &Arc<KvSession>> {
        self.kv.sessions.rows()
    }

    /// Returns the number of Consul sessions.
    pub(crate) fn kv_session_count(&self) -> usize {
        self.kv.sessions.len()
    }

    /// Returns the index at which a Consul session last began or ended, or 0 if there never was one.
    pub(crate) fn kv_sessions_index(&self) -> Index {
        self.kv.sessions.index()
    }

    /// Returns the earliest log time at which a Consul session, its grace or a lock delay ends, in nanoseconds.
    pub(crate) fn next_kv_due(&self) -> Option<i64> {
        let Kv { deadlines, delays, bindings, .. } = &self.kv;
        [deadlines, delays, &bindings.graces].into_iter().filter_map(Locks::next_due).filter(|due| *due != NEVER).min()
    }

    /// Returns the IDs of up to `most` Consul sessions that are due at `unix_nanos`, by their deadline or their grace.
    pub(crate) fn kv_sessions_due(&self, unix_nanos: i64, most: usize) -> Vec<Arc<str>> {
        let Kv { deadlines, bindings, .. } = &self.kv;
        let is_only_graced = |id: &&Arc<str>| deadlines.due_of(id).is_some_and(|due| due > unix_nanos);
        let graced = bindings.graces.due(unix_nanos).filter(is_only_graced);
        deadlines.due(unix_nanos).chain(graced).take(most).cloned().collect()
    }
}

#[cfg(test)]
impl State {
    /// Panics unless all data that derives from the keys and sessions matches them.
    pub(crate) fn check_kv_invariants(&self) {
        let kv = &self.kv;
        let mut rebuilt = Kv::default();
        kv.sessions.rows().for_each(|session| rebuilt.add_session(Index(1), KvSession::clone(session)));
        for row in kv.keys.rows() {
            assert!(row.create_index <= row.modify_index && row.modify_index <= kv.keys.index().0);
            assert!(row.session.as_ref().is_none_or(|id| kv.sessions.row(id).is_some()), "{row:?}");
            rebuilt.store(Index(1), None, KvRow::clone(row));
        }
        assert_eq!((&kv.held, kv.held_count, &kv.by_owner), (&rebuilt.held, rebuilt.held_count, &rebuilt.by_owner));
        assert_eq!((kv.usage, &kv.key_uses), (rebuilt.usage, &rebuilt.key_uses));
        assert!(kv.deadlines.all().eq(rebuilt.deadlines.all()));
    }
}
