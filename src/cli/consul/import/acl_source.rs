//! Reads the policies, roles and tokens of Consul 1.7 to 1.22, and reports those that do not work as in Consul.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{SystemTime, UNIX_EPOCH};

use serde_json::Value;

use crate::api::acl::consul::check_template;
use crate::api::http::go_time_of;
use crate::base::ascii::path_segment;
use crate::cli::Failure;
use crate::state::acl::consul::ConsulRules;
use crate::wire::body::consul_acl::{
    ANONYMOUS_ACCESSOR, ConsulLink, ConsulNodeIdentity, ConsulPolicy, ConsulRole, ConsulServiceIdentity,
    ConsulTemplate, ConsulToken, HIDDEN_SECRET, MANAGEMENT_POLICY_ID,
};
use crate::wire::body::node::go_time_unix_nanos;

use super::acl::Object;
use super::compare::{Kind, Name};
use super::http::Consul;
use super::report::Report;
use super::survey::Source;
use super::{Fields, Run, auth_source, items, text};

const KEY_LISTS: &str = "A policy has the level list, so Consul's servers are taken to have acl.enable_key_list_policy, \
                         which holdfast lacks: tokens that may read keys can also list them here";
const UNREADABLE: &str = "holdfast cannot read the policy. Correct it in Consul, and import again.";
const DEPENDENT: &str = "This has a policy or role that is not copied, without which it might be allowed too much.";
const LEGACY: &str = "The token has rules of Consul's legacy API. Give it a policy instead, and import again.";
const IGNORED: &str = "The policy is copied, but these of its rules grant nothing in holdfast.";
const ELSEWHERE: &str = "This is copied, but is for other datacenters, and grants nothing here.";
const TEMPLATED: &str = "This is copied without its templated policy. Give it an ordinary policy, and import again.";
const OF_LOGIN: &str = "The token is copied, but global-management grants nothing to the token of a login.";
const RESTRICTED: &str = "The token is copied, but is no management token, because another of its policies restricts \
                          global-management. It keeps its access to keys, sessions, services and nodes.";

/// Returns one object, or `None` if it has been deleted or has expired since it was listed.
pub(super) fn read_one(consul: &Consul, kind: &str, id: &str) -> Result<Option<Value>, Failure> {
    let path = format!("acl/{kind}/{}", path_segment(id));
    match consul.try_get(&path)? {
        Ok(object) => Ok(Some(object)),
        Err(refusal) if matches!(refusal.status, 403 | 404) && refusal.text.contains("not found") => {
            // Consul has the same answer if the caller's own token is gone.
            consul.get("acl/token/self").map(|_| None)
        }
        Err(refusal) if refusal.status == 404 => Ok(None),
        Err(refusal) => Err(consul.refused(&path, &refusal)),
    }
}

/// Returns the objects to copy. `stored` has holdfast's tokens.
pub(super) fn read(
    run: &Run<'_>,
    source: &Source,
    stored: &BTreeMap<&str, &ConsulToken>,
    report: &mut Report,
) -> Result<Vec<Object>, Failure> {
    let consul = &run.consul;
    // In this order, every link is to an object that is read, or that has been deleted.
    let (tokens, roles, policies) = (consul.get("acl/tokens")?, consul.get("acl/roles")?, consul.get("acl/policies")?);
    run.progress.begin_objects("Reading Consul's policies and tokens", items(&policies).len() + items(&tokens).len());
    let mut reader = Reader::new(&source.datacenter, report);
    for listed in items(&policies) {
        if let Some(policy) = read_one(consul, "policy", text(listed, "ID"))? {
            reader.policy(&policy);
            // The level has a meaning only with that setting.
            if !source.is_server && text(&policy, "Rules").to_ascii_lowercase().contains("\"list\"") {
                reader.report.objection = Some(KEY_LISTS);
            }
        }
        run.progress.add(1);
    }
    items(&roles).iter().for_each(|role| reader.role(role));
    let of_logins = auth_source::read(consul, &reader.omitted, reader.report)?;
    reader.is_copied.extend(of_logins.iter().map(|object| (object.name(), true)));
    reader.objects.extend(of_logins);
    let now = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |it| it.as_nanos() as i64);
    for listed in items(&tokens) {
        let (accessor, created) = (text(listed, "AccessorID"), time(listed, "CreateTime")?);
        // Older versions list no secrets. A token never gets another one.
        let copied = stored.get(accessor).filter(|it| it.created_unix_nanos == created).map(|it| &*it.secret_id);
        match Some(text(listed, "SecretID")).filter(|it| !it.is_empty()).or(copied) {
            Some(secret) => reader.token(listed, secret, now)?,
            None if accessor.is_empty() => reader.report.omit(LEGACY, "a token without an accessor"),
            None => {
                let token = read_one(consul, "token", accessor)?;
                token.iter().try_for_each(|token| reader.token(token, text(token, "SecretID"), now))?;
            }
        }
        run.progress.add(1);
    }
    Ok(reader.objects)
}

