//! A relay's discovery of the servers that it forwards to.
//!
//! The relay watches the server table of two servers at a time. Each answers only once its table differs from the one
//! that the relay knows, so there is no needless polling. A stalled server cannot hide a change, since the other one
//! reports it.
//!
//! Servers without `Holdfast.Servers`, such as Nomad's, are polled periodically with `Status.Peers`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use log::Level;

use crate::api::outcome::{Outcome, Reply, ReplyResult};
use crate::api::{Access, Method, Weight};
use crate::base::time::Instant;
use crate::conn::Refusal;
use crate::conn::report::Cause;
use crate::forward::outbound::{OutboundRequest, Ticket};
use crate::forward::patch::has_field;
use crate::forward::servers::Neighbour;
use crate::wire::body::query::{GenericRequest, QueryOptions};
use crate::wire::body::status::{ServerRow, ServersRequest, ServersResponse};
use crate::wire::msgpack::Msg;

use crate::server::context::ServerContext;
use crate::server::forwarding::{Forwarding, Purpose};
use crate::server::io::Relay;
use crate::server::outputs::Outputs;

/// Number of servers watched at a time.
const WATCHES: usize = 2;
/// Bounds of the exponential backoff before another server is asked after a failure.
const RETRY_MIN: Duration = Duration::from_millis(50);
const RETRY_MAX: Duration = Duration::from_secs(2);
/// Delay between a reply and the next query, which limits the rate if the table changes constantly.
const AFTER_NEWS: Duration = Duration::from_millis(20);
/// Polling interval for servers that do not support the blocking query.
const LOOK_AGAIN: Duration = Duration::from_secs(15);
/// Text in the error of a server that does not know a method.
const UNKNOWN_METHOD: &str = "can't find ";

/// Maximum number of remembered methods that only the servers know.
const FOREIGN_METHODS_MAX: usize = 1024;
/// Maximum length of such a method's name.
const NAME_BYTES_MAX: usize = 128;

/// A watch on one server's table of servers.
#[derive(Debug, Default)]
struct ServerWatch {
    /// The server being asked and the ID of the outbound call, while a query is in flight.
    asked: Option<(Arc<str>, Option<Ticket>)>,
    /// The server that last answered, and the mark of the table that it returned.
    known: (Arc<str>, u64),
    next_at: Instant,
    failures: u32,
    /// Whether the last query was answered, and the watch has not been idle since.
    is_answered: bool,
}

/// The state machine that keeps a relay's table of servers current. Idle on a server.
#[derive(Debug, Default)]
pub(in crate::server) struct Discovery {
    /// The configured server addresses; empty on a server.
    configured: Vec<Arc<str>>,
    watches: [ServerWatch; WATCHES],
    /// Term of the newest table received.
    term: u64,
    pub(in crate::server) leader: Arc<str>,
    turn: usize,
    /// Whether the servers are not holdfast's, and so neither support sessions nor report the leader.
    servers_are_nomad: bool,
    /// Methods that only the servers know, by name and by whether the call is a read.
    foreign: BTreeMap<(&'static str, bool), &'static Method>,
}

impl Discovery {
    pub(in crate::server) fn new(relay: Option<&Relay>) -> Discovery {
        let given = relay.into_iter().flat_map(|relay| &relay.servers).map(|address| address.as_str().into());
        Discovery { configured: given.collect(), ..Discovery::default() }
    }

    fn is_relay(&self) -> bool {
        !self.configured.is_empty()
    }

    /// Whether the last query of at least one watch was answered.
    pub(in crate::server) fn reaches_a_server(&self) -> bool {
        self.watches.iter().any(|watch| watch.is_answered)
    }

    /// Whether the servers report that they have no leader.
    pub(in crate::server) fn lacks_leader(&self) -> bool {
        self.leader.is_empty() && !self.servers_are_nomad
    }

