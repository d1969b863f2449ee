//! Prints the objects of the ACL system in Consul's two formats.

use serde::Serialize;
use serde_json::Value;
use serde_json::ser::{PrettyFormatter, Serializer};

use crate::api::kv::encoding::decode_value;
use crate::cli::Exit;
use crate::cli::consul::command::flags::Line;
use crate::cli::consul::command::{Ended, Streams};
use crate::cli::consul::{Fields, items, text};

use super::Kind;

pub(super) fn one(kind: Kind, object: &Value, line: &Line, streams: &mut Streams<'_>) -> Ended {
    match kind {
        _ if line.wants_json()? => json(object, streams),
        Kind::Policy => {
            streams.done(format_args!("{}Rules:\n{}", fields(kind, object, line, ""), text(object, "Rules")))
        }
        Kind::Method => streams.done(format_args!("{}Config:\n{:#}", fields(kind, object, line, ""), object["Config"])),
        Kind::Role | Kind::Token | Kind::Rule => streams.done(fields(kind, object, line, "")),
    }
}

pub(super) fn list(kind: Kind, all: &[Value], line: &Line, streams: &mut Streams<'_>) -> Ended {
    let title = if kind == Kind::Rule { "ID" } else { "Name" };
    let named = |one: &Value| format!("{}:\n{}", text(one, title), fields(kind, one, line, "   "));
    match kind {
        _ if line.wants_json()? => json(&all, streams),
        _ if all.is_empty() => Ok(Exit::Done),
        Kind::Token => streams.done(Vec::from_iter(all.iter().map(|one| fields(kind, one, line, ""))).join("\n")),
        Kind::Policy | Kind::Role | Kind::Method | Kind::Rule => streams.done(String::from_iter(all.iter().map(named))),
    }
}

fn json(value: &impl Serialize, streams: &mut Streams<'_>) -> Ended {
    let mut serializer = Serializer::with_formatter(&mut *streams.out, PrettyFormatter::with_indent(b"    "));
    value.serialize(&mut serializer).map_err(std::io::Error::from)?;
    streams.done("")
}

/// Returns the lines of an object. With an `indent` it is an item of a list, under its name or ID.
fn fields(kind: Kind, object: &Value, line: &Line, indent: &str) -> String {
    let own = |label: &'static str| (label, text(object, label).to_owned());
    let mut pairs = Vec::new();
    if kind == Kind::Token {
        pairs.extend(["AccessorID", "SecretID", "Description"].map(own));
        pairs.push(("Local", (object["Local"] == true).to_string()));
        pairs.extend(object["AuthMethod"].as_str().map(|method| ("Auth Method", format!("{method} (Namespace: )"))));
        pairs.push(("Create Time", time(text(object, "CreateTime"))));
        pairs.extend(object["ExpirationTime"].as_str().map(|end| ("Expiration Time", time(end))));
    } else if kind == Kind::Method {
        let is_shown = |(label, value): &(&str, String)| match *label {
            "Type" | "Description" => true,
            "DisplayName" => !value.is_empty(),
            _ => !value.is_empty() && indent.is_empty(),
        };
        let all = ["Name", "Type", "DisplayName", "Description", "MaxTokenTTL", "TokenLocality"].map(own);
        pairs.extend(all.into_iter().filter(is_shown));
    } else if kind == Kind::Rule {
        pairs.extend(indent.is_empty().then(|| own("ID")));
        pairs.extend(["AuthMethod", "Description", "BindType", "BindName", "Selector"].map(own));
    } else {
        pairs
            .extend(["ID", "Name", "Description"].into_iter().filter(|it| *it != "Name" || indent.is_empty()).map(own));
        pairs.extend((kind == Kind::Policy).then(|| ("Datacenters", datacenters(object).unwrap_or_default())));
    }
    if line.is_on("meta") {
        let hash = hex::encode(decode_value(text(object, "Hash").as_bytes()).unwrap_or_default());
        pairs.extend((!matches!(kind, Kind::Method | Kind::Rule)).then_some(("Hash", hash)));
        pairs.push(("Create Index", object["CreateIndex"].to_string()));
        pairs.push(("Modify Index", object["ModifyIndex"].to_string()));
    }
    let width = match kind {
        Kind::Token => 18,
        Kind::Method if indent.is_empty() => 15,
        _ => 14,
    };
    let pairs = pairs.into_iter().map(|(label, value)| format!("{:width$}{value}", format!("{label}:")));
    pairs.chain(grants(object)).map(|text| format!("{indent}{text}\n")).collect()
}

/// Returns the lines for the lists of a role or a token.
fn grants(object: &Value) -> Vec<String> {
    let places = |one: &Value| datacenters(one).unwrap_or_else(|| "all".to_owned());
    let mut lines = Vec::new();
    for title in ["Policies", "Roles", "Service Identities", "Node Identities", "Templated Policies"] {
        let all = items(&object[title.replace(' ', "")]);
        lines.extend(all.first().map(|_| format!("{title}:")));
        for one in all {
            match title {
                "Service Identities" => {
                    lines.push(format!("   {} (Datacenters: {})", text(one, "ServiceName"), places(one)))
                }
                "Node Identities" => {
                    lines.push(format!("   {} (Datacenter: {})", text(one, "NodeName"), text(one, "Datacenter")));
                }
                "Templated Policies" => {
                    lines.push(format!("   {}", text(one, "TemplateName")));
                    lines.extend(
                        one["TemplateVariables"].field("Name").as_str().map(|name| format!("      Name: {name}")),
                    );
                    lines.push(format!("      Datacenters: {}", places(one)));
                }
                _ => lines.push(format!("   {} - {}", text(one, "ID"), text(one, "Name"))),
            }
        }
    }
    lines
}

fn datacenters(object: &Value) -> Option<String> {
    let names = Vec::from_iter(items(&object["Datacenters"]).iter().filter_map(Value::as_str));
    (!names.is_empty()).then(|| names.join(", "))
}

/// Converts a time in UTC from RFC 3339 to the form in which Go prints it.
fn time(text: &str) -> String {
    text.strip_suffix('Z').map_or_else(|| text.to_owned(), |bare| format!("{} +0000 UTC", bare.replacen('T', " ", 1)))
}
