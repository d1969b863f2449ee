//! Chooses the rule that applies to a path, and obeys the denies that outrank it.
//!
//! Rules rank as in Nomad. Two kinds of deny then take permissions away, and never add one:
//!
//! - A deny on a path beats a grant on a less specific path, whatever their namespace patterns are.
//! - The deny of a namespace beats the grants of other policies, unless their namespace pattern is more specific.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::slice::from_ref;

use super::patterns::Specificity;
use super::{Acl, Bits, CompiledPolicy, DENY, Glob, RuleSet, Rules, has};

/// The blocks whose rules decide a check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Blocks {
    Variables,
    Keys,
    /// Those for keys, until the stored policies are migrated.
    KeysAndVariables,
    Services,
}

impl CompiledPolicy {
    fn sets(&self, blocks: Blocks) -> &[RuleSet] {
        match blocks {
            Blocks::Variables => &self.paths[..1],
            Blocks::Keys => &self.paths[1..],
            Blocks::KeysAndVariables => &self.paths,
            Blocks::Services => from_ref(&self.services),
        }
    }

    /// Returns the specificity of the most specific namespace block that matches and denies.
    fn namespace_deny(&self, namespace: &str) -> Option<Specificity> {
        let denies = Some(&self.denied_namespaces).filter(|denies| !denies.is_empty())?;
        match denies.exact(namespace, "") {
            Some(_) => Some(Specificity::of(namespace)),
            None => denies.glob(namespace, "").map(|glob| glob.namespace.specificity()),
        }
    }
}

impl Glob {
    /// Whether this rule denies a more specific path than `grant` has.
    fn beats(&self, grant: &Glob) -> bool {
        self.bits & DENY != 0 && self.path.specificity() > grant.path.specificity()
    }
}

/// The rules of a set that are in force in one namespace.
#[derive(Clone, Copy)]
pub(super) struct InForce<'a> {
    set: &'a RuleSet,
    /// Grants count only under a namespace pattern that is more specific than this.
    denied: Option<Specificity>,
}

impl<'a> InForce<'a> {
    pub(super) fn all(set: &'a RuleSet) -> InForce<'a> {
        InForce { set, denied: None }
    }

    fn counts(self, namespace_pattern: &str, bits: Bits) -> bool {
        self.denied.is_none_or(|denied| bits & DENY != 0 || Specificity::of(namespace_pattern) > denied)
    }

    fn exact(self, namespace: &str, path: &str) -> Option<Bits> {
        self.set.exact(namespace, path).filter(|bits| self.counts(namespace, *bits))
    }

    fn glob(self, namespace: &str, path: &str) -> Option<&'a Glob> {
        self.set.best_glob(namespace, path, |glob| self.counts(&glob.namespace.0, glob.bits))
    }

    /// Returns the globs that match some path with this prefix, the best first.
    fn globs_under(self, namespace: &str, prefix: &str) -> impl Iterator<Item = &'a Glob> {
        self.set.globs_under(namespace, prefix).filter(move |glob| self.counts(&glob.namespace.0, glob.bits))
    }
}

impl RuleSet {
    /// Returns the globs that match some path with this prefix, the best first.
    pub(super) fn globs_under(&self, namespace: &str, prefix: &str) -> impl Iterator<Item = &Glob> {
        let globs = self.globs.iter();
        globs.filter(move |glob| glob.path.matches_any_under(prefix) && glob.namespace.matches(namespace))
    }

    /// Returns the paths with this prefix that have a rule without wildcards.
    pub(super) fn exact_under(&self, namespace: &str, prefix: &str) -> impl Iterator<Item = &str> {
        let from_prefix = (Bound::Included(prefix), Bound::Unbounded);
        let paths = self.exact.get(namespace).map(|paths| paths.range::<str, _>(from_prefix)).into_iter().flatten();
        paths.map(|(path, _)| &**path).take_while(move |path| path.starts_with(prefix))
    }
}

/// Returns the capabilities of the exact rule, or else the best glob with its capabilities. They are united over all
/// sets that have the same rule.
pub(super) fn best_rule<'a>(
    sets: impl Iterator<Item = InForce<'a>> + Clone,
    namespace: &str,
    path: &str,
) -> (Option<&'a Glob>, Bits) {
    if let Some(bits) = sets.clone().filter_map(|set| set.exact(namespace, path)).reduce(|all, bits| all | bits) {
        return (None, bits);
    }
    let globs = sets.filter_map(|set| set.glob(namespace, path));
    globs.fold((None, 0), |(best, bits): (Option<&'a Glob>, Bits), glob| match best {
        Some(kept) if kept.order() < glob.order() => (best, bits),
        Some(kept) if kept.order() == glob.order() => (best, bits | glob.bits),
        _ => (Some(glob), glob.bits),
    })
}

/// Returns the capabilities that these sets allow on a path.
fn allowed<'a>(sets: impl Iterator<Item = InForce<'a>> + Clone, namespace: &str, path: &str) -> Bits {
    let (glob, bits) = best_rule(sets.clone(), namespace, path);
    let is_beaten = |grant: &Glob| {
        let mut denying = sets.filter(|it| it.set.has_wide_deny);
        denying.any(|it| it.set.best_glob(namespace, path, |deny| deny.beats(grant)).is_some())
    };
    if bits & DENY != 0 || glob.is_some_and(is_beaten) { 0 } else { bits }
}

