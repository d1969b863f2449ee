//! The operators' methods for join tokens, enrolments and the cluster's own CA.

use std::fmt::Write;

use crate::api::answer::{Call, HandlerError, HandlerResult, arguments, coded, namespace_or_default, query_meta};
use crate::api::auth::access::access;
use crate::api::auth::secrets::secret_bits;
use crate::api::memory::check_list;
use crate::api::outcome::{Finish, Outcome};
use crate::api::{Ctx, Request, ServerEntry, ServerStatus};
use crate::state::State;
use crate::state::acl::rules::Rules;
use crate::state::enrolment::{Authorities, JoinTokenStatus, LIFETIMES};
use crate::state::weight::Weight;
use crate::wire::body::acl::AclPolicy;
use crate::wire::body::query::{GenericRequest, QueryMeta, WriteRequest};
use crate::wire::enrolment::{
    AuthorityResponse, EnrolmentListResponse, EnrolmentStub, JoinTokenListResponse, JoinTokenStub, MachineProfileStub,
    RESTORE_CA_KEY,
};
use crate::wire::entry::Command;
use crate::wire::entry::enrolment::{EnrolledRole, Enrolment, JoinTerms, JoinTokenRecord};
use crate::wire::join_token::digest_of;
use crate::wire::methods::{
    CaRead, CaRetire, CaRotate, EnrolmentList, EnrolmentRevoke, JoinTokenCreate, JoinTokenList, JoinTokenRevoke,
};

use super::authority::{new_authority, unsigned_successor};
use super::{NAME_BYTES_MAX, TTL_MAX, grants, own_authorities, server_addresses, signing_authority};

/// Maximum number of patterns of services in a join token.
const SERVICES_MAX: usize = 64;
/// The rule for all of Consul's keys and sessions.
const ALL_KEYS: &str = "  keys { path \"*\" { capabilities = [\"read\", \"write\", \"destroy\"] } }\n";
/// Number of digits of a SHA-256.
const DIGEST_DIGITS: usize = 64;

/// Authorizes a write, and returns the CA.
pub(super) fn managed<'a>(write: &WriteRequest, state: &'a State, ctx: &Ctx) -> Result<&'a Authorities, HandlerError> {
    access(&write.auth_token, state, ctx)?.require_management()?;
    own_authorities(state, ctx)
}

/// Authorizes a read, and returns the CA and the metadata of the reply.
fn read<'a>(request: &Request<'_>, state: &'a State, ctx: &Ctx) -> Result<(&'a Authorities, QueryMeta), HandlerError> {
    let args: GenericRequest = arguments(request)?;
    let access = access(&args.query.auth_token, state, ctx)?;
    access.require(access.acl.operator_read())?;
    Ok((own_authorities(state, ctx)?, query_meta(ctx, state.enrolments_index().0)))
}

pub(super) fn propose(command: Command) -> HandlerResult {
    Ok(Outcome::Propose { command, finish: Finish::WriteMeta })
}

/// Holdfast.JoinTokenCreate. The caller has made the secret, and sends only its digest.
pub(in crate::api) fn create_join_token(
    request: &Call<'_, JoinTokenCreate>,
    state: &State,
    ctx: &Ctx,
) -> HandlerResult {
    let args = request.arguments()?;
    managed(&args.write, state, ctx)?;
    if args.digest.len() != DIGEST_DIGITS || !args.digest.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
    {
        return Err(coded(400, "the digest must be a SHA-256 in lower-case hexadecimal digits"));
    }
    if !(1..=TTL_MAX).contains(&args.ttl_secs) {
        return Err(coded(400, "the lifetime of a join token must be between one second and ten years"));
    }
    let namespace = namespace_or_default(&args.write.namespace);
    let grants = !args.policies.is_empty() || !args.roles.is_empty();
    let has_terms = grants || args.is_ephemeral;
    let policy = match args.role {
        EnrolledRole::Agent if namespace != "*" && state.namespace(namespace).is_none() => {
            return Err(coded(400, format_args!("there is no namespace {namespace:?}")));
        }
        EnrolledRole::Agent => {
            let policy = agent_policy(namespace, &args.services, &ctx.server.consul_namespace, args.grants_keys);
            Some(policy.map_err(|why| coded(400, why))?)
        }
        EnrolledRole::Server if !args.is_reusable && args.services.is_empty() && !has_terms && !args.grants_keys => {
            None
        }
        _ => return Err(coded(400, "a join token is for agents, or for one server and without services")),
    };
    let token = JoinTokenRecord {
        digest: args.digest,
        role: args.role,
        is_reusable: args.is_reusable,
        policy: policy.as_ref().map(|policy| policy.name.clone()).unwrap_or_default(),
        expires: ctx.wall.unix_seconds() + args.ttl_secs,
        ..JoinTokenRecord::default()
    };
    // The machines of a forgotten token still refer to its ID.
    if state.join_terms(token.id()).is_some() && state.join_token(&token.digest).is_none() {
        return Err(coded(409, "a join token with this ID exists already"));
    }
    let policy = policy.map(Box::new);
    if !has_terms {
        return propose(Command::JoinTokenAdd { token, policy });
    }
    let grant = grants.then(|| grants::resolve(&args.policies, &args.roles, state)).transpose()?;
    let terms = Box::new(JoinTerms { id: token.id().to_owned(), grant, is_ephemeral: args.is_ephemeral });
    propose(Command::JoinTokenAddWithTerms { token, policy, terms })
}

