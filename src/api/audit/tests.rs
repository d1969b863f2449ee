//! Tests of what the audit log records of a call.

use std::collections::BTreeMap;

use proptest::prelude::*;

use super::super::tests::{NODE, SECRET, World, proven};
use super::*;
use crate::api::outcome::Finish;
use crate::wire::body::acl::{AclPolicy, AclRole, AclToken};
use crate::wire::body::kv::KvOperation;
use crate::wire::body::namespace::Namespace;
use crate::wire::body::node_pool::NodePool;
use crate::wire::body::query::{WriteRequest, route_fields};
use crate::wire::body::service::PublishedService;
use crate::wire::body::session::{
    STAMP, SessionKey, SessionOpenRequest, SessionOutcomeRequest, SessionReply, SessionRequest, WriteStamp,
};
use crate::wire::body::var::{TxnOp, TxnRequest, Variable, VariableLock, VariablesApplyRequest};
use crate::wire::entry::Command;
use crate::wire::entry::catalog::{CatalogCheck, CatalogRegistration, CatalogStep};
use crate::wire::entry::session::SessionOpen;
use crate::wire::msgpack::{Encoder, Fields, Msg, owned};

const CLUSTER: &str = "c1u57e40-0000-4000-8000-000000000001";

const LOCK_ID: &str = "10c4ffff-0000-4000-8000-000000000001";
const ITEM: &str = "hunter2 is the password";
const BAD_TOKEN: &str = "badc0de0-0000-4000-8000-000000000001";

fn variable(path: &str) -> Variable {
    Variable {
        namespace: "prod".to_owned(),
        path: path.to_owned(),
        lock: Some(VariableLock { id: LOCK_ID.to_owned(), ..VariableLock::default() }),
        items: Some(BTreeMap::from([("password".to_owned(), ITEM.to_owned())])),
        ..Variable::default()
    }
}

fn of(world: &World, method: &str, body: &[u8]) -> Subject {
    subject(method, body, &world.state, &world.ctx, &world.caller)
}

// R8.15: who and what, and never a secret.
#[test]
fn a_write_names_its_variables_and_no_secret() {
    let world = World::with_node();
    let write = WriteRequest { auth_token: BAD_TOKEN.to_owned(), ..WriteRequest::default() };
    let request = VariablesApplyRequest {
        op: "lock-acquire".to_owned(),
        var: Some(variable("app/db")),
        write: write.clone(),
        ..VariablesApplyRequest::default()
    };
    let one = of(&world, "Variables.Apply", &request.to_bytes());
    assert_eq!((one.namespace.as_str(), one.operation.as_str()), ("prod", "lock-acquire"));
    assert_eq!((one.objects.as_slice(), one.accessor.as_str()), (&["app/db".to_owned()][..], "acls-disabled"));
    let error = format!("variable is locked by {LOCK_ID}, not for {BAD_TOKEN}");
    assert_eq!(one.without_secrets(&error), "variable is locked by <secret>, not for <secret>");

    let ops = (0..70).map(|n| TxnOp { op: "set".to_owned(), var: Some(variable(&format!("p{n}"))), fence: 0 });
    let request = TxnRequest { ops: ops.collect(), write, ..TxnRequest::default() };
    let many = of(&world, "Holdfast.VariablesTxn", &request.to_bytes());
    assert_eq!((many.objects.len(), many.more, many.objects[1].as_str()), (MAX_OBJECTS, 6, "p1"));
    for shown in [format!("{:?}", one.objects), format!("{:?}", many.objects)] {
        assert!(!shown.contains(ITEM) && !shown.contains(LOCK_ID) && !shown.contains(BAD_TOKEN));
    }
}

#[test]
fn audit_names_tokens_and_policies_without_their_secrets() {
    let world = World::new();
    let mut e = Encoder::new();
    e.map(2);
    e.str("Tokens");
    e.array(2);
    let token = |accessor: &str, name: &str| AclToken {
        accessor_id: accessor.to_owned(),
        secret_id: BAD_TOKEN.to_owned(),
        name: name.to_owned(),
        ..AclToken::default()
    };
    token("a1", "first").encode(&mut e);
    token("", "new").encode(&mut e);
    e.str("Policies");
    e.array(1);
    AclPolicy { name: "ops".to_owned(), rules: "secret".to_owned(), ..AclPolicy::default() }.encode(&mut e);
    let subject = of(&world, "ACL.UpsertTokens", &e.out);
    assert_eq!(subject.objects, ["a1", "new", "ops"]);
    assert_eq!(subject.without_secrets(&format!("no {BAD_TOKEN}")), "no <secret>");
}

