//! The agent's state machine, which connects the checks, the registration and the publisher.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use log::Level;

use crate::agent::io::{NodeSetup, Permissions};
use crate::base::backoff::Backoff;
use crate::base::health::Condition;
use crate::base::secret::Token;
use crate::base::service::{CheckStatus, Definition, Program, Source, service_of_long_id};
use crate::base::time::Instant;
use crate::conn::Refusal;
use crate::wire::body::health::HealthCondition;
use crate::wire::body::node_agent::{Claimant, NodePingRequest};
use crate::wire::body::node_call::{AgentFields, NodeUpdateResponse};
use crate::wire::body::registration::{OwnPermissions, token_digest};
use crate::wire::entry::check::printable;
use crate::wire::methods::{self, RpcMethod};
use crate::wire::msgpack::Msg;

use super::checks::{Checks, Instance};
use super::files::FileInfo;
use super::node::{Registration, not_registered};
use super::publisher::Publisher;
use super::requests::{HostInfo, HostSettings, consul_id, long_id};
use super::step::{Action, Channel, Step, UNAVAILABLE};

/// Time after which a lookup of the address that has not been answered is repeated.
const LOOKUP_LIMIT: Duration = Duration::from_secs(10);
/// Time allowed for one attempt to remove the node.
const DEPARTURE_LIMIT: Duration = Duration::from_secs(2);
/// Maximum length of the message about a file that a health condition quotes, in bytes.
const FAULT_BYTES_MAX: usize = 220;

/// The machine's own description.
#[derive(Debug)]
struct Host {
    settings: HostSettings,
    setup: Arc<NodeSetup>,
    /// The address towards the servers; `None` until it has been found.
    address: Option<IpAddr>,
}

impl Host {
    fn info(&self) -> Option<HostInfo<'_>> {
        Some(HostInfo { settings: &self.settings, setup: &self.setup, address: self.address? })
    }
}

/// The agent of one node.
#[derive(Debug)]
pub(crate) struct Agent {
    host: Host,
    /// The name of the site, which may differ from the node's datacenter.
    pub(crate) site: String,
    lookup_at: Option<Instant>,
    /// Counts the lookups of the address that have failed in a row.
    lookups: Backoff,
    checks: Checks,
    files: FileInfo,
    registration: Registration,
    publisher: Publisher,
    /// Whether there was no leader to call at the last [`Agent::on_due`].
    pub(super) is_cut_off: bool,
}

impl Agent {
    /// Creates an agent that continues the tickets of `checks`, so that it takes no late result for its own.
    pub(crate) fn new(now: Instant, settings: HostSettings, setup: Arc<NodeSetup>, mut checks: Checks) -> Agent {
        let files = FileInfo::default();
        let of_node = checks.note_files(&setup);
        checks.configure(now, files.configured(&setup), &of_node);
        checks.set_orders(setup.maintenance.clone());
        checks.follow_default_token(now, &setup.default_token);
        Agent {
            site: settings.datacenter.clone(),
            host: Host { settings, setup, address: None },
            lookup_at: Some(now),
            lookups: Backoff::default(),
            checks,
            files,
            registration: Registration::default(),
            publisher: Publisher::new(),
            is_cut_off: false,
        }
    }

    /// Returns the agent with the permissions that an earlier process has stored.
    pub(crate) fn with_permissions(mut self, stored: Option<Permissions>) -> Agent {
        self.publisher.permissions = stored;
        self
    }

    /// Returns what the token of `node.token_file` may publish, if the servers have ever said so.
    pub(crate) fn own_permissions(&self) -> Option<&OwnPermissions> {
        let token = self.setup().service_token.as_ref().map_or("", |token| &token.0);
        self.publisher.permissions.as_ref().map(|it| &*it.0).filter(|it| it.token_digest == token_digest(token))
    }

