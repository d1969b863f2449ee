//! The route table: one row per path, grouped by the first segment after `/v1`.
//!
//! A pattern describes the path after the group's segment. It consists of literal segments, `:` for any one segment,
//! and `*` for the rest, which may be empty. The empty pattern matches the group's segment alone. The first matching
//! row wins. Source: Nomad `command/agent/http.go`, `registerHandlers`.

mod acl;
mod agent;
mod check_and_set;
mod consul;
mod enrolments;
mod holdfast;
mod jobs;
mod nearest;
mod nodes;
mod operator;
mod root;
mod search;
mod services;
mod sessions;
mod vars;

use std::borrow::Cow;

use smallvec::SmallVec;

use crate::api::auth::access::AS_CATALOG;
use crate::api::methods::Served;
use crate::api::{self, Method, UnknownMethod, served};
use crate::base::ascii::split_at_byte;
use crate::wire::body::query::{GenericRequest, QueryOptions, WriteRequest};
use crate::wire::body::var::LockBreakRequest;
use crate::wire::http::HttpRequest;
use crate::wire::methods::RpcMethod;
use crate::wire::msgpack::{Encoder, Msg, SparseMap};
use crate::wire::patch::replace_fields;

pub(super) use self::nearest::nearest;
use super::arguments::ReadOptions;
use super::body::{self, Fields};
use super::query::Query;
use super::render::Rendering;
use super::reply::{INVALID_METHOD, Refusal, refusal};
use super::{HttpInfo, Plan, RenderOptions, SessionFields, StreamBody, not_served};

/// Bytes that are reserved for the arguments of a call, beside those of the request's body.
const USUAL_ARGUMENT_BYTES: usize = 256;

/// A route's plan for a request, or the response that refuses it.
pub(super) type PlanResult = Result<Plan, Refusal>;

/// The values of a pattern's `:` and `*`.
pub(super) type Parts<T> = SmallVec<T, 2>;

/// A route.
pub(super) struct Route {
    /// The path pattern; the module documentation gives the syntax.
    pub(super) pattern: &'static str,
    /// Builds the plan for a matching request.
    pub(super) plan: fn(&RouteRequest<'_>) -> PlanResult,
}

/// The routes under one segment after `/v1`.
struct RouteGroup {
    segment: &'static str,
    paths: &'static [Route],
}

/// All route groups, the most frequently requested first.
static GROUPS: &[RouteGroup] = &[
    RouteGroup { segment: "var", paths: vars::VAR },
    RouteGroup { segment: "vars", paths: vars::VARS },
    RouteGroup { segment: "node", paths: nodes::NODE },
    RouteGroup { segment: "nodes", paths: nodes::NODES },
    RouteGroup { segment: "client", paths: nodes::CLIENT },
    RouteGroup { segment: "status", paths: agent::STATUS },
    RouteGroup { segment: "agent", paths: agent::AGENT },
    RouteGroup { segment: "regions", paths: agent::REGIONS },
    RouteGroup { segment: "metrics", paths: agent::METRICS },
    RouteGroup { segment: "event", paths: agent::EVENT },
    RouteGroup { segment: "acl", paths: acl::ACL },
    RouteGroup { segment: "namespace", paths: acl::NAMESPACE },
    RouteGroup { segment: "namespaces", paths: acl::NAMESPACES },
    RouteGroup { segment: "operator", paths: operator::OPERATOR },
    RouteGroup { segment: "system", paths: operator::SYSTEM },
    RouteGroup { segment: "search", paths: search::SEARCH },
    RouteGroup { segment: "jobs", paths: jobs::JOBS },
    RouteGroup { segment: "allocations", paths: jobs::ALLOCATIONS },
    RouteGroup { segment: "evaluations", paths: jobs::EVALUATIONS },
    RouteGroup { segment: "deployments", paths: jobs::DEPLOYMENTS },
    RouteGroup { segment: "service", paths: services::SERVICE },
    RouteGroup { segment: "services", paths: services::SERVICES },
    RouteGroup { segment: "volumes", paths: jobs::VOLUMES },
    RouteGroup { segment: "plugins", paths: jobs::PLUGINS },
    RouteGroup { segment: "scaling", paths: jobs::SCALING },
];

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

/// All patterns, with the segments before them.
pub(super) fn patterns() -> Vec<String> {
    let holdfast = RouteGroup { segment: "holdfast", paths: holdfast::HOLDFAST };
    let groups = GROUPS.iter().chain([&holdfast]).flat_map(|group| {
        group.paths.iter().map(move |path| match path.pattern {
            "" => format!("/v1/{}", group.segment),
            pattern => format!("/v1/{}/{pattern}", group.segment),
        })
    });
    groups.chain(root::ROOT.iter().map(|path| format!("/{}", path.pattern))).collect()
}

/// The result of a route lookup.
pub(super) enum RouteMatch<'p> {
    /// The matching route, and the values of its `:` and `*`, still percent-encoded.
    Here(&'static Route, Parts<&'p str>),
    /// A path that Nomad serves and holdfast does not.
    NotServed,
    /// An unknown path.
    Nothing,
}

