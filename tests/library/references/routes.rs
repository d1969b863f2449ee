//! Writes holdfast-routes(7). The parameters come from the tables of routes, and the permissions from
//! `tests/rights.txt`, which a unit test derives from those tables and from the table of methods.

use std::collections::{BTreeMap, BTreeSet};

use holdfast::internal::api::http;

use crate::docs_pages::read;

/// The parameters that the page's introduction names for all routes.
const OF_ALL: &[&str] = &["region", "namespace", "pretty", "idempotency_token", "token", "dc", "ns", "partition"];
/// The parameters that it names for all reads of the HTTP port, and for all blocking reads of the Consul port.
const OF_READS: [&[&str]; 2] =
    [&["wait", "stale", "prefix", "filter", "per_page", "next_token", "reverse"], &["wait", "stale", "consistent"]];

/// The routes whose request makes their method ask for another permission than its usual one.
const EXCEPTIONS: [(&str, &str, &str); 3] = [
    ("DELETE", "/v1/var/*", "variables:destroy"),
    ("DELETE", "/v1/holdfast/consul/key", "keys:destroy"),
    ("DELETE", "/v1/holdfast/sessions/:", "operator:write"),
];

/// Names a wildcard by the end of the path before it. The first match counts, and the default is `NAME`.
const WILDCARDS: [(&str, &str); 8] = [
    ("/var /history /lock", "PATH"),
    ("/kv", "KEY"),
    ("/outcome", "SEQUENCE"),
    ("/state", "STATE"),
    ("/join", "ADDRESS"),
    ("/service-maintenance", "NODE_ID"),
    (
        "/v1/node /heartbeat /node-checks /enrolment /join-token /key /token /acl/role /holdfast/role /binding-rule",
        "ID",
    ),
    (
        "/session /sessions /renew /info /destroy /pass /warn /fail /update /deregister /maintenance /id \
         /agent/service /v1/service/NAME",
        "ID",
    ),
];

/// Returns the words of each row in a table of `tests/rights.txt`.
fn rights(heading: &str) -> Vec<Vec<String>> {
    let tables = read("tests/rights.txt");
    let rows = tables.split(&format!("\n== {heading}\n")).nth(1).unwrap().lines().take_while(|row| !row.is_empty());
    rows.map(|row| row.split_whitespace().map(str::to_owned).collect()).collect()
}

pub fn page() -> String {
    let method = |row: Vec<String>| (row[0].clone(), row[1..row.len() - 3].join(" "));
    let methods: BTreeMap<String, String> = rights("METHODS").into_iter().map(method).collect();
    let of_method = |row: &[String]| {
        let exception = EXCEPTIONS.iter().find(|(verb, pattern, _)| *verb == row[0] && *pattern == row[1]);
        let usual = methods.get(&row[2]).map_or("none", String::as_str);
        exception.map_or(usual, |(.., permission)| *permission).to_owned()
    };
    let mut text = format!("## HTTP port\n\n{}\n", routes(false, "PATHS", of_method));
    text += &format!("## Consul port\n\n{}\n## RPC methods\n\n", routes(true, "CONSUL", |row| row[3..].join(" ")));
    let mut by_permission: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for (method, permission) in &methods {
        by_permission.entry(permission).or_default().push(method);
    }
    for (permission, methods) in by_permission {
        text += &format!("- **{permission}**: {}\n", methods.join(", "));
    }
    text
}

/// Lists a port's routes. The verbs of a path share a line if they agree in everything else.
fn routes(of_consul: bool, table: &str, permission: impl Fn(&[String]) -> String) -> String {
    let all = http::routes(of_consul);
    let mut lines: BTreeMap<(String, String), BTreeSet<String>> = BTreeMap::new();
    for row in rights(table) {
        let with_verb = |verb: &str| all.iter().find(|route| route.pattern == row[1] && route.verbs.contains(&verb));
        let route = with_verb(&row[0]);
        // Such a row only redirects or refuses.
        if route.is_none() && with_verb("ANY").is_some() {
            continue;
        }
        let (own, shared) = route.unwrap_or_else(|| panic!("no route {row:?}")).parameters.split_first().unwrap();
        let is_common = |name: &&str| OF_ALL.contains(name) || OF_READS[usize::from(of_consul)].contains(name);
        let names = own.iter().copied().chain(shared.concat().into_iter().filter(|name| !is_common(name)));
        let names: Vec<String> =
            names.filter(|name| !name.starts_with('!')).map(|name| format!(" `?{name}`")).collect();
        let facts = format!("{}{}{}", permission(&row), if names.is_empty() { "" } else { ";" }, names.concat());
        lines.entry((path(&row[1], of_consul), facts)).or_default().insert(row[0].clone());
    }
    let line = |((path, facts), verbs): ((String, String), BTreeSet<String>)| {
        format!("- {} `{path}`: {facts}\n", Vec::from_iter(verbs).join(", "))
    };
    lines.into_iter().map(line).collect()
}

/// Returns a pattern with names in place of its wildcards.
fn path(pattern: &str, of_consul: bool) -> String {
    let mut path = String::new();
    for segment in pattern.split('/').skip(1) {
        let named = WILDCARDS.iter().find(|(ends, _)| ends.split(' ').any(|end| path.ends_with(end)));
        let name = match segment {
            ":" | "*" if of_consul && path.ends_with("/policy") => "ID",
            ":" | "*" => named.map_or("NAME", |(_, name)| *name),
            literal => literal,
        };
        path += &format!("/{name}");
    }
    path
}
