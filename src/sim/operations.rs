//! Things that people do to data directories: copy one to another machine, wipe it, or put an earlier copy back.
//!
//! A server can notice these only while the others run and remember. Each operation therefore begins when the cluster
//! has settled, and is followed by the faults that are most dangerous after it.

use std::time::Duration;

use crate::base::id::ReplicaId;
use crate::base::time::Instant;

use super::context::{Event, Nemesis, SimContext};
use super::host::machine::{Host, HostNumber, replica_id};
use super::nemesis::ClusterNemesis;
use super::world::World;

/// Time for which the cluster must have been settled before an operation.
const SETTLED: Duration = Duration::from_secs(3);
/// Time within which the cluster must refuse a copy.
const REFUSAL: Duration = Duration::from_secs(3);
/// Difference between the identities of a host before and after a wipe; more than any simulation has hosts.
pub(super) const GENERATION: usize = 16;

/// A step of an operation.
#[derive(Clone, Debug)]
pub enum Operation {
    /// Begins the next operation if the cluster has settled. The flag says that it had at the previous check.
    Next(bool),
    /// Checks that the copy of this server was refused, and restarts the original.
    RestartOriginal(HostNumber),
    /// Stops the copy.
    StopCopy,
    /// Stops this server, puts the earlier copy of its data directory back, and keeps it down for a while.
    PutBack(HostNumber, Box<Host>),
    /// Starts a server that was kept down.
    Resume(HostNumber),
    /// Restarts all servers at other addresses.
    ReplaceAll,
    /// Has this server leave the cluster, and stops it.
    Leave(HostNumber),
    /// Checks that the others name this server, which is down, in their health.
    CheckMissing(HostNumber),
}

/// Schedules the first operation. The spare host runs only copies.
pub(super) fn plan(cx: &mut SimContext) {
    let spare = cx.options.servers;
    cx.host(spare).gone = true;
    cx.queue.push(Instant::ZERO + SETTLED, step(Operation::Next(false)));
}

pub(super) fn step(operation: Operation) -> Event {
    Event::Cluster(ClusterNemesis::Operate(operation))
}

impl Host {
    /// Replaces this host's data directory with that of `other`.
    fn take_data(&mut self, other: Host) {
        let Host { disk, signing_keys, deleted_keys, cluster, secret, log, unseen, .. } = other;
        self.deleted_keys = deleted_keys;
        (self.disk, self.signing_keys, self.cluster) = (disk, signing_keys, cluster);
        (self.secret, self.log, self.unseen) = (secret, log, unseen);
    }
}

impl World {
    pub(super) fn operate(&mut self, operation: Operation) {
        let copy = self.cx.options.servers;
        match operation {
            Operation::Next(_) if self.cx.quiet => {}
            Operation::Next(was_settled) => {
                let is_settled = self.unsettled().is_none();
                let leader = self.cx.watch.leader().filter(|_| was_settled && is_settled);
                let lasts = leader.map_or(SETTLED, |leader| self.begin_operation(leader));
                self.cx.after(lasts, step(Operation::Next(is_settled && leader.is_none())));
            }
            Operation::RestartOriginal(original) => {
                if self.cx.host(copy).cluster.duplicate.is_empty() {
                    self.cx.violation(format!("the copy of server {original} was not refused"));
                }
                self.fault_unless_quiet(original, Nemesis::Kill);
                if self.cx.rng.chance(1, 2) {
                    self.fault_unless_quiet(copy, Nemesis::CutPower);
                }
            }
            Operation::ReplaceAll => self.replace_all(),
            Operation::Leave(host) => self.leave(host),
            Operation::CheckMissing(hub) => self.check_missing(hub),
            Operation::StopCopy => {
                self.cx.host(copy).gone = true;
                self.die(copy);
            }
            Operation::PutBack(host, earlier) => {
                self.cx.host(host).gone = true;
                self.die(host);
                self.cx.host(host).take_data(*earlier);
            }
            Operation::Resume(host) => {
                self.cx.host(host).gone = false;
                self.start(host);
            }
        }
    }

    fn fault_unless_quiet(&mut self, host: HostNumber, fault: Nemesis) {
        if !self.cx.quiet {
            self.nemesis(host, fault);
        }
    }

