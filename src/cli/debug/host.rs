//! Collects information about the host that this program runs on.

use std::fs;
use std::path::Path;
use std::thread;

use serde_json::{Map, Value, json};

/// Paths whose free space is reported.
const DISK_PATHS: [&str; 3] = ["/", "/var/lib/holdfast", "/tmp"];
/// Lines of `/proc/meminfo` that are reported.
const MEMORY: [&str; 4] = ["MemTotal", "MemFree", "MemAvailable", "SwapFree"];

/// Returns the host's name, kernel, CPU count, load, memory and disk space.
pub(super) fn host_info() -> Value {
    let name = rustix::system::uname();
    let text = |part: &std::ffi::CStr| part.to_string_lossy().into_owned();
    let space: Map<String, Value> =
        DISK_PATHS.iter().filter_map(|place| Some(((*place).to_owned(), disk_space(place)?))).collect();
    let load = fs::read_to_string("/proc/loadavg").unwrap_or_default();
    json!({
        "host": text(name.nodename()), "system": text(name.sysname()), "kernel": text(name.release()),
        "machine": text(name.machine()), "cpus": thread::available_parallelism().map_or(0, usize::from),
        "load": load.split_whitespace().take(3).collect::<Vec<_>>(),
        "memory": memory(&fs::read_to_string("/proc/meminfo").unwrap_or_default()), "disks": space,
    })
}

fn disk_space(place: &str) -> Option<Value> {
    if !Path::new(place).is_dir() {
        return None;
    }
    let found = rustix::fs::statvfs(place).ok()?;
    let bytes = |blocks: u64| blocks.saturating_mul(found.f_frsize);
    Some(json!({ "bytes": bytes(found.f_blocks), "free_bytes": bytes(found.f_bavail) }))
}

fn memory(info: &str) -> Value {
    let lines = info.lines().filter_map(|line| line.split_once(':'));
    let reported = lines.filter(|(name, _)| MEMORY.contains(name));
    Value::Object(reported.map(|(name, value)| (name.to_owned(), value.trim().into())).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_machine_is_described() {
        let info = host_info();
        assert!(info["cpus"].as_u64().unwrap() > 0 && info["kernel"].as_str().is_some_and(|text| !text.is_empty()));
        assert!(info["disks"]["/"]["bytes"].as_u64().unwrap() > 0, "{info}");
        assert_eq!(memory("MemTotal:  8 kB\nBuffers: 1 kB\n"), json!({ "MemTotal": "8 kB" }));
    }
}
