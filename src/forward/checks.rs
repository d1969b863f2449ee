//! Tracks which pooled connections are known to lead to the own cluster, and the calls that wait for such a check.
//!
//! An address may pass to a server of another cluster at any time, but a connection cannot.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::base::id::ConnId;

use super::pool::MAX_WAITING;

/// The checks of connections. `W` identifies a waiter.
#[derive(Debug, Default)]
pub(super) struct Checks<W> {
    is_on: bool,
    passed: BTreeSet<ConnId>,
    under_way: BTreeSet<ConnId>,
    waiters: BTreeMap<Arc<str>, Vec<W>>,
}

impl<W> Checks<W> {
    /// Forgets all results.
    pub(super) fn reset(&mut self, is_on: bool) {
        self.is_on = is_on;
        self.passed.clear();
    }

    /// Whether a connection may carry any call.
    pub(super) fn admits(&self, conn: ConnId) -> bool {
        !self.is_on || self.passed.contains(&conn)
    }

    /// Queues a waiter for a connection to an address. Returns `false` if too many wait.
    pub(super) fn wait(&mut self, address: &Arc<str>, who: W) -> bool {
        let waiters = self.waiters.entry(Arc::clone(address)).or_default();
        waiters.len() < MAX_WAITING && {
            waiters.push(who);
            true
        }
    }

    /// Returns whether a check of the connection must be started, because none is under way.
    pub(super) fn begin(&mut self, conn: ConnId) -> bool {
        self.under_way.insert(conn)
    }

    /// Records the result of a check. A failure is not kept, because a server without a cluster may join this one.
    pub(super) fn end(&mut self, conn: ConnId, has_passed: bool) {
        self.under_way.remove(&conn);
        self.passed.extend(has_passed.then_some(conn));
    }

    pub(super) fn forget(&mut self, conn: ConnId) {
        self.passed.remove(&conn);
    }

    pub(super) fn take_waiters(&mut self, address: &str) -> Vec<W> {
        self.waiters.remove(address).unwrap_or_default()
    }

    pub(super) fn waiting(&self) -> usize {
        self.waiters.values().map(Vec::len).sum()
    }
}
