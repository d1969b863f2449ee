//! The server's method table: the handler, permission, audit fields and other properties of every method.
//!
//! To add a method, add a row here and one in [`crate::wire::methods`], which has the facts that the client needs too.
//! A row that is missing from either table, incomplete or out of order fails to compile. Handlers check permissions
//! themselves; tests hold them, and holdfast-rights(7), to the permission in their row.

use std::sync::LazyLock;

use super::Access::{AnyServer, Read, Write};
use super::Weight::{Heavy, Light};
use super::acl::{self, one_time, token_write};
use super::answer::into_outcome;
use super::audit::Field::{AllNames, KeyOps, MapKeys, Name, Objects, Secret, Var, VarOps};
use super::audit::Recorded::{Afterwards, Always, AsIgnored, WithLockIds, WithValues};
use super::audit::{ALWAYS, Audit, COMMON, NAMESPACED, SESSION};
use super::enrolment::{self, admin};
use super::node::{self, heartbeat, registration, to_node};
use super::operator::{self, autopilot, keyring, snapshot, status};
use super::{
    Ctx, Method, Request, StreamingMethod, UnknownMethod, agent, check_and_set, cost, event, kv, namespace, search,
    service, session, stubs, var,
};
use crate::api::export;
use crate::api::operator::recovery_key;
use crate::state::State;
use crate::wire::enrolment::ENROL;
use crate::wire::methods as protocol;

/// The facts about a method that the server needs beside its [`Method`] or [`StreamingMethod`].
pub(crate) struct Row {
    /// `Service.Method`.
    pub(crate) name: &'static str,
    /// The required permission, in the notation of holdfast-rights(7).
    pub(crate) permission: &'static str,
    /// The permission that Nomad requires if it differs, and empty otherwise.
    #[cfg_attr(not(test), allow(dead_code))] // Only tests read it.
    pub(crate) nomad: &'static str,
    /// The request's fields that the audit log records.
    pub(super) audit: Audit,
    /// Flag for [`Method::heartbeat`].
    heartbeat: bool,
    /// Flag for a method that agents call on behalf of their own node rather than their users.
    pub(super) of_node: bool,
    /// Flag for a method that a node agent handles for its HTTP callers. The row's handler answers the agent's question.
    pub(crate) at_agent: bool,
    /// Flag for an `ACL.` method that keeps its access class while ACLs are off; see [`Method::served`].
    pub(super) without_acls: bool,
    /// Flag for a write that may be sent twice without a session. A duplicate session, for one, expires unused.
    pub(crate) repeatable: bool,
    /// Flag for a method that keeps a lock or reports health, and so has a reserve in the memory budget.
    vital: bool,
    /// Flag for a method with which an operator repairs a failing audit log, or leaves its server.
    pub(crate) remedy: bool,
    /// Flag for a write that a forwarder may hold briefly, so that the leader commits it together with others.
    pub(crate) batched: bool,
    /// Flag for a write that only prolongs a session.
    pub(crate) keepalive: bool,
    /// Flag for a method that is about a client session, and is authorized by that session's key.
    pub(crate) of_session: bool,
    /// Flag for a method that may add a node, and sets the node's secret.
    pub(crate) registers: bool,
    /// Flag for a method that can change a node without an agent, so its handler must know whether the caller is local.
    pub(crate) agentless: bool,
    /// Flag for a method that gives a management token to a caller without a token.
    pub(crate) bootstraps: bool,
    /// Flag for a local method that is answered here whichever region it names.
    pub(crate) any_region: bool,
    /// Flag for a local method that any server of the region that it names can answer.
    pub(crate) regional: bool,
    /// Flag for a method whose HTTP route takes an unknown region for this one, as Nomad's does.
    pub(crate) lenient_region: bool,
    /// Flag for a blocking query that waits for a change of the servers or their leader.
    pub(crate) watches_servers: bool,
    /// Flag for a stream of the log of one process, which its request may name.
    pub(crate) logs: bool,
    /// Flag for a stream of events, which starts at an index and can be resumed at another server.
    pub(crate) events: bool,
    /// Flag for a stream that sends its caller a snapshot.
    pub(crate) downloads: bool,
    /// Flag for a stream that receives a snapshot.
    pub(crate) uploads: bool,
    /// Decides from a request's body, in place of the weight, whether the handler may run on the event loop.
    pub(super) small: Option<fn(&[u8], &State) -> bool>,
    /// Estimates from a request's body the size of the data that a read may list. Without it, that is the whole state.
    pub(super) lists: Option<fn(&[u8], &State) -> u64>,
}

