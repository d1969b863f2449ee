//! The routes for enrolments and join tokens.

use super::*;

pub(super) const CALLS: &[Row] = &[
    ("GET /v1/holdfast/enrolments?stale", "", "Holdfast.EnrolmentList", r#"{"AllowStale":true}"#),
    ("DELETE /v1/holdfast/enrolment/e", "", "Holdfast.EnrolmentRevoke", r#"{"ID":"e"}"#),
    ("GET /v1/holdfast/sites", "", "Holdfast.SiteList", "{}"),
    ("GET /v1/holdfast/join-tokens", "", "Holdfast.JoinTokenList", "{}"),
    ("DELETE /v1/holdfast/join-token/t", "", "Holdfast.JoinTokenRevoke", r#"{"ID":"t"}"#),
];

#[test]
fn only_a_delete_with_an_id_revokes() {
    check_calls(CALLS);
    check_refused(&[
        ("GET /v1/holdfast/enrolment/e", "", 405, "Invalid method"),
        ("POST /v1/holdfast/join-token/t", "", 405, "Invalid method"),
        ("DELETE /v1/holdfast/enrolments", "", 405, "Invalid method"),
    ]);
}
