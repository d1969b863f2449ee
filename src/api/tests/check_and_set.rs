//! Check-and-set of policies, roles and namespaces.

use super::acl_world::*;
use super::*;
use crate::wire::body::query::GenericResponse;

/// One kind of object. The object under test is named `it`.
struct Kind {
    put: &'static str,
    delete: &'static str,
    /// The request's lists of objects to write and to delete.
    fields: (&'static str, &'static str),
    /// Returns the object's ModifyIndex and description.
    stored: fn(&State) -> Option<(u64, String)>,
}

const KINDS: [Kind; 3] = [
    Kind {
        put: "Holdfast.PolicyCas",
        delete: "Holdfast.PolicyDeleteCas",
        fields: ("Policies", "Names"),
        stored: |state| state.policy("it").map(|one| (one.body.modify_index, one.body.description.clone())),
    },
    Kind {
        put: "Holdfast.RoleCas",
        delete: "Holdfast.RoleDeleteCas",
        fields: ("ACLRoles", "ACLRoleIDs"),
        stored: |state| state.role_by_name("it").map(|one| (one.modify_index, one.description.clone())),
    },
    Kind {
        put: "Holdfast.NamespaceCas",
        delete: "Holdfast.NamespaceDeleteCas",
        fields: ("Namespaces", "Namespaces"),
        stored: |state| state.namespace("it").map(|one| (one.modify_index, one.description.clone())),
    },
];

fn world() -> World {
    let mut world = World::with_acls();
    world.write_policy("granted", "");
    world
}

/// Returns an object that is valid as a policy, as a role and as a namespace.
fn object(world: &World, name: &str, description: &str) -> Vec<u8> {
    map(&[
        ("ID", text(world.state.role_by_name(name).map_or("", |role| &role.id))),
        ("Name", text(name)),
        ("Description", text(description)),
        ("Rules", text("node { policy = \"read\" }")),
        ("Policies", list(&[texts(&[("Name", "granted")])])),
    ])
}

fn body_of(field: &str, item: Vec<u8>, index: u64) -> Vec<u8> {
    map(&[("AuthToken", text(ROOT)), (field, list(&[item])), ("CheckIndex", number(index))])
}

fn put(world: &mut World, kind: &Kind, description: &str, index: u64) -> CallResult {
    let request = body_of(kind.fields.0, object(world, "it", description), index);
    world.call_bytes(kind.put, &request)
}

fn delete_body(world: &World, kind: &Kind, index: u64) -> Vec<u8> {
    body_of(kind.fields.1, text(world.state.role_by_name("it").map_or("it", |role| &role.id)), index)
}

#[track_caller]
fn assert_conflict(came: &CallResult, why: &str) {
    let error = came.error();
    assert!(error.starts_with("RPC Error:: 409,check-and-set conflict: ") && error.contains(why), "{error}");
}

#[test]
fn only_the_current_index_creates_updates_or_deletes() {
    for kind in &KINDS {
        let mut world = world();
        assert_conflict(&put(&mut world, kind, "early", 7), "it does not exist");
        let first = put(&mut world, kind, "first", 0).body::<GenericResponse>().meta.index;
        assert_conflict(&put(&mut world, kind, "again", 0), "it already exists");
        assert_eq!((kind.stored)(&world.state), Some((first, "first".to_owned())));

        let second = put(&mut world, kind, "second", first).body::<GenericResponse>().meta.index;
        let stale = format!("has ModifyIndex {second}, not {first}");
        assert_conflict(&put(&mut world, kind, "stale", first), &stale);
        for (index, why) in [(first, stale.as_str()), (0, "already exists")] {
            let request = delete_body(&world, kind, index);
            assert_conflict(&world.call_bytes(kind.delete, &request), why);
        }
        assert_eq!((kind.stored)(&world.state), Some((second, "second".to_owned())));

        let request = delete_body(&world, kind, second);
        world.call_bytes(kind.delete, &request).body::<GenericResponse>();
        assert_conflict(&put(&mut world, kind, "late", second), "it does not exist");
        assert_eq!((kind.stored)(&world.state), None);
    }
}

#[test]
fn of_two_writes_that_were_validated_against_one_state_the_second_is_refused() {
    for kind in &KINDS {
        let mut world = world();
        // The first round creates the object, and the second updates it.
        for _ in 0..2 {
            let index = (kind.stored)(&world.state).map_or(0, |(index, _)| index);
            let commands = ["winner", "loser"].map(|description| {
                world.ctx.seed += 1;
                let request = body_of(kind.fields.0, object(&world, "it", description), index);
                match run_call(method(kind.put).unwrap(), &request, 0, &world.caller, false, &world.state, &world.ctx) {
                    Outcome::Propose { command, .. } => command,
                    other => panic!("{other:?}"),
                }
            });
            let [won, lost] = commands.map(|command| world.write(command));
            assert!(matches!(&lost.result, ApplyResult::Refused(text) if text.contains("409,")), "{lost:?}");
            assert_eq!((kind.stored)(&world.state), Some((won.index.0, "winner".to_owned())));
        }
    }
}

#[test]
fn a_write_needs_an_index_and_exactly_one_valid_object() {
    for kind in &KINDS {
        let mut world = world();
        let before = world.written.len();
        let [one, other, invalid] = ["it", "other", "a b"].map(|name| object(&world, name, ""));
        for (objects, index, why) in [
            (vec![one.clone()], Raw::default().to_bytes(), "400,missing CheckIndex"),
            (vec![one, other], number(0), "400,a check-and-set writes exactly one object"),
            (vec![invalid], number(0), "invalid name"),
        ] {
            let came = world.call_as(ROOT, kind.put, &[(kind.fields.0, list(&objects)), ("CheckIndex", index)]);
            assert!(came.error().contains(why), "{}: {came:?}", kind.put);
        }
        assert_eq!(world.written.len(), before);
    }
}
