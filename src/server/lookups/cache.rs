//! The last result of each lookup, as the body of a server's reply.
//!
//! A result is shown only while its token is known to be valid. Its index outlasts it, until the space is needed, so
//! that a lagging server is still recognized.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use crate::api::portions;
use crate::base::time::{Instant, WallTime};
use crate::wire::body::catalog::Endpoints;
use crate::wire::body::site::prepared::field;
use crate::wire::patch::has_field;

use super::expiry::Expiry;
use super::request::{Credentials, Key, Listing, Request, hash};

/// Time for which a result is used.
const AGE_MAX: Duration = Duration::from_secs(3600);
/// Maximum size of all entries, in bytes, if `limits.memory` allows it. One result may take half.
pub(super) const BYTES_MAX: usize = 16 << 20;
/// Estimated size of an entry's rows in the tables, in bytes.
const ENTRY_BYTES: usize = 512;

struct Entry {
    listing: Option<Listing>,
    index: u64,
    namespace: String,
    stored_at: Instant,
    /// False for a DNS result without instances. These make room first, since anybody can ask for countless names.
    can_answer: bool,
}

impl Entry {
    fn bytes(&self) -> usize {
        ENTRY_BYTES + self.namespace.len() + self.listing.as_ref().map_or(0, |listing| listing.body.len())
    }
}

/// The validity of a token, as a server has reported it.
struct Validity {
    expiry: Expiry,
    /// An index at which the token existed.
    index: u64,
    /// A lookup with these credentials, by which the servers can be asked again.
    request: Arc<Request>,
}

/// The results, of which the oldest make room for new ones.
#[derive(Default)]
pub(super) struct Cache {
    entries: BTreeMap<Key, Entry>,
    by_age: BTreeSet<(bool, Instant, Key)>,
    /// The known expiries of credentials that have an entry.
    expiries: BTreeMap<Credentials, Validity>,
    bytes: usize,
}

fn keys_of(credentials: Credentials) -> RangeInclusive<Key> {
    Key { credentials, arguments: [0; 32] }..=Key { credentials, arguments: [u8::MAX; 32] }
}

impl Cache {
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the index of the last result; 0 if there was none.
    pub(super) fn index(&self, key: &Key) -> u64 {
        self.entries.get(key).map_or(0, |entry| entry.index)
    }

    /// Returns the last result as it arrived. It may be shown only if the leader confirms it.
    pub(super) fn body(&self, key: &Key) -> Option<Arc<[u8]>> {
        Some(Arc::clone(&self.entries.get(key)?.listing.as_ref()?.body))
    }

    /// Parses a reply. Most replies equal the last result, and comparing is much faster than parsing.
    pub(super) fn parse(&self, key: &Key, body: &Arc<[u8]>) -> Option<Listing> {
        let last = self.entries.get(key).and_then(|entry| entry.listing.as_ref());
        match last.filter(|last| Arc::ptr_eq(&last.body, body) || last.body == *body) {
            Some(last) => Some(Listing { body: Arc::clone(body), meta: last.meta.clone() }),
            None => Listing::parse(Arc::clone(body)),
        }
    }

    /// Returns the last result, marked with its age, if it may be shown and has at least the index `index_min`.
    pub(super) fn get(&self, now: Instant, wall: WallTime, key: &Key, index_min: u64) -> Option<Arc<[u8]>> {
        self.expiries.get(&key.credentials).filter(|known| !known.expiry.has_passed(now, wall))?;
        let entry = self.entries.get(key).filter(|entry| entry.index >= index_min)?;
        let age = now.since(entry.stored_at);
        entry.listing.as_ref().filter(|_| age < AGE_MAX)?.aged(age)
    }

