//! Permissions on services by name, which add to those on all services of a namespace.

use crate::state::acl::consul::{Need, Resource};
use crate::wire::body::registration::OwnRule;

use super::patterns::Specificity;
use super::{Acl, Bits, Blocks, DENY, JobCapability, READ, RuleSet, Rules, WRITE, has};

/// The namespaces of an [`OwnRule`] that stands for one of Consul's, whose name has no wildcards and keeps its letter
/// case. No namespace has such a name.
const CONSUL_EXACT: &str = "consul:service";
const CONSUL_PREFIX: &str = "consul:service_prefix";

pub(super) fn compile(rules: &Rules) -> RuleSet {
    RuleSet::of(rules.namespaces.iter().flat_map(|namespace| {
        let all = namespace.services.iter();
        all.map(|rule| (&*namespace.name, &*rule.name, if rule.policy == "write" { READ | WRITE } else { READ }))
    }))
}

/// Returns the names whose publication the result of [`Acl::service_rules`] for this namespace permits.
pub(crate) fn published_by_rules(rules: &[OwnRule], namespace: &str, names: &[String]) -> Vec<String> {
    let bits = |rule: &OwnRule| if rule.may_write { READ | WRITE } else { READ };
    let is_consuls = |rule: &&OwnRule| [CONSUL_EXACT, CONSUL_PREFIX].contains(&&*rule.namespace);
    let consul_allows = |name: &str| {
        let covers = |it: &&OwnRule| it.name == name || (it.namespace == CONSUL_PREFIX && name.starts_with(&it.name));
        let covering = rules.iter().filter(is_consuls).filter(covers);
        covering.max_by_key(|it| (it.name.len(), it.namespace == CONSUL_EXACT)).is_some_and(|it| it.may_write)
    };
    let set = RuleSet::of(rules.iter().filter(|it| !is_consuls(it)).map(|it| (&*it.namespace, &*it.name, bits(it))));
    let bits_of = |name: &str| set.exact(namespace, name).or_else(|| Some(set.glob(namespace, name)?.bits));
    let allows = |name: &&String| has(bits_of(&name.to_ascii_lowercase()).unwrap_or(0), WRITE) || consul_allows(name);
    names.iter().filter(allows).cloned().collect()
}

impl Acl {
    /// Returns the rules that decide which services of `consul.namespace` may be published.
    pub(crate) fn service_rules(&self, namespace: &str) -> Vec<OwnRule> {
        let rule = |namespace: &str, name: &str, may_write| OwnRule {
            namespace: namespace.into(),
            name: name.into(),
            may_write,
        };
        if self.allows_jobs(namespace, JobCapability::SubmitJob) {
            return vec![rule(namespace, "*", true)];
        }
        let is_denied = self.denies_namespace(namespace);
        let mut rules = Vec::new();
        for (policy, denied) in self.with_denies_of_others(namespace).filter(|_| !is_denied) {
            for block in &policy.namespaces {
                let counts = Some(Specificity::of(&block.name)) > denied;
                rules.extend(
                    block.services.iter().map(|it| rule(&block.name, &it.name, counts && it.policy == "write")),
                );
            }
        }
        let Some(consul) = self.consul() else { return rules };
        let allows_by_default = consul.allows_by_default && !is_denied;
        if !consul.has_rules(Resource::Service) {
            rules.extend(allows_by_default.then(|| rule(namespace, "*", true)));
            return rules;
        }
        // The agent cannot tell where a rule of holdfast's overrides the default policy.
        let for_others = consul.decide_by_prefix(Resource::Service, "", Need::Write);
        rules.push(rule(CONSUL_PREFIX, "", for_others.unwrap_or(allows_by_default && rules.is_empty())));
        rules.extend(consul.service_rules().map(|(name, is_prefix, may_write)| {
            rule(if is_prefix { CONSUL_PREFIX } else { CONSUL_EXACT }, &name, may_write)
        }));
        rules
    }

    pub(super) fn denies_namespace(&self, namespace: &str) -> bool {
        self.effective_bits(|policy| &policy.namespaces, namespace) & DENY != 0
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
        self.rules_allow(Blocks::Services, namespace, &name.to_ascii_lowercase(), wanted)
            && !self.denies_namespace(namespace)
    }
}
