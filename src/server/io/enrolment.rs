//! The inputs and outputs by which an enrolled process renews its certificate.

use std::sync::Arc;

use crate::conn::Security;
use crate::conn::tls::{ExpiryWaiver, TlsClient};
use crate::state::State;
use crate::wire::certificate::Validity;
use crate::wire::enrolment::RESTORE_CA_KEY;

/// The facts about the certificate that an enrolled process uses.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HeldCertificate {
    pub(crate) validity: Validity,
    /// Generation of the CA that issued it.
    pub(crate) generation: u64,
    /// RPC addresses of the servers as they were last stored, sorted.
    pub(crate) servers: Vec<String>,
    /// Whether an agent reaches the servers only at these addresses and the configured ones.
    pub(crate) has_fixed_servers: bool,
    /// Whether a leader has refused this server's key, and none has accepted it since.
    pub(crate) is_refused: bool,
    /// The end of the handover for which this server keeps the certificate, in seconds since the Unix epoch.
    pub(crate) kept_until: Option<i64>,
    /// `tls.http_names`, as configured when the certificate was read.
    pub(crate) further_names: Vec<String>,
    /// Whether the certificate lacks one of those names.
    pub(crate) lacks_name: bool,
}

/// A request to get a new certificate and to store it.
#[derive(Clone, Debug)]
pub struct RenewalOrder {
    /// RPC addresses of the servers to ask, in this order.
    pub(crate) servers: Vec<String>,
    /// A server's ID; empty for an agent.
    pub(crate) server_id: String,
    /// The hosts at which a server is reached.
    pub(crate) hosts: Vec<String>,
    /// A server's state, if it is to sign the certificate itself with the CA in there, and ask only if that fails.
    pub(crate) own_state: Option<Arc<State>>,
    /// Whether the servers that are asked may have expired certificates.
    pub(crate) expiry_waiver: ExpiryWaiver,
}

/// A new certificate that is on disk, with the TLS settings that follow from it.
#[derive(Clone, Debug)]
pub struct Renewed {
    pub(crate) held: HeldCertificate,
    /// Whether the leader has issued the certificate, and so has recorded it.
    pub(crate) is_recorded: bool,
    /// Whether a CA is no longer trusted.
    pub(crate) drops_authority: bool,
    pub(crate) rpc_security: Security,
    pub(crate) http_security: Security,
    pub(crate) dial_tls: Option<TlsClient>,
}

/// The reason why there is no new certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RenewalError {
    pub(crate) kind: RenewalErrorKind,
    /// The cause and, where there is one, the remedy.
    pub(crate) text: String,
}

/// The kinds of [`RenewalError`]. Where servers fail in different ways, the last kind tells the most.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum RenewalErrorKind {
    /// No server has answered.
    Unreachable,
    /// The peer is not a server under the trusted CA.
    Untrusted,
    /// The server's certificate is not valid yet at this machine's time.
    Clock,
    /// The server's certificate has expired at this machine's time.
    Expired,
    /// The server cannot decrypt the CA's key.
    MissingKey,
    /// A server has failed, or the files cannot be written. Another attempt may succeed.
    Failed,
    /// The leader has refused the request for a reason that may pass.
    TooEarly,
    /// The request was refused for good.
    Refused,
    /// The leader does not know the key, or has revoked it.
    NotEnrolled,
}

impl RenewalErrorKind {
    /// Returns the remedy for the kinds that a lost key ring causes.
    pub(crate) fn remedy(self) -> Option<&'static str> {
        match self {
            RenewalErrorKind::Expired => Some(
                "if this machine's clock is right, the servers do not renew their certificates, and their log says \
                 why; if the key ring is lost, run \"holdfast ca rotate --compromised --force\" as root on a server",
            ),
            RenewalErrorKind::MissingKey => Some(RESTORE_CA_KEY),
            _ => None,
        }
    }
}

impl From<String> for RenewalError {
    fn from(text: String) -> RenewalError {
        RenewalError { kind: RenewalErrorKind::Failed, text }
    }
}
