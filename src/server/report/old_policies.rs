//! Warns about stored ACL policies that current validation would refuse, and names those that were migrated.
//!
//! Invalid policies stay in effect as far as they can be parsed. Each is logged once, and `holdfast acl policy list` marks
//! them.

use std::collections::BTreeSet;

use log::Level;

use crate::base::id::Index;
use crate::state::State;

use crate::server::outputs::Outputs;

/// Maximum number of policies logged by one check, one line each.
const LOGGED_MAX: usize = 20;
/// Number of migrated policies that one line names.
const NAMES_PER_LINE: usize = 50;

/// The progress of the check for outdated policies.
#[derive(Debug, Default)]
pub(in crate::server) struct OldPolicies {
    /// Index of the policy table at the last check.
    looked_at: Option<Index>,
    /// Index of the migration at the last check.
    migrated_at: Option<Index>,
    /// Names and modify indexes of the policies already reported.
    logged: BTreeSet<(String, u64)>,
}

impl OldPolicies {
    /// Checks the policies if any has changed, and logs those not yet reported.
    pub(in crate::server) fn check(&mut self, state: &State, outputs: &mut Outputs) {
        self.check_migration(state, outputs);
        let index = state.policies_index();
        if self.looked_at.replace(index) == Some(index) {
            return;
        }
        let old = state.policies_from("").filter_map(|policy| {
            let key = (policy.body.name.clone(), policy.body.modify_index);
            Some((key, policy.rules.refused()?.to_owned()))
        });
        let mut old: Vec<_> = old.collect();
        let logged = std::mem::replace(&mut self.logged, old.iter().map(|(key, _)| key.clone()).collect());
        old.retain(|(key, _)| !logged.contains(key));
        let left_out = old.len().saturating_sub(LOGGED_MAX);
        for ((name, _), why) in old.into_iter().take(LOGGED_MAX) {
            let text = format!("a stored policy would be refused if it were written now: name={name:?} error={why:?}");
            outputs.log(Level::Warn, text);
        }
        if left_out > 0 {
            let text = format!("more such policies, see \"holdfast acl policy list\": left_out={left_out}");
            outputs.log(Level::Warn, text);
        }
    }

    /// Names the policies that a migration or a restore has rewritten since the last check.
    fn check_migration(&mut self, state: &State, outputs: &mut Outputs) {
        let (index, names) = state.policy_migration();
        if self.migrated_at.replace(index).is_none_or(|before| before == index) {
            return;
        }
        for names in names.chunks(NAMES_PER_LINE) {
            let text = "policies got a keys block, because variables blocks no longer cover Consul's keys";
            outputs.log(Level::Warn, format!("{text}; see \"holdfast acl policy info\": names={}", names.join(",")));
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::server::tests::rig::Rig;
    use crate::wire::body::acl::AclPolicy;
    use crate::wire::entry::Command;

    /// Stores policies without validating them.
    fn store(rig: &mut Rig, policies: &[(&str, &str)]) {
        let policy = |(name, rules): &(&str, &str)| AclPolicy {
            name: (*name).to_owned(),
            rules: (*rules).to_owned(),
            ..AclPolicy::default()
        };
        rig.apply(Command::AclUpsertPolicies { policies: policies.iter().map(policy).collect() });
        rig.lead(3);
    }

    fn logged(rig: &mut Rig) -> Vec<String> {
        let lines = std::mem::take(&mut rig.lines);
        lines.into_iter().filter(|line| line.contains("polic")).collect()
    }

    #[test]
    fn stored_policy_that_is_now_invalid_is_logged_once() {
        let mut rig = Rig::new();
        store(
            &mut rig,
            &[("good", "node { policy = \"read\" }"), ("old", "node { policy = \"read\" polcy = \"deny\" }")],
        );
        let lines = logged(&mut rig);
        assert_eq!(lines.len(), 1, "{lines:?}");
        assert!(lines[0].contains("name=\"old\" error=\"line 1: "), "{lines:?}");
        rig.lead(4);
        assert_eq!(logged(&mut rig), Vec::<String>::new());
        // Only a changed or added policy is logged.
        store(&mut rig, &[("older", "x {}")]);
        assert_eq!(logged(&mut rig).len(), 1);
        let names: Vec<String> = (0..100).map(|nth| format!("p{nth}")).collect();
        let many: Vec<(&str, &str)> = names.iter().map(|name| (name.as_str(), "x {}")).collect();
        store(&mut rig, &many);
        let lines = logged(&mut rig);
        assert_eq!(lines.len(), 21);
        assert!(lines[20].ends_with("left_out=80"), "{}", lines[20]);
    }
}
