//! The commands that act on several agents: `enrolment grant`, and `enrolment revoke` with more than one name.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, IsTerminal, Write};

use serde_json::json;

use crate::base::secret::may_be_secret;
use crate::base::time::format_rfc3339;
use crate::cli::args::{GrantArgs, RevokedAgents};
use crate::cli::kv::confirm;
use crate::cli::{Context, Exit, Failure, output};
use crate::console::log_line;
use crate::edge::enrolment::found::JOIN_TOKEN_SECS;
use crate::state::enrolment::JoinTokenStatus;
use crate::wire::enrolment::{EnrolmentStub, GrantRequest, JoinTokenListResponse, JoinTokenRequest, JoinTokenStub};
use crate::wire::entry::enrolment::EnrolledRole;
use crate::wire::methods::{self};

use super::revoke::{self, Wanted};
use super::{admin, policies, whole_seconds};

/// The only service that a new agent could publish with a token from `enrolment grant`. The machines for which the token
/// is meant keep their own permission to publish, and must not gain a wider one by joining anew.
const NO_SERVICE: &str = "_none";

/// The cluster's agents and join tokens at one time.
struct Listed {
    agents: Vec<EnrolmentStub>,
    tokens: JoinTokenListResponse,
    /// The time by the leader's clock, which has dated the contacts.
    now: i64,
}

/// Returns the IDs of the join tokens from which an agent and its machine have their permissions.
fn tokens_of(row: &EnrolmentStub) -> impl Iterator<Item = &String> {
    [&row.join_token].into_iter().chain(row.machine_profile.as_ref().map(|profile| &profile.join_token))
}

fn count_of(rows: &[&EnrolmentStub]) -> String {
    format!("{} agent{}", rows.len(), if rows.len() == 1 { "" } else { "s" })
}

impl Listed {
    fn read(context: &Context) -> Result<Listed, Failure> {
        let mut agents = admin::enrolments(context)?;
        // The leader lists itself as heard at the time of its reply.
        let servers = agents.iter().filter(|row| row.role == EnrolledRole::Server);
        let now = servers.map(|row| row.last_contact).max().unwrap_or(0);
        agents.retain(|row| row.role == EnrolledRole::Agent);
        Ok(Listed { agents, tokens: admin::read(context, methods::JoinTokenList)?, now })
    }

    /// Returns the whole ID of a join token. The agents remember a token that the cluster lists no more.
    fn token_id(&self, typed: &str) -> Result<String, Failure> {
        let listed = self.tokens.tokens.iter().map(|token| &token.id);
        admin::join_token_id(typed, listed.chain(self.agents.iter().flat_map(tokens_of)))
    }

    /// Returns the agents with these names or IDs, each once.
    fn named<'a>(&self, names: impl Iterator<Item = &'a String>) -> Result<Vec<&EnrolmentStub>, Failure> {
        let mut found = BTreeMap::new();
        for name in names {
            let rows = Wanted::parse(name).select(&self.agents, &[])?;
            if rows.is_empty() {
                let name = if may_be_secret(name) { "one of the arguments".to_owned() } else { format!("{name:?}") };
                return Err(Failure::Other(format!(
                    "{name} names no agent, so nothing was changed; see \"holdfast enrolment list\""
                )));
            }
            found.extend(rows.into_iter().map(|row| ((&row.name, &row.id), row)));
        }
        Ok(found.into_values().collect())
    }

    /// Returns the agents in force that the arguments of `enrolment revoke` select.
    fn to_revoke(&self, first: &String, args: &RevokedAgents) -> Result<Vec<&EnrolmentStub>, Failure> {
        let mut rows = match args.more[..] {
            [] => self.agents.iter().collect(),
            _ => self.named([first].into_iter().chain(&args.more))?,
        };
        if let Some(typed) = &args.join_token {
            let id = self.token_id(typed)?;
            rows.retain(|row| tokens_of(row).any(|token| *token == id));
        }
        if let Some(time) = args.unseen {
            rows.retain(|row| row.last_contact != 0 && self.now - row.last_contact > whole_seconds(time));
        }
        rows.retain(|row| !row.is_revoked);
        Ok(rows)
    }
}

/// Shows the selected agents, asks, and revokes them. A repetition goes on where an interrupted run has stopped.
///
/// # Errors
/// A call fails, a name is no agent's, or the user declines.
pub(super) fn revoke(
    context: &Context,
    out: &mut dyn Write,
    first: &String,
    args: &RevokedAgents,
) -> Result<Exit, Failure> {
    let (listed, again) = (Listed::read(context)?, &mut None);
    let mut rows = listed.to_revoke(first, args)?;
    for row in &rows {
        let [name, id] = [&row.name, &row.id].map(|text| output::clean(text));
        let contact = if row.last_contact == 0 { "unknown".to_owned() } else { format_rfc3339(row.last_contact, 0) };
        writeln!(io::stderr(), "{id}  {:8}  last contact {contact}  {name}", admin::status(row))?;
    }
    if !rows.is_empty() && !args.yes {
        let count = count_of(&rows);
        if !io::stdin().is_terminal() {
            return Err(Failure::Usage(format!("this would revoke {count}: add --yes, or run it on a terminal")));
        }
        confirm(&format!("Revoke {count}?"))?;
        // An agent may have come back while the question was open.
        let shown: BTreeSet<&String> = rows.iter().map(|row| &row.id).collect();
        rows = again.insert(Listed::read(context)?).to_revoke(first, args)?;
        rows.retain(|row| shown.contains(&row.id));
    }
    let mut index = 0;
    for (done, row) in rows.iter().enumerate() {
        let report = |_: &Failure| log_line(&format!("revoked {done} of {} before this error", count_of(&rows)));
        index = revoke::revoke(context, row).inspect_err(report)?;
    }
    if !rows.is_empty() {
        revoke::advise(&rows, &listed.tokens);
    }
    let revoked: Vec<_> =
        rows.iter().map(|row| json!({ "id": row.id, "role": row.role.word(), "name": row.name })).collect();
    context.print(out, &json!({ "index": index, "revoked": revoked }), &format!("Revoked {}", count_of(&rows)))
}

