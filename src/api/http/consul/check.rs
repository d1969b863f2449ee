//! Reads the JSON of a check that a program registers or updates. No error repeats a URL or a header's value.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::Duration;

use crate::base::ascii::percent_encoded;
use crate::base::host::{UrlParts, split_credentials};
use crate::base::service::{
    CHECK_TIME_MAX, Check, CheckDefinition, CheckKind, CheckStatus, HttpOptions, ID_BYTES_MAX, OUTPUT_BYTES_MAX, Probe,
    SavedResult, Trust, check_id, in_field,
};
use crate::config::node::url::CheckUrl;
use crate::config::{check_command, check_headers, check_tcp_target, tls_server_name};
use crate::wire::body::registration::RegisteredCheck;
use crate::wire::body::registration::formats::registered_check_of;

use super::registration::{Object, Parsed};

/// The bounds to which times are cut, in milliseconds.
const INTERVAL: RangeInclusive<u64> = 100..=CHECK_TIME_MAX.as_secs() * 1000;
const TIMEOUT: RangeInclusive<u64> = 1..=CHECK_TIME_MAX.as_secs() * 1000;
const TTL: RangeInclusive<u64> = 1..=u64::MAX;
const REMOVE_AFTER: RangeInclusive<u64> = 60_000..=u64::MAX;
/// The timeouts of a request and of a command that have none, as in Consul 1.7.3.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const COMMAND_TIMEOUT: Duration = Duration::from_secs(30);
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
    name_lone(&service_id, &mut check).map(|()| (service_id, registered_check_of(&check)))
}

