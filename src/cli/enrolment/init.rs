//! `holdfast init`: makes this machine the first server of a new cluster, or of one that is rebuilt from a backup.

use std::io::Write;
use std::path::Path;

use serde_json::json;

use crate::base::suggest::shell_path;
use crate::cli::args::InitArgs;
use crate::cli::operator::keyring::recovery_key;
use crate::cli::{Context, Exit, Failure, output};
use crate::console::log_line;
use crate::edge::enrolment::backup::Backup;
use crate::edge::enrolment::call::EnrolmentClient;
use crate::edge::enrolment::found::{Bootstrap, JOIN_TOKEN_SECS, found};
use crate::server::io::RenewalErrorKind;
use crate::wire::body::query::GenericRequest;
use crate::wire::certificate::server_hosts;
use crate::wire::enrolment::{JoinTokenRequest, RenewRequest};
use crate::wire::entry::enrolment::EnrolledRole::{Agent, Server};
use crate::wire::join_token::JoinToken;
use crate::wire::methods::{self};

use super::config_file::datacenter_setting;
use super::machine::{Machine, Plan};
use super::profile::{self, Profile};
use super::rebuild::{check_cluster_is_gone, former_datacenter, keep_revocations, read_backup};
use super::{admin, administrators, lifetime_secs, profile_use, quorum, wait_for};

/// Runs `init`.
///
/// # Errors
/// The machine has data or an edited configuration, a file cannot be written, or the server does not start.
pub(in crate::cli) fn run(context: &mut Context, out: &mut dyn Write, args: &InitArgs) -> Result<Exit, Failure> {
    let lifetime_secs = lifetime_secs(args.certificate_lifetime)?;
    let machine = Machine::find(true, args.machine.dir.as_deref())?;
    let held = machine.credentials()?;
    let mut backup = read_backup(args, &context.region)?;
    let enrolled = held.as_ref().filter(|_| !args.machine.reset).map(|held| held.record.region.as_str());
    let region = backup.as_ref().and_then(Backup::region).or(enrolled).unwrap_or(&context.region).to_owned();
    let mut plan = machine.plan(&args.machine, &region)?;
    let has_cluster = machine.has_cluster();
    if held.is_some() && !args.machine.reset {
        match (has_cluster, &args.restore) {
            (true, None) => return repeat(context, out, args, &machine, &plan),
            (true, Some(_)) => return Err(Failure::Other(HAS_CLUSTER.to_owned())),
            (false, None) => return Err(Failure::Other(LOST_DATA.to_owned())),
            (false, Some(_)) => {}
        }
    }
    plan.datacenter = datacenter(args, backup.as_ref(), &machine, &plan)?;
    held.iter().filter(|_| !args.force).try_for_each(|held| quorum::check_left(&machine, held, &plan))?;
    if let Some(backup) = backup.as_ref().filter(|_| !args.force) {
        // This server answers too while it waits without data.
        let own = (held.is_some() && !has_cluster).then_some(&plan.advertised[0]);
        check_cluster_is_gone(backup, held.unwrap_or_default(), &region, own)?;
    }
    let profile_file = profile::file_for(&machine, args.machine.dir.as_deref())?;
    machine.make_directories()?;
    machine.clear_data(&plan, args.machine.reset)?;
    if let Some(backup) = &mut backup {
        keep_revocations(backup, &machine)?;
        if let Some(former) = backup.state.server_enrolled_as(&plan.name) {
            log_line(&format!("this server replaces the snapshot's {}, whose enrolment {} ends", plan.name, former.id));
        }
    }
    machine.withdraw()?;
    machine.write_config(&plan, &region, &[])?;
    let hosts = server_hosts(plan.advertised.each_ref(), &plan.name);
    let bootstrap = Bootstrap {
        data_dir: &machine.data_dir,
        name: &plan.name,
        region: &region,
        address: &plan.advertised[0],
        hosts: &hosts,
        administrator: &profile::administrator(&plan.name),
        lifetime_secs,
        backup,
    };
    let founded = machine.as_user(|| found(bootstrap))?;
    administrators::report(&founded.ended_profiles);
    if let Some(notice) = &founded.links_off {
        log_line(&output::clean(notice));
    }
    machine.install(&founded.server, None)?;
    let (credentials, token) = founded.administrator;
    let profile = Profile::new(credentials, token, Some(machine.enrolment_dir.clone()));
    profile.replace(&profile_file)?;
    let command = machine.start()?;
    if command.is_none() {
        profile_use::adopt(profile, &profile_file, context)?;
        await_leader(context, &machine)?;
    }
    let head = if args.restore.is_some() { "Rebuilt the cluster" } else { "Created a cluster" };
    let head = format!("{head} with the server {} at {}.", plan.name, plan.advertised[0]);
    print(
        context,
        out,
        (&head, true),
        (&machine, &plan, &profile_file),
        command.as_deref(),
        (&founded.join_tokens, Some(founded.recovery_key.to_text())),
    )
}

