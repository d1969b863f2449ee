//! The addresses that links are dialled to: their sources, the delay between attempts, and names with several addresses.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use crate::base::backoff::Backoff;
use crate::base::id::ConnId;
use crate::base::time::Instant;

use super::Links;

/// The first wait before an address is dialled again; doubled each time.
pub(super) const REDIAL_MIN: Duration = Duration::from_millis(50);
/// Maximum delay before redialling.
pub(super) const REDIAL_MAX: Duration = Duration::from_secs(2);
/// Maximum delay after consecutive refusals, whose cause an operator must fix.
const REFUSED_MAX: Duration = Duration::from_secs(60);
/// Addresses to dial, at most.
const TARGETS_MAX: usize = 128;

/// Dialling state of an address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DialState {
    /// Dialled again at this time.
    Idle(Instant),
    /// A dial has been in progress since this time. With a connection, it is in the TLS handshake.
    Underway(Instant, Option<ConnId>),
    /// A connection is there.
    Up(ConnId),
    /// The address has led to this server. It can be tried again from the given time, since a name may gain other
    /// addresses, and an address may move to another server.
    Itself(Instant),
}

/// The origin of an address.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Source {
    /// Another server or the cluster file gave the address.
    Learned,
    /// The configuration implies the address: a name resolved to it, or the database gave it.
    Implied,
    /// The configuration lists the address, so it is never forgotten.
    Configured,
}

#[derive(Debug)]
pub(super) struct Target {
    pub(super) source: Source,
    /// ID of the server that was found, or is reported to be, at the address.
    pub(super) id: Option<String>,
    pub(super) state: DialState,
    pub(super) failures: u32,
    /// Refusals in a row.
    pub(super) refusals: u32,
}

impl Target {
    /// Whether the address is implied and no server has been found there. It is then dialled only once.
    fn is_trial(&self) -> bool {
        self.source == Source::Implied && self.id.is_none()
    }

    /// Returns the time of the next dial. An own address has one only if another server is said to be there.
    pub(super) fn dial_at(&self) -> Option<Instant> {
        match self.state {
            DialState::Idle(at) => Some(at),
            DialState::Itself(at) if self.id.is_some() => Some(at),
            _ => None,
        }
    }
}

impl Links {
    /// Returns the configured addresses at which no server has been found that is linked now.
    pub(in crate::server::peers) fn unanswered(&self) -> Vec<&str> {
        let is_answered = |target: &Target| {
            matches!(target.state, DialState::Itself(_)) || target.id.as_ref().is_some_and(|id| self.is_linked(id))
        };
        let silent =
            self.targets.iter().filter(|(_, target)| target.source == Source::Configured && !is_answered(target));
        silent.map(|(address, _)| &**address).collect()
    }

    /// Whether a server has answered at every configured address, and at every address of a configured name.
    pub(in crate::server::peers) fn has_asked_all(&self) -> bool {
        let is_open = |target: &Target| target.is_trial() && !matches!(target.state, DialState::Itself(_));
        !self.has_failed_trial && self.unanswered().is_empty() && !self.targets.values().any(is_open)
    }

    /// Whether a link was dialled at an address that neither the configuration has, nor a name has just resolved to.
    pub(in crate::server::peers) fn is_guess(&self, conn: ConnId) -> bool {
        let target = self.address_of(conn).and_then(|address| self.targets.get(address));
        target.is_some_and(|target| target.source != Source::Configured && !target.is_trial())
    }

    /// Adds an address to keep a link to. `id` is the server reported to be there; `joined` marks a configured address.
    pub(in crate::server) fn add_target(&mut self, now: Instant, address: &str, id: Option<&str>, joined: bool) {
        self.add(now, address, id, if joined { Source::Configured } else { Source::Learned });
    }

    fn add(&mut self, now: Instant, address: &str, id: Option<&str>, source: Source) {
        if address == self.own_address || address.is_empty() || self.is_shut {
            return;
        }
        if let Some(target) = self.targets.get_mut(address) {
            target.source = target.source.max(source);
            if let Some(id) = id
                && target.id.as_deref() != Some(id)
                && (target.id.is_none() || !matches!(target.state, DialState::Up(_)))
            {
                target.id = Some(id.to_owned());
                target.failures = 0;
                if matches!(target.state, DialState::Idle(_)) {
                    target.state = DialState::Idle(now);
                }
            }
        } else if self.targets.len() < TARGETS_MAX {
            let target =
                Target { source, id: id.map(str::to_owned), state: DialState::Idle(now), failures: 0, refusals: 0 };
            self.targets.insert(address.into(), target);
        }
    }

