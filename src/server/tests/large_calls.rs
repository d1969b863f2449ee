//! Tests that large requests, reads and replies are handled on the handler pool, and small ones on the event loop.

use std::collections::BTreeMap;

use super::rig::{self, Rig, large_registration, node_id, query_options, settings};
use crate::api;
use crate::base::id::ConnId;
use crate::server::io::{Input, Settings, Work};
use crate::state::State;
use crate::wire::body::acl::{AclPolicy, AclPolicySpecificRequest, AclPolicyUpsertRequest, AclToken};
use crate::wire::body::node_call::NodeSpecificRequest;
use crate::wire::body::query::{GenericRequest, GenericResponse, QueryOptions, WriteRequest};
use crate::wire::body::session::{SessionOpenRequest, SessionReply, WriteStamp};
use crate::wire::body::var::{TxnOp, TxnRequest, Variable, VariablesApplyRequest, VariablesApplyResponse};
use crate::wire::entry::Command;
use crate::wire::msgpack::{Encoder, Msg, Raw};
use crate::wire::patch::{Patch, patched};
use crate::wire::rpc::RequestHead;

/// The secret of the management token of [`with_acls`].
pub(super) const ROOT: &str = "00000000-0000-4000-8000-00000000aaaa";

/// Returns settings with the default limits on requests, and with an audit log.
pub(super) fn roomy() -> Settings {
    let mut settings = Settings { audit: true, ..settings() };
    let conn = &mut settings.conn;
    (conn.max_message_bytes, conn.max_partial_bytes, conn.http_max_body_bytes) = (16 << 20, 16 << 20, 16 << 20);
    settings
}

pub(super) fn with_settings(settings: Settings) -> Rig {
    Rig::with(settings, State::new(), BTreeMap::new())
}

pub(super) fn with_acls() -> Rig {
    with_acls_and(roomy())
}

pub(super) fn with_acls_and(settings: Settings) -> Rig {
    let mut rig = with_settings(settings.with(|it| it.acl_enabled = true));
    let token =
        AclToken { accessor_id: node_id(99), secret_id: ROOT.into(), kind: "management".into(), ..Default::default() };
    rig.apply_and_notify(Command::AclBootstrap { token: Box::new(token), reset_index: 0 });
    rig
}

/// Holds the jobs that `act` causes, runs them and all that follow, and returns their kinds.
pub(super) fn jobs_of<T>(rig: &mut Rig, act: impl FnOnce(&mut Rig) -> T) -> (Vec<&'static str>, T) {
    rig.held_jobs.get_or_insert_default();
    let (mut kinds, done) = (Vec::new(), act(rig));
    while rig.held_jobs.as_ref().is_some_and(|jobs| !jobs.is_empty()) {
        kinds.extend(rig.run_jobs().iter().map(|job| match job.work {
            Work::Parse(_) => "parse",
            Work::Call { .. } => "call",
            Work::Finish(_) => "finish",
            Work::Show { .. } => "show",
            _ => "other",
        }));
    }
    rig.held_jobs = None;
    (kinds, done)
}

fn call(rig: &mut Rig, method: &str, body: &impl Msg) -> (Vec<&'static str>, ConnId) {
    jobs_of(rig, |rig| rig.call(method, body))
}

fn write() -> WriteRequest {
    WriteRequest { auth_token: ROOT.to_owned(), ..rig::write() }
}

fn query() -> QueryOptions {
    QueryOptions { auth_token: ROOT.to_owned(), ..query_options() }
}

fn variable(path: String, bytes: usize) -> Option<Variable> {
    Some(Variable { path, items: Some([("k".to_owned(), "v".repeat(bytes))].into()), ..Variable::default() })
}

fn txn(op: &str, count: usize, bytes: usize) -> TxnRequest {
    let op = |nth| TxnOp { op: op.to_owned(), var: variable(format!("v{nth}"), bytes), ..TxnOp::default() };
    TxnRequest { ops: (0..count).map(op).collect(), write: write(), ..TxnRequest::default() }
}

fn apply(op: &str, bytes: usize) -> VariablesApplyRequest {
    VariablesApplyRequest {
        op: op.to_owned(),
        var: variable("a".to_owned(), bytes),
        write: write(),
        ..Default::default()
    }
}

