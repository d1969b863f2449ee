//! The part of `join --from-consul` that concerns programs: their registrations, and the tokens of those that send none.
//!
//! [`Inheritance::read`] changes nothing. [`Inheritance::prepare`] comes before the configuration is written, and
//! [`Inheritance::finish`] once the machine is enrolled. A run that is interrupted between them can be repeated.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use crate::agent::changes::Handover;
use crate::base::service::zone::LINK_ADDRESS;
use crate::base::suggest::shell_path;
use crate::cli::consul::local::LocalConsul;
use crate::cli::enrolment::agent_settings::{AgentSettings, Lent};
use crate::cli::enrolment::machine::{Machine, Plan, remove};
use crate::cli::{Failure, output};
use crate::client::Client;
use crate::config::node::consul::ConsulFiles;
use crate::console::log_line;
use crate::edge::consul::data_dir::{self, ConsulData};
use crate::edge::consul::settings::{LocalTokens, is_storable};
use crate::edge::enrolment::store::{Credentials, read_text, write_text};
use crate::edge::node::from_consul::{self, Record};
use crate::edge::node::services_dir;
use crate::server::io::RenewalError;
use crate::wire::body::kv::KvReadRequest;
use crate::wire::body::registration::{PermissionQuery, ServicePermissions};
use crate::wire::methods::{self, Unary};

use super::Join;
use super::checks::{query, servers_of};
use super::from_consul::TakeOver;

/// The name of a key and of a service with which permissions are tried. Neither need exist.
const TRIAL_NAME: &str = "holdfast-join";

const IMPORT: &str = "\"holdfast consul import\" copies Consul's tokens";
const UNKNOWN_TOKEN: &str = "\"holdfast consul import\" copies the token if Consul still has it; otherwise its program must \
                             register it again with a valid one";
const UNSTORED_DEFAULT: &str = "Consul has stored no default token; if one was set through its API, programs without a \
                                token lack it now: run \"consul acl set-agent-token default SECRET\" again";
const NO_KEYS: &str = "Consul had no ACLs, but here programs without a token cannot use keys or sessions, and a list of \
                       keys looks empty to them; if they need to, join with --reset and a token from \"holdfast \
                       join-token --agent --consul-keys\", after which they must register their services again";
const INFERRED_ACLS: &str = "Consul's files do not turn ACLs on, but have tokens or auto_config, so Consul is taken to \
                             have had ACLs; if it had none, remove those settings, and join with --reset and a token";
const HIDDEN_ACLS: &str = "Consul's files show no ACLs, so programs without a token get the agent's and can register \
                           services, but this cluster holds tokens of Consul's; if Consul had ACLs, write \
                           acl { enabled = true } into one of its files, and join again";
const MOVED_EARLIER: &str = "Consul had ACLs, but an earlier version has lent the agent's token to this machine's programs, \
                             so they register services without one; join with --reset and a token to end that";

/// The names of the services of some instances, by their IDs.
type ServicesById = BTreeMap<String, String>;

/// The registrations and tokens that this machine's programs had in Consul.
pub(super) struct Inheritance {
    /// The record as it is stored, or is to be before the configuration; `None` for a machine that needs none.
    record: Option<Record>,
    /// The record with the contents of Consul's data directory, if this run takes them.
    taken: Option<Record>,
    /// The instances that will be published with a program's token.
    of_programs: ServicesById,
    /// The tokens of callers that send none; `None` leaves them as they are.
    tokens: Option<LocalTokens>,
    has_acls: bool,
    /// Whether Consul denied by default, if its files tell.
    denies: Option<bool>,
}

fn token_files(machine: &Machine) -> [PathBuf; 2] {
    from_consul::token_files(&machine.data_dir)
}

/// Returns the tokens that were once set through Consul's API, as their files have them now. Nothing but the file can
/// replace such a token.
fn as_edited(taken: &LocalTokens, machine: &Machine) -> Result<LocalTokens, String> {
    let mut tokens = taken.clone();
    for (secret, file) in [&mut tokens.default, &mut tokens.dns].into_iter().zip(token_files(machine)) {
        if !secret.is_empty()
            && let Some(text) = read_text(&file)?.filter(|text| !text.trim().is_empty())
        {
            text.trim().clone_into(secret);
        }
    }
    Ok(tokens)
}

fn warn(text: &str) {
    log_line(&format!("warning: {}", output::clean(text)));
}

