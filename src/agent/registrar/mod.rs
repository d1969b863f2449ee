//! Serves the requests with which programs register services and checks at their node agent.
//!
//! A change is authorized, then saved, then takes effect, and is answered once the servers have it or a second has
//! passed. Changes that wait together are saved together. Only the health of a TTL check takes effect before it is
//! saved, so that a failing disk keeps no failed instance listed.

mod edits;
mod lists;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use log::Level;
use ring::digest::{SHA256, digest};

use crate::agent::io::{NodeOutput, Registrations};
use crate::base::health::Condition;
use crate::base::id::CallId;
use crate::base::service::{SERVICES_PER_NODE_MAX, parse_address};
use crate::base::time::Instant;
use crate::wire::body::registration::{AgentServiceRequest, Registration, ServiceRights, action};
use crate::wire::class::{PERMISSION_DENIED, with_status};

use super::machine::Agent;
use super::step::{Action, Step};

/// Maximum number of calls that wait for the servers' verdict, and of all that wait.
const ASKING_MAX: usize = 2 * SERVICES_PER_NODE_MAX;
const WAITING_MAX: usize = 2 * ASKING_MAX;
/// Time allowed until a change is saved, and then for its publication.
const CALL_LIMIT: Duration = Duration::from_secs(10);
const PUBLICATION_WAIT: Duration = Duration::from_secs(1);
/// Pause after a failed save, unless a caller asks for another.
const SAVE_RETRY: Duration = Duration::from_secs(5);

const STOPPED: &str = "the node agent is stopping or being upgraded; try again";
const BUSY: &str = "too many requests wait at the node agent; try again";
const ORDERED: &str = "an operator's maintenance continues; `holdfast service maintenance --disable` ends it";
const REFUSED: &str = "the node agent has this instance, but the servers refuse it: they have no room for it, or \
    its token has ended and it must be registered again; the agent's log says which";
const NOT_LOCAL: &str = "Permission denied: without ACLs, services are registered only over loopback";

/// The next step of a call, which the relay takes.
#[derive(Debug, PartialEq)]
pub(crate) enum CallStep {
    /// Forward this request in place of the call's own, and pass the answer to [`Registrar::on_rights`].
    Ask(Box<AgentServiceRequest>),
    /// Answer with this JSON, which may be empty, or this error. A call with an accessor is audited.
    Answer(Result<Vec<u8>, String>, Option<String>),
}

/// The facts about a caller that the agent has without asking the servers.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Source {
    pub(crate) is_loopback: bool,
    pub(crate) has_acls: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Queued,
    Asking,
    Resolving,
    /// A TTL check has changed, and the next save will store that.
    Unsaved,
    Saving,
    Publishing,
    Done,
}

struct Call {
    id: CallId,
    /// Its `names` are those that `rights` covers.
    request: AgentServiceRequest,
    source: Source,
    rights: Option<ServiceRights>,
    accessor: Option<String>,
    is_resolved: bool,
    stage: Stage,
    deadline: Instant,
    result: Result<Vec<u8>, String>,
}

/// The next contents of the file.
struct Draft {
    all: Vec<Arc<Registration>>,
    /// IDs of the instances whose check has been registered again.
    renewed: Vec<String>,
}

/// The calls in order of arrival, and the work on the file of registrations.
#[derive(Default)]
pub(crate) struct Registrar {
    calls: Vec<Call>,
    steps: VecDeque<(CallId, CallStep)>,
    saving: Option<Draft>,
    /// Time at which the last save failed.
    failed_at: Option<Instant>,
    has_started: bool,
    /// The host names that are being resolved, and the addresses that have yet to be saved.
    resolving: BTreeSet<String>,
    resolved: BTreeMap<String, String>,
}

impl fmt::Debug for Registrar {
    // Requests contain tokens.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Registrar").finish_non_exhaustive()
    }
}

impl Call {
    fn fail(&mut self, text: impl Into<String>) {
        (self.stage, self.result) = (Stage::Done, Err(text.into()));
    }

    fn is_list(&self) -> bool {
        matches!(&*self.request.action, action::LIST_SERVICES | action::LIST_CHECKS)
    }

