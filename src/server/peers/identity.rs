//! Decides which process is the server with a given ID, so that a copy of a data directory cannot displace its original.
//!
//! A process is identified by its whole [`ServerHello`], whose start time is only ever compared for equality. A new
//! process under a known ID, the *claimant*, is admitted once the earlier one is gone. It is a duplicate if the earlier
//! one answers a heartbeat that was sent after the claimant appeared, since both then ran at the same time. Until either
//! is known, the claimant's links are closed and it redials.
//!
//! A refused duplicate records that on its disk and takes no further part, so it cannot step in when the original
//! restarts.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use log::Level;

use crate::base::health::Condition;
use crate::base::id::ConnId;
use crate::base::time::Instant;
use crate::wire::class::server::{DUPLICATE, LinkRefusal};
use crate::wire::raft::ServerHello;

use super::machine::{PeerAction, PeerMachine};

/// Time for which a server's previous address is tried before a claimant at another address is admitted.
const MOVE_WAIT: Duration = Duration::from_secs(2);
/// Time after which an undecided claim is logged.
const SLOW_CLAIM: Duration = Duration::from_secs(5);
/// Lifetime of a claim and its verdict.
const CLAIM_LIFETIME: Duration = Duration::from_secs(30);
/// Maximum number of claims remembered.
const CLAIMS_MAX: usize = 64;
/// Time for which a sighting of a duplicate is reported. It exceeds the longest delay between two dials.
const SIGHTING_LIFETIME: Duration = Duration::from_secs(75);

/// A new process's claim to a known ID.
#[derive(Debug)]
struct Claim {
    since: Instant,
    /// Address of the earlier process.
    previous: String,
    /// Whether a dial to that address has failed since the claim was made.
    is_vacant: bool,
    /// The link and number of the heartbeat that was sent to the earlier process.
    probe: Option<(ConnId, u64)>,
    /// Whether the earlier process answered that heartbeat.
    is_duplicate: bool,
}

/// The decision about a process that has proved that it belongs to the cluster.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Admit,
    /// Close the link. The decision is made on a later one.
    Undecided,
    /// Refuse the process with this reason.
    Duplicate(String),
}

/// Claims to the IDs of other servers, and this server's own standing.
#[derive(Debug, Default)]
pub(super) struct Identity {
    claims: BTreeMap<ServerHello, Claim>,
    /// Whether this server's address differs from the one it had in its previous run.
    pub(super) has_moved: bool,
    /// The reason why this server stays out of the cluster as a duplicate; empty if it does not.
    pub(super) excluded: String,
    /// Time of the latest evidence that another process uses this server's ID.
    sighting: Option<Instant>,
    /// Time at which a server of another cluster last took this one for its member.
    pub(super) mistaken_at: Option<Instant>,
    /// With a shared log, the address of the lease's holder while the database names no server but this one.
    lease_holder: Option<String>,
}

impl Identity {
    pub(super) fn new(has_moved: bool, excluded: String) -> Identity {
        Identity { has_moved, excluded, ..Identity::default() }
    }

    /// Records a heartbeat that came back on an outbound link.
    pub(super) fn on_answer(&mut self, conn: ConnId, number: u64) {
        for claim in self.claims.values_mut() {
            claim.is_duplicate |= claim.probe.is_some_and(|probe| probe.0 == conn && probe.1 <= number);
        }
    }

    pub(super) fn on_dial_failed(&mut self, address: &str) {
        self.claims.values_mut().for_each(|claim| claim.is_vacant |= claim.previous == address);
    }

    /// Whether a claim needs `address` to be dialled.
    pub(super) fn awaits(&self, address: &str) -> bool {
        self.claims.values().any(|claim| claim.previous == address)
    }

    /// Forgets old claims and sightings.
    pub(super) fn expire(&mut self, now: Instant) {
        self.claims.retain(|_, claim| now.since(claim.since) < CLAIM_LIFETIME);
        self.sighting.take_if(|at| now.since(*at) >= SIGHTING_LIFETIME);
        self.mistaken_at.take_if(|at| now.since(*at) >= SIGHTING_LIFETIME);
    }