    /// Dials an address, and keeps it only if a server is found there.
    pub(in crate::server::peers) fn try_once(&mut self, now: Instant, address: &str) {
        self.add(now, address, None, Source::Implied);
    }

    /// Dials the address at which a server was last known, without the usual delay.
    pub(in crate::server::peers) fn dial_now(&mut self, now: Instant, address: &str, id: &str) {
        if !self.targets.contains_key(address) {
            self.add(now, address, Some(id), Source::Learned);
        }
        if let Some(Target { state: DialState::Idle(at), .. }) = self.targets.get_mut(address) {
            *at = now;
        }
    }

    /// Ends the long delay after refusals at the address of a server that has just been admitted on its own link. Their
    /// cause is probably mended, and the server cannot become a member before it is dialled.
    pub(in crate::server::peers) fn retry_refused(&mut self, now: Instant, address: &str) {
        if let Some(Target { state: DialState::Idle(at), refusals: 1.., .. }) = self.targets.get_mut(address) {
            *at = now;
        }
    }

    /// Adds the other addresses of a configured name that stands for several servers. The first is being dialled
    /// already, and one address of each IP version is taken for a single server.
    pub(in crate::server) fn on_resolved(&mut self, now: Instant, name: &str, addresses: &[SocketAddr]) {
        if self.targets.get(name).is_none_or(|target| target.source != Source::Configured) {
            return;
        }
        let is_ipv4 = addresses.iter().filter(|address| address.is_ipv4()).count() > 1;
        let of_servers: Vec<_> = addresses.iter().filter(|address| address.is_ipv4() == is_ipv4).collect();
        if of_servers.len() > 1 {
            for address in of_servers.into_iter().filter(|address| Some(*address) != addresses.first()) {
                self.try_once(now, &address.to_string());
            }
        }
    }

    /// Forgets addresses that are neither of the configuration nor wanted any more.
    pub(in crate::server::peers) fn retain_targets(&mut self, wanted: impl Fn(&str) -> bool) {
        self.targets.retain(|address, target| {
            let is_in_use = !matches!(target.state, DialState::Idle(_) | DialState::Itself(_));
            target.source == Source::Configured || target.is_trial() || is_in_use || wanted(address)
        });
    }

    pub(super) fn redial_later(&mut self, now: Instant, address: &Arc<str>, settled: bool) {
        let Some(target) = self.targets.get_mut(address) else { return };
        if matches!(target.state, DialState::Itself(_)) {
            return;
        }
        if target.is_trial() && target.refusals == 0 {
            self.targets.remove(address);
            self.has_failed_trial = true;
            return;
        }
        if settled {
            target.failures = 0;
        }
        let (mut backoff, delays) = match target.refusals {
            0 => (Backoff { failures: target.failures }, REDIAL_MIN..=REDIAL_MAX),
            refusals => (Backoff { failures: refusals - 1 }, REDIAL_MAX..=REFUSED_MAX),
        };
        target.failures += 1;
        target.state = DialState::Idle(now + backoff.next_delay(delays, &mut self.rng));
    }

    /// Marks the address of an outbound link as leading to this server.
    pub(in crate::server::peers) fn mark_own_address(&mut self, now: Instant, conn: ConnId) {
        if let Some(link) = self.outgoing.get(&conn)
            && let Some(target) = self.targets.get_mut(&link.address)
        {
            target.state = DialState::Itself(now + REDIAL_MAX);
        }
    }

    /// Returns the time at which [`Links::retry_names`] next has work.
    pub(in crate::server::peers) fn names_due(&self) -> Option<Instant> {
        self.targets.iter().filter_map(|(address, target)| name_due(address, target)).min()
    }

    /// Resolves and dials again the names that led to this server.
    pub(in crate::server::peers) fn retry_names(&mut self, now: Instant) {
        for (address, target) in &mut self.targets {
            if name_due(address, target).is_some_and(|at| at <= now) {
                target.state = DialState::Idle(now);
                target.id.take_if(|id| self.by_id.contains_key(id));
            }
        }
    }
}

fn name_due(address: &str, target: &Target) -> Option<Instant> {
    match target.state {
        DialState::Itself(at) if address.parse::<SocketAddr>().is_err() => Some(at),
        _ => None,
    }
}
