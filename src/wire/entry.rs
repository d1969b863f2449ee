//! Log entries: the leader's time, the client session that wrote the entry, and the command.
//!
//! Entries are versioned msgpack arrays. A reader skips fields that a later version has appended.
//!
//! The file is long because one table has all commands, whose tags must be consecutive.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::wire::body::acl::{AclPolicy, AclRole, AclToken, OneTimeToken};
use crate::wire::body::namespace::Namespace;
use crate::wire::body::node::{DrainStrategy, NodeEvent};
use crate::wire::body::node_pool::NodePool;
use crate::wire::body::operator::{AutopilotConfig, SchedulerConfiguration};
use crate::wire::msgpack::{DecodeError, Decoder, Encoder, Raw, Result, owned};

pub(crate) mod catalog;
pub(crate) mod check;
mod codec;
pub(crate) mod consul_acl;
pub(crate) mod consul_auth;
pub(crate) mod enrolment;
pub(crate) mod extended;
mod extras;
pub(crate) mod guarded;
pub(crate) mod history;
pub(crate) mod key;
pub(crate) mod kv;
pub(crate) mod liveness;
pub(crate) mod object;
pub(crate) mod prepared;
pub(crate) mod restore;
pub(crate) mod secret;
pub(crate) mod server;
pub(crate) mod service;
pub(crate) mod session;
pub(crate) mod site;
pub(crate) mod var;

use self::codec::commands;
use self::enrolment::{Enrolment, JoinTokenRecord, NewAuthority, Renewal};
use self::key::RootKey;
use self::kv::{KvOp, KvSessionSpec, ReencryptedKey};
use self::object::ObjectWrite;
use self::restore::{RestoreBegin, RestoreChunk, RestoreEnd};
use self::secret::{SecretCopy, WithSecrets};
use self::server::ServerRecord;
use self::service::{InstanceName, ServicesUpdate};
use self::session::{SessionOpen, SessionStamp};
use self::var::{LockName, ReencryptedVar, VarApply};

/// Version of the encoding, the first value of each entry.
pub(crate) const ENTRY_VERSION: u64 = 1;

/// One entry of the log.
#[derive(Clone, Debug, PartialEq)]
pub struct Entry {
    /// Log time at which the leader proposed the entry, in nanoseconds. Never earlier than that of the previous entry.
    /// Log time measures durations; the entry's date is this time plus the offset of the last [`Command::CalendarSet`].
    pub time_unix_nanos: i64,
    /// Session ID and sequence number, if the writer has a session (exactly-once writes; Raft dissertation, 6.3).
    pub session: Option<SessionStamp>,
    /// The change to apply.
    pub command: Command,
}

