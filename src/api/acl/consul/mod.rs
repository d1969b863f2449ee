//! Handlers that read Consul's ACLs. Writes are in [`mod@write`], and logins in [`login`].

mod authority;
pub(crate) mod binding;
pub(crate) mod login;
mod methods;
mod names;
mod read_only;
mod write;

use crate::base::id::Index;
use crate::state::State;
use crate::state::acl::consul_tables::{ConsulTables, RoleRow, TokenRow};
use crate::state::secret::copies::Holder;
use crate::state::weight::Weight;
use crate::wire::body::acl::AclToken;
use crate::wire::body::consul_acl::{
    ANONYMOUS_ACCESSOR, ANONYMOUS_SECRET, ConsulAclReadRequest, ConsulAclResponse, ConsulAuthMethod, ConsulLink,
    ConsulRole, ConsulToken, HIDDEN_SECRET, MANAGEMENT_POLICY_ID, MANAGEMENT_POLICY_NAME, MAX_CHANGES, kind,
};
use crate::wire::body::node::go_time_unix_nanos;
use crate::wire::body::query::QueryMeta;
use crate::wire::class::{ACL_NOT_FOUND, ErrorKind, with_status};
use crate::wire::methods::{ConsulAclRead, ConsulAclSelf};

use self::authority::Authority;
pub(in crate::api) use self::authority::may_see_written;
pub(crate) use self::methods::{RULES_MAX, key_updates};
pub(crate) use self::names::check_template;
pub(in crate::api) use self::write::write;
use super::{INITIAL_TOKEN_NAME, enabled, watch_keys};
use crate::api::Ctx;
use crate::api::answer::{Call, DENIED, HandlerError, HandlerResult, blocking, body, coded};
use crate::api::auth::access::{Identity, identify_for_consul};
use crate::api::auth::stored::reveal;
use crate::api::memory::check_list;

pub(in crate::api) fn read(request: &Call<'_, ConsulAclRead>, state: &State, ctx: &Ctx) -> HandlerResult {
    let args = request.arguments()?;
    let (authority, _) = Authority::Reads.require(&args.query.auth_token, state, ctx)?;
    if !args.kind.is_empty() && !kind::ALL.contains(&args.kind.as_str()) {
        return Err(coded(400, format_args!("Kind must be empty, or one of {}", kind::ALL.join(", "))));
    }
    if args.ids.len() > MAX_CHANGES {
        return Err(coded(400, format_args!("a read takes at most {MAX_CHANGES} IDs")));
    }
    let index =
        state.consul_acl().index().max(if args.kind == kind::TOKEN { state.all_tokens_index() } else { Index(0) });
    blocking(request, ctx, &args.query, index, watch_keys, |meta| {
        let mut found = selected(&args, authority, state, ctx)?;
        if let Some(policy) = read_only::unstored(state.consul_acl()).filter(|_| read_only::is_selected(&args)) {
            found.policies.insert(found.policies.partition_point(|it| it.id < policy.id), policy);
        }
        found.tokens.extend(initial_tokens(&args, authority, state, ctx)?);
        Ok(request.reply(&ConsulAclResponse { meta, ..found }))
    })
}

/// Returns the secret of a token for a read. One lost key must not hide a whole list.
fn shown_secret(
    args: &ConsulAclReadRequest,
    accessor: &str,
    stored: &str,
    state: &State,
    ctx: &Ctx,
) -> Result<String, HandlerError> {
    match reveal(Holder::Token(accessor), stored, state, ctx) {
        Err(_) if args.id.is_empty() => Ok(HIDDEN_SECRET.to_owned()),
        secret => secret,
    }
}

/// Returns the initial management tokens that a read of tokens selects. They are holdfast's own, but Consul's settings
/// create them.
fn initial_tokens(
    args: &ConsulAclReadRequest,
    authority: Authority,
    state: &State,
    ctx: &Ctx,
) -> Result<Vec<ConsulToken>, HandlerError> {
    let is_selected = args.role.is_empty() && ["", MANAGEMENT_POLICY_ID].contains(&&*args.policy);
    let all = match args.id.as_str() {
        _ if args.kind != kind::TOKEN || !args.ids.is_empty() || !is_selected => Vec::new(),
        "" => state.tokens_from("").collect(),
        id => state.token(id).into_iter().collect(),
    };
    let is_initial = |token: &AclToken| token.name == INITIAL_TOKEN_NAME && !state.is_consul_token(&token.accessor_id);
    let initial = all.into_iter().filter(|token| token.is_management() && is_initial(&token.body));
    let shown = |token: &AclToken| {
        let secret_id = match authority {
            _ if !args.secrets => String::new(),
            Authority::Manages => shown_secret(args, &token.accessor_id, &token.secret_id, state, ctx)?,
            _ => HIDDEN_SECRET.to_owned(),
        };
        Ok(ConsulToken { secret_id, ..in_consuls_form(token) })
    };
    initial.map(|token| shown(&token.body)).collect()
}

