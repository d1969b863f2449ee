//! Reports the server's readiness and a one-line status to the init system.

use log::Level;

use crate::base::health::Condition;

use crate::server::context::ServerContext;
use crate::server::io::Output;

/// Number of days before a certificate's expiry from which the status line warns of it.
const CERTIFICATE_WARNING_DAYS: i64 = 30;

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
        let leader = cx.leader.view();
        let role = match (leader.is_self, leader.ready) {
            _ if cx.settings.is_relay() => "relay",
            (true, true) => "leader",
            (true, false) => "leader, catching up",
            _ if cx.leader.known.leader.is_some() => "follower",
            _ => "server without a leader",
        };
        let mut line = [role, ", region ", &cx.settings.region].concat();
        for condition in conditions {
            line.push_str(&format!(", {}", condition.cause));
        }
        if let Some((file, ends)) = &self.certificate {
            // R8.14: an operator who looks at the unit sees it coming.
            let days = (ends - cx.ctx.wall.unix_seconds()).div_euclid(86_400);
            if days < CERTIFICATE_WARNING_DAYS {
                line.push_str(&format!(", certificate {file} ends in {days} days"));
            }
        }
        if line != self.line {
            self.line.clone_from(&line);
            cx.outputs.output(Output::Status(line));
        }
    }

    /// Records which of these certificate files expires first.
    pub(in crate::server) fn note_certificates(&mut self, all: &[(String, i64)]) {
        self.certificate = all.iter().min_by_key(|(_, ends)| *ends).cloned();
    }
}
