//! Samples the host's statistics as Nomad's `HostStats`, on a thread of its own because a file system may block.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use std::{fs, io, thread};

use crossbeam_channel::Sender;

use super::host_info::{core_lines, core_mhz, meminfo_bytes, read_proc};
use crate::edge::sys::clock;
use crate::server::io::NodeInput;
use crate::wire::msgpack::Msg;
use crate::wire_structs;

/// Time over which the use of the CPUs is measured.
const CPU_WINDOW: Duration = Duration::from_millis(250);
/// Maximum number of requests that wait for a sample.
const WAITING_MAX: usize = 256;
/// Maximum number of file systems that are reported.
const DISKS_MAX: usize = 64;

wire_structs! {
    /// The statistics of a host.
    pub struct HostStats {
        memory: Memory = "Memory",
        cores: Vec<Core> = "CPU",
        disks: Vec<Disk> = "DiskStats",
        /// The root file system, since the node has no directory of allocations.
        main_disk: Disk = "AllocDirStats",
        uptime_seconds: u64 = "Uptime",
        unix_nanos: i64 = "Timestamp",
        used_mhz: f64 = "CPUTicksConsumed",
    }
    /// The use of the memory, in bytes.
    pub struct Memory {
        total: u64 = "Total",
        available: u64 = "Available",
        used: u64 = "Used",
        free: u64 = "Free",
    }
    /// The use of one core, in percent.
    pub struct Core {
        name: String = "CPU",
        user: f64 = "User",
        system: f64 = "System",
        idle: f64 = "Idle",
        busy: f64 = "TotalPercent",
        used_mhz: f64 = "TotalTicks",
    }
    /// The use of one file system, in bytes.
    pub struct Disk {
        device: String = "Device",
        mountpoint: String = "Mountpoint",
        size: u64 = "Size",
        used: u64 = "Used",
        available: u64 = "Available",
        used_percent: f64 = "UsedPercent",
        inodes_used_percent: f64 = "InodesUsedPercent",
    }
}

/// Handle to the sampling thread.
pub(super) struct Sampler {
    requests: Sender<()>,
}

impl Sampler {
    /// Starts the thread. It calls `reply` once per request, until that returns `false`.
    pub(super) fn start(reply: impl Fn(NodeInput) -> bool + Send + 'static) -> io::Result<Sampler> {
        let (requests, receiver) = crossbeam_channel::bounded::<()>(WAITING_MAX);
        thread::Builder::new().name("host-stats".to_owned()).spawn(move || {
            while receiver.recv().is_ok() {
                let result = sample().map(|stats| stats.to_bytes());
                // Requests that arrived meanwhile share the sample.
                let count = 1 + receiver.try_iter().take(WAITING_MAX).count();
                if !(0..count).all(|_| reply(NodeInput::HostStats(result.clone()))) {
                    return;
                }
            }
        })?;
        Ok(Sampler { requests })
    }

    /// Requests a sample.
    pub(super) fn sample(&self) -> Result<(), String> {
        self.requests.try_send(()).map_err(|_| "too many requests wait for the host's statistics".to_owned())
    }
}

fn sample() -> Result<HostStats, String> {
    let before = read_proc("/proc/stat")?;
    thread::sleep(CPU_WINDOW);
    let after = read_proc("/proc/stat")?;
    let cores = cores(&before, &after, core_mhz(&fs::read_to_string("/proc/cpuinfo").unwrap_or_default()));
    let meminfo = read_proc("/proc/meminfo")?;
    let [total, available, free] = ["MemTotal", "MemAvailable", "MemFree"].map(|name| meminfo_bytes(&meminfo, name));
    let mounts = read_proc("/proc/self/mounts")?;
    let disks: Vec<Disk> = local_mounts(&mounts).into_iter().filter_map(disk).collect();
    let uptime = read_proc("/proc/uptime")?;
    Ok(HostStats {
        memory: Memory { total, available, used: total.saturating_sub(available), free },
        used_mhz: cores.iter().map(|core| core.used_mhz).sum(),
        cores,
        main_disk: disks.first().cloned().unwrap_or_default(),
        disks,
        uptime_seconds: uptime.split('.').next().and_then(|seconds| seconds.parse().ok()).unwrap_or(0),
        unix_nanos: clock::wall().unix_nanos(),
    })
}

fn percent(part: u64, whole: u64) -> f64 {
    if whole == 0 { 0.0 } else { 100.0 * part as f64 / whole as f64 }
}

