//! The origin policy: the web pages that may use the API, and the host names that it accepts over loopback.
//!
//! The browser of any user on the host would give every page whatever needs no token: everything without ACLs, and with
//! them the bootstrap and the anonymous policy. So other origins get no CORS permission, and a name that an attacker has
//! pointed at this host (DNS rebinding) is refused, unless a token authorizes the request. Programs other than browsers
//! send no Origin, and use the server's real name.
//! Source: Fetch standard, section 3.2; RFC 6454.

use crate::api::methods;
use crate::base::host::{Host, Origin, TrustedOrigin};
use crate::wire::http::HttpRequest;
use crate::wire::methods::ConsulLogin;

use super::{HttpInfo, Plan, consul, query, ui};

/// Names for the local host in the hosts files of common systems.
const LOOPBACK_NAMES: [&str; 4] = ["localhost", "localhost.localdomain", "ip6-localhost", "ip6-loopback"];

/// The origins and host names that the API accepts.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct OriginPolicy {
    /// Whether ACLs are on, in which case a token exempts its request from the checks of origin and host name.
    pub acl_enabled: bool,
    /// Names and addresses of the server.
    pub names: Vec<Host>,
    /// `listen.http_origins`
    pub trusted: Vec<TrustedOrigin>,
    /// With `consul.open`, the domain that DNS serves. All hosts that no stranger can register are accepted then.
    pub open_domain: Option<String>,
}

impl OriginPolicy {
    /// Checks the Host and Origin of a request, as if it had no token. Returns whether its origin may read the
    /// response; false if it has no Origin.
    ///
    /// # Errors
    /// The text of the 403 for a rejected request.
    pub(super) fn admit(&self, request: &HttpRequest, info: &HttpInfo) -> Result<bool, &'static str> {
        // A page that has rebound its name would get all that the browser's address grants.
        let checks_host = info.is_loopback || info.is_in_local_network;
        let origin = request.header("origin");
        // HTTP/1.0 may leave it out, and no browser speaks that.
        let host = request.header("host");
        // Most calls over loopback use one of these two hosts, and need not pay for parsing it.
        let is_usual = |host: &str| host.starts_with("127.0.0.1:") || host.starts_with("localhost:");
        if origin.is_none() && (!checks_host || host.is_some_and(is_usual)) {
            return Ok(false);
        }
        let called = host.and_then(Host::parse_with_port);
        if let Some((host, _)) = &called
            && checks_host
            && (info.is_loopback || matches!(host, Host::Name(_)))
            && !self.is_own_name(host)
        {
            return Err("Host is not a name of this server; send a token, or add the name to listen.http_origins");
        }
        let Some(origin) = origin else { return Ok(false) };
        let page = Origin::parse(origin);
        if page.as_ref().is_some_and(|page| self.trusted.iter().any(|trusted| trusted.is_page(page))) {
            return Ok(true);
        }
        let is_own = page.zip(called).is_some_and(|(page, (host, port))| page.is_at(&host, port));
        // A browser sends simple requests without a preflight, and only hides the response from the page.
        if is_own || matches!(&*request.method, "GET" | "HEAD") {
            return Ok(false);
        }
        Err("pages of other origins may not write here without a token; listen.http_origins lists those that may")
    }

    /// Whether `host` is a valid name for this server on its own host.
    fn is_own_name(&self, host: &Host) -> bool {
        let is_local = match host {
            Host::Name(name) => LOOPBACK_NAMES.contains(&&**name),
            // An unspecified address leads here too, and no name does.
            Host::Address(address) => address.is_loopback() || address.is_unspecified(),
        };
        is_local
            || self.open_domain.as_ref().is_some_and(|domain| is_private(host, domain))
            || self.names.contains(host)
            || self.trusted.iter().any(|trusted| trusted.host() == host)
    }
}

/// Whether a host is an address, or a name that no public name server can point at this machine.
fn is_private(host: &Host, domain: &str) -> bool {
    let Host::Name(name) = host else { return true };
    let is_under = |domain: &str| name.strip_suffix(domain).is_some_and(|start| start.ends_with('.'));
    // No top-level domain has a hyphen, except in the encoding of other scripts.
    let is_unregistered = |(_, last): (&str, &str)| last.contains('-') && !last.starts_with("xn--");
    name.rsplit_once('.').is_none_or(is_unregistered)
        || ["internal", "local", "svc", "lan", "home.arpa", domain].into_iter().any(is_under)
}

/// Whether ACLs are on and the request has a token, or is the preflight of one that may have a token.
pub(super) fn may_have_token(request: &HttpRequest, info: &HttpInfo) -> bool {
    info.visitors.acl_enabled && (request.method == "OPTIONS" || !token_of(request, info).is_empty())
}

/// Whether a request bootstraps the ACLs, which no token exempts from the policy.
pub(super) fn is_bootstrap(plan: &Plan) -> bool {
    matches!(plan, Plan::Call { method, .. } if method.row().bootstraps)
}

/// Text of the 403 for a bootstrap that [`OriginPolicy::admit`] has refused.
pub(super) const BOOTSTRAP_REFUSED: &str =
    "a bootstrap needs a Host and an Origin that name this server, or that listen.http_origins lists";

/// Whether a request is served although [`OriginPolicy::admit`] has refused it.
pub(super) fn is_exempt(request: &HttpRequest, plan: &Plan, info: &HttpInfo) -> bool {
    // A login brings a credential of its own, without which its handler shows nothing.
    if matches!(plan, Plan::Call { method, .. } if method.is(ConsulLogin)) {
        return true;
    }
    if !may_have_token(request, info) {
        return info.visitors.acl_enabled && is_health_check(request);
    }
    let checks_token = |method| methods::row(method).is_some_and(|row| row.checks_token());
    let refuses_invalid_token = |method| checks_token(method) && !token_of(request, info).is_empty();
    match plan {
        _ if info.has_valid_token || is_health_check(request) => true,
        Plan::Call { method, .. } => refuses_invalid_token(method.name),
        Plan::Stream { method, .. } | Plan::Upload { method, .. } => refuses_invalid_token(method.name),
        // Errors and the answers to preflights show no data.
        Plan::Reply(reply) => reply.status != 200,
        Plan::Metrics { .. } => false,
    }
}

/// Returns the request's token if the request depends on it to pass the origin policy. The server then checks the token
/// for [`HttpInfo::has_valid_token`].
pub(crate) fn token_to_verify(request: &HttpRequest, info: &HttpInfo) -> Option<String> {
    let is_refused = info.visitors.acl_enabled && info.visitors.admit(request, info).is_err();
    is_refused.then(|| token_of(request, info))
}

/// Returns the token that the request's call carries.
pub(crate) fn token_of(request: &HttpRequest, info: &HttpInfo) -> String {
    if info.is_consul && !ui::is_for_page(request, info) {
        consul::token(request)
    } else {
        query::token(request).to_owned()
    }
}

/// Whether a request is a health check, which is served even to a client that has reached its connection limit.
pub(crate) fn is_health_check(request: &HttpRequest) -> bool {
    let paths = ["/v1/agent/health", "/v1/holdfast/health", "/v1/status/leader", "/livez", "/readyz"];
    let reads = request.method == "GET" || (request.method == "HEAD" && !request.path.starts_with("/v1/"));
    reads && paths.contains(&&*request.path)
}
