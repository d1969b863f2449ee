//! Registers the node, keeps it alive with heartbeats, and finds out whether another machine holds it.
//!
//! The servers refuse a machine whose boot ID is not the node's, unless the node is down. That machine then calls the
//! holder through the servers. If the holder answers, this machine is a clone. If it stays silent, this machine has
//! rebooted and takes the node over.
//!
//! **Invariant:** a process that knows itself to be a clone never takes the node over, not even while the node is down.
//! The clone would otherwise attract the traffic of a machine that is only restarting.

use std::time::Duration;

use log::Level;

use crate::api::auth::identity::introduction_has_expired;
use crate::base::backoff::Backoff;
use crate::base::health::Condition;
use crate::base::time::Instant;
use crate::conn::Refusal;
use crate::wire::body::node_agent::{Claimant, NODE_HELD};
use crate::wire::body::node_call::NodeUpdateResponse;
use crate::wire::class::{Class, ErrorKind};
use crate::wire::methods::{self, RpcMethod};
use crate::wire::msgpack::Msg;

use super::requests::{HostInfo, decode};
use super::step::{Action, Channel, REFUSED, Step, UNAVAILABLE, wording};

/// Time allowed for a registration, for a heartbeat, for the holder's answer, and for the last heartbeat of a process.
const REGISTER_LIMIT: Duration = Duration::from_secs(10);
const HEARTBEAT_LIMIT: Duration = Duration::from_secs(5);
const ASK_LIMIT: Duration = Duration::from_secs(3);
const LEAVE_LIMIT: Duration = Duration::from_secs(1);
/// Longest time by which a heartbeat precedes the end of its TTL.
const EARLY_MAX: Duration = Duration::from_secs(2);
/// Shortest TTL that is followed, which keeps a faulty reply from causing a busy loop.
const TTL_MIN: Duration = Duration::from_millis(20);
/// Longest delay of a process's first heartbeat. It corrects the last one of the previous process, if that came late.
const FIRST_HEARTBEAT_MAX: Duration = Duration::from_secs(5);
/// Longest interval between registrations. They write nothing unless the servers' copy differs, as after a restore.
const REFRESH_MAX: Duration = Duration::from_secs(360);
/// Time for which the holder must be silent before the first takeover. It grows with each takeover, up to the maximum,
/// so that two machines that cannot be called do not keep taking the node from each other.
const TAKEOVER_DELAY_MIN: Duration = Duration::from_secs(10);
const TAKEOVER_DELAY_MAX: Duration = Duration::from_secs(3600);
/// Longest interval at which a clone checks whether the node is still held.
const CLONE_POLL_MAX: Duration = Duration::from_secs(30);
/// Time for which the holder reports a clone after its last query.
const CLONE_LINGER: Duration = Duration::from_secs(90);

const NOT_REGISTERED: &str = "node_not_registered";

/// The relation of this machine to its node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Standing {
    #[default]
    Unregistered,
    Holder,
    /// The node has another boot ID, whose machine has been asked in vain for this long.
    Contested(Duration),
    /// Another running machine holds the node.
    Clone,
}

/// A call in [`Channel::Node`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Request {
    Register { takes_over: bool },
    Heartbeat,
    AskHolder,
}

/// The news in a successful registration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Registered {
    /// Whether the health that the servers have stored is from before an outage or a reboot.
    pub(super) is_health_stale: bool,
}

/// The state machine of the node's registration.
#[derive(Debug, Default)]
pub(super) struct Registration {
    standing: Standing,
    in_flight: Option<Request>,
    register_at: Option<Instant>,
    /// The next heartbeat or query, and its time.
    next_call: Option<(Request, Instant)>,
    /// Time from which the node may be down. It is then registered again instead of being revived by a heartbeat.
    lapses_at: Instant,
    /// Whether the node is down and its heartbeat waits, so that no instance is listed with an outdated health.
    awaits_publication: bool,
    /// Whether this process has ever registered the node.
    has_registered: bool,
    /// Number of times that this process has taken its node back, and the time of the last.
    takeovers: (u32, Instant),
    backoff: Backoff,
    refusals: Backoff,
    /// The servers' reason for refusing the last registration.
    refusal: Option<Refusal>,
    /// The error of the last call, if it failed otherwise.
    failure: Option<String>,
    /// Time at which a clone of this machine last asked for the holder.
    clone_seen_at: Option<Instant>,
}

