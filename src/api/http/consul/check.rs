//! Reads the JSON of a check that a program registers or updates. No error repeats a URL or a header's value.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use crate::base::ascii::percent_encoded;
use crate::base::host::{UrlParts, split_credentials};
use crate::base::service::{CHECK_TIME_MAX, CheckStatus, ID_BYTES_MAX, OUTPUT_BYTES_MAX, check_id, in_field};
use crate::config::node::url::CheckUrl;
use crate::config::{check_headers, check_tcp_target, tls_server_name};
use crate::wire::body::registration::RegisteredCheck;

use super::registration::{Object, Parsed};

/// The bounds to which times are cut, in milliseconds.
const INTERVAL: RangeInclusive<u64> = 100..=CHECK_TIME_MAX.as_secs() * 1000;
const TIMEOUT: RangeInclusive<u64> = 1..=CHECK_TIME_MAX.as_secs() * 1000;
const TTL: RangeInclusive<u64> = 1..=u64::MAX;
const REMOVE_AFTER: RangeInclusive<u64> = 60_000..=u64::MAX;
/// The timeout of a probe that has none.
pub(super) const TIMEOUT_MILLIS: u64 = 10_000;
const METHOD_BYTES_MAX: usize = 32;

const NO_COMMANDS: &str = "commands are never accepted over HTTP";
/// The fields of the kinds of checks that are not served, each with the reason.
pub(super) const UNSERVED: [(&str, &str); 7] = [
    ("DockerContainerID", "Docker checks are not served"),
    ("Args", NO_COMMANDS),
    ("ScriptArgs", NO_COMMANDS),
    ("Script", NO_COMMANDS),
    ("UDP", "UDP checks are not served"),
    ("H2PING", "HTTP/2 ping checks are not served"),
    ("OSService", "checks of Windows services are not served"),
];

/// Reads the body of `check/register`. Also returns the ID of the instance, which is empty for a check of the node.
pub(super) fn lone(object: &mut Object<'_>) -> Parsed<(String, RegisteredCheck)> {
    let (service_id, mut check) = (object.text("ServiceID")?, read(object)?);
    name_lone(&service_id, &mut check).map(|()| (service_id, check))
}

/// Gives a check that stands outside of a service its default ID and name.
pub(super) fn name_lone(service_id: &str, check: &mut RegisteredCheck) -> Parsed<()> {
    match (&*check.id, &*check.name, service_id) {
        ("", "", "") => return Err("Missing check name".to_owned()),
        ("", "", _) => check.id = format!("service:{service_id}"),
        ("", name, _) => check.id = in_field("Name", check_id(name)).map(|()| name.to_owned())?,
        (id, "", "") => check.name = id.to_owned(),
        _ => {}
    }
    if service_id.is_empty() {
        check.remove_after_millis = 0;
    }
    Ok(())
}

/// Reads the body of `check/update`: the status and the output.
pub(super) fn update(object: &mut Object<'_>) -> Parsed<(CheckStatus, String)> {
    Ok((object.status()?.ok_or("Status is needed")?, object.text("Output")?))
}

pub(super) fn cut(mut text: String, bytes_max: usize) -> String {
    text.truncate(text.floor_char_boundary(bytes_max));
    text
}

/// Replaces an empty or unspecified host at the start of a target with loopback, which Consul 1.7.3 then connects to.
fn dialled(target: &str) -> String {
    let local = [(":", "localhost:"), ("0.0.0.0:", "127.0.0.1:"), ("0.0.0.0/", "127.0.0.1/"), ("[::]", "[::1]")];
    let found = local.into_iter().find_map(|(any, own)| Some([own, target.strip_prefix(any)?].concat()));
    found.unwrap_or_else(|| target.to_owned())
}

/// Like [`dialled`], for a URL. Also encodes the spaces and the bytes beyond ASCII that follow its host.
fn usual_url(url: &str) -> String {
    let Some(UrlParts { scheme, authority, rest }) = UrlParts::of(url) else { return url.to_owned() };
    let (user, host) = authority.split_at(authority.len() - split_credentials(authority).1.len());
    format!("{scheme}://{user}{}", dialled(&[host, &percent_encoded(rest.as_bytes())].concat()))
}

/// Reads a check. Its ID is empty if it has none.
pub(super) fn read(object: &mut Object<'_>) -> Parsed<RegisteredCheck> {
    if let Some((name, why)) = UNSERVED.into_iter().find(|(name, _)| object.take(name).is_some()) {
        return Err(format!("{name}: {why}"));
    }
    let check = fields(object, TIMEOUT_MILLIS)?;
    validate(&check).map(|()| check)
}

