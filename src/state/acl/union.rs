//! Merges the policies of a caller once a request has made so many checks that this pays.
//!
//! Most requests make one check, for which it is cheaper to look into each policy. A list makes one for each row.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

/// Number of policies up to which a check looks into each.
const FEW_POLICIES: usize = 2;
/// Cost of merging a rule, as a multiple of that of looking into a policy.
const MERGE_COST: usize = 8;

/// Compiled rules, of which several give the same decisions as their union.
pub(super) trait Mergeable {
    fn rule_count(&self) -> usize;

    fn union(parts: &[Arc<Self>]) -> Self;
}

/// The union of some policies, if it has been built. It is no part of its owner's value.
#[derive(Debug)]
pub(super) struct Union<T> {
    /// Counts the checks so far; `None` if the union is never built.
    checks: Option<AtomicUsize>,
    merged: OnceLock<[Arc<T>; 1]>,
}

impl<T: Mergeable> Union<T> {
    /// Returns a union that is never built, for permissions that are kept: no budget would count its memory.
    pub(super) fn never() -> Union<T> {
        Union { checks: None, merged: OnceLock::new() }
    }

    /// Returns the policies for one check: `parts`, which must be the same in every call, or their union.
    #[inline]
    pub(super) fn or<'a>(&'a self, parts: &'a [Arc<T>]) -> &'a [Arc<T>] {
        if parts.len() <= FEW_POLICIES { parts } else { self.of_many(parts) }
    }

    fn of_many<'a>(&'a self, parts: &'a [Arc<T>]) -> &'a [Arc<T>] {
        if let Some(merged) = self.merged.get() {
            return merged;
        }
        let checks = self.checks.as_ref().map_or(0, |checks| checks.fetch_add(1, Ordering::Relaxed));
        let rules = || parts.iter().map(|part| 1 + part.rule_count()).sum::<usize>();
        let pays = checks >= MERGE_COST && checks.is_power_of_two() && checks * parts.len() >= MERGE_COST * rules();
        if pays { self.merged.get_or_init(|| [Arc::new(T::union(parts))]) } else { parts }
    }
}

impl<T> Default for Union<T> {
    fn default() -> Union<T> {
        Union { checks: Some(AtomicUsize::new(0)), merged: OnceLock::new() }
    }
}

impl<T> Clone for Union<T> {
    fn clone(&self) -> Union<T> {
        Union { checks: self.checks.as_ref().map(|_| AtomicUsize::new(0)), merged: OnceLock::new() }
    }
}

impl<T> PartialEq for Union<T> {
    fn eq(&self, _: &Union<T>) -> bool {
        true
    }
}
