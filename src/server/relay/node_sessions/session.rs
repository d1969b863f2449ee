//! The state machine of one node's session: which server to dial, when to give up an attempt, and when to let go of
//! the previous connection.
//!
//! **Invariant:** a working connection is given up only after another server has accepted the node's introduction.

use std::sync::Arc;
use std::time::Duration;

use crate::api::ProvenNode;
use crate::base::backoff::Backoff;
use crate::base::id::ConnId;
use crate::base::rng::Rng;
use crate::base::time::Instant;
use crate::base::uuid::is_uuid;
use crate::server::forwarding::node_proof::is_better;
use crate::server::moves::{Move, MoveKind};

/// Bounds of the exponential backoff between attempts.
pub(super) const RETRY_MIN: Duration = Duration::from_millis(50);
pub(super) const RETRY_MAX: Duration = Duration::from_secs(5);
/// Interval at which a session looks for a server while there is none to dial.
pub(super) const NO_SERVER_WAIT: Duration = Duration::from_millis(500);
/// Time allowed for the dial, the TLS handshake and the introduction together.
pub(super) const ATTEMPT_LIMIT: Duration = Duration::from_secs(3);
/// Largest multiple of [`ATTEMPT_LIMIT`]. The limit grows after repeated timeouts, so that slow servers are reached.
const LIMIT_FACTOR_MAX: u32 = 4;
/// Time that a connection must last to reset the backoff, since a server may accept sessions and drop them at once.
pub(super) const STABLE_AFTER: Duration = Duration::from_secs(5);
/// Time within which all servers are expected to learn of a registration.
const REPLICATION_LAG_MAX: Duration = Duration::from_secs(60);
/// Time for which a node that has shown only its identity may yet show its secret before the first attempt. An agent
/// asks for its allocations, with the secret, as soon as a heartbeat has succeeded.
const SECRET_WAIT: Duration = Duration::from_millis(500);
/// Error of an attempt or introduction that has reached its limit.
const TIMED_OUT: &str = "no answer in time";

/// An action that a session asks its owner to perform.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Action {
    /// Dial this server.
    Dial(Arc<str>),
    /// Tell the server on this connection which node it leads to.
    Introduce(ConnId),
    /// Close this connection at once.
    Close(ConnId),
    /// Close this connection once the calls on it have ended.
    Retire(ConnId),
    /// Report that an attempt at this server has failed, as part of a move unless the session was never open.
    Failed { moving: Option<Move>, to: Arc<str>, error: String },
    /// Report that a move has ended at this server.
    Arrived { moving: Move, to: Arc<str> },
}

/// The context in which a session handles one event.
pub(super) struct Step<'a> {
    pub(super) now: Instant,
    pub(super) rng: &'a mut Rng,
    /// Time after which a session that still has its connection stops trying to move.
    pub(super) transfer_timeout: Duration,
    pub(super) actions: Vec<Action>,
}

/// A connection on which a server has accepted the node's introduction.
#[derive(Debug)]
struct Link {
    conn: ConnId,
    to: Arc<str>,
    since: Instant,
    /// Whether a repeated introduction is in flight.
    is_introducing: bool,
}

/// A connection that is being dialled or introduced.
#[derive(Debug)]
struct Attempt {
    to: Arc<str>,
    /// `None` until the dial has succeeded.
    conn: Option<ConnId>,
}

/// The session of one node.
#[derive(Debug)]
pub(super) struct NodeSession {
    /// The node and its secret, or else its most recent identity.
    pub(super) node: ProvenNode,
    /// The time until which a server may not know of the node's last registration through this relay.
    pub(super) registration_counts_until: Instant,
    link: Option<Link>,
    attempt: Option<Attempt>,
    /// The deadline of the attempt or introduction in progress, or else the time of the next attempt.
    due: Option<Instant>,
    /// Set from when a link is lost or is to be left until another takes its place.
    moving: Option<Move>,
    /// The servers that have failed this session, the most recent last. This is not their reachability: a server
    /// may refuse one node and serve all other calls.
    failed: Vec<Arc<str>>,
    /// Failures since the session last had a stable link.
    backoff: Backoff,
    /// Attempts that have timed out since the last success.
    timeouts: u32,
    /// Whether the node has registered since it was introduced.
    is_outdated: bool,
}

impl NodeSession {
    /// Creates a session whose first attempt is due at once, if the node has shown its secret.
    pub(super) fn new(now: Instant, node: ProvenNode) -> NodeSession {
        let due = Some(if is_uuid(&node.secret_id) { now } else { now + SECRET_WAIT });
        NodeSession {
            node,
            registration_counts_until: now,
            link: None,
            attempt: None,
            due,
            moving: None,
            failed: Vec::new(),
            backoff: Backoff::default(),
            timeouts: 0,
            is_outdated: false,
        }
    }

