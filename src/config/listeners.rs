//! The warnings about the addresses of the listeners.

use super::Config;

impl Config {
    /// Returns a warning for each address beyond loopback that has no TLS.
    pub(super) fn plaintext_warnings(&self) -> impl Iterator<Item = String> {
        let always = [
            ("listen.rpc", self.listen_rpc, "tls.rpc", self.tls.rpc && !self.tls.rpc_upgrade_mode),
            ("listen.http", self.listen_http, "tls.http", self.tls.http),
        ];
        let consul = self.listen_consul.iter().map(|at| ("listen.consul", *at, "tls.http", self.tls.http));
        let open = always.into_iter().chain(consul).filter(|(_, at, _, has_tls)| !has_tls && !at.ip().is_loopback());
        open.map(|(key, address, switch, _)| {
            format!(
                "{key} = \"{address}\" is reached by other machines, and without {switch} whoever is between them reads \
                 tokens, variables and keys: see holdfast-setups(7)"
            )
        })
    }
}
