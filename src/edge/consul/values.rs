//! The values of Consul's settings that every agent takes over, whether it joins or runs as `holdfastd agent`.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use super::access::Acls;
use super::reader::{Given, Reader};
use crate::base::service::recursion::{RECURSORS_MAX, parse_recursor};
use crate::base::service::zone::{ZoneOptions, parse_domain};
use crate::base::time::parse_go_duration;
use crate::config::consul::ConsulTls;
use crate::config::consul::parse_ip;
use crate::config::node::consul::Note;
use crate::config::{Config, Overrides};
use crate::edge::net::interfaces;
use crate::edge::node::services_dir;

/// Consul's default ports for its API and for DNS.
const CONSUL_HTTP_PORT: u16 = 8500;
const CONSUL_DNS_PORT: u16 = 8600;
/// The longest TTL that `dns.ttl` takes.
const TTL_MAX: Duration = Duration::from_secs(86_400);
/// A value that does not carry over.
#[derive(Clone)]
pub(crate) struct Loss {
    pub(crate) note: Note,
    /// Whether the loss stops a join or a start, for example because programs would not find the agent or its names.
    pub(crate) is_fatal: bool,
}

/// The settings of all files together, with Consul's defaults.
#[derive(Default)]
pub(crate) struct ConsulSettings {
    pub(crate) name: Option<String>,
    pub(crate) datacenter: Option<String>,
    pub(crate) meta: BTreeMap<String, String>,
    pub(crate) zone: ZoneOptions,
    pub(crate) recursors: Vec<SocketAddr>,
    /// The address that the agent advertises, if the files name one.
    pub(crate) address: Option<IpAddr>,
    /// Whether that address is the result of a template.
    pub(crate) has_address_template: bool,
    /// The addresses of the API and of DNS; none for a port that is turned off.
    pub(crate) http: Vec<SocketAddr>,
    pub(crate) dns: Vec<SocketAddr>,
    /// The addresses of the API over TLS, and its files; neither if the port is off or cannot be served.
    pub(crate) https: Vec<SocketAddr>,
    pub(crate) tls: ConsulTls,
    /// `None` unless the files turn ACLs on, or have tokens or `auto_config`.
    pub(crate) acls: Option<Acls>,
    pub(crate) data_dir: Option<PathBuf>,
    pub(crate) allows_commands: bool,
    pub(crate) is_server: bool,
    /// Whether the files set `connect.enabled` to false.
    pub(crate) disables_mesh: bool,
    pub(crate) losses: Vec<Loss>,
}

/// Returns a TOML string.
pub(crate) fn quoted(text: &str) -> String {
    serde_json::Value::from(text).to_string()
}

/// Whether an agent's configuration may have these lines.
fn is_accepted(lines: &str) -> bool {
    let text = format!("role = 'relay'\nrelay.servers = ['server.invalid:1']\n{lines}");
    Config::parse("", &text, &Overrides::default(), "host").is_ok()
}

impl ConsulSettings {
    /// Reads those of `paths` that are Consul's files, in their order.
    pub(crate) fn read(paths: &[PathBuf]) -> ConsulSettings {
        let mut reader = Reader::new(interfaces::list());
        for path in paths.iter().filter(|path| services_dir::is_consuls(path) && !path.is_dir()) {
            reader.add_file(path, services_dir::read_consul_text(path));
        }
        ConsulSettings::of(&mut reader)
    }

    pub(super) fn of(reader: &mut Reader) -> ConsulSettings {
        reader.settings()
    }
}

impl Reader {
    /// Returns a value, if holdfast's `key` takes it.
    fn text_for(&mut self, path: &str, key: &str) -> Option<String> {
        let given = self.get(path)?;
        if is_accepted(&format!("{key} = {}", quoted(&given.text))) {
            return Some(given.text);
        }
        self.lose(&given, &format!("{key} takes no such value; choose one that holdfastd.toml(5) allows"), true);
        None
    }

