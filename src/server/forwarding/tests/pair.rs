//! A leader, and optionally a follower or relay in front of it, joined by in-memory connections.

use std::sync::Arc;
use std::time::Duration;

use super::own_sessions::leader_with;
use super::{SECOND, follow, rig_with};
use crate::base::id::ConnId;
use crate::base::time::Instant;
use crate::config::RelayConfig;
use crate::consensus::{Leadership, Notice};
use crate::server::io::{Input, Listener, Relay, Settings};
use crate::server::tests::rig::{Rig, settings};
use crate::state::State;
use crate::wire::body::session::SessionKey;
use crate::wire::msgpack::Msg;
use crate::wire::rpc::RequestHead;

const FOLLOWER_ID: &str = "00000000-0000-4000-8000-000000000009";

/// The kind of server that clients connect to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Via {
    Leader,
    Follower,
    Relay,
}

pub(super) const ALL: [Via; 3] = [Via::Leader, Via::Follower, Via::Relay];

pub(super) struct Pair {
    pub(super) leader: Rig,
    front: Option<Rig>,
    /// The ends of each connection, at the front and at the leader.
    links: Vec<(ConnId, ConnId)>,
    /// Whether dials and bytes have to wait, as they do for a frozen server.
    pub(super) drops_packets: bool,
}

pub(super) fn of_cluster() -> Settings {
    let mut settings = settings();
    settings.cluster.cluster_id = "the one cluster".to_owned();
    settings
}

impl Pair {
    pub(super) fn new(via: Via) -> Pair {
        Pair::with_leader(via, leader_with(of_cluster(), 3))
    }

    pub(super) fn with_leader(via: Via, leader: Rig) -> Pair {
        Pair::with_settings(via, leader, of_cluster())
    }

    /// Like [`Pair::with_leader`], with the settings of the process in front.
    pub(super) fn with_settings(via: Via, leader: Rig, of_front: Settings) -> Pair {
        let front = match via {
            Via::Leader => None,
            Via::Follower => {
                let mut rig = rig_with(Settings { server_id: FOLLOWER_ID.to_owned(), ..of_front });
                follow(&mut rig, Some(2));
                Some(rig)
            }
            Via::Relay => {
                let (servers, transfer_timeout) = (vec![SECOND.to_owned()], Duration::from_secs(15));
                let relay = Some(Relay::from(RelayConfig {
                    servers,
                    migrate: true,
                    transfer_timeout,
                    ..RelayConfig::default()
                }));
                let mut rig = Rig::with(
                    Settings { relay, cluster: settings().cluster, ..of_front },
                    State::new(),
                    Default::default(),
                );
                rig.feed(Input::Notices(vec![Notice::Lease(Instant::ZERO), Notice::Leadership(Leadership::default())]));
                Some(rig)
            }
        };
        let mut pair = Pair { leader, front, links: Vec::new(), drops_packets: false };
        pair.wait(Duration::from_secs(1));
        pair
    }

    /// Returns the server that clients connect to.
    pub(super) fn entry(&mut self) -> &mut Rig {
        self.front.as_mut().unwrap_or(&mut self.leader)
    }

    /// Completes dials and carries bytes until both sides are quiet.
    pub(super) fn exchange(&mut self) {
        let Pair { leader, front: Some(front), links, drops_packets: false } = self else { return };
        let peer = SECOND.parse().unwrap();
        let mut is_busy = true;
        while std::mem::take(&mut is_busy) {
            while let Some(ticket) = front.dials.pop() {
                (front.conns, leader.conns) = (front.conns + 1, leader.conns + 1);
                let (near, far) = (ConnId(front.conns), ConnId(leader.conns));
                leader.feed(Input::Accepted { conn: far, listener: Listener::Rpc, peer });
                front.feed(Input::Dialled { ticket, conn: near, peer });
                links.push((near, far));
            }
            for (near, far) in links.iter().copied() {
                let up = front.received(near);
                if !up.is_empty() {
                    // The follower has no raft link, over which it would get a pass.
                    leader.server.ctx.passes = Arc::new([(FOLLOWER_ID.to_owned(), SessionKey::default())].into());
                    leader.say(far, &up);
                }
                let down = leader.received(far);
                if !down.is_empty() {
                    front.say(near, &down);
                }
                is_busy |= !up.is_empty() || !down.is_empty();
            }
        }
    }

    /// Resets all connections to the leader.
    pub(super) fn cut(&mut self) {
        for (near, far) in std::mem::take(&mut self.links) {
            self.leader.feed(Input::Failed { conn: far, error: "reset".to_owned() });
            self.entry().feed(Input::Failed { conn: near, error: "reset".to_owned() });
        }
    }

    /// Drops all further packets of one of the front's connections.
    pub(super) fn mute(&mut self, conn: ConnId) {
        self.links.retain(|(near, _)| *near != conn);
    }

    /// Gives a follower the leader's state.
    pub(super) fn replicate(&mut self) {
        if let Some(front) = self.front.as_ref().filter(|front| !front.server.settings.is_relay()) {
            front.current_state.store(self.leader.current_state.load_full());
        }
    }

    pub(super) fn wait(&mut self, time: Duration) {
        let step = Duration::from_millis(100);
        for _ in 0..time.as_millis() / step.as_millis() {
            self.front.iter_mut().chain([&mut self.leader]).for_each(|rig| rig.wait(step));
            self.exchange();
        }
    }

    /// Sends a call on a client's connection, and lets the servers work on it.
    pub(super) fn send(&mut self, conn: ConnId, method: &str, body: &impl Msg) {
        let head = RequestHead { seq: 1, service_method: method.to_owned() };
        self.entry().say(conn, &[head.to_bytes(), body.to_bytes()].concat());
        self.exchange();
    }
}
