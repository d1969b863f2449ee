//! Limits on what an agent stores in its node. Registering needs no token, and events, lists and results copy the node.

use crate::api::answer::{HandlerError, coded};
use crate::state::weight::Weight;
use crate::wire::body::node::NodeEvent;

use super::register_args::NodeSummary;

/// Largest registration, and largest event, in KiB.
const NODE_KIB_MAX: usize = 1024;
const EVENT_KIB_MAX: usize = 32;
/// Longest field that other rows, log lines and audit records repeat, in bytes.
const FIELD_BYTES_MAX: usize = 512;
/// Size of a control character in JSON, in bytes.
const ESCAPE_BYTES: usize = 6;

/// Returns the size of a text, or of encoded texts, once their control characters are escaped.
pub(super) fn escaped_bytes(bytes: &[u8]) -> usize {
    bytes.len() + bytes.iter().filter(|byte| **byte < b' ').count() * (ESCAPE_BYTES - 1)
}

/// Refuses a large registration.
pub(super) fn check_node(head: &NodeSummary, encoded: &[u8]) -> Result<(), HandlerError> {
    let fields = [
        ("ID", &head.id),
        ("SecretID", &head.secret_id),
        ("Name", &head.name),
        ("Datacenter", &head.datacenter),
        ("NodeClass", &head.node_class),
        ("HTTPAddr", &head.http_addr),
    ];
    if let Some((name, _)) = fields.into_iter().find(|(_, value)| value.len() > FIELD_BYTES_MAX) {
        return Err(coded(400, format_args!("a node's {name} may have at most {FIELD_BYTES_MAX} bytes")));
    }
    if encoded.len() * ESCAPE_BYTES > NODE_KIB_MAX << 10 && escaped_bytes(encoded) > NODE_KIB_MAX << 10 {
        return Err(coded(413, format_args!("a node with its attributes may have at most {NODE_KIB_MAX} KiB")));
    }
    Ok(())
}

/// Refuses a large event.
pub(super) fn check_event(event: &NodeEvent) -> Result<(), HandlerError> {
    if event.weight() > EVENT_KIB_MAX << 10 {
        return Err(coded(413, format_args!("a node event may have at most {EVENT_KIB_MAX} KiB")));
    }
    Ok(())
}
