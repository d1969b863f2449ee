//! Builds the configuration from the values that were read, and derives what depends on several keys.

use std::path::PathBuf;
use std::time::Duration;

use super::keys::Table;
use super::reader::Values;
use super::{Config, Overrides, Quotas, placeholder};
use crate::base::service::zone::parse_domain;

/// Returns a path as text, or an empty string if it is not set.
pub(crate) fn path_text(path: &Option<PathBuf>) -> String {
    path.as_deref().map(|path| path.display().to_string()).unwrap_or_default()
}

/// Whether the daemon is to be a relay.
pub(super) fn is_relay(values: &Values) -> bool {
    values.text("role").as_deref() == Some("relay")
}

/// Builds the configuration from validated values and defaults.
pub(super) fn assemble(file: &str, values: &Values, overrides: &Overrides, host_name: &str) -> Config {
    let mut config = Config::read(values);
    if config.name.is_empty() {
        host_name.clone_into(&mut config.name);
    }
    config.relay.take_if(|_| !is_relay(values));
    config.postgres.take_if(|_| config.engine != "postgres");
    // Only a default can be above the maximum here.
    config.default_query_time = config.default_query_time.min(config.max_query_time);
    config.dns_domain = parse_domain(&config.dns_domain).unwrap_or_default();
    config.dns_ttl = Duration::from_secs(config.dns_ttl.as_secs());

    let tls = &mut config.tls;
    tls.agent.clone_from(&overrides.agent_tls);
    // The agent beside a server dials as that server does.
    let is_plain = tls.agent.is_beside_server && (!tls.rpc || tls.agent.is_only_offered);
    tls.dials = config.relay.is_some() && tls.ca_file.is_some() && !is_plain;
    tls.verify_server_hostname = values.set_flag("tls.verify_server_hostname").unwrap_or(tls.rpc || tls.dials);
    if !tls.dials {
        (tls.relay_cert_file, tls.relay_key_file) = (None, None);
    }
    let datacenter = config.datacenter.to_ascii_lowercase();
    tls.consul_server_name = tls.agent.domain.as_ref().map(|domain| format!("server.{datacenter}.{domain}"));
    config.verify_tls_names = tls.checks_names();

    config.node.places = values.places_of_node(file);
    (config.log_filter, config.dev) = (overrides.log.clone(), overrides.dev);
    config.placeholders = values.iter().filter_map(|(name, value)| placeholder::warning(name, value)).collect();
    config
}

impl Config {
    /// Returns the times of the zone's SOA record, whose bound fits.
    pub(crate) fn soa_seconds(&self) -> [u32; 4] {
        [self.dns_soa_refresh, self.dns_soa_retry, self.dns_soa_expire, self.dns_soa_min_ttl]
            .map(|time| time.as_secs() as u32)
    }

    /// Returns the configuration for the server's state machine and its handlers. It has the keys turned off that do not
    /// apply to the role or the engine, and lacks the node's services and checks, which the agent gets with its setup.
    pub(crate) fn for_state_machine(&self) -> Config {
        let mut config = self.clone();
        (config.node.services, config.node.checks, config.node.consul) = Default::default();
        // The servers enforce quotas and the audit.
        if config.relay.is_some() {
            (config.quotas, config.enforces_audit) = (Quotas::default(), false);
        }
        // A log that is stored in a database needs no free space here.
        if config.postgres.is_some() {
            config.min_free_bytes = 0;
        }
        config
    }

    /// Returns the default configuration of a server `hf1` for tests, without quotas.
    pub fn for_tests() -> Config {
        let overrides = Overrides { dev: true, ..Overrides::default() };
        Config { quotas: Quotas::default(), ..assemble("", &Values::default(), &overrides, "hf1") }
    }
}
