//! A relay's discovery of the servers that it forwards to.
//!
//! The relay watches the server table of two servers at a time. Each answers only once its table differs from the one
//! that the relay knows, so there is no needless polling. A stalled server cannot hide a change, since the other one
//! reports it.
//!
//! A table is only its server's opinion, and may be the last word of one that was cut off or has died since. So a watch
//! stays only with a server that names the current leader. Otherwise it moves on: first among the servers that the table
//! calls alive, then among all that are in the table or in the configuration.
//!
//! A server that the table calls behind is avoided for as long as a better one answers.
//!
//! Servers without `Holdfast.Servers`, such as Nomad's, are polled periodically with `Status.Peers`. The relay's own
//! probes (`probing.rs`) correct either kind of table.

mod joining;
mod probing;
mod replacement;
mod startup;
mod terms;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use log::Level;

use crate::api::outcome::{Outcome, Reply};
use crate::api::{Access, Method, Weight};
use crate::base::backoff::Backoff;
use crate::base::time::Instant;
use crate::conn::Refusal;
use crate::conn::report::Cause;
use crate::forward::deadline::Deadline;
use crate::forward::outbound::{OutboundRequest, Ticket};
use crate::forward::servers::{Neighbour, Servers};
use crate::wire::body::query::{GenericRequest, QueryOptions};
use crate::wire::body::status::{ServerRow, ServersRequest, ServersResponse};
use crate::wire::class::{ErrorKind, unknown_method};
use crate::wire::methods::{self};
use crate::wire::msgpack::{Decoder, Kind, Msg};
use crate::wire::patch::has_field;

use self::replacement::Replacement;
use self::startup::Startup;
pub(super) use self::terms::Terms;
use crate::server::context::ServerContext;
use crate::server::forwarding::{Forwarding, OwnCluster, Purpose};
use crate::server::outputs::Outputs;

/// Number of servers watched at a time.
const WATCHES: usize = 2;
/// Bounds of the exponential backoff before another server is asked after a failure.
const RETRY_MIN: Duration = Duration::from_millis(50);
const RETRY_MAX: Duration = Duration::from_secs(2);
/// Delay between a reply and the next query, which limits the rate if the table changes constantly.
const AFTER_NEWS: Duration = Duration::from_millis(20);
/// Time that a server gets to learn of a leader before another server is asked.
const LEADER_WAIT: Duration = Duration::from_secs(2);
/// Time allowed for connecting and for a reply that is due, after which the server counts as stalled.
const REPLY_LIMIT: Duration = Duration::from_secs(5);
/// Number of servers in a row that a watch leaves before it stops trusting the table's choice of live servers.
const MISSES_MAX: u32 = 2;
/// Polling interval for servers that do not support the blocking query.
const LOOK_AGAIN: Duration = Duration::from_secs(15);
/// Maximum number of warnings that are remembered in order not to repeat them.
const WARNINGS_MAX: usize = 256;

/// Parts of the names of Nomad's methods that change something although their requests have query fields.
const ACTIONS: [&str; 5] = [".Restart", ".Signal", ".GarbageCollect", ".Reconcile", ".SetPauseState"];
/// Maximum number of remembered methods that only the servers know.
const FOREIGN_METHODS_MAX: usize = 1024;
/// Maximum length of such a method's name.
const NAME_BYTES_MAX: usize = 128;

/// A watch on one server's table of servers.
#[derive(Debug, Default)]
struct ServerWatch {
    /// The server being asked and the ID of the outbound call, while a query is in flight.
    in_flight: Option<(Arc<str>, Option<Ticket>)>,
    /// The server that was asked last.
    server: Arc<str>,
    /// The mark of that server's last table; 0 if it has sent none, or if the watch is to move on.
    mark: u64,
    /// The term of that table, if it was current and named a leader.
    led_term: Option<u64>,
    next_at: Instant,
    /// Counts the queries in a row that failed.
    backoff: Backoff,
    /// Whether the last query was answered, and the watch has not been idle since.
    is_answered: bool,
    /// Servers in a row that failed or named no current leader.
    misses: u32,
}

