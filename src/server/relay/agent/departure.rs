//! Takes a machine out of the lookups at once: for good when it leaves, or until its next boot when it shuts down.

use std::time::Duration;

use log::Level;

use crate::agent::machine::Agent;
use crate::agent::step::{Action, Channel, is_lasting};
use crate::base::time::Instant;
use crate::conn::Refusal;
use crate::server::context::ServerContext;
use crate::wire::class::ErrorKind;

use super::{Links, NodeAgent};

/// Pause between two attempts to remove the node. Each goes to the best server that is known by then.
const RETRY: Duration = Duration::from_millis(100);

/// The progress of a departure.
#[derive(Debug, Default)]
pub(super) struct Departure {
    /// The call that removes the node, until the servers have no node.
    call: Option<Action>,
    /// The time of the next attempt, while none is in flight.
    pub(super) retry_at: Option<Instant>,
    /// Whether the machine is shutting down.
    pub(super) withdraws: bool,
}

impl NodeAgent {
    /// Has the instances unlisted. The pings go on, so that the node and its sessions stay.
    pub(in crate::server) fn withdraw(&mut self, cx: &mut ServerContext<'_>) {
        if self.agent.is_some() && !std::mem::replace(&mut self.departure.withdraws, true) {
            let text = "the machine shuts down: its instances are unlisted until this agent starts again";
            cx.outputs.log(Level::Info, text.to_owned());
            self.pings.schedule.restart(cx.now);
        }
    }

    /// Stops the agent, and asks the servers to remove its node.
    pub(in crate::server) fn leave(&mut self, cx: &mut ServerContext<'_>, links: &mut Links<'_>) {
        self.departure.call = self.agent.as_ref().and_then(Agent::departure);
        self.stop(cx, links, false);
        self.attempt_departure(cx, links);
    }

    /// Whether the servers are known to have no node of this agent.
    pub(in crate::server) fn has_left(&self) -> bool {
        self.departure.call.is_none()
    }

    /// Gives up a departure whose time has run out.
    pub(in crate::server) fn end_departure(&mut self, cx: &mut ServerContext<'_>, links: &mut Links<'_>) {
        self.departure.retry_at = None;
        self.give_up(cx, links, Channel::Leave);
    }

    pub(super) fn attempt_departure(&mut self, cx: &mut ServerContext<'_>, links: &mut Links<'_>) {
        let Some(call) = self.departure.call.clone() else { return };
        self.perform(cx, links, call);
        self.departure.retry_at = (!self.calls.contains_key(&Channel::Leave)).then_some(cx.now + RETRY);
    }

    pub(super) fn on_departure_answer(&mut self, now: Instant, error: Option<&Refusal>) {
        match error.filter(|error| !matches!(error.kind, ErrorKind::NodeNotFound | ErrorKind::NodeHeld)) {
            None => self.departure.call = None,
            Some(error) if is_lasting(error) => {}
            Some(_) => self.departure.retry_at = self.departure.call.as_ref().map(|_| now + RETRY),
        }
    }
}