// To add a command, append a row with the next tag. `State::apply_command` then fails to compile until it has an arm
// for it. Logs outlive builds: never remove a row, or change its tag or its fields. The string, Nomad's name for the
// command if it has one, only labels the warning about a large entry.
commands! {
    /// Changes nothing. A new leader writes it as a barrier.
    0 "NoopRequestType" Noop,
    /// Adds or replaces a node (Node.Register).
    1 "NodeRegisterRequestType" NodeRegister {
        /// The node as the agent sent it: a map with all its keys, including SecretID.
        node: Raw as raw_as_bytes,
    },
    /// Changes a node's status (Node.UpdateStatus).
    2 "NodeUpdateStatusRequestType" NodeUpdateStatus {
        /// ID of the node.
        node_id: String,
        /// `initializing`, `ready` or `down`.
        status: String,
        /// An event to append, in addition to those that the change itself produces.
        event: Option<NodeEvent>,
        /// Time given by the caller, in seconds since the Unix epoch; 0 selects the entry's time.
        updated_at: i64,
        /// ID of the key that signed the identity issued with this heartbeat; empty keeps the previous ID.
        identity_signing_key_id: String,
        /// Set by the leader on heartbeat expiry: the update applies only if the node still has this ModifyIndex.
        expected_modify_index: Option<u64>,
    },
    /// Removes nodes, all or none (Node.Deregister, Node.BatchDeregister).
    3 "NodeBatchDeregisterRequestType" NodeDeregister {
        /// IDs of the nodes.
        node_ids: Vec<String>,
    },
    /// Sets or removes a drain strategy (Node.UpdateDrain).
    4 "NodeUpdateDrainRequestType" NodeUpdateDrain {
        /// ID of the node.
        node_id: String,
        /// The new strategy; `None` cancels the drain.
        strategy: Option<DrainStrategy>,
        /// Whether to make the node eligible when the strategy is removed.
        mark_eligible: bool,
        /// Metadata to store in LastDrain.
        meta: BTreeMap<String, String>,
        /// The caller, as stored in LastDrain.AccessorID.
        accessor_id: String,
    },
    /// Completes a drain that has nothing left to move: removes the strategy and adds the event `Node drain complete`.
    5 "NodeUpdateDrainRequestType" NodeDrainComplete {
        /// ID of the node.
        node_id: String,
    },
    /// Sets a node's scheduling eligibility (Node.UpdateEligibility).
    6 "NodeUpdateEligibilityRequestType" NodeUpdateEligibility {
        /// ID of the node.
        node_id: String,
        /// `eligible` or `ineligible`.
        eligibility: String,
    },
    /// Appends events to nodes (Node.EmitEvents).
    7 "UpsertNodeEventsType" NodeEmitEvents {
        /// Events by node ID.
        events: BTreeMap<String, Vec<NodeEvent>>,
    },
    /// Adds the public half of a signing key. The private half is on the servers' disks, never in the log.
    8 "RootKeyMetaUpsertRequestType" SigningKeyAdd {
        /// A UUID, the `kid` of tokens.
        key_id: String,
        /// Raw Ed25519 public key, 32 bytes.
        public_key: Vec<u8> as byte_string,
        /// Nanoseconds since the Unix epoch.
        create_time: i64,
    },
    /// Writes variables and their locks, all or none (Variables.Apply).
    9 "VarApplyStateRequestType" VarApply(body: VarApply),
    /// Sets a lock's deadline to the entry's time plus the lock's TTL (Variables.RenewLock). No index changes.
    10 "VarApplyStateRequestType" LockRenew(body: LockName),
    /// Releases expired locks, except those that have since been renewed or released. Proposed by the leader.
    11 "VarApplyStateRequestType" LocksExpire {
        /// The locks that the leader found expired.
        locks: Vec<LockName>,
    },
    /// Extends every lock's deadline to at least the entry's time plus `grace`, at most once between two renewals
    /// (R8.3). Proposed by a new leader.
    12 "VarApplyStateRequestType" LocksGrace {
        /// Grace period in nanoseconds.
        grace: i64,
    },
    /// Releases a lock regardless of its holder, without the lock delay (R8.10).
    13 "VarApplyStateRequestType" LockBreak {
        /// The variable's namespace.
        namespace: String,
        /// The variable's path.
        path: String,
    },
    /// Replaces the items of variables with the same items encrypted under another key.
    14 "VarApplyStateRequestType" VarReseal {
        /// The re-encrypted items.
        items: Vec<ReencryptedVar>,
    },
    /// Creates the first management token (ACL.Bootstrap).
    15 "ACLTokenBootstrapRequestType" AclBootstrap {
        /// The complete token.
        token: Box<AclToken> as boxed,
        /// Index of the previous bootstrap, or 0 if there was none. Any other value is refused.
        reset_index: u64,
    },
    /// Adds or replaces tokens (ACL.UpsertTokens). A known accessor keeps its secret, CreateTime and CreateIndex.
    16 "ACLTokenUpsertRequestType" AclUpsertTokens {
        /// Complete tokens, including their secrets. Indexes are set from the entry.
        tokens: Vec<AclToken>,
    },
    /// Removes tokens. Unknown ones are skipped (the handler has already refused them).
    17 "ACLTokenDeleteRequestType" AclDeleteTokens {
        /// Accessor IDs of the tokens.
        accessor_ids: Vec<String>,
    },
    /// Removes those of the tokens whose ExpirationTime has passed at the entry's date. Proposed by the leader.
    18 "ACLTokenDeleteRequestType" AclExpireTokens {
        /// Accessor IDs of the tokens.
        accessor_ids: Vec<String>,
    },
    /// Adds or replaces policies (ACL.UpsertPolicies).
    19 "ACLPolicyUpsertRequestType" AclUpsertPolicies {
        /// Complete policies. Indexes are set from the entry.
        policies: Vec<AclPolicy>,
    },
    /// Removes policies. Unknown ones are skipped.
    20 "ACLPolicyDeleteRequestType" AclDeletePolicies {
        /// Names of the policies.
        names: Vec<String>,
    },
    /// Adds or replaces roles. Only 0.1.3 and earlier propose it.
    21 "ACLRolesUpsertRequestType" AclUpsertRoles {
        /// Complete roles. Indexes are set from the entry.
        roles: Vec<AclRole>,
    },
    /// Removes roles. Unknown ones are skipped.
    22 "ACLRolesDeleteByIDRequestType" AclDeleteRoles {
        /// IDs of the roles.
        ids: Vec<String>,
    },
    /// Adds or replaces namespaces (Namespace.UpsertNamespaces).
    23 "NamespaceUpsertRequestType" NamespaceUpsert {
        /// Complete namespaces. Indexes are set from the entry.
        namespaces: Vec<Namespace>,
    },
    /// Removes namespaces, all or none (Namespace.DeleteNamespaces).
    24 "NamespaceDeleteRequestType" NamespaceDelete {
        /// Names of the namespaces.
        names: Vec<String>,
    },
    /// Removes a key from the keyring (Keyring.Delete). Refused for the newest key, and while a variable is encrypted
    /// under the key.
    25 "RootKeyMetaDeleteRequestType" RootKeyDelete {
        /// ID of the key.
        key_id: String,
    },
    /// Sets the autopilot configuration (Operator.AutopilotSetConfiguration).
    26 "AutopilotRequestType" AutopilotSet {
        /// The whole configuration.
        config: AutopilotConfig,
        /// Whether to apply it only if `config.modify_index` matches the stored configuration.
        cas: bool,
    },
    /// Sets the scheduler configuration, which is only stored and served (Operator.SchedulerSetConfiguration).
    27 "SchedulerConfigRequestType" SchedulerSet {
        /// The whole configuration.
        config: SchedulerConfiguration,
        /// Whether to apply it only if `config.modify_index` matches the stored configuration.
        cas: bool,
    },
    /// Starts restoring a snapshot.
    28 "RestoreRequestType" RestoreBegin(body: RestoreBegin),
    /// Adds bytes to the restore in progress.
    29 "RestoreRequestType" RestoreChunk(body: RestoreChunk),
    /// Finishes the restore by replacing the state with the snapshot. Proposed only with a wrong checksum, to drop
    /// an abandoned restore.
    30 "RestoreRequestType" RestoreEnd(body: RestoreEnd),
    /// Adds a key to the keyring and makes it the active key for signing and encryption (Keyring.Rotate).
    31 "RootKeyMetaUpsertRequestType" RootKeyAdd(body: RootKey),
    /// Adds a server to the servers table or updates its record. Proposed by the leader.
    32 "ServerUpsertRequestType" ServerUpsert(body: ServerRecord),
    /// Removes a server from the servers table. Proposed by the leader.
    33 "ServerUpsertRequestType" ServerRemove {
        /// ID of the server.
        id: String,
    },
    /// Makes every server compute a digest of its state at this entry, for comparison (R8.18). Proposed by the leader.
    34 "NoopRequestType" DigestMark,
    /// Opens a session (Session.Open).
    35 "SessionRequestType" SessionOpen(body: SessionOpen),
    /// Extends the deadline of an idle session (Session.KeepAlive). No index changes.
    36 "SessionRequestType" SessionKeepAlive {
        /// ID of the session.
        id: u64,
    },
    /// Closes a session (Session.Close).
    37 "SessionRequestType" SessionClose {
        /// ID of the session.
        id: u64,
    },
    /// Closes expired sessions, except those that have since been active. Proposed by the leader.
    38 "SessionRequestType" SessionsExpire {
        /// IDs of the sessions.
        ids: Vec<u64>,
    },
    /// Discards the fences of a namespace's deleted variables, at an operator's request.
    39 "VarApplyStateRequestType" FencesForget {
        /// Name of the namespace; `*` resets the global floor.
        namespace: String,
    },
    /// Adds or replaces node pools (NodePool.UpsertNodePools).
    40 "NodePoolUpsertRequestType" NodePoolUpsert {
        /// Complete pools. Indexes are set from the entry.
        pools: Vec<NodePool>,
    },
    /// Removes node pools, all or none (NodePool.DeleteNodePools).
    41 "NodePoolDeleteRequestType" NodePoolDelete {
        /// Names of the pools.
        names: Vec<String>,
    },
    /// Adds a one-time token, replacing any other for the same ACL token (ACL.UpsertOneTimeToken).
    42 "OneTimeTokenUpsertRequestType" OneTimeTokenUpsert {
        /// The complete one-time token. Indexes are set from the entry.
        token: OneTimeToken,
    },
    /// Consumes a one-time token (ACL.ExchangeOneTimeToken). Refused if the secret is unknown or the token has expired.
    43 "OneTimeTokenDeleteRequestType" OneTimeTokenTake {
        /// Secret of the one-time token.
        secret_id: String,
    },
    /// Removes expired one-time tokens (ACL.ExpireOneTimeTokens).
    44 "OneTimeTokenExpireRequestType" OneTimeTokensExpire,
    /// Sets the offset from log time to the calendar, by which later entries are dated. The leader writes it before a
    /// proposal whose date would differ from its clock.
    45 "NoopRequestType" CalendarSet {
        /// Calendar time minus log time, in nanoseconds.
        offset: i64,
    },
    /// Finishes the restore like [`Command::RestoreEnd`], but keeps the live locks and the higher fences, and raises the
    /// API index instead of lowering the snapshot's indexes.
    46 "RestoreRequestType" RestoreFinish {
        /// The restore and its checksum.
        end: RestoreEnd,
        /// Least API index of this entry.
        min_index: u64,
    },
    /// Raises the API index, and with it all later fences, after the database of the postgres engine may have lost
    /// entries. Written by the holder of the lease.
    47 "NoopRequestType" IndexRaise {
        /// Least API index of this entry.
        min_index: u64,
    },
    /// Writes or removes one policy, role or namespace, unless it has changed since the caller read it.
    48 "CheckAndSetRequestType" CheckAndSet {
        /// The ModifyIndex that the object must have, or 0 if it must not exist.
        check_index: u64,
        /// The write.
        write: ObjectWrite,
    },
    /// Records that keys are being removed, or have been. Every server sets aside the file of such a key once the
    /// keyring no longer lists it.
    49 "RootKeyMetaDeleteRequestType" KeysRetire {
        /// IDs of the keys.
        key_ids: Vec<String>,
    },
    /// Applies one operation to Consul's keys (Holdfast.KVApply).
    50 "KVSRequestType" KvApply(body: KvOp),
    /// Applies operations to Consul's keys, all or none. Only 0.1.3 and earlier propose it.
    51 "KVSRequestType" KvTxn {
        /// The operations in order. Each sees the effects of the earlier ones.
        ops: Vec<KvOp>,
    },
    /// Creates a Consul session (Holdfast.KVSessionCreate).
    52 "KVSessionRequestType" KvSessionCreate(body: KvSessionSpec),
    /// Extends a Consul session to the entry's time plus its lifetime (Holdfast.KVSessionRenew). No index changes.
    53 "KVSessionRequestType" KvSessionRenew {
        /// ID of the session.
        id: String,
    },
    /// Ends a Consul session, frees its keys and starts their lock delays (Holdfast.KVSessionDestroy).
    54 "KVSessionRequestType" KvSessionDestroy {
        /// ID of the session.
        id: String,
    },
    /// Ends expired Consul sessions, except those that have since been renewed, and removes past lock delays. Proposed
    /// by the leader.
    55 "KVSessionRequestType" KvSessionsExpire {
        /// IDs of the sessions.
        ids: Vec<Arc<str>>,
    },
    /// Like [`Command::LocksGrace`], for Consul sessions too.
    56 "KVSessionRequestType" KvGrace {
        /// Grace period in nanoseconds.
        grace: i64,
    },
    /// Replaces the values of Consul's keys with the same values encrypted under another key.
    57 "KVSRequestType" KvReseal {
        /// The re-encrypted values.
        items: Vec<ReencryptedKey>,
    },
    /// Adds, replaces and removes instances of one node (Holdfast.ServicePublish). Refused if the node's set has changed
    /// since the difference was computed.
    58 "ServiceRegistrationUpsertRequestType" ServicesUpdate(body: ServicesUpdate),
    /// Removes an instance of a service (ServiceRegistration.DeleteByID).
    59 "ServiceRegistrationDeleteByIDRequestType" ServiceDelete(body: InstanceName),
    /// Replaces every stored secret with its digest, and keeps a copy of those that the API returns. Later entries carry
    /// digests in place of secrets; one that has a secret all the same is converted when it is applied.
    60 "SecretsRequestType" SecretsConvert,
    /// Replaces copies of secrets with copies that are encrypted under another key.
    61 "SecretsRequestType" SecretsReseal {
        /// The new copies. One whose holder no longer has that secret is skipped.
        copies: Vec<SecretCopy>,
    },
    /// Applies a command that creates secrets, and stores their encrypted copies.
    62 "SecretsRequestType" WithSecrets(body: WithSecrets),
    /// Like [`Command::IndexRaise`], but also records the skipped indexes, so that a server which starts from a later
    /// snapshot knows them.
    63 "NoopRequestType" IndexSkip {
        /// Least API index of this entry.
        min_index: u64,
    },
    /// Like [`Command::AclUpsertRoles`], but refused if a role that it updates has been deleted (ACL.UpsertRoles).
    64 "ACLRolesUpsertRequestType" AclWriteRoles {
        /// The roles. Those with a CreateIndex are updates.
        roles: Vec<AclRole>,
    },
    /// Records the liveness of node agents, which unlists their instances or lists them again. Only 0.1.3 and earlier
    /// propose it.
    65 "NodeLivenessRequestType" LivenessSet {
        /// The agents whose liveness has changed.
        updates: Vec<liveness::LivenessUpdate>,
    },
    /// Removes nodes that have been down for long. Skips those that were written meanwhile, are not down or are drained.
    66 "NodeBatchDeregisterRequestType" NodesPurge {
        /// The expected ModifyIndex of each node, by ID.
        nodes: BTreeMap<String, u64>,
    },
    /// Like `LivenessSet`, also for agents that send only heartbeats. Only 0.1.3 and earlier propose it.
    67 "NodeLivenessRequestType" LivenessSetAny {
        /// The agents whose liveness has changed.
        updates: Vec<liveness::LivenessUpdate>,
    },
    /// Starts to keep tombstones of Consul's keys, unless they are kept already. The leader writes it before a key.
    68 "KVSRequestType" KvTombstonesStart,
    /// Creates a Consul session without a TTL (Holdfast.KVSessionCreate).
    69 "KVSessionRequestType" KvSessionOpen {
        /// The session. Its lifetime is ignored.
        spec: KvSessionSpec,
        /// ID of the node whose loss ends the session, if any.
        node_id: Option<Arc<str>>,
    },
    /// Like [`Command::KvTxn`], but may also read keys, and reports every operation that fails (Holdfast.KVTxn).
    70 "KVSRequestType" KvTransact {
        /// The operations in order. Each sees the effects of the earlier ones.
        ops: Vec<KvOp>,
    },
    /// Like [`Command::KvApply`] for the deletion of a prefix, of which the caller may delete some parts entirely.
    71 "KVSRequestType" KvDeleteTree {
        /// The deletion.
        op: KvOp,
        /// The prefixes under which a key is deleted even if it is newer than the check of permissions.
        permitted: Vec<String>,
    },
    /// Exempts the fences of held locks from the floors of forgotten fences, in all later writes to variables.
    72 "VarApplyStateRequestType" FencesExemptHeld,
    /// Like [`Command::ServicesUpdate`], and sets the details of instances that it puts. Both keep the other details.
    73 "ServiceRegistrationUpsertRequestType" ServicesRegister {
        /// The changes to the node's instances.
        update: ServicesUpdate,
        /// The new details, by the ID of their instance.
        details: BTreeMap<String, service::InstanceDetails>,
    },
    /// Makes a CA the cluster's own. The one before it stays trusted until its certificates have expired.
    74 "EnrolmentRequestType" AuthorityReplace(body: NewAuthority),
    /// Ends all trust in the replaced CAs, and revokes every join token.
    75 "EnrolmentRequestType" AuthoritiesRetire,
    /// Adds a join token, and removes those that expired a week ago.
    76 "EnrolmentRequestType" JoinTokenAdd {
        /// The token.
        token: JoinTokenRecord,
        /// The policy that an agent's token names. It is created unless it exists.
        policy: Option<Box<AclPolicy>> as optional_boxed,
    },
    /// Revokes a join token.
    77 "EnrolmentRequestType" JoinTokenRevoke {
        /// ID of the token.
        id: String,
    },
    /// Enrols a key, and counts the use of its join token. Only 0.1.3 and earlier propose it.
    78 "EnrolmentRequestType" Enrol {
        /// The enrolment. Its time is set from the entry.
        enrolment: Box<Enrolment> as boxed,
        /// The ACL token of an agent or a profile.
        token: Option<Box<AclToken>> as optional_boxed,
    },
    /// Records a certificate that was issued to an enrolment.
    79 "EnrolmentRequestType" EnrolmentRenew(body: Renewal),
    /// Revokes an enrolment, and removes its ACL token and its node.
    80 "EnrolmentRequestType" EnrolmentRevoke {
        /// ID of the enrolment.
        id: String,
    },
    /// Like [`Command::Enrol`], and ends the enrolments that have the new one's role and name (Holdfast.Enrol).
    81 "EnrolmentRequestType" EnrolReplacing {
        /// The enrolment. Its time is set from the entry.
        enrolment: Box<Enrolment> as boxed,
        /// The ACL token of an agent or a profile.
        token: Option<Box<AclToken>> as optional_boxed,
        /// IDs of the enrolments that it ends, sorted. The command is refused if it would end any others.
        replaces: Vec<String>,
    },
    /// Gives an enrolled agent another ACL token, and counts the use of the join token that grants it.
    82 "EnrolmentRequestType" EnrolmentTokenReplace {
        /// ID of the enrolment.
        id: String,
        /// ID of the join token.
        join_token: String,
        /// The new ACL token.
        token: Box<AclToken> as boxed,
    },
    /// Like `LivenessSetAny`, but a kept instance is unconfirmed: a lookup returns it only if it has no live one.
    83 "NodeLivenessRequestType" LivenessSetUnconfirmed {
        /// The agents whose liveness has changed.
        updates: Vec<liveness::LivenessUpdate>,
    },
    /// Like [`Command::ServicesRegister`], and stores the results of checks.
    84 "ServiceRegistrationUpsertRequestType" ServicesCheck {
        /// The changes to the node's instances.
        update: ServicesUpdate,
        /// The new details, by the ID of their instance.
        details: BTreeMap<String, service::InstanceDetails>,
        /// The checks of the instances that the update puts, by ID. One without an entry has none.
        checks: BTreeMap<String, check::CheckList>,
        /// The node's new report, if it has changed.
        report: Option<Box<check::NodeReport>> as optional_boxed,
    },
    /// Adds or replaces a node without an agent, an instance on it, and checks (Holdfast.CatalogRegister).
    85 "ServiceRegistrationUpsertRequestType" CatalogRegister {
        /// The changes.
        registration: Box<catalog::CatalogRegistration> as boxed,
        /// The namespace of the instance.
        namespace: String,
        /// The only services that it may affect, each as its namespace, a zero byte and its name; `None` for all.
        permitted: Option<Vec<String>>,
    },
    /// Removes a node without an agent, or one of its instances or checks (Holdfast.CatalogDeregister).
    86 "ServiceRegistrationDeleteByIDRequestType" CatalogDeregister {
        /// The object to remove.
        removal: catalog::CatalogRemoval,
        /// As in [`Command::CatalogRegister`].
        permitted: Option<Vec<String>>,
    },
    /// Creates a Consul session that ends when a check fails or is removed (Holdfast.KVSessionCreateChecked).
    87 "KVSessionRequestType" KvSessionBind {
        /// The session. The highest lifetime stands for no TTL.
        spec: KvSessionSpec,
        /// The checks, each of which must exist and not be critical.
        checks: Box<kv::KvSessionChecks> as boxed,
        /// Whether the loss of the checks' node also ends a session without a TTL, as in [`Command::KvSessionOpen`].
        is_tied: bool,
    },
    /// Like [`Command::CatalogRegister`], and stores the definitions of the checks.
    88 "ServiceRegistrationUpsertRequestType" CatalogRegisterDefined {
        /// The changes.
        registration: Box<catalog::CatalogRegistration> as boxed,
        /// The namespace of the instance.
        namespace: String,
        /// As in [`Command::CatalogRegister`].
        permitted: Option<Vec<String>>,
        /// For each check, a JSON object or an empty text.
        definitions: Vec<String>,
    },
    /// Like [`Command::JoinTokenAdd`], for agents that get permissions or are ephemeral.
    89 "EnrolmentRequestType" JoinTokenAddWithTerms {
        /// The token.
        token: JoinTokenRecord,
        /// The ACL policy of the agents themselves, which is added unless it exists.
        policy: Option<Box<AclPolicy>> as optional_boxed,
        /// The token's terms.
        terms: Box<enrolment::JoinTerms> as boxed,
    },
    /// Enrols the profile of an agent's machine, and ends the machine's former profile.
    90 "EnrolmentRequestType" MachineProfileEnrol {
        /// The enrolment. Its time is set from the entry.
        enrolment: Box<Enrolment> as boxed,
        /// The profile's ACL token. Its policies and roles are set from the state.
        token: Box<AclToken> as boxed,
    },
    /// Replaces the permissions of machines' profiles (Holdfast.EnrolmentGrant).
    91 "EnrolmentRequestType" MachinesGrant {
        /// ID of the join token whose present and future machines get the permissions; empty for none.
        join_token: String,
        /// IDs of the agents whose machines get the permissions.
        agents: Vec<String>,
        /// The permissions.
        grant: enrolment::Grant,
    },
    /// Like [`Command::Enrol`], for a profile that ends when its ACL token expires.
    92 "EnrolmentRequestType" ExpiringProfileEnrol {
        /// The enrolment. Its time is set from the entry.
        enrolment: Box<Enrolment> as boxed,
        /// The profile's ACL token.
        token: Box<AclToken> as boxed,
    },
    /// Records absent agents, revokes ephemeral agents and expired profiles, and later removes their enrolments.
    93 "EnrolmentRequestType" EnrolmentsDepart {
        /// The changes.
        departures: enrolment::Departures,
    },
    /// Applies operations like so many [`Command::KvApply`]: each has its own API index and result (Holdfast.KVBatch).
    94 "KVSRequestType" KvBatch {
        /// Up to 64 operations, in order.
        ops: Vec<KvOp>,
    },
    /// Applies a command, unless the objects that it affects have changed since the caller's permissions were checked.
    95 "GuardedRequestType" Guarded(body: guarded::Guarded),
    /// Stores and deletes Consul's policies, roles and tokens, all or none (Holdfast.ConsulACLWrite).
    96 "ConsulACLRequestType" ConsulAclWrite {
        /// The changes. Indexes are set from the entry, and a token without a secret keeps the one that it has.
        changes: Box<consul_acl::ConsulAclChanges> as boxed,
        /// Whether the stored objects must exist already, or must not; `None` if either will do.
        must_exist: Option<bool>,
    },
    /// Like the [`Command::VarApply`] that it carries, and records the writes in the history of their variables.
    97 "VarApplyStateRequestType" Versioned(body: history::Versioned),
    /// Removes a batch of the oldest versions of variables. Proposed by the leader.
    98 "VarApplyStateRequestType" HistoryExpire {
        /// Versions go until the history takes no more memory than this, in bytes.
        bytes_max: u64,
        /// Versions also go if they were replaced at this date or before, in nanoseconds since the Unix epoch.
        expired: i64,
    },
    /// Removes all but the current versions of variables (Holdfast.VariableHistoryErase).
    99 "VarApplyStateRequestType" HistoryErase {
        /// The variables' namespace, or `*` for all.
        namespace: String,
        /// The path of a variable, or a prefix of paths.
        path: String,
        /// Whether `path` is a prefix.
        is_prefix: bool,
    },
    /// Replaces the items of earlier versions with the same items encrypted under another key.
    100 "VarApplyStateRequestType" HistoryReseal {
        /// The re-encrypted items, each with its version's number as its ModifyIndex.
        items: Vec<ReencryptedVar>,
    },
    /// Ends the Consul sessions that have `serfHealth` and whose nodes are gone, down or not heard. Proposed by the leader.
    101 "KVSessionRequestType" KvSessionsEndWithNodes {
        /// IDs of the sessions. One whose node has returned is skipped.
        ids: Vec<Arc<str>>,
    },
    /// Like [`Command::RestoreFinish`], but keeps the present policies, roles, tokens and history, and lists no key again
    /// that has been removed.
    102 "RestoreRequestType" RestoreOwn {
        /// The restore to finish.
        end: RestoreEnd,
        /// As in [`Command::RestoreFinish`].
        min_index: u64,
    },
    /// Stores the recovery key. The cluster keeps its first name, and a key that has been shown stays so.
    103 "RootKeyMetaUpsertRequestType" RecoveryKeySet {
        /// The new key, or the present one under another key of the key ring.
        record: key::RecoveryRecord,
        /// ID of the present recovery key, or empty for none. The command is refused if that is wrong.
        replaces: String,
    },
    /// Replaces the list of the servers that were removed for their silence, and so may join again with their data.
    104 "ServerUpsertRequestType" ServersMayReturn {
        /// IDs of the servers, the oldest removal first.
        ids: Vec<String>,
    },
    /// Like [`Command::RestoreFinish`], but keeps the present policies, roles and tokens, and the ACL bootstrap.
    105 "RestoreRequestType" RestoreKeepingAcls {
        /// The restore to finish.
        end: RestoreEnd,
        /// As in [`Command::RestoreFinish`].
        min_index: u64,
    },
    /// Like [`Command::ConsulAclWrite`], with templated policies, auth methods, binding rules and tokens of logins.
    106 "ConsulACLRequestType" ConsulAuthWrite {
        /// The changes.
        changes: Box<consul_acl::ConsulAclChanges> as boxed,
        /// As in [`Command::ConsulAclWrite`]. It does not apply to auth methods.
        must_exist: Option<bool>,
    },
    /// Creates the token of a login (Holdfast.ConsulLogin). Refused if its auth method has been deleted since.
    107 "ConsulACLRequestType" ConsulLogin {
        /// The complete token.
        token: Box<consul_acl::ConsulToken> as boxed,
        /// The ModifyIndex of the method that has judged the login.
        method_index: u64,
    },
    /// Replaces the fetched keys of an auth method, unless the method has changed. Proposed by the leader.
    108 "ConsulACLRequestType" ConsulKeysSet {
        /// Name of the method.
        method: String,
        /// The ModifyIndex that the method must have.
        method_index: u64,
        /// The keys, of which the issuer may have withdrawn all.
        keys: Vec<consul_auth::JwtKey>,
    },
    /// Makes changes like [`Command::CatalogRegisterDefined`] and [`Command::CatalogDeregister`], all of them or none. A
    /// node may have 4,096 instances, and takes another ID (Holdfast.CatalogBatch, and Holdfast.CatalogRegister beyond 256).
    109 "ServiceRegistrationUpsertRequestType" CatalogBatch {
        /// The changes, in their order.
        steps: Vec<catalog::CatalogStep>,
        /// The namespace of the instances.
        namespace: String,
        /// As in [`Command::CatalogRegister`].
        permitted: Option<Vec<String>>,
    },
    /// Like [`Command::Versioned`], but makes room as [`Command::HistoryTrim`] does, and not for deletions.
    110 "VarApplyStateRequestType" VersionedFairly(body: history::Versioned),
    /// Removes versions of variables from the namespaces and directories that have the most. From the first such entry
    /// on, the state records which versions it has lost. Proposed by the leader.
    111 "VarApplyStateRequestType" HistoryTrim {
        /// Versions go until the history takes no more memory than this, in bytes.
        bytes_max: u64,
    },
    /// Gives each policy a `keys` rule for each of its `variables` rules, which cover no keys from then on. Proposed by
    /// the leader. Only the first such entry has an effect.
    112 "ACLPolicyUpsertRequestType" AclMigratePolicies,
    /// Like [`Command::RestoreFinish`] and its variants, but leaves out the nodes of revoked agents, and records a rebuild.
    /// A later snapshot of the same cluster brings its revocations.
    113 "RestoreRequestType" RestoreScoped {
        /// The restore to finish.
        end: RestoreEnd,
        /// As in [`Command::RestoreFinish`].
        min_index: u64,
        /// The parts of the snapshot to bring back.
        scope: restore::Scope,
        /// The name of the snapshot's cluster. Empty if it has none, or if the snapshot counts as this cluster's own.
        cluster: String,
    },
    /// Adds a key to the key ring, and replaces the recovery key. No state, and so no snapshot, has the new key beside the
    /// old recovery key.
    114 "RootKeyMetaUpsertRequestType" RecoveryKeyReplace {
        /// As in [`Command::RootKeyAdd`].
        key: RootKey,
        /// The new recovery key, encrypted under `key`.
        record: key::RecoveryRecord,
    },
    /// Like [`Command::ConsulAuthWrite`], with auth methods whose URLs have encrypted copies.
    115 "ConsulACLRequestType" ConsulProtectedWrite {
        /// The changes.
        changes: Box<consul_acl::ConsulAclChanges> as boxed,
        /// As in [`Command::ConsulAuthWrite`].
        must_exist: Option<bool>,
    },
    /// Moves the secrets in the URLs of stored auth methods into copies. Proposed by the leader.
    116 "ConsulACLRequestType" ConsulUrlsProtect,
    /// From this entry on, the state records which policies, roles, tokens, auth methods and binding rules are deleted,
    /// and a later snapshot of a lost cluster brings none of them back. Proposed by the leader before a rebuild.
    117 "RestoreRequestType" AclDeletionsRecord,
    /// Like the command in it, but instances and nodes may have a locality. In the catalog, a check may have an interval
    /// and a timeout, and an instance or a node 512 checks instead of 16.
    118 "ServiceRegistrationUpsertRequestType" Extended(body: extended::Extended),
    /// Like the write to keys that it carries, and records the changes in the history of keys.
    119 "KVSRequestType" KvVersioned(body: history::KvVersioned),
    /// Begins the history of keys, records a part of its backlog, and then makes room as [`Command::HistoryTrim`] does.
    /// Proposed by the leader.
    120 "KVSRequestType" KvHistoryTrim {
        /// Versions go until the history of keys takes no more memory than this, in bytes.
        bytes_max: u64,
    },
    /// Like [`Command::HistoryExpire`], for the history of keys.
    121 "KVSRequestType" KvHistoryExpire {
        /// As there.
        bytes_max: u64,
        /// As there.
        expired: i64,
    },
    /// Removes all but the current versions of keys (Holdfast.KVHistoryErase).
    122 "KVSRequestType" KvHistoryErase {
        /// A key, or a prefix.
        key: String,
        /// Whether `key` is a prefix.
        is_prefix: bool,
    },
    /// Like [`Command::HistoryReseal`], for the history of keys.
    123 "KVSRequestType" KvHistoryReseal {
        /// The re-encrypted values, each with its key as the path.
        items: Vec<ReencryptedVar>,
    },
    /// Like [`Command::HistoryErase`] for one variable or key, but is refused if it would erase a later version.
    124 "VarApplyStateRequestType" HistoryEraseUpTo {
        /// The variable's namespace, or `None` for a key.
        namespace: Option<String>,
        /// The path or the key.
        path: String,
        /// The number of the newest version that may be erased.
        up_to: u64,
    },
    /// Changes the links to other sites.
    125 "FederationStateRequestType" SitesChange {
        /// The change.
        change: Box<site::SitesChange> as boxed,
    },
    /// Replaces the grant of a link.
    126 "FederationStateRequestType" SiteGrant {
        /// The ID of the link.
        id: String,
        /// The policy; `None` for the default.
        rules: Option<String>,
    },
    /// Discards this site's key and its invitations, and ends all its links.
    127 "FederationStateRequestType" SitesEnd,
    /// Creates or replaces a prepared query.
    128 "PreparedQueryRequestType" QuerySet {
        /// The query, without its indexes.
        query: Box<prepared::PreparedQuery> as boxed,
        /// The index at which the writer has seen the query; 0 if it must not exist.
        replaces: u64,
    },
    /// Deletes a prepared query.
    129 "PreparedQueryRequestType" QueryDelete {
        /// The query's ID.
        id: String,
    },
}

