//! A registered node: the columns that the server owns, and everything else as the agent sent it.
//!
//! Source: Nomad `nomad/structs/structs.go`.

pub(super) mod agentless;
mod changes;
mod meta;
mod names;
pub(super) mod pools;
mod purge;
pub(super) mod registration;
pub(super) mod rows;
pub(super) mod table;

use std::sync::Arc;

use crate::base::words::words;
use crate::wire::body::node::{DrainStrategy, LastDrain, NodeEvent};
use crate::wire::json::to_json;
use crate::wire::msgpack::{Decoder, Encoder, Msg};

/// Maximum number of events kept per node. The oldest are dropped.
pub(crate) const MAX_EVENTS: usize = 10;

words! {
    /// Liveness of a node's agent.
    #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
    pub enum NodeStatus {
        /// Registered, without a heartbeat since.
        #[default]
        Initializing = "initializing",
        /// Heartbeats arrive in time.
        Ready = "ready",
        /// A heartbeat was missed.
        Down = "down",
    }
    /// Returns the status as it is written on the wire.
    pub fn as_str;
    fn from_word;
}

/// A registered node.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Node {
    /// The node's ID.
    pub id: Arc<str>,
    /// Secret that authenticates the node or, once the state is converted, its digest. Never leaves the server.
    /// The value is empty only for a node without an agent.
    pub secret_id: Arc<str>,
    /// The node's name.
    pub name: Arc<str>,
    /// The node's datacenter.
    pub datacenter: Arc<str>,
    /// Name of the node's pool.
    pub node_pool: Arc<str>,
    /// The node's class.
    pub node_class: Arc<str>,
    /// Hash of the fields that schedulers compare.
    pub computed_class: Arc<str>,
    /// `ip:port` of the node's HTTP API.
    pub http_addr: Arc<str>,
    /// The attribute `nomad.version`; empty if the node has none.
    pub version: Arc<str>,
    /// Liveness of the node's agent.
    pub status: NodeStatus,
    /// Human-readable explanation of the status.
    pub status_description: Arc<str>,
    /// Time of the last status update, in seconds since the Unix epoch.
    pub status_updated_at: i64,
    /// Whether work may be placed on it.
    pub eligible: bool,
    /// Strategy of the drain in progress, if any.
    pub drain: Option<DrainStrategy>,
    /// The most recent drain, finished or not.
    pub last_drain: Option<LastDrain>,
    /// The last [`MAX_EVENTS`] events, oldest first.
    pub events: Vec<NodeEvent>,
    /// Index of the last missed heartbeat; 0 once it is ready again.
    pub last_missed_heartbeat_index: u64,
    /// Index of the last update of its allocations.
    pub last_alloc_update_index: u64,
    /// ID of the key that signed the node's identity.
    pub identity_signing_key_id: Arc<str>,
    /// Index of the node's first registration.
    pub create_index: u64,
    /// Index of the node's last change.
    pub modify_index: u64,
    /// All other fields that the agent sent, as alternating msgpack keys and values without a map header.
    pub rest: Arc<[u8]>,
    /// Number of pairs in `rest`.
    pub rest_len: usize,
}

/// Storage location of a node's field.
#[derive(Clone, Copy)]
enum FieldSource {
    /// A column of [`Node`], with the function that encodes it.
    Column(fn(&Node, &mut Encoder)),
    /// In `rest`, if the agent sent it.
    Rest,
}

use FieldSource::{Column, Rest};

/// Every field of a node that Nomad 2.0.5 knows, in its order of declaration, which is the order on the wire.
const DECLARED: [(&str, FieldSource); 34] = [
    ("ID", Column(|n, e| e.str(&n.id))),
    ("SecretID", Column(|_, e| e.str(""))),
    ("Datacenter", Column(|n, e| e.str(&n.datacenter))),
    ("Name", Column(|n, e| e.str(&n.name))),
    ("CgroupParent", Rest),
    ("HTTPAddr", Column(|n, e| e.str(&n.http_addr))),
    ("TLSEnabled", Rest),
    ("Attributes", Rest),
    ("NodeResources", Rest),
    ("ReservedResources", Rest),
    ("Links", Rest),
    ("Meta", Rest),
    ("NodeClass", Column(|n, e| e.str(&n.node_class))),
    ("NodePool", Column(|n, e| e.str(&n.node_pool))),
    ("ComputedClass", Column(|n, e| e.str(&n.computed_class))),
    ("DrainStrategy", Column(|n, e| n.drain.encode(e))),
    ("SchedulingEligibility", Column(|n, e| e.str(n.eligibility()))),
    ("Status", Column(|n, e| e.str(n.status.as_str()))),
    ("StatusDescription", Column(|n, e| e.str(&n.status_description))),
    ("IdentitySigningKeyID", Column(|n, e| e.str(&n.identity_signing_key_id))),
    ("StatusUpdatedAt", Column(|n, e| e.i64(n.status_updated_at))),
    ("Events", Column(|n, e| n.events.encode(e))),
    ("Drivers", Rest),
    ("CSIControllerPlugins", Rest),
    ("CSINodePlugins", Rest),
    ("HostVolumes", Rest),
    ("GCVolumesOnNodeGC", Rest),
    ("HostNetworks", Rest),
    ("LastDrain", Column(|n, e| n.last_drain.encode(e))),
    ("NodeMaxAllocs", Rest),
    ("LastMissedHeartbeatIndex", Column(|n, e| e.u64(n.last_missed_heartbeat_index))),
    ("LastAllocUpdateIndex", Column(|n, e| e.u64(n.last_alloc_update_index))),
    ("CreateIndex", Column(|n, e| e.u64(n.create_index))),
    ("ModifyIndex", Column(|n, e| e.u64(n.modify_index))),
];