    /// Notes whether the node is drained, as the servers have just told a program's call.
    pub(super) fn on_drain_known(&mut self, step: &mut Step<'_>, is_drained: bool) {
        if let Some(old) = self.publisher.permissions.as_ref().filter(|it| it.0.is_drained != is_drained) {
            self.publisher.store(step, OwnPermissions { is_drained, ..OwnPermissions::clone(&old.0) });
        }
    }

    pub(crate) fn node_address(&self) -> Option<IpAddr> {
        self.host.address
    }

    pub(crate) fn setup(&self) -> &NodeSetup {
        &self.host.setup
    }

    pub(crate) fn instances(&self) -> &[Instance] {
        self.checks.instances()
    }

    pub(crate) fn checks(&self) -> &Checks {
        &self.checks
    }

    /// Changes the instances or their checks. `change` returns whether to publish them, and so does this method.
    pub(crate) fn change_checks(&mut self, now: Instant, change: impl FnOnce(&mut Checks) -> bool) -> bool {
        let has_changed = change(&mut self.checks);
        if has_changed {
            self.publisher.on_checks_changed(Some(now));
        }
        has_changed
    }

    /// Returns the ID by which Consul's API shows an instance.
    pub(crate) fn consul_id(&self, instance: &Definition) -> String {
        consul_id(instance, self.setup(), self.host.address)
    }

    /// Returns the ID that the user has given the instance with this long ID, unless `id` is a given one itself.
    pub(crate) fn given_id(&self, id: &str) -> Option<&str> {
        let name = service_of_long_id(id).filter(|_| self.checks.with_id(id).is_none())?;
        let mut all = self.instances().iter().map(|one| &*one.definition);
        all.find(|one| one.name == name && long_id(one, self.setup(), self.host.address) == id)?.registered_id()
    }

    /// Returns the instance that Consul's API shows under this ID.
    pub(crate) fn shown_as(&self, id: &str) -> Option<&Instance> {
        let has_long_id = |one: &&Instance| {
            one.definition.details().is_none()
                && id.starts_with(&one.definition.name)
                && self.consul_id(&one.definition) == id
        };
        let configured = || service_of_long_id(id).and_then(|_| self.checks.by_source().0.iter().find(has_long_id));
        configured().or_else(|| self.checks.with_id(id))
    }

    /// Returns the instance of the configuration that has this ID.
    pub(crate) fn configured(&self, id: &str) -> Option<&Definition> {
        self.shown_as(id).map(|one| &*one.definition).filter(|one| one.program().is_none())
    }

    /// Returns the instance or the node to which one of Consul's files gives the check with this ID.
    pub(crate) fn owner_in_files(&self, check_id: &str) -> Option<Arc<Definition>> {
        let checks = &self.setup().checks;
        if checks.iter().any(|check| !check_id.is_empty() && check.id == check_id) {
            let (source, checks) = (Source::ConsulFile(Program::default()), checks.clone());
            return Some(Arc::new(Definition { source, checks, ..Definition::default() }));
        }
        self.checks.defining_check(check_id).map(|one| &one.definition).find(|one| one.program().is_none()).cloned()
    }

    /// Gives the instances of Consul's files the address of their host name, where `None` is the node's.
    pub(crate) fn on_resolved(&mut self, now: Instant, host: &str, address: Option<IpAddr>) {
        if self.files.set_address(&self.host.setup, host, address) {
            self.configure_checks(now);
            self.publisher.publish_now(now, false);
        }
    }

    /// Puts the instances of Consul's files into the namespace in which the servers store them.
    fn follow_namespace(&mut self, now: Instant) {
        let namespace = self.publisher.permissions.as_ref().map(|it| &it.0.namespace);
        if namespace != self.files.namespace.as_ref() {
            self.files.namespace = namespace.cloned();
            if self.setup().instances.iter().any(|one| one.details().is_some()) {
                self.configure_checks(now);
                self.publisher.on_health_changed();
            }
        }
    }

