//! The table of blocking queries that wait for a change. Identical queries form a group and run once (R1.85 to R1.98).
//!
//! **Invariant:** a group is either idle, and has seen every change to its keys since its last run, or running, and a
//! change marks it to run again. A prefix length is in the table of lengths exactly while some group watches a prefix
//! of that length.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use smallvec::SmallVec;

use crate::api::auth::node::is_of_nodes;
use crate::api::outcome::Shown;
use crate::api::{Caller, Method};
use crate::base::id::CallId;
use crate::base::slab::{Key, Slab};
use crate::state::fnv;
use crate::state::watch::{KV_NAMESPACE, Touched, WatchKey};
use crate::wire::body::query::{CALLER, HOLD_LEFT, without_zeros_and};

/// A request in the form in which its handler can be run repeatedly.
#[derive(Clone, Debug)]
pub(crate) struct Query {
    /// The method to run.
    pub method: &'static Method,
    /// The request's body.
    pub body: Arc<[u8]>,
    /// Offset of the body in its stream.
    pub base: u64,
    /// Identity of the caller.
    pub caller: Arc<Caller>,
}

impl Query {
    /// Returns an equivalent query with a smaller body, since very many may be stored.
    ///
    /// Each call keeps its own caller and deadline. The times in the body differ once a forwarder has held or moved it.
    fn compact(self) -> Query {
        match without_zeros_and(&self.body, [CALLER, HOLD_LEFT, "MaxQueryTime"]) {
            Some(body) if body.len() < self.body.len() => Query { body: body.into(), ..self },
            _ => self,
        }
    }

    /// Whether the two must get the same answer.
    fn same(&self, other: &Query) -> bool {
        std::ptr::eq(self.method, other.method)
            && self.body == other.body
            // The connection's proven node matters only for the methods that nodes call.
            && (self.caller.proven_node == other.caller.proven_node || !is_of_nodes(self.method.name))
            && self.caller.tls_names == other.caller.tls_names
    }

    fn hash(&self) -> u64 {
        let hash = fnv::extend(fnv::extend(fnv::OFFSET_BASIS, self.method.name.as_bytes()), &self.body);
        // Only the first group with a hash can be joined.
        let names = self.caller.tls_names.as_deref().unwrap_or_default();
        names.iter().fold(hash, |hash, name| fnv::extend(hash, name.as_bytes()))
    }
}

/// A list that usually has one element, which it stores without allocating.
type SmallList<T> = SmallVec<T, 1>;

struct Group {
    query: Query,
    hash: u64,
    keys: SmallList<WatchKey>,
    waiters: SmallList<CallId>,
    /// Boxed, because few of the very many groups have one.
    shown: Option<Box<Shown>>,
    running: bool,
    /// Whether a watched key changed while the group was running.
    touched: bool,
    /// Whether a watched key changed and the group is queued to run.
    woken: bool,
}

/// The table of parked queries, in groups of identical ones.
#[derive(Default)]
pub(crate) struct Parked {
    groups: Slab<Group>,
    by_query: BTreeMap<u64, Key>,
    by_watch: BTreeSet<(WatchKey, Key)>,
    /// Number of watched prefixes of each length, so that a write looks up only those lengths.
    lengths: BTreeMap<usize, usize>,
    waiters: usize,
    recent: RecentChanges,
}

/// Wildcard for all namespaces in the watch key of a prefix.
const EVERY_NAMESPACE: &str = "*";

/// Number of recent changes that are remembered for queries that were running on another thread at the time.
const RECENT_TOUCHES: usize = 4096;

#[derive(Default)]
struct RecentChanges {
    last: BTreeMap<WatchKey, u64>,
    /// Recently changed variables, in log order. Each also counts as a change to every prefix of its path.
    vars: VecDeque<(u64, WatchKey, Arc<str>, Arc<str>)>,
    /// Index up to which changes may have been forgotten.
    floor: u64,
    index: u64,
}

/// The position of a parked call in its group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct GroupPosition {
    /// The group.
    pub group: Key,
    /// Index among the group's waiters.
    pub at: u32,
}

impl Parked {
    /// Parks a call until one of `keys` changes.
    ///
    /// Returns `None` if one of them changed after index `since`. The query's run may have missed that change, so it
    /// must run again.
    pub(crate) fn park(&mut self, call: CallId, query: Query, keys: &[WatchKey], since: u64) -> Option<GroupPosition> {
        if self.recent.touched_after(keys, since) {
            return None;
        }
        let query = query.compact();
        let hash = query.hash();
        let group = match self.by_query.get(&hash).copied().filter(|key| self.is_same(*key, &query)) {
            Some(key) => key,
            None => {
                let group = Group {
                    query,
                    hash,
                    keys: SmallList::from(keys),
                    waiters: SmallList::new(),
                    shown: None,
                    running: false,
                    touched: false,
                    woken: false,
                };
                let key = self.groups.insert(group);
                self.by_query.entry(hash).or_insert(key);
                self.watch(key, keys);
                key
            }
        };
        let waiters = &mut self.groups.get_mut(group)?.waiters;
        waiters.push(call);
        self.waiters += 1;
        let at = waiters.len() as u32 - 1;
        Some(GroupPosition { group, at })
    }

