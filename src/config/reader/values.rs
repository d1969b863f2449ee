//! Gives the values that were read their types.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use toml::de::DeValue;

use super::super::check::{Checked, check};
use super::super::keys::{KEYS, WhenUnset};
use super::Values;
use crate::base::host::TrustedOrigin;
use crate::base::network::Network;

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

    pub(in crate::config) fn set_networks(&self, name: &str) -> Option<Vec<Network>> {
        match self.value(name) {
            Some(Checked::Networks(networks)) => Some(networks),
            _ => None,
        }
    }

    pub(in crate::config) fn networks(&self, name: &str) -> Vec<Network> {
        self.set_networks(name).unwrap_or_default()
    }

    pub(in crate::config) fn origins(&self, name: &str) -> Vec<TrustedOrigin> {
        match self.value(name) {
            Some(Checked::Origins(origins)) => origins,
            _ => Vec::new(),
        }
    }

    /// The lists of a table whose keys may have any name; empty ones left out.
    pub(in crate::config) fn lists_below(&self, prefix: &str) -> Vec<(String, Vec<String>)> {
        let names = self.set.keys().filter_map(|name| name.strip_prefix(prefix).map(|last| (name, last)));
        let lists = names.map(|(name, last)| (last.to_owned(), self.list(name)));
        lists.filter(|(_, list)| !list.is_empty()).collect()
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
    check(key, value.get_ref()).ok()
}
