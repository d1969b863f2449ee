//! Large requests and replies at a server and a relay that have little memory.

use std::net::SocketAddr;
use std::sync::Barrier;
use std::{fs, thread};

use rustix::process::Signal;

use crate::rig::consul::{Consul, LISTEN};
use crate::rig::http::request;
use crate::rig::rpc::call_bytes;
use crate::rig::{Daemon, HttpClient, Peer, RpcConn, Setup, eventually, json};

#[test]
fn writers_and_readers_beyond_the_budget_take_turns_through_a_relay() {
    let limits = format!("limits.memory = \"64MiB\"\nrpc.max_message = \"1MiB\"\n{LISTEN}");
    let server = Daemon::start(&limits);
    let relay = Daemon::start(&format!("role = \"relay\"\nrelay.servers = [\"{}\"]\n{limits}", server.rpc));
    let consul = &Consul::of(&relay).ready();
    let keys: Vec<String> = (1..=10).map(|length| "k".repeat(length)).collect();
    thread::scope(|scope| {
        for key in &keys {
            scope.spawn(move || assert!(consul.put(key, vec![b'v'; 500_000])));
        }
    });
    // Each prefix produces a different reply.
    thread::scope(|scope| {
        for key in &keys {
            scope.spawn(move || {
                let entries = consul.get(&format!("kv/{key}?recurse")).json();
                assert_eq!(entries.as_array().unwrap().len(), 11 - key.len());
            });
        }
    });
}

/// Makes 300 requests at once, whose first bytes the daemon finds in its sockets. Returns what `read` makes of each.
fn burst<T: Send>(daemon: &Daemon, address: SocketAddr, bytes: &[u8], read: impl Fn(Peer) -> T + Sync) -> Vec<T> {
    const CALLERS: usize = 300;
    let (begun, (first, rest)) = (Barrier::new(CALLERS + 1), bytes.split_at(bytes.len().min(64 * 1024)));
    daemon.signal(Signal::STOP);
    let call = || {
        let mut peer = Peer::dial(address);
        peer.write(first);
        begun.wait();
        // A refusal may end the connection first.
        let _ = peer.try_write(rest);
        read(peer)
    };
    thread::scope(|scope| {
        let callers: Vec<_> = (0..CALLERS).map(|_| scope.spawn(call)).collect();
        begun.wait();
        daemon.signal(Signal::CONT);
        callers.into_iter().map(|caller| caller.join().unwrap()).collect()
    })
}

