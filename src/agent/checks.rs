//! The instances of this machine and the checks of these and of the node: runs the checks, and collects their results.

mod access;
mod alias;
mod default_token;
mod file_memory;
mod nomad;
mod remote;
mod schedule;
mod state;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use log::Level;

use crate::base::service::{
    CheckDefinition, CheckStatus, Definition, ID_BYTES_MAX, Maintenance, NODE_MAINTENANCE, claim_id, in_alias_circles,
};
use crate::base::time::{Instant, WallTime};
use crate::wire::entry::check::{CheckList, CheckRecord, kind};

use self::access::Verdict;
use self::remote::Round;
use self::state::CheckState;
pub(super) use self::state::{NOT_PASSED, Shown, unix_millis};
use super::formats::definition_of;
use super::io::{FileMemory, NodeOutput, Registrations};
use super::step::{Action, Step};

/// Lateness of a timer beyond which the probes are postponed.
const STALL_MIN: Duration = Duration::from_millis(100);
/// Pause between two publications of a node that change only outputs.
const OUTPUT_PAUSE: Duration = Duration::from_secs(60);

const ID_TAKEN: &str = "a file of the agent has a check with this ID; remove that, or register the instance anew";

/// An instance with the states of its checks.
#[derive(Debug)]
pub(crate) struct Instance {
    pub(crate) definition: Arc<Definition>,
    /// In the order of the definition's checks, which checks of files or their stand-in may follow.
    pub(super) checks: Vec<CheckState>,
}

impl Instance {
    /// Whether a check is critical, apart from a maintenance.
    pub(crate) fn is_failing(&self) -> bool {
        self.checks.iter().any(|check| check.is_critical() && !check.definition.is_maintenance())
    }

    /// Whether `other` is a later definition of this instance.
    fn continues_as(&self, other: &Definition) -> bool {
        let own = &self.definition;
        own.registered_id() == other.registered_id() && (own.details().is_some() || own.identity() == other.identity())
    }
}

