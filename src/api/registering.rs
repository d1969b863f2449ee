//! The arguments of Node.Register as this server looks at them: an agent sends some sixty attributes with each
//! registration, and only how many there are and one of them counts before the node is proposed.

use crate::wire::body::node::NodeEvent;
use crate::wire::body::node_call::with_whole;
use crate::wire::body::query::WriteRequest;
use crate::wire::msgpack::{Decoder, Encoder, Msg, Raw, Result, kept};
use crate::wire_structs;

/// The attribute with the agent's version.
const VERSION: &str = "nomad.version";

wire_structs! {
    /// The fields of [`NodeRegisterRequest`](crate::wire::body::node_call::NodeRegisterRequest), in their order.
    pub struct Registering {
        /// The node.
        node: Arriving = "Node",
        /// Not used by any peer seen.
        node_event: Option<NodeEvent> = "NodeEvent",
        /// Set between servers.
        create_node_pool: bool = "CreateNodePool",
        ..write: WriteRequest,
    }
    /// What is checked of a node.
    pub struct Head {
        /// Who it is.
        id: String = "ID",
        /// What proves it.
        secret_id: String = "SecretID",
        /// Its datacenter.
        datacenter: String = "Datacenter",
        /// Its name.
        name: String = "Name",
        /// `ip:port` of its HTTP API.
        http_addr: String = "HTTPAddr",
        /// What it says of its machine.
        attributes: Attributes = "Attributes",
        /// Its pool; empty means `default`.
        node_pool: String = "NodePool",
        /// Its class.
        node_class: String = "NodeClass",
        /// What it takes itself for.
        status: String = "Status",
    }
}

/// The node: what is checked, and the whole as it came.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Arriving {
    /// `None` for nil.
    pub(super) head: Option<Head>,
    pub(super) raw: Raw,
}

impl Msg for Arriving {
    fn encode(&self, e: &mut Encoder) {
        self.raw.encode(e);
    }

    fn decode(d: &mut Decoder<'_>) -> Result<Self> {
        Ok(with_whole(d)?.map_or_else(Arriving::default, |(head, raw)| Arriving { head: Some(head), raw }))
    }
}

/// All of them were texts.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Attributes {
    pub(super) count: usize,
    /// The agent's version, empty when it says none.
    pub(super) version: String,
}

impl Msg for Attributes {
    /// The version alone: nobody sends this on.
    fn encode(&self, e: &mut Encoder) {
        e.map(1);
        e.str(VERSION);
        e.str(&self.version);
    }

    fn decode(d: &mut Decoder<'_>) -> Result<Self> {
        let mut attributes = Attributes { count: d.map()?.unwrap_or(0), version: String::new() };
        // Whoever reads the node later makes a map of them: very many small ones would take many times their size.
        d.charge(attributes.count.saturating_mul(size_of::<(String, String)>()))?;
        for _ in 0..attributes.count {
            let (name, value) = (text(d)?, text(d)?);
            if name == VERSION.as_bytes() {
                attributes.version = String::from_utf8_lossy(value).into_owned();
            }
        }
        Ok(attributes)
    }
}

/// A text, counted as if it were copied.
fn text<'a>(d: &mut Decoder<'a>) -> Result<&'a [u8]> {
    let text = d.str_bytes()?;
    kept(d, text.len()).map(|()| text)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::wire::body::node_call::{NodeArgument, NodeHead, NodeRegisterRequest};
    use crate::wire::msgpack::owned;

    /// Whoever has the whole request reads the same, and stumbles over the same.
    #[test]
    fn it_says_what_the_whole_request_says() {
        let node = NodeHead {
            id: "a".to_owned(),
            secret_id: "b".to_owned(),
            attributes: [("cpu", "8"), (VERSION, "2.0.5"), ("os", "x")]
                .map(|(k, v)| (k.to_owned(), v.to_owned()))
                .into(),
            ..NodeHead::default()
        };
        let node = NodeArgument { head: None, raw: Raw(node.to_shared()) };
        let whole = NodeRegisterRequest { node, create_node_pool: true, ..NodeRegisterRequest::default() }.to_bytes();
        let read = Registering::from_bytes(&whole).unwrap();
        let (head, known) = (read.node.head.unwrap(), NodeRegisterRequest::from_bytes(&whole).unwrap());
        assert_eq!((head.id.as_str(), head.secret_id.as_str(), read.create_node_pool), ("a", "b", true));
        assert_eq!(head.attributes, Attributes { count: 3, version: "2.0.5".to_owned() });
        assert_eq!(read.node.raw, known.node.raw);

        let wrong = |value: &[u8]| {
            owned(|e| {
                e.map(1);
                e.str("Node");
                e.map(1);
                e.str("Attributes");
                e.map(1);
                e.str("firmware");
                e.raw(value);
            })
        };
        for value in [&b"\x07"[..], b"\xa1\xff", b"\x90"] {
            let (whole, read) =
                (NodeRegisterRequest::from_bytes(&wrong(value)), Registering::from_bytes(&wrong(value)));
            assert_eq!(read.unwrap_err(), whole.unwrap_err());
        }

        // Nor may there be more of them than the whole request may have.
        for pair in [&b"\xc0\xc0"[..], b"\xa1a\xc0", b"\xa1a\xa1b"] {
            let many = owned(|e| {
                e.map(1);
                e.str("Node");
                e.map(1);
                e.str("Attributes");
                e.map(500_000);
                (0..500_000).for_each(|_| e.raw(pair));
            });
            let whole = NodeRegisterRequest::decode(&mut Decoder::new(&many).within_own_size()).unwrap_err();
            assert_eq!(Registering::decode(&mut Decoder::new(&many).within_own_size()).unwrap_err(), whole);
        }
    }
}
