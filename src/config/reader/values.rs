//! Gives the values that were read their types.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use toml::de::DeValue;

use super::super::check::{Checked, check};
use super::super::keys::{KEYS, WhenUnset};
use super::Values;
use crate::base::host::TrustedOrigin;
use crate::base::network::Network;
use crate::base::service::{CheckDefinition, Definition};

impl Values {
    /// Returns the keys that are set, with their values.
    pub(in crate::config) fn iter(&self) -> impl Iterator<Item = (&str, &Checked)> {
        self.set.iter().map(|(name, set)| (name.as_str(), &set.value))
    }

    /// The last line that sets one of the keys; 0 when none does.
    pub(super) fn last_line(&self, names: &[&str]) -> usize {
        names.iter().filter_map(|name| self.set.get(*name)).map(|set| set.line).max().unwrap_or_default()
    }

    /// Returns a key's value, or its default if it is not set.
    pub(super) fn value(&self, name: &str) -> Option<Checked> {
        self.set.get(name).map(|set| set.value.clone()).or_else(|| default(name))
    }

    pub(in crate::config) fn text(&self, name: &str) -> Option<String> {
        match self.value(name) {
            Some(Checked::Text(text)) => Some(text),
            _ => None,
        }
    }

    pub(in crate::config) fn path(&self, name: &str) -> Option<PathBuf> {
        match self.value(name) {
            Some(Checked::Path(path)) => Some(path),
            _ => None,
        }
    }

    pub(in crate::config) fn set_listen(&self, name: &str) -> Option<SocketAddr> {
        match self.value(name) {
            Some(Checked::Listen(address)) => Some(address),
            _ => None,
        }
    }

    pub(in crate::config) fn listen(&self, name: &str) -> SocketAddr {
        self.set_listen(name).unwrap_or(SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 0))
    }

    pub(in crate::config) fn listens(&self, name: &str) -> Vec<SocketAddr> {
        match self.value(name) {
            Some(Checked::Listens(addresses)) => addresses,
            _ => Vec::new(),
        }
    }

    pub(in crate::config) fn set_flag(&self, name: &str) -> Option<bool> {
        match self.value(name) {
            Some(Checked::Flag(flag)) => Some(flag),
            _ => None,
        }
    }

    pub(in crate::config) fn flag(&self, name: &str) -> bool {
        self.set_flag(name).unwrap_or_default()
    }

    pub(in crate::config) fn list(&self, name: &str) -> Vec<String> {
        match self.value(name) {
            Some(Checked::List(list)) => list,
            _ => Vec::new(),
        }
    }

    pub(in crate::config) fn networks(&self, name: &str) -> Option<Vec<Network>> {
        match self.value(name) {
            Some(Checked::Networks(networks)) => Some(networks),
            _ => None,
        }
    }

    pub(in crate::config) fn origins(&self, name: &str) -> Vec<TrustedOrigin> {
        match self.value(name) {
            Some(Checked::Origins(origins)) => origins,
            _ => Vec::new(),
        }
    }

    /// Returns the address in a text, unless it is none that a single machine can have.
    pub(in crate::config) fn ip(&self, name: &str) -> Option<IpAddr> {
        let address = self.text(name)?.parse::<IpAddr>().ok()?.to_canonical();
        (!address.is_unspecified() && !address.is_multicast()).then_some(address)
    }

    pub(in crate::config) fn services(&self, name: &str) -> Vec<Definition> {
        if let Some(Checked::Services(services)) = self.value(name) { services } else { Vec::new() }
    }

    pub(in crate::config) fn checks(&self, name: &str) -> Vec<CheckDefinition> {
        if let Some(Checked::Checks(checks)) = self.value(name) { checks } else { Vec::new() }
    }

    /// Returns the keys that are set for a name such as `regions.*`, each with the part that takes the place of `*`.
    fn below(&self, pattern: &str) -> impl Iterator<Item = (&String, String)> {
        let prefix = pattern.trim_end_matches('*');
        self.set.keys().filter_map(move |name| Some((name, name.strip_prefix(prefix)?.to_owned())))
    }

    /// Returns the lists of those keys, without empty ones.
    pub(in crate::config) fn lists_below(&self, pattern: &str) -> Vec<(String, Vec<String>)> {
        self.below(pattern).map(|(name, last)| (last, self.list(name))).filter(|(_, list)| !list.is_empty()).collect()
    }

    pub(in crate::config) fn texts_below(&self, pattern: &str) -> BTreeMap<String, String> {
        self.below(pattern).filter_map(|(name, last)| Some((last, self.text(name)?))).collect()
    }

    pub(in crate::config) fn number(&self, name: &str) -> u64 {
        match self.value(name) {
            Some(Checked::Number(number)) => number,
            _ => 0,
        }
    }

    pub(in crate::config) fn size(&self, name: &str) -> usize {
        usize::try_from(self.number(name)).unwrap_or(usize::MAX)
    }

    pub(in crate::config) fn span(&self, name: &str) -> Duration {
        match self.value(name) {
            Some(Checked::Span(span)) => span,
            _ => Duration::ZERO,
        }
    }

    pub(in crate::config) fn rate(&self, name: &str) -> f64 {
        match self.value(name) {
            Some(Checked::Rate(rate)) => rate,
            _ => 0.0,
        }
    }
}

/// The checked default of a key that has one.
pub(in crate::config) fn default(name: &str) -> Option<Checked> {
    let key = KEYS.iter().find(|key| key.name == name)?;
    let WhenUnset::Value(text) = key.default else { return None };
    let value = DeValue::parse(text).ok()?;
    check(name, key.kind, value.get_ref()).ok()
}
