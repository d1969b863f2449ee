//! Estimates the memory of rows.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::base::id::{Index, Term};
use crate::state::acl::{Policy, Token};
use crate::state::node::Node;
use crate::state::node::registration::Registration;
use crate::state::var::usage::VarUsage;
use crate::state::{ApplyResult, State};
use crate::wire::body::acl::AclRole;
use crate::wire::body::namespace::Namespace;
use crate::wire::body::node::NodeEvent;
use crate::wire::body::node_pool::NodePool;
use crate::wire::entry::check::{CheckList, NodeReport};
use crate::wire::entry::enrolment::JoinTerms;
use crate::wire::entry::kv::{KvSessionChecks, KvSessionSpec};
use crate::wire::entry::service::{InstanceDetails, InstanceName, InstanceSpec};
use crate::wire::entry::{Command, Entry};

/// Memory of an entry of a map or list beyond its texts, in bytes.
pub(super) const ENTRY_BYTES: usize = 96;
/// Memory of a map's first tree node, and of an event beyond its texts, in bytes.
const MAP_BYTES: usize = 576;
const EVENT_BYTES: usize = 192;
/// Memory of a policy's rules, as text and parsed, as a multiple of the text.
pub(super) const RULES_COPIES: usize = 4;
/// Least weight of a node, which stands for its entries in other tables too, in bytes.
const NODE_BYTES_MIN: usize = 4096;
/// Memory of an enrolment or a join token, whose fields are all short, in bytes.
const ENROLMENT_BYTES: usize = 640;
/// Memory of any row beyond its texts, in bytes.
const ROW_BYTES: usize = 448;
/// Memory of a lock or of a hold on a key beyond its texts, with its entries in other tables, in bytes.
const LOCK_BYTES: usize = 512;
/// Memory of a service with the first tree node of its tags, and of a tag of a service, in bytes.
pub(super) const SERVICE_BYTES: usize = 3072;
pub(super) const TAG_BYTES: usize = 96;
/// Memory of an unconfirmed instance's entry in the index by address, in bytes.
pub(super) const UNCONFIRMED_BYTES: usize = 64;

/// Names a row whose size can be looked up.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Row {
    /// A variable with its lock, by namespace and path.
    Variable(Arc<str>, Arc<str>),
    /// A key of Consul.
    Key(Arc<str>),
    /// A session of Consul.
    Session(Arc<str>),
    Node(Arc<str>),
    /// A node without an agent together with its instances and checks, by its name in lower case.
    Agentless(Arc<str>),
    /// A service without its instances, by namespace and name.
    Service(Arc<str>, Arc<str>),
    /// An instance, by namespace, service and ID.
    Instance(Arc<str>, Arc<str>, Arc<str>),
    /// An enrolment with its token.
    Enrolment(Arc<str>),
    /// All node pools, namespaces, policies, roles, tokens and enrolments together.
    Settings,
}

impl Row {
    /// Returns the rows of an instance and of its service, each with its size if the instance is as given.
    pub(crate) fn of_instance(spec: &InstanceSpec, details: Option<&InstanceDetails>) -> [(Row, usize); 2] {
        let InstanceName { namespace, service, id } = spec.name.clone();
        let tags = spec.tags.len() * (size_of::<Arc<str>>() + TAG_BYTES) + spec.tag_bytes();
        let bytes = ROW_BYTES + tags + details.map_or(0, |details| details.weight());
        let instance = Row::Instance(Arc::clone(&namespace), Arc::clone(&service), id);
        [(instance, bytes), (Row::Service(namespace, service), SERVICE_BYTES)]
    }

