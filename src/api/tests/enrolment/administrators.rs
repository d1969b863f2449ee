//! The profiles that end with a server.

use super::*;
use crate::api::enrolment::profile_revocations;
use crate::wire::body::acl::AclToken;
use crate::wire::entry::enrolment::Enrolment;

/// Enrols a key as version 0.1.4 did, some seconds after the start.
fn enrol_released(world: &mut World, id: &str, name: &str, kind: &str, seconds: i64) {
    let role = if kind == "server" { EnrolledRole::Server } else { EnrolledRole::Profile };
    let token = (role == EnrolledRole::Profile).then(|| AclToken {
        accessor_id: id.into(),
        secret_id: format!("secret of {id}"),
        kind: kind.into(),
        ..AclToken::default()
    });
    let accessor_id = token.as_ref().map(|token| token.accessor_id.clone()).unwrap_or_default();
    let enrolment = Box::new(Enrolment { id: id.into(), role, name: name.into(), accessor_id, ..Enrolment::default() });
    let command = Command::Enrol { enrolment, token: token.map(Box::new) };
    let entry = Entry { time_unix_nanos: NOW + seconds * 1_000_000_000, session: None, command };
    assert!(!world.state.apply(Index(world.state.index().0 + 1), Term(1), &entry).result.is_refusal());
}

#[test]
fn a_released_profile_belongs_to_the_server_that_had_its_name_when_it_was_made() {
    let mut world = cluster();
    let rows = [
        ("former", "hf1", "server"),
        ("left", "admin@hf1", "management"),
        ("present", "hf1", "server"),
        ("root", "admin@hf1", "management"),
        ("narrow", "admin@hf1", "client"),
        ("person", "admin@laptop", "management"),
    ];
    for (seconds, (id, name, kind)) in (1..).zip(rows) {
        enrol_released(&mut world, id, name, kind, seconds);
    }
    let outlived = world.state.enrolments().filter(|row| world.state.has_outlived_server(row));
    assert_eq!(outlived.map(|row| &*row.id).collect::<Vec<_>>(), ["left"]);
    let revoke = |id: &str| Command::EnrolmentRevoke { id: id.into() };
    assert_eq!(profile_revocations(&revoke("present"), &world.state), [revoke("root")]);
    assert_eq!(profile_revocations(&revoke("former"), &world.state), [revoke("left")]);
    assert_eq!(profile_revocations(&revoke("root"), &world.state), []);
}
