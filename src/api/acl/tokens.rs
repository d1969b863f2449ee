//! Handlers that read, list and delete ACL tokens. Writes are in [`super::token_write`].
//!
//! A token's secret is returned only to its creator, to a management token that reads it, and to a caller that presents
//! it. Source: Nomad `nomad/acl_endpoint.go`.

use std::sync::Arc;

use crate::base::id::Index;
use crate::base::uuid::UUID_BYTES;
use crate::state::State;
use crate::state::acl::Token;
use crate::state::secret::copies::Holder;
use crate::state::weight::Weight;
use crate::wire::body::acl::{
    AclRoleLink, AclToken, AclTokenListRequest, AclTokenListResponse, AclTokenListStub, AclTokenSetResponse,
    AclTokenUpsertResponse, SingleAclTokenResponse,
};
use crate::wire::body::query::{QueryOptions, WriteMeta};
use crate::wire::entry::Command;
use crate::wire::methods::{AclDeleteTokens, AclGetToken, AclGetTokens, AclListTokens, AclResolveToken};
use crate::wire::msgpack::Msg;

use super::{begin, enabled, watch_keys};
use crate::api::Ctx;
use crate::api::answer::{Call, HandlerError, HandlerResult, blocking, body, coded, malformed, query_meta};
use crate::api::auth::access::{Identity, access_with_reason};
use crate::api::auth::node::same_secret;
use crate::api::auth::stored::reveal;
use crate::api::list::filter::Filter;
use crate::api::list::page;
use crate::api::memory::check_list;
use crate::api::outcome::{Finish, Outcome};

/// Error for a write that names no token.
pub(super) const NONE_GIVEN: &str = "must specify as least one token";

/// Returns a token as replies show it: roles have their current names, and deleted roles are omitted.
fn token_for_reply(token: &Token, secret_id: String, state: &State) -> AclToken {
    AclToken { secret_id, roles: shown_roles(&token.body, state), ..AclToken::clone(&token.body) }
}

/// Like [`token_for_reply`], with the decrypted secret. A caller that has `presented` it needs no key.
///
/// # Errors
/// This server cannot decrypt the secret.
pub(super) fn with_secret(token: &Token, presented: &str, state: &State, ctx: &Ctx) -> Result<AclToken, HandlerError> {
    let AclToken { accessor_id, secret_id: stored, .. } = &token.body;
    let secret_id = match same_secret(presented, stored) {
        true => presented.to_owned(),
        false => reveal(Holder::Token(accessor_id), stored, state, ctx)?,
    };
    Ok(token_for_reply(token, secret_id, state))
}

fn shown_roles(token: &AclToken, state: &State) -> Option<Vec<AclRoleLink>> {
    let roles = token.roles.as_ref()?.iter().filter_map(|link| state.role(&link.id));
    Some(roles.map(|role| AclRoleLink { id: role.id.clone(), name: role.name.clone() }).collect())
}

/// The reply to ACL.Bootstrap and ACL.UpsertTokens: the tokens as they were written, with their secrets.
pub(in crate::api) fn finish_upsert(accessor_ids: &[String], index: Index, state: &State, ctx: &Ctx) -> HandlerResult {
    let shown = |token: &Arc<Token>| match with_secret(token, "", state, ctx) {
        // An update has succeeded even if the key of the token's secret is lost.
        Err(_) if token.body.create_index < index.0 => Ok(token_for_reply(token, String::new(), state)),
        shown => shown,
    };
    let tokens = accessor_ids.iter().filter_map(|id| state.token(id)).map(shown).collect::<Result<_, _>>()?;
    Ok(body(&AclTokenUpsertResponse { tokens, meta: WriteMeta { index: index.0 } }))
}

