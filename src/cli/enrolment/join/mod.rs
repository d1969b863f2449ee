//! `holdfast join`: makes this machine a working server or agent of a cluster.
//!
//! A machine without an enrolment gets one. An enrolled machine is compared with the cluster, and what differs is
//! repaired. Under systemd, the command then starts the process and waits until it takes part.

mod checks;
mod comparison;
mod datacenter;
mod from_consul;
mod handover;
mod new_key;
mod permissions;

use std::io::Write;
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use serde_json::json;

use crate::base::secret::JOIN_TOKEN_PREFIX;
use crate::base::service::zone::LINK_ADDRESS;
use crate::base::suggest::shell_path;
use crate::cli::args::JoinArgs;
use crate::cli::input;
use crate::cli::{Context, Exit, Failure, output};
use crate::console::log_line;
use crate::edge::enrolment::store::{Credentials, read_text, write_text};
use crate::edge::node::{identity, registrations};
use crate::edge::sys::clock;
use crate::server::io::{RenewalError, RenewalErrorKind};
use crate::wire::entry::enrolment::EnrolledRole;
use crate::wire::join_token::JoinToken;

use self::from_consul::TakeOver;
use super::machine::{Machine, Plan};
use super::{POLL_INTERVAL, TWO_SERVERS, WAIT_MAX, quorum, resolver};

/// Longest pause between two attempts. The machines behind one address share two calls a second.
const RETRY_MAX: Duration = Duration::from_secs(3);

/// One run of the command.
struct Join<'a> {
    args: &'a JoinArgs,
    token: Option<JoinToken>,
    machine: Machine,
    plan: Plan,
    /// The time limit of a request to the cluster's servers.
    timeout: Duration,
    /// Whether the cluster has called the token ephemeral. Only an enrolled machine asks.
    is_token_ephemeral: bool,
}

/// Runs `join`.
///
/// # Errors
/// The token is refused, the machine has data or an edited configuration, or the process does not come up.
pub(in crate::cli) fn run(context: &Context, out: &mut dyn Write, args: &JoinArgs) -> Result<Exit, Failure> {
    let (token, dir) = (args.token.as_deref().map(read_token).transpose()?, args.machine.dir.as_deref());
    let server = Machine::find(true, dir)?;
    let is_server = match &token {
        Some(token) => token.role == EnrolledRole::Server,
        None => server.is_configured() && args.from_consul.is_none() && !args.resolver,
    };
    let machine = Machine::find(is_server, dir)?;
    resolver::check_option(args, &machine)?;
    let take_over = args.from_consul.as_deref().map(|dir| TakeOver::read(&machine, args, dir)).transpose()?;
    let args = take_over.as_ref().map_or(args, |it| &it.args);
    // A damaged enrolment does not stand in the way of a new one.
    let is_anew = args.machine.reset && token.is_some();
    let stored = machine.credentials().or_else(|failure| if is_anew { Ok(None) } else { Err(failure) })?;
    let kept = stored.as_ref().filter(|_| !is_anew);
    let region = kept.map(|kept| &kept.record.region).or(token.as_ref().map(|token| &token.region));
    let region = region.ok_or_else(needs_token)?;
    let mut plan = machine.plan(&args.machine, region)?;
    let listens_on_link = resolver::needs_link_listener(args, &machine, &plan);
    plan.agent.dns.retain(|address| address.ip() != LINK_ADDRESS || machine.is_edited());
    let servers = kept.map(|kept| &kept.record.servers).or(token.as_ref().map(|token| &token.servers));
    let cluster = (region.as_str(), servers.map_or(&[][..], Vec::as_slice));
    let inherited = take_over.as_ref().map(|it| it.apply(&machine, kept, cluster, &mut plan)).transpose()?;
    if listens_on_link {
        resolver::add_link_listener(&mut plan);
    }
    if args.resolver {
        resolver::add_recursor(&machine, &mut plan);
    }
    if let Some(former) = stored.as_ref().filter(|_| is_server && is_anew) {
        quorum::check_left(&machine, former, &plan)?;
    }
    machine.make_directories()?;

    let has_new_tokens = inherited.as_ref().map_or(Ok(false), |it| it.prepare(&machine))?;

    let mut join = Join { args, token, machine, plan, timeout: context.settings.timeout, is_token_ephemeral: false };
    join.remove_copied_profile()?;
    let current = kept.map(|kept| join.compare(kept)).transpose()?.flatten();
    let is_repair = current.is_some();
    let (held, has_changed) = match current.zip(kept) {
        Some((current, kept)) => join.repair(kept, &current).map(|has_changed| (current, has_changed))?,
        None => (join.set_up(&server, stored.as_ref())?, true),
    };
    join.remove_pending()?;
    let has_changed = inherited.map_or(Ok(false), |it| it.finish(&join, &held, has_new_tokens))? || has_changed;
    // The agent starts even if its machine gets no profile.
    let settled = if is_server { Ok(false) } else { join.settle_profile(&held, is_repair) };
    let has_changed = join.machine.fit_sandbox(&join.plan)? || has_changed || join.machine.needs_start();
    // Without a token, the command is about the server of a machine that has an agent too.
    let has_refit = is_server && Machine::find(false, dir).ok().map_or(Ok(false), |agent| agent.refit_sandbox())?;
    let (has_changed, command) = (has_changed || has_refit, join.machine.start()?);
    let has_new_profile = settled?;
    if command.is_none() {
        join.await_process(&held)?;
    }
    if is_server && held.record.servers.iter().filter(|address| **address != join.plan.advertised[0]).count() == 1 {
        log_line(TWO_SERVERS);
    }
    // Without a unit, a process that runs has not taken up the new files, or those of an earlier run.
    let needs_restart = command.is_some() && join.machine.is_running() && (has_changed || !join.is_healthy(&held));
    let has_changed = (args.resolver && resolver::set_up(&join.machine)?) || has_changed || has_new_profile;
    print(context, out, &join, (has_changed, needs_restart), command.as_deref())
}

