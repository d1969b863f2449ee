//! Sends a caller's call to another site, by the way of a call to another region, and fails a prepared query over.

use std::sync::Arc;
use std::time::Duration;

use crate::api::auth::site::rules_for;
use crate::api::http::{RenderOptions, Rendering};
use crate::api::outcome::{FailOver, Reply, ReplyResult};
use crate::api::site::fault_of;
use crate::api::site::names::Named;
use crate::base::id::CallId;
use crate::base::metric::Id;
use crate::forward::servers::site_server;
use crate::server::context::{Next, ServerContext};
use crate::server::forwarding::routing::may_have_new_token;
use crate::server::forwarding::{Forwarding, is_repeatable};
use crate::server::tables::calls::{Abroad, Destination, FailoverRun, Origin};
use crate::server::waiting::holding;
use crate::wire::body::site::prepared::field;
use crate::wire::class::{Class, ErrorCode, ErrorKind, NO_PATH_TO_DATACENTER, SITE_UNREACHABLE, STAYS_IN_SITE};
use crate::wire::patch::{Patch, flag_at, patched, text_at};

use super::watching::shown;

/// Time for which a query waits for a leader at a site, before it goes on to the next.
const FAILOVER_HOLD: Duration = Duration::from_millis(500);

fn unreachable(site: &str, fault: &str) -> Next {
    // The parentheses keep the fault from being taken for the end of an error of this site.
    Next::refuse(ErrorKind::SiteUnreachable, format!("{SITE_UNREACHABLE}: site {site} ({fault})"))
}

impl Forwarding {
    /// Gives a call that names this site the name of its region. Returns the call's next step if it cannot be routed.
    pub(in crate::server) fn resolve_site_name(&self, cx: &mut ServerContext<'_>, id: CallId) -> Option<Next> {
        let (origin, active) = cx.calls.origin_and_active(id)?;
        if active.is_for_own_region(cx.settings) || self.servers.knows(&active.fields.region) {
            return None;
        }
        // A relay knows no regions, so it decides only where the name can be nothing but a site's.
        let names_site =
            matches!(origin, Origin::Dns | Origin::Http { view: RenderOptions { kind: Rendering::Consul(_), .. }, .. });
        match cx.settings.sites.find(&active.fields.region) {
            _ if cx.settings.is_relay() && !names_site => None,
            Named::Own => {
                let patch = Patch { region: Some(&cx.settings.region), ..Patch::default() };
                active.query.body = patched(&active.query.body, &patch)?.into();
                active.fields.region.clone_from(&cx.settings.region);
                None
            }
            Named::Undecided => Some(Next::Hold),
            Named::Nothing if names_site => Some(Next::refuse(ErrorKind::NoPathToRegion, NO_PATH_TO_DATACENTER)),
            Named::Linked(_) | Named::Nothing => None,
        }
    }

    /// Forwards a call to the linked site that it names, once this server can judge its token.
    pub(in crate::server::forwarding) fn forward_to_site(&mut self, cx: &mut ServerContext<'_>, id: CallId) -> Next {
        let known = self.known_leader(cx);
        let Some(active) = cx.calls.active(id) else { return Next::Wait };
        // The other site has no session of the caller's, so it would apply a repeated write again.
        if !active.query.method.row().crosses || active.fields.stamp.is_some() {
            return Next::refuse(ErrorKind::StaysInSite, STAYS_IN_SITE);
        }
        let is_current = known.here || active.caught_up || !cx.settings.acl_enabled;
        let (access, body) = (active.query.method.access, Arc::clone(&active.query.body));
        let is_stale_read = active.fields.allow_stale && is_repeatable(active.query.method);
        if cx.leader.diverged || known.is_barred {
            return Next::Hold;
        }
        if !is_current && (!is_stale_read || may_have_new_token(cx, known, access, &body)) {
            return if known.elsewhere { holding::catch_up(cx, id) } else { Next::Hold };
        }
        match cx.calls.active(id).and_then(|active| active.abroad.as_ref()?.held.clone()) {
            Some(body) => Next::Answer(Reply::of(ReplyResult::Body(body))),
            None => self.send_to_site(cx, id),
        }
    }

    fn send_to_site(&mut self, cx: &mut ServerContext<'_>, id: CallId) -> Next {
        self.sites.has_called = true;
        let state = cx.current_state.load();
        let Some(active) = cx.calls.active(id) else { return Next::Wait };
        let site = active.fields.region.to_ascii_lowercase();
        let Some(link) = state.site_link(&site).filter(|link| !link.is_pending()) else {
            return Next::refuse(ErrorKind::NoPathToRegion, NO_PATH_TO_DATACENTER);
        };
        let token = text_at(&active.query.body, &["AuthToken"]).unwrap_or_default();
        let rules = match rules_for(&link.name, (token, active.query.method.row().of_consul), &state, cx.ctx) {
            Ok(rules) => rules,
            Err((kind, text)) => return Next::refuse(kind, text),
        };
        active.abroad.get_or_insert_default().rules = rules;
        let watched = self.sites.watched.get(&site).filter(|_| self.sites.own.is_some());
        let is_stale_read = active.fields.allow_stale && is_repeatable(active.query.method);
        let mut rest = watched.map(|it| it.best(is_stale_read)).unwrap_or_default();
        cx.rng.draw(&mut rest, usize::MAX);
        let Some(first) = rest.pop() else { return unreachable(&link.name, &fault_of(link, cx.ctx.sites.get(&site))) };
        cx.outputs.metrics.count_labelled(Id::RpcCrossRegion, &link.name);
        self.forward_to(cx, id, first, Destination::Region { rest, causes: Vec::new() })
    }

