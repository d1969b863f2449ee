//! The indexes of the instances and their checks, by which an event costs the same however many there are.
//!
//! **Invariant:** the keys of the instances ascend in their order. After every event, each owner's [`Summary`] is current.

use std::collections::{BTreeMap, BTreeSet};

use crate::base::service::Definition;
use crate::base::time::Instant;
use crate::state::service::id_hash;

use super::state::CheckState;
use super::{Checks, Instance};

/// Identifies an instance for as long as it keeps its place, or the node.
pub(in crate::agent) type Key = u64;
pub(super) const NODE: Key = 0;

/// The facts about the checks of one owner that the indexes have.
#[derive(Debug, Default, PartialEq)]
struct Summary {
    due: Option<Instant>,
    /// The time from which the owner differs from its saved registration.
    outdated_at: Option<Instant>,
    /// The tickets of the probes in progress, each with whether its result is awaited.
    tickets: Vec<(u64, bool)>,
    has_new_output: bool,
    has_alias: bool,
}

#[derive(Debug, Default)]
pub(super) struct Index {
    summaries: BTreeMap<Key, Summary>,
    /// The instances that have been given an ID, by its hash.
    by_id: BTreeMap<u64, Key>,
    /// The IDs of the instances' checks, as they are defined and as they run.
    by_check: BTreeSet<(String, Key)>,
    pub(super) by_ticket: BTreeMap<u64, Key>,
    pub(super) due: BTreeSet<(Instant, Key)>,
    pub(super) outdated: BTreeSet<(Instant, Key)>,
    pub(super) with_new_output: BTreeSet<Key>,
    with_alias: BTreeSet<Key>,
    /// The tickets of the probes in progress whose checks have been removed or changed.
    pub(super) abandoned: BTreeSet<u64>,
}

fn check_names(instance: &Instance) -> impl Iterator<Item = (String, Key)> {
    let all = instance.definition.checks.iter().chain(instance.checks.iter().map(|check| &check.definition));
    all.filter(|check| !check.id.is_empty()).map(|check| (check.id.clone(), instance.key))
}

impl Index {
    pub(super) fn add(&mut self, instance: &Instance) {
        self.by_id.extend(instance.id_hash().map(|hash| (hash, instance.key)));
        self.by_check.extend(check_names(instance));
    }

    pub(super) fn remove(&mut self, instance: &Instance) {
        instance.id_hash().into_iter().for_each(|hash| _ = self.by_id.remove(&hash));
        check_names(instance).for_each(|name| _ = self.by_check.remove(&name));
        self.forget(instance.key);
    }

    pub(super) fn key_of(&self, id: &str) -> Option<Key> {
        self.by_id.get(&id_hash(id)).copied()
    }

    pub(super) fn forget(&mut self, key: Key) {
        let Some(old) = self.summaries.remove(&key) else { return };
        old.due.into_iter().for_each(|at| _ = self.due.remove(&(at, key)));
        old.outdated_at.into_iter().for_each(|at| _ = self.outdated.remove(&(at, key)));
        for (ticket, is_awaited) in old.tickets {
            self.by_ticket.remove(&ticket);
            self.abandoned.extend(is_awaited.then_some(ticket));
        }
        self.with_new_output.remove(&key);
        self.with_alias.remove(&key);
    }

    fn set(&mut self, key: Key, new: Summary) {
        if self.summaries.get(&key) == Some(&new) {
            return;
        }
        self.forget(key);
        self.due.extend(new.due.map(|at| (at, key)));
        self.outdated.extend(new.outdated_at.map(|at| (at, key)));
        for (ticket, is_awaited) in &new.tickets {
            self.by_ticket.insert(*ticket, key);
            if *is_awaited {
                self.abandoned.remove(ticket);
            }
        }
        self.with_new_output.extend(new.has_new_output.then_some(key));
        self.with_alias.extend(new.has_alias.then_some(key));
        self.summaries.insert(key, new);
    }
}

impl Instance {
    pub(super) fn id_hash(&self) -> Option<u64> {
        self.definition.registered_id().map(id_hash)
    }
}

impl Checks {
    fn position(&self, key: Key) -> Option<usize> {
        self.instances.binary_search_by_key(&key, |instance| instance.key).ok()
    }

    pub(in crate::agent) fn instance(&self, key: Key) -> Option<&Instance> {
        self.position(key).map(|at| &self.instances[at])
    }

    /// Returns the instance that has been given this ID.
    pub(in crate::agent) fn with_id(&self, id: &str) -> Option<&Instance> {
        self.instance(self.index.key_of(id)?).filter(|one| one.definition.registered_id() == Some(id))
    }

    /// Returns the instances that have been given an ID whose hash is `from` or more, in the order of the hashes.
    pub(in crate::agent) fn by_id_hash(&self, from: u64) -> impl Iterator<Item = (u64, Key)> {
        self.index.by_id.range(from..).map(|(hash, key)| (*hash, *key))
    }