    /// Decides whether the caller may make its change to `old`. Returns `false` if the servers must be asked first.
    fn authorize(&mut self, agent: &Agent, old: Option<&Registration>) -> Result<bool, String> {
        let request = &mut self.request;
        let new = (request.action == action::REGISTER).then_some(&request.registration);
        let mut names: Vec<String> = old.into_iter().chain(new).map(|one| one.name.clone()).collect();
        names.dedup();
        let Some(rights) = self.rights.as_ref().filter(|_| names.iter().all(|name| request.names.contains(name)))
        else {
            // Digests are compared, so that the time reveals nothing about the stored token.
            let hash = |token: &str| digest(&SHA256, token.as_bytes());
            let own = old.filter(|old| hash(&old.token).as_ref() == hash(&request.query.auth_token).as_ref());
            // A refused token may have been revoked, and an empty one may be from the time before ACLs.
            let own = own.filter(|own| !agent.is_refused(&own.id));
            let has_token = self.source.has_acls && !request.query.auth_token.is_empty();
            let is_allowed = names.len() == usize::from(own.is_some()) && (self.source.is_loopback || has_token);
            (request.names, self.rights, self.accessor) = (names, None, own.map(|own| own.accessor.clone()));
            return Ok(is_allowed);
        };
        self.accessor = Some(rights.accessor.clone());
        if !rights.has_acls && !self.source.is_loopback {
            return Err(with_status(403, NOT_LOCAL));
        }
        if !names.iter().all(|name| rights.writable.contains(name)) {
            let rule =
                "service \"NAME\" { policy = \"write\" } in consul.namespace, for the old and the new name of this ID";
            return Err(with_status(403, format_args!("{PERMISSION_DENIED}: the token needs {rule}")));
        }
        rights.obstacle.clone().filter(|_| new.is_some()).map_or(Ok(true), Err)
    }

    /// Takes a queued call as far as it can go. `draft` is `None` while a save is in progress.
    fn advance(&mut self, step: &mut Step<'_>, agent: &mut Agent, draft: Option<&mut Draft>) -> Result<Stage, String> {
        if self.is_list() {
            let Some(rights) = &self.rights else {
                self.request.names = agent.instances().iter().map(|one| one.service.name.clone()).collect();
                return Ok(Stage::Asking);
            };
            self.result = lists::render(agent, &self.request, rights);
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
        edits::apply(&mut draft.all, &self.request, self.rights.as_ref(), agent.setup().services.len())?;
        draft.renewed.extend(self.request.registration.check.as_ref().map(|_| self.request.id.clone()));
        Ok(Stage::Saving)
    }

    fn set_check(&mut self, step: &mut Step<'_>, agent: &mut Agent) -> Result<Stage, String> {
        let stored: Vec<_> = agent.checks().stored().cloned().collect();
        let target = edits::target(&stored, &self.request);
        if !self.authorize(agent, target)? {
            return Ok(Stage::Asking);
        }
        // Renewals are too frequent for the audit log.
        let accessor = self.accessor.take();
        let AgentServiceRequest { id, is_on, note, .. } = &self.request;
        if target.is_none() && !id.strip_prefix("service:").is_some_and(|id| agent.is_configured(id)) {
            return Err(with_status(404, format_args!("Unknown check ID {id:?}")));
        }
        let target = target.filter(|one| one.check.as_ref().is_some_and(|check| check.ttl_millis > 0));
        let target =
            target.ok_or_else(|| with_status(400, format_args!("CheckID {id:?} does not have associated TTL")))?;
        let has_changed = agent.change_checks(step.now, |checks| checks.set_ttl(step, &target.id, *is_on, note));
        self.accessor = accessor.filter(|_| has_changed);
        Ok(if has_changed { Stage::Unsaved } else { Stage::Done })
    }

    /// Returns the reason why a change that was made has not listed its instance, as the caller would believe.
    fn obstacle(&self, agent: &Agent) -> Option<String> {
        let AgentServiceRequest { id, is_on, .. } = &self.request;
        let is_check = match (&*self.request.action, is_on) {
            (action::SET_CHECK, true) => true,
            (action::REGISTER, _) | (action::MAINTAIN, false) => false,
            _ => return None,
        };
        let is_meant = |one: &Registration| {
            if is_check { one.check.as_ref().is_some_and(|check| check.id == *id) } else { one.id == *id }
        };
        let mut instances = agent.instances().iter();
        let (instance, stored) =
            instances.find_map(|one| Some((one, one.registration().filter(|it| is_meant(it))?)))?;
        if self.request.action == action::MAINTAIN && agent.maintenance().iter().any(|it| it.covers(&instance.service))
        {
            return Some(with_status(409, ORDERED));
        }
        (agent.is_published() && agent.is_refused(&stored.id)).then(|| REFUSED.to_owned())
    }

    fn on_overdue(&mut self) {
        match self.stage {
            Stage::Publishing | Stage::Done => self.stage = Stage::Done,
            Stage::Asking => self.fail("no server has answered the question about the token; nothing was changed"),
            Stage::Resolving => self.fail("Address: the host name was not resolved in time"),
            Stage::Queued => self.fail("the node's disk is slow, and nothing was changed; try again"),
            Stage::Unsaved | Stage::Saving => self.fail("the node's disk is slow; the change may yet be saved"),
        }
    }
}

impl Registrar {
    /// Returns the next step of a call. Drain the steps after every event of the agent.
    pub(crate) fn poll_step(&mut self) -> Option<(CallId, CallStep)> {
        self.steps.pop_front()
    }

