//! Validates the keys in each block of a policy.
//!
//! Nomad matches keys case-insensitively and ignores unknown ones, so a misspelt `deny` denies nothing there. This
//! module reports such a key together with the nearest known one. It never looks at values. Source: Nomad
//! `acl/policy.go`.

use crate::wire::hcl::{self, Item, Value};

/// Maximum number of misspelt keys in one error message.
const MAX_REPORTED_KEYS: usize = 10;

/// The keys of a block.
type Block = &'static [(&'static str, ValueKind)];

/// Kind of value that a key takes.
#[derive(Clone, Copy)]
enum ValueKind {
    /// A word, or a list of them.
    Words,
    /// Blocks without a label.
    Blocks(Block),
    /// Blocks that have a label each.
    Labelled(Block),
}

const POLICY: Block = &[("policy", ValueKind::Words)];
const POLICY_AND_CAPABILITIES: Block = &[("policy", ValueKind::Words), ("capabilities", ValueKind::Words)];
const PATH: Block = &[("capabilities", ValueKind::Words)];
const VARIABLES: Block = &[("path", ValueKind::Labelled(PATH))];
const NAMESPACE: Block = &[
    ("policy", ValueKind::Words),
    ("capabilities", ValueKind::Words),
    ("variables", ValueKind::Blocks(VARIABLES)),
    ("keys", ValueKind::Blocks(VARIABLES)),
    ("service", ValueKind::Labelled(POLICY)),
];
const TOP: Block = &[
    ("namespace", ValueKind::Labelled(NAMESPACE)),
    ("node_pool", ValueKind::Labelled(POLICY_AND_CAPABILITIES)),
    ("host_volume", ValueKind::Labelled(POLICY_AND_CAPABILITIES)),
    ("agent", ValueKind::Blocks(POLICY)),
    ("node", ValueKind::Blocks(POLICY)),
    ("operator", ValueKind::Blocks(POLICY_AND_CAPABILITIES)),
    ("sentinel", ValueKind::Blocks(POLICY)),
    ("quota", ValueKind::Blocks(POLICY)),
    ("plugin", ValueKind::Blocks(POLICY)),
];

/// Returns whether `key` is valid at the top level of a policy.
pub(super) fn is_top(key: &str) -> bool {
    TOP.iter().any(|(known, _)| *known == key)
}

/// Returns the end of an error text that says where a rule belongs, if one of a namespace is at the top level.
pub(super) fn placement_hint(items: &[Item]) -> &'static str {
    let hint = |item: &Item| match item.keys.first()?.as_str() {
        "path" | "variables" => Some(r#"; path rules belong in namespace "default" { variables { ... } }"#),
        "keys" => Some(r#"; the keys block belongs in namespace "default" { ... }"#),
        "service" => Some(r#"; service rules belong in namespace "default" { ... }"#),
        _ => None,
    };
    items.iter().find_map(hint).unwrap_or_default()
}

/// Normalizes the letter case of every known key. Returns an error text for the unknown keys inside blocks, if any.
/// Unknown top-level keys are not reported.
pub(super) fn normalize(text: &str, items: &mut [Item]) -> Option<String> {
    let mut unknown = Vec::new();
    for item in items {
        if let Some(holds) = normalize_key(TOP, item) {
            normalize_value(holds, item, &mut |block, item| {
                if unknown.len() < MAX_REPORTED_KEYS {
                    unknown.push(describe_unknown(text, block, item));
                }
            });
        }
    }
    (!unknown.is_empty()).then(|| unknown.join("; "))
}

fn describe_unknown(text: &str, block: Block, item: &Item) -> String {
    let key = item.keys.first().map(String::as_str).unwrap_or_default();
    let distance = |known: &str| strsim::levenshtein(&key.to_lowercase(), known);
    let nearest = block.iter().map(|(known, _)| *known).min_by_key(|known| distance(known)).unwrap_or_default();
    format!("line {}: {key:?}: unknown key; the nearest known one is {nearest}", hcl::line_of(text, item))
}

/// Normalizes the case of an item's key and returns the kind of value that it takes, or `None` if it is unknown.
fn normalize_key(block: Block, item: &mut Item) -> Option<ValueKind> {
    let key = item.keys.first_mut()?;
    let (known, holds) = block.iter().find(|(known, _)| known.eq_ignore_ascii_case(key))?;
    if key != known {
        *key = (*known).to_owned();
    }
    Some(*holds)
}

fn normalize_items(block: Block, items: &mut [Item], unknown: &mut dyn FnMut(Block, &Item)) {
    for item in items {
        match normalize_key(block, item) {
            Some(holds) => normalize_value(holds, item, unknown),
            None => unknown(block, item),
        }
    }
}

fn normalize_value(holds: ValueKind, item: &mut Item, unknown: &mut dyn FnMut(Block, &Item)) {
    let has_label = item.is_block || item.keys.len() > 1;
    match holds {
        ValueKind::Words => {}
        ValueKind::Labelled(block) if !has_label => {
            // `namespace = { a = {} }`: the keys within are labels.
            let labelled = objects(&mut item.value).flat_map(|labels| labels.iter_mut());
            labelled
                .flat_map(|label| objects(&mut label.value))
                .for_each(|items| normalize_items(block, items, unknown));
        }
        ValueKind::Blocks(block) | ValueKind::Labelled(block) => {
            objects(&mut item.value).for_each(|items| normalize_items(block, items, unknown));
        }
    }
}

/// Returns the value if it is an object, or the objects in it if it is a list.
fn objects(value: &mut Value) -> impl Iterator<Item = &mut Vec<Item>> {
    let values = match value {
        Value::List(values) => values.as_mut_slice(),
        one => std::slice::from_mut(one),
    };
    values.iter_mut().filter_map(|value| match value {
        Value::Object(items) => Some(items),
        _ => None,
    })
}