/// Returns the reply to a write that has stored one object.
pub(in crate::api) fn finish(kind: &str, id: &str, index: Index, state: &State, ctx: &Ctx) -> HandlerResult {
    let select = |secrets| {
        let args = ConsulAclReadRequest { kind: kind.to_owned(), id: id.to_owned(), secrets, ..Default::default() };
        selected(&args, Authority::Manages, state, ctx)
    };
    // An update has succeeded even if the key of the token's secret is lost.
    let is_update = state.consul_acl().token(id).is_some_and(|token| token.body.create_index < index.0);
    let objects = select(true).or_else(|error| if is_update { select(false) } else { Err(error) })?;
    Ok(body(&ConsulAclResponse { meta: QueryMeta { index: index.0, ..QueryMeta::default() }, ..objects }))
}

/// Holdfast.ConsulACLSelf. One of holdfast's own tokens is shown in Consul's form.
pub(in crate::api) fn own(request: &Call<'_, ConsulAclSelf>, state: &State, ctx: &Ctx) -> HandlerResult {
    let args = request.arguments()?;
    enabled(ctx)?;
    let secret = &args.query.auth_token;
    let unknown = |_| HandlerError::new(ErrorKind::Denied, with_status(403, ACL_NOT_FOUND));
    let identity = identify_for_consul(secret, state, ctx).map_err(unknown)?.identity;
    let token = match (identity.consul_token(state), &identity) {
        (Some(token), _) => shown_token(token, state.consul_acl()),
        (None, Identity::Token(token)) => in_consuls_form(&token.body),
        (None, _) => return Err(DENIED),
    };
    let secret_id = if secret.is_empty() { ANONYMOUS_SECRET } else { secret }.to_owned();
    blocking(request, ctx, &args.query, state.all_tokens_index(), watch_keys, |meta| {
        Ok(request.reply(&ConsulAclResponse {
            tokens: vec![ConsulToken { secret_id, ..token }],
            meta,
            ..Default::default()
        }))
    })
}

/// Returns one of holdfast's own tokens as Consul's API shows it. Its policies have names but no IDs.
pub(in crate::api) fn in_consuls_form(token: &AclToken) -> ConsulToken {
    let link = |id: &str, name: &str| ConsulLink { id: id.to_owned(), name: name.to_owned() };
    let built_in = (token.kind == "management").then(|| link(MANAGEMENT_POLICY_ID, MANAGEMENT_POLICY_NAME));
    let nanos = |time: &[u8]| go_time_unix_nanos(time).unwrap_or(0).max(0);
    ConsulToken {
        accessor_id: token.accessor_id.clone(),
        secret_id: token.secret_id.clone(),
        description: token.name.clone(),
        policies: token.policies.iter().flatten().map(|name| link("", name)).chain(built_in).collect(),
        roles: token.roles.iter().flatten().map(|role| link(&role.id, &role.name)).collect(),
        expires_unix_nanos: token.expiration_time.as_ref().map_or(0, |time| nanos(&time.0)),
        created_unix_nanos: nanos(&token.create_time.0),
        create_index: token.create_index,
        modify_index: token.modify_index,
        ..ConsulToken::default()
    }
}

