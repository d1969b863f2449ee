//! Reads the process's memory use and descriptor count from `/proc` (`proc(5)`).
//!
//! The kernel generates these files on demand, so reading them never waits for a disk. Without them the values are 0.

use std::fs;

/// Resident memory, bytes.
pub(in crate::edge) fn resident_bytes() -> u64 {
    let pages = fs::read_to_string("/proc/self/statm").ok();
    let pages = pages.as_deref().and_then(|text| text.split_ascii_whitespace().nth(1)?.parse::<u64>().ok());
    pages.unwrap_or(0) * rustix::param::page_size() as u64
}

/// Returns a size in bytes from a file with lines such as `VmSize:  1024 kB`, or `None` if it cannot be read.
pub(super) fn size_bytes(file: &str, field: &str) -> Option<u64> {
    let text = fs::read_to_string(file).ok()?;
    let value = text.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(':')?.strip_suffix("kB"))?;
    value.trim().parse::<u64>().ok()?.checked_mul(1024)
}

/// Open descriptors.
pub(in crate::edge) fn descriptors() -> u64 {
    const FOLDER: &str = "/proc/self/fd";
    // Linux 6.2 and later say it as the folder's size; before, the entries are counted, less the one that counts.
    match fs::metadata(FOLDER).map(|folder| folder.len()) {
        Ok(count) if count > 0 => count,
        _ => fs::read_dir(FOLDER).map_or(0, |entries| (entries.count() as u64).saturating_sub(1)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resident_memory_and_descriptors_are_measured() {
        assert!(resident_bytes() > 100_000);
        assert!(size_bytes("/proc/self/status", "VmSize") > Some(100_000));
        let before = descriptors();
        let held: Vec<_> = (0..50).map(|_| fs::File::open("/dev/null").unwrap()).collect();
        assert!(descriptors() >= before.min(3) + 50);
        drop(held);
    }
}
