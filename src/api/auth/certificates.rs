//! The permissions of a caller's certificate, and the calls that a relay may forward for it.
//!
//! Servers see the relay's certificate, not its caller's. Nomad servers, and holdfast servers that do not trust the
//! relay, would give every caller what that certificate permits. The relay therefore refuses a call that its own
//! certificate would open and the caller's would not.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;

use crate::api::{Caller, methods};
use crate::wire::caller::CertificateId;

/// The role that the names in a certificate prove. Each role may do what the ones before it may.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Role {
    /// Any other certificate, or none.
    #[default]
    User,
    /// `client.REGION.nomad`
    Node,
    /// `server.REGION.nomad`
    Server,
}

impl Role {
    /// Returns the role that one name proves in `region`.
    pub(crate) fn of_name(name: &str, region: &str) -> Role {
        match name.strip_suffix(".nomad").and_then(|rest| rest.strip_suffix(region)) {
            Some("server.") => Role::Server,
            Some("client.") => Role::Node,
            _ => Role::User,
        }
    }

    /// Returns the role that a caller's certificate proves in `region`.
    pub(crate) fn of(caller: &Caller, region: &str) -> Role {
        let names = caller.tls_names.as_deref().unwrap_or_default();
        names.iter().map(|name| Role::of_name(name, region)).max().unwrap_or_default()
    }

    /// Returns the role that a method requires of a certificate, at holdfast and at Nomad 1.7 to 2.0.
    ///
    /// An unknown method counts as reserved for servers, because a later Nomad may add such methods.
    fn required_by(method: &str) -> Role {
        let is_listed = |table: &[(&str, &[&str])]| {
            let (service, name) = method.split_once('.').unwrap_or_default();
            table.iter().any(|(other, names)| *other == service && names.contains(&name))
        };
        match methods::row(method) {
            Some(row) if row.of_node => Role::Node,
            Some(_) => Role::User,
            None if is_listed(NOMAD_NODE_METHODS) => Role::Node,
            // Nomad has no such services, and holdfast servers use their raft links for what only they may do.
            None if method.starts_with("Holdfast.") || method.starts_with("Session.") => Role::User,
            None if is_listed(NOMAD_USER_METHODS) => Role::User,
            None => Role::Server,
        }
    }
}

/// The methods that only Nomad has and that it reserves for the certificates of nodes and servers, by service.
const NOMAD_NODE_METHODS: &[(&str, &[&str])] = &[
    ("Alloc", &["GetAllocs", "SignIdentities"]),
    ("Node", &["DeriveSIToken", "DeriveVaultToken"]),
    ("ServiceRegistration", &["Upsert"]),
];

/// The methods that only Nomad has and that it authorizes by the token alone, by service.
#[rustfmt::skip]
const NOMAD_USER_METHODS: &[(&str, &[&str])] = &[
    ("Agent", &["MonitorExport"]),
    ("Alloc", &["GetAlloc", "GetServiceRegistrations", "Stop", "UpdateDesiredTransition"]),
    ("CSIPlugin", &["Delete", "Get"]),
    ("CSIVolume", &[
        "Claim", "Create", "CreateSnapshot", "Delete", "DeleteSnapshot", "Deregister", "Get", "ListExternal",
        "ListSnapshots", "Register", "Unpublish",
    ]),
    ("Deployment", &[
        "Allocations", "Cancel", "Fail", "GetDeployment", "Pause", "Promote", "Run", "SetAllocHealth", "Unblock",
    ]),
    ("Eval", &["Allocations", "Count", "Delete", "GetEval"]),
    ("HostVolume", &["Create", "Delete", "Get", "Register"]),
    ("Job", &[
        "Allocations", "BatchDeregister", "Deployments", "Deregister", "Dispatch", "Evaluate", "Evaluations",
        "GetActions", "GetJob", "GetJobSubmission", "GetJobVersions", "GetServiceRegistrations", "LatestDeployment",
        "Plan", "Register", "Revert", "Scale", "ScaleStatus", "Stable", "Statuses", "Summary", "TagVersion", "Validate",
    ]),
    ("Keyring", &["GetConfig", "Update"]),
    ("Operator", &["UpgradeCheckVaultWorkloadIdentity"]),
    ("Periodic", &["Force"]),
    ("Scaling", &["GetPolicy"]),
    ("Search", &["FuzzySearch"]),
    ("System", &["ReconcileJobSummaries"]),
    ("TaskGroupHostVolumeClaim", &["Delete", "List"]),
];

