//! Ties the node of a holdfast agent to one running machine.
//!
//! Machines cloned from one disk share the node's ID and secret, but not the boot ID. The node belongs to the boot ID
//! in its attributes. A machine with another one is either a clone or the same machine after a reboot, and finds out
//! which by calling the holder. This guards against mistakes only, since both machines have the secret.

use crate::state::State;
use crate::state::node::{Node, NodeStatus};
use crate::wire::body::node_agent::{BOOT_ID, NODE_HELD};
use crate::wire::body::node_call::AgentFields;
use crate::wire::class::ErrorKind;
use crate::wire::methods::NodeHolder;
use crate::wire::msgpack::Msg;
use crate::wire::patch::text_at;

use super::heartbeat::{NODE_NOT_FOUND, require_proof};
use super::to_node::{NO_PATH, call};
use crate::api::answer::{Call, HandlerError, HandlerResult};
use crate::api::auth::node::{PresentedToken, prove, require_tls_name};
use crate::api::outcome::Outcome;
use crate::api::{Ctx, Request};

/// Refuses a holdfast agent that does not hold the node. Other agents send no boot ID.
pub(in crate::api) fn require_holder(node: &Node, agent: &AgentFields) -> Result<(), HandlerError> {
    if agent.boot_id.is_empty() {
        return Ok(());
    }
    match node.field("Attributes").and_then(|attributes| text_at(attributes, &[BOOT_ID])) {
        Some(held_by) if held_by != agent.boot_id => Err(HandlerError::fixed(ErrorKind::NodeHeld, NODE_HELD)),
        _ => Ok(()),
    }
}

/// Checks the registration of a known node against its holder. Returns `true` if it comes from a holdfast agent and
/// changes nothing, so that it needs no log entry.
pub(super) fn check_registration(stored: &Node, node: &[u8], request: &Request<'_>) -> Result<bool, HandlerError> {
    let agent = AgentFields::from_bytes(request.body).unwrap_or_default();
    if stored.status != NodeStatus::Down && !agent.takes_over {
        require_holder(stored, &agent)?;
    }
    Ok(!agent.boot_id.is_empty() && stored.is_registered_as(node))
}

/// Holdfast.NodeHolder: passes a machine's request on to the agent that holds its node.
pub(in crate::api) fn ask(request: &Call<'_, NodeHolder>, state: &State, ctx: &Ctx) -> HandlerResult {
    let args = request.arguments()?;
    require_tls_name(request, ctx)?;
    let node = state.node(&args.node_id).ok_or(NODE_NOT_FOUND)?;
    require_proof(prove(node, &PresentedToken::new(&args.query.auth_token), request.caller, state, ctx))?;
    Ok(Outcome::ToNode(call(node, request, NO_PATH.to_owned())))
}
