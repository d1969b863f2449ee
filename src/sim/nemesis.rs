//! Fault injection: faults of single servers, and cluster faults such as partitions, membership changes and leadership
//! transfers.

use std::time::Duration;

use crate::base::time::Instant;
use crate::server::io::Input;

use super::context::{Event, Nemesis, SimContext};
use super::database::Step;
use super::forming;
use super::history::Request;
use super::host::machine::HostNumber;
use super::mutants::fault::Mutant;
use super::network::Party;
use super::operations::{self, Operation};
use super::partitions::Slow;
use super::scenarios::{self, Scenario};
use super::world::World;

/// Time that the cluster is allowed for recovery after a fault.
pub(super) const RECOVERY: Duration = Duration::from_secs(12);
/// Maximum duration of a fault between servers.
const LONGEST: Duration = Duration::from_secs(12);

/// The default of `rpc.drain_timeout`.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(10);

/// A fault that the simulator injects into the cluster.
#[derive(Clone, Debug)]
pub enum ClusterNemesis {
    /// Applies a fault to the leader, or to this server if there is none.
    ToLeader(HostNumber, Nemesis),
    /// Partitions these servers from the others.
    Part(Vec<HostNumber>),
    /// Partitions the leader from the others.
    PartLeader,
    /// Cuts the path from the first server to the second.
    OneWay(HostNumber, HostNumber),
    /// Cuts all paths from a server if the flag is set, otherwise all paths to it.
    Deaf(HostNumber, bool),
    /// Cuts a client off from a server.
    CutClient(usize, HostNumber),
    /// Heals all cuts.
    Mend,
    /// Slows down all paths to and from a server, or restores them.
    Slow(HostNumber, Option<Slow>),
    /// Transfers leadership to a random server.
    Transfer,
    /// Kills a server permanently and schedules its removal. Spares the only key ring of a database.
    Retire(HostNumber),
    /// Removes a server from the configuration, as an operator would.
    Remove(HostNumber),
    /// Cuts this server, or the leader, off from the database for a time.
    CutDatabase(HostNumber, Duration),
    /// Runs one repetition of a scenario.
    Drill(Scenario),
    /// Partitions the first server and restarts all but these two at once.
    RestartAllBut(HostNumber, HostNumber),
    /// Performs a step of an operation on a data directory.
    Operate(Operation),
    /// Tells the relays to move their traffic off this server.
    MoveRelays(HostNumber),
}

/// Schedules the faults of a simulation.
pub(super) fn plan(cx: &mut SimContext) {
    if cx.options.servers == 1 {
        return plan_one(cx);
    }
    if cx.options.operations {
        return operations::plan(cx);
    }
    let busy = cx.options.busy;
    for spare in 0..cx.options.spares {
        let at = Instant::ZERO + Duration::from_secs(5) + cx.rng.jitter(busy / 2);
        let host = cx.options.servers + spare;
        cx.queue.push(at, Event::Nemesis(host, Nemesis::Start));
    }
    scenarios::plan(cx);
    forming::plan(cx);
    if cx.options.restores {
        plan_wrong_clocks(cx);
    }
    if cx.options.has_database() {
        plan_database(cx);
    }
    let mut retired = cx.options.drill == Some(Scenario::ChangeAlone);
    for _ in 0..cx.options.nemeses {
        let at = Instant::ZERO + Duration::from_secs(3) + cx.rng.jitter(busy - Duration::from_secs(4));
        let what = match cx.rng.below(13) {
            0..6 => one(cx, at),
            6..11 => several(cx, at),
            11 => Event::Cluster(ClusterNemesis::Transfer),
            _ if !retired => {
                retired = true;
                Event::Cluster(ClusterNemesis::Retire(any(cx)))
            }
            _ => Event::Cluster(ClusterNemesis::Transfer),
        };
        cx.queue.push(at, what);
    }
}

/// Schedules large steps of wall clocks, mostly the leader's, and the correction of all clocks after each.
fn plan_wrong_clocks(cx: &mut SimContext) {
    const YEAR: i64 = 365 * 86_400 * 1_000_000_000;
    let mut at = Instant::ZERO + Duration::from_secs(5) + cx.rng.jitter(Duration::from_secs(10));
    while at < cx.options.quiet_at() {
        let (host, step) = (any(cx), Nemesis::SetCalendar(if cx.rng.chance(3, 4) { YEAR } else { -YEAR }));
        let leads = cx.rng.chance(3, 4);
        let what =
            if leads { Event::Cluster(ClusterNemesis::ToLeader(host, step)) } else { Event::Nemesis(host, step) };
        cx.queue.push(at, what);
        at += cx.rng.jitter(Duration::from_secs(10));
        cx.all_hosts().for_each(|host| cx.queue.push(at, Event::Nemesis(host, Nemesis::SetCalendar(0))));
        at += cx.rng.jitter(Duration::from_secs(15));
    }
}

