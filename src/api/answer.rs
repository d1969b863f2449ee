//! Helpers that all handlers use to answer: bodies, errors, query metadata and blocking queries.
//!
//! Source: Nomad `nomad/rpc.go`, `blockingRPC`; `nomad/structs/errors.go`.

use std::borrow::Cow;
use std::fmt;
use std::marker::PhantomData;
use std::ops::Deref;
use std::time::Duration;

use ring::digest;

use crate::base::id::Index;
use crate::state::State;
use crate::state::watch::WatchKey;
use crate::wire::body::catalog::VERSION;
use crate::wire::body::query::{QueryMeta, QueryOptions, is_too_stale};
use crate::wire::class::{Class, ErrorCode, ErrorKind, PERMISSION_DENIED, with_status};
use crate::wire::methods::{RpcMethod, Unary};
use crate::wire::msgpack::{DecodeError, Decoder, Kind, Msg};

use super::auth::access::permission_keys;
use super::auth::site::is_site_token;
use super::outcome::{Effect, Outcome, Park, Redacted, Reply, ReplyResult, Shown};
use super::{Ctx, Request};

/// The error for a caller that lacks a permission.
pub(super) const DENIED: HandlerError = HandlerError::fixed(ErrorKind::Denied, PERMISSION_DENIED);

/// Error text for a request that exceeds the decoder's memory budget ([`Decoder::within_own_size`]). The figures follow
/// from that budget and the size of an entry of a map of strings; a test holds them to it.
pub(super) const TOO_MANY_ITEMS: &str = "too many items: a request may have about 14000 items and list entries in \
    all, plus one for every 24 bytes of their names and values; split it into smaller requests";

/// Maximum length of a handler's error text, in bytes. Some texts quote an argument, which may be as long as a request.
const ERROR_BYTES_MAX: usize = 16 * 1024;

/// A handler's error.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum HandlerError {
    /// The method's own error; the stream stays usable.
    Text(ErrorCode, Cow<'static, str>),
    /// The arguments could not be read; the stream is closed after the answer.
    Arguments(DecodeError),
}

impl HandlerError {
    /// Returns an error with a constant text.
    pub(super) const fn fixed(kind: ErrorKind, text: &'static str) -> HandlerError {
        HandlerError::Text(ErrorCode { class: Class::Refused, kind }, Cow::Borrowed(text))
    }

    /// Returns an error of a particular kind. A plain text converts to [`ErrorKind::Other`].
    pub(super) fn new(kind: ErrorKind, text: impl fmt::Display) -> HandlerError {
        HandlerError::Text(ErrorCode { class: Class::Refused, kind }, text.to_string().into())
    }

    /// Returns an error that is no refusal.
    pub(super) fn of_class(class: Class, text: impl fmt::Display) -> HandlerError {
        HandlerError::Text(ErrorCode { class, kind: ErrorKind::Other }, text.to_string().into())
    }
}

impl From<DecodeError> for HandlerError {
    fn from(error: DecodeError) -> HandlerError {
        if error.is_over_budget() { coded(400, TOO_MANY_ITEMS) } else { HandlerError::Arguments(error) }
    }
}

impl From<String> for HandlerError {
    fn from(text: String) -> HandlerError {
        HandlerError::Text(ErrorCode { class: Class::Refused, kind: ErrorKind::Other }, text.into())
    }
}

impl From<&str> for HandlerError {
    fn from(text: &str) -> HandlerError {
        text.to_owned().into()
    }
}

/// A handler's result.
pub(super) type HandlerResult = Result<Outcome, HandlerError>;

/// Converts a handler's result to an outcome; an error becomes an error reply.
pub(super) fn into_outcome(answer: HandlerResult) -> Outcome {
    Outcome::Reply(match answer {
        Ok(outcome) => return outcome,
        Err(HandlerError::Text(ErrorCode { class, kind }, text)) => {
            let (start, rest) = text.split_at(text.floor_char_boundary(ERROR_BYTES_MAX));
            let text = if rest.is_empty() { text.into_owned() } else { format!("{start}...") };
            Reply { class: Some(class), ..Reply::error(kind, text) }
        }
        Err(HandlerError::Arguments(error)) => Reply::of(ReplyResult::BadArguments(error.to_string())),
    })
}