    fn configure_checks(&mut self, now: Instant) {
        let of_node = self.checks.note_files(&self.host.setup);
        self.checks.configure(now, self.files.configured(&self.host.setup), &of_node);
    }

    /// Returns the tokens that the servers may have refused in the last publication.
    pub(crate) fn refused_tokens(&self) -> Vec<Token> {
        let of_programs =
            self.checks().registered().filter_map(|one| one.program()).filter(|it| self.is_refused(&it.id));
        // A token that the servers do not know has no accessor.
        let is_unknown = self.own_permissions().is_some_and(|own| own.has_acls && own.accessor.is_empty());
        let own = self.setup().service_token.iter().filter(|_| is_unknown);
        of_programs.map(|program| &program.token).chain(own).cloned().collect()
    }

    /// Whether the servers have refused the instance with this ID in the last publication.
    pub(crate) fn is_refused(&self, id: &str) -> bool {
        self.publisher.refused_ids.contains(id)
    }

    /// Sets the health conditions of the process, which are published with the checks.
    pub(crate) fn set_conditions(&mut self, conditions: Vec<HealthCondition>) {
        self.publisher.set_conditions(conditions);
    }

    pub(crate) fn is_published(&self) -> bool {
        self.publisher.is_current()
    }

    pub(crate) fn is_holder(&self) -> bool {
        self.registration.is_holder()
    }

    pub(crate) fn sends_pings(&self) -> bool {
        self.registration.sends_pings()
    }

    /// Returns whether the servers have the present health of the instances.
    pub(crate) fn may_be_listed(&self) -> bool {
        self.is_holder() && self.publisher.is_current()
    }

    /// Returns the agent's part of a ping.
    pub(crate) fn ping(&self, leaving: bool) -> NodePingRequest {
        let Host { settings, setup, .. } = &self.host;
        NodePingRequest {
            node_id: setup.id.clone(),
            region: settings.region.clone(),
            auth_token: setup.secret.0.clone(),
            forwarded: true,
            has_published: self.may_be_listed(),
            agent: AgentFields { boot_id: setup.boot_id.clone(), leaving, ..AgentFields::default() },
            ..NodePingRequest::default()
        }
    }

    /// Sends the next heartbeat by this time at the latest.
    pub(crate) fn hasten_heartbeat(&mut self, latest: Instant) {
        self.registration.hasten_heartbeat(latest);
    }

    /// Returns the time at which to call [`Agent::on_due`]. `can_call` is true while a leader is known.
    pub(crate) fn due(&self, can_call: bool) -> Option<Instant> {
        let of_services = self.publisher.due().filter(|_| self.is_holder());
        let calls = [self.lookup_at, self.registration.due(), of_services, self.checks.alias_due()];
        calls.into_iter().flatten().filter(|_| can_call).chain(self.checks.due()).min()
    }

    /// Starts the probes, the lookup and the calls that are due.
    pub(crate) fn on_due(&mut self, step: &mut Step<'_>, can_call: bool) {
        self.is_cut_off = !can_call;
        self.follow_namespace(step.now);
        if self.checks.lacks_verdict()
            && let Some(own) = self.own_permissions().cloned()
        {
            self.checks.presume_verdicts(&own);
        }
        if self.checks.due().is_some_and(|at| at <= step.now) && self.checks.on_due(step) {
            self.publisher.on_checks_changed(None);
        }
        // A program may fail its check because the servers are down, and would not register again.
        self.checks.postpone_removals(step.now, !can_call);
        if !can_call {
            return;
        }
        if self.lookup_at.is_some_and(|at| at <= step.now) {
            self.lookup_at = Some(step.now + LOOKUP_LIMIT);
            step.actions.push(Action::FindAddress);
        }
        self.checks.ask_about_alias(step, &self.host.settings.region, self.host.setup.service_token.as_ref());
        let Some(info) = self.host.info() else { return };
        self.registration.on_due(step, info);
        if self.registration.is_holder() {
            self.publisher.on_due(step, info, &mut self.checks);
        }
    }

