//! ACLs that are on at some servers and off at others.

use crate::config::consul::DefaultPolicy;
use std::time::Duration;

use super::{World, cluster};
use crate::server::io::Listener;

const STALE: &str = "/v1/nodes?stale";

fn restart_with_acls(world: &mut World, n: usize, enabled: bool) {
    world.kill(n);
    world.hosts[n].settings.acl_enabled = enabled;
    world.run(Duration::from_secs(2));
    world.start(n, 1 << 40);
    world.run(Duration::from_secs(8));
}

fn status(world: &mut World, n: usize, target: &str) -> String {
    let conn = world.ask(n, "GET", target);
    world.run(Duration::from_secs(2));
    world.received(n, conn).lines().next().unwrap_or_default().to_owned()
}

#[test]
fn one_server_with_acls_off_does_not_bypass_the_clusters_acls() {
    let mut world = World::new(3, 3);
    (1..3).for_each(|n| world.hosts[n].settings.acl_enabled = true);
    let leader = world.elect(3, 1 << 40, Duration::from_secs(8));
    assert_ne!(leader, 0);
    for n in 0..3 {
        for target in [STALE, "/v1/nodes", "/v1/nodes?consistent"] {
            assert!(status(&mut world, n, target).contains("403"), "server {n} {target}");
        }
    }
    let text = "s0 does not lead: its acl.enabled is false";
    assert!(world.logged(0, text), "{:#?}", world.hosts[0].lines);
    assert!(world.hosts[0].status.contains("does not lead"), "{}", world.hosts[0].status);
    // Nor does it when it is asked to lead, or when whoever leads is gone.
    let id = world.hosts[0].settings.server_id.clone();
    let conn = world.ask(0, "PUT", &format!("/v1/operator/raft/transfer-leadership?id={id}"));
    world.run(Duration::from_secs(2));
    assert!(!world.received(0, conn).starts_with("HTTP/1.1 200"));
    world.kill(leader);
    for _ in 0..100 {
        world.run(Duration::from_millis(100));
        assert_ne!(world.leader(), Some(0));
    }
    assert_eq!(world.leader(), Some(3 - leader));
    // Alone with its data it is as silent.
    world.kill(3 - leader);
    world.run(Duration::from_secs(5));
    assert!(!status(&mut world, 0, STALE).contains("200"));
}

#[test]
fn acls_are_switched_on_server_by_server() {
    let (mut world, first) = cluster();
    for n in [(first + 1) % 3, first, (first + 2) % 3] {
        assert!(status(&mut world, (n + 1) % 3, "/v1/status/leader").contains("200"));
        restart_with_acls(&mut world, n, true);
        let leader = world.leader();
        assert!(leader.is_some_and(|leader| world.hosts[leader].settings.acl_enabled), "{leader:?}");
        for n in 0..3 {
            assert!(status(&mut world, n, STALE).contains("403"), "server {n}");
        }
    }
    assert!((0..3).all(|n| world.server(n).leader.lax.is_none()));
}

#[test]
fn server_that_allows_by_default_yields_to_one_that_denies() {
    // A key that may be read is not found.
    for (allowing, expected) in [(3, "HTTP/1.1 404"), (2, "HTTP/1.1 403")] {
        let mut world = World::new(3, 3);
        for (n, host) in world.hosts.iter_mut().enumerate() {
            host.settings.acl_enabled = true;
            host.settings.is_open = true;
            host.settings.default_policy = if n < allowing { DefaultPolicy::Allow } else { DefaultPolicy::Deny };
        }
        world.elect(3, 1 << 40, Duration::from_secs(8));
        for n in 0..3 {
            let conns = ["/v1/kv/a?stale", "/v1/kv/a"].map(|target| world.ask_on(n, Listener::Consul, "GET", target));
            world.run(Duration::from_secs(1));
            for response in conns.map(|conn| world.received(n, conn)) {
                assert!(response.starts_with(expected), "{allowing} allow, server {n}: {response}");
            }
        }
        if allowing == 2 {
            assert_eq!(world.leader(), Some(2));
            let text = "its consul.default_policy is allow, that of s2 is deny";
            assert!((0..2).all(|n| world.logged(n, text)), "{:#?}", world.hosts[0].lines);
        }
    }
}
