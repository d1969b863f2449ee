//! A simulated operator who restores snapshots of the cluster's own past.

use std::time::Duration;

use crate::state::snapshot;
use crate::wire::archive::{self, Meta};
use crate::wire::body::operator::{SnapshotRestoreRequest, SnapshotSaveResponse};
use crate::wire::body::query::WriteRequest;
use crate::wire::msgpack::{Bytes, Msg};
use crate::wire::streaming::{StreamErrWrapper, StreamError, StreamingAck};

use super::client::{Client, InFlight};
use super::logins::ROOT;
use crate::sim::context::SimContext;

/// Most entries that a restore goes back.
const MAX_UNDONE: u64 = 80;

/// Returns the argument and the frames that restore a recent state.
fn upload(cx: &mut SimContext) -> Vec<u8> {
    let last = cx.oracle.last();
    let state = cx.oracle.replay_to(last - cx.rng.below(last.min(MAX_UNDONE) + 1));
    let meta = Meta { index: state.api_index().0, ..Meta::default() };
    let pieces = archive::write(meta, || snapshot::write(&state)).map(|archive| archive.pieces).unwrap_or_default();
    let eof = StreamError { message: "EOF".to_owned(), code: None };
    let frames = pieces.iter().map(|piece| StreamErrWrapper { error: None, payload: Some(Bytes(piece.to_vec())) });
    let frames = frames.chain([StreamErrWrapper { error: Some(eof), payload: None }]);
    let auth_token = if cx.options.has_logins { ROOT } else { "" }.to_owned();
    let write = WriteRequest { auth_token, ..super::requests::write_request() };
    // The snapshot may need a key that has been removed since.
    let (force, all) = (cx.options.rotations, cx.rng.chance(1, if cx.options.has_logins { 4 } else { 2 }));
    cx.history.restores_of_all.extend(all.then_some(state.api_index().0));
    let argument = SnapshotRestoreRequest { force, all, write, ..Default::default() }.to_bytes();
    argument.into_iter().chain(frames.flat_map(|frame| frame.to_bytes())).collect()
}

impl Client {
    /// Starts a restore on the client's only channel.
    pub(super) fn restore(&mut self, cx: &mut SimContext, channel: usize) {
        self.dial(cx);
        let (bytes, now) = (upload(cx), cx.now);
        let Some(connection) = &mut self.connection else { return };
        let Some(stream) = connection.transport.open_streaming(now, "Operator.SnapshotRestore", &bytes) else {
            self.hang_up(cx);
            return self.act_after(cx, channel, Duration::from_millis(100));
        };
        if let Some(channel) = self.channels.get_mut(channel) {
            channel.busy = Some(InFlight::Restore { stream, acked: false });
        }
        self.flush(cx);
    }

    /// Reads the acknowledgement and the result of a restore. The log shows the checkers what it did.
    pub(super) fn on_restored(&mut self, cx: &mut SimContext, channel: usize) {
        loop {
            let (Some(connection), Some(held)) = (&mut self.connection, self.channels.get_mut(channel)) else { return };
            let Some(InFlight::Restore { stream, acked }) = &mut held.busy else { return };
            let value = match connection.transport.take_value(*stream) {
                Ok(None) => return,
                Ok(Some(value)) => value,
                Err(why) => return self.garbled(cx, &why),
            };
            if !std::mem::replace(acked, true) && StreamingAck::from_bytes(&value).is_ok_and(|ack| ack.error.is_empty())
            {
                continue;
            }
            let reply = SnapshotSaveResponse::from_bytes(&value).unwrap_or_default();
            cx.note(&format!("client {} restore -> {} {}", self.number, reply.meta.index, reply.error_msg));
            if reply.meta.index > 0 {
                cx.inject("restores");
            }
            return self.hang_up(cx);
        }
    }
}
