//! Loads the configuration, and the files that it names.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustix::process::geteuid;

use crate::api::service::agent_call::TokenOrders;
use crate::base::size::{TEXT_FILE_BYTES_MAX, read_within};
use crate::base::{encoding, secret};
use crate::config::consul::{ConsulSources, GivenSecrets};
use crate::config::keys::OnReload;
use crate::config::node::NodeConfig;
use crate::config::node::consul::ConsulFiles;
use crate::config::{Config, Overrides, RelayConfig};
use crate::conn::Security;
use crate::server::io::{HeldCertificate, Relay, ServicesReload, Token};

use super::super::keyring::check_wrapping_key;
use super::{TOKEN_BYTES_MAX, lines};
use crate::edge::enrolment::store::Record;
use crate::edge::net::own_address;
use crate::edge::node::{self, NodeFiles};
use crate::edge::storage::files::read_whole;
use crate::edge::storage::secret_file;
use crate::edge::sys::clock;
use crate::edge::sys::service_user::ServiceUser;
use crate::edge::tls::load::TlsMaterial;
use crate::edge::tls::validate::{Fault, FaultKind};
use crate::edge::tls::watched::{self, Certificates};

/// The sources of the configuration.
#[derive(Clone, Debug)]
pub struct ConfigSource {
    /// `-c`; none with `--dev` or `--set` alone.
    pub file: Option<PathBuf>,
    /// Command-line options that override the file.
    pub overrides: Overrides,
    /// Name of this host.
    pub host_name: String,
}

/// Reads the configuration of one server or relay. The argument has the last good version of each of Consul's files.
#[derive(Clone)]
pub(in crate::edge) struct ConfigReader(Arc<ReadConfig>);

type ReadConfig = dyn Fn(&ConsulFiles) -> Result<Config, Vec<String>> + Send + Sync;

impl std::fmt::Debug for ConfigReader {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("ConfigReader")
    }
}

impl From<ConfigSource> for ConfigReader {
    fn from(source: ConfigSource) -> ConfigReader {
        ConfigReader::new(move |before| source.read_with(ConsulSources::default(), before))
    }
}

/// A configuration together with the contents of the files it names.
#[derive(Clone, Debug)]
pub(crate) struct LoadedConfig {
    /// The settings.
    pub config: Config,
    /// Certificates and keys.
    pub tls: TlsMaterial,
    /// The TLS settings of `listen.consul_https`.
    pub(in crate::edge) consul_security: Security,
    /// The settings of a relay, or the reason why its token cannot be read.
    pub relay: Result<Option<Relay>, String>,
    /// The files and host information that the node agent needs; `None` unless it is enabled.
    pub(in crate::edge) node: Option<NodeFiles>,
    /// The token of `dns.token_file`; empty for none.
    pub(in crate::edge) dns_token: Token,
    /// The token of `consul.token_file`; empty for none.
    pub(in crate::edge) consul_token: Token,
    /// The token of `acl.initial_token_file`; empty for none.
    pub(in crate::edge) initial_token: Token,
    /// The certificate in [`LoadedConfig::tls`], if `enrolment.dir` is set.
    pub(in crate::edge) enrolment: Option<HeldCertificate>,
}

/// The result of reading only the agent's services and default tokens again.
#[derive(Debug)]
pub(crate) struct ServiceFiles {
    pub(super) node: NodeConfig,
    pub(super) given: GivenSecrets,
    pub(super) files: NodeFiles,
    pub(in crate::edge) warnings: Vec<String>,
    /// Whether the whole process is to read its settings too, as Consul does for `agent/reload`.
    pub(in crate::edge) wants_all: bool,
}

