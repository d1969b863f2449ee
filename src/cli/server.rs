//! `holdfast server`: lists the servers of the region and shows their health.

use std::io::Write;

use serde_json::{Value, json};

use crate::base::health::{AUDIT_FAILING, HISTORY_FULL, STARTING};
use crate::base::time::{WallTime, format_duration};
use crate::cli::args::ServerCommand;
use crate::cli::output;
use crate::cli::{Context, Exit, Failure};
use crate::client::Client;
use crate::wire::body::health::{HealthCondition, HealthResponse};
use crate::wire::body::node::{go_time_unix_nanos, go_zero_time};
use crate::wire::body::operator::ServerHealth;
use crate::wire::body::query::GenericRequest;
use crate::wire::body::status::{Member, ServerMembersResponse};
use crate::wire::methods::{self};

/// Runs a `server` subcommand.
///
/// # Errors
/// Fails if a call fails.
pub(crate) fn run(context: &Context, out: &mut dyn Write, command: &ServerCommand) -> Result<Exit, Failure> {
    match command {
        ServerCommand::Members { .. } => members(context, out),
        ServerCommand::Health => health(context, out),
    }
}

/// `yes` or `no`.
pub(crate) fn yes_no(yes: bool) -> String {
    if yes { "yes" } else { "no" }.to_owned()
}

fn members(context: &Context, out: &mut dyn Write) -> Result<Exit, Failure> {
    let client = context.client();
    let request = GenericRequest { query: context.query() };
    let reply = client.invoke(methods::StatusMembers, &request)?;
    // The server reports the leader that it knows of, if any. Members are listed either way.
    let leader: String = client.invoke(methods::StatusLeader, &request)?;
    let to_json = |member: &Member| {
        json!({
            "name": member.name, "id": tag(member, "id"), "address": rpc_address(member),
            "http_address": tag(member, "http_addr"), "status": member.status, "voter": is_voter(member),
            "leader": leads(member, &leader), "region": tag(member, "region"), "datacenter": tag(member, "dc"),
            "build": version(member, &reply), "asked": is_responder(member, &reply),
        })
    };
    let head = ["Name", "ID", "Address", "Status", "Voter", "Leader", "Datacenter", "Version"];
    context.print_list(out, &reply.members, to_json, head, |member| {
        [
            output::or_dash(&member.name),
            output::or_dash(tag(member, "id")),
            output::clean(&rpc_address(member)),
            output::or_dash(&member.status),
            yes_no(is_voter(member)),
            yes_no(leads(member, &leader)),
            output::or_dash(tag(member, "dc")),
            output::or_dash(version(member, &reply)),
        ]
    })
}

pub(crate) fn tag<'a>(member: &'a Member, name: &str) -> &'a str {
    member.tags.get(name).map_or("", String::as_str)
}

/// Returns a member's version. Among holdfast servers, the tag `build` is only the version of Nomad that they imitate.
pub(crate) fn version<'a>(member: &'a Member, reply: &ServerMembersResponse) -> &'a str {
    let is_holdfast = reply.members.iter().any(|one| one.tags.contains_key("holdfast"));
    tag(member, if is_holdfast { "holdfast" } else { "build" })
}

/// Returns whether the member's tags describe it as a voter.
pub(crate) fn is_voter(member: &Member) -> bool {
    !member.tags.contains_key("nonvoter")
}

/// Whether `leader`, `ip:port`, is this member.
pub(crate) fn leads(member: &Member, leader: &str) -> bool {
    !leader.is_empty() && leader == rpc_address(member)
}

/// Returns whether `member` is the server that sent `reply`.
pub(crate) fn is_responder(member: &Member, reply: &ServerMembersResponse) -> bool {
    member.name == format!("{}.{}", reply.server_name, reply.server_region)
}

/// `ip:port` of a member's RPC listener, as Status.Leader names it.
pub(crate) fn rpc_address(member: &Member) -> String {
    let port = tag(member, "port");
    let ip = match <[u8; 4]>::try_from(member.addr.0.as_slice()) {
        Ok(v4) => std::net::Ipv4Addr::from(v4).to_string(),
        Err(_) => match <[u8; 16]>::try_from(member.addr.0.as_slice()) {
            Ok(v6) => match std::net::Ipv6Addr::from(v6).to_ipv4_mapped() {
                Some(v4) => v4.to_string(),
                None => format!("[{}]", std::net::Ipv6Addr::from(v6)),
            },
            Err(_) => tag(member, "rpc_addr").to_owned(),
        },
    };
    format!("{ip}:{port}")
}

