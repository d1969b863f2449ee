//! A simulated client: one connection, redialled whenever it is lost, shared by channels that each make one call at a
//! time. A client that acts as a node also answers the server's calls. Event streams are in `subscriber.rs`.
//!
//! The file exceeds five hundred lines because a client is one state machine whose channels share a connection.

use std::time::Duration;

use crate::base::time::Instant;
use crate::wire::first_byte::FirstByte;

use super::requests;
use super::transport::{Transport, TransportEvent};
use super::workload::{ChannelAction, Role};
use crate::sim::context::{Event, SimContext};
use crate::sim::history::{OperationId, Outcome, Request};
use crate::sim::host::machine::HostNumber;
use crate::sim::network::{LinkFailure, LinkId, Party, ReadResult, Side, WriteResult};

/// Time a client waits for a reply, on top of the wait that the request asks for.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(30);

/// The call, event stream or restore in progress on a channel.
#[derive(Debug)]
pub(in crate::sim) enum InFlight {
    Call { operation: OperationId, request: Request, stream: u32, seq: u64 },
    Events { subscription: usize, stream: u32, acked: bool },
    Restore { stream: u32, acked: bool },
}

impl InFlight {
    /// Records in the history that the stream has ended without a result.
    fn record_end(&self, cx: &mut SimContext) {
        match self {
            InFlight::Restore { .. } => {}
            InFlight::Call { operation, .. } => cx.history.end(*operation, cx.now, Outcome::Unknown),
            InFlight::Events { subscription, .. } => cx.history.subscriptions[*subscription].ended = Some(cx.now),
        }
    }

    fn stream(&self) -> u32 {
        match self {
            InFlight::Call { stream, .. } | InFlight::Events { stream, .. } | InFlight::Restore { stream, .. } => {
                *stream
            }
        }
    }
}

#[derive(Debug)]
pub(in crate::sim) struct Channel {
    pub(super) role: Role,
    pub(in crate::sim) busy: Option<InFlight>,
    /// An idle stream kept for the next call.
    stream: Option<u32>,
}

pub(in crate::sim) struct Connection {
    link: LinkId,
    /// Serial number among this client's connections.
    number: u64,
    pub(in crate::sim) transport: Transport,
}

/// Abandons a client's end of a link by a close, a reset or silence, chosen at random.
fn abandon(cx: &mut SimContext, link: LinkId) {
    match cx.rng.below(3) {
        0 => cx.close(link, Side::Client),
        1 => cx.abort(link, Side::Client),
        _ => cx.vanish(link),
    }
}

/// One client.
pub(crate) struct Client {
    pub(in crate::sim) number: usize,
    /// The server that it calls, or called last.
    pub(in crate::sim) host: HostNumber,
    kinds: Vec<FirstByte>,
    pub(in crate::sim) channels: Vec<Channel>,
    pub(in crate::sim) connection: Option<Connection>,
    connections: u64,
    timer: Option<Instant>,
    seq: u64,
    noise: Vec<LinkId>,
    /// The server to dial next, overriding the random choice.
    aim: Option<HostNumber>,
}

impl Client {
    /// Creates a client with a channel for each role. Each of its connections uses one of the protocols in `kinds`.
    pub(crate) fn new(number: usize, kinds: &[FirstByte], roles: Vec<Role>) -> Client {
        let channels = roles.into_iter().map(|role| Channel { role, busy: None, stream: None }).collect();
        Client {
            number,
            host: number,
            kinds: kinds.to_vec(),
            channels,
            connection: None,
            connections: 0,
            timer: None,
            seq: 0,
            noise: Vec::new(),
            aim: None,
        }
    }

    /// Returns the number of channels.
    pub(crate) fn channels(&self) -> usize {
        self.channels.len()
    }

    /// Queues a request on the administrator channel, for the server `at` or for any server.
    pub(crate) fn administer(&mut self, cx: &mut SimContext, request: Request, at: Option<HostNumber>) {
        let Some(Role::Administrator(administrator)) = self.channels.first_mut().map(|channel| &mut channel.role)
        else {
            return;
        };
        administrator.asks.push_back(request);
        if at.is_some() {
            self.hang_up(cx);
            self.aim = at;
        }
    }

    /// Returns whether administrator requests are queued; these are sent even in the quiet phase.
    fn has_duties(&self) -> bool {
        let has = |channel: &Channel| matches!(&channel.role, Role::Administrator(one) if !one.asks.is_empty());
        self.channels.iter().any(has)
    }

