//! The difference between two versions of the saved registrations, which is appended to their file.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::agent::io::{FileMemory, Registrations, SavedTtl};
use crate::base::service::Definition;
use crate::wire::body::registration::Registration;
use crate::wire::body::registration::formats::registration_of;

/// The changes of one save. There is no derived `Debug`, because a registration contains a token.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Amendment {
    /// The IDs of the registrations to remove, which happens first.
    remove: Vec<String>,
    /// Each registration takes the place of the one with its ID, or else comes last. That of the node comes first.
    put: Vec<Registration>,
    /// The new results of TTL checks of Consul's files.
    ttls: Vec<SavedTtl>,
}

impl std::fmt::Debug for Amendment {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Amendment({})", self.records())
    }
}

/// The registrations that differ between two lists.
#[derive(Default)]
pub(super) struct Difference<'a> {
    /// Each new or changed registration, with the one that it replaces.
    pub(super) put: Vec<(Option<&'a Definition>, &'a Definition)>,
    pub(super) removed: Vec<&'a Definition>,
}

impl<'a> Difference<'a> {
    /// Compares two lists in one pass, since edits keep their order. One that has moved counts as removed and new.
    pub(super) fn of(
        before: impl Iterator<Item = &'a Arc<Definition>>,
        after: &'a [Arc<Definition>],
    ) -> Difference<'a> {
        let (mut difference, mut before) = (Difference::default(), before.peekable());
        for new in after {
            let is_other =
                |old: &&Arc<Definition>| !Arc::ptr_eq(old, new) && old.registered_id() != new.registered_id();
            while let Some(old) = before.next_if(|old| is_other(old) && !new.is_node()) {
                difference.removed.push(old);
            }
            let old = before.next_if(|old| !is_other(old));
            if old != Some(new) {
                difference.put.push((old.map(Arc::as_ref), new));
            }
        }
        difference.removed.extend(before.map(Arc::as_ref));
        difference
    }

    pub(super) fn is_empty(&self) -> bool {
        self.put.is_empty() && self.removed.is_empty()
    }
}

impl Amendment {
    /// Returns `None` if the facts about Consul's files differ in more than the results of known TTL checks.
    pub(super) fn of(difference: &Difference<'_>, [before, after]: [&FileMemory; 2]) -> Option<Amendment> {
        let pairs = before.ttls.iter().zip(&after.ttls);
        let has_same_checks = pairs.clone().all(|(old, new)| (&old.owner, &old.id) == (&new.owner, &new.id));
        let has_same_files = (before.ttls.len(), &before.checked, &before.overridden)
            == (after.ttls.len(), &after.checked, &after.overridden);
        // The time of a renewal has a file of its own.
        let changed = pairs.filter(|(old, new)| (&old.status, &old.output) != (&new.status, &new.output));
        (has_same_checks && has_same_files).then(|| Amendment {
            remove: difference.removed.iter().filter_map(|one| one.registered_id()).map(str::to_owned).collect(),
            put: difference.put.iter().filter_map(|(_, new)| registration_of(new)).collect(),
            ttls: changed.map(|(_, new)| new.clone()).collect(),
        })
    }

    /// Returns the number of changes.
    pub(super) fn records(&self) -> usize {
        self.remove.len() + self.put.len() + self.ttls.len()
    }

    /// Applies the changes to the registrations from which they were made.
    pub(crate) fn apply(self, Registrations(saved): &mut Registrations) {
        self.remove.iter().for_each(|id| saved.services.retain(|one| one.id != *id));
        for new in self.put.into_iter().map(Arc::new) {
            match saved.services.iter_mut().find(|old| old.id == new.id) {
                Some(old) => *old = new,
                None => saved.services.insert(if new.id.is_empty() { 0 } else { saved.services.len() }, new),
            }
        }
        for new in self.ttls {
            if let Some(old) = saved.files.ttls.iter_mut().find(|old| (&old.id, &old.owner) == (&new.id, &new.owner)) {
                *old = new;
            }
        }
    }
}
