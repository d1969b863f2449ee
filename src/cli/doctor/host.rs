//! Checks the host: clock synchronization, the limit on open files, and available memory.
//!
//! Clock synchronization is inferred from files that time services create, because the system call that reports it
//! needs `unsafe`.

use std::fs;
use std::path::Path;

use rustix::process::{Resource, getrlimit};

use crate::config::Config;
use crate::edge::sys::service_user::running_pid;

use super::finding::Finding;

/// Descriptor limit below which a server soon refuses connections. It covers connections, log files and a reserve.
const FEW_DESCRIPTORS: u64 = 4_096;
/// Minimum available memory. The server itself needs little, but its state grows with the stored data.
const LITTLE_MEMORY_BYTES: u64 = 256 << 20;
/// The file that `timesyncd` creates once it has set the clock (`systemd-timesyncd.service(8)`).
const TIMESYNC_MARK: &str = "/run/systemd/timesync/synchronized";
/// Files that show that another time service is running.
const SERVICES: [&str; 4] = ["/run/chrony/chronyd.pid", "/run/chronyd.pid", "/run/ntpd.pid", "/run/ntpd-rs/observe"];

/// Checks whether a time service sets the clock.
pub(super) fn check_clock() -> Vec<Finding> {
    vec![clock_finding(
        Path::new(TIMESYNC_MARK).exists(),
        SERVICES.iter().find(|file| Path::new(file).exists()).copied(),
    )]
}

fn clock_finding(is_set: bool, service: Option<&str>) -> Finding {
    match (is_set, service) {
        (true, _) => Finding::ok("time service", "systemd-timesyncd has set the clock"),
        (_, Some(file)) => Finding::ok("time service", format!("one runs, {file}")),
        _ => Finding::note(
            "time service",
            "none found: cannot tell whether something sets the clock",
            "run timedatectl; locks, tokens and certificates depend on the clock",
        ),
    }
}

/// Checks the descriptor limit and the available memory.
pub(super) fn check_limits(config: &Config) -> Vec<Finding> {
    let mut found = vec![descriptors(config)];
    let info = fs::read_to_string("/proc/meminfo").unwrap_or_default();
    found.extend(available_bytes(&info).map(|bytes| check_memory(bytes, config.events_buffer_bytes)));
    found
}

fn descriptors(config: &Config) -> Finding {
    if let Some(proc) = config.data_dir.as_deref().and_then(running_pid).map(|pid| format!("/proc/{pid}")) {
        let limits = fs::read_to_string(format!("{proc}/limits")).unwrap_or_default();
        if let Some(limit) = limit_of(&limits) {
            let open = fs::read_dir(format!("{proc}/fd")).ok().map(|entries| entries.count() as u64);
            return check_descriptors(limit, open, config);
        }
    }
    let own = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    let why = if config.relay.is_some() { "not checked for a relay" } else { "no server runs" };
    let detail = format!("{why}; {own} in this shell");
    Finding::note(
        "open files",
        detail,
        "the systemd unit sets LimitNOFILE; if you start the server in another way, see ulimit -n",
    )
}

/// The soft limit in `/proc/PID/limits` (`proc(5)`).
fn limit_of(limits: &str) -> Option<u64> {
    let line = limits.lines().find_map(|line| line.strip_prefix("Max open files"))?;
    match line.split_whitespace().next()? {
        "unlimited" => Some(u64::MAX),
        number => number.parse().ok(),
    }
}

fn check_descriptors(limit: u64, open: Option<u64>, config: &Config) -> Finding {
    let used = open.map_or_else(|| "cannot tell how many are open".to_owned(), |open| format!("{open} open"));
    let detail = format!("{limit} at most, {used}");
    // Two clients that use up their connection limits must not lock out all others.
    let callers = config.rpc_max_conns_per_client.saturating_add(config.http_max_conns_per_client) as u64;
    let enough = FEW_DESCRIPTORS.max(callers.saturating_mul(2));
    let hint = format!("each connection needs a descriptor: set LimitNOFILE to at least {enough}, better 262144");
    match open {
        Some(open) if open.saturating_mul(10) > limit.saturating_mul(9) => Finding::fail("open files", detail, hint),
        _ if limit < enough => Finding::warn("open files", detail, hint),
        _ => Finding::ok("open files", detail),
    }
}

fn available_bytes(info: &str) -> Option<u64> {
    let line = info.lines().find_map(|line| line.strip_prefix("MemAvailable:"))?;
    let kib: u64 = line.split_whitespace().next()?.parse().ok()?;
    Some(kib.saturating_mul(1024))
}

fn check_memory(bytes: u64, events_buffer_bytes: usize) -> Finding {
    let detail = format!("{} MiB available", bytes >> 20);
    if bytes < LITTLE_MEMORY_BYTES.saturating_add(events_buffer_bytes as u64) {
        return Finding::warn("memory", detail, "the server keeps all data in memory");
    }
    Finding::ok("memory", detail)
}

#[cfg(test)]
mod tests {
    use super::super::finding::Verdict;
    use super::*;
    use crate::config::Overrides;

    fn config(conns: u64) -> Config {
        let text = format!("data_dir = \"/nowhere\"\n[limits]\nrpc_max_conns_per_client = {conns}\n");
        Config::parse("file", &text, &Overrides::default(), "host").unwrap()
    }

    #[test]
    fn descriptor_limit_is_checked_against_connection_limits() {
        let verdict_for = |limit, open, conns| check_descriptors(limit, open, &config(conns)).verdict;
        assert_eq!(verdict_for(262_144, Some(100), 100), Verdict::Ok);
        assert_eq!(verdict_for(1_024, None, 100), Verdict::Warn);
        assert_eq!(verdict_for(8_192, Some(10), 8_000), Verdict::Warn);
        assert_eq!(verdict_for(8_192, Some(8_000), 100), Verdict::Fail);
        assert_eq!(limit_of("Limit   Soft Hard\nMax open files            1024      4096     files\n"), Some(1024));
        assert_eq!(limit_of("Max open files  unlimited unlimited files"), Some(u64::MAX));
        assert_eq!(limit_of(""), None);
        assert_eq!(descriptors(&config(100)).verdict, Verdict::Note, "nobody runs there");
    }

    #[test]
    fn memory_and_clock_are_read() {
        assert_eq!(available_bytes("MemTotal: 9 kB\nMemAvailable:    2048 kB\n"), Some(2 << 20));
        assert_eq!(check_memory(1 << 30, 1 << 20).verdict, Verdict::Ok);
        assert_eq!(check_memory(100 << 20, 1 << 20).verdict, Verdict::Warn);
        assert_eq!(clock_finding(true, None).verdict, Verdict::Ok);
        assert_eq!(clock_finding(false, Some("/run/chronyd.pid")).verdict, Verdict::Ok);
        assert_eq!(clock_finding(false, None).verdict, Verdict::Note, "what cannot be seen is no fault");
    }
}
