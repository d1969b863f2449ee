//! Parses large requests on the handler pool before they are routed, and decides whether a body is read at all.
//!
//! The call is in the table of calls meanwhile, with a placeholder for its body. It therefore occupies its stream, and
//! is dropped with its connection, like any other call.

use std::sync::Arc;

use crate::api::audit::Extract;
use crate::api::auth::access::{denial_for_consul, may_be_allowed};
use crate::api::http::reply::text_reply;
use crate::api::http::{self as paths, HttpInfo, Plan, RenderOptions, Rendering};
use crate::api::replay;
use crate::api::{Access, Method};
use crate::base::id::CallId;
use crate::wire::caller::CallerNote;
use crate::wire::class::{ErrorKind, PERMISSION_DENIED, with_status};
use crate::wire::gzip::Compressor;
use crate::wire::http::{HttpReply, HttpRequest};
use crate::wire::msgpack::Decoder;
use crate::wire::patch::{Patch, text_at};

use super::accounting::{SECRET_BYTES, account_of};
use super::handlers::{read_fields, routing};
use super::http::patch_request;
use crate::forward::route::RouteStatus;
use crate::server::conns::http_cache::compress;
use crate::server::context::{Next, ServerContext};
use crate::server::io::JobOutcome;
use crate::server::io::work::{LargeRequest, ParsedRequest, Source};
use crate::server::tables::calls::{ActiveCall, Origin};
use crate::server::tables::parked::Query;
use crate::server::waiting::holding;

/// Largest RPC body whose routing fields and audit details are read on the event loop, in bytes. That only skips over
/// the values, so it is much faster than decoding them.
pub(in crate::server) const SCANNED_BYTES_MAX: usize = 128 * 1024;

/// Largest body of a query that blocks, in bytes. Parking copies, hashes and compares the body on the event loop.
const PARKED_BYTES_MAX: usize = 256 * 1024;

/// Maximum number of values and of top-level fields in a request. They bound the time that forwarding takes on the
/// event loop to skip over a body.
const VALUES_MAX: u64 = 1_000_000;
const FIELDS_MAX: usize = 1_000;

impl LargeRequest {
    /// Returns [`JobOutcome::Parsed`], or [`JobOutcome::Shown`] with the response to a malformed HTTP request.
    pub(in crate::server) fn parse(&self) -> JobOutcome {
        let parsed = match &self.source {
            Source::Rpc { method, body, base } => Ok(self.read(method, body, *base, None)),
            Source::Http { request, info } => self
                .plan(request, info)
                .map_err(|reply| compress(&mut Compressor::default(), reply, paths::accepts_gzip(request))),
        };
        parsed.map_or_else(JobOutcome::Shown, |parsed| JobOutcome::Parsed(Box::new(parsed)))
    }

    fn plan(&self, request: &HttpRequest, info: &HttpInfo) -> Result<ParsedRequest, HttpReply> {
        let call = match paths::plan(request, info) {
            Plan::Reply(reply) => return Err(reply),
            Plan::Call { method, body, marks, view, for_agent } => {
                let parsed = patch_request(body, request, &marks).map(|body| self.read(method, &body, 0, Some(view)));
                parsed.map(|parsed| ParsedRequest { for_agent, ..parsed })
            }
            // No such route reads a body.
            Plan::Stream { .. } | Plan::Upload { .. } | Plan::Metrics { .. } => None,
        };
        call.ok_or_else(|| text_reply(500, "internal error"))
    }

    fn read(&self, method: &Method, body: &[u8], base: u64, view: Option<RenderOptions>) -> ParsedRequest {
        let mut token: &[u8] = &[];
        let fields = read_fields(method, body, base, &mut token);
        let is_stamped = matches!(&fields, Some(Ok(fields)) if fields.stamp.is_some());
        ParsedRequest {
            body: body.into(),
            fields,
            token: token.iter().copied().take(SECRET_BYTES + 1).collect(),
            note: CallerNote::find(body).and_then(|note| note.attach(b"", &Patch::default())).unwrap_or_default(),
            audit: self.is_audited.then(|| Box::new(Extract::of(method.name, body))),
            content_hash: is_stamped.then(|| replay::content_hash(body)),
            refusal: exceeded_limit(body),
            view,
            for_agent: None,
        }
    }
}

fn exceeded_limit(body: &[u8]) -> Option<String> {
    if Decoder::new(body).map().is_ok_and(|fields| fields > Some(FIELDS_MAX)) {
        return Some(with_status(400, format_args!("too many fields: a request may have {FIELDS_MAX}")));
    }
    let values = Decoder::new(body).pass().ok().filter(|values| *values > VALUES_MAX)?;
    Some(with_status(
        400,
        format_args!("too many items: the request has {values} names and values, {VALUES_MAX} is the limit"),
    ))
}

/// Replaces the placeholder of a call with its parsed request.
///
/// # Errors
/// The error text for a request that exceeds a limit.
pub(in crate::server) fn adopt(cx: &mut ServerContext<'_>, id: CallId, parsed: ParsedRequest) -> Result<(), String> {
    let Some(active) = cx.calls.active(id) else { return Ok(()) };
    let (query, since) = (active.query.clone(), active.since);
    let (caller, fields) = routing(cx, Arc::clone(&query.caller), parsed.fields, &parsed.note);
    let account = account_of(cx, query.method, &caller, &fields, &parsed.token);
    cx.calls.set_account(id, account);
    let never_parks = query.method.access != Access::Write && parsed.body.len() > PARKED_BYTES_MAX;
    if let Some(active) = cx.calls.active(id) {
        *active = ActiveCall::new(since, Query { body: parsed.body, caller, ..query }, fields);
        (active.last_run, active.audit, active.content_hash) = (never_parks, parsed.audit, parsed.content_hash);
    }
    if let Some(view) = parsed.view {
        cx.calls.set_view(id, view);
    }
    parsed.refusal.map_or(Ok(()), Err)
}

/// Checks the token of a call whose body has not been parsed. Returns the call's next step if it must not be parsed
/// yet, or not at all.
///
/// Only current state can deny a token, because the token or its policy may just have been written. A follower
/// therefore catches up first. A relay has no state, and a server knows nothing of the tokens of other regions.
pub(in crate::server) fn check_token(cx: &mut ServerContext<'_>, id: CallId, known: RouteStatus) -> Option<Next> {
    let (origin, active) = cx.calls.origin_and_active(id)?;
    let is_consul = matches!(origin, Origin::Http { view, .. } if matches!(view.kind, Rendering::Consul(_)));
    let token = text_at(&active.query.body, &["AuthToken"]).unwrap_or_default();
    if known.is_relay
        || active.fields.region != cx.settings.region
        || may_be_allowed(active.query.method.name, token, &cx.current_state.load(), cx.ctx)
    {
        return None;
    }
    Some(if known.here || active.caught_up {
        let text =
            if is_consul { denial_for_consul(token, &cx.current_state.load(), cx.ctx) } else { PERMISSION_DENIED };
        Next::refuse(ErrorKind::Denied, text)
    } else if known.elsewhere {
        holding::catch_up(cx, id)
    } else {
        Next::Hold
    })
}
