//! Counts the calls, bytes and refusals of each client over the last minutes, in bounded memory.
//!
//! A call finds its [`Account`] by a keyed hash when it arrives, and adds to it when it ends. Each minute, and whenever
//! there are too many, the accounts are emptied into that minute's rows, of which `ranking` keeps the heaviest.

pub(super) mod logged;
pub(super) mod ranking;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, VecDeque};
use std::hash::{BuildHasher, RandomState};
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use crate::base::time::Instant;

use self::ranking::{Label, Row, reduce};

/// Time that one set of rows covers.
const PERIOD: Duration = Duration::from_secs(60);
/// Time for which the rows of a period are reported after its end.
const RETENTION: Duration = Duration::from_secs(300);
/// Maximum number of accounts beyond those of calls in progress. Each takes about 220 bytes.
const ACCOUNTS_MAX: usize = 32_768;
/// Number of rows that a period keeps for each measure.
const RANKED_ROWS: usize = 256;

/// The counts of a label that are not in a row yet. Only the event loop uses them; atomics keep the server `Send`.
#[derive(Debug)]
pub(super) struct Account {
    pub(super) label: Label,
    counts: [AtomicU64; 4],
}

impl Account {
    /// Counts received bytes in the period that the meter has last begun.
    pub(super) fn add_bytes_in(&self, bytes: usize) {
        let [_, bytes_in, ..] = &self.counts;
        bytes_in.fetch_add(bytes as u64, Relaxed);
    }
}

/// An amount to add to an account.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Usage {
    pub(super) calls: usize,
    pub(super) bytes_in: usize,
    pub(super) bytes_out: usize,
    pub(super) refusals: usize,
}

impl Usage {
    pub(super) const REFUSAL: Usage = Usage { calls: 0, bytes_in: 0, bytes_out: 0, refusals: 1 };

    pub(super) fn call(bytes_in: usize, bytes_out: usize) -> Usage {
        Usage { calls: 1, bytes_in, bytes_out, refusals: 0 }
    }
}

/// A hash of all that determines a label. Its key is random, so a client cannot aim at the account of another.
#[derive(Clone, Copy)]
pub(super) struct Fingerprint {
    hash: u64,
    key: u64,
}

impl Fingerprint {
    /// Mixes in a word by a folded multiplication, which takes a twentieth of the instructions of SipHash.
    pub(super) fn with(self, word: u128) -> Fingerprint {
        let product = u128::from(word as u64 ^ self.hash) * u128::from((word >> 64) as u64 ^ self.key);
        Fingerprint { hash: product as u64 ^ (product >> 64) as u64, ..self }
    }

    pub(super) fn with_address(self, address: IpAddr) -> Fingerprint {
        self.with(match address {
            IpAddr::V4(v4) => u32::from_ne_bytes(v4.octets()).into(),
            IpAddr::V6(v6) => u128::from_ne_bytes(v6.octets()),
        })
    }

    #[inline]
    pub(super) fn with_bytes(self, bytes: &[u8]) -> Fingerprint {
        let (words, rest) = bytes.as_chunks();
        let mut last = [bytes.len() as u8; 16];
        last[..rest.len()].copy_from_slice(rest);
        words.iter().fold(self, |hash, word| hash.with(u128::from_ne_bytes(*word))).with(u128::from_ne_bytes(last))
    }
}

/// The accounts, and the rows of the last periods.
pub(super) struct UsageMeter {
    seed: Fingerprint,
    accounts: BTreeMap<u64, Arc<Account>>,
    /// Number of accounts that were in use when the others were last dropped.
    in_use: usize,
    current: Vec<Row>,
    current_end: Instant,
    /// The earlier periods with their ends, oldest first.
    past: VecDeque<(Instant, Vec<Row>)>,
}

