//! Keeps each alias check at the status of the checks that it follows.

use std::collections::BTreeMap;

use crate::agent::step::Step;
use crate::base::service::CheckStatus;

use super::state::CheckState;
use super::{Checks, Instance, report};

const CRITICAL: Option<CheckStatus> = Some(CheckStatus::Critical);
const DENIED: &str = "the alias's token has ended, or may not read the service that the alias follows";
const UNDECIDED: &str = "the alias waits until a server has checked its token";

/// The status that an alias takes, and the ID of the check that has it. The ID is empty if no check is the cause.
type Followed<'a> = (Option<CheckStatus>, &'a str);

/// Returns the output of an alias that has its status from this check.
pub(super) fn output_of(status: Option<CheckStatus>, check: &str) -> String {
    match status {
        None | Some(CheckStatus::Passing) => String::new(),
        Some(_) if check.is_empty() => {
            "the alias follows something that is missing, refused, in maintenance or in a circle of aliases".into()
        }
        Some(status) => format!("the alias follows the check {check:?}, whose status is {}", status.as_str()),
    }
}

/// Works out the results of aliases. An alias that follows another one sees that one's new result, never its last.
struct Follower<'a> {
    checks: &'a Checks,
    /// The instances whose status has not been worked out yet, by ID.
    open: BTreeMap<&'a str, &'a Instance>,
    /// The status of the other instances, and of the node under the empty ID.
    known: BTreeMap<&'a str, Followed<'a>>,
}

impl<'a> Follower<'a> {
    /// An alias of the node leaves out the node's own aliases, and the aliases in any other circle are critical.
    fn new(checks: &'a Checks) -> Follower<'a> {
        let with_ids = checks.instances.iter().filter_map(|one| Some((one.definition.registered_id()?, one)));
        let mut follower = Follower { checks, open: with_ids.collect(), known: BTreeMap::new() };
        for id in checks.refused.iter().chain(&checks.circular) {
            follower.open.remove(id.as_str());
        }
        let of_node = follower.worst(checks.node_checks().filter(|it| it.definition.alias().is_none()));
        follower.known.insert("", of_node);
        follower
    }

    /// Returns the worst check. It has no status while a check has no result, unless another is critical.
    fn worst(&mut self, checks: impl Iterator<Item = &'a CheckState>) -> Followed<'a> {
        let rank = |(status, _): &Followed<'_>| (*status == CRITICAL, status.is_none(), *status);
        let results = checks.map(|check @ CheckState { definition: it, .. }| {
            let status = it.alias().map_or(check.status, |id| self.result_of(check, id).0);
            (status, if it.id.is_empty() { it.name.as_str() } else { it.id.as_str() })
        });
        results.max_by_key(rank).unwrap_or((Some(CheckStatus::Passing), ""))
    }

    /// Returns the status of an instance. Each is examined once, so their number bounds the recursion.
    fn status_of(&mut self, id: &'a str) -> Followed<'a> {
        if let Some(instance) = self.open.remove(id)
            && !self.checks.orders.iter().any(|order| order.covers(&instance.definition))
        {
            let status = self.worst(instance.checks.iter());
            self.known.insert(id, status);
        }
        self.known.get(id).copied().unwrap_or((CRITICAL, ""))
    }

    /// Returns the status and the output of an alias that follows the instance with this ID.
    fn result_of(&mut self, alias: &CheckState, id: &'a str) -> (Option<CheckStatus>, String) {
        match self.checks.verdicts.get(&alias.definition.id).map_or(Some(true), |it| it.may_read) {
            Some(true) => {
                let (status, cause) = self.status_of(id);
                (status, output_of(status, cause))
            }
            Some(false) => (CRITICAL, DENIED.to_owned()),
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
        let mut follower = Follower::new(self);
        let wanted = aliases.map(|(check, id)| (check, follower.result_of(check, id)));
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
