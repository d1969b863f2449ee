//! The DNS questions that wait for a read of their service. [`crate::api::dns`] has the zone and the wire format.
//!
//! Concurrent questions share one read, which is a lookup like any other. [`super::lookups`] finds its old results.
//! `recursors` has the questions that wait for another name server.
//!
//! **Invariant:** only the leader's reply, or the denial of a read without a token, causes NXDOMAIN. An old result
//! answers the questions for which it has instances, and the others end in SERVFAIL.

mod recursors;
mod standings;
mod streams;
#[cfg(test)]
mod tests;
mod token;

use std::cell::LazyCell;
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use crate::api::dns::{Answer, Lookup, Plan, Question, Reply, Transport, Zone, is_below, offer_recursion};
use crate::api::methods::Served;
use crate::api::{self, Caller};
use crate::base::health::Condition;
use crate::base::id::{CallId, ConnId};
use crate::base::metric::Id;
use crate::base::service::zone::DEFAULT_DOMAIN;
use crate::base::time::Instant;
use crate::base::timers::Timers;
use crate::wire::body::catalog::{CatalogRequest, Endpoints, view};
use crate::wire::body::consul_acl::ANONYMOUS_SECRET;
use crate::wire::body::query::{QueryOptions, RouteFields};
use crate::wire::methods::{self};

use self::recursors::{Recursors, Waiter};
use self::streams::Streams;
use self::token::FoundServices;
use self::token::NewToken;
use super::context::ServerContext;
use super::io::{Output, RecursorFault, Settings, Token};
use super::tables::calls::Origin;
use super::tables::parked::Query;
use super::usage::Usage;

/// The time limit of a lookup, after which an old result stands in for the leader's.
pub(super) const OLD_AFTER: Duration = Duration::from_millis(300);
/// Time after which a read is given up.
const READ_LIMIT: Duration = Duration::from_secs(2);
/// Maximum number of questions that wait, and of reads.
const WAITING_MAX: usize = 1024;
/// Number of reads from which none begins for the owner of an address, because each visits the whole catalog.
const OWNER_READS_MAX: usize = 64;
/// Time for which health reports an answer that was old, failed or denied.
const REPORT_FOR: Duration = Duration::from_secs(30);

/// An answer takes time in proportion to its result. Those from results above the first size may read the second in
/// each period, in bytes, so that they cannot stall the event loop.
const SMALL_RESULT_BYTES: usize = 16 << 10;
const PERIOD_BYTES_MAX: usize = 8 << 20;
const PERIOD: Duration = Duration::from_millis(100);

/// The destination of a response.
#[derive(Clone, Copy, Debug)]
pub(super) enum Client {
    /// The fields of [`Input::Datagram`](super::io::Input::Datagram).
    Udp {
        socket: usize,
        peer: SocketAddr,
        asked: Option<IpAddr>,
    },
    Tcp(ConnId),
}

struct Read {
    lookup: Lookup,
    ends_at: Instant,
    /// The old result, once the read is late.
    old: Option<Arc<[u8]>>,
    waiting: Vec<(Client, Question)>,
}

/// The state machine of the DNS port.
#[derive(Default)]
pub(super) struct Dns {
    pub(super) streams: Streams,
    pub(super) recursors: Recursors,
    pub(super) new_token: NewToken,
    pub(super) found: FoundServices,
    reads: BTreeMap<CallId, Read>,
    by_lookup: BTreeMap<Lookup, CallId>,
    timers: Timers<CallId>,
    waiting: usize,
    is_closed: bool,
    /// The last times at which a question got no current answer, and at which a read was denied.
    unconfirmed_at: Option<Instant>,
    denied_at: Option<Instant>,
    /// The end of the current [`PERIOD`], and the size of the large results that have been read in it.
    period_end: Instant,
    period_bytes: usize,
}

fn zone(settings: &Settings) -> Zone<'_> {
    Zone {
        domain: &settings.dns_domain,
        datacenter: &settings.sites.shown,
        region: &settings.region,
        sites: Some(&settings.sites),
        address: settings.dns_address,
        // The key's bound of one day fits.
        ttl_seconds: settings.dns_ttl.as_secs() as u32,
        a_record_limit: settings.dns_a_record_limit,
        udp_answer_limit: settings.dns_udp_answer_limit,
        soa_seconds: settings.soa_seconds(),
        truncates: settings.dns_truncates,
    }
}

