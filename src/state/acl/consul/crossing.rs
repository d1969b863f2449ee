//! The form in which Consul's rules cross a link to another site. The numbers in it are positions in the lists here.

use std::sync::Arc;

use crate::wire::body::site::ConsulRule;
use crate::wire::msgpack::Bytes;

use super::{ConsulRules, Level, Resource, raise};

/// The resources of the calls that cross.
const RESOURCES: [Resource; 4] = [Resource::Key, Resource::Session, Resource::Service, Resource::Node];
const LEVELS: [Level; 4] = [Level::WeakWrite, Level::Read, Level::Write, Level::Deny];

impl ConsulRules {
    /// Returns the rules of these policies.
    pub(crate) fn to_wire(policies: &[Arc<ConsulRules>]) -> Vec<ConsulRule> {
        let mut all = Vec::new();
        for (policy, (resource, kind)) in policies.iter().flat_map(|it| (0..).zip(RESOURCES).map(move |at| (it, at))) {
            for is_prefix in [false, true] {
                all.extend(policy.named[kind as usize].of_kind(is_prefix).iter().map(|(name, level)| {
                    let level = (0..).zip(LEVELS).find(|(_, it)| it == level).map_or(u8::MAX, |(at, _)| at);
                    ConsulRule { resource, name: Bytes(name.to_vec()), is_prefix, level }
                }));
            }
        }
        all
    }

    /// Returns the union of these rules, or `None` if this build does not know one.
    pub(crate) fn from_wire(rules: &[ConsulRule]) -> Option<ConsulRules> {
        let mut union = ConsulRules::default();
        for ConsulRule { resource, name, is_prefix, level } in rules {
            let named = &mut union.named[*RESOURCES.get(usize::from(*resource))? as usize];
            let levels = if *is_prefix { &mut named.prefixes } else { &mut named.exact };
            raise(levels, &name.0, *LEVELS.get(usize::from(*level))?);
        }
        Some(union)
    }
}
