//! How a relay learns which node a connection belongs to when the node does not register on it.
//!
//! A relay has no state to check a credential against, so only a server's reply proves a node. An agent that
//! reconnects, as after the relay's restart, sends just heartbeats and a query for its allocations that blocks for
//! minutes. Either serves as proof: the relay first sends the query without its wait, and then again as it came.

use std::sync::Arc;

use crate::api::outcome::Effect;
use crate::api::{Caller, ProvenNode};
use crate::base::uuid::is_uuid;
use crate::server::context::Next;
use crate::server::io::Settings;
use crate::server::tables::calls::ActiveCall;
use crate::server::tables::parked::Query;
use crate::state::State;
use crate::state::secret::is_digest;
use crate::wire::methods::{self};
use crate::wire::patch::text_at;

use super::callers::effects_of;

/// Returns whether a relay forwards this blocking query without its wait, because the reply will prove the node or add
/// its secret to an identity.
pub(super) fn is_wanted(active: &ActiveCall, settings: &Settings, state: &State) -> bool {
    if !settings.is_relay()
        || active.fields.min_query_index == 0
        || !active.query.method.is(methods::NodeGetClientAllocs)
    {
        return false;
    }
    let known = active.query.caller.proven_node.as_ref();
    proven_by(&effects_of(active, &settings.region, state))
        .is_some_and(|shown| known.is_none_or(|known| is_better(shown, known)))
}

/// Returns whether `one` has a node's secret and `other` only that node's identity. The secret does not expire, and
/// Nomad 1.11.3 and 2.0.0 accept no introduction without it. Like Nomad, this takes every UUID for a secret.
pub(in crate::server) fn is_better(one: &ProvenNode, other: &ProvenNode) -> bool {
    one.id == other.id && is_uuid(&one.secret_id) && !is_uuid(&other.secret_id)
}

/// Continues a query whose first reply has proven its node with `effects`. The caller does not get that reply.
pub(super) fn on_proven(active: &mut ActiveCall, effects: Vec<Effect>) -> Next {
    let proven_node = proven_by(&effects).cloned();
    active.query.caller = Arc::new(Caller { proven_node, ..(*active.query.caller).clone() });
    Next::RouteAfter(effects)
}

fn proven_by(effects: &[Effect]) -> Option<&ProvenNode> {
    effects.iter().find_map(|effect| if let Effect::ProveNode(node) = effect { Some(node) } else { None })
}

/// Returns the node that an accepted heartbeat proves, with the heartbeat's token as its credential.
///
/// Returns `None` if the connection has already shown the node's secret.
pub(super) fn by_heartbeat(query: &Query, id: &Arc<str>) -> Option<ProvenNode> {
    let has_secret = query.caller.proven_node.as_ref().is_some_and(|node| node.id == *id && is_uuid(&node.secret_id));
    let token =
        text_at(&query.body, &["AuthToken"]).filter(|token| !has_secret && !token.is_empty() && !is_digest(token))?;
    Some(ProvenNode { id: Arc::clone(id), secret_id: token.into(), abroad: None })
}
