//! Checks that both clusters show everything to the import, and finds the settings and features that do not carry over.

use serde_json::Value;

use crate::cli::Failure;
use crate::wire::body::consul_acl::MANAGEMENT_POLICY_ID;
use crate::wire::body::kv::DEFAULT_VALUE_BYTES;
use crate::wire::body::query::GenericRequest;
use crate::wire::methods::{self};

use super::acl_source::read_one;
use super::http::{Consul, Refusal};
use super::report::Report;
use super::{Fields, Run, items, text};

const SESSIONS: &str = "Sessions and their locks do not move. Programs that write keys or hold locks must move \
                        together, or there would be two leaders: stop them all, import once more, and then switch \
                        their machines.";
const DATACENTERS: &str = "Each datacenter needs a holdfast cluster and an import of its own. Link the clusters with \
                           \"holdfast site invite\" and \"holdfast site link\".";
const NO_ACLS: &str = "The holdfast servers have no ACLs, so no token protects the keys. Set acl.enabled on all of \
                       them, and import again.";
const UNREPLICATED: &str = "This datacenter is not known to replicate tokens, so it may list only its local ones. Set \
                            acl.enable_token_replication in Consul, and import again from a server.";
const KEY_LISTS: &str = "Consul has acl.enable_key_list_policy, which holdfast lacks, so tokens that may read keys can \
                         also list them here";
const FROM_CLIENT: &str = "This agent is a client, which does not know the settings that Consul's servers enforce, so the \
                           stricter values are assumed. That includes acl.enable_key_list_policy, which holdfast lacks: \
                           tokens that may read keys can also list them here. In a secondary datacenter, global tokens \
                           may be missing. To be sure, set CONSUL_HTTP_ADDR to a \
                           server, and import again.";
const UNREAD: &str = "Consul has refused this list, so the report may lack objects that are not copied. Import again.";

/// The lists of features that holdfast lacks: the path, the name of an item, the field that identifies it, the meaning.
const FEATURES: [[&str; 4]; 4] = [
    [
        "connect/intentions",
        "intention for",
        "DestinationName",
        "holdfast has no service mesh, and enforces no intention.",
    ],
    ["config/service-resolver", "resolver", "Name", "holdfast has no service mesh, and no configuration entries."],
    ["namespaces", "namespace", "Name", "holdfast takes only the default namespace of Consul Enterprise."],
    ["partitions", "partition", "Name", "holdfast takes only the default partition of Consul Enterprise."],
];

/// The Consul cluster, as its agent describes it.
pub(super) struct Source {
    pub(super) version: String,
    pub(super) datacenter: String,
    /// The raft IDs of the servers, which tell the cluster from another one with the same datacenter.
    pub(super) servers: Vec<String>,
    pub(super) has_acls: bool,
    /// Whether the agent is a server. Only the servers' settings for ACLs are enforced, and a client's may differ.
    pub(super) is_server: bool,
    /// Whether the default policy is `allow`, if a server tells.
    allows_by_default: Option<bool>,
    lacks_global_tokens: bool,
    /// Whether listing keys needs more than the permission to read them.
    guards_key_lists: bool,
}

impl Source {
    /// Fails unless Consul answers, and shows everything to the token.
    pub(super) fn read(consul: &Consul) -> Result<Source, Failure> {
        let agent = consul.try_get("agent/self")?.map_err(|refusal| match refusal.status {
            403 => not_management(&format!("{} answers: {}", consul.address, refusal.text)),
            _ => consul.refused("agent/self", &refusal),
        })?;
        let (config, debug, address) = (agent.field("Config"), agent.field("DebugConfig"), &consul.address);
        let (version, datacenter) = (text(config, "Version").to_owned(), text(config, "Datacenter").to_owned());
        if version.contains("holdfast") || datacenter.is_empty() {
            let who = if datacenter.is_empty() { "another program" } else { "holdfast itself" };
            let remedy = "set CONSUL_HTTP_ADDR to a machine that still runs Consul";
            return Err(Failure::Usage(format!("{who} answers at {address}: {remedy}")));
        }
        let has_acls = match consul.try_get("acl/token/self")? {
            Ok(token) => require_management(consul, &token).map(|()| true)?,
            Err(refusal) if refusal.status == 401 => require_no_acls(consul).map(|()| false)?,
            Err(refusal) if matches!(refusal.status, 400 | 403) => return Err(not_management(&refusal.text)),
            Err(refusal) => return Err(consul.refused("acl/token/self", &refusal)),
        };
        let policy = [debug, debug.field("ACLResolverSettings")]
            .into_iter()
            .find_map(|it| it.field("ACLDefaultPolicy").as_str());
        let is_secondary = !["", &datacenter].contains(&text(debug, "PrimaryDatacenter"));
        let is_server = *config.field("Server") == true;
        let lacks_global_tokens =
            has_acls && is_secondary && !(is_server && *debug.field("ACLTokenReplication") == true);
        Ok(Source {
            version,
            datacenter,
            servers: servers(consul)?,
            has_acls,
            is_server,
            allows_by_default: policy.filter(|_| is_server).map(|it| it == "allow"),
            lacks_global_tokens,
            guards_key_lists: has_acls && *debug.field("ACLEnableKeyListPolicy") == true,
        })
    }
}

