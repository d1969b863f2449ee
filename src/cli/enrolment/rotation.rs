//! `holdfast ca`: shows the CAs, and takes a cluster from one CA to the next.

use std::io::Write;
use std::path::Path;
use std::time::Duration;

use serde_json::json;

use crate::cli::args::{CaCommand, Global};
use crate::cli::{Context, Exit, Failure, output, region, site};
use crate::console::log_line;
use crate::edge::sys::clock;
use crate::wire::body::site::SiteStub;
use crate::wire::enrolment::{AuthorityRequest, EnrolmentStub};
use crate::wire::entry::enrolment::EnrolledRole;
use crate::wire::methods::{self};

use super::admin::{enrolments, read_authority, write};
use super::own_server::OwnServer;
use super::profile::Source;
use super::{lifetime_secs, profile_use, wait_for, wait_within};

/// Time that machine profiles get to follow a new CA after their agents. It covers one retry of their unit.
const MACHINE_PROFILES_WAIT: Duration = Duration::from_secs(20);

/// The way in which the command reaches the cluster.
enum Caller<'a> {
    /// Through the profile, or as the options say.
    Usual(&'a Global),
    /// As root on a server, with that server's key.
    Root(Box<OwnServer>),
}

impl<'a> Caller<'a> {
    /// Sets up `context` in the usual way. If that gives no access, or if `dir` names a server, uses that server's key.
    fn connect(context: &mut Context, global: &'a Global, dir: Option<&Path>) -> Result<Caller<'a>, Failure> {
        if dir.is_some() {
            return Ok(Caller::Root(Box::new(OwnServer::in_dir(dir, context)?)));
        }
        let failure = match profile_use::apply(global, context) {
            Ok(false) if global.region.is_some() => return Ok(Caller::Usual(global)),
            Ok(false) => return region::use_servers(global, context)?.map_or(Ok(Caller::Usual(global)), Err),
            Ok(true) => match read_authority(context) {
                Err(Failure::Call(error)) if error.answer().is_none() => Failure::Call(error),
                _ => return Ok(Caller::Usual(global)),
            },
            Err(failure) => failure,
        };
        // The server's key is of no use in another region.
        let own = OwnServer::of_caller(context, global.region.as_deref())?;
        own.map(|own| Caller::Root(Box::new(own))).ok_or(failure)
    }

    /// Renews the caller's profile, if it has one.
    fn follow(&mut self, context: &mut Context) -> Result<(), Failure> {
        match self {
            Caller::Usual(global) => {
                let region = context.region.clone();
                profile_use::apply(global, context).map(|_| context.region = region)
            }
            Caller::Root(own) => own.renew_profile(),
        }
    }

    /// Waits until the caller's profile has the CA of this generation, which it cannot fetch after a handover.
    fn await_profile(&mut self, context: &mut Context, generation: u64, force: bool) -> Result<(), Failure> {
        let Some(profile) = profile_use::in_use(context) else { return self.follow(context) };
        wait_for(|| (self.follow(context).is_ok() && profile.generation() >= generation).then_some(()))
            .ok_or_else(|| unfinished("your profile has not followed"))?;
        let stored = Source::find().and_then(|source| source.read().ok()?);
        if force || stored.is_some_and(|stored| stored.credentials.record.generation >= generation) {
            return Ok(());
        }
        Err(unfinished("your profile's file cannot be written and would be shut out, which needs --force"))
    }
}

/// Runs a `ca` subcommand.
///
/// # Errors
/// A call fails, or a running server does not follow the new CA.
pub(in crate::cli) fn ca(
    context: &mut Context,
    global: &Global,
    out: &mut dyn Write,
    command: &CaCommand,
) -> Result<Exit, Failure> {
    let CaCommand::Rotate { compromised, force, certificate_lifetime, dir } = command else {
        let authorities = read_authority(context)?.authorities;
        let lines: Vec<String> = authorities.lines().map(output::clean).collect();
        return context.print(out, &json!({ "certificates": authorities }), &lines.join("\n"));
    };
    let lifetime_secs = lifetime_secs(*certificate_lifetime)?.unwrap_or(0);
    let mut caller =
        if *compromised { Caller::connect(context, global, dir.as_deref())? } else { Caller::Usual(global) };
    let request = AuthorityRequest { lifetime_secs, is_compromised: *compromised, write: context.write() };
    let generation = |context: &Context| read_authority(context).ok().map(|present| present.generation);
    let before = compromised.then(|| generation(context)).flatten();
    let mut index = write(context, methods::CaRotate, &request)?;
    // The servers make no further CA if that would end an unfinished handover.
    let is_kept = before.is_some() && generation(context) == before;
    if *compromised {
        index = retire(context, &mut caller, &request, *force)?;
    } else {
        caller.follow(context)?;
        if await_servers(context).is_none() {
            log_line("warning: a running server has not followed yet, and new join tokens fail at it; see its log");
        }
    }
    if is_kept {
        log_line("warning: this only finished the earlier rotation; repeat the command to replace the present CA too");
    }
    let done = if is_kept { "Finished replacing" } else { "Replaced" };
    context.print(out, &json!({ "index": index }), &format!("{done} the CA, index {index}"))
}

/// Stops trusting the replaced CAs once the caller and the running machines have followed. Returns the index of that.
fn retire(
    context: &mut Context,
    caller: &mut Caller<'_>,
    request: &AuthorityRequest,
    force: bool,
) -> Result<u64, Failure> {
    let present = read_authority(context)?;
    if present.is_in_handover {
        log_line("the old CA's key is lost, so the servers keep their certificates until the others have the new CA");
        // A server refuses the new CA's certificates until it has followed.
        await_servers(context);
        caller.await_profile(context, present.generation, force)?;
        await_expired_agents(context)?;
    } else {
        // The caller's own profile must follow while it still can.
        caller.follow(context)?;
    }
    let behind = await_followers(context, force)?;
    let late_machines = await_machine_profiles(context);
    // Older servers have no sites.
    let links = site::read_fresh(context).map(|reply| reply.links).unwrap_or_default();
    let index = write(context, methods::CaRetire, request)?;
    report_ended(&links);
    // A server trusts the old CA until it has renewed again.
    caller.follow(context)?;
    let late = || Failure::Other("the old CA is retired, but a running server still trusts it; see its log".to_owned());
    await_servers(context).ok_or_else(late)?;
    log_line("the old CA is no longer trusted, and all join tokens are revoked");
    for row in behind {
        let remedy = if row.role == EnrolledRole::Profile {
            format!("a new one; its token stays valid until \"holdfast enrolment revoke {}\"", output::clean(&row.id))
        } else {
            "\"holdfast join --reset\" with a new token".to_owned()
        };
        log_line(&format!("{} {} has not followed, and needs {remedy}", row.role.word(), output::clean(&row.name)));
    }
    for name in late_machines {
        log_line(&format!(
            "the machine profile of {name} has not followed, and needs \"holdfast join\" with a new token"
        ));
    }
    if present.is_in_handover {
        log_line("see \"A lost key ring\" in holdfast-troubleshooting(7) for the remaining steps");
    }
    Ok(index)
}

/// Says that the links to other sites have ended, since the servers discard the site's key with the old CA.
fn report_ended(links: &[SiteStub]) {
    let names: Vec<&str> = links.iter().filter(|row| site::is_link(row)).map(|row| row.name.as_str()).collect();
    if !names.is_empty() {
        log_line(&format!(
            "the links to these sites have ended: {}. Each needs a new invitation: run \"holdfast site invite\" at one \
             end and \"holdfast site link\" at the other. The site then has the default grant, so repeat \"holdfast \
             site grant\"",
            output::clean(&names.join(", "))
        ));
    }
}

/// Returns the failure of a command that leaves the old CA trusted.
fn unfinished(obstacle: &str) -> Failure {
    Failure::Other(format!(
        "the CA is replaced, but the old one is still trusted, because {obstacle}; see \"holdfast enrolment list\" and \
         the machines' logs, and repeat this command"
    ))
}

/// Waits until the running servers have certificates of the present CA. Returns `None` if that takes too long.
fn await_servers(context: &Context) -> Option<()> {
    let is_done = |row: &EnrolmentStub| row.has_present_ca || !(row.is_member && row.is_running);
    wait_for(|| enrolments(context).ok().filter(|all| all.iter().all(is_done))).map(drop)
}

/// Waits for the agents whose certificates have expired for lack of the CA's key, as long as some follow. They may be
/// running although they count as away. None can follow once the servers' certificates have expired too.
fn await_expired_agents(context: &Context) -> Result<(), Failure> {
    let (all, now) = (enrolments(context)?, clock::wall().unix_seconds());
    if all.iter().any(|row| row.is_member && row.expires > now) {
        let is_cut_off = |row: &EnrolmentStub| row.role == EnrolledRole::Agent && !row.is_running && row.expires <= now;
        await_progress(context, all, |row| is_behind(row) && is_cut_off(row));
    }
    Ok(())
}

/// Gives the machine profiles of the running agents some time to follow. Returns the names of the agents that have
/// followed without theirs.
fn await_machine_profiles(context: &Context) -> Vec<String> {
    let is_late = |row: &EnrolmentStub| {
        !row.is_revoked && row.has_present_ca && row.machine_profile.as_ref().is_some_and(|it| !it.has_present_ca)
    };
    let mut late: Vec<EnrolmentStub> = Vec::new();
    wait_within(MACHINE_PROFILES_WAIT, || {
        late = enrolments(context).ok()?.into_iter().filter(is_late).collect();
        late.iter().all(|row| !row.is_running).then_some(())
    });
    late.iter().map(|row| output::clean(&row.name)).collect()
}

fn is_behind(row: &EnrolmentStub) -> bool {
    !row.is_revoked && !row.has_present_ca
}

/// Waits until no enrolment `is_awaited`, or until their number stops falling. Returns the last list.
fn await_progress(
    context: &Context,
    mut all: Vec<EnrolmentStub>,
    is_awaited: impl Fn(&EnrolmentStub) -> bool,
) -> Vec<EnrolmentStub> {
    let count = |all: &[EnrolmentStub]| all.iter().filter(|row| is_awaited(row)).count();
    while let left @ 1.. = count(&all) {
        let Some(newer) = wait_for(|| enrolments(context).ok().filter(|newer| count(newer) < left)) else { break };
        all = newer;
    }
    all
}

/// Waits for the running machines to follow the present CA, as long as some do. Returns all who have not.
///
/// # Errors
/// No majority of the servers has followed or, without `force`, a running machine has not.
fn await_followers(context: &Context, force: bool) -> Result<Vec<EnrolmentStub>, Failure> {
    let is_awaited = |row: &EnrolmentStub| is_behind(row) && row.is_running;
    let all = await_progress(context, enrolments(context)?, is_awaited);
    let (late, followed): (Vec<_>, Vec<_>) = all.iter().filter(|row| row.is_member).partition(|row| is_behind(row));
    let obstacle = match all.iter().filter(|row| is_awaited(row)).count() {
        _ if followed.len() <= late.len() => "no majority of the servers has followed".to_owned(),
        left @ 1.. if !force => format!("{left} of the running machines would be shut out, which needs --force"),
        _ => return Ok(all.into_iter().filter(is_behind).collect()),
    };
    Err(unfinished(&obstacle))
}
