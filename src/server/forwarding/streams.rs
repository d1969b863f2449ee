//! Routes streaming calls, and opens the upstream stream for those that another server serves. Once that is open, the
//! call becomes a bridge, like a stream to a node.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use crate::api::Access;
use crate::api::outcome::ToNode;
use crate::base::id::CallId;
use crate::base::metric::Id;
use crate::base::slab::Key;
use crate::base::time::Instant;
use crate::consensus;
use crate::forward::outbound::{OutboundRequest, Ticket};
use crate::forward::resumable::resumes;
use crate::forward::retry;
use crate::forward::route::{Decision, NO_REGION, RouteStatus, route};
use crate::forward::servers::Servers;
use crate::server::context::ServerContext;
use crate::server::context::consensus_queue::OwnProposal;
use crate::server::context::leader::Standing;
use crate::server::io::Settings;
use crate::server::moves::attempt_limit;
use crate::server::streams::{ServedStreams, lead};
use crate::server::waiting::holding::{JITTER_FRACTION, loss_limit};
use crate::wire::body::event::{EventStreamRequest, means_from_now};
use crate::wire::body::query::{RouteFields, route_fields};
use crate::wire::msgpack::Msg;
use crate::wire::patch::{Patch, text_at};

use super::Forwarding;
use super::Purpose;
use super::SearchOwner;
use super::caller_of_stream;
use super::callers::Note;
use super::errors::{log_unknown_region, region_unreachable, revoked, too_many_waits};
use super::node_search::SearchResult;
use super::routing::may_have_new_token;
use super::trust::NOT_A_MAP;

/// Time allowed for opening a stream to another server.
const OPEN_LIMIT: Duration = Duration::from_secs(11);

/// The streaming calls that are held, or wait for their upstream stream to open.
#[derive(Debug, Default)]
pub(super) struct PendingStreams {
    waiting: BTreeMap<Key, PendingStream>,
}

#[derive(Debug)]
struct PendingStream {
    /// ID of the outbound call that opens the stream. `None` while the stream is held.
    ticket: Option<Ticket>,
    to: Arc<str>,
    toward: StreamDestination,
    /// Time at which the call began to wait.
    since: Instant,
    /// Time of the next retry or timeout.
    next: Instant,
}

impl PendingStream {
    /// Ends the attempt at a silent server by the deadline that a call would have.
    fn limit_by_silence(&mut self, servers: &Servers, settings: &Settings) {
        if let Some(silent_since) = servers.reachability.silent_since(&self.to) {
            self.next = self.next.min(silent_since.max(self.since) + loss_limit(settings));
        }
    }
}

/// The destination of a streaming call.
#[derive(Clone, Debug)]
enum StreamDestination {
    /// None yet, because there is no leader.
    Nobody,
    /// This server, once the read index with this ID shows that it has caught up.
    CaughtUp(CallId),
    Leader,
    /// A specific server. The flag is set if the request named it, in which case the name is cleared before forwarding.
    Server(bool),
    /// Any server, for a relay. Holds the remaining candidates.
    Any(Vec<Arc<str>>),
    /// A server of another region. Holds the remaining candidates and the errors of those tried.
    Region(Vec<Arc<str>>, Vec<String>),
}

impl PendingStreams {
    pub(super) fn next(&self) -> Option<Instant> {
        self.waiting.values().map(|waiting| waiting.next).min()
    }

    fn keys(&self, is_meant: impl Fn(&PendingStream) -> bool) -> Vec<Key> {
        self.waiting.iter().filter(|(_, waiting)| is_meant(waiting)).map(|(key, _)| *key).collect()
    }
}

/// Returns whether an event subscriber starts further beyond the entry at `applied` than a follower normally lags.
fn is_far_ahead(body: &[u8], applied: u64) -> bool {
    const USUAL_LAG_ENTRIES: u64 = 256;
    let request = EventStreamRequest::from_bytes(body);
    request.is_ok_and(|request| !means_from_now(request.index) && lead(request.index, applied) > USUAL_LAG_ENTRIES)
}

/// The next step for a streaming call.
#[must_use]
pub(in crate::server) enum StreamNext {
    /// Do nothing: the call is held or waits for another server, or its caller is gone.
    Wait,
    /// Run the call's handler on this server.
    Run,
    /// Bridge the call to a node behind this relay.
    ToNode(ToNode),
    /// Tell the call's move that the server at this address could not be reached, with the error.
    Unreached(Arc<str>, String),
    /// End the call with this error.
    Refuse(String),
    /// End the call because there is no leader.
    NoLeader,
    /// End the call as denied, and record that in the audit log.
    Deny,
}

