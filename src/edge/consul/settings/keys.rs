//! Translates the command line and the files of `consul agent` into holdfast's configuration keys.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};

use super::flags::CommandLine;
use super::members::Use;
use super::process::Process;
use super::read::Reader;
use super::table::Verdict;
use super::values::{ConsulSettings, quoted};
use crate::base::secret::{self, Token};
use crate::config::consul::{ConsulSources, FormerAgent, GivenSecrets, JoinPorts, OPEN};
use crate::config::pods::PodQuery;
use crate::config::{AgentTls, Overrides};
use crate::edge::consul::gossip_key::GossipKey;
use crate::edge::consul::server_dir::{AGENT_DIR, OWN_DIR};
use crate::edge::net::interfaces::InterfaceAddress;
use crate::edge::node::{servers_file, services_dir};
use crate::edge::storage::cluster_file;

/// The configuration of the process.
#[derive(Clone, Debug, Default)]
pub(in crate::edge) struct Translation {
    /// The keys of the server, if there is one, and of the agent.
    pub(in crate::edge) overrides: Overrides,
    pub(in crate::edge) is_server: bool,
    pub(in crate::edge) secrets: GivenSecrets,
    /// The origin of the key in `secrets`, which the start must store.
    pub(in crate::edge) gossip_key: GossipKey,
    pub(in crate::edge) sources: ConsulSources,
    pub(in crate::edge) pod_queries: Vec<PodQuery>,
    /// Consul's data directory, unless the data is temporary.
    pub(in crate::edge) former: Option<FormerAgent>,
    /// The agent's part of `LikeConsul`, if the process is `holdfastd agent`: whether it has ACLs, and its ports.
    pub(in crate::edge) as_consul: Option<(bool, JoinPorts)>,
    /// Whether TERM, and whether INT, makes the process leave its cluster.
    pub(in crate::edge) leaves_on: [bool; 2],
    /// The warnings to log at the start.
    pub(in crate::edge) warnings: Vec<String>,
}

/// The settings, and the keys that they have become so far.
struct Translator<'a> {
    consul: &'a ConsulSettings,
    line: &'a CommandLine,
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
    let consul = &ConsulSettings::of(Reader::of_agent(line, &files, interfaces));
    let ConsulSettings { is_server, acls, process, .. } = consul;
    let mut it = Translator { consul, line, keys: Vec::new(), warnings: warnings.collect() };
    let mut errors = Vec::new();
    it.agent_keys();
    let agent_tls = it.tls_keys();
    let data_dir: Option<PathBuf> = consul.data_dir.clone().filter(|_| !line.is_dev);
    errors.extend((data_dir.is_none() && !line.is_dev).then(|| "-data-dir is needed, unless -dev is given".to_owned()));
    if let Some(own) = data_dir.as_ref().map(|dir| dir.join(OWN_DIR)) {
        let (key, dir) = if *is_server { ("data_dir", own) } else { ("node.state_dir", own.join(AGENT_DIR)) };
        it.set(key, quoted(&dir.to_string_lossy()));
    }
    errors.extend(it.dead_end(data_dir.as_deref()));
    let (persists_tokens, persists_gossip_keys) = (acls.persists_tokens, process.persists_gossip_keys);
    let former = data_dir.map(|data_dir| FormerAgent { data_dir, persists_tokens, persists_gossip_keys });
    let gossip_key = GossipKey::find(process.gossip_key.as_deref(), former.as_ref(), *is_server);
    errors.extend(match &gossip_key {
        Err(why) => Some(why.clone()),
        Ok(found) if *is_server => it.server_keys(!found.key.0.is_empty(), found.had_key).err(),
        Ok(_) => it.client_keys().err(),
    });
    let gossip_key = gossip_key.unwrap_or_default();
    it.warnings.extend(gossip_key.warnings.iter().cloned());
    for finding in &consul.findings {
        match finding.verdict {
            Verdict::Served | Verdict::Taken | Verdict::Unneeded => {}
            Verdict::Replaced | Verdict::Lost | Verdict::Unknown | Verdict::Changed => {
                it.warnings.push(finding.message())
            }
            Verdict::Protection | Verdict::Refused => errors.push(finding.message()),
        }
    }
    if !errors.is_empty() {
        return Err(errors);
    }
    let (set, log) = (it.keys.into_iter().map(Into::into).chain(line.set.iter().cloned()), process.log_filter.clone());
    let local = acls.local.in_force(&Default::default());
    let (cluster, consul, dns) = (gossip_key.key.clone(), Token(local.default), Token(local.dns));
    Ok(Translation {
        overrides: Overrides {
            set: set.collect(),
            log,
            dev: line.is_dev,
            awaits_join: true,
            agent_tls,
            ..Overrides::default()
        },
        is_server: *is_server,
        secrets: GivenSecrets { cluster, consul, dns, ..acls.secrets.clone() },
        sources: line.sources.clone(),
        pod_queries: process.pod_queries.clone(),
        gossip_key,
        former,
        as_consul: Some((acls.is_enabled, process.ports)),
        leaves_on: process.leaves_on,
        warnings: it.warnings,
    })
}

