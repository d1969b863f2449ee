//! The server's part in Consul's keys and sessions: starts the tombstones, claims the memory of a transaction's reads,
//! and names a relay's node to the listener.

use std::sync::Arc;

use crate::api::http::ConsulNode;
use crate::api::outcome::{Finish, Redacted};
use crate::base::id::CallId;
use crate::base::time::Instant;
use crate::server::Server;
use crate::server::budget::pool::Waiter;
use crate::server::budget::{Part, Paused};
use crate::server::context::consensus_queue::OwnProposal;
use crate::state::State;
use crate::wire::entry::{Command, CommandTag};
use crate::wire::http::HttpRequest;

/// Size up to which the reads of a transaction claim no memory, in bytes.
const FREE_READ_BYTES: usize = 16 * 1024;
/// Memory of a reply and its rendering, as a multiple of what was read.
const READ_COPIES: usize = 3;

impl Server {
    /// Claims the memory of a transaction's reads before it is proposed, because a write cannot run again once there is
    /// room for its reply. Returns `false` if the call waits or has been refused.
    pub(super) fn claim_kv_reads(&mut self, now: Instant, id: CallId, state: &State, command: &Command) -> bool {
        let Command::KvTransact { ops } = command else { return true };
        let Some(active) = self.calls.active(id).filter(|active| active.reply_claim.is_none()) else { return true };
        let read_bytes = state.kv_read_bytes_about(ops) as usize;
        if read_bytes <= FREE_READ_BYTES {
            return true;
        }
        let (client, bytes) = (active.query.caller.peer.ip(), READ_COPIES * read_bytes);
        active.reply_claim = self.budget.pool(Part::Replies).take_any(client, bytes, false);
        let is_claimed = active.reply_claim.is_some();
        if !is_claimed {
            self.await_memory(now, Part::Replies, Waiter { client, bytes, since: now, work: Paused::Read(id) });
        }
        is_claimed
    }

    /// Starts to keep tombstones ahead of a write of keys, once every member supports the commands that came with them.
    pub(super) fn start_tombstones(&mut self, state: &State, finish: &Finish) {
        if matches!(finish, Finish::KvWrite)
            && !state.keeps_kv_tombstones()
            && self.peers.check_all_support(state, CommandTag::KvDeleteTree as u64).is_ok()
        {
            self.writes.propose_own(Command::KvTombstonesStart, OwnProposal::Other);
        }
    }

    /// Updates the Consul listener's record of the relay's node, if the request may need it.
    pub(super) fn refresh_consul_node(&mut self, request: &HttpRequest) {
        let (Some(relay), Some(settings)) = (&self.relay, &self.settings.relay) else { return };
        if ["/v1/session/", "/v1/agent/"].iter().any(|start| request.path.starts_with(start)) {
            // The settings have the node even while the agent is stopping, when a session must still be tied.
            Arc::make_mut(&mut self.http.info.agent).node = settings.node.as_ref().map(|setup| ConsulNode {
                id: setup.id.clone(),
                name: setup.name.clone(),
                secret: Redacted(setup.secret.0.clone()),
                boot_id: setup.boot_id.clone(),
                address: relay.agent.node_address(),
            });
        }
    }
}
