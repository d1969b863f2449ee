//! Handlers of Consul's view of the services in `consul.namespace`. Names and tags match in any letter case.

mod changes;
mod endpoints;
mod instance;
mod json;
mod machines;
pub(crate) mod member;
mod prepared;
mod rows;

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::api::Ctx;
use crate::api::answer::query_meta;
use crate::api::answer::{Call, HandlerError, HandlerResult, blocking_on_selection, coded};
use crate::api::auth::access::{Authorization, consul_access};
use crate::api::auth::caller_acl::CallerAcl;
use crate::api::list::filter::Filter;
use crate::api::list::page;
use crate::api::memory::ListLimit;
use crate::api::outcome::{Outcome, Reply, ReplyResult};
use crate::api::service::delete::misdirected;
use crate::base::service::{CheckStatus, SERVICES_PER_NODE_MAX, check_registered_tags};
use crate::state::State;
use crate::state::node::Node;
use crate::state::service::{Instance, Service, service_key};
use crate::state::table::SpanRows;
use crate::wire::body::catalog::Endpoints;
use crate::wire::body::catalog::{CatalogRequest, SERVERS_SERVICE, UNCHANGED, VERSION, view};
use crate::wire::body::query::QueryMeta;
use crate::wire::body::registration::{DEREGISTER, PermissionQuery, ServicePermissions};
use crate::wire::json::buffer::JsonBuffer;
use crate::wire::methods::{AgentService, HoldfastCatalog};
use crate::wire::msgpack::{Encoder, Fields, shared};

pub(crate) use self::instance::InstanceRow;
pub(crate) use self::json::filter_object;
pub(in crate::api) use self::json::pack;
pub(super) use self::json::{RowOutput, push_indexes, push_joined, push_tags, to_value};
use self::machines::{Machine, has_agent};
use self::rows::{Provider, Row, Writer};
use super::checks::consul_rows;
use super::fallback::Fallback;
use super::freshness::dated;

/// Maximum length of the datacenter's name, which every row repeats.
const DATACENTER_BYTES_MAX: usize = 256;

/// Returns the node that the catalog shows under a name.
pub(in crate::api) fn node_named<'a>(name: &str, state: &'a State, ctx: &'a Ctx) -> Option<&'a Node> {
    Machine::named(name, state, ctx)?.node
}

/// Holdfast.AgentService at a server: tells an agent what its caller may do.
pub(in crate::api) fn permissions(request: &Call<'_, AgentService>, state: &State, ctx: &Ctx) -> HandlerResult {
    let PermissionQuery { action, id, names, node_id, query, denies_by_default } = request.arguments()?;
    let stricter = (denies_by_default && ctx.consul_allows()).then(|| Ctx { denies_by_default, ..ctx.clone() });
    let ctx = stricter.as_ref().unwrap_or(ctx);
    let (access, namespace) = (consul_access(&query.auth_token, state, ctx)?, &ctx.server.consul_namespace);
    let allowed = |allows: fn(&CallerAcl, &str, &str) -> bool| -> Vec<String> {
        let asked = names.iter().take(2 * SERVICES_PER_NODE_MAX);
        asked.filter(|name| allows(&access.acl, namespace, name)).cloned().collect()
    };
    let obstacle = state
        .namespace(namespace)
        .is_none()
        .then(|| format!("consul.namespace {namespace:?} does not exist; create it"));
    let node = state.node(&node_id);
    Ok(request.reply(&ServicePermissions {
        namespace: namespace.clone(),
        has_acls: ctx.server.acl_enabled,
        accessor: access.owner().to_string(),
        readable: allowed(CallerAcl::reads_consul_service),
        writable: allowed(CallerAcl::writes_consul_service),
        reads_node: node.map_or(access.acl.node_read(), |node| access.acl.reads_consul_node(&node.name)),
        writes_node: node.map_or(access.acl.node_write(), |node| access.acl.writes_consul_node(&node.name)),
        reads_agent: access.acl.reads_consul_agent(&id),
        writes_agent: access.acl.writes_consul_agent(&id),
        allows_by_default: ctx.server.acl_enabled && ctx.consul_allows(),
        has_consul_tokens: state.consul_acl().views_from("").next().is_some(),
        is_consul_token: access.has_consul_token(state),
        is_drained: node.is_some_and(|node| state.is_drained(node)),
        obstacle,
        takes_large: !ctx.has_earlier_member,
        misdirected: (action == DEREGISTER).then(|| misdirected(&id, &node_id, &access, state, ctx)).flatten(),
    }))
}

