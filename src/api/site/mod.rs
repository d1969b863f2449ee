//! The methods about links to other sites: those of operators here, and those of the other sites in `greeting`.
//!
//! A site proves itself with a key of its own, and a link pins that key. No CA takes part, so no certificate of another
//! site means anything here, and a rotation of a CA does not concern a link.

pub(crate) mod greeting;
pub(crate) mod names;
pub(super) mod prepared;

use std::collections::BTreeMap;
use std::time::Duration;

use crate::base::host::split_address;
use crate::state::State;
use crate::state::acl::rules::Rules;
use crate::state::secret::copies::Holder;
use crate::state::secret::digest_of;
use crate::wire::body::query::{GenericResponse, WriteMeta};
use crate::wire::body::site::token::{Invitation, Seed, is_key};
use crate::wire::body::site::{DEFAULT_GRANT, SiteListResponse, SiteStub, status, vouched};
use crate::wire::entry::Command;
use crate::wire::entry::site::{LinkStage, SiteIdentity, SiteLink, SitesChange};
use crate::wire::methods;
use crate::wire::msgpack::Bytes;

use super::Ctx;
use super::answer::{Call, HandlerError, HandlerResult, body, coded, nanos, query_meta};
use super::auth::access::access;
use super::auth::secrets::secret_bits;
use super::auth::site::{allows_everything, pass_of};
use super::auth::stored::reveal;
use super::enrolment::server_addresses;
use super::outcome::{Finish, Outcome};

/// Time for which an invitation works, in seconds.
const INVITATION_SECONDS: i64 = 3_600;
/// Maximum number of links and open invitations together.
const ROWS_MAX: usize = 64;
/// Maximum number of another site's servers that are kept, and the length of an address in bytes.
pub(crate) const SERVERS_MAX: usize = 16;
const ADDRESS_BYTES_MAX: usize = 260;
/// Maximum size of a grant, in bytes.
const GRANT_BYTES_MAX: usize = 16 * 1024;

/// The reachability of another site, as one server sees it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SiteReach {
    /// The time that the nearest of its servers takes to answer; `None` while none does.
    pub(crate) round_trip: Option<Duration>,
    /// The last error.
    pub(crate) fault: String,
    /// Whether that error is the other site's refusal of an invitation.
    pub(crate) is_refused: bool,
    /// Whether all of the site's servers have been found not to answer.
    pub(crate) is_down: bool,
    /// Whether this server's `retry_join_wan` leads to the site.
    pub(crate) is_named: bool,
}

/// The findings by [`SiteLink::id`].
pub(crate) type Reaches = BTreeMap<String, SiteReach>;

/// Returns the seed of this site's key, if it has one and this server can decrypt it.
pub(crate) fn own_seed(state: &State, ctx: &Ctx) -> Option<Seed> {
    seed_of(state.site_identity()?, state, ctx).ok()
}

fn seed_of(identity: &SiteIdentity, state: &State, ctx: &Ctx) -> Result<Seed, HandlerError> {
    let bytes = hex::decode(reveal(Holder::Site, &identity.seed, state, ctx)?).unwrap_or_default();
    Ok(Seed(bytes.try_into().map_err(|_| "the key of this site is damaged")?))
}

/// Returns a key for this site, unless it has one.
pub(crate) fn missing_identity(state: &State, ctx: &Ctx) -> Option<SiteIdentity> {
    state.site_identity().is_none().then(|| {
        let halves = [0, 1].map(|nth| secret_bits(ctx, nth).to_be_bytes());
        let seed = Seed(std::array::from_fn(|at| halves[at / 16][at % 16]));
        SiteIdentity { key: seed.key(), seed: hex::encode(seed.0), pass_digest: digest_of(&pass_of(&seed)) }
    })
}

