//! Permission checks, and the compiled form of a policy that makes them fast.
//!
//! Every read is checked, so a policy is compiled once, when it is written, and a check does not allocate. Source:
//! Nomad `acl/acl.go`.
//!
//! **Invariant:** the globs of a [`RuleSet`] are sorted by precedence, so the first match is the best.

mod bits;
mod consul;
mod keys;
mod paths;
mod patterns;
mod services;

use std::collections::BTreeMap;
use std::sync::Arc;

pub(crate) use self::bits::JobCapability;
pub(crate) use self::bits::OperatorCapability;
pub use self::bits::VarCapability;
use self::bits::{
    Bits, DENY, DESTROY, READ, SEES, WRITE, has, namespace_bits, node_pool_bits, operator_bits, variable_bits,
};
use self::paths::{Blocks, InForce, best_rule};
pub(super) use self::patterns::pattern_matches;
use self::patterns::{Glob, GlobsByStart, Pattern};
use crate::state::State;
use crate::state::acl::capabilities;
use crate::state::acl::rules::Rules;
use crate::state::acl::union::{Mergeable, Union};

pub(crate) use self::services::published_by_rules;

/// Rules by namespace and path. Rules for namespaces and node pools have an empty path.
#[derive(Clone, Debug, Default, PartialEq)]
struct RuleSet {
    exact: BTreeMap<Box<str>, BTreeMap<Box<str>, Bits>>,
    globs: Vec<Glob>,
    /// The globs whose namespace has no wildcard, by that namespace.
    of_namespace: BTreeMap<Box<str>, GlobsByStart>,
    of_namespace_pattern: Vec<(Pattern, GlobsByStart)>,
    /// Whether a rule denies under a namespace with a wildcard. Any other deny outranks the grants on wider paths anyway.
    has_wide_deny: bool,
}

impl RuleSet {
    fn of<'a>(rules: impl Iterator<Item = (&'a str, &'a str, Bits)>) -> RuleSet {
        let mut set = RuleSet::default();
        for (namespace, path, bits) in rules {
            set.has_wide_deny |= bits & DENY != 0 && namespace.contains('*');
            if namespace.contains('*') || path.contains('*') {
                let (namespace, path) = (Pattern(namespace.into()), Pattern(path.into()));
                let literal_bytes = namespace.literal_bytes() + path.literal_bytes();
                set.globs.push(Glob { literal_bytes, namespace, path, bits });
            } else {
                *set.exact.entry(namespace.into()).or_default().entry(path.into()).or_default() |= bits;
            }
        }
        set.globs.sort_by(|a, b| a.order().cmp(&b.order()));
        set.globs.dedup_by(|later, kept| {
            let same = later.order() == kept.order();
            if same {
                kept.bits |= later.bits;
            }
            same
        });
        let mut groups = BTreeMap::<&Pattern, BTreeMap<Box<str>, Vec<usize>>>::new();
        for (position, Glob { namespace, path, .. }) in set.globs.iter().enumerate() {
            let start = path.split().map_or(&*path.0, |(start, _)| start);
            groups.entry(namespace).or_default().entry(start.into()).or_default().push(position);
        }
        for (namespace, starts) in groups {
            let starts = GlobsByStart(starts.into_iter().collect());
            match namespace.split() {
                None => _ = set.of_namespace.insert(namespace.0.clone(), starts),
                Some(_) => set.of_namespace_pattern.push((namespace.clone(), starts)),
            }
        }
        set
    }

    /// Returns the namespace, the path and the capabilities of every rule.
    fn rules(&self) -> impl Iterator<Item = (&str, &str, Bits)> {
        let exact =
            self.exact.iter().flat_map(|(name, paths)| paths.iter().map(|(path, bits)| (&**name, &**path, *bits)));
        exact.chain(self.globs.iter().map(|glob| (&*glob.namespace.0, &*glob.path.0, glob.bits)))
    }

    fn len(&self) -> usize {
        self.exact.values().map(BTreeMap::len).sum::<usize>() + self.globs.len()
    }

    fn is_empty(&self) -> bool {
        self.exact.is_empty() && self.globs.is_empty()
    }

    fn exact(&self, namespace: &str, path: &str) -> Option<Bits> {
        self.exact.get(namespace)?.get(path).copied()
    }

    /// Returns the matching glob with the highest precedence.
    fn glob(&self, namespace: &str, path: &str) -> Option<&Glob> {
        self.best_glob(namespace, path, |_| true)
    }

    /// Like [`RuleSet::glob`], among the globs that are `wanted`.
    fn best_glob(&self, namespace: &str, path: &str, wanted: impl Fn(&Glob) -> bool) -> Option<&Glob> {
        let by_pattern = self.of_namespace_pattern.iter().filter(|(pattern, _)| pattern.matches(namespace));
        let mut best = self.globs.len();
        for starts in self.of_namespace.get(namespace).into_iter().chain(by_pattern.map(|(_, starts)| starts)) {
            starts.visit(path, |positions| {
                let mut better = positions.iter().copied().take_while(|at| *at < best);
                best = better.find(|at| self.globs[*at].path.matches(path) && wanted(&self.globs[*at])).unwrap_or(best);
            });
        }
        self.globs.get(best)
    }

    /// Returns the capability set of every rule.
    fn all_bits(&self) -> impl Iterator<Item = Bits> {
        self.rules().map(|(.., bits)| bits)
    }
}

