//! One-time tokens: a token's holder obtains a secret that can be exchanged once for the token, for example by a
//! browser.
//!
//! Source: Nomad `nomad/acl_endpoint.go`.

use crate::base::id::Index;
use crate::state::State;
use crate::state::secret::copies::Holder;
use crate::wire::body::acl::{OneTimeToken, OneTimeTokenExchangeResponse, OneTimeTokenUpsertResponse};
use crate::wire::body::node::go_time;
use crate::wire::body::query::WriteMeta;
use crate::wire::entry::Command;
use crate::wire::methods::{AclExchangeOneTimeToken, AclExpireOneTimeTokens, AclUpsertOneTimeToken};

use super::tokens::with_secret;
use super::{begin, enabled};
use crate::api::Ctx;
use crate::api::answer::{Call, DENIED, HandlerResult, body};
use crate::api::auth::access::Identity;
use crate::api::auth::secrets::secret_uuid;
use crate::api::auth::stored::reveal;
use crate::api::outcome::{Finish, Outcome};

/// Lifetime of a one-time token in nanoseconds.
const TTL: i64 = 10 * 60 * 1_000_000_000;

/// ACL.UpsertOneTimeToken: for the caller's own token.
pub(in crate::api) fn make(request: &Call<'_, AclUpsertOneTimeToken>, state: &State, ctx: &Ctx) -> HandlerResult {
    let (_, access) = begin(request, state, ctx, |args| &args.write.auth_token)?;
    let Identity::Token(own) = &access.identity else { return Err(DENIED) };
    let accessor_id = own.body.accessor_id.clone();
    let token = OneTimeToken {
        one_time_secret_id: secret_uuid(ctx, 0),
        accessor_id: accessor_id.clone(),
        expires_at: go_time(ctx.wall.unix_nanos().saturating_add(TTL)),
        ..OneTimeToken::default()
    };
    Ok(Outcome::Propose { command: Command::OneTimeTokenUpsert { token }, finish: Finish::OneTimeToken(accessor_id) })
}

/// The reply to ACL.UpsertOneTimeToken.
pub(in crate::api) fn finish_make(accessor_id: &str, index: Index, state: &State, ctx: &Ctx) -> HandlerResult {
    let mut one_time_token = state.one_time_token(accessor_id).map(|token| OneTimeToken::clone(token));
    if let Some(token) = &mut one_time_token {
        token.one_time_secret_id = reveal(Holder::OneTime(accessor_id), &token.one_time_secret_id, state, ctx)?;
    }
    Ok(body(&OneTimeTokenUpsertResponse { one_time_token, meta: WriteMeta { index: index.0 } }))
}

/// ACL.ExchangeOneTimeToken. The one-time secret is the only credential needed, and the exchange consumes it.
pub(in crate::api) fn exchange(request: &Call<'_, AclExchangeOneTimeToken>, state: &State, ctx: &Ctx) -> HandlerResult {
    enabled(ctx)?;
    let args = request.arguments()?;
    let secret_id = args.one_time_secret_id;
    // The state checks this again when it applies the command, and also checks the one-time token's expiry.
    let known = state.one_time_token_by_secret(&secret_id).and_then(|token| state.token(&token.accessor_id));
    let token = known.filter(|token| !token.is_expired(ctx.wall.unix_nanos())).ok_or(DENIED)?;
    let finish = Finish::Exchanged(token.body.accessor_id.clone());
    Ok(Outcome::Propose { command: Command::OneTimeTokenTake { secret_id }, finish })
}

/// The reply to ACL.ExchangeOneTimeToken.
pub(in crate::api) fn finish_exchange(accessor_id: &str, index: Index, state: &State, ctx: &Ctx) -> HandlerResult {
    let token = with_secret(state.token(accessor_id).ok_or(DENIED)?, "", state, ctx)?;
    Ok(body(&OneTimeTokenExchangeResponse { token: Some(token), meta: WriteMeta { index: index.0 } }))
}

/// ACL.ExpireOneTimeTokens: deletes the expired ones. Creating a one-time token does so too.
pub(in crate::api) fn expire(request: &Call<'_, AclExpireOneTimeTokens>, state: &State, ctx: &Ctx) -> HandlerResult {
    let (_, access) = begin(request, state, ctx, |args| &args.write.auth_token)?;
    access.require_management()?;
    Ok(Outcome::Propose { command: Command::OneTimeTokensExpire, finish: Finish::WriteMeta })
}
