//! Renders Consul's ACL objects, and the errors of its ACL routes that clients recognize.

use std::collections::BTreeSet;

use ring::digest::{SHA256, digest};
use serde_json::{Value, json};

use crate::api::acl::consul::in_consuls_form;
use crate::api::http::ConsulRendering;
use crate::api::http::reply::{json_reply, text_reply};
use crate::wire::body::acl::AclTokenUpsertResponse;
use crate::wire::body::consul_acl::{
    ConsulAclResponse, ConsulAuthMethod, ConsulBindingRule, ConsulLink, ConsulNodeIdentity, ConsulPolicy, ConsulRole,
    ConsulServiceIdentity, ConsulTemplate, ConsulToken,
};
use crate::wire::body::node::go_time;
use crate::wire::class::ErrorKind;
use crate::wire::class::server::after_bootstrap_is_done;
use crate::wire::http::HttpReply;
use crate::wire::json::{go_duration_text, go_time_text, push_base64};

/// Renders the objects of a reply as a list, or the only one.
pub(in crate::api::http::consul) fn objects(
    kind: ConsulRendering,
    response: &ConsulAclResponse,
    pretty: bool,
) -> HttpReply {
    let is_list = kind == ConsulRendering::AclList;
    let policies = response.policies.iter().map(|one| policy(one, is_list));
    let all = policies.chain(response.roles.iter().map(role)).chain(response.tokens.iter().map(token));
    let all = all.chain(response.methods.iter().map(|one| method(one, is_list)));
    let mut texts = all.chain(response.binding_rules.iter().map(binding_rule)).map(|object| object.to_string());
    if is_list {
        return json_reply(200, format!("[{}]", texts.collect::<Vec<_>>().join(",")), pretty);
    }
    match texts.next() {
        Some(text) => json_reply(200, text, pretty),
        None if kind == ConsulRendering::AclToken => text_reply(403, "ACL not found"),
        None => text_reply(404, "Requested object does not exist: ACL not found"),
    }
}

/// Renders the token of a bootstrap. `ID` is the legacy name of its secret.
pub(in crate::api::http::consul) fn bootstrap(response: &AclTokenUpsertResponse) -> String {
    let created = response.tokens.first().map(in_consuls_form).unwrap_or_default();
    let mut object = token(&created);
    object["ID"] = created.secret_id.into();
    object.to_string()
}

/// Returns Consul's form of an error that holdfast's own ACL methods word otherwise.
pub(in crate::api::http::consul) fn error(text: &str) -> Option<HttpReply> {
    if ErrorKind::of_reply(text) == ErrorKind::AclDisabled {
        return Some(text_reply(401, text));
    }
    let index = after_bootstrap_is_done(text)?;
    Some(text_reply(403, &format!("Permission denied: ACL bootstrap no longer allowed{index}")))
}

fn policy(policy: &ConsulPolicy, is_in_list: bool) -> Value {
    let ConsulPolicy { id, name, description, rules, datacenters, create_index, modify_index } = policy;
    let object = json!({ "ID": id, "Name": name, "Description": description, "Rules": rules });
    let mut object = finished(object, [("Datacenters", json!(datacenters))], (*create_index, *modify_index));
    if let Some(fields) = object.as_object_mut().filter(|_| is_in_list) {
        fields.remove("Rules");
        fields.entry("Datacenters").or_insert(Value::Null);
    }
    object
}

fn role(role: &ConsulRole) -> Value {
    let object = json!({ "ID": role.id, "Name": role.name, "Description": role.description });
    let [services, nodes] = identities(&role.service_identities, &role.node_identities);
    let lists = [("Policies", links(&role.policies)), services, nodes, templates(&role.templates)];
    finished(object, lists, (role.create_index, role.modify_index))
}

fn token(token: &ConsulToken) -> Value {
    let time = |unix_nanos| Value::from(go_time_text(&go_time(unix_nanos).0));
    let object = json!({
        "AccessorID": token.accessor_id, "Description": token.description, "Local": token.local,
        "CreateTime": time(token.created_unix_nanos),
    });
    let [services, nodes] = identities(&token.service_identities, &token.node_identities);
    let lists = [
        ("Policies", links(&token.policies)),
        ("Roles", links(&token.roles)),
        services,
        nodes,
        templates(&token.templates),
    ];
    let mut object = finished(object, lists, (token.create_index, token.modify_index));
    if token.expires_unix_nanos != 0 {
        object["ExpirationTime"] = time(token.expires_unix_nanos);
    }
    with_texts(object, [("SecretID", &token.secret_id), ("AuthMethod", &token.auth_method)])
}

