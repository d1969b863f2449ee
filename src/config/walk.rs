//! Shows, compares and reloads configurations by walking the table of keys.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::Config;
use super::consul::GivenSecrets;
use super::keys::{self, Key, OnReload, Setting, Table};

impl Config {
    /// Returns each key with its value, except for the keys of another role or engine.
    fn values(&self) -> impl Iterator<Item = (&'static Key, &dyn Setting)> {
        let mut all = Vec::new();
        self.list_values(&mut all);
        all.into_iter().filter_map(|(name, value)| Some((keys::find(name)?, value)))
    }

    /// Whether the key of this name is `true`.
    pub(crate) fn is_on(&self, name: &str) -> bool {
        self.values().any(|(key, value)| key.name == name && value.equals(&true))
    }

    /// Returns the `Holdfast` object of `/v1/agent/self`: the settings that Nomad does not have, without secrets.
    pub(crate) fn holdfast_json(&self) -> Value {
        let mut json = json!({
            "Version": env!("CARGO_PKG_VERSION"),
            "ConsulAddress": self.listen_consul.first(),
            "DNSAddress": self.listen_dns.first(),
            "Node": self.node.to_json(),
        });
        for (key, value) in self.values().filter(|(key, _)| !key.shown_as.is_empty()) {
            json[key.shown_as] = value.to_json();
        }
        json
    }

    /// Returns the keys whose values differ in `other`.
    pub(crate) fn changed_keys(&self, other: &Config) -> Vec<&'static Key> {
        let others: Vec<_> = other.values().collect();
        let differs = |key: &Key, value: &dyn Setting| {
            others.iter().any(|(its_key, its_value)| its_key.name == key.name && !value.equals(*its_value))
        };
        self.values().filter(|(key, value)| differs(key, *value)).map(|(key, _)| key).collect()
    }

    /// Returns the keys that take effect only at a start and whose values differ in `other`. A name that ends with a
    /// dot stands for a table, and a secret of `holdfastd agent` has the name of the key for which it stands in.
    pub(crate) fn keys_needing_restart(&self, other: &Config) -> Vec<&'static str> {
        let of_keys = self.changed_keys(other).into_iter().filter_map(|key| match key.on_reload {
            OnReload::Applied => None,
            OnReload::Restart | OnReload::Refused => Some(key.name),
            OnReload::RestartOfTable => key.name.split_inclusive('.').next(),
        });
        let of_secrets = [
            (self.given.cluster != other.given.cluster).then_some("cluster.secret_file"),
            (self.given.initial != other.given.initial).then_some("acl.initial_token_file"),
        ];
        let mut seen = BTreeSet::new();
        of_keys.chain(of_secrets.into_iter().flatten()).filter(|name| seen.insert(*name)).collect()
    }

    /// Returns the configuration that is in force after a process with this one has reloaded `wanted`.
    pub(crate) fn reloaded(&self, wanted: &Config) -> Config {
        let (cluster, initial) = (self.given.cluster.clone(), self.given.initial.clone());
        let given = GivenSecrets { cluster, initial, ..wanted.given.clone() };
        let mut next = Config { given, like_consul: self.like_consul, ..wanted.clone() };
        next.keep_fixed(self);
        // They belong to `cluster.join`, which stays.
        if self.relay.is_none() {
            next.pod_queries.clone_from(&self.pod_queries);
        }
        // The node stays as it is until a restart, if it is to be turned on or off.
        if self.relay.is_none() || self.node.enabled != wanted.node.enabled {
            next.node.clone_from(&self.node);
        }
        next
    }
}
