//! Finds out which servers of the other sites answer, and has the leader tell them about this site.
//!
//! Every server pings every server of the other sites, whether or not it has calls for them. So a call learns within
//! [`ROUND`] and [`SILENCE`] that a site is cut off, and the later ones know it at once.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use log::Level;

use crate::api::enrolment::server_addresses;
use crate::api::site::{Reaches, SiteReach};
use crate::base::health::Condition;
use crate::base::time::Instant;
use crate::conn::Refusal;
use crate::forward::deadline::Deadline;
use crate::forward::outbound::{OutboundRequest, OutboundResult};
use crate::forward::servers::site_server;
use crate::server::context::ServerContext;
use crate::server::forwarding::{Forwarding, Purpose};
use crate::state::State;
use crate::wire::body::query::GenericRequest;
use crate::wire::body::site::{SiteHello, SitePong};
use crate::wire::class::{Class, ErrorKind, split_status, without_hops, without_prefixes};
use crate::wire::entry::site::{LinkStage, SiteLink};
use crate::wire::methods;
use crate::wire::msgpack::Msg;

use super::{SiteCall, pooled};

/// Interval of the pings.
pub(super) const ROUND: Duration = Duration::from_secs(1);
/// Time without a byte after which a server counts as down, and the limit of a ping while bytes arrive.
const SILENCE: Duration = Duration::from_secs(3);
const PING_LIMIT: Duration = Duration::from_secs(60);
/// Time limit of a greeting, which may wait for the other site's leader.
pub(super) const GREETING_LIMIT: Duration = Duration::from_secs(8);
/// Maximum number of characters kept of another site's error.
const FAULT_CHARS_MAX: usize = 300;

/// Returns another site's error in a form that is safe to show.
pub(super) fn shown(text: &str) -> String {
    without_prefixes(text).chars().filter(|it| !it.is_control()).take(FAULT_CHARS_MAX).collect()
}

/// The results of the pings to one server of another site.
#[derive(Default)]
struct Far {
    /// The time of its last answer to a ping, smoothed; `None` before the first and while it is down.
    round_trip: Option<Duration>,
    is_down: bool,
    is_pinged: bool,
    /// The time since which it has known no leader, and whether that is longer than an election takes.
    leaderless_since: Option<Instant>,
    is_stranded: bool,
}

/// A link, or an invitation in use, with what this server has found out about it.
#[derive(Default)]
pub(super) struct Watched {
    pub(super) link: SiteLink,
    /// The servers by their names in the pool.
    servers: BTreeMap<Arc<str>, Far>,
    pub(super) fault: String,
    is_refused: bool,
    /// Whether the log and health say that the site does not answer.
    is_reported: bool,
    /// The greeting that is under way, and the last one that the site has accepted.
    sent: Option<SiteHello>,
    accepted: Option<SiteHello>,
    /// Number of greetings, by which they go to the servers in turn.
    greetings: usize,
    /// The time from which the site may greet this server again.
    pub(super) next_greeting: Instant,
    /// See [`SitePong::others`].
    pub(super) others: Vec<String>,
}

impl Watched {
    /// Takes a new version of the row. Returns the servers that it no longer has.
    pub(super) fn follow(&mut self, link: &SiteLink) -> Vec<Arc<str>> {
        let mut former = std::mem::take(&mut self.servers);
        for to in link.servers.iter().map(|address| pooled(&link.key, link.is_pending(), address)) {
            self.servers.entry(Arc::clone(&to)).or_insert_with(|| former.remove(&to).unwrap_or_default());
        }
        self.link = link.clone();
        former.into_keys().collect()
    }

    /// Returns the servers that are not known to be down.
    pub(super) fn usable(&self) -> impl Iterator<Item = &Arc<str>> {
        self.servers.iter().filter(|(_, far)| !far.is_down).map(|(to, _)| to)
    }