impl Forwarding {
    /// Decides which server serves a streaming call, and starts forwarding it if that is another one.
    pub(in crate::server) fn route_stream(
        &mut self,
        cx: &mut ServerContext<'_>,
        streams: &ServedStreams,
        key: Key,
    ) -> StreamNext {
        let Some((conn, via, method, body)) = streams.starting(key) else { return StreamNext::Wait };
        if cx.leader.standing == Standing::Revoked {
            self.stop_waiting(cx, key);
            return StreamNext::Refuse(revoked(cx).0);
        }
        if let Some(node_id) = cx.conns.represented_node(conn) {
            let to_node =
                ToNode { node_id, method: method.name.to_owned(), body, no_path: "No path to node".to_owned() };
            return StreamNext::ToNode(to_node);
        }
        if caller_of_stream(cx, conn, &body).is_some_and(|caller| self.denies(cx, method.name, &caller, via == "rpc")) {
            self.stop_waiting(cx, key);
            return StreamNext::Deny;
        }
        let fields = route_fields(&body, 0).unwrap_or_default();
        let own = cx.settings.region.clone();
        // No region means this one. Only an unknown token makes a stream wait until this replica has caught up.
        let region = if fields.region.is_empty() { own.clone() } else { fields.region };
        let fields = RouteFields { region, consistent: false, seen: 0, ..fields };
        let row = method.row();
        // A server that is barred for not requiring ACL tokens still streams its own log, but nothing else.
        let known = self.known_leader(cx);
        let known = RouteStatus { is_barred: known.is_barred && !row.logs, ..known };
        // Only the leader can tell whether this replica lags or the subscriber's index is in the future.
        // A replica that is stuck has no events to send.
        let may_lag = || cx.leader.is_stuck || is_far_ahead(&body, known.applied);
        let needs_leader = row.events && known.elsewhere && !(known.is_relay || fields.hop) && may_lag();
        let lacks_news = row.events && cx.leader.lacks_news && !fields.allow_stale && fields.region == own;
        if lacks_news && !known.here && (fields.hop || resumes(&fields)) {
            // The forwarder tries another server.
            self.stop_waiting(cx, key);
            return StreamNext::NoLeader;
        }
        let access = if needs_leader || lacks_news { Access::Write } else { method.access };
        match route(access, &fields, &own, known) {
            Decision::Here | Decision::HereOnceCaughtUp => match named_server(&self.servers, &body) {
                Some(to) if row.logs && !fields.hop => {
                    self.open_stream(cx, streams, key, to, StreamDestination::Server(true))
                }
                _ if may_have_new_token(cx, known, method.access, &body) => self.catch_up_for_stream(cx, key),
                _ => self.serve_stream(cx, key),
            },
            // A relay asks any server if the leader has just failed: another one may still reach it.
            Decision::Leader if !(known.is_relay && self.servers.leader_has_failed()) => {
                match self.servers.leader().cloned() {
                    Some(to) => self.open_stream(cx, streams, key, to, StreamDestination::Leader),
                    None => self.hold_stream(cx, streams, key),
                }
            }
            Decision::Leader | Decision::AnyServer => {
                let mut rest = self.servers.alive_drawn(cx.rng);
                streams.rank_servers(key, &mut rest);
                match rest.pop() {
                    Some(to) => self.open_stream(cx, streams, key, to, StreamDestination::Any(rest)),
                    None => self.hold_stream(cx, streams, key),
                }
            }
            Decision::Region if cx.leader.awaits_admission => self.hold_stream(cx, streams, key),
            Decision::Region if self.servers.knows(&fields.region) => {
                let mut rest = self.servers.drawn(&fields.region, cx.rng);
                streams.rank_servers(key, &mut rest);
                cx.outputs.metrics.count_labelled(Id::RpcCrossRegion, &fields.region);
                match rest.pop() {
                    Some(to) => self.open_stream(cx, streams, key, to, StreamDestination::Region(rest, Vec::new())),
                    None if streams.is_moving(key) => self.hold_stream(cx, streams, key),
                    None => self.serve_stream(cx, key),
                }
            }
            Decision::Region if cx.settings.sites.is_linked(&fields.region) => {
                StreamNext::Refuse(crate::wire::class::STAYS_IN_SITE.to_owned())
            }
            Decision::Region | Decision::NoPathToRegion => {
                // The handler tells the caller.
                if let Some(caller) = caller_of_stream(cx, conn, &body) {
                    log_unknown_region(cx, caller.peer, &fields.region, method.name);
                }
                self.serve_stream(cx, key)
            }
            // Followers may learn of a new leader before it is ready, and they do not retry a stream that it refuses.
            Decision::Hold if cx.leader.view().is_self => self.hold_stream(cx, streams, key),
            // The forwarder gets the handler's error.
            Decision::Hold | Decision::NoLeader | Decision::NoRegion if fields.hop && !known.is_barred => {
                self.serve_stream(cx, key)
            }
            Decision::Hold => self.hold_stream(cx, streams, key),
            Decision::NoLeader => StreamNext::NoLeader,
            Decision::NoRegion => StreamNext::Refuse(NO_REGION.to_owned()),
        }
    }

