//! A relay in front of three scripted servers, which speak the real protocol over in-memory connections.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;

use super::lookups::Catalog;
use crate::base::id::{ConnId, StreamId};
use crate::base::metric::Id;
use crate::base::time::{Instant, WallTime};
use crate::config::RelayConfig;
use crate::conn::{Answer, Conn, Event, RpcCall, Security};
use crate::forward::resumable::beginning;
use crate::server::Server;
use crate::server::io::{ClusterOutput, Input, KnownServers, Listener, Output, Relay, Settings};
use crate::server::streams::events::{error_message, gap_message, heartbeat_message};
use crate::server::tests::rig::{START, settings};
use crate::state::State;
use crate::wire::body::event::EventStreamRequest;
use crate::wire::body::query::route_fields;
use crate::wire::body::status::{ServerRow, ServersRequest, ServersResponse};
use crate::wire::msgpack::{Bytes, Messages, Msg};
use crate::wire::streaming::{EventData, EventStreamWrapper};

pub(super) const SERVERS: [&str; 3] = ["10.0.0.1:4647", "10.0.0.2:4647", "10.0.0.3:4647"];
pub(super) const TRANSFER_TIMEOUT: Duration = Duration::from_secs(15);

/// The behaviour of a scripted server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Script {
    Works,
    /// Dials are refused.
    Down,
    /// Connections are accepted and closed.
    Closes,
    /// Connections are accepted, and nothing is read.
    Stalls,
    /// Event streams are acknowledged, and nothing follows.
    OnlyAcks,
    /// Event streams are acknowledged, then refused.
    Refuses,
    /// Event streams are closed after their first message.
    Quits,
    /// Event streams start at entry 1, and no events follow.
    Lags,
    /// Event streams start with the latest entry.
    Forgot,
}

/// A scripted server's end of a connection.
struct Peer {
    server: usize,
    conn: Conn,
    /// The next entry of each event stream, and its bytes that wait for credit.
    streams: BTreeMap<StreamId, (u64, Vec<u8>)>,
    queries: Vec<RpcCall>,
}

pub(super) struct Fakes {
    pub(super) relay: Server,
    pub(super) now: Instant,
    is_nomad: bool,
    pub(super) scripts: [Script; 3],
    peers: BTreeMap<ConnId, Peer>,
    /// Index of the last entry. Every entry has events.
    pub(super) index: u64,
    /// Bytes of padding in each entry's message.
    pub(super) padding: usize,
    pub(super) catalog: Catalog,
    /// Everything that the relay has written to its state directory.
    pub(super) remembered: Vec<KnownServers>,
    pub(super) dials: usize,
    /// The responses of the DNS port.
    pub(super) datagrams: Vec<Vec<u8>>,
    conns: u64,
    received: BTreeMap<ConnId, Vec<u8>>,
    inputs: Vec<Input<'static>>,
}

impl Fakes {
    pub(super) fn new(is_nomad: bool) -> Fakes {
        Fakes::starting(is_nomad, [Script::Works; 3], &SERVERS, None)
    }

    /// Returns a relay one second after its start.
    pub(super) fn starting(
        is_nomad: bool,
        scripts: [Script; 3],
        configured: &[&str],
        known_servers: Option<KnownServers>,
    ) -> Fakes {
        let servers = configured.iter().map(ToString::to_string).collect();
        let keys = RelayConfig {
            servers,
            migrate: true,
            stale_lookups: true,
            transfer_timeout: TRANSFER_TIMEOUT,
            ..RelayConfig::default()
        };
        let relay = Some(Relay { known_servers, ..keys.into() });
        let (state, now) = (Arc::new(ArcSwap::from_pointee(State::new())), Instant::ZERO + Duration::from_secs(1));
        let mut fakes = Fakes {
            relay: Server::new(Settings { relay, ..settings() }, state, now, WallTime::from_unix_nanos(START)),
            now,
            is_nomad,
            scripts,
            remembered: Vec::new(),
            peers: BTreeMap::new(),
            index: 3,
            padding: 0,
            catalog: Catalog::default(),
            dials: 0,
            datagrams: Vec::new(),
            conns: 0,
            received: BTreeMap::new(),
            inputs: Vec::new(),
        };
        fakes.wait(Duration::from_secs(1));
        fakes
    }

    /// Changes a server's behaviour, which ends its connections if it no longer keeps any.
    pub(super) fn script(&mut self, server: usize, script: Script) {
        self.scripts[server] = script;
        let ends = |peer: &mut Peer| peer.server == server && matches!(script, Script::Down | Script::Closes);
        let ended: Vec<ConnId> = self.peers.iter_mut().filter_map(|(conn, peer)| ends(peer).then_some(*conn)).collect();
        for conn in ended {
            self.peers.remove(&conn);
            self.inputs.push(Input::Failed { conn, error: "connection reset by peer".to_owned() });
        }
    }

