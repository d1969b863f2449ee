//! Tracks raft links: one outbound connection to each known server, and one inbound connection from each.
//!
//! This state machine owns no connections. It receives events and decides what to dial, send and close. A link is used
//! once both sides have identified themselves. The dialler sends periodic heartbeats; a link on which they go
//! unanswered is closed and redialled.

mod targets;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use crate::base::id::ConnId;
use crate::base::rng::Rng;
use crate::base::time::Instant;

use self::targets::{DialState, REDIAL_MIN, Source, Target};

/// Timeout for the TLS handshake of an outbound link, and again for the first hello. The address is then redialled.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(3);
/// Time within which the peer of an inbound link must identify itself.
const HELLO_TIMEOUT: Duration = Duration::from_secs(10);
/// A link that came in and says nothing for so long is closed: its dialler is gone.
const SILENCE_MAX: Duration = Duration::from_secs(15);
/// Time for which a refused link stays open, so that the reason reaches the peer.
const REFUSED_LINGER: Duration = Duration::from_secs(1);
/// Delay before reconsidering an address whose server is already linked through another address.
const ALIAS_LOOK: Duration = Duration::from_secs(60);
/// Links that came in, at most.
const INCOMING_MAX: usize = 128;

/// Heartbeat timing of links, derived from the election timeout.
#[derive(Clone, Copy, Debug)]
pub(super) struct LinkTiming {
    /// Interval between heartbeats.
    pub(super) beat: Duration,
    /// A link without an answer for so long is dead.
    pub(super) dead: Duration,
}

impl LinkTiming {
    pub(in crate::server) fn of(election_timeout: Duration) -> LinkTiming {
        let beat = (election_timeout / 2).clamp(Duration::from_millis(100), Duration::from_millis(500));
        LinkTiming { beat, dead: (election_timeout * 2).max(Duration::from_secs(1)) }
    }
}

/// A link that this server dialled.
#[derive(Debug)]
struct Outgoing {
    address: Arc<str>,
    id: Option<String>,
    replica: u64,
    answered: Instant,
    beat_at: Instant,
    number: u64,
    /// Whether the link is being closed.
    over: bool,
}

/// A link that another server dialled.
#[derive(Debug)]
struct Incoming {
    id: Option<String>,
    replica: u64,
    deadline: Instant,
    /// Time at which this server last sent a heartbeat back.
    answered: Instant,
    over: bool,
}

/// Direction of a link and the identity of its peer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum LinkKind {
    /// An outbound link, with the peer's ID once it has identified itself.
    Outgoing(Option<String>),
    /// An inbound link, with the peer's ID once it has identified itself.
    Incoming(Option<String>),
}

/// An action that a link's timer requests.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum LinkAction {
    /// Dial this address.
    Dial(Arc<str>),
    /// End this link, for this reason.
    Close(ConnId, &'static str),
    /// Send a heartbeat with this number on this link.
    Beat(ConnId, u64),
}

/// All links, and the addresses to dial.
#[derive(Debug)]
pub(in crate::server) struct Links {
    pace: LinkTiming,
    rng: Rng,
    own_address: String,
    targets: BTreeMap<Arc<str>, Target>,
    outgoing: BTreeMap<ConnId, Outgoing>,
    incoming: BTreeMap<ConnId, Incoming>,
    /// The link to each server that can be used.
    by_id: BTreeMap<String, ConnId>,
    by_replica: BTreeMap<u64, ConnId>,
    /// Whether no more links are dialled or accepted.
    is_shut: bool,
    /// Whether an address of a configured name was given up without an answer.
    has_failed_trial: bool,
}

impl Links {
    pub(super) fn new(pace: LinkTiming, rng: Rng, own_address: &str) -> Links {
        Links {
            pace,
            rng,
            own_address: own_address.to_owned(),
            targets: BTreeMap::new(),
            outgoing: BTreeMap::new(),
            incoming: BTreeMap::new(),
            by_id: BTreeMap::new(),
            by_replica: BTreeMap::new(),
            is_shut: false,
            has_failed_trial: false,
        }
    }

    /// Whether nothing is to be dialled and nobody is connected.
    pub(super) fn is_empty(&self) -> bool {
        let is_itself = |target: &Target| matches!(target.state, DialState::Itself(_));
        self.targets.values().all(is_itself) && self.outgoing.is_empty() && self.incoming.is_empty()
    }

