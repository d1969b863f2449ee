//! Validates the auth methods and binding rules of a write, completes them for the log, and keeps their keys.

use std::borrow::Cow;
use std::time::Duration;

use crate::api::Ctx;
use crate::api::acl::jwt::config::JwtConfig;
use crate::api::acl::jwt::keys::{KINDS, KeySource};
use crate::api::answer::HandlerError;
use crate::api::auth::secrets::secret_uuid;
use crate::api::auth::stored::reveal;
use crate::api::outcome::KeyWait;
use crate::base::uuid::is_uuid;
use crate::state::State;
use crate::state::acl::consul_tables::urls::public_url;
use crate::state::acl::consul_tables::{ConsulTables, no_method};
use crate::state::secret::copies::Holder;
use crate::state::secret::digest_of;
use crate::wire::body::consul_acl::{ConsulAclChanges, ConsulAuthMethod, ConsulBindingRule, JwtKey, mode};
use crate::wire::entry::Command;

use super::binding;
use super::names::{DESCRIPTION_BYTES_MAX, TEXT_BYTES_MAX, check_length, is_object_name};

/// Maximum numbers of auth methods and of binding rules.
const METHODS_MAX: usize = 256;
pub(crate) const RULES_MAX: usize = 4096;
/// Longest wait for keys without which a call fails.
pub(super) const NEEDED_KEYS_WAIT: Duration = Duration::from_secs(12);

/// Checks a method, and gives it the keys that are known without a fetch.
fn complete_method(method: &mut ConsulAuthMethod, state: &State, ctx: &Ctx) -> Result<(), String> {
    if !is_object_name(&method.name) || method.name.contains('/') {
        return Err("invalid Name. Only alphanumeric characters, '-' and '_' are allowed".to_owned());
    }
    check_length("DisplayName", &method.display_name, TEXT_BYTES_MAX)?;
    check_length("Description", &method.description, DESCRIPTION_BYTES_MAX)?;
    if method.max_token_ttl_nanos < 0 {
        return Err("MaxTokenTTL must not be negative".to_owned());
    }
    if !["", "local", "global"].contains(&&*method.token_locality) {
        return Err("TokenLocality must be local or global".to_owned());
    }
    let config = JwtConfig::parse(&method.config).map_err(|why| format!("Config: {why}"))?;
    method.keys = config.read_pem().map_err(|why| format!("Config: {why}"))?;
    method.key_url = config.source.as_ref().map(|source| source.url.clone()).unwrap_or_default();
    let is_protected = method.has_readable_url() && state.stores_digests();
    method.url_copy = if is_protected { digest_of(&secret_uuid(ctx, 2)) } else { String::new() };
    if let Some((known, source)) = state.consul_acl().method(&method.name).zip(config.source)
        && has_source(known, &source, state, ctx)
    {
        method.keys.clone_from(&known.keys);
    }
    Ok(())
}

fn complete_rule(
    rule: &mut ConsulBindingRule,
    (mode, written): (&str, &[ConsulAuthMethod]),
    tables: &ConsulTables,
    ctx: &Ctx,
) -> Result<(), String> {
    match (mode, tables.binding_rule(&rule.id)) {
        (mode::CREATE, _) if rule.id.is_empty() => rule.id = secret_uuid(ctx, 0),
        (mode::CREATE, _) => return Err("a new one must not have an ID".to_owned()),
        _ if !is_uuid(&rule.id) => return Err("ID is not a valid UUID".to_owned()),
        (mode::UPDATE, None) => return Err("cannot find the rule to update".to_owned()),
        (mode::UPDATE, Some(known)) if rule.auth_method.is_empty() => rule.auth_method.clone_from(&known.auth_method),
        (mode::UPDATE, Some(known)) if !known.auth_method.eq_ignore_ascii_case(&rule.auth_method) => {
            return Err("its AuthMethod cannot change".to_owned());
        }
        _ => {}
    }
    let name = &rule.auth_method;
    let method = written.iter().find(|it| it.name.eq_ignore_ascii_case(name)).or(tables.method(name));
    binding::check(rule, &JwtConfig::parse(&method.ok_or_else(|| no_method(name))?.config)?)
}

