//! Renders the replies of session methods as JSON.

use crate::wire::body::session::{SessionOutcomeReply, SessionReply};
use crate::wire::http::HttpReply;
use crate::wire::msgpack::{Encoder, Msg, Result};

use super::{DURATION_STRINGS, json_of};
use crate::api::http::reply::{json_reply, read_headers, write_headers};

/// Session.Open and Session.KeepAlive. The key is included only if the reply carries one.
pub(in crate::api::http) fn session(body: &[u8], pretty: bool) -> Result<HttpReply> {
    let session = SessionReply::from_bytes(body)?;
    let key = session.key.to_hex();
    let mut e = Encoder::new();
    e.map(if key.is_empty() { 3 } else { 4 });
    for (name, number) in [("ID", session.id), ("Index", session.meta.index)] {
        e.str(name);
        e.u64(number);
    }
    e.str("TTL");
    e.i64(session.ttl);
    if !key.is_empty() {
        e.str("Key");
        e.str(&key);
    }
    Ok(json_reply(200, json_of(&e.out, DURATION_STRINGS)?, pretty).with_headers(write_headers(session.meta.index)))
}

/// Session.Outcome.
pub(in crate::api::http) fn outcome(body: &[u8], pretty: bool) -> Result<HttpReply> {
    let reply = SessionOutcomeReply::from_bytes(body)?;
    let mut e = Encoder::new();
    e.map(3);
    for (name, text) in [("Outcome", &reply.outcome), ("Error", &reply.error)] {
        e.str(name);
        e.str(text);
    }
    e.str("WriteIndex");
    e.u64(reply.write_index);
    Ok(json_reply(200, json_of(&e.out, DURATION_STRINGS)?, pretty).with_headers(read_headers(&reply.meta)))
}