/// Reads the fields of a check, which [`validate`] has yet to accept.
pub(super) fn fields(object: &mut Object<'_>, default_timeout_millis: u64) -> Parsed<RegisteredCheck> {
    let id = [object.text("ID")?, object.text("CheckID")?].into_iter().find(|id| !id.is_empty());
    in_field("CheckID", id.as_deref().map_or(Ok(()), check_id))?;
    let timeout = Some(object.millis("Timeout", TIMEOUT)?).filter(|millis| *millis > 0);
    let mut check = RegisteredCheck {
        id: id.unwrap_or_default(),
        name: cut(object.text("Name")?, ID_BYTES_MAX),
        notes: cut(object.text("Notes")?, OUTPUT_BYTES_MAX),
        ttl_millis: object.millis("TTL", TTL)?,
        http: usual_url(&object.text("HTTP")?),
        tcp: dialled(&object.text("TCP")?),
        tcp_uses_tls: object.get("TCPUseTLS", "true or false")?,
        grpc: dialled(&object.text("GRPC")?),
        alias_service: object.text("AliasService")?,
        alias_node: object.text("AliasNode")?,
        interval_millis: object.millis("Interval", INTERVAL)?,
        timeout_millis: timeout.unwrap_or(default_timeout_millis),
        failures: object.get::<u32>("FailuresBeforeCritical", "a whole number")?.max(1),
        failures_before_warning: object.get("FailuresBeforeWarning", "a whole number")?,
        successes: object.get::<u32>("SuccessBeforePassing", "a whole number")?.max(1),
        method: object.text("Method")?,
        headers: headers(object)?,
        body: object.text("Body")?,
        disables_redirects: object.get("DisableRedirects", "true or false")?,
        grpc_uses_tls: object.get("GRPCUseTLS", "true or false")?,
        tls_server_name: object.text("TLSServerName")?,
        tls_skip_verify: object.get("TLSSkipVerify", "true or false")?,
        remove_after_millis: object.millis("DeregisterCriticalServiceAfter", REMOVE_AFTER)?,
        ..RegisteredCheck::default()
    };
    check.set_status(object.status()?.unwrap_or(CheckStatus::Critical));
    if check.method == "GET" {
        check.method.clear();
    }
    // The probe writes these itself.
    check.headers.retain(|name, _| !["connection", "content-length"].iter().any(|own| name.eq_ignore_ascii_case(own)));
    // Consul sends only the first.
    check.headers.iter_mut().filter(|(name, _)| name.eq_ignore_ascii_case("host")).for_each(|(_, all)| all.truncate(1));
    // Consul ignores these too: a check within a service belongs to it, and the others concern other kinds of checks.
    for name in ["ServiceID", "Shell", "Token"] {
        object.text(name)?;
    }
    object.take("H2PingUseTLS");
    object.take("OutputMaxSize");
    object.refuse_unless_default(&["Namespace", "Partition"])?;
    object.refuse_rest().map(|()| check)
}

/// Reads `Header`, in which null is an empty list or text.
fn headers(object: &mut Object<'_>) -> Parsed<BTreeMap<String, Vec<String>>> {
    let given: BTreeMap<String, Option<Vec<Option<String>>>> = object.get("Header", "an object of lists of strings")?;
    let texts = |all: Option<Vec<Option<String>>>| all.into_iter().flatten().map(Option::unwrap_or_default).collect();
    Ok(given.into_iter().map(|(name, all)| (name, texts(all))).collect())
}

pub(super) fn validate(check: &RegisteredCheck) -> Parsed<()> {
    let targets = [&check.http, &check.tcp, &check.grpc].into_iter().filter(|target| !target.is_empty()).count();
    let is_probe = check.interval_millis > 0;
    let kinds = [is_probe, check.ttl_millis > 0, check.is_alias()].into_iter().filter(|is| *is).count();
    if kinds != 1 || targets != usize::from(is_probe) {
        return Err("a check needs either TTL, or an alias, or Interval and one of HTTP, TCP and GRPC".to_owned());
    }
    let grpc_address = check.grpc.split('/').next().unwrap_or_default();
    type Rule = fn(&str) -> Parsed<()>;
    let rules: [(&str, &str, Rule); 8] = [
        ("HTTP", &check.http, |url| CheckUrl::parse(url).map(drop).map_err(str::to_owned)),
        ("TCP", &check.tcp, check_tcp_target),
        ("GRPC", &check.grpc, check_id),
        ("GRPC", if grpc_address.is_empty() { &check.grpc } else { grpc_address }, check_tcp_target),
        ("AliasService", &check.alias_service, check_id),
        ("AliasNode", &check.alias_node, check_id),
        ("TLSServerName", &check.tls_server_name, |name| tls_server_name(name).map(drop)),
        ("Method", &check.method, |method| {
            let is_word = method.len() <= METHOD_BYTES_MAX && method.bytes().all(|byte| byte.is_ascii_alphabetic());
            if is_word { Ok(()) } else { Err("a method is one word, such as HEAD".to_owned()) }
        }),
    ];
    for (name, value, rule) in rules.into_iter().filter(|(_, value, _)| !value.is_empty()) {
        in_field(name, rule(value))?;
    }
    if check.failures_before_warning > check.failures {
        return Err("FailuresBeforeWarning must not exceed FailuresBeforeCritical".to_owned());
    }
    in_field("Header", check_headers(&check.header_list()))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn targets_that_consul_dials_are_accepted() {
        for (field, given, dialled) in [
            ("TCP", ":9080", "localhost:9080"),
            ("TCP", "0.0.0.0:9080", "127.0.0.1:9080"),
            ("GRPC", "[::]:9080/a.B", "[::1]:9080/a.B"),
            ("HTTP", "https://:9080/a b?\u{fc}=%41", "https://localhost:9080/a%20b?%C3%BC=%41"),
            ("HTTP", "http://u:p@0.0.0.0/", "http://u:p@127.0.0.1/"),
            ("HTTP", "http://:token@db/", "http://:token@db/"),
        ] {
            let body = json!({ field: given, "Interval": "1s", "Header": { "Connection": ["close"] } });
            let check = Object::read(&body, "a check", read).unwrap();
            assert_eq!([check.tcp, check.grpc, check.http].concat(), dialled);
        }
    }
}