    /// Adopts the setup of a reload.
    pub(crate) fn configure(&mut self, now: Instant, setup: Arc<NodeSetup>) {
        self.lookup_at = Some(now);
        if setup != self.host.setup {
            self.checks.prefer_changed_files(&self.host.setup, &setup);
            self.host.setup = setup;
            self.configure_checks(now);
            self.follow_default_token(now);
            self.on_info_changed(now);
        }
    }

    /// Gives the present default token to the instances whose programs have sent none.
    pub(super) fn follow_default_token(&mut self, now: Instant) {
        let setup = Arc::clone(&self.host.setup);
        self.change_checks(now, |checks| checks.follow_default_token(now, &setup.default_token));
    }

    /// Drops Nomad's instances of a token that has logged out.
    pub(crate) fn on_logout(&mut self, now: Instant, token: &str) {
        self.checks.on_logout(now, token);
    }

    /// Postpones the probes that a short stall has delayed.
    pub(crate) fn after_gap(&mut self, now: Instant) {
        self.checks.absorb_stall(now);
    }

    /// Checks the services anew, as after a restart, because the machine has been paused.
    pub(crate) fn on_paused(&mut self, now: Instant) {
        self.checks.recheck(now);
        self.publisher.on_health_changed();
    }

    fn on_info_changed(&mut self, now: Instant) {
        if self.host.address.is_some() {
            self.registration.on_info_changed(now);
            self.publisher.publish_now(now, false);
        }
    }

    /// Looks the address up again, because a new connection to a server may follow a change of the network.
    pub(crate) fn on_connected(&mut self, now: Instant) {
        self.lookup_at = Some(now);
    }

    /// Handles the result of a lookup. After a failure, the previous address stays in use.
    pub(crate) fn on_address(&mut self, step: &mut Step<'_>, result: Result<IpAddr, String>) {
        match result.map(|address| address.to_canonical()) {
            Ok(address) => {
                self.lookup_at = None;
                self.lookups.reset();
                match self.host.address.replace(address) {
                    Some(old) if old == address => return,
                    Some(old) => step.log(Level::Info, format!("the node's address changed: from={old} to={address}")),
                    None => {}
                }
                self.on_info_changed(step.now);
            }
            Err(error) => {
                if self.lookups.failures == 0 {
                    step.log(Level::Warn, format!("the node's address cannot be found: error={error:?}"));
                }
                self.lookup_at = Some(step.back_off(&mut self.lookups, UNAVAILABLE));
            }
        }
    }

    pub(crate) fn on_probed(&mut self, step: &mut Step<'_>, ticket: u64, result: (CheckStatus, &str)) {
        if self.checks.on_probed(step, ticket, result) {
            self.publisher.on_checks_changed(None);
        }
    }

    /// Handles the result of the call in a channel.
    pub(crate) fn on_answer(&mut self, step: &mut Step<'_>, channel: Channel, result: Result<&[u8], &Refusal>) {
        if channel == Channel::Alias && self.checks.on_alias_answer(step, result) {
            self.publisher.on_checks_changed(None);
        }
        let Some(info) = self.host.info() else { return };
        match channel {
            Channel::Node => {
                if self.registration.awaits_heartbeat()
                    && let Some(reply) = result.ok().and_then(|body| NodeUpdateResponse::from_bytes(body).ok())
                {
                    self.publisher.on_revision(reply.services_revision);
                }
                if let Some(registered) = self.registration.on_answer(step, info, result) {
                    if registered.is_health_stale {
                        self.checks.revert_ttls(step.now);
                    }
                    self.publisher.publish_now(step.now, registered.is_health_stale);
                }
            }
            Channel::Leave | Channel::Alias => {}
            Channel::Services => {
                self.publisher.on_answer(step, result);
                self.checks.set_refused(step.now, &self.publisher.refused_ids);
                self.registration.on_published(step, result.map(drop));
            }
        }
    }

