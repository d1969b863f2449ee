//! Converts the values of Consul's settings, and applies Consul's defaults.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use super::access::Acls;
use super::members::{HttpsPort, MemberTls};
use super::process::Process;
use super::read::{Finding, Given, Reader};
use super::table::{Mode, Verdict};
use crate::base::service::zone::{ANSWER_LIMIT_MAX, SOA_SECONDS, SOA_SECONDS_MAX, ZoneOptions, parse_domain};
use crate::base::time::parse_go_duration;
use crate::config::consul::{ConsulTls, parse_ip};
use crate::config::recursion::{RECURSORS_MAX, RecursionOptions, TIMEOUTS, parse_recursor};
use crate::config::{Config, Overrides};
use crate::edge::net::interfaces;
use crate::edge::node::services_dir;

/// Consul's default ports for its API and for DNS.
const CONSUL_HTTP_PORT: u16 = 8500;
const CONSUL_DNS_PORT: u16 = 8600;
/// Consul's default for `udp_answer_limit`. getaddrinfo sorts an answer, so it would always choose the same address from
/// a complete one.
pub(crate) const CONSUL_UDP_ANSWER_LIMIT: usize = 3;
/// The longest TTL that `dns.ttl` takes.
const TTL_MAX: Duration = Duration::from_secs(86_400);

/// The settings of all files together, with Consul's defaults.
#[derive(Default)]
pub(crate) struct ConsulSettings {
    pub(crate) name: Option<String>,
    pub(crate) datacenter: Option<String>,
    pub(crate) meta: BTreeMap<String, String>,
    pub(crate) zone: ZoneOptions,
    /// The keys of [`switches`](super::switches) that are on.
    pub(crate) switched_on: Vec<&'static str>,
    pub(crate) recursion: RecursionOptions,
    /// The address that the agent advertises, if the files name one.
    pub(crate) address: Option<IpAddr>,
    /// Whether they have a setting for it, if only with a wildcard.
    pub(super) names_address: bool,
    /// Whether that address is the result of a template.
    pub(crate) has_address_template: bool,
    /// The addresses of the API and of DNS; none for a port that is turned off.
    pub(crate) http: Vec<SocketAddr>,
    pub(crate) dns: Vec<SocketAddr>,
    /// The addresses of the API over TLS, and its files; neither if the port is off or cannot be served.
    pub(crate) https: Vec<SocketAddr>,
    pub(crate) tls: ConsulTls,
    /// The Unix socket of the API, which holdfast does not serve.
    pub(crate) socket: Option<String>,
    /// Whether a program needed a certificate or access to that socket to call the API.
    pub(crate) guards_api: bool,
    pub(crate) acls: Acls,
    pub(crate) data_dir: Option<PathBuf>,
    pub(crate) allows_commands: bool,
    pub(crate) is_server: bool,
    pub(super) process: Process,
    pub(super) members: MemberTls,
    /// The verdict on each setting.
    pub(crate) findings: Vec<Finding>,
}

/// The places at which Consul serves one of its ports.
#[derive(Default)]
pub(super) struct Listeners {
    pub(super) addresses: Vec<SocketAddr>,
    socket: Option<String>,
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
    pub(crate) fn read(mode: Mode, paths: &[PathBuf]) -> ConsulSettings {
        ConsulSettings::read_all(mode, paths.iter().filter(|path| services_dir::is_consuls(path) && !path.is_dir()))
    }

    /// Like [`ConsulSettings::read`], whatever the names of the files.
    pub(crate) fn read_all<'a>(mode: Mode, files: impl IntoIterator<Item = &'a PathBuf>) -> ConsulSettings {
        let mut reader = Reader::new(mode, interfaces::list());
        for path in files {
            reader.add_file(path, services_dir::read_consul_text(path));
        }
        ConsulSettings::of(reader)
    }

    pub(in crate::edge::consul) fn of(mut reader: Reader) -> ConsulSettings {
        reader.settings()
    }

    /// Returns the findings about what does not carry over.
    pub(crate) fn losses(&self) -> impl Iterator<Item = &Finding> {
        self.findings.iter().filter(|finding| finding.verdict.is_loss())
    }
}

