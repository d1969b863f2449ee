//! Divides the hosts into sites, and gives the rest of the simulation what it needs to know about that.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use crate::api::site::names::SiteNames;
use crate::server::io::{Settings, Token};
use crate::sim::context::{NetEvent, SimContext};
use crate::sim::host::machine::{HostNumber, address};
use crate::sim::invariants::Invariants;
use crate::sim::network::{LinkId, Party, Side};
use crate::sim::options::Options;
use crate::sim::oracle::Oracle;

/// The datacenters of the sites. All have the same region.
pub const SITE_NAMES: [&str; 3] = ["east", "west", "north"];
/// The start of every token's secret, so that one search finds them all. Twelve hexadecimal digits follow.
pub const SECRET_START: &str = "5ec2e75e-c2e7-45ec-82e7-";

/// Returns the secret of a site's first management token.
pub fn root_token(site: usize) -> String {
    format!("{SECRET_START}{site:012x}")
}

/// The state that a world of sites adds to [`SimContext`].
pub(in crate::sim) struct SiteContext {
    /// The site whose oracle and invariants are in the context.
    entered: usize,
    /// Those of the other sites.
    parked: Vec<(Oracle, Invariants)>,
    is_tapped: bool,
    adjust: fn(&mut Settings),
    /// The network's events for the callers and the taps.
    pub(super) diverted: VecDeque<NetEvent>,
}

impl SiteContext {
    pub(super) fn new(options: &Options, is_tapped: bool, adjust: fn(&mut Settings)) -> SiteContext {
        let parked = options.site_sizes.iter().map(|_| Default::default()).collect();
        SiteContext { entered: 0, parked, is_tapped, adjust, diverted: VecDeque::new() }
    }
}

impl Options {
    /// Derives the options of sites with these numbers of servers.
    pub fn with_sites(seed: u64, sizes: &[usize]) -> Options {
        let usual = Options::cluster(seed);
        Options {
            site_sizes: sizes.to_vec(),
            servers: sizes.iter().sum(),
            spares: 0,
            nodes: 0,
            pool_full: 0,
            drill: None,
            latency: usual.latency.min(Duration::from_millis(1)),
            ..usual
        }
    }

    /// Returns the hosts of a site's servers.
    pub fn servers_of(&self, site: usize) -> Range<HostNumber> {
        let first = self.site_sizes.iter().take(site).sum();
        first..first + self.site_sizes.get(site).unwrap_or(&0)
    }

    /// Returns the site of a server or a relay.
    pub fn site_of(&self, host: HostNumber) -> usize {
        let of_server = (0..self.site_sizes.len()).find(|site| self.servers_of(*site).contains(&host));
        of_server.unwrap_or(host.saturating_sub(self.servers))
    }
}

impl SimContext {
    /// Gives a process the settings of its site.
    pub(in crate::sim) fn with_site(&self, host: HostNumber, mut settings: Settings) -> Settings {
        let Some(sites) = &self.sites else { return settings };
        let site = self.options.site_of(host);
        let (name, servers, root) = (SITE_NAMES[site], self.options.servers_of(site), Token(root_token(site)));
        let others = servers.clone().filter(|other| *other != host).map(address).collect();
        name.clone_into(&mut settings.datacenter);
        settings.sites = Arc::new(SiteNames::new(name, Some(name), Vec::new()));
        settings.bootstrap_expect = servers.len() as u64;
        settings.dns_token = root.clone();
        if let Some(relay) = &mut settings.relay {
            (relay.keys.servers, relay.token) = (others, root);
        } else {
            settings.join = others;
            settings.acl_enabled = true;
            settings.initial_token = root;
        }
        (sites.adjust)(&mut settings);
        settings
    }

    /// Puts the oracle and the invariants of a host's site in place, before its process runs.
    pub(in crate::sim) fn enter_site_of(&mut self, host: HostNumber) {
        let Some(sites) = &mut self.sites else { return };
        let site = self.options.site_of(host);
        if site != sites.entered {
            for turn in [std::mem::replace(&mut sites.entered, site), site] {
                let (oracle, watch) = &mut sites.parked[turn];
                std::mem::swap(&mut self.oracle, oracle);
                std::mem::swap(&mut self.watch, watch);
            }
        }
    }

    /// Adds the bytes of a connection to the trace. Between sites they are ciphertext, so only their number counts.
    pub(in crate::sim) fn trace_payload(&mut self, bytes: &[u8]) {
        match self.sites {
            None => self.trace.bytes(bytes),
            Some(_) => self.trace.bytes(&bytes.len().to_le_bytes()),
        }
    }

    pub(super) fn is_between_sites(&self, link: LinkId) -> bool {
        self.network.link(link).is_some_and(
            |link| matches!(link.from, Party::Host(from) if self.options.site_of(from) != self.options.site_of(link.to)),
        )
    }

    /// Keeps an event for the end of a caller or a tap, and returns any other.
    pub(in crate::sim) fn divert_to_outsider(&mut self, net: NetEvent) -> Option<NetEvent> {
        let Some(sites) = &self.sites else { return Some(net) };
        let (link, side) = match net {
            NetEvent::Accept(link) => (link, Side::Server),
            NetEvent::Read(link, side) | NetEvent::Writable(link, side) | NetEvent::Reset(link, side) => (link, side),
            _ => return Some(net),
        };
        let is_outside = match side {
            Side::Client => self.network.link(link).is_some_and(|link| matches!(link.from, Party::Client(_))),
            Side::Server => sites.is_tapped && self.is_between_sites(link),
        };
        if !is_outside {
            return Some(net);
        }
        self.sites.as_mut()?.diverted.push_back(net);
        None
    }
}