/// Schedules lease deletions, database outages and losses of the log.
fn plan_database(cx: &mut SimContext) {
    let busy = cx.options.busy;
    for _ in 0..cx.options.nemeses / 2 {
        let at = Instant::ZERO + Duration::from_secs(5) + cx.rng.jitter(busy - Duration::from_secs(6));
        let what = match cx.rng.below(4) {
            0 => Event::Database(Step::DeleteRow),
            _ => Event::Cluster(ClusterNemesis::CutDatabase(any(cx), cx.rng.jitter(Duration::from_secs(5)))),
        };
        cx.queue.push(at, what);
    }
    for _ in 0..if cx.options.loses_log { 3 } else { 0 } {
        let at = Instant::ZERO + Duration::from_secs(6) + cx.rng.jitter(busy - Duration::from_secs(8));
        cx.queue.push(at, Event::Database(Step::LoseEnd));
    }
}

/// Picks one of the initial servers at random.
fn any(cx: &mut SimContext) -> HostNumber {
    cx.rng.below(cx.options.servers as u64) as usize
}

/// Picks a single-server fault, aimed at the leader half of the time.
fn one(cx: &mut SimContext, at: Instant) -> Event {
    let (host, leads) = (any(cx), cx.rng.chance(1, 2));
    let what = match cx.rng.below(9) {
        0..2 => Nemesis::CutPower,
        2 => Nemesis::Kill,
        3 => Nemesis::Terminate,
        4..6 => Nemesis::Pause(Duration::from_millis(200) + cx.rng.jitter(Duration::from_secs(4))),
        6 => Nemesis::SetCalendar((cx.rng.below(7200) as i64 - 3600) * 1_000_000_000),
        7 => Nemesis::FailDisk,
        _ => {
            let until = at + Duration::from_secs(1) + cx.rng.jitter(Duration::from_secs(6));
            for host in 0..cx.options.servers {
                let usual = Nemesis::SlowDisk(cx.options.sync_time);
                cx.queue.push(until, Event::Nemesis(host, usual));
            }
            Nemesis::SlowDisk(Duration::from_millis(300) + cx.rng.jitter(Duration::from_secs(5)))
        }
    };
    if leads { Event::Cluster(ClusterNemesis::ToLeader(host, what)) } else { Event::Nemesis(host, what) }
}

/// Picks a network fault and schedules its end.
fn several(cx: &mut SimContext, at: Instant) -> Event {
    let (host, other) = (any(cx), any(cx));
    let until = at + Duration::from_millis(300) + cx.rng.jitter(Duration::from_secs(10));
    let what = match cx.rng.below(6) {
        0 => ClusterNemesis::Part(if host == other { vec![host] } else { vec![host, other] }),
        1 => ClusterNemesis::PartLeader,
        2 if host != other => ClusterNemesis::OneWay(host, other),
        3 => ClusterNemesis::CutClient(cx.rng.below(4) as usize, host),
        4 => {
            let slow = Slow {
                latency: cx.rng.jitter(Duration::from_millis(300)),
                bytes_per_second: Some(2_000 << cx.rng.below(8)),
            };
            cx.queue.push(until, Event::Cluster(ClusterNemesis::Slow(host, None)));
            return Event::Cluster(ClusterNemesis::Slow(host, Some(slow)));
        }
        _ => ClusterNemesis::Deaf(host, cx.rng.chance(1, 2)),
    };
    cx.queue.push(until, Event::Cluster(ClusterNemesis::Mend));
    Event::Cluster(what)
}

