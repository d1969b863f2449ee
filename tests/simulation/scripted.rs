//! Rare coincidences that random seeds have found. A script brings each about in any seed, and asserts that it did.

use std::time::Duration;

use holdfast::internal::base::time::Instant;
use holdfast::internal::sim::clients::variables::VarRequest;
use holdfast::internal::sim::context::Event;
use holdfast::internal::sim::history::{Operation, Outcome, Reply, Request};
use holdfast::internal::sim::nemesis::ClusterNemesis;
use holdfast::internal::sim::options::GRACE;
use holdfast::internal::sim::{Options, World};
use holdfast::internal::state::node::NodeStatus;

use crate::rig::{seeds, try_all};

const SECOND: Duration = Duration::from_secs(1);

/// The follower whose disk fills up, the time at which it rejoins its cluster, and the time at which it has space again.
/// By then the leader no longer keeps the log for it.
const FULL_HOST: usize = 2;
const REJOINS_AT: Instant = Instant::from_nanos(25_000_000_000);
const FREED_AT: Instant = Instant::from_nanos(155_000_000_000);

/// Returns three servers without random faults, and with no client but the administrator.
fn idle(usual: Options) -> Options {
    let faultless = Options { nemeses: 0, drill: None, bad_wires: 0, pool_full: 0, ..usual };
    let unused = Options { nodes: 0, others: 0, keepers: 0, lockers: 0, sessions: 0, ..faultless };
    Options { servers: 3, spares: 0, busy: 45 * SECOND, ..unused }
}

/// Runs the world until `find` returns something. Fails after `limit` of virtual time.
#[track_caller]
fn wait_for<T>(world: &mut World, what: &str, limit: Duration, find: impl Fn(&World) -> Option<T>) -> T {
    let deadline = world.cx.now + limit;
    loop {
        if let Some(found) = find(world) {
            return found;
        }
        assert!(world.cx.now < deadline && world.step(), "waited {limit:?} for {what}: {:#?}", world.cx.log);
    }
}

/// Runs the world until a request that satisfies `is` has ended, and returns the first.
fn finished(world: &mut World, is: impl Fn(&Request) -> bool) -> Operation {
    let has_ended = |one: &&Operation| is(&one.request) && one.outcome != Outcome::Pending;
    wait_for(world, "a reply", 15 * SECOND, |world| world.cx.history.operations.iter().find(has_ended).cloned())
}

fn applied_index(world: &World, host: usize) -> u64 {
    world.process(host).unwrap().published_state().index().0
}

fn with_full_follower(seed: u64) -> Options {
    // The nodes make the state too large for the space that the follower gains by shortening its own log.
    let writing = Options {
        sessions: 3,
        silent_nodes: 4,
        snapshot_entries: 8,
        busy: 170 * SECOND,
        ..idle(Options::cluster(seed))
    };
    writing.with_full_disk(FULL_HOST, Instant::ZERO + 20 * SECOND, FREED_AT)
}

/// Returns a world in which a follower with a full disk has just rejoined, and needs a snapshot.
fn leave_follower_behind(options: Options) -> World {
    let mut world = World::new(options);
    world.cx.queue.push(Instant::ZERO + 15 * SECOND, Event::Cluster(ClusterNemesis::Part(vec![FULL_HOST])));
    world.cx.queue.push(REJOINS_AT, Event::Cluster(ClusterNemesis::Mend));
    world.run_until(REJOINS_AT + 3 * SECOND);
    world
}

#[test]
#[ignore = "needs an optimized build"]
fn follower_that_is_behind_forwards_a_consistent_read() {
    let script = |options| {
        let mut world = leave_follower_behind(options);
        let committed = world.cx.oracle.last();
        let request = Request::Var(VarRequest::Read { path: 0, min: 0, wait_nanos: 0, consistent: true });
        world.administer(request.clone(), Some(FULL_HOST));
        let read = finished(&mut world, |one| *one == request);
        assert!(matches!(read.outcome, Outcome::Done(_)), "{read:?}");
        assert!(applied_index(&world, FULL_HOST) < committed, "the follower has caught up");
        world.run()
    };
    try_all(seeds(2), with_full_follower, script, drop);
}

#[test]
#[ignore = "needs an optimized build"]
fn follower_gets_a_snapshot_soon_after_its_disk_has_space() {
    let script = |options| {
        let mut world = leave_follower_behind(options);
        world.run_until(FREED_AT);
        let installs = |world: &World| world.cx.injected.get("snapshots installed").copied();
        let (before, committed) = (installs(&world), world.cx.oracle.last());
        let caught_up = |world: &World| (applied_index(world, FULL_HOST) >= committed).then_some(());
        wait_for(&mut world, "the follower to catch up", 15 * SECOND, caught_up);
        assert!(installs(&world) > before, "the follower needed no snapshot");
        world.run()
    };
    try_all(seeds(2), with_full_follower, script, drop);
}

#[test]
#[ignore = "needs an optimized build"]
fn node_drained_as_its_ttl_expires_goes_down_promptly() {
    let of = |seed| Options { silent_nodes: 1, disk_blocks: false, ..idle(Options::cluster(seed)) };
    let script = |options| {
        let mut world = World::new(options);
        let drain_at = wait_for(&mut world, "a registration", 15 * SECOND, |world| {
            world.cx.history.operations.iter().find_map(|one| match one.outcome {
                Outcome::Done(Reply::Heard(_, ttl)) => {
                    Some(one.returned + (Duration::from_nanos(ttl) + GRACE - SECOND / 2))
                }
                _ => None,
            })
        });
        world.run_until(drain_at);
        // Slow syncs keep the drain uncommitted until the TTL has expired.
        world.cx.options.sync_delays = vec![SECOND * 3 / 4; 3];
        let nonce = world.cx.nonce();
        world.administer(Request::Drain { node: 0, nonce }, world.cx.watch.leader());
        let drain = finished(&mut world, |one| matches!(one, Request::Drain { .. }));
        world.cx.options.sync_delays.clear();
        let expiry = finished(&mut world, |one| matches!(one, Request::Expire { .. }));
        assert!((drain.invoked..drain.returned).contains(&expiry.invoked), "{drain:?} {expiry:?}");
        wait_for(&mut world, "the node to be down", 5 * SECOND, |world| {
            let status = world.process(0)?.published_state().node(&world.cx.fleet[0].id)?.status;
            (status == NodeStatus::Down).then_some(())
        });
        world.run()
    };
    try_all(seeds(2), of, script, drop);
}

#[test]
#[ignore = "needs an optimized build"]
fn only_member_is_not_retired_while_another_server_waits_to_join() {
    let of = |seed| Options { servers: 2, ..idle(Options::with_database(seed)) };
    let script = |options| {
        let mut world = World::new(options);
        world.cx.after(Duration::ZERO, Event::Cluster(ClusterNemesis::Part(vec![0])));
        world.run_until(Instant::ZERO + 5 * SECOND);
        let leader = world.cx.watch.leader().unwrap();
        assert!(world.cx.hosts[1 - leader].signing_keys.is_empty(), "the other server has joined");
        world.cx.after(Duration::ZERO, Event::Cluster(ClusterNemesis::Retire(leader)));
        world.cx.after(SECOND, Event::Cluster(ClusterNemesis::Mend));
        world.run()
    };
    try_all(seeds(2), of, script, drop);
}