/// Returns why a link does not work, with the remedy.
pub(crate) fn fault_of(link: &SiteLink, reach: Option<&SiteReach>) -> String {
    match link.stage {
        LinkStage::Off => "a restore has turned the link off; run \"holdfast site link --resume\"".to_owned(),
        LinkStage::Ended => {
            "the link was ended; make a new invitation with \"holdfast site invite\", or unlink the site".to_owned()
        }
        _ => reach.map(|it| it.fault.clone()).filter(|it| !it.is_empty()).unwrap_or("no server has answered".into()),
    }
}

fn propose(change: SitesChange) -> HandlerResult {
    Ok(Outcome::Propose { command: Command::SitesChange { change: Box::new(change) }, finish: Finish::WriteMeta })
}

/// Refuses a new row unless this site has one name that can stand in DNS, and room for the row.
fn check_own_site(state: &State, ctx: &Ctx) -> Result<(), HandlerError> {
    let own = &ctx.server.datacenter;
    names::check_name(own).map_err(|why| coded(409, format_args!("datacenter: {why}")))?;
    if let Some(other) = ctx.servers.iter().find(|it| it.is_member && ![own, ""].contains(&&*it.datacenter)) {
        let (name, its) = (&other.name, &other.datacenter);
        let why = format_args!("server {name} has the datacenter {its:?}, not {own:?}; give all servers the same");
        return Err(coded(409, why));
    }
    if !state.stores_digests() {
        return Err(coded(503, "the cluster has not finished its upgrade; try again shortly"));
    }
    let now = ctx.wall.unix_seconds();
    if state.site_links().filter(|link| !link.is_pending() || now <= link.expires).count() >= ROWS_MAX {
        return Err(coded(
            409,
            format_args!("site {own} has {ROWS_MAX} links and open invitations, which is the limit"),
        ));
    }
    Ok(())
}

/// Refuses the name that another site gives, unless it is free or belongs to that site's key.
fn check_other_name(
    name: &str,
    key: &str,
    may_replace_wan: bool,
    state: &State,
    ctx: &Ctx,
) -> Result<(), HandlerError> {
    names::check_name(name).map_err(|why| coded(400, why))?;
    let own = &ctx.server.datacenter;
    // A copy with the same settings must not displace a site that still answers.
    let is_gone = |link: &SiteLink| link.is_wan && ctx.sites.get(&link.id()).is_some_and(|it| it.is_down);
    let is_held =
        |link: &SiteLink| link.key != key && link.stage != LinkStage::Ended && !(may_replace_wan && is_gone(link));
    let why = if name.eq_ignore_ascii_case(own) {
        format!(
            "both sites are named {own}: set another datacenter on all servers of one of them, restart those, and \
             make a new invitation"
        )
    } else if ctx.server.regions.iter().any(|region| region.eq_ignore_ascii_case(name)) {
        format!("{name} is the name of a region at site {own}: set another datacenter on the servers of site {name}")
    } else if state.site_link(&name.to_ascii_lowercase()).is_some_and(is_held) {
        format!("site {own} is linked to another site named {name}: first run \"holdfast site unlink {name}\" at {own}")
    } else {
        return Ok(());
    };
    Err(coded(409, why))
}

/// Returns those of another site's addresses that are kept.
pub(crate) fn usable_addresses(given: &[String]) -> Vec<String> {
    let is_usable = |address: &&String| {
        let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b".-_:[]%".contains(&byte);
        address.len() <= ADDRESS_BYTES_MAX && address.bytes().all(is_plain) && split_address(address).is_ok()
    };
    given.iter().filter(is_usable).take(SERVERS_MAX).cloned().collect()
}

pub(super) fn invite(request: &Call<'_, methods::SiteInvite>, state: &State, ctx: &Ctx) -> HandlerResult {
    let args = request.arguments()?;
    access(&args.write.auth_token, state, ctx)?.require_management()?;
    if !is_key(&args.key) {
        return Err(coded(400, "the key must be 64 hexadecimal digits in lower case"));
    }
    check_own_site(state, ctx)?;
    let expires = ctx.wall.unix_seconds() + INVITATION_SECONDS;
    let stored = vec![SiteLink { stage: LinkStage::Invited, key: args.key, expires, ..SiteLink::default() }];
    propose(SitesChange { identity: missing_identity(state, ctx), stored, ..SitesChange::default() })
}