fn needs_token() -> Failure {
    Failure::Usage("give the join token, a file with it, or \"-\" for standard input".to_owned())
}

impl Join<'_> {
    /// Returns the time limit for each step.
    fn wait(&self) -> Duration {
        self.args.wait.unwrap_or(WAIT_MAX)
    }

    /// Repeats an attempt while its error may pass: a server restarts, a clock is set, or a namesake is found dead.
    fn retry<T>(&self, mut attempt: impl FnMut() -> Result<T, RenewalError>) -> Result<T, RenewalError> {
        use RenewalErrorKind::{Clock, Expired, Failed, MissingKey, TooEarly, Unreachable};
        let (began, mut pause, mut reported) = (Instant::now(), POLL_INTERVAL, None);
        loop {
            match attempt() {
                Err(RenewalError {
                    kind: kind @ (Unreachable | Clock | Expired | MissingKey | Failed | TooEarly),
                    text,
                }) if began.elapsed() < self.wait() => {
                    if reported.replace(kind) != Some(kind) {
                        let limit = self.wait().as_secs();
                        log_line(&format!("trying again for up to {limit} s: {}", output::clean(&text)));
                    }
                    thread::sleep(pause.min(self.wait().saturating_sub(began.elapsed())));
                    pause = RETRY_MAX.min(pause * 2);
                }
                result => return result,
            }
        }
    }

    /// Returns the plan with the ports that are free by now.
    fn plan_again(&self, region: &str) -> Result<Plan, Failure> {
        let (datacenter, agent) = (self.plan.datacenter.clone(), self.plan.agent.clone());
        Ok(Plan { datacenter, agent, ..self.machine.plan(&self.args.machine, region)? })
    }

    /// Whether `--name` differs from the name of an enrolment.
    fn renames(&self, held: &Credentials) -> bool {
        self.args.machine.name.as_ref().is_some_and(|name| *name != held.record.name)
    }

    /// Enrols a new key, and writes the machine's files. `server` is the package's server, and `former` an enrolment
    /// that the new one replaces.
    fn set_up(&mut self, server: &Machine, former: Option<&Credentials>) -> Result<Credentials, Failure> {
        let (machine, is_reset) = (&self.machine, self.args.machine.reset);
        // An agent that is reset under another name becomes another node, since it may be a copy of a running one.
        let is_new_node = is_reset && !machine.is_server && former.is_some_and(|former| self.renames(former));
        let new_node = is_new_node.then_some(machine.enrolment_dir.as_path());
        let (held, issued, secret) = self.enrol(self.token.as_ref().ok_or_else(needs_token)?, former, new_node)?;
        self.plan.datacenter = self.datacenter(&held, &issued, true);
        if machine.is_server {
            quorum::check_joined(machine, &held, &self.plan)?;
            machine.clear_data(&self.plan, is_reset)?;
        } else {
            machine.stop()?;
            server.retire_if_unused()?;
            if let Some(staged) = new_node {
                let copy = |text: Option<String>| {
                    write_text(&machine.data_dir.join(identity::FILE), &text.unwrap_or_default())
                };
                machine.as_user(|| read_text(&staged.join(identity::FILE)).and_then(copy))?;
            }
            if machine.is_configured() {
                log_line("programs that have registered services over HTTP must register them again");
            } else if self.args.machine.advertise.is_none() {
                // The package's server may have had the usual ports.
                self.plan = self.plan_again(&held.record.region)?;
            }
        }
        machine.write_config(&self.plan, &held.record.region, &held.record.servers)?;
        machine.install(&held, secret.as_deref()).map(|()| held)
    }

    /// Brings an enrolled machine in line with `current`, and stops a process that needs a restart for that. Returns
    /// whether anything has changed.
    fn repair(&mut self, stored: &Credentials, current: &Credentials) -> Result<bool, Failure> {
        let record = &current.record;
        if self.renames(stored) {
            let name = output::clean(&stored.record.name);
            return Err(Failure::Other(format!(
                "this machine is enrolled as {name}; to enrol it as another, give a token and add --reset"
            )));
        }
        if !self.machine.is_configured() {
            // A running agent's own ports have counted as taken.
            self.machine.stop()?;
            self.plan = self.plan_again(&record.region)?;
        }
        let Join { machine, plan, args, .. } = &*self;
        if machine.is_server && args.machine.reset {
            quorum::check_joined(machine, current, plan)?;
            machine.clear_data(plan, true)?;
            machine.write_config(plan, &record.region, &record.servers)?;
            return machine.install(current, None).map(|()| true);
        }
        let has_new_token = !machine.is_server && self.repair_acl_token(current)?;
        // The process may still reach the cluster that a rebuilt one has replaced.
        let is_redirected = record.servers.iter().all(|address| !stored.record.servers.contains(address))
            || record.has_fixed_servers != stored.record.has_fixed_servers
            || (record.has_fixed_servers && record.servers != stored.record.servers);
        let is_outdated = (record, &current.authorities) != (&stored.record, &stored.authorities)
            || (current.chain != stored.chain && stored.validity().is_due(clock::wall().unix_seconds(), 0));
        let must_store = is_redirected || machine.is_moved(plan) || (is_outdated && !self.is_connected(current));
        if must_store {
            machine.stop()?;
            machine.install(current, None)?;
        }
        let mut has_changed = has_new_token || must_store;
        // An agent finds the servers that its configuration lacks, but would keep trying those that are gone.
        let listed = machine.configured_servers();
        let is_listing_current = listed.iter().all(|address| record.servers.contains(address));
        let is_given = args.machine.name.is_some() || args.machine.advertise.is_some();
        let has_new_settings = machine.has_other_settings(plan);
        let stop = || if has_new_settings { machine.stop() } else { Ok(()) };
        stop()?;
        if is_given || has_new_settings || !machine.is_configured() || !is_listing_current {
            let servers = if is_listing_current && !listed.is_empty() { listed } else { &record.servers };
            has_changed |= machine.write_config(plan, &record.region, servers)?;
        }
        // A socket unit may have started the agent again, with the old file.
        stop().map(|()| has_changed)
    }

    /// Warns a machine that has just been repaired with a join token, if that token is ephemeral.
    fn warn_if_ephemeral(&self) {
        if self.is_token_ephemeral {
            log_line("the join token is ephemeral, and can make this machine so; see \"holdfast enrolment list\"");
        }
    }

    /// Gives an agent a new ACL token if its own is of no use. Returns whether it has done so.
    fn repair_acl_token(&self, held: &Credentials) -> Result<bool, Failure> {
        let (machine, old) = (&self.machine, self.machine.acl_token()?);
        let Err(fault) = self.check_acl_token(held, &old)? else { return Ok(false) };
        let failed =
            |why: &dyn std::fmt::Display| Failure::Other(format!("{fault}, and no new ACL token can be issued: {why}"));
        let token =
            self.token.as_ref().ok_or_else(|| failed(&"give a valid token from \"holdfast join-token --agent\""))?;
        let new = self.request_acl_token(held, token).map_err(|failure| match failure {
            Failure::Other(why) => failed(&why),
            failure => failure,
        })?;
        let accessor = self.check_acl_token(held, &new)?.map_err(|why| failed(&why))?;
        machine.stop()?;
        machine.as_user(|| registrations::replace_token(&machine.data_dir, &old, (&new, &accessor)))?;
        machine.install(held, Some(&new))?;
        log_line(&format!("{fault}, so it has a new one with the permissions of the join token"));
        self.warn_if_ephemeral();
        Ok(true)
    }
}