    /// Starts the next action of an idle channel.
    pub(crate) fn act(&mut self, cx: &mut SimContext, channel: usize) {
        if (cx.quiet && !self.has_duties()) || self.channels.get(channel).is_none_or(|channel| channel.busy.is_some()) {
            return;
        }
        let Some(next) = self.channels.get_mut(channel).map(|channel| channel.role.next(cx)) else { return };
        match next {
            ChannelAction::Sleep(wait) => self.act_after(cx, channel, wait),
            ChannelAction::Restore => self.restore(cx, channel),
            ChannelAction::Noise => self.make_noise(cx, channel),
            ChannelAction::Ask(request) => self.ask(cx, channel, request),
            ChannelAction::Subscribe { node, from } => self.subscribe(cx, channel, node, false, from),
            ChannelAction::SubscribeToServices(from) => self.subscribe(cx, channel, None, true, from),
        }
    }

    pub(super) fn act_after(&mut self, cx: &mut SimContext, channel: usize, wait: Duration) {
        let wait = wait + Duration::from_micros(50);
        cx.after(wait, Event::Channel(self.number, channel));
    }

    pub(in crate::sim) fn dial(&mut self, cx: &mut SimContext) {
        if self.connection.is_some() {
            return;
        }
        let kind = self.kinds.get(cx.rng.below(self.kinds.len() as u64) as usize).copied();
        let kind = kind.unwrap_or(FirstByte::Rpc);
        let mut fate = LinkFailure::default();
        let (bad, silent) = (cx.rng.chance(cx.options.bad_wires, 100), cx.rng.chance(1, 3));
        let after = Some(cx.rng.below(12_000));
        match (bad && !cx.quiet, silent) {
            (false, _) => {}
            (true, false) => fate.reset_after = after,
            (true, true) => fate.silent_after = after,
        }
        let host = self.any_host(cx);
        let link = cx.dial(Party::Client(self.number), host, fate);
        let transport = Transport::new(kind, cx.options.mux(), cx.now);
        self.connections += 1;
        self.connection = Some(Connection { link, number: self.connections, transport });
    }

    /// Picks the server to dial: the requested one, its agent, the relay, or else the previous or a random server.
    fn any_host(&mut self, cx: &mut SimContext) -> HostNumber {
        let servers = cx.options.servers;
        if let Some(host) = self.aim.take().or_else(|| cx.history.agent_clients.get(&self.number).copied()) {
            self.host = host;
            return host;
        }
        if cx.options.relays > 0 {
            self.host = cx.hosts.len() - 1;
            return self.host;
        }
        if servers > 1 && (self.host >= servers || cx.rng.chance(1, 2)) {
            self.host = cx.rng.below(servers as u64) as usize;
        }
        self.host = self.host.min(servers - 1);
        self.host
    }

    fn ask(&mut self, cx: &mut SimContext, channel: usize, request: Request) {
        self.dial(cx);
        let now = cx.now;
        let others_busy = self.channels.iter().any(|channel| channel.busy.is_some());
        let held = self.channels.get_mut(channel).and_then(|channel| channel.stream.take());
        let Some(connection) = &mut self.connection else { return };
        let transport = &mut connection.transport;
        if others_busy && !transport.is_mux() {
            return self.act_after(cx, channel, Duration::from_millis(20));
        }
        let stream = if transport.takes_calls() { held.or_else(|| transport.open(now)) } else { None };
        let Some(stream) = stream else {
            self.hang_up(cx);
            return self.act_after(cx, channel, Duration::from_millis(100));
        };
        self.seq += 1;
        let (method, body) = requests::request(&request, &cx.fleet, cx.options.has_logins);
        transport.call(stream, self.seq, method, &body);
        let incarnation = cx.incarnation_at(self.host);
        let operation = cx.history.ask(self.number, incarnation, now, request.clone());
        cx.after(request.wait() + TIMEOUT, Event::Timeout(self.number, operation));
        if let Some(channel) = self.channels.get_mut(channel) {
            channel.busy = Some(InFlight::Call { operation, request, stream, seq: self.seq });
        }
        self.flush(cx);
    }

