//! Publishes the machine's instances when they change.
//!
//! **Invariant:** at most one publication is in flight, and each carries the current set, never a stored request. One
//! that ends without an answer may still take effect after its successor, so the current set is then repeated at
//! growing intervals. The servers write only differences.
//!
//! Once the servers have the whole set, a change of some instances is published as a part with only these (`part.rs`).

mod part;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use log::Level;

use crate::base::backoff::{Backoff, Delays};
use crate::base::health::Condition;
use crate::base::service::{CheckStatus, Program};
use crate::base::time::Instant;
use crate::conn::Refusal;
use crate::state::service::id_hash;
use crate::wire::body::health::HealthCondition;
use crate::wire::body::node_agent::{PublishedChecks, RegisteredService};
use crate::wire::body::registration::OwnPermissions;
use crate::wire::body::service::{PublishedService, RefusedService, ServicePublishRequest, ServicePublishResponse};
use crate::wire::class::{Class, ErrorKind};
use crate::wire::entry::check::{CheckList, NodeReport};
use crate::wire::methods::{self, RpcMethod};
use crate::wire::msgpack::{Msg, Raw};

use self::part::Selection;
use super::checks::{Checks, Instance, NOT_PASSED, Shown, Unpublished, describe};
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

/// An instance as a publication names it.
#[derive(Debug)]
struct Named {
    hash: u64,
    /// The ID that Consul's API shows.
    id: String,
    /// The fields for the log.
    fields: String,
}

/// The publication in flight.
#[derive(Debug)]
struct Sent {
    instances: Vec<Named>,
    covered: Option<Vec<[u64; 2]>>,
}

/// A publication of the whole set that is in progress.
#[derive(Debug, Default)]
struct Pass {
    /// The hash from which the next part goes on; `None` once the last is sent.
    next: Option<u64>,
    /// The token in use and the new one, and the servers' least favourable verdict on the latter.
    tokens: (String, Option<String>),
    verdict: Option<String>,
    /// Whether it repeats a set that the servers have.
    is_repeat: bool,
}

