//! Decides whether a new machine may have the name that it asks for, and whose enrolments that ends.

use crate::api::answer::{HandlerError, coded};
use crate::api::{Ctx, ServerEntry, ServerStatus};
use crate::state::State;
use crate::wire::enrolment::TOO_EARLY;
use crate::wire::entry::enrolment::{EnrolledRole, Enrolment};

use super::NAME_BYTES_MAX;

/// Returns the IDs of the enrolments that `new` replaces. `former_key` is the ID of another key that the caller has
/// proved to hold.
///
/// # Errors
/// The name is malformed or taken. The status is [`TOO_EARLY`] if it would be free once its holder is known to be gone.
pub(super) fn claim(
    new: &Enrolment,
    former_key: Option<&str>,
    state: &State,
    ctx: &Ctx,
) -> Result<Vec<String>, HandlerError> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.@".contains(&byte);
    if !(1..=NAME_BYTES_MAX).contains(&new.name.len()) || !new.name.bytes().all(is_allowed) {
        let text = format_args!("a name has 1 to {NAME_BYTES_MAX} letters, digits and the characters - _ . @");
        return Err(coded(400, text));
    }
    let holders = state.predecessors(new);
    match new.role {
        EnrolledRole::Server => check_server(new, former_key, &holders, ctx)?,
        EnrolledRole::Agent => check_agent(new, &holders, state, ctx)?,
        EnrolledRole::Profile => {}
    }
    Ok(holders.into_iter().map(|row| row.id.clone()).collect())
}

/// Returns the refusal of a name that `holder` keeps, for this reason.
fn taken(status: u16, holder: &Enrolment, why: &str) -> HandlerError {
    let (role, Enrolment { name, id, .. }) = (holder.role.word(), holder);
    let remedy =
        format!("choose another with --name or, if that machine is gone, run \"holdfast enrolment revoke {id}\"");
    coded(status, format_args!("the name belongs to the {role} {name}, which {why}; {remedy}"))
}

fn check_server(
    new: &Enrolment,
    former_key: Option<&str>,
    holders: &[&Enrolment],
    ctx: &Ctx,
) -> Result<(), HandlerError> {
    let is_reserved = |row: &Enrolment| row.is_recent(ctx.wall.unix_seconds()) && former_key != Some(&row.id);
    // A server reports its ID once it has started.
    if let Some(holder) = holders.iter().find(|row| is_reserved(row) && row.machine_id.is_empty()) {
        return Err(taken(409, holder, "has just joined"));
    }
    let has_name = |server: &ServerEntry| {
        (server.is_member && server.name.eq_ignore_ascii_case(&new.name))
            || holders.iter().any(|row| row.machine_id == server.id && (server.is_member || is_reserved(row)))
    };
    if ctx.servers.iter().any(|server| server.status == ServerStatus::Alive && has_name(server)) {
        let name = &new.name;
        let text =
            format_args!("a running server is called or enrolled as {name:?} already; choose another with --name");
        return Err(coded(TOO_EARLY, text));
    }
    Ok(())
}

fn check_agent(new: &Enrolment, holders: &[&Enrolment], state: &State, ctx: &Ctx) -> Result<(), HandlerError> {
    let is_live = |row: &Enrolment| state.is_live_agent(row, ctx.wall.unix_nanos());
    let has_run =
        |row: &Enrolment| state.node(&row.machine_id).is_some_and(|node| node.status_updated_at >= row.enrolled_at);
    for holder in holders {
        // The secret of its node shows that the caller is the holder's machine, or a copy of it.
        if holder.has_node_of(new) {
            if is_live(holder) {
                return Err(coded(TOO_EARLY, holder.node_in_use()));
            }
        } else if holder.join_token != new.join_token {
            return Err(taken(409, holder, "has joined with another token"));
        } else if holder.is_recent(ctx.wall.unix_seconds()) && !has_run(holder) {
            return Err(taken(409, holder, "has just joined"));
        } else if state.has_mass_silence() {
            return Err(taken(TOO_EARLY, holder, "cannot be replaced while many agents are silent"));
        } else if is_live(holder) {
            return Err(taken(TOO_EARLY, holder, "is running or has only just stopped"));
        }
    }
    if state.node(&new.machine_id).is_some_and(|own| *own.name == *new.name) {
        return Ok(());
    }
    // Only nodes without an enrolment are left, as from before a rebuild.
    let is_exempt = |id: &str| id == new.machine_id || holders.iter().any(|row| row.machine_id == id);
    state.check_name_is_free(&new.name, true, is_exempt).map_err(|why| coded(TOO_EARLY, why))
}
