//! Lets a server that is not a member take the lease once the members are gone, as after the loss of all data
//! directories.
//!
//! The server must have one of the cluster's keys, which shows that an operator means it to serve this cluster. It must
//! have a cluster secret too, or members that return would be locked out. Members go first: the lease must have been
//! vacant for a whole lease duration.

use crate::base::time::Instant;
use crate::consensus::Notice;

use super::LeaseReplica;
use super::history::Memory;
use super::io::Claim;

/// The conditions that decide whether a server may succeed the members.
#[derive(Debug, Default)]
pub(super) struct Succession {
    key_ids: Vec<String>,
    has_secret: bool,
    is_removed: bool,
    /// Time since which every claim has found the lease vacant.
    vacant_since: Option<Instant>,
}

impl Succession {
    pub(super) fn recall(&mut self, memory: Memory) {
        (self.key_ids, self.has_secret) = (memory.key_ids, memory.has_secret);
    }

    pub(super) fn on_keys(&mut self, key_ids: Vec<String>) {
        self.key_ids = key_ids;
    }

    pub(super) fn on_removed(&mut self) {
        self.is_removed = true;
    }

    pub(super) fn on_members(&mut self, is_member: bool, was_member: bool) {
        self.is_removed |= was_member && !is_member;
    }

    pub(super) fn on_claim(&mut self, now: Instant, claim: &Claim) {
        let is_vacant = matches!(claim, Claim::Nobody | Claim::Others { is_valid: false, .. });
        self.vacant_since = self.vacant_since.or(Some(now)).filter(|_| is_vacant);
    }
}

impl LeaseReplica {
    /// Whether this replica, which is not a member, may take the lease.
    pub(super) fn may_succeed(&self, now: Instant) -> bool {
        let Succession { key_ids, has_secret, is_removed, vacant_since } = &self.succession;
        let keys = self.applier.state().signing_keys();
        let has_key = keys.is_empty() || keys.iter().any(|key| key_ids.contains(&key.key_id));
        // A cluster of one server has never had to give its secret to anybody.
        let has_secret = *has_secret || self.members.len() == 1;
        has_key
            && has_secret
            && !is_removed
            && vacant_since.is_some_and(|since| now.since(since) >= self.times.duration)
    }

    /// Queues the entry that makes this holder a member. The others stay until the leader removes them as dead.
    pub(super) fn join_members(&mut self) {
        if !self.members.is_empty() {
            let text = "no member has taken the lease, so this server adds itself to the cluster and leads";
            self.applier.notify(Notice::Warning(text.to_owned()));
        }
        let mut voters = self.members.clone();
        voters.push(self.id);
        voters.sort_unstable();
        self.push_members(voters);
    }
}
