//! Fault scenarios. Each repeats one kind of fault under the conditions that quickly expose a particular bug. A correct
//! server survives them like any other fault.

use std::time::Duration;

use crate::base::time::Instant;

use super::context::{Event, Nemesis, NetEvent, SimContext};
use super::host::machine::HostNumber;
use super::nemesis::ClusterNemesis;
use super::network::Party;
use super::world::World;

/// Minimum interval between repetitions of a scenario.
const EVERY: Duration = Duration::from_secs(4);
/// Earliest start of a scenario, late enough for a leader to be serving.
const FIRST: Duration = Duration::from_secs(6);
/// Time without contact with the leader after which a follower is repeatedly asking for votes.
const DEAF: Duration = Duration::from_secs(1);
/// Minimum interval between repetitions of [`Scenario::FlipFlop`].
const FLIP_EVERY: Duration = Duration::from_millis(400);
/// Minimum interval between repetitions of [`Scenario::LargeTransactions`].
const LARGE_EVERY: Duration = Duration::from_secs(20);
/// Time for which a leader stays partitioned.
const ALONE: Duration = Duration::from_secs(3);
/// Duration of [`Scenario::Outage`].
const OUTAGE: Duration = Duration::from_secs(18);

/// A fault scenario.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scenario {
    /// The leader is killed with writes in flight.
    KillLeader,
    /// The leader is paused for longer than an election takes.
    PauseLeader,
    /// The leader is paused and partitioned, so that it does not learn of its successor when it resumes.
    StrandLeader,
    /// The leader is partitioned, then asked to remove a dead member. Runs once per simulation.
    ChangeAlone,
    /// One follower loses contact with the leader for a while. Then the leader is partitioned and the remaining servers
    /// restart at once.
    Restart,
    /// All hosts lose power.
    Blackout,
    /// The leader and one follower are partitioned from the rest, which makes them a minority of five.
    Minority,
    /// Leadership is transferred in quick succession, often back to the previous leader.
    FlipFlop,
    /// Leadership is transferred, and each server's wall clock is shifted by up to an hour.
    Calendars,
    /// Calls fail for longer than health may stay silent, at some servers or at all. Runs once per simulation.
    Outage,
    /// A relay is told to leave a server while the others accept and close, stall, or lag behind.
    FailingTargets,
    /// A transaction of the largest legal size is sent to the leader and to a follower in turn.
    LargeTransactions,
    /// A relay is told to leave the leader or a follower. Nothing fails, so the checkers excuse no unanswered call.
    MoveRelay,
    /// All packets of an agent, a relay or a follower are dropped. Runs once per simulation.
    Silence,
    /// The large packets between a follower and the other servers are dropped. Runs once per simulation.
    DropLargePackets,
    /// A follower's disk hangs. Runs once per simulation.
    HangDisk,
    /// A server, a relay or an agent is stopped gracefully while clients wait for locks.
    Stops,
    /// Leadership is transferred or the leader is killed, so seldom that waiters for a lock must keep their order.
    ChangeLeader,
}

/// Schedules the repetitions of the simulation's scenario.
pub(super) fn plan(cx: &mut SimContext) {
    let Some(scenario) = cx.options.drill else { return };
    let end = cx.options.quiet_at();
    let mut at = Instant::ZERO + FIRST + cx.rng.jitter(EVERY / 2);
    while at + ALONE < end {
        cx.queue.push(at, Event::Cluster(ClusterNemesis::Drill(scenario)));
        let every = match scenario {
            Scenario::ChangeAlone | Scenario::Outage => return,
            Scenario::Silence | Scenario::DropLargePackets | Scenario::HangDisk => return,
            Scenario::Stops | Scenario::ChangeLeader => 2 * EVERY,
            Scenario::FlipFlop => FLIP_EVERY,
            Scenario::LargeTransactions => LARGE_EVERY,
            _ => EVERY,
        };
        at += every + cx.rng.jitter(every / 2);
    }
}