/// Holdfast.SiteLink. The leader then greets the other site until that calls back.
pub(super) fn link(request: &Call<'_, methods::SiteLink>, state: &State, ctx: &Ctx) -> HandlerResult {
    let args = request.arguments()?;
    access(&args.write.auth_token, state, ctx)?.require_management()?;
    if args.resumes {
        return resume(state, ctx);
    }
    let Invitation { name, servers, key, seed } = Invitation::parse(&args.invitation).map_err(|why| coded(400, why))?;
    let identity = missing_identity(state, ctx);
    let own_key = identity.as_ref().or(state.site_identity()).map_or("", |own| &own.key);
    if key == own_key {
        return Err(coded(400, "this site has made the invitation; use it at the other site"));
    }
    if state.site_with_key(&key).is_some_and(|row| row.link.invitation == seed.key()) {
        return Err(coded(409, greeting::USED_UP));
    }
    check_own_site(state, ctx)?;
    check_other_name(&name, &key, false, state, ctx)?;
    let joining = SiteLink {
        stage: LinkStage::Joining,
        servers: usable_addresses(&servers),
        expires: ctx.wall.unix_seconds() + INVITATION_SECONDS,
        invitation: seed.key(),
        signature: Bytes(seed.sign(&vouched(own_key, &ctx.server.datacenter))),
        name,
        key,
        ..SiteLink::default()
    };
    let removed = joining_ids(&joining.name, state);
    propose(SitesChange { identity, removed, stored: vec![joining], ..SitesChange::default() })
}

fn joining_ids(name: &str, state: &State) -> Vec<String> {
    let is_meant = |link: &&SiteLink| link.stage == LinkStage::Joining && link.name.eq_ignore_ascii_case(name);
    state.site_links().filter(is_meant).map(SiteLink::id).collect()
}

fn resume(state: &State, ctx: &Ctx) -> HandlerResult {
    let off: Vec<_> = state.site_links().filter(|link| link.stage == LinkStage::Off).collect();
    let Some(identity) = state.site_identity().filter(|_| !off.is_empty()) else { return unchanged(state) };
    seed_of(identity, state, ctx)?;
    off.iter().try_for_each(|link| check_other_name(&link.name, &link.key, false, state, ctx))?;
    propose(SitesChange {
        expected: off.iter().map(|link| (link.id(), link.modify_index)).collect(),
        stored: off.iter().map(|link| SiteLink { stage: LinkStage::Linked, ..SiteLink::clone(link) }).collect(),
        ..SitesChange::default()
    })
}

fn unchanged(state: &State) -> HandlerResult {
    Ok(body(&GenericResponse { meta: WriteMeta { index: state.sites_index().0 } }))
}

fn link_named<'a>(name: &str, state: &'a State) -> Result<&'a SiteLink, HandlerError> {
    let found = state.site_link(&name.to_ascii_lowercase()).filter(|link| !link.is_pending());
    found.ok_or_else(|| coded(404, "no site with this name is linked; see \"holdfast site list\""))
}

pub(super) fn grant(request: &Call<'_, methods::SiteGrant>, state: &State, ctx: &Ctx) -> HandlerResult {
    let args = request.arguments()?;
    access(&args.write.auth_token, state, ctx)?.require_management()?;
    let link = link_named(&args.name, state)?;
    if let Some(rules) = &args.rules {
        if rules.len() > GRANT_BYTES_MAX {
            return Err(coded(400, format_args!("a grant has at most {GRANT_BYTES_MAX} bytes")));
        }
        Rules::parse(rules).map_err(|why| coded(400, why))?;
    }
    // Without a grant, such a link may allow everything.
    let rules = args.rules.or_else(|| link.is_wan.then(|| DEFAULT_GRANT.to_owned()));
    Ok(Outcome::Propose { command: Command::SiteGrant { id: link.id(), rules }, finish: Finish::WriteMeta })
}

