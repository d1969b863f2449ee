//! The state machine that combines links, the peer table and bootstrap. It takes hellos and heartbeats, and outputs
//! what to dial, send and persist.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use log::Level;

use crate::base::id::{ConnId, ReplicaId};
use crate::base::rng::Rng;
use crate::base::time::{Instant, WallTime};
use crate::consensus::Membership;
use crate::server::io::{ClusterFile, Settings};
use crate::wire::class::server::LinkRefusal;
use crate::wire::raft::{Beat, RaftFrame, Rules, SecretFile, ServerHello};

use super::bootstrap::asking::Asking;
use super::bootstrap::{Bootstrap, BootstrapStep, is_majority};
use super::forks;
use super::handshake::shortened;
use super::identity::Identity;
use super::links::{LinkAction, LinkKind, LinkTiming, Links};
use super::proof::Proofs;
use super::table::{Peer, PeerTable};

/// Delay before the first report of what bootstrap is waiting for. If all servers are running, it finishes sooner.
const FIRST_WAIT: Duration = Duration::from_secs(3);
/// Minimum interval between repeats of the same log line.
const SAME_LINE: Duration = Duration::from_secs(10);
/// Maximum number of log lines remembered for suppressing repeats.
const LINES_MAX: usize = 64;

/// An action for the state machine's owner to perform.
#[derive(Debug, PartialEq)]
pub(super) enum PeerAction {
    /// Dial this address for raft.
    Dial(Arc<str>),
    /// Admit an inbound link.
    Admit(ConnId),
    /// Send a frame on a link.
    Send(ConnId, RaftFrame),
    /// End a link at once.
    Close(ConnId),
    /// Keep this on disk, then call [`PeerMachine::on_kept`].
    Keep(ClusterFile),
    /// Keep the cluster's secret on disk, then call [`PeerMachine::on_secret_kept`].
    KeepSecret(SecretFile),
    /// Bootstrap the group with these voters.
    BootstrapGroup(Vec<ReplicaId>),
    /// Tell the replica that another server knows it to have stored this index.
    Acknowledged(u64),
    /// Tell the replica that an earlier process had lost entries up to this index.
    LostEntries(u64),
    /// End the replica's part in the cluster.
    StopReplica,
    /// Take in what another server knows of other regions.
    Regions(Vec<(String, Vec<String>)>),
    /// Write a line to the log.
    Log(Level, String),
    /// Report what this server is waiting for before it can join or bootstrap a cluster.
    Waits(String),
}

/// The result of a frame that the state machine passes on to its owner.
#[derive(Debug, PartialEq)]
#[allow(clippy::large_enum_variant)] // It is returned once and never stored.
pub(super) enum FrameOutcome {
    /// The link to this replica can be used from now on.
    Up(u64),
    /// Information about servers or their status has changed.
    Changed,
    /// A frame for the owner from this replica. `incoming` is true if it arrived on a link that the replica dialled.
    Frame { replica: u64, incoming: bool, frame: RaftFrame },
}