#[test]
fn an_introduction_a_list_and_a_drain_say_what_they_concern() {
    let world = World::new();
    assert_eq!(of(&world, "ACL.CreateClientIntroductionToken", b"\x81\xa8NodeName\xa1n").objects, ["n"]);
    let mut subject = of(&world, "Variables.List", b"\x81\xa6Prefix\xa1p");
    assert_eq!([&subject.namespace, &subject.objects[0]], ["default", "p"]);
    for (strategy, operation) in [(Some(Default::default()), "enable"), (None, "disable")] {
        let (node_id, meta, accessor_id) = Default::default();
        let command = Command::NodeUpdateDrain { node_id, strategy, mark_eligible: false, meta, accessor_id };
        WrittenObjects::of(&command, &Finish::Nothing, &world.state).unwrap().replace_in(&mut subject);
        assert_eq!(subject.operation, operation);
    }
}

#[test]
fn a_batch_of_one_registration_names_its_checks() {
    let world = World::new();
    let checks = vec![CatalogCheck { id: "c".to_owned(), ..CatalogCheck::default() }];
    let new = CatalogRegistration { node: "n".to_owned(), checks, ..CatalogRegistration::default() };
    let steps = vec![CatalogStep { registration: Some(new), ..CatalogStep::default() }];
    let command = Command::CatalogBatch { steps, namespace: "default".into(), permitted: None };
    let mut subject = Subject::default();
    WrittenObjects::of(&command, &Finish::Nothing, &world.state).unwrap().replace_in(&mut subject);
    assert_eq!(subject.objects, ["n", "c"]);
}

#[test]
fn extra_fields_neither_hide_what_is_read_nor_inflate_an_error() {
    let body = owned(|e| {
        e.map(6);
        e.str("AccessorIDS");
        vec!["fetched".to_owned(); 70].encode(e);
        e.str("Tokens");
        vec![AclToken { name: "decoy".to_owned(), secret_id: "e".to_owned(), ..AclToken::default() }; 70].encode(e);
        ["Namespace", "dev", "Namespace", "real", "AccessorID", "read", "Var"].into_iter().for_each(|text| e.str(text));
        variable("decoy").encode(e);
    });
    let subject = of(&World::new(), "ACL.GetToken", &body);
    assert_eq!([&subject.namespace, &subject.objects[0]], ["real", "read"]);
    assert_eq!(subject.without_secrets("denied"), "d<secret>ni<secret>d");
    let count = |method| {
        let mut extract = Extract::of(method, &body);
        extract.truncate_for_success(method);
        extract.subject.objects.len()
    };
    assert_eq!(["ACL.GetTokens", "ACL.GetToken"].map(count), [141, MAX_OBJECTS]);
}

/// Encodes a request whose only field is a list of these encoded values.
fn with_list(key: &str, values: &[Vec<u8>]) -> Vec<u8> {
    owned(|e| {
        e.map(1);
        e.str(key);
        e.array(values.len());
        values.iter().for_each(|value| e.raw(value));
    })
}

/// Encodes a struct as the array of its values, which handlers accept in the place of a map.
fn as_array(value: &impl Msg) -> Vec<u8> {
    let bytes = value.to_bytes();
    let mut d = Decoder::new(&bytes);
    let count = d.map().unwrap().unwrap();
    owned(|e| {
        e.array(count);
        for _ in 0..count {
            d.skip().unwrap();
            e.raw(d.with_raw(Decoder::skip).unwrap().1);
        }
    })
}

#[test]
fn a_transaction_across_namespaces_names_the_namespace_of_each_variable() {
    for (of_request, of_ops, namespace, objects) in [
        ("", ["prod", "default"], "*", ["prod:p0", "default:p1"]),
        ("", ["prod", ""], "*", ["prod:p0", "default:p1"]),
        ("dev", ["", "prod"], "*", ["dev:p0", "prod:p1"]),
        ("dev", ["", "dev"], "dev", ["p0", "p1"]),
        ("dev", ["prod", "prod"], "prod", ["p0", "p1"]),
    ] {
        let op = |(nth, namespace): (usize, &str)| {
            let var = Variable { namespace: namespace.to_owned(), ..variable(&format!("p{nth}")) };
            TxnOp { var: Some(var), ..TxnOp::default() }
        };
        let write = WriteRequest { namespace: of_request.to_owned(), ..WriteRequest::default() };
        let request =
            TxnRequest { ops: of_ops.into_iter().enumerate().map(op).collect(), write, ..TxnRequest::default() };
        let subject = of(&World::new(), "Holdfast.VariablesTxn", &request.to_bytes());
        assert_eq!((subject.namespace.as_str(), subject.objects), (namespace, objects.map(str::to_owned).to_vec()));
    }
}

