//! Events for event streams. Applying an entry produces them, and the server keeps them in a bounded buffer.

use std::sync::Arc;

use smallvec::SmallVec;

use crate::base::id::Index;
use crate::state::State;
use crate::state::acl::{Policy, Token};
use crate::state::node::Node;
use crate::state::service::Instance;
use crate::state::var::Var;
use crate::state::weight::Weight;
use crate::wire::json::to_json;
use crate::wire::msgpack::owned;

/// The topic of node events.
pub(crate) const TOPIC_NODE: &str = "Node";
/// A node was registered, again or for the first time.
pub(crate) const NODE_REGISTRATION: &str = "NodeRegistration";
/// A node was removed.
pub(crate) const NODE_DEREGISTRATION: &str = "NodeDeregistration";
/// A node was made eligible or not.
pub(crate) const NODE_ELIGIBILITY: &str = "NodeEligibility";
/// A drain was set, changed, ended or completed.
pub(crate) const NODE_DRAIN: &str = "NodeDrain";
/// A node's status changed, or its agent reported an event.
pub(crate) const NODE_STREAM_EVENT: &str = "NodeStreamEvent";

/// The topic of variable and lock events.
pub(crate) const TOPIC_VARIABLE: &str = "Variable";
/// A variable was written, removed, locked or unlocked.
pub(crate) const VARIABLE_UPDATED: &str = "VariableUpdated";
/// The topic of tokens.
pub(crate) const TOPIC_ACL_TOKEN: &str = "ACLToken";
/// A token was written.
pub(crate) const ACL_TOKEN_UPSERTED: &str = "ACLTokenUpserted";
/// A token was removed.
pub(crate) const ACL_TOKEN_DELETED: &str = "ACLTokenDeleted";
/// The topic of policies.
pub(crate) const TOPIC_ACL_POLICY: &str = "ACLPolicy";
/// A policy was written.
pub(crate) const ACL_POLICY_UPSERTED: &str = "ACLPolicyUpserted";
/// A policy was removed.
pub(crate) const ACL_POLICY_DELETED: &str = "ACLPolicyDeleted";

/// The topic of services.
pub(crate) const TOPIC_SERVICE: &str = "Service";
/// An instance became listed, or changed while it is listed.
pub(crate) const SERVICE_REGISTRATION: &str = "ServiceRegistration";
/// A listed instance was removed, or is no longer listed.
pub(crate) const SERVICE_DEREGISTRATION: &str = "ServiceDeregistration";

/// The events of one entry. There is usually one, which needs no allocation.
pub(crate) type Events = SmallVec<Event, 1>;

/// One event of one entry.
#[derive(Clone, Debug, PartialEq)]
pub struct Event {
    /// The topic, such as `Node`.
    pub topic: &'static str,
    /// The event type, such as `NodeRegistration`.
    pub kind: &'static str,
    /// ID of the affected object.
    pub key: Arc<str>,
    /// Other keys that a filter may name.
    pub filter_keys: Vec<Arc<str>>,
    /// The object's namespace; empty if it has none.
    pub namespace: Arc<str>,
    /// The affected object.
    pub payload: Payload,
}

/// The object that an event is about. It is rendered as JSON only on demand: most events are never read, and rendering
/// costs more than applying the entry.
#[derive(Clone, Debug, PartialEq)]
pub enum Payload {
    /// A node at the time of the event.
    Node(Arc<Node>),
    /// A variable at the time of the event (before it, for a deletion), and whether it was deleted. Its items are never
    /// shown.
    Variable(Arc<Var>, bool),
    /// A token, shown without its secret.
    Token(Arc<Token>),
    /// A policy.
    Policy(Arc<Policy>),
    /// An instance of a service, as it was last listed.
    Service(Arc<Instance>),
}

