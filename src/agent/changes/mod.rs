//! The queue of changes to this machine's instances: programs' registrations and checks, and operators' maintenances.
//!
//! A change is authorized, then saved, then takes effect, and is answered once the servers have it. One file is saved at
//! a time, with all changes that wait for it. If the save fails, only registrations fail with it. Removals, maintenances and
//! the results of TTL checks take effect and are saved later, so that a full disk keeps no instance listed.

mod amendment;
mod caller;
mod edits;
mod handover;
mod hosts;
mod last_saves;
mod lists;
mod orders;
mod program;
#[cfg(test)]
mod tests;
mod watches;

use std::collections::VecDeque;
use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use log::Level;

use crate::api::service::agent_call::{AgentCall, AgentRequest};
use crate::base::health::Condition;
use crate::base::id::CallId;
use crate::base::service::{Definition, Maintenance};
use crate::base::time::Instant;
use crate::wire::body::node_agent::MaintenanceRequest;
use crate::wire::body::registration::formats::registration_of;
use crate::wire::body::registration::{PermissionQuery, ServicePermissions};
use crate::wire::class::with_status;

pub(crate) use self::amendment::Amendment;
use self::amendment::Difference;
pub(crate) use self::caller::Peer;
pub(crate) use self::handover::{Handover, HandoverLoss, PlannedInstance, TtlResult};
use self::hosts::Hosts;
use self::program::ProgramCall;
use self::watches::Watches;
use super::io::{FileMemory, NodeOutput, Registrations, SaveError};
use super::machine::Agent;
use super::step::{Action, Step};

/// Maximum number of calls that wait for the servers' verdict, of programs' calls, and of operators' calls.
const ASKING_MAX: usize = 512;
const PROGRAM_CALLS_MAX: usize = 2 * ASKING_MAX;
const ORDER_CALLS_MAX: usize = 256;
/// Number of records up to which the file of registrations is always replaced, which then costs no more than appending.
const FEW_RECORDS: usize = 16;
/// Time allowed until a program's change is saved, and then for its publication.
const PROGRAM_LIMIT: Duration = Duration::from_secs(10);
const PUBLICATION_WAIT: Duration = Duration::from_secs(1);
/// Time after which a call goes on without the servers' verdict if the agent remembers one, or without an address.
const SERVERS_TIMEOUT: Duration = Duration::from_secs(2);
/// The same for a read, and for one while no leader is known. A load balancer takes a slow answer for a failed instance.
const READ_TIMEOUT: Duration = Duration::from_millis(500);
const CUT_OFF_TIMEOUT: Duration = Duration::from_millis(100);
/// Time allowed until an operator's change is published.
const ORDER_LIMIT: Duration = Duration::from_secs(8);
/// Pause after a failed save, unless a caller asks for another.
const SAVE_RETRY: Duration = Duration::from_secs(5);

const STOPPED: &str = "the node agent is stopping or being upgraded; try again";
const UPGRADING: &str = "its relay is being upgraded; try again";
const BUSY: &str = "too many requests wait at the node agent; try again";

/// The next step of a program's call, which the relay takes.
#[derive(Debug, PartialEq)]
pub(crate) enum CallStep {
    /// Send this question to a server in the caller's name, and pass the answer to [`Changes::on_permissions`].
    Ask(Box<PermissionQuery>),
    /// Answer with this JSON, which may be empty, or this error. A call with an accessor is audited.
    Answer(Result<Vec<u8>, String>, Option<String>),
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
    /// A read is to wait for a change of its instance.
    Watching,
    Done,
}

enum Change {
    Program(Box<ProgramCall>),
    /// An operator's request, whose permission a server has checked, with the ticket for [`Action::AnswerOrder`].
    Order(u64, Box<MaintenanceRequest>),
}

struct Call {
    change: Change,
    stage: Stage,
    deadline: Instant,
    /// The time at which the call stops waiting in its present stage, if it can.
    goes_on_at: Option<Instant>,
    error: Option<String>,
}

impl Call {
    fn fail(&mut self, text: impl Into<String>) {
        (self.stage, self.error) = (Stage::Done, Some(text.into()));
    }

    /// Fails the call for a cause that may pass.
    fn give_up(&mut self, text: &str) {
        self.fail(if self.program().is_some() { text.to_owned() } else { with_status(503, text) });
    }

