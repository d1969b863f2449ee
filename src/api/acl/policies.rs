//! Handlers that read, list, write and delete ACL policies.
//!
//! A caller may read the policies that its token holds, directly or through a role. Rules are validated on write and
//! returned in parsed form when a single policy is read. Source: Nomad `nomad/acl_endpoint.go`, `nomad/structs/acl.go`.

use std::collections::BTreeMap;

use crate::base::id::Index;
use crate::state::State;
use crate::state::acl::consul;
use crate::state::acl::rules::Rules;
use crate::state::weight::Weight;
use crate::wire::body::acl::{
    AclPolicy, AclPolicyListResponse, AclPolicyListStub, AclPolicySetResponse, SingleAclPolicyResponse,
};
use crate::wire::entry::Command;
use crate::wire::methods::{AclDeletePolicies, AclGetPolicies, AclGetPolicy, AclListPolicies, AclUpsertPolicies};
use crate::wire::msgpack::{Msg, Raw};

use super::{begin, watch_keys};
use crate::api::Ctx;
use crate::api::answer::{Call, HandlerResult, blocking, coded};
use crate::api::auth::access::{ANONYMOUS, Authorization, Identity};
use crate::api::list::page;
use crate::api::memory::check_list;
use crate::api::outcome::{Finish, Outcome};
use crate::api::var::check::errors;

/// The longest name of policies, roles and namespaces, bytes.
const MAX_NAME_BYTES: usize = 128;

/// The longest description of policies, roles and namespaces, bytes.
const MAX_DESCRIPTION_BYTES: usize = 256;

/// Maximum number of warnings in a reply, and of the paths that each names. A client session stores them.
const WARNINGS_MAX: usize = 10;
const NAMED_PATHS_MAX: usize = 3;

/// Maximum number of rules that a refusal shows.
const SHOWN_RULES_MAX: usize = 100;

/// Error for a write that names no policy.
const NONE_GIVEN: &str = "must specify as least one policy";

/// Whether a text may name a policy, a role or a namespace: `^[a-zA-Z0-9-]{1,128}$`.
pub(in crate::api) fn is_name(text: &str) -> bool {
    (1..=MAX_NAME_BYTES).contains(&text.len()) && text.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-')
}

/// Returns the validation error for a description, if any.
pub(in crate::api) fn description_error(text: &str) -> Option<String> {
    (text.len() > MAX_DESCRIPTION_BYTES).then(|| format!("description longer than {MAX_DESCRIPTION_BYTES}"))
}

pub(in crate::api) fn upsert(request: &Call<'_, AclUpsertPolicies>, state: &State, ctx: &Ctx) -> HandlerResult {
    let (args, access) = begin(request, state, ctx, |args| &args.write.auth_token)?;
    access.require_management()?;
    if args.policies.is_empty() {
        return Err(coded(400, NONE_GIVEN));
    }
    let mut warnings = Vec::new();
    for (nth, policy) in args.policies.iter().enumerate() {
        let rules = validated(policy, ctx)
            .map_err(|faults| coded(400, format_args!("policy {nth} invalid: {}", errors(&faults))))?;
        warnings.extend(check_lost_keys(&policy.name, &rules, state, ctx).map_err(|why| coded(400, why))?);
    }
    warnings.truncate(WARNINGS_MAX);
    let finish = if warnings.is_empty() { Finish::WriteMeta } else { Finish::Warnings(warnings) };
    Ok(Outcome::Propose { command: Command::AclUpsertPolicies { policies: args.policies }, finish })
}

/// Compares the new rules of a policy with the stored ones. Returns a warning if the policy loses rules for keys.
///
/// # Errors
/// The policy would lose a deny. The text shows the block to add.
fn check_lost_keys(name: &str, rules: &Rules, state: &State, ctx: &Ctx) -> Result<Option<String>, String> {
    const CAUSE: &str = "only a keys block covers them";
    let Some(stored) = state.policy(name).filter(|_| !state.variables_cover_keys()) else { return Ok(None) };
    let lost = stored.rules.keys_lost_to(rules, &ctx.server.consul_namespace);
    let count = lost.paths().len();
    if lost.has_deny() {
        let blocks = lost.blocks(SHOWN_RULES_MAX);
        let rest = match count.saturating_sub(SHOWN_RULES_MAX) {
            0 => String::new(),
            more => format!("\"holdfast acl policy info {name}\" shows {more} more rules. "),
        };
        return Err(format!(
            "the policy {name} would lose a deny on Consul's keys, because {CAUSE}. Add this block, or at least its \
             denies:\n{blocks}{rest}To drop a deny, delete the policy first. Nothing was changed"
        ));
    }
    let mut paths: Vec<_> = lost.paths().take(NAMED_PATHS_MAX).map(|path| format!("\"{path:.64}\"")).collect();
    paths.extend((count > NAMED_PATHS_MAX).then(|| format!("{} more", count - NAMED_PATHS_MAX)));
    Ok((count > 0).then(|| {
        let paths = paths.join(", ");
        format!("the policy {name} has lost its rules for Consul's keys {paths}; {CAUSE}, so add one if it needs them")
    }))
}

/// The start of the error for a policy of Consul's.
const IN_CONSULS_LANGUAGE: &str = "they are in Consul's language, which only Consul's /v1/acl/policy takes";

