//! The Consul listener's HTTP API: looks a request up in [`routes`], and gives its handler what all routes share.
//!
//! The behaviour is that of Consul 1.16.4 as Patroni, Terraform, Vault and Traefik rely on it.

mod acl;
mod agent;
mod bodies;
mod catalog;
mod check;
mod discovery;
mod file;
mod identity;
mod keys;
mod losses;
mod membership;
mod operator;
mod paths;
mod prepared;
mod registration;
mod render;
pub(super) mod routes;
mod stored;

use std::sync::LazyLock;

use crate::api::methods::Served;
use crate::api::site::names::Named;
use crate::api::{self};
use crate::wire::body::query::{MAX_STALE, QueryOptions, WriteRequest};
use crate::wire::class::{NO_PATH_TO_DATACENTER, STAYS_IN_SITE};
use crate::wire::http::HttpRequest;
use crate::wire::methods::Takes;
use crate::wire::msgpack::{Msg, SparseMap, owned};
use crate::wire::patch::replace_fields;

pub(crate) use self::catalog::read_registration;
pub(crate) use self::file::{owners_of_lone_checks, read_file, service_bodies};
pub(crate) use self::identity::{ConsulAgent, ConsulNode};
pub(super) use self::paths::at_wrong_port;
pub(crate) use self::paths::unserved_route;
pub(crate) use self::prepared::read_query;
pub(crate) use self::render::{ConsulRendering, meta_headers};
pub(super) use self::render::{body, error};
use self::routes::{Handler, ROWS};
pub(crate) use self::stored::{StoredCheck, stored_check, stored_service};
use super::arguments::ReadOptions;
use super::query::{Query, bearer_token, go_duration, parse_uint, percent_decode};
use super::reply::{Refusal, empty_reply, refusal, text_reply};
use super::router::{PlanResult, Route, Router, split};
use super::{HttpInfo, Plan, RenderOptions, Rendering, SessionFields};

static ROUTER: LazyLock<Router<Handler>> = LazyLock::new(|| Router::new(ROWS, |ask| ask.wrong_verb(ask.route.pattern)));

/// A request to the Consul listener.
pub(super) struct ConsulRequest<'a> {
    request: &'a HttpRequest,
    info: &'a HttpInfo,
    route: &'static Route,
    /// The decoded values of the pattern's `:` and `*`.
    parts: &'a [&'a str],
    query: Query<'a>,
    /// Whether the body may be read.
    reads_body: bool,
    /// The site that the request is for, unless that is known to be this one.
    abroad: Option<String>,
}

/// Decides how to serve a request to the Consul listener.
pub(super) fn plan(request: &HttpRequest, info: &HttpInfo, reads_body: bool) -> PlanResult {
    let (query, (group, rest)) = (Query::parse(&request.query)?, split(&request.path));
    let rest =
        percent_decode(rest, false).ok_or_else(|| refusal(400, "the path has an invalid escape or is not UTF-8"))?;
    let Some(found) = ROUTER.find(&request.method, (group, &*rest)) else { return Err(paths::not_served(request)) };
    let mut ask =
        ConsulRequest { request, info, route: found.route, parts: &found.parts, query, reads_body, abroad: None };
    ask.abroad = ask.check_cluster()?;
    ask.query.route = Some(found.route);
    if group == "acl" {
        ask.check_acl()?;
    }
    found.check_name()?;
    let mut plan = (found.handler)(&ask)?;
    if let Plan::Call { body, for_agent: None, .. } = &mut plan
        && let Some(nanos) = ask.max_stale()?
        && let Some(bounded) = replace_fields(body, &[], &[(MAX_STALE, nanos.to_bytes())])
    {
        *body = bounded.to_vec();
    }
    Ok(plan)
}

/// Returns the route of a request to the Consul listener.
pub(super) fn route_of(request: &HttpRequest) -> Option<&'static Route> {
    let (group, rest) = split(&request.path);
    ROUTER.find(&request.method, (group, &*percent_decode(rest, false)?)).map(|found| found.route)
}

/// Returns the token of a request to the Consul listener; empty if it has none.
pub(super) fn token(request: &HttpRequest) -> String {
    Query::parse(&request.query).map(|query| token_in(request, &query).to_owned()).unwrap_or_default()
}

fn token_in<'a>(request: &'a HttpRequest, query: &'a Query<'_>) -> &'a str {
    let header = || request.header("x-consul-token").filter(|token| !token.is_empty());
    query.non_empty("token").or_else(header).unwrap_or_else(|| bearer_token(request))
}

