//! Keeps the probes of health checks from counting as local callers.
//!
//! A program that registers a check, or answers one with a redirect, chooses a request that an agent then sends from loopback.
//! Every probe therefore has a header that a check cannot remove. A request with it may only read, and gets nothing for
//! its address: neither `consul.token_file` nor a route that is only for the machine's own programs.
//!
//! The header only takes permissions away, so anybody may send it. For that reason it does not clear
//! `HttpInfo::is_loopback`, which makes the origin policy stricter.

use crate::wire::http::HttpRequest;
use crate::wire::methods::{self};

use super::Plan;

/// The name of the header that marks a probe. Its value does not count.
pub(crate) const PROBE_HEADER: &str = "holdfast-check";
/// Text of the 403 for a request that [`is_refused`].
pub(super) const PROBE_REFUSED: &str =
    "Permission denied: the probe of a check may only read, and is not a local caller";

/// Whether the probe of a check has sent the request.
pub(crate) fn is_probe(request: &HttpRequest) -> bool {
    request.header(PROBE_HEADER).is_some()
}

/// Whether the request is a probe that asks for more than any remote caller may read.
pub(super) fn is_refused(request: &HttpRequest, plan: &Plan) -> bool {
    // A relay lists its connections only for its own machine.
    let is_local_read = || matches!(plan, Plan::Call { method, .. } if method.is(methods::HoldfastConnections));
    is_probe(request) && (!matches!(&*request.method, "GET" | "HEAD") || is_local_read())
}
