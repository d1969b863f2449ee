//! Samples of who can reach whom, which the rules of time need in order to tell a delay from an outage.
//!
//! Taking a sample changes nothing in the run.

use std::time::Duration;

use crate::base::time::Instant;

use super::host::machine::HostNumber;
use super::network::Party;
use super::world::World;

/// Time between two samples.
pub(super) const SAMPLE_EVERY: Duration = Duration::from_millis(100);

/// The state of the world at one time.
#[derive(Clone, Debug, Default)]
pub(crate) struct Sample {
    pub(crate) at: Instant,
    /// The process on each host, unless there is none or it is paused.
    pub(crate) hosts: Vec<Option<HostSample>>,
    /// The host that each client is connected to, if the connection works.
    pub(crate) clients: Vec<Option<HostNumber>>,
    /// Whether any process takes itself for the leader.
    pub(crate) has_leader: bool,
    /// The time until which a sync on a stalled disk may last.
    pub(crate) disks_stall_until: Instant,
}

/// The state of a running process.
#[derive(Clone, Debug, Default)]
pub(crate) struct HostSample {
    pub(crate) incarnation: usize,
    pub(crate) is_relay: bool,
    pub(crate) is_stopping: bool,
    /// Whether it does not lead, and no byte can arrive from a server.
    pub(crate) is_cut_off: bool,
    /// Whether its health says that it has no server or no leader.
    pub(crate) reports_outage: bool,
    /// The servers that get new entries at once, and to which it has a path without faults.
    pub(crate) current_servers: Vec<HostNumber>,
}

impl Sample {
    /// Returns the process that a client is connected to, if both that and the connection work.
    pub(crate) fn host_of(&self, client: usize) -> Option<&HostSample> {
        self.hosts.get((*self.clients.get(client)?)?)?.as_ref()
    }
}

impl World {
    /// Takes the samples that are due before an event at this time.
    pub(super) fn sample_until(&mut self, until: Instant) {
        let next = |world: &World| world.cx.history.samples.last().map_or(Instant::ZERO, |it| it.at + SAMPLE_EVERY);
        while next(self) < until {
            let sample = self.sample(next(self));
            self.cx.history.samples.push(sample);
            self.cx.network.was_mended = false;
        }
    }

    fn sample(&self, at: Instant) -> Sample {
        let (cx, network) = (&self.cx, &self.cx.network);
        let hosts = 0..cx.hosts.len();
        let record = |host| cx.history.incarnations.get(self.process(host)?.incarnation);
        let leads =
            |host| record(host).and_then(|incarnation| incarnation.led.last()).is_some_and(|(_, to)| to.is_none());
        let is_stopping = |host| record(host).is_some_and(|incarnation| incarnation.stopping.is_some());
        let awake = |host| self.process(host).filter(|process| process.paused_until <= at);
        let stall = |host: HostNumber| Some(cx.hosts[host].sync_time).filter(|time| *time > cx.options.sync_time);
        let is_sound = |one, other| one == other || network.is_sound(Party::Host(one), Party::Host(other));
        let servers = || hosts.clone().filter(|host| !cx.options.is_relay(*host));
        let works = |host: &HostNumber| awake(*host).is_some() && !is_stopping(*host) && stall(*host).is_none();
        let leader = servers().filter(works).find(|host| leads(*host));
        let current = || servers().filter(works).filter(|host| leader.is_some_and(|leader| is_sound(leader, *host)));
        let host_sample = |host| {
            let process = awake(host)?;
            let is_silent = |other| {
                let (from, to) = (Party::Host(other), Party::Host(host));
                // A slow path delivers for a while what was sent before.
                other == host
                    || (!network.slow.contains_key(&(from, to)) && (awake(other).is_none() || network.is_cut(from, to)))
            };
            Some(HostSample {
                incarnation: process.incarnation,
                is_relay: cx.options.is_relay(host),
                is_stopping: is_stopping(host),
                is_cut_off: cx.history.is_cluster && !leads(host) && !network.was_mended && servers().all(is_silent),
                reports_outage: !process.outages.is_empty(),
                current_servers: current().filter(|server| is_sound(host, *server)).collect(),
            })
        };
        let stalled_before = cx.history.samples.last().map_or(Instant::ZERO, |last| last.disks_stall_until);
        Sample {
            at,
            hosts: hosts.clone().map(host_sample).collect(),
            clients: self.clients.iter().map(|client| client.reached_host(cx)).collect(),
            has_leader: servers().any(leads),
            disks_stall_until: servers().filter_map(stall).map(|time| at + time).fold(stalled_before, Instant::max),
        }
    }
}
