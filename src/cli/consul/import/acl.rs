//! Compares and copies Consul's policies, roles and tokens.
//!
//! A token vanishes when it expires, so the sum leaves out the tokens that do. Their indexes show whether somebody else
//! has written them. The table has no check-and-set, so it is read again just before anything is replaced or deleted.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};

use crate::cli::Failure;
use crate::wire::body::acl::WhoAmIResponse;
use crate::wire::body::consul_acl::{
    ANONYMOUS_ACCESSOR, ANONYMOUS_SECRET, ConsulAclChanges, ConsulAclReadRequest, ConsulAclResponse,
    ConsulAclWriteRequest, ConsulLink, ConsulNodeIdentity, ConsulPolicy, ConsulRole, ConsulServiceIdentity,
    ConsulToken, MANAGEMENT_POLICY_ID, MAX_CHANGES, mode,
};
use crate::wire::body::query::{GenericRequest, QueryOptions};

use super::compare::{Change, Comparison, Kind, Name, Plan, Stored, sum_of};
use super::record::{Journal, Part};
use super::report::Report;
use super::survey::{Source, Target};
use super::{Run, acl_source, changed_meanwhile, rejection};

const MANAGEMENT_POLICY_NAME: &str = "global-management";
/// Size of the rules from which a write takes no further policy, in bytes.
const BATCH_BYTES: usize = 256 * 1024;
const OWN: &str = "One of holdfast's management tokens has the same secret, so the token's programs go on working.";
const REFUSED: &str = "holdfast refuses the token. Its programs need another one.";

/// A policy, a role or a token. It has no `Debug`, because a token has its secret.
#[derive(Clone)]
pub(super) enum Object {
    Policy(ConsulPolicy),
    Role(ConsulRole),
    Token(ConsulToken),
}

impl Object {
    pub(super) fn name(&self) -> Name {
        match self {
            Object::Policy(it) => Name::of(Kind::Policy, &it.id),
            Object::Role(it) => Name::of(Kind::Role, &it.id),
            Object::Token(it) => Name::of(Kind::Token, &it.accessor_id),
        }
    }

    fn digest(&self) -> u128 {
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
            Object::Token(it) => {
                let own = json!([it.secret_id, it.local, it.expires_unix_nanos]);
                let identities = identities(&it.service_identities, &it.node_identities);
                let own = (it.accessor_id != ANONYMOUS_ACCESSOR).then_some(own);
                json!([own, it.description, ids(&it.policies), ids(&it.roles), identities])
            }
        };
        self.name().digest([contents.to_string()])
    }

    fn expires(&self) -> bool {
        matches!(self, Object::Token(it) if it.expires_unix_nanos != 0)
    }

    /// Whether this is a built-in object as every cluster has it. Such an object counts as absent.
    fn is_pristine(&self) -> bool {
        match self {
            Object::Policy(it) => it.id == MANAGEMENT_POLICY_ID && it.name == MANAGEMENT_POLICY_NAME,
            Object::Role(_) => false,
            Object::Token(it) => {
                let links = it.policies.len() + it.roles.len() + it.service_identities.len() + it.node_identities.len();
                it.accessor_id == ANONYMOUS_ACCESSOR && links == 0
            }
        }
    }

    /// Removes the links to an object. Returns whether there were any.
    fn unlink(&mut self, name: &Name) -> bool {
        let links = match (self, name.kind) {
            (Object::Role(it), Kind::Policy) => &mut it.policies,
            (Object::Token(it), Kind::Policy) => &mut it.policies,
            (Object::Token(it), Kind::Role) => &mut it.roles,
            _ => return false,
        };
        links.extract_if(.., |link| link.id == name.id).count() > 0
    }
}

/// holdfast's objects, as they were read or as the run's writes must have left them.
#[derive(Clone, Default)]
pub(super) struct Table {
    objects: imbl::OrdMap<Name, (Object, Stored)>,
    /// Consul's datacenter. Each write names it, so that limits to datacenters mean what they did in Consul.
    datacenter: String,
}

impl Table {
    fn read(run: &Run<'_>) -> Result<Table, Failure> {
        let request = ConsulAclReadRequest { secrets: true, query: run.context.fresh_query(), ..Default::default() };
        let reply: ConsulAclResponse = run.client.call("Holdfast.ConsulACLRead", &request)?;
        let mut table = Table::default();
        reply.policies.into_iter().for_each(|it| table.put(it.modify_index, Object::Policy(it)));
        reply.roles.into_iter().for_each(|it| table.put(it.modify_index, Object::Role(it)));
        reply.tokens.into_iter().for_each(|it| table.put(it.modify_index, Object::Token(it)));
        Ok(table)
    }

