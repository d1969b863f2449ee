//! Reads the machine's hosts file (hosts(5)).

use std::io::Read;

/// Bytes that are read of the file: lists of blocked sites make it long.
const BYTES_MAX: u64 = 64 * 1024;

/// Returns the start of the file, or nothing if it cannot be read.
pub(in crate::edge) fn read() -> String {
    let mut bytes = Vec::new();
    // Without the file there are only fewer names.
    let _ = std::fs::File::open("/etc/hosts").and_then(|file| file.take(BYTES_MAX).read_to_end(&mut bytes));
    String::from_utf8_lossy(&bytes).into_owned()
}