#[test]
fn the_size_of_a_request_decides_where_it_runs() {
    let mut rig = with_settings(roomy());
    for (count, bytes, expected) in [(2, 100, &[][..]), (1, 60_000, &["call"]), (64, 60_000, &["parse", "call"])] {
        let (jobs, conn) = call(&mut rig, "Holdfast.VariablesTxn", &txn("set", count, bytes));
        assert_eq!(jobs, expected);
        assert!(rig.answer::<GenericResponse>(conn).unwrap().meta.index > 0);
        let line = rig.audited.pop().unwrap();
        assert!(line.contains(&format!("\"v{}\"]", count - 1)) && line.contains("\"result\":\"ok\""), "{line}");
    }
}

#[test]
fn no_method_decodes_a_large_request_on_the_loop() {
    let mut rig = with_acls();
    let padded = GenericRequest { query: QueryOptions { next_token: "n".repeat(20_000), ..query() } };
    for method in api::method_names() {
        let (jobs, conn) = call(&mut rig, method, &padded);
        assert_eq!(jobs.first(), Some(&"call"), "{method}");
        // These two wait for files, which the rig does not have.
        let waits = ["Holdfast.Reload", "Holdfast.SecretRotate"].contains(&method);
        assert!(!rig.received(conn).is_empty() || waits, "{method}");
    }
}

#[test]
fn a_small_request_for_large_data_runs_on_the_pool() {
    let mut rig = with_acls();
    let get_node = NodeSpecificRequest { node_id: node_id(1), query: query(), ..Default::default() };
    let get_policy = AclPolicySpecificRequest { name: "p".to_owned(), query: query() };
    for (paths, expected) in [(3_000, &["call"][..]), (1, &[])] {
        let rules: String = (0..paths).map(|n| format!("path \"p{n}\" {{ capabilities = [\"read\"] }}\n")).collect();
        let rules = format!("namespace \"default\" {{ variables {{\n{rules}}} }}");
        let policies = vec![AclPolicy { name: "p".to_owned(), rules, ..AclPolicy::default() }];
        let (jobs, conn) = call(&mut rig, "ACL.UpsertPolicies", &AclPolicyUpsertRequest { policies, write: write() });
        assert_eq!((jobs, rig.answer::<Raw>(conn).err()), (vec!["call"], None));
        assert_eq!(call(&mut rig, "ACL.GetPolicy", &get_policy).0, expected);
    }
    for (bytes, expected) in [(10, &[][..]), (2 << 20, &["call"])] {
        // The handler refuses so large a node, but one may have been stored by version 0.1.0.
        rig.apply_and_notify(Command::NodeRegister { node: large_registration(1, &"n".repeat(bytes)).node.raw });
        assert_eq!(call(&mut rig, "Node.GetNode", &get_node).0, expected);
        assert_eq!(call(&mut rig, "Node.List", &GenericRequest { query: query() }).0, expected);
    }
}

#[test]
fn large_conflicts_are_decrypted_on_the_pool_unless_it_is_full() {
    let mut rig = with_settings(roomy());
    rig.call("Holdfast.VariablesTxn", &txn("set", 20, 60_000));
    let (jobs, conn) = call(&mut rig, "Holdfast.VariablesTxn", &txn("cas", 20, 1));
    assert_eq!(jobs, ["finish"]);
    assert!(rig.received(conn).len() > 1_200_000);
    rig.runs = false;
    let conn = rig.call("Holdfast.VariablesTxn", &txn("cas", 20, 1));
    assert!(rig.received(conn).len() > 1_200_000);
}

#[test]
fn a_large_write_is_applied_once_and_answered_again_on_the_pool() {
    let mut rig = with_settings(roomy());
    let conn = rig.call("Session.Open", &SessionOpenRequest { write: write(), ..SessionOpenRequest::default() });
    let session: SessionReply = rig.answer(conn).unwrap();
    let stamp = WriteStamp { id: session.id, key: session.key, sequence: 1, acknowledged_below: 1 };
    let body = |resent| {
        let patch = Patch { stamp: Some(&stamp), resent, ..Patch::default() };
        Raw(patched(&txn("cas", 3, 60_000).to_bytes(), &patch).unwrap().into())
    };
    // Both attempts are on the pool at once.
    let before = rig.proposed.len();
    let (_, conns) =
        jobs_of(&mut rig, |rig| [false, false].map(|resent| rig.call("Holdfast.VariablesTxn", &body(resent))));
    let first = rig.received(conns[0]);
    assert_eq!((rig.received(conns[1]), rig.proposed.len()), (first.clone(), before + 1));
    let (jobs, conn) = call(&mut rig, "Holdfast.VariablesTxn", &body(true));
    assert_eq!((jobs, rig.received(conn)), (vec!["parse", "finish"], first.clone()));
    rig.runs = false;
    let conn = rig.call("Holdfast.VariablesTxn", &body(true));
    assert_eq!(rig.received(conn), first, "a full pool must not turn an applied write into a refusal");
}

