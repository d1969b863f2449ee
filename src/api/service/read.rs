//! Handlers that read services and their instances.
//!
//! Every reply has the index of the last change to any instance, so that it never falls. A blocking query still waits
//! for a change in its own scope.

use std::borrow::Cow;
use std::sync::Arc;

use crate::api::answer::{Call, HandlerError, HandlerResult, blocking_on_part, namespace_or_default};
use crate::api::auth::access::{Authorization, access, page_access};
use crate::api::list::page;
use crate::api::memory::ListLimit;
use crate::api::node::read::may_see;
use crate::api::outcome::{Outcome, Reply, ReplyResult};
use crate::api::{Ctx, Request};
use crate::base::id::Index;
use crate::state::State;
use crate::state::acl::rules::JobCapability;
use crate::state::service::{Instance, Scope, Service, instance_key, service_key};
use crate::state::table::{Span, SpanRows};
use crate::wire::body::node_agent::NodeChecksResponse;
use crate::wire::body::node_call::NodeSpecificRequest;
use crate::wire::body::query::{GenericRequest, QueryMeta, QueryOptions};
use crate::wire::body::service::health::{ServiceHealth, ServiceHealthResponse};
use crate::wire::body::service::{
    NamespaceServices, ServiceInstancesRequest, ServiceListResponse, ServiceStub, ServiceSummariesResponse,
    ServiceSummary,
};
use crate::wire::json::var::{JSON_ROWS_MAX, LIST_AS_JSON};
use crate::wire::methods::{self, NodeChecks, ServiceGetService, ServiceInstances, ServiceList, ServiceSummaries};
use crate::wire::msgpack::{Encoder, Fields, Msg, owned, shared};
use crate::wire::patch::{has_field, text_at};

use super::catalog::json_reply;
use super::checks::{encode_checked, node_health};
use super::choose::Choice;
use super::fallback::{Fallbacks, Matches};
use super::freshness::dated;
use super::nomad_json::{healthy_tags, push_namespace, push_registration};

/// An authorized query.
struct Reader<'a> {
    query: &'a QueryOptions,
    state: &'a State,
    access: Authorization,
    /// The requested namespace, or `*`.
    namespace: &'a str,
    /// The namespace in which Consul's policies show the caller some instances, if they apply.
    consul_namespace: Option<&'a str>,
}

impl<'a> Reader<'a> {
    /// Requires `read-job` in the query's namespace, or a rule for the service `name` if the query is about one. The
    /// namespace `*` needs no permission, since it is filtered.
    fn new(
        access: Authorization,
        name: &str,
        query: &'a QueryOptions,
        (state, ctx): (&'a State, &'a Ctx),
    ) -> Result<Self, HandlerError> {
        let namespace = namespace_or_default(&query.namespace);
        let consul_namespace = access.acl.has_consul_rules().then_some(ctx.server.consul_namespace.as_str());
        let is_named = !name.is_empty() && access.acl.reads_service(namespace, name);
        let reader = Reader { query, state, access, namespace, consul_namespace };
        reader.access.require(namespace == "*" || is_named || reader.reads_in(namespace))?;
        Ok(reader)
    }

    fn reads_in(&self, namespace: &str) -> bool {
        self.consul_namespace == Some(namespace) || self.access.acl.allows_jobs(namespace, JobCapability::ReadJob)
    }

    /// Whether Consul's policies may hide some instances of a namespace that is read.
    fn is_filtered(&self, namespace: &str) -> bool {
        self.consul_namespace == Some(namespace) && !self.access.acl.reads_whole_catalog(namespace)
    }

    fn shows(&self, instance: &Instance) -> bool {
        let name = &instance.spec.name;
        self.consul_namespace != Some(&name.namespace)
            || self.access.acl.reads_instance(&name.namespace, &name.service, &instance.node.name)
    }

    /// Returns a service with the instances that the caller sees, if there are any.
    fn seen(&self, service: &'a Service) -> Option<Cow<'a, Service>> {
        if !self.is_filtered(&service.namespace) {
            return Some(Cow::Borrowed(service));
        }
        let instances = self.instances(&service.namespace, &service.name, "").map(Arc::as_ref);
        Some(service.with_only(instances.filter(|it| self.shows(it)))).filter(|it| it.counts.all() > 0).map(Cow::Owned)
    }

    /// Returns the namespaces to read, in order.
    fn namespaces(&self) -> Vec<&'a str> {
        if self.namespace != "*" {
            return vec![self.namespace];
        }
        self.state.service_namespaces().map(|(namespace, _)| namespace).filter(|it| self.reads_in(it)).collect()
    }

