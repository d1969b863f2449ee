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

use super::names::{check_template, is_identity_name, is_object_name};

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

/// Checks a rule of the method that has this configuration.
pub(super) fn check(rule: &ConsulBindingRule, config: &JwtConfig) -> Result<(), String> {
    let no_claims = owned(|e| pack(&json!({ "value": {}, "list": {} }), e));
    selects(rule, config, &no_claims).map_err(|why| format!("Selector is invalid: {why}"))?;
    target(rule, |name| config.maps("value", name).then_some("x").ok_or("is not in ClaimMappings")).map(drop)
}

/// Gives a token what the rules of its method bind.
///
/// # Errors
/// No rule binds anything. The text has the reason of the first rule that fails, if any does.
pub(super) fn apply(
    token: &mut ConsulToken,
    config: &JwtConfig,
    variables: &Value,
    tables: &ConsulTables,
    datacenter: &str,
) -> Result<(), String> {
    let packed = owned(|e| pack(variables, e));
    let (method, mut failure) = (token.auth_method.clone(), None);
    for rule in tables.binding_rules().filter(|rule| rule.auth_method.eq_ignore_ascii_case(&method)) {
        let bound = selects(rule, config, &packed).and_then(|is_selected| {
            if is_selected { bind(token, rule, variables, tables, datacenter) } else { Ok(()) }
        });
        failure = failure.or_else(|| bound.err().map(|why| format!("rule {}: {why}", rule.id)));
    }
    if token.grant_count() > 0 { Ok(()) } else { Err(failure.unwrap_or_else(|| "no selector matches".to_owned())) }
}

fn bind(
    token: &mut ConsulToken,
    rule: &ConsulBindingRule,
    variables: &Value,
    tables: &ConsulTables,
    datacenter: &str,
) -> Result<(), String> {
    let [name, variable] = target(rule, |name| match variables["value"][name].as_str() {
        None | Some("") => Err("is absent or empty"),
        // Names ignore letter case and selectors do not, so a capital would get past a selector.
        Some(value) if value.bytes().any(|byte| byte.is_ascii_uppercase()) => Err("has capitals"),
        Some(value) => Ok(value),
    })?;
    let link = |found: Option<(&String, bool)>| match found {
        None => Err(format!("the {} {name:?} does not exist", rule.bind_type)),
        Some((_, true)) => Err("a login never gets global-management".to_owned()),
        Some((id, false)) => Ok(ConsulLink { id: id.clone(), name: String::new() }),
    };
    match &*rule.bind_type {
        "service" => {
            add(&mut token.service_identities, ConsulServiceIdentity { service_name: name, datacenters: Vec::new() });
        }
        "node" => {
            add(&mut token.node_identities, ConsulNodeIdentity { node_name: name, datacenter: datacenter.to_owned() });
        }
        "policy" => {
            let policy = tables.policy_by_name(&name).map(|it| (&it.body.id, it.body.id == MANAGEMENT_POLICY_ID));
            add(&mut token.policies, link(policy)?);
        }
        "role" => {
            let role = tables.role_by_name(&name).map(|it| (&it.body.id, it.body.links_management()));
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
