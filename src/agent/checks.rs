//! The instances of this machine and the checks of these and of the node: runs the checks, and collects their results.

mod access;
mod alias;
mod default_token;
mod file_memory;
mod index;
mod nomad;
mod remote;
mod replacing;
mod schedule;
mod state;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use log::Level;

use crate::base::service::{
    CheckDefinition, CheckStatus, Definition, ID_BYTES_MAX, Maintenance, NODE_MAINTENANCE, SERVICES_PER_NODE_MAX,
};
use crate::base::time::{Instant, WallTime};
use crate::wire::body::registration::formats::definition_of;
use crate::wire::entry::check::{CheckRecord, kind};

use self::access::Verdict;
pub(super) use self::index::Key;
use self::index::{Index, NODE};
use self::remote::Round;
use self::replacing::carry_over;
use self::state::CheckState;
pub(super) use self::state::{NOT_PASSED, Shown, unix_millis};
use super::io::{FileMemory, NodeOutput, Registrations};
use super::step::{Action, Step};

/// Lateness of a timer beyond which the probes are postponed.
const STALL_MIN: Duration = Duration::from_millis(100);
/// Pause between two publications of a node that change only outputs.
const OUTPUT_PAUSE: Duration = Duration::from_secs(60);

/// Pause between two saves of the times of renewals, for every [`RENEWALS_A_PAUSE`] instances.
const RENEWALS_PAUSE: Duration = Duration::from_millis(4);
const RENEWALS_A_PAUSE: usize = 16;

/// An instance with the states of its checks.
#[derive(Debug)]
pub(crate) struct Instance {
    pub(crate) definition: Arc<Definition>,
    /// In the order of the definition's checks, which checks of files or their stand-in may follow.
    pub(super) checks: Vec<CheckState>,
    pub(super) key: Key,
}

impl Instance {
    /// Whether a check is critical, apart from a maintenance.
    pub(crate) fn is_failing(&self) -> bool {
        self.checks.iter().any(|check| check.is_critical() && !check.definition.is_maintenance())
    }
}

/// The changes that no publication has carried yet.
#[derive(Debug, Default)]
pub(super) struct Unpublished {
    /// Whether a change concerns all instances.
    pub(super) is_all: bool,
    pub(super) keys: BTreeSet<Key>,
    /// The hashes of the IDs of the instances that have been removed.
    pub(super) withdrawn: BTreeSet<u64>,
}

impl Unpublished {
    fn add(&mut self, key: Key) {
        self.is_all |= key == NODE;
        self.keys.extend((!self.is_all).then_some(key));
    }

    fn withdraw(&mut self, instance: &Instance) {
        self.keys.remove(&instance.key);
        // Programs may come and go for as long as no server answers.
        self.is_all |= instance.key == NODE || self.withdrawn.len() >= SERVICES_PER_NODE_MAX;
        self.withdrawn.extend(instance.id_hash().filter(|_| !self.is_all));
    }

    pub(super) fn is_empty(&self) -> bool {
        !self.is_all && self.keys.is_empty() && self.withdrawn.is_empty()
    }
}

/// Returns the fields that name an instance in the log.
pub(super) fn describe(instance: &Definition) -> String {
    let address = instance.address.map(|address| format!(" address={address}")).unwrap_or_default();
    format!("service={} namespace={}{address} port={}", instance.name, instance.namespace, instance.port)
}

/// Logs the result of a check, which the next publication then has. `owner` is `None` for the node.
fn report(step: &mut Step<'_>, owner: Option<&Definition>, check: &mut CheckState) {
    check.release_output();
    let record = check.record(Shown::Published);
    let label = if record.name.is_empty() { record.target } else { record.name };
    let subject = match owner {
        None => format!("node_check={label:?}"),
        Some(owner) if owner.checks.len() > 1 => format!("{} check={label:?}", describe(owner)),
        Some(owner) => describe(owner),
    };
    let reason = record.summary();
    match record.status {
        Some(CheckStatus::Passing) => step.log(Level::Info, format!("check passes: {subject}")),
        Some(CheckStatus::Warning) => step.log(Level::Warn, format!("check warns: {subject} reason={reason:?}")),
        Some(CheckStatus::Critical) => step.log(Level::Warn, format!("check fails: {subject} reason={reason:?}")),
        None => {}
    }
}

