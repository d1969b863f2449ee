//! Finds out whether the token of a local alias may read the instance that the alias follows.
//!
//! The instance can arrive after its alias, and a policy can change, so a verdict at the registration would not do.

use std::sync::Arc;
use std::time::Duration;

use crate::agent::requests::decode;
use crate::api::service::agent_call::{AgentCall, AgentRequest, Read};
use crate::base::secret::Token;
use crate::base::service::{CheckDefinition, CheckKind, Definition};
use crate::base::time::Instant;
use crate::conn::Refusal;
use crate::state::acl::rules::published_by_rules;
use crate::wire::body::query::QueryOptions;
use crate::wire::body::registration::{OwnPermissions, PermissionQuery, ServicePermissions, token_digest};
use crate::wire::msgpack::Msg;

use super::Checks;

/// Time after which the servers are asked again.
const REFRESH: Duration = Duration::from_secs(10);
/// The same after a call that has brought no verdict.
const RETRY: Duration = Duration::from_secs(2);

/// A token, and the service that it must be allowed to read.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct AliasAccess {
    token: Token,
    service: String,
}

impl AliasAccess {
    /// Returns the request on which an alias depends. An alias needs no permission to follow its own service.
    fn of(alias: &CheckDefinition, owner: &Definition, checks: &Checks) -> Option<AliasAccess> {
        let CheckKind::Alias { instance, token: Some(token), .. } = &alias.kind else { return None };
        let target = &checks.with_id(instance)?.definition;
        (target.name != owner.name).then(|| AliasAccess { token: token.clone(), service: target.name.clone() })
    }

    /// Returns the arguments of Holdfast.AgentService.
    pub(super) fn to_request(&self, region: &str) -> Arc<[u8]> {
        let query = QueryOptions { region: region.to_owned(), auth_token: self.token.0.clone(), ..Default::default() };
        let read = AgentRequest { call: AgentCall::Read(Read::Checks), query, ..AgentRequest::default() };
        PermissionQuery { names: vec![self.service.clone()], ..read.question() }.to_shared()
    }
}

/// The servers' last answer to the request of one alias.
#[derive(Clone, Debug)]
pub(super) struct Verdict {
    pub(super) request: AliasAccess,
    /// `None` until a server has answered, unless a verdict was saved or the stored permissions allow the alias.
    pub(super) may_read: Option<bool>,
    /// Zero until the first call has ended.
    pub(super) ask_at: Instant,
}

fn saved_verdict(check: &CheckDefinition, service: &str) -> Option<bool> {
    let CheckKind::Alias { readable: Some(readable), .. } = &check.kind else { return None };
    if readable.is_empty() { Some(false) } else { (readable == service).then_some(true) }
}

impl Checks {
    /// Finds the aliases that need a verdict, after the instances have changed.
    pub(super) fn update_questions(&mut self) {
        let owners = self.registered_node.iter().chain(self.alias_owners().filter_map(|key| self.instance(key)));
        let all = owners
            .filter(|one| one.definition.program().is_some())
            .flat_map(|one| one.checks.iter().map(move |it| (&it.definition, one)));
        let needed = all.filter_map(|(check, owner)| {
            let request = AliasAccess::of(check, &owner.definition, self)?;
            let known = self.verdicts.values().find(|it| it.request == request).cloned();
            let may_read = saved_verdict(check, &request.service);
            Some((check.id.clone(), known.unwrap_or(Verdict { request, may_read, ask_at: Instant::ZERO })))
        });
        self.verdicts = needed.collect();
    }

    /// Returns the kind with which to save an alias, if its verdict has changed.
    pub(super) fn with_unsaved_verdict(&self, check: &CheckDefinition) -> Option<CheckKind> {
        let CheckKind::Alias { instance, token, readable } = &check.kind else { return None };
        let verdict = self.verdicts.get(&check.id)?;
        let current = Some(if verdict.may_read? { verdict.request.service.as_str() } else { "" });
        let changed = || CheckKind::Alias {
            instance: instance.clone(),
            token: token.clone(),
            readable: current.map(str::to_owned),
        };
        (current != readable.as_deref()).then(changed)
    }

    pub(in crate::agent) fn lacks_verdict(&self) -> bool {
        self.verdicts.values().any(|it| it.may_read.is_none())
    }

    /// Whether an alias has no verdict only because its first call has not ended.
    pub(in crate::agent) fn expects_verdict(&self) -> bool {
        self.verdicts.values().any(|it| it.may_read.is_none() && it.ask_at == Instant::ZERO)
    }

    /// Permits the aliases that the agent's stored permissions cover, until a server has answered.
    pub(in crate::agent) fn presume_verdicts(&mut self, own: &OwnPermissions) {
        for verdict in self.verdicts.values_mut().filter(|it| it.may_read.is_none()) {
            let AliasAccess { token, service } = &verdict.request;
            let is_covered =
                || !published_by_rules(&own.rules, &own.namespace, std::slice::from_ref(service)).is_empty();
            let may_read = !own.has_acls || (token_digest(&token.0) == own.token_digest && is_covered());
            verdict.may_read = may_read.then_some(true);
        }
        self.update_due_of(Vec::from_iter(self.alias_owners()));
    }

    /// Returns the verdict to ask for next.
    pub(super) fn oldest_verdict(&self) -> Option<&Verdict> {
        self.verdicts.values().min_by_key(|it| it.ask_at)
    }

    /// Handles the servers' answer to a request. The last verdict stays while they give none.
    pub(super) fn on_verdict(&mut self, now: Instant, request: &AliasAccess, result: Result<&[u8], &Refusal>) {
        let may_read = match decode::<ServicePermissions>(result) {
            Ok(permissions) => Some(permissions.readable.contains(&request.service)),
            Err(error) => error.kind.rejects_token().then_some(false),
        };
        for verdict in self.verdicts.values_mut().filter(|it| it.request == *request) {
            verdict.may_read = may_read.or(verdict.may_read);
            verdict.ask_at = now + if may_read.is_some() { REFRESH } else { RETRY };
        }
        self.update_due_of(Vec::from_iter(self.alias_owners()));
    }
}