    /// Returns the time at which to call [`NodeSession::on_due`].
    pub(super) fn due(&self) -> Option<Instant> {
        self.due
    }

    /// Returns the server that can reach the node.
    pub(super) fn server(&self) -> Option<&Arc<str>> {
        self.link.as_ref().map(|link| &link.to)
    }

    /// Returns the server that is being dialled or introduced to.
    pub(super) fn target(&self) -> Option<&Arc<str>> {
        self.attempt.as_ref().map(|attempt| &attempt.to)
    }

    /// Whether no server can reach the node, for a reason other than that the session is new.
    pub(super) fn is_failing(&self) -> bool {
        self.link.is_none() && self.backoff.failures > 0
    }

    /// Whether the session is replacing a connection, so that the servers have known the node for some time.
    pub(super) fn is_moving(&self) -> bool {
        self.moving.is_some()
    }

    /// Returns the session's connections.
    pub(super) fn conns(&self) -> impl Iterator<Item = ConnId> {
        self.link.as_ref().map(|link| link.conn).into_iter().chain(self.attempt_conn())
    }

    fn attempt_conn(&self) -> Option<ConnId> {
        self.attempt.as_ref()?.conn
    }

    /// Starts the next attempt, or fails the one that is overdue. `alive` has the preferred server last.
    pub(super) fn on_due(&mut self, step: &mut Step<'_>, alive: &[Arc<str>]) {
        self.due = None;
        if self.attempt.is_some() {
            self.timeouts = self.timeouts.saturating_add(1);
            self.fail_attempt(step, TIMED_OUT);
        } else if self.link.is_none() || self.moving.is_some() {
            self.begin_attempt(step, alive);
        } else {
            self.drop_link(step);
        }
    }

    /// Returns the time at which a move away from a working link is given up.
    fn move_deadline(&self, step: &Step<'_>) -> Option<Instant> {
        self.link.as_ref().and(self.moving.as_ref()).map(|moving| moving.since + step.transfer_timeout)
    }

    /// Sets the next timeout, but not later than the end of a move.
    fn wait(&mut self, step: &Step<'_>, time: Duration) {
        let at = step.now + time;
        self.due = Some(self.move_deadline(step).map_or(at, |deadline| deadline.min(at)));
    }

    fn begin_attempt(&mut self, step: &mut Step<'_>, alive: &[Arc<str>]) {
        if self.move_deadline(step).is_some_and(|deadline| deadline <= step.now) {
            let error = "no other server took the session in time".to_owned();
            step.actions.extend(self.server().cloned().map(|to| Action::Failed {
                moving: self.moving.take(),
                to,
                error,
            }));
            return self.introduce_again(step);
        }
        self.failed.retain(|server| alive.contains(server));
        let others = alive.iter().rev().filter(|server| self.server() != Some(server));
        // A server that has not failed sorts first, then the one that failed longest ago.
        let Some(to) = others.min_by_key(|server| self.failed.iter().position(|failed| failed == *server)) else {
            return self.wait(step, NO_SERVER_WAIT);
        };
        step.actions.push(Action::Dial(Arc::clone(to)));
        self.attempt = Some(Attempt { to: Arc::clone(to), conn: None });
        self.wait(step, ATTEMPT_LIMIT * self.timeouts.clamp(1, LIMIT_FACTOR_MAX));
    }

    fn fail_attempt(&mut self, step: &mut Step<'_>, error: &str) {
        let Some(Attempt { to, conn }) = self.attempt.take() else { return };
        step.actions.extend(conn.map(Action::Close));
        step.actions.push(Action::Failed { moving: self.moving.clone(), to: Arc::clone(&to), error: error.to_owned() });
        self.back_off(step, to);
    }

    /// Schedules the next attempt after a failure of the server at `to`.
    fn back_off(&mut self, step: &mut Step<'_>, to: Arc<str>) {
        self.failed.retain(|server| *server != to);
        self.failed.push(to);
        let time = self.backoff.next_delay(RETRY_MIN..=RETRY_MAX, step.rng);
        if self.attempt.is_none() {
            self.wait(step, time);
        }
    }

    /// Clears the record of failures if the link has proven to be stable.
    fn forgive(&mut self, now: Instant) {
        if self.moving.is_none() && self.link.as_ref().is_some_and(|link| now.since(link.since) >= STABLE_AFTER) {
            self.backoff.reset();
            self.failed.clear();
        }
    }

