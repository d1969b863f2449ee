//! Tests of a relay that starts while some of its servers are down or silent.

use super::*;
use crate::server::io::KnownServers;

/// Returns what an agent remembers whose configuration has only the first server.
fn remembered() -> KnownServers {
    let mut fakes = Fakes::starting(false, [Script::Works; 3], &SERVERS[..1], Some(KnownServers::default()));
    assert_eq!(fakes.remembered.len(), 1);
    fakes.remembered.remove(0)
}

fn has_servers(fakes: &Fakes) -> bool {
    !fakes.relay.forwarding.servers.neighbours().is_empty()
}

#[test]
fn the_only_live_server_is_found_within_a_second() {
    for script in [Script::Down, Script::Stalls] {
        for (configured, known) in [(&SERVERS[..1], Some(remembered())), (&SERVERS[..], None)] {
            let fakes = Fakes::starting(false, [script, script, Script::Works], configured, known);
            assert!(has_servers(&fakes) && fakes.remembered.is_empty(), "{script:?} {configured:?}");
        }
    }
}

#[test]
fn remembered_servers_are_not_used_after_an_edit_or_in_another_cluster() {
    for (configured, cluster, is_used) in [(0, 0, true), (1, 0, false), (0, 1, false)] {
        let mut fakes = Fakes::starting(false, [Script::Down; 3], &[SERVERS[configured]], Some(remembered()));
        fakes.catalog.cluster = cluster;
        fakes.script(2, Script::Works);
        fakes.wait(60 * SECOND);
        assert_eq!(has_servers(&fakes), is_used, "{configured} {cluster}");
        fakes.script(configured, Script::Works);
        fakes.wait(10 * SECOND);
        assert_eq!((has_servers(&fakes), fakes.remembered.len()), (true, usize::from(!is_used)));
    }
}

#[test]
fn the_cluster_that_a_reload_has_unlisted_is_not_remembered_for_the_new_list() {
    for (address, writes) in [("10.0.0.9:4647", 0), (SERVERS[1], 1)] {
        let mut fakes = Fakes::starting(false, [Script::Works; 3], &SERVERS[..1], Some(remembered()));
        let server = &mut fakes.relay;
        server.settings.relay.as_mut().unwrap().keys.servers = vec![address.to_owned()];
        server
            .relay
            .as_mut()
            .unwrap()
            .reload(crate::server::context::context!(server, fakes.now), &mut server.forwarding);
        fakes.wait(SECOND);
        assert_eq!(fakes.remembered.len(), writes);
    }
}
