//! Tests of the benchmarks against a fake server: their calls, their cleanup and their exit statuses.

use serde_json::Value;

use super::nodes as fake;
use crate::cli::{Exit, run};
use crate::client::tests::fake as plain;

/// Runs `holdfast bench ...` against an address; gives exit status, standard output and standard error.
fn bench(address: &str, line: &str) -> (Exit, String, String) {
    let mut words: Vec<String> = vec!["holdfast".to_owned(), "bench".to_owned()];
    words.extend(line.split_whitespace().map(str::to_owned));
    words.extend(["--region", "global", "--address", address].map(str::to_owned));
    let (mut out, mut err) = (Vec::new(), Vec::new());
    let exit = run(words.into_iter().map(Into::into), &mut out, &mut err);
    (exit, String::from_utf8(out).unwrap(), String::from_utf8(err).unwrap())
}

/// Runs a benchmark with `--json`, asserts that it succeeded, and returns its results.
fn results(address: &str, line: &str) -> Value {
    let (exit, out, err) = bench(address, &format!("{line} --json --pid {}", std::process::id()));
    assert_eq!((exit, err.as_str()), (Exit::Done, ""));
    let report: Value = serde_json::from_str(&out).unwrap();
    assert!(report["machine"]["cores"].as_u64().unwrap() > 0);
    report["results"].clone()
}

fn figure(results: &Value, key: &str) -> f64 {
    results[key].as_f64().unwrap_or_else(|| panic!("{key} is missing in {results:#}"))
}

#[test]
fn ping_counts_calls_over_all_streams() {
    for batch in ["--batch", "--no-batch"] {
        let (address, world) = fake::start();
        let line = format!("ping --connections 3 --streams 5 --count 600 --warmup 0 {batch}");
        let results = results(&address, &line);
        assert_eq!(figure(&results, "count"), 600.0);
        assert!(figure(&results, "rate_per_s") > 0.0);
        assert!(figure(&results, "latency_p50_us") <= figure(&results, "latency_p999_us"));
        assert!(figure(&results, "server_cpu_us") >= 0.0);
        let world = world.lock().unwrap();
        assert_eq!(world.connections, 3);
        // The last of each stream may be under way when the count is reached.
        assert!((600..=615).contains(&world.calls["Status.Ping"]));
    }
}

#[test]
fn ping_text_names_parameters_and_machine() {
    let (address, _world) = fake::start();
    let (exit, out, err) = bench(&address, "ping --streams 2 --duration 30ms --warmup 5ms");
    assert_eq!((exit, err.as_str()), (Exit::Done, ""));
    for part in ["bench ping of 127.0.0.1:", "connections 1, streams 2", "cores; the generator used", "latency p99.9"] {
        assert!(out.contains(part), "{part} in {out}");
    }
}

#[test]
fn raw_speaks_plain_calls_also_inside_tls() {
    let (address, world) = fake::start();
    let seen = results(&address, "raw --connections 4 --count 100 --warmup 0s");
    assert_eq!(figure(&seen, "count"), 100.0);
    assert_eq!(world.lock().unwrap().connections, 4);

    let folder = tempfile::tempdir().unwrap();
    plain::certificates(folder.path(), &["server.global.nomad", "cli.global.nomad"]);
    let tls = plain::server_tls(folder.path(), "server.global.nomad");
    let address = plain::serve(Some(tls), |_, _| plain::FakeAction::Reply(vec![0x80]));
    let path = |name: &str| folder.path().join(name).to_str().unwrap().to_owned();
    let line = format!(
        "raw --connections 2 --count 50 --warmup 0s --ca-file {} --cert-file {} --key-file {}",
        path("ca.pem"),
        path("cli.global.nomad.pem"),
        path("cli.global.nomad-key.pem"),
    );
    assert_eq!(figure(&results(&address, &line), "count"), 50.0);
}

#[test]
fn conn_makes_a_connection_for_each_ping() {
    let (address, world) = fake::start();
    let seen = results(&address, "conn --concurrency 3 --count 40 --warmup 0s");
    assert!(figure(&seen, "count") >= 40.0);
    let world = world.lock().unwrap();
    assert!(world.calls["Status.Ping"] >= 40);
    assert!(world.connections >= 40);
}

