//! The audit lines that wait for another attempt to write them.

use std::sync::{Arc, Mutex};

use crate::edge::sys::panics::lock;

/// The most bytes of lines that are kept while writes fail.
pub(super) const BACKLOG_BYTES_MAX: usize = 4 * 1024 * 1024;

/// Whole lines, oldest first. Only the writer changes them, and a stop can read them while a write hangs.
#[derive(Debug, Default)]
pub(super) struct Backlog(Mutex<Arc<Vec<u8>>>);

impl Backlog {
    pub(super) fn is_empty(&self) -> bool {
        lock(&self.0).is_empty()
    }

    pub(super) fn lines(&self) -> Arc<Vec<u8>> {
        Arc::clone(&lock(&self.0))
    }

    /// Adds a line, and returns whether it fits.
    pub(super) fn keep(&self, line: &[u8]) -> bool {
        let mut lines = lock(&self.0);
        let fits = lines.len() + line.len() <= BACKLOG_BYTES_MAX;
        if fits {
            Arc::make_mut(&mut lines).extend_from_slice(line);
        }
        fits
    }

    /// Removes the first bytes, and frees their memory.
    pub(super) fn remove(&self, bytes: usize) {
        if bytes > 0 {
            let mut lines = lock(&self.0);
            *lines = Arc::new(lines[bytes..].to_vec());
        }
    }
}