    /// Answers the query, or parks it until the scope or the set of readable namespaces changes.
    fn blocking(
        &self,
        request: &Request<'_>,
        ctx: &Ctx,
        scope: &Scope,
        answer: impl FnOnce(QueryMeta) -> HandlerResult,
    ) -> HandlerResult {
        let is_selective = self.namespace == "*" || self.consul_namespace.is_some();
        let granted = if is_selective { self.access.changed_at(self.state) } else { Index(0) };
        let index = self.state.services_index().max(granted);
        let has_changed = |seen| granted > seen || self.state.services_changed(scope, seen);
        let answer = |meta| answer(dated(meta, request, ctx)?);
        blocking_on_part(request, ctx, self.query, (index, has_changed), || vec![scope.watch_key()], answer)
    }

    /// Returns a namespace's services that have the query's prefix.
    fn services(&self, namespace: &str) -> SpanRows<'a, &'a Service> {
        self.state.services_in(&Span::new(&service_key(namespace, &self.query.prefix), "", false))
    }

    /// Returns a namespace's instances of a service, starting at the key `from` if that is later.
    fn instances(&self, namespace: &str, name: &str, from: &str) -> SpanRows<'a, &'a Arc<Instance>> {
        self.state.instances_in(&Span::new(&(service_key(namespace, name) + "\0"), from, false))
    }

    /// Returns the key that the query's page token names.
    fn first_key(&self) -> String {
        self.query.next_token.replace('.', "\0").replace("%2E", ".").replace("%25", "%")
    }
}

/// Copies a shared text. `Arc::to_string` would format it, at several times the cost.
fn copy(text: &str) -> String {
    text.to_owned()
}

/// Returns the page token for a key. Dots separate its parts, so those in a name are escaped.
fn token_of(key: &str) -> String {
    key.replace('%', "%25").replace('.', "%2E").replace('\0', ".")
}

fn takes_json(request: &Request<'_>, rows: usize) -> bool {
    rows <= JSON_ROWS_MAX && has_field(request.body, LIST_AS_JSON)
}

/// ServiceRegistration.List. The filter is ignored, because `nomad service info` sends one that is meant for instances.
pub(in crate::api) fn list(request: &Call<'_, ServiceList>, state: &State, ctx: &Ctx) -> HandlerResult {
    let args = request.arguments()?;
    let reader = Reader::new(access(&args.query.auth_token, state, ctx)?, "", &args.query, (state, ctx))?;
    let stub = |service: &Service| ServiceStub {
        service_name: copy(&service.name),
        tags: healthy_tags(service).map(|tag| copy(tag)).collect(),
    };
    reader.blocking(request, ctx, &Scope::listed(reader.namespace, ""), |meta| {
        let healthy = |namespace| reader.services(namespace).filter(|service| service.counts.healthy() > 0);
        let mut all: Vec<(_, Vec<_>)> = reader.namespaces().into_iter().map(|it| (it, healthy(it).collect())).collect();
        all.retain(|(_, services)| !services.is_empty());
        if takes_json(request, all.iter().map(|(_, services)| services.len()).sum()) {
            return json_reply((LIST_AS_JSON, &meta, None), ["[", "]"], &all, push_namespace, (state, ctx));
        }
        let all = all.into_iter().map(|(namespace, services)| NamespaceServices {
            namespace: namespace.to_owned(),
            services: services.into_iter().map(stub).collect(),
        });
        Ok(request.reply(&ServiceListResponse { services: all.collect(), meta }))
    })
}

