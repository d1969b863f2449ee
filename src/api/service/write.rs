//! The handler that publishes the instances of services.

use std::any::TypeId;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::api::answer::{Call, HandlerError, HandlerResult, body, coded, namespace_or_default};
use crate::api::auth::access::{AuthError, Authorization, Identity, identify_for_consul};
use crate::api::auth::node::{PresentedToken, prove, require_tls_name};
use crate::api::auth::owner::Owner;
use crate::api::node::heartbeat::{NODE_NOT_FOUND, require_proof};
use crate::api::node::holder::require_holder;
use crate::api::outcome::{Finish, Outcome};
use crate::api::reserve::{Claim, InstanceReserve, Part, ReservedWrite, Writer};
use crate::api::{Ctx, RefusalScope};
use crate::base::id::CallId;
use crate::base::service::{PUBLISHED_INSTANCES_MAX, REGISTERED_BYTES_MAX, SERVICES_PER_NODE_MAX};
use crate::state::State;
use crate::state::node::Node;
use crate::state::service::{Instance, ServiceUsage};
use crate::state::weight::Row;
use crate::wire::body::node_agent::{PublishedChecks, RegisteredService};
use crate::wire::body::service::{PublishedService, RefusedService, ServicePublishRequest, ServicePublishResponse};
use crate::wire::class::server::{CHANGE_REFUSED, REGISTRANT_DENIED, TOKEN_REMEDY};
use crate::wire::entry::Command;
use crate::wire::entry::check::CheckList;
use crate::wire::entry::service::{InstanceDetails, InstanceName, InstanceSpec, ServicesUpdate};
use crate::wire::methods::{RpcMethod, ServicePublishPart};

pub(crate) use super::published::instance_id;
use super::published::{keep_last_address, own_permissions, printable_reason, publishes, spec_of, vacated};
use super::results::{Results, all_failed, keeps_health};

/// The most that the instances of one namespace may take. Publishes that are in flight together may exceed it.
pub(super) const NAMESPACE_MAX: ServiceUsage = ServiceUsage { instances: 200_000, tag_bytes: 64 << 20 };
/// Maximum number of characters of a namespace that an error quotes.
const QUOTED_CHARS_MAX: usize = 128;
const UNKNOWN_TOKEN: &str = "the node's token is unknown, deleted or expired";

/// The namespace and name of a service, and the ID that a program has registered it under.
type ServiceKey = (Arc<str>, Arc<str>, Option<String>);

fn service_key(name: &InstanceName, details: Option<&InstanceDetails>) -> ServiceKey {
    (Arc::clone(&name.namespace), Arc::clone(&name.service), details.map(|details| details.id.clone()))
}

/// The permissions of a service token.
type Grant = Result<Authorization, AuthError>;

/// Returns the stored instances that a part replaces.
fn covered_by_part<'a>(covered: &[u64], node: &Node, state: &'a State) -> Result<Vec<&'a Instance>, HandlerError> {
    let (ranges, []) = covered.as_chunks() else { return Err(coded(400, "the covered hashes must be pairs")) };
    if !covered.is_sorted() {
        return Err(coded(400, "the covered hashes must ascend"));
    }
    let ranges: Vec<_> = ranges.iter().map(|[first, last]| *first..=*last).collect();
    Ok(state.instances_within(&node.id, &ranges).into_iter().map(Arc::as_ref).collect())
}