/// Like [`into_outcome`], for the result of a method. A query that waits also watches its caller's permissions.
pub(super) fn into_outcome_of_call(answer: HandlerResult, state: &State, ctx: &Ctx) -> Outcome {
    let mut outcome = into_outcome(answer);
    if let Outcome::Park(park) = &mut outcome
        && let Some(Redacted(auth_token)) = park.auth_token.take()
    {
        park.keys.extend(permission_keys(&auth_token, state, ctx));
    }
    outcome
}

/// A request to the method `M`. The declaration of that method gives the types of the arguments and of the reply.
pub(super) struct Call<'a, M>(&'a Request<'a>, PhantomData<M>);

impl<'a, M: RpcMethod> Call<'a, M> {
    pub(super) fn of(request: &'a Request<'a>) -> Self {
        Call(request, PhantomData)
    }

    pub(super) fn arguments(&self) -> Result<M::Request, DecodeError> {
        arguments(self.0)
    }
}

impl<M: Unary> Call<'_, M> {
    pub(super) fn reply(&self, reply: &M::Reply) -> Outcome {
        body(reply)
    }
}

impl<'a, M> Deref for Call<'a, M> {
    type Target = Request<'a>;

    fn deref(&self) -> &Request<'a> {
        self.0
    }
}

/// Decodes a request's arguments, using memory proportional to their encoded size.
pub(super) fn arguments<T: Msg>(request: &Request<'_>) -> Result<T, DecodeError> {
    let mut d = Decoder::with_base(request.body, request.base).within_own_size();
    // The audit log finds the caller and the objects by the names of their fields.
    if d.kind() == Ok(Kind::Array) && super::audit::records_success(request.method) {
        return Err(d.error("the arguments of this method must be a map"));
    }
    T::decode(&mut d)
}

/// The namespace of a request that names none.
pub(super) const DEFAULT_NAMESPACE: &str = "default";

/// Returns the namespace that a request means.
pub(super) fn namespace_or_default(namespace: &str) -> &str {
    if namespace.is_empty() { DEFAULT_NAMESPACE } else { namespace }
}

/// An error for malformed input whose text must stay Nomad's, and so has no status.
pub(super) fn malformed(text: impl fmt::Display) -> HandlerError {
    HandlerError::new(ErrorKind::Malformed, text)
}

/// An error that the state has returned or stored, which keeps only its text.
pub(super) fn stored(text: &str) -> HandlerError {
    let code = ErrorCode { class: Class::of_handler(text), kind: ErrorKind::of_stored(text) };
    HandlerError::Text(code, text.to_owned().into())
}

/// An error with an HTTP status in its text.
pub(super) fn coded(code: u16, text: impl fmt::Display) -> HandlerError {
    with_status(code, text).into()
}

/// An answer with a body.
pub(super) fn body(value: &impl Msg) -> Outcome {
    body_with(value, Vec::new())
}

/// An answer with a body and effects.
pub(super) fn body_with(value: &impl Msg, effects: Vec<Effect>) -> Outcome {
    Outcome::Reply(Reply { effects, ..Reply::of(ReplyResult::Body(value.to_shared())) })
}

/// Returns the query metadata for a read's reply (R1.83).
pub(super) fn query_meta(ctx: &Ctx, index: u64) -> QueryMeta {
    let meta = QueryMeta {
        index,
        last_contact: if ctx.is_leader { 0 } else { nanos(ctx.last_contact) },
        known_leader: ctx.is_leader || ctx.known_leader,
        next_token: String::new(),
    };
    aged(meta, ctx.behind_for.filter(|_| !ctx.is_leader))
}

/// Marks a result as out of date by `age`, if there is one. The marks are those of a relay that has lost its servers, so
/// that a client needs only one rule.
pub(super) fn aged(mut meta: QueryMeta, age: Option<Duration>) -> QueryMeta {
    if let Some(age) = age {
        (meta.known_leader, meta.last_contact) = (false, meta.last_contact.max(nanos(age)));
    }
    meta
}

/// Converts a duration to nanoseconds as Go's `time.Duration` holds them, saturating.
pub(super) fn nanos(duration: Duration) -> i64 {
    i64::try_from(duration.as_nanos()).unwrap_or(i64::MAX)
}

