//! Compares the versions of agents and servers as go-version does: by numbers first, with a pre-release before its release.

use std::cmp::Ordering;

/// The least version whose agents can be called (Nomad `nomad/client_rpc.go`).
pub(in crate::api) const CALLS: &str = "0.8.0-rc1";

/// The least version whose agents take a signed identity (Nomad `nomad/node_endpoint.go`).
pub(super) const IDENTITY: &str = "1.11.0-beta.1";

/// The oldest release of holdfast that this one works with.
pub(crate) const OLDEST_PEER: &str = "0.1.4";

/// Maximum length of a version in bytes.
const MAX_BYTES: usize = 64;

/// A version, borrowed from its text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Version<'a> {
    numbers: [u64; 3],
    pre: &'a str,
}

/// Compares `version` with `other`. Returns `None` if either is not a version.
pub(in crate::api) fn compare(version: &str, other: &str) -> Option<Ordering> {
    let (a, b) = (parse(version)?, parse(other)?);
    Some(a.numbers.cmp(&b.numbers).then_with(|| match (a.pre.is_empty(), b.pre.is_empty()) {
        (true, true) => Ordering::Equal,
        (true, false) => Ordering::Greater,
        (false, true) => Ordering::Less,
        (false, false) => compare_pre(a.pre, b.pre),
    }))
}

/// Whether `version` is `least` or later; false for what is no version.
pub(super) fn at_least(version: &str, least: &str) -> bool {
    compare(version, least).is_some_and(Ordering::is_ge)
}

/// Whether `version` is a release of holdfast before [`OLDEST_PEER`]; false for what is no version.
pub(crate) fn is_outdated(version: &str) -> bool {
    compare(version, OLDEST_PEER).is_some_and(Ordering::is_lt)
}

/// Whether a node's version is that of a holdfast agent before [`OLDEST_PEER`]. Nomad's agents never are.
pub(crate) fn is_outdated_agent(node_version: &str) -> bool {
    // A word may follow the agent's own version, as in `1.10.0+holdfast.0.1.2.summarized`.
    let own = node_version.split_once("+holdfast.").map(|(_, own)| own);
    own.is_some_and(|own| is_outdated(own.trim_end_matches(|c: char| !c.is_ascii_digit())))
}

fn parse(text: &str) -> Option<Version<'_>> {
    if text.len() > MAX_BYTES {
        return None;
    }
    let text = text.strip_prefix('v').unwrap_or(text);
    let text = text.split_once('+').map_or(text, |(version, _)| version);
    let (core, pre) = match text.split_once('-') {
        Some((_, "")) => return None,
        Some(parts) => parts,
        None => (text, ""),
    };
    let mut numbers = [0; 3];
    for (nth, part) in core.split('.').enumerate() {
        let digits = !part.is_empty() && part.bytes().all(|b| b.is_ascii_digit());
        // A fourth number and what follows it makes no difference to any rule here.
        let number = digits.then(|| part.parse().ok()).flatten()?;
        if let Some(place) = numbers.get_mut(nth) {
            *place = number;
        }
    }
    Some(Version { numbers, pre })
}

fn compare_pre(a: &str, b: &str) -> Ordering {
    let (mut a, mut b) = (a.split('.'), b.split('.'));
    loop {
        let (left, right) = match (a.next(), b.next()) {
            (None, None) => return Ordering::Equal,
            (None, Some(_)) => return Ordering::Less,
            (Some(_), None) => return Ordering::Greater,
            (Some(left), Some(right)) => (left, right),
        };
        let order = match (left.parse::<u64>(), right.parse::<u64>()) {
            (Ok(left), Ok(right)) => left.cmp(&right),
            (Ok(_), Err(_)) => Ordering::Less,
            (Err(_), Ok(_)) => Ordering::Greater,
            (Err(_), Err(_)) => left.cmp(right),
        };
        if order.is_ne() {
            return order;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pre_releases_come_before_their_release() {
        let rising =
            ["0.7.9", "0.8.0-beta", "0.8.0-rc1", "0.8", "0.8.1", "1.1.2", "1.11.0-beta.1", "1.11.0-beta.2", "v2.0.5"];
        for pair in rising.windows(2) {
            assert_eq!(compare(pair[0], pair[1]), Some(Ordering::Less), "{pair:?}");
        }
        assert_eq!(compare("1.2.3+ent", "v1.2.3"), Some(Ordering::Equal));
        assert!(at_least("0.8.0", CALLS) && !at_least("0.8.0-dev", CALLS));
        assert!(at_least("1.11.0-dev.x", "1.11.0-beta.1") && !at_least("1.11.0-alpha", IDENTITY));
    }

    #[test]
    fn invalid_versions_do_not_compare() {
        for bad in ["", "x", "1..2", "1.2.", "1.2.3-", "-1", "1.99999999999999999999", &"1".repeat(65)] {
            assert_eq!(compare(bad, "1.0.0"), None, "{bad}");
        }
    }
}
