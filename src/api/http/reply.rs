//! Constructors for common HTTP responses: plain text, JSON, and errors.
//!
//! Source: Nomad `command/agent/http.go`.

use crate::wire::body::query::QueryMeta;
use crate::wire::class::server::says_path_is_invalid;
use crate::wire::class::{Class, ErrorCode, ErrorKind, split_status, without_prefixes};
use crate::wire::http::HttpReply;
use crate::wire::json::{push_json_string, push_pretty};

use super::{Plan, page_token};

/// Content type of errors and other messages for people.
pub(super) const TEXT: &str = "text/plain; charset=utf-8";
/// Content type of all other responses.
pub(super) const JSON: &str = "application/json";

/// Number of headers of a compressed read: its type, its coding, the date and three of metadata.
const USUAL_HEADERS: usize = 6;

/// Error text for an unsupported HTTP method.
pub(super) const INVALID_METHOD: &str = "Invalid method";

/// The rule for the path of a variable, which Nomad's error for an invalid one does not give.
pub(crate) const PATH_RULE: &str = "a path has up to 128 letters, digits and the signs - _ ~ /";

/// The reason why a route ends early.
#[derive(Debug)]
pub(super) enum Refusal {
    /// The request is refused with this response.
    Reply(Box<HttpReply>),
    /// The route needs the body, which must not be read yet. The plan is the outline of its call.
    NeedsBody(Box<Plan>),
}

impl From<HttpReply> for Refusal {
    fn from(reply: HttpReply) -> Refusal {
        Refusal::Reply(Box::new(reply))
    }
}

/// Returns a plain-text response that ends the request early.
pub(super) fn refusal(status: u16, text: &str) -> Refusal {
    text_reply(status, text).into()
}

/// An answer in plain text.
pub(crate) fn text_reply(status: u16, text: &str) -> HttpReply {
    HttpReply { status, headers: vec![("Content-Type", TEXT.to_owned())], body: text.as_bytes().to_vec() }
}

/// An answer without a body.
pub(super) fn empty_reply(status: u16) -> HttpReply {
    HttpReply { status, ..HttpReply::default() }
}

/// An answer in JSON.
pub(super) fn json_reply(status: u16, json: String, pretty: bool) -> HttpReply {
    json_bytes_reply(status, json.into_bytes(), pretty)
}

/// Like [`json_reply`], for JSON in UTF-8.
pub(super) fn json_bytes_reply(status: u16, mut body: Vec<u8>, pretty: bool) -> HttpReply {
    if pretty {
        let mut out = String::with_capacity(body.len() * 2);
        push_pretty(&String::from_utf8_lossy(&body), &mut out);
        body = out.into_bytes();
    }
    let mut headers = Vec::with_capacity(USUAL_HEADERS);
    headers.push(("Content-Type", JSON.to_owned()));
    HttpReply { status, headers, body }
}

/// Maps a call's error to an HTTP response.
pub(super) fn error_reply(text: &str, code: ErrorCode) -> HttpReply {
    if let Some((status, rest)) = coded(text) {
        if says_path_is_invalid(rest) {
            return text_reply(status, &format!("{rest}; {PATH_RULE}"));
        }
        return text_reply(status, rest);
    }
    let status = match code.kind {
        ErrorKind::Denied | ErrorKind::UnknownToken | ErrorKind::WrongSessionKey | ErrorKind::JobsDisabled => 403,
        ErrorKind::Malformed | ErrorKind::FilterConflict => 400,
        // As in Nomad.
        _ => 500,
    };
    if status != 500 {
        return text_reply(status, code.kind.fixed_text().unwrap_or(text));
    }
    let (status, code) = match code.class {
        // R2.12: neither failure nor success, so that neither is assumed.
        Class::OutcomeUnknown | Class::LeadershipLost => (504, "outcome_unknown"),
        // R2.28: the session existed and is gone for good.
        Class::SessionExpired => (410, "session_expired"),
        _ => return text_reply(status, text),
    };
    let mut body = format!("{{\"Code\":\"{code}\",\"Error\":");
    push_json_string(without_prefixes(text), &mut body);
    body.push('}');
    json_reply(status, body, false)
}

/// Splits a coded error (`RPC Error:: 404,...`) into its status and text.
pub(super) fn coded(text: &str) -> Option<(u16, &str)> {
    split_status(text).filter(|(status, _)| (400..=599).contains(status))
}

/// Returns the metadata headers of a read's response.
pub(super) fn read_headers(meta: &QueryMeta) -> impl Iterator<Item = (&'static str, String)> {
    let always = [
        ("X-Nomad-Index", meta.index.to_string()),
        ("X-Nomad-LastContact", (meta.last_contact.max(0) / 1_000_000).to_string()),
        ("X-Nomad-KnownLeader", meta.known_leader.to_string()),
    ];
    let next = (!meta.next_token.is_empty()).then(|| ("X-Nomad-NextToken", page_token::encode(&meta.next_token)));
    always.into_iter().chain(next)
}

/// Returns the metadata headers of a write's response.
pub(super) fn write_headers(index: u64) -> [(&'static str, String); 1] {
    [("X-Nomad-Index", index.to_string())]
}
