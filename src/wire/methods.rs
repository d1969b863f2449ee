//! Declares each RPC method: its name, its access class, its request and its reply.
//!
//! A method is a type, which callers pass as a value, and for which `src/api/methods.rs` names a handler. A body that
//! is `Raw` is empty, or is passed on unread, or is written by hand.

use super::access::Access;
use super::body::{absent::*, acl::*, agent::*, event::*, health::*, keyring::*, namespace::*, node_call::*};
#[cfg(feature = "server")]
use super::body::{agentless::*, catalog::*, consul_acl::*, kv::merged::*, kv::*, node_agent::*, registration::*};
use super::body::{node_pool::*, operator::*, query::*, search::*, service::*, session::*, status::*};
use super::body::{var::history::*, var::*};
use super::msgpack::{Msg, Raw};
#[cfg(feature = "server")]
use super::{
    body::service::health::*, body::silent_nodes, body::site::prepared::*, body::site::*, body::top::*, enrolment::*,
};

/// An RPC method. Implement it to call a further method of Nomad's with its types.
pub trait RpcMethod: Copy + 'static {
    /// `Service.Method`.
    const NAME: &'static str;
    /// The arguments.
    type Request: Msg;
    /// The reply, or [`Streamed`].
    type Reply;
}

/// A method that has one reply.
pub trait Unary: RpcMethod<Reply: Msg> {}

impl<M: RpcMethod<Reply: Msg>> Unary for M {}

/// A method that takes an `A`: its request, or a type with further fields, which only some servers read.
#[cfg(feature = "server")]
pub(crate) trait Takes<A: Msg>: RpcMethod {}

#[cfg(feature = "server")]
impl<M: RpcMethod> Takes<M::Request> for M {}

/// The reply of a streaming method.
#[derive(Debug)]
pub enum Streamed {}

/// The protocol's definition of a method.
pub(crate) struct MethodSpec {
    /// `Service.Method`.
    pub(crate) name: &'static str,
    /// Decides the server that answers the method.
    pub(crate) access: Access,
    /// Whether a call may carry a session ID and sequence number, which make it exactly-once.
    takes_stamp: bool,
    /// Whether a call with a wait time may wait for a lock.
    acquires_lock: bool,
    /// Whether a call prolongs the hold on a lock.
    renews_lock: bool,
}

/// Defines the type of a method. `pub` offers it to the library's users, and `own` keeps it for the two programs.
macro_rules! declare {
    (own $($rest:tt)*) => {
        #[cfg(feature = "server")]
        declare!(pub(crate) $($rest)*);
    };
    ($vis:vis $method:ident $name:literal $request:ty, $reply:ty) => {
        #[doc = concat!("The method `", $name, "`.")]
        #[derive(Clone, Copy, Debug)]
        $vis struct $method;

        impl RpcMethod for $method {
            const NAME: &'static str = $name;
            type Request = $request;
            type Reply = $reply;
        }
    };
}

macro_rules! methods {
    ($($vis:tt $method:ident = $kind:ident($name:literal): $request:ty => $reply:ty;)*) => {
        $(declare!($vis $method $name $request, $reply);)*
        /// All methods that do not stream, sorted by name.
        pub(crate) const METHODS: &[MethodSpec] = &[$($kind($name)),*];
    };
}

macro_rules! streaming_methods {
    ($($vis:tt $method:ident = $access:ident($name:literal): $request:ty;)*) => {
        $(declare!($vis $method $name $request, Streamed);)*
        /// The names and access classes of the streaming methods, which are never retried or stamped.
        pub(crate) const STREAMING: &[(&str, Access)] = &[$(($name, Access::$access)),*];
    };
}

