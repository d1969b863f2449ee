//! The subcommands of `consul catalog`.

use std::collections::BTreeMap;

use serde_json::Value;

use crate::cli::consul::{items, text};
use crate::cli::{Exit, Failure, output};

use super::agent::{Agent, FLAGS, escaped};
use super::flags::{Line, data_text};
use super::{Ended, Streams, Subcommand};

pub(super) const SUBCOMMANDS: &[Subcommand] = &[
    ("catalog datacenters", &[FLAGS], "", datacenters),
    ("catalog nodes", &[FLAGS, "detailed filter= near= node-meta= service="], "", nodes),
    ("catalog services", &[FLAGS, "node= node-meta= tags"], "", services),
];

/// The number of spaces between the longest name of a service and its tags.
const TAGS_GAP: usize = 6;

fn datacenters(line: &Line, streams: &mut Streams<'_>) -> Ended {
    for name in texts(&Agent::of(line)?.get("Error listing datacenters", "catalog/datacenters")?) {
        writeln!(streams.out, "{}", output::clean(name))?;
    }
    Ok(Exit::Done)
}

fn texts(list: &Value) -> impl Iterator<Item = &str> {
    items(list).iter().filter_map(Value::as_str)
}

/// Reads a view of the catalog, narrowed by the flags.
fn read(line: &Line, doing: &str, view: &str) -> Result<Value, Failure> {
    let mut parameters = vec![("near", line.text("near").to_owned()), ("filter", data_text(line.text("filter"))?)];
    let meta = line.pairs("node-meta")?;
    parameters.extend(meta.into_iter().map(|(key, value)| ("node-meta", format!("{key}:{value}"))));
    parameters.retain(|(_, value)| !value.is_empty());
    let query = Vec::from_iter(parameters.iter().map(|(name, value)| format!("{name}={}", escaped(value))));
    Agent::of(line)?.get(doing, &format!("catalog/{view}?{}", query.join("&")))
}

fn none_match(what: &str, streams: &mut Streams<'_>) -> Ended {
    writeln!(streams.err, "No {what} match the given query - try expanding your search.")?;
    Ok(Exit::Done)
}

fn nodes(line: &Line, streams: &mut Streams<'_>) -> Ended {
    let (all, meta) = match line.non_empty("service") {
        Some(name) => {
            (read(line, "Error listing nodes for service", &format!("service/{}", escaped(name)))?, "NodeMeta")
        }
        None => (read(line, "Error listing nodes", "nodes")?, "Meta"),
    };
    if items(&all).is_empty() {
        return none_match("nodes", streams);
    }
    let pairs = |map: &Value| {
        let names = map.as_object().into_iter().flat_map(|fields| fields.keys());
        Vec::from_iter(names.map(|name| format!("{name}={}", text(map, name)))).join(", ")
    };
    let is_detailed = line.is_on("detailed");
    let rows = items(&all).iter().map(|node| {
        let mut row = Vec::from(["Node", "ID", "Address", "Datacenter"].map(|field| text(node, field).to_owned()));
        if is_detailed {
            row.extend([pairs(&node["TaggedAddresses"]), pairs(&node[meta])]);
        } else {
            row[1] = text(node, "ID").split('-').next().unwrap_or_default().to_owned();
        }
        row
    });
    streams.table(&["Node", "ID", "Address", "DC", "TaggedAddresses", "Meta"][..if is_detailed { 6 } else { 4 }], rows)
}

fn services(line: &Line, streams: &mut Streams<'_>) -> Ended {
    let node = line.non_empty("node");
    let all = match node {
        Some(node) => read(line, "Error listing services for node", &format!("node/{}", escaped(node)))?,
        None => read(line, "Error listing services", "services")?,
    };
    let mut tags = BTreeMap::<&str, Vec<&str>>::new();
    for (key, value) in if node.is_some() { &all["Services"] } else { &all }.as_object().into_iter().flatten() {
        let (name, list) = if node.is_some() { (text(value, "Service"), &value["Tags"]) } else { (&**key, value) };
        tags.entry(name).or_default().extend(texts(list));
    }
    let Some(width) = tags.keys().map(|name| name.chars().count() + TAGS_GAP).max() else {
        return none_match("services", streams);
    };
    let lines = tags.into_iter().map(|(name, mut tags)| {
        tags.sort_unstable();
        output::clean(&if line.is_on("tags") { format!("{name:width$}{}", tags.join(",")) } else { name.to_owned() })
    });
    streams.done(Vec::from_iter(lines).join("\n").trim_end())
}
