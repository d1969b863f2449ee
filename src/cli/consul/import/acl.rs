//! Compares and copies Consul's policies, roles, auth methods, binding rules and tokens.
//!
//! A token vanishes when it expires, so the sum leaves out the tokens that do. Their indexes show whether somebody else
//! has written them. The table has no check-and-set, so an object is read again just before it is replaced or
//! deleted, and the whole table at the end.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};

use crate::cli::Failure;
use crate::wire::body::consul_acl::{
    ANONYMOUS_ACCESSOR, ANONYMOUS_SECRET, ConsulAclChanges, ConsulAclReadRequest, ConsulAclWriteRequest,
    ConsulAuthMethod, ConsulBindingRule, ConsulLink, ConsulNodeIdentity, ConsulPolicy, ConsulRole,
    ConsulServiceIdentity, ConsulTemplate, ConsulToken, MANAGEMENT_POLICY_ID, MAX_CHANGES, mode,
};
use crate::wire::body::query::{GenericRequest, QueryOptions};
use crate::wire::methods::{self};

use super::compare::{Change, Comparison, Kind, Name, Plan, Stored};
use super::record::{Journal, Part};
use super::report::Report;
use super::survey::{Source, Target};
use super::{Run, acl_order, acl_source, changed_meanwhile, rejection};

const MANAGEMENT_POLICY_NAME: &str = "global-management";
/// Size of the rules from which a write takes no further policy, in bytes.
const BATCH_BYTES: usize = 256 * 1024;
const OWN: &str = "One of holdfast's management tokens has the same secret, so the token's programs go on working.";
const REFUSED: &str = "holdfast refuses the token. Its programs need another one.";

/// One of the objects. It has no `Debug`, because a token has its secret.
#[derive(Clone)]
pub(super) enum Object {
    Policy(ConsulPolicy),
    Role(ConsulRole),
    Method(ConsulAuthMethod),
    Rule(ConsulBindingRule),
    Token(ConsulToken),
}

impl Object {
    pub(super) fn name(&self) -> Name {
        match self {
            Object::Policy(it) => Name::of(Kind::Policy, &it.id),
            Object::Role(it) => Name::of(Kind::Role, &it.id),
            Object::Method(it) => Name::of(Kind::Method, &it.name.to_ascii_lowercase()),
            Object::Rule(it) => Name::of(Kind::Rule, &it.id),
            Object::Token(it) => Name::of(Kind::Token, &it.accessor_id),
        }
    }

    pub(super) fn digest(&self) -> u128 {
        let ids = |links: &[ConsulLink]| json!(links.iter().map(|link| &link.id).collect::<BTreeSet<_>>());
        let identities = |services: &[ConsulServiceIdentity], nodes: &[ConsulNodeIdentity]| -> Value {
            let services: BTreeSet<_> = services.iter().map(|it| (&it.service_name, &it.datacenters)).collect();
            json!([services, nodes.iter().map(|it| (&it.node_name, &it.datacenter)).collect::<BTreeSet<_>>()])
        };
        let contents = match self {
            Object::Policy(it) if it.id == MANAGEMENT_POLICY_ID => json!([it.name]),
            Object::Policy(it) => json!([it.name, it.description, it.rules, it.datacenters]),
            Object::Role(it) => {
                let identities = identities(&it.service_identities, &it.node_identities);
                json!([it.name, it.description, ids(&it.policies), identities])
            }
            Object::Method(it) => {
                json!([it.name, it.display_name, it.description, it.max_token_ttl_nanos, it.token_locality, it.config])
            }
            Object::Rule(it) => {
                json!([it.description, it.auth_method, it.selector, it.bind_type, it.bind_name, it.bind_variable])
            }
            Object::Token(it) => {
                let own = json!([it.secret_id, it.local, it.expires_unix_nanos]);
                let identities = identities(&it.service_identities, &it.node_identities);
                let own = (it.accessor_id != ANONYMOUS_ACCESSOR).then_some(own);
                json!([own, it.description, ids(&it.policies), ids(&it.roles), identities])
            }
        };
        let (templates, method): (&[ConsulTemplate], &str) = match self {
            Object::Role(it) => (&it.templates, ""),
            Object::Token(it) => (&it.templates, &it.auth_method),
            _ => (&[], ""),
        };
        // An object without these has the digest that earlier records have counted.
        let templates: BTreeSet<_> = templates.iter().map(|it| (&it.template, &it.variable, &it.datacenters)).collect();
        let further = (!templates.is_empty() || !method.is_empty()).then(|| json!([templates, method]));
        self.name().digest([contents].iter().chain(&further).map(Value::to_string))
    }

