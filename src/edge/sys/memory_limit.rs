//! Finds the memory that this process may use: the least of the machine's, its cgroups' and its resource limits.
//! Warns when a snapshot may not fit into it.

use std::path::Path;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use super::procfs::{self, resident_bytes};
use super::{address_space, cgroup};

/// A number of bytes, and the name of what sets it.
type Limit = (u64, &'static str);

/// The least limit that is assumed, in bytes. The budget of a smaller one would not hold ordinary traffic.
const LIMIT_BYTES_MIN: usize = 64 * 1024 * 1024;

/// The limit that [`check_loading`] compares with; 0 outside a server, and once it has warned.
static WATCHED_BYTES: AtomicUsize = AtomicUsize::new(0);

/// Enables [`check_loading`].
pub(in crate::edge) fn watch_loading(memory_bytes: usize) {
    WATCHED_BYTES.store(memory_bytes, Relaxed);
}

/// Warns once if memory is short for `more_bytes` of a snapshot. Health can report only data that has been loaded.
pub(in crate::edge) fn check_loading(more_bytes: usize) {
    if let Some(text) = loading_warning(&WATCHED_BYTES, || resident_bytes() + more_bytes as u64) {
        log::warn!("{text}");
    }
}

fn loading_warning(watched: &AtomicUsize, needed_bytes: impl FnOnce() -> u64) -> Option<String> {
    let limit = watched.load(Relaxed);
    (limit > 0 && needed_bytes() > limit as u64 / 2).then(|| {
        watched.store(0, Relaxed);
        let mib = limit >> 20;
        format!("loading the data takes over half of limits.memory ({mib} MiB): if this server dies, give it more")
    })
}

/// Checks that the resource limits leave room for the least budget.
///
/// # Errors
/// A limit is too low. The message names it.
pub(in crate::edge) fn check_room(handler_threads: usize) -> Result<(), String> {
    for limit in address_space::limits() {
        let reserved_bytes = limit.reserved_bytes(handler_threads);
        if limit.usable_bytes(handler_threads) < LIMIT_BYTES_MIN as u64 {
            return Err(format!(
                "{} is {} MiB, but the program and its threads take {} MiB, and their work at least {} MiB more: raise \
                 that limit to 512 MiB or more",
                limit.name,
                limit.bytes >> 20,
                reserved_bytes >> 20,
                (LIMIT_BYTES_MIN / 3 * 4).div_ceil(1 << 20)
            ));
        }
    }
    Ok(())
}

/// The part of the process that plans with a limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::edge) enum Share {
    All,
    /// A server whose process also runs an agent.
    Server,
    /// That agent, which gets a quarter.
    Agent,
}

impl Share {
    fn of(self, bytes: usize) -> usize {
        let of_agent = (bytes / 4).max(LIMIT_BYTES_MIN);
        match self {
            Share::All => bytes,
            Share::Server => bytes.saturating_sub(of_agent),
            Share::Agent => of_agent,
        }
    }
}

/// Returns a share of the limit in bytes, given `limits.memory`, and logs where it comes from.
pub(in crate::edge) fn effective(configured: usize, handler_threads: usize, share: Share) -> usize {
    let mapped = address_space::limits().iter().map(|limit| (limit.usable_bytes(handler_threads), limit.name));
    let ((bytes, source), lower) = choose(configured as u64, resident_limit(), mapped.min());
    if share == Share::Server && bytes < 2 * LIMIT_BYTES_MIN as u64 {
        let [has, needs] = [bytes, 2 * LIMIT_BYTES_MIN as u64].map(|bytes| bytes >> 20);
        log::warn!("{source} allows {has} MiB of memory, but a server with an agent may use {needs} MiB: raise it");
    }
    let bytes = share.of(usize::try_from(bytes).unwrap_or(usize::MAX)).max(LIMIT_BYTES_MIN);
    let whose = match share {
        Share::All => "",
        Share::Server => " for the server",
        Share::Agent => " for the agent",
    };
    log::info!("planning with {} MiB of memory{whose}, set by {source}", bytes >> 20);
    if let Some((lower_bytes, name)) = lower.filter(|_| share != Share::Agent) {
        let [configured, mib] = [configured as u64 >> 20, lower_bytes >> 20];
        log::warn!("limits.memory is {configured} MiB, but {name} allows only {mib} MiB: lower it");
    }
    bytes
}

/// Returns the limit to plan with, and the least limit if `limits.memory` exceeds it. That key overrides the limit on
/// resident memory, which swap may extend, but not the limit on mappings.
fn choose(configured_bytes: u64, resident: Limit, mapped: Option<Limit>) -> (Limit, Option<Limit>) {
    let within_mapped = |limit: Limit| mapped.map_or(limit, |mapped| mapped.min(limit));
    let least = within_mapped(resident);
    match configured_bytes {
        0 => (least, None),
        bytes => (within_mapped((bytes, "limits.memory")), (bytes > least.0).then_some(least)),
    }
}

/// Returns the lesser of the machine's memory and the cgroup's limit.
fn resident_limit() -> Limit {
    let info = rustix::system::sysinfo();
    let total_bytes = u64::try_from(u128::from(info.totalram) * u128::from(info.mem_unit)).unwrap_or(u64::MAX);
    // LXCFS shows a container's limit in this file, also when it is that of a cgroup outside the container.
    let machine = (total_bytes.min(procfs::size_bytes("/proc/meminfo", "MemTotal").unwrap_or(u64::MAX)), "the machine");
    // The path of any mount may be invalid UTF-8.
    let read = |path: &Path| std::fs::read(path).ok().map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
    cgroup::memory_limit(&read).map_or(machine, |bytes| machine.min((bytes, "the cgroup")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn loading_warns_once_while_half_of_the_memory_is_left() {
        let watched = AtomicUsize::new(100 << 20);
        assert_eq!([50_u64, 51, 52].map(|mib| loading_warning(&watched, || mib << 20).is_some()), [false, true, false]);
    }

    #[test]
    fn the_key_overrides_the_cgroup_but_no_resource_limit() {
        let (cgroup, rlimit) = ((500, "cgroup"), (700, "rlimit"));
        assert_eq!(choose(0, cgroup, Some(rlimit)), (cgroup, None));
        assert_eq!(choose(0, (900, "machine"), Some(rlimit)), (rlimit, None));
        assert_eq!(choose(500, cgroup, None), ((500, "limits.memory"), None));
        assert_eq!(choose(600, cgroup, Some(rlimit)), ((600, "limits.memory"), Some(cgroup)));
        assert_eq!(choose(800, cgroup, Some(rlimit)), (rlimit, Some(cgroup)));
    }
}
