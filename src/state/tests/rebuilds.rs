//! Tests of `RestoreScoped`: the later snapshots of a rebuilt cluster, and the nodes of revoked agents.

use std::collections::BTreeSet;

use super::acl::{owned, policy, role, token, upsert};
use super::operators::{bytes, restore_of};
use super::*;
use crate::state::snapshot::read;
use crate::wire::body::acl::AclToken;
use crate::wire::body::consul_acl::{ConsulAclChanges, ConsulAuthMethod, ConsulBindingRule, ConsulPolicy, ConsulToken};
use crate::wire::entry::enrolment::{EnrolledRole, Enrolment, NewAuthority};
use crate::wire::entry::restore::Scope;
use crate::wire::entry::service::{InstanceName, InstanceSpec, ServicesUpdate};

const LOST: &str = "lost";

impl World {
    fn restore_scoped(&mut self, saved: &State, scope: Scope, cluster: &str) {
        let mut commands = restore_of(1, &bytes(saved), 1000);
        let Some(Command::RestoreEnd(end)) = commands.pop() else { panic!("no end") };
        let last = Command::RestoreScoped { end, min_index: 1 << 40, scope, cluster: cluster.to_owned() };
        self.write_all(commands.into_iter().chain([last]));
        self.state.acl.check_invariants();
        assert_eq!(read(&bytes(&self.state)).unwrap().table_digests(), self.state.table_digests());
    }

    fn write_all(&mut self, commands: impl IntoIterator<Item = Command>) {
        for command in commands {
            assert_eq!(self.apply(command).result, ApplyResult::Done);
        }
    }
}

fn rebuilt_from(saved: &State) -> World {
    let mut world = World::of([Command::AclDeletionsRecord]);
    world.restore_scoped(saved, Scope::All, LOST);
    world
}

fn tokens(accessors: &[&str]) -> Command {
    upsert(&accessors.iter().map(|accessor| token(accessor)).collect::<Vec<_>>())
}

fn delete(accessors: &[&str]) -> Command {
    Command::AclDeleteTokens { accessor_ids: owned(accessors) }
}

fn consul(changes: ConsulAclChanges) -> Command {
    Command::ConsulAuthWrite { changes: Box::new(changes), must_exist: None }
}

/// Stores an auth method, with a binding rule and the token of a login that are both called `id`.
fn method(name: &str, id: &str) -> Command {
    let (auth_method, id) = (name.to_owned(), id.to_owned());
    consul(ConsulAclChanges {
        methods: vec![ConsulAuthMethod { name: name.to_owned(), ..Default::default() }],
        binding_rules: vec![ConsulBindingRule { id: id.clone(), auth_method: name.to_owned(), ..Default::default() }],
        tokens: vec![ConsulToken { secret_id: format!("of-{id}"), accessor_id: id, auth_method, ..Default::default() }],
        ..Default::default()
    })
}

fn delete_methods(names: &[&str]) -> Command {
    consul(ConsulAclChanges { deleted_methods: owned(names), ..Default::default() })
}

#[test]
fn later_snapshots_bring_their_changes_except_where_the_rebuilt_cluster_has_made_its_own() {
    let mut lost = World::of([tokens(&["kept", "leaked", "left"]), policy("narrowed", "# 1"), policy("other", "# 1")]);
    lost.apply(policy("deleted", "# 1"));
    let mut new = rebuilt_from(&lost.state);
    new.write_all([delete(&["leaked"]), tokens(&["own"]), policy("narrowed", "# own")]);
    new.write_all([Command::AclDeletePolicies { names: owned(&["deleted"]) }]);
    let accessors = |state: &State| state.tokens_from("").map(|it| it.body.accessor_id.clone()).collect::<Vec<_>>();
    for (hired, rules) in [("first", "# 2"), ("second", "# 3")] {
        lost.write_all([delete(&["left"]), tokens(&["leaked", hired])]);
        lost.write_all(["narrowed", "other", "deleted"].map(|name| policy(name, rules)));
        new.restore_scoped(&lost.state, Scope::DataAndLaterAcls, LOST);
        assert_eq!(BTreeSet::from_iter(accessors(&new.state)), BTreeSet::from_iter(owned(&[hired, "kept", "own"])));
        assert_eq!(Vec::from_iter(new.state.policies_from("").map(|it| &*it.body.rules)), ["# own", rules]);
        new.apply(delete(&[hired]));
    }
}

