//! The methods with which linked sites describe themselves to each other.
//!
//! Only a greeting that arrives makes or changes a link. A site that uses an invitation greets the inviting one, which
//! stores the link and greets back. So a link that both have stored has worked in both directions.

use crate::api::Ctx;
use crate::api::answer::{Call, DENIED, HandlerError, HandlerResult, coded};
use crate::api::auth::site::{ADMITTED, link_of, vouched_parts};
use crate::api::outcome::{Finish, Outcome, ReplyResult};
use crate::state::State;
use crate::wire::body::site::token::has_signed;
use crate::wire::body::site::{SiteHello, SiteHelloReply, SitePong, vouched};
use crate::wire::entry::Command;
use crate::wire::entry::site::{LinkStage, SiteLink, SitesChange};
use crate::wire::methods::{SiteGreet, SitePing};
use crate::wire::msgpack::Msg;

use super::{check_other_name, check_own_site, usable_addresses};

/// The refusal of a site that this one does not know.
pub(crate) const NO_LINK: &str = "it has no link to this site, or its link is off";

pub(super) const USED_UP: &str = "the invitation has been used, or has expired; make a new one";

/// Holdfast.SitePing.
pub(in crate::api) fn ping(request: &Call<'_, SitePing>, state: &State, ctx: &Ctx) -> HandlerResult {
    let token = request.arguments()?.query.auth_token;
    vouched_parts(&token, state).ok_or(DENIED)?;
    let is_wan = |link: &SiteLink| link.is_wan && link.stage == LinkStage::Linked;
    let caller = link_of(&token, state).map(|(row, _)| &row.link).filter(|link| is_wan(link));
    let others = state.site_links().filter(|link| is_wan(link) && caller.is_some_and(|it| it.key != link.key));
    let others = others.flat_map(|link| link.servers.iter().take(2).cloned()).collect();
    Ok(request.reply(&SitePong { others, lacks_leader: !ctx.known_leader }))
}

/// Holdfast.SiteHello.
pub(in crate::api) fn greet(request: &Call<'_, SiteGreet>, state: &State, ctx: &Ctx) -> HandlerResult {
    let hello = request.arguments()?;
    let (key, admission) = vouched_parts(&hello.write.auth_token, state).ok_or(DENIED)?;
    let reply = SiteHelloReply { name: ctx.server.datacenter.clone() };
    let greeting = Greeting { hello: &hello, key, known: state.site_with_key(key).map(|row| &row.link), state, ctx };
    Ok(match greeting.change(admission == ADMITTED)? {
        None => request.reply(&reply),
        Some(change) => Outcome::Propose {
            command: Command::SitesChange { change: Box::new(change) },
            finish: Finish::Decided(ReplyResult::Body(reply.to_shared())),
        },
    })
}

struct Greeting<'a> {
    hello: &'a SiteHello,
    /// The key that the sender has proved.
    key: &'a str,
    /// The link to the site with that key.
    known: Option<&'a SiteLink>,
    state: &'a State,
    ctx: &'a Ctx,
}

