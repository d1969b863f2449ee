//! Encodes the optional fields of a registered instance.

use std::collections::BTreeMap;

use crate::base::service::Extras;
use crate::wire::msgpack::{Decoder, Encoder, Msg, Result};
use crate::wire_structs;

wire_structs! {
    /// The encoding of [`Extras`].
    pub struct EncodedExtras {
        host: String = "h",
        is_unresolved: bool = "u",
        weights: Vec<u16> = "w",
        tagged_addresses: BTreeMap<String, EncodedAddress> = "a",
        enables_tag_override: bool = "o",
        + {
            /// Only `Extended` may carry this.
            locality: Vec<String> = "l",
        }
    }

    /// The encoding of a tagged address.
    pub struct EncodedAddress {
        address: String = "a",
        port: u16 = "p",
    }
}

impl Msg for Extras {
    fn encode(&self, e: &mut Encoder) {
        let Extras { host, is_unresolved, weights, tagged_addresses, enables_tag_override, locality } = self.clone();
        let tagged = tagged_addresses.into_iter().map(|(tag, (address, port))| (tag, EncodedAddress { address, port }));
        let (weights, tagged_addresses) = (weights.into_iter().flatten().collect(), tagged.collect());
        EncodedExtras { host, is_unresolved, weights, tagged_addresses, enables_tag_override, locality }.encode(e);
    }

    fn decode(d: &mut Decoder<'_>) -> Result<Self> {
        let EncodedExtras { host, is_unresolved, weights, tagged_addresses, enables_tag_override, locality } =
            Msg::decode(d)?;
        let tagged_addresses = tagged_addresses.into_iter().map(|(tag, it)| (tag, (it.address, it.port))).collect();
        Ok(Extras {
            host,
            is_unresolved,
            weights: weights.try_into().ok(),
            tagged_addresses,
            enables_tag_override,
            locality,
        })
    }
}