methods! {
    pub AclBootstrap = write("ACL.Bootstrap"): AclBootstrapRequest => AclTokenUpsertResponse;
    pub AclCreateClientIntroductionToken = read("ACL.CreateClientIntroductionToken"):
        IntroductionTokenRequest => IntroductionTokenResponse;
    own AclDeleteAuthMethods = local("ACL.DeleteAuthMethods"): Raw => Raw;
    own AclDeleteBindingRules = local("ACL.DeleteBindingRules"): Raw => Raw;
    pub AclDeletePolicies = write("ACL.DeletePolicies"): AclPolicyDeleteRequest => GenericResponse;
    pub AclDeleteRolesById = write("ACL.DeleteRolesByID"): AclRoleDeleteRequest => GenericResponse;
    pub AclDeleteTokens = write("ACL.DeleteTokens"): AclTokenDeleteRequest => GenericResponse;
    pub AclExchangeOneTimeToken = write("ACL.ExchangeOneTimeToken"):
        OneTimeTokenExchangeRequest => OneTimeTokenExchangeResponse;
    pub AclExpireOneTimeTokens = write("ACL.ExpireOneTimeTokens"): WriteOnly => GenericResponse;
    own AclGetAuthMethod = local("ACL.GetAuthMethod"): Raw => Raw;
    own AclGetAuthMethods = local("ACL.GetAuthMethods"): Raw => Raw;
    own AclGetBindingRule = local("ACL.GetBindingRule"): Raw => Raw;
    own AclGetBindingRules = local("ACL.GetBindingRules"): Raw => Raw;
    own AclGetClaimPolicies = read("ACL.GetClaimPolicies"): Raw => Raw;
    pub AclGetPolicies = read("ACL.GetPolicies"): AclPolicySetRequest => AclPolicySetResponse;
    pub AclGetPolicy = read("ACL.GetPolicy"): AclPolicySpecificRequest => SingleAclPolicyResponse;
    pub AclGetRoleById = read("ACL.GetRoleByID"): AclRoleByIdRequest => SingleAclRoleResponse;
    pub AclGetRoleByName = read("ACL.GetRoleByName"): AclRoleByNameRequest => SingleAclRoleResponse;
    pub AclGetRolesById = read("ACL.GetRolesByID"): AclRolesByIdRequest => AclRolesByIdResponse;
    pub AclGetToken = read("ACL.GetToken"): AclTokenSpecificRequest => SingleAclTokenResponse;
    pub AclGetTokens = read("ACL.GetTokens"): AclTokenSetRequest => AclTokenSetResponse;
    own AclListAuthMethods = read("ACL.ListAuthMethods"): GenericRequest => Raw;
    own AclListBindingRules = read("ACL.ListBindingRules"): GenericRequest => Raw;
    pub AclListPolicies = read("ACL.ListPolicies"): GenericRequest => AclPolicyListResponse;
    pub AclListRoles = read("ACL.ListRoles"): GenericRequest => AclRoleListResponse;
    pub AclListTokens = read("ACL.ListTokens"): AclTokenListRequest => AclTokenListResponse;
    own AclLogin = local("ACL.Login"): Raw => Raw;
    own AclOidcAuthUrl = local("ACL.OIDCAuthURL"): Raw => Raw;
    own AclOidcCompleteAuth = local("ACL.OIDCCompleteAuth"): Raw => Raw;
    pub AclResolveToken = read("ACL.ResolveToken"): ResolveAclTokenRequest => SingleAclTokenResponse;
    own AclUpsertAuthMethods = local("ACL.UpsertAuthMethods"): Raw => Raw;
    own AclUpsertBindingRules = local("ACL.UpsertBindingRules"): Raw => Raw;
    pub AclUpsertOneTimeToken = write("ACL.UpsertOneTimeToken"): WriteOnly => OneTimeTokenUpsertResponse;
    pub AclUpsertPolicies = write("ACL.UpsertPolicies"): AclPolicyUpsertRequest => GenericResponse;
    pub AclUpsertRoles = write("ACL.UpsertRoles"): AclRoleUpsertRequest => AclRoleUpsertResponse;
    pub AclUpsertTokens = write("ACL.UpsertTokens"): AclTokenUpsertRequest => AclTokenUpsertResponse;
    pub AclWhoAmI = read("ACL.WhoAmI"): GenericRequest => WhoAmIResponse;
    own AgentHost = any_server("Agent.Host"): Raw => Raw;
    own AgentProfile = any_server("Agent.Profile"): Raw => Raw;
    pub AllocList = read("Alloc.List"): GenericRequest => EmptyListResponse;
    pub CsiPluginList = read("CSIPlugin.List"): GenericRequest => EmptyListResponse;
    pub CsiVolumeList = read("CSIVolume.List"): GenericRequest => EmptyListResponse;
    own ClientAllocationsChecks = any_server("ClientAllocations.Checks"): Raw => Raw;
    own ClientAllocationsGarbageCollect = any_server("ClientAllocations.GarbageCollect"): Raw => Raw;
    own ClientAllocationsGarbageCollectAll = any_server("ClientAllocations.GarbageCollectAll"):
        NodeSpecificRequest => Raw;
    own ClientAllocationsGetPauseState = any_server("ClientAllocations.GetPauseState"): Raw => Raw;
    own ClientAllocationsRestart = any_server("ClientAllocations.Restart"): Raw => Raw;
    own ClientAllocationsSetPauseState = any_server("ClientAllocations.SetPauseState"): Raw => Raw;
    own ClientAllocationsSignal = any_server("ClientAllocations.Signal"): Raw => Raw;
    own ClientAllocationsStats = any_server("ClientAllocations.Stats"): Raw => Raw;
    own ClientStatsStats = any_server("ClientStats.Stats"): NodeSpecificRequest => Raw;
    pub DeploymentList = read("Deployment.List"): GenericRequest => EmptyListResponse;
    pub EvalList = read("Eval.List"): GenericRequest => EmptyListResponse;
    own FileSystemList = any_server("FileSystem.List"): Raw => Raw;
    own FileSystemStat = any_server("FileSystem.Stat"): Raw => Raw;
    pub AgentSelf = local("Holdfast.AgentSelf"): GenericRequest => AgentSelfResponse;
    own AgentService = read("Holdfast.AgentService"): PermissionQuery => ServicePermissions;
    own CaRead = read("Holdfast.CARead"): GenericRequest => AuthorityResponse;
    own CaRetire = write("Holdfast.CARetire"): AuthorityRequest => GenericResponse;
    own CaRotate = write("Holdfast.CARotate"): AuthorityRequest => GenericResponse;
    own HoldfastCatalog = read("Holdfast.Catalog"): CatalogRequest => CatalogResponse;
    own CatalogBatch = write("Holdfast.CatalogBatch"): BatchRequest => GenericResponse;
    own CatalogDeregister = write("Holdfast.CatalogDeregister"): DeregisterRequest => GenericResponse;
    own CatalogRegister = write("Holdfast.CatalogRegister"): RegisterRequest => GenericResponse;
    pub HoldfastConnections = local("Holdfast.Connections"): GenericRequest => ConnectionsResponse;
    own ConsulAclRead = read("Holdfast.ConsulACLRead"): ConsulAclReadRequest => ConsulAclResponse;
    own ConsulAclSelf = read("Holdfast.ConsulACLSelf"): GenericRequest => ConsulAclResponse;
    own ConsulAclWrite = write("Holdfast.ConsulACLWrite"): ConsulAclWriteRequest => ConsulAclResponse;
    own ConsulLogin = write("Holdfast.ConsulLogin"): ConsulLoginRequest => ConsulAclResponse;
    pub ConsulLogout = write("Holdfast.ConsulLogout"): WriteOnly => GenericResponse;
    pub HoldfastDrain = local("Holdfast.Drain"): GenericRequest => Raw;
    own HoldfastEnrol = unstamped_write("Holdfast.Enrol"): EnrolRequest => EnrolResponse;
    own EnrolmentGrant = write("Holdfast.EnrolmentGrant"): GrantRequest => GenericResponse;
    own EnrolmentLeave = unstamped_write("Holdfast.EnrolmentLeave"): LeaveRequest => LeaveResponse;
    own EnrolmentList = read("Holdfast.EnrolmentList"): GenericRequest => EnrolmentListResponse;
    own EnrolmentRenew = read("Holdfast.EnrolmentRenew"): RenewRequest => IssuedCertificate;
    own EnrolmentRevoke = write("Holdfast.EnrolmentRevoke"): RevokeRequest => GenericResponse;
    own FailingNodeChecks = read("Holdfast.FailingNodeChecks"): GenericRequest => FailingNodeChecksResponse;
    pub FencesForget = write("Holdfast.FencesForget"): FencesForgetRequest => GenericResponse;
    own ForceLeave = local("Holdfast.ForceLeave"): MemberRequest => Raw;
    pub HoldfastHealth = local("Holdfast.Health"): GenericRequest => HealthResponse;
    own HoldfastJoin = local("Holdfast.Join"): MemberRequest => JoinResponse;
    own JoinTokenCreate = write("Holdfast.JoinTokenCreate"): JoinTokenRequest => GenericResponse;
    own JoinTokenList = read("Holdfast.JoinTokenList"): GenericRequest => JoinTokenListResponse;
    own JoinTokenRevoke = write("Holdfast.JoinTokenRevoke"): RevokeRequest => GenericResponse;
    own KvApply = write("Holdfast.KVApply"): KvWriteRequest => KvWriteResponse;
    own KvAt = read("Holdfast.KVAt"): PastRequest => PastResponse;
    own KvBatch = write("Holdfast.KVBatch"): MergedRequest => MergedResponse;
    own KvDeleted = read("Holdfast.KVDeleted"): GenericRequest => DeletedListResponse;
    own KvHistory = read("Holdfast.KVHistory"): HistoryRequest => HistoryResponse;
    own KvHistoryErase = write("Holdfast.KVHistoryErase"): EraseRequest => GenericResponse;
    own KvHistoryStat = read("Holdfast.KVHistoryStat"): GenericRequest => HistoryStatResponse;
    own KvList = read("Holdfast.KVList"): KvListRequest => KvReadResponse;
    own KvRead = read("Holdfast.KVRead"): KvReadRequest => KvReadResponse;
    own KvSessionCreate = write("Holdfast.KVSessionCreate"): KvSessionCreateRequest => KvSessionCreateResponse;
    own KvSessionCreateChecked = write("Holdfast.KVSessionCreateChecked"):
        KvSessionCreateRequest => KvSessionCreateResponse;
    own KvSessionDestroy = write("Holdfast.KVSessionDestroy"): KvSessionRequest => GenericResponse;
    own KvSessionList = read("Holdfast.KVSessionList"): GenericRequest => KvSessionsResponse;
    own KvSessionNode = read("Holdfast.KVSessionNode"): KvSessionNodeRequest => KvSessionsResponse;
    own KvSessionRead = read("Holdfast.KVSessionRead"): KvSessionReadRequest => KvSessionsResponse;
    own KvSessionRenew = unstamped_write("Holdfast.KVSessionRenew"): KvSessionRequest => KvSessionsResponse;
    own KvTxn = write("Holdfast.KVTxn"): KvWriteRequest => KvWriteResponse;
    own KvTxnRead = read("Holdfast.KVTxnRead"): KvTxnReadRequest => KvTxnReadResponse;
    own KvVersion = read("Holdfast.KVVersion"): VersionRequest => KvReadResponse;
    pub LockBreak = write("Holdfast.LockBreak"): LockBreakRequest => GenericResponse;
    pub LockList = read("Holdfast.LockList"): GenericRequest => LockListResponse;
    pub LockRead = read("Holdfast.LockRead"): LockReadRequest => LockReadResponse;
    own NamespaceCas = write("Holdfast.NamespaceCas"): Raw => GenericResponse;
    own NamespaceDeleteCas = write("Holdfast.NamespaceDeleteCas"): Raw => GenericResponse;
    own NodeChecks = read("Holdfast.NodeChecks"): NodeSpecificRequest => NodeChecksResponse;
    own NodeForceLeave = unstamped_write("Holdfast.NodeForceLeave"): ForceLeaveRequest => GenericResponse;
    pub NodeHeard = read("Holdfast.NodeHeard"): NodeSpecificRequest => NodeHeardResponse;
    own NodeHolder = any_server("Holdfast.NodeHolder"): NodeHolderRequest => Claimant;
    own NodePing = read("Holdfast.NodePing"): NodePingRequest => NodePingReply;
    own PolicyCas = write("Holdfast.PolicyCas"): Raw => GenericResponse;
    own PolicyDeleteCas = write("Holdfast.PolicyDeleteCas"): Raw => GenericResponse;
    own QueryApply = write("Holdfast.QueryApply"): QueryApplyRequest => QueryApplyResponse;
    own QueryRead = read("Holdfast.QueryRead"): QueryReadRequest => CatalogResponse;
    pub RecoveryKeyRead = read("Holdfast.RecoveryKeyRead"): GenericRequest => RecoveryKeyResponse;
    pub RecoveryKeyStatus = read("Holdfast.RecoveryKeyStatus"): GenericRequest => RecoveryKeyResponse;
    pub RecoveryKeyWrite = write("Holdfast.RecoveryKeyWrite"): RecoveryKeyWriteRequest => GenericResponse;
    pub HoldfastRelay = local("Holdfast.Relay"): GenericRequest => RelayResponse;
    pub RelayMove = local("Holdfast.RelayMove"): RelayMoveRequest => Raw;
    pub HoldfastReload = local("Holdfast.Reload"): GenericRequest => ReloadResponse;
    own RoleCas = write("Holdfast.RoleCas"): Raw => AclRoleUpsertResponse;
    own RoleDeleteCas = write("Holdfast.RoleDeleteCas"): Raw => GenericResponse;
    pub SecretRotate = write("Holdfast.SecretRotate"): WriteOnly => Raw;
    pub ServerConditions = local("Holdfast.ServerConditions"): GenericRequest => ServerConditionsResponse;
    pub HoldfastServers = local("Holdfast.Servers"): ServersRequest => ServersResponse;
    own ServiceHealth = read("Holdfast.ServiceHealth"): GenericRequest => ServiceHealthResponse;
    pub ServiceInstances = read("Holdfast.ServiceInstances"): ServiceInstancesRequest => ServiceInstancesResponse;
    own ServiceMaintenance = any_server("Holdfast.ServiceMaintenance"): MaintenanceRequest => GenericResponse;
    pub ServicePublish = unstamped_write("Holdfast.ServicePublish"): ServicePublishRequest => ServicePublishResponse;
    pub ServicePublishPart = unstamped_write("Holdfast.ServicePublishPart"):
        ServicePublishRequest => ServicePublishResponse;
    pub ServiceSummaries = read("Holdfast.ServiceSummaries"): GenericRequest => ServiceSummariesResponse;
    own SilentNodes = read("Holdfast.SilentNodes"): GenericRequest => silent_nodes::SilentNodes;
    own SiteGrant = write("Holdfast.SiteGrant"): SiteGrantRequest => GenericResponse;
    own SiteGreet = unstamped_write("Holdfast.SiteHello"): SiteHello => SiteHelloReply;
    own SiteInvite = write("Holdfast.SiteInvite"): SiteInviteRequest => GenericResponse;
    own SiteLink = write("Holdfast.SiteLink"): SiteLinkRequest => GenericResponse;
    own SiteList = read("Holdfast.SiteList"): GenericRequest => SiteListResponse;
    own SitePing = local("Holdfast.SitePing"): GenericRequest => SitePong;
    own SitePrepare = unstamped_write("Holdfast.SitePrepare"): WriteOnly => GenericResponse;
    own SiteUnlink = write("Holdfast.SiteUnlink"): SiteUnlinkRequest => GenericResponse;
    own HoldfastTop = local("Holdfast.Top"): TopRequest => TopResponse;
    pub VariableHistory = read("Holdfast.VariableHistory"): HistoryRequest => HistoryResponse;
    pub VariableHistoryErase = write("Holdfast.VariableHistoryErase"): EraseRequest => GenericResponse;
    pub VariableVersion = read("Holdfast.VariableVersion"): VersionRequest => VariablesReadResponse;
    pub VariablesAt = read("Holdfast.VariablesAt"): PastRequest => PastResponse;
    pub VariablesDeleted = read("Holdfast.VariablesDeleted"): GenericRequest => DeletedListResponse;
    pub VariablesHistoryStat = read("Holdfast.VariablesHistoryStat"): GenericRequest => HistoryStatResponse;
    pub VariablesTxn = write("Holdfast.VariablesTxn"): TxnRequest => TxnResponse;
    pub HostVolumeList = read("HostVolume.List"): GenericRequest => EmptyListResponse;
    pub JobList = read("Job.List"): GenericRequest => EmptyListResponse;
    pub KeyringDelete = write("Keyring.Delete"): KeyringDeleteRequest => GenericResponse;
    pub KeyringList = read("Keyring.List"): GenericRequest => KeyringListResponse;
    pub KeyringListPublic = read("Keyring.ListPublic"): GenericRequest => ListPublicResponse;
    pub KeyringRotate = unstamped_write("Keyring.Rotate"): KeyringRotateRequest => KeyringRotateResponse;
    pub DeleteNamespaces = write("Namespace.DeleteNamespaces"): NamespaceDeleteRequest => GenericResponse;
    pub GetNamespace = read("Namespace.GetNamespace"): NamespaceSpecificRequest => SingleNamespaceResponse;
    pub GetNamespaces = read("Namespace.GetNamespaces"): NamespaceSetRequest => NamespaceSetResponse;
    pub ListNamespaces = read("Namespace.ListNamespaces"): GenericRequest => NamespaceListResponse;
    pub UpsertNamespaces = write("Namespace.UpsertNamespaces"): NamespaceUpsertRequest => GenericResponse;
    pub NodeBatchDeregister = write("Node.BatchDeregister"): NodeBatchDeregisterRequest => NodeUpdateResponse;
    pub NodeDeregister = write("Node.Deregister"): NodeDeregisterRequest => NodeUpdateResponse;
    pub NodeEmitEvents = write("Node.EmitEvents"): EmitNodeEventsRequest => GenericResponse;
    pub NodeEvaluate = write("Node.Evaluate"): NodeEvaluateRequest => NodeUpdateResponse;
    pub NodeGetAllocs = read("Node.GetAllocs"): NodeSpecificRequest => NodeAllocsResponse;
    pub NodeGetClientAllocs = read("Node.GetClientAllocs"): NodeSpecificRequest => NodeClientAllocsResponse;
    pub NodeGetNode = read("Node.GetNode"): NodeSpecificRequest => SingleNodeResponse;
    pub NodeList = read("Node.List"): NodeListRequest => NodeListResponse;
    pub NodeRegister = write("Node.Register"): NodeRegisterRequest => NodeUpdateResponse;
    pub NodeUpdateAlloc = write("Node.UpdateAlloc"): AllocUpdateRequest => GenericResponse;
    pub NodeUpdateDrain = write("Node.UpdateDrain"): NodeUpdateDrainRequest => NodeChangeResponse;
    pub NodeUpdateEligibility = write("Node.UpdateEligibility"): NodeUpdateEligibilityRequest => NodeChangeResponse;
    pub NodeUpdateStatus = write("Node.UpdateStatus"): NodeUpdateStatusRequest => NodeUpdateResponse;
    own NodeIdentityGet = any_server("NodeIdentity.Get"): NodeSpecificRequest => Raw;
    own NodeIdentityRenew = any_server("NodeIdentity.Renew"): NodeSpecificRequest => Raw;
    own NodeMetaApply = any_server("NodeMeta.Apply"): Raw => Raw;
    own NodeMetaRead = any_server("NodeMeta.Read"): NodeSpecificRequest => Raw;
    pub DeleteNodePools = write("NodePool.DeleteNodePools"): NodePoolDeleteRequest => GenericResponse;
    pub GetNodePool = read("NodePool.GetNodePool"): NodePoolRequest => SingleNodePoolResponse;
    pub NodePoolList = read("NodePool.List"): GenericRequest => NodePoolListResponse;
    pub NodePoolListJobs = read("NodePool.ListJobs"): NodePoolRequest => EmptyListResponse;
    pub NodePoolListNodes = read("NodePool.ListNodes"): NodePoolNodesRequest => NodeListResponse;
    pub UpsertNodePools = write("NodePool.UpsertNodePools"): NodePoolUpsertRequest => GenericResponse;
    pub OperatorAutopilotGetConfiguration = read("Operator.AutopilotGetConfiguration"):
        GenericRequest => AutopilotConfig;
    pub OperatorAutopilotSetConfiguration = write("Operator.AutopilotSetConfiguration"):
        AutopilotSetConfigRequest => bool;
    pub OperatorRaftGetConfiguration = read("Operator.RaftGetConfiguration"):
        GenericRequest => RaftConfigurationResponse;
    pub OperatorRaftRemovePeerByAddress = unstamped_write("Operator.RaftRemovePeerByAddress"): RaftPeerRequest => Raw;
    pub OperatorRaftRemovePeerById = unstamped_write("Operator.RaftRemovePeerByID"): RaftPeerByIdRequest => Raw;
    pub OperatorSchedulerGetConfiguration = read("Operator.SchedulerGetConfiguration"):
        GenericRequest => SchedulerConfigurationResponse;
    pub OperatorSchedulerSetConfiguration = write("Operator.SchedulerSetConfiguration"):
        SchedulerSetConfigurationRequest => SchedulerSetConfigurationResponse;
    pub OperatorServerHealth = read("Operator.ServerHealth"): GenericRequest => OperatorHealthReply;
    pub OperatorTransferLeadershipToPeer = unstamped_write("Operator.TransferLeadershipToPeer"):
        RaftPeerRequest => LeadershipTransferResponse;
    pub RegionList = local("Region.List"): GenericRequest => Vec<String>;
    pub ScalingListPolicies = read("Scaling.ListPolicies"): GenericRequest => EmptyListResponse;
    pub SearchPrefixSearch = read("Search.PrefixSearch"): SearchRequest => SearchResponse;
    pub ServiceDeleteById = write("ServiceRegistration.DeleteByID"): ServiceDeleteRequest => GenericResponse;
    pub ServiceGetService = read("ServiceRegistration.GetService"): ServiceByNameRequest => ServiceByNameResponse;
    pub ServiceList = read("ServiceRegistration.List"): GenericRequest => ServiceListResponse;
    pub SessionClose = unstamped_write("Session.Close"): SessionRequest => GenericResponse;
    pub SessionKeepAlive = unstamped_write("Session.KeepAlive"): SessionRequest => SessionReply;
    pub SessionList = read("Session.List"): GenericRequest => SessionListReply;
    pub SessionOpen = unstamped_write("Session.Open"): SessionOpenRequest => SessionReply;
    pub SessionOutcome = read("Session.Outcome"): SessionOutcomeRequest => SessionOutcomeReply;
    pub StatusHasNodeConn = local("Status.HasNodeConn"): NodeSpecificRequest => NodeConnQueryResponse;
    pub StatusLeader = local_region("Status.Leader"): GenericRequest => String;
    pub StatusMembers = local("Status.Members"): GenericRequest => ServerMembersResponse;
    pub StatusPeers = local_region("Status.Peers"): GenericRequest => Vec<String>;
    pub StatusPing = local("Status.Ping"): GenericRequest => Raw;
    pub StatusRaftStats = local("Status.RaftStats"): DataFillRequest => DataFillResponse;
    pub SystemGarbageCollect = write("System.GarbageCollect"): WriteOnly => Raw;
    pub VariablesApply = lock_write("Variables.Apply"): VariablesApplyRequest => VariablesApplyResponse;
    pub VariablesList = read("Variables.List"): GenericRequest => VariablesListResponse;
    pub VariablesRead = read("Variables.Read"): VariablesReadRequest => VariablesReadResponse;
    pub VariablesRenewLock = lock_renewal("Variables.RenewLock"):
        VariablesRenewLockRequest => VariablesRenewLockResponse;
}