impl ServerWatch {
    /// Makes the next query go to another server, if there is one.
    fn move_on(&mut self) {
        (self.mark, self.led_term, self.misses) = (0, None, self.misses.saturating_add(1));
    }

    /// Returns the limit on how long the server may hold the query; `None` for the server's default.
    fn wait(&self) -> Option<Duration> {
        match (self.mark, self.led_term) {
            (0, _) => Some(Duration::ZERO),
            (_, None) => Some(LEADER_WAIT),
            (_, Some(_)) => None,
        }
    }

    /// Returns the time allowed for the query; `None` if it waits for a change, however long that takes.
    fn limit(&self) -> Option<Duration> {
        self.wait().map(|wait| wait + REPLY_LIMIT)
    }
}

/// The state machine that keeps a relay's table of servers current.
#[derive(Debug, Default)]
pub(in crate::server) struct Discovery {
    /// The configured server addresses, and those of `joined`.
    configured: Vec<Arc<str>>,
    /// The addresses that `agent/join` has added.
    joined: Vec<Arc<str>>,
    watches: [ServerWatch; WATCHES],
    /// Term of the newest table received.
    term: u64,
    pub(in crate::server) leader: Arc<str>,
    /// Generation of the cluster's own CA in that table; 0 for none.
    pub(in crate::server) generation: u64,
    /// The adopted table, as its server reported it.
    listed: Vec<Neighbour>,
    /// The addresses of the servers that are behind, by that table.
    behind: Vec<String>,
    /// The addresses that have refused `Holdfast.Servers` since a table was last admitted.
    nomad_addresses: BTreeSet<Arc<str>>,
    /// The facts by which that table's cluster is recognized.
    cluster: OwnCluster,
    /// The servers' datacenter and the linked sites, until they have been taken.
    pub(in crate::server) sites: Option<(String, Vec<String>)>,
    /// Whether a server of that cluster has named its datacenter, which Nomad's do not.
    is_identified: bool,
    /// Whether that table is from a server that has no cluster yet.
    is_unformed: bool,
    terms: Terms,
    replacement: Replacement,
    startup: Startup,
    /// Set when a table of another cluster is adopted, even if the addresses are the same.
    pub(super) has_changed_cluster: bool,
    /// The warnings that were logged about each address since its last admitted table.
    warnings: BTreeSet<(Arc<str>, String)>,
    /// Whether a server has closed a new connection without an answer, since a table was last admitted.
    pub(in crate::server) is_turned_away: bool,
    /// Methods that only the servers know, by name and by whether the call is a read.
    foreign: BTreeMap<(&'static str, bool), &'static Method>,
}

impl Discovery {
    pub(super) fn new(configured: &[String]) -> Discovery {
        Discovery {
            configured: configured.iter().map(|address| address.as_str().into()).collect(),
            ..Discovery::default()
        }
    }

    /// Whether the last query of at least one watch was answered, and not all servers have fallen silent since.
    pub(in crate::server) fn reaches_a_server(&self, servers: &Servers) -> bool {
        self.watches.iter().any(|watch| watch.is_answered) && !servers.reachability.are_all_silent()
    }

    /// Returns the addresses of the servers in the adopted table.
    pub(in crate::server) fn addresses(&self) -> Vec<String> {
        self.listed.iter().map(|server| server.address.to_string()).collect()
    }

    /// Whether the servers report that they have no leader.
    pub(in crate::server) fn lacks_leader(&self) -> bool {
        self.leader.is_empty()
    }

    /// Notes that a watch's query has been lost with its connection.
    pub(super) fn on_query_lost(&mut self, nth: usize) {
        self.is_turned_away |= !self.watches[nth].is_answered;
    }

    /// Whether the server at this address is known to be Nomad's.
    pub(in crate::server) fn is_nomad(&self, address: &str, servers: &Servers) -> bool {
        self.nomad_addresses.contains(address) || (servers.are_nomad && self.is_known_address(address))
    }

