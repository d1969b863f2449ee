//! Consul's routes that register and remove machines without an agent. The servers validate the values.

use std::collections::BTreeMap;

use serde_json::{Map, Value};

use crate::api::http::router::PlanResult;
use crate::base::service::{CheckStatus, in_field};
use crate::wire::body::agentless::{DeregisterRequest, RegisterRequest};
use crate::wire::body::query::WriteRequest;
use crate::wire::entry::catalog::{CatalogCheck, CatalogInstance, CatalogRegistration, CatalogRemoval};
use crate::wire::entry::check::kind;
use crate::wire::entry::service::InstanceDetails;
use crate::wire::json::go_duration_text;
use crate::wire::methods::{self};

use super::registration::{Object, Parsed, extras, parse, parse_large, refuse_mesh};
use super::{ConsulRendering, ConsulRequest};

/// The fields of an instance and of a check that reads derive. Clients send back what they have read.
const DERIVED_OF_INSTANCE: [&str; 4] = ["CreateIndex", "ModifyIndex", "ContentHash", "Datacenter"];
const DERIVED_OF_CHECK: [&str; 4] = ["CreateIndex", "ModifyIndex", "ServiceName", "ServiceTags"];
/// The fields of a check's definition that name its kind. Of several, the first counts.
const TARGETS: [(&str, &str); 9] = [
    ("GRPC", kind::GRPC),
    ("HTTP", kind::HTTP),
    ("TTL", kind::TTL),
    ("TCP", kind::TCP),
    ("UDP", "udp"),
    ("AliasNode", kind::ALIAS),
    ("AliasService", kind::ALIAS),
    ("H2PING", "h2ping"),
    ("OSService", "os_service"),
];
/// The fields of a definition, by their types.
const TEXTS: [&str; 13] = [
    "GRPC",
    "HTTP",
    "TCP",
    "UDP",
    "AliasNode",
    "AliasService",
    "H2PING",
    "OSService",
    "Method",
    "Body",
    "TLSServerName",
    "DockerContainerID",
    "Shell",
];
const FLAGS: [&str; 5] = ["DisableRedirects", "TLSSkipVerify", "TCPUseTLS", "GRPCUseTLS", "H2PingUseTLS"];
const TIMES: [&str; 4] = ["Interval", "Timeout", "DeregisterCriticalServiceAfter", "TTL"];

impl ConsulRequest<'_> {
    pub(super) fn catalog_register(&self) -> PlanResult {
        let outline = || RegisterRequest { write: self.write(), ..RegisterRequest::default() };
        let body = self.body(|| self.call(methods::CatalogRegister, &outline(), ConsulRendering::True))?;
        let (registration, definitions) = parse_large(body, registration)?;
        let write = WriteRequest { region: self.region_with(&registration.datacenter)?, ..self.write() };
        let arguments = RegisterRequest { definitions, registration, write };
        self.call(methods::CatalogRegister, &arguments, ConsulRendering::True)
    }

    pub(super) fn catalog_deregister(&self) -> PlanResult {
        let (datacenter, removal) = parse(&self.request.body, removal)?;
        let write = WriteRequest { region: self.region_with(&datacenter)?, ..self.write() };
        let has_own_token = !self.write_with_own_token().auth_token.is_empty();
        let arguments = DeregisterRequest { has_own_token, removal, write };
        self.call(methods::CatalogDeregister, &arguments, ConsulRendering::True)
    }
}

/// Takes the fields that both bodies may have, and that change nothing.
fn skip_envelope(object: &mut Object<'_>) -> Parsed<()> {
    // Some clients repeat their token here, where Consul does not read it either.
    object.take("WriteRequest");
    object.take("Token");
    object.refuse_unless_default(&["Namespace", "Partition"])
}

/// Reads a value that has the form of the body of `catalog/register`. Also returns the definition of each check.
pub(crate) fn read_registration(body: &Value) -> Result<(CatalogRegistration, Vec<String>), String> {
    Object::read(body, "the registration", registration)
}

/// Reads the body of `catalog/register`. Also returns the definition of each check.
fn registration(object: &mut Object<'_>) -> Parsed<(CatalogRegistration, Vec<String>)> {
    skip_envelope(object)?;
    ["CreateIndex", "ModifyIndex"].into_iter().for_each(|name| _ = object.take(name));
    let node = object.text("Node")?;
    let mut list: Vec<Value> = object.get("Checks", "a list")?;
    list.retain(|check| !check.is_null());
    let read_check = |value| in_field("Check", Object::read(value, "a check", |it| check(it, &node)));
    let (checks, definitions) = object.take("Check").into_iter().chain(&list).map(read_check).collect::<Parsed<_>>()?;
    let instance = object.take("Service").map(|value| in_field("Service", Object::read(value, "it", instance)));
    let registration = CatalogRegistration {
        node_id: object.text("ID")?,
        datacenter: object.text("Datacenter")?,
        address: object.text("Address")?,
        tagged_addresses: object.text_pairs("TaggedAddresses")?,
        meta: object.text_pairs("NodeMeta")?,
        keeps_node: object.get("SkipNodeUpdate", "true or false")?,
        instance: instance.transpose()?,
        locality: object.locality()?,
        checks,
        node,
    };
    Ok((registration, definitions))
}

