//! The token of a reloaded `dns.token_file`, which replaces the one in use only when it has proved useful.
//!
//! The new token must read one of the services that DNS has found, so a narrower token passes. If there are none, it
//! must be valid.

use std::collections::VecDeque;
use std::time::Duration;

use crate::agent::token_trial::TokenTrial;
use crate::api::dns::Lookup;
use crate::base::health::Condition;
use crate::base::id::CallId;
use crate::base::time::Instant;
use crate::server::context::ServerContext;
use crate::server::io::Token;
use crate::server::tables::calls::Origin;
use crate::wire::body::query::{GenericRequest, RouteFields};
use crate::wire::methods::{self};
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

/// The test of a token. It is checked with each service at the reload, and with one at a time as questions arrive.
#[derive(Default)]
struct Test {
    /// The call of the check in flight.
    call: Option<CallId>,
    /// The service of the last check.
    service: Option<String>,
    /// Number of checks that the servers have refused.
    refusals: usize,
    /// Whether the next check does not wait for a question.
    is_urgent: bool,
    not_before: Instant,
}

/// The token that waits for the servers' verdict, if any.
#[derive(Default)]
pub(in crate::server) struct NewToken(TokenTrial<Test>);

impl NewToken {
    /// Takes the token of a reload. Returns the call of an earlier token's check, which must be abandoned.
    pub(in crate::server) fn begin(&mut self, configured: Token, in_use: &Token) -> Option<CallId> {
        self.0.begin(configured, in_use)?.call
    }

    /// Returns the time at which to call [`NewToken::begin_check`], if no question arrives.
    pub(super) fn next(&self) -> Option<Instant> {
        self.0.candidate().and_then(|(_, test)| test.is_urgent.then_some(test.not_before))
    }

    /// Begins a check if one is due. Returns its call, which must be routed.
    pub(in crate::server) fn begin_check(
        &mut self,
        cx: &mut ServerContext<'_>,
        found: &FoundServices,
    ) -> Option<CallId> {
        let (token, test) =
            self.0.candidate_mut().filter(|(_, test)| test.call.is_none() && test.not_before <= cx.now)?;
        test.is_urgent = false;
        test.service = found.0.get(test.refusals % found.0.len().max(1)).cloned();
        let query = if let Some(service) = &test.service {
            super::query(cx.settings, token, Lookup::Service(service.clone()))
        } else {
            let body = GenericRequest { query: super::options(cx.settings, token) }.to_shared();
            super::own_call(cx.settings, methods::AclWhoAmI, body)
        };
        let fields = RouteFields { region: cx.settings.region.clone(), ..RouteFields::default() };
        test.call = Some(cx.calls.begin(cx.now, Origin::Dns, query, fields, None));
        test.call
    }

    pub(in crate::server) fn is_checked_by(&self, id: CallId) -> bool {
        self.0.candidate().is_some_and(|(_, test)| test.call == Some(id))
    }

    /// Ends a check that has not confirmed the token. It may have failed without a verdict.
    pub(in crate::server) fn on_failure(&mut self, now: Instant, is_refused: bool, found: &FoundServices) {
        let Some((_, test)) = self.0.candidate_mut() else { return };
        test.refusals += usize::from(is_refused);
        test.is_urgent = is_refused && test.refusals < found.0.len();
        (test.call, test.not_before) = (None, if test.is_urgent { now } else { now + CHECK_PAUSE });
        if is_refused && !test.is_urgent {
            self.0.refuse("it reads none of the services");
        }
    }

    /// Replaces `in_use` with the token that a check has confirmed, and forgets the services that it may be unable to read.
    pub(in crate::server) fn accept(&mut self, in_use: &mut Token, found: &mut FoundServices) {
        if let Some((token, test)) = self.0.accept() {
            (*in_use, found.0) = (token, test.service.into_iter().collect());
        }
    }

    /// Returns the condition while the servers refuse the token.
    pub(super) fn fault(&self) -> Option<Condition> {
        let cause = "the servers refuse the new token of dns.token_file for the services that DNS has found, so the \
                     previous one stays in use";
        let remedy = "correct the file or the token's policy and reload, or restart to use the token as it is";
        self.0.fault("dns_token_refused", cause, remedy)
    }
}