    /// Returns the time at which to call [`Registrar::advance`].
    pub(crate) fn due(&self, agent: Option<&Agent>) -> Option<Instant> {
        self.calls.iter().map(|call| call.deadline).chain(agent.and_then(|agent| self.save_at(agent))).min()
    }

    /// Returns the time at which to save a change that no caller has asked for.
    fn save_at(&self, agent: &Agent) -> Option<Instant> {
        let at = match self.failed_at {
            Some(failed_at) => Some(failed_at + SAVE_RETRY),
            None if self.resolved.is_empty() => agent.checks().outdated_at(),
            None => Some(Instant::ZERO),
        };
        at.filter(|_| self.saving.is_none())
    }

    pub(crate) fn on_call(&mut self, now: Instant, id: CallId, request: AgentServiceRequest, source: Source) {
        if self.calls.len() >= WAITING_MAX {
            return self.steps.push_back((id, CallStep::Answer(Err(BUSY.to_owned()), None)));
        }
        let (stage, deadline, result) = (Stage::Queued, now + CALL_LIMIT, Ok(Vec::new()));
        self.calls.push(Call {
            id,
            request,
            source,
            rights: None,
            accessor: None,
            is_resolved: false,
            stage,
            deadline,
            result,
        });
    }

    /// Drops a call whose caller is gone. Returns its accessor for the audit if its change may still take effect.
    pub(crate) fn forget(&mut self, id: CallId) -> Option<String> {
        let at = self.calls.iter().position(|call| call.id == id)?;
        let Call { accessor, stage, .. } = self.calls.remove(at);
        accessor.filter(|_| matches!(stage, Stage::Unsaved | Stage::Saving | Stage::Publishing))
    }

    /// Whether a call waits for the answer to its [`CallStep::Ask`].
    pub(crate) fn is_asking(&self, id: CallId) -> bool {
        self.calls.iter().any(|call| call.id == id && call.stage == Stage::Asking)
    }

    pub(crate) fn on_rights(&mut self, id: CallId, rights: ServiceRights) {
        if let Some(call) = self.calls.iter_mut().find(|call| call.id == id) {
            (call.rights, call.stage) = (Some(rights), Stage::Queued);
        }
    }

    /// Handles the address of a host name. After a failure, stored instances keep their previous address.
    pub(crate) fn on_resolved(&mut self, step: &mut Step<'_>, host: &str, result: Result<IpAddr, String>) {
        self.resolving.remove(host);
        let result = result.and_then(|address| parse_address(&address.to_string()));
        let result = result.map(|address| if address.is_loopback() { String::new() } else { address.to_string() });
        let result = result.map_err(|why| format!("the Address {host:?} of a service cannot be resolved: {why}"));
        for call in
            self.calls.iter_mut().filter(|it| it.stage == Stage::Resolving && it.request.registration.host == host)
        {
            match result.clone() {
                Ok(address) => {
                    (call.request.registration.address, call.is_resolved, call.stage) = (address, true, Stage::Queued)
                }
                Err(text) => call.fail(text),
            }
        }
        match result {
            Ok(address) => _ = self.resolved.insert(host.to_owned(), address),
            Err(text) => step.log(Level::Warn, text),
        }
    }

    pub(crate) fn on_saved(&mut self, step: &mut Step<'_>, agent: &mut Agent, result: Result<(), String>) {
        let Some(Draft { all, renewed }) = self.saving.take() else { return };
        let (now, saved) = (step.now, self.calls.iter_mut().filter(|call| call.stage == Stage::Saving));
        if let Err(why) = result {
            let text = format!("the node cannot save its registered services: {why}");
            saved.for_each(|call| call.fail(&text));
            if self.failed_at.replace(now).is_none() {
                step.log(Level::Error, text);
            }
            return;
        }
        saved.for_each(|call| (call.stage, call.deadline) = (Stage::Publishing, now + PUBLICATION_WAIT));
        self.failed_at = None;
        self.resolved.retain(|host, address| all.iter().any(|one| one.host == *host && one.address != *address));
        let before: Vec<_> = agent.checks().stored().cloned().collect();
        for (these, others, verb) in [(&before, &all, "deregistered"), (&all, &before, "registered")] {
            for one in these.iter().filter(|one| others.iter().all(|other| other.id != one.id)) {
                step.log(
                    Level::Info,
                    format!("service {verb}: service={} id={:?} port={}", one.name, one.id, one.port),
                );
            }
        }
        agent.change_checks(now, |checks| {
            checks.register(now, &all, &renewed);
            all != before
        });
    }