/// Returns the datacenter of a new or rebuilt cluster.
///
/// # Errors
/// An edited configuration has another one.
fn datacenter(args: &InitArgs, backup: Option<&Backup>, machine: &Machine, plan: &Plan) -> Result<String, Failure> {
    let present = plan.datacenter.as_str();
    let former = || backup.map(|backup| former_datacenter(backup, machine.is_configured().then_some(present)));
    let name = args.datacenter.as_deref().or_else(former).unwrap_or(present);
    if machine.is_edited() && name != present {
        let (file, setting) = (shell_path(&machine.config_file), datacenter_setting(name));
        return Err(Failure::Other(output::clean(&format!(
            "{file} has been edited, and is never overwritten; write this there: {setting}"
        ))));
    }
    Ok(name.to_owned())
}

const HAS_CLUSTER: &str = "this server has a cluster's data, which is never overwritten. Restore into a running cluster with \
                           \"holdfast operator snapshot restore\"; to rebuild a lost one here, add --reset. \
    After an interrupted rebuild, \"holdfast init\" without --restore completes it";
const LOST_DATA: &str = "this machine is enrolled in a cluster but has none of its data, and never founds a second one. Start \
                         the server, and it rejoins the others. If they are lost too, rebuild with --restore; to begin an \
                         unrelated cluster, use --reset";

const NO_MEMBER: &str = "this server has been removed from its cluster, or revoked. To add it again, run \"holdfast join \
                         --reset\" with a new token from \"holdfast join-token --server\"";
/// Number of servers that a cluster should have, and from which a repeated `init` makes no tokens for more.
const SERVERS_WANTED: usize = 3;

/// Completes an earlier `init`, and prints new join tokens. These do not count as a change.
fn repeat(
    context: &mut Context,
    out: &mut dyn Write,
    args: &InitArgs,
    machine: &Machine,
    plan: &Plan,
) -> Result<Exit, Failure> {
    if let Some(name) = args.datacenter.as_deref().filter(|name| *name != plan.datacenter) {
        return Err(Failure::Other(format!(
            "--datacenter: the cluster exists, and is called {:?}; to rename it, write {} into the configuration of \
             every server, and restart them",
            plan.datacenter,
            datacenter_setting(name)
        )));
    }
    if args.certificate_lifetime.is_some() {
        log_line("the cluster exists, so its certificates keep their lifetime; see \"holdfast ca rotate\"");
    }
    let mut held = machine.credentials()?.unwrap_or_default();
    if machine.is_moved(plan) {
        machine.stop()?;
        held.record.servers = machine.servers_after_move(&held.record.servers, plan, &[]);
        machine.install(&held, None)?;
    }
    let is_reconfigured = machine.write_config(plan, &held.record.region, &[])?;
    if is_reconfigured {
        machine.stop()?;
    }
    let mut has_changed = is_reconfigured || machine.needs_start();
    let (file, head) =
        (profile::file_for(machine, args.machine.dir.as_deref())?, "This machine is a server of a cluster already.");
    let command = machine.start()?;
    if command.is_some() && (has_changed || !machine.is_running()) {
        let head = format!("{head} Once it runs with this configuration, repeat this command for join tokens.");
        return print(context, out, (&head, has_changed), (machine, plan, &file), command.as_deref(), (&[], None));
    }
    // The profile of a revoked server has ended too, and its error would advise another one from this machine.
    let client = EnrolmentClient::trusting(&held, &held.record.servers).map_err(Failure::Other)?;
    if client
        .renew(&mut held.clone(), RenewRequest::default())
        .is_err_and(|it| it.kind == RenewalErrorKind::NotEnrolled)
    {
        return Err(Failure::Other(NO_MEMBER.to_owned()));
    }
    let profile = match Profile::read(&file)?.filter(|profile| profile.is_of(machine)) {
        Some(profile) => profile,
        None => {
            has_changed = true;
            let mut made = Err(machine.is_late("the server has not answered"));
            wait_for(|| {
                made = profile::make_administrator(machine, &file);
                (!matches!(made, Err(Failure::Lost(_)))).then_some(())
            });
            made?
        }
    };
    profile_use::adopt(profile, &file, context)?;
    await_leader(context, machine)?;
    let (mut servers, id) = (admin::enrolments(context)?, held.id().map_err(Failure::Other)?);
    servers.retain(|row| row.role == Server && !row.is_revoked);
    // The profile may have reached the other servers.
    if !servers.iter().any(|row| row.id == id && (row.is_member || row.machine_id.is_empty())) {
        return Err(Failure::Other(NO_MEMBER.to_owned()));
    }
    let request = |role| JoinTokenRequest {
        role,
        is_reusable: role == Agent,
        ttl_secs: JOIN_TOKEN_SECS,
        ..JoinTokenRequest::default()
    };
    let roles: &[_] = if servers.len() < SERVERS_WANTED { &[Server, Server, Agent] } else { &[Agent] };
    let tokens = roles.iter().map(|role| admin::make_join_token(context, request(*role), &[]));
    let tokens: Vec<JoinToken> = tokens.collect::<Result<_, _>>()?;
    // The cluster has none while a server runs an earlier version.
    let key = recovery_key(context).ok().map(|reply| reply.key);
    print(context, out, (head, has_changed), (machine, plan, &file), None, (&tokens, key))
}

