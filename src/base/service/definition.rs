//! The definitions of instances and checks, which the configuration and Consul's API both produce.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use super::{Check, Extras, Probe, Service, UNCHECKED};
use crate::base::secret::Token;
use crate::base::words::words;

words! {
    /// The status of a check. Of several, the greatest decides. A status's position is its encoding.
    #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
    pub(crate) enum CheckStatus {
        #[default]
        Passing = "passing",
        /// The instance still gets traffic.
        Warning = "warning",
        Critical = "critical",
    }
    /// Returns the word for the status, which is Consul's too.
    pub(crate) fn as_str;
    fn parse;
}

/// The way in which a check gets its status.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum CheckKind {
    Probe(Check),
    /// A program reports the status, which becomes critical if no report follows within this time.
    Ttl(Duration),
    /// The check follows those of the registered instance with this ID, or those of the node if the ID is empty.
    Alias {
        instance: String,
        /// The token that has registered the check, and must be able to read the instance. A check of a file needs
        /// none.
        token: Option<Token>,
        /// The service that the token may read by the last verdict, which is saved for a start without servers. It is
        /// empty after a denial.
        readable: Option<String>,
    },
    /// The check follows another node and, unless the ID is empty, one of its instances. The servers know their status.
    RemoteAlias {
        node: String,
        instance: String,
        /// The token that has registered the check, with which the agent asks. A check of a file has the node's.
        token: Option<Token>,
    },
    /// A program has begun a maintenance with this reason. The check is critical.
    Maintenance(String),
    /// A check of a file cannot run, for this reason. The check is critical.
    Unserved(String),
}

impl CheckKind {
    /// Gives an alias the token of its caller, and makes it a local one if it names the node `own`.
    pub(crate) fn on_node(self, own: &str, token: Option<Token>) -> CheckKind {
        match self {
            CheckKind::RemoteAlias { node, instance, .. } if !node.eq_ignore_ascii_case(own) => {
                CheckKind::RemoteAlias { node, instance, token }
            }
            CheckKind::RemoteAlias { instance, .. } | CheckKind::Alias { instance, .. } => {
                CheckKind::Alias { instance, token, readable: None }
            }
            other => other,
        }
    }
}

/// A check of an instance or of a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct CheckDefinition {
    /// The ID and the name; each is empty for the default.
    pub(crate) id: String,
    pub(crate) name: String,
    pub(crate) notes: String,
    pub(crate) kind: CheckKind,
    /// Number of consecutive failed probes from which the check has a warning until it is critical; 0 for none.
    pub(crate) failures_before_warning: u32,
    /// Time for which the check may be critical before its instance is removed.
    pub(crate) remove_after: Option<Duration>,
    pub(crate) saved: SavedResult,
    /// The accessor of the token that has registered a check of the node. It is empty for the agent's own token.
    pub(crate) registrant: String,
    /// The interval and the timeout as Consul shows them, which is as they were given. Both are empty for a probe of TOML.
    pub(crate) shown_times: [String; 2],
    /// The length at which an output is cut, if the check asks for less than the usual one; otherwise 0.
    pub(crate) output_bytes_max: u32,
}

/// The result with which a check begins. That of a TTL check is saved whenever it is published.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct SavedResult {
    /// `None` if the check has no status until it has been probed.
    pub(crate) status: Option<CheckStatus>,
    /// The output of a TTL check that does not pass.
    pub(crate) output: String,
    /// The last renewal of a TTL, in milliseconds since the Unix epoch; 0 if it is unknown.
    pub(crate) renewed_at: i64,
}

impl CheckDefinition {
    pub(crate) fn new(kind: CheckKind) -> CheckDefinition {
        let (id, name, notes, failures_before_warning, remove_after, saved, registrant) = Default::default();
        let (shown_times, output_bytes_max) = Default::default();
        CheckDefinition {
            id,
            name,
            notes,
            kind,
            failures_before_warning,
            remove_after,
            saved,
            registrant,
            shown_times,
            output_bytes_max,
        }
    }

    pub(crate) fn probe(&self) -> Option<&Check> {
        if let CheckKind::Probe(check) = &self.kind { Some(check) } else { None }
    }

    /// Returns the program that the check runs, followed by its arguments.
    pub(crate) fn command(&self) -> Option<&[String]> {
        if let Probe::Command(command) = &self.probe()?.probe { Some(command) } else { None }
    }

    /// Returns the check as one that cannot run.
    pub(crate) fn unserved(self, why: &str) -> CheckDefinition {
        CheckDefinition { kind: CheckKind::Unserved(why.to_owned()), ..self }
    }

    /// Returns the critical check that takes the place of those which a file has for the instance with this ID.
    pub(crate) fn stand_in(owner: &str, why: String) -> CheckDefinition {
        CheckDefinition { id: format!("{UNCHECKED}{owner}"), ..CheckDefinition::new(CheckKind::Unserved(why)) }
    }

    pub(crate) fn ttl(&self) -> Option<Duration> {
        if let CheckKind::Ttl(ttl) = self.kind { Some(ttl) } else { None }
    }

    pub(crate) fn alias(&self) -> Option<&str> {
        if let CheckKind::Alias { instance, .. } = &self.kind { Some(instance) } else { None }
    }

    /// Takes what the agent has saved about the check that this one replaces.
    pub(crate) fn inherit(&mut self, old: &CheckDefinition) {
        self.saved = old.saved.clone();
        if let CheckKind::Alias { instance, token, .. } = &self.kind
            && let CheckKind::Alias { instance: old_instance, token: old_token, .. } = &old.kind
            && (instance, token) == (old_instance, old_token)
        {
            self.kind = old.kind.clone();
        }
    }