    /// Returns the owners that may have a check with this ID: some instances, and then the node.
    pub(super) fn owners_of_check(&self, id: &str) -> Vec<Key> {
        let names = self.index.by_check.range((id.to_owned(), NODE)..).take_while(|(other, _)| other == id);
        names.map(|(_, key)| *key).chain([NODE]).collect()
    }

    /// Returns the definitions that have a check with this ID. That of the node has only what programs have registered.
    pub(in crate::agent) fn defining_check(&self, id: &str) -> impl Iterator<Item = &Instance> {
        let owner = |key| if key == NODE { self.registered_node.as_ref() } else { self.instance(key) };
        self.owners_of_check(id).into_iter().filter_map(owner).filter(move |one| one.definition.check(id).is_some())
    }

    /// Returns the owners that have an alias, of either kind.
    pub(super) fn alias_owners(&self) -> impl Iterator<Item = Key> {
        self.index.with_alias.iter().copied()
    }

    pub(super) fn checks_of(&self, key: Key) -> impl Iterator<Item = &CheckState> {
        let of_node = (key == NODE).then(|| self.node_checks()).into_iter().flatten();
        of_node.chain(self.instance(key).into_iter().flat_map(|instance| &instance.checks))
    }

    /// Returns the checks of an owner, each with its instance, or with `None` if it is the node's.
    pub(super) fn checks_of_mut(&mut self, key: Key) -> Vec<(Option<&Definition>, &mut CheckState)> {
        if key == NODE {
            let registered = self.registered_node.iter_mut().flat_map(|node| &mut node.checks);
            return self.of_node.iter_mut().chain(registered).map(|check| (None, check)).collect();
        }
        let Some(Instance { definition, checks, .. }) = self.position(key).map(|at| &mut self.instances[at]) else {
            return Vec::new();
        };
        checks.iter_mut().map(|check| (Some(&**definition), check)).collect()
    }

    fn summary(&self, key: Key) -> Summary {
        let owner = if key == NODE { self.registered_node.as_ref() } else { self.instance(key) };
        let of_program = owner.filter(|one| one.definition.program().is_some());
        let outdated_at = |check: &CheckState| {
            let is_unsaved = check.unsaved().is_some() || self.with_unsaved_verdict(&check.definition).is_some();
            is_unsaved.then_some(Instant::ZERO).or_else(|| check.removal_at())
        };
        let of_checks = of_program.iter().flat_map(|one| &one.checks).filter_map(outdated_at);
        let checks = || self.checks_of(key);
        Summary {
            due: checks().filter_map(CheckState::due).min(),
            outdated_at: of_checks.chain(of_program.and_then(|one| self.hidden_until(one))).min(),
            tickets: checks().filter_map(|check| Some((check.ticket()?, check.awaited().is_some()))).collect(),
            has_new_output: checks().any(CheckState::has_new_output),
            has_alias: checks().any(|it| it.definition.alias().is_some() || it.definition.is_remote_alias()),
        }
    }

    /// Updates the summaries of owners whose checks have changed.
    pub(super) fn summarize(&mut self, keys: impl IntoIterator<Item = Key>) {
        let mut has_file_ttl = false;
        for key in keys {
            let is_of_file = self.instance(key).is_none_or(|one| one.definition.program().is_none());
            has_file_ttl |= is_of_file && self.checks_of(key).any(|check| check.definition.ttl().is_some());
            self.index.set(key, self.summary(key));
        }
        if has_file_ttl {
            self.files_differ = self.has_unsaved_files();
        }
    }

    /// Like [`Checks::summarize`], and updates what follows from the aliases.
    pub(super) fn update_due_of(&mut self, keys: impl IntoIterator<Item = Key>) {
        self.summarize(keys);
        let has_remote = self.aliases().any(|check| check.definition.is_remote_alias());
        self.round.has_aliases = has_remote;
        self.round.verdict_at = self.oldest_verdict().map(|it| it.ask_at);
        self.has_stale_alias = !self.stale_aliases().is_empty();
    }

    /// Like [`Checks::update_due_of`], for all owners.
    pub(super) fn update_due(&mut self) {
        self.update_due_of(Vec::from_iter(self.instances.iter().map(|one| one.key).chain([NODE])));
    }

    /// Returns the aliases of either kind.
    pub(super) fn aliases(&self) -> impl Iterator<Item = &CheckState> {
        let all = self.alias_owners().flat_map(|key| self.checks_of(key));
        all.filter(|check| check.definition.alias().is_some() || check.definition.is_remote_alias())
    }
}

#[cfg(test)]
impl Checks {
    /// Panics unless the indexes match the instances.
    pub(in crate::agent) fn check_invariants(&self) {
        assert!(self.instances.is_sorted_by(|one, next| one.key < next.key));
        let mut rebuilt = Index::default();
        self.instances.iter().for_each(|one| rebuilt.add(one));
        self.instances.iter().map(|one| one.key).chain([NODE]).for_each(|key| rebuilt.set(key, self.summary(key)));
        rebuilt.abandoned.clone_from(&self.index.abandoned);
        assert_eq!(format!("{:?}", self.index), format!("{rebuilt:?}"));
        assert_eq!(self.files_differ, self.has_unsaved_files());
    }
}
