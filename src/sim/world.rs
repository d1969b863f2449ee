//! The main loop of the simulation: servers, clients and a virtual clock on one thread. [`World::run`] runs a seed to
//! its end and passes the history to the checkers. Fault injection is in `nemesis.rs`, and the final checks are in
//! `final_checks.rs`.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::base::time::Instant;
use crate::server::io::Input;
use crate::wire::first_byte::FirstByte;

use super::agents;
use super::bad_days::CLIENTS_MACHINE;
use super::check;
use super::clients::client::{Client, TIMEOUT};
use super::clients::keepers::{Follower, Keeper, Locker, lock_path};
use super::clients::kv::KvRole;
use super::clients::logins::JobRunner;
use super::clients::services::ServiceRole;
use super::clients::sessions::{ClientSession, SessionRole};
use super::clients::workload::{Administrator, Role};
use super::context::{Event, Nemesis, NetEvent, SimContext};
use super::history::{Outcome, ProcessRecord, Request};
use super::host::machine::{HostNumber, address};
use super::host::process::Process;
use super::memory::Hoarder;
use super::nemesis;
use super::network::{LinkId, Party, Side};
use super::options::{FAILOVER_TTL, GRACE, MIN_TTL, Options};
pub use super::report::Report;

/// The longest wait of a query, with its jitter.
const LONGEST_WAIT: Duration = Duration::from_secs(22);
/// Delay between the end of a pause and the reading of the input that arrived during it.
const WAKING: Duration = Duration::from_micros(50);
/// Safety margin added to the calculated length of the final phases.
const REST: Duration = Duration::from_secs(30);
/// The minimum session TTL that servers allow.
const SESSION_TTL: Duration = Duration::from_secs(5);
/// Writes that a client with a session has under way at once.
const WRITERS: usize = 3;

/// One simulation run.
pub struct World {
    /// The state shared by all parts of the simulation.
    pub cx: SimContext,
    processes: Vec<Option<Process>>,
    /// Cached time of each process's next timer, which is slow to compute. Cleared by events that affect the process.
    timer_cache: Vec<Option<Option<Instant>>>,
    pub(super) clients: Vec<Client>,
    end: Instant,
    broken: bool,
}

impl World {
    /// Creates a simulation and schedules its initial events.
    pub fn new(options: Options) -> World {
        let mut cx = SimContext::new(options);
        let quiet = cx.options.quiet_at();
        let machines_off = if cx.options.agents > 0 { cx.history.machines.off_at } else { quiet };
        let hang_up = machines_off.max(quiet + LONGEST_WAIT + TIMEOUT + REST);
        let end = hang_up + FAILOVER_TTL + 2 * MIN_TTL + 2 * GRACE + REST + Duration::from_secs(60);
        cx.queue.push(quiet, Event::Nemesis(0, Nemesis::Quiet));
        cx.queue.push(hang_up, Event::Nemesis(0, Nemesis::HangUp));
        cx.queue.push(Instant::ZERO, Event::Nemesis(0, Nemesis::Start));
        for host in 1..cx.options.servers {
            let wait = cx.rng.jitter(Duration::from_secs(2));
            cx.after(wait, Event::Nemesis(host, Nemesis::Start));
        }
        for host in (0..cx.hosts.len()).filter(|host| cx.options.is_relay(*host)) {
            cx.queue.push(Instant::ZERO, Event::Nemesis(host, Nemesis::Start));
        }
        cx.history.servers = cx.options.servers + cx.options.spares;
        let clients = clients(&mut cx);
        for (number, client) in clients.iter().enumerate() {
            for channel in 0..client.channels() {
                let wait = cx.rng.jitter(Duration::from_secs(2));
                cx.after(wait, Event::Channel(number, channel));
            }
        }
        nemesis::plan(&mut cx);
        agents::faults::plan(&mut cx);
        agents::turns::plan(&mut cx);
        World::of(cx, clients, end)
    }