/// Number of declared fields that are columns.
const COLUMNS: usize = {
    let (mut count, mut nth) = (0, 0);
    while nth < DECLARED.len() {
        count += matches!(DECLARED[nth].1, Column(_)) as usize;
        nth += 1;
    }
    count
};

/// Key of the flag that says whether a node is draining, derived from its strategy. Nomad 1.1 agents and all JSON forms
/// have it.
const DRAIN: &str = "Drain";

/// Returns the sort key of a field in `rest`: declared fields first, in order, then unknown ones by name. Returns
/// `None` for a field that the server owns, which is never in `rest`.
pub(super) fn rest_sort_key(key: &str) -> Option<(usize, &str)> {
    match DECLARED.iter().enumerate().find(|(_, (name, _))| *name == key) {
        Some((_, (_, Column(_)))) => None,
        Some((place, _)) => Some((place, key)),
        None => Some((DECLARED.len(), key)),
    }
}

impl Node {
    /// Returns the raw value of a field in `rest`.
    pub(crate) fn field(&self, key: &str) -> Option<&[u8]> {
        let mut d = Decoder::new(&self.rest);
        while d.bytes().ok()? != key.as_bytes() {
            d.skip().ok()?;
        }
        d.raw().ok()
    }

    /// Returns the node without what Consul's catalog lacks, such as its attributes and its events.
    pub(crate) fn as_in_catalog(&self) -> Node {
        let mut rest = Encoder::new();
        if let Some(meta) = self.field("Meta") {
            rest.str("Meta");
            rest.raw(meta);
        }
        let [node_pool, node_class, computed_class, version, status_description, identity_signing_key_id]: [Arc<str>;
            6] = Default::default();
        Node {
            node_pool,
            node_class,
            computed_class,
            version,
            status_description,
            identity_signing_key_id,
            last_drain: None,
            events: Vec::new(),
            rest_len: usize::from(!rest.out.is_empty()),
            rest: rest.out.into(),
            ..self.clone()
        }
    }

    /// Returns the entries of a field that is a map of texts, such as `Meta`.
    pub(crate) fn pairs(&self, field: &str) -> impl Iterator<Item = (&str, &str)> + use<'_> {
        let mut d = Decoder::new(self.field(field).unwrap_or_default());
        (0..d.map().ok().flatten().unwrap_or(0)).map_while(move |_| Some((d.str().ok()?, d.str().ok()?)))
    }

    /// Returns the keys and raw values of `rest`, declared ones first.
    fn rest_pairs(&self) -> impl Iterator<Item = (&str, &[u8])> {
        let mut d = Decoder::new(&self.rest);
        // `rest` was validated on registration or restore, so decoding fails only at its end.
        std::iter::from_fn(move || Some((d.str().ok()?, d.raw().ok()?)))
    }

    /// Writes the whole node as a map, every key as it came with the server's own columns in place and SecretID empty.
    pub fn encode(&self, e: &mut Encoder) {
        self.encode_map(e, false, 0);
    }

    /// Writes the node for Node.GetNode, with the field that says whether it is drained unless that is `None`.
    pub(crate) fn encode_shown(&self, is_drained: Option<bool>, e: &mut Encoder) {
        self.encode_map(e, false, usize::from(is_drained.is_some()));
        if let Some(is_drained) = is_drained {
            e.str("HoldfastDrained");
            e.bool(is_drained);
        }
    }

    /// Appends the whole node as a JSON object, as event streams carry it: fields in the order of their names, times
    /// in RFC 3339, SecretID empty, and whether it is drained.
    pub fn write_json(&self, out: &mut String) {
        let mut e = Encoder::new();
        self.encode_map(&mut e, self.field(DRAIN).is_none(), 0);
        let start = out.len();
        if to_json(&e.out, out).is_err() {
            // Registration accepts only values that have a JSON form, but a snapshot of another build might hold
            // others.
            out.truncate(start);
            out.push_str("null");
        }
    }

    fn encode_map(&self, e: &mut Encoder, add_drain: bool, more_fields: usize) {
        e.map(COLUMNS + self.rest_len + usize::from(add_drain) + more_fields);
        let mut pairs = self.rest_pairs().peekable();
        for (name, source) in DECLARED {
            match source {
                Column(write) => {
                    e.str(name);
                    write(self, e);
                }
                Rest => {
                    if let Some((_, value)) = pairs.next_if(|(key, _)| *key == name) {
                        e.str(name);
                        e.raw(value);
                    }
                }
            }
        }
        for (key, value) in pairs {
            e.str(key);
            if key == DRAIN { e.bool(self.drain.is_some()) } else { e.raw(value) }
        }
        if add_drain {
            e.str(DRAIN);
            e.bool(self.drain.is_some());
        }
    }

    /// Returns `eligible` or `ineligible`.
    pub(crate) fn eligibility(&self) -> &'static str {
        if self.eligible { "eligible" } else { "ineligible" }
    }
}