    fn program(&self) -> Option<&ProgramCall> {
        if let Change::Program(program) = &self.change { Some(program) } else { None }
    }

    /// Queues the call again, with what it has waited for or without.
    fn resume(&mut self) {
        (self.stage, self.goes_on_at) = (Stage::Queued, None);
    }

    fn go_on(&mut self, agent: &Agent) {
        match (&mut self.change, self.stage) {
            (Change::Program(program), Stage::Asking) => {
                (program.permissions, program.lacks_servers) = (program.remembered_permissions(agent), true);
            }
            (Change::Program(program), Stage::Resolving) => program.set_address(Err(())),
            _ => return self.goes_on_at = None,
        }
        self.resume();
    }

    fn on_overdue(&mut self) {
        match self.stage {
            // A program would take an error for a refusal, and its change will be published.
            Stage::Publishing if self.program().is_some() => self.stage = Stage::Done,
            Stage::Publishing => {
                self.give_up("the node has saved the change, but could not publish it yet; see the log of its relay");
            }
            Stage::Asking => self.give_up("no server has answered the question about the token; nothing was changed"),
            Stage::Resolving => self.give_up("Address: the host name was not resolved in time"),
            Stage::Queued => self.give_up("the node's disk is slow, and nothing was changed; try again"),
            Stage::Unsaved | Stage::Saving => self.give_up("the node's disk is slow; the change may yet be saved"),
            Stage::Watching | Stage::Done => {}
        }
    }
}

/// The next contents of the file of registrations.
struct Draft {
    all: Vec<Arc<Definition>>,
    /// IDs of the checks that have been registered again.
    renewed: Vec<String>,
    files: FileMemory,
}

impl Draft {
    fn whole(&self) -> Registrations {
        let all = self.all.iter().filter_map(|one| registration_of(one)).map(Arc::new).collect();
        Registrations::new(all, None).with_files(self.files.clone())
    }
}

/// The contents that are being saved. They may outlast their calls.
enum Save {
    /// The draft, and the number of changes that then follow the whole in the file.
    Registrations(Draft, Option<usize>),
    /// The orders, and the lines for the log.
    Orders(Vec<Maintenance>, Vec<String>),
    /// A file of an agent that has stopped.
    Last,
}

/// The calls in order of arrival, and the work on the files.
#[derive(Default)]
pub(crate) struct Changes {
    calls: Vec<Call>,
    steps: VecDeque<(CallId, CallStep)>,
    saving: Option<Save>,
    /// The saves of a stopped agent that have yet to begin.
    last_saves: VecDeque<NodeOutput>,
    /// Time at which the last save of the registrations failed, and that of the orders.
    failed_at: Option<Instant>,
    orders_failed_at: Option<Instant>,
    hosts: Hosts,
    watches: Watches,
}

impl fmt::Debug for Changes {
    // Requests contain tokens.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Changes").finish_non_exhaustive()
    }
}

impl Changes {
    /// Returns the next step of a program's call. Drain the steps after every event of the agent.
    pub(crate) fn poll_step(&mut self) -> Option<(CallId, CallStep)> {
        self.steps.pop_front()
    }

    /// Returns the time at which to call [`Changes::advance`].
    pub(crate) fn due(&self, agent: Option<&Agent>) -> Option<Instant> {
        let of_watches = self.watches.due().filter(|_| self.calls.len() < ASKING_MAX);
        let of_agent = agent
            .into_iter()
            .flat_map(|agent| [self.save_at(agent), self.save_orders_at(), self.hosts.due(), of_watches])
            .flatten();
        self.calls.iter().flat_map(|call| call.goes_on_at.into_iter().chain([call.deadline])).chain(of_agent).min()
    }

    /// Returns the time at which to save a change that no caller has asked for.
    fn save_at(&self, agent: &Agent) -> Option<Instant> {
        let at = match self.failed_at {
            Some(failed_at) => Some(failed_at + SAVE_RETRY),
            None if !self.hosts.has_unsaved() => agent.checks().outdated_at(),
            None => Some(Instant::ZERO),
        };
        at.filter(|_| self.saving.is_none())
    }

    fn save_orders_at(&self) -> Option<Instant> {
        self.orders_failed_at.map(|at| at + SAVE_RETRY).filter(|_| self.saving.is_none())
    }

