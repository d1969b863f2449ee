//! Compares and copies the prepared queries, which keep their IDs.
//!
//! Both clusters describe them in Consul's JSON, so one function reads both. An import of a query has no check-and-set,
//! so the queries are read again just before they are changed.

use serde_json::{Value, json};

use crate::api::http::read_query;
use crate::cli::Failure;
use crate::client;
use crate::wire::body::site::prepared::{QueryApplyRequest, QueryReadRequest, action};
use crate::wire::class::ErrorKind;
use crate::wire::entry::prepared::PreparedQuery;
use crate::wire::methods::{self};

use super::compare::{Change, Comparison, Inventory, Kind, Name, Plan, Stored, sum_after};
use super::record::{Journal, Part};
use super::report::Report;
use super::survey::optional_list;
use super::{Run, changed_meanwhile, items, rejection, text};

const UNFIT: &str = "holdfast cannot store this prepared query, so its name does not resolve. Create it without the \
                     part that is named.";
const OLD_SERVERS: &str = "These servers have no prepared queries. Upgrade them, and import again.";

/// Returns the words for a query in the report.
fn label(id: &str, name: &str) -> String {
    format!("prepared query {:?}", if name.is_empty() { id } else { name })
}

/// Reads one query, without its indexes. Also returns its name in the comparison, and its digest.
fn read(json: &Value) -> Result<(Name, u128, PreparedQuery), String> {
    let mut json = json.clone();
    // Consul shows a stored token to a management token, and no reason may quote it.
    if let Some(token) = json.get_mut("Token").filter(|token| token.as_str().is_some_and(|it| !it.is_empty())) {
        *token = "<hidden>".into();
    }
    let query = PreparedQuery { create_index: 0, modify_index: 0, ..read_query(&json)? };
    let PreparedQuery { id, name, is_template, service, tags, only_passing, nearest, sites, ttl, .. } = &query;
    let contents = json!([name, is_template, service, tags, only_passing, nearest, sites, ttl]);
    let name = Name::of(Kind::Query, &id.to_ascii_lowercase());
    let digest = name.digest([contents.to_string()]);
    Ok((name, digest, query))
}

/// Returns holdfast's queries, or `None` if its servers are too old to have any.
fn read_stored(run: &Run<'_>) -> Result<Option<Inventory>, Failure> {
    let request = QueryReadRequest { query: run.context.fresh_query(), ..QueryReadRequest::default() };
    let reply = match run.client.invoke(methods::QueryRead, &request) {
        Err(error) if error.kind() == ErrorKind::UnknownMethod => return Ok(None),
        reply => reply?,
    };
    let list: Value = serde_json::from_slice(&reply.json.0).map_err(|it| client::Error::Malformed(it.to_string()))?;
    let stored =
        items(&list).iter().map(|json| read(json).map(|(name, digest, _)| (name, Stored { digest, index: 0 })));
    Ok(Some(stored.collect::<Result<Inventory, String>>().map_err(client::Error::Malformed)?))
}

/// Compares Consul's list with the stored queries. Also returns each query that does not fit, with the reason.
fn compare(stored: Inventory, list: &Value) -> (Plan<PreparedQuery>, Vec<String>) {
    let (mut comparison, mut unfit) = (Comparison::new(stored), Vec::new());
    for json in items(list) {
        match read(json) {
            Ok((name, digest, query)) => comparison.offer(name, digest, || query),
            // A query that is not offered is deleted, so that no outdated copy stays behind.
            Err(why) => unfit.push(format!("{}: {why}", label(text(json, "ID"), text(json, "Name")))),
        }
    }
    (comparison.finish(), unfit)
}

/// Reads the queries of both clusters. Plans no change unless both have listed theirs.
pub(super) fn plan(run: &Run<'_>, report: &mut Report) -> Result<Plan<PreparedQuery>, Failure> {
    let (stored, list) = (read_stored(run)?, optional_list(&run.consul, "query", report)?);
    match (stored, list) {
        (Some(stored), Some(list)) => {
            let (plan, unfit) = compare(stored, &list);
            unfit.into_iter().for_each(|query| report.omit(UNFIT, query));
            Ok(plan)
        }
        (stored, list) => {
            for json in list.iter().flat_map(items) {
                report.omit(OLD_SERVERS, label(text(json, "ID"), text(json, "Name")));
            }
            Ok(Plan { changes: Vec::new(), ..Comparison::<PreparedQuery>::new(stored.unwrap_or_default()).finish() })
        }
    }
}