streaming_methods! {
    pub AgentMonitor = AnyServer("Agent.Monitor"): MonitorRequest;
    own AllocationsExec = AnyServer("Allocations.Exec"): Raw;
    pub EventStream = AnyServer("Event.Stream"): EventStreamRequest;
    own FileSystemLogs = AnyServer("FileSystem.Logs"): Raw;
    own FileSystemStream = AnyServer("FileSystem.Stream"): Raw;
    own KvExport = Read("Holdfast.KVExport"): GenericRequest;
    own VariablesExport = Read("Holdfast.VariablesExport"): GenericRequest;
    pub OperatorSnapshotRestore = Write("Operator.SnapshotRestore"): SnapshotRestoreRequest;
    pub OperatorSnapshotSave = Read("Operator.SnapshotSave"): GenericRequest;
}

const fn local(name: &'static str) -> MethodSpec {
    MethodSpec { name, access: Access::Local, takes_stamp: false, acquires_lock: false, renews_lock: false }
}

const fn local_region(name: &'static str) -> MethodSpec {
    MethodSpec { access: Access::LocalRegion, ..local(name) }
}

const fn any_server(name: &'static str) -> MethodSpec {
    MethodSpec { access: Access::AnyServer, ..local(name) }
}

const fn read(name: &'static str) -> MethodSpec {
    MethodSpec { access: Access::Read, ..local(name) }
}

