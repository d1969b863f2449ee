//! The requests and replies of the methods `Holdfast.Site*`. Keys are Ed25519 public keys in hexadecimal digits.

pub(crate) mod prepared;
pub(crate) mod token;

use crate::wire::msgpack::Bytes;
use crate::wire_structs;

use super::query::{QueryMeta, WriteRequest};

/// The grant of a link that has been given none: it reads services and nodes.
pub(crate) const DEFAULT_GRANT: &str =
    "namespace \"*\" { capabilities = [\"read-job\"] }\nnode { policy = \"read\" }\n";

/// The values of [`SiteStub::status`].
pub(crate) mod status {
    /// A server of the site answers.
    pub(crate) const UP: &str = "up";
    /// None does.
    pub(crate) const DOWN: &str = "down";
    /// A snapshot has brought the link, which waits for `site link --resume`.
    pub(crate) const OFF: &str = "off";
    /// The link needs a new invitation.
    pub(crate) const ENDED: &str = "ended";
    /// The servers are using an invitation. A link of the same name may be listed too.
    pub(crate) const JOINING: &str = "joining";
    /// The other site has refused that invitation.
    pub(crate) const REFUSED: &str = "refused";
}

wire_structs! {
    /// Arguments of Holdfast.SiteInvite. The caller has made the invitation's key pair, and keeps the private key.
    pub struct SiteInviteRequest {
        key: String = "Key",
        ..write: WriteRequest,
    }

    /// Arguments of Holdfast.SiteLink. The servers go on using the invitation after the reply.
    pub struct SiteLinkRequest {
        /// The text of a [`token::Invitation`].
        invitation: String = "Invitation",
        /// Whether to turn on the links that are off, instead.
        resumes: bool = "Resume",
        ..write: WriteRequest,
    }

    /// Arguments of Holdfast.SiteGrant.
    pub struct SiteGrantRequest {
        name: String = "Name",
        /// The text of a policy, which replaces the grant; `None` for the default.
        rules: Option<String> = "Rules",
        ..write: WriteRequest,
    }

    /// Arguments of Holdfast.SiteUnlink.
    pub struct SiteUnlinkRequest {
        name: String = "Name",
        /// Whether only to stop using an invitation of that site, and to leave a link alone.
        only_joining: bool = "OnlyJoining",
        ..write: WriteRequest,
    }

    /// A link, as the answering server sees it.
    pub struct SiteStub {
        name: String = "Name",
        /// One of [`status`].
        status: String = "Status",
        servers: Vec<String> = "Servers",
        /// Nanoseconds that the nearest server takes to answer; 0 unless the link is up.
        round_trip: i64 = "RoundTrip",
        /// The reason why the link is not up, with its remedy.
        fault: String = "Fault",
        /// The policy that limits the site's calls to this one; empty if they may do everything.
        grant: String = "Grant",
        is_default_grant: bool = "DefaultGrant",
        /// Whether `retry_join_wan` has made the link.
        is_wan: bool = "WAN",
    }

    /// The reply of Holdfast.SiteList.
    pub struct SiteListResponse {
        /// This site's name.
        name: String = "Name",
        /// This site's key; empty before its first invitation or link.
        key: String = "Key",
        /// The RPC addresses of this site's servers.
        servers: Vec<String> = "Servers",
        /// The other sites by name.
        links: Vec<SiteStub> = "Links",
        ..meta: QueryMeta,
    }

    /// Arguments of Holdfast.SiteHello, with which a site describes itself. TLS has proved its key.
    pub struct SiteHello {
        name: String = "Name",
        servers: Vec<String> = "Servers",
        has_acls: bool = "ACLs",
        /// Whether the sender's settings name the link; `None` unless it leads.
        is_named: Option<bool> = "Named",
        /// The key of the invitation that makes the link and, from its user, its signature of the sender's key and name.
        invitation: String = "Invitation",
        signature: Bytes = "Signature",
        /// The proof of admission, for a link by `retry_join_wan`.
        admission: Option<WanAdmission> = "Admission",
        /// Whether the sender has ended the link.
        has_ended: bool = "Ended",
        ..write: WriteRequest,
    }

    /// The proofs that replace an invitation. Both vouch for the site's key and its name.
    pub struct WanAdmission {
        /// The proof of the gossip key; empty without one.
        proof: String = "Proof",
        /// The server's certificate chain in DER, and a signature by its key; empty without TLS.
        chain: Vec<Bytes> = "Chain",
        signature: Bytes = "Signature",
    }

    /// The reply of Holdfast.SiteHello.
    pub struct SiteHelloReply {
        /// The answering site's name.
        name: String = "Name",
    }

    /// The reply of Holdfast.SitePing.
    pub struct SitePong {
        /// For a link by `retry_join_wan`: servers of the other sites that are linked in that way.
        others: Vec<String> = "Others",
        /// Whether the server knows no leader.
        lacks_leader: bool = "LacksLeader",
    }

    /// The permissions that a caller has at its own site. They cross a link in place of its token.
    pub struct CallerRules {
        /// Whether the caller may do everything.
        is_management: bool = "m",
        /// The texts of holdfast's policies.
        policies: Vec<String> = "p",
        /// Those rules of Consul's policies that count at the other site.
        consul: Vec<ConsulRule> = "c",
        /// Whether Consul's default policy allows the rest.
        allows_by_default: bool = "d",
        /// Whether the caller has sent one of Consul's tokens.
        is_consul_token: bool = "t",
    }

    /// One rule of Consul's policies.
    pub struct ConsulRule {
        resource: u8 = "r",
        name: Bytes = "n",
        is_prefix: bool = "x",
        level: u8 = "l",
    }
}

/// Returns the text that an invitation, the gossip key or a certificate signs to vouch for a site.
pub(crate) fn vouched(key: &str, name: &str) -> String {
    format!("holdfast site {key} {name}")
}
