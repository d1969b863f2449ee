//! Decides whether a program may make its call: by the servers' verdict, or by what the agent knows without them.

use crate::agent::machine::Agent;
use crate::api::service::agent_call::AgentCall;
use crate::base::service::Definition;
use crate::state::acl::rules::published_by_rules;
use crate::wire::body::registration::{ServicePermissions, token_digest};
use crate::wire::class::{PERMISSION_DENIED, with_status};

use super::edits;
use super::program::ProgramCall;

pub(super) const NOT_LOCAL: &str =
    "Permission denied: without ACLs, services are registered only over loopback or from consul.local_networks";
const NOT_LOOPBACK: &str =
    "Permission denied: without ACLs, the node and its files' services change only over loopback";
const LENT_ELSEWHERE: &str =
    "Permission denied: without a token, the node's checks and maintenance change only over loopback";
const NOT_REGISTRANT: &str =
    "Permission denied: another token has registered this check or maintenance of the node; send one with node:write";

/// The facts about a caller that the agent knows without asking the servers.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Peer {
    /// Whether the caller is on loopback or in `consul.local_networks`.
    pub(crate) is_local: bool,
    /// Only such a local caller may change the node itself, or withdraw a configured instance.
    pub(crate) is_loopback: bool,
    /// Whether `consul.open` applies, so that only the token decides.
    pub(crate) is_open: bool,
    pub(crate) has_acls: bool,
}

impl ProgramCall {
    pub(super) fn sets_check(&self) -> bool {
        matches!(self.request.call, AgentCall::SetCheck(..))
    }

    /// Whether the caller has sent this token. Digests are compared, so that the time reveals nothing about it.
    fn has_token(&self, token: &str) -> bool {
        token_digest(token) == token_digest(&self.request.query.auth_token)
    }

    /// Whether the caller has sent the token of `node.token_file`.
    pub(super) fn has_agents_token(&self, agent: &Agent) -> bool {
        agent.setup().service_token.as_ref().is_some_and(|token| !token.0.is_empty() && self.has_token(&token.0))
    }

    /// Whether the caller has sent no token where the agent lends its default one, even if it has none just now.
    pub(super) fn has_default_token(&self, agent: &Agent) -> bool {
        let is_anonymous = self.request.query.auth_token.is_empty();
        (self.request.is_token_lent || (is_anonymous && self.peer.is_local))
            && self.has_token(&agent.setup().default_token.0)
    }

    /// Returns the accessor under which the caller registers a check of the node. The agent's token has none, so that its
    /// checks stay its own when it is replaced.
    pub(super) fn registrant(&self, agent: &Agent) -> &str {
        let is_agent = self.request.is_token_lent || self.has_agents_token(agent);
        self.permissions
            .as_ref()
            .filter(|permissions| permissions.has_acls && !is_agent)
            .map_or("", |permissions| &permissions.accessor)
    }

    /// Decides whether the caller may make its change to `old`, and take checks from `losers`. Returns `false` if the
    /// servers must be asked first.
    pub(super) fn authorize(
        &mut self,
        agent: &Agent,
        old: Option<&Definition>,
        losers: &[&Definition],
    ) -> Result<bool, String> {
        let is_for_node = old.map_or(self.request.id.is_empty(), Definition::is_node);
        if is_for_node && losers.is_empty() {
            return self.authorize_for_node(agent, old);
        }
        let new_name = self.request.registration().map(|new| &new.name);
        let instances = old.iter().chain(losers).filter(|one| !one.is_node());
        let mut names: Vec<String> = instances.map(|one| &one.name).chain(new_name).cloned().collect();
        names.sort_unstable();
        names.dedup();
        let Some(permissions) =
            self.permissions.as_ref().filter(|_| names.iter().all(|name| self.names.contains(name)))
        else {
            // A refused token may have been revoked, and an empty one may be from the time before ACLs.
            let own = old.and_then(Definition::program);
            let own = own.filter(|own| self.has_token(&own.token.0) && !agent.is_refused(&own.id));
            let has_token = self.peer.has_acls && !self.request.query.auth_token.is_empty();
            let is_own = losers.is_empty() && names.len() == usize::from(own.is_some());
            self.is_own = is_own && (self.peer.is_local || has_token);
            (self.names, self.permissions, self.accessor) = (names, None, own.map(|own| own.accessor.clone()));
            // The token may have been deleted since the last publication. Renewals are too frequent to ask about.
            return Ok(self.is_own && (self.lacks_servers || self.sets_check()));
        };
        self.accessor = Some(permissions.accessor.clone());
        if !permissions.has_acls && !self.peer.is_local {
            return Err(with_status(403, NOT_LOCAL));
        }
        let withdraws_configured = !self.sets_check() && old.is_some_and(|it| it.program().is_none());
        if !permissions.has_acls && !self.peer.is_loopback && !self.peer.is_open && withdraws_configured {
            return Err(with_status(403, NOT_LOOPBACK));
        }
        if let Some(name) = names.iter().find(|name| !permissions.writable.contains(name)) {
            // The caller may not know the other names.
            let (name, whose) = match new_name == Some(name) {
                true => (name.as_str(), ""),
                false => ("NAME", ", for the name that this ID has now"),
            };
            let place = if permissions.is_consul_token { "" } else { " in consul.namespace" };
            let rule = format!("service {name:?} {{ policy = \"write\" }}{place}{whose}");
            let more = if losers.is_empty() { "" } else { ", and for the instance that has a check with this CheckID" };
            return Err(with_status(403, format_args!("{PERMISSION_DENIED}: the token needs {rule}{more}")));
        }
        if let Some(obstacle) = permissions.obstacle.clone().filter(|_| new_name.is_some()) {
            return Err(obstacle);
        }
        let node = old.iter().chain(losers).copied().find(|one| one.is_node());
        if is_for_node || node.is_some() { self.authorize_for_node(agent, node) } else { Ok(true) }
    }

