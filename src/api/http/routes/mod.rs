//! The ordinary HTTP port: its table of routes, their handlers by subject, and the request that these get.

mod acl;
mod agent;
mod check_and_set;
mod consul;
mod enrolments;
mod jobs;
mod nearest;
mod nodes;
mod operator;
mod root;
mod search;
mod services;
mod sessions;
pub(super) mod table;
mod vars;

use std::borrow::Cow;
use std::sync::LazyLock;

use crate::api::auth::access::AS_CATALOG;
use crate::api::methods::Served;
use crate::api::{self, Method, UnknownMethod, served};
use crate::wire::body::query::{GenericRequest, QueryOptions, WriteRequest};
use crate::wire::body::var::LockBreakRequest;
use crate::wire::http::HttpRequest;
use crate::wire::methods::{RpcMethod, Takes};
use crate::wire::msgpack::{Encoder, Msg, SparseMap};
use crate::wire::patch::replace_fields;

pub(super) use self::nearest::nearest;
use super::arguments::ReadOptions;
use super::body::{self, Fields};
use super::query::Query;
use super::render::Rendering;
use super::reply::{Refusal, refusal};
use super::router::{Found, Parts, PlanResult, ROOT, Router, split};
use super::{HttpInfo, Plan, RenderOptions, SessionFields, StreamBody};

/// Bytes that are reserved for the arguments of a call, beside those of the request's body.
const USUAL_ARGUMENT_BYTES: usize = 256;

pub(super) type Handler = fn(&RouteRequest<'_>) -> PlanResult;

static API: LazyLock<Router<Handler>> = LazyLock::new(|| Router::new(table::ROWS, table::wrong_verb));
static PAGES: LazyLock<Router<Handler>> = LazyLock::new(|| Router::new(table::PAGES, table::wrong_verb));

/// Segments after `/v1` that Nomad serves and holdfast does not.
const NOMAD_ONLY: &[&str] = &[
    "allocation",
    "deployment",
    "evaluation",
    "job",
    "plugin",
    "quota",
    "quota-usage",
    "quota-usages",
    "quotas",
    "recommendation",
    "recommendations",
    "sentinel",
    "validate",
    "volume",
];

/// Looks a request up. The parts of its path are still percent-encoded.
pub(super) fn find(HttpRequest { method, path, .. }: &HttpRequest) -> Option<Found<'_, Handler>> {
    // `/v1/nodes/` is `/v1/nodes`.
    let found = API.find(method, split(path)).or_else(|| API.find(method, split(path.strip_suffix('/')?)));
    // The page reads its path itself.
    found.or_else(|| PAGES.find(method, split(path)).map(|found| Found { parts: Parts::new(), ..found }))
}

/// Whether a path without a route is one that Nomad serves.
pub(super) fn is_nomads(path: &str) -> bool {
    let (group, _) = split(path);
    NOMAD_ONLY.contains(&group) || (API.has_group(group) && !matches!(group, ROOT | "holdfast"))
}

/// Removes empty segments, `.` and `..` from a path. Returns `None` if there are none. Percent escapes are not decoded:
/// an escaped character is part of a name.
pub(super) fn cleaned(path: &str) -> Option<String> {
    if !path.starts_with('/') || !needs_cleaning(path) {
        return None;
    }
    let mut kept: Vec<&str> = Vec::new();
    for segment in path.split('/') {
        match segment {
            "" | "." => {}
            ".." => {
                kept.pop();
            }
            _ => kept.push(segment),
        }
    }
    let mut clean = String::with_capacity(path.len());
    for segment in &kept {
        clean.push('/');
        clean.push_str(segment);
    }
    if clean.is_empty() || path.ends_with('/') {
        clean.push('/');
    }
    Some(clean)
}

fn needs_cleaning(path: &str) -> bool {
    let bytes = path.as_bytes();
    // One pass rules out nearly every path.
    bytes.windows(2).any(|pair| matches!(pair, [b'/', b'/' | b'.']))
        && (path.contains("//") || path.split('/').any(|segment| matches!(segment, "." | "..")))
}

/// A parsed request, as passed to a route.
pub(super) struct RouteRequest<'a> {
    /// The request.
    pub(super) request: &'a HttpRequest,
    /// Information about the server.
    pub(super) info: &'a HttpInfo,
    /// The query parameters.
    pub(super) query: Query<'a>,
    /// The decoded values of the pattern's `:` and `*`.
    pub(super) parts: Parts<Cow<'a, str>>,
    /// Rendering options; the route sets `kind`.
    pub(super) view: RenderOptions,
    /// Whether the body may be read.
    pub(super) reads_body: bool,
}

