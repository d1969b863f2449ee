//! Tests that a change runs exactly the parked queries that it concerns.

use std::time::Duration;

use crate::api::event::RESUBSCRIBE;
use crate::base::id::ConnId;
use crate::base::metric::Id;
use crate::consensus::Notice;
use crate::server::calls::run::run_job;
use crate::server::io::Input;
use crate::server::tests::rig::{Rig, START, query_options, settings};
use crate::state::State;
use crate::wire::body::acl::{AclPolicy, AclPolicyLink, AclRole, AclRoleLink, AclToken};
use crate::wire::body::consul_acl::{ANONYMOUS_ACCESSOR, ConsulAuthMethod};
use crate::wire::body::event::EventStreamRequest;
use crate::wire::body::kv::{
    KvReadRequest, KvReadResponse, KvSessionNodeRequest, KvSessionReadRequest, KvSessionsResponse,
};
use crate::wire::body::query::QueryOptions;
use crate::wire::entry::Command;
use crate::wire::entry::consul_acl::{ConsulAclChanges, ConsulLink, ConsulPolicy, ConsulRole, ConsulToken};
use crate::wire::entry::kv::KvSessionSpec;

/// The secrets of callers that each have their permissions in another way. Each is also the name of the token's only
/// policy, and of its role if it has one.
const CALLERS: [&str; 7] = ["own", "own-by-role", "consul", "consul-by-role", "login", "brief", ""];
const OWN_RULES: &str = "node {\n policy = \"read\"\n}\n\
    namespace \"default\" {\n keys {\n path \"*\" {\n capabilities = [\"read\"]\n}\n}\n}\n";
const CONSUL_RULES: &str = "key_prefix \"\" { policy = \"read\" }";
const BRIEF_SECONDS: u32 = 30;

fn accessor(name: &str) -> String {
    if name.is_empty() { ANONYMOUS_ACCESSOR.to_owned() } else { format!("accessor of {name}") }
}

fn own_policy(name: &str, rules: &str) -> Command {
    let policy = AclPolicy { name: name.into(), rules: rules.into(), ..Default::default() };
    Command::AclUpsertPolicies { policies: vec![policy] }
}

fn own_role(id: &str, policy: &str) -> Command {
    let policies = Some(vec![AclPolicyLink { name: policy.into() }]);
    Command::AclUpsertRoles { roles: vec![AclRole { id: id.into(), name: id.into(), policies, ..Default::default() }] }
}

fn own_token(name: &str, policies: &[&str], roles: &[&str]) -> Command {
    let token = AclToken {
        accessor_id: accessor(name),
        secret_id: name.into(),
        kind: "client".into(),
        policies: Some(policies.iter().map(|name| (*name).to_owned()).collect()),
        roles: Some(roles.iter().map(|id| AclRoleLink { id: (*id).to_owned(), name: String::new() }).collect()),
        ..Default::default()
    };
    Command::AclUpsertTokens { tokens: vec![token] }
}

fn own_deletion(name: &str) -> Command {
    Command::AclDeleteTokens { accessor_ids: vec![accessor(name)] }
}

fn links(name: &str) -> Vec<ConsulLink> {
    vec![ConsulLink { id: format!("id-{name}"), ..Default::default() }]
}

fn policy(name: &str, rules: &str) -> ConsulPolicy {
    ConsulPolicy { id: format!("id-{name}"), name: format!("p-{name}"), rules: rules.into(), ..Default::default() }
}

fn role(name: &str, policy: &str) -> ConsulRole {
    ConsulRole { id: format!("id-{name}"), name: name.into(), policies: links(policy), ..Default::default() }
}

fn token(name: &str, policy: &str) -> ConsulToken {
    ConsulToken { accessor_id: accessor(name), secret_id: name.into(), policies: links(policy), ..Default::default() }
}

fn method(name: &str) -> ConsulAuthMethod {
    ConsulAuthMethod { name: name.into(), ..Default::default() }
}

fn consul(fill: impl FnOnce(&mut ConsulAclChanges)) -> Command {
    let mut changes = Box::<ConsulAclChanges>::default();
    fill(&mut changes);
    Command::ConsulAuthWrite { changes, must_exist: None }
}

fn login(name: &str) -> Command {
    let token = Box::new(ConsulToken { auth_method: "ci".into(), ..token(name, "login") });
    Command::ConsulLogin { token, method_index: u64::MAX }
}

