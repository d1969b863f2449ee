//! Tests of a relay on a server without I/O.

use std::collections::BTreeMap;
use std::time::Duration;

use super::rig::{Rig, settings};
use crate::config::RelayConfig;
use crate::forward::servers::Neighbour;
use crate::server::io::{Relay, Settings};
use crate::state::State;
use crate::wire::first_byte::FirstByte;

#[test]
fn a_raft_link_to_a_relay_is_refused_and_leaves_its_servers_alone() {
    let relay = Some(Relay::from(RelayConfig { servers: vec!["a:1".to_owned()], ..RelayConfig::default() }));
    let mut rig = Rig::with(Settings { relay, ..settings() }, State::new(), BTreeMap::new());
    let leader = Neighbour { address: "a:1".into(), id: "a".into(), name: "a".into(), leads: true, is_alive: true };
    rig.server.forwarding.servers.set_neighbours(vec![leader]);

    rig.dial(FirstByte::Raft as u8);
    rig.wait(Duration::from_secs(5));

    assert_eq!(rig.server.forwarding.servers.leader().map(|address| &**address), Some("a:1"));
    assert!(rig.lines.iter().any(|line| line.starts_with("refused a raft link")), "{:?}", rig.lines);
}
