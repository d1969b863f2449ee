//! Keeps each alias check at the status of the checks that it follows.

use std::collections::BTreeMap;

use crate::agent::step::Step;
use crate::base::service::CheckStatus;

use super::state::CheckState;
use super::{Checks, report};

const CRITICAL: Option<CheckStatus> = Some(CheckStatus::Critical);

/// Returns the worst status. There is none while a check has no result, unless another is critical.
fn worst<'a>(checks: impl Iterator<Item = &'a CheckState>) -> Option<CheckStatus> {
    let rank = |status: &Option<CheckStatus>| (*status == CRITICAL, status.is_none(), *status);
    checks.map(|check| check.status).max_by_key(rank).unwrap_or(Some(CheckStatus::Passing))
}

/// Returns the output of an alias with this status.
pub(super) fn output_of(status: Option<CheckStatus>) -> &'static str {
    match status {
        None | Some(CheckStatus::Passing) => "",
        Some(CheckStatus::Warning) => "a check that the alias follows has a warning",
        Some(CheckStatus::Critical) => "a check that the alias follows is critical, or its instance is not registered",
    }
}

impl Checks {
    /// Returns the new status of each alias whose status is out of date, by the alias's ID. An alias of the node leaves
    /// out the node's own aliases, and no registration may close any other circle.
    pub(super) fn stale_aliases(&self) -> BTreeMap<String, Option<CheckStatus>> {
        let mut aliases = self.all().filter_map(|check| Some((check, check.definition.alias()?))).peekable();
        if aliases.peek().is_none() {
            return BTreeMap::new();
        }
        let mut known = BTreeMap::from([("", worst(self.node_checks().filter(|it| it.definition.alias().is_none())))]);
        for instance in &self.instances {
            let is_ordered = self.orders.iter().any(|order| order.covers(&instance.definition));
            let status = if is_ordered { CRITICAL } else { worst(instance.checks.iter()) };
            known.extend(instance.definition.registered_id().map(|id| (id, status)));
        }
        known.extend(self.refused.iter().map(|id| (id.as_str(), CRITICAL)));
        let wanted = aliases.map(|(check, id)| (check, known.get(id).copied().unwrap_or(CRITICAL)));
        let stale = wanted.filter(|(check, status)| check.status != *status);
        stale.map(|(check, status)| (check.definition.id.clone(), status)).collect()
    }

    /// Updates the aliases. Returns whether one has changed.
    pub(super) fn follow_aliases(&mut self, step: &mut Step<'_>) -> bool {
        let stale = self.stale_aliases();
        for (owner, check) in self.all_mut().take_while(|_| !stale.is_empty()) {
            let Some(&status) = stale.get(&check.definition.id) else { continue };
            check.set(step.now, status, output_of(status));
            report(step, owner, check);
        }
        !stale.is_empty()
    }
}