    fn enqueue(&mut self, change: Change, deadline: Instant, refusal: Option<String>) {
        let stage = if refusal.is_some() { Stage::Done } else { Stage::Queued };
        self.calls.push(Call { change, stage, deadline, goes_on_at: None, error: refusal });
    }

    /// Queues a program's call. Call [`Changes::advance`] next.
    pub(crate) fn on_call(&mut self, now: Instant, id: CallId, request: AgentRequest, peer: Peer) {
        let refusal = (self.calls.len() >= PROGRAM_CALLS_MAX).then(|| BUSY.to_owned());
        let program = Box::new(ProgramCall { id, request, peer, ..ProgramCall::default() });
        self.enqueue(Change::Program(program), now + PROGRAM_LIMIT, refusal);
    }

    /// Lets no read wait for a change any longer. Call [`Changes::advance`] next.
    pub(crate) fn end_waits(&mut self, now: Instant) {
        self.watches.end_all(now);
        for call in &mut self.calls {
            if let Change::Program(program) = &mut call.change {
                program.request.query.max_query_time = 0;
            }
        }
    }

    /// Queues an operator's call. Call [`Changes::advance`] next.
    pub(crate) fn on_order(&mut self, now: Instant, ticket: u64, mut request: MaintenanceRequest) {
        if request.query.namespace.is_empty() {
            request.query.namespace = "default".to_owned();
        }
        let is_full = self.calls.iter().filter(|call| call.program().is_none()).count() >= ORDER_CALLS_MAX;
        let refusal = is_full.then(|| with_status(429, "too many changes of maintenance wait on the node"));
        self.enqueue(Change::Order(ticket, Box::new(request)), now + ORDER_LIMIT, refusal);
    }

    fn position(&self, id: CallId) -> Option<usize> {
        self.calls.iter().position(|call| call.program().is_some_and(|program| program.id == id))
    }

    /// Drops a program's call. Returns its accessor for the audit if its change may still take effect.
    pub(crate) fn forget(&mut self, id: CallId) -> Option<String> {
        self.watches.remove(id);
        let at = self.position(id)?;
        let call = self.calls.remove(at);
        let may_apply = matches!(call.stage, Stage::Unsaved | Stage::Saving | Stage::Publishing);
        call.program()?.accessor.clone().filter(|_| may_apply)
    }

    /// Returns a program's call if it still waits for the servers' verdict.
    fn asking(&mut self, id: CallId) -> Option<&mut Call> {
        self.position(id).map(|at| &mut self.calls[at]).filter(|call| call.stage == Stage::Asking)
    }

    /// Handles the answer to a [`CallStep::Ask`].
    pub(crate) fn on_permissions(&mut self, id: CallId, permissions: ServicePermissions) {
        if let Some(call) = self.asking(id)
            && let Change::Program(program) = &mut call.change
        {
            program.permissions = Some(permissions);
            call.resume();
        }
    }

    /// Handles the failure of a [`CallStep::Ask`]. Returns whether the call must fail too.
    pub(crate) fn needs_permissions(&mut self, now: Instant, id: CallId, is_refused: bool) -> bool {
        let Some(call) = self.asking(id) else { return false };
        call.goes_on_at = call.goes_on_at.filter(|_| !is_refused).and(Some(now));
        call.goes_on_at.is_none()
    }

    /// Notes a reload, which may have brought new host names. Call [`Changes::advance`] next.
    pub(crate) fn on_reload(&mut self) {
        self.hosts.hasten();
    }

    /// Handles the address of a host name.
    pub(crate) fn on_resolved(
        &mut self,
        step: &mut Step<'_>,
        agent: Option<&mut Agent>,
        host: &str,
        result: Result<IpAddr, String>,
    ) {
        let address = self.hosts.on_resolved(step, host, result);
        if let Some((agent, address)) = agent.zip(address.ok()) {
            agent.on_resolved(step.now, host, address);
        }
        for call in self.calls.iter_mut().filter(|call| call.stage == Stage::Resolving) {
            if let Change::Program(program) = &mut call.change
                && program.host() == host
            {
                program.set_address(address);
                call.resume();
            }
        }
    }

