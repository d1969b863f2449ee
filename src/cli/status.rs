//! `holdfast status`: shows the servers, the leader, the regions, the log position, the size of the data, the node
//! counts, the health of the services and the links to other sites, as the queried server knows them.

use std::collections::BTreeMap;
use std::io::Write;

use serde_json::{Value, json};

use crate::base::size;
use crate::cli::operator::keyring::about_recovery_key;
use crate::cli::output;
use crate::cli::server::{is_voter, leads, rpc_address, tag, version, warnings, yes_no};
use crate::cli::{Context, Exit, Failure, diagnosis, enrolment, service, site};
use crate::client;
use crate::client::Client;
use crate::console::log_line;
use crate::wire::body::node_call::{NodeListFields, NodeListRequest, NodeListResponse};
use crate::wire::body::query::{GenericRequest, QueryOptions};
use crate::wire::body::site::SiteStub;
use crate::wire::body::status::{
    DataFill, DataFillRequest, DataFillResponse, Member, RaftStatsResponse, ServerMembersResponse,
};
use crate::wire::class::ErrorKind;
use crate::wire::methods::{self, Unary};

/// The statuses of a node whose agent is not heard. Only Nomad has the last.
const DOWN: [&str; 4] = ["down", "silent", "stopped", "disconnected"];

const UNSAVED_KEY: &str =
    "needs the recovery key, which nobody has seen: run \"holdfast operator keyring recovery-key\"";

/// A part of the answer, or the server's text when it refused just that part.
type Part<T> = Result<T, String>;

/// The data that the command shows.
struct Overview {
    leader: Part<String>,
    peers: Part<Vec<String>>,
    members: Part<ServerMembersResponse>,
    regions: Part<Vec<String>>,
    raft: Part<RaftStatsResponse>,
    /// `None` if the server does not report it.
    data: Option<DataFill>,
    nodes: Part<BTreeMap<String, usize>>,
    /// The exit status does not depend on these, since a token for the other parts may lack the permission.
    services: service::overview::Overview,
    /// Empty too if the servers have no sites, or the token may not see them.
    sites: Vec<SiteStub>,
    warnings: Vec<String>,
    /// Whether no administrator has seen the recovery key. Only an administrator is told.
    has_unsaved_key: bool,
}

/// Queries the server and prints the overview. If the server refused a part, the rest is printed and the exit status is
/// 1.
///
/// # Errors
/// Fails if the server does not answer.
pub(crate) fn run(context: &Context, out: &mut dyn Write) -> Result<Exit, Failure> {
    let overview = fetch_overview(context)?;
    if context.json {
        output::json(out, &overview.to_json(&context.settings.address))?;
    } else {
        print(out, &overview)?;
        let is_denied = overview.nodes.as_ref().is_err_and(|text| ErrorKind::of_reply(text) == ErrorKind::Denied);
        if let Some(why) = is_denied.then(|| diagnosis::why_denied(context, None)).flatten() {
            log_line(&output::clean(&why));
        }
    }
    for warning in &overview.warnings {
        log_line(&format!("warning: {}; \"holdfast server health\" shows the remedy", output::clean(warning)));
    }
    if overview.members.as_ref().is_ok_and(|reply| has_two_servers(&reply.members)) {
        log_line(enrolment::TWO_SERVERS);
    }
    Ok(if overview.is_whole() { Exit::Done } else { Exit::Failed })
}

/// Whether a cluster with its own CA has exactly two servers.
fn has_two_servers(members: &[Member]) -> bool {
    members
        .iter()
        .filter(|member| (is_voter(member) || member.status == "alive") && tag(member, "enrolled") == "1")
        .count()
        == 2
}

