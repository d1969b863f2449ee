//! `holdfast join-token` and `holdfast enrolment`.

use std::collections::BTreeSet;
use std::io::Write;

use serde_json::json;

use crate::base::time::format_rfc3339;
use crate::cli::args::{EnrolmentCommand, JoinTokenArgs, JoinTokenCommand};
use crate::cli::server::yes_no;
use crate::cli::{Context, Exit, Failure, output};
use crate::console::log_line;
use crate::edge::enrolment::found::JOIN_TOKEN_SECS;
use crate::edge::sys::entropy;
use crate::wire::body::query::{GenericRequest, GenericResponse, WriteRequest};
use crate::wire::certificate::inspect_first;
use crate::wire::enrolment::{AuthorityResponse, EnrolmentStub, JoinTokenRequest, JoinTokenStub, RevokeRequest};
use crate::wire::entry::enrolment::EnrolledRole;
use crate::wire::join_token::JoinToken;
use crate::wire::methods::{self, Unary};

use super::{agents, policies, revoke, whole_seconds};

pub(super) fn read<M: Unary<Request = GenericRequest>>(context: &Context, method: M) -> Result<M::Reply, Failure> {
    Ok(context.client().invoke(method, &GenericRequest { query: context.fresh_query() })?)
}

pub(super) fn read_authority(context: &Context) -> Result<AuthorityResponse, Failure> {
    read(context, methods::CaRead)
}

pub(super) fn write<M>(context: &Context, method: M, request: &M::Request) -> Result<u64, Failure>
where
    M: Unary<Reply = GenericResponse>,
{
    Ok(context.client().invoke(method, request)?.meta.index)
}

/// Returns the one of the `known` IDs that a join token, or the start of its ID, selects. An error does not repeat
/// `typed`, since that may be a secret.
pub(super) fn join_token_id<'a>(typed: &str, known: impl Iterator<Item = &'a String>) -> Result<String, Failure> {
    let start = JoinToken::parse(typed).map_or_else(|_| typed.to_owned(), |token| token.id());
    let found: BTreeSet<&String> = known.filter(|id| !start.is_empty() && id.starts_with(&start)).collect();
    match (found.first(), found.len()) {
        (Some(id), 1) => Ok(String::clone(id)),
        (None, _) => Err(Failure::Other("there is no such join-token; see \"holdfast join-token list\"".to_owned())),
        (_, count) => {
            Err(Failure::Other(format!("{count} match; give the whole ID from \"holdfast join-token list\"")))
        }
    }
}

/// Returns policies and roles as one cell of a table.
fn permissions(policies: &[String], roles: &[String]) -> String {
    policies.iter().cloned().chain(roles.iter().map(|name| format!("role:{name}"))).collect::<Vec<_>>().join(",")
}

/// Makes a join token. Its secret never leaves this process. Any `fixed` addresses replace the advertised ones.
pub(super) fn make_join_token(
    context: &Context,
    mut request: JoinTokenRequest,
    fixed: &[String],
) -> Result<JoinToken, Failure> {
    let mut cluster = read_authority(context)?;
    let grants_profile = !request.policies.is_empty() || !request.roles.is_empty();
    // A joining machine tries the servers in turn, and would wait for one that is lost.
    cluster.servers.sort_by_key(|address| context.settings.addresses().first() != Some(&address.as_str()));
    let (authority, _) = inspect_first(&cluster.authorities).map_err(Failure::Other)?;
    let (region, secret) = (context.region.clone(), entropy::bytes().map_err(Failure::Other)?);
    let servers = if fixed.is_empty() { cluster.servers } else { fixed.to_vec() };
    // Servers reach each other at their advertised addresses.
    let (role, has_fixed_servers) = (request.role, !fixed.is_empty() && request.role == EnrolledRole::Agent);
    let token = JoinToken {
        role,
        region,
        servers,
        authority,
        secret,
        founder: cluster.founder,
        has_fixed_servers,
        grants_profile,
    };
    request.digest = token.digest();
    request.write = WriteRequest { namespace: request.write.namespace, ..context.write() };
    write(context, methods::JoinTokenCreate, &request).map(|_| token)
}

