//! The commands that change nodes without an agent, their instances and their checks.
//!
//! A command says what to add or remove, and is merged with the node when it is applied, so that concurrent callers do
//! not conflict. Its handler makes the same [`Plan`] beforehand, to learn which services the caller must be able to publish.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use ring::digest::{SHA256, digest};

use crate::base::service::{CHECKS_PER_OWNER_MAX, CheckStatus};
use crate::state::node::{Node, agentless};
use crate::state::table::EntryPosition;
use crate::state::{Applied, State, refused};
use crate::wire::class::with_status;
use crate::wire::entry::catalog::{CatalogCheck, CatalogInstance, CatalogRegistration, CatalogRemoval, CatalogStep};
use crate::wire::entry::check::{CheckList, CheckRecord, NodeReport};
use crate::wire::entry::service::{InstanceDetails, InstanceName, InstanceSpec, ServicesUpdate};

use super::instance::SIZE_STEP_BYTES;
use super::{Instance, instance_key, service_key};

/// Number of bytes of the digest in an instance's ID.
const ID_DIGEST_BYTES: usize = 12;
const OUTDATED: &str = "the node has got other services since the permissions were checked; try again";

/// The most instances that a command allows a node, and the most checks that it allows an instance or a node. Other
/// numbers need new commands.
#[derive(Clone, Copy)]
pub(crate) struct Limits {
    pub(crate) instances: usize,
    checks: usize,
}

impl Limits {
    /// Those of `CatalogRegister` and `CatalogRegisterDefined`, of `CatalogBatch`, and of `Extended`.
    pub(crate) const FIRST: Limits = Limits { instances: 256, checks: 16 };
    pub(crate) const BATCH: Limits = Limits { instances: 4096, checks: 16 };
    pub(crate) const EXTENDED: Limits = Limits { instances: 4096, checks: 512 };
}

const _: () = assert!(Limits::EXTENDED.checks <= CHECKS_PER_OWNER_MAX, "a list holds all checks of its owner");

/// An instance as it is to be stored.
struct Draft {
    spec: InstanceSpec,
    details: InstanceDetails,
    checks: CheckList,
}

impl Draft {
    fn is_stored_as(&self, stored: &Instance) -> bool {
        (&self.spec, Some(&self.details), &self.checks) == (&stored.spec, stored.details.as_deref(), &stored.checks)
    }

    /// Sets the address. Nobody resolves a host name, so such an instance carries an address that is never served.
    fn set_address(&mut self, address: &str, of_node: &str) {
        let mut extras = self.details.extras.take().unwrap_or_default();
        extras.is_unresolved = address.parse::<IpAddr>().is_err();
        extras.host = if extras.is_unresolved { address.to_owned() } else { String::new() };
        self.details.extras = Some(extras).filter(|extras| !extras.is_empty());
        let carried = address.parse().or_else(|_| of_node.parse()).unwrap_or(IpAddr::V4(Ipv4Addr::UNSPECIFIED));
        self.spec.address = carried.to_string().into();
    }
}

/// The changes that a command makes to one node.
#[derive(Default)]
pub(crate) struct Plan {
    node_id: Arc<str>,
    /// The encoded node, if it is new or changes.
    node: Option<Vec<u8>>,
    removes_node: bool,
    /// The node's checks, if they change.
    checks: Option<CheckList>,
    put: Vec<Draft>,
    remove: Vec<InstanceName>,
}

impl Plan {
    pub(crate) fn changes_nothing(&self) -> bool {
        self.node.is_none() && !self.removes_node && self.checks.is_none() && self.affected().next().is_none()
    }

    /// Returns the instances that are written or removed. A change of the node or of its checks writes all.
    pub(crate) fn affected(&self) -> impl Iterator<Item = &InstanceName> {
        self.put.iter().map(|draft| &draft.spec.name).chain(&self.remove)
    }

    /// Returns the instances that are written, each with the size of its tags and metadata in bytes.
    pub(crate) fn written(&self) -> impl Iterator<Item = (&InstanceName, usize)> {
        self.put.iter().map(|draft| (&draft.spec.name, draft.spec.tag_bytes() + draft.details.meta_bytes()))
    }