#[test]
fn a_migration_that_a_later_snapshot_brings_grants_no_history_of_keys() {
    let mut lost = World::of([tokens(&["first"])]);
    let mut new = rebuilt_from(&lost.state);
    let rules = r#"namespace "default" { variables { path "app/*" { capabilities = ["history"] } } }"#;
    new.write_all([policy("own", rules), Command::KvHistoryTrim { bytes_max: 1 << 20 }]);
    assert!(new.state.variables_cover_keys());
    lost.apply(Command::AclMigratePolicies);
    new.restore_scoped(&lost.state, Scope::DataAndLaterAcls, LOST);
    let migrated = &new.state.policies_from("").next().unwrap().body.rules;
    assert!(migrated.contains("keys {") && migrated.matches("history").count() == 1, "{migrated}");
}

#[test]
fn objects_that_were_made_again_and_deleted_do_not_return() {
    let of_consul = |id: &str| {
        let (accessor_id, secret_id) = (format!("consul-{id}"), "of Consul".to_owned());
        consul(ConsulAclChanges {
            policies: vec![ConsulPolicy { id: id.to_owned(), name: "name".to_owned(), ..Default::default() }],
            tokens: vec![ConsulToken { accessor_id, secret_id, ..Default::default() }],
            ..Default::default()
        })
    };
    let objects = |id: &str| {
        let token = upsert(&[AclToken { secret_id: "same".to_owned(), ..token(id) }]);
        let role = Command::AclUpsertRoles { roles: vec![role(&format!("role-{id}"), "name")] };
        [token, role, policy("name", "# 1"), method("ci", &format!("login-{id}")), of_consul(id)]
    };
    let mut lost = World::of([tokens(&["first"])]);
    let by_init = World { state: State::rebuilt_from(lost.state.clone(), LOST, START, 1 << 40).unwrap() };
    let rebuilt = [rebuilt_from(&lost.state), by_init];
    lost.write_all(objects("theirs").into_iter().chain([tokens(&["second"])]));
    for mut new in rebuilt {
        new.write_all(objects("ours"));
        let (deleted_policies, deleted_tokens) = (owned(&["ours"]), owned(&["consul-ours"]));
        new.write_all([
            delete(&["ours"]),
            Command::AclDeleteRoles { ids: owned(&["role-ours"]) },
            Command::AclDeletePolicies { names: owned(&["name"]) },
            delete_methods(&["ci"]),
            consul(ConsulAclChanges { deleted_policies, deleted_tokens, ..Default::default() }),
        ]);
        // The record outlasts a restore of the cluster's own snapshot.
        new.restore_scoped(&new.state.for_archive(), Scope::Data, "");
        new.restore_scoped(&lost.state, Scope::DataAndLaterAcls, LOST);
        let (state, tables) = (&new.state, new.state.consul_acl());
        assert_eq!(Vec::from_iter(state.tokens_from("").map(|it| &*it.body.accessor_id)), ["first", "second"]);
        assert!(state.role_by_name("name").is_none() && !state.has_policies());
        assert!(tables.policy_by_name("name").is_none());
        assert_eq!([tables.methods().len(), tables.binding_rules().count(), tables.views_from("").count()], [0; 3]);
    }
}

#[test]
fn after_more_deletions_than_are_recorded_a_later_snapshot_adds_nothing() {
    let mut lost = World::of([tokens(&["kept", "left"])]);
    let mut new = rebuilt_from(&lost.state);
    lost.write_all([tokens(&["0"]), delete(&["left"])]);
    let many: Vec<_> = (0..=16_384).map(|n| n.to_string()).collect();
    let many: Vec<_> = many.iter().map(String::as_str).collect();
    new.write_all([tokens(&many), delete(&many)]);
    assert!(bytes(&new.state).len() < 10_000);
    new.restore_scoped(&lost.state, Scope::DataAndLaterAcls, LOST);
    assert_eq!(Vec::from_iter(new.state.tokens_from("").map(|it| &*it.body.accessor_id)), ["kept"]);
}

#[test]
fn rules_and_logins_go_with_their_auth_method() {
    let mut lost = World::of(["deleted", "replaced", "ended", "kept"].map(|name| method(name, &format!("{name}-1"))));
    let mut new = rebuilt_from(&lost.state);
    new.write_all([delete_methods(&["deleted", "replaced"]), method("replaced", "own"), method("ended", "ended-own")]);
    lost.write_all(["deleted", "replaced", "kept", "new"].map(|name| method(name, &format!("{name}-2"))));
    lost.write_all([delete_methods(&["ended"])]);
    new.restore_scoped(&lost.state, Scope::DataAndLaterAcls, LOST);
    let (tables, expected) = (new.state.consul_acl(), ["kept-1", "kept-2", "new-2", "own"]);
    assert_eq!(Vec::from_iter(tables.methods().map(|it| &*it.name)), ["kept", "new", "replaced"]);
    assert_eq!(Vec::from_iter(tables.binding_rules().map(|it| &*it.id)), expected);
    assert_eq!(Vec::from_iter(tables.views_from("").map(|it| &*it.body.accessor_id)), expected);
}

