//! Adds what programs had registered with Consul's agent to this agent's saved state, by the rules of their requests.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::Draft;
use super::edits::{self, Edit};
use crate::agent::io::{Registrations, SavedTtl};
use crate::api::service::agent_call::{AgentCall, AgentRequest};
use crate::base::service::{CheckDefinition, CheckStatus, Definition, Maintenance, OUTPUT_BYTES_MAX, Usage};
use crate::wire::body::query::QueryOptions;
use crate::wire::body::registration::formats::{definition_of, registration_of};
use crate::wire::body::registration::{Registration, ServicePermissions};
use crate::wire::class::split_status;

/// The registrations of Consul's agent. There is no `Debug`, because they contain tokens.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct Handover {
    /// An entry without a name only adds checks or a maintenance: to the node, or to an instance of Consul's files.
    pub(crate) services: Vec<Registration>,
    pub(crate) ttls: Vec<TtlResult>,
}

/// The last result of a TTL check.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct TtlResult {
    pub(crate) id: String,
    pub(crate) status: String,
    pub(crate) output: String,
    /// The end of the TTL, in seconds since the Unix epoch.
    pub(crate) expires: i64,
}

/// A registration that is not taken over.
#[derive(Debug, Default)]
pub(crate) struct HandoverLoss {
    /// The ID of the instance; empty for the node, or if it is unknown.
    pub(crate) instance: String,
    /// Whether the instance is lost, and not only a check or a maintenance.
    pub(crate) is_whole: bool,
    pub(crate) text: String,
}

/// An instance as the agent will publish it. There is no `Debug`, because it contains a token.
pub(crate) struct PlannedInstance {
    pub(crate) id: String,
    pub(crate) name: String,
    /// An IP address or a host name; empty for that of the node.
    pub(crate) address: String,
    pub(crate) port: u16,
    pub(crate) tags: Vec<String>,
    /// The token of the program that has registered the instance, or has added a check to it; `None` for the agent's.
    pub(crate) token: Option<String>,
    /// The token in the instance's file, which applies if the agent's may not publish it; empty for none.
    pub(crate) file_token: String,
    /// Whether one of Consul's files defines the instance.
    pub(crate) has_file: bool,
}

/// The agent's node: its name, its configured instances and its configured checks.
type Node<'a> = (&'a str, &'a [Definition], &'a [CheckDefinition]);

impl Handover {
    /// Returns the instances that a new agent would have after the handover, and the losses.
    pub(crate) fn rehearse(&self, node: Node<'_>) -> (Vec<PlannedInstance>, Vec<HandoverLoss>) {
        let mut saved = Registrations::default();
        let losses = self.apply(node, &mut saved, &mut Vec::new());
        let registered: Vec<Definition> = saved.0.services.iter().map(|one| definition_of(one)).collect();
        let has = |all: &[Definition], id: &str| all.iter().any(|one| one.registered_id() == Some(id));
        let of_files = node.1.iter().filter(|one| one.registered_id().is_some_and(|id| !has(&registered, id)));
        let plan = |one: &Definition| {
            let details = one.details().filter(|details| !details.id.is_empty())?;
            let address = one.address.map(|address| address.to_string()).filter(|_| details.extras.host.is_empty());
            Some(PlannedInstance {
                id: details.id.clone(),
                name: one.name.clone(),
                address: address.unwrap_or_else(|| details.extras.host.clone()),
                port: one.port,
                tags: one.tags.clone(),
                token: one.program().map(|program| program.token.0.clone()),
                file_token: if one.program().is_none() { details.token.0.clone() } else { String::new() },
                has_file: has(node.1, &details.id),
            })
        };
        (of_files.chain(&registered).filter_map(plan).collect(), losses)
    }

