//! Permissions on services by name, which add to those on all services of a namespace.

use crate::wire::body::registration::OwnRule;

use super::{Acl, Bits, DENY, JobCapability, READ, RuleSet, Rules, WRITE, has};

pub(super) fn compile(rules: &Rules) -> RuleSet {
    RuleSet::of(rules.namespaces.iter().flat_map(|namespace| {
        let all = namespace.services.iter();
        all.map(|rule| (&*namespace.name, &*rule.name, if rule.policy == "write" { READ | WRITE } else { READ }))
    }))
}

/// Returns the names whose publication the result of [`Acl::service_rules`] for this namespace permits.
pub(crate) fn published_by_rules(rules: &[OwnRule], namespace: &str, names: &[String]) -> Vec<String> {
    let bits = |rule: &OwnRule| if rule.may_write { READ | WRITE } else { READ };
    let set = RuleSet::of(rules.iter().map(|it| (&*it.namespace, &*it.name, bits(it))));
    let bits_of = |name: &str| set.exact(namespace, name).or_else(|| Some(set.glob(namespace, name)?.bits));
    names.iter().filter(|name| has(bits_of(&name.to_ascii_lowercase()).unwrap_or(0), WRITE)).cloned().collect()
}

impl Acl {
    /// Returns the rules that decide which services of a namespace may be published.
    pub(crate) fn service_rules(&self, namespace: &str) -> Vec<OwnRule> {
        let rule = |namespace: &str, name: &str, may_write| OwnRule {
            namespace: namespace.into(),
            name: name.into(),
            may_write,
        };
        if self.allows_jobs(namespace, JobCapability::SubmitJob) {
            return vec![rule(namespace, "*", true)];
        }
        let is_denied = self.effective_bits(|policy| &policy.namespaces, namespace, "") & DENY != 0;
        let blocks = self.policies.iter().flat_map(|rules| &rules.namespaces).filter(|_| !is_denied);
        blocks
            .flat_map(|block| block.services.iter().map(|it| rule(&block.name, &it.name, it.policy == "write")))
            .collect()
    }

    /// Whether the instances of a service may be read.
    pub(crate) fn reads_service(&self, namespace: &str, name: &str) -> bool {
        self.allows_jobs(namespace, JobCapability::ReadJob) || self.has_service_rule(namespace, name, READ)
    }

    /// Whether instances of a service may be published.
    pub(crate) fn publishes_service(&self, namespace: &str, name: &str) -> bool {
        self.allows_jobs(namespace, JobCapability::SubmitJob) || self.has_service_rule(namespace, name, WRITE)
    }

    fn has_service_rule(&self, namespace: &str, name: &str, wanted: Bits) -> bool {
        let denied = self.effective_bits(|policy| &policy.namespaces, namespace, "") & DENY;
        has(self.effective_bits(|policy| &policy.services, namespace, &name.to_ascii_lowercase()) | denied, wanted)
    }
}