/// Looks a path up.
pub(super) fn find(path: &str) -> RouteMatch<'_> {
    let Some(below) = path.strip_prefix("/v1/") else {
        return match row(root::ROOT, path.strip_prefix('/')) {
            Some((row, parts)) => RouteMatch::Here(row, parts),
            None if path == "/" => RouteMatch::Here(&root::LANDING_PAGE, Parts::new()),
            None if path == "/ui" || path.starts_with("/ui/") || path == "/favicon.ico" => {
                RouteMatch::Here(&root::PAGE, Parts::new())
            }
            None => RouteMatch::Nothing,
        };
    };
    let (segment, rest) = match split_at_byte(below, b'/') {
        Some((segment, rest)) => (segment, Some(rest)),
        None => (below, None),
    };
    if segment == "holdfast" {
        return row(holdfast::HOLDFAST, rest).map_or(RouteMatch::Nothing, |(row, parts)| RouteMatch::Here(row, parts));
    }
    match GROUPS.iter().find(|group| group.segment == segment) {
        Some(group) => {
            row(group.paths, rest).map_or(RouteMatch::NotServed, |(row, parts)| RouteMatch::Here(row, parts))
        }
        None if NOMAD_ONLY.contains(&segment) => RouteMatch::NotServed,
        None => RouteMatch::Nothing,
    }
}

fn row<'p>(rows: &'static [Route], rest: Option<&'p str>) -> Option<(&'static Route, Parts<&'p str>)> {
    rows.iter().find_map(|row| Some((row, fits(row.pattern, rest)?)))
}

/// Matches a path against a pattern. Returns the values of its `:` and `*`, or `None` if it does not match.
fn fits<'p>(pattern: &str, rest: Option<&'p str>) -> Option<Parts<&'p str>> {
    let Some(mut rest) = rest else { return pattern.is_empty().then(Parts::new) };
    if pattern.is_empty() {
        return None;
    }
    let mut parts = Parts::new();
    let mut wanted = pattern.as_bytes().split(|byte| *byte == b'/').peekable();
    while let Some(want) = wanted.next() {
        if want == b"*" {
            parts.push(rest);
            return Some(parts);
        }
        let (segment, after) = if wanted.peek().is_some() { split_at_byte(rest, b'/')? } else { (rest, "") };
        match want {
            b":" if !segment.is_empty() && !segment.contains('/') => parts.push(segment),
            b":" => return None,
            word if word == segment.as_bytes() => {}
            _ => return None,
        }
        rest = after;
    }
    Some(parts)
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

    /// Returns the value of the pattern's `*`, or refuses the request with the text `missing` if it is empty.
    pub(super) fn required_name(&self, missing: &str) -> Result<&str, Refusal> {
        if self.part(0).is_empty() { Err(refusal(400, missing)) } else { Ok(self.part(0)) }
    }

    /// Refuses a body whose `field` names another object than the path, if the path names one.
    pub(super) fn check_name(&self, field: &str, name: &str) -> Result<(), Refusal> {
        let agrees = self.part(0).is_empty() || self.part(0) == name;
        if agrees { Ok(()) } else { Err(refusal(400, &format!("{field} does not match request path"))) }
    }

    /// Refuses any HTTP method but these.
    pub(super) fn only(&self, methods: &[&str]) -> Result<(), Refusal> {
        if methods.contains(&self.method()) { Ok(()) } else { Err(refusal(405, INVALID_METHOD)) }
    }

    /// Refuses any method but GET.
    pub(super) fn get_only(&self) -> Result<(), Refusal> {
        self.only(&["GET"])
    }

    /// Refuses any method but GET, for a resource that is writable in Nomad only: writes get 501, other methods 405.
    pub(super) fn only_read_here(&self) -> Result<(), Refusal> {
        match self.method() {
            "PUT" | "POST" | "DELETE" => Err(not_served(self.request, self.info).into()),
            _ => self.get_only(),
        }
    }

    /// Refuses a request in front of Nomad servers, for a path whose answer only a Nomad agent knows.
    pub(super) fn not_for_nomad(&self) -> Result<(), Refusal> {
        if self.info.fronts_nomad { Err(not_served(self.request, self.info).into()) } else { Ok(()) }
    }

    /// Returns the value of a boolean parameter that selects fields of a list, or `None` if it is absent.
    pub(super) fn selects(&self, name: &str) -> Result<Option<bool>, Refusal> {
        self.query.bool(name).map_err(|error| {
            refusal(400, &format!("Failed to parse value of {name:?} ({}) as a bool: {error}", self.query.text(name)))
        })
    }

    /// Refuses any method but PUT and POST, which mean the same.
    pub(super) fn put_only(&self) -> Result<(), Refusal> {
        self.only(&["PUT", "POST"])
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
        Err(Refusal::NeedsBody(Box::new(self.call_with_body(served(method), arguments.to_bytes(), self.view.kind)?)))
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
    pub(super) fn call<M: Served>(&self, method: M, arguments: &M::Request, kind: Rendering) -> PlanResult {
        self.call_with_body(served(method), arguments.to_bytes(), kind)
    }

    /// Plans a GET as a call whose only arguments are the query options.
    pub(super) fn get(&self, method: impl Served<Request = GenericRequest>, kind: Rendering) -> PlanResult {
        self.get_only()?;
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
        self.call_with_body(served(method), e.out, kind)
    }

    /// Plans a call with encoded arguments, such as those that only a Nomad server reads.
    pub(super) fn call_with_body(&self, method: &'static Method, body: Vec<u8>, kind: Rendering) -> PlanResult {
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