/// The instances on this machine, in the order of the configuration and then of registration, and all checks.
#[derive(Debug, Default)]
pub(crate) struct Checks {
    instances: Vec<Instance>,
    /// The configured instances, including those whose place a program's has taken.
    configured: Vec<Arc<Definition>>,
    /// The node's checks from the configuration, and those from programs.
    of_node: Vec<CheckState>,
    registered_node: Option<Instance>,
    /// The maintenances that are no part of a registration. One may outlast its instance.
    pub(super) orders: Vec<Maintenance>,
    /// The instances that get a critical check in place of one that a file has for them, by ID, each with the reason.
    unchecked: BTreeMap<String, String>,
    last_ticket: u64,
    last_key: Key,
    index: Index,
    pub(super) unpublished: Unpublished,
    /// The IDs of the checks in files, which no other check may have.
    ids_in_files: BTreeSet<String>,
    /// Whether a file and a program use the same ID for an instance or for a check.
    has_clashes: bool,
    /// Number of times that the instances have been replaced.
    pub(super) replacements: u64,
    /// The earliest time at which the times of renewals are saved, and whether they have changed.
    renewals_at: Instant,
    has_new_renewals: bool,
    /// The last time at which no server could be called, until the critical checks count from it.
    cut_off_at: Option<Instant>,
    /// The earliest time at which new outputs are reported.
    outputs_at: Instant,
    has_stale_alias: bool,
    /// The IDs of the instances whose aliases lead into a circle, which files and programs can close together.
    circular: BTreeSet<String>,
    round: Round,
    /// The permissions of the local aliases that need one, by the ID of the alias.
    verdicts: BTreeMap<String, Verdict>,
    /// The IDs of the instances that the servers refuse.
    refused: BTreeSet<String>,
    /// The time at which to remove each of Nomad's instances that is hidden.
    unwanted_at: BTreeMap<String, Instant>,
    /// The last result of [`Checks::has_unsaved_files`].
    files_differ: bool,
    /// The number of changes that follow the whole in the saved file; `None` until this process has written it.
    pub(super) amended: Option<usize>,
    /// Whether a program's instance is still saved that a file has replaced, or whose token has changed.
    pub(super) has_stale_saved: bool,
    /// The time of the start, until the first configuration has come.
    resumed_at: Option<WallTime>,
    /// For each of Consul's files, the owners outside of it to which its last good version gave a check.
    checked_by_file: BTreeMap<String, BTreeSet<String>>,
    /// The facts about Consul's files that are on disk.
    pub(super) saved_files: FileMemory,
}

impl Checks {
    /// Returns the instances that programs have registered with an earlier process.
    pub(crate) fn resume(now: Instant, wall: WallTime, stored: &Registrations) -> Checks {
        let mut checks = Checks { resumed_at: Some(wall), saved_files: stored.0.files.clone(), ..Checks::default() };
        checks.replace(now, stored.0.services.iter().map(|one| Arc::new(definition_of(one))).collect(), false);
        checks.all_mut().for_each(|(_, check)| check.resume_ttl(now, wall));
        checks.recheck(now);
        checks
    }

    pub(crate) fn instances(&self) -> &[Instance] {
        &self.instances
    }

    fn all(&self) -> impl Iterator<Item = &CheckState> {
        self.instances.iter().flat_map(|instance| &instance.checks).chain(self.node_checks())
    }

    fn node_checks(&self) -> impl Iterator<Item = &CheckState> {
        self.of_node.iter().chain(self.registered_node.iter().flat_map(|node| &node.checks))
    }

    /// Returns each check with its instance, or with `None` if it is the node's.
    fn all_mut(&mut self) -> impl Iterator<Item = (Option<&Definition>, &mut CheckState)> {
        let of_instances = self.instances.iter_mut().flat_map(|Instance { definition, checks, .. }| {
            let owner = Some(&**definition);
            checks.iter_mut().map(move |check| (owner, check))
        });
        let of_node = self.of_node.iter_mut().chain(self.registered_node.iter_mut().flat_map(|node| &mut node.checks));
        of_instances.chain(of_node.map(|check| (None, check)))
    }

