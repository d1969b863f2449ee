//! Asks the servers about aliases, one call after the other: for the status of other nodes and their instances, and
//! for the permissions of local aliases.

use std::time::Duration;

use crate::agent::requests::decode;
use crate::agent::step::{Action, Channel, Step, is_lasting};
use crate::base::secret::Token;
use crate::base::service::{CheckKind, CheckStatus};
use crate::base::time::Instant;
use crate::conn::Refusal;
use crate::wire::body::catalog::{CatalogRequest, CatalogResponse, view};
use crate::wire::body::query::QueryOptions;
use crate::wire::methods::{self, RpcMethod};

use super::Checks;
use super::access::AliasAccess;
use super::alias::output_of;

/// Pause between two rounds over all aliases.
const PAUSE: Duration = Duration::from_secs(2);
const REPLY_LIMIT: Duration = Duration::from_secs(10);

/// The subject of a call.
#[derive(Debug)]
enum Requested {
    /// The status that the round's last check, which has this kind, follows.
    Status(CheckKind),
    Permission(AliasAccess),
}

/// The position in a round.
#[derive(Debug, Default)]
pub(super) struct Round {
    pub(super) has_aliases: bool,
    next_at: Instant,
    /// The ID of the last check that was asked about in this round.
    last: String,
    /// The time at which to ask for the next permission.
    pub(super) verdict_at: Option<Instant>,
    in_flight: Option<Requested>,
}

impl Checks {
    /// Returns the time at which to call [`Checks::ask_about_alias`].
    pub(in crate::agent) fn alias_due(&self) -> Option<Instant> {
        let Round { has_aliases, next_at, verdict_at, in_flight, .. } = &self.round;
        has_aliases.then_some(*next_at).into_iter().chain(*verdict_at).min().filter(|_| in_flight.is_none())
    }

    /// Asks about the next alias, with the token that has registered it or else the node's, or ends the round.
    pub(in crate::agent) fn ask_about_alias(&mut self, step: &mut Step<'_>, region: &str, own: Option<&Token>) {
        let Some(due) = self.alias_due().filter(|at| *at <= step.now) else { return };
        let call = |method, body| Action::Call { channel: Channel::Alias, method, body, limit: REPLY_LIMIT };
        if let Some(verdict) = self.oldest_verdict().filter(|it| it.ask_at == due) {
            step.actions.push(call(methods::AgentService::NAME, verdict.request.to_request(region)));
            self.round.in_flight = Some(Requested::Permission(verdict.request.clone()));
            return;
        }
        let all = self.aliases().map(|check| &check.definition);
        let next = all.filter(|check| check.is_remote_alias() && check.id > self.round.last).min_by_key(|it| &it.id);
        let kind = next.map(|check| check.kind.clone());
        self.round.last = next.map(|check| check.id.clone()).unwrap_or_default();
        let Some(CheckKind::RemoteAlias { node: name, instance, token }) = kind.clone() else {
            self.round.next_at = step.now + PAUSE;
            return;
        };
        let auth_token = token.or_else(|| own.cloned()).unwrap_or_default().0;
        let query = QueryOptions { region: region.to_owned(), auth_token, ..QueryOptions::default() };
        let view = view::ALIAS.to_owned();
        let body = CatalogRequest { view, name, instance, query, ..CatalogRequest::default() }.to_sparse();
        self.round.in_flight = kind.map(Requested::Status);
        step.actions.push(call(methods::HoldfastCatalog::NAME, body));
    }

    /// Handles the servers' answer. An alias keeps its status while they give none. Returns whether to publish.
    pub(in crate::agent) fn on_alias_answer(&mut self, step: &mut Step<'_>, result: Result<&[u8], &Refusal>) -> bool {
        let kind = match self.round.in_flight.take() {
            Some(Requested::Status(kind)) => kind,
            Some(Requested::Permission(request)) => {
                self.on_verdict(step.now, &request, result);
                return false;
            }
            None => return false,
        };
        let failed = |why: &str| (CheckStatus::Critical, why.to_owned());
        let (status, output) = match decode::<CatalogResponse>(result) {
            Ok(reply) => {
                let text = String::from_utf8_lossy(&reply.json.0);
                let found = text.split_once(' ').and_then(|(status, check)| Some((CheckStatus::parse(status)?, check)));
                let missing = || failed("the alias finds no such node or instance that its token may read");
                found.map_or_else(missing, |(status, check)| (status, output_of(Some(status), check)))
            }
            Err(error) if error.kind.rejects_token() => failed("the alias's token has ended or lacks node:read"),
            Err(error) if is_lasting(&error) => failed(&format!("the servers cannot follow the alias: {}", error.text)),
            Err(_) => {
                self.round.next_at = step.now + PAUSE;
                return false;
            }
        };
        let id = self.round.last.clone();
        self.update(step, &id, |step, check| {
            check.definition.kind == kind && check.set(step.now, Some(status), &output)
        })
    }
}