    /// Returns a stub for a method that is unknown here, so that a relay can forward it.
    ///
    /// Reads are recognized by their query fields. Anything else counts as a write and is never repeated.
    pub(in crate::server) fn foreign_method(&mut self, name: &str, body: &[u8]) -> Option<&'static Method> {
        let reads = has_field(body, "AllowStale") && !ACTIONS.iter().any(|action| name.contains(action));
        if let Some((_, method)) = self.foreign.iter().find(|((known, is_read), _)| *known == name && *is_read == reads)
        {
            return Some(method);
        }
        if self.foreign.len() >= FOREIGN_METHODS_MAX || name.len() > NAME_BYTES_MAX {
            return None;
        }
        // Like the built-in methods, these live as long as the process.
        let name: &'static str = Box::leak(name.into());
        let method: &'static Method = Box::leak(Box::new(Method {
            name,
            access: if reads { Access::Read } else { Access::Write },
            weight: Weight::Light,
            heartbeat: false,
            run: |request, _, _| {
                let text = format!("rpc: can't find method {}", request.method);
                Outcome::Reply(Reply::error(ErrorKind::UnknownMethod, text))
            },
        }));
        self.foreign.insert((name, reads), method);
        Some(method)
    }

    /// Returns the time at which the next query is due.
    pub(in crate::server) fn next(&self) -> Option<Instant> {
        let due = |watch: &ServerWatch| watch.in_flight.is_none().then_some(watch.next_at);
        self.watches.iter().filter_map(due).chain(self.startup.next()).min()
    }

    /// Returns whether a watched server names a leader for the term of the adopted table.
    fn is_confirmed(&self) -> bool {
        self.watches.iter().any(|watch| watch.led_term == Some(self.term))
    }

    /// Returns the servers that a watch may ask next, which are never those that are being asked.
    ///
    /// Servers reported as silent are asked if no other is left, since the reporting server may be the isolated one.
    fn candidates(&self, watch: &ServerWatch, known: &[Neighbour], are_all_silent: bool) -> BTreeSet<Arc<str>> {
        let is_free = |address: &&Arc<str>| {
            !self.watches.iter().any(|watch| watch.in_flight.as_ref().is_some_and(|(at, _)| at == *address))
        };
        let of_table = |is_alive: bool| -> BTreeSet<Arc<str>> {
            let those = known.iter().filter(|server| server.is_alive == is_alive).map(|server| &server.address);
            those.filter(is_free).cloned().collect()
        };
        let configured: BTreeSet<_> = self.configured.iter().filter(is_free).cloned().collect();
        // The servers may all have new addresses, and each old one would cost a timeout.
        if are_all_silent && !configured.is_empty() {
            return configured;
        }
        let is_lost = watch.misses >= MISSES_MAX;
        let mut free = of_table(true);
        // Otherwise a configured address is the last resort, since it may belong to another cluster by now.
        if (is_lost && !self.is_confirmed()) || !known.iter().any(|server| server.is_alive) {
            free.extend(configured);
        }
        if is_lost || free.is_empty() {
            free.extend(of_table(false));
        }
        free
    }

    /// Begins the query of the next watch that is due. Returns the watch, the server to ask, and the mark of that
    /// server's last table.
    fn pop_due(&mut self, now: Instant, known: &[Neighbour], are_all_silent: bool) -> Option<(usize, Arc<str>, u64)> {
        let is_due = |watch: &ServerWatch| watch.in_flight.is_none() && watch.next_at <= now;
        let nth = self.watches.iter().position(is_due)?;
        let free = self.candidates(&self.watches[nth], known, are_all_silent);
        let watch = &mut self.watches[nth];
        // Prefer the same server: another would answer at once, since its table is not known yet.
        if watch.mark == 0 || !free.contains(&watch.server) {
            (watch.mark, watch.led_term) = (0, None);
            let Some(next) = free.iter().find(|address| **address > watch.server).or(free.first()) else {
                // Every known server is already being watched.
                watch.next_at = now + LOOK_AGAIN;
                watch.is_answered = false;
                return self.pop_due(now, known, are_all_silent);
            };
            watch.server = Arc::clone(next);
        }
        watch.in_flight = Some((Arc::clone(&watch.server), None));
        Some((nth, Arc::clone(&watch.server), watch.mark))
    }

    /// Ends a watch's query and schedules the next: after the given delay, or with backoff if `after` is `None`.
    fn end(&mut self, now: Instant, nth: usize, after: Option<Duration>) {
        let Some(watch) = self.watches.get_mut(nth) else { return };
        watch.in_flight = None;
        watch.is_answered = after.is_some();
        match after {
            Some(wait) => (watch.next_at, watch.backoff) = (now + wait, Backoff::default()),
            None => {
                watch.next_at = watch.backoff.next_attempt(now, RETRY_MIN..=RETRY_MAX);
                watch.move_on();
            }
        }
    }

    /// Logs a warning about the server `to`, unless that would repeat it.
    fn warn_once(&mut self, now: Instant, outputs: &mut Outputs, cause: Cause, to: &Arc<str>, text: String) {
        if self.warnings.len() >= WARNINGS_MAX {
            self.warnings.clear();
        }
        if self.warnings.insert((Arc::clone(to), text.clone())) {
            outputs.log_limited(now, cause, Level::Warn, text);
        }
    }

    /// Returns whether a table is at least as current as the known one. A table from an older term, or from a server
    /// that has lost sight of the leader, is not.
    fn is_news(&self, table: &ServersResponse) -> bool {
        table.term > self.term || (table.term == self.term && (!table.leader.is_empty() || self.leader.is_empty()))
    }

    /// Records a server's table in its watch, and returns whether to adopt it.
    fn record_table(&mut self, nth: usize, table: &ServersResponse) -> bool {
        let is_unchanged = self.watches[nth].mark == table.mark;
        let has_leader = !table.leader.is_empty();
        // Terms begin again in a cluster that is rebuilt from a backup. A deposed leader is soon forgotten, so one that
        // is still named after `LEADER_WAIT` outranks a higher term for which no server names a leader.
        let is_current = self.is_news(table) || (has_leader && is_unchanged && !self.is_confirmed());
        let watch = &mut self.watches[nth];
        (watch.mark, watch.led_term) = (table.mark, (is_current && has_leader).then_some(table.term));
        if watch.led_term.is_some() {
            watch.misses = 0;
        } else if is_unchanged {
            watch.move_on();
        }
        is_current
    }

    /// Handles a server's reply to a table query, or its failure. Returns the servers if the table is current.
    pub(super) fn on_table(
        &mut self,
        now: Instant,
        outputs: &mut Outputs,
        known: &mut Servers,
        (nth, to): (usize, &Arc<str>),
        result: Result<Box<[u8]>, Refusal>,
    ) -> Option<Vec<Neighbour>> {
        self.note_contact(now, known);
        let body = match result {
            Ok(body) => body,
            Err(refusal)
                if refusal.kind == ErrorKind::UnknownMethod
                    && unknown_method(&refusal.text).is_some_and(|(name, _)| name.starts_with("Holdfast")) =>
            {
                self.nomad_addresses.insert(Arc::clone(to));
                // Once a cluster is known, only the table that replaces it changes the kind of the servers.
                let is_first = self.listed.is_empty() && !known.are_nomad;
                if is_first {
                    set_nomad(known, true, outputs, to);
                }
                self.end(now, nth, is_first.then_some(Duration::ZERO));
                return None;
            }
            Err(refusal) => {
                let text = format!("server cannot be reached: address={to} error={:?}", refusal.text);
                self.warn_once(now, outputs, Cause::Dialled, to, text);
                self.nomad_addresses.remove(to);
                self.end(now, nth, None);
                return None;
            }
        };
        let is_nomad = !matches!(Decoder::new(&body).kind(), Ok(Kind::Map));
        let table = if is_nomad { nomad_peers(&body) } else { ServersResponse::from_bytes(&body).ok() };
        let table = table.filter(|table| self.admits(now, outputs, to, table, is_nomad == known.are_nomad));
        self.end(now, nth, table.as_ref().map(|_| if is_nomad { LOOK_AGAIN } else { AFTER_NEWS }));
        let table = table?;
        self.nomad_addresses.clear();
        self.is_turned_away = false;
        set_nomad(known, is_nomad, outputs, to);
        if is_nomad {
            self.watches[nth].misses = 0;
            return Some(self.adopt(&table));
        }
        if !self.record_table(nth, &table) {
            return None;
        }
        self.generation = table.generation;
        self.behind = table.servers.iter().filter(|row| row.behind).map(|row| row.address.clone()).collect();
        let is_other = *self.leader != *table.leader;
        (self.term, self.leader) = (table.term, table.leader.as_str().into());
        if is_other {
            outputs.log(Level::Info, format!("leader of the servers: leader={:?} term={}", table.leader, table.term));
        }
        Some(self.adopt(&table))
    }

    /// Records the identity of a table's cluster, and returns its servers.
    fn adopt(&mut self, table: &ServersResponse) -> Vec<Neighbour> {
        self.has_changed_cluster |= !self.cluster.has(table);
        // A server that has lost its data does not name the cluster that others have named.
        if !table.cluster.is_empty() || !self.cluster.has(table) {
            (self.cluster.id, self.is_identified) = (table.cluster.clone(), !table.datacenter.is_empty());
        }
        self.is_unformed = replacement::is_unformed(table);
        self.sites = Some((table.datacenter.clone(), table.sites.clone()));
        self.cluster.servers = table.servers.iter().map(|row| row.id.clone()).collect();
        neighbours(table)
    }

    /// Returns a query for a server's table.
    fn table_query(&self, known: u64, query: QueryOptions) -> OutboundRequest {
        let request = ServersRequest { known, query, challenge: self.terms.challenge(), ..ServersRequest::default() };
        OutboundRequest { is_for_any_cluster: true, ..OutboundRequest::of(methods::HoldfastServers, &request) }
    }
}

