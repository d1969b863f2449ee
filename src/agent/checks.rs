//! Schedules the probes of the services' checks, and derives each instance's health from their results.

mod registered;
mod schedule;
#[cfg(test)]
mod tests;

use std::time::Duration;

use log::Level;

use crate::agent::io::NodeOutput;
use crate::base::service::{Check, Maintenance, REASON_BYTES_MAX, Service};
use crate::base::time::Instant;

use self::registered::Registered;
use self::schedule::Schedule;
use super::step::{Action, Step};

/// Time beyond its timeout after which a probe that the I/O layer has not answered counts as failed.
const ANSWER_MARGIN: Duration = Duration::from_secs(10);
/// Lateness of a timer beyond which the process counts as having stalled.
const STALL_MIN: Duration = Duration::from_millis(100);

/// Bounds of the pause between two reports of a node that change only reasons. It doubles while they keep changing.
const REASON_PAUSE_MIN: Duration = Duration::from_secs(1);
const REASON_PAUSE_MAX: Duration = Duration::from_secs(60);

/// The health of an instance.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Health {
    /// Too few probes in a row have passed or failed.
    Unknown,
    Passing,
    /// The check fails, or has not yet passed often enough since.
    Failing,
}

/// A service with the state of its check.
#[derive(Debug)]
pub(crate) struct Instance {
    pub(crate) service: Service,
    /// `None` for a service of the configuration.
    pub(crate) registered: Option<Registered>,
    pub(crate) health: Health,
    /// The reason why the check does not pass, by its last probe; empty if it passes or has had none.
    pub(crate) reason: String,
    /// Whether the reason has changed since it was last reported.
    has_new_reason: bool,
    /// Consecutive failed probes.
    failures: u32,
    /// Consecutive passed probes.
    successes: u32,
    /// Ticket and deadline of the probe in progress.
    probing: Option<(u64, Instant)>,
    /// Unused without a check.
    schedule: Schedule,
}

impl Instance {
    fn new(service: Service) -> Instance {
        let health = if service.check.is_some() { Health::Unknown } else { Health::Passing };
        let schedule = Schedule::new(service.check.as_ref().map_or(Duration::ZERO, |check| check.interval));
        Instance {
            service,
            registered: None,
            health,
            reason: String::new(),
            has_new_reason: false,
            failures: 0,
            successes: 0,
            probing: None,
            schedule,
        }
    }

    fn due(&self) -> Option<Instant> {
        self.service
            .check
            .as_ref()
            .map(|_| self.probing.map_or(self.schedule.next_at(), |(_, deadline)| deadline))
            .or_else(|| self.expires_at())
    }

    /// Returns the reason for the instance's maintenance, which an operator's order or its program has begun.
    pub(crate) fn maintenance<'a>(&'a self, orders: &'a [Maintenance]) -> Option<&'a str> {
        let ordered = orders.iter().find(|order| order.covers(&self.service)).map(|order| order.reason.as_str());
        ordered.or_else(|| self.registration()?.maintenance.as_deref())
    }

    /// Whether `other` is this instance with the same check, so that the results so far apply to it.
    fn continues_as(&self, other: &Service) -> bool {
        self.service.identity() == other.identity() && self.service.check == other.check
    }

    /// Records the result of the probe in progress. Returns whether the health has changed.
    fn on_result(&mut self, step: &mut Step<'_>, result: Result<(), &str>) -> bool {
        self.probing = None;
        self.schedule.on_ended(step.now);
        step.actions.push(Action::CountProbe { passed: result.is_ok() });
        self.failures = if result.is_ok() { 0 } else { self.failures.saturating_add(1) };
        self.successes = if result.is_ok() { self.successes.saturating_add(1) } else { 0 };
        let Some(Check { failures, successes, .. }) = self.service.check else { return false };
        let (health, reason) = match result {
            Err(reason) if self.failures >= failures => (Health::Failing, bounded(reason)),
            _ if self.successes >= successes || self.health == Health::Passing => (Health::Passing, String::new()),
            Err(reason) => (self.health, bounded(reason)),
            Ok(()) => (self.health, format!("the check has not yet passed {successes} times in a row")),
        };
        let has_changed = health != self.health;
        self.has_new_reason |= reason != self.reason;
        (self.health, self.reason) = (health, reason);
        if has_changed {
            self.postpone_removal(step.now);
            self.report(step);
        }
        has_changed
    }

    /// Logs the health and the reason, which are about to be published.
    fn report(&mut self, step: &mut Step<'_>) {
        self.has_new_reason = false;
        let name = describe(&self.service);
        match self.health {
            Health::Passing => step.log(Level::Info, format!("check passes: {name}")),
            Health::Failing => step.log(Level::Warn, format!("check fails: {name} reason={:?}", self.reason)),
            Health::Unknown => {}
        }
    }
}

/// Returns the fields that name an instance in the log.
pub(crate) fn describe(service: &Service) -> String {
    let address = service.address.map(|address| format!(" address={address}")).unwrap_or_default();
    format!("service={} namespace={}{address} port={}", service.name, service.namespace, service.port)
}