    /// Creates a simulation that has only the events in the context's queue.
    pub(super) fn of(cx: SimContext, clients: Vec<Client>, end: Instant) -> World {
        let processes = cx.hosts.iter().map(|_| None).collect();
        let wants = vec![None; cx.hosts.len()];
        World { cx, processes, timer_cache: wants, clients, end, broken: false }
    }

    /// Runs the simulation to its end and checks the result.
    pub fn run(mut self) -> Report {
        while self.step() {}
        self.finish(true)
    }

    /// Runs the simulation until servers and agents have recovered from the last fault, and checks what has happened
    /// so far. This leaves out the minutes in which the servers come to rest, and the checks of their final state.
    pub fn run_briefly(mut self) -> Report {
        let (options, machines) = (&self.cx.options, &self.cx.history.machines);
        self.run_until(if options.agents > 0 { machines.converged_at } else { options.quiet_at() + nemesis::RECOVERY });
        self.finish(false)
    }

    /// Postpones the end of the simulation, and runs until then.
    pub(super) fn run_longer(&mut self, time: Duration) {
        self.end += time;
        while self.step() {}
    }

    /// Runs until a virtual time or the end of the simulation.
    pub fn run_until(&mut self, until: Instant) {
        while self.cx.now < until && self.step() {}
    }

    /// Processes the next event or timer. Returns false once the simulation has ended.
    pub fn step(&mut self) -> bool {
        let queued = self.cx.queue.next_at();
        let own = self.next_own();
        let Some(at) = queued.into_iter().chain(own.map(|(at, _)| at)).min() else { return false };
        // Stop once a mutant is caught: what follows shows nothing more and could fail in any way.
        let found = self.cx.options.fault.is_some() && !self.cx.history.violations.is_empty();
        if found {
            self.broken = true;
        }
        if at >= self.end || self.broken || self.cx.trace.steps() > self.cx.options.max_steps() {
            return false;
        }
        self.sample_until(at);
        self.cx.now = self.cx.now.max(at);
        if queued == Some(at) {
            if let Some((_, event)) = self.cx.queue.pop() {
                self.invalidate_timers(&event);
                self.dispatch(event);
            }
        } else if let Some((_, host)) = own {
            self.clear_timer_cache(Some(host));
            self.cx.enter_site_of(host);
            let process = self.processes.get_mut(host).and_then(Option::as_mut);
            if let Some(Err(machine)) = process.map(|process| process.timeouts(&mut self.cx)) {
                self.cx.violation(format!("server {host} is never at rest: time-outs without end for {machine}"));
                self.broken = true;
            }
        }
        self.reap_exited();
        true
    }

    /// Returns the earliest process timer and its host.
    fn next_own(&mut self) -> Option<(Instant, HostNumber)> {
        let mut first = None;
        for (process, wants) in self.processes.iter().zip(&mut self.timer_cache) {
            let Some(process) = process else { continue };
            let Some(at) = *wants.get_or_insert_with(|| process.next_at(&self.cx)) else { continue };
            let own = (at.max(self.cx.now), process.host);
            first = Some(first.map_or(own, |first: (Instant, HostNumber)| first.min(own)));
        }
        first
    }

    /// Clears the cached timer of one host's process, or of all.
    pub(super) fn clear_timer_cache(&mut self, host: Option<HostNumber>) {
        let all = self.timer_cache.iter_mut().enumerate();
        all.filter(|(one, _)| host.is_none_or(|host| host == *one)).for_each(|(_, wants)| *wants = None);
    }

    /// Clears the cached timers that this event may change.
    fn invalidate_timers(&mut self, event: &Event) {
        let host = match event {
            Event::Channel(..) | Event::ClientTimer(_) | Event::Timeout(..) | Event::Answer(..) => return,
            Event::Net(NetEvent::Arrive(..) | NetEvent::Fin(..)) | Event::Database(_) => return,
            Event::Net(NetEvent::Expire(_) | NetEvent::GiveUp(..)) | Event::Nemesis(..) | Event::Cluster(_) => None,
            Event::Machine(..) => None,
            Event::Turn(host, _) => Some(*host),
            Event::Net(net) => match self.actor(net) {
                Some(Party::Host(host)) => Some(host),
                _ => return,
            },
            Event::Process(incarnation, _) => {
                self.cx.history.incarnations.get(*incarnation).map(|incarnation| incarnation.host)
            }
        };
        self.clear_timer_cache(host);
    }