#[test]
fn idle_connections_are_counted_and_found_alive() {
    for (open, pings) in [("byte", 12), ("stream", 24)] {
        let (address, world) = fake::start();
        let line = format!("idle --count 12 --open {open} --hold 5ms --settle 5ms --sources 3");
        let seen = results(&address, &line);
        assert_eq!(figure(&seen, "alive"), 12.0);
        assert!(seen["memory_per_connection_bytes"].is_number());
        let world = world.lock().unwrap();
        assert_eq!((world.connections, world.calls["Status.Ping"]), (12, pings));
    }
}

#[test]
fn park_parks_wakes_and_removes_its_nodes() {
    // More streams than a session lets wait for their opening at once.
    for (query, nodes, line) in [
        ("list", 1, "--connections 2 --streams 300 --wakes 3"),
        ("node", 1, "--connections 2 --streams 5"),
        ("nodes", 10, "--connections 2 --streams 5 --wakes 4"),
        ("allocs", 10, "--connections 2 --streams 5"),
    ] {
        let (address, world) = fake::start();
        let seen = results(&address, &format!("park --query {query} {line} --hold 5ms --settle 5ms"));
        let parked = if query == "list" { 600 } else { 10 };
        assert_eq!(figure(&seen, "queries"), f64::from(parked));
        assert_eq!(figure(&seen, "hold_early_answers"), 0.0, "{query}");
        let world = world.lock().unwrap();
        assert_eq!(world.most_waiting, usize::try_from(parked).unwrap());
        assert!(world.nodes.is_empty());
        let wakes = match query {
            "list" => 3,
            "node" => 1,
            "nodes" => 4,
            _ => 0,
        };
        assert_eq!(world.calls["Node.Register"], nodes + wakes);
        match query {
            "list" => assert!(figure(&seen, "last_answer_max_us") >= figure(&seen, "first_answer_p50_us")),
            "node" => assert!(figure(&seen, "last_answer_us") >= figure(&seen, "first_answer_us")),
            "nodes" => assert!(figure(&seen, "first_answer_p50_us") > 0.0),
            _ => assert!(seen["write_latency_us"].is_null()),
        }
    }
}

#[test]
fn heartbeats_follow_registrations() {
    for (flag, left) in [("", 0), ("--keep", 20)] {
        let (address, world) = fake::start();
        let line = format!("heartbeat --nodes 20 --connections 2 --streams 3 --count 100 --warmup 0s {flag}");
        let seen = results(&address, &line);
        assert_eq!(figure(&seen, "registration_count"), 20.0);
        assert_eq!(figure(&seen, "heartbeat_count"), 100.0);
        let world = world.lock().unwrap();
        assert_eq!(world.calls["Node.Register"], 20);
        assert!(world.calls["Node.UpdateStatus"] >= 120);
        assert_eq!(world.nodes.len(), left);
    }
}

#[test]
fn a_refusal_ends_the_run_with_its_text_and_nodes_are_removed() {
    let (address, world) = fake::start();
    world.lock().unwrap().refuse = Some(("Node.UpdateStatus", "Permission denied"));
    let (exit, out, err) = bench(&address, "heartbeat --nodes 3 --warmup 0s --count 1");
    assert_eq!((exit, out.as_str()), (Exit::Failed, ""));
    assert!(err.starts_with("holdfast: Permission denied; see --token-file"), "{err}");
    assert!(world.lock().unwrap().nodes.is_empty());
}

#[test]
fn park_fails_if_the_server_never_blocks_queries() {
    let (address, world) = fake::start();
    world.lock().unwrap().never_blocks = true;
    let (exit, _, err) = bench(&address, "park --streams 4 --hold 1s --settle 1s");
    assert_eq!((exit, err.as_str()), (Exit::Failed, "holdfast: the server answers blocking queries at once\n"));
}

