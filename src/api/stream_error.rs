//! Errors of streaming calls: one wrapped message, then the end.
//!
//! Source: Nomad `nomad/structs/streaming_rpc.go`.

use crate::wire::body::operator::SnapshotSaveResponse;
use crate::wire::class::{ErrorKind, split_status};
use crate::wire::msgpack::Msg;
use crate::wire::streaming::{EventStreamWrapper, StreamErrWrapper, StreamError};

use super::methods::Row;
use super::outcome::StreamOutcome;

/// The message that ends a stream of `method` with an error, in the wrapper of that method. A text that begins with
/// `RPC Error:: N,` has its code taken out of it; any other has the code 500.
pub(crate) fn stream_error(method: &str, text: &str) -> Vec<u8> {
    let (code, text) = split_status(text).unwrap_or((500, text));
    message(method, code, text)
}

/// Ends a stream with an error.
pub(super) fn refuse(method: &str, code: u16, text: &str) -> StreamOutcome {
    StreamOutcome::Refuse(message(method, code, text), if code == 403 { ErrorKind::Denied } else { ErrorKind::Other })
}

fn message(method: &str, code: u16, text: &str) -> Vec<u8> {
    let row = Row::of(method);
    if row.is_of_snapshots() {
        return response(code, text);
    }
    let error = Some(StreamError { message: text.to_owned(), code: Some(i64::from(code)) });
    if row.events {
        EventStreamWrapper { error, event: None }.to_bytes()
    } else {
        StreamErrWrapper { error, payload: None }.to_bytes()
    }
}

/// Encodes an error message for Operator.SnapshotSave or Operator.SnapshotRestore.
pub(crate) fn response(code: u16, text: &str) -> Vec<u8> {
    SnapshotSaveResponse { error_code: i64::from(code), error_msg: text.to_owned(), ..SnapshotSaveResponse::default() }
        .to_bytes()
}
