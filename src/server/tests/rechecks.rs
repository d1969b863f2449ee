//! Tests that monitors, parked queries and the connections of replaced hosts end when they lose their permission.

mod wakeups;

use super::rig::{Rig, START, node_id, query_options, registration, settings};
use crate::api::{ProvenNode, Request};
use crate::base::id::ConnId;
use crate::base::time::WallTime;
use crate::server::calls::handlers::own_caller;
use crate::server::calls::run::run_job;
use crate::server::io::Input;
use crate::state::State;
use crate::wire::body::acl::{AclPolicy, AclToken};
use crate::wire::body::agent::MonitorRequest;
use crate::wire::body::node_call::{NodeListRequest, NodeListResponse};
use crate::wire::body::query::{GenericRequest, QueryOptions};
use crate::wire::entry::Command;
use crate::wire::entry::var::{VarApply, VarOp, VarOpKind};
use crate::wire::msgpack::{Msg, Raw};

const SECRET: &str = "5ec0de00-0000-4000-8000-000000000001";
const ACCESSOR: &str = "acce5500-0000-4000-8000-000000000001";

/// A server with ACLs, and a token that may read nodes and logs.
fn rig() -> Rig {
    let mut settings = settings();
    settings.acl_enabled = true;
    let mut rig = Rig::with(settings, State::new(), Default::default());
    allow(&mut rig, "agent {\n policy = \"read\"\n}\nnode {\n policy = \"read\"\n}\n");
    let token = AclToken {
        accessor_id: ACCESSOR.to_owned(),
        secret_id: SECRET.to_owned(),
        name: "reader".to_owned(),
        kind: "client".to_owned(),
        policies: Some(vec!["p".to_owned()]),
        ..AclToken::default()
    };
    rig.apply_and_notify(Command::AclUpsertTokens { tokens: vec![token] });
    rig
}

fn allow(rig: &mut Rig, rules: &str) {
    let policy = AclPolicy { name: "p".to_owned(), rules: rules.to_owned(), ..AclPolicy::default() };
    rig.apply_and_notify(Command::AclUpsertPolicies { policies: vec![policy] });
}

fn query() -> QueryOptions {
    QueryOptions { auth_token: SECRET.to_owned(), ..query_options() }
}

fn is_denied(rig: &mut Rig, conn: ConnId) -> bool {
    String::from_utf8_lossy(&rig.received(conn)).contains("Permission denied")
}

#[test]
fn monitor_ends_when_its_permission_is_revoked() {
    let gone = Command::AclDeleteTokens { accessor_ids: vec![ACCESSOR.to_owned()] };
    for change in [Some(gone), None] {
        let mut rig = rig();
        let conn = rig.stream("Agent.Monitor", &MonitorRequest { query: query(), ..MonitorRequest::default() });
        allow(&mut rig, "agent {\n policy = \"read\"\n}\n");
        assert!(!is_denied(&mut rig, conn) && rig.server.streams.monitor_level.is_some(), "it goes on");
        match change {
            Some(gone) => rig.apply_and_notify(gone),
            None => allow(&mut rig, ""),
        }
        assert!(is_denied(&mut rig, conn) && rig.server.streams.monitor_level.is_none());
    }
}

#[test]
fn monitor_ends_if_its_permission_was_revoked_while_its_handler_ran() {
    let mut rig = rig();
    rig.held_jobs = Some(Vec::new());
    let conn = rig.stream("Agent.Monitor", &MonitorRequest { query: query(), ..MonitorRequest::default() });
    let job = rig.held_jobs.take().unwrap().pop().unwrap();
    let outcome = run_job(&job, &rig.current_state.load());
    allow(&mut rig, "");
    rig.feed(Input::Ran { job: job.id, outcome });
    assert!(is_denied(&mut rig, conn) && rig.server.streams.monitor_level.is_none());
}

#[test]
fn export_of_keys_goes_on_with_any_valid_token() {
    let (rig, caller) = (rig(), own_caller());
    let method = crate::api::streaming_method("Holdfast.KVExport").unwrap();
    let goes_on = |secret: &str| {
        let body = GenericRequest { query: QueryOptions { auth_token: secret.to_owned(), ..query() } }.to_shared();
        let request = Request { method: method.name, body: &body, base: 0, caller: &caller, last_run: true };
        (method.may_go_on)(&request, &rig.current_state.load(), &rig.server.ctx)
    };
    assert_eq!([SECRET, "", "anonymous", "unknown"].map(goes_on), [true, true, true, false]);
}

