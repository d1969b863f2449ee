//! ACL.UpsertTokens: creates and updates tokens, and imports tokens that were created elsewhere.
//!
//! A token's IDs, secret and times are fixed here, before the write is proposed. Source: Nomad `nomad/structs/acl.go`,
//! `ACLToken.Canonicalize` and `Validate`.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::base::uuid::is_uuid;
use crate::state::State;
use crate::state::acl::Token;
use crate::wire::body::acl::{AclRoleLink, AclToken};
use crate::wire::body::node::{go_time, go_time_unix_nanos, go_zero_time};
use crate::wire::entry::Command;
use crate::wire::json::go_duration_text;
use crate::wire::methods::AclUpsertTokens;
use crate::wire::msgpack::Raw;

use super::begin;
use super::tokens::NONE_GIVEN;
use crate::api::Ctx;
use crate::api::answer::{Call, HandlerError, HandlerResult, coded, nanos};
use crate::api::auth::secrets::secret_uuid;
use crate::api::outcome::{Finish, Outcome};
use crate::api::var::check::errors;

/// The longest name of a token, bytes.
const MAX_NAME_BYTES: usize = 256;

/// Maximum number of policies and roles of a token, combined.
const MAX_LINKS: usize = 1024;

/// Minimum lifetime of an expiring token, in nanoseconds (Nomad's default, 1 min).
const MIN_TTL: i64 = 60 * 1_000_000_000;

pub(in crate::api) fn upsert(request: &Call<'_, AclUpsertTokens>, state: &State, ctx: &Ctx) -> HandlerResult {
    let (args, access) = begin(request, state, ctx, |args| &args.write.auth_token)?;
    access.require_management()?;
    let mut tokens = args.tokens;
    let global = tokens.first().ok_or_else(|| coded(400, NONE_GIVEN))?.global;
    if tokens.iter().any(|token| token.global != global) {
        return Err(coded(400, "cannot upsert mixed global and non-global tokens"));
    }
    let (mut accessors, mut secrets) = (BTreeSet::new(), BTreeSet::new());
    for (nth, token) in tokens.iter_mut().enumerate() {
        complete(token, nth, state, ctx)?;
        let is_secret_repeated = !token.secret_id.is_empty() && !secrets.insert(token.secret_id.clone());
        if !accessors.insert(token.accessor_id.clone()) || is_secret_repeated {
            return Err(coded(400, format_args!("token {nth} invalid: {}", errors(&["it is given twice"]))));
        }
    }
    let finish = Finish::AclTokens(tokens.iter().map(|token| token.accessor_id.clone()).collect());
    Ok(Outcome::Propose { command: Command::AclUpsertTokens { tokens }, finish })
}

/// Validates a token and fills in the fields that the server generates.
fn complete(token: &mut AclToken, nth: usize, state: &State, ctx: &Ctx) -> Result<(), HandlerError> {
    if state.consul_acl().token(&token.accessor_id).is_some() {
        return Err(coded(400, format_args!("token {nth} is one of Consul's: change it with consul acl token update")));
    }
    let known = state.token(&token.accessor_id);
    let ends = end_of(token);
    match known {
        Some(known) => {
            // The row keeps its secret. With one here, an update that follows a deletion in the log would undo that.
            token.secret_id.clear();
            token.create_time.clone_from(&known.body.create_time);
        }
        None => make(token, nth, ctx)?,
    }
    token.hash = Raw::default();
    let mut faults = faults(token, known.is_some_and(|known| has_lost_all_links(known, state)));
    match (ends, known) {
        (Err(fault), _) => faults.push(fault),
        (Ok(ends), Some(known)) => faults.extend(changed_faults(token, ends, known)),
        (Ok(ends), None) => {
            let now = ctx.wall.unix_nanos();
            let ttl = token.expiration_ttl;
            let ends = ends.or((ttl != 0).then(|| now.saturating_add(ttl)));
            faults.extend(new_faults(token, ends, now, nanos(ctx.server.max_token_ttl), state));
            token.expiration_time = ends.map(go_time);
        }
    }
    if !faults.is_empty() {
        return Err(coded(400, format_args!("token {nth} invalid: {}", errors(&faults))));
    }
    token.roles = linked(token.roles.take(), state)?;
    Ok(())
}

/// Returns the requested expiration time, in nanoseconds since the Unix epoch.
fn end_of(token: &AclToken) -> Result<Option<i64>, String> {
    match &token.expiration_time {
        Some(time) if !time.0.is_empty() && *time != go_zero_time() => {
            go_time_unix_nanos(&time.0).map(Some).ok_or_else(|| "expiration time is not a time".to_owned())
        }
        _ => Ok(None),
    }
}

