//! Translates the command line and the files of `consul agent` into holdfast's configuration keys.

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;

use base64::Engine;

use super::flags::{CommandLine, parse_flag};
use super::reader::{Given, Reader};
use super::server_dir::{self, OWN_DIR};
use super::values::{ConsulSettings, quoted};
use super::verdicts::{self, Verdict};
use crate::base::secret::{self, Token};
use crate::base::time::{format_duration, parse_go_duration};
use crate::config::consul::{ConsulSources, GivenSecrets, JoinPorts, OPEN};
use crate::config::node::consul::Fate;
use crate::config::{CONSUL_VALUE_BYTES_MAX, Overrides};
use crate::edge::net::interfaces::InterfaceAddress;
use crate::edge::node::services_dir;

/// The least value of `locks.min_ttl`.
const TTL_MIN: std::time::Duration = std::time::Duration::from_secs(2);

/// The settings that are translated, with all below them.
const TAKEN: &str = "acl.enabled acl.default_policy acl.tokens.initial_management acl.tokens.master acl.tokens.default \
    acl.tokens.agent acl.tokens.dns acl.tokens.config_file_service_registration acl_datacenter acl_default_policy acl_token \
    acl_agent_token acl_master_token addresses advertise_addr bind_addr bootstrap bootstrap_expect client_addr data_dir \
    datacenter default_query_time dns_config domain enable_local_script_checks enable_script_checks encrypt \
    limits.http_max_conns_per_client limits.kv_max_value_size limits.txn_max_req_len log_level max_query_time node_meta session_ttl_min \
    acl.tokens.agent_recovery acl.tokens.agent_master acl_agent_master_token leave_on_terminate skip_leave_on_interrupt \
    node_name ports recursor recursors retry_join server start_join ui ui_config.enabled";

/// The settings that are translated if the HTTPS port is on. Without a demand for certificates, no CA is needed.
const OF_HTTPS: &str = "cert_file key_file ca_file tls.defaults.cert_file tls.defaults.key_file tls.defaults.ca_file \
    tls.https.cert_file tls.https.key_file tls.https.ca_file";

/// The configuration of the process.
#[derive(Clone, Debug, Default)]
pub(in crate::edge) struct Translation {
    /// The keys of the server, if there is one, and of the agent.
    pub(in crate::edge) overrides: Overrides,
    pub(in crate::edge) is_server: bool,
    pub(in crate::edge) secrets: GivenSecrets,
    pub(in crate::edge) sources: ConsulSources,
    /// Consul's data directory, unless the data is temporary.
    pub(in crate::edge) data_dir: Option<PathBuf>,
    /// The agent's part of `LikeConsul`, if the process is `holdfastd agent`: whether it has ACLs, and its ports.
    pub(in crate::edge) as_consul: Option<(bool, JoinPorts)>,
    /// Whether TERM, and whether INT, makes the process leave its cluster.
    pub(in crate::edge) leaves_on: [bool; 2],
    /// The warnings to log at the start.
    pub(in crate::edge) warnings: Vec<String>,
}

/// The values, and the keys that they have become so far.
struct Translator {
    reader: Reader,
    is_dev: bool,
    keys: Vec<String>,
    warnings: Vec<String>,
}