impl RouteRequest<'_> {
    /// Returns the HTTP method, such as `GET`.
    pub(super) fn method(&self) -> &str {
        &self.request.method
    }

    /// Returns the value of the pattern's nth `:` or `*`.
    pub(super) fn part(&self, nth: usize) -> &str {
        self.parts.get(nth).map_or("", |part| part)
    }

    /// Refuses a body whose `field` names another object than the path, if the path names one.
    pub(super) fn check_name(&self, field: &str, name: &str) -> Result<(), Refusal> {
        let agrees = self.part(0).is_empty() || self.part(0) == name;
        if agrees { Ok(()) } else { Err(refusal(400, &format!("{field} does not match request path"))) }
    }

    /// Returns the value of a boolean parameter that selects fields of a list, or `None` if it is absent.
    pub(super) fn selects(&self, name: &str) -> Result<Option<bool>, Refusal> {
        self.query.bool(name).map_err(|error| {
            refusal(400, &format!("Failed to parse value of {name:?} ({}) as a bool: {error}", self.query.text(name)))
        })
    }

    /// Returns the query options for a read.
    pub(super) fn read(&self) -> Result<QueryOptions, Refusal> {
        self.read_options().map(QueryOptions::from)
    }

    /// Like [`RouteRequest::read`], without copies.
    pub(super) fn read_options(&self) -> Result<ReadOptions<'_>, Refusal> {
        self.query.read_options(self.request, &self.info.region)
    }

    /// Returns the query options for a read that never blocks.
    pub(super) fn non_blocking(&self) -> Result<QueryOptions, Refusal> {
        self.query.non_blocking_options(self.request, &self.info.region).map(QueryOptions::from)
    }

    /// Returns the query options for a read that this server answers itself, whichever region the request names.
    pub(super) fn local(&self) -> Result<QueryOptions, Refusal> {
        let mut options = self.read()?;
        options.region = self.info.region.as_ref().to_owned();
        Ok(options)
    }

    /// Returns the options for a write.
    pub(super) fn write(&self) -> WriteRequest {
        self.query.write_request(self.request, &self.info.region)
    }

    /// Returns the body, which holds arguments for `method`. Ends the route if the body must not be read.
    pub(super) fn raw_body(&self, method: impl Served) -> Result<&[u8], Refusal> {
        if self.reads_body {
            return Ok(&self.request.body);
        }
        // The audit log reads `Path` as the name of the object, whatever the method is.
        let arguments = LockBreakRequest { path: self.part(0).to_owned(), write: self.write() };
        Err(Refusal::NeedsBody(Box::new(self.planned(served(method), arguments.to_bytes(), self.view.kind)?)))
    }

    /// Decodes the JSON body, which holds arguments for `method`.
    pub(super) fn body<T: Msg>(&self, method: impl Served, fields: Fields) -> Result<T, Refusal> {
        self.body_or(method, "", fields)
    }

    /// Like [`RouteRequest::body`], and prefixes any error text with `what`.
    pub(super) fn body_or<T: Msg>(&self, method: impl Served, what: &str, fields: Fields) -> Result<T, Refusal> {
        body::decode(fields, self.raw_body(method)?).map_err(|error| refusal(400, &format!("{what}{error}")))
    }

    /// Plans a call.
    pub(super) fn call<A: Msg>(&self, method: impl Served + Takes<A>, arguments: &A, kind: Rendering) -> PlanResult {
        self.planned(served(method), arguments.to_bytes(), kind)
    }

    /// Plans a call whose only arguments are the query options.
    pub(super) fn get(&self, method: impl Served<Request = GenericRequest>, kind: Rendering) -> PlanResult {
        self.call(method, &GenericRequest { query: self.read()? }, kind)
    }

    /// Like [`RouteRequest::call`], with the arguments that `write` adds.
    pub(super) fn sparse_call(
        &self,
        method: impl Served,
        kind: Rendering,
        write: impl FnOnce(&mut SparseMap<'_>),
    ) -> PlanResult {
        let mut e = Encoder { out: Vec::with_capacity(USUAL_ARGUMENT_BYTES + self.request.body.len()) };
        SparseMap::write(&mut e, write);
        self.planned(served(method), e.out, kind)
    }

    /// The common end of [`RouteRequest::call`] and [`RouteRequest::sparse_call`], which routes use instead.
    fn planned(&self, method: &'static Method, body: Vec<u8>, kind: Rendering) -> PlanResult {
        let is_as_catalog = self.info.is_below_consul && self.method() == "GET";
        let marked = is_as_catalog.then(|| replace_fields(&body, &[], &[(AS_CATALOG, true.to_bytes())])).flatten();
        let body = marked.map_or(body, |marked| marked.to_vec());
        let view = RenderOptions { kind, ..self.view };
        Ok(Plan::Call { method, body, marks: SessionFields::default(), view, for_agent: None })
    }

    /// Plans a call of a streaming method.
    pub(super) fn stream<M: RpcMethod>(&self, _: M, argument: &M::Request, body: StreamBody) -> PlanResult {
        let method = api::streaming_method(M::NAME).map_err(|UnknownMethod(text)| refusal(500, &text))?;
        Ok(Plan::Stream { method, argument: argument.to_bytes(), body })
    }
}