/// Returns a reason as the servers accept it: short, and without control characters.
fn bounded(reason: &str) -> String {
    let mut text = reason.replace(char::is_control, " ");
    text.truncate(text.floor_char_boundary(REASON_BYTES_MAX));
    text
}

/// The instances on this machine, in the order of the configuration and then of registration.
#[derive(Debug, Default)]
pub(crate) struct Checks {
    instances: Vec<Instance>,
    last_ticket: u64,
    /// The earliest time at which an instance is due, which is asked for after every input of the relay.
    due: Option<Instant>,
    /// The earliest time at which new reasons are reported, and the pause that ends then.
    reasons_at: Instant,
    reason_pause: Duration,
    has_new_reasons: bool,
    /// See [`Checks::outdated_at`].
    outdated_at: Option<Instant>,
}

impl Checks {
    pub(crate) fn instances(&self) -> &[Instance] {
        &self.instances
    }

    /// Returns the time at which to call [`Checks::on_due`].
    pub(crate) fn due(&self) -> Option<Instant> {
        self.due.into_iter().chain(self.has_new_reasons.then_some(self.reasons_at)).min()
    }

    fn update_due(&mut self) {
        self.due = self.instances.iter().filter_map(Instance::due).min();
        self.outdated_at = self.instances.iter().filter_map(Instance::outdated_at).min();
        self.has_new_reasons = self.instances.iter().any(|instance| instance.has_new_reason);
    }

    /// Reports the reasons that have changed, unless the pause lasts. Returns whether it did.
    fn report_reasons(&mut self, step: &mut Step<'_>) -> bool {
        if !self.has_new_reasons || step.now < self.reasons_at {
            return false;
        }
        let was_quiet = step.now - self.reasons_at >= REASON_PAUSE_MAX;
        let longest = if was_quiet { REASON_PAUSE_MIN } else { REASON_PAUSE_MAX };
        self.reason_pause = (self.reason_pause * 2).clamp(REASON_PAUSE_MIN, longest);
        self.reasons_at = step.now + self.reason_pause;
        self.instances.iter_mut().filter(|one| one.has_new_reason).for_each(|one| one.report(step));
        true
    }

    /// Makes up for a stall of the process, so that the missed probes do not start together, and those in progress get
    /// time to report.
    fn absorb_stall(&mut self, now: Instant) {
        let Some(stall) = self.due.map(|due| now - due).filter(|late| *late > STALL_MIN) else { return };
        for instance in &mut self.instances {
            instance.schedule.postpone(now, stall);
            if let Some((_, deadline)) = &mut instance.probing {
                *deadline = (*deadline).max(now + ANSWER_MARGIN);
            }
        }
    }

    /// Replaces the configured services. An instance whose check is unchanged keeps its health and its schedule.
    pub(crate) fn configure(&mut self, now: Instant, services: &[Service]) {
        self.absorb_stall(now);
        let (mut before, registered): (Vec<_>, Vec<_>) =
            self.instances.drain(..).partition(|one| one.registered.is_none());
        for service in services.iter().cloned() {
            self.instances.push(match before.iter().position(|old| old.continues_as(&service)) {
                Some(at) => Instance { service, ..before.swap_remove(at) },
                None => Instance::new(service),
            });
        }
        self.instances.extend(registered);
        self.place(now);
    }

    /// Schedules the new checks.
    fn place(&mut self, now: Instant) {
        let checked = self.instances.iter_mut().filter(|instance| instance.service.check.is_some());
        schedule::place(now, checked.map(|instance| &mut instance.schedule));
        self.update_due();
    }

    /// Starts the probes that are due, and fails those that are overdue. Returns whether to publish.
    pub(crate) fn on_due(&mut self, step: &mut Step<'_>) -> bool {
        let now = step.now;
        self.absorb_stall(now);
        let mut has_changed = self.report_reasons(step);
        for instance in self.instances.iter_mut().filter(|instance| instance.due().is_some_and(|at| at <= now)) {
            if instance.probing.is_some() {
                has_changed |= instance.on_result(step, Err("the probe did not end in time"));
            } else if let Some(Check { probe, timeout, .. }) = instance.service.check.clone() {
                self.last_ticket += 1;
                instance.probing = Some((self.last_ticket, now + timeout + ANSWER_MARGIN));
                instance.schedule.on_started(now);
                step.actions.push(Action::Io(NodeOutput::Probe { ticket: self.last_ticket, probe, timeout }));
            } else {
                has_changed |= instance.set_ttl_health(step, false, "the TTL has expired");
            }
        }
        self.update_due();
        has_changed
    }

    /// Records the result of a probe, unless a reload has removed its check. Returns whether a health has changed.
    pub(crate) fn on_probed(&mut self, step: &mut Step<'_>, ticket: u64, result: Result<(), &str>) -> bool {
        let instance = self.instances.iter_mut().find(|one| one.probing.is_some_and(|(its, _)| its == ticket));
        let has_changed = instance.is_some_and(|instance| instance.on_result(step, result));
        self.update_due();
        has_changed
    }
}
