//! Two projects whose containers share a network that reuses addresses. Their servers are replaced, scaled and recreated.
//!
//! The other worlds compare everything with one reference log, so this one has a small engine of its own. Its disks and
//! its network do not fail. It checks these rules:
//! - no call is answered by the other project's cluster, and no server stores that cluster's ID;
//! - no second cluster is founded, because a member that the founder names always answers;
//! - replacing one server at a time never stops writes for longer than a failover;
//! - every server that runs gets a vote, also one that returns with its old volume.

mod containers;
mod operator;
mod process;

use std::collections::BTreeMap;
use std::time::Duration;

use crate::base::id::{ConnId, ReplicaId};
use crate::base::rng::Rng;
use crate::base::time::Instant;
use crate::server::io::Input;

use self::containers::Container;
use self::process::Process;

/// Time for which the operator begins operations.
const BUSY: Duration = Duration::from_secs(100);
/// Interval of the operator's looks and of each agent's calls.
const TICK: Duration = Duration::from_millis(500);
/// Time in which an agent notices a lost leader and the servers elect another.
const FAILOVER: Duration = Duration::from_secs(10);
/// Time in which a cluster must be whole again after any operation.
const RECOVERY: Duration = Duration::from_secs(70);

/// A fault in the settings, which one of the rules must catch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProjectMutant {
    /// A process follows a cluster of any datacenter.
    AnyDatacenter,
    /// A server that expects no other founds a cluster without asking.
    FoundAtOnce,
    /// No server takes the place of another.
    KeepDeadVoters,
}

/// Number of a process among all that have run.
type Incarnation = usize;

#[allow(clippy::large_enum_variant)] // Few wait at once, and not for long.
enum Event {
    Tick,
    Start(usize),
    Input(Incarnation, Input<'static>),
    Bytes(Incarnation, ConnId, Vec<u8>),
    /// A dial with this ticket arrives at an address.
    Connect(Incarnation, u64, u8),
}

#[derive(Default)]
struct Project {
    /// Whether one name stands for all servers, which get new names. Otherwise each has a fixed name, and the first founds.
    has_tasks_name: bool,
    /// Whether the last operation has stopped a server for good. The operator then waits for its removal.
    is_shrinking: bool,
    founders: Option<Vec<ReplicaId>>,
    /// The voters that the last leader has reported.
    voters: Vec<ReplicaId>,
    /// Time of the last acknowledged write of the client.
    written_at: Instant,
    /// Start of an outage that the operator has caused, until the client has written again.
    outage: Option<Instant>,
    /// Time of the operator's last step.
    changed_at: Instant,
}

struct Network {
    rng: Rng,
    now: Instant,
    latency: Duration,
    mutant: Option<ProjectMutant>,
    queue: BTreeMap<(Instant, u64), Event>,
    numbers: u64,
    projects: [Project; 2],
    containers: Vec<Container>,
    processes: BTreeMap<Incarnation, Box<Process>>,
    /// The project of each cluster, by its ID.
    owners: BTreeMap<String, usize>,
    log: Option<Vec<String>>,
    violation: Option<String>,
}

/// Runs the world of a seed. Returns its log, if that is wanted, and the first violation of a rule.
pub fn run(seed: u64, mutant: Option<ProjectMutant>, keep_log: bool) -> (Vec<String>, Option<String>) {
    let mut rng = Rng::from_seed(seed ^ 0x7072_6f6a_6563_7400);
    let project = |bit| Project { has_tasks_name: seed & bit == 0, outage: Some(Instant::ZERO), ..Project::default() };
    let mut network = Network {
        latency: Duration::from_micros(50 + rng.below(5000)),
        rng,
        now: Instant::ZERO,
        mutant,
        queue: BTreeMap::new(),
        numbers: 0,
        projects: [1, 2].map(project),
        containers: Vec::new(),
        processes: BTreeMap::new(),
        owners: BTreeMap::new(),
        log: keep_log.then(Vec::new),
        violation: None,
    };
    network.create_projects();
    network.after(TICK, Event::Tick);
    while network.violation.is_none() && network.step() {}
    (network.log.unwrap_or_default(), network.violation)
}

impl Network {
    fn number(&mut self) -> u64 {
        self.numbers += 1;
        self.numbers
    }