fn plan_one(cx: &mut SimContext) {
    let busy = cx.options.busy;
    for _ in 0..cx.options.nemeses {
        let at = Instant::ZERO + Duration::from_millis(500) + cx.rng.jitter(busy - Duration::from_secs(1));
        let what = match cx.rng.below(9) {
            0..3 => Nemesis::CutPower,
            3 => Nemesis::Kill,
            4 => Nemesis::Terminate,
            5 => Nemesis::Pause(cx.rng.jitter(Duration::from_secs(2))),
            6 => Nemesis::SetCalendar((cx.rng.below(7200) as i64 - 3600) * 1_000_000_000),
            7 => Nemesis::FailDisk,
            _ => {
                let until = at + cx.rng.jitter(Duration::from_secs(6));
                cx.queue.push(until, Event::Nemesis(0, Nemesis::SlowDisk(cx.options.sync_time)));
                Nemesis::SlowDisk(Duration::from_secs(1) + cx.rng.jitter(Duration::from_secs(1)))
            }
        };
        cx.queue.push(at, Event::Nemesis(0, what));
    }
}

impl SimContext {
    /// Records a fault of this duration, plus the recovery time, in a cluster's history.
    pub(super) fn record_fault(&mut self, lasts: Duration) {
        if self.options.servers > 1 {
            self.history.troubles.push((self.now, self.now + lasts + RECOVERY));
        }
    }

    pub(super) fn set_calendar(&mut self, host: HostNumber, nanos: i64) {
        self.host(host).calendar_offset = nanos;
        self.history.calendars.push((host, self.now, nanos));
    }

    fn all_hosts(&self) -> std::ops::Range<HostNumber> {
        0..self.hosts.len()
    }

    /// Counts a fault and records it with the maximum duration.
    pub(super) fn injected_long(&mut self, kind: &'static str) {
        self.inject(kind);
        self.record_fault(LONGEST);
    }

    pub(super) fn part(&mut self, kind: &'static str, some: &[HostNumber]) {
        self.injected_long(kind);
        for one in self.all_hosts().filter(|one| some.contains(one)) {
            for other in self.all_hosts().filter(|other| !some.contains(other)) {
                self.network.cut(Party::Host(one), Party::Host(other));
                self.network.cut(Party::Host(other), Party::Host(one));
            }
        }
    }
}

impl World {
    /// Applies a fault or phase change to one server.
    pub(super) fn nemesis(&mut self, host: HostNumber, nemesis: Nemesis) {
        self.cx.note(&format!("server {host}: {nemesis:?}"));
        let now = self.cx.now;
        match nemesis {
            Nemesis::Start => self.start(host),
            Nemesis::CutPower => {
                self.cx.inject("power cuts");
                let offset = self.cx.torn_at(host);
                self.die(host);
                // Corruption is detected and reported when the next process starts.
                let _ = self.cx.host(host).disk.crash(offset);
            }
            Nemesis::Kill => {
                self.cx.inject("kills");
                self.die(host);
            }
            Nemesis::Terminate => {
                self.cx.inject("stops");
                self.cx.record_fault(Duration::from_secs(15));
                if let Some(process) = self.process_mut(host) {
                    let incarnation = process.incarnation;
                    if let Some(incarnation) = self.cx.history.incarnations.get_mut(incarnation) {
                        incarnation.stopping.get_or_insert(now);
                    }
                    if self.cx.options.fault == Some(Mutant::WaitOutDrain) {
                        self.cx.faults_done += 1;
                        return self.cx.after(DRAIN_TIMEOUT, Event::Nemesis(host, Nemesis::Kill));
                    }
                    self.feed(host, Input::Stop);
                }
            }
            Nemesis::Pause(time) => {
                self.cx.inject("pauses");
                self.cx.record_fault(time);
                if self.cx.fault(Mutant::ClockStopsInPause, 100) {
                    self.cx.host(host).clock.lost += u64::try_from(time.as_nanos()).unwrap_or(0);
                }
                self.cx.history.pauses.push((host, now, now + time));
                if let Some(process) = self.process_mut(host) {
                    // A shorter pause inside a longer one does not end it: input is read when both are over.
                    process.paused_until = process.paused_until.max(now + time);
                }
            }
            Nemesis::SetCalendar(nanos) => {
                self.cx.inject("calendars set");
                self.cx.set_calendar(host, nanos);
            }
            Nemesis::FailDisk => {
                self.cx.inject("disk errors");
                self.cx.host(host).disk_fails = self.process(host).is_some();
            }
            Nemesis::SlowDisk(time) => {
                if time != self.cx.options.sync_time {
                    self.cx.inject("disk stalls");
                    self.cx.record_fault(Duration::from_secs(8));
                }
                self.cx.host(host).sync_time = time;
            }
            Nemesis::Quiet => self.quiet(),
            Nemesis::HangUp => self.hang_up(),
        }
    }

