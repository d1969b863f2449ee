//! A relay's knowledge of the rules of its servers: whether they have ACLs, which web pages they trust, and whether
//! they accept the relay's region and token.
//!
//! The relay asks when it finds a server, after a change and once a minute, so that a mistake is reported before a
//! client suffers from it.

use std::sync::Arc;
use std::time::Duration;

use log::Level;
use serde_json::Value;

use crate::api::http::OriginPolicy;
use crate::base::backoff::Backoff;
use crate::base::health::Condition;
use crate::base::host::TrustedOrigin;
use crate::base::time::Instant;
use crate::conn::Refusal;
use crate::forward::deadline::Deadline;
use crate::forward::outbound::OutboundRequest;
use crate::forward::patch::{Patch, patched};
use crate::server::context::ServerContext;
use crate::server::forwarding::{Forwarding, Purpose};
use crate::server::io::Settings;
use crate::wire::body::operator::AgentSelfResponse;
use crate::wire::body::query::{GenericRequest, QueryOptions};
use crate::wire::class::{Class, ErrorKind};
use crate::wire::msgpack::Msg;

use super::authorization::{ACLS_DISABLED, ANONYMOUS, WHO_AM_I, token_in};

/// Interval between inquiries while nothing changes.
const INTERVAL: Duration = Duration::from_secs(60);
/// Minimum interval between inquiries, and the first delay of the exponential backoff after a failed one.
const INTERVAL_MIN: Duration = Duration::from_secs(1);
/// Time allowed for an answer.
const REPLY_LIMIT: Duration = Duration::from_secs(3);

/// The servers' verdict on the relay's own token.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Acls {
    /// The servers have no ACLs.
    Off,
    Accepted,
    /// The servers have ACLs, and the relay has no token.
    Missing,
    Refused,
}

/// The state machine that learns the servers' rules.
#[derive(Debug, Default)]
pub(in crate::server) struct ServerRules {
    /// `None` until a server has answered.
    acls: Option<Acls>,
    /// The servers' `listen.http_origins`, if they have no ACLs.
    origins: Vec<TrustedOrigin>,
    is_wrong_region: bool,
    /// Whether an inquiry has ended, with or without success.
    has_inquired: bool,
    /// Whether a call is in flight.
    is_asking: bool,
    /// Whether the call in flight, or else the next one, asks for the origins.
    wants_origins: bool,
    /// Time of the next inquiry, and the earliest to which a change may advance it.
    due: Instant,
    not_before: Instant,
    /// Inquiries in a row that failed.
    backoff: Backoff,
    /// Number of calls made, by which the servers take turns.
    turn: usize,
}

impl ServerRules {
    /// Returns the time at which the next call is due.
    pub(super) fn next(&self, forwarding: &Forwarding) -> Option<Instant> {
        (!self.is_asking && forwarding.servers.alive().next().is_some()).then_some(self.due)
    }

    /// Advances the next inquiry, because the servers or the relay's token may have changed.
    pub(in crate::server) fn ask_soon(&mut self) {
        self.due = self.due.min(self.not_before);
    }

    /// Advances the next inquiry if the servers have opened a session despite their last verdict on the relay's token.
    pub(in crate::server) fn on_session_opened(&mut self) {
        if matches!(self.acls, Some(Acls::Missing | Acls::Refused)) {
            self.ask_soon();
        }
    }

    /// Whether the relay knows enough to declare itself ready.
    pub(in crate::server) fn allows_serving(&self) -> bool {
        self.has_inquired && !self.is_wrong_region
    }

    /// Whether the servers are known to require tokens.
    pub(in crate::server) fn has_acls(&self) -> bool {
        self.acls.is_some_and(|acls| acls != Acls::Off)
    }

    /// Returns the origin policy of the servers, with the relay's own names and origins. Until the servers have
    /// answered, it is the strict one of servers without ACLs.
    pub(in crate::server) fn origin_policy(&self, settings: &Settings) -> Arc<OriginPolicy> {
        let trusted = settings.http_origins.iter().chain(&self.origins).cloned().collect();
        Arc::new(OriginPolicy { acl_enabled: self.has_acls(), names: settings.http_names.clone(), trusted })
    }

