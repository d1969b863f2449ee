//! Compares Consul's objects with holdfast's, as a pure function of their names and digests.

use std::collections::BTreeMap;
use std::fmt;

use ring::digest::{Context, SHA256};

/// The kinds of objects, in an order in which none refers to a later one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Kind {
    Policy,
    Role,
    Method,
    Rule,
    Token,
    Key,
    Query,
    Node,
    Service,
    Check,
}

impl Kind {
    pub(super) const ALL: [Kind; 10] = [
        Kind::Policy,
        Kind::Role,
        Kind::Method,
        Kind::Rule,
        Kind::Token,
        Kind::Key,
        Kind::Query,
        Kind::Node,
        Kind::Service,
        Kind::Check,
    ];

    /// Returns the singular and the plural. The singular is part of every digest.
    pub(super) fn words(self) -> (&'static str, &'static str) {
        match self {
            Kind::Policy => ("policy", "policies"),
            Kind::Role => ("role", "roles"),
            Kind::Method => ("auth-method", "auth-methods"),
            Kind::Rule => ("binding-rule", "binding-rules"),
            Kind::Token => ("token", "tokens"),
            Kind::Key => ("key", "keys"),
            Kind::Query => ("prepared-query", "prepared-queries"),
            Kind::Node => ("node", "nodes"),
            Kind::Service => ("service", "services"),
            Kind::Check => ("check", "checks"),
        }
    }
}

/// Identifies an object in both clusters. No part of it is secret.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Name {
    /// The name of the object's node in lower case, if it has one.
    pub(super) node: String,
    pub(super) kind: Kind,
    /// The key, ID or accessor; empty for a node.
    pub(super) id: String,
}

impl Name {
    pub(super) fn of(kind: Kind, id: &str) -> Name {
        Name { node: String::new(), kind, id: id.to_owned() }
    }

    /// Returns the digest of this object with these contents. The record stores sums of digests, so a change of what
    /// they cover needs a new format of the record.
    pub(super) fn digest<T: AsRef<[u8]>>(&self, contents: impl IntoIterator<Item = T>) -> u128 {
        let mut sum = Context::new(&SHA256);
        let mut add = |part: &[u8]| {
            sum.update(&(part.len() as u64).to_be_bytes());
            sum.update(part);
        };
        [self.kind.words().0, &self.node, &self.id].into_iter().for_each(|part| add(part.as_bytes()));
        contents.into_iter().for_each(|part| add(part.as_ref()));
        sum.finish().as_ref().first_chunk().copied().map_or(0, u128::from_be_bytes)
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (Name { node, id, .. }, kind) = (self, self.kind.words().0);
        match self.kind {
            Kind::Node => write!(f, "{kind} {node:?}"),
            Kind::Service | Kind::Check => write!(f, "{kind} {id:?} on {node:?}"),
            _ => write!(f, "{kind} {id:?}"),
        }
    }
}

/// An object in holdfast.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Stored {
    pub(super) digest: u128,
    /// The index of its last change, if that is known.
    pub(super) index: u64,
}

pub(super) type Inventory = BTreeMap<Name, Stored>;

/// Returns the sum of some digests, which depends on every object and not on their order.
pub(super) fn sum_of(digests: impl IntoIterator<Item = u128>) -> u128 {
    digests.into_iter().fold(0, u128::wrapping_add)
}

/// An object to add, replace or delete.
#[derive(Debug, PartialEq)]
pub(super) struct Change<T> {
    pub(super) name: Name,
    pub(super) old: Option<Stored>,
    /// The digest and the contents that Consul has.
    pub(super) new: Option<(u128, T)>,
}

impl<T> Change<T> {
    /// Returns the amount by which the change raises the sum.
    pub(super) fn difference(&self) -> u128 {
        self.new.as_ref().map_or(0, |new| new.0).wrapping_sub(self.old.map_or(0, |old| old.digest))
    }
}