    /// Stops holding a streaming call or opening its upstream stream. Returns the time at which it began to wait.
    pub(in crate::server) fn stop_waiting(&mut self, cx: &mut ServerContext<'_>, key: Key) -> Option<Instant> {
        let waiting = self.streams.waiting.remove(&key)?;
        if let Some(ticket) = waiting.ticket {
            self.outbound.give_up(cx.now, &mut cx.conns.table, ticket);
        }
        if let StreamDestination::CaughtUp(id) = waiting.toward {
            cx.writes.settle(id);
        }
        Some(waiting.since)
    }

    /// Requests a read index for a streaming call, or refuses the call after the hold timeout.
    fn catch_up_for_stream(&mut self, cx: &mut ServerContext<'_>, key: Key) -> StreamNext {
        let since = self.stop_waiting(cx, key).unwrap_or(cx.now);
        let next = since + cx.settings.hold_timeout;
        if cx.now >= next || cx.shutdown.is_draining() {
            return StreamNext::NoLeader;
        }
        let id = cx.writes.id_of(OwnProposal::StreamRead(key));
        cx.writes.send_input(consensus::Input::ReadIndex { id });
        let toward = StreamDestination::CaughtUp(id);
        self.streams.waiting.insert(key, PendingStream { ticket: None, to: "".into(), toward, since, next });
        StreamNext::Wait
    }

    /// Serves a streaming call if this replica has caught up (`ok`), and otherwise routes it again soon.
    pub(in crate::server) fn on_stream_caught_up(
        &mut self,
        cx: &mut ServerContext<'_>,
        key: Key,
        ok: bool,
    ) -> StreamNext {
        if ok {
            return self.serve_stream(cx, key);
        }
        if let Some(waiting) = self.streams.waiting.get_mut(&key) {
            waiting.next = cx.now + cx.rng.jitter(cx.settings.hold_timeout / JITTER_FRACTION);
        }
        StreamNext::Wait
    }

    fn serve_stream(&mut self, cx: &mut ServerContext<'_>, key: Key) -> StreamNext {
        self.stop_waiting(cx, key);
        StreamNext::Run
    }

    /// Holds a streaming call while there is no leader. After the hold timeout, the local handler runs and reports the
    /// error; a relay, a barred server or one that lacks news refuses it instead. A moving stream is held until its move ends.
    fn hold_stream(&mut self, cx: &mut ServerContext<'_>, streams: &ServedStreams, key: Key) -> StreamNext {
        let now = cx.now;
        let since = self.stop_waiting(cx, key).unwrap_or(now);
        let hold = cx.settings.hold_timeout;
        if !streams.is_moving(key) && (now.since(since) >= hold || cx.shutdown.is_draining()) {
            let lacks_news = cx.leader.lacks_news && streams.starting(key).is_some_and(|it| it.2.row().events);
            let is_barred = self.known_leader(cx).is_barred || cx.settings.is_relay() || lacks_news;
            return if is_barred { StreamNext::NoLeader } else { self.serve_stream(cx, key) };
        }
        let next = now + cx.rng.jitter(hold / JITTER_FRACTION);
        let waiting = PendingStream { ticket: None, to: "".into(), toward: StreamDestination::Nobody, since, next };
        self.streams.waiting.insert(key, waiting);
        StreamNext::Wait
    }