impl Row {
    /// Creates a row with no flag set.
    const fn new(name: &'static str, permission: &'static str, nomad: &'static str, audit: Audit) -> Row {
        Row {
            name,
            permission,
            nomad,
            audit,
            heartbeat: false,
            of_node: false,
            at_agent: false,
            without_acls: false,
            repeatable: false,
            vital: false,
            remedy: false,
            batched: false,
            keepalive: false,
            of_session: false,
            registers: false,
            agentless: false,
            bootstraps: false,
            any_region: false,
            regional: false,
            lenient_region: false,
            watches_servers: false,
            logs: false,
            events: false,
            downloads: false,
            uploads: false,
            small: None,
            lists: None,
        }
    }

    /// Returns the row of a method, or one without flags for a method that only other programs have.
    pub(crate) fn of(name: &str) -> &'static Row {
        static FOREIGN: Row = Row::new("", "", "", COMMON);
        row(name).unwrap_or(&FOREIGN)
    }

    /// Like [`Row::of`], without a search if the method is an element of [`METHODS`].
    pub(super) fn of_method(method: &Method) -> &'static Row {
        let offset = std::ptr::from_ref(method).addr().wrapping_sub(METHODS.as_ptr().addr());
        ROWS.get(offset / size_of::<Method>()).unwrap_or_else(|| Row::of(method.name))
    }

    /// Whether locks, sessions, nodes or health checks depend on the method, so that it never waits for memory.
    pub(crate) fn is_vital(&self) -> bool {
        self.vital || self.keepalive || self.heartbeat
    }

    /// Whether the method saves or restores a snapshot, and so replies once rather than indefinitely.
    pub(crate) fn is_of_snapshots(&self) -> bool {
        self.downloads || self.uploads
    }

    /// Whether the handler refuses a token that is not valid. The others need none, or take other credentials.
    pub(super) fn checks_token(&self) -> bool {
        self.permission != "none" && !self.of_session && self.name != ENROL
    }
}

/// Returns the value of a field of [`Row`] that a table writes as `name` or `name(value)`.
macro_rules! flag {
    () => {
        true
    };
    ($value:expr) => {
        Some($value)
    };
}

/// Defines [`METHODS`] and [`ROWS`]. The flags, which are fields of [`Row`], and Nomad's permission are optional:
///
/// ```text
/// "Service.Method" weight flags => handler, "permission" (nomad "permission"), audit;
/// ```
macro_rules! methods {
    ($($name:literal $weight:ident $($flag:ident $(($value:expr))?)* => $run:expr,
        $permission:literal $((nomad $nomad:literal))?, $audit:expr;)*) => {
        /// All methods, sorted by name.
        pub(super) static METHODS: &[Method] = &[$(Method {
            name: $name,
            access: protocol::find($name).expect(concat!($name, " has no row in src/wire/methods.rs")).access,
            weight: $weight,
            heartbeat: Row { $($flag: flag!($($value)?),)* ..Row::new($name, "", "", COMMON) }.heartbeat,
            run: |request, state, ctx| into_outcome($run(request, state, ctx)),
        },)*];

        /// The rows of [`METHODS`], in the same order.
        static ROWS: &[Row] =
            &[$(Row { $($flag: flag!($($value)?),)* ..Row::new($name, $permission, concat!($($nomad)?), $audit) },)*];
    };
}

