//! Keeps each alias check at the status of the checks that it follows.

use std::collections::BTreeMap;

use crate::agent::step::Step;
use crate::base::service::CheckStatus;

use super::state::CheckState;
use super::{Checks, report};

const CRITICAL: Option<CheckStatus> = Some(CheckStatus::Critical);
const DENIED: &str = "the alias's token has ended, or may not read the service that the alias follows";
const UNDECIDED: &str = "the alias waits until a server has checked its token";

/// The status that an alias takes, and the ID of the check that has it. The ID is empty if no check is the cause.
type Followed<'a> = (Option<CheckStatus>, &'a str);

/// Returns the worst check. It has no status while a check has no result, unless another is critical.
fn worst<'a>(checks: impl Iterator<Item = &'a CheckState>) -> Followed<'a> {
    let rank = |(status, _): &Followed<'_>| (*status == CRITICAL, status.is_none(), *status);
    let results = checks.map(|CheckState { status, definition: it, .. }| {
        (*status, if it.id.is_empty() { it.name.as_str() } else { it.id.as_str() })
    });
    results.max_by_key(rank).unwrap_or((Some(CheckStatus::Passing), ""))
}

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

impl Checks {
    /// Returns the new status and output of each alias whose result is out of date, by the alias's ID. An alias of the
    /// node leaves out the node's own aliases, and the aliases in any other circle are critical.
    pub(super) fn stale_aliases(&self) -> BTreeMap<String, (Option<CheckStatus>, String)> {
        let mut aliases = self.all().filter_map(|check| Some((check, check.definition.alias()?))).peekable();
        if aliases.peek().is_none() {
            return BTreeMap::new();
        }
        let mut known = BTreeMap::from([("", worst(self.node_checks().filter(|it| it.definition.alias().is_none())))]);
        for instance in &self.instances {
            let is_ordered = self.orders.iter().any(|order| order.covers(&instance.definition));
            let status = if is_ordered { (CRITICAL, "") } else { worst(instance.checks.iter()) };
            known.extend(instance.definition.registered_id().map(|id| (id, status)));
        }
        known.extend(self.refused.iter().chain(&self.circular).map(|id| (id.as_str(), (CRITICAL, ""))));
        let wanted = aliases.map(|(check, id)| {
            let (status, cause) = known.get(id).copied().unwrap_or((CRITICAL, ""));
            match self.verdicts.get(&check.definition.id).map_or(Some(true), |it| it.may_read) {
                Some(true) => (check, (status, output_of(status, cause))),
                Some(false) => (check, (CRITICAL, DENIED.to_owned())),
                // Without a status, the servers keep the stored one or assume that the check passes.
                None => (check, (CRITICAL.filter(|_| check.is_critical()), UNDECIDED.to_owned())),
            }
        });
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
