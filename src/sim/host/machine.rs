//! A simulated host: its disk, keys, clock and address. A host outlives the server processes that run on it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::LazyLock;
use std::time::Duration;

use ring::digest::{SHA256, digest};

use crate::base::id::ReplicaId;
use crate::base::time::Instant;
use crate::server::io::ClusterFile;
use crate::wire::raft::SecretFile;

use super::disk::Disk;
use super::space::HostSpace;
use crate::sim::oracle::Oracle;

/// Index of a host.
pub(crate) type HostNumber = usize;

/// A host's monotonic clock, with an offset and drift relative to virtual time.
#[derive(Clone, Copy, Debug, Default)]
pub struct HostClock {
    /// The reading at the start of the simulation, in nanoseconds.
    pub(crate) offset: u64,
    /// Drift relative to virtual time, in parts per million.
    pub(crate) ppm: i64,
    /// Time for which a mutant stopped the clock, in nanoseconds.
    pub lost: u64,
}

const MILLION: u64 = 1_000_000;

impl HostClock {
    /// Returns the clock's reading at a virtual time.
    pub fn read(&self, world: Instant) -> Instant {
        // Split off the millions: 128-bit division is slow, and clocks are read all the time.
        let (millions, rest) = (world.as_nanos() / MILLION, world.as_nanos() % MILLION);
        let gone = i128::from(millions) * i128::from(self.rate()) + i128::from(rest * self.rate() / MILLION);
        let shown = i128::from(self.offset) + gone - i128::from(self.lost);
        Instant::from_nanos(u64::try_from(shown.max(0)).unwrap_or(u64::MAX))
    }

    /// Returns the earliest virtual time at which the clock reads at least `shown`.
    pub(crate) fn when(&self, shown: Instant) -> Instant {
        let gone = i128::from(shown.as_nanos()) - i128::from(self.offset) + i128::from(self.lost);
        let (gone, rate) = (u64::try_from(gone.max(0)).unwrap_or(u64::MAX), self.rate());
        Instant::from_nanos(
            (gone / rate).saturating_mul(MILLION).saturating_add((gone % rate * MILLION).div_ceil(rate)),
        )
    }

    /// Returns the nanoseconds counted per million nanoseconds of virtual time.
    fn rate(&self) -> u64 {
        MILLION.saturating_add_signed(self.ppm)
    }
}

/// A simulated host.
#[derive(Clone, Debug, Default)]
pub struct Host {
    /// The log and the snapshots.
    pub disk: Disk,
    /// The size of the disk, if it is limited, and its other contents.
    pub space: HostSpace,
    /// Private signing keys: seed by key ID.
    pub signing_keys: BTreeMap<String, [u8; 32]>,
    /// The keys whose files were set aside.
    pub(in crate::sim) deleted_keys: BTreeMap<String, [u8; 32]>,
    /// The contents of the cluster file.
    pub cluster: ClusterFile,
    /// The contents of the cluster secret file.
    pub secret: SecretFile,
    /// The entries that were written here since the last snapshot that was installed; never compacted.
    pub log: Oracle,
    /// Indexes of entries that were applied before their write was observed.
    pub unseen: BTreeSet<u64>,
    /// Minimum duration of a sync.
    pub sync_time: Duration,
    /// The next sync fails.
    pub disk_fails: bool,
    /// Offset of the wall clock, in nanoseconds.
    pub calendar_offset: i64,
    /// The monotonic clock.
    pub clock: HostClock,
    /// Index in the history of the process that runs here.
    pub incarnation: Option<usize>,
    /// Whether the host is retired and starts no more processes.
    pub gone: bool,
    /// The number that the server's IDs derive from, if that is not the host's own: after a wipe, or in a copy.
    pub identity: Option<usize>,
    /// The number that the address derives from, if that is not the host's own: after a replacement.
    pub(in crate::sim) address_number: Option<usize>,
    /// Number of times that the key which admits servers has changed in this server's settings.
    pub(in crate::sim) key_changes: u8,
}

/// The server's id.
pub(crate) fn server_id(host: HostNumber) -> String {
    format!("00000000-0000-4000-8000-{:012x}", host + 1)
}

/// Number of hosts whose replica IDs are cached; more than any simulation has.
const KEPT_IDS: usize = 16;

/// Returns the raft ID of a host's server in a cluster: the first bytes of the SHA-256 of its server ID.
pub(crate) fn replica_id(host: HostNumber) -> ReplicaId {
    static IDS: LazyLock<[ReplicaId; KEPT_IDS]> = LazyLock::new(|| std::array::from_fn(made_replica_id));
    IDS.get(host).copied().unwrap_or_else(|| made_replica_id(host))
}

fn made_replica_id(host: HostNumber) -> ReplicaId {
    let hash = digest(&SHA256, server_id(host).as_bytes());
    let number = hash.as_ref().first_chunk().map_or(0, |bytes| u64::from_be_bytes(*bytes));
    ReplicaId(number.max(1))
}

/// Returns the RPC address of a host's server.
pub(crate) fn address(host: HostNumber) -> String {
    format!("10.0.0.{}:4647", host + 1)
}

/// Returns the host with this RPC address.
pub(crate) fn host_of(address: &str) -> Option<HostNumber> {
    address.strip_prefix("10.0.0.")?.strip_suffix(":4647")?.parse::<usize>().ok()?.checked_sub(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_clock_reading_converts_back_to_world_time() {
        for (offset, ppm) in [(0, 0), (5_000_000_000, 0), (77, 500), (1 << 40, -500)] {
            let clock = HostClock { offset, ppm, lost: 0 };
            for nanos in [0, 1, 999, 1_000_000_007, 86_400_000_000_000] {
                let world = Instant::from_nanos(nanos);
                let shown = clock.read(world);
                let back = clock.when(shown);
                assert!(back <= world && clock.read(back) >= shown, "{offset} {ppm} {nanos}");
            }
        }
        assert_eq!(HostClock::default().read(Instant::from_nanos(9)), Instant::from_nanos(9));
    }

    #[test]
    fn addresses_map_back_to_their_hosts() {
        assert_eq!((0..9).map(|host| host_of(&address(host)).unwrap()).collect::<Vec<_>>(), (0..9).collect::<Vec<_>>());
        assert!(["", "10.0.0.0:4647", "10.0.0.x:4647", "10.0.0.1:4646"].iter().all(|text| host_of(text).is_none()));
        assert_ne!(replica_id(0), replica_id(1));
    }
}
