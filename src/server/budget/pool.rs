//! One part of the memory budget: its claims by client, and the work that waits for one.
//!
//! A client may claim half of a pool. Beyond the limits, one claim at a time may be of any size: the *overdraft*. It goes
//! to the waiting clients in turn, so work that is larger than the pool, or that has paused half way, always proceeds.
//!
//! A claim is returned when it is dropped. That happens only on the event loop; the atomics just keep the server `Send`.

use std::collections::{BTreeMap, VecDeque};
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::time::Duration;

use crate::base::time::Instant;

/// Longest wait for a claim. It is below the time that a forwarder allows for a read.
pub(in crate::server) const WAIT_MAX: Duration = Duration::from_secs(20);
/// Most waiters of a pool. A client may have as many as there are places left.
const WAITERS_MAX: usize = 32_768;
/// A client has little of a pool up to its size divided by this.
const LITTLE_DIVISOR: usize = 256;

#[derive(Debug, Default)]
struct Totals {
    bytes: AtomicUsize,
    /// The size of the overdraft, which `bytes` does not include; 0 if there is none.
    overdraft_bytes: AtomicUsize,
    /// Whether a claim was returned since the waiters were last looked at.
    has_shrunk: AtomicBool,
}

#[derive(Debug)]
struct Account {
    bytes: AtomicUsize,
    totals: Arc<Totals>,
}

/// Memory that is counted against a pool and a client until this is dropped.
#[derive(Debug)]
pub(in crate::server) struct Claim {
    account: Arc<Account>,
    bytes: u32,
    pub(in crate::server) is_overdraft: bool,
}

impl Claim {
    pub(in crate::server) fn bytes(&self) -> usize {
        self.bytes as usize
    }

    /// Returns the size of all claims of the same client on the pool.
    pub(in crate::server) fn client_bytes(&self) -> usize {
        self.account.bytes.load(Relaxed)
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        let totals = &self.account.totals;
        if self.is_overdraft {
            totals.overdraft_bytes.store(0, Relaxed);
        } else {
            self.account.bytes.fetch_sub(self.bytes(), Relaxed);
            totals.bytes.fetch_sub(self.bytes(), Relaxed);
        }
        totals.has_shrunk.store(true, Relaxed);
    }
}

/// Work that waits for a claim.
pub(in crate::server) struct Waiter<W> {
    pub(in crate::server) client: IpAddr,
    pub(in crate::server) bytes: usize,
    pub(in crate::server) since: Instant,
    pub(in crate::server) work: W,
}

/// A part of the budget.
pub(in crate::server) struct Pool<W> {
    pub(super) limit_bytes: usize,
    totals: Arc<Totals>,
    accounts: BTreeMap<IpAddr, Arc<Account>>,
    /// Number of accounts at which the unused ones are removed.
    prune_at: usize,
    queues: BTreeMap<IpAddr, VecDeque<Waiter<W>>>,
    /// The clients that have a queue, the next one first.
    turns: VecDeque<IpAddr>,
    pub(super) waiting: usize,
}

impl<W> Pool<W> {
    pub(super) fn new(limit_bytes: usize) -> Pool<W> {
        let (totals, accounts, queues, turns) = Default::default();
        Pool { limit_bytes, totals, accounts, prune_at: 0, queues, turns, waiting: 0 }
    }

    /// Returns the size of all claims.
    pub(super) fn bytes(&self) -> usize {
        self.totals.bytes.load(Relaxed).saturating_add(self.totals.overdraft_bytes.load(Relaxed))
    }

    /// Returns the size by which the claims exceed the pool.
    pub(in crate::server) fn excess_bytes(&self) -> usize {
        self.bytes().saturating_sub(self.limit_bytes)
    }

    fn bytes_of(&self, client: IpAddr) -> usize {
        self.accounts.get(&client).map_or(0, |account| account.bytes.load(Relaxed))
    }

    pub(super) fn fits_share(&self, client: IpAddr, bytes: usize) -> bool {
        self.bytes_of(client).saturating_add(bytes) <= self.limit_bytes / 2
    }

    fn fits(&self, client: IpAddr, bytes: usize) -> bool {
        self.totals.bytes.load(Relaxed).saturating_add(bytes) <= self.limit_bytes && self.fits_share(client, bytes)
    }

    /// Claims memory within the limits.
    pub(in crate::server) fn take(&mut self, client: IpAddr, bytes: usize) -> Option<Claim> {
        self.fits(client, bytes).then(|| self.force(client, bytes))
    }

    /// Claims memory, but keeps half of the pool for the clients that have little, so that a few cannot fill it.
    pub(in crate::server) fn take_sparingly(&mut self, client: IpAddr, bytes: usize) -> Option<Claim> {
        let has_little = self.bytes_of(client) <= self.limit_bytes / LITTLE_DIVISOR;
        if has_little || self.bytes() + bytes <= self.limit_bytes / 2 { self.take(client, bytes) } else { None }
    }

    /// Claims memory, as the overdraft if necessary. Only work that `has_waited` gets that before the waiters.
    pub(in crate::server) fn take_any(&mut self, client: IpAddr, bytes: usize, has_waited: bool) -> Option<Claim> {
        let is_free = self.totals.overdraft_bytes.load(Relaxed) == 0 && (has_waited || self.waiting == 0);
        self.take(client, bytes).or_else(|| is_free.then(|| self.claim(client, bytes, true)))
    }

