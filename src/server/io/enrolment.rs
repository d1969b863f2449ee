//! The inputs and outputs by which an enrolled process renews its certificate.

use std::sync::Arc;

use crate::conn::Security;
use crate::conn::tls::TlsClient;
use crate::state::State;
use crate::wire::certificate::Validity;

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
    /// The server's certificate is not valid at this machine's time.
    Clock,
    /// A server has failed, or the files cannot be written. Another attempt may succeed.
    Failed,
    /// The leader has refused the request for a reason that may pass.
    TooEarly,
    /// The request was refused for good.
    Refused,
    /// The leader does not know the key, or has revoked it.
    NotEnrolled,
}

impl From<String> for RenewalError {
    fn from(text: String) -> RenewalError {
        RenewalError { kind: RenewalErrorKind::Failed, text }
    }
}