    /// Returns the time at which [`Identity::expire`] ends a condition, which a server without links would miss.
    pub(super) fn next(&self) -> Option<Instant> {
        self.sighting.into_iter().chain(self.mistaken_at).min().map(|at| at + SIGHTING_LIFETIME)
    }

    /// Reports that this server may have founded a second cluster. The evidence is not authenticated, so the server
    /// keeps serving.
    pub(super) fn other_cluster(&self) -> Option<Condition> {
        let cause = "servers of another cluster have a member at this address, and this server has different data";
        let remedy = "after a rebuild, stop the old servers and run \"holdfast join --reset\" on them; if this one lost its \
                      data and founded a cluster by mistake, empty its data directory and start it with \
                      cluster.join and the other servers' cluster.bootstrap_expect; otherwise remove that member there";
        self.mistaken_at.map(|_| Condition::degraded("other_cluster", cause, remedy))
    }

    pub(super) fn condition(&self) -> Option<Condition> {
        if !self.excluded.is_empty() {
            let remedy = "empty the data directory to join as a new server; if this server is the original, stop the \
                          other, delete the file \"duplicate\" in this data directory and restart";
            let cause = "this server stays out of the cluster, because another server with its ID was there first";
            return Some(Condition::unavailable("duplicate_id", cause, remedy));
        }
        let remedy = "find its address in the log, and stop the server whose data directory is the copy";
        self.sighting.map(|_| Condition::degraded("duplicate_id", "another server uses this server's ID", remedy))
    }
}

impl PeerMachine {
    /// Returns the end of the remedy for a missing leader. After a move, only `cluster.join` leads to the others. A server
    /// that has kept its address lists the silent host names too, since the others may have moved.
    pub(in crate::server) fn missing_names(&self) -> String {
        let mut silent = self.links.unanswered();
        silent.retain(|address| self.identity.has_moved || address.parse::<SocketAddr>().is_err());
        let silent = if silent.is_empty() { String::new() } else { format!("; no answer from: {}", silent.join(",")) };
        if !self.identity.has_moved {
            return silent;
        }
        format!(
            "; this server's address has changed, so the names in cluster.join, or in Consul's -retry-join, must \
             connect a majority{silent}"
        )
    }

    /// Decides whether the process at the other end of `conn` may use its ID.
    pub(super) fn verdict(&mut self, now: Instant, conn: ConnId, claimant: &ServerHello) -> Verdict {
        let id = &claimant.id;
        let peer = self.peer_table.peer(id);
        if peer.is_some_and(|peer| peer.hello.is_some() && peer.server == *claimant) {
            return Verdict::Admit;
        }
        let remembered = || self.bootstrap.address_of(id).filter(|_| !self.ignores_former_peers);
        let Some(previous) = peer.map(|peer| peer.server.rpc_addr.as_str()).or_else(remembered) else {
            return Verdict::Admit;
        };
        self.identity.expire(now);
        let claims = &mut self.identity.claims;
        if claims.len() >= CLAIMS_MAX && !claims.contains_key(claimant) {
            return Verdict::Undecided;
        }
        let previous = previous.to_owned();
        let new = Claim { since: now, previous, is_vacant: false, probe: None, is_duplicate: false };
        let claim = claims.entry(claimant.clone()).or_insert(new);
        if claim.is_duplicate {
            return Verdict::Duplicate(format!("{DUPLICATE}: the server {id} also runs at {}", claim.previous));
        }
        let (waited, inbound) = (now.since(claim.since), self.links.inbound_from(id));
        let leads_to_claimant = claim.previous == claimant.rpc_addr
            || self.links.address_of(conn).is_some_and(|dialled| **dialled == claim.previous);
        let has_left = leads_to_claimant || claim.is_vacant || peer.is_some_and(|peer| peer.beat.leaving);
        let was_heard = peer.and_then(|peer| peer.heard).is_some_and(|at| now.since(at) < self.links.timing().dead);
        if let Some(link) = self.links.to_server(id) {
            if claim.probe.is_none_or(|(probed, _)| probed != link) {
                let number = self.links.next_beat_number(link);
                claim.probe = Some((link, number));
                self.send_beat(link, number);
            }
        } else if !has_left && waited < MOVE_WAIT {
            self.links.dial_now(now, &claim.previous, id);
        } else if !(inbound.is_some() && was_heard) {
            claims.remove(claimant);
            inbound.into_iter().for_each(|link| self.close(link));
            return Verdict::Admit;
        }
        if waited >= SLOW_CLAIM {
            let (name, address) = (&claimant.name, &claimant.rpc_addr);
            let text =
                format!("{DUPLICATE}: not admitted while another process uses it: name={name} address={address}");
            self.log_seldom(now, Level::Warn, text);
        }
        Verdict::Undecided
    }

