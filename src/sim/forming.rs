//! Clusters that form as Consul's do in containers, and whose containers leave, or are all replaced at once.
//!
//! The servers know each other only by name. A replacement keeps their disks and gives them other addresses, so a
//! remembered address leads nowhere, or to another server. It also changes the key that admits servers.

use std::time::Duration;

use crate::base::id::ConnId;
use crate::base::rng::Rng;
use crate::base::time::Instant;
use crate::config::Admit;
use crate::server::io::{Input, Listener, ServerOrder, Settings};
use crate::server::is_made_under;
use crate::wire::raft::{KeyFile, SecretFile};

use super::context::{Event, Nemesis, SimContext};
use super::host::machine::{Host, HostNumber, address, host_of, replica_id};
use super::host::process::Process;
use super::nemesis::ClusterNemesis;
use super::operations::{Operation, step};
use super::options::Options;
use super::scenarios::Scenario;
use super::world::World;

/// Time in which the initial servers start and find each other.
const BOOTSTRAP: Duration = Duration::from_secs(3);
/// Time for which a late server stays down after a replacement, which is long enough for health to report it.
const LATENESS: Duration = Duration::from_secs(10);

/// Returns the key that admits servers with [`Admit::File`], after this many changes.
fn key(changes: u8) -> KeyFile {
    KeyFile(vec![7 + changes; 32])
}

/// The servers that expect others, and the names that they are given. Spares expect nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Shape {
    /// One server expects all and names nobody. The others name only that server, and expect nothing.
    Star,
    /// All servers name each other. One expects nothing, and the others expect as many as they are.
    Mesh,
    /// One server founds the cluster alone. The others name only that server, and expect nothing.
    Alone,
}

/// The way in which a cluster forms.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Forming {
    /// The servers' `bootstrap_expect` and `join`.
    pub(crate) shape: Shape,
    /// The one server whose settings differ from the others'.
    pub(crate) special: HostNumber,
    /// The servers' `cluster.admit`. No server is given the cluster's secret.
    pub admit: Admit,
    /// Number of faults while the cluster forms.
    pub(crate) early_faults: u64,
    /// Number of times that all servers are replaced.
    pub replacements: u64,
    /// Whether the server that all others name returns late from a replacement.
    pub is_hub_late: bool,
    /// Number of times that some or all servers leave, and return at their next start.
    pub departures: u64,
}

impl Forming {
    /// Returns the server that all others name, if they name only one.
    fn hub(&self) -> Option<HostNumber> {
        (self.shape != Shape::Mesh).then_some(self.special)
    }
}

impl Options {
    /// Derives the options of a cluster that forms as Consul's does. Any six seeds in a row have each shape with each
    /// way to admit servers.
    pub fn with_forming(seed: u64) -> Options {
        let mut rng = Rng::from_seed(seed ^ 0x666f_726d_696e_6700);
        let usual = Options::cluster(seed);
        let shape = [Shape::Star, Shape::Mesh, Shape::Alone][(seed % 3) as usize];
        let servers = if shape == Shape::Mesh { 4 } else { usual.servers };
        let forming = Forming {
            shape,
            special: rng.below(servers as u64) as usize,
            admit: if seed % 6 < 3 { Admit::All } else { Admit::File },
            early_faults: rng.below(4),
            replacements: rng.below(4),
            is_hub_late: rng.chance(1, 3),
            departures: 0,
        };
        let spares = rng.below(2) as usize;
        let forming = Forming { departures: rng.below(6).saturating_sub(1), ..forming };
        // An operator must not retire a server for good while another gives up its vote.
        let drill = usual.drill.filter(|drill| forming.departures == 0 || *drill != Scenario::ChangeAlone);
        Options { forming: Some(forming), servers, spares, drill, ..usual }
    }

    /// Whether a host's server founds a cluster without waiting for others.
    pub(super) fn founds_alone(&self, host: HostNumber) -> bool {
        self.servers == 1
            || self.forming.is_some_and(|it| it.shape == Shape::Alone && it.special == host)
            || self.site_sizes.get(self.site_of(host)) == Some(&1)
    }

    /// Returns the name and port that lead to a host, whatever its address is.
    fn host_name(&self, host: HostNumber) -> String {
        format!("{}:4647", self.name(host))
    }
}

