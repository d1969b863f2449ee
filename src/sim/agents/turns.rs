//! Schedules the programs that use an agent from its own machine.

use crate::sim::context::{Event, SimContext};
use crate::sim::host::machine::HostNumber;
use crate::sim::world::World;

use super::{dns, registrants};

/// A program on an agent's machine.
#[derive(Clone, Copy, Debug)]
pub enum LocalProgram {
    /// The program with this number among those that register themselves.
    Registrant(usize),
    /// The resolver, which asks DNS.
    Resolver,
}

/// Schedules the first turn of each program.
pub(in crate::sim) fn plan(cx: &mut SimContext) {
    let machines: Vec<_> = cx.history.machines.all.iter().map(|one| (one.host, one.registrants.len())).collect();
    for (host, count) in machines {
        for program in (0..count).map(LocalProgram::Registrant).chain([LocalProgram::Resolver]) {
            let wait = cx.rng.jitter(registrants::TURN);
            cx.after(wait, Event::Turn(host, program));
        }
    }
}

impl World {
    /// Lets a program act, and schedules its next turn.
    pub(in crate::sim) fn take_turn(&mut self, host: HostNumber, program: LocalProgram) {
        if self.cx.now >= self.cx.history.machines.off_at {
            return;
        }
        let processes = (0..self.cx.hosts.len()).filter_map(|host| self.process(host));
        let newest_index = processes.map(|process| process.published_state().api_index().0).max().unwrap_or(0);
        let (cx, agent) = self.with_process(host);
        let wait = match program {
            LocalProgram::Registrant(number) => {
                registrants::take_turn(cx, host, number, agent);
                registrants::TURN
            }
            LocalProgram::Resolver => {
                if let Some(agent) = agent.filter(|agent| agent.is_accepting()) {
                    agent.ask_dns(cx, newest_index);
                }
                dns::pause(cx)
            }
        };
        cx.after(wait, Event::Turn(host, program));
    }
}
