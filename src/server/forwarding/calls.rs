//! Forwards a single call to another server: prepares its body, sends it, and handles the reply, loss or timeout.

use std::sync::Arc;
use std::time::Duration;

use crate::api::outcome::{Reply, ReplyResult};
use crate::api::{Access, Method, Weight};
use crate::base::id::CallId;
use crate::base::metric::Id;
use crate::base::time::Instant;
use crate::conn::report::Cause;
use crate::forward::outbound::{self, Letter, Ticket};
use crate::forward::patch::{Patch, patched};
use crate::forward::retry::{self, Ended, Kind, LOST_AFTER_SENT};
use crate::forward::retry_budget::Stay;
use crate::server::context::{Next, Reach};
use crate::server::io::Settings;
use crate::server::tables::calls::{Active, Elsewhere, Step, Toward};
use crate::server::waiting::holding::JITTER_FRACTION;
use crate::server::waiting::lock_queue::turn_ends;
use crate::state::State;
use crate::wire::class::{Class, NO_LEADER};

use super::Forwarding;
use super::Purpose;
use super::callers::{early_effects, effects_of, for_client, node_of, note_of, token_for};
use super::own_sessions::Stamping;

/// Time allowed for a forwarded non-blocking read, on top of the hold timeout.
const READ_LIMIT: Duration = Duration::from_secs(30);
/// Margin added to the time for which another server may block a query.
const SLACK: Duration = Duration::from_secs(5);
/// Time allowed for connecting to a server other than the leader, after which it is skipped.
const CONNECT_LIMIT: Duration = Duration::from_secs(11);
/// Minimum time that a deposed leader gets to resolve a write that was forwarded to it.
const LEAST_PATIENCE: Duration = Duration::from_secs(1);

impl Forwarding {
    /// Forwards a call to the leader, or holds it if none is known.
    pub(in crate::server) fn forward_to_leader(&mut self, r: &mut Reach<'_>, id: CallId) -> Next {
        match self.servers.leader().cloned() {
            Some(address) => self.carry(r, id, address, Toward::Leader),
            None => Next::Hold,
        }
    }

    /// Forwards a relay's call to any live server, which serves it or forwards it in turn.
    pub(in crate::server) fn forward_to_any(&mut self, r: &mut Reach<'_>, id: CallId) -> Next {
        let mut rest = self.servers.alive_drawn(r.rng);
        match rest.pop() {
            Some(first) => self.carry(r, id, first, Toward::Any { rest }),
            None => Next::Hold,
        }
    }

    /// Forwards a call to a server of the region that it names (R1.64).
    pub(in crate::server) fn forward_to_region(&mut self, r: &mut Reach<'_>, id: CallId) -> Next {
        let Some(region) = r.calls.active(id).map(|active| active.fields.region.clone()) else { return Next::Wait };
        let mut rest = self.servers.drawn(&region, r.rng);
        let Some(first) = rest.pop() else { return no_path_to_region(r, id) };
        r.voice.metrics.count_labelled(Id::RpcCrossRegion, &region);
        self.carry(r, id, first, Toward::Region { rest, causes: Vec::new() })
    }

    /// Sends a call to another server.
    pub(super) fn carry(&mut self, r: &mut Reach<'_>, id: CallId, to: Arc<str>, toward: Toward) -> Next {
        let now = r.now;
        let own_region = &*r.settings.region;
        let Some(active) = r.calls.active(id) else { return Next::Wait };
        let is_own = active.fields.region == own_region || active.fields.region.is_empty();
        let is_of_us = matches!(toward, Toward::Leader) || (is_own && matches!(toward, Toward::Any { .. }));
        if is_of_us && self.stamps.give(r, id, true) == Stamping::Waits {
            return Next::Hold;
        }
        let state = r.root.load();
        let Some(active) = r.calls.active(id) else { return Next::Wait };
        let effects = early_effects(active, own_region, &state);

        if r.ending.is_draining() && active.fields.min_query_index > 0 {
            // This server is draining, so the query must not block: ask for the current state.
            active.until = Some(now);
        }
        let Some(body) = body_for(now, active, r.settings, &state, &toward) else {
            // The body cannot be decoded. The local handler reports that, with the decoder's error.
            return Next::Run;
        };
        let hold = r.settings.hold_timeout;
        let deadline = match toward {
            Toward::Leader => active.tries.wait(now) + hold,
            Toward::Any { .. } | Toward::Region { .. } | Toward::Node { .. } => now + CONNECT_LIMIT,
        };
        let letter = Letter { newer_than: active.tries.newer_than(), ..Letter::call(active.query.method.name, body) };
        let ticket = self.outbound.call(now, &mut r.conns.table, &to, Purpose::Call(id), letter);
        r.calls.enter(id, Step::Elsewhere(Box::new(Elsewhere { ticket, since: now, to, toward, deadline })));
        Next::Sent(effects)
    }