/// The state machine for known servers, the links to them, and bootstrap.
#[derive(Debug)]
pub(in crate::server) struct PeerMachine {
    pub(in crate::server) peer_table: PeerTable,
    pub(in crate::server) links: Links,
    pub(super) bootstrap: Bootstrap,
    pub(super) asking: Asking,
    /// The cluster's secret and the proofs received on each link.
    pub(super) proofs: Proofs,
    pub(super) identity: Identity,
    /// Whether the addresses in the cluster file are left alone, because they may be those of this copy's originals.
    pub(super) ignores_former_peers: bool,
    /// Index up to which the replica has lost acknowledged entries; 0 if it has lost none.
    pub(super) lost_entries: u64,
    /// Version of the secret file that each replica has on disk.
    pub(super) secret_versions: BTreeMap<u64, u64>,
    /// The members without this server's key for admitting servers, as last logged.
    pub(super) logged_without_key: Option<Vec<u64>>,
    /// Time of the next recheck of the links, which may close some.
    pub(super) check_at: Option<Instant>,
    /// This server's acceptance rules, which the others compare with their own.
    pub(in crate::server) rules: Rules,
    /// This server's `limits.memory`.
    pub(super) memory_bytes: u64,
    /// Status that this server sends in its heartbeats.
    pub(super) own_beat: Beat,
    /// The address of each server in the replicated state at the start, by ID.
    pub(super) recorded: BTreeMap<String, String>,
    /// This server's latest addresses; empty if it has never moved.
    pub(super) addresses: Vec<String>,
    /// Whether this server has been removed from the cluster.
    pub(super) removed: bool,
    /// Servers of other regions, by region, as sent in hellos.
    pub(in crate::server) regions: BTreeMap<String, Vec<String>>,
    pub(super) actions: VecDeque<PeerAction>,
    logged: BTreeMap<String, Instant>,
    /// Whether the contents of the hello have changed since it was last sent.
    pub(super) hello_is_old: bool,
    /// Time of the next report of what bootstrap is waiting for.
    waiting_at: Instant,
    /// Time at which another server last refused this one, and whether that was for lack of the cluster's secret.
    pub(super) last_refusal: Option<(Instant, bool)>,
}

impl PeerMachine {
    /// Creates the state machine. `recorded` has the servers' addresses in the replicated state.
    pub(super) fn new(
        settings: &Settings,
        recorded: BTreeMap<String, String>,
        now: Instant,
        wall: WallTime,
    ) -> PeerMachine {
        let own = ServerHello {
            id: settings.server_id.clone(),
            replica: settings.replica.0,
            name: settings.name.clone(),
            region: settings.region.clone(),
            datacenter: settings.datacenter.clone(),
            rpc_addr: settings.advertise_rpc.clone(),
            http_addr: settings.advertise_http.clone(),
            build: settings.version.clone(),
            since: wall.unix_nanos(),
        };
        let named = settings.join.iter().filter(|address| **address != settings.advertise_rpc).count();
        let allowed = settings.bootstrap_expect == 1 || is_majority(settings.bootstrap_expect, named + 1);
        let mut bootstrap = match settings.enrolment {
            Some(_) => Bootstrap::joining(&own.id, settings.cluster.clone()),
            None if settings.counts_any && !settings.is_relay() => {
                Bootstrap::counting_any(settings.bootstrap_expect, &own.id, settings.cluster.clone())
            }
            None => Bootstrap::new(settings.bootstrap_expect, &own.id, settings.cluster.clone(), allowed),
        };
        if settings.founds_at_once() {
            bootstrap.found_at_once();
        }
        let rng = Rng::from_seed(settings.seed ^ settings.replica.0.rotate_left(17));
        let mut links = Links::new(LinkTiming::of(settings.election_timeout), rng, &own.rpc_addr);
        for address in &settings.join {
            links.add_target(now, address, None, true);
        }
        let last = bootstrap.address_of(&own.id).or(recorded.get(&own.id).map(String::as_str));
        let former = last.filter(|last| *last != own.rpc_addr);
        let ignores_former_peers = named > 0 && last != Some(&own.rpc_addr);
        for (id, address) in settings.cluster.known.iter().filter(|(id, _)| *id != own.id && !ignores_former_peers) {
            links.add_target(now, address, Some(id), false);
        }
        let enrolled = settings.enrolment.as_ref().filter(|_| settings.relay.is_none() && !ignores_former_peers);
        for address in enrolled.iter().flat_map(|held| &held.servers) {
            links.add_target(now, address, None, false);
        }
        let mut actions = VecDeque::new();
        if let Some(former) = former.filter(|_| ignores_former_peers) {
            let text = format!("this server's address has changed, so it dials only cluster.join: former={former}");
            actions.push_back(PeerAction::Log(Level::Info, text));
        }
        let lost_entries = settings.cluster.lost_entries;
        actions.extend((lost_entries > 0).then_some(PeerAction::LostEntries(lost_entries)));
        let mut machine = PeerMachine {
            addresses: forks::addresses(&settings.cluster.addresses, former, &own.rpc_addr),
            identity: Identity::new(former.is_some(), settings.cluster.duplicate.clone()),
            ignores_former_peers,
            recorded,
            lost_entries,
            peer_table: PeerTable::new(own),
            links,
            bootstrap,
            asking: Asking::new(settings, now),
            proofs: Proofs::new(settings),
            secret_versions: BTreeMap::new(),
            logged_without_key: None,
            check_at: None,
            memory_bytes: settings.memory_bytes as u64,
            rules: Rules {
                acl_enabled: settings.acl_enabled,
                variables_max_bytes: settings.variables_max_bytes as u64,
                locks_min_ttl_ms: u64::try_from(settings.locks_min_ttl.as_millis()).unwrap_or(u64::MAX),
                consul_max_value_bytes: settings.consul_max_value_bytes as u64,
                consul_allows: settings.allows_by_default(),
                consul_namespace: match settings.consul_namespace.as_str() {
                    "default" => String::new(),
                    named => named.to_owned(),
                },
            },
            own_beat: Beat::default(),
            removed: false,
            regions: settings.regions.iter().cloned().collect(),
            actions,
            logged: BTreeMap::new(),
            hello_is_old: false,
            waiting_at: now + FIRST_WAIT,
            last_refusal: None,
        };
        if !machine.identity.excluded.is_empty() {
            machine.stay_out();
        }
        machine
    }

