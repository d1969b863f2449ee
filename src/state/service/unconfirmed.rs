//! The *unconfirmed* instances: those that were listed when their agent fell silent together with many others.
//!
//! A lookup returns them only if it has no live instance. Each is a guess, which is dropped for good when another
//! instance takes its role or its address. Tags are compared in any case, as lookups compare them.
//!
//! **Invariant:** an unconfirmed instance has no critical check, and its node is in a mass silence and is not drained.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use imbl::OrdSet;

use crate::base::id::Index;
use crate::state::State;
use crate::state::section::{Section, tag};
use crate::wire::entry::CommandTag;
use crate::wire::entry::liveness::LivenessUpdate;
use crate::wire::entry::service::InstanceName;
use crate::wire::msgpack::{Decoder, Msg, Result as Decoded};
use crate::wire_structs;

use super::{Instance, Kept, Services, instance_key};

wire_structs! {
    /// An unconfirmed instance in a snapshot.
    pub struct UnconfirmedRow {
        name: InstanceName = "n",
        /// Index at which the instance's agent was last heard.
        heard_index: u64 = "h",
    }
}

/// The index of the unconfirmed instances.
#[derive(Clone, Debug, Default)]
pub(super) struct Unconfirmed {
    /// The port, the address and the key of each.
    pub(super) by_endpoint: OrdSet<(u16, Arc<str>, Arc<str>)>,
    /// Index of the last `LivenessSetUnconfirmed`.
    pub(super) index: Index,
}

/// The two nodes whose live instances have had a tag for longest, each with the index since which that is certain.
#[derive(Default)]
struct OldestHolders<'a>(Vec<(u64, &'a str)>);

impl<'a> OldestHolders<'a> {
    fn add(&mut self, holder: &'a Instance) {
        self.0.push((holder.modify_index, &holder.node.id));
        self.0.sort_unstable();
        self.0.dedup_by_key(|(_, node_id)| *node_id);
        self.0.truncate(2);
    }

    /// Returns whether other nodes have the tag, and none is known to have had it when this agent was last heard. A node
    /// among `silent` takes it only from an older instance, or all could take it from each other.
    fn have_taken_from(&self, instance: &Instance, update: &LivenessUpdate, silent: &BTreeSet<&str>) -> bool {
        let oldest = self.0.iter().find(|(_, node_id)| **node_id != *update.node_id);
        oldest.is_some_and(|(since, node_id)| {
            *since > update.heard_index && (*since > instance.modify_index || !silent.contains(node_id))
        })
    }
}

fn has_tag(instance: &Instance, tag: &str) -> bool {
    instance.spec.tags.iter().any(|own| own.eq_ignore_ascii_case(tag))
}

impl Services {
    /// Returns the keys of the instances that the updates ask to keep as unconfirmed, except those that are unhealthy
    /// or whose tag has been taken since their agent was last heard.
    pub(super) fn still_plausible(&self, updates: &[&LivenessUpdate]) -> BTreeSet<String> {
        let silent = updates.iter().filter(|update| !update.keep.is_empty()).map(|update| &*update.node_id).collect();
        let mut holders: BTreeMap<(&str, &str), BTreeMap<String, OldestHolders<'_>>> = BTreeMap::new();
        let mut keys = BTreeSet::new();
        for (update, name) in updates.iter().flat_map(|update| update.keep.iter().map(move |name| (update, name))) {
            let by_tag = holders.entry((&name.namespace, &name.service)).or_insert_with(|| {
                let mut by_tag: BTreeMap<String, OldestHolders<'_>> = BTreeMap::new();
                for other in self.siblings(name).filter(|other| other.is_live()) {
                    other
                        .spec
                        .tags
                        .iter()
                        .for_each(|tag| by_tag.entry(tag.to_ascii_lowercase()).or_default().add(other));
                }
                by_tag
            });
            let key = instance_key(name);
            let Some(instance) = self.instances.row(&key).filter(|one| one.may_be_returned()) else { continue };
            let is_taken = |tag: &Arc<str>| {
                by_tag
                    .get(&tag.to_ascii_lowercase())
                    .is_some_and(|holders| holders.have_taken_from(instance, update, &silent))
            };
            if !instance.spec.tags.iter().any(is_taken) {
                keys.insert(key);
            }
        }
        keys
    }

