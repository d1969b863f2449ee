//! The bandwidth and latency of each host's connection to the other hosts, for a whole run.
//!
//! All of a host's connections share one queue, so bulk data on one delays the others. Traffic with clients is not
//! affected. Temporary slow paths are in `partitions.rs`.

use std::time::Duration;

use crate::base::rng::Rng;
use crate::base::time::Instant;
use crate::wire::entry::var::VarOpKind;

use super::clients::keepers::write;
use super::clients::variables::{FIRST_LOCK, VarRequest, VarWrite};
use super::context::SimContext;
use super::history::Request;
use super::host::machine::HostNumber;
use super::network::Party;
use super::options::Options;
use super::scenarios::Scenario;
use super::world::World;

/// Bytes that a sender can queue on one connection across a limited uplink, as in Linux's largest send buffer.
const BUFFER_BYTES: usize = 4 * 1024 * 1024;
/// Size of a large transaction: 64 values of 60 kB.
const TRANSACTION_BYTES: usize = 64 * 60_000;

/// One host's connection to the other hosts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Uplink {
    /// Rate at which the host sends.
    pub bits_per_second: u64,
    /// Delay of the bytes that the host sends. A round trip takes the sum of both hosts' delays.
    pub latency: Duration,
}

impl Uplink {
    /// Creates an uplink.
    pub fn new(bits_per_second: u64, latency: Duration) -> Uplink {
        Uplink { bits_per_second, latency }
    }
}

impl Options {
    /// Gives each host a slow uplink of its own in one of five seeds. The other options and seeds are unchanged.
    #[must_use]
    pub fn sometimes_on_slow_links(self) -> Options {
        let mut rng = Rng::from_seed(self.seed ^ 0x7570_6c69_6e6b_7300);
        if !rng.chance(1, 5) {
            return self;
        }
        let draw = |_| Uplink::new(1_250_000 << rng.below(7), rng.jitter(Duration::from_millis(25)));
        Options { uplinks: (0..self.machines()).map(draw).collect(), ..self }
    }

    /// Whether the limits must allow values of a megabyte, since the simulation has few paths for a large transaction.
    pub(super) fn has_large_values(&self) -> bool {
        self.drill == Some(Scenario::LargeTransactions)
    }

    /// Returns the size limit of a request and of a log entry.
    pub(super) fn max_message_bytes(&self) -> usize {
        if self.has_large_values() { 16 * 1024 * 1024 } else { 1024 * 1024 }
    }

    /// Returns the smallest buffer of a connection that this party dials.
    pub(super) fn least_buffer_bytes(&self, from: Party) -> usize {
        let is_limited = matches!(from, Party::Host(_)) && !self.uplinks.is_empty();
        let is_beside_sites = matches!(from, Party::Client(_)) && !self.site_sizes.is_empty();
        if is_limited || is_beside_sites || self.has_large_values() || self.has_full_memory { BUFFER_BYTES } else { 0 }
    }
}

impl SimContext {
    /// Queues bytes on their sender's uplink, and returns the time at which they have crossed it.
    pub(super) fn cross_uplinks(&mut self, from: Party, to: Party, bytes: u64) -> Instant {
        let (Party::Host(from), Party::Host(_)) = (from, to) else { return self.now };
        let Some(uplink) = self.options.uplinks.get(from) else { return self.now };
        let busy_until = self.network.busy_until.entry(from).or_default();
        *busy_until =
            self.now.max(*busy_until) + Duration::from_micros(bytes * 8_000_000 / uplink.bits_per_second.max(1));
        *busy_until + uplink.latency
    }
}

impl World {
    /// Runs one repetition of [`Scenario::LargeTransactions`].
    pub(super) fn send_large_transaction(&mut self, leader: HostNumber, follower: HostNumber) {
        const KIND: &str = "large transactions";
        let cx = &mut self.cx;
        let is_forwarded = cx.injected.get(KIND).is_some_and(|count| count % 2 == 1);
        cx.inject(KIND);
        // Other writes wait behind the transaction in the log.
        cx.record_fault(Duration::ZERO);
        let padding_bytes = TRANSACTION_BYTES / FIRST_LOCK;
        let writes = (0..FIRST_LOCK).map(|path| VarWrite { padding_bytes, ..write(cx, VarOpKind::Set, path) });
        let request = Request::Var(VarRequest::Txn(writes.collect()));
        self.administer(request, Some(if is_forwarded { follower } else { leader }));
    }
}