/// Whether these sets are certain to allow the same on all paths that have this prefix.
fn is_uniform<'a>(sets: impl Iterator<Item = InForce<'a>> + Clone, namespace: &str, prefix: &str) -> bool {
    let has_one_rule = |it: InForce<'a>| {
        it.set.exact_under(namespace, prefix).next().is_none()
            && it.globs_under(namespace, prefix).next().is_none_or(|glob| glob.path.matches_all_under(prefix))
    };
    if !sets.clone().all(has_one_rule) {
        return false;
    }
    let (Some(grant), bits) = best_rule(sets.clone(), namespace, prefix) else { return true };
    let globs = sets.filter(|it| it.set.has_wide_deny).flat_map(|it| it.globs_under(namespace, prefix));
    let mut denies = globs.filter(|deny| deny.beats(grant)).peekable();
    bits & DENY != 0 || denies.peek().is_none() || denies.any(|deny| deny.path.matches_all_under(prefix))
}

/// Whether the globs of these sets are certain to allow `wanted` on all paths that have this prefix.
fn globs_allow_all<'a>(sets: impl Iterator<Item = InForce<'a>>, namespace: &str, prefix: &str, wanted: Bits) -> bool {
    let mut ranked: BTreeMap<_, (&Glob, Bits)> = BTreeMap::new();
    for glob in sets.flat_map(|it| it.globs_under(namespace, prefix)) {
        ranked.entry(glob.order()).or_insert((glob, 0)).1 |= glob.bits;
    }
    let granting = || ranked.values().take_while(|(_, bits)| has(*bits, wanted)).map(|(glob, _)| *glob);
    let Some(last) = granting().position(|glob| glob.path.matches_all_under(prefix)) else { return false };
    let widest = granting().take(last + 1).map(|glob| glob.path.specificity()).min();
    ranked.values().all(|(glob, bits)| bits & DENY == 0 || Some(glob.path.specificity()) <= widest)
}

impl Acl {
    /// Returns the rules of these blocks in every policy.
    pub(super) fn sets(&self, blocks: Blocks) -> impl Iterator<Item = &RuleSet> + Clone {
        self.policies.iter().flat_map(move |policy| policy.compiled.sets(blocks))
    }

    /// Like [`Acl::sets`], for a check of one name.
    pub(super) fn sets_to_check(&self, blocks: Blocks) -> impl Iterator<Item = &RuleSet> {
        self.policies_to_check().flat_map(move |policy| policy.sets(blocks))
    }

    /// Returns each policy, with the specificity of the most specific deny of the namespace in all other policies.
    pub(super) fn with_denies_of_others(
        &self,
        namespace: &str,
    ) -> impl Iterator<Item = (&Rules, Option<Specificity>)> + Clone {
        let denies = self.policies().map(|policy| policy.namespace_deny(namespace));
        let (first, second) = denies.fold((None, None), |(first, second): (Option<_>, Option<_>), deny| {
            (first.max(deny), second.max(first.min(deny)))
        });
        self.policies.iter().map(move |policy| {
            (&**policy, if policy.compiled.namespace_deny(namespace) == first { second } else { first })
        })
    }

    /// Returns the rules that remain beside the denies of the namespace.
    fn remaining(&self, blocks: Blocks, namespace: &str) -> impl Iterator<Item = InForce<'_>> + Clone {
        let policies = self.with_denies_of_others(namespace);
        policies.flat_map(move |(policy, denied)| {
            policy.compiled.sets(blocks).iter().map(move |set| InForce { set, denied })
        })
    }

    fn has_namespace_deny(&self, namespace: &str) -> bool {
        self.policies().any(|policy| policy.namespace_deny(namespace).is_some())
    }

    /// Whether the rules of these blocks allow `wanted` on a path.
    pub(super) fn rules_allow(&self, blocks: Blocks, namespace: &str, path: &str, wanted: Bits) -> bool {
        let mut policies = self.policies_to_check();
        let sets = policies.clone().flat_map(|policy| policy.sets(blocks)).map(InForce::all);
        // A grant that a deny has beaten still hides the wider ones, so both decisions must allow.
        allowed(sets, namespace, path) & wanted != 0
            && (policies.all(|policy| policy.namespace_deny(namespace).is_none())
                || allowed(self.remaining(blocks, namespace), namespace, path) & wanted != 0)
    }

    /// Whether [`Acl::rules_allow`] is certain to give the same result for all paths that have this prefix.
    pub(super) fn is_uniform_under(&self, blocks: Blocks, namespace: &str, prefix: &str) -> bool {
        is_uniform(self.sets(blocks).map(InForce::all), namespace, prefix)
            && (!self.has_namespace_deny(namespace) || is_uniform(self.remaining(blocks, namespace), namespace, prefix))
    }

    /// Whether [`Acl::rules_allow`] is certain to hold for all paths that have this prefix, by however many rules.
    pub(super) fn rules_allow_all_under(&self, blocks: Blocks, namespace: &str, prefix: &str, wanted: Bits) -> bool {
        let mut exact = self.sets(blocks).flat_map(|set| set.exact_under(namespace, prefix));
        globs_allow_all(self.sets(blocks).map(InForce::all), namespace, prefix, wanted)
            && (!self.has_namespace_deny(namespace)
                || globs_allow_all(self.remaining(blocks, namespace), namespace, prefix, wanted))
            && exact.all(|path| self.rules_allow(blocks, namespace, path, wanted))
    }

    /// Whether some rule that no deny of the namespace beats grants `wanted` in the namespace.
    pub(super) fn rules_allow_some(&self, blocks: Blocks, namespace: &str, wanted: Bits) -> bool {
        self.remaining(blocks, namespace).any(|it| {
            let mut exact = it.set.exact.get(namespace).into_iter().flat_map(BTreeMap::values);
            exact.any(|bits| has(*bits, wanted) && it.counts(namespace, *bits))
                || it.globs_under(namespace, "").any(|glob| has(glob.bits, wanted))
        })
    }
}
