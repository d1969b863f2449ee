//! Drives streaming calls: connects the table of served streams with routing and with the handlers.

use crate::api::outcome::StreamOutcome;
use crate::base::id::CallId;
use crate::base::slab::Key;
use crate::base::time::Instant;
use crate::server::Server;
use crate::server::budget::Part;
use crate::server::calls::accounting;
use crate::server::calls::audit;
use crate::server::calls::handlers::own_caller;
use crate::server::calls::jobs::JobPurpose;
use crate::server::context::consensus_queue::OwnProposal;
use crate::server::context::{ServerContext, context};
use crate::server::forwarding::{Forwarding, StreamNext, caller_of_stream};
use crate::server::io::Work;
use crate::server::streams::context::StreamContext;
use crate::server::streams::{ServedStreams, StreamAction};
use crate::wire::class::{ErrorKind, PERMISSION_DENIED, with_status};

impl Server {
    /// Borrows the table of served streams together with the context that it works in.
    pub(super) fn stream_context(&mut self, now: Instant) -> (&mut ServedStreams, StreamContext<'_>) {
        let stream_cx = StreamContext {
            now,
            wall: self.ctx.wall,
            is_leader: self.ctx.is_leader,
            settings: &self.settings,
            current_state: &self.current_state,
            index: self.current_state.load().api_index(),
            conns: &mut self.conns,
            outputs: &mut self.outputs,
            http: &mut self.http,
            restores: &mut self.restores,
            budget: &mut self.budget,
        };
        (&mut self.streams, stream_cx)
    }

    /// Runs `work` on the served streams.
    pub(in crate::server) fn with_streams<R>(
        &mut self,
        now: Instant,
        work: impl FnOnce(&mut ServedStreams, &mut StreamContext<'_>) -> R,
    ) -> R {
        let (streams, mut stream_cx) = self.stream_context(now);
        work(streams, &mut stream_cx)
    }

    /// Starts serving a stream. One that lasts is authorized again, since ACLs may have changed while its handler ran.
    pub(super) fn open_stream(&mut self, now: Instant, key: Key, outcome: StreamOutcome, since: u64) {
        let lasts = !matches!(outcome, StreamOutcome::Refuse(..) | StreamOutcome::Send(_));
        self.with_streams(now, |streams, cx| streams.on_outcome(cx, key, outcome, since));
        if lasts && self.settings.acl_enabled {
            let (state, ctx, caller) = (self.current_state.load_full(), self.ctx.clone(), own_caller());
            self.with_streams(now, |streams, cx| {
                streams.recheck_subscriber(cx, key, &state, &ctx);
                streams.recheck_stream(cx, key, &state, &ctx, &caller);
            });
        }
    }

    pub(super) fn on_stream_action(&mut self, now: Instant, action: StreamAction) {
        match action {
            StreamAction::Route(key) => self.route_stream(now, key),
            StreamAction::CutOff(conn) => _ = self.budget.note_cut_off(context!(self, now), conn, Part::Streams),
            StreamAction::Compress(key, archive) => self.run_own(Work::Compress(archive), JobPurpose::Download(key)),
            StreamAction::ServerFailed(address) => self.forwarding.servers.note_failure(now, &address),
            StreamAction::EndedByServer(request) => self.on_token_refused(now, &request, ErrorKind::Denied),
            StreamAction::NoNode(key, to_node) => self.forward_stream(now, key, |forwarding, cx, streams| {
                forwarding.no_node_here(cx, streams, key, &to_node)
            }),
        }
    }

    /// Decides which server serves a streaming call, then runs, forwards, holds or refuses it.
    pub(super) fn route_stream(&mut self, now: Instant, key: Key) {
        // The drain has ended the other streams, and would wait for this one.
        if self.shutdown.is_draining() {
            return self.with_streams(now, |streams, cx| streams.refuse_without_leader(cx, key));
        }
        if !self.charge_stream(now, key) || self.intercept_agent_stream(now, key) {
            return;
        }
        self.forward_stream(now, key, |forwarding, cx, streams| forwarding.route_stream(cx, streams, key));
    }

    /// Runs `work` on the forwarding state machine, then carries out the step that it returns for the stream.
    pub(super) fn forward_stream(
        &mut self,
        now: Instant,
        key: Key,
        work: impl FnOnce(&mut Forwarding, &mut ServerContext<'_>, &ServedStreams) -> StreamNext,
    ) {
        match work(&mut self.forwarding, context!(self, now), &self.streams) {
            StreamNext::Wait => {}
            // This server cannot continue a stream that another region has served.
            StreamNext::Run if self.streams.is_moving(key) => {
                self.with_streams(now, |streams, cx| streams.refuse(cx, key, "No path to region"))
            }
            StreamNext::Unreached(to, error) => {
                self.with_streams(now, |streams, cx| streams.on_attempt_failed(cx, key, &to, &error))
            }
            StreamNext::Run => self.run_streaming(now, key),
            StreamNext::ToNode(to_node) => {
                self.with_streams(now, |streams, cx| streams.send_to_node(cx, key, &to_node))
            }
            StreamNext::Refuse(text) => self.with_streams(now, |streams, cx| streams.refuse(cx, key, &text)),
            StreamNext::NoLeader => self.with_streams(now, |streams, cx| streams.refuse_without_leader(cx, key)),
            StreamNext::Deny => {
                let text = with_status(403, PERMISSION_DENIED);
                accounting::count_stream(context!(self, now), &mut self.streams, key, Some((ErrorKind::Denied, &text)));
                audit::refused_stream(context!(self, now), &self.streams, key, ErrorKind::Denied);
                self.with_streams(now, |streams, cx| streams.refuse(cx, key, &text));
            }
        }
    }

    /// Continues the streaming call that waits for the read index `id`.
    pub(super) fn on_stream_read_ready(&mut self, now: Instant, id: CallId, ok: bool) {
        if let Some(OwnProposal::StreamRead(key)) = self.writes.settle(id) {
            self.forward_stream(now, key, |forwarding, cx, _| forwarding.on_stream_caught_up(cx, key, ok));
        }
    }

    /// Submits the handler of a streaming call to the handler pool.
    fn run_streaming(&mut self, now: Instant, key: Key) {
        let Some((conn, _, method, body)) = self.streams.starting(key) else { return };
        let Some(caller) = caller_of_stream(context!(self, now), conn, &body) else { return };
        let work = Work::Streaming { method, body, base: self.streams.base_of(key) };
        self.submit_job(work, caller, JobPurpose::Stream(key));
    }
}
