//! Tests of a relay that moves event streams and blocking queries to servers that work, close, stall or lag.

mod agent_rules;
mod fakes;
mod lookups;
mod pings;
mod silence;
mod startup;

use std::time::Duration;

use self::fakes::{Fakes, SERVERS, Script, TRANSFER_TIMEOUT};
use crate::base::id::ConnId;
use crate::server::io::Input;
use crate::server::machine::Machine;
use crate::server::tests::rig::query_options;
use crate::wire::body::event::EventStreamRequest;
use crate::wire::body::query::{GenericRequest, QueryOptions};
use crate::wire::class::NO_LEADER;
use crate::wire::msgpack::{Decoder, Msg};
use crate::wire::rpc::{ReplyHead, RequestHead};
use crate::wire::streaming::StreamingHeader;

const SECOND: Duration = Duration::from_secs(1);
/// The scripts with which a server cannot continue an event stream.
const FAILING: [Script; 8] = [
    Script::Down,
    Script::Closes,
    Script::Stalls,
    Script::OnlyAcks,
    Script::Refuses,
    Script::Quits,
    Script::Lags,
    Script::Forgot,
];

impl Fakes {
    fn open(&mut self, method: &str) -> ConnId {
        let header = StreamingHeader { method: method.to_owned() }.to_bytes();
        self.client(&[&[5], &header[..], &EventStreamRequest::default().to_bytes()].concat())
    }

    /// Opens an event stream, and returns its client's connection and its server.
    fn subscriber(&mut self) -> (ConnId, usize) {
        let conn = self.open("Event.Stream");
        self.assert_whole(conn);
        (conn, self.only_server())
    }

    fn query(&mut self, min_query_index: u64, allow_stale: bool) -> ConnId {
        let query = QueryOptions { min_query_index, allow_stale, ..query_options() };
        let head = RequestHead { seq: 1, service_method: "Node.List".to_owned() }.to_bytes();
        self.client(&[&[1], &head[..], &GenericRequest { query }.to_bytes()].concat())
    }

    fn error_of(&self, conn: ConnId) -> String {
        ReplyHead::decode(&mut Decoder::new(self.received(conn))).unwrap().error
    }

    #[track_caller]
    fn only_server(&self) -> usize {
        let serving = self.serving();
        assert_eq!(serving.len(), 1, "{serving:?}");
        serving[0]
    }

    fn leave(&mut self, server: usize) {
        self.relay.leave_server(self.now, SERVERS[server]);
    }

    /// Asserts that a subscriber has every entry once and in order, and no error.
    #[track_caller]
    fn assert_whole(&self, conn: ConnId) {
        assert_eq!(self.events(conn), ((1..=self.index).collect(), None), "{:?}", self.scripts);
    }
}

#[test]
fn a_stream_moves_without_losing_or_repeating_an_event() {
    for is_nomad in [false, true] {
        let mut fakes = Fakes::new(is_nomad);
        let (conn, old) = fakes.subscriber();
        fakes.leave(old);
        fakes.wait(SECOND / 10);
        assert_eq!(fakes.serving().len(), 2, "the old stream stays during the probation");
        fakes.write_for(2 * SECOND);
        fakes.assert_whole(conn);
        assert_ne!(fakes.only_server(), old);
        assert_eq!(fakes.counts(), [1, 0, 0]);
        assert!(fakes.relay.metrics().prometheus().contains("message_size_bytes_count{kind=\"stream\"} 1\n"));
    }
}

// R4.17
#[test]
fn a_failed_move_leaves_the_stream_where_it_was() {
    let at_nomad = [Script::Closes, Script::Stalls, Script::Refuses, Script::Quits, Script::Forgot];
    for (script, is_nomad) in FAILING.map(|script| (script, false)).into_iter().chain(at_nomad.map(|s| (s, true))) {
        let mut fakes = Fakes::new(is_nomad);
        let (conn, old) = fakes.subscriber();
        fakes.script_others(old, script);
        fakes.leave(old);
        for _ in 0..=TRANSFER_TIMEOUT.as_secs() {
            fakes.write_for(SECOND);
            fakes.assert_whole(conn);
        }
        let counts @ [done, recovered, failed] = fakes.counts();
        assert!(done == 0 && (1..20).contains(&recovered) && failed == 0, "{script:?}: {counts:?}");
        assert!(fakes.dials < 60, "{}", fakes.dials);
        // The move is over: nothing happens when the others recover.
        fakes.script_others(old, Script::Works);
        fakes.write_for(5 * SECOND);
        fakes.assert_whole(conn);
        assert_eq!((fakes.only_server(), fakes.counts()), (old, counts));
    }
}