    /// Like [`ProgramCall::authorize`], for the node's checks and maintenance. No publication proves the token that has
    /// registered them, so the servers judge it each time.
    fn authorize_for_node(&mut self, agent: &Agent, old: Option<&Definition>) -> Result<bool, String> {
        let is_agent = self.has_agents_token(agent);
        let Some(permissions) = &self.permissions else {
            let open = agent.own_permissions().filter(|own| !own.has_acls && !self.peer.has_acls);
            self.accessor = open.map(|own| own.accessor.clone());
            self.renews_own_check =
                self.sets_check() && old.and_then(Definition::program).is_some_and(|own| self.has_token(&own.token.0));
            return Ok(open.is_some() && self.peer.is_loopback);
        };
        self.accessor = Some(permissions.accessor.clone());
        let is_lent = self.request.is_token_lent;
        let mut checks = old.iter().flat_map(|node| &node.checks);
        let is_foreign = checks.any(|it| !it.registrant.is_empty() && edits::changes_node_check(&self.request, it));
        match permissions.has_acls {
            _ if self.peer.is_open && permissions.writes_node => Ok(true),
            false if !self.peer.is_loopback => Err(with_status(403, NOT_LOOPBACK)),
            true if (!is_agent || permissions.is_consul_token || (is_lent && self.peer.is_open))
                && !permissions.writes_node =>
            {
                let need = match permissions.is_consul_token {
                    true => "the node's checks and maintenance need a rule that lets the token write this node",
                    false => "the node's checks and maintenance need the agent's token or node:write",
                };
                Err(with_status(403, format_args!("{PERMISSION_DENIED}: {need}")))
            }
            true if is_lent && !self.peer.is_loopback => Err(with_status(403, LENT_ELSEWHERE)),
            true if is_foreign && (is_lent || !permissions.writes_node) => Err(with_status(403, NOT_REGISTRANT)),
            _ => Ok(true),
        }
    }

    /// Returns the verdict that stands in for the servers' while none answers. The agent has one only for its own token,
    /// for everybody in a cluster without ACLs, and for the renewals of a node's check.
    pub(super) fn remembered_permissions(&self, agent: &Agent) -> Option<ServicePermissions> {
        let own = agent.own_permissions()?;
        // A token that the servers do not know has no accessor.
        let is_known =
            if own.has_acls { self.has_agents_token(agent) && !own.accessor.is_empty() } else { !self.peer.has_acls };
        let writable = published_by_rules(&own.rules, &own.namespace, &self.names);
        // A list that lacked an instance would make its program believe that it is gone.
        let is_complete = writable.len() == self.names.len();
        ((is_known || self.renews_own_check) && is_complete).then(|| ServicePermissions {
            namespace: own.namespace.clone(),
            has_acls: own.has_acls,
            accessor: if is_known { own.accessor.clone() } else { String::new() },
            readable: writable.clone(),
            writable,
            reads_node: is_known,
            writes_node: !self.has_agents_token(agent),
            is_consul_token: false,
            is_drained: own.is_drained,
            obstacle: None,
            takes_large: true,
            ..ServicePermissions::default()
        })
    }
}