    /// Returns the keys of the unconfirmed instances of other nodes that have the address and the port of `instance`.
    pub(super) fn displaced_by<'a>(&'a self, instance: &'a Instance) -> impl Iterator<Item = Arc<str>> {
        let (port, address) = (instance.spec.port, &instance.spec.address);
        let first = (port, Arc::clone(address), Arc::default());
        let from = self.unconfirmed.by_endpoint.range::<_, (u16, Arc<str>, Arc<str>)>(first..);
        let keys = from.take_while(move |(its_port, its_address, _)| *its_port == port && its_address == address);
        keys.map(|(_, _, key)| Arc::clone(key))
            .filter(|key| self.instances.row(key).is_some_and(|other| other.node.id != instance.node.id))
    }

    /// Returns those of these instances whose address and port a live node has. Reads all instances, since an index by
    /// address would cost memory outside a mass silence too.
    pub(super) fn displaced_among(&self, keys: &BTreeSet<String>) -> Vec<Arc<str>> {
        let rows = keys.iter().filter_map(|key| self.instances.row(key));
        let mut open: BTreeSet<(u16, &str)> = rows.map(|one| (one.spec.port, &*one.spec.address)).collect();
        if open.is_empty() {
            return Vec::new();
        }
        let live = self.instances.rows().filter(|one| one.node.is_live());
        live.filter(|one| open.remove(&(one.spec.port, &*one.spec.address)))
            .flat_map(|one| self.displaced_by(one))
            .collect()
    }

    /// Returns the keys of the unconfirmed instances that lose a tag because a node publishes `new` in place of `old`.
    ///
    /// A tag that a live instance has is no role. Of the other tags, an instance takes those that it gains. When its
    /// check begins to pass, it takes all if it is younger than the silence, and otherwise those that only one
    /// unconfirmed instance has: the check may be what decides the role.
    pub(super) fn replaced_by(&self, old: Option<&Instance>, new: &Instance) -> Vec<Arc<str>> {
        let Some(service) = self.service_of(&new.spec.name).filter(|it| it.counts.has_unconfirmed()) else {
            return Vec::new();
        };
        let is_gained = |tag: &Arc<str>| old.is_some_and(|old| !has_tag(old, tag));
        let can_serve = new.passes_checks() && !new.node.is_drained;
        let begins = can_serve && old.is_none_or(|old| !old.passes_checks());
        let is_successor = |of: &Instance| old.is_none_or(|old| Some(old.create_index) > of.kept.heard_index());
        let mut keys = Vec::new();
        for tag in new.spec.tags.iter().filter(|tag| begins || is_gained(tag)) {
            let counts = || service.tags.iter().filter(|(own, _)| own.eq_ignore_ascii_case(tag)).map(|(_, it)| it);
            if counts().any(|it| it.has_unconfirmed()) && counts().all(|it| it.listed == 0) {
                let others =
                    self.siblings(&new.spec.name).filter(|it| it.is_unconfirmed() && it.node.id != new.node.id);
                let holders: Vec<_> = others.filter(|other| has_tag(other, tag)).collect();
                let takes_from_all = is_gained(tag) || holders.len() == 1;
                let losers = holders.into_iter().filter(|holder| takes_from_all || is_successor(holder));
                keys.extend(losers.map(|loser| Arc::from(instance_key(&loser.spec.name))));
            }
        }
        keys
    }
}

impl State {
    /// Returns whether an instance is unconfirmed, and the plain lookup or that of one of its tags returns it.
    pub(crate) fn is_relied_on(&self, instance: &Instance) -> bool {
        let Some(service) = instance.is_unconfirmed().then(|| self.services.service_of(&instance.spec.name)).flatten()
        else {
            return false;
        };
        let of_tags = instance.spec.tags.iter().filter_map(|tag| service.tags.get(tag));
        of_tags.chain([&service.counts]).any(|counts| counts.has_only_unconfirmed())
    }

    /// Returns whether an instance is unconfirmed and its service has no live one, so that a plain lookup returns it.
    pub(crate) fn stands_in(&self, instance: &Instance) -> bool {
        instance.is_unconfirmed()
            && self.services.service_of(&instance.spec.name).is_some_and(|it| it.counts.has_only_unconfirmed())
    }
}

pub(in crate::state) const SECTION: Section = Section {
    tag: tag::UNCONFIRMED,
    name: "unconfirmed instances",
    introduced_with: Some(CommandTag::LivenessSetUnconfirmed),
    index: |state| state.services.unconfirmed.index,
    rows: |state| {
        let keys = state.services.unconfirmed.by_endpoint.iter().map(|(_, _, key)| key);
        Box::new(keys.filter_map(|key| row_of(state.services.instances.row(key)?)))
    },
    restore_row,
    restore_index: |state, index| state.services.unconfirmed.index = index,
    reconcile: |_, _, _| {},
    on_restore: |_, _, _| {},
    lower_indexes: |state, most| state.services.unconfirmed.index = most,
    listed_rows: |_| 0,
    nomad_rows: None,
};

fn row_of(instance: &Instance) -> Option<Vec<u8>> {
    Some(UnconfirmedRow { name: instance.spec.name.clone(), heard_index: instance.kept.heard_index()? }.to_bytes())
}

/// Reads a row. The sections of the services and of liveness have been read before.
fn restore_row(state: &mut State, d: &mut Decoder<'_>) -> Decoded<()> {
    let malformed = d.error("a row of the unconfirmed instances is repeated, or of an unknown instance");
    let UnconfirmedRow { name, heard_index } = UnconfirmedRow::decode(d)?;
    let (key, index) = (state.services.instances.key(&instance_key(&name)).cloned(), state.services_index());
    let old = key.as_ref().and_then(|key| state.services.remove(index, key)).filter(|old| !old.is_unconfirmed());
    let (key, old) = key.zip(old).ok_or(malformed)?;
    state.services.insert(index, key, Instance { kept: Kept::Unconfirmed(heard_index), ..Instance::clone(&old) });
    Ok(())
}
