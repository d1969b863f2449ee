//! Takes a machine out of the lookups at once: for good when it leaves, or until its next boot when it shuts down.

use log::Level;

use crate::agent::step::{Action, Channel, is_lasting};
use crate::conn::Refusal;
use crate::server::context::ServerContext;
use crate::wire::class::ErrorKind;

use super::{Links, NodeAgent};

/// Number of attempts to remove the node. Each goes to the best server that is known by then.
const ATTEMPTS: u8 = 4;

/// The progress of a departure.
#[derive(Debug, Default)]
pub(super) struct Departure {
    /// The call that removes the node, until the servers have no node, and the number of attempts that remain.
    call: Option<(Action, u8)>,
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
        self.departure.call = self.agent.as_ref().and_then(|agent| Some((agent.departure()?, ATTEMPTS)));
        self.stop(cx, links, false);
        self.attempt_departure(cx, links);
    }

    /// Whether the servers are known to have no node of this agent.
    pub(in crate::server) fn has_left(&self) -> bool {
        self.departure.call.is_none()
    }

    /// Gives up a departure whose time has run out.
    pub(in crate::server) fn end_departure(&mut self, cx: &mut ServerContext<'_>, links: &mut Links<'_>) {
        self.give_up(cx, links, Channel::Leave);
    }

    fn attempt_departure(&mut self, cx: &mut ServerContext<'_>, links: &mut Links<'_>) {
        if let Some((call, attempts @ 1..)) = &mut self.departure.call {
            *attempts -= 1;
            let call = call.clone();
            self.perform(cx, links, call);
        }
    }

    pub(super) fn on_departure_answer(
        &mut self,
        cx: &mut ServerContext<'_>,
        links: &mut Links<'_>,
        error: Option<&Refusal>,
    ) {
        match error.filter(|error| !matches!(error.kind, ErrorKind::NodeNotFound | ErrorKind::NodeHeld)) {
            None => self.departure.call = None,
            Some(error) if is_lasting(error) => {}
            Some(_) => self.attempt_departure(cx, links),
        }
    }
}