/// Defines a write of a single log entry, which a session can make exactly-once.
const fn write(name: &'static str) -> MethodSpec {
    MethodSpec { access: Access::Write, takes_stamp: true, ..local(name) }
}

/// Defines a write that changes the cluster rather than the state, manages sessions, needs more than a log entry, or
/// may be repeated freely.
const fn unstamped_write(name: &'static str) -> MethodSpec {
    MethodSpec { access: Access::Write, ..local(name) }
}

const fn lock_write(name: &'static str) -> MethodSpec {
    MethodSpec { acquires_lock: true, ..write(name) }
}

const fn lock_renewal(name: &'static str) -> MethodSpec {
    MethodSpec { renews_lock: true, ..write(name) }
}

/// Whether a client may send a call again that got no reply. An unknown method is assumed to be a write.
pub(crate) fn is_read(name: &str) -> bool {
    find(name).is_some_and(|method| method.access != Access::Write)
}

/// Whether a call may carry a session ID and sequence number.
///
/// A newer server may have methods that this build does not know. They are assumed to take a stamp, unless their name
/// puts them in a family of writes that take none.
pub(crate) fn takes_stamp(name: &str) -> bool {
    const UNSTAMPED_FAMILIES: [&str; 4] = ["Keyring.Rotate", "Operator.Raft", "Operator.Transfer", "Session."];
    match find(name) {
        Some(method) => method.takes_stamp,
        None => !UNSTAMPED_FAMILIES.iter().any(|prefix| name.starts_with(prefix)),
    }
}

