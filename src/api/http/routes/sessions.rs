//! Routes for `/v1/holdfast/session` and `/v1/holdfast/sessions`. A session's key is accepted only in a header, since
//! URLs end up in logs.
//!
//! Rules: R2.12, R2.22 to R2.28.

use crate::wire::body::session::{SessionKey, SessionOpenRequest, SessionOutcomeRequest, SessionRequest};
use crate::wire::methods::{self};

use super::{PlanResult, RouteRequest};
use crate::api::http::query::parse_uint;
use crate::api::http::render::{MetaHeaders, Rendering};
use crate::api::http::reply::{Refusal, refusal};
use crate::api::http::session_headers::{SESSION, SessionCredentials, SessionHeaders};
use crate::api::http::shapes;

/// PUT `/v1/holdfast/session`. The body and all its fields are optional.
pub(super) fn open(ask: &RouteRequest<'_>) -> PlanResult {
    let body = if ask.request.body.is_empty() {
        SessionOpenRequest::default()
    } else {
        ask.body(methods::SessionOpen, shapes::SESSION)?
    };
    ask.call(methods::SessionOpen, &SessionOpenRequest { write: ask.write(), ..body }, Rendering::Session)
}

pub(super) fn one(ask: &RouteRequest<'_>) -> PlanResult {
    let SessionCredentials { id, key } = owner(ask)?;
    let arguments = SessionRequest { id, key, write: ask.write() };
    match ask.method() {
        "DELETE" => ask.call(methods::SessionClose, &arguments, Rendering::Empty(MetaHeaders::Write)),
        _ => ask.call(methods::SessionKeepAlive, &arguments, Rendering::Session),
    }
}

/// DELETE `/v1/holdfast/sessions/:id`: an operator closes a session without its key, which only the owner has.
pub(super) fn close_any(ask: &RouteRequest<'_>) -> PlanResult {
    let arguments =
        SessionRequest { id: number(ask.part(0), "session id")?, key: SessionKey::default(), write: ask.write() };
    ask.call(methods::SessionClose, &arguments, Rendering::Empty(MetaHeaders::Write))
}

/// GET `/v1/holdfast/session/:id/outcome/:sequence` (R2.12).
pub(super) fn outcome(ask: &RouteRequest<'_>) -> PlanResult {
    let SessionCredentials { id, key } = owner(ask)?;
    let sequence = number(ask.part(1), "sequence")?;
    let arguments = SessionOutcomeRequest { id, key, sequence, query: ask.non_blocking()? };
    ask.call(methods::SessionOutcome, &arguments, Rendering::SessionOutcome)
}

/// Returns the session that the path names, with its key from the header.
fn owner(ask: &RouteRequest<'_>) -> Result<SessionCredentials, Refusal> {
    let id = number(ask.part(0), "session id")?;
    let heads = SessionHeaders::read(&ask.request.headers).map_err(|text| refusal(400, &text))?;
    match heads.owner {
        Some(owner) if owner.id == id => Ok(owner),
        Some(_) => Err(refusal(400, &format!("{SESSION} names another session than the path"))),
        None => Err(refusal(400, &format!("{SESSION} is missing"))),
    }
}

fn number(text: &str, what: &str) -> Result<u64, Refusal> {
    parse_uint(text).map_err(|error| refusal(400, &format!("{what}: {error}")))
}
