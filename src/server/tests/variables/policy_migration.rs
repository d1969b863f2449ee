//! Tests of the migration of policies: when the leader proposes it, and what writes and restores see of it.

use std::time::Duration;

use serde_json::json;

use crate::server::io::Settings;
use crate::server::tests::large_bodies::{request, response};
use crate::server::tests::large_calls::roomy;
use crate::server::tests::restores::force;
use crate::server::tests::rig::{Log, Rig};
use crate::server::tests::stored_secrets::learn_members;
use crate::state::State;
use crate::state::acl::rules::{Acl, VarCapability};
use crate::wire::body::acl::{AclPolicy, AclToken};
use crate::wire::entry::Command;

const ROOT: &str = "00000000-aaaa-bbbb-cccc-00000000000f";
const RULES: &str = r#"namespace "default" { variables {
    path "app/*" { capabilities = ["read"] }
    path "app/secret" { capabilities = ["deny"] }
} }"#;
const LOGGED: &str = "policies got a keys block";

fn store(rig: &mut Rig, name: &str) {
    let policies = vec![AclPolicy { name: name.to_owned(), rules: RULES.to_owned(), ..AclPolicy::default() }];
    rig.apply_and_notify(Command::AclUpsertPolicies { policies });
}

/// Returns a leader with ACLs, which cannot migrate before it has learnt the members.
fn leader() -> Rig {
    let mut rig = Rig::with(
        Settings { audit: false, ..roomy() }.with(|it| it.acl_enabled = true),
        State::new(),
        Default::default(),
    );
    let [accessor_id, secret_id, kind] = ["root", ROOT, "management"].map(str::to_owned);
    let token = Box::new(AclToken { accessor_id, secret_id, kind, ..AclToken::default() });
    rig.apply_and_notify(Command::AclBootstrap { token, reset_index: 0 });
    rig
}

/// Applies [`RULES`] over HTTP, runs `meanwhile`, and returns the status.
fn apply(rig: &mut Rig, name: &str, meanwhile: impl FnOnce(&mut Rig)) -> u16 {
    let (conn, body) = (rig.dial_http(), json!({ "Name": name, "Rules": RULES }).to_string());
    rig.say(conn, request(&format!("PUT /v1/acl/policy/{name}"), ROOT, &body).as_bytes());
    meanwhile(rig);
    rig.wait(Duration::from_secs(1));
    response(rig, conn).0
}

/// Returns whether a policy lets its holder read an ordinary key, and the denied one.
fn reads(rig: &Rig, name: &str) -> [bool; 2] {
    let state = rig.current_state.load();
    let acl = Acl::of_stored(vec![state.policy(name).unwrap().rules.clone()], &state);
    ["app/a", "app/secret"].map(|key| acl.allows_key("default", key, VarCapability::Read))
}

fn logged_names(rig: &Rig) -> Vec<&str> {
    rig.lines.iter().filter(|line| line.contains(LOGGED)).filter_map(|line| line.split("names=").nth(1)).collect()
}

#[test]
fn stored_policies_keep_their_keys_and_newer_ones_get_none() {
    let mut rig = leader();
    assert_eq!(["old", "old", "other"].map(|name| apply(&mut rig, name, |_| {})), [200; 3]);
    assert!(rig.current_state.load().variables_cover_keys() && reads(&rig, "old") == [true, false]);
    learn_members(&mut rig);
    assert_eq!((logged_names(&rig), reads(&rig, "old")), (vec!["old,other"], [true, false]));
    assert_eq!(["old", "new"].map(|name| apply(&mut rig, name, |_| {})), [400, 200]);
    rig.apply_and_notify(Command::AclMigratePolicies);
    assert_eq!((logged_names(&rig).len(), reads(&rig, "new")), (1, [false; 2]));
}

#[test]
fn the_history_of_variables_grants_none_of_keys_before_or_after_the_migration() {
    let mut rig = leader();
    let rules = r#"namespace "default" { variables { path "app/*" { capabilities = ["history"] } } }"#.to_owned();
    let policy = AclPolicy { name: "old".into(), rules, ..Default::default() };
    rig.apply_and_notify(Command::AclUpsertPolicies { policies: vec![policy] });
    for is_migrated in [false, true] {
        let state = rig.current_state.load_full();
        let acl = Acl::of_stored(vec![state.policy("old").unwrap().rules.clone()], &state);
        let allowed = [VarCapability::Read, VarCapability::History].map(|it| acl.allows_key("default", "app/a", it));
        assert_eq!((allowed, state.variables_cover_keys()), ([true, false], !is_migrated));
        assert!(acl.allows_variable("default", "app/a", VarCapability::History));
        if !is_migrated {
            learn_members(&mut rig);
        }
    }
}

#[test]
fn the_first_policy_of_a_new_cluster_covers_no_keys() {
    let mut rig = leader();
    learn_members(&mut rig);
    assert_eq!(apply(&mut rig, "first", |_| {}), 200);
    assert_eq!((logged_names(&rig).len(), reads(&rig, "first")), (0, [false; 2]));
}

#[test]
fn a_write_that_races_with_the_migration_loses_no_deny() {
    let mut rig = leader();
    store(&mut rig, "old");
    rig.log = Log::Waits;
    learn_members(&mut rig);
    assert_eq!((apply(&mut rig, "old", Rig::agree), reads(&rig, "old")), (400, [true, false]));
}

#[test]
fn a_restore_migrates_only_an_older_snapshot() {
    let mut source = Rig::new();
    store(&mut source, "old");
    let older = source.save();
    let mut target = Rig::on(State::new(), source.keys.clone());
    learn_members(&mut target);
    target.apply_and_notify(Command::AclMigratePolicies);
    force(&mut target, &older);
    assert_eq!((logged_names(&target), reads(&target, "old")), (vec!["old"], [true, false]));
    assert_eq!(target.proposed.iter().filter(|it| matches!(it, Command::AclMigratePolicies)).count(), 0);
    store(&mut target, "new");
    let newer = target.save();
    force(&mut target, &newer);
    assert_eq!((logged_names(&target).len(), reads(&target, "new")), (1, [false; 2]));
}
