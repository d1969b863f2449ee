//! Reports the server's readiness and a one-line status to the init system.

use log::Level;

use crate::base::health::Condition;
use crate::base::time::WallTime;
use crate::forward::route::LeaderView;

use crate::server::context::ServerContext;
use crate::server::io::Output;

/// Number of days before a certificate's expiry from which the status line warns of it.
const CERTIFICATE_WARNING_DAYS: i64 = 30;

/// The inputs to the status line.
struct StatusInputs<'a> {
    is_relay: bool,
    leader: LeaderView,
    has_leader: bool,
    region: &'a str,
    conditions: &'a [Condition],
    wall: WallTime,
}

/// The status last reported to the init system, and the details that go into the next.
#[derive(Debug, Default)]
pub(in crate::server) struct UnitStatus {
    is_ready: bool,
    line: String,
    /// File name and expiry time, in seconds since the Unix epoch, of the certificate that expires first.
    certificate: Option<(String, i64)>,
}

impl UnitStatus {
    /// Reports, once, that the server is ready. On a relay, the log line gives the number of `servers`.
    pub(in crate::server) fn report_ready(&mut self, cx: &mut ServerContext<'_>, servers: usize) {
        if std::mem::replace(&mut self.is_ready, true) {
            return;
        }
        let state = cx.current_state.load_full();
        let (nodes, variables) = (state.node_count(), state.var_count());
        let text = if cx.settings.is_relay() {
            format!("serving requests: servers={servers}")
        } else {
            format!("serving requests: nodes={nodes} variables={variables} index={}", state.index())
        };
        cx.outputs.log(Level::Info, text);
        cx.outputs.output(Output::Ready);
    }

    /// Sends the status line to the init system if it has changed.
    pub(in crate::server) fn report(&mut self, cx: &mut ServerContext<'_>, conditions: &[Condition]) {
        let facts = StatusInputs {
            is_relay: cx.settings.is_relay(),
            leader: cx.leader.view(),
            has_leader: cx.leader.known.leader.is_some(),
            region: &cx.settings.region,
            conditions,
            wall: cx.ctx.wall,
        };
        if let Some(line) = self.changed_line(&facts) {
            cx.outputs.output(Output::Status(line));
        }
    }

    /// Records which of these certificate files expires first.
    pub(in crate::server) fn note_certificates(&mut self, all: &[(String, i64)]) {
        self.certificate = all.iter().min_by_key(|(_, ends)| *ends).cloned();
    }

    /// Builds the status line, and returns it if it has changed.
    fn changed_line(&mut self, facts: &StatusInputs<'_>) -> Option<String> {
        let role = match (facts.leader.is_self, facts.leader.ready) {
            _ if facts.is_relay => "relay",
            (true, true) => "leader",
            (true, false) => "leader, catching up",
            _ if facts.has_leader => "follower",
            _ => "server without a leader",
        };
        let mut line = format!("{role}, region {}", facts.region);
        for condition in facts.conditions {
            line.push_str(&format!(", {}", condition.cause));
        }
        if let Some((file, ends)) = &self.certificate {
            // R8.14: an operator who looks at the unit sees it coming.
            let days = (ends - facts.wall.unix_seconds()).div_euclid(86_400);
            if days < CERTIFICATE_WARNING_DAYS {
                line.push_str(&format!(", certificate {file} ends in {days} days"));
            }
        }
        if line == self.line {
            return None;
        }
        self.line.clone_from(&line);
        Some(line)
    }
}
