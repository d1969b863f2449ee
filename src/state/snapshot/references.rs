//! Checks the references between the rows of a snapshot, in bounded memory.
//!
//! The names that rows define are kept as hashes. If there are too many, a pass keeps only a range of the hashes, and
//! leaves the rest to another pass over the snapshot.

use std::collections::BTreeSet;
use std::hash::{BuildHasher, RandomState};

/// The kind of a name that other rows refer to, or that must be unique.
#[derive(Clone, Copy, Hash)]
pub(super) enum Kind {
    Node,
    Variable,
    Namespace,
    RoleName,
    KvSession,
    Instance,
    InstanceDetails,
    UnconfirmedInstance,
    InstanceChecks,
    NodeReport,
}

/// The names that one pass has seen.
pub(super) struct References {
    /// The key is random, so that no client can choose names that collide. Otherwise it has no effect on the verdict.
    hasher: RandomState,
    hashes: BTreeSet<u64>,
    hashes_max: usize,
    /// The range of the hashes that this pass checks. It has no end until there are too many.
    start: u64,
    end: Option<u64>,
}

impl References {
    /// Begins a first pass that keeps up to `hashes_max` names, each in about 25 bytes.
    pub(super) fn new(hashes_max: usize) -> References {
        References { hasher: RandomState::new(), hashes: BTreeSet::new(), hashes_max, start: 0, end: None }
    }

    /// Returns the next pass, unless every name has been checked.
    pub(super) fn next_pass(self) -> Option<References> {
        Some(References { start: self.end?, end: None, hashes: BTreeSet::new(), ..self })
    }

    fn hash(&self, kind: Kind, name: &str) -> Option<u64> {
        let hash = self.hasher.hash_one((kind, name));
        (hash >= self.start && self.end.is_none_or(|end| hash < end)).then_some(hash)
    }

    /// Records a name. Returns `false` if this pass knows that it is repeated.
    pub(super) fn define(&mut self, kind: Kind, name: &str) -> bool {
        let is_new = self.hash(kind, name).is_none_or(|hash| self.hashes.insert(hash));
        if self.hashes.len() > self.hashes_max {
            self.end = self.hashes.pop_last();
        }
        is_new
    }

    /// Returns whether a name has been defined, or `None` if another pass checks it.
    pub(super) fn has(&self, kind: Kind, name: &str) -> Option<bool> {
        self.hash(kind, name).map(|hash| self.hashes.contains(&hash))
    }

    /// Whether this pass knows that a name has not been defined.
    pub(super) fn lacks(&self, kind: Kind, name: &str) -> bool {
        self.has(kind, name) == Some(false)
    }
}