    /// Returns a stub for a method that is unknown here, so that a relay can forward it.
    ///
    /// Reads are recognized by their query fields. Anything else counts as a write and is never repeated.
    pub(in crate::server) fn foreign_method(&mut self, name: &str, body: &[u8]) -> Option<&'static Method> {
        let reads = has_field(body, "AllowStale");
        if let Some((_, method)) = self.foreign.iter().find(|((known, is_read), _)| *known == name && *is_read == reads)
        {
            return Some(method);
        }
        if !self.is_relay() || self.foreign.len() >= FOREIGN_METHODS_MAX || name.len() > NAME_BYTES_MAX {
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
                Outcome::Reply(Reply { result: ReplyResult::Error(text), effects: Vec::new() })
            },
        }));
        self.foreign.insert((name, reads), method);
        Some(method)
    }

    /// Returns the time at which the next query is due.
    pub(in crate::server) fn next(&self) -> Option<Instant> {
        let idle = self.watches.iter().filter(|watch| watch.asked.is_none());
        idle.map(|watch| watch.next_at).min().filter(|_| self.is_relay())
    }

    /// Returns the next watch that is due, the server to ask, and the mark of that server's last table.
    ///
    /// Servers reported as silent are asked if no other is left, since the reporting server may be the isolated one.
    fn pop_due(&mut self, now: Instant, known: &[Neighbour]) -> Option<(usize, Arc<str>, u64)> {
        if !self.is_relay() {
            return None;
        }
        let is_due = |watch: &ServerWatch| watch.asked.is_none() && watch.next_at <= now;
        let nth = self.watches.iter().position(is_due)?;
        let is_asked = |address: &Arc<str>| {
            self.watches.iter().any(|watch| watch.asked.as_ref().is_some_and(|(at, _)| at == address))
        };
        let of_table = |is_alive: bool| {
            let those = known.iter().filter(|server| server.is_alive == is_alive).map(|server| &server.address);
            those.filter(|address| !is_asked(address)).collect::<Vec<_>>()
        };
        let mut free = match known.iter().any(|server| server.is_alive) {
            true => of_table(true),
            false => self.configured.iter().filter(|address| !is_asked(address)).collect(),
        };
        if free.is_empty() {
            free = of_table(false);
        }
        let watch = self.watches.get_mut(nth)?;
        // Prefer the same server: another would answer at once, since its table is not known yet.
        let same = free.iter().find(|address| watch.failures == 0 && ***address == watch.known.0);
        self.turn += usize::from(same.is_none());
        let to = same.or_else(|| free.get(self.turn % free.len().max(1))).map(|address| Arc::clone(address));
        let Some(to) = to else {
            // Every known server is already being watched.
            watch.next_at = now + LOOK_AGAIN;
            watch.is_answered = false;
            return self.pop_due(now, known);
        };
        watch.asked = Some((Arc::clone(&to), None));
        let mark = if watch.known.0 == to { watch.known.1 } else { 0 };
        Some((nth, to, mark))
    }

    /// Ends a watch's query and schedules the next: after the given delay, or with backoff if `after` is `None`.
    fn end(&mut self, now: Instant, nth: usize, after: Option<Duration>) {
        let Some(watch) = self.watches.get_mut(nth) else { return };
        watch.asked = None;
        watch.is_answered = after.is_some();
        match after {
            Some(wait) => (watch.next_at, watch.failures) = (now + wait, 0),
            None => {
                let wait = RETRY_MIN.saturating_mul(1 << watch.failures.min(8)).min(RETRY_MAX);
                (watch.next_at, watch.failures) = (now + wait, watch.failures.saturating_add(1));
            }
        }
    }

    /// Returns whether a table is at least as current as the known one. A table from an older term, or from a server
    /// that has lost sight of the leader, is not.
    fn is_news(&self, table: &ServersResponse) -> bool {
        table.term > self.term || (table.term == self.term && (!table.leader.is_empty() || self.leader.is_empty()))
    }
}

