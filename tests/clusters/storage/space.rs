//! A state that outgrows its disks, and disks that another program fills (R8.17).

use std::fs;
use std::time::Duration;

use serde_json::{Value, json};

use crate::rig::cluster::{Caller, Cluster, Shape, SmallDisk};
use crate::rig::eventually;
use crate::rig::nodes::{id, registration};
use crate::rig::rpc::call_once;

const MIB: u64 = 1 << 20;
/// Size of a variable's value.
const VALUE_BYTES: u64 = 60_000;
const LOCK_ID: &str = "10c40001-0000-4000-8000-000000000001";

fn on_disks(shape: Shape, size: &str) -> (Cluster, Vec<SmallDisk>) {
    let mut cluster = Cluster::prepare(shape);
    let disks: Vec<_> = cluster.servers.iter().map(|server| SmallDisk::at(&server.setup.data_dir(), size)).collect();
    (0..disks.len()).for_each(|at| cluster.run(at));
    cluster.until_ready();
    (cluster, disks)
}

fn request(cluster: &Cluster, at: usize, method: &str, target: &str, body: &Value) -> Result<(), String> {
    let body = if body.is_null() { String::new() } else { body.to_string() };
    let response =
        Caller::default().request(cluster.http(at), method, target, body.as_bytes(), Duration::from_secs(20));
    let response = response.map_err(|error| format!("{error:?}"))?;
    if response.status < 300 { Ok(()) } else { Err(format!("{}: {}", response.status, response.text())) }
}

/// Writes a large variable. Its value is random, because stored values are compressed.
fn put_large(cluster: &Cluster, number: u64) -> Result<(), String> {
    let mut bits = number.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1;
    let mut next = || {
        bits = bits.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        char::from(b'#' + u8::try_from((bits >> 40) % 57).unwrap())
    };
    let value: String = (0..VALUE_BYTES).map(|_| next()).collect();
    request(cluster, 0, "PUT", &format!("/v1/var/large/{number}"), &json!({ "Items": { "value": value } }))
}

fn lock(cluster: &Cluster, at: usize, operation: &str) -> Result<(), String> {
    let body = json!({ "Lock": { "ID": LOCK_ID, "TTL": "1h" } });
    request(cluster, at, "PUT", &format!("/v1/var/held?lock-{operation}"), &body)
}

fn snapshots(cluster: &Cluster, at: usize) -> Vec<String> {
    let listing = fs::read_dir(cluster.servers[at].setup.data_dir().join("snapshots")).unwrap();
    let names = listing.map(|entry| entry.unwrap().file_name().into_string().unwrap());
    names.filter(|name| name.ends_with(".snap")).collect()
}

fn until_refused(cluster: &Cluster) {
    let is_refused = |at| cluster.put(at, "small", 1).is_err_and(|why| why.contains("writes are refused"));
    eventually("refusals", || cluster.running().into_iter().all(is_refused).then_some(()));
}

fn restart_all(cluster: &mut Cluster) {
    let all = cluster.running();
    all.iter().for_each(|at| cluster.kill(*at));
    all.iter().for_each(|at| cluster.run(*at));
    for at in all {
        eventually("a read", || cluster.get(at, "small", "").ok());
    }
}