    fn after(&mut self, wait: Duration, event: Event) {
        let place = (self.now + wait, self.number());
        self.queue.insert(place, event);
    }

    fn note(&mut self, text: std::fmt::Arguments<'_>) {
        let now = self.now;
        self.log.iter_mut().for_each(|log| log.push(format!("t={now} {text}")));
    }

    fn violation(&mut self, text: String) {
        self.violation.get_or_insert(format!("t={}: {text}", self.now));
    }

    /// Handles the next event or timer. Returns `false` at the end of the world.
    fn step(&mut self) -> bool {
        let Some(&(queued, _)) = self.queue.keys().next() else { return false };
        let timers = self.processes.iter().filter_map(|(incarnation, process)| Some((process.due?, *incarnation)));
        if let Some((at, incarnation)) = timers.min().filter(|(at, _)| *at < queued) {
            self.now = self.now.max(at);
            self.on_timeout(incarnation);
            return true;
        }
        self.now = queued;
        match self.queue.pop_first().map(|(_, event)| event) {
            Some(Event::Tick) => return self.tick(),
            Some(Event::Start(container)) => self.start(container),
            Some(Event::Input(incarnation, input)) => self.feed(incarnation, input),
            Some(Event::Bytes(incarnation, conn, bytes)) => {
                self.feed(incarnation, Input::Received { conn, bytes: &bytes })
            }
            Some(Event::Connect(incarnation, ticket, ip)) => self.connect(incarnation, ticket, ip),
            None => {}
        }
        true
    }

    /// Makes the agents' calls, checks the rules of time, and lets the operator act.
    fn tick(&mut self) -> bool {
        self.call_agents();
        for number in 0..2 {
            let Project { written_at, outage, changed_at, .. } = self.projects[number];
            if outage.map_or(self.now.since(written_at) > FAILOVER, |since| self.now.since(since) > RECOVERY) {
                self.violation(format!("the writes of project {number} have stopped since t={written_at}"));
            } else if !self.is_settled(number) && self.now.since(changed_at) > RECOVERY {
                self.violation(format!("a server of project {number} has had no vote since t={changed_at}"));
            }
        }
        self.after(TICK, Event::Tick);
        if self.now < Instant::ZERO + BUSY {
            self.operate();
            return true;
        }
        !(0..2).all(|number| self.is_settled(number))
    }

    /// Checks the response to a call at an agent.
    fn on_response(&mut self, container: usize, is_write: bool, response: &str) {
        let Container { project: number, ref name, is_server, .. } = self.containers[container];
        if response.contains(&format!("project{}/", 1 - number)) {
            return self
                .violation(format!("the other cluster has answered {name}, or has taken a write of its project"));
        }
        let project = &mut self.projects[number];
        if is_write && !is_server && response.starts_with("HTTP/1.1 200") {
            project.written_at = self.now;
            // The response to an earlier write may still have been on its way.
            project.outage.take_if(|since| self.now.since(*since) > 2 * TICK);
        }
    }

    fn on_bootstrap(&mut self, container: usize, founders: Vec<ReplicaId>) {
        let Container { project, ref name, .. } = self.containers[container];
        if *self.projects[project].founders.get_or_insert(founders.clone()) != founders {
            self.violation(format!("{name} founds a second cluster"));
        }
    }

    fn on_cluster_stored(&mut self, container: usize, cluster_id: &str) {
        let Container { project, ref name, .. } = self.containers[container];
        if !cluster_id.is_empty() && *self.owners.entry(cluster_id.to_owned()).or_insert(project) != project {
            self.violation(format!("{name} has joined the other cluster"));
        }
    }
}