/// Returns the states of checks. One that is unchanged keeps its results and its schedule, and the others stay in `old`.
fn carry_over(now: Instant, definitions: &[CheckDefinition], old: &mut Vec<CheckState>) -> Vec<CheckState> {
    let state_of = |definition: &CheckDefinition| match old.iter().position(|one| one.continues_as(definition)) {
        Some(at) => old.remove(at).redefined(definition.clone()),
        None => CheckState::new(now, definition.clone()),
    };
    let mut states: Vec<CheckState> = definitions.iter().map(state_of).collect();
    old.iter_mut().for_each(|old| states.iter_mut().for_each(|new| new.inherit_run(now, old)));
    states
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
    /// The tickets of the probes in progress, and of those among them whose checks have been removed or changed.
    probing: BTreeSet<u64>,
    abandoned: Vec<u64>,
    /// The earliest time at which a check is due, which is asked for after every input of the relay.
    due: Option<Instant>,
    /// The earliest time at which new outputs are reported.
    outputs_at: Instant,
    has_new_outputs: bool,
    has_stale_alias: bool,
    /// The IDs of the instances whose aliases lead into a circle, which files and programs can close together.
    circular: Vec<String>,
    round: Round,
    /// The permissions of the local aliases that need one, by the ID of the alias.
    verdicts: BTreeMap<String, Verdict>,
    /// The IDs of the instances that the servers refuse.
    refused: Vec<String>,
    /// The time at which to remove each of Nomad's instances that is hidden.
    unwanted_at: BTreeMap<String, Instant>,
    /// See [`Checks::outdated_at`].
    outdated_at: Option<Instant>,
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
        checks.replace(now, stored.0.services.iter().map(|one| Arc::new(definition_of(one))).collect());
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
        let of_instances = self.instances.iter_mut().flat_map(|Instance { definition, checks }| {
            let owner = Some(&**definition);
            checks.iter_mut().map(move |check| (owner, check))
        });
        let of_node = self.of_node.iter_mut().chain(self.registered_node.iter_mut().flat_map(|node| &mut node.checks));
        of_instances.chain(of_node.map(|check| (None, check)))
    }

    /// Returns the checks of an instance. An operator's maintenance takes the place of a program's.
    pub(super) fn records(&self, instance: &Instance, shown: Shown) -> CheckList {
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
        let own = (1..).zip(&instance.checks).map(|(nth, check)| {
            let id = check.definition.id.as_str();
            let (id, number) = match instance.definition.default_check_number(id) {
                // A record would cut a long ID, and with it the number.
                Some(number) if number == 0 || id.len() > ID_BYTES_MAX => ("", number.into()),
                _ => (id, if are_numbered { nth } else { 0 }),
            };
            CheckRecord { id, number, ..check.record(shown) }
        });
        CheckList::of(own.filter(|record| !record.is_maintenance() || order.is_none()).chain(order))
    }

    /// Like [`Checks::records`], for the node.
    pub(super) fn node_records(&self, shown: Shown) -> CheckList {
        CheckList::of(self.node_checks().map(|check| match check.record(shown) {
            it if it.is_maintenance() => CheckRecord { id: NODE_MAINTENANCE, name: "Node Maintenance Mode", ..it },
            it => it,
        }))
    }

    /// Notes the instances that the servers refuse, whose aliases are then critical.
    pub(super) fn set_refused(&mut self, now: Instant, ids: &[String]) {
        if self.refused != ids {
            self.hide_refused(now, ids);
            self.refused = ids.to_vec();
            self.update_due();
        }
    }

    /// Replaces the orders of maintenance.
    pub(super) fn set_orders(&mut self, orders: Vec<Maintenance>) {
        self.orders = orders;
        self.update_due();
    }

    /// Returns the time at which to call [`Checks::on_due`].
    pub(crate) fn due(&self) -> Option<Instant> {
        let others = [
            self.has_new_outputs.then_some(self.outputs_at),
            (self.has_stale_alias || !self.abandoned.is_empty()).then_some(Instant::ZERO),
        ];
        others.into_iter().flatten().chain(self.due).min()
    }

    fn update_due(&mut self) {
        self.due = self.all().filter_map(CheckState::due).min();
        let awaited = self.all().filter_map(CheckState::awaited).collect();
        self.abandoned.extend(std::mem::replace(&mut self.probing, awaited).difference(&self.probing));
        let outdated_at = |check: &CheckState| {
            let is_unsaved = check.unsaved().is_some() || self.with_unsaved_verdict(&check.definition).is_some();
            is_unsaved.then_some(Instant::ZERO).or_else(|| check.removal_at())
        };
        let of_checks = self.of_programs().flat_map(|one| &one.checks).filter_map(outdated_at);
        self.outdated_at = of_checks.chain(self.of_programs().filter_map(|one| self.hidden_until(one))).min();
        self.outdated_at =
            (self.has_stale_saved || self.has_unsaved_files()).then_some(Instant::ZERO).or(self.outdated_at);
        let has_new_outputs = self.all().any(CheckState::has_new_output);
        self.has_new_outputs = has_new_outputs;
        let has_remote_aliases = self.all().any(|check| check.definition.is_remote_alias());
        self.round.has_aliases = has_remote_aliases;
        self.round.verdict_at = self.oldest_verdict().map(|it| it.ask_at);
        self.has_stale_alias = !self.stale_aliases().is_empty();
    }

    /// Makes up for a stall of the process, so that the missed probes do not start together.
    pub(super) fn absorb_stall(&mut self, now: Instant) {
        let Some(stall) = self.due.map(|due| now - due).filter(|late| *late > STALL_MIN) else { return };
        self.all_mut().for_each(|(_, check)| check.postpone(now, stall));
        self.update_due();
    }

    /// Replaces the configured instances and the node's checks.
    pub(super) fn configure(&mut self, now: Instant, configured: Vec<Arc<Definition>>, of_node: &[CheckDefinition]) {
        self.of_node = carry_over(now, of_node, &mut self.of_node);
        let all = configured.iter().chain(self.registered()).cloned().collect();
        self.configured = configured;
        self.replace(now, all);
        if let Some(wall) = self.resumed_at.take() {
            self.resume_file_ttls(now, wall);
            self.update_due();
        }
    }

    /// Replaces the registered instances. The checks whose IDs are in `renewed` start anew.
    pub(super) fn register(&mut self, step: &mut Step<'_>, registered: &[Arc<Definition>], renewed: &[String]) {
        let all = self.configured.iter().chain(registered).cloned().collect();
        self.has_stale_saved = false;
        self.replace(step.now, all);
        let mut has_ttl = false;
        for (_, check) in self.all_mut().filter(|(_, check)| renewed.contains(&check.definition.id)) {
            check.renew(step);
            check.critical_since = step.now;
            has_ttl |= check.definition.ttl().is_some();
        }
        if has_ttl {
            self.save_renewals(step);
        }
        self.update_due();
    }

    fn replace(&mut self, now: Instant, mut all: Vec<Arc<Definition>>) {
        let mut kept = self.hide_overridden(&mut all);
        let mut before = std::mem::take(&mut self.instances);
        before.extend(self.registered_node.take());
        let mut replaced = Vec::new();
        let of_files = all.iter().filter(|one| one.program().is_none()).flat_map(|one| &one.checks);
        let of_files =
            of_files.chain(kept.values().flatten()).chain(self.of_node.iter().map(|check| &check.definition));
        let taken: BTreeSet<String> = of_files.map(|check| check.id.clone()).filter(|id| !id.is_empty()).collect();
        let mut used = taken.clone();
        used.extend(all.iter().flat_map(|one| &one.checks).map(|check| check.id.clone()));
        for definition in all {
            // A new or changed file takes the place of a program's instance with the same ID.
            let id = definition.registered_id();
            if id.is_some() && self.instances.iter().any(|one| one.definition.registered_id() == id) {
                self.has_stale_saved = true;
                continue;
            }
            let old = before.iter().position(|old| old.continues_as(&definition)).map(|at| before.swap_remove(at));
            let mut old = old.map(|old| old.checks).unwrap_or_default();
            let mut to_run = self.checks_to_run(&definition, &taken, &mut used);
            to_run.extend(id.and_then(|id| kept.remove(id)).unwrap_or_default());
            let checks = carry_over(now, &to_run, &mut old);
            replaced.push(Instance { definition: Arc::clone(&definition), checks: old });
            match definition.is_node() {
                true => self.registered_node = Some(Instance { definition, checks }),
                false => self.instances.push(Instance { definition, checks }),
            }
        }
        self.forget_removed();
        let circular = in_alias_circles(self.instances.iter().map(|one| &*one.definition));
        self.circular = circular.into_iter().map(str::to_owned).collect();
        self.update_questions();
        self.follow_moved_checks(replaced.into_iter().chain(before), &taken);
        self.place(now);
    }

    /// Returns the checks that an instance gets, so that it never passes unchecked. `taken` has the IDs of the checks in
    /// files, which no other check may have. `used` has the IDs of all checks, and gets those of the renamed ones.
    fn checks_to_run(
        &self,
        instance: &Definition,
        taken: &BTreeSet<String>,
        used: &mut BTreeSet<String>,
    ) -> Vec<CheckDefinition> {
        let runnable = |check: &CheckDefinition| match instance.program().filter(|_| taken.contains(&check.id)) {
            Some(owner) => {
                let id = claim_id(&format!("{}:{}", check.id, owner.id), used);
                CheckDefinition { id, remove_after: None, ..check.clone() }.unserved(ID_TAKEN)
            }
            None => check.clone(),
        };
        let id = instance.registered_id().unwrap_or(&instance.name);
        let stand_in = self.unchecked.get(id).map(|why| CheckDefinition::stand_in(id, why.clone()));
        instance.checks.iter().map(runnable).chain(stand_in).collect()
    }

    /// Passes the status of each former check to the one that now has its ID, but never between a file and a program.
    fn follow_moved_checks(&mut self, former: impl Iterator<Item = Instance>, taken: &BTreeSet<String>) {
        for Instance { definition, checks } in former {
            let continues = |id: &String| !id.is_empty() && taken.contains(id) == definition.program().is_none();
            for old in checks.into_iter().filter(|old| continues(&old.definition.id)) {
                if let Some((_, new)) = self.all_mut().find(|(_, new)| new.definition.id == old.definition.id) {
                    new.succeed(old);
                }
            }
        }
    }

    /// Removes all instances and checks. The tickets continue.
    pub(super) fn clear(&mut self) {
        let abandoned = self.abandoned.iter().chain(&self.probing).copied().collect();
        *self = Checks { last_ticket: self.last_ticket, abandoned, ..Checks::default() };
    }

    /// Forgets the results of all probes, after a start or a pause.
    pub(super) fn recheck(&mut self, now: Instant) {
        self.all_mut().for_each(|(_, check)| check.recheck(now));
        self.place(now);
    }

    /// Schedules the new probes.
    fn place(&mut self, now: Instant) {
        let probes = self.all_mut().filter(|(_, check)| check.definition.probe().is_some());
        schedule::place(now, probes.map(|(_, check)| &mut check.schedule));
        self.update_due();
    }

    /// Does the work that is due. Returns whether to publish.
    pub(super) fn on_due(&mut self, step: &mut Step<'_>) -> bool {
        let (now, mut last_ticket) = (step.now, self.last_ticket);
        step.actions.extend(self.abandoned.drain(..).map(|ticket| Action::Io(NodeOutput::CancelProbe(ticket))));
        let reports_outputs = self.has_new_outputs && self.outputs_at <= now;
        if reports_outputs {
            self.outputs_at = now + OUTPUT_PAUSE;
        }
        let mut has_changed = false;
        for (owner, check) in self.all_mut() {
            let is_news = check.due().is_some_and(|at| at <= now) && check.on_due(step, &mut last_ticket);
            if is_news || (reports_outputs && check.has_new_output()) {
                report(step, owner, check);
                has_changed = true;
            }
        }
        self.last_ticket = last_ticket;
        has_changed |= self.follow_aliases(step);
        self.update_due();
        has_changed
    }

    fn save_renewals(&self, step: &mut Step<'_>) {
        let ttls = self.all().filter(|check| check.definition.ttl().is_some());
        let times = ttls.map(|check| (check.definition.id.clone(), check.renewed_at)).collect();
        step.actions.push(Action::Io(NodeOutput::SaveRenewals(times)));
    }

    /// Passes a result to the check that `is_meant` selects, if any. Returns whether to publish.
    fn update(
        &mut self,
        step: &mut Step<'_>,
        is_meant: impl Fn(&CheckState) -> bool,
        change: impl FnOnce(&mut Step<'_>, &mut CheckState) -> bool,
    ) -> bool {
        let Some((owner, check)) = self.all_mut().find(|(_, check)| is_meant(check)) else { return false };
        let is_news = change(step, check);
        if is_news {
            report(step, owner, check);
        }
        self.update_due();
        is_news
    }

    /// Records the result of a probe, unless a reload has removed its check. Returns whether to publish.
    pub(super) fn on_probed(&mut self, step: &mut Step<'_>, ticket: u64, result: (CheckStatus, &str)) -> bool {
        self.probing.remove(&ticket);
        self.update(step, |check| check.ticket() == Some(ticket), |step, check| check.on_answered(step, result))
    }

    /// Renews the TTL check with this ID. Returns whether its status has changed.
    pub(super) fn set_ttl(&mut self, step: &mut Step<'_>, id: &str, status: CheckStatus, output: &str) -> bool {
        let renew = |step: &mut Step<'_>, check: &mut CheckState| {
            check.renew(step);
            check.set(step.now, Some(status), output)
        };
        let has_changed = self.update(step, |check| check.definition.id == id, renew);
        self.save_renewals(step);
        has_changed
    }

    /// Ends the TTLs that no program has renewed since the start by their renewals before it.
    pub(super) fn revert_ttls(&mut self, now: Instant) {
        self.all_mut().for_each(|(_, check)| check.revert_ttl(now));
        self.update_due();
    }

    /// Restarts the time after which instances with a critical check are removed.
    pub(super) fn postpone_removals(&mut self, now: Instant) {
        self.all_mut().for_each(|(_, check)| check.critical_since = now);
        self.update_due();
    }

    fn of_programs(&self) -> impl Iterator<Item = &Instance> {
        self.registered_node.iter().chain(self.instances.iter().filter(|one| one.definition.program().is_some()))
    }

    /// Returns the node's registered checks and the registered instances, as they are saved.
    pub(super) fn registered(&self) -> impl Iterator<Item = &Arc<Definition>> {
        self.of_programs().map(|instance| &instance.definition)
    }

    /// Returns the time from which [`Checks::to_save`] differs from [`Checks::registered`], or the facts about
    /// the files are unsaved.
    pub(super) fn outdated_at(&self) -> Option<Instant> {
        self.outdated_at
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
        self.of_programs().filter(stays).map(current).collect()
    }
}
