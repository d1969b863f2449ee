//! Keeps each alias check at the status of the checks that it follows.

use std::collections::BTreeMap;

use crate::agent::step::Step;
use crate::base::service::CheckStatus;

use super::state::CheckState;
use super::{Checks, Instance, report};

const CRITICAL: Option<CheckStatus> = Some(CheckStatus::Critical);
const IN_MAINTENANCE: Followed<'static> = Followed::Unavailable("is in maintenance");
const UNDECIDED: &str = "the alias waits until a server has checked its token";

/// The health of an alias's target.
#[derive(Clone, Copy)]
enum Followed<'a> {
    /// The status and the ID of the worst check.
    Check(Option<CheckStatus>, &'a str),
    /// The instance is critical whatever its checks say. The text says why.
    Unavailable(&'static str),
}

/// Returns the output of an alias that has its status from this check.
pub(super) fn output_of(status: Option<CheckStatus>, check: &str) -> String {
    match status {
        None | Some(CheckStatus::Passing) => String::new(),
        Some(status) if check.is_empty() => format!("the alias follows a check whose status is {}", status.as_str()),
        Some(status) => format!("the alias follows the check {check:?}, whose status is {}", status.as_str()),
    }
}

/// Works out the results of aliases. An alias that follows another one sees that one's new result, never its last.
struct Resolver<'a> {
    checks: &'a Checks,
    /// The instances whose status has not been worked out yet, by ID.
    open: BTreeMap<&'a str, &'a Instance>,
    /// The status of the other instances, and of the node under the empty ID.
    known: BTreeMap<&'a str, Followed<'a>>,
}

impl<'a> Resolver<'a> {
    /// An alias of the node leaves out the node's own aliases, and the aliases in any other circle are critical.
    fn new(checks: &'a Checks) -> Resolver<'a> {
        let with_ids = checks.instances.iter().filter_map(|one| Some((one.definition.registered_id()?, one)));
        let mut resolver = Resolver { checks, open: with_ids.collect(), known: BTreeMap::new() };
        for (ids, why) in
            [(&checks.refused, "the servers refuse"), (&checks.circular, "leads into a circle of aliases")]
        {
            for id in ids {
                resolver.open.remove(id.as_str());
                resolver.known.insert(id, Followed::Unavailable(why));
            }
        }
        let of_node = resolver.worst(checks.node_checks().filter(|it| it.definition.alias().is_none()));
        resolver.known.insert("", of_node);
        resolver
    }

    /// Returns the worst check. It has no status while a check has no result, unless another is critical.
    fn worst(&mut self, checks: impl Iterator<Item = &'a CheckState>) -> Followed<'a> {
        let results = checks.map(|check| {
            let status = check.definition.alias().map_or(check.status, |id| self.result_of(check, id).0);
            (status, &check.definition)
        });
        match results.max_by_key(|(status, _)| (*status == CRITICAL, status.is_none(), *status)) {
            None => Followed::Check(Some(CheckStatus::Passing), ""),
            Some((_, it)) if it.is_maintenance() => IN_MAINTENANCE,
            Some((status, it)) => Followed::Check(status, if it.id.is_empty() { &it.name } else { &it.id }),
        }
    }

    /// Returns the status of an instance. Each is examined once, so their number bounds the recursion.
    fn status_of(&mut self, id: &'a str) -> Followed<'a> {
        if let Some(instance) = self.open.remove(id) {
            let is_ordered = self.checks.orders.iter().any(|order| order.covers(&instance.definition));
            let status = if is_ordered { IN_MAINTENANCE } else { self.worst(instance.checks.iter()) };
            self.known.insert(id, status);
        }
        self.known.get(id).copied().unwrap_or(Followed::Unavailable("is not registered"))
    }

    /// Returns the status and the output of an alias that follows the instance with this ID.
    fn result_of(&mut self, alias: &CheckState, id: &'a str) -> (Option<CheckStatus>, String) {
        match self.checks.verdicts.get(&alias.definition.id).map_or(Some(true), |it| it.may_read) {
            Some(true) => match self.status_of(id) {
                Followed::Check(status, check) => (status, output_of(status, check)),
                Followed::Unavailable(why) if id.is_empty() => {
                    (CRITICAL, format!("the alias follows its node, which {why}"))
                }
                Followed::Unavailable(why) => (CRITICAL, format!("the alias follows {id:?}, which {why}")),
            },
            Some(false) => {
                (CRITICAL, format!("the alias may not read the service of {id:?}; register it with a token that may"))
            }
            // Without a status, the servers keep the stored one or assume that the check passes.
            None => (CRITICAL.filter(|_| alias.is_critical()), UNDECIDED.to_owned()),
        }
    }
}

impl Checks {
    /// Returns the new status and output of each alias whose result is out of date, by the alias's ID.
    pub(super) fn stale_aliases(&self) -> BTreeMap<String, (Option<CheckStatus>, String)> {
        let mut aliases = self.all().filter_map(|check| Some((check, check.definition.alias()?))).peekable();
        if aliases.peek().is_none() {
            return BTreeMap::new();
        }
        let mut resolver = Resolver::new(self);
        let wanted = aliases.map(|(check, id)| (check, resolver.result_of(check, id)));
        let stale = wanted.filter(|(check, (status, output))| !check.has_result(*status, output));
        stale.map(|(check, result)| (check.definition.id.clone(), result)).collect()
    }

    /// Updates the aliases. Returns whether one has changed.
    pub(super) fn follow_aliases(&mut self, step: &mut Step<'_>) -> bool {
        let stale = self.stale_aliases();
        for (owner, check) in self.all_mut().take_while(|_| !stale.is_empty()) {
            let Some((status, output)) = stale.get(&check.definition.id) else { continue };
            check.set(step.now, *status, output);
            report(step, owner, check);
        }
        !stale.is_empty()
    }
}