    /// Returns the checks of an instance. An operator's maintenance takes the place of a program's.
    pub(super) fn records<'a>(&'a self, instance: &'a Instance, shown: Shown) -> impl Iterator<Item = CheckRecord<'a>> {
        let orders = self.orders.iter().filter(|order| order.covers(&instance.definition));
        let order = orders.min_by_key(|order| order.is_of_program).map(|order| CheckRecord {
            kind: kind::MAINTENANCE,
            target: if order.is_of_program { "program" } else { "operator" },
            status: Some(CheckStatus::Critical),
            output: &order.reason,
            ..CheckRecord::default()
        });
        let registered_id = instance.definition.registered_id();
        let are_numbered = registered_id.is_none() && instance.definition.checks.len() > 1;
        let own = (1..).zip(&instance.checks).map(move |(nth, check)| {
            let id = check.definition.id.as_str();
            let (id, number) = match instance.definition.default_check_number(id) {
                // A record would cut a long ID, and with it the number.
                Some(number) if number == 0 || id.len() > ID_BYTES_MAX => ("", number.into()),
                _ => (id, if are_numbered { nth } else { 0 }),
            };
            CheckRecord { id, number, ..check.record(shown) }
        });
        own.filter(move |record| !record.is_maintenance() || order.is_none()).chain(order)
    }

