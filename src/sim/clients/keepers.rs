//! Client workloads for variables: writing and reading, watching, and contending for locks, including stalls while
//! holding one.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::wire::entry::var::VarOpKind;

use super::variables::{FIRST_LOCK, PATHS, PREFIXES, PathNumber, VarReply, VarRequest, VarWrite};
use super::workload::{ChannelAction, pick};
use crate::sim::context::SimContext;
use crate::sim::history::{Outcome, Reply, Request};

/// Writes and reads any variable.
#[derive(Clone, Debug, Default)]
pub(crate) struct Keeper {
    /// The last known ModifyIndex of each variable.
    seen: BTreeMap<PathNumber, u64>,
    /// The path of a consistent read that a default read follows at once, which must not show an older state.
    reads_again: Option<PathNumber>,
}

/// Follows one variable, or all under a prefix.
#[derive(Clone, Debug)]
pub(crate) struct Follower {
    /// The watched variable, or `None` to watch `prefix`.
    pub path: Option<PathNumber>,
    /// The prefix.
    pub prefix: &'static str,
    /// The index last seen.
    pub seen: u64,
}

/// Acquires, renews, writes under and releases a lock. Sometimes stalls while holding it, then continues as if it still
/// did.
#[derive(Clone, Debug)]
pub(crate) struct Locker {
    /// The path to lock.
    pub path: PathNumber,
    lock_id: String,
    held: Option<Held>,
}

#[derive(Clone, Copy, Debug)]
struct Held {
    fence: u64,
    ttl: Duration,
    /// Whether the holder stalled or released the lock, which may now belong to another client.
    stale: bool,
}

/// Builds a write without conditions, with a nonce if its kind has items.
pub(in crate::sim) fn write(cx: &mut SimContext, kind: VarOpKind, path: PathNumber) -> VarWrite {
    let has_items = !matches!(kind, VarOpKind::Delete | VarOpKind::DeleteCas | VarOpKind::LockRelease);
    VarWrite {
        kind,
        path,
        nonce: if has_items { cx.nonce() } else { 0 },
        check: 0,
        lock_id: String::new(),
        ttl: Duration::ZERO,
        delay: Duration::ZERO,
        fence: 0,
        wait: Duration::ZERO,
        padding_bytes: 0,
    }
}

impl Keeper {
    /// Chooses the next action.
    pub(crate) fn next(&mut self, cx: &mut SimContext) -> ChannelAction {
        if let Some(path) = self.reads_again.take() {
            return ChannelAction::Ask(Request::Var(VarRequest::Read {
                path,
                min: 0,
                wait_nanos: 0,
                consistent: false,
            }));
        }
        let path = cx.rng.below(PATHS.len() as u64) as usize;
        if cx.options.servers > 1 && cx.rng.chance(1, 4) {
            return ChannelAction::Ask(Request::Var(VarRequest::Glance { path }));
        }
        let request = match cx.rng.below(100) {
            0..60 => VarRequest::Apply(self.write(cx, path)),
            60..70 => {
                let other = (path + 1 + cx.rng.below(PATHS.len() as u64 - 1) as usize) % PATHS.len();
                VarRequest::Txn(vec![self.write(cx, path), self.write(cx, other)])
            }
            roll @ 70..86 => {
                VarRequest::Read { path, min: 0, wait_nanos: 0, consistent: roll < 80 && cx.options.servers > 1 }
            }
            _ => VarRequest::List { prefix: pick(cx, &PREFIXES), min: 0, wait_nanos: 0 },
        };
        ChannelAction::Ask(Request::Var(request))
    }

    fn write(&self, cx: &mut SimContext, path: PathNumber) -> VarWrite {
        let seen = self.seen.get(&path).copied().unwrap_or(0);
        let (kind, check) = match cx.rng.below(10) {
            0..4 => (VarOpKind::Set, 0),
            4..7 => (VarOpKind::Cas, seen),
            7..9 => (VarOpKind::Delete, 0),
            _ => (VarOpKind::DeleteCas, seen),
        };
        VarWrite { check, ..write(cx, kind, path) }
    }

    /// Handles an outcome. Returns the delay before the next action.
    pub(crate) fn learn(&mut self, cx: &mut SimContext, request: &VarRequest, outcome: &Outcome) -> Duration {
        match (request, outcome) {
            (VarRequest::Read { path, consistent, .. }, Outcome::Done(Reply::Var(VarReply::Read(_, seen)))) => {
                self.seen.insert(*path, seen.map_or(0, |seen| seen.modify_index));
                if *consistent {
                    self.reads_again = Some(*path);
                    return Duration::ZERO;
                }
            }
            (request, Outcome::Done(Reply::Var(VarReply::Written { index, ok: true, .. }))) => {
                for write in request.all_writes() {
                    self.seen.insert(write.path, if write.nonce > 0 { *index } else { 0 });
                }
            }
            _ => {}
        }
        cx.rng.jitter(Duration::from_millis(900))
    }
}

impl Follower {
    /// Chooses the next action.
    pub(crate) fn next(&mut self, cx: &mut SimContext) -> ChannelAction {
        let wait_nanos = pick(cx, &[2, 9, 20]) * 1_000_000_000;
        let min = if cx.rng.chance(1, 20) { 0 } else { self.seen };
        ChannelAction::Ask(Request::Var(match self.path {
            Some(path) => VarRequest::Read { path, min, wait_nanos, consistent: false },
            None => VarRequest::List { prefix: self.prefix, min, wait_nanos },
        }))
    }