fn two_sites() -> Refusal {
    refusal(400, "the request names two datacenters")
}

impl ConsulRequest<'_> {
    /// Refuses a request for data that no site has. Returns the value of [`ConsulRequest::abroad`].
    fn check_cluster(&self) -> Result<Option<String>, Refusal> {
        if self.info.fronts_nomad && !self.route.at_nomad {
            return Err(refusal(501, "this relay's servers are Nomad's, which store no Consul keys or sessions"));
        }
        let is_other = |value: &str| !matches!(value, "" | "default");
        let has_header = |name| self.request.header(name).is_some_and(is_other);
        let has_namespace = ["ns", "partition"].into_iter().any(|name| self.query.all(name).any(is_other))
            || ["x-consul-namespace", "x-consul-partition"].into_iter().any(has_header);
        if has_namespace && self.route.takes("ns") {
            return Err(refusal(400, "Consul's namespaces and partitions are not served: remove ns and partition"));
        }
        // Go's client sends its datacenter with every request, also with those about the agent itself.
        let is_local = || self.route.pattern.starts_with("/v1/agent/");
        let is_named = |name: &str| matches!(name, "dc" | "datacenter") && self.route.takes(name) && !is_local();
        let mut named =
            self.query.pairs().filter(|it| is_named(it.0) && !it.1.is_empty()).map(|it| self.other_site(it.1));
        let first = named.next().transpose()?;
        named.try_for_each(|other| if Some(other?) == first { Ok(()) } else { Err(two_sites()) })?;
        Ok(first.flatten())
    }

    /// Returns the site with this name, unless that is known to be this one.
    fn other_site(&self, name: &str) -> Result<Option<String>, Refusal> {
        match self.info.agent.sites.find(name) {
            _ if name == &*self.info.region => Ok(None),
            Named::Own => Ok(None),
            Named::Linked(name) => Ok(Some(name.to_owned())),
            Named::Undecided => Ok(Some(name.to_owned())),
            Named::Nothing => Err(refusal(500, NO_PATH_TO_DATACENTER)),
        }
    }

    /// Returns the region for a call whose body names a datacenter, or has an empty one.
    fn region_with(&self, name: &str) -> Result<String, Refusal> {
        let other = if name.is_empty() { self.abroad.clone() } else { self.other_site(name)? };
        let is_named_twice = ["dc", "datacenter"].into_iter().any(|it| self.query.non_empty(it).is_some());
        if is_named_twice && other != self.abroad {
            return Err(two_sites());
        }
        Ok(other.unwrap_or_else(|| self.info.region.to_string()))
    }

    /// Returns the region that the request's call names. The servers know a site by it too.
    fn region(&self) -> &str {
        self.abroad.as_deref().unwrap_or(&self.info.region)
    }

    /// Returns the name of the site that the request is for.
    fn site(&self) -> &str {
        self.abroad.as_deref().unwrap_or(self.info.agent.datacenter())
    }

    /// Names the verbs of `pattern`, and refuses that of the request unless it asks for them.
    fn wrong_verb(&self, pattern: &str) -> PlanResult {
        // An unclean path may fit the wildcard of another route.
        if let Some(reply) = paths::redirect(self.request) {
            return Err(reply.into());
        }
        let rows = ROWS.iter().filter(|row| row.route.pattern == pattern);
        let allowed: Vec<&str> = rows.flat_map(|row| row.route.verbs).copied().collect();
        let reply = match &*self.request.method {
            "OPTIONS" => empty_reply(200),
            verb => text_reply(405, &format!("method {verb} not allowed")),
        };
        Err(reply.with_headers([("Allow", allowed.join(", "))]).into())
    }

    /// Returns the value of the pattern's first wildcard, or an empty text if it has none.
    fn name(&self) -> &str {
        self.parts.first().copied().unwrap_or_default()
    }

    /// Plans `status/leader` and `status/peers`.
    fn status(&self) -> PlanResult {
        self.allows_stale()?;
        let agent = &self.info.agent;
        if self.abroad.as_ref().is_some_and(|name| agent.sites.is_linked(name) || *name != agent.datacenter()) {
            return Err(refusal(500, STAYS_IN_SITE));
        }
        // The health checks of containers call these routes before there is a leader, and Consul answers at once.
        if agent.is_open && agent.lacks_servers && !agent.is_beside_server {
            return Err(refusal(500, "No known Consul servers"));
        }
        let is_stale = agent.is_open && self.request.query.is_empty();
        let stale = is_stale.then(|| HttpRequest { query: "stale".to_owned(), ..self.request.clone() });
        self.at_http_port(stale.as_ref().unwrap_or(self.request))
    }

    fn at_http_port(&self, request: &HttpRequest) -> PlanResult {
        super::planned(request, self.info, false, self.reads_body)
    }

    fn token(&self) -> &str {
        let token = token_in(self.request, &self.query);
        let HttpInfo { is_loopback, is_in_local_network, is_local_with_tls, .. } = *self.info;
        let is_plain = (is_loopback || is_in_local_network) && !self.info.agent.token_only_for_https;
        let is_local = || (is_plain || is_local_with_tls) && !super::probes::is_probe(self.request);
        if token.is_empty() && is_local() { &self.info.consul_token.0 } else { token }
    }

    /// Whether the request gets the agent's default token.
    fn is_token_lent(&self) -> bool {
        token_in(self.request, &self.query) != self.token()
    }

    fn read(&self) -> Result<QueryOptions, Refusal> {
        self.read_options().map(QueryOptions::from)
    }

    fn read_options(&self) -> Result<ReadOptions<'_>, Refusal> {
        let allow_stale = self.allows_stale()?;
        Ok(ReadOptions {
            region: self.region(),
            auth_token: self.token(),
            allow_stale,
            min_query_index: self.index()?,
            max_query_time: self.query.wait()?,
            ..ReadOptions::default()
        })
    }

    fn index(&self) -> Result<u64, Refusal> {
        let given = self.query.pairs().find(|it| it.0 == "index").map(|it| it.1).filter(|text| !text.is_empty());
        let index = given.map_or(Ok(0), parse_uint);
        index.map_err(|_| refusal(400, "Invalid index: write the number in X-Consul-Index"))
    }

    fn allows_stale(&self) -> Result<bool, Refusal> {
        let allows = self.max_stale()?.is_some() || self.query.has("stale");
        if allows && self.query.pairs().any(|(name, _)| name == "consistent") {
            return Err(refusal(400, "Cannot specify ?stale with ?consistent, conflicting semantics."));
        }
        Ok(allows)
    }

    /// Returns the age in nanoseconds up to which the caller accepts a stale result, if it names one.
    fn max_stale(&self) -> Result<Option<u64>, Refusal> {
        let given = self.query.pairs().find(|it| it.0 == "max_stale" && !it.1.is_empty() && self.route.takes(it.0));
        let wrong = || refusal(400, "Invalid max_stale value: write a number and its unit, as in 10s");
        let nanos = given.map_or(Some(0), |(_, text)| go_duration(text)).ok_or_else(wrong)?;
        Ok(u64::try_from(nanos).ok().filter(|nanos| *nanos > 0))
    }

    fn write(&self) -> WriteRequest {
        self.write_as(self.token())
    }

    /// Returns the options of a write with only the token that the caller has sent.
    fn write_with_own_token(&self) -> WriteRequest {
        self.write_as(token_in(self.request, &self.query))
    }

    fn write_as(&self, token: &str) -> WriteRequest {
        WriteRequest { region: self.region().to_owned(), auth_token: token.to_owned(), ..WriteRequest::default() }
    }

    fn call<A: Msg>(&self, method: impl Served + Takes<A>, arguments: &A, kind: ConsulRendering) -> PlanResult {
        let (method, body) = (api::served(method), arguments.to_bytes());
        Ok(Plan::Call { method, body, marks: SessionFields::default(), view: self.rendering(kind), for_agent: None })
    }

    /// Like [`ConsulRequest::call`], with the fields of the method's request that `write` adds.
    fn sparse_call(
        &self,
        to: impl Served,
        kind: ConsulRendering,
        write: impl FnOnce(&mut SparseMap<'_>),
    ) -> PlanResult {
        let (method, body) = (api::served(to), owned(|e| SparseMap::write(e, write)));
        Ok(Plan::Call { method, body, marks: SessionFields::default(), view: self.rendering(kind), for_agent: None })
    }

    /// Never compresses. Go's client always offers gzip, which would cost more than the call.
    fn rendering(&self, kind: ConsulRendering) -> RenderOptions {
        let (pretty, kind) = (self.query.has("pretty"), Rendering::Consul(kind));
        RenderOptions { pretty, gzip: false, cors: false, retry_after_seconds: 1, kind }
    }

    /// Returns the body. If it must not be read yet, ends the route with `outline` as its plan.
    fn body(&self, outline: impl FnOnce() -> PlanResult) -> Result<&[u8], Refusal> {
        if self.reads_body { Ok(&self.request.body) } else { Err(Refusal::NeedsBody(Box::new(outline()?))) }
    }
}