    // Outcomes of a forwarded call.

    /// Replaces a call's connect deadline with its reply deadline once it has been sent.
    pub(in crate::server) fn on_carried(&mut self, r: &mut Reach<'_>, id: CallId, ticket: Ticket) {
        let now = r.now;
        let (hold, max) = (r.settings.hold_timeout, r.settings.max_query_time);
        let Some(active) = r.calls.active(id) else { return };
        let deadline = match active.until {
            Some(until) => until.max(now) + max / JITTER_FRACTION + hold + SLACK,
            None if is_repeatable(active.query.method) => now + hold + READ_LIMIT,
            // A write may wait for its turn at a lock, a call to a node for that node.
            None => now + hold + max,
        };
        let Some(elsewhere) = active.elsewhere().filter(|elsewhere| elsewhere.ticket == ticket) else { return };
        elsewhere.since = now;
        r.calls.put_off(id, deadline);
    }

    /// Stops forwarding the call and resets its upstream stream, if open. Returns `None` if the call is not being
    /// forwarded.
    pub(in crate::server) fn leave_elsewhere(&mut self, r: &mut Reach<'_>, id: CallId) -> Option<Elsewhere> {
        r.calls.active(id)?.elsewhere()?;
        let Some(Step::Elsewhere(elsewhere)) = r.calls.enter(id, Step::Running { seen: 0 }) else { return None };
        self.outbound.give_up(r.now, &mut r.conns.table, elsewhere.ticket);
        Some(*elsewhere)
    }

    /// Handles the reply to a forwarded call, or its failure. Ignores the result of a superseded attempt.
    pub(in crate::server) fn on_carried_end(
        &mut self,
        r: &mut Reach<'_>,
        id: CallId,
        ticket: Ticket,
        how: outbound::Ended,
    ) -> Next {
        let is_it = |elsewhere: &mut Elsewhere| elsewhere.ticket == ticket;
        if !r.calls.active(id).and_then(Active::elsewhere).is_some_and(is_it) {
            return Next::Wait;
        }
        match how {
            outbound::Ended::Answered(Ok(body)) => {
                self.leave_elsewhere(r, id);
                r.voice.metrics.count_labelled(Id::Forwarded, "ok");
                let (own_region, state) = (&*r.settings.region, r.root.load());
                let Some(active) = r.calls.active(id) else { return Next::Wait };
                active.carried = true;
                let effects = effects_of(active, own_region, &state);
                let method = active.query.method.name;
                let body = for_client(r.settings, method, body);
                Next::Answer(Reply { result: ReplyResult::Body(body.into()), effects })
            }
            outbound::Ended::Answered(Err(refusal)) => {
                r.voice.metrics.count_labelled(Id::Forwarded, "error");
                self.carried_ended(r, id, Ended::Error(&refusal.text, refusal.class))
            }
            outbound::Ended::Lost | outbound::Ended::Opened(..) => {
                r.voice.metrics.count_labelled(Id::Forwarded, "lost");
                self.carried_ended(r, id, Ended::Lost)
            }
            outbound::Ended::Unsent { error, had_connection } => {
                if had_connection && let Some(active) = r.calls.active(id) {
                    active.tries.lose(r.now);
                    r.voice.metrics.count(Id::PoolRetry);
                }
                r.voice.metrics.count_labelled(Id::Forwarded, "unsent");
                self.unsent(r, id, &error)
            }
        }
    }