methods! {
    "ACL.Bootstrap" Light bootstraps small(cost::bootstrap) => acl::bootstrap, "none", COMMON;
    "ACL.CreateClientIntroductionToken" Light => acl::introduce,
        "node:write", Audit::with(&[Name("NodeName"), Name("NodePool")]).records(Always);
    "ACL.DeleteAuthMethods" Light => acl::not_served, "not served" (nomad "management"), COMMON;
    "ACL.DeleteBindingRules" Light => acl::not_served, "not served" (nomad "management"), COMMON;
    "ACL.DeletePolicies" Light => acl::policies::delete, "management", COMMON;
    "ACL.DeleteRolesByID" Light => acl::roles::delete, "management", COMMON;
    "ACL.DeleteTokens" Light => acl::tokens::delete, "management", COMMON;
    "ACL.ExchangeOneTimeToken" Light => one_time::exchange, "none", COMMON;
    "ACL.ExpireOneTimeTokens" Light => one_time::expire, "management", COMMON;
    "ACL.GetAuthMethod" Light => acl::not_served, "not served" (nomad "management"), COMMON;
    "ACL.GetAuthMethods" Light => acl::not_served, "not served" (nomad "management"), COMMON;
    "ACL.GetBindingRule" Light => acl::not_served, "not served" (nomad "management"), COMMON;
    "ACL.GetBindingRules" Light => acl::not_served, "not served" (nomad "management"), COMMON;
    "ACL.GetClaimPolicies" Light without_acls => acl::claim_policies, "nobody" (nomad "identity of a workload"), COMMON;
    "ACL.GetPolicies" Heavy lists(cost::settings_bytes) => acl::policies::get_set, "own, or management", COMMON;
    "ACL.GetPolicy" Heavy lists(cost::settings_bytes) => acl::policies::get, "own, or management", COMMON;
    "ACL.GetRoleByID" Light => acl::roles::get_by_id, "own, or management", COMMON;
    "ACL.GetRoleByName" Light => acl::roles::get_by_name, "own, or management", COMMON;
    "ACL.GetRolesByID" Heavy lists(cost::settings_bytes) => acl::roles::get_set, "own, or management", COMMON;
    "ACL.GetToken" Light => acl::tokens::get, "own, or management", ALWAYS;
    "ACL.GetTokens" Heavy lists(cost::settings_bytes) => acl::tokens::get_set,
        "management", Audit::with(&[AllNames("AccessorIDS")]).records(Always);
    "ACL.ListAuthMethods" Light => acl::list_auth_methods, "filtered" (nomad "none"), COMMON;
    "ACL.ListBindingRules" Light => acl::list_binding_rules, "management", COMMON;
    "ACL.ListPolicies" Heavy lists(cost::settings_bytes) => acl::policies::list, "filtered", COMMON;
    "ACL.ListRoles" Heavy lists(cost::settings_bytes) => acl::roles::list, "filtered", COMMON;
    "ACL.ListTokens" Heavy lists(cost::settings_bytes) => acl::tokens::list, "management", COMMON;
    "ACL.Login" Light => acl::not_served, "not served" (nomad "none"), COMMON;
    "ACL.OIDCAuthURL" Light => acl::not_served, "not served" (nomad "none"), COMMON;
    "ACL.OIDCCompleteAuth" Light => acl::not_served, "not served" (nomad "none"), COMMON;
    "ACL.ResolveToken" Light => acl::tokens::resolve, "none", COMMON;
    "ACL.UpsertAuthMethods" Light => acl::not_served, "not served" (nomad "management"), COMMON;
    "ACL.UpsertBindingRules" Light => acl::not_served, "not served" (nomad "management"), COMMON;
    "ACL.UpsertOneTimeToken" Light => one_time::make, "a token", COMMON;
    "ACL.UpsertPolicies" Heavy => acl::policies::upsert, "management", COMMON;
    "ACL.UpsertRoles" Light => acl::roles::upsert, "management", COMMON;
    "ACL.UpsertTokens" Light => token_write::upsert, "management", COMMON;
    "ACL.WhoAmI" Light without_acls => acl::who_am_i, "filtered", COMMON;
    "Agent.Host" Light => to_node::pass_on_coded, "agent:read", COMMON;
    "Agent.Profile" Light => to_node::pass_on_coded, "agent:write", ALWAYS;
    "Alloc.List" Light => stubs::list, "namespace:read-job", COMMON;
    "CSIPlugin.List" Light => stubs::list, "filtered" (nomad "plugin:list"), COMMON;
    "CSIVolume.List" Light => stubs::list, "filtered" (nomad "namespace:csi-list-volume"), COMMON;
    "ClientAllocations.Checks" Light => to_node::about_alloc, "namespace" (nomad "namespace:read-job"), COMMON;
    "ClientAllocations.GarbageCollect" Light => to_node::about_alloc,
        "namespace" (nomad "namespace:submit-job"), ALWAYS;
    "ClientAllocations.GarbageCollectAll" Light => to_node::pass_on, "node:write", ALWAYS;
    "ClientAllocations.GetPauseState" Light => to_node::about_alloc, "namespace" (nomad "namespace:read-job"), COMMON;
    "ClientAllocations.Restart" Light => to_node::about_alloc, "namespace" (nomad "namespace:alloc-lifecycle"), ALWAYS;
    "ClientAllocations.SetPauseState" Light => to_node::about_alloc, "namespace" (nomad "namespace:submit-job"), ALWAYS;
    "ClientAllocations.Signal" Light => to_node::about_alloc, "namespace" (nomad "namespace:alloc-lifecycle"), ALWAYS;
    "ClientAllocations.Stats" Light => to_node::about_alloc, "namespace" (nomad "namespace:read-job"), COMMON;
    "ClientStats.Stats" Light => to_node::pass_on, "node:read", COMMON;
    "Deployment.List" Light => stubs::list, "namespace:read-job", COMMON;
    "Eval.List" Light => stubs::list, "namespace:read-job", COMMON;
    "FileSystem.List" Light => to_node::about_alloc, "namespace" (nomad "namespace:read-fs"), COMMON;
    "FileSystem.Stat" Light => to_node::about_alloc, "namespace" (nomad "namespace:read-fs"), COMMON;
    "Holdfast.AgentSelf" Light => agent::agent_self, "agent:read", COMMON;
    "Holdfast.AgentService" Light vital at_agent => service::catalog::rights,
        "filtered" (nomad "no such call"), COMMON;
    "Holdfast.CARead" Heavy lists(cost::settings_bytes) => admin::read_authority,
        "operator:read" (nomad "no such call"), COMMON;
    "Holdfast.CARetire" Light => admin::retire_authorities, "management" (nomad "no such call"), COMMON;
    "Holdfast.CARotate" Heavy small(cost::never) => admin::rotate_authority,
        "management" (nomad "no such call"), COMMON;
    "Holdfast.Catalog" Heavy small(cost::catalog) lists(cost::catalog_bytes) => service::catalog::read,
        "filtered" (nomad "no such call"), COMMON;
    "Holdfast.CatalogBatch" Heavy agentless small(cost::never) => service::agentless::batch,
        "management" (nomad "no such call"), COMMON;
    "Holdfast.CatalogDeregister" Heavy agentless => service::agentless::deregister,
        "node:write" (nomad "no such call"),
        Audit::with(&[Name("Node"), Name("ServiceID"), Name("CheckID")]);
    "Holdfast.CatalogRegister" Heavy agentless => service::agentless::register, "node:write" (nomad "no such call"),
        Audit::with(&[Name("Node")]);
    "Holdfast.Connections" Light => operator::raft::connections, "operator:read" (nomad "no such call"), COMMON;
    "Holdfast.ConsulACLRead" Heavy lists(cost::settings_bytes) => acl::consul::read,
        "acl, or management" (nomad "no such call"), ALWAYS;
    "Holdfast.ConsulACLSelf" Light => acl::consul::own, "filtered" (nomad "no such call"), COMMON;
    "Holdfast.ConsulACLWrite" Heavy => acl::consul::write, "acl, or management" (nomad "no such call"), COMMON;
    "Holdfast.ConsulLogin" Heavy small(cost::never) => acl::consul::login::login, "none" (nomad "no such call"),
        Audit::with(&[Name("AuthMethod"), Secret("BearerToken")]);
    "Holdfast.ConsulLogout" Light => acl::consul::login::logout, "own secret" (nomad "no such call"), COMMON;
    "Holdfast.Drain" Light remedy => agent::drain, "agent:write" (nomad "no such call"), ALWAYS;
    "Holdfast.Enrol" Heavy repeatable small(cost::never) => enrolment::enrol,
        "a join token, or management" (nomad "no such call"),
        Audit::with(&[Secret("JoinSecret"), Secret("TokenSecret")]).records(Always);
    "Holdfast.EnrolmentGrant" Heavy => enrolment::grants::grant, "management" (nomad "no such call"), COMMON;
    "Holdfast.EnrolmentLeave" Heavy repeatable small(cost::never) => enrolment::leave::leave,
        "own secret" (nomad "no such call"), ALWAYS;
    "Holdfast.EnrolmentList" Heavy lists(cost::settings_bytes) => admin::list,
        "operator:read" (nomad "no such call"), COMMON;
    "Holdfast.EnrolmentRenew" Heavy vital small(cost::never) => enrolment::renew,
        "none" (nomad "no such call"), ALWAYS;
    "Holdfast.EnrolmentRevoke" Light => admin::revoke, "management" (nomad "no such call"), COMMON;
    "Holdfast.FencesForget" Light => var::lock::fences_forget, "operator:write" (nomad "no such call"), COMMON;
    "Holdfast.ForceLeave" Light => agent::force_leave, "agent:write", COMMON.records(AsIgnored);
    "Holdfast.Health" Light vital => operator::health::own, "none" (nomad "no such call"), COMMON;
    "Holdfast.Join" Light => agent::join, "agent:write" (nomad "none"), COMMON.records(AsIgnored);
    "Holdfast.JoinTokenCreate" Light => admin::create_join_token, "management" (nomad "no such call"), COMMON;
    "Holdfast.JoinTokenList" Heavy lists(cost::settings_bytes) => admin::list_join_tokens,
        "operator:read" (nomad "no such call"), COMMON;
    "Holdfast.JoinTokenRevoke" Heavy => admin::revoke_join_token, "management" (nomad "no such call"), COMMON;
    "Holdfast.KVApply" Light batched small(cost::kv_write) => kv::write::apply,
        "variables:write" (nomad "no such call"), Audit::with(&[KeyOps]);
    "Holdfast.KVBatch" Light => kv::write::apply_batch, "variables:write" (nomad "no such call"),
        Audit::with(&[Objects("Writes", &["Verb", "Key"])]);
    "Holdfast.KVList" Heavy small(cost::kv_list) lists(cost::kv_list_bytes) => kv::read::list,
        "filtered" (nomad "no such call"), Audit::with(&[Name("Prefix")]).records(WithValues);
    "Holdfast.KVRead" Light small(cost::kv_read) => kv::read::read, "variables:read" (nomad "no such call"),
        Audit::with(&[Name("Key")]);
    "Holdfast.KVSessionCreate" Light => kv::session::create, "variables:write" (nomad "no such call"), COMMON;
    "Holdfast.KVSessionCreateChecked" Heavy => kv::session::create, "variables:write" (nomad "no such call"), COMMON;
    "Holdfast.KVSessionDestroy" Light small(cost::kv_session) => kv::session::destroy,
        "own session" (nomad "no such call"), COMMON;
    "Holdfast.KVSessionList" Heavy lists(cost::settings_bytes) => kv::session::list,
        "filtered" (nomad "no such call"), COMMON;
    "Holdfast.KVSessionNode" Heavy lists(cost::settings_bytes) => kv::session::list_of_node,
        "filtered" (nomad "no such call"), COMMON;
    "Holdfast.KVSessionRead" Light => kv::session::read, "filtered" (nomad "no such call"), COMMON;
    "Holdfast.KVSessionRenew" Light repeatable keepalive => kv::session::renew,
        "own session" (nomad "no such call"), COMMON;
    "Holdfast.KVTxn" Light batched small(cost::kv_write) => kv::txn::write,
        "variables:write" (nomad "no such call"), Audit::with(&[KeyOps]);
    "Holdfast.KVTxnRead" Heavy small(cost::never) => kv::txn::read, "variables:read" (nomad "no such call"),
        Audit::with(&[KeyOps]).records(Afterwards);
    "Holdfast.LockBreak" Light => var::lock::lock_break, "variables:destroy" (nomad "no such call"), NAMESPACED;
    "Holdfast.LockList" Heavy lists(cost::var_list_bytes) => var::lock::lock_list,
        "filtered" (nomad "no such call"), NAMESPACED;
    "Holdfast.LockRead" Light => var::lock::lock_read, "variables:lock-read" (nomad "no such call"), NAMESPACED;
    "Holdfast.NamespaceCas" Light => check_and_set::put_namespace, "management" (nomad "no such call"), COMMON;
    "Holdfast.NamespaceDeleteCas" Light => check_and_set::delete_namespace, "management" (nomad "no such call"), COMMON;
    "Holdfast.NodeChecks" Light => service::read::node_checks, "node:read" (nomad "no such call"), COMMON;
    "Holdfast.NodeForceLeave" Heavy repeatable agentless => node::leave::force_leave,
        "node:write" (nomad "no such call"), Audit::with(&[Name("Node")]).records(Always);
    "Holdfast.NodeHeard" Light => node::read::last_heartbeat, "node:read" (nomad "no such call"), COMMON;
    "Holdfast.NodeHolder" Light of_node => node::holder::ask, "own secret" (nomad "no such call"), COMMON;
    "Holdfast.NodePing" Light vital of_node => node::ping::ping, "own secret" (nomad "no such call"), COMMON;
    "Holdfast.PolicyCas" Heavy => check_and_set::put_policy, "management" (nomad "no such call"), COMMON;
    "Holdfast.PolicyDeleteCas" Light => check_and_set::delete_policy, "management" (nomad "no such call"), COMMON;
    "Holdfast.RecoveryKeyRead" Light => recovery_key::read, "management" (nomad "no such call"), ALWAYS;
    "Holdfast.RecoveryKeyStatus" Light => recovery_key::status, "filtered" (nomad "no such call"), COMMON;
    "Holdfast.RecoveryKeyWrite" Light => recovery_key::write, "management" (nomad "no such call"), ALWAYS;
    "Holdfast.Relay" Light => agent::no_relay, "none" (nomad "no such call"), COMMON;
    "Holdfast.RelayMove" Light => agent::no_relay,
        "none" (nomad "no such call"), Audit::with(&[Name("Server")]).records(Always);
    "Holdfast.Reload" Light remedy => agent::reload, "agent:write", ALWAYS;
    "Holdfast.RoleCas" Light => check_and_set::put_role, "management" (nomad "no such call"), COMMON;
    "Holdfast.RoleDeleteCas" Light => check_and_set::delete_role, "management" (nomad "no such call"), COMMON;
    "Holdfast.SecretRotate" Light => operator::raft::rotate_secret, "management" (nomad "no such call"), ALWAYS;
    "Holdfast.ServerConditions" Light vital regional => operator::health::of_servers,
        "operator:read" (nomad "no such call"), COMMON;
    "Holdfast.Servers" Light any_region watches_servers => status::servers, "none" (nomad "no such call"), COMMON;
    "Holdfast.ServiceHealth" Heavy lists(cost::names_bytes) => service::read::health,
        "namespace:read-job" (nomad "no such call"), NAMESPACED;
    "Holdfast.ServiceInstances" Heavy lists(cost::instances_bytes) => service::read::instances,
        "namespace:read-job" (nomad "no such call"), NAMESPACED;
    "Holdfast.ServiceMaintenance" Light => to_node::pass_on, "node:write" (nomad "no such call"),
        Audit::with(&[Name("ServiceName")]).in_namespace().records(Always);
    "Holdfast.ServicePublish" Light vital of_node repeatable => service::write::publish,
        "own secret" (nomad "no such call"),
        Audit::with(&[Secret("ServiceToken"), Secret("HoldfastNewToken"), Objects("Services", &["Namespace", "Name"])]);
    "Holdfast.ServicePublishPart" Light vital of_node repeatable => service::write::publish,
        "own secret" (nomad "no such call"),
        Audit::with(&[Secret("ServiceToken"), Secret("HoldfastNewToken"), Objects("Services", &["Namespace", "Name"])]);
    "Holdfast.ServiceSummaries" Heavy lists(cost::names_bytes) => service::read::summaries,
        "namespace:read-job" (nomad "no such call"), NAMESPACED;
    "Holdfast.SilentNodes" Heavy lists(cost::settings_bytes) => node::silence::list,
        "node:read" (nomad "no such call"), COMMON;
    "Holdfast.Top" Light regional => operator::top::clients, "operator:read" (nomad "no such call"), COMMON;
    "Holdfast.VariableHistory" Heavy small(cost::never) => var::history::list,
        "variables:read" (nomad "no such call"), NAMESPACED;
    "Holdfast.VariableHistoryErase" Light => var::history::erase,
        "variables:history, and destroy" (nomad "no such call"), NAMESPACED;
    "Holdfast.VariableVersion" Light => var::history::read,
        "variables:history" (nomad "no such call"), NAMESPACED.records(Always);
    "Holdfast.VariablesAt" Heavy small(cost::never) => var::history::tree::past,
        "filtered" (nomad "no such call"), NAMESPACED.records(Always);
    "Holdfast.VariablesDeleted" Heavy small(cost::never) => var::history::list_deleted,
        "filtered" (nomad "no such call"), NAMESPACED;
    "Holdfast.VariablesHistoryStat" Heavy small(cost::never) => var::history::tree::stat,
        "filtered" (nomad "no such call"), NAMESPACED;
    "Holdfast.VariablesTxn" Heavy batched => var::write::txn, "variables:write" (nomad "no such call"),
        Audit::with(&[VarOps]).in_namespace();
    "HostVolume.List" Light => stubs::list, "filtered" (nomad "namespace:host-volume-read"), COMMON;
    "Job.List" Light => stubs::list, "namespace:list-jobs", COMMON;
    "Keyring.Delete" Light => keyring::delete, "operator:keyring-delete", COMMON;
    "Keyring.List" Light => keyring::list, "operator:keyring-read", COMMON;
    "Keyring.ListPublic" Light => keyring::list_public, "none", COMMON;
    "Keyring.Rotate" Light => keyring::rotate, "operator:keyring-rotate", ALWAYS;
    "Namespace.DeleteNamespaces" Light => namespace::delete, "management", COMMON;
    "Namespace.GetNamespace" Heavy lists(cost::settings_bytes) => namespace::get, "namespace", COMMON;
    "Namespace.GetNamespaces" Heavy lists(cost::settings_bytes) => namespace::get_set, "management", COMMON;
    "Namespace.ListNamespaces" Heavy lists(cost::settings_bytes) => namespace::list, "filtered", COMMON;
    "Namespace.UpsertNamespaces" Light => namespace::upsert, "management", COMMON;
    "Node.BatchDeregister" Heavy agentless => node::admin::batch_deregister, "node:write", COMMON;
    "Node.Deregister" Light agentless => node::admin::deregister, "node:write", COMMON;
    "Node.EmitEvents" Light of_node => node::client::emit_events, "own secret", Audit::with(&[MapKeys("NodeEvents")]);
    "Node.Evaluate" Light => node::admin::evaluate, "node:write", COMMON;
    "Node.GetAllocs" Light => node::client::get_allocs, "node:read", COMMON;
    "Node.GetClientAllocs" Light of_node => node::client::get_client_allocs, "own secret", COMMON;
    "Node.GetNode" Light small(cost::one_node) => node::read::get_node, "node:read, or own pool", COMMON;
    "Node.List" Heavy lists(cost::settings_bytes) => node::read::list, "node:read", COMMON;
    "Node.Register" Light heartbeat of_node registers => registration::register, "own secret", COMMON;
    "Node.UpdateAlloc" Light of_node => node::client::update_alloc, "own secret", COMMON;
    "Node.UpdateDrain" Light agentless => node::admin::update_drain, "node:write, or own", COMMON;
    "Node.UpdateEligibility" Light agentless => node::admin::update_eligibility, "node:write", COMMON;
    "Node.UpdateStatus" Light heartbeat of_node => heartbeat::update_status, "own secret", COMMON;
    "NodeIdentity.Get" Light => to_node::pass_on, "node:read", COMMON;
    "NodeIdentity.Renew" Light => to_node::pass_on, "node:write", ALWAYS;
    "NodeMeta.Apply" Light => to_node::pass_on, "node:write", ALWAYS;
    "NodeMeta.Read" Light => to_node::pass_on, "node:read", COMMON;
    "NodePool.DeleteNodePools" Heavy => node::pool::delete, "node_pool:delete", COMMON;
    "NodePool.GetNodePool" Heavy lists(cost::settings_bytes) => node::pool::get, "node_pool:read", COMMON;
    "NodePool.List" Heavy lists(cost::settings_bytes) => node::pool::list, "filtered", COMMON;
    "NodePool.ListJobs" Light => node::pool::jobs, "node_pool:read, and namespace:list-jobs", COMMON;
    "NodePool.ListNodes" Heavy lists(cost::settings_bytes) => node::read::list_of_pool,
        "node_pool:read, and node:read", COMMON;
    "NodePool.UpsertNodePools" Light => node::pool::upsert, "node_pool:write", COMMON;
    "Operator.AutopilotGetConfiguration" Light => autopilot::configuration, "operator:read", COMMON;
    "Operator.AutopilotSetConfiguration" Light => autopilot::set_configuration, "operator:write", COMMON;
    "Operator.RaftGetConfiguration" Light => operator::raft::raft_configuration, "management", COMMON;
    "Operator.RaftRemovePeerByAddress" Light => operator::raft::raft_remove_peer_by_address,
        "management", Audit::with(&[Name("Address")]).records(Always);
    "Operator.RaftRemovePeerByID" Light => operator::raft::raft_remove_peer, "management", ALWAYS;
    "Operator.SchedulerGetConfiguration" Light => autopilot::scheduler_configuration, "operator:read", COMMON;
    "Operator.SchedulerSetConfiguration" Light => autopilot::set_scheduler_configuration, "operator:write", COMMON;
    "Operator.ServerHealth" Light vital => autopilot::server_health, "operator:read", COMMON;
    "Operator.TransferLeadershipToPeer" Light remedy => operator::raft::transfer_leadership,
        "management", Audit::with(&[Name("Address")]).records(Always);
    "Region.List" Light any_region => status::regions, "none", COMMON;
    "Scaling.ListPolicies" Light => stubs::list,
        "namespace:read-job" (nomad "namespace:list-scaling-policies"), COMMON;
    "Search.PrefixSearch" Heavy => search::prefix, "filtered", COMMON;
    "ServiceRegistration.DeleteByID" Light agentless => service::delete::delete, "namespace:submit-job, or own",
        NAMESPACED;
    "ServiceRegistration.GetService" Heavy small(cost::one_service) lists(cost::instances_bytes) => service::read::get,
        "namespace:read-job", NAMESPACED;
    "ServiceRegistration.List" Heavy lists(cost::names_bytes) => service::read::list, "namespace:read-job", NAMESPACED;
    "Session.Close" Light of_session => session::close, "own session" (nomad "no such call"), SESSION;
    "Session.KeepAlive" Light repeatable keepalive of_session => session::keep_alive,
        "own session" (nomad "no such call"), SESSION;
    "Session.List" Heavy => session::list, "operator:read" (nomad "no such call"), SESSION;
    "Session.Open" Light vital repeatable => session::open, "a token" (nomad "no such call"), SESSION;
    "Session.Outcome" Light of_session => session::outcome, "own session" (nomad "no such call"), SESSION;
    "Status.HasNodeConn" Light => status::has_node_conn, "none", COMMON;
    "Status.Leader" Light vital => status::leader, "none", COMMON;
    "Status.Members" Light regional lenient_region => status::members, "node:read", COMMON;
    "Status.Peers" Light => status::peers, "none", COMMON;
    "Status.Ping" Light vital any_region => status::ping, "none", COMMON;
    "Status.RaftStats" Light regional => status::raft_stats, "none", COMMON;
    "System.GarbageCollect" Light => stubs::collect_garbage, "management", COMMON;
    "Variables.Apply" Light batched => var::write::apply, "variables:write", Audit::with(&[Var]).in_namespace();
    "Variables.List" Heavy small(cost::var_list) lists(cost::var_list_bytes) => var::read::list,
        "filtered", Audit::with(&[Name("Prefix")]).in_namespace().records(WithLockIds);
    "Variables.Read" Light => var::read::read, "variables:read", NAMESPACED;
    "Variables.RenewLock" Light vital => var::lock::renew_lock, "variables:write", NAMESPACED;
}