    pub(crate) fn is_remote_alias(&self) -> bool {
        matches!(self.kind, CheckKind::RemoteAlias { .. })
    }

    pub(crate) fn is_maintenance(&self) -> bool {
        matches!(self.kind, CheckKind::Maintenance(_))
    }
}

/// The origin of an instance, which decides who may change it and which token publishes it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) enum Source {
    #[default]
    Configuration,
    /// One of Consul's files. Such an instance is configured, but is published like a program's: with the node's token,
    /// or else with the one in the file.
    ConsulFile(Program),
    Program(Program),
}

/// The properties that an instance has only if a program has registered it, or one of Consul's files defines it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Program {
    /// Identifies the instance on its machine. See [`Definition::is_node`] for the empty one.
    pub(crate) id: String,
    pub(crate) extras: Extras,
    pub(crate) meta: BTreeMap<String, String>,
    /// The secret and the accessor of the token that registered the instance.
    pub(crate) token: Token,
    pub(crate) accessor: String,
    /// Whether that token stands for the agent's default one. `None` until the agent has compared a stored one.
    pub(crate) has_default_token: Option<bool>,
}

/// An instance on this machine.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Definition {
    pub(crate) source: Source,
    pub(crate) namespace: String,
    pub(crate) name: String,
    /// `None` for the machine's address towards the servers.
    pub(crate) address: Option<IpAddr>,
    /// 0 if the service has no port.
    pub(crate) port: u16,
    pub(crate) tags: Vec<String>,
    pub(crate) checks: Vec<CheckDefinition>,
}

impl Definition {
    /// Returns the values that tell a configured instance from the others on its node.
    pub(crate) fn identity(&self) -> (&str, &str, Option<IpAddr>, u16) {
        (&self.namespace, &self.name, self.address, self.port)
    }

    pub(crate) fn program(&self) -> Option<&Program> {
        if let Source::Program(program) = &self.source { Some(program) } else { None }
    }

    /// Like [`Definition::program`], and also for an instance of Consul's files.
    pub(crate) fn details(&self) -> Option<&Program> {
        if let Source::Program(it) | Source::ConsulFile(it) = &self.source { Some(it) } else { None }
    }

    /// Returns the ID that a program or one of Consul's files has given the instance.
    pub(crate) fn registered_id(&self) -> Option<&str> {
        self.details().map(|program| program.id.as_str())
    }

    /// Whether this is no instance, but holds the checks and the maintenance that programs have given the node itself.
    pub(crate) fn is_node(&self) -> bool {
        self.registered_id() == Some("")
    }

    /// Returns the number in an ID that this instance gives its unnamed checks, which is 0 for an only check. The
    /// instances `a` and `a:1` can generate the same ID.
    pub(crate) fn default_check_number(&self, check_id: &str) -> Option<u16> {
        match check_id.strip_prefix("service:")?.strip_prefix(self.registered_id()?)? {
            "" => Some(0),
            rest => rest.strip_prefix(':')?.parse().ok().filter(|number| *number > 0),
        }
    }

    /// Returns the checks of a file's instance that run beside those of the program's which has taken its place. A TTL
    /// check becomes the program's instead, since programs renew it.
    pub(crate) fn checks_beside<'a>(&'a self, other: &'a Definition) -> impl Iterator<Item = &'a CheckDefinition> {
        self.checks.iter().filter(|check| check.ttl().is_none() && other.check(&check.id).is_none())
    }

    /// Returns the check that has been given this ID.
    pub(crate) fn check(&self, id: &str) -> Option<&CheckDefinition> {
        self.checks.iter().find(|check| !id.is_empty() && check.id == id)
    }
}

impl From<Service> for Definition {
    fn from(Service { namespace, name, address, port, tags, check }: Service) -> Definition {
        let checks = check.into_iter().map(CheckKind::Probe).map(CheckDefinition::new).collect();
        Definition { source: Source::Configuration, namespace, name, address, port, tags, checks }
    }
}

/// Returns the IDs of the instances whose aliases lead into a circle, in which their status would never settle.
pub(crate) fn in_alias_circles<'a>(all: impl Iterator<Item = &'a Definition>) -> BTreeSet<&'a str> {
    fn aliased(one: &Definition) -> impl Iterator<Item = &str> {
        one.checks.iter().filter_map(CheckDefinition::alias).filter(|id| !id.is_empty())
    }
    // Each link is a target and the ID that follows it. An ID settles once all its targets have.
    let links: BTreeSet<(&str, &str)> =
        all.flat_map(|one| aliased(one).filter_map(|target| Some((target, one.registered_id()?)))).collect();
    let mut open: BTreeMap<&str, usize> = BTreeMap::new();
    links.iter().for_each(|(_, id)| *open.entry(id).or_default() += 1);
    let mut settled: BTreeSet<&str> = links.iter().map(|link| link.0).filter(|it| !open.contains_key(it)).collect();
    while let Some(target) = settled.pop_first() {
        for (_, id) in links.range((target, "")..).take_while(|(other, _)| *other == target) {
            let left = open.entry(id).or_default();
            *left -= 1;
            settled.extend((*left == 0).then_some(*id));
        }
    }
    open.into_iter().filter(|(_, left)| *left > 0).map(|(id, _)| id).collect()
}
