//! Normalizes the variable paths that users type.

use crate::cli::Context;
use crate::cli::var::read;

/// Removes spaces and slashes from both ends of a path and collapses repeated slashes, as Nomad's client library does.
pub(crate) fn clean(typed: &str) -> String {
    let parts = typed.trim().split('/').filter(|part| !part.is_empty());
    parts.collect::<Vec<_>>().join("/")
}

/// Returns the normalized path, unless a variable exists under the path exactly as typed.
pub(crate) fn resolve(context: &Context, namespace: &str, typed: &str) -> String {
    let clean = clean(typed);
    if clean == typed || clean.is_empty() {
        return typed.to_owned();
    }
    let stored = read(context, &context.client(), namespace, typed);
    if matches!(stored, Ok(Some(_))) { typed.to_owned() } else { clean }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn redundant_slashes_are_removed() {
        for typed in ["app/db", "/app/db", "app/db/", "app//db", " //app///db// "] {
            assert_eq!(clean(typed), "app/db");
        }
        assert_eq!(clean("/"), "");
    }
}