    /// Returns the process running on a host, if any.
    pub fn process(&self, host: HostNumber) -> Option<&Process> {
        self.processes.get(host)?.as_ref()
    }

    pub(super) fn process_mut(&mut self, host: HostNumber) -> Option<&mut Process> {
        self.processes.get_mut(host)?.as_mut()
    }

    /// Returns the shared state, and the process running on a host, if any.
    pub(super) fn with_process(&mut self, host: HostNumber) -> (&mut SimContext, Option<&mut Process>) {
        (&mut self.cx, self.processes.get_mut(host).and_then(Option::as_mut))
    }

    pub(super) fn feed(&mut self, host: HostNumber, input: Input<'_>) {
        self.cx.enter_site_of(host);
        if let Some(process) = self.processes.get_mut(host).and_then(Option::as_mut) {
            process.feed(&mut self.cx, input);
        }
    }

    /// Tells the relays to move their traffic off a server.
    pub(super) fn move_relays(&mut self, from: HostNumber) {
        self.cx.inject("relay moves");
        for process in self.processes.iter_mut().flatten() {
            if self.cx.options.is_relay(process.host) {
                let now = process.loop_now(&self.cx);
                process.server.leave_server(now, &address(from));
                process.relay_mutants.server_lost(&self.cx, process.host);
                process.feed(&mut self.cx, Input::Timeout);
            }
        }
    }

    /// Queues an administrator's request for the server `at`, or for any server. Only a cluster has an administrator.
    pub fn administer(&mut self, request: Request, at: Option<HostNumber>) {
        if let Some(client) = self.clients.last_mut() {
            client.administer(&mut self.cx, request, at);
        }
    }

    fn dispatch(&mut self, event: Event) {
        match event {
            Event::Nemesis(host, nemesis) => self.nemesis(host, nemesis),
            Event::Cluster(nemesis) => self.cluster_nemesis(nemesis),
            Event::Machine(machine, fault) => self.machine_fault(machine, fault),
            Event::Turn(host, program) => self.take_turn(host, program),
            Event::Database(step) => self.cx.database(step),
            Event::Channel(client, channel) => {
                if let Some(client) = self.clients.get_mut(client) {
                    client.act(&mut self.cx, channel);
                }
            }
            Event::ClientTimer(client) => {
                if let Some(client) = self.clients.get_mut(client) {
                    client.timeout(&mut self.cx);
                }
            }
            Event::Timeout(client, operation) => {
                if let Some(client) = self.clients.get_mut(client) {
                    client.time_out(&mut self.cx, operation);
                }
            }
            Event::Answer(client, connection, stream, bytes) => {
                if let Some(client) = self.clients.get_mut(client) {
                    client.answer(&mut self.cx, connection, stream, &bytes);
                }
            }
            Event::Process(incarnation, inner) => {
                let of_incarnation = |process: &&mut Process| process.incarnation == incarnation;
                let Some(process) = self.processes.iter_mut().flatten().find(of_incarnation) else { return };
                if process.paused_until > self.cx.now {
                    self.cx.queue.push(process.paused_until, Event::Process(incarnation, inner));
                } else {
                    self.cx.enter_site_of(process.host);
                    process.inner(&mut self.cx, inner);
                }
            }
            Event::Net(net) => self.net(net),
        }
    }

    /// Returns the party that must handle a network event, if any.
    fn actor(&self, net: &NetEvent) -> Option<Party> {
        let (link, side) = match net {
            NetEvent::Accept(link) => (link, Side::Server),
            NetEvent::Connected(link) => (link, Side::Client),
            NetEvent::Read(link, side) | NetEvent::Writable(link, side) | NetEvent::Reset(link, side) => (link, *side),
            NetEvent::Arrive(..) | NetEvent::Fin(..) | NetEvent::Expire(_) | NetEvent::GiveUp(..) => return None,
        };
        Some(self.cx.network.link(*link)?.place(side))
    }

