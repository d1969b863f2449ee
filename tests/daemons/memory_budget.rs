//! Large requests and replies at a server and a relay that have little memory.

use std::thread;

use crate::rig::consul::{Consul, LISTEN};
use crate::rig::{Daemon, Peer, Setup};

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
    // Each prefix has another reply.
    thread::scope(|scope| {
        for key in &keys {
            scope.spawn(move || {
                let entries = consul.get(&format!("kv/{key}?recurse")).json();
                assert_eq!(entries.as_array().unwrap().len(), 11 - key.len());
            });
        }
    });
}

#[test]
fn the_budget_follows_the_limit_of_the_process() {
    let daemon = Setup::new("rpc.handler_threads = 2").wrapper(&["prlimit", "--data=536870912"]).start();
    let _senders = [(); 20].map(|()| {
        let mut peer = Peer::dial(daemon.http);
        peer.write(b"PUT /v1/holdfast/txn HTTP/1.1\r\nHost: localhost\r\nContent-Length: 16000000\r\n\r\n");
        peer
    });
    daemon.until_metric("holdfast.budget.waiting", 19.0);
}