#[test]
fn bench_fails_on_a_silent_or_unreachable_server() {
    let address = plain::serve(None, |_, _| plain::FakeAction::Silence);
    let (exit, _, err) = bench(&address, "raw --connections 1 --timeout 20ms --warmup 0s");
    let with_origin =
        |why: &str, address: &str| format!("holdfast: {why}\nholdfast: the address {address} is from --address\n");
    assert_eq!((exit, err), (Exit::Unreachable, with_origin("no answer in time", &address)));
    let address = plain::serve(None, |_, _| plain::FakeAction::Close);
    let (exit, _, err) = bench(&address, "raw --connections 1 --warmup 0s");
    assert_eq!((exit, err), (Exit::Unreachable, with_origin("connection lost: closed by the server", &address)));
    let address = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().to_string();
    assert_eq!(bench(&address, "ping --warmup 0s").0, Exit::Unreachable);
    assert_eq!(bench(&address, "idle --pid 4294967295").0, Exit::Failed);
    assert_eq!(bench("10.0.0.1:4647", "idle --sources 2").0, Exit::Usage);
}

/// Starts a check-and-set server that injects the fault `injected` at the third write and at every twentieth.
fn variables(injected: InjectedFault) -> String {
    use crate::client::tests::fake::FakeAction;
    use crate::wire::body::var::*;
    use crate::wire::msgpack::Msg;
    type Held = std::collections::BTreeMap<String, Variable>;
    let held: std::sync::Mutex<(Held, u64, u64)> = std::sync::Mutex::default();
    let locks = std::sync::Mutex::new(FakeLocks::default());
    plain::serve(None, move |method, body| {
        if let Some(action) = locks.lock().unwrap().answer(method, body, injected) {
            return action;
        }
        let mut held = held.lock().unwrap();
        if method == "Variables.Read" {
            let request = VariablesReadRequest::from_bytes(body).unwrap();
            let is_consistent = crate::wire::patch::has_field(body, crate::wire::body::query::CONSISTENT);
            let lags = request.query.allow_stale || (is_consistent && injected == InjectedFault::Lag);
            let data = held.0.get(&request.path).filter(|_| !lags).cloned();
            return plain::reply(&VariablesReadResponse { data, ..VariablesReadResponse::default() });
        }
        if method != "Variables.Apply" {
            return FakeAction::Refuse("rpc: can't find method");
        }
        let request = VariablesApplyRequest::from_bytes(body).unwrap();
        let mut var = request.var.unwrap();
        if !var.path.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_~/".contains(&byte)) {
            return FakeAction::Refuse("invalid path");
        }
        let known = held.0.get(&var.path).map_or(0, |known| known.modify_index);
        let mut answer = VariablesApplyResponse { op: request.op.clone(), ..VariablesApplyResponse::default() };
        if request.op == "cas" && known != var.modify_index {
            answer.result = "conflict".to_owned();
            return plain::reply(&answer);
        }
        held.1 += 1;
        // Only writes that take place are counted: a mutant in one that is refused would go unseen.
        held.2 += u64::from(request.op == "cas");
        let is_its_turn = request.op == "cas" && (held.2 == 3 || held.2.is_multiple_of(20));
        let (index, fault) = (held.1, if is_its_turn { injected } else { InjectedFault::None });
        (var.modify_index, var.create_index) = (index, held.0.get(&var.path).map_or(index, |known| known.create_index));
        if fault != InjectedFault::Lose {
            held.0.insert(var.path.clone(), var.clone());
        }
        if fault == InjectedFault::Double {
            held.1 += 1;
            let again = held.1;
            held.0.entry(var.path.clone()).and_modify(|var| var.modify_index = again);
        }
        (answer.result, answer.output) = ("ok".to_owned(), Some(var));
        if fault == InjectedFault::Drop { FakeAction::Close } else { plain::reply(&answer) }
    })
}

/// Locks that never expire.
#[derive(Default)]
struct FakeLocks {
    /// The lock IDs of each lock's holders.
    holders: std::collections::BTreeMap<String, Vec<String>>,
    fence: u64,
}