/// ACL.DeleteTokens: all or none.
pub(in crate::api) fn delete(request: &Call<'_, AclDeleteTokens>, state: &State, ctx: &Ctx) -> HandlerResult {
    let (args, access) = begin(request, state, ctx, |args| &args.write.auth_token)?;
    access.require_management()?;
    if args.accessor_ids.is_empty() {
        return Err(coded(400, NONE_GIVEN));
    }
    let missing: Vec<&str> =
        args.accessor_ids.iter().map(String::as_str).filter(|id| state.token(id).is_none()).collect();
    if let Some(token) = missing.iter().find_map(|id| state.token_by_secret(id)) {
        let accessor = &token.body.accessor_id;
        let text = format_args!("nothing was deleted: that is the secret of a token, not its accessor, {accessor}");
        return Err(coded(400, text));
    }
    if !missing.is_empty() {
        return Err(coded(400, format_args!("Cannot delete nonexistent tokens: {}", missing.join(", "))));
    }
    let of_consul = state.deletion_of_consul_tokens(&args.accessor_ids);
    if of_consul.is_some() && !args.accessor_ids.iter().all(|id| state.is_consul_token(id)) {
        return Err(coded(400, "cannot delete Consul's tokens and holdfast's own in one call"));
    }
    let mut kinds = args.accessor_ids.iter().filter_map(|id| state.token(id)).map(|token| token.body.global);
    let first = kinds.next();
    if kinds.any(|global| Some(global) != first) {
        return Err(coded(400, "cannot delete mixed global and non-global tokens"));
    }
    let command = of_consul.unwrap_or(Command::AclDeleteTokens { accessor_ids: args.accessor_ids });
    Ok(Outcome::Propose { command, finish: Finish::WriteMeta })
}

/// ACL.ListTokens. Sorted by creation, or by accessor if a prefix or only global tokens are requested.
pub(in crate::api) fn list(request: &Call<'_, AclListTokens>, state: &State, ctx: &Ctx) -> HandlerResult {
    let (args, access) = begin(request, state, ctx, |args| &args.query.auth_token)?;
    access.require_management()?;
    check_prefix(&args.query.prefix)?;
    let filter = page::filter(&args.query, ctx)?;
    blocking(request, ctx, &args.query, state.all_tokens_index(), watch_keys, |mut meta| {
        let (tokens, next) = page(state, &args, filter.as_ref())?;
        meta.next_token = next;
        check_list(tokens.iter().map(|row| row.weight()), state, ctx)?;
        Ok(request.reply(&AclTokenListResponse {
            tokens: tokens.into_iter().map(|token| stub(token, state)).collect(),
            meta,
        }))
    })
}

/// Returns one page of tokens and the next page's token.
fn page<'a>(
    state: &'a State,
    args: &'a AclTokenListRequest,
    filter: Option<&Filter>,
) -> Result<(Vec<&'a Arc<Token>>, String), HandlerError> {
    let query = &args.query;
    let by_accessor = !query.prefix.is_empty() || args.global_only;
    let place = |token: &'a Token| (if by_accessor { 0 } else { token.body.create_index }, &*token.body.accessor_id);
    let (begin, has_begun) = (begin_of(query, by_accessor)?, !query.next_token.is_empty());
    let order = |one: (u64, &str), other: (u64, &str)| if query.reverse { other.cmp(&one) } else { one.cmp(&other) };
    let has_prefix = |token: &&Arc<Token>| token.body.accessor_id.starts_with(&query.prefix);
    let mut rows: Vec<_> = state
        .tokens_from(&query.prefix)
        .take_while(has_prefix)
        .chain(state.consul_acl().views_from(&query.prefix).take_while(has_prefix))
        .filter(|token| token.body.global || !args.global_only)
        .map(|token| (place(token), token))
        .filter(|(place, _)| !has_begun || order(*place, (begin.0, &begin.1)).is_ge())
        .collect();
    // No index has the tokens in the order of their creation, so only those of this page are sorted.
    let needed = if filter.is_none() { page::page_size(query).saturating_add(1) } else { usize::MAX };
    if needed < rows.len() {
        rows.select_nth_unstable_by(needed, |one, other| order(one.0, other.0));
        rows.truncate(needed);
    }
    rows.sort_by(|one, other| order(one.0, other.0));
    let rows = rows.into_iter().map(|(_, token)| token);
    let (tokens, next) = page::page(query, rows, |token| {
        page::passes(filter, || AclToken { secret_id: String::new(), ..token.body.clone() }.to_bytes())
    })?;
    let token_of = |token: &'a Arc<Token>| match place(token) {
        (_, accessor_id) if by_accessor => accessor_id.to_owned(),
        (create_index, accessor_id) => format!("{create_index}.{accessor_id}"),
    };
    Ok((tokens, next.map_or_else(String::new, token_of)))
}

/// Parses the start of a page from the next token: `<accessor>` or `<create index>.<accessor>`.
fn begin_of(query: &QueryOptions, by_accessor: bool) -> Result<(u64, String), HandlerError> {
    let token = &query.next_token;
    if by_accessor || token.is_empty() {
        return Ok((0, token.clone()));
    }
    let parts = token.split_once('.').and_then(|(index, accessor)| Some((index.parse().ok()?, accessor.to_owned())));
    parts.ok_or_else(|| coded(400, "failed to create result paginator: the next token is not one of this list"))
}

