//! Holdfast.ConsulLogin and Holdfast.ConsulLogout: exchange a JWT for a token, and delete that token.
//!
//! A login needs no token. A refusal writes nothing, and the tokens of all logins have a part of the memory as their
//! quota.

use std::time::Duration;

use serde_json::json;

use crate::api::acl::enabled;
use crate::api::acl::jwt::Jwt;
use crate::api::acl::jwt::config::JwtConfig;
use crate::api::answer::{Call, HandlerError, HandlerResult, coded};
use crate::api::auth::access::{Identity, identify};
use crate::api::auth::secrets::secret_uuid;
use crate::api::memory::smallest_limit;
use crate::api::outcome::{Finish, KeyWait, Outcome};
use crate::api::{Ctx, portions};
use crate::base::health::{Condition, Severity};
use crate::state::State;
use crate::state::acl::consul_tables::{ConsulTables, login_bytes, no_method};
use crate::wire::body::consul_acl::{ConsulLoginRequest, ConsulToken, kind};
use crate::wire::class::{ErrorKind, PERMISSION_DENIED, with_status};
use crate::wire::entry::Command;
use crate::wire::methods::{ConsulLogin, ConsulLogout};

use super::binding;
use super::methods::{NEEDED_KEYS_WAIT, with_secrets};
use super::names::{DESCRIPTION_BYTES_MAX, NAME_BYTES_MAX};

/// Maximum length of a JWT, in bytes.
const JWT_BYTES_MAX: usize = 16 * 1024;
/// Longest wait for newer keys if a known one has signed the JWT.
const KNOWN_KEYS_WAIT: Duration = Duration::from_millis(1500);
/// The part of the quota from which health warns, in percent.
const WARNING_PERCENT: usize = 40;
/// The parts of the quota from which one subject and one method are limited, each with the part that it may then have.
const SUBJECT_PERCENT: (usize, usize) = (60, 2);
const METHOD_PERCENT: (usize, usize) = (90, 10);

const REMEDY: &str = "delete the tokens of dead machines, which /v1/acl/tokens?authmethod=NAME lists on Consul's port, \
                      or raise limits.memory";

fn denied(why: impl std::fmt::Display) -> HandlerError {
    HandlerError::new(ErrorKind::Denied, with_status(403, why))
}

fn invalid(why: &str) -> HandlerError {
    denied(format_args!("{PERMISSION_DENIED}: the auth method does not accept the JWT: {why}"))
}

/// Holdfast.ConsulLogin. It ignores the caller's token.
pub(in crate::api) fn login(request: &Call<'_, ConsulLogin>, state: &State, ctx: &Ctx) -> HandlerResult {
    let ConsulLoginRequest { auth_method, bearer_token, meta, .. } = request.arguments()?;
    enabled(ctx)?;
    let tables = state.consul_acl();
    let method = tables.method(&auth_method).ok_or_else(|| denied(no_method(&auth_method)))?;
    let description = if meta.is_empty() { String::new() } else { format!(": {}", json!(meta)) };
    let description = format!("token created via login{description}");
    if description.len() > DESCRIPTION_BYTES_MAX || bearer_token.len() > JWT_BYTES_MAX {
        return Err(coded(
            400,
            format_args!("Meta may have {DESCRIPTION_BYTES_MAX} bytes, and BearerToken {JWT_BYTES_MAX}"),
        ));
    }
    let config = JwtConfig::parse(&with_secrets(method, state, ctx)?.config)?;
    let jwt = Jwt::parse(&bearer_token).ok_or_else(|| invalid("it is malformed"))?;
    if !jwt.has_algorithm_in(&config.algorithms) {
        return Err(invalid("its algorithm is not allowed"));
    }
    let fetched = config.source.as_ref().and_then(|it| ctx.fetched_keys.get(it)).filter(|it| it.is_fresh(ctx.wall));
    let keys = fetched.and_then(|it| it.keys.as_deref()).unwrap_or(&method.keys);
    let (is_signed, accepted) = (jwt.is_signed_by(keys), config.check(&jwt.claims, ctx.wall));
    let lacks_key = !is_signed && !jwt.names_one_of(keys);
    if let Some(source) = &config.source
        && accepted.is_ok()
    {
        if !request.last_run && (lacks_key || fetched.is_none()) {
            let limit = if lacks_key { NEEDED_KEYS_WAIT } else { KNOWN_KEYS_WAIT };
            return Ok(Outcome::FetchKeys(KeyWait { source: source.clone(), limit }));
        }
        if lacks_key && fetched.is_none_or(|it| it.error.is_some()) {
            let setting = source.setting();
            return Err(coded(
                500,
                format_args!("the JWT's key is unknown, and {setting} fails: see the leader's log"),
            ));
        }
    }
    // Only the holder of a genuine JWT learns what the method expects.
    if !is_signed {
        return Err(invalid("none of its keys has signed it"));
    }
    accepted.map_err(invalid)?;
    let (now, subject) = (ctx.wall.unix_nanos(), jwt.claims.get("sub").and_then(|it| it.as_str()).unwrap_or_default());
    let mut token = ConsulToken {
        accessor_id: secret_uuid(ctx, 0),
        secret_id: secret_uuid(ctx, 1),
        description,
        local: method.token_locality != "global",
        created_unix_nanos: now,
        expires_unix_nanos: if method.max_token_ttl_nanos > 0 {
            now.saturating_add(method.max_token_ttl_nanos)
        } else {
            0
        },
        auth_method: method.name.clone(),
        subject: subject[..subject.floor_char_boundary(NAME_BYTES_MAX)].to_owned(),
        ..ConsulToken::default()
    };
    let variables = config.variables(jwt.claims).map_err(|why| invalid(&why))?;
    binding::apply(&mut token, &config, &variables, tables, tables.datacenter(&ctx.server.datacenter))
        .map_err(|why| denied(format_args!("{PERMISSION_DENIED}: {why}")))?;
    check_quota(&token, tables, ctx)?;
    let finish = Finish::ConsulAcl { kind: kind::TOKEN.to_owned(), id: token.accessor_id.clone() };
    let command = Command::ConsulLogin { token: Box::new(token), method_index: method.modify_index };
    Ok(Outcome::Propose { command, finish })
}