/// Holdfast.ServicePublish and Holdfast.ServicePublishPart. An unchanged set writes nothing, and its reply has the index 0.
pub(in crate::api) fn publish<M: RpcMethod<Request = ServicePublishRequest>>(
    request: &Call<'_, M>,
    state: &State,
    ctx: &Ctx,
) -> HandlerResult {
    let ServicePublishRequest {
        node_id,
        service_token,
        services,
        write,
        agent,
        stale,
        new_token,
        mut registered,
        checks,
        covered,
        revision,
    } = request.arguments()?;
    require_tls_name(request, ctx)?;
    let node = state.node(&node_id).ok_or(NODE_NOT_FOUND)?;
    require_proof(prove(node, &PresentedToken::new(&write.auth_token), request.caller, state, ctx))?;
    require_holder(node, &agent)?;
    let (is_part, stored_revision) =
        (TypeId::of::<M>() == TypeId::of::<ServicePublishPart>(), state.services_revision(&node.id));
    let stored = match is_part {
        true => covered_by_part(&covered, node, state)?,
        false => state.instances_on(&node.id).map(Arc::as_ref).collect(),
    };
    let mut reply = ServicePublishResponse { revision: Some(stored_revision), ..Default::default() };
    if revision.is_some_and(|expected| expected != stored_revision) {
        return Ok(body(&ServicePublishResponse { is_outdated: true, ..reply }));
    }
    registered.iter_mut().for_each(|one| one.service.namespace.clone_from(&ctx.server.consul_namespace));
    registered.iter_mut().take(PUBLISHED_INSTANCES_MAX).for_each(|one| keep_last_address(one, node, state));
    if ctx.has_earlier_member {
        // The health of these instances must not wait for the upgrade.
        registered.iter_mut().flat_map(|one| &mut one.extras).for_each(|extras| extras.locality.clear());
    }
    let old = identify_for_consul(&service_token, state, ctx);
    let of_files = registered.iter().filter(|one| one.is_of_file).map(|one| &one.service);
    let (grant, token_refusal) = match new_token.as_ref().map(|token| identify_for_consul(token, state, ctx)) {
        Some(new) => match shortfall(&new, &old, services.iter().chain(of_files), ctx) {
            Some(reason) => (old, Some(reason)),
            None => (new, Some(String::new())),
        },
        None => (old, None),
    };
    let (stale, has_checks, checks) = (BTreeSet::from_iter(stale), checks.is_some(), checks.unwrap_or_default());
    let compare = |reserve| {
        let mut difference = Difference::new((node, &stored), grant.clone(), reserve, &checks, state, ctx);
        let refused = difference.add_all(&services, &registered, &stale);
        (difference, refused)
    };
    let (mut difference, mut refused) = compare(None);
    let mut claims = None;
    if let Some(reserve) = &ctx.instance_reserve {
        if reserve.allows_exchange && difference.is_exchange(&reserve.part) {
            claims = Some(Vec::new());
        } else {
            if !difference.claims.is_empty() {
                (difference, refused) = compare(Some(reserve.clone()));
            }
            claims = Some(difference.claims.iter().cloned().chain(difference.removals()).collect());
        }
    }
    difference.keep_denied();
    let report = difference.results.report(&node.id).map(Box::new);
    let (details, checks) =
        (std::mem::take(&mut difference.details), std::mem::take(&mut difference.results.by_instance));
    let token = new_token.filter(|_| token_refusal.as_deref() == Some("")).unwrap_or(service_token);
    let permissions = || own_permissions(&token, grant.as_ref().ok(), node, state, ctx);
    difference.results.describe(has_checks.then_some(permissions), &mut reply);
    let update = difference.into_update();
    if update.remove.len() > PUBLISHED_INSTANCES_MAX {
        // The entry would be too large with the other changes.
        let command = Command::ServicesUpdate(ServicesUpdate { put: Vec::new(), ..update });
        let finish = Finish::ServicePublish(Box::new(ServicePublishResponse { is_outdated: true, ..reply }));
        return Ok(Outcome::Propose { command, finish });
    }
    let reply = ServicePublishResponse { refused, token_refusal, ..reply };
    if update.put.is_empty() && update.remove.is_empty() && report.is_none() {
        return Ok(body(&reply));
    }
    let finish = Finish::ServicePublish(Box::new(reply));
    let command = if !checks.is_empty() || report.is_some() || details.values().any(|one| one.extras.is_some()) {
        let has_locality = details.values().any(InstanceDetails::has_locality);
        Command::ServicesCheck { update, details, checks, report }.extended_if(has_locality)
    } else if details.is_empty() {
        Command::ServicesUpdate(update)
    } else {
        Command::ServicesRegister { update, details }
    };
    Ok(match claims {
        Some(claims) => Outcome::ProposeFromReserve(Box::new(ReservedWrite { command, finish, claims })),
        None => Outcome::Propose { command, finish },
    })
}