    fn expires(&self) -> bool {
        matches!(self, Object::Token(it) if it.expires_unix_nanos != 0)
    }

    /// Whether this is a built-in object as every cluster has it. Such an object counts as absent.
    fn is_pristine(&self) -> bool {
        match self {
            Object::Policy(it) => it.id == MANAGEMENT_POLICY_ID && it.name == MANAGEMENT_POLICY_NAME,
            Object::Token(it) => it.accessor_id == ANONYMOUS_ACCESSOR && it.grant_count() == 0,
            _ => false,
        }
    }

    /// Returns the object without its links to these IDs of policies and roles, if it has such links.
    fn unlinked(&self, policies: &BTreeSet<&str>, roles: &BTreeSet<&str>) -> Option<Object> {
        let has = |links: &[ConsulLink], ids: &BTreeSet<&str>| links.iter().any(|link| ids.contains(&*link.id));
        let without = |links: &[ConsulLink], ids: &BTreeSet<&str>| -> Vec<ConsulLink> {
            links.iter().filter(|link| !ids.contains(&*link.id)).cloned().collect()
        };
        match self {
            Object::Role(it) if has(&it.policies, policies) => {
                Some(Object::Role(ConsulRole { policies: without(&it.policies, policies), ..it.clone() }))
            }
            Object::Token(it) if has(&it.policies, policies) || has(&it.roles, roles) => {
                let (policies, roles) = (without(&it.policies, policies), without(&it.roles, roles));
                Some(Object::Token(ConsulToken { policies, roles, ..it.clone() }))
            }
            _ => None,
        }
    }
}

/// holdfast's objects, as they were read or as the run's writes must have left them.
#[derive(Clone, Default)]
pub(super) struct Table {
    objects: imbl::OrdMap<Name, (Object, Stored)>,
    /// The sum of the objects that do not expire.
    sum: u128,
    /// Consul's datacenter. Each write names it, so that limits to datacenters mean what they did in Consul.
    datacenter: String,
}

impl Table {
    /// Reads the objects with these IDs, or all if there are none.
    fn read(run: &Run<'_>, ids: Vec<String>) -> Result<Table, Failure> {
        let query = run.context.fresh_query();
        let request = ConsulAclReadRequest { ids, secrets: true, query, ..Default::default() };
        let reply = run.client.invoke(methods::ConsulAclRead, &request)?;
        let mut table = Table::default();
        reply.policies.into_iter().for_each(|it| table.put(it.modify_index, Object::Policy(it)));
        reply.roles.into_iter().for_each(|it| table.put(it.modify_index, Object::Role(it)));
        reply.methods.into_iter().for_each(|it| table.put(it.modify_index, Object::Method(it)));
        reply.binding_rules.into_iter().for_each(|it| table.put(it.modify_index, Object::Rule(it)));
        reply.tokens.into_iter().for_each(|it| table.put(it.modify_index, Object::Token(it)));
        Ok(table)
    }

    fn get(&self, name: &Name) -> Option<&Object> {
        self.objects.get(name).map(|(object, _)| object)
    }

    /// Returns the lengths of the units of some steps. Only a unit that exceeds one write is split.
    fn unit_lengths(&self, steps: &[Change<Object>]) -> impl Iterator<Item = usize> {
        acl_order::units(steps, move |name| self.get(name)).flat_map(|unit| unit.chunks(MAX_CHANGES)).map(<[_]>::len)
    }

