//! Checks binding rules, and applies them to the claims of a login.
//!
//! A claim is data. It is compared by a selector or copied into a name, and never parsed as a part of either.

use serde_json::{Value, json};

use crate::api::acl::jwt::config::JwtConfig;
use crate::api::list::filter::Filter;
use crate::api::service::catalog::pack;
use crate::state::acl::consul_tables::ConsulTables;
use crate::wire::body::consul_acl::{
    ConsulBindingRule, ConsulLink, ConsulNodeIdentity, ConsulServiceIdentity, ConsulTemplate, ConsulToken,
    MANAGEMENT_POLICY_ID,
};
use crate::wire::msgpack::owned;

use super::names::{
    DESCRIPTION_BYTES_MAX, NAME_BYTES_MAX, TEXT_BYTES_MAX, check_length, check_template, is_identity_name,
    is_object_name,
};

const UNMAPPED: &str = "is not in ClaimMappings";
const NO_MANAGEMENT: &str = "a login never gets global-management";

/// The value of a claim, or what is wrong with it.
type Claim<'a> = Result<&'a str, &'static str>;

/// Replaces each `${value.NAME}` in a name with the value.
fn substituted<'a>(pattern: &str, value_of: impl Fn(&str) -> Claim<'a>) -> Result<String, String> {
    let mut parts = pattern.split("${");
    let mut name = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let (variable, rest) = part.split_once('}').ok_or("a ${ lacks its }")?;
        let value = variable.trim().strip_prefix("value.").ok_or("is not value.NAME").and_then(&value_of);
        let value = value.map_err(|why| format!("{variable:?} {why}"))?;
        name.extend([value, rest]);
    }
    Ok(name)
}

/// Returns the name and the variable that a rule binds.
fn target<'a>(rule: &ConsulBindingRule, value_of: impl Fn(&str) -> Claim<'a>) -> Result<[String; 2], String> {
    let variable = substituted(&rule.bind_variable, &value_of).map_err(|why| format!("BindVars: {why}"))?;
    let name = substituted(&rule.bind_name, &value_of).map_err(|why| format!("BindName: {why}"))?;
    let is_valid = match &*rule.bind_type {
        // The templates differ in their rights, so no claim may choose one.
        "templated-policy" => return check_template(&rule.bind_name, &variable).map(|()| [name, variable]),
        _ if !variable.is_empty() => return Err("BindVars is only for the BindType templated-policy".to_owned()),
        "service" | "node" => is_identity_name(&name),
        "role" | "policy" => is_object_name(&name),
        _ => return Err("BindType must be service, node, role, policy or templated-policy".to_owned()),
    };
    if is_valid { Ok([name, variable]) } else { Err(format!("BindName is no valid name of a {}", rule.bind_type)) }
}

/// A name without a mapping is an error, because `!=` would match every login.
fn selects(rule: &ConsulBindingRule, config: &JwtConfig, variables: &[u8]) -> Result<bool, String> {
    if rule.selector.is_empty() {
        return Ok(true);
    }
    let filter = Filter::parse(&rule.selector)?;
    match filter.claims().into_iter().find(|(map, name)| !config.maps(map, name)) {
        Some((map, name)) => Err(format!("the auth method maps no claim to {map}.{name}")),
        None => filter.matches_claims(variables),
    }
}

/// Whether some claims make a rule bind the role or policy with this name.
pub(crate) fn may_bind(rule: &ConsulBindingRule, kind: &str, name: &str) -> bool {
    let (pattern, name) = (rule.bind_name.to_ascii_lowercase(), name.to_ascii_lowercase());
    let mut parts = pattern.split("${");
    let rest = name.strip_prefix(parts.next().unwrap_or_default()).filter(|_| rule.bind_type == kind);
    let texts: Vec<&str> = parts.map(|part| part.split_once('}').map_or("", |(_, text)| text)).collect();
    match texts.split_last() {
        None => rest == Some(""),
        Some((last, between)) => rest
            .and_then(|rest| rest.strip_suffix(*last))
            .and_then(|rest| between.iter().try_fold(rest, |rest, text| Some(rest.split_once(*text)?.1)))
            .is_some(),
    }
}

/// Checks a rule of the method that has this configuration.
pub(crate) fn check(rule: &ConsulBindingRule, config: &JwtConfig) -> Result<(), String> {
    check_length("Description", &rule.description, DESCRIPTION_BYTES_MAX)?;
    check_length("Selector", &rule.selector, TEXT_BYTES_MAX)?;
    check_length("BindName", &rule.bind_name, 4 * NAME_BYTES_MAX)?;
    check_length("BindVars", &rule.bind_variable, 4 * NAME_BYTES_MAX)?;
    let no_claims = owned(|e| pack(&json!({ "value": {}, "list": {} }), e));
    selects(rule, config, &no_claims).map_err(|why| format!("Selector is invalid: {why}"))?;
    target(rule, |name| config.maps("value", name).then_some("x").ok_or(UNMAPPED)).map(drop)
}

