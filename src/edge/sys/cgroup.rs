//! Finds the memory limit of this process's cgroup, in either version (`cgroups(7)`, `cgroup_namespaces(7)`).
//!
//! A container mounts only its own part of a hierarchy, so the cgroup's directory is found through the table of mounts.
//! Version 2 does not show the limits above that part.

use std::path::{Component, Path, PathBuf};

#[derive(Clone, Copy, PartialEq)]
enum Version {
    One,
    Two,
}

/// A mount of a hierarchy that may have the memory controller.
struct Mount {
    version: Version,
    /// The cgroup that is mounted. Like the paths in `/proc/self/cgroup`, it is relative to the cgroup namespace.
    root: PathBuf,
    point: PathBuf,
}

/// Returns the least limit of this process's cgroup and its ancestors, in bytes. `read` returns the text of a file.
pub(super) fn memory_limit(read: &impl Fn(&Path) -> Option<String>) -> Option<u64> {
    let (groups, mounts) = (read(Path::new("/proc/self/cgroup"))?, read(Path::new("/proc/self/mountinfo"))?);
    let mut limits = Vec::new();
    for mount in mounts.lines().filter_map(Mount::parse) {
        let Some(own) = groups.lines().find_map(|line| mount.folder_of(line)) else { continue };
        for folder in own.ancestors().take_while(|folder| folder.starts_with(&mount.point)) {
            // Without a limit, version 2 says "max" and version 1 gives a number beyond any machine's memory.
            let number = |file: &str| read(&folder.join(file))?.trim().parse::<u64>().ok();
            if mount.version == Version::Two {
                // Above `memory.high` the kernel throttles a process until it is of no use.
                limits.extend(["memory.max", "memory.high"].into_iter().filter_map(number));
            } else if let Some(limit) = read(&folder.join("memory.stat")).as_deref().and_then(hierarchical_limit) {
                limits.push(limit);
                break;
            } else {
                limits.extend(number("memory.limit_in_bytes"));
            }
        }
    }
    limits.into_iter().min()
}

/// Returns the limit in a `memory.stat` of version 1. It covers all ancestors that count, mounted or not.
fn hierarchical_limit(stat: &str) -> Option<u64> {
    stat.lines().find_map(|line| line.strip_prefix("hierarchical_memory_limit ")?.parse().ok())
}

fn names_memory(list: &str) -> bool {
    list.split(',').any(|name| name == "memory")
}

impl Mount {
    /// Parses a line of `/proc/self/mountinfo` (`proc(5)`). Returns `None` for any other mount.
    fn parse(line: &str) -> Option<Mount> {
        let (place, source) = line.split_once(" - ")?;
        let version = match source.split(' ').collect::<Vec<_>>()[..] {
            ["cgroup2", ..] => Version::Two,
            ["cgroup", _, options, ..] if names_memory(options) => Version::One,
            _ => return None,
        };
        let mut paths = place.split(' ').skip(3).map(unescape);
        Some(Mount { version, root: paths.next()?, point: paths.next()? })
    }

    /// Returns the directory of the cgroup in a line of `/proc/self/cgroup`, or else of a mounted ancestor.
    /// Returns `None` if the cgroup is not below this mount.
    fn folder_of(&self, line: &str) -> Option<PathBuf> {
        let (controllers, group) = line.split_once(':')?.1.split_once(':')?;
        if !(if self.version == Version::One { names_memory(controllers) } else { controllers.is_empty() }) {
            return None;
        }
        let is_up = |part: Component| part == Component::ParentDir;
        if let Ok(below) = Path::new(group).strip_prefix(&self.root) {
            return (!below.components().any(is_up)).then(|| self.point.join(below));
        }
        // A mount from outside the namespace has a root such as `/../..`, which hides the names in between.
        self.root.components().skip(1).all(is_up).then(|| self.point.clone())
    }
}

/// Decodes a path in the table of mounts. The names of systemd's cgroups often have a backslash.
fn unescape(field: &str) -> PathBuf {
    field.replace("\\040", " ").replace("\\011", "\t").replace("\\012", "\n").replace("\\134", "\\").into()
}

#[cfg(test)]
mod tests {
    use super::*;

    const V1: &str = "cgroup cgroup rw,memory";
    const V2: &str = "cgroup2 cgroup2 rw,nsdelegate";

    /// Returns the limit if `root` is mounted at `/cg`, which has `files`.
    fn limit(groups: &str, (root, kind): (&str, &str), files: &[(&str, &str)]) -> Option<u64> {
        let mounts = format!("7 1 0:3 / /cpu rw - cgroup cgroup rw,cpu\n8 1 0:4 {root} /cg rw shared:9 - {kind}\n");
        memory_limit(&|path: &Path| match path.to_str()? {
            "/proc/self/cgroup" => Some(groups.to_owned()),
            "/proc/self/mountinfo" => Some(mounts.clone()),
            _ => files.iter().find(|file| Path::new("/cg").join(file.0) == path).map(|file| format!("{}\n", file.1)),
        })
    }

    #[test]
    fn version_2_takes_the_least_limit_from_the_cgroup_up_to_the_mount() {
        let files = [
            ("memory.max", "800"),
            ("a/memory.max", "700"),
            ("a/b/memory.max", "max"),
            ("a/b/memory.high", "900"),
            ("c:d/memory.high", "600"),
        ];
        for (group, root, expected) in [
            ("/a/b", "/", Some(700)),
            ("/c:d", "/", Some(600)),
            // A container with a cgroup namespace, and two without.
            ("/", "/", Some(800)),
            ("/docker/x/a/b", "/docker/x", Some(700)),
            ("/machine\\x2d1 2/a", "/machine\\134x2d1\\0402", Some(700)),
            // The mount was made outside the namespace.
            ("/a", "/../..", Some(800)),
            ("/../a", "/..", Some(700)),
            // The mount shows other cgroups only.
            ("/../a", "/", None),
            ("/docker/xy", "/docker/x", None),
        ] {
            assert_eq!(limit(&format!("1:cpu:/a\n0::{group}\n"), (root, V2), &files), expected, "{group} in {root}");
        }
        assert_eq!(limit("0::/\n", ("/", V2), &[("memory.max", "max")]), None);
    }

    #[test]
    fn version_1_takes_the_limit_of_ancestors_outside_the_container() {
        let groups = "5:cpu:/\n4:memory:/pod/x/unit\n0::/\n";
        let unlimited = ("unit/memory.limit_in_bytes", "9223372036854771712");
        let stat = ("unit/memory.stat", "rss 1\nhierarchical_memory_limit 300\nhierarchical_memsw_limit 400");
        assert_eq!(limit(groups, ("/pod/x", V1), &[unlimited, stat]), Some(300));
        // Without `memory.use_hierarchy`, an ancestor's limit does not apply.
        let parent = ("memory.limit_in_bytes", "200");
        assert_eq!(limit(groups, ("/pod/x", V1), &[unlimited, stat, parent]), Some(300));
        assert_eq!(limit(groups, ("/pod/x", V1), &[unlimited, parent]), Some(200));
    }
}
