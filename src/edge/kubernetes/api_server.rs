//! Calls the API server of the cluster that this process runs in, as its pod's service account.
//!
//! **Invariant:** the account's token goes only to the address in the pod's environment, over TLS that the account's CA
//! verifies, and never follows a redirect. An auth method can choose neither the address nor the CA.

use std::path::PathBuf;
use std::time::Instant;

use super::pod_name::PodName;
use crate::api::acl::jwt::keys::KeySource;
use crate::base::host::Host;
use crate::base::service::Trust;
use crate::config::node::url::CheckUrl;
use crate::edge::node::{DOCUMENT_BYTES_MAX, download_as, server_verifier};
use crate::edge::workers::reload::read_token;
use crate::wire::body::consul_acl::JwtKey;

const ACCOUNT_DIR: &str = "/var/run/secrets/kubernetes.io/serviceaccount";
/// Maximum size of the account's token, in bytes.
const TOKEN_BYTES_MAX: u64 = 8000;

/// The only paths that an auth method can have fetched with the token.
const DISCOVERY: &str = "/.well-known/openid-configuration";
const KEY_SET: &str = "/openid/v1/jwks";

/// The API server, and the credentials for it.
#[derive(Clone, Debug)]
pub(in crate::edge) struct ApiServer {
    pub(super) host: Host,
    pub(super) port: u16,
    /// The directory with the files `token` and `ca.crt`.
    pub(super) account_dir: PathBuf,
    /// The cluster's domain, if the pod's name shows it.
    pub(super) domain: Option<String>,
}

impl ApiServer {
    /// Returns the API server, if this process runs in a pod that has its service account's token.
    pub(in crate::edge) fn of_this_pod() -> Option<ApiServer> {
        let variable = |name| std::env::var(name).ok();
        let host = Host::parse(&variable("KUBERNETES_SERVICE_HOST")?)?;
        let port = variable("KUBERNETES_SERVICE_PORT")?.parse().ok()?;
        let account_dir = Some(PathBuf::from(ACCOUNT_DIR)).filter(|dir| dir.join("token").exists())?;
        Some(ApiServer { host, port, account_dir, domain: PodName::of_this_pod().map(|name| name.domain) })
    }

    /// Returns the body at a path. The kubelet replaces the files, so each call reads them. May block.
    pub(super) fn get(&self, target: &str, bytes_max: u64, deadline: Instant) -> Result<Vec<u8>, String> {
        let token = read_token("the service account's token", &self.account_dir.join("token"), TOKEN_BYTES_MAX)?;
        let verifier = server_verifier(&Trust::File(self.account_dir.join("ca.crt")), None)?;
        download_as(&format!("https://{}:{}{target}", self.host, self.port), &token, verifier, bytes_max, deadline)
    }

    /// Whether a URL is on this server, by its address or by one of the names that every pod has for it.
    fn is_at(&self, url: &CheckUrl) -> bool {
        let is_own_name = |name: &str| match name.strip_prefix("kubernetes.default.svc.") {
            Some(domain) => domain == self.domain.as_deref().unwrap_or("cluster.local"),
            None => ["kubernetes.default.svc", "kubernetes.default"].contains(&name),
        };
        let is_named = matches!(&url.host, Host::Name(name) if is_own_name(name)) && url.port == 443;
        url.is_https && (is_named || (&url.host, url.port) == (&self.host, self.port))
    }

    /// Fetches an auth method's keys. `other` gets the documents that are not this server's.
    pub(in crate::edge) fn fetch_keys(
        &self,
        source: &KeySource,
        deadline: Instant,
        other: impl Fn(&str) -> Result<Vec<u8>, String>,
    ) -> Result<Vec<JwtKey>, String> {
        let mut has_discovered = false;
        source.fetch(|text| {
            let url = CheckUrl::parse(text)?;
            let is_bare = url.query.is_empty() && url.credentials.is_none();
            // The server's own document names its key set at an address for callers outside the cluster.
            let is_own = self.is_at(&url) || (has_discovered && url.path == KEY_SET);
            match [DISCOVERY, KEY_SET].into_iter().find(|path| is_own && is_bare && url.path == *path) {
                Some(path) => {
                    has_discovered = path == DISCOVERY;
                    self.get(path, DOCUMENT_BYTES_MAX, deadline)
                }
                None => other(text),
            }
        })
    }
}
