//! ACL methods other than those for tokens, policies and roles: bootstrap, WhoAmI, introduction tokens and stubs.
//!
//! Source: Nomad `nomad/acl_endpoint.go`.

pub(crate) mod consul;
pub(crate) mod jwt;
pub(super) mod one_time;
pub(super) mod policies;
pub(super) mod roles;
pub(super) mod token_write;
pub(super) mod tokens;

use std::net::IpAddr;

use crate::base::id::Index;
use crate::base::uuid::is_uuid;
use crate::state::State;
use crate::state::watch::WatchKey;
use crate::wire::body::acl::{AclToken, AuthenticatedIdentity, IntroductionTokenResponse, WhoAmIResponse};
use crate::wire::body::node::{go_time, go_zero_time};
use crate::wire::body::query::QueryMeta;
use crate::wire::entry::Command;
use crate::wire::methods::{
    AclBootstrap, AclCreateClientIntroductionToken, AclGetClaimPolicies, AclListAuthMethods, AclListBindingRules,
    AclWhoAmI, RpcMethod,
};
use crate::wire::msgpack::{Bytes, Encoder, Raw};
use crate::wire_structs;

use self::tokens::with_secret;
use super::answer::{Call, DENIED, HandlerError, HandlerResult, blocking, body, coded, query_meta};
use super::auth::access::{ANONYMOUS, Authorization, DISABLED_ACCESSOR, Identity, access, access_with_reason};
use super::auth::identity::{UnregisteredNode, active_signer};
use super::auth::secrets::secret_uuid;
use super::outcome::{Finish, Outcome};
use super::{Ctx, Request};

/// The name of the token of `acl.initial_token_file`, by which Consul's routes know it.
const INITIAL_TOKEN_NAME: &str = "Initial Management Token";

/// Succeeds if ACLs are on. Methods that need ACLs call this before they decode anything.
///
/// # Errors
/// `ACL support disabled`, coded 400.
pub(super) fn enabled(ctx: &Ctx) -> Result<(), HandlerError> {
    if ctx.server.acl_enabled { Ok(()) } else { Err(coded(400, "ACL support disabled")) }
}

/// Checks that ACLs are on, then decodes the arguments and authenticates the caller.
pub(super) fn begin<M: RpcMethod>(
    request: &Call<'_, M>,
    state: &State,
    ctx: &Ctx,
    auth_token: fn(&M::Request) -> &str,
) -> Result<(M::Request, Authorization), HandlerError> {
    enabled(ctx)?;
    let args = request.arguments()?;
    let access = access(auth_token(&args), state, ctx)?;
    Ok((args, access))
}

/// Returns the keys that blocking queries on tokens, policies and roles watch.
fn watch_keys() -> Vec<WatchKey> {
    vec![WatchKey::acl(), WatchKey::logins()]
}

/// ACL.Bootstrap. Succeeds once; a repeat needs the previous bootstrap's index in the data directory's reset file.
pub(super) fn bootstrap(request: &Call<'_, AclBootstrap>, state: &State, ctx: &Ctx) -> HandlerResult {
    enabled(ctx)?;
    let args = request.arguments()?;
    let made = state.acl_bootstrap_index().0;
    // A restore can bring back the index in a used file. It also raises the offset, and so makes that file stale.
    let wanted = made.max(state.raised_offset());
    match ctx.acl_bootstrap_reset {
        _ if made == 0 => {}
        None | Some(0) => {
            let fault = ctx.acl_bootstrap_reset_fault.as_ref();
            let note = fault.map_or_else(String::new, |fault| format!("; acl-bootstrap-reset is ignored: {fault}"));
            return Err(coded(400, format_args!("ACL bootstrap already done (reset index: {wanted}){note}")));
        }
        Some(index) if index == wanted => {}
        Some(index) => {
            let text = format_args!("Invalid bootstrap reset index (specified {index}, reset index: {wanted})");
            return Err(coded(400, text));
        }
    }
    let given = args.bootstrap_secret;
    let taken = || state.token_by_secret(&given).is_some() || state.node_by_secret(&given).is_some();
    if !given.is_empty() && (!is_uuid(&given) || taken()) {
        return Err(coded(400, "invalid acl token"));
    }
    let token = management_token("Bootstrap Token", if given.is_empty() { secret_uuid(ctx, 1) } else { given }, ctx);
    let finish = Finish::AclTokens(vec![token.accessor_id.clone()]);
    Ok(Outcome::Propose { command: Command::AclBootstrap { token: Box::new(token), reset_index: made }, finish })
}

/// Returns the command that creates the management token of `acl.initial_token_file`, unless it exists. The first one
/// counts as the bootstrap, which anybody could do otherwise.
pub(crate) fn initial_token(secret: &str, state: &State, ctx: &Ctx) -> Option<Command> {
    if !ctx.server.acl_enabled || secret.is_empty() || state.token_by_secret(secret).is_some() {
        return None;
    }
    let token = management_token(INITIAL_TOKEN_NAME, secret.to_owned(), ctx);
    let command = match state.acl_bootstrap_index().0 {
        0 => Command::AclBootstrap { token: Box::new(token), reset_index: 0 },
        _ => Command::AclUpsertTokens { tokens: vec![token] },
    };
    Some(super::auth::stored::for_log(command, state, ctx))
}

fn management_token(name: &str, secret_id: String, ctx: &Ctx) -> AclToken {
    AclToken {
        accessor_id: secret_uuid(ctx, 0),
        secret_id,
        name: name.to_owned(),
        kind: "management".to_owned(),
        global: true,
        create_time: go_time(ctx.wall.unix_nanos()),
        ..AclToken::default()
    }
}