    /// Returns the next action for the owner.
    pub(super) fn poll_action(&mut self) -> Option<PeerAction> {
        self.actions.pop_front()
    }

    /// Returns the time at which [`PeerMachine::on_due`] must next be called.
    pub(super) fn next(&self) -> Option<Instant> {
        let awaits_others = !self.links.is_empty() || self.bootstrap.counts_any();
        let waiting = (self.bootstrap.is_waiting() && awaits_others)
            .then(|| self.asking.until.map_or(self.waiting_at, |until| until.min(self.waiting_at)));
        let names = self.links.names_due().filter(|_| self.lacks_peers());
        self.links.next().into_iter().chain(waiting).chain(names).chain(self.check_at).chain(self.identity.next()).min()
    }

    /// Whether this server still has to find the other servers.
    fn lacks_peers(&self) -> bool {
        self.bootstrap.is_waiting() || self.proofs.members().count() != 1 && self.links.usable().is_empty()
    }

    /// Returns the ID of this server's cluster, or an empty string if it has none.
    pub(in crate::server) fn cluster_id(&self) -> &str {
        self.bootstrap.cluster_id()
    }

    /// Whether this server was a member and is none any more.
    pub(in crate::server) fn is_removed(&self) -> bool {
        self.removed
    }

    /// Queues a frame for sending.
    pub(super) fn send(&mut self, conn: ConnId, frame: RaftFrame) {
        self.actions.push_back(PeerAction::Send(conn, frame));
    }

    /// Queues a heartbeat with this server's status.
    pub(super) fn send_beat(&mut self, conn: ConnId, number: u64) {
        self.send(conn, RaftFrame::Beat(Beat { number, ..self.own_beat.clone() }));
    }

    /// Sends a heartbeat on every outbound link immediately.
    pub(super) fn beat_now(&mut self, now: Instant) {
        self.links.beat_now(now);
        self.on_due(now);
    }

    pub(super) fn log(&mut self, level: Level, text: String) {
        self.actions.push_back(PeerAction::Log(level, text));
    }

