//! Publishes the machine's instances when they change.
//!
//! **Invariant:** at most one publication is in flight, and each carries the current set, never a stored request. One
//! that ends without an answer may still take effect after its successor, so the current set is then repeated at
//! growing intervals. The servers write only differences.

use std::collections::BTreeMap;
use std::time::Duration;

use log::Level;

use crate::base::backoff::{Backoff, Delays};
use crate::base::health::Condition;
use crate::base::service::{CheckStatus, Program};
use crate::base::time::Instant;
use crate::conn::Refusal;
use crate::wire::body::health::HealthCondition;
use crate::wire::body::node_agent::{PublishedChecks, RegisteredService};
use crate::wire::body::registration::OwnRights;
use crate::wire::body::service::{PublishedService, RefusedService, ServicePublishResponse};
use crate::wire::class::{Class, ErrorKind};
use crate::wire::entry::check::{CheckList, NodeReport};
use crate::wire::msgpack::{Msg, Raw};

use super::checks::{Checks, NOT_PASSED, Shown, describe};
use super::io::{NodeOutput, Permissions};
use super::requests::{HostInfo, consul_id, decode};
use super::step::{Action, Channel, REFUSED, Step, UNAVAILABLE, is_lasting, wording};
use super::token::ServiceToken;

/// Time allowed for a publication.
const REPLY_LIMIT: Duration = Duration::from_secs(15);
/// Minimum pause after a publication, within which changes are coalesced.
const PAUSE: Duration = Duration::from_millis(100);
/// The first and the last interval at which the set is repeated after a publication whose outcome is unknown.
const REPEATS: Delays = Duration::from_secs(1)..=Duration::from_secs(64);
/// Number of repeats that the first set of a process skips.
const FIRST_REPEATS_SKIPPED: u32 = 4;
/// Minimum time between two publications that only a change of the conditions causes.
const CONDITIONS_PAUSE: Duration = Duration::from_secs(5);
/// Maximum time for which a publication waits for the verdicts on new aliases, which are critical until then.
const VERDICT_WAIT: Duration = Duration::from_secs(1);

const UNPUBLISHED: &str = "services_unpublished";

/// The state machine that publishes the instances.
#[derive(Debug, Default)]
pub(super) struct Publisher {
    /// Time of the next publication; `None` if the servers have the current set.
    due: Option<Instant>,
    /// The earliest time to which a change of health may advance it.
    not_before: Instant,
    /// The end of its wait for verdicts, once that has begun.
    waits_until: Option<Instant>,
    /// The names of the instances in the publication in flight.
    in_flight: Option<Vec<String>>,
    /// Whether the last publication that was sent has the present set and health.
    is_sent: bool,
    /// See [`Publisher::is_current`].
    is_current: bool,
    /// Whether a check without a result is published as failing, instead of keeping the stored health.
    is_health_stale: bool,
    /// Counts the repeats of a successful publication, while further ones are due.
    repeats: Option<Backoff>,
    /// Index of the last known change to the stored instances; 0 if there are none.
    revision: u64,
    backoff: Backoff,
    conditions: Vec<HealthCondition>,
    /// The earliest time at which a change of the conditions causes a publication.
    conditions_at: Instant,
    has_new_conditions: bool,
    /// Whether the last publication had a check, a condition or an optional field.
    has_sent_checks: bool,
    /// Whether the last publication had a token other than the agent's. Only a publication shows that it is revoked.
    has_sent_tokens: bool,
    /// Whether it had the agent's previous token in the place of a new default one.
    has_sent_former_default: bool,
    /// Whether the servers had no room for a part of the last publication's checks.
    lacks_room: bool,
    pub(super) token: ServiceToken,
    /// The rights of the service token, as the servers have last reported them.
    pub(super) permissions: Option<Permissions>,
    /// The error of the last publication.
    error: Option<Refusal>,
    /// The instances that the last publication was refused for, each with the wording of its reason.
    refused: Vec<(String, String)>,
    /// The ID of each instance in the last publication that was sent, and those that were last refused.
    sent_ids: Vec<String>,
    pub(super) refused_ids: Vec<String>,
}