fn list(items: &[impl ToString]) -> String {
    format!("{:?}", items.iter().map(ToString::to_string).collect::<Vec<_>>())
}

impl Translator<'_> {
    fn set(&mut self, key: &str, value: impl std::fmt::Display) {
        self.keys.push(format!("{key}={value}"));
    }

    fn agent_keys(&mut self) {
        let agent = self.consul;
        for (key, value) in [("name", &agent.name), ("datacenter", &agent.datacenter)] {
            value.iter().for_each(|value| self.set(key, quoted(value)));
        }
        agent.meta.iter().for_each(|(key, value)| self.set(&format!("node.meta.{key}"), quoted(value)));
        let address =
            agent.address.or((self.line.is_dev && !agent.names_address).then_some(Ipv4Addr::LOCALHOST.into()));
        address.iter().for_each(|address| self.set("node.address", address));
        agent.tls.files().for_each(|(key, file)| self.set(key, quoted(&file.to_string_lossy())));
        for (key, value) in [
            ("listen.consul", list(&agent.http)),
            ("listen.consul_https", list(&agent.https)),
            ("listen.dns", list(&agent.dns)),
            ("consul.open", true.to_string()),
            ("consul.ui", agent.process.has_ui.to_string()),
            ("dns.recursors", list(&agent.recursion.recursors)),
            ("dns.recursor_timeout", format!("{}ms", agent.recursion.timeout.as_millis())),
            ("node.allow_commands", agent.allows_commands.to_string()),
            // Container runtimes kill a process 10 seconds after they have asked it to stop.
            ("rpc.drain_timeout", "2s".to_owned()),
            ("listen.http", "127.0.0.1:0".to_owned()),
        ] {
            self.set(key, value);
        }
        agent.zone.keys().into_iter().for_each(|(key, value)| self.set(key, value));
        agent.switched_on.iter().for_each(|key| self.set(key, true));
        agent.process.limits.iter().for_each(|(key, value)| self.set(key, value));
    }

    /// Whether `--set` has a key that begins with one of these texts.
    fn sets_any(&self, starts: &[&str]) -> bool {
        let mut keys = self.line.set.iter().filter_map(|set| set.split());
        keys.any(|(key, _)| starts.iter().any(|start| key.starts_with(start)))
    }

    fn sets_tls_rpc(&self) -> bool {
        let last = |name: &str| self.line.set.iter().filter_map(|set| set.split()).rfind(|(key, _)| *key == name);
        last("tls.rpc").is_some_and(|(_, value)| value == "true")
            && last("tls.rpc_upgrade_mode").is_none_or(|(_, value)| value == "false")
    }

    fn tls_keys(&mut self) -> AgentTls {
        let members = &self.consul.members;
        // Files that Consul's settings only offer give way to holdfast's own keys.
        if members.level == Use::Offered && !members.agent.admits_clients && self.sets_any(&["tls."]) {
            return AgentTls { domain: None, is_only_offered: false, admits_clients: false, ..members.agent.clone() };
        }
        let is_strict = self.sets_tls_rpc();
        let keys = members.keys.iter().filter(|(key, _)| !is_strict || key != "tls.rpc_upgrade_mode");
        keys.for_each(|(key, value)| self.set(key, value));
        members.agent.clone()
    }

    /// Returns an error if the process would wait for ever, because only a provider that is lost names its servers.
    fn dead_end(&self, data_dir: Option<&Path>) -> Option<String> {
        let ConsulSettings { process, is_server, findings, .. } = self.consul;
        let knows_cluster = |own: PathBuf| match is_server {
            // The start itself reports a file that cannot be read.
            true => cluster_file::read(&own).map_or(true, |file| !file.cluster_id.is_empty()),
            false => servers_file::saved(&own.join(AGENT_DIR), &[]).is_some(),
        };
        if !process.names_provider
            || !process.join.is_empty()
            || process.founders == 1
            || self.sets_any(&["cluster.join", "cluster.engine", "relay.servers"])
            || data_dir.is_some_and(|dir| knows_cluster(dir.join(OWN_DIR)))
        {
            return None;
        }
        let lost = findings.iter().find(|it| it.verdict == Verdict::Lost && it.place.subject.ends_with("_join"))?;
        Some(lost.place.message(&format!("no other address leads to a server: {}", lost.detail)))
    }

    fn server_keys(&mut self, has_key: bool, had_key: bool) -> Result<(), String> {
        let ConsulSettings { address, acls, process, .. } = self.consul;
        let Process { bind, ports, join, wan_join, founders, .. } = process;
        let bind = bind.unwrap_or(if self.line.is_dev { Ipv4Addr::LOCALHOST } else { Ipv4Addr::UNSPECIFIED }.into());
        self.set("listen.rpc", SocketAddr::new(bind, ports.server));
        if ports.gossip != JoinPorts::default().gossip {
            self.set("listen.join", SocketAddr::new(bind, ports.gossip));
        }
        if let Some(wan_join) = wan_join {
            self.set("consul.wan", true);
            self.set("consul.wan_join", list(wan_join));
            if ports.wan != JoinPorts::default().wan {
                self.set("listen.join_wan", SocketAddr::new(bind, ports.wan));
            }
        }
        address.iter().for_each(|address| self.set("advertise.rpc", SocketAddr::new(*address, ports.server)));
        // Without its key, "file" admits only members.
        let admit = match has_key || had_key {
            true => "file",
            false if acls.is_enabled => "secret",
            false => "all",
        };
        for (key, value) in [
            ("cluster.bootstrap_expect", &*founders.to_string()),
            ("cluster.count_any", "true"),
            ("cluster.join", &list(join)),
            ("cluster.admit", admit),
            // Replaced containers leave their nodes behind, which Consul removes after this time.
            ("heartbeat.purge_after", "72h"),
            ("acl.enabled", &acls.is_enabled.to_string()),
            ("consul.default_policy", if acls.is_enabled && acls.denies != Some(true) { "allow" } else { "deny" }),
        ] {
            self.set(key, value);
        }
        if had_key && !has_key {
            let text = "encrypt is missing, but this server has had it, so it admits no new server: give the key again, or \
                        admit everybody with \"--set cluster.admit=all\"";
            self.warnings.push(text.to_owned());
        }
        // A single server may name itself, or its clients, in a join list that all share.
        let has_tls = self.consul.members.level == Use::Required || self.sets_tls_rpc();
        let admits_none = acls.is_enabled && !has_key && !had_key && !has_tls;
        if admits_none && wan_join.as_ref().is_some_and(|list| !list.is_empty()) {
            let text =
                "with ACLs, retry_join_wan links no site without the setting encrypt, or TLS with verify_incoming";
            self.warnings.push(text.to_owned());
        }
        if admits_none && *founders != 1 {
            return Err(
                "several servers with ACLs need the setting encrypt, or TLS with verify_incoming, or anybody could join as \
                 a server and read every token: give all of them one key from \"openssl rand -base64 32\""
                    .to_owned(),
            );
        }
        Ok(())
    }

    fn client_keys(&mut self) -> Result<(), String> {
        let ConsulSettings { acls, process, .. } = self.consul;
        for (key, value) in [("role", "relay"), ("node.enabled", "true"), ("listen.rpc", "127.0.0.1:0")] {
            self.set(key, value);
        }
        self.set("relay.servers", list(&process.join));
        self.set("consul.default_policy", if acls.is_enabled && acls.denies == Some(true) { "deny" } else { "allow" });
        if !acls.is_enabled {
            self.warnings.push(format!("unless the servers have ACLs, {OPEN}"));
        }
        if process.founders > 0 {
            return Err("-bootstrap and -bootstrap-expect need -server".to_owned());
        }
        if !process.join.is_empty() || process.names_provider {
            return Ok(());
        }
        if acls.is_enabled && acls.secrets.recovery.0.is_empty() {
            return Err("with ACLs, a client needs -retry-join, or acl.tokens.agent_recovery for agent/join".to_owned());
        }
        self.warnings
            .push("there is no -retry-join: this agent waits for agent/join, unless it has joined before".into());
        Ok(())
    }
}
