//! Shapes of the JSON request bodies, and argument types for calls that only the HTTP API makes.
//!
//! Source: Nomad `api`, the package that its clients are written with.

use std::collections::BTreeMap;

use crate::wire::body::query::QueryOptions;
use crate::wire::body::var::{Variable, VariableLock};
use crate::wire_structs;

use super::body::Fields;
use super::body::Shape;
use super::body::Shape::{Any, Bool, Delay, Duration, Exact, Guard, List, Map, Skipped, Struct, Text, Time, Unsigned};

/// The index that an object must have for a check-and-set write to succeed.
const CHECK_INDEX: Shape = Guard(&Unsigned);

const LOCK: Fields = &[("ID", Guard(&Text)), ("TTL", Duration), ("LockDelay", Delay)];

/// A variable, including the fields of lock operations.
pub(super) const VARIABLE: Fields = &[
    ("Namespace", Text),
    ("Path", Text),
    ("Lock", Struct(LOCK)),
    ("CreateIndex", Unsigned),
    ("ModifyIndex", CHECK_INDEX),
    ("Items", Map(&Text)),
    ("Fence", Guard(&Unsigned)),
];

/// A variable in a transaction. Read-only fields are accepted and ignored, so the result of a read can be sent back.
const WRITTEN_VARIABLE: Fields = &[
    ("Namespace", Guard(&Text)),
    ("Path", Guard(&Text)),
    ("Lock", Exact(LOCK)),
    ("ModifyIndex", CHECK_INDEX),
    ("Items", Map(&Guard(&Text))),
    ("CreateIndex", Skipped),
    ("CreateTime", Skipped),
    ("ModifyTime", Skipped),
];

/// The operations of a transaction. Nomad's clients never send them, so unknown fields can be rejected.
pub(super) const OPS: Shape =
    List(&Exact(&[("Op", Guard(&Text)), ("Var", Exact(WRITTEN_VARIABLE)), ("Fence", Guard(&Unsigned))]));

/// The body of a transaction.
pub(super) const TXN: Shape = Exact(&[("Ops", OPS)]);

/// A token.
pub(super) const TOKEN: Fields = &[
    ("AccessorID", Text),
    ("SecretID", Text),
    ("Name", Text),
    ("Type", Text),
    ("Policies", List(&Text)),
    ("Roles", List(&Struct(&[("ID", Text), ("Name", Text)]))),
    ("Global", Bool),
    ("CreateTime", Time),
    ("ExpirationTime", Time),
    ("ExpirationTTL", Duration),
    ("CreateIndex", Unsigned),
    ("ModifyIndex", CHECK_INDEX),
];

/// A policy.
pub(super) const POLICY: Fields = &[
    ("Name", Text),
    ("Description", Text),
    ("Rules", Text),
    ("JobACL", Any),
    ("CreateIndex", Unsigned),
    ("ModifyIndex", CHECK_INDEX),
];

/// A role.
pub(super) const ROLE: Fields = &[
    ("ID", Text),
    ("Name", Text),
    ("Description", Text),
    ("Policies", List(&Struct(&[("Name", Text)]))),
    ("CreateIndex", Unsigned),
    ("ModifyIndex", CHECK_INDEX),
];

/// The secret to give to the bootstrap token.
pub(super) const BOOTSTRAP: Fields = &[("BootstrapSecret", Text)];

/// A one-time token's secret.
pub(super) const EXCHANGE: Fields = &[("OneTimeSecretID", Text)];

/// A request for a node introduction token.
pub(super) const INTRODUCTION: Fields = &[("TTL", Duration), ("NodeName", Text), ("NodePool", Text)];

/// A namespace.
pub(super) const NAMESPACE: Fields = &[
    ("Name", Text),
    ("Description", Text),
    ("Quota", Text),
    ("Capabilities", Any),
    ("NodePoolConfiguration", Any),
    ("VaultConfiguration", Any),
    ("ConsulConfiguration", Any),
    ("Meta", Map(&Text)),
    ("CreateIndex", Unsigned),
    ("ModifyIndex", CHECK_INDEX),
    ("RequiredExtraClaims", Any),
    ("OptionalExtraClaims", Any),
];

