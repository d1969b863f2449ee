//! Parses the command line of `consul agent` 1.22, in the syntax of Go's package `flag`.

use std::ffi::OsString;

use self::Takes::{Flag, List, Text};
use crate::base::secret::Token;
use crate::config::Assignment;
use crate::config::consul::ConsulSources;

/// The value that a flag takes.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Takes {
    /// None, or `true` or `false` after `=`.
    Flag,
    Text,
    /// One item of a list.
    List,
}

/// Each flag, and the setting that it stands for.
const FLAGS: &[(&str, Takes, &str)] = &[
    ("advertise", Text, "advertise_addr"),
    ("advertise-wan", Text, "advertise_addr_wan"),
    ("allow-write-http-from", List, "http_config.allow_write_http_from"),
    ("alt-domain", Text, "alt_domain"),
    ("auto-reload-config", Flag, "auto_reload_config"),
    ("bind", Text, "bind_addr"),
    ("bootstrap", Flag, "bootstrap"),
    ("bootstrap-expect", Text, "bootstrap_expect"),
    ("check_output_max_size", Text, "check_output_max_size"),
    ("client", Text, "client_addr"),
    ("data-dir", Text, "data_dir"),
    ("datacenter", Text, "datacenter"),
    // Older versions have this short form.
    ("dc", Text, "datacenter"),
    ("default-query-time", Text, "default_query_time"),
    ("disable-host-node-id", Flag, "disable_host_node_id"),
    ("disable-keyring-file", Flag, "disable_keyring_file"),
    ("dns-port", Text, "ports.dns"),
    ("domain", Text, "domain"),
    ("enable-local-script-checks", Flag, "enable_local_script_checks"),
    ("enable-script-checks", Flag, "enable_script_checks"),
    ("encrypt", Text, "encrypt"),
    ("grpc-port", Text, "ports.grpc"),
    ("grpc-tls-port", Text, "ports.grpc_tls"),
    ("http-port", Text, "ports.http"),
    ("https-port", Text, "ports.https"),
    ("join", List, "start_join"),
    ("join-wan", List, "start_join_wan"),
    ("log-file", Text, "log_file"),
    ("log-json", Flag, "log_json"),
    ("log-level", Text, "log_level"),
    ("log-rotate-bytes", Text, "log_rotate_bytes"),
    ("log-rotate-duration", Text, "log_rotate_duration"),
    ("log-rotate-max-files", Text, "log_rotate_max_files"),
    ("max-query-time", Text, "max_query_time"),
    ("node", Text, "node_name"),
    ("node-id", Text, "node_id"),
    ("node-meta", Text, "node_meta"),
    ("non-voting-server", Flag, "read_replica"),
    ("pid-file", Text, "pid_file"),
    ("primary-gateway", List, "primary_gateways"),
    ("protocol", Text, "protocol"),
    ("raft-protocol", Text, "raft_protocol"),
    ("read-replica", Flag, "read_replica"),
    ("recursor", List, "recursors"),
    ("rejoin", Flag, "rejoin_after_leave"),
    ("retry-interval", Text, "retry_interval"),
    ("retry-interval-wan", Text, "retry_interval_wan"),
    ("retry-join", List, "retry_join"),
    ("retry-join-wan", List, "retry_join_wan"),
    ("retry-max", Text, "retry_max"),
    ("retry-max-wan", Text, "retry_max_wan"),
    ("segment", Text, "segment"),
    ("serf-lan-allowed-cidrs", List, "serf_lan_allowed_cidrs"),
    ("serf-lan-bind", Text, "serf_lan"),
    ("serf-lan-port", Text, "ports.serf_lan"),
    ("serf-wan-allowed-cidrs", List, "serf_wan_allowed_cidrs"),
    ("serf-wan-bind", Text, "serf_wan"),
    ("serf-wan-port", Text, "ports.serf_wan"),
    ("server", Flag, "server"),
    ("server-port", Text, "ports.server"),
    ("syslog", Flag, "enable_syslog"),
    ("ui", Flag, "ui_config.enabled"),
    ("ui-content-path", Text, "ui_config.content_path"),
    ("ui-dir", Text, "ui_config.dir"),
    // The rest stand for no setting.
    ("config-dir", List, ""),
    ("config-file", List, ""),
    ("config-format", Text, ""),
    ("dev", Flag, ""),
    ("h", Flag, ""),
    ("hcl", List, ""),
    ("help", Flag, ""),
    ("set", List, ""),
];

