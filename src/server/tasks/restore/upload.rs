//! Receives the archive of a restore: in frames, as it comes by RPC, or without, as it comes over HTTP.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use crate::api::operator::snapshot::RESTORE_FAILED;
use crate::base::slab::Key;
use crate::wire::archive::MAX_ARCHIVE_BYTES;
use crate::wire::msgpack::{Messages, Msg};
use crate::wire::streaming::StreamErrWrapper;

use super::{Phase, Restore, RestoreAction, Restores};

/// Time without data after which an upload is aborted.
pub(in crate::server) const UPLOAD_IDLE: Duration = Duration::from_secs(60);
/// Error text that marks the last frame of an upload.
const LAST_FRAME: &str = "EOF";

impl Restores {
    /// Appends bytes to the archive, or aborts the upload if it grows too large.
    fn take(&mut self, caller: Key, upload: &mut Upload, bytes: &[u8]) {
        let Some(Restore { phase: Phase::Receiving(held, free_space), .. }) = self.of(caller) else { return };
        if held.len() + bytes.len() > MAX_ARCHIVE_BYTES {
            let text = format!("{RESTORE_FAILED}snapshot is larger than {MAX_ARCHIVE_BYTES} bytes");
            return self.give_up(caller, upload, 413, &text);
        }
        if let Err(why) = free_space.append(held, bytes) {
            self.give_up(caller, upload, 413, &format!("{RESTORE_FAILED}{why}"));
        }
    }

    /// Ends the upload and asks for the archive to be unpacked.
    fn take_end(&mut self, caller: Key, upload: &mut Upload) {
        upload.ended = true;
        upload.frames.clear();
        let run = self.run + 1;
        let Some(restore) = self.of(caller) else { return };
        let Phase::Receiving(bytes, _) = &mut restore.phase else { return };
        let archive = Arc::new(std::mem::take(bytes));
        restore.phase = Phase::Unpacking(run, archive.len() as u64);
        let token = restore.options.token.clone();
        self.run = run;
        self.actions.push_back(RestoreAction::Unpack { run, archive, token });
    }

    /// Consumes more bytes of an upload.
    pub(in crate::server) fn on_bytes(&mut self, caller: Key, upload: &mut Upload, bytes: &[u8]) {
        if upload.ended {
            return;
        }
        let Some(max_bytes) = upload.max_frame else { return self.take(caller, upload, bytes) };
        upload.frames.push(bytes);
        while !upload.ended {
            let frame = match upload.next_frame(max_bytes) {
                Ok(None) => return,
                Ok(Some(frame)) => frame,
                Err(text) => return self.give_up(caller, upload, 400, &text),
            };
            match frame.error {
                Some(error) if error.message == LAST_FRAME => self.take_end(caller, upload),
                Some(error) => self.give_up(caller, upload, 400, &error.message),
                None => self.take(caller, upload, &frame.payload.unwrap_or_default().0),
            }
        }
    }

    /// Aborts an upload that has been idle for too long.
    pub(in crate::server) fn on_silence(&mut self, caller: Key, upload: &mut Upload) {
        if !upload.ended {
            let text = format!("{RESTORE_FAILED}no data received for {UPLOAD_IDLE:?}");
            self.give_up(caller, upload, 408, &text);
        }
    }

    /// Handles the sender closing its half. This completes an unframed upload, and aborts an unfinished framed one.
    pub(in crate::server) fn on_finished(&mut self, caller: Key, upload: &mut Upload) {
        if upload.ended {
            return;
        }
        if upload.max_frame.is_none() {
            return self.take_end(caller, upload);
        }
        self.give_up(caller, upload, 400, &format!("{RESTORE_FAILED}unexpected EOF"));
    }

    /// Aborts an upload and reports the error to the caller. The state is unchanged.
    fn give_up(&mut self, caller: Key, upload: &mut Upload, code: u16, text: &str) {
        upload.ended = true;
        upload.frames.clear();
        self.abandon(caller);
        self.actions.push_back(RestoreAction::Tell(caller, Err((code, text.to_owned()))));
    }
}

/// The framing state of an upload.
#[derive(Default)]
pub(in crate::server) struct Upload {
    /// Maximum frame size in bytes; `None` for an unframed upload.
    max_frame: Option<usize>,
    frames: Messages,
    /// Whether the upload is complete or aborted, so that further bytes are ignored.
    ended: bool,
}

impl Upload {
    /// Creates an upload with frames of up to `max_frame` bytes, or an unframed one for `None`.
    pub(in crate::server) fn new(max_frame: Option<usize>) -> Upload {
        Upload { max_frame, ..Upload::default() }
    }

    /// Returns the next frame, once it is complete.
    fn next_frame(&mut self, max_bytes: usize) -> Result<Option<StreamErrWrapper>, String> {
        let wrong = |error: &dyn fmt::Display| format!("{RESTORE_FAILED}{error}");
        let Some(frame) = self.frames.next(max_bytes).map_err(|error| wrong(&error))? else { return Ok(None) };
        StreamErrWrapper::from_bytes(frame).map(Some).map_err(|error| wrong(&error))
    }
}
