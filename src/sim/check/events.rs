//! Checks event streams: documents arrive in index order, without duplicates or unannounced gaps, and match the log.
//! (R7.7, R8.6.)

use std::collections::BTreeMap;

use super::super::history::{Document, Subscription};
use super::{Case, SLACK, time};
use crate::sim::clients::subscriber::hash_of;

/// The events of each log index: kind, key and payload hash.
type LogEvents = BTreeMap<u64, Vec<(String, String, u64)>>;

pub(super) fn check(case: &Case<'_>, violations: &mut Vec<String>) {
    let mut logged = LogEvents::new();
    for step in case.steps.iter().filter(|step| !step.events.is_empty()) {
        let one = |event: &crate::state::events::Event| {
            let payload: Option<serde_json::Value> = serde_json::from_str(&event.payload.json()).ok();
            (event.kind.to_owned(), event.key.to_string(), hash_of(payload.as_ref()))
        };
        logged.insert(step.index, step.events.iter().map(one).collect());
    }
    for subscription in &case.history.subscriptions {
        if let Err(what) = check_one(case, &logged, subscription) {
            let Subscription { client, incarnation, node, from, ended, .. } = subscription;
            let topic = if subscription.of_services { "services".to_owned() } else { format!("node {node:?}") };
            violations.push(format!("client {client} life {incarnation} {topic} from {from} ended {ended:?}: {what}"));
        }
    }
}

fn check_one(case: &Case<'_>, logged: &LogEvents, subscription: &Subscription) -> Result<(), String> {
    let id = subscription.node.and_then(|node| case.history.nodes.get(node));
    let wanted = |index: u64| -> Vec<&(String, String, u64)> {
        let events = logged.get(&index).map_or(&[][..], Vec::as_slice);
        let events = events.iter().filter(|(kind, ..)| !subscription.of_services || kind.starts_with("Service"));
        events.filter(|(_, key, _)| id.is_none_or(|id| id == key)).collect()
    };
    // Indexes jump at a restore, so only those with events are looked at.
    let missing = |after: u64, before: u64| {
        let between = logged.range(after + 1..).map(|(index, _)| *index).take_while(|index| *index < before);
        between.into_iter().find(|index| !wanted(*index).is_empty())
    };
    // Everything up to here came, or was announced to be missing.
    let mut upto = match subscription.from {
        0 => None,
        from => u64::try_from(from).ok().map(|from| from - 1),
    };
    let mut last = 0;
    for document in &subscription.documents {
        let Document { index, events, gap, .. } = document;
        if let Some((from, to)) = gap {
            if *from > *to || *index != *to {
                return Err(format!("a gap from {from} to {to} with the index {index}"));
            }
            if upto.is_some_and(|upto| missing(upto, *from).is_some()) {
                return Err(format!("events before the gap from {from} are missing"));
            }
            upto = Some((*to).max(upto.unwrap_or(0)));
            last = last.max(*to);
            continue;
        }
        if *index <= last {
            return Err(format!("the index {index} after {last}"));
        }
        last = *index;
        if u64::try_from(subscription.from).is_ok_and(|from| *index < from) {
            return Err(format!("the index {index}, which was not asked for"));
        }
        if let Some(upto) = upto
            && let Some(missing) = missing(upto, *index)
        {
            return Err(format!("the events of {missing} are missing before {index}"));
        }
        upto = Some(*index);
        if events.iter().collect::<Vec<_>>() != wanted(*index) {
            return Err(format!("at {index} came {events:?}, the log has {:?}", wanted(*index)));
        }
    }
    check_end(case, subscription, upto, &wanted)?;
    check_delays(case, subscription, logged.keys().copied().filter(|index| !wanted(*index).is_empty()))
}

/// Checks that a stream was not silent for long about any of the entries that concern it.
fn check_delays(
    case: &Case<'_>,
    subscription: &Subscription,
    indexes: impl Iterator<Item = u64>,
) -> Result<(), String> {
    let Subscription { client, from, begun: Some(begun), documents, ended, .. } = subscription else { return Ok(()) };
    for index in indexes {
        let Some(committed) =
            case.history.incarnations.iter().filter_map(|incarnation| incarnation.applied.get(&index)).min()
        else {
            continue;
        };
        let is_due = if *from == 0 { committed > begun } else { index >= from.unsigned_abs() };
        let document = documents.get(documents.partition_point(|document| document.index < index));
        let until = document.map(|document| document.at).or(*ended).unwrap_or(case.end);
        if is_due && let Some(what) = time::silent_stream(case, *client, index, *committed.max(begun), until) {
            return Err(what);
        }
    }
    Ok(())
}

/// Checks that a stream whose connection stayed intact received every event applied well before it ended.
fn check_end<'a>(
    case: &Case<'_>,
    subscription: &Subscription,
    upto: Option<u64>,
    wanted: &dyn Fn(u64) -> Vec<&'a (String, String, u64)>,
) -> Result<(), String> {
    let Some(incarnation) = case.history.incarnations.get(subscription.incarnation) else { return Ok(()) };
    if case.history.is_cluster && !case.history.is_calm(subscription.opened, subscription.ended.unwrap_or(case.end)) {
        return Ok(());
    }
    let never = subscription.begun.is_none() && subscription.ended.is_some_and(|at| at > subscription.opened + SLACK);
    if never && subscription.whole {
        return Err("no message ever came".to_owned());
    }
    let (Some(begun), Some(ended), true) = (subscription.begun, subscription.ended, subscription.whole) else {
        return Ok(());
    };
    for (index, at) in &incarnation.applied {
        let due = upto.map_or(*at > begun, |upto| *index > upto);
        if due && *at + SLACK < ended && !wanted(*index).is_empty() {
            return Err(format!("the events of {index} never came"));
        }
    }
    Ok(())
}