    /// Returns the servers that a call should go to. Only a stale read is of use at one that has long had no leader.
    pub(super) fn best(&self, is_stale_read: bool) -> Vec<Arc<str>> {
        let able = || self.servers.iter().filter(|(_, far)| !far.is_down && (is_stale_read || !far.is_stranded));
        let has_led = able().any(|(_, far)| far.leaderless_since.is_none());
        able().filter(|(_, far)| !has_led || far.leaderless_since.is_none()).map(|(to, _)| Arc::clone(to)).collect()
    }

    pub(super) fn round_trip(&self) -> Option<Duration> {
        self.servers.values().filter(|far| !far.is_stranded).filter_map(|far| far.round_trip).min()
    }
}

impl Forwarding {
    /// Pings and greets the other sites, if that is due.
    pub(in crate::server) fn on_sites_due(&mut self, cx: &mut ServerContext<'_>) {
        if self.sites.round_at.take_if(|at| *at <= cx.now).is_none() {
            return;
        }
        let has_guests = self.close_late_guests(cx);
        let has_wan = self.introduce_to_wan(cx);
        let wall = cx.ctx.wall.unix_seconds();
        self.sites.watched.retain(|_, it| !it.link.is_pending() || wall <= it.link.expires);
        let is_active = self.sites.own.is_some() && !cx.shutdown.is_draining();
        for id in Vec::from_iter(self.sites.watched.keys().filter(|_| is_active).cloned()) {
            self.ping_site(cx, &id);
            self.greet_site(cx, &id);
        }
        self.sites.round_at = (has_guests || has_wan || !self.sites.watched.is_empty()).then(|| cx.now + ROUND);
    }

    fn ping_site(&mut self, cx: &mut ServerContext<'_>, id: &str) {
        let Some(watched) = self.sites.watched.get_mut(id).filter(|it| !it.link.is_pending()) else { return };
        let idle = watched.servers.iter_mut().filter(|(_, far)| !far.is_pinged);
        for to in Vec::from_iter(idle.map(|(to, far)| (far.is_pinged = true, Arc::clone(to)).1)) {
            self.outbound.end_backoff(&to);
            let request = OutboundRequest::of(methods::SitePing, &GenericRequest::default());
            let deadline = Deadline::after_silence(cx.now, SILENCE, PING_LIMIT);
            self.call(cx, &to, Purpose::Site(SiteCall::Ping(id.to_owned(), cx.now)), request, Some(deadline));
        }
    }

    /// Returns this site's description of itself for the site with this name.
    pub(super) fn greeting(&mut self, cx: &ServerContext<'_>, name: &str) -> SiteHello {
        SiteHello {
            name: cx.settings.datacenter.clone(),
            servers: server_addresses(cx.ctx),
            has_acls: cx.settings.acl_enabled,
            is_named: cx.leader.serves().then(|| self.sites.wan.names(name)),
            ..SiteHello::default()
        }
    }

    /// Has the leader describe this site, unless the other site has accepted that description.
    fn greet_site(&mut self, cx: &mut ServerContext<'_>, id: &str) {
        let Some(watched) = self.sites.watched.get_mut(id).filter(|it| it.sent.is_none()) else { return };
        if !cx.leader.serves() {
            // Another leader may say something else.
            return watched.accepted = None;
        }
        let SiteLink { name, invitation, signature, is_wan, .. } = watched.link.clone();
        let hello = SiteHello { invitation, signature, ..self.greeting(cx, &name) };
        let Some(watched) = self.sites.watched.get_mut(id) else { return };
        if watched.is_refused || watched.accepted.as_ref() == Some(&hello) {
            return;
        }
        watched.greetings += 1;
        // A site that has yet to store the link refuses the pings.
        let has_usable = watched.usable().next().is_some();
        let all = Vec::from_iter(watched.servers.iter().filter(|(_, far)| !has_usable || !far.is_down));
        let Some(to) = all.get(watched.greetings % all.len().max(1)).map(|(to, _)| Arc::clone(to)) else { return };
        watched.sent = Some(hello.clone());
        // Each signature differs, so the proofs are no part of the greetings that are compared.
        let admission = is_wan.then(|| self.sites.admission(cx.settings)).flatten();
        let request = OutboundRequest::of(methods::SiteGreet, &SiteHello { admission, ..hello });
        self.outbound.end_backoff(&to);
        let limit = Deadline::at(cx.now + GREETING_LIMIT);
        self.call(cx, &to, Purpose::Site(SiteCall::Greeting(id.to_owned())), request, Some(limit));
    }

