//! The subcommands on the agent and its cluster: `members`, `info`, `join`, `leave`, `force-leave`, `reload` and
//! `operator raft list-peers`.

use std::collections::BTreeMap;
use std::time::Duration;

use regex::Regex;
use serde_json::{Value, json};

use crate::cli::consul::{items, text};
use crate::cli::{Exit, Failure, output};

use super::agent::{Agent, FLAGS, escaped};
use super::flags::Line;
use super::{Ended, Streams, Subcommand};

pub(super) const SUBCOMMANDS: &[Subcommand] = &[
    ("members", &[FLAGS, "detailed wan status= segment= filter="], "", members),
    ("info", &[FLAGS], "", info),
    ("join", &[FLAGS, "wan"], "ADDRESS...", join),
    ("leave", &[FLAGS], "", leave),
    ("force-leave", &[FLAGS, "prune wan"], "NODE", force_leave),
    ("reload", &[FLAGS], "", reload),
    ("operator raft list-peers", &[FLAGS], "", list_peers),
];

/// The exit status of `members` if no member matches.
const NO_MEMBERS: u8 = 2;
/// Time limit of a call that may wait for a leader or a server.
const WITHOUT_LEADER: Duration = Duration::from_millis(700);

/// Returns what the servers know, or null. Health checks call these subcommands before any server answers.
fn if_at_hand(agent: &mut Agent, path: &str) -> Value {
    agent.0.answer_timeout = WITHOUT_LEADER;
    agent.get("", path).unwrap_or_default()
}

fn leader(agent: &mut Agent) -> Option<String> {
    if_at_hand(agent, "status/leader").as_str().filter(|address| !address.is_empty()).map(str::to_owned)
}

fn address(member: &Value) -> String {
    match text(member, "Addr") {
        host if host.contains(':') => format!("[{host}]:{}", member["Port"]),
        host => format!("{host}:{}", member["Port"]),
    }
}

fn status(member: &Value) -> &'static str {
    let number = member["Status"].as_u64().and_then(|number| usize::try_from(number).ok());
    number.and_then(|number| ["none", "alive", "leaving", "left", "failed"].get(number).copied()).unwrap_or("none")
}

fn is_server(member: &Value) -> bool {
    member["Tags"]["role"] == "consul"
}

fn members(line: &Line, streams: &mut Streams<'_>) -> Ended {
    const DOING: &str = "Error retrieving members";
    let wanted = Regex::new(line.text("status"));
    let wanted = wanted.map_err(|error| Failure::Usage(format!("Failed to compile status regexp: {error}")))?;
    let (agent, mut hasty) = (Agent::of(line)?, Agent::of(line)?);
    let (segment, filter, wan) = (escaped(line.text("segment")), escaped(line.text("filter")), wan(line));
    let path = format!("agent/members?segment={segment}&filter={filter}{wan}");
    let mut all = match leader(&mut hasty) {
        Some(_) => agent.get(DOING, &path)?,
        None => if_at_hand(&mut hasty, &format!("{path}&stale")),
    };
    if all.is_null() {
        all = json!([agent.get(DOING, "agent/self")?["Member"]]);
        writeln!(streams.err, "No server has listed the members, so only this agent is shown")?;
    }
    let mut shown = Vec::from_iter(items(&all).iter().filter(|member| wanted.is_match(status(member))));
    if shown.is_empty() {
        return Ok(Exit::Of(NO_MEMBERS));
    }
    shown.sort_by_key(|member| (!is_server(member), text(member, "Name")));
    let is_detailed = line.is_on("detailed");
    let head = if is_detailed { "Tags" } else { "Type Build Protocol DC Partition Segment" };
    let mut rows = Vec::new();
    for member in shown {
        let given = member["Tags"].as_object().into_iter().flatten();
        let mut tags = BTreeMap::from_iter(given.map(|(name, value)| (&**name, value.as_str().unwrap_or_default())));
        tags.extend([("ap", "default"), ("segment", if is_server(member) { "<all>" } else { "<default>" })]);
        let mut row = vec![text(member, "Name").to_owned(), address(member), status(member).to_owned()];
        if is_detailed {
            row.push(Vec::from_iter(tags.iter().map(|(name, value)| format!("{name}={value}"))).join(","));
        } else {
            row.push(if is_server(member) { "server" } else { "client" }.to_owned());
            let tag = |name| tags.get(name).and_then(|value| value.split(':').next()).unwrap_or_default().to_owned();
            row.extend(["build", "vsn", "dc", "ap", "segment"].map(tag));
        }
        rows.push(row);
    }
    streams.table(&Vec::from_iter(["Node", "Address", "Status"].into_iter().chain(head.split(' '))), rows.into_iter())
}

fn wan(line: &Line) -> &'static str {
    if line.is_on("wan") { "&wan=1" } else { "" }
}

