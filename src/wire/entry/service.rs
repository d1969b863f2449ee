//! Log representation of changes to the instances of services.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::base::service::Extras;
use crate::wire::msgpack::{Decoder, Encoder, Fields, Msg, Result, decode_struct};
use crate::wire_structs;

wire_structs! {
    /// Identifies an instance.
    pub struct InstanceName {
        /// Namespace of the service.
        namespace: Arc<str> = "n",
        /// Name of the service.
        service: Arc<str> = "s",
        /// ID of the instance.
        id: Arc<str> = "i",
    }

    /// An instance as its node reports it.
    pub struct InstanceSpec {
        /// IP address of the instance.
        address: Arc<str> = "a",
        /// Port of the instance.
        port: u16 = "p",
        /// Tags of the instance.
        tags: Vec<Arc<str>> = "t",
        /// The reason why a check of the instance or of its node is critical, or why the servers refuse the instance.
        failure: Option<Arc<str>> = "f",
        ..name: InstanceName,
    }

    /// The difference between the stored instances of a node and those that it publishes.
    pub struct ServicesUpdate {
        /// ID of the node.
        node_id: Arc<str> = "n",
        /// CreateIndex of the node, which tells it from a later node with the same ID.
        node_index: u64 = "c",
        /// Index of the last change to the set that the difference applies to; 0 for the empty set.
        revision: u64 = "r",
        /// The instances to add or replace.
        put: Vec<InstanceSpec> = "p",
        /// The instances to remove.
        remove: Vec<InstanceName> = "d",
    }
}

impl InstanceSpec {
    /// Returns the size of the tags in bytes. The other fields are small.
    #[cfg(feature = "server")]
    pub(crate) fn tag_bytes(&self) -> usize {
        self.tags.iter().map(|tag| tag.len()).sum()
    }
}

/// The fields that an instance has only if a program has registered it.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct InstanceDetails {
    /// The program's ID for the instance, which is unique on its node.
    pub id: String,
    /// The program's metadata.
    pub meta: BTreeMap<String, String>,
    /// Only `ServicesCheck` and later commands may carry these, and they are encoded only if present.
    pub(crate) extras: Option<Box<Extras>>,
}

impl InstanceDetails {
    #[cfg(feature = "server")]
    pub(crate) fn has_locality(&self) -> bool {
        self.extras.as_ref().is_some_and(|extras| !extras.locality.is_empty())
    }

    /// Returns the size of the metadata and of the optional fields in bytes.
    #[cfg(feature = "server")]
    pub(crate) fn meta_bytes(&self) -> usize {
        let extras = self.extras.as_deref().map_or(0, Extras::bytes);
        extras + self.meta.iter().map(|(key, value)| key.len() + value.len()).sum::<usize>()
    }
}

impl Fields for InstanceDetails {
    const COUNT: usize = 2;

    fn encode_fields(&self, e: &mut Encoder) {
        e.str("i");
        e.str(&self.id);
        e.str("m");
        self.meta.encode(e);
    }

    fn set_field(&mut self, key: &[u8], d: &mut Decoder<'_>) -> Result<bool> {
        [b"i", b"m", b"x"].iter().position(|known| *known == key).map_or(Ok(false), |nth| self.set_nth(nth, d))
    }

    fn set_nth(&mut self, nth: usize, d: &mut Decoder<'_>) -> Result<bool> {
        match nth {
            0 => self.id = Msg::decode(d)?,
            1 => self.meta = Msg::decode(d)?,
            2 => self.extras = Option::decode(d)?.map(Box::new),
            _ => return Ok(false),
        }
        Ok(true)
    }
}

impl Msg for InstanceDetails {
    fn encode(&self, e: &mut Encoder) {
        e.map(InstanceDetails::COUNT + usize::from(self.extras.is_some()));
        self.encode_fields(e);
        if let Some(extras) = &self.extras {
            e.str("x");
            extras.encode(e);
        }
    }

    fn decode(d: &mut Decoder<'_>) -> Result<Self> {
        decode_struct(d)
    }
}
