//! Cluster invariants, checked during the run: one leader per term, no two leases at once, a single cluster, the same
//! entry at each index, and the same state after it. (R7.1, R7.8, R7.15.)

use std::collections::{BTreeMap, BTreeSet};

use crate::base::id::ReplicaId;
use crate::base::time::Instant;
use crate::consensus::engine::Engine;
use crate::consensus::{Leadership, Membership, Notice};
use crate::state::State;

use super::context::SimContext;
use super::host::machine::HostNumber;

/// The servers' states are compared at every index that is a multiple of this.
const DIGEST_EVERY: u64 = 4;

/// A period in which one process was the leader and ready to serve.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Reign {
    /// Number of the process.
    pub(crate) incarnation: usize,
    /// The leader's term.
    pub(crate) term: u64,
    /// Time at which the leader became ready.
    pub from: Instant,
    /// Time at which the process learnt that this term's leadership was over, or ended.
    pub(crate) to: Option<Instant>,
}

/// One server's view of the leadership and of its lease.
#[derive(Clone, Debug, Default)]
struct LeadershipView {
    leadership: Leadership,
    /// End of the lease on the host's own clock, so that clock faults affect it.
    lease: Instant,
    members: Membership,
}

/// The observations against which the invariants are checked.
#[derive(Clone, Debug, Default)]
pub struct Invariants {
    leaders: BTreeMap<u64, HostNumber>,
    beliefs: BTreeMap<HostNumber, LeadershipView>,
    clusters: BTreeSet<String>,
    bootstraps: BTreeSet<Vec<ReplicaId>>,
    digests: BTreeMap<u64, [u8; 32]>,
}

impl Invariants {
    /// Returns the server with the highest term among those that consider themselves the leader and ready.
    pub fn leader(&self) -> Option<HostNumber> {
        let ready = self.beliefs.iter().filter(|(_, belief)| belief.leadership.is_self && belief.leadership.ready);
        ready.max_by_key(|(_, belief)| belief.leadership.term).map(|(host, _)| *host)
    }

    /// Returns the membership as a host's process knows it; `None` if none runs.
    pub(super) fn members(&self, host: HostNumber) -> Option<&Membership> {
        self.beliefs.get(&host).map(|belief| &belief.members)
    }
}

impl SimContext {
    /// Checks a notice that a replica sends to its server.
    pub(super) fn watch_notice(&mut self, host: HostNumber, incarnation: usize, notice: &Notice) {
        match notice {
            Notice::Leadership(known) => self.watch_leadership(host, incarnation, known),
            Notice::Members(members) => self.watch.beliefs.entry(host).or_default().members = members.clone(),
            Notice::Applied { index, .. } => self.witness(host, index.0),
            _ => {}
        }
    }

    /// Records a notice of how long a server may serve reads, and checks that leases do not overlap.
    pub(super) fn watch_lease(&mut self, host: HostNumber, notice: &Notice) {
        if let Notice::Lease(until) = notice {
            self.watch.beliefs.entry(host).or_default().lease = *until;
            self.watch_leases(host);
        }
    }

    fn watch_leadership(&mut self, host: HostNumber, incarnation: usize, known: &Leadership) {
        let now = self.now;
        self.watch.beliefs.entry(host).or_default().leadership = known.clone();
        if known.is_self {
            let first = *self.watch.leaders.entry(known.term.0).or_insert(host);
            if first != host && !self.has_lost_entries() {
                self.violation(format!("two leaders in the term {}: servers {first} and {host}", known.term));
            }
        }
        self.end_reign(incarnation, if known.is_self { Some(known.term.0) } else { None });
        let reigns = self.history.reigns.iter().any(|one| one.incarnation == incarnation && one.to.is_none());
        if known.is_self && known.ready && !reigns {
            let reign = Reign { incarnation, term: known.term.0, from: now, to: None };
            self.note(&format!("server {host} leads: {reign:?}"));
            self.history.reigns.push(reign);
        }
        self.watch_leases(host);
    }

