//! Holdfast.NodePing, by which holdfast's own agent shows the leader every second that its machine is alive.

use std::sync::Arc;
use std::time::Duration;

use crate::state::State;
use crate::state::node::NodeStatus;
use crate::wire::body::node_agent::{NodePingReply, ping_interval};
use crate::wire::entry::liveness::Contact;
use crate::wire::methods::NodePing;

use super::heartbeat::{NODE_NOT_FOUND, require_proof};
use super::holder::require_holder;
use crate::api::Ctx;
use crate::api::answer::{Call, HandlerResult, body_with};
use crate::api::auth::node::{PresentedToken, prove, require_tls_name};
use crate::api::outcome::{Effect, Ping};

/// Holdfast.NodePing. Writes nothing: the leader collects the changes of all agents.
pub(in crate::api) fn ping(request: &Call<'_, NodePing>, state: &State, ctx: &Ctx) -> HandlerResult {
    let args = request.arguments()?;
    require_tls_name(request, ctx)?;
    let node = state.node(&args.node_id).ok_or(NODE_NOT_FOUND)?;
    require_proof(prove(node, &PresentedToken::new(&args.auth_token), request.caller, state, ctx))?;
    require_holder(node, &args.agent)?;
    let is_ready = node.status == NodeStatus::Ready;
    let ping = Ping {
        node_id: Arc::clone(&node.id),
        index: state.api_index().0,
        slack: Duration::from_millis(args.slack_millis),
        // A kept instance of a node that is still down would leave the list for a moment.
        may_list: args.has_published && is_ready,
        is_leaving: args.agent.leaving,
        withdraws: args.agent.withdraws,
    };
    let interval_millis = ping_interval(state.agent_count(Contact::Heard)).as_millis() as u64;
    Ok(body_with(&NodePingReply { is_ready, interval_millis }, vec![Effect::Ping(ping)]))
}