impl Discovery {
    /// Handles a server's reply to a table query, or its failure. Returns the servers if the table is current.
    fn on_table(
        &mut self,
        now: Instant,
        outputs: &mut Outputs,
        (nth, to): (usize, &Arc<str>),
        result: Result<Box<[u8]>, Refusal>,
    ) -> Option<Vec<Neighbour>> {
        let body = match result {
            Ok(body) => body,
            Err(refusal) if refusal.text.contains(UNKNOWN_METHOD) && !self.servers_are_nomad => {
                outputs.log(Level::Info, format!("the servers do not support sessions: server={to}"));
                self.servers_are_nomad = true;
                self.end(now, nth, Some(Duration::ZERO));
                return None;
            }
            Err(refusal) => {
                let text = format!("server cannot be reached: address={to} error={:?}", refusal.text);
                outputs.log_limited(now, Cause::Dialled, Level::Warn, text);
                self.end(now, nth, None);
                return None;
            }
        };
        if self.servers_are_nomad {
            let peers = Vec::<String>::from_bytes(&body).ok();
            self.end(now, nth, peers.is_some().then_some(LOOK_AGAIN));
            let neighbour = |address: String| Neighbour {
                address: address.as_str().into(),
                id: address.clone(),
                name: address,
                leads: false,
                is_alive: true,
            };
            return Some(peers?.into_iter().map(neighbour).collect());
        }
        let table = ServersResponse::from_bytes(&body).ok();
        self.end(now, nth, table.is_some().then_some(AFTER_NEWS));
        let table = table?;
        if let Some(watch) = self.watches.get_mut(nth) {
            watch.known = (Arc::clone(to), table.mark);
        }
        if !self.is_news(&table) {
            return None;
        }
        let is_other = *self.leader != *table.leader;
        (self.term, self.leader) = (table.term, table.leader.as_str().into());
        if is_other {
            outputs.log(Level::Info, format!("leader of the servers: leader={:?} term={}", table.leader, table.term));
        }
        let neighbour = |row: ServerRow| Neighbour {
            leads: row.address == table.leader,
            address: row.address.as_str().into(),
            id: row.id,
            name: row.name,
            is_alive: row.alive,
        };
        Some(table.servers.into_iter().map(neighbour).collect())
    }
}

impl Discovery {
    /// Sends the next table query. Returns `false` if none is due.
    pub(in crate::server) fn ask_next(&mut self, cx: &mut ServerContext<'_>, forwarding: &mut Forwarding) -> bool {
        let Some((nth, to, known)) = self.pop_due(cx.now, forwarding.servers.neighbours()) else { return false };
        let query = QueryOptions { region: cx.settings.region.clone(), allow_stale: true, ..QueryOptions::default() };
        let outgoing = if self.servers_are_nomad {
            OutboundRequest::call("Status.Peers", GenericRequest { query }.to_shared())
        } else {
            OutboundRequest::call("Holdfast.Servers", ServersRequest { known, query }.to_shared())
        };
        let ticket = forwarding.call(cx, &to, Purpose::Table(nth), outgoing);
        self.watches[nth].asked = Some((to, Some(ticket)));
        true
    }

