//! `holdfast leave`: takes this machine's server and agent out of their cluster for good, with their own keys.

use std::io::Write;

use serde_json::json;

use crate::base::suggest::shell_path;
use crate::cli::args::LeaveArgs;
use crate::cli::var::purge::confirm;
use crate::cli::{Context, Exit, Failure, output};
use crate::console::log_line;
use crate::edge::enrolment::call::EnrolmentClient;
use crate::edge::enrolment::store::Credentials;
use crate::server::io::RenewalErrorKind;
use crate::wire::enrolment::{LeaveRequest, LeaveResponse};

use super::machine::Machine;
use super::{administrators, explained, wait_for};

const REVOKE: &str = "if the servers are gone, use \"holdfast enrolment revoke\" and stop the unit";

/// Runs the command. A repetition succeeds too.
///
/// # Errors
/// The machine has not joined, the cluster refuses or cannot be reached, or the user declines.
pub(in crate::cli) fn run(context: &Context, out: &mut dyn Write, args: &LeaveArgs) -> Result<Exit, Failure> {
    let mut parts = Vec::new();
    // The server goes first, because only its departure can be refused.
    for is_server in [true, false] {
        let machine = Machine::find(is_server, args.dir.as_deref())?;
        parts.extend(machine.credentials()?.map(|held| (machine, held)));
    }
    if parts.is_empty() {
        return Err(Failure::Other("this machine has no server or agent from \"holdfast init\" or \"join\"".into()));
    }
    let (mut servers, mut left, mut text) = (Vec::new(), Vec::new(), String::new());
    for (machine, held) in &parts {
        end_enrolment(context, machine, held, args.yes, &mut servers)?;
        machine.retire()?;
        let (role, name) = (&held.record.role, &held.record.name);
        text += &format!("The {role} {} has left its cluster\n", output::clean(name));
        left.push(json!({ "name": name, "role": role }));
        advise(machine);
    }
    context.print(out, &json!({ "left": left }), &text)
}

/// Removes a server from the members, and revokes an enrolment. `servers` are the members that are known so far.
fn end_enrolment(
    context: &Context,
    machine: &Machine,
    held: &Credentials,
    yes: bool,
    servers: &mut Vec<String>,
) -> Result<(), Failure> {
    let own = machine.advertised().filter(|_| machine.is_server);
    let known: Vec<_> = own.iter().chain(&held.record.servers).chain(machine.configured_servers()).cloned().collect();
    let mut step = |request: &LeaveRequest| {
        let client = EnrolmentClient::trusting(held, if servers.is_empty() { &known } else { servers })?;
        let reply = client.within(context.settings.timeout).leave(held, request.clone())?;
        *servers = reply.servers.iter().filter(|address| own.as_ref() != Some(*address)).cloned().collect();
        Ok(reply)
    };
    let mut finish = |accepts_risk: bool, spares_profiles: bool| -> Result<LeaveResponse, Failure> {
        let request = LeaveRequest { accepts_risk, spares_profiles, ..LeaveRequest::default() };
        // The leader may change meanwhile, or be busy with another member.
        let is_final = |result: &Result<LeaveResponse, crate::server::io::RenewalError>| match result {
            Ok(reply) => reply.has_left || reply.is_risky || (spares_profiles && !reply.profiles.is_empty()),
            Err(error) => error.kind != RenewalErrorKind::Failed,
        };
        let result = wait_for(|| Some(step(&request)).filter(is_final)).unwrap_or_else(|| step(&request));
        result.map_err(|error| explained(&error, REVOKE))
    };
    let asks = administrators::asks(yes);
    let mut reply = finish(yes, asks)?;
    if asks && !reply.has_left && !reply.profiles.is_empty() {
        administrators::confirm(&reply.profiles, false)?;
        reply = finish(false, false)?;
    }
    if reply.is_risky {
        confirm("Leave", "a cluster that could then survive no failure of a server", "changed")?;
        reply = finish(true, false)?;
    }
    if !reply.has_left {
        return Err(Failure::Other("the server has not left in time; try again".to_owned()));
    }
    administrators::report(&reply.profiles);
    Ok(())
}

fn advise(machine: &Machine) {
    if !machine.has_unit() && machine.is_running() {
        log_line(&format!("now stop the holdfastd of {}", shell_path(&machine.config_file)));
    }
    if machine.is_server {
        log_line(&format!(
            "{} still has the cluster's data and keys; see \"Remove a machine\" in holdfast-cluster(7)",
            shell_path(&machine.data_dir)
        ));
    }
}