fn fetch_overview(context: &Context) -> Result<Overview, Failure> {
    let client = context.client();
    let request = GenericRequest { query: context.query() };
    let of_nodes =
        NodeListRequest { query: context.query(), list: NodeListFields { fields: None, wants_silence: true } };
    let of_data = DataFillRequest { wants_data: true, query: context.query() };
    let leader = part(&client, methods::StatusLeader, &request)?;
    let stats: Part<DataFillResponse> = part(&client, methods::StatusRaftStats, &of_data)?;
    Ok(Overview {
        leader,
        peers: part(&client, methods::StatusPeers, &request)?,
        members: part(&client, methods::StatusMembers, &request)?,
        regions: part(&client, methods::RegionList, &request)?,
        data: stats.as_ref().ok().and_then(|stats| stats.data.clone()),
        raft: stats.map(|stats| stats.raft),
        warnings: warnings(&client, &request),
        has_unsaved_key: about_recovery_key(&client, QueryOptions { allow_stale: true, ..context.query() })
            .is_ok_and(|reply| reply.is_unsaved),
        services: service::overview::Overview::fetch(context, &client),
        sites: site::read(&client, context.query()).map(|reply| reply.links).unwrap_or_default(),
        // This call comes last, because only the last denial is explained.
        nodes: part(&client, methods::NodeList, &of_nodes)?.map(|list| count(&list)),
    })
}

fn part<M: Unary>(client: &Client, method: M, request: &M::Request) -> Result<Part<M::Reply>, Failure> {
    match client.invoke(method, request) {
        Ok(reply) => Ok(Ok(reply)),
        Err(client::Error::Answered { text, .. }) => Ok(Err(text)),
        Err(error) => Err(error.into()),
    }
}

fn count(list: &NodeListResponse) -> BTreeMap<String, usize> {
    let mut by_status = BTreeMap::new();
    for node in &list.nodes {
        *by_status.entry(node.shown_status().to_owned()).or_insert(0) += 1;
    }
    by_status
}

impl Overview {
    fn is_whole(&self) -> bool {
        self.leader.is_ok()
            && self.peers.is_ok()
            && self.members.is_ok()
            && self.regions.is_ok()
            && self.raft.is_ok()
            && self.nodes.is_ok()
    }

    fn leads(&self, member: &Member) -> bool {
        self.leader.as_ref().is_ok_and(|leader| leads(member, leader))
    }

    fn to_json(&self, address: &str) -> Value {
        let members = self.members.as_ref().map(|members| {
            let each = |member: &Member| {
                json!({
                    "name": member.name, "address": rpc_address(member), "status": member.status,
                    "leader": self.leads(member), "voter": is_voter(member), "tags": member.tags,
                    "build": version(member, members),
                })
            };
            members.members.iter().map(each).collect::<Vec<_>>()
        });
        let raft = self.raft.as_ref().map(|raft| {
            json!({"last_term": raft.last_term, "last_index": raft.last_index, "last_contact": raft.last_contact})
        });
        let down = self.nodes.as_ref().ok().map(|all| DOWN.iter().filter_map(|word| all.get(*word)).sum::<usize>());
        json!({
            "address": address,
            "server": self.members.as_ref().ok().map(|members| {
                json!({"name": members.server_name, "region": members.server_region, "datacenter": members.server_dc})
            }),
            "leader": known(&self.leader.as_ref()),
            "peers": known(&self.peers.as_ref()),
            "members": known(&members),
            "regions": known(&self.regions.as_ref()),
            "raft": known(&raft),
            "data": self.data.as_ref().map(|data| json!({
                "bytes": data.bytes, "room_bytes": data.room_bytes, "fill": data.ratio(),
                "limit_bytes": data.limit_bytes, "server": data.server,
            })),
            "nodes": known(&self.nodes.as_ref()),
            "nodes_down": down,
            "recovery_key_unsaved": self.has_unsaved_key,
            "services": self.services.to_json(),
            "sites": self.sites.iter().map(site::to_json).collect::<Value>(),
        })
    }
}

/// The value, or an object that holds the refusal.
fn known<T: serde::Serialize>(part: &Result<T, &String>) -> Value {
    match part {
        Ok(value) => json!(value),
        Err(text) => json!({"refused": text}),
    }
}