/// Whether a call may take a lock. If it waits for that, it must not share a session with other writes, whose results
/// it would keep from being acknowledged.
pub(crate) fn acquires_lock(name: &str) -> bool {
    find(name).is_some_and(|method| method.acquires_lock)
}

/// Whether a call prolongs the hold on a lock.
pub(crate) fn renews_lock(name: &str) -> bool {
    find(name).is_some_and(|method| method.renews_lock)
}

fn find(name: &str) -> Option<&'static MethodSpec> {
    METHODS.binary_search_by(|method| method.name.cmp(name)).ok().map(|at| &METHODS[at])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_method_is_found_by_its_name() {
        for method in METHODS {
            assert_eq!(find(method.name).map(|found| found.name), Some(method.name));
        }
        assert!(STREAMING.is_sorted_by_key(|(name, _)| name));
        for name in ["", "A", "Node.Lis", "Node.Lists", "node.list", "Event.Stream", "\u{fc}"] {
            assert!(find(name).is_none(), "{name}");
        }
    }

    #[test]
    fn an_unknown_method_is_a_write_that_is_stamped_like_its_family() {
        for (name, stamped) in [("Later.Write", true), ("Session.Later", false), ("Operator.RaftLater", false)] {
            assert_eq!((is_read(name), takes_stamp(name)), (false, stamped), "{name}");
        }
    }
}
