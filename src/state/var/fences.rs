//! Fences of deleted variables, kept so that a path's fence never decreases when the path is written again (R8.1).
//!
//! The fence of an existing variable is in its row, never here. Enough fences are kept to refuse writers with an old
//! lock for a long time. Over the limit, the namespace with the most fences drops its lowest, which becomes its floor:
//! the fence of all its paths that have none. Other namespaces are unaffected, and so are held locks (`floor.rs`).
//!
//! **Invariant:** every stored fence is above both its namespace's floor and the global floor.

use std::ops::Bound;
use std::sync::Arc;

use imbl::{OrdMap, OrdSet};

/// Maximum number of stored fences.
pub(in crate::state) const MAX_FENCES: usize = 65_536;
/// Maximum number of tracked namespaces. Beyond it, a namespace that has only a floor is merged into the global floor.
pub(in crate::state) const MAX_NAMESPACES: usize = 4_096;

/// Fences by the keys of variables.
#[derive(Clone, Debug, Default)]
pub(in crate::state) struct Fences {
    by_key: OrdMap<Arc<str>, u64>,
    by_namespace: OrdMap<Arc<str>, NamespaceFences>,
    /// The namespaces of `by_namespace`, ordered by their number of fences.
    by_count: OrdSet<(usize, Arc<str>)>,
    /// The global floor, a lower bound for every path. It comes from namespaces beyond the limit, and from snapshots
    /// without per-namespace floors.
    floor: u64,
}

#[derive(Clone, Debug, Default)]
struct NamespaceFences {
    by_fence: OrdSet<(u64, Arc<str>)>,
    floor: u64,
}

/// Returns the namespace part of a variable's key.
fn namespace_of(key: &str) -> &str {
    key.split('\0').next().unwrap_or(key)
}

impl Fences {
    /// Returns the fence of a path that has no variable.
    pub(in crate::state) fn of(&self, key: &str) -> u64 {
        self.by_key.get(key).copied().unwrap_or_else(|| self.floor_of(namespace_of(key)))
    }

    /// Like [`Fences::of`], without the floors.
    pub(super) fn recorded(&self, key: &str) -> u64 {
        self.by_key.get(key).copied().unwrap_or(0)
    }

    /// Returns the lowest fence that a path without a variable can have in this namespace.
    pub(in crate::state) fn floor_of(&self, namespace: &str) -> u64 {
        self.by_namespace.get(namespace).map_or(0, |of| of.floor).max(self.floor)
    }

    /// Records the fence of a deleted variable.
    pub(in crate::state) fn keep(&mut self, key: Arc<str>, fence: u64) {
        if fence <= self.of(&key) {
            return;
        }
        self.forget(&key);
        self.change(namespace_of(&key), |of| drop(of.by_fence.insert((fence, Arc::clone(&key)))));
        self.by_key.insert(key, fence);
        while self.by_key.len() > MAX_FENCES {
            let Some((_, fullest)) = self.by_count.get_max().cloned() else { break };
            let lowest = self.by_namespace.get(&fullest).and_then(|of| of.by_fence.get_min()).map(|(fence, _)| *fence);
            self.raise_floor_of(&fullest, lowest.unwrap_or(0));
        }
    }

    /// Removes a fence because the variable exists again and has the fence in its row.
    pub(in crate::state) fn forget(&mut self, key: &str) {
        // A map that others share is copied even where nothing is removed.
        if !self.by_key.contains_key(key) {
            return;
        }
        if let Some((key, fence)) = self.by_key.remove_with_key(key) {
            self.change(namespace_of(&key), |of| drop(of.by_fence.remove(&(fence, Arc::clone(&key)))));
        }
    }

    /// Removes a namespace's fences and floor, after an operator has declared that no holder of an old lock writes
    /// there any more. `*` resets the global floor.
    pub(in crate::state) fn forget_all_of(&mut self, namespace: &str) {
        if namespace == "*" {
            self.floor = 0;
        }
        let Some(of) = self.by_namespace.remove(namespace) else { return };
        self.by_count.remove(&(of.by_fence.len(), Arc::from(namespace)));
        for (_, key) in &of.by_fence {
            self.by_key.remove(key);
        }
    }