fn servers(consul: &Consul) -> Result<Vec<String>, Failure> {
    const PATH: &str = "operator/raft/configuration";
    let raft = consul.get(PATH)?;
    let ids = items(raft.field("Servers")).iter().flat_map(|server| text(server, "ID").split_whitespace());
    let mut ids: Vec<String> = ids.map(str::to_owned).collect();
    if ids.is_empty() {
        return Err(Failure::Other(format!("Consul at {} names no server in /v1/{PATH}", consul.address)));
    }
    ids.sort();
    Ok(ids)
}

fn not_management(why: &str) -> Failure {
    Failure::Usage(format!(
        "Consul hides from its lists what a token may not read, so the import needs a management token in \
         CONSUL_HTTP_TOKEN or CONSUL_HTTP_TOKEN_FILE ({why})"
    ))
}

/// Fails unless a token has the management policy, and no other one that may take something away from it.
fn require_management(consul: &Consul, token: &Value) -> Result<(), Failure> {
    let mut links = items(token.field("Policies")).to_vec();
    for role in items(token.field("Roles")) {
        links.extend(
            read_one(consul, "role", text(role, "ID"))?.iter().flat_map(|it| items(it.field("Policies"))).cloned(),
        );
    }
    if links.iter().all(|link| *link.field("ID") != MANAGEMENT_POLICY_ID) {
        return Err(not_management("this one lacks the policy global-management"));
    }
    for link in links.iter().filter(|link| *link.field("ID") != MANAGEMENT_POLICY_ID) {
        let policy = read_one(consul, "policy", text(link, "ID"))?.unwrap_or_default();
        if text(&policy, "Rules").to_ascii_lowercase().contains("deny") {
            return Err(not_management(&format!(
                "this one also has the policy {:?}, which denies",
                text(link, "Name")
            )));
        }
    }
    Ok(())
}

/// Fails if only the agent has no ACLs. The servers then still filter its lists.
fn require_no_acls(consul: &Consul) -> Result<(), Failure> {
    let members = consul.get("agent/members")?;
    let has_acls = |tags: &Value| *tags.field("role") == "consul" && !["", "0"].contains(&text(tags, "acls"));
    if items(&members).iter().any(|member| *member.field("Status") == 1 && has_acls(member.field("Tags"))) {
        let why = "Consul's servers have ACLs, but this agent has none: set CONSUL_HTTP_ADDR to a server";
        return Err(Failure::Usage(why.to_owned()));
    }
    Ok(())
}

/// The settings of the holdfast server that answers.
pub(super) struct Target {
    pub(super) has_acls: bool,
    pub(super) value_bytes_max: usize,
    datacenter: String,
    allows_by_default: bool,
}

impl Target {
    /// Fails unless a server answers, and shows everything to the token.
    pub(super) fn read(run: &Run<'_>) -> Result<Target, Failure> {
        let request = GenericRequest { query: run.context.fresh_query() };
        let reply = run.client.invoke(methods::AgentSelf, &request)?;
        let config: Value = serde_json::from_str(&reply.config_json).unwrap_or_default();
        if config["Server"]["Enabled"] != true {
            let why = "the import needs the settings of a server, and an agent or relay answers: see --address";
            return Err(Failure::Usage(why.to_owned()));
        }
        let has_acls = config["ACL"]["Enabled"] == true;
        if has_acls {
            let reply = run.client.invoke(methods::AclWhoAmI, &request)?;
            if reply.identity.and_then(|it| it.acl_token).is_none_or(|token| token.kind != "management") {
                let why = "the import needs one of holdfast's management tokens: see --token-file and HOLDFAST_TOKEN";
                return Err(Failure::Usage(why.to_owned()));
            }
        }
        let own = &config["Holdfast"];
        Ok(Target {
            has_acls,
            value_bytes_max: own["ConsulMaxValueSize"].as_u64().map_or(DEFAULT_VALUE_BYTES, |bytes| bytes as usize),
            datacenter: text(&config, "Datacenter").to_owned(),
            allows_by_default: own["ConsulDefaultPolicy"] == "allow",
        })
    }
}