#[test]
fn export_ends_when_its_policy_changes() {
    for (policy, ends) in [("p", true), ("unrelated", false)] {
        let mut rig = rig();
        allow(&mut rig, r#"namespace "default" { variables { path "*" { capabilities = ["list", "read"] } } }"#);
        let op = |nth: u32| VarOp {
            kind: VarOpKind::Set,
            namespace: "default".into(),
            path: nth.to_string().into(),
            ..VarOp::default()
        };
        rig.apply_and_notify(Command::VarApply(VarApply { ops: (0..300).map(op).collect() }));
        rig.held_jobs = Some(Vec::new());
        rig.stream("Holdfast.VariablesExport", &GenericRequest { query: query() });
        rig.run_jobs();
        let policy = AclPolicy { name: policy.to_owned(), ..AclPolicy::default() };
        rig.apply_and_notify(Command::AclUpsertPolicies { policies: vec![policy] });
        assert_eq!(rig.server.streams.large_saves(), usize::from(!ends));
    }
}

#[test]
fn parked_query_ends_when_its_permission_is_revoked() {
    let mut rig = rig();
    let ask = QueryOptions { min_query_index: 1 << 40, ..query() };
    let conn = rig.call("Node.List", &NodeListRequest { query: ask, ..NodeListRequest::default() });
    allow(&mut rig, "node {\n policy = \"write\"\n}\n");
    assert!(rig.received(conn).is_empty() && rig.server.parking.parked.waiters() == 1, "it waits on");
    allow(&mut rig, "");
    assert_eq!(rig.answer::<NodeListResponse>(conn).unwrap_err(), "Permission denied");
}

/// Gives the token an expiration time `seconds` from now, and returns a query that is parked with it.
fn park_until_expiry(rig: &mut Rig, seconds: i64) -> ConnId {
    let known = rig.current_state.load().tokens_from("").next().unwrap().body.clone();
    rig.apply_and_notify(Command::AclDeleteTokens { accessor_ids: vec![ACCESSOR.to_owned()] });
    let expiration_time =
        Some(crate::wire::body::node::go_time(rig.server.ctx.wall.unix_nanos() + seconds * 1_000_000_000));
    rig.apply_and_notify(Command::AclUpsertTokens { tokens: vec![AclToken { expiration_time, ..known }] });
    let query = QueryOptions { min_query_index: 1 << 40, allow_stale: true, ..query() };
    rig.call("Node.List", &NodeListRequest { query, ..NodeListRequest::default() })
}

#[test]
fn a_query_ends_with_its_token_although_the_deletion_is_deferred() {
    let mut rig = rig();
    let conn = park_until_expiry(&mut rig, 10);
    // The calendar has just been corrected from a year behind.
    rig.apply_and_notify(Command::CalendarSet { offset: -365 * 86_400 * 1_000_000_000 });
    rig.apply_and_notify(Command::CalendarSet { offset: 0 });
    rig.wait(std::time::Duration::from_secs(9));
    assert!(rig.received(conn).is_empty());
    rig.wait(std::time::Duration::from_secs(100));
    assert_eq!(rig.answer::<NodeListResponse>(conn).unwrap_err(), "Permission denied");
    assert!(rig.proposed.iter().all(|command| !matches!(command, Command::AclExpireTokens { .. })));
}

#[test]
fn deletions_of_tokens_back_off_while_log_time_lags() {
    let mut rig = rig();
    park_until_expiry(&mut rig, 10);
    rig.log_lag = std::time::Duration::from_secs(500);
    rig.wait(std::time::Duration::from_secs(600));
    let tries = rig.proposed.iter().filter(|command| matches!(command, Command::AclExpireTokens { .. })).count();
    assert!((2..20).contains(&tries) && rig.current_state.load().tokens_from("").count() == 0, "{tries}");
}

#[test]
fn expired_tokens_of_both_tables_are_deleted() {
    use crate::wire::entry::consul_acl::{ConsulAclChanges, ConsulToken};

    let mut rig = rig();
    park_until_expiry(&mut rig, 10);
    let due = rig.current_state.load().next_token_expiry().unwrap();
    let token = |(name, expires_unix_nanos): (&str, i64)| ConsulToken {
        accessor_id: name.to_owned(),
        secret_id: format!("secret of {name}"),
        expires_unix_nanos,
        ..ConsulToken::default()
    };
    let tokens = [("early", due - 1), ("late", due + 1), ("lasting", 0)].map(token).into();
    let changes = Box::new(ConsulAclChanges { tokens, ..ConsulAclChanges::default() });
    rig.apply_and_notify(Command::ConsulAclWrite { changes, must_exist: None });
    rig.wait(std::time::Duration::from_secs(60));
    let state = rig.current_state.load();
    assert_eq!((state.next_token_expiry(), state.consul_acl().views_from("").count()), (None, 1));
}

#[test]
fn node_connection_is_unbound_when_another_machine_takes_the_id() {
    let mut rig = Rig::new();
    let id = node_id(1);
    let register = |secret: &str| {
        let mut bytes = registration(1, "n1").node.raw.0.to_vec();
        // The node's SecretID is the last text of this form.
        let at = bytes.windows(36).rposition(|part| part == id.as_bytes()).unwrap();
        bytes[at..at + 36].copy_from_slice(secret.as_bytes());
        Command::NodeRegister { node: Raw(bytes.into()) }
    };
    let other = "5ec0de00-0000-4000-8000-000000000009";
    rig.apply_and_notify(register(&id));
    let conn = rig.dial(6);
    let proven = ProvenNode::of(rig.current_state.load().node(&id).unwrap());
    rig.server.conns.prove_node(conn, proven);
    rig.server.conns.bind_node(conn, &id.as_str().into(), WallTime::from_unix_nanos(START));
    rig.apply_and_notify(register(&id));
    assert_eq!(rig.server.conns.nodes.of(&id).count(), 1, "registered again by the same machine");
    rig.apply_and_notify(Command::NodeDeregister { node_ids: vec![id.clone()] });
    assert_eq!(rig.server.conns.nodes.of(&id).count(), 0);
    // A purge and a registration that come together.
    rig.apply_and_notify(register(&id));
    rig.server.conns.bind_node(conn, &id.as_str().into(), WallTime::from_unix_nanos(START));
    assert_eq!(rig.server.conns.nodes.of(&id).count(), 1);
    rig.apply(Command::NodeDeregister { node_ids: vec![id.clone()] });
    rig.apply_and_notify(register(other));
    assert_eq!(rig.server.conns.nodes.of(&id).count(), 0);
}
