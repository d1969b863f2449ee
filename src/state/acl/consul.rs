//! Consul's policies, and the decisions that they make about a name.
//!
//! A rule for the exact name wins, and otherwise the one with the longest prefix. Names are compared byte for byte. If
//! several rules have the same name, in one policy or in several, `deny` wins over `write`, and `write` over `read`.
//! Source: Consul 1.22 `acl`.

mod crossing;
mod parse;
mod templates;
mod translation;

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use super::union::{Mergeable, Union};

pub(crate) use self::templates::TEMPLATES;
pub(crate) use self::translation::equivalent;

/// A kind of resource whose rules have names. Those for sessions and agents name a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Resource {
    Key,
    Session,
    Service,
    Node,
    Agent,
    Query,
}

/// The access that a call needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Need {
    Read,
    Write,
}

/// The `policy` of a rule. Among rules with the same name, the greatest wins. `list` counts as `read`, as it does in a
/// Consul without `enable_key_list_policy`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Level {
    /// `write` with a capital letter, which Consul obeys but lets every other rule override.
    WeakWrite,
    Read,
    Write,
    Deny,
}

impl Level {
    fn grants(self, need: Need) -> bool {
        match self {
            Level::Write | Level::WeakWrite => true,
            Level::Read => need == Need::Read,
            Level::Deny => false,
        }
    }
}

type Levels = BTreeMap<Box<[u8]>, Level>;

/// Adds a rule, unless one with the same name wins over it.
fn raise(levels: &mut Levels, name: &[u8], level: Level) {
    let kept = levels.entry(name.into()).or_insert(level);
    *kept = level.max(*kept);
}

/// The rules of one policy for one kind of resource.
#[derive(Clone, Debug, Default, PartialEq)]
struct NameRules {
    exact: Levels,
    prefixes: Levels,
}

impl NameRules {
    fn of_kind(&self, is_prefix: bool) -> &Levels {
        if is_prefix { &self.prefixes } else { &self.exact }
    }

    /// Returns the length and the level of the longest prefix of `name` that has a rule.
    fn longest_prefix(&self, mut name: &[u8]) -> Option<(usize, Level)> {
        // A prefix of the name that sorts before a candidate is a prefix of the candidate too.
        loop {
            let up_to_name = (Bound::Unbounded, Bound::Included(name));
            let (candidate, level) = self.prefixes.range::<[u8], _>(up_to_name).next_back()?;
            let common = candidate.iter().zip(name).take_while(|(a, b)| a == b).count();
            if common == candidate.len() {
                return Some((common, *level));
            }
            name = &name[..common];
        }
    }

    /// Returns the rules that apply to only some of the names with this prefix, each with whether it is a prefix.
    fn within<'a>(&'a self, prefix: &'a [u8]) -> impl Iterator<Item = (&'a [u8], bool)> {
        [(false, Bound::Included(prefix)), (true, Bound::Excluded(prefix))].into_iter().flat_map(
            move |(is_prefix, start)| {
                let names = self.of_kind(is_prefix).range::<[u8], _>((start, Bound::Unbounded));
                names.map(move |(name, _)| (&**name, is_prefix)).take_while(move |(name, _)| name.starts_with(prefix))
            },
        )
    }
}

/// The rules of one of Consul's policies, or of an identity.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct ConsulRules {
    /// The rules by [`Resource`].
    named: [NameRules; 6],
    acl: Option<Level>,
    operator: Option<Level>,
    /// Whether the policy has `operator = "write"`, which allows only `force-leave` of a client.
    writes_operator: bool,
    ignored: Vec<String>,
    restricts: bool,
}

impl ConsulRules {
    /// Parses a policy in HCL or JSON. The result depends only on the text, so every replica gets the same.
    ///
    /// # Errors
    /// The text for the policy's author.
    pub(crate) fn parse(text: &str) -> Result<ConsulRules, String> {
        parse::rules(text)
    }

    /// Returns the rules of a service identity: it registers the service, and discovers all others.
    pub(crate) fn of_service_identity(name: &str) -> ConsulRules {
        let mut rules = ConsulRules::default();
        rules.add(Resource::Service, name, false, Level::Write);
        rules.add(Resource::Service, &format!("{name}-sidecar-proxy"), false, Level::Write);
        rules.add(Resource::Service, "", true, Level::Read);
        rules.add(Resource::Node, "", true, Level::Read);
        rules
    }

    /// Returns the rules of a node identity: it changes the node, and reads all services.
    pub(crate) fn of_node_identity(name: &str) -> ConsulRules {
        let mut rules = ConsulRules::default();
        rules.add(Resource::Node, name, false, Level::Write);
        rules.add(Resource::Service, "", true, Level::Read);
        rules
    }

    /// Returns the rules that do not have their effect here, in the order of the text, such as `mesh = "write"`.
    pub(crate) fn ignored(&self) -> Vec<String> {
        self.ignored.clone()
    }

    /// Whether a rule takes something away from a token that also has the built-in management policy: one that denies,
    /// or that allows only reading and is more specific than the empty prefix.
    pub(crate) fn restricts_management(&self) -> bool {
        self.restricts
    }