    /// Returns the keys of the affected services, as a command carries them.
    pub(crate) fn service_keys(&self) -> Vec<String> {
        let keys: BTreeSet<String> = self.affected().map(|name| service_key(&name.namespace, &name.service)).collect();
        keys.into_iter().collect()
    }
}

/// The instances and checks of a node while a command changes them. An instance is copied only once it is needed.
struct Contents<'a> {
    node_id: Arc<str>,
    state: &'a State,
    /// The stored instances that have been copied, by the caller's ID.
    copied: BTreeMap<&'a str, &'a Instance>,
    /// Those that remain and the new ones, likewise.
    instances: BTreeMap<String, Draft>,
    checks: CheckList,
}

impl<'a> Contents<'a> {
    fn of(node_id: &Arc<str>, state: &'a State) -> Contents<'a> {
        let (node_id, checks) = (Arc::clone(node_id), state.services.reports.checks_of(node_id));
        Contents { node_id, state, copied: BTreeMap::new(), instances: BTreeMap::new(), checks }
    }

    fn copy(&mut self, instances: impl IntoIterator<Item = &'a Arc<Instance>>) {
        for stored in instances {
            if self.copied.insert(stored.consul_id(), stored).is_none() {
                let (spec, checks) = (stored.spec.clone(), stored.checks.clone());
                let details = stored.details.as_deref().cloned().unwrap_or_default();
                self.instances.insert(stored.consul_id().to_owned(), Draft { spec, details, checks });
            }
        }
    }

    fn copy_all(&mut self) {
        self.copy(self.state.instances_on(&self.node_id));
    }

    fn copy_instance(&mut self, given_id: &str) {
        self.copy(self.state.instance_with_id(&self.node_id, given_id));
    }

    /// Copies the instances that have checks with these IDs. An ID has one owner, which is mostly a known one.
    fn copy_owners<'i>(&mut self, check_ids: impl Iterator<Item = &'i str>) {
        let lists = self.instances.values().map(|draft| &draft.checks).chain([&self.checks]);
        let known: BTreeSet<&str> = lists.flat_map(|list| list.iter().map(|record| record.id)).collect();
        let others: BTreeSet<&str> = check_ids.filter(|id| !known.contains(id)).collect();
        let all = self.state.instances_on(&self.node_id).take_while(|_| !others.is_empty());
        self.copy(all.filter(|stored| stored.checks.iter().any(|record| others.contains(record.id))));
    }

    fn put_instance(
        &mut self,
        new: &CatalogInstance,
        name: InstanceName,
        node_address: &str,
        most: usize,
    ) -> Result<(), String> {
        self.copy_instance(&new.details.id);
        let checks = self.instances.remove(&new.details.id).map(|old| old.checks).unwrap_or_default();
        if self.state.instance_count_on(&self.node_id) - self.copied.len() + self.instances.len() >= most {
            return Err(format!("a node has at most {most} instances"));
        }
        let tags = new.tags.iter().map(|tag| tag.as_str().into()).collect();
        let spec = InstanceSpec { name, port: new.port, tags, ..InstanceSpec::default() };
        let mut draft = Draft { spec, details: new.details.clone(), checks };
        draft.set_address(if new.address.is_empty() { node_address } else { &new.address }, node_address);
        self.instances.insert(new.details.id.clone(), draft);
        Ok(())
    }