    /// Adds the registrations to those that the agent has, which win because they are newer. Returns those
    /// that are refused. A repetition changes nothing.
    pub(crate) fn apply(
        &self,
        node: Node<'_>,
        saved: &mut Registrations,
        orders: &mut Vec<Maintenance>,
    ) -> Vec<HandoverLoss> {
        let all = saved.0.services.iter().map(|one| Arc::new(definition_of(one))).collect();
        let mut draft = Draft { all, renewed: Vec::new(), files: saved.0.files.clone() };
        let mut losses = Vec::new();
        // The maintenance of a file's instance goes to a program's that takes its place.
        let (with_checks, others): (Vec<_>, Vec<_>) =
            self.services.iter().partition(|one| !one.name.is_empty() || !one.checks.is_empty());
        for one in with_checks.into_iter().chain(others) {
            if let Err(why) = self.add(one, node, &mut draft, orders) {
                let subject = match one.checks.first() {
                    _ if !one.name.is_empty() => format!("the registered service {:?}", one.id),
                    Some(check) => format!("the registered check {:?}", check.id),
                    None => format!("the maintenance of {:?}", one.id),
                };
                let text = format!("{subject} is lost: {}", split_status(&why).map_or(&*why, |(_, text)| text));
                losses.push(HandoverLoss { instance: one.id.clone(), is_whole: !one.name.is_empty(), text });
            }
        }
        let of_files = node.1.iter().filter_map(|one| Some((one.registered_id()?, &one.checks[..])));
        for (owner, checks) in of_files.chain([("", node.2)]) {
            for check in checks {
                let is_known = draft.files.ttls.iter().any(|ttl| ttl.id == check.id);
                let millis = check.ttl().and_then(|ttl| u64::try_from(ttl.as_millis()).ok()).filter(|_| !is_known);
                if let Some((status, output, renewed_at)) = millis.and_then(|millis| self.result(&check.id, millis)) {
                    let (owner, id, status) = (owner.to_owned(), check.id.clone(), status.as_str().to_owned());
                    draft.files.ttls.push(SavedTtl { owner, id, status, output, renewed_at });
                }
            }
        }
        saved.0.services = draft.all.iter().filter_map(|one| registration_of(one)).map(Arc::new).collect();
        saved.0.files = draft.files;
        losses
    }

    /// Returns the status, the output to save and the time of the last renewal of a check with this TTL.
    fn result(&self, id: &str, ttl_millis: u64) -> Option<(CheckStatus, String, i64)> {
        let TtlResult { status, output, expires, .. } = self.ttls.iter().find(|result| result.id == id)?;
        let status = CheckStatus::parse(status)?;
        let length = if status == CheckStatus::Passing { 0 } else { output.floor_char_boundary(OUTPUT_BYTES_MAX) };
        Some((
            status,
            output[..length].to_owned(),
            expires.saturating_mul(1000).saturating_sub_unsigned(ttl_millis).max(1),
        ))
    }

    fn add(
        &self,
        one: &Registration,
        (name, configured, _): Node<'_>,
        draft: &mut Draft,
        orders: &mut Vec<Maintenance>,
    ) -> Result<(), String> {
        let Registration { id, namespace, token, accessor, .. } = one.clone();
        let permissions = ServicePermissions { namespace, accessor, ..ServicePermissions::default() };
        let file = configured.iter().find(|file| file.registered_id() == Some(&id));
        let file = file.map(|file| Definition { namespace: permissions.namespace.clone(), ..file.clone() });
        let mut new = Registration { maintenance: None, maintenance_registrant: String::new(), ..one.clone() };
        new.checks.retain(|check| draft.all.iter().all(|other| other.check(&check.id).is_none()));
        for check in new.checks.iter_mut().filter(|check| check.ttl_millis > 0) {
            if let Some((status, output, renewed_at)) = self.result(&check.id, check.ttl_millis) {
                check.set_status(status);
                (check.output, check.renewed_at) = (output, renewed_at);
            }
        }
        let is_unknown = draft.all.iter().all(|other| other.registered_id() != Some(&id));
        let (is_new, call) = match one.name.is_empty() {
            true => (!new.checks.is_empty(), AgentCall::AddChecks(new.checks)),
            false => (is_unknown, AgentCall::Register(Box::new(new), false)),
        };
        let query = QueryOptions { auth_token: token, ..QueryOptions::default() };
        let request = AgentRequest { call, id, is_token_lent: false, query };
        let edit = Edit {
            request: &request,
            permissions: Some(&permissions),
            registrant: &one.maintenance_registrant,
            has_default_token: one.has_default_token,
            renewed_at: None,
            name,
            configured: (configured.len(), configured.iter().map(Usage::of).sum()),
        };
        match &file {
            _ if !is_new => {}
            Some(file) => edits::apply_over(draft, file, &[], edit)?,
            None => edits::apply(&mut draft.all, edit)?,
        }
        let Some(reason) = one.maintenance.clone() else { return Ok(()) };
        let request = AgentRequest { call: AgentCall::Maintain(Some(reason.clone())), ..request.clone() };
        let Some(file) = file.filter(|_| edits::target(&draft.all, &request).is_none()) else {
            return edits::apply(&mut draft.all, Edit { request: &request, has_default_token: None, ..edit });
        };
        if !orders.iter().any(|order| order.is_of_program && order.covers(&file)) {
            let (Definition { namespace, name, port, .. }, id) = (file, Some(request.id));
            orders.push(Maintenance { namespace, name, port, reason, is_of_program: true, id });
        }
        Ok(())
    }
}