    /// Ends the calls to a site whose link is no longer in use. The leader tells it so, if it can, because the other
    /// site would go on trusting a key that may have been stolen.
    pub(super) fn take_leave(&mut self, cx: &mut ServerContext<'_>, old: &Watched) {
        let is_off = cx.current_state.load().site_link(&old.link.id()).is_some_and(|it| it.stage == LinkStage::Off);
        for (to, far) in &old.servers {
            if cx.leader.serves() && !old.link.is_pending() && !is_off && !far.is_down {
                self.abandon_site_calls(cx, to);
                let request =
                    OutboundRequest::of(methods::SiteGreet, &SiteHello { has_ended: true, ..Default::default() });
                self.call(
                    cx,
                    to,
                    Purpose::Site(SiteCall::Farewell),
                    request,
                    Some(Deadline::at(cx.now + GREETING_LIMIT)),
                );
            } else {
                self.drop_site_server(cx, to);
            }
        }
    }

    /// Closes the connections to a server of another site, and moves or ends the calls that it has.
    pub(super) fn drop_site_server(&mut self, cx: &mut ServerContext<'_>, to: &str) {
        self.abandon_site_calls(cx, to);
        for conn in cx.conns.pooled(|address| address == to) {
            cx.with_conn(conn, |now, conn| conn.close(now));
        }
    }

    /// Handles the end of one of this module's own calls.
    pub(in crate::server) fn on_site_result(
        &mut self,
        cx: &mut ServerContext<'_>,
        (call, to): (SiteCall, &Arc<str>),
        how: OutboundResult,
    ) {
        let is_answered = matches!(how, OutboundResult::Answered(_));
        let result = how.answer();
        match call {
            SiteCall::Ping(id, sent_at) => self.on_site_pinged(cx, (&id, to), sent_at, (result, is_answered)),
            SiteCall::Greeting(id) => {
                let Some(watched) = self.sites.watched.get_mut(&id) else { return };
                watched.accepted = watched.sent.take().filter(|_| result.is_ok());
                if watched.link.is_pending() {
                    watched.is_refused = result.as_ref().is_err_and(|it| is_answered && is_final(it));
                    watched.fault = result.map_or_else(|it| fault(to, &it), |_| NO_CALL_BACK.to_owned());
                    self.sites.has_news = true;
                }
            }
            SiteCall::Farewell if !self.sites.watched.values().any(|it| it.servers.contains_key(to)) => {
                self.drop_site_server(cx, to);
            }
            SiteCall::Introduction(address) => self.on_introduced(cx, &address, result),
            SiteCall::Farewell | SiteCall::Prepare => {}
        }
    }