/// Checks the methods and rules of a write in this mode.
pub(super) fn complete(changes: &mut ConsulAclChanges, mode: &str, state: &State, ctx: &Ctx) -> Result<(), String> {
    let tables = state.consul_acl();
    for method in &mut changes.methods {
        complete_method(method, state, ctx).map_err(|why| format!("Invalid Auth Method: {why}"))?;
    }
    for rule in &mut changes.binding_rules {
        complete_rule(rule, (mode, &changes.methods), tables, ctx)
            .map_err(|why| format!("Invalid Binding Rule: {why}"))?;
    }
    let methods = changes.methods.iter().filter(|method| tables.method(&method.name).is_none()).count();
    let rules = changes.binding_rules.iter().filter(|rule| tables.binding_rule(&rule.id).is_none()).count();
    if tables.methods().len() + methods > METHODS_MAX || tables.binding_rules().len() + rules > RULES_MAX {
        return Err(format!("a cluster may have {METHODS_MAX} auth methods and {RULES_MAX} binding rules"));
    }
    Ok(())
}

/// Gives a method the keys at its URL. Returns the wait for them, unless the call `has_waited`.
///
/// # Errors
/// The keys cannot be fetched, and the method has none from before. Nomad looks for the first words.
pub(super) fn fetch_keys(
    method: &mut ConsulAuthMethod,
    has_waited: bool,
    ctx: &Ctx,
) -> Result<Option<KeyWait>, String> {
    let Some(source) = JwtConfig::parse(&method.config)?.source else { return Ok(None) };
    if !has_waited {
        return Ok(Some(KeyWait { source, limit: NEEDED_KEYS_WAIT }));
    }
    let fetched = ctx.fetched_keys.get(&source).filter(|fetched| fetched.is_fresh(ctx.wall));
    if let Some(keys) = fetched.and_then(|fetched| fetched.keys.as_deref()) {
        method.keys = keys.to_vec();
    }
    let why = match fetched.map(|fetched| &fetched.error) {
        _ if !method.keys.is_empty() => return Ok(None),
        None => "no answer in time".to_owned(),
        Some(None) => format!("the key set has no signing key of {KINDS}"),
        Some(Some(error)) => error.clone(),
    };
    Err(format!("Invalid Auth Method: error checking {}: {why}", source.setting()))
}

/// Returns the commands that store fetched keys in the methods that have other ones, so that they outlast this leader.
pub(crate) fn key_updates(source: &KeySource, keys: &[JwtKey], state: &State, ctx: &Ctx) -> Vec<Command> {
    let public = public_url(&source.url);
    let outdated = state.consul_acl().methods().filter(|it| public_url(&it.key_url) == public && it.keys != keys);
    let update = |it: &ConsulAuthMethod| Command::ConsulKeysSet {
        method: it.name.clone(),
        method_index: it.modify_index,
        keys: keys.to_vec(),
    };
    outdated.filter(|it| has_source(it, source, state, ctx)).map(update).collect()
}

fn has_source(stored: &ConsulAuthMethod, source: &KeySource, state: &State, ctx: &Ctx) -> bool {
    let config = with_secrets(stored, state, ctx).ok().and_then(|method| JwtConfig::parse(&method.config).ok());
    config.is_some_and(|config| config.source.as_ref() == Some(source))
}

/// Returns a stored method with its whole URL.
///
/// # Errors
/// This server cannot decrypt the URL.
pub(super) fn with_secrets<'a>(
    stored: &'a ConsulAuthMethod,
    state: &State,
    ctx: &Ctx,
) -> Result<Cow<'a, ConsulAuthMethod>, HandlerError> {
    Ok(match &*reveal(Holder::Method(&stored.name), &stored.url_copy, state, ctx)? {
        "" => Cow::Borrowed(stored),
        url => Cow::Owned(stored.with_url(url)),
    })
}
