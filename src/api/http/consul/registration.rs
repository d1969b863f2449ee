//! Reads the JSON bodies that register a service or a check.
//!
//! Field names ignore case and underscores. A field that is null, empty, zero or false counts as absent, and any other
//! unknown one is refused. No error repeats a URL or a header's value.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::api::cost::SMALL_BODY_BYTES;
use crate::api::http::query::go_duration;
use crate::api::http::reply::{Refusal, refusal};
use crate::base::host::Host;
use crate::base::service::{CheckStatus, ID_BYTES_MAX, check_id, check_meta, check_name, check_tags, parse_address};
use crate::config::node::url::CheckUrl;
use crate::config::{check_headers, check_tcp_target, tls_server_name};
use crate::wire::body::registration::{RegisteredCheck, Registration};

/// The bounds to which times are cut, in milliseconds.
const INTERVAL: RangeInclusive<u64> = 100..=3_600_000;
const TIMEOUT: RangeInclusive<u64> = 10..=60_000;
const TTL: RangeInclusive<u64> = 1..=u64::MAX;
const REMOVE_AFTER: RangeInclusive<u64> = 60_000..=u64::MAX;
const DEFAULT_TIMEOUT_MILLIS: u64 = 10_000;

type Parsed<T> = Result<T, String>;

/// The fields of an object that are present and have not been read, by their normalized names.
pub(super) struct Object<'a>(BTreeMap<String, (&'a str, &'a Value)>);

fn normalized(name: &str) -> String {
    name.replace('_', "").to_ascii_lowercase()
}

fn is_absent(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::Bool(flag) => !flag,
        Value::Number(number) => number.as_f64() == Some(0.0),
        Value::String(text) => text.is_empty(),
        Value::Array(items) => items.is_empty(),
        Value::Object(fields) => fields.values().all(is_absent),
    }
}

impl<'a> Object<'a> {
    /// Reads an object with `read`, and refuses the fields that it leaves.
    fn read<T>(value: &'a Value, what: &str, read: impl FnOnce(&mut Object<'a>) -> Parsed<T>) -> Parsed<T> {
        let fields = value.as_object().ok_or_else(|| format!("{what} must be an object"))?;
        let mut object = Object(BTreeMap::new());
        // An object stays, because Meta may have only empty values.
        for (name, value) in fields.iter().filter(|(_, value)| value.is_object() || !is_absent(value)) {
            if object.0.insert(normalized(name), (name, value)).is_some() {
                return Err(format!("the field {name:?} is there twice"));
            }
        }
        let result = read(&mut object)?;
        object.refuse_rest().map(|()| result)
    }

    fn refuse_rest(&self) -> Parsed<()> {
        let unknown = self.0.values().find(|(_, value)| !is_absent(value));
        unknown.map_or(Ok(()), |(name, _)| Err(format!("the field {name:?} is not served")))
    }

    fn take(&mut self, name: &str) -> Option<&'a Value> {
        self.0.remove(&normalized(name)).map(|(_, value)| value)
    }

    fn get<T: DeserializeOwned + Default>(&mut self, name: &str, kind: &str) -> Parsed<T> {
        self.take(name).map_or(Ok(T::default()), T::deserialize).map_err(|_| format!("{name} must be {kind}"))
    }

    fn text(&mut self, name: &str) -> Parsed<String> {
        self.get(name, "a string")
    }

    /// Returns a duration in milliseconds within its bounds, or 0 if it is absent.
    fn millis(&mut self, name: &str, bounds: RangeInclusive<u64>) -> Parsed<u64> {
        let nanos = |value: &Value| value.as_str().map_or_else(|| value.as_f64().map(|it| it as i64), go_duration);
        match self.take(name).map_or(Some(0), nanos) {
            Some(0) => Ok(0),
            Some(nanos @ 1..) => Ok((nanos.unsigned_abs() / 1_000_000).clamp(*bounds.start(), *bounds.end())),
            _ => Err(format!("{name} must be a positive duration such as \"10s\", or nanoseconds")),
        }
    }

    /// Returns `Status`, if it is present.
    fn status(&mut self) -> Parsed<Option<CheckStatus>> {
        match &*self.text("Status")? {
            "" => Ok(None),
            word => CheckStatus::parse(word).map(Some).ok_or("Status must be passing, warning or critical".to_owned()),
        }
    }
}

