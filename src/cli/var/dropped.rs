//! Names the items that a write of a whole variable removes. Values are never shown.

use std::collections::BTreeMap;

use crate::cli::var::read;
use crate::cli::{Context, output};
use crate::client::{Class, Client, Error};
use crate::wire::body::var::Variable;

/// Maximum number of names in a message.
const NAMES_SHOWN: usize = 20;

/// Returns the names of the items that `stored` has and `new` lacks.
pub(super) fn between(stored: &Variable, new: &BTreeMap<String, String>) -> Vec<String> {
    stored.items.iter().flat_map(BTreeMap::keys).filter(|name| !new.contains_key(*name)).cloned().collect()
}

/// Reads the variable that `new` is about to replace, and returns the names of the items that it will lose. There are
/// none if the server refuses the read, since a token may write what it may not read.
///
/// # Errors
/// No server or no leader answers, so that the write would only wait for the same failure.
pub(super) fn by_write(context: &Context, client: &Client, new: &Variable) -> Result<Vec<String>, Error> {
    let Some(items) = &new.items else { return Ok(Vec::new()) };
    match read(context, client, &new.namespace, &new.path) {
        Ok(stored) => Ok(stored.map(|stored| between(&stored, items)).unwrap_or_default()),
        Err(Error::Answered { class, .. }) if class != Class::NotLeader => Ok(Vec::new()),
        Err(error) => Err(error),
    }
}

/// Returns names as a list with commas, which is cut short if there are many.
pub(super) fn listed(names: &[String]) -> String {
    let shown = names.iter().take(NAMES_SHOWN).map(|name| output::clean(name)).collect::<Vec<_>>().join(", ");
    if names.len() > NAMES_SHOWN { format!("{shown} and {} more", names.len() - NAMES_SHOWN) } else { shown }
}

/// Returns a phrase such as "the items HOST, USER", unless there are no names.
pub(super) fn phrase(names: &[String]) -> Option<String> {
    (!names.is_empty()).then(|| format!("the item{} {}", if names.len() == 1 { "" } else { "s" }, listed(names)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_phrase_is_short_and_safe_for_a_terminal() {
        assert_eq!(phrase(&[]), None);
        assert_eq!(phrase(&["a\u{1b}".to_owned()]).unwrap(), "the item a\\u{1b}");
        let many: Vec<String> = (1..=25).map(|nth| nth.to_string()).collect();
        assert!(phrase(&many).unwrap().ends_with(" 19, 20 and 5 more"));
    }
}