    fn add(&mut self, resource: Resource, name: &str, is_prefix: bool, level: Level) {
        let NameRules { exact, prefixes } = &mut self.named[resource as usize];
        raise(if is_prefix { prefixes } else { exact }, name.as_bytes(), level);
    }
}

/// The union has only the rules with names.
impl Mergeable for ConsulRules {
    fn rule_count(&self) -> usize {
        self.named.iter().map(|rules| rules.exact.len() + rules.prefixes.len()).sum()
    }

    fn union(parts: &[Arc<ConsulRules>]) -> ConsulRules {
        let mut union = ConsulRules::default();
        for part in parts {
            for (all, own) in union.named.iter_mut().zip(&part.named) {
                own.exact.iter().for_each(|(name, level)| raise(&mut all.exact, name, *level));
                own.prefixes.iter().for_each(|(name, level)| raise(&mut all.prefixes, name, *level));
            }
        }
        union
    }
}

/// The permissions that a caller has from Consul's policies.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct ConsulAcl {
    /// The rules of the token's policies and identities, and those of its roles.
    pub(crate) policies: Vec<Arc<ConsulRules>>,
    /// Whether a name that no rule covers is allowed.
    pub(crate) allows_by_default: bool,
    union: Union<ConsulRules>,
}

impl ConsulAcl {
    pub(crate) fn new(policies: Vec<Arc<ConsulRules>>, allows_by_default: bool) -> ConsulAcl {
        ConsulAcl { policies, allows_by_default, union: Union::default() }
    }

    fn rules(&self, resource: Resource) -> impl Iterator<Item = &NameRules> {
        self.union.or(&self.policies).iter().map(move |policy| &policy.named[resource as usize])
    }

    /// Returns the level that wins among the rules with exactly this name.
    fn merged(&self, resource: Resource, name: &[u8], is_prefix: bool) -> Option<Level> {
        self.rules(resource).filter_map(|rules| rules.of_kind(is_prefix).get(name).copied()).max()
    }

    /// Returns the decision of the rules about a name, or `None` if none covers it.
    pub(super) fn decide(&self, resource: Resource, name: &str, need: Need) -> Option<bool> {
        let exact = self.merged(resource, name.as_bytes(), false).map(|level| level.grants(need));
        exact.or_else(|| self.decide_by_prefix(resource, name, need))
    }

    /// Like [`ConsulAcl::decide`], without the rules for exact names.
    pub(super) fn decide_by_prefix(&self, resource: Resource, name: &str, need: Need) -> Option<bool> {
        let longest = self.rules(resource).filter_map(|rules| rules.longest_prefix(name.as_bytes())).max();
        longest.map(|(_, level)| level.grants(need))
    }

    /// Returns the decision about all names with this prefix, whether or not they exist: one rule that refuses is
    /// enough. `None` means that no rule refuses, but that some names have none.
    pub(super) fn decide_all_under(&self, resource: Resource, prefix: &str, need: Need) -> Option<bool> {
        let is_refused = self.merged_within(resource, prefix).any(|(.., level)| !level.grants(need));
        if is_refused { Some(false) } else { self.decide_by_prefix(resource, prefix, need) }
    }

    /// Whether the same rule, or none, applies to all names with this prefix.
    pub(super) fn is_uniform_under(&self, resource: Resource, prefix: &str) -> bool {
        self.rules(resource).all(|rules| rules.within(prefix.as_bytes()).next().is_none())
    }

    pub(super) fn has_rules(&self, resource: Resource) -> bool {
        self.rules(resource).any(|rules| !rules.exact.is_empty() || !rules.prefixes.is_empty())
    }

    /// Returns the decision about reading the cluster's configuration, or `None` without a rule.
    pub(super) fn decide_operator(&self) -> Option<bool> {
        self.policies.iter().filter_map(|policy| policy.operator).max().map(|level| level.grants(Need::Read))
    }

    /// Returns the decision about Consul's ACLs, or `None` without a rule.
    pub(super) fn decide_acl(&self, need: Need) -> Option<bool> {
        self.policies.iter().filter_map(|policy| policy.acl).max().map(|level| level.grants(need))
    }

    /// Returns the decision about `force-leave`, or `None` without a rule.
    pub(super) fn decide_force_leave(&self) -> Option<bool> {
        let writes = self.policies.iter().any(|policy| policy.writes_operator);
        self.decide_operator().map(|reads| reads && writes).or(writes.then_some(true))
    }

    fn merged_within<'a>(
        &'a self,
        resource: Resource,
        prefix: &'a str,
    ) -> impl Iterator<Item = (&'a [u8], bool, Level)> {
        let all = self.rules(resource).flat_map(|rules| rules.within(prefix.as_bytes()));
        all.filter_map(move |(name, is_prefix)| Some((name, is_prefix, self.merged(resource, name, is_prefix)?)))
    }

    /// Returns the rules for services, apart from that for the empty prefix: the name, whether it is a prefix, and
    /// whether the services may be written.
    pub(super) fn service_rules(&self) -> impl Iterator<Item = (String, bool, bool)> {
        self.merged_within(Resource::Service, "").map(|(name, is_prefix, level)| {
            (String::from_utf8_lossy(name).into(), is_prefix, level.grants(Need::Write))
        })
    }
}

#[cfg(test)]
mod tests;
