//! Parses and validates the configuration. An error names the file, the line and the key, and suggests the nearest
//! known key for an unknown one.
//!
//! Never opens a file: `edge` checks whether paths exist.
//!
//! [`keys`] declares every key once, and the map in `src/lib.rs` explains how to add one.

use std::fmt;
use std::path::PathBuf;

mod agent_tls;
mod assembly;
mod assignment;
mod check;
pub(crate) mod consul;
pub(crate) mod https;
pub(crate) mod keys;
mod listeners;
pub(crate) mod node;
mod placeholder;
pub(crate) mod pods;
mod reader;
pub(crate) mod recursion;
mod relay;
#[cfg(test)]
pub(crate) mod tests;
mod walk;

pub(crate) use self::assembly::path_text;
use self::assembly::{assemble, is_relay};
pub(crate) use agent_tls::AgentTls;
pub use assignment::Assignment;
pub(crate) use check::LISTENS_MAX;
pub(crate) use consul::{Admit, LikeConsul};
pub(crate) use keys::Quotas;
pub use keys::{Config, PostgresConfig, RelayConfig, TlsConfig};
use reader::Reader;
pub(crate) use reader::enrolment;
pub(crate) use reader::node::http_options::{check_headers, tls_server_name};
pub(crate) use reader::node::{check_command, check_tcp_target};

/// Upper bound of `variables.max_size`, in bytes.
pub(crate) const VARIABLE_BYTES_MAX: usize = 512 * 1024;
/// Upper bound of `consul.max_value_size`, in bytes.
pub(crate) const CONSUL_VALUE_BYTES_MAX: usize = 8 * 1024 * 1024;

/// A database URL, which may contain a password.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Url(pub String);

impl fmt::Debug for Url {
    /// Hides the URL.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Url")
    }
}

/// Command-line options that override the file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Overrides {
    /// `--name`
    pub name: Option<String>,
    /// `--region`
    pub region: Option<String>,
    /// `--data-dir`
    pub data_dir: Option<PathBuf>,
    /// `--rpc`
    pub rpc: Option<String>,
    /// `--http`
    pub http: Option<String>,
    /// `--log`
    pub log: Option<String>,
    /// `--dev`
    pub dev: bool,
    /// Whether a relay may start without servers, and wait for Consul's `agent/join`.
    pub awaits_join: bool,
    /// The further TLS settings of `holdfastd agent`.
    pub agent_tls: AgentTls,
    /// Each `--set`, in the order of the command line. The options above take precedence.
    pub set: Vec<Assignment>,
}

impl TlsConfig {
    /// Whether RPC clients must present a certificate with a matching name. Names are not checked while plaintext
    /// connections are also accepted.
    pub(crate) fn checks_names(&self) -> bool {
        self.rpc && self.verify_server_hostname && !self.rpc_upgrade_mode
    }
}

/// An error in the configuration. Displays as `FILE:LINE: KEY: what is wrong`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConfigError {
    /// The file's name, or `command line`.
    pub file: String,
    /// Counted from 1; 0 where no line is to blame.
    pub line: usize,
    /// The key, dotted (`rpc.hold_timeout`), or the option.
    pub key: String,
    /// Description of the problem.
    pub(crate) what: String,
}

impl fmt::Display for ConfigError {
    /// `FILE:LINE: KEY: what is wrong`, without what does not apply.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.file)?;
        if self.line > 0 {
            write!(f, ":{}", self.line)?;
        }
        if !self.key.is_empty() {
            write!(f, ": {}", self.key)?;
        }
        write!(f, ": {}", self.what)
    }
}

impl std::error::Error for ConfigError {}

impl Config {
    /// Parses a configuration. `text` is empty when there is no file (`--dev`, `--set`).
    ///
    /// # Errors
    /// Every problem found, in line order; never empty.
    pub fn parse(file: &str, text: &str, overrides: &Overrides, host_name: &str) -> Result<Config, Vec<ConfigError>> {
        let mut reader = Reader::new(file);
        reader.read_file(text);
        reader.read_overrides(overrides);
        reader.check_together(overrides, host_name);
        let Reader { values, mut errors, .. } = reader;
        if errors.is_empty() {
            return Ok(assemble(file, &values, overrides, host_name));
        }
        errors.sort_by_key(|error| error.line);
        Err(errors)
    }

    /// Returns warnings about settings that are valid but risky.
    pub fn warnings(&self) -> Vec<String> {
        self.plaintext_warnings()
            .chain(self.open_doors())
            .chain(self.placeholders.iter().cloned())
            .chain(relay::warnings(self))
            .chain(self.node.warnings())
            .chain(self.memory_warning())
            .collect()
    }

    fn memory_warning(&self) -> Option<String> {
        (1..64 << 20).contains(&self.memory_bytes).then(|| {
            format!(
                "limits.memory is only {} bytes and counts as 64MiB, and the smallest server limits the data of the \
                 whole cluster: write it with a unit, such as \"512MiB\"",
                self.memory_bytes
            )
        })
    }
}
