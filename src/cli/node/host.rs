//! The description of a node's machine: the attributes that its agent registered, and its current statistics.
//!
//! Source: Nomad `client/hoststats`.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::time::Duration;

use serde_json::{Value, json};

use crate::base::size;
use crate::base::time::format_duration;
use crate::cli::output;
use crate::wire_structs;

wire_structs! {
    /// Reply of ClientStats.Stats.
    pub struct HostStatsResponse {
        stats: Option<HostStats> = "HostStats",
    }

    /// The statistics that are displayed.
    pub struct HostStats {
        memory: Option<MemoryStats> = "Memory",
        cpus: Vec<CpuStats> = "CPU",
        disks: Vec<DiskStats> = "DiskStats",
        uptime_seconds: u64 = "Uptime",
    }

    /// Memory in bytes.
    pub struct MemoryStats {
        total: u64 = "Total",
        used: u64 = "Used",
    }

    /// The load of one CPU.
    pub struct CpuStats {
        idle_percent: f64 = "Idle",
    }

    /// The space of one file system, in bytes.
    pub struct DiskStats {
        mountpoint: String = "Mountpoint",
        size: u64 = "Size",
        used: u64 = "Used",
    }
}

/// Returns the labelled values that the attributes contain: address, operating system, CPUs and memory.
pub(super) fn host_info(attributes: &BTreeMap<String, String>) -> Vec<(&'static str, String)> {
    let joined = |names: &[&str]| {
        let values: Vec<&str> = names.iter().filter_map(|name| attributes.get(*name)).map(String::as_str).collect();
        output::clean(values.join(" ").trim())
    };
    let memory = attributes.get("memory.totalbytes").and_then(|bytes| bytes.parse().ok()).map(size::coarse);
    let mut host_info = vec![
        ("Address", joined(&["unique.network.ip-address"])),
        ("OS", joined(&["os.name", "os.version"])),
        ("Kernel", joined(&["kernel.name", "kernel.version", "cpu.arch"])),
        ("CPUs", joined(&["cpu.numcores"])),
        ("Memory", memory.unwrap_or_default()),
    ];
    host_info.retain(|(_, value)| !value.is_empty());
    host_info
}

impl HostStats {
    /// Returns the mean load of all CPUs.
    fn cpu_percent(&self) -> Option<f64> {
        let busy: f64 = self.cpus.iter().map(|cpu| 100.0 - cpu.idle_percent).sum();
        Some(busy / self.cpus.len() as f64).filter(|mean| mean.is_finite()).map(|mean| mean.clamp(0.0, 100.0))
    }

    pub(super) fn print(&self, out: &mut dyn Write) -> io::Result<()> {
        let mut rows = vec![("Uptime", format_duration(Duration::from_secs(self.uptime_seconds)))];
        rows.extend(self.cpu_percent().map(|percent| ("CPU", format!("{percent:.0}% used"))));
        let used = |used, total| format!("{} of {} used", size::coarse(used), size::coarse(total));
        rows.extend(self.memory.iter().map(|memory| ("Memory", used(memory.used, memory.total))));
        for disk in &self.disks {
            rows.push(("Disk", format!("{} on {}", used(disk.used, disk.size), output::or_dash(&disk.mountpoint))));
        }
        output::pairs(out, &rows)
    }

    pub(super) fn to_json(&self) -> Value {
        let disk = |disk: &DiskStats| json!({ "mountpoint": disk.mountpoint, "size_bytes": disk.size, "used_bytes": disk.used });
        json!({
            "uptime_seconds": self.uptime_seconds, "cpu_percent": self.cpu_percent(),
            "memory_total_bytes": self.memory.as_ref().map(|memory| memory.total),
            "memory_used_bytes": self.memory.as_ref().map(|memory| memory.used),
            "disks": self.disks.iter().map(disk).collect::<Vec<_>>(),
        })
    }
}