    /// Sends random bytes or a truncated message on a separate connection.
    fn make_noise(&mut self, cx: &mut SimContext, channel: usize) {
        for old in std::mem::take(&mut self.noise) {
            abandon(cx, old);
        }
        let host = self.any_host(cx);
        let link = cx.dial(Party::Client(self.number), host, LinkFailure::default());
        cx.set_reading(link, Side::Client, false);
        let mut bytes: Vec<u8> = match cx.rng.below(4) {
            0 => b"\x06\x00\x01\x00\x01\x00\x00\x00\x01\x00\x00\x00\x00".to_vec(),
            1 => b"\x01\x82\xa3Seq\x01\xadServiceMethod\xabStatus.Ping".to_vec(),
            2 => b"\x05\x81\xa6Method\xacEvent.Stream".to_vec(),
            _ => Vec::new(),
        };
        let junk = cx.rng.below(40);
        bytes.extend((0..junk).map(|_| cx.rng.below(256) as u8));
        if !bytes.is_empty() {
            cx.write(link, Side::Client, &bytes);
        }
        self.noise.push(link);
        let wait = cx.rng.jitter(Duration::from_secs(8));
        self.act_after(cx, channel, wait);
    }

    // Network events.

    /// Reads from the client's end of a link and handles the result.
    pub(crate) fn read(&mut self, cx: &mut SimContext, link: LinkId) {
        if self.connection.as_ref().is_none_or(|connection| connection.link != link) {
            cx.read(link, Side::Client);
            return;
        }
        match cx.read(link, Side::Client) {
            ReadResult::Nothing => {}
            ReadResult::Eof => {
                cx.close(link, Side::Client);
                self.lost(cx);
            }
            ReadResult::Bytes(bytes) => {
                cx.trace.step("client read", &[self.number as u64]);
                let Some(connection) = &mut self.connection else { return };
                let events = connection.transport.handle_bytes(cx.now, &bytes);
                self.on_transport_events(cx, events);
            }
        }
    }

    /// Handles a reset of a link.
    pub(crate) fn broken(&mut self, cx: &mut SimContext, link: LinkId) {
        if self.connection.as_ref().is_some_and(|connection| connection.link == link) {
            self.lost(cx);
        }
    }

    /// Writes pending output to the link and schedules the connection's timer.
    pub(crate) fn flush(&mut self, cx: &mut SimContext) {
        let Some(connection) = &mut self.connection else { return };
        let link = connection.link;
        loop {
            let out = connection.transport.output();
            if out.is_empty() {
                break;
            }
            match cx.write(link, Side::Client, out) {
                WriteResult::Took(taken) => drop(out.drain(..taken)),
                WriteResult::Blocked => break,
                WriteResult::Gone => return self.lost(cx),
            }
        }
        let deadline = connection.transport.poll_timeout();
        if let Some(at) = deadline.filter(|at| self.timer.is_none_or(|set| *at < set)) {
            self.timer = Some(at);
            cx.queue.push(at.max(cx.now), Event::ClientTimer(self.number));
        }
    }

    /// Handles the connection's expired timers.
    pub(crate) fn timeout(&mut self, cx: &mut SimContext) {
        self.timer = None;
        let now = cx.now;
        let Some(connection) = &mut self.connection else { return };
        let events = connection.transport.handle_timeout(now);
        self.on_transport_events(cx, events);
    }

    fn on_transport_events(&mut self, cx: &mut SimContext, events: Vec<TransportEvent>) {
        for one in events {
            self.on_transport_event(cx, one);
        }
        self.flush(cx);
    }

    fn on_transport_event(&mut self, cx: &mut SimContext, event: TransportEvent) {
        match event {
            TransportEvent::GoAway => {}
            TransportEvent::Over(why) => {
                // Only our own timeouts on a silent link are not the server's fault.
                if !why.contains("KeepaliveTimeout") && !why.contains("OpenTimeout") {
                    cx.violation(format!("client {}: the session ended: {why}", self.number));
                }
                self.hang_up(cx);
            }
            TransportEvent::Data(stream) => self.on_data(cx, stream),
            TransportEvent::Finished(stream) => {
                if let Some(connection) = &mut self.connection {
                    connection.transport.finish(cx.now, stream);
                }
                self.stream_ended(cx, stream);
            }
            TransportEvent::Gone(stream) => self.stream_ended(cx, stream),
        }
    }

