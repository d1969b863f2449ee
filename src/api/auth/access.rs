//! Authentication and authorization: resolves a token to the caller's identity and permissions.
//!
//! The token is resolved on each run of a handler, so its deletion, expiry or loss of a policy takes effect on the next
//! run. This module caches nothing and never prints a secret. Source: Nomad `nomad/auth/auth.go`.

use std::fmt;
use std::sync::Arc;

use crate::api::methods::Permission;
use crate::base::id::Index;
use crate::base::time::WallTime;
use crate::base::uuid::is_uuid;
use crate::state::State;
use crate::state::acl::Token;
use crate::state::acl::consul::ConsulAcl;
use crate::state::acl::consul_tables::TokenRow;
use crate::state::acl::rules::{Acl, Rules};
use crate::state::node::Node;
use crate::state::watch::WatchKey;
use crate::wire::body::consul_acl::{ANONYMOUS_ACCESSOR, ANONYMOUS_SECRET};
use crate::wire::class::{ACL_NOT_FOUND, ErrorKind, PERMISSION_DENIED};
use crate::wire::methods::{CatalogRegister, RpcMethod};
use crate::wire::patch::has_field;

use super::caller_acl::CallerAcl;
use super::identity::{Identity as SignedIdentity, Verification};
use super::owner::Owner;
use super::site::{SiteCaller, identify_site, is_site_token, link_of};
use crate::api::answer::{DENIED, HandlerError};
use crate::api::{Ctx, Request};

/// Accessor of every caller while ACLs are off; also recorded in LastDrain.
pub(in crate::api) const DISABLED_ACCESSOR: &str = "acls-disabled";

/// Accessor of callers without a token, and the name of the policy that applies to them.
pub(in crate::api) const ANONYMOUS: &str = "anonymous";

/// The start of every signed identity: that of a JSON object in base64.
const SIGNED_START: &str = "eyJ";

/// Most policies and roles of a caller that are watched one by one. With more, any change of ACLs concerns it.
const WATCHED_LINKS_MAX: usize = 64;

/// The identity of a caller.
#[derive(Clone)]
pub(in crate::api) enum Identity {
    /// ACLs are off: everybody may do everything.
    AclsOff,
    /// The caller presented no token.
    Anonymous,
    /// A token, which may be one of Consul's.
    Token(Arc<Token>),
    /// ID of a node that authenticated with its SecretID or a signed identity.
    Node(Arc<str>),
    /// A caller at a linked site.
    Site(Arc<SiteCaller>),
}

impl Identity {
    /// Returns the caller's row among Consul's tokens: that of the anonymous token for a caller without one.
    pub(in crate::api) fn consul_token<'a>(&self, state: &'a State) -> Option<&'a TokenRow> {
        match self {
            Identity::AclsOff | Identity::Node(_) | Identity::Site(_) => None,
            Identity::Anonymous => state.consul_acl().token(ANONYMOUS_ACCESSOR),
            Identity::Token(token) => state.consul_acl().token(&token.body.accessor_id),
        }
    }
}

impl fmt::Debug for Identity {
    /// Prints the identity without any secret.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Identity::AclsOff => f.write_str("AclsOff"),
            Identity::Anonymous => f.write_str("Anonymous"),
            Identity::Token(token) => write!(f, "Token({})", token.body.accessor_id),
            Identity::Node(id) => write!(f, "Node({id})"),
            Identity::Site(caller) => f.write_str(&caller.label),
        }
    }
}

/// A caller's identity and permissions.
#[derive(Clone, Debug)]
pub(in crate::api) struct Authorization {
    /// The caller's identity.
    pub(in crate::api) identity: Identity,
    /// The caller's permissions.
    pub(in crate::api) acl: CallerAcl,
}

