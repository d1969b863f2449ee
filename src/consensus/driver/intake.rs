//! Decides what the consensus thread passes to the replica next: the order of inputs, and the batches of proposals.
//!
//! In a cluster each batch costs every server a sync, two messages and their replies, however few entries it has. While
//! several writes await commit, later ones therefore accumulate in the queue. A single write delays nothing.

use std::collections::BTreeMap;
use std::collections::VecDeque;
use std::time::Duration;

use crate::base::time::Instant;
use crate::consensus::proposals::resolved;
use crate::consensus::{Input, Notice, Proposal, Resolution, raft};
use crate::wire::class::ErrorKind;
use crate::wire::entry::Command;
use crate::wire::entry::service::{InstanceDetails, ServicesUpdate};

/// Maximum time that proposals accumulate. Distant servers need several batches in flight.
const GATHER_MAX: Duration = Duration::from_millis(2);

/// Maximum number of proposals in a batch. The rest wait for the next sync, and Raft messages go before them (R8.23).
pub(crate) const MAX_GATHERED: usize = 4096;
/// Maximum size of a batch in bytes: no heartbeat is sent while they are copied into entries and messages.
const MAX_GATHERED_BYTES: usize = 4 * 1024 * 1024;

/// Maximum number of input batches handled before proposals are checked.
const MAX_INPUTS: usize = 256;

/// Proposals that waited longer than this for the thread are rejected, because the caller has given up (R8.23).
pub(crate) const PROPOSAL_AGE_MAX: Duration = Duration::from_secs(30);

/// A command for the consensus thread.
#[derive(Debug)]
pub enum ConsensusCommand {
    /// A batch of proposals, and the time at which the event loop accepted it.
    Propose(Instant, Vec<Proposal>),
    /// Resolves the proposals that can still be resolved, then ends the thread.
    Stop,
}

/// The work that the consensus thread has taken from its channels. Drain [`Intake::poll_input`] before adding more.
#[derive(Debug, Default)]
pub(crate) struct Intake {
    inputs: VecDeque<Input>,
    /// The command that begins the next batch, once `inputs` is empty.
    command: Option<ConsensusCommand>,
    /// Time until which the previous batch delays the next one.
    until: Option<Instant>,
    is_stopping: bool,
}

impl Intake {
    /// Takes up to [`MAX_INPUTS`] batches from the channel of inputs, merging consecutive Raft messages into one input.
    /// The newest reading of the disk goes first, because the entries that arrived before it are not written yet.
    pub(crate) fn on_inputs(&mut self, channel: impl IntoIterator<Item = Vec<Input>>) {
        for input in channel.into_iter().take(MAX_INPUTS).flatten() {
            match (self.inputs.back_mut(), input) {
                (_, Input::Raft(raft::Input::Messages(more))) if more.is_empty() => {}
                (Some(Input::Raft(raft::Input::Messages(messages))), Input::Raft(raft::Input::Messages(more))) => {
                    messages.extend(more);
                }
                (_, reading @ Input::Raft(raft::Input::Space(_))) => {
                    self.inputs.pop_front_if(|older| matches!(older, Input::Raft(raft::Input::Space(_))));
                    self.inputs.push_front(reading);
                }
                (_, input) => self.inputs.push_back(input),
            }
        }
    }

    /// Takes a command. The waiting `inputs` go first, because they may decide how proposals are dated.
    pub(crate) fn on_command(&mut self, command: ConsensusCommand, inputs: impl IntoIterator<Item = Vec<Input>>) {
        debug_assert!(self.command.is_none(), "the previous command was not polled");
        self.on_inputs(inputs);
        self.command = Some(command);
    }

    /// Returns the replica's next input. A batch is filled up from the channel of `commands`, and the rejections of
    /// proposals that are too old are added to `notices`. Only a batch reads the time.
    pub(crate) fn poll_input(
        &mut self,
        now: impl FnOnce() -> Instant,
        commands: impl Iterator<Item = ConsensusCommand>,
        notices: &mut Vec<Notice>,
    ) -> Option<Input> {
        if let Some(input) = self.inputs.pop_front() {
            return Some(input);
        }
        let (first, now) = (self.command.take()?, now());
        let (mut batches, mut count, mut bytes) = (Vec::new(), 0, 0);
        for command in std::iter::once(first).chain(commands) {
            let ConsensusCommand::Propose(since, proposals) = command else {
                if batches.is_empty() {
                    self.is_stopping = true;
                    return Some(Input::Stop);
                }
                self.command = Some(ConsensusCommand::Stop);
                break;
            };
            if now.since(since) > PROPOSAL_AGE_MAX {
                let why = format!("the write waited longer than {} s for the log", PROPOSAL_AGE_MAX.as_secs());
                let rejected = Resolution::Rejected(ErrorKind::Overloaded, why);
                notices.extend(proposals.iter().map(|one| resolved(one.id, rejected.clone())));
                continue;
            }
            count += proposals.len();
            bytes += proposals.iter().map(|proposal| bulk_bytes(&proposal.command)).sum::<usize>();
            batches.push((since, proposals));
            if count >= MAX_GATHERED || bytes >= MAX_GATHERED_BYTES {
                break;
            }
        }
        if batches.is_empty() {
            return None;
        }
        self.until = (count > 1).then(|| now + GATHER_MAX);
        Some(Input::ProposeSince(batches))
    }

    /// Whether [`ConsensusCommand::Stop`] has had its turn. An [`Input::Stop`] among the inputs stops only the replica.
    pub(crate) fn is_stopping(&self) -> bool {
        self.is_stopping
    }

