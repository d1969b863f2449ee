//! Publishes the machine's instances when they change.
//!
//! **Invariant:** at most one publication is in flight, and each carries the current set, never a stored request. One
//! that ends without an answer may still take effect after its successor, so the current set is then repeated at
//! growing intervals. The servers write only differences.

use std::collections::BTreeMap;
use std::time::Duration;

use log::Level;

use crate::base::backoff::Backoff;
use crate::base::health::Condition;
use crate::base::service::Maintenance;
use crate::base::time::Instant;
use crate::conn::Refusal;
use crate::wire::body::node_agent::{AgentPublicationReply, RegisteredService};
use crate::wire::body::service::{PublishedService, RefusedService};
use crate::wire::class::client::IN_MAINTENANCE;
use crate::wire::class::{Class, ErrorKind};

use super::checks::{Health, Instance, describe};
use super::requests::{HostInfo, decode};
use super::step::{Action, Channel, REFUSED, Step, UNAVAILABLE, wording};
use super::token::ServiceToken;

/// Time allowed for a publication.
const REPLY_LIMIT: Duration = Duration::from_secs(15);
/// Minimum pause after a publication, within which changes are coalesced.
const PAUSE: Duration = Duration::from_millis(100);
/// Bounds of the intervals at which the set is repeated after a publication whose outcome is unknown.
const REPEAT_MIN: Duration = Duration::from_secs(1);
const REPEAT_MAX: Duration = Duration::from_secs(64);

const UNPUBLISHED: &str = "services_unpublished";

/// The state machine that publishes the instances.
#[derive(Debug, Default)]
pub(super) struct Publisher {
    /// Time of the next publication; `None` if the servers have the current set.
    due: Option<Instant>,
    /// The earliest time to which a change of health may advance it.
    not_before: Instant,
    /// The names of the instances in the publication in flight.
    in_flight: Option<Vec<String>>,
    /// Whether the last publication that was sent has the present set and health.
    is_sent: bool,
    /// See [`Publisher::is_current`].
    is_current: bool,
    /// Whether a check without a result is published as failing, instead of keeping the stored health.
    is_health_stale: bool,
    /// Interval after which a successful publication is repeated.
    repeat_after: Option<Duration>,
    /// Index of the last known change to the stored instances; 0 if there are none.
    revision: u64,
    backoff: Backoff,
    /// The instances that are published as failing, whatever their health.
    pub(super) maintenance: Vec<Maintenance>,
    pub(super) token: ServiceToken,
    /// The error of the last publication.
    error: Option<Refusal>,
    /// The instances that the last publication was refused for, each with the wording of its reason.
    refused: Vec<(String, String)>,
    /// The registered ID of each instance in the last publication that was sent, and those that were last refused.
    sent_ids: Vec<Option<String>>,
    pub(super) refused_ids: Vec<String>,
}

