//! Permissions on services by name, which add to those on all services of a namespace.

use super::{Acl, Bits, DENY, JobCapability, READ, RuleSet, Rules, WRITE, has};

pub(super) fn compile(rules: &Rules) -> RuleSet {
    RuleSet::of(rules.namespaces.iter().flat_map(|namespace| {
        let all = namespace.services.iter();
        all.map(|rule| (&*namespace.name, &*rule.name, if rule.policy == "write" { READ | WRITE } else { READ }))
    }))
}

impl Acl {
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