/// Runs `join-token`.
///
/// # Errors
/// A call fails, or no token has the ID.
pub(in crate::cli) fn join_token(
    context: &Context,
    out: &mut dyn Write,
    args: &JoinTokenArgs,
) -> Result<Exit, Failure> {
    let list = || read(context, methods::JoinTokenList).map(|reply| reply.tokens);
    match &args.command {
        None => {
            let wanted = policies::of_prefixes(&args.prefixes, args.namespace.as_deref())?;
            let request = JoinTokenRequest {
                role: if args.server { EnrolledRole::Server } else { EnrolledRole::Agent },
                is_reusable: args.reusable,
                ttl_secs: args.ttl.map_or(JOIN_TOKEN_SECS, whole_seconds),
                services: args.service.clone(),
                policies: policies::store(context, &args.policy, wanted)?,
                roles: args.role.clone(),
                is_ephemeral: args.ephemeral,
                grants_keys: args.consul_keys,
                write: WriteRequest {
                    namespace: args.namespace.clone().unwrap_or_default(),
                    ..WriteRequest::default()
                },
                ..JoinTokenRequest::default()
            };
            let token = make_join_token(context, request, &args.fixed_address)?;
            let text = token.to_text();
            if let Some(name) = args.namespace.as_deref().filter(|name| !["default", "*"].contains(name)) {
                log_line(&format!(
                    "the agents' files in services.d need namespace = {name:?}; Consul's API and DNS serve only the \
                     servers' consul.namespace"
                ));
            }
            context.print(out, &json!({ "id": token.id(), "token": text }), &text)
        }
        Some(JoinTokenCommand::List) => {
            let to_json = |token: &JoinTokenStub| {
                json!({
                    "id": token.id, "role": token.role.word(), "reusable": token.is_reusable, "policy": token.policy,
                    "uses": token.uses, "status": token.status, "expires": format_rfc3339(token.expires, 0),
                    "policies": token.policies, "roles": token.roles, "ephemeral": token.is_ephemeral,
                })
            };
            let head = ["ID", "Role", "Reusable", "Policy", "Uses", "Status", "Expires", "Ephemeral", "Permissions"];
            context.print_list(out, &list()?, to_json, head, |token| {
                let [id, policy, status] = [&token.id, &token.policy, &token.status].map(|text| output::or_dash(text));
                let (role, expires) = (token.role.word().to_owned(), format_rfc3339(token.expires, 0));
                let [reusable, ephemeral] = [token.is_reusable, token.is_ephemeral].map(yes_no);
                let granted = output::or_dash(&permissions(&token.policies, &token.roles));
                [id, role, reusable, policy, token.uses.to_string(), status, expires, ephemeral, granted]
            })
        }
        Some(JoinTokenCommand::Revoke { id }) => {
            let id = join_token_id(id, list()?.iter().map(|token| &token.id))?;
            let index =
                write(context, methods::JoinTokenRevoke, &RevokeRequest { id: id.clone(), write: context.write() })?;
            context.done(out, "Revoked join token", &id, index)
        }
    }
}

pub(super) fn enrolments(context: &Context) -> Result<Vec<EnrolmentStub>, Failure> {
    let mut all = read(context, methods::EnrolmentList)?.enrolments;
    all.sort_by(|one, other| (other.role.word(), &one.name).cmp(&(one.role.word(), &other.name)));
    Ok(all)
}

pub(super) fn status(row: &EnrolmentStub) -> &'static str {
    match row.role {
        _ if row.is_revoked => "revoked",
        _ if row.lacks_token => "no-token",
        EnrolledRole::Profile => "valid",
        _ if row.is_running => "running",
        _ => "away",
    }
}

/// Runs an `enrolment` subcommand.
///
/// # Errors
/// A call fails, or no enrolment has the name.
pub(in crate::cli) fn enrolment(
    context: &mut Context,
    out: &mut dyn Write,
    command: &EnrolmentCommand,
) -> Result<Exit, Failure> {
    match command {
        EnrolmentCommand::List => list_enrolments(context, out),
        EnrolmentCommand::Grant(args) => agents::grant(context, out, args),
        EnrolmentCommand::Revoke { name, agents } => {
            let is_one = agents.more.is_empty() && agents.join_token.is_none() && agents.unseen.is_none();
            if is_one {
                revoke::run(context, out, name, agents.yes)
            } else {
                agents::revoke(context, out, name, agents)
            }
        }
    }
}

fn list_enrolments(context: &Context, out: &mut dyn Write) -> Result<Exit, Failure> {
    let date = |time: i64| (time != 0).then(|| format_rfc3339(time, 0));
    let to_json = |row: &EnrolmentStub| {
        let machine_profile = row.machine_profile.as_ref().map(|it| {
            json!({ "id": it.id, "accessor_id": it.accessor_id, "join_token": it.join_token, "present_ca": it.has_present_ca })
        });
        json!({
            "id": row.id, "role": row.role.word(), "name": row.name, "machine_id": row.machine_id, "status": status(row),
            "accessor_id": row.accessor_id, "join_token": row.join_token, "expires": date(row.expires),
            "present_ca": row.has_present_ca, "policies": row.policies, "roles": row.roles,
            "management": row.is_management, "machine_profile": machine_profile, "ephemeral": row.is_ephemeral,
            "last_contact": date(row.last_contact), "ends": date(row.ends),
        })
    };
    let head = [
        "ID",
        "Role",
        "Name",
        "Status",
        "Join token",
        "Present CA",
        "Certificate expires",
        "Last contact",
        "Ends",
        "Permissions",
    ];
    context.print_list(out, &enrolments(context)?, to_json, head, |row| {
        let [expires, contact, ends] = [row.expires, row.last_contact, row.ends].map(|it| date(it).unwrap_or_default());
        let (ca, ends) = (yes_no(row.has_present_ca), if row.is_ephemeral { "ephemeral" } else { &ends });
        let granted = if row.is_management { "management" } else { &permissions(&row.policies, &row.roles) };
        [&*row.id, row.role.word(), &row.name, status(row), &row.join_token, &ca, &expires, &contact, ends, granted]
            .map(output::or_dash)
    })
}
