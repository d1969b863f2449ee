//! `holdfast enrolment revoke`. A server that is being revoked may be in other hands, so only the other servers are called.

use std::io::{self, Write};
use std::time::Duration;

use serde_json::json;

use crate::cli::node::resolve::{Purpose, resolve};
use crate::cli::{Context, Exit, Failure, output};
use crate::client::{self, Client, Settings};
use crate::console::log_line;
use crate::state::enrolment::JoinTokenStatus;
use crate::wire::body::operator::RaftPeerByIdRequest;
use crate::wire::body::query::{GenericRequest, QueryOptions};
use crate::wire::body::status::{ServerRow, ServersRequest, ServersResponse};
use crate::wire::class::server::says_change_is_in_progress;
use crate::wire::enrolment::{ConsistentRequest, EnrolmentStub, JoinTokenListResponse, RevokeRequest};
use crate::wire::entry::enrolment::EnrolledRole;
use crate::wire::methods::{self, Unary};

use super::{admin, administrators, profile_use, wait_for};

/// The advice after a server's enrolment has been revoked.
pub(super) const SERVER_KNEW: &str = "\
A revoked or compromised server knew the CA's key, the key ring, the recovery key, the cluster secret and every token.
If it is in other hands:

  1. holdfast ca rotate --compromised
  2. Replace the profiles and tokens, and revoke the enrolments and remove the servers that you do not know.
  3. holdfast operator secret rotate
  4. holdfast operator keyring recovery-key --replace, which rotates the key ring too.
  5. holdfast ca rotate --compromised, again, since the first new key was stored under the old key ring.
  6. Replace the secrets in variables.";
/// Least number of digits of an ID that select an enrolment, so that short names are not taken for them.
const PREFIX_DIGITS_MIN: usize = 8;
/// Time limit for asking the server at one address for its name.
const NAME_WAIT: Duration = Duration::from_secs(3);

/// The command's argument: a name or an ID, which may follow a role and a colon.
pub(super) struct Wanted<'a> {
    role: Option<&'a str>,
    name: &'a str,
}

impl Wanted<'_> {
    pub(super) fn parse(text: &str) -> Wanted<'_> {
        text.split_once(':').map_or(Wanted { role: None, name: text }, |(role, name)| Wanted { role: Some(role), name })
    }

    fn allows(&self, role: EnrolledRole) -> bool {
        self.role.is_none_or(|wanted| wanted == role.word())
    }

    /// Returns the argument if it is long enough to be the start of an ID.
    fn id_start(&self) -> Option<&str> {
        Some(self.name).filter(|name| name.len() >= PREFIX_DIGITS_MIN)
    }

    /// Whether this is the name of a server, as `holdfast server members` shows it or without the region.
    fn is_name_of(&self, server: &ServerRow, region: &str) -> bool {
        self.allows(EnrolledRole::Server)
            && (self.name == server.name || self.name == format!("{}.{region}", server.name))
    }

    /// Returns the enrolments with this name or ID, and those of the machines in `running_as`. Revoked ones count only
    /// if there is no other.
    pub(super) fn select<'a>(
        &self,
        all: &'a [EnrolmentStub],
        running_as: &[&String],
    ) -> Result<Vec<&'a EnrolmentStub>, Failure> {
        let rows = || all.iter().filter(|row| self.allows(row.role));
        // A holder chooses its name, which must not hide another's ID.
        if let Some(row) = rows().find(|row| row.id == self.name) {
            return Ok(vec![row]);
        }
        let has_id = |row: &&EnrolmentStub| self.id_start().is_some_and(|start| row.id.starts_with(start));
        let mut found: Vec<_> = rows()
            .filter(|row| row.name == self.name || has_id(row) || running_as.contains(&&row.machine_id))
            .collect();
        if found.iter().any(|row| !row.is_revoked) {
            found.retain(|row| !row.is_revoked);
        }
        if found.len() > 1 && found.iter().any(has_id) {
            let count = found.len();
            return Err(Failure::Other(format!("{count} match; give the whole ID from \"holdfast enrolment list\"")));
        }
        Ok(found)
    }
}