/// Returns whether an instance passes, and the reason if not, which holds also if its checks are not stored. It has
/// no result while one of its checks or the node's has none, unless another is critical.
fn summary(own: &CheckList, of_node: &CheckList) -> (Option<bool>, String) {
    if own.worst().max(of_node.worst()) == CheckStatus::Critical {
        return (Some(false), own.failure(false).or_else(|| of_node.node_failure()).unwrap_or_default());
    }
    let pending = |list: &CheckList, is_of_node| {
        let record = list.iter().filter(|record| record.status.is_none()).max_by_key(|it| !it.output.is_empty())?;
        Some(if record.output.is_empty() { String::new() } else { list.reason_of(record, is_of_node) })
    };
    pending(own, false).or_else(|| pending(of_node, true)).map_or((Some(true), String::new()), |why| (None, why))
}

impl Publisher {
    /// Creates a publisher that repeats its first set, because the previous process may have left one in flight.
    pub(super) fn new() -> Publisher {
        Publisher { repeats: Some(Backoff { failures: FIRST_REPEATS_SKIPPED }), ..Publisher::default() }
    }

    /// Returns the time at which to call [`Publisher::on_due`].
    pub(super) fn due(&self) -> Option<Instant> {
        self.due.filter(|_| self.in_flight.is_none())
    }

    /// Whether the servers have answered a publication with the present set and health. Pending repeats, and retries of
    /// refused instances, do not count.
    pub(super) fn is_current(&self) -> bool {
        self.is_current
    }

    /// Publishes a change of health as soon as the pause or the backoff allows.
    pub(super) fn on_health_changed(&mut self) {
        (self.is_sent, self.is_current) = (false, false);
        self.due = Some(self.not_before);
    }

    /// Publishes again if the stored instances have changed without this agent, as by a restore or a deletion.
    pub(super) fn on_revision(&mut self, revision: u64) {
        if std::mem::replace(&mut self.revision, revision) != revision {
            self.on_health_changed();
        }
    }

    /// Publishes at once, after a registration or a change of the configuration.
    pub(super) fn publish_now(&mut self, now: Instant, is_health_stale: bool) {
        self.not_before = now;
        self.on_health_changed();
        self.is_health_stale |= is_health_stale;
    }

    /// Publishes other conditions soon. The health of the instances stays current meanwhile.
    pub(super) fn set_conditions(&mut self, conditions: Vec<HealthCondition>) {
        if conditions != self.conditions {
            let at = self.conditions_at.max(self.not_before);
            (self.conditions, self.due) = (conditions, Some(self.due.map_or(at, |due| due.min(at))));
            self.has_new_conditions = true;
        }
    }