/// Reads a body with one of the functions below.
pub(super) fn parse<T>(body: &[u8], read: fn(&mut Object<'_>) -> Parsed<T>) -> Result<T, Refusal> {
    if body.len() > SMALL_BODY_BYTES {
        return Err(refusal(413, &format!("the request body is too large: the limit is {SMALL_BODY_BYTES} bytes")));
    }
    let value = serde_json::from_slice(body).map_err(|error| format!("Request decode failed: {error}"));
    value.and_then(|value: Value| Object::read(&value, "the body", read)).map_err(|why| refusal(400, &why))
}

fn in_field<T>(name: &str, result: Parsed<T>) -> Parsed<T> {
    result.map_err(|why| format!("{name}: {why}"))
}

/// Reads the body of `service/register`.
pub(super) fn service(object: &mut Object<'_>) -> Parsed<Registration> {
    let mut service = Registration {
        id: object.text("ID")?,
        name: object.text("Name")?,
        port: object.get("Port", "a number from 0 to 65535")?,
        tags: object.get("Tags", "a list of strings")?,
        meta: object.get("Meta", "an object of strings")?,
        ..Registration::default()
    };
    if service.id.is_empty() {
        service.id.clone_from(&service.name);
    }
    in_field("Name", check_name(&service.name))?;
    in_field("ID", check_id(&service.id))?;
    in_field("Tags", check_tags(&service.tags))?;
    in_field("Meta", check_meta(&service.meta, &service.tags))?;
    let address = object.text("Address")?;
    match Host::parse(&address) {
        _ if address.is_empty() => {}
        Some(Host::Name(name)) => service.host = name,
        _ => service.address = in_field("Address", parse_address(address.trim_matches(['[', ']'])))?.to_string(),
    }
    object.take("EnableTagOverride");
    if let Some(weights) = object.take("Weights") {
        let given = Object::read(weights, "Weights", |it| Ok([it.take("Passing"), it.take("Warning")]))?;
        if given.into_iter().flatten().any(|weight| *weight != 1) {
            return Err("Weights other than 1 are not served".to_owned());
        }
    }
    let list: Vec<Value> = object.get("Checks", "a list")?;
    for value in object.take("Check").into_iter().chain(&list).filter(|value| !is_absent(value)) {
        if service.check.replace(Object::read(value, "Check", |it| check(it, &service.id))?).is_some() {
            return Err("Checks: an instance has at most one check".to_owned());
        }
    }
    Ok(service)
}

/// Reads the body of `check/register`. Also returns the ID of the instance.
pub(super) fn lone_check(object: &mut Object<'_>) -> Parsed<(String, RegisteredCheck)> {
    match object.text("ServiceID")? {
        id if id.is_empty() => {
            Err("ServiceID is needed: a node's checks belong in the agent's configuration".to_owned())
        }
        id => check(object, &id).map(|check| (id, check)),
    }
}

/// Reads the body of `check/update`: the status and the output.
pub(super) fn update(object: &mut Object<'_>) -> Parsed<(CheckStatus, String)> {
    Ok((object.status()?.ok_or("Status is needed")?, object.text("Output")?))
}

fn check(object: &mut Object<'_>, service_id: &str) -> Parsed<RegisteredCheck> {
    let id = [object.text("ID")?, object.text("CheckID")?].into_iter().find(|id| !id.is_empty());
    in_field("CheckID", id.as_deref().map_or(Ok(()), check_id))?;
    let interval_millis = object.millis("Interval", INTERVAL)?;
    let timeout = Some(object.millis("Timeout", TIMEOUT)?).filter(|millis| *millis > 0);
    let mut check = RegisteredCheck {
        id: id.unwrap_or_else(|| format!("service:{service_id}")),
        ttl_millis: object.millis("TTL", TTL)?,
        http: object.text("HTTP")?,
        tcp: object.text("TCP")?,
        interval_millis,
        timeout_millis: timeout.unwrap_or(DEFAULT_TIMEOUT_MILLIS).min(interval_millis),
        failures: object.get::<u32>("FailuresBeforeCritical", "a whole number")?.max(1),
        successes: object.get::<u32>("SuccessBeforePassing", "a whole number")?.max(1),
        headers: object.get("Header", "an object of lists of strings")?,
        tls_server_name: object.text("TLSServerName")?,
        tls_skip_verify: object.get("TLSSkipVerify", "true or false")?,
        remove_after_millis: object.millis("DeregisterCriticalServiceAfter", REMOVE_AFTER)?,
        name: object.text("Name")?,
        ..RegisteredCheck::default()
    };
    check.set_status(object.status()?.unwrap_or(CheckStatus::Critical));
    check.name.truncate(check.name.floor_char_boundary(ID_BYTES_MAX));
    object.take("Notes");
    if object.take("Method").is_some_and(|method| *method != "GET") {
        return Err("a Method other than GET is not served".to_owned());
    }
    object.refuse_rest()?;
    match (check.ttl_millis, &*check.http, &*check.tcp, interval_millis) {
        (1.., "", "", 0) => {}
        (0, url, "", 1..) if !url.is_empty() => _ = in_field("HTTP", CheckUrl::parse(url).map_err(str::to_owned))?,
        (0, "", target, 1..) if !target.is_empty() => in_field("TCP", check_tcp_target(target))?,
        _ => return Err("a check needs either TTL, or Interval and one of HTTP and TCP".to_owned()),
    }
    if !check.tls_server_name.is_empty() {
        in_field("TLSServerName", tls_server_name(&check.tls_server_name))?;
    }
    in_field("Header", check_headers(&check.header_list())).map(|()| check)
}