#[test]
fn a_struct_in_the_form_of_an_array_is_named_like_a_map() {
    let name = || "named".to_owned();
    let key_op = as_array(&KvOperation { verb: "get-tree".to_owned(), key: name(), ..KvOperation::default() });
    let token = AclToken { name: name(), secret_id: LOCK_ID.to_owned(), ..AclToken::default() };
    for (method, key, value) in [
        ("Holdfast.KVTxnRead", "Ops", key_op.clone()),
        ("Holdfast.KVApply", "Ops", key_op.clone()),
        ("Holdfast.KVTxn", "Ops", key_op.clone()),
        ("Holdfast.KVBatch", "Writes", key_op),
        ("Holdfast.VariablesTxn", "Ops", [&b"\x92\xa3set"[..], &as_array(&variable("named"))].concat()),
        ("ACL.UpsertTokens", "Tokens", as_array(&token)),
        ("ACL.UpsertPolicies", "Policies", as_array(&AclPolicy { name: name(), ..AclPolicy::default() })),
        ("ACL.UpsertRoles", "ACLRoles", as_array(&AclRole { name: name(), ..AclRole::default() })),
        ("Namespace.UpsertNamespaces", "Namespaces", as_array(&Namespace { name: name(), ..Namespace::default() })),
        ("NodePool.UpsertNodePools", "NodePools", as_array(&NodePool { name: name(), ..NodePool::default() })),
        ("Holdfast.ServicePublish", "Services", as_array(&PublishedService { name: name(), ..Default::default() })),
    ] {
        let subject = of(&World::new(), method, &with_list(key, &[value.clone(), value]));
        assert_eq!(subject.objects, ["named"; 2], "{method}");
        let has_secret = matches!(method, "ACL.UpsertTokens" | "Holdfast.VariablesTxn");
        assert_eq!(subject.without_secrets(LOCK_ID) == TAKEN_OUT, has_secret, "{method}");
    }
}

#[test]
fn neither_other_operations_nor_repeated_keys_hide_a_key_that_is_read() {
    let decoys = owned(|e| {
        e.map(300);
        ["Key", "decoy"].repeat(300).into_iter().for_each(|text| e.str(text));
    });
    let mut ops = vec![decoys; 127];
    ops.push(KvOperation { key: "secret/".to_owned(), ..KvOperation::default() }.to_bytes());
    let mut extract = Extract::of("Holdfast.KVTxnRead", &with_list("Ops", &ops));
    extract.truncate_for_success("Holdfast.KVTxnRead");
    assert_eq!((extract.subject.objects.get(127).map(String::as_str), extract.subject.more), (Some("secret/"), 0));
}

#[test]
fn the_empty_prefix_and_a_variable_with_a_malformed_lock_are_named() {
    let op = |verb: &str, key: &str| KvOperation { verb: verb.to_owned(), key: key.to_owned(), ..Default::default() };
    let body = with_list("Ops", &[op("get-tree", "").to_bytes(), op("get", "x").to_bytes()]);
    assert_eq!(of(&World::new(), "Holdfast.KVTxnRead", &body).objects, ["", "x"]);
    let subject = of(&World::new(), "Variables.Apply", b"\x81\xa3Var\x93\xa4prod\xa2db\xa1x");
    assert_eq!([&subject.namespace, &subject.objects[0]], ["prod", "db"]);
}

// The event loop copies the extract of a large request, and must not read its body.
#[test]
fn the_extract_of_a_large_request_is_small_and_suffices_for_a_client_token() {
    let mut world = World::new();
    std::sync::Arc::make_mut(&mut world.ctx.server).config.acl_enabled = true;
    let token = AclToken {
        accessor_id: NODE.to_owned(),
        secret_id: BAD_TOKEN.to_owned(),
        kind: "client".to_owned(),
        ..AclToken::default()
    };
    let mut extract = Extract::of("ACL.UpsertTokens", &with_list("Tokens", &vec![token.to_bytes(); 5_000]));
    assert_eq!(extract.subject.secrets.len(), MAX_SECRETS + 1);
    assert_eq!(extract.subject.without_secrets("denied"), TAKEN_OUT);

    world.write(Command::AclUpsertTokens { tokens: vec![token] });
    BAD_TOKEN.clone_into(&mut extract.token);
    extract.resize_for_announcement("ACL.UpsertTokens", b"", &world.state, &world.ctx);
    assert_eq!((extract.subject.objects.len(), extract.subject.more), (256, 5_000 - 256));
}