    /// Sends the current set, if that is due.
    pub(super) fn on_due(&mut self, step: &mut Step<'_>, info: HostInfo<'_>, checks: &Checks) {
        if self.due().is_none_or(|at| at > step.now) {
            return;
        }
        if checks.expects_verdict() && *self.waits_until.get_or_insert(step.now + VERDICT_WAIT) > step.now {
            self.due = self.waits_until;
            return;
        }
        self.waits_until = None;
        let tokens = self.token.offer(info.setup.service_token.as_ref());
        let node = NodeReport { checks: checks.node_records(Shown::Published), conditions: self.conditions.clone() };
        let (mut configured, mut registered, mut stale, mut lists) = (Vec::new(), Vec::new(), Vec::new(), Vec::new());
        for (position, instance) in (0..).zip(checks.instances()) {
            let (definition, records) = (&*instance.definition, checks.records(instance, Shown::Published));
            let (mut passing, mut reason) = summary(&records, &node.checks);
            if passing.is_none() && self.is_health_stale {
                stale.push(position);
                (passing, reason) = (Some(false), if reason.is_empty() { NOT_PASSED.to_owned() } else { reason });
            }
            let service = PublishedService {
                namespace: definition.namespace.clone(),
                name: definition.name.clone(),
                address: match definition.details() {
                    Some(program) if program.extras.is_unresolved => String::new(),
                    _ => definition.address.unwrap_or(info.address).to_string(),
                },
                port: i64::from(definition.port),
                tags: definition.tags.clone(),
                passing,
                reason,
            };
            match definition.details().cloned() {
                None => configured.push(service),
                Some(Program { id, meta, extras, token, has_default_token, .. }) => {
                    let extras = Some(extras).filter(|extras| !extras.is_empty());
                    let is_of_file = definition.program().is_none();
                    // A default token that is also the agent's shares its trial.
                    let is_on_trial = has_default_token == Some(true) && tokens.1.as_ref() == Some(&token.0);
                    self.has_sent_former_default |= is_on_trial;
                    let token =
                        if is_on_trial || (is_of_file && token.0.is_empty()) { tokens.0.clone() } else { token.0 };
                    registered.push(RegisteredService { id, meta, extras, token, is_of_file, service });
                }
            }
            lists.push(records);
        }
        self.has_sent_tokens = registered.iter().any(|one| !one.token.is_empty() && one.token != tokens.0);
        let has_extras = registered.iter().any(|one| one.extras.is_some());
        self.has_sent_checks = has_extras || !node.is_empty() || lists.iter().any(|list| !list.is_empty());
        let published = PublishedChecks { instances: lists, node, is_stale: self.is_health_stale };
        let body = info.publication(configured, registered, (stale, published), tokens);
        if std::mem::take(&mut self.has_new_conditions) {
            self.conditions_at = step.now + CONDITIONS_PAUSE;
        }
        (self.due, self.is_sent) = (None, true);
        let definitions = || checks.instances().iter().map(|one| &*one.definition);
        self.sent_ids = definitions().map(|one| consul_id(one, info.setup, Some(info.address))).collect();
        self.in_flight = Some(definitions().map(describe).collect());
        step.actions.push(Action::Call {
            channel: Channel::Services,
            method: "Holdfast.ServicePublish",
            body,
            limit: REPLY_LIMIT,
        });
    }

    /// Handles the result of the publication in flight.
    pub(super) fn on_answer(&mut self, step: &mut Step<'_>, result: Result<&[u8], &Refusal>) {
        let Some(sent) = self.in_flight.take() else { return };
        match decode::<ServicePublishResponse>(result) {
            Ok(answer) => {
                self.token.on_verdict(step, answer.token_refusal.as_deref());
                self.remember(step, &answer.own_rights);
                let has_checks = answer.stores_checks || !self.has_sent_checks;
                self.note_room(step, answer.lacks_room && !has_checks);
                self.revision = self.revision.max(answer.meta.index);
                if std::mem::take(&mut self.has_sent_former_default) && answer.token_refusal.as_deref() == Some("") {
                    self.on_health_changed();
                }
                self.on_published(step, &sent, &answer.refused, has_checks);
            }
            Err(error) => self.on_error(step, &sent, error),
        }
    }

    fn note_room(&mut self, step: &mut Step<'_>, lacks_room: bool) {
        if !std::mem::replace(&mut self.lacks_room, lacks_room) && lacks_room {
            let text = "the servers lack memory or disk space, so they leave out new checks and outputs; a failing check \
                        still unlists its instance";
            step.log(Level::Warn, text.to_owned());
        }
    }

    fn remember(&mut self, step: &mut Step<'_>, rights: &Raw) {
        if let Some(rights) = OwnRights::from_bytes(&rights.0).ok().filter(|_| !rights.is_nil()) {
            self.store(step, rights);
        }
    }

    pub(super) fn store(&mut self, step: &mut Step<'_>, rights: OwnRights) {
        let new = Permissions(Box::new(rights));
        if self.permissions.as_ref() != Some(&new) {
            step.actions.push(Action::Io(NodeOutput::SavePermissions(new.clone())));
            self.permissions = Some(new);
        }
    }

