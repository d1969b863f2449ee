//! gRPC's standard health call, as a state machine without I/O. Section numbers are those of RFC 9113 (HTTP/2).
//!
//! The connection has one stream. Both the request and the response fit into the initial windows, so there is no flow
//! control. No output repeats a text of the server.

mod hpack;
mod message;
#[cfg(test)]
mod tests;

use self::hpack::{Decoder, Statuses, push_field};
use super::verdict::Verdict;

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
/// The setting that turns server push off (section 6.5.2).
const NO_PUSH: [u8; 6] = [0, 2, 0, 0, 0, 0];
const STREAM: u32 = 1;
const FRAME_HEAD_BYTES: usize = 9;
/// Maximum size of a frame's payload (section 4.2), of a response's data, and of one of its header blocks.
const PAYLOAD_BYTES_MAX: usize = 16_384;
/// Maximum length of a service's name, in bytes.
const SERVICE_BYTES_MAX: usize = 2048;
const PRIORITY_BYTES: usize = 5;

// The types of frames.
const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const PUSH_PROMISE: u8 = 5;
const PING: u8 = 6;
const GOAWAY: u8 = 7;
const CONTINUATION: u8 = 9;

// The flags of frames.
const ACK: u8 = 0x01;
const END_STREAM: u8 = 0x01;
const END_HEADERS: u8 = 0x04;
const PADDED: u8 = 0x08;
const PRIORITY: u8 = 0x20;

const NOT_HTTP2: &str = "the answer is not HTTP/2";
const MALFORMED: &str = "the answer is not valid HTTP/2";
const NOT_GRPC: &str = "the answer is not that of gRPC's health call";
const TOO_LONG: &str = "the answer is too long";

/// The names of gRPC's status codes and of the values of `ServingStatus`, from 0.
const CODES: &str = "OK CANCELLED UNKNOWN INVALID_ARGUMENT DEADLINE_EXCEEDED NOT_FOUND ALREADY_EXISTS PERMISSION_DENIED \
    RESOURCE_EXHAUSTED FAILED_PRECONDITION ABORTED OUT_OF_RANGE UNIMPLEMENTED INTERNAL UNAVAILABLE DATA_LOSS UNAUTHENTICATED";
const SERVING_STATUSES: &str = "UNKNOWN SERVING NOT_SERVING SERVICE_UNKNOWN";
const SERVING: u64 = 1;

struct Frame<'a> {
    kind: u8,
    flags: u8,
    stream: u32,
    payload: &'a [u8],
}

/// The state of the response.
#[derive(Debug, Default)]
pub(super) struct HealthCall {
    /// The beginning of the next frame.
    partial: Vec<u8>,
    has_settings: bool,
    /// A header block that awaits its continuation, and whether it ends the stream.
    block: Option<(Vec<u8>, bool)>,
    decoder: Decoder,
    /// The stream's data; `None` until its headers have arrived.
    data: Option<Vec<u8>>,
    result: Option<Result<(), String>>,
}

