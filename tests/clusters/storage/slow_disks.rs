//! Servers whose syncs are slow or hang. `strace` delays the system calls.

use std::process::{Child, Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use crate::rig::cluster::{Caller, Cluster, Shape};
use crate::rig::daemon::Log;
use crate::rig::eventually;

/// Delays every sync of one server until it is dropped.
struct SlowSyncs(Child);

impl SlowSyncs {
    fn of(cluster: &Cluster, at: usize, delay: Duration) -> SlowSyncs {
        let inject = format!("inject=fsync,fdatasync:delay_enter={}", delay.as_micros());
        let pid = cluster.daemon(at).child.id().to_string();
        let words = ["-f", "-o", "/dev/null", "-e", "trace=fsync,fdatasync", "-e", &inject, "-p", &pid];
        let mut strace =
            Command::new("strace").args(words).stderr(Stdio::piped()).spawn().expect("SKIP: strace is missing");
        let output = Log::read(strace.stderr.take().unwrap()).until("attach");
        let slow = SlowSyncs(strace);
        assert!(output.contains("attached"), "SKIP: strace may not attach here: {output}");
        slow
    }
}

impl Drop for SlowSyncs {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[test]
#[ignore = "needs strace"]
fn a_default_read_is_never_older_than_a_consistent_read_before_it() {
    let cluster = Cluster::three();
    let leader = cluster.until_leader();
    let follower = cluster.running_but(leader)[0];
    cluster.put(leader, "order", 0).unwrap();
    let _slow = SlowSyncs::of(&cluster, leader, Duration::from_millis(50));
    let (http, mut pairs) = (cluster.http(leader), 0);
    thread::scope(|scope| {
        let writer = scope.spawn(|| (1..=20).for_each(|n| drop(Caller::default().write_var(http, "order", n, ""))));
        while !writer.is_finished() {
            if let (Ok(first), Ok(second)) =
                (cluster.get(follower, "order", "?consistent"), cluster.get(leader, "order", ""))
            {
                assert!(second >= first, "{first:?}, then {second:?}");
                pairs += 1;
            }
        }
    });
    assert!(pairs > 0);
}

#[test]
#[ignore = "needs strace"]
fn a_follower_that_is_behind_marks_its_stale_reads_as_out_of_date() {
    let cluster = Cluster::start(Shape::of(3).cluster("stalled_sync = \"10m\""));
    let leader = cluster.until_leader();
    let follower = cluster.running_but(leader)[0];
    let read = |is_current: bool| {
        let response = Caller::default().get(cluster.http(follower), "/v1/vars?stale").ok();
        response.filter(|response| response.known_leader() == Some(is_current))
    };
    let hanging = SlowSyncs::of(&cluster, follower, Duration::from_secs(600));
    (0..2).for_each(|n| assert!(cluster.put(leader, "hang", n).is_ok()));
    assert!(eventually("the mark", || read(false)).last_contact_ms() >= Some(5000));
    drop(hanging);
    assert!(eventually("its end", || read(true)).text().contains("hang"));
}

// R8.4
#[test]
#[ignore = "needs strace"]
fn a_leader_whose_sync_hangs_hands_over_long_before_its_limit() {
    let cluster = Cluster::start(Shape::of(3).cluster("stalled_sync = \"10m\""));
    let old = cluster.until_leader();
    let others = cluster.running_but(old);
    let hanging = SlowSyncs::of(&cluster, old, Duration::from_secs(600));
    eventually("a write at another server", || cluster.put(others[0], "hang", 1).ok());
    assert_ne!(cluster.until_leader_of(&others), old);
    eventually("a write through the old leader", || cluster.put(old, "hang", 2).ok());
    drop(hanging);
    cluster.until_held(old, "hang", 2);
}

#[test]
#[ignore = "needs strace"]
fn a_snapshot_is_installed_although_its_syncs_together_exceed_the_limit() {
    let shape = Shape::of(3).cluster("stalled_sync = \"1s\"").tables("[variables]\nmax_size = \"512KiB\"").direct();
    let mut cluster = Cluster::start(shape);
    let behind = cluster.running_but(cluster.until_leader())[0];
    cluster.kill(behind);
    let others = cluster.running();
    let body = format!(r#"{{"Items":{{"value":"{}"}}}}"#, "x".repeat(500_000));
    let mut number = 0;
    let has_snapshot = |at: &usize| {
        let files = std::fs::read_dir(cluster.servers[*at].setup.data_dir().join("snapshots")).unwrap();
        files.flatten().any(|file| file.path().extension().is_some_and(|kind| kind == "snap"))
    };
    while !others.iter().all(has_snapshot) {
        number += 1;
        assert!(number < 2000, "no snapshot was taken");
        let target = format!("/v1/var/large/{}", number % 130);
        drop(Caller::default().request(
            cluster.http(others[0]),
            "PUT",
            &target,
            body.as_bytes(),
            Duration::from_secs(20),
        ));
    }
    eventually("the last write", || cluster.put(others[0], "last", 1).ok());
    cluster.run(behind);
    let (_slow, began) = (SlowSyncs::of(&cluster, behind, Duration::from_millis(250)), Instant::now());
    cluster.until_held(behind, "last", 1);
    assert!(began.elapsed() > Duration::from_secs(3), "the installation was not slow enough to show anything");
}
