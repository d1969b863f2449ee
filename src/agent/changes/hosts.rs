//! Keeps the addresses of the host names that programs have registered, or Consul's files name, up to date.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use log::Level;

use crate::agent::checks::Checks;
use crate::agent::io::NodeOutput;
use crate::agent::step::{Action, Step};
use crate::base::service::{Definition, SERVICES_PER_NODE_MAX, Source, parse_address};
use crate::base::time::Instant;

/// Time between two lookups of a name.
const INTERVAL: Duration = Duration::from_secs(10);

/// The lookups of host names, and their results.
#[derive(Default)]
pub(super) struct Hosts {
    resolving: BTreeSet<String>,
    /// The addresses that have yet to be saved. `None` is the node's.
    resolved: BTreeMap<String, Option<IpAddr>>,
    /// The names whose last lookup has failed.
    failing: BTreeSet<String>,
    /// The time of the next round of lookups; `None` while no instance has a host name.
    next_at: Option<Instant>,
    has_started: bool,
}

fn host_of(definition: &Definition) -> &str {
    definition.details().map_or("", |program| program.extras.host_name())
}

/// Whether an instance has this host name, and lacks its address.
fn is_outdated(one: &Definition, host: &str, address: Option<IpAddr>) -> bool {
    host_of(one) == host && (one.address != address || one.program().is_some_and(|it| it.extras.is_unresolved))
}

impl Hosts {
    /// Returns the time at which to call [`Hosts::refresh`].
    pub(super) fn due(&self) -> Option<Instant> {
        self.next_at
    }

    /// Begins a lookup, unless one of this name is running. Returns `false` if too many are.
    pub(super) fn resolve(&mut self, step: &mut Step<'_>, host: &str) -> bool {
        if self.resolving.len() < 2 * SERVICES_PER_NODE_MAX && self.resolving.insert(host.to_owned()) {
            step.actions.push(Action::Io(NodeOutput::Resolve(host.to_owned())));
        }
        self.resolving.contains(host)
    }

    /// Makes the next round of lookups due at once.
    pub(super) fn hasten(&mut self) {
        self.has_started = false;
    }

    /// Looks up the names of all instances, if that is due.
    pub(super) fn refresh(&mut self, step: &mut Step<'_>, checks: &Checks) {
        if std::mem::replace(&mut self.has_started, true) && self.next_at.is_none_or(|at| at > step.now) {
            return;
        }
        let hosts: BTreeSet<_> =
            checks.instances().iter().map(|one| host_of(&one.definition)).filter(|host| !host.is_empty()).collect();
        self.failing.retain(|host| hosts.contains(&**host));
        self.next_at = (!hosts.is_empty()).then(|| step.now + INTERVAL);
        for host in hosts {
            self.resolve(step, host);
        }
    }

    /// Handles the end of a lookup. Returns the address if there is one, where `None` is the node's. After a failure,
    /// instances keep their previous address.
    pub(super) fn on_resolved(
        &mut self,
        step: &mut Step<'_>,
        host: &str,
        result: Result<IpAddr, String>,
    ) -> Result<Option<IpAddr>, ()> {
        self.resolving.remove(host);
        self.next_at.get_or_insert(step.now + INTERVAL);
        match result.and_then(|address| parse_address(&address.to_string())) {
            Ok(address) => {
                let address = Some(address).filter(|address| !address.is_loopback());
                self.failing.remove(host);
                self.resolved.insert(host.to_owned(), address);
                Ok(address)
            }
            Err(why) => {
                if self.failing.insert(host.to_owned()) {
                    step.log(Level::Warn, format!("the Address {host:?} of a service cannot be resolved: {why}"));
                }
                Err(())
            }
        }
    }

    /// Whether there are addresses that may differ from the saved ones.
    pub(super) fn has_unsaved(&self) -> bool {
        !self.resolved.is_empty()
    }

    /// Gives instances the addresses that have yet to be saved.
    pub(super) fn update(&self, all: &mut [Arc<Definition>]) {
        for one in all.iter_mut().take_while(|_| self.has_unsaved()) {
            let found = self.resolved.get_key_value(host_of(one));
            if let Some((_, address)) = found.filter(|(host, address)| is_outdated(one, host, **address)) {
                let Definition { address: own, source, .. } = Arc::make_mut(one);
                *own = *address;
                if let Source::Program(program) = source {
                    program.extras.is_unresolved = false;
                }
            }
        }
    }

    /// Forgets the addresses that these saved instances have.
    pub(super) fn on_saved(&mut self, all: &[Arc<Definition>]) {
        self.resolved.retain(|host, address| all.iter().any(|one| is_outdated(one, host, *address)));
    }
}