impl HealthCall {
    /// Returns all that the client sends first: the preface, the settings and the request.
    pub(super) fn request(authority: &str, service: &str, has_tls: bool) -> Result<Vec<u8>, &'static str> {
        if service.len() > SERVICE_BYTES_MAX {
            return Err("the name of the gRPC service is too long");
        }
        let (mut bytes, mut block) = (PREFACE.to_vec(), Vec::new());
        for (name, value) in [
            (":method", "POST"),
            (":scheme", if has_tls { "https" } else { "http" }),
            (":path", "/grpc.health.v1.Health/Check"),
            (":authority", authority),
            ("content-type", "application/grpc"),
            ("te", "trailers"),
            ("user-agent", "holdfast-check"),
        ] {
            push_field(&mut block, name, value);
        }
        push_frame(&mut bytes, SETTINGS, 0, 0, &NO_PUSH);
        push_frame(&mut bytes, HEADERS, END_HEADERS, STREAM, &block);
        push_frame(&mut bytes, DATA, END_STREAM, STREAM, &message::request(service));
        Ok(bytes)
    }

    /// Returns the result of the probe once it is known.
    pub(super) fn verdict(&self) -> Option<Verdict> {
        Some(self.result.clone()?.map_or_else(Verdict::Failed, |()| Verdict::Passed))
    }

    /// Takes the next bytes of the connection, and appends the frames to send to `unsent`, which grows no faster than
    /// the input. Returns whether the call has ended.
    pub(super) fn on_received(&mut self, bytes: &[u8], unsent: &mut Vec<u8>) -> bool {
        if self.result.is_none() {
            self.result = self.read_frames(bytes, unsent).map(|has_passed| has_passed.then_some(())).transpose();
            if self.result.is_some() && self.has_settings {
                // Section 6.8 asks for this before a connection is closed.
                push_frame(unsent, GOAWAY, 0, 0, &[0; 8]);
            }
        }
        self.result.is_some()
    }

    /// Handles the frames that are complete. Like the functions that it calls, it returns whether the call has passed,
    /// or the reason why it has failed.
    fn read_frames(&mut self, bytes: &[u8], unsent: &mut Vec<u8>) -> Result<bool, String> {
        let mut buffer = std::mem::take(&mut self.partial);
        buffer.extend_from_slice(bytes);
        let mut rest = buffer.as_slice();
        while let Some((&[a, b, c, kind, flags, stream @ ..], after)) = rest.split_first_chunk::<FRAME_HEAD_BYTES>() {
            let length = u32::from_be_bytes([0, a, b, c]) as usize;
            // The server's preface is a frame of settings (section 3.4).
            if !self.has_settings && (kind != SETTINGS || length > PAYLOAD_BYTES_MAX) {
                return Err(NOT_HTTP2.to_owned());
            }
            if length > PAYLOAD_BYTES_MAX {
                return Err(MALFORMED.to_owned());
            }
            let Some((payload, after)) = after.split_at_checked(length) else { break };
            if self.on_frame(&Frame { kind, flags, stream: stream_id(stream), payload }, unsent)? {
                return Ok(true);
            }
            rest = after;
        }
        self.partial = rest.to_vec();
        Ok(false)
    }

    fn on_frame(&mut self, frame: &Frame<'_>, unsent: &mut Vec<u8>) -> Result<bool, String> {
        let Frame { kind, flags, stream, payload } = *frame;
        // Nothing may come between the parts of a header block (section 6.10).
        if self.block.is_some() != (kind == CONTINUATION) {
            return Err(MALFORMED.to_owned());
        }
        match (kind, stream, payload) {
            (DATA, STREAM, _) => {
                let data = self.data.as_mut().ok_or(MALFORMED)?;
                append(data, frame.content().ok_or(MALFORMED)?)?;
                if flags & END_STREAM != 0 {
                    return Err(NOT_GRPC.to_owned());
                }
            }
            (HEADERS | CONTINUATION, STREAM, _) => {
                let (mut block, is_last) = self.block.take().unwrap_or((Vec::new(), flags & END_STREAM != 0));
                append(&mut block, if kind == HEADERS { frame.content().ok_or(MALFORMED)? } else { payload })?;
                if flags & END_HEADERS != 0 {
                    let statuses = self.decoder.decode(&block).ok_or(MALFORMED)?;
                    return self.on_headers(statuses, is_last);
                }
                self.block = Some((block, is_last));
            }
            (RST_STREAM, STREAM, &[a, b, c, d]) => {
                return Err(format!("the call was reset with HTTP/2 error {}", u32::from_be_bytes([a, b, c, d])));
            }
            (SETTINGS | PING, 0, _) if flags & ACK != 0 => {}
            (SETTINGS, 0, _) if payload.len().is_multiple_of(NO_PUSH.len()) => {
                self.has_settings = true;
                push_frame(unsent, SETTINGS, ACK, 0, &[]);
            }
            (PING, 0, [_, _, _, _, _, _, _, _]) => push_frame(unsent, PING, ACK, 0, payload),
            (GOAWAY, 0, &[a, b, c, d, e, f, g, h, ..]) => {
                // A server that shuts down gracefully still answers the streams up to the one that it names.
                let code = u32::from_be_bytes([e, f, g, h]);
                if stream_id([a, b, c, d]) < STREAM || code != 0 {
                    return Err(format!("the connection was ended with HTTP/2 error {code}"));
                }
            }
            (DATA | HEADERS | RST_STREAM | SETTINGS | PUSH_PROMISE | PING | GOAWAY | CONTINUATION, ..) => {
                return Err(MALFORMED.to_owned());
            }
            // Priorities, windows and unknown types do not concern this call (section 5.5).
            _ => {}
        }
        Ok(false)
    }

    /// Handles headers or trailers. A call that fails at once has only one block, which is both.
    fn on_headers(&mut self, statuses: Statuses, is_last: bool) -> Result<bool, String> {
        match (&self.data, statuses.http, statuses.grpc) {
            (_, _, Some(code @ 1..)) => Err(format!("gRPC status {}", name_in(CODES, code.into()))),
            (None, Some(100..200), _) if !is_last => Ok(false),
            (None, Some(200), _) if !is_last => {
                self.data = Some(Vec::new());
                Ok(false)
            }
            (None, Some(status), _) if status != 200 => Err(format!("status {status}")),
            (Some(data), None, Some(0)) if is_last => match message::serving_status(data).ok_or(NOT_GRPC)? {
                SERVING => Ok(true),
                status => Err(format!("serving status {}", name_in(SERVING_STATUSES, status))),
            },
            _ => Err(NOT_GRPC.to_owned()),
        }
    }
}

impl<'a> Frame<'a> {
    /// Returns the payload of DATA or HEADERS without padding and priority, or `None` if it is too short for those.
    fn content(&self) -> Option<&'a [u8]> {
        let mut content = self.payload;
        let padding = if self.flags & PADDED == 0 { 0 } else { usize::from(*content.split_off_first()?) };
        let start = if self.kind == HEADERS && self.flags & PRIORITY != 0 { PRIORITY_BYTES } else { 0 };
        content.get(start..content.len().checked_sub(padding)?)
    }
}

/// Reads the ID of a stream, whose first bit is reserved (section 4.1).
fn stream_id(bytes: [u8; 4]) -> u32 {
    u32::from_be_bytes(bytes) & (u32::MAX >> 1)
}

fn append(all: &mut Vec<u8>, part: &[u8]) -> Result<(), &'static str> {
    if all.len() + part.len() > PAYLOAD_BYTES_MAX {
        return Err(TOO_LONG);
    }
    all.extend_from_slice(part);
    Ok(())
}

fn push_frame(bytes: &mut Vec<u8>, kind: u8, flags: u8, stream: u32, payload: &[u8]) {
    debug_assert!(payload.len() <= PAYLOAD_BYTES_MAX);
    let [_, a, b, c] = (payload.len() as u32).to_be_bytes();
    bytes.extend([a, b, c, kind, flags]);
    bytes.extend(stream.to_be_bytes());
    bytes.extend_from_slice(payload);
}

/// Returns the name of a number in a list of names, or the number itself.
fn name_in(names: &str, number: u64) -> String {
    let name = usize::try_from(number).ok().and_then(|nth| names.split(' ').nth(nth));
    name.map_or_else(|| number.to_string(), str::to_owned)
}
