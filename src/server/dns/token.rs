//! The token of a reloaded `dns.token_file`, which replaces the one in use only when it has proved useful.
//!
//! The new token must read one of the services that DNS has found, so a narrower token passes. If there are none, it
//! must be valid.

use std::collections::VecDeque;
use std::time::Duration;

use crate::base::health::Condition;
use crate::base::id::CallId;
use crate::base::time::Instant;
use crate::server::context::ServerContext;
use crate::server::io::Token;
use crate::server::tables::calls::Origin;
use crate::wire::body::query::{GenericRequest, RouteFields};
use crate::wire::msgpack::Msg;

/// Minimum time between two checks.
const CHECK_PAUSE: Duration = Duration::from_secs(1);
/// Maximum number of services with which a token is checked.
const FOUND_MAX: usize = 32;

/// The last services in which the token in use has found instances.
#[derive(Default)]
pub(in crate::server) struct FoundServices(VecDeque<String>);

impl FoundServices {
    pub(super) fn insert(&mut self, service: &str) {
        if !self.contains(service) {
            self.0.truncate(FOUND_MAX - 1);
            self.0.push_front(service.to_owned());
        }
    }

    pub(super) fn contains(&self, service: &str) -> bool {
        self.0.iter().any(|found| found == service)
    }

    pub(in crate::server) fn clear(&mut self) {
        self.0.clear();
    }
}

/// A token that waits for the servers' verdict. It is checked with each service at the reload, and with one at a time
/// as questions arrive.
pub(in crate::server) struct NewToken {
    pub(in crate::server) token: Token,
    /// The call of the check in flight.
    pub(in crate::server) call: Option<CallId>,
    /// The service of the last check.
    service: Option<String>,
    /// Number of checks that the servers have refused.
    refusals: usize,
    /// Whether the next check does not wait for a question.
    is_urgent: bool,
    not_before: Instant,
    is_refused: bool,
}

impl NewToken {
    pub(in crate::server) fn new(token: Token) -> NewToken {
        NewToken {
            token,
            call: None,
            service: None,
            refusals: 0,
            is_urgent: false,
            not_before: Instant::ZERO,
            is_refused: false,
        }
    }

    /// Returns the time at which to call [`NewToken::begin_check`], if no question arrives.
    pub(super) fn next(&self) -> Option<Instant> {
        self.is_urgent.then_some(self.not_before)
    }

    /// Begins a check if one is due. Returns its call, which must be routed.
    pub(in crate::server) fn begin_check(
        &mut self,
        cx: &mut ServerContext<'_>,
        found: &FoundServices,
    ) -> Option<CallId> {
        if self.call.is_some() || cx.now < self.not_before {
            return None;
        }
        self.is_urgent = false;
        self.service = found.0.get(self.refusals % found.0.len().max(1)).cloned();
        let query = if let Some(service) = &self.service {
            super::query(cx.settings, &self.token, service.clone())
        } else {
            let body = GenericRequest { query: super::options(cx.settings, &self.token) }.to_shared();
            super::own_call(cx.settings, "ACL.WhoAmI", body)
        };
        let fields = RouteFields { region: cx.settings.region.clone(), ..RouteFields::default() };
        self.call = Some(cx.calls.begin(cx.now, Origin::Dns, query, fields, None));
        self.call
    }

    /// Ends a check that has not confirmed the token. It may have failed without a verdict.
    pub(in crate::server) fn on_failure(&mut self, now: Instant, is_refused: bool, found: &FoundServices) {
        self.refusals += usize::from(is_refused);
        self.is_urgent = is_refused && self.refusals < found.0.len();
        self.is_refused |= is_refused && !self.is_urgent;
        (self.call, self.not_before) = (None, if self.is_urgent { now } else { now + CHECK_PAUSE });
    }

    /// Returns the token that a check has confirmed, and forgets the services that it may be unable to read.
    pub(in crate::server) fn accept(&mut self, found: &mut FoundServices) -> Token {
        found.0 = self.service.take().into_iter().collect();
        self.token.clone()
    }

    /// Returns the condition while the servers refuse the token.
    pub(super) fn fault(&self) -> Option<Condition> {
        let cause = "the servers refuse the new token of dns.token_file for the services that DNS has found, so the \
                     previous one stays in use";
        let remedy = "correct the file or the token's policy and reload, or restart to use the token as it is";
        self.is_refused.then(|| Condition::degraded("dns_token_refused", cause, remedy))
    }
}