/// Schedules the faults during the founding, the replacements and the departures.
pub(super) fn plan(cx: &mut SimContext) {
    let Some(forming) = cx.options.forming else { return };
    for _ in 0..forming.early_faults {
        let (at, host) = (Instant::ZERO + cx.rng.jitter(BOOTSTRAP), cx.rng.below(cx.options.servers as u64) as usize);
        let fault = match cx.rng.below(3) {
            0 => Event::Nemesis(host, Nemesis::Kill),
            1 => Event::Nemesis(host, Nemesis::CutPower),
            _ => {
                cx.queue.push(at + cx.rng.jitter(BOOTSTRAP), Event::Cluster(ClusterNemesis::Mend));
                Event::Cluster(ClusterNemesis::Part(vec![host]))
            }
        };
        cx.queue.push(at, fault);
    }
    for _ in 0..forming.replacements {
        let wait = BOOTSTRAP + cx.rng.jitter(cx.options.busy.saturating_sub(BOOTSTRAP + LATENESS));
        cx.queue.push(Instant::ZERO + wait, step(Operation::ReplaceAll));
    }
    for _ in 0..forming.departures {
        let at = Instant::ZERO + BOOTSTRAP + cx.rng.jitter(cx.options.busy.saturating_sub(BOOTSTRAP + LATENESS));
        let (is_everybody, spread) = (cx.rng.chance(1, 2), Duration::from_millis(1 << cx.rng.below(12)));
        for host in 0..cx.hosts.len() {
            if is_everybody || cx.rng.chance(1, 2) {
                cx.queue.push(at + cx.rng.jitter(spread), step(Operation::Leave(host)));
            }
        }
    }
}

impl SimContext {
    /// Returns the number that a host's present address derives from.
    pub(super) fn address_number(&self, host: HostNumber) -> usize {
        self.hosts.get(host).and_then(|host| host.address_number).unwrap_or(host)
    }

    /// Returns the host that a name or an address leads to now.
    pub(super) fn resolve(&self, to: &str) -> Option<HostNumber> {
        let mut hosts = 0..self.hosts.len();
        match host_of(to) {
            Some(number) => hosts.find(|host| self.address_number(*host) == number),
            None => hosts.find(|host| self.options.host_name(*host) == to),
        }
    }

    /// Gives a server the settings of [`Options::forming`], and its present address.
    pub(super) fn with_forming(&self, host: HostNumber, mut settings: Settings) -> Settings {
        let Some(Forming { shape, special, admit, departures, .. }) = self.options.forming else { return settings };
        let servers = self.options.servers;
        let (expect, named) = match shape {
            Shape::Mesh if host == special || host >= servers => (0, 0..servers),
            Shape::Mesh => (servers - 1, 0..servers),
            _ if host != special => (0, special..special + 1),
            Shape::Star => (servers, 0..0),
            Shape::Alone => (1, 0..0),
        };
        let given = if admit == Admit::File { key(self.hosts[host].key_changes) } else { KeyFile::default() };
        let advertise_rpc = address(self.address_number(host));
        settings.bootstrap_expect = expect as u64;
        settings.join = named.map(|host| self.options.host_name(host)).collect();
        (settings.counts_any, settings.admit) = (true, admit);
        settings.like_consul.has_consul_membership = departures > 0;
        settings.cluster_secrets.given = given;
        Settings { advertise_http: advertise_rpc.replace(":4647", ":4646"), advertise_rpc, ..settings }
    }

    /// Whether the cluster can do without a server for good: it has all its voters, and the names still connect them.
    pub(super) fn can_spare(&self, host: HostNumber) -> bool {
        let Some(forming) = self.options.forming else { return true };
        let servers = || 0..self.options.servers;
        let is_whole = |at| {
            let members = self.watch.members(at).filter(|members| members.voters_outgoing.is_empty());
            members.is_some_and(|members| servers().all(|server| members.voters.contains(&replica_id(server))))
        };
        forming.departures == 0 && forming.hub() != Some(host) && servers().all(is_whole)
    }
}

