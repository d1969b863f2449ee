//! Downloads of snapshots and exports: how many run at once, how long they may stall, and when their next piece is compressed.
//!
//! A download holds a few pieces and one version of the state. It bounds its own memory, so it is exempt from its
//! client's limit of unread bytes, which would close the connection after a pause of one second.

use std::sync::Arc;
use std::time::Duration;

use log::Level;

use crate::api::memory::state_bytes;
use crate::api::operator::archive_stream::ArchiveStream;
use crate::api::portions;
use crate::api::stream_error;
use crate::base::metric::Id;
use crate::base::progress::extended;
use crate::base::slab::Key;
use crate::base::time::Instant;
use crate::wire::methods::{self};

use super::ServedStreams;
use super::context::StreamContext;

/// Time without progress after which a download is aborted.
const DOWNLOAD_TIMEOUT: Duration = Duration::from_secs(60);
/// Number of simultaneous downloads whose archives do not count as unread bytes. Further large ones are refused.
const EXEMPT_MAX: usize = 8;
/// Unsent bytes below which the next piece is compressed.
const AHEAD_BYTES: usize = 384 * 1024;
/// Delay before a piece is requested again from a full handler pool.
const RETRY: Duration = Duration::from_millis(100);
/// Time for which saves may keep large lists from their memory, and the pause in which the lists then have it.
const SAVES_TURN: Duration = Duration::from_secs(20);
const LISTS_TURN: Duration = Duration::from_secs(10);

/// Makes large saves take turns with large lists, which an unbroken series of saves would otherwise refuse for ever.
#[derive(Default)]
pub(super) struct SaveTurns {
    /// Time of the first list that was refused beside a save, since the saves last paused.
    crowded_since: Option<Instant>,
    /// The last time at which a large save was known to run.
    saving_at: Instant,
}

impl SaveTurns {
    /// Returns whether a large save may begin, while `others` run.
    fn admit(&mut self, now: Instant, others: usize) -> bool {
        self.crowded_since.take_if(|_| others == 0 && now.since(self.saving_at) >= LISTS_TURN);
        self.crowded_since.is_none_or(|since| now.since(since) < SAVES_TURN)
    }
}

/// The progress of a snapshot download.
pub(super) struct Download {
    /// Time at which the download is aborted unless the client reads more.
    pub(super) deadline: Instant,
    left_bytes: usize,
    is_exempt: bool,
    /// The part of the archive that has not been compressed.
    pub(super) rest: Option<ArchiveStream>,
    is_compressing: bool,
}

impl Download {
    pub(super) fn has_more(&self) -> bool {
        self.rest.is_some()
    }

    /// Returns the archive if its next piece should be compressed now.
    pub(super) fn poll_piece(&mut self) -> Option<ArchiveStream> {
        let is_due = self.left_bytes < AHEAD_BYTES && !std::mem::replace(&mut self.is_compressing, true);
        self.rest.clone().filter(|_| is_due)
    }

    /// Records that `left_bytes` remain to be sent, and returns how many of them count as unread.
    pub(super) fn advance(&mut self, now: Instant, left_bytes: usize) -> usize {
        let sent = std::mem::replace(&mut self.left_bytes, left_bytes).saturating_sub(left_bytes);
        self.deadline = extended(self.deadline, now, sent, DOWNLOAD_TIMEOUT);
        if self.is_exempt { 0 } else { left_bytes }
    }
}

impl ServedStreams {
    /// Returns the number of downloads that hold a version of the state.
    pub(in crate::server) fn large_saves(&self) -> usize {
        let downloads = self.by_key.iter().filter_map(|(_, served)| served.download.as_ref());
        downloads.filter(|download| download.rest.is_some()).count()
    }

    /// Notes that a handler has refused a list for lack of memory.
    pub(in crate::server) fn on_list_crowded_out(&mut self, now: Instant) {
        if self.large_saves() > 0 {
            self.save_turns.crowded_since.get_or_insert(now);
            self.save_turns.saving_at = now;
        }
    }

