//! Decides which of the check results in a publication the servers store.
//!
//! Each instance also has a summary of its checks and of its node's. So an instance has
//! the right status even if its checks are left out, as they are if they would grow during a shortage.

use std::collections::BTreeMap;

use crate::api::{Ctx, RefusalScope};
use crate::base::service::{CheckStatus, PUBLISHED_CHECKS_MAX};
use crate::state::State;
use crate::state::service::{Instance, Kept};
use crate::wire::body::health::HealthCondition;
use crate::wire::body::node_agent::PublishedChecks;
use crate::wire::body::service::ServicePublishResponse;
use crate::wire::entry::check::{CheckList, CheckRecord, NodeReport, kind};
use crate::wire::entry::liveness::Contact;
use crate::wire::msgpack::Raw;

/// The output of a new check that has no result.
pub(super) const NO_RESULT: &str = "the check has no result yet";

/// Returns whether an instance whose checks have no result keeps its stored health. `is_stale` is true if the agent says
/// that this health is from before an outage or a reboot. Only an instance that lookups have returned meanwhile needs no
/// new result.
pub(super) fn keeps_health(stored: &Instance, is_stale: bool, state: &State) -> bool {
    (!is_stale && stored.node.contact == Contact::Heard)
        || matches!(stored.kept, Kept::Listed(_))
        || state.is_relied_on(stored)
}

/// Stands for any instance as the owner of checks that are compared with each other. `None` is the node.
const INSTANCE: Option<&str> = Some("");

/// Returns the record in a list that has the same ID as this one.
fn find<'a>(list: &'a CheckList, record: &CheckRecord<'_>, owner: Option<&str>) -> Option<CheckRecord<'a>> {
    list.iter().find(|other| {
        (other.id, other.number) == (record.id, record.number) && other.consul_id(owner) == record.consul_id(owner)
    })
}

/// Returns the stored checks with only the failures and the removals in `new`. Sessions must end with those even on a
/// critically full disk. They add no byte, and each happens once.
fn worsened(new: &CheckList, stored: &CheckList, owner: Option<&str>) -> CheckList {
    CheckList::of(stored.iter().filter_map(|old| {
        let new = find(new, &old, owner)?;
        let fails = new.is_critical() && (!old.is_critical() || (old.is_presumed && !new.is_presumed));
        Some(if fails {
            CheckRecord { status: new.status, is_presumed: new.is_presumed, output: "", ..old }
        } else {
            old
        })
    }))
}

/// Returns the checks of an instance that is unlisted for a reason. They fail, because no new result reaches them.
pub(super) fn all_failed(stored: &Instance, reason: &str) -> CheckList {
    CheckList::of(stored.checks.iter().map(|record| match record.is_maintenance() || stored.checks.is_omitted() {
        true => record,
        false => CheckRecord { status: Some(CheckStatus::Critical), is_presumed: false, output: reason, ..record },
    }))
}

/// Gives a status to each check without one. `before` has the stored checks if they still count, and whether their owner
/// passed: a check that a reload adds must not unlist an instance before its first result.
fn settled(published: &CheckList, before: Option<(&CheckList, bool)>, owner: Option<&str>) -> CheckList {
    CheckList::of(published.iter().map(|record| {
        // Only the catalog validates a definition, which replies repeat as it is.
        let record = CheckRecord { definition: "", ..record };
        if record.status.is_some() {
            return record;
        }
        // A shortage may have removed the stored target, or left only the worst status of all checks.
        let is_ttl = |it: &CheckRecord<'_>| it.kind == kind::TTL;
        let old = before.and_then(|(stored, _)| find(stored, &record, owner));
        let old = old
            .filter(|old| old.is_of_same_check(&record) || (old.target.is_empty() && is_ttl(old) == is_ttl(&record)));
        let of_omitted = before.filter(|(stored, _)| stored.is_omitted()).map(|(stored, _)| stored.worst());
        // The first result of a TTL check may never come.
        let is_trusted = before.is_some_and(|(_, passed)| passed) && !is_ttl(&record);
        let assumed = if is_trusted { of_omitted.unwrap_or(CheckStatus::Passing) } else { CheckStatus::Critical };
        let status = old.and_then(|old| old.status).unwrap_or(assumed);
        let output = match status {
            CheckStatus::Passing => "",
            _ if !record.output.is_empty() => record.output,
            _ => old.map_or(NO_RESULT, |old| old.output),
        };
        let is_presumed = status == CheckStatus::Critical && old.is_none_or(|old| old.is_presumed);
        CheckRecord { status: Some(status), is_presumed, output, ..record }
    }))
}

/// The check results of one publication.
pub(super) struct Results<'a> {
    /// Empty if the agent has sent none.
    published: &'a PublishedChecks,
    state: &'a State,
    /// The node's checks, each with a status.
    of_node: CheckList,
    /// Whether the checks may grow.
    may_grow: bool,
    /// Whether the disk is so full that checks may only fail or go.
    only_worsens: bool,
    records: usize,
    /// Whether everything that was published is stored.
    is_complete: bool,
    /// The checks of the instances that are written, by ID. One without an entry has none.
    pub(super) by_instance: BTreeMap<String, CheckList>,
}