    /// Returns whether an identical query is parked and idle, in which case a run would find nothing newer.
    pub(crate) fn has_idle(&self, query: &Query) -> bool {
        let query = &query.clone().compact();
        let twin = self.by_query.get(&query.hash()).and_then(|key| self.groups.get(*key));
        twin.is_some_and(|group| !group.running && !group.woken && group.query.same(query))
    }

    fn is_same(&self, key: Key, query: &Query) -> bool {
        self.groups.get(key).is_some_and(|group| group.query.same(query))
    }

    /// Removes a waiter and returns the one that moved into its position, if any. An idle group is removed with its
    /// last waiter.
    pub(crate) fn leave(&mut self, place: GroupPosition) -> Option<CallId> {
        let group = self.groups.get_mut(place.group)?;
        let at = place.at as usize;
        if at >= group.waiters.len() {
            return None;
        }
        group.waiters.swap_remove(at);
        self.waiters -= 1;
        let moved = group.waiters.get(at).copied();
        if group.waiters.is_empty() && !group.running {
            self.remove(place.group);
        }
        moved
    }

    /// The query of a group.
    pub(crate) fn query(&self, group: Key) -> Option<&Query> {
        self.groups.get(group).map(|group| &group.query)
    }

    /// Returns the answer that the waiters of a group have, if the group compares answers.
    pub(crate) fn shown(&self, group: Key) -> Option<Shown> {
        self.groups.get(group)?.shown.as_deref().copied()
    }

    /// Notes the answer that a run has found the waiters of a group to have. Returns the group if it must run to find that
    /// answer.
    pub(crate) fn set_shown(&mut self, key: Key, shown: Option<Shown>) -> BTreeSet<Key> {
        let mut to_run = BTreeSet::new();
        if let Some((group, shown)) = self.groups.get_mut(key).zip(shown)
            && (shown != Shown::WANTED || group.shown.is_none())
        {
            group.shown = Some(Box::new(shown));
            if shown == Shown::WANTED {
                self.wake(key, &mut to_run);
            }
        }
        to_run
    }

    /// Returns the calls that wait in a group.
    pub(crate) fn waiters_of(&self, group: Key) -> Vec<CallId> {
        self.groups.get(group).map(|group| group.waiters.to_vec()).unwrap_or_default()
    }

    /// Records the changes made by the entry at `index`, and returns the groups that must run.
    pub(crate) fn touch(&mut self, touched: &Touched, index: u64) -> Vec<Key> {
        self.recent.note(touched, index);
        if self.groups.is_empty() {
            return Vec::new();
        }
        if touched.everything {
            return self.recheck(|_| true);
        }
        let mut to_run = BTreeSet::new();
        for key in touched.keys.iter().chain(&touched.names) {
            self.wake_watchers(*key, &mut to_run);
        }
        for (namespace, path) in &touched.vars {
            self.wake_watchers(WatchKey::var(namespace, path), &mut to_run);
            let lengths: Vec<usize> = self.lengths.range(..=path.len()).map(|(length, _)| *length).collect();
            for prefix in lengths.into_iter().filter_map(|length| path.get(..length)) {
                self.wake_watchers(WatchKey::vars_under(namespace, prefix), &mut to_run);
                if **namespace != *KV_NAMESPACE {
                    self.wake_watchers(WatchKey::vars_under(EVERY_NAMESPACE, prefix), &mut to_run);
                }
            }
        }
        to_run.into_iter().collect()
    }

    /// Wakes the queries that match `concerns`, such as those whose callers may have lost a permission. Returns the
    /// groups that must run.
    pub(crate) fn recheck(&mut self, concerns: impl Fn(&Query) -> bool) -> Vec<Key> {
        let mut to_run = BTreeSet::new();
        for key in self.groups.keys() {
            if self.groups.get(key).is_some_and(|group| concerns(&group.query)) {
                self.wake(key, &mut to_run);
            }
        }
        to_run.into_iter().collect()
    }

    fn wake_watchers(&mut self, key: WatchKey, to_run: &mut BTreeSet<Key>) {
        let groups: Vec<Key> = self.by_watch.range((key, 0)..=(key, u64::MAX)).map(|(_, group)| *group).collect();
        for group in groups {
            self.wake(group, to_run);
        }
    }

    fn wake(&mut self, key: Key, to_run: &mut BTreeSet<Key>) {
        let Some(group) = self.groups.get_mut(key) else { return };
        if group.running {
            group.touched = true;
        } else if !group.woken {
            group.woken = true;
            to_run.insert(key);
        }
    }

    fn watch(&mut self, group: Key, keys: &[WatchKey]) {
        for key in keys {
            if self.by_watch.insert((*key, group))
                && let Some(length) = key.prefix_bytes()
            {
                *self.lengths.entry(length).or_insert(0) += 1;
            }
        }
    }

    fn unwatch(&mut self, group: Key, keys: &[WatchKey]) {
        for key in keys {
            if self.by_watch.remove(&(*key, group))
                && let Some(length) = key.prefix_bytes()
                && let Some(count) = self.lengths.get_mut(&length)
            {
                *count -= 1;
                if *count == 0 {
                    self.lengths.remove(&length);
                }
            }
        }
    }