    /// Changes the behaviour of all servers but one.
    pub(super) fn script_others(&mut self, but: usize, script: Script) {
        (0..3).filter(|server| *server != but).for_each(|server| self.script(server, script));
    }

    /// Connects a client that sends these bytes.
    pub(super) fn client(&mut self, bytes: &[u8]) -> ConnId {
        self.client_at(Listener::Rpc, bytes)
    }

    pub(super) fn client_at(&mut self, listener: Listener, bytes: &[u8]) -> ConnId {
        self.conns += 1;
        let (conn, peer) = (ConnId(self.conns), "192.0.2.7:4000".parse().unwrap());
        self.feed(Input::Accepted { conn, listener, peer });
        self.feed(Input::Received { conn, bytes });
        self.wait(Duration::from_millis(10));
        conn
    }

    pub(super) fn received(&self, conn: ConnId) -> &[u8] {
        self.received.get(&conn).map_or(&[], Vec::as_slice)
    }

    /// Returns the indexes of the documents that a subscriber has received, and its error.
    pub(super) fn events(&self, conn: ConnId) -> (Vec<u64>, Option<String>) {
        let (mut messages, mut indexes) = (Messages::default(), Vec::new());
        messages.push(self.received(conn));
        messages.next(usize::MAX).unwrap().expect("the ack");
        while let Some(message) = messages.next(usize::MAX).unwrap() {
            let EventStreamWrapper { error, event } = EventStreamWrapper::from_bytes(message).unwrap();
            if let Some(error) = error {
                return (indexes, Some(error.message));
            }
            let document: serde_json::Value = serde_json::from_slice(&event.unwrap().data.0).unwrap();
            indexes.extend(document["Index"].as_u64());
        }
        (indexes, None)
    }

    /// Returns the servers that have an event stream or hold a blocking query.
    pub(super) fn serving(&self) -> Vec<usize> {
        let serves = |peer: &&Peer| !peer.streams.is_empty() || !peer.queries.is_empty();
        self.peers.values().filter(serves).map(|peer| peer.server).collect()
    }

    /// Returns the numbers of successes, recoverable errors and fatal errors, which add up to the attempts.
    pub(super) fn counts(&mut self) -> [u64; 3] {
        let metrics = self.relay.metrics();
        let counts = [Id::MigrationsDone, Id::MigrationsPut, Id::MigrationsLost].map(|id| metrics.counter(id));
        assert_eq!(counts.iter().sum::<u64>(), metrics.counter(Id::Migrations));
        counts
    }

    /// Lets time pass, with a new entry every half second.
    pub(super) fn write_for(&mut self, time: Duration) {
        for _ in 0..time.as_millis() / 500 {
            self.index += 1;
            self.wait(Duration::from_millis(500));
        }
    }

    /// Lets time pass without new entries.
    pub(super) fn wait(&mut self, time: Duration) {
        let end = self.now + time;
        for _ in 0..100_000 {
            self.feed(Input::Timeout);
            if self.exchange() {
                continue;
            }
            if self.now == end {
                return;
            }
            self.now = self.relay.poll_timeout().map_or(end, |at| at.clamp(self.now, end));
        }
        panic!("the relay is never at rest");
    }

    pub(super) fn feed(&mut self, input: Input<'_>) {
        self.relay.handle_input(self.now, WallTime::from_unix_nanos(START), input);
        while let Some(output) = self.relay.poll_output() {
            match output {
                Output::Cluster(ClusterOutput::Dial { ticket, address, .. }) => self.on_dial(ticket, &address),
                Output::RememberServers(known) => self.remembered.push(*known),
                Output::Datagram { bytes, .. } => self.datagrams.push(bytes),
                Output::Flush(conn) | Output::Close { conn, linger: true, .. } => {
                    while !self.relay.to_send(conn).is_empty() {
                        let bytes = self.relay.to_send(conn).to_vec();
                        self.relay.sent(self.now, conn, bytes.len());
                        self.received.entry(conn).or_default().extend(bytes);
                    }
                }
                _ => {}
            }
        }
    }

    fn on_dial(&mut self, ticket: u64, address: &str) {
        let server = SERVERS.iter().position(|known| *known == address).unwrap();
        self.dials += 1;
        if self.scripts[server] == Script::Down {
            return self.inputs.push(Input::DialFailed { ticket, error: "connection refused".to_owned() });
        }
        self.conns += 1;
        let mut conn = Conn::accept_rpc(self.now, self.relay.conns.limits(), &Security::default());
        conn.admit(self.now);
        self.peers.insert(ConnId(self.conns), Peer { server, conn, streams: BTreeMap::new(), queries: Vec::new() });
        self.inputs.push(Input::Dialled { ticket, conn: ConnId(self.conns), peer: address.parse().unwrap() });
        self.script(server, self.scripts[server]);
    }