impl Command {
    /// Returns the command that this one wraps, or else this one.
    pub(crate) fn inner(&self) -> &Command {
        match self {
            Command::WithSecrets(with) => with.command.inner(),
            Command::Guarded(guarded) => &guarded.command,
            Command::Extended(extended) => &extended.0,
            Command::Versioned(versioned) | Command::VersionedFairly(versioned) => &versioned.command,
            Command::KvVersioned(versioned) => &versioned.command,
            _ => self,
        }
    }

    /// Returns the write that a command with versions carries, or else this command.
    #[cfg(feature = "server")]
    pub(crate) fn unversioned_mut(&mut self) -> &mut Command {
        match self {
            Command::Versioned(versioned) | Command::VersionedFairly(versioned) => &mut versioned.command,
            Command::KvVersioned(versioned) => &mut versioned.command,
            command => command,
        }
    }

    /// Returns the number of writes that the command stands for. Each takes one API index.
    #[cfg(feature = "server")]
    pub(crate) fn write_count(&self) -> usize {
        if let Command::KvBatch { ops } = self.inner() { ops.len().clamp(1, kv::BATCH_WRITES_MAX) } else { 1 }
    }

    /// Returns the changes of a command that writes Consul's ACLs.
    #[cfg(feature = "server")]
    pub(crate) fn consul_acl_changes(&self) -> Option<&consul_acl::ConsulAclChanges> {
        match self {
            Command::ConsulAclWrite { changes, .. }
            | Command::ConsulAuthWrite { changes, .. }
            | Command::ConsulProtectedWrite { changes, .. } => Some(changes),
            _ => None,
        }
    }

