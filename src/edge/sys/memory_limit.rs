//! Finds the memory that this process may use: the least of the machine's, its cgroups' and its resource limits.

use std::path::Path;

use rustix::process::{Resource, getrlimit};

/// The least limit that is assumed, in bytes. The budget of a smaller one would not hold ordinary traffic.
const LIMIT_BYTES_MIN: usize = 64 * 1024 * 1024;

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