    /// Applies a fault to the cluster.
    pub(super) fn cluster_nemesis(&mut self, nemesis: ClusterNemesis) {
        if let ClusterNemesis::Operate(operation) = nemesis {
            return self.operate(operation);
        }
        if self.cx.quiet && !matches!(nemesis, ClusterNemesis::Mend | ClusterNemesis::Remove(_)) {
            return;
        }
        self.cx.note(&format!("{nemesis:?}"));
        let leader = self.cx.watch.leader();
        match nemesis {
            ClusterNemesis::ToLeader(host, what) => self.nemesis(leader.unwrap_or(host), what),
            ClusterNemesis::Part(some) => self.cx.part("partitions", &some),
            ClusterNemesis::PartLeader => self.cx.part("leaders cut off", &[leader.unwrap_or(0)]),
            ClusterNemesis::OneWay(from, to) => {
                self.cx.injected_long("one-way cuts");
                self.cx.network.cut(Party::Host(from), Party::Host(to));
            }
            ClusterNemesis::Deaf(host, hears) => {
                self.cx.injected_long("one-way cuts");
                for other in self.cx.all_hosts().filter(|other| *other != host) {
                    let (from, to) = if hears { (host, other) } else { (other, host) };
                    self.cx.network.cut(Party::Host(from), Party::Host(to));
                }
            }
            ClusterNemesis::CutClient(client, host) => {
                self.cx.injected_long("clients cut off");
                self.cx.network.cut(Party::Client(client), Party::Host(host));
                self.cx.network.cut(Party::Host(host), Party::Client(client));
            }
            ClusterNemesis::Mend => self.cx.mend(|_, _| true),
            ClusterNemesis::Slow(host, slow) => {
                if slow.is_some() {
                    self.cx.injected_long("slow links");
                }
                for other in self.cx.all_hosts() {
                    self.cx.network.slow(Party::Host(host), Party::Host(other), slow);
                    self.cx.network.slow(Party::Host(other), Party::Host(host), slow);
                }
            }
            ClusterNemesis::Transfer => {
                let to = any(&mut self.cx);
                self.transfer(to);
            }
            ClusterNemesis::Retire(host) if !self.cx.can_spare(host) => {}
            ClusterNemesis::Retire(host) => {
                // A server that has yet to join has no keys, and rightly does not take the lease.
                let mut others = self.cx.hosts.iter().enumerate().filter(|(other, _)| *other != host);
                if self.cx.options.has_database() && others.all(|(_, other)| other.signing_keys.is_empty()) {
                    return;
                }
                self.cx.injected_long("members removed");
                self.cx.host(host).gone = true;
                self.die(host);
                self.cx.after(Duration::from_secs(2), Event::Cluster(ClusterNemesis::Remove(host)));
            }
            ClusterNemesis::Remove(host) => {
                let alone = leader.filter(|_| self.cx.options.drill == Some(Scenario::ChangeAlone));
                if let Some(leader) = alone {
                    self.leave_alone(leader);
                }
                self.administer(Request::Remove { host }, alone);
            }
            ClusterNemesis::CutDatabase(host, time) => {
                let host = leader.filter(|_| self.cx.rng.chance(2, 3)).unwrap_or(host);
                self.cx.cut_database(host, time);
            }
            ClusterNemesis::Drill(scenario) => self.run_scenario(scenario, leader),
            ClusterNemesis::RestartAllBut(first, other) => self.restart_all_but(first, other),
            ClusterNemesis::MoveRelays(from) => self.move_relays(from),
            ClusterNemesis::Operate(_) => {}
        }
    }

    /// Asks for a leadership transfer to this server.
    pub(super) fn transfer(&mut self, to: HostNumber) {
        self.cx.inject("leadership transfers");
        self.cx.record_fault(Duration::ZERO);
        self.administer(Request::Transfer { to }, None);
    }

    /// Starts the quiet phase: clients start no new operations, and disk, network and clock faults end.
    fn quiet(&mut self) {
        self.cx.quiet = true;
        let sync_time = self.cx.options.sync_time;
        for host in &mut self.cx.hosts {
            host.disk_fails = false;
            host.sync_time = sync_time;
        }
        self.cx.mend(|_, _| true);
        for host in self.cx.all_hosts() {
            self.cx.set_calendar(host, 0);
            for other in self.cx.all_hosts() {
                self.cx.network.slow(Party::Host(host), Party::Host(other), None);
            }
        }
    }
}
