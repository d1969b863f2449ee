//! `holdfast node status`.

use std::io::Write;
use std::time::Duration;

use serde_json::{Value, json};

use crate::base::time::{self, WallTime};
use crate::cli::node::host::{self, HostStats, HostStatsResponse};
use crate::cli::node::resolve::{Purpose, Target, resolve};
use crate::cli::{Context, Exit, Failure, checks, output, service};
use crate::client::body::Node;
use crate::client::{Client, Error, Settings};
use crate::wire::body::node::{NodeEvent, go_time_unix_nanos, go_zero_time};
use crate::wire::body::node_agent::ShownHealth;
use crate::wire::body::node_call::{NodeListItem, NodeSpecificRequest};
use crate::wire::body::service::ServiceInstance;
use crate::wire::class::ErrorKind;
use crate::wire::class::client::display_text;
use crate::wire::entry::catalog::AGENTLESS;
use crate::wire::methods::{self, RpcMethod};
use crate::wire::msgpack::{Bytes, Msg};

/// Time limit for a call that needs the leader or the node's agent. After it, the node is shown without that part.
const EXTRA_QUERY_TIMEOUT: Duration = Duration::from_secs(1);

/// The data that is shown beside the [`Node`].
struct Extras {
    /// Time of the last heartbeat.
    heartbeat: Option<String>,
    /// The word for an agent that is not heard.
    silence: Option<String>,
    /// The fields that [`Node`] lacks.
    listed: NodeListItem,
    /// `None` if the servers cannot list the services of a node.
    services: Option<Result<Vec<ServiceInstance>, Error>>,
    /// The checks of the node itself and the conditions of its agent; `None` if the servers store neither.
    health: Option<Result<ShownHealth, Error>>,
    /// `None` if the node is not ready, or has no statistics.
    stats: Option<Result<HostStats, Error>>,
}

pub(super) fn run(context: &Context, out: &mut dyn Write, text: &str) -> Result<Exit, Failure> {
    let Target { id, silence, .. } = resolve(context, out, text, Purpose::Read)?;
    let request = NodeSpecificRequest { node_id: id.clone(), secret_id: String::new(), query: context.query() };
    let reply = context.client().invoke(methods::NodeGetNode, &request)?;
    if reply.node.is_nil() {
        return Err(Failure::Other(format!("there is no node {id:?}")));
    }
    let node =
        Node::from_bytes(&reply.node.0).map_err(|error| Failure::Other(format!("the node cannot be read: {error}")))?;
    let timeout = context.settings.timeout.min(EXTRA_QUERY_TIMEOUT);
    let brief = || Client::new(Settings { timeout, ..context.settings.clone() });
    // Only the leader knows the last heartbeat, and there may be no leader.
    let of_leader = NodeSpecificRequest { query: context.fresh_query(), ..request.clone() };
    let heartbeat = brief().invoke(methods::NodeHeard, &of_leader).unwrap_or_default();
    let stats = || {
        brief()
            .call::<_, HostStatsResponse>(methods::ClientStatsStats::NAME, &request)
            .map(|reply| reply.stats)
            .transpose()
    };
    let health = context.client().invoke(methods::NodeChecks, &request);
    let extras = Extras {
        heartbeat: (heartbeat.last_heartbeat > 0)
            .then(|| time::format_rfc3339(heartbeat.last_heartbeat / 1_000_000_000, 0)),
        silence: silence.filter(|_| node.status == "ready"),
        listed: NodeListItem::from_bytes(&reply.node.0).unwrap_or_default(),
        services: Some(service::of_node(context, &id)).filter(is_supported),
        health: Some(health.map(|reply| reply.health)).filter(is_supported),
        stats: (node.status == "ready" && has_agent(&node)).then(stats).flatten().filter(is_supported),
    };
    if context.json {
        output::json(out, &node_json(&node, &extras))?;
    } else {
        print_node(out, &node, &extras)?;
    }
    Ok(Exit::Done)
}

fn has_agent(node: &Node) -> bool {
    !node.attributes.contains_key(AGENTLESS)
}

fn is_supported<T>(result: &Result<T, Error>) -> bool {
    !result.as_ref().is_err_and(|error| service::is_unsupported(error) || error.kind() == ErrorKind::StaysInSite)
}

