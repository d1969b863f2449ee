//! The built-in policy `builtin/global-read-only`.
//!
//! The state does not begin with it, since that would change the meaning of old logs. Consul's routes show it anyway, and
//! the first write that needs it stores it as an ordinary policy.

use crate::state::acl::consul_tables::ConsulTables;
use crate::wire::body::consul_acl::{
    ConsulAclChanges, ConsulAclReadRequest, ConsulPolicy, READ_ONLY_POLICY_ID, READ_ONLY_POLICY_NAME, kind,
};

const RULES: &str = r#"acl = "read"
agent_prefix "" { policy = "read" }
event_prefix "" { policy = "read" }
key_prefix "" { policy = "read" }
keyring = "read"
node_prefix "" { policy = "read" }
operator = "read"
query_prefix "" { policy = "read" }
service_prefix "" { policy = "read" intentions = "read" }
session_prefix "" { policy = "read" }
"#;

/// Returns the policy, unless a stored one has its ID or its name.
pub(super) fn unstored(tables: &ConsulTables) -> Option<ConsulPolicy> {
    let is_stored = tables.policy(READ_ONLY_POLICY_ID).or(tables.policy_by_name(READ_ONLY_POLICY_NAME)).is_some();
    (!is_stored).then(|| ConsulPolicy {
        id: READ_ONLY_POLICY_ID.to_owned(),
        name: READ_ONLY_POLICY_NAME.to_owned(),
        description: "A built-in policy that allows every read".to_owned(),
        rules: RULES.to_owned(),
        create_index: 1,
        modify_index: 1,
        ..ConsulPolicy::default()
    })
}

pub(super) fn is_name(name: &str) -> bool {
    name.eq_ignore_ascii_case(READ_ONLY_POLICY_NAME)
}

pub(super) fn is_selected(args: &ConsulAclReadRequest) -> bool {
    let fits = ["", READ_ONLY_POLICY_ID].contains(&&*args.id) && (args.name.is_empty() || is_name(&args.name));
    args.has_built_in && matches!(&*args.kind, kind::POLICY) && fits
}

/// Whether changes whose links are complete refer to the policy.
pub(super) fn is_needed(changes: &ConsulAclChanges) -> bool {
    let of_roles = changes.roles.iter().flat_map(|role| &role.policies);
    let mut links = changes.tokens.iter().flat_map(|token| &token.policies).chain(of_roles);
    links.any(|link| link.id == READ_ONLY_POLICY_ID)
        || changes.policies.iter().any(|policy| policy.id == READ_ONLY_POLICY_ID)
        || changes.binding_rules.iter().any(|rule| rule.bind_type == "policy" && is_name(&rule.bind_name))
}
