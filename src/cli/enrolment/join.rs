//! `holdfast join`: enrols this machine in a cluster, as a server or an agent, and starts it.
//!
//! The new key is stored before it is enrolled, so a run that was interrupted can be repeated with the same token.

use std::io::Write;
use std::path::Path;

use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::base::secret::JOIN_TOKEN_PREFIX;
use crate::base::suggest::shell_path;
use crate::cli::args::JoinArgs;
use crate::cli::{Context, Exit, Failure, output, read_input};
use crate::client::{Client, Settings};
use crate::console::log_line;
use crate::edge::enrolment::call::{Anchor, EnrolmentClient};
use crate::edge::enrolment::store::{Credentials, Record, TOKEN, parse, read_text, write_text};
use crate::edge::node::identity;
use crate::edge::sys::entropy;
use crate::server::io::RenewalErrorKind;
use crate::wire::body::node_call::NodeSpecificRequest;
use crate::wire::body::query::QueryOptions;
use crate::wire::body::status::ServersRequest;
use crate::wire::certificate::{inspect, new_key};
use crate::wire::enrolment::{EnrolRequest, EnrolledServers, RenewRequest};
use crate::wire::entry::enrolment::EnrolledRole;
use crate::wire::join_token::JoinToken;
use crate::wire::msgpack::Raw;
use crate::wire::{patch, pem};

use super::machine::{Machine, Plan, remove};
use super::{TWO_SERVERS, explained, profile_use, quorum, wait_for};

/// The file with a key that is being enrolled.
const PENDING: &str = "pending.json";
const NEW_TOKEN: &str = "get a new token from \"holdfast join-token\" on a server";
const JOIN_ANEW: &str = "run \"holdfast join --reset\" with a new token from \"holdfast join-token\"";

/// The secrets of an enrolment that is not complete.
#[derive(Serialize, Deserialize)]
struct Pending {
    key: String,
    token: String,
    /// The name and the join token's digest, which the enrolment of this key would keep.
    #[serde(default)]
    purpose: (String, String),
}

/// Runs `join`.
///
/// # Errors
/// The token is refused, the machine has data or an edited configuration, or the process does not come up.
pub(in crate::cli) fn run(context: &Context, out: &mut dyn Write, args: &JoinArgs) -> Result<Exit, Failure> {
    let (token, dir) = (args.token.as_deref().map(read_token).transpose()?, args.machine.dir.as_deref());
    let server = Machine::find(true, dir)?;
    let is_server = token.as_ref().map_or_else(|| server.is_configured(), |token| token.role == EnrolledRole::Server);
    let machine = Machine::find(is_server, dir)?;
    // A damaged enrolment does not stand in the way of a new one.
    let is_anew = args.machine.reset && token.is_some();
    let held = machine.credentials().or_else(|failure| if is_anew { Ok(None) } else { Err(failure) })?;
    let former_name = held.as_ref().map(|held| held.record.name.clone());
    let (held, former) = if is_anew { (None, held) } else { (held, None) };
    let region = held.as_ref().map(|held| &held.record.region).or(token.as_ref().map(|token| &token.region));
    let needs_token = || Failure::Usage("give the join token, a file with it, or \"-\" for standard input".to_owned());
    let region = region.ok_or_else(needs_token)?.clone();
    let mut plan = machine.plan(&args.machine, &region)?;
    former.iter().filter(|_| is_server).try_for_each(|former| quorum::check_left(&machine, former, &plan))?;
    machine.make_directories()?;

    let held = held.map(|held| confirm(&machine, held, token.as_ref(), &plan)).transpose()?.flatten();
    let is_new = held.is_none();
    let renamed = former_name.filter(|name| args.machine.name.as_ref().is_some_and(|new| new != name));
    // An agent that is reset under another name becomes another node, since it may be a copy of a running one.
    let new_node = (renamed.is_some() && is_anew && !is_server).then_some(machine.enrolment_dir.as_path());
    let (held, secret) = match (held, renamed) {
        (Some(_), Some(name)) => {
            let text =
                format!("this machine is enrolled as {name}; to enrol it as another, give a token and add --reset");
            return Err(Failure::Other(output::clean(&text)));
        }
        (Some(held), None) => (held, None),
        (None, _) => enrol(&machine, token.as_ref().ok_or_else(needs_token)?, &plan, new_node)?,
    };
    if is_server && (is_new || args.machine.reset) {
        quorum::check_joined(&machine, &held, &plan)?;
        machine.clear_data(&plan, args.machine.reset)?;
    } else if is_new {
        machine.stop()?;
        server.retire_if_unused()?;
        if let Some(staged) = new_node {
            let copy =
                |text: Option<String>| write_text(&machine.data_dir.join(identity::FILE), &text.unwrap_or_default());
            machine.as_user(|| read_text(&staged.join(identity::FILE)).and_then(copy))?;
        }
        if machine.is_configured() {
            log_line("programs that have registered services over HTTP must register them again");
        }
        // The package's server may have had the usual ports.
        plan = if machine.is_configured() || args.machine.advertise.is_some() {
            plan
        } else {
            machine.plan(&args.machine, &region)?
        };
    }
    let keeps_config =
        !is_new && machine.is_configured() && args.machine.name.is_none() && args.machine.advertise.is_none();
    if !keeps_config && machine.write_config(&plan, &region, &held.record.servers)? {
        machine.stop()?;
    }
    if is_new || args.machine.reset {
        machine.install(&held, secret.as_deref())?;
    }
    machine
        .as_user(|| [PENDING, identity::FILE].iter().try_for_each(|name| remove(&machine.enrolment_dir.join(name))))?;

    let command = machine.start()?;
    match (&command, is_server) {
        (Some(_), _) => {}
        (None, true) => await_vote(&machine, &held, &plan)?,
        (None, false) => await_node(&machine, &held, &plan)?,
    }
    if is_server && held.record.servers.iter().filter(|address| **address != plan.advertised[0]).count() == 1 {
        log_line(TWO_SERVERS);
    }
    print(context, out, (&machine, &plan), is_server, command.as_deref())
}

