//! The keys that give HTTPS further names, or a certificate from a public CA.

pub(crate) use super::keys::HttpsConfig;

/// The keys of the certificate from a public CA and of its private key.
pub(crate) const FILE_KEYS: [&str; 2] = ["tls.http_cert_file", "tls.http_key_file"];

/// Whether a host name, in lower case and without a trailing dot, is in a domain whose names grant roles.
pub(crate) fn is_role_name(name: &str) -> bool {
    matches!(name.rsplit('.').next(), Some("nomad" | "holdfast")) && name.contains('.')
}