    // Events.

    /// Records that the connection to an address is open and in its TLS handshake.
    pub(in crate::server) fn on_dialled(&mut self, now: Instant, address: &Arc<str>, conn: ConnId) {
        if let Some(target) = self.targets.get_mut(address) {
            target.state = DialState::Underway(now, Some(conn));
        }
    }

    /// Registers an outbound link that is ready for its hello.
    pub(super) fn on_ready(&mut self, now: Instant, conn: ConnId, address: &Arc<str>) {
        if let Some(target) = self.targets.get_mut(address) {
            target.state = DialState::Up(conn);
        }
        let link = Outgoing {
            address: Arc::clone(address),
            id: None,
            replica: 0,
            answered: now,
            beat_at: now + self.pace.beat,
            number: 0,
            over: false,
        };
        self.outgoing.insert(conn, link);
    }

    pub(super) fn on_dial_failed(&mut self, now: Instant, address: &Arc<str>) {
        self.redial_later(now, address, false);
    }

    /// Registers an inbound link. Returns false if there are too many, or none is accepted any more.
    pub(super) fn on_accepted(&mut self, now: Instant, conn: ConnId) -> bool {
        if self.incoming.len() >= INCOMING_MAX || self.is_shut {
            return false;
        }
        let link = Incoming { id: None, replica: 0, deadline: now + HELLO_TIMEOUT, answered: now, over: false };
        self.incoming.insert(conn, link);
        true
    }

    /// Removes a closed link and schedules a redial. Returns the server's ID if this was the active link to it.
    pub(super) fn on_closed(&mut self, now: Instant, conn: ConnId, address: Option<&Arc<str>>) -> Option<String> {
        self.incoming.remove(&conn);
        let link = self.outgoing.remove(&conn);
        if let Some(address) = address {
            let settled = link.as_ref().is_some_and(|link| link.id.is_some());
            self.redial_later(now, address, settled);
        }
        let link = link?;
        let id = link.id.filter(|id| self.by_id.get(id) == Some(&conn))?;
        self.by_id.remove(&id);
        if self.by_replica.get(&link.replica) == Some(&conn) {
            self.by_replica.remove(&link.replica);
        }
        // Every address that is said to lead to it is tried at once.
        for (other, target) in &mut self.targets {
            if Some(other) != address
                && target.id.as_deref() == Some(id.as_str())
                && matches!(target.state, DialState::Idle(_))
            {
                target.state = DialState::Idle(now + self.rng.jitter(REDIAL_MIN));
            }
        }
        Some(id)
    }

    /// Returns the kind of a link, or `None` if it is unknown or closing.
    pub(super) fn kind(&self, conn: ConnId) -> Option<LinkKind> {
        if let Some(link) = self.outgoing.get(&conn) {
            return (!link.over).then(|| LinkKind::Outgoing(link.id.clone()));
        }
        let link = self.incoming.get(&conn)?;
        (!link.over).then(|| LinkKind::Incoming(link.id.clone()))
    }

    /// Returns the established inbound links.
    pub(super) fn inbound(&self) -> Vec<ConnId> {
        self.incoming.iter().filter(|(_, link)| link.id.is_some()).map(|(conn, _)| *conn).collect()
    }

    /// Returns the replica at the other end of an established inbound link.
    pub(super) fn sender(&self, conn: ConnId) -> Option<u64> {
        self.incoming.get(&conn).filter(|link| link.id.is_some()).map(|link| link.replica)
    }

    /// Establishes an outbound link whose peer has identified itself. Returns false if another link to that server
    /// exists.
    pub(super) fn settle_outgoing(&mut self, now: Instant, conn: ConnId, id: &str, replica: u64) -> bool {
        let Some(link) = self.outgoing.get_mut(&conn) else { return false };
        link.answered = now;
        if let Some(target) = self.targets.get_mut(&link.address) {
            target.id = Some(id.to_owned());
            (target.failures, target.refusals) = (0, 0);
        }
        if let Some(other) = self.by_id.get(id) {
            return *other == conn;
        }
        link.id = Some(id.to_owned());
        link.replica = replica;
        self.by_id.insert(id.to_owned(), conn);
        self.by_replica.insert(replica, conn);
        true
    }

