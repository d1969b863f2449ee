//! Tests of who may read a process's metrics and reload an agent from another machine.

use super::*;
use crate::server::io::Listener;
use crate::server::tests::large_bodies::response;
use crate::server::tests::large_calls::{ROOT, with_acls};
use crate::server::tests::rig::Rig;

const METRICS: &str = "GET /v1/agent/metrics";

fn request(line: &str, token: &str) -> Vec<u8> {
    format!("{line} HTTP/1.1\r\nHost: 127.0.0.1\r\nX-Consul-Token: {token}\r\nContent-Length: 0\r\n\r\n").into_bytes()
}

#[test]
fn a_server_with_acls_shows_its_metrics_over_loopback_or_for_a_token() {
    for (mut rig, peer, token, expected) in [
        (with_acls(), "127.0.0.1:1", "", 200),
        (with_acls(), "192.0.2.7:1", "", 403),
        (with_acls(), "192.0.2.7:1", ROOT, 200),
        (Rig::new(), "192.0.2.7:1", "", 200),
    ] {
        let conn = rig.accept(Listener::Consul, peer);
        // The connection serves the next request too.
        for _ in 0..2 {
            rig.say(conn, &request(METRICS, token));
            let (status, text) = response(&mut rig, conn);
            assert_eq!((status, text.contains("Gauges")), (expected, expected == 200), "{peer} {token}: {text}");
        }
    }
}

#[test]
fn an_agent_asks_its_servers_about_a_caller_from_another_machine() {
    let mut fakes = Fakes::new(false);
    fakes.relay.settings.relay.as_mut().unwrap().node = Some(crate::agent::tests::setup().into());
    fakes.catalog.refused = Some("unknown");
    let mut ask = |line: &str, token: &str| {
        let conn = fakes.client_at(Listener::Consul, &request(line, token));
        fakes.wait(SECOND);
        fakes.feed(Input::ServicesReloaded(Err("the files were read".to_owned())));
        fakes.wait(SECOND);
        String::from_utf8_lossy(fakes.received(conn)).into_owned()
    };
    for (line, proof, allowed) in
        [(METRICS, "Gauges", &["reader", "writer"][..]), ("PUT /v1/agent/reload", "the files were read", &["writer"])]
    {
        for token in ["", "unknown", "other", "reader", "writer"] {
            let (text, is_allowed) = (ask(line, token), allowed.contains(&token));
            let found = (text.contains(proof), text.starts_with("HTTP/1.1 403"));
            assert_eq!(found, (is_allowed, !is_allowed), "{line} {token}: {text}");
        }
    }
}
