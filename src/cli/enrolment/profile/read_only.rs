//! The policy of `profile create --read-only`.

use crate::cli::enrolment::admin;
use crate::cli::{Context, Failure};
use crate::wire::body::acl::{AclPolicy, AclPolicySetRequest, AclPolicyUpsertRequest};
use crate::wire::methods::{self};

const NAME: &str = "holdfast-read-only";
/// The rules leave out `agent`, which would show the servers' logs and environments.
const RULES: &str = r#"namespace "*" {
  capabilities = ["read-job"]
  variables {
    path "*" { capabilities = ["list"] }
  }
}
node_pool "*" { policy = "read" }
node { policy = "read" }
operator { policy = "read" }
"#;

/// Creates the policy unless it exists, and returns its name.
///
/// # Errors
/// A call fails, or a policy of that name has other rules, which might show values.
pub(super) fn write_policy(context: &Context) -> Result<String, Failure> {
    let request = AclPolicySetRequest { names: vec![NAME.to_owned()], query: context.fresh_query() };
    let stored = context.client().invoke(methods::AclGetPolicies, &request)?;
    match stored.policies.get(NAME) {
        Some(policy) if policy.rules == RULES => {}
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