/// Information about a caller beside its address and names.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Provenance {
    /// The certificates that the caller presented, to this process or to a forwarder.
    pub(crate) certificates: Option<Arc<[CertificateId]>>,
    /// The trusted relay that the caller is connected to.
    pub(crate) relay: Option<Arc<RelayHop>>,
    /// For an RPC that can change a node without an agent: whether its original caller is known to be on loopback.
    pub(crate) is_on_loopback: Option<bool>,
}

/// A relay that has forwarded a call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct RelayHop {
    /// The remote address of the relay's connection.
    pub(crate) peer: SocketAddr,
    /// The name that the relay gave; empty if it gave none.
    pub(crate) name: String,
}

/// The rules for callers' certificates that the TLS handshake cannot enforce, because they concern forwarded calls.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CertificatePolicy {
    /// Names in the certificates of the relays that are trusted to name their callers.
    pub(crate) trusted_relays: Vec<String>,
    /// The certificates on the revocation list.
    pub(crate) revoked: Arc<BTreeSet<CertificateId>>,
    /// Whether callers without a certificate are refused, however they arrive.
    pub(crate) requires_certificate: bool,
    /// On a relay, the role of the certificate that it dials with. On a server, [`Role::User`].
    pub(crate) dials_as: Role,
    /// On a relay, whether the servers reserve the methods of nodes for certificates of nodes.
    pub(crate) servers_check_names: bool,
}

impl CertificatePolicy {
    /// Returns whether a connection's certificate is that of a trusted relay.
    pub(crate) fn trusts(&self, caller: &Caller) -> bool {
        let names = caller.tls_names.as_deref().unwrap_or_default();
        self.trusted_relays.iter().any(|trusted| names.iter().any(|name| name.eq_ignore_ascii_case(trusted)))
    }

    /// Returns whether one of these certificates is revoked.
    pub(crate) fn revokes(&self, certificates: &[CertificateId]) -> bool {
        certificates.iter().any(|id| self.revoked.contains(id))
    }

    /// Returns the reason why a caller may not make a call, for the log, or `None` if its token decides.
    ///
    /// `as_at_nomad_rpc` is true for an RPC to a relay in front of Nomad, whose RPC port admits only nodes and servers.
    pub(crate) fn refusal(
        &self,
        method: &str,
        caller: &Caller,
        region: &str,
        as_at_nomad_rpc: bool,
    ) -> Option<&'static str> {
        if self.revokes(caller.provenance.certificates.as_deref().unwrap_or_default()) {
            return Some("tls.crl_file revokes the caller's certificate");
        }
        if self.requires_certificate && caller.tls_names.is_none() {
            return Some("the caller has no certificate, and tls.verify_https_client is true");
        }
        if self.dials_as == Role::User {
            return None;
        }
        let least = if self.servers_check_names { Role::User } else { Role::Node };
        let role = Role::of(caller, region).max(least);
        if role >= self.dials_as {
            // The caller gains nothing by the relay's certificate, whatever the method.
            return None;
        }
        let required = Role::required_by(method).max(if as_at_nomad_rpc { Role::Node } else { Role::User });
        match required.min(self.dials_as) {
            required if role >= required => None,
            Role::Server => Some("only servers may call this method, or it is unknown; set relay.cert_file"),
            _ => Some("the caller needs TLS with a certificate for client.REGION.nomad"),
        }
    }
}