    /// Passes inputs and bytes between the relay and the servers once. Returns whether there were any.
    fn exchange(&mut self) -> bool {
        let inputs = std::mem::take(&mut self.inputs);
        let mut is_busy = !inputs.is_empty();
        inputs.into_iter().for_each(|input| self.feed(input));
        for conn in self.peers.keys().copied().collect::<Vec<_>>() {
            let Some(mut peer) = self.peers.remove(&conn) else { continue };
            if self.scripts[peer.server] != Script::Stalls {
                let bytes = self.received.remove(&conn).unwrap_or_default();
                is_busy |= !bytes.is_empty();
                peer.conn.handle_bytes(self.now, &bytes);
                self.serve(&mut peer);
            }
            let bytes = peer.conn.to_send().to_vec();
            peer.conn.sent(self.now, bytes.len());
            self.peers.insert(conn, peer);
            if !bytes.is_empty() {
                is_busy = true;
                self.feed(Input::Received { conn, bytes: &bytes });
            }
        }
        is_busy
    }

    fn serve(&self, peer: &mut Peer) {
        while let Some(event) = peer.conn.poll_event() {
            match event {
                Event::Call(call) => self.on_call(peer, call),
                Event::Streaming { stream, .. } => peer.conn.streaming_ack(self.now, stream, ""),
                Event::Argument { stream, body, .. } => self.subscribe(peer, stream, &body),
                Event::Gone(stream) | Event::Finished(stream) => {
                    peer.streams.remove(&stream);
                    peer.queries.retain(|call| call.stream != stream);
                }
                _ => {}
            }
        }
        for (stream, (next, unsent)) in &mut peer.streams {
            unsent.extend((*next..=self.index).flat_map(|index| self.entry(index)));
            *next = (*next).max(self.index + 1);
            unsent.drain(..peer.conn.send_bytes(self.now, *stream, unsent));
        }
    }

    fn entry(&self, index: u64) -> Vec<u8> {
        let events = format!("\"Events\":[{{\"Key\":\"{}\"}}]", "x".repeat(self.padding));
        let document = match self.is_nomad {
            true => format!("{{{events},\"Index\":{index}}}"),
            false => format!("{{\"Index\":{index},{events}}}"),
        };
        EventStreamWrapper { error: None, event: Some(EventData { data: Bytes(document.into_bytes()) }) }.to_bytes()
    }

    fn subscribe(&self, peer: &mut Peer, stream: StreamId, request: &[u8]) {
        let wanted = u64::try_from(EventStreamRequest::from_bytes(request).unwrap().index).unwrap().max(1);
        let first = |after: u64| if self.is_nomad { heartbeat_message() } else { beginning(after) }.to_vec();
        let subscription = match self.scripts[peer.server] {
            Script::OnlyAcks if self.is_nomad => (wanted, Vec::new()),
            Script::OnlyAcks => (u64::MAX, Vec::new()),
            Script::Refuses => (u64::MAX, error_message("Permission denied", 403).to_vec()),
            Script::Quits => {
                peer.conn.send_bytes(self.now, stream, &first(wanted - 1));
                return peer.conn.finish(self.now, stream);
            }
            Script::Lags => (u64::MAX, first(1)),
            Script::Forgot if self.is_nomad => (wanted + 1000, [first(0), self.entry(wanted + 999)].concat()),
            Script::Forgot => (wanted + 1, [first(wanted - 1), gap_message(wanted, wanted).to_vec()].concat()),
            _ => (wanted, first(wanted - 1)),
        };
        peer.streams.insert(stream, subscription);
    }

    fn on_call(&self, peer: &mut Peer, call: RpcCall) {
        if let Some(result) = self.catalog.answer(peer.server, &call) {
            let answer = result.as_ref().map_or_else(|text| Answer::Error(text), |body| Answer::Body(body));
            return peer.conn.reply(self.now, call.stream, call.seq, &call.method, answer);
        }
        let id = |address: &str| format!("{}-{address}", self.catalog.cluster);
        let row = |address: &str| ServerRow {
            id: id(address),
            address: address.to_owned(),
            alive: true,
            ..ServerRow::default()
        };
        let body = match call.method.as_str() {
            "Holdfast.Servers" if self.is_nomad => {
                let error = Answer::Error("rpc: can't find service Holdfast.Servers");
                return peer.conn.reply(self.now, call.stream, call.seq, &call.method, error);
            }
            "Holdfast.Servers" if ServersRequest::from_bytes(&call.body).unwrap().known == 1 => return,
            "Holdfast.Servers" => {
                let (leader, servers) = (SERVERS[0].to_owned(), SERVERS.map(row).into());
                ServersResponse { mark: 1, term: 1, leader, servers, ..Default::default() }.to_bytes()
            }
            "Status.Peers" => Vec::from(SERVERS.map(str::to_owned)).to_bytes(),
            "Status.Leader" => SERVERS[0].to_owned().to_bytes(),
            _ if route_fields(&call.body, 0).unwrap().min_query_index > 0 => return peer.queries.push(call),
            _ => vec![0x80],
        };
        peer.conn.reply(self.now, call.stream, call.seq, &call.method, Answer::Body(&body));
    }
}