/// Revokes the enrolments that `argument` names, and with a server its profiles. A repetition succeeds too.
///
/// # Errors
/// A call fails, no enrolment has the name, or the user declines.
pub(super) fn run(context: &mut Context, out: &mut dyn Write, argument: &str, yes: bool) -> Result<Exit, Failure> {
    let wanted = Wanted::parse(argument);
    // This call has no token, since any server may get it.
    let enrolment = wanted.id_start().filter(|_| wanted.allows(EnrolledRole::Server)).unwrap_or_default().to_owned();
    let request = ServersRequest { known: 0, enrolment, challenge: Default::default(), query: anonymous(context) };
    let ServersResponse { holder, servers: members, .. } =
        context.client().invoke(methods::HoldfastServers, &request)?;
    let is_named = |server: &&ServerRow| server.id == holder || wanted.is_name_of(server, &context.region);
    let named: Vec<&ServerRow> = members.iter().filter(is_named).collect();
    named.iter().for_each(|server| avoid(context, server, &members));

    let all = read(context, methods::EnrolmentList)?.enrolments;
    // A machine's configuration may give it another name than it was enrolled under.
    let node =
        wanted.allows(EnrolledRole::Agent).then(|| resolve(context, &mut io::sink(), wanted.name, Purpose::Read));
    let node_id = node.and_then(Result::ok).filter(|node| node.name == wanted.name).map(|node| node.id);
    let running_as: Vec<&String> = named.iter().map(|server| &server.id).chain(&node_id).collect();
    let mut rows = wanted.select(&all, &running_as)?;
    if rows.is_empty() {
        return Err(Failure::Other("there is no such enrolment; see \"holdfast enrolment list\"".to_owned()));
    }
    let is_revoked = |server: &&ServerRow| rows.iter().any(|row| row.machine_id == server.id);
    let servers: Vec<&ServerRow> = members.iter().filter(is_revoked).collect();
    servers.iter().filter(|server| !named.contains(server)).for_each(|server| avoid(context, server, &members));
    // The caller can revoke nothing after its own profile.
    let own = read(context, methods::AclWhoAmI)?.identity.and_then(|it| it.acl_token);
    let own = own.and_then(|token| all.iter().find(|row| row.accessor_id == token.accessor_id));
    let ends_own = |row: &EnrolmentStub| own.is_some_and(|own| own.id == row.id || is_profile_of(own, row));
    rows.sort_by_key(|row| ends_own(row));
    let ends_too = |other: &&EnrolmentStub| !other.is_revoked && rows.iter().any(|row| is_profile_of(other, row));
    let profiles: Vec<&EnrolmentStub> = all.iter().filter(ends_too).collect();
    let names: Vec<String> = profiles.iter().map(|row| row.name.clone()).collect();
    if !profiles.is_empty() && administrators::asks(yes) {
        administrators::confirm(&names, profiles.iter().any(|row| ends_own(row)))?;
    }
    rows.extend(profiles);
    let tokens = read(context, methods::JoinTokenList);

    let (mut index, mut has_access) = (0, true);
    for row in &rows {
        // The profiles that follow the caller's server have ended with it.
        if has_access {
            index = revoke(context, row)?;
            has_access = !ends_own(row);
        }
        if !context.json {
            context.done(out, &format!("Revoked {}", row.role.word()), &row.name, index)?;
        }
    }
    servers.iter().for_each(|server| profile_use::forget_server(context, &server.address));
    administrators::report(&names);
    advise(&rows, &tokens.unwrap_or_default());
    if context.json {
        let revoked: Vec<_> = rows.iter().map(|row| json!({ "id": row.id, "role": row.role.word() })).collect();
        return context.print(out, &json!({ "name": rows[0].name, "index": index, "revoked": revoked }), "");
    }
    Ok(Exit::Done)
}

fn is_profile_of(profile: &EnrolmentStub, server: &EnrolmentStub) -> bool {
    profile.role == EnrolledRole::Profile && profile.machine_id == server.id
}

fn anonymous(context: &Context) -> QueryOptions {
    QueryOptions { auth_token: String::new(), ..context.query() }
}

/// Makes later calls go to other servers than `server`, if there are any.
fn avoid(context: &mut Context, server: &ServerRow, all: &[ServerRow]) {
    // Without TLS the caller is behind an agent, which chooses the server.
    if context.settings.tls.is_none() {
        return;
    }
    let request = GenericRequest { query: anonymous(context) };
    // Another address may lead to the server too, as that of a tunnel does.
    let leads_elsewhere = |address: &&str| {
        let settings = Settings { address: (*address).to_owned(), timeout: NAME_WAIT, ..context.settings.clone() };
        let health = || Client::new(settings).invoke(methods::HoldfastHealth, &request);
        *address != server.address && health().is_ok_and(|health| health.name != server.name)
    };
    let mut others: Vec<&str> = context.settings.addresses().into_iter().filter(leads_elsewhere).collect();
    if others.is_empty() {
        others.extend(all.iter().filter(|other| other.id != server.id).map(|other| other.address.as_str()));
    }
    if !others.is_empty() {
        context.settings.address = others.join(",");
    }
}

/// Makes a read that the leader does not see, since it may be the server that is being revoked.
fn read<M: Unary<Request = GenericRequest>>(context: &Context, _: M) -> Result<M::Reply, Failure> {
    Ok(context.client().call(M::NAME, &ConsistentRequest { is_consistent: true, query: context.query() })?)
}

/// Removes a server from the members if necessary, and revokes an enrolment. Returns the index of that.
pub(super) fn revoke(context: &Context, row: &EnrolmentStub) -> Result<u64, Failure> {
    if row.is_member {
        let request = RaftPeerByIdRequest { id: row.machine_id.clone(), write: context.write() };
        let remove = || context.client().invoke(methods::OperatorRaftRemovePeerById, &request);
        // The server that replaces this one may just be getting its vote.
        let is_busy = |error: &client::Error| error.answer().is_some_and(says_change_is_in_progress);
        wait_for(|| Some(remove()).filter(|result| !result.as_ref().is_err_and(is_busy))).unwrap_or_else(remove)?;
        wait_for(|| {
            admin::enrolments(context).ok().filter(|all| all.iter().all(|other| other.id != row.id || !other.is_member))
        });
    }
    admin::write(context, methods::EnrolmentRevoke, &RevokeRequest { id: row.id.clone(), write: context.write() })
}

/// Says what is left to do after these enrolments have been revoked.
pub(super) fn advise(rows: &[&EnrolmentStub], tokens: &JoinTokenListResponse) {
    if rows.iter().any(|row| row.role == EnrolledRole::Server) {
        log_line(SERVER_KNEW);
    }
    let valid = tokens.tokens.iter().filter(|token| token.status == JoinTokenStatus::Valid.word());
    for token in valid.filter(|token| rows.iter().any(|row| row.join_token == token.id)) {
        let id = output::clean(&token.id);
        let who = if rows.len() == 1 { "it" } else { "a revoked machine" };
        log_line(&format!("warning: {who} can join again with its token until \"holdfast join-token revoke {id}\""));
    }
}
