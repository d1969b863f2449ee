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
use crate::state::enrolment::JoinTokenStatus;
use crate::wire::enrolment::{EnrolmentStub, GrantRequest, JoinTokenListResponse, JoinTokenStub};
use crate::wire::entry::enrolment::EnrolledRole;
use crate::wire::methods::{self};

use super::revoke::{self, Wanted};
use super::{admin, policies, whole_seconds};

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

/// Runs `enrolment grant`.
///
/// # Errors
/// A call fails, a name is unknown, or a machine has no profile.
pub(super) fn grant(context: &Context, out: &mut dyn Write, args: &GrantArgs) -> Result<Exit, Failure> {
    let listed = Listed::read(context)?;
    let join_token = args.join_token.as_deref().map(|typed| listed.token_id(typed)).transpose()?.unwrap_or_default();
    let mut rows = listed.named(args.agents.iter())?;
    let agents = rows.iter().map(|row| row.id.clone()).collect();
    let is_of_token = |row: &&EnrolmentStub| row.machine_profile.as_ref().is_some_and(|it| it.join_token == join_token);
    rows.extend(listed.agents.iter().filter(is_of_token));
    let wanted = policies::of_prefixes(&args.prefixes, args.namespace.as_deref())?;
    let (policies, roles) = (policies::store(context, &args.policy, wanted)?, args.role.clone());
    let request = GrantRequest { join_token, agents, policies, roles, write: context.write() };
    let index = admin::write(context, methods::EnrolmentGrant, &request)?;
    let is_valid = |token: &&JoinTokenStub| args.join_token.is_none() && token.status == JoinTokenStatus::Valid.word();
    for token in listed.tokens.tokens.iter().filter(is_valid) {
        if rows.iter().any(|row| tokens_of(row).any(|id| *id == token.id)) {
            let id = output::clean(&token.id);
            log_line(&format!(
                "warning: joining anew gives the token's permissions until \"holdfast join-token revoke {id}\""
            ));
        }
    }
    let names: Vec<&String> = rows.iter().map(|row| &row.name).collect();
    let value = json!({ "index": index, "agents": names, "policies": request.policies, "roles": args.role });
    let later = if args.join_token.is_some() { ", and of those that join with the token later" } else { "" };
    let plural = if rows.len() == 1 { "" } else { "s" };
    context.print(out, &value, &format!("Replaced the permissions of {} machine{plural}{later}", rows.len()))
}