    /// Logs a line unless it was logged recently.
    pub(super) fn log_seldom(&mut self, now: Instant, level: Level, text: String) {
        self.logged.retain(|_, at| now.since(*at) < SAME_LINE);
        if self.logged.len() < LINES_MAX && !self.logged.contains_key(&text) {
            self.logged.insert(text.clone(), now);
            self.log(level, text);
        }
    }

    // Membership and the cluster file.

    /// Handles the initial membership or a change to it.
    pub(super) fn on_members(&mut self, now: Instant, members: &Membership) {
        let own = ReplicaId(self.peer_table.own().replica);
        self.bootstrap.on_members(&members.voters, own);
        let all = [&members.voters, &members.learners, &members.voters_outgoing];
        let before: Vec<u64> = self.proofs.members().collect();
        self.proofs.on_members(all.into_iter().flatten().map(|replica| replica.0).collect());
        // A removed server that is down is not dialled any more. If it returns, it dials and is told.
        let (proofs, links) = (&self.proofs, &self.links);
        self.peer_table.forget(|Peer { server, .. }| {
            before.contains(&server.replica) && !proofs.is_member(server.replica) && !links.is_linked(&server.id)
        });
        self.check_soon(now);
        self.step(now);
    }

    /// Handles the completion of an [`PeerAction::Keep`].
    pub(super) fn on_kept(&mut self, now: Instant) {
        let (cluster, founders) = (self.bootstrap.cluster_id().to_owned(), self.bootstrap.founders().to_vec());
        self.bootstrap.kept();
        self.hello_is_old |= self.bootstrap.cluster_id() != cluster || self.bootstrap.founders() != founders;
        self.step(now);
    }

    /// Advances bootstrap, and resends hellos if their contents have changed.
    pub(super) fn step(&mut self, now: Instant) {
        let (links, may_found) = (&self.links, self.bootstrap.is_waiting() && self.may_found(now));
        match self.bootstrap.step(&self.peer_table, |id| links.to_server(id).is_some(), may_found) {
            Some(BootstrapStep::Keep(file, line)) => {
                self.log(Level::Info, line);
                self.actions.push_back(PeerAction::Keep(file));
            }
            Some(BootstrapStep::BootstrapGroup(voters)) => {
                let (cluster, count) = (self.bootstrap.cluster_id().to_owned(), voters.len());
                self.log(Level::Info, format!("cluster bootstrapped: cluster_id={cluster} servers={count}"));
                self.actions.push_back(PeerAction::BootstrapGroup(voters));
            }
            None => self.remember(),
        }
        if std::mem::take(&mut self.hello_is_old) {
            // Inbound links too, so that an older hello in flight there is superseded.
            for conn in self.links.with_hello_sent() {
                self.send_hello(conn);
            }
        }
        self.add_targets(now);
    }

    /// Advances the bootstrap of a server without a cluster, which may have had the last answer that it waited for.
    pub(super) fn step_if_waiting(&mut self, now: Instant) {
        if self.bootstrap.is_waiting() {
            self.step(now);
        }
    }

    /// Persists the servers' addresses and this server's standing for the next start.
    fn remember(&mut self) {
        let heard = self.peer_table.known();
        let servers = heard.iter().chain([self.peer_table.own()]);
        let mut known: Vec<_> = servers.map(|server| (server.id.clone(), server.rpc_addr.clone())).collect();
        known.sort();
        let has_peers = !heard.is_empty() && !self.bootstrap.is_waiting();
        let file = self.bootstrap.remember(|file| {
            if has_peers {
                file.known = known;
            }
            file.duplicate.clone_from(&self.identity.excluded);
            file.lost_entries = self.lost_entries;
            file.addresses.clone_from(&self.addresses);
        });
        self.actions.extend(file.map(PeerAction::Keep));
    }