#[test]
fn a_stream_whose_server_is_lost_finds_the_one_that_works() {
    for (script, offset) in FAILING.into_iter().flat_map(|script| [(script, 1), (script, 2)]) {
        let mut fakes = Fakes::new(false);
        let (conn, old) = fakes.subscriber();
        fakes.script((old + offset) % 3, script);
        fakes.script(old, Script::Closes);
        fakes.write_for(5 * SECOND);
        fakes.assert_whole(conn);
        assert_eq!(fakes.only_server(), (old + 3 - offset) % 3);
        assert!(matches!(fakes.counts(), [1, 0 | 1, 0]), "{script:?}: {:?}", fakes.counts());
    }
}

#[test]
fn the_transfer_timeout_bounds_a_forced_move() {
    for script in [Script::Down, Script::Closes, Script::Stalls, Script::OnlyAcks, Script::Quits] {
        let mut fakes = Fakes::new(false);
        let (conn, old) = fakes.subscriber();
        fakes.script_others(old, script);
        fakes.script(old, Script::Closes);
        fakes.wait(TRANSFER_TIMEOUT - SECOND / 10);
        fakes.assert_whole(conn);
        fakes.wait(SECOND / 10);
        assert_eq!(fakes.events(conn).1.as_deref(), Some(NO_LEADER), "{script:?}");
        assert!(matches!(fakes.counts(), [0, 1..20, 1]), "{script:?}: {:?}", fakes.counts());
        assert!(fakes.dials < 60, "{script:?}: {}", fakes.dials);
    }
}

#[test]
fn a_gap_or_a_refusal_reaches_the_client_if_no_server_is_better() {
    for (script, error, counted) in
        [(Script::Forgot, None, [1, 0]), (Script::Refuses, Some("Permission denied"), [0, 1])]
    {
        let mut fakes = Fakes::new(false);
        let (conn, old) = fakes.subscriber();
        fakes.script_others(old, script);
        fakes.script(old, Script::Down);
        fakes.wait(2 * SECOND);
        assert_eq!(fakes.events(conn).1.as_deref(), error);
        assert_eq!(String::from_utf8_lossy(fakes.received(conn)).contains("\"Gap\""), error.is_none());
        let [done, _, failed] = fakes.counts();
        assert_eq!([done, failed], counted);
    }
}

#[test]
fn losing_the_old_server_late_in_a_voluntary_move_restarts_the_timeout() {
    let mut fakes = Fakes::new(false);
    let (conn, old) = fakes.subscriber();
    fakes.script_others(old, Script::Closes);
    fakes.leave(old);
    fakes.write_for(TRANSFER_TIMEOUT - SECOND);
    fakes.script(old, Script::Closes);
    fakes.write_for(2 * SECOND);
    fakes.script_others(old, Script::Works);
    fakes.write_for(8 * SECOND);
    fakes.assert_whole(conn);
}

#[test]
fn a_return_to_the_same_server_is_no_success() {
    let mut fakes = Fakes::new(false);
    let (conn, old) = fakes.subscriber();
    fakes.script_others(old, Script::Down);
    fakes.script(old, Script::Down);
    fakes.script(old, Script::Works);
    fakes.write_for(8 * SECOND);
    fakes.assert_whole(conn);
    assert!(matches!(fakes.counts(), [0, 2..20, 0]), "{:?}", fakes.counts());
}

#[test]
fn a_quiet_stream_moves_to_a_nomad_server_that_sends_nothing() {
    let mut fakes = Fakes::new(true);
    let (conn, old) = fakes.subscriber();
    fakes.script_others(old, Script::OnlyAcks);
    fakes.leave(old);
    fakes.wait(2 * SECOND);
    assert_ne!(fakes.only_server(), old);
    assert_eq!(fakes.counts(), [1, 0, 0]);
    fakes.write_for(SECOND);
    fakes.assert_whole(conn);
}