/// The state machine that publishes the instances.
#[derive(Debug, Default)]
pub(super) struct Publisher {
    /// Time of the next publication of the whole set, and of the next one of the changes.
    due: Option<Instant>,
    part_due: Option<Instant>,
    pass: Option<Pass>,
    /// The revision of the stored instances after the last publication.
    part_revision: Option<u64>,
    /// The earliest time to which a change of health may advance it.
    not_before: Instant,
    /// The end of its wait for verdicts, once that has begun.
    waits_until: Option<Instant>,
    in_flight: Option<Sent>,
    /// Whether the publications that were sent have the present set and health, apart from the checks' own changes.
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
    /// The instances that were last refused, by their hashes, each with the wording of its reason.
    refused: BTreeMap<u64, (Named, String)>,
    pub(super) refused_ids: BTreeSet<String>,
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
        let of_pass = self.pass.as_ref().map(|_| Instant::ZERO);
        [of_pass, self.due, self.part_due].into_iter().flatten().min().filter(|_| self.in_flight.is_none())
    }

    /// Whether the servers have answered a publication with the present set and health. Pending repeats, and retries of
    /// refused instances, do not count.
    pub(super) fn is_current(&self) -> bool {
        self.is_current
    }

    /// Publishes the checks' own changes: at the time `now`, or else as soon as the pause or the backoff allows.
    pub(super) fn on_checks_changed(&mut self, now: Option<Instant>) {
        self.not_before = now.unwrap_or(self.not_before);
        (self.part_due, self.is_current) = (Some(self.not_before), false);
    }

    /// Publishes the whole set as soon as the pause or the backoff allows.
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

    /// Chooses the instances of the next publication, and begins a pass if that is needed.
    fn select(&mut self, now: Instant, info: HostInfo<'_>, checks: &mut Checks) -> Selection {
        let Unpublished { is_all, keys, .. } = &checks.unpublished;
        let is_partial =
            self.is_sent && self.part_revision.is_some() && !is_all && keys.len() < checks.instances().len();
        let begins = self.pass.is_none() && (!is_partial || self.due.is_some_and(|at| at <= now));
        if begins {
            let tokens = self.token.offer(info.setup.service_token.as_ref());
            let mut pass = Pass { tokens, is_repeat: self.is_current, ..Pass::default() };
            (self.due, self.is_sent, self.part_revision) = (None, true, None);
            (self.has_sent_tokens, self.has_sent_checks, checks.unpublished.is_all) = (false, false, false);
            let whole = Selection::whole(checks);
            let is_whole = whole.keys.len() == checks.instances().len();
            pass.next = (!is_whole).then_some(0);
            self.pass = Some(pass);
            if is_whole {
                checks.unpublished = Unpublished::default();
                return whole;
            }
        }
        let mut none = None;
        Selection::part(checks, info, self.pass.as_mut().map_or(&mut none, |pass| &mut pass.next))
    }

    /// Sends the current set or a part of it, if that is due.
    pub(super) fn on_due(&mut self, step: &mut Step<'_>, info: HostInfo<'_>, checks: &mut Checks) {
        if self.due().is_none_or(|at| at > step.now) {
            return;
        }
        let waits = self.pass.is_none() && checks.expects_verdict();
        if waits && *self.waits_until.get_or_insert(step.now + VERDICT_WAIT) > step.now {
            self.due = self.due.max(self.due.and(self.waits_until));
            self.part_due = self.part_due.and(self.waits_until);
            return;
        }
        self.waits_until = None;
        let Selection { keys, covered, .. } = self.select(step.now, info, checks);
        self.part_due = (!checks.unpublished.is_empty()).then_some(step.now);
        let selected = || keys.iter().filter_map(|key| checks.instance(*key));
        let mut request = self.request(info, selected(), checks);
        (request.covered, request.revision) =
            (covered.iter().flatten().flatten().copied().collect(), self.part_revision);
        if std::mem::take(&mut self.has_new_conditions) {
            self.conditions_at = step.now + CONDITIONS_PAUSE;
        }
        let named = |Instance { definition, .. }: &Instance| {
            let id = consul_id(definition, info.setup, Some(info.address));
            Named { hash: id_hash(&id), id, fields: describe(definition) }
        };
        let method = if covered.is_some() { methods::ServicePublishPart::NAME } else { methods::ServicePublish::NAME };
        self.in_flight = Some(Sent { instances: selected().map(named).collect(), covered });
        step.actions.push(Action::Call {
            channel: Channel::Services,
            method,
            body: request.to_shared(),
            limit: REPLY_LIMIT,
        });
    }

    fn request<'a>(
        &mut self,
        info: HostInfo<'_>,
        instances: impl Iterator<Item = &'a Instance>,
        checks: &Checks,
    ) -> ServicePublishRequest {
        let tokens = match &self.pass {
            Some(pass) => pass.tokens.clone(),
            None => self.token.offer(info.setup.service_token.as_ref()),
        };
        let node = NodeReport {
            checks: CheckList::of(checks.node_records(Shown::Published)),
            conditions: self.conditions.clone(),
        };
        let (mut services, mut registered, mut stale, mut lists) = (Vec::new(), Vec::new(), Vec::new(), Vec::new());
        for (position, instance) in (0..).zip(instances) {
            let (definition, records) =
                (&*instance.definition, CheckList::of(checks.records(instance, Shown::Published)));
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
                None => services.push(service),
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
        self.has_sent_tokens |= registered.iter().any(|one| !one.token.is_empty() && one.token != tokens.0);
        let has_extras = registered.iter().any(|one| one.extras.is_some());
        self.has_sent_checks |= has_extras || !node.is_empty() || lists.iter().any(|list| !list.is_empty());
        let checks = Some(PublishedChecks { instances: lists, node, is_stale: self.is_health_stale });
        // Only all instances together can show that a new token suffices.
        let (service_token, new_token) = (tokens.0, tokens.1.filter(|_| self.pass.is_some()));
        ServicePublishRequest { service_token, new_token, services, registered, stale, checks, ..info.publication() }
    }

    /// Handles the result of the publication in flight.
    pub(super) fn on_answer(&mut self, step: &mut Step<'_>, result: Result<&[u8], &Refusal>) {
        let Some(sent) = self.in_flight.take() else { return };
        let answer = match decode::<ServicePublishResponse>(result) {
            Ok(answer) if !answer.is_outdated => answer,
            Ok(_) => return self.begin_anew(step.now),
            Err(error) => return self.on_error(step, &sent, error),
        };
        let (index, is_of_change) = (answer.meta.index, self.pass.is_none());
        self.revision = self.revision.max(index);
        self.part_revision = answer.revision.map(|before| if index > 0 { index } else { before });
        if let Some(pass) = self.pass.as_mut().filter(|pass| pass.verdict.as_ref().is_none_or(String::is_empty)) {
            pass.verdict.clone_from(&answer.token_refusal);
        }
        let ended = self.pass.take_if(|pass| pass.next.is_none());
        if let Some(Pass { verdict, .. }) = &ended {
            self.token.on_verdict(step, verdict.as_deref());
            if std::mem::take(&mut self.has_sent_former_default) && verdict.as_deref() == Some("") {
                self.on_health_changed();
            }
        }
        // The other instances may be judged differently now.
        if self.remember(step, &answer.own_rights) && is_of_change {
            self.on_health_changed();
        }
        let has_checks = answer.stores_checks || !self.has_sent_checks;
        if ended.is_some() || !has_checks {
            self.note_room(step, answer.lacks_room && !has_checks);
        }
        self.note_refusals(step, sent, &answer.refused);
        self.is_current |= self.is_sent && self.part_due.is_none() && self.pass.as_ref().is_none_or(|it| it.is_repeat);
        self.not_before = step.now + PAUSE;
        self.part_due = self.part_due.map(|_| self.not_before);
        if ended.is_some() {
            self.on_published(step, has_checks && !self.lacks_room);
        } else if is_of_change && (!self.refused.is_empty() || !has_checks || self.has_sent_tokens) {
            let pause = if answer.refused.is_empty() { *REFUSED.end() } else { *REFUSED.start() };
            self.due = self.due.into_iter().chain([step.within(pause)]).min();
        }
    }

    /// Drops the pass in progress, and publishes the whole set.
    fn begin_anew(&mut self, now: Instant) {
        self.pass = None;
        self.publish_now(now, false);
    }

    fn note_room(&mut self, step: &mut Step<'_>, lacks_room: bool) {
        if !std::mem::replace(&mut self.lacks_room, lacks_room) && lacks_room {
            let text = "the servers lack memory or disk space, so they leave out new checks and outputs; a failing check \
                        still unlists its instance";
            step.log(Level::Warn, text.to_owned());
        }
    }

    /// Stores the rights that a reply has, if any. Returns whether they are new.
    fn remember(&mut self, step: &mut Step<'_>, permissions: &Raw) -> bool {
        OwnPermissions::from_bytes(&permissions.0)
            .ok()
            .filter(|_| !permissions.is_nil())
            .is_some_and(|permissions| self.store(step, permissions))
    }

    /// Returns whether the rights are new.
    pub(super) fn store(&mut self, step: &mut Step<'_>, permissions: OwnPermissions) -> bool {
        let new = Permissions(Box::new(permissions));
        let is_new = self.permissions.as_ref() != Some(&new);
        if is_new {
            step.actions.push(Action::Io(NodeOutput::SavePermissions(new.clone())));
            self.permissions = Some(new);
        }
        is_new
    }

    /// Replaces the refusals of the instances that a publication covers, and logs the new ones.
    fn note_refusals(&mut self, step: &mut Step<'_>, sent: Sent, refused: &[RefusedService]) {
        if self.error.take().is_some() && !sent.instances.is_empty() {
            step.log(Level::Info, "the services are published again".to_owned());
        }
        let mut before = BTreeMap::new();
        for [first, last] in sent.covered.unwrap_or_else(|| vec![[0, u64::MAX]]) {
            before.extend(self.refused.extract_if(first..=last, |_, _| true));
        }
        before.values().for_each(|(instance, _)| _ = self.refused_ids.remove(&instance.id));
        let reasons: BTreeMap<u64, &str> = refused.iter().map(|one| (one.position, &*one.reason)).collect();
        let by_servers = (0..).zip(sent.instances).filter_map(|(position, one)| Some((one, *reasons.get(&position)?)));
        let mut new = BTreeMap::new();
        for (instance, reason) in by_servers {
            let words = wording(reason);
            if before.get(&instance.hash).is_none_or(|(old, said)| (&old.fields, said) != (&instance.fields, &words)) {
                new.entry(reason).and_modify(|(_, others)| *others += 1).or_insert((instance.fields.clone(), 0));
            }
            self.refused_ids.insert(instance.id.clone());
            self.refused.insert(instance.hash, (instance, words));
        }
        for (reason, (instance, others)) in new {
            let others = if others > 0 { format!(" others={others}") } else { String::new() };
            step.log(Level::Error, format!("the servers refuse a service: {instance}{others} reason={reason:?}"));
        }
    }

    /// Schedules the next publication of the whole set. `has_checks` is false if the servers have stored only each
    /// instance's summary, being short of space.
    fn on_published(&mut self, step: &mut Step<'_>, has_checks: bool) {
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

    fn on_error(&mut self, step: &mut Step<'_>, sent: &Sent, error: Refusal) {
        let is_refused = error.class == Class::Refused;
        if !error.class.surely_not_applied() {
            self.repeats = Some(Backoff::default());
        }
        if !(sent.instances.is_empty() && sent.covered.is_none())
            && self.error.as_ref().is_none_or(|last| is_refused && wording(&last.text) != wording(&error.text))
        {
            step.log(Level::Warn, format!("the services are not published: error={:?}", error.text));
        }
        // A failed check must not wait long after a shortage has ended.
        let at = step.back_off(&mut self.backoff, if is_lasting(&error) { REFUSED } else { UNAVAILABLE });
        (self.due, self.not_before, self.error) = (Some(at), at, Some(error));
        (self.pass, self.part_due, self.is_sent) = (None, None, false);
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