fn info(line: &Line, streams: &mut Streams<'_>) -> Ended {
    let mut agent = Agent::of(line)?;
    let (own, leader) = (agent.get("Error querying agent", "agent/self")?, leader(&mut agent));
    let peers = items(&if_at_hand(&mut agent, "status/peers")).len();
    let members = if peers > 0 { if_at_hand(&mut agent, "agent/members?stale") } else { Value::Null };
    let failed = items(&members).iter().filter(|member| status(member) == "failed").count();
    let mut known = json!({ "serf_lan": { "members": items(&members).len(), "failed": failed } });
    if own["Config"]["Server"] == true {
        let leads = leader == Some(address(&own["Member"]));
        known["consul"] = json!({ "leader": leads, "leader_addr": leader.unwrap_or_default() });
        known["raft"] =
            json!({ "num_peers": peers.saturating_sub(1), "state": if leads { "Leader" } else { "Follower" } });
    } else {
        known["consul"] = json!({ "known_servers": peers });
    }
    let mut groups = BTreeMap::<&str, BTreeMap<&str, &Value>>::new();
    for (group, fields) in [&own["Stats"], &known].into_iter().filter_map(Value::as_object).flatten() {
        groups
            .entry(group)
            .or_default()
            .extend(fields.as_object().into_iter().flatten().map(|(name, it)| (&**name, it)));
    }
    for (group, fields) in groups {
        writeln!(streams.out, "{}:", output::clean(group))?;
        for (name, value) in fields {
            let value = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
            writeln!(streams.out, "\t{}", output::clean(&format!("{name} = {value}")))?;
        }
    }
    Ok(Exit::Done)
}

fn join(line: &Line, streams: &mut Streams<'_>) -> Ended {
    if line.operands.is_empty() {
        return Err(Failure::Usage("At least one address to join must be specified.".to_owned()));
    }
    let (agent, mut joined) = (Agent::of(line)?, 0);
    for nth in 0..line.operands.len() {
        let address = line.operand(nth)?;
        let doing = format!("Error joining address '{}'", output::clean(address));
        match agent.send(&doing, "PUT", &format!("agent/join/{}?{}", escaped(address), wan(line)), &[]) {
            Ok(_) => joined += 1,
            Err(failure) => writeln!(streams.err, "{failure}")?,
        }
    }
    if joined == 0 {
        return Err(Failure::Other("Failed to join any nodes.".to_owned()));
    }
    streams.done(format_args!("Successfully joined cluster by contacting {joined} nodes."))
}

fn leave(line: &Line, streams: &mut Streams<'_>) -> Ended {
    Agent::of(line)?.send("Error leaving", "PUT", "agent/leave", &[])?;
    streams.done("Graceful leave complete")
}

fn force_leave(line: &Line, _: &mut Streams<'_>) -> Ended {
    let node = Some(line.operand(0)?).filter(|node| !node.is_empty());
    let node = node.ok_or_else(|| Failure::Usage("A single node name must be specified to force leave.".to_owned()))?;
    let path = format!(
        "agent/force-leave/{}?{}{}",
        escaped(node),
        if line.is_on("prune") { "prune=1" } else { "" },
        wan(line)
    );
    Agent::of(line)?.send("Error force leaving", "PUT", &path, &[]).map(|_| Exit::Done)
}

fn reload(line: &Line, streams: &mut Streams<'_>) -> Ended {
    let answer = Agent::of(line)?.send("Error reloading", "PUT", "agent/reload", &[])?;
    if let Some(why) = serde_json::from_slice::<Value>(&answer).unwrap_or_default()["Unread"].as_str() {
        return Err(Failure::Other(format!("Error reloading: {}; the other files are reloaded", output::clean(why))));
    }
    streams.done("Configuration reload triggered")
}

fn list_peers(line: &Line, streams: &mut Streams<'_>) -> Ended {
    let configuration = Agent::of(line)?.get("Error getting peers", "operator/raft/configuration")?;
    let (servers, index) = (items(&configuration["Servers"]), |server: &Value| server["LastIndex"].as_u64());
    let leaders_index = servers.iter().find(|server| server["Leader"] == true).and_then(index);
    let rows = servers.iter().map(|server| {
        let leads = server["Leader"] == true;
        let lag = leaders_index.zip(index(server)).filter(|_| !leads).map(|(leader, own)| leader.saturating_sub(own));
        let mut row = Vec::from(["Node", "ID", "Address"].map(|field| text(server, field).to_owned()));
        row.extend([
            if leads { "leader" } else { "follower" }.to_owned(),
            (server["Voter"] == true).to_string(),
            text(server, "ProtocolVersion").to_owned(),
            index(server).map_or("-".to_owned(), |index| index.to_string()),
            lag.map_or("-".to_owned(), |lag| format!("{lag} commit{}", if lag == 1 { "" } else { "s" })),
        ]);
        row
    });
    streams
        .table(&["Node", "ID", "Address", "State", "Voter", "RaftProtocol", "Commit Index", "Trails Leader By"], rows)
}
