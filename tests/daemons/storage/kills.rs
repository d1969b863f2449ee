//! kill -9 under writes: what was acknowledged is there after the restart, and the index never goes backward.
//!
//! Fifteen kills as part of the suite; `HOLDFAST_KILLS=1000` for the long run, `HOLDFAST_SEED` to repeat one.
//! Rules: R6.9, R7.4.

use crate::storage::small_log;
use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use holdfast::internal::base::rng::Rng;

use crate::rig::hostile::peer::Plain;
use crate::rig::hostile::{nodes, number_from_env, seed, wait_until};
use crate::rig::{Daemon, Setup};

const WRITERS: u64 = 4;
/// Nodes that each writer writes to, in turn.
const NODES_EACH: u64 = 5;
/// A debug build, on a machine with other work; what is slow grows far beyond it.
const RESTART_MAX: Duration = Duration::from_secs(5);

/// What is known of a node.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
struct Known {
    mark: u64,
    /// Its status, where the last write was of that: registering an agent of the 2.x line leaves it as it is.
    ready: Option<bool>,
    /// Of the last acknowledged write.
    index: u64,
    /// A write whose answer never came: mark and status, if it was applied.
    maybe: Option<Written>,
}

/// What a write leaves behind: mark, and status where it sets one.
type Written = (u64, Option<bool>);

/// Whether a node is as a write left it.
fn is_as(found: &nodes::Found, (mark, ready): Written) -> bool {
    found.mark == mark && ready.is_none_or(|ready| ready == (found.status == "ready"))
}

/// Waits for something while writers run, then kills the daemon, also when it never came: that ends the writers.
fn kill_after(daemon: &mut Daemon, pause: Duration, wait: impl FnOnce()) {
    let waited = std::panic::catch_unwind(std::panic::AssertUnwindSafe(wait));
    thread::park_timeout(pause);
    daemon.kill();
    waited.unwrap_or_else(|panic| std::panic::resume_unwind(panic));
}

type Ledger = Mutex<BTreeMap<u64, Known>>;

/// Writes until the connection breaks. Each node is written with a mark that rises, or its status is changed.
fn write(writer: u64, daemon_at: std::net::SocketAddr, next: &AtomicU64, ledger: &Ledger, acknowledged: &AtomicU64) {
    let Ok(mut client) = Plain::try_connect(daemon_at) else { return };
    loop {
        let mark = next.fetch_add(1, Ordering::Relaxed);
        let number = writer * NODES_EACH + mark % NODES_EACH + 1;
        let known = ledger.lock().unwrap().get(&number).copied();
        let (attempt, response) = match known {
            // Every third write is a change of status, which a node must be known for: one whose registration was cut
            // short may not be there.
            Some(known) if known.index > 0 && mark.is_multiple_of(3) => {
                let ready = !known.ready.unwrap_or(false);
                let attempt = (known.mark, Some(ready));
                note(ledger, number, attempt);
                let word = if ready { "ready" } else { "initializing" };
                (attempt, client.request("Node.UpdateStatus", &nodes::update_status(number, word)))
            }
            _ => {
                let attempt = (mark, None);
                note(ledger, number, attempt);
                (attempt, client.request("Node.Register", &nodes::register(number, mark, 200)))
            }
        };
        let response: nodes::Registered = match response {
            Ok(response) => response.unwrap_or_else(|e| panic!("writer {writer}, node {number}: {e}")),
            Err(_) => return,
        };
        let before = known.map_or(0, |known| known.index);
        // 0 when nothing had to be written: a status that was so already.
        let unchanged = response.node_modify_index == 0 && attempt.1.is_some();
        let index = if unchanged { before } else { response.node_modify_index };
        assert!(unchanged || index > before, "an index went backward: {index} after {before}");
        let known = Known { mark: attempt.0, ready: attempt.1, index, maybe: None };
        ledger.lock().unwrap().insert(number, known);
        acknowledged.fetch_add(1, Ordering::Relaxed);
    }
}

fn note(ledger: &Ledger, number: u64, attempt: Written) {
    ledger.lock().unwrap().entry(number).or_default().maybe = Some(attempt);
}

/// Every acknowledged write is there; what was not acknowledged may be there or not, but nothing else.
fn check(round: u64, daemon: &Daemon, ledger: &Ledger, last_index: &mut u64) {
    let mut client = Plain::connect(daemon.rpc);
    let stats: nodes::Stats = client.request("Status.RaftStats", &nodes::options_only()).unwrap().unwrap();
    let mut ledger = ledger.lock().unwrap();
    let acknowledged = ledger.values().map(|known| known.index).max().unwrap_or(0);
    assert!(stats.last_index >= acknowledged.max(*last_index), "round {round}: the log ends at {}", stats.last_index);
    *last_index = stats.last_index;
    let mut indexes = BTreeMap::new();
    for (number, known) in ledger.iter_mut() {
        let reply: nodes::One = client.request("Node.GetNode", &nodes::get_node(*number)).unwrap().unwrap();
        let found = nodes::node_of(&reply);
        let Some(found) = found else {
            assert_eq!(known.index, 0, "round {round}: node {number} is lost, {known:?}");
            continue;
        };
        let is_acknowledged =
            known.index > 0 && is_as(&found, (known.mark, known.ready)) && found.modify_index == known.index;
        let is_attempted = known.maybe.is_some_and(|maybe| is_as(&found, maybe)) && found.modify_index > known.index;
        assert!(is_acknowledged || is_attempted, "round {round}: node {number} is {found:?}, not {known:?}");
        assert!(found.modify_index <= stats.last_index);
        assert_eq!(indexes.insert(found.modify_index, number), None, "round {round}: two writes at one index");
        let ready = Some(found.status == "ready");
        *known = Known { mark: found.mark, ready, index: found.modify_index, maybe: None };
    }
}