impl Authorization {
    /// Returns the caller as the owner of a session or a lock. It contains no secret.
    pub(in crate::api) fn owner(&self) -> Owner<'_> {
        match &self.identity {
            Identity::AclsOff => Owner::Token(DISABLED_ACCESSOR),
            Identity::Anonymous => Owner::Token(ANONYMOUS),
            Identity::Token(token) => Owner::Token(&token.body.accessor_id),
            Identity::Node(id) => Owner::Node(id),
            Identity::Site(caller) => Owner::Token(&caller.label),
        }
    }

    /// Returns the caller prefixed with its kind, as in LastDrain.AccessorID: `token:<accessor>`, `client:<node id>`.
    pub(in crate::api) fn subject(&self) -> String {
        match self.owner() {
            Owner::Token(accessor) => format!("token:{accessor}"),
            node @ Owner::Node(_) => node.to_string(),
        }
    }

    /// Returns the calling node, or `None` if the caller is not a node.
    pub(in crate::api) fn node<'a>(&self, state: &'a State) -> Option<&'a Arc<Node>> {
        match &self.identity {
            Identity::Node(id) => state.node(id),
            _ => None,
        }
    }

    /// Returns the names of the caller's policies, held directly or through roles, including those that do not exist.
    pub(in crate::api) fn policy_names<'a>(&'a self, state: &'a State) -> Vec<&'a str> {
        match &self.identity {
            Identity::AclsOff | Identity::Node(_) | Identity::Site(_) => Vec::new(),
            Identity::Anonymous => vec![ANONYMOUS],
            Identity::Token(token) => policy_names(token, state),
        }
    }

    /// Returns the index of the last change to the caller's permissions, or 0 if they have not changed since its token
    /// was created. A list that omits what the caller may not see changes at that index too.
    pub(in crate::api) fn changed_at(&self, state: &State) -> Index {
        if let Identity::Site(caller) = &self.identity {
            return Index(caller.changed_at);
        }
        // A policy or role that is missing was deleted at its table's last change at the latest.
        let of_policy = |name| state.policy(name).map_or(state.policies_index().0, |policy| policy.body.modify_index);
        let of_policies = self.policy_names(state).into_iter().map(of_policy).max().unwrap_or(0);
        let of_consul = self.identity.consul_token(state).map_or(0, |token| state.consul_acl().changed_at(token));
        let of_policies = of_policies.max(of_consul);
        let Identity::Token(token) = &self.identity else { return Index(of_policies) };
        let roles = token.body.roles.iter().flatten();
        let of_roles = roles.map(|link| state.role(&link.id).map_or(state.roles_index().0, |role| role.modify_index));
        let last = of_roles.fold(of_policies.max(token.body.modify_index), u64::max);
        Index(if last > token.body.create_index { last } else { 0 })
    }

    /// Whether the caller has sent one of Consul's tokens, other than a management token.
    pub(in crate::api) fn has_consul_token(&self, state: &State) -> bool {
        match &self.identity {
            Identity::Token(_) => !self.acl.management && self.identity.consul_token(state).is_some(),
            Identity::Site(caller) => caller.is_consul_token,
            _ => false,
        }
    }

    /// Whether the caller's token holds this role.
    pub(in crate::api) fn holds_role(&self, role_id: &str) -> bool {
        let Identity::Token(token) = &self.identity else { return false };
        token.body.roles.iter().flatten().any(|link| link.id == role_id)
    }

    /// Succeeds if `allowed` is true.
    ///
    /// # Errors
    /// `Permission denied` otherwise.
    pub(in crate::api) fn require(&self, allowed: bool) -> Result<(), HandlerError> {
        if allowed { Ok(()) } else { Err(DENIED) }
    }

    /// Succeeds for management tokens, and while ACLs are off.
    ///
    /// # Errors
    /// `Permission denied` otherwise.
    pub(in crate::api) fn require_management(&self) -> Result<(), HandlerError> {
        self.require(self.acl.management)
    }
}

/// The reason why a token failed to authenticate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::api) enum AuthError {
    /// A UUID that belongs to no token and to no node.
    NotFound,
    /// An expired token.
    Expired,
    /// Neither a UUID nor in the form of a signed identity.
    Malformed,
    /// A signed identity that is invalid, or whose node is not registered.
    InvalidIdentity,
}