impl Reader {
    /// Returns a value, if holdfast's `key` takes it.
    fn text_for(&mut self, path: &str, key: &str) -> Option<String> {
        let given = self.get(path)?;
        if is_accepted(&format!("{key} = {}", quoted(&given.text))) {
            return Some(given.text);
        }
        self.lose(
            &given,
            Verdict::Refused,
            &format!("{key} takes no such value; choose one that holdfastd.toml(5) allows"),
        );
        None
    }

    fn settings(&mut self) -> ConsulSettings {
        let address_path = if self.get("advertise_addr").is_some() { "advertise_addr" } else { "bind_addr" };
        let zone = self.zone();
        let (https, tls) = self.https().unwrap_or_default();
        let Listeners { addresses: http, socket } = self.listeners("http", CONSUL_HTTP_PORT);
        let is_server = self.switch("server").unwrap_or(self.is_dev);
        let port = HttpsPort {
            is_served: !https.is_empty(),
            has_certificate: tls.cert_file.is_some(),
            demands_certificates: tls.client_ca_file.is_some(),
        };
        let members = (self.mode == Mode::Agent).then(|| self.member_tls(is_server, &zone.domain, port));
        ConsulSettings {
            members: members.unwrap_or_default(),
            https,
            tls,
            acls: self.acls(),
            data_dir: self.get("data_dir").map(|given| given.text.into()),
            name: self.text_for("node_name", "name"),
            // Consul 1.7.3 shows the datacenter in lower case.
            datacenter: self.text_for("datacenter", "datacenter").map(|name| name.to_ascii_lowercase()),
            meta: self.meta(),
            zone,
            switched_on: super::switches().filter(|(path, _)| self.is_on(path)).map(|(_, key)| key).collect(),
            recursion: RecursionOptions {
                recursors: self.recursors(),
                timeout: self.recursor_timeout(),
                forward_for: None,
            },
            address: self.address(address_path).filter(|ip| !ip.is_unspecified()),
            names_address: self.get(address_path).is_some(),
            has_address_template: self.get(address_path).is_some_and(|given| given.text.contains("{{")),
            guards_api: self.guards_api(!http.is_empty(), socket.is_some()),
            http,
            socket,
            dns: self.listeners("dns", CONSUL_DNS_PORT).addresses,
            allows_commands: self.is_on("enable_script_checks") | self.is_on("enable_local_script_checks"),
            is_server,
            process: if self.mode == Mode::Agent { self.process(is_server) } else { Process::default() },
            findings: self.findings(),
        }
    }

    fn meta(&mut self) -> BTreeMap<String, String> {
        let (mut meta, mut lines) = (BTreeMap::new(), String::new());
        for (key, given) in self.entries("node_meta") {
            let with_it = format!("{lines}node.meta.{} = {}\n", quoted(&key), quoted(&given.text));
            if is_accepted(&with_it) {
                meta.insert(key, given.text);
                lines = with_it;
            } else {
                self.lose(&given, Verdict::Changed, "node.meta takes no such name or value, or no further one");
            }
        }
        meta
    }

    fn zone(&mut self) -> ZoneOptions {
        let domain = self.text_for("domain", "dns.domain").and_then(|domain| parse_domain(&domain).ok());
        let mut number = |name: &str, most: u64| {
            self.value(&format!("dns_config.{name}"), "a whole number", |text| {
                Some(text.parse::<u64>().ok()?.min(most))
            })
        };
        let [a_record_limit, udp_answer_limit] =
            ["a_record_limit", "udp_answer_limit"].map(|name| number(name, ANSWER_LIMIT_MAX).map(|it| it as usize));
        let mut soa_seconds = SOA_SECONDS;
        for (name, seconds) in ["soa.refresh", "soa.retry", "soa.expire", "soa.min_ttl"].iter().zip(&mut soa_seconds) {
            *seconds = number(name, SOA_SECONDS_MAX).map_or(*seconds, |it| it as u32);
        }
        ZoneOptions {
            domain: domain.unwrap_or(ZoneOptions::default().domain),
            ttl_seconds: self.ttl_seconds(),
            a_record_limit: a_record_limit.unwrap_or(0),
            udp_answer_limit: udp_answer_limit.unwrap_or(CONSUL_UDP_ANSWER_LIMIT),
            soa_seconds,
        }
    }