fn print_node(out: &mut dyn Write, node: &Node, extras: &Extras) -> Result<(), Failure> {
    let mut pairs = vec![("ID", output::clean(&node.id)), ("Name", output::or_dash(&node.name))];
    pairs.extend(host::host_info(&node.attributes));
    pairs.extend([
        ("Agent", if has_agent(node) { output::or_dash(&node.http_addr) } else { "none".to_owned() }),
        ("Datacenter", output::or_dash(&node.datacenter)),
        ("Pool", output::or_dash(&node.node_pool)),
        ("Class", output::or_dash(&node.node_class)),
        ("Status", output::or_dash(extras.silence.as_deref().unwrap_or(&node.status))),
        ("Since", time::format_rfc3339(node.status_updated_at, 0)),
        ("Last heartbeat", extras.heartbeat.clone().unwrap_or_else(|| "-".to_owned())),
        ("Eligibility", output::or_dash(&node.scheduling_eligibility)),
        ("Drain", super::drain_text(!node.drain.is_nil(), &extras.listed)),
    ]);
    if let Some(last) = &extras.listed.last_drain {
        pairs.push(("Last drain", format!("{}, {}", output::clean(&last.status), go_time_text(&last.updated_at))));
    }
    pairs.extend([("Create index", node.create_index.to_string()), ("Modify index", node.modify_index.to_string())]);
    output::pairs(out, &pairs)?;
    match &extras.services {
        Some(Ok(instances)) if !instances.is_empty() => {
            writeln!(out, "\nServices")?;
            let with_namespace = instances.iter().any(|one| one.registration.namespace != "default");
            service::print_instances(out, instances, with_namespace, &[service::SERVICE, service::ID])?;
        }
        Some(Err(error)) => print_unavailable(out, "Services", error)?,
        _ => {}
    }
    print_health(out, extras)?;
    match &extras.stats {
        Some(Ok(stats)) => {
            writeln!(out, "\nHost statistics")?;
            stats.print(out)?;
        }
        Some(Err(error)) => print_unavailable(out, "Host statistics", error)?,
        None => {}
    }
    output::map(out, "Attributes", Some(&node.attributes))?;
    output::map(out, "Meta", Some(&node.meta))?;
    if !node.events.is_empty() {
        writeln!(out, "\nEvents")?;
        let row = |event: &NodeEvent| {
            vec![go_time_text(&event.timestamp), output::or_dash(&event.subsystem), output::clean(&event.message)]
        };
        output::table(out, &node.events.iter().map(row).collect::<Vec<_>>())?;
    }
    Ok(())
}

/// Prints the checks of the node and of its instances, and the conditions of its agent.
fn print_health(out: &mut dyn Write, extras: &Extras) -> std::io::Result<()> {
    let own = match &extras.health {
        Some(Ok(health)) => health,
        Some(Err(error)) => return print_unavailable(out, "Checks", error),
        None => return Ok(()),
    };
    let mut all: Vec<_> = own.checks.iter().map(|check| (vec!["(node)".to_owned(), "-".to_owned()], check)).collect();
    for one in extras.services.iter().flatten().flatten() {
        let owner = vec![service::SERVICE.1(one), output::clean(&service::address(one))];
        all.extend(one.checks.iter().filter(|check| !check.is_of_node).map(|check| (owner.clone(), check)));
    }
    checks::print_checks(out, &["Service", "Instance"], all.into_iter())?;
    checks::print_conditions(out, &[], own.conditions.iter().map(|one| (Vec::new(), one)))
}

fn print_unavailable(out: &mut dyn Write, title: &str, error: &Error) -> std::io::Result<()> {
    writeln!(out, "\n{title}\nUnavailable: {}", output::clean(display_text(&error.to_string())))
}

fn node_json(node: &Node, extras: &Extras) -> Value {
    let event = |event: &NodeEvent| json!({"time": go_time_text(&event.timestamp), "subsystem": event.subsystem, "message": event.message});
    let services = extras.services.as_ref().and_then(|services| services.as_ref().ok());
    let health = extras.health.as_ref().and_then(|health| health.as_ref().ok());
    json!({
        "id": node.id, "name": node.name, "agent": node.http_addr, "datacenter": node.datacenter,
        "node_pool": node.node_pool, "node_class": node.node_class, "status": node.status,
        "status_description": node.status_description, "silence": extras.silence,
        "status_updated_at": time::format_rfc3339(node.status_updated_at, 0), "last_heartbeat": extras.heartbeat,
        "eligibility": node.scheduling_eligibility, "drain": !node.drain.is_nil(),
        "attributes": node.attributes, "meta": node.meta,
        "events": node.events.iter().map(event).collect::<Vec<_>>(),
        "create_index": node.create_index, "modify_index": node.modify_index,
        "last_drain": extras.listed.last_drain.as_ref().map(|last| json!({"status": last.status, "time": go_time_text(&last.updated_at)})),
        "services": services.map(|all| all.iter().map(service::instance_json).collect::<Value>()),
        "checks": health.map(|health| checks::checks_json(&health.checks)),
        "agent_conditions": health.map(|health| checks::conditions_json(&health.conditions)),
        "host_stats": extras.stats.as_ref().and_then(|stats| stats.as_ref().ok()).map(HostStats::to_json),
    })
}

/// Formats a time in Go's binary encoding as UTC, ignoring its zone.
fn go_time_text(time: &Bytes) -> String {
    match go_time_unix_nanos(&time.0) {
        Some(nanos) if *time != go_zero_time() => WallTime::from_unix_nanos(nanos).rfc3339(),
        _ => "-".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::body::node::go_time;

    #[test]
    fn go_times_are_shown_in_utc() {
        assert_eq!(go_time_text(&go_time(1_700_000_000_500_000_000)), "2023-11-14T22:13:20.5Z");
        assert_eq!(go_time_text(&go_zero_time()), "-");
        assert_eq!(go_time_text(&Bytes(vec![1, 2])), "-");
    }
}