    /// Returns the estimated memory of the row, or 0 if the state does not have it.
    pub(crate) fn bytes(&self, state: &State) -> usize {
        let stored = |usage: VarUsage| ROW_BYTES + usize::try_from(usage.bytes).unwrap_or(0);
        let bytes = match self {
            Row::Variable(namespace, path) => state.var(namespace, path).map(|var| {
                stored(VarUsage::of(var)) + var.lock.as_ref().map_or(0, |lock| LOCK_BYTES + lock.owner.len())
            }),
            Row::Key(key) => {
                state.kv(key).map(|row| stored(row.usage()) + row.session.as_ref().map_or(0, |_| LOCK_BYTES))
            }
            Row::Session(id) => state.kv_session(id).map(|session| {
                ROW_BYTES + session.spec.weight() + state.kv_session_checks(id).map_or(0, Weight::weight)
            }),
            Row::Node(id) => state.node(id).map(|node| ROW_BYTES + node.weight()),
            Row::Agentless(name) => state.agentless_node(name).map(|node| {
                let instances = state.instances_on(&node.id).map(|it| {
                    let rows = Row::of_instance(&it.spec, it.details.as_deref());
                    it.checks.weight() + rows.iter().map(|(_, bytes)| bytes).sum::<usize>()
                });
                let report = state.node_report(&node.id).map_or(0, Weight::weight);
                ROW_BYTES + node.weight() + report + instances.sum::<usize>()
            }),
            Row::Service(namespace, name) => state.service(namespace, name).map(|_| SERVICE_BYTES),
            Row::Instance(namespace, service, id) => {
                let [namespace, service, id] = [namespace, service, id].map(Arc::clone);
                let instance = state.instance(&InstanceName { namespace, service, id });
                instance.map(|it| Row::of_instance(&it.spec, it.details.as_deref())[0].1)
            }
            Row::Enrolment(id) => state.enrolment(id).map(|_| ENROLMENT_BYTES + 2 * ROW_BYTES),
            Row::Settings => {
                let rows = state.node_pools.len() + state.namespaces.len() + state.acl.row_count();
                Some(state.settings_weight() + rows * ROW_BYTES)
            }
        };
        bytes.unwrap_or(0)
    }
}

/// A row or a part of one that may be of any size.
pub(crate) trait Weight {
    /// Returns the estimated memory of the parts that vary, in bytes.
    fn weight(&self) -> usize;
}

impl Weight for BTreeMap<String, String> {
    fn weight(&self) -> usize {
        let entries: usize = self.iter().map(|(name, value)| ENTRY_BYTES + name.len() + value.len()).sum();
        if entries == 0 { 0 } else { MAP_BYTES + entries }
    }
}

impl<T: Weight> Weight for Option<T> {
    fn weight(&self) -> usize {
        self.as_ref().map_or(0, T::weight)
    }
}

impl Weight for CheckList {
    /// Counts a list's row in a snapshot, which exceeds its memory by the instance's name.
    fn weight(&self) -> usize {
        if self.is_empty() { 0 } else { ENTRY_BYTES + self.bytes() }
    }
}

impl Weight for NodeReport {
    fn weight(&self) -> usize {
        let texts = self.conditions.iter().flat_map(|one| [&one.name, &one.severity, &one.cause, &one.remedy]);
        EVENT_BYTES * (1 + self.conditions.len()) + self.checks.bytes() + texts.map(String::len).sum::<usize>()
    }
}

impl Weight for NodeEvent {
    fn weight(&self) -> usize {
        EVENT_BYTES + self.message.len() + self.subsystem.len() + self.timestamp.0.len() + self.details.weight()
    }
}

impl Weight for Node {
    fn weight(&self) -> usize {
        NODE_BYTES_MIN.max(self.held_bytes())
    }
}

impl Node {
    /// Returns the memory of the node itself, without its entries in other tables.
    pub(super) fn held_bytes(&self) -> usize {
        /// Memory of the fixed fields and the headers of allocations.
        const FIXED_BYTES: usize = 768;
        let names = [&self.id, &self.secret_id, &self.name, &self.datacenter, &self.node_pool, &self.node_class];
        let texts = [
            &self.computed_class,
            &self.http_addr,
            &self.version,
            &self.status_description,
            &self.identity_signing_key_id,
        ];
        let texts: usize = names.into_iter().chain(texts).map(|text| text.len()).sum();
        let events: usize = self.events.iter().map(Weight::weight).sum();
        let drain = self.last_drain.as_ref().map_or(0, |drain| drain.meta.weight());
        let times = self.drain.as_ref().map_or(0, |drain| drain.force_deadline.0.len() + drain.started_at.0.len());
        FIXED_BYTES + self.rest.len() + texts + events + drain + times
    }
}