/// An instance as its node publishes it, and as it is stored.
#[derive(Clone, Copy)]
struct InstanceChange<'a> {
    spec: &'a InstanceSpec,
    /// The details, if they have changed.
    details: Option<&'a InstanceDetails>,
    stored: Option<&'a Instance>,
    /// The stored instance, or else the one that it replaces at another address or port.
    former: Option<&'a Instance>,
    /// The permissions of a registered instance's token.
    own_grant: Option<&'a Grant>,
}

/// Compares the instances that a node publishes with the stored ones.
struct Difference<'a> {
    node: &'a Node,
    /// The instances that the publication replaces.
    stored: &'a [&'a Instance],
    grant: Grant,
    state: &'a State,
    ctx: &'a Ctx,
    /// IDs of the instances that are stored after the update.
    accepted: BTreeSet<Arc<str>>,
    /// The usage of each namespace that the accepted instances enlarge.
    usage: BTreeMap<Arc<str>, ServiceUsage>,
    put: Vec<InstanceSpec>,
    /// The details that differ from the stored ones, by the ID of their instance.
    details: BTreeMap<String, InstanceDetails>,
    results: Results<'a>,
    /// The services, by namespace, name and registered ID, that their token may not publish, each with the reason.
    denied: BTreeMap<ServiceKey, String>,
    /// During a shortage, the stored instances that the node no longer publishes at their address and port.
    vacated: Vec<&'a Instance>,
    /// The room that is left for growth, if it is limited.
    reserve: Option<InstanceReserve>,
    /// The growth of the accepted instances, while memory is short.
    claims: Vec<Claim>,
}

