//! Sessions that end with their nodes.

use super::*;
use crate::wire::body::node_agent::PINGS;
use crate::wire::entry::kv::{KvSessionChecks, KvSessionSpec};
use crate::wire::entry::liveness::{Contact, LivenessUpdate};

fn register(world: &mut World) {
    let node = map(&[
        ("ID", text(NODE)),
        ("SecretID", text(SECRET)),
        ("Name", text("web1")),
        ("Datacenter", text("dc1")),
        ("Status", text("ready")),
        ("Attributes", texts(&[(PINGS, "true")])),
    ]);
    assert!(!world.write(Command::NodeRegister { node: Raw(node.into()) }).result.is_refusal());
}

fn open(world: &mut World, secret: Option<&str>) -> CallResult {
    world.ctx.seed += 1;
    let agent =
        secret.map(|secret| KvSessionAgent { node_id: NODE.into(), secret_id: secret.into(), ..Default::default() });
    let request = KvSessionCreateRequest { without_ttl: true, agent, ..Default::default() };
    world.call_bytes("Holdfast.KVSessionCreate", &request.to_bytes())
}

fn tied_world() -> (World, Arc<str>) {
    let mut world = world();
    register(&mut world);
    let id = open(&mut world, Some(SECRET)).body::<KvSessionCreateResponse>().id;
    (world, id)
}

fn set(world: &mut World, contact: Contact, status: &str) {
    let node_index = world.state.node(NODE).unwrap().create_index;
    let updates = vec![LivenessUpdate { node_id: NODE.into(), node_index, contact, ..Default::default() }];
    world.write(Command::LivenessSet { updates });
    world.write(Command::NodeUpdateStatus {
        node_id: NODE.into(),
        status: status.into(),
        event: None,
        updated_at: 0,
        identity_signing_key_id: String::new(),
        expected_modify_index: None,
    });
    world.reload_kv();
}

#[test]
fn a_session_without_a_ttl_is_due_once_its_node_is_down_alone() {
    let (mut world, id) = tied_world();
    let untied = open(&mut world, None).body::<KvSessionCreateResponse>().id;
    for secret in ["", OTHER_SECRET] {
        assert!(open(&mut world, Some(secret)).error().starts_with("Missing node registration"));
    }
    for (contact, status) in [(Contact::MassSilent, "down"), (Contact::Heard, "down"), (Contact::Silent, "ready")] {
        set(&mut world, contact, status);
        assert!(world.state.next_kv_due().is_none() && !world.expires(&id, 9_000_000 * SECOND), "{contact:?}");
    }
    set(&mut world, Contact::Silent, "down");
    assert!(open(&mut world, Some(SECRET)).error().contains("critical"));
    world.write(Command::KvSessionRenew { id: id.to_string() });
    assert!(world.expires(&id, 0) && !world.expires(&untied, 0) && world.state.kv_session_node(&id).is_none());
}

#[test]
fn serf_health_ends_a_session_with_a_ttl_and_in_a_mass_silence() {
    let (mut world, tied) = tied_world();
    let create = |world: &mut World, node: &str, checks: &[&str]| {
        world.ctx.seed += 1;
        let node_checks = checks.iter().map(|id| id.to_string()).collect();
        let checks = Some(KvSessionChecks { node_checks, ..Default::default() });
        let request = KvSessionCreateRequest { node: node.into(), ttl: "1h".into(), checks, ..Default::default() };
        world.call_bytes("Holdfast.KVSessionCreate", &request.to_bytes())
    };
    let [timed, plain, elsewhere] = [("web1", &["serfHealth"][..]), ("web1", &[]), ("unknown", &["serfHealth"])]
        .map(|(node, checks)| create(&mut world, node, checks).body::<KvSessionCreateResponse>().id);
    let ids = vec![tied.clone(), timed.clone(), plain, elsewhere];
    for (contact, status, left) in [(Contact::Heard, "down", 4), (Contact::MassSilent, "down", 2)] {
        set(&mut world, contact, status);
        let due: Vec<_> = world.state.kv_sessions_of_unheard_nodes().map(|(_, id)| id.clone()).collect();
        assert_eq!(due, if left == 4 { vec![] } else { vec![tied.clone(), timed.clone()] });
        world.write(Command::KvSessionsEndWithNodes { ids: ids.clone() });
        assert_eq!(world.state.kv_session_count(), left, "{contact:?}");
    }
    assert!(create(&mut world, "web1", &["serfHealth"]).error().contains("critical"));
}

#[test]
fn after_a_restore_without_its_node_a_session_waits_for_the_agent() {
    for returns in [true, false] {
        let (mut world, id) = tied_world();
        world.restore(&world.state.clone());
        world.restore(&State::new());
        world.reload_kv();
        assert!(!world.expires(&id, 299 * SECOND));
        if returns {
            register(&mut world);
            assert!(!world.expires(&id, 999 * SECOND));
            world.write(Command::NodeDeregister { node_ids: vec![NODE.into()] });
        }
        assert!(world.expires(&id, 999 * SECOND));
    }
}

#[test]
fn forgotten_sessions_leave_room_for_those_with_a_ttl() {
    let mut world = world();
    let spec = |nth: u32| KvSessionSpec { id: nth.to_string().into(), ..KvSessionSpec::default() };
    (0..8_193).for_each(|nth| world.write_after(0, Command::KvSessionOpen { spec: spec(nth), node_id: None }));
    assert_eq!(world.state.kv_session_count(), 8_192);
    world.write_after(0, Command::KvSessionCreate(spec(9_000)));
    assert_eq!(world.state.kv_session_count(), 8_193);
}
