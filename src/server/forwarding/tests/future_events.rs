//! Tests of event streams that start at an index in the future, at a leader, a follower and a relay.

use std::collections::BTreeMap;
use std::time::Duration;

use super::pair::{ALL, Pair, Via};
use crate::base::id::ConnId;
use crate::server::tests::rig::{node_id, query_options, registration};
use crate::wire::body::event::EventStreamRequest;

/// Subscribes over RPC and over HTTP between the registrations of two nodes. Returns what each subscriber has received
/// after `time`.
fn received(via: Via, index: i64, time: Duration) -> [String; 2] {
    let mut pair = Pair::new(via);
    pair.leader.call("Node.Register", &registration(1, "before"));
    let query = query_options();
    let rpc = pair.entry().stream("Event.Stream", &EventStreamRequest { topics: BTreeMap::new(), index, query });
    let http = pair.entry().dial_http();
    pair.entry().say(http, format!("GET /v1/event/stream?index={index} HTTP/1.1\r\nHost: a\r\n\r\n").as_bytes());
    pair.exchange();
    pair.leader.call("Node.Register", &registration(2, "after"));
    pair.exchange();
    pair.wait(time);
    let texts = [rpc, http].map(|conn: ConnId| String::from_utf8_lossy(&pair.entry().received(conn)).into_owned());
    for text in &texts {
        let has = |number| text.matches(&format!("\"Key\":\"{}\"", node_id(number))).count();
        assert_eq!((has(1), has(2), text.contains("resubscribe")), (0, 1, false), "{via:?} from {index}: {text}");
    }
    texts
}

#[test]
fn the_largest_index_starts_with_the_next_event() {
    // A follower serves such a stream from its own events, as the leader does.
    for via in [Via::Leader, Via::Relay] {
        for time in [Duration::ZERO, Duration::from_secs(6)] {
            assert!(received(via, i64::MAX, time).iter().all(|text| !text.contains("Gap")));
        }
    }
}

#[test]
fn another_index_in_the_future_gets_a_gap_and_then_every_event_since_it_subscribed() {
    for via in ALL {
        for (index, time) in [(1_000, Duration::from_secs(6)), (99_999, Duration::ZERO)] {
            assert!(received(via, index, time).iter().all(|text| text.contains("\"Gap\":{\"From\":0,")));
        }
    }
}
