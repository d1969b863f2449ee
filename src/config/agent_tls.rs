//! The TLS settings of `holdfastd agent` beyond `[tls]`, with which Consul's settings keep their meaning.

use super::TlsConfig;

/// The TLS behaviour that only `holdfastd agent` turns on, and no key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AgentTls {
    /// Whether the process takes up renewed files without a signal.
    pub(crate) watches_files: bool,
    /// Whether this is the agent beside a server, whose certificate it shares.
    pub(crate) is_beside_server: bool,
    /// Consul's domain, if Consul's settings have turned TLS on between the members. Names then follow Consul's rules.
    pub(crate) domain: Option<String>,
    /// Whether the RPC port only accepts TLS, while this process dials without it.
    pub(crate) is_only_offered: bool,
    /// `auto_encrypt.allow_tls`: whether the server takes clients without a certificate.
    pub(crate) admits_clients: bool,
    /// The hosts of the certificate that the process signs itself for its HTTPS port, if it does.
    pub(crate) self_signed_for: Option<Vec<String>>,
    /// Whether TLS 1.2 is refused between the members, and whether at the HTTPS port.
    pub(crate) members_need_tls13: bool,
    pub(crate) https_needs_tls13: bool,
    /// Whether the ports on loopback that Consul does not have refuse every caller, who would need no certificate there.
    pub(crate) shuts_own_ports: bool,
}

impl TlsConfig {
    /// Returns the name that the certificates of a region's servers have.
    pub(crate) fn server_name(&self, region: &str) -> String {
        self.consul_server_name.clone().unwrap_or_else(|| format!("server.{region}.nomad"))
    }

    /// Whether this is a client of `holdfastd agent` that has only the CA.
    pub(crate) fn lacks_certificate(&self) -> bool {
        self.dials && self.agent.domain.is_some() && self.cert_file.is_none() && self.relay_cert_file.is_none()
    }
}
