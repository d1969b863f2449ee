//! The order in which a late lookup asks the servers for stale reads.
//!
//! A round goes on after its first result, because the next server may have a newer one.

use std::sync::Arc;
use std::time::Duration;

use crate::base::id::CallId;
use crate::base::time::Instant;
use crate::server::context::ServerContext;
use crate::server::forwarding::Forwarding;
use crate::server::tables::calls::Step;

use super::reads::{Reads, StaleResult};
use super::request::Request;

/// Interval between the rounds of a lookup that keeps waiting.
const READ_AGAIN: Duration = Duration::from_secs(15);
/// A silent server gets a lookup's time limit divided by this before the next is asked.
const STAGGER_FRACTION: u32 = 8;

/// The stale reads of one lookup.
#[derive(Default)]
pub(super) struct Round {
    stagger: Duration,
    pub(super) began_at: Instant,
    /// Earliest time of the next round.
    again_at: Instant,
    /// The servers whose results have come from equal lookups while the next round was waiting to begin.
    answered: Vec<Arc<str>>,
    /// The servers that have yet to be asked, the next one last.
    unasked: Vec<Arc<str>>,
    /// The server that was asked last, until it answers, and the time at which its read was sent.
    awaited: Option<(Arc<str>, Instant)>,
    /// A refusal, or else the newest result.
    pub(super) result: Option<StaleResult>,
}

impl Round {
    /// Returns the state of a new lookup with this time limit.
    pub(super) fn new(limit: Duration) -> Round {
        Round { stagger: limit / STAGGER_FRACTION, ..Round::default() }
    }

    /// Returns the time at which the awaited server has had its turn.
    pub(super) fn next(&self) -> Option<Instant> {
        self.awaited.as_ref().map(|(_, sent_at)| *sent_at + self.stagger)
    }

    /// Whether there is a result, and no other is expected soon.
    pub(super) fn has_read(&self, now: Instant) -> bool {
        self.result.is_some() && self.next().is_none_or(|at| at <= now)
    }

    pub(super) fn forget_results(&mut self) {
        self.result = None;
        self.answered.clear();
    }

    /// Begins a round if it is time to. The next one begins when the lookup is `due`, at the latest.
    pub(super) fn begin_if_due(
        &mut self,
        cx: &mut ServerContext<'_>,
        forwarding: &mut Forwarding,
        id: CallId,
        due: Instant,
    ) {
        let now = cx.now;
        if now < self.again_at {
            return;
        }
        (self.began_at, self.again_at) = (now, if now < due { due.min(now + READ_AGAIN) } else { now + READ_AGAIN });
        let answered = std::mem::take(&mut self.answered);
        self.unasked = forwarding.servers.alive_drawn(cx.rng);
        self.unasked.retain(|to| !answered.contains(to));
        // The lookup may end before a relay has found out by itself which servers are silent.
        self.unasked.iter().for_each(|to| forwarding.servers.reachability.suspect(now, to, now));
        // The server whose answer is late is asked last.
        let late = cx.calls.active(id).and_then(|active| match active.step() {
            Step::Forwarded(call) => Some(&call.to),
            Step::Sharing { .. } => forwarding.servers.leader(),
            _ => None,
        });
        self.unasked.sort_by_key(|address| Some(address) != late);
    }

    /// Asks the next server once the previous one has answered or stayed silent.
    pub(super) fn read_next(
        &mut self,
        cx: &mut ServerContext<'_>,
        forwarding: &mut Forwarding,
        reads: &mut Reads,
        request: &Arc<Request>,
    ) {
        while self.may_ask(cx)
            && let Some(to) = self.unasked.pop()
        {
            // The leader's answer is late already, so it gets more work only if no other server has a result.
            if self.result.is_none() || forwarding.servers.leader() != Some(&to) {
                self.awaited = reads.read(cx, forwarding, request, &to).map(|sent_at| (to, sent_at));
            }
        }
    }

    fn may_ask(&self, cx: &ServerContext<'_>) -> bool {
        // A server that sends anything is only slow, and more reads would add to the load.
        let is_silent = |(to, sent_at): &(Arc<str>, Instant)| {
            *sent_at + self.stagger <= cx.now && cx.conns.received_at(to) <= *sent_at
        };
        !self.is_refused() && self.awaited.as_ref().is_none_or(is_silent)
    }

    pub(super) fn is_refused(&self) -> bool {
        matches!(self.result, Some(StaleResult::Refused(..)))
    }

    /// Handles the end of a stale read of this lookup or an equal one. A usable `result` is the newest so far.
    pub(super) fn on_result(&mut self, now: Instant, from: &Arc<str>, result: Option<&StaleResult>) {
        self.awaited.take_if(|(to, _)| to == from);
        // A lagging server may still accept a token that another has refused.
        if result.is_none() || self.is_refused() {
            return;
        }
        self.result = result.cloned();
        self.unasked.retain(|to| to != from);
        if self.again_at <= now && !self.answered.contains(from) {
            self.answered.push(Arc::clone(from));
        }
    }
}