    /// Adds checks one after the other, and takes their IDs from any other owners. `definitions` are those of the first.
    /// An owner may have `most` checks, which are kept in the order of their IDs.
    fn put_checks(&mut self, checks: &[CatalogCheck], definitions: &[String], most: usize) -> Result<(), String> {
        if checks.is_empty() {
            return Ok(());
        }
        checks.iter().for_each(|check| self.copy_instance(&check.service_id));
        self.copy_owners(checks.iter().map(|check| check.id.as_str()));
        let of_instances = self.instances.iter().map(|(given_id, draft)| (given_id.clone(), draft.checks.clone()));
        let stored: BTreeMap<_, _> = of_instances.chain([(String::new(), self.checks.clone())]).collect();
        let mut owners: BTreeMap<&str, &str> = stored
            .iter()
            .flat_map(|(owner, list)| list.iter().map(move |record| (record.id, owner.as_str())))
            .collect();
        let records_of = |owner: &str| {
            let records = stored.get(owner).into_iter().flat_map(CheckList::iter);
            BTreeMap::from_iter(records.map(|record| (record.id, record)))
        };
        let mut changed: BTreeMap<&str, BTreeMap<&str, CheckRecord<'_>>> = BTreeMap::new();
        for (nth, new) in checks.iter().enumerate() {
            let CatalogCheck { id, name, service_id, kind, output, notes, .. } = new;
            if let Some(former) = owners.insert(id, service_id) {
                changed.entry(former).or_insert_with(|| records_of(former)).remove(id.as_str());
            }
            if !stored.contains_key(service_id) {
                return Err(format!("Missing service registration: the node has no instance {service_id:?}"));
            }
            let status = Some(CheckStatus::parse(&new.status).unwrap_or(CheckStatus::Critical));
            let (definition, times) =
                (definitions.get(nth).map_or("", String::as_str), [&*new.interval, &*new.timeout]);
            let records = changed.entry(service_id).or_insert_with(|| records_of(service_id));
            records.insert(
                id,
                CheckRecord { id, name, kind, status, output, notes, definition, times, ..CheckRecord::default() },
            );
            if records.len() > most {
                return Err(format!("an instance or a node has at most {most} checks"));
            }
        }
        for (owner, records) in changed {
            *self.instances.get_mut(owner).map_or(&mut self.checks, |it| &mut it.checks) =
                CheckList::of(records.into_values());
        }
        Ok(())
    }

    fn remove_check(&mut self, id: &str) {
        self.copy_owners([id].into_iter());
        for list in self.instances.values_mut().map(|draft| &mut draft.checks).chain([&mut self.checks]) {
            remove_from(list, id);
        }
    }

    /// Completes a plan with the difference between these contents and the stored ones.
    fn into_plan(mut self, mut plan: Plan) -> Plan {
        let (state, node_failure) = (self.state, self.checks.failure(true));
        plan.checks = Some(self.checks.clone()).filter(|new| *new != state.services.reports.checks_of(&plan.node_id));
        let writes_all = plan.node.is_some() || plan.checks.is_some();
        if writes_all {
            self.copy_all();
        }
        let Contents { copied, instances, .. } = self;
        let is_kept =
            |stored: &Instance| instances.get(stored.consul_id()).is_some_and(|it| it.spec.name == stored.spec.name);
        plan.remove = copied.into_values().filter(|stored| !is_kept(stored)).map(|it| it.spec.name.clone()).collect();
        plan.remove.sort_by_cached_key(instance_key);
        for mut draft in instances.into_values() {
            draft.spec.failure = draft
                .checks
                .failure(false)
                .or_else(|| node_failure.clone())
                .map(|reason| if reason.is_empty() { "a check is critical".into() } else { reason.into() });
            if writes_all || state.instance(&draft.spec.name).is_none_or(|stored| !draft.is_stored_as(stored)) {
                plan.put.push(draft);
            }
        }
        plan
    }
}

fn remove_from(list: &mut CheckList, id: &str) {
    if list.iter().any(|record| record.id == id) {
        *list = CheckList::of(list.iter().filter(|record| record.id != id));
    }
}

/// Returns the service's name, a hyphen, and a digest in hexadecimal, like the ID of an agent's instance.
///
/// The digest covers whether the instance has an address of its own, which is stored nowhere else.
fn instance_id(node_id: &str, given_id: &str, service: &str, has_address: bool) -> Arc<str> {
    let sum = digest(&SHA256, format!("{node_id}\0{given_id}\0{has_address}").as_bytes());
    format!("{service}-{}", hex::encode(&sum.as_ref()[..ID_DIGEST_BYTES])).into()
}

