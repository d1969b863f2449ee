//! Detects diverged replicas (R8.18). At each mark in the log, every replica computes a digest of its state at exactly
//! that entry and sends it with its heartbeats. A replica that differs from the others stops serving.
//!
//! The handler pool computes the digest from an immutable version that shares memory with the current state, so nothing
//! waits for it. The cost grows with the state's size; `digest_entries` sets how often it is paid.

use std::collections::BTreeMap;

use log::Level;

use crate::base::id::Index;
use crate::base::metric::Id;
use crate::consensus::{self};
use crate::server::context::ServerContext;
use crate::server::context::consensus_queue::OwnProposal;
use crate::state::snapshot::digests::differing_tables;
use crate::wire::entry::Command;

use super::PeerEvent;
use super::Peers;

/// Marks whose digests are remembered.
const MARKS_MAX: usize = 4;
/// Maximum number of marks skipped while a digest is being computed.
const PASSED_OVER_MAX: u32 = 8;

/// Digests by the index of their mark, and by replica.
#[derive(Debug, Default)]
pub(in crate::server) struct Digests {
    by_mark: BTreeMap<u64, BTreeMap<u64, Vec<u8>>>,
    /// The last digest computed here, with the index of its mark.
    own: Option<(u64, Vec<u8>)>,
    /// Number of marks skipped since the running computation began; `None` if none is running.
    running: Option<u32>,
    /// The index at which the last mark was seen or asked for.
    marked_at: u64,
}

impl Digests {
    /// Returns the index of the last mark digested here, and its digest.
    pub(in crate::server) fn own(&self) -> (u64, Vec<u8>) {
        self.own.clone().unwrap_or_default()
    }

    /// Records a replica's digest at a mark. Returns whether it is new.
    fn note(&mut self, mark: u64, replica: u64, digest: &[u8]) -> bool {
        let oldest = self.by_mark.keys().next().copied();
        if mark == 0 || self.by_mark.len() >= MARKS_MAX && oldest.is_some_and(|oldest| mark < oldest) {
            return false;
        }
        let news = self.by_mark.entry(mark).or_default().insert(replica, digest.to_vec()).is_none();
        while self.by_mark.len() > MARKS_MAX {
            self.by_mark.pop_first();
        }
        news
    }

    /// Returns a mark at which this replica has diverged, and the correct digest. The correct digest is the one that a
    /// majority of voters share or, with two voters, the leader's.
    fn verdict(&self, own: u64, voters: &[u64], leader: u64) -> Option<(u64, &[u8])> {
        self.by_mark.iter().find_map(|(mark, found)| {
            let mine = found.get(&own)?;
            let others = voters.iter().filter(|voter| **voter != own).filter_map(|voter| found.get(voter));
            let other = others.clone().find(|digest| {
                *digest != mine && others.clone().filter(|other| other == digest).count() * 2 > voters.len()
            });
            let leaders = found.get(&leader).filter(|digest| voters.len() == 2 && leader != own && *digest != mine);
            other.or(leaders).map(|digest| (*mark, digest.as_slice()))
        })
    }
}

impl Peers {
    /// Handles an applied digest mark. Returns whether the caller must compute a digest of the state at it.
    pub(in crate::server) fn on_marked(&mut self, index: Index) -> bool {
        let digests = &mut self.digests;
        digests.marked_at = digests.marked_at.max(index.0);
        if let Some(passed) = &mut digests.running
            && *passed < PASSED_OVER_MAX
        {
            *passed += 1;
            return false;
        }
        digests.running = Some(0);
        true
    }

    /// Handles a failed computation, so that the next mark is not skipped.
    pub(in crate::server) fn on_digest_failed(&mut self) {
        self.digests.running = None;
    }

    /// Records this server's digest for a mark and compares it with the others'.
    pub(in crate::server) fn on_digested(&mut self, cx: &mut ServerContext<'_>, index: u64, digest: Vec<u8>) {
        let own = cx.settings.replica.0;
        let digests = &mut self.digests;
        digests.running = None;
        digests.note(index, own, &digest);
        digests.own = Some((index, digest));
        self.compare(cx);
    }

    /// Compares the digests received in heartbeats and, on the leader, proposes the next mark when it is due.
    pub(super) fn look_at_digests(&mut self, cx: &mut ServerContext<'_>) {
        let mut news = false;
        for (_, peer) in self.machine.peer_table.peers() {
            let beat = &peer.beat;
            news |= self.digests.note(beat.digest_index, peer.server.replica, &beat.digest);
        }
        if news {
            self.compare(cx);
        }
        let (every, index) = (cx.settings.digest_entries, cx.notified_index);
        let leads = cx.leader.known.is_self && cx.leader.known.ready && self.shares_keys();
        if leads && every > 0 && index >= self.digests.marked_at.saturating_add(every) {
            self.digests.marked_at = index;
            cx.writes.propose_own(Command::DigestMark, OwnProposal::Other);
        }
    }

    fn compare(&mut self, cx: &mut ServerContext<'_>) {
        if cx.leader.diverged {
            return;
        }
        let Some(members) = &self.members else { return };
        let voters: Vec<u64> = members.voters.iter().map(|replica| replica.0).collect();
        let leader = cx.leader.known.leader.map_or(0, |leader| leader.0);
        let own = cx.settings.replica.0;
        let Some((mark, theirs)) = self.digests.verdict(own, &voters, leader) else { return };
        let mine = self.digests.by_mark.get(&mark).and_then(|found| found.get(&own));
        let tables = differing_tables(mine.map_or(&[], Vec::as_slice), theirs).join(", ");
        let text = "this server's state differs from the others', it stops serving; start it with an empty data \
                    directory and the cluster's secret";
        cx.outputs.log(Level::Error, format!("{text}: index={mark} tables={tables:?}"));
        cx.outputs.metrics.set(Id::RaftDiverged, 1.0);
        if cx.leader.known.is_self {
            let _ = self.hand_over(cx);
            cx.writes.send_input(consensus::Input::Stop);
        }
        self.news.push_back(PeerEvent::Diverged);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replica_with_the_minority_digest_is_the_diverged_one() {
        // R8.18
        type Case = (&'static str, &'static [(u64, u8)], &'static [u64], u64, bool);
        let cases: [Case; 7] = [
            ("all the same", &[(1, 7), (2, 7), (3, 7)], &[1, 2, 3], 2, false),
            ("it alone", &[(1, 9), (2, 7), (3, 7)], &[1, 2, 3], 2, true),
            ("another", &[(1, 7), (2, 7), (3, 9)], &[1, 2, 3], 2, false),
            ("not all have told", &[(1, 9), (2, 7)], &[1, 2, 3], 2, false),
            ("it leads and is alone", &[(1, 9), (2, 7), (3, 7)], &[1, 2, 3], 1, true),
            ("of two the leader is right", &[(1, 9), (2, 7)], &[1, 2], 2, true),
            ("and it is the leader", &[(1, 9), (2, 7)], &[1, 2], 1, false),
        ];
        for (name, found, voters, leader, wrong) in cases {
            let mut digests = Digests::default();
            for (replica, digest) in found {
                assert!(digests.note(5, *replica, &[*digest]));
            }
            assert_eq!(digests.verdict(1, voters, leader), wrong.then_some((5, [7].as_slice())), "{name}");
        }
        let mut digests = Digests::default();
        for mark in 1..100 {
            digests.note(mark, 1, &[1]);
        }
        assert_eq!(digests.by_mark.len(), MARKS_MAX);
        assert!(!digests.note(3, 2, &[1]), "that mark is forgotten");
    }
}