impl FakeLocks {
    /// Answers a call if it concerns a lock.
    fn answer(&mut self, method: &str, body: &[u8], injected: InjectedFault) -> Option<plain::FakeAction> {
        use crate::wire::body::var::*;
        use crate::wire::msgpack::Msg;
        if method == "Variables.RenewLock" {
            return Some(match injected {
                InjectedFault::Evict => plain::FakeAction::Refuse("RPC Error:: 409,variable doesn't hold a lock"),
                _ => plain::reply(&VariablesRenewLockResponse::default()),
            });
        }
        let request = VariablesApplyRequest::from_bytes(body).ok()?;
        let var = request.var?;
        let (id, holders) = (var.lock?.id, self.holders.entry(var.path).or_default());
        let mut answer = VariablesApplyResponse { result: "ok".to_owned(), ..VariablesApplyResponse::default() };
        if request.op == "lock-release" {
            holders.retain(|holder| *holder != id);
        } else if holders.is_empty() || injected == InjectedFault::Share {
            holders.push(id);
            self.fence += u64::from(self.fence == 0 || injected != InjectedFault::RepeatFence);
            answer.fence = self.fence;
        } else {
            answer.result = "conflict".to_owned();
        }
        Some(plain::reply(&answer))
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum InjectedFault {
    None,
    /// Applied, and the connection is closed without an answer.
    Drop,
    /// Acknowledged, and not applied.
    Lose,
    /// Applied twice.
    Double,
    /// Consistent reads are answered like stale reads, from an empty state.
    Lag,
    /// A lock is granted although it is held.
    Share,
    /// Every lock has the same fence.
    RepeatFence,
    /// A renewal is answered as if the lock had expired.
    Evict,
}

// A checker that finds nothing proves nothing: each mutant takes effect once in a while.
#[test]
fn failover_distinguishes_violations_from_failed_calls() {
    let every = [
        (InjectedFault::None, "", Exit::Done),
        (InjectedFault::Drop, "writes_unknown_applied", Exit::Done),
        (InjectedFault::Lose, "writes_lost", Exit::Failed),
        (InjectedFault::Double, "writes_doubled", Exit::Failed),
    ];
    for (fault, found, exit) in every {
        let line = "failover --writers 2 --readers 1 --duration 300ms --json";
        let (ended, out, err) = bench(&variables(fault), line);
        assert_eq!((ended, err.as_str()), (exit, ""), "{found} {out}");
        let report: Value = serde_json::from_str(&out).unwrap();
        for key in ["writes_unknown_applied", "writes_lost", "writes_doubled", "writes_failed"] {
            // A write that was lost also makes the readers' answers stale, and a conflict.
            assert_eq!(figure(&report["results"], key) > 0.0, key == found, "{found}: {key} in {out}");
        }
        assert!(figure(&report["results"], "writes_acknowledged") > 2.0, "{out}");
    }
}

// R3.16: with the look and without, side by side.
#[test]
fn pool_measures_with_the_check_and_without() {
    use crate::client::tests::fake::FakeAction;
    for plain in ["", "--plain"] {
        let address = plain::serve(None, |_, _| FakeAction::Reply(vec![0x80]));
        let results = results(&address, &format!("pool --connections 2 --duration 100ms --warmup 1ms {plain}"));
        for key in ["check_rate_per_s", "no_check_rate_per_s", "check_latency_p50_us", "no_check_count"] {
            assert!(figure(&results, key) > 0.0, "{key}");
        }
        assert!(figure(&results, "check_cost_percent") < 100.0);
    }
}

// R2.34 from the command line to the exit status; the file says the same again.
#[test]
fn check_distinguishes_violations_from_failed_calls() {
    let folder = tempfile::tempdir().unwrap();
    for (fault, mode, finding, exit) in [
        (InjectedFault::None, "plain", "", Exit::Done),
        (InjectedFault::None, "library", "", Exit::Done),
        (InjectedFault::Drop, "plain", "unknown_applied", Exit::Done),
        (InjectedFault::Drop, "library", "unknown_applied", Exit::Done),
        (InjectedFault::Lose, "plain", "lost", Exit::Failed),
        (InjectedFault::Double, "library", "doubled", Exit::Failed),
    ] {
        let path = folder.path().join("history").to_str().unwrap().to_owned();
        let run = |duration: &str| {
            let line =
                format!("check --writers 2 --readers 1 --duration {duration} --json --mode {mode} --history {path}");
            bench(&variables(fault), &line)
        };
        // On a busy machine, a short run may end before the fault was injected and observed.
        let is_enough = |(_, out, _): &(Exit, String, String)| {
            let report: Value = serde_json::from_str(out).unwrap();
            figure(&report["results"], "writes") > 20.0 && figure(&report["results"], "reads") > 2.0
        };
        let (ended, out, err) = Some(run("300ms")).filter(is_enough).unwrap_or_else(|| run("3s"));
        assert_eq!((ended, err.as_str()), (exit, ""), "{finding} {out}");
        let report: Value = serde_json::from_str(&out).unwrap();
        for key in ["unknown_applied", "lost", "doubled"] {
            assert_eq!(figure(&report["results"], key) > 0.0, key == finding, "{finding}: {key} in {out}");
        }
        assert_eq!(figure(&report["results"], "failed"), 0.0, "{out}");
        assert!(figure(&report["results"], "writes") > 2.0 && figure(&report["results"], "reads") > 2.0, "{out}");
        let (again, out, err) = bench("127.0.0.1:1", &format!("check --json --verify {path}"));
        assert_eq!((again, err.as_str()), (exit, ""), "{out}");
        let verified: Value = serde_json::from_str(&out).unwrap();
        for key in ["calls", "rate_per_s", "longest_gap_ms", "unknown", "lost", "doubled", "keys"] {
            assert_eq!(figure(&verified["results"], key), figure(&report["results"], key), "{key}");
        }
    }
}

// R2.34
#[test]
fn check_finds_broken_locks_and_outdated_consistent_reads() {
    for (fault, finding) in [
        (InjectedFault::None, ""),
        (InjectedFault::Lag, "stale"),
        (InjectedFault::Share, "locks_two_holders"),
        (InjectedFault::RepeatFence, "locks_fence_not_grown"),
        (InjectedFault::Evict, "locks_lost_early"),
    ] {
        let line = "check --writers 1 --readers 1 --pause 5ms --duration 1s --lock-ttl 10m --json";
        let (ended, out, err) = bench(&variables(fault), line);
        assert_eq!((ended, err.as_str()), (if finding.is_empty() { Exit::Done } else { Exit::Failed }, ""), "{out}");
        let report: Value = serde_json::from_str(&out).unwrap();
        assert!(finding.is_empty() || figure(&report["results"], finding) > 0.0, "{finding} in {out}");
        assert_eq!(figure(&report["results"], "servers_read"), 1.0, "{out}");
    }
}

#[test]
fn check_needs_one_http_address_for_each_server() {
    for (addresses, text) in [("127.0.0.1:1,127.0.0.1:2", "each RPC address: 1, not 2"), ("nonsense", "--health: ")] {
        let (exit, _, err) = bench("127.0.0.1:1", &format!("check --health {addresses}"));
        assert!(exit == Exit::Usage && err.contains(text), "{err}");
    }
}

#[test]
fn faults_come_at_intervals_and_are_counted() {
    let folder = tempfile::tempdir().unwrap();
    let marks = folder.path().join("marks").to_str().unwrap().to_owned();
    let line = format!(
        "bench check --writers 1 --readers 0 --duration 2s --json --every 50ms --address {}",
        variables(InjectedFault::None)
    );
    let command = format!("echo $HOLDFAST_FAULT >>{marks}; [ $HOLDFAST_FAULT != 2 ]");
    let words = std::iter::once("holdfast").chain(line.split(' ')).chain(["--exec-fault", &command]);
    let (mut out, mut err) = (Vec::new(), Vec::new());
    assert_eq!(run(words.map(Into::into), &mut out, &mut err), Exit::Done);
    let report: Value = serde_json::from_slice(&out).unwrap();
    let written = std::fs::read_to_string(&marks).unwrap();
    assert!(written.starts_with("1\n2\n"), "{written}");
    assert_eq!(figure(&report["results"], "faults"), written.lines().count() as f64);
    assert_eq!(figure(&report["results"], "faults_failed"), 1.0);
}

#[test]
fn invalid_history_file_is_a_usage_error() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("garbage").to_str().unwrap().to_owned();
    std::fs::write(&path, "{\"process\":1}\n").unwrap();
    let (exit, out, err) = bench("127.0.0.1:1", &format!("check --verify {path}"));
    assert_eq!((exit, out.as_str()), (Exit::Usage, ""));
    assert!(err.starts_with(&format!("holdfast: {path}: line 1: missing field")), "{err}");
    assert_eq!(bench("127.0.0.1:1", "check --verify /nowhere/at/all").0, Exit::Usage);
    assert_eq!(bench("127.0.0.1:1", "check --history /nowhere/at/all").0, Exit::Usage);
}