    /// Returns all groups.
    pub(crate) fn all(&self) -> Vec<Key> {
        self.groups.keys()
    }

    /// Marks a group as running. Returns `false` if it is gone, or is already running, in which case it will run again.
    pub(crate) fn start(&mut self, group: Key) -> bool {
        match self.groups.get_mut(group) {
            Some(group) if group.running => {
                group.touched = true;
                false
            }
            Some(group) => {
                (group.running, group.touched, group.woken) = (true, false, false);
                true
            }
            None => false,
        }
    }

    /// Parks a group again, on `keys`, after a run that found nothing newer.
    ///
    /// Returns `true` if a key changed during the run. The caller must then start the group again at once.
    pub(crate) fn wait_on(&mut self, group_key: Key, keys: &[WatchKey], since: u64) -> bool {
        let touched_since = self.recent.touched_after(keys, since);
        let Some(group) = self.groups.get_mut(group_key) else { return false };
        group.running = false;
        let again = group.touched || touched_since;
        if group.waiters.is_empty() {
            self.remove(group_key);
            return false;
        }
        if group.keys.as_slice() != keys {
            let old = std::mem::replace(&mut group.keys, SmallList::from(keys));
            self.unwatch(group_key, old.as_slice());
            self.watch(group_key, keys);
        }
        again
    }

    /// Removes a group whose run produced a reply, and returns its waiters.
    pub(crate) fn resolve(&mut self, group: Key) -> Vec<CallId> {
        self.remove(group)
    }

    /// Closes a group to new waiters if its last one has left during its run. Returns whether it has.
    pub(crate) fn close_if_deserted(&mut self, key: Key) -> bool {
        let Some(group) = self.groups.get(key).filter(|group| group.waiters.is_empty()) else { return false };
        if self.by_query.get(&group.hash) == Some(&key) {
            self.by_query.remove(&group.hash);
        }
        true
    }

    /// Closes a group to new waiters after a run whose result cannot be sent. Returns its waiters, each of which must
    /// be removed separately.
    pub(crate) fn disband(&mut self, key: Key) -> Vec<CallId> {
        let Some(group) = self.groups.get_mut(key) else { return Vec::new() };
        group.running = false;
        let (hash, waiters) = (group.hash, group.waiters.to_vec());
        if self.by_query.get(&hash) == Some(&key) {
            self.by_query.remove(&hash);
        }
        if waiters.is_empty() {
            self.remove(key);
        }
        waiters
    }

    fn remove(&mut self, key: Key) -> Vec<CallId> {
        let Some(group) = self.groups.remove(key) else { return Vec::new() };
        self.unwatch(key, group.keys.as_slice());
        if self.by_query.get(&group.hash) == Some(&key) {
            self.by_query.remove(&group.hash);
        }
        self.waiters -= group.waiters.len();
        group.waiters.into_vec()
    }

    /// Returns the number of parked queries.
    pub(crate) fn waiters(&self) -> usize {
        self.waiters
    }

    /// Returns the number of groups, that is, of distinct queries.
    pub(crate) fn groups(&self) -> usize {
        self.groups.len()
    }
}

impl RecentChanges {
    fn note(&mut self, touched: &Touched, index: u64) {
        self.index = self.index.max(index);
        for key in touched.keys.iter().chain(&touched.names) {
            self.last.insert(*key, index);
        }
        for (namespace, path) in &touched.vars {
            self.vars.push_back((index, WatchKey::var(namespace, path), Arc::clone(namespace), Arc::clone(path)));
        }
        if touched.everything || self.last.len() > RECENT_TOUCHES {
            self.last.clear();
            self.vars.clear();
            self.floor = self.index;
        }
        while self.vars.len() > RECENT_TOUCHES
            && let Some((forgotten, ..)) = self.vars.pop_front()
        {
            self.floor = self.floor.max(forgotten);
        }
    }

    fn touched_after(&self, keys: &[WatchKey], since: u64) -> bool {
        since < self.floor
            || keys.iter().any(|key| match key.prefix_bytes() {
                None => {
                    self.last.get(key).is_some_and(|index| *index > since)
                        || self.vars_after(since).any(|(_, var, ..)| var == key)
                }
                Some(length) => self.prefix_touched_after(*key, length, since),
            })
    }

    fn vars_after(&self, since: u64) -> impl Iterator<Item = &(u64, WatchKey, Arc<str>, Arc<str>)> {
        self.vars.iter().rev().take_while(move |(index, ..)| *index > since)
    }

    fn prefix_touched_after(&self, key: WatchKey, length: usize, since: u64) -> bool {
        self.vars_after(since).filter_map(|(_, _, namespace, path)| Some((namespace, path.get(..length)?))).any(
            |(namespace, prefix)| {
                key == WatchKey::vars_under(namespace, prefix) || key == WatchKey::vars_under(EVERY_NAMESPACE, prefix)
            },
        )
    }
}

#[cfg(test)]
mod tests;