impl Payload {
    /// Renders the payload as JSON, without secrets: `{"Node":{...}}`.
    pub fn json(&self) -> String {
        // About what the payload of a small node takes.
        let mut json = String::with_capacity(4096);
        match self {
            Payload::Node(node) => {
                json.push_str("{\"Node\":");
                node.write_json(&mut json);
            }
            Payload::Variable(var, deleted) => {
                json.push_str("{\"Metadata\":");
                var.write_json(&mut json);
                json.push_str(if *deleted { ",\"Deleted\":true" } else { ",\"Deleted\":false" });
            }
            Payload::Token(token) => {
                json.push_str("{\"ACLToken\":");
                token.write_json(&mut json);
            }
            Payload::Policy(policy) => {
                json.push_str("{\"ACLPolicy\":");
                policy.write_json(&mut json);
            }
            Payload::Service(instance) => {
                json.push_str("{\"Service\":");
                let written = to_json(&owned(|e| instance.encode_registration(e)), &mut json);
                debug_assert!(written.is_ok(), "strings and numbers have a JSON form");
            }
        }
        json.push('}');
        json
    }

    /// Drops the large items of a variable, which no event shows, so that the payload does not keep them in memory.
    pub(crate) fn drop_items(&mut self) {
        /// Size up to which items cost less than a copy of their variable.
        const SMALL_BYTES: usize = 256;
        if let Payload::Variable(var, _) = self
            && var.encrypted.as_ref().is_some_and(|encrypted| encrypted.bytes.0.len() > SMALL_BYTES)
        {
            Arc::make_mut(var).encrypted = None;
        }
    }

    /// Estimates the bytes of memory that the payload keeps alive.
    pub fn held_bytes(&self) -> usize {
        match self {
            Payload::Node(node) => node.held_bytes(),
            // The variable's items are freed with the last that shares them.
            Payload::Variable(var, _) => 512 + var.encrypted.as_ref().map_or(0, |encrypted| encrypted.bytes.0.len()),
            Payload::Token(token) => 1024 + token.weight(),
            Payload::Policy(policy) => 1024 + policy.weight(),
            Payload::Service(instance) => 512 + instance.tag_bytes() + instance.weight(),
        }
    }
}

impl State {
    /// Returns the last index whose entry may have produced events. A starting server has none of those events, and
    /// reports them as a gap. Every table with a topic must be listed here.
    pub(crate) fn events_index(&self) -> Index {
        let acl = [self.tokens_index(), self.policies_index(), self.roles_index()];
        [self.nodes_index(), self.vars_index(), self.services_index()].into_iter().chain(acl).fold(Index(0), Index::max)
    }
}

impl Event {
    /// Creates a node event. `node` is the node after the change, or before it for a removal.
    pub(crate) fn of_node(kind: &'static str, node: &Arc<Node>) -> Event {
        Event::global(TOPIC_NODE, kind, Arc::clone(&node.id), Payload::Node(Arc::clone(node)))
    }
    /// Creates a token event. `token` is the token after the change, or before it for a removal.
    pub(crate) fn of_token(kind: &'static str, token: &Arc<Token>) -> Event {
        Event::global(TOPIC_ACL_TOKEN, kind, token.body.accessor_id.as_str().into(), Payload::Token(Arc::clone(token)))
    }

    /// Creates a service event. As in Nomad, its filter keys are the job's ID, which is empty, and the service's name.
    pub(super) fn of_instance(kind: &'static str, instance: &Arc<Instance>) -> Event {
        let name = &instance.spec.name;
        Event {
            topic: TOPIC_SERVICE,
            kind,
            key: Arc::clone(&name.id),
            filter_keys: vec![Arc::default(), Arc::clone(&name.service)],
            namespace: Arc::clone(&name.namespace),
            payload: Payload::Service(Arc::clone(instance)),
        }
    }

    /// Creates a policy event. `policy` is the policy after the change, or before it for a removal.
    pub(crate) fn of_policy(kind: &'static str, policy: &Arc<Policy>) -> Event {
        Event::global(TOPIC_ACL_POLICY, kind, policy.body.name.as_str().into(), Payload::Policy(Arc::clone(policy)))
    }

    /// Creates an event for an object that has no namespace.
    fn global(topic: &'static str, kind: &'static str, key: Arc<str>, payload: Payload) -> Event {
        Event { topic, kind, key, filter_keys: Vec::new(), namespace: Arc::default(), payload }
    }
}