/// A registration that adds no object. Only the texts of its checks can grow, up to their limits.
pub(crate) enum ChangeInPlace {
    /// A check turns critical, and none recovers.
    Failure,
    Other,
}

impl State {
    /// Returns the changes that a registration makes. `definitions` are those of its first checks, and a new
    /// instance is in `namespace`. The node keeps its ID unless it `takes_id`.
    ///
    /// # Errors
    /// The registration does not fit the node, or exceeds a limit.
    pub(crate) fn plan_registration(
        &self,
        new: &CatalogRegistration,
        definitions: &[String],
        namespace: &str,
        (limits, takes_id): (Limits, bool),
    ) -> Result<Plan, String> {
        let stored = self.agentless_node(&new.node).map(Arc::as_ref);
        if stored.is_none() && self.node(&new.node_id).is_some() {
            return Err(format!("the ID {} belongs to another node", new.node_id));
        }
        let node_id = stored.map_or_else(|| new.node_id.as_str().into(), |node| Arc::clone(&node.id));
        let address = stored.filter(|_| new.keeps_node).map_or(new.address.as_str(), Node::given_address);
        if address.is_empty() {
            return Err("Must provide address, unless the node exists and SkipNodeUpdate is set".to_owned());
        }
        let shown_id = stored.filter(|_| !takes_id).map_or(&*new.node_id, Node::consul_id);
        let node = Some(agentless::encode(&node_id, shown_id, new))
            .filter(|encoded| stored.is_none_or(|node| !new.keeps_node && !node.is_registered_as(encoded)));
        let mut contents = Contents::of(&node_id, self);
        if node.is_some() {
            contents.copy_all();
        }
        for (given_id, draft) in &mut contents.instances {
            if draft.spec.name.id == instance_id(&node_id, given_id, &draft.spec.name.service, false) {
                draft.set_address(address, address);
            }
        }
        if let Some(instance) = &new.instance {
            if self.namespace(namespace).is_none() {
                return Err(format!("consul.namespace {namespace:?} does not exist; create it"));
            }
            let id = instance_id(&node_id, &instance.details.id, &instance.name, !instance.address.is_empty());
            let name = InstanceName { namespace: namespace.into(), service: instance.name.as_str().into(), id };
            contents.put_instance(instance, name, address, limits.instances)?;
        }
        contents.put_checks(&new.checks, definitions, limits.checks)?;
        Ok(contents.into_plan(Plan { node_id, node, ..Plan::default() }))
    }

    /// Returns how a registration changes what is stored. Returns `None` if it adds a node, an instance or a check, or
    /// enlarges tags or metadata.
    pub(crate) fn change_in_place(&self, new: &CatalogRegistration) -> Option<ChangeInPlace> {
        let fits = |new: usize, stored: usize| (new / SIZE_STEP_BYTES <= stored / SIZE_STEP_BYTES).then_some(());
        let node = self.agentless_node(&new.node)?;
        let pairs = new.meta.iter().chain(&new.tagged_addresses).filter(|_| !new.keeps_node);
        fits(pairs.map(|(key, value)| key.len() + value.len()).sum(), node.rest.len())?;
        let instance = |id: &str| self.instance_with_id(&node.id, id);
        if let Some(CatalogInstance { tags, details, .. }) = &new.instance {
            fits(
                tags.iter().map(String::len).sum::<usize>() + details.meta_bytes(),
                instance(&details.id)?.tag_bytes(),
            )?;
        }
        let of_node = self.services.reports.checks_of(&node.id);
        let (mut fails, mut recovers) = (false, false);
        // Of several checks with one ID, the last counts.
        for check in BTreeMap::from_iter(new.checks.iter().map(|it| (&it.id, it))).into_values() {
            let list = if check.service_id.is_empty() { &of_node } else { &instance(&check.service_id)?.checks };
            let was_critical = list.iter().find(|record| record.id == check.id)?.is_critical();
            let is_critical = check.status == CheckStatus::Critical.as_str();
            fails |= is_critical && !was_critical;
            recovers |= was_critical && !is_critical;
        }
        Some(if fails && !recovers { ChangeInPlace::Failure } else { ChangeInPlace::Other })
    }

