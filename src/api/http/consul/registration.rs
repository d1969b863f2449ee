//! Reads the JSON body that registers a service, and the objects of Consul's API in general.
//!
//! Field names ignore case and underscores. A field that is null, empty, zero or false counts as absent, and any other
//! unknown one is refused. No error repeats a URL or a header's value.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::Duration;

use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::api::cost::SMALL_BODY_BYTES;
use crate::api::http::query::go_duration;
use crate::api::http::reply::{Refusal, refusal};
use crate::base::service::{
    CheckStatus, Extras, REGISTERED_CHECKS_MAX, check_id, check_meta, check_registered_name, check_registered_tags,
    in_field, parse_address_or_host,
};
use crate::wire::body::registration::formats::registered_check_of;
use crate::wire::body::registration::{RegisteredCheck, Registration};
use crate::wire::json::go_duration_text;

use super::check;

pub(super) type Parsed<T> = Result<T, String>;

const NUMBER: &str = "a number from 0 to 65535";

/// The fields of an object that are present and have not been read, by their normalized names.
pub(super) struct Object<'a>(BTreeMap<String, (&'a str, &'a Value)>);

pub(super) fn normalized(name: &str) -> String {
    name.replace('_', "").to_ascii_lowercase()
}

pub(super) fn is_absent(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::Bool(flag) => !flag,
        Value::Number(number) => number.as_f64() == Some(0.0),
        Value::String(text) => text.is_empty(),
        Value::Array(items) => items.is_empty(),
        Value::Object(fields) => fields.values().all(is_absent),
    }
}

fn nanos(value: &Value) -> Option<i64> {
    value.as_str().map_or_else(|| value.as_f64().map(|it| it as i64), go_duration)
}

impl<'a> Object<'a> {
    /// Reads an object with `read`, and refuses the fields that it leaves.
    pub(super) fn read<T>(value: &'a Value, what: &str, read: impl FnOnce(&mut Object<'a>) -> Parsed<T>) -> Parsed<T> {
        let fields = value.as_object().ok_or_else(|| format!("{what} must be an object"))?;
        let mut object = Object(BTreeMap::new());
        // An object stays, because Meta may have only empty values.
        for (name, value) in fields.iter().filter(|(_, value)| value.is_object() || !is_absent(value)) {
            if object.0.insert(normalized(name), (name, value)).is_some_and(|(_, other)| other != value) {
                return Err(format!("the field {name:?} is there twice"));
            }
        }
        let result = read(&mut object)?;
        object.refuse_rest().map(|()| result)
    }

    pub(super) fn refuse_rest(&self) -> Parsed<()> {
        let unknown = self.0.values().find(|(_, value)| !is_absent(value));
        unknown.map_or(Ok(()), |(name, _)| Err(format!("the field {name:?} is not served")))
    }

    /// Accepts the fields that have not been read.
    pub(super) fn skip_rest(&mut self) {
        self.0.clear();
    }

    pub(super) fn take(&mut self, name: &str) -> Option<&'a Value> {
        self.0.remove(&normalized(name)).map(|(_, value)| value)
    }

    pub(super) fn get<T: DeserializeOwned + Default>(&mut self, name: &str, kind: &str) -> Parsed<T> {
        self.take(name).map_or(Ok(T::default()), T::deserialize).map_err(|_| format!("{name} must be {kind}"))
    }

    pub(super) fn text(&mut self, name: &str) -> Parsed<String> {
        self.get(name, "a string")
    }

    pub(super) fn flag(&mut self, name: &str) -> Parsed<bool> {
        self.get(name, "true or false")
    }

    /// Returns a list of strings, in which null is an empty one, as in Go.
    pub(super) fn texts(&mut self, name: &str) -> Parsed<Vec<String>> {
        let items: Vec<Option<String>> = self.get(name, "a list of strings")?;
        Ok(items.into_iter().map(Option::unwrap_or_default).collect())
    }

    /// Like [`Object::texts`], for an object.
    pub(super) fn text_pairs(&mut self, name: &str) -> Parsed<BTreeMap<String, String>> {
        let pairs: BTreeMap<String, Option<String>> = self.get(name, "an object of strings")?;
        Ok(pairs.into_iter().map(|(key, value)| (key, value.unwrap_or_default())).collect())
    }

    /// Returns a duration within its bounds in milliseconds, unless it is absent.
    pub(super) fn duration(&mut self, name: &str, bounds: RangeInclusive<u64>) -> Parsed<Option<Duration>> {
        match self.take(name).map_or(Some(0), nanos) {
            Some(0) => Ok(None),
            Some(nanos @ 1..) => Ok(Some(Duration::from_millis(
                (nanos.unsigned_abs() / 1_000_000).clamp(*bounds.start(), *bounds.end()),
            ))),
            _ => Err(format!("{name} is an invalid duration: write a positive one such as \"10s\", or nanoseconds")),
        }
    }

    /// Returns a duration as Go prints it, or an empty text if it is absent or invalid. The field stays unread.
    pub(super) fn shown_duration(&self, name: &str) -> String {
        let given = self.0.get(&normalized(name)).and_then(|(_, value)| nanos(value));
        given.filter(|nanos| *nanos > 0).map(go_duration_text).unwrap_or_default()
    }

    /// Returns the region and the zone of `Locality`, or nothing.
    pub(super) fn locality(&mut self) -> Parsed<Vec<String>> {
        let Some(value) = self.take("Locality").filter(|value| !is_absent(value)) else { return Ok(Vec::new()) };
        in_field("Locality", Object::read(value, "the value", |it| Ok(vec![it.text("Region")?, it.text("Zone")?])))
    }

    /// Returns the default one of `Ports`, or else `Port`.
    pub(super) fn port(&mut self) -> Parsed<u16> {
        let (port, mut defaults) = (self.get("Port", NUMBER)?, Vec::new());
        let ports: Vec<Value> = self.get("Ports", "a list")?;
        for value in &ports {
            let read =
                |it: &mut Object<'_>| Ok((it.text("Name")?, it.flag("Default")?, it.get::<u16>("Port", NUMBER)?));
            let (_, is_default, port) = in_field("Ports", Object::read(value, "each value", read))?;
            defaults.extend(is_default.then_some(port));
        }
        match defaults[..] {
            [default] => Ok(default),
            _ if ports.is_empty() => Ok(port),
            _ => Err("Ports: exactly one must be the default".to_owned()),
        }
    }

    /// Refuses fields for Consul's namespaces and partitions, unless they name the only one that there is.
    pub(super) fn refuse_unless_default(&mut self, names: &[&str]) -> Parsed<()> {
        let other = names.iter().find(|name| self.take(name).is_some_and(|value| *value != "default"));
        other.map_or(Ok(()), |name| Err(format!("{name}: Consul's namespaces and partitions are not served")))
    }

    /// Returns `Status`, if it is present.
    pub(super) fn status(&mut self) -> Parsed<Option<CheckStatus>> {
        match &*self.text("Status")? {
            "" => Ok(None),
            word => CheckStatus::parse(word).map(Some).ok_or("Status must be passing, warning or critical".to_owned()),
        }
    }
}