    fn net(&mut self, net: NetEvent) {
        let Some(net) = self.cx.divert_to_outsider(net) else { return };
        let actor = self.actor(&net);
        let host = match actor {
            Some(Party::Host(host)) => Some(host),
            _ => None,
        };
        if let Some(process) = host.and_then(|host| self.process(host))
            && process.paused_until > self.cx.now
        {
            // The paused process's timers are due before it has read anything.
            self.cx.queue.push(process.paused_until + WAKING, Event::Net(net));
            return;
        }
        let cx = &mut self.cx;
        host.into_iter().for_each(|host| cx.enter_site_of(host));
        let process = host.and_then(|host| self.processes.get_mut(host)?.as_mut());
        let client = match actor {
            Some(Party::Client(client)) => self.clients.get_mut(client),
            _ => None,
        };
        match net {
            NetEvent::Arrive(link, side, bytes) => cx.arrive(link, side, &bytes),
            NetEvent::Fin(link, side) => cx.fin_arrives(link, side),
            NetEvent::Accept(link) => accept(cx, process, link),
            NetEvent::Connected(link) => {
                if let Some(process) = process {
                    process.connected(cx, link);
                }
            }
            NetEvent::GiveUp(link, holds) => {
                if cx.gives_up(link, holds) {
                    self.net(NetEvent::Expire(link));
                }
            }
            NetEvent::Expire(link) => {
                self.net(NetEvent::Reset(link, Side::Client));
                self.net(NetEvent::Reset(link, Side::Server));
            }
            NetEvent::Reset(link, side) => {
                cx.reset_arrives(link, side);
                match (process, client) {
                    (Some(process), _) => process.broken(cx, link, side),
                    (_, Some(client)) => client.broken(cx, link),
                    _ => {}
                }
            }
            NetEvent::Read(link, side) => match (process, client) {
                (Some(process), _) => process.read(cx, link, side),
                (_, Some(client)) => client.read(cx, link),
                _ => {}
            },
            NetEvent::Writable(link, side) => match (process, client) {
                (Some(process), _) => process.writable(cx, link, side),
                (_, Some(client)) => client.flush(cx),
                _ => {}
            },
        }
    }

    /// Disconnects all clients, and records a violation if one still waits for a reply.
    pub(super) fn hang_up(&mut self) {
        for client in &mut self.clients {
            if client.is_waiting() {
                self.cx.violation("a client still waits long after its patience".to_owned());
            }
            client.hang_up_all(&mut self.cx);
        }
    }

    pub(super) fn start(&mut self, host: HostNumber) {
        if self.process(host).is_some() || self.cx.host(host).gone {
            return;
        }
        self.cx.enter_site_of(host);
        let incarnation = self.cx.history.incarnations.len();
        let (started, applied) = (self.cx.now, BTreeMap::new());
        let incarnation_of = ProcessRecord {
            host,
            started,
            applied,
            is_relay: host + self.cx.options.relays >= self.cx.hosts.len(),
            ..ProcessRecord::default()
        };
        self.cx.history.incarnations.push(incarnation_of);
        self.cx.host(host).incarnation = Some(incarnation);
        match (Process::start(&mut self.cx, host, incarnation), self.processes.get_mut(host)) {
            (Ok(process), Some(place)) => *place = Some(process),
            (Err(why), _) => {
                self.cx.violation(format!("server {host} does not start: {why}"));
                self.broken = true;
            }
            _ => {}
        }
    }

    /// Ends a host's process and schedules a restart.
    pub(super) fn die(&mut self, host: HostNumber) {
        let Some(mut process) = self.processes.get_mut(host).and_then(Option::take) else { return };
        self.cx.enter_site_of(host);
        process.end(&mut self.cx);
        let now = self.cx.now;
        self.cx.host(host).disk_fails = false;
        self.cx.host(host).incarnation = None;
        if let Some(incarnation) = self.cx.history.incarnations.get_mut(process.incarnation) {
            incarnation.ended = Some(now);
        }
        // The relay's unit starts an agent again after a second.
        let longest = Duration::from_secs(if self.cx.history.machines.on_host(host).is_some() { 1 } else { 3 });
        let wait = Duration::from_millis(20) + self.cx.rng.jitter(longest);
        self.cx.record_fault(wait);
        self.cx.after(wait, Event::Nemesis(host, Nemesis::Start));
    }