#[test]
fn a_node_is_known_by_its_secret_and_by_its_connection() {
    let mut world = World::with_node();
    let write = WriteRequest { auth_token: SECRET.to_owned(), ..WriteRequest::default() };
    let by_secret = of(&world, "Node.UpdateStatus", &write.to_bytes());
    assert_eq!((by_secret.node_id.as_deref(), by_secret.accessor.as_str()), (Some(NODE), ""));
    world.caller.proven_node = Some(proven(NODE, SECRET));
    let by_connection = of(&world, "Node.UpdateStatus", &WriteRequest::default().to_bytes());
    assert_eq!(by_connection.node_id.as_deref(), Some(NODE));
}

#[test]
fn caller_on_a_nodes_connection_is_not_audited_as_the_node() {
    let mut world = World::with_node();
    std::sync::Arc::make_mut(&mut world.ctx.server).config.acl_enabled = true;
    world.caller.proven_node = Some(proven(NODE, SECRET));
    for (token, accessor) in [("", "anonymous"), (BAD_TOKEN, "unknown"), ("rubbish", "unknown")] {
        let write = WriteRequest { auth_token: token.to_owned(), ..WriteRequest::default() };
        let subject = of(&world, "Node.UpdateDrain", &write.to_bytes());
        assert_eq!((subject.accessor.as_str(), subject.node_id), (accessor, None), "{token}");
    }
}

#[test]
fn a_token_is_known_by_its_accessor() {
    let mut world = World::new();
    let server = std::sync::Arc::make_mut(&mut world.ctx.server);
    server.config.acl_enabled = true;
    let anonymous = of(&world, "Variables.Read", &WriteRequest::default().to_bytes());
    assert_eq!(anonymous.accessor, "anonymous");
    let write = WriteRequest { auth_token: BAD_TOKEN.to_owned(), ..WriteRequest::default() };
    assert_eq!(of(&world, "Variables.Read", &write.to_bytes()).accessor, "unknown");
    let token = AclToken {
        accessor_id: "acce5500-0000-4000-8000-000000000001".to_owned(),
        secret_id: BAD_TOKEN.to_owned(),
        kind: "management".to_owned(),
        ..AclToken::default()
    };
    world.write(Command::AclUpsertTokens { tokens: vec![token] });
    assert_eq!(of(&world, "Variables.Read", &write.to_bytes()).accessor, "acce5500-0000-4000-8000-000000000001");
}

#[test]
fn refusals_map_to_fixed_reasons_and_error_text_is_capped() {
    for (text, reason) in [
        ("Permission denied", Some("permission denied")),
        ("RPC Error:: 403,Permission denied", Some("permission denied")),
        ("ACL token not found", Some("token not found")),
        ("rpc error: ACL token expired", Some("token expired")),
        ("No cluster leader", None),
        ("", None),
    ] {
        assert_eq!(denial_label(ErrorKind::of_foreign(text)), reason, "{text}");
    }
    let subject = Subject::default();
    assert_eq!(subject.without_secrets(&"\u{fc}".repeat(400)).len(), MAX_ERROR_BYTES);
}

// R8.15, R2.22: a session is named by its id, a client by its name; the key is nowhere, in whatever form.
#[test]
fn sessions_are_named_and_their_keys_are_not_shown() {
    let world = World::with_node();
    let key = SessionKey(b"0123456789abcdef".to_vec());
    let hidden = |text: &str| {
        let forms = ["0123456789abcdef", "30313233", "48, 49, 50", "MDEyMzQ1"];
        assert!(!forms.iter().any(|form| text.contains(form)) && !text.contains(CLUSTER), "{text}");
    };
    let open = SessionOpenRequest {
        name: "web".to_owned(),
        server_id: NODE.to_owned(),
        cluster_id: CLUSTER.to_owned(),
        ..SessionOpenRequest::default()
    };
    let about = SessionRequest { id: 77, key: key.clone(), ..SessionRequest::default() };
    let outcome = SessionOutcomeRequest { id: 78, key: key.clone(), sequence: 3, ..Default::default() };
    for (method, body, objects) in [
        ("Session.Open", open.to_bytes(), "web"),
        ("Session.KeepAlive", about.to_bytes(), "77"),
        ("Session.Close", about.to_bytes(), "77"),
        ("Session.Outcome", outcome.to_bytes(), "78"),
    ] {
        let subject = of(&world, method, &body);
        assert_eq!(subject.objects, [objects], "{method}");
        hidden(&format!("{subject:?}"));
    }
    // A number where others have a text, and a text where sessions have a number.
    assert!(of(&world, "Node.Deregister", &about.to_bytes()).objects.is_empty());
    let odd = of(&world, "Session.Close", b"\x82\xa2ID\xa10\xa4Name\xa1n");
    assert_eq!(odd.objects, ["n"]);

    let stamp = WriteStamp { id: 77, key: key.clone(), sequence: 1, acknowledged_below: 1 };
    let request = VariablesApplyRequest { op: "set".to_owned(), var: Some(variable("a")), ..Default::default() };
    let body = stamped(&stamp, &request);
    let subject = of(&world, "Variables.Apply", &body);
    assert_eq!(subject.objects, ["a"]);
    hidden(&format!("{subject:?}"));
    let opened = SessionOpen { key: key.clone(), ..SessionOpen::default() };
    let reply = SessionReply { key: key.clone(), ..SessionReply::default() };
    hidden(&format!("{stamp:?} {about:?} {outcome:?} {reply:?} {opened:?} {:?}", Command::SessionOpen(opened.clone())));
    hidden(&format!("{:?}", Finish::SessionOpen { key, ttl: 1 }));
    hidden(&format!("{:?}", route_fields(&body, 0)));
}

