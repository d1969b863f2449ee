//! Reads Consul's auth methods of the type `jwt`, and their binding rules.

use serde_json::Value;

use crate::api::acl::consul::{RULES_MAX, binding};
use crate::api::acl::jwt::config::JwtConfig;
use crate::api::http::go_duration;
use crate::cli::Failure;
use crate::wire::body::consul_acl::{ConsulAuthMethod, ConsulBindingRule};

use super::acl::Object;
use super::acl_source::read_one;
use super::http::Consul;
use super::report::Report;
use super::{Fields, items, text};

const UNSERVED: &str = "Nobody can log in with this auth method. The tokens of its earlier logins are copied.";

/// Returns the methods that holdfast can serve, each with all its rules. Without one that restricts, a login would get
/// more than in Consul. `omitted` has the kinds and names of the policies and roles that are not copied.
pub(super) fn read(consul: &Consul, omitted: &[(&str, String)], report: &mut Report) -> Result<Vec<Object>, Failure> {
    let mut methods = Vec::new();
    for listed in items(&consul.get("acl/auth-methods")?) {
        let (name, kind) = (text(listed, "Name"), text(listed, "Type"));
        if kind != "jwt" {
            report.omit(UNSERVED, format_args!("auth method {name:?}: its type is {kind}, not jwt"));
            continue;
        }
        match read_one(consul, "auth-method", name)?.as_ref().map(method) {
            Some(Ok(method)) => methods.push(method),
            Some(Err(why)) => report.omit(UNSERVED, format_args!("auth method {name:?}: {why}")),
            None => {}
        }
    }
    if methods.is_empty() {
        return Ok(Vec::new());
    }
    let mut rules: Vec<_> = items(&consul.get("acl/binding-rules")?).iter().map(rule).collect();
    let (mut objects, mut room) = (Vec::new(), RULES_MAX);
    for (method, config) in methods {
        let own: Vec<_> = rules.extract_if(.., |rule| rule.auth_method.eq_ignore_ascii_case(&method.name)).collect();
        let fault = own.iter().find_map(|rule| {
            check_rule(rule, &config, omitted).err().map(|why| format!("its binding rule {}: {why}", rule.id))
        });
        match fault.or_else(|| (own.len() > room).then(|| format!("a cluster may have {RULES_MAX} binding rules"))) {
            Some(why) => report.omit(UNSERVED, format_args!("auth method {:?}: {why}", method.name)),
            None => {
                room -= own.len();
                objects.push(Object::Method(method));
                objects.extend(own.into_iter().map(Object::Rule));
            }
        }
    }
    Ok(objects)
}

fn check_rule(rule: &ConsulBindingRule, config: &JwtConfig, omitted: &[(&str, String)]) -> Result<(), String> {
    binding::check(rule, config)?;
    match omitted.iter().find(|(kind, name)| binding::may_bind(rule, kind, name)) {
        Some((kind, name)) => Err(format!("it may bind the {kind} {name:?}, which is not copied")),
        None => Ok(()),
    }
}

fn method(json: &Value) -> Result<(ConsulAuthMethod, JwtConfig), String> {
    let [name, display_name, description, token_locality] =
        ["Name", "DisplayName", "Description", "TokenLocality"].map(|field| text(json, field).to_owned());
    let max_token_ttl_nanos = match text(json, "MaxTokenTTL") {
        "" => json.field("MaxTokenTTL").as_i64().unwrap_or(0),
        ttl => go_duration(ttl).ok_or("its MaxTokenTTL is invalid")?,
    };
    let config = json.field("Config").to_string();
    let parsed = JwtConfig::parse(&config)?;
    parsed.read_pem()?;
    let method = ConsulAuthMethod {
        name,
        display_name,
        description,
        max_token_ttl_nanos,
        token_locality,
        config,
        ..<_>::default()
    };
    Ok((method, parsed))
}

fn rule(json: &Value) -> ConsulBindingRule {
    let [id, description, auth_method, selector, bind_type, bind_name] =
        ["ID", "Description", "AuthMethod", "Selector", "BindType", "BindName"].map(|it| text(json, it).to_owned());
    let bind_variable = text(json.field("BindVars"), "Name").to_owned();
    ConsulBindingRule { id, description, auth_method, selector, bind_type, bind_name, bind_variable, ..<_>::default() }
}
