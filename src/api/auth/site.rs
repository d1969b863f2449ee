//! The credentials of a call that crosses a link.
//!
//! The caller's own site sends its rules in place of its token. The server that takes the call from the link puts the
//! other site's key and this site's pass before them. The result is a token like any other for the remaining steps,
//! which include the way to the leader. Only servers know the pass, so no local caller can make such a token.

use std::sync::Arc;

use ring::hmac;

use crate::api::Ctx;
use crate::state::State;
use crate::state::acl::consul::{ConsulAcl, ConsulRules};
use crate::state::acl::rules::{Acl, Rules};
use crate::state::secret::digest_of;
use crate::state::site::LinkRow;
use crate::wire::body::consul_acl::{ANONYMOUS_ACCESSOR, ANONYMOUS_SECRET};
use crate::wire::body::site::CallerRules;
use crate::wire::body::site::token::Seed;
use crate::wire::class::{ACL_NOT_FOUND, ErrorKind, PERMISSION_DENIED, with_status};
use crate::wire::entry::site::{LinkStage, SiteLink};
use crate::wire::msgpack::{Decoder, Msg};

use super::access::{AuthError, Authorization, Identity, identify};
use super::caller_acl::CallerAcl;
use super::identity::{base64url, from_base64url};

/// The start of such a token. No header of HTTP can have its first character.
const START: &str = "\u{1}site ";
/// Maximum size of a caller's encoded rules, in bytes.
pub(crate) const RULES_BYTES_MAX: usize = 256 * 1024;
/// Maximum number of a caller's policies, each of which is parsed for each call.
const POLICIES_MAX: usize = 256;
/// The marker that replaces the rules if the server has verified the proofs of `retry_join_wan`.
pub(crate) const ADMITTED: &str = "admitted";

/// Returns the pass of the site whose key has this seed.
pub(crate) fn pass_of(seed: &Seed) -> String {
    hex::encode(hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &seed.0), b"holdfast: the pass of a site's servers"))
}

/// Returns the token of a call that has come from the site with this key.
pub(crate) fn token_of(pass: &str, key: &str, rules: &str) -> String {
    format!("{START}{pass} {key} {rules}")
}

pub(crate) fn is_site_token(token: &str) -> bool {
    token.starts_with(START)
}

/// Returns the other site's key and the rules in a token, if a server of this site has made it.
pub(in crate::api) fn vouched_parts<'t>(token: &'t str, state: &State) -> Option<(&'t str, &'t str)> {
    let (pass, rest) = token.strip_prefix(START)?.split_once(' ')?;
    rest.split_once(' ').filter(|_| state.site_identity().is_some_and(|own| *own.pass_digest == *digest_of(pass)))
}

/// Returns the link that a call with this token has crossed, and the caller's rules.
pub(in crate::api) fn link_of<'s, 't>(token: &'t str, state: &'s State) -> Option<(&'s LinkRow, &'t str)> {
    let (key, rules) = vouched_parts(token, state)?;
    Some((state.site_with_key(key).filter(|row| row.link.stage == LinkStage::Linked)?, rules))
}

/// Returns the name under which the calls of a site appear in the audit log and in histories.
pub(in crate::api) fn label_of(link: &SiteLink) -> String {
    format!("site {}", link.name)
}

/// Whether a link allows everything, as one between two of Consul's datacenters without ACLs does.
pub(in crate::api) fn allows_everything(link: &SiteLink, ctx: &Ctx) -> bool {
    link.is_wan && link.grant.is_none() && !link.has_acls && !ctx.server.acl_enabled
}

/// A caller at another site.
#[derive(Debug)]
pub(in crate::api) struct SiteCaller {
    /// See [`label_of`].
    pub(super) label: String,
    /// Index of the last change to the link.
    pub(super) changed_at: u64,
    pub(super) is_consul_token: bool,
    /// The part of the caller's rules that counts only on Consul's routes.
    pub(super) consul: ConsulAcl,
}

/// Resolves a token for which [`is_site_token`] holds.
pub(super) fn identify_site(token: &str, state: &State, ctx: &Ctx) -> Result<Authorization, AuthError> {
    let (row, rules) = link_of(token, state).ok_or(AuthError::NotFound)?;
    let bytes = from_base64url(rules).filter(|bytes| bytes.len() <= RULES_BYTES_MAX).ok_or(AuthError::NotFound)?;
    let rules = CallerRules::decode(&mut Decoder::new(&bytes).within_own_size()).map_err(|_| AuthError::NotFound)?;
    let own = match rules.is_management {
        _ if rules.policies.len() > POLICIES_MAX => return Err(AuthError::NotFound),
        true => Acl::everything(),
        false => Acl::of(rules.policies.iter().map(|text| Arc::new(Rules::parse_stored(text))).collect()),
    };
    let grant =
        if allows_everything(&row.link, ctx) { Acl::everything() } else { Acl::of(vec![Arc::clone(&row.grant)]) };
    let of_consul = ConsulRules::from_wire(&rules.consul).ok_or(AuthError::NotFound)?;
    let has_rules = !rules.consul.is_empty();
    let caller = SiteCaller {
        label: label_of(&row.link),
        changed_at: row.link.modify_index,
        is_consul_token: rules.is_consul_token,
        consul: ConsulAcl::new(has_rules.then(|| Arc::new(of_consul)).into_iter().collect(), rules.allows_by_default),
    };
    Ok(Authorization { identity: Identity::Site(Arc::new(caller)), acl: CallerAcl::within(own, grant) })
}

/// Returns the text that stands for a token at the linked site with this name.
///
/// # Errors
/// The token is not valid, or its policies are too large.
pub(crate) fn rules_for(
    site: &str,
    (token, is_for_consul): (&str, bool),
    state: &State,
    ctx: &Ctx,
) -> Result<String, (ErrorKind, String)> {
    let denial = || (ErrorKind::Denied, if is_for_consul { ACL_NOT_FOUND } else { PERMISSION_DENIED }.to_owned());
    let tables = state.consul_acl();
    let resolve = |token| identify(token, state, ctx).map_err(|_| denial());
    let mut access = resolve(if token == ANONYMOUS_SECRET { "" } else { token })?;
    // As in Consul, a local token counts elsewhere like none.
    if access.identity.consul_token(state).is_some_and(|it| it.body.local && it.body.accessor_id != ANONYMOUS_ACCESSOR)
    {
        access = resolve("")?;
    }
    let own = access.acl.local().ok_or_else(denial)?;
    let of_consul = access.identity.consul_token(state).filter(|_| !own.management);
    let of_consul = of_consul.and_then(|token| tables.grant_in(token, site));
    let policies = access.policy_names(state).into_iter().filter_map(|name| state.policy(name));
    let rules = CallerRules {
        is_management: own.management,
        policies: policies.filter(|_| !own.management).map(|policy| policy.body.rules.clone()).collect(),
        consul: of_consul.as_deref().map(ConsulRules::to_wire).unwrap_or_default(),
        allows_by_default: of_consul.is_some() && ctx.consul_allows(),
        is_consul_token: access.has_consul_token(state),
    };
    let (count, rules) = (rules.policies.len(), rules.to_bytes());
    if count > POLICIES_MAX || rules.len() > RULES_BYTES_MAX {
        let why = format_args!("at most {POLICIES_MAX} policies of {RULES_BYTES_MAX} bytes in all can cross a link");
        return Err((ErrorKind::Other, with_status(400, why)));
    }
    Ok(base64url(&rules))
}
