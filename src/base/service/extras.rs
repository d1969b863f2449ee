//! The fields of Consul's API that few instances have.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// The optional fields of an instance that was registered through Consul's API.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Extras {
    /// The host name that was given as the address, if any.
    pub(crate) host: String,
    /// Whether `host` has no address. The instance then carries that of its node, which nobody may be given.
    pub(crate) is_unresolved: bool,
    /// The weights while the instance passes and while it has a warning, unless both are 1.
    pub(crate) weights: Option<[u16; 2]>,
    /// Further addresses, which may be URLs, with their ports.
    pub(crate) tagged_addresses: BTreeMap<String, (String, u16)>,
    pub(crate) enables_tag_override: bool,
}

impl Extras {
    pub(crate) fn is_empty(&self) -> bool {
        *self == Extras::default()
    }

    /// Estimates the memory that the fields take, in bytes.
    pub(crate) fn bytes(&self) -> usize {
        let tagged = self.tagged_addresses.iter().map(|(tag, (address, _))| 64 + tag.len() + address.len());
        size_of::<Extras>() + self.host.len() + tagged.sum::<usize>()
    }
}