    fn end_reign(&mut self, incarnation: usize, but: Option<u64>) {
        let now = self.now;
        let reigns = self.history.reigns.iter_mut().filter(|one| one.incarnation == incarnation && one.to.is_none());
        for reign in reigns.filter(|one| Some(one.term) != but) {
            reign.to = Some(now);
        }
    }

    /// Discards the leadership view of a process that has ended.
    pub(super) fn watch_end(&mut self, host: HostNumber, incarnation: usize) {
        self.watch.beliefs.remove(&host);
        self.end_reign(incarnation, None);
    }

    fn holds_lease(&self, host: HostNumber) -> bool {
        let leads = |belief: &&LeadershipView| belief.leadership.is_self && belief.leadership.ready;
        self.watch.beliefs.get(&host).filter(leads).is_some_and(|belief| belief.lease > self.clock(host))
    }

    /// Whether a server takes itself for the leader although its lease is over.
    pub(super) fn is_past_its_lease(&self, host: HostNumber) -> bool {
        let leads = |belief: &&LeadershipView| belief.leadership.is_self && belief.leadership.ready;
        self.watch.beliefs.get(&host).filter(leads).is_some_and(|belief| belief.lease <= self.clock(host))
    }

    /// Returns the end of the last lease reported to a server, on its own clock.
    pub(super) fn lease_of(&self, host: HostNumber) -> Instant {
        self.watch.beliefs.get(&host).map_or(Instant::ZERO, |belief| belief.lease)
    }

    /// No two servers may serve reads by a lease at once.
    fn watch_leases(&mut self, host: HostNumber) {
        // A database that goes back in time forgets its lease.
        if !self.holds_lease(host) || self.has_lost_entries() {
            return;
        }
        let other = self.watch.beliefs.keys().copied().find(|other| *other != host && self.holds_lease(*other));
        if let Some(other) = other {
            self.violation(format!("servers {other} and {host} hold a lease at once"));
        }
    }

    /// Records that a server has committed to a cluster ID, and checks that there is only one.
    pub(super) fn watch_cluster(&mut self, cluster_id: &str) {
        if !cluster_id.is_empty() && self.watch.clusters.insert(cluster_id.to_owned()) && self.watch.clusters.len() > 1
        {
            self.violation(format!("two clusters: {:?}", self.watch.clusters));
        }
    }

    /// Records a bootstrap, and checks that all bootstraps have the same voters.
    pub(super) fn watch_bootstrap(&mut self, voters: &[ReplicaId]) {
        if self.watch.bootstraps.insert(voters.to_vec()) && self.watch.bootstraps.len() > 1 {
            self.violation(format!("two foundings: {:?}", self.watch.bootstraps));
        }
    }

    /// Adds an applied entry to the oracle, or defers that until its write is observed.
    fn witness(&mut self, host: HostNumber, index: u64) {
        let entry = match self.options.engine {
            Engine::Postgres => self.database.kept.get(&index).cloned(),
            _ => self.host(host).log.get(index).cloned(),
        };
        let Some(entry) = entry else {
            self.host(host).unseen.insert(index);
            return;
        };
        if let Err(why) = self.oracle.witness(&entry) {
            self.violation(format!("server {host}: {why}"));
        }
    }

    /// Adds to the oracle the entries that were applied before their write was observed.
    pub(super) fn witness_written(&mut self, host: HostNumber) {
        for index in std::mem::take(&mut self.host(host).unseen) {
            self.witness(host, index);
        }
    }

    /// Checks that a published state equals that of the other servers at the same index.
    pub(super) fn watch_state(&mut self, host: HostNumber, state: &State) {
        let index = state.index().0;
        if self.options.servers < 2 || !index.is_multiple_of(DIGEST_EVERY) || self.has_lost_entries() {
            return;
        }
        let digest = state.digest();
        let first = *self.watch.digests.entry(index).or_insert(digest);
        if first != digest {
            self.violation(format!("server {host} has another state at {index} than was seen before"));
        }
    }
}
