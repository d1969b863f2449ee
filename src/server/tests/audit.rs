//! Tests of what a whole server writes to the audit log.

use std::time::Duration;

use serde_json::{Value, json};

use super::large_bodies::{request, response};
use super::rig::{Rig, settings};
use super::sessions::{manager, stamped};
use super::stored_secrets::learn_members;
use crate::base::id::ConnId;
use crate::server::io::{Input, Listener, Settings};
use crate::state::State;
use crate::wire::body::acl::{AclPolicy, AclPolicyUpsertRequest, AclToken, AclTokenUpsertRequest};
use crate::wire::body::kv::{KvListRequest, KvOperation, KvWriteRequest};
use crate::wire::body::query::{QueryOptions, WriteRequest};
use crate::wire::body::session::{SessionOpenRequest, SessionReply};
use crate::wire::body::var::{Variable, VariablesApplyRequest};
use crate::wire::msgpack::{Decoder, Msg, Raw, owned};
use crate::wire::rpc::RequestHead;

fn audited() -> (Rig, String) {
    let mut rig = Rig::with(
        Settings { audit: true, ..settings() }.with(|it| it.acl_enabled = true),
        State::new(),
        Default::default(),
    );
    let (_, root) = manager(&mut rig);
    (rig, root)
}

fn last_line(rig: &Rig) -> Value {
    serde_json::from_str(rig.audited.last().unwrap()).unwrap()
}

#[test]
fn a_reload_by_signal_is_audited() {
    let (mut rig, _) = audited();
    rig.feed(Input::ReloadEnded(Ok(Vec::new())));
    let line = last_line(&rig);
    assert_eq!([&line["method"], &line["via"], &line["result"]], ["Holdfast.Reload", "signal", "ok"]);
}

#[test]
fn an_applied_write_names_every_object_and_a_refused_one_only_the_first() {
    let (mut rig, root) = audited();
    let rules = "node { policy = \"read\" }";
    let policy = |nth| AclPolicy { name: format!("p{nth}"), rules: rules.to_owned(), ..AclPolicy::default() };
    for (auth_token, expected) in [(root, (100, None)), (String::new(), (64, Some(36)))] {
        let write = WriteRequest { region: "global".to_owned(), auth_token, ..WriteRequest::default() };
        rig.call("ACL.UpsertPolicies", &AclPolicyUpsertRequest { policies: (0..100).map(policy).collect(), write });
        let line = last_line(&rig);
        assert_eq!((line["objects"].as_array().unwrap().len(), line["more_objects"].as_u64()), expected);
    }
}