/// Returns the read of a service, a node, or the owner of an address.
fn query(settings: &Settings, token: &Token, lookup: Lookup) -> Query {
    let (region, datacenter, lookup) = match lookup {
        Lookup::Abroad(site, lookup) => (site.clone(), site, *lookup),
        lookup => (settings.region.clone(), settings.sites.shown.clone(), lookup),
    };
    let (view, name, has_meta) = match lookup {
        Lookup::Query(name) | Lookup::Abroad(name, _) => (view::QUERY_ENDPOINTS.to_owned(), name, false),
        Lookup::Service(name) => (view::ENDPOINTS.to_owned(), name, false),
        Lookup::Node(name, has_meta) => (view::NODE_ENDPOINTS.to_owned(), name, has_meta),
        Lookup::Owner(address) => (view::OWNER.to_owned(), address.to_string(), false),
    };
    let query = QueryOptions { region, allow_stale: view == view::OWNER, ..options(settings, token) };
    let domain = Some(&settings.dns_domain).filter(|it| *it != DEFAULT_DOMAIN).cloned().unwrap_or_default();
    let passing = settings.dns_only_passing;
    let body = CatalogRequest { view, name, passing, datacenter, domain, has_meta, query, ..CatalogRequest::default() }
        .to_sparse();
    own_call(settings, methods::HoldfastCatalog, body)
}

fn options(settings: &Settings, token: &Token) -> QueryOptions {
    let auth_token = if is_anonymous(token) { String::new() } else { token.0.clone() };
    QueryOptions { region: settings.region.clone(), auth_token, ..QueryOptions::default() }
}

/// Whether a token stands for none, as the secret of Consul's anonymous token does.
pub(super) fn is_anonymous(token: &Token) -> bool {
    matches!(&*token.0, "" | ANONYMOUS_SECRET)
}

/// Returns a call that the DNS port makes.
fn own_call(settings: &Settings, method: impl Served, body: Arc<[u8]>) -> Query {
    // The process reads for itself, so `tls.verify_https_client` does not apply. The name proves no role.
    let has_tls = settings.dial_tls.is_some() || settings.certificates.requires_certificate;
    let tls_names = has_tls.then(|| Arc::from(["listen.dns".to_owned()]));
    let caller = Arc::new(Caller { tls_names, ..Caller::at(([0, 0, 0, 0], 0).into()) });
    Query { method: api::served(method), body, base: 0, caller }
}

impl Dns {
    /// Returns the time at which to call [`Dns::pop_due`], to close idle connections, to check a new token and to give
    /// up on a recursor.
    pub(super) fn next(&self) -> Option<Instant> {
        let check = self.new_token.next();
        self.timers.next().into_iter().chain(self.streams.next()).chain(check).chain(self.recursors.next()).min()
    }

    pub(super) fn is_idle(&self) -> bool {
        self.waiting == 0 && self.recursors.is_idle()
    }

    /// Returns `true` once, when a port that takes no more questions has answered the last one.
    pub(super) fn close_if_idle(&mut self) -> bool {
        self.is_idle() && !std::mem::replace(&mut self.is_closed, true)
    }

    /// Handles a message. Returns a new call, which must be routed.
    pub(super) fn on_message(&mut self, cx: &mut ServerContext<'_>, client: Client, bytes: &[u8]) -> Option<CallId> {
        let transport = match client {
            Client::Udp { peer, .. } => Transport::Udp { peer: peer.ip() },
            Client::Tcp(conn) => self.streams.has(conn).then_some(Transport::Tcp)?,
        };
        self.charge(cx, client, Usage::call(bytes.len(), 0));
        match (zone(cx.settings).plan(bytes, transport), client) {
            (Plan::Lookup(lookup, question), _) => return self.look_up(cx, lookup, (client, question)),
            (Plan::Reply(response), _) => self.send(cx, client, response, "other"),
            (Plan::Outside(question), _) => self.forward(cx, client, question),
            (Plan::Ignore, Client::Tcp(conn)) => self.streams.reject(cx, conn),
            (Plan::Ignore, Client::Udp { .. }) => {}
        }
        None
    }