    /// Applies a server's reply to a table query, or handles its failure. Returns whether the routing table changed.
    pub(in crate::server) fn on_answer(
        &mut self,
        cx: &mut ServerContext<'_>,
        forwarding: &mut Forwarding,
        asked: (usize, &Arc<str>),
        result: Result<Box<[u8]>, Refusal>,
    ) -> bool {
        let (now, leader) = (cx.now, Arc::clone(&self.leader));
        let neighbours = self.on_table(now, cx.outputs, asked, result);
        forwarding.stamps.unsupported = self.servers_are_nomad;
        if self.leader != leader {
            forwarding.leader_changed();
        }
        if !neighbours.is_some_and(|neighbours| forwarding.servers.set_neighbours(neighbours)) {
            return false;
        }
        for nth in 0..WATCHES {
            let watch = &mut self.watches[nth];
            match &watch.asked {
                // The new table may have a server for this idle watch.
                None => watch.next_at = watch.next_at.min(now + AFTER_NEWS),
                Some((at, _)) if forwarding.servers.is_alive(at) => {}
                // A stalled server will never answer.
                Some((_, ticket)) => {
                    if let Some(ticket) = ticket {
                        forwarding.outbound.give_up(now, &mut cx.conns.table, *ticket);
                    }
                    self.end(now, nth, Some(Duration::ZERO));
                }
            }
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn scout() -> Discovery {
        let servers = vec!["a:1".to_owned(), "b:1".to_owned(), "c:1".to_owned()];
        Discovery::new(Some(&Relay { servers, ..Relay::default() }))
    }

    #[test]
    fn two_servers_are_asked_at_a_time_and_a_failed_one_is_followed_by_another() {
        let mut scout = scout();
        let now = Instant::ZERO;
        let one = scout.pop_due(now, &[]);
        let other = scout.pop_due(now, &[]);
        assert!(one.is_some() && other.is_some() && one.as_ref().map(|one| &one.1) != other.as_ref().map(|one| &one.1));
        assert_eq!((scout.pop_due(now, &[]), scout.next()), (None, None));
        scout.end(now, 0, None);
        assert_eq!(scout.next(), Some(now + RETRY_MIN));
        let again = scout.pop_due(now + RETRY_MIN, &[]);
        assert!(again.is_some_and(|again| other.is_some_and(|other| again.1 != other.1)));
        assert_eq!(Discovery::new(None).next(), None);
    }

    #[test]
    fn who_has_answered_is_asked_for_its_next_table() {
        let mut scout = scout();
        let now = Instant::ZERO;
        let _other = scout.pop_due(now, &[]);
        for mark in 0..5 {
            let Some((nth, to, _)) = scout.pop_due(now, &[]) else { panic!("nobody is asked") };
            assert!(mark == 0 || (to.clone(), mark) == scout.watches[nth].known, "{to} {mark}");
            scout.end(now, nth, Some(Duration::ZERO));
            scout.watches[nth].known = (to, mark + 1);
        }
    }

    #[test]
    fn a_lone_server_is_asked_once() {
        let mut scout = Discovery::new(Some(&Relay { servers: vec!["a:1".to_owned()], ..Relay::default() }));
        assert!(scout.pop_due(Instant::ZERO, &[]).is_some());
        assert_eq!(scout.pop_due(Instant::ZERO, &[]), None);
        assert_eq!(scout.next(), Some(Instant::ZERO + LOOK_AGAIN));
    }

    // A relay that begins while one server runs, and one whose only witness is cut off from the others.
    #[test]
    fn who_is_said_to_be_silent_is_asked_when_no_other_is_left() {
        let server = |address: &str, is_alive| Neighbour {
            address: address.into(),
            id: address.to_owned(),
            name: address.to_owned(),
            leads: false,
            is_alive,
        };
        let mut scout = scout();
        let mut asked = |known: &[Neighbour]| {
            let due = scout.pop_due(Instant::ZERO, known);
            due.map(|(_, to, _)| to.to_string())
        };
        assert_eq!(asked(&[server("a:1", true), server("b:1", false)]).as_deref(), Some("a:1"));
        assert_eq!(asked(&[server("a:1", true), server("b:1", false)]).as_deref(), Some("b:1"));
        assert_eq!(asked(&[server("a:1", true), server("b:1", false)]), None);
    }

    #[test]
    fn an_older_table_is_no_news() {
        let table = |term, leader: &str| ServersResponse { term, leader: leader.to_owned(), ..Default::default() };
        let mut scout = scout();
        assert!(scout.is_news(&table(0, "")));
        (scout.term, scout.leader) = (5, "a:1".into());
        for (term, leader, is_news) in [(4, "b:1", false), (5, "", false), (5, "a:1", true), (6, "", true)] {
            assert_eq!(scout.is_news(&table(term, leader)), is_news, "{term} {leader}");
        }
    }
}