    /// Handles an outcome. Returns the delay before the next action.
    pub(crate) fn learn(&mut self, cx: &mut SimContext, outcome: &Outcome) -> Duration {
        if let Outcome::Done(Reply::Var(VarReply::Read(index, _) | VarReply::List(index, _))) = outcome {
            self.seen = *index;
        }
        cx.rng.jitter(Duration::from_millis(100))
    }

    /// Creates a follower of a random path or prefix.
    pub(crate) fn any(cx: &mut SimContext) -> Follower {
        let path = cx.rng.below(PATHS.len() as u64) as usize;
        let prefix = pick(cx, &PREFIXES);
        let one = cx.rng.chance(1, 2);
        Follower { path: one.then_some(path), prefix, seen: 0 }
    }
}

impl Locker {
    /// Creates a locker that does not hold the lock.
    pub(crate) fn new(path: PathNumber) -> Locker {
        Locker { path, lock_id: String::new(), held: None }
    }

    /// Chooses the next action.
    pub(crate) fn next(&mut self, cx: &mut SimContext) -> ChannelAction {
        let Some(held) = self.held else { return self.acquire(cx) };
        let path = self.path;
        let under = |cx: &mut SimContext, lock_id: &str| VarWrite {
            lock_id: lock_id.to_owned(),
            fence: held.fence,
            ..write(cx, VarOpKind::Set, path)
        };
        if held.stale {
            // Act as if the lock were still held, or as a writer that knows only the fence.
            let what = cx.rng.below(10);
            self.held = None;
            return ChannelAction::Ask(Request::Var(match what {
                0..6 => VarRequest::Apply(under(cx, "")),
                6..8 => VarRequest::Apply(under(cx, &self.lock_id)),
                8 => VarRequest::Renew { path, lock_id: self.lock_id.clone() },
                _ => self.release(cx),
            }));
        }
        match cx.rng.below(100) {
            0..55 => ChannelAction::Ask(Request::Var(VarRequest::Renew { path, lock_id: self.lock_id.clone() })),
            55..75 => ChannelAction::Ask(Request::Var(VarRequest::Apply(under(cx, &self.lock_id)))),
            75..88 => {
                let release = self.release(cx);
                if cx.rng.chance(1, 2) {
                    self.held = None;
                } else {
                    self.held = Some(Held { stale: true, ..held });
                }
                ChannelAction::Ask(Request::Var(release))
            }
            88..94 => {
                self.held = None;
                ChannelAction::Sleep(cx.rng.jitter(held.ttl))
            }
            _ => {
                self.held = Some(Held { stale: true, ..held });
                ChannelAction::Sleep(2 * held.ttl + cx.rng.jitter(Duration::from_secs(8)))
            }
        }
    }

    fn acquire(&mut self, cx: &mut SimContext) -> ChannelAction {
        self.lock_id = cx.rng.uuid();
        let ttl = Duration::from_secs(pick(cx, &[2, 3, 5]));
        let delay = Duration::from_millis(pick(cx, &[1, 1000, 2500]));
        let wait = Duration::from_secs(pick(cx, &[0, 0, 6, 20]));
        let lock_id = self.lock_id.clone();
        let acquire = VarWrite { lock_id, ttl, delay, wait, ..write(cx, VarOpKind::LockAcquire, self.path) };
        ChannelAction::Ask(Request::Var(VarRequest::Apply(acquire)))
    }

    fn release(&self, cx: &mut SimContext) -> VarRequest {
        let lock_id = self.lock_id.clone();
        VarRequest::Apply(VarWrite { lock_id, ..write(cx, VarOpKind::LockRelease, self.path) })
    }

    /// Handles an outcome. Returns the delay before the next action.
    pub(crate) fn learn(&mut self, cx: &mut SimContext, request: &VarRequest, outcome: &Outcome) -> Duration {
        let acquired = match request {
            VarRequest::Apply(write) if write.kind == VarOpKind::LockAcquire => Some(write.ttl),
            _ => None,
        };
        match (acquired, outcome) {
            (Some(ttl), Outcome::Done(Reply::Var(VarReply::Written { ok: true, fence, .. }))) => {
                self.held = Some(Held { fence: *fence, ttl, stale: false });
            }
            (Some(_), _) | (None, Outcome::Refused(_) | Outcome::Unknown) => self.held = None,
            (None, Outcome::Done(Reply::Var(VarReply::Written { ok: false, .. }))) => self.held = None,
            _ => {}
        }
        match self.held {
            Some(held) if held.stale => cx.rng.jitter(Duration::from_secs(10)),
            Some(held) => held.ttl.mul_f64(0.2) + cx.rng.jitter(held.ttl.mul_f64(0.4)),
            None => cx.rng.jitter(Duration::from_millis(1500)),
        }
    }
}

/// Picks one of the two lock paths for a locker.
pub(crate) fn lock_path(cx: &mut SimContext) -> PathNumber {
    // Usually the same path, to create contention.
    if cx.rng.chance(3, 4) { FIRST_LOCK } else { FIRST_LOCK + 1 }
}
