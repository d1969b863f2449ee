//! Consul's routes that manage its ACL objects, and its bootstrap.

mod auth;
pub(super) mod render;

use serde_json::Value;

use crate::api::http::body::go_time_of;
use crate::api::http::query::go_duration;
use crate::api::http::reply::refusal;
use crate::api::http::routes::PlanResult;
use crate::base::uuid::is_uuid;
use crate::wire::body::acl::AclBootstrapRequest;
use crate::wire::body::consul_acl::{
    ConsulAclChanges, ConsulAclReadRequest, ConsulAclWriteRequest, ConsulLink, ConsulNodeIdentity, ConsulPolicy,
    ConsulRole, ConsulServiceIdentity, ConsulTemplate, ConsulToken, kind, mode,
};
use crate::wire::body::node::go_time_unix_nanos;
use crate::wire::body::query::{GenericRequest, WriteRequest};
use crate::wire::methods::{self};

use super::registration::{Object, Parsed, parse, parse_large};
use super::{ConsulRendering, ConsulRequest, token_in};

/// The route of each kind of object, and that of its list.
const KINDS: [(&str, &str); 5] = [
    (kind::POLICY, "policies"),
    (kind::ROLE, "roles"),
    (kind::TOKEN, "tokens"),
    (kind::METHOD, "auth-methods"),
    (kind::BINDING_RULE, "binding-rules"),
];
/// Parameters that would change a reply, and belong to features that are not served.
const UNSERVED_PARAMETERS: [&str; 2] = ["servicename", "expanded"];
const NOT_LENT: &str = "Permission denied: the agent's default token does not apply to ACLs; send a token with the rule \
                        acl in X-Consul-Token, or set CONSUL_HTTP_TOKEN";

impl ConsulRequest<'_> {
    /// Plans a request for a path below `/v1/acl/`.
    pub(super) fn acl(&self, path: &str) -> PlanResult {
        if let Some(name) = UNSERVED_PARAMETERS.iter().find(|name| self.query.non_empty(name).is_some()) {
            return Err(refusal(400, &format!("the parameter {name} is not served")));
        }
        let is_lent = token_in(self.request, &self.query) != self.token();
        match path.split_once('/').unwrap_or((path, "")) {
            ("bootstrap", "") => self.bootstrap(),
            ("login", "") => self.login(),
            ("logout", "") => self.logout(),
            (kind::TOKEN, "self") => {
                self.only("GET")?;
                let rendering = if is_lent { ConsulRendering::AclLentToken } else { ConsulRendering::AclToken };
                self.call(methods::ConsulAclSelf, &GenericRequest { query: self.read()? }, rendering)
            }
            (word, rest) => match KINDS.into_iter().find(|(kind, list)| word == *kind || (word, rest) == (*list, "")) {
                None => Err(self.not_served()),
                // A secret that these routes create or show would work beyond Consul's routes, where no token is lent.
                Some(_) if is_lent => Err(refusal(403, NOT_LENT)),
                Some((kind, _)) if word == kind => self.acl_object(kind, rest),
                Some((kind, _)) => self.list_acls(kind),
            },
        }
    }

    fn bootstrap(&self) -> PlanResult {
        self.only("PUT")?;
        let call = |bootstrap_secret| {
            let write = WriteRequest { auth_token: token_in(self.request, &self.query), ..self.write() };
            let arguments = AclBootstrapRequest { bootstrap_secret, write };
            self.call(methods::AclBootstrap, &arguments, ConsulRendering::AclBootstrap)
        };
        match self.body(|| call(String::new()))? {
            [] => call(String::new()),
            body => call(parse(body, |object| object.text("BootstrapSecret"))?),
        }
    }

    fn list_acls(&self, kind: &str) -> PlanResult {
        self.only("GET")?;
        let [policy, role, auth_method] = ["policy", "role", "authmethod"].map(|name| self.query.text(name));
        let secrets = kind == kind::TOKEN;
        let kind = if kind == kind::TOKEN && !auth_method.is_empty() { kind::LOGIN } else { kind }.to_owned();
        let arguments = ConsulAclReadRequest {
            kind,
            policy,
            role,
            auth_method,
            secrets,
            query: self.read()?,
            ..Default::default()
        };
        self.call(methods::ConsulAclRead, &arguments, ConsulRendering::AclList)
    }

    fn acl_object(&self, kind: &str, rest: &str) -> PlanResult {
        let read = |id: &str, name: &str| {
            let (id, name, query) = (id.to_owned(), name.to_owned(), self.read()?);
            let arguments =
                ConsulAclReadRequest { kind: kind.to_owned(), id, name, secrets: true, query, ..Default::default() };
            self.call(methods::ConsulAclRead, &arguments, rendering(kind))
        };
        match (self.request.method.as_str(), rest.split_once('/')) {
            (_, Some(("name", ""))) => Err(refusal(400, &format!("Missing {kind} Name"))),
            (_, Some(("name", name))) if matches!(kind, kind::POLICY | kind::ROLE) => {
                self.only("GET").and_then(|()| read("", name))
            }
            (_, Some((id, "clone"))) if matches!(kind, kind::TOKEN) => {
                self.only("PUT").and_then(|()| self.store_acl(kind, mode::CLONE, id))
            }
            (_, Some(_)) => Err(self.not_served()),
            ("PUT", None) => self.store_acl(kind, if rest.is_empty() { mode::CREATE } else { mode::UPDATE }, rest),
            ("GET" | "DELETE", None) if rest.is_empty() => Err(refusal(400, &format!("Missing {kind} ID"))),
            ("GET", None) if matches!(kind, kind::POLICY | kind::ROLE) && !is_uuid(rest) => Err(refusal(
                400,
                &format!("the ID of a {kind} is a UUID; to read one by its name, use {kind}/name/NAME"),
            )),
            ("GET", None) => read(rest, ""),
            ("DELETE", None) => {
                let mut changes = ConsulAclChanges::default();
                match kind {
                    kind::POLICY => changes.deleted_policies.push(rest.to_owned()),
                    kind::ROLE => changes.deleted_roles.push(rest.to_owned()),
                    kind::METHOD => changes.deleted_methods.push(rest.to_owned()),
                    kind::BINDING_RULE => changes.deleted_binding_rules.push(rest.to_owned()),
                    _ => changes.deleted_tokens.push(rest.to_owned()),
                }
                self.write_acls(mode::COPY, changes, ConsulRendering::True)
            }
            _ => Err(self.wrong_method("GET, PUT, DELETE")),
        }
    }

    /// Plans a write of the object in the body. `path_id` is empty for a creation.
    fn store_acl(&self, kind: &str, mode: &str, path_id: &str) -> PlanResult {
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
            kind::METHOD => changes.methods.push(auth::method(body)?),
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
        let arguments = ConsulAclWriteRequest::new(mode, changes, self.write());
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
