//! Estimates the memory of the rows whose size only the size of a request limits.

use std::collections::BTreeMap;

use crate::state::State;
use crate::state::acl::{Policy, Token};
use crate::state::node::Node;
use crate::state::node::registration::Registration;
use crate::wire::body::acl::AclRole;
use crate::wire::body::namespace::Namespace;
use crate::wire::body::node::NodeEvent;
use crate::wire::body::node_pool::NodePool;

/// Memory of an entry of a map or list beyond its texts, in bytes.
const ENTRY_BYTES: usize = 96;
/// Memory of a map's first tree node, and of an event beyond its texts, in bytes.
const MAP_BYTES: usize = 576;
const EVENT_BYTES: usize = 192;
/// Memory of a policy's rules, as text and parsed, as a multiple of the text.
const RULES_COPIES: usize = 4;
/// Least weight of a node, which stands for its entries in other tables too, in bytes.
const NODE_BYTES_MIN: usize = 4096;
/// Memory of an enrolment or a join token, whose fields are all short, in bytes.
const ENROLMENT_BYTES: usize = 640;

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
    /// Returns the weight of all nodes, node pools, namespaces, policies, roles, tokens and enrolments.
    pub(crate) fn weight(&self) -> usize {
        let settings = self.node_pools.weight() + self.namespaces.weight() + self.acl.weight();
        self.node_weight() + settings + self.enrolments.row_count() * ENROLMENT_BYTES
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