    /// Handles an admitted server's refusal of this one as a duplicate.
    ///
    /// A server that has stayed at its address and follows a leader is taken for the original: the refusal may come from
    /// a cluster of copies.
    pub(super) fn on_refused_as_duplicate(&mut self, now: Instant, by: &str, reason: &str) {
        let by = self.peer_table.peer(by).map_or(by, |peer| &peer.server.name);
        let cause = format!("{by} refused this server: {reason}");
        if self.own_beat.leader != 0 && !self.identity.has_moved {
            return self.on_duplicate_seen(now, cause);
        }
        self.exclude(now, cause);
    }

    /// Dials the address at which the database last saw a holder of the lease, if that may be this server's original.
    pub(super) fn on_lease_holder(&mut self, now: Instant, address: Option<&str>) {
        self.identity.lease_holder = address.map(str::to_owned);
        self.links.try_once(now, address.unwrap_or_default());
    }

    /// Handles another process with this server's ID at the other end of an outbound link.
    pub(super) fn on_duplicate_dialled(&mut self, now: Instant, conn: ConnId, cause: String) {
        let dialled = self.links.address_of(conn).map(|address| &**address);
        if dialled.is_some() && dialled == self.identity.lease_holder.as_deref() {
            self.exclude(now, cause);
        } else {
            self.on_duplicate_seen(now, cause);
        }
    }

    fn exclude(&mut self, now: Instant, cause: String) {
        self.identity.excluded = cause;
        self.stay_out();
        self.step(now);
    }

    /// Reports that another process uses this server's ID.
    fn on_duplicate_seen(&mut self, now: Instant, cause: String) {
        self.log_seldom(now, Level::Error, cause);
        self.identity.sighting = Some(now);
    }

    /// Handles a notice that this server was removed. It is believed only from a leader whose term is not stale.
    pub(super) fn on_removal_notice(&mut self, now: Instant, id: &str, reason: &str) {
        let Some(peer) = self.peer_table.peer(id) else { return };
        let leads = peer.beat.leader == peer.server.replica && peer.beat.term >= self.own_beat.term;
        if LinkRefusal::of(reason) == LinkRefusal::Removed && leads {
            let by = peer.server.name.clone();
            self.set_removed(now, &by);
        }
    }

    /// Marks this server as removed. This process does not rejoin.
    pub(super) fn set_removed(&mut self, now: Instant, by: &str) {
        if !self.removed {
            self.removed = true;
            self.hello_is_old = true;
            let remedy = match self.asking.has_consul_membership {
                true => "restart it",
                false => "start it with an empty data directory and the cluster's secret",
            };
            let (level, text) = match self.own_beat.leaving {
                true => (Level::Info, format!("this server has left the cluster: by={by}")),
                false => (
                    Level::Error,
                    format!("this server was removed from the cluster; to add it again, {remedy}: by={by}"),
                ),
            };
            self.log(level, text);
            self.step(now);
        }
    }

    /// Ends all links and the replica's part in elections, for good.
    pub(super) fn stay_out(&mut self) {
        let text = format!("this server stays out of the cluster: error={:?}", self.identity.excluded);
        self.log(Level::Error, text);
        self.links.shut().into_iter().for_each(|conn| self.close(conn));
        self.actions.push_back(PeerAction::StopReplica);
    }
}
