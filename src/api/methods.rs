//! The server's method table: the handler, permission, audit fields and other properties of every method.
//!
//! The rows are in the order of the declarations in [`crate::wire::methods`], or the table fails to compile. Handlers check
//! permissions themselves; tests hold them to the permission in their row.

use std::any::TypeId;
use std::sync::LazyLock;

use super::Weight::{Heavy, Light};
use super::acl::{self, one_time, token_write};
use super::answer::{Call, into_outcome_of_call};
use super::audit::Field::{AllNames, KeyOps, MapKeys, Name, Objects, Secret, Var, VarOps};
use super::audit::Recorded::{Afterwards, Always, AsIgnored, WithLockIds, WithValues};
use super::audit::{ALWAYS, Audit, COMMON, NAMESPACED, SESSION, TREE};
use super::enrolment::{self, admin};
use super::node::{self, heartbeat, registration, to_node};
use super::operator::{self, autopilot, keyring, snapshot, status};
use super::site;
use super::{
    Ctx, Method, Request, StreamingMethod, UnknownMethod, agent, check_and_set, cost, event, history, kv, namespace,
    search, service, session, stubs, var,
};
use crate::api::export;
use crate::api::operator::recovery_key;
use crate::state::State;
use crate::wire::methods::{self as declared, RpcMethod};

/// Data that only the event loop has, and that it puts into the [`Ctx`] of a handler.
#[derive(Clone, Copy)]
pub(crate) enum Need {
    NodeConn,
    NodeHeard,
    /// The reasons for which instances may not grow.
    FreeSpace,
    /// Whether a member runs an earlier version. `FreeSpace` includes this.
    Versions,
    HistorySpace,
    AllWaiters,
    Waiters,
    Stats,
    Connections,
    /// Conditions that have just been checked.
    Health,
}

/// A request that a relay serves itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RelayRequest {
    /// Answer a ping.
    Ping,
    /// Return the health conditions and the relay's own state.
    Health,
    /// Return the configuration.
    AgentSelf,
    /// List the connections.
    Connections,
    /// Return the relay's status table.
    Table,
    /// Move traffic off a server.
    Leave,
    /// Reload the configuration.
    Reload,
    /// Finish the calls in progress and exit.
    Drain,
}

