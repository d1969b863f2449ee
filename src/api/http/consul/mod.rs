//! The Consul listener's HTTP API: maps a request for keys, sessions or a transaction to one `Holdfast.KV*` call.
//!
//! The behaviour is that of Consul 1.7.3 as Patroni, Terraform, Vault and Traefik rely on it.

mod acl;
mod agent;
mod bodies;
mod catalog;
mod check;
mod discovery;
mod file;
mod identity;
mod losses;
mod membership;
mod paths;
mod registration;
mod render;
mod stored;

use crate::api::cost::SMALL_BODY_BYTES;
use crate::api::kv::write::too_large;
use crate::api::methods::Served;
use crate::api::{self};
use crate::base::ascii::split_at_byte;
use crate::wire::body::kv::{
    KvListRequest, KvOperation, KvSessionNodeRequest, KvSessionReadRequest, KvSessionRequest, KvTxnReadRequest,
    KvWriteRequest,
};
use crate::wire::body::query::{GenericRequest, QueryOptions, WriteRequest};
use crate::wire::entry::kv::KvVerb;
use crate::wire::http::HttpRequest;
use crate::wire::methods::{self};
use crate::wire::msgpack::{Bytes, Msg, SparseMap, owned};

pub(crate) use self::catalog::read_registration;
pub(crate) use self::file::{FileContext, owners_of_lone_checks, read_file, service_bodies};
pub(crate) use self::identity::{ConsulAgent, ConsulNode};
pub(super) use self::paths::at_wrong_port;
pub(crate) use self::paths::unserved_route;
pub(crate) use self::render::{ConsulRendering, meta_headers};
pub(super) use self::render::{body, error};
pub(crate) use self::stored::{StoredCheck, stored_check, stored_service};
use super::arguments::ReadOptions;
use super::query::{Query, bearer_token, parse_uint, percent_decode};
use super::reply::{Refusal, refusal, text_reply};
use super::routes::PlanResult;
use super::{HttpInfo, Plan, RenderOptions, Rendering, SessionFields, snapshot};

/// Parameters that decide whether a write happens and what it stores.
const WRITE_PARAMETERS: [&str; 5] = ["cas", "acquire", "release", "recurse", "flags"];

/// A request to the Consul listener.
struct ConsulRequest<'a> {
    request: &'a HttpRequest,
    info: &'a HttpInfo,
    query: Query<'a>,
    /// Whether the body may be read.
    reads_body: bool,
}

/// Decides how to serve a request to the Consul listener.
pub(super) fn plan(request: &HttpRequest, info: &HttpInfo, reads_body: bool) -> PlanResult {
    let ask = ConsulRequest { request, info, query: Query::parse(&request.query)?, reads_body };
    let path = request.path.strip_prefix("/v1/").unwrap_or_default();
    let (group, rest) = split_at_byte(path, b'/').unwrap_or((path, ""));
    let rest =
        percent_decode(rest, false).ok_or_else(|| refusal(400, "the path has an invalid escape or is not UTF-8"))?;
    match (group, &*rest) {
        ("kv", key) => ask.checked()?.key(key),
        ("session", rest) => ask.checked()?.session(rest),
        ("txn", "") => ask.checked()?.txn(),
        ("snapshot", "") => ask.checked()?.snapshot(),
        ("acl", rest) => ask.checked()?.acl(rest),
        ("agent", "self") => ask.agent_self(),
        ("agent", "metrics") => ask.metrics(),
        ("agent", "members") => ask.checked()?.members(),
        ("operator", "raft/configuration") => ask.checked()?.raft_configuration(),
        ("operator", "autopilot/health") => ask.checked()?.autopilot_health(),
        ("coordinate", rest) => ask.checked()?.coordinates(rest),
        ("operator", "raft/peer") => ask.checked()?.remove_peer(),
        ("agent", rest) => ask.checked()?.agent(rest),
        ("catalog", "register") => ask.checked()?.catalog_register(),
        ("catalog", "deregister") => ask.checked()?.catalog_deregister(),
        ("catalog" | "health", rest) => ask.checked()?.catalog(group, rest),
        ("status", "leader" | "peers") => {
            ask.check_datacenter()?;
            // The health checks of containers call these routes before there is a leader, and Consul answers at once.
            if info.agent.is_open && info.agent.lacks_servers && !info.agent.is_beside_server {
                return Err(refusal(500, "No known Consul servers"));
            }
            let is_stale = info.agent.is_open && request.query.is_empty();
            let stale = is_stale.then(|| HttpRequest { query: "stale".to_owned(), ..request.clone() });
            super::planned(stale.as_ref().unwrap_or(request), info, false, reads_body)
        }
        _ if matches!(&*request.path, "/livez" | "/readyz") => super::planned(request, info, false, reads_body),
        _ => Err(ask.not_served()),
    }
}