/// Defines [`STREAMING`] and [`STREAMING_ROWS`]. The flags and Nomad's permission are optional:
///
/// ```text
/// "Service.Method" access flags => handler, may_go_on, "permission" (nomad "permission"), audit;
/// ```
macro_rules! streaming_methods {
    ($($name:literal $access:ident $($flag:ident)* => $run:expr, $may_go_on:expr,
        $permission:literal $((nomad $nomad:literal))?, $audit:expr;)*) => {
        /// All streaming methods, sorted by name.
        pub(super) static STREAMING: &[StreamingMethod] =
            &[$(StreamingMethod { name: $name, access: $access, run: $run, may_go_on: $may_go_on },)*];

        /// The rows of [`STREAMING`], in the same order.
        static STREAMING_ROWS: &[Row] =
            &[$(Row { $($flag: true,)* ..Row::new($name, $permission, concat!($($nomad)?), $audit) },)*];
    };
}

streaming_methods! {
    "Agent.Monitor" AnyServer logs => agent::monitor, agent::monitor_still_allowed, "agent:read", COMMON;
    "Allocations.Exec" AnyServer => agent::about_alloc, never_open, "namespace" (nomad "namespace:alloc-exec"), ALWAYS;
    // An open subscription is authorized by `event::still_allowed` instead.
    "Event.Stream" AnyServer events => event::stream, |_, _, _| true, "node:read and others", COMMON;
    "FileSystem.Logs" AnyServer => agent::about_alloc, never_open, "namespace" (nomad "namespace:read-logs"), COMMON;
    "FileSystem.Stream" AnyServer => agent::about_alloc, never_open, "namespace" (nomad "namespace:read-fs"), COMMON;
    "Holdfast.KVExport" Read downloads => export::stream, export::may_go_on, "filtered" (nomad "no such call"), ALWAYS;
    "Holdfast.VariablesExport" Read downloads => export::stream, export::may_go_on,
        "filtered" (nomad "no such call"), COMMON;
    "Operator.SnapshotRestore" Write uploads => snapshot::restore, snapshot::still_restores, "management", ALWAYS;
    "Operator.SnapshotSave" Read downloads => snapshot::save, snapshot::still_saves, "operator:snapshot-save", ALWAYS;
}

