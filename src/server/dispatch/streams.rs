//! Drives streaming calls: connects the table of served streams with routing and with the handlers.

use crate::base::slab::Key;
use crate::base::time::Instant;
use crate::server::Server;
use crate::server::calls::jobs::Wanted;
use crate::server::context::{Reach, reach};
use crate::server::forwarding::{Forwarding, StreamNext, caller_of_stream};
use crate::server::io::Work;
use crate::server::streams::context::Hands;
use crate::server::streams::{self, Sources};

impl Server {
    /// Borrows the table of served streams together with the context that it works in.
    pub(super) fn hands(&mut self, now: Instant) -> (&mut Sources, Hands<'_>) {
        let hands = Hands {
            now,
            wall: self.ctx.wall,
            is_leader: self.ctx.is_leader,
            settings: &self.settings,
            index: self.root.load().index(),
            conns: &mut self.conns,
            voice: &mut self.voice,
            http: &mut self.http,
            restores: &mut self.restores,
        };
        (&mut self.sources, hands)
    }

    /// Runs `work` on the served streams, then performs their actions.
    pub(in crate::server) fn streams<R>(
        &mut self,
        now: Instant,
        work: impl FnOnce(&mut Sources, &mut Hands<'_>) -> R,
    ) -> R {
        let (sources, mut hands) = self.hands(now);
        let result = work(sources, &mut hands);
        self.follow_sources(now);
        result
    }

    fn follow_sources(&mut self, now: Instant) {
        while let Some(act) = self.sources.poll_act() {
            match act {
                streams::Act::Route(key) => self.route_stream(now, key),
                streams::Act::NoNode(key, to_node) => self.forward_stream(now, key, |forwarding, r, sources| {
                    forwarding.no_node_here(r, sources, key, &to_node)
                }),
            }
        }
        self.restores(now, |_| ());
    }

    /// Decides which server serves a streaming call, then runs, forwards, holds or refuses it.
    pub(super) fn route_stream(&mut self, now: Instant, key: Key) {
        self.forward_stream(now, key, |forwarding, r, sources| forwarding.route_stream(r, sources, key));
    }

    /// Runs `work` on the forwarding state machine, then carries out the step that it returns for the stream.
    pub(super) fn forward_stream(
        &mut self,
        now: Instant,
        key: Key,
        work: impl FnOnce(&mut Forwarding, &mut Reach<'_>, &Sources) -> StreamNext,
    ) {
        match work(&mut self.forwarding, reach!(self, now), &self.sources) {
            StreamNext::Wait => {}
            StreamNext::Sent => self.follow_outbound(now),
            StreamNext::Run => self.run_streaming(now, key),
            StreamNext::ToNode(to_node) => self.streams(now, |sources, h| sources.send_to_node(h, key, &to_node)),
            StreamNext::Refuse(text) => self.streams(now, |sources, h| sources.refuse(h, key, &text)),
        }
    }

    /// Submits the handler of a streaming call to the handler pool.
    fn run_streaming(&mut self, now: Instant, key: Key) {
        let Some((conn, _, method, body)) = self.sources.starting(key) else { return };
        let Some(caller) = caller_of_stream(reach!(self, now), conn, &body) else { return };
        self.fresh_ctx(false);
        self.hand_over_job(
            Work::Streaming { method, body, base: self.sources.base_of(key) },
            caller,
            Wanted::Stream(key),
        );
    }
}