/// The reason why a rule binds nothing.
enum Unbound {
    /// The rule has nothing that could restrict the token.
    Skipped(String),
    /// The rule may be the one that restricts what the others grant.
    Failed(String),
}

/// Gives a token what the rules of its method bind.
///
/// # Errors
/// A rule fails, or none binds anything.
pub(super) fn apply(
    token: &mut ConsulToken,
    config: &JwtConfig,
    variables: &Value,
    tables: &ConsulTables,
    datacenter: &str,
) -> Result<(), String> {
    let packed = owned(|e| pack(variables, e));
    let (method, mut skipped) = (token.auth_method.clone(), None);
    for rule in tables.binding_rules().filter(|rule| rule.auth_method.eq_ignore_ascii_case(&method)) {
        let bound = selects(rule, config, &packed).map_err(Unbound::Failed).and_then(|is_selected| {
            if is_selected { bind(token, rule, (config, variables), tables, datacenter) } else { Ok(()) }
        });
        match bound {
            Ok(()) => {}
            Err(Unbound::Skipped(why)) => skipped = skipped.or(Some(format!("rule {}: {why}", rule.id))),
            Err(Unbound::Failed(why)) => return Err(format!("binding rule {} fails for this JWT: {why}", rule.id)),
        }
    }
    if token.grant_count() > 0 {
        return Ok(());
    }
    Err(format!("no binding rule binds anything to this JWT: {}", skipped.as_deref().unwrap_or("no selector matches")))
}

/// Returns the name and the variable that a rule binds for these claims.
fn target_of_login(
    rule: &ConsulBindingRule,
    (config, variables): (&JwtConfig, &Value),
    tables: &ConsulTables,
) -> Result<[String; 2], Unbound> {
    let value_of = |name: &str, if_absent: Claim<'static>| match variables["value"][name].as_str() {
        _ if !config.maps("value", name) => Err(UNMAPPED),
        None | Some("") => if_absent,
        // Names ignore letter case and selectors do not, so a capital would get past a selector.
        Some(value) if value.bytes().any(|byte| byte.is_ascii_uppercase()) => Err("has capitals"),
        Some(value) => Ok(value),
    };
    target(rule, |name| value_of(name, Err("is absent or empty"))).map_err(|why| {
        // Consul leaves an absent claim out of the name, which must not select another role or policy here.
        match (&*rule.bind_type, target(rule, |name| value_of(name, Ok("")))) {
            ("role", Ok([name, _])) if tables.role_by_name(&name).is_none() => Unbound::Skipped(why),
            ("policy", Ok([name, _])) if tables.policy_by_name(&name).is_none() => Unbound::Skipped(why),
            _ => Unbound::Failed(why),
        }
    })
}

fn bind(
    token: &mut ConsulToken,
    rule: &ConsulBindingRule,
    claims: (&JwtConfig, &Value),
    tables: &ConsulTables,
    datacenter: &str,
) -> Result<(), Unbound> {
    let [name, variable] = target_of_login(rule, claims, tables)?;
    // Takes the object's ID, whether it has the built-in policy, and whether it has one that restricts.
    let link = |found: Option<(&String, (bool, bool))>| match found {
        None => Err(Unbound::Skipped(format!("the {} {name:?} does not exist", rule.bind_type))),
        Some((_, (true, false))) => Err(Unbound::Skipped(NO_MANAGEMENT.to_owned())),
        Some((_, (true, true))) => Err(Unbound::Failed(NO_MANAGEMENT.to_owned())),
        Some((id, (false, _))) => Ok(ConsulLink { id: id.clone(), name: String::new() }),
    };
    match &*rule.bind_type {
        "service" => {
            add(&mut token.service_identities, ConsulServiceIdentity { service_name: name, datacenters: Vec::new() });
        }
        "node" => {
            add(&mut token.node_identities, ConsulNodeIdentity { node_name: name, datacenter: datacenter.to_owned() });
        }
        "policy" => {
            let policy =
                tables.policy_by_name(&name).map(|it| (&it.body.id, (it.body.id == MANAGEMENT_POLICY_ID, false)));
            add(&mut token.policies, link(policy)?);
        }
        "role" => {
            let role = tables.role_by_name(&name).map(|it| (&it.body.id, tables.effect_on_views(&it.body.id)));
            add(&mut token.roles, link(role)?);
        }
        _ => add(&mut token.templates, ConsulTemplate { template: name, variable, datacenters: Vec::new() }),
    }
    Ok(())
}

fn add<T: PartialEq>(all: &mut Vec<T>, new: T) {
    if !all.contains(&new) {
        all.push(new);
    }
}