    /// Establishes an inbound link whose peer has identified itself. Returns any older link from the same server, which
    /// the caller must close.
    pub(super) fn settle_incoming(&mut self, now: Instant, conn: ConnId, id: &str, replica: u64) -> Option<ConnId> {
        let same = |(other, link): (&ConnId, &Incoming)| {
            (*other != conn && !link.over && link.id.as_deref() == Some(id)).then_some(*other)
        };
        let older = self.incoming.iter().find_map(same);
        if let Some(link) = self.incoming.get_mut(&conn) {
            link.id = Some(id.to_owned());
            link.replica = replica;
            link.deadline = now + SILENCE_MAX;
        }
        older
    }

    /// Extends a link's deadline after bytes have arrived on it.
    pub(super) fn on_received(&mut self, now: Instant, conn: ConnId) {
        if let Some(link) = self.outgoing.get_mut(&conn) {
            link.answered = now;
        } else if let Some(link) = self.incoming.get_mut(&conn)
            && link.id.is_some()
            && !link.over
        {
            link.deadline = now + SILENCE_MAX;
        }
    }

    /// Whether to answer a frame on an inbound link with a heartbeat. Heartbeats are always answered. Other frames are
    /// answered if the last answer is old, because the dialler's heartbeats may be queued behind bulk data and it would
    /// consider a busy link dead.
    pub(super) fn answers(&mut self, now: Instant, conn: ConnId, is_beat: bool) -> bool {
        let is_due = |link: &&mut Incoming| is_beat || now.since(link.answered) >= self.pace.dead / 2;
        self.incoming.get_mut(&conn).filter(is_due).map(|link| link.answered = now).is_some()
    }

    /// Counts a refusal of an outbound link, which lengthens the delay before redialling.
    pub(super) fn on_refused(&mut self, conn: ConnId) {
        if let Some(link) = self.outgoing.get(&conn)
            && let Some(target) = self.targets.get_mut(&link.address)
        {
            target.refusals += 1;
        }
    }

    /// Marks an inbound link as refused. It closes after a delay that lets the reason arrive.
    pub(super) fn refuse(&mut self, now: Instant, conn: ConnId) {
        if let Some(link) = self.incoming.get_mut(&conn) {
            link.id = None;
            link.deadline = now + REFUSED_LINGER;
        }
    }

    /// Marks a link as closing, so that its frames are ignored.
    pub(super) fn mark_over(&mut self, conn: ConnId) {
        if let Some(link) = self.outgoing.get_mut(&conn) {
            link.over = true;
        }
        if let Some(link) = self.incoming.get_mut(&conn) {
            link.over = true;
        }
    }

    /// Stops dialling and accepting for good. Returns the open links, which the caller must close.
    pub(super) fn shut(&mut self) -> Vec<ConnId> {
        self.is_shut = true;
        self.targets.clear();
        self.outgoing.keys().chain(self.incoming.keys()).copied().collect()
    }

    /// Returns the number for an extra heartbeat on an outbound link.
    pub(super) fn next_beat_number(&mut self, conn: ConnId) -> u64 {
        let Some(link) = self.outgoing.get_mut(&conn) else { return u64::MAX };
        link.number += 1;
        link.number
    }

    // Queries.

    pub(super) fn timing(&self) -> LinkTiming {
        self.pace
    }

    /// Returns the established inbound link from a server.
    pub(super) fn inbound_from(&self, id: &str) -> Option<ConnId> {
        self.incoming.iter().find(|(_, link)| !link.over && link.id.as_deref() == Some(id)).map(|(conn, _)| *conn)
    }

    /// Whether a link to or from a server is established.
    pub(super) fn is_linked(&self, id: &str) -> bool {
        self.by_id.contains_key(id) || self.inbound_from(id).is_some()
    }

    /// The link to a server.
    pub(in crate::server) fn to_server(&self, id: &str) -> Option<ConnId> {
        self.by_id.get(id).copied()
    }

    /// The link to a replica.
    pub(in crate::server) fn to_replica(&self, replica: u64) -> Option<ConnId> {
        self.by_replica.get(&replica).copied()
    }

    /// The address that the link to a server was dialled at.
    pub(super) fn address_of(&self, conn: ConnId) -> Option<&Arc<str>> {
        self.outgoing.get(&conn).map(|link| &link.address)
    }