fn data_dir(from: &TakeOver) -> Option<&Path> {
    from.consul.data_dir.as_deref().filter(|dir| dir.is_absolute() && dir.exists())
}

/// Returns the tokens that were set through the API of a Consul that still runs. `before` are those of an earlier run.
fn tokens_of_running(from: &TakeOver, before: LocalTokens, warnings: &mut Vec<String>) -> Result<LocalTokens, Failure> {
    let acls = &from.consul.acls;
    let stored = data_dir(from).filter(|_| acls.persists_tokens).map(data_dir::stored_tokens).transpose();
    let stored = stored.map_err(|why| Failure::Other(output::clean(&why)))?.unwrap_or_default();
    if !stored.default.is_empty() {
        return Ok(stored);
    }
    let asked = LocalConsul::find(&from.consul).and_then(|local| local.default_token().map_err(|it| it.to_string()));
    let default = match asked {
        Ok(found) => found.map(|(secret, _)| secret).filter(|it| *it != acls.local.default && is_storable(it)),
        Err(why) => {
            warnings.push(format!("a default token that was set through Consul's API would be missing: {why}"));
            Some(before.default)
        }
    };
    Ok(LocalTokens { default: default.unwrap_or_default(), ..stored })
}

/// Reads Consul's data directory, if its files name one that exists. Also returns [`Inheritance::of_programs`].
fn read_data(
    from: &TakeOver,
    name: &str,
    warnings: &mut Vec<String>,
) -> Result<Option<(Record, ServicesById)>, Failure> {
    let Some(dir) = data_dir(from) else {
        let text = "no file of Consul's has the whole path of an existing data_dir, so registered services and \
                    maintenance are not taken over; write it into one, and join again";
        warnings.push(text.to_owned());
        return Ok(None);
    };
    if let Some(pid) = data_dir::user_of(dir) {
        return Err(Failure::Other(output::clean(&format!(
            "Consul still uses {} as process {pid}; stop it with \"systemctl disable --now consul\", or add --side-by-side",
            shell_path(dir)
        ))));
    }
    let has_tokens = from.consul.acls.are_on() && from.consul.acls.persists_tokens;
    let data = ConsulData::read(dir, has_tokens).map_err(|why| Failure::Other(output::clean(&why)))?;
    let paths = services_dir::list(&from.dir).map_err(|error| Failure::in_file(&from.dir, error))?;
    let files = ConsulFiles::default().updated(services_dir::read_consul_files(&paths, name), (&[], &[]));
    let (planned, refused) = data.handover.rehearse((name, &files.services, &files.checks));
    warnings.extend(data.losses.into_iter().chain(refused).map(|loss| loss.text));
    let of_programs = planned.into_iter().filter(|one| one.token.is_some()).map(|one| (one.id, one.name)).collect();
    let mut record = Record::default();
    (record.has_taken, record.tokens, record.pending) = (true, data.tokens, Some(data.handover));
    Ok(Some((record, of_programs)))
}

impl Inheritance {
    /// Finds out what the machine inherits. `plan` still has the agent's present settings.
    ///
    /// # Errors
    /// Consul is running, or its data directory cannot be read.
    pub(super) fn read(
        machine: &Machine,
        from: &TakeOver,
        keeps_enrolment: bool,
        plan: &Plan,
        warnings: &mut Vec<String>,
    ) -> Result<Inheritance, Failure> {
        let (acls, present) = (Some(&from.consul.acls).filter(|acls| acls.are_on()), &plan.agent);
        let (has_acls, denies) = (acls.is_some(), acls.and_then(|acls| acls.denies));
        let stored = machine.as_user(|| Record::read(&machine.data_dir))?;
        // Version 0.1.2 wrote no record. If it has taken Consul's ports, Consul's data is out of date.
        let has_moved = present.services_dir.as_ref() == Some(&from.dir)
            && present.consul.iter().chain(&present.dns).any(|address| address.ip() != LINK_ADDRESS);
        if stored.is_none() && has_moved && keeps_enrolment {
            warnings.extend((has_acls && present.lent[0] == Lent::Agents).then(|| MOVED_EARLIER.to_owned()));
            return Ok(Inheritance {
                record: None,
                taken: None,
                of_programs: BTreeMap::new(),
                tokens: None,
                has_acls,
                denies,
            });
        }
        warnings.extend(acls.filter(|acls| acls.is_inferred).map(|_| INFERRED_ACLS.to_owned()));
        let mut record = stored.unwrap_or_else(|| {
            let mut new = Record::default();
            new.has_taken = has_moved;
            new
        });
        let takes = !record.has_taken && !from.args.side_by_side;
        let (mut taken, of_programs) = if takes { read_data(from, &plan.name, warnings)? } else { None }.unzip();
        let mut of_api = machine.as_user(|| as_edited(&record.tokens, machine))?;
        if let Some(taken) = &mut taken {
            // Consul may have had the token of a run side by side only in its memory.
            taken.tokens = taken.tokens.or(&of_api);
            of_api = taken.tokens.clone();
        } else if has_acls && !record.has_taken && from.args.side_by_side {
            record.tokens = tokens_of_running(from, of_api, warnings)?;
            of_api = record.tokens.clone();
        }
        let tokens = acls.map(|acls| acls.local.in_force(&of_api));
        let may_lack_default = takes && tokens.as_ref().is_some_and(|tokens| tokens.default.is_empty());
        warnings.extend(may_lack_default.then(|| UNSTORED_DEFAULT.to_owned()));
        let of_programs = of_programs.unwrap_or_default();
        Ok(Inheritance { record: Some(record), taken, of_programs, tokens, has_acls, denies })
    }