    /// Handles the timeout of a forwarded call.
    pub(in crate::server) fn on_elsewhere_due(&mut self, r: &mut Reach<'_>, id: CallId) -> Next {
        r.voice.metrics.count_labelled(Id::Forwarded, "timeout");
        let ticket = r.calls.active(id).and_then(Active::elsewhere).map(|elsewhere| elsewhere.ticket);
        match ticket.map(|ticket| self.outbound.is_sent(ticket)) {
            Some(true) => self.carried_ended(r, id, Ended::TimedOut),
            Some(false) => self.unsent(r, id, "i/o timeout"),
            None => Next::Wait,
        }
    }

    /// Handles a call of which no byte was sent: tries the next candidate server, holds the call or fails it.
    fn unsent(&mut self, r: &mut Reach<'_>, id: CallId, error: &str) -> Next {
        let Some(elsewhere) = self.leave_elsewhere(r, id) else { return Next::Wait };
        match elsewhere.toward {
            Toward::Leader => Next::Hold,
            Toward::Any { mut rest } => match rest.pop() {
                Some(next) => self.carry(r, id, next, Toward::Any { rest }),
                None => Next::Hold,
            },
            Toward::Node { no_path } => Next::fail(no_path),
            Toward::Region { mut rest, mut causes } => {
                causes.push(format!("{}: {error}", elsewhere.to));
                if let Some(next) = rest.pop() {
                    return self.carry(r, id, next, Toward::Region { rest, causes });
                }
                // R8.24: the log names the servers tried, and the caller gets the error that Nomad would give.
                let region = r.calls.active(id).map(|active| active.fields.region.clone()).unwrap_or_default();
                let text = format!("no server of a region can be reached: region={region} tried={causes:?}");
                r.voice.log_limited(r.now, Cause::Region, log::Level::Warn, text);
                Next::fail(retry::no_connection(error))
            }
        }
    }

    /// Handles a call that was sent but failed: retries it if that is safe and within budget, and otherwise fails it.
    fn carried_ended(&mut self, r: &mut Reach<'_>, id: CallId, ended: Ended<'_>) -> Next {
        let now = r.now;
        let (hold, most) = (r.settings.hold_timeout, r.settings.max_query_time);
        let Some(elsewhere) = self.leave_elsewhere(r, id) else { return Next::Wait };
        let leader = self.servers.leader();
        let leads_another = matches!(elsewhere.toward, Toward::Leader)
            && (r.leader.leads_alone(now) || leader.is_some_and(|leader| *leader != elsewhere.to));
        let Some(active) = r.calls.active(id) else { return Next::Wait };
        let kind = kind_of(active, r.settings);
        active.unsure |= kind == Kind::Stamped && ended.leaves_unsure();
        if let Ended::Error(text, Class::SessionExpired) = ended {
            return self.stamps.on_refused(r, id, text);
        }
        let stay = Stay {
            was_lost: ended == Ended::Lost,
            lasted: now.since(elsewhere.since),
            is_light: active.waits(),
            is_awaited: active.until.or_else(|| active.turn_until(most)).is_some_and(|until| now < until),
            leads_another,
        };
        let next = match (retry::after(ended, kind), &elsewhere.toward) {
            (retry::Next::Again, _) if ended == Ended::Lost && !r.settings.migrates() => retry::Next::Tell,
            // The other region, or the node's server, has already held the call.
            (retry::Next::Again, Toward::Region { .. } | Toward::Node { .. }) if ended != Ended::Lost => {
                retry::Next::Tell
            }
            (next, _) => next,
        };
        match next {
            retry::Next::Again => {
                if !active.tries.goes_on(now, hold, &stay) {
                    return Next::fail(NO_LEADER);
                }
                r.voice.metrics.count(Id::ForwardRetry);
                if ended == Ended::Lost {
                    r.voice.metrics.count(Id::PoolRetry);
                }
                match elsewhere.toward {
                    // An immediate retry could hit the same server over and over.
                    Toward::Leader | Toward::Node { .. } => Next::Hold,
                    Toward::Any { mut rest } => match rest.pop() {
                        Some(next) if ended == Ended::Lost => self.carry(r, id, next, Toward::Any { rest }),
                        _ => Next::Hold,
                    },
                    Toward::Region { rest, mut causes } => {
                        causes.push(format!("{}: stream closed", elsewhere.to));
                        self.after_region_loss(r, id, (rest, elsewhere.to), causes)
                    }
                }
            }
            retry::Next::Unknown if matches!(elsewhere.toward, Toward::Node { .. }) => {
                Next::fail(retry::told("connection to the node's server ended before it answered"))
            }
            retry::Next::Unknown => {
                r.voice.metrics.count(Id::OutcomeUnknown);
                Next::fail(LOST_AFTER_SENT)
            }
            retry::Next::Tell => {
                if let Ended::Error(text, class) = ended {
                    active.carried = true;
                    Next::FailAs(retry::told(text), class)
                } else {
                    let text = match ended {
                        Ended::Lost => "stream closed".to_owned(),
                        _ => format!("no answer in time: {}", elsewhere.to),
                    };
                    Next::fail(retry::told(&text))
                }
            }
        }
    }

