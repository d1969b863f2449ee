//! Finds the memory that this process may use: the least of the machine's, its cgroups' and its resource limits.
//! Warns when a snapshot may not fit into it.

use std::path::Path;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use rustix::process::{Resource, getrlimit};

use super::procfs::resident_bytes;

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
        log::warn!(target: "holdfast::edge::memory", "{text}");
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

/// Returns the limit in bytes, given `limits.memory`.
pub(in crate::edge) fn effective(configured: usize) -> usize {
    if configured > 0 {
        return configured.max(LIMIT_BYTES_MIN);
    }
    let machine = rustix::system::sysinfo();
    let limits = [
        u64::try_from(u128::from(machine.totalram) * u128::from(machine.mem_unit)).ok(),
        of_cgroups(|path| std::fs::read_to_string(path).ok()),
        getrlimit(Resource::Data).current,
        // Stacks and the allocator reserve much address space that they never use.
        getrlimit(Resource::As).current.map(|bytes| bytes / 2),
    ];
    let least = limits.into_iter().flatten().min().and_then(|bytes| usize::try_from(bytes).ok());
    least.unwrap_or(usize::MAX).max(LIMIT_BYTES_MIN)
}

/// Returns the least limit of this process's cgroup and its ancestors, in either version (`cgroups(7)`).
fn of_cgroups(read: impl Fn(&Path) -> Option<String>) -> Option<u64> {
    let mut limits = Vec::new();
    for line in read(Path::new("/proc/self/cgroup"))?.lines() {
        let Some((controllers, group)) = line.split_once(':').and_then(|(_, rest)| rest.split_once(":/")) else {
            continue;
        };
        let (root, files): (_, &[&str]) = match controllers {
            "" => ("/sys/fs/cgroup", &["memory.max", "memory.high"]),
            _ if controllers.split(',').any(|name| name == "memory") => {
                ("/sys/fs/cgroup/memory", &["memory.limit_in_bytes"])
            }
            _ => continue,
        };
        for folder in Path::new(group).ancestors().map(|group| Path::new(root).join(group)) {
            limits.extend(files.iter().filter_map(|file| read(&folder.join(file))?.trim().parse::<u64>().ok()));
        }
    }
    limits.into_iter().min()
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
    fn the_least_limit_of_the_cgroup_and_its_ancestors_applies() {
        for (groups, limit) in
            [("0::/a/b\n", Some(700)), ("5:cpu:/a\n4:memory:/docker/x\n", Some(300)), ("0::/\n", None)]
        {
            let files = [
                ("/proc/self/cgroup", groups),
                ("/sys/fs/cgroup/a/b/memory.max", "max\n"),
                ("/sys/fs/cgroup/a/b/memory.high", "900\n"),
                ("/sys/fs/cgroup/a/memory.max", "700\n"),
                ("/sys/fs/cgroup/memory/memory.limit_in_bytes", "300\n"),
            ];
            let read =
                |path: &Path| files.iter().find(|(name, _)| Path::new(name) == path).map(|file| file.1.to_owned());
            assert_eq!(of_cgroups(read), limit);
        }
    }
}
