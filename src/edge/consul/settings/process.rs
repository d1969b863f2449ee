//! The values of Consul's settings that only `holdfastd agent` takes: membership, limits and the log.

use std::net::IpAddr;
use std::time::Duration;

use super::read::{Given, Reader};
use super::table::Verdict;
use crate::base::time::{format_duration, parse_go_duration};
use crate::config::CONSUL_VALUE_BYTES_MAX;
use crate::config::consul::JoinPorts;
use crate::config::pods::PodQuery;
use crate::edge::consul::gossip_key;
use crate::edge::kubernetes::api_server::ApiServer;

/// The text by which Consul tells a provider from an address.
const PROVIDER: &str = "provider=";
const OUTSIDE_POD: &str = "provider=k8s works only in a pod that has its service account's token";
const NO_WAN: &str = "only a server links sites, and only with ports.serf_wan and without serf_wan_allowed_cidrs";
const WAN_PROVIDER: &str = "name the other site's servers by address or by host name";
/// The least value of `locks.min_ttl`.
const TTL_MIN: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(super) struct Process {
    /// The address at which a server listens for the others.
    pub(super) bind: Option<IpAddr>,
    pub(super) ports: JoinPorts,
    /// The addresses of the servers to join.
    pub(super) join: Vec<String>,
    /// The selections of pods, whose host names are among those addresses.
    pub(super) pod_queries: Vec<PodQuery>,
    /// Whether an entry of the list names a provider. It is lost unless it is among the selections.
    pub(super) names_provider: bool,
    /// The addresses of other sites' servers; `None` if no site may link in that way.
    pub(super) wan_join: Option<Vec<String>>,
    /// The number of servers that found the cluster; 0 if this process waits for one.
    pub(super) founders: u8,
    /// The key of `encrypt`, in hexadecimal.
    pub(super) gossip_key: Option<String>,
    /// Whether Consul would prefer its stored gossip keys to `encrypt`.
    pub(super) persists_gossip_keys: bool,
    /// Whether TERM, and whether INT, makes the process leave its cluster.
    pub(super) leaves_on: [bool; 2],
    pub(super) has_ui: bool,
    pub(super) log_filter: Option<String>,
    /// The limits, as keys with their values.
    pub(super) limits: Vec<(&'static str, String)>,
}

fn log_filter(text: &str) -> Option<String> {
    match &*text.to_ascii_lowercase() {
        "err" => Some("error".to_owned()),
        level => level.parse::<log::LevelFilter>().ok().map(|_| level.to_owned()),
    }
}

impl Reader {
    pub(super) fn process(&mut self, is_server: bool) -> Process {
        let usual = JoinPorts::default();
        let is_wan_off = self.get("ports.serf_wan").is_some_and(|given| given.text == "-1");
        let ports = JoinPorts {
            server: self.port("ports.server", usual.server),
            gossip: self.port("ports.serf_lan", usual.gossip),
            wan: if is_wan_off { usual.wan } else { self.port("ports.serf_wan", usual.wan) },
        };
        let count =
            self.value("bootstrap_expect", "a number from 0 to 7", |text| text.parse().ok().filter(|it| *it <= 7));
        let is_alone = self.is_on("bootstrap") || (self.is_dev && is_server);
        let key = "16, 24 or 32 bytes in Base64, as \"consul keygen\" prints";
        let (join, pod_queries) = self.join_list(ports);
        Process {
            bind: is_server.then(|| self.address("bind_addr")).flatten(),
            ports,
            join,
            pod_queries,
            wan_join: self.wan_list(ports, is_server && !is_wan_off),
            names_provider: self.all("retry_join").iter().any(|given| given.text.contains(PROVIDER)),
            founders: count.filter(|count| *count > 0).unwrap_or(is_alone.into()),
            gossip_key: self.value("encrypt", key, gossip_key::decode),
            persists_gossip_keys: !self.is_on("disable_keyring_file"),
            leaves_on: [
                self.switch("leave_on_terminate").unwrap_or(!is_server),
                !self.switch("skip_leave_on_interrupt").unwrap_or(is_server),
            ],
            has_ui: self.switch("ui_config.enabled").unwrap_or(self.is_dev),
            log_filter: self.value("log_level", "trace, debug, info, warn or err", log_filter),
            limits: self.limits(),
        }
    }

    fn port(&mut self, path: &str, default: u16) -> u16 {
        self.value(path, "a port from 1 to 65535", |text| text.parse().ok().filter(|port| *port > 0)).unwrap_or(default)
    }

    fn join_list(&mut self, ports: JoinPorts) -> (Vec<String>, Vec<PodQuery>) {
        let (mut found, mut queries) = (Vec::new(), Vec::new());
        for given in self.all("retry_join") {
            if given.text.contains(PROVIDER) {
                match PodQuery::parse(&given.text, ports) {
                    Ok(_) if ApiServer::of_this_pod().is_none() => self.lose(&given, Verdict::Lost, OUTSIDE_POD),
                    Ok(query) => {
                        found.push(format!("{}:{}", query.host(), ports.server));
                        queries.push(query);
                    }
                    Err(why) => self.lose(&given, Verdict::Lost, why),
                }
                continue;
            }
            self.add_addresses(&given, &mut found, |word| ports.server_address(word));
        }
        (found, queries)
    }

    fn wan_list(&mut self, ports: JoinPorts, is_on: bool) -> Option<Vec<String>> {
        let (is_on, mut found) = (is_on && self.all("serf_wan_allowed_cidrs").is_empty(), Vec::new());
        for given in self.all("retry_join_wan") {
            match is_on {
                false => self.lose(&given, Verdict::Lost, NO_WAN),
                true if given.text.contains(PROVIDER) => self.lose(&given, Verdict::Lost, WAN_PROVIDER),
                true => self.add_addresses(&given, &mut found, |word| ports.wan_address(word)),
            }
        }
        is_on.then_some(found)
    }

    fn add_addresses(&mut self, given: &Given, found: &mut Vec<String>, address_of: impl Fn(&str) -> Option<String>) {
        for word in self.evaluated(given, Verdict::Refused).unwrap_or_default().split_whitespace() {
            match address_of(word) {
                Some(address) if found.contains(&address) => {}
                Some(address) => found.push(address),
                None => {
                    self.lose(given, Verdict::Refused, "must be a host name or an IP address, with or without a port");
                }
            }
        }
    }

    fn limits(&mut self) -> Vec<(&'static str, String)> {
        let mut time = |path: &str| self.value(path, "a duration such as 300s", parse_go_duration);
        let times = [
            ("rpc.max_query_time", time("max_query_time")),
            ("rpc.default_query_time", time("default_query_time")),
            ("locks.min_ttl", time("session_ttl_min").map(|ttl| ttl.max(TTL_MIN))),
        ];
        let conns = self.value("limits.http_max_conns_per_client", "a number", |text| text.parse::<usize>().ok());
        let bytes = self.size("limits.kv_max_value_size").max(self.size("limits.txn_max_req_len"));
        // A limit below holdfast's default protects nothing here.
        let numbers = [
            (
                "limits.consul_max_conns_per_client",
                conns.filter(|it| *it == 0 || *it > 1000).map(|it| it.min(1_000_000)),
            ),
            ("consul.max_value_size", bytes.filter(|bytes| *bytes > 512 * 1024)),
        ];
        let times = times.into_iter().filter_map(|(key, time)| Some((key, format_duration(time?))));
        times.chain(numbers.into_iter().filter_map(|(key, number)| Some((key, number?.to_string())))).collect()
    }

    /// Returns a limit on the size of a value, as far as holdfast allows it.
    fn size(&mut self, path: &str) -> Option<usize> {
        let bytes = self.value(path, "a number", |text| text.parse::<usize>().ok())?;
        if let Some(given) = self.get(path).filter(|_| bytes > CONSUL_VALUE_BYTES_MAX) {
            let why = format!("a value or a transaction has at most {CONSUL_VALUE_BYTES_MAX} bytes");
            self.lose(&given, Verdict::Changed, &why);
        }
        Some(bytes.min(CONSUL_VALUE_BYTES_MAX))
    }
}