/// Maximum number of the values in the lists and objects of a body. A decoded one takes up to a hundred times its size.
const VALUES_MAX: usize = 100_000;

/// Counts the values in the lists and objects of JSON, without decoding it. An empty list or object counts as one.
fn count_values(json: &[u8]) -> usize {
    let (mut bytes, mut is_in_text, mut count) = (json.iter(), false, 0);
    while let Some(byte) = bytes.next() {
        match *byte {
            b'"' => is_in_text = !is_in_text,
            b'\\' => _ = bytes.next(),
            b',' | b'[' | b'{' if !is_in_text => count += 1,
            _ => {}
        }
    }
    count
}

/// Reads a body with one of the functions below.
pub(super) fn parse<T>(body: &[u8], read: fn(&mut Object<'_>) -> Parsed<T>) -> Result<T, Refusal> {
    if body.len() > SMALL_BODY_BYTES {
        return Err(refusal(413, &format!("the request body is too large: the limit is {SMALL_BODY_BYTES} bytes")));
    }
    parse_large(body, read)
}

/// Like [`parse`], for a route that reads a large body off the event loop.
pub(super) fn parse_large<T>(body: &[u8], read: fn(&mut Object<'_>) -> Parsed<T>) -> Result<T, Refusal> {
    if count_values(body) > VALUES_MAX {
        return Err(refusal(413, &format!("the request body is too large: the limit is {VALUES_MAX} values")));
    }
    // Go decodes null like an object without fields.
    let value = Some(decode(body)?).filter(|value| !value.is_null()).unwrap_or_else(|| serde_json::json!({}));
    Object::read(&value, "the body", read).map_err(|why| refusal(400, &why))
}

/// Returns the first value of a body. Consul reads no further either, and also replaces bytes that are not UTF-8.
pub(super) fn decode(body: &[u8]) -> Result<Value, Refusal> {
    let value = Value::deserialize(&mut serde_json::Deserializer::from_str(&String::from_utf8_lossy(body)));
    value.map_err(|error| refusal(400, &format!("Request decode failed: {error}")))
}

/// Reads the body of `service/register`.
pub(super) fn service(object: &mut Object<'_>) -> Parsed<Registration> {
    refuse_mesh(object)?;
    // Consul takes the token of the request.
    object.text("Token")?;
    object.refuse_unless_default(&["Namespace", "Partition"])?;
    let mut service = Registration {
        id: object.text("ID")?,
        name: object.text("Name")?,
        port: object.port()?,
        tags: object.texts("Tags")?,
        meta: object.text_pairs("Meta")?,
        extras: extras(object)?,
        ..Registration::default()
    };
    if service.id.is_empty() {
        service.id.clone_from(&service.name);
    }
    in_field("Name", check_registered_name(&service.name))?;
    in_field("ID", check_id(&service.id))?;
    in_field("Tags", check_registered_tags(&service.tags))?;
    in_field("Meta", check_meta(&service.meta, &service.tags))?;
    let address = object.text("Address")?;
    match in_field("Address", parse_address_or_host(&address))? {
        Some(ip) => service.address = ip.to_string(),
        None => service.extras.host = address,
    }
    service.extras.check()?;
    service.checks = checks(object, &service.id)?;
    Ok(service)
}

/// Refuses the fields of the mesh. An empty `SidecarService` asks for a proxy, so it does not count as absent.
pub(super) fn refuse_mesh(object: &mut Object<'_>) -> Parsed<()> {
    let has_sidecar = |value: &Value| {
        let mut fields = value.as_object().into_iter().flatten();
        fields.any(|(name, value)| normalized(name) == "sidecarservice" && !value.is_null())
    };
    let is_used = |name: &&str| object.take(name).is_some_and(|value| !is_absent(value) || has_sidecar(value));
    let used = ["Kind", "Proxy", "Connect"].into_iter().find(is_used);
    used.map_or(Ok(()), |name| Err(format!("{name}: the service mesh is not served")))
}

/// Reads `Weights`, `TaggedAddresses`, `EnableTagOverride` and `Locality`.
pub(super) fn extras(object: &mut Object<'_>) -> Parsed<Extras> {
    let (enables_tag_override, locality) = (object.flag("EnableTagOverride")?, object.locality()?);
    let mut extras = Extras { enables_tag_override, locality, ..Extras::default() };
    if let Some(value) = object.take("Weights").filter(|value| !is_absent(value)) {
        let read = |it: &mut Object<'_>| Ok([it.get("Passing", NUMBER)?, it.get("Warning", NUMBER)?]);
        extras.weights = match in_field("Weights", Object::read(value, "the value", read))? {
            [0, _] => return Err("Weights: Passing must be at least 1".to_owned()),
            [1, 1] => None,
            weights => Some(weights),
        };
    }
    for (tag, value) in object.get::<BTreeMap<String, Value>>("TaggedAddresses", "an object")? {
        let address = Object::read(&value, "each value", |it| Ok((it.text("Address")?, it.get("Port", NUMBER)?)));
        extras.tagged_addresses.insert(tag, in_field("TaggedAddresses", address)?);
    }
    Ok(extras)
}

/// Reads `Check` and `Checks`, and gives an ID to each that has none. Of several with one ID, the last counts.
fn checks(object: &mut Object<'_>, service_id: &str) -> Parsed<Vec<RegisteredCheck>> {
    let list: Vec<Value> = object.get("Checks", "a list")?;
    let given: Vec<_> = object.take("Check").into_iter().chain(&list).filter(|value| !is_absent(value)).collect();
    // The agent compares each check with all others on the event loop, before it counts those of the node.
    if given.len() > REGISTERED_CHECKS_MAX {
        return Err(format!("Checks: a node has at most {REGISTERED_CHECKS_MAX} registered checks"));
    }
    let mut checks: Vec<RegisteredCheck> = Vec::new();
    for (nth, value) in (1..).zip(&given) {
        let (place, suffix) = match given.len() {
            1 => ("Check".to_owned(), String::new()),
            _ => (format!("check {nth}"), format!(":{nth}")),
        };
        let mut check = in_field(&place, Object::read(value, "the value", check::read))?;
        if check.id.is_empty() {
            check.id = format!("service:{service_id}{suffix}");
        }
        checks.retain(|earlier| earlier.id != check.id);
        checks.push(registered_check_of(&check));
    }
    Ok(checks)
}
