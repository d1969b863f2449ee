//! The settings of an agent that `join` chooses, and that every later `join` keeps.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

use crate::base::network::Network;
use crate::base::service::zone::ZoneOptions;
use crate::config::Config;
use crate::config::consul::ConsulTls;
use crate::config::recursion::RecursionOptions;
use crate::edge::consul::settings::{quoted, switches};
use crate::edge::enrolment::store::TOKEN;

/// The keys of the files with the tokens of callers that send none: for Consul's API, and for DNS.
pub(super) const LENT_KEYS: [&str; 2] = ["consul.token_file", "dns.token_file"];

/// The token of callers that send none.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) enum Lent {
    #[default]
    Agents,
    Anonymous,
    File(PathBuf),
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct AgentSettings {
    pub(super) zone: ZoneOptions,
    /// The keys of [`switches`] that are on.
    pub(super) switched_on: Vec<&'static str>,
    pub(super) recursion: RecursionOptions,
    pub(super) address: Option<IpAddr>,
    pub(super) meta: BTreeMap<String, String>,
    /// `None` for the machine's default directory.
    pub(super) services_dir: Option<PathBuf>,
    pub(super) allows_commands: bool,
    pub(super) command_user: Option<String>,
    /// The addresses of `listen.consul` and of `listen.dns` that follow the agent's own.
    pub(super) consul: Vec<SocketAddr>,
    pub(super) dns: Vec<SocketAddr>,
    pub(super) local_networks: Vec<Network>,
    /// `listen.consul_https`, and its files.
    pub(super) https: Vec<SocketAddr>,
    pub(super) tls: ConsulTls,
    /// In the order of [`LENT_KEYS`].
    pub(super) lent: [Lent; 2],
    /// `consul.token_only_for_https`
    pub(super) token_only_for_https: bool,
}

/// Returns a TOML array of addresses or networks.
pub(super) fn list(items: &[impl ToString]) -> String {
    format!("{:?}", items.iter().map(ToString::to_string).collect::<Vec<_>>())
}

impl AgentSettings {
    pub(super) fn of(config: &Config) -> AgentSettings {
        let lent = |file: &Option<PathBuf>| match file {
            None => Lent::Anonymous,
            Some(file) if config.tls.enrolment_dir.as_ref().is_some_and(|dir| dir.join(TOKEN) == *file) => Lent::Agents,
            Some(file) => Lent::File(file.clone()),
        };
        AgentSettings {
            https: config.listen_consul_https.clone(),
            tls: config.consul_tls.clone(),
            lent: [&config.consul_token_file, &config.dns_token_file].map(lent),
            token_only_for_https: config.token_only_for_https,
            zone: ZoneOptions {
                domain: config.dns_domain.clone(),
                ttl_seconds: config.dns_ttl.as_secs() as u32,
                a_record_limit: config.dns_a_record_limit,
                udp_answer_limit: config.dns_udp_answer_limit,
                soa_seconds: config.soa_seconds(),
            },
            switched_on: switches().map(|(_, key)| key).filter(|key| config.is_on(key)).collect(),
            recursion: config.recursion.clone(),
            address: config.node.address,
            meta: config.node.meta.clone(),
            services_dir: config.node.services_dir.clone(),
            allows_commands: config.node.allows_commands,
            command_user: config.node.command_user.clone(),
            consul: config.listen_consul.iter().skip(1).copied().collect(),
            dns: config.listen_dns.iter().skip(1).copied().collect(),
            local_networks: config.local_networks.clone(),
        }
    }

    /// Returns the keys that have a value, other than those for the directory, the ports and the tokens, with the values in TOML.
    fn keys(&self) -> Vec<(String, String)> {
        let keys = [("node.allow_commands", self.allows_commands.to_string())];
        let keys = keys.into_iter().chain(self.zone.keys());
        let keys = keys.chain(switches().map(|(_, key)| (key, self.switched_on.contains(&key).to_string())));
        let keys = keys.chain([
            ("consul.token_only_for_https", self.token_only_for_https.to_string()),
            ("dns.recursors", list(&self.recursion.recursors)),
            ("dns.recursor_timeout", format!("\"{}ms\"", self.recursion.timeout.as_millis())),
            ("consul.local_networks", list(&self.local_networks)),
        ]);
        let keys = keys.chain(self.address.map(|address| ("node.address", format!("\"{address}\""))));
        let keys = keys.chain(self.command_user.as_deref().map(|user| ("node.command_user", quoted(user))));
        let keys = keys.chain(self.recursion.forward_for.as_deref().map(|all| ("dns.forward_for", list(all))));
        let keys = keys.chain(self.tls.files().map(|(key, file)| (key, quoted(&file.to_string_lossy()))));
        let meta = self.meta.iter().map(|(key, value)| (format!("node.meta.{}", quoted(key)), quoted(value)));
        keys.map(|(key, value)| (key.to_owned(), value)).chain(meta).collect()
    }

    /// Returns `KEY = VALUE` for each of [`AgentSettings::keys`] that `other` lacks, or has with another value.
    pub(super) fn missing_in(&self, other: &AgentSettings) -> Vec<String> {
        let others = other.keys();
        let missing = self.keys().into_iter().filter(|pair| !others.contains(pair));
        missing.map(|(key, value)| format!("{key} = {value}")).collect()
    }

    /// Returns the lines of a table that differ from the defaults. `table` ends with a dot.
    pub(super) fn lines_of(&self, table: &str) -> String {
        let missing = self.missing_in(&AgentSettings::default());
        missing.iter().filter_map(|line| line.strip_prefix(table)).map(|line| format!("{line}\n")).collect()
    }
}
