//! Collects host information, under the attribute names of Nomad 2.0.5. It reads local files only.

use std::collections::BTreeMap;
use std::fs;

use super::stats::local_mounts;
use crate::edge::net::own_address::machine_addresses;

/// Maximum number of addresses that are reported. A host of containers may have thousands.
const ADDRESSES_MAX: usize = 32;
/// Clock rate of a core that reports none, as on many ARM machines, in MHz.
const UNKNOWN_CORE_MHZ: u64 = 1000;

/// Information about the machine.
#[derive(Clone, Debug)]
pub(super) struct HostInfo {
    pub(super) attributes: BTreeMap<String, String>,
    pub(super) cpu_cores: u32,
    /// Sum of the clock rates of the cores.
    pub(super) cpu_mhz: u64,
    pub(super) memory_mib: u64,
    pub(super) boot_id: String,
}

impl HostInfo {
    /// Reads the information. An attribute that the machine does not provide is left out.
    ///
    /// # Errors
    /// The boot ID, the size of the memory or the number of cores is hidden.
    pub(super) fn read() -> Result<HostInfo, String> {
        let boot_id = read_proc("/proc/sys/kernel/random/boot_id")?.trim().to_owned();
        let memory_bytes = meminfo_bytes(&read_proc("/proc/meminfo")?, "MemTotal");
        let cores = core_lines(&read_proc("/proc/stat")?).count();
        let cpu_cores = u32::try_from(cores).unwrap_or(u32::MAX);
        let cpuinfo = fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
        let core_mhz = core_mhz(&cpuinfo);
        let cpu_mhz = core_mhz * u64::from(cpu_cores);
        let release = fs::read_to_string("/etc/os-release").or_else(|_| fs::read_to_string("/usr/lib/os-release"));
        let release = release.unwrap_or_default();
        let os = |name: &str| value_of(&release, name, '=').unwrap_or_default().trim_matches(['"', '\'']).to_owned();
        let uname = rustix::system::uname();
        let machine = uname.machine().to_string_lossy().into_owned();
        let addresses: Vec<String> = machine_addresses().iter().take(ADDRESSES_MAX).map(ToString::to_string).collect();
        let mounts = local_mounts(&fs::read_to_string("/proc/self/mounts").unwrap_or_default());
        let attributes = [
            // `nomad node status` shows the use of this disk.
            ("unique.storage.volume", mounts.into_iter().next().map(|(device, _)| device).unwrap_or_default()),
            ("unique.hostname", uname.nodename().to_string_lossy().into_owned()),
            ("unique.network.ip-addresses", addresses.join(",")),
            ("kernel.name", uname.sysname().to_string_lossy().to_lowercase()),
            ("kernel.version", uname.release().to_string_lossy().into_owned()),
            ("cpu.arch", go_architecture(&machine).to_owned()),
            ("kernel.arch", machine),
            ("os.name", os("ID")),
            ("os.version", os("VERSION_ID")),
            ("cpu.numcores", cpu_cores.to_string()),
            ("cpu.modelname", value_of(&cpuinfo, "model name", ':').unwrap_or_default().to_owned()),
            ("cpu.frequency", core_mhz.to_string()),
            ("cpu.totalcompute", cpu_mhz.to_string()),
            ("memory.totalbytes", memory_bytes.to_string()),
        ];
        let known = attributes.into_iter().filter(|(_, value)| !value.is_empty());
        let attributes = known.map(|(name, value)| (name.to_owned(), value)).collect();
        Ok(HostInfo { attributes, cpu_cores, cpu_mhz, memory_mib: memory_bytes >> 20, boot_id })
    }
}

/// Reads a file of `/proc`.
///
/// # Errors
/// The file cannot be read. The message names the file and the remedy.
pub(super) fn read_proc(path: &str) -> Result<String, String> {
    fs::read_to_string(path)
        .map_err(|error| format!("cannot read {path}: {error}; under systemd, restart the unit with ProcSubset=all"))
}

/// Returns the value of the first line that consists of `name`, `separator` and a value.
fn value_of<'a>(text: &'a str, name: &str, separator: char) -> Option<&'a str> {
    let mut pairs = text.lines().filter_map(|line| line.split_once(separator));
    pairs.find(|(key, _)| key.trim() == name).map(|(_, value)| value.trim())
}

/// Returns a size from the text of `/proc/meminfo`, or 0.
pub(super) fn meminfo_bytes(meminfo: &str, name: &str) -> u64 {
    let kib = value_of(meminfo, name, ':').and_then(|value| value.strip_suffix(" kB")?.parse::<u64>().ok());
    kib.unwrap_or(0).saturating_mul(1024)
}

/// Returns the name and the counters of each core in the text of `/proc/stat`.
pub(super) fn core_lines(stat: &str) -> impl Iterator<Item = (&str, &str)> {
    stat.lines().filter_map(|line| line.split_once(' ')).filter(|(name, _)| name.starts_with("cpu") && *name != "cpu")
}

/// Returns the clock rate of a core in MHz: its maximum if known, because the current rate varies.
pub(super) fn core_mhz(cpuinfo: &str) -> u64 {
    let khz = fs::read_to_string("/sys/devices/system/cpu/cpu0/cpufreq/cpuinfo_max_freq").unwrap_or_default();
    let current = || value_of(cpuinfo, "cpu MHz", ':')?.split('.').next()?.parse::<u64>().ok();
    let maximum = khz.trim().parse::<u64>().ok().map(|khz| khz / 1000);
    maximum.or_else(current).filter(|mhz| *mhz > 0).unwrap_or(UNKNOWN_CORE_MHZ)
}

/// Translates the kernel's name of an architecture into Go's, which Nomad reports.
fn go_architecture(machine: &str) -> &str {
    match machine {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        "i386" | "i586" | "i686" => "386",
        arm if arm.starts_with("armv") => "arm",
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn this_machine_is_described() {
        let host_info = HostInfo::read().unwrap();
        assert!(
            host_info.cpu_cores > 0
                && host_info.cpu_mhz > 0
                && host_info.memory_mib > 0
                && host_info.boot_id.len() == 36
        );
        assert_eq!(host_info.attributes["kernel.name"], "linux");
        for name in ["unique.hostname", "kernel.version", "os.name", "cpu.arch", "cpu.numcores", "memory.totalbytes"] {
            assert!(!host_info.attributes[name].contains(['"', '\n']), "{name}");
        }
    }

    #[test]
    fn values_are_found_by_their_whole_name() {
        assert_eq!(value_of("VERSION_ID=12\nID_LIKE=a\nID=debian\n", "ID", '='), Some("debian"));
        assert_eq!(meminfo_bytes("MemTotal:    2 kB\nMemFree:  1 kB\n", "MemFree"), 1024);
        assert_eq!(core_lines("cpu  1 2\ncpu0 3 4\nintr 5\n").collect::<Vec<_>>(), [("cpu0", "3 4")]);
    }
}