    /// Returns the tokens of callers that send none. An editor's choice of another than the agent's own stays.
    pub(super) fn lent(&self, machine: &Machine, present: &AgentSettings) -> [Lent; 2] {
        let mut lent = present.lent.clone();
        let secrets = self.tokens.iter().flat_map(|tokens| [&tokens.default, &tokens.dns]);
        for ((lent, secret), file) in lent.iter_mut().zip(secrets).zip(token_files(machine)) {
            if !machine.is_edited() || *lent == Lent::Agents {
                *lent = if secret.is_empty() { Lent::Anonymous } else { Lent::File(file) };
            }
        }
        lent
    }

    /// Writes the files that the new configuration needs. Returns whether a token has changed.
    pub(super) fn prepare(&self, machine: &Machine) -> Result<bool, Failure> {
        machine.as_user(|| {
            if let Some(record) = &self.record
                && Record::read(&machine.data_dir)?.is_none_or(|stored| stored.tokens != record.tokens)
            {
                record.write(&machine.data_dir)?;
            }
            let mut has_changed = false;
            let secrets = self.tokens.iter().flat_map(|tokens| [&tokens.default, &tokens.dns]);
            for (secret, file) in secrets.zip(token_files(machine)).filter(|(secret, _)| !secret.is_empty()) {
                if read_text(&file)?.is_none_or(|old| old.trim() != secret) {
                    write_text(&file, &format!("{secret}\n"))?;
                    has_changed = true;
                }
            }
            Ok(has_changed)
        })
    }

    /// Hands the registrations over, and warns of each permission that programs will lack. Returns whether the agent
    /// needs a restart, and then leaves it stopped.
    pub(super) fn finish(mut self, join: &Join<'_>, held: &Credentials, has_new_tokens: bool) -> Result<bool, Failure> {
        let (machine, cluster) = (&join.machine, Cluster { join, held, client: servers_of(held)? });
        let own = machine.acl_token()?;
        if let Some(mut record) = self.taken.take() {
            if let Some(handover) = &mut record.pending {
                self.assign_tokens(handover, &cluster, &own)?;
                let count = handover.services.iter().filter(|one| !one.name.is_empty()).count();
                log_line(&format!("taking over {count} registered service{}", if count == 1 { "" } else { "s" }));
            }
            machine.as_user(|| record.write(&machine.data_dir))?;
            self.record = Some(record);
        }
        let is_pending = self.record.as_ref().is_some_and(|record| record.pending.is_some());
        let needs_restart = has_new_tokens || (is_pending && machine.is_running());
        if needs_restart {
            machine.stop()?;
        }
        let is_unused = |file: &PathBuf| !join.plan.agent.lent.contains(&Lent::File(file.clone()));
        machine.as_user(|| token_files(machine).into_iter().filter(is_unused).try_for_each(|file| remove(&file)))?;
        match &self.tokens {
            Some(tokens) => self.check_tokens(tokens, &cluster)?,
            None if self.has_acls || join.plan.agent.lent[0] != Lent::Agents => {}
            None => {
                let request =
                    KvReadRequest { key: TRIAL_NAME.to_owned(), query: query(held, &own), ..KvReadRequest::default() };
                if cluster.ask(methods::KvRead, &request)?.is_none() {
                    warn(NO_KEYS);
                }
                if cluster.permissions(&own, Vec::new())?.is_some_and(|permissions| permissions.has_consul_tokens) {
                    warn(HIDDEN_ACLS);
                }
            }
        }
        Ok(needs_restart)
    }

