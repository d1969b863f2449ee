//! Tests of the health conditions of a lone server and of a relay.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use super::rig::{Log, Rig, START, registration, settings};
use crate::config::RelayConfig;
use crate::consensus::{Leadership, Notice};
use crate::server::io::{Input, ProcessStats, Relay, Settings};
use crate::state::State;
use crate::wire::body::health::HealthResponse;
use crate::wire::body::query::GenericRequest;

const SECOND: Duration = Duration::from_secs(1);
const NONE: [&str; 0] = [];

/// Returns each condition as `severity name`.
fn conditions(rig: &mut Rig) -> Vec<String> {
    let conn = rig.call("Holdfast.Health", &GenericRequest::default());
    let health: HealthResponse = rig.answer(conn).unwrap();
    health.conditions.iter().map(|one| format!("{} {}", one.severity, one.name)).collect()
}

fn logged(rig: &Rig, part: &str) -> usize {
    rig.lines.iter().filter(|line| line.contains(part)).count()
}

#[test]
fn a_log_that_hangs_is_reported_without_another_input() {
    let mut rig = Rig::new();
    rig.log = Log::Waits;
    rig.call("Node.Register", &registration(1, "n"));
    rig.wait(4 * SECOND);
    assert_eq!(conditions(&mut rig), NONE);
    rig.wait(2 * SECOND);
    assert_eq!(logged(&rig, "began: name=writes_stalled"), 1, "{:?}", rig.lines);
    rig.wait(60 * SECOND);
    assert_eq!(conditions(&mut rig), ["unavailable writes_stalled"]);
    rig.log = Log::Applies;
    rig.agree();
    assert_eq!(conditions(&mut rig), NONE);
    assert_eq!((logged(&rig, "health condition began"), logged(&rig, "ended: name=writes_stalled")), (1, 1));
}

#[test]
fn a_shutdown_during_an_outage_is_no_recovery() {
    let mut rig = Rig::new();
    rig.feed(Input::Notices(vec![Notice::Leadership(Leadership::default())]));
    rig.wait(6 * SECOND);
    rig.feed(Input::Stop);
    assert_eq!((logged(&rig, "began: name=no_leader"), logged(&rig, "condition ended")), (1, 0));
}

#[test]
fn an_idle_server_needs_no_timer() {
    let mut rig = Rig::new();
    assert_eq!(conditions(&mut rig), NONE);
    rig.wait(2 * SECOND);
    rig.now += SECOND;
    rig.feed(Input::Timeout);
    assert_eq!(rig.server.health.next(), None);
}

#[test]
fn an_election_raises_no_alarm_but_a_lasting_one_does() {
    for (seconds, expected) in [(3, &NONE[..]), (6, &["unavailable no_leader"])] {
        let mut rig = Rig::new();
        rig.feed(Input::Notices(vec![Notice::Leadership(Leadership::default())]));
        rig.wait(seconds * SECOND);
        assert_eq!(conditions(&mut rig), expected);
        rig.lead(3);
        assert_eq!(conditions(&mut rig), NONE);
        assert_eq!(logged(&rig, "health condition"), 2 * expected.len());
    }
}

#[test]
fn a_leader_is_unavailable_until_it_has_a_key_and_degraded_while_it_lacks_one() {
    let mut first = Rig::new();
    let without_its_key = |first: &Rig| {
        let mut rig =
            Rig::on(State::clone(&first.current_state.load()), BTreeMap::from([("other".to_owned(), [1; 32])]));
        rig.wait(6 * SECOND);
        rig
    };
    assert_eq!(conditions(&mut without_its_key(&first)), NONE, "the key encrypts nothing");
    first.put("a", &first.newest(), b"\x80");
    let mut rig = without_its_key(&first);
    assert_eq!(conditions(&mut rig), ["degraded missing_keys"]);

    rig.disk = Ok(false);
    rig.server = crate::server::Server::new(settings(), Arc::clone(&rig.current_state), rig.now, rig.server.ctx.wall);
    rig.lead(3);
    assert_eq!(conditions(&mut rig), ["unavailable starting"]);
    rig.wait(6 * SECOND);
    assert_eq!(conditions(&mut rig), ["unavailable missing_keys"]);

    // Neither an election nor a replacement key interrupts the condition.
    rig.feed(Input::Notices(vec![Notice::Leadership(Leadership::default())]));
    rig.wait(3 * SECOND);
    rig.disk = Ok(true);
    rig.lead(4);
    rig.wait(SECOND);
    assert_eq!(conditions(&mut rig), ["degraded missing_keys"]);
    assert_eq!(logged(&rig, "ended: name=missing_keys"), 0);
}

#[test]
fn writes_that_keep_failing_are_reported_whatever_the_cause() {
    let mut rig = Rig::new();
    rig.log = Log::Loses;
    for second in 0..7 {
        assert_eq!(conditions(&mut rig).is_empty(), second <= 5, "after {second} s");
        rig.call("Node.Register", &registration(1, "n"));
        rig.wait(SECOND);
    }
    assert_eq!(conditions(&mut rig), ["unavailable calls_failing"]);
    // A load balancer sends nothing more.
    rig.wait(3 * SECOND);
    assert_eq!(conditions(&mut rig), NONE);
}

#[test]
fn invalid_calls_raise_no_health_condition() {
    let mut rig = Rig::new();
    for _ in 0..12 {
        rig.call("Node.Register", &GenericRequest::default());
        rig.call("Node.Register", &registration(1, ""));
        rig.wait(SECOND);
    }
    assert_eq!(conditions(&mut rig), NONE);
}

#[test]
fn certificates_and_the_audit_log_are_reported() {
    let [past, soon, future] = [-1, 29 * 86_400, 31 * 86_400].map(|seconds| START / 1_000_000_000 + seconds);
    let expiring = |times: [i64; 2]| ProcessStats {
        certificates: times.map(|time| ("file".to_owned(), time)).to_vec(),
        ..ProcessStats::default()
    };
    let mut rig = Rig::new();
    for (stats, expected) in [
        (expiring([past, future]), &["unavailable certificate_expired"][..]),
        (expiring([future, past]), &["degraded certificate_expired"]),
        (expiring([soon, future]), &["degraded certificate_expiring"]),
        (expiring([future, soon]), &["degraded certificate_expiring"]),
        (expiring([future, future]), &NONE),
        (ProcessStats { audit_lines_lost: 1, ..ProcessStats::default() }, &["degraded audit_failing"]),
    ] {
        rig.feed(Input::Process(stats));
        assert_eq!(conditions(&mut rig), expected);
    }
    rig.wait(61 * SECOND);
    assert_eq!(logged(&rig, "ended: name=audit_failing"), 1);
    assert_eq!(logged(&rig, "check the space and permissions of the audit log"), 1);
    for (audit_is_stalled, expected) in [(true, &["degraded audit_failing"][..]), (false, &NONE)] {
        rig.feed(Input::Process(ProcessStats { audit_is_stalled, ..ProcessStats::default() }));
        assert_eq!(conditions(&mut rig), expected);
    }
}

#[test]
fn a_relay_without_servers_answers_for_itself() {
    let relay = Some(Relay::from(RelayConfig { servers: vec!["a:1".to_owned()], ..RelayConfig::default() }));
    let mut rig = Rig::with(Settings { relay, ..settings() }, State::new(), BTreeMap::new());
    assert_eq!(conditions(&mut rig), ["unavailable starting"]);
    rig.wait(6 * SECOND);
    assert_eq!(conditions(&mut rig), ["unavailable no_servers"]);
}
