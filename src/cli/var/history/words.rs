//! Describes a version in words: when it was written, by whom, and what it changed.

use crate::cli::output;
use crate::cli::var::dropped::listed;
use crate::edge::sys::clock;
use crate::wire::body::var::history::{CHANGED, DELETED, VariableVersion};

use super::Space;

/// Returns the age of a time in nanoseconds since the Unix epoch, as in "2 min ago".
pub(in crate::cli) fn ago(unix_nanos: i64) -> String {
    if unix_nanos == 0 {
        return "-".to_owned();
    }
    age(clock::wall().unix_nanos().saturating_sub(unix_nanos) / 1_000_000_000)
}

fn age(seconds: i64) -> String {
    match seconds {
        // This machine's clock may be behind the leader's.
        ..1 => "just now".to_owned(),
        1..60 => format!("{seconds} s ago"),
        60..7_200 => format!("{} min ago", seconds / 60),
        7_200..172_800 => format!("{} hours ago", seconds / 3_600),
        _ => format!("{} days ago", seconds / 86_400),
    }
}

pub(super) fn who(author: &str) -> String {
    if author.is_empty() { "unknown".to_owned() } else { output::clean(author) }
}

pub(super) fn is_removal(version: &VariableVersion) -> bool {
    version.change == DELETED
}

/// Whether a version is known to have the same items as the one before it.
pub(super) fn is_repetition(version: &VariableVersion) -> bool {
    let VariableVersion { added, changed, removed, .. } = version;
    version.change == CHANGED && version.compared && [added, changed, removed].into_iter().all(Vec::is_empty)
}

/// Returns the text of the column "Change".
pub(super) fn change(space: Space<'_>, version: &VariableVersion) -> String {
    if is_repetition(version) {
        return space.pick("wrote the same items", "wrote the same value").to_owned();
    }
    if version.change != CHANGED || !version.compared {
        return output::clean(&version.change);
    }
    let names = difference(&version.changed, &version.added, &version.removed);
    if version.more_names > 0 { format!("{names}; and {} other items", version.more_names) } else { names }
}

/// Returns a text such as "changed PASSWORD; removed HOST, USER".
pub(super) fn difference(changed: &[String], added: &[String], removed: &[String]) -> String {
    let parts = [("changed", changed), ("added", added), ("removed", removed)];
    let parts = parts.into_iter().filter(|(_, names)| !names.is_empty());
    parts.map(|(verb, names)| format!("{verb} {}", listed(names))).collect::<Vec<_>>().join("; ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_age_has_one_unit_and_is_never_negative() {
        let ages = [-5, 0, 59, 60, 7_199, 7_200, 172_800].map(age);
        assert_eq!(ages, ["just now", "just now", "59 s ago", "1 min ago", "119 min ago", "2 hours ago", "2 days ago"]);
    }
}