    /// Handles the end of a save, whose changes then take effect.
    pub(crate) fn on_saved(&mut self, step: &mut Step<'_>, agent: Option<&mut Agent>, result: Result<(), SaveError>) {
        let Some(mut save) = self.saving.take() else { return };
        let (agent, what, failed_at) = match (&save, agent) {
            (Save::Last, _) => return last_saves::report(step, result),
            (_, None) => return,
            (Save::Registrations(..), Some(agent)) => (agent, "its registered services", &mut self.failed_at),
            (Save::Orders(..), Some(agent)) => (agent, "the change of maintenance", &mut self.orders_failed_at),
        };
        let is_news = std::mem::replace(failed_at, result.is_err().then_some(step.now)).is_none();
        if let Err(error) = result {
            let why = if let SaveError::Failed(why) = &error { why.as_str() } else { UPGRADING };
            let text = format!("the node cannot save {what}: {why}");
            for call in self.calls.iter_mut().filter(|call| call.stage == Stage::Saving) {
                match call.program() {
                    _ if error == SaveError::Upgrading => call.give_up(&text),
                    Some(program) if program.request.registers() => call.give_up(&text),
                    Some(program) if program.order.is_none() && !program.sets_check() => call.resume(),
                    _ => {}
                }
            }
            if is_news {
                step.log(Level::Error, text);
            }
            match &mut save {
                _ if error == SaveError::Upgrading => return,
                Save::Registrations(draft, _) => *draft = self.draft(step, agent, false),
                Save::Orders(..) | Save::Last => {}
            }
        }
        for call in self.calls.iter_mut().filter(|call| call.stage == Stage::Saving) {
            call.stage = Stage::Publishing;
            if call.program().is_some() {
                call.deadline = step.now + PUBLICATION_WAIT;
            }
        }
        match save {
            Save::Registrations(draft, amended) => self.adopt(step, agent, draft, amended),
            Save::Orders(orders, lines) => {
                lines.into_iter().for_each(|line| step.log(Level::Info, line));
                agent.change_checks(step.now, |checks| checks.set_orders(orders));
            }
            Save::Last => {}
        }
    }

    fn adopt(&mut self, step: &mut Step<'_>, agent: &mut Agent, draft: Draft, amended: Option<usize>) {
        let Draft { all, renewed, files } = draft;
        self.hosts.on_saved(&all);
        let Difference { put, removed } = Difference::of(agent.checks().registered(), &all);
        let added = put.iter().filter(|(old, _)| old.is_none()).map(|(_, new)| (new, "registered"));
        for (one, verb) in removed.iter().map(|old| (old, "deregistered")).chain(added).filter(|it| !it.0.is_node()) {
            let id = one.registered_id().unwrap_or_default();
            step.log(Level::Info, format!("service {verb}: service={} id={id:?} port={}", one.name, one.port));
        }
        for id in &renewed {
            let owner = |one: &&Definition| one.check(id).and(one.registered_id()).map(str::to_owned);
            let from = put.iter().filter_map(|(old, _)| old.as_ref()).chain(&removed).find_map(owner);
            if let Some((from, to)) = from.zip(put.iter().map(|(_, new)| new).find_map(owner)).filter(|it| it.0 != it.1)
            {
                step.log(
                    Level::Warn,
                    format!("a check has moved to another owner: check={id:?} from={from:?} to={to:?}"),
                );
            }
        }
        let has_changed = !put.is_empty() || !removed.is_empty();
        // A reload may have brought another default token while the draft was saved.
        let may_have_old_token = put.iter().any(|(_, new)| {
            new.program()
                .is_some_and(|it| it.token != agent.setup().default_token && it.has_default_token != Some(false))
        });
        agent.change_checks(step.now, |checks| {
            let has_other_checks = checks.saved_files.overridden != files.overridden;
            (checks.saved_files, checks.amended) = (files, amended);
            checks.register(step, &all, &renewed);
            (has_changed && !checks.unpublished.is_empty()) || has_other_checks
        });
        if may_have_old_token {
            agent.follow_default_token(step.now);
        }
    }