/// Overwrites a state that fits, lets it grow until it does not, and recovers by deleting it.
fn outgrow(shape: Shape, size: &str, fitting_bytes: u64) {
    let (mut cluster, _disks) = on_disks(shape, size);
    cluster.put(0, "small", 1).unwrap();
    lock(&cluster, 0, "acquire").unwrap();
    let mut count = fitting_bytes / VALUE_BYTES;
    for number in (0..count).cycle().take(usize::try_from(3 * count).unwrap()) {
        eventually("a write that fits", || put_large(&cluster, number).ok());
    }
    eprintln!("snapshots: {:?}", cluster.running().into_iter().map(|at| snapshots(&cluster, at)).collect::<Vec<_>>());
    let last = cluster.running().len() - 1;
    let reserve = cluster.daemon(0).metric("holdfast.disk.min_free");
    assert!(reserve > fitting_bytes as f64 / 2.0, "the reserve grows with the state: {reserve}");
    // The first refusal may end as soon as the log is shortened.
    for _ in 0..2 {
        let refusal = loop {
            count += 1;
            assert!(count < 10 * fitting_bytes / VALUE_BYTES, "writes are never refused");
            if let Some(why) = put_large(&cluster, count - 1).err().filter(|why| why.contains("writes are refused")) {
                break why;
            }
        };
        eprintln!("after {} MiB: {refusal}", count * VALUE_BYTES / MIB);
        restart_all(&mut cluster);
    }
    for at in cluster.running() {
        assert_eq!(cluster.get(at, "small", ""), Ok(Some(1)), "reads go on");
        lock(&cluster, at, "renew").unwrap();
    }
    for number in 0..count {
        request(&cluster, last, "DELETE", &format!("/v1/var/large/{number}"), &Value::Null).unwrap();
    }
    for at in cluster.running() {
        eventually("writes again", || put_large(&cluster, 0).and_then(|()| cluster.put(at, "small", 2)).ok());
        cluster.daemon(at).until_metric("holdfast.disk.writes_refused", 0.0);
    }
}

// R8.17
#[test]
#[ignore = "needs root, to mount a disk"]
fn a_state_that_outgrows_its_disks_is_served_and_can_be_deleted() {
    // The full size, with default settings, takes minutes.
    if std::env::var_os("HOLDFAST_FULL_SIZE").is_some() {
        outgrow(Shape::of(3), "400m", 98 * MIB);
    } else {
        outgrow(Shape::of(3).cluster("min_free_space = \"32MiB\""), "72m", 6 * MIB);
    }
}

// R8.17
#[test]
#[ignore = "needs root, to mount a disk"]
fn a_snapshot_that_does_not_fit_is_postponed_until_variables_are_deleted() {
    let (mut cluster, disks) = on_disks(Shape::of(1), "400m");
    cluster.put(0, "small", 1).unwrap();
    let count = 16 * MIB / VALUE_BYTES;
    // Each variable is written twice, so that a snapshot would free half of the log.
    (0..count).chain(0..count).for_each(|number| put_large(&cluster, number).unwrap());
    cluster.kill(0);
    assert!(snapshots(&cluster, 0).is_empty());
    disks[0].fill(10 * MIB);
    cluster.run(0);
    until_refused(&cluster);
    assert_eq!(cluster.get(0, "small", ""), Ok(Some(1)));
    assert!(snapshots(&cluster, 0).is_empty());
    for number in 0..count {
        request(&cluster, 0, "DELETE", &format!("/v1/var/large/{number}"), &Value::Null).unwrap();
    }
    eventually("the space of the log", || (disks[0].free() > 20 * MIB).then_some(()));
    disks[0].clear();
    eventually("writes again", || cluster.put(0, "small", 2).ok());
    restart_all(&mut cluster);
    assert_eq!((cluster.get(0, "small", ""), cluster.get(0, "large/0", "")), (Ok(Some(2)), Ok(None)));
}

// R8.17
#[test]
#[ignore = "needs root, to mount a disk"]
fn locks_and_nodes_stay_alive_while_writes_are_refused() {
    let (cluster, disks) = on_disks(Shape::of(3), "160m");
    lock(&cluster, 0, "acquire").unwrap();
    let node = registration(&id(1));
    call_once(cluster.daemon(0).rpc, "Node.Register", &node).ok();
    disks.iter().for_each(|disk| disk.fill(20 * MIB));
    until_refused(&cluster);
    for (at, status) in [(0, "ready"), (1, "initializing"), (2, "ready")] {
        lock(&cluster, at, "renew").unwrap();
        call_once(cluster.daemon(at).rpc, "Node.Register", &node).ok();
        let heartbeat =
            json!({ "Region": "global", "NodeID": id(1), "Status": status, "AuthToken": node["Node"]["SecretID"] });
        call_once(cluster.daemon(at).rpc, "Node.UpdateStatus", &heartbeat).ok();
    }
    lock(&cluster, 1, "release").unwrap();
    assert!(lock(&cluster, 2, "acquire").unwrap_err().contains("writes are refused"));
}