/// Reads the body of `catalog/deregister`. Also returns the datacenter that it names.
fn removal(object: &mut Object<'_>) -> Parsed<(String, CatalogRemoval)> {
    skip_envelope(object)?;
    // Consul has no use for it either, but Terraform sends it.
    object.take("Address");
    let (node, service_id, check_id) = (object.text("Node")?, object.text("ServiceID")?, object.text("CheckID")?);
    Ok((object.text("Datacenter")?, CatalogRemoval { node, service_id, check_id }))
}

fn instance(object: &mut Object<'_>) -> Parsed<CatalogInstance> {
    DERIVED_OF_INSTANCE.into_iter().for_each(|name| _ = object.take(name));
    refuse_mesh(object)?;
    object.refuse_unless_default(&["Namespace", "Partition"])?;
    let (name, id, extras) = (object.text("Service")?, object.text("ID")?, extras(object)?);
    let details = InstanceDetails {
        id: if id.is_empty() { name.clone() } else { id },
        meta: object.text_pairs("Meta")?,
        extras: (!extras.is_empty()).then(|| Box::new(extras)),
    };
    let (address, tags) = (object.text("Address")?, object.texts("Tags")?);
    Ok(CatalogInstance { name, address, port: object.port()?, tags, details })
}

fn check(object: &mut Object<'_>, node: &str) -> Parsed<(CatalogCheck, String)> {
    DERIVED_OF_CHECK.into_iter().for_each(|name| _ = object.take(name));
    object.refuse_unless_default(&["Namespace", "Partition"])?;
    let own_node = object.text("Node")?;
    if !own_node.is_empty() && !own_node.eq_ignore_ascii_case(node) {
        return Err("its Node does not match that of the registration".to_owned());
    }
    let defined = object.take("Definition").map(|value| Object::read(value, "Definition", definition));
    let (defined_kind, definition) = defined.transpose()?.unwrap_or_default();
    let (id, name, kind) = (object.text("CheckID")?, object.text("Name")?, object.text("Type")?);
    let check = CatalogCheck {
        id: if id.is_empty() { name.clone() } else { id },
        name,
        service_id: object.text("ServiceID")?,
        kind: if kind.is_empty() { defined_kind.to_owned() } else { kind },
        status: object.status()?.unwrap_or(CheckStatus::Critical).as_str().to_owned(),
        output: object.text("Output")?,
        notes: object.text("Notes")?,
        interval: object.text("Interval")?,
        timeout: object.text("Timeout")?,
    };
    Ok((check, definition))
}

/// Reads a check's definition. Returns its kind and its JSON. Each is empty if it has nothing to say.
fn definition(object: &mut Object<'_>) -> Parsed<(&'static str, String)> {
    let mut fields = Map::new();
    for name in TEXTS {
        fields.extend(Some(object.text(name)?).filter(|it| !it.is_empty()).map(|text| (name.to_owned(), text.into())));
    }
    for name in FLAGS {
        fields.extend(object.get::<bool>(name, "true or false")?.then(|| (name.to_owned(), true.into())));
    }
    for name in TIMES {
        let nanos =
            object.duration(name, 1..=u64::MAX)?.map_or(0, |time| i64::try_from(time.as_nanos()).unwrap_or(i64::MAX));
        let shown: Value = if name == "TTL" { nanos.into() } else { go_duration_text(nanos).into() };
        fields.extend((nanos > 0).then(|| (name.to_owned(), shown)));
    }
    let (command, output_bytes) = (object.texts("ScriptArgs")?, object.get::<u64>("OutputMaxSize", "a whole number")?);
    fields.extend((!command.is_empty()).then(|| ("ScriptArgs".to_owned(), command.into())));
    fields.extend((output_bytes > 0).then(|| ("OutputMaxSize".to_owned(), output_bytes.into())));
    let headers: BTreeMap<String, Vec<String>> = object.get("Header", "an object of lists of strings")?;
    fields.extend((!headers.is_empty()).then(|| ("Header".to_owned(), headers.into_iter().collect())));
    // Nobody here runs the check, and Consul drops the fields that it does not know too.
    object.skip_rest();
    let kind = TARGETS.into_iter().find(|(name, _)| fields.contains_key(*name)).map_or("", |(_, kind)| kind);
    Ok((kind, if fields.is_empty() { String::new() } else { Value::from(fields).to_string() }))
}