impl<'a> Difference<'a> {
    fn new(
        (node, stored): (&'a Node, &'a [&'a Instance]),
        grant: Grant,
        reserve: Option<InstanceReserve>,
        checks: &'a PublishedChecks,
        state: &'a State,
        ctx: &'a Ctx,
    ) -> Self {
        let (accepted, usage, put, details, denied, vacated, claims) = Default::default();
        let results = Results::new(checks, &node.id, state, ctx);
        Difference {
            node,
            stored,
            grant,
            state,
            ctx,
            accepted,
            usage,
            put,
            details,
            results,
            denied,
            vacated,
            reserve,
            claims,
        }
    }

    /// Adds the configured instances and then the registered ones. Returns those that are refused.
    fn add_all(
        &mut self,
        configured: &[PublishedService],
        registered: &[RegisteredService],
        stale: &BTreeSet<u64>,
    ) -> Vec<RefusedService> {
        if self.ctx.growth_refusal.is_some() || self.ctx.instance_reserve.is_some() {
            self.vacated = vacated(self.node, configured, registered, self.stored);
        }
        let mut refused = Vec::new();
        for (position, service) in (0..).zip(configured) {
            if let Err(reason) = self.add(position, service, None, stale.contains(&position)) {
                refused.push(RefusedService { position, reason });
            }
        }
        let mut bytes = 0;
        for (position, one) in (configured.len() as u64..).zip(registered) {
            let RegisteredService { id, meta, extras, token, is_of_file, service } = one;
            let extras = extras.clone().filter(|it| !it.is_empty()).map(Box::new);
            let texts = service.tags.iter().chain(meta.keys()).chain(meta.values());
            bytes += texts.map(String::len).sum::<usize>() + extras.as_ref().map_or(0, |it| it.tagged_bytes());
            // A file's own token counts where the node's does not suffice.
            let is_of_node = *is_of_file && denial(&self.grant, &service.namespace, &service.name, self.ctx).is_none();
            let grant = if is_of_node { self.grant.clone() } else { identify_for_consul(token, self.state, self.ctx) };
            let own = (InstanceDetails { id: id.clone(), meta: meta.clone(), extras }, grant);
            let added = match bytes {
                ..=REGISTERED_BYTES_MAX => self.add(position, service, Some(own), stale.contains(&position)),
                _ => Err(format!("a publication has at most {REGISTERED_BYTES_MAX} bytes of tags and metadata")),
            };
            if let Err(reason) = added {
                refused.push(RefusedService { position, reason });
            }
        }
        refused
    }

    /// Accepts an instance, or returns the reason for refusing it. A registered one has details and its own token.
    fn add(
        &mut self,
        position: u64,
        service: &PublishedService,
        own: Option<(InstanceDetails, Grant)>,
        is_stale: bool,
    ) -> Result<(), String> {
        if self.accepted.len() >= PUBLISHED_INSTANCES_MAX {
            return Err(format!("a publication has at most {PUBLISHED_INSTANCES_MAX} instances"));
        }
        let (details, grant) = own.unzip();
        let mut spec = spec_of(self.node, service, details.as_ref())?;
        let InstanceName { namespace, service: name, .. } = &spec.name;
        let denied = match &grant {
            Some(grant) => (!grant.as_ref().is_ok_and(|it| publishes(it, namespace, name, self.ctx)))
                .then(|| REGISTRANT_DENIED.to_owned()),
            None => denial(&self.grant, namespace, name, self.ctx),
        };
        if let Some(reason) = denied {
            self.denied.insert(service_key(&spec.name, details.as_ref()), reason.clone());
            return Err(reason);
        }
        if self.state.namespace(namespace).is_none() {
            return Err(format!("namespace {:?} does not exist; create it or name another", quoted(namespace)));
        }
        if self.accepted.contains(&spec.name.id) {
            return Err("an earlier instance has the same namespace, name, address and port".to_owned());
        }
        let stored = self.state.instance(&spec.name).map(Arc::as_ref);
        let others = self.state.instance_count_on(&self.node.id) - self.stored.len();
        if stored.is_none() && others + self.accepted.len() >= SERVICES_PER_NODE_MAX {
            return Err(format!("a node has at most {SERVICES_PER_NODE_MAX} instances"));
        }
        let former = stored.or_else(|| self.take_vacated(&spec, details.as_ref()));
        let checks = self.results.settle(position, stored);
        if service.passing.is_none() || is_stale {
            match (&checks, stored.filter(|stored| keeps_health(stored, is_stale, self.state))) {
                (_, None) if is_stale => {}
                // Only the checks without a result keep their status, so they hold back no other's recovery.
                (Some(checks), _) => {
                    spec.failure = self.results.failure(checks).map(|why| printable_reason(&why).into())
                }
                // An instance that stays failing takes the newer reason, if there is one.
                (None, Some(stored)) if stored.spec.failure.is_none() || service.reason.is_empty() => {
                    spec.failure.clone_from(&stored.spec.failure);
                }
                (None, _) => {}
            }
        }
        let details = details.filter(|new| stored.and_then(|stored| stored.details.as_deref()) != Some(new));
        let change =
            InstanceChange { spec: &spec, details: details.as_ref(), stored, former, own_grant: grant.as_ref() };
        if let Err(reason) = self.make_room(change) {
            // With a part of its tags, the instance could get traffic that is not meant for it.
            if let Some(former) = stored.or(former.filter(|it| !self.holds_room_for_move(it))) {
                let tags = former.spec.tags.iter().filter(|tag| spec.tags.contains(tag)).cloned().collect();
                self.keep_unlisted(former, InstanceSpec { tags, ..former.spec.clone() }, CHANGE_REFUSED, checks);
            }
            return Err(reason);
        }
        self.accepted.insert(Arc::clone(&spec.name.id));
        let (checks, have_changed) = self.results.fit_instance(checks, former);
        if have_changed || details.is_some() || stored.is_none_or(|stored| is_worth_writing(&spec, stored)) {
            self.results.put(&spec.name.id, checks);
            self.details.extend(details.map(|details| (spec.name.id.to_string(), details)));
            self.put.push(spec);
        }
        Ok(())
    }

    /// Returns the instance that has moved to a new address or port, which gives it a new ID.
    fn take_vacated(&mut self, spec: &InstanceSpec, details: Option<&InstanceDetails>) -> Option<&'a Instance> {
        let key = service_key(&spec.name, details);
        let is_same = |old: &&Instance| service_key(&old.spec.name, old.details.as_deref()) == key;
        Some(self.vacated.swap_remove(self.vacated.iter().position(is_same)?))
    }

    /// Whether the removal of a moved instance gives the reserve the room that the next publish needs for it.
    fn holds_room_for_move(&self, former: &Instance) -> bool {
        let mut rows = Row::of_instance(&former.spec, former.details.as_deref()).into_iter();
        let is_charged = |row: &Row| self.reserve.as_ref().is_some_and(|reserve| reserve.part.is_charged(row));
        // While the disk is short too, the instance could not return as a new one.
        self.ctx.growth_refusal.is_none() && rows.any(|(row, _)| matches!(row, Row::Instance(..)) && is_charged(&row))
    }

    /// Checks that the servers can store an instance, and counts its growth towards the limits of its namespace.
    fn make_room(&mut self, change: InstanceChange<'_>) -> Result<(), String> {
        let InstanceChange { spec, details, stored, former, .. } = change;
        let is_in_scope = |stored: &Instance| match self.ctx.refusal_scope {
            RefusalScope::New => false,
            RefusalScope::Larger => stored.is_smaller_than(spec, details),
            RefusalScope::Changed => {
                details.is_some()
                    || stored.spec.name != spec.name
                    || (is_worth_writing(spec, stored) && !stored.is_only_unlisted_by(spec))
            }
        };
        if let Some(reason) = self.ctx.growth_refusal.as_deref().filter(|_| former.is_none_or(is_in_scope)) {
            return Err(reason.to_owned());
        }
        let meta_bytes = details.or_else(|| stored?.details.as_deref()).map_or(0, InstanceDetails::meta_bytes);
        let instances = usize::from(former.is_none());
        let tag_bytes = (spec.tag_bytes() + meta_bytes).saturating_sub(former.map_or(0, Instance::tag_bytes));
        let namespace = &spec.name.namespace;
        if instances == 0 && tag_bytes == 0 {
            return self.claim_memory(change);
        }
        let usage = self.usage.get(namespace).copied().unwrap_or_else(|| self.state.service_usage(namespace));
        let after = ServiceUsage { instances: usage.instances + instances, tag_bytes: usage.tag_bytes + tag_bytes };
        if after.instances > NAMESPACE_MAX.instances || after.tag_bytes > NAMESPACE_MAX.tag_bytes {
            let ServiceUsage { instances, tag_bytes } = NAMESPACE_MAX;
            return Err(format!(
                "namespace {namespace:?} is full: it may have {instances} instances with {tag_bytes} bytes of tags; \
                 remove some or use another namespace"
            ));
        }
        self.claim_memory(change)?;
        self.usage.insert(Arc::clone(namespace), after);
        Ok(())
    }

    /// While memory is short, claims what an instance adds for the token that publishes it.
    fn claim_memory(&mut self, change: InstanceChange<'_>) -> Result<(), String> {
        let InstanceChange { spec, details, stored, own_grant, .. } = change;
        if self.ctx.instance_reserve.is_none() || stored.is_some_and(|it| !it.is_smaller_than(spec, details)) {
            return Ok(());
        }
        let owner = match own_grant.unwrap_or(&self.grant).as_ref().map(Writer::with) {
            Ok(Writer::Anybody) | Err(_) => Some(Owner::Node(&self.node.id).to_string().into()),
            Ok(writer) => writer.owner(),
        };
        let claim =
            |(row, after): (Row, usize)| Claim { before: row.bytes(self.state), after, owner: owner.clone(), row };
        let rows = Row::of_instance(spec, details.or_else(|| stored?.details.as_deref()));
        let claims: Vec<Claim> = rows.into_iter().map(claim).filter(|claim| claim.growth() > 0).collect();
        if let Some(InstanceReserve { refusal, part, .. }) = &mut self.reserve {
            let taken = part.check_small(&claims).and_then(|()| part.take(&claims, part.bytes_max, CallId::default()));
            taken.map_err(|lack| format!("{refusal}; {}", part.explain(lack)))?;
        }
        self.claims.extend(claims);
        Ok(())
    }

    /// Returns the claims that record the removal of the instances which the node no longer publishes.
    fn removals(&self) -> impl Iterator<Item = Claim> {
        let is_denied = |it: &Instance| self.denied.contains_key(&service_key(&it.spec.name, it.details.as_deref()));
        let removed = self.stored.iter().filter(move |it| !self.accepted.contains(&it.spec.name.id) && !is_denied(it));
        let rows = removed.flat_map(|it| Row::of_instance(&it.spec, it.details.as_deref()));
        rows.map(|(row, before)| Claim { row, owner: None, before, after: 0 })
    }

    /// Whether the instances that grow take the place of others, which the reserve has not paid for.
    fn is_exchange(&self, part: &Part) -> bool {
        let is_freed = |claim: &Claim| matches!(claim.row, Row::Instance(..)) && !part.is_charged(&claim.row);
        let freed: usize = self.removals().filter(is_freed).map(|claim| claim.before).sum();
        (1..=freed).contains(&self.claims.iter().map(Claim::growth).sum())
    }

    /// Keeps a stored instance, unlisted, so that operators and alerts see it. `kept` adds nothing to it. If there is
    /// no room for the reason, only the checks fail: those that fail in `published`, or else all.
    fn keep_unlisted(&mut self, stored: &Instance, kept: InstanceSpec, reason: &str, published: Option<CheckList>) {
        let spec = InstanceSpec { failure: Some(printable_reason(reason).into()), ..kept };
        self.accepted.insert(Arc::clone(&spec.name.id));
        let writes_reasons = self.ctx.refusal_scope != RefusalScope::Changed;
        if stored.is_only_unlisted_by(&spec) || (writes_reasons && stored.spec.failure != spec.failure) {
            let (checks, _) = self.results.fit_instance(Some(all_failed(stored, reason)), Some(stored));
            self.results.put(&spec.name.id, checks);
            self.put.push(spec);
        } else if !writes_reasons
            && let (checks, true) =
                self.results.fit_instance(published.or_else(|| Some(all_failed(stored, reason))), Some(stored))
        {
            self.results.put(&spec.name.id, checks);
            self.put.push(stored.spec.clone());
        }
    }

    /// Keeps the stored instances of the denied services.
    fn keep_denied(&mut self) {
        let denied = std::mem::take(&mut self.denied);
        for stored @ Instance { spec, details, .. } in self.stored.iter().copied() {
            let reason = denied.get(&service_key(&spec.name, details.as_deref()));
            if let Some(reason) = reason.filter(|_| self.accepted.len() < PUBLISHED_INSTANCES_MAX) {
                self.keep_unlisted(stored, spec.clone(), reason, None);
            }
        }
    }

    fn into_update(self) -> ServicesUpdate {
        let stored = self.stored.iter().map(|instance| &instance.spec.name);
        ServicesUpdate {
            node_id: Arc::clone(&self.node.id),
            node_index: self.node.create_index,
            revision: self.state.services_revision(&self.node.id),
            remove: stored.filter(|name| !self.accepted.contains(&name.id)).cloned().collect(),
            put: self.put,
        }
    }
}

/// Returns the reason why a service token may not publish a service, if any.
fn denial(grant: &Grant, namespace: &str, name: &str, ctx: &Ctx) -> Option<String> {
    let cause = match grant {
        Ok(grant) if publishes(grant, namespace, name, ctx) => return None,
        Ok(Authorization { identity: Identity::Anonymous, .. }) => "the node has no token",
        Ok(_) => "the node's token lacks the permission",
        Err(AuthError::Expired) => "the node's token has expired",
        Err(_) => UNKNOWN_TOKEN,
    };
    Some(format!("{cause}; {TOKEN_REMEDY} in namespace {:?}", quoted(namespace)))
}

/// Returns the reason why a new token must not replace the old one, if any: it would lose a service, or is invalid
/// while the old one is valid.
fn shortfall<'a>(
    new: &Grant,
    old: &Grant,
    services: impl Iterator<Item = &'a PublishedService>,
    ctx: &Ctx,
) -> Option<String> {
    let denied = |grant, one: &PublishedService| denial(grant, namespace_or_default(&one.namespace), &one.name, ctx);
    let lost = services.filter(|one| denied(old, one).is_none()).find_map(|one| denied(new, one));
    let is_old_valid = old.as_ref().is_ok_and(|old| !matches!(old.identity, Identity::Anonymous));
    lost.or_else(|| (new.is_err() && is_old_valid).then(|| UNKNOWN_TOKEN.to_owned()))
}

fn quoted(namespace: &str) -> String {
    namespace.chars().take(QUOTED_CHARS_MAX).collect()
}

/// Returns whether an instance differs from the stored one. The order of tags does not count.
fn is_worth_writing(spec: &InstanceSpec, stored: &Instance) -> bool {
    let (old, new) = (&stored.spec.tags, &spec.tags);
    stored.spec.failure != spec.failure
        || old != new && old.iter().collect::<BTreeSet<_>>() != new.iter().collect::<BTreeSet<_>>()
}