    /// Observes a notice on its way to the server. A resolved proposal ends the delay of the next batch.
    pub(crate) fn on_notice(&mut self, notice: &Notice) {
        if matches!(notice, Notice::Resolved { .. }) {
            self.until = None;
        }
    }

    /// Ends the delay of the next batch, because the thread's timer has expired.
    pub(crate) fn on_timeout(&mut self) {
        self.until = None;
    }

    /// Returns the end of the delay of the next batch, which may have passed.
    pub(crate) fn poll_timeout(&self) -> Option<Instant> {
        self.until
    }

    /// Returns the time until which commands stay in their channel, or `None` if they are taken immediately.
    pub(crate) fn gathers_until(&self, now: Instant) -> Option<Instant> {
        self.until.filter(|until| now < *until)
    }
}

/// Estimates, without encoding it, the size of a command that a whole fleet may send at once. Other commands count as
/// 0.
fn bulk_bytes(command: &Command) -> usize {
    match command.inner() {
        Command::NodeRegister { node } => node.0.len(),
        Command::NodeEmitEvents { events } => events.values().flatten().map(|event| event.message.len()).sum(),
        Command::ServicesUpdate(update) => instance_bytes(update, &BTreeMap::new()),
        Command::ServicesRegister { update, details } => instance_bytes(update, details),
        Command::ServicesCheck { update, details, checks, .. } => {
            instance_bytes(update, details) + checks.values().map(|list| list.bytes()).sum::<usize>()
        }
        Command::VarApply(apply) => {
            apply.ops.iter().flat_map(|op| &op.encrypted).map(|items| items.bytes.0.len()).sum()
        }
        Command::KvApply(op) => op.encrypted.as_ref().map_or(0, |value| value.bytes.0.len()),
        Command::KvTxn { ops } | Command::KvTransact { ops } | Command::KvBatch { ops } => {
            ops.iter().flat_map(|op| &op.encrypted).map(|value| value.bytes.0.len()).sum()
        }
        _ => 0,
    }
}

fn instance_bytes(update: &ServicesUpdate, details: &BTreeMap<String, InstanceDetails>) -> usize {
    update.put.iter().map(|spec| spec.tag_bytes()).chain(details.values().map(InstanceDetails::meta_bytes)).sum()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::id::CallId;
    use crate::wire::raft::{DiskStatus, RaftMessage};

    fn propose(count: usize) -> ConsensusCommand {
        let proposal = Proposal { id: CallId(1), session: None, command: Command::Noop };
        ConsensusCommand::Propose(Instant::ZERO, vec![proposal; count])
    }

    fn drain(intake: &mut Intake, commands: Vec<ConsensusCommand>) -> Vec<Input> {
        let mut commands = commands.into_iter();
        std::iter::from_fn(|| intake.poll_input(|| Instant::ZERO, &mut commands, &mut Vec::new())).collect()
    }

    #[test]
    fn gathering_follows_a_multi_proposal_batch_until_stopped_or_timed_out() {
        let (mut intake, now, end) = (Intake::default(), Instant::ZERO, Instant::ZERO + GATHER_MAX);
        for (count, until) in [(1, None), (2, Some(end))] {
            intake.on_command(propose(count), []);
            drain(&mut intake, Vec::new());
            assert_eq!((intake.gathers_until(now), intake.gathers_until(end)), (until, None));
        }
        intake.on_notice(&resolved(CallId(1), Resolution::Unknown));
        assert_eq!(intake.gathers_until(now), None);
    }

    #[test]
    fn merged_inputs_precede_the_batch_and_a_stop_ends_it() {
        let message = || Input::Raft(raft::Input::Messages(vec![RaftMessage::default()]));
        let mut intake = Intake::default();
        intake.on_command(propose(1), [vec![message()], vec![message(), Input::Timeout, message()]]);
        let inputs = drain(&mut intake, vec![propose(1), ConsensusCommand::Stop, propose(1)]);
        let describe = |input: &Input| match input {
            Input::Raft(raft::Input::Messages(messages)) => format!("Messages {}", messages.len()),
            Input::ProposeSince(batches) => format!("Propose {}", batches.len()),
            other => format!("{other:?}"),
        };
        let inputs: Vec<String> = inputs.iter().map(describe).collect();
        assert_eq!(inputs, ["Messages 2", "Timeout", "Messages 1", "Propose 2", "Stop"]);
        assert!(intake.is_stopping());
    }

    #[test]
    fn the_newest_reading_of_the_disk_precedes_waiting_messages() {
        let reading = |free_bytes| raft::Input::Space(DiskStatus { free_bytes, ..DiskStatus::default() }).into();
        let message = || raft::Input::Messages(vec![RaftMessage::default()]).into();
        let mut intake = Intake::default();
        intake.on_inputs([vec![message(), reading(9)], vec![message(), reading(1)]]);
        assert!(matches!(
            drain(&mut intake, Vec::new())[..],
            [Input::Raft(raft::Input::Space(DiskStatus { free_bytes: 1, .. })), Input::Raft(raft::Input::Messages(_))]
        ));
    }

    #[test]
    fn stop_among_the_inputs_does_not_end_the_thread() {
        let mut intake = Intake::default();
        intake.on_inputs([vec![Input::Stop]]);
        assert!(matches!(drain(&mut intake, Vec::new())[..], [Input::Stop]));
        assert!(!intake.is_stopping());
    }
}