fn await_leader(context: &Context, machine: &Machine) -> Result<(), Failure> {
    let request = GenericRequest { query: context.fresh_query() };
    let serves = || context.client().invoke(methods::CaRead, &request).ok().map(drop);
    wait_for(serves).ok_or_else(|| machine.is_late("the server has not found a leader"))
}

fn print(
    context: &Context,
    out: &mut dyn Write,
    (head, has_changed): (&str, bool),
    (machine, plan, profile_file): (&Machine, &Plan, &Path),
    command: Option<&str>,
    (tokens, recovery_key): (&[JoinToken], Option<String>),
) -> Result<Exit, Failure> {
    let of_role = |role| tokens.iter().filter(|token| token.role == role).map(JoinToken::to_text).collect::<Vec<_>>();
    let (servers, agents, page) = (of_role(Server), of_role(Agent), format!("https://{}/ui/", plan.advertised[1]));
    if context.json {
        let value = json!({
            "name": plan.name, "address": plan.advertised[0], "config": machine.config_file.to_string_lossy(),
            "profile": profile_file.to_string_lossy(), "page": page, "start": command, "server_tokens": servers,
            "agent_token": agents.first(), "recovery_key": recovery_key, "changed": has_changed,
            "datacenter": plan.datacenter,
        });
        return context.print(out, &value, "");
    }
    writeln!(out, "{head}\n")?;
    let [config, profile, backups] = [&machine.config_file, profile_file, &machine.backup_dir()].map(shell_path);
    let page = format!("{page} or, without a certificate warning: holdfast ui --serve");
    let datacenter = output::clean(&plan.datacenter);
    output::pairs(
        out,
        &[("Datacenter", datacenter), ("Configuration", config), ("Your profile", profile.clone()), ("Web page", page)],
    )?;
    if !profile::is_default(profile_file) {
        writeln!(out, "\nSelect the profile with:\n\n  export {}={profile}", profile::VARIABLE)?;
    }
    if let Some(command) = command {
        writeln!(out, "\nStart the server with:\n\n  {command}")?;
    }
    let for_agents = if servers.is_empty() {
        "Within 24 hours, run this on any other machine"
    } else {
        "and this on any other machine"
    };
    for (text, tokens) in
        [("Within 24 hours, run one of these on each of two more servers", servers), (for_agents, agents)]
    {
        if !tokens.is_empty() {
            writeln!(out, "\n{text}:\n")?;
        }
        tokens.iter().try_for_each(|token| writeln!(out, "  holdfast join {token}"))?;
    }
    if let Some(key) = recovery_key {
        writeln!(
            out,
            "\nTo rebuild a lost cluster you need a snapshot and this recovery key:\n\n  {key}\n\n\
             Keep both off these machines, and apart: together they open every secret.\n\
             Each server takes snapshots by itself, in {backups}.\n\
             See holdfast-cluster(7)."
        )?;
    }
    Ok(Exit::Done)
}
