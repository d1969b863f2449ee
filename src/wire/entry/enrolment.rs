//! Log representation of the cluster's own CA, of join tokens and of enrolments. Times are in seconds since the Unix
//! epoch, and certificates are PEM.

use std::collections::BTreeMap;

use crate::base::words::words;
use crate::wire::msgpack::{Decoder, Encoder, Msg, Result};
use crate::wire_structs;

words! {
    /// The kind of an enrolment's holder, which decides the names and uses of its certificate.
    #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
    pub enum EnrolledRole {
        /// A person or a program that uses the command line.
        #[default]
        Profile = "profile",
        /// A node agent.
        Agent = "agent",
        /// A server.
        Server = "server",
    }
    /// Returns the role's name, which is also its encoding.
    pub(crate) fn word;
    fn from_word;
}

impl Msg for EnrolledRole {
    fn encode(&self, e: &mut Encoder) {
        e.str(self.word());
    }

    fn decode(d: &mut Decoder<'_>) -> Result<Self> {
        let (unknown, word) = (d.error("unknown role of an enrolment"), d.str()?);
        EnrolledRole::from_word(word).ok_or(unknown)
    }
}

wire_structs! {
    /// A CA that replaces the cluster's present one, or is its first.
    pub struct NewAuthority {
        /// The self-signed certificate.
        certificate: String = "c",
        /// The same name and key, signed by the CA that is replaced; empty for the first. If that CA's key is lost, it
        /// is the self-signed certificate again.
        cross_certificate: String = "x",
        /// The private key. The log has its digest instead.
        key: String = "k",
        /// Lifetime of the certificates that the CA issues, in seconds.
        lifetime_secs: i64 = "l",
        /// Generation of the CA that is replaced; 0 for none.
        replaces: u64 = "g",
    }

    /// The servers' record of a join token.
    pub struct JoinTokenRecord {
        /// SHA-256 of the secret, in hexadecimal digits.
        digest: String = "d",
        /// The role that the token grants.
        role: EnrolledRole = "r",
        /// Whether more than one machine may use the token.
        is_reusable: bool = "m",
        /// Name of the ACL policy that an agent gets.
        policy: String = "p",
        /// Time from which the token is refused.
        expires: i64 = "e",
        /// Number of machines that have used the token.
        uses: u64 = "u",
        /// Whether the token is revoked.
        is_revoked: bool = "v",
    }

    /// A key to which the cluster issues certificates.
    pub struct Enrolment {
        /// The first half of the SHA-256 of the public key, in hexadecimal digits.
        id: String = "i",
        /// The kind of the holder.
        role: EnrolledRole = "r",
        /// The holder's name.
        name: String = "n",
        /// An agent's node ID, the server ID that a server last reported, or for a machine's profile the ID of the
        /// agent's enrolment. A server's profile has the ID of the server's enrolment. Any other profile that is named
        /// like one has its own ID.
        machine_id: String = "m",
        /// Digest of the SecretID of an agent's node.
        node_digest: String = "s",
        /// Accessor of the holder's ACL token; empty for a server.
        accessor_id: String = "a",
        /// ID of the join token that was used; empty for none.
        join_token: String = "j",
        /// Time of the enrolment.
        enrolled_at: i64 = "t",
        /// Expiry time of a recent certificate; 0 before the first.
        expires: i64 = "e",
        /// Generation of the CA that issued that certificate.
        generation: u64 = "g",
        /// Time of the revocation, if there was one.
        revoked_at: Option<i64> = "v",
    }

    /// The record of a certificate that was issued to an enrolment.
    pub struct Renewal {
        /// ID of the enrolment.
        id: String = "i",
        /// Expiry time of the certificate.
        expires: i64 = "e",
        /// Generation of the CA that issued it.
        generation: u64 = "g",
        /// The ID that a server has reported for itself; empty for other holders.
        server_id: String = "s",
    }

    /// The permissions of a machine's profile.
    pub struct Grant {
        /// Names of ACL policies.
        policies: Vec<String> = "p",
        /// IDs of ACL roles.
        roles: Vec<String> = "r",
    }

    /// The terms on which the agents of a join token are enrolled.
    pub struct JoinTerms {
        /// ID of the join token.
        id: String = "i",
        /// The permissions of the machines' profiles; `None` if the machines get no profile.
        grant: Option<Grant> = "g",
        /// Whether the leader revokes the agents once they have vanished.
        is_ephemeral: bool = "e",
    }

    /// The changes that the leader has found due in a part of the enrolments.
    pub struct Departures {
        /// The time of the last contact for absent agents, and 0 for those that are back, by the enrolment's ID.
        last_contacts: BTreeMap<String, i64> = "c",
        /// The ephemeral agents and expired profiles to revoke. An agent whose node is up is skipped.
        revoke: Vec<String> = "v",
        /// The revoked enrolments to remove. One that may still have a valid certificate is skipped.
        forget: Vec<String> = "f",
    }
}

impl JoinTokenRecord {
    /// Number of digits of a digest that make the token's ID.
    const ID_DIGITS: usize = 16;

    /// Returns the ID of the token with this digest.
    pub(crate) fn id_of(digest: &str) -> &str {
        digest.get(..Self::ID_DIGITS).unwrap_or(digest)
    }

    pub(crate) fn id(&self) -> &str {
        Self::id_of(&self.digest)
    }
}

#[cfg(feature = "server")]
impl Enrolment {
    /// Whether this is the profile of an agent's machine. No other profile comes from a join token.
    pub(crate) fn is_machine_profile(&self) -> bool {
        self.role == EnrolledRole::Profile && !self.join_token.is_empty()
    }
}

#[cfg(feature = "server")]
impl Grant {
    /// Returns the policies and roles that `limit` has too.
    pub(crate) fn within(mut self, limit: &Grant) -> Grant {
        self.policies.retain(|name| limit.policies.contains(name));
        self.roles.retain(|id| limit.roles.contains(id));
        self
    }
}
