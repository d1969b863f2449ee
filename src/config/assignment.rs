//! Converts `--set KEY=VALUE` into the value that the file would give for that key.
//!
//! The key's type decides how the text is read, so strings need no quotes and lists no brackets. Both are accepted.

use std::borrow::Cow;
use std::fmt;

use toml::Spanned;
use toml::de::DeValue;

use super::keys::Kind;

/// The argument of one `--set`: `KEY=VALUE`.
#[derive(Clone, PartialEq, Eq)]
pub struct Assignment(String);

impl From<String> for Assignment {
    fn from(text: String) -> Assignment {
        Assignment(text)
    }
}

impl fmt::Debug for Assignment {
    /// Hides the text, which may contain a password.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Assignment")
    }
}

impl Assignment {
    /// Returns the key and the value, or `None` if either the key or the `=` is missing.
    pub(crate) fn split(&self) -> Option<(&str, &str)> {
        let (name, text) = self.0.split_once('=')?;
        Some((name.trim(), text.trim())).filter(|(name, _)| !name.is_empty())
    }
}

/// Returns the value of a key from all texts that were given for it. Lists add up; otherwise the last text counts.
pub(super) fn value<'a>(kind: Kind, texts: &[&'a str]) -> DeValue<'a> {
    let last = texts.last().copied().unwrap_or_default();
    let is_number = last.bytes().all(|byte| byte.is_ascii_digit());
    match kind {
        Kind::Addresses | Kind::Networks | Kind::Origins | Kind::Names | Kind::NameServers => {
            DeValue::Array(texts.iter().copied().flat_map(items).collect())
        }
        // A later address replaces an earlier one, as for the other listeners.
        Kind::Listens => DeValue::Array(items(last).into_iter().collect()),
        Kind::Services => DeValue::Array(texts.iter().copied().flat_map(tables).collect()),
        Kind::Flag | Kind::Count(..) | Kind::Conns | Kind::Rate(..) => toml(last).unwrap_or_else(|| string(last)),
        Kind::Size(..) if is_number => toml(last).unwrap_or_else(|| string(last)),
        _ => string(last),
    }
}

fn toml(text: &str) -> Option<DeValue<'_>> {
    DeValue::parse(text).ok().map(Spanned::into_inner)
}

/// Returns the text as a string, without its quotes if it is a TOML string.
fn string(text: &str) -> DeValue<'_> {
    toml(text).filter(|value| value.as_str().is_some()).unwrap_or(DeValue::String(Cow::Borrowed(text)))
}

/// Returns the items of a TOML array, or else the one value, which should be an inline table.
fn tables(text: &str) -> Vec<Spanned<DeValue<'_>>> {
    match toml(text) {
        Some(DeValue::Array(list)) => list.into_iter().collect(),
        other => vec![Spanned::new(0..0, other.unwrap_or_else(|| string(text)))],
    }
}

/// Returns the items of a TOML array, or of a list that commas separate.
fn items(text: &str) -> Vec<Spanned<DeValue<'_>>> {
    if let Some(DeValue::Array(list)) = toml(text) {
        return list.into_iter().collect();
    }
    // A shell removes the quotes from `["a:1","b:1"]`. An IPv6 address may begin with a bracket, but ends in a port.
    let bare = text.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(text);
    let parts = bare.split(',').map(str::trim).filter(|part| !part.is_empty());
    parts.map(|part| Spanned::new(0..0, string(part))).collect()
}
