//! Finds the rules for keys that a policy loses when its author expects a `variables` block to cover keys.

use std::collections::BTreeSet;

use super::rewriting::keys_block;
use super::{NamedRule, NamespaceRule, Rules};
use crate::state::acl::capabilities::DENY;
use crate::state::acl::permissions::pattern_matches;

/// The rules of a stored policy that its new text lacks, each with its namespace pattern.
pub(crate) struct LostKeys<'a> {
    rules: Vec<(&'a str, &'a NamedRule)>,
    /// Whether the new text has a `variables` block, which may be meant to stand for them.
    has_variables: bool,
}

impl NamedRule {
    /// Whether the rule allows nothing on its path.
    fn denies(&self) -> bool {
        self.capabilities.iter().all(|word| word == DENY)
    }

    fn path_and_capabilities(&self) -> (&str, &[String]) {
        (&self.name, &self.capabilities)
    }
}

impl Rules {
    fn paths_in<'a>(
        &'a self,
        namespace: &str,
        select: fn(&NamespaceRule) -> &Option<Vec<NamedRule>>,
    ) -> Vec<(&'a str, &'a NamedRule)> {
        let blocks = self.namespaces.iter().filter(|block| pattern_matches(&block.name, namespace));
        blocks.flat_map(|block| select(block).iter().flatten().map(|rule| (&*block.name, rule))).collect()
    }

    /// Returns the paths that have a rule for the variables of `namespace`, each with whether it denies.
    fn variable_paths(&self, namespace: &str) -> BTreeSet<(&str, bool)> {
        let rules = self.paths_in(namespace, |block| &block.variables).into_iter();
        rules.map(|(_, rule)| (&*rule.name, rule.denies())).collect()
    }

    /// Returns the rules for the keys of `namespace` that are lost if `new` replaces this policy.
    ///
    /// An edit within `keys` blocks is deliberate. So a rule counts only if `new` has no rule for keys at all, or still
    /// has the path as a variable and no new rule for it as a key. A deny that both blocks had also counts if `new`
    /// denies another path only for variables, which may be meant to replace it.
    pub(crate) fn keys_lost_to(&self, new: &Rules, namespace: &str) -> LostKeys<'_> {
        let mut rules = self.paths_in(namespace, |block| &block.keys);
        let stored: BTreeSet<_> = rules.iter().map(|&(_, rule)| rule.path_and_capabilities()).collect();
        let keys = new.paths_in(namespace, |block| &block.keys).into_iter();
        let keys: BTreeSet<_> = keys.map(|(_, rule)| rule.path_and_capabilities()).collect();
        let edited: BTreeSet<&str> = keys.difference(&stored).map(|(path, _)| *path).collect();
        let [former, variables] = [self, new].map(|policy| policy.variable_paths(namespace));
        let key_paths: BTreeSet<&str> = keys.iter().map(|(path, _)| *path).collect();
        let has_new_deny = variables.difference(&former).any(|(path, denies)| *denies && !key_paths.contains(path));
        rules.retain(|(_, rule)| {
            let as_variable = (&*rule.name, rule.denies());
            let is_replaced = has_new_deny && rule.denies() && former.contains(&as_variable);
            !keys.contains(&rule.path_and_capabilities())
                && !edited.contains(&*rule.name)
                && (keys.is_empty() || variables.contains(&as_variable) || is_replaced)
        });
        // A list that is cut short shows the denies.
        rules.sort_by_key(|(_, rule)| !rule.denies());
        LostKeys { rules, has_variables: !variables.is_empty() }
    }
}

impl LostKeys<'_> {
    /// Returns the paths of the rules, the denied ones first.
    pub(crate) fn paths(&self) -> impl ExactSizeIterator<Item = &str> {
        self.rules.iter().map(|(_, rule)| &*rule.name)
    }

    /// Whether a deny is lost by a text that may rely on its `variables` block for it.
    pub(crate) fn has_deny(&self) -> bool {
        self.has_variables && self.rules.iter().any(|(_, rule)| rule.denies())
    }

    /// Returns the blocks that bring back the first `most` rules.
    pub(crate) fn blocks(&self, most: usize) -> String {
        let rules = || self.rules.iter().take(most);
        let namespaces: BTreeSet<&str> = rules().map(|(namespace, _)| *namespace).collect();
        let block = |namespace: &str| keys_block(namespace, rules().filter(|it| it.0 == namespace).map(|it| it.1));
        namespaces.into_iter().map(block).collect()
    }
}