fn with_callers() -> Rig {
    let mut settings = settings();
    settings.acl_enabled = true;
    let mut rig = Rig::with(settings, State::new(), Default::default());
    let of_consul = consul(|all| {
        all.policies = CALLERS[2..].iter().map(|name| policy(name, CONSUL_RULES)).collect();
        all.roles = vec![role("consul-by-role", "consul-by-role")];
        all.methods = vec![method("ci")];
        let by_role = ConsulToken { roles: links("consul-by-role"), ..token("consul-by-role", "none") };
        let expires_unix_nanos = START + i64::from(BRIEF_SECONDS) * 1_000_000_000;
        let brief = ConsulToken { expires_unix_nanos, ..token("brief", "brief") };
        all.tokens = vec![token("consul", "consul"), by_role, brief, token("", "")];
    });
    for command in [
        own_policy("own", OWN_RULES),
        own_policy("own-by-role", OWN_RULES),
        own_role("own-by-role", "own-by-role"),
        own_token("own", &["own"], &[]),
        own_token("own-by-role", &[], &["own-by-role"]),
        of_consul,
        login("login"),
    ] {
        runs_after(&mut rig, command);
    }
    rig
}

fn waiting(rig: &Rig, secret: &str) -> QueryOptions {
    let min_query_index = rig.current_state.load().api_index().0;
    QueryOptions { auth_token: secret.into(), min_query_index, ..query_options() }
}

fn park_all(rig: &mut Rig) -> [ConnId; CALLERS.len()] {
    let conns = CALLERS.map(|secret| {
        let query = waiting(rig, secret);
        rig.call("Holdfast.KVRead", &KvReadRequest { key: "k".into(), query, ..Default::default() })
    });
    assert_eq!(rig.server.parking.parked.waiters(), CALLERS.len());
    conns
}

fn runs(rig: &Rig) -> u64 {
    rig.server.outputs.metrics.counter(Id::RpcQuery)
}

/// Applies a command, and returns the number of queries that it makes run.
fn runs_after(rig: &mut Rig, command: Command) -> u64 {
    let (before, (index, applied)) = (runs(rig), rig.apply(command));
    assert!(!applied.result.is_refusal(), "{:?}", applied.result);
    let notice = Notice::Applied { index, touched: applied.touched, events: applied.events };
    rig.feed(Input::Notices(vec![notice]));
    runs(rig) - before
}

fn assert_only_one_is_denied(rig: &mut Rig, conns: &[ConnId], secret: &str) {
    assert_eq!(rig.server.parking.parked.waiters(), CALLERS.len() - 1, "{secret:?}");
    let conn = conns[CALLERS.iter().position(|it| *it == secret).unwrap()];
    assert!(rig.answer::<KvReadResponse>(conn).is_err(), "{secret:?}");
}

#[test]
fn a_change_of_other_tokens_runs_no_query() {
    let mut rig = with_callers();
    park_all(&mut rig);
    for command in [
        own_policy("other", OWN_RULES),
        own_role("other", "own"),
        own_token("other", &["own"], &["own-by-role"]),
        own_deletion("other"),
        Command::AclDeleteRoles { ids: vec!["other".into()] },
        Command::AclDeletePolicies { names: vec!["other".into()] },
        consul(|all| all.policies = vec![policy("other", CONSUL_RULES)]),
        consul(|all| all.roles = vec![role("other", "consul")]),
        consul(|all| all.tokens = vec![token("other", "consul")]),
        consul(|all| all.methods = vec![method("other")]),
        login("second"),
        consul(|all| all.deleted_tokens = vec![accessor("second"), accessor("other")]),
    ] {
        assert_eq!(runs_after(&mut rig, command.clone()), 0, "{command:?}");
    }
    assert_eq!(runs_after(&mut rig, consul(|all| all.datacenter = "moved".into())), CALLERS.len() as u64);
}

#[test]
fn every_withdrawal_ends_the_query_of_its_holder_and_runs_no_other() {
    for (secret, command) in [
        ("own", own_deletion("own")),
        ("own", own_token("own", &[], &[])),
        ("own", own_policy("own", "")),
        ("own", Command::AclDeletePolicies { names: vec!["own".into()] }),
        ("own-by-role", own_policy("own-by-role", "")),
        ("own-by-role", own_role("own-by-role", "none")),
        ("own-by-role", Command::AclDeleteRoles { ids: vec!["own-by-role".into()] }),
        ("consul", consul(|all| all.deleted_tokens = vec![accessor("consul")])),
        ("consul", consul(|all| all.tokens = vec![token("consul", "none")])),
        ("consul", consul(|all| all.policies = vec![policy("consul", "")])),
        ("consul", consul(|all| all.deleted_policies = vec!["id-consul".into()])),
        // The token links a policy of this name, which has not existed so far.
        ("consul-by-role", consul(|all| all.policies = vec![policy("none", "key \"k\" { policy = \"deny\" }")])),
        ("consul-by-role", consul(|all| all.roles = vec![role("consul-by-role", "none")])),
        ("consul-by-role", consul(|all| all.deleted_roles = vec!["id-consul-by-role".into()])),
        ("login", consul(|all| all.deleted_tokens = vec![accessor("login")])),
        ("login", consul(|all| all.deleted_methods = vec!["ci".into()])),
        ("", consul(|all| all.policies = vec![policy("", "")])),
        ("", consul(|all| all.tokens = vec![token("", "none")])),
    ] {
        let mut rig = with_callers();
        let conns = park_all(&mut rig);
        assert_eq!(runs_after(&mut rig, command.clone()), 1, "{command:?}");
        assert_only_one_is_denied(&mut rig, &conns, secret);
    }
}

