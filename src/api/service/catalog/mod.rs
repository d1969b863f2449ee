//! Handlers of Consul's view of the services in `consul.namespace`. Names and tags match in any letter case.

mod rows;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::api::answer::{HandlerError, HandlerResult, arguments, blocking_on_part, body, coded};
use crate::api::auth::access::{Authorization, access};
use crate::api::list::filter::Filter;
use crate::api::list::page;
use crate::api::memory::ListLimit;
use crate::api::outcome::{Outcome, Reply, ReplyResult};
use crate::api::{Ctx, Request};
use crate::base::service::{CheckStatus, SERVICES_PER_NODE_MAX, check_tags};
use crate::state::State;
use crate::state::acl::rules::Acl;
use crate::state::node::{Node, NodeStatus};
use crate::state::service::{Instance, Scope, Service, service_key};
use crate::state::watch::WatchKey;
use crate::wire::body::catalog::{CatalogRequest, Endpoints, view};
use crate::wire::body::query::QueryMeta;
use crate::wire::body::registration::{AgentServiceRequest, ServiceRights};
use crate::wire::entry::check::CheckRecord;
use crate::wire::entry::liveness::Contact;
use crate::wire::json::buffer::JsonBuffer;
use crate::wire::msgpack::{Encoder, Fields, Msg, shared};

pub(crate) use self::rows::filter_object;
pub(super) use self::rows::push_tags;
use self::rows::{Row, push_joined};
use super::checks::{CheckRow, consul_rows, node_rows};
use super::fallback::Fallback;
use super::freshness::dated;

/// Maximum length of the datacenter's name, which every row repeats.
const DATACENTER_BYTES_MAX: usize = 256;

/// Holdfast.AgentService at a server: tells an agent what its caller may do.
pub(in crate::api) fn rights(request: &Request<'_>, state: &State, ctx: &Ctx) -> HandlerResult {
    let AgentServiceRequest { names, query, .. } = arguments(request)?;
    let (access, namespace) = (access(&query.auth_token, state, ctx)?, &ctx.server.consul_namespace);
    let allowed = |allows: fn(&Acl, &str, &str) -> bool| -> Vec<String> {
        let asked = names.iter().take(2 * SERVICES_PER_NODE_MAX);
        asked.filter(|name| allows(&access.acl, namespace, name)).cloned().collect()
    };
    let obstacle = match state.namespace(namespace) {
        None => Some(format!("consul.namespace {namespace:?} does not exist; create it")),
        Some(_) if ctx.supports_registrations => None,
        Some(_) => Some(super::write::UNSUPPORTED.to_owned()),
    };
    Ok(body(&ServiceRights {
        namespace: namespace.clone(),
        has_acls: ctx.server.acl_enabled,
        accessor: access.owner().to_string(),
        readable: allowed(Acl::reads_service),
        writable: allowed(Acl::publishes_service),
        reads_node: access.acl.node_read(),
        writes_node: access.acl.node_write(),
        takes_no_port: ctx.supports_checks,
        obstacle,
    }))
}

/// Holdfast.Catalog. Omits what the caller may not read, except that DNS must tell a denial from a missing service.
pub(in crate::api) fn read(request: &Request<'_>, state: &State, ctx: &Ctx) -> HandlerResult {
    let mut args: CatalogRequest = arguments(request)?;
    args.name.make_ascii_lowercase();
    let (access, namespace) = (access(&args.query.auth_token, state, ctx)?, ctx.server.consul_namespace.as_str());
    access.require(args.view != view::ENDPOINTS || access.acl.reads_service(namespace, &args.name))?;
    check_tags(&args.tags).map_err(|why| coded(400, why))?;
    if args.datacenter.len() > DATACENTER_BYTES_MAX {
        return Err(coded(400, format_args!("the datacenter's name has over {DATACENTER_BYTES_MAX} bytes")));
    }
    let granted = access.changed_at(state);
    let catalog = Catalog { filter: page::filter(&args.query)?, args: &args, state, ctx, access, namespace };
    let is_of_nodes = matches!(&*args.view, view::NODES | view::NODE_HEALTH);
    let other_index = if is_of_nodes { state.nodes_index().max(granted) } else { granted };
    let has_changed = |seen| other_index > seen || catalog.scopes().iter().any(|it| state.services_changed(it, seen));
    let keys = || match &*args.view {
        view::SERVICES => vec![Scope::all(namespace, "").watch_key()],
        _ => catalog.scopes().iter().map(Scope::watch_key).chain(is_of_nodes.then(WatchKey::nodes)).collect(),
    };
    let index = state.services_index().max(other_index);
    let answer = |meta| catalog.answer(&dated(meta, request, ctx)?);
    blocking_on_part(request, ctx, &args.query, (index, has_changed), keys, answer)
}

