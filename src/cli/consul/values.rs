//! The values of the settings of Consul's agent that `holdfast join --from-consul` takes over. No message repeats a
//! value, since it may be secret.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::base::service::recursion::{RECURSORS_MAX, parse_recursor};
use crate::base::service::zone::{ZoneOptions, parse_domain};
use crate::base::time::parse_go_duration;
use crate::config::node::consul::{Fate, Note};
use crate::config::{Config, Overrides};
use crate::edge::node::services_dir;
use crate::wire::hcl::{self, Value};

/// Consul's default ports for its API and for DNS.
const CONSUL_HTTP_PORT: u16 = 8500;
const CONSUL_DNS_PORT: u16 = 8600;
/// The longest TTL that `dns.ttl` takes.
const TTL_MAX: Duration = Duration::from_secs(86_400);
/// Maximum number of values of settings in one file. Finding the line of each setting takes a pass over the text.
const VALUES_MAX: usize = 4096;
/// Maximum length of the path of a setting, which each of its values repeats.
const PATH_BYTES_MAX: usize = 1024;
/// The settings whose values matter.
const READ: [&str; 16] = [
    "connect",
    "node_name",
    "node_meta",
    "datacenter",
    "domain",
    "dns_config",
    "recursors",
    "recursor",
    "bind_addr",
    "advertise_addr",
    "client_addr",
    "addresses",
    "ports",
    "enable_script_checks",
    "enable_local_script_checks",
    "server",
];

/// A value that does not carry over.
pub(in crate::cli) struct Loss {
    pub(in crate::cli) note: Note,
    /// Whether a join must refuse, because programs would not find the agent or its names.
    pub(in crate::cli) is_fatal: bool,
}

/// The settings of all files together, with Consul's defaults.
#[derive(Default)]
pub(in crate::cli) struct ConsulSettings {
    pub(in crate::cli) name: Option<String>,
    pub(in crate::cli) datacenter: Option<String>,
    pub(in crate::cli) meta: BTreeMap<String, String>,
    pub(in crate::cli) zone: ZoneOptions,
    pub(in crate::cli) recursors: Vec<SocketAddr>,
    /// The address that the agent advertises, if the files name one.
    pub(in crate::cli) address: Option<IpAddr>,
    /// The addresses of the API and of DNS; none for a port that is turned off.
    pub(in crate::cli) http: Vec<SocketAddr>,
    pub(in crate::cli) dns: Vec<SocketAddr>,
    pub(in crate::cli) allows_commands: bool,
    pub(in crate::cli) is_server: bool,
    /// Whether the files set `connect.enabled` to false.
    pub(super) disables_mesh: bool,
    pub(in crate::cli) losses: Vec<Loss>,
}

/// One value, and the place of its setting.
#[derive(Clone)]
struct Given {
    file: String,
    line: usize,
    /// The names that lead to the value, joined by dots.
    path: String,
    text: String,
}

/// The last value of each path, since a later file wins.
#[derive(Default)]
struct Reader {
    values: BTreeMap<String, Given>,
    /// The recursors of all files, because Consul joins lists.
    recursors: Vec<Given>,
    losses: Vec<Loss>,
}

/// Returns a TOML string.
pub(in crate::cli) fn quoted(text: &str) -> String {
    serde_json::Value::from(text).to_string()
}

/// Whether an agent's configuration may have these lines.
fn is_accepted(lines: &str) -> bool {
    let text = format!("role = 'relay'\nrelay.servers = ['server.invalid:1']\n{lines}");
    Config::parse("", &text, &Overrides::default(), "host").is_ok()
}

fn parse_ip(text: &str) -> Option<IpAddr> {
    text.trim().trim_start_matches('[').trim_end_matches(']').parse::<IpAddr>().ok().map(|ip| ip.to_canonical())
}

