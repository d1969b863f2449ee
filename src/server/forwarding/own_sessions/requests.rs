//! Sends the requests that open, renew and close this server's own sessions.

use std::time::Duration;

use crate::api;
use crate::api::Ctx;
use crate::forward::deadline::Deadline;
use crate::forward::outbound::OutboundRequest;
use crate::server::context::ServerContext;
use crate::server::context::consensus_queue::OwnProposal;
use crate::server::forwarding::{Forwarding, Purpose};
use crate::wire::body::query::WriteRequest;
use crate::wire::body::session::{SessionKey, SessionOpenRequest, SessionRequest};
use crate::wire::entry::Command;
use crate::wire::entry::session::SessionOpen;
use crate::wire::methods::{self, RpcMethod};
use crate::wire::msgpack::Msg;

use super::{OWN_TTL, SessionAction};

/// Time for which a request to close a session may delay the exit.
const CLOSE_LIMIT: Duration = Duration::from_secs(1);

impl Forwarding {
    /// Whether a session that was closed during the drain still waits for the leader's answer.
    pub(in crate::server) fn is_closing_session(&self) -> bool {
        self.outbound.under_way().any(|(purpose, ..)| *purpose == Purpose::LastClose)
    }

    /// Sends the next session request to the leader, without waiting for the result. `pass` proves
    /// to the leader that the request comes from a server.
    pub(in crate::server) fn send_session_action(&mut self, cx: &mut ServerContext<'_>, ctx: &Ctx, pass: SessionKey) {
        let Some(action) = self.stamps.actions.pop_front() else { return };
        if self.known_leader(cx).here {
            let (command, internal) = match action {
                SessionAction::Open => {
                    let (key, settings) = (api::session_key(ctx), cx.settings);
                    let open = SessionOpen {
                        key: key.clone(),
                        ttl: go_duration(OWN_TTL),
                        name: settings.name.clone(),
                        server_id: settings.server_id.clone(),
                        accessor_id: String::new(),
                    };
                    let command =
                        api::auth::stored::for_log(Command::SessionOpen(open), &cx.current_state.load(), cx.ctx);
                    (command, OwnProposal::OwnSession(key))
                }
                SessionAction::Close(id, _) => (Command::SessionClose { id }, OwnProposal::Other),
                SessionAction::KeepAlive(id, _) => (Command::SessionKeepAlive { id }, OwnProposal::Other),
            };
            cx.writes.propose_own(command, internal);
            return;
        }
        let relay = cx.settings.relay.as_ref();
        let auth_token =
            self.accepted_token.as_ref().or(cx.settings.stand_in_token()).or(relay.map(|relay| &relay.token));
        let auth_token = auth_token.map(|token| token.0.clone()).unwrap_or_default();
        let region = cx.settings.region.clone();
        let write = WriteRequest { region, forwarded: true, auth_token, ..WriteRequest::default() };
        let (purpose, method, body) = match action {
            SessionAction::Open => {
                let request = SessionOpenRequest {
                    ttl: go_duration(OWN_TTL),
                    name: cx.settings.name.clone(),
                    // A relay is a client like others.
                    server_id: if relay.is_some() { String::new() } else { cx.settings.server_id.clone() },
                    cluster_id: String::new(),
                    pass,
                    write,
                };
                (Purpose::Session, methods::SessionOpen::NAME, request.to_bytes())
            }
            SessionAction::Close(id, key) => {
                let purpose = if cx.shutdown.is_draining() { Purpose::LastClose } else { Purpose::SessionUpkeep(id) };
                (purpose, methods::SessionClose::NAME, SessionRequest { id, key, write }.to_bytes())
            }
            SessionAction::KeepAlive(id, key) => (
                Purpose::SessionUpkeep(id),
                methods::SessionKeepAlive::NAME,
                SessionRequest { id, key, write }.to_bytes(),
            ),
        };
        let to = if relay.is_some() { self.servers.toward_leader(cx.rng) } else { self.servers.leader().cloned() };
        let deadline = (purpose == Purpose::LastClose).then(|| Deadline::at(cx.now + CLOSE_LIMIT));
        match to {
            Some(to) => _ = self.call(cx, &to, purpose, OutboundRequest::call(method, body.into()), deadline),
            None => self.stamps.opening = None,
        }
    }
}

/// Converts a duration to nanoseconds, as Go encodes it.
fn go_duration(duration: Duration) -> i64 {
    i64::try_from(duration.as_nanos()).unwrap_or(i64::MAX)
}