    /// Returns what keeps the cluster from consisting of exactly its servers, all running and voting.
    pub(super) fn unsettled(&self) -> Option<String> {
        let hosts = || self.cx.hosts.iter().take(self.cx.options.servers).enumerate();
        let mut voters: Vec<ReplicaId> = hosts().map(|(host, _)| replica_id(self.cx.identity(host))).collect();
        voters.sort_unstable();
        hosts().find_map(|(number, host)| {
            let members = self.cx.watch.members(number);
            let is_whole = members.is_some_and(|members| {
                members.voters == voters && members.learners.is_empty() && members.voters_outgoing.is_empty()
            });
            let is_well = is_whole && host.cluster.duplicate.is_empty() && host.cluster.lost_entries == 0;
            (!is_well).then(|| format!("server {number} has {members:?} and {:?}", host.cluster))
        })
    }

    /// Begins an operation, and returns the time until it and its faults are over.
    fn begin_operation(&mut self, leader: HostNumber) -> Duration {
        let host = self.cx.rng.below(self.cx.options.servers as u64) as usize;
        let kind = self.cx.rng.below(4);
        self.cx.note(&format!("operation {kind} on server {host}"));
        match kind {
            0 => self.copy_server(host),
            1 => self.wipe(host),
            2 => self.put_back(host),
            _ => self.put_back_the_only_other_witness(leader),
        }
    }

    fn copy_server(&mut self, original: HostNumber) -> Duration {
        self.cx.injected_long("servers copied");
        let (copy, identity) = (self.cx.options.servers, self.cx.identity(original));
        let data = self.cx.host(original).clone();
        let ahead = self.cx.rng.below(7200) as i64 - 3600;
        let host = self.cx.host(copy);
        host.take_data(data);
        (host.identity, host.gone) = (Some(identity), false);
        self.cx.set_calendar(copy, ahead * 1_000_000_000);
        self.start(copy);
        self.cx.after(REFUSAL, step(Operation::RestartOriginal(original)));
        self.cx.after(3 * REFUSAL, step(Operation::StopCopy));
        3 * REFUSAL
    }

    fn wipe(&mut self, host: HostNumber) -> Duration {
        self.cx.injected_long("servers wiped");
        self.die(host);
        let identity = self.cx.identity(host) + GENERATION;
        self.cx.host(host).take_data(Host::default());
        self.cx.host(host).identity = Some(identity);
        // Aim at the joint change too, which comes after the stabilization time.
        let wait = self.cx.rng.jitter(Duration::from_secs(15));
        self.cx.after(wait, Event::Cluster(ClusterNemesis::ToLeader(host, Nemesis::CutPower)));
        wait
    }

    /// Takes a copy of a server's data directory now, and returns the time after which it is put back and started.
    fn put_back(&mut self, host: HostNumber) -> Duration {
        self.cx.injected_long("data directories put back");
        let earlier = Box::new(self.cx.host(host).clone());
        let stop = Duration::from_secs(1) + self.cx.rng.jitter(Duration::from_secs(3));
        let resume = stop + Duration::from_millis(20) + self.cx.rng.jitter(Duration::from_secs(3));
        self.cx.after(stop, step(Operation::PutBack(host, earlier)));
        self.cx.after(resume, step(Operation::Resume(host)));
        resume
    }

    /// Puts back a follower that the leader needed for its majority. Once that follower has heard from the leader, the
    /// leader is cut off and the servers that lack the writes are reachable again.
    fn put_back_the_only_other_witness(&mut self, leader: HostNumber) -> Duration {
        let servers = self.cx.options.servers;
        let behind: Vec<HostNumber> = (1..=servers / 2).map(|nth| (leader + nth) % servers).collect();
        self.cx.part("partitions", &behind);
        let rejoined = self.put_back((leader + servers - 1) % servers) + Duration::from_millis(400);
        let alone = Duration::from_secs(6);
        self.cx.record_fault(rejoined + alone);
        self.cx.after(rejoined, Event::Cluster(ClusterNemesis::Mend));
        self.cx.after(rejoined, Event::Cluster(ClusterNemesis::Part(vec![leader])));
        self.cx.after(rejoined + alone, Event::Cluster(ClusterNemesis::Mend));
        rejoined + alone
    }
}