/// Adds the path and the text of each value below `path`. Only the keys that the user chooses keep their case.
///
/// # Errors
/// `into` would have more than `room` values, or a path is too long.
fn flatten(path: &str, value: &Value, room: usize, into: &mut Vec<(String, String)>) -> Result<(), String> {
    match value {
        Value::Null => {}
        Value::Text(_) | Value::Bool(_) if into.len() >= room => return Err(too_many_values()),
        Value::Text(text) => into.push((path.to_owned(), text.clone())),
        Value::Bool(flag) => into.push((path.to_owned(), flag.to_string())),
        // Programs that turn HCL into JSON write each block as a list.
        Value::List(values) => values.iter().try_for_each(|value| flatten(path, value, room, into))?,
        Value::Object(items) => {
            items.iter().try_for_each(|item| flatten(&extended(path, &item.keys)?, &item.value, room, into))?;
        }
    }
    Ok(())
}

fn too_many_values() -> String {
    format!("a file has at most {VALUES_MAX} values of settings")
}

fn extended(path: &str, keys: &[String]) -> Result<String, String> {
    keys.iter().try_fold(path.to_owned(), |path, key| match &*path {
        _ if path.len() + key.len() >= PATH_BYTES_MAX => {
            Err(format!("the name of a setting has at most {PATH_BYTES_MAX} bytes"))
        }
        "" => Ok(key.to_ascii_lowercase()),
        "node_meta" => Ok(format!("{path}.{key}")),
        _ => Ok(format!("{path}.{}", key.to_ascii_lowercase())),
    })
}

impl ConsulSettings {
    /// Reads those of `paths` that are Consul's files, in their order.
    pub(in crate::cli) fn read(paths: &[PathBuf]) -> ConsulSettings {
        let mut reader = Reader::default();
        for path in paths.iter().filter(|path| services_dir::is_consuls(path) && !path.is_dir()) {
            reader.add_file(path, services_dir::read_consul_text(path));
        }
        reader.finish()
    }
}

impl Reader {
    fn add_file(&mut self, path: &Path, text: Result<String, String>) {
        let file = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
        if let Err(why) = text.and_then(|text| self.add_text(&file, &text.replace("\r\n", "\n"))) {
            let fate = Fate::Lost(format!("{why}; correct the file, which may have settings"));
            let note = Note { file, line: None, subject: "the file".to_owned(), fate };
            self.losses.push(Loss { note, is_fatal: true });
        }
    }

    fn add_text(&mut self, file: &str, text: &str) -> Result<(), String> {
        let mut count = 0;
        for item in hcl::read_consul(text)? {
            if !item.keys.first().is_some_and(|name| READ.iter().any(|known| name.eq_ignore_ascii_case(known))) {
                continue;
            }
            let mut values = Vec::new();
            flatten(&extended("", &item.keys)?, &item.value, VALUES_MAX - count, &mut values)?;
            count += values.len().max(1);
            if count > VALUES_MAX {
                return Err(too_many_values());
            }
            let line = hcl::line_of(text, &item);
            for (path, text) in values {
                let given = Given { file: file.to_owned(), line, path, text };
                match &*given.path {
                    "recursors" | "recursor" => self.recursors.push(given),
                    _ => _ = self.values.insert(given.path.clone(), given),
                }
            }
        }
        Ok(())
    }

    /// Returns a value, unless it is missing or empty.
    fn get(&self, path: &str) -> Option<Given> {
        self.values.get(path).filter(|given| !given.text.is_empty()).cloned()
    }

    /// Returns the values whose paths begin with `start`, each after the rest of its path.
    fn below(&self, start: &str) -> Vec<(String, Given)> {
        let keyed = |given: &Given| Some((given.path.strip_prefix(start)?.to_owned(), given.clone()));
        self.values.values().filter_map(keyed).collect()
    }

    /// Returns a flag if it is on.
    fn flag(&self, path: &str) -> Option<Given> {
        self.get(path).filter(|given| ["true", "t", "1"].contains(&&*given.text.to_ascii_lowercase()))
    }

    fn lose(&mut self, given: &Given, why: &str, is_fatal: bool) {
        let Given { file, line, path: subject, .. } = given.clone();
        let note = Note { file, line: Some(line), subject, fate: Fate::Lost(why.to_owned()) };
        // Both ports may take their addresses from one setting.
        if self.losses.iter().all(|loss| loss.note != note) {
            self.losses.push(Loss { note, is_fatal });
        }
    }

