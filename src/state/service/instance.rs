//! An instance of a service, its status, and its encodings for clients.

use std::sync::Arc;

use crate::base::service::{CheckStatus, Extras};
use crate::base::words::words;
use crate::state::node::table::{DRAIN, MARKED_INELIGIBLE};
use crate::state::node::{Node, NodeStatus};
use crate::state::weight::Weight;
use crate::wire::body::service::UNCONFIRMED;
use crate::wire::body::service::{DRAINING, FAILING, NODE_DOWN, PASSING, ServiceRegistration};
use crate::wire::body::service::{MAINTENANCE, WARNING};
use crate::wire::class::client::says_maintenance;
use crate::wire::entry::check::{CheckList, CheckRecord};
use crate::wire::entry::liveness::Contact;
use crate::wire::entry::service::{InstanceDetails, InstanceSpec};
use crate::wire::msgpack::{Encoder, Fields, Msg};

/// Growth counts in these steps, since a program that changes its role replaces a tag with a slightly longer one.
pub(super) const SIZE_STEP_BYTES: usize = 256;

/// The reason why the instances of a drained node are not listed.
pub(crate) const DRAINED: &str = "the node was drained and has not been made eligible again";

words! {
    /// The status of an instance. Only a passing one is listed. A status's position is its number.
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    pub(crate) enum Status {
        Passing = PASSING,
        Failing = FAILING,
        NodeDown = NODE_DOWN,
        Draining = DRAINING,
    }
    /// Returns the status as it is written on the wire.
    pub(crate) fn as_str;
}

/// The way in which an instance outlasts a mass silence, with the index at which its agent was last heard.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Kept {
    #[default]
    No,
    /// The instance stays listed. Only the commands in `replay` do this.
    Listed(u64),
    /// The instance is not listed, but a lookup without a live instance returns it.
    Unconfirmed(u64),
}

impl Kept {
    pub(super) fn heard_index(self) -> Option<u64> {
        match self {
            Kept::No => None,
            Kept::Listed(index) | Kept::Unconfirmed(index) => Some(index),
        }
    }

    pub(in crate::state) fn listed_from(self) -> Option<u64> {
        self.heard_index().filter(|_| matches!(self, Kept::Listed(_)))
    }

    /// Returns this value with another index.
    pub(super) fn with_index(self, index: u64) -> Kept {
        match self {
            Kept::No => Kept::No,
            Kept::Listed(_) => Kept::Listed(index),
            Kept::Unconfirmed(_) => Kept::Unconfirmed(index),
        }
    }
}

/// The properties of a node that its instances depend on.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct NodeView {
    pub(crate) id: Arc<str>,
    pub(crate) name: Arc<str>,
    pub(crate) datacenter: Arc<str>,
    is_ready: bool,
    pub(crate) contact: Contact,
    /// Whether a drain has begun since the node was last eligible. The drain itself ends at once, because the node has
    /// no allocations to move.
    pub(super) is_drained: bool,
    /// The node's own checks.
    pub(crate) checks: CheckList,
}

impl NodeView {
    /// Returns whether the node is ready and its agent is heard.
    pub(super) fn is_live(&self) -> bool {
        self.is_ready && self.contact == Contact::Heard
    }

    /// Returns this view with another contact.
    pub(super) fn with(self, contact: Contact) -> NodeView {
        NodeView { contact, ..self }
    }

    /// Returns this view with other checks.
    pub(super) fn with_checks(self, checks: CheckList) -> NodeView {
        NodeView { checks, ..self }
    }

    /// Returns the view of a node, given whether it was drained before its last change.
    pub(super) fn of(node: &Node, was_drained: bool) -> NodeView {
        NodeView {
            id: Arc::clone(&node.id),
            name: Arc::clone(&node.name),
            datacenter: Arc::clone(&node.datacenter),
            is_ready: node.status == NodeStatus::Ready,
            contact: Contact::Heard,
            is_drained: node.drain.is_some() || (was_drained && !node.eligible),
            checks: CheckList::default(),
        }
    }

    /// Returns the view of a node that has no instances yet. Its events show whether a drain or an operator made it
    /// ineligible. If they no longer reach back that far, its last drain counts.
    pub(super) fn first_of(node: &Node) -> NodeView {
        let cause = node.events.iter().rfind(|event| event.subsystem == DRAIN || event.message == MARKED_INELIGIBLE);
        NodeView::of(node, node.last_drain.is_some() && cause.is_none_or(|event| event.subsystem == DRAIN))
    }
}

