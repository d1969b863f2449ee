//! The cap on connections, the turns of requests, and jobs whose callers have left.

use std::time::Duration;

use crate::api::outcome::{Outcome, ReplyResult};
use crate::base::id::ConnId;
use crate::conn::deferred::CALLS_A_STEP;
use crate::server::calls::run::run_job;
use crate::server::io::{Input, JobOutcome, Listener, ProcessStats};
use crate::server::machine::Machine;
use crate::wire::body::query::{GenericRequest, QueryOptions};
use crate::wire::msgpack::Msg;
use crate::wire::rpc::RequestHead;

use super::rig::{Rig, query_options};

/// A cap that leaves 80 connections to clients, and 16 to each reserve.
const CAP: usize = 128;

fn capped() -> Rig {
    let mut rig = Rig::new();
    rig.feed(Input::Process(ProcessStats { connections_max: Some(CAP), ..ProcessStats::default() }));
    rig
}

fn dial(rig: &mut Rig, nth: usize) -> ConnId {
    rig.accept(Listener::Http, &format!("192.0.2.{}:4000", nth % 250))
}

fn send_get(rig: &mut Rig, conn: ConnId, target: &str) -> String {
    rig.say(conn, format!("GET {target} HTTP/1.1\r\nHost: localhost\r\n\r\n").as_bytes());
    String::from_utf8(rig.received(conn)).unwrap()
}

#[test]
fn silent_connections_displace_only_each_other_and_yield_to_a_request() {
    let mut rig = capped();
    let conns: Vec<_> = (0..1000).map(|nth| dial(&mut rig, nth)).collect();
    let open = |rig: &Rig| conns[..80].iter().filter(|conn| rig.server.conns.table.conn(**conn).is_some()).count();
    assert_eq!((rig.server.conns.table.len(), open(&rig)), (CAP, 80));
    let asker = dial(&mut rig, 0);
    assert!(send_get(&mut rig, asker, "/v1/namespaces").starts_with("HTTP/1.1 200"));
    assert_eq!(open(&rig), 79);
}

#[test]
fn at_the_cap_a_request_is_refused_but_probes_and_this_host_are_served() {
    let mut rig = capped();
    for nth in 0..80 {
        let watcher = dial(&mut rig, nth);
        assert_eq!(send_get(&mut rig, watcher, "/v1/namespaces?index=1000000"), "");
    }
    let [client, probe] = [0, 1].map(|nth| dial(&mut rig, nth));
    let refusal = send_get(&mut rig, client, "/v1/namespaces");
    assert!(refusal.starts_with("HTTP/1.1 503") && refusal.contains("allows 80 connections"), "{refusal}");
    assert!(send_get(&mut rig, probe, "/v1/holdfast/health").contains("many_connections"));
    let conn = rig.call("Namespace.ListNamespaces", &GenericRequest { query: query_options() });
    assert!(rig.answer::<GenericRequest>(conn).unwrap_err().contains("too many connections"));
    let operator = rig.accept(Listener::Http, "127.0.0.1:4000");
    assert!(send_get(&mut rig, operator, "/v1/namespaces").starts_with("HTTP/1.1 200"));
}

#[test]
fn one_input_serves_one_step_of_calls_and_timeouts_serve_the_rest() {
    let mut rig = Rig::new();
    let conn = rig.dial(1);
    let call = [RequestHead { seq: 1, service_method: "Status.Ping".to_owned() }.to_bytes(), vec![0x80]].concat();
    rig.say(conn, &call);
    let reply_bytes = rig.received(conn).len();
    rig.hand_in(Input::Received { conn, bytes: &call.repeat(100) });
    assert_eq!(rig.server.to_send(conn).len(), CALLS_A_STEP * reply_bytes);
    assert!(rig.server.has_deferred());
    rig.feed(Input::Timeout);
    assert_eq!(rig.received(conn).len(), 100 * reply_bytes);
}

#[test]
fn a_filter_does_not_run_for_a_caller_who_has_left() {
    let is_skipped = |rig: &mut Rig| {
        let [job] = &rig.held_jobs.replace(Vec::new()).unwrap()[..] else { panic!("one job is expected") };
        let outcome = run_job(job, &rig.current_state.load());
        rig.feed(Input::Ran { job: job.id, outcome: outcome.clone() });
        matches!(outcome, JobOutcome::Call(Outcome::Reply(reply)) if matches!(reply.result, ReplyResult::Error(_)))
    };
    let mut rig = Rig::new();
    rig.held_jobs = Some(Vec::new());
    // A client that half-closes with its request still waits for the response.
    for (delay, has_left) in [(Duration::ZERO, false), (Duration::from_secs(1), true)] {
        let conn = rig.dial_http();
        send_get(&mut rig, conn, "/v1/namespaces?filter=Name+is+empty");
        rig.wait(delay);
        rig.feed(Input::Eof { conn });
        assert_eq!(is_skipped(&mut rig), has_left);
    }
    let query = QueryOptions { filter: "Name is empty".to_owned(), min_query_index: 1 << 40, ..query_options() };
    let conn = rig.call("Namespace.ListNamespaces", &GenericRequest { query });
    assert!(!is_skipped(&mut rig));
    rig.server.parking.recheck(|_| true);
    rig.feed(Input::Timeout);
    rig.feed(Input::Eof { conn });
    assert!(is_skipped(&mut rig), "the group of a blocking query has run");
}