    /// Retries a read that was lost in another region on that region's next server, or else on the last one again over
    /// a fresh connection (R3.11).
    fn after_region_loss(
        &mut self,
        r: &mut Reach<'_>,
        id: CallId,
        (mut rest, last): (Vec<Arc<str>>, Arc<str>),
        causes: Vec<String>,
    ) -> Next {
        let may_repeat = r.calls.active(id).is_some_and(|active| active.tries.may_repeat());
        match rest.pop() {
            Some(next) => self.carry(r, id, next, Toward::Region { rest, causes }),
            None if may_repeat => self.carry(r, id, last, Toward::Region { rest, causes }),
            None => Next::fail(retry::told("stream closed")),
        }
    }

    /// Reroutes a forwarded call whose server is no longer the leader, or no longer alive.
    ///
    /// Calls that are unsent or safe to repeat move at once. Any other write gets a short time for the old server to
    /// answer.
    pub(in crate::server) fn take_back(&mut self, r: &mut Reach<'_>, id: CallId) -> Next {
        // A deposed leader that still runs resolves its writes within an election; a stopped one never answers.
        let patience = (r.settings.election_timeout * 2).max(LEAST_PATIENCE).min(r.settings.hold_timeout);
        let Some(active) = r.calls.active(id) else { return Next::Wait };
        let Some(elsewhere) = active.elsewhere() else { return Next::Wait };
        let stays = match elsewhere.toward {
            Toward::Leader => self.servers.leader() == Some(&elsewhere.to),
            Toward::Any { .. } => self.servers.is_alive(&elsewhere.to),
            Toward::Region { .. } | Toward::Node { .. } => true,
        };
        let Some(elsewhere) = r.calls.active(id).and_then(Active::elsewhere).filter(|_| !stays) else {
            return Next::Wait;
        };
        let ticket = elsewhere.ticket;
        let is_sent = self.outbound.is_sent(ticket);
        let Some(active) = r.calls.active(id) else { return Next::Wait };
        if is_sent && !r.settings.migrates() {
            return Next::Wait;
        }
        if kind_of(active, r.settings) != Kind::Write || !is_sent {
            active.unsure |= active.stamp.is_some() && is_sent;
            active.tries.start_anew();
            self.leave_elsewhere(r, id);
            r.voice.metrics.count(Id::ForwardRetry);
            return Next::Route;
        }
        let Some(elsewhere) = active.elsewhere() else { return Next::Wait };
        let deadline = elsewhere.deadline.min(r.now + patience);
        r.calls.put_off(id, deadline);
        Next::Wait
    }

    /// Cancels a forwarded blocking query and routes it again. Other calls are left alone.
    pub(in crate::server) fn recall_query(&mut self, r: &mut Reach<'_>, id: CallId) -> Next {
        let is_query = r.calls.active(id).is_some_and(|active| active.fields.min_query_index > 0);
        if is_query && self.leave_elsewhere(r, id).is_some() { Next::Route } else { Next::Wait }
    }