/// The permission that a method requires. A text is in the notation of holdfast-routes(7), and decides nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Permission {
    Anyone,
    Token,
    Management,
    OwnOrManagement,
    AclOrManagement,
    /// Any capability in the namespace.
    Namespace,
    NodeRead,
    AgentRead,
    /// A capability on the path of a variable.
    Variables(&'static str),
    /// Another rule of a policy.
    Rule(&'static str),
    /// The handler filters its reply, takes another credential, or serves nobody.
    Other(&'static str),
}

impl Permission {
    pub(crate) fn notation(self) -> &'static str {
        match self {
            Permission::Anyone => "none",
            Permission::Token => "a token",
            Permission::Management => "management",
            Permission::OwnOrManagement => "own, or management",
            Permission::AclOrManagement => "acl, or management",
            Permission::Namespace => "namespace",
            Permission::NodeRead => "node:read",
            Permission::AgentRead => "agent:read",
            Permission::Variables(text) | Permission::Rule(text) | Permission::Other(text) => text,
        }
    }
}

/// Defines [`Row`] with these flags.
macro_rules! row {
    ($($(#[$doc:meta])* $flag:ident,)*) => {
        /// What the server needs to know about a method beside its [`Method`] or [`StreamingMethod`].
        pub(crate) struct Row {
            id: TypeId,
            /// `Service.Method`.
            pub(crate) name: &'static str,
            pub(crate) permission: Permission,
            /// The permission that Nomad requires if it differs, and empty otherwise.
            #[cfg_attr(not(test), allow(dead_code))] // Only tests read it.
            pub(crate) nomad: &'static str,
            /// The request's fields that the audit log records.
            pub(super) audit: Audit,
            /// Decides from a request's body, in place of the weight, whether the handler may run on the event loop.
            pub(super) small: Option<fn(&[u8], &State) -> bool>,
            /// Estimates from a request's body the size of the data that a read may list. The default is the whole state.
            pub(super) lists: Option<fn(&[u8], &State) -> u64>,
            pub(crate) needs: Option<Need>,
            pub(crate) at_relay: Option<RelayRequest>,
            $($(#[$doc])* pub(crate) $flag: bool,)*
        }

        /// The row of a method that only other programs have.
        const FOREIGN: Row = Row {
            id: TypeId::of::<()>(), name: "", permission: Permission::Other(""), nomad: "", audit: COMMON,
            small: None, lists: None, needs: None, at_relay: None, $($flag: false,)*
        };
    };
}

row! {
    /// See [`Method::heartbeat`].
    heartbeat,
    /// A method that agents call on behalf of their own node rather than their users.
    of_node,
    /// An `ACL.` method that keeps its access class while ACLs are off; see [`Method::served`].
    without_acls,
    /// A write that may be sent twice without a session. A duplicate session, for one, expires unused.
    repeatable,
    /// A method that keeps a lock or reports health, and so has a reserve in the memory budget.
    vital,
    /// A method with which an operator repairs a failing audit log, or leaves its server.
    remedy,
    /// A write that a forwarder may hold briefly, so that the leader commits it together with others.
    batched,
    /// A write that only prolongs a session.
    keepalive,
    /// A method that is about a client session, and is authorized by that session's key.
    of_session,
    /// A method that may add a node, and sets the node's secret.
    registers,
    /// A method that can change a node without an agent, so its handler must know whether the caller is local.
    agentless,
    /// A method that gives a management token to a caller without a token.
    bootstraps,
    /// A local method that is answered here whichever region it names.
    any_region,
    /// A local method that any server of the region that it names can answer.
    regional,
    /// A method whose HTTP route takes an unknown region for this one, as Nomad's does.
    lenient_region,
    /// A blocking query that waits for a change of the servers or their leader.
    watches_servers,
    /// A stream of the log of one process, which its request may name.
    logs,
    /// A stream of events, which starts at an index and can be resumed at another server.
    events,
    /// A stream that sends its caller a snapshot.
    downloads,
    /// A stream that receives a snapshot.
    uploads,
    /// A method that never waits, and that a connection beyond the cap may call.
    probe,
    /// A method that looks up services, whose answers a relay keeps.
    lookup,
    /// A method that a machine calls to get, renew or end its enrolment.
    enrols,
    /// A method that a linked site may call.
    crosses,
    /// A method about Consul's keys, sessions or catalog, which are in `consul.namespace`.
    of_consul,
}

impl Row {
    /// Returns the row of a method, or one without flags for a method that only other programs have.
    pub(crate) fn of(name: &str) -> &'static Row {
        row(name).unwrap_or(&FOREIGN)
    }

    /// Whether this is the row of the method.
    pub(crate) fn is<M: RpcMethod>(&self, _: M) -> bool {
        self.id == TypeId::of::<M>()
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
        self.permission != Permission::Anyone && !self.of_session && !self.is(declared::HoldfastEnrol)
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

/// Returns the [`Row`] of a method. `new` says that Nomad has no such call.
macro_rules! row_of {
    ($method:ident $($flag:ident $(($value:expr))?)*, $permission:expr, $audit:expr, new) => {
        row_of!($method $($flag $(($value))?)*, $permission, $audit, (nomad "no such call"))
    };
    ($method:ident $($flag:ident $(($value:expr))?)*, $permission:expr, $audit:expr, $((nomad $nomad:literal))?) => {
        Row {
            id: TypeId::of::<declared::$method>(), name: declared::$method::NAME, permission: $permission,
            nomad: concat!($($nomad)?), audit: $audit, $($flag: flag!($($value)?),)* ..FOREIGN
        }
    };
}

/// Defines [`METHODS`] and [`ROWS`]. The flags, which are fields of [`Row`], and Nomad's permission are optional:
///
/// ```text
/// Method weight flags => handler, Permission (nomad "permission"), audit;
/// ```
macro_rules! methods {
    ($($method:ident $weight:ident $($flag:ident $(($value:expr))?)* => $run:expr,
        $permission:ident $(($rule:literal))? $($new:ident)? $((nomad $nomad:literal))?, $audit:expr;)*) => {
        /// The positions of the methods.
        enum Position { $($method),* }

        /// All methods, sorted by name.
        pub(super) static METHODS: &[Method] = &[$(Method {
            name: same(declared::$method::NAME, declared::METHODS[Position::$method as usize].name),
            access: declared::METHODS[Position::$method as usize].access,
            weight: $weight,
            heartbeat: Row { $($flag: flag!($($value)?),)* ..FOREIGN }.heartbeat,
            run: |request, state, ctx| {
                into_outcome_of_call($run(&Call::<declared::$method>::of(request), state, ctx), state, ctx)
            },
        },)*];

        /// The rows of [`METHODS`], in the same order.
        static ROWS: &[Row; declared::METHODS.len()] =
            &[$(row_of!($method $($flag $(($value))?)*, Permission::$permission $(($rule))?,
                $audit, $($new)? $((nomad $nomad))?),)*];

        $(impl Served for declared::$method {
            const AT: usize = Position::$method as usize;
        })*
    };
}

/// A method that has a handler, and does not stream.
pub(crate) trait Served: RpcMethod {
    /// The position in [`METHODS`].
    const AT: usize;
}

/// Returns a name if both tables have it in the same place.
const fn same(name: &'static str, declared: &str) -> &'static str {
    assert!(name.eq_ignore_ascii_case(declared), "the rows are not in the order of src/wire/methods.rs");
    name
}

methods! {
    AclBootstrap Light bootstraps small(cost::bootstrap) => acl::bootstrap, Anyone, COMMON;
    AclCreateClientIntroductionToken Light => acl::introduce, Rule("node:write"),
        Audit::with(&[Name("NodeName"), Name("NodePool")]).records(Always);
    AclDeleteAuthMethods Light => acl::not_served, Other("not served") (nomad "management"), COMMON;
    AclDeleteBindingRules Light => acl::not_served, Other("not served") (nomad "management"), COMMON;
    AclDeletePolicies Light => acl::policies::delete, Management, COMMON;
    AclDeleteRolesById Light => acl::roles::delete, Management, COMMON;
    AclDeleteTokens Light => acl::tokens::delete, Management, COMMON;
    AclExchangeOneTimeToken Light => one_time::exchange, Anyone, COMMON;
    AclExpireOneTimeTokens Light => one_time::expire, Management, COMMON;
    AclGetAuthMethod Light => acl::not_served, Other("not served") (nomad "management"), COMMON;
    AclGetAuthMethods Light => acl::not_served, Other("not served") (nomad "management"), COMMON;
    AclGetBindingRule Light => acl::not_served, Other("not served") (nomad "management"), COMMON;
    AclGetBindingRules Light => acl::not_served, Other("not served") (nomad "management"), COMMON;
    AclGetClaimPolicies Light without_acls => acl::claim_policies,
        Other("nobody") (nomad "identity of a workload"), COMMON;
    AclGetPolicies Heavy lists(cost::settings_bytes) => acl::policies::get_set, OwnOrManagement, COMMON;
    AclGetPolicy Heavy lists(cost::settings_bytes) => acl::policies::get, OwnOrManagement, COMMON;
    AclGetRoleById Light => acl::roles::get_by_id, OwnOrManagement, COMMON;
    AclGetRoleByName Light => acl::roles::get_by_name, OwnOrManagement, COMMON;
    AclGetRolesById Heavy lists(cost::settings_bytes) => acl::roles::get_set, OwnOrManagement, COMMON;
    AclGetToken Light => acl::tokens::get, OwnOrManagement, ALWAYS;
    AclGetTokens Heavy lists(cost::settings_bytes) => acl::tokens::get_set, Management,
        Audit::with(&[AllNames("AccessorIDS")]).records(Always);
    AclListAuthMethods Light => acl::list_auth_methods, Other("filtered") (nomad "none"), COMMON;
    AclListBindingRules Light => acl::list_binding_rules, Management, COMMON;
    AclListPolicies Heavy lists(cost::settings_bytes) => acl::policies::list, Other("filtered"), COMMON;
    AclListRoles Heavy lists(cost::settings_bytes) => acl::roles::list, Other("filtered"), COMMON;
    AclListTokens Heavy lists(cost::settings_bytes) => acl::tokens::list, Management, COMMON;
    AclLogin Light => acl::not_served, Other("not served") (nomad "none"), COMMON;
    AclOidcAuthUrl Light => acl::not_served, Other("not served") (nomad "none"), COMMON;
    AclOidcCompleteAuth Light => acl::not_served, Other("not served") (nomad "none"), COMMON;
    AclResolveToken Light => acl::tokens::resolve, Anyone, COMMON;
    AclUpsertAuthMethods Light => acl::not_served, Other("not served") (nomad "management"), COMMON;
    AclUpsertBindingRules Light => acl::not_served, Other("not served") (nomad "management"), COMMON;
    AclUpsertOneTimeToken Light => one_time::make, Token, COMMON;
    AclUpsertPolicies Heavy => acl::policies::upsert, Management, COMMON;
    AclUpsertRoles Light => acl::roles::upsert, Management, COMMON;
    AclUpsertTokens Light => token_write::upsert, Management, COMMON;
    AclWhoAmI Light without_acls => acl::who_am_i, Other("filtered"), COMMON;
    AgentHost Light => to_node::pass_on_coded, AgentRead, COMMON;
    AgentProfile Light => to_node::pass_on_coded, Rule("agent:write"), ALWAYS;
    AllocList Light => stubs::list, Rule("namespace:read-job"), COMMON;
    CsiPluginList Light => stubs::list_freely, Other("filtered") (nomad "plugin:list"), COMMON;
    CsiVolumeList Light => stubs::list_freely, Other("filtered") (nomad "namespace:csi-list-volume"), COMMON;
    ClientAllocationsChecks Light => to_node::about_alloc, Namespace (nomad "namespace:read-job"), COMMON;
    ClientAllocationsGarbageCollect Light => to_node::about_alloc, Namespace (nomad "namespace:submit-job"), ALWAYS;
    ClientAllocationsGarbageCollectAll Light => to_node::pass_on, Rule("node:write"), ALWAYS;
    ClientAllocationsGetPauseState Light => to_node::about_alloc, Namespace (nomad "namespace:read-job"), COMMON;
    ClientAllocationsRestart Light => to_node::about_alloc, Namespace (nomad "namespace:alloc-lifecycle"), ALWAYS;
    ClientAllocationsSetPauseState Light => to_node::about_alloc, Namespace (nomad "namespace:submit-job"), ALWAYS;
    ClientAllocationsSignal Light => to_node::about_alloc, Namespace (nomad "namespace:alloc-lifecycle"), ALWAYS;
    ClientAllocationsStats Light => to_node::about_alloc, Namespace (nomad "namespace:read-job"), COMMON;
    ClientStatsStats Light => to_node::pass_on, NodeRead, COMMON;
    DeploymentList Light => stubs::list, Rule("namespace:read-job"), COMMON;
    EvalList Light => stubs::list, Rule("namespace:read-job"), COMMON;
    FileSystemList Light => to_node::about_alloc, Namespace (nomad "namespace:read-fs"), COMMON;
    FileSystemStat Light => to_node::about_alloc, Namespace (nomad "namespace:read-fs"), COMMON;
    AgentSelf Light needs(Need::Stats) at_relay(RelayRequest::AgentSelf) => agent::agent_self, AgentRead, COMMON;
    AgentService Light vital needs(Need::Versions) => service::catalog::permissions, Other("filtered") new, COMMON;
    CaRead Heavy lists(cost::settings_bytes) => admin::read_authority, Rule("operator:read") new, COMMON;
    CaRetire Light => admin::retire_authorities, Management new, COMMON;
    CaRotate Heavy small(cost::never) => admin::rotate_authority, Management new, COMMON;
    HoldfastCatalog Heavy crosses small(cost::catalog) lists(cost::catalog_bytes) lookup of_consul => service::catalog::read,
        Other("filtered") new, COMMON;
    CatalogBatch Heavy agentless small(cost::never) needs(Need::Versions) => service::agentless::batch,
        Management new, COMMON;
    CatalogDeregister Heavy crosses agentless => service::agentless::deregister, Rule("node:write") new,
        Audit::with(&[Name("Node"), Name("ServiceID"), Name("CheckID")]);
    CatalogRegister Heavy crosses agentless needs(Need::Versions) => service::agentless::register, Rule("node:write") new,
        Audit::with(&[Name("Node")]);
    HoldfastConnections Light needs(Need::Connections) at_relay(RelayRequest::Connections) =>
        operator::raft::connections, Rule("operator:read") new, COMMON;
    ConsulAclRead Heavy lists(cost::settings_bytes) => acl::consul::read, AclOrManagement new, ALWAYS;
    ConsulAclSelf Light => acl::consul::own, Other("filtered") new, COMMON;
    ConsulAclWrite Heavy => acl::consul::write, AclOrManagement new, COMMON;
    ConsulLogin Heavy small(cost::never) => acl::consul::login::login, Anyone new,
        Audit::with(&[Name("AuthMethod"), Secret("BearerToken")]);
    ConsulLogout Light => acl::consul::login::logout, Other("own secret") new, COMMON;
    HoldfastDrain Light remedy at_relay(RelayRequest::Drain) => agent::drain, Rule("agent:write") new, ALWAYS;
    HoldfastEnrol Heavy repeatable small(cost::never) enrols => enrolment::enrol,
        Other("a join token, or management") new,
        Audit::with(&[Secret("JoinSecret"), Secret("TokenSecret")]).records(Always);
    EnrolmentGrant Heavy => enrolment::grants::grant, Management new, COMMON;
    EnrolmentLeave Heavy repeatable small(cost::never) enrols => enrolment::leave::leave,
        Other("own secret") new, ALWAYS;
    EnrolmentList Heavy lists(cost::settings_bytes) => admin::list, Rule("operator:read") new, COMMON;
    EnrolmentRenew Heavy vital small(cost::never) enrols => enrolment::renew, Anyone new, ALWAYS;
    EnrolmentRevoke Light => admin::revoke, Management new, COMMON;
    FailingNodeChecks Heavy crosses lists(cost::settings_bytes) => node::failing::list, NodeRead new, COMMON;
    FencesForget Light => var::lock::fences_forget, Rule("operator:write") new, COMMON;
    ForceLeave Light => agent::force_leave, Rule("agent:write"), COMMON.records(AsIgnored);
    HoldfastHealth Light vital needs(Need::Health) at_relay(RelayRequest::Health) probe => operator::health::own,
        Anyone new, COMMON;
    HoldfastJoin Light => agent::join, Rule("agent:write") (nomad "none"), COMMON.records(AsIgnored);
    JoinTokenCreate Light => admin::create_join_token, Management new, COMMON;
    JoinTokenList Heavy lists(cost::settings_bytes) => admin::list_join_tokens, Rule("operator:read") new, COMMON;
    JoinTokenRevoke Heavy => admin::revoke_join_token, Management new, COMMON;
    KvApply Light crosses batched small(cost::kv_write) of_consul => kv::write::apply, Rule("keys:write") new,
        Audit::with(&[KeyOps]);
    KvAt Heavy crosses small(cost::never) of_consul => history::tree::past, Other("filtered") new, TREE;
    KvBatch Light of_consul => kv::write::apply_batch, Rule("keys:write") new, Audit::with(&[Objects("Writes", &["Verb",
        "Key"])]);
    KvDeleted Heavy crosses small(cost::never) of_consul => history::list_deleted, Other("filtered") new, COMMON;
    KvHistory Heavy crosses small(cost::never) of_consul => history::list, Rule("keys:read") new, COMMON;
    KvHistoryErase Light crosses of_consul => history::erase, Rule("keys:history, and destroy") new, COMMON;
    KvHistoryStat Heavy crosses small(cost::never) needs(Need::HistorySpace) of_consul => history::tree::stat,
        Other("filtered") new, COMMON;
    KvList Heavy crosses small(cost::kv_list) lists(cost::kv_list_bytes) of_consul => kv::read::list, Other("filtered") new,
        Audit::with(&[Name("Prefix")]).records(WithValues);
    KvRead Light crosses small(cost::kv_read) of_consul => kv::read::read, Rule("keys:read") new, Audit::with(&[Name("Key")]);
    KvSessionCreate Light of_consul => kv::session::create, Rule("keys:write") new, COMMON;
    KvSessionCreateChecked Heavy of_consul => kv::session::create, Rule("keys:write") new, COMMON;
    KvSessionDestroy Light small(cost::kv_session) of_consul => kv::session::destroy, Other("own session") new, COMMON;
    KvSessionList Heavy lists(cost::settings_bytes) of_consul => kv::session::list, Other("filtered") new, COMMON;
    KvSessionNode Heavy lists(cost::settings_bytes) of_consul => kv::session::list_of_node,
        Other("filtered") new, COMMON;
    KvSessionRead Light of_consul => kv::session::read, Other("filtered") new, COMMON;
    KvSessionRenew Light repeatable keepalive of_consul => kv::session::renew, Other("own session") new, COMMON;
    KvTxn Light crosses batched small(cost::kv_write) of_consul => kv::txn::write, Rule("keys:write") new,
        Audit::with(&[KeyOps]);
    KvTxnRead Heavy crosses small(cost::never) of_consul => kv::txn::read, Rule("keys:read") new,
        Audit::with(&[KeyOps]).records(Afterwards);
    KvVersion Heavy crosses small(cost::never) of_consul => history::read_key, Rule("keys:history") new, ALWAYS;
    LockBreak Light crosses => var::lock::lock_break, Variables("variables:destroy") new, NAMESPACED;
    LockList Heavy crosses lists(cost::var_list_bytes) needs(Need::AllWaiters) => var::lock::lock_list, Other("filtered") new,
        NAMESPACED;
    LockRead Light crosses needs(Need::Waiters) => var::lock::lock_read, Variables("variables:lock-read") new, NAMESPACED;
    NamespaceCas Light => check_and_set::put_namespace, Management new, COMMON;
    NamespaceDeleteCas Light => check_and_set::delete_namespace, Management new, COMMON;
    NodeChecks Light crosses => service::read::node_checks, NodeRead new, COMMON;
    NodeForceLeave Heavy repeatable agentless => node::leave::force_leave, Rule("node:write") new,
        Audit::with(&[Name("Node")]).records(Always);
    NodeHeard Light needs(Need::NodeHeard) => node::read::last_heartbeat, NodeRead new, COMMON;
    NodeHolder Light of_node => node::holder::ask, Other("own secret") new, COMMON;
    NodePing Light vital of_node => node::ping::ping, Other("own secret") new, COMMON;
    PolicyCas Heavy => check_and_set::put_policy, Management new, COMMON;
    PolicyDeleteCas Light => check_and_set::delete_policy, Management new, COMMON;
    QueryApply Light of_consul => site::prepared::apply, Other("operator:write, or query:write") new,
        Audit::with(&[Name("Action")]);
    QueryRead Heavy lists(cost::settings_bytes) of_consul => site::prepared::read, Other("filtered") new, COMMON;
    RecoveryKeyRead Light => recovery_key::read, Management new, ALWAYS;
    RecoveryKeyStatus Light => recovery_key::status, Other("filtered") new, COMMON;
    RecoveryKeyWrite Light => recovery_key::write, Management new, ALWAYS;
    HoldfastRelay Light at_relay(RelayRequest::Table) => agent::no_relay, Anyone new, COMMON;
    RelayMove Light at_relay(RelayRequest::Leave) => agent::no_relay, Anyone new,
        Audit::with(&[Name("Server")]).records(Always);
    HoldfastReload Light remedy at_relay(RelayRequest::Reload) => agent::reload, Rule("agent:write"), ALWAYS;
    RoleCas Light => check_and_set::put_role, Management new, COMMON;
    RoleDeleteCas Light => check_and_set::delete_role, Management new, COMMON;
    SecretRotate Light => operator::raft::rotate_secret, Management new, ALWAYS;
    ServerConditions Light vital regional needs(Need::Health) => operator::health::of_servers,
        Rule("operator:read") new, COMMON;
    HoldfastServers Light any_region watches_servers => status::servers, Anyone new, COMMON;
    ServiceHealth Heavy crosses lists(cost::names_bytes) => service::read::health, Rule("namespace:read-job") new, NAMESPACED;
    ServiceInstances Heavy crosses lists(cost::instances_bytes) lookup => service::read::instances,
        Rule("namespace:read-job") new, NAMESPACED;
    ServiceMaintenance Light => to_node::pass_on, Rule("node:write") new,
        Audit::with(&[Name("ServiceName")]).in_namespace().records(Always);
    ServicePublish Light vital of_node repeatable needs(Need::FreeSpace) => service::write::publish,
        Other("own secret") new,
        Audit::with(&[Secret("ServiceToken"), Secret("HoldfastNewToken"), Objects("Services", &["Namespace", "Name"])]);
    ServicePublishPart Light vital of_node repeatable needs(Need::FreeSpace) => service::write::publish,
        Other("own secret") new,
        Audit::with(&[Secret("ServiceToken"), Secret("HoldfastNewToken"), Objects("Services", &["Namespace", "Name"])]);
    ServiceSummaries Heavy crosses lists(cost::names_bytes) lookup => service::read::summaries, Rule("namespace:read-job") new,
        NAMESPACED;
    SilentNodes Heavy crosses lists(cost::settings_bytes) => node::silence::list, NodeRead new, COMMON;
    SiteGrant Light => site::grant, Management new, ALWAYS;
    SiteGreet Light repeatable => site::greeting::greet, Other("a site's key") new, COMMON;
    SiteInvite Light => site::invite, Management new, ALWAYS;
    SiteLink Light => site::link, Management new, Audit::with(&[Secret("Invitation")]).records(Always);
    SiteList Light => site::list, Rule("operator:read") new, COMMON;
    SitePing Light vital => site::greeting::ping, Other("a site's key") new, COMMON;
    SitePrepare Light repeatable => site::prepare, Anyone new, COMMON;
    SiteUnlink Light => site::unlink, Management new, ALWAYS;
    HoldfastTop Light regional => operator::top::clients, Rule("operator:read") new, COMMON;
    VariableHistory Heavy crosses small(cost::never) => history::list, Variables("variables:read") new, NAMESPACED;
    VariableHistoryErase Light crosses => history::erase, Variables("variables:history, and destroy") new, NAMESPACED;
    VariableVersion Light crosses => history::read_variable, Variables("variables:history") new, NAMESPACED.records(Always);
    VariablesAt Heavy crosses small(cost::never) => history::tree::past, Other("filtered") new, TREE.in_namespace();
    VariablesDeleted Heavy crosses small(cost::never) => history::list_deleted, Other("filtered") new, NAMESPACED;
    VariablesHistoryStat Heavy crosses small(cost::never) needs(Need::HistorySpace) => history::tree::stat,
        Other("filtered") new, NAMESPACED;
    VariablesTxn Heavy crosses batched => var::write::txn,
        Variables("variables:write") new, Audit::with(&[VarOps]).in_namespace();
    HostVolumeList Light => stubs::list_freely, Other("filtered") (nomad "namespace:host-volume-read"), COMMON;
    JobList Light => stubs::list_jobs, Rule("namespace:list-jobs"), COMMON;
    KeyringDelete Light => keyring::delete, Rule("operator:keyring-delete"), COMMON;
    KeyringList Light => keyring::list, Rule("operator:keyring-read"), COMMON;
    KeyringListPublic Light => keyring::list_public, Anyone, COMMON;
    KeyringRotate Light => keyring::rotate, Rule("operator:keyring-rotate"), ALWAYS;
    DeleteNamespaces Light => namespace::delete, Management, COMMON;
    GetNamespace Heavy lists(cost::settings_bytes) => namespace::get, Namespace, COMMON;
    GetNamespaces Heavy lists(cost::settings_bytes) => namespace::get_set, Management, COMMON;
    ListNamespaces Heavy lists(cost::settings_bytes) => namespace::list, Other("filtered"), COMMON;
    UpsertNamespaces Light => namespace::upsert, Management, COMMON;
    NodeBatchDeregister Heavy agentless => node::admin::batch_deregister, Rule("node:write"), COMMON;
    NodeDeregister Light agentless => node::admin::deregister, Rule("node:write"), COMMON;
    NodeEmitEvents Light of_node => node::client::emit_events,
        Other("own secret"), Audit::with(&[MapKeys("NodeEvents")]);
    NodeEvaluate Light => node::admin::evaluate, Rule("node:write"), COMMON;
    NodeGetAllocs Light => node::client::get_allocs, NodeRead, COMMON;
    NodeGetClientAllocs Light of_node => node::client::get_client_allocs, Other("own secret"), COMMON;
    NodeGetNode Light crosses small(cost::one_node) => node::read::get_node, Rule("node:read, or own pool"), COMMON;
    NodeList Heavy crosses lists(cost::settings_bytes) => node::read::list, NodeRead, COMMON;
    NodeRegister Light heartbeat of_node registers => registration::register, Other("own secret"), COMMON;
    NodeUpdateAlloc Light of_node => node::client::update_alloc, Other("own secret"), COMMON;
    NodeUpdateDrain Light agentless => node::admin::update_drain, Rule("node:write, or own"), COMMON;
    NodeUpdateEligibility Light agentless => node::admin::update_eligibility, Rule("node:write"), COMMON;
    NodeUpdateStatus Light heartbeat of_node => heartbeat::update_status, Other("own secret"), COMMON;
    NodeIdentityGet Light => to_node::pass_on, NodeRead, COMMON;
    NodeIdentityRenew Light => to_node::pass_on, Rule("node:write"), ALWAYS;
    NodeMetaApply Light => to_node::pass_on, Rule("node:write"), ALWAYS;
    NodeMetaRead Light => to_node::pass_on, NodeRead, COMMON;
    DeleteNodePools Heavy => node::pool::delete, Rule("node_pool:delete"), COMMON;
    GetNodePool Heavy lists(cost::settings_bytes) => node::pool::get, Rule("node_pool:read"), COMMON;
    NodePoolList Heavy lists(cost::settings_bytes) => node::pool::list, Other("filtered"), COMMON;
    NodePoolListJobs Light => node::pool::jobs, Rule("node_pool:read, and namespace:list-jobs"), COMMON;
    NodePoolListNodes Heavy lists(cost::settings_bytes) => node::read::list_of_pool,
        Rule("node_pool:read, and node:read"), COMMON;
    UpsertNodePools Light => node::pool::upsert, Rule("node_pool:write"), COMMON;
    OperatorAutopilotGetConfiguration Light => autopilot::configuration, Rule("operator:read"), COMMON;
    OperatorAutopilotSetConfiguration Light => autopilot::set_configuration, Rule("operator:write"), COMMON;
    OperatorRaftGetConfiguration Light => operator::raft::raft_configuration, Management, COMMON;
    OperatorRaftRemovePeerByAddress Light => operator::raft::raft_remove_peer_by_address, Management,
        Audit::with(&[Name("Address")]).records(Always);
    OperatorRaftRemovePeerById Light => operator::raft::raft_remove_peer, Management, ALWAYS;
    OperatorSchedulerGetConfiguration Light => autopilot::scheduler_configuration, Rule("operator:read"), COMMON;
    OperatorSchedulerSetConfiguration Light => autopilot::set_scheduler_configuration, Rule("operator:write"), COMMON;
    OperatorServerHealth Light vital needs(Need::Health) => autopilot::server_health, Rule("operator:read"), COMMON;
    OperatorTransferLeadershipToPeer Light remedy => operator::raft::transfer_leadership, Management,
        Audit::with(&[Name("Address")]).records(Always);
    RegionList Light any_region => status::regions, Anyone, COMMON;
    ScalingListPolicies Light => stubs::list,
        Rule("namespace:read-job") (nomad "namespace:list-scaling-policies"), COMMON;
    SearchPrefixSearch Heavy => search::prefix, Other("filtered"), COMMON;
    ServiceDeleteById Light crosses agentless => service::delete::delete, Rule("namespace:submit-job, or own"), NAMESPACED;
    ServiceGetService Heavy crosses small(cost::one_service) lists(cost::instances_bytes) lookup => service::read::get,
        Rule("namespace:read-job"), NAMESPACED;
    ServiceList Heavy crosses lists(cost::names_bytes) lookup => service::read::list, Rule("namespace:read-job"), NAMESPACED;
    SessionClose Light of_session => session::close, Other("own session") new, SESSION;
    SessionKeepAlive Light repeatable keepalive of_session => session::keep_alive, Other("own session") new, SESSION;
    SessionList Heavy => session::list, Rule("operator:read") new, SESSION;
    SessionOpen Light vital repeatable => session::open, Token new, SESSION;
    SessionOutcome Light of_session => session::outcome, Other("own session") new, SESSION;
    StatusHasNodeConn Light needs(Need::NodeConn) => status::has_node_conn, Anyone, COMMON;
    StatusLeader Light vital probe => status::leader, Anyone, COMMON;
    StatusMembers Light regional lenient_region => status::members, NodeRead, COMMON;
    StatusPeers Light => status::peers, Anyone, COMMON;
    StatusPing Light vital any_region at_relay(RelayRequest::Ping) probe => status::ping, Anyone, COMMON;
    StatusRaftStats Light regional => status::raft_stats, Anyone, COMMON;
    SystemGarbageCollect Light => stubs::collect_garbage, Management, COMMON;
    VariablesApply Light crosses batched => var::write::apply, Variables("variables:write"), Audit::with(&[Var]).in_namespace();
    VariablesList Heavy crosses small(cost::var_list) lists(cost::var_list_bytes) => var::read::list, Other("filtered"),
        Audit::with(&[Name("Prefix")]).in_namespace().records(WithLockIds);
    VariablesRead Light crosses => var::read::read, Variables("variables:read"), NAMESPACED;
    VariablesRenewLock Light crosses vital => var::lock::renew_lock, Variables("variables:write"), NAMESPACED;
}

/// Like `methods`, for [`STREAMING`] and [`STREAMING_ROWS`]. A row has no weight, and `may_go_on` follows its handler.
macro_rules! streaming_methods {
    ($($method:ident $($flag:ident)* => $run:expr, $may_go_on:expr,
        $permission:ident $(($rule:literal))? $($new:ident)? $((nomad $nomad:literal))?, $audit:expr;)*) => {
        enum StreamPosition { $($method),* }

        /// All streaming methods, sorted by name.
        pub(super) static STREAMING: &[StreamingMethod] = &[$(StreamingMethod {
            name: same(declared::$method::NAME, declared::STREAMING[StreamPosition::$method as usize].0),
            access: declared::STREAMING[StreamPosition::$method as usize].1,
            run: |request, state, ctx| $run(&Call::<declared::$method>::of(request), state, ctx),
            may_go_on: $may_go_on,
        },)*];

        /// The rows of [`STREAMING`], in the same order.
        static STREAMING_ROWS: &[Row; declared::STREAMING.len()] =
            &[$(row_of!($method $($flag)*, Permission::$permission $(($rule))?,
                $audit, $($new)? $((nomad $nomad))?),)*];
    };
}

streaming_methods! {
    AgentMonitor logs => agent::monitor, agent::monitor_still_allowed, AgentRead, COMMON;
    AllocationsExec => agent::about_alloc, never_open, Namespace (nomad "namespace:alloc-exec"), ALWAYS;
    // An open subscription is authorized by `event::still_allowed` instead.
    EventStream events => event::stream, |_, _, _| true, Rule("node:read and others"), COMMON;
    FileSystemLogs => agent::about_alloc, never_open, Namespace (nomad "namespace:read-logs"), COMMON;
    FileSystemStream => agent::about_alloc, never_open, Namespace (nomad "namespace:read-fs"), COMMON;
    KvExport downloads of_consul => export::stream, export::may_go_on, Other("filtered") new, TREE;
    VariablesExport downloads => export::stream, export::may_go_on, Other("filtered") new, TREE.in_namespace();
    OperatorSnapshotRestore uploads => snapshot::restore, snapshot::still_restores, Management, ALWAYS;
    OperatorSnapshotSave downloads => snapshot::save, snapshot::still_saves, Rule("operator:snapshot-save"), ALWAYS;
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
    let mut rows: Vec<&Row> = ROWS.iter().chain(STREAMING_ROWS.iter()).collect();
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