impl ServiceFiles {
    pub(super) fn read(
        source: &ConfigReader,
        (mut config, mut files): (Config, NodeFiles),
        ServicesReload { reads_services, tokens }: ServicesReload,
    ) -> Result<ServiceFiles, Vec<String>> {
        let mut warnings = Vec::new();
        // The tokens of `holdfastd agent` are among its settings.
        if config.like_consul.is_consul_agent {
            match source.0(&config.node.consul) {
                Ok(Config { given, .. }) => config.given = GivenSecrets { cluster: config.given.cluster, ..given },
                Err(errors) => {
                    warnings.push(format!("the tokens of the files stay as they were: {}", errors.join("; ")))
                }
            }
        }
        if reads_services {
            node::services_dir::read(&mut config.node, &config.name)?;
            files.check_tls = NodeFiles::read_check_tls(&config).map_err(|why| vec![why])?;
            warnings.extend(config.node.warnings());
        }
        let [default, dns] = configured_tokens(&config)?;
        files.settle_tokens(&config, [&default, &dns], &tokens).map_err(|why| vec![why])?;
        let wants_all = reads_services && config.like_consul.is_consul_agent;
        Ok(ServiceFiles { node: config.node, given: config.given, files, warnings, wants_all })
    }
}

/// Returns the token in the file of a key, or else the given one.
fn token_of(key: &str, path: &Option<PathBuf>, given: &Token) -> Result<Token, Vec<String>> {
    let token = path.as_deref().map(|path| read_token(key, path, TOKEN_BYTES_MAX));
    token.unwrap_or_else(|| Ok(given.clone())).map_err(|why| vec![why])
}

/// Returns the tokens of `consul.token_file` and of `dns.token_file`.
fn configured_tokens(config: &Config) -> Result<[Token; 2], Vec<String>> {
    let dns = token_of("dns.token_file", &config.dns_token_file, &config.given.dns)?;
    Ok([token_of("consul.token_file", &config.consul_token_file, &config.given.consul)?, dns])
}

impl LoadedConfig {
    /// Replaces the configured tokens of callers that send none by those in force. Only the process that holds
    /// `node.state_dir` may call this, and only once.
    pub(in crate::edge) fn settle_tokens(&mut self) -> Result<(), String> {
        if let Some(files) = &mut self.node {
            [self.consul_token, self.dns_token] =
                files.settle_tokens(&self.config, [&self.consul_token, &self.dns_token], &TokenOrders::default())?;
        }
        Ok(())
    }

    /// Fails if a relay's token cannot be read, or if one of the TLS faults `counts`.
    fn refuse(self, counts: impl Fn(&Fault) -> bool) -> Result<LoadedConfig, Vec<String>> {
        self.relay.as_ref().map_err(|why| vec![why.clone()])?;
        if self.tls.faults.iter().any(counts) { Err(lines(&self.tls.faults)) } else { Ok(self) }
    }
}

impl ConfigReader {
    pub(in crate::edge) fn new(
        read: impl Fn(&ConsulFiles) -> Result<Config, Vec<String>> + Send + Sync + 'static,
    ) -> ConfigReader {
        ConfigReader(Arc::new(read))
    }

    /// As [`ConfigSource::read_all`].
    pub(in crate::edge) fn read_all(&self) -> Result<LoadedConfig, Vec<String>> {
        ConfigSource::with_files(self.0(&ConsulFiles::default())?, None)
    }

    /// Reads the configuration for a relay that replaces a running one, which is better kept than replaced by one whose
    /// certificate is refused.
    ///
    /// # Errors
    /// As [`ConfigSource::read_strictly`], except for faults that affect only some callers.
    pub(in crate::edge) fn read_as_successor(&self) -> Result<LoadedConfig, Vec<String>> {
        self.read_all()?.refuse(|fault| fault.kind != FaultKind::Lists)
    }