    /// Returns the changes that a removal makes. There are none if it names something unknown.
    pub(crate) fn plan_removal(&self, removal: &CatalogRemoval) -> Plan {
        let Some(node) = self.agentless_node(&removal.node) else { return Plan::default() };
        let mut plan = Plan { node_id: Arc::clone(&node.id), ..Plan::default() };
        let mut contents = Contents::of(&node.id, self);
        match (removal.service_id.as_str(), removal.check_id.as_str()) {
            ("", "") => {
                plan.removes_node = true;
                contents.copy_all();
                contents.instances.clear();
            }
            ("", check_id) => contents.remove_check(check_id),
            (service_id, _) => {
                contents.copy_instance(service_id);
                contents.instances.remove(service_id);
            }
        }
        contents.into_plan(plan)
    }

    /// Applies `CatalogRegister` and `CatalogRegisterDefined`.
    pub(in crate::state) fn register_in_catalog(
        &mut self,
        at: EntryPosition,
        (new, definitions): (&CatalogRegistration, &[String]),
        namespace: &str,
        permitted: Option<&[String]>,
    ) -> Applied {
        match self.plan_registration(new, definitions, namespace, (Limits::FIRST, false)) {
            Ok(plan) => self.carry_out(at, plan, permitted),
            Err(why) => refused(with_status(400, why)),
        }
    }

    /// Applies `CatalogBatch`, also within `Extended`.
    pub(in crate::state) fn apply_catalog_batch(
        &mut self,
        at: EntryPosition,
        (steps, limits): (&[CatalogStep], Limits),
        namespace: &str,
        permitted: Option<&[String]>,
    ) -> Applied {
        let (mut next, mut all) = (self.clone(), Applied::default());
        for CatalogStep { registration, definitions, takes_id, removal } in steps {
            let plan = match registration {
                Some(new) => next.plan_registration(new, definitions, namespace, (limits, *takes_id)),
                None => Ok(next.plan_removal(removal)),
            };
            let applied =
                plan.map_or_else(|why| refused(with_status(400, why)), |it| next.carry_out(at, it, permitted));
            if applied.result.is_refusal() {
                return applied;
            }
            // The next step must find the instances of a removed node gone.
            all.absorb(next.follow_nodes(at, applied));
        }
        *self = next;
        all
    }

    /// Makes the changes of a plan, unless it affects a service whose key is not among `permitted`.
    pub(in crate::state) fn carry_out(
        &mut self,
        at: EntryPosition,
        plan: Plan,
        permitted: Option<&[String]>,
    ) -> Applied {
        if permitted.is_some_and(|keys| plan.service_keys().iter().any(|key| !keys.contains(key))) {
            return refused(OUTDATED);
        }
        let Plan { node_id, node, removes_node, checks, put, remove } = plan;
        if removes_node {
            return self.nodes.deregister(at, &[node_id.to_string()]);
        }
        let mut applied = node.map(|encoded| self.nodes.put_agentless(at, &encoded)).unwrap_or_default();
        if applied.result.is_refusal() || (checks.is_none() && put.is_empty() && remove.is_empty()) {
            return applied;
        }
        let node_index = self.node(&node_id).map_or(0, |node| node.create_index);
        let revision = self.services_revision(&node_id);
        let mut update = ServicesUpdate { node_id, node_index, revision, put: Vec::new(), remove };
        let (mut all_details, mut all_checks) = (BTreeMap::new(), BTreeMap::new());
        for Draft { spec, details, checks } in put {
            all_details.insert(spec.name.id.to_string(), details);
            all_checks.insert(spec.name.id.to_string(), checks);
            update.put.push(spec);
        }
        let report = checks.map(|checks| NodeReport { checks, conditions: Vec::new() });
        let of_instances = self.update_services(at, &update, Some(&all_details), Some((&all_checks, report.as_ref())));
        applied.result = of_instances.result.clone();
        applied.absorb(of_instances);
        applied
    }
}
