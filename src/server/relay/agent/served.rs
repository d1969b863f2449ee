//! Answers the calls that servers make to the relay's own node.
//!
//! These calls arrive only on the session that the relay has dialled for the node. The server has checked the caller's
//! token before it passes a call on, and ends a stream whose caller loses the permission.

use std::time::Duration;

use crate::base::id::{ConnId, StreamId};
use crate::base::time::Instant;
use crate::conn::{Answer, RpcCall};
use crate::server::context::ServerContext;
use crate::server::io::{NodeOutput, Output};
use crate::wire::body::query::QueryMeta;
use crate::wire::class::with_status;
use crate::wire::methods::{self, RpcMethod};
use crate::wire::msgpack::{Msg, Raw};
use crate::wire_structs;

/// Maximum number of calls that wait for a sample.
const WAITING_MAX: usize = 64;
/// Time allowed for a sample, which may read from a disk that hangs.
const SAMPLE_LIMIT: Duration = Duration::from_secs(10);

wire_structs! {
    /// Reply of ClientStats.Stats.
    pub struct StatsResponse {
        host_stats: Raw = "HostStats",
        ..meta: QueryMeta,
    }
}

/// Returns the error for a method that only Nomad's agents have.
pub(in crate::server) fn unsupported(method: &str) -> String {
    with_status(501, format_args!("the node runs holdfast's agent, which does not support {method}"))
}

/// The destination of a reply.
#[derive(Clone, Copy, Debug)]
pub(super) struct ReplyTo {
    conn: ConnId,
    stream: StreamId,
    seq: u64,
}

impl ReplyTo {
    pub(super) fn of(conn: ConnId, call: &RpcCall) -> ReplyTo {
        ReplyTo { conn, stream: call.stream, seq: call.seq }
    }

    pub(super) fn send(self, cx: &mut ServerContext<'_>, method: &str, result: &Result<Vec<u8>, String>) {
        let answer = match result {
            Ok(body) => Answer::Body(body),
            Err(text) => Answer::Error(text),
        };
        cx.with_conn(self.conn, |now, conn| conn.reply(now, self.stream, self.seq, method, answer));
    }
}

/// The calls that wait for the host's statistics. They share one sample.
#[derive(Debug, Default)]
pub(super) struct StatsCalls {
    waiting: Vec<ReplyTo>,
    deadline: Option<Instant>,
}

impl StatsCalls {
    /// Returns the time at which to call [`StatsCalls::on_due`].
    pub(super) fn due(&self) -> Option<Instant> {
        self.deadline
    }

    pub(super) fn on_call(&mut self, cx: &mut ServerContext<'_>, to: ReplyTo) {
        if self.waiting.len() >= WAITING_MAX {
            return to.send(
                cx,
                methods::ClientStatsStats::NAME,
                &Err(with_status(429, "too many calls wait for the host's statistics")),
            );
        }
        self.waiting.push(to);
        if self.deadline.is_none() {
            self.deadline = Some(cx.now + SAMPLE_LIMIT);
            cx.outputs.output(Output::Node(NodeOutput::ReadHostStats));
        }
    }

    pub(super) fn on_due(&mut self, cx: &mut ServerContext<'_>) {
        if self.deadline.is_some_and(|at| at <= cx.now) {
            self.on_sample(cx, Err("no result in time".to_owned()));
        }
    }

    pub(super) fn on_sample(&mut self, cx: &mut ServerContext<'_>, sample: Result<Vec<u8>, String>) {
        let result = match sample {
            Ok(stats) => Ok(StatsResponse { host_stats: Raw(stats.into()), meta: QueryMeta::default() }.to_bytes()),
            Err(why) => Err(format!("the host's statistics cannot be read: {why}")),
        };
        self.deadline = None;
        std::mem::take(&mut self.waiting)
            .into_iter()
            .for_each(|to| to.send(cx, methods::ClientStatsStats::NAME, &result));
    }
}