    /// Does the work that is possible after an event, and answers the calls that are done or overdue.
    pub(crate) fn advance(&mut self, step: &mut Step<'_>, mut agent: Option<&mut Agent>) {
        self.begin_last_save(step);
        // Many watches that end together must leave room for the programs that renew their TTLs.
        let room = if agent.is_some() { ASKING_MAX.saturating_sub(self.calls.len()) } else { usize::MAX };
        for read in self.watches.take_ended(step.now, agent.as_deref(), room) {
            self.enqueue(Change::Program(read), step.now + PROGRAM_LIMIT, None);
        }
        if let Some(agent) = agent.as_deref_mut() {
            self.hosts.refresh(step, agent.checks());
            for call in self.calls.iter_mut().filter(|call| call.goes_on_at.is_some_and(|at| at <= step.now)) {
                call.go_on(agent);
            }
            let is_due = self.save_at(agent).is_some_and(|at| at <= step.now);
            let has_waiting = self.calls.iter().any(|call| matches!(call.stage, Stage::Queued | Stage::Unsaved));
            if is_due || has_waiting || self.save_orders_at().is_some_and(|at| at <= step.now) {
                self.run_queued(step, agent, is_due);
            }
        }
        let agent = agent.as_deref();
        for call in self.calls.extract_if(.., |call| call.stage == Stage::Watching) {
            match call.change {
                Change::Program(read) if self.watches.is_full() => {
                    self.steps.push_back((read.id, CallStep::Answer(Err(BUSY.to_owned()), None)));
                }
                Change::Program(read) => self.watches.add(step.now, read),
                Change::Order(..) => {}
            }
        }
        for call in &mut self.calls {
            match (call.stage, agent) {
                (Stage::Done, _) => {}
                (Stage::Publishing, Some(agent)) if agent.is_published() => call.stage = Stage::Done,
                (Stage::Publishing, None) => call.on_overdue(),
                (_, None) => call.give_up(STOPPED),
                _ if call.deadline <= step.now => call.on_overdue(),
                _ => {}
            }
        }
        for Call { change, error, .. } in self.calls.extract_if(.., |call| call.stage == Stage::Done) {
            match change {
                Change::Program(program) => {
                    let error = error.or_else(|| program.obstacle(agent?));
                    let ProgramCall { id, json, accessor, .. } = *program;
                    self.steps.push_back((id, CallStep::Answer(error.map_or(Ok(json), Err), accessor)));
                }
                Change::Order(ticket, request) => {
                    let error = error.or_else(|| orders::obstacle(agent?, &request));
                    step.actions.push(Action::AnswerOrder { ticket, error });
                }
            }
        }
    }

    /// Begins the next save, for the file whose changes have waited longest.
    fn run_queued(&mut self, step: &mut Step<'_>, agent: &mut Agent, is_due: bool) {
        // TTL checks are set first, so that the draft has their status.
        self.advance_programs(step, agent, None, false);
        let mut waiting = self.calls.iter().filter(|call| matches!(call.stage, Stage::Queued | Stage::Unsaved));
        if waiting.next().is_some_and(|first| first.program().is_none_or(|program| program.order.is_some())) {
            self.save_orders(step, agent);
        }
        self.save_registrations(step, agent, is_due);
        self.save_orders(step, agent);
    }

    fn save_orders(&mut self, step: &mut Step<'_>, agent: &Agent) {
        if self.saving.is_some() {
            return;
        }
        let is_due = self.save_orders_at().is_some_and(|at| at <= step.now);
        let (mut all, mut lines) = (is_due.then(|| agent.checks().orders.clone()), Vec::new());
        for call in self.calls.iter_mut().filter(|call| call.stage == Stage::Queued) {
            let (before, instances) = (all.as_ref().unwrap_or(&agent.checks().orders), agent.instances());
            let changed = match &call.change {
                Change::Order(_, request) => {
                    orders::changed(before, instances, request).inspect(|_| lines.push(orders::log_line(request)))
                }
                Change::Program(program) => {
                    let Some((order, is_on)) = &program.order else { continue };
                    Ok(orders::changed_by_program(before, instances, (order, *is_on)))
                }
            };
            match changed {
                Ok(changed) => (all, call.stage) = (Some(changed), Stage::Saving),
                Err(text) => call.fail(text),
            }
        }
        if let Some(all) = all {
            step.actions.push(Action::Io(NodeOutput::SaveMaintenance(agent.setup().id.clone(), all.clone())));
            self.saving = Some(Save::Orders(all, lines));
        }
    }

    /// Returns the registrations with the changes that wait. Without `may_register`, new registrations go on waiting.
    fn draft(&mut self, step: &mut Step<'_>, agent: &mut Agent, may_register: bool) -> Draft {
        let mut draft =
            Draft { all: agent.checks().to_save(step.now), renewed: Vec::new(), files: agent.checks().files_to_save() };
        self.hosts.update(&mut draft.all);
        self.advance_programs(step, agent, Some(&mut draft), may_register);
        draft.files.overridden.retain(|id, _| draft.all.iter().any(|one| one.registered_id() == Some(id)));
        self.calls.iter_mut().filter(|call| call.stage == Stage::Unsaved).for_each(|call| call.stage = Stage::Saving);
        draft
    }