impl<'a> Greeting<'a> {
    fn pending(&self, stage: LinkStage, key: &str) -> Option<&'a SiteLink> {
        let row = self.state.site_link(&SiteLink { stage, key: key.to_owned(), ..SiteLink::default() }.id());
        row.filter(|row| self.ctx.wall.unix_seconds() <= row.expires)
    }

    /// Decides what the greeting changes. `is_admitted` says that the sender has shown what `retry_join` would ask for.
    fn change(&self, is_admitted: bool) -> Result<Option<SitesChange>, HandlerError> {
        let Greeting { hello, key, state, ctx, .. } = *self;
        let linked = self.known.filter(|link| link.stage == LinkStage::Linked);
        if hello.has_ended {
            let ended = self.known.filter(|link| link.stage != LinkStage::Ended);
            let change = |link: &SiteLink| replacing(link, SiteLink { stage: LinkStage::Ended, ..link.clone() }, true);
            return Ok(ended.map(change));
        }
        if !hello.signature.0.is_empty() {
            let is_signed = || has_signed(&hello.invitation, &vouched(key, &hello.name), &hello.signature.0);
            return match self.pending(LinkStage::Invited, &hello.invitation).filter(|_| is_signed()) {
                Some(invitation) => self.new_link(&hello.name, Some(invitation)).map(Some),
                // The sender has not got the answer to its first attempt.
                None if linked.is_some_and(|link| link.invitation == hello.invitation) => Ok(None),
                None => Err(coded(409, USED_UP)),
            };
        }
        if let Some(joining) = self.pending(LinkStage::Joining, key).filter(|it| it.invitation == hello.invitation) {
            return self.new_link(&joining.name, Some(joining)).map(Some);
        }
        if let Some(link) = linked {
            return self.update(link);
        }
        // A copy of a cluster must not take the place of the original.
        if !is_admitted || state.site_links().any(|link| link.stage == LinkStage::Off) {
            return Err(coded(409, NO_LINK));
        }
        // A list of addresses often has those of its own site too.
        if hello.name.eq_ignore_ascii_case(&ctx.server.datacenter)
            && state.site_identity().is_some_and(|it| it.key == key)
        {
            return Ok(None);
        }
        self.new_link(&hello.name, None).map(Some)
    }

    /// Returns the change that links the sender and uses up the `pending` row. Without one, the link is by
    /// `retry_join_wan`.
    fn new_link(&self, name: &str, pending: Option<&SiteLink>) -> Result<SitesChange, HandlerError> {
        let Greeting { hello, key, state, ctx, .. } = *self;
        if pending.is_none() {
            check_own_site(state, ctx)?;
        }
        check_other_name(name, key, pending.is_none(), state, ctx)?;
        let namesake = state.site_link(&name.to_ascii_lowercase());
        // A grant is for the holder of a key. Only a site that is trusted like a member keeps it by its name.
        let former = self.known.or(namesake.filter(|link| link.is_wan && pending.is_none()));
        let link = self.described(SiteLink {
            stage: LinkStage::Linked,
            name: name.to_owned(),
            key: key.to_owned(),
            grant: former.and_then(|link| link.grant.clone()),
            invitation: hello.invitation.clone(),
            is_wan: pending.is_none(),
            ..SiteLink::default()
        })?;
        let seen = pending.into_iter().chain(self.known).chain(namesake).map(|row| (row.id(), row.modify_index));
        Ok(SitesChange {
            expected: [(link.id(), 0)].into_iter().chain(seen).collect(),
            removed: pending.iter().map(|row| row.id()).collect(),
            stored: vec![link],
            is_decision: true,
            identity: None,
        })
    }

    fn update(&self, link: &SiteLink) -> Result<Option<SitesChange>, HandlerError> {
        // Only the leader's word counts, because another server may have an old list.
        if self.hello.is_named.is_none() {
            return Ok(None);
        }
        let next = self.described(link.clone())?;
        if (SiteLink { greeted_at: link.greeted_at, ..next.clone() }) == *link {
            return Ok(None);
        }
        Ok(Some(replacing(link, next, false)))
    }

    /// Returns a link with what the other site says about itself.
    fn described(&self, link: SiteLink) -> Result<SiteLink, HandlerError> {
        let SiteHello { servers, has_acls, is_named, .. } = self.hello;
        let servers = usable_addresses(servers);
        if servers.is_empty() {
            return Err(coded(400, "the site has named no server"));
        }
        let (is_named_there, greeted_at) = (*is_named == Some(true), self.ctx.wall.unix_seconds());
        Ok(SiteLink { servers, has_acls: *has_acls, is_named_there, greeted_at, ..link })
    }
}

fn replacing(old: &SiteLink, new: SiteLink, is_decision: bool) -> SitesChange {
    let expected = [(old.id(), old.modify_index)].into();
    SitesChange { expected, stored: vec![new], is_decision, ..SitesChange::default() }
}