/// Encodes a write with a session stamp.
fn stamped(stamp: &WriteStamp, request: &VariablesApplyRequest) -> Vec<u8> {
    let mut e = Encoder::new();
    e.map(1 + VariablesApplyRequest::COUNT);
    e.str(STAMP);
    stamp.encode(&mut e);
    request.encode_fields(&mut e);
    e.out
}

proptest! {
    #[test]
    fn audit_subject_of_arbitrary_bytes_is_bounded(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
        let world = World::new();
        let subject = of(&world, "Node.EmitEvents", &bytes);
        prop_assert!(subject.objects.len() <= MAX_OBJECTS);
    }

    /// A request that is truncated anywhere yields the fields before the cut, and still no secret.
    #[test]
    fn a_broken_request_shows_no_secret(cut in 0usize..400) {
        let world = World::new();
        let request = VariablesApplyRequest {
            op: "set".to_owned(),
            var: Some(variable("app/db")),
            write: WriteRequest { auth_token: BAD_TOKEN.to_owned(), ..WriteRequest::default() },
            ..VariablesApplyRequest::default()
        };
        let bytes = request.to_bytes();
        let subject = of(&world, "Variables.Apply", bytes.get(..cut).unwrap_or(&bytes));
        let shown = format!("{:?} {} {}", subject.objects, subject.namespace, subject.operation);
        for secret in [LOCK_ID, ITEM, BAD_TOKEN] {
            prop_assert!(!shown.contains(secret));
        }
    }
}

#[test]
fn every_method_and_route_that_changes_something_is_recorded() {
    const READS: &str = "Get List Read Stat Health Members Peers Leader Ping Servers Conditions Connections AgentSelf \
        Host Checks WhoAmI Resolve Search Heard Holder Instances Summaries Outcome HasNodeConn Monitor Stream Logs \
        Top Catalog ACLSelf VariablesDeleted KVDeleted SilentNodes";
    let is_read = |name: &str| {
        let (_, verb) = name.split_once('.').unwrap();
        // A server only reads for Holdfast.AgentService. The node agent records the change.
        READS.split(' ').any(|word| verb.contains(word))
            || name == "Holdfast.KVHistory"
            || matches!(
                name,
                "Holdfast.Relay" | "Holdfast.KVSessionNode" | "Holdfast.AgentService" | "Holdfast.VariableHistory"
            )
    };
    let served =
        methods::rows().into_iter().filter(|row| !["not served", "nobody"].contains(&row.permission.notation()));
    let missing: Vec<&str> =
        served.map(|row| row.name).filter(|name| !records_success(name) && !is_read(name)).collect();
    assert_eq!(missing, [""; 0]);
    for name in ["ACL.GetToken", "ACL.GetTokens", "Operator.SnapshotSave", "Operator.SnapshotRestore"] {
        assert!(Recorded::of(name) != Recorded::NoOthers, "{name}");
    }
    let routes = include_str!("../../../tests/rights.txt").lines().map(|line| line.split_whitespace().collect());
    let changing = routes.filter(|words: &Vec<&str>| matches!(words.first(), Some(&("PUT" | "POST" | "DELETE"))));
    let called: Vec<&str> = changing.map(|words| words[2]).filter(|name| *name != "none").collect();
    let missing: Vec<&&str> = called.iter().filter(|name| !records_success(name) && !is_read(name)).collect();
    assert!(called.len() > 40 && missing.is_empty(), "{missing:?}");
}