    /// Reads the configuration for a process that is `running` with the faults `in_force`.
    ///
    /// A single server works with a certificate that others would not admit, and must be able to renew it.
    pub(super) fn read_again(&self, running: &Config, in_force: &[Fault]) -> Result<LoadedConfig, Vec<String>> {
        // A changed region or datacenter takes effect only at a restart, so the certificate must fit the present one.
        let mut wanted = self.0(&running.node.consul)?;
        if let (Some(name), Some(present)) = (&mut wanted.tls.consul_server_name, &running.tls.consul_server_name) {
            name.clone_from(present);
        }
        let read = ConfigSource::with_files(wanted, Some(&running.region))?;
        if let Some(key) = running.changed_keys(&read.config).iter().find(|key| key.on_reload == OnReload::Refused) {
            return Err(vec![format!("{} has changed, which needs a restart", key.name)]);
        }
        let mut read = read.refuse(|fault| fault.kind != FaultKind::Membership || !in_force.contains(fault))?;
        // A new directory takes effect only at a restart.
        let wanted = std::mem::replace(&mut read.config.node.state_dir, running.node.state_dir.clone());
        if running.node.enabled {
            read.settle_tokens().map_err(|why| vec![why])?;
        }
        read.config.node.state_dir = wanted;
        Ok(read)
    }
}

impl ConfigSource {
    /// Returns the name of the file, or `command line` if there is none.
    pub fn name(&self) -> String {
        self.file.as_ref().map_or("command line".to_owned(), |file| file.display().to_string())
    }

    /// Reads and checks the file, and those of `node.services_dir`.
    ///
    /// # Errors
    /// Every problem found, one per line, with the file's name.
    pub fn read(&self) -> Result<Config, Vec<String>> {
        self.read_with(ConsulSources::default(), &ConsulFiles::default())
    }

    /// Like [`ConfigSource::read`], with further files of Consul's. One that cannot be read keeps its version in `before`.
    pub(in crate::edge) fn read_with(
        &self,
        sources: ConsulSources,
        before: &ConsulFiles,
    ) -> Result<Config, Vec<String>> {
        let name = self.name();
        let text = match &self.file {
            Some(path) => {
                let bytes = fs::File::open(path)
                    .and_then(|file| read_within(file, TEXT_FILE_BYTES_MAX))
                    .map_err(|error| vec![format!("{name}: {error}")])?;
                encoding::read(&bytes).map_err(|wrong| vec![format!("{name}:{}: {wrong}", wrong.line)])?
            }
            None => String::new(),
        };
        let mut config = Config::parse(&name, &text, &self.overrides, &self.host_name)
            .map_err(|errors| errors.iter().map(ToString::to_string).collect::<Vec<_>>())?;
        config.node.sources = sources;
        if config.node.enabled {
            config.node.consul.clone_from(before);
        }
        config.node.exposed_configuration = self.file.as_deref().and_then(node::exposure::refusal);
        node::services_dir::read(&mut config.node, &config.name)?;
        Ok(config)
    }

    /// Reads the configuration and the files it names, and also rejects a certificate that peers would refuse.
    ///
    /// # Errors
    /// As [`ConfigSource::read_all`], plus the faults of the certificate and of a relay's token file.
    pub(crate) fn read_strictly(&self) -> Result<LoadedConfig, Vec<String>> {
        self.read_all()?.refuse(|_| true)
    }

    /// Implements `-t`: checks that a running server would accept the configuration, and returns warnings for the
    /// operator. When run as root, it checks file permissions for the user that runs the server.
    ///
    /// # Errors
    /// As `ConfigSource::read_strictly`, plus files that this user may not read.
    pub fn check(&self) -> Result<Vec<String>, Vec<String>> {
        let read = self.read_strictly()?;
        let data_dir = read.config.data_dir.as_deref();
        let user = if geteuid().is_root() { ServiceUser::find(self.file.as_deref(), data_dir) } else { None };
        let faults = user.as_ref().map(|user| user.cannot_read(&read.config)).unwrap_or_default();
        if !faults.is_empty() {
            return Err(lines(&faults));
        }
        secret_file::given(read.config.secret_file.as_deref()).map_err(|why| vec![why])?;
        let lacks_wrapping_key = check_wrapping_key(&read.config).map_err(|why| vec![why])?;
        node::check_state_dir(&read.config.node, user.as_ref()).map_err(|why| vec![why])?;
        if read.config.postgres.is_some() {
            crate::edge::database::load_library().map_err(|why| vec![why])?;
        }
        let mut known = read.config.warnings();
        known.extend(lacks_wrapping_key);
        known.extend(read.tls.overdue_list(clock::wall()));
        known.extend(read.tls.warnings);
        let implicit = own_address::implicit_advertised(&read.config);
        known.extend(implicit.into_iter().map(|(key, chosen)| format!("{key} is not set: advertising {chosen}")));
        Ok(known)
    }

