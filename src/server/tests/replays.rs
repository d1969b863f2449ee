//! Tests of writes that reuse a session's sequence number: a replay shows nothing that its caller may not see now.

use std::collections::BTreeMap;

use super::rig::{Rig, settings, write};
use super::sessions::{manager, stamped};
use crate::state::State;
use crate::wire::body::acl::{
    AclPolicy, AclToken, AclTokenUpsertRequest, AclTokenUpsertResponse, OneTimeTokenUpsertResponse,
};
use crate::wire::body::operator::WriteOnly;
use crate::wire::body::query::WriteRequest;
use crate::wire::body::session::{SessionOpenRequest, SessionReply};
use crate::wire::body::var::{Variable, VariablesApplyRequest};
use crate::wire::class::OUTCOME_UNKNOWN;
use crate::wire::entry::Command;
use crate::wire::msgpack::{Encoder, Msg, Raw};

const RULES: &str = r#"namespace "default" { variables {
    path "prod/*" { capabilities = ["write", "destroy"] }
    path "own/*" { capabilities = ["read", "write"] }
} }"#;

/// A leader with a management token, a narrow token, and a session.
struct Fixture {
    rig: Rig,
    root: String,
    narrow: String,
    session: SessionReply,
}

fn with(token: &str) -> WriteRequest {
    WriteRequest { auth_token: token.to_owned(), ..write() }
}

fn apply(token: &str, op: &str, path: &str, value: &str) -> VariablesApplyRequest {
    let items = Some([("k".to_owned(), value.to_owned())].into());
    let var = Some(Variable { path: path.to_owned(), items, modify_index: 1, ..Variable::default() });
    VariablesApplyRequest { op: op.to_owned(), var, write: with(token), ..Default::default() }
}

fn new_token(token: &str) -> AclTokenUpsertRequest {
    let new = AclToken { kind: "client".to_owned(), policies: Some(vec!["narrow".to_owned()]), ..AclToken::default() };
    AclTokenUpsertRequest { tokens: vec![new], write: with(token) }
}

/// Returns a request that its handler refuses for its size, before it checks the permission.
fn too_many_tokens(token: &str) -> Raw {
    let mut e = Encoder::new();
    e.map(3);
    ["Region", "global", "AuthToken", token, "Tokens"].into_iter().for_each(|text| e.str(text));
    e.array(50_000);
    (0..50_000).for_each(|_| e.map(0));
    Raw(e.out.into())
}

impl Fixture {
    fn new() -> Fixture {
        let mut rig = Rig::with(settings().with(|it| it.acl_enabled = true), State::new(), BTreeMap::new());
        let (_, root) = manager(&mut rig);
        let policy = AclPolicy { name: "narrow".to_owned(), rules: RULES.to_owned(), ..AclPolicy::default() };
        rig.apply(Command::AclUpsertPolicies { policies: vec![policy] });
        let conn = rig.call("ACL.UpsertTokens", &new_token(&root));
        let narrow = rig.answer::<AclTokenUpsertResponse>(conn).unwrap().tokens.remove(0).secret_id;
        let conn = rig.call("Session.Open", &SessionOpenRequest { write: with(&narrow), ..Default::default() });
        let session = rig.answer(conn).unwrap();
        Fixture { rig, root, narrow, session }
    }

    /// Makes a call with a sequence number of the session.
    fn numbered<R: Msg>(&mut self, sequence: u64, method: &str, request: &impl Msg) -> Result<R, String> {
        let conn = self.rig.call(method, &stamped(&self.session, sequence, &request.to_bytes()));
        self.rig.answer(conn)
    }
}

#[test]
fn a_stored_conflict_is_not_shown_to_a_write_of_another_variable() {
    let mut fixture = Fixture::new();
    let narrow = fixture.narrow.clone();
    let conn = fixture.rig.call("Variables.Apply", &apply(&fixture.root, "set", "prod/db", "the-secret"));
    fixture.rig.answer::<Raw>(conn).unwrap();
    for (sequence, op) in [(1, "cas"), (2, "delete-cas")] {
        let conflict: Raw = fixture.numbered(sequence, "Variables.Apply", &apply(&narrow, op, "prod/db", "x")).unwrap();
        assert!(String::from_utf8_lossy(&conflict.0).contains("conflict-redacted"), "{op}");
        let other = fixture.numbered::<Raw>(sequence, "Variables.Apply", &apply(&narrow, "set", "own/x", "x"));
        assert!(other.unwrap_err().ends_with("was another one"), "{op}");
    }
}

#[test]
fn a_stored_deletion_does_not_confirm_a_write() {
    let mut fixture = Fixture::new();
    let root = fixture.root.clone();
    fixture.numbered::<Raw>(1, "Variables.Apply", &apply(&root, "delete", "own/x", "x")).unwrap();
    let other = fixture.numbered::<Raw>(1, "Variables.Apply", &apply(&root, "set", "own/y", "x"));
    assert!(other.unwrap_err().ends_with("was another one"));
}

#[test]
fn a_created_token_is_shown_again_only_to_a_management_token() {
    let mut fixture = Fixture::new();
    let (root, narrow) = (fixture.root.clone(), fixture.narrow.clone());
    let first: Raw = fixture.numbered(1, "ACL.UpsertTokens", &new_token(&root)).unwrap();
    assert_eq!(fixture.numbered(1, "ACL.UpsertTokens", &new_token(&root)), Ok(first));
    for token in [narrow.as_str(), ""] {
        let refusal = fixture.numbered::<Raw>(1, "ACL.UpsertTokens", &new_token(token)).unwrap_err();
        assert!(refusal.starts_with(OUTCOME_UNKNOWN), "{refusal}");
        let refusal = fixture.numbered::<Raw>(1, "ACL.UpsertTokens", &too_many_tokens(token)).unwrap_err();
        assert!(refusal.ends_with("was another one"), "{refusal}");
        let refusal = fixture.numbered::<Raw>(1, "ACL.Bootstrap", &WriteOnly { write: with(token) }).unwrap_err();
        assert!(refusal.ends_with("was another one"), "{refusal}");
    }
}

#[test]
fn a_one_time_token_is_shown_again_only_to_its_own_token() {
    let mut fixture = Fixture::new();
    let [root, narrow] = [&fixture.root, &fixture.narrow].map(|token| WriteOnly { write: with(token) });
    let mut make = |request| fixture.numbered::<OneTimeTokenUpsertResponse>(1, "ACL.UpsertOneTimeToken", request);
    let first = make(&root).unwrap();
    assert_eq!(make(&root), Ok(first));
    assert!(make(&narrow).unwrap_err().starts_with(OUTCOME_UNKNOWN));
}
