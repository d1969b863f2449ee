//! The interface between the node agent of a relay and the I/O layer.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::changes::Amendment;
use crate::base::secret::Token;
use crate::base::service::{CheckDefinition, Definition, Maintenance, Probe, Service};
use crate::wire::body::registration::formats::lacks_caller;
use crate::wire::body::registration::{OwnPermissions, Registration};

/// Everything that the agent needs to know about its machine. A reload passes a new value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeSetup {
    /// The node's ID, which a reload does not change.
    pub id: String,
    /// The node's SecretID.
    pub secret: Token,
    /// The node's name.
    pub name: String,
    /// The node's class; may be empty.
    pub class: String,
    /// The node's pool.
    pub(crate) pool: String,
    /// The operator's metadata.
    pub meta: BTreeMap<String, String>,
    /// Facts about the machine under Nomad's names, such as `kernel.name` and `unique.hostname`.
    pub(crate) attributes: BTreeMap<String, String>,
    /// Number of CPU cores.
    pub(crate) cpu_cores: u32,
    /// Sum of the clock rates of the cores, in MHz.
    pub(crate) cpu_mhz: u64,
    /// Size of the memory, in MiB.
    pub(crate) memory_mib: u64,
    /// Identifies the running kernel and the state directory. Two machines never share it,
    /// even if one is a clone of the other.
    pub(crate) boot_id: String,
    /// The token of `node.token_file`.
    pub(crate) service_token: Option<Token>,
    /// The token of `node.intro_token_file`.
    pub(crate) intro_token: Option<Token>,
    /// The token of local callers that send none, with which their instances are published; empty for none.
    pub(crate) default_token: Token,
    /// Consul's `acl.tokens.agent`; empty for none.
    pub(crate) agent_token: Token,
    /// The token with which DNS reads; empty for none.
    pub(crate) dns_token: Token,
    /// Services with at most one check, which the agent publishes beside those of the configuration.
    pub(crate) services: Vec<Service>,
    /// `node.address`, which takes the place of the machine's address towards the servers.
    pub(crate) address: Option<IpAddr>,
    /// The instances of `[[node.service]]` and of `node.services_dir`.
    pub(crate) instances: Vec<Arc<Definition>>,
    /// The node's checks, from `[[node.check]]` and from Consul's files.
    pub(crate) checks: Vec<CheckDefinition>,
    /// For each instance that has a check in a file which the agent cannot give it, by its ID, the reason.
    pub(crate) unchecked: BTreeMap<String, String>,
    /// For each of Consul's files that has checks for the node or for instances outside of it, the IDs of these owners.
    /// A skipped file has `None`.
    pub(crate) checked_by_file: BTreeMap<String, Option<BTreeSet<String>>>,
    /// A message for each file that is skipped, and for each check that cannot run.
    pub(crate) faults: Vec<String>,
    /// The first of these that concerns the whole of one of Consul's files.
    pub(crate) unread_file: Option<String>,
    /// Whether a command runs as root only because `node.command_user` is not set.
    pub(crate) runs_commands_as_root: bool,
    /// Whether commands are allowed, and would run in the whole sandbox of the agent's unit.
    pub(crate) has_sandboxed_commands: bool,
    /// The stored orders of maintenance, with which an agent starts.
    pub(crate) maintenance: Vec<Maintenance>,
}

impl NodeSetup {
    /// Returns all instances that no program has registered.
    pub(super) fn configured(&self) -> Vec<Arc<Definition>> {
        let services = self.services.iter().cloned().map(Definition::from).map(Arc::new);
        self.instances.iter().cloned().chain(services).collect()
    }
}

/// The services that programs have registered at the agent. Those that are loaded at a start come with the stored
/// permissions of the agent's own token.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Registrations(pub(crate) Saved);

/// The contents of [`Registrations`].
#[derive(Clone, Default, PartialEq, Eq)]
pub(crate) struct Saved {
    pub(crate) services: Vec<Arc<Registration>>,
    pub(crate) permissions: Option<Permissions>,
    pub(crate) files: FileMemory,
}

/// The saved facts about Consul's files. The ID of an owner is empty for the node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct FileMemory {
    /// The TTL checks that have been renewed, or no longer have the status of their file.
    pub(crate) ttls: Vec<SavedTtl>,
    /// For each file by its name, the owners outside of it to which its last good version gave a check.
    pub(super) checked: BTreeMap<String, BTreeSet<String>>,
    /// The IDs of the instances whose place a program's registration has taken, each with whether the file's checks
    /// still run.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) overridden: BTreeMap<String, bool>,
}

/// The last result of a TTL check.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SavedTtl {
    pub(super) owner: String,
    pub(crate) id: String,
    pub(super) status: String,
    pub(super) output: String,
    /// The last renewal, in milliseconds since the Unix epoch; 0 for none.
    pub(crate) renewed_at: i64,
}

impl FileMemory {
    pub(crate) fn is_empty(&self) -> bool {
        self.ttls.is_empty() && self.checked.is_empty() && self.overridden.is_empty()
    }
}