    /// Returns the calls that are being forwarded to an address that matches `is_meant`.
    pub(in crate::server) fn carried_to(&self, is_meant: impl Fn(&str) -> bool) -> Vec<CallId> {
        let calls = self.outbound.under_way().filter_map(|(purpose, to, _)| match purpose {
            Purpose::Call(id) if is_meant(to) => Some(*id),
            _ => None,
        });
        calls.collect()
    }
}

/// Logs and fails a call for a region of which no server is known.
pub(super) fn no_path_to_region(r: &mut Reach<'_>, id: CallId) -> Next {
    let Some(active) = r.calls.active(id) else { return Next::Wait };
    let (asked, method) = (active.fields.region.clone(), active.query.method.name);
    let text = format!("{}: region={asked:?} method={method}", Cause::Region.text());
    r.voice.log_limited(r.now, Cause::Region, Cause::Region.level(), text);
    Next::fail("No path to region")
}

impl Active {
    /// Returns whether the call can take long only by waiting for a change or for a lock.
    fn waits(&self) -> bool {
        self.fields.min_query_index > 0 || self.query.method.weight == Weight::Light
    }

    /// Returns the deadline of the call's wait for a lock, if it asked to wait.
    fn turn_until(&self, most: Duration) -> Option<Instant> {
        let wait = u64::try_from(self.fields.wait_time).ok().filter(|wait| *wait > 0)?;
        Some(turn_ends(self.since, Duration::from_nanos(wait), most))
    }

    /// Returns whether this server may add its own session ID and sequence number to the call: the method accepts them,
    /// the call has none, and no other server of this region forwarded it.
    pub(super) fn can_be_stamped(&self) -> bool {
        self.stamp.is_none() && !self.fields.hop && self.query.method.takes_stamp()
    }
}

/// Returns the call's body patched for the other server, or `None` if it cannot be decoded.
fn body_for(
    now: Instant,
    active: &mut Active,
    settings: &Settings,
    state: &State,
    toward: &Toward,
) -> Option<Arc<[u8]>> {
    // A server picked by a relay may have to forward the call again, even to another region.
    let is_own = active.fields.region == settings.region || active.fields.region.is_empty();
    let (forwarded, hop) = match toward {
        Toward::Leader | Toward::Node { .. } => (true, true),
        Toward::Region { .. } => (true, false),
        Toward::Any { .. } => (is_own, false),
    };
    let node = node_of(&active.query, &active.fields.region, &settings.region, state);
    let note = note_of(&active.query.caller, node);
    let mut patch = Patch {
        forwarded,
        hop,
        auth_token: node.and_then(|node| token_for(&active.query, node)),
        stamp: active.stamp.as_deref(),
        caller: Some(&note),
        ..Patch::default()
    };
    if active.fields.min_query_index > 0 {
        let asked = Duration::from_nanos(u64::try_from(active.fields.max_query_time).unwrap_or(0));
        let wait = if asked.is_zero() { settings.default_query_time } else { asked }.min(settings.max_query_time);
        let until = *active.until.get_or_insert(now + wait);
        // Zero would select the default wait time.
        let left = until.since(now).max(Duration::from_millis(1));
        patch.max_query_time = i64::try_from(left.as_nanos()).ok();
    }
    if let Some(until) = active.turn_until(settings.max_query_time) {
        patch.wait_time = i64::try_from(until.since(now).as_nanos()).ok();
    }
    if active.fields.region.is_empty() {
        patch.region = Some(&settings.region);
    }
    patched(&active.query.body, &patch).map(Arc::from)
}

/// Classifies a call by whether it is safe to repeat.
fn kind_of(active: &Active, settings: &Settings) -> Kind {
    match &active.stamp {
        _ if is_repeatable(active.query.method) => Kind::Read,
        Some(_) if settings.sends_again(active.query.body.len()) => Kind::Stamped,
        Some(_) => Kind::Write,
        None => Kind::Write,
    }
}

/// Returns whether calls of this method are safe to repeat. A duplicate session expires unused, and a repeated
/// keepalive is harmless.
pub(in crate::server) fn is_repeatable(method: &Method) -> bool {
    matches!(method.access, Access::Read | Access::LocalRegion | Access::Local)
        || matches!(method.name, "Session.Open" | "Session.KeepAlive")
}
