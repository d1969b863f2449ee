//! Consul's routes for auth methods, binding rules, logins and logouts.

use serde_json::Value;

use crate::api::http::consul::registration::{Object, Parsed, parse_large};
use crate::api::http::consul::{ConsulRendering, ConsulRequest};
use crate::api::http::reply::{Refusal, refusal};
use crate::api::http::router::PlanResult;
use crate::wire::body::consul_acl::{ConsulAuthMethod, ConsulBindingRule, ConsulLoginRequest};
use crate::wire::body::operator::WriteOnly;
use crate::wire::methods::{self};

use super::{nanos, skip_generated, template_variable};

impl ConsulRequest<'_> {
    /// Plans a login. Nomad sends its own token with it, which may be invalid.
    pub(in crate::api::http::consul) fn login(&self) -> PlanResult {
        let write = self.write_as("");
        let call = |login: ConsulLoginRequest| {
            let arguments = ConsulLoginRequest { write: write.clone(), ..login };
            self.call(methods::ConsulLogin, &arguments, ConsulRendering::AclToken)
        };
        self.check_size()?;
        call(parse_large(self.body(|| call(ConsulLoginRequest::default()))?, login)?)
    }

    /// Plans a logout, which must not delete the agent's default token.
    pub(in crate::api::http::consul) fn logout(&self) -> PlanResult {
        let write = self.write_with_own_token();
        if write.auth_token.is_empty() && self.info.visitors.acl_enabled {
            return Err(refusal(401, "Supplied token does not exist: a logout must send the token that it ends"));
        }
        self.call(methods::ConsulLogout, &WriteOnly { write }, ConsulRendering::Logout)
    }
}

fn login(object: &mut Object<'_>) -> Parsed<ConsulLoginRequest> {
    object.refuse_unless_default(&["Namespace", "Partition"])?;
    Ok(ConsulLoginRequest {
        auth_method: object.text("AuthMethod")?,
        bearer_token: object.text("BearerToken")?,
        meta: object.text_pairs("Meta")?,
        ..ConsulLoginRequest::default()
    })
}

/// Reads the body of an auth method. An update may leave out the type.
pub(super) fn method(body: &[u8], is_update: bool) -> Result<ConsulAuthMethod, Refusal> {
    let (kind, method) = parse_large(body, |object| {
        skip_generated(object)?;
        let kind = object.text("Type")?;
        // Only logins by a browser have a use for it.
        object.take("TokenNameFormat");
        let method = ConsulAuthMethod {
            name: object.text("Name")?,
            display_name: object.text("DisplayName")?,
            description: object.text("Description")?,
            max_token_ttl_nanos: nanos(object, "MaxTokenTTL")?,
            token_locality: object.text("TokenLocality")?,
            config: object.take("Config").map_or_else(|| "{}".to_owned(), Value::to_string),
            ..ConsulAuthMethod::default()
        };
        Ok((kind, method))
    })?;
    if kind == "jwt" || (is_update && kind.is_empty()) {
        Ok(method)
    } else {
        Err(refusal(400, "Invalid Auth Method: the only Type that is served is jwt"))
    }
}

pub(super) fn binding_rule(object: &mut Object<'_>) -> Parsed<ConsulBindingRule> {
    skip_generated(object)?;
    Ok(ConsulBindingRule {
        id: object.text("ID")?,
        description: object.text("Description")?,
        auth_method: object.text("AuthMethod")?,
        selector: object.text("Selector")?,
        bind_type: object.text("BindType")?,
        bind_name: object.text("BindName")?,
        bind_variable: template_variable(object, "BindVars")?,
        ..ConsulBindingRule::default()
    })
}