/// The services that the agent's own token may publish.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Permissions(pub(crate) Box<OwnPermissions>);

impl Registrations {
    pub(crate) fn new(services: Vec<Arc<Registration>>, permissions: Option<Permissions>) -> Registrations {
        Registrations(Saved { services, permissions, files: FileMemory::default() })
    }

    /// Adds the facts about Consul's files.
    pub(crate) fn with_files(self, files: FileMemory) -> Registrations {
        Registrations(Saved { files, ..self.0 })
    }

    /// Gives a token to each local alias that was stored without its caller: that of its instance, or else the agent's.
    /// The stored token of the node would not do, because it is that of whoever last changed any of the node's checks.
    pub(crate) fn with_alias_tokens(mut self, of_agent: Option<&Token>) -> Registrations {
        for owner in self.0.services.iter_mut().map(Arc::make_mut) {
            let token = if owner.id.is_empty() { of_agent.map_or("", |it| &it.0) } else { &owner.token };
            owner.checks.iter_mut().filter(|check| lacks_caller(check)).for_each(|check| check.set_alias_token(token));
        }
        self
    }

    /// Gives each TTL check the time that [`NodeOutput::SaveRenewals`] has stored for it, if that is later.
    pub(crate) fn with_renewals(mut self, times: &BTreeMap<String, i64>) -> Registrations {
        let checks = self.0.services.iter_mut().flat_map(|one| &mut Arc::make_mut(one).checks);
        for check in checks.filter(|check| check.ttl_millis > 0) {
            check.renewed_at = check.renewed_at.max(times.get(&check.id).copied().unwrap_or(0));
        }
        for ttl in &mut self.0.files.ttls {
            ttl.renewed_at = ttl.renewed_at.max(times.get(&ttl.id).copied().unwrap_or(0));
        }
        self
    }
}

impl std::fmt::Debug for Registrations {
    // A registration contains a token.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Registrations({})", self.0.services.len())
    }
}

/// An action that the agent asks the I/O layer to perform.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NodeOutput {
    /// Runs one probe. Answered with [`NodeInput::Probed`], at the latest soon after the timeout. A command is
    /// answered only once all its processes have ended.
    Probe {
        /// Identifies the probe in the answer.
        ticket: u64,
        /// The request to make.
        probe: Probe,
        /// Time after which the probe has failed.
        timeout: Duration,
    },
    /// Ends the probe with this ticket, whose result is no longer awaited.
    CancelProbe(u64),
    /// Asks for the machine's address towards a server. Answered with [`NodeInput::Address`].
    FindAddress {
        /// The IP address of a server to which the relay is connected.
        towards: IpAddr,
    },
    /// Samples the host's statistics. Answered with [`NodeInput::HostStats`].
    ReadHostStats,
    /// Replaces the stored maintenance of the node with this ID. Answered with [`NodeInput::MaintenanceSaved`].
    SaveMaintenance(String, Vec<Maintenance>),
    /// Replaces the stored registrations of the node with this ID. Answered with [`NodeInput::RegistrationsSaved`].
    SaveRegistrations(String, Registrations),
    /// Adds changes to the stored registrations. Answered likewise.
    AmendRegistrations(Amendment),
    /// Replaces the stored times of the TTL checks' last renewals, in milliseconds since the Unix epoch by the check's ID.
    /// It gets no answer, and need not be durable.
    SaveRenewals(BTreeMap<String, i64>),
    /// Replaces the stored permissions. It gets no answer.
    SavePermissions(Permissions),
    /// Looks up a host name. Answered with [`NodeInput::Resolved`].
    Resolve(String),
}

/// The reason why a file of the agent may not be saved.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SaveError {
    /// A successor has read the files, and would never learn of the change.
    Upgrading,
    /// The write has failed with this error, and a later one may succeed.
    Failed(String),
}

/// The result of a [`NodeOutput`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NodeInput {
    /// A probe has ended.
    Probed {
        /// Ticket of the probe.
        ticket: u64,
        /// The reason for a failure, without secrets. Its further lines are from the body of an HTTP response.
        result: Result<(), String>,
    },
    /// A command has passed.
    Passed {
        /// Ticket of the probe.
        ticket: u64,
        /// The command's output, without secrets.
        output: String,
    },
    /// A probe has ended with a warning.
    Warned {
        /// Ticket of the probe.
        ticket: u64,
        /// The reason, in the same form as that of a failure.
        output: String,
    },
    /// The machine's address towards the server, or the reason why there is none.
    Address(Result<IpAddr, String>),
    /// Nomad's `HostStats` structure as msgpack, or the reason why it cannot be read.
    HostStats(Result<Vec<u8>, String>),
    /// A new process has taken over the node. Precedes the request to stop.
    Replaced,
    /// The orders of maintenance are on disk, or the reason why they are not.
    MaintenanceSaved(Result<(), SaveError>),
    /// The registrations are on disk, or the reason why they may not be.
    RegistrationsSaved(Result<(), SaveError>),
    /// A host name, and its address or the reason why it has none.
    Resolved(String, Result<IpAddr, String>),
}