/// Records whether the relay's servers are Nomad's, as the server `to` has shown.
fn set_nomad(servers: &mut Servers, is_nomad: bool, outputs: &mut Outputs, to: &str) {
    if !std::mem::replace(&mut servers.are_nomad, is_nomad) && is_nomad {
        outputs.log(Level::Info, format!("the servers do not support sessions: server={to}"));
    }
}

/// Returns the servers in a holdfast server's table.
fn neighbours(table: &ServersResponse) -> Vec<Neighbour> {
    let neighbour = |row: &ServerRow| Neighbour {
        address: row.address.as_str().into(),
        id: row.id.clone(),
        name: row.name.clone(),
        leads: row.address == table.leader,
        is_alive: row.alive,
    };
    table.servers.iter().map(neighbour).collect()
}

/// Returns the servers in a Nomad server's reply, sorted, since each lists them in an order of its own. Returns `None`
/// if it lists none, as before it has joined a cluster.
fn nomad_peers(body: &[u8]) -> Option<ServersResponse> {
    let peers = BTreeSet::from_iter(Vec::<String>::from_bytes(body).ok().filter(|peers| !peers.is_empty())?);
    let row =
        |address: String| ServerRow { id: address.clone(), name: address.clone(), address, alive: true, behind: false };
    Some(ServersResponse { servers: peers.into_iter().map(row).collect(), ..ServersResponse::default() })
}

