//! Bounds the bytes of entries that a leader has in flight to each follower.
//!
//! The raft crate counts only messages, each of up to a megabyte or one larger entry. It also repeats a probe, with its
//! entries, for every heartbeat response. This module removes the entries from such appends. An empty append still
//! shows whether the follower has everything before it, so the crate notices lost messages as usual. (raft crate 0.7,
//! `maybe_send_append` and `handle_heartbeat_response`.)

use std::collections::{BTreeMap, VecDeque};

use raft::eraftpb::{Message, MessageType};
use raft::{Progress, ProgressState, StateRole};

use super::RaftReplica;

/// Maximum unacknowledged bytes to one follower. A larger entry is sent when nothing else is in flight.
pub(super) const WINDOW_BYTES: usize = 8 * 1024 * 1024;

/// Maximum bytes of entries in a probe. Larger ones wait for the probe's answer.
const PROBE_BYTES: usize = 4 * 1024;

/// Upper bound on the bytes that an entry takes on the wire in addition to its data.
const ENTRY_HEAD_BYTES: usize = 32;

/// The unacknowledged appends to one follower.
#[derive(Debug, Default)]
pub(super) struct Window {
    /// Last index and size in bytes of each append, oldest first.
    appends: VecDeque<(u64, usize)>,
    bytes: usize,
}

impl Window {
    /// Records an append of the entries after `index` up to `last`, if it fits.
    fn admit(&mut self, matched: u64, (index, last): (u64, u64), bytes: usize) -> bool {
        while let Some((_, acknowledged)) = self.appends.pop_front_if(|(last, _)| *last <= matched) {
            self.bytes -= acknowledged;
        }
        // The crate goes back only after a probe, whose answer shows that the earlier appends have left the link.
        while let Some((_, lost)) = self.appends.pop_back_if(|(last, _)| *last > index) {
            self.bytes -= lost;
        }
        let fits = self.appends.is_empty() || self.bytes + bytes <= WINDOW_BYTES;
        if fits {
            self.appends.push_back((last, bytes));
            self.bytes += bytes;
        }
        fits
    }

    /// Makes the crate continue after `index`, and only when an acknowledgement or a heartbeat response arrives.
    fn pause(&self, progress: &mut Progress, index: u64) {
        progress.next_idx = progress.next_idx.min(index.max(progress.matched) + 1);
        progress.ins.reset();
        let mut lasts = self.appends.iter().map(|(last, _)| *last);
        while !progress.ins.full() {
            progress.ins.add(lasts.next().unwrap_or(index));
        }
    }
}

impl RaftReplica {
    /// Removes from a leader's messages the entries that must wait.
    pub(super) fn fit_windows(&mut self, messages: &mut Vec<Message>) {
        let (raft, windows) = (&mut self.node.raft, &mut self.windows);
        if raft.state != StateRole::Leader {
            return windows.clear();
        }
        windows.retain(|id, _| raft.prs().get(*id).is_some());
        // For each follower whose window is full: the index after which entries were withheld.
        let mut withheld = BTreeMap::new();
        messages.retain_mut(|message| {
            let is_append = message.get_msg_type() == MessageType::MsgAppend;
            let Some(progress) = raft.prs().get(message.to).filter(|_| is_append) else { return true };
            if withheld.get(&message.to).is_some_and(|index| message.index > *index) {
                return false;
            }
            let Some(last) = message.entries.last().map(|entry| entry.index) else { return true };
            let bytes = message.entries.iter().map(|entry| entry.data.len() + ENTRY_HEAD_BYTES).sum();
            if progress.state != ProgressState::Replicate {
                if bytes > PROBE_BYTES {
                    message.clear_entries();
                }
            } else if windows.entry(message.to).or_default().admit(progress.matched, (message.index, last), bytes) {
                withheld.remove(&message.to);
            } else {
                message.clear_entries();
                withheld.insert(message.to, message.index);
            }
            true
        });
        for (id, index) in withheld {
            if let (Some(window), Some(progress)) = (windows.get(&id), raft.mut_prs().get_mut(id)) {
                window.pause(progress, index);
            }
        }
    }

    /// Ends probing when a follower accepts an empty probe at an index that it had acknowledged before. The crate takes
    /// that answer for a duplicate and would probe forever.
    pub(super) fn note_probe_answer(&mut self, message: &Message) {
        let raft = &mut self.node.raft;
        let is_accepted = message.get_msg_type() == MessageType::MsgAppendResponse && !message.reject;
        if !is_accepted || raft.state != StateRole::Leader || message.term != raft.term {
            return;
        }
        let last = raft.raft_log.last_index();
        let Some(progress) = raft.mut_prs().get_mut(message.from) else { return };
        let is_answer = progress.matched == message.index && progress.next_idx == message.index + 1;
        if progress.state == ProgressState::Probe && is_answer && message.index < last {
            progress.become_replicate();
            raft.send_append(message.from);
        }
    }
}
