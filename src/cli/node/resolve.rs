//! Finds the node that a user means by a name, an ID or the beginning of an ID.

use std::io::Write;

use crate::base::uuid::UUID_BYTES;
use crate::cli::node::print_list;
use crate::cli::{Context, Failure, suggestion};
use crate::wire::body::node_call::{NodeListFields, NodeListItem, NodeListRequest};
use crate::wire::body::query::QueryOptions;
use crate::wire::methods::{self};

/// The use that a command makes of the node.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// Any server may answer, and a name takes precedence over IDs that begin with it.
    Read,
    /// The leader answers, and a name that also begins another node's ID is ambiguous.
    Change,
    /// Like a change, but a name that a dead node shares is ambiguous too, since that node may be the one to remove.
    Remove,
}

/// The node that was meant.
pub(crate) struct Target {
    pub(crate) id: String,
    /// Empty if the node was given by an ID that could not be looked up.
    pub(crate) name: String,
    /// The word for an agent that is not heard, if the node is still ready.
    pub(crate) silence: Option<String>,
}

impl Target {
    fn of(node: &NodeListItem) -> Target {
        Target { id: node.id.clone(), name: node.name.clone(), silence: node.silence.clone() }
    }
}

/// Returns the one node that `text` names.
///
/// # Errors
/// Fails if a call fails or no node matches. If several match, prints them to `out` and fails.
pub(crate) fn resolve(context: &Context, out: &mut dyn Write, text: &str, purpose: Purpose) -> Result<Target, Failure> {
    if text.is_empty() && purpose != Purpose::Read {
        return Err(Failure::Usage("NODE is empty: give a node's name or ID".to_owned()));
    }
    let query = if purpose != Purpose::Read { context.fresh_query() } else { context.query() };
    let may_be_id = text.chars().all(is_id_char);
    let is_whole_id = text.len() == UUID_BYTES;
    let unlisted = || Target { id: text.to_ascii_lowercase(), name: String::new(), silence: None };
    let mut found = match may_be_id.then(|| with_prefix(context, &query, text)) {
        // A whole ID needs no permission to list nodes.
        Some(Err(Failure::Call(error))) if is_whole_id && error.refusal().is_some() => return Ok(unlisted()),
        Some(listed) => listed?,
        None => Vec::new(),
    };
    let mut named = if is_whole_id && !found.is_empty() { Vec::new() } else { with_name(context, &query, text)? };
    // A machine that was rebuilt leaves a dead node of its name behind. Only Nomad has the second status.
    let is_alive = |node: &NodeListItem| !matches!(node.status.as_str(), "down" | "disconnected");
    if purpose != Purpose::Remove && named.iter().any(is_alive) {
        named.retain(is_alive);
    }
    let has_names = !named.is_empty();
    found.retain(|node| !has_names || (purpose != Purpose::Read && node.name != text));
    found.extend(named);
    found.sort_by(|a, b| a.id.cmp(&b.id));
    match found.as_slice() {
        [only] => Ok(Target::of(only)),
        [] if is_whole_id => Ok(unlisted()),
        [] => {
            let all = list(context, query).unwrap_or_default();
            // An agent may register with an ID that is not a UUID.
            if let Some(node) = all.iter().find(|node| node.id == text) {
                return Ok(Target::of(node));
            }
            let hint = suggestion(text, all.iter().map(|node| node.name.as_str()), "holdfast node list");
            Err(Failure::Other(format!("no node has the name {text:?} or an ID that begins with it; {hint}")))
        }
        several => {
            print_list(context, out, several)?;
            let count = several.len();
            Err(Failure::Other(if has_names {
                format!("{count} nodes match {text:?}: give the ID of one")
            } else {
                format!("{count} nodes have ids that begin with {text:?}")
            }))
        }
    }
}

fn is_id_char(c: char) -> bool {
    c.is_ascii_hexdigit() || c == '-'
}

fn list(context: &Context, query: QueryOptions) -> Result<Vec<NodeListItem>, Failure> {
    Ok(context
        .client()
        .invoke(
            methods::NodeList,
            &NodeListRequest { query, list: NodeListFields { fields: None, wants_silence: true } },
        )?
        .nodes)
}

fn with_name(context: &Context, query: &QueryOptions, name: &str) -> Result<Vec<NodeListItem>, Failure> {
    if name.is_empty() {
        return Ok(Vec::new());
    }
    // The filter only saves transfer. It is left out for a name that would need quoting, and old Nomad servers ignore it.
    let is_plain = name.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c));
    let filter = if is_plain { format!("Name == \"{name}\"") } else { String::new() };
    let mut nodes = list(context, QueryOptions { filter, ..query.clone() })?;
    nodes.retain(|node| node.name == name);
    Ok(nodes)
}

/// Returns the nodes whose ID begins with `prefix`, sorted by ID.
///
/// Nomad servers accept only whole bytes of hexadecimal digits, so the server gets the longest such prefix, and the
/// rest is compared here.
pub(crate) fn with_prefix(context: &Context, query: &QueryOptions, prefix: &str) -> Result<Vec<NodeListItem>, Failure> {
    let prefix = prefix.to_ascii_lowercase();
    if let Some(odd) = prefix.chars().find(|c| !is_id_char(*c)) {
        return Err(Failure::Usage(format!(
            "{odd:?} cannot be part of a node ID: IDs have hexadecimal digits and hyphens"
        )));
    }
    // Nomad refuses a prefix that is longer than a UUID or has more hyphens.
    if prefix.len() > UUID_BYTES || prefix.matches('-').count() > 4 {
        return Ok(Vec::new());
    }
    let mut nodes = list(context, QueryOptions { prefix: whole_bytes(&prefix), ..query.clone() })?;
    nodes.retain(|node| node.id.starts_with(&prefix));
    Ok(nodes)
}

/// Shortens `prefix` to an even number of hexadecimal digits.
fn whole_bytes(prefix: &str) -> String {
    let mut requested = prefix.to_owned();
    while requested.chars().filter(char::is_ascii_hexdigit).count() % 2 == 1 {
        requested.pop();
    }
    requested
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefixes_are_cut_to_whole_bytes() {
        for (prefix, requested) in [("", ""), ("a", ""), ("ab", "ab"), ("abc", "ab"), ("abcdef01-2", "abcdef01-")] {
            assert_eq!(whole_bytes(prefix), requested);
        }
    }
}
