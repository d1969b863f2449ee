//! Reads the stream in which a server sends an export as of one index.

use std::time::{Duration, Instant};

use crate::cli::{Context, Failure};
use crate::client::pauses::Pauses;
use crate::client::{Error, Stream};
use crate::wire::body::query::GenericRequest;
use crate::wire::body::query::QueryOptions;
use crate::wire::class::ErrorKind;
use crate::wire::export::ExportPart;
use crate::wire::methods::{RpcMethod, Streamed};
use crate::wire::msgpack::Msg;

/// Time without a message after which an export fails.
const SILENCE_MAX: Duration = Duration::from_secs(60);
/// Time for which an export is repeated while the server is busy with snapshots or other exports.
const BUSY_TIME_MAX: Duration = Duration::from_secs(300);

fn next(stream: &mut Stream) -> Result<ExportPart, Error> {
    let message = stream.next(SILENCE_MAX)?.ok_or_else(|| Error::Broken("the export is incomplete".to_owned()))?;
    ExportPart::from_bytes(&message).map_err(|error| Error::Malformed(error.to_string()))
}

/// Passes each part of an export to `take`. Returns `false` if the server has no such method, or the export would
/// have to cross the link to another site.
///
/// # Errors
/// Fails if the server refuses, or is lost.
pub(super) fn read(
    context: &Context,
    method: impl RpcMethod<Request = GenericRequest, Reply = Streamed>,
    query: &QueryOptions,
    mut take: impl FnMut(ExportPart) -> Result<(), Failure>,
) -> Result<bool, Failure> {
    let (client, mut pauses, deadline) = (context.client(), Pauses::default(), Instant::now() + BUSY_TIME_MAX);
    let request = GenericRequest { query: query.clone() };
    let (mut part, mut stream) = loop {
        let first = client.open_stream(method, &request).and_then(|mut stream| Ok((next(&mut stream)?, stream)));
        match first {
            Err(error) if matches!(error.kind(), ErrorKind::UnknownMethod | ErrorKind::StaysInSite) => {
                return Ok(false);
            }
            Ok((part, _)) if ErrorKind::of_reply(&part.error_msg) == ErrorKind::StaysInSite => return Ok(false),
            Ok((part, _)) if part.error_code == 429 && pauses.wait(deadline) => {}
            first => break first?,
        }
    };
    loop {
        if !part.error_msg.is_empty() {
            return Err(Error::answered(part.error_msg).into());
        }
        let is_last = part.is_last;
        take(part)?;
        if is_last {
            return Ok(true);
        }
        part = next(&mut stream)?;
    }
}
