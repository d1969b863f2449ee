//! The facts about the checks of Consul's files that outlast a restart. They are saved with the registrations.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::agent::io::{FileMemory, NodeSetup, SavedTtl};
use crate::base::service::{CheckDefinition, CheckStatus, Definition};
use crate::base::time::{Instant, WallTime};

use super::Checks;

impl Checks {
    /// Notes the owners that lack a check of a skipped file. Returns the node's checks, with a stand-in if it is one.
    pub(in crate::agent) fn note_files(&mut self, setup: &NodeSetup) -> Vec<CheckDefinition> {
        let mut before = std::mem::take(&mut self.checked_by_file);
        if self.resumed_at.is_some() {
            before.clone_from(&self.saved_files.checked);
        }
        self.unchecked.clone_from(&setup.unchecked);
        for (file, known) in &setup.checked_by_file {
            let Some(owners) = known.clone().or_else(|| before.remove(file)) else { continue };
            for owner in owners.iter().filter(|_| known.is_none()) {
                self.unchecked.insert(owner.clone(), format!("the file {file} had this check, but cannot be used"));
            }
            self.checked_by_file.insert(file.clone(), owners);
        }
        let stand_in = self.unchecked.remove("").map(|why| CheckDefinition::stand_in("", why));
        let stand_in = stand_in.filter(|new| setup.checks.iter().all(|check| check.id != new.id));
        setup.checks.iter().cloned().chain(stand_in).collect()
    }

    /// Gives the TTL checks of files the results that an earlier process has saved.
    pub(super) fn resume_file_ttls(&mut self, now: Instant, wall: WallTime) {
        let saved = self.saved_files.ttls.clone();
        let saved: BTreeMap<_, _> = saved.iter().map(|ttl| ((&*ttl.owner, ttl.id.clone()), ttl)).collect();
        for (owner, check) in self.all_mut().filter(|(_, check)| check.definition.ttl().is_some()) {
            let owner = owner.and_then(|one| one.registered_id()).unwrap_or_default();
            if let Some(ttl) = saved.get(&(owner, check.definition.id.clone())) {
                check.set(now, CheckStatus::parse(&ttl.status).or(Some(CheckStatus::Critical)), &ttl.output);
                check.release_output();
                check.renewed_at = ttl.renewed_at;
                check.resume_ttl(now, wall);
            }
        }
    }

    /// Returns the owner, the ID, the status and the output of each TTL check to save, and its last renewal.
    fn file_ttls(&self) -> impl Iterator<Item = ([&str; 4], i64)> {
        let instances = self.by_source().0.iter();
        let owners = instances.filter_map(|one| Some((one.definition.registered_id()?, &one.checks)));
        owners.chain([("", &self.of_node)]).flat_map(|(owner, checks)| {
            let ttls = checks.iter().filter(|check| check.definition.ttl().is_some());
            ttls.filter(|check| check.renewed_at > 0 || check.status != check.definition.saved.status).map(
                move |check| {
                    let status = check.status.unwrap_or(CheckStatus::Critical).as_str();
                    ([owner, check.definition.id.as_str(), status, check.output_to_save()], check.renewed_at)
                },
            )
        })
    }

    /// Whether [`Checks::files_to_save`] differs from the saved facts in more than the times of renewals.
    pub(in crate::agent) fn has_unsaved_files(&self) -> bool {
        let saved = self.saved_files.ttls.iter().map(|ttl| [&*ttl.owner, &*ttl.id, &*ttl.status, &*ttl.output]);
        self.checked_by_file != self.saved_files.checked || self.file_ttls().map(|(texts, _)| texts).ne(saved)
    }

    /// Returns the present facts about Consul's files.
    pub(in crate::agent) fn files_to_save(&self) -> FileMemory {
        let ttls = self.file_ttls().map(|(texts, renewed_at)| {
            let [owner, id, status, output] = texts.map(str::to_owned);
            SavedTtl { owner, id, status, output, renewed_at }
        });
        let overridden = self.saved_files.overridden.clone();
        FileMemory { ttls: ttls.collect(), checked: self.checked_by_file.clone(), overridden }
    }

    /// Returns the instance of Consul's files that has this ID, even if a program's has taken its place.
    pub(in crate::agent) fn in_files(&self, id: &str) -> Option<&Arc<Definition>> {
        self.configured.iter().find(|one| one.registered_id() == Some(id))
    }

    /// Gives the place of each program's instance back to the file whose definition a reload has changed.
    pub(in crate::agent) fn prefer_changed_files(&mut self, old: &NodeSetup, new: &NodeSetup) {
        let is_changed =
            |id: &str| new.instances.iter().any(|it| it.registered_id() == Some(id) && !old.instances.contains(it));
        let count = self.saved_files.overridden.len();
        self.saved_files.overridden.retain(|id, _| !is_changed(id));
        self.amended.take_if(|_| self.saved_files.overridden.len() != count);
    }

    /// Removes the files' instances whose place a program's has taken. Returns the checks that run on for each ID.
    pub(super) fn hide_overridden(&self, all: &mut Vec<Arc<Definition>>) -> BTreeMap<String, Vec<CheckDefinition>> {
        let mut kept = BTreeMap::new();
        for (id, keeps_checks) in &self.saved_files.overridden {
            let find = |is_of_program: bool| {
                all.iter().position(|one| one.registered_id() == Some(id) && one.program().is_some() == is_of_program)
            };
            let Some((of_file, of_program)) = find(false).zip(find(true)) else { continue };
            let checks = all[of_file].checks_beside(&all[of_program]).filter(|_| *keeps_checks);
            kept.insert(id.clone(), checks.cloned().collect());
            all.remove(of_file);
        }
        kept
    }
}
