//! The policy of `profile create --read-only`.

use crate::cli::enrolment::admin;
use crate::cli::{Context, Failure};
use crate::state::acl::rules::{Rules, with_key_rules};
use crate::wire::body::acl::{AclPolicy, AclPolicySetRequest, AclPolicyUpsertRequest};
use crate::wire::methods::{self};

const NAME: &str = "holdfast-read-only";
/// The rules leave out `agent`, which would show the servers' logs and environments.
const RULES: &str = r#"namespace "*" {
  capabilities = ["read-job"]
  variables {
    path "*" { capabilities = ["list"] }
  }
  keys {
    path "*" { capabilities = ["list"] }
  }
}
node_pool "*" { policy = "read" }
node { policy = "read" }
operator { policy = "read" }
"#;

/// Whether a text has the rules of [`RULES`]. That of 0.1.4 gets its `keys` block from the migration.
fn is_unedited(text: &str) -> bool {
    let migrated =
        Rules::parse(text).and_then(|rules| with_key_rules(&rules).map_or(Ok(rules), |it| Rules::parse(&it)));
    migrated.is_ok_and(|rules| Rules::parse(RULES).is_ok_and(|own| own.has_same_rules(&rules)))
}

/// Creates the policy unless it exists, and returns its name.
///
/// # Errors
/// A call fails, or a policy of that name has other rules, which might show values.
pub(super) fn write_policy(context: &Context) -> Result<String, Failure> {
    let request = AclPolicySetRequest { names: vec![NAME.to_owned()], query: context.fresh_query() };
    let stored = context.client().invoke(methods::AclGetPolicies, &request)?;
    match stored.policies.get(NAME) {
        Some(policy) if is_unedited(&policy.rules) => {}
        Some(_) => {
            return Err(Failure::Other(format!(
                "the policy {NAME} has been edited; give --policy {NAME} to use it as it is, or delete it first"
            )));
        }
        None => {
            let [name, description, rules] = [NAME, "Made for read-only profiles", RULES].map(str::to_owned);
            let policies = vec![AclPolicy { name, description, rules, ..AclPolicy::default() }];
            admin::write(
                context,
                methods::AclUpsertPolicies,
                &AclPolicyUpsertRequest { policies, write: context.write() },
            )?;
        }
    }
    Ok(NAME.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_policy_of_an_earlier_release_is_unedited_before_and_after_its_migration() {
        let earlier = RULES.replace("  keys {\n    path \"*\" { capabilities = [\"list\"] }\n  }\n", "");
        let migrated = with_key_rules(&Rules::parse(&earlier).unwrap()).unwrap();
        let edited = migrated.replace("\"list\"", "\"read\"");
        assert_eq!([RULES, &*earlier, &*migrated, &*edited].map(is_unedited), [true, true, true, false]);
    }
}