/// Returns the sum that some changes have led to from `start`, given the objects as they are stored now. The servers may
/// have refused one, or have stored it in another form.
pub(super) fn sum_after<T>(start: u128, changes: &[Change<T>], stored: &Inventory) -> u128 {
    let growth = |it: &Change<T>| {
        stored.get(&it.name).map_or(0, |now| now.digest).wrapping_sub(it.old.map_or(0, |old| old.digest))
    };
    start.wrapping_add(sum_of(changes.iter().map(growth)))
}

/// The differences in one part of the state.
#[derive(Debug)]
pub(super) struct Plan<T> {
    /// The sum of holdfast's objects before the changes.
    pub(super) sum: u128,
    /// The deletions, then the other changes, each in the order of their names.
    pub(super) changes: Vec<Change<T>>,
    /// The number of equal objects of each kind.
    pub(super) unchanged: [usize; Kind::ALL.len()],
}

/// A comparison that takes Consul's objects one at a time, and keeps only those that differ.
pub(super) struct Comparison<T> {
    unseen: Inventory,
    plan: Plan<T>,
}

impl<T> Comparison<T> {
    pub(super) fn new(stored: Inventory) -> Comparison<T> {
        let sum = sum_of(stored.values().map(|it| it.digest));
        Comparison { unseen: stored, plan: Plan { sum, changes: Vec::new(), unchanged: <_>::default() } }
    }

    /// Takes one of Consul's objects. `contents` is called only if it differs.
    pub(super) fn offer(&mut self, name: Name, digest: u128, contents: impl FnOnce() -> T) {
        match self.unseen.remove(&name) {
            Some(old) if old.digest == digest => self.plan.unchanged[name.kind as usize] += 1,
            old => self.plan.changes.push(Change { name, old, new: Some((digest, contents())) }),
        }
    }

    /// Ends the comparison. The objects that were not offered are to be deleted.
    pub(super) fn finish(self) -> Plan<T> {
        let Comparison { unseen, mut plan } = self;
        plan.changes.extend(unseen.into_iter().map(|(name, old)| Change { name, old: Some(old), new: None }));
        plan.changes.sort_by(|one, other| (one.new.is_some(), &one.name).cmp(&(other.new.is_some(), &other.name)));
        plan
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::btree_map;
    use proptest::prelude::*;

    use super::*;

    fn inventory(values: &BTreeMap<String, String>) -> Inventory {
        let named = values.iter().map(|(key, value)| (Name::of(Kind::Key, key), value));
        named.map(|(name, value)| (name.clone(), Stored { digest: name.digest([value]), index: 1 })).collect()
    }

    fn compare(stored: &BTreeMap<String, String>, wanted: &BTreeMap<String, String>) -> Plan<String> {
        let mut comparison = Comparison::new(inventory(stored));
        for (name, it) in inventory(wanted).into_iter().rev() {
            comparison.offer(name.clone(), it.digest, || wanted[&name.id].clone());
        }
        comparison.finish()
    }

    proptest! {
        #[test]
        fn changes_are_all_needed_and_lead_to_consuls_objects_and_their_sum(
            mut stored in btree_map("[ab]{1,2}", "[ab]{0,1}", 0..6),
            wanted in btree_map("[ab]{1,2}", "[ab]{0,1}", 0..6),
        ) {
            let plan = compare(&stored, &wanted);
            prop_assert_eq!(plan.sum == compare(&wanted, &wanted).sum, stored == wanted);
            let mut sum = plan.sum;
            for change in plan.changes {
                sum = sum.wrapping_add(change.difference());
                let new = change.new.map(|(_, value)| value);
                prop_assert_ne!(stored.remove(&change.name.id), new.clone());
                stored.extend(new.map(|value| (change.name.id, value)));
                prop_assert_eq!(sum, compare(&stored, &stored).sum);
            }
            prop_assert_eq!(stored, wanted);
        }
    }
}
