//! The instances that programs have registered, which follow the configured ones, and their TTL checks.

use std::sync::Arc;
use std::time::Duration;

use crate::agent::step::Step;
use crate::base::host::Host;
use crate::base::service::{Check, HttpOptions, Probe, Service, Trust};
use crate::base::time::Instant;
use crate::wire::body::registration::{RegisteredCheck, Registration};

use super::{Checks, Health, Instance, bounded};

const NOT_PASSED: &str = "the check has not passed yet";

/// The state that only a registered instance has.
pub(crate) struct Registered {
    /// The registration as it is on disk.
    pub(crate) stored: Arc<Registration>,
    /// The last output of a TTL check.
    pub(crate) note: String,
    /// The last time at which the check was registered or renewed.
    renewed_at: Instant,
    /// The time from which a failure of the check counts towards the instance's removal.
    failing_since: Instant,
}

impl std::fmt::Debug for Registered {
    // A registration contains a token.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Registered").finish_non_exhaustive()
    }
}

fn service_of(registration: &Registration) -> Service {
    let probed = registration.check.as_ref().filter(|check| check.ttl_millis == 0);
    Service {
        namespace: registration.namespace.clone(),
        name: registration.name.clone(),
        address: registration.address.parse().ok(),
        port: registration.port,
        tags: registration.tags.clone(),
        check: probed.map(|check| Check {
            probe: probe_of(check),
            interval: Duration::from_millis(check.interval_millis),
            timeout: Duration::from_millis(check.timeout_millis),
            failures: check.failures,
            successes: check.successes,
        }),
    }
}

fn probe_of(check: &RegisteredCheck) -> Probe {
    if check.http.is_empty() {
        return Probe::Tcp(check.tcp.clone());
    }
    let trust = if check.tls_skip_verify { Trust::Any } else { Trust::System };
    let options = HttpOptions { headers: check.header_list(), server_name: Host::parse(&check.tls_server_name), trust };
    Probe::HttpWith(check.http.clone(), Box::new(options))
}

impl Instance {
    /// Returns the instance of a registration. `old` is the one that it replaces, whose check passes on its health.
    fn of(now: Instant, stored: Arc<Registration>, old: Option<Instance>) -> Instance {
        let mut new = Instance::new(service_of(&stored));
        match (&stored.check, old.filter(|old| old.registered_check().is_some())) {
            (None, _) => {}
            (Some(_), Some(old)) if old.service.check == new.service.check => {
                new = Instance { service: new.service, ..old }
            }
            (Some(_), Some(old)) if old.health != Health::Unknown || new.service.check.is_some() => {
                (new.health, new.reason) = (old.health, old.reason);
            }
            (Some(check), None) if check.is_passing => new.health = Health::Passing,
            (Some(_), _) => (new.health, new.reason) = (Health::Failing, NOT_PASSED.to_owned()),
        }
        new.registered = Some(match new.registered.take() {
            Some(old) => Registered { stored, ..old },
            None => Registered { stored, note: String::new(), renewed_at: now, failing_since: now },
        });
        new
    }

    pub(crate) fn registration(&self) -> Option<&Arc<Registration>> {
        Some(&self.registered.as_ref()?.stored)
    }

    fn has_id(&self, id: &str) -> bool {
        self.registration().is_some_and(|stored| stored.id == id)
    }

    fn registered_check(&self) -> Option<(&Registered, &RegisteredCheck)> {
        self.registered.as_ref().zip(self.registration()?.check.as_ref())
    }

    /// Returns the time at which a passing TTL check fails.
    pub(super) fn expires_at(&self) -> Option<Instant> {
        let (registered, check) = self.registered_check().filter(|_| self.health == Health::Passing)?;
        (check.ttl_millis > 0).then(|| registered.renewed_at + Duration::from_millis(check.ttl_millis))
    }

    /// Returns the time at which the instance is removed if its check keeps failing.
    fn removal_at(&self) -> Option<Instant> {
        let (registered, check) = self.registered_check().filter(|_| self.health == Health::Failing)?;
        (check.remove_after_millis > 0)
            .then(|| registered.failing_since + Duration::from_millis(check.remove_after_millis))
    }