impl<'a> Results<'a> {
    pub(super) fn new(published: &'a PublishedChecks, node_id: &str, state: &'a State, ctx: &Ctx) -> Results<'a> {
        let may_grow = ctx.instance_reserve.is_none() && ctx.growth_refusal.is_none();
        let mut of_node = CheckList::default();
        if !published.node.checks.is_empty() {
            let kept = || state.instances_on(node_id).filter(|stored| keeps_health(stored, published.is_stale, state));
            let still_count =
                kept().next().is_some() || (!published.is_stale && state.instances_on(node_id).next().is_none());
            let stored = state.node_report(node_id).map_or(&of_node, |report| &report.checks);
            let before = still_count.then(|| (stored, kept().any(|stored| stored.passes_checks())));
            of_node = settled(&published.node.checks, before, None);
        }
        Results {
            published,
            state,
            of_node,
            may_grow,
            only_worsens: ctx.refusal_scope == RefusalScope::Changed,
            records: 0,
            is_complete: true,
            by_instance: BTreeMap::new(),
        }
    }

    /// Tells in a reply which of the checks are stored. `permissions` is `None` for an agent that sends no checks.
    pub(super) fn describe(&self, permissions: Option<impl FnOnce() -> Raw>, reply: &mut ServicePublishResponse) {
        match permissions {
            _ if self.only_worsens => reply.lacks_room = true,
            None => {}
            Some(permissions) => {
                (reply.stores_checks, reply.lacks_room, reply.own_rights) =
                    (self.is_complete, !self.is_complete, permissions());
            }
        }
    }

    /// Returns as much of `new` as may take the place of `stored`, and whether that is worth a write.
    fn fitted(&mut self, new: CheckList, stored: &CheckList, owner: Option<&str>) -> (CheckList, bool) {
        let new = if self.only_worsens { worsened(&new, stored, owner) } else { new };
        let differs = new.differs_from(stored);
        if self.may_grow || new.bytes() <= stored.bytes() {
            return (new, differs);
        }
        if !differs {
            return (stored.clone(), false);
        }
        self.is_complete = false;
        let bare = || new.iter().map(|record| CheckRecord { output: "", ..record });
        // The stored checks stay if they can, because a session ends with the removal of a check that it names.
        let known = bare().filter(|new| find(stored, new, owner).is_some());
        // A name or the notes may have grown, and a target does with its instance's address.
        let only_statuses = bare().filter_map(|new| {
            let (status, is_presumed) = (new.status, new.is_presumed);
            Some(CheckRecord { status, is_presumed, target: "", output: "", ..find(stored, &new, owner)? })
        });
        let mut choices = [CheckList::of(bare()), CheckList::of(known), CheckList::of(only_statuses)].into_iter();
        let fitted = choices.find(|list| list.bytes() <= stored.bytes()).unwrap_or_default();
        let differs = fitted.differs_from(stored);
        (fitted, differs)
    }

    /// Returns the checks of the instance at a position of the publication, each with a status. Returns `None` if the
    /// agent has sent only the summary, or the servers can store no more.
    pub(super) fn settle(&mut self, position: u64, stored: Option<&Instance>) -> Option<CheckList> {
        let published = self.published.instances.get(usize::try_from(position).ok()?)?;
        self.records += published.iter().count();
        let before = stored.filter(|stored| keeps_health(stored, self.published.is_stale, self.state));
        let before = before.map(|stored| (&stored.checks, stored.passes_checks()));
        (self.records <= PUBLISHED_CHECKS_MAX).then(|| settled(published, before, INSTANCE))
    }

    /// Returns the reason why an instance with these settled checks fails, if it does.
    pub(super) fn failure(&self, checks: &CheckList) -> Option<String> {
        checks.failure(false).or_else(|| self.of_node.node_failure())
    }

    /// Returns what is stored of an instance's settled checks, and whether that is worth a write.
    pub(super) fn fit_instance(&mut self, checks: Option<CheckList>, stored: Option<&Instance>) -> (CheckList, bool) {
        let none = CheckList::default();
        let (checks, stored) = (checks.unwrap_or_default(), stored.map_or(&none, |it| &it.checks));
        let worst = checks.iter().filter(|record| !record.is_maintenance()).filter_map(|record| record.status).max();
        let (fitted, differs) = self.fitted(checks, stored, INSTANCE);
        // Clients such as Fabio ignore an instance that shows no check.
        let Some(omitted) = worst.filter(|_| fitted.is_empty()).map(CheckList::omitted) else {
            return (fitted, differs);
        };
        let differs = omitted != *stored;
        let is_no_failure = stored.is_omitted() && omitted.worst() != CheckStatus::Critical;
        if self.only_worsens && (stored.is_empty() || is_no_failure) {
            return (stored.clone(), false);
        }
        (omitted, differs)
    }

    /// Sets the checks of an instance that is written.
    pub(super) fn put(&mut self, id: &str, checks: CheckList) {
        if !checks.is_empty() {
            self.by_instance.insert(id.to_owned(), checks);
        }
    }

    /// Returns the report to store for the node, if it is worth a write.
    pub(super) fn report(&mut self, node_id: &str) -> Option<NodeReport> {
        let (none, state) = (NodeReport::default(), self.state);
        let old = state.node_report(node_id).unwrap_or(&none);
        let (checks, differs) = self.fitted(self.of_node.clone(), &old.checks, None);
        let mut conditions = HealthCondition::bounded(&self.published.node.conditions);
        if !self.may_grow {
            self.is_complete &= conditions.iter().all(|one| old.conditions.contains(one));
            conditions.retain(|one| old.conditions.contains(one));
        }
        (differs || conditions != old.conditions)
            .then(|| NodeReport { checks: if differs { checks } else { old.checks.clone() }, conditions })
    }
}