#[test]
fn an_expiry_ends_the_query_of_its_token_and_runs_no_other() {
    let mut rig = with_callers();
    let (conns, before) = (park_all(&mut rig), runs(&rig));
    rig.wait(Duration::from_secs(u64::from(BRIEF_SECONDS) + 5));
    assert_eq!(runs(&rig) - before, 1);
    assert_only_one_is_denied(&mut rig, &conns, "brief");
}

fn subscribe(rig: &mut Rig, secret: &str) -> ConnId {
    let query = QueryOptions { auth_token: secret.into(), ..query_options() };
    let topics = [("Node".to_owned(), vec!["*".to_owned()])].into();
    rig.stream("Event.Stream", &EventStreamRequest { topics, index: 0, query })
}

fn is_closed(rig: &mut Rig, conn: ConnId) -> bool {
    String::from_utf8_lossy(&rig.received(conn)).contains(RESUBSCRIBE)
}

#[test]
fn queries_and_subscriptions_follow_a_role_to_its_new_policy() {
    let mut rig = with_callers();
    let (conns, subscriber) = (park_all(&mut rig), subscribe(&mut rig, "own-by-role"));
    runs_after(&mut rig, own_policy("next", OWN_RULES));
    assert_eq!(runs_after(&mut rig, own_role("own-by-role", "next")), 1);
    assert_eq!(runs_after(&mut rig, own_policy("own-by-role", "")), 0);
    assert!(!is_closed(&mut rig, subscriber));
    runs_after(&mut rig, own_policy("next", ""));
    assert!(is_closed(&mut rig, subscriber));
    assert_only_one_is_denied(&mut rig, &conns, "own-by-role");
}

#[test]
fn a_token_with_very_many_policies_loses_its_query_too() {
    let mut rig = with_callers();
    let names = Vec::from_iter((0..100).map(|nth| format!("missing-{nth}")).chain(["own".to_owned()]));
    runs_after(&mut rig, own_token("own", &Vec::from_iter(names.iter().map(String::as_str)), &[]));
    let conns = park_all(&mut rig);
    runs_after(&mut rig, own_policy("own", ""));
    assert_only_one_is_denied(&mut rig, &conns, "own");
}

#[test]
fn a_subscription_ends_if_its_token_was_deleted_while_its_handler_ran() {
    let mut rig = with_callers();
    rig.held_jobs = Some(Vec::new());
    let subscriber = subscribe(&mut rig, "own");
    let job = rig.held_jobs.take().unwrap().pop().unwrap();
    let outcome = run_job(&job, &rig.current_state.load());
    runs_after(&mut rig, own_deletion("own"));
    rig.feed(Input::Ran { job: job.id, outcome });
    assert!(is_closed(&mut rig, subscriber));
}

#[test]
fn a_session_runs_only_the_queries_for_itself_and_for_its_node() {
    let mut rig = Rig::new();
    let create = |id: &str, node: &str| {
        let spec = KvSessionSpec { id: id.into(), node: node.into(), lifetime: 60_000_000_000, ..Default::default() };
        Command::KvSessionCreate(spec)
    };
    let destroy = |id: &str| Command::KvSessionDestroy { id: id.into() };
    for (command, shown) in [(create("s", "Web"), 1), (destroy("s"), 0)] {
        runs_after(&mut rig, create("other", "db"));
        let query = waiting(&rig, "");
        let of_id = rig.call("Holdfast.KVSessionRead", &KvSessionReadRequest { id: "s".into(), query: query.clone() });
        let of_node = rig.call("Holdfast.KVSessionNode", &KvSessionNodeRequest { node: "wEB".into(), query });
        assert_eq!([destroy("other"), command].map(|command| runs_after(&mut rig, command)), [0, 2]);
        for conn in [of_id, of_node] {
            assert_eq!(rig.answer::<KvSessionsResponse>(conn).unwrap().sessions.len(), shown);
        }
    }
}
