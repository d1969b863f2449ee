//! Writes the references of settings, health conditions and metrics from their tables.

use std::collections::BTreeMap;

use holdfast::internal::base::{health, metric};
use holdfast::internal::config::keys::{KEYS, Key, Kind, OnReload, WhenUnset};

use super::{linked, marked_up};
use crate::layout::{root, sources};

pub fn settings() -> String {
    let mut tables: BTreeMap<&str, String> = BTreeMap::new();
    for key in KEYS.iter() {
        let table = key.name.split_once('.').map_or("", |(table, _)| table);
        tables.entry(table).or_default().push_str(&setting(key));
    }
    let section = |(table, keys): (&str, String)| {
        format!("## {}\n\n{keys}\n", if table.is_empty() { "Top level" } else { table })
    };
    tables.into_iter().map(section).collect()
}

fn setting(key: &Key) -> String {
    let mut facts = vec![match key.kind {
        Kind::Choice(words) => words.iter().map(|word| format!("`{word}`")).collect::<Vec<_>>().join(" or "),
        kind => kind.name().to_owned(),
    }];
    facts.extend(key.kind.bounds());
    match key.on_reload {
        OnReload::Applied => facts.push("reloadable".to_owned()),
        OnReload::Restart | OnReload::RestartOfTable => facts.push("restart".to_owned()),
        OnReload::Refused => facts.push("restart; a reload refuses a change".to_owned()),
    }
    let (value, default) = match key.default {
        WhenUnset::Value(value) => (format!(" = {value}"), String::new()),
        WhenUnset::Words("none") => (String::new(), String::new()),
        WhenUnset::Words(words) => (String::new(), format!(" Default: {words}.")),
    };
    format!("- `{}{value}` ({}): {}{default}\n", key.name.replace('*', "NAME"), facts.join(", "), linked(key.meaning))
}

pub fn conditions() -> String {
    let mut text = String::new();
    for (severity, conditions) in health::CONDITIONS {
        text += &format!("\n## {severity}\n\n");
        for (name, meaning) in *conditions {
            text += &format!("- `{name}`:{}\n", linked(meaning));
        }
    }
    text
}

pub fn metrics() -> String {
    let mut lines: Vec<String> = Vec::new();
    for (_, metric) in metric::ALL {
        let labels = metric.label.map(|labels| format!("{{{labels}}}")).unwrap_or_default();
        let kind = if metric.kind == metric::Kind::Histogram { ", histogram" } else { "" };
        lines.push(format!(
            "- `{}{labels}` (`{}`{kind}): {}\n",
            metric.prometheus,
            metric.name,
            marked_up(metric.help)
        ));
    }
    lines.sort();
    lines.concat()
}

/// A debug build asserts the reverse whenever it reports a condition.
#[test]
fn every_listed_condition_occurs_in_the_source() {
    let mut files = Vec::new();
    sources(&root().join("src"), &mut files);
    let source: String = files.iter().map(|file| std::fs::read_to_string(file).unwrap()).collect();
    for (name, _) in health::CONDITIONS.iter().flat_map(|(_, rows)| *rows) {
        assert!(source.contains(&format!("\"{name}\"")), "{name}");
    }
}