    fn on_data(&mut self, cx: &mut SimContext, stream: u32) {
        let Some(connection) = &mut self.connection else { return };
        if connection.transport.is_incoming(stream) {
            return self.on_request(cx, stream);
        }
        let channel =
            self.channels.iter().position(|channel| channel.busy.as_ref().is_some_and(|busy| busy.stream() == stream));
        let Some(channel) = channel else {
            // A stream that was given up may still bring its answer; a plain connection has nothing else on it.
            if !connection.transport.is_mux() {
                cx.violation(format!("client {}: bytes that nobody asked for", self.number));
                self.hang_up(cx);
            }
            return;
        };
        match self.channels.get(channel).and_then(|channel| channel.busy.as_ref()) {
            Some(InFlight::Call { .. }) => self.on_reply(cx, channel),
            Some(InFlight::Events { .. }) => self.on_events(cx, channel),
            Some(InFlight::Restore { .. }) => self.on_restored(cx, channel),
            None => {}
        }
    }

    fn on_reply(&mut self, cx: &mut SimContext, channel: usize) {
        let (Some(connection), Some(held)) = (&mut self.connection, self.channels.get_mut(channel)) else { return };
        let Some(InFlight::Call { operation, request, stream, seq }) = &held.busy else { return };
        let (operation, stream) = (*operation, *stream);
        let (head, body) = match connection.transport.take_reply(stream) {
            Ok(None) => return,
            Ok(Some(reply)) => reply,
            Err(why) => return self.garbled(cx, &why),
        };
        let (method, _) = requests::request(request, &[], false);
        if head.seq != *seq || head.service_method != method {
            let why = format!("asked {seq} {method}, answered {} {}", head.seq, head.service_method);
            return self.garbled(cx, &why);
        }
        let outcome = if head.error.is_empty() {
            match requests::answer(request, &body, &cx.fleet) {
                Ok(answered) => Outcome::Done(answered),
                Err(why) => return self.garbled(cx, &why),
            }
        } else {
            // A server that forwarded the call adds this prefix.
            Outcome::Refused(head.error.trim_start_matches("rpc error: ").to_owned())
        };
        if cx.options.keep_log {
            cx.note(&format!("client {} {request:?} -> {outcome:?}", self.number));
        }
        cx.history.end(operation, cx.now, outcome.clone());
        let wait = held.role.learn(cx, request, &outcome);
        held.busy = None;
        if connection.transport.is_mux() && cx.rng.chance(1, 2) {
            connection.transport.finish(cx.now, stream);
        } else {
            held.stream = Some(stream);
        }
        if cx.rng.chance(cx.options.bad_wires, 2000) {
            self.abandon_connection(cx);
        }
        self.act_after(cx, channel, wait);
    }

    /// Abandons the connection and the calls on it.
    fn abandon_connection(&mut self, cx: &mut SimContext) {
        let Some(link) = self.connection.as_ref().map(|connection| connection.link) else { return };
        abandon(cx, link);
        self.lost(cx);
    }

    pub(super) fn garbled(&mut self, cx: &mut SimContext, why: &str) {
        cx.violation(format!("client {}: {why}", self.number));
        self.hang_up(cx);
    }

    pub(super) fn stream_ended(&mut self, cx: &mut SimContext, stream: u32) {
        let mut ended = Vec::new();
        for (number, channel) in self.channels.iter_mut().enumerate() {
            if channel.stream == Some(stream) {
                channel.stream = None;
            }
            let Some(busy) = channel.busy.take_if(|busy| busy.stream() == stream) else { continue };
            busy.record_end(cx);
            ended.push(number);
        }
        for channel in ended {
            let wait = cx.rng.jitter(Duration::from_secs(1));
            self.act_after(cx, channel, wait);
        }
    }

    // Calls of the server's.