    fn save_registrations(&mut self, step: &mut Step<'_>, agent: &mut Agent, is_due: bool) {
        if self.saving.is_some() {
            return;
        }
        let draft = self.draft(step, agent, true);
        if !is_due && self.calls.iter().all(|call| call.stage != Stage::Saving) {
            return;
        }
        let (checks, node_id) = (agent.checks(), agent.setup().id.clone());
        let difference = Difference::of(checks.registered(), &draft.all);
        // After a failure, the contents of the file are unknown.
        let is_known = self.failed_at.is_none() && !checks.has_stale_saved;
        let has_same_files = !checks.has_unsaved_files() && draft.files.overridden == checks.saved_files.overridden;
        if is_known && has_same_files && difference.is_empty() {
            self.saving = Some(Save::Registrations(draft, checks.amended));
            return self.on_saved(step, Some(agent), Ok(()));
        }
        // The file is replaced once it has as many changes as records, which spreads that cost over the changes.
        let records = draft.all.len() + draft.files.ttls.len();
        let amendment = Amendment::of(&difference, [&checks.saved_files, &draft.files]).zip(checks.amended);
        let amendment = amendment.map(|(new, before)| (before + new.records(), new));
        let (amended, output) = match amendment.filter(|it| is_known && records > FEW_RECORDS && it.0 <= records) {
            Some((amended, amendment)) => (amended, NodeOutput::AmendRegistrations(amendment)),
            None => (0, NodeOutput::SaveRegistrations(node_id, draft.whole())),
        };
        step.actions.push(Action::Io(output));
        self.saving = Some(Save::Registrations(draft, Some(amended)));
    }

    fn advance_programs(
        &mut self,
        step: &mut Step<'_>,
        agent: &mut Agent,
        mut draft: Option<&mut Draft>,
        may_register: bool,
    ) {
        let may_ask = self.calls.iter().filter(|call| call.stage == Stage::Asking).count() < ASKING_MAX;
        for call in self.calls.iter_mut().filter(|call| call.stage == Stage::Queued) {
            let Change::Program(program) = &mut call.change else { continue };
            let draft = draft.as_deref_mut().filter(|_| may_register || !program.request.registers());
            let stage = program.advance(step, agent, draft).and_then(|stage| {
                match stage {
                    Stage::Asking if !may_ask => return Err(BUSY.to_owned()),
                    Stage::Asking => {
                        let (names, node_id) = (program.names.clone(), agent.setup().id.clone());
                        let question = Box::new(PermissionQuery { names, node_id, ..program.request.question() });
                        self.steps.push_back((program.id, CallStep::Ask(question)));
                        let of_read = if agent.is_cut_off { CUT_OFF_TIMEOUT } else { READ_TIMEOUT };
                        let is_read = matches!(program.request.call, AgentCall::Read(_));
                        let timeout =
                            if is_read || (program.is_own && agent.is_cut_off) { of_read } else { SERVERS_TIMEOUT };
                        let can_go_on = program.remembered_permissions(agent).is_some()
                            || (program.is_own && !program.lacks_servers);
                        call.goes_on_at = can_go_on.then_some(step.now + timeout);
                    }
                    Stage::Resolving if self.hosts.resolve(step, program.host()) => {
                        call.goes_on_at = Some(step.now + SERVERS_TIMEOUT);
                    }
                    Stage::Resolving => return Err(BUSY.to_owned()),
                    _ => {}
                }
                Ok(stage)
            });
            match stage {
                Ok(stage) => call.stage = stage,
                Err(text) => call.fail(text),
            }
        }
    }

    /// Returns the condition while one of the two files cannot be written.
    pub(crate) fn fault(&self) -> Option<Condition> {
        let cause = "services cannot be registered, and a restart would undo the latest removals and maintenances";
        let remedy = "see the log for the error, and check the space and permissions of node.state_dir";
        self.failed_at.or(self.orders_failed_at).map(|_| Condition::degraded("registrations_unsaved", cause, remedy))
    }
}
