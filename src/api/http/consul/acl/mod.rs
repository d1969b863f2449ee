//! Consul's routes that manage its ACL objects, and its bootstrap.

mod auth;
pub(super) mod render;

use serde_json::Value;

use crate::api::http::body::go_time_of;
use crate::api::http::query::go_duration;
use crate::api::http::reply::{Refusal, refusal};
use crate::api::http::router::PlanResult;
use crate::base::uuid::is_uuid;
use crate::wire::body::acl::AclBootstrapRequest;
use crate::wire::body::consul_acl::{
    ConsulAclChanges, ConsulAclReadRequest, ConsulAclWriteRequest, ConsulLink, ConsulNodeIdentity, ConsulPolicy,
    ConsulRole, ConsulServiceIdentity, ConsulTemplate, ConsulToken, kind, mode,
};
use crate::wire::body::node::go_time_unix_nanos;
use crate::wire::body::query::GenericRequest;
use crate::wire::methods::{self};

use super::registration::{Object, Parsed, parse, parse_large};
use super::{ConsulRendering, ConsulRequest, paths};

const KINDS: [&str; 5] = [kind::POLICY, kind::ROLE, kind::TOKEN, kind::METHOD, kind::BINDING_RULE];
const NOT_LENT: &str = "Permission denied: the agent's default token does not apply to ACLs; send a token with the rule \
                        acl in X-Consul-Token, or set CONSUL_HTTP_TOKEN";

