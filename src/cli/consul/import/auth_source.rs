//! Reads Consul's auth methods of the type `jwt`, and their binding rules.

use serde_json::Value;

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

/// Returns the methods that holdfast can serve, and then their rules.
pub(super) fn read(consul: &Consul, report: &mut Report) -> Result<Vec<Object>, Failure> {
    let (mut methods, mut rules) = (Vec::new(), Vec::new());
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
    if !methods.is_empty() {
        let is_copied =
            |rule: &ConsulBindingRule| methods.iter().any(|it| it.name.eq_ignore_ascii_case(&rule.auth_method));
        rules.extend(items(&consul.get("acl/binding-rules")?).iter().map(rule).filter(is_copied).map(Object::Rule));
    }
    Ok(methods.into_iter().map(Object::Method).chain(rules).collect())
}

fn method(json: &Value) -> Result<ConsulAuthMethod, String> {
    let [name, display_name, description, token_locality] =
        ["Name", "DisplayName", "Description", "TokenLocality"].map(|field| text(json, field).to_owned());
    let max_token_ttl_nanos = match text(json, "MaxTokenTTL") {
        "" => json.field("MaxTokenTTL").as_i64().unwrap_or(0),
        ttl => go_duration(ttl).ok_or("its MaxTokenTTL is invalid")?,
    };
    let config = json.field("Config").to_string();
    JwtConfig::parse(&config)?.read_pem()?;
    Ok(ConsulAuthMethod {
        name,
        display_name,
        description,
        max_token_ttl_nanos,
        token_locality,
        config,
        ..<_>::default()
    })
}

fn rule(json: &Value) -> ConsulBindingRule {
    let [id, description, auth_method, selector, bind_type, bind_name] =
        ["ID", "Description", "AuthMethod", "Selector", "BindType", "BindName"].map(|it| text(json, it).to_owned());
    let bind_variable = text(json.field("BindVars"), "Name").to_owned();
    ConsulBindingRule { id, description, auth_method, selector, bind_type, bind_name, bind_variable, ..<_>::default() }
}
