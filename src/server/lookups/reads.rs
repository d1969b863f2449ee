//! The calls that keep the cache usable: stale reads, and queries for the expiry of tokens.
//!
//! Equal lookups share a stale read, and it outlives them. On a link that is too slow for any answer to arrive in time,
//! it is what refreshes the cache. A server also reads its own replica, which shows whether the token is still valid.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use crate::api::outcome::{Outcome, Reply, ReplyResult};
use crate::base::time::Instant;
use crate::forward::deadline::Deadline;
use crate::forward::outbound::{OutboundResult, Ticket};
use crate::forward::retry::told;
use crate::server::calls::handlers;
use crate::server::context::ServerContext;
use crate::server::context::leader::Standing;
use crate::server::forwarding::{Forwarding, Purpose};
use crate::wire::body::query::{GenericRequest, QueryOptions, TOKEN_INDEX};
use crate::wire::class::ErrorCode;
use crate::wire::methods::{self, RpcMethod};
use crate::wire::msgpack::Msg;
use crate::wire::patch::{number_at, replace_fields};

use super::cache::Cache;
use super::expiry::Expiry;
use super::request::{Credentials, Key, Listing, Request};

/// Maximum number of calls in flight.
const CALLS_MAX: usize = 1024;
/// Time without a byte from the server after which a call is given up, and its limit while bytes arrive.
const SILENCE: Duration = Duration::from_secs(10);
const CALL_LIMIT: Duration = Duration::from_secs(60);

/// The usable result of a stale read.
#[derive(Clone)]
pub(super) enum StaleResult {
    Listed(Listing),
    Refused(String, ErrorCode),
}

enum Call {
    Read(Arc<Request>),
    Expiry(Arc<Request>),
}

/// The cache, and the calls in flight for it.
#[derive(Default)]
pub(super) struct Reads {
    pub(super) cache: Cache,
    calls: BTreeMap<Ticket, Call>,
    /// The stale reads, with their servers and the time of sending.
    reading: BTreeMap<(Key, Arc<str>), Instant>,
    /// The credentials whose expiry is being asked for.
    verifying: BTreeMap<Credentials, Ticket>,
}

impl Reads {
    pub(super) fn is_reading(&self, key: Key) -> bool {
        self.reading.range((key, Arc::default())..).next().is_some_and(|((other, _), _)| *other == key)
    }

    /// Sends a stale read to the server `to`, unless it has that one already. Returns the time at which it was sent.
    pub(super) fn read(
        &mut self,
        cx: &mut ServerContext<'_>,
        forwarding: &mut Forwarding,
        request: &Arc<Request>,
        to: &Arc<str>,
    ) -> Option<Instant> {
        let row = (request.key, Arc::clone(to));
        if let Some(sent_at) = self.reading.get(&row) {
            return Some(*sent_at);
        }
        let with_index =
            |index: u64| replace_fields(&request.stale.body, &[TOKEN_INDEX], &[(TOKEN_INDEX, index.to_bytes())]);
        let body = self.cache.token_index(request.key.credentials).and_then(with_index);
        let call = (request.stale.method.name, body.as_deref().unwrap_or(&request.stale.body));
        let ticket = self.send(cx, forwarding, to, request, call)?;
        self.calls.insert(ticket, Call::Read(Arc::clone(request)));
        self.reading.insert(row, cx.now);
        Some(cx.now)
    }

    /// Stores the result of a server's own replica. Returns whether the replica accepts the token, which a server must
    /// know each time that it shows an old result.
    pub(super) fn read_replica(
        &mut self,
        cx: &mut ServerContext<'_>,
        forwarding: &Forwarding,
        request: &Arc<Request>,
    ) -> bool {
        let outcome = (cx.leader.standing == Standing::Member)
            .then(|| handlers::run_light((cx.current_state, cx.ctx), cx.outputs, &request.stale, true));
        let Some(Outcome::Reply(Reply { result: ReplyResult::Body(body), .. })) = outcome else { return false };
        let is_trusted = !cx.leader.diverged && !forwarding.known_leader(cx).is_barred;
        if let Some(listing) = Listing::parse(body).filter(|listing| is_trusted && !listing.is_uninformed()) {
            self.cache.store(cx.now, request, &listing, None, cx.settings.memory_bytes);
        }
        self.cache.set_expiry(request, Expiry::Never, cx.notified_api_index);
        true
    }

    /// Finds out when the request's token expires, if a relay's cache needs to know.
    pub(super) fn verify(&mut self, cx: &mut ServerContext<'_>, forwarding: &mut Forwarding, request: &Arc<Request>) {
        if cx.settings.is_relay() && self.cache.needs_expiry(request.key.credentials) {
            self.ask_about_token(cx, forwarding, request);
        }
    }