impl ConsulRequest<'_> {
    /// Refuses a request below `/v1/acl/` with a parameter that its route refuses, or for `acl` with a lent token.
    pub(super) fn check_acl(&self) -> Result<(), Refusal> {
        let mut refused = self.route.parameters().filter_map(|name| name.strip_prefix('!'));
        if let Some(name) = refused.find(|name| self.query.has(name)) {
            return Err(refusal(400, &format!("the parameter {name} is not served")));
        }
        // A secret that these routes create or show would work beyond Consul's routes, where no token is lent.
        if self.route.unlent && self.is_token_lent() { Err(refusal(403, NOT_LENT)) } else { Ok(()) }
    }

    /// Refuses a path that has no route, but may begin with a kind of object.
    pub(super) fn malformed_acl(&self) -> PlanResult {
        Err(match *self.parts {
            [kind, _] if KINDS.contains(&kind) && self.is_token_lent() => refusal(403, NOT_LENT),
            [kind, "name/"] if KINDS.contains(&kind) => refusal(400, &format!("Missing {kind} Name")),
            _ => paths::not_served(self.request),
        })
    }

    /// Refuses any verb but PUT for the path that creates an object.
    pub(super) fn without_id(&self, kind: &str) -> PlanResult {
        match &*self.request.method {
            "GET" | "DELETE" => Err(refusal(400, &format!("Missing {kind} ID"))),
            _ => self.wrong_verb(&format!("{}/:", self.route.pattern)),
        }
    }

    pub(super) fn own_token(&self) -> PlanResult {
        if self.token().is_empty() && self.info.visitors.acl_enabled {
            return Err(refusal(403, "the request has no token: ACL not found"));
        }
        let rendering = if self.is_token_lent() { ConsulRendering::AclLentToken } else { ConsulRendering::AclToken };
        self.call(methods::ConsulAclSelf, &GenericRequest { query: self.read()? }, rendering)
    }

    pub(super) fn bootstrap(&self) -> PlanResult {
        let call = |bootstrap_secret| {
            let arguments = AclBootstrapRequest { bootstrap_secret, write: self.write_with_own_token() };
            self.call(methods::AclBootstrap, &arguments, ConsulRendering::AclBootstrap)
        };
        match self.body(|| call(String::new()))? {
            [] => call(String::new()),
            body => call(parse(body, |object| object.text("BootstrapSecret"))?),
        }
    }

    pub(super) fn list_acls(&self, kind: &str) -> PlanResult {
        let [policy, role, auth_method, service] =
            ["policy", "role", "authmethod", "servicename"].map(|name| self.query.text(name));
        let secrets = kind == kind::TOKEN;
        let kind = match kind {
            kind::TOKEN if !service.is_empty() && [&policy, &role, &auth_method].iter().any(|it| !it.is_empty()) => {
                return Err(refusal(400, "can only filter by one of policy, role, servicename and authmethod"));
            }
            kind::TOKEN if !service.is_empty() => kind::OF_SERVICE,
            kind::TOKEN if !auth_method.is_empty() => kind::LOGIN,
            _ => kind,
        };
        let arguments = ConsulAclReadRequest {
            kind: kind.to_owned(),
            service,
            has_built_in: true,
            policy,
            role,
            auth_method,
            secrets,
            query: self.read()?,
            ..Default::default()
        };
        self.call(methods::ConsulAclRead, &arguments, ConsulRendering::AclList)
    }

    pub(super) fn acl_by_id(&self, kind: &str) -> PlanResult {
        if matches!(kind, kind::POLICY | kind::ROLE) && !is_uuid(self.name()) && self.info.visitors.acl_enabled {
            let text = format!("the ID of a {kind} is a UUID; to read one by its name, use {kind}/name/NAME");
            return Err(refusal(400, &text));
        }
        self.read_acl(kind, self.name(), "")
    }

    pub(super) fn read_acl(&self, kind: &str, id: &str, name: &str) -> PlanResult {
        let (id, name, query) = (id.to_owned(), name.to_owned(), self.read()?);
        let arguments = ConsulAclReadRequest {
            kind: kind.to_owned(),
            id,
            name,
            secrets: true,
            has_built_in: true,
            query,
            ..Default::default()
        };
        self.call(methods::ConsulAclRead, &arguments, rendering(kind))
    }

    /// Plans the update or the deletion of the object in the path.
    pub(super) fn change_acl(&self, kind: &str) -> PlanResult {
        if self.request.method == "PUT" {
            return self.store_acl(kind, mode::UPDATE);
        }
        let mut changes = ConsulAclChanges::default();
        let deleted = match kind {
            kind::POLICY => &mut changes.deleted_policies,
            kind::ROLE => &mut changes.deleted_roles,
            kind::METHOD => &mut changes.deleted_methods,
            kind::BINDING_RULE => &mut changes.deleted_binding_rules,
            _ => &mut changes.deleted_tokens,
        };
        deleted.push(self.name().to_owned());
        self.write_acls(mode::COPY, changes, ConsulRendering::True)
    }

    /// Plans a write of the object in the body. The path has no ID for a creation.
    pub(super) fn store_acl(&self, kind: &str, mode: &str) -> PlanResult {
        let path_id = self.name();
        let body = self.body(|| self.write_acls(mode, ConsulAclChanges::default(), rendering(kind)))?;
        let body: &[u8] = if body.is_empty() && mode == mode::CLONE { b"{}" } else { body };
        let set_id = |id: &mut String| match path_id {
            "" => Ok(()),
            _ if !id.is_empty() && id != path_id => {
                Err(refusal(400, "the IDs in the URL and the payload do not match"))
            }
            _ => {
                path_id.clone_into(id);
                Ok(())
            }
        };
        let mut changes = ConsulAclChanges::default();
        match kind {
            kind::POLICY => changes.policies.push(parse_large(body, policy)?),
            kind::ROLE => changes.roles.push(parse_large(body, role)?),
            kind::METHOD => changes.methods.push(auth::method(body, mode == mode::UPDATE)?),
            kind::BINDING_RULE => changes.binding_rules.push(parse_large(body, auth::binding_rule)?),
            _ => changes.tokens.push(parse_large(body, token)?),
        }
        changes.policies.iter_mut().try_for_each(|policy| set_id(&mut policy.id))?;
        changes.roles.iter_mut().try_for_each(|role| set_id(&mut role.id))?;
        changes.methods.iter_mut().try_for_each(|method| set_id(&mut method.name))?;
        changes.binding_rules.iter_mut().try_for_each(|rule| set_id(&mut rule.id))?;
        changes.tokens.iter_mut().try_for_each(|token| set_id(&mut token.accessor_id))?;
        self.write_acls(mode, changes, rendering(kind))
    }

    fn write_acls(&self, mode: &str, changes: ConsulAclChanges, rendering: ConsulRendering) -> PlanResult {
        let arguments =
            ConsulAclWriteRequest { is_strict: true, ..ConsulAclWriteRequest::new(mode, changes, self.write()) };
        self.call(methods::ConsulAclWrite, &arguments, rendering)
    }
}

fn rendering(kind: &str) -> ConsulRendering {
    if matches!(kind, kind::TOKEN) { ConsulRendering::AclToken } else { ConsulRendering::AclObject }
}