    /// Ends the processes that have asked to exit.
    fn reap_exited(&mut self) {
        let asks = |process: &Process| Some((process.exit?, process.host, process.incarnation));
        let request: Vec<(u8, HostNumber, usize)> = self.processes.iter().flatten().filter_map(asks).collect();
        for (status, host, incarnation) in request {
            self.clear_timer_cache(Some(host));
            self.cx.note(&format!("server {host}: exit {status}"));
            let stopping =
                self.cx.history.incarnations.get(incarnation).is_some_and(|incarnation| incarnation.stopping.is_some());
            if status == 0 && !stopping {
                self.cx.violation("the server ended without being asked".to_owned());
            }
            self.die(host);
        }
    }

    fn finish(mut self, is_at_rest: bool) -> Report {
        if self.cx.trace.steps() > self.cx.options.max_steps() {
            self.cx.violation("the world does not come to rest".to_owned());
        }
        if is_at_rest && !self.broken {
            self.check_final_state();
        }
        if !self.broken {
            self.check_formed(is_at_rest);
        }
        let now = self.cx.now;
        for operation in 0..self.cx.history.operations.len() {
            self.cx.history.end(operation, now, Outcome::Unknown);
        }
        let mut violations = std::mem::take(&mut self.cx.history.violations);
        if self.cx.options.loses_log {
            violations.extend(check::fences::check(&self.cx.history));
        } else if !self.broken {
            violations.extend(check::all(&self.cx.history, &self.cx.oracle, now));
        }
        Report::of(self.cx, violations)
    }
}

/// Completes a TCP handshake, or retries it later if either direction is cut.
fn accept(cx: &mut SimContext, process: Option<&mut Process>, link: LinkId) {
    let Some((from, to)) = cx.network.link(link).map(|link| (link.from, Party::Host(link.to))) else { return };
    if cx.network.is_apart(from, to) {
        return cx.after(Duration::from_secs(1), Event::Net(NetEvent::Accept(link)));
    }
    if cx.network.closing.contains(&(from, to)) {
        cx.inject("connections closed by a proxy");
        let wait = cx.latency_of(link);
        cx.after(wait, Event::Net(NetEvent::Connected(link)));
        return cx.close(link, Side::Server);
    }
    match process {
        Some(process) => process.accept(cx, link),
        None => cx.abort(link, Side::Server),
    }
}