impl Registration {
    pub(super) fn is_holder(&self) -> bool {
        self.standing == Standing::Holder
    }

    /// Whether the agent sends pings. A process that has just restarted does so before it has registered.
    pub(super) fn sends_pings(&self) -> bool {
        self.is_holder() || (self.standing == Standing::Unregistered && self.refusal.is_none())
    }

    /// Sends the next heartbeat by this time at the latest.
    pub(super) fn hasten_heartbeat(&mut self, latest: Instant) {
        if let (Standing::Holder, Some((Request::Heartbeat, at))) = (self.standing, &mut self.next_call) {
            *at = latest.min(*at);
        }
    }

    /// Whether the call in flight is a heartbeat.
    pub(super) fn awaits_heartbeat(&self) -> bool {
        self.in_flight == Some(Request::Heartbeat)
    }

    /// Returns the time at which to call [`Registration::on_due`].
    pub(super) fn due(&self) -> Option<Instant> {
        let call_at = self.next_call.filter(|_| !self.awaits_publication).map(|(_, at)| at);
        self.register_at.into_iter().chain(call_at).min().filter(|_| self.in_flight.is_none())
    }

    /// Registers the node at this time, because its description has changed.
    pub(super) fn on_info_changed(&mut self, at: Instant) {
        if matches!(self.standing, Standing::Unregistered | Standing::Holder) {
            self.register_at = Some(at);
        }
    }

    /// Notes the end of a publication. Only servers that accept one skip an unchanged registration, so only those get
    /// periodic ones.
    pub(super) fn on_published(&mut self, step: &mut Step<'_>, result: Result<(), &Refusal>) {
        self.awaits_publication = false;
        match result {
            _ if !self.is_holder() => {}
            Ok(()) if self.register_at.is_none() => self.register_at = Some(step.within(REFRESH_MAX)),
            // A heartbeat confirms this in the channel in which the standing changes.
            Err(Refusal { kind: ErrorKind::NodeHeld | ErrorKind::NodeNotFound, .. }) => {
                self.next_call = Some((Request::Heartbeat, step.now));
            }
            _ => {}
        }
    }

    fn takeover_delay(&self) -> Duration {
        TAKEOVER_DELAY_MIN.saturating_mul(1 << (2 * self.takeovers.0.min(8))).min(TAKEOVER_DELAY_MAX)
    }

    /// Sends the call that is due.
    pub(super) fn on_due(&mut self, step: &mut Step<'_>, info: HostInfo<'_>) {
        let now = step.now;
        if self.due().is_none_or(|at| at > now) {
            return;
        }
        let has_lapsed = self.is_holder() && self.lapses_at < now && self.refusal.is_none();
        let request = if has_lapsed || self.register_at.is_some_and(|at| at <= now) {
            self.register_at = None;
            let takes_over = matches!(self.standing, Standing::Contested(silence) if silence >= self.takeover_delay());
            Request::Register { takes_over }
        } else {
            self.next_call.take().map_or(Request::Heartbeat, |(request, _)| request)
        };
        let (method, body, limit) = match request {
            Request::Register { takes_over } => {
                (methods::NodeRegister::NAME, info.registration(self.token(step, info), takes_over), REGISTER_LIMIT)
            }
            Request::Heartbeat => (methods::NodeUpdateStatus::NAME, info.heartbeat(false), HEARTBEAT_LIMIT),
            Request::AskHolder => (methods::NodeHolder::NAME, info.holder_query(), ASK_LIMIT),
        };
        self.in_flight = Some(request);
        step.actions.push(Action::Call { channel: Channel::Node, method, body, limit });
    }

    /// Returns the token of a registration: the introduction token until it has been used or has expired, and then the
    /// node's secret.
    fn token<'f>(&self, step: &Step<'_>, info: HostInfo<'f>) -> &'f str {
        let introduction = info.setup.intro_token.as_ref().filter(|_| !self.has_registered);
        let usable = introduction.filter(|token| !introduction_has_expired(&token.0, step.wall));
        &usable.unwrap_or(&info.setup.secret).0
    }

    /// Tells the servers that the agent is stopping.
    pub(super) fn leave(&self, step: &mut Step<'_>, info: HostInfo<'_>) {
        if self.is_holder() {
            let body = info.heartbeat(true);
            step.actions.push(Action::Call {
                channel: Channel::Leave,
                method: methods::NodeUpdateStatus::NAME,
                body,
                limit: LEAVE_LIMIT,
            });
        }
    }