/// Adds to an object the texts that are not empty.
fn with_texts<const N: usize>(mut object: Value, texts: [(&str, &String); N]) -> Value {
    texts.into_iter().filter(|(_, text)| !text.is_empty()).for_each(|(name, text)| object[name] = text.as_str().into());
    object
}

fn method(method: &ConsulAuthMethod, is_in_list: bool) -> Value {
    let ConsulAuthMethod { name, display_name, description, token_locality, create_index, modify_index, .. } = method;
    let mut object = json!({ "Name": name, "Type": "jwt", "CreateIndex": create_index, "ModifyIndex": modify_index });
    if !is_in_list {
        object["Config"] = serde_json::from_str(&method.config).unwrap_or_default();
    }
    let ttl = Some(method.max_token_ttl_nanos).filter(|nanos| *nanos > 0).map(go_duration_text).unwrap_or_default();
    let texts = [("DisplayName", display_name), ("Description", description), ("TokenLocality", token_locality)];
    with_texts(with_texts(object, texts), [("MaxTokenTTL", &ttl)])
}

fn binding_rule(rule: &ConsulBindingRule) -> Value {
    let mut object = json!({
        "ID": rule.id, "Description": rule.description, "AuthMethod": rule.auth_method, "Selector": rule.selector,
        "BindType": rule.bind_type, "BindName": rule.bind_name, "CreateIndex": rule.create_index,
        "ModifyIndex": rule.modify_index,
    });
    if !rule.bind_variable.is_empty() {
        object["BindVars"] = json!({ "name": rule.bind_variable });
    }
    object
}

fn templates(all: &[ConsulTemplate]) -> (&'static str, Value) {
    let one = |ConsulTemplate { template, variable, datacenters }: &ConsulTemplate| {
        let mut object = json!({ "TemplateName": template });
        if !variable.is_empty() {
            object["TemplateVariables"] = json!({ "name": variable });
        }
        if !datacenters.is_empty() {
            object["Datacenters"] = json!(datacenters);
        }
        object
    };
    ("TemplatedPolicies", all.iter().map(one).collect())
}

fn links(links: &[ConsulLink]) -> Value {
    links.iter().map(|link| json!({ "ID": link.id, "Name": link.name })).collect()
}

fn identities(services: &[ConsulServiceIdentity], nodes: &[ConsulNodeIdentity]) -> [(&'static str, Value); 2] {
    // The identities of one service are shown as one, which is for all datacenters if any of them is.
    let service = |same: &[&ConsulServiceIdentity]| {
        let mut object = json!({ "ServiceName": same.first().map(|identity| &identity.service_name) });
        if same.iter().all(|identity| !identity.datacenters.is_empty()) {
            object["Datacenters"] = json!(BTreeSet::from_iter(same.iter().flat_map(|identity| &identity.datacenters)));
        }
        object
    };
    let mut services = Vec::from_iter(services);
    services.sort_by_key(|identity| &identity.service_name);
    let node = |it: &ConsulNodeIdentity| json!({ "NodeName": it.node_name, "Datacenter": it.datacenter });
    [
        ("ServiceIdentities", services.chunk_by(|a, b| a.service_name == b.service_name).map(service).collect()),
        ("NodeIdentities", nodes.iter().map(node).collect()),
    ]
}

/// Adds to an object the lists that are not empty, a hash of the result, and its CreateIndex and ModifyIndex.
fn finished<const N: usize>(mut object: Value, lists: [(&str, Value); N], (created, modified): (u64, u64)) -> Value {
    for (name, list) in lists {
        if list.as_array().is_some_and(|items| !items.is_empty()) {
            object[name] = list;
        }
    }
    let mut hash = String::new();
    push_base64(digest(&SHA256, object.to_string().as_bytes()).as_ref(), &mut hash);
    object["Hash"] = hash.into();
    object["CreateIndex"] = created.into();
    object["ModifyIndex"] = modified.into();
    object
}
