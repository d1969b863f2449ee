//! Loads the configuration at startup and on SIGHUP. A reload runs on its own thread, so that a slow disk never blocks
//! the event loop, and changes nothing if the configuration is invalid.

use std::fs;
use std::path::PathBuf;
use std::thread;

use rustix::process::geteuid;

use crate::base::encoding;
use crate::config::{Config, Overrides};
use crate::server::io::Reload;

use super::inbox::{InboxMessage, InboxSender};
use crate::edge::net::own_address;
use crate::edge::storage::secret_file;
use crate::edge::sys::clock;
use crate::edge::sys::service_user::ServiceUser;
use crate::edge::tls;
use crate::edge::tls::load::TlsMaterial;
use crate::edge::tls::validate::Fault;

/// The sources of the configuration.
#[derive(Clone, Debug)]
pub struct ConfigSource {
    /// `-c`; none with `--dev` alone.
    pub file: Option<PathBuf>,
    /// Command-line options that override the file.
    pub overrides: Overrides,
    /// Name of this host.
    pub host_name: String,
}

/// A configuration together with the contents of the files it names.
#[derive(Clone, Debug)]
pub struct LoadedConfig {
    /// The settings.
    pub config: Config,
    /// Certificates and keys.
    pub tls: TlsMaterial,
}

impl ConfigSource {
    /// Reads and checks the file.
    ///
    /// # Errors
    /// Every problem found, one per line, with the file's name.
    pub fn read(&self) -> Result<Config, Vec<String>> {
        let (name, text) = match &self.file {
            Some(path) => {
                let name = path.display().to_string();
                let bytes = fs::read(path).map_err(|error| vec![format!("{name}: {error}")])?;
                let text = encoding::read(bytes).map_err(|wrong| vec![format!("{name}:{}: {wrong}", wrong.line)])?;
                (name, text)
            }
            None => ("command line".to_owned(), String::new()),
        };
        Config::parse(&name, &text, &self.overrides, &self.host_name)
            .map_err(|errors| errors.iter().map(ToString::to_string).collect())
    }

    /// Reads the configuration and the files it names, and also rejects a certificate that peers would refuse. Used for
    /// reloads and for `-t`.
    ///
    /// # Errors
    /// As [`ConfigSource::read_all`], plus the faults of the certificate.
    pub fn read_strictly(&self) -> Result<LoadedConfig, Vec<String>> {
        let read = self.read_all()?;
        if read.tls.faults.is_empty() { Ok(read) } else { Err(lines(&read.tls.faults)) }
    }

    /// Implements `-t`: checks that a running server would accept the configuration, and returns warnings for the
    /// operator. When run as root, it checks file permissions for the user that runs the server.
    ///
    /// # Errors
    /// As [`ConfigSource::read_strictly`], plus files that this user may not read.
    pub fn check(&self) -> Result<Vec<String>, Vec<String>> {
        let read = self.read_strictly()?;
        let data_dir = read.config.data_dir.as_deref();
        let user = if geteuid().is_root() { ServiceUser::find(self.file.as_deref(), data_dir) } else { None };
        let faults = user.map(|user| user.cannot_read(&read.config)).unwrap_or_default();
        if !faults.is_empty() {
            return Err(lines(&faults));
        }
        secret_file::given(read.config.secret_file.as_deref()).map_err(|why| vec![why])?;
        let mut known = read.config.warnings();
        known.extend(own_address::implicit_advertised(&read.config).into_iter().map(|(key, bound, told)| match told {
            Some(told) => {
                format!("{key} is not set: advertising {told}, the address of the default route")
            }
            None => format!("other machines cannot connect to the advertised address {bound}: set {key}"),
        }));
        Ok(known)
    }

    /// Reads the configuration and the files it names, as at startup. A certificate that has expired or that peers
    /// would otherwise refuse is not an error, but is listed in the faults of [`TlsMaterial`].
    ///
    /// # Errors
    /// As [`ConfigSource::read`], or a certificate, key or log filter is invalid.
    pub fn read_all(&self) -> Result<LoadedConfig, Vec<String>> {
        let config = self.read()?;
        if let Some(filter) = &config.log_filter {
            super::logging::check_filter(filter).map_err(|error| vec![format!("--log: {error}")])?;
        }
        let tls = tls::load::load(&config.tls, &config.region, clock::wall()).map_err(|faults| lines(&faults))?;
        Ok(LoadedConfig { config, tls })
    }
}

fn lines(faults: &[Fault]) -> Vec<String> {
    faults.iter().map(ToString::to_string).collect()
}

/// Reloads the configuration on request, one reload at a time.
#[derive(Debug)]
pub struct Reloader {
    source: ConfigSource,
    in_force: LoadedConfig,
    reading: bool,
    /// Whether another reload was requested during the current one.
    again: bool,
}

impl Reloader {
    /// Creates a reloader, given the configuration currently in effect.
    pub fn new(source: ConfigSource, in_force: LoadedConfig) -> Reloader {
        Reloader { source, in_force, reading: false, again: false }
    }

    /// Starts a reload and returns `true`. If one is in progress, notes that another is wanted and returns `false`.
    ///
    /// # Errors
    /// The thread cannot be spawned.
    pub fn start(&mut self, post: &InboxSender) -> std::io::Result<bool> {
        if self.reading {
            self.again = true;
            return Ok(false);
        }
        let (source, post) = (self.source.clone(), post.clone());
        thread::Builder::new().name("reload".to_owned()).spawn(move || {
            post.tell(InboxMessage::Reloaded(source.read_strictly().map(Box::new)));
        })?;
        self.reading = true;
        Ok(true)
    }

    /// Marks the current reload as finished. Returns whether another one is wanted.
    pub fn ended(&mut self) -> bool {
        self.reading = false;
        std::mem::take(&mut self.again)
    }

    /// Adopts a new configuration. Returns the settings to pass to the server, and whether anything changed that needs
    /// a restart.
    pub fn take(&mut self, new: LoadedConfig) -> (Reload, bool) {
        let reload = Reload {
            rpc_security: new.tls.rpc.clone(),
            http_security: new.tls.http.clone(),
            verify_tls_names: new.config.tls.checks_names(),
            tls_changed: new.tls.fingerprint != self.in_force.tls.fingerprint,
            rpc_max_conns_per_client: new.config.rpc_max_conns_per_client,
            http_max_conns_per_client: new.config.http_max_conns_per_client,
            proxy_protocol_from: new.config.proxy_protocol_from.clone(),
            dial_tls: new.tls.dial.clone(),
            backup_every: new.config.backup_every,
            backup_keep: new.config.backup_keep,
        };
        // What can change while running is made equal; a difference that is left needs a restart.
        let mut rest = self.in_force.config.clone();
        rest.tls = new.config.tls.clone();
        rest.log_filter.clone_from(&new.config.log_filter);
        rest.rpc_max_conns_per_client = new.config.rpc_max_conns_per_client;
        rest.http_max_conns_per_client = new.config.http_max_conns_per_client;
        rest.proxy_protocol_from.clone_from(&new.config.proxy_protocol_from);
        rest.backup_every = new.config.backup_every;
        rest.backup_keep = new.config.backup_keep;
        let needs_restart = rest != new.config;
        self.in_force.config = rest;
        self.in_force.tls = new.tls;
        (reload, needs_restart)
    }
}