    fn has_unsaved_health(&self) -> bool {
        let is_passing = self.health == Health::Passing;
        self.registered_check().is_some_and(|(_, check)| check.ttl_millis > 0 && check.is_passing != is_passing)
    }

    /// Returns the time from which the stored registration is out of date.
    pub(super) fn outdated_at(&self) -> Option<Instant> {
        if self.has_unsaved_health() { Some(Instant::ZERO) } else { self.removal_at() }
    }

    pub(super) fn postpone_removal(&mut self, now: Instant) {
        if let Some(registered) = &mut self.registered {
            registered.failing_since = now;
        }
    }

    /// Sets the health of a TTL check. Returns whether it has changed.
    pub(super) fn set_ttl_health(&mut self, step: &mut Step<'_>, is_passing: bool, note: &str) -> bool {
        let Some(registered) = &mut self.registered else { return false };
        (registered.renewed_at, registered.note) = (step.now, bounded(note));
        let health = if is_passing { Health::Passing } else { Health::Failing };
        if health == self.health {
            return false;
        }
        registered.failing_since = step.now;
        (self.health, self.reason) = (health, if is_passing { String::new() } else { registered.note.clone() });
        self.report(step);
        true
    }
}

impl Checks {
    pub(crate) fn stored(&self) -> impl Iterator<Item = &Arc<Registration>> {
        self.instances.iter().filter_map(Instance::registration)
    }

    /// Returns the time from which [`Checks::to_store`] differs from [`Checks::stored`].
    pub(crate) fn outdated_at(&self) -> Option<Instant> {
        self.outdated_at
    }

    /// Returns the registrations with the present health of their TTL checks, without those that have failed too long.
    pub(crate) fn to_store(&self, now: Instant) -> Vec<Arc<Registration>> {
        let current = |instance: &Instance| {
            let mut stored = Arc::clone(instance.registration()?);
            if instance.has_unsaved_health() {
                Arc::make_mut(&mut stored).check.as_mut()?.is_passing = instance.health == Health::Passing;
            }
            Some(stored)
        };
        self.instances.iter().filter(|one| one.removal_at().is_none_or(|at| at > now)).filter_map(current).collect()
    }

    /// Replaces the registered instances. The checks of those whose IDs are in `renewed` start anew.
    pub(crate) fn register(&mut self, now: Instant, all: &[Arc<Registration>], renewed: &[String]) {
        self.absorb_stall(now);
        let mut before: Vec<_> = self.instances.extract_if(.., |one| one.registered.is_some()).collect();
        for stored in all {
            let old = before.iter().position(|old| old.has_id(&stored.id)).map(|at| before.swap_remove(at));
            let mut instance = Instance::of(now, Arc::clone(stored), old);
            if let Some(registered) = instance.registered.as_mut().filter(|_| renewed.contains(&stored.id)) {
                (registered.renewed_at, registered.failing_since) = (now, now);
                instance.schedule.hasten(now);
            }
            self.instances.push(instance);
        }
        self.place(now);
    }

    /// Forgets the results of the registered probes, after a start or a pause.
    pub(crate) fn recheck_registered(&mut self, now: Instant) {
        for instance in self.instances.iter_mut().filter(|one| one.registered.is_some() && one.service.check.is_some())
        {
            *instance = Instance { registered: instance.registered.take(), ..Instance::new(instance.service.clone()) };
        }
        self.place(now);
    }

    /// Sets the TTL check of the instance with this ID. Returns whether its health has changed.
    pub(crate) fn set_ttl(&mut self, step: &mut Step<'_>, id: &str, passes: bool, note: &str) -> bool {
        let instance = self.instances.iter_mut().find(|one| one.has_id(id));
        let has_changed = instance.is_some_and(|one| one.set_ttl_health(step, passes, note));
        self.update_due();
        has_changed
    }

    /// Restarts the time after which failing instances are removed.
    pub(crate) fn postpone_removals(&mut self, now: Instant) {
        self.instances.iter_mut().for_each(|instance| instance.postpone_removal(now));
        self.update_due();
    }
}