    /// Returns the global floor.
    pub(in crate::state) fn floor(&self) -> u64 {
        self.floor
    }

    /// Raises the global floor.
    pub(in crate::state) fn raise_floor(&mut self, floor: u64) {
        self.floor = self.floor.max(floor);
        let names: Vec<Arc<str>> = self.by_namespace.keys().cloned().collect();
        names.iter().for_each(|name| self.raise_floor_of(name, 0));
    }

    /// Raises a namespace's floor, and drops the fences that it or the global floor makes redundant.
    pub(in crate::state) fn raise_floor_of(&mut self, namespace: &str, floor: u64) {
        let of_all = self.floor;
        let mut needless = Vec::new();
        self.change(namespace, |of| {
            of.floor = of.floor.max(floor);
            let floor = of.floor.max(of_all);
            while of.by_fence.get_min().is_some_and(|(fence, _)| *fence <= floor) {
                needless.extend(of.by_fence.remove_min());
            }
            if of.floor <= of_all {
                of.floor = 0;
            }
        });
        for (_, key) in &needless {
            self.by_key.remove(key);
        }
    }

    fn change(&mut self, namespace: &str, change: impl FnOnce(&mut NamespaceFences)) {
        let known = self.by_namespace.remove_with_key(namespace);
        let (name, mut of) = known.unwrap_or_else(|| (Arc::from(namespace), NamespaceFences::default()));
        self.by_count.remove(&(of.by_fence.len(), Arc::clone(&name)));
        change(&mut of);
        if of.by_fence.is_empty() && of.floor == 0 {
            return;
        }
        self.by_count.insert((of.by_fence.len(), Arc::clone(&name)));
        self.by_namespace.insert(name, of);
        if self.by_namespace.len() > MAX_NAMESPACES
            && let Some((0, name)) = self.by_count.get_min().cloned()
        {
            self.by_count.remove(&(0, Arc::clone(&name)));
            let floor = self.by_namespace.remove(&name).map_or(0, |of| of.floor);
            self.raise_floor(floor);
        }
    }

    /// Returns the number of stored fences.
    pub(in crate::state) fn len(&self) -> usize {
        self.by_key.len()
    }

    /// Returns the namespace floors and the fences in key order. A floor's key has an empty path.
    pub(in crate::state) fn all(&self) -> impl Iterator<Item = (Arc<str>, u64)> {
        self.by_namespace.iter().flat_map(|(name, of)| {
            let (from, to) = (format!("{name}\0"), format!("{name}\u{1}"));
            let floor = (of.floor > 0).then(|| (Arc::from(&*from), of.floor));
            let kept = self
                .by_key
                .range::<_, str>((Bound::Included(&*from), Bound::Excluded(&*to)))
                .map(|(key, fence)| (Arc::clone(key), *fence));
            floor.into_iter().chain(kept.collect::<Vec<_>>())
        })
    }

    /// Returns the highest key, counting those of floors.
    pub(super) fn last_key(&self) -> Option<Arc<str>> {
        let floor = self.by_namespace.get_max().map(|(name, _)| Arc::from(format!("{name}\0")));
        self.by_key.get_max().map(|(key, _)| Arc::clone(key)).max(floor)
    }

    /// Panics unless the maps are consistent and hold nothing redundant.
    #[cfg(test)]
    pub(in crate::state) fn check_invariants(&self) {
        assert!(self.len() <= MAX_FENCES && self.by_namespace.len() <= MAX_NAMESPACES + 1);
        let mut count = 0;
        for (name, of) in &self.by_namespace {
            assert!(self.by_count.contains(&(of.by_fence.len(), Arc::clone(name))));
            assert!(of.floor > self.floor || (of.floor == 0 && !of.by_fence.is_empty()));
            for (fence, key) in &of.by_fence {
                assert!(*fence > of.floor.max(self.floor) && self.by_key.get(key) == Some(fence));
                assert_eq!(namespace_of(key), &**name);
                count += 1;
            }
        }
        assert_eq!((count, self.by_count.len()), (self.len(), self.by_namespace.len()));
    }
}