#[test]
fn calls_on_one_stream_are_answered_in_order() {
    let mut rig = with_settings(roomy());
    let head = |seq, method: &str| RequestHead { seq, service_method: method.to_owned() }.to_bytes();
    let calls =
        [head(1, "Holdfast.VariablesTxn"), txn("set", 3, 60_000).to_bytes(), head(2, "Status.Ping"), vec![0x80]];
    let conn = rig.dial(1);
    jobs_of(&mut rig, |rig| {
        calls.concat().chunks(50_000).for_each(|piece| rig.say(conn, piece));
        assert!(rig.received(conn).is_empty());
    });
    let received = String::from_utf8_lossy(&rig.received(conn)).into_owned();
    assert!(received.find("VariablesTxn").unwrap() < received.find("Status.Ping").unwrap());
}

#[test]
fn the_write_of_a_caller_that_has_gone_is_dropped() {
    let mut rig = with_settings(roomy());
    let before = rig.proposed.len();
    for count in [1, 3] {
        jobs_of(&mut rig, |rig| {
            let conn = rig.call("Holdfast.VariablesTxn", &txn("set", count, 60_000));
            rig.feed(Input::Failed { conn, error: "reset".to_owned() });
        });
        assert_eq!((rig.proposed.len(), rig.server.calls.len()), (before, 0));
    }
}

#[test]
fn a_large_waiter_queues_if_the_lock_was_taken_while_its_handler_ran() {
    let mut rig = with_settings(roomy());
    rig.held_jobs = Some(Vec::new());
    rig.call("Variables.Apply", &VariablesApplyRequest { wait_time: 60_000_000_000, ..apply("lock-acquire", 20_000) });
    let job = rig.held_jobs.take().unwrap().pop().unwrap();
    let outcome = crate::server::calls::run::run_job(&job, &rig.current_state.load());
    let holder = rig.call("Variables.Apply", &apply("lock-acquire", 1));
    assert_eq!(rig.answer::<VariablesApplyResponse>(holder).unwrap().result, "ok");
    let before = rig.proposed.len();
    rig.feed(Input::Ran { job: job.id, outcome });
    assert_eq!((rig.proposed.len(), rig.server.lock_queue.len()), (before, 1));
}

#[test]
fn requests_that_would_occupy_the_loop_are_refused_or_cut_short() {
    let mut rig = with_settings(roomy());
    let (mut values, mut fields) = (Encoder::new(), Encoder::new());
    values.raw(b"\x81\xa1x");
    values.array(1_000_000);
    values.raw(&vec![0xc0; 1_000_000]);
    fields.map(70_000);
    fields.raw(&vec![0xa0; 140_000]);
    for (body, text) in [(values, "1000000 is the limit"), (fields, "a request may have 1000")] {
        let conn = rig.call("Variables.Apply", &Raw(body.out.into()));
        let error = rig.answer::<Raw>(conn).unwrap_err();
        assert!(error.starts_with("RPC Error:: 400,too many ") && error.ends_with(text), "{error}");
    }
    let query = QueryOptions { min_query_index: 1 << 40, prefix: "p".repeat(300_000), ..query() };
    let conn = rig.call("Variables.List", &GenericRequest { query: query.clone() });
    assert!(rig.answer::<Raw>(conn).is_ok(), "it does not block");
    let unknown = NodeSpecificRequest { node_id: "é".repeat(100_000), query, ..Default::default() };
    let conn = rig.call("NodeMeta.Read", &unknown);
    let error = rig.answer::<Raw>(conn).unwrap_err();
    assert!(error.starts_with("Unknown node é") && error.len() < 17_000);
}

#[test]
fn item_limit_error_states_the_actual_limit() {
    let mut rig = with_settings(roomy());
    let mut send = |count: usize, value_bytes: usize| {
        let mut request = txn("set", 64, 0);
        for var in request.ops.iter_mut().filter_map(|op| op.var.as_mut()) {
            var.items = Some((0..count).map(|nth| (format!("{nth:03}"), "v".repeat(value_bytes))).collect());
        }
        let conn = rig.call("Holdfast.VariablesTxn", &request);
        rig.answer::<Raw>(conn).err()
    };
    // 64 x 262 items of 4 bytes are just within 14000 + bytes / 24. Items of 24 bytes pay for themselves.
    assert_eq!((send(262, 1), send(900, 21)), (None, None));
    let error = send(300, 1).unwrap();
    assert!(error.starts_with("RPC Error:: 400,too many items: a request may have about 14000 items"), "{error}");
}
