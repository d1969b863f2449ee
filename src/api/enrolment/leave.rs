//! Holdfast.EnrolmentLeave, by which a machine's own key ends its enrolment.

use crate::api::Ctx;
use crate::api::answer::{Call, DENIED, HandlerResult, coded};
use crate::api::operator::raft::{remove_peer, voters_without};
use crate::api::outcome::{Finish, Outcome, Reply, ReplyResult};
use crate::state::State;
use crate::wire::certificate::sponsor_of;
use crate::wire::enrolment::LeaveResponse;
use crate::wire::entry::Command;
use crate::wire::entry::enrolment::EnrolledRole;
use crate::wire::methods::{EnrolmentLeave, RpcMethod};
use crate::wire::msgpack::Msg;

use super::{admin, ending_profiles, own_authorities, server_addresses};

/// Holdfast.EnrolmentLeave. Each call takes one step: it removes a server from the members, or revokes the enrolment.
pub(in crate::api) fn leave(request: &Call<'_, EnrolmentLeave>, state: &State, ctx: &Ctx) -> HandlerResult {
    let args = request.arguments()?;
    let id = sponsor_of(&args.proof.0, EnrolmentLeave::NAME).ok_or(DENIED)?;
    own_authorities(state, ctx)?;
    let profiles = ending_profiles(std::slice::from_ref(&id), state);
    let spares_profiles = args.spares_profiles && !profiles.is_empty();
    let stays = LeaveResponse { profiles, servers: server_addresses(ctx), ..LeaveResponse::default() };
    let reply = |has_left| LeaveResponse { has_left, ..stays.clone() };
    let row = match state.enrolment(&id) {
        Some(row) if row.role == EnrolledRole::Profile => return Err(DENIED),
        Some(row) if row.revoked_at.is_none() => row,
        _ => return Ok(request.reply(&reply(true))),
    };
    let Some(server) = admin::member(row, ctx) else {
        if spares_profiles {
            return Ok(request.reply(&stays));
        }
        let finish = Finish::Decided(ReplyResult::Body(reply(true).to_shared()));
        return Ok(Outcome::Propose { command: Command::EnrolmentRevoke { id }, finish });
    };
    let (voters, alive) = voters_without(server, ctx);
    if voters == 0 {
        return Err(coded(400, "this is the cluster's last server, and cannot leave: all data would go with it"));
    }
    let removal = remove_peer(server, Reply::of(ReplyResult::Body(reply(false).to_shared())), ctx)?;
    let is_risky = server.voter && alive <= voters / 2 + 1 && !args.accepts_risk;
    Ok(if is_risky || spares_profiles { request.reply(&LeaveResponse { is_risky, ..stays }) } else { removal })
}
