//! Judges the connections and the calls of other sites, before anything else in this server sees them.
//!
//! **Invariant:** a call that passes is of a method that crosses links, is for this region, and has a token from
//! [`token_of`]. It has none of the fields by which servers vouch for a caller.

use std::time::Duration;

use crate::api::auth::site::{ADMITTED, RULES_BYTES_MAX, token_of};
use crate::api::methods::Row;
use crate::api::site::greeting::NO_LINK;
use crate::base::id::ConnId;
use crate::base::time::Instant;
use crate::conn::report::Cause;
use crate::conn::site::{GUEST_BYTES_MAX, SitePeer};
use crate::conn::{Answer, RpcCall};
use crate::server::context::ServerContext;
use crate::server::forwarding::Forwarding;
use crate::wire::body::query::{CALLER, HOP, TOKEN_INDEX};
use crate::wire::body::session::{RESENT, STAMP};
use crate::wire::class::{Class, ErrorKind, PERMISSION_DENIED, STAYS_IN_SITE};
use crate::wire::methods;
use crate::wire::msgpack::{Decoder, Msg};
use crate::wire::patch::{flag_at, replace_fields, text_at};

use super::watching::ROUND;

/// Time for which a site without a link may stay connected.
const GUEST_TIME: Duration = Duration::from_secs(30);
/// Maximum number of connections of all such sites together, and of each linked one. The oldest makes room.
const CONNS_MAX: usize = 64;
/// Maximum number of fields in a request, and of all its names and values. It is rewritten on the event loop.
const FIELDS_MAX: usize = 64;
const VALUES_MAX: u64 = 100_000;
/// Least time between two greetings of a linked site, each of which may become an entry of the log.
const GREETING_GAP: Duration = Duration::from_millis(900);
/// The fields that are replaced or dropped.
const DISTRUSTED: [&str; 8] = ["Region", "AuthToken", "Forwarded", HOP, CALLER, STAMP, RESENT, TOKEN_INDEX];

/// An accepted connection of another site.
pub(super) struct Inbound {
    peer: SitePeer,
    since: Instant,
}

impl Forwarding {
    /// Takes a connection whose peer has proved a key. `None` is one that has found this site without a key.
    pub(in crate::server) fn on_site_conn(&mut self, cx: &mut ServerContext<'_>, conn: ConnId, peer: Option<SitePeer>) {
        let round_at = self.sites.round_at.unwrap_or(cx.now + ROUND);
        let Some(peer) = peer else {
            self.sites.wan.is_asked |= cx.settings.takes_wan && !cx.settings.is_relay();
            return self.sites.round_at = self.sites.round_at.or(self.sites.wan.is_asked.then_some(cx.now));
        };
        let is_alike = |it: &Inbound| it.peer.is_guest == peer.is_guest && (peer.is_guest || it.peer.key == peer.key);
        let alike = || self.sites.inbound.iter().filter(|(_, it)| is_alike(it));
        if let Some((&oldest, _)) = alike().min_by_key(|(_, it)| it.since).filter(|_| alike().count() >= CONNS_MAX) {
            cx.with_conn(oldest, |now, conn| conn.close(now));
        }
        cx.conns.name_as_site(conn);
        self.sites.inbound.insert(conn, Inbound { peer, since: cx.now });
        self.sites.round_at = Some(round_at);
    }

    pub(in crate::server) fn on_site_conn_closed(&mut self, conn: ConnId) {
        self.sites.inbound.remove(&conn);
    }

    fn close_inbound(&self, cx: &mut ServerContext<'_>, is_doomed: impl Fn(&Inbound) -> bool) {
        for (conn, _) in self.sites.inbound.iter().filter(|(_, it)| is_doomed(it)) {
            cx.with_conn(*conn, |now, conn| conn.close(now));
        }
    }

    /// Closes the connections of the sites that have lost their links.
    pub(super) fn close_unlinked(&self, cx: &mut ServerContext<'_>) {
        let is_linked = |key: &str| self.sites.watched.values().any(|it| it.link.key == key);
        self.close_inbound(cx, |it| !it.peer.is_guest && !is_linked(&it.peer.key));
    }

