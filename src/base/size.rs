//! Formats numbers of bytes, and reads input within a limit.

use std::io::{self, Read};

/// Maximum size of a file with a secret, such as a token or a key.
pub(crate) const SECRET_FILE_BYTES_MAX: u64 = 64 << 10;
/// Maximum size of a file that people write, such as a configuration or a policy.
pub(crate) const TEXT_FILE_BYTES_MAX: u64 = 4 << 20;

/// The units by their number of bits, the largest first.
const UNITS: [(u32, &str); 3] = [(30, "GiB"), (20, "MiB"), (10, "KiB")];

/// Reads all of `source`, or fails as soon as it has more than `bytes_max` bytes.
pub(crate) fn read_within(source: impl Read, bytes_max: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    if source.take(bytes_max.saturating_add(1)).read_to_end(&mut bytes)? as u64 > bytes_max {
        let text = format!("it is larger than the limit of {}", exact(bytes_max));
        return Err(io::Error::new(io::ErrorKind::FileTooLarge, text));
    }
    Ok(bytes)
}

/// Formats a size in the largest unit that it reaches, with one decimal: `1.5 MiB`.
pub(crate) fn rounded(bytes: u64) -> String {
    match UNITS.into_iter().find(|(bits, _)| bytes >> bits > 0) {
        Some((bits, unit)) => format!("{:.1} {unit}", bytes as f64 / (1_u64 << bits) as f64),
        None => format!("{bytes} B"),
    }
}

/// Formats the size of a machine's memory or disk: in whole MiB, and from 1 GiB on like [`rounded`].
pub(crate) fn coarse(bytes: u64) -> String {
    if bytes < 1 << 30 { format!("{} MiB", bytes >> 20) } else { rounded(bytes) }
}

/// Formats a size that is needed, rounded up to whole MiB, or to KiB below 10 MiB.
pub(crate) fn at_least(bytes: u64) -> String {
    let (bits, unit) = UNITS[if bytes < 10 << 20 { 2 } else { 1 }];
    format!("{} {unit}", bytes.div_ceil(1 << bits))
}

/// Returns the shortest text that the configuration reads back as the same size: `64KiB`.
pub(crate) fn exact(bytes: u64) -> String {
    match UNITS.into_iter().find(|(bits, _)| bytes != 0 && bytes.trailing_zeros() >= *bits) {
        Some((bits, unit)) => format!("{}{unit}", bytes >> bits),
        None => format!("{bytes}B"),
    }
}

/// Formats a limit as Nomad's errors do: in KiB if that is exact.
pub(crate) fn in_kib(bytes: usize) -> String {
    if bytes.is_multiple_of(1024) { format!("{}KiB", bytes / 1024) } else { format!("{bytes} bytes") }
}