fn stub(token: &Token, state: &State) -> AclTokenListStub {
    let token = &token.body;
    AclTokenListStub {
        accessor_id: token.accessor_id.clone(),
        name: token.name.clone(),
        kind: token.kind.clone(),
        policies: token.policies.clone(),
        roles: shown_roles(token, state),
        global: token.global,
        hash: token.hash.clone(),
        create_time: token.create_time.clone(),
        expiration_time: token.expiration_time.clone(),
        create_index: token.create_index,
        modify_index: token.modify_index,
    }
}

/// ACL.GetToken: one's own, or any for management.
pub(in crate::api) fn get(request: &Call<'_, AclGetToken>, state: &State, ctx: &Ctx) -> HandlerResult {
    enabled(ctx)?;
    let args = request.arguments()?;
    let access = access_with_reason(&args.query.auth_token, state, ctx)?;
    let own = matches!(&access.identity, Identity::Token(token) if token.body.accessor_id == args.accessor_id);
    access.require(access.acl.management || own)?;
    if args.accessor_id.len() != UUID_BYTES {
        return Err(malformed("acl token lookup failed: index error: UUID must be 36 characters"));
    }
    check_prefix(&args.accessor_id)?;
    let token = state.token(&args.accessor_id);
    let index = token.map_or(state.all_tokens_index(), |token| Index(token.body.modify_index));
    blocking(request, ctx, &args.query, index, watch_keys, |meta| {
        let token = token.map(|token| with_secret(token, &args.query.auth_token, state, ctx)).transpose()?;
        Ok(request.reply(&SingleAclTokenResponse { token, meta }))
    })
}

/// ACL.GetTokens: the named tokens with their secrets, as replication needs them.
pub(in crate::api) fn get_set(request: &Call<'_, AclGetTokens>, state: &State, ctx: &Ctx) -> HandlerResult {
    enabled(ctx)?;
    let args = request.arguments()?;
    access_with_reason(&args.query.auth_token, state, ctx)?.require_management()?;
    blocking(request, ctx, &args.query, state.all_tokens_index(), watch_keys, |meta| {
        let tokens = args.accessor_ids.iter().filter_map(|id| state.token(id));
        check_list(tokens.clone().map(|row| row.weight()), state, ctx)?;
        let tokens = tokens.map(|token| with_secret(token, "", state, ctx).map(|one| (one.accessor_id.clone(), one)));
        let tokens = tokens.collect::<Result<_, _>>()?;
        Ok(request.reply(&AclTokenSetResponse { tokens, meta }))
    })
}

/// ACL.ResolveToken, which Nomad 1.1 agents call for their own callers. The secret itself is the credential. An expired
/// token is reported as not found.
pub(in crate::api) fn resolve(request: &Call<'_, AclResolveToken>, state: &State, ctx: &Ctx) -> HandlerResult {
    enabled(ctx)?;
    let args = request.arguments()?;
    let token = state.token_by_secret(&args.secret_id).filter(|token| !token.is_expired(ctx.wall.unix_nanos()));
    let index = token.map_or(state.all_tokens_index().0, |token| token.body.modify_index).max(1);
    let token = token.map(|token| token_for_reply(token, args.secret_id, state));
    Ok(request.reply(&SingleAclTokenResponse { token, meta: query_meta(ctx, index) }))
}

/// Checks that a text is a UUID prefix, as Nomad's UUID index does.
fn check_prefix(prefix: &str) -> Result<(), HandlerError> {
    let fail = |why: String| Err(malformed(format_args!("acl token lookup failed: index error: {why}")));
    if prefix.len() > UUID_BYTES {
        return fail(format!("Invalid UUID length. UUID have 36 characters; got {}", prefix.len()));
    }
    let hyphens = prefix.matches('-').count();
    if hyphens > 4 {
        return fail(format!("UUID should have maximum of 4 \"-\"; got {hyphens}"));
    }
    if !(prefix.len() - hyphens).is_multiple_of(2) {
        return fail("Input (without hyphens) must be even length".to_owned());
    }
    // Go looks at bytes: the first one of a longer character is what it names.
    match prefix.bytes().find(|byte| *byte != b'-' && !byte.is_ascii_hexdigit()) {
        Some(byte) => {
            let shown = char::from(byte);
            fail(format!("Invalid UUID: encoding/hex: invalid byte: U+{byte:04X} '{shown}'"))
        }
        None => Ok(()),
    }
}