/// ServiceRegistration.GetService. Unlike Nomad's, it serves the namespace `*`, which Prometheus sends.
///
/// The lookup omits an instance whose host name did not resolve, because CoreDNS drops a service that has a host name.
pub(in crate::api) fn get(request: &Call<'_, ServiceGetService>, state: &State, ctx: &Ctx) -> HandlerResult {
    let args = request.arguments()?;
    let access = access(&args.query.auth_token, state, ctx)?;
    let reader = Reader::new(access, &args.service_name, &args.query, (state, ctx))?;
    let (filter, choice) = (page::filter(&args.query, ctx)?, Choice::parse(&args.choose)?);
    let name = args.service_name.as_str();
    reader.blocking(request, ctx, &Scope::listed(reader.namespace, name), |mut meta| {
        let token = args.query.next_token.as_str();
        let is_plain = filter.is_none() && choice.is_none() && token.is_empty() && args.query.per_page == 0;
        let service = is_plain.then(|| state.service(reader.namespace, name)).flatten();
        let service = service.filter(|it| !it.counts.has_unconfirmed() && takes_json(request, it.counts.all()));
        if let Some(json) = service.and_then(|it| it.lookup.get()) {
            return json_reply((LIST_AS_JSON, &meta, None), ["", ""], [json], |it, out| _ = out.raw(it), (state, ctx));
        }
        let (first_namespace, first_id) = token.split_once('.').unwrap_or((token, ""));
        let from = [first_namespace, name, first_id].join("\0");
        let rows = reader.namespaces().into_iter().flat_map(|namespace| reader.instances(namespace, name, &from));
        let matches = |it: &Instance| {
            Ok(it.unresolved_host().is_none()
                && page::passes(filter.as_ref(), || owned(|e| it.encode_registration(e)))?)
        };
        let mut fallbacks = Fallbacks::new(state, Some(&matches));
        let (mut rows, next) = page::page(&args.query, rows, |&instance| {
            Ok((instance.is_listed() || fallbacks.takes(instance)?) && matches(instance)?)
        })?;
        if let Some(next) = next {
            meta.next_token = format!("{}.{}", next.spec.name.namespace, next.spec.name.id);
        }
        if let Some(choice) = choice {
            choice.apply(&mut rows, |instance| &instance.spec);
        }
        if takes_json(request, rows.len()) {
            let rows = rows.into_iter().map(Arc::as_ref);
            let outcome = json_reply((LIST_AS_JSON, &meta, None), ["[", "]"], rows, push_registration, (state, ctx))?;
            if let (Some(service), Outcome::Reply(Reply { result: ReplyResult::Body(body), .. })) = (service, &outcome)
            {
                service.lookup.offer(|| text_at(body, &[LIST_AS_JSON]));
            }
            return Ok(outcome);
        }
        instances_reply("Services", &rows, |row, e| row.encode_registration(e), &meta, (state, ctx))
    })
}

/// Returns the test whether the holder of a token may learn that a service exists.
pub(crate) fn listing_right(token: &str, state: &State, ctx: &Ctx) -> impl Fn(&Service) -> bool + use<> {
    let access = access(token, state, ctx).ok();
    move |service| {
        access.as_ref().is_some_and(|it| {
            it.acl.allows_jobs(&service.namespace, JobCapability::ReadJob)
                || it.acl.reads_service(&service.namespace, &service.name)
        })
    }
}

