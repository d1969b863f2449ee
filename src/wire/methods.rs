//! The RPC methods as the protocol defines them: the properties that the client and the server must agree on.
//!
//! To add a method, add a row to [`METHODS`] and one with its handler to `src/api/methods.rs`. The server does not
//! compile with only one of the two. Streaming methods are never retried or stamped, and have no row here.

use std::cmp::Ordering;

/// The access class of a method, which decides the server that answers it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(not(feature = "core"), allow(unreachable_pub))] // Public as `api::Access`.
pub enum Access {
    /// Answered by the server that receives it, regardless of the leader (Status.Ping, Status.Members). If the call
    /// names another region, it is forwarded or refused, except for the methods with which clients find servers.
    Local,
    /// Like a read, but defaults to the server's own region (Status.Leader, Status.Peers).
    LocalRegion,
    /// Answered by the leader, or by any server if AllowStale is set.
    Read,
    /// Answered by the leader.
    Write,
    /// Answered by any server of the region, like a stale read (calls that are forwarded to a node).
    AnyServer,
}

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

/// All methods, sorted by name.
pub(crate) const METHODS: &[MethodSpec] = &[
    write("ACL.Bootstrap"),
    read("ACL.CreateClientIntroductionToken"),
    local("ACL.DeleteAuthMethods"),
    local("ACL.DeleteBindingRules"),
    write("ACL.DeletePolicies"),
    write("ACL.DeleteRolesByID"),
    write("ACL.DeleteTokens"),
    write("ACL.ExchangeOneTimeToken"),
    write("ACL.ExpireOneTimeTokens"),
    local("ACL.GetAuthMethod"),
    local("ACL.GetAuthMethods"),
    local("ACL.GetBindingRule"),
    local("ACL.GetBindingRules"),
    read("ACL.GetClaimPolicies"),
    read("ACL.GetPolicies"),
    read("ACL.GetPolicy"),
    read("ACL.GetRoleByID"),
    read("ACL.GetRoleByName"),
    read("ACL.GetRolesByID"),
    read("ACL.GetToken"),
    read("ACL.GetTokens"),
    read("ACL.ListAuthMethods"),
    read("ACL.ListBindingRules"),
    read("ACL.ListPolicies"),
    read("ACL.ListRoles"),
    read("ACL.ListTokens"),
    local("ACL.Login"),
    local("ACL.OIDCAuthURL"),
    local("ACL.OIDCCompleteAuth"),
    read("ACL.ResolveToken"),
    local("ACL.UpsertAuthMethods"),
    local("ACL.UpsertBindingRules"),
    write("ACL.UpsertOneTimeToken"),
    write("ACL.UpsertPolicies"),
    write("ACL.UpsertRoles"),
    write("ACL.UpsertTokens"),
    read("ACL.WhoAmI"),
    any_server("Agent.Host"),
    any_server("Agent.Profile"),
    read("Alloc.List"),
    read("CSIPlugin.List"),
    read("CSIVolume.List"),
    any_server("ClientAllocations.Checks"),
    any_server("ClientAllocations.GarbageCollect"),
    any_server("ClientAllocations.GarbageCollectAll"),
    any_server("ClientAllocations.GetPauseState"),
    any_server("ClientAllocations.Restart"),
    any_server("ClientAllocations.SetPauseState"),
    any_server("ClientAllocations.Signal"),
    any_server("ClientAllocations.Stats"),
    any_server("ClientStats.Stats"),
    read("Deployment.List"),
    read("Eval.List"),
    any_server("FileSystem.List"),
    any_server("FileSystem.Stat"),
    local("Holdfast.AgentSelf"),
    read("Holdfast.AgentService"),
    read("Holdfast.CARead"),
    write("Holdfast.CARetire"),
    write("Holdfast.CARotate"),
    read("Holdfast.Catalog"),
    write("Holdfast.CatalogBatch"),
    write("Holdfast.CatalogDeregister"),
    write("Holdfast.CatalogRegister"),
    local("Holdfast.Connections"),
    read("Holdfast.ConsulACLRead"),
    read("Holdfast.ConsulACLSelf"),
    write("Holdfast.ConsulACLWrite"),
    write("Holdfast.ConsulLogin"),
    write("Holdfast.ConsulLogout"),
    local("Holdfast.Drain"),
    unstamped_write("Holdfast.Enrol"),
    write("Holdfast.EnrolmentGrant"),
    unstamped_write("Holdfast.EnrolmentLeave"),
    read("Holdfast.EnrolmentList"),
    read("Holdfast.EnrolmentRenew"),
    write("Holdfast.EnrolmentRevoke"),
    write("Holdfast.FencesForget"),
    local("Holdfast.ForceLeave"),
    local("Holdfast.Health"),
    local("Holdfast.Join"),
    write("Holdfast.JoinTokenCreate"),
    read("Holdfast.JoinTokenList"),
    write("Holdfast.JoinTokenRevoke"),
    write("Holdfast.KVApply"),
    write("Holdfast.KVBatch"),
    read("Holdfast.KVList"),
    read("Holdfast.KVRead"),
    write("Holdfast.KVSessionCreate"),
    write("Holdfast.KVSessionCreateChecked"),
    write("Holdfast.KVSessionDestroy"),
    read("Holdfast.KVSessionList"),
    read("Holdfast.KVSessionNode"),
    read("Holdfast.KVSessionRead"),
    unstamped_write("Holdfast.KVSessionRenew"),
    write("Holdfast.KVTxn"),
    read("Holdfast.KVTxnRead"),
    write("Holdfast.LockBreak"),
    read("Holdfast.LockList"),
    read("Holdfast.LockRead"),
    write("Holdfast.NamespaceCas"),
    write("Holdfast.NamespaceDeleteCas"),
    read("Holdfast.NodeChecks"),
    unstamped_write("Holdfast.NodeForceLeave"),
    read("Holdfast.NodeHeard"),
    any_server("Holdfast.NodeHolder"),
    read("Holdfast.NodePing"),
    write("Holdfast.PolicyCas"),
    write("Holdfast.PolicyDeleteCas"),
    read("Holdfast.RecoveryKeyRead"),
    read("Holdfast.RecoveryKeyStatus"),
    write("Holdfast.RecoveryKeyWrite"),
    local("Holdfast.Relay"),
    local("Holdfast.RelayMove"),
    local("Holdfast.Reload"),
    write("Holdfast.RoleCas"),
    write("Holdfast.RoleDeleteCas"),
    write("Holdfast.SecretRotate"),
    local("Holdfast.ServerConditions"),
    local("Holdfast.Servers"),
    read("Holdfast.ServiceHealth"),
    read("Holdfast.ServiceInstances"),
    any_server("Holdfast.ServiceMaintenance"),
    unstamped_write("Holdfast.ServicePublish"),
    unstamped_write("Holdfast.ServicePublishPart"),
    read("Holdfast.ServiceSummaries"),
    read("Holdfast.SilentNodes"),
    local("Holdfast.Top"),
    read("Holdfast.VariableHistory"),
    write("Holdfast.VariableHistoryErase"),
    read("Holdfast.VariableVersion"),
    read("Holdfast.VariablesAt"),
    read("Holdfast.VariablesDeleted"),
    read("Holdfast.VariablesHistoryStat"),
    write("Holdfast.VariablesTxn"),
    read("HostVolume.List"),
    read("Job.List"),
    write("Keyring.Delete"),
    read("Keyring.List"),
    read("Keyring.ListPublic"),
    unstamped_write("Keyring.Rotate"),
    write("Namespace.DeleteNamespaces"),
    read("Namespace.GetNamespace"),
    read("Namespace.GetNamespaces"),
    read("Namespace.ListNamespaces"),
    write("Namespace.UpsertNamespaces"),
    write("Node.BatchDeregister"),
    write("Node.Deregister"),
    write("Node.EmitEvents"),
    write("Node.Evaluate"),
    read("Node.GetAllocs"),
    read("Node.GetClientAllocs"),
    read("Node.GetNode"),
    read("Node.List"),
    write("Node.Register"),
    write("Node.UpdateAlloc"),
    write("Node.UpdateDrain"),
    write("Node.UpdateEligibility"),
    write("Node.UpdateStatus"),
    any_server("NodeIdentity.Get"),
    any_server("NodeIdentity.Renew"),
    any_server("NodeMeta.Apply"),
    any_server("NodeMeta.Read"),
    write("NodePool.DeleteNodePools"),
    read("NodePool.GetNodePool"),
    read("NodePool.List"),
    read("NodePool.ListJobs"),
    read("NodePool.ListNodes"),
    write("NodePool.UpsertNodePools"),
    read("Operator.AutopilotGetConfiguration"),
    write("Operator.AutopilotSetConfiguration"),
    read("Operator.RaftGetConfiguration"),
    unstamped_write("Operator.RaftRemovePeerByAddress"),
    unstamped_write("Operator.RaftRemovePeerByID"),
    read("Operator.SchedulerGetConfiguration"),
    write("Operator.SchedulerSetConfiguration"),
    read("Operator.ServerHealth"),
    unstamped_write("Operator.TransferLeadershipToPeer"),
    local("Region.List"),
    read("Scaling.ListPolicies"),
    read("Search.PrefixSearch"),
    write("ServiceRegistration.DeleteByID"),
    read("ServiceRegistration.GetService"),
    read("ServiceRegistration.List"),
    unstamped_write("Session.Close"),
    unstamped_write("Session.KeepAlive"),
    read("Session.List"),
    unstamped_write("Session.Open"),
    read("Session.Outcome"),
    local("Status.HasNodeConn"),
    local_region("Status.Leader"),
    local("Status.Members"),
    local_region("Status.Peers"),
    local("Status.Ping"),
    local("Status.RaftStats"),
    write("System.GarbageCollect"),
    MethodSpec { acquires_lock: true, ..write("Variables.Apply") },
    read("Variables.List"),
    read("Variables.Read"),
    MethodSpec { renews_lock: true, ..write("Variables.RenewLock") },
];

