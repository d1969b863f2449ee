//! Tests of the removal of nodes that are down.

use super::*;
use crate::base::time::WallTime;
use crate::server::io::Listener;
use crate::server::tests::rig::{Log, Rig, node_id, registration, settings, write};
use crate::state::State;
use crate::wire::body::agentless::RegisterRequest;
use crate::wire::body::node::DrainStrategy;
use crate::wire::entry::catalog::CatalogRegistration;
use crate::wire::msgpack::{Msg, Raw};
use crate::wire::rpc::RequestHead;

const SECOND: Duration = Duration::from_secs(1);
const AFTER: Duration = Duration::from_secs(20);

/// Returns a change of status that is dated 1970.
fn status(node: u64, status: &str) -> Command {
    Command::NodeUpdateStatus {
        node_id: node_id(node),
        status: status.to_owned(),
        event: None,
        updated_at: 1,
        identity_signing_key_id: String::new(),
        expected_modify_index: None,
    }
}

fn drain(node: u64) -> Command {
    Command::NodeUpdateDrain {
        node_id: node_id(node),
        strategy: Some(DrainStrategy::default()),
        mark_eligible: false,
        meta: BTreeMap::new(),
        accessor_id: String::new(),
    }
}

fn with_down_nodes(count: u64, heartbeat_purge_after: Duration) -> Rig {
    let mut rig = Rig::with(
        settings().with(|it| it.heartbeat_purge_after = heartbeat_purge_after),
        State::new(),
        BTreeMap::new(),
    );
    for node in 1..=count {
        rig.call("Node.Register", &registration(node, "n"));
        rig.apply_and_notify(status(node, "down"));
    }
    rig.server.tasks.heartbeat_expiry.heartbeats.clear_all();
    rig
}

fn nodes_after(rig: &mut Rig, seconds: usize) -> usize {
    rig.wait_in_steps(seconds, SECOND);
    rig.current_state.load().node_count()
}

#[test]
fn nothing_is_purged_by_default() {
    assert_eq!(nodes_after(&mut with_down_nodes(1, settings().heartbeat_purge_after), 60), 1);
}

#[test]
fn nodes_go_in_batches_whatever_their_dates_and_drained_ones_stay() {
    let mut rig = with_down_nodes(70, AFTER);
    rig.apply_and_notify(drain(1));
    assert_eq!(nodes_after(&mut rig, 19), 70);
    rig.log = Log::Waits;
    rig.wait_in_steps(10, SECOND);
    rig.agree();
    assert_eq!(nodes_after(&mut rig, 0), 70 - BATCH_NODES);
    assert_eq!(nodes_after(&mut rig, 60), 1);
    assert_eq!(rig.lines.iter().filter(|line| line.contains("node purged")).count(), 69);
}

#[test]
fn a_node_that_changes_while_its_removal_is_proposed_stays() {
    let mut rig = with_down_nodes(5, AFTER);
    assert_eq!(nodes_after(&mut rig, 21), 4, "the first scan saw only the first node");
    rig.log = Log::Waits;
    rig.wait_in_steps(5, SECOND);
    for command in [status(2, "ready"), drain(3), status(4, "ready"), status(4, "down")] {
        rig.apply_and_notify(command);
    }
    rig.agree();
    assert_eq!(nodes_after(&mut rig, 15), 3);
    assert!(rig.current_state.load().node(&node_id(5)).is_none());
}

#[test]
fn time_counts_at_a_follower_but_not_in_a_pause_or_a_stall() {
    let state = with_down_nodes(1, AFTER).current_state.load_full();
    // Returns the minute of the proposal. The three arguments are the minutes at which each obstacle ends.
    let proposed_at = |following: u32, pause: u32, stall: u32| {
        let (mut purge, mut actions) = (NodePurge::new(3600 * SECOND), TaskActions::new());
        std::iter::once(0).chain(stall..1000).find(|minute| {
            let now = Instant::ZERO + 60 * *minute * SECOND;
            let at = TaskContext {
                has_leader: true,
                now,
                wall: WallTime::default(),
                read_until: now,
                state: &state,
                is_leader: *minute >= following,
                is_ready: true,
                watches_agents: false,
                has_acl: false,
                may_reencrypt: false,
                keeps_recovery_key: false,
                retention: None,
            };
            purge.check(&at, *minute < pause, &mut actions);
            !actions.is_empty()
        })
    };
    assert_eq!([proposed_at(30, 0, 0), proposed_at(100, 0, 0)], [Some(60), Some(105)]);
    assert_eq!([proposed_at(0, 100, 0), proposed_at(0, 0, 100)], [Some(159), Some(158)]);
}

#[test]
fn a_node_without_an_agent_is_never_down_or_purged() {
    let mut rig = with_down_nodes(0, AFTER);
    let registration = CatalogRegistration { node: "rds".into(), address: "192.0.2.9".into(), ..Default::default() };
    let request = RegisterRequest { definitions: Vec::new(), registration, write: write() };
    let head = RequestHead { seq: 1, service_method: "Holdfast.CatalogRegister".to_owned() };
    let conn = rig.accept(Listener::Rpc, "127.0.0.1:4000");
    rig.say(conn, &[vec![1], head.to_bytes(), request.to_bytes()].concat());
    rig.answer::<Raw>(conn).unwrap();
    rig.call("Node.Register", &self::registration(1, "n"));
    assert_eq!(nodes_after(&mut rig, 700), 1);
    rig.lead(9);
    assert_eq!(nodes_after(&mut rig, 700), 1);
    let state = rig.current_state.load();
    assert!(state.agentless_node("rds").is_some() && state.ready_node_count() == 1 && state.agents().len() == 0);
}
