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

/// Replaces each `${value.NAME}` in a name with the value.
fn substituted<'a>(pattern: &str, value_of: impl Fn(&str) -> Option<&'a str>) -> Result<String, String> {
    let mut parts = pattern.split("${");
    let mut name = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let (variable, rest) = part.split_once('}').ok_or("a ${ lacks its }")?;
        let value = variable.trim().strip_prefix("value.").and_then(&value_of);
        let value = value.ok_or_else(|| format!("{variable:?} is not value.NAME with a name from ClaimMappings"))?;
        name.extend([value, rest]);
    }
    Ok(name)
}

/// Returns the name and the variable that a rule binds.
fn target<'a>(rule: &ConsulBindingRule, value_of: impl Fn(&str) -> Option<&'a str>) -> Result<[String; 2], String> {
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

fn selects(rule: &ConsulBindingRule, variables: &[u8]) -> Result<bool, String> {
    if rule.selector.is_empty() { Ok(true) } else { Filter::parse(&rule.selector)?.matches_claims(variables) }
}

/// Checks a rule of the method that has this configuration.
pub(super) fn check(rule: &ConsulBindingRule, config: &JwtConfig) -> Result<(), String> {
    let no_claims = owned(|e| pack(&json!({ "value": {}, "list": {} }), e));
    selects(rule, &no_claims).map_err(|why| format!("Selector is invalid: {why}"))?;
    target(rule, |name| config.has_value(name).then_some("x")).map(drop)
}

/// Gives a token what the rules of its method bind. A rule binds nothing if it needs a claim that is absent, is empty
/// or has capitals, if its name is invalid or unknown, or if it would bind the built-in management policy.
pub(super) fn apply(token: &mut ConsulToken, variables: &Value, tables: &ConsulTables, datacenter: &str) {
    let packed = owned(|e| pack(variables, e));
    // Names ignore letter case and selectors do not, so a capital would get past a selector.
    let is_usable = |value: &&str| !value.is_empty() && !value.bytes().any(|byte| byte.is_ascii_uppercase());
    let value_of = |name: &str| variables["value"][name].as_str().filter(is_usable);
    let link = |id: &String| ConsulLink { id: id.clone(), name: String::new() };
    let method = token.auth_method.clone();
    for rule in tables.binding_rules().filter(|rule| rule.auth_method.eq_ignore_ascii_case(&method)) {
        let (Ok(true), Ok([name, variable])) = (selects(rule, &packed), target(rule, value_of)) else { continue };
        match &*rule.bind_type {
            "service" => {
                let identity = ConsulServiceIdentity { service_name: name, datacenters: Vec::new() };
                add(&mut token.service_identities, Some(identity));
            }
            "node" => {
                let identity = ConsulNodeIdentity { node_name: name, datacenter: datacenter.to_owned() };
                add(&mut token.node_identities, Some(identity));
            }
            "policy" => {
                let id = tables.policy_by_name(&name).map(|policy| &policy.body.id);
                add(&mut token.policies, id.filter(|id| *id != MANAGEMENT_POLICY_ID).map(link));
            }
            "role" => {
                let role = tables.role_by_name(&name).filter(|role| !role.body.links_management());
                add(&mut token.roles, role.map(|role| link(&role.body.id)));
            }
            _ => add(&mut token.templates, Some(ConsulTemplate { template: name, variable, datacenters: Vec::new() })),
        }
    }
}

fn add<T: PartialEq>(all: &mut Vec<T>, new: Option<T>) {
    let new = new.filter(|new| !all.contains(new));
    all.extend(new);
}