    fn put(&mut self, index: u64, object: Object) {
        let (name, stored) = (object.name(), Stored { digest: object.digest(), index });
        self.remove(&name);
        if !object.is_pristine() {
            self.sum = self.sum.wrapping_add(if object.expires() { 0 } else { stored.digest });
            self.objects.insert(name, (object, stored));
        }
    }

    fn remove(&mut self, name: &Name) {
        if let Some((_, stored)) = self.objects.remove(name).filter(|(object, _)| !object.expires()) {
            self.sum = self.sum.wrapping_sub(stored.digest);
        }
    }

    fn apply(&mut self, batch: &[Change<Object>]) {
        for change in batch {
            match &change.new {
                Some((_, object)) => self.put(0, object.clone()),
                None => self.remove(&change.name),
            }
        }
        let [mut policies, roles] = [Kind::Policy, Kind::Role].map(|kind| {
            let deletions = batch.iter().filter(|change| change.new.is_none() && change.name.kind == kind);
            deletions.map(|change| change.name.id.as_str()).collect::<BTreeSet<_>>()
        });
        policies.remove(MANAGEMENT_POLICY_ID);
        if !policies.is_empty() || !roles.is_empty() {
            let unlinked: Vec<_> = self.objects.values().filter_map(|(it, _)| it.unlinked(&policies, &roles)).collect();
            unlinked.into_iter().for_each(|object| self.put(0, object));
        }
    }

    /// Reads the objects of a batch again, and fails unless they are as expected.
    fn verify_batch(&self, run: &Run<'_>, batch: &[Change<Object>]) -> Result<(), Failure> {
        let now = Table::read(run, batch.iter().map(|change| change.name.id.clone()).collect())?;
        let is_expected =
            |change: &Change<Object>| match (self.objects.get(&change.name), now.objects.get(&change.name)) {
                (Some((_, own)), Some((_, it))) => own.digest == it.digest,
                (Some((object, _)), None) => object.expires(),
                (None, found) => found.is_none(),
            };
        if batch.iter().all(is_expected) { Ok(()) } else { Err(changed_meanwhile(Part::Acl)) }
    }

    /// Reads the table again, and fails unless it is as expected. Returns the highest index of its objects.
    fn verify(&self, run: &Run<'_>) -> Result<u64, Failure> {
        let now = Table::read(run, Vec::new())?;
        let is_known = |(name, (_, it)): (&Name, &(Object, Stored))| {
            self.objects.get(name).is_some_and(|own| own.1.digest == it.digest)
        };
        if now.sum != self.sum || !now.objects.iter().all(is_known) {
            return Err(changed_meanwhile(Part::Acl));
        }
        Ok(now.objects.values().map(|(_, stored)| stored.index).max().unwrap_or(0))
    }

    /// Whether a plan replaces or deletes a token that expires, and that was written after `index`.
    pub(super) fn has_foreign_token(&self, plan: &Plan<Object>, index: u64) -> bool {
        let mut changed = plan.changes.iter().filter_map(|change| self.objects.get(&change.name));
        changed.any(|(object, stored)| object.expires() && stored.index > index)
    }

    /// Whether a management token's secret is that of one of holdfast's own, as when both programs were started from
    /// one configuration. The servers skip such a token.
    fn has_as_own(&self, run: &Run<'_>, object: &Object) -> Result<bool, Failure> {
        let Object::Token(token) = object else { return Ok(false) };
        if self.objects.contains_key(&object.name()) || token.policies.iter().all(|it| it.id != MANAGEMENT_POLICY_ID) {
            return Ok(false);
        }
        let query = QueryOptions { auth_token: token.secret_id.clone(), ..run.context.fresh_query() };
        let own = match run.client.invoke(methods::AclWhoAmI, &GenericRequest { query }) {
            Err(error) if error.refusal().is_some() || error.kind().rejects_token() => None,
            reply => reply?.identity.and_then(|it| it.acl_token).filter(|own| own.kind == "management"),
        };
        Ok(own.is_some_and(|own| !self.objects.contains_key(&Name::of(Kind::Token, &own.accessor_id))))
    }