    /// Closes the connections of guests whose time is up. Returns whether there were guests.
    pub(super) fn close_late_guests(&self, cx: &mut ServerContext<'_>) -> bool {
        let now = cx.now;
        self.close_inbound(cx, |it| it.peer.is_guest && now.since(it.since) >= GUEST_TIME);
        self.sites.inbound.values().any(|it| it.peer.is_guest)
    }

    /// Returns whether a call may go on. That of another site is rewritten, or else answered.
    pub(in crate::server) fn admit_site_call(
        &mut self,
        cx: &mut ServerContext<'_>,
        conn: ConnId,
        call: &mut RpcCall,
    ) -> bool {
        let Some(Inbound { peer, .. }) = self.sites.inbound.get(&conn) else { return true };
        let peer = &peer.clone();
        let (kind, text) = match self.vouched_body(cx, peer, call) {
            Ok(body) => return (call.body = body.to_vec().into(), true).1,
            Err(refusal) => refusal,
        };
        if let Some(caller) = cx.conns.caller_of(conn).filter(|_| kind != ErrorKind::Other) {
            let fields = format_args!(" error=\"another site has made a call that no link allows\"");
            cx.outputs.refuse_client(cx.now, caller.peer, Cause::Certificate, "site", fields);
        }
        cx.with_conn(conn, |now, conn| {
            conn.reply(now, call.stream, call.seq, &call.method, Answer::Coded(text, Class::Refused, kind));
            // The next connection has the usual limits if the link has arrived by then.
            if peer.is_guest {
                conn.drain(now);
            }
        });
        false
    }

    fn vouched_body(
        &mut self,
        cx: &ServerContext<'_>,
        peer: &SitePeer,
        call: &RpcCall,
    ) -> Result<std::sync::Arc<[u8]>, (ErrorKind, &'static str)> {
        let (row, denied) = (Row::of(&call.method), (ErrorKind::Denied, PERMISSION_DENIED));
        let is_greeting = row.is(methods::SiteGreet);
        let (_, pass) =
            self.sites.own.as_ref().filter(|_| is_greeting || !peer.is_guest).ok_or((ErrorKind::Other, NO_LINK))?;
        if !row.crosses && !is_greeting && !row.is(methods::SitePing) {
            return Err((ErrorKind::StaysInSite, STAYS_IN_SITE));
        }
        Decoder::new(&call.body).map().ok().flatten().filter(|count| *count <= FIELDS_MAX).ok_or(denied)?;
        let is_small = row.crosses || call.body.len() <= GUEST_BYTES_MAX;
        Decoder::new(&call.body).pass_up_to(VALUES_MAX).ok().filter(|n| *n <= VALUES_MAX && is_small).ok_or(denied)?;
        // A farewell is sent only once, and ends the link.
        if is_greeting
            && !flag_at(&call.body, "Ended")
            && let Some(watched) = self.sites.watched.values_mut().find(|it| it.link.key == peer.key)
        {
            if cx.now < watched.next_greeting {
                return Err((ErrorKind::Other, "it has just been greeted; try again"));
            }
            watched.next_greeting = cx.now + GREETING_GAP;
        }
        let rules = match is_greeting {
            true if super::wan::admits(cx, &peer.key, &call.body) => ADMITTED,
            true => "",
            false => text_at(&call.body, &["AuthToken"]).unwrap_or_default(),
        };
        // Base64 makes a text a third longer.
        if rules.len() > 2 * RULES_BYTES_MAX {
            return Err(denied);
        }
        let added = [
            ("Region", cx.settings.region.to_bytes()),
            ("AuthToken", token_of(pass, &peer.key, rules).to_bytes()),
            ("Forwarded", true.to_bytes()),
        ];
        replace_fields(&call.body, &DISTRUSTED, &added).ok_or(denied)
    }
}
