//! A cheap decoder for the arguments of Node.Register. An agent sends about sixty attributes with each registration,
//! but only their count and the version matter before the node is proposed.

use crate::wire::body::node::NodeEvent;
use crate::wire::body::node_call::decode_with_raw;
use crate::wire::body::query::WriteRequest;
use crate::wire::msgpack::{Decoder, Encoder, Msg, Raw, Result, charge_copy};
use crate::wire_structs;

/// The attribute with the agent's version.
const VERSION: &str = "nomad.version";

wire_structs! {
    /// The fields of [`NodeRegisterRequest`](crate::wire::body::node_call::NodeRegisterRequest), in their order.
    pub struct RegisterArgs {
        /// The node.
        node: RegisteringNode = "Node",
        /// Not sent by any agent observed.
        node_event: Option<NodeEvent> = "NodeEvent",
        /// Set between servers.
        create_node_pool: bool = "CreateNodePool",
        ..write: WriteRequest,
    }
    /// The fields of a node that registration validates.
    pub struct NodeSummary {
        /// The node's ID.
        id: String = "ID",
        /// The secret that authenticates the node.
        secret_id: String = "SecretID",
        /// The node's datacenter.
        datacenter: String = "Datacenter",
        /// The node's name.
        name: String = "Name",
        /// `ip:port` of its HTTP API.
        http_addr: String = "HTTPAddr",
        /// A summary of the host's attributes.
        attributes: Attributes = "Attributes",
        /// The node's pool; empty means `default`.
        node_pool: String = "NodePool",
        /// The node's class.
        node_class: String = "NodeClass",
        /// The status that the node reports.
        status: String = "Status",
    }
}

/// A registering node: the fields to validate, and its complete encoding.
#[derive(Clone, Debug, Default, PartialEq)]
pub(in crate::api) struct RegisteringNode {
    /// `None` for nil.
    pub(in crate::api) head: Option<NodeSummary>,
    pub(in crate::api) raw: Raw,
}

impl Msg for RegisteringNode {
    fn encode(&self, e: &mut Encoder) {
        self.raw.encode(e);
    }

    fn decode(d: &mut Decoder<'_>) -> Result<Self> {
        Ok(decode_with_raw(d)?
            .map_or_else(RegisteringNode::default, |(head, raw)| RegisteringNode { head: Some(head), raw }))
    }
}

/// A summary of a node's attributes, all of which were checked to be strings.
#[derive(Clone, Debug, Default, PartialEq)]
pub(in crate::api) struct Attributes {
    pub(in crate::api) count: usize,
    /// The agent's version; empty if it reports none.
    pub(in crate::api) version: String,
}

impl Msg for Attributes {
    /// Encodes only the version, since this type is never forwarded.
    fn encode(&self, e: &mut Encoder) {
        e.map(1);
        e.str(VERSION);
        e.str(&self.version);
    }

    fn decode(d: &mut Decoder<'_>) -> Result<Self> {
        let mut attributes = Attributes { count: d.map()?.unwrap_or(0), version: String::new() };
        // Later readers decode these into a map, where many tiny entries would take many times their encoded size.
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

/// Reads a string, and charges it to the decoder's memory budget as if it were copied.
fn text<'a>(d: &mut Decoder<'a>) -> Result<&'a [u8]> {
    let text = d.str_bytes()?;
    charge_copy(d, text.len()).map(|()| text)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::body::node_call::{NodeArgument, NodeHead, NodeRegisterRequest};
    use crate::wire::msgpack::owned;

    /// The full request type decodes the same values and reports the same errors.
    #[test]
    fn register_args_decode_like_the_full_request() {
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
        let read = RegisterArgs::from_bytes(&whole).unwrap();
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
                (NodeRegisterRequest::from_bytes(&wrong(value)), RegisterArgs::from_bytes(&wrong(value)));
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
            assert_eq!(RegisterArgs::decode(&mut Decoder::new(&many).within_own_size()).unwrap_err(), whole);
        }
    }
}