    /// Returns the registrations of nodes without an agent that the command has.
    pub(crate) fn catalog_registrations(&self) -> impl Iterator<Item = &catalog::CatalogRegistration> {
        let (one, steps) = match self.inner() {
            Command::CatalogRegister { registration, .. } | Command::CatalogRegisterDefined { registration, .. } => {
                (Some(&**registration), &[][..])
            }
            Command::CatalogBatch { steps, .. } => (None, &steps[..]),
            _ => (None, &[][..]),
        };
        one.into_iter().chain(steps.iter().filter_map(|step| step.registration.as_ref()))
    }

    /// Returns the updates of a command that records the liveness of node agents.
    #[cfg(feature = "server")]
    pub(crate) fn liveness_updates(&self) -> Option<&[liveness::LivenessUpdate]> {
        match self {
            Command::LivenessSet { updates }
            | Command::LivenessSetAny { updates }
            | Command::LivenessSetUnconfirmed { updates } => Some(updates),
            _ => None,
        }
    }
}

/// Number of array elements before the command's fields: version, time, session, tag.
const HEAD_LEN: usize = 4;

impl Entry {
    /// Encodes the entry as an array of version, time, session or nil, the command's tag, and the command's fields.
    pub fn encode(&self) -> Vec<u8> {
        owned(|e| {
            let (tag, fields) = self.command.tag_and_len();
            e.array(HEAD_LEN + fields);
            e.u64(ENTRY_VERSION);
            e.i64(self.time_unix_nanos);
            match &self.session {
                Some(stamp) => stamp.encode(e),
                None => e.nil(),
            }
            e.u64(tag);
            self.command.encode_fields(e);
        })
    }