impl World {
    /// Ends all servers at once. Each restarts at a new address, at another's former one, or by chance at its own.
    pub(super) fn replace_all(&mut self) {
        let hosts = self.cx.hosts.len();
        self.cx.injected_long("replacements of all servers");
        let mut free: Vec<usize> = (0..hosts * (1 + self.cx.rng.below(2) as usize)).collect();
        for host in 0..hosts {
            self.die(host);
            let number = free.swap_remove(self.cx.rng.below(free.len() as u64) as usize);
            self.cx.host(host).address_number = Some(number);
            self.cx.host(host).key_changes += 1;
            self.cx.note(&format!("server {host} moves to {}", address(number)));
        }
        if let Some(hub) = self.cx.options.forming.filter(|it| it.is_hub_late).and_then(|it| it.hub()) {
            self.cx.host(hub).gone = true;
            self.cx.record_fault(LATENESS);
            self.cx.after(LATENESS, step(Operation::CheckMissing(hub)));
            self.cx.after(LATENESS, step(Operation::Resume(hub)));
        }
    }

    /// Has a server give up its vote, and stops it at some time within the limit of that.
    pub(super) fn leave(&mut self, host: HostNumber) {
        if self.cx.quiet || self.process(host).is_none() {
            return;
        }
        self.cx.injected_long("departures");
        self.feed(host, Input::Order(ServerOrder::Leave));
        let wait = self.cx.rng.jitter(Duration::from_secs(4));
        self.cx.after(wait, Event::Nemesis(host, Nemesis::Terminate));
    }

    /// Checks that each server that reports `no_leader` names the missing server to which its `join` leads.
    pub(super) fn check_missing(&mut self, hub: HostNumber) {
        if !self.cx.host(hub).gone {
            return;
        }
        let wanted = format!("no answer from: {}", self.cx.options.host_name(hub));
        for host in 0..self.cx.hosts.len() {
            let (cx, Some(process)) = self.with_process(host) else { continue };
            if process.paused_until > cx.now || !process.is_accepting() {
                continue;
            }
            let health = process.ask_health(cx);
            if health.contains(&wanted) {
                cx.inject("missing names reported");
            } else if health.contains("no_leader") || !health.starts_with("HTTP/1.1 ") {
                cx.violation(format!("the health of server {host} does not name server {hub}: {health}"));
            }
        }
    }

    /// Checks that all servers that remain are members, and voters once the cluster is at rest.
    pub(super) fn check_formed(&mut self, is_at_rest: bool) {
        let cx = &mut self.cx;
        let Some(Forming { admit, .. }) = cx.options.forming else { return };
        let Some(members) = cx.watch.leader().and_then(|leader| cx.watch.members(leader)).cloned() else {
            return cx.violation("the cluster has not formed, or has not returned".to_owned());
        };
        // A member that is gone holds up the next rotation.
        let is_member = |host| members.voters.iter().chain(&members.learners).any(|it| *it == replica_id(host));
        let has_rotated = is_at_rest && (0..cx.hosts.len()).all(|host| !cx.hosts[host].gone || !is_member(host));
        for host in 0..cx.hosts.len() {
            let replica = replica_id(host);
            let has_joined = members.voters.contains(&replica) || !is_at_rest && members.learners.contains(&replica);
            if !has_joined && !cx.host(host).gone {
                cx.violation(format!("server {host} has not joined: {members:?}"));
            }
            let Host { secret: SecretFile { secret, before, .. }, key_changes, gone, .. } = &cx.hosts[host];
            let is_a_key = (0..=*key_changes).any(|changes| *secret == key(changes));
            let is_outdated = !before.0.is_empty() || !is_made_under(secret, &key(*key_changes));
            if admit == Admit::File && has_rotated && !gone && is_outdated {
                cx.violation(format!("server {host} accepts a secret that is older than the key that admits servers"));
            }
            if is_a_key {
                cx.violation(format!("server {host} keeps the key that admits servers as the cluster's secret"));
            }
        }
    }
}

impl Process {
    /// Returns the response to a local request for the server's health.
    fn ask_health(&mut self, cx: &mut SimContext) -> String {
        let conn = ConnId(self.ids.insert(()));
        self.feed(cx, Input::Accepted { conn, listener: Listener::Http, peer: ([127, 0, 0, 1], 40_000).into() });
        self.feed(cx, Input::Received { conn, bytes: b"GET /v1/holdfast/health HTTP/1.1\r\nHost: localhost\r\n\r\n" });
        let response = String::from_utf8_lossy(self.server.to_send(conn)).into_owned();
        self.feed(cx, Input::Failed { conn, error: "connection reset by peer".to_owned() });
        self.ids.remove(conn.0);
        response
    }
}