    /// Handles the result of the call in flight.
    pub(super) fn on_answer(
        &mut self,
        step: &mut Step<'_>,
        info: HostInfo<'_>,
        result: Result<&[u8], &Refusal>,
    ) -> Option<Registered> {
        let request = self.in_flight.take()?;
        if request == Request::AskHolder {
            self.on_holder_answer(step, info, result);
            return None;
        }
        let reply: NodeUpdateResponse = decode(result).inspect_err(|error| self.on_error(step, request, error)).ok()?;
        self.backoff.reset();
        self.failure = None;
        let ttl = Duration::from_nanos(u64::try_from(reply.heartbeat_ttl).unwrap_or(0));
        match request {
            Request::Register { takes_over } => return Some(self.on_registered(step, info, ttl, takes_over)),
            _ if self.is_holder() => self.schedule_heartbeat(step.now, ttl, Duration::MAX),
            // A restore has given the node back to this machine.
            _ => self.start_over(step),
        }
        None
    }

    fn schedule_heartbeat(&mut self, now: Instant, ttl: Duration, at_latest: Duration) {
        let ttl = ttl.max(TTL_MIN);
        self.next_call = Some((Request::Heartbeat, now + (ttl - (ttl / 4).min(EARLY_MAX)).min(at_latest)));
        self.lapses_at = now + ttl + EARLY_MAX;
    }

    fn on_registered(&mut self, step: &mut Step<'_>, info: HostInfo<'_>, ttl: Duration, took_over: bool) -> Registered {
        // A node that is down gets no TTL.
        let is_down = ttl.is_zero();
        if !self.is_holder() {
            let (setup, address) = (info.setup, info.address);
            let news = if took_over { "node taken over from a silent holder" } else { "node registered" };
            step.log(Level::Info, format!("{news}: node_id={} name={:?} address={address}", setup.id, setup.name));
        }
        self.schedule_heartbeat(step.now, ttl, if self.has_registered { Duration::MAX } else { FIRST_HEARTBEAT_MAX });
        if is_down {
            // The publication may be slow, and another registration would not revive the node.
            self.lapses_at = step.now + REFRESH_MAX;
        }
        if took_over && self.has_registered {
            self.takeovers = (self.takeovers.0.saturating_add(1), step.now);
        } else if step.now.since(self.takeovers.1) > 2 * TAKEOVER_DELAY_MAX {
            // A rival would have come back by now.
            self.takeovers.0 = 0;
        }
        (self.standing, self.has_registered, self.awaits_publication) = (Standing::Holder, true, is_down);
        self.refusal = None;
        self.refusals.reset();
        step.actions.push(Action::OpenSession);
        Registered { is_health_stale: is_down || took_over }
    }

    /// Registers the node anew, after a short delay that spreads the registrations of a fleet.
    fn start_over(&mut self, step: &mut Step<'_>) {
        step.actions.push(Action::CloseSession);
        (self.standing, self.next_call, self.awaits_publication) = (Standing::Unregistered, None, false);
        self.register_at = Some(step.back_off(&mut self.backoff, UNAVAILABLE));
    }

    fn on_error(&mut self, step: &mut Step<'_>, request: Request, error: &Refusal) {
        let text = &error.text;
        let is_heartbeat = request == Request::Heartbeat;
        if error.kind == ErrorKind::NodeHeld {
            if matches!(self.standing, Standing::Unregistered | Standing::Holder) {
                step.log(Level::Info, format!("{NODE_HELD}: asking the holder"));
                step.actions.push(Action::CloseSession);
                self.standing = Standing::Contested(Duration::ZERO);
            }
            (self.register_at, self.refusal, self.failure, self.awaits_publication) = (None, None, None, false);
            self.next_call = Some((Request::AskHolder, step.now));
        } else if is_heartbeat && matches!(error.kind, ErrorKind::NodeNotFound | ErrorKind::Denied) {
            step.log(Level::Warn, format!("the servers have lost the node, registering it again: error={text:?}"));
            self.start_over(step);
        } else if !is_heartbeat && error.class == Class::Refused {
            if self.refusal.replace(error.clone()).is_none_or(|last| wording(&last.text) != wording(text)) {
                step.log(Level::Error, format!("the servers refuse to register the node: error={text:?}"));
            }
            // A holder goes on sending heartbeats for its previous registration.
            let at = step.back_off(&mut self.refusals, REFUSED);
            self.register_at.get_or_insert(at);
        } else {
            if self.failure.replace(text.clone()).is_none() {
                step.log(Level::Warn, format!("the node's registration or heartbeat failed: error={text:?}"));
            }
            let at = step.back_off(&mut self.backoff, UNAVAILABLE);
            if is_heartbeat || self.is_holder() {
                self.next_call = Some((Request::Heartbeat, at));
            }
            if !is_heartbeat {
                self.register_at = Some(at);
            }
        }
    }

