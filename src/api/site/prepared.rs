//! Handlers that store and show Consul's prepared queries, and the rules for finding one. The catalog executes it.

use std::borrow::Cow;

use serde_json::{Value, json};

use crate::api::Ctx;
use crate::api::answer::{Call, HandlerError, HandlerResult, blocking, coded};
use crate::api::auth::access::{Authorization, consul_access};
use crate::api::auth::secrets::secret_uuid;
use crate::api::outcome::{Finish, Outcome, ReplyResult};
use crate::api::service::catalog::json_reply;
use crate::base::uuid::is_uuid;
use crate::state::State;
use crate::state::watch::WatchKey;
use crate::wire::body::query::WriteMeta;
use crate::wire::body::site::prepared::{QueryApplyRequest, QueryApplyResponse, action};
use crate::wire::entry::Command;
use crate::wire::entry::prepared::PreparedQuery;
use crate::wire::methods::{QueryApply, QueryRead};
use crate::wire::msgpack::Msg;

/// Consul's text for a name that no query has.
pub(in crate::api) const NOT_FOUND: &str = "Query not found";
/// Maximum length of a name in bytes, which is that of one in DNS.
pub(in crate::api) const NAME_BYTES_MAX: usize = 253;
/// Maximum size of an encoded query, in bytes.
const QUERY_BYTES_MAX: usize = 2 * 1024;
/// The variables of a template.
const VARIABLES: [&str; 3] = ["${name.full}", "${name.prefix}", "${name.suffix}"];

/// Checks a query that is to be stored.
///
/// # Errors
/// Names the field that is wrong.
pub(crate) fn check(query: &PreparedQuery) -> Result<(), String> {
    if query.service.is_empty() {
        return Err("Must provide a Service name to query".to_owned());
    }
    if query.name.len() > NAME_BYTES_MAX || query.to_bytes().len() > QUERY_BYTES_MAX {
        return Err(format!("a query has at most {QUERY_BYTES_MAX} bytes, and its Name {NAME_BYTES_MAX}"));
    }
    if !query.ttl.is_empty() && ttl_seconds(query).is_none() {
        return Err("DNS.TTL must be a duration such as \"10s\", and not negative".to_owned());
    }
    let fields =
        [("Service", std::slice::from_ref(&query.service)), ("Tags", &query.tags), ("Datacenters", &query.sites)];
    let is_unknown = |text: &String| query.is_template && filled(text, ["", "", ""]).contains("${");
    match fields.iter().find(|(_, texts)| texts.iter().any(is_unknown)) {
        Some((field, _)) => Err(format!("{field}: a template can have only {}", VARIABLES.join(", "))),
        None => Ok(()),
    }
}

/// Returns the TTL of a query's DNS answers, if it has one.
pub(in crate::api) fn ttl_seconds(query: &PreparedQuery) -> Option<u32> {
    let nanos = u64::try_from(crate::api::http::go_duration(&query.ttl)?).ok()?;
    Some(u32::try_from(nanos / 1_000_000_000).unwrap_or(u32::MAX).min(i32::MAX.unsigned_abs()))
}

/// Replaces the [`VARIABLES`] in one pass, so that a value stays text.
fn filled(text: &str, values: [&str; 3]) -> String {
    let mut parts = text.split("${");
    let mut whole = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let mut known = VARIABLES.iter().zip(values);
        let found = known.find_map(|(name, value)| Some([value, part.strip_prefix(&name[2..])?]));
        whole.extend(found.unwrap_or(["${", part]));
    }
    whole
}

/// Returns the query that an ID or a name stands for, with its template filled in.
pub(in crate::api) fn resolve<'a>(asked: &str, state: &'a State) -> Option<Cow<'a, PreparedQuery>> {
    let lower = Some(asked).filter(|it| (1..=NAME_BYTES_MAX).contains(&it.len()))?.to_ascii_lowercase();
    let query = match state.prepared_query(&lower) {
        // A template is found only by a name.
        Some(query) => Some(query).filter(|query| !query.is_template)?,
        None => state.prepared_query_for(&lower)?,
    };
    if !query.is_template {
        return Some(Cow::Borrowed(query));
    }
    let values = [asked, &query.name, asked.get(query.name.len()..)?];
    let fill = |texts: &[String]| texts.iter().map(|text| filled(text, values)).collect();
    let (tags, sites) = (fill(&query.tags), fill(&query.sites));
    Some(Cow::Owned(PreparedQuery { service: filled(&query.service, values), tags, sites, ..query.clone() }))
}

