//! The server's part in Consul's keys and sessions: starts the tombstones, and names a relay's node to the listener.

use std::sync::Arc;

use crate::api::http::ConsulNode;
use crate::api::outcome::{Finish, Redacted};
use crate::server::Server;
use crate::server::context::consensus_queue::OwnProposal;
use crate::state::State;
use crate::wire::entry::{Command, CommandTag};
use crate::wire::http::HttpRequest;

impl Server {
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
