//! Executes a prepared query. Without an instance here, the server takes the query to other sites.

use std::borrow::Cow;
use std::sync::Arc;

use crate::api::answer::{DENIED, HandlerError, HandlerResult, coded, query_meta};
use crate::api::outcome::{FailOver, Outcome, Reply, ReplyResult};
use crate::api::service::freshness::dated;
use crate::api::site::prepared::{NOT_FOUND, check, resolve, ttl_seconds};
use crate::api::{Ctx, Request};
use crate::base::rng::Rng;
use crate::state::State;
use crate::wire::body::catalog::{CatalogRequest, view};
use crate::wire::body::query::QueryMeta;
use crate::wire::body::site::prepared::{Failover, field};
use crate::wire::class::{ErrorKind, STAYS_IN_SITE};
use crate::wire::entry::prepared::PreparedQuery;
use crate::wire::entry::site::SiteLink;
use crate::wire::msgpack::Msg;
use crate::wire::patch::replace_fields;

use super::rows::{Provider, Row};
use super::{Catalog, push_joined};

/// Whether an instance with these tags is one of the query's.
fn has_tags(query: &PreparedQuery, tags: &[Arc<str>]) -> bool {
    let has = |wanted: &str| tags.iter().any(|tag| tag.eq_ignore_ascii_case(wanted));
    query.tags.iter().all(|wanted| wanted.strip_prefix('!').map_or_else(|| has(wanted), |unwanted| !has(unwanted)))
}

/// Returns the other sites in the order in which a query tries them. Names without a link are skipped, as in Consul.
fn sites_of(query: &PreparedQuery, state: &State, ctx: &Ctx) -> Vec<String> {
    let mut nearest: Vec<&SiteLink> = state.site_links().filter(|link| !link.is_pending()).collect();
    nearest.sort_by_cached_key(|link| ctx.sites.get(&link.id()).and_then(|it| it.round_trip).ok_or(()));
    nearest.truncate(query.nearest as usize);
    let named = query.sites.iter().filter_map(|name| state.site_link(&name.to_ascii_lowercase()));
    let mut sites = Vec::new();
    for link in nearest.into_iter().chain(named).filter(|link| !link.is_pending()) {
        sites.extend((!sites.contains(&link.name)).then(|| link.name.clone()));
    }
    sites
}

impl Catalog<'_> {
    /// Executes the query that the request names, or the one that it brings from another site. `asked` is the name in
    /// the caller's spelling.
    pub(super) fn execute(self, request: &Request<'_>, asked: &str) -> HandlerResult {
        let Catalog { args, state, ctx, access, .. } = self;
        let meta = dated(query_meta(ctx, state.services_index().max(state.queries_index()).0.max(1)), request, ctx)?;
        let query = match &args.failover {
            Some(failover) => check(&failover.query).map(|()| Cow::Borrowed(&failover.query)).map_err(|_| DENIED)?,
            // This site's queries are its own.
            None if access.acl.local().is_none() => {
                return Err(HandlerError::fixed(ErrorKind::StaysInSite, STAYS_IN_SITE));
            }
            None => match resolve(asked, state) {
                Some(query) => query,
                None if args.view == view::QUERY => return Err(coded(404, NOT_FOUND)),
                None => return self.endpoints_reply(Vec::new(), &[], &meta),
            },
        };
        let (name, passing) = (query.service.to_ascii_lowercase(), query.only_passing);
        let of_service = CatalogRequest { name, passing, failover: None, ..args.clone() };
        let catalog = Catalog { args: &of_service, ..self };
        let sites = if args.failover.is_some() { Vec::new() } else { sites_of(&query, state, ctx) };
        let count = args.failover.as_ref().map_or(0, |failover| failover.count);
        let (body, is_found) = catalog.results(&query, [count, sites.len() as u32], &meta)?;
        let fields = [
            ttl_seconds(&query).map(|seconds| (field::TTL, seconds.to_bytes())),
            (count > 0).then(|| (field::SITE, args.datacenter.to_bytes())),
            (count > 0).then(|| (field::FOUND, is_found.to_bytes())),
        ];
        let body = replace_fields(&body, &[], &Vec::from_iter(fields.into_iter().flatten())).ok_or("internal error")?;
        if is_found || sites.is_empty() {
            return Ok(Outcome::Reply(Reply::of(ReplyResult::Body(body))));
        }
        // The other sites need not know how this one calls the query.
        let query = PreparedQuery { id: String::new(), name: String::new(), is_template: false, ..query.into_owned() };
        let request = CatalogRequest { failover: Some(Failover { query, count: 0 }), ..of_service.clone() };
        Ok(Outcome::FailOver(Box::new(FailOver { sites, request, otherwise: body })))
    }

    /// Returns the reply for this site's instances, and whether there is one. `Failovers` is the first of `counts`,
    /// plus the second without an instance.
    fn results(
        &self,
        query: &PreparedQuery,
        counts: [u32; 2],
        meta: &QueryMeta,
    ) -> Result<(Arc<[u8]>, bool), HandlerError> {
        let (outcome, is_found) = if self.view == view::QUERY {
            let rows = self.drawn_rows(query);
            let (is_found, count) = (!rows.is_empty(), counts[0] + if rows.is_empty() { counts[1] } else { 0 });
            let outcome = self.json_reply(meta, ["{", "}"], [rows], |rows, out| {
                out.raw("\"Service\":").text(query.service.as_bytes()).raw(",\"Nodes\":");
                push_joined(out, ["[", "]"], rows, |row, out| self.writer.push(row, out));
                out.raw(",\"DNS\":{\"TTL\":").text(query.ttl.as_bytes());
                out.raw("},\"Datacenter\":").text(self.args.datacenter.as_bytes());
                out.raw(",\"Failovers\":").integer(count).raw(",\"PeerName\":\"\"");
            });
            (outcome, is_found)
        } else {
            let mut all = Vec::from_iter(self.found_instances(&self.args.name).filter(|it| has_tags(query, it.tags)));
            if all.iter().any(|it| !it.is_unconfirmed) {
                all.retain(|it| !it.is_unconfirmed);
            }
            let is_found = !all.is_empty();
            (self.endpoints_reply(all, &[], meta), is_found)
        };
        match outcome? {
            Outcome::Reply(Reply { result: ReplyResult::Body(body), .. }) => Ok((body, is_found)),
            _ => Err("internal error".into()),
        }
    }

    /// Returns the instances that get traffic in a random order, as many as the request allows.
    fn drawn_rows(&self, query: &PreparedQuery) -> Vec<Row<'_>> {
        let all = self.named_instances().filter(|it| it.may_be_returned() && has_tags(query, &it.spec.tags));
        let (listed, unconfirmed): (Vec<_>, Vec<_>) = all.partition(|it| it.is_listed());
        let stand_in = listed.is_empty();
        let instances = if stand_in { unconfirmed } else { listed }.into_iter().map(Provider::Instance);
        let servers = self.named_servers().into_iter().filter(|it| it.is_live_server() && has_tags(query, &[]));
        let mut rows: Vec<_> = instances.map(|it| Row::Health(it, stand_in)).collect();
        rows.extend(servers.map(|it| Row::Health(Provider::Server(it), false)));
        let limit = if self.args.limit == 0 { usize::MAX } else { self.args.limit as usize };
        Rng::from_seed(self.ctx.seed).draw(&mut rows, limit);
        rows
    }
}
