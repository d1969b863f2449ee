//! The faults that put the rules of time to the test: silences that outlast every bound, stops and changes of the leader
//! while clients wait, and a lack of streams.

use std::time::Duration;

use crate::base::rng::Rng;

use super::agents::faults::MachineFault;
use super::context::{Event, Nemesis};
use super::host::machine::HostNumber;
use super::mutants::fault::Mutant;
use super::nemesis::ClusterNemesis;
use super::network::{Party, Side};
use super::options::Options;
use super::partitions::HeldSegment;
use super::scenarios::Scenario;
use super::world::World;

/// Duration of a silence.
const LASTS: Duration = Duration::from_secs(25);
/// A limit of streams that suffices for each client, but not for the clients of a relay together.
const FEW_STREAMS: usize = 10;
/// The machine whose agent has clients of its own.
pub(super) const CLIENTS_MACHINE: usize = 1;

impl Options {
    /// Gives half of the seeds without a scenario one of those of this module.
    #[must_use]
    pub fn sometimes_on_a_bad_day(self) -> Options {
        let all = [Scenario::Silence, Scenario::DropLargePackets, Scenario::HangDisk, Scenario::Stops];
        match all.get(Rng::from_seed(self.seed ^ 0x6261_6464_6179_7300).below(8) as usize) {
            Some(scenario) if self.drill.is_none() => self.on_a_bad_day(*scenario),
            _ => self,
        }
    }

    /// Returns these options with a scenario of this module, and with clients that wait for locks. Other faults would
    /// soon end a silence, so few are left.
    #[must_use]
    pub fn on_a_bad_day(self, scenario: Scenario) -> Options {
        let nemeses = if scenario == Scenario::Stops { self.nemeses } else { self.nemeses / 4 };
        Options { drill: Some(scenario), nemeses, lockers: 3, ..self }
    }

    /// Gives a quarter of the seeds a small limit of streams.
    #[must_use]
    pub fn sometimes_with_few_streams(self) -> Options {
        if Rng::from_seed(self.seed ^ 0x7374_7265_616d_7300).chance(1, 4) { self.with_few_streams() } else { self }
    }

    /// Returns these options with more blocking queries than a connection has streams.
    #[must_use]
    pub fn with_few_streams(self) -> Options {
        Options { max_streams: FEW_STREAMS, keepers: 5, others: 4, ..self }
    }

    /// Derives the options of a cluster of any kind in which many clients wait for locks, and only the leader changes.
    pub fn with_lock_waiters(seed: u64) -> Options {
        let usual = match seed % 3 {
            0 => Options::cluster(seed),
            1 => Options::relayed(seed),
            _ => Options::with_database(seed),
        };
        let calm = Options { nemeses: 0, bad_wires: 0, spares: 0, nodes: 1, others: 0, sessions: 0, ..usual };
        Options { drill: Some(Scenario::ChangeLeader), lockers: 12, keepers: 0, ..calm }
    }

    /// Returns these options with a mutant of the rules of time, and with the scenario that exposes it.
    #[must_use]
    pub fn with_mutant_on_a_bad_day(self, mutant: Mutant) -> Options {
        let scenario = match mutant {
            Mutant::LongHold => Scenario::Silence,
            Mutant::WaitOutDrain => Scenario::Stops,
            _ => Scenario::DropLargePackets,
        };
        Options { fault: Some(mutant), nemeses: 0, ..self.on_a_bad_day(scenario) }
    }
}

impl World {
    /// Drops all packets of an agent, or else of the relay or a follower.
    pub(super) fn silence(&mut self, follower: HostNumber) {
        let cx = &mut self.cx;
        cx.record_fault(LASTS);
        if cx.options.agents > 0 {
            let until = (cx.now + LASTS).min(cx.options.quiet_at());
            cx.queue.push(until, Event::Machine(CLIENTS_MACHINE, MachineFault::CutOff(false)));
            return self.machine_fault(CLIENTS_MACHINE, MachineFault::CutOff(true));
        }
        cx.part("partitions", &[if cx.options.relays > 0 { cx.hosts.len() - 1 } else { follower }]);
        cx.after(LASTS, Event::Cluster(ClusterNemesis::Mend));
    }

    /// Drops the large packets between a follower and the other servers.
    pub(super) fn drop_large_packets(&mut self, follower: HostNumber) {
        let cx = &mut self.cx;
        cx.inject("large packets dropped");
        cx.record_fault(LASTS);
        for other in (0..cx.options.servers + cx.options.spares).filter(|other| *other != follower) {
            let (one, other) = (Party::Host(follower), Party::Host(other));
            cx.network.narrow.extend([(one, other), (other, one)]);
        }
        // Most entries are small, so the first large packets are made up. The entries that pile up make the next ones.
        for id in cx.network.ids() {
            let path = cx.network.link(id).filter(|link| link.to == follower).map(|link| link.from);
            if path.is_some_and(|from| cx.network.narrow.contains(&(from, Party::Host(follower)))) {
                cx.hold(id, Side::Server, HeldSegment::Bytes(Vec::new()));
            }
        }
        cx.after(LASTS, Event::Cluster(ClusterNemesis::Mend));
    }

    /// Makes the next sync of a follower hang.
    pub(super) fn hang_disk(&mut self, follower: HostNumber) {
        self.cx.record_fault(LASTS);
        self.nemesis(follower, Nemesis::SlowDisk(LASTS));
        let usual = Nemesis::SlowDisk(self.cx.options.sync_time);
        self.cx.after(Duration::from_secs(2), Event::Nemesis(follower, usual));
    }

    /// Stops one of the servers or, more often if there is one, the agent or relay that has clients.
    pub(super) fn stop_one(&mut self, leader: HostNumber, follower: HostNumber) {
        let cx = &mut self.cx;
        match cx.rng.below(4) {
            0 | 1 if cx.options.agents > 0 => self.machine_fault(CLIENTS_MACHINE, MachineFault::Restart),
            0 | 1 if cx.options.relays > 0 => self.nemesis(self.cx.hosts.len() - 1, Nemesis::Terminate),
            0 | 2 => self.nemesis(leader, Nemesis::Terminate),
            _ => self.nemesis(follower, Nemesis::Terminate),
        }
    }
}