    fn on_site_pinged(
        &mut self,
        cx: &mut ServerContext<'_>,
        (id, to): (&str, &Arc<str>),
        sent_at: Instant,
        (result, is_answered): (Result<Box<[u8]>, Refusal>, bool),
    ) {
        let Some(watched) = self.sites.watched.get_mut(id) else { return };
        let Some(far) = watched.servers.get_mut(to) else { return };
        let took = cx.now.since(sent_at).max(Duration::from_micros(1));
        let round_trip = result.is_ok().then(|| far.round_trip.map_or(took, |old| took.min((old * 3 + took) / 4)));
        let pong = result.as_ref().ok().and_then(|body| SitePong::from_bytes(body).ok()).unwrap_or_default();
        let leaderless_since = pong.lacks_leader.then(|| far.leaderless_since.unwrap_or(cx.now));
        let is_stranded = leaderless_since.is_some_and(|since| cx.now.since(since) >= SILENCE);
        *far = Far { round_trip, is_down: result.is_err(), is_pinged: false, leaderless_since, is_stranded };
        self.sites.has_news = true;
        match &result {
            Ok(_) if is_stranded => "it has no leader".clone_into(&mut watched.fault),
            Ok(_) if watched.link.is_wan => watched.others = super::wan::others_in(pong),
            Ok(_) => {}
            // The site may have lost its link, which a greeting by `retry_join_wan` brings back.
            Err(refusal) => (watched.fault, watched.accepted) = (fault(to, refusal), None),
        }
        // The other site stores a new link only when it is greeted back.
        let age = cx.ctx.wall.unix_seconds() - watched.link.greeted_at;
        let is_new = !watched.is_reported && age.unsigned_abs() < GREETING_LIMIT.as_secs();
        let is_down = watched.best(false).is_empty() && !is_new;
        let name = &watched.link.name;
        match (std::mem::replace(&mut watched.is_reported, is_down), is_down) {
            (false, true) => {
                cx.outputs.log(Level::Warn, format!("site does not answer: site={name} error={:?}", watched.fault));
            }
            (true, false) => cx.outputs.log(Level::Info, format!("site answers again: site={name}")),
            _ => {}
        }
        match result {
            Ok(_) => {}
            // The connection works, and may carry a greeting.
            Err(_) if is_answered => self.abandon_site_calls(cx, to),
            Err(_) => self.drop_site_server(cx, to),
        }
    }

    /// Returns what this server has found out about the other sites.
    pub(in crate::server) fn site_reaches(&self) -> Reaches {
        let reach = |it: &Watched| SiteReach {
            round_trip: it.round_trip(),
            fault: it.fault.clone(),
            is_refused: it.is_refused,
            is_down: it.is_reported && it.usable().next().is_none(),
            is_named: self.sites.wan.names(&it.link.name),
        };
        self.sites.watched.iter().map(|(id, watched)| (id.clone(), reach(watched))).collect()
    }

    /// Returns the conditions of the links that do not work. They name no site, since anybody may read them.
    pub(in crate::server) fn site_conditions(
        &self,
        own: &str,
        state: &State,
    ) -> impl Iterator<Item = Condition> + use<> {
        let is_down = |it: &Watched| !it.link.is_pending() && (it.is_reported || self.sites.own.is_none());
        let remedy = "\"holdfast site list\" names the site, the cause and the remedy";
        let down = self.sites.watched.values().any(is_down);
        let off = state.site_links().any(|link| matches!(link.stage, LinkStage::Off | LinkStage::Ended));
        let down = down.then(|| Condition::degraded("site_unreachable", "a linked site does not answer", remedy));
        let off = off.then(|| Condition::degraded("site_link_off", "the link to a site is off or has ended", remedy));
        let namesake = state.site_link(&own.to_ascii_lowercase()).map(|_| {
            let remedy = "give the servers their former datacenter again, or unlink that site";
            Condition::degraded("site_name_taken", "a linked site has this one's name, so no call reaches it", remedy)
        });
        down.into_iter().chain(off).chain(namesake)
    }
}

const NO_CALL_BACK: &str = "it has accepted the invitation, but cannot reach the RPC addresses of this site's servers";

/// Whether the other site would give the same answer again.
fn is_final(refusal: &Refusal) -> bool {
    refusal.class == Class::Refused
        && (matches!(split_status(without_hops(&refusal.text)), Some((400 | 409, _)))
            || refusal.kind == ErrorKind::UnknownMethod)
}

/// Describes the failure of a call to a server.
fn fault(to: &str, refusal: &Refusal) -> String {
    match refusal.class {
        Class::Refused => shown(&refusal.text),
        _ => format!("{}: {}", site_server(to).map_or(to, |(_, address)| address), shown(&refusal.text)),
    }
}
