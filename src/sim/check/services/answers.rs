//! Checks that each DNS answer shows a version of the registry, and that an agent's answers never go back in time.
//!
//! An answer has no index, so the checker gives it the oldest version that fits. An agent keeps its last results in
//! memory and by service, so the order is that of one process and one service.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use crate::sim::agents::dns::{Answer, Lookup};
use crate::sim::check::Case;

use super::Version;

/// Returns whether an answer has the live instances of a version, and no others unless a mass silence may keep them.
fn shows(version: &Version<'_>, lookup: &Lookup, answer: &Answer) -> bool {
    let (mut live, mut allowed) = (BTreeSet::new(), BTreeSet::new());
    let may_keep = version.state.has_mass_silence();
    for one in version.state.instances_from("").filter(|one| *one.spec.name.service == *lookup.service) {
        let has_tag = lookup.tag.is_none_or(|tag| one.spec.tags.iter().any(|own| **own == *tag));
        let address = one.spec.address.parse().ok().filter(|_| has_tag).map(|ip| SocketAddr::new(ip, one.spec.port));
        live.extend(address.filter(|_| one.is_live()));
        allowed.extend(address.filter(|_| one.is_live() || (may_keep && one.spec.failure.is_none())));
    }
    live.is_subset(&answer.instances) && answer.instances.is_subset(&allowed)
}

/// Returns the position of the first version from `first` on that an answer may show.
fn oldest_shown(versions: &[Version<'_>], first: usize, lookup: &Lookup, answer: &Answer) -> Option<usize> {
    // A server that starts has entries which it has not been seen to apply.
    let exists = |version: &Version<'_>| version.at <= answer.at || version.step.index <= lookup.newest_index;
    let mut candidates = versions.iter().enumerate().skip(first).take_while(|(_, version)| exists(version));
    candidates.find(|(_, version)| shows(version, lookup, answer)).map(|(position, _)| position)
}

/// Returns the lookups that were answered, in the order of their answers.
fn answered<'a>(case: &Case<'a>) -> Vec<(&'a Lookup, &'a Answer)> {
    let lookups = case.history.machines.lookups.iter();
    let mut all: Vec<_> = lookups.filter_map(|lookup| Some((lookup, lookup.answer.as_ref()?))).collect();
    all.sort_by_key(|(_, answer)| answer.order);
    all
}

/// Checks that no answer is older than one that its agent has already given.
pub(super) fn order(case: &Case<'_>, versions: &[Version<'_>]) -> Result<(), String> {
    let mut given: BTreeMap<(usize, &str), (usize, &Lookup)> = BTreeMap::new();
    for (lookup, answer) in answered(case) {
        let last = given.get(&(lookup.life, lookup.service));
        let Some(position) = oldest_shown(versions, last.map_or(0, |(position, _)| *position), lookup, answer) else {
            return Err(match last.filter(|_| oldest_shown(versions, 0, lookup, answer).is_some()) {
                Some((_, last)) => format!("a DNS answer is older than an earlier one: {lookup:?} follows {last:?}"),
                None => format!("a DNS answer shows no version of the registry: {lookup:?}"),
            });
        };
        given.insert((lookup.life, lookup.service), (position, lookup));
    }
    Ok(())
}
