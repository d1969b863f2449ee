//! Replaces the instances after a reload or a registration, so that their checks keep their results and their schedules.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::base::service::{CheckDefinition, Definition, claim_id, in_alias_circles};
use crate::base::time::Instant;

use super::index::{Key, NODE};
use super::state::CheckState;
use super::{Checks, Instance, schedule};

const ID_TAKEN: &str = "a file of the agent has a check with this ID; remove that, or register the instance anew";

/// Returns the states of checks. One that is unchanged keeps its results and its schedule, and the others stay in `old`.
pub(super) fn carry_over(now: Instant, definitions: &[CheckDefinition], old: &mut Vec<CheckState>) -> Vec<CheckState> {
    let state_of = |definition: &CheckDefinition| match old.iter().position(|one| one.continues_as(definition)) {
        Some(at) => old.remove(at).redefined(definition.clone()),
        None => CheckState::new(now, definition.clone()),
    };
    let mut states: Vec<CheckState> = definitions.iter().map(state_of).collect();
    old.iter_mut().for_each(|old| states.iter_mut().for_each(|new| new.inherit_run(now, old)));
    states
}

/// Returns the text that an instance has in common with its later definitions.
fn lineage(one: &Definition) -> String {
    one.registered_id().map_or_else(|| format!("\0{:?}", one.identity()), str::to_owned)
}

/// Whether two definitions differ at most in the saved results of their checks, which are not published.
fn differs_only_in_results(old: &Definition, new: &Definition) -> bool {
    let with_old_result =
        |(new, old): (&CheckDefinition, &CheckDefinition)| CheckDefinition { saved: old.saved.clone(), ..new.clone() };
    let checks = new.checks.iter().zip(&old.checks).map(with_old_result).collect();
    old.checks.len() == new.checks.len() && *old == Definition { checks, ..new.clone() }
}

impl Checks {
    /// Takes the instances out. Returns for each of `all` the one that has this very definition, if `keeps_unchanged`, and
    /// then the others by their [`lineage`].
    fn take_apart(
        &mut self,
        all: &[Arc<Definition>],
        keeps_unchanged: bool,
    ) -> (Vec<Option<Instance>>, BTreeMap<String, Vec<Instance>>) {
        let (mut before, mut changed) = (std::mem::take(&mut self.instances).into_iter().peekable(), Vec::new());
        let mut unchanged = Vec::with_capacity(all.len());
        for definition in all {
            let is_same = |old: &Instance| keeps_unchanged && Arc::ptr_eq(&old.definition, definition);
            if !before.peek().is_some_and(is_same) {
                // The instances keep their order, so those before this one's are replaced or removed.
                let key = definition.registered_id().and_then(|id| self.index.key_of(id)).unwrap_or(NODE);
                changed.extend(std::iter::from_fn(|| before.next_if(|old| old.key < key)));
            }
            unchanged.push(before.next_if(is_same));
        }
        let mut former = BTreeMap::<String, Vec<Instance>>::new();
        for old in changed.into_iter().chain(before).chain(self.registered_node.take()) {
            self.index.remove(&old);
            former.entry(lineage(&old.definition)).or_default().insert(0, old);
        }
        (unchanged, former)
    }

    /// Replaces the instances. If the files are as they were, only those cost time that have another definition.
    pub(super) fn replace(&mut self, now: Instant, mut all: Vec<Arc<Definition>>, has_same_files: bool) {
        // Where files and programs clash, the checks of one instance depend on other instances.
        let is_partial = has_same_files && !self.has_clashes && self.saved_files.overridden.is_empty();
        let mut kept = self.hide_overridden(&mut all);
        self.replacements += 1;
        self.has_clashes = !kept.is_empty();
        if !is_partial {
            let of_files = all.iter().filter(|one| one.program().is_none()).flat_map(|one| &one.checks);
            let of_files =
                of_files.chain(kept.values().flatten()).chain(self.of_node.iter().map(|check| &check.definition));
            self.ids_in_files = of_files.map(|check| check.id.clone()).filter(|id| !id.is_empty()).collect();
            self.unpublished.is_all = true;
        }
        let (unchanged, mut former) = self.take_apart(&all, is_partial);
        let (mut used, mut replaced, mut changed) = (None, Vec::new(), vec![NODE]);
        self.instances.reserve_exact(all.len());
        for (definition, unchanged) in all.iter().zip(unchanged) {
            if let Some(instance) = unchanged {
                self.instances.push(instance);
                continue;
            }
            // A new or changed file takes the place of a program's instance with the same ID.
            let id = definition.registered_id();
            if id.is_some_and(|id| self.index.key_of(id).is_some()) {
                (self.has_stale_saved, self.has_clashes) = (true, true);
                continue;
            }
            let mut old = former.get_mut(&lineage(definition)).and_then(Vec::pop);
            let key = match &old {
                _ if definition.is_node() => NODE,
                Some(old) if is_partial => old.key,
                _ => self.next_key(),
            };
            if is_partial && !old.as_ref().is_some_and(|old| differs_only_in_results(&old.definition, definition)) {
                self.unpublished.add(key);
            }
            let mut to_run = self.checks_to_run(definition, &all, &mut used);
            to_run.extend(id.and_then(|id| kept.remove(id)).unwrap_or_default());
            let mut old = old.as_mut().map(|old| std::mem::take(&mut old.checks)).unwrap_or_default();
            let checks = carry_over(now, &to_run, &mut old);
            replaced.push(Instance { definition: Arc::clone(definition), checks: old, key });
            let instance = Instance { definition: Arc::clone(definition), checks, key };
            if key == NODE {
                self.registered_node = Some(instance);
            } else {
                self.index.add(&instance);
                self.instances.push(instance);
                changed.push(key);
            }
        }
        self.has_clashes |= used.is_some();
        let removed: Vec<Instance> = former.into_values().flatten().collect();
        removed.iter().for_each(|old| self.unpublished.withdraw(old));
        if !self.instances.is_sorted_by_key(|one| one.key) {
            changed = self.renumber();
        }
        self.forget_removed();
        self.follow_moved_checks(replaced.into_iter().chain(removed));
        self.finish_replacing(now, changed);
    }