/// A flag that stands for a setting.
#[derive(Clone)]
pub(super) struct FlagValue {
    pub(super) flag: &'static str,
    pub(super) path: String,
    pub(super) text: String,
    /// Whether the value is an item of a list, to which the files add theirs.
    pub(super) is_item: bool,
}

/// The arguments of `holdfastd agent`.
#[derive(Clone, Default)]
pub(in crate::edge) struct CommandLine {
    pub(super) values: Vec<FlagValue>,
    pub(super) sources: ConsulSources,
    pub(super) is_dev: bool,
    pub(in crate::edge) wants_help: bool,
    /// Each `--set`, which is holdfast's own option.
    pub(super) set: Vec<Assignment>,
}

/// Reads a truth value as Go does.
pub(super) fn parse_flag(text: &str) -> Option<bool> {
    match &*text.to_ascii_lowercase() {
        "true" | "t" | "1" => Some(true),
        "false" | "f" | "0" => Some(false),
        _ => None,
    }
}

impl CommandLine {
    /// Parses the arguments that follow `agent`.
    ///
    /// # Errors
    /// The first problem. It names an argument by its flag or its position.
    pub(in crate::edge) fn parse(arguments: &[OsString]) -> Result<CommandLine, String> {
        let mut line = CommandLine::default();
        let mut words = (1..).zip(arguments).map(|(nth, word)| match word.to_str() {
            Some(word) => Ok((nth, word)),
            None => Err(format!("argument {nth} after agent is not UTF-8")),
        });
        while let Some((nth, word)) = words.next().transpose()? {
            // Consul's image passes an empty word for a variable that is not set.
            if word.is_empty() {
                continue;
            }
            let bare = word.strip_prefix("--").or(word.strip_prefix('-'));
            let bare = bare.ok_or_else(|| format!("argument {nth} after agent is no flag, and belongs to none"))?;
            let (name, attached) = bare.split_once('=').map_or((bare, None), |(name, value)| (name, Some(value)));
            let Some(&(flag, takes, path)) = FLAGS.iter().find(|(known, ..)| *known == name) else {
                return Err(format!("consul agent has no flag {}", crate::base::secret::quoted(&format!("-{name}"))));
            };
            let text = match (takes, attached) {
                (Flag, text) => {
                    let is_on = text.map_or(Some(true), parse_flag);
                    is_on.ok_or_else(|| format!("-{flag} takes only true or false"))?.to_string()
                }
                (_, Some(text)) => text.to_owned(),
                (_, None) => words.next().ok_or_else(|| format!("-{flag} needs a value"))??.1.to_owned(),
            };
            line.add(FlagValue { flag, path: path.to_owned(), text, is_item: takes == List })?;
        }
        Ok(line)
    }

    fn add(&mut self, mut value: FlagValue) -> Result<(), String> {
        match value.flag {
            "config-dir" | "config-file" => self.sources.paths.push(value.text.into()),
            "config-format" if ["hcl", "json"].contains(&&*value.text) => self.sources.reads_any_name = true,
            "config-format" => return Err("-config-format takes only hcl or json".to_owned()),
            "dev" => self.is_dev = value.text == "true",
            "h" | "help" => self.wants_help = true,
            "hcl" => self.sources.texts.push(Token(value.text)),
            "set" => self.set.push(value.text.into()),
            "node-meta" => {
                let (key, text) = value.text.split_once(':').ok_or("-node-meta takes KEY:VALUE")?;
                (value.path, value.text) = (format!("node_meta.{key}"), text.to_owned());
                self.values.push(value);
            }
            _ => self.values.push(value),
        }
        Ok(())
    }
}

/// Returns the settings that the flags stand for.
#[cfg(test)]
pub(super) fn settings() -> impl Iterator<Item = &'static str> {
    FLAGS.iter().map(|(_, _, path)| *path).filter(|path| !path.is_empty())
}