/// Initializes a token that is not in the state: a new one, or an imported one that brings both its IDs.
fn make(token: &mut AclToken, nth: usize, ctx: &Ctx) -> Result<(), HandlerError> {
    if token.accessor_id.is_empty() {
        let number = u64::try_from(nth).unwrap_or(u64::MAX / 2).saturating_mul(2);
        token.accessor_id = secret_uuid(ctx, number);
        token.secret_id = secret_uuid(ctx, number + 1);
    } else if !is_uuid(&token.accessor_id) || !is_uuid(&token.secret_id) || token.kind == "management" {
        let id: String = token.accessor_id.chars().take(MAX_NAME_BYTES).collect();
        return Err(coded(400, format_args!("cannot find token {id}")));
    }
    token.create_time = go_time(ctx.wall.unix_nanos());
    Ok(())
}

/// Whether a client token has no policy, and all its roles were deleted.
fn has_lost_all_links(token: &Token, state: &State) -> bool {
    !token.is_management()
        && token.body.policies.iter().flatten().next().is_none()
        && token.body.roles.iter().flatten().all(|link| state.role(&link.id).is_none())
}

/// Returns the validation errors that apply to new and existing tokens alike.
fn faults(token: &AclToken, may_lack_links: bool) -> Vec<String> {
    let mut faults = Vec::new();
    let links = token.policies.as_ref().map_or(0, Vec::len) + token.roles.as_ref().map_or(0, Vec::len);
    if token.name.len() > MAX_NAME_BYTES {
        faults.push("token name too long".to_owned());
    }
    match token.kind.as_str() {
        "client" if links == 0 && !may_lack_links => faults.push("client token missing policies or roles".to_owned()),
        "client" if links > MAX_LINKS => faults.push(format!("more than {MAX_LINKS} policies and roles")),
        "management" if links > 0 => {
            faults.push("management token cannot be associated with policies or roles".to_owned());
        }
        "client" | "management" => {}
        _ => faults.push("token type must be client or management".to_owned()),
    }
    faults
}

/// Returns the validation errors that apply only to a new token.
fn new_faults(token: &AclToken, ends: Option<i64>, now: i64, max_ttl: i64, state: &State) -> Vec<String> {
    let mut faults = Vec::new();
    let ttl = token.expiration_ttl;
    if ttl < 0 {
        faults.push(format!("token expiration TTL '{}' should not be negative", go_duration_text(ttl)));
    }
    if let Some(ends) = ends {
        let left = ends.saturating_sub(now);
        let was = |limit: &str, bound: i64| {
            let (bound, left) = (go_duration_text(bound), go_duration_text(left));
            format!("expiration time cannot be {limit} than {bound} in the future (was {left})")
        };
        if left < 0 {
            faults.push("expiration time cannot be before create time".to_owned());
        }
        if left > max_ttl {
            faults.push(was("more", max_ttl));
        }
        if left < MIN_TTL {
            faults.push(was("less", MIN_TTL));
        }
    }
    if state.token_by_secret(&token.secret_id).is_some() || state.node_by_secret(&token.secret_id).is_some() {
        faults.push("secret ID is in use".to_owned());
    }
    faults
}

/// Returns an error for each immutable field that an update would change.
fn changed_faults(token: &AclToken, ends: Option<i64>, known: &Arc<Token>) -> Vec<String> {
    let changed = [
        (token.global != known.body.global, "cannot toggle global mode"),
        (token.expiration_ttl != known.body.expiration_ttl, "cannot update expiration TTL"),
        (ends != known.expires_unix_nanos, "cannot update expiration time"),
    ];
    changed.into_iter().filter(|(changed, _)| *changed).map(|(_, fault)| fault.to_owned()).collect()
}

/// Resolves role links, given by ID or by name, and removes duplicates.
fn linked(links: Option<Vec<AclRoleLink>>, state: &State) -> Result<Option<Vec<AclRoleLink>>, HandlerError> {
    let Some(links) = links else { return Ok(None) };
    let mut roles: Vec<AclRoleLink> = Vec::with_capacity(links.len());
    for link in links {
        let (role, requested) = if link.id.is_empty() {
            (state.role_by_name(&link.name), link.name)
        } else {
            (state.role(&link.id), link.id)
        };
        let role = role.ok_or_else(|| coded(400, format_args!("cannot find role {requested}")))?;
        if !roles.iter().any(|known| known.id == role.id) {
            roles.push(AclRoleLink { id: role.id.clone(), name: role.name.clone() });
        }
    }
    Ok(Some(roles))
}