#[test]
fn names_and_secrets_that_both_clusters_have_given_out_stay_unique() {
    let mut lost = World::of([tokens(&["first"])]);
    let mut new = rebuilt_from(&lost.state);
    for (world, id) in [(&mut lost, "theirs"), (&mut new, "ours")] {
        let policies = vec![ConsulPolicy { id: id.to_owned(), name: "name".to_owned(), ..Default::default() }];
        world.write_all([
            upsert(&[AclToken { secret_id: "same".to_owned(), ..token(id) }]),
            Command::AclUpsertRoles { roles: vec![role(id, "name")] },
            consul(ConsulAclChanges { policies, ..Default::default() }),
        ]);
    }
    new.restore_scoped(&lost.state, Scope::DataAndLaterAcls, LOST);
    let (state, names) = (&new.state, ["name", "name-theirs"]);
    assert!(state.token("ours").is_some() && state.token("theirs").is_none());
    assert_eq!(names.map(|name| &*state.role_by_name(name).unwrap().id), ["ours", "theirs"]);
    assert_eq!(names.map(|name| &*state.consul_acl().policy_by_name(name).unwrap().body.id), ["ours", "theirs"]);
}

#[test]
fn a_cluster_that_is_rebuilt_again_knows_both_earlier_ones() {
    let lost = World::of([tokens(&["first"])]);
    let again = State::rebuilt_from(rebuilt_from(&lost.state).state.for_archive(), "second", START, 1 << 41).unwrap();
    let saved = [LOST, "second"].map(|cluster| again.rebuild_from(cluster).unwrap().saved_index);
    assert_eq!(saved, [lost.state.api_index().0, 1 << 40]);
}

#[test]
fn the_node_and_the_instances_of_a_revoked_agent_do_not_return() {
    let without_agents = World::of([Command::AuthorityReplace(NewAuthority::default())]);
    let mut saved = without_agents.clone();
    let (id, machine_id) = ("key".to_owned(), "a".to_owned());
    let enrolment = Box::new(Enrolment { id: id.clone(), role: EnrolledRole::Agent, machine_id, ..Default::default() });
    saved.write_all([Command::Enrol { enrolment, token: None }, sent("a").status("ready").command()]);
    let name = InstanceName { namespace: "default".into(), service: "web".into(), id: "web".into() };
    let (node_index, put) = (saved.node("a").create_index, vec![InstanceSpec { name, ..Default::default() }]);
    let update = ServicesUpdate { node_id: "a".into(), node_index, put, ..Default::default() };
    saved.write_all([Command::ServicesUpdate(update)]);
    let mut revoked = saved.clone();
    revoked.write_all([Command::EnrolmentRevoke { id }]);
    for scope in [Scope::Data, Scope::All] {
        // A revoked enrolment is removed after some time, which leaves the last of these states.
        for (mut world, count) in [(saved.clone(), 1), (revoked.clone(), 0), (without_agents.clone(), 0)] {
            world.restore_scoped(&saved.state, scope, "");
            assert_eq!((world.state.node_count(), world.state.instances_from("").count()), (count, count));
        }
    }
}

#[test]
fn a_later_snapshot_brings_its_revocations() {
    let mut lost = World::of([Command::AuthorityReplace(NewAuthority::default())]);
    for name in ["ann", "bob"] {
        let [id, accessor_id] = [name; 2].map(str::to_owned);
        let enrolment = Box::new(Enrolment { name: id.clone(), id, accessor_id, ..Default::default() });
        lost.write_all([Command::Enrol { enrolment, token: Some(Box::new(token(name))) }]);
    }
    let rebuilt = rebuilt_from(&lost.state);
    lost.write_all([Command::EnrolmentRevoke { id: "ann".to_owned() }]);
    for scope in [Scope::DataAndLaterAcls, Scope::All] {
        let mut new = rebuilt.clone();
        new.restore_scoped(&lost.state, scope, LOST);
        let access = |name| (new.state.enrolment(name).unwrap().revoked_at.is_none(), new.state.token(name).is_some());
        assert_eq!(["ann", "bob"].map(access), [(false, false), (true, true)]);
    }
}