/// Returns so many bytes in percent of the quota.
fn percent(bytes: usize, ctx: &Ctx) -> usize {
    bytes / (portions::LOGINS.of(smallest_limit(ctx).0) / 100).max(1)
}

fn check_quota(token: &ConsulToken, tables: &ConsulTables, ctx: &Ctx) -> Result<(), HandlerError> {
    let taken = percent(tables.login_bytes() + login_bytes(token), ctx);
    let exceeds = |bytes, (from, most)| taken >= from && percent(bytes, ctx) >= most;
    let whose = match tables.login_bytes_like(token) {
        _ if taken >= 100 => "logins",
        [_, bytes] if exceeds(bytes, SUBJECT_PERCENT) => "this subject's logins",
        [bytes, _] if exceeds(bytes, METHOD_PERCENT) => "this auth method",
        _ => return Ok(()),
    };
    let text = format_args!("the tokens of {whose} have used up their part of limits.memory; {REMEDY}");
    Err(HandlerError::new(ErrorKind::OverQuota, with_status(429, text)))
}

/// Returns the condition while the tokens of logins approach their quota.
pub(crate) fn condition(state: &State, ctx: &Ctx) -> Option<Condition> {
    let bytes = Some(state.consul_acl().login_bytes()).filter(|bytes| *bytes > 0)?;
    let taken = Some(percent(bytes, ctx)).filter(|taken| *taken >= WARNING_PERCENT)?;
    let (limited, _) = SUBJECT_PERCENT;
    let cause = format!(
        "the tokens of logins take {taken} % of their part of limits.memory; from {limited} %, logins may be refused"
    );
    let severity = if taken < limited { Severity::Notice } else { Severity::Degraded };
    Some(Condition { severity, ..Condition::degraded("login_tokens", cause, REMEDY) })
}

pub(in crate::api) fn logout(request: &Call<'_, ConsulLogout>, state: &State, ctx: &Ctx) -> HandlerResult {
    let args = request.arguments()?;
    enabled(ctx)?;
    let identity = identify(&args.write.auth_token, state, ctx).map(|access| access.identity);
    let Ok(identity @ Identity::Token(_)) = identity else { return Err(denied("ACL not found")) };
    let token = identity.consul_token(state).filter(|token| !token.body.auth_method.is_empty());
    let command = token.and_then(|it| state.deletion_of_consul_tokens(std::slice::from_ref(&it.body.accessor_id)));
    let command = command.ok_or_else(|| denied(format_args!("{PERMISSION_DENIED}: the token is not from a login")))?;
    Ok(Outcome::Propose { command, finish: Finish::WriteMeta })
}
