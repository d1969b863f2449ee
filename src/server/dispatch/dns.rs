//! Drives the DNS port: passes it its messages, and routes its reads.

use crate::api::outcome::ReplyResult;
use crate::base::id::{CallId, ConnId};
use crate::base::time::Instant;
use crate::server::Server;
use crate::server::context::{Next, context};
use crate::server::dispatch::settle::Stage;
use crate::server::dns::{Client, OLD_AFTER, is_anonymous};
use crate::server::io::Token;
use crate::wire::class::ErrorKind;

impl Server {
    /// Takes the token of a reload. Only the replacement of one token by another from a file waits for the servers'
    /// verdict: the caller of `agent/token/`, by whom a token `is_ordered`, is told that it is in use.
    pub(super) fn reload_dns_token(&mut self, now: Instant, token: Token, is_ordered: bool) {
        if is_ordered || is_anonymous(&token) || is_anonymous(&self.settings.dns_token) {
            self.settings.dns_token = token.clone();
            self.dns.found.clear();
        }
        if let Some(id) = self.dns.new_token.begin(token, &self.settings.dns_token) {
            self.abandon(now, id);
        }
        self.check_dns_token(now);
    }

    fn check_dns_token(&mut self, now: Instant) {
        if let Some(id) = self.dns.new_token.begin_check(context!(self, now), &self.dns.found) {
            self.calls.resume(id, Next::Route);
        }
    }

    pub(super) fn on_dns_message(&mut self, now: Instant, client: Client, bytes: &[u8]) {
        self.check_dns_token(now);
        if let Some(id) = self.dns.on_message(context!(self, now), client, bytes) {
            if self.dns.takes_old_result(id) {
                self.watch_lookup(now, id, OLD_AFTER);
            }
            self.calls.resume(id, Next::Route);
        }
    }

    pub(super) fn on_dns_bytes(&mut self, now: Instant, conn: ConnId, bytes: &[u8]) {
        let messages = self.dns.streams.receive(context!(self, now), conn, bytes);
        self.stages.extend(messages.into_iter().map(|message| Stage::DnsMessage(conn, message)));
        if self.shutdown.is_draining() {
            self.dns.streams.end(context!(self, now), conn);
        }
    }

    /// Handles the answer to a read of the DNS port, or to the check of its new token.
    pub(super) fn on_dns_read(&mut self, now: Instant, id: CallId, result: &ReplyResult, kind: ErrorKind) {
        if self.dns.new_token.is_checked_by(id) {
            return match result {
                ReplyResult::Body(_) => self.dns.new_token.accept(&mut self.settings.dns_token, &mut self.dns.found),
                _ => self.dns.new_token.on_failure(now, kind.rejects_token(), &self.dns.found),
            };
        }
        // A token that has ended finds nothing, so any valid one is better.
        if kind.rejects_token() && kind != ErrorKind::Denied {
            self.dns.found.clear();
        }
        let body = if let ReplyResult::Body(body) = result { Some(&**body) } else { None };
        self.dns.finish(context!(self, now), id, body, kind.rejects_token());
    }

    pub(super) fn on_dns_due(&mut self, now: Instant, read_until: Instant) {
        self.check_dns_token(now);
        self.dns.streams.close_idle(context!(self, now));
        self.dns.on_recursors_due(context!(self, now), read_until);
        while let Some(id) = self.dns.pop_due(read_until) {
            self.abandon(now, id);
            self.dns.finish(context!(self, now), id, None, false);
        }
    }
}
