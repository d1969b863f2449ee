//! Mutants of the boundary between sites. They alter proposals, and the requests and replies at a site's own ports.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::Value;

use crate::base::id::CallId;
use crate::consensus::Proposal;
use crate::sim::context::SimContext;
use crate::sim::options::REGION;
use crate::sim::sites::callers::Failure;
use crate::wire::entry::Command;

use super::fault::Mutant;

/// Time by which [`Mutant::SiteLateError`] delays an error.
const LATENESS: Duration = Duration::from_secs(2);

/// Mutates proposals as they leave the server.
pub(super) fn proposals(cx: &mut SimContext, proposals: &mut Vec<Proposal>) {
    if cx.sites.is_none() {
        return;
    }
    let mut repeated = Vec::new();
    for Proposal { command, .. } in proposals.iter_mut() {
        let is_lost = match command.inner() {
            // Some grants must stay, or no call would cross.
            Command::SiteGrant { .. } => cx.fault(Mutant::SiteKeepGrant, 50),
            Command::SitesChange { change } if change.stored.is_empty() => cx.fault(Mutant::SiteKeepLink, 100),
            Command::AclDeleteTokens { .. } => cx.fault(Mutant::SiteKeepToken, 100),
            Command::VarApply(_) if cx.fault(Mutant::SiteWriteTwice, 50) => {
                repeated.push(Proposal { id: CallId(u64::MAX), session: None, command: command.clone() });
                false
            }
            _ => false,
        };
        if is_lost {
            *command = Command::Noop;
        }
    }
    proposals.extend(repeated);
}

/// Mutates a request that a server gets from a caller of its own site.
pub(in crate::sim) fn request(cx: &mut SimContext, body: &mut Value) {
    let Some(fields) = body.as_object_mut() else { return };
    let is_abroad = fields.get("Region").is_some_and(|region| region != REGION);
    if is_abroad && fields.contains_key("Op") && cx.fault(Mutant::SiteLoseRegion, 50) {
        fields.insert("Region".to_owned(), REGION.into());
    }
    if let Some(token) = fields.get("AuthToken").filter(|_| cx.fault(Mutant::SiteLeakToken, 20)).cloned() {
        fields.insert("Token".to_owned(), token);
    }
}

/// Returns the time for which a result is kept from its caller.
pub(in crate::sim) fn delay(cx: &mut SimContext, result: &Result<Value, Failure>) -> Duration {
    let is_late = result.is_err() && !cx.network.cuts.is_empty() && cx.fault(Mutant::SiteLateError, 100);
    if is_late { LATENESS } else { Duration::ZERO }
}

/// The last answer to each lookup.
#[derive(Default)]
pub(in crate::sim) struct LookupMutants(BTreeMap<Vec<u8>, Value>);

impl LookupMutants {
    /// Mutates the result of a lookup over HTTP or DNS.
    pub(in crate::sim) fn result(&mut self, cx: &mut SimContext, request: &[u8], result: &mut Result<Value, Failure>) {
        match (&*result, self.0.get(request)) {
            (Ok(answer), _) => drop(self.0.insert(request.to_vec(), answer.clone())),
            (Err(_), Some(last)) if cx.fault(Mutant::SiteOldAnswer, 100) => *result = Ok(last.clone()),
            (Err(_), _) if cx.fault(Mutant::SiteEmptyAnswer, 100) => *result = Ok(Value::Array(Vec::new())),
            (Err(_), _) => {}
        }
    }
}