/// Creates the clients of a simulation: an agent for each node, and the other roles.
fn clients(cx: &mut SimContext) -> Vec<Client> {
    const MUX: [FirstByte; 4] =
        [FirstByte::MultiplexV2, FirstByte::MultiplexV2, FirstByte::MultiplexV2, FirstByte::MultiplexV1];
    const ANY: [FirstByte; 3] = [FirstByte::MultiplexV2, FirstByte::MultiplexV1, FirstByte::Rpc];
    const EVENTS: [FirstByte; 2] = [FirstByte::MultiplexV2, FirstByte::Streaming];
    let nodes = cx.options.nodes;
    let mut clients = Vec::new();
    if cx.options.silent_nodes > 0 {
        clients.push(Client::new(0, &ANY, vec![Role::Registrar { node: nodes }]));
    }
    for node in 0..nodes {
        let mut roles = vec![Role::Agent { node, registered: false, ttl: MIN_TTL }];
        if cx.rng.chance(1, 2) {
            roles.push(Role::Watcher { node: Some(node), seen: 0 });
        }
        clients.push(Client::new(clients.len(), &MUX, roles));
    }
    for nth in 0..cx.options.others {
        let number = clients.len();
        let node = cx.rng.below(nodes as u64) as usize;
        let one = cx.rng.chance(1, 2).then_some(node);
        clients.push(match nth {
            0 => Client::new(number, &ANY, vec![Role::Operator]),
            1 => Client::new(number, &EVENTS, vec![Role::Subscriber { node: one, from: 0 }]),
            2 => Client::new(number, &ANY, vec![Role::Watcher { node: one, seen: 0 }]),
            _ => Client::new(number, &MUX, vec![Role::Operator, Role::Watcher { node: one, seen: 0 }]),
        });
        if nth == 2 {
            clients.push(Client::new(number + 1, &ANY, vec![Role::Noise]));
        }
    }
    for _ in 0..cx.options.keepers {
        let mut roles = vec![Role::Keeper(Keeper::default()), Role::Follower(Follower::any(cx))];
        if cx.rng.chance(1, 2) {
            roles.push(Role::Follower(Follower::any(cx)));
        }
        clients.push(Client::new(clients.len(), &MUX, roles));
    }
    if cx.options.has_full_memory {
        clients.push(Client::new(clients.len(), &MUX, vec![Role::Hoarder(Hoarder::default())]));
    }
    for _ in 0..cx.options.lockers {
        let path = lock_path(cx);
        clients.push(Client::new(clients.len(), &ANY, vec![Role::Locker(Locker::new(path))]));
    }
    for of in 0..cx.options.sessions {
        let ttl = SESSION_TTL + cx.rng.jitter(SESSION_TTL / 2);
        cx.holders.push(ClientSession::new(ttl));
        let mut roles = vec![Role::Once(SessionRole::Keep { of })];
        roles.extend((0..WRITERS).map(|_| Role::Once(SessionRole::Write { of, pending: None })));
        clients.push(Client::new(clients.len(), &MUX, roles));
        clients.push(Client::new(clients.len(), &ANY, vec![Role::Once(SessionRole::Echo)]));
    }
    if cx.options.rotations {
        clients.push(Client::new(clients.len(), &ANY, vec![Role::KeyOperator]));
    }
    for _ in 0..cx.options.consul_clients {
        clients.push(Client::new(clients.len(), &MUX, KvRole::of_client(cx).map(Role::Kv).into()));
    }
    if cx.options.key_writers > 0 {
        clients.push(Client::new(
            clients.len(),
            &MUX,
            (0..cx.options.key_writers).map(|_| Role::Kv(KvRole::Writer { seen: 0 })).collect(),
        ));
    }
    if cx.options.agents > 0 {
        clients.push(Client::new(clients.len(), &MUX, ServiceRole::watchers().map(Role::Service).collect()));
        clients.push(Client::new(clients.len(), &ANY, vec![Role::Service(ServiceRole::Operator(None))]));
        clients.push(Client::new(clients.len(), &EVENTS, vec![Role::ServiceSubscriber { from: 0 }]));
    }
    if let Some(host) = cx.history.machines.all.get(CLIENTS_MACHINE).map(|machine| machine.host) {
        let path = lock_path(cx);
        let mut roles = Vec::from([path; 2].map(|path| Role::Locker(Locker::new(path))));
        roles.extend([Role::Operator, Role::Watcher { node: None, seen: 0 }]);
        for (kinds, roles) in [(&MUX[..], roles), (&EVENTS[..], vec![Role::Subscriber { node: None, from: 0 }])] {
            cx.history.agent_clients.insert(clients.len(), host);
            clients.push(Client::new(clients.len(), kinds, roles));
        }
    }
    if cx.options.has_catalog {
        clients.push(Client::new(clients.len(), &ANY, vec![Role::Service(ServiceRole::Catalog)]));
    }
    if cx.options.has_logins {
        clients.push(Client::new(clients.len(), &MUX, vec![Role::JobRunner(JobRunner::default()); 4]));
    }
    if cx.options.restores {
        clients.push(Client::new(clients.len(), &EVENTS, vec![Role::Restorer(false)]));
    }
    if cx.options.servers > 1 {
        clients.push(Client::new(clients.len(), &MUX, vec![Role::Administrator(Administrator::default())]));
    }
    clients
}