/// Access level for a kind of resource. Among several policies, the greatest wins.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Level {
    #[default]
    Nothing,
    Read,
    Write,
    Deny,
}

impl Level {
    fn of(word: Option<&str>) -> Level {
        match word {
            Some("read") => Level::Read,
            Some("write") => Level::Write,
            Some(capabilities::DENY) => Level::Deny,
            _ => Level::Nothing,
        }
    }

    fn reads(self) -> bool {
        matches!(self, Level::Read | Level::Write)
    }
}

/// A policy, compiled for permission checks.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct CompiledPolicy {
    /// The rules of the `variables` blocks, and those of the `keys` blocks.
    paths: [RuleSet; 2],
    services: RuleSet,
    namespaces: RuleSet,
    /// The rules among `namespaces` that deny.
    denied_namespaces: RuleSet,
    node_pools: RuleSet,
    node: Level,
    agent: Level,
    operator: Level,
    operator_bits: Bits,
}

impl CompiledPolicy {
    /// Compiles rules whose capabilities have been validated and expanded.
    pub(super) fn of(rules: &Rules) -> CompiledPolicy {
        let paths = |of_keys: bool| {
            RuleSet::of(rules.namespaces.iter().flat_map(|namespace| {
                let blocks = if of_keys { &namespace.keys } else { &namespace.variables };
                blocks.iter().flatten().map(|path| {
                    let bits = path.capabilities.iter().fold(0, |bits, word| bits | variable_bits(word));
                    (&*namespace.name, &*path.name, bits)
                })
            }))
        };
        let namespaces = rules.namespaces.iter().map(|namespace| {
            (&*namespace.name, "", namespace.capabilities.iter().fold(0, |bits, word| bits | namespace_bits(word)))
        });
        let node_pools = rules
            .node_pools
            .iter()
            .map(|pool| (&*pool.name, "", pool.capabilities.iter().fold(0, |bits, word| bits | node_pool_bits(word))));
        let operator = rules.operator.as_ref();
        let operator_words = operator.iter().flat_map(|operator| &operator.capabilities);
        CompiledPolicy {
            paths: [false, true].map(paths),
            services: services::compile(rules),
            denied_namespaces: RuleSet::of(namespaces.clone().filter(|(.., bits)| bits & DENY != 0)),
            namespaces: RuleSet::of(namespaces),
            node_pools: RuleSet::of(node_pools),
            node: Level::of(rules.node.as_deref()),
            agent: Level::of(rules.agent.as_deref()),
            operator: Level::of(operator.map(|operator| &*operator.policy)),
            operator_bits: operator_words.fold(0, |bits, word| bits | operator_bits(word)),
        }
    }
}

