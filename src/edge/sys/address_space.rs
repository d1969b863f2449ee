//! Finds what `RLIMIT_AS` and `RLIMIT_DATA` leave for the heap (`getrlimit(2)`).
//!
//! These limits count mappings, whether or not their pages are used, and an allocation beyond them aborts the process.
//! So the program's files and the stacks of its threads are subtracted, and the allocator is kept from reserving more.

use std::sync::LazyLock;

use rustix::process::{Resource, getrlimit};

use super::procfs;

const MIB: u64 = 1024 * 1024;
/// The stack that the standard library maps for a thread.
const STACK_BYTES: u64 = 2 * MIB;
/// Threads beside `rpc.handler_threads`: six more handlers, the permanent threads, and some that come and go.
const OTHER_THREADS: u64 = 24;
/// The stacks of `rpc.handler_threads` may take one part in this many of a limit.
const HANDLER_PARTS: u64 = 32;
/// Unit to which the mappings at the start are rounded up, so that each start finds the same budget.
const MAPPED_UNIT_BYTES: u64 = 16 * MIB;

/// The limits that were set at the first call, which comes before the process grows.
static LIMITS: LazyLock<Vec<Limit>> = LazyLock::new(|| {
    let kinds =
        [(Resource::As, "RLIMIT_AS (ulimit -v)", "VmSize"), (Resource::Data, "RLIMIT_DATA (ulimit -d)", "VmData")];
    let find = |(resource, name, field)| {
        let bytes = getrlimit(resource).current?;
        let mapped_bytes = procfs::size_bytes("/proc/self/status", field).unwrap_or(4 * MAPPED_UNIT_BYTES);
        Some(Limit { name, bytes, mapped_bytes: mapped_bytes.next_multiple_of(MAPPED_UNIT_BYTES) })
    };
    kinds.into_iter().filter_map(find).collect()
});

/// A limit on the mappings of this process.
pub(super) struct Limit {
    pub(super) name: &'static str,
    pub(super) bytes: u64,
    /// The part that was taken at the start, mostly by the program and its libraries.
    mapped_bytes: u64,
}

impl Limit {
    /// Returns the bytes that are not available to the heap.
    pub(super) fn reserved_bytes(&self, handler_threads: usize) -> u64 {
        self.mapped_bytes + (handler_threads as u64 + OTHER_THREADS) * STACK_BYTES
    }

    /// Returns the memory to plan with. A quarter of the heap is left for the gaps between blocks and the unused
    /// capacity of buffers, which count here although they are not resident.
    pub(super) fn usable_bytes(&self, handler_threads: usize) -> u64 {
        self.bytes.saturating_sub(self.reserved_bytes(handler_threads)) / 4 * 3
    }
}

/// Returns the limits that are set.
pub(super) fn limits() -> &'static [Limit] {
    &LIMITS
}

/// Returns the greatest number of handler threads whose stacks the limits have room for.
pub(in crate::edge) fn handler_threads_max() -> usize {
    let count = limits().iter().map(|limit| (limit.bytes / HANDLER_PARTS / STACK_BYTES).max(1)).min();
    count.and_then(|count| usize::try_from(count).ok()).unwrap_or(usize::MAX)
}
