//! `holdfast join-token` and `holdfast enrolment`.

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
use crate::wire::enrolment::{
    AuthorityResponse, EnrolmentListResponse, EnrolmentStub, JoinTokenListResponse, JoinTokenRequest, JoinTokenStub,
    RevokeRequest,
};
use crate::wire::entry::enrolment::EnrolledRole;
use crate::wire::join_token::JoinToken;
use crate::wire::msgpack::Msg;

use super::revoke;

pub(super) fn read<R: Msg>(context: &Context, method: &str) -> Result<R, Failure> {
    Ok(context.client().call(method, &GenericRequest { query: context.fresh_query() })?)
}

pub(super) fn read_authority(context: &Context) -> Result<AuthorityResponse, Failure> {
    read(context, "Holdfast.CARead")
}

pub(super) fn write(context: &Context, method: &str, request: &impl Msg) -> Result<u64, Failure> {
    Ok(context.client().call::<_, GenericResponse>(method, request)?.meta.index)
}

/// Returns the only item of `found`. `typed` is not repeated, since it may be a secret.
fn only<T>(mut found: Vec<T>, what: &str) -> Result<T, Failure> {
    match found.len() {
        1 => Ok(found.remove(0)),
        0 => Err(Failure::Other(format!("there is no such {what}; see \"holdfast {what} list\""))),
        count => Err(Failure::Other(format!("{count} match; give the whole ID from \"holdfast {what} list\""))),
    }
}

/// Makes a join token. Its secret never leaves this process. Any `fixed` addresses replace the advertised ones.
pub(super) fn make_join_token(
    context: &Context,
    mut request: JoinTokenRequest,
    fixed: &[String],
) -> Result<JoinToken, Failure> {
    let mut cluster = read_authority(context)?;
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
        grants_profile: false,
    };
    request.digest = token.digest();
    request.write = WriteRequest { namespace: request.write.namespace, ..context.write() };
    write(context, "Holdfast.JoinTokenCreate", &request).map(|_| token)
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
    let list = || read::<JoinTokenListResponse>(context, "Holdfast.JoinTokenList").map(|reply| reply.tokens);
    match &args.command {
        None => {
            let request = JoinTokenRequest {
                role: if args.server { EnrolledRole::Server } else { EnrolledRole::Agent },
                is_reusable: args.reusable,
                ttl_secs: args.ttl.map_or(JOIN_TOKEN_SECS, |ttl| i64::try_from(ttl.as_secs()).unwrap_or(i64::MAX)),
                services: args.service.clone(),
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
                })
            };
            let head = ["ID", "Role", "Reusable", "Policy", "Uses", "Status", "Expires"];
            context.print_list(out, &list()?, to_json, head, |token| {
                let [id, policy, status] = [&token.id, &token.policy, &token.status].map(|text| output::or_dash(text));
                let (role, expires) = (token.role.word().to_owned(), format_rfc3339(token.expires, 0));
                [id, role, yes_no(token.is_reusable), policy, token.uses.to_string(), status, expires]
            })
        }
        Some(JoinTokenCommand::Revoke { id }) => {
            let start = JoinToken::parse(id).map_or_else(|_| id.clone(), |token| token.id());
            let found = list()?.into_iter().filter(|token| !start.is_empty() && token.id.starts_with(&start));
            let id = only(found.collect(), "join-token")?.id;
            let index =
                write(context, "Holdfast.JoinTokenRevoke", &RevokeRequest { id: id.clone(), write: context.write() })?;
            context.done(out, "Revoked join token", &id, index)
        }
    }
}

pub(super) fn enrolments(context: &Context) -> Result<Vec<EnrolmentStub>, Failure> {
    let mut all = read::<EnrolmentListResponse>(context, "Holdfast.EnrolmentList")?.enrolments;
    all.sort_by(|one, other| (other.role.word(), &one.name).cmp(&(one.role.word(), &other.name)));
    Ok(all)
}

fn status(row: &EnrolmentStub) -> &'static str {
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
    if let EnrolmentCommand::Revoke { name } = command {
        return revoke::run(context, out, name);
    }
    let expires = |row: &EnrolmentStub| (row.expires != 0).then(|| format_rfc3339(row.expires, 0));
    let to_json = |row: &EnrolmentStub| {
        json!({
            "id": row.id, "role": row.role.word(), "name": row.name, "machine_id": row.machine_id, "status": status(row),
            "accessor_id": row.accessor_id, "join_token": row.join_token, "expires": expires(row),
            "present_ca": row.has_present_ca,
        })
    };
    let head = ["ID", "Role", "Name", "Status", "Join token", "Present CA", "Certificate expires"];
    context.print_list(out, &enrolments(context)?, to_json, head, |row| {
        let (ca, expires) = (yes_no(row.has_present_ca), expires(row).unwrap_or_default());
        [&*row.id, row.role.word(), &row.name, status(row), &row.join_token, &ca, &expires].map(output::or_dash)
    })
}