    /// Counts memory that has already been taken.
    pub(in crate::server) fn force(&mut self, client: IpAddr, bytes: usize) -> Claim {
        self.claim(client, bytes, false)
    }

    fn claim(&mut self, client: IpAddr, bytes: usize, is_overdraft: bool) -> Claim {
        if self.accounts.len() >= self.prune_at {
            self.accounts.retain(|_, account| Arc::strong_count(account) > 1);
            self.prune_at = 2 * self.accounts.len() + 64;
        }
        let open = || Arc::new(Account { bytes: AtomicUsize::new(0), totals: Arc::clone(&self.totals) });
        let account = Arc::clone(self.accounts.entry(client).or_insert_with(open));
        let claim = Claim { account, bytes: u32::try_from(bytes).unwrap_or(u32::MAX), is_overdraft };
        if is_overdraft {
            self.totals.overdraft_bytes.store(bytes.max(1), Relaxed);
        } else {
            claim.account.bytes.fetch_add(claim.bytes(), Relaxed);
            self.totals.bytes.fetch_add(claim.bytes(), Relaxed);
        }
        claim
    }

    /// Queues a waiter, or returns it if too many wait.
    pub(super) fn wait(&mut self, waiter: Waiter<W>) -> Result<(), Waiter<W>> {
        let own = self.queues.get(&waiter.client).map_or(0, VecDeque::len);
        if own + self.waiting >= WAITERS_MAX {
            return Err(waiter);
        }
        if own == 0 {
            self.turns.push_back(waiter.client);
        }
        self.waiting += 1;
        self.queues.entry(waiter.client).or_default().push_back(waiter);
        Ok(())
    }

    pub(super) fn waiting_clients(&self) -> impl Iterator<Item = &IpAddr> {
        self.turns.iter()
    }

    /// Whether a waiter may be able to proceed.
    pub(super) fn has_news(&self) -> bool {
        self.waiting > 0 && self.totals.has_shrunk.load(Relaxed)
    }

    /// Whether a claim of `client` is in the way of a waiter.
    pub(super) fn is_wanted(&self, client: IpAddr, is_overdraft: bool) -> bool {
        let is_nearly_full = self.totals.bytes.load(Relaxed) > self.limit_bytes / 4 * 3;
        self.waiting > 0 && (is_overdraft || is_nearly_full || self.queues.contains_key(&client))
    }

    /// Returns the next waiter with its claim, or without one if it has waited too long.
    pub(in crate::server) fn pop(&mut self, now: Instant) -> Option<(Waiter<W>, Option<Claim>)> {
        self.totals.has_shrunk.store(false, Relaxed);
        let is_free = self.totals.overdraft_bytes.load(Relaxed) == 0;
        let ends =
            |first: &Waiter<W>| is_free || self.fits(first.client, first.bytes) || now.since(first.since) >= WAIT_MAX;
        let at =
            self.turns.iter().position(|client| self.queues.get(client).and_then(VecDeque::front).is_some_and(ends))?;
        let client = self.turns[at];
        let queue = self.queues.get_mut(&client)?;
        let (waiter, is_last) = (queue.pop_front()?, queue.is_empty());
        let claim = self.take_any(client, waiter.bytes, true);
        self.waiting -= 1;
        if is_last {
            self.queues.remove(&client);
            self.turns.remove(at);
        } else if claim.is_some() {
            self.turns.remove(at);
            self.turns.push_back(client);
        }
        Some((waiter, claim))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn client(nth: u8) -> IpAddr {
        [10, 0, 0, nth].into()
    }

    #[test]
    fn a_client_has_half_of_the_pool() {
        let mut pool = Pool::<()>::new(100);
        let claims = [(1, 50), (1, 1), (2, 50), (3, 1)].map(|(nth, bytes)| pool.take(client(nth), bytes));
        assert_eq!(claims.each_ref().map(Option::is_some), [true, false, true, false]);
        drop(claims);
        assert_eq!(pool.bytes(), 0);
    }

    #[test]
    fn the_overdraft_goes_to_the_clients_in_turn_and_waits_end() {
        let (mut pool, now) = (Pool::new(100), Instant::ZERO);
        let mut held = pool.take_any(client(1), 500, false);
        for (nth, work) in [(1, 'a'), (1, 'b'), (2, 'c')] {
            assert!(pool.wait(Waiter { client: client(nth), bytes: 500, since: now, work }).is_ok());
        }
        for expected in ['a', 'c'] {
            assert!(pool.pop(now).is_none() && !pool.has_news() && pool.take(client(1), 50).is_some());
            drop(held.take().unwrap());
            assert!(pool.has_news() && pool.take_any(client(3), 500, false).is_none());
            let (waiter, claim) = pool.pop(now).unwrap();
            assert_eq!(waiter.work, expected);
            held = claim;
        }
        assert!(matches!(pool.pop(now + WAIT_MAX), Some((Waiter { work: 'b', .. }, None))));
    }

    #[test]
    fn floods_leave_room_for_a_client_that_has_little() {
        let (mut pool, mut claims) = (Pool::<()>::new(1 << 20), Vec::new());
        for nth in 1..50 {
            claims.extend(std::iter::from_fn(|| pool.take_sparingly(client(nth), 1000)));
        }
        assert!(claims.len() < 1000 && pool.take_sparingly(client(50), 1000).is_some());
    }
}