    fn add_targets(&mut self, now: Instant) {
        let table = &self.peer_table;
        for (id, peer) in table.peers() {
            let addresses = std::iter::once(&peer.server.rpc_addr).chain(&peer.reported);
            for address in addresses.filter(|address| table.at_address(address) == Some(id.as_str())) {
                self.links.add_target(now, address, Some(id), false);
            }
        }
        self.links.retain_targets(|address| {
            table.at_address(address).is_some() || table.peers().next().is_none() || self.identity.awaits(address)
        });
    }

    // Links.

    /// Admits an inbound link, or closes it if there are too many.
    pub(super) fn on_accepted(&mut self, now: Instant, conn: ConnId) {
        let action = if self.links.on_accepted(now, conn) { PeerAction::Admit(conn) } else { PeerAction::Close(conn) };
        self.actions.push_back(action);
    }

    /// Sends the hello on an outbound link that has become ready.
    pub(super) fn on_ready(&mut self, now: Instant, conn: ConnId, address: &Arc<str>) {
        self.links.on_ready(now, conn, address);
        if !self.identity.excluded.is_empty() {
            return self.close(conn);
        }
        self.send_hello(conn);
    }

    pub(super) fn on_dial_failed(&mut self, now: Instant, address: &Arc<str>, error: &str) {
        self.links.on_dial_failed(now, address);
        self.identity.on_dial_failed(address);
        let text = format!("server cannot be reached: address={address} error={error:?}");
        self.log_seldom(now, Level::Warn, text);
        self.step_if_waiting(now);
    }

    /// Handles the end of a link. Returns the server's ID if this was the active link to it.
    pub(super) fn on_closed(&mut self, now: Instant, conn: ConnId, address: Option<&Arc<str>>) -> Option<String> {
        self.proofs.on_closed(conn);
        let id = self.links.on_closed(now, conn, address);
        if let Some(peer) = id.as_deref().and_then(|id| self.peer_table.peer(id)) {
            let text = format!("link to a server ended: name={} id={}", peer.server.name, peer.server.id);
            self.log(Level::Info, text);
        }
        self.step_if_waiting(now);
        id
    }

    /// Handles a frame, and returns anything that the owner must act on.
    pub(super) fn on_frame(&mut self, now: Instant, conn: ConnId, frame: RaftFrame) -> Option<FrameOutcome> {
        let kind = self.links.kind(conn)?;
        self.links.on_received(now, conn);
        let (id, frame) = match (&kind, frame) {
            (_, RaftFrame::Hello(hello)) => return self.on_hello(now, conn, &kind, &hello),
            (_, RaftFrame::Proof { macs }) => return self.on_proof(now, conn, &kind, macs),
            (LinkKind::Outgoing(Some(id)) | LinkKind::Incoming(Some(id)), RaftFrame::Refused { reason })
                if LinkRefusal::of(&reason) == LinkRefusal::Duplicate =>
            {
                self.links.on_refused(conn);
                self.on_refused_as_duplicate(now, id, &shortened(&reason));
                self.close(conn);
                return None;
            }
            (LinkKind::Outgoing(_), RaftFrame::Refused { reason }) => {
                self.on_refused(now, conn, &reason);
                return None;
            }
            (LinkKind::Incoming(None), _) | (LinkKind::Outgoing(None), _) => {
                // Nothing counts before a hello.
                self.close(conn);
                return None;
            }
            (LinkKind::Outgoing(Some(id)) | LinkKind::Incoming(Some(id)), RaftFrame::Secret(file)) => {
                self.on_secret(conn, id, *file);
                return None;
            }
            (LinkKind::Outgoing(Some(id)) | LinkKind::Incoming(Some(id)), RaftFrame::SecretKept { number }) => {
                let replica = self.peer_table.peer(id)?.server.replica;
                self.secret_versions.insert(replica, number);
                return Some(FrameOutcome::Changed);
            }
            (LinkKind::Outgoing(Some(id)), RaftFrame::Beat(beat)) => {
                self.identity.on_answer(conn, beat.number);
                self.hear(now, id, Some(beat));
                return None;
            }
            (LinkKind::Incoming(Some(id)), RaftFrame::Beat(beat)) => {
                let number = beat.number;
                self.hear(now, id, Some(beat));
                self.answer(now, conn, Some(number));
                return None;
            }
            (LinkKind::Incoming(Some(id)), RaftFrame::Refused { reason }) => {
                self.on_removal_notice(now, id, &reason);
                return None;
            }
            (LinkKind::Outgoing(Some(id)), frame) => {
                self.hear(now, id, None);
                let replica = self.peer_table.peer(id)?.server.replica;
                return Some(FrameOutcome::Frame { replica, incoming: false, frame });
            }
            (LinkKind::Incoming(Some(id)), frame) => (id.clone(), frame),
        };
        self.hear(now, &id, None);
        self.answer(now, conn, None);
        let replica = self.links.sender(conn)?;
        if let RaftFrame::Message(message) = &frame
            && message.from != replica
        {
            let text = format!("raft message dropped, it names another sender: server={id} from={}", message.from);
            self.log_seldom(now, Level::Warn, text);
            return None;
        }
        Some(FrameOutcome::Frame { replica, incoming: true, frame })
    }