/// Makes the join tokens with which machines that have no profile get one with the permissions of `granted`. Returns
/// each token's text with the names of its machines.
///
/// The servers cannot send a profile to a machine, since the agent must never be able to get it: root has to ask.
fn tokens_for_profiles<'a>(
    context: &Context,
    rows: &[&'a EnrolmentStub],
    granted: &GrantRequest,
) -> Result<Vec<(String, Vec<&'a str>)>, Failure> {
    let mut tokens = Vec::new();
    // A machine becomes one of the token's, and must neither lose nor gain its end.
    for is_ephemeral in [false, true] {
        let of_kind = rows.iter().filter(|row| row.is_ephemeral == is_ephemeral);
        let names: Vec<&str> = of_kind.map(|row| row.name.as_str()).collect();
        if names.is_empty() {
            continue;
        }
        let request = JoinTokenRequest {
            role: EnrolledRole::Agent,
            is_reusable: names.len() > 1,
            ttl_secs: JOIN_TOKEN_SECS,
            services: vec![NO_SERVICE.to_owned()],
            policies: granted.policies.clone(),
            roles: granted.roles.clone(),
            is_ephemeral,
            ..JoinTokenRequest::default()
        };
        tokens.push((admin::make_join_token(context, request, &[])?.to_text(), names));
    }
    Ok(tokens)
}

/// Warns of each valid join token with which one of these machines could get other permissions.
fn warn_of_tokens(listed: &Listed, rows: &[&EnrolmentStub]) {
    for token in listed.tokens.tokens.iter().filter(|token| token.status == JoinTokenStatus::Valid.word()) {
        if rows.iter().any(|row| tokens_of(row).any(|id| *id == token.id)) {
            let id = output::clean(&token.id);
            log_line(&format!(
                "warning: joining anew gives the token's permissions until \"holdfast join-token revoke {id}\""
            ));
        }
    }
}

/// Runs `enrolment grant`.
///
/// # Errors
/// A call fails, or a name is unknown.
pub(super) fn grant(context: &Context, out: &mut dyn Write, args: &GrantArgs) -> Result<Exit, Failure> {
    let listed = Listed::read(context)?;
    let join_token = args.join_token.as_deref().map(|typed| listed.token_id(typed)).transpose()?.unwrap_or_default();
    // The servers refuse a revoked agent.
    let lacks_profile = |row: &&EnrolmentStub| row.machine_profile.is_none() && !row.is_revoked;
    let (mut waiting, mut rows): (Vec<_>, Vec<_>) =
        listed.named(args.agents.iter())?.into_iter().partition(lacks_profile);
    let agents = rows.iter().map(|row| row.id.clone()).collect();
    let is_of_token = |row: &&EnrolmentStub| row.machine_profile.as_ref().is_some_and(|it| it.join_token == join_token);
    rows.extend(listed.agents.iter().filter(is_of_token));
    let has_joined_with_it = |row: &&EnrolmentStub| !join_token.is_empty() && row.join_token == join_token;
    waiting.extend(listed.agents.iter().filter(has_joined_with_it).filter(lacks_profile));
    let grants = |token: &JoinTokenStub| token.id == join_token && token.policies.len() + token.roles.len() > 0;
    let changes_profiles = !rows.is_empty() || waiting.is_empty() || listed.tokens.tokens.iter().any(grants);

    let wanted = policies::of_prefixes(&args.prefixes, args.namespace.as_deref())?;
    let (policies, roles) = (policies::store(context, &args.policy, wanted)?, args.role.clone());
    let request = GrantRequest { join_token, agents, policies, roles, write: context.write() };
    let (mut index, mut lines) = (0, Vec::new());
    if changes_profiles {
        index = admin::write(context, methods::EnrolmentGrant, &request)?;
        let later = if args.join_token.is_some() { ", and of those that join with the token later" } else { "" };
        let plural = if rows.len() == 1 { "" } else { "s" };
        lines.push(format!("Replaced the permissions of {} machine{plural}{later}", rows.len()));
    } else if args.none {
        lines.push("These machines have no permissions".to_owned());
    } else if args.join_token.is_some() {
        log_line("warning: machines that join with that token later get no permissions; make another for them");
    }
    if args.join_token.is_none() {
        warn_of_tokens(&listed, &rows);
    }
    let tokens = if args.none { Vec::new() } else { tokens_for_profiles(context, &waiting, &request)? };
    for (token, names) in &tokens {
        let names = output::clean(&names.join(", "));
        lines.push(format!("To finish, run this as root on {names} within 24 hours:\n  holdfast join {token}"));
    }
    let names: Vec<&String> = rows.iter().map(|row| &row.name).collect();
    let to_join: Vec<_> = tokens.iter().map(|(token, names)| json!({ "agents": names, "token": token })).collect();
    let value =
        json!({ "index": index, "agents": names, "policies": request.policies, "roles": args.role, "join": to_join });
    context.print(out, &value, &lines.join("\n"))
}
