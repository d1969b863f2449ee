//! Loads the configuration at startup and on SIGHUP. A reload runs on its own thread, so that a slow disk never blocks
//! the event loop, and changes nothing if the configuration is invalid.

mod loading;

use std::path::Path;
use std::sync::Arc;
use std::thread;

pub use self::loading::ConfigSource;
pub(in crate::edge) use self::loading::{ConfigReader, read_token};
pub(crate) use self::loading::{LoadedConfig, ServiceFiles, relay_settings};
use crate::config::Config;
use crate::server::io::{NodeSetup, Relay, Reload, ServicesReload, TlsReload};

use super::inbox::{InboxMessage, InboxSender};
use crate::edge::node::{self};
use crate::edge::tls::load::TlsMaterial;
use crate::edge::tls::validate::Fault;
use crate::edge::tls::watched::{Certificates, Renewal};

/// Maximum size of a token file, in bytes.
pub(in crate::edge) const TOKEN_BYTES_MAX: u64 = 1024;

fn lines(faults: &[Fault]) -> Vec<String> {
    faults.iter().map(ToString::to_string).collect()
}

/// Reloads the configuration on request, one reload at a time.
#[derive(Debug)]
pub(crate) struct Reloader {
    source: ConfigReader,
    in_force: LoadedConfig,
    reading: bool,
    /// Whether another reload was requested during the current one.
    again: bool,
    /// The reload of only the agent's services and default tokens that waits for its turn.
    pub(in crate::edge) wants_services: Option<ServicesReload>,
}

impl Reloader {
    /// Creates a reloader, given the configuration currently in effect.
    pub(in crate::edge) fn new(source: ConfigReader, in_force: LoadedConfig) -> Reloader {
        Reloader { source, in_force, reading: false, again: false, wants_services: None }
    }

    /// Starts a reload and returns `true`. If one is in progress, notes that another is wanted and returns `false`.
    ///
    /// # Errors
    /// The thread cannot be spawned.
    pub(crate) fn start(&mut self, inbox: &InboxSender) -> std::io::Result<bool> {
        if self.reading {
            self.again = true;
            return Ok(false);
        }
        let (source, inbox) = (self.source.clone(), inbox.clone());
        let (running, faults) = (self.in_force.config.clone(), self.in_force.tls.faults.clone());
        thread::Builder::new().name("reload".to_owned()).spawn(move || {
            inbox.tell(InboxMessage::Reloaded(source.read_again(&running, &faults).map(Box::new)));
        })?;
        self.reading = true;
        Ok(true)
    }

    /// Starts to read the files of `node.services_dir`, if that is wanted and no reload is in progress.
    ///
    /// # Errors
    /// The thread cannot be spawned.
    pub(in crate::edge) fn start_services(&mut self, inbox: &InboxSender) -> std::io::Result<()> {
        if let Some(wanted) = self.wants_services.take_if(|_| !self.reading) {
            let files = self.in_force.node.clone().ok_or_else(|| std::io::Error::other("this process has no node"))?;
            let (source, node, inbox) = (self.source.clone(), (self.in_force.config.clone(), files), inbox.clone());
            let read =
                move || inbox.tell(InboxMessage::ServicesRead(ServiceFiles::read(&source, node, wanted).map(Box::new)));
            thread::Builder::new().name("reload".to_owned()).spawn(read)?;
            self.reading = true;
        }
        Ok(())
    }

    /// Adopts the services, and returns the resulting setup of the agent.
    pub(in crate::edge) fn take_services(&mut self, new: ServiceFiles) -> Option<Arc<NodeSetup>> {
        *self.in_force.node.as_mut()? = new.files;
        (self.in_force.config.node, self.in_force.config.given) = (new.node, new.given);
        self.renew_setup()
    }

    /// Marks the current reload as finished. Returns whether another one is wanted.
    pub(crate) fn ended(&mut self) -> bool {
        self.reading = false;
        std::mem::take(&mut self.again)
    }