/// The union has only the rules with names.
impl Mergeable for Rules {
    fn rule_count(&self) -> usize {
        let CompiledPolicy { paths: [variables, keys], services, namespaces, node_pools, .. } = &self.compiled;
        [variables, keys, services, namespaces, node_pools].into_iter().map(RuleSet::len).sum()
    }

    fn union(parts: &[Arc<Rules>]) -> Rules {
        let of = |select: fn(&CompiledPolicy) -> &RuleSet| {
            RuleSet::of(parts.iter().flat_map(|part| select(&part.compiled).rules()))
        };
        Rules::of_compiled(CompiledPolicy {
            paths: [of(|policy| &policy.paths[0]), of(|policy| &policy.paths[1])],
            services: of(|policy| &policy.services),
            namespaces: of(|policy| &policy.namespaces),
            denied_namespaces: of(|policy| &policy.denied_namespaces),
            node_pools: of(|policy| &policy.node_pools),
            ..CompiledPolicy::default()
        })
    }
}

/// A caller's permissions: the union of its policies. It is built for each request.
#[derive(Clone, Debug, Default)]
pub struct Acl {
    /// Whether everything is allowed.
    pub management: bool,
    /// Rules of the caller's policies.
    pub policies: Vec<Arc<Rules>>,
    /// Whether the policies are from before their migration, and so cover keys with `variables` blocks too.
    variables_cover_keys: bool,
    union: Union<Rules>,
}

impl Acl {
    /// Returns the permissions that these policies give.
    pub fn of(policies: Vec<Arc<Rules>>) -> Acl {
        Acl { policies, ..Acl::default() }
    }

    /// Like [`Acl::of`], with the meaning that the policies have in `state`.
    pub(crate) fn of_stored(policies: Vec<Arc<Rules>>, state: &State) -> Acl {
        Acl { policies, variables_cover_keys: state.variables_cover_keys(), ..Acl::default() }
    }

    /// Returns these permissions in the form in which they may outlast their request.
    #[must_use]
    pub(crate) fn into_lasting(self) -> Acl {
        Acl { union: Union::never(), ..self }
    }

    /// Returns permissions that allow everything.
    pub fn everything() -> Acl {
        Acl { management: true, ..Acl::default() }
    }

    /// Whether a capability on a variable is allowed.
    pub fn allows_variable(&self, namespace: &str, path: &str, capability: VarCapability) -> bool {
        self.management || self.rules_allow(Blocks::Variables, namespace, path, capability.bit())
    }

    /// Returns the result of [`Acl::allows_variable`] for all paths that have this prefix, or `None` if it may depend
    /// on the path. The namespace `*` is a name like any other here.
    pub(crate) fn allows_variables_under(
        &self,
        namespace: &str,
        prefix: &str,
        capability: VarCapability,
    ) -> Option<bool> {
        let is_uniform = self.is_uniform_under(Blocks::Variables, namespace, prefix);
        is_uniform.then(|| self.allows_variable(namespace, prefix, capability))
    }

    /// Whether a rule grants any capability on some variable of the namespace.
    pub(crate) fn allows_some_variable(&self, namespace: &str) -> bool {
        self.management || self.rules_allow_some(Blocks::Variables, namespace, !DENY)
    }

    /// Whether any variable rule stands in the namespace, so that a list or a subscription makes sense. For `*`: in
    /// any namespace.
    pub(crate) fn has_variable_rules(&self, namespace: &str) -> bool {
        self.has_rules_in(Blocks::Variables, namespace)
    }

    fn has_rules_in(&self, blocks: Blocks, namespace: &str) -> bool {
        let stands = |set: &RuleSet| {
            set.exact.contains_key(namespace)
                || set.globs.iter().any(|glob| glob.namespace.matches(namespace))
                || (namespace == "*" && !set.is_empty())
        };
        self.management || self.sets(blocks).any(stands)
    }