    /// Decodes an entry. Skips fields after the known ones, which a later build may have added.
    ///
    /// # Errors
    /// Fails on malformed or trailing bytes, and on an unknown version or tag. The error has the offset;
    /// [`Entry::version_and_tag`] returns the number.
    pub fn decode(bytes: &[u8]) -> Result<Entry> {
        let mut d = Decoder::new(bytes);
        let mut left = d.array()?.ok_or_else(|| d.error("an entry is a list"))?;
        let mut next = |d: &Decoder<'_>| {
            left = left.checked_sub(1).ok_or_else(|| d.error("the entry lacks a field"))?;
            Ok::<(), DecodeError>(())
        };
        next(&d)?;
        let at = d.error("unknown entry version");
        if d.u64()? != ENTRY_VERSION {
            return Err(at);
        }
        next(&d)?;
        let time_unix_nanos = d.i64()?;
        next(&d)?;
        let session = SessionStamp::decode(&mut d)?;
        next(&d)?;
        let command = Command::decode(&mut d, left)?;
        if !d.at_end() {
            return Err(d.error("bytes after the entry"));
        }
        Ok(Entry { time_unix_nanos, session, command })
    }

    /// Returns the version and command tag of an encoded entry, even if this build knows neither. Use it to report an
    /// entry that [`Entry::decode`] refused.
    ///
    /// # Errors
    /// Fails if the bytes do not start like an entry.
    pub fn version_and_tag(bytes: &[u8]) -> Result<(u64, u64)> {
        let mut d = Decoder::new(bytes);
        if d.array()?.unwrap_or(0) < HEAD_LEN {
            return Err(d.error("the entry lacks a field"));
        }
        let version = d.u64()?;
        d.skip()?;
        d.skip()?;
        Ok((version, d.u64()?))
    }
}

fn skip_fields(d: &mut Decoder<'_>, count: usize) -> Result<()> {
    (0..count).try_for_each(|_| d.skip())
}

#[cfg(test)]
mod tests;