    /// Opens a stream to another server for a streaming call.
    fn open_stream(
        &mut self,
        cx: &mut ServerContext<'_>,
        streams: &ServedStreams,
        key: Key,
        to: Arc<str>,
        toward: StreamDestination,
    ) -> StreamNext {
        let now = cx.now;
        let Some((conn, _, method, body)) = streams.starting(key) else { return StreamNext::Wait };
        let Some(caller) = caller_of_stream(cx, conn, &body) else { return StreamNext::Wait };
        let in_region = !matches!(toward, StreamDestination::Region(..) | StreamDestination::Any(_));
        let server_id = matches!(toward, StreamDestination::Server(true)).then_some("");
        // A stream that this server may serve itself later is not moved: its client resubscribes.
        let may_serve =
            in_region && !cx.settings.is_relay() && !cx.leader.is_barred && cx.leader.standing == Standing::Member;
        let resumes = method.row().events && cx.settings.migrates() && !may_serve;
        let note = Note { settings: cx.settings, caller: &caller, node: None, resumes, vouches: false };
        // A server that a relay has picked must still forward a stream for another region.
        let is_abroad =
            || route_fields(&body, 0).is_ok_and(|fields| !["", &cx.settings.region].contains(&&*fields.region));
        let forwarded = !(matches!(toward, StreamDestination::Any(_)) && is_abroad());
        let patch = Patch { forwarded, hop: in_region, server_id, ..Patch::default() };
        let Some(argument) = note.attach(&body, &patch) else {
            return if cx.settings.is_relay() {
                StreamNext::Refuse(NOT_A_MAP.into())
            } else {
                self.serve_stream(cx, key)
            };
        };
        let since = self.stop_waiting(cx, key).unwrap_or(now);
        let next = if matches!(toward, StreamDestination::Leader) {
            since + cx.settings.hold_timeout
        } else if streams.is_moving(key) {
            now + attempt_limit(cx.settings)
        } else {
            now + OPEN_LIMIT
        };
        let outgoing =
            OutboundRequest { is_stream: true, waits: true, ..OutboundRequest::call(method.name, argument.into()) };
        let ticket = Some(self.call(cx, &to, Purpose::Stream(key), outgoing, None));
        let mut waiting = PendingStream { ticket, to, toward, since, next };
        waiting.limit_by_silence(&self.servers, cx.settings);
        self.streams.waiting.insert(key, waiting);
        StreamNext::Wait
    }

    /// Shortens the attempts of the streaming calls that wait for a connection to a silent server.
    pub(super) fn limit_pending_streams(&mut self, settings: &Settings) {
        self.streams.waiting.values_mut().for_each(|waiting| waiting.limit_by_silence(&self.servers, settings));
    }

    /// Handles a failure to open the upstream stream: tries the next candidate server, holds the call or refuses it.
    pub(in crate::server) fn on_stream_unsent(
        &mut self,
        cx: &mut ServerContext<'_>,
        streams: &ServedStreams,
        key: Key,
        ticket: Ticket,
        error: &str,
    ) -> StreamNext {
        if streams.starting(key).is_none() {
            // The caller is gone, or the stream's move has been given up.
            self.stop_waiting(cx, key);
        }
        let Some(waiting) = self.streams.waiting.get_mut(&key) else { return StreamNext::Wait };
        if waiting.ticket.take_if(|its| *its == ticket).is_none() {
            return StreamNext::Wait;
        }
        // The timeout of an attempt is no result of an outbound call, so nothing else records it.
        self.servers.note_failure(cx.now, &waiting.to);
        match waiting.toward.clone() {
            _ if streams.is_moving(key) => {
                let to = Arc::clone(&waiting.to);
                self.stop_waiting(cx, key);
                StreamNext::Unreached(to, error.to_owned())
            }
            StreamDestination::Leader | StreamDestination::Nobody | StreamDestination::CaughtUp(_) => {
                self.hold_stream(cx, streams, key)
            }
            StreamDestination::Any(mut rest) => match rest.pop() {
                Some(next) => self.open_stream(cx, streams, key, next, StreamDestination::Any(rest)),
                None => self.hold_stream(cx, streams, key),
            },
            StreamDestination::Server(_) => {
                self.stop_waiting(cx, key);
                StreamNext::Refuse(retry::no_connection(error))
            }
            StreamDestination::Region(mut rest, mut causes) => {
                causes.push(format!("{}: {error}", waiting.to));
                if let Some(next) = rest.pop() {
                    return self.open_stream(cx, streams, key, next, StreamDestination::Region(rest, causes));
                }
                self.stop_waiting(cx, key);
                let body = streams.starting(key).map(|(_, _, _, body)| body).unwrap_or_default();
                let region = route_fields(&body, 0).unwrap_or_default().region;
                StreamNext::Refuse(region_unreachable(cx, &region, &causes, error))
            }
        }
    }

