//! The token of a reloaded `dns.token_file`, which replaces the one in use only when the servers have accepted it.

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

/// A token that waits for the servers' verdict. It is checked at the reload, and again as questions arrive.
pub(in crate::server) struct NewToken {
    pub(in crate::server) token: Token,
    /// The call of the check in flight.
    pub(in crate::server) call: Option<CallId>,
    not_before: Instant,
    is_refused: bool,
}

impl NewToken {
    pub(in crate::server) fn new(token: Token) -> NewToken {
        NewToken { token, call: None, not_before: Instant::ZERO, is_refused: false }
    }

    /// Begins a check if one is due. Returns its call, which must be routed.
    pub(in crate::server) fn begin_check(&mut self, cx: &mut ServerContext<'_>) -> Option<CallId> {
        if self.call.is_some() || cx.now < self.not_before {
            return None;
        }
        let body = GenericRequest { query: super::options(cx.settings, &self.token) }.to_shared();
        let query = super::own_call(cx.settings, "ACL.WhoAmI", body);
        let fields = RouteFields { region: cx.settings.region.clone(), ..RouteFields::default() };
        self.call = Some(cx.calls.begin(cx.now, Origin::Dns, query, fields, None));
        self.call
    }

    /// Ends a check that has not confirmed the token. It may have failed without a verdict.
    pub(in crate::server) fn on_failure(&mut self, now: Instant, is_refused: bool) {
        (self.call, self.not_before) = (None, now + CHECK_PAUSE);
        self.is_refused |= is_refused;
    }

    /// Returns the condition while the servers refuse the token.
    pub(super) fn fault(&self) -> Option<Condition> {
        let cause = "the servers refuse the new token of dns.token_file, so the previous one stays in use";
        let remedy = "correct the file and reload before the next restart";
        self.is_refused.then(|| Condition::degraded("dns_token_refused", cause, remedy))
    }
}