/// Returns a time in nanoseconds since the Unix epoch, or 0 for none.
fn time(object: &Value, field: &str) -> Result<i64, Failure> {
    let nanos = match text(object, field) {
        "" => Some(0),
        time => go_time_of(time).and_then(|bytes| go_time_unix_nanos(&bytes)),
    };
    nanos.map(|it| it.max(0)).ok_or_else(|| Failure::Other(format!("one of Consul's tokens has an invalid {field}")))
}

fn texts(list: &Value) -> Vec<String> {
    items(list).iter().filter_map(Value::as_str).map(str::to_owned).collect()
}

/// Converts Consul's JSON. It takes the policies first, then the roles, then the tokens.
struct Reader<'a> {
    datacenter: &'a str,
    report: &'a mut Report,
    objects: Vec<Object>,
    /// The objects other than tokens that have been read, each with whether it is copied.
    is_copied: BTreeMap<Name, bool>,
    /// The kinds and names of the policies and roles that are not copied.
    omitted: Vec<(&'static str, String)>,
    management_roles: BTreeSet<String>,
    /// The policies and roles that keep a token from being a management token.
    restricting: BTreeSet<Name>,
}

impl<'a> Reader<'a> {
    fn new(datacenter: &'a str, report: &'a mut Report) -> Reader<'a> {
        Reader {
            datacenter,
            report,
            objects: Vec::new(),
            is_copied: BTreeMap::new(),
            omitted: Vec::new(),
            management_roles: BTreeSet::new(),
            restricting: BTreeSet::new(),
        }
    }

    fn is_elsewhere(&self, datacenters: &[String]) -> bool {
        !datacenters.is_empty() && datacenters.iter().all(|it| it != self.datacenter)
    }

    fn policy(&mut self, json: &Value) {
        let [id, name, description, rules] = ["ID", "Name", "Description", "Rules"].map(|it| text(json, it).to_owned());
        let (label, datacenters) = (format!("policy {name:?}"), texts(json.field("Datacenters")));
        let rules = if id == MANAGEMENT_POLICY_ID { String::new() } else { rules };
        let parsed = ConsulRules::parse(&rules);
        self.is_copied.insert(Name::of(Kind::Policy, &id), parsed.is_ok());
        self.omitted.extend(parsed.is_err().then(|| ("policy", name.clone())));
        match parsed {
            Err(why) => return self.report.omit(UNREADABLE, format_args!("{label}: {why}")),
            Ok(_) if self.is_elsewhere(&datacenters) => self.report.omit(ELSEWHERE, label),
            Ok(parsed) => {
                self.restricting.extend(parsed.restricts_management().then(|| Name::of(Kind::Policy, &id)));
                let ignored = parsed.ignored();
                if !ignored.is_empty() {
                    self.report.omit(IGNORED, format_args!("{label}: {}", ignored.join(", ")));
                }
            }
        }
        self.objects.push(Object::Policy(ConsulPolicy { id, name, description, rules, datacenters, ..<_>::default() }));
    }

    /// Returns the links to the objects that still exist, or `None` if one of them is not copied.
    fn links(&self, kind: Kind, list: &Value) -> Option<Vec<ConsulLink>> {
        let link = |id: &str| {
            let is_copied = self.is_copied.get(&Name::of(kind, id))?;
            Some(is_copied.then(|| ConsulLink { id: id.to_owned(), name: String::new() }))
        };
        items(list).iter().filter_map(|it| link(text(it, "ID"))).collect()
    }

    fn restricts(&self, kind: Kind, links: &[ConsulLink]) -> bool {
        links.iter().any(|link| self.restricting.contains(&Name::of(kind, &link.id)))
    }

    /// Returns the templated policies of a role or token.
    fn templates(&mut self, json: &Value, label: &str) -> Vec<ConsulTemplate> {
        let mut all = Vec::new();
        for it in items(json.field("TemplatedPolicies")) {
            let (template, variable) = (text(it, "TemplateName"), text(it.field("TemplateVariables"), "Name"));
            let (datacenters, label) = (texts(it.field("Datacenters")), format!("{label}: {template}"));
            if check_template(template, variable).is_err() {
                self.report.omit(TEMPLATED, label);
                continue;
            }
            if self.is_elsewhere(&datacenters) {
                self.report.omit(ELSEWHERE, label);
            }
            all.push(ConsulTemplate { template: template.to_owned(), variable: variable.to_owned(), datacenters });
        }
        all
    }

    /// Returns the identities of a role or token.
    fn identities(&mut self, json: &Value, label: &str) -> (Vec<ConsulServiceIdentity>, Vec<ConsulNodeIdentity>) {
        let service = |name: &str, it: &Value| ConsulServiceIdentity {
            service_name: name.to_owned(),
            datacenters: texts(it.field("Datacenters")),
        };
        let node =
            |name: &str, datacenter: &str| ConsulNodeIdentity { node_name: name.into(), datacenter: datacenter.into() };
        let services: Vec<_> =
            items(json.field("ServiceIdentities")).iter().map(|it| service(text(it, "ServiceName"), it)).collect();
        let nodes: Vec<_> = items(json.field("NodeIdentities"))
            .iter()
            .map(|it| node(text(it, "NodeName"), text(it, "Datacenter")))
            .collect();
        let of_services = services.iter().filter(|it| self.is_elsewhere(&it.datacenters)).map(|it| &it.service_name);
        let of_nodes = nodes.iter().filter(|it| it.datacenter != self.datacenter).map(|it| &it.node_name);
        for name in of_services.chain(of_nodes).collect::<Vec<_>>() {
            self.report.omit(ELSEWHERE, format_args!("the identity {name:?} of the {label}"));
        }
        (services, nodes)
    }

    fn role(&mut self, json: &Value) {
        let [id, name, description] = ["ID", "Name", "Description"].map(|it| text(json, it).to_owned());
        let (label, policies) = (format!("role {name:?}"), self.links(Kind::Policy, json.field("Policies")));
        self.is_copied.insert(Name::of(Kind::Role, &id), policies.is_some());
        self.omitted.extend(policies.is_none().then(|| ("role", name.clone())));
        let Some(policies) = policies else { return self.report.omit(DEPENDENT, label) };
        self.management_roles.extend(policies.iter().any(|it| it.id == MANAGEMENT_POLICY_ID).then(|| id.clone()));
        if self.restricts(Kind::Policy, &policies) {
            self.restricting.insert(Name::of(Kind::Role, &id));
        }
        let (service_identities, node_identities) = self.identities(json, &label);
        let templates = self.templates(json, &label);
        let role = ConsulRole {
            id,
            name,
            description,
            policies,
            service_identities,
            node_identities,
            templates,
            ..<_>::default()
        };
        self.objects.push(Object::Role(role));
    }

    fn token(&mut self, json: &Value, secret: &str, now_unix_nanos: i64) -> Result<(), Failure> {
        let (accessor, expires_unix_nanos) = (text(json, "AccessorID"), time(json, "ExpirationTime")?);
        let label = Name::of(Kind::Token, accessor).to_string();
        if ["", HIDDEN_SECRET].contains(&secret) {
            return Err(Failure::Other(format!("Consul hides the secret of the {label}: use a management token")));
        }
        match (self.links(Kind::Policy, json.field("Policies")), self.links(Kind::Role, json.field("Roles"))) {
            _ if (1..=now_unix_nanos).contains(&expires_unix_nanos) => {}
            (Some(policies), Some(roles)) => {
                let has_built_in = policies.iter().any(|it| it.id == MANAGEMENT_POLICY_ID)
                    || roles.iter().any(|it| self.management_roles.contains(&it.id));
                let is_restricted = self.restricts(Kind::Policy, &policies) || self.restricts(Kind::Role, &roles);
                let method = Name::of(Kind::Method, &text(json, "AuthMethod").to_ascii_lowercase());
                let auth_method = if self.is_copied.contains_key(&method) { text(json, "AuthMethod") } else { "" };
                let is_management =
                    has_built_in && !is_restricted && auth_method.is_empty() && accessor != ANONYMOUS_ACCESSOR;
                if !is_management && (*json.field("Legacy") == true || !text(json, "Rules").is_empty()) {
                    self.report.omit(LEGACY, label);
                    return Ok(());
                }
                if has_built_in && !auth_method.is_empty() {
                    self.report.omit(OF_LOGIN, &label);
                } else if has_built_in && is_restricted {
                    self.report.omit(RESTRICTED, &label);
                }
                self.report.management.extend(is_management.then(|| accessor.to_owned()));
                let (service_identities, node_identities) = self.identities(json, &label);
                let templates = self.templates(json, &label);
                self.objects.push(Object::Token(ConsulToken {
                    templates,
                    auth_method: auth_method.to_owned(),
                    accessor_id: accessor.to_owned(),
                    secret_id: secret.to_owned(),
                    description: text(json, "Description").to_owned(),
                    local: *json.field("Local") == true,
                    created_unix_nanos: time(json, "CreateTime")?,
                    policies,
                    roles,
                    service_identities,
                    node_identities,
                    expires_unix_nanos,
                    ..ConsulToken::default()
                }));
            }
            _ => self.report.omit(DEPENDENT, label),
        }
        Ok(())
    }
}
