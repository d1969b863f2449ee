//! Guards a server against callers that enrol or were revoked, and removes what ended enrolments have left.

use log::Level;

use crate::api::auth::certificates::Role;
use crate::api::methods::Row;
use crate::base::id::{ConnId, StreamId};
use crate::conn::report::Cause;
use crate::conn::{Answer, RpcCall};
use crate::server::conns::StreamUse;
use crate::server::context::ServerContext;
use crate::server::context::consensus_queue::OwnProposal;
use crate::server::enrolment::{Enrolled, is_revoked};
use crate::wire::class::PERMISSION_DENIED;
use crate::wire::entry::Command;
use crate::wire::methods::{self, RpcMethod};
use crate::wire::patch::text_at;

impl Enrolled {
    /// Returns whether a call to an enrolled server may go on. If not, the call is answered.
    pub(in crate::server) fn guard_enrolment(
        &mut self,
        cx: &mut ServerContext<'_>,
        id: ConnId,
        call: &RpcCall,
    ) -> bool {
        let now = cx.now;
        let is_enrolling = cx.conns.table.get(id).is_some_and(|(conn, _)| conn.is_enrolling());
        let Some(caller) = cx.conns.caller_of(id) else { return false };
        let row = Row::of(&call.method);
        let refusal = if self.last_calls.contains(&id) {
            PERMISSION_DENIED
        } else if row.enrols {
            // A server has counted the calls that it forwards.
            let is_server = Role::of(&caller, &cx.settings.region) == Role::Server;
            let is_known =
                |id: &&str| row.is(methods::EnrolmentRenew) && cx.current_state.load().enrolment_in_force(id).is_ok();
            if is_server || self.admit(now, caller.peer.ip(), text_at(&call.body, &["ID"]).filter(is_known)) {
                return true;
            }
            let fields = format_args!(" error=\"too many calls to enrol or renew\"");
            cx.outputs.refuse_client(now, caller.peer, Cause::OverLimit, methods::HoldfastEnrol::NAME, fields);
            "server is overloaded: this address enrols or renews too often; try again shortly"
        } else if is_enrolling {
            let fields = format_args!(" error=\"a connection without a certificate is only for enrolment\"");
            cx.outputs.refuse_client(now, caller.peer, Cause::Certificate, methods::HoldfastEnrol::NAME, fields);
            PERMISSION_DENIED
        } else {
            return true;
        };
        cx.with_conn(id, |now, c| c.reply(now, call.stream, call.seq, &call.method, Answer::LastError(refusal)));
        false
    }

    /// Takes a step of the scan of enrolments, if this server leads.
    pub(in crate::server) fn scan_enrolments(&mut self, cx: &mut ServerContext<'_>) {
        if !cx.leader.serves() {
            return self.scan = Default::default();
        }
        let found = self.scan.step(&cx.current_state.load(), cx.ctx.wall);
        if !found.nodes.is_empty() {
            cx.writes.propose_own(Command::NodeDeregister { node_ids: found.nodes }, OwnProposal::Other);
        }
        for row in found.profiles {
            let text = format!("revoking the profile of a revoked server: id={:?} name={:?}", row.id, row.name);
            cx.outputs.log(Level::Warn, text);
            cx.writes.propose_own(Command::EnrolmentRevoke { id: row.id }, OwnProposal::Other);
        }
    }
}

/// Closes those of these connections whose peer's enrolment is revoked.
pub(in crate::server) fn close_revoked(
    cx: &mut ServerContext<'_>,
    mut enrolled: Option<&mut Enrolled>,
    ids: &[ConnId],
) {
    let now = cx.now;
    let state = cx.current_state.load();
    for id in ids {
        let Some(caller) = cx.conns.caller_of(*id) else { continue };
        if is_revoked(&state, caller.tls_names.as_deref().unwrap_or_default()) {
            let fields = format_args!(" error=\"its enrolment is revoked\"");
            cx.outputs.refuse_client(now, caller.peer, Cause::Certificate, "revoked", fields);
            // A caller that has revoked its own profile still gets the answer.
            let is_revoking = matches!(cx.conns.busy(*id, StreamId(0)), Some(StreamUse::Call(call))
                    if cx.calls.active(call).is_some_and(|it| it.query.method.is(methods::EnrolmentRevoke)));
            if let Some(enrolled) = enrolled.as_mut().filter(|_| is_revoking) {
                enrolled.last_calls.retain(|other| cx.conns.table.get(*other).is_some());
                enrolled.last_calls.push(*id);
            }
            cx.with_conn(*id, |now, conn| if is_revoking { conn.drain(now) } else { conn.close(now) });
        }
    }
}
