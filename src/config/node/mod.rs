//! The settings of the node agent: the table `[node]`.

pub(crate) mod consul;
pub(crate) mod url;

use std::collections::BTreeMap;
use std::path::Path;

use serde_json::{Value, json};

use self::consul::Fate;
pub(crate) use super::keys::NodeConfig;
use super::path_text;
use crate::base::secret;
use crate::base::service::{CheckDefinition, CheckKind, Definition, Trust};

/// The reason why a check with a command cannot run.
const NO_COMMANDS: &str = "a command runs only with node.allow_commands = true";

/// The place, as `FILE:LINE`, of each key of `[node]` that is set.
#[derive(Clone, Debug, Default, Eq)]
pub(super) struct Places(pub(super) BTreeMap<String, String>);

impl PartialEq for Places {
    /// Moving a key to another line does not change the configuration.
    fn eq(&self, _: &Places) -> bool {
        true
    }
}

impl NodeConfig {
    /// Returns `FILE:LINE: KEY`, the start of an error about a key. A key that is not set has the place of
    /// `node.enabled`.
    pub(crate) fn place_of(&self, key: &str) -> String {
        let place = self.places.0.get(key).or_else(|| self.places.0.get("node.enabled"));
        place.map_or_else(|| key.to_owned(), |place| format!("{place}: {key}"))
    }

    /// Returns the message for a problem with the state directory.
    pub(crate) fn state_dir_error(&self, why: &str) -> String {
        format!("{} = {:?}: {why}", self.place_of("node.state_dir"), secret::path(&self.state_dir))
    }

    /// Returns the instances of all files, and the checks of the node, as the agent runs them.
    pub(crate) fn to_run(&self) -> (Vec<Definition>, Vec<CheckDefinition>) {
        let mut services = [self.services.as_slice(), &self.consul.services].concat();
        let mut checks = [self.checks.as_slice(), &self.consul.checks].concat();
        let all = services.iter_mut().flat_map(|one| &mut one.checks).chain(&mut checks);
        if let Some(why) = self.command_refusal() {
            all.filter(|check| check.command().is_some()).for_each(|check| *check = check.clone().unserved(why));
        }
        (services, checks)
    }

    /// Returns the reason why no command runs, if there is one.
    fn command_refusal(&self) -> Option<&str> {
        if self.allows_commands { self.exposed_configuration.as_deref() } else { Some(NO_COMMANDS) }
    }

    /// Returns the command of each check that has one.
    pub(crate) fn commands(&self) -> impl Iterator<Item = &[String]> {
        let of_consul = self.consul.services.iter().flat_map(|one| &one.checks).chain(&self.consul.checks);
        self.all_checks().map(|(_, check)| check).chain(of_consul).filter_map(CheckDefinition::command)
    }

    /// Returns a message for each file that is skipped, and for each check that cannot run.
    pub(crate) fn faults(&self) -> Vec<String> {
        let of_files = self.consul.notes.iter().filter_map(|note| match &note.fate {
            Fate::Fault(why) => Some(note.place.message(why)),
            Fate::Command => self.command_refusal().map(|why| note.place.message(why)),
            _ => None,
        });
        let of_toml = self.all_checks().filter_map(|(owner, check)| {
            let why = match &check.kind {
                CheckKind::Unserved(why) => why,
                _ => check.command().and(self.command_refusal())?,
            };
            Some(match owner {
                Some(service) => format!("a check of the service {}: {why}", service.name),
                None => format!("the node's check {}: {why}", check.name),
            })
        });
        of_files.chain(of_toml).collect()
    }

    /// Returns each check in TOML with its service, or with `None` if it is the node's.
    pub(crate) fn all_checks(&self) -> impl Iterator<Item = (Option<&Definition>, &CheckDefinition)> {
        let of_services = self.services.iter().flat_map(|one| one.checks.iter().map(move |check| (Some(one), check)));
        of_services.chain(self.checks.iter().map(|check| (None, check)))
    }

    /// Returns the files that the agent reads, each with its key.
    pub(crate) fn files(&self) -> Vec<(&'static str, &Path)> {
        let mut files = Vec::new();
        files.extend(self.token_file.as_deref().map(|file| ("node.token_file", file)));
        files.extend(self.intro_token_file.as_deref().map(|file| ("node.intro_token_file", file)));
        for (owner, check) in self.all_checks() {
            if let Some(Trust::File(file)) = check.probe().and_then(|check| check.probe.trust()) {
                let key = if owner.is_some() { "node.service.check.tls_ca_file" } else { "node.check.tls_ca_file" };
                files.push((key, file));
            }
        }
        files.extend(self.services_dir.iter().chain(&self.service_files).map(|file| ("node.services_dir", &**file)));
        files.dedup();
        files
    }

    /// Returns the warnings about all that is configured in vain.
    pub(crate) fn warnings(&self) -> Vec<String> {
        let lost = self.consul.notes.iter().filter_map(|note| match &note.fate {
            Fate::Lost(why) => Some(note.place.message(&format!("{why}; it is left out"))),
            _ => None,
        });
        self.faults().into_iter().chain(lost).chain(self.warning()).collect()
    }

    fn warning(&self) -> Option<String> {
        if !self.unused_files.is_empty() {
            let files = &self.unused_files;
            return Some(format!(
                "node.services_dir: ignoring files that are empty or not named *.toml, *.json or *.hcl: {files:?}"
            ));
        }
        let key = match () {
            () if !self.services.is_empty() => "[[node.service]]",
            () if !self.checks.is_empty() => "[[node.check]]",
            () => self.services_dir.as_ref().and(Some("node.services_dir"))?,
        };
        (!self.enabled)
            .then(|| format!("{key} has no effect: services are published by a relay with node.enabled = true"))
    }

    /// Describes the node for `/v1/agent/self`. Checks are left out, because their URLs may contain credentials.
    pub(super) fn to_json(&self) -> Value {
        if !self.enabled {
            return Value::Null;
        }
        json!({
            "StateDir": secret::path(&self.state_dir),
            "Class": self.class,
            "Pool": self.pool,
            "TokenFile": path_text(&self.token_file),
            "IntroTokenFile": path_text(&self.intro_token_file),
            "ServicesDir": path_text(&self.services_dir),
            "AllowCommands": self.allows_commands,
            "CommandUser": self.command_user,
            "Services": self.services.iter().chain(&self.consul.services).map(|service| service.name.as_str()).collect::<Vec<_>>(),
        })
    }
}
