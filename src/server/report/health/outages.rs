//! Detects that calls keep failing for reasons that are not the caller's, whatever the cause.
//!
//! A *streak* is a series of such failures with no success between them. A call that hangs counts as failing. To keep
//! the cost per call constant, only one waiting call of each kind is watched.
//!
//! A load balancer sends no calls to a server that is unavailable, so no success would ever end the streak. The server
//! therefore probes the leader itself until a probe succeeds.

use std::time::Duration;

use crate::api::outcome::ReplyResult;
use crate::api::{Access, Weight};
use crate::base::health::Condition;
use crate::base::id::CallId;
use crate::base::time::Instant;
use crate::forward::outbound::{OutboundRequest, Ticket};
use crate::server::context::ServerContext;
use crate::server::forwarding::{Forwarding, Purpose};
use crate::server::tables::calls::{ActiveCall, Calls, Step};
use crate::wire::class::{Class, ErrorCode, ErrorKind};
use crate::wire::methods::{self, RpcMethod};
use crate::wire::patch::{Patch, patched};

use super::GRACE;

/// Time after which a call that does not ask to wait counts as hanging.
const HANGING: Duration = Duration::from_secs(1);
/// Time without a failure after which a streak is over.
const LINGER: Duration = Duration::from_secs(10);
/// Time without a failure after which a successful probe ends a streak.
const QUIET: Duration = Duration::from_secs(2);
/// Minimum interval between probes, and the time limit of one.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
const PROBE_LIMIT: Duration = Duration::from_secs(3);

/// The kinds of calls, which can fail independently of each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Write,
    LeaderRead,
    /// A read that this replica serves once it has caught up with the leader.
    ConsistentRead,
}

impl Kind {
    /// Returns the kind of a call, or `None` if its outcome says nothing about this server.
    fn of(call: &ActiveCall, region: &str) -> Option<Kind> {
        let (fields, method) = (&call.fields, call.query.method);
        match method.access {
            _ if !fields.region.is_empty() && fields.region != region => None,
            Access::Local | Access::AnyServer => None,
            Access::Write => Some(Kind::Write),
            Access::Read | Access::LocalRegion if fields.consistent => Some(Kind::ConsistentRead),
            Access::Read | Access::LocalRegion => (!fields.allow_stale).then_some(Kind::LeaderRead),
        }
    }
}

/// Whether a call is normally answered at once.
fn is_quick(call: &ActiveCall) -> bool {
    let name = call.query.method.name;
    let changes_cluster = name.starts_with("Operator.") || name.starts_with("Keyring.");
    !call.may_wait() && !changes_cluster
}

/// Whether a call's duration alone can show that it hangs. A heavy one may just have much to do.
fn is_watchable(call: &ActiveCall) -> bool {
    is_quick(call) && call.query.method.weight == Weight::Light
}

/// Whether a call waits for the leader or the log.
fn is_waiting(call: &ActiveCall) -> bool {
    matches!(
        call.step(),
        Step::Held { .. }
            | Step::CatchingUp { .. }
            | Step::Forwarded(_)
            | Step::Sharing { .. }
            | Step::Merged { .. }
            | Step::Proposing(_)
    )
}

/// The start of the first failure and the time of the latest.
#[derive(Clone, Copy, Debug)]
struct Streak {
    since: Instant,
    latest: Instant,
}

/// The recent failures of one kind.
#[derive(Debug, Default)]
struct Failures {
    streak: Option<Streak>,
    succeeded_at: Instant,
    /// The watched call and the time of its arrival.
    watched: Option<(CallId, Instant)>,
}

impl Failures {
    /// Records a failure that lasted from `from` until `now`.
    fn fail(&mut self, from: Instant, now: Instant) {
        let since = self.streak.map_or(from.max(self.succeeded_at), |streak| streak.since);
        self.streak = Some(Streak { since, latest: now });
    }

    fn succeed(&mut self, now: Instant) {
        *self = Failures { succeeded_at: now, ..Failures::default() };
    }