    /// Forwards a question outside the zone, or refuses it.
    fn forward(&mut self, cx: &mut ServerContext<'_>, client: Client, question: Question) {
        let Some(peer) = self.peer_of(client) else { return };
        if !self.recursors.forwards_for(&cx.settings.recursion, peer) {
            self.recursors.note_refusal(cx, peer);
            return self.send(cx, client, question.refusal(), "other");
        }
        let unserved = self.recursors.ask(cx, Waiter { client, question, aliases: None });
        self.answer_waiters(cx, unserved, None);
    }

    /// Sends the zone's answer, after asking the recursors for the addresses of an alias that leaves the zone.
    fn complete(
        &mut self,
        cx: &mut ServerContext<'_>,
        client: Client,
        question: &Question,
        answer: Answer,
        outcome: &'static str,
    ) {
        match answer {
            Answer::Response(response) => self.send(cx, client, response, outcome),
            Answer::Outside(aliases) => {
                let waiter = Waiter { client, question: question.clone(), aliases: Some((aliases, outcome)) };
                let unserved = self.recursors.ask(cx, waiter);
                self.answer_waiters(cx, unserved, None);
            }
        }
    }

    /// Handles what the socket of a query to a recursor has received, or its error.
    pub(super) fn on_recursor(
        &mut self,
        cx: &mut ServerContext<'_>,
        ticket: u64,
        result: Result<&[u8], RecursorFault>,
    ) {
        let mut buffer = Vec::new();
        let (waiters, reply) = match result {
            Ok(bytes) => self.recursors.on_bytes(cx, ticket, bytes, &mut buffer),
            Err(fault) => (self.recursors.on_fault(cx, ticket, &fault), None),
        };
        self.answer_waiters(cx, waiters, reply);
    }

    /// Ends the queries to recursors whose time was up at `read_until`.
    pub(super) fn on_recursors_due(&mut self, cx: &mut ServerContext<'_>, read_until: Instant) {
        while let Some(waiters) = self.recursors.pop_due(cx, read_until) {
            self.answer_waiters(cx, waiters, None);
        }
    }

    /// Answers the questions of one query. Without a reply an alias stays bare, because its client may be able to
    /// follow it.
    fn answer_waiters(&mut self, cx: &mut ServerContext<'_>, waiters: Vec<Waiter>, reply: Option<Reply<'_>>) {
        let addresses = LazyCell::new(|| reply.as_ref().map(Reply::addresses).unwrap_or_default());
        for Waiter { client, question, aliases } in waiters {
            let (response, outcome) = match (aliases, &reply) {
                (Some((aliases, outcome)), _) => {
                    (question.with_target(zone(cx.settings), &aliases, &addresses), outcome)
                }
                (None, Some(reply)) => (question.relay(reply), "forwarded"),
                (None, None) => (question.failure(), "forward_failed"),
            };
            self.send(cx, client, response, outcome);
        }
    }

    fn look_up(&mut self, cx: &mut ServerContext<'_>, lookup: Lookup, asked: (Client, Question)) -> Option<CallId> {
        let (running, is_of_owner) = (self.by_lookup.get(&lookup).copied(), matches!(lookup, Lookup::Owner(_)));
        if is_of_owner && (self.waiting >= WAITING_MAX / 2 || self.reads.len() >= OWNER_READS_MAX) {
            self.forward(cx, asked.0, asked.1);
            return None;
        }
        if let Some(old) = running.and_then(|id| self.reads.get(&id)?.old.clone())
            && self.has_time_for(cx.now, old.len())
            && self.try_answer(cx, &asked, &Endpoints::parse(&old).unwrap_or_default())
        {
            return None;
        }
        // Questions that may wait for another site leave room for the others.
        let most = if lookup.may_cross() { WAITING_MAX / 2 } else { WAITING_MAX };
        if self.waiting >= most || (running.is_none() && self.reads.len() >= most) {
            self.unconfirmed_at = Some(cx.now);
            self.charge(cx, asked.0, Usage::REFUSAL);
            self.send(cx, asked.0, asked.1.failure(), "failed");
            return None;
        }
        self.waiting += 1;
        if let Some(read) = running.and_then(|id| self.reads.get_mut(&id)) {
            read.waiting.push(asked);
            return None;
        }
        let query = query(cx.settings, &cx.settings.dns_token, lookup.clone());
        let region = if let Lookup::Abroad(site, _) = &lookup { site } else { &cx.settings.region }.clone();
        let fields = RouteFields { region, allow_stale: is_of_owner, ..RouteFields::default() };
        let id = cx.calls.begin(cx.now, Origin::Dns, query, fields, None);
        // Most addresses are foreign, and their questions must not wait long for the recursors.
        let ends_at = cx.now + if is_of_owner { OLD_AFTER } else { READ_LIMIT };
        self.timers.set(ends_at, id);
        self.by_lookup.insert(lookup.clone(), id);
        self.reads.insert(id, Read { lookup, ends_at, old: None, waiting: vec![asked] });
        Some(id)
    }

