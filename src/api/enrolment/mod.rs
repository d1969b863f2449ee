//! The methods of a cluster that has its own CA: enrolment and renewal here, and the operators' methods in `admin`.
//!
//! A machine enrols its key once, with a join token. From then on the key alone gets it certificates, however long ago
//! the last one has expired. Both methods can be called without a certificate, and no reply has a secret.

pub(crate) mod admin;
pub(crate) mod authority;
pub(super) mod grants;
pub(super) mod leave;
mod names;

use crate::base::time::format_rfc3339;
use crate::base::uuid::is_uuid;
use crate::state::State;
use crate::state::enrolment::{ADMINISTRATOR_PREFIX, Authorities, JoinTokenStatus};
use crate::state::secret::copies::{Holder, UNENCRYPTED};
use crate::state::secret::digest_of;
use crate::wire::body::acl::AclToken;
use crate::wire::body::node::go_time;
use crate::wire::body::query::{GenericResponse, WriteMeta};
use crate::wire::certificate::{enrolment_id, requesting_key, sponsor_of};
use crate::wire::enrolment::{EnrolRequest, EnrolResponse, IssuedCertificate, TOO_EARLY};
use crate::wire::entry::Command;
use crate::wire::entry::enrolment::{EnrolledRole, Enrolment, JoinTokenRecord, Renewal};
use crate::wire::join_token;
use crate::wire::methods::{EnrolmentRenew, HoldfastEnrol};
use crate::wire::msgpack::Msg;

use self::authority::{Order, SigningAuthority};
use super::Ctx;
use super::answer::{Call, DENIED, HandlerError, HandlerResult, body, body_with, coded, stored};
use super::auth::access::access;
use super::auth::secrets::{secret_bits, secret_uuid};
use super::auth::stored::reveal;
use super::outcome::{Effect, Finish, Outcome, ReplyResult};

/// Largest difference between the clocks of a new machine and the leader, in seconds.
const SKEW_MAX: u64 = 300;
/// Maximum length of the name of a machine or a profile, in bytes.
const NAME_BYTES_MAX: usize = 128;
/// Maximum number of policies of a profile.
const POLICIES_MAX: usize = 64;
/// The longest lifetime of a join token or a profile, in seconds.
const TTL_MAX: i64 = 3_660 * 86_400;
const BAD_SIGNING_REQUEST: &str = "the signing request is not signed by its own key, or that key is not on P-256";

/// Returns the cluster's own CA.
///
/// # Errors
/// The cluster has none, or this server does not use it.
fn own_authorities<'a>(state: &'a State, ctx: &Ctx) -> Result<&'a Authorities, HandlerError> {
    match (ctx.server.is_enrolled, state.authorities()) {
        (true, Some(authorities)) => Ok(authorities),
        (true, None) => Err(coded(503, "this server has not received the cluster's CA yet")),
        (false, _) => Err(coded(400, "this cluster has no CA of its own: it was not made by \"holdfast init\"")),
    }
}

fn signing_authority<'a>(state: &'a State, ctx: &Ctx) -> Result<SigningAuthority<'a>, HandlerError> {
    let authorities = own_authorities(state, ctx)?;
    Ok(SigningAuthority::new(authorities, &reveal(Holder::Authority, &authorities.key, state, ctx)?)?)
}

/// Whether the cluster has a CA, and this server has not loaded the key of the key ring that encrypts the CA's key.
pub(crate) fn lacks_authority_key(state: &State, ctx: &Ctx) -> bool {
    let copy = state.authorities().and_then(|present| state.secret_copy(Holder::Authority, &present.key));
    let is_loaded = |key_id: &str| key_id == UNENCRYPTED || ctx.cipher.as_ref().is_some_and(|keys| keys.has(key_id));
    copy.is_some_and(|copy| !is_loaded(&copy.encrypted.key_id))
}

/// Returns the RPC addresses of the members, sorted.
pub(crate) fn server_addresses(ctx: &Ctx) -> Vec<String> {
    let members = ctx.servers.iter().filter(|server| server.is_member && !server.rpc_addr.is_empty());
    let mut addresses: Vec<String> = members.map(|server| server.rpc_addr.clone()).collect();
    addresses.sort();
    // A server that has lost its data is a member twice for a while.
    addresses.dedup();
    addresses
}

