//! A call with which a program registers a service, sets a check or lists either: its authorization and its steps.

use ring::digest::{SHA256, digest};

use crate::agent::checks::unix_millis;
use crate::agent::machine::Agent;
use crate::agent::step::Step;
use crate::base::id::CallId;
use crate::base::service::{CheckStatus, Definition};
use crate::wire::body::registration::{AgentServiceRequest, ServiceRights, action};
use crate::wire::class::{PERMISSION_DENIED, with_status};

use super::{Draft, Stage, edits, lists};

const ORDERED: &str = "an operator's maintenance continues; `holdfast service maintenance --disable` ends it";
pub(super) const NOT_LOCAL: &str = "Permission denied: without ACLs, services are registered only over loopback";

/// What the agent knows about a caller without asking the servers.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Peer {
    pub(crate) is_loopback: bool,
    pub(crate) has_acls: bool,
}

pub(super) struct ProgramCall {
    pub(super) id: CallId,
    /// Its `names` are those that `rights` covers.
    pub(super) request: AgentServiceRequest,
    peer: Peer,
    pub(super) rights: Option<ServiceRights>,
    pub(super) accessor: Option<String>,
    pub(super) is_resolved: bool,
    /// The answer to a request for a list.
    pub(super) json: Vec<u8>,
}

impl ProgramCall {
    pub(super) fn new(id: CallId, request: AgentServiceRequest, peer: Peer) -> ProgramCall {
        ProgramCall { id, request, peer, rights: None, accessor: None, is_resolved: false, json: Vec::new() }
    }

    /// Decides whether the caller may make its change to `old`. Returns `false` if the servers must be asked first.
    fn authorize(&mut self, agent: &Agent, old: Option<&Definition>) -> Result<bool, String> {
        let request = &mut self.request;
        let is_new = request.action == action::REGISTER;
        let new_name = is_new.then_some(&request.registration.name);
        let mut names: Vec<String> = old.map(|old| &old.name).into_iter().chain(new_name).cloned().collect();
        names.dedup();
        let Some(rights) = self.rights.as_ref().filter(|_| names.iter().all(|name| request.names.contains(name)))
        else {
            // Digests are compared, so that the time reveals nothing about the stored token.
            let hash = |token: &str| digest(&SHA256, token.as_bytes());
            let own = old.and_then(Definition::program);
            let own = own.filter(|old| hash(&old.token.0).as_ref() == hash(&request.query.auth_token).as_ref());
            // A refused token may have been revoked, and an empty one may be from the time before ACLs.
            let own = own.filter(|own| !agent.is_refused(&own.id));
            let has_token = self.peer.has_acls && !request.query.auth_token.is_empty();
            let is_allowed = names.len() == usize::from(own.is_some()) && (self.peer.is_loopback || has_token);
            (request.names, self.rights, self.accessor) = (names, None, own.map(|own| own.accessor.clone()));
            return Ok(is_allowed);
        };
        self.accessor = Some(rights.accessor.clone());
        if !rights.has_acls && !self.peer.is_loopback {
            return Err(with_status(403, NOT_LOCAL));
        }
        if !names.iter().all(|name| rights.writable.contains(name)) {
            let rule =
                "service \"NAME\" { policy = \"write\" } in consul.namespace, for the old and the new name of this ID";
            return Err(with_status(403, format_args!("{PERMISSION_DENIED}: the token needs {rule}")));
        }
        if is_new && request.registration.port == 0 && !rights.takes_no_port {
            return Err(with_status(400, "Port is needed until all servers run this version"));
        }
        rights.obstacle.clone().filter(|_| is_new).map_or(Ok(true), Err)
    }

    /// Takes a queued call as far as it can go. `draft` is `None` while a save is in progress.
    pub(super) fn advance(
        &mut self,
        step: &mut Step<'_>,
        agent: &mut Agent,
        draft: Option<&mut Draft>,
    ) -> Result<Stage, String> {
        if matches!(&*self.request.action, action::LIST_SERVICES | action::LIST_CHECKS) {
            let Some(rights) = &self.rights else {
                self.request.names = agent.instances().iter().map(|one| one.definition.name.clone()).collect();
                return Ok(Stage::Asking);
            };
            self.json = lists::render(agent, &self.request, rights)?;
            return Ok(Stage::Done);
        }
        if self.request.action == action::SET_CHECK {
            return self.set_check(step, agent);
        }
        let Some(draft) = draft else { return Ok(Stage::Queued) };
        if !self.authorize(agent, edits::target(&draft.all, &self.request))? {
            return Ok(Stage::Asking);
        }
        if agent.is_configured(&self.request.id) {
            return Err(with_status(400, "this instance is in the agent's configuration; change it there"));
        }
        if !self.request.registration.host.is_empty() && !self.is_resolved {
            return Ok(Stage::Resolving);
        }
        if let Some(check) = &mut self.request.registration.check {
            check.renewed_at = if check.ttl_millis > 0 { unix_millis(step.wall) } else { 0 };
        }
        let configured = agent.instances().iter().filter(|one| one.definition.program().is_none()).count();
        edits::apply(&mut draft.all, &self.request, self.rights.as_ref(), configured)?;
        draft.renewed.extend(self.request.registration.check.as_ref().map(|_| self.request.id.clone()));
        Ok(Stage::Saving)
    }

    fn set_check(&mut self, step: &mut Step<'_>, agent: &mut Agent) -> Result<Stage, String> {
        let registered: Vec<_> = agent.checks().registered().cloned().collect();
        let target = edits::target(&registered, &self.request);
        if !self.authorize(agent, target)? {
            return Ok(Stage::Asking);
        }
        // Renewals are too frequent for the audit log.
        let accessor = self.accessor.take();
        let AgentServiceRequest { id, note, .. } = &self.request;
        let instance_id = id.strip_prefix("service:").and_then(|rest| rest.split(':').next());
        if target.is_none() && !instance_id.is_some_and(|id| agent.is_configured(id)) {
            return Err(with_status(404, format_args!("Unknown check ID {id:?}")));
        }
        if target.and_then(|one| one.check(id)?.ttl()).is_none() {
            return Err(with_status(400, format_args!("CheckID {id:?} does not have associated TTL")));
        }
        let has_changed = agent.change_checks(step.now, |checks| checks.set_ttl(step, id, self.status(), note));
        self.accessor = accessor.filter(|_| has_changed);
        Ok(if has_changed { Stage::Unsaved } else { Stage::Done })
    }

    /// Returns the status that the call gives a check.
    fn status(&self) -> CheckStatus {
        CheckStatus::parse(&self.request.status).unwrap_or(CheckStatus::Critical)
    }

    /// Returns the reason why a change that was made has not listed its instance, as the caller would believe.
    pub(super) fn obstacle(&self, agent: &Agent) -> Option<String> {
        let should_list = match &*self.request.action {
            action::SET_CHECK => self.status() != CheckStatus::Critical,
            action::MAINTAIN => !self.request.is_on,
            other => other == action::REGISTER,
        };
        let instance = edits::target(agent.checks().registered(), &self.request).filter(|_| should_list)?;
        if self.request.action == action::MAINTAIN && agent.checks().orders.iter().any(|order| order.covers(instance)) {
            return Some(with_status(409, ORDERED));
        }
        (agent.is_published() && agent.is_refused(instance.registered_id()?)).then(|| lists::REFUSED.to_owned())
    }
}
