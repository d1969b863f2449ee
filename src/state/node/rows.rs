//! Snapshot section of the nodes.

use crate::state::State;
use crate::state::node::{Node, NodeStatus};
use crate::state::section::{NomadRows, Section, fields, tag};
use crate::wire::msgpack::{Decoder, Encoder, Msg, Result as Decoded, owned};

/// Number of fields in a node's row.
const FIELDS: usize = 23;

/// The nodes in ID order.
pub(in crate::state) const SECTION: Section = Section {
    tag: tag::NODES,
    name: "nodes",
    introduced_with: None,
    index: State::nodes_index,
    rows: |state| Box::new(state.nodes.table().rows().map(|node| owned(|e| encode_node(node, e)))),
    restore_row: |state, d| {
        let disorder = d.error("nodes are out of order");
        let node = fields(d, FIELDS, decode_node)?;
        if state.nodes.table().last().is_some_and(|(last, _)| *last >= node.id) {
            return Err(disorder);
        }
        state.nodes.restore(node);
        Ok(())
    },
    restore_index: |state, index| state.nodes.restore_index(index),
    reconcile: |restored, current, restore| restored.nodes.mark_restored(&current.nodes, restore),
    on_restore: |_, _, _| {},
    lower_indexes: |state, most| state.nodes.lower_indexes(most),
    listed_rows: State::node_count,
    nomad_rows: Some(NomadRows {
        position: 2,
        kind: 0,
        rows: |state| Box::new(state.nodes_from("").map(|node| owned(|e| encode_for_nomad(node, e)))),
    }),
};

fn encode_node(node: &Node, e: &mut Encoder) {
    e.array(FIELDS);
    let texts = [
        &node.id,
        &node.secret_id,
        &node.name,
        &node.datacenter,
        &node.node_pool,
        &node.node_class,
        &node.computed_class,
        &node.http_addr,
        &node.version,
    ];
    texts.into_iter().for_each(|text| e.str(text));
    e.str(node.status.as_str());
    e.str(&node.status_description);
    e.i64(node.status_updated_at);
    e.bool(node.eligible);
    node.drain.encode(e);
    node.last_drain.encode(e);
    node.events.encode(e);
    e.u64(node.last_missed_heartbeat_index);
    e.u64(node.last_alloc_update_index);
    e.str(&node.identity_signing_key_id);
    e.u64(node.create_index);
    e.u64(node.modify_index);
    e.bytes(&node.rest);
    e.u64(node.rest_len as u64);
}

fn decode_node(d: &mut Decoder<'_>) -> Decoded<Node> {
    let mut node = Node {
        id: Msg::decode(d)?,
        secret_id: Msg::decode(d)?,
        name: Msg::decode(d)?,
        datacenter: Msg::decode(d)?,
        node_pool: Msg::decode(d)?,
        node_class: Msg::decode(d)?,
        computed_class: Msg::decode(d)?,
        http_addr: Msg::decode(d)?,
        version: Msg::decode(d)?,
        status: decode_status(d)?,
        status_description: Msg::decode(d)?,
        status_updated_at: d.i64()?,
        eligible: d.bool()?,
        drain: Msg::decode(d)?,
        last_drain: Msg::decode(d)?,
        events: Msg::decode(d)?,
        last_missed_heartbeat_index: d.u64()?,
        last_alloc_update_index: d.u64()?,
        identity_signing_key_id: Msg::decode(d)?,
        create_index: d.u64()?,
        modify_index: d.u64()?,
        rest: [].into(),
        rest_len: 0,
    };
    let at = d.error("the fields of a node are not as many as said");
    let rest = d.bytes()?;
    node.rest_len = count_pairs(rest)?;
    node.rest = rest.into();
    if d.u64()? != node.rest_len as u64 {
        return Err(at);
    }
    Ok(node)
}

fn decode_status(d: &mut Decoder<'_>) -> Decoded<NodeStatus> {
    let at = d.error("unknown status");
    NodeStatus::from_word(d.str()?).ok_or(at)
}

/// Counts the pairs of string and value in `bytes`.
fn count_pairs(bytes: &[u8]) -> Decoded<usize> {
    let mut d = Decoder::new(bytes);
    let mut pairs = 0;
    while !d.at_end() {
        d.str()?;
        d.skip()?;
        pairs += 1;
    }
    Ok(pairs)
}

/// Encodes a node for Nomad's tools, with its ID in place of its secret.
fn encode_for_nomad(node: &Node, e: &mut Encoder) {
    let mut whole = Encoder::new();
    node.encode(&mut whole);
    let mut d = Decoder::new(&whole.out);
    // The bytes were just encoded, so decoding cannot fail.
    let fields = d.map().ok().flatten().unwrap_or(0);
    e.map(fields);
    for _ in 0..fields {
        let (Ok(key), Ok(value)) = (d.str(), d.raw()) else { return };
        e.str(key);
        if key == "SecretID" { e.str(&node.id) } else { e.raw(value) }
    }
}