    /// Whether the configuration names the address of a server: the one that this link was dialled at, or one that was
    /// found to lead to it.
    pub(super) fn is_named(&self, conn: ConnId, id: &str) -> bool {
        let dialled = self.outgoing.get(&conn).and_then(|link| self.targets.get(&link.address));
        let mut up = self.targets.values().filter(|target| matches!(target.state, DialState::Up(_)));
        dialled.is_some_and(|target| target.source != Source::Learned)
            || up.any(|target| target.source != Source::Learned && target.id.as_deref() == Some(id))
    }

    /// All links that we dialled and that can be used.
    pub(in crate::server) fn usable(&self) -> Vec<ConnId> {
        self.by_id.values().copied().collect()
    }

    /// Returns the live outbound links and the established inbound links, on all of which this server has sent a hello.
    pub(super) fn with_hello_sent(&self) -> Vec<ConnId> {
        let dialled = self.outgoing.iter().filter(|(_, link)| !link.over).map(|(conn, _)| *conn);
        let answered = self.incoming.iter().filter(|(_, link)| !link.over && link.id.is_some()).map(|(conn, _)| *conn);
        dialled.chain(answered).collect()
    }

    /// Returns the number of links in both directions.
    #[cfg(test)]
    pub(super) fn count(&self) -> usize {
        self.outgoing.len() + self.incoming.len()
    }

    // Time.

    /// Returns the next deadline.
    pub(super) fn next(&self) -> Option<Instant> {
        let targets = self.targets.values().filter_map(|target| match target.state {
            DialState::Underway(since, Some(_)) => Some(since + SETTLE_TIMEOUT),
            _ => target.dial_at().filter(|_| self.is_wanted(target)),
        });
        let outgoing = self.outgoing.values().filter(|link| !link.over).map(|link| match link.id {
            Some(_) => link.beat_at.min(link.answered + self.pace.dead),
            None => link.answered + SETTLE_TIMEOUT,
        });
        let incoming = self.incoming.values().filter(|link| !link.over).map(|link| link.deadline);
        targets.chain(outgoing).chain(incoming).min()
    }

    /// Whether to dial an address, which is so unless its server is already linked.
    fn is_wanted(&self, target: &Target) -> bool {
        target.id.as_ref().is_none_or(|id| !self.by_id.contains_key(id))
    }

    /// Makes a heartbeat due on every outbound link.
    pub(super) fn beat_now(&mut self, now: Instant) {
        for link in self.outgoing.values_mut() {
            link.beat_at = now;
        }
    }

    /// Returns the actions whose deadlines have passed.
    pub(super) fn due(&mut self, now: Instant) -> Vec<LinkAction> {
        let mut wants = Vec::new();
        for (address, target) in &mut self.targets {
            match target.state {
                _ if target.dial_at().is_some_and(|at| at <= now) => {
                    let wanted = target.id.as_ref().is_none_or(|id| !self.by_id.contains_key(id));
                    if wanted {
                        target.state = DialState::Underway(now, None);
                        wants.push(LinkAction::Dial(Arc::clone(address)));
                    } else {
                        target.state = DialState::Idle(now + ALIAS_LOOK);
                    }
                }
                DialState::Underway(since, Some(conn)) if since + SETTLE_TIMEOUT <= now => {
                    // The address is redialled once the close is reported.
                    target.state = DialState::Underway(now, Some(conn));
                    wants.push(LinkAction::Close(conn, "no handshake in time"));
                }
                _ => {}
            }
        }
        for (conn, link) in self.outgoing.iter_mut().filter(|(_, link)| !link.over) {
            let (limit, why) = match link.id {
                Some(_) => (self.pace.dead, "no answer in time"),
                None => (SETTLE_TIMEOUT, "no hello in time"),
            };
            if link.answered + limit <= now {
                link.over = true;
                wants.push(LinkAction::Close(*conn, why));
            } else if link.id.is_some() && link.beat_at <= now {
                link.number += 1;
                link.beat_at = now + self.pace.beat;
                wants.push(LinkAction::Beat(*conn, link.number));
            }
        }
        for (conn, link) in &mut self.incoming {
            if !link.over && link.deadline <= now {
                link.over = true;
                wants.push(LinkAction::Close(*conn, "nothing heard in time"));
            }
        }
        wants
    }
}

#[cfg(test)]
mod tests;
