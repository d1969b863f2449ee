//! Faults and changes of the machines, and an outage of all servers that outlasts the TTL of every node.

use std::time::Duration;

use crate::base::time::Instant;
use crate::server::io::{Input, NodeInput};
use crate::sim::context::{Event, Nemesis, ProcessEvent, SimContext};
use crate::sim::mutants::fault::Mutant;
use crate::sim::network::{Party, Side};
use crate::sim::partitions::HeldSegment;
use crate::sim::world::World;

use super::Condition;

/// Time by which the agents have registered in a cluster without faults.
const FIRST_FAULT: Duration = Duration::from_secs(6);
/// Maximum time for which a machine is off or cut off, or all servers are off.
const LONGEST: Duration = Duration::from_secs(40);
/// Time within which an agent has found a working connection for all its calls.
const DETOUR: Duration = Duration::from_secs(10);

/// A fault or a change of a machine. Programs are numbered within their machine.
#[derive(Clone, Copy, Debug)]
pub enum MachineFault {
    /// A program dies, or comes back.
    ToggleProgram(usize),
    /// A reload adds a program's service, removes it, or changes its tags.
    Reload(usize),
    /// The relay is killed, stopped or replaced, and starts again.
    Restart,
    /// The machine is powered on or off.
    Power(bool),
    /// All paths of the machine are cut, or healed.
    CutOff(bool),
    /// All servers are powered on or off.
    PowerServers(bool),
    /// The machine's path to this one server is cut, or healed.
    CutFrom(usize, bool),
    /// The machine's connections fall silent, while new ones work.
    MuteConnections,
}

/// Schedules the faults of the machines, and powers them off once they have been checked.
pub(in crate::sim) fn plan(cx: &mut SimContext) {
    let (count, quiet) = (cx.options.agents, cx.options.quiet_at());
    if count == 0 {
        return;
    }
    let first = Instant::ZERO + FIRST_FAULT;
    for _ in 0..4 + cx.rng.below(10) {
        let at = first + cx.rng.jitter(quiet - first);
        let until = (at + cx.rng.jitter(LONGEST)).min(quiet);
        let (machine, program) = (cx.rng.below(count as u64) as usize, 1 + cx.rng.below(2) as usize);
        let (fault, end) = match cx.rng.below(12) {
            0..3 => (MachineFault::Reload(program), None),
            3..5 => (MachineFault::Restart, None),
            5 if machine > 0 => (MachineFault::Power(false), cx.rng.chance(2, 3).then_some(MachineFault::Power(true))),
            6 if machine > 0 => (MachineFault::CutOff(true), Some(MachineFault::CutOff(false))),
            _ => (MachineFault::ToggleProgram(program), None),
        };
        cx.queue.push(at, Event::Machine(machine, fault));
        if let Some(end) = end {
            cx.queue.push(until, Event::Machine(machine, end));
        }
    }
    // One such fault must not unlist even the first machine.
    let at = first + cx.rng.jitter(quiet - first);
    if cx.options.servers >= 3 && cx.rng.chance(1, 2) {
        let server = cx.rng.below(cx.options.servers as u64) as usize;
        cx.queue.push(at, Event::Machine(0, MachineFault::CutFrom(server, true)));
        cx.queue.push((at + LONGEST).min(quiet), Event::Machine(0, MachineFault::CutFrom(server, false)));
    } else {
        cx.queue.push(at, Event::Machine(0, MachineFault::MuteConnections));
    }
    if cx.options.fault == Some(Mutant::ServiceLoseRegistrations) {
        cx.queue.push(first + LONGEST, Event::Machine(0, MachineFault::Restart));
    }
    if cx.options.only_loses_servers() && cx.options.spares == 0 && cx.rng.chance(1, 2) {
        let at = first + cx.rng.jitter((quiet - first) / 3);
        cx.queue.push(at, Event::Machine(0, MachineFault::PowerServers(false)));
        cx.queue.push((at + LONGEST).min(quiet), Event::Machine(0, MachineFault::PowerServers(true)));
    }
    for machine in 0..count {
        cx.queue.push(cx.history.machines.off_at, Event::Machine(machine, MachineFault::Power(false)));
    }
}