    /// Sends `messages`, and then the `rest` of their archive.
    pub(super) fn begin_download(
        &mut self,
        cx: &mut StreamContext<'_>,
        key: Key,
        messages: Vec<Arc<[u8]>>,
        rest: Option<ArchiveStream>,
    ) {
        if rest.is_some() && (cx.restores.is_under_way() || cx.current_state.load().restore_under_way().is_some()) {
            let text = "a snapshot is being restored: try again later";
            return self.send_last(cx, key, stream_error::response(429, text).into());
        }
        // Any reader may export, and must not keep a snapshot from being saved.
        let is_save = self.by_key.get(key).is_some_and(|served| served.method.row().is(methods::OperatorSnapshotSave));
        let rivals =
            self.by_key.iter().filter(|(_, served)| !is_save || served.method.row().is(methods::OperatorSnapshotSave));
        let downloads = rivals.filter_map(|(_, served)| served.download.as_ref());
        let others = downloads.filter(|download| download.is_exempt).count();
        let is_exempt = others < EXEMPT_MAX;
        // Writes can turn the version of the state that a slow download holds into a whole copy.
        let copies = portions::DATA.of(cx.settings.memory_bytes) / state_bytes(&cx.current_state.load()).max(1);
        if rest.is_some() && others >= copies.clamp(1, EXEMPT_MAX) {
            let text = format!("too many other snapshots are being saved ({others}): try again later");
            return self.send_last(cx, key, stream_error::response(429, &text).into());
        }
        let running = self.large_saves();
        if rest.is_some() && !self.save_turns.admit(cx.now, running) {
            let text = "saves have kept large lists from their memory, and pause for 10 seconds: try again later";
            return self.send_last(cx, key, stream_error::response(429, text).into());
        }
        let Some(served) = self.by_key.get_mut(key) else { return };
        cx.outputs.metrics.add(Id::SnapshotSaved, u64::from(is_save));
        let deadline = cx.now + DOWNLOAD_TIMEOUT;
        served.download = Some(Box::new(Download { deadline, left_bytes: 0, is_exempt, rest, is_compressing: false }));
        served.unsent.extend(messages.into_iter().map(|message| (message, 0)));
        self.end_after_sending(cx, key);
    }

    /// Sends a piece that has been compressed. `None` ends the archive.
    pub(in crate::server) fn on_piece(&mut self, cx: &mut StreamContext<'_>, key: Key, piece: Option<Arc<[u8]>>) {
        let Some(served) = self.by_key.get_mut(key) else { return };
        let Some(download) = &mut served.download else { return };
        download.is_compressing = false;
        self.save_turns.saving_at = cx.now;
        match piece {
            Some(piece) => {
                download.left_bytes += piece.len();
                served.unsent.push_back((piece, 0));
            }
            None => download.rest = None,
        }
        self.pump(cx, key);
    }

    /// Requests a piece again later, because the handler pool was full.
    pub(in crate::server) fn retry_piece(&mut self, now: Instant, key: Key) {
        if let Some(download) = self.by_key.get_mut(key).and_then(|served| served.download.as_mut()) {
            download.is_compressing = false;
            self.set_due(key, Some(now + RETRY));
        }
    }

    /// Aborts the downloads that hold a version of the state, because a restore needs their memory.
    pub(in crate::server) fn abort_large_downloads(&mut self, cx: &mut StreamContext<'_>) {
        for key in self.by_key.keys() {
            if self.by_key.get(key).and_then(|served| served.download.as_deref()).is_some_and(Download::has_more) {
                cx.outputs.log(Level::Warn, "snapshot save aborted, a restore needs its memory".to_owned());
                self.abort_download(cx, key);
            }
        }
    }

    /// Resets a download, so that its client does not take the archive for complete.
    pub(in crate::server) fn abort_download(&mut self, cx: &mut StreamContext<'_>, key: Key) {
        self.remove_stream(cx, key, None);
    }
}