/// Summarizes the members: their total, their number by status, and the number of voters.
fn cluster(members: &[Member]) -> String {
    let mut by_status: BTreeMap<&str, usize> = BTreeMap::new();
    for member in members {
        *by_status.entry(&member.status).or_insert(0) += 1;
    }
    let each: Vec<String> =
        by_status.iter().map(|(status, count)| format!("{count} {}", output::clean(status))).collect();
    let (count, voters) = (members.len(), members.iter().filter(|member| is_voter(member)).count());
    let servers = if count == 1 { "server" } else { "servers" };
    format!("{count} {servers}: {}; {voters} voting", each.join(", "))
}

/// Says how full the data is, and which limit decides that.
fn data_text(data: &DataFill) -> String {
    let percent = data.bytes.saturating_mul(100) / data.room_bytes.max(1);
    let [used, capacity, limit] = [data.bytes, data.room_bytes, data.limit_bytes].map(size::rounded);
    format!("{percent} % full: {used} of {capacity} (limits.memory is {limit} at {})", output::clean(&data.server))
}

fn print(out: &mut dyn Write, overview: &Overview) -> Result<(), Failure> {
    let refused = |text: &String| format!("refused: {}", output::clean(text));
    let say = |part: &Part<String>| match part {
        Ok(text) if text.is_empty() => "none".to_owned(),
        Ok(text) => output::clean(text),
        Err(text) => refused(text),
    };
    let server = match &overview.members {
        Ok(members) => {
            let (name, region, dc) = (&members.server_name, &members.server_region, &members.server_dc);
            format!("{} (region {}, datacenter {})", output::clean(name), output::clean(region), output::clean(dc))
        }
        Err(_) => "unknown".to_owned(),
    };
    let list = |part: &Part<Vec<String>>| say(&part.clone().map(|items| items.join(" ")));
    let raft = overview.raft.as_ref().map(|raft| {
        let contact = match raft.last_contact.as_str() {
            "0" => String::new(),
            "never" => ", no leader contact yet".to_owned(),
            contact => format!(", last leader contact {} ago", output::clean(contact)),
        };
        format!("term {}, index {}{contact}", raft.last_term, raft.last_index)
    });
    let nodes = overview.nodes.as_ref().map(|by_status| {
        let total: usize = by_status.values().sum();
        let each: Vec<String> = by_status.iter().map(|(status, count)| format!("{count} {status}")).collect();
        if total == 0 { "none".to_owned() } else { format!("{total}: {}", each.join(", ")) }
    });
    output::pairs(
        out,
        &[
            ("Server", server),
            ("Leader", say(&overview.leader)),
            ("Cluster", overview.members.as_ref().map(|members| cluster(&members.members)).unwrap_or_else(refused)),
            ("Peers", list(&overview.peers)),
            ("Regions", list(&overview.regions)),
            ("Raft", raft.unwrap_or_else(refused)),
            ("Data", overview.data.as_ref().map_or_else(|| "not reported by this server".to_owned(), data_text)),
            ("Nodes", nodes.map(|text| output::clean(&text)).unwrap_or_else(refused)),
        ],
    )?;
    if overview.has_unsaved_key {
        writeln!(out, "Backup   {UNSAVED_KEY}")?;
    }
    writeln!(out)?;
    overview.services.print(out)?;
    writeln!(out)?;
    if !overview.sites.is_empty() {
        site::print(out, &overview.sites)?;
        writeln!(out)?;
    }
    match &overview.members {
        Err(text) => writeln!(out, "Members  {}", refused(text))?,
        Ok(members) => {
            let head = ["Name", "Address", "Status", "Voter", "Leader", "Region", "Datacenter", "Version"];
            output::list(out, &members.members, head, |member| {
                [
                    output::or_dash(&member.name),
                    output::clean(&rpc_address(member)),
                    output::or_dash(&member.status),
                    yes_no(is_voter(member)),
                    yes_no(overview.leads(member)),
                    output::or_dash(tag(member, "region")),
                    output::or_dash(tag(member, "dc")),
                    output::or_dash(version(member, members)),
                ]
            })?;
        }
    }
    Ok(())
}