/// Reports the settings that the move needs.
pub(super) fn advise(source: &Source, target: &Target, report: &mut Report) {
    if source.guards_key_lists {
        report.objection = Some(KEY_LISTS);
        report.advice.push(format!("{KEY_LISTS}."));
    }
    if source.has_acls && !source.is_server {
        report.advice.push(FROM_CLIENT.to_owned());
    }
    let (theirs, ours) = (&source.datacenter, &target.datacenter);
    if theirs != ours {
        report.advice.push(format!(
            "Consul's datacenter is {theirs:?}, and the servers' is {ours:?}. Set datacenter = {theirs:?} on all \
             servers. Otherwise, requests and DNS names with that datacenter fail."
        ));
    }
    let advice = match (source.has_acls, target.has_acls, source.allows_by_default) {
        (true, false, _) => return report.omit(NO_ACLS, "all policies, roles and tokens"),
        (false, true, _) => {
            "Consul has no ACLs. Let the programs on each machine keep their access to keys and sessions: create the \
             agents' token with \"holdfast join-token --agent --consul-keys\"."
        }
        (true, true, Some(true)) if !target.allows_by_default => {
            "Consul's default policy is allow. Set consul.default_policy = \"allow\" on all servers. Otherwise, \
             callers lose whatever no rule grants them."
        }
        (true, true, Some(false)) if target.allows_by_default => {
            "Consul's default policy is deny. Set consul.default_policy = \"deny\" on all servers. Otherwise, callers \
             gain whatever no rule denies them."
        }
        (true, true, None) if target.allows_by_default => {
            "Consul's default policy is unknown, so it is taken to be deny. Set consul.default_policy = \"deny\" on all \
             servers, unless Consul's servers allow by default. Otherwise, callers gain whatever no rule denies them."
        }
        (true, true, None) => {
            "Consul's default policy is unknown, so it is taken to be deny, as it is here. If Consul's servers allow by \
             default, callers lose whatever no rule grants them."
        }
        _ => return,
    };
    report.advice.push(advice.to_owned());
}

/// Returns a list, or `None` if Consul refuses it. Reports a refusal, unless Consul only lacks the feature.
pub(super) fn optional_list(consul: &Consul, path: &str, report: &mut Report) -> Result<Option<Value>, Failure> {
    let answer = consul.try_get(path)?.map_err(|Refusal { status, text }| {
        // A version or an edition may lack the feature, and ACLs or the service mesh may be off.
        if !matches!(status, 400 | 401 | 404 | 405 | 501) && !text.contains("must be enabled") {
            report.omit(UNREAD, format_args!("/v1/{path}: status {status}: {text}"));
        }
    });
    Ok(answer.ok())
}

/// Reports the sessions, and the features in use that holdfast lacks.
pub(super) fn find_omissions(consul: &Consul, source: &Source, report: &mut Report) -> Result<(), Failure> {
    // The ID of a session lets its reader renew or end it.
    for session in items(&consul.get("session/list")?) {
        report.omit(SESSIONS, format_args!("session {:?} on {:?}", text(session, "Name"), text(session, "Node")));
    }
    for name in items(&consul.get("catalog/datacenters")?).iter().filter(|name| **name != *source.datacenter) {
        report.omit(DATACENTERS, format_args!("datacenter {name}"));
    }
    if source.lacks_global_tokens {
        report.omit(UNREPLICATED, "the global tokens");
    }
    for [path, word, field, meaning] in FEATURES {
        let list = optional_list(consul, path, report)?.unwrap_or_default();
        let is_builtin = |item: &Value| matches!(path, "namespaces" | "partitions") && *item.field(field) == "default";
        for item in items(&list).iter().filter(|item| !is_builtin(item)) {
            report.omit(meaning, format_args!("{word} {:?}", text(item, field)));
        }
    }
    Ok(())
}