impl AuthError {
    /// Returns the error text for methods that disclose the reason; all others answer `Permission denied`.
    pub(in crate::api) fn reason(self) -> &'static str {
        match self {
            AuthError::NotFound => PERMISSION_DENIED,
            AuthError::Expired => "ACL token expired",
            AuthError::Malformed => {
                "failed to parse signed token: go-jose/go-jose: compact JWS format must have three parts"
            }
            AuthError::InvalidIdentity => "failed to verify signed token: not a valid identity of a registered node",
        }
    }
}

impl From<AuthError> for HandlerError {
    fn from(error: AuthError) -> HandlerError {
        let kind = match error {
            AuthError::NotFound => ErrorKind::Denied,
            AuthError::Expired => ErrorKind::ExpiredToken,
            AuthError::Malformed => ErrorKind::MalformedToken,
            AuthError::InvalidIdentity => ErrorKind::InvalidIdentity,
        };
        HandlerError::fixed(kind, error.reason())
    }
}

/// Resolves `auth_token` to the caller's identity and permissions.
///
/// The rest of the request is ignored: an agent also forwards its own users' calls over its authenticated connection.
///
/// # Errors
/// `Permission denied` for an unknown or expired token.
pub(in crate::api) fn access(auth_token: &str, state: &State, ctx: &Ctx) -> Result<Authorization, HandlerError> {
    identify(auth_token, state, ctx).map_err(|_| DENIED)
}

/// Like [`access`], for the methods that disclose why authentication failed (ACL.WhoAmI, ACL.GetToken, ACL.GetTokens).
///
/// # Errors
/// The text of [`AuthError::reason`].
pub(in crate::api) fn access_with_reason(
    auth_token: &str,
    state: &State,
    ctx: &Ctx,
) -> Result<Authorization, HandlerError> {
    identify(auth_token, state, ctx).map_err(HandlerError::from)
}

/// Like [`identify`], for the methods behind Consul's routes. Only they apply Consul's policies and
/// `consul.default_policy`: to Consul's tokens, and to callers without a token.
pub(in crate::api) fn identify_for_consul(
    auth_token: &str,
    state: &State,
    ctx: &Ctx,
) -> Result<Authorization, AuthError> {
    let Authorization { identity, acl } = match identify(auth_token, state, ctx) {
        Err(AuthError::Malformed) if auth_token == ANONYMOUS_SECRET => identify("", state, ctx)?,
        identified => identified?,
    };
    let consul = identity.consul_token(state).filter(|_| !acl.management);
    let consul = consul.and_then(|token| state.consul_acl().grant(token, &ctx.server.datacenter));
    let acl = match (consul, &identity) {
        (Some(policies), _) => acl.map(|own| own.with_consul(ConsulAcl::new(policies, ctx.consul_allows()))),
        (None, Identity::Site(caller)) => acl.map(|own| own.with_consul(caller.consul.clone())),
        (None, _) => acl,
    };
    Ok(Authorization { identity, acl })
}

/// Like [`access`], for the methods behind Consul's routes.
///
/// # Errors
/// [`ACL_NOT_FOUND`] for an unknown or expired token.
pub(in crate::api) fn consul_access(auth_token: &str, state: &State, ctx: &Ctx) -> Result<Authorization, HandlerError> {
    identify_for_consul(auth_token, state, ctx).map_err(|_| HandlerError::fixed(ErrorKind::Denied, ACL_NOT_FOUND))
}

/// The field of a request by which the web page at Consul's port asks to be shown what the catalog shows to its token.
pub(in crate::api) const AS_CATALOG: &str = "HoldfastAsCatalog";

/// Like [`access`], for the methods that show nodes and services on the web page. With [`AS_CATALOG`] a token has its
/// permissions of Consul too, and the method must show no more for those than the catalog does.
///
/// # Errors
/// As there.
pub(in crate::api) fn page_access(
    request: &Request<'_>,
    auth_token: &str,
    state: &State,
    ctx: &Ctx,
) -> Result<Authorization, HandlerError> {
    let own = access(auth_token, state, ctx)?;
    match own.has_consul_token(state) && has_field(request.body, AS_CATALOG) {
        true => consul_access(auth_token, state, ctx),
        false => Ok(own),
    }
}

