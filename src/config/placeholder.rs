//! Finds placeholders in values. Other programs expand `${STATE}` or `~`, but the configuration takes them literally.

use super::check::Checked;
use super::keys::{self, Kind};

/// Returns a warning if the value of the key `name` contains a placeholder. It never quotes the value.
pub(super) fn warning(name: &str, value: &Checked) -> Option<String> {
    let is_url = keys::find(name).is_some_and(|key| key.kind == Kind::Url);
    let found = match value {
        Checked::Path(path) => in_path(&path.to_string_lossy()),
        // A password may contain a dollar sign.
        Checked::Text(text) if is_url => bracketed(text),
        Checked::Text(text) => in_text(text),
        Checked::List(list) => list.iter().find_map(|text| in_text(text)),
        _ => None,
    }?;
    Some(format!(
        "{name} contains {found}, which is not expanded but taken literally: write the value itself, or let a shell \
         expand it in --set {name}=VALUE"
    ))
}

/// Returns the form of a placeholder with brackets in the text, if there is one.
pub(super) fn bracketed(text: &str) -> Option<&'static str> {
    let forms = [("${", "${...}"), ("$(", "$(...)"), ("{{", "{{...}}")];
    forms.into_iter().find(|(start, _)| text.contains(start)).map(|(_, form)| form)
}

fn in_text(text: &str) -> Option<&'static str> {
    let is_name = |after: &str| after.starts_with(|c: char| c.is_ascii_alphabetic() || c == '_');
    bracketed(text).or_else(|| text.split('$').skip(1).any(is_name).then_some("$NAME"))
}

fn in_path(path: &str) -> Option<&'static str> {
    match path.as_bytes() {
        [b'~', ..] => Some("a leading ~"),
        [b'%', letter, ..] if letter.is_ascii_alphabetic() => Some("a leading % specifier"),
        _ => in_text(path),
    }
}