/// Sends bursts of large requests to both HTTP ports and to the RPC port. Returns how many of each were refused with
/// `cause`, after checking that all others were served.
fn refusals_in_bursts(daemon: &Daemon, cause: &str) -> [usize; 3] {
    // The padding takes a request's memory, but not the time of a large write.
    let (padding, consul) = (" ".repeat(400_000), Consul::of(daemon).ready().address);
    let over_http = |address, path, body: &str, refusals: &[u16]| {
        let bytes = request("PUT", path, &[], format!("{body}{padding}").as_bytes());
        let mut responses = burst(daemon, address, &bytes, |peer| HttpClient::over(peer).response());
        responses.retain(|response| response.status != 200);
        responses
            .iter()
            .for_each(|it| assert!(refusals.contains(&it.status) && it.text().contains(cause), "{}", it.text()));
        responses.len()
    };
    let own = over_http(daemon.http, "/v1/var/a", r#"{"Items":{"k":"v"}}"#, &[429, 503]);
    let of_consul = over_http(consul, "/v1/kv/a", "", &[500]);
    let call = [&[1], &*call_bytes(1, "Status.Leader", &json!({ "Region": "global", "Padding": padding }))].concat();
    let mut errors = burst(daemon, daemon.rpc, &call, |peer| RpcConn::after(peer, 1).reply(0).error);
    errors.retain(|error| !error.is_empty());
    errors.iter().for_each(|error| assert!(error.contains(cause), "{error}"));
    [own, of_consul, errors.len()]
}

const NO_LIMITS: &str = "limits.rpc_max_conns_per_client = 0\nlimits.http_max_conns_per_client = 0";

#[test]
fn every_large_request_of_a_burst_is_served_or_gets_a_status() {
    let setup = Setup::new(&format!("{NO_LIMITS}\nlimits.memory = \"64MiB\"\n{LISTEN}"));
    let refused = refusals_in_bursts(&setup.filter("info").start().with_keys(), "no memory to spare");
    assert!(refused.iter().all(|count| (1..300).contains(count)), "{refused:?}");
}

#[test]
fn every_large_request_beyond_the_cap_on_connections_gets_a_status() {
    let setup = Setup::new(&format!("{NO_LIMITS}\n{LISTEN}")).filter("info").after_shell("ulimit -n 256");
    let refused = refusals_in_bursts(&setup.start().with_keys(), "too many connections");
    assert!(refused.iter().all(|count| *count < 300), "{refused:?}");
}

#[test]
fn the_budget_follows_the_limit_of_the_process() {
    let daemon = Setup::new("rpc.handler_threads = 2").after_shell("ulimit -d 786432").start();
    let _senders = [(); 20].map(|()| {
        let mut peer = Peer::dial(daemon.http);
        peer.write(b"PUT /v1/holdfast/txn HTTP/1.1\r\nHost: localhost\r\nContent-Length: 16000000\r\n\r\n");
        peer
    });
    daemon.until_metric("holdfast.budget.waiting", 19.0);
}

/// As many handler threads as a large machine has cores.
const MANY_CORES: &str = "rpc.handler_threads = 256";

#[test]
fn server_refuses_writes_before_its_address_space_runs_out() {
    let setup = Setup::new(&format!("{MANY_CORES}\nlimits.memory = \"4GiB\"\n{LISTEN}"));
    let daemon = setup.filter("info").after_shell("ulimit -v 524288").start().with_keys();
    daemon.log.until("limits.memory is 4096 MiB, but RLIMIT_AS (ulimit -v) allows only");
    let (consul, value) = (Consul::of(&daemon).ready(), vec![b'v'; 500_000]);
    let refusal = |consul: &Consul, key: usize| {
        let response = consul.request("PUT", &format!("kv/{key}"), &value);
        (response.status != 200).then(|| (key, response.text()))
    };
    let (count, text) = (0..1000).find_map(|key| refusal(&consul, key)).unwrap();
    assert!(count > 150 && text.contains("writes are refused"), "after {count} keys: {text}");
    let snapshots = || fs::read_dir(daemon.setup.data_dir().join("snapshots")).unwrap().flatten();
    eventually("a snapshot", || snapshots().find(|file| file.path().extension().is_some_and(|it| it == "snap")));

    let daemon = daemon.killed_and_again();
    let (consul, last) = (Consul::of(&daemon), format!("kv/{}?raw", count - 1));
    eventually("the last key", || (consul.get(&last).body == value).then_some(()));
    assert!((count..count + 10).any(|key| refusal(&consul, key).is_some()));
}

#[test]
fn relay_serves_under_resource_limits_or_names_the_one_that_is_too_low() {
    let server = Daemon::start("").with_keys();
    let relay = Setup::new(&format!("role = \"relay\"\nrelay.servers = [\"{}\"]\n{MANY_CORES}", server.rpc));
    for (option, name) in [("v", "RLIMIT_AS (ulimit -v)"), ("d", "RLIMIT_DATA (ulimit -d)")] {
        let under = |mib: u64| relay.clone().after_shell(&format!("ulimit -{option} {}", mib << 10));
        under(512).start().holdfast(&["var", "put", option, "k=v"]).ok();
        let mut refused = under(120).spawn();
        refused.log.until(&format!("could not start: {name} is 120 MiB"));
        assert_eq!(refused.exit().code(), Some(2));
    }
}