    /// Stores a result. Returns `false` instead if it is older than the stored one.
    ///
    /// `current_at` is a time at which the leader's state was no newer than the result. It lets the index fall, as
    /// after a restore at Nomad. In case the leader never answers in time, any server that has a leader may lower the
    /// index of an expired result.
    pub(super) fn store(
        &mut self,
        now: Instant,
        request: &Request,
        listing: &Listing,
        current_at: Option<Instant>,
        memory_bytes: usize,
    ) -> bool {
        let most_bytes = BYTES_MAX.min(portions::LOOKUPS.of(memory_bytes));
        let (key, index) = (request.key, listing.meta.index);
        // A query must not fail over to a site that has gone since, and its last result here is known to be wrong.
        if request.is_prepared && has_field(&listing.body, field::SITE) {
            self.forget(key);
            return true;
        }
        let has_fallen = |old: &Entry| {
            current_at.is_some_and(|at| at > old.stored_at)
                || (listing.meta.known_leader && now.since(old.stored_at) >= AGE_MAX)
        };
        let is_newer = |old: &Entry| old.index > index && !has_fallen(old);
        if self.entries.get(&key).is_some_and(is_newer) {
            return false;
        }
        self.remove(key);
        let can_answer = !Endpoints::is_empty_reply(&listing.body);
        // An empty list must not pass for the answer of a site that cannot be reached.
        let is_kept = listing.body.len() <= most_bytes / 2 && !(request.is_abroad && listing.is_empty());
        let listing = is_kept.then(|| listing.clone());
        let entry = Entry { listing, index, namespace: request.options.namespace.clone(), stored_at: now, can_answer };
        self.bytes += entry.bytes();
        self.entries.insert(key, entry);
        self.by_age.insert((can_answer, now, key));
        while self.bytes > most_bytes
            && let Some((_, _, oldest)) = self.by_age.pop_first()
        {
            self.forget(oldest);
        }
        true
    }

    /// Drops a result and its index, and with a caller's last one the expiry of its token.
    pub(super) fn forget(&mut self, key: Key) {
        self.remove(key);
        if self.entries.range(keys_of(key.credentials)).next().is_none() {
            self.expiries.remove(&key.credentials);
        }
    }

    fn remove(&mut self, key: Key) {
        if let Some(entry) = self.entries.remove(&key) {
            self.bytes -= entry.bytes();
            self.by_age.remove(&(entry.can_answer, entry.stored_at, key));
        }
    }

    /// Drops the caller's results that may cover a namespace in which it was refused; all of them for `*`. The others
    /// are withheld until [`Cache::set_expiry`] confirms that the token still exists.
    pub(super) fn refuse(&mut self, credentials: Credentials, namespace: &str) {
        self.expiries.remove(&credentials);
        for (_, entry) in self.entries.range_mut(keys_of(credentials)) {
            if namespace == "*" || entry.namespace == "*" || entry.namespace == namespace {
                self.bytes -= entry.listing.take().map_or(0, |listing| listing.body.len());
            }
        }
    }

    /// Whether results are withheld because the expiry of their token is unknown.
    pub(super) fn needs_expiry(&self, credentials: Credentials) -> bool {
        !self.expiries.contains_key(&credentials)
            && self.entries.range(keys_of(credentials)).any(|(_, entry)| entry.listing.is_some())
    }

    /// Returns an index at which the caller's token existed, if its results may be shown.
    pub(super) fn token_index(&self, credentials: Credentials) -> Option<u64> {
        self.expiries.get(&credentials).map(|known| known.index)
    }

    pub(super) fn set_expiry(&mut self, request: &Arc<Request>, expiry: Expiry, index: u64) {
        if self.needs_expiry(request.key.credentials) {
            self.expiries.insert(request.key.credentials, Validity { expiry, index, request: Arc::clone(request) });
        }
    }

    /// Returns a lookup for each of a token's credentials whose results may be shown.
    pub(super) fn requests_with(&self, token: &str) -> Vec<Arc<Request>> {
        let token = hash(token.as_bytes());
        self.expiries.range((token, [0; 32])..=(token, [u8::MAX; 32])).map(|(_, it)| Arc::clone(&it.request)).collect()
    }
}