/// Returns the policy of agents that publish these services, or any if none is named. Equal rules get the same name.
/// With `grants_keys`, they may also use Consul's keys and sessions, but no variables.
///
/// # Errors
/// A pattern is malformed.
pub(crate) fn agent_policy(
    namespace: &str,
    services: &[String],
    consul_namespace: &str,
    grants_keys: bool,
) -> Result<AclPolicy, String> {
    let is_pattern = |text: &str| {
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.*".contains(&byte);
        (1..=NAME_BYTES_MAX).contains(&text.len()) && text.bytes().all(is_allowed)
    };
    if services.len() > SERVICES_MAX || !services.iter().all(|name| is_pattern(name)) || !is_pattern(namespace) {
        return Err(format!("a join token names up to {SERVICES_MAX} services, with letters, digits and - _ . *"));
    }
    let mut rules = format!("namespace \"{namespace}\" {{\n  capabilities = [\"read-job\"]\n");
    for pattern in services.iter().map(String::as_str).chain(services.is_empty().then_some("*")) {
        let _ = writeln!(rules, "  service \"{pattern}\" {{ policy = \"write\" }}");
    }
    let keys = if grants_keys { ALL_KEYS } else { "" };
    if namespace != consul_namespace && namespace != "*" {
        // DNS and Consul's API look up the services of this namespace.
        let _ = writeln!(rules, "}}\nnamespace \"{consul_namespace}\" {{ capabilities = [\"read-job\"] {keys}}}");
    } else {
        let _ = writeln!(rules, "{keys}}}");
    }
    rules.push_str("node { policy = \"read\" }\n");
    Rules::parse(&rules)?;
    let name = format!("agent-{}", JoinTokenRecord::id_of(&digest_of(&rules)));
    Ok(AclPolicy { name, description: "Made for a join token".to_owned(), rules, ..AclPolicy::default() })
}

pub(in crate::api) fn list_join_tokens(request: &Call<'_, JoinTokenList>, state: &State, ctx: &Ctx) -> HandlerResult {
    let (_, meta) = read(request, state, ctx)?;
    let stub = |token: &JoinTokenRecord| {
        let terms = state.join_terms(token.id()).cloned().unwrap_or_default();
        let (policies, roles) = grants::names(terms.grant, state);
        JoinTokenStub {
            id: token.id().to_owned(),
            role: token.role,
            is_reusable: token.is_reusable,
            policy: token.policy.clone(),
            expires: token.expires,
            uses: token.uses,
            status: JoinTokenStatus::of(token, ctx.wall.unix_seconds()).word().to_owned(),
            policies,
            roles,
            is_ephemeral: terms.is_ephemeral,
            agent_may: grants::in_words([&token.policy], state),
        }
    };
    Ok(request.reply(&JoinTokenListResponse { tokens: state.join_tokens().map(stub).collect(), meta }))
}

pub(in crate::api) fn revoke_join_token(
    request: &Call<'_, JoinTokenRevoke>,
    state: &State,
    ctx: &Ctx,
) -> HandlerResult {
    let args = request.arguments()?;
    managed(&args.write, state, ctx)?;
    if !state.join_tokens().any(|token| token.id() == args.id) {
        return Err(coded(404, "there is no join token with this ID"));
    }
    propose(Command::JoinTokenRevoke { id: args.id })
}

/// Returns the member that holds an enrolment.
pub(super) fn member<'a>(row: &Enrolment, ctx: &'a Ctx) -> Option<&'a ServerEntry> {
    let is_holder = |server: &&ServerEntry| server.is_member && server.id == row.machine_id;
    ctx.servers.iter().find(is_holder).filter(|_| row.role == EnrolledRole::Server)
}

pub(in crate::api) fn list(request: &Call<'_, EnrolmentList>, state: &State, ctx: &Ctx) -> HandlerResult {
    let (authorities, meta) = read(request, state, ctx)?;
    let weight = |row: &Enrolment| row.name.len() + state.token(&row.accessor_id).map_or(0, |token| token.weight());
    check_list(state.enrolments().map(weight), state, ctx)?;
    let listed = state.enrolments().filter(|row| !row.is_machine_profile());
    let enrolments = listed.map(|row| stub(row, authorities.generation, state, ctx)).collect();
    Ok(request.reply(&EnrolmentListResponse { enrolments, meta }))
}

