//! Batches a leader's appends to the followers that a commit does not wait for.
//!
//! An append costs a follower a sync and several wake-ups, however few entries it has. During a series of writes, only
//! the fastest followers that complete a majority get each append at once. The others, the *spare* followers, get merged
//! appends. To Raft this is a slower link, so a write is acknowledged on the same terms as ever.
//!
//! A merged append usually leaves together with the newest entry. All followers then compete for that entry, which
//! keeps their ranking current. Any other message takes the held append with it, and so does an append without entries,
//! which marks a pause in the series.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use raft::eraftpb::{Message, MessageType};
use raft::{ProgressState, StateRole};

use super::RaftReplica;
use super::log::disk_bytes;
use crate::base::time::Instant;

/// Age from which a held append leaves with the next one.
const HOLD: Duration = Duration::from_millis(10);
/// Age at which a held append leaves by itself. A write waits at most this much longer if a fast follower fails.
const HOLD_MAX: Duration = Duration::from_millis(15);
/// Size from which an append is worth a sync of its own.
const HELD_BYTES_MAX: u64 = 128 * 1024;

/// The held appends, and the ranking of the followers.
#[derive(Debug, Default)]
pub(super) struct SpareFollowers {
    held: BTreeMap<u64, HeldAppend>,
    /// For each follower, the highest index that it has acknowledged and the number of that acknowledgement.
    ranks: BTreeMap<u64, (u64, Reverse<u64>)>,
    acknowledgements: u64,
}

#[derive(Debug)]
struct HeldAppend {
    message: Message,
    since: Instant,
    bytes: u64,
}

impl HeldAppend {
    fn is_continued_by(&self, next: &Message) -> bool {
        let last = self.message.index + self.message.entries.len() as u64;
        next.get_msg_type() == MessageType::MsgAppend && next.term == self.message.term && next.index == last
    }
}

impl SpareFollowers {
    /// Ranks the sender of a message to the leader, if it acknowledges new entries.
    pub(super) fn on_message(&mut self, message: &Message) {
        if message.get_msg_type() == MessageType::MsgAppendResponse && !message.reject {
            self.acknowledgements += 1;
            let rank = self.ranks.entry(message.from).or_default();
            *rank = (message.index, Reverse(self.acknowledgements)).max(*rank);
        }
    }

    /// Returns the time at which to call [`RaftReplica::release_appends`].
    pub(super) fn poll_timeout(&self) -> Option<Instant> {
        self.held.values().map(|held| held.since + HOLD_MAX).min()
    }

    /// Merges a message with the append that is held for its recipient, and adds what must leave now to `ready`.
    fn pass(&mut self, now: Instant, mut message: Message, may_wait: bool, ready: &mut Vec<Message>) {
        let bytes = message.entries.iter().map(disk_bytes).sum();
        let next = match self.held.remove(&message.to) {
            Some(mut held) if held.is_continued_by(&message) && bytes < HELD_BYTES_MAX => {
                held.message.entries.extend(message.take_entries());
                (held.message.commit, held.bytes) = (message.commit, held.bytes + bytes);
                held
            }
            earlier => {
                ready.extend(earlier.map(|held| held.message));
                HeldAppend { message, since: now, bytes }
            }
        };
        if may_wait && next.bytes < HELD_BYTES_MAX && now.since(next.since) < HOLD {
            self.held.insert(next.message.to, next);
        } else {
            ready.push(next.message);
        }
    }
}

impl RaftReplica {
    /// Holds a leader's appends to spare followers. Returns the messages to send now.
    pub(super) fn batch_appends(&mut self, now: Instant, messages: Vec<Message>) -> Vec<Message> {
        let is_busy = self.commit_news.is_in_series(now)
            && self.node.raft.state == StateRole::Leader
            && self.handing_over.is_none()
            && self.members.voters_outgoing.is_empty();
        if !is_busy && self.spare.held.is_empty() {
            return messages;
        }
        let mut ready = Vec::new();
        for message in messages {
            let has_entries = message.get_msg_type() == MessageType::MsgAppend && !message.entries.is_empty();
            // With a full window, the next entries would wait behind the held ones without a deadline of their own.
            let has_room = self.node.raft.prs().get(message.to).is_some_and(|one| !one.is_paused());
            let may_wait = is_busy && has_entries && has_room && self.is_spare(message.to);
            self.spare.pass(now, message, may_wait, &mut ready);
        }
        ready
    }

    /// Whether the leader and the voters that rank above this follower are a majority.
    fn is_spare(&self, follower: u64) -> bool {
        let (voters, rank) = (&self.members.voters, |id: u64| self.spare.ranks.get(&id));
        let replicates = |id| self.node.raft.prs().get(id).is_some_and(|one| one.state == ProgressState::Replicate);
        // Only a fast follower can win the election after a crash, and one that is short of space would delay that.
        let eligible = voters.iter().filter(|id| !self.disks.short.contains(id));
        let faster = eligible.filter(|id| rank(id.0) > rank(follower) && replicates(id.0));
        replicates(follower) && faster.count() >= voters.len() / 2
    }

    /// Sends the appends that have been held for the longest time allowed.
    pub(super) fn release_appends(&mut self, now: Instant) {
        let due = self.spare.held.extract_if(.., |_, held| now >= held.since + HOLD_MAX);
        let messages = due.map(|(_, held)| held.message).collect();
        self.send(messages);
    }
}