    fn next_key(&mut self) -> Key {
        self.last_key += 1;
        self.last_key
    }

    /// Gives all instances new keys, after one has moved to another place. Returns the keys of all owners.
    fn renumber(&mut self) -> Vec<Key> {
        self.unpublished.is_all = true;
        for mut instance in std::mem::take(&mut self.instances) {
            self.index.remove(&instance);
            instance.key = self.next_key();
            self.index.add(&instance);
            self.instances.push(instance);
        }
        self.instances.iter().map(|one| one.key).chain([NODE]).collect()
    }

    /// Schedules the new probes of these owners, and brings the aliases up to date.
    fn finish_replacing(&mut self, now: Instant, mut changed: Vec<Key>) {
        let is_new = |check: &CheckState| check.definition.probe().is_some() && !check.schedule.is_placed();
        if changed.iter().any(|key| self.checks_of(*key).any(is_new)) {
            self.place(now);
        }
        self.summarize(changed.iter().copied());
        let aliased = self.alias_owners().filter_map(|key| self.instance(key));
        let circular = in_alias_circles(aliased.map(|one| &*one.definition)).into_iter().map(str::to_owned).collect();
        self.circular = circular;
        self.update_questions();
        self.files_differ = self.has_unsaved_files();
        changed.extend(self.alias_owners());
        self.update_due_of(changed);
    }

    /// Schedules the new probes.
    pub(super) fn place(&mut self, now: Instant) {
        let probes = self.all_mut().filter(|(_, check)| check.definition.probe().is_some());
        schedule::place(now, probes.map(|(_, check)| &mut check.schedule));
    }

    /// Returns the checks that an instance gets, so that it never passes unchecked. A program's check is renamed if a file
    /// has its ID. `used` then gets the IDs of the checks of `all`, and the new ID.
    fn checks_to_run(
        &self,
        instance: &Definition,
        all: &[Arc<Definition>],
        used: &mut Option<BTreeSet<String>>,
    ) -> Vec<CheckDefinition> {
        let all_ids = || {
            let of_instances = all.iter().flat_map(|one| &one.checks).map(|check| &check.id);
            self.ids_in_files.iter().chain(of_instances).cloned().collect()
        };
        let runnable = |check: &CheckDefinition| {
            let Some(owner) = instance.program().filter(|_| self.ids_in_files.contains(&check.id)) else {
                return check.clone();
            };
            let id = claim_id(&format!("{}:{}", check.id, owner.id), used.get_or_insert_with(all_ids));
            CheckDefinition { id, remove_after: None, ..check.clone() }.unserved(ID_TAKEN)
        };
        let id = instance.registered_id().unwrap_or(&instance.name);
        let stand_in = self.unchecked.get(id).map(|why| CheckDefinition::stand_in(id, why.clone()));
        instance.checks.iter().map(runnable).chain(stand_in).collect()
    }

    /// Passes the status of each former check to the one that now has its ID, but never between a file and a program.
    fn follow_moved_checks(&mut self, former: impl Iterator<Item = Instance>) {
        for Instance { definition, checks, .. } in former {
            for old in checks.into_iter().filter(|old| !old.definition.id.is_empty()) {
                let id = old.definition.id.clone();
                let key = self.owner_of_check(&id);
                if self.ids_in_files.contains(&id) == definition.program().is_none()
                    && let Some((_, new)) = self.checks_of_mut(key).into_iter().find(|(_, new)| new.definition.id == id)
                {
                    new.succeed(old);
                }
            }
        }
    }

    /// Returns the instance for which a check with this ID runs, or else the node.
    pub(super) fn owner_of_check(&self, id: &str) -> Key {
        let runs = |key: &Key| self.checks_of(*key).any(|check| check.definition.id == id);
        self.owners_of_check(id).into_iter().find(runs).unwrap_or(NODE)
    }
}