/// Skips the fields that the server sets. Clients send them back when they update an object.
fn skip_generated(object: &mut Object<'_>) -> Parsed<()> {
    for name in ["Hash", "CreateTime", "CreateIndex", "ModifyIndex"] {
        object.take(name);
    }
    object.refuse_unless_default(&["Namespace", "Partition"])
}

fn policy(object: &mut Object<'_>) -> Parsed<ConsulPolicy> {
    skip_generated(object)?;
    Ok(ConsulPolicy {
        id: object.text("ID")?,
        name: object.text("Name")?,
        description: object.text("Description")?,
        rules: object.text("Rules")?,
        datacenters: object.texts("Datacenters")?,
        ..ConsulPolicy::default()
    })
}

fn role(object: &mut Object<'_>) -> Parsed<ConsulRole> {
    skip_generated(object)?;
    Ok(ConsulRole {
        id: object.text("ID")?,
        name: object.text("Name")?,
        description: object.text("Description")?,
        policies: list(object, "Policies", link)?,
        service_identities: list(object, "ServiceIdentities", service_identity)?,
        node_identities: list(object, "NodeIdentities", node_identity)?,
        templates: list(object, "TemplatedPolicies", template)?,
        ..ConsulRole::default()
    })
}

fn token(object: &mut Object<'_>) -> Parsed<ConsulToken> {
    skip_generated(object)?;
    let expires = match object.text("ExpirationTime")?.as_str() {
        "" | "0001-01-01T00:00:00Z" => Some(0),
        // The epoch itself must not stand for a token that never expires.
        time => go_time_of(time).and_then(|time| go_time_unix_nanos(&time)).map(|nanos| nanos.max(1)),
    };
    Ok(ConsulToken {
        accessor_id: object.text("AccessorID")?,
        secret_id: object.text("SecretID")?,
        description: object.text("Description")?,
        policies: list(object, "Policies", link)?,
        roles: list(object, "Roles", link)?,
        service_identities: list(object, "ServiceIdentities", service_identity)?,
        node_identities: list(object, "NodeIdentities", node_identity)?,
        local: object.get("Local", "true or false")?,
        expires_unix_nanos: expires.ok_or("ExpirationTime must be a time such as 2030-01-31T12:00:00Z")?,
        ttl_nanos: nanos(object, "ExpirationTTL")?,
        templates: list(object, "TemplatedPolicies", template)?,
        auth_method: object.text("AuthMethod")?,
        ..ConsulToken::default()
    })
}

fn nanos(object: &mut Object<'_>, name: &str) -> Parsed<i64> {
    let nanos = object.take(name).map_or(Some(0), |it| it.as_str().map_or_else(|| it.as_i64(), go_duration));
    nanos.ok_or_else(|| format!("{name} must be a duration such as \"24h\", or nanoseconds"))
}

fn template(object: &mut Object<'_>) -> Parsed<ConsulTemplate> {
    object.take("TemplateID");
    Ok(ConsulTemplate {
        template: object.text("TemplateName")?,
        variable: template_variable(object, "TemplateVariables")?,
        datacenters: object.texts("Datacenters")?,
    })
}

/// Reads the variables of a templated policy, of which there is only one.
fn template_variable(object: &mut Object<'_>, name: &str) -> Parsed<String> {
    object.take(name).map_or(Ok(String::new()), |value| Object::read(value, name, |it| it.text("Name")))
}

fn list<T>(object: &mut Object<'_>, name: &str, read: fn(&mut Object<'_>) -> Parsed<T>) -> Parsed<Vec<T>> {
    match object.take(name) {
        None => Ok(Vec::new()),
        Some(Value::Array(items)) => {
            items.iter().map(|item| Object::read(item, &format!("an item of {name}"), read)).collect()
        }
        Some(_) => Err(format!("{name} must be a list")),
    }
}

fn link(object: &mut Object<'_>) -> Parsed<ConsulLink> {
    Ok(ConsulLink { id: object.text("ID")?, name: object.text("Name")? })
}

fn service_identity(object: &mut Object<'_>) -> Parsed<ConsulServiceIdentity> {
    Ok(ConsulServiceIdentity { service_name: object.text("ServiceName")?, datacenters: object.texts("Datacenters")? })
}

fn node_identity(object: &mut Object<'_>) -> Parsed<ConsulNodeIdentity> {
    Ok(ConsulNodeIdentity { node_name: object.text("NodeName")?, datacenter: object.text("Datacenter")? })
}