impl Weight for KvSessionSpec {
    fn weight(&self) -> usize {
        self.name.len() + self.node.len() + self.ttl_text.len()
    }
}

impl Weight for KvSessionChecks {
    /// Counts the whole row, since no client lists it apart from its session.
    fn weight(&self) -> usize {
        ROW_BYTES + self.ids().map(|id| ENTRY_BYTES + id.len()).sum::<usize>()
    }
}

impl Weight for JoinTerms {
    fn weight(&self) -> usize {
        let names = self.grant.iter().flat_map(|grant| grant.policies.iter().chain(&grant.roles));
        names.map(|name| ENTRY_BYTES + name.len()).sum()
    }
}

impl Weight for NodePool {
    fn weight(&self) -> usize {
        self.name.len() + self.description.len() + self.meta.weight() + self.scheduler_configuration.0.len()
    }
}

impl Weight for Namespace {
    fn weight(&self) -> usize {
        let opaque = [
            &self.capabilities,
            &self.node_pool_configuration,
            &self.vault_configuration,
            &self.consul_configuration,
            &self.required_extra_claims,
            &self.optional_extra_claims,
        ];
        let texts = self.name.len() + self.description.len() + self.quota.len();
        texts + self.meta.weight() + opaque.iter().map(|raw| raw.0.len()).sum::<usize>()
    }
}

impl Weight for Policy {
    fn weight(&self) -> usize {
        self.body.description.len() + self.body.rules.len() * RULES_COPIES + self.body.job_acl.0.len()
    }
}

impl Weight for AclRole {
    fn weight(&self) -> usize {
        let policies = self.policies.iter().flatten().map(|link| ENTRY_BYTES + link.name.len());
        self.name.len() + self.description.len() + policies.sum::<usize>()
    }
}

impl Weight for Token {
    fn weight(&self) -> usize {
        let policies = self.body.policies.iter().flatten().map(String::len);
        let roles = self.body.roles.iter().flatten().map(|link| link.id.len() + link.name.len());
        self.body.name.len() + policies.chain(roles).map(|bytes| ENTRY_BYTES + bytes).sum::<usize>()
    }
}

impl State {
    /// Returns the weight of all nodes, settings and sessions of Consul.
    pub(crate) fn weight(&self) -> usize {
        self.node_weight() + self.settings_weight() + self.kv.session_weight + self.kv_checks_weight()
    }

    fn settings_weight(&self) -> usize {
        let settings = self.node_pools.weight() + self.namespaces.weight() + self.acl.weight() + self.queries.weight();
        settings + self.enrolments.row_count() * ENROLMENT_BYTES + self.enrolments.details.bytes()
    }

    /// Returns the state and the result that a command would give if it were the next entry.
    pub(crate) fn trial(&self, command: Command) -> (State, ApplyResult) {
        let (mut copy, entry) = (self.clone(), Entry { time_unix_nanos: self.time_unix_nanos, session: None, command });
        let applied = copy.apply(Index(self.index.0 + 1), Term::default(), &entry);
        (copy, applied.result)
    }

    /// Returns the weight of all nodes.
    pub(crate) fn node_weight(&self) -> usize {
        self.nodes.table().weight()
    }

    /// Returns whether a registration would enlarge its node. Sizes count in steps, since the attributes of an agent that
    /// restarts differ a little.
    pub(crate) fn would_enlarge_node(&self, node: &[u8]) -> bool {
        const STEP_BYTES: usize = 512;
        let Ok(new) = Registration::read(node) else { return true };
        let Some(old) = self.node(new.id) else { return true };
        let steps = |rest: usize, texts: [&str; 6]| (rest + texts.map(str::len).iter().sum::<usize>()) / STEP_BYTES;
        let (class, key) = (new.node_class, new.identity_signing_key_id);
        let texts = [new.name, new.datacenter, class, new.http_addr, new.status_description, new.version()];
        let before =
            [&old.name, &old.datacenter, &old.node_class, &old.http_addr, &old.status_description, &old.version];
        steps(new.rest().0.len() + key.len(), texts)
            > steps(old.rest.len() + old.identity_signing_key_id.len(), before.map(|text| &**text))
    }
}