/// Translates a command line and the files that it names.
///
/// # Errors
/// Each reason why the process must not start.
pub(in crate::edge) fn translate(
    line: &CommandLine,
    interfaces: Vec<InterfaceAddress>,
) -> Result<Translation, Vec<String>> {
    let (files, skipped) = services_dir::list_sources(&line.sources).map_err(|why| vec![why])?;
    let warnings =
        skipped.iter().map(|path| format!("{} is not read: its name must end with .hcl or .json", secret::path(path)));
    let reader = Reader::of_agent(line, &files, interfaces);
    let mut it = Translator { reader, is_dev: line.is_dev, keys: Vec::new(), warnings: warnings.collect() };
    it.judge_the_rest();
    let is_server = it.switch(&["server"]).unwrap_or(line.is_dev);
    let (agent, mut secrets, ports) = (ConsulSettings::of(&mut it.reader), it.tokens(), it.join_ports());
    let (join, as_consul) = (it.join_list(ports), Some((it.has_acls(), ports)));
    let leaves_on = [
        it.switch(&["leave_on_terminate"]).unwrap_or(!is_server),
        !it.switch(&["skip_leave_on_interrupt"]).unwrap_or(is_server),
    ];
    let mut errors = Vec::new();
    it.agent_keys(&agent);
    it.limits();
    let data_dir = it.reader.get("data_dir").filter(|_| !line.is_dev).map(|given| PathBuf::from(given.text));
    errors.extend((data_dir.is_none() && !line.is_dev).then(|| "-data-dir is needed, unless -dev is given".to_owned()));
    if let Some(own) = data_dir.as_ref().map(|dir| dir.join(OWN_DIR)) {
        let (key, dir) = if is_server { ("data_dir", own) } else { ("node.state_dir", own.join("agent")) };
        it.set(key, quoted(&dir.to_string_lossy()));
    }
    if is_server {
        let stored =
            data_dir.as_deref().filter(|_| it.reader.get("encrypt").is_none()).map(server_dir::stored_gossip_key);
        let stored = stored.transpose().map_err(|why| errors.push(why)).ok().flatten().flatten();
        secrets.cluster = it.gossip_key(stored.as_deref());
        let (has_key, had_key) =
            (!secrets.cluster.0.is_empty(), data_dir.as_deref().is_some_and(server_dir::had_gossip_key));
        errors.extend(it.server_keys(&agent, (&join, ports), (has_key, had_key)).err());
    } else {
        secrets.cluster = it.gossip_key(None);
        errors.extend(it.client_keys(&join, &secrets).err());
    }
    let log = it.log_filter();
    for loss in &it.reader.losses {
        if let Fate::Lost(why) = &loss.note.fate {
            if loss.is_fatal { &mut errors } else { &mut it.warnings }.push(loss.note.message(why));
        }
    }
    if !errors.is_empty() {
        return Err(errors);
    }
    let set = it.keys.into_iter().map(Into::into).chain(line.set.iter().cloned()).collect();
    let overrides = Overrides { set, log, dev: line.is_dev, awaits_join: true, ..Overrides::default() };
    let (sources, warnings) = (line.sources.clone(), it.warnings);
    Ok(Translation { overrides, is_server, secrets, sources, data_dir, as_consul, leaves_on, warnings })
}

fn list(items: &[impl ToString]) -> String {
    format!("{:?}", items.iter().map(ToString::to_string).collect::<Vec<_>>())
}

impl Translator {
    fn set(&mut self, key: &str, value: impl std::fmt::Display) {
        self.keys.push(format!("{key}={value}"));
    }

    /// Converts a value, or refuses it as not being `wanted`.
    fn value<T>(&mut self, paths: &[&str], wanted: &str, convert: impl FnOnce(&str) -> Option<T>) -> Option<T> {
        let given = self.reader.first(paths)?;
        convert(&given.text).or_else(|| {
            self.reader.lose(&given, &format!("must be {wanted}"), true);
            None
        })
    }

    fn switch(&mut self, paths: &[&str]) -> Option<bool> {
        self.value(paths, "true or false", parse_flag)
    }

    fn port(&mut self, path: &str, default: u16) -> u16 {
        self.value(&[path], "a port from 1 to 65535", |text| text.parse().ok().filter(|port| *port > 0))
            .unwrap_or(default)
    }

    /// Notes each setting that is not translated, unless it is unneeded or its value turns nothing on.
    fn judge_the_rest(&mut self) {
        let mut seen = BTreeSet::new();
        let has_https =
            self.reader.get("ports.https").is_some_and(|port| port.text.parse().is_ok_and(|it: u16| it > 0));
        let taken = TAKEN.split_whitespace().chain(OF_HTTPS.split_whitespace().filter(|_| has_https));
        for given in self.reader.all() {
            let is_off = ["", "false", "0", "0s", "-1"].contains(&&*given.text)
                || (given.path == "partition" && given.text == "default");
            if is_off || taken.clone().any(|name| verdicts::covers(name, &given.path)) {
                continue;
            }
            let (subject, verdict, detail) = verdicts::judge_path(&given.path);
            let why = match verdict {
                Verdict::Served | Verdict::Unneeded => continue,
                Verdict::Replaced => format!("ignored; in its place, holdfast has {detail}"),
                Verdict::Lost => format!("ignored: {detail}"),
                Verdict::Protection => detail.to_owned(),
            };
            if seen.insert(subject.to_owned()) {
                let given = Given { path: subject.to_owned(), ..given.clone() };
                self.reader.lose(&given, &why, verdict == Verdict::Protection);
            }
        }
    }

