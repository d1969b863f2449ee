//! The status of a server's data disk, and the thresholds that all servers derive from it.
//!
//! The *floor* is `cluster.min_free_space`. The *reserve* is the floor plus the size of a snapshot, because the log can
//! only be dropped once a new snapshot has been written beside it. The floor itself is spent in steps: see [`Shortage`].

/// Free space on the disk that holds a server's data directory.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskStatus {
    /// Bytes that the server may still write.
    pub(crate) free_bytes: u64,
    /// `cluster.min_free_space` of its configuration, bytes; 0 for none.
    pub(crate) floor_bytes: u64,
    /// Whether space is low. The server then refuses writes, and does not lead while another server can.
    pub(crate) is_short: bool,
    /// Estimated size of a snapshot of the server's state.
    pub(crate) snapshot_bytes: u64,
    /// Bytes in snapshot files other than the newest: an older snapshot, which the server removes when it needs the
    /// space, and the part of the next one that is already written.
    pub(crate) surplus_bytes: u64,
}

/// A disk's shortage of space. Each level refuses more kinds of writes than the one before.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Shortage {
    /// The reserve is not free. Writes that may enlarge the state are refused.
    Reserve,
    /// Less than an eighth of the floor is free. Only deletions are accepted, and nothing expires.
    Critical,
    /// Less than a 32nd of the floor is free. The rest is kept for elections and small files.
    Exhausted,
}

/// Free space that a snapshot leaves to the log if there is no floor.
const DEFAULT_LOG_MARGIN_BYTES: u64 = 16 * 1024 * 1024;

impl DiskStatus {
    /// Whether space is so low that entries from the leader are refused too, if the other servers can do without this
    /// one. What remains is enough for a snapshot.
    pub(crate) fn is_full(&self) -> bool {
        self.is_short && self.usable_bytes() < self.full_bytes()
    }

    /// Returns the usable space below which the disk counts as full.
    pub(crate) fn full_bytes(&self) -> u64 {
        self.snapshot_bytes.saturating_add(self.floor_bytes / 2)
    }

    /// Returns the free space below which writes are refused, or 0 if there is no floor.
    pub(crate) fn reserve_bytes(&self) -> u64 {
        if self.floor_bytes == 0 { 0 } else { self.floor_bytes.saturating_add(self.snapshot_bytes) }
    }

    /// Returns the bytes that are free or available to the next snapshot.
    pub(crate) fn usable_bytes(&self) -> u64 {
        self.free_bytes.saturating_add(self.surplus_bytes)
    }

    /// Returns the bytes that remain free once the next snapshot is written.
    pub(crate) fn free_after_snapshot(&self) -> u64 {
        self.free_bytes.saturating_sub(self.snapshot_bytes.saturating_sub(self.surplus_bytes))
    }

    /// Returns the level of shortage, if the disk is short of space.
    pub(crate) fn shortage(&self) -> Option<Shortage> {
        self.is_short.then(|| match self.free_bytes {
            free if free < self.exhausted_bytes() => Shortage::Exhausted,
            free if free < self.critical_bytes() => Shortage::Critical,
            _ => Shortage::Reserve,
        })
    }

    /// Returns the threshold of [`Shortage::Critical`].
    pub(crate) fn critical_bytes(&self) -> u64 {
        self.floor_bytes / 8
    }

    /// Returns the threshold of [`Shortage::Exhausted`].
    pub(crate) fn exhausted_bytes(&self) -> u64 {
        self.floor_bytes / 32
    }

    /// Returns the free space that a snapshot must leave to the log. It is at most half of what is free, so that a
    /// small snapshot can replace a large one on a disk that is almost full.
    pub(crate) fn log_margin_bytes(&self) -> u64 {
        let margin = if self.floor_bytes == 0 { DEFAULT_LOG_MARGIN_BYTES } else { self.floor_bytes / 4 };
        margin.min(self.free_bytes / 2)
    }

    /// Returns whether a snapshot of `bytes` can be written without taking the space that the log needs.
    pub(crate) fn fits(&self, bytes: u64) -> bool {
        bytes <= self.free_bytes - self.log_margin_bytes()
    }

    /// Like [`DiskStatus::fits`], but counts the surplus snapshot files as free.
    pub(crate) fn fits_once_surplus_is_gone(&self, bytes: u64) -> bool {
        DiskStatus { free_bytes: self.usable_bytes(), ..*self }.fits(bytes)
    }

    /// Returns whether the free space has changed enough since the reading `before` to be evaluated again.
    pub(crate) fn has_moved_from(&self, before: u64) -> bool {
        let scale = if self.floor_bytes == 0 { 4 * DEFAULT_LOG_MARGIN_BYTES } else { self.floor_bytes };
        self.free_bytes.abs_diff(before) > scale.min(self.free_bytes) / 16
    }
}
