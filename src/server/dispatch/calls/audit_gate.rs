//! Passes calls and streams through the gate of `audit.enforce`.

use log::Level;

use crate::base::time::Instant;
use crate::server::Server;
use crate::server::calls::audit;
use crate::server::calls::audit::gate::Waiter;
use crate::server::context::{Next, context};
use crate::server::io::Output;
use crate::wire::class::with_status;

const NOT_RECORDED: &str = "the audit log cannot record the call, and audit.enforce is on";

impl Server {
    /// Holds a call or stream until its line is on disk.
    pub(in crate::server::dispatch) fn await_audit(&mut self, now: Instant, waiter: Waiter) {
        if let Waiter::Stream(key, ..) = waiter {
            self.streams.watch_permission(key);
        }
        match self.audit_gate.hold(now, waiter) {
            Ok(()) => self.sync_audit(now),
            Err(waiter) => self.end_audit_wait(now, waiter, false),
        }
    }

    fn sync_audit(&mut self, now: Instant) {
        let mut request_bytes = |waiter: &Waiter| match *waiter {
            Waiter::Call(id) => self.calls.active(id).map_or(0, |active| active.query.body.len()),
            Waiter::Stream(key, ..) => self.streams.starting(key).map_or(0, |(.., body)| body.len()),
        };
        let Some((ticket, waiters)) = self.audit_gate.begin_sync(&mut request_bytes) else { return };
        let cx = context!(self, now);
        let lines = waiters.filter_map(|waiter| audit::announcement(cx, &self.streams, waiter)).collect();
        self.outputs.output(Output::SyncAudit { ticket, lines });
    }

    pub(in crate::server::dispatch) fn on_audit_synced(&mut self, now: Instant, ticket: u64, is_durable: bool) {
        for waiter in self.audit_gate.end_sync(ticket) {
            self.end_audit_wait(now, waiter, is_durable);
        }
        self.sync_audit(now);
    }

    pub(in crate::server::dispatch) fn on_audit_due(&mut self, now: Instant, read_until: Instant) {
        while let Some(waiter) = self.audit_gate.pop_due(read_until) {
            self.end_audit_wait(now, waiter, false);
        }
        self.sync_audit(now);
    }

    fn end_audit_wait(&mut self, now: Instant, waiter: Waiter, is_durable: bool) {
        match waiter {
            // The caller has gone, or has lost its permission.
            Waiter::Call(id) if self.calls.get(id).is_none() => {}
            Waiter::Stream(key, ..) if self.streams.starting(key).is_none() => {}
            _ if !is_durable => self.refuse_unrecorded(now, waiter),
            // The leader may have changed meanwhile.
            Waiter::Call(id) => self.calls.resume(id, Next::Route),
            Waiter::Stream(key, outcome, since) => self.open_stream(now, key, *outcome, since),
        }
    }

    fn refuse_unrecorded(&mut self, now: Instant, waiter: Waiter) {
        let text = format!("{NOT_RECORDED}: check audit.file on server {}", self.settings.name);
        let is_reported = self.audit_gate.reports_refusal(now);
        if is_reported {
            self.outputs.log(Level::Error, format!("refusing calls: {text}"));
        }
        match waiter {
            Waiter::Call(id) => {
                if let Some(active) = self.calls.active(id) {
                    active.is_audited = !is_reported;
                }
                self.calls.fail(id, text);
            }
            Waiter::Stream(key, ..) => {
                if is_reported {
                    audit::write_of_stream(context!(self, now), &self.streams, key, "refused", &text);
                }
                self.with_streams(now, |streams, cx| streams.refuse(cx, key, &with_status(500, &text)));
            }
        }
    }
}