    fn settings(&mut self) -> ConsulSettings {
        for (path, why) in [
            ("ports.grpc", "the service mesh is not served"),
            ("ports.grpc_tls", "the service mesh is not served"),
            ("dns_config.a_record_limit", "an answer has as many records as fit"),
        ] {
            if let Some(given) = self.get(path).filter(|given| given.text.parse::<i64>().is_ok_and(|it| it > 0)) {
                self.lose(&given, why, false);
            }
        }
        if let Some(given) = self.flag("dns_config.only_passing") {
            self.lose(&given, "an instance with a warning stays in DNS", false);
        }
        if let Some(given) = self.get("dns_config.recursor_timeout") {
            self.lose(&given, "each recursor has 1.5 seconds to answer", false);
        }
        if let Some(given) = self.get("dns_config.recursor_strategy").filter(|given| given.text != "sequential") {
            self.lose(&given, "recursors are asked in their order", false);
        }
        self.lose_protections();
        let address_path = if self.get("advertise_addr").is_some() { "advertise_addr" } else { "bind_addr" };
        let domain = self.text_for("domain", "dns.domain").and_then(|domain| parse_domain(&domain).ok());
        let (https, tls) = self.https().unwrap_or_default();
        ConsulSettings {
            https,
            tls,
            acls: self.acls(),
            data_dir: self.get("data_dir").map(|given| given.text.into()),
            name: self.text_for("node_name", "name"),
            // Consul 1.7.3 shows the datacenter in lower case.
            datacenter: self.text_for("datacenter", "datacenter").map(|name| name.to_ascii_lowercase()),
            meta: self.meta(),
            zone: ZoneOptions {
                domain: domain.unwrap_or(ZoneOptions::default().domain),
                ttl_seconds: self.ttl_seconds(),
                truncates: self.flag("dns_config.enable_truncate").is_some(),
            },
            recursors: self.recursors(),
            address: self.address(address_path).filter(|ip| !ip.is_unspecified()),
            has_address_template: self.get(address_path).is_some_and(|given| given.text.contains("{{")),
            http: self.listeners("http", CONSUL_HTTP_PORT),
            dns: self.listeners("dns", CONSUL_DNS_PORT),
            allows_commands: self.flag("enable_script_checks").or(self.flag("enable_local_script_checks")).is_some(),
            is_server: self.flag("server").is_some(),
            disables_mesh: self.get("connect.enabled").is_some() && self.flag("connect.enabled").is_none(),
            losses: self.losses.clone(),
        }
    }

    fn meta(&mut self) -> BTreeMap<String, String> {
        let (mut meta, mut lines) = (BTreeMap::new(), String::new());
        for (key, given) in self.below("node_meta.") {
            let with_it = format!("{lines}node.meta.{} = {}\n", quoted(&key), quoted(&given.text));
            if is_accepted(&with_it) {
                meta.insert(key, given.text);
                lines = with_it;
            } else {
                self.lose(&given, "node.meta takes no such name or value, or no further one", false);
            }
        }
        meta
    }

    /// Returns the shortest TTL that a service can have, so that no resolver keeps one longer than before.
    fn ttl_seconds(&mut self) -> u32 {
        let seconds = |given: &Given| parse_go_duration(&given.text).map(|ttl| ttl.as_secs());
        let of_services = self.below("dns_config.service_ttl.");
        let shortest = of_services.iter().map(|(_, given)| seconds(given).unwrap_or(0)).min();
        let has_default = of_services.iter().any(|(name, _)| name == "*");
        let ttl = shortest.filter(|_| has_default).unwrap_or(0).min(TTL_MAX.as_secs());
        let all = of_services.into_iter().map(|(_, given)| given).chain(self.get("dns_config.node_ttl"));
        for given in all.filter(|given| seconds(given) != Some(ttl)) {
            self.lose(&given, "all records have one TTL, which is the shortest of any service", false);
        }
        u32::try_from(ttl).unwrap_or(0)
    }

    fn recursors(&mut self) -> Vec<SocketAddr> {
        let mut found = Vec::new();
        for given in &self.items(&["recursors", "recursor"]) {
            for word in self.evaluated(given, false).unwrap_or_default().split_whitespace() {
                match parse_recursor(word) {
                    Some(address) if found.contains(&address) => {}
                    Some(address) if found.len() < RECURSORS_MAX => found.push(address),
                    Some(_) => self.lose(given, &format!("dns.recursors takes only {RECURSORS_MAX} addresses"), false),
                    None => self.lose(given, "no name is resolved; write the IP addresses instead", false),
                }
            }
        }
        found
    }

    /// Returns the addresses of the port that has this name in `ports` and `addresses`.
    pub(super) fn listeners(&mut self, name: &str, default_port: u16) -> Vec<SocketAddr> {
        let mut port = default_port;
        if let Some(given) = self.get(&format!("ports.{name}")) {
            match given.text.parse::<i64>().map(|number| u16::try_from(number.max(0))) {
                Ok(Ok(number)) => port = number,
                _ => self.lose(&given, "a port must be a number of at most 65535", true),
            }
        }
        if port == 0 {
            return Vec::new();
        }
        let Some(given) = self.get(&format!("addresses.{name}")).or(self.get("client_addr")) else {
            return vec![SocketAddr::new(Ipv4Addr::LOCALHOST.into(), port)];
        };
        let mut found = Vec::new();
        for word in self.evaluated(&given, true).unwrap_or_default().split_whitespace() {
            match parse_ip(word).map(|ip| SocketAddr::new(ip, port)) {
                Some(address) if found.contains(&address) => {}
                Some(address) => found.push(address),
                None if word.starts_with("unix://") => self.lose(&given, "Consul's API has no Unix socket", false),
                None => self.lose(&given, "must be IP addresses, or a template that finds some", true),
            }
        }
        found
    }
}