    /// Returns the shortest TTL that a service can have, so that no resolver keeps one longer than before.
    fn ttl_seconds(&mut self) -> u32 {
        let seconds = |given: &Given| parse_go_duration(&given.text).map(|ttl| ttl.as_secs());
        let of_services = self.entries("dns_config.service_ttl");
        let shortest = of_services.iter().map(|(_, given)| seconds(given).unwrap_or(0)).min();
        let has_default = of_services.iter().any(|(name, _)| name == "*");
        let ttl = shortest.filter(|_| has_default).unwrap_or(0).min(TTL_MAX.as_secs());
        let all = of_services.into_iter().map(|(_, given)| given).chain(self.get("dns_config.node_ttl"));
        for given in all.filter(|given| seconds(given) != Some(ttl)) {
            self.lose(&given, Verdict::Changed, "all records have one TTL, which is the shortest of any service");
        }
        u32::try_from(ttl).unwrap_or(0)
    }

    fn recursor_timeout(&mut self) -> Duration {
        let default = RecursionOptions::default().timeout;
        let Some(given) = self.get("dns_config.recursor_timeout") else { return default };
        let wanted = parse_go_duration(&given.text).filter(|time| !time.is_zero()).unwrap_or(default);
        if !TIMEOUTS.contains(&wanted) || parse_go_duration(&given.text).is_none() {
            self.lose(&given, Verdict::Changed, "a recursor has from 0.1 to 30 seconds to answer");
        }
        wanted.clamp(*TIMEOUTS.start(), *TIMEOUTS.end())
    }

    fn recursors(&mut self) -> Vec<SocketAddr> {
        let mut found = Vec::new();
        for given in &self.all("recursors") {
            for word in self.evaluated(given, Verdict::Changed).unwrap_or_default().split_whitespace() {
                match parse_recursor(word) {
                    Some(address) if found.contains(&address) => {}
                    Some(address) if found.len() < RECURSORS_MAX => found.push(address),
                    Some(_) => self.lose(
                        given,
                        Verdict::Changed,
                        &format!("dns.recursors takes only {RECURSORS_MAX} addresses"),
                    ),
                    None => self.lose(given, Verdict::Changed, "no name is resolved; write the IP addresses instead"),
                }
            }
        }
        found
    }

    /// Returns the addresses of the port that has this name in `ports` and `addresses`.
    pub(super) fn listeners(&mut self, name: &str, default_port: u16) -> Listeners {
        let mut port = default_port;
        if let Some(given) = self.get(&format!("ports.{name}")) {
            match given.text.parse::<i64>().map(|number| u16::try_from(number.max(0))) {
                Ok(Ok(number)) => port = number,
                _ => self.lose(&given, Verdict::Refused, "a port must be a number of at most 65535"),
            }
        }
        if port == 0 {
            return Listeners::default();
        }
        let Some(given) = self.get(&format!("addresses.{name}")).or(self.get("client_addr")) else {
            return Listeners { addresses: vec![SocketAddr::new(Ipv4Addr::LOCALHOST.into(), port)], socket: None };
        };
        let mut found = Listeners::default();
        for word in self.evaluated(&given, Verdict::Refused).unwrap_or_default().split_whitespace() {
            // Go serves both families at either wildcard.
            let has_ipv6 = self.interfaces.iter().any(|one| one.address.is_ipv6());
            let ip = parse_ip(word)
                .map(|ip| if ip.is_unspecified() && has_ipv6 { Ipv6Addr::UNSPECIFIED.into() } else { ip });
            match ip.map(|ip| SocketAddr::new(ip, port)) {
                Some(address) if found.addresses.contains(&address) => {}
                Some(address) => found.addresses.push(address),
                None if word.starts_with("unix://") => {
                    found.socket = Some(word.to_owned());
                    self.lose(&given, Verdict::Changed, "Consul's API has no Unix socket");
                }
                None => self.lose(&given, Verdict::Refused, "must be IP addresses, or a template that finds some"),
            }
        }
        found
    }
}