    fn agent_keys(&mut self, agent: &ConsulSettings) {
        for (key, value) in [("name", &agent.name), ("datacenter", &agent.datacenter)] {
            value.iter().for_each(|value| self.set(key, quoted(value)));
        }
        agent.meta.iter().for_each(|(key, value)| self.set(&format!("node.meta.{key}"), quoted(value)));
        let is_on_loopback = self.is_dev && self.reader.first(&["advertise_addr", "bind_addr"]).is_none();
        let address = agent.address.or(is_on_loopback.then_some(Ipv4Addr::LOCALHOST.into()));
        address.iter().for_each(|address| self.set("node.address", address));
        agent.tls.files().for_each(|(key, file)| self.set(key, quoted(&file.to_string_lossy())));
        let has_ui = self.switch(&["ui_config.enabled", "ui"]).unwrap_or(self.is_dev);
        for (key, value) in [
            ("listen.consul", list(&agent.http)),
            ("listen.consul_https", list(&agent.https)),
            ("listen.dns", list(&agent.dns)),
            ("consul.open", true.to_string()),
            ("consul.ui", has_ui.to_string()),
            ("dns.domain", quoted(&agent.zone.domain)),
            ("dns.ttl", format!("{}s", agent.zone.ttl_seconds)),
            ("dns.truncate", agent.zone.truncates.to_string()),
            ("dns.recursors", list(&agent.recursors)),
            ("node.allow_commands", agent.allows_commands.to_string()),
            // Container runtimes kill a process 10 seconds after they have asked it to stop.
            ("rpc.drain_timeout", "2s".to_owned()),
            ("listen.http", "127.0.0.1:0".to_owned()),
        ] {
            self.set(key, value);
        }
    }

    fn limits(&mut self) {
        for (path, key) in [("max_query_time", "rpc.max_query_time"), ("default_query_time", "rpc.default_query_time")]
        {
            let time = self.value(&[path], "a duration such as 300s", parse_go_duration);
            time.into_iter().for_each(|time| self.set(key, format_duration(time)));
        }
        let ttl = self.value(&["session_ttl_min"], "a duration such as 10s", parse_go_duration);
        ttl.into_iter().for_each(|ttl| self.set("locks.min_ttl", format_duration(ttl.max(TTL_MIN))));
        let mut number = |path: &str| self.value(&[path], "a number", |text| text.parse::<usize>().ok());
        let bytes = number("limits.kv_max_value_size").max(number("limits.txn_max_req_len"));
        // A limit below holdfast's default protects nothing here.
        let conns = number("limits.http_max_conns_per_client").filter(|conns| *conns == 0 || *conns > 1000);
        conns.into_iter().for_each(|conns| self.set("limits.consul_max_conns_per_client", conns.min(1_000_000)));
        if let Some(bytes) = bytes.filter(|bytes| *bytes > 512 * 1024) {
            self.set("consul.max_value_size", bytes.min(CONSUL_VALUE_BYTES_MAX));
            let lower = format!("limits: a value or a transaction has at most {CONSUL_VALUE_BYTES_MAX} bytes");
            self.warnings.extend((bytes > CONSUL_VALUE_BYTES_MAX).then_some(lower));
        }
    }

    fn log_filter(&mut self) -> Option<String> {
        self.value(&["log_level"], "trace, debug, info, warn or err", |text| match &*text.to_ascii_lowercase() {
            "err" => Some("error".to_owned()),
            level => level.parse::<log::LevelFilter>().ok().map(|_| level.to_owned()),
        })
    }

    fn has_acls(&mut self) -> bool {
        self.switch(&["acl.enabled"]).unwrap_or(self.reader.get("acl_datacenter").is_some())
    }

    fn allows_by_default(&mut self) -> bool {
        let is_allow = |text: &str| ["allow", "deny"].contains(&text).then_some(text == "allow");
        self.value(&["acl.default_policy", "acl_default_policy"], "allow or deny", is_allow).unwrap_or(true)
    }

    fn tokens(&self) -> GivenSecrets {
        let token =
            |paths: &[&[&str]]| Token(self.reader.first(&paths.concat()).map(|given| given.text).unwrap_or_default());
        let (default, agent) = (&["acl.tokens.default", "acl_token"], &["acl.tokens.agent", "acl_agent_token"]);
        GivenSecrets {
            cluster: Token::default(),
            initial: token(&[&["acl.tokens.initial_management", "acl.tokens.master", "acl_master_token"]]),
            consul: token(&[default]),
            dns: token(&[&["acl.tokens.dns"], default]),
            node: token(&[&["acl.tokens.config_file_service_registration"], default, agent]),
            recovery: token(&[&["acl.tokens.agent_recovery", "acl.tokens.agent_master", "acl_agent_master_token"]]),
        }
    }

    /// Returns the key of `encrypt`, or else the `stored` one, in hexadecimal.
    fn gossip_key(&mut self, stored: Option<&str>) -> Token {
        let decode = |text: &str| {
            let bytes = base64::engine::general_purpose::STANDARD.decode(text.trim()).ok()?;
            [16, 24, 32].contains(&bytes.len()).then(|| hex::encode(bytes))
        };
        let key = self.value(&["encrypt"], "16, 24 or 32 bytes in Base64, as \"consul keygen\" prints", decode);
        Token(key.or(stored.map(|text| decode(text).unwrap_or_else(|| text.to_owned()))).unwrap_or_default())
    }

