//! Finds blocks by name and label in the syntax tree of a policy, in every form in which they can be written.
//!
//! This module does not interpret names. Source: the HCL 1 decoder that Nomad uses.

use crate::wire::hcl::{Item, Value};

type Parsed<T> = Result<T, String>;

/// Returns the error text for a malformed policy.
pub(super) fn failed(why: impl std::fmt::Display) -> String {
    format!("Failed to parse ACL Policy: {why}")
}

/// Returns the items with this name.
pub(super) fn items_named<'a>(items: &'a [Item], key: &str) -> impl Iterator<Item = &'a Item> {
    items.iter().filter(move |item| item.keys.first().is_some_and(|first| first == key))
}

/// Returns the objects in a value, which may be one object, a list of objects, or null. Returns `None` otherwise.
pub(super) fn objects(value: &Value) -> Option<Vec<&[Item]>> {
    match value {
        Value::Object(items) => Some(vec![items]),
        Value::List(values) => values
            .iter()
            .map(|value| match value {
                Value::Object(items) => Some(items.as_slice()),
                _ => None,
            })
            .collect(),
        Value::Null => Some(Vec::new()),
        _ => None,
    }
}

/// Returns the blocks with this name, which must have no label.
pub(super) fn blocks<'a>(items: &'a [Item], key: &str) -> Parsed<Vec<&'a [Item]>> {
    let mut found = Vec::new();
    for item in items_named(items, key) {
        match objects(&item.value) {
            Some(objects) if item.keys.len() == 1 => found.extend(objects),
            Some(_) => return Err(failed(format_args!("{key}: a label is not expected"))),
            None => return Err(failed(format_args!("{key}: a block is expected"))),
        }
    }
    Ok(found)
}

/// Returns the blocks with this name and their labels. A missing label is empty.
///
/// `namespace "a" {}`, `namespace = { a = {} }` and, in JSON, lists of either are equivalent.
pub(super) fn labelled<'a>(items: &'a [Item], key: &str) -> Parsed<Vec<(&'a str, &'a [Item])>> {
    let wanted = || failed(format_args!("{key}: a block with one label is expected"));
    let mut found = Vec::new();
    for item in items_named(items, key) {
        let bodies = objects(&item.value).ok_or_else(wanted)?;
        match &*item.keys {
            [_, label] => found.extend(bodies.into_iter().map(|body| (label.as_str(), body))),
            [_] if item.is_block => found.extend(bodies.into_iter().map(|body| ("", body))),
            [_] => {
                for body in bodies {
                    found.extend(labelled_within(body).ok_or_else(wanted)?);
                }
            }
            _ => return Err(wanted()),
        }
    }
    Ok(found)
}

/// Reads an object whose keys are labels. An object with non-object values is itself a block without a label. Returns
/// `None` if there is more than one label.
fn labelled_within(body: &[Item]) -> Option<Vec<(&str, &[Item])>> {
    let mut found = Vec::new();
    for item in body {
        let ([label], Some(bodies)) = (&*item.keys, objects(&item.value)) else {
            return (item.keys.len() == 1).then(|| vec![("", body)]);
        };
        found.extend(bodies.into_iter().map(|body| (label.as_str(), body)));
    }
    Some(found)
}
