//! The ownership of machines' names.

use super::*;
use crate::wire::enrolment::EnrolResponse;
use crate::wire::entry::enrolment::Enrolment;

const THIRD: (&str, &str) = ("33333333-3333-4333-8333-333333333333", "33333333-3333-4333-8333-444444444444");

/// Lets a machine with a new key and this node ask for the name "web", some seconds after the start.
fn claim(world: &mut World, secret: &str, node: (&str, &str), seconds: i64) -> CallResult {
    world.ctx.wall = WallTime::from_unix_nanos(NOW + seconds * 1_000_000_000);
    enrol(world, &EnrolRequest { time: SECONDS + seconds, ..request(&new_key().unwrap(), secret, "web", node) })
}

fn set_contact(world: &mut World, node_id: &str, contact: Contact) {
    let node_index = world.state.node(node_id).unwrap().create_index;
    let update = LivenessUpdate { node_id: node_id.into(), node_index, contact, ..LivenessUpdate::default() };
    world.write(Command::LivenessSetAny { updates: vec![update] });
}

fn in_force(world: &World) -> Vec<&Enrolment> {
    world.state.enrolments().filter(|row| row.revoked_at.is_none()).collect()
}

#[test]
fn an_agent_takes_a_name_only_from_a_dead_one_and_not_during_a_mass_silence() {
    let mut world = cluster();
    connect_as_agent(&mut world);
    let first = in_force(&world)[0].clone();
    assert!(claim(&mut world, "agent", THIRD, 0).error().contains("has just joined"));
    world.register(NODE, SECRET);
    assert!(claim(&mut world, "agent", THIRD, 700).error().contains("is running"));
    set_contact(&mut world, NODE, Contact::MassSilent);
    assert!(claim(&mut world, "agent", THIRD, 1_400).error().contains("many agents are silent"));
    set_contact(&mut world, NODE, Contact::Silent);
    assert_eq!(claim(&mut world, "agent", THIRD, 2_100).body::<EnrolResponse>().replaced, [first.id]);
    assert!(world.state.node(NODE).is_none() && world.state.token(&first.accessor_id).is_none());
    assert_eq!(in_force(&world).iter().map(|row| &*row.machine_id).collect::<Vec<_>>(), [THIRD.0]);
}

#[test]
fn of_two_servers_that_pass_the_leaders_check_together_only_the_first_is_enrolled() {
    let mut world = cluster();
    let results = ["a", "b"].map(|id| {
        let row = Enrolment { id: id.into(), role: EnrolledRole::Server, name: "hf2".into(), ..Enrolment::default() };
        let command = Command::EnrolReplacing { enrolment: Box::new(row), token: None, replaces: Vec::new() };
        world.write(command).result.is_refusal()
    });
    assert_eq!((results, in_force(&world).len()), ([false, true], 1));
}

#[test]
fn namesakes_from_before_the_upgrade_keep_their_enrolments_and_can_get_new_keys() {
    let mut world = cluster();
    let key = connect_as_agent(&mut world);
    world.register(NODE, SECRET);
    world.write(Command::NodeUpdateStatus {
        node_id: NODE.to_owned(),
        status: "down".to_owned(),
        event: None,
        updated_at: 0,
        identity_signing_key_id: String::new(),
        expected_modify_index: None,
    });
    // The command of early releases lets a second machine take the name.
    let before = world.state.clone();
    claim(&mut world, "agent", THIRD, 700).body::<EnrolResponse>();
    let Some(Command::EnrolReplacing { enrolment, token, .. }) = world.written.pop() else { panic!("not enrolled") };
    world.state = before;
    assert!(!world.write(Command::Enrol { enrolment, token }).result.is_refusal());
    assert!(claim(&mut world, "agent", THIRD, 710).body::<EnrolResponse>().replaced.is_empty());
    renew(&mut world, &key).body::<IssuedCertificate>();
    assert!(matches!(world.register(NODE, SECRET), CallResult::Body(_)));
    assert_eq!(in_force(&world).len(), 2);
}
