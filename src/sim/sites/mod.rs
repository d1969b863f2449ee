//! Several clusters with ACLs on one network, which can be linked as sites.
//!
//! The hosts, processes, network and faults are those of the other worlds, and each site has an oracle and invariants of
//! its own. There are no clients: a script drives [`Sites`], and makes calls as a user would. The script of the seeded
//! world, its rules and the tests of a hostile site are in `tests/simulation/sites`.
//!
//! | Part | Modules |
//! |---|---|
//! | The hosts of each site, and their settings | [`layout`] |
//! | Calls over RPC, by a user or by the holder of a site's key | [`callers`], [`credentials`], `json` |
//! | Lookups over Consul's port and DNS | `lookups` |
//! | The plain text of the connections between sites | `taps` |
//! | The end of a connection that no process owns | `pipe`, `tls` |

pub(crate) mod callers;
pub(crate) mod credentials;
mod json;
pub(crate) mod layout;
mod lookups;
mod pipe;
mod taps;
mod tls;

use std::collections::BTreeMap;
use std::time::Duration;

use crate::base::time::Instant;
use crate::server::io::Settings;

use self::callers::{Caller, Ended};
use self::credentials::SiteKey;
use self::layout::SiteContext;
use self::lookups::Lookup;
use self::taps::Taps;
use super::context::{Event, Nemesis, NetEvent, SimContext};
use super::host::machine::HostNumber;
use super::mutants::sites::LookupMutants;
use super::network::{LinkId, Party, Side};
use super::options::Options;
use super::partitions::Slow;
use super::world::{Report, World};

/// A time that no script reaches.
const END: Duration = Duration::from_secs(86_400);

/// A running world of sites. Sites, hosts, connections and calls are known by their numbers.
pub struct Sites {
    world: World,
    callers: BTreeMap<LinkId, Caller>,
    lookups: Vec<Lookup>,
    lookup_mutants: LookupMutants,
    taps: Taps,
    /// The keys that have been read from the sites' states.
    keys: BTreeMap<usize, SiteKey>,
    /// The calls that have ended, which the script has yet to take.
    ended: Vec<Ended>,
}

impl Sites {
    /// Starts all hosts. `adjust` changes the settings of each process. If `is_tapped`, the connections between the
    /// sites pass a proxy that has their keys.
    pub fn new(options: Options, is_tapped: bool, adjust: fn(&mut Settings)) -> Sites {
        let mut cx = SimContext::new(options);
        cx.sites = Some(SiteContext::new(&cx.options, is_tapped, adjust));
        for host in 0..cx.hosts.len() {
            let wait = cx.rng.jitter(Duration::from_millis(100));
            cx.after(wait, Event::Nemesis(host, Nemesis::Start));
        }
        Sites {
            world: World::of(cx, Vec::new(), Instant::ZERO + END),
            callers: BTreeMap::new(),
            lookups: Vec::new(),
            lookup_mutants: LookupMutants::default(),
            taps: Taps::default(),
            keys: BTreeMap::new(),
            ended: Vec::new(),
        }
    }

    /// Returns the virtual time since the start.
    pub fn now(&self) -> Duration {
        self.world.cx.now.since(Instant::ZERO)
    }

    /// Returns the options.
    pub fn options(&self) -> &Options {
        &self.world.cx.options
    }

    /// Draws a number below `bound`.
    pub fn below(&mut self, bound: usize) -> usize {
        self.world.cx.rng.below(bound as u64) as usize
    }

    /// Lets time pass.
    pub fn run_for(&mut self, time: Duration) {
        let until = self.world.cx.now + time;
        // The event does nothing, but ends the last step on time.
        self.world.cx.queue.push(until, Event::ClientTimer(0));
        while self.world.cx.now < until && self.world.step() {
            while let Some(net) = self.world.cx.sites.as_mut().and_then(|sites| sites.diverted.pop_front()) {
                self.on_net(&net);
            }
            self.poll_lookups();
        }
        self.world.cx.now = self.world.cx.now.max(until);
    }

    fn on_net(&mut self, net: &NetEvent) {
        match *net {
            NetEvent::Accept(link) => self.begin_tap(link),
            NetEvent::Read(link, _) | NetEvent::Writable(link, _) | NetEvent::Reset(link, _) => {
                self.serve_caller(link, net);
                self.taps.serve(&mut self.world.cx, link, net);
            }
            _ => {}
        }
    }

    /// Returns the server that leads a site, if any does.
    pub fn leader(&mut self, site: usize) -> Option<HostNumber> {
        let cx = &mut self.world.cx;
        cx.enter_site_of(cx.options.servers_of(site).start);
        cx.watch.leader()
    }

    /// Returns a process's metrics in the format of Prometheus, and the number of its sockets.
    pub fn inspect(&mut self, host: HostNumber) -> Option<(String, usize)> {
        let process = self.world.process_mut(host)?;
        Some((process.server.metrics()?.prometheus(), process.socket_count()))
    }

    /// Applies a fault to a host, once time passes.
    pub fn inject(&mut self, host: HostNumber, nemesis: Nemesis) {
        self.world.cx.after(Duration::ZERO, Event::Nemesis(host, nemesis));
    }

    /// Cuts the path from one host to another, in that direction only.
    pub fn cut(&mut self, from: HostNumber, to: HostNumber) {
        self.world.cx.network.cut(Party::Host(from), Party::Host(to));
    }

    /// Heals all cuts.
    pub fn heal(&mut self) {
        self.world.cx.mend(|_, _| true);
    }

    /// Sets the time that bytes take from one site to another.
    pub fn set_delay(&mut self, latency: Duration) {
        let SimContext { network, options, hosts, .. } = &mut self.world.cx;
        for from in 0..hosts.len() {
            for to in (0..hosts.len()).filter(|to| options.site_of(*to) != options.site_of(from)) {
                network.slow(Party::Host(from), Party::Host(to), Some(Slow { latency, bytes_per_second: None }));
            }
        }
    }

    /// Resets all connections between sites.
    pub fn reset_connections(&mut self) {
        let cx = &mut self.world.cx;
        for link in cx.network.ids() {
            if cx.is_between_sites(link) {
                cx.after(Duration::ZERO, Event::Net(NetEvent::Reset(link, Side::Client)));
            }
        }
    }

    /// Counts and logs a step of the script.
    pub fn record(&mut self, kind: &'static str) {
        self.world.cx.inject(kind);
        self.world.cx.note(kind);
    }

    /// Logs a line, if the log is kept.
    pub fn note(&mut self, text: &str) {
        self.world.cx.note(text);
    }

    /// Ends the world. The report has the violations of the invariants, and then these.
    pub fn finish(self, found: Vec<String>) -> Report {
        let mut cx = self.world.cx;
        let mut violations = std::mem::take(&mut cx.history.violations);
        violations.extend(found);
        Report::of(cx, violations)
    }
}