    fn put(&mut self, index: u64, object: Object) {
        let (name, stored) = (object.name(), Stored { digest: object.digest(), index });
        let _ =
            if object.is_pristine() { self.objects.remove(&name) } else { self.objects.insert(name, (object, stored)) };
    }

    fn apply(&mut self, change: &Change<Object>) {
        if let Some((_, object)) = &change.new {
            return self.put(0, object.clone());
        }
        self.objects.remove(&change.name);
        if change.name.kind != Kind::Token && change.name.id != MANAGEMENT_POLICY_ID {
            let objects = self.objects.values().filter(|(object, _)| !matches!(object, Object::Policy(_)));
            let copies = objects.map(|(object, _)| object.clone());
            let unlinked: Vec<Object> = copies.filter_map(|mut it| it.unlink(&change.name).then_some(it)).collect();
            unlinked.into_iter().for_each(|object| self.put(0, object));
        }
    }

    fn sum(&self) -> u128 {
        sum_of(self.objects.values().filter(|(object, _)| !object.expires()).map(|(_, stored)| stored.digest))
    }

    /// Reads the table again, and fails unless it is as expected. Returns the highest index of its objects.
    fn verify(&self, run: &Run<'_>) -> Result<u64, Failure> {
        let now = Table::read(run)?;
        let is_known = |(name, (_, it)): (&Name, &(Object, Stored))| {
            self.objects.get(name).is_some_and(|own| own.1.digest == it.digest)
        };
        if now.sum() != self.sum() || !now.objects.iter().all(is_known) {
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
        let own = match run.client.call::<_, WhoAmIResponse>("ACL.WhoAmI", &GenericRequest { query }) {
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
    let table = if target.has_acls { Table::read(run)? } else { Table::default() };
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
    let mut plan = Plan { sum: table.sum(), ..comparison.finish() };
    // A token must not outlive a policy that denies it something.
    let deletions = plan.changes.partition_point(|change| change.new.is_none());
    plan.changes[..deletions].reverse();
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
    run.progress.begin_objects("Copying policies, roles and tokens", plan.changes.len());
    let mut rest = plan.changes.as_slice();
    while !rest.is_empty() {
        let mut bytes = 0;
        let fits = |change: &&Change<Object>| {
            let had_room = bytes < BATCH_BYTES;
            bytes += if let Some((_, Object::Policy(it))) = &change.new { it.rules.len() } else { 0 };
            had_room
        };
        let batch;
        (batch, rest) = rest.split_at(rest.iter().take(MAX_CHANGES).take_while(fits).count());
        if batch.iter().any(|change| change.old.is_some()) {
            table.verify(run)?;
        }
        write(run, &mut table, batch, journal, report)?;
        run.progress.add(batch.len());
    }
    let index = match plan.changes.is_empty() {
        true => table.objects.values().map(|(_, stored)| stored.index).max().unwrap_or(0),
        false => table.verify(run)?,
    };
    journal.finish_acl(table.sum(), index)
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
    batch.iter().for_each(|change| after.apply(change));
    journal.announce(Part::Acl, table.sum(), after.sum())?;
    let changes = ConsulAclChanges { datacenter: table.datacenter.clone(), ..changes_of(batch) };
    let request = ConsulAclWriteRequest { mode: mode::COPY.to_owned(), changes, write: run.context.write() };
    let Err(error) = run.client.call::<_, ConsulAclResponse>("Holdfast.ConsulACLWrite", &request) else {
        *table = after;
        return Ok(());
    };
    let why = rejection(error)?;
    match batch {
        [change] if change.name.kind == Kind::Token => {
            report.omit(REFUSED, format_args!("{}: {why}", change.name));
            report.uncount(change);
            Ok(())
        }
        // A token without one of its policies may be allowed more than in Consul.
        [change] => Err(Failure::Other(format!("holdfast refuses the {}: {why}; change it in Consul", change.name))),
        _ => batch.chunks(batch.len().div_ceil(2)).try_for_each(|half| write(run, table, half, journal, report)),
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
            (None, _) => all.deleted_tokens.push(id),
        }
    }
    all
}