    fn is_lasting(&self) -> bool {
        self.streak.is_some_and(|streak| streak.latest.since(streak.since) >= GRACE)
    }
}

/// The streaks of failed calls, and the probe of the leader.
#[derive(Debug, Default)]
pub(in crate::server) struct Outages {
    /// The failures, indexed by [`Kind`].
    kinds: [Failures; 3],
    refusals: Failures,
    /// The method that was last refused. Only its success ends the refusals, since heartbeats are never refused.
    refused_method: &'static str,
    /// The probe in flight, and the time at which the last one was sent.
    probe: Option<Ticket>,
    probed_at: Option<Instant>,
    /// Whether a probe is wanted although no call has failed.
    wants_probe: bool,
}

impl Outages {
    /// Notes that a call is being routed.
    pub(in crate::server) fn on_call(&mut self, now: Instant, id: CallId, call: &ActiveCall, region: &str) {
        if let Some(kind) = Kind::of(call, region)
            && self.kinds[kind as usize].watched.is_none()
            && is_watchable(call)
        {
            self.kinds[kind as usize].watched = Some((id, now));
        }
    }

    /// Notes the answer to a call.
    pub(in crate::server) fn on_answer(
        &mut self,
        now: Instant,
        call: &ActiveCall,
        region: &str,
        (result, code): (&ReplyResult, ErrorCode),
    ) {
        let kind = Kind::of(call, region);
        match result {
            ReplyResult::Error(_) => {}
            ReplyResult::BadArguments(_) => return,
            ReplyResult::Body(_) => {
                if let Some(kind) = kind {
                    self.kinds[kind as usize].succeed(now);
                }
                if self.refusals.streak.is_some() && self.refused_method == call.query.method.name {
                    self.refusals.succeed(now);
                }
                return;
            }
        }
        let Some(kind) = kind else { return };
        let is_outage = match code.class {
            Class::NotSent | Class::Broken | Class::NotLeader | Class::LeadershipLost => true,
            // A caller can provoke this class by asking for an answer that it has acknowledged.
            Class::OutcomeUnknown => call.maybe_applied || now.since(call.since) >= HANGING,
            Class::Refused => code.kind == ErrorKind::TimedOut,
            Class::StaleBinding | Class::SessionExpired => false,
        };
        // A call from another server is turned down at once if it has come to the wrong one.
        if is_outage && !call.fields.hop {
            self.kinds[kind as usize].fail(if is_quick(call) { call.since } else { now }, now);
        } else if matches!(code.kind, ErrorKind::MissingKey | ErrorKind::Overloaded) {
            self.on_refusal(now, call);
        }
    }

    /// Notes that a caller has stopped waiting, which is how a hanging call ends if its time limit is short.
    pub(in crate::server) fn on_abandoned(&mut self, now: Instant, call: &ActiveCall, region: &str) {
        if let Some(kind) = Kind::of(call, region)
            && is_watchable(call)
            && is_waiting(call)
            && now.since(call.since) >= HANGING / 4
        {
            self.kinds[kind as usize].fail(call.since, now);
        }
    }

    /// Notes that this server or its log has turned down a valid call.
    pub(in crate::server) fn on_refusal(&mut self, now: Instant, call: &ActiveCall) {
        self.refusals.fail(now, now);
        self.refused_method = call.query.method.name;
    }

    /// Counts the watched calls that hang, and ends the streaks that are over.
    pub(in crate::server) fn check(&mut self, now: Instant, calls: &mut Calls) {
        for failures in self.kinds.iter_mut().chain([&mut self.refusals]) {
            failures.streak.take_if(|streak| now.since(streak.latest) >= LINGER);
            let Some((id, since)) = failures.watched else { continue };
            if !calls.active(id).is_some_and(|call| is_waiting(call)) {
                failures.watched = None;
            } else if now.since(since) >= HANGING {
                failures.fail(since, now);
            }
        }
    }

