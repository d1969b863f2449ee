//! Tests of servers that are older than the oldest supported release.

use std::time::Duration;

use super::{World, cluster};
use crate::server::peers::floor::objection;
use crate::wire::entry::server::{ServerRecord, recorded_build};
use crate::wire::entry::{Command, NEWEST_COMMAND};
use crate::wire::raft::{Hello, ServerHello};

const SECOND: Duration = Duration::from_secs(1);
const REMEDY: &str = "go through 0.1.4 first, or upgrade all servers together";

fn outdated_cause(world: &World, n: usize) -> Option<String> {
    let conditions = world.server(n).health.conditions();
    conditions.iter().find(|it| it.name == "servers_outdated").map(|it| it.cause.clone())
}

#[test]
fn a_hello_is_refused_for_its_version_or_its_newest_command() {
    for (build, newest_command, is_refused) in [
        ("0.1.0", 0, true),
        ("0.1.3", 100, true),
        ("0.1.3", NEWEST_COMMAND, true),
        ("0.1.4", 108, true),
        ("0.1.4", 111, false),
        ("0.1.10", NEWEST_COMMAND + 1, false),
    ] {
        let server = ServerHello { build: build.to_owned(), ..ServerHello::default() };
        let reason = objection(&Hello { server, newest_command, ..Hello::default() });
        assert_eq!(reason.is_some_and(|it| it.ends_with(REMEDY)), is_refused, "{build} {newest_command}");
    }
}

#[test]
fn a_member_of_0_1_3_is_refused_in_both_directions_and_seldom_logged() {
    let (mut world, leader) = cluster();
    let old = (leader + 1) % 3;
    world.hosts.iter_mut().for_each(|host| host.lines.clear());
    world.kill(old);
    world.hosts[old].settings.version = "0.1.3".to_owned();
    world.start(old, 1 << 40);
    world.run(40 * SECOND);
    let id = world.hosts[old].settings.server_id.clone();
    let links = &world.server(leader).peers.machine.links;
    assert!(links.to_server(&id).is_none() && links.inbound_from(&id).is_none());
    let refusals = world.hosts[leader].lines.iter().filter(|line| line.contains(REMEDY)).count();
    assert!((1..=4).contains(&refusals), "{:#?}", world.hosts[leader].lines);
    assert!(world.logged(old, REMEDY), "the old server is told: {:#?}", world.hosts[old].lines);

    world.kill(old);
    world.hosts[old].settings.version = "0.1.4".to_owned();
    world.start(old, 1 << 40);
    world.run(5 * SECOND);
    assert!(world.server(leader).peers.machine.links.to_server(&id).is_some());
}

#[test]
fn servers_that_were_upgraded_together_serve_although_an_old_member_never_returns() {
    let (mut world, leader) = cluster();
    let records: Vec<_> = world.server(leader).current_state.load().servers().cloned().collect();
    for record in records {
        let build = recorded_build("0.1.3", 100, 0);
        world.propose(leader, Command::ServerUpsert(ServerRecord { build, ..ServerRecord::clone(&record) }));
    }
    world.run(SECOND / 50);
    (0..3).for_each(|n| world.kill(n));
    let leader = world.elect(2, 1 << 40, 15 * SECOND);

    let state = world.server(leader).current_state.load_full();
    let old: Vec<&str> = state.servers().filter(|it| it.build.starts_with("0.1.3")).map(|it| &*it.name).collect();
    assert_eq!(old, ["s2"]);
    for n in 0..2 {
        assert!(outdated_cause(&world, n).is_some_and(|cause| cause.ends_with(": s2")), "{:#?}", world.hosts[n].lines);
    }
    world.run(60 * SECOND);
    assert_eq!((world.server(leader).peers.is_member(102), outdated_cause(&world, leader)), (false, None));
}