    /// `has_checks` is false if the servers have stored only each instance's summary, being short of space.
    fn on_published(&mut self, step: &mut Step<'_>, sent: &[String], refused: &[RefusedService], has_checks: bool) {
        if self.error.take().is_some() && !sent.is_empty() {
            step.log(Level::Info, "the services are published again".to_owned());
        }
        let before = std::mem::take(&mut self.refused);
        let mut new = BTreeMap::new();
        for RefusedService { position, reason } in refused {
            let Some(instance) = usize::try_from(*position).ok().and_then(|at| sent.get(at)) else { continue };
            let refusal = (instance.clone(), wording(reason));
            if !before.contains(&refusal) {
                new.entry(reason).and_modify(|(_, others)| *others += 1).or_insert((instance, 0));
            }
            self.refused.push(refusal);
        }
        for (reason, (instance, others)) in new {
            let others = if others > 0 { format!(" others={others}") } else { String::new() };
            step.log(Level::Error, format!("the servers refuse a service: {instance}{others} reason={reason:?}"));
        }
        let positions = refused.iter().filter_map(|one| usize::try_from(one.position).ok());
        self.refused_ids = positions.filter_map(|at| self.sent_ids.get(at).cloned()).collect();
        self.is_current = self.is_sent;
        self.not_before = step.now + PAUSE;
        if self.due.is_some() {
            self.due = Some(self.not_before);
            return;
        }
        self.is_health_stale = false;
        if !self.refused.is_empty() || self.token.fault().is_some() {
            self.due = Some(step.back_off(&mut self.backoff, REFUSED));
            return;
        }
        self.backoff.reset();
        let repeat = self.repeats.as_mut().map(|repeats| repeats.next_nominal(REPEATS));
        self.repeats.take_if(|_| repeat == Some(*REPEATS.end()));
        let retry = (!has_checks || self.has_sent_tokens).then_some(*REFUSED.end());
        self.due = repeat.into_iter().chain(retry).min().map(|time| step.within(time));
    }

    fn on_error(&mut self, step: &mut Step<'_>, sent: &[String], error: Refusal) {
        let is_refused = error.class == Class::Refused;
        if !error.class.surely_not_applied() {
            self.repeats = Some(Backoff::default());
        }
        if !sent.is_empty()
            && self.error.as_ref().is_none_or(|last| is_refused && wording(&last.text) != wording(&error.text))
        {
            step.log(Level::Warn, format!("the services are not published: error={:?}", error.text));
        }
        // A failed check must not wait long after a shortage has ended.
        let at = step.back_off(&mut self.backoff, if is_lasting(&error) { REFUSED } else { UNAVAILABLE });
        (self.due, self.not_before, self.error) = (Some(at), at, Some(error));
    }

    /// Returns the condition that will last until an operator acts, if any.
    pub(super) fn fault(&self) -> Option<Condition> {
        if matches!(self.error, Some(Refusal { kind: ErrorKind::NeedsUpgrade, .. })) {
            let cause = "the services wait for the upgrade of the servers";
            return Some(Condition::degraded(UNPUBLISHED, cause, "upgrade all servers to the version of this relay"));
        }
        (!self.refused.is_empty()).then(|| {
            let cause = format!("the servers refuse {} of this machine's services", self.refused.len());
            let remedy = "see the log for their reason: they lack memory or disk space, or node.token_file or the \
                          registering token was deleted, or lacks submit-job or a service rule in the namespace";
            Condition::degraded("services_refused", cause, remedy)
        })
    }

    /// Returns the condition that may end by itself, if any.
    pub(super) fn delay(&self) -> Option<Condition> {
        let cause = "changes of this machine's services do not reach the servers";
        self.error.as_ref().map(|_| Condition::degraded(UNPUBLISHED, cause, "see the log for the reason"))
    }
}
