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
use crate::server::context::ServerContext;
use crate::server::forwarding::{Forwarding, Purpose};
use crate::server::io::{Output, Settings, Token};
use crate::wire::body::health::HealthResponse;
use crate::wire::body::operator::AgentSelfResponse;
use crate::wire::body::query::{GenericRequest, QueryOptions};
use crate::wire::class::{Class, ErrorKind};
use crate::wire::methods::{self, RpcMethod};
use crate::wire::msgpack::Msg;
use crate::wire::patch::{Patch, patched};

use super::authorization::{ACLS_DISABLED, ANONYMOUS, token_in};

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

/// A call of an inquiry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Request {
    #[default]
    Token,
    Origins,
    /// The servers' own region, after they have refused the relay's.
    Region,
    /// All regions that the servers know. Nomad's servers tell no more without a token.
    Regions,
}

/// The state machine that learns the servers' rules.
#[derive(Debug, Default)]
pub(in crate::server) struct ServerRules {
    /// `None` until a server has answered.
    acls: Option<Acls>,
    /// The servers' `listen.http_origins`, if they have no ACLs.
    origins: Vec<TrustedOrigin>,
    /// The regions that the servers may be of, if they refuse the relay's; empty if they name none.
    other_regions: Option<Vec<String>>,
    /// Whether an inquiry has ended, with or without success.
    has_inquired: bool,
    /// Whether a call is in flight.
    is_asking: bool,
    /// The call in flight, or else the next one.
    request: Request,
    /// The token of the last call.
    pub(super) token: Token,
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
        self.has_inquired && self.other_regions.is_none() && !matches!(self.request, Request::Region | Request::Regions)
    }

    /// Whether the servers are known to require tokens. Until they are, the origin policy applies its stricter checks.
    pub(in crate::server) fn has_acls(&self) -> bool {
        self.acls.is_some_and(|acls| acls != Acls::Off)
    }

    /// Whether the servers are known to require no tokens.
    pub(in crate::server) fn lacks_acls(&self) -> bool {
        self.acls == Some(Acls::Off)
    }

    /// Returns the origin policy of the servers, with the relay's own names and origins. Until the servers have
    /// answered, it is the strict one of servers without ACLs.
    pub(in crate::server) fn origin_policy(&self, settings: &Settings) -> Arc<OriginPolicy> {
        let trusted = settings.http_origins.iter().chain(&self.origins).cloned().collect();
        let (names, open_domain) = (settings.http_names.clone(), settings.open_domain());
        Arc::new(OriginPolicy { acl_enabled: self.has_acls(), names, trusted, open_domain })
    }

    /// Sends the call that is due.
    pub(in crate::server) fn on_due(&mut self, cx: &mut ServerContext<'_>, forwarding: &mut Forwarding) {
        if self.next(forwarding).is_none_or(|at| at > cx.now) {
            return;
        }
        let alive: Vec<Arc<str>> = forwarding.servers.alive().cloned().collect();
        let Some(to) = alive.get(self.turn % alive.len().max(1)) else { return };
        self.turn = self.turn.wrapping_add(1);
        self.token = cx.settings.relay.as_ref().map(|relay| relay.token.clone()).unwrap_or_default();
        let auth_token = self.token.0.clone();
        let (method, region) = match self.request {
            Request::Token => (methods::AclWhoAmI::NAME, cx.settings.region.clone()),
            Request::Origins => (methods::AgentSelf::NAME, cx.settings.region.clone()),
            Request::Region => (methods::HoldfastHealth::NAME, String::new()),
            Request::Regions => (methods::RegionList::NAME, String::new()),
        };
        let query = QueryOptions { region, allow_stale: true, auth_token, ..QueryOptions::default() };
        // A server refuses a forwarded call for another region, even if it knows that region.
        let body = patched(&GenericRequest { query }.to_bytes(), &Patch { forwarded: true, ..Patch::default() });
        let outgoing = OutboundRequest::call(method, body.unwrap_or_default().into());
        forwarding.call(cx, to, Purpose::Rules, outgoing, Some(Deadline::at(cx.now + REPLY_LIMIT)));
        self.is_asking = true;
        (self.due, self.not_before) = (cx.now + INTERVAL, cx.now + INTERVAL_MIN);
    }

    /// Handles a server's answer, or the failure of the call.
    pub(in crate::server) fn on_answer(
        &mut self,
        cx: &mut ServerContext<'_>,
        forwarding: &mut Forwarding,
        result: Result<Box<[u8]>, Refusal>,
    ) {
        self.is_asking = false;
        let request = std::mem::take(&mut self.request);
        let acls = match result {
            _ if request == Request::Region => {
                let health = result.ok().and_then(|body| HealthResponse::from_bytes(&body).ok());
                return match health.filter(|health| !health.region.is_empty()) {
                    Some(health) => self.on_wrong_region(cx, vec![health.region]),
                    None => self.ask_next(cx.now, Request::Regions),
                };
            }
            _ if request == Request::Regions => {
                let regions = result.ok().and_then(|body| Vec::from_bytes(&body).ok());
                return self.on_wrong_region(cx, regions.unwrap_or_default());
            }
            Ok(body) if request == Request::Origins => {
                self.origins = origins_in(&body).unwrap_or_default();
                (self.has_inquired, self.backoff) = (true, Backoff::default());
                return;
            }
            Ok(body) => match token_in(&body) {
                Some(token) if token.accessor_id == ACLS_DISABLED => Acls::Off,
                Some(token) if token.accessor_id == ANONYMOUS => Acls::Missing,
                Some(_) => Acls::Accepted,
                // Older Nomad servers without ACLs name no token either, so nothing follows from this.
                None => return self.on_failure(cx.now),
            },
            Err(refusal) if refusal.kind.rejects_token() && request == Request::Token => Acls::Refused,
            Err(refusal) if refusal.kind == ErrorKind::NoPathToRegion => {
                return self.ask_next(cx.now, Request::Region);
            }
            Err(Refusal { class, text, .. }) => {
                if class == Class::Refused {
                    self.other_regions = None;
                }
                cx.outputs.log(Level::Debug, format!("the servers did not tell their rules: error={text:?}"));
                return self.on_failure(cx.now);
            }
        };
        (self.acls, self.other_regions) = (Some(acls), None);
        self.adopt_token(acls, forwarding);
        if acls == Acls::Off && !forwarding.fronts_nomad() {
            self.ask_next(cx.now, Request::Origins);
        } else {
            (self.has_inquired, self.backoff) = (true, Backoff::default());
        }
    }

    /// Lets the sessions use the token that the servers have judged, unless they refuse it and have accepted another.
    fn adopt_token(&self, verdict: Acls, forwarding: &mut Forwarding) {
        let is_new = forwarding.accepted_token.as_ref().is_some_and(|accepted| *accepted != self.token);
        if is_new && verdict == Acls::Refused {
            return;
        }
        forwarding.accepted_token = (verdict == Acls::Accepted).then(|| self.token.clone());
        if is_new {
            forwarding.stamps.token_changed();
        }
    }

    fn ask_next(&mut self, now: Instant, request: Request) {
        (self.request, self.due) = (request, now);
    }

    fn on_wrong_region(&mut self, cx: &mut ServerContext<'_>, mut regions: Vec<String>) {
        regions.retain(|region| *region != cx.settings.region);
        if self.other_regions.replace(regions).is_none() {
            cx.outputs.output(Output::NeedsOperator);
        }
        self.on_failure(cx.now);
    }

    fn on_failure(&mut self, now: Instant) {
        self.due = self.backoff.next_attempt(now, INTERVAL_MIN..=INTERVAL);
        self.has_inquired = true;
    }

    /// Returns the condition that follows from the relay's region or token, if any.
    pub(in crate::server) fn condition(&self, forwarding: &Forwarding, settings: &Settings) -> Option<Condition> {
        if let Some(regions) = &self.other_regions {
            let cause = match regions.as_slice() {
                [] => "the servers are of another region".to_owned(),
                [region] => format!("the servers are of another region, {region:?}"),
                _ => format!("the servers are of another region, one of {regions:?}"),
            };
            let remedy = "set region in the relay's configuration to that of the servers, and restart the relay";
            return Some(Condition::unavailable("wrong_region", cause, remedy));
        }
        let give_token = if settings.enrolment.is_some() {
            "run \"holdfast join\" with a valid join token, and restart an agent that was set up with --dir"
        } else {
            "put a valid token into relay.token_file and reload the relay"
        };
        let (why, remedy) = match self.acls {
            // Nomad servers have no sessions, so the token is of no use there.
            _ if forwarding.fronts_nomad() => return None,
            Some(Acls::Missing) if settings.stand_in_token().is_none() => {
                ("the servers have ACLs and the relay has no token", give_token)
            }
            Some(Acls::Refused) if forwarding.accepted_token.is_some() && !forwarding.stamps.is_denied => {
                let cause = "the servers refuse the new token of relay.token_file, so the previous one stays in use";
                return Some(Condition::degraded("relay_token_refused", cause, give_token));
            }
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