// R7.4
#[test]
fn acknowledged_writes_survive_kill_9() {
    let kills = number_from_env("HOLDFAST_KILLS", 15);
    let mut rng = Rng::from_seed(seed("kill -9"));
    let setup = Setup::hostile("[heartbeat]\nmin_ttl = \"300s\"\n");
    let ledger = Ledger::default();
    let (next, acknowledged) = (AtomicU64::new(1), AtomicU64::new(0));
    let (mut last_index, mut slowest) = (0, Duration::ZERO);
    for round in 0..kills {
        let mut daemon = setup.start();
        slowest = slowest.max(daemon.start_time);
        assert!(daemon.start_time < RESTART_MAX, "round {round}: {:?} to start", daemon.start_time);
        check(round, &daemon, &ledger, &mut last_index);
        let before = acknowledged.load(Ordering::Relaxed);
        // A point in the work, then one in time: between two system calls of the daemon, wherever that is.
        let (writes, pause) = (rng.below(60), Duration::from_micros(rng.below(3000)));
        thread::scope(|scope| {
            for writer in 0..WRITERS {
                let (next, ledger, acknowledged, rpc) = (&next, &ledger, &acknowledged, daemon.rpc);
                scope.spawn(move || write(writer, rpc, next, ledger, acknowledged));
            }
            kill_after(&mut daemon, pause, || {
                wait_until("writes", || acknowledged.load(Ordering::Relaxed) >= before + writes)
            });
        });
    }
    let mut daemon = setup.start();
    check(kills, &daemon, &ledger, &mut last_index);
    daemon.assert_sound();
    let writes = acknowledged.load(Ordering::Relaxed);
    eprintln!("{kills} kills, {writes} acknowledged writes, none lost; the slowest start took {slowest:?}");
    assert!(writes > kills);
    // And an orderly stop keeps all of it too.
    daemon.stop();
    let daemon = setup.start();
    check(kills + 1, &daemon, &ledger, &mut last_index);
}

// R7.4: killed before it ever served, again and again, it still starts, and holds what it held.
#[test]
fn kills_during_startup_lose_no_data() {
    let setup = Setup::hostile("");
    let mut daemon = setup.start();
    let mut client = Plain::connect(daemon.rpc);
    let _: nodes::Registered = client.request("Node.Register", &nodes::register(1, 42, 10)).unwrap().unwrap();
    daemon.kill();
    let mut rng = Rng::from_seed(seed("starts cut short"));
    for _ in 0..number_from_env("HOLDFAST_KILLS", 15) {
        let mut daemon = setup.spawn();
        thread::park_timeout(Duration::from_micros(rng.below(60_000)));
        daemon.kill();
    }
    let daemon = setup.start();
    let mut client = Plain::connect(daemon.rpc);
    let found: nodes::One = client.request("Node.GetNode", &nodes::get_node(1)).unwrap().unwrap();
    assert_eq!(nodes::mark_of(&found).map(|(mark, _)| mark), Some(42));
}

/// The daemon's own threshold: over 10,000 writes a snapshot is taken and the log cut, and then it is killed.
// R7.4
#[test]
fn acknowledged_writes_survive_kill_9_around_a_snapshot() {
    let setup = Setup::hostile("[heartbeat]\nmin_ttl = \"300s\"\n[limits]\nrpc_max_conns_per_client = 0\n");
    let mut daemon = setup.start();
    let ledger = Ledger::default();
    let (next, acknowledged) = (AtomicU64::new(1), AtomicU64::new(0));
    let snapshots = setup.data_dir().join("snapshots");
    let taken = || {
        std::fs::read_dir(&snapshots)
            .is_ok_and(|files| files.flatten().any(|file| file.path().extension().is_some_and(|kind| kind == "snap")))
    };
    thread::scope(|scope| {
        for writer in 0..48 {
            let (next, ledger, acknowledged, rpc) = (&next, &ledger, &acknowledged, daemon.rpc);
            scope.spawn(move || write(writer, rpc, next, ledger, acknowledged));
        }
        // The time of so many writes depends on the machine, so each wait is for a hundred more.
        kill_after(&mut daemon, Duration::ZERO, || {
            for writes in (100..=10_000).step_by(100) {
                wait_until("more writes", || taken() || acknowledged.load(Ordering::Relaxed) >= writes);
            }
            wait_until("a snapshot", taken);
        });
    });
    let mut last_index = 0;
    let daemon = setup.start();
    check(1, &daemon, &ledger, &mut last_index);
    assert!(daemon.start_time < RESTART_MAX, "{:?} to start", daemon.start_time);
    eprintln!("{} writes, started again in {:?}", acknowledged.load(Ordering::Relaxed), daemon.start_time);
}

// R7.4: a snapshot each 25 entries, so that kills fall into their writing, renaming and the cuts of the log.
#[test]
fn acknowledged_writes_survive_kill_9_among_snapshots() {
    // The parent runs this same test in its child processes.
    small_log::run_if_child();
    small_log::parent(number_from_env("HOLDFAST_KILLS", 15), seed("kill -9 among snapshots"));
}