/// Resolves a token to the caller's identity and permissions. Policies and roles that do not exist are skipped.
pub(in crate::api) fn identify(auth_token: &str, state: &State, ctx: &Ctx) -> Result<Authorization, AuthError> {
    // A grant counts also where ACLs are off.
    if is_site_token(auth_token) {
        return identify_site(auth_token, state, ctx);
    }
    if !ctx.server.acl_enabled {
        return Ok(Authorization { identity: Identity::AclsOff, acl: Acl::everything().into() });
    }
    if auth_token.is_empty() {
        return Ok(Authorization { identity: Identity::Anonymous, acl: acl_of(&[ANONYMOUS], state).into() });
    }
    let node = if is_uuid(auth_token) {
        if let Some(token) = state.token_by_secret(auth_token) {
            return by_token(token, state, ctx);
        }
        state.node_by_secret(auth_token).ok_or(AuthError::NotFound)?
    } else {
        match signed_by_node(auth_token, state, ctx) {
            Ok(node) => node,
            // The secrets of `acl.initial_token_file` and of Consul's tokens may be any text.
            Err(error) => return by_token(state.token_by_secret(auth_token).ok_or(error)?, state, ctx),
        }
    };
    Ok(Authorization { identity: Identity::Node(Arc::clone(&node.id)), acl: Acl::default().into() })
}

/// Returns the keys of all that decides the permissions of a caller: its token with its roles and policies, whether or not
/// they exist, or else its node.
pub(crate) fn permission_keys(auth_token: &str, state: &State, ctx: &Ctx) -> Vec<WatchKey> {
    if is_site_token(auth_token) {
        return vec![WatchKey::sites()];
    }
    let Ok(access) = identify_for_consul(auth_token, state, ctx) else { return vec![WatchKey::acl()] };
    let (accessor_id, roles) = match &access.identity {
        Identity::AclsOff | Identity::Site(_) => return Vec::new(),
        Identity::Node(id) => return vec![WatchKey::node(id)],
        Identity::Anonymous => (ANONYMOUS_ACCESSOR, None),
        Identity::Token(token) => (token.body.accessor_id.as_str(), token.body.roles.as_deref()),
    };
    let of_consul = access.identity.consul_token(state).map(|token| state.consul_acl().keys_of_links(token));
    let mut keys = of_consul.unwrap_or_default();
    keys.extend(access.policy_names(state).into_iter().map(WatchKey::policy));
    keys.extend(roles.into_iter().flatten().map(|link| WatchKey::role(&link.id)));
    if keys.len() > WATCHED_LINKS_MAX {
        keys = vec![WatchKey::acl()];
    }
    keys.push(WatchKey::token(accessor_id));
    keys
}

/// Whether `auth_token` is the secret of a token that has not expired.
pub(crate) fn is_valid_token(auth_token: &str, state: &State, now: WallTime) -> bool {
    state.token_by_secret(auth_token).is_some_and(|token| !token.is_expired(now.unix_nanos()))
}

/// Whether `auth_token` looks like a secret, but belongs to no token or node. It may have been created after `state`.
pub(crate) fn is_unknown_token(auth_token: &str, state: &State, ctx: &Ctx) -> bool {
    if is_site_token(auth_token) {
        return link_of(auth_token, state).is_none();
    }
    // Verifying a node's identity would be costly.
    let is_signed = auth_token.starts_with(SIGNED_START) && auth_token.split('.').count() == 3;
    !is_signed
        && !auth_token.is_empty()
        && auth_token != ANONYMOUS_SECRET
        && identify(auth_token, state, ctx).is_err_and(|error| error != AuthError::Expired)
}

/// Returns the text with which Consul's port denies a call with this token.
pub(crate) fn denial_for_consul(auth_token: &str, state: &State, ctx: &Ctx) -> &'static str {
    identify_for_consul(auth_token, state, ctx).map_or(ACL_NOT_FOUND, |_| PERMISSION_DENIED)
}