    /// Reads the configuration and the files it names, as at startup. A certificate that has expired or that peers
    /// would otherwise refuse is not an error, but is listed in the faults of [`TlsMaterial`].
    ///
    /// # Errors
    /// As [`ConfigSource::read`], or a certificate, key or log filter is invalid.
    pub(crate) fn read_all(&self) -> Result<LoadedConfig, Vec<String>> {
        Self::with_files(self.read()?, None)
    }

    /// Reads the files that `config` names. `region` replaces the configured one.
    fn with_files(config: Config, region: Option<&str>) -> Result<LoadedConfig, Vec<String>> {
        if let Some(filter) = &config.log_filter {
            super::super::logging::check_filter(filter).map_err(|error| vec![format!("--log: {error}")])?;
        }
        let region = region.unwrap_or(&config.region);
        // The record is written last, so the certificate that is read after it is at least as new.
        let record = config.tls.enrolment_dir.as_deref().map(Record::read).transpose().map_err(|why| vec![why])?;
        let Certificates { tls, consul: consul_security } =
            watched::read_or_kept(&config, region, clock::wall()).map_err(|faults| lines(&faults))?;
        let enrolment = record.map(|record| record.held(&tls));
        let mut relay = config.relay.as_ref().map(relay_settings).transpose();
        if let (Ok(Some(relay)), Some(held)) = (&mut relay, &enrolment) {
            let newer: Vec<String> =
                held.servers.iter().filter(|one| !relay.keys.servers.contains(one)).cloned().collect();
            relay.keys.servers.extend(newer);
        }
        let node = config.node.enabled.then(|| NodeFiles::read(&config)).transpose().map_err(|why| vec![why])?;
        let [consul_token, dns_token] = configured_tokens(&config)?;
        let initial_token = token_of("acl.initial_token_file", &config.initial_token_file, &config.given.initial)?;
        Ok(LoadedConfig {
            config,
            tls,
            consul_security,
            relay,
            node,
            dns_token,
            consul_token,
            initial_token,
            enrolment,
        })
    }
}

/// Converts `[relay]` into the state machine's settings.
///
/// # Errors
/// The token cannot be read. The message names its file.
pub(crate) fn relay_settings(config: &RelayConfig) -> Result<Relay, String> {
    let read = |path| read_token("relay.token_file", path, TOKEN_BYTES_MAX);
    let token = config.token_file.as_deref().map(read).transpose()?.unwrap_or_default();
    Ok(Relay { token, ..config.clone().into() })
}

/// Reads the token in the file that the configuration key `key` names.
///
/// # Errors
/// The file is unreadable or holds anything else. The message never repeats its contents.
pub(in crate::edge) fn read_token(key: &str, path: &Path, bytes_max: u64) -> Result<Token, String> {
    let wrong = |why: &str| format!("{key} = {:?}: {why}", secret::path(path));
    let bytes = read_whole(path, bytes_max).map_err(|error| wrong(&error.to_string()))?;
    let text = encoding::read(&bytes).map_err(|error| wrong(&error.to_string()))?;
    let token = text.trim();
    if token.is_empty() || token.contains(char::is_whitespace) {
        return Err(wrong("must hold a token's secret and nothing else"));
    }
    Ok(Token(token.to_owned()))
}
