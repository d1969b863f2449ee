//! Snapshot downloads: how long they may stall, and how they count towards their client's unread bytes.
//!
//! An archive may be larger than a client's whole limit of unread bytes, which would close its connection after a pause
//! of one second. A few downloads at a time are therefore exempt from that limit, and every download has a deadline.

use std::time::Duration;

use crate::base::progress::extended;
use crate::base::time::Instant;

use super::ServedStreams;

/// Time without progress after which a download is aborted.
const DOWNLOAD_TIMEOUT: Duration = Duration::from_secs(60);
/// Number of simultaneous downloads whose archives do not count as unread bytes.
const EXEMPT_MAX: usize = 2;

/// The progress of a snapshot download.
pub(super) struct Download {
    /// Time at which the download is aborted unless the client reads more.
    pub(super) deadline: Instant,
    left_bytes: usize,
    is_exempt: bool,
}

impl Download {
    /// Records that `left_bytes` remain to be sent, and returns how many of them count as unread.
    pub(super) fn advance(&mut self, now: Instant, left_bytes: usize) -> usize {
        let sent = std::mem::replace(&mut self.left_bytes, left_bytes).saturating_sub(left_bytes);
        self.deadline = extended(self.deadline, now, sent, DOWNLOAD_TIMEOUT);
        if self.is_exempt { 0 } else { left_bytes }
    }
}

impl ServedStreams {
    /// Returns the state of a download that begins now.
    pub(super) fn new_download(&self, now: Instant) -> Download {
        let downloads = self.by_key.iter().filter_map(|(_, served)| served.download.as_ref());
        let is_exempt = downloads.filter(|download| download.is_exempt).count() < EXEMPT_MAX;
        Download { deadline: now + DOWNLOAD_TIMEOUT, left_bytes: 0, is_exempt }
    }
}
