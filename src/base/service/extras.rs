//! The fields of Consul's API that few instances have.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

const TAGGED_ADDRESSES_MAX: usize = 256;
const TAGGED_BYTES_MAX: usize = 32 * 1024;
pub(super) const HOST_BYTES_MAX: usize = 255;

/// The optional fields of an instance that was registered through Consul's API.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Extras {
    /// The address that was given, unless it is an IP address. It is mostly a host name.
    pub(crate) host: String,
    /// Whether `host` has no address. The instance then carries that of its node, which nobody may be given.
    pub(crate) is_unresolved: bool,
    /// The weights while the instance passes and while it has a warning, unless both are 1.
    pub(crate) weights: Option<[u16; 2]>,
    /// Further addresses, which may be URLs, with their ports.
    pub(crate) tagged_addresses: BTreeMap<String, (String, u16)>,
    pub(crate) enables_tag_override: bool,
    /// The region and the zone, or nothing. They are only shown.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) locality: Vec<String>,
}

/// Checks the region and the zone of an instance or of a node.
pub(crate) fn check_locality(locality: &[String]) -> Result<(), String> {
    let fits = locality.len() <= 2 && locality.iter().all(|name| name.len() <= HOST_BYTES_MAX);
    if fits { Ok(()) } else { Err(format!("Locality: a Region or a Zone has at most {HOST_BYTES_MAX} bytes")) }
}

impl Extras {
    pub(crate) fn is_empty(&self) -> bool {
        *self == Extras::default()
    }

    /// Returns the host name that an agent resolves, or an empty text.
    pub(crate) fn host_name(&self) -> &str {
        if super::is_host_name(&self.host) { &self.host } else { "" }
    }

    /// Returns the size of the tagged addresses as text.
    pub(crate) fn tagged_bytes(&self) -> usize {
        self.tagged_addresses.iter().map(|(tag, (address, _))| tag.len() + address.len()).sum()
    }

    /// Estimates the memory that the fields take, in bytes.
    pub(crate) fn bytes(&self) -> usize {
        const PAIR_BYTES: usize = 64;
        let texts: usize = self.locality.iter().chain([&self.host]).map(String::len).sum();
        size_of::<Extras>() + texts + self.tagged_bytes() + PAIR_BYTES * self.tagged_addresses.len()
    }

    /// Checks the fields against their limits.
    pub(crate) fn check(&self) -> Result<(), String> {
        if self.tagged_addresses.len() > TAGGED_ADDRESSES_MAX || self.tagged_bytes() > TAGGED_BYTES_MAX {
            let limit = format!("{TAGGED_ADDRESSES_MAX} with {TAGGED_BYTES_MAX} bytes in all");
            return Err(format!("TaggedAddresses: an instance has at most {limit}"));
        }
        check_locality(&self.locality)?;
        let fits = self.host.len() <= HOST_BYTES_MAX;
        if fits { Ok(()) } else { Err(format!("Address: a host name has at most {HOST_BYTES_MAX} bytes")) }
    }
}