/// Reads a token that is given as such, or as a file.
fn read_token(argument: &str) -> Result<JoinToken, Failure> {
    let is_file =
        argument == "-" || (!argument.trim_start().starts_with(JOIN_TOKEN_PREFIX) && Path::new(argument).exists());
    if !is_file && !argument.trim_start().starts_with(JOIN_TOKEN_PREFIX) {
        return Err(Failure::Usage(
            "the argument is neither a join token, which begins with hfj1-, nor a file".to_owned(),
        ));
    }
    let text = if is_file { read_input(Path::new(argument))? } else { argument.to_owned() };
    // A file may have the whole line that `init` has printed.
    JoinToken::parse(text.split_at(text.find(JOIN_TOKEN_PREFIX).unwrap_or(0)).1)
        .map_err(|why| Failure::Usage(why.to_owned()))
}

/// Asks the cluster whether an enrolment is in force. Returns `None` for an agent that needs a new one and has a token.
fn confirm(
    machine: &Machine,
    mut held: Credentials,
    token: Option<&JoinToken>,
    plan: &Plan,
) -> Result<Option<Credentials>, Failure> {
    let is_agent = held.record.role == EnrolledRole::Agent.word();
    if is_agent && machine.as_user(|| identity::of_this_machine(&machine.data_dir))?.0 != held.record.node_id {
        let is_copy = "this machine is a copy of an enrolled one; give it a join token of its own";
        return token.map(|_| None).ok_or_else(|| Failure::Usage(is_copy.to_owned()));
    }
    let mut servers: Vec<String> =
        held.record.servers.iter().chain(token.iter().flat_map(|token| &token.servers)).cloned().collect();
    servers.sort_by_key(|address| (*address == plan.advertised[0], address.clone()));
    servers.dedup();
    let client = EnrolmentClient::trusting(&held, &servers).map_err(Failure::Other)?;
    match client.renew(&mut held, RenewRequest::default()) {
        Err(error) if error.kind == RenewalErrorKind::NotEnrolled && is_agent && token.is_some() => return Ok(None),
        result => result.map_err(|error| explained(&error, JOIN_ANEW))?,
    };
    let trusted = pem::authorities(held.authorities.as_bytes()).unwrap_or_default();
    let is_own =
        |token: &JoinToken| trusted.iter().filter_map(|one| inspect(one)).any(|(key, _)| key == token.authority);
    if !token.is_none_or(is_own) {
        return Err(Failure::Other(
            "this machine is enrolled in another cluster than the token's; add --reset to move it".to_owned(),
        ));
    }
    Ok(Some(held))
}