pub(super) fn who_am_i(request: &Call<'_, AclWhoAmI>, state: &State, ctx: &Ctx) -> HandlerResult {
    let args = request.arguments()?;
    let access = access_with_reason(&args.query.auth_token, state, ctx)?;
    let nobody = |accessor: &str, name: &str| AclToken {
        accessor_id: accessor.to_owned(),
        name: name.to_owned(),
        kind: "client".to_owned(),
        create_time: go_zero_time(),
        ..AclToken::default()
    };
    let token = match &access.identity {
        Identity::AclsOff => Some(nobody(DISABLED_ACCESSOR, "ACLs disabled token")),
        Identity::Anonymous => {
            Some(AclToken { policies: Some(vec![ANONYMOUS.to_owned()]), ..nobody(ANONYMOUS, "Anonymous Token") })
        }
        Identity::Token(token) => Some(with_secret(token, &args.query.auth_token, state, ctx)?),
        Identity::Node(_) | Identity::Site(_) => None,
    };
    let of_node = access.node(state).map_or(0, |node| node.create_index);
    let index = token.as_ref().map_or(of_node, |token| token.modify_index).max(1);
    let identity = AuthenticatedIdentity {
        acl_token: token,
        claims: Raw::default(),
        client_id: access.node(state).map_or_else(String::new, |node| node.id.to_string()),
        tls_name: request.caller.tls_names.as_deref().and_then(|names| names.first()).cloned().unwrap_or_default(),
        remote_ip: Bytes(match request.caller.peer.ip() {
            IpAddr::V4(ip) => ip.octets().to_vec(),
            IpAddr::V6(ip) => ip.octets().to_vec(),
        }),
    };
    Ok(request.reply(&WhoAmIResponse { identity: Some(identity), meta: query_meta(ctx, index) }))
}

/// ACL.GetClaimPolicies. Always denied: it serves workload identities, which holdfast does not issue.
pub(super) fn claim_policies(_: &Call<'_, AclGetClaimPolicies>, _: &State, _: &Ctx) -> HandlerResult {
    Err(DENIED)
}

/// Default and maximum lifetime of an introduction token, in seconds.
const INTRODUCTION_SECONDS: i64 = 5 * 60;
const INTRODUCTION_SECONDS_MAX: i64 = 30 * 60;

/// ACL.CreateClientIntroductionToken. Also works without ACLs, for agents that are configured to present one.
pub(super) fn introduce(
    request: &Call<'_, AclCreateClientIntroductionToken>,
    state: &State,
    ctx: &Ctx,
) -> HandlerResult {
    let args = request.arguments()?;
    let access = access(&args.write.auth_token, state, ctx)?;
    access.require(access.acl.node_write())?;
    let seconds = if args.ttl == 0 { INTRODUCTION_SECONDS } else { args.ttl / 1_000_000_000 };
    if !(1..=INTRODUCTION_SECONDS_MAX).contains(&seconds) {
        return Err(coded(400, "TTL must be between 1 second and 30 minutes"));
    }
    let signer = active_signer(state, ctx).ok_or_else(|| coded(503, "keyring has not been initialized yet"))?;
    let pool = if args.node_pool.is_empty() { "default" } else { &args.node_pool };
    let newcomer = UnregisteredNode { name: &args.node_name, pool };
    let jwt = signer.introduce(&newcomer, &ctx.server.region, ctx.wall, seconds, ctx.seed);
    Ok(request.reply(&IntroductionTokenResponse { jwt }))
}

/// Refuses the unimplemented methods (auth methods, binding rules, logins) with 501, for every caller.
pub(super) fn not_served(request: &Request<'_>, _: &State, ctx: &Ctx) -> HandlerResult {
    enabled(ctx)?;
    Err(coded(501, format_args!("not served by holdfast: {}", request.method)))
}

/// ACL.ListAuthMethods, which callers use before they log in. The list is always empty.
pub(super) fn list_auth_methods(request: &Call<'_, AclListAuthMethods>, state: &State, ctx: &Ctx) -> HandlerResult {
    let (args, _) = begin(request, state, ctx, |args| &args.query.auth_token)?;
    blocking(request, ctx, &args.query, Index(1), watch_keys, |meta| {
        Ok(body(&NoAuthMethods { auth_methods: nothing(), meta }))
    })
}

/// ACL.ListBindingRules: there are none.
pub(super) fn list_binding_rules(request: &Call<'_, AclListBindingRules>, state: &State, ctx: &Ctx) -> HandlerResult {
    let (args, access) = begin(request, state, ctx, |args| &args.query.auth_token)?;
    access.require_management()?;
    blocking(request, ctx, &args.query, Index(1), watch_keys, |meta| {
        Ok(body(&NoBindingRules { binding_rules: nothing(), meta }))
    })
}

/// An empty list.
fn nothing() -> Raw {
    let mut e = Encoder::new();
    e.array(0);
    Raw(e.out.into())
}

wire_structs! {
    /// Reply of ACL.ListAuthMethods.
    pub struct NoAuthMethods {
        /// An empty list.
        auth_methods: Raw = "AuthMethods",
        ..meta: QueryMeta,
    }
    /// Reply of ACL.ListBindingRules.
    pub struct NoBindingRules {
        /// An empty list.
        binding_rules: Raw = "ACLBindingRules",
        ..meta: QueryMeta,
    }
}