    /// Ends the results of a token that `has_ended`. Otherwise asks whether it has, since a denial does not say.
    pub(super) fn doubt(
        &mut self,
        cx: &mut ServerContext<'_>,
        forwarding: &mut Forwarding,
        token: &str,
        has_ended: bool,
    ) {
        for request in self.cache.requests_with(token) {
            if has_ended {
                self.cache.refuse(request.key.credentials, "*");
            } else {
                self.ask_about_token(cx, forwarding, &request);
            }
        }
    }

    fn ask_about_token(&mut self, cx: &mut ServerContext<'_>, forwarding: &mut Forwarding, request: &Arc<Request>) {
        let credentials = request.key.credentials;
        if self.verifying.contains_key(&credentials) {
            return;
        }
        if request.options.auth_token.is_empty() && request.stale.caller.tls_names.is_none() {
            return self.cache.set_expiry(request, Expiry::Never, 0);
        }
        let QueryOptions { region, auth_token, .. } = request.options.clone();
        let region = if request.is_abroad { cx.settings.region.clone() } else { region };
        let query = QueryOptions { region, auth_token, allow_stale: true, ..QueryOptions::default() };
        let body = GenericRequest { query }.to_bytes();
        let to = match forwarding.leaderless_since {
            None => forwarding.servers.toward_leader(cx.rng),
            Some(_) => forwarding.servers.alive_drawn(cx.rng).pop(),
        };
        if let Some(ticket) =
            to.and_then(|to| self.send(cx, forwarding, &to, request, (methods::AclWhoAmI::NAME, &body)))
        {
            self.calls.insert(ticket, Call::Expiry(Arc::clone(request)));
            self.verifying.insert(credentials, ticket);
        }
    }

    /// Ends the results that a refusal of this request puts in doubt.
    pub(super) fn refuse(&mut self, cx: &mut ServerContext<'_>, forwarding: &mut Forwarding, request: &Arc<Request>) {
        self.cache.refuse(request.key.credentials, &request.options.namespace);
        // An answer that is on its way may be older than the refusal.
        if let Some(ticket) = self.verifying.remove(&request.key.credentials) {
            self.calls.remove(&ticket);
            forwarding.outbound.give_up(cx.now, &mut cx.conns.table, ticket);
        }
        self.verify(cx, forwarding, request);
    }

    fn send(
        &self,
        cx: &mut ServerContext<'_>,
        forwarding: &mut Forwarding,
        to: &Arc<str>,
        request: &Request,
        call: (&str, &[u8]),
    ) -> Option<Ticket> {
        if self.calls.len() >= CALLS_MAX || cx.leader.awaits_admission {
            return None;
        }
        let outgoing = forwarding.request_as(cx, &request.stale.caller, &request.options.region, call)?;
        let deadline = Deadline::after_silence(cx.now, SILENCE, CALL_LIMIT);
        Some(forwarding.call(cx, to, Purpose::Lookup, outgoing, Some(deadline)))
    }

    /// Handles the end of a call. For a stale read, returns its key, and its result if that is usable.
    pub(super) fn on_result(
        &mut self,
        cx: &mut ServerContext<'_>,
        forwarding: &mut Forwarding,
        (ticket, to): (Ticket, &Arc<str>),
        how: OutboundResult,
    ) -> Option<(Key, Option<StaleResult>)> {
        let request = match self.calls.remove(&ticket)? {
            Call::Read(request) => request,
            Call::Expiry(request) => {
                self.on_verified(cx, &request, how);
                return None;
            }
        };
        self.reading.remove(&(request.key, Arc::clone(to)));
        let result = match how {
            OutboundResult::Answered(Ok(body)) => {
                let listing = Listing::parse(body.into()).filter(|listing| !listing.is_uninformed());
                let stored = listing
                    .filter(|listing| self.cache.store(cx.now, &request, listing, None, cx.settings.memory_bytes));
                self.verify(cx, forwarding, &request);
                stored.map(StaleResult::Listed)
            }
            OutboundResult::Answered(Err(refusal)) if refusal.kind.rejects_token() => {
                self.refuse(cx, forwarding, &request);
                Some(StaleResult::Refused(told(&refusal.text), ErrorCode { class: refusal.class, kind: refusal.kind }))
            }
            _ => None,
        };
        Some((request.key, result))
    }

    fn on_verified(&mut self, cx: &ServerContext<'_>, request: &Arc<Request>, how: OutboundResult) {
        let credentials = request.key.credentials;
        self.verifying.remove(&credentials);
        let expiry = match how {
            OutboundResult::Answered(Ok(body)) => {
                Expiry::of(&request.options.auth_token, &body, cx.now, cx.ctx.wall).zip(number_at(&body, "Index"))
            }
            OutboundResult::Answered(Err(refusal)) if refusal.kind.rejects_token() => None,
            // The next lookup asks again.
            _ => return,
        };
        match expiry {
            Some((expiry, index)) => self.cache.set_expiry(request, expiry, index),
            None => self.cache.refuse(credentials, "*"),
        }
    }
}
