//! The handler of Holdfast.Top. It only checks the permission; `src/server/report/top.rs` builds the reply.

use crate::api::Ctx;
use crate::api::answer::{Call, HandlerResult};
use crate::api::auth::access::access;
use crate::api::outcome::{Effect, Outcome, Reply};
use crate::state::State;
use crate::wire::methods::HoldfastTop;

/// Holdfast.Top: the heaviest clients of the region. It needs no leader.
pub(in crate::api) fn clients(request: &Call<'_, HoldfastTop>, state: &State, ctx: &Ctx) -> HandlerResult {
    let args = request.arguments()?;
    let access = access(&args.query.auth_token, state, ctx)?;
    access.require(access.acl.operator_read())?;
    Ok(Outcome::Reply(Reply { effects: vec![Effect::ReportUsage], ..Reply::default() }))
}