    /// Whether a later check may find something without any other input.
    pub(super) fn is_watching(&self) -> bool {
        let is_open = |failures: &Failures| failures.streak.is_some() || failures.watched.is_some();
        self.kinds.iter().chain([&self.refusals]).any(is_open) || self.probe.is_some() || self.wants_probe
    }

    /// Whether the calls that need the leader have been failing for long enough to report it.
    fn is_unavailable(&self) -> bool {
        [Kind::Write, Kind::LeaderRead].into_iter().any(|kind| self.kinds[kind as usize].is_lasting())
    }

    /// Returns the condition that the failures amount to, if any.
    pub(super) fn condition(&self) -> Option<Condition> {
        let remedy = "run \"holdfast server health\", read the log, and check the connection to the leader";
        if self.is_unavailable() {
            return Some(Condition::unavailable("calls_failing", "calls to the leader fail or hang", remedy));
        }
        if self.kinds[Kind::ConsistentRead as usize].is_lasting() {
            return Some(Condition::degraded("calls_failing", "consistent reads fail or hang", remedy));
        }
        let cause = "valid calls are refused, for lack of space, keys or capacity here or at the leader";
        self.refusals.is_lasting().then(|| Condition::degraded("calls_refused", cause, remedy))
    }

    /// Asks for a probe. A relay does so for each health check, since its servers may vanish without closing a
    /// connection.
    pub(in crate::server) fn want_probe(&mut self) {
        self.wants_probe = true;
    }

    /// Gives up a probe that is overdue, and sends the next if one is needed.
    pub(in crate::server) fn probe(&mut self, cx: &mut ServerContext<'_>, forwarding: &mut Forwarding) {
        let age = self.probed_at.map_or(Duration::MAX, |at| cx.now.since(at));
        if let Some(ticket) = self.probe.filter(|_| age >= PROBE_LIMIT) {
            forwarding.outbound.give_up(cx.now, &mut cx.conns.table, ticket);
            self.on_probed(cx.now, false);
        }
        if cx.leader.leads_with_lease(cx.now) && cx.writes.stalled_since().is_none() {
            self.end_quiet_streaks(cx.now);
        }
        if self.probe.is_some() || age < PROBE_INTERVAL {
            return;
        }
        if !std::mem::take(&mut self.wants_probe) && !self.is_unavailable() {
            return;
        }
        // A relay in front of Nomad's servers does not know which of them leads.
        let any = || forwarding.servers.alive().next().filter(|_| cx.settings.is_relay());
        let Some(to) = forwarding.servers.leader().or_else(any).cloned() else { return };
        let patch = Patch { region: Some(&cx.settings.region), ..Patch::default() };
        let request =
            OutboundRequest::call(methods::StatusLeader::NAME, patched(&[], &patch).unwrap_or_default().into());
        self.probed_at = Some(cx.now);
        // The checks time the probe, because they wait for the input that arrived during a pause of this process.
        self.probe = Some(forwarding.call(cx, &to, Purpose::Probe, request, None));
    }

    /// Handles the result of a probe.
    pub(in crate::server) fn on_probed(&mut self, now: Instant, succeeded: bool) {
        self.probe = None;
        let reads = &mut self.kinds[Kind::LeaderRead as usize];
        if succeeded {
            reads.succeed(now);
            self.end_quiet_streaks(now);
        } else {
            // The probe continues the streak that it was sent for, whichever kind that has.
            let sent = self.probed_at.unwrap_or(now);
            let since = self.kinds[Kind::Write as usize].streak.map_or(sent, |streak| streak.since.min(sent));
            self.kinds[Kind::LeaderRead as usize].fail(since, now);
        }
    }

    /// Ends the lasting streaks to which no call has added lately, once the leader is known to serve.
    fn end_quiet_streaks(&mut self, now: Instant) {
        for failures in self.kinds.iter_mut().filter(|failures| failures.is_lasting()) {
            failures.streak.take_if(|streak| now.since(streak.latest) >= QUIET);
        }
    }
}
