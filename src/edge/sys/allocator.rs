//! Makes glibc's allocator return freed memory to the kernel (`mallopt(3)`, `malloc_trim(3)`).

use std::ffi::c_int;
use std::sync::atomic::{AtomicU32, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use super::address_space;
use super::os::{malloc_trim, mallopt};

const M_TRIM_THRESHOLD: c_int = -1;
const M_MMAP_THRESHOLD: c_int = -3;
const M_ARENA_MAX: c_int = -8;

/// Free bytes at the end of a heap from which they are returned at once.
const HEAP_END_BYTES: c_int = 4 * 1024 * 1024;
/// Size from which a block is mapped by itself, and returned as soon as it is freed.
const MAPPED_BYTES: c_int = 2 * 1024 * 1024;
/// Resident bytes below which trimming is not worth a thread.
const SMALL_PROCESS_BYTES: u64 = 48 * 1024 * 1024;
/// Least and greatest pause before a round of trimming.
const PAUSE_MIN: Duration = Duration::from_secs(5);
const PAUSE_MAX: Duration = Duration::from_secs(30);
/// Rounds after the last activity, since a snapshot that is being written may free a state much later.
const ROUNDS: u32 = 6;

/// The rounds that the trimming thread has left. It runs while this is above 0.
static ROUNDS_LEFT: AtomicU32 = AtomicU32::new(0);

/// Fixes the thresholds, which glibc otherwise raises until each thread's heap keeps 64 MiB that no trimming reaches.
/// Must be called before the first thread starts.
pub(in crate::edge) fn configure() {
    mallopt(M_TRIM_THRESHOLD, HEAP_END_BYTES);
    mallopt(M_MMAP_THRESHOLD, MAPPED_BYTES);
    if !address_space::limits().is_empty() {
        // Each thread's own arena would reserve 64 MiB of address space. And the gaps in an arena stay mapped, although
        // the threads of the other arenas cannot use them.
        mallopt(M_ARENA_MAX, 1);
    }
}

/// Returns the free pages inside the heaps for a while, on a thread that ends once the calls stop.
pub(in crate::edge) fn trim_soon(resident_bytes: u64) {
    if resident_bytes >= SMALL_PROCESS_BYTES
        && ROUNDS_LEFT.swap(ROUNDS, Ordering::Relaxed) == 0
        && thread::Builder::new().name("trim".to_owned()).spawn(trim).is_err()
    {
        ROUNDS_LEFT.store(0, Ordering::Relaxed);
    }
}

/// Returns the free pages inside the heaps, ahead of work that takes much memory in a heap of its own.
pub(in crate::edge) fn trim_now() {
    malloc_trim(0);
}

fn trim() {
    let mut pause = PAUSE_MIN;
    loop {
        thread::sleep(pause);
        let began = Instant::now();
        malloc_trim(0);
        // Other threads wait for a heap while it is trimmed.
        pause = (began.elapsed() * 500).clamp(PAUSE_MIN, PAUSE_MAX);
        if ROUNDS_LEFT.fetch_sub(1, Ordering::Relaxed) == 1 {
            return;
        }
    }
}