impl Publisher {
    /// Creates a publisher that repeats its first set, because the previous process may have left one in flight.
    pub(super) fn new(maintenance: Vec<Maintenance>) -> Publisher {
        Publisher { maintenance, repeat_after: Some(REPEAT_MAX / 4), ..Publisher::default() }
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

    /// Returns the reason that is published for a service in maintenance.
    fn maintenance_of(&self, instance: &Instance) -> Option<String> {
        let reason = instance.maintenance(&self.maintenance)?;
        Some(if reason.is_empty() { IN_MAINTENANCE.to_owned() } else { format!("{IN_MAINTENANCE}: {reason}") })
    }

    /// Sends the current set, if that is due.
    pub(super) fn on_due(&mut self, step: &mut Step<'_>, info: HostInfo<'_>, instances: &[Instance]) {
        if self.due().is_none_or(|at| at > step.now) {
            return;
        }
        let tokens = self.token.offer(info.setup.service_token.as_ref());
        let published = |instance: &Instance| {
            let Instance { service, health, reason, .. } = instance;
            let (passing, reason) = match health {
                Health::Passing => (Some(true), ""),
                Health::Failing => (Some(false), reason.as_str()),
                Health::Unknown if !self.is_health_stale => (None, reason.as_str()),
                Health::Unknown if reason.is_empty() => (Some(false), "the check has not passed yet"),
                Health::Unknown => (Some(false), reason.as_str()),
            };
            let maintenance = self.maintenance_of(instance);
            PublishedService {
                namespace: service.namespace.clone(),
                name: service.name.clone(),
                address: service.address.unwrap_or(info.address).to_string(),
                port: i64::from(service.port),
                tags: service.tags.clone(),
                passing: if maintenance.is_some() { Some(false) } else { passing },
                reason: maintenance.unwrap_or_else(|| reason.to_owned()),
            }
        };
        let is_stale = |instance: &Instance| {
            self.is_health_stale && instance.health == Health::Unknown && self.maintenance_of(instance).is_none()
        };
        let stale = (0..).zip(instances).filter_map(|(at, instance)| is_stale(instance).then_some(at)).collect();
        let configured = instances.iter().filter(|one| one.registered.is_none()).map(published);
        let registered = instances.iter().filter_map(|one| {
            let stored = one.registration()?;
            let (id, meta, token) = (stored.id.clone(), stored.meta.clone(), stored.token.clone());
            Some(RegisteredService { id, meta, token, service: published(one) })
        });
        let body = info.publication(configured.collect(), registered.collect(), stale, tokens);
        (self.due, self.is_sent) = (None, true);
        self.sent_ids = instances.iter().map(|one| one.registration().map(|stored| stored.id.clone())).collect();
        self.in_flight = Some(instances.iter().map(|instance| describe(&instance.service)).collect());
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
        match decode::<AgentPublicationReply>(result) {
            Ok(answer) => {
                if self.token.on_reply(step, &answer) {
                    self.on_health_changed();
                }
                let reply = answer.reply;
                self.revision = self.revision.max(reply.meta.index);
                self.on_published(step, &sent, &reply.refused);
            }
            Err(error) => self.on_error(step, &sent, error),
        }
    }

    fn on_published(&mut self, step: &mut Step<'_>, sent: &[String], refused: &[RefusedService]) {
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
        self.refused_ids = positions.filter_map(|at| self.sent_ids.get(at).cloned().flatten()).collect();
        self.is_current = self.is_sent;
        self.not_before = step.now + PAUSE;
        if self.due.is_some() {
            self.due = Some(self.not_before);
            return;
        }
        self.is_health_stale = false;
        if self.refused.is_empty() && self.token.fault().is_none() {
            self.backoff.reset();
            self.due = self.repeat_after.map(|time| step.within(time));
            self.repeat_after = self.repeat_after.map(|time| time * 4).filter(|time| *time <= REPEAT_MAX);
        } else {
            self.due = Some(step.back_off(&mut self.backoff, REFUSED));
        }
    }

    fn on_error(&mut self, step: &mut Step<'_>, sent: &[String], error: Refusal) {
        let is_refused = error.class == Class::Refused;
        if !error.class.surely_not_applied() {
            self.repeat_after = Some(REPEAT_MIN);
        }
        if !sent.is_empty()
            && self.error.as_ref().is_none_or(|last| is_refused && wording(&last.text) != wording(&error.text))
        {
            step.log(Level::Warn, format!("the services are not published: error={:?}", error.text));
        }
        // A failed check must not wait long after a shortage has ended.
        let is_lasting = is_refused && !matches!(error.kind, ErrorKind::Overloaded | ErrorKind::OverBudget);
        let at = step.back_off(&mut self.backoff, if is_lasting { REFUSED } else { UNAVAILABLE });
        (self.due, self.not_before, self.error) = (Some(at), at, Some(error));
    }

    /// Returns the condition that will last until an operator acts, if any.
    pub(super) fn fault(&self) -> Option<Condition> {
        if matches!(self.error, Some(Refusal { kind: ErrorKind::UnknownMethod | ErrorKind::NeedsUpgrade, .. })) {
            let cause = "the services wait for the upgrade of the servers";
            return Some(Condition::degraded(UNPUBLISHED, cause, "upgrade all servers to the version of this relay"));
        }
        (!self.refused.is_empty()).then(|| {
            let cause = format!("the servers refuse {} of this machine's services", self.refused.len());
            let remedy = "see the log for their reason: they lack memory or disk space, or node.token_file or the \
                          registering token lacks submit-job or a service rule in the namespace";
            Condition::degraded("services_refused", cause, remedy)
        })
    }

    /// Returns the condition that may end by itself, if any.
    pub(super) fn delay(&self) -> Option<Condition> {
        let cause = "changes of this machine's services do not reach the servers";
        self.error.as_ref().map(|_| Condition::degraded(UNPUBLISHED, cause, "see the log for the reason"))
    }
}