/// A node pool.
pub(super) const NODE_POOL: Fields = &[
    ("Name", Text),
    ("Description", Text),
    ("Meta", Map(&Text)),
    ("NodeIdentityTTL", Duration),
    ("SchedulerConfiguration", Any),
    ("Hash", Skipped),
    ("CreateIndex", Unsigned),
    ("ModifyIndex", CHECK_INDEX),
];

/// A drain.
pub(super) const DRAIN: Fields = &[
    ("DrainSpec", Struct(&[("Deadline", Duration), ("IgnoreSystemJobs", Bool)])),
    ("MarkEligible", Bool),
    ("Meta", Map(&Text)),
];

/// A node's scheduling eligibility.
pub(super) const ELIGIBILITY: Fields = &[("NodeID", Text), ("Eligibility", Text)];

/// A node's metadata.
pub(super) const NODE_META: Fields = &[("NodeID", Text), ("Meta", Map(&Text))];

/// A body that only names a node.
pub(super) const NODE_ONLY: Fields = &[("NodeID", Text)];

/// The autopilot configuration.
pub(super) const AUTOPILOT: Fields = &[
    ("CleanupDeadServers", Bool),
    ("LastContactThreshold", Duration),
    ("ServerStabilizationTime", Duration),
    ("MaxTrailingLogs", Unsigned),
    ("MinQuorum", Unsigned),
    ("EnableRedundancyZones", Bool),
    ("DisableUpgradeMigration", Bool),
    ("EnableCustomUpgrades", Bool),
    ("ModifyIndex", CHECK_INDEX),
];

/// The scheduler's configuration.
pub(super) const SCHEDULER: Fields = &[
    ("SchedulerAlgorithm", Text),
    (
        "PreemptionConfig",
        Struct(&[
            ("SystemSchedulerEnabled", Bool),
            ("SysBatchSchedulerEnabled", Bool),
            ("BatchSchedulerEnabled", Bool),
            ("ServiceSchedulerEnabled", Bool),
        ]),
    ),
    ("MemoryOversubscriptionEnabled", Bool),
    ("RejectJobRegistration", Bool),
    ("PauseEvalBroker", Bool),
    ("NodeLimitForFeasibilityChecks", Unsigned),
    ("ModifyIndex", CHECK_INDEX),
];

/// A prefix search, used for shell completion.
pub(super) const SEARCH: Fields = &[("Prefix", Text), ("Context", Text), ("Namespace", Text), ("Region", Text)];

/// A request to open a session.
pub(super) const SESSION: Fields = &[("TTL", Duration), ("Name", Text)];

wire_structs! {
    /// The body of a write to a variable.
    pub struct PutBody {
        /// The fence, where the reply to an earlier write shows it.
        fence: u64 = "Fence",
        ..var: Variable,
    }
    /// Body of a drain.
    pub struct DrainBody {
        /// `nil` ends the drain.
        drain_spec: Option<DrainSpec> = "DrainSpec",
        /// Makes the node eligible when the drain ends.
        mark_eligible: bool = "MarkEligible",
        /// Kept in LastDrain.
        meta: BTreeMap<String, String> = "Meta",
    }
    /// Parameters of a drain.
    pub struct DrainSpec {
        /// The drain's deadline, in nanoseconds.
        deadline: i64 = "Deadline",
        /// Leaves system jobs alone.
        ignore_system_jobs: bool = "IgnoreSystemJobs",
    }
    /// Body of a lock renewal: only the variable's fields that a renewal needs.
    pub struct RenewBody {
        /// The namespace; empty for the request's.
        namespace: String = "Namespace",
        /// The lock.
        lock: Option<VariableLock> = "Lock",
    }
    /// Body of a search.
    pub struct SearchBody {
        /// The prefix to search for.
        prefix: String = "Prefix",
        /// The kind of object to search.
        context: String = "Context",
        /// The namespace to search.
        namespace: String = "Namespace",
        /// The region to search.
        region: String = "Region",
    }
    /// Arguments of Agent.Host.
    pub struct HostRequest {
        /// ID of the node to ask.
        node_id: String = "NodeID",
        /// Name or ID of the server to ask, or `leader`.
        server_id: String = "ServerID",
        ..query: QueryOptions,
    }
    /// Arguments of NodeMeta.Apply.
    pub struct NodeMetaApplyRequest {
        /// ID of the node.
        node_id: String = "NodeID",
        /// The metadata to set; a nil value removes its key.
        meta: BTreeMap<String, Option<String>> = "Meta",
        ..query: QueryOptions,
    }
}