    /// Sends the call that is due.
    pub(in crate::server) fn on_due(&mut self, cx: &mut ServerContext<'_>, forwarding: &mut Forwarding) {
        if self.next(forwarding).is_none_or(|at| at > cx.now) {
            return;
        }
        let alive: Vec<Arc<str>> = forwarding.servers.alive().cloned().collect();
        let Some(to) = alive.get(self.turn % alive.len().max(1)) else { return };
        self.turn = self.turn.wrapping_add(1);
        let auth_token = cx.settings.relay.as_ref().map(|relay| relay.token.0.clone()).unwrap_or_default();
        let region = cx.settings.region.clone();
        let query = QueryOptions { region, allow_stale: true, auth_token, ..QueryOptions::default() };
        // A server refuses a forwarded call for another region, even if it knows that region.
        let body = patched(&GenericRequest { query }.to_bytes(), &Patch { forwarded: true, ..Patch::default() });
        let method = if self.wants_origins { "Holdfast.AgentSelf" } else { WHO_AM_I };
        let outgoing = OutboundRequest::call(method, body.unwrap_or_default().into());
        forwarding.call(cx, to, Purpose::Rules, outgoing, Some(Deadline::at(cx.now + REPLY_LIMIT)));
        self.is_asking = true;
        (self.due, self.not_before) = (cx.now + INTERVAL, cx.now + INTERVAL_MIN);
    }

    /// Handles a server's answer, or the failure of the call.
    pub(in crate::server) fn on_answer(
        &mut self,
        cx: &mut ServerContext<'_>,
        forwarding: &Forwarding,
        result: Result<Box<[u8]>, Refusal>,
    ) {
        self.is_asking = false;
        let acls = match result {
            Ok(body) if self.wants_origins => {
                self.origins = origins_in(&body).unwrap_or_default();
                (self.wants_origins, self.has_inquired, self.backoff) = (false, true, Backoff::default());
                return;
            }
            Ok(body) => match token_in(&body) {
                Some(token) if token.accessor_id == ACLS_DISABLED => Acls::Off,
                Some(token) if token.accessor_id == ANONYMOUS => Acls::Missing,
                Some(_) => Acls::Accepted,
                // Older Nomad servers without ACLs name no token either, so nothing follows from this.
                None => return self.on_failure(cx.now),
            },
            Err(refusal) if refusal.kind.rejects_token() && !self.wants_origins => Acls::Refused,
            Err(Refusal { class, text, kind }) => {
                if class == Class::Refused {
                    self.is_wrong_region = kind == ErrorKind::NoPathToRegion;
                }
                cx.outputs.log(Level::Debug, format!("the servers did not tell their rules: error={text:?}"));
                return self.on_failure(cx.now);
            }
        };
        (self.acls, self.is_wrong_region) = (Some(acls), false);
        self.wants_origins = acls == Acls::Off && !forwarding.fronts_nomad();
        if self.wants_origins {
            self.due = cx.now;
        } else {
            (self.has_inquired, self.backoff) = (true, Backoff::default());
        }
    }

    fn on_failure(&mut self, now: Instant) {
        self.due = self.backoff.next_attempt(now, INTERVAL_MIN..=INTERVAL);
        (self.wants_origins, self.has_inquired) = (false, true);
    }

    /// Returns the condition that follows from the relay's region or token, if any.
    pub(in crate::server) fn condition(&self, forwarding: &Forwarding) -> Option<Condition> {
        if self.is_wrong_region {
            let remedy = "set region in the relay's configuration to that of the servers, and restart the relay";
            return Some(Condition::unavailable("wrong_region", "the servers are of another region", remedy));
        }
        let give_token = "put a valid token into relay.token_file and reload the relay";
        let (why, remedy) = match self.acls {
            // Nomad servers have no sessions, so the token is of no use there.
            _ if forwarding.fronts_nomad() => return None,
            Some(Acls::Missing) => ("the servers have ACLs and the relay has no token", give_token),
            Some(Acls::Refused) => ("the servers refuse the relay's token", give_token),
            _ if forwarding.stamps.is_denied => (
                "the servers refuse to open a session for the relay",
                "see the log for the reason; if too many relays share a token, give this one its own",
            ),
            _ => return None,
        };
        Some(Condition::degraded("no_session", format!("writes are not exactly-once: {why}"), remedy))
    }
}

/// Returns the trusted origins in a reply of Holdfast.AgentSelf.
fn origins_in(reply: &[u8]) -> Option<Vec<TrustedOrigin>> {
    let config: Value = serde_json::from_str(&AgentSelfResponse::from_bytes(reply).ok()?.config_json).ok()?;
    let origins = config.pointer("/Holdfast/HTTPOrigins")?.as_array()?;
    Some(origins.iter().filter_map(|origin| TrustedOrigin::parse(origin.as_str()?)).collect())
}