/// Returns the token of a request to the Consul listener; empty if it has none.
pub(super) fn token(request: &HttpRequest) -> String {
    Query::parse(&request.query).map(|query| token_in(request, &query)).unwrap_or_default()
}

fn token_in(request: &HttpRequest, query: &Query<'_>) -> String {
    let header = || request.header("x-consul-token").filter(|token| !token.is_empty());
    query.non_empty("token").or_else(header).unwrap_or_else(|| bearer_token(request)).to_owned()
}

impl<'a> ConsulRequest<'a> {
    /// Refuses a request for data that this cluster does not have.
    fn checked(self) -> Result<ConsulRequest<'a>, Refusal> {
        if self.info.fronts_nomad {
            return Err(refusal(501, "this relay's servers are Nomad's, which store no Consul keys or sessions"));
        }
        let is_other = |value: &str| !matches!(value, "" | "default");
        let has_header = |name| self.request.header(name).is_some_and(is_other);
        if ["ns", "partition"].into_iter().any(|name| self.query.all(name).any(is_other))
            || ["x-consul-namespace", "x-consul-partition"].into_iter().any(has_header)
        {
            return Err(refusal(400, "Consul's namespaces and partitions are not served: remove ns and partition"));
        }
        self.check_datacenter().map(|()| self)
    }

    fn check_datacenter(&self) -> Result<(), Refusal> {
        let (own, region) = (self.info.agent.datacenter.as_str(), &*self.info.region);
        if self.query.all("dc").any(|dc| !dc.is_empty() && dc != own && dc != region) {
            return Err(refusal(500, "No path to datacenter"));
        }
        Ok(())
    }

    fn not_served(&self) -> Refusal {
        if let Some(reply) = paths::redirect_route(self.request) {
            return reply.into();
        }
        let HttpRequest { method, path, .. } = self.request;
        let served = "holdfast-consul(7) and holdfast-catalog(7) list the routes of this port";
        let feature = paths::feature_of(path).map(|feature| format!(" ({feature})")).unwrap_or_default();
        refusal(501, &format!("not served by holdfast: {method} {path}{feature}; {served}"))
    }

    fn only(&self, method: &str) -> Result<(), Refusal> {
        if self.request.method == method { Ok(()) } else { Err(self.wrong_method(method)) }
    }

    fn wrong_method(&self, allowed: &str) -> Refusal {
        let reply = text_reply(405, &format!("method {} not allowed", self.request.method));
        reply.with_headers([("Allow", allowed.to_owned())]).into()
    }

    fn token(&self) -> String {
        let token = token_in(self.request, &self.query);
        let HttpInfo { is_loopback, is_in_local_network, is_local_with_tls, .. } = *self.info;
        let is_plain = (is_loopback || is_in_local_network) && !self.info.agent.token_only_for_https;
        let is_local = || (is_plain || is_local_with_tls) && !super::probes::is_probe(self.request);
        if token.is_empty() && is_local() { self.info.consul_token.0.clone() } else { token }
    }

    fn read(&self) -> Result<QueryOptions, Refusal> {
        self.read_options(&self.token()).map(QueryOptions::from)
    }

    fn read_options<'t>(&'t self, auth_token: &'t str) -> Result<ReadOptions<'t>, Refusal> {
        let allow_stale = self.query.has("stale");
        if allow_stale && self.query.has("consistent") {
            return Err(refusal(400, "Cannot specify ?stale with ?consistent, conflicting semantics."));
        }
        let index = self.query.non_empty("index").map_or(Ok(0), parse_uint);
        Ok(ReadOptions {
            region: &self.info.region,
            auth_token,
            allow_stale,
            min_query_index: index.map_err(|_| refusal(400, "Invalid index: write the number in X-Consul-Index"))?,
            max_query_time: self.query.wait()?,
            ..ReadOptions::default()
        })
    }

    fn write(&self) -> WriteRequest {
        WriteRequest { region: self.info.region.to_string(), auth_token: self.token(), ..WriteRequest::default() }
    }

    fn call<M: Served>(&self, method: M, arguments: &M::Request, kind: ConsulRendering) -> PlanResult {
        self.call_with_body(method, arguments.to_bytes(), kind)
    }

    /// Plans a call without compression. Go's client always offers gzip, which would cost more than the call.
    fn call_with_body(&self, method: impl Served, body: Vec<u8>, kind: ConsulRendering) -> PlanResult {
        let (pretty, kind) = (self.query.has("pretty"), Rendering::Consul(kind));
        let view = RenderOptions { pretty, gzip: false, cors: false, retry_after_seconds: 1, kind };
        Ok(Plan::Call { method: api::served(method), body, marks: SessionFields::default(), view, for_agent: None })
    }

    /// Returns the body. If it must not be read yet, ends the route with `outline` as its plan.
    fn body(&self, outline: impl FnOnce() -> PlanResult) -> Result<&[u8], Refusal> {
        if self.reads_body { Ok(&self.request.body) } else { Err(Refusal::NeedsBody(Box::new(outline()?))) }
    }

    /// Refuses a write with a parameter that would be ignored: one that is not among `taken`, is repeated, or is in the
    /// wrong letter case.
    fn check_write(&self, taken: &[&str]) -> Result<(), Refusal> {
        for name in self.query.names() {
            let Some(meant) = WRITE_PARAMETERS.iter().find(|meant| meant.eq_ignore_ascii_case(name)) else { continue };
            let why = match self.query.all(meant).count() {
                _ if !taken.contains(meant) => "is not taken here",
                _ if *meant != name => "must be in lower case",
                1 => continue,
                _ => "is there twice",
            };
            return Err(refusal(400, &format!("{name} {why}: nothing was written")));
        }
        match WRITE_PARAMETERS.iter().filter(|name| **name != "flags" && self.query.has(name)).count() {
            0 | 1 => Ok(()),
            _ => Err(refusal(400, "Conflicting flags: only one of cas, acquire, release and recurse may be given")),
        }
    }

    fn key(&self, key: &str) -> PlanResult {
        match self.request.method.as_str() {
            "GET" => self.get(key),
            "PUT" => self.put(key),
            "DELETE" => self.delete(key),
            _ => Err(self.wrong_method("GET, PUT, DELETE")),
        }
    }

    fn get(&self, key: &str) -> PlanResult {
        let token = self.token();
        let (keys_only, options) = (self.query.has("keys"), self.read_options(&token)?);
        let redirect = paths::alternative(key, &self.request.query);
        if keys_only || self.query.has("recurse") {
            let query = ReadOptions { prefix: key, ..options }.into();
            let arguments = KvListRequest { keys_only, separator: self.query.text("separator"), redirect, query };
            let names = ConsulRendering::Names { may_be_empty: key.is_empty() };
            return self.call(methods::KvList, &arguments, if keys_only { names } else { ConsulRendering::Entries });
        }
        let kind = if self.query.has("raw") { ConsulRendering::Raw } else { ConsulRendering::Entries };
        let key = named(key)?;
        // The arguments are a `KvReadRequest` without its zero values.
        let body = owned(|e| {
            SparseMap::write(e, |map| {
                redirect.iter().for_each(|redirect| redirect.encode(map.field("Redirect")));
                options.add_to(map.text("Key", &key));
            });
        });
        self.call_with_body(methods::KvRead, body, kind)
    }

    fn put(&self, key: &str) -> PlanResult {
        self.check_write(&["cas", "acquire", "release", "flags"])?;
        let cas = self.query.guard("cas", "Invalid cas")?;
        let (verb, session) = match (self.query.get("acquire"), self.query.get("release")) {
            (Some(session), _) => (KvVerb::Lock, session),
            (None, Some(session)) => (KvVerb::Unlock, session),
            (None, None) => (if cas.is_some() { KvVerb::Cas } else { KvVerb::Set }, ""),
        };
        let op = KvOperation {
            verb: verb.as_word().to_owned(),
            key: named(key)?,
            value: Bytes::default(),
            flags: self.query.guard("flags", "Invalid flags")?.unwrap_or(0),
            index: cas.unwrap_or(0),
            session: session.to_owned(),
        };
        self.check_size("value")?;
        let value = Bytes(self.body(|| self.apply(op.clone()))?.to_vec());
        self.apply(KvOperation { value, ..op })
    }

    fn delete(&self, key: &str) -> PlanResult {
        self.check_write(&["cas", "recurse"])?;
        let cas = self.query.guard("cas", "Invalid cas")?;
        let (verb, key) = match cas {
            Some(_) => (KvVerb::DeleteCas, named(key)?),
            None if self.query.has("recurse") => (KvVerb::DeleteTree, key.to_owned()),
            None => (KvVerb::Delete, named(key)?),
        };
        let verb = verb.as_word().to_owned();
        self.apply(KvOperation { verb, key, index: cas.unwrap_or(0), ..KvOperation::default() })
    }

    fn apply(&self, op: KvOperation) -> PlanResult {
        let KvOperation { verb, key, value, flags, index, session } = op;
        // The arguments are a `KvWriteRequest` without its zero values.
        let body = owned(|e| {
            SparseMap::write(e, |map| {
                let ops = map.text("Region", &*self.info.region).text("AuthToken", self.token()).field("Ops");
                ops.array(1);
                SparseMap::write(ops, |op| {
                    op.text("Verb", verb).text("Key", key).text("Value", value.0);
                    op.unsigned("Flags", flags).unsigned("Index", index).text("Session", session);
                });
            });
        });
        self.call_with_body(methods::KvApply, body, ConsulRendering::Applied)
    }

    fn txn(&self) -> PlanResult {
        self.only("PUT")?;
        self.check_write(&[])?;
        self.check_size("request body")?;
        let call = |ops| self.call(methods::KvTxn, &KvWriteRequest { ops, write: self.write() }, ConsulRendering::Txn);
        let ops = bodies::operations(self.body(|| call(Vec::new()))?)?;
        let has = |is: fn(KvVerb) -> bool| ops.iter().filter_map(|op| KvVerb::from_word(&op.verb)).any(is);
        // A large body is read only once its call has begun as a write.
        if has(KvVerb::changes) || !has(KvVerb::reads) || self.request.body.len() > SMALL_BODY_BYTES {
            return call(ops);
        }
        let query = QueryOptions { min_query_index: 0, ..self.read()? };
        self.call(methods::KvTxnRead, &KvTxnReadRequest { ops, query }, ConsulRendering::TxnRead)
    }

    fn check_size(&self, what: &str) -> Result<(), Refusal> {
        let (bytes, ConsulAgent { name, max_value_bytes, .. }) = (self.request.body.len(), &*self.info.agent);
        if bytes > *max_value_bytes {
            Err(refusal(413, &too_large(what, bytes, *max_value_bytes, name)))
        } else {
            Ok(())
        }
    }

    fn snapshot(&self) -> PlanResult {
        match self.request.method.as_str() {
            "GET" => snapshot::save(QueryOptions { min_query_index: 0, ..self.read()? }),
            "PUT" => snapshot::restore(&self.query, self.write()),
            _ => Err(self.wrong_method("GET, PUT")),
        }
    }

    fn session(&self, rest: &str) -> PlanResult {
        let (action, id) = rest.split_once('/').unwrap_or((rest, ""));
        let of_session = || KvSessionRequest { id: id.to_owned(), write: self.write() };
        match (action, id) {
            ("renew" | "destroy" | "info", "") => Err(refusal(400, "Missing session")),
            ("create", "") => {
                self.only("PUT")?;
                let arguments = bodies::session(&self.request.body, &self.info.agent, self.write())?;
                match arguments.checks.as_ref().is_some_and(|checks| checks.ids().next().is_some()) {
                    true => self.call(methods::KvSessionCreateChecked, &arguments, ConsulRendering::SessionId),
                    false => self.call(methods::KvSessionCreate, &arguments, ConsulRendering::SessionId),
                }
            }
            ("renew", _) => {
                self.only("PUT")?;
                self.call(methods::KvSessionRenew, &of_session(), ConsulRendering::Sessions)
            }
            ("destroy", _) => {
                self.only("PUT")?;
                self.call(methods::KvSessionDestroy, &of_session(), ConsulRendering::True)
            }
            ("info", _) => {
                self.only("GET")?;
                let arguments = KvSessionReadRequest { id: id.to_owned(), query: self.read()? };
                self.call(methods::KvSessionRead, &arguments, ConsulRendering::Sessions)
            }
            ("node", "") => Err(refusal(400, "Missing node name")),
            ("node", name) => {
                self.only("GET")?;
                let arguments = KvSessionNodeRequest { node: name.to_owned(), query: self.read()? };
                self.call(methods::KvSessionNode, &arguments, ConsulRendering::Sessions)
            }
            ("list", "") => {
                self.only("GET")?;
                self.call(methods::KvSessionList, &GenericRequest { query: self.read()? }, ConsulRendering::Sessions)
            }
            _ => Err(self.not_served()),
        }
    }
}

/// Returns a key that is not a prefix, and so must not be empty.
fn named(key: &str) -> Result<String, Refusal> {
    if key.is_empty() { Err(refusal(400, "Missing key name")) } else { Ok(key.to_owned()) }
}