/// Enrols a new key. Returns its credentials, and for an agent the secret of its ACL token. `new_node` is the directory
/// for a new identity of an agent's node, if it is not to keep its own.
fn enrol(
    machine: &Machine,
    token: &JoinToken,
    plan: &Plan,
    new_node: Option<&Path>,
) -> Result<(Credentials, Option<String>), Failure> {
    let (file, is_agent) = (machine.enrolment_dir.join(PENDING), token.role == EnrolledRole::Agent);
    let (pending, (node_id, node_secret)) = machine.as_user(|| {
        let purpose = (plan.name.clone(), token.digest());
        let pending = match read_text(&file)?.map(|text| parse::<Pending>(&file, &text)).transpose()? {
            Some(pending) if pending.purpose == purpose => pending,
            _ => Pending { key: new_key()?, token: entropy::secret_uuid()?, purpose },
        };
        write_text(&file, &serde_json::to_string(&pending).map_err(|error| error.to_string())?)?;
        Ok((
            pending,
            is_agent
                .then(|| identity::of_this_machine(new_node.unwrap_or(&machine.data_dir)))
                .transpose()?
                .unwrap_or_default(),
        ))
    })?;
    let record = Record::new(token.role, &plan.name, &token.region, &token.servers);
    let mut new = Credentials { record, key: pending.key, ..Credentials::default() };
    let (join_secret, token_secret) = (token.secret_text(), pending.token.clone());
    let request = EnrolRequest { join_secret, node_id, node_secret, token_secret, ..EnrolRequest::default() };
    let client =
        EnrolmentClient::new(Anchor::Pinned(token.authority), &token.region, &token.servers).map_err(Failure::Usage)?;
    let mut result = Ok(());
    // An election ends, and so does the wait of many machines that share the limit of one address.
    wait_for(|| {
        result = client.enrol(&mut new, request.clone());
        (!result.as_ref().is_err_and(|error| error.kind == RenewalErrorKind::Failed)).then_some(())
    });
    if let Err(error) = result {
        if error.kind == RenewalErrorKind::NotEnrolled {
            machine.as_user(|| remove(&file))?;
        }
        return Err(match explained(&error, NEW_TOKEN) {
            Failure::Lost(text) => Failure::Lost(format!("{text}. If the token's servers are gone, {NEW_TOKEN}")),
            failure => failure,
        });
    }
    Ok((new, is_agent.then_some(pending.token)))
}

fn await_vote(machine: &Machine, held: &Credentials, plan: &Plan) -> Result<(), Failure> {
    let own = &plan.advertised[0];
    // The server itself is asked, since the others may still count a former server at its address.
    let tls = Some(profile_use::tls_settings(held)?);
    let client = Client::new(Settings { tls, waits_for_leader: false, ..Settings::new(own) });
    let votes =
        |reply: &EnrolledServers| reply.voters.contains(own) && !reply.table.leader.is_empty() && reply.generation > 0;
    let late = || {
        machine.is_late(&format!(
            "this server is enrolled, but the others must be able to connect to {own}. It has not become a voter"
        ))
    };
    wait_for(|| client.call("Holdfast.Servers", &ServersRequest::default()).ok().filter(votes))
        .map(drop)
        .ok_or_else(late)
}

fn await_node(machine: &Machine, held: &Credentials, plan: &Plan) -> Result<(), Failure> {
    let auth_token =
        machine.as_user(|| read_text(&machine.enrolment_dir.join(TOKEN)))?.unwrap_or_default().trim().to_owned();
    let query = QueryOptions { region: held.record.region.clone(), auth_token, ..QueryOptions::default() };
    let request = NodeSpecificRequest { node_id: held.record.node_id.clone(), query, ..NodeSpecificRequest::default() };
    let client = Client::new(Settings { waits_for_leader: false, ..Settings::new(plan.listen[0].to_string()) });
    let is_ready = |reply: &Raw| patch::text_at(&reply.0, &["Node", "Status"]) == Some("ready");
    let late = || machine.is_late("this agent is enrolled, but has not registered its node");
    wait_for(|| client.call("Node.GetNode", &request).ok().filter(is_ready)).map(drop).ok_or_else(late)
}

fn print(
    context: &Context,
    out: &mut dyn Write,
    (machine, plan): (&Machine, &Plan),
    is_server: bool,
    command: Option<&str>,
) -> Result<Exit, Failure> {
    let role = if is_server { EnrolledRole::Server } else { EnrolledRole::Agent }.word();
    let listen: Vec<String> = plan.listen.iter().map(ToString::to_string).collect();
    let addresses = if is_server { &plan.advertised[..] } else { &listen[..] };
    let mut pairs: Vec<(&str, String)> =
        ["RPC", "HTTP", "Consul", "DNS"].into_iter().zip(addresses.iter().cloned()).collect();
    if context.json {
        let mut value =
            json!({"name": plan.name, "role": role, "config": machine.config_file.to_string_lossy(), "start": command});
        pairs.into_iter().for_each(|(name, address)| value[name.to_lowercase()] = address.into());
        return context.print(out, &value, "");
    }
    writeln!(out, "This machine is the {role} {} of the cluster.\n", plan.name)?;
    pairs.push(("Configuration", shell_path(&machine.config_file)));
    pairs.extend((!is_server).then(|| ("Services", shell_path(&machine.services_dir()))));
    output::pairs(out, &pairs)?;
    if is_server {
        writeln!(out, "\nFor commands on this machine, \"holdfast profile admin\" makes a profile.")?;
    }
    if let Some(command) = command {
        writeln!(out, "\nStart it, or restart it if it runs, with:\n\n  {command}")?;
    }
    Ok(Exit::Done)
}