pub(in crate::api) fn instances(request: &Call<'_, ServiceInstances>, state: &State, ctx: &Ctx) -> HandlerResult {
    let ServiceInstancesRequest { service_name, node_id, query } = request.arguments()?;
    let access = page_access(request, &query.auth_token, state, ctx)?;
    let reader = Reader::new(access, &service_name, &query, (state, ctx))?;
    let filter = page::filter(&query, ctx)?;
    let name = Some(service_name.as_str()).filter(|name| !name.is_empty());
    let scope = if node_id.is_empty() { Scope::all(reader.namespace, &service_name) } else { Scope::node(&node_id) };
    reader.blocking(request, ctx, &scope, |mut meta| {
        let (first, prefix) =
            (reader.first_key(), name.map_or_else(|| query.prefix.clone(), |name| [name, "\0"].concat()));
        let rows = page::spans(&query, reader.namespaces(), &prefix, &first).flat_map(|span| match &*node_id {
            "" => state.instances_in(&span),
            node_id => span.select(state.instances_on(node_id), |it| instance_key(&it.spec.name)),
        });
        let rows =
            rows.filter(|instance| instance.spec.name.service.starts_with(&query.prefix) && reader.shows(instance));
        let passes = |it: &Instance, stands_in| {
            page::passes(filter.as_ref(), || owned(|e| encode_checked(it, stands_in, &reader.access.acl, state, e)))
        };
        let matches = |it: &Instance| passes(it, it.is_unconfirmed());
        // A node's list is no lookup of its services, so it shows what their plain lookups return.
        let is_narrowed = filter.is_some() && node_id.is_empty();
        let mut fallbacks = Fallbacks::new(state, is_narrowed.then_some::<Matches<'_>>(&matches));
        let mut shown = Vec::new();
        let (rows, next) = page::page(&query, rows, |&row| {
            let stands_in = fallbacks.takes(row)?;
            let is_wanted = passes(row, stands_in)?;
            shown.extend(is_wanted.then_some((row, stands_in)));
            Ok(is_wanted)
        })?;
        shown.truncate(rows.len());
        meta.next_token = next.map_or_else(String::new, |next| token_of(&instance_key(&next.spec.name)));
        instances_reply(
            "Instances",
            &shown,
            |(row, stands_in), e| encode_checked(row, *stands_in, &reader.access.acl, state, e),
            &meta,
            (state, ctx),
        )
    })
}

/// Holdfast.NodeChecks. An unknown node has none.
pub(in crate::api) fn node_checks(request: &Call<'_, NodeChecks>, state: &State, ctx: &Ctx) -> HandlerResult {
    let NodeSpecificRequest { node_id, query, .. } = request.arguments()?;
    let access = page_access(request, &query.auth_token, state, ctx)?;
    access.require(may_see(&node_id, &access.acl, state))?;
    let reader = Reader { query: &query, state, access, namespace: "", consul_namespace: None };
    reader.blocking(request, ctx, &Scope::node(&node_id), |meta| {
        Ok(request.reply(&NodeChecksResponse { health: node_health(&node_id, &reader.access.acl, state), meta }))
    })
}

pub(in crate::api) fn summaries(request: &Call<'_, ServiceSummaries>, state: &State, ctx: &Ctx) -> HandlerResult {
    let GenericRequest { query } = request.arguments()?;
    let reader = Reader::new(page_access(request, &query.auth_token, state, ctx)?, "", &query, (state, ctx))?;
    let filter = page::filter(&query, ctx)?;
    let key_of = |service: &Service| service_key(&service.namespace, &service.name);
    reader.blocking(request, ctx, &Scope::all(reader.namespace, ""), |mut meta| {
        let first = reader.first_key();
        let rows =
            page::spans(&query, reader.namespaces(), &query.prefix, &first).flat_map(|it| state.services_in(&it));
        let rows = rows.filter_map(|service| reader.seen(service));
        let (rows, next) = page::page(&query, rows, |row| page::passes(filter.as_ref(), || summary(row).to_bytes()))?;
        meta.next_token = next.map_or_else(String::new, |next| token_of(&key_of(&next)));
        Ok(request.reply(&ServiceSummariesResponse { services: rows.iter().map(|row| summary(row)).collect(), meta }))
    })
}

pub(in crate::api) fn health(request: &Call<'_, methods::ServiceHealth>, state: &State, ctx: &Ctx) -> HandlerResult {
    let GenericRequest { query } = request.arguments()?;
    let reader = Reader::new(page_access(request, &query.auth_token, state, ctx)?, "", &query, (state, ctx))?;
    reader.blocking(request, ctx, &Scope::all(reader.namespace, ""), |meta| {
        // An empty namespace counts too, so that the flag says nothing about services that the caller may not read.
        let is_hidden = |name: &str| !reader.reads_in(name) || reader.is_filtered(name);
        let is_partial = reader.namespace == "*" && state.namespaces_from("").any(|it| is_hidden(&it.name));
        let mut health = ServiceHealth { is_partial, ..ServiceHealth::default() };
        for service in reader.namespaces().into_iter().flat_map(|namespace| reader.services(namespace)) {
            reader.seen(service).iter().for_each(|service| health.add(&counted(service)));
        }
        Ok(request.reply(&ServiceHealthResponse { health, meta }))
    })
}

fn summary(service: &Service) -> ServiceSummary {
    ServiceSummary { tags: service.tags.keys().map(|tag| copy(tag)).collect(), ..counted(service) }
}

/// Returns a summary without tags.
fn counted(service @ Service { counts, .. }: &Service) -> ServiceSummary {
    ServiceSummary {
        namespace: copy(&service.namespace),
        service_name: copy(&service.name),
        listed: counts.listed() as u64,
        unlisted: (counts.all() - counts.listed()) as u64,
        unconfirmed: counts.stand_ins() as u64,
        tags: Vec::new(),
        states: service.states(),
    }
}

/// Builds a reply with a list of instances in `field`, without copying them first.
fn instances_reply<T>(
    field: &str,
    rows: &[T],
    encode: impl Fn(&T, &mut Encoder),
    meta: &QueryMeta,
    (state, ctx): (&State, &Ctx),
) -> HandlerResult {
    let (mut limit, mut fits) = (ListLimit::new(), Ok(()));
    let bytes = shared(|e| {
        e.map(1 + QueryMeta::COUNT);
        e.str(field);
        e.array(rows.len());
        fits = rows.iter().try_for_each(|row| {
            encode(row, e);
            limit.check(e.out.len(), state, ctx)
        });
        meta.encode_fields(e);
    });
    fits.map(|()| Outcome::Reply(Reply::of(ReplyResult::Body(bytes))))
}