impl Default for UsageMeter {
    fn default() -> UsageMeter {
        // Rows are sorted by label, so no output depends on the key.
        let random = RandomState::new();
        UsageMeter {
            seed: Fingerprint { hash: random.hash_one(0), key: random.hash_one(1) },
            accounts: BTreeMap::new(),
            in_use: 0,
            current: Vec::new(),
            current_end: Instant::ZERO,
            past: VecDeque::new(),
        }
    }
}

impl UsageMeter {
    /// Returns the fingerprint of a label that has only an address and a method.
    #[inline]
    pub(super) fn fingerprint(&self, address: IpAddr, method: &'static str) -> Fingerprint {
        self.seed.with_address(address).with(((method.len() as u128) << 64) | method.as_ptr().addr() as u128)
    }

    #[inline]
    pub(super) fn find(&self, fingerprint: Fingerprint) -> Option<Arc<Account>> {
        self.accounts.get(&fingerprint.hash).cloned()
    }

    /// Returns the account with this fingerprint, which is created if there is none.
    pub(super) fn open(&mut self, fingerprint: Fingerprint, label: Label) -> Arc<Account> {
        if self.accounts.len() >= self.in_use + ACCOUNTS_MAX {
            self.close_accounts();
        }
        let new = || Arc::new(Account { label, counts: Default::default() });
        Arc::clone(self.accounts.entry(fingerprint.hash).or_insert_with(new))
    }

    #[inline]
    pub(super) fn add(&mut self, now: Instant, account: &Account, usage: Usage) {
        if now >= self.current_end {
            self.begin_period(now);
        }
        let [calls, bytes_in, bytes_out, refusals] = &account.counts;
        let add = |count: &AtomicU64, more: usize| count.store(count.load(Relaxed).wrapping_add(more as u64), Relaxed);
        add(calls, usage.calls);
        add(bytes_in, usage.bytes_in);
        add(bytes_out, usage.bytes_out);
        if usage.refusals > 0 {
            add(refusals, usage.refusals);
        }
    }

    /// Counts traffic of which only the address is known. `kind` stands in for the method.
    pub(super) fn add_by_address(&mut self, now: Instant, address: IpAddr, kind: &'static str, usage: Usage) {
        let account = self.account_of_address(address, kind);
        self.add(now, &account, usage);
    }

    pub(super) fn account_of_address(&mut self, address: IpAddr, kind: &'static str) -> Arc<Account> {
        let label = || Label { address: Some(address.to_canonical()), method: kind.into(), ..Label::default() };
        let fingerprint = self.fingerprint(address, kind);
        self.find(fingerprint).unwrap_or_else(|| self.open(fingerprint, label()))
    }

    /// Returns the rows of the last minutes. A label has one for each period.
    pub(super) fn rows(&mut self, now: Instant) -> Vec<Row> {
        if now >= self.current_end {
            self.begin_period(now);
        }
        self.empty_accounts();
        let past = self.past.iter().filter(|(end, _)| now.since(*end) < RETENTION).flat_map(|(_, rows)| rows);
        past.chain(&self.current).cloned().collect()
    }

    #[cold]
    fn begin_period(&mut self, now: Instant) {
        self.close_accounts();
        self.past.push_back((self.current_end, std::mem::take(&mut self.current)));
        self.past.retain(|(end, _)| now.since(*end) < RETENTION);
        self.current_end = now + PERIOD;
    }

    /// Empties all accounts, and drops those that no call or stream holds.
    fn close_accounts(&mut self) {
        self.empty_accounts();
        self.accounts.retain(|_, account| Arc::strong_count(account) > 1);
        self.in_use = self.accounts.len();
    }

    fn empty_accounts(&mut self) {
        let mut rows = std::mem::take(&mut self.current);
        rows.extend(self.accounts.values().filter_map(|account| {
            let counts = account.counts.each_ref().map(|count| count.swap(0, Relaxed));
            (counts != [0; 4]).then(|| Row { label: account.label.clone(), counts })
        }));
        self.current = reduce(rows, RANKED_ROWS);
    }
}