    /// Returns the tokens by their accessors.
    fn tokens(&self) -> BTreeMap<&str, &ConsulToken> {
        let tokens = self
            .objects
            .values()
            .filter_map(|(object, _)| if let Object::Token(it) = object { Some(it) } else { None });
        tokens.map(|token| (token.accessor_id.as_str(), token)).collect()
    }
}

/// Reads the policies, roles and tokens of both clusters. Servers without ACLs take none.
pub(super) fn plan(
    run: &Run<'_>,
    source: &Source,
    target: &Target,
    report: &mut Report,
) -> Result<(Table, Plan<Object>), Failure> {
    let table = if target.has_acls { Table::read(run, Vec::new())? } else { Table::default() };
    let table = Table { datacenter: source.datacenter.clone(), ..table };
    let mut comparison =
        Comparison::new(table.objects.iter().map(|(name, (_, stored))| (name.clone(), *stored)).collect());
    if source.has_acls && target.has_acls {
        for object in acl_source::read(run, source, &table.tokens(), report)?.into_iter().filter(|it| !it.is_pristine())
        {
            if table.has_as_own(run, &object)? {
                report.omit(OWN, object.name());
            } else {
                comparison.offer(object.name(), object.digest(), || object);
            }
        }
    }
    let plan = Plan { sum: table.sum, ..comparison.finish() };
    Ok((table, plan))
}

/// Applies a plan.
pub(super) fn copy(
    run: &Run<'_>,
    mut table: Table,
    plan: Plan<Object>,
    journal: &mut Journal,
    report: &mut Report,
) -> Result<(), Failure> {
    let steps = acl_order::steps(plan.changes, |name| table.get(name));
    run.progress.begin_objects("Copying policies, roles and tokens", steps.len());
    let mut rest = steps.as_slice();
    while !rest.is_empty() {
        let (mut bytes, mut names) = (0, BTreeSet::new());
        let fits = |change: &&Change<Object>| {
            let had_room = bytes < BATCH_BYTES;
            bytes += match &change.new {
                Some((_, Object::Policy(it))) => it.rules.len(),
                Some((_, Object::Method(it))) => it.config.len(),
                _ => 0,
            };
            // The servers apply a write's deletions first, so it must not have two steps for one object.
            // The deletion of a method also deletes its tokens, so those that stay must have left it in an earlier write.
            let must_lead = change.name.kind == Kind::Method && change.new.is_none();
            had_room && (names.is_empty() || !must_lead) && names.insert(change.name.clone())
        };
        let room = rest.iter().take(MAX_CHANGES).take_while(fits).count();
        let mut length = 0;
        for unit in table.unit_lengths(rest) {
            if length > 0 && length + unit > room {
                break;
            }
            length += unit;
        }
        let batch;
        (batch, rest) = rest.split_at(length);
        if batch.iter().any(|change| change.old.is_some()) {
            table.verify_batch(run, batch)?;
        }
        write(run, &mut table, batch, journal, report)?;
        run.progress.add(batch.len());
    }
    let index = match steps.is_empty() {
        true => table.objects.values().map(|(_, stored)| stored.index).max().unwrap_or(0),
        false => table.verify(run)?,
    };
    journal.finish_acl(table.sum, index)
}

/// Applies some changes together. If the servers refuse them, it halves them until it has found the reason.
fn write(
    run: &Run<'_>,
    table: &mut Table,
    batch: &[Change<Object>],
    journal: &mut Journal,
    report: &mut Report,
) -> Result<(), Failure> {
    let mut after = table.clone();
    after.apply(batch);
    journal.announce(Part::Acl, table.sum, after.sum)?;
    let changes = ConsulAclChanges { datacenter: table.datacenter.clone(), ..changes_of(batch) };
    let request = ConsulAclWriteRequest::new(mode::COPY, changes, run.context.write());
    let Err(error) = run.client.invoke(methods::ConsulAclWrite, &request) else {
        *table = after;
        return Ok(());
    };
    let why = rejection(error)?;
    let units: Vec<usize> = table.unit_lengths(batch).collect();
    match batch {
        [change] if change.name.kind == Kind::Token && change.name.id != ANONYMOUS_ACCESSOR => {
            report.omit(REFUSED, format_args!("{}: {why}", change.name));
            report.uncount(change);
            if change.old.is_none() || change.new.is_none() {
                return Ok(());
            }
            // The earlier copy may have permissions that Consul has withdrawn.
            let deletion = Change { name: change.name.clone(), old: change.old, new: None };
            report.count_one(&deletion);
            write(run, table, &[deletion], journal, report)
        }
        // Without a policy or a rule, a token may be allowed more than in Consul. The anonymous one cannot be deleted.
        [change, ..] if units.len() == 1 => {
            Err(Failure::Other(format!("holdfast refuses the {}: {why}; change it in Consul", change.name)))
        }
        _ => {
            let (first, second) = batch.split_at(units.iter().take(units.len() / 2).sum());
            [first, second].into_iter().try_for_each(|half| write(run, table, half, journal, report))
        }
    }
}