/// Returns the objects that a read selects.
fn selected(
    args: &ConsulAclReadRequest,
    authority: Authority,
    state: &State,
    ctx: &Ctx,
) -> Result<ConsulAclResponse, HandlerError> {
    let tables = state.consul_acl();
    let has = |links: &[ConsulLink], id: &str| id.is_empty() || links.iter().any(|link| link.id == id);
    let policies = rows(args, kind::POLICY, tables.policies(), |id| tables.policy(id), |it| tables.policy_by_name(it));
    let mut roles = rows(args, kind::ROLE, tables.roles(), |id| tables.role(id), |name| tables.role_by_name(name));
    roles.retain(|role| has(&role.body.policies, &args.policy));
    let is_of_method = |name: &str| args.auth_method.is_empty() || args.auth_method.eq_ignore_ascii_case(name);
    let methods = rows(args, kind::METHOD, tables.methods(), |name| tables.method(name), |_| None);
    let mut rules = rows(args, kind::BINDING_RULE, tables.binding_rules(), |id| tables.binding_rule(id), |_| None);
    rules.retain(|rule| is_of_method(&rule.auth_method));
    let of_tokens = if matches!(&*args.kind, kind::LOGIN | kind::OF_SERVICE) { &*args.kind } else { kind::TOKEN };
    let mut tokens = rows(args, of_tokens, tables.tokens(), |id| tables.token(id), |_| None);
    tokens.retain(|token| is_of_method(&token.body.auth_method));
    if !args.service.is_empty() {
        tokens.retain(|token| token.body.service_identities.iter().any(|it| it.service_name == args.service));
    }
    tokens.retain(|token| has(&token.body.policies, &args.policy) && has(&token.body.roles, &args.role));
    tokens.retain(|token| !token.view.is_expired(ctx.wall.unix_nanos()));
    let weights = policies.iter().map(|row| row.weight()).chain(roles.iter().map(|row| row.weight()));
    let weights = weights.chain(methods.iter().map(|row| row.weight())).chain(rules.iter().map(|row| row.weight()));
    check_list(weights.chain(tokens.iter().map(|row| row.weight())), state, ctx)?;
    let with_secret = |token: &TokenRow| {
        let secret_id = match token.body.accessor_id.as_str() {
            _ if !args.secrets => String::new(),
            ANONYMOUS_ACCESSOR => ANONYMOUS_SECRET.to_owned(),
            _ if !authority.reveals(&token.body, tables) => HIDDEN_SECRET.to_owned(),
            accessor => shown_secret(args, accessor, &token.body.secret_id, state, ctx)?,
        };
        Ok(ConsulToken { secret_id, ..shown_token(token, tables) })
    };
    let shown_method = |stored: &ConsulAuthMethod| {
        let method = match (authority > Authority::Reads).then(|| methods::with_secrets(stored, state, ctx)) {
            Some(Ok(method)) => method.into_owned(),
            // One lost key must not hide a whole list.
            Some(Err(error)) if !args.id.is_empty() => return Err(error),
            _ => stored.with_public_url(),
        };
        Ok(ConsulAuthMethod { url_copy: String::new(), ..method })
    };
    Ok(ConsulAclResponse {
        policies: policies.into_iter().map(|policy| policy.body.clone()).collect(),
        roles: roles.into_iter().map(|role| shown_role(role, tables)).collect(),
        tokens: tokens.into_iter().map(with_secret).collect::<Result<_, HandlerError>>()?,
        datacenter: tables.datacenter(&ctx.server.datacenter).to_owned(),
        meta: QueryMeta::default(),
        methods: methods.into_iter().map(shown_method).collect::<Result<_, HandlerError>>()?,
        binding_rules: rules.into_iter().cloned().collect(),
    })
}

/// Returns the rows of one kind that a read selects by kind, ID and name.
fn rows<T>(
    args: &ConsulAclReadRequest,
    kind: &str,
    all: impl Iterator<Item = T>,
    by_id: impl Fn(&str) -> Option<T>,
    by_name: impl Fn(&str) -> Option<T>,
) -> Vec<T> {
    match (args.id.as_str(), args.name.as_str()) {
        _ if !args.kind.is_empty() && args.kind != kind => Vec::new(),
        _ if !args.ids.is_empty() => args.ids.iter().filter_map(|id| by_id(id)).collect(),
        ("", "") => all.collect(),
        ("", name) => by_name(name).into_iter().collect(),
        (id, _) => by_id(id).into_iter().collect(),
    }
}

/// Returns links with the present names of their objects, and without those to deleted objects.
fn shown_links<'a>(links: &[ConsulLink], name_of: impl Fn(&str) -> Option<&'a String>) -> Vec<ConsulLink> {
    links.iter().filter_map(|link| Some(ConsulLink { id: link.id.clone(), name: name_of(&link.id)?.clone() })).collect()
}

fn shown_role(role: &RoleRow, tables: &ConsulTables) -> ConsulRole {
    let policies = shown_links(&role.body.policies, |id| Some(&tables.policy(id)?.body.name));
    ConsulRole { policies, ..role.body.clone() }
}

/// Returns a token as replies show it, without its secret.
fn shown_token(token: &TokenRow, tables: &ConsulTables) -> ConsulToken {
    let policies = shown_links(&token.body.policies, |id| Some(&tables.policy(id)?.body.name));
    let roles = shown_links(&token.body.roles, |id| Some(&tables.role(id)?.body.name));
    ConsulToken { secret_id: String::new(), policies, roles, ..token.body.clone() }
}
