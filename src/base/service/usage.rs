//! Counts the tags, metadata and tagged addresses that a node publishes for its instances with an ID.

use std::iter::Sum;

use super::{Definition, PUBLISHED_INSTANCES_MAX, Probe, REGISTERED_BYTES_MAX, SERVICES_PER_NODE_MAX};

/// Maximum number of items in a publication. The servers refuse a request with many more.
const ITEMS_MAX: usize = 8192;
/// The limits of a node, as multiples of those of a publication.
const PUBLICATIONS: usize = SERVICES_PER_NODE_MAX / PUBLISHED_INSTANCES_MAX;

/// The size of some instances.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Usage {
    /// The number of tags, and of keys and values.
    items: usize,
    bytes: usize,
}

impl Usage {
    /// The limits of one publication.
    pub(crate) const PUBLISHED_MAX: Usage = Usage { items: ITEMS_MAX, bytes: REGISTERED_BYTES_MAX };
    /// The limits of a node.
    pub(crate) const MAX: Usage = Usage { items: PUBLICATIONS * ITEMS_MAX, bytes: PUBLICATIONS * REGISTERED_BYTES_MAX };
    /// The limits of Consul's files, which leave room for programs.
    pub(crate) const OF_FILES_MAX: Usage = Usage { items: Usage::MAX.items / 2, bytes: Usage::MAX.bytes / 2 };

    /// Returns the size of an instance, with the notes and bodies of its checks. One from TOML counts as empty.
    pub(crate) fn of(one: &Definition) -> Usage {
        let Some(details) = one.details() else { return Usage::default() };
        let texts = one.tags.iter().chain(details.meta.keys()).chain(details.meta.values());
        let notes = one.checks.iter().map(|check| &check.notes);
        let bodies = one.checks.iter().filter_map(|check| match &check.probe()?.probe {
            Probe::Http(_, options) => Some(&options.body),
            _ => None,
        });
        Usage {
            items: texts.clone().count() + 4 * details.extras.tagged_addresses.len() + details.extras.locality.len(),
            bytes: texts.chain(notes).chain(bodies).map(String::len).sum::<usize>() + details.extras.tagged_bytes(),
        }
    }

    /// Returns the count, the limit and the name of each measure.
    pub(crate) fn against(self, most: Usage) -> [(usize, usize, &'static str); 2] {
        [
            (self.items, most.items, "tags, and keys and values of Meta"),
            (self.bytes, most.bytes, "bytes of tags, Meta, TaggedAddresses, Notes and Body"),
        ]
    }
}

impl Sum for Usage {
    fn sum<I: Iterator<Item = Usage>>(all: I) -> Usage {
        all.fold(Usage::default(), |sum, one| Usage { items: sum.items + one.items, bytes: sum.bytes + one.bytes })
    }
}