/// Holdfast.Catalog. Omits what the caller may not read, except that DNS must tell a denial from a missing service.
pub(in crate::api) fn read(request: &Call<'_, HoldfastCatalog>, state: &State, ctx: &Ctx) -> HandlerResult {
    let mut args = request.arguments()?;
    let asked = matches!(&*args.view, view::QUERY | view::QUERY_ENDPOINTS).then(|| args.name.clone());
    args.name.make_ascii_lowercase();
    let (access, namespace) =
        (consul_access(&args.query.auth_token, state, ctx)?, ctx.server.consul_namespace.as_str());
    let view = args.view.as_str();
    let may_ask = may_ask(&access.acl, view, &args.name, state, ctx);
    // As in Consul, a name that a valid token of Consul's may not read does not exist.
    if !may_ask && view != view::ALIAS && access.has_consul_token(state) {
        return Ok(reply(1, &dated(query_meta(ctx, state.services_index().0), request, ctx)?, |e| {
            e.str(Endpoints::FIELD);
            e.array(0);
        }));
    }
    access.require(may_ask)?;
    check_registered_tags(&args.tags).map_err(|why| coded(400, why))?;
    if args.datacenter.len() > DATACENTER_BYTES_MAX {
        return Err(coded(400, format_args!("the datacenter's name has over {DATACENTER_BYTES_MAX} bytes")));
    }
    let (reads_nodes, writes_nodes) = (access.acl.node_read(), access.acl.node_write());
    let (acl, datacenter) = (&access.acl, &*args.datacenter);
    let writer = Writer { state, datacenter, acl, reads_nodes, writes_nodes, is_filtered: false };
    let filter = page::filter(&args.query, ctx)?;
    let catalog = Catalog { args: &args, view, state, ctx, access: &access, namespace, filter, writer };
    if let Some(asked) = asked {
        return catalog.execute(request, &asked);
    }
    let watched = catalog.watched();
    let changes = (catalog.index(&watched), |seen| catalog.has_changed(&watched, seen));
    let answer = |meta| catalog.answer(&dated(meta, request, ctx)?);
    blocking_on_selection(
        request,
        ctx,
        (&args.query, catalog.is_selective()),
        changes,
        || catalog.keys(&watched),
        answer,
    )
}

/// Whether the caller gets an answer about a name in lower case. Consul's policies may allow only the stored spelling.
fn may_ask(acl: &CallerAcl, view: &str, name: &str, state: &State, ctx: &Ctx) -> bool {
    let namespace = &ctx.server.consul_namespace;
    match view {
        view::ENDPOINTS => {
            let stored = state.services_named(name).filter(|it| *it.namespace == **namespace).map(|it| &*it.name);
            std::iter::once(name).chain(stored).any(|name| acl.reads_consul_service(namespace, name))
        }
        view::NODE_ENDPOINTS | view::ALIAS => {
            acl.reads_consul_node(name)
                || Machine::named(name, state, ctx).is_some_and(|it| acl.reads_consul_node(it.name()))
        }
        _ => true,
    }
}

/// Whether only troubled nodes and instances have checks with this status.
pub(in crate::api) fn shows_only_trouble(status: &str) -> bool {
    !["any", CheckStatus::Passing.as_str()].iter().any(|word| word.eq_ignore_ascii_case(status))
}

/// A query whose name is in lower case.
struct Catalog<'a> {
    args: &'a CatalogRequest,
    /// One of [`view`].
    view: &'a str,
    state: &'a State,
    ctx: &'a Ctx,
    access: &'a Authorization,
    namespace: &'a str,
    filter: Option<Filter>,
    writer: Writer<'a>,
}

impl<'a> Catalog<'a> {
    fn is_visible(&self, namespace: &str, service: &str) -> bool {
        namespace == self.namespace && self.access.acl.reads_consul_service(namespace, service)
    }

    /// Whether the caller may see the instances of a visible service on this node.
    fn is_visible_on(&self, service: &str, node: &str) -> bool {
        let acl = &self.access.acl;
        !acl.has_consul_rules() || acl.reads_instance(self.namespace, service, node)
    }

    fn is_shown(&self, instance: &Instance) -> bool {
        self.is_visible_on(&instance.spec.name.service, &instance.node.name)
    }