/// Returns the rules of a policy, or all its validation errors in the order in which Nomad checks.
fn validated(policy: &AclPolicy, ctx: &Ctx) -> Result<Rules, Vec<String>> {
    let mut faults = Vec::new();
    if !is_name(&policy.name) {
        faults.push(format!("invalid name '{}'", policy.name.chars().take(2 * MAX_NAME_BYTES).collect::<String>()));
    }
    let rules = Rules::parse(&policy.rules).map_err(|why| {
        let why = consul::equivalent(&policy.rules, &ctx.server.consul_namespace)
            .map_or(why, |rules| format!("{IN_CONSULS_LANGUAGE}; the equivalent is:\n{rules}"));
        faults.push(format!("failed to parse rules: {why}"));
    });
    faults.extend(description_error(&policy.description));
    faults.extend(job_faults(&policy.job_acl));
    rules.ok().filter(|_| faults.is_empty()).ok_or(faults)
}

/// Validates the job that a policy is attached to. The attachment is stored and returned, but has no effect.
fn job_faults(job: &Raw) -> Vec<String> {
    if job.is_nil() {
        return Vec::new();
    }
    let Ok(job) = BTreeMap::<String, String>::from_bytes(&job.0) else {
        return vec!["job ACL is not a map of strings".to_owned()];
    };
    let is_set = |key| job.get(key).is_some_and(|value| !value.is_empty());
    let needs = |what, of: &str, missing| (is_set(what) && !is_set(missing)).then(|| of.to_owned());
    [
        needs("JobID", "namespace must be set to set job ID", "Namespace"),
        needs("Group", "job ID must be set to set group", "JobID"),
        needs("Task", "group must be set to set task", "Group"),
    ]
    .into_iter()
    .flatten()
    .collect()
}

/// ACL.DeletePolicies. Policies that do not exist are ignored.
pub(in crate::api) fn delete(request: &Call<'_, AclDeletePolicies>, state: &State, ctx: &Ctx) -> HandlerResult {
    let (args, access) = begin(request, state, ctx, |args| &args.write.auth_token)?;
    access.require_management()?;
    if args.names.is_empty() {
        return Err(coded(400, NONE_GIVEN));
    }
    Ok(Outcome::Propose { command: Command::AclDeletePolicies { names: args.names }, finish: Finish::WriteMeta })
}

/// The policies that a caller may read.
struct ReadablePolicies<'a> {
    all: bool,
    /// Sorted.
    names: Vec<&'a str>,
}

impl<'a> ReadablePolicies<'a> {
    fn by(access: &'a Authorization, state: &'a State) -> ReadablePolicies<'a> {
        ReadablePolicies { all: access.acl.management, names: access.policy_names(state) }
    }

    fn has(&self, name: &str) -> bool {
        self.all || self.names.binary_search(&name).is_ok()
    }
}

/// ACL.ListPolicies: the caller's own, or all for management.
pub(in crate::api) fn list(request: &Call<'_, AclListPolicies>, state: &State, ctx: &Ctx) -> HandlerResult {
    let (args, access) = begin(request, state, ctx, |args| &args.query.auth_token)?;
    access.require(!matches!(access.identity, Identity::Node(_)))?;
    let held = ReadablePolicies::by(&access, state);
    let filter = page::filter(&args.query, ctx)?;
    blocking(request, ctx, &args.query, state.policies_index().max(access.changed_at(state)), watch_keys, |mut meta| {
        let rows = state.policies_in(&page::span(&args.query)).map(|policy| &policy.body);
        let is_visible = |name: &str| held.has(name);
        let (policies, next) = page::by_key(&args.query, filter.as_ref(), rows, |policy| &policy.name, is_visible)?;
        meta.next_token = next;
        check_list(policies.iter().map(|row| row.description.len() + row.job_acl.0.len()), state, ctx)?;
        Ok(request.reply(&AclPolicyListResponse { policies: policies.into_iter().map(stub).collect(), meta }))
    })
}

fn stub(policy: &AclPolicy) -> AclPolicyListStub {
    AclPolicyListStub {
        name: policy.name.clone(),
        description: policy.description.clone(),
        job_acl: policy.job_acl.clone(),
        hash: policy.hash.clone(),
        create_index: policy.create_index,
        modify_index: policy.modify_index,
    }
}

/// ACL.GetPolicy. Every caller may read the policy `anonymous`.
pub(in crate::api) fn get(request: &Call<'_, AclGetPolicy>, state: &State, ctx: &Ctx) -> HandlerResult {
    let (args, access) = begin(request, state, ctx, |args| &args.query.auth_token)?;
    access.require(args.name == ANONYMOUS || ReadablePolicies::by(&access, state).has(&args.name))?;
    let policy = state.policy(&args.name);
    let index = policy.map_or(state.policies_index(), |policy| Index(policy.body.modify_index));
    blocking(request, ctx, &args.query, index, watch_keys, |meta| {
        let policy = policy
            .map(|policy| AclPolicy { rules_json: policy.rules.to_rules_json(), ..AclPolicy::clone(&policy.body) });
        Ok(request.reply(&SingleAclPolicyResponse { policy, meta }))
    })
}

/// ACL.GetPolicies, which agents resolve their callers' tokens with.
pub(in crate::api) fn get_set(request: &Call<'_, AclGetPolicies>, state: &State, ctx: &Ctx) -> HandlerResult {
    let (args, access) = begin(request, state, ctx, |args| &args.query.auth_token)?;
    access.require(!matches!(access.identity, Identity::Node(_)))?;
    let held = ReadablePolicies::by(&access, state);
    access.require(args.names.iter().all(|name| held.has(name)))?;
    blocking(request, ctx, &args.query, state.policies_index(), watch_keys, |meta| {
        let policies = args.names.iter().filter_map(|name| state.policy(name));
        check_list(policies.clone().map(|row| row.weight()), state, ctx)?;
        let policies = policies.map(|policy| (policy.body.name.clone(), policy.body.clone())).collect();
        Ok(request.reply(&AclPolicySetResponse { policies, meta }))
    })
}