    /// Returns the keys whose values in `wanted` are not in force.
    pub(in crate::edge) fn unapplied(&self, wanted: &Config) -> Vec<&'static str> {
        self.in_force.config.keys_needing_restart(wanted)
    }

    /// Returns the TLS configurations of `https` checks, if there is a node.
    pub(in crate::edge) fn check_tls(&self) -> Option<&node::CheckTls> {
        Some(&self.in_force.node.as_ref()?.check_tls)
    }

    /// Returns the configuration in force.
    pub(in crate::edge) fn config(&self) -> &Config {
        &self.in_force.config
    }

    /// Returns the TLS files as they were read with that configuration.
    pub(in crate::edge) fn tls(&self) -> &TlsMaterial {
        &self.in_force.tls
    }

    /// Returns `node.command_user`.
    pub(in crate::edge) fn command_user(&self) -> Option<&str> {
        self.in_force.config.node.command_user.as_deref()
    }

    /// Returns `node.state_dir`.
    pub(in crate::edge) fn state_dir(&self) -> &Path {
        &self.in_force.config.node.state_dir
    }

    /// Returns the setup of the agent under the configuration in force.
    fn renew_setup(&mut self) -> Option<Arc<NodeSetup>> {
        let in_force = &mut self.in_force;
        let relay = in_force.relay.as_mut().ok()?.as_mut()?;
        let NodeSetup { id, secret, boot_id, .. } = NodeSetup::clone(relay.node.as_ref()?);
        relay.node = Some(in_force.node.as_ref()?.setup(&in_force.config, id, secret, boot_id));
        relay.node.clone()
    }

    /// Adopts renewed TLS files. Connections outlast that, unless a CA has been removed.
    pub(in crate::edge) fn take_certificates(&mut self, renewal: Renewal) -> TlsReload {
        let new = match renewal {
            Renewal::Members(tls) => Certificates { tls: *tls, consul: self.in_force.consul_security.clone() },
            Renewal::Https(consul) => Certificates { tls: self.in_force.tls.clone(), consul },
        };
        let has_lost_ca = self.in_force.tls.authorities.iter().any(|old| !new.tls.authorities.contains(old));
        self.replace_tls(new, has_lost_ca)
    }

    fn replace_tls(&mut self, Certificates { tls, consul }: Certificates, tls_changed: bool) -> TlsReload {
        let reload = TlsReload {
            rpc_security: tls.rpc.clone(),
            http_security: tls.http.clone(),
            consul_security: consul.clone(),
            certificates: tls.policy.clone(),
            tls_changed,
            dial_tls: tls.dial.clone(),
        };
        (self.in_force.tls, self.in_force.consul_security) = (tls, consul);
        reload
    }

    /// Adopts a new configuration. Returns the settings to pass to the server, and whether anything changed that needs
    /// a restart.
    pub(crate) fn take(&mut self, new: LoadedConfig) -> (Reload, bool) {
        let in_force = &mut self.in_force;
        in_force.config = in_force.config.reloaded(&new.config);
        if in_force.config.node.enabled == new.config.node.enabled {
            in_force.node = new.node;
        }
        let node = self.renew_setup();
        let relay = new.relay.ok().flatten().map(|relay| Relay { node, ..relay });
        let tls_changed = new.tls.fingerprint != self.in_force.tls.fingerprint;
        let reload = Reload {
            config: self.in_force.config.for_state_machine(),
            tls: self.replace_tls(Certificates { tls: new.tls, consul: new.consul_security }, tls_changed),
            dns_token: new.dns_token,
            consul_token: new.consul_token,
            enrolment: new.enrolment,
            // A change of the role needs a restart.
            relay: relay.filter(|_| self.in_force.config.relay.is_some()),
        };
        (reload, self.in_force.config != new.config)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Overrides;
    use crate::config::keys::OnReload;
    use crate::config::tests::keys::changes;

    #[test]
    fn changed_key_is_reloaded_or_reported_as_needing_a_restart() {
        let source = ConfigSource {
            file: None,
            overrides: Overrides { dev: true, ..Overrides::default() },
            host_name: "h".into(),
        };
        let base = source.read_all().unwrap();
        let loaded = |config: &Config| LoadedConfig {
            config: config.clone(),
            relay: Ok(config.relay.as_ref().map(|_| Relay::default())),
            ..base.clone()
        };
        for (key, before, after) in changes() {
            let mut reloader = Reloader::new(source.clone().into(), loaded(&before));
            let (_, needs_restart) = reloader.take(loaded(&after));
            let is_named = reloader.unapplied(&after).iter().any(|named| key.name.starts_with(named));
            let is_fixed = key.on_reload != OnReload::Applied;
            assert_eq!((is_named, needs_restart), (is_fixed, is_fixed), "{}", key.name);
        }
    }
}