/// Holdfast.QueryApply.
pub(in crate::api) fn apply(request: &Call<'_, QueryApply>, state: &State, ctx: &Ctx) -> HandlerResult {
    let QueryApplyRequest { action, mut query, write } = request.arguments()?;
    let access = consul_access(&write.auth_token, state, ctx)?;
    query.id.make_ascii_lowercase();
    let old = state.prepared_query(&query.id);
    match &*action {
        action::CREATE if query.id.is_empty() => query.id = secret_uuid(ctx, 0),
        action::CREATE => return Err(coded(400, "ID must be empty when creating a new prepared query")),
        action::UPDATE | action::DELETE if old.is_some() => {}
        action::UPDATE | action::DELETE => return Err(coded(404, "Cannot modify non-existent prepared query")),
        action::IMPORT if is_uuid(&query.id) => access.require_management()?,
        _ => return Err(coded(400, "the action is unknown, or the ID is no UUID")),
    }
    access.require(old.is_none_or(|old| access.acl.writes_query(&old.name)))?;
    let reply = QueryApplyResponse { id: query.id.clone(), meta: WriteMeta { index: state.queries_index().0 } };
    let command = if action == action::DELETE {
        Command::QueryDelete { id: query.id }
    } else {
        access.require(access.acl.writes_query(&query.name))?;
        if query.name.is_empty() && !query.is_template {
            return Err(coded(400, "a query needs a Name, unless it is a template"));
        }
        check(&query).map_err(|why| coded(400, why))?;
        let is_namesake = |other: &PreparedQuery| other.id != query.id && other.name.eq_ignore_ascii_case(&query.name);
        if state.prepared_query_for(&query.name.to_ascii_lowercase()).is_some_and(is_namesake) {
            return Err(coded(400, "another prepared query has this name"));
        }
        let query = Box::new(PreparedQuery { create_index: 0, modify_index: 0, ..query });
        Command::QuerySet { query, replaces: old.map_or(0, |old| old.modify_index) }
    };
    Ok(Outcome::Propose { command, finish: Finish::Decided(ReplyResult::Body(reply.to_shared())) })
}

/// Holdfast.QueryRead.
pub(in crate::api) fn read(request: &Call<'_, QueryRead>, state: &State, ctx: &Ctx) -> HandlerResult {
    let args = request.arguments()?;
    let access = consul_access(&args.query.auth_token, state, ctx)?;
    let index = state.queries_index().max(access.changed_at(state));
    blocking(
        request,
        ctx,
        &args.query,
        index,
        || vec![WatchKey::queries()],
        |meta| {
            let (brackets, queries) = match (args.explains, &*args.id) {
                (false, "") => {
                    let is_listed = |it: &&PreparedQuery| access.acl.reads_query(&it.name);
                    (["[", "]"], state.prepared_queries().filter(is_listed).map(Cow::Borrowed).collect())
                }
                (false, id) => {
                    let found = state.prepared_query(&id.to_ascii_lowercase()).map(Cow::Borrowed);
                    (["[", "]"], vec![readable(found, &access)?])
                }
                (true, name) => (["{\"Query\":", "}"], vec![readable(resolve(name, state), &access)?]),
            };
            json_reply(
                ("JSON", &meta, None),
                brackets,
                queries,
                |it, out| _ = out.raw(&to_json(&it).to_string()),
                (state, ctx),
            )
        },
    )
}

fn readable<'a>(
    found: Option<Cow<'a, PreparedQuery>>,
    access: &Authorization,
) -> Result<Cow<'a, PreparedQuery>, HandlerError> {
    let query = found.ok_or_else(|| coded(404, NOT_FOUND))?;
    access.require(access.acl.reads_query(&query.name))?;
    Ok(query)
}

/// Returns a query as Consul shows it, with the fields that are not served too.
fn to_json(query: &PreparedQuery) -> Value {
    let list = |texts: &[String]| if texts.is_empty() { Value::Null } else { json!(texts) };
    json!({
        "ID": query.id, "Name": query.name, "Session": "", "Token": "",
        "Template": {
            "Type": if query.is_template { "name_prefix_match" } else { "" }, "Regexp": "", "RemoveEmptyTags": false,
        },
        "Service": {
            "Service": query.service, "SamenessGroup": "",
            "Failover": { "NearestN": query.nearest, "Datacenters": list(&query.sites), "Targets": null },
            "OnlyPassing": query.only_passing, "IgnoreCheckIDs": null, "Near": "", "Tags": list(&query.tags),
            "NodeMeta": null, "ServiceMeta": null, "Connect": false, "Peer": "",
        },
        "DNS": { "TTL": query.ttl },
        "CreateIndex": query.create_index, "ModifyIndex": query.modify_index,
    })
}
