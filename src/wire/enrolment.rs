//! Bodies of the methods for enrolments, join tokens and the cluster's own CA. Times are in seconds since the Unix
//! epoch, and certificates are PEM.

use crate::wire::body::query::{QueryMeta, QueryOptions, WriteMeta, WriteRequest};
use crate::wire::entry::enrolment::EnrolledRole;
use crate::wire::msgpack::Bytes;
use crate::wire_structs;

/// The status of a refusal that may end by itself, so that `holdfast join` tries again.
pub(crate) const TOO_EARLY: u16 = 425;
/// The remedy for servers that lack the key of the key ring that encrypts the CA's key.
pub(crate) const RESTORE_CA_KEY: &str = "no certificate is issued without the CA's key: start a server that has the \
    key ring, or copy its files from a backup and reload; if it is lost, run \"holdfast ca rotate --compromised \
    --force\" as root on a server";

wire_structs! {
    /// Argument of Holdfast.Enrol.
    pub struct EnrolRequest {
        /// A certificate signing request in DER. Only its key and its signature count.
        signing_request: Bytes = "SigningRequest",
        /// Name of the machine or the profile.
        name: String = "Name",
        /// The secret of a join token, which decides the role. Without one, the enrolment is a profile's.
        join_secret: String = "JoinSecret",
        /// The ID of an agent's node.
        node_id: String = "NodeID",
        /// That node's SecretID.
        node_secret: String = "SecretID",
        /// The secret for the ACL token of an agent or a profile. The caller chooses it, so that no reply has one.
        token_secret: String = "TokenSecret",
        /// For a profile that root on a server makes: a signing request by that server's key, with the new key's ID as
        /// its common name. It takes the place of a management token. A server that joins anew sends one by its former
        /// key, so that its own reservation of the name does not stop it.
        sponsorship: Bytes = "Sponsorship",
        /// The policies of a profile's token.
        policies: Vec<String> = "PolicyNames",
        /// Whether a profile's token is a management token.
        is_management: bool = "Management",
        /// The time by the caller's clock.
        time: i64 = "Time",
        /// Whether an agent whose key is enrolled already asks for another ACL token.
        replaces_token: bool = "ReplaceToken",
        /// Whether the caller wants the enrolment even if no certificate can be issued, in order to replace the CA.
        needs_no_certificate: bool = "NoCertificate",
        /// Whether the key is for the profile of an agent's machine. The request then needs the secret of a join token
        /// that grants permissions, and a sponsorship by the agent's key.
        is_machine_profile: bool = "MachineProfile",
        /// Lifetime of a profile, in seconds; 0 for no end.
        ttl_secs: i64 = "TTL",
        ..write: WriteRequest,
    }
    /// Reply of Holdfast.Enrol.
    pub struct EnrolResponse {
        /// IDs of the enrolments of other machines that had the name, and that this call has ended.
        replaced: Vec<String> = "Replaced",
        /// Names of the profiles that have ended with a former server of that name.
        ended_profiles: Vec<String> = "EndedProfiles",
        ..meta: WriteMeta,
    }
    /// Argument of Holdfast.EnrolmentLeave.
    pub struct LeaveRequest {
        /// A sponsorship of the method's name by the enrolled key.
        proof: Bytes = "Sponsorship",
        /// Whether a server leaves even if the others can then survive no failure.
        accepts_risk: bool = "AcceptRisk",
        /// Whether a server stays if profiles would end with it, so that the caller can ask its user first.
        spares_profiles: bool = "SpareProfiles",
        ..write: WriteRequest,
    }
    /// Reply of Holdfast.EnrolmentLeave.
    pub struct LeaveResponse {
        /// Whether the enrolment is revoked. If not, the caller calls again.
        has_left: bool = "Left",
        /// Whether nothing was done, because the caller has to accept the risk first.
        is_risky: bool = "Risky",
        /// Names of the profiles that end with this server.
        profiles: Vec<String> = "Profiles",
        /// The RPC addresses of the members before this call.
        servers: Vec<String> = "Servers",
    }
    /// Argument of Holdfast.EnrolmentRenew.
    pub struct RenewRequest {
        /// As in [`EnrolRequest`].
        signing_request: Bytes = "SigningRequest",
        /// ID of the caller's enrolment, by which the rate of its calls is limited.
        id: String = "ID",
        /// Name of the caller's enrolment, for the audit log only.
        name: String = "Name",
        /// A server's ID.
        server_id: String = "ServerID",
        /// The host names and IP addresses at which a server is reached.
        hosts: Vec<String> = "Hosts",
        /// ID of a join token, if the caller wants to know whether it is this cluster's.
        join_token: String = "JoinToken",
        /// The founder that this token names; see [`AuthorityResponse`].
        founder: String = "Founder",
        ..query: QueryOptions,
    }
    /// Reply of Holdfast.EnrolmentRenew.
    pub struct IssuedCertificate {
        /// The certificate, followed by those that link it to the earlier CAs.
        chain: String = "Chain",
        /// The certificates of the CAs to trust.
        authorities: String = "Authorities",
        /// Generation of the CA.
        generation: u64 = "Generation",
        /// RPC addresses of the servers, sorted.
        servers: Vec<String> = "Servers",
        /// The node ID to which an agent's certificate is bound.
        node_id: String = "NodeID",
        /// Whether the leader has answered, so that the reply is current and the certificate is recorded.
        is_from_leader: bool = "FromLeader",
        /// ID of the join token with which a server has enrolled.
        join_token: String = "JoinToken",
        /// The IDs of the members, for a server.
        member_ids: Vec<String> = "MemberIDs",
        /// Whether the cluster lists the request's join token, whatever its status.
        lists_token: bool = "ListsToken",
        /// Whether the cluster has made that token, even if it has forgotten it or has been rebuilt since.
        has_made_token: bool = "MadeToken",
        /// Whether that token makes its machines ephemeral.
        is_token_ephemeral: bool = "EphemeralToken",
        /// For a server during a handover, the CAs whose certificate it keeps instead of taking this one.
        kept_authorities: String = "KeptAuthorities",
        /// The time until which it keeps that certificate, unless the generation changes.
        kept_until: i64 = "KeptUntil",
        /// The answering server's datacenter. Empty from version 0.1.4.
        datacenter: String = "Datacenter",
    }
    /// Argument of Holdfast.JoinTokenCreate.
    pub struct JoinTokenRequest {
        /// SHA-256 of the secret, in hexadecimal digits.
        digest: String = "Digest",
        /// The role that the token grants.
        role: EnrolledRole = "Role",
        /// Whether more than one agent may use the token.
        is_reusable: bool = "Reusable",
        /// Lifetime of the token, in seconds.
        ttl_secs: i64 = "TTL",
        /// Patterns of the names of the services that an agent may publish in the request's namespace; empty for all.
        services: Vec<String> = "Services",
        /// The policies of the machines' profiles.
        policies: Vec<String> = "PolicyNames",
        /// Names of the ACL roles of the machines' profiles.
        roles: Vec<String> = "RoleNames",
        /// Whether the leader revokes the agents once they have vanished.
        is_ephemeral: bool = "Ephemeral",
        /// Whether an agent's token, which its local callers get, may use Consul's keys and sessions.
        grants_keys: bool = "ConsulKeys",
        ..write: WriteRequest,
    }
    /// Argument of Holdfast.EnrolmentGrant.
    pub struct GrantRequest {
        /// ID of the join token whose present and future machines get the permissions; empty for none.
        join_token: String = "JoinToken",
        /// IDs of the enrolments of the agents whose machines get the permissions.
        agents: Vec<String> = "Agents",
        /// The policies that replace the present ones.
        policies: Vec<String> = "PolicyNames",
        /// Names of the ACL roles that replace the present ones.
        roles: Vec<String> = "RoleNames",
        ..write: WriteRequest,
    }
    /// Argument of Holdfast.JoinTokenRevoke and Holdfast.EnrolmentRevoke.
    pub struct RevokeRequest {
        /// The whole ID.
        id: String = "ID",
        ..write: WriteRequest,
    }
    /// Argument of Holdfast.CARotate and Holdfast.CARetire.
    pub struct AuthorityRequest {
        /// New lifetime of certificates, in seconds; 0 keeps the present one. Only a rotation reads it.
        lifetime_secs: i64 = "Lifetime",
        /// Whether the caller will retire the old CA, so that a rotation may do without its key.
        is_compromised: bool = "Compromised",
        ..write: WriteRequest,
    }
    /// Reply of Holdfast.CARead.
    pub struct AuthorityResponse {
        /// The certificates of the trusted CAs, the present one first.
        authorities: String = "Authorities",
        /// Generation of the present CA.
        generation: u64 = "Generation",
        /// RPC addresses of the servers, sorted.
        servers: Vec<String> = "Servers",
        /// ID of the enrolment of the cluster's first server, which identifies the cluster.
        founder: String = "Founder",
        /// Whether the servers keep the certificates of a CA that could not sign its successor.
        is_in_handover: bool = "Handover",
        ..meta: QueryMeta,
    }
    /// A join token, as Holdfast.JoinTokenList shows it.
    pub struct JoinTokenStub {
        /// The token's ID.
        id: String = "ID",
        /// The role that the token grants.
        role: EnrolledRole = "Role",
        /// Whether more than one agent may use the token.
        is_reusable: bool = "Reusable",
        /// Name of the ACL policy that an agent gets.
        policy: String = "Policy",
        /// Time from which the token is refused.
        expires: i64 = "Expires",
        /// Number of machines that have used the token.
        uses: u64 = "Uses",
        /// `valid`, `used`, `expired` or `revoked`.
        status: String = "Status",
        /// The policies that the token grants to its machines.
        policies: Vec<String> = "Policies",
        /// Names of the ACL roles that the token grants to its machines.
        roles: Vec<String> = "Roles",
        /// Whether the leader revokes the token's machines once they have vanished.
        is_ephemeral: bool = "Ephemeral",
        /// What that policy lets an agent change, in words.
        agent_may: Vec<String> = "AgentMay",
    }
    /// Reply of Holdfast.JoinTokenList.
    pub struct JoinTokenListResponse {
        /// The tokens, in the order of their IDs.
        tokens: Vec<JoinTokenStub> = "Tokens",
        ..meta: QueryMeta,
    }
    /// An enrolment, as Holdfast.EnrolmentList shows it.
    pub struct EnrolmentStub {
        /// The enrolment's ID.
        id: String = "ID",
        /// The kind of the holder.
        role: EnrolledRole = "Role",
        /// The holder's name.
        name: String = "Name",
        /// An agent's node ID, a server's ID, or for a profile that ends with a server, the ID of that enrolment.
        machine_id: String = "MachineID",
        /// Accessor of the holder's ACL token.
        accessor_id: String = "AccessorID",
        /// ID of the join token that was used.
        join_token: String = "JoinToken",
        /// Expiry time of a recent certificate; 0 before the first.
        expires: i64 = "Expires",
        /// Whether that certificate is from the present CA.
        has_present_ca: bool = "PresentCA",
        /// Whether the holder is a server that is a member of the cluster.
        is_member: bool = "Member",
        /// Whether the holder is a server that is alive, or an agent whose node is not down.
        is_running: bool = "Running",
        /// Whether the enrolment is revoked.
        is_revoked: bool = "Revoked",
        /// Whether the ACL token of an agent or a profile has been deleted.
        lacks_token: bool = "LacksToken",
        /// The policies of a profile, or of an agent's machine.
        policies: Vec<String> = "Policies",
        /// Names of the ACL roles of a profile, or of an agent's machine.
        roles: Vec<String> = "Roles",
        /// Whether a profile, or an agent's machine, has a management token.
        is_management: bool = "Management",
        /// The profile of an agent's machine, if it has one. Such a profile has no row of its own.
        machine_profile: Option<MachineProfileStub> = "MachineProfile",
        /// Whether the leader revokes the agent once it has vanished.
        is_ephemeral: bool = "Ephemeral",
        /// The time of the reply for a running holder. For an absent agent, a time after which it was not heard.
        /// Otherwise 0.
        last_contact: i64 = "LastContact",
        /// Time at which a profile ends; 0 for never.
        ends: i64 = "Ends",
        /// What the policies of an agent's own token let it change, in words.
        agent_may: Vec<String> = "AgentMay",
    }
    /// The profile of an agent's machine, as Holdfast.EnrolmentList shows it.
    pub struct MachineProfileStub {
        /// ID of the profile's enrolment.
        id: String = "ID",
        /// Accessor of the profile's ACL token.
        accessor_id: String = "AccessorID",
        /// ID of the join token that has granted the profile.
        join_token: String = "JoinToken",
        /// Whether the profile's last certificate is from the present CA.
        has_present_ca: bool = "PresentCA",
    }
    /// Reply of Holdfast.EnrolmentList.
    pub struct EnrolmentListResponse {
        /// The enrolments, in the order of their IDs.
        enrolments: Vec<EnrolmentStub> = "Enrolments",
        ..meta: QueryMeta,
    }
    /// Argument of a read that the receiving server answers itself, once it has caught up with the leader.
    pub struct ConsistentRequest {
        /// Always true.
        is_consistent: bool = "Consistent",
        ..query: QueryOptions,
    }
}