    /// Does the work that is possible after an event, and answers the calls that are done or overdue.
    pub(crate) fn advance(&mut self, step: &mut Step<'_>, mut agent: Option<&mut Agent>) {
        if let Some(agent) = agent.as_deref_mut() {
            if !std::mem::replace(&mut self.has_started, true) {
                for stored in agent.checks().stored().filter(|stored| !stored.host.is_empty()) {
                    resolve(&mut self.resolving, step, &stored.host);
                }
            }
            let is_due = self.save_at(agent).is_some_and(|at| at <= step.now);
            if is_due || self.calls.iter().any(|call| matches!(call.stage, Stage::Queued | Stage::Unsaved)) {
                self.run_queued(step, agent, is_due);
            }
        }
        for call in &mut self.calls {
            match (call.stage, &agent) {
                (Stage::Done, _) => {}
                (Stage::Publishing, agent) if agent.as_ref().is_none_or(|it| it.is_published()) => {
                    call.stage = Stage::Done
                }
                (_, None) => call.fail(STOPPED),
                _ if call.deadline <= step.now => call.on_overdue(),
                _ => {}
            }
            if call.stage == Stage::Done
                && call.result.is_ok()
                && let Some(text) = agent.as_deref().and_then(|agent| call.obstacle(agent))
            {
                call.fail(text);
            }
        }
        let done = self.calls.extract_if(.., |call| call.stage == Stage::Done);
        self.steps.extend(done.map(|call| (call.id, CallStep::Answer(call.result, call.accessor))));
    }

    fn run_queued(&mut self, step: &mut Step<'_>, agent: &mut Agent, is_due: bool) {
        // TTL checks are set first, so that the draft has their health.
        self.advance_calls(step, agent, None);
        if self.saving.is_some() {
            return;
        }
        let mut draft = Draft { all: agent.checks().to_store(step.now), renewed: Vec::new() };
        for one in &mut draft.all {
            if let Some(address) = self.resolved.get(&one.host) {
                Arc::make_mut(one).address.clone_from(address);
            }
        }
        self.advance_calls(step, agent, Some(&mut draft));
        self.calls.iter_mut().filter(|call| call.stage == Stage::Unsaved).for_each(|call| call.stage = Stage::Saving);
        if !is_due && self.calls.iter().all(|call| call.stage != Stage::Saving) {
            return;
        }
        let all = self.saving.insert(draft).all.clone();
        // After a failure, the contents of the file are unknown.
        if self.failed_at.is_none() && all.iter().eq(agent.checks().stored()) {
            return self.on_saved(step, agent, Ok(()));
        }
        step.actions.push(Action::Io(NodeOutput::SaveRegistrations(agent.setup().id.clone(), Registrations(all))));
    }

    fn advance_calls(&mut self, step: &mut Step<'_>, agent: &mut Agent, mut draft: Option<&mut Draft>) {
        let may_ask = self.calls.iter().filter(|call| call.stage == Stage::Asking).count() < ASKING_MAX;
        for call in self.calls.iter_mut().filter(|call| call.stage == Stage::Queued) {
            match call.advance(step, agent, draft.as_deref_mut()) {
                Ok(Stage::Asking) if !may_ask => call.fail(BUSY),
                Ok(Stage::Resolving) if self.resolving.len() >= SERVICES_PER_NODE_MAX => call.fail(BUSY),
                Ok(stage) => call.stage = stage,
                Err(text) => call.fail(text),
            }
            if call.stage == Stage::Asking {
                let question = AgentServiceRequest { registration: Registration::default(), ..call.request.clone() };
                self.steps.push_back((call.id, CallStep::Ask(Box::new(question))));
            } else if call.stage == Stage::Resolving {
                resolve(&mut self.resolving, step, &call.request.registration.host);
            }
        }
    }

    /// Returns the condition while the file cannot be written.
    pub(crate) fn fault(&self) -> Option<Condition> {
        let remedy = "see the log for the error, and check the space and permissions of node.state_dir";
        self.failed_at.map(|_| Condition::degraded("registrations_unsaved", "services cannot be registered", remedy))
    }
}

fn resolve(resolving: &mut BTreeSet<String>, step: &mut Step<'_>, host: &str) {
    if resolving.insert(host.to_owned()) {
        step.actions.push(Action::Io(NodeOutput::Resolve(host.to_owned())));
    }
}