/// Applies a plan, one query at a time.
pub(super) fn copy(
    run: &Run<'_>,
    plan: Plan<PreparedQuery>,
    journal: &mut Journal,
    report: &mut Report,
) -> Result<(), Failure> {
    let Plan { sum: start, changes, .. } = plan;
    if changes.is_empty() {
        return journal.finish(Part::Queries, start);
    }
    run.progress.begin_objects("Copying prepared queries", changes.len());
    let before = read_stored(run)?.unwrap_or_default();
    if changes.iter().any(|change| before.get(&change.name).copied() != change.old) {
        return Err(changed_meanwhile(Part::Queries));
    }
    let mut sum = start;
    for change in &changes {
        let (request, after) = (request_for(run, change), sum.wrapping_add(change.difference()));
        journal.announce(Part::Queries, sum, after)?;
        match run.client.invoke(methods::QueryApply, &request) {
            Ok(_) => sum = after,
            Err(error) => {
                let (query, why) = (label(&request.query.id, &request.query.name), rejection(error)?);
                report.omit(UNFIT, format_args!("{query}: {why}"));
                report.uncount(change);
            }
        }
        run.progress.add(1);
    }
    journal.finish(Part::Queries, sum_after(start, &changes, &read_stored(run)?.unwrap_or_default()))
}

fn request_for(run: &Run<'_>, change: &Change<PreparedQuery>) -> QueryApplyRequest {
    let (verb, query) = match &change.new {
        Some((_, query)) => (action::IMPORT, query.clone()),
        None => (action::DELETE, PreparedQuery { id: change.name.id.clone(), ..PreparedQuery::default() }),
    };
    QueryApplyRequest { action: verb.to_owned(), query, write: run.context.write() }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ID: &str = "00000000-0000-4000-8000-000000000001";

    /// Returns a query as Consul lists it.
    fn listed(index: u64, token: &str, site: &str) -> Value {
        json!({
            "ID": ID, "Name": "web", "Session": "", "Token": token, "Template": { "Type": "", "Regexp": "" },
            "Service": { "Service": "web", "Failover": { "NearestN": 0, "Datacenters": [site] }, "Tags": null },
            "DNS": { "TTL": "10s" }, "CreateIndex": index, "ModifyIndex": index,
        })
    }

    /// Compares one query of Consul's with a stored one of the same ID.
    fn compared(query: Value) -> (Plan<PreparedQuery>, Vec<String>) {
        let (name, digest, _) = read(&listed(7, "", "dc2")).unwrap();
        compare(Inventory::from([(name, Stored { digest, index: 0 })]), &json!([query]))
    }

    #[test]
    fn a_query_is_copied_with_its_id_unless_only_its_indexes_differ() {
        let (same, _) = compared(listed(9, "", "dc2"));
        assert_eq!((same.changes.len(), same.unchanged[Kind::Query as usize]), (0, 1));
        let (_, query) = compared(listed(9, "", "dc3")).0.changes.remove(0).new.unwrap();
        assert_eq!((query.id.as_str(), query.sites.join(",").as_str(), query.modify_index), (ID, "dc3", 0));
    }

    #[test]
    fn a_query_with_a_token_is_reported_without_it_and_its_copy_is_deleted() {
        for token in ["<hidden>", "hunter2"] {
            let (plan, unfit) = compared(listed(9, token, "dc2"));
            assert!(matches!(&plan.changes[..], [Change { new: None, .. }]), "{plan:?}");
            assert!(unfit[0].starts_with("prepared query \"web\": ") && unfit[0].contains("Token"), "{unfit:?}");
            assert!(!unfit[0].contains("hunter2"), "{unfit:?}");
        }
    }
}
