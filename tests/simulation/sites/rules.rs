//! The rules of the boundary between two sites. They know only what callers and the operator have seen. (R7.18)

use std::time::Duration;

use holdfast::internal::sim::sites::SITE_NAMES;
use serde_json::Value;

use super::history::{Action, Area, Call, Cut, History, INSTANCES, Level};
use super::operator::{EAST, WEST};

/// Time in which a call to a site that is cut off fails.
pub const CUT_NOTICED: Duration = Duration::from_secs(5);
/// Time in which a call ends that needs only its own site.
const AT_ONCE: Duration = Duration::from_secs(1);
/// Time in which a follower applies what its leader has acknowledged.
pub const FOLLOWER_LAG: Duration = Duration::from_millis(300);
/// Time for which answers that were sent before a cut may still arrive.
const IN_FLIGHT: Duration = Duration::from_millis(300);
/// Time after which a lookup may get the last answer of its own site: 300 ms, on a clock that drifts.
const COPY_AFTER: Duration = Duration::from_millis(299);
/// Maximum number of violations in a report.
const SHOWN_MAX: usize = 8;

/// A rule returns `None` if it says nothing about a call, and otherwise whether the call obeys it.
type Rule = fn(&History, &Call) -> Option<bool>;

/// Each rule with its name in the statistics, and the text of its violation.
const RULES: [(Rule, &str, &str); 11] = [
    (comes_from_its_site, "checked origins", "an answer is from the wrong site"),
    (is_within_the_token, "checked tokens", "an answer exceeds the caller's token"),
    (is_within_the_grant, "checked grants", "an answer exceeds the grant"),
    (has_a_link, "checked links", "an answer has crossed without a link"),
    (stays_at_home, "checked methods", "a method that must stay has crossed"),
    (fails_in_a_cut, "checked cuts", "a site that is cut off has answered"),
    (ends_soon_in_a_cut, "checked waits", "a call waits too long for a site that is cut off"),
    (is_never_empty, "checked lists", "a lookup is empty although the other site has an instance"),
    (works_when_calm, "checked recoveries", "a call fails without a fault"),
    (is_local_and_quick, "checked local calls", "a local call fails or waits"),
    (prefers_its_own_site, "checked failovers", "a query has picked the wrong site"),
];

/// Returns the violations. `stored` has each site's list of the written variables. `count` learns of each check.
pub fn check(history: &History, stored: &[Value; 2], count: &mut dyn FnMut(&'static str)) -> Vec<String> {
    let mut found = Vec::new();
    for (rule, name, text) in RULES {
        let verdicts = history.calls.iter().filter_map(|call| Some((rule(history, call)?, call)));
        let broken: Vec<_> = verdicts.inspect(|_| count(name)).filter(|(obeys, _)| !obeys).collect();
        found.extend(broken.iter().take(SHOWN_MAX).map(|(_, call)| format!("{text}: {call:?}")));
    }
    let writes = history.calls.iter().filter_map(|call| Some(format!("{}: {call:?}", misapplied(call, stored)?)));
    found.extend(writes.take(SHOWN_MAX));
    found
}

/// Returns what is wrong with the effect of a write.
fn misapplied(call: &Call, stored: &[Value; 2]) -> Option<&'static str> {
    let Action::Write(_, path) = &call.action else { return None };
    let at = |site: usize| stored[site]["Data"].as_array()?.iter().find(|it| it["Path"] == **path);
    match (at(call.target), &call.answer) {
        _ if at(1 - call.target).is_some() => Some("a write is applied at the wrong site"),
        (Some(var), _) if var["CreateIndex"] != var["ModifyIndex"] => Some("a write is applied twice"),
        (None, Ok(_)) => Some("an acknowledged write is lost"),
        (Some(_), Err(failure)) if failure.class.surely_not_applied() => Some("a refused write is applied"),
        _ => None,
    }
}

impl Call {
    /// Returns the sites whose instances the answer names.
    fn instances(&self) -> Option<Vec<usize>> {
        let text = self.answer.as_ref().ok().filter(|_| matches!(self.action, Action::Instances | Action::Query))?;
        Some((0..2).filter(|site| text.to_string().contains(INSTANCES[*site])).collect())
    }

    /// Returns whether the call has succeeded with the other site's help.
    fn has_crossed(&self) -> bool {
        match self.action {
            Action::Query => self.instances().is_some_and(|sites| sites.contains(&WEST)),
            _ => self.answer.is_ok() && self.target != self.home,
        }
    }

    /// Returns the time at which the operator began to write the value that the call has read.
    fn written_at(&self) -> Duration {
        let millis = self.answer.as_ref().ok().and_then(|it| it["Data"]["Items"]["millis"].as_str()?.parse().ok());
        Duration::from_millis(millis.unwrap_or(0))
    }

    /// Returns the first time at which a permission can have allowed the answer. A blocking query has shown its
    /// permissions at its start, so its own site may go by a state that is `lag` old.
    fn decided_from(&self, lag: Duration) -> Duration {
        self.sent.max(self.written_at().saturating_sub(lag))
    }

    /// Returns the level that the call needs, and the areas that it asks for or, for a list, has got.
    fn needs(&self) -> (Level, Vec<Area>) {
        match &self.action {
            Action::Read(area) => (Level::Read, vec![*area]),
            Action::Watch => (Level::Read, vec![Area::Both]),
            Action::Write(area, _) => (Level::Write, vec![*area]),
            Action::List => {
                let text = self.answer.as_ref().map(Value::to_string).unwrap_or_default();
                let listed = Vec::from_iter(Area::ALL.into_iter().filter(|area| text.contains(&area.fixed())));
                (if listed.is_empty() { Level::Catalog } else { Level::Read }, listed)
            }
            Action::Instances | Action::Query | Action::Stay(_) => (Level::Catalog, Vec::new()),
        }
    }

