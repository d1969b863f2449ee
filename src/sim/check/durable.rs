//! Checks durability: every acknowledged write is in the log exactly once, and refused writes had no effect. (R7.4,
//! R7.5.)

use std::collections::BTreeMap;

use crate::state::ApplyResult;
use crate::wire::body::node_call::NodeHead;
use crate::wire::entry::Command;
use crate::wire::msgpack::{Decoder, Msg};

use super::super::history::{Operation, Outcome, Reply, Request};
use super::{Case, is_unsure};
use crate::sim::clients::requests::NONCE;
use crate::sim::oracle::Step;

/// An additional error after which a write may still have taken effect.
const UNSURE: &str = "node not found";

pub(super) fn check(case: &Case<'_>, violations: &mut Vec<String>) {
    let by_index: BTreeMap<u64, &Step> = case.steps.iter().map(|step| (step.index, step)).collect();
    let mut by_nonce: BTreeMap<u64, Vec<&Step>> = BTreeMap::new();
    for step in case.steps {
        if let Some(nonce) = nonce_of(&step.command) {
            by_nonce.entry(nonce).or_default().push(step);
        }
    }
    for (nonce, steps) in by_nonce.iter().filter(|(_, steps)| steps.len() > 1) {
        let indexes: Vec<u64> = steps.iter().map(|step| step.index).collect();
        violations.push(format!("the write with the nonce {nonce} was applied at {indexes:?}"));
    }
    for operation in case.history.operations.iter().filter(|operation| operation.request.writes()) {
        match &operation.outcome {
            Outcome::Done(Reply::Written(index) | Reply::Heard(index, _)) if *index > 0 => {
                let there = by_index.get(index).is_some_and(|step| is_of(case, operation, step));
                if !there {
                    violations.push(format!("an acknowledged write is lost: {operation:?}"));
                }
            }
            Outcome::Refused(text) if !is_unsure(text) && !text.starts_with(UNSURE) => {
                let steps = operation.request.nonce().and_then(|nonce| by_nonce.get(&nonce));
                if steps.is_some_and(|steps| steps.iter().any(|step| did_something(step))) {
                    violations.push(format!("a refused write happened: {operation:?}"));
                }
            }
            _ => {}
        }
    }
}

fn did_something(step: &Step) -> bool {
    !matches!(step.result, ApplyResult::Refused(_))
}

/// Returns whether a log entry is the one that an operation wrote.
fn is_of(case: &Case<'_>, operation: &Operation, step: &Step) -> bool {
    let id = operation.request.node().and_then(|node| case.history.nodes.get(node));
    let Some(id) = id else { return false };
    let same_nonce = nonce_of(&step.command) == operation.request.nonce();
    same_nonce
        && did_something(step)
        && match (&operation.request, &step.command) {
            (Request::Register { .. }, Command::NodeRegister { .. })
            | (Request::Emit { .. }, Command::NodeEmitEvents { .. }) => true,
            (Request::Status { status, .. }, Command::NodeUpdateStatus { node_id, status: written, .. }) => {
                node_id == id && written == status.as_str()
            }
            (Request::Expire { .. }, Command::NodeUpdateStatus { node_id, status, .. }) => {
                node_id == id && status == "down"
            }
            (Request::Deregister { .. }, Command::NodeDeregister { node_ids }) => node_ids == std::slice::from_ref(id),
            (Request::Drain { .. }, Command::NodeUpdateDrain { node_id, strategy: Some(_), .. })
            | (Request::EndDrain { .. }, Command::NodeUpdateDrain { node_id, strategy: None, .. })
            | (Request::DrainComplete { .. }, Command::NodeDrainComplete { node_id }) => node_id == id,
            (Request::Eligibility { eligible, .. }, Command::NodeUpdateEligibility { node_id, eligibility }) => {
                node_id == id && (eligibility == "eligible") == *eligible
            }
            _ => false,
        }
}

/// The nonce that an entry carries.
fn nonce_of(command: &Command) -> Option<u64> {
    match command {
        Command::NodeRegister { node } => {
            NodeHead::from_bytes(&node.0).ok()?;
            let mut d = Decoder::new(&node.0);
            for _ in 0..d.map().ok()?.unwrap_or(0) {
                if d.bytes().ok()? != b"Meta" {
                    d.skip().ok()?;
                    continue;
                }
                let meta: BTreeMap<String, String> = Msg::decode(&mut d).ok()?;
                return meta.get(NONCE)?.parse().ok();
            }
            None
        }
        Command::NodeEmitEvents { events } => {
            let event = events.values().next()?.first()?;
            event.message.strip_prefix(NONCE)?.trim().parse().ok()
        }
        Command::NodeUpdateDrain { meta, .. } => meta.get(NONCE)?.parse().ok(),
        _ => None,
    }
}
