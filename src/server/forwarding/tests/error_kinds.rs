//! Tests that an error's status and its effect on health do not depend on the input that its text quotes.

use std::time::Duration;

use serde_json::json;

use super::pair::{ALL, Pair};
use crate::server::tests::rig::{Rig, node_id, registration};
use crate::wire::body::health::HealthResponse;
use crate::wire::body::query::GenericRequest;

const QUOTED: [&str; 8] = [
    "Permission denied",
    "ACL token not found",
    "session key is wrong",
    "x, which is not in this key ring",
    "No cluster leader",
    "leadership lost while committing log",
    "rpc: can't find service Holdfast.X",
    "connection reset by peer",
];

/// Returns the head and the body of the response to a request.
fn ask(pair: &mut Pair, line: &str, body: &str) -> String {
    let conn = pair.entry().dial_http();
    let request = format!("{line} HTTP/1.1\r\nHost: localhost\r\nContent-Length: {}\r\n\r\n{body}", body.len());
    pair.entry().say(conn, request.as_bytes());
    pair.wait(Duration::from_millis(500));
    String::from_utf8_lossy(&pair.entry().received(conn)).into_owned()
}

/// Returns the health conditions that are about failed calls.
fn conditions(pair: &mut Pair) -> Vec<String> {
    let conn = pair.entry().call("Holdfast.Health", &GenericRequest::default());
    let health: HealthResponse = pair.entry().answer(conn).unwrap();
    health.conditions.into_iter().map(|condition| condition.name).filter(|name| name.starts_with("calls_")).collect()
}

#[test]
fn quoted_input_changes_neither_the_status_nor_health() {
    for via in ALL {
        for quoted in QUOTED {
            let mut pair = Pair::new(via);
            for _ in 0..30 {
                let body = json!({ "SchedulerAlgorithm": quoted }).to_string();
                let response = ask(&mut pair, "PUT /v1/operator/scheduler/configuration", &body);
                assert!(response.starts_with("HTTP/1.1 400 ") && response.ends_with(quoted), "{via:?}: {response}");
            }
            assert_eq!(conditions(&mut pair), [""; 0], "{via:?}: {quoted}");
        }
    }
}

#[test]
fn an_error_of_no_particular_kind_keeps_its_status_across_a_hop() {
    for via in ALL {
        let mut pair = Pair::new(via);
        let mut status = |name: &str| {
            let response = ask(&mut pair, "PUT /v1/namespace", &json!({ "Name": name }).to_string());
            assert!(response.contains(name), "{via:?}: {response}");
            response[..12].to_owned()
        };
        let usual = status("not a name");
        for quoted in QUOTED {
            assert_eq!(status(quoted), usual, "{via:?}: {quoted}");
        }
    }
}

#[test]
fn an_error_of_a_node_keeps_its_status() {
    for (error, status) in [("Permission denied", "403"), ("No path to node", "404"), ("broken", "500")] {
        let mut rig = Rig::new();
        rig.call("Node.Register", &registration(1, "n"));
        let (link, wall) = (rig.dial(6), rig.server.ctx.wall);
        rig.server.conns.bind_node(link, &node_id(1).into(), wall);
        let conn = rig.dial_http();
        let target = format!("/v1/client/stats?node_id={}", node_id(1));
        rig.say(conn, format!("GET {target} HTTP/1.1\r\nHost: localhost\r\n\r\n").as_bytes());
        super::answer(&mut rig, Err(error));
        assert_eq!(&String::from_utf8_lossy(&rig.received(conn))[9..12], status, "{error}");
    }
}
