//! The keys that give HTTPS further names, or a certificate from a public CA.

use std::path::PathBuf;

use super::reader::Values;

/// The keys of the certificate from a public CA and of its private key.
pub(crate) const FILE_KEYS: [&str; 2] = ["tls.http_cert_file", "tls.http_key_file"];

/// The settings of `[tls]` that concern only HTTPS clients.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct HttpsConfig {
    /// `tls.http_names`
    pub(crate) names: Vec<String>,
    /// `tls.http_cert_file`
    pub(crate) cert_file: Option<PathBuf>,
    /// `tls.http_key_file`
    pub(crate) key_file: Option<PathBuf>,
}

impl HttpsConfig {
    pub(super) fn read(values: &Values) -> HttpsConfig {
        let [cert_file, key_file] = FILE_KEYS.map(|key| values.path(key));
        HttpsConfig { names: values.list("tls.http_names"), cert_file, key_file }
    }
}

/// Whether a host name, in lower case and without a trailing dot, is in a domain whose names grant roles.
pub(crate) fn is_role_name(name: &str) -> bool {
    matches!(name.rsplit('.').next(), Some("nomad" | "holdfast")) && name.contains('.')
}