/// An instance of a service.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Instance {
    pub(crate) spec: InstanceSpec,
    /// `None` unless a program has registered the instance.
    pub(crate) details: Option<Arc<InstanceDetails>>,
    /// The instance's own checks. If only their summary is stored, the list is empty or [`CheckList::omitted`].
    pub(crate) checks: CheckList,
    pub(crate) node: Arc<NodeView>,
    /// Date at which the status began, in nanoseconds since the Unix epoch.
    pub(crate) since: i64,
    /// Date at which `spec` was written, in nanoseconds since the Unix epoch.
    pub(crate) reported_at: i64,
    pub(crate) kept: Kept,
    pub(crate) create_index: u64,
    pub(crate) modify_index: u64,
}

impl Weight for InstanceDetails {
    fn weight(&self) -> usize {
        self.meta.weight() + self.extras.as_deref().map_or(0, Extras::bytes)
    }
}

impl Weight for Instance {
    /// Counts the memory beyond [`Instance::tag_bytes`].
    fn weight(&self) -> usize {
        let meta = self.details.as_deref().map_or(0, |details| details.weight() - details.meta_bytes());
        self.spec.tags.len() * size_of::<Arc<str>>() + meta
    }
}

impl Instance {
    /// Returns whether the instance is listed without being kept.
    pub(crate) fn is_live(&self) -> bool {
        self.is_listed() && self.kept == Kept::No
    }

    /// Returns whether Consul's API may show a check of the instance that does not pass.
    pub(crate) fn is_troubled(&self) -> bool {
        !self.is_live() || self.warns()
    }

    /// Returns the ID that Consul's API shows.
    pub(crate) fn consul_id(&self) -> &str {
        self.details.as_ref().map_or(&*self.spec.name.id, |details| &details.id)
    }

    /// Returns the size of the tags and the metadata in bytes.
    pub(crate) fn tag_bytes(&self) -> usize {
        self.spec.tag_bytes() + self.details.as_deref().map_or(0, InstanceDetails::meta_bytes)
    }

    /// Returns whether the instance would take more memory with this specification, and with these details if they are
    /// given.
    pub(crate) fn is_smaller_than(&self, spec: &InstanceSpec, details: Option<&InstanceDetails>) -> bool {
        let steps = |spec: &InstanceSpec, details: Option<&InstanceDetails>| {
            let meta = details.map_or(0, |details| details.weight());
            (spec.tags.len() * size_of::<Arc<str>>() + spec.tag_bytes() + meta) / SIZE_STEP_BYTES
        };
        let stored = self.details.as_deref();
        steps(spec, details.or(stored)) > steps(&self.spec, stored)
    }

    /// Returns whether this specification is a failing one that only takes something away: the passing check, or tags.
    pub(crate) fn is_only_unlisted_by(&self, spec: &InstanceSpec) -> bool {
        let mut stored = Vec::from_iter(&self.spec.tags);
        let is_stored = |tag| stored.iter().position(|own| *own == tag).map(|at| stored.swap_remove(at)).is_some();
        let takes_away = self.spec.failure.is_none() || spec.tags.len() < self.spec.tags.len();
        spec.failure.is_some() && takes_away && spec.tags.iter().all(is_stored)
    }

