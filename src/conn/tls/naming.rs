//! Gives the certificates of Consul's CA the names by which holdfast knows roles.
//!
//! In Consul 1.16.4, a certificate is a server's if `server.DC.DOMAIN` is among its DNS names, and any other may be a
//! client's. Its common name does not count, and neither does any name that would have a role in holdfast.

use std::sync::Arc;

use super::{PeerCertificate, names};
use crate::config::https::is_role_name;
use crate::conn::{Conn, Security};

/// The names of a cluster whose certificates follow Consul's rules.
#[derive(Debug)]
pub struct ConsulNaming {
    /// `server.DC.DOMAIN`
    pub(crate) server: String,
    pub(crate) region: String,
}

impl Security {
    /// Returns the names that a verified certificate proves at this listener.
    pub(in crate::conn) fn names_of(&self, certificate: &PeerCertificate) -> Arc<[String]> {
        let Some(naming) = &self.consul_naming else { return Arc::clone(&certificate.names) };
        let (_, dns) = certificate.chain.first().map(|own| names(own)).unwrap_or_default();
        let role = if dns.iter().any(|name| name.eq_ignore_ascii_case(&naming.server)) { "server" } else { "client" };
        let own = certificate.names.iter().filter(|name| !is_role_name(&name.to_ascii_lowercase())).cloned();
        own.chain([format!("{role}.{}.nomad", naming.region)]).collect()
    }
}

impl Conn {
    /// Returns the names that the peer's certificate proves, if it has shown one.
    pub(crate) fn peer_names(&self) -> Option<Arc<[String]>> {
        self.certificate().map(|certificate| self.security.names_of(certificate))
    }
}