/// A query whose name is in lower case.
struct Catalog<'a> {
    args: &'a CatalogRequest,
    state: &'a State,
    ctx: &'a Ctx,
    access: Authorization,
    namespace: &'a str,
    filter: Option<Filter>,
}

impl<'a> Catalog<'a> {
    /// Returns the scopes whose changes end a wait.
    fn scopes(&self) -> Vec<Scope> {
        let (namespace, name) = (self.namespace, &self.args.name);
        match &*self.args.view {
            view::SERVICES if self.filter.is_none() => vec![Scope::names(namespace)],
            view::SERVICES | view::CHECKS => vec![Scope::all(namespace, "")],
            view::NODES => Vec::new(),
            view::NODE_HEALTH => self.named_nodes().map(|node| Scope::node(&node.id)).collect(),
            _ if self.args.passing => vec![Scope::listed(namespace, name), Scope::capitalized(namespace, name)],
            _ => vec![Scope::all(namespace, name), Scope::capitalized(namespace, name)],
        }
    }

    fn is_visible(&self, namespace: &str, service: &str) -> bool {
        namespace == self.namespace && self.access.acl.reads_service(namespace, service)
    }

    fn services(&self) -> impl Iterator<Item = &'a Service> {
        let all = self.state.services_from(&service_key(self.namespace, ""));
        all.take_while(|it| *it.namespace == *self.namespace).filter(|it| self.is_visible(&it.namespace, &it.name))
    }

    fn named_services(&self) -> impl Iterator<Item = &'a Service> {
        self.state.services_named(&self.args.name).filter(|it| self.is_visible(&it.namespace, &it.name))
    }

    fn named_instances(&self) -> impl Iterator<Item = &'a Instance> {
        self.named_services().flat_map(|service| self.state.instances_of(service)).filter(|instance| {
            let has = |wanted: &String| instance.spec.tags.iter().any(|tag| tag.eq_ignore_ascii_case(wanted));
            let passes = || instance.may_be_returned() && instance.worst_check() == CheckStatus::Passing;
            (!self.args.passing || passes()) && self.args.tags.iter().all(has)
        })
    }

    fn nodes(&self) -> impl Iterator<Item = &'a Node> {
        self.state.nodes_from("").map(Arc::as_ref).take_while(|_| self.access.acl.node_read())
    }

    fn named_nodes(&self) -> impl Iterator<Item = &'a Node> {
        self.nodes().filter(|node| node.name.eq_ignore_ascii_case(&self.args.name))
    }

    fn checks_on(&self, node: &'a Node) -> impl Iterator<Item = Row<'a>> {
        let is_heard = self.state.agent(&node.id).is_none_or(|agent| agent.contact == Contact::Heard);
        let instances = self.state.instances_on(&node.id).map(Arc::as_ref);
        let visible = instances.filter(|it| self.is_visible(&it.spec.name.namespace, &it.spec.name.service));
        let (status, output) = match is_heard && node.status == NodeStatus::Ready {
            true => (Some(CheckStatus::Passing), "Agent alive and reachable"),
            false => (Some(CheckStatus::Critical), "Agent not live or unreachable"),
        };
        let record = CheckRecord { id: "serfHealth", name: "Serf Health Status", status, output, ..Default::default() };
        let liveness = CheckRow { node: &node.name, owner: None, record, index: Some(node.modify_index) };
        let report = self.state.node_report(&node.id).into_iter();
        let own = report.flat_map(|report| node_rows(&node.name, &report.checks, node.modify_index));
        let of_instances = visible.flat_map(|it| consul_rows(it, self.state.stands_in(it)));
        [liveness].into_iter().chain(own).chain(of_instances).map(Row::Check)
    }

    fn passes(&self, row: Row<'_>) -> Result<bool, HandlerError> {
        page::passes(self.filter.as_ref(), || row.to_msgpack(&self.args.datacenter))
    }

    fn answer(&self, meta: &QueryMeta) -> HandlerResult {
        match &*self.args.view {
            view::ENDPOINTS => self.endpoints(meta),
            view::SERVICES => self.names(meta),
            view::SERVICE => self.list(self.named_instances().map(Row::Service), meta),
            view::SERVICE_HEALTH => self.health(meta),
            view::NODES => self.list(self.nodes().map(Row::Node), meta),
            view::NODE_HEALTH => self.list(self.named_nodes().flat_map(|node| self.checks_on(node)), meta),
            view::CHECKS => {
                let all = self.services().flat_map(|service| self.state.instances_of(service));
                let checks = all.flat_map(|it| consul_rows(it, self.state.stands_in(it)));
                let wanted = checks.filter(|check| ["any", check.status()].contains(&&*self.args.name));
                self.list(wanted.map(Row::Check), meta)
            }
            _ => Err(coded(400, "the catalog has no such view")),
        }
    }

    fn list(&self, rows: impl Iterator<Item = Row<'a>>, meta: &QueryMeta) -> HandlerResult {
        let mut kept = Vec::new();
        for row in rows {
            kept.extend(self.passes(row)?.then_some(row));
        }
        self.json_reply(meta, ["[", "]"], kept, |row, out| row.push(&self.args.datacenter, out))
    }

    fn health(&self, meta: &QueryMeta) -> HandlerResult {
        let matches = |it: &Instance| self.passes(Row::Health(it, it.is_unconfirmed()));
        let fallback = if self.named_services().any(|service| service.counts.has_unconfirmed()) {
            Fallback::among(self.named_instances(), &matches)?
        } else {
            Fallback::Unused
        };
        let mut rows = Vec::new();
        for instance in self.named_instances() {
            let stands_in = fallback.takes(instance, &matches)?;
            if !self.args.passing || instance.is_listed() || stands_in {
                rows.push(Row::Health(instance, stands_in));
            }
        }
        self.list(rows.into_iter(), meta)
    }

    fn names(&self, meta: &QueryMeta) -> HandlerResult {
        let mut names: BTreeMap<&str, BTreeSet<&Arc<str>>> = BTreeMap::new();
        for service in self.services() {
            if self.filter.is_none() {
                names.insert(&service.name, service.tags.keys().collect());
                continue;
            }
            for instance in self.state.instances_of(service) {
                if self.passes(Row::Service(instance))? {
                    names.entry(&service.name).or_default().extend(&instance.spec.tags);
                }
            }
        }
        self.json_reply(meta, ["{", "}"], names, |(name, tags), out| {
            push_tags(out.text(name.as_bytes()).raw(":"), tags);
        })
    }

    /// Replies with items between two brackets, unless they outgrow the memory for a list.
    fn json_reply<T>(
        &self,
        meta: &QueryMeta,
        brackets: [&str; 2],
        items: impl IntoIterator<Item = T>,
        push: impl Fn(T, &mut JsonBuffer),
    ) -> HandlerResult {
        let mut limit = ListLimit::new();
        let mut fits: Result<(), HandlerError> = Ok(());
        let push_if_fits = |item: T, out: &mut JsonBuffer| {
            if fits.is_ok() {
                push(item, out);
                fits = limit.check(out.size(), self.state, self.ctx);
            }
        };
        let outcome = reply(1, meta, |e| {
            e.str("JSON");
            JsonBuffer::write_into(e, |out| push_joined(out, brackets, items, push_if_fits));
        });
        fits.map(|()| outcome)
    }

    /// Replies with the instances that some question for the service gets, since the asker selects by tag.
    fn endpoints(&self, meta: &QueryMeta) -> HandlerResult {
        let (mut all, mut unconfirmed): (Vec<_>, Vec<_>) =
            self.named_instances().filter(|it| it.may_be_returned()).partition(|it| it.is_listed());
        if !all.is_empty() && !unconfirmed.is_empty() {
            let tags: BTreeSet<&str> = all.iter().flat_map(|it| &it.spec.tags).map(|tag| &**tag).collect();
            let lower: BTreeSet<_> = tags.iter().map(|tag| tag.to_ascii_lowercase()).collect();
            let is_live = |tag: &Arc<str>| tags.contains(&**tag) || lower.contains(&tag.to_ascii_lowercase());
            unconfirmed.retain(|it| !it.spec.tags.iter().all(is_live));
        }
        all.extend(&unconfirmed);
        let bytes = all.iter().map(|it| it.spec.address.len() + it.spec.tag_bytes()).sum();
        ListLimit::new().check(bytes, self.state, self.ctx)?;
        Ok(reply(1 + usize::from(!unconfirmed.is_empty()), meta, |e| {
            e.str(Endpoints::FIELD);
            e.array(all.len() * Endpoints::VALUES);
            for Instance { spec, .. } in all {
                e.str(&spec.address);
                spec.port.encode(e);
                spec.tags.encode(e);
            }
            if !unconfirmed.is_empty() {
                e.str(Endpoints::UNCONFIRMED_FIELD);
                e.u64(unconfirmed.len() as u64);
            }
        }))
    }
}

/// Returns a reply with the metadata and this number of other fields, which `write` encodes.
fn reply(fields: usize, meta: &QueryMeta, write: impl FnOnce(&mut Encoder)) -> Outcome {
    Outcome::Reply(Reply::of(ReplyResult::Body(shared(|e| {
        e.map(fields + QueryMeta::COUNT);
        write(e);
        meta.encode_fields(e);
    }))))
}
