//! Chooses the instances of one publication.
//!
//! A *part* covers ranges of the hashes of the IDs that Consul's API shows, and replaces the stored instances in them. A
//! change is published as a part that covers only its instance. A set that is too large for one log entry is published
//! in a *pass* of parts that cover all hashes together.

use std::collections::BTreeSet;

use crate::agent::checks::{Checks, Instance, Key};
use crate::agent::requests::{HostInfo, consul_id};
use crate::base::service::{PUBLISHED_CHECKS_MAX, PUBLISHED_INSTANCES_MAX, Usage};
use crate::state::service::id_hash;

/// The instances of a publication, within its limits.
#[derive(Debug, Default)]
pub(super) struct Selection {
    pub(super) keys: BTreeSet<Key>,
    /// The first and the last hash of each range of a part, in ascending order. `None` covers the whole node.
    pub(super) covered: Option<Vec<[u64; 2]>>,
    instances: usize,
    checks: usize,
    usage: Usage,
}

/// Returns the hash by which a part covers an instance.
fn hash_of(instance: &Instance, info: HostInfo<'_>) -> u64 {
    id_hash(&consul_id(&instance.definition, info.setup, Some(info.address)))
}

impl Selection {
    /// Adds an instance, or the removal of one, unless it does not fit. Returns whether it has been added.
    fn add(&mut self, instance: Option<&Instance>) -> bool {
        // An operator's maintenance counts as one more check.
        let checks = self.checks + instance.map_or(0, |one| one.checks.len() + 1);
        let usage: Usage = instance.map(|one| Usage::of(&one.definition)).into_iter().chain([self.usage]).sum();
        let is_small = usage.against(Usage::PUBLISHED_MAX).iter().all(|(count, most, _)| count <= most);
        let fits = self.instances == 0
            || (self.instances < PUBLISHED_INSTANCES_MAX && checks <= PUBLISHED_CHECKS_MAX && is_small);
        if fits {
            self.keys.extend(instance.map(|one| one.key));
            (self.instances, self.checks, self.usage) = (self.instances + 1, checks, usage);
        }
        fits
    }

    /// Selects as many instances as fit, from the first on, to replace all that are stored.
    pub(super) fn whole(checks: &Checks) -> Selection {
        let mut whole = Selection::default();
        checks.instances().iter().all(|instance| whole.add(Some(instance)));
        whole
    }

    /// Selects the unpublished changes that fit, which then count as published. If a pass has come to the hash `pass`,
    /// fills the part from there, and advances `pass`, to `None` at the end.
    pub(super) fn part(checks: &mut Checks, info: HostInfo<'_>, pass: &mut Option<u64>) -> Selection {
        let (mut part, mut hashes) = (Selection::default(), BTreeSet::new());
        let mut rest = pass.map(|from| {
            let configured = checks.instances().iter().take_while(|one| one.definition.program().is_none());
            let unnamed = configured.filter(|one| one.definition.registered_id().is_none());
            let named = checks.by_id_hash(from).take(PUBLISHED_INSTANCES_MAX + 1);
            let all = unnamed.map(|one| (hash_of(one, info), one.key)).filter(|(hash, _)| *hash >= from).chain(named);
            BTreeSet::from_iter(all)
        });
        // No number of changes keeps a pass from advancing.
        if let Some((_, key)) = rest.as_mut().and_then(BTreeSet::pop_first) {
            part.add(checks.instance(key));
        }
        while let Some(hash) = checks.unpublished.withdrawn.first().copied() {
            // An instance may have been registered again.
            let again = checks.by_id_hash(hash).next().filter(|(other, _)| *other == hash);
            if !part.add(again.and_then(|(_, key)| checks.instance(key))) {
                break;
            }
            hashes.extend(checks.unpublished.withdrawn.pop_first());
        }
        while let Some(instance) = checks.unpublished.keys.first().map(|key| checks.instance(*key)) {
            if instance.is_some() && !part.add(instance) {
                break;
            }
            hashes.extend(instance.map(|one| hash_of(one, info)));
            checks.unpublished.keys.pop_first();
        }
        let left_out =
            rest.into_iter().flatten().find(|(_, key)| !part.add(checks.instance(*key))).map(|(hash, _)| hash);
        let range = pass.map(|from| [from, left_out.map_or(u64::MAX, |hash| hash.saturating_sub(1).max(from))]);
        *pass = range.and_then(|[_, last]| last.checked_add(1));
        hashes.retain(|hash| range.is_none_or(|[first, last]| !(first..=last).contains(hash)));
        let covered = BTreeSet::from_iter(hashes.into_iter().map(|hash| [hash; 2]).chain(range));
        Selection { covered: Some(covered.into_iter().collect()), ..part }
    }
}
