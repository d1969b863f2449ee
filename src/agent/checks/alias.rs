//! Keeps each alias check at the status of the checks that it follows.

use std::collections::BTreeMap;

use crate::agent::step::Step;
use crate::base::service::CheckStatus;

use super::Checks;
use super::state::CheckState;

const CRITICAL: Option<CheckStatus> = Some(CheckStatus::Critical);
const IN_MAINTENANCE: Followed<'static> = Followed::Unavailable("is in maintenance");
const UNKNOWN: Followed<'static> = Followed::Unavailable("is not registered");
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
    /// The status of the instances that have been examined, and of the node under the empty ID.
    known: BTreeMap<&'a str, Followed<'a>>,
}

impl<'a> Resolver<'a> {
    /// An alias of the node leaves out the node's own aliases, and the aliases in any other circle are critical.
    fn new(checks: &'a Checks) -> Resolver<'a> {
        let mut resolver = Resolver { checks, known: BTreeMap::new() };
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

    /// Returns the status of an instance. Each is examined once, after its targets, so a long chain needs no deep stack.
    fn status_of(&mut self, id: &'a str) -> Followed<'a> {
        let (checks, mut path) = (self.checks, Vec::new());
        let mut next = Some(id).filter(|id| !self.known.contains_key(id));
        while let Some(id) = next.or_else(|| path.pop()) {
            self.known.insert(id, UNKNOWN);
            let mut targets =
                checks.with_id(id).into_iter().flat_map(|it| &it.checks).filter_map(|it| it.definition.alias());
            next = targets.find(|target| !self.known.contains_key(target));
            if next.is_some() {
                path.push(id);
                continue;
            }
            let status = match checks.with_id(id) {
                _ if checks.circular.contains(id) => Followed::Unavailable("leads into a circle of aliases"),
                _ if checks.refused.contains(id) => Followed::Unavailable("the servers refuse"),
                None => UNKNOWN,
                Some(one) if checks.orders.iter().any(|order| order.covers(&one.definition)) => IN_MAINTENANCE,
                Some(one) => self.worst(one.checks.iter()),
            };
            self.known.insert(id, status);
        }
        self.known.get(id).copied().unwrap_or(UNKNOWN)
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
        let mut aliases = self.aliases().filter_map(|check| Some((check, check.definition.alias()?))).peekable();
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
        for key in Vec::from_iter(self.alias_owners().take_while(|_| !stale.is_empty())) {
            self.change(step, key, |step, check| {
                stale.get(&check.definition.id).map(|(status, output)| check.set(step.now, *status, output)).is_some()
            });
        }
        !stale.is_empty()
    }
}