    /// Whether a read may fall back on an old result. The owners of addresses would push the services out of the cache.
    pub(super) fn takes_old_result(&self, id: CallId) -> bool {
        self.reads.get(&id).is_some_and(|read| !matches!(read.lookup, Lookup::Owner(_)))
    }

    /// Returns a read whose time is up. It needs [`Dns::finish`].
    pub(super) fn pop_due(&mut self, now: Instant) -> Option<CallId> {
        self.timers.pop_due(now).map(|(_, id)| id)
    }

    /// Answers from an old result until the read ends, or a newer one takes its place.
    pub(super) fn on_old_result(&mut self, cx: &mut ServerContext<'_>, id: CallId, old: Arc<[u8]>) {
        let Some(mut read) = self.reads.remove(&id) else { return };
        self.answer_from(cx, &mut read, Some(&old));
        self.reads.insert(id, Read { old: Some(old), ..read });
    }

    /// Ends a read with its result or an old one, if any.
    pub(super) fn finish(&mut self, cx: &mut ServerContext<'_>, id: CallId, result: Option<&[u8]>, is_denied: bool) {
        let Some(mut read) = self.reads.remove(&id) else { return };
        self.by_lookup.remove(&read.lookup);
        self.timers.cancel(read.ends_at, id);
        if matches!(read.lookup, Lookup::Owner(_)) {
            return self.answer_with_owner(cx, read.waiting, result);
        }
        self.answer_from(cx, &mut read, result);
        self.waiting -= read.waiting.len();
        let service = if let Lookup::Service(name) = &read.lookup { Some(name) } else { None };
        if let Some(service) = service.filter(|_| result.is_some_and(|body| !Endpoints::is_empty_reply(body))) {
            self.found.insert(service);
        }
        if is_denied {
            // The token has lost permissions, so nothing is known to work.
            if service.is_some_and(|service| self.found.contains(service)) {
                self.found.clear();
            }
            // A token that reads only services is a valid choice.
            if service.is_some() {
                self.denied_at = Some(cx.now);
            }
        } else if !read.waiting.is_empty() && !read.lookup.may_cross() {
            self.unconfirmed_at = Some(cx.now);
        }
        for (client, question) in read.waiting {
            if is_denied {
                self.charge(cx, client, Usage::REFUSAL);
            }
            // As in Consul, a name that callers without a token may not read does not exist. A token that is refused
            // is a fault, for which a resolver should ask another server.
            let is_hidden = is_denied && is_anonymous(&cx.settings.dns_token);
            let response = if is_hidden { question.no_name(zone(cx.settings)) } else { question.failure() };
            self.send(cx, client, response, if is_denied { "denied" } else { "failed" });
        }
    }

    /// Answers the questions for the name of an address, which are outside the zone unless the result has one.
    fn answer_with_owner(&mut self, cx: &mut ServerContext<'_>, all: Vec<(Client, Question)>, result: Option<&[u8]>) {
        let owner = result.and_then(|body| Endpoints::parse(body).ok()).map_or("", |found| found.owner);
        self.waiting -= all.len();
        for (client, question) in all {
            match question.pointer(zone(cx.settings), owner) {
                Some(response) => self.send(cx, client, response, "other"),
                None => self.forward(cx, client, question),
            }
        }
    }

    fn answer_from(&mut self, cx: &mut ServerContext<'_>, read: &mut Read, result: Option<&[u8]>) {
        let Some(endpoints) = result.and_then(|body| Endpoints::parse(body).ok()) else { return };
        let before = read.waiting.len();
        read.waiting.retain(|asked| !self.try_answer(cx, asked, &endpoints));
        self.waiting -= before - read.waiting.len();
    }

    /// Counts one pass over a result of this size. Returns `false` if the period has no time left for it.
    fn has_time_for(&mut self, now: Instant, bytes: usize) -> bool {
        if bytes <= SMALL_RESULT_BYTES {
            return true;
        }
        if now >= self.period_end {
            (self.period_end, self.period_bytes) = (now + PERIOD, 0);
        }
        let before = self.period_bytes;
        self.period_bytes = before.saturating_add(bytes);
        before < PERIOD_BYTES_MAX
    }

