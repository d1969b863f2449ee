//! Tests of the origin policy and of host name checks, with and without ACLs.

use super::*;
use crate::base::host::{Host, TrustedOrigin};

fn visitors(acl_enabled: bool) -> OriginPolicy {
    let trusted = ["https://tools.example", "hf.home.arpa"];
    OriginPolicy {
        open_domain: None,
        acl_enabled,
        names: vec![Host::parse("hf1").unwrap(), Host::parse("10.0.0.1").unwrap()],
        trusted: trusted.iter().map(|text| TrustedOrigin::parse(text).unwrap()).collect(),
    }
}

fn answer(acl_enabled: bool, is_loopback: bool, line: &str, headers: &[(&str, &str)]) -> Plan {
    let mut request = request(line, r#"{"Items":{"k":"v"}}"#);
    request.headers.extend(headers.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())));
    let visitors = Arc::new(visitors(acl_enabled));
    plan(&request, &HttpInfo { region: Arc::from("west"), visitors, is_loopback, ui: true, ..Default::default() })
}

/// The status of a refusal; 0 for a call.
fn status(plan: &Plan) -> u16 {
    match plan {
        Plan::Reply(reply) => reply.status,
        _ => 0,
    }
}

#[test]
fn over_loopback_the_server_is_called_by_its_own_names() {
    for (host, is_own) in [
        ("localhost", true),
        ("LOCALHOST.:4646", true),
        ("127.0.0.1:4646", true),
        ("127.8.8.8", true),
        ("[::1]:4646", true),
        ("0.0.0.0:4646", true),
        ("hf1:4646", true),
        ("10.0.0.1:4646", true),
        ("hf.home.arpa", true),
        ("tools.example", true),
        ("evil.example:4646", false),
        ("localhost.evil.example", false),
        ("hf1.evil.example", false),
        ("192.0.2.1", false),
    ] {
        for line in ["GET /v1/var/a", "PUT /v1/var/a", "GET /v1/metrics"] {
            let refused =
                |acl_enabled, is_loopback| status(&answer(acl_enabled, is_loopback, line, &[("host", host)])) == 403;
            assert_eq!(refused(false, true), !is_own, "{line} {host}");
            // On the network people call their servers as they like.
            assert!(!refused(false, false), "{line} {host}");
            // With ACLs the request's token suffices, unless the route ignores tokens.
            assert_eq!(refused(true, true), !is_own && line.ends_with("metrics"), "{line} {host}");
        }
    }
    assert_eq!(status(&answer(false, true, "GET /v1/var/a", &[])), 0, "HTTP/1.0");
}

#[test]
fn pages_of_other_origins_get_no_permission_without_acls() {
    let host = ("host", "127.0.0.1:4646");
    for (origin, is_trusted, is_own) in [
        ("https://evil.example", false, false),
        ("null", false, false),
        ("", false, false),
        ("http://127.0.0.1:8080", false, false),
        ("http://tools.example", false, false),
        ("https://hf.home.arpa", false, false),
        ("https://tools.example", true, false),
        ("http://127.0.0.1:4646", false, true),
    ] {
        let headers = [host, ("origin", origin)];
        let Plan::Call { view, .. } = answer(false, true, "GET /v1/var/a", &headers) else { panic!("{origin}") };
        assert_eq!(view.cors, is_trusted, "{origin}");
        // A request that a browser sends without a preflight is still a write.
        for line in ["POST /v1/var/a", "PUT /v1/var/a", "DELETE /v1/var/a", "POST /v1/system/gc"] {
            assert_eq!(status(&answer(false, true, line, &headers)) == 403, !is_trusted && !is_own, "{line} {origin}");
        }
        let asks = [host, ("origin", origin), ("access-control-request-method", "PUT")];
        let Plan::Reply(reply) = answer(false, true, "OPTIONS /v1/var/a", &asks) else { panic!("{origin}") };
        let permits = reply.headers.iter().any(|(name, _)| name.starts_with("Access-Control-"));
        assert_eq!((reply.status == 204, permits), (is_trusted, is_trusted), "{origin}");
        // With ACLs as at the peer.
        let Plan::Reply(reply) = answer(true, true, "OPTIONS /v1/var/a", &asks) else { panic!("{origin}") };
        assert_eq!(reply.status, 204, "{origin}");
    }
}

#[test]
fn health_check_requests_are_recognized() {
    for (line, is_one) in [
        ("GET /v1/agent/health?type=server", true),
        ("GET /v1/status/leader", true),
        ("GET /livez", true),
        ("HEAD /readyz", true),
        ("PUT /v1/agent/health", false),
        ("HEAD /v1/status/leader", false),
        ("GET /v1/status/peers", false),
        ("GET /v1/vars", false),
    ] {
        assert_eq!(is_health_check(&request(line, "")), is_one, "{line}");
    }
}