/// Holdfast.Enrol. It succeeds again for a key that is enrolled, so that a join can be repeated after an interruption.
pub(super) fn enrol(request: &Call<'_, HoldfastEnrol>, state: &State, ctx: &Ctx) -> HandlerResult {
    let args = request.arguments()?;
    let now = ctx.wall.unix_seconds();
    let id = requesting_key(&args.signing_request.0).map(|key| enrolment_id(&key));
    let is_known = id.as_ref().is_some_and(|id| state.enrolment(id).is_some());
    let join_token = state.join_token(&join_token::digest_of(&args.join_secret));
    let mut sponsor = None;
    if args.join_secret.is_empty() {
        sponsor = authorize_profile(&args, id.as_deref().unwrap_or_default(), state, ctx)?;
    } else if !is_known {
        own_authorities(state, ctx)?;
        // A machine's profile comes after its agent, which may have used the token up.
        if !args.is_machine_profile || join_token.is_none() {
            usable(join_token, now)?;
        }
    }
    own_authorities(state, ctx)?;
    let id = id.ok_or_else(|| coded(400, BAD_SIGNING_REQUEST))?;
    if is_known {
        let row = state.enrolment_in_force(&id).map_err(|why| stored(&why))?;
        let has_token =
            || state.token_by_secret(&args.token_secret).is_some_and(|it| it.body.accessor_id == row.accessor_id);
        if args.replaces_token && !has_token() {
            return replace_token(&args, row, usable(join_token, now)?, state, ctx);
        }
        return Ok(body(&GenericResponse { meta: WriteMeta { index: state.enrolments_index().0 } }));
    }
    if args.time.abs_diff(now) > SKEW_MAX {
        let [theirs, ours] = [args.time, now].map(|time| format_rfc3339(time, 0));
        return Err(coded(
            TOO_EARLY,
            format_args!("this machine's clock says {theirs}, and the leader's {ours}; set the clock"),
        ));
    }
    // A caller that gets no certificate discards its key. The enrolment would stay behind, and use up the join token.
    if !args.needs_no_certificate {
        signing_authority(state, ctx)?;
    }
    if args.is_machine_profile {
        return grants::enrol_machine_profile(&args, id, join_token, state, ctx);
    }
    let role = join_token.map_or(EnrolledRole::Profile, |token| token.role);
    let join_token_id = join_token.map_or("", |token| token.id()).to_owned();
    let mut new = Enrolment { id, role, name: args.name.clone(), join_token: join_token_id, ..Enrolment::default() };
    if role == EnrolledRole::Agent {
        if !is_uuid(&args.node_id) || !is_uuid(&args.node_secret) {
            return Err(coded(400, "the token is for an agent, which must send the ID and the secret of its node"));
        }
        (new.machine_id, new.node_digest) = (args.node_id.clone(), digest_of(&args.node_secret).to_string());
    }
    if role == EnrolledRole::Profile {
        // Without an owner, this name would make it count as the profile of a server.
        let own = new.name.starts_with(ADMINISTRATOR_PREFIX).then(|| new.id.clone());
        new.machine_id = sponsor.or(own).unwrap_or_default();
    }
    state.check_new_key(&new, now).map_err(|why| coded(409, why))?;
    let former_key = sponsor_of(&args.sponsorship.0, &new.id);
    let replaces = names::claim(&new, former_key.as_deref(), state, ctx)?;
    let policies = join_token.map_or_else(|| args.policies.clone(), |token| vec![token.policy.clone()]);
    let token = (role != EnrolledRole::Server).then(|| acl_token(&args, role, policies, state, ctx)).transpose()?;
    new.accessor_id = token.as_ref().map(|token| token.accessor_id.clone()).unwrap_or_default();
    match token {
        Some(token) if token.expiration_time.is_some() => {
            admin::propose(Command::ExpiringProfileEnrol { enrolment: Box::new(new), token: Box::new(token) })
        }
        token => propose_enrolment(new, token, (replaces, former_key), state),
    }
}

/// Returns a join token if it can be used at the time `now`. `None` stands for an unknown one.
fn usable(token: Option<&JoinTokenRecord>, now: i64) -> Result<&JoinTokenRecord, HandlerError> {
    let refusal = JoinTokenStatus::refusal(token.map(|token| JoinTokenStatus::of(token, now)));
    token.filter(|_| refusal.is_none()).ok_or_else(|| coded(403, refusal.unwrap_or_default()))
}