/// Whether a token could be allowed to call a method, whatever the arguments are. `false` means that the handler would
/// deny every call, so the arguments need not be read.
pub(crate) fn may_be_allowed(method: &str, auth_token: &str, state: &State, ctx: &Ctx) -> bool {
    let permission = crate::api::methods::row(method).map_or(Permission::Anyone, |row| row.permission);
    if permission == Permission::Anyone {
        return true;
    }
    identify_for_consul(auth_token, state, ctx).is_ok_and(|Authorization { identity, acl }| match permission {
        Permission::Management => acl.management,
        Permission::AclOrManagement => acl.management || acl.writes_consul_acls().is_some(),
        Permission::Rule(_) if acl.has_consul_rules() && method == CatalogRegister::NAME => true,
        Permission::NodeRead | Permission::AgentRead | Permission::Variables(_) | Permission::Rule(_) => {
            acl.has_policies() || matches!(identity, Identity::Node(_))
        }
        _ => true,
    })
}

/// Returns the size of the policies that apply to a token, in bytes, which bounds the time of a permission check.
pub(in crate::api) fn rules_bytes(auth_token: &str, state: &State) -> usize {
    if let Some((row, rules)) = link_of(auth_token, state) {
        return rules.len() + row.link.grant.as_ref().map_or(0, String::len);
    }
    let token = Some(auth_token).filter(|secret| !secret.is_empty()).and_then(|secret| state.token_by_secret(secret));
    let (names, accessor) = match token {
        Some(token) => (policy_names(token, state), token.body.accessor_id.as_str()),
        None if matches!(auth_token, "" | ANONYMOUS_SECRET) => (vec![ANONYMOUS], ANONYMOUS_ACCESSOR),
        None => return 0,
    };
    let own = names.into_iter().filter_map(|name| state.policy(name)).map(|policy| policy.body.rules.len().max(1));
    let consul = state.consul_acl();
    own.chain(consul.token(accessor).map(|token| consul.rules_bytes(token))).sum()
}

fn by_token(token: &Arc<Token>, state: &State, ctx: &Ctx) -> Result<Authorization, AuthError> {
    if token.is_expired(ctx.wall.unix_nanos()) {
        return Err(AuthError::Expired);
    }
    let acl = if token.is_management() { Acl::everything() } else { acl_of(&policy_names(token, state), state) };
    Ok(Authorization { identity: Identity::Token(Arc::clone(token)), acl: acl.into() })
}

/// Verifies a signed identity and returns its node.
fn signed_by_node<'a>(token: &str, state: &'a State, ctx: &Ctx) -> Result<&'a Arc<Node>, AuthError> {
    if token.split('.').count() != 3 {
        return Err(AuthError::Malformed);
    }
    let identity = SignedIdentity::parse(token).ok_or(AuthError::InvalidIdentity)?;
    // The node is looked up first: that costs a thousandth of what the signature does.
    let node = state.node(identity.node_id()).ok_or(AuthError::InvalidIdentity)?;
    match identity.check(state, ctx.signer.as_deref(), ctx.wall) {
        Verification::Valid => Ok(node),
        Verification::Expired | Verification::UnknownKey | Verification::Forged => Err(AuthError::InvalidIdentity),
    }
}

/// Names of the policies of a token and of its roles, each once, sorted.
fn policy_names<'a>(token: &'a Token, state: &'a State) -> Vec<&'a str> {
    let own = token.body.policies.iter().flatten().map(String::as_str);
    let roles = token.body.roles.iter().flatten().filter_map(|link| state.role(&link.id));
    let by_roles = roles.flat_map(|role| role.policies.iter().flatten()).map(|policy| policy.name.as_str());
    let mut names: Vec<&str> = own.chain(by_roles).collect();
    names.sort_unstable();
    names.dedup();
    names
}

fn acl_of(names: &[&str], state: &State) -> Acl {
    let rules = |name: &&str| state.policy(name).map(|policy| Arc::<Rules>::clone(&policy.rules));
    Acl::of_stored(names.iter().filter_map(rules).collect(), state)
}