/// Prints the health of all servers as the leader sees it, and their conditions. The exit status is 1 unless all are
/// healthy and none has more than a notice, for the use of scripts.
///
/// # Errors
/// Fails if the call fails. The conditions are printed even then, since they say why there is no leader.
pub(crate) fn health(context: &Context, out: &mut dyn Write) -> Result<Exit, Failure> {
    let request = GenericRequest { query: context.fresh_query() };
    let client = context.client();
    let reply = match client.invoke(methods::OperatorServerHealth, &request) {
        Ok(reply) => reply,
        Err(error) => {
            if !context.json && matches!(error, crate::client::Error::Answered { .. }) {
                print_conditions(out, &conditions(&client, &request))?;
            }
            return Err(error.into());
        }
    };
    let mut reports = conditions(&client, &request);
    if reply.healthy {
        // The leader has heard from every server. Another server's reports can be a heartbeat older than that.
        reports.iter_mut().for_each(|report| report.conditions.retain(|condition| condition.name != STARTING));
    }
    let is_degraded = each_condition(&reports).any(|(_, condition)| !condition.is_notice());
    if context.json {
        let value = json!({
            "healthy": reply.healthy, "failure_tolerance": reply.failure_tolerance, "leader": reply.leader,
            "voters": reply.voters, "servers": reply.servers.iter().map(to_json).collect::<Vec<_>>(),
            "conditions": each_condition(&reports).map(condition_json).collect::<Vec<_>>(),
        });
        output::json(out, &value)?;
    } else {
        let has_conditions = each_condition(&reports).next().is_some();
        let healthy = if reply.healthy && is_degraded { "degraded".to_owned() } else { yes_no(reply.healthy) };
        writeln!(out, "Healthy: {healthy}, failure tolerance: {}\n", reply.failure_tolerance)?;
        let head = [
            "Name",
            "Address",
            "Status",
            "Healthy",
            "Leader",
            "Voter",
            "Last contact",
            "Term",
            "Index",
            "Stable since",
        ];
        output::list(out, &reply.servers, head, |one| {
            [
                output::clean(&one.name),
                output::clean(&one.address),
                status(one.serf_status).to_owned(),
                yes_no(one.healthy),
                yes_no(one.leader),
                yes_no(one.voter),
                last_contact_text(one.last_contact),
                one.last_term.to_string(),
                one.last_index.to_string(),
                since(one).unwrap_or_else(|| "-".to_owned()),
            ]
        })?;
        let refusing: Vec<&ServerHealth> = reply.servers.iter().filter(|one| !one.refuses_writes.is_empty()).collect();
        if !refusing.is_empty() || has_conditions {
            writeln!(out)?;
        }
        for one in refusing {
            writeln!(out, "{}", output::clean(&one.refuses_writes))?;
        }
        print_conditions(out, &reports)?;
        if !reply.healthy && !is_degraded && reply.servers.iter().all(|one| status(one.serf_status) == "alive") {
            writeln!(
                out,
                "\nA server is not in step with the leader. One that has just started needs about 10 seconds."
            )?;
        }
    }
    Ok(if reply.healthy && !is_degraded { Exit::Done } else { Exit::Failed })
}

/// Returns a warning for each condition that needs an operator, if the token may read the conditions.
pub(super) fn warnings(client: &Client, request: &GenericRequest) -> Vec<String> {
    let reports = conditions(client, request);
    let urgent = each_condition(&reports).filter(|(_, condition)| !condition.is_notice() && condition.name != STARTING);
    // All servers have the same history.
    let of_history = each_condition(&reports).find(|(_, condition)| condition.name == HISTORY_FULL);
    urgent.chain(of_history).map(|(server, condition)| condition_text(server, condition)).collect()
}

/// Returns a warning for each server whose audit log fails, which may make it unfit to lead.
pub(super) fn audit_warnings(client: &Client, request: &GenericRequest) -> Vec<String> {
    let reports = conditions(client, request);
    let failing = each_condition(&reports).filter(|(_, condition)| condition.name == AUDIT_FAILING);
    failing.map(|(server, condition)| condition_text(server, condition)).collect()
}

/// Returns the conditions of all servers. There are none from Nomad's.
fn conditions(client: &Client, request: &GenericRequest) -> Vec<HealthResponse> {
    let reply = client.invoke(methods::ServerConditions, request);
    reply.map(|reply| reply.servers).unwrap_or_default()
}