/// Gives a check that stands outside of a service its default ID, name and times.
pub(super) fn name_lone(service_id: &str, check: &mut CheckDefinition) -> Parsed<()> {
    match (&*check.id, &*check.name, service_id) {
        ("", "", "") => return Err("Missing check name".to_owned()),
        ("", "", _) => check.id = format!("service:{service_id}"),
        ("", name, _) => check.id = in_field("Name", check_id(name)).map(|()| name.to_owned())?,
        (id, "", "") => check.name = id.to_owned(),
        _ => {}
    }
    if service_id.is_empty() {
        check.remove_after = None;
    }
    // Only here does Consul show a time that is absent.
    check.shown_times.iter_mut().filter(|time| time.is_empty()).for_each(|time| time.push_str("0s"));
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

/// Replaces an empty or unspecified host at the start of a target with loopback, which Consul then connects to. Also
/// takes the brackets off a host that is no IPv6 address, as Go does.
fn dialled(target: &str) -> String {
    let bracketed = target.strip_prefix('[').and_then(|rest| rest.split_once(']')).filter(|it| !it.0.contains(':'));
    let target = &bracketed.map_or_else(|| target.to_owned(), |(host, rest)| [host, rest].concat());
    let local = [(":", "localhost:"), ("0.0.0.0:", "127.0.0.1:"), ("0.0.0.0/", "127.0.0.1/"), ("[::]", "[::1]")];
    let found = local.into_iter().find_map(|(any, own)| Some([own, target.strip_prefix(any)?].concat()));
    found.unwrap_or_else(|| target.clone())
}

/// Like [`dialled`], for a URL. Also encodes the spaces and the bytes beyond ASCII that follow its host.
fn usual_url(url: &str) -> String {
    let Some(UrlParts { scheme, authority, rest }) = UrlParts::of(url) else { return url.to_owned() };
    let (user, host) = authority.split_at(authority.len() - split_credentials(authority).1.len());
    format!("{scheme}://{user}{}", dialled(&[host, &percent_encoded(rest.as_bytes())].concat()))
}

/// Reads a check. Its ID is empty if it has none.
pub(super) fn read(object: &mut Object<'_>) -> Parsed<CheckDefinition> {
    if let Some((name, why)) = UNSERVED.into_iter().find(|(name, _)| object.take(name).is_some()) {
        return Err(format!("{name}: {why}"));
    }
    let check = fields(object, Vec::new())?;
    if let CheckKind::Unserved(why) = check.kind { Err(why) } else { Ok(check) }
}

/// Reads a check, which runs `command` unless that is empty. Only a field with a wrong name or type is an error. With any
/// other fault, the check is [`CheckKind::Unserved`].
pub(super) fn fields(object: &mut Object<'_>, command: Vec<String>) -> Parsed<CheckDefinition> {
    let id = [object.text("ID")?, object.text("CheckID")?].into_iter().find(|id| !id.is_empty());
    in_field("CheckID", id.as_deref().map_or(Ok(()), check_id))?;
    let failures_before_warning = object.get("FailuresBeforeWarning", "a whole number")?;
    let check = CheckDefinition {
        id: id.unwrap_or_default(),
        name: cut(object.text("Name")?, ID_BYTES_MAX),
        notes: cut(object.text("Notes")?, OUTPUT_BYTES_MAX),
        shown_times: ["Interval", "Timeout"].map(|name| object.shown_duration(name)),
        output_bytes_max: object.get("OutputMaxSize", "a whole number")?,
        kind: kind(object, command, failures_before_warning)?,
        failures_before_warning,
        remove_after: object.duration("DeregisterCriticalServiceAfter", REMOVE_AFTER)?,
        saved: SavedResult { status: object.status()?.or(Some(CheckStatus::Critical)), ..SavedResult::default() },
        registrant: String::new(),
    };
    // Consul ignores these too: a check within a service belongs to it, and the others concern other kinds of checks.
    for name in ["ServiceID", "Shell", "Token"] {
        object.text(name)?;
    }
    object.take("H2PingUseTLS");
    object.refuse_unless_default(&["Namespace", "Partition"])?;
    object.refuse_rest().map(|()| check)
}

/// Reads the fields that decide how a check gets its status. They must name exactly one kind.
fn kind(object: &mut Object<'_>, command: Vec<String>, failures_before_warning: u32) -> Parsed<CheckKind> {
    let is_command = !command.is_empty();
    let (interval, timeout) = (object.duration("Interval", INTERVAL)?, object.duration("Timeout", TIMEOUT)?);
    let timeout = timeout.unwrap_or(if is_command { COMMAND_TIMEOUT } else { REQUEST_TIMEOUT });
    let failures = object.get::<u32>("FailuresBeforeCritical", "a whole number")?.max(1);
    let successes = object.get::<u32>("SuccessBeforePassing", "a whole number")?.max(1);
    let (options, of_options) = options(object)?;
    let (tcp_tls, grpc_tls) = (object.flag("TCPUseTLS")?, object.flag("GRPCUseTLS")?);
    let mut given = |name| object.text(name).map(|text| Some(text).filter(|text| !text.is_empty()));
    let tcp = |target| if tcp_tls { Probe::Tls(target, options.clone()) } else { Probe::Tcp(target) };
    let probes = [
        given("HTTP")?.map(|url| Probe::Http(usual_url(&url), options.clone())),
        given("TCP")?.map(|target| tcp(dialled(&target))),
        given("GRPC")?.map(|target| Probe::Grpc(dialled(&target), grpc_tls.then(|| options.clone()))),
        is_command.then_some(Probe::Command(command)),
    ];
    let alias = match (given("AliasService")?, given("AliasNode")?) {
        (id, Some(node)) => Some(CheckKind::RemoteAlias { node, instance: id.unwrap_or_default(), token: None }),
        (id, None) => id.map(|instance| CheckKind::Alias { instance, token: None, readable: None }),
    };
    let others = [alias, object.duration("TTL", TTL)?.map(CheckKind::Ttl)];
    let (mut probes, mut others) = (probes.into_iter().flatten(), others.into_iter().flatten());
    let kind = match (interval, probes.next(), others.next(), probes.count() + others.count()) {
        (Some(interval), Some(probe), None, 0) => {
            Ok(CheckKind::Probe(Check { probe, interval, timeout, failures, successes }))
        }
        (None, None, Some(other), 0) => Ok(other),
        _ if is_command => Err("a check with args needs an interval, and has no other kind"),
        _ => Err("a check needs either TTL, or an alias, or Interval and one of HTTP, TCP and GRPC"),
    };
    let valid = kind.map_err(str::to_owned).and_then(|kind| match check_target(&kind).map(|()| kind) {
        Ok(_) if !is_command && failures_before_warning > failures => {
            Err("FailuresBeforeWarning must not exceed FailuresBeforeCritical".to_owned())
        }
        Ok(kind) if !is_command => of_options.map(|()| kind),
        other => other,
    });
    Ok(valid.unwrap_or_else(CheckKind::Unserved))
}

/// Reads the options of a request. Also returns the reason why they are invalid, if they are.
fn options(object: &mut Object<'_>) -> Parsed<(Box<HttpOptions>, Parsed<()>)> {
    let server_name = Some(object.text("TLSServerName")?).filter(|name| !name.is_empty());
    let server_name = in_field("TLSServerName", server_name.map(|name| tls_server_name(&name)).transpose());
    let options = HttpOptions {
        headers: headers(object)?,
        server_name: server_name.clone().unwrap_or_default(),
        trust: if object.flag("TLSSkipVerify")? { Trust::Any } else { Trust::System },
        method: Some(object.text("Method")?).filter(|method| method != "GET").unwrap_or_default(),
        body: object.text("Body")?,
        follows_redirects: !object.flag("DisableRedirects")?,
        warns: true,
    };
    let is_word = options.method.len() <= METHOD_BYTES_MAX && options.method.bytes().all(|it| it.is_ascii_alphabetic());
    let of_method = if is_word { Ok(()) } else { Err("Method: a method is one word, such as HEAD".to_owned()) };
    let validity = server_name.and(of_method).and(in_field("Header", check_headers(&options.headers)));
    Ok((Box::new(options), validity))
}

/// Reads `Header`, in which null is an empty list or text.
fn headers(object: &mut Object<'_>) -> Parsed<Vec<(String, String)>> {
    let given: BTreeMap<String, Option<Vec<Option<String>>>> = object.get("Header", "an object of lists of strings")?;
    let pairs = given.into_iter().flat_map(|(name, all)| {
        let most = match &*name.to_ascii_lowercase() {
            // The probe writes these itself.
            "connection" | "content-length" => 0,
            // Consul sends only the first.
            "host" => 1,
            _ => usize::MAX,
        };
        all.into_iter().flatten().take(most).map(move |value| (name.clone(), value.unwrap_or_default()))
    });
    Ok(pairs.collect())
}

fn check_target(kind: &CheckKind) -> Parsed<()> {
    let of_alias = |id: &str| if id.is_empty() { Ok(()) } else { in_field("AliasService", check_id(id)) };
    match kind {
        CheckKind::Probe(check) => match &check.probe {
            Probe::Http(url, _) => in_field("HTTP", CheckUrl::parse(url).map(drop).map_err(str::to_owned)),
            Probe::Tcp(target) | Probe::Tls(target, _) => in_field("TCP", check_tcp_target(target)),
            Probe::Grpc(target, _) => {
                let address = target.split('/').next().filter(|address| !address.is_empty());
                in_field("GRPC", check_id(target).and(check_tcp_target(address.unwrap_or(target))))
            }
            Probe::Command(command) => in_field("args", check_command(command)),
        },
        CheckKind::Alias { instance, .. } => of_alias(instance),
        CheckKind::RemoteAlias { node, instance, .. } => of_alias(instance).and(in_field("AliasNode", check_id(node))),
        CheckKind::Ttl(_) | CheckKind::Maintenance(_) | CheckKind::Unserved(_) => Ok(()),
    }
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
            ("HTTP", "http://[10.0.0.1]:9998/health", "http://10.0.0.1:9998/health"),
            ("TCP", "[db]:9080", "db:9080"),
            ("HTTP", "http://:token@db/", "http://:token@db/"),
        ] {
            let body = json!({ field: given, "Interval": "1s", "Header": { "Connection": ["close"] } });
            let check = registered_check_of(&Object::read(&body, "a check", read).unwrap());
            assert_eq!([check.tcp, check.grpc, check.http].concat(), dialled);
        }
    }
}