    /// Gives up a link over which the server may no longer reach the node, and schedules its replacement.
    fn drop_link(&mut self, step: &mut Step<'_>) {
        self.forgive(step.now);
        let Some(Link { conn, to, .. }) = self.link.take() else { return };
        step.actions.push(Action::Retire(conn));
        self.moving.get_or_insert(Move { kind: MoveKind::NodeSession, from: Arc::clone(&to), since: step.now });
        self.back_off(step, to);
    }

    /// Takes a connection that was dialled to `to`, or closes it if its attempt has been given up.
    pub(super) fn on_dialled(&mut self, step: &mut Step<'_>, to: &str, conn: ConnId) {
        match &mut self.attempt {
            Some(attempt) if *attempt.to == *to && attempt.conn.is_none() => attempt.conn = Some(conn),
            _ => step.actions.push(Action::Close(conn)),
        }
    }

    pub(super) fn on_dial_failed(&mut self, step: &mut Step<'_>, to: &str, error: &str) {
        if self.attempt.as_ref().is_some_and(|attempt| *attempt.to == *to && attempt.conn.is_none()) {
            self.fail_attempt(step, error);
        }
    }

    /// Introduces the node on a connection that has become ready.
    pub(super) fn on_ready(&mut self, step: &mut Step<'_>, conn: ConnId) {
        if self.attempt_conn() == Some(conn) {
            // The link stays outdated if this attempt fails.
            self.is_outdated &= self.link.is_some();
            step.actions.push(Action::Introduce(conn));
        }
    }

    /// Handles the server's verdict on an introduction.
    pub(super) fn on_introduced(&mut self, step: &mut Step<'_>, conn: ConnId, result: Result<(), &str>) {
        if let Err(error) = result {
            return self.on_ended(step, conn, error);
        }
        if let Some(Attempt { to, .. }) = self.attempt.take_if(|attempt| attempt.conn == Some(conn)) {
            let link = Link { conn, to: Arc::clone(&to), since: step.now, is_introducing: false };
            step.actions.extend(self.link.replace(link).map(|old| Action::Retire(old.conn)));
            step.actions.extend(self.moving.take().map(|moving| Action::Arrived { moving, to }));
            (self.due, self.timeouts) = (None, 0);
        } else if let Some(link) = self.link.as_mut().filter(|link| link.conn == conn) {
            link.is_introducing = false;
            self.due = self.due.filter(|_| self.moving.is_some());
        }
        self.introduce_again(step);
    }

    /// Handles a connection that has closed, or whose server is going away.
    pub(super) fn on_ended(&mut self, step: &mut Step<'_>, conn: ConnId, error: &str) {
        if self.attempt_conn() == Some(conn) {
            self.fail_attempt(step, error);
        } else if self.link.as_ref().is_some_and(|link| link.conn == conn) {
            self.drop_link(step);
        }
    }

    /// Takes a credential that a server has accepted from the node. A secret ends the backoff of a session that has
    /// only had an identity, which may be what the servers refuse.
    pub(super) fn on_proven(&mut self, step: &mut Step<'_>, node: ProvenNode) {
        if is_better(&node, &self.node) && self.link.is_none() {
            self.backoff.failures = self.backoff.failures.min(1);
            self.due = if self.attempt.is_some() { self.due } else { Some(step.now) };
        }
        if !is_better(&self.node, &node) {
            self.node = node;
        }
    }

    /// Repeats the introduction after the node has registered. A holdfast server ties no connection to a node that it
    /// does not know, and unties the connections of one that is purged.
    pub(super) fn on_registered(&mut self, step: &mut Step<'_>) {
        (self.is_outdated, self.registration_counts_until) = (true, step.now + REPLICATION_LAG_MAX);
        self.introduce_again(step);
    }

    fn introduce_again(&mut self, step: &mut Step<'_>) {
        if self.is_outdated
            && self.moving.is_none()
            && let Some(link) = self.link.as_mut().filter(|link| !link.is_introducing)
        {
            (self.is_outdated, link.is_introducing) = (false, true);
            step.actions.push(Action::Introduce(link.conn));
            self.due = Some(step.now + ATTEMPT_LIMIT * LIMIT_FACTOR_MAX);
        }
    }

    /// Moves the session away from the servers that match `is_left`, and gives up an attempt at one of them.
    pub(super) fn leave(&mut self, step: &mut Step<'_>, is_left: impl Fn(&str) -> bool) {
        if self.target().is_some_and(|to| is_left(to)) {
            self.fail_attempt(step, "the server is being left");
        }
        if let Some(from) = self.server().filter(|to| self.moving.is_none() && is_left(to)).cloned() {
            self.forgive(step.now);
            self.moving = Some(Move { kind: MoveKind::NodeSession, from, since: step.now });
            self.due = Some(step.now);
        }
    }
}