fn propose_enrolment(
    new: Enrolment,
    token: Option<AclToken>,
    (replaces, former_key): (Vec<String>, Option<String>),
    state: &State,
) -> HandlerResult {
    let is_other_machine = |id: &&String| {
        Some(*id) != former_key.as_ref() && state.enrolment(id).is_some_and(|row| !row.has_node_of(&new))
    };
    let replaced: Vec<String> = replaces.iter().filter(is_other_machine).cloned().collect();
    let ended_profiles = ending_profiles(&replaces, state);
    let (enrolment, token) = (Box::new(new), token.map(Box::new));
    let command = Command::EnrolReplacing { enrolment, token, replaces };
    if replaced.is_empty() && ended_profiles.is_empty() {
        return Ok(Outcome::Propose { command, finish: Finish::WriteMeta });
    }
    let reply = EnrolResponse { replaced, ended_profiles, meta: WriteMeta { index: state.enrolments_index().0 } };
    Ok(Outcome::Propose { command, finish: Finish::Decided(ReplyResult::Body(reply.to_shared())) })
}

/// Returns the names of the profiles that end with these enrolments.
fn ending_profiles(ids: &[String], state: &State) -> Vec<String> {
    state.profiles_of_servers(ids).into_iter().map(|row| row.name.clone()).collect()
}

/// Returns the revocations of the profiles whose server a write revokes or replaces. They precede the write in the log.
pub(crate) fn profile_revocations(write: &Command, state: &State) -> Vec<Command> {
    let ended = match write {
        Command::EnrolmentRevoke { id } => std::slice::from_ref(id),
        Command::EnrolReplacing { replaces, .. } => replaces,
        _ => return Vec::new(),
    };
    state.profiles_of_servers(ended).into_iter().map(|row| Command::EnrolmentRevoke { id: row.id.clone() }).collect()
}

/// Gives an enrolled agent a new ACL token with the permissions of a join token. Its key alone never gets it one, since
/// an operator may have deleted the old token to cut it off.
fn replace_token(
    args: &EnrolRequest,
    row: &Enrolment,
    join_token: &JoinTokenRecord,
    state: &State,
    ctx: &Ctx,
) -> HandlerResult {
    if (row.role, join_token.role) != (EnrolledRole::Agent, EnrolledRole::Agent) {
        return Err(coded(400, "only an agent gets another ACL token, and only with a join token for agents"));
    }
    let args = EnrolRequest { name: row.name.clone(), ..args.clone() };
    let token = Box::new(acl_token(&args, row.role, vec![join_token.policy.clone()], state, ctx)?);
    let command = Command::EnrolmentTokenReplace { id: row.id.clone(), join_token: join_token.id().to_owned(), token };
    Ok(Outcome::Propose { command, finish: Finish::WriteMeta })
}

/// Admits a profile for the key `id` if the caller has a management token, or if a server's key has asked for it.
/// Returns the ID of that server's enrolment.
fn authorize_profile(args: &EnrolRequest, id: &str, state: &State, ctx: &Ctx) -> Result<Option<String>, HandlerError> {
    if args.sponsorship.0.is_empty() {
        return access(&args.write.auth_token, state, ctx)?.require_management().map(|()| None);
    }
    let sponsor = sponsor_of(&args.sponsorship.0, id).ok_or(DENIED)?;
    let sponsor = state.enrolment_in_force(&sponsor).map_err(|why| stored(&why))?;
    if sponsor.role == EnrolledRole::Server { Ok(Some(sponsor.id.clone())) } else { Err(DENIED) }
}

/// Returns the ACL token of a new agent or profile. Only a profile can have a management token.
fn acl_token(
    args: &EnrolRequest,
    role: EnrolledRole,
    policies: Vec<String>,
    state: &State,
    ctx: &Ctx,
) -> Result<AclToken, HandlerError> {
    let mut token = client_token(args, state, ctx)?;
    if args.ttl_secs != 0 {
        if role != EnrolledRole::Profile || !(1..=TTL_MAX).contains(&args.ttl_secs) {
            return Err(coded(400, "the lifetime of a profile must be between one second and ten years"));
        }
        token.expiration_ttl = args.ttl_secs * 1_000_000_000;
        token.expiration_time = Some(go_time(ctx.wall.unix_nanos().saturating_add(token.expiration_ttl)));
    }
    let is_management = role == EnrolledRole::Profile && args.is_management;
    if is_management != policies.is_empty() || policies.len() > POLICIES_MAX {
        return Err(coded(400, format_args!("a profile is an administrator's, or has 1 to {POLICIES_MAX} policies")));
    }
    if let Some(name) = policies.iter().find(|name| state.policy(name).is_none()) {
        let remedy =
            if role == EnrolledRole::Agent { "; \"holdfast join-token --agent\" creates it again" } else { "" };
        return Err(coded(400, format_args!("there is no policy {name:?}{remedy}")));
    }
    Ok(AclToken {
        accessor_id: secret_uuid(ctx, 0),
        name: format!("{} {}", role.word(), args.name),
        kind: if is_management { "management" } else { "client" }.to_owned(),
        policies: (!is_management).then_some(policies),
        ..token
    })
}