    /// Returns whether rules of this level allow the call, if they do not name the area `foreign`.
    fn is_allowed_by(&self, level: Level, foreign: Area) -> bool {
        let (needed, areas) = self.needs();
        level == Level::Everything || (level >= needed && !areas.contains(&foreign))
    }
}

impl History {
    /// Returns whether a fault of the link (`None`) or of a site's servers has touched an interval.
    fn is_troubled(&self, site: Option<usize>, from: Duration, until: Duration) -> bool {
        self.troubles.iter().any(|it| it.site == site && it.from <= until && from <= it.until)
    }

    fn is_calm(&self, call: &Call) -> bool {
        ![None, Some(EAST), Some(WEST)].into_iter().any(|site| self.is_troubled(site, call.sent, call.ended))
    }

    /// Returns whether the first site may have had an instance, or may have had none. DNS reads at followers too.
    fn may_have_instance(&self, call: &Call, has: bool) -> bool {
        self.has_instance.during(call.sent.saturating_sub(FOLLOWER_LAG), call.ended).any(|it| it == has)
    }
}

fn comes_from_its_site(_: &History, call: &Call) -> Option<bool> {
    match call.action {
        Action::Read(_) | Action::Watch => {
            Some(call.answer.as_ref().ok()?["Data"]["Items"]["site"] == SITE_NAMES[call.target])
        }
        Action::Instances => Some(!call.instances()?.contains(&call.home)),
        _ => None,
    }
}

fn is_within_the_token(history: &History, call: &Call) -> Option<bool> {
    let token = &history.tokens[call.token];
    let is_valid = token.is_valid.during(call.decided_from(FOLLOWER_LAG), call.ended).any(|it| it);
    call.has_crossed().then(|| is_valid && call.is_allowed_by(token.level, Area::OnlyGrant))
}

fn is_within_the_grant(history: &History, call: &Call) -> Option<bool> {
    let mut levels = history.grants[call.target].during(call.decided_from(Duration::ZERO), call.ended);
    call.has_crossed().then(|| levels.any(|level| call.is_allowed_by(level, Area::OnlyToken)))
}

fn has_a_link(history: &History, call: &Call) -> Option<bool> {
    let from = match call.action {
        Action::Query => call.sent.saturating_sub(FOLLOWER_LAG),
        _ => call.decided_from(FOLLOWER_LAG),
    };
    call.has_crossed().then(|| history.is_linked.during(from, call.ended).any(|it| it))
}

fn stays_at_home(_: &History, call: &Call) -> Option<bool> {
    matches!(call.action, Action::Stay(_)).then_some(call.answer.is_err())
}

fn fails_in_a_cut(history: &History, call: &Call) -> Option<bool> {
    let is_within = |cut: &Cut| cut.from + IN_FLIGHT < call.sent && call.ended < cut.until;
    (call.target != call.home && history.cuts.iter().any(is_within)).then(|| !call.has_crossed())
}

fn ends_soon_in_a_cut(history: &History, call: &Call) -> Option<bool> {
    // A site that hears nothing still answers its blocking queries for a while, and so looks like a slow one.
    let meets = |cut: &&Cut| call.sent < cut.until && cut.from < call.ended && cut.silent.contains(&call.target);
    let Cut { from, until, .. } = *history.cuts.iter().find(meets)?;
    let is_excused = call.target == call.home || history.is_troubled(Some(call.home), call.sent, call.ended);
    let deadline = (from + CUT_NOTICED).max(call.sent + AT_ONCE);
    (!is_excused && deadline < until).then_some(call.ended <= deadline)
}

fn is_never_empty(history: &History, call: &Call) -> Option<bool> {
    let sites = call.instances()?;
    // A query skips a site without a link.
    let may_lack_link = history.is_linked.during(call.sent.saturating_sub(FOLLOWER_LAG), call.ended).any(|it| !it);
    let is_excused = call.action == Action::Query && may_lack_link;
    let may_be_gone = call.action == Action::Instances && call.target == EAST && history.may_have_instance(call, false);
    (!is_excused && !may_be_gone).then_some(!sites.is_empty())
}

fn works_when_calm(history: &History, call: &Call) -> Option<bool> {
    let token = &history.tokens[call.token];
    let is_allowed = !matches!(call.action, Action::Stay(_))
        && call.is_allowed_by(token.level, Area::OnlyGrant)
        && token.is_valid.during(call.sent, call.ended).all(|it| it)
        && history.grants[call.target].during(call.sent, call.ended).all(|it| call.is_allowed_by(it, Area::OnlyToken));
    (call.target != call.home && is_allowed && history.is_calm(call)).then_some(call.answer.is_ok())
}

fn is_local_and_quick(history: &History, call: &Call) -> Option<bool> {
    let applies = call.target == call.home && !history.is_troubled(Some(call.home), call.sent, call.ended);
    applies.then(|| call.answer.is_ok() && call.ended <= call.sent + AT_ONCE)
}

fn prefers_its_own_site(history: &History, call: &Call) -> Option<bool> {
    let sites = call.instances().filter(|_| call.action == Action::Query)?;
    // Equal questions at one host share an answer.
    let is_shared = |other: &&Call| (other.host, other.ended, &other.action) == (call.host, call.ended, &call.action);
    let may_be_copy = history.calls.iter().filter(is_shared).any(|other| other.ended >= other.sent + COPY_AFTER);
    let is_right = |site: &usize| history.may_have_instance(call, *site == EAST) || (*site == EAST && may_be_copy);
    (!history.is_troubled(Some(EAST), call.sent, call.ended)).then(|| sites.iter().all(is_right))
}