const _: () = {
    let mut at = 1;
    while at < METHODS.len() {
        assert!(compare(METHODS[at - 1].name, METHODS[at].name).is_lt(), "METHODS must be sorted by name");
        at += 1;
    }
};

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

/// Finds a method by binary search. It is `const` so that the server can build its table from this one.
pub(crate) const fn find(name: &str) -> Option<&'static MethodSpec> {
    let (mut low, mut high) = (0, METHODS.len());
    while low < high {
        let middle = low.midpoint(high);
        match compare(METHODS[middle].name, name) {
            Ordering::Less => low = middle + 1,
            Ordering::Equal => return Some(&METHODS[middle]),
            Ordering::Greater => high = middle,
        }
    }
    None
}

/// Compares two names like `str::cmp`, which is not `const`.
pub(crate) const fn compare(left: &str, right: &str) -> Ordering {
    let (mut left, mut right) = (left.as_bytes(), right.as_bytes());
    loop {
        match (left, right) {
            ([], []) => return Ordering::Equal,
            ([], _) => return Ordering::Less,
            (_, []) => return Ordering::Greater,
            ([a, ..], [b, ..]) if *a < *b => return Ordering::Less,
            ([a, ..], [b, ..]) if *a > *b => return Ordering::Greater,
            ([_, left_rest @ ..], [_, right_rest @ ..]) => (left, right) = (left_rest, right_rest),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_compared_as_strings_and_found() {
        for method in METHODS {
            assert_eq!(find(method.name).map(|found| found.name), Some(method.name));
            for other in METHODS {
                assert_eq!(compare(method.name, other.name), method.name.cmp(other.name));
            }
        }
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