/// Returns an ACL token with the secret that the caller has chosen, and without an accessor or permissions.
fn client_token(args: &EnrolRequest, state: &State, ctx: &Ctx) -> Result<AclToken, HandlerError> {
    let secret = &args.token_secret;
    let is_taken = state.token_by_secret(secret).is_some() || state.node_by_secret(secret).is_some();
    if !is_uuid(secret) || is_taken || *secret == args.node_secret {
        return Err(coded(400, "the secret of the new token must be a random UUID"));
    }
    let (kind, create_time) = ("client".to_owned(), go_time(ctx.wall.unix_nanos()));
    Ok(AclToken { secret_id: secret.clone(), kind, create_time, ..AclToken::default() })
}

/// Holdfast.EnrolmentRenew. It is a read, so that any server can answer while there is no leader.
pub(super) fn renew(request: &Call<'_, EnrolmentRenew>, state: &State, ctx: &Ctx) -> HandlerResult {
    let args = request.arguments()?;
    let authorities = own_authorities(state, ctx)?;
    let key = requesting_key(&args.signing_request.0).ok_or_else(|| coded(400, BAD_SIGNING_REQUEST))?;
    let enrolment = state.enrolment_in_force(&enrolment_id(&key)).map_err(|why| stored(&why))?;
    let (region, now, random) = (&ctx.server.region, ctx.wall.unix_seconds(), secret_bits(ctx, 0));
    let order = Order { enrolment, region, hosts: &args.hosts, now, random };
    let (issued, expires) = signing_authority(state, ctx)?.issue(&order, &key)?;
    // A server keeps its certificate during a handover.
    let expires = if issued.kept_until != 0 && enrolment.expires != 0 { enrolment.expires } else { expires };

    let is_server = enrolment.role == EnrolledRole::Server;
    // A revocation removes the member with this ID, so it must not be another server's.
    let is_free = |id: &str| state.enrolments().all(|row| row.machine_id != id || row.revoked_at.is_some());
    let is_own = |id: &String| is_server && is_uuid(id) && (*id == enrolment.machine_id || is_free(id));
    let server_id = Some(args.server_id).filter(is_own).unwrap_or_default();
    // A holder that asks again and again must not fill the log.
    let is_news = enrolment.generation != issued.generation
        || (!server_id.is_empty() && server_id != enrolment.machine_id)
        || expires.abs_diff(enrolment.expires) > authorities.lifetime_secs.unsigned_abs() / 10;
    let record = Renewal { id: enrolment.id.clone(), expires, generation: issued.generation, server_id };
    let effects = (ctx.is_leader && is_news).then_some(Effect::Propose(Command::EnrolmentRenew(record)));
    let members = ctx.servers.iter().filter(|server| is_server && server.is_member);
    let asks = !args.join_token.is_empty();
    let lists_token = asks && state.join_tokens().any(|token| token.id() == args.join_token);
    // The tokens of version 0.1.1 name no founder, but the enrolments remember those that were used.
    let is_remembered =
        || state.enrolment(&args.founder).is_some() || state.enrolments().any(|row| row.join_token == args.join_token);
    let issued = IssuedCertificate {
        servers: server_addresses(ctx),
        datacenter: ctx.server.datacenter.clone(),
        is_from_leader: ctx.is_leader,
        member_ids: members.map(|server| server.id.clone()).collect(),
        lists_token,
        has_made_token: lists_token || (asks && is_remembered()),
        is_token_ephemeral: state.join_terms(&args.join_token).is_some_and(|terms| terms.is_ephemeral),
        ..issued
    };
    Ok(body_with(&issued, effects.into_iter().collect()))
}
