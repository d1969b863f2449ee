//! The origin policy: the web pages that may use the API, and the host names that it accepts over loopback.
//!
//! With ACLs a page needs a token, and may come from any origin. Without them, the browser of any user on the host
//! would give every page access. So other origins get no CORS permission, and a name that an attacker has pointed at
//! this host (DNS rebinding) is refused. Programs other than browsers send no Origin, and use the server's real name.
//! Source: Fetch standard, section 3.2; RFC 6454.

use crate::base::host::{Host, Origin, TrustedOrigin};
use crate::wire::http::HttpRequest;

use super::reply::{Refusal, refusal};

/// Names for the local host in the hosts files of common systems.
const LOOPBACK_NAMES: [&str; 4] = ["localhost", "localhost.localdomain", "ip6-localhost", "ip6-loopback"];

/// The origins and host names that the API accepts.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct OriginPolicy {
    /// Whether callers need a token, in which case origins and host names are not checked.
    pub acl_enabled: bool,
    /// Names and addresses of the server.
    pub names: Vec<Host>,
    /// `listen.http_origins`
    pub trusted: Vec<TrustedOrigin>,
}

impl OriginPolicy {
    /// Checks a request's Host and Origin. Returns whether its origin may read the response; false if it has no Origin.
    ///
    /// # Errors
    /// The response for a rejected request.
    pub(super) fn admit(&self, request: &HttpRequest, is_loopback: bool) -> Result<bool, Refusal> {
        let origin = request.header("origin");
        if self.acl_enabled {
            return Ok(origin.is_some());
        }
        // HTTP/1.0 may leave it out, and no browser speaks that.
        let host = request.header("host");
        // Most calls over loopback use one of these two hosts, and need not pay for parsing it.
        let is_usual = |host: &str| host.starts_with("127.0.0.1:") || host.starts_with("localhost:");
        if origin.is_none() && (!is_loopback || host.is_some_and(is_usual)) {
            return Ok(false);
        }
        let called = host.and_then(Host::parse_with_port);
        if let Some((host, _)) = &called
            && is_loopback
            && !self.is_own_name(host)
        {
            let text = "Host is not a name of this server; without ACLs, add other names to listen.http_origins";
            return Err(refusal(403, text));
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
        let text = "pages of other origins may not write here; without ACLs listen.http_origins lists those that may";
        Err(refusal(403, text))
    }

    /// Whether `host` is a valid name for this server on its own host.
    fn is_own_name(&self, host: &Host) -> bool {
        let is_local = match host {
            Host::Name(name) => LOOPBACK_NAMES.contains(&&**name),
            // An unspecified address leads here too, and no name does.
            Host::Address(address) => address.is_loopback() || address.is_unspecified(),
        };
        is_local || self.names.contains(host) || self.trusted.iter().any(|trusted| trusted.host() == host)
    }
}

/// Whether a request is a health check, which is served even to a client that has reached its connection limit.
pub fn is_health_check(request: &HttpRequest) -> bool {
    let paths = ["/v1/agent/health", "/v1/holdfast/health", "/v1/status/leader", "/livez", "/readyz"];
    let reads = request.method == "GET" || (request.method == "HEAD" && !request.path.starts_with("/v1/"));
    reads && paths.contains(&&*request.path)
}