/// Returns the row of an enrolment in the list. `generation` is that of the present CA.
fn stub(row: &Enrolment, generation: u64, state: &State, ctx: &Ctx) -> EnrolmentStub {
    let (now, machine_profile) = (ctx.wall.unix_seconds(), state.machine_profile(&row.id));
    let profile = if row.role == EnrolledRole::Profile { Some(row) } else { machine_profile };
    let (policies, roles) = grants::names(profile.and_then(|profile| state.grant_of(profile)), state);
    let is_alive = member(row, ctx).is_some_and(|server| server.status == ServerStatus::Alive);
    let of_agent = state.token(&row.accessor_id).filter(|_| row.role == EnrolledRole::Agent);
    EnrolmentStub {
        id: row.id.clone(),
        role: row.role,
        name: row.name.clone(),
        machine_id: match row.role {
            EnrolledRole::Profile => state.server_of_profile(row).map(|server| server.id.clone()).unwrap_or_default(),
            _ => row.machine_id.clone(),
        },
        accessor_id: row.accessor_id.clone(),
        join_token: row.join_token.clone(),
        expires: row.expires,
        has_present_ca: row.generation == generation,
        is_member: member(row, ctx).is_some(),
        is_running: is_alive || state.is_live_agent(row, ctx.wall.unix_nanos()),
        is_revoked: row.revoked_at.is_some(),
        lacks_token: row.role != EnrolledRole::Server && state.token(&row.accessor_id).is_none(),
        policies,
        roles,
        is_management: profile.and_then(|it| state.token(&it.accessor_id)).is_some_and(|token| token.is_management()),
        machine_profile: machine_profile.map(|profile| MachineProfileStub {
            id: profile.id.clone(),
            accessor_id: profile.accessor_id.clone(),
            join_token: profile.join_token.clone(),
            has_present_ca: profile.generation == generation,
        }),
        is_ephemeral: state.is_ephemeral(row),
        agent_may: grants::in_words(of_agent.iter().flat_map(|token| token.body.policies.iter().flatten()), state),
        last_contact: match row.role {
            EnrolledRole::Agent => state.last_contact(row, now),
            _ if is_alive => now,
            _ => 0,
        },
        ends: state.profile_end(row).unwrap_or(0),
    }
}

pub(in crate::api) fn revoke(request: &Call<'_, EnrolmentRevoke>, state: &State, ctx: &Ctx) -> HandlerResult {
    let args = request.arguments()?;
    managed(&args.write, state, ctx)?;
    let row = state.enrolment(&args.id).ok_or_else(|| coded(404, "there is no enrolment with this ID"))?;
    // A voter that is shut out still counts towards the quorum.
    if let Some(ServerEntry { name, .. }) = member(row, ctx) {
        return Err(coded(409, format_args!("server {name} is a member of the cluster; remove it first")));
    }
    propose(Command::EnrolmentRevoke { id: args.id })
}

pub(in crate::api) fn read_authority(request: &Call<'_, CaRead>, state: &State, ctx: &Ctx) -> HandlerResult {
    let (present, meta) = read(request, state, ctx)?;
    let (authorities, generation) = (present.trusted(ctx.wall.unix_seconds()), present.generation);
    let founder = state.founder().map(|row| row.id.clone()).unwrap_or_default();
    let (servers, is_in_handover) = (server_addresses(ctx), present.handover(ctx.wall.unix_seconds()).is_some());
    Ok(request.reply(&AuthorityResponse { authorities, generation, servers, founder, is_in_handover, meta }))
}

pub(in crate::api) fn rotate_authority(request: &Call<'_, CaRotate>, state: &State, ctx: &Ctx) -> HandlerResult {
    let args = request.arguments()?;
    let present = managed(&args.write, state, ctx)?;
    let lifetime = if args.lifetime_secs == 0 { present.lifetime_secs } else { args.lifetime_secs };
    if !LIFETIMES.contains(&lifetime) {
        return Err(coded(400, "the lifetime of certificates must be between 5 seconds and 366 days"));
    }
    let (now, random) = (ctx.wall.unix_seconds(), secret_bits(ctx, 0));
    let new = match signing_authority(state, ctx) {
        // A command that is repeated goes on to wait for the machines, and must not shut them out before that.
        Ok(_) if present.would_end_handover(now) && args.is_compromised => return propose(Command::Noop),
        Ok(_) if present.would_end_handover(now) => {
            return Err(coded(409, "the CA whose key is lost is still trusted; add --compromised to retire it"));
        }
        Ok(replaced) => new_authority(Some(&replaced), lifetime, now, 0, random)?,
        Err(_) if args.is_compromised => unsigned_successor(present, lifetime, now, random)?,
        // Absent machines could not follow, which only a caller who retires the old CA has accepted.
        Err(_) => return Err(coded(409, format_args!("the leader cannot decrypt the CA's key; {RESTORE_CA_KEY}"))),
    };
    propose(Command::AuthorityReplace(new))
}

pub(in crate::api) fn retire_authorities(request: &Call<'_, CaRetire>, state: &State, ctx: &Ctx) -> HandlerResult {
    let args = request.arguments()?;
    managed(&args.write, state, ctx)?;
    propose(Command::AuthoritiesRetire)
}