    /// Whether the namespace may be seen: any capability but deny. For `*`: whether any may.
    pub(crate) fn sees_namespace(&self, namespace: &str) -> bool {
        if namespace == "*" && self.policies().any(|policy| policy.namespaces.all_bits().any(|bits| has(bits, SEES))) {
            return true;
        }
        self.management || has(self.effective_bits(|policy| &policy.namespaces, namespace), SEES)
    }

    /// Whether a capability on the jobs of a namespace is allowed.
    pub(crate) fn allows_jobs(&self, namespace: &str, capability: JobCapability) -> bool {
        self.management || has(self.effective_bits(|policy| &policy.namespaces, namespace), capability.bit())
    }

    /// Whether the rule of some namespace grants a capability on its jobs.
    pub(crate) fn allows_some_jobs(&self, capability: JobCapability) -> bool {
        let grants = |policy: &CompiledPolicy| policy.namespaces.all_bits().any(|bits| has(bits, capability.bit()));
        self.management || self.policies().any(grants)
    }

    /// Whether a node pool may be read.
    pub(crate) fn reads_node_pool(&self, name: &str) -> bool {
        self.management || has(self.effective_bits(|policy| &policy.node_pools, name), READ)
    }

    /// Whether a node pool may be written.
    pub(crate) fn writes_node_pool(&self, name: &str) -> bool {
        self.management || has(self.effective_bits(|policy| &policy.node_pools, name), WRITE)
    }

    /// Whether a node pool may be removed.
    pub(crate) fn deletes_node_pool(&self, name: &str) -> bool {
        self.management || has(self.effective_bits(|policy| &policy.node_pools, name), DESTROY)
    }

    /// Returns whether `node:read` is allowed.
    pub(crate) fn node_read(&self) -> bool {
        self.management || self.level(|policy| policy.node).reads()
    }

    /// Returns whether `node:write` is allowed.
    pub(crate) fn node_write(&self) -> bool {
        self.management || self.level(|policy| policy.node) == Level::Write
    }

    /// Returns whether `agent:read` is allowed.
    pub(crate) fn agent_read(&self) -> bool {
        self.management || self.level(|policy| policy.agent).reads()
    }

    /// Returns whether `agent:write` is allowed.
    pub(crate) fn agent_write(&self) -> bool {
        self.management || self.level(|policy| policy.agent) == Level::Write
    }

    /// Returns whether `operator:read` is allowed.
    pub(crate) fn operator_read(&self) -> bool {
        self.management || self.level(|policy| policy.operator).reads()
    }

    /// Returns whether `operator:write` is allowed.
    pub(crate) fn operator_write(&self) -> bool {
        self.management || self.level(|policy| policy.operator) == Level::Write
    }

    /// Returns whether an operator capability is allowed. `operator:write` implies all of them.
    pub fn operator(&self, capability: OperatorCapability) -> bool {
        let bits = self.policies().fold(0, |bits, policy| bits | policy.operator_bits);
        self.management || has(bits, capability.bit())
    }

    fn policies(&self) -> impl Iterator<Item = &CompiledPolicy> {
        self.policies.iter().map(|policy| &policy.compiled)
    }

    /// Like [`Acl::policies`], for a check of one name against the rules with names.
    fn policies_to_check(&self) -> impl Iterator<Item = &CompiledPolicy> + Clone {
        self.union.or(&self.policies).iter().map(|policy| &policy.compiled)
    }

    fn level(&self, of: impl Fn(&CompiledPolicy) -> Level) -> Level {
        self.policies().map(of).max().unwrap_or_default()
    }

    /// Returns the capabilities of the rule that applies to a namespace or a node pool.
    fn effective_bits(&self, select: fn(&CompiledPolicy) -> &RuleSet, name: &str) -> Bits {
        best_rule(self.policies_to_check().map(select).map(InForce::all), name, "").1
    }
}

#[cfg(test)]
mod tests;
