//! Tests of the boot ID, which ties the node of a holdfast agent to one running machine.

use super::*;
use crate::wire::body::node_agent::{BOOT_ID, NODE_HELD};
use crate::wire::body::node_call::NodeUpdateResponse;

fn register(world: &mut World, boot: &str, rack: &str, takes_over: bool) -> CallResult {
    let attributes = texts(&[("nomad.version", "1.10.0+holdfast.0.1.0"), (BOOT_ID, boot)]);
    let node = map(&[
        ("ID", text(NODE)),
        ("SecretID", text(SECRET)),
        ("Datacenter", text("dc1")),
        ("Name", text("web-1")),
        ("Attributes", attributes),
        ("Meta", texts(&[("rack", rack)])),
    ]);
    world.call(
        "Node.Register",
        &[("Node", node), ("HoldfastBootID", text(boot)), ("HoldfastTakesOver", boolean(takes_over))],
    )
}

fn beat(world: &mut World, boot: &str, status: &str, leaving: bool) -> CallResult {
    let mut fields = heartbeat(NODE, status, SECRET);
    fields.extend([("HoldfastBootID", text(boot)), ("HoldfastLeaving", boolean(leaving))]);
    world.call("Node.UpdateStatus", &fields)
}

#[test]
fn an_unchanged_registration_writes_nothing_and_counts_as_a_heartbeat() {
    let mut world = World::new();
    register(&mut world, "a", "r1", false).body::<NodeUpdateResponse>();
    assert!(register(&mut world, "a", "r1", false).body::<NodeUpdateResponse>().heartbeat_ttl > 0);
    assert!(world.effects.contains(&Effect::ResetHeartbeat(NODE.into())));
    assert_eq!(world.written.len(), 1);
    register(&mut world, "a", "r2", false).body::<NodeUpdateResponse>();
    assert_eq!(world.written.len(), 2);
}

#[test]
fn another_boot_gets_the_node_only_if_it_is_down_or_taken_over() {
    let mut world = World::new();
    register(&mut world, "a", "r1", false).body::<NodeUpdateResponse>();
    assert_eq!(register(&mut world, "b", "r1", false).error(), NODE_HELD);
    assert_eq!(beat(&mut world, "b", "ready", false).error(), NODE_HELD);
    assert_eq!(beat(&mut world, "b", "ready", true).error(), NODE_HELD);
    assert_eq!(world.written.len(), 1);
    register(&mut world, "b", "r1", true).body::<NodeUpdateResponse>();
    assert_eq!(beat(&mut world, "a", "ready", false).error(), NODE_HELD);
    beat(&mut world, "b", "down", false).body::<NodeUpdateResponse>();
    assert_eq!(register(&mut world, "c", "r1", false).body::<NodeUpdateResponse>().heartbeat_ttl, 0);
}

#[test]
fn a_stopping_agent_shortens_its_timer_and_writes_nothing() {
    let mut world = World::new();
    register(&mut world, "a", "r1", false).body::<NodeUpdateResponse>();
    beat(&mut world, "a", "ready", true).body::<NodeUpdateResponse>();
    assert_eq!((world.effects.as_slice(), world.written.len()), (&[Effect::ShortenHeartbeat(NODE.into())][..], 1));
}

#[test]
fn only_a_machine_with_the_secret_may_ask_for_the_holder() {
    let mut world = World::new();
    register(&mut world, "a", "r1", false).body::<NodeUpdateResponse>();
    world.caller = World::connection();
    let mut ask = |token| world.call("Holdfast.NodeHolder", &[("NodeID", text(NODE)), ("AuthToken", text(token))]);
    assert_eq!(ask("").error(), "node not found");
    assert_eq!(ask("another secret").error(), "Permission denied");
    let CallResult::ToNode(call) = ask(SECRET) else { panic!("not passed on") };
    assert_eq!(crate::wire::patch::text_at(&call.body, &["AuthToken"]), Some(""), "the agent gets no caller's token");
}
