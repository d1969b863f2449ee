//! The steps of a call with which a program registers a service, sets a check or reads either.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use crate::agent::checks::{Instance, unix_millis};
use crate::agent::machine::Agent;
use crate::agent::step::Step;
use crate::api::service::agent_call::{AgentCall, AgentRequest, Read};
use crate::base::id::CallId;
use crate::base::service::{CheckStatus, Definition, Maintenance, Usage, is_large, service_of_long_id};
use crate::wire::body::registration::ServicePermissions;
use crate::wire::class::with_status;

use super::caller::Peer;
use super::edits::Edit;
use super::{Draft, Stage, edits, lists};

const ORDERED: &str = "an operator's maintenance continues; `holdfast service maintenance --disable` ends it";
const CONFIGURED: &str = "this is in the agent's configuration; change it there";
const TOO_LARGE_FOR_SERVERS: &str =
    "all servers must run this version first, because earlier ones take fewer Tags, Meta and TaggedAddresses";

#[derive(Default)]
pub(super) struct ProgramCall {
    pub(super) id: CallId,
    pub(super) request: AgentRequest,
    pub(super) peer: Peer,
    /// The services that `permissions` covers.
    pub(super) names: Vec<String>,
    pub(super) permissions: Option<ServicePermissions>,
    pub(super) accessor: Option<String>,
    /// Whether the call sets a check of the node with the token that has last changed those checks.
    pub(super) renews_own_check: bool,
    /// Whether the call changes only an instance that its token has registered, which needs no server.
    pub(super) is_own: bool,
    /// Whether the servers have been asked in vain.
    pub(super) lacks_servers: bool,
    pub(super) is_resolved: bool,
    /// The maintenance of a configured instance, and whether the call begins it.
    pub(super) order: Option<(Maintenance, bool)>,
    /// The answer to a read.
    pub(super) json: Vec<u8>,
}

impl ProgramCall {
    /// Takes a queued call as far as it can go. `draft` is `None` while a save is in progress.
    pub(super) fn advance(
        &mut self,
        step: &mut Step<'_>,
        agent: &mut Agent,
        draft: Option<&mut Draft>,
    ) -> Result<Stage, String> {
        if let Some(permissions) = &self.permissions {
            agent.on_drain_known(step, permissions.is_drained);
        }
        if matches!(self.request.call, AgentCall::Deregister | AgentCall::Maintain(_))
            && let Some(given) = agent.given_id(&self.request.id)
        {
            given.clone_into(&mut self.request.id);
        }
        match &self.request.call {
            AgentCall::Read(read) => return self.read(agent, &read.clone()),
            AgentCall::SetCheck(status, output) => return self.set_check(step, agent, (*status, &output.clone())),
            AgentCall::Register(..) | AgentCall::Deregister if self.request.id.is_empty() => {
                return Err(with_status(400, "Missing service ID"));
            }
            AgentCall::Maintain(reason) if let Some(configured) = agent.configured(&self.request.id) => {
                return self.prepare_order(agent, configured, reason.clone());
            }
            _ => {}
        }
        let Some(draft) = draft else { return Ok(Stage::Queued) };
        let (target, losers) = (edits::target(&draft.all, &self.request), edits::losers(&draft.all, &self.request));
        let file = agent.checks().in_files(&self.request.id).map(Arc::as_ref).filter(|_| self.request.registers());
        if !self.authorize(agent, target.or(file), &losers)? {
            return Ok(Stage::Asking);
        }
        let is_configured = match self.request.call {
            AgentCall::RemoveCheck => is_configured_check(agent, &self.request.id),
            _ => file.is_none() && agent.configured(&self.request.id).is_some(),
        };
        let mut others =
            self.request.new_checks().iter().filter(|it| file.is_none_or(|file| file.check(&it.id).is_none()));
        let has_configured_check = others.any(|it| is_configured_check(agent, &it.id));
        if is_configured || has_configured_check {
            return Err(with_status(400, CONFIGURED));
        }
        if self.permissions.as_ref().is_some_and(|permissions| !permissions.takes_large)
            && self.request.registration().is_some_and(|new| is_large(&new.meta, &new.tags, &new.extras))
        {
            return Err(TOO_LARGE_FOR_SERVERS.to_owned());
        }
        // Only the servers know whether a long ID is that of another node's instance.
        if matches!(self.request.call, AgentCall::Deregister)
            && target.is_none()
            && service_of_long_id(&self.request.id).is_some()
        {
            let Some(permissions) = &self.permissions else { return Ok(Stage::Asking) };
            permissions.misdirected.as_ref().map_or(Ok(()), |why| Err(with_status(400, why)))?;
        }
        if !self.host().is_empty() && !self.is_resolved {
            if self.request.registration().is_some_and(|new| !new.extras.host_name().is_empty()) {
                return Ok(Stage::Resolving);
            }
            self.set_address(Err(()));
        }
        let configured = agent.checks().by_source().0.iter().map(|one| &*one.definition);
        let configured = (configured.len(), configured.map(Usage::of).sum());
        let (request, permissions, name) = (&self.request, self.permissions.as_ref(), &*agent.setup().name);
        let (registrant, has_default_token) = (self.registrant(agent), Some(self.has_default_token(agent)));
        let renewed_at = Some(unix_millis(step.wall));
        let edit = Edit { request, permissions, registrant, has_default_token, renewed_at, name, configured };
        match file {
            Some(file) => edits::apply_over(draft, file, &agent.checks().orders, edit)?,
            None => edits::apply(&mut draft.all, edit)?,
        }
        draft.renewed.extend(self.request.new_checks().iter().map(|check| check.id.clone()));
        Ok(Stage::Saving)
    }