    /// Returns whether the machine has the query's `node-meta`. A caller that may not read it does not find it so.
    fn is_selected(&self, machine: impl FnOnce() -> Machine<'a>) -> bool {
        let has_meta = |it: Machine<'a>| self.writer.reads_node(it.name()) && it.has_meta(&self.args.node_meta);
        self.args.node_meta.is_empty() || has_meta(machine())
    }

    fn services(&self) -> impl Iterator<Item = &'a Service> {
        let all = self.state.services_from(&service_key(self.namespace, ""));
        all.take_while(|it| *it.namespace == *self.namespace).filter(|it| self.is_visible(&it.namespace, &it.name))
    }

    fn services_named(&self, name: &str) -> impl Iterator<Item = &'a Service> {
        self.state.services_named(name).filter(|it| self.is_visible(&it.namespace, &it.name))
    }

    fn named_services(&self) -> impl Iterator<Item = &'a Service> {
        self.services_named(&self.args.name)
    }

    /// Whether an instance is anything but an unhealthy one of a replaced node.
    fn is_current(&self, instance: &Instance) -> bool {
        instance.may_be_returned() || !Machine::of(instance, self.state).is_replaced(self.state)
    }

    fn current_instances_of(&self, service: &'a Service) -> impl Iterator<Item = &'a Instance> {
        self.state.instances_of(service).filter(|it| self.is_current(it))
    }

    /// Like [`Catalog::current_instances_of`], for those that the caller may see.
    fn instances_of(&self, service: &'a Service) -> impl Iterator<Item = &'a Instance> {
        self.current_instances_of(service).filter(|it| self.is_shown(it))
    }

    /// Returns the instances that the query selects, apart from its `node-meta` and its filter.
    fn tagged_instances(&self) -> impl Iterator<Item = &'a Instance> {
        self.named_services().flat_map(|service| self.instances_of(service)).filter(|instance| {
            let has = |wanted: &String| instance.spec.tags.iter().any(|tag| tag.eq_ignore_ascii_case(wanted));
            let passes = || instance.may_be_returned() && instance.worst_check() == CheckStatus::Passing;
            (!self.args.passing || passes()) && self.args.tags.iter().all(has)
        })
    }

    fn named_instances(&self) -> impl Iterator<Item = &'a Instance> {
        self.tagged_instances().filter(|it| self.is_selected(|| Machine::of(it, self.state)))
    }

    /// Like [`Catalog::named_instances`], in Consul's order.
    fn ordered_instances(&self) -> impl Iterator<Item = &'a Instance> {
        let mut all = Vec::from_iter(self.named_instances());
        all.sort_unstable_by(|a, b| a.node.name.cmp(&b.node.name).then_with(|| a.consul_id().cmp(b.consul_id())));
        all.into_iter()
    }

    /// Returns the servers, if the caller may see them as a service.
    fn servers(&self) -> Vec<Machine<'a>> {
        let is_visible = self.is_visible(self.namespace, SERVERS_SERVICE);
        let mut servers = if is_visible { Machine::servers(self.state, self.ctx) } else { Vec::new() };
        servers.retain(|it| self.is_visible_on(SERVERS_SERVICE, it.name()));
        servers
    }

    fn names_servers(&self) -> bool {
        self.args.name == SERVERS_SERVICE && self.args.tags.is_empty()
    }

    fn named_servers(&self) -> Vec<Machine<'a>> {
        if self.names_servers() { self.servers() } else { Vec::new() }
    }

    /// Like [`Catalog::named_instances`], for the servers.
    fn selected_servers(&self) -> impl Iterator<Item = Provider<'a>> {
        let is_wanted = move |it: &Machine<'a>| (!self.args.passing || it.is_live_server()) && self.is_selected(|| *it);
        self.named_servers().into_iter().filter(is_wanted).map(Provider::Server)
    }

    /// Returns the nodes that may have the query's `node-meta`, unless it has none.
    fn nodes_by_meta(&self) -> Option<Vec<&'a Arc<Node>>> {
        let pairs = self.args.node_meta.iter().map(|(key, value)| (&**key, &**value));
        self.state.nodes_with_meta(pairs, usize::MAX)
    }

    /// Whether the query is for checks with a status that only troubled nodes and instances have.
    fn shows_only_trouble(&self) -> bool {
        self.view == view::CHECKS && shows_only_trouble(&self.args.name)
    }

    /// Returns the visible machines that the query's `node-meta` and status may select.
    fn machines(&self) -> impl Iterator<Item = Machine<'a>> {
        let nodes: SpanRows<'a, &'a Arc<Node>> = match self.nodes_by_meta() {
            Some(nodes) => Box::new(nodes.into_iter()),
            None if self.shows_only_trouble() => Box::new(self.state.troubled_nodes()),
            None => Box::new(self.state.nodes_from("")),
        };
        let may_read_some = self.writer.reads_nodes || self.access.acl.has_consul_rules();
        let all = may_read_some.then(|| Machine::among(nodes, self.state, self.ctx));
        all.into_iter().flatten().filter(|it| self.writer.reads_node(it.name()) && self.is_selected(|| *it))
    }

    /// Like [`Catalog::machines`], for the instances of all services in key order.
    fn instances(&self) -> SpanRows<'_, &'a Instance> {
        let is_visible = |it: &&Instance| self.is_visible(&it.spec.name.namespace, &it.spec.name.service);
        let is_shown = |it: &&'a Instance| self.is_current(it) && self.is_shown(it);
        if !self.args.node_meta.is_empty() {
            let mut all = Vec::from_iter(self.machines_by_meta().flat_map(|it| self.instances_on(it)).filter(is_shown));
            all.sort_by_key(|it| (&it.spec.name.service, &it.spec.name.id));
            Box::new(all.into_iter())
        } else if self.shows_only_trouble() {
            Box::new(self.state.troubled_instances().filter(is_visible).filter(is_shown))
        } else {
            Box::new(self.services().flat_map(|service| self.instances_of(service)))
        }
    }

    /// Returns the nodes that have the query's `node-meta`, also those that are replaced.
    fn machines_by_meta(&self) -> impl Iterator<Item = Machine<'a>> {
        let nodes = self.nodes_by_meta().into_iter().flatten();
        nodes.map(|node| Machine::of_node(node)).filter(|it| self.is_selected(|| *it))
    }

    /// Returns the machines that have the query's name or, except for health, its ID.
    fn named_machines(&self) -> impl Iterator<Item = Machine<'a>> {
        let is_id = |it: Machine<'_>| self.view != view::NODE_HEALTH && it.id() == self.args.name;
        let name = &self.args.name;
        let with_id = self.state.node(name).filter(|node| !node.name.eq_ignore_ascii_case(name));
        Machine::among(self.state.nodes_named(name).chain(with_id), self.state, self.ctx)
            .filter(move |it| it.name().eq_ignore_ascii_case(name) || is_id(*it))
            .filter(|it| self.writer.reads_node(it.name()) && self.is_selected(|| *it))
    }

    fn machine_named(&self, name: &str) -> Option<Machine<'a>> {
        Machine::named(name, self.state, self.ctx).filter(|it| self.writer.reads_node(it.name()))
    }

    fn instances_on(&self, machine: Machine<'a>) -> impl Iterator<Item = &'a Instance> {
        let all = machine.node.into_iter().flat_map(|node| self.state.instances_on(&node.id)).map(Arc::as_ref);
        all.filter(|it| self.is_visible(&it.spec.name.namespace, &it.spec.name.service))
    }

    fn checks_of(&self, instance: &'a Instance) -> impl Iterator<Item = Row<'a>> {
        let reads_node = self.writer.reads_node(&instance.node.name);
        consul_rows(instance, self.state.stands_in(instance), reads_node).map(Row::Check)
    }

    fn passes(&self, row: Row<'a>) -> Result<bool, HandlerError> {
        page::passes_as_consul(self.filter.as_ref(), || self.writer.to_msgpack(row))
    }

    fn answer(&self, meta: &QueryMeta) -> HandlerResult {
        if self.version(meta).is_some_and(|version| self.args.version == version) {
            return Ok(Outcome::Reply(Reply::of(ReplyResult::Body(UNCHANGED.into()))));
        }
        let of_machine = |machine: Machine<'a>| machine.checks(self.state).map(Row::Check);
        match self.view {
            view::ENDPOINTS => self.endpoints(meta),
            view::NODE_ENDPOINTS => self.node_endpoints(meta),
            view::OWNER => self.owner(meta),
            view::ALIAS => self.json_reply(meta, ["", ""], self.aliased(), |(status, check), out| {
                out.raw(status.as_str()).raw(" ").raw(&check);
            }),
            view::SERVICES => self.names(meta),
            view::SERVICE => {
                let providers = self.ordered_instances().map(Provider::Instance).chain(self.selected_servers());
                self.list(providers.map(Row::Service), meta)
            }
            view::SERVICE_HEALTH => self.health(meta),
            view::SERVICE_CHECKS => self.list(self.ordered_instances().flat_map(|it| self.checks_of(it)), meta),
            view::NODES => {
                let mut all: Vec<_> = self.machines().collect();
                all.sort_by_key(|it| it.name());
                self.list(all.into_iter().map(Row::Node), meta)
            }
            view::NODE | view::NODE_SERVICES => self.node(meta),
            view::NODE_HEALTH => {
                let of_instances = |machine| self.instances_on(machine).flat_map(|it| self.checks_of(it));
                self.list(self.named_machines().flat_map(|it| of_machine(it).chain(of_instances(it))), meta)
            }
            view::CHECKS => {
                let checks =
                    self.machines().flat_map(of_machine).chain(self.instances().flat_map(|it| self.checks_of(it)));
                let name = &*self.args.name;
                self.list(
                    checks.filter(|row| matches!(row, Row::Check(it) if ["any", it.status()].contains(&name))),
                    meta,
                )
            }
            view::MEMBERS => {
                let is_wan = self.args.name == view::WAN;
                let is_member = |it: &Machine<'a>| it.server.is_some() || (!is_wan && it.node.is_some_and(has_agent));
                self.list(
                    self.machines().filter(is_member).map(|machine| Row::Member {
                        machine,
                        is_wan,
                        has_acls: self.ctx.server.acl_enabled,
                    }),
                    meta,
                )
            }
            _ => Err(coded(400, "the catalog has no such view; upgrade the servers")),
        }
    }

    fn list(&self, rows: impl Iterator<Item = Row<'a>>, meta: &QueryMeta) -> HandlerResult {
        let mut kept = Vec::new();
        for row in rows {
            kept.extend(self.passes(row)?.then_some(row));
        }
        self.json_reply(meta, ["[", "]"], kept, |row, out| self.writer.push(row, out))
    }

    fn health(&self, meta: &QueryMeta) -> HandlerResult {
        let matches = |it: &Instance| {
            let row = Row::Health(Provider::Instance(it), it.is_unconfirmed());
            page::passes_as_consul(self.filter.as_ref(), || self.writer.to_msgpack(row))
        };
        let fallback = if self.named_services().any(|service| service.counts.has_unconfirmed()) {
            Fallback::among(self.named_instances(), &matches)?
        } else {
            Fallback::Unused
        };
        let mut rows = Vec::new();
        for instance in self.ordered_instances() {
            let stands_in = fallback.takes(instance, &matches)?;
            if !self.args.passing || instance.is_listed() || stands_in {
                rows.push(Row::Health(Provider::Instance(instance), stands_in));
            }
        }
        self.list(rows.into_iter().chain(self.selected_servers().map(|it| Row::Health(it, false))), meta)
    }

    /// Returns the status and the ID of the worst check that an alias follows, unless the caller finds no such node or
    /// instance.
    fn aliased(&self) -> Option<(CheckStatus, Cow<'a, str>)> {
        let machine = self.machine_named(&self.args.name)?;
        let mut checks: Vec<_> = machine.checks(self.state).collect();
        if !self.args.instance.is_empty() {
            let instance = self.state.instance_with_id(machine.id(), &self.args.instance);
            let instance = instance.filter(|it| self.is_visible(&it.spec.name.namespace, &it.spec.name.service))?;
            checks.extend(consul_rows(instance, self.state.stands_in(instance), true));
        }
        let results = checks.iter().map(|it| (it.record.status.unwrap_or(CheckStatus::Critical), it.id()));
        Some(results.max().unwrap_or_default())
    }

    /// Replies with a node and its instances: by their IDs for `catalog/node`, and otherwise as a list.
    fn node(&self, meta: &QueryMeta) -> HandlerResult {
        let is_by_id = self.view == view::NODE;
        let Some(machine) = self.machine_named(&self.args.name).or_else(|| self.named_machines().next()) else {
            let unknown = if is_by_id { "null" } else { r#"{"Node":null,"Services":null}"# };
            return self.json_reply(meta, [unknown, ""], None, |(), _| {});
        };
        let server = machine.server.filter(|_| self.is_visible(self.namespace, SERVERS_SERVICE));
        let server = server.map(|_| Provider::Server(machine));
        let mut by_id = BTreeMap::new();
        for provider in server.into_iter().chain(self.instances_on(machine).map(Provider::Instance)) {
            let InstanceRow { id, name, port, .. } = provider.shown();
            // In this view, Consul applies the rules for services to the IDs.
            let is_shown =
                !is_by_id || self.access.acl.reads_service(self.namespace, name) || self.is_visible(self.namespace, id);
            if is_shown && self.passes(Row::Bare(provider))? {
                // An instance whose ID is `consul` stands beside the server.
                let is_taken = server.is_some() && id == SERVERS_SERVICE && matches!(provider, Provider::Instance(_));
                by_id.insert(if is_taken { Cow::from(format!("{id}:{port}")) } else { id.into() }, provider);
            }
        }
        self.json_reply(meta, ["{", "}"], [by_id], |by_id, out| {
            self.writer.push(Row::Node(machine), out.raw("\"Node\":"));
            let brackets = if is_by_id { ["{", "}"] } else { ["[", "]"] };
            push_joined(out.raw(",\"Services\":"), brackets, by_id, |(id, provider), out| {
                self.writer.push(Row::Bare(provider), if is_by_id { out.text(id.as_bytes()).raw(":") } else { out });
            });
        })
    }

    /// Returns the tags of a service, or `None` if all its instances are on replaced nodes.
    fn tags_of(&self, service: &'a Service) -> Option<BTreeSet<&'a Arc<str>>> {
        let is_shown = || service.tags.values().chain([&service.counts]).all(|counts| counts.healthy() > 0);
        if !self.state.has_namesakes() || is_shown() {
            return Some(service.tags.keys().collect());
        }
        let mut instances = self.current_instances_of(service).peekable();
        instances.peek()?;
        Some(instances.flat_map(|it| &it.spec.tags).collect())
    }

    fn names(&self, meta: &QueryMeta) -> HandlerResult {
        let mut names: BTreeMap<&str, BTreeSet<&Arc<str>>> = BTreeMap::new();
        if self.filter.is_none() && self.args.node_meta.is_empty() {
            names.extend(self.is_visible(self.namespace, SERVERS_SERVICE).then(|| (SERVERS_SERVICE, BTreeSet::new())));
            names.extend(self.services().filter_map(|service| Some((&*service.name, self.tags_of(service)?))));
        } else {
            let servers = self.servers().into_iter().filter(|it| self.is_selected(|| *it)).map(Provider::Server);
            for provider in self.instances().map(Provider::Instance).chain(servers) {
                if self.passes(Row::Service(provider))? {
                    let shown = provider.shown();
                    names.entry(shown.name).or_default().extend(shown.tags);
                }
            }
        }
        self.json_reply(meta, ["{", "}"], names, |(name, tags), out| {
            push_tags(out.text(name.as_bytes()).raw(":"), tags);
        })
    }

    fn json_reply<T>(
        &self,
        meta: &QueryMeta,
        brackets: [&str; 2],
        items: impl IntoIterator<Item = T>,
        push: impl Fn(T, &mut JsonBuffer),
    ) -> HandlerResult {
        json_reply(("JSON", meta, self.version(meta)), brackets, items, push, (self.state, self.ctx))
    }
}

/// Replies with items between two brackets in the string `field`, unless they outgrow the memory for a list.
pub(in crate::api) fn json_reply<T>(
    (field, meta, version): (&str, &QueryMeta, Option<[u64; 4]>),
    brackets: [&str; 2],
    items: impl IntoIterator<Item = T>,
    push: impl Fn(T, &mut JsonBuffer),
    (state, ctx): (&State, &Ctx),
) -> HandlerResult {
    let mut limit = ListLimit::new();
    let mut fits: Result<(), HandlerError> = Ok(());
    let push_if_fits = |item: T, out: &mut JsonBuffer| {
        if fits.is_ok() {
            push(item, out);
            fits = limit.check(out.size(), state, ctx);
        }
    };
    let outcome = reply(1 + usize::from(version.is_some()), meta, |e| {
        e.str(field);
        JsonBuffer::write_into(e, |out| push_joined(out, brackets, items, push_if_fits));
        if let Some(version) = version {
            e.str(VERSION);
            e.array(version.len());
            version.into_iter().for_each(|part| e.u64(part));
        }
    });
    fits.map(|()| outcome)
}

/// Returns a reply with the metadata and this number of other fields, which `write` encodes.
fn reply(fields: usize, meta: &QueryMeta, write: impl FnOnce(&mut Encoder)) -> Outcome {
    Outcome::Reply(Reply::of(ReplyResult::Body(shared(|e| {
        e.map(fields + QueryMeta::COUNT);
        write(e);
        meta.encode_fields(e);
    }))))
}