    fn on_holder_answer(&mut self, step: &mut Step<'_>, info: HostInfo<'_>, result: Result<&[u8], &Refusal>) {
        let holder = result.ok().and_then(|body| Claimant::from_bytes(body).ok());
        // This machine's own session may not have closed yet.
        if let Some(holder) = holder.filter(|holder| holder.boot_id != info.setup.boot_id)
            && std::mem::replace(&mut self.standing, Standing::Clone) != Standing::Clone
        {
            let node = format!("node_id={} holder={:?}", info.setup.id, holder.address);
            step.log(Level::Error, format!("this machine is a clone of the one that holds its node: {node}"));
        }
        let Standing::Contested(silence) = self.standing else {
            self.next_call = Some((Request::Heartbeat, step.within(CLONE_POLL_MAX)));
            return;
        };
        // Only the time of queries counts, so that an outage of the servers is not taken for the holder's silence.
        let pause = self.takeover_delay() / 10;
        let silence = match result {
            Err(error) if error.kind == ErrorKind::NoPathToNode => silence + pause,
            // The call may have been given up before its limit.
            Err(error) if error.class == Class::Broken => silence + pause + ASK_LIMIT / 2,
            _ => Duration::ZERO,
        };
        self.standing = Standing::Contested(silence);
        let is_silent = !silence.is_zero();
        self.register_at =
            Some(if is_silent { step.now + pause } else { step.back_off(&mut self.backoff, UNAVAILABLE) });
    }

    /// Notes that a machine has asked for the holder of the node.
    pub(super) fn on_claim(&mut self, step: &mut Step<'_>, info: HostInfo<'_>, claimant: &Claimant) {
        if claimant.boot_id != info.setup.boot_id
            && self.clone_seen_at.replace(step.now).is_none_or(|at| step.now - at >= CLONE_LINGER)
        {
            let node = format!("node_id={} clone={:?}", info.setup.id, claimant.address);
            step.log(Level::Warn, format!("a clone of this machine claims its node: {node}"));
        }
    }

    /// Returns the condition that will last until an operator acts, if any.
    pub(super) fn fault(&self, now: Instant) -> Option<Condition> {
        let remedy = "on the clone, stop the agent, empty the directory node.state_dir and start the agent again; if it \
                      is enrolled, instead run \"holdfast join --reset --name NAME\" with a join token";
        if self.standing == Standing::Clone {
            let cause = "this machine is a clone of another that holds its node, so its services are not published";
            return Some(Condition::degraded("node_cloned", cause, remedy));
        }
        if let Some(refusal) = &self.refusal {
            let remedy = match refusal.kind {
                ErrorKind::Denied => {
                    "check that the agent's certificate is for client.REGION.nomad, and node.intro_token_file"
                }
                _ => "see the log for their reason",
            };
            return Some(Condition::degraded(NOT_REGISTERED, "the servers refuse to register the node", remedy));
        }
        let cause = "a clone of this machine claims its node, and is refused; the log has its address";
        self.clone_seen_at
            .filter(|at| now - *at < CLONE_LINGER)
            .map(|_| Condition::degraded("node_cloned", cause, remedy))
    }

    /// Returns the condition that may end by itself, if any.
    pub(super) fn delay(&self) -> Option<Condition> {
        let (cause, remedy) = match self.standing {
            _ if self.refusal.is_some() => return None,
            Standing::Contested(_) => (NODE_HELD, "wait: this machine takes the node over if the holder stays silent"),
            Standing::Unregistered => ("the node is not registered yet", "see the log for the reason"),
            Standing::Holder if self.failure.is_some() => ("the node's heartbeats fail", "see the log for the reason"),
            Standing::Holder | Standing::Clone => return None,
        };
        Some(not_registered(cause, remedy))
    }
}

/// Returns the condition of a node that the servers do not have.
pub(crate) fn not_registered(cause: &str, remedy: &str) -> Condition {
    Condition::degraded(NOT_REGISTERED, cause, remedy)
}
