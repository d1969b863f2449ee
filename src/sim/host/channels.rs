//! The simulated channels from the event loop to the consensus thread. Each delivers in order, after a random delay. As
//! in the daemon, an input may overtake a proposal, but no proposal arrives before an earlier input.

use std::collections::VecDeque;

use crate::base::time::Instant;
use crate::consensus::driver::intake::ConsensusCommand;
use crate::consensus::driver::queue::SendResult;
use crate::consensus::{Input, Proposal, raft};
use crate::sim::context::{Event, ProcessEvent, SimContext};

/// The channel of proposals, and that of all other inputs.
#[derive(Default)]
pub(super) struct Channels {
    pub(super) inputs: VecDeque<Vec<Input>>,
    pub(super) commands: VecDeque<ConsensusCommand>,
    commands_in_flight: usize,
    last_input_at: Instant,
    last_command_at: Instant,
}

impl Channels {
    /// Returns the number of commands that take space in their channel.
    pub(super) fn command_count(&self) -> usize {
        self.commands.len() + self.commands_in_flight
    }

    /// Sends inputs to the consensus thread of the process `incarnation`.
    pub(super) fn send_inputs(&mut self, cx: &mut SimContext, incarnation: usize, inputs: Vec<Input>) {
        let wait = cx.a_while(cx.options.thread_delay);
        self.last_input_at = (cx.now + wait).max(self.last_input_at);
        cx.queue.push(self.last_input_at, Event::Process(incarnation, ProcessEvent::Inputs(inputs)));
    }

    /// Returns a function that sends proposals to the consensus thread of the process `incarnation`.
    pub(super) fn sender(
        &mut self,
        cx: &mut SimContext,
        incarnation: usize,
    ) -> impl FnMut(Instant, Vec<Proposal>) -> SendResult {
        move |since, proposals| {
            if self.command_count() >= cx.options.commands_max {
                return Err(proposals);
            }
            let wait = cx.a_while(cx.options.thread_delay);
            self.last_command_at = (cx.now + wait).max(self.last_command_at).max(self.last_input_at);
            self.commands_in_flight += 1;
            cx.queue.push(self.last_command_at, Event::Process(incarnation, ProcessEvent::Commands(since, proposals)));
            Ok(())
        }
    }

    /// Removes the readings of the disk from the inputs, and returns the newest.
    pub(super) fn take_disk_reading(&mut self) -> Option<Input> {
        let is_reading = |input: &mut Input| matches!(input, Input::Raft(raft::Input::Space(_)));
        self.inputs.iter_mut().flat_map(|inputs| inputs.extract_if(.., is_reading)).last()
    }

    /// Handles the arrival of proposals.
    pub(super) fn on_proposals(&mut self, since: Instant, proposals: Vec<Proposal>) {
        self.commands_in_flight = self.commands_in_flight.saturating_sub(1);
        self.commands.push_back(ConsensusCommand::Propose(since, proposals));
    }
}