// Every row of `METHODS` has found its protocol row. If the rows are distinct and as many, none is left over.
const _: () = {
    assert!(is_sorted(ROWS) && is_sorted(STREAMING_ROWS), "methods must be sorted by name");
    assert!(ROWS.len() == protocol::METHODS.len(), "this table and src/wire/methods.rs differ in length");
};

/// Whether the names are strictly ascending, as binary search needs them.
const fn is_sorted(rows: &[Row]) -> bool {
    let mut at = 1;
    while at < rows.len() && protocol::compare(rows[at - 1].name, rows[at].name).is_lt() {
        at += 1;
    }
    at >= rows.len()
}

/// The `may_go_on` of streams that are always refused.
fn never_open(_: &Request<'_>, _: &State, _: &Ctx) -> bool {
    false
}

/// Finds the row of a method or a streaming method.
pub(crate) fn row(name: &str) -> Option<&'static Row> {
    position(name).map(|at| &ROWS[at]).or_else(|| STREAMING_ROWS.iter().find(|row| row.name == name))
}

/// Returns the rows of all methods and streaming methods, sorted by name.
#[cfg(test)]
pub(crate) fn rows() -> Vec<&'static Row> {
    let mut rows: Vec<&Row> = ROWS.iter().chain(STREAMING_ROWS).collect();
    rows.sort_by_key(|row| row.name);
    rows
}