/// Returns a server of which only the address is known.
fn unnamed_server(address: &str) -> Neighbour {
    Neighbour {
        address: address.into(),
        id: address.to_owned(),
        name: address.to_owned(),
        leads: false,
        is_alive: true,
    }
}

impl Discovery {
    /// Sends the next query. Returns `false` if none was due.
    pub(in crate::server) fn send_next(&mut self, cx: &mut ServerContext<'_>, forwarding: &mut Forwarding) -> bool {
        let silent_since = forwarding.servers.reachability.all_silent_since();
        let Some((nth, to, known)) = self.pop_due(cx.now, forwarding.servers.neighbours(), silent_since.is_some())
        else {
            return self.search_next(cx, forwarding);
        };
        let max_query_time = self.watches[nth].wait().and_then(|wait| i64::try_from(wait.as_nanos()).ok()).unwrap_or(0);
        let region = cx.settings.region.clone();
        let query = QueryOptions { region, allow_stale: true, max_query_time, ..QueryOptions::default() };
        let outgoing = if self.is_nomad(&to, &forwarding.servers) {
            // Without a region, a server answers for its own, so that a wrong one is found out by `server_rules`.
            let query = QueryOptions { region: String::new(), ..query };
            let request = OutboundRequest::of(methods::StatusPeers, &GenericRequest { query });
            OutboundRequest { is_for_any_cluster: true, ..request }
        } else {
            self.table_query(known, query)
        };
        // An earlier connection to a configured name leads to one of the silent servers. The probes redial the others.
        let newer_than = silent_since.filter(|_| !forwarding.servers.reachability.is_silent(&to));
        let outgoing = OutboundRequest { newer_than, ..outgoing };
        let deadline = self.watches[nth].limit().map(|limit| Deadline::at(cx.now + limit));
        let ticket = forwarding.call(cx, &to, Purpose::Table(nth), outgoing, deadline);
        self.watches[nth].in_flight = Some((to, Some(ticket)));
        true
    }