    /// Answers a machine that asks for the holder of the node. Returns `None` if this machine is not the holder.
    pub(crate) fn on_claim(&mut self, step: &mut Step<'_>, claimant: &Claimant) -> Option<Claimant> {
        let info = self.host.info().filter(|_| self.registration.is_holder())?;
        self.registration.on_claim(step, info, claimant);
        Some(info.claimant())
    }

    /// Tells the servers that the agent is stopping.
    pub(crate) fn announce_stop(&self, step: &mut Step<'_>) {
        if let Some(info) = self.host.info() {
            self.registration.leave(step, info);
        }
    }

    /// Returns the call that removes the node, unless the agent has never reached a server or its node is another's.
    pub(crate) fn departure(&self) -> Option<Action> {
        let body = self.host.info().filter(|_| self.sends_pings())?.departure();
        Some(Action::Call {
            channel: Channel::Leave,
            method: methods::NodeUpdateStatus::NAME,
            body,
            limit: DEPARTURE_LIMIT,
        })
    }

    /// Ends the agent. If `leaves` is true, tells the servers that no other process has taken its place. Returns the
    /// checks, without instances.
    pub(crate) fn stop(mut self, step: &mut Step<'_>, leaves: bool) -> Checks {
        if leaves {
            self.announce_stop(step);
        }
        self.checks.clear();
        self.checks
    }

    /// Returns the conditions that will last until an operator acts.
    pub(crate) fn faults(&self, now: Instant) -> Vec<Condition> {
        let of_services = self.publisher.fault().filter(|_| self.has_services_to_publish());
        let of_commands = self.setup().runs_commands_as_root.then(|| {
            let remedy = "set node.command_user to a user such as holdfast-relay, and reload";
            Condition::degraded("commands_as_root", "the commands of checks run as root", remedy)
        });
        let of_sandbox = self.setup().has_sandboxed_commands.then(|| {
            let cause =
                "the sandbox of the agent's unit hides disks from commands and stops some, so checks can be wrong";
            Condition::degraded("commands_sandboxed", cause, "run \"holdfast join\" as root; see holdfast-services(7)")
        });
        let others = [of_services, self.publisher.token.fault(), self.file_fault(), of_commands, of_sandbox];
        self.registration.fault(now).into_iter().chain(others.into_iter().flatten()).collect()
    }

    fn file_fault(&self) -> Option<Condition> {
        let (first, others) = self.setup().faults.split_first()?;
        let more = if others.is_empty() { String::new() } else { format!(" (and {} more)", others.len()) };
        let remedy = "correct the file and reload; the log names every fault";
        Some(Condition::degraded("service_files", printable(first, FAULT_BYTES_MAX) + &more, remedy))
    }

    /// Returns the conditions that may end by themselves.
    ///
    /// A condition does not begin while a deeper cause explains it, such as the lack of a leader. One that `has_begun`
    /// stays until it is over, or the log would report a recovery in the middle of an outage.
    pub(crate) fn delays(&self, can_call: bool, has_begun: impl Fn(&str) -> bool) -> Vec<Condition> {
        let of_node = match self.host.address.is_none() && self.lookups.failures > 0 {
            true => Some(not_registered("the machine's address cannot be found", "see the log for the reason")),
            false => self.registration.delay(),
        };
        let is_unexplained = can_call && of_node.is_none() && self.has_services_to_publish();
        let of_services = self.publisher.delay().filter(|_| self.publisher.fault().is_none());
        let of_services = of_services.filter(|it| is_unexplained || has_begun(it.name));
        of_node.filter(|it| can_call || has_begun(it.name)).into_iter().chain(of_services).collect()
    }

    fn has_services_to_publish(&self) -> bool {
        self.is_holder() && !self.instances().is_empty()
    }
}