    fn join_ports(&mut self) -> JoinPorts {
        let usual = JoinPorts::default();
        JoinPorts { server: self.port("ports.server", usual.server), gossip: self.port("ports.serf_lan", usual.gossip) }
    }

    /// Returns the addresses of the servers.
    fn join_list(&mut self, ports: JoinPorts) -> Vec<String> {
        let mut found = Vec::new();
        for given in self.reader.items(&["retry_join", "start_join"]) {
            if given.text.contains("provider=") {
                self.reader.lose(&given, "ignored: no cloud is asked for the servers; write their names", false);
                continue;
            }
            for word in self.reader.evaluated(&given, true).unwrap_or_default().split_whitespace() {
                match ports.server_address(word) {
                    Some(address) if found.contains(&address) => {}
                    Some(address) => found.push(address),
                    None => {
                        self.reader.lose(&given, "must be a host name or an IP address, with or without a port", true)
                    }
                }
            }
        }
        found
    }

    fn server_keys(
        &mut self,
        agent: &ConsulSettings,
        (join, JoinPorts { server: port, gossip: gossip_port }): (&[String], JoinPorts),
        (has_key, had_key): (bool, bool),
    ) -> Result<(), String> {
        let any = if self.is_dev { Ipv4Addr::LOCALHOST } else { Ipv4Addr::UNSPECIFIED };
        let bind = self.reader.address("bind_addr").unwrap_or(any.into());
        self.set("listen.rpc", SocketAddr::new(bind, port));
        if gossip_port != JoinPorts::default().gossip {
            self.set("listen.join", SocketAddr::new(bind, gossip_port));
        }
        agent.address.iter().for_each(|address| self.set("advertise.rpc", SocketAddr::new(*address, port)));
        let count =
            self.value(&["bootstrap_expect"], "a number from 0 to 7", |text| text.parse().ok().filter(|it| *it <= 7));
        let is_alone = self.is_dev || self.switch(&["bootstrap"]) == Some(true);
        let expect: u8 = count.filter(|count| *count > 0).unwrap_or(is_alone.into());
        let (has_acls, allows) = (self.has_acls(), self.allows_by_default());
        for (key, value) in [
            ("cluster.bootstrap_expect", &*expect.to_string()),
            ("cluster.count_any", "true"),
            ("cluster.join", &list(join)),
            (
                "cluster.admit",
                if has_key {
                    "file"
                } else if has_acls || had_key {
                    "secret"
                } else {
                    "all"
                },
            ),
            // Replaced containers leave their nodes behind, which Consul removes after this time.
            ("heartbeat.purge_after", "72h"),
            ("acl.enabled", &has_acls.to_string()),
            ("consul.default_policy", if has_acls && allows { "allow" } else { "deny" }),
        ] {
            self.set(key, value);
        }
        if had_key && !has_key {
            let text = "encrypt is missing, but this server has had it, so it admits no new server: give the key again, or \
                        admit everybody with \"--set cluster.admit=all\"";
            self.warnings.push(text.to_owned());
        }
        // A single server may name itself, or its clients, in a join list that all share.
        if has_acls && !has_key && !had_key && expect != 1 {
            return Err(
                "several servers with ACLs need the setting encrypt, or anybody could join as a server and read \
                        every token: give all of them one key from \"openssl rand -base64 32\""
                    .to_owned(),
            );
        }
        Ok(())
    }

    fn client_keys(&mut self, join: &[String], secrets: &GivenSecrets) -> Result<(), String> {
        for (key, value) in [("role", "relay"), ("node.enabled", "true"), ("listen.rpc", "127.0.0.1:0")] {
            self.set(key, value);
        }
        self.set("relay.servers", list(join));
        let denies = self.has_acls() && !self.allows_by_default();
        self.set("consul.default_policy", if denies { "deny" } else { "allow" });
        if !self.has_acls() {
            self.warnings.push(format!("unless the servers have ACLs, {OPEN}"));
        }
        if self.switch(&["bootstrap"]) == Some(true)
            || self.reader.get("bootstrap_expect").is_some_and(|it| it.text != "0")
        {
            return Err("-bootstrap and -bootstrap-expect need -server".to_owned());
        }
        if !join.is_empty() {
            return Ok(());
        }
        if !self.reader.items(&["retry_join", "start_join"]).is_empty() {
            return Err("an agent without -server needs a server in -retry-join".to_owned());
        }
        if self.has_acls() && secrets.recovery.0.is_empty() {
            return Err("with ACLs, a client needs -retry-join, or acl.tokens.agent_recovery for agent/join".to_owned());
        }
        self.warnings
            .push("there is no -retry-join: this agent waits for agent/join, unless it has joined before".into());
        Ok(())
    }
}