    /// Refuses a streaming call for which there is no room at its server. One that is moving tries another server.
    pub(in crate::server) fn on_no_room_for_stream(
        &mut self,
        cx: &mut ServerContext<'_>,
        streams: &ServedStreams,
        key: Key,
        ticket: Ticket,
    ) -> StreamNext {
        let error = too_many_waits(cx.settings);
        let is_current = self.streams.waiting.get(&key).is_some_and(|waiting| waiting.ticket == Some(ticket));
        if !is_current || streams.is_moving(key) || streams.starting(key).is_none() {
            return self.on_stream_unsent(cx, streams, key, ticket, &error);
        }
        self.stop_waiting(cx, key);
        StreamNext::Refuse(error)
    }

    /// Returns the streaming calls that are due for a retry, or whose upstream stream did not open in time.
    pub(in crate::server) fn due_streams(&self, now: Instant) -> Vec<Key> {
        self.streams.keys(|waiting| waiting.next <= now)
    }

    /// Routes a held streaming call again, or fails the attempt to open its upstream stream.
    pub(in crate::server) fn on_stream_due(
        &mut self,
        cx: &mut ServerContext<'_>,
        streams: &ServedStreams,
        key: Key,
    ) -> StreamNext {
        if streams.starting(key).is_none() {
            self.stop_waiting(cx, key);
        }
        match self.streams.waiting.get(&key).map(|waiting| waiting.ticket) {
            None => StreamNext::Wait,
            Some(None) => self.route_stream(cx, streams, key),
            Some(Some(ticket)) => {
                self.outbound.give_up(cx.now, &mut cx.conns.table, ticket);
                self.on_stream_unsent(cx, streams, key, ticket, "i/o timeout")
            }
        }
    }

    /// Returns the streaming calls that must be routed again when the leader changes.
    pub(in crate::server) fn streams_for_leader(&self) -> Vec<Key> {
        self.streams.keys(|waiting| {
            // The result of an attempt that has ended is still queued, and may be an open stream.
            waiting.ticket.is_none_or(|ticket| self.outbound.stage(ticket).is_some())
                && matches!(
                    waiting.toward,
                    StreamDestination::Leader | StreamDestination::Nobody | StreamDestination::Any(_)
                )
        })
    }

    /// Searches the other servers for a stream's node, which is not connected here. Refuses the stream instead on a
    /// relay, or if another server forwarded it.
    pub(in crate::server) fn no_node_here(
        &mut self,
        cx: &mut ServerContext<'_>,
        streams: &ServedStreams,
        key: Key,
        to_node: &ToNode,
    ) -> StreamNext {
        let hop = route_fields(&to_node.body, 0).is_ok_and(|fields| fields.hop);
        let verdict = self.locate_node(cx, SearchOwner::Stream(key), to_node, hop);
        verdict.map_or(StreamNext::Wait, |verdict| self.on_found_for_stream(cx, streams, key, verdict))
    }

    /// Forwards a stream to the server that the search found, or refuses it if there is none.
    pub(in crate::server) fn on_found_for_stream(
        &mut self,
        cx: &mut ServerContext<'_>,
        streams: &ServedStreams,
        key: Key,
        verdict: SearchResult,
    ) -> StreamNext {
        match verdict.to {
            Some(to) => self.open_stream(cx, streams, key, to, StreamDestination::Server(false)),
            None => StreamNext::Refuse(verdict.errors.unwrap_or(verdict.no_path)),
        }
    }
}

/// The address of another server whose log is asked for.
fn named_server(servers: &Servers, body: &[u8]) -> Option<Arc<str>> {
    if text_at(body, &["NodeID"]).is_some_and(|id| !id.is_empty()) {
        return None;
    }
    let wanted = text_at(body, &["ServerID"]).filter(|wanted| !wanted.is_empty())?;
    servers.named(wanted).cloned()
}