    /// Returns a value, if holdfast's `key` takes it.
    fn text_for(&mut self, path: &str, key: &str) -> Option<String> {
        let given = self.get(path)?;
        if is_accepted(&format!("{key} = {}", quoted(&given.text))) {
            return Some(given.text);
        }
        self.lose(&given, &format!("{key} takes no such value; choose one that holdfastd.toml(5) allows"), true);
        None
    }

    fn finish(mut self) -> ConsulSettings {
        for (path, why) in [
            ("ports.https", "the agent serves Consul's API without TLS, at the port for http"),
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
        let domain = self.text_for("domain", "dns.domain").and_then(|domain| parse_domain(&domain).ok());
        ConsulSettings {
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
            address: self.address(),
            http: self.listeners("http", CONSUL_HTTP_PORT),
            dns: self.listeners("dns", CONSUL_DNS_PORT),
            allows_commands: self.flag("enable_script_checks").or(self.flag("enable_local_script_checks")).is_some(),
            is_server: self.flag("server").is_some(),
            disables_mesh: self.get("connect.enabled").is_some() && self.flag("connect.enabled").is_none(),
            losses: self.losses,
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
        for given in std::mem::take(&mut self.recursors).iter().filter(|given| !given.text.is_empty()) {
            match parse_recursor(given.text.trim()) {
                Some(address) if found.contains(&address) => {}
                Some(address) if found.len() < RECURSORS_MAX => found.push(address),
                Some(_) => self.lose(given, &format!("dns.recursors takes only {RECURSORS_MAX} addresses"), false),
                None => self.lose(given, "no name or template is evaluated; write the IP addresses instead", false),
            }
        }
        found
    }

    fn address(&mut self) -> Option<IpAddr> {
        let given = self.get("advertise_addr").or(self.get("bind_addr"))?;
        let address = parse_ip(&given.text);
        if address.is_none() {
            let why = "no template is evaluated; the node has its address towards the servers, or that of --advertise";
            self.lose(&given, why, false);
        }
        address.filter(|ip| !ip.is_unspecified())
    }

    /// Returns the addresses of the port that has this name in `ports` and `addresses`.
    fn listeners(&mut self, name: &str, default_port: u16) -> Vec<SocketAddr> {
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
        for word in given.text.split_whitespace() {
            match parse_ip(word).map(|ip| SocketAddr::new(ip, port)) {
                Some(address) if found.contains(&address) => {}
                Some(address) => found.push(address),
                None if word.starts_with("unix://") => self.lose(&given, "Consul's API has no Unix socket", false),
                None => self.lose(&given, "no template is evaluated; write the IP addresses instead", true),
            }
        }
        found
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(texts: &[&str]) -> ConsulSettings {
        let mut reader = Reader::default();
        texts.iter().for_each(|text| reader.add_file(Path::new("a.hcl"), Ok((*text).to_owned())));
        reader.finish()
    }

    fn addresses(settings: &ConsulSettings) -> String {
        format!("{:?} {:?} {:?}", settings.http, settings.dns, settings.address)
    }

    #[test]
    fn a_later_file_wins_and_blocks_are_merged() {
        let first = "node_name = \"a\"\nnode_meta { Rack = \"r1\" os = \"x\" }\nports { http = 1 dns = 2 }";
        let second = r#"{"Node_Name": "b", "node_meta": [{"Rack": 4}], "ports": {"DNS": "53"}, "datacenter": "East",
            "domain": "Shop.Internal.", "enable_local_script_checks": true, "server": false,
            "dns_config": {"service_ttl": {"*": "5s"}, "node_ttl": "5s", "enable_truncate": true}}"#;
        let settings = read(&[first, second]);
        assert_eq!((settings.name.as_deref(), settings.datacenter.as_deref()), (Some("b"), Some("east")));
        assert_eq!(format!("{:?}", settings.meta), r#"{"Rack": "4", "os": "x"}"#);
        assert_eq!(addresses(&settings), "[127.0.0.1:1] [127.0.0.1:53] None");
        assert_eq!(settings.zone, ZoneOptions { domain: "shop.internal".into(), ttl_seconds: 5, truncates: true });
        assert!(settings.allows_commands && !settings.is_server && settings.losses.is_empty());
    }

    #[test]
    fn the_recursors_of_all_files_add_up() {
        let settings =
            read(&["recursors = [\"10.0.0.2\", \"[::2]:54\"]", r#"{"Recursor": "10.0.0.3"}"#, "recursors = []"]);
        assert_eq!(format!("{:?}", settings.recursors), "[10.0.0.2:53, [::2]:54, 10.0.0.3:53]");
        let many: Vec<String> = (1..20).map(|nth| format!("10.0.0.{}", nth / 2)).collect();
        let settings = read(&[&format!("recursors = {many:?}")]);
        assert_eq!((settings.recursors.len(), settings.losses.len()), (RECURSORS_MAX, 1));
    }

    #[test]
    fn limits_apply_before_values_are_copied() {
        let mut values = Vec::new();
        assert!(flatten("ports", &Value::List(vec![Value::Bool(true); 9]), 2, &mut values).is_err());
        assert_eq!(values.len(), 2);
        let losses =
            |key: &str, count: usize| read(&[&format!("ports {{ {key} = [{}] }}", "1,".repeat(count))]).losses.len();
        assert_eq!(
            [losses("a", VALUES_MAX), losses("a", VALUES_MAX + 1), losses(&"a".repeat(PATH_BYTES_MAX), 1)],
            [0, 1, 1]
        );
    }

    #[test]
    fn addresses_follow_consuls_precedence() {
        for (text, wanted) in [
            ("", "[127.0.0.1:8500] [127.0.0.1:8600] None"),
            ("client_addr = \"0.0.0.0\" bind_addr = \"[::]\"", "[0.0.0.0:8500] [0.0.0.0:8600] None"),
            ("client_addr = \"::1 10.0.0.1 ::1\" ports { dns = -1 }", "[[::1]:8500, 10.0.0.1:8500] [] None"),
            ("addresses { dns = \"10.0.0.1\" } ports { http = 0 }", "[] [10.0.0.1:8600] None"),
            ("ports { http = -1 dns = -1 } client_addr = \"{{ x }}\" bind_addr = \"10.0.0.1\"", "[] [] Some(10.0.0.1)"),
            ("ports { http = -1 dns = -1 } bind_addr = \"{{ x }}\" advertise_addr = \"::2\"", "[] [] Some(::2)"),
        ] {
            let settings = read(&[text]);
            assert_eq!((&*addresses(&settings), settings.losses.len()), (wanted, 0), "{text}");
        }
    }

    #[test]
    fn each_value_that_does_not_carry_over_is_named_once_and_never_shown() {
        for (text, subject, is_fatal) in [
            ("client_addr = \"127.0.0.1 {{ hunter2 }}\"", "client_addr", true),
            ("bind_addr = \"{{ hunter2 }}\"", "bind_addr", false),
            ("addresses { http = \"unix:///hunter2 127.0.0.1\" }", "addresses.http", false),
            ("ports { dns = 65536 }", "ports.dns", true),
            ("ports { https = 8501 grpc = -1 serf_lan = 1 }", "ports.https", false),
            ("domain = \"hunter2..\"", "domain", true),
            ("node_meta { a = \"hunter2\\n\" }", "node_meta.a", false),
            ("recursors = [\"10.0.0.2\", \"hunter2.example.org\"]", "recursors", false),
            ("dns_config { recursor_timeout = \"9s\" }", "dns_config.recursor_timeout", false),
            ("dns_config { only_passing = true }", "dns_config.only_passing", false),
            ("dns_config { service_ttl { \"*\" = \"9s\" db = \"0s\" } }", "dns_config.service_ttl.*", false),
            ("dns_config { service_ttl { db = \"9s\" } }", "dns_config.service_ttl.db", false),
            ("encrypt = \"hunter2\" ports {", "the file", true),
        ] {
            let settings = read(&[text]);
            let losses: Vec<_> = settings.losses.iter().map(|loss| (&*loss.note.subject, loss.is_fatal)).collect();
            assert_eq!((losses, settings.zone.ttl_seconds), (vec![(subject, is_fatal)], 0), "{text}");
            assert!(!format!("{:?}", settings.losses[0].note).contains("hunter2"), "{text}");
        }
    }
}