    /// Answers a question, unless there is no time, or the result is old and has no instance for it. Returns whether
    /// the question is done.
    fn try_answer(
        &mut self,
        cx: &mut ServerContext<'_>,
        (client, question): &(Client, Question),
        from: &Endpoints<'_>,
    ) -> bool {
        if matches!(client, Client::Tcp(conn) if !self.streams.has(*conn)) {
            return true;
        }
        if !self.has_time_for(cx.now, from.bytes) {
            return false;
        }
        let instances = from.with_tag(question.tag.as_deref());
        if !from.known_leader {
            if instances.is_empty() {
                return false;
            }
            self.unconfirmed_at = question.site.is_none().then_some(cx.now).or(self.unconfirmed_at);
        }
        let own = zone(cx.settings);
        let site = Some(from.site).filter(|site| !site.is_empty()).or(question.site.as_deref());
        let (datacenter, ttl_seconds) = (site.unwrap_or(own.datacenter), from.ttl_seconds.unwrap_or(own.ttl_seconds));
        // A resolver that gets NXDOMAIN for a name asks for none below it (RFC 8020).
        let has_child = |tag: &[u8]| from.has_tag(|other| is_below(other, tag));
        let answer = if instances.is_empty() && (from.is_parent || question.tag.as_deref().is_some_and(has_child)) {
            Answer::Response(question.no_data(zone(cx.settings)))
        } else if let Some(node) = instances.first().filter(|_| !from.meta.is_empty())
            && let Some(response) = question.metadata(zone(cx.settings), node.target, &from.meta)
        {
            Answer::Response(response)
        } else {
            question.answer(Zone { datacenter, ttl_seconds, ..own }, instances, &from.hosts.followed, cx.rng)
        };
        self.complete(cx, *client, question, answer, if from.known_leader { "current" } else { "old" });
        true
    }

    fn send(&mut self, cx: &mut ServerContext<'_>, client: Client, mut bytes: Vec<u8>, outcome: &'static str) {
        if self.peer_of(client).is_some_and(|peer| self.recursors.forwards_for(&cx.settings.recursion, peer)) {
            offer_recursion(&mut bytes);
        }
        cx.outputs.metrics.count_labelled(Id::DnsAnswers, outcome);
        self.charge(cx, client, Usage { bytes_out: bytes.len(), ..Usage::default() });
        match client {
            Client::Udp { socket, peer, asked } => {
                cx.outputs.output(Output::Datagram { socket, from: asked, to: peer, bytes });
            }
            Client::Tcp(conn) => self.streams.send(cx, conn, &bytes),
        }
    }

    /// Returns the address of a client, unless its connection has been closed.
    fn peer_of(&self, client: Client) -> Option<IpAddr> {
        let peer = match client {
            Client::Udp { peer, .. } => peer,
            Client::Tcp(conn) => self.streams.peer_of(conn)?,
        };
        Some(peer.ip().to_canonical())
    }

    /// Attributes usage to the sender of a question. The shared read belongs to no client.
    fn charge(&self, cx: &mut ServerContext<'_>, client: Client, usage: Usage) {
        if let Some(peer) = self.peer_of(client) {
            cx.outputs.usage.add_by_address(cx.now, peer, "(dns)", usage);
        }
    }

    /// Returns the conditions that recent questions have shown.
    pub(super) fn conditions(&self, now: Instant, settings: &Settings) -> impl Iterator<Item = Condition> {
        let recent = |at: Option<Instant>| at.filter(|at| now.since(*at) < REPORT_FOR);
        let stale = recent(self.unconfirmed_at).map(|_| {
            let remedy = "check the servers' health and version, the network, and the rate of questions";
            Condition::degraded("dns_stale", "DNS questions get old answers or SERVFAIL", remedy)
        });
        let denied = recent(self.denied_at).map(|_| {
            let remedy = "put a token with read-job in consul.namespace, and node:read for nodes, into dns.token_file, and reload";
            Condition::degraded("dns_denied", "DNS may not read a service or node that it was asked for", remedy)
        });
        stale
            .into_iter()
            .chain(denied)
            .chain(self.new_token.fault())
            .chain(self.recursors.standings.condition(now, &settings.recursion))
    }
}
