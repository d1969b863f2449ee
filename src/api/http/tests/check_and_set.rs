//! Check-and-set of policies, roles and namespaces.

use super::*;

const NAMED: &str = r#"{"Name":"a"}"#;

pub(super) const CALLS: &[Row] = &[
    ("PUT /v1/holdfast/policy/a?cas=0", NAMED, "Holdfast.PolicyCas", r#"{"Policies":[{"Name":"a"}],"CheckIndex":0}"#),
    ("DELETE /v1/holdfast/policy/a?cas=5", "", "Holdfast.PolicyDeleteCas", r#"{"Names":["a"],"CheckIndex":5}"#),
    ("PUT /v1/holdfast/role?cas=0", NAMED, "Holdfast.RoleCas", r#"{"ACLRoles":[{"Name":"a"}],"CheckIndex":0}"#),
    ("PUT /v1/holdfast/role/r?cas=5", r#"{"ID":"r"}"#, "Holdfast.RoleCas", r#"{"ACLRoles":[{"ID":"r"}]}"#),
    ("DELETE /v1/holdfast/role/r?cas=5", "", "Holdfast.RoleDeleteCas", r#"{"ACLRoleIDs":["r"],"CheckIndex":5}"#),
    ("PUT /v1/holdfast/namespace/a?cas=5", NAMED, "Holdfast.NamespaceCas", r#"{"Namespaces":[{"Name":"a"}]}"#),
    ("DELETE /v1/holdfast/namespace/a?cas=5", "", "Holdfast.NamespaceDeleteCas", r#"{"Namespaces":["a"]}"#),
];

#[test]
fn a_guarded_write_calls_a_method_that_older_servers_lack() {
    check_calls(CALLS);
}

#[test]
fn the_guard_is_required_and_the_path_names_the_object() {
    let missing = "missing cas: give the object's ModifyIndex, or 0 if it must not exist";
    check_refused(&[
        ("PUT /v1/holdfast/policy/a", NAMED, 400, missing),
        ("DELETE /v1/holdfast/role/r", "", 400, missing),
        ("DELETE /v1/holdfast/namespace/a?cas=1&cas=2", "", 400, "cas is there twice"),
        ("PUT /v1/holdfast/policy/b?cas=0", NAMED, 400, "ACL policy name does not match request path"),
        ("PUT /v1/holdfast/role/r?cas=1", NAMED, 400, "ACL role ID does not match request path"),
        ("PUT /v1/holdfast/namespace/b?cas=0", NAMED, 400, "Namespace name does not match request path"),
        ("DELETE /v1/holdfast/role?cas=1", "", 405, "Invalid method"),
        ("GET /v1/holdfast/policy/a", "", 405, "Invalid method"),
    ]);
}