    /// Gives each registration the token that its program's calls will have, and that token's accessor.
    fn assign_tokens(&self, handover: &mut Handover, cluster: &Cluster<'_>, own: &str) -> Result<(), Failure> {
        let lent = self.tokens.as_ref().map_or(own, |tokens| &tokens.default);
        let namespace = cluster.permissions(own, Vec::new())?.unwrap_or_default().namespace;
        let mut names: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
        for one in &mut handover.services {
            // Without ACLs, Consul has stored whatever a program sent.
            if one.token.is_empty() || !self.has_acls {
                lent.clone_into(&mut one.token);
            }
            one.has_default_token = Some(one.token == lent);
            // A further check makes the instance of a file the program's.
            let name = self.of_programs.get(&one.id).filter(|_| !one.name.is_empty() || !one.checks.is_empty());
            names.entry(one.token.clone()).or_default().extend(name.cloned());
        }
        for (token, names) in names {
            let permissions = cluster.permissions(&token, names.iter().cloned().collect())?;
            let remedy = match permissions {
                _ if !self.has_acls => "the join token must permit it",
                None => UNKNOWN_TOKEN,
                Some(_) => "give its token a policy that permits it",
            };
            let permissions = permissions.unwrap_or_default();
            for name in names.iter().filter(|name| !permissions.writable.contains(name)) {
                warn(&format!("the service {name:?} stays unlisted until its token may publish it here; {remedy}"));
            }
            for one in handover.services.iter_mut().filter(|one| one.token == token) {
                (one.namespace, one.accessor) = (namespace.clone(), permissions.accessor.clone());
                if one.id.is_empty() && token != lent {
                    one.maintenance_registrant.clone_from(&permissions.accessor);
                }
            }
        }
        Ok(())
    }

    /// Warns if the cluster gives callers without a token nothing, or more than Consul did.
    fn check_tokens(&self, tokens: &LocalTokens, cluster: &Cluster<'_>) -> Result<(), Failure> {
        let mut is_wider = false;
        for (token, callers) in [(&tokens.default, "programs without a token"), (&tokens.dns, "DNS queries")] {
            let permissions = cluster.permissions(token, vec![TRIAL_NAME.to_owned()])?;
            // Every token gains from the default policy, and the anonymous one also from holdfast's own policy.
            is_wider |= permissions
                .as_ref()
                .is_some_and(|it| it.allows_by_default || (token.is_empty() && !it.writable.is_empty()));
            match permissions {
                None => warn(&format!("{callers} are refused, because this cluster lacks their token; {IMPORT}")),
                Some(permissions) if token.is_empty() && permissions.readable.is_empty() && !permissions.reads_node => {
                    warn(&format!(
                        "{callers} get the anonymous token, which may read little or nothing here; {IMPORT}"
                    ));
                }
                Some(_) => {}
            }
        }
        if is_wider && self.denies != Some(false) {
            let denied = if self.denies.is_some() { "denied" } else { "may have denied" };
            warn(&format!(
                "Consul {denied} by default, but this cluster may let callers without a token register services or \
                 write keys; check consul.default_policy on the servers, and the anonymous token"
            ));
        }
        Ok(())
    }
}

/// The servers, which judge tokens.
struct Cluster<'a> {
    join: &'a Join<'a>,
    held: &'a Credentials,
    client: Client,
}

impl Cluster<'_> {
    /// Returns `None` if the servers refuse the request's token.
    fn ask<M: Unary>(&self, method: M, request: &M::Request) -> Result<Option<M::Reply>, Failure> {
        let reply = self.join.retry(|| match self.client.invoke(method, request) {
            Err(error) if error.kind().rejects_token() => Ok(None),
            result => result.map(Some).map_err(|error| RenewalError::from(error.to_string())),
        });
        reply.map_err(|error| Failure::Lost(output::clean(&error.text)))
    }

    fn permissions(&self, token: &str, names: Vec<String>) -> Result<Option<ServicePermissions>, Failure> {
        self.ask(
            methods::AgentService,
            &PermissionQuery { names, query: query(self.held, token), ..Default::default() },
        )
    }
}