#[test]
fn a_client_that_leaves_during_a_move_leaves_no_stream_behind() {
    let mut fakes = Fakes::new(false);
    let (conn, old) = fakes.subscriber();
    fakes.leave(old);
    fakes.wait(SECOND / 10);
    fakes.feed(Input::Failed { conn, error: "connection reset by peer".to_owned() });
    fakes.wait(SECOND);
    assert_eq!((fakes.serving(), fakes.counts()), (vec![], [0, 0, 0]));
}

#[test]
fn a_new_stream_is_not_left_waiting_by_silent_servers() {
    for method in ["Event.Stream", "Agent.Monitor"] {
        let mut fakes = Fakes::new(false);
        (0..3).for_each(|server| fakes.script(server, Script::Stalls));
        let conn = fakes.open(method);
        fakes.wait(TRANSFER_TIMEOUT);
        assert!(fakes.events(conn).1.is_some(), "{method}");
        assert_eq!(fakes.counts(), [0, 0, 0]);
    }
}

#[test]
fn an_event_larger_than_the_window_arrives() {
    let mut fakes = Fakes::new(false);
    let (conn, _) = fakes.subscriber();
    fakes.padding = 700 * 1024;
    fakes.write_for(SECOND);
    fakes.assert_whole(conn);
}

#[test]
fn calls_avoid_a_server_that_accepts_and_closes() {
    for (broken, allow_stale) in [(0, true), (1, true), (2, true), (0, false)] {
        let mut fakes = Fakes::new(false);
        fakes.script(broken, Script::Closes);
        for _ in 0..300 {
            let conn = fakes.query(0, allow_stale);
            if fakes.received(conn).is_empty() {
                fakes.wait(SECOND / 2);
            }
            assert_eq!(fakes.error_of(conn), "");
            fakes.feed(Input::Eof { conn });
        }
        assert!(fakes.dials < 20, "{}", fakes.dials);
        let metrics = fakes.relay.metrics().prometheus();
        let failed = |outcome: &str| {
            let prefix = format!("holdfast_forwarded_calls_total{{outcome=\"{outcome}\"}} ");
            metrics.lines().find_map(|line| line.strip_prefix(&prefix)).map_or(0, |count| count.parse().unwrap())
        };
        assert!(failed("lost") + failed("unsent") <= 1_u32, "{metrics}");
    }
}

#[test]
fn moved_blocking_queries_are_counted() {
    let mut fakes = Fakes::new(false);
    let conn = fakes.query(9, true);
    let old = fakes.only_server();
    fakes.leave(old);
    fakes.wait(SECOND);
    assert_eq!(fakes.counts(), [1, 0, 0]);
    fakes.script(fakes.only_server(), Script::Down);
    fakes.wait(SECOND);
    assert_eq!(fakes.counts(), [2, 0, 0]);
    assert!(fakes.received(conn).is_empty());
    assert!(fakes.relay.metrics().prometheus().contains("message_size_bytes_count{kind=\"query\"} 2\n"));
}

#[test]
fn a_blocking_query_that_finds_no_other_server_returns_or_fails() {
    for script in [Script::Down, Script::Closes, Script::Stalls] {
        let mut fakes = Fakes::new(false);
        let conn = fakes.query(9, true);
        let old = fakes.only_server();
        fakes.script_others(old, script);
        fakes.leave(old);
        fakes.wait(TRANSFER_TIMEOUT + SECOND);
        assert_eq!((fakes.only_server(), fakes.received(conn)), (old, &[][..]), "{script:?}");
        assert!(matches!(fakes.counts(), [0, 1..20, 0]), "{script:?}: {:?}", fakes.counts());

        fakes.script(old, Script::Down);
        fakes.wait(TRANSFER_TIMEOUT);
        assert_eq!(fakes.error_of(conn), NO_LEADER, "{script:?}");
        assert!(matches!(fakes.counts(), [0, _, 1]), "{script:?}: {:?}", fakes.counts());
    }
}