#[test]
fn a_new_token_and_a_new_key_are_named_by_their_ids() {
    let (mut rig, root) = audited();
    let conn = rig.dial_http();
    rig.say(conn, request("POST /v1/acl/token", &root, r#"{"Type":"management"}"#).as_bytes());
    let token: Value = serde_json::from_str(&response(&mut rig, conn).1).unwrap();
    assert_eq!(last_line(&rig)["ids"], json!([token["AccessorID"]]));
    rig.say(conn, request("PUT /v1/operator/keyring/rotate", &root, "").as_bytes());
    assert_eq!(last_line(&rig)["ids"], json!([rig.newest()]));
    assert!(last_line(&rig)["index"].as_u64() > token["CreateIndex"].as_u64());
}

#[test]
fn audit_names_the_written_objects_despite_other_request_fields() {
    let (mut rig, root) = audited();
    let conn = rig.dial_http();
    rig.say(conn, request("PUT /v1/namespace/prod", &root, r#"{"Name":"prod"}"#).as_bytes());
    let set = |namespace: &str, path: &str| {
        let items = Some([("k".to_owned(), "v".to_owned())].into());
        let var = Variable { namespace: namespace.to_owned(), path: path.to_owned(), items, ..Variable::default() };
        let write = WriteRequest { region: "global".to_owned(), auth_token: root.clone(), ..WriteRequest::default() };
        VariablesApplyRequest { op: "set".to_owned(), var: Some(var), write, ..Default::default() }.to_bytes()
    };
    let body = set("prod", "db");
    let mut fields = Decoder::new(&body);
    let count = fields.map().unwrap().unwrap();
    let padded = owned(|e| {
        e.map(count + 1);
        e.str("Names");
        vec!["decoy".to_owned(); 100].encode(e);
        e.raw(&body[fields.position()..]);
    });
    rig.call("Variables.Apply", &Raw(padded.into()));
    let line = last_line(&rig);
    assert_eq!(
        [&line["namespace"], &line["objects"], &line["more_objects"]],
        [&json!("prod"), &json!(["db"]), &Value::Null]
    );

    let op = |namespace, path| json!({ "Op": "set", "Var": { "Namespace": namespace, "Path": path, "Items": { "k": "v" } } });
    let ops = json!({ "Ops": [op("prod", "db"), op("default", "x")] });
    let conn = rig.dial_http();
    rig.say(conn, request("PUT /v1/holdfast/txn", &root, &ops.to_string()).as_bytes());
    assert_eq!(response(&mut rig, conn).0, 200);
    let line = last_line(&rig);
    assert_eq!([&line["namespace"], &line["objects"]], [&json!("*"), &json!(["prod:db", "default:x"])]);
}

#[test]
fn a_join_and_a_forced_leave_name_their_target() {
    let (mut rig, root) = audited();
    for (line, target) in [("PUT /v1/agent/join?address=b:1", "b:1"), ("PUT /v1/agent/force-leave?node=b", "b")] {
        let conn = rig.dial_http();
        rig.say(conn, request(line, &root, "").as_bytes());
        assert_eq!(last_line(&rig)["objects"], json!([target]));
        assert_eq!(last_line(&rig)["result"], "ignored");
    }
}

#[test]
fn a_forced_leave_of_a_member_is_refused() {
    let (mut rig, root) = audited();
    learn_members(&mut rig);
    let (conn, line) = (rig.dial_http(), format!("PUT /v1/agent/force-leave?node={}.global", rig.server.settings.name));
    rig.say(conn, request(&line, &root, "").as_bytes());
    let (status, text) = response(&mut rig, conn);
    assert!(status == 400 && text.contains("remove-peer"), "{status} {text}");
    assert_eq!(last_line(&rig)["result"], "refused");
}

#[test]
fn a_list_that_may_show_lock_ids_is_recorded() {
    let (mut rig, root) = audited();
    let mut lines_of = |line: &str, token: &str| {
        let conn = rig.dial_http();
        rig.audited.clear();
        rig.say(conn, request(line, token, "{}").as_bytes());
        assert_eq!(response(&mut rig, conn).0, 200, "{line}");
        rig.audited.len()
    };
    assert_eq!(lines_of("GET /v1/vars", &root), 0);
    lines_of("PUT /v1/var/held?lock-acquire", &root);
    assert_eq!([lines_of("GET /v1/vars", &root), lines_of("GET /v1/vars", "")], [1, 0]);
}

#[test]
fn a_recursive_read_of_values_is_recorded_and_a_list_of_keys_is_not() {
    let (mut rig, auth_token) = audited();
    for keys_only in [true, false] {
        rig.audited.clear();
        let (region, prefix, auth_token) = ("global".to_owned(), "app/".to_owned(), auth_token.clone());
        let query = QueryOptions { region, prefix, auth_token, ..QueryOptions::default() };
        rig.call("Holdfast.KVList", &KvListRequest { keys_only, query, ..KvListRequest::default() });
        assert_eq!(rig.audited.len(), usize::from(!keys_only));
    }
    assert_eq!(last_line(&rig)["objects"], json!(["app/"]));
}

#[test]
fn a_recursive_delete_names_its_keys() {
    let (mut rig, auth_token) = audited();
    learn_members(&mut rig);
    let mut objects_of = |verb: &str, key: &str| {
        let write = WriteRequest { region: "global".to_owned(), auth_token: auth_token.clone(), ..Default::default() };
        let ops = vec![KvOperation { verb: verb.to_owned(), key: key.to_owned(), ..KvOperation::default() }];
        rig.call("Holdfast.KVApply", &KvWriteRequest { ops, write });
        last_line(&rig)["objects"].clone()
    };
    for key in ["app/a", "app/b", "other"] {
        assert_eq!(objects_of("set", key), json!([key]));
    }
    assert_eq!(objects_of("delete-tree", "app/"), json!(["app/", "app/a", "app/b"]));
    assert_eq!(objects_of("delete-tree", ""), json!(["", "other"]));
}

#[test]
fn no_form_of_a_request_hides_its_caller() {
    let (mut rig, root) = audited();
    let accessor = rig.current_state.load().token_by_secret(&root).unwrap().body.accessor_id.clone();
    for decoy in ["Var", "Tokens", "Node"] {
        let body = owned(|e| {
            e.map(5);
            e.raw(b"\xa8KeysOnly\xc3");
            e.str(decoy);
            e.raw(b"\x81\x01\x01\xa8KeysOnly\xc2");
            ["Region", "global", "AuthToken", &root].into_iter().for_each(|text| e.str(text));
        });
        rig.audited.clear();
        rig.call("Holdfast.KVList", &Raw(body.into()));
        assert_eq!([&last_line(&rig)["accessor"], &last_line(&rig)["result"]], [&*accessor, "ok"], "{decoy}");
    }
    let conn = rig.call("Holdfast.Reload", &vec!["global".to_owned()]);
    assert!(rig.answer::<Raw>(conn).unwrap_err().contains("must be a map"));
}

#[test]
fn each_caller_of_a_shared_blocking_read_is_recorded_with_its_own_address() {
    let (mut rig, auth_token) = audited();
    let (region, min_query_index, max_query_time) = ("global".to_owned(), 1, 1_000_000_000);
    let query = QueryOptions { region, auth_token, min_query_index, max_query_time, ..QueryOptions::default() };
    let head = RequestHead { seq: 1, service_method: "Holdfast.KVList".to_owned() }.to_bytes();
    let bytes = [vec![1], head, KvListRequest { query, ..KvListRequest::default() }.to_bytes()].concat();
    let peers = ["192.0.2.1:1", "192.0.2.2:2"];
    for peer in peers {
        rig.conns += 1;
        let conn = ConnId(rig.conns);
        rig.feed(Input::Accepted { conn, listener: Listener::Rpc, peer: peer.parse().unwrap() });
        rig.say(conn, &bytes);
    }
    rig.audited.clear();
    rig.wait(Duration::from_secs(2));
    assert_eq!(peers.map(|peer| rig.audited.iter().filter(|line| line.contains(peer)).count()), [1, 1]);
}

/// Returns a server with a session, and the options of a management token's writes.
fn with_session() -> (Rig, SessionReply, WriteRequest) {
    let (mut rig, auth_token) = audited();
    learn_members(&mut rig);
    let write = WriteRequest { region: "global".to_owned(), auth_token, ..WriteRequest::default() };
    let conn = rig.call("Session.Open", &SessionOpenRequest { write: write.clone(), ..Default::default() });
    let session = rig.answer(conn).unwrap();
    (rig, session, write)
}

#[test]
fn a_retried_write_is_audited_in_case_the_first_leader_died() {
    let (mut rig, session, write) = with_session();
    let token = AclToken { name: "new".to_owned(), kind: "management".to_owned(), ..AclToken::default() };
    let tokens = AclTokenUpsertRequest { tokens: vec![token], write: write.clone() };
    let items = Some([("k".to_owned(), "v".to_owned())].into());
    let var = Variable { path: "app".to_owned(), items, ..Variable::default() };
    let variable = VariablesApplyRequest { op: "set".to_owned(), var: Some(var), write, ..Default::default() };
    for (sequence, method, body, own_field) in
        [(1, "ACL.UpsertTokens", tokens.to_bytes(), "ids"), (2, "Variables.Apply", variable.to_bytes(), "namespace")]
    {
        let [first, again] = [(); 2].map(|()| {
            rig.call(method, &stamped(&session, sequence, &body));
            last_line(&rig)
        });
        assert_eq!([&first["repeated"], &again["repeated"]], [&Value::Null, &json!(true)]);
        for field in ["method", "accessor", "objects", own_field, "result", "index"] {
            assert!(!first[field].is_null() && again[field] == first[field], "{field}: {first} {again}");
        }
    }
}

#[test]
fn another_write_with_a_used_number_is_never_audited_as_applied() {
    for (leaves, result) in [(true, "unknown"), (false, "refused")] {
        let (mut rig, session, write) = with_session();
        let [applied, other] = ["set", "delete-tree"].map(|verb| {
            let ops = vec![KvOperation { verb: verb.to_owned(), key: "prod/".to_owned(), ..KvOperation::default() }];
            stamped(&session, 1, &KvWriteRequest { ops, write: write.clone() }.to_bytes())
        });
        rig.call("Holdfast.KVApply", &applied);
        assert_eq!(last_line(&rig)["result"], "ok");
        rig.held_jobs = leaves.then(Vec::new);
        let conn = rig.call("Holdfast.KVApply", &other);
        rig.feed(Input::Failed { conn, error: "reset".to_owned() });
        let line = last_line(&rig);
        assert!(line["result"] == result && line["index"].is_null() && line["repeated"].is_null(), "{line}");
    }
}

fn enforced() -> Rig {
    let settings = Settings { audit: true, ..settings() }.with(|it| it.enforces_audit = true);
    let mut rig = Rig::with(settings, State::new(), Default::default());
    learn_members(&mut rig);
    rig
}

fn set_key(rig: &mut Rig, key: &str) -> ConnId {
    let ops = vec![KvOperation { verb: "set".to_owned(), key: key.to_owned(), ..KvOperation::default() }];
    rig.call("Holdfast.KVApply", &KvWriteRequest { ops, write: super::rig::write() })
}

#[test]
fn an_enforced_write_runs_only_after_the_sync_of_its_own_line() {
    let mut rig = enforced();
    let stored = |rig: &Rig| ["a", "b", "c"].map(|key| rig.current_state.load().kv(key).is_some());
    let conns = ["a", "b", "c"].map(|key| set_key(&mut rig, key));
    assert_eq!([&last_line(&rig)["result"], &last_line(&rig)["objects"][0]], ["received", "a"]);
    assert_eq!(stored(&rig), [false; 3]);
    rig.feed(Input::AuditSynced { ticket: 1, is_durable: true });
    assert_eq!(stored(&rig), [true, false, false]);
    rig.feed(Input::AuditSynced { ticket: 2, is_durable: false });
    assert_eq!(stored(&rig), [true, false, false]);
    let refused = conns.map(|conn| rig.answer::<Raw>(conn).is_err_and(|text| text.contains("audit.enforce")));
    assert_eq!(refused, [false, true, true]);
}

#[test]
fn a_late_sync_releases_neither_an_expired_call_nor_a_later_one() {
    let mut rig = enforced();
    let first = set_key(&mut rig, "a");
    rig.wait_in_steps(60, Duration::from_millis(100));
    assert!(rig.answer::<Raw>(first).is_err_and(|text| text.contains("audit.enforce")));
    let node = rig.call("Node.Register", &super::rig::registration(1, "web"));
    let list = rig.call("Holdfast.KVList", &KvListRequest { query: super::rig::query_options(), ..Default::default() });
    assert!(rig.answer::<Raw>(node).is_ok() && rig.answer::<Raw>(list).is_ok());
    set_key(&mut rig, "b");
    assert_eq!(last_line(&rig)["objects"][0], "b", "a sync that hangs must not delay the next one");
    for (ticket, expected) in [(1, [false, false]), (2, [false, true])] {
        rig.feed(Input::AuditSynced { ticket, is_durable: true });
        assert_eq!(["a", "b"].map(|key| rig.current_state.load().kv(key).is_some()), expected);
    }
}

#[test]
fn a_blocking_read_of_tokens_is_announced_once() {
    let (mut rig, auth_token) = audited();
    rig.server.settings.enforces_audit = true;
    let (min_query_index, max_query_time) = (rig.current_state.load().api_index().0, 1_000_000_000);
    let query = QueryOptions { auth_token, min_query_index, max_query_time, ..super::rig::query_options() };
    let conn = rig.call("ACL.GetTokens", &crate::wire::body::query::GenericRequest { query });
    assert_eq!(last_line(&rig)["result"], "received");
    rig.feed(Input::AuditSynced { ticket: 1, is_durable: true });
    assert!(rig.received(conn).is_empty());
    rig.wait_in_steps(20, Duration::from_millis(100));
    assert!(rig.answer::<Raw>(conn).is_ok());
}

#[test]
fn the_token_limits_the_objects_in_the_line_that_announces_a_call() {
    let (mut rig, root) = audited();
    let [accessor_id, secret_id] = [1, 2].map(|nth| format!("c11e0000-0000-4000-8000-00000000000{nth}"));
    let client =
        AclToken { accessor_id, secret_id: secret_id.clone(), kind: "client".to_owned(), ..Default::default() };
    rig.apply_and_notify(crate::wire::entry::Command::AclUpsertTokens { tokens: vec![client] });
    rig.server.settings.enforces_audit = true;
    let mut tickets = 1..;
    for (method, field) in [("ACL.GetTokens", "AccessorIDS"), ("ACL.DeleteTokens", "AccessorIDs")] {
        for ((token, expected), ticket) in [(&*root, 300), (&secret_id, 256), ("", 64)].into_iter().zip(&mut tickets) {
            let body = owned(|e| {
                e.map(3);
                ["Region", "global", "AuthToken", token, field].into_iter().for_each(|text| e.str(text));
                vec!["name".to_owned(); 300].encode(e);
            });
            rig.call(method, &Raw(body.into()));
            let line = last_line(&rig);
            assert_eq!((&line["result"], line["objects"].as_array().unwrap().len()), (&json!("received"), expected));
            rig.feed(Input::AuditSynced { ticket, is_durable: false });
        }
    }
}

#[test]
fn large_requests_are_announced_in_several_syncs() {
    let mut rig = enforced();
    rig.audited.clear();
    for _ in 0..20 {
        set_key(&mut rig, &"k".repeat(256 * 1024));
    }
    for (ticket, expected) in [(1, 17), (2, 20)] {
        rig.feed(Input::AuditSynced { ticket, is_durable: false });
        assert_eq!(rig.audited.iter().filter(|line| line.contains("received")).count(), expected);
    }
}

#[test]
fn a_transaction_that_only_reads_is_recorded_with_its_keys_and_does_not_wait() {
    let mut rig = enforced();
    let body = owned(|e| {
        e.map(2);
        ["Region", "global", "Ops"].into_iter().for_each(|text| e.str(text));
        vec![KvOperation { verb: "get-tree".to_owned(), key: "app/".to_owned(), ..KvOperation::default() }].encode(e);
    });
    let conn = rig.call("Holdfast.KVTxnRead", &Raw(body.into()));
    assert_eq!([&last_line(&rig)["result"], &last_line(&rig)["objects"][0]], ["ok", "app/"]);
    assert!(rig.answer::<Raw>(conn).is_ok());
}

fn save_snapshot(rig: &mut Rig, auth_token: String) -> ConnId {
    let query = QueryOptions { auth_token, allow_stale: true, ..super::rig::query_options() };
    let header = owned(|e| {
        e.map(1);
        e.str("Method");
        e.str("Operator.SnapshotSave");
    });
    let conn = rig.dial(5);
    rig.say(conn, &[header, crate::wire::body::query::GenericRequest { query }.to_bytes()].concat());
    conn
}

#[test]
fn refused_streams_and_calls_share_one_audit_line_in_ten_seconds() {
    let mut rig = enforced();
    let mut tickets = 1..;
    for expected in [1, 2] {
        for (is_stream, ticket) in [true, true, false].into_iter().zip(&mut tickets) {
            let conn = if is_stream { save_snapshot(&mut rig, String::new()) } else { set_key(&mut rig, "a") };
            rig.feed(Input::AuditSynced { ticket, is_durable: false });
            assert!(String::from_utf8_lossy(&rig.received(conn)).contains("audit.enforce"));
        }
        assert_eq!(rig.audited.iter().filter(|line| line.contains("audit.enforce")).count(), expected);
        rig.wait_in_steps(10, Duration::from_secs(1));
    }
}

#[test]
fn a_stream_that_is_denied_for_lack_of_a_certificate_is_audited() {
    let (mut rig, auth_token) = audited();
    rig.server.settings.certificates.requires_certificate = true;
    let conn = save_snapshot(&mut rig, auth_token);
    assert!(String::from_utf8_lossy(&rig.received(conn)).contains("Permission denied"));
    let line = last_line(&rig);
    assert_eq!([&line["method"], &line["result"]], ["Operator.SnapshotSave", "refused"]);
}

#[test]
fn a_snapshot_is_not_sent_if_its_token_is_deleted_during_the_wait() {
    for is_deleted in [false, true] {
        let (mut rig, auth_token) = audited();
        rig.server.settings.enforces_audit = true;
        let accessor = rig.current_state.load().token_by_secret(&auth_token).unwrap().body.accessor_id.clone();
        let conn = save_snapshot(&mut rig, auth_token);
        assert_eq!(last_line(&rig)["result"], "started");
        if is_deleted {
            rig.apply_and_notify(crate::wire::entry::Command::AclDeleteTokens { accessor_ids: vec![accessor] });
        }
        rig.feed(Input::AuditSynced { ticket: 1, is_durable: true });
        let text = String::from_utf8_lossy(&rig.received(conn)).into_owned();
        assert_eq!((text.contains("Permission denied"), text.contains("sha-256")), (is_deleted, !is_deleted));
    }
}
