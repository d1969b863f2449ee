//! Lists the keys, and finds one by its name.

use std::sync::LazyLock;

use super::{Config, Key, Kind, Table};

/// All keys, in the order of their rows.
pub static KEYS: LazyLock<Vec<Key>> = LazyLock::new(|| {
    let mut keys = Vec::new();
    Config::list_keys(&mut keys);
    keys
});

/// The key of that dotted name; any name fits a last part of `*`.
pub(crate) fn find(name: &str) -> Option<&'static Key> {
    KEYS.iter().find(|key| match key.name.strip_suffix('*') {
        Some(table) => {
            // Names of metadata may contain dots.
            let fits = |rest: &str| !rest.is_empty() && (key.kind == Kind::Text || !rest.contains('.'));
            name.strip_prefix(table).is_some_and(fits)
        }
        None => key.name == name,
    })
}

/// True for the dotted name of a table that has keys.
pub(crate) fn is_table(name: &str) -> bool {
    KEYS.iter().any(|key| key.name.strip_prefix(name).is_some_and(|rest| rest.starts_with('.')))
}

/// Returns the known key or table name that is nearest to an unknown one.
///
/// Nearness is the edit distance of the whole dotted names or of their last parts, so that a key in the wrong table
/// gets the right suggestion.
pub(crate) fn nearest(name: &str) -> &'static str {
    let distance = |known: &str| {
        let whole = strsim::levenshtein(name, known);
        match (name.rsplit('.').next(), known.rsplit('.').next()) {
            // Only where the last part says something: short ones are near to anything.
            (Some(ours), Some(theirs)) if ours.len() > 4 => whole.min(strsim::levenshtein(ours, theirs) + 1),
            _ => whole,
        }
    };
    names().min_by_key(|known| distance(known)).unwrap_or_default()
}

/// Names of all tables and keys.
fn names() -> impl Iterator<Item = &'static str> {
    let tables = KEYS.iter().flat_map(|key| key.name.match_indices('.').map(|(dot, _)| &key.name[..dot]));
    tables.chain(KEYS.iter().map(|key| key.name).filter(|name| !name.ends_with('*')))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_unique_and_found() {
        for (nth, key) in KEYS.iter().enumerate() {
            assert!(KEYS[nth + 1..].iter().all(|other| other.name != key.name), "{}", key.name);
            assert_eq!(find(key.name).map(|found| found.name), Some(key.name));
            assert!(key.meaning.starts_with(char::is_uppercase) && key.meaning.ends_with('.'), "{}", key.name);
        }
        assert_eq!(find("regions.west").map(|key| key.name), Some("regions.*"));
        assert!(find("regions.").is_none() && find("regions.a.b").is_none() && find("regions").is_none());
        assert!(is_table("rpc") && is_table("cluster.postgres") && is_table("regions"));
        assert!(!is_table("rp") && !is_table("name") && !is_table("rpc.hold_timeout"));
    }

    // R6.25: the nearest known key is named.
    #[test]
    fn misspelled_key_suggests_the_nearest_name() {
        for (unknown, known) in [
            ("rpc.hold_timout", "rpc.hold_timeout"),
            ("hold_timeout", "rpc.hold_timeout"),
            ("limits.max_query_time", "rpc.max_query_time"),
            ("dataDir", "data_dir"),
            ("rcp", "rpc"),
            ("cluster.postgres.uri", "cluster.postgres.url"),
            ("tls.cafile", "tls.ca_file"),
            ("telemetry.prometeus", "telemetry.prometheus"),
            ("heartbeats", "heartbeat"),
        ] {
            assert_eq!(nearest(unknown), known, "{unknown}");
        }
        for far in ["", "server", "x.y.z", "\u{e4}.\u{e4}"] {
            assert!(find(nearest(far)).is_some() || is_table(nearest(far)), "{far}");
        }
    }
}