pub(super) fn unlink(request: &Call<'_, methods::SiteUnlink>, state: &State, ctx: &Ctx) -> HandlerResult {
    let args = request.arguments()?;
    access(&args.write.auth_token, state, ctx)?.require_management()?;
    let mut removed = joining_ids(&args.name, state);
    let link = match link_named(&args.name, state) {
        Ok(link) if !args.only_joining => link,
        Err(error) if !args.only_joining && removed.is_empty() => return Err(error),
        _ if removed.is_empty() => return unchanged(state),
        _ => return propose(SitesChange { removed, ..SitesChange::default() }),
    };
    // The link would be made again.
    let reach = ctx.sites.get(&link.id()).filter(|_| link.is_wan && link.stage == LinkStage::Linked);
    if let Some(reach) = reach.filter(|it| it.is_named || (link.is_named_there && it.round_trip.is_some())) {
        let whose = if reach.is_named { &ctx.server.datacenter } else { &link.name };
        let why = format_args!("retry_join_wan at site {whose} leads to this link; change it, and restart its servers");
        return Err(coded(409, why));
    }
    removed.push(link.id());
    propose(SitesChange { removed, is_decision: true, ..SitesChange::default() })
}

pub(super) fn list(request: &Call<'_, methods::SiteList>, state: &State, ctx: &Ctx) -> HandlerResult {
    let access = access(&request.arguments()?.query.auth_token, state, ctx)?;
    access.require(access.acl.operator_read())?;
    let mut links: Vec<_> = state.site_links().filter_map(|link| stub(link, ctx)).collect();
    links.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(request.reply(&SiteListResponse {
        name: ctx.server.datacenter.clone(),
        key: state.site_identity().map(|own| own.key.clone()).unwrap_or_default(),
        servers: server_addresses(ctx),
        links,
        meta: query_meta(ctx, state.sites_index().0.max(1)),
    }))
}

fn stub(link: &SiteLink, ctx: &Ctx) -> Option<SiteStub> {
    let reach = ctx.sites.get(&link.id());
    let round_trip = reach.and_then(|it| it.round_trip).filter(|_| link.stage == LinkStage::Linked);
    let status = match link.stage {
        LinkStage::Invited => return None,
        LinkStage::Joining if link.expires < ctx.wall.unix_seconds() => return None,
        LinkStage::Joining if reach.is_some_and(|it| it.is_refused) => status::REFUSED,
        LinkStage::Joining => status::JOINING,
        LinkStage::Linked if round_trip.is_some() => status::UP,
        LinkStage::Linked => status::DOWN,
        LinkStage::Off => status::OFF,
        LinkStage::Ended => status::ENDED,
    };
    let default = if allows_everything(link, ctx) { "" } else { DEFAULT_GRANT };
    Some(SiteStub {
        name: link.name.clone(),
        status: status.to_owned(),
        servers: link.servers.clone(),
        round_trip: round_trip.map_or(0, nanos),
        fault: if round_trip.is_some() { String::new() } else { fault_of(link, reach) },
        grant: link.grant.clone().unwrap_or_else(|| default.to_owned()),
        is_default_grant: link.grant.as_deref().is_none_or(|grant| grant == DEFAULT_GRANT),
        is_wan: link.is_wan,
    })
}

/// Holdfast.SitePrepare, with which a server asks for the key that `retry_join_wan` needs. It grants nothing.
pub(super) fn prepare(request: &Call<'_, methods::SitePrepare>, state: &State, ctx: &Ctx) -> HandlerResult {
    request.arguments()?;
    match missing_identity(state, ctx).filter(|_| ctx.server.takes_wan && state.stores_digests()) {
        None => unchanged(state),
        identity => propose(SitesChange { identity, ..SitesChange::default() }),
    }
}
