//! The flags that give a role or a token its policies, roles, identities and templated policies.

use serde_json::{Value, json};

use crate::cli::Failure;
use crate::cli::consul::command::agent::Agent;
use crate::cli::consul::command::flags::Line;
use crate::cli::consul::items;

use super::Kind;

pub(super) const FLAGS: &str = "policy-id= policy-name= service-identity= node-identity= var=";
pub(super) const OF_CREATE: &str = "templated-policy=";
pub(super) const OF_UPDATE: &str = "append-templated-policy= replace-templated-policy=";
pub(super) const OF_TOKEN_UPDATE: &str = "append-policy-id= append-policy-name= append-role-id= append-role-name= \
    append-service-identity= append-node-identity= merge-policies merge-roles merge-service-identities \
    merge-node-identities";

const TEMPLATES: &str = "TemplatedPolicies";

/// Reads the items that the flags with a prefix name.
type ReadItems = fn(&Agent, &Line, &str) -> Result<Vec<Value>, Failure>;

/// Each list's field, the end of the name of its `-merge-` flag, and its reader.
const LISTS: [(&str, &str, ReadItems); 4] = [
    ("Policies", "policies", |agent, line, prefix| links(Kind::Policy, agent, line, prefix)),
    ("Roles", "roles", |agent, line, prefix| links(Kind::Role, agent, line, prefix)),
    ("ServiceIdentities", "service-identities", service_identities),
    ("NodeIdentities", "node-identities", node_identities),
];

pub(super) fn has_any(object: &Value) -> bool {
    LISTS.iter().map(|(field, ..)| *field).chain([TEMPLATES]).any(|field| !items(&object[field]).is_empty())
}

/// Applies the flags. Those of a role add to its lists, and those of a token replace them unless they say otherwise.
pub(super) fn edit(kind: Kind, object: &mut Value, agent: &Agent, line: &Line) -> Result<(), Failure> {
    for (field, name, read) in LISTS {
        let (given, appended) = (read(agent, line, "")?, read(agent, line, "append-")?);
        if !given.is_empty() && !appended.is_empty() {
            return Err(Failure::Usage(format!("Cannot combine the flags for {name} with their append- variants")));
        }
        // As in Consul, a token loses its identities to any update that does not merge or append them.
        let is_replaced = if field.ends_with("Identities") { appended.is_empty() } else { !given.is_empty() };
        let is_kept = kind == Kind::Role || line.is_on(&format!("merge-{name}")) || !is_replaced;
        let mut all = if is_kept { items(&object[field]).to_vec() } else { Vec::new() };
        for new in given.into_iter().chain(appended) {
            let has = |old: &Value, name: &str| new[name].is_null() || old[name] == new[name];
            all.retain(|old| {
                !["ID", "Name", "ServiceName", "NodeName", "Datacenter"].iter().all(|name| has(old, name))
            });
            all.push(new);
        }
        set(object, field, all);
    }
    let replacement = line.non_empty("replace-templated-policy");
    let added = line.non_empty("templated-policy").or(line.non_empty("append-templated-policy"));
    let mut all = match (replacement, added) {
        (Some(_), Some(_)) => {
            return Err(Failure::Usage("Cannot both append and replace templated policies".to_owned()));
        }
        (Some(_), None) => Vec::new(),
        (None, _) => items(&object[TEMPLATES]).to_vec(),
    };
    all.extend(replacement.or(added).map(|name| template(name, line)).transpose()?);
    set(object, TEMPLATES, all);
    Ok(())
}

/// Leaves out an empty list, whose field the server may not know.
fn set(object: &mut Value, field: &str, all: Vec<Value>) {
    if !all.is_empty() || !object[field].is_null() {
        object[field] = all.into();
    }
}

fn links(kind: Kind, agent: &Agent, line: &Line, prefix: &str) -> Result<Vec<Value>, Failure> {
    let word = kind.names()[0];
    let named = line.all(&format!("{prefix}{word}-name")).map(|name| Ok(json!({ "Name": name })));
    let with_ids =
        line.all(&format!("{prefix}{word}-id")).map(|start| Ok(json!({ "ID": kind.whole_id(agent, start)? })));
    named.chain(with_ids).collect()
}

fn malformed(flag: &str, form: &str) -> Failure {
    Failure::Usage(format!("Malformed -{flag} argument: write {form}"))
}

fn service_identities(_: &Agent, line: &Line, prefix: &str) -> Result<Vec<Value>, Failure> {
    let read = |text: &str| match Vec::from_iter(text.split(':'))[..] {
        [name] => Ok(json!({ "ServiceName": name })),
        [name, datacenters] => {
            Ok(json!({ "ServiceName": name, "Datacenters": Vec::from_iter(datacenters.split(',')) }))
        }
        _ => Err(malformed("service-identity", "NAME or NAME:DATACENTER,...")),
    };
    line.all(&format!("{prefix}service-identity")).map(read).collect()
}

fn node_identities(_: &Agent, line: &Line, prefix: &str) -> Result<Vec<Value>, Failure> {
    let read = |text: &str| match Vec::from_iter(text.split(':'))[..] {
        [name, datacenter] => Ok(json!({ "NodeName": name, "Datacenter": datacenter })),
        _ => Err(malformed("node-identity", "NAME:DATACENTER")),
    };
    line.all(&format!("{prefix}node-identity")).map(read).collect()
}

fn template(name: &str, line: &Line) -> Result<Value, Failure> {
    let mut template = json!({ "TemplateName": name });
    for variable in line.all("var") {
        let (name, value) = variable.split_once(':').ok_or_else(|| malformed("var", "NAME:VALUE"))?;
        template["TemplateVariables"][name] = value.into();
    }
    Ok(template)
}