impl World {
    /// Applies a fault to the machine with this number.
    pub(in crate::sim) fn machine_fault(&mut self, machine: usize, fault: MachineFault) {
        let Some(host) = self.cx.history.machines.all.get(machine).map(|machine| machine.host) else { return };
        self.cx.note(&format!("machine {machine} (server {host}): {fault:?}"));
        let (coin, nonce) = (self.cx.rng.chance(1, 2), self.cx.nonce());
        match fault {
            MachineFault::ToggleProgram(program) => self.change(machine, "programs that die or return", |condition| {
                let program = &mut condition.programs[program];
                (program.is_running, program.hangs) = (!program.is_running, coin);
            }),
            MachineFault::Reload(program) => {
                self.change(machine, "reloads", |condition| match &mut condition.programs[program] {
                    program if coin && program.is_configured => program.tags = vec![format!("tag-{nonce}")],
                    program => program.is_configured ^= true,
                });
                if let Some(incarnation) = self.cx.host(host).incarnation {
                    self.cx.after(Duration::ZERO, Event::Process(incarnation, ProcessEvent::ReloadAgent));
                }
            }
            MachineFault::Restart => {
                self.change(machine, "restarts of agents", |_| {});
                if !coin && self.cx.rng.chance(1, 2) {
                    self.feed(host, Input::Node(NodeInput::Replaced));
                }
                self.nemesis(host, if coin { Nemesis::Kill } else { Nemesis::Terminate });
            }
            MachineFault::Power(is_on) => {
                self.change(machine, "machines powered on or off", |condition| {
                    condition.boots += u64::from(is_on && !condition.is_on);
                    condition.is_on = is_on;
                });
                if let Some(machine) = self.cx.history.machines.on_host_mut(host).filter(|_| !is_on) {
                    machine.registrants.iter_mut().for_each(|one| one.power_off(self.cx.now));
                }
                self.power(host, is_on);
            }
            MachineFault::CutOff(is_cut_off) => {
                self.change(machine, "machines cut off or back", |condition| condition.is_cut_off = is_cut_off);
                match is_cut_off {
                    true => self.cx.part("partitions", &[host]),
                    false => self.cx.mend(|from, to| [from, to].contains(&Party::Host(host))),
                }
            }
            MachineFault::CutFrom(server, is_cut) => {
                self.cx.inject("machines cut from one server or back");
                self.cx.record_fault(DETOUR);
                let (one, other) = (Party::Host(host), Party::Host(server));
                for path in [(one, other), (other, one)] {
                    match is_cut {
                        true => self.cx.network.cut(path.0, path.1),
                        false => self.cx.mend(|from, to| (from, to) == path),
                    }
                }
            }
            MachineFault::MuteConnections => {
                self.cx.inject("machines whose connections fall silent");
                self.cx.record_fault(DETOUR);
                for id in self.cx.network.ids() {
                    if self.cx.network.links.get(&id).is_some_and(|link| link.place(Side::Client) == Party::Host(host))
                    {
                        // Later segments queue up behind one that is held.
                        self.cx.hold(id, Side::Client, HeldSegment::Reset);
                        self.cx.hold(id, Side::Server, HeldSegment::Reset);
                    }
                }
            }
            MachineFault::PowerServers(is_on) => {
                self.cx.inject("all servers powered on or off");
                self.cx.record_fault(if is_on { Duration::ZERO } else { LONGEST });
                (0..self.cx.options.servers).for_each(|server| self.power(server, is_on));
            }
        }
    }

    fn change(&mut self, machine: usize, kind: &'static str, change: impl FnOnce(&mut Condition)) {
        self.cx.inject(kind);
        if let Some(machine) = self.cx.history.machines.all.get_mut(machine) {
            change(machine.change(self.cx.now));
        }
    }

    fn power(&mut self, host: usize, is_on: bool) {
        self.cx.host(host).gone = !is_on;
        self.nemesis(host, if is_on { Nemesis::Start } else { Nemesis::Kill });
    }
}