/// Returns each condition with the name of its server.
fn each_condition(reports: &[HealthResponse]) -> impl Iterator<Item = (&str, &HealthCondition)> {
    reports.iter().flat_map(|server| server.conditions.iter().map(|condition| (server.name.as_str(), condition)))
}

fn condition_json((server, condition): (&str, &HealthCondition)) -> Value {
    let HealthCondition { name, severity, cause, remedy } = condition;
    json!({ "server": server, "name": name, "severity": severity, "cause": cause, "remedy": remedy })
}

fn condition_text(server: &str, condition: &HealthCondition) -> String {
    let verb = if condition.is_notice() { "has a" } else { "is" };
    format!("{server} {verb} {} ({}): {}", condition.severity, condition.name, condition.cause)
}

fn print_conditions(out: &mut dyn Write, reports: &[HealthResponse]) -> std::io::Result<()> {
    for (server, condition) in each_condition(reports) {
        writeln!(out, "{}", output::clean(&condition_text(server, condition)))?;
        writeln!(out, "  Remedy: {}", output::clean(&condition.remedy))?;
    }
    Ok(())
}

fn to_json(one: &ServerHealth) -> Value {
    json!({
        "id": one.id, "name": one.name, "address": one.address, "status": status(one.serf_status),
        "healthy": one.healthy, "leader": one.leader, "voter": one.voter,
        "last_contact": (one.last_contact != i64::MAX).then(|| last_contact_text(one.last_contact)),
        "last_term": one.last_term, "last_index": one.last_index, "stable_since": since(one),
        "refuses_writes": (!one.refuses_writes.is_empty()).then_some(&one.refuses_writes),
        "free_bytes": one.free_bytes, "min_free_bytes": one.min_free_bytes,
    })
}

/// Returns the name of a Serf member status.
fn status(number: i64) -> &'static str {
    match number {
        1 => "alive",
        2 => "leaving",
        3 => "left",
        4 => "failed",
        _ => "unknown",
    }
}

fn last_contact_text(nanos: i64) -> String {
    match u64::try_from(nanos) {
        Ok(nanos) if nanos < i64::MAX as u64 => format_duration(std::time::Duration::from_nanos(nanos)),
        _ => "never".to_owned(),
    }
}

/// Returns the time of the server's last change of health, or `None` if it is unknown.
fn since(one: &ServerHealth) -> Option<String> {
    let is_known = one.stable_since != go_zero_time();
    let nanos = go_time_unix_nanos(&one.stable_since.0).filter(|_| is_known)?;
    Some(WallTime::from_unix_nanos(nanos.div_euclid(1_000_000_000).saturating_mul(1_000_000_000)).rfc3339())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::msgpack::Bytes;

    #[test]
    fn unstable_server_has_no_stable_since_time() {
        assert_eq!(since(&ServerHealth { stable_since: go_zero_time(), ..ServerHealth::default() }), None);
    }

    #[test]
    fn a_member_is_found_by_address_or_by_name() {
        let tags = [("port", "4647"), ("rpc_addr", "hf1.example.com")];
        let member = |addr: Vec<u8>| Member {
            addr: Bytes(addr),
            tags: tags.map(|(key, value)| (key.to_owned(), value.to_owned())).into(),
            ..Member::default()
        };
        let v6: std::net::Ipv6Addr = "2001:db8::1".parse().unwrap();
        for (addr, address) in [
            (vec![10, 0, 0, 1], "10.0.0.1:4647"),
            (v6.octets().to_vec(), "[2001:db8::1]:4647"),
            ([vec![0; 10], vec![0xff, 0xff, 10, 0, 0, 1]].concat(), "10.0.0.1:4647"),
            (vec![], "hf1.example.com:4647"),
        ] {
            let member = member(addr);
            assert_eq!(rpc_address(&member), address);
            assert!(leads(&member, address) && !leads(&member, "") && is_voter(&member));
        }
    }

    #[test]
    fn last_contact_and_status_are_formatted_as_text() {
        for (nanos, text) in [(0, "0s"), (20_000_000, "20ms"), (i64::MAX, "never"), (-1, "never")] {
            assert_eq!(last_contact_text(nanos), text);
        }
        assert_eq!((status(1), status(4), status(9)), ("alive", "failed", "unknown"));
        assert_eq!(since(&ServerHealth::default()), None);
    }
}