    /// Like [`Checks::records`], for the node.
    pub(super) fn node_records(&self, shown: Shown) -> impl Iterator<Item = CheckRecord<'_>> {
        self.node_checks().map(move |check| match check.record(shown) {
            it if it.is_maintenance() => CheckRecord { id: NODE_MAINTENANCE, name: "Node Maintenance Mode", ..it },
            it => it,
        })
    }

    /// Notes the instances that the servers refuse, whose aliases are then critical.
    pub(super) fn set_refused(&mut self, now: Instant, ids: &BTreeSet<String>) {
        if self.refused != *ids {
            self.hide_refused(now, ids);
            self.refused.clone_from(ids);
            self.update_due();
        }
    }

    /// Replaces the orders of maintenance. Returns whether they differ.
    pub(super) fn set_orders(&mut self, orders: Vec<Maintenance>) -> bool {
        let has_changed = self.orders != orders;
        (self.orders, self.unpublished.is_all) = (orders, self.unpublished.is_all || has_changed);
        self.update_due();
        has_changed
    }

    /// Returns the time at which to call [`Checks::on_due`].
    pub(crate) fn due(&self) -> Option<Instant> {
        let others = [
            (!self.index.with_new_output.is_empty()).then_some(self.outputs_at),
            (self.has_stale_alias || !self.index.abandoned.is_empty()).then_some(Instant::ZERO),
            self.has_new_renewals.then_some(self.renewals_at),
        ];
        others.into_iter().flatten().chain(self.next_check_at()).min()
    }

    fn next_check_at(&self) -> Option<Instant> {
        self.index.due.first().map(|(at, _)| *at)
    }

    /// Makes up for a stall of the process, so that the missed probes do not start together.
    pub(super) fn absorb_stall(&mut self, now: Instant) {
        let Some(stall) = self.next_check_at().map(|due| now - due).filter(|late| *late > STALL_MIN) else { return };
        self.all_mut().for_each(|(_, check)| check.postpone(now, stall));
        self.update_due();
    }

    /// Replaces the configured instances and the node's checks.
    pub(super) fn configure(&mut self, now: Instant, configured: Vec<Arc<Definition>>, of_node: &[CheckDefinition]) {
        self.of_node = carry_over(now, of_node, &mut self.of_node);
        let all = configured.iter().chain(self.registered()).cloned().collect();
        self.configured = configured;
        self.replace(now, all, false);
        if let Some(wall) = self.resumed_at.take() {
            self.resume_file_ttls(now, wall);
            self.update_due();
        }
    }

    /// Replaces the registered instances. The checks whose IDs are in `renewed` start anew.
    pub(super) fn register(&mut self, step: &mut Step<'_>, registered: &[Arc<Definition>], renewed: &[String]) {
        let all = self.configured.iter().chain(registered).cloned().collect();
        self.has_stale_saved = false;
        self.replace(step.now, all, true);
        let (owners, mut has_ttl) = (BTreeSet::from_iter(renewed.iter().map(|id| self.owner_of_check(id))), false);
        for key in &owners {
            for (_, check) in self.checks_of_mut(*key).into_iter().filter(|(_, it)| renewed.contains(&it.definition.id))
            {
                check.renew(step);
                check.critical_since = step.now;
                has_ttl |= check.definition.ttl().is_some();
            }
        }
        if has_ttl {
            self.save_renewals(step);
        }
        self.update_due_of(owners);
    }

    /// Removes all instances and checks. The tickets continue.
    pub(super) fn clear(&mut self) {
        self.instances.iter().map(|one| one.key).chain([NODE]).for_each(|key| self.index.forget(key));
        let abandoned = std::mem::take(&mut self.index.abandoned);
        *self = Checks { last_ticket: self.last_ticket, ..Checks::default() };
        self.index.abandoned = abandoned;
    }

    /// Forgets the results of all probes, after a start or a pause.
    pub(super) fn recheck(&mut self, now: Instant) {
        self.all_mut().for_each(|(_, check)| check.recheck(now));
        self.unpublished.is_all = true;
        self.place(now);
        self.update_due();
    }

    /// Passes each check of an owner to `change`, and reports it if that returns `true`. Returns whether any did.
    fn change(
        &mut self,
        step: &mut Step<'_>,
        key: Key,
        mut change: impl FnMut(&mut Step<'_>, &mut CheckState) -> bool,
    ) -> bool {
        let mut has_news = false;
        for (owner, check) in self.checks_of_mut(key) {
            if change(step, check) {
                report(step, owner, check);
                has_news = true;
            }
        }
        if has_news {
            self.unpublished.add(key);
        }
        has_news
    }

    /// Does the work that is due. Returns whether to publish.
    pub(super) fn on_due(&mut self, step: &mut Step<'_>) -> bool {
        let (now, mut last_ticket) = (step.now, self.last_ticket);
        let abandoned = std::mem::take(&mut self.index.abandoned);
        step.actions.extend(abandoned.into_iter().map(|ticket| Action::Io(NodeOutput::CancelProbe(ticket))));
        let mut owners: BTreeSet<Key> = self.index.due.range(..=(now, Key::MAX)).map(|(_, key)| *key).collect();
        let reports_outputs = !self.index.with_new_output.is_empty() && self.outputs_at <= now;
        if reports_outputs {
            self.outputs_at = now + OUTPUT_PAUSE;
            owners.extend(&self.index.with_new_output);
        }
        let mut has_changed = false;
        for key in &owners {
            has_changed |= self.change(step, *key, |step, check| {
                let is_news = check.due().is_some_and(|at| at <= now) && check.on_due(step, &mut last_ticket);
                is_news || (reports_outputs && check.has_new_output())
            });
        }
        self.last_ticket = last_ticket;
        if self.follow_aliases(step) {
            has_changed = true;
            owners.extend(self.alias_owners());
        }
        if self.has_new_renewals {
            self.save_renewals(step);
        }
        self.update_due_of(owners);
        has_changed
    }

    /// Saves the times of all renewals, now or after a pause that grows with their number.
    fn save_renewals(&mut self, step: &mut Step<'_>) {
        self.has_new_renewals = step.now < self.renewals_at;
        if !self.has_new_renewals {
            let ttls = self.all().filter(|check| check.definition.ttl().is_some());
            let times = ttls.map(|check| (check.definition.id.clone(), check.renewed_at)).collect();
            step.actions.push(Action::Io(NodeOutput::SaveRenewals(times)));
            self.renewals_at = step.now + RENEWALS_PAUSE * (self.instances.len() / RENEWALS_A_PAUSE) as u32;
        }
    }

    /// Passes a result to the check with this ID, if there is one. Returns whether to publish.
    fn update(
        &mut self,
        step: &mut Step<'_>,
        id: &str,
        mut change: impl FnMut(&mut Step<'_>, &mut CheckState) -> bool,
    ) -> bool {
        let key = self.owner_of_check(id);
        let is_news = self.change(step, key, |step, check| check.definition.id == id && change(step, check));
        self.update_due_of([key]);
        is_news
    }

    /// Records the result of a probe, unless a reload has removed its check. Returns whether to publish.
    pub(super) fn on_probed(&mut self, step: &mut Step<'_>, ticket: u64, result: (CheckStatus, &str)) -> bool {
        let Some(key) = self.index.by_ticket.get(&ticket).copied() else { return false };
        let is_news = self.change(step, key, |step, it| it.ticket() == Some(ticket) && it.on_answered(step, result));
        self.update_due_of([key]);
        self.index.abandoned.remove(&ticket);
        is_news
    }

    /// Renews the TTL check with this ID. Returns whether its status has changed.
    pub(super) fn set_ttl(&mut self, step: &mut Step<'_>, id: &str, status: CheckStatus, output: &str) -> bool {
        let has_changed = self.update(step, id, |step, check| {
            check.renew(step);
            check.on_reported(step.now, status, output)
        });
        self.save_renewals(step);
        has_changed
    }

    /// Ends the TTLs that no program has renewed since the start by their renewals before it.
    pub(super) fn revert_ttls(&mut self, now: Instant) {
        self.all_mut().for_each(|(_, check)| check.revert_ttl(now));
        self.update_due();
    }

    /// Restarts the time after which instances with a critical check are removed, for as long as `is_cut_off`.
    pub(super) fn postpone_removals(&mut self, now: Instant, is_cut_off: bool) {
        self.cut_off_at = if is_cut_off { Some(now) } else { self.cut_off_at };
        let is_needed = !is_cut_off || self.index.outdated.first().is_some_and(|(at, _)| *at <= now);
        if let Some(since) = self.cut_off_at.take_if(|_| is_needed) {
            let owners: Vec<Key> = self.index.outdated.iter().map(|(_, key)| *key).collect();
            for key in &owners {
                self.checks_of_mut(*key)
                    .into_iter()
                    .for_each(|(_, it)| it.critical_since = it.critical_since.max(since));
            }
            self.summarize(owners);
        }
    }

    /// Returns the instances of the configuration, and those of programs.
    pub(super) fn by_source(&self) -> (&[Instance], &[Instance]) {
        self.instances.split_at(self.instances.partition_point(|one| one.definition.program().is_none()))
    }

    fn of_programs(&self) -> impl Iterator<Item = &Instance> {
        self.registered_node.iter().chain(self.by_source().1)
    }

    /// Returns the node's registered checks and the registered instances, as they are saved.
    pub(super) fn registered(&self) -> impl Iterator<Item = &Arc<Definition>> {
        self.of_programs().map(|instance| &instance.definition)
    }

    /// Returns the time from which [`Checks::to_save`] differs from [`Checks::registered`], or the facts about
    /// the files are unsaved.
    pub(super) fn outdated_at(&self) -> Option<Instant> {
        (self.has_stale_saved || self.files_differ).then_some(Instant::ZERO).or(self
            .index
            .outdated
            .first()
            .map(|it| it.0))
    }

    /// Returns the registered instances with the present status of their TTL checks and the verdicts of their aliases,
    /// without those that have been critical or hidden for too long.
    pub(super) fn to_save(&self, now: Instant) -> Vec<Arc<Definition>> {
        let stays = |one: &&Instance| {
            one.checks.iter().filter_map(CheckState::removal_at).chain(self.hidden_until(one)).all(|at| at > now)
        };
        let current = |instance: &Instance| {
            let mut definition = Arc::clone(&instance.definition);
            for (nth, check) in instance.checks.iter().enumerate() {
                if let Some(result) = check.unsaved() {
                    Arc::make_mut(&mut definition).checks[nth].saved = result;
                }
                if let Some(kind) = self.with_unsaved_verdict(&check.definition) {
                    Arc::make_mut(&mut definition).checks[nth].kind = kind;
                }
            }
            definition
        };
        let outdated: BTreeSet<Key> = self.index.outdated.range(..=(now, Key::MAX)).map(|(_, key)| *key).collect();
        let to_save = |one: &Instance| match outdated.contains(&one.key) {
            true => stays(&one).then(|| current(one)),
            false => Some(Arc::clone(&one.definition)),
        };
        self.of_programs().filter_map(to_save).collect()
    }
}
