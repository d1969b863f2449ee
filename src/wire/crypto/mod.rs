//! The cryptography that every TLS connection uses.

pub(crate) mod chain_only;

use std::sync::Arc;

use rustls::crypto::CryptoProvider;

/// Returns the algorithms of `ring`, which also signs, hashes and encrypts everything outside TLS.
#[expect(
    deprecated,
    reason = "it lacks post-quantum key exchange, for which rustls needs a second library of cryptography"
)]
pub(crate) fn provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}