/// Number of [`BUCKETS`].
const BUCKET_COUNT: usize = 256;

/// The methods' positions by [`bucket_of`] their names. Every call needs one, and a binary search compares eight names.
static BUCKETS: LazyLock<Vec<Vec<usize>>> = LazyLock::new(|| {
    let mut buckets = vec![Vec::new(); BUCKET_COUNT];
    METHODS.iter().enumerate().for_each(|(at, method)| buckets[bucket_of(method.name)].push(at));
    buckets
});

fn bucket_of(name: &str) -> usize {
    let [first, last] = [name.bytes().next(), name.bytes().next_back()].map(|byte| usize::from(byte.unwrap_or(0)));
    (name.len() * 31 + first * 7 + last) % BUCKET_COUNT
}

/// Returns a method's position in [`METHODS`] and [`ROWS`].
fn position(name: &str) -> Option<usize> {
    BUCKETS[bucket_of(name)].iter().copied().find(|at| METHODS[*at].name == name)
}

/// See [`super::method`].
pub(super) fn find(name: &str) -> Result<&'static Method, UnknownMethod> {
    if let Some(at) = position(name) {
        return Ok(&METHODS[at]);
    }
    let Some((service, _)) = name.rsplit_once('.') else {
        return Err(UnknownMethod(format!("rpc: service/method request ill-formed: {name}")));
    };
    let known = METHODS.iter().any(|method| method.name.rsplit_once('.').is_some_and(|(other, _)| other == service));
    Err(UnknownMethod(format!("rpc: can't find {} {name}", if known { "method" } else { "service" })))
}

/// See [`super::streaming_method`].
pub(super) fn find_streaming(name: &str) -> Result<&'static StreamingMethod, UnknownMethod> {
    match STREAMING.binary_search_by(|method| method.name.cmp(name)) {
        Ok(at) => Ok(&STREAMING[at]),
        Err(_) => Err(UnknownMethod(format!("Unknown rpc method: {name:?}"))),
    }
}
