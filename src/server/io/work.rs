//! The data of the jobs that parse large requests and build large replies. `calls` has the code that runs them.

use std::fmt;
use std::sync::Arc;

use crate::api::Method;
use crate::api::audit::Extract;
use crate::api::http::{HttpInfo, RenderOptions};
use crate::api::outcome::{Finish, Resolved};
use crate::api::service::agent_call::AgentRequest;
use crate::server::tables::parked::Query;
use crate::state::session::results::StoredResult;
use crate::wire::body::query::RouteFields;
use crate::wire::http::HttpRequest;
use crate::wire::msgpack::DecodeError;

/// A request's routing fields, or `None` if its method is always served locally.
pub(in crate::server) type ReadFields = Option<Result<RouteFields, DecodeError>>;

/// A large request that has not been parsed yet.
#[derive(Clone)]
pub struct LargeRequest {
    pub(in crate::server) source: Source,
    /// Whether there is an audit log.
    pub(in crate::server) is_audited: bool,
}

#[derive(Clone)]
pub(in crate::server) enum Source {
    Rpc { method: &'static Method, body: Arc<Vec<u8>>, base: u64 },
    Http { request: Arc<HttpRequest>, info: HttpInfo },
}

/// A large request in the form in which it can be routed.
#[derive(Clone, PartialEq)]
pub struct ParsedRequest {
    pub(in crate::server) body: Arc<[u8]>,
    pub(in crate::server) fields: ReadFields,
    /// The token, truncated if it is longer than a secret.
    pub(in crate::server) token: Vec<u8>,
    /// A body that holds only the forwarder's note; empty if there is none.
    pub(in crate::server) note: Vec<u8>,
    pub(in crate::server) audit: Option<Box<Extract>>,
    /// The hash of the body of a write in a session, for its fingerprint.
    pub(in crate::server) content_hash: Option<u64>,
    /// The error for a request that exceeds a limit.
    pub(in crate::server) refusal: Option<String>,
    /// The rendering of the reply to an HTTP request.
    pub(in crate::server) view: Option<RenderOptions>,
    /// The call, if the node agent handles it.
    pub(in crate::server) for_agent: Option<Box<AgentRequest>>,
}

impl fmt::Debug for LargeRequest {
    /// Never shows the body.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "LargeRequest({} bytes)", self.bytes())
    }
}

impl fmt::Debug for ParsedRequest {
    /// Never shows the body.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ParsedRequest({} bytes)", self.body.len())
    }
}

impl LargeRequest {
    pub(in crate::server) fn rpc(method: &'static Method, body: Vec<u8>, base: u64, is_audited: bool) -> LargeRequest {
        LargeRequest { source: Source::Rpc { method, body: Arc::new(body), base }, is_audited }
    }

    pub(in crate::server) fn http(request: HttpRequest, info: HttpInfo, is_audited: bool) -> LargeRequest {
        LargeRequest { source: Source::Http { request: Arc::new(request), info }, is_audited }
    }

    /// Returns the size of the body.
    pub(crate) fn bytes(&self) -> usize {
        match &self.source {
            Source::Rpc { body, .. } => body.len(),
            Source::Http { request, .. } => request.body.len(),
        }
    }
}

/// A write that has been applied, with all that is needed to build its reply.
#[derive(Debug)]
pub struct AppliedWrite(pub(in crate::server) Attempt);

#[derive(Debug)]
pub(in crate::server) enum Attempt {
    First(Finish, Resolved),
    Repeated(Query, Arc<StoredResult>),
}

impl AppliedWrite {
    /// For the attempt whose entry was applied.
    pub(in crate::server) fn first(finish: Finish, resolved: Resolved) -> AppliedWrite {
        AppliedWrite(Attempt::First(finish, resolved))
    }

    /// For a later attempt, which gets the result that its session has stored.
    pub(in crate::server) fn repeated(query: Query, answered: Arc<StoredResult>) -> AppliedWrite {
        AppliedWrite(Attempt::Repeated(query, answered))
    }

    /// Returns the size of the request, if this holds it.
    pub(crate) fn bytes(&self) -> usize {
        match &self.0 {
            Attempt::First(..) => 0,
            Attempt::Repeated(query, _) => query.body.len(),
        }
    }
}
