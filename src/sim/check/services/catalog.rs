//! Checks that only a caller changes a service without an agent, and that a session ends with its check and no sooner.

use std::collections::{BTreeMap, BTreeSet};

use crate::base::service::CheckStatus;
use crate::sim::check::Case;
use crate::sim::clients::catalog::{CatalogRequest, NODES};
use crate::sim::clients::services::{ServiceReply, ServiceRequest};
use crate::sim::history::{Outcome, Reply, Request};
use crate::state::State;
use crate::wire::entry::Command;
use crate::wire::entry::catalog::CatalogRegistration;

use super::Version;

/// The instances by node and ID, each with whether it is listed.
type Catalog = BTreeMap<(String, String), bool>;

/// Checks that the instances without an agent are what the callers have made them, whatever happens to heartbeats and
/// to other nodes.
pub(super) fn agentless_instances(_: &Case<'_>, versions: &[Version<'_>]) -> Result<(), String> {
    let (mut expected, mut earlier) = (Catalog::new(), BTreeMap::<u64, Catalog>::new());
    for Version { step, state, .. } in versions {
        if let Some((saved, _)) = &step.restored {
            expected = earlier.range(..=*saved).next_back().map(|(_, then)| then.clone()).unwrap_or_default();
        } else if !step.result.is_refusal() {
            apply(&step.command, &mut expected);
        }
        let stored = NODES.into_iter().flat_map(|node| state.instances_on(node));
        let found: Catalog =
            stored.map(|it| ((it.node.id.to_string(), it.consul_id().into()), it.is_listed())).collect();
        if found != expected {
            let index = step.index;
            return Err(format!("the instances without an agent are {found:?} at index {index}, not {expected:?}"));
        }
        earlier.insert(step.index, found);
    }
    Ok(())
}

fn register(new: &CatalogRegistration, catalog: &mut Catalog) {
    let passes = new.checks.iter().all(|check| check.status != CheckStatus::Critical.as_str());
    catalog.extend(new.instance.iter().map(|it| ((new.node.clone(), it.details.id.clone()), passes)));
}

fn apply(command: &Command, catalog: &mut Catalog) {
    match command.inner() {
        Command::CatalogRegister { registration, .. } => register(registration, catalog),
        Command::CatalogBatch { steps, .. } => {
            steps.iter().flat_map(|step| &step.registration).for_each(|new| register(new, catalog));
        }
        Command::CatalogDeregister { removal, .. } if removal.check_id.is_empty() => {
            let is_meant = |id: &str| removal.service_id.is_empty() || removal.service_id == id;
            catalog.retain(|(node, id), _| *node != removal.node || !is_meant(id));
        }
        Command::CatalogDeregister { removal, .. } => {
            catalog.entry((removal.node.clone(), removal.check_id.clone())).and_modify(|is_listed| *is_listed = true);
        }
        _ => {}
    }
}

/// Returns whether the only check of an instance exists and has not failed. It is named after the instance.
fn holds(state: &State, node_id: &str, check: &str) -> bool {
    let owner = state.instances_on(node_id).find(|it| it.consul_id() == check.trim_start_matches("service:"));
    let checks = owner.map(|it| &it.checks).filter(|checks| !checks.is_omitted());
    let record = checks.and_then(|checks| checks.iter().find(|record| !record.is_maintenance()));
    record.is_some_and(|record| !record.is_critical() || record.is_presumed)
}

/// Checks that no session outlives its check, unless a restore has taken the check away, and that a session whose check
/// holds can only expire.
pub(super) fn sessions(case: &Case<'_>, versions: &[Version<'_>]) -> Result<(), String> {
    let created = case.history.operations.iter().filter_map(|one| match (&one.request, &one.outcome) {
        (
            Request::Service(ServiceRequest::Catalog(CatalogRequest::Session { node_id, check })),
            Outcome::Done(Reply::Service(ServiceReply::Session(id))),
        ) => Some((id.as_str(), (node_id, check))),
        _ => None,
    });
    let named: BTreeMap<&str, _> = created.collect();
    let (mut live, mut excused) = (BTreeSet::new(), BTreeSet::new());
    for Version { step, state, .. } in versions {
        for (id, (node_id, check)) in &named {
            let (exists, holds) = (state.kv_session(id).is_some(), holds(state, node_id, check));
            let existed = if exists { !live.insert(id) } else { live.remove(id) };
            if holds {
                excused.remove(id);
            } else if step.restored.is_some() {
                excused.insert(id);
            }
            if exists && !holds && !excused.contains(id) {
                return Err(format!(
                    "a session outlives its check at index {}: {id}, {check} of {node_id}",
                    step.index
                ));
            }
            if existed && !exists && holds && !matches!(step.command, Command::KvSessionsExpire { .. }) {
                return Err(format!("a session ended although its check holds at index {}: {id}", step.index));
            }
        }
    }
    Ok(())
}