/// Returns the request's form of some changes. A built-in object is reset instead of deleted.
fn changes_of(batch: &[Change<Object>]) -> ConsulAclChanges {
    let mut all = ConsulAclChanges::default();
    for Change { name, new, .. } in batch {
        let id = name.id.clone();
        match (new, name.kind) {
            (Some((_, Object::Policy(it))), _) => all.policies.push(it.clone()),
            (Some((_, Object::Role(it))), _) => all.roles.push(it.clone()),
            (Some((_, Object::Method(it))), _) => all.methods.push(it.clone()),
            (Some((_, Object::Rule(it))), _) => all.binding_rules.push(it.clone()),
            (Some((_, Object::Token(it))), _) => all.tokens.push(it.clone()),
            (None, Kind::Policy) if id == MANAGEMENT_POLICY_ID => {
                all.policies.push(ConsulPolicy { id, name: MANAGEMENT_POLICY_NAME.to_owned(), ..Default::default() });
            }
            (None, Kind::Token) if id == ANONYMOUS_ACCESSOR => {
                all.tokens.push(ConsulToken {
                    accessor_id: id,
                    secret_id: ANONYMOUS_SECRET.into(),
                    ..Default::default()
                });
            }
            (None, Kind::Policy) => all.deleted_policies.push(id),
            (None, Kind::Role) => all.deleted_roles.push(id),
            (None, Kind::Method) => all.deleted_methods.push(id),
            (None, Kind::Rule) => all.deleted_binding_rules.push(id),
            (None, _) => all.deleted_tokens.push(id),
        }
    }
    all
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_batch_of_deletions_removes_their_links_and_keeps_the_sum() {
        let links = |ids: &[&str]| ids.iter().map(|id| ConsulLink { id: (*id).into(), name: String::new() }).collect();
        let table = |policies: &[&str], roles: &[&str]| {
            let mut table = Table::default();
            for id in policies {
                table.put(1, Object::Policy(ConsulPolicy { id: (*id).into(), ..Default::default() }));
            }
            for id in roles {
                table
                    .put(1, Object::Role(ConsulRole { id: (*id).into(), policies: links(policies), ..<_>::default() }));
            }
            for (id, expires_unix_nanos) in [("t", 0), ("u", 1)] {
                let (accessor_id, policies, roles) = (id.to_owned(), links(policies), links(roles));
                let token = ConsulToken { accessor_id, policies, roles, expires_unix_nanos, ..Default::default() };
                table.put(1, Object::Token(token));
            }
            table
        };
        let (mut changed, wanted) = (table(&["a", "b", "c"], &["r", "s"]), table(&["c"], &["s"]));
        assert_ne!(changed.sum, wanted.sum);
        let deleted = [(Kind::Role, "r"), (Kind::Policy, "a"), (Kind::Policy, "b")];
        changed.apply(&deleted.map(|(kind, id)| Change { name: Name::of(kind, id), old: None, new: None }));
        let digests = |table: &Table| table.objects.values().map(|(_, stored)| stored.digest).collect::<Vec<_>>();
        assert_eq!((changed.sum, digests(&changed)), (wanted.sum, digests(&wanted)));
    }
}