    /// Returns the host name of the instance that the call registers; empty for none.
    pub(super) fn host(&self) -> &str {
        self.request.registration().map_or("", |new| &new.extras.host)
    }

    /// Takes the result of the lookup of the instance's host name, where `None` is the node's address.
    pub(super) fn set_address(&mut self, found: Result<Option<IpAddr>, ()>) {
        let AgentCall::Register(registration, _) = &mut self.request.call else { return };
        registration.address = found.ok().flatten().map(|address| address.to_string()).unwrap_or_default();
        (registration.extras.is_unresolved, self.is_resolved) = (found.is_err(), true);
    }

    fn read(&mut self, agent: &Agent, read: &Read) -> Result<Stage, String> {
        let is_agent = self.has_agents_token(agent);
        let Some(permissions) = &mut self.permissions else {
            // Without servers, a read is answered only if the agent knows the permissions for all these names.
            let names: BTreeSet<_> =
                lists::wanted(agent, read, &self.request.id).map(|one| &one.definition.name).collect();
            self.names = names.into_iter().cloned().collect();
            return Ok(Stage::Asking);
        };
        permissions.reads_node |= is_agent;
        self.json = lists::render(agent, (read, &self.request), permissions, self.peer.is_loopback)?;
        Ok(if self.has_known_hash(agent) { Stage::Watching } else { Stage::Done })
    }

    /// Whether the call reads an instance, and has the hash of its present contents.
    pub(super) fn has_known_hash(&self, agent: &Agent) -> bool {
        let AgentCall::Read(Read::Service(hash)) = &self.request.call else { return false };
        let is_known = |one: &Instance| lists::content_hash(agent, &one.definition) == *hash;
        !hash.is_empty() && agent.shown_as(&self.request.id).is_some_and(is_known)
    }

    /// Prepares the maintenance of a configured instance, which is saved with the operators' orders.
    fn prepare_order(&mut self, agent: &Agent, instance: &Definition, reason: Option<String>) -> Result<Stage, String> {
        if !self.authorize(agent, Some(instance), &[])? {
            return Ok(Stage::Asking);
        }
        let id = &self.request.id;
        if self.permissions.as_ref().is_none_or(|permissions| permissions.namespace != instance.namespace) {
            return Err(edits::unknown("service", id));
        }
        let (is_on, reason) = (reason.is_some(), reason.unwrap_or_default());
        let Definition { namespace, name, port, .. } = instance.clone();
        let id = instance.registered_id().map(str::to_owned);
        self.order = Some((Maintenance { namespace, name, port, reason, is_of_program: true, id }, is_on));
        Ok(Stage::Queued)
    }

    fn set_check(&mut self, step: &mut Step<'_>, agent: &mut Agent, to: (CheckStatus, &str)) -> Result<Stage, String> {
        let owner = agent.owner_in_files(&self.request.id).or_else(|| self.registered_target(agent).cloned());
        let target = owner.as_deref();
        if !self.authorize(agent, target, &[])? {
            return Ok(Stage::Asking);
        }
        // Renewals are too frequent for the audit log.
        let accessor = self.accessor.take();
        let id = &self.request.id;
        if target.is_none() && !is_configured_check(agent, id) {
            return Err(edits::unknown("check", id));
        }
        if target.and_then(|one| one.check(id)?.ttl()).is_none() {
            return Err(with_status(400, format_args!("CheckID {id:?} does not have associated TTL")));
        }
        let has_changed = agent.change_checks(step.now, |checks| checks.set_ttl(step, id, to.0, to.1));
        self.accessor = accessor.filter(|_| has_changed);
        Ok(if has_changed { Stage::Unsaved } else { Stage::Done })
    }

    /// Like [`edits::target`], among the registrations that are in force.
    fn registered_target<'a>(&self, agent: &'a Agent) -> Option<&'a Arc<Definition>> {
        let (checks, id) = (agent.checks(), &self.request.id);
        let is_of_program = |one: &&Arc<Definition>| one.program().is_some();
        match self.request.call {
            AgentCall::SetCheck(..) | AgentCall::RemoveCheck => {
                checks.defining_check(id).map(|it| &it.definition).find(is_of_program)
            }
            _ if id.is_empty() => checks.registered().next().filter(|first| first.is_node()),
            _ => checks.with_id(id).map(|one| &one.definition).filter(is_of_program),
        }
    }

    /// Returns the reason why a change that was made has not listed its instance, as the caller would believe.
    pub(super) fn obstacle(&self, agent: &Agent) -> Option<String> {
        let should_list = match self.request.call {
            AgentCall::SetCheck(status, _) => status != CheckStatus::Critical,
            ref other => matches!(other, AgentCall::Register(..) | AgentCall::Maintain(None)),
        };
        let registered = self.registered_target(agent).map(Arc::as_ref);
        let instance = registered.or_else(|| agent.configured(&self.request.id)).filter(|_| should_list)?;
        let is_ordered = agent.checks().orders.iter().any(|order| !order.is_of_program && order.covers(instance));
        if matches!(self.request.call, AgentCall::Maintain(_)) && is_ordered {
            return Some(with_status(409, ORDERED));
        }
        (agent.is_published() && agent.is_refused(&agent.consul_id(instance))).then(|| lists::REFUSED.to_owned())
    }
}

/// Whether this is the ID of a check in the configuration.
fn is_configured_check(agent: &Agent, id: &str) -> bool {
    let instance_id = id.strip_prefix("service:").and_then(|rest| rest.split(':').next());
    instance_id.is_some_and(|id| agent.configured(id).is_some_and(|one| one.details().is_none()))
        || agent.setup().checks.iter().any(|it| it.name == id)
        || agent.owner_in_files(id).is_some()
}