    /// Returns the instance's own checks. A failure without stored checks reads as one.
    pub(crate) fn own_checks(&self) -> impl Iterator<Item = CheckRecord<'_>> {
        let has_checks = !self.checks.is_empty() && !self.checks.is_omitted();
        let is_explained = has_checks || self.node.checks.worst() == CheckStatus::Critical;
        let failure = self.spec.failure.as_deref().filter(|_| !is_explained);
        let status = Some(CheckStatus::Critical);
        let stored = self.checks.iter().filter(move |_| has_checks);
        stored.chain(failure.map(|output| CheckRecord { status, output, ..CheckRecord::default() }))
    }

    /// Returns the worst status among the checks of the instance and of its node.
    pub(crate) fn worst_check(&self) -> CheckStatus {
        if self.spec.failure.is_some() {
            CheckStatus::Critical
        } else {
            self.checks.worst().max(self.node.checks.worst())
        }
    }

    /// Whether the checks let the instance get traffic, as a warning does.
    pub(crate) fn passes_checks(&self) -> bool {
        self.worst_check() != CheckStatus::Critical
    }

    /// Whether a check of the instance or of its node warns, and none is critical.
    pub(super) fn warns(&self) -> bool {
        self.worst_check() == CheckStatus::Warning
    }

    /// Whether the instance or its node is in maintenance. Where the checks are not stored, the reason tells.
    pub(super) fn is_in_maintenance(&self) -> bool {
        let lacks_checks = self.checks.is_empty() || self.checks.is_omitted();
        self.checks.iter().chain(self.node.checks.iter()).any(|it| it.is_maintenance() && it.is_critical())
            || (lacks_checks && self.spec.failure.as_deref().is_some_and(says_maintenance))
    }

    /// Returns the state that people see.
    pub(crate) fn state(&self) -> &'static str {
        match self.status() {
            _ if self.is_unconfirmed() => UNCONFIRMED,
            Status::Passing if self.warns() => WARNING,
            Status::Failing if self.is_in_maintenance() => MAINTENANCE,
            status => status.as_str(),
        }
    }

    /// Returns the status, from the node, its drain and the checks, in this order of precedence.
    pub(crate) fn status(&self) -> Status {
        if !self.node.is_live() && self.kept.listed_from().is_none() {
            Status::NodeDown
        } else if self.node.is_drained {
            Status::Draining
        } else if !self.passes_checks() {
            Status::Failing
        } else {
            Status::Passing
        }
    }

    /// Returns whether every lookup that selects the instance returns it.
    pub(crate) fn is_listed(&self) -> bool {
        self.status() == Status::Passing
    }

    /// Returns whether a lookup returns the instance only if it has no live one.
    pub(crate) fn is_unconfirmed(&self) -> bool {
        matches!(self.kept, Kept::Unconfirmed(_))
    }

    /// Returns whether the instance is listed or unconfirmed.
    pub(crate) fn may_be_returned(&self) -> bool {
        self.is_listed() || self.is_unconfirmed()
    }

    /// Returns the status that a lookup shows, and the reason why the instance is not live or an empty string.
    /// `stands_in` is true if the instance is unconfirmed and the lookup has no live one.
    pub(crate) fn health(&self, stands_in: bool) -> (Status, &str) {
        let status = if stands_in { Status::Passing } else { self.status() };
        let reason = match status {
            Status::Passing if self.kept != Kept::No => "unconfirmed: kept while the node agents are silent",
            Status::NodeDown if self.is_unconfirmed() => "unconfirmed: only for lookups that find no live instance",
            Status::NodeDown if self.node.contact == Contact::Stopped => "the node agent has stopped",
            Status::NodeDown => "the node sends no heartbeats",
            Status::Draining => DRAINED,
            Status::Failing => self.spec.failure.as_deref().unwrap_or("a check is critical"),
            Status::Passing => "",
        };
        (status, reason)
    }

    /// Returns the host name that was given as the address, if it did not resolve. The address in `spec` is then only a
    /// placeholder, which no client may get.
    pub(crate) fn unresolved_host(&self) -> Option<&str> {
        let extras = self.details.as_deref()?.extras.as_deref()?;
        extras.is_unresolved.then_some(&*extras.host)
    }

    /// Writes the instance as a [`ServiceRegistration`].
    pub(crate) fn encode_registration(&self, e: &mut Encoder) {
        e.map(ServiceRegistration::COUNT);
        self.encode_registration_fields(e);
    }

    /// Writes the first fields of a `ServiceInstance`, with the instance's [`Instance::health`].
    pub(crate) fn encode_health_fields(&self, stands_in: bool, e: &mut Encoder) {
        let (status, reason) = self.health(stands_in);
        let texts = [("NodeName", &*self.node.name), ("Status", status.as_str()), ("Reason", reason)];
        encode_texts(&texts, e);
        e.str("Since");
        e.i64(self.since);
        self.encode_registration_fields(e);
    }

    fn encode_registration_fields(&self, e: &mut Encoder) {
        let InstanceSpec { name, address, port, tags, .. } = &self.spec;
        encode_texts(&[("ID", &*name.id), ("ServiceName", &*name.service), ("Namespace", &*name.namespace)], e);
        encode_texts(&[("NodeID", &*self.node.id), ("Datacenter", &*self.node.datacenter)], e);
        encode_texts(&[("JobID", ""), ("AllocID", "")], e);
        e.str("Tags");
        tags.encode(e);
        encode_texts(&[("Address", self.unresolved_host().unwrap_or(address))], e);
        for (key, number) in
            [("Port", u64::from(*port)), ("CreateIndex", self.create_index), ("ModifyIndex", self.modify_index)]
        {
            e.str(key);
            e.u64(number);
        }
    }
}

fn encode_texts(fields: &[(&str, &str)], e: &mut Encoder) {
    for (key, text) in fields {
        e.str(key);
        e.str(text);
    }
}
