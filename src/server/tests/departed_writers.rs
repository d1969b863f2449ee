//! Tests of the work that follows from a write whose caller is gone before the reply.

use std::time::Duration;

use super::rig::{Log, Rig, node_id, registration, write};
use crate::server::io::Input;
use crate::state::node::NodeStatus;
use crate::wire::body::node::DrainStrategy;
use crate::wire::body::node_call::NodeUpdateDrainRequest;
use crate::wire::msgpack::Msg;

fn write_and_leave(rig: &mut Rig, method: &str, request: &impl Msg) {
    rig.log = Log::Waits;
    let conn = rig.call(method, request);
    assert_eq!(rig.waiting.len(), 1, "{:?}", rig.received(conn));
    rig.feed(Input::Failed { conn, error: "reset".to_owned() });
    rig.agree();
}

#[test]
fn a_node_that_dies_while_it_registers_is_marked_down() {
    let mut rig = Rig::new();
    write_and_leave(&mut rig, "Node.Register", &registration(1, "a"));
    let status = |rig: &Rig| rig.current_state.load().node(&node_id(1)).unwrap().status;
    assert_eq!(status(&rig), NodeStatus::Ready);
    rig.wait(rig.server.settings.heartbeat_failover_ttl + Duration::from_secs(5));
    assert_eq!(status(&rig), NodeStatus::Down);
}

#[test]
fn a_drain_completes_without_its_caller() {
    let mut rig = Rig::new();
    rig.call("Node.Register", &registration(1, "a"));
    let drain_strategy = Some(DrainStrategy::default());
    let request = NodeUpdateDrainRequest { node_id: node_id(1), drain_strategy, write: write(), ..Default::default() };
    write_and_leave(&mut rig, "Node.UpdateDrain", &request);
    let state = rig.current_state.load_full();
    let node = state.node(&node_id(1)).unwrap();
    assert!(node.drain.is_none() && !node.eligible);
}

#[test]
fn a_write_is_audited_although_its_caller_has_left() {
    let settings = crate::server::io::Settings { audit: true, ..super::rig::settings() };
    let mut rig = Rig::with(settings, crate::state::State::new(), Default::default());
    write_and_leave(&mut rig, "Node.Register", &registration(1, "a"));
    let [line] = rig.audited.as_slice() else { panic!("{:?}", rig.audited) };
    assert!(line.contains(&node_id(1)) && line.contains(r#""result":"unknown""#), "{line}");
}

#[test]
fn a_node_that_is_drained_as_its_ttl_expires_goes_down_at_once() {
    let mut rig = Rig::new();
    rig.call("Node.Register", &registration(1, "n"));
    let expiry = rig.server.tasks.heartbeat_expiry.heartbeats.next().unwrap();
    rig.wait(expiry.since(rig.now) - Duration::from_millis(100));
    rig.log = Log::Waits;
    let drain_strategy = Some(DrainStrategy::default());
    rig.call(
        "Node.UpdateDrain",
        &NodeUpdateDrainRequest { node_id: node_id(1), drain_strategy, write: write(), ..Default::default() },
    );
    rig.wait(Duration::from_millis(500));
    assert_eq!(rig.waiting.len(), 2, "the drain, and the entry that marks the node down");
    rig.log = Log::Applies;
    rig.agree();
    rig.wait(Duration::from_secs(2));
    assert_eq!(rig.current_state.load().node(&node_id(1)).unwrap().status, NodeStatus::Down);
}