    /// Whether an address in the pool is that of another site's server to which no call should go.
    pub(in crate::server::forwarding) fn is_lost_site_server(&self, to: &Arc<str>) -> bool {
        site_server(to).is_some() && !self.sites.watched.values().any(|it| it.usable().any(|usable| usable == to))
    }

    /// Moves the calls that a server of another site has to the next one, or ends them.
    pub(super) fn abandon_site_calls(&mut self, cx: &mut ServerContext<'_>, to: &str) {
        for id in self.forwarded_to(|address| address == to) {
            let next = self.abandon_forward(cx, id);
            cx.calls.resume(id, next);
        }
    }

    /// Takes a prepared query for which this site has no instance to the first other site.
    pub(in crate::server) fn fail_over(&mut self, cx: &mut ServerContext<'_>, id: CallId, plan: FailOver) -> Next {
        let Some(active) = cx.calls.active(id) else { return Next::Wait };
        let own = (Arc::clone(&active.query.body), active.fields.clone());
        let failover = Some(FailoverRun { plan, own, asked: 0, fault: None });
        active.abroad = Some(Box::new(Abroad { failover, ..Abroad::default() }));
        self.ask_next_site(cx, id)
    }

    fn ask_next_site(&mut self, cx: &mut ServerContext<'_>, id: CallId) -> Next {
        let Some(active) = cx.calls.active(id) else { return Next::Wait };
        let Some(run) = active.abroad.as_mut().and_then(|abroad| abroad.failover.as_mut()) else { return Next::Wait };
        let Some(site) = run.plan.sites.get(run.asked).cloned() else {
            // An empty list would claim that the site that has not answered has no instance.
            return match active.come_home() {
                Some(FailoverRun { fault: Some((text, code)), .. }) => Next::FailAs(text, code),
                Some(run) => Next::Answer(Reply::of(ReplyResult::Body(run.plan.otherwise))),
                None => Next::Wait,
            };
        };
        run.asked += 1;
        let request = &mut run.plan.request;
        request.datacenter.clone_from(&site);
        request.failover.iter_mut().for_each(|failover| failover.count = run.asked as u32);
        let patch = Patch { hold_left: i64::try_from(FAILOVER_HOLD.as_nanos()).ok(), ..Patch::default() };
        active.query.body = patched(&request.to_sparse(), &patch).unwrap_or_default().into();
        (active.fields.region, active.fields.min_query_index) = (site, 0);
        active.retries.start_anew();
        self.send_to_site(cx, id)
    }

    /// Inspects the answer that a call is about to get. Returns the step to take instead, if any.
    #[inline]
    pub(in crate::server) fn on_site_answer(
        &mut self,
        cx: &mut ServerContext<'_>,
        id: CallId,
        answer: (&ReplyResult, ErrorCode),
    ) -> Option<Next> {
        if self.sites.has_called { self.judge_site_answer(cx, id, answer) } else { None }
    }

    fn judge_site_answer(
        &mut self,
        cx: &mut ServerContext<'_>,
        id: CallId,
        (result, code): (&ReplyResult, ErrorCode),
    ) -> Option<Next> {
        let may_lag = cx.settings.acl_enabled && !cx.leader.leads_with_lease(cx.now);
        let active = cx.calls.active(id)?;
        let abroad = active.abroad.as_mut()?;
        let was_held = abroad.held.take().is_some();
        let (site, method) = (&active.fields.region, active.query.method);
        let is_read = is_repeatable(method);
        let body = match result {
            ReplyResult::Body(body) => body,
            // The error is this site's.
            _ if was_held => return None,
            ReplyResult::Error(text) | ReplyResult::BadArguments(text) => {
                // Relays and clients would take these classes for an outage of this site, and wait for its end.
                let is_cut = matches!(code.class, Class::NotSent | Class::NotLeader)
                    || (is_read && (code.class != Class::Refused || code.kind == ErrorKind::TimedOut));
                if is_cut {
                    return Some(unreachable(site, &shown(text)));
                }
                // Only this site can tell an agent that a token is not valid.
                let kind = if code.kind.rejects_token() { ErrorKind::Denied } else { ErrorKind::SiteUnreachable };
                let Some(run) = abroad.failover.as_mut() else {
                    let is_verdict = code.kind.rejects_token() && code.kind != kind;
                    return is_verdict.then(|| Next::FailAs(text.clone(), ErrorCode { kind, ..code }));
                };
                let code = ErrorCode { class: Class::Refused, kind };
                run.fault.get_or_insert_with(|| (text.clone(), code));
                return Some(self.ask_next_site(cx, id));
            }
        };
        // The caller may have lost permissions while its query waited there, which a follower may not know yet.
        if may_lag && is_read && !was_held && active.fields.min_query_index > 0 && !active.fields.allow_stale {
            abroad.held = Some(Arc::clone(body));
            active.caught_up = false;
            active.retries.start_anew();
            return Some(Next::Route);
        }
        let state = cx.current_state.load();
        let token = (text_at(&active.query.body, &["AuthToken"]).unwrap_or_default(), method.row().of_consul);
        let name = state.site_link(&site.to_ascii_lowercase()).map_or(site, |link| &link.name);
        if is_read && !rules_for(name, token, &state, cx.ctx).is_ok_and(|rules| rules == abroad.rules) {
            return Some(self.send_to_site(cx, id));
        }
        abroad.failover.as_ref()?;
        if flag_at(body, field::FOUND) && text_at(body, &[field::SITE]) == Some(site) {
            active.come_home();
            return None;
        }
        Some(self.ask_next_site(cx, id))
    }
}