/// Reads a token that is given as such, or as a file.
fn read_token(argument: &str) -> Result<JoinToken, Failure> {
    let (text, file) = input::token(argument, "a join token", JOIN_TOKEN_PREFIX)?;
    let token = JoinToken::parse(&text).map_err(|why| Failure::Usage(why.to_owned()))?;
    if let Some(file) = file.filter(|_| token.grants_profile) {
        permissions::warn_if_exposed(if argument == "-" { Path::new("/dev/stdin") } else { file });
    }
    Ok(token)
}

fn print(
    context: &Context,
    out: &mut dyn Write,
    join @ Join { machine, plan, .. }: &Join<'_>,
    (has_changed, needs_restart): (bool, bool),
    command: Option<&str>,
) -> Result<Exit, Failure> {
    let is_server = machine.is_server;
    let role = if is_server { EnrolledRole::Server } else { EnrolledRole::Agent }.word();
    let listen: Vec<String> = plan.listen.iter().map(ToString::to_string).collect();
    let addresses = if is_server { &plan.advertised[..] } else { &listen[..] };
    let mut pairs: Vec<(&str, String)> =
        ["RPC", "HTTP", "Consul", "DNS"].into_iter().zip(addresses.iter().cloned()).collect();
    let of_consul = [("Consul", &plan.agent.consul), ("DNS", &plan.agent.dns)].into_iter().filter(|_| !is_server);
    for (name, further) in of_consul {
        if let Some((_, own)) = pairs.iter_mut().find(|pair| pair.0 == name) {
            let further = further.iter().filter(|one| one.ip() != LINK_ADDRESS);
            let further = further.map(ToString::to_string).filter(|one| one != own);
            let all: Vec<String> = further.chain([own.clone()]).collect();
            // A field of JSON has one address.
            *own = if context.json { all[0].clone() } else { all.join(", ") };
        }
    }
    let profile = join.offer_profile();
    if context.json {
        let mut value = json!({
            "name": plan.name, "role": role, "config": machine.config_file.to_string_lossy(), "start": command,
            "changed": has_changed, "restart": needs_restart,
            "profile": profile.map(|_| join.access_dir().profile_file().to_string_lossy().into_owned()),
        });
        pairs.into_iter().for_each(|(name, address)| value[name.to_lowercase()] = address.into());
        return context.print(out, &value, "");
    }
    writeln!(out, "This machine is the {role} {} of the cluster.\n", plan.name)?;
    pairs.push(("Configuration", shell_path(&machine.config_file)));
    let services = plan.agent.services_dir.clone().unwrap_or_else(|| machine.services_dir());
    pairs.extend((!is_server).then(|| ("Services", shell_path(&services))));
    pairs.extend(profile.map(|text| ("Machine profile", text)));
    output::pairs(out, &pairs)?;
    if is_server {
        writeln!(out, "\nFor commands on this machine, \"holdfast profile admin\" makes a profile.")?;
    }
    resolver::advise(out, machine)?;
    if let Some(command) = command.filter(|_| needs_restart || !machine.is_running()) {
        let what =
            if needs_restart { "The running process must be restarted. Stop it, and start it" } else { "Start it" };
        writeln!(out, "\n{what} with:\n\n  {command}")?;
    }
    Ok(Exit::Done)
}