/// Answers a blocking query, or parks it until its result is newer than the index that the caller has seen (R1.85 to
/// R1.89). The reply's index is never 0 (R1.84), because a query with a minimum index of 0 does not block.
pub(super) fn blocking(
    request: &Request<'_>,
    ctx: &Ctx,
    query: &QueryOptions,
    index: Index,
    keys: impl FnOnce() -> Vec<WatchKey>,
    answer: impl FnOnce(QueryMeta) -> HandlerResult,
) -> HandlerResult {
    blocking_on_part(request, ctx, query, (index, |_| true), keys, answer)
}

/// Like [`blocking`], for a query that reads only part of a table but replies with the `index` of the whole.
///
/// The query also waits while `has_changed` denies that its part has changed after the given index. Otherwise, writes
/// elsewhere in the table would make its caller loop.
pub(super) fn blocking_on_part(
    request: &Request<'_>,
    ctx: &Ctx,
    query: &QueryOptions,
    changes: (Index, impl FnOnce(Index) -> bool),
    keys: impl FnOnce() -> Vec<WatchKey>,
    answer: impl FnOnce(QueryMeta) -> HandlerResult,
) -> HandlerResult {
    blocking_on_selection(request, ctx, (query, false), changes, keys, answer)
}

/// Like [`blocking_on_part`]. If the query has a filter or `is_selective`, it may show none of a change to its part. It
/// then also waits while its answer is the one that it would have got when it began to wait.
pub(super) fn blocking_on_selection(
    request: &Request<'_>,
    ctx: &Ctx,
    (query, is_selective): (&QueryOptions, bool),
    (index, has_changed): (Index, impl FnOnce(Index) -> bool),
    keys: impl FnOnce() -> Vec<WatchKey>,
    answer: impl FnOnce(QueryMeta) -> HandlerResult,
) -> HandlerResult {
    let (index, seen) = (index.0.max(1), query.min_query_index);
    if query.allow_stale && is_too_stale(request.body, &query_meta(ctx, index)) {
        return Err(HandlerError::fixed(ErrorKind::TooStale, "No cluster leader has been heard within max_stale"));
    }
    // The caller has seen a write that the database has lost. The reply needs a higher index than the caller's, or
    // clients would discard it.
    if let Some(skipped) = ctx.skipped_indexes.iter().find(|skipped| skipped.contains(&seen)) {
        return answer(query_meta(ctx, index.max(skipped.end)));
    }
    let park = |shown| {
        let max_query_time = Duration::from_nanos(u64::try_from(query.max_query_time).unwrap_or(0));
        let auth_token =
            (ctx.server.acl_enabled || is_site_token(&query.auth_token)).then(|| Redacted(query.auth_token.clone()));
        Ok(Outcome::Park(Park { keys: keys(), max_query_time, shown, auth_token, effects: Vec::new() }))
    };
    let shown = ctx.shown.filter(|shown| !request.last_run && *shown != Shown::WANTED);
    let known = shown.map_or(seen, |shown| shown.index);
    // Some clients start with index 1, although they have seen no reply.
    if !request.last_run && (known >= index || (known > 1 && !has_changed(Index(known)))) {
        // A server that is behind does not know the answer that the caller has.
        let compares = shown.is_none() && (is_selective || !query.filter.is_empty()) && seen <= index;
        return park(match ctx.shown {
            Some(Shown::WANTED) if compares => contents(index, &answer(query_meta(ctx, index))),
            _ if compares => Some(Shown::WANTED),
            _ => shown,
        });
    }
    // No row has the index that the reply above gives out, and the next reply must not fall below it.
    let is_given_out = ctx.skipped_indexes.iter().any(|skipped| skipped.end == seen);
    let outcome = answer(query_meta(ctx, if is_given_out { index.max(seen) } else { index }));
    match shown.and_then(|old| contents(index, &outcome).filter(|new| new.digest == old.digest)) {
        Some(same) => park(Some(same)),
        None => outcome,
    }
}

/// Returns the contents of a successful answer, without the fields that change with every write or with the time.
fn contents(index: u64, outcome: &HandlerResult) -> Option<Shown> {
    let Ok(Outcome::Reply(Reply { result: ReplyResult::Body(body), .. })) = outcome else { return None };
    let (mut d, mut sum) = (Decoder::new(body), digest::Context::new(&digest::SHA256));
    for _ in 0..d.map().ok()?? {
        let (name, value) = (d.str().ok()?, d.raw().ok()?);
        if !["Index", "LastContact", VERSION].contains(&name) {
            sum.update(value);
        }
    }
    Some(Shown { index, digest: *sum.finish().as_ref().first_chunk()? })
}