    /// Takes part of a frame as a sign of life. The time limits of the handshake are not extended.
    pub(super) fn on_bytes(&mut self, now: Instant, conn: ConnId) {
        if let Some(LinkKind::Outgoing(Some(id)) | LinkKind::Incoming(Some(id))) = self.links.kind(conn) {
            self.links.on_received(now, conn);
            self.hear(now, &id, None);
            self.answer(now, conn, None);
        }
    }

    /// Sends a heartbeat back on an inbound link if one is due. `number` is that of the heartbeat being answered,
    /// if any.
    fn answer(&mut self, now: Instant, conn: ConnId, number: Option<u64>) {
        if self.links.answers(now, conn, number.is_some()) {
            self.send_beat(conn, number.unwrap_or(0));
        }
    }

    fn hear(&mut self, now: Instant, id: &str, beat: Option<Beat>) {
        if let Some(peer) = self.peer_table.peer_mut(id) {
            peer.heard = Some(now);
            if let Some(beat) = beat {
                peer.acknowledged = peer.acknowledged.max(beat.applied);
                peer.clock_ahead = (beat.wall != 0).then(|| beat.wall.saturating_sub(self.own_beat.wall));
                peer.beat = beat;
            }
        }
    }

    pub(super) fn close(&mut self, conn: ConnId) {
        self.links.mark_over(conn);
        self.actions.push_back(PeerAction::Close(conn));
    }

    // Time.

    /// Handles any deadlines that have passed.
    pub(super) fn on_due(&mut self, now: Instant) {
        self.identity.expire(now);
        if self.lacks_peers() {
            self.links.retry_names(now);
        }
        for want in self.links.due(now) {
            match want {
                LinkAction::Dial(address) => self.actions.push_back(PeerAction::Dial(address)),
                LinkAction::Beat(conn, number) => self.send_beat(conn, number),
                LinkAction::Close(conn, why) => {
                    if let Some(address) = self.links.address_of(conn) {
                        let text = format!("closing the link to a server: address={address} error={why:?}");
                        self.log_seldom(now, Level::Warn, text);
                    }
                    self.actions.push_back(PeerAction::Close(conn));
                }
            }
        }
        self.check_links(now);
        self.asking.until.take_if(|until| *until <= now);
        self.step_if_waiting(now);
        if self.bootstrap.is_waiting() && self.waiting_at <= now {
            self.waiting_at = now + SAME_LINE;
            let missing = match self.knows_cluster(now) {
                true => "another server has a cluster, and this one waits to reach it and to be admitted".to_owned(),
                false => self.bootstrap.missing(&self.peer_table, &self.links.unanswered()),
            };
            self.actions.push_back(PeerAction::Waits(missing));
        }
    }
}