/// Computes the use of each core between two readings of `/proc/stat`.
fn cores(before: &str, after: &str, core_mhz: u64) -> Vec<Core> {
    let earlier: BTreeMap<&str, &str> = core_lines(before).collect();
    let counter = |line: &str, nth: usize| line.split(' ').nth(nth).and_then(|n| n.parse::<u64>().ok()).unwrap_or(0);
    let core = |(name, now): (&str, &str)| {
        let then = earlier.get(name)?;
        // The counters after these eight, those of guests, are contained in the first two (`proc_stat(5)`).
        let ticks: [u64; 8] = std::array::from_fn(|nth| counter(now, nth).saturating_sub(counter(then, nth)));
        let [user, nice, system, idle, iowait, ..] = ticks;
        let all: u64 = ticks.iter().sum();
        let busy = percent(all - idle - iowait, all);
        let (user, system) = (percent(user + nice, all), percent(system, all));
        let used_mhz = busy / 100.0 * core_mhz as f64;
        Some(Core { name: name.to_owned(), user, system, idle: 100.0 - busy, busy, used_mhz })
    };
    core_lines(after).filter_map(core).collect()
}

/// Returns the device and the mount point of the root and of each file system on a local disk, from the text of
/// `/proc/self/mounts`. Network file systems are left out, because asking them may block forever.
pub(super) fn local_mounts(mounts: &str) -> Vec<(String, String)> {
    let mut by_point = BTreeMap::new();
    for line in mounts.lines() {
        if let [device, point, kind, ..] = line.split(' ').collect::<Vec<_>>()[..] {
            // A later mount hides an earlier one at the same place.
            by_point.insert(point, (device, kind));
        }
    }
    let is_disk = |device: &str, kind: &str| kind == "zfs" || device.starts_with("/dev/") && kind != "squashfs";
    let local = by_point.into_iter().filter(|(point, (device, kind))| *point == "/" || is_disk(device, kind));
    // A sandbox mounts parts of one file system in many places.
    let mut seen = BTreeSet::new();
    let distinct = local.filter(|(_, (device, _))| seen.insert(*device)).take(DISKS_MAX);
    distinct.map(|(point, (device, _))| (device.to_owned(), point.replace("\\040", " "))).collect()
}

fn disk((device, mountpoint): (String, String)) -> Option<Disk> {
    let found = rustix::fs::statvfs(mountpoint.as_str()).ok()?;
    let bytes = |blocks: u64| blocks.saturating_mul(found.f_frsize);
    let (used, available) = (bytes(found.f_blocks.saturating_sub(found.f_bfree)), bytes(found.f_bavail));
    Some(Disk {
        device,
        mountpoint,
        size: bytes(found.f_blocks),
        used,
        available,
        used_percent: percent(used, used.saturating_add(available)),
        inodes_used_percent: percent(found.f_files.saturating_sub(found.f_ffree), found.f_files),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_request_gets_the_statistics_of_this_machine() {
        let (sender, answers) = crossbeam_channel::unbounded();
        let sampler = Sampler::start(move |input| sender.send(input).is_ok()).unwrap();
        (0..3).for_each(|_| sampler.sample().unwrap());
        for _ in 0..3 {
            let answer = answers.recv_timeout(Duration::from_secs(30)).unwrap();
            let NodeInput::HostStats(Ok(bytes)) = answer else { panic!("{answer:?}") };
            let stats = HostStats::from_bytes(&bytes).unwrap();
            assert!(stats.memory.total > stats.memory.used && stats.memory.used > 0 && stats.uptime_seconds > 0);
            assert_eq!((stats.cores[0].name.as_str(), stats.main_disk.mountpoint.as_str()), ("cpu0", "/"));
        }
    }

    #[test]
    fn cores_are_measured_between_two_readings() {
        let before = "cpu0 10 0 10 10 0 0 0 0 0 0\ncpu1 5 5 5 5 5 5 5 5\n";
        let after = "cpu0 30 5 35 50 10 0 0 0 20 0\ncpu1 5 5 5 5 4 5 5 5\ncpu2 1 1 1 1\n";
        let found = cores(before, after, 2000);
        let found: Vec<[f64; 4]> = found.iter().map(|c| [c.user, c.system, c.idle, c.used_mhz]).collect();
        assert_eq!(found, [[25.0, 25.0, 50.0, 1000.0], [0.0, 0.0, 100.0, 0.0]]);
    }

    #[test]
    fn each_local_disk_is_listed_once() {
        let mounts = "/dev/a /etc ext4 ro\n/dev/a / ext4 ro\nproc /proc proc rw\nnas:/x /mnt nfs rw\n\
                      /dev/b /my\\040data xfs rw\n/dev/c /home ext4 rw\ntmpfs /home tmpfs ro\n";
        let found: Vec<String> = local_mounts(mounts).iter().map(|(device, at)| format!("{device} {at}")).collect();
        assert_eq!(found, ["/dev/a /", "/dev/b /my data"]);
    }
}