impl World {
    /// Starts one repetition of a scenario. Does nothing if there is no leader.
    pub(super) fn run_scenario(&mut self, scenario: Scenario, leader: Option<HostNumber>) {
        let Some(leader) = leader else { return };
        let servers = self.cx.options.servers;
        let other = (leader + 1 + self.cx.rng.below(servers as u64 - 1) as usize) % servers;
        match scenario {
            Scenario::KillLeader => self.nemesis(leader, Nemesis::Kill),
            Scenario::PauseLeader => {
                let time = Duration::from_millis(1200) + self.cx.rng.jitter(Duration::from_secs(3));
                self.nemesis(leader, Nemesis::Pause(time));
            }
            Scenario::StrandLeader => {
                self.leave_alone(leader);
                let time = ALONE / 2 + self.cx.rng.jitter(ALONE / 3);
                self.nemesis(leader, Nemesis::Pause(time));
            }
            Scenario::Blackout => (0..servers).for_each(|host| self.nemesis(host, Nemesis::CutPower)),
            Scenario::Minority => {
                self.cx.part("partitions", &[leader, other]);
                self.cx.after(ALONE, Event::Cluster(ClusterNemesis::Mend));
            }
            Scenario::ChangeAlone => self.cluster_nemesis(ClusterNemesis::Retire(other)),
            Scenario::Outage => self.outage(leader, other),
            Scenario::Silence => self.silence(other),
            Scenario::DropLargePackets => self.drop_large_packets(other),
            Scenario::HangDisk => self.hang_disk(other),
            Scenario::Stops => self.stop_one(leader, other),
            Scenario::FailingTargets => self.fail_targets(leader, other),
            Scenario::LargeTransactions => self.send_large_transaction(leader, other),
            Scenario::MoveRelay => {
                let from = if self.cx.rng.chance(1, 2) { leader } else { other };
                self.move_relays(from);
            }
            Scenario::FlipFlop => self.transfer(other),
            Scenario::ChangeLeader => {
                self.cx.history.only_leaders_change = self.cx.options.nemeses == 0;
                if self.cx.rng.chance(2, 3) { self.transfer(other) } else { self.nemesis(leader, Nemesis::Kill) }
            }
            Scenario::Calendars => {
                for host in 0..servers {
                    let set = self.cx.rng.below(7200) as i64 - 3600;
                    self.nemesis(host, Nemesis::SetCalendar(set * 1_000_000_000));
                }
                self.transfer(other);
            }
            Scenario::Restart => {
                self.cx.injected_long("one-way cuts");
                self.cx.network.cut(Party::Host(leader), Party::Host(other));
                self.cx.network.cut(Party::Host(other), Party::Host(leader));
                let wait = DEAF + self.cx.rng.jitter(DEAF);
                self.cx.after(wait, Event::Cluster(ClusterNemesis::RestartAllBut(leader, other)));
            }
        }
    }

    /// Starts one of several kinds of lasting outage.
    fn outage(&mut self, leader: HostNumber, other: HostNumber) {
        let cx = &mut self.cx;
        cx.record_fault(OUTAGE);
        cx.after(OUTAGE, Event::Cluster(ClusterNemesis::Mend));
        let servers = 0..cx.options.servers;
        match cx.rng.below(5) {
            0 => cx.part("partitions", &[other]),
            1 => cx.network.cut(Party::Host(other), Party::Host(leader)),
            // The relay, if there is one.
            2 => cx.part("partitions", &[cx.hosts.len() - 1]),
            3 if cx.options.has_database() => servers.for_each(|host| cx.cut_database(host, OUTAGE)),
            _ => servers.for_each(|host| cx.part("partitions", &[host])),
        }
    }

    /// Makes all servers but one fail for the relay, then tells the relay to leave that one. `follower` may lag.
    fn fail_targets(&mut self, leader: HostNumber, follower: HostNumber) {
        let cx = &mut self.cx;
        let (servers, relay) = (cx.options.servers, Party::Host(cx.hosts.len() - 1));
        let healthy = cx.rng.below(servers as u64) as usize;
        for host in (0..servers).filter(|host| *host != healthy) {
            let target = Party::Host(host);
            match cx.rng.below(3) {
                0 if host == follower => {
                    cx.injected_long("targets that lag");
                    cx.network.cut(Party::Host(leader), target);
                }
                1 => {
                    cx.injected_long("targets that stall");
                    cx.network.cut(relay, target);
                }
                _ => {
                    cx.injected_long("targets that close");
                    cx.network.closing.insert((relay, target));
                    for id in cx.network.ids() {
                        if cx.network.link(id).is_some_and(|link| link.from == relay && link.to == host) {
                            cx.after(Duration::ZERO, Event::Net(NetEvent::Expire(id)));
                        }
                    }
                }
            }
        }
        let wait = cx.rng.jitter(ALONE / 2);
        cx.after(wait, Event::Cluster(ClusterNemesis::MoveRelays(healthy)));
        cx.after(ALONE, Event::Cluster(ClusterNemesis::Mend));
    }

    /// Partitions the current leader from all other servers for `ALONE`.
    pub(super) fn leave_alone(&mut self, leader: HostNumber) {
        self.cx.part("leaders cut off", &[leader]);
        self.cx.after(ALONE, Event::Cluster(ClusterNemesis::Mend));
    }

    /// The second half of [`Scenario::Restart`].
    pub(super) fn restart_all_but(&mut self, leader: HostNumber, other: HostNumber) {
        self.leave_alone(leader);
        for host in (0..self.cx.options.servers).filter(|host| *host != leader && *host != other) {
            self.cx.inject("kills");
            self.die(host);
            let wait = Duration::from_millis(10) + self.cx.rng.jitter(Duration::from_millis(30));
            self.cx.after(wait, Event::Nemesis(host, Nemesis::Start));
        }
    }
}