    /// Applies a server's reply to a table query, or handles its failure. Returns whether the routing table changed.
    pub(in crate::server) fn on_answer(
        &mut self,
        cx: &mut ServerContext<'_>,
        forwarding: &mut Forwarding,
        watch: (usize, &Arc<str>),
        result: Result<Box<[u8]>, Refusal>,
    ) -> bool {
        let leader = Arc::clone(&self.leader);
        let listed = self.on_table(cx.now, cx.outputs, &mut forwarding.servers, watch, result);
        if self.leader != leader {
            forwarding.leader_changed();
        }
        // The adopted table keeps its leader until another is elected. Nomad's tables name none.
        forwarding.note_leader(cx.now, forwarding.fronts_nomad() || self.is_confirmed());
        let Some(listed) = listed else { return false };
        forwarding.set_own_cluster(cx, self.is_identified.then(|| self.cluster.clone()));
        self.listed = listed;
        forwarding.servers.reachability.set_servers(cx.now, &self.routes(cx), forwarding.servers.are_nomad);
        self.remember(cx, forwarding.fronts_nomad());
        self.publish(cx, forwarding)
    }

    /// Returns the servers to forward to. Behind fixed addresses, such as a load balancer's, any server may answer.
    fn routes(&self, cx: &ServerContext<'_>) -> Vec<Neighbour> {
        if cx.settings.has_fixed_servers() && !self.listed.is_empty() {
            self.configured.iter().map(|address| unnamed_server(address)).collect()
        } else {
            self.listed.clone()
        }
    }

    /// Updates the routing table from the adopted table and the probes. Returns whether it changed.
    fn publish(&mut self, cx: &mut ServerContext<'_>, forwarding: &mut Forwarding) -> bool {
        let now = cx.now;
        let mut routes = forwarding.servers.reachability.routable(&self.routes(cx), &self.leader);
        let is_behind = |server: &Neighbour| self.behind.iter().any(|address| **address == *server.address);
        if routes.iter().any(|server| server.is_alive && !is_behind(server)) {
            routes.iter_mut().for_each(|server| server.is_alive &= !is_behind(server));
        }
        if !forwarding.servers.set_neighbours(routes) {
            return false;
        }
        for nth in 0..WATCHES {
            let watch = &mut self.watches[nth];
            match &watch.in_flight {
                // Nomad's servers answer at once, so two that disagree would be asked without a pause.
                None if forwarding.fronts_nomad() => {}
                // The new table may have a server for this idle watch.
                None => watch.next_at = watch.next_at.min(now + AFTER_NEWS),
                Some((at, _)) if forwarding.servers.is_alive(at) => {}
                // A stalled server will never answer.
                Some(_) => {
                    self.give_up(cx, forwarding, nth);
                    self.end(now, nth, Some(Duration::ZERO));
                }
            }
        }
        true
    }

    /// Abandons a watch's query, if it has one.
    fn give_up(&mut self, cx: &mut ServerContext<'_>, forwarding: &mut Forwarding, nth: usize) {
        if let Some((_, Some(ticket))) = self.watches[nth].in_flight.take() {
            forwarding.outbound.give_up(cx.now, &mut cx.conns.table, ticket);
        }
    }
}

#[cfg(test)]
mod tests;