    fn on_request(&mut self, cx: &mut SimContext, stream: u32) {
        let Some(connection) = &mut self.connection else { return };
        match connection.transport.take_request(stream) {
            Ok(None) => {}
            Ok(Some((head, body))) => {
                let own = self.channels.iter().find_map(|channel| match channel.role {
                    Role::Agent { node, .. } => cx.fleet.get(node),
                    _ => None,
                });
                let Ok((request, nonce)) = requests::read_call_body(&body) else {
                    return self.garbled(cx, "a call to a node that is none");
                };
                if own.is_none_or(|own| own.id != request) || head.service_method != "ClientStats.Stats" {
                    return self.garbled(cx, "a call to another node");
                }
                // Now and then a node does not answer, or ends the stream.
                match cx.rng.below(12) {
                    0 => connection.transport.reset(stream),
                    1 => {}
                    _ => {
                        let mut reply = Transport::new(FirstByte::Rpc, cx.options.mux(), cx.now);
                        reply.output().clear();
                        reply.answer(0, &head, &requests::call_body(&request, nonce));
                        let bytes = std::mem::take(reply.output());
                        let (number, wait) = (connection.number, cx.rng.jitter(Duration::from_millis(300)));
                        cx.after(wait, Event::Answer(self.number, number, stream, bytes));
                    }
                }
            }
            Err(why) => self.garbled(cx, &why),
        }
    }

    /// Answers a call of the server's, if the connection is still the same.
    pub(crate) fn answer(&mut self, cx: &mut SimContext, connection: u64, stream: u32, bytes: &[u8]) {
        if let Some(held) = self.connection.as_mut().filter(|held| held.number == connection) {
            held.transport.send(stream, bytes);
            held.transport.finish(cx.now, stream);
        }
        self.flush(cx);
    }

    // The end of a connection.

    /// Gives up on an operation if it is still unanswered at its deadline.
    pub(crate) fn time_out(&mut self, cx: &mut SimContext, operation: OperationId) {
        let waits = |channel: &Channel| matches!(channel.busy, Some(InFlight::Call { operation: held, .. }) if held == operation);
        if !self.channels.iter().any(waits) {
            return;
        }
        let link = self.connection.as_ref().and_then(|connection| cx.network.link(connection.link));
        // A node may never answer; any other call on an intact link must get a reply.
        let is_call =
            matches!(cx.history.operations.get(operation).map(|o| &o.request), Some(Request::CallNode { .. }));
        let calm = cx.history.is_calm(Instant::ZERO + (cx.now - Instant::ZERO).saturating_sub(TIMEOUT), cx.now);
        let whole = link.is_some_and(|link| !link.silent) && !is_call && calm;
        let outcome = if whole { Outcome::TimedOut } else { Outcome::Unknown };
        cx.history.end(operation, cx.now, outcome);
        self.abandon_connection(cx);
    }

    /// Closes the connection gracefully.
    pub(crate) fn hang_up(&mut self, cx: &mut SimContext) {
        if let Some(link) = self.connection.as_ref().map(|connection| connection.link) {
            let whole = cx.network.link(link).is_some_and(|link| !link.silent);
            for channel in &self.channels {
                if let Some(InFlight::Events { subscription, .. }) = &channel.busy
                    && let Some(seen) = cx.history.subscriptions.get_mut(*subscription)
                {
                    seen.whole = whole;
                }
            }
            cx.close(link, Side::Client);
        }
        self.lost(cx);
    }

    /// Closes all connections, including those for noise, and drops queued administrator requests.
    pub(crate) fn hang_up_all(&mut self, cx: &mut SimContext) {
        for link in std::mem::take(&mut self.noise) {
            cx.close(link, Side::Client);
        }
        for channel in &mut self.channels {
            if let Role::Administrator(administrator) = &mut channel.role {
                administrator.asks.clear();
            }
        }
        self.hang_up(cx);
    }

    fn lost(&mut self, cx: &mut SimContext) {
        self.connection = None;
        for number in 0..self.channels.len() {
            let Some(channel) = self.channels.get_mut(number) else { continue };
            channel.stream = None;
            let Some(busy) = channel.busy.take() else { continue };
            busy.record_end(cx);
            if let InFlight::Call { request, .. } = busy {
                channel.role.learn(cx, &request, &Outcome::Unknown);
            }
            let wait = cx.rng.jitter(Duration::from_millis(800));
            self.act_after(cx, number, wait);
        }
    }

    /// Returns the host that the client is connected to, if the connection works.
    pub(crate) fn reached_host(&self, cx: &SimContext) -> Option<HostNumber> {
        let link = cx.network.link(self.connection.as_ref()?.link)?;
        (!link.silent && !cx.network.is_apart(link.from, Party::Host(link.to))).then_some(link.to)
    }

    /// Returns whether a call is still unanswered.
    pub(crate) fn is_waiting(&self) -> bool {
        self.channels.iter().any(|channel| matches!(channel.busy, Some(InFlight::Call { .. })))
    }
}
