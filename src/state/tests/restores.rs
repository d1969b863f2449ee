//! Tests of `RestoreFinish`: indexes, locks and fences across a restore.

use proptest::prelude::*;

use super::acl::{namespace, policy, token, upsert};
use super::operators::{bytes, high, restore_of};
use super::vars::*;
use super::*;
use crate::state::snapshot::read;
use crate::wire::body::node_pool::NodePool;
use crate::wire::entry::session::SessionOpen;
use crate::wire::entry::var::{LockName, VarOp};

const MIN_INDEX: u64 = 1 << 40;
const YEAR: i64 = 365 * 86_400 * SECOND;

impl World {
    pub(super) fn restore(&mut self, saved: &State, min_index: u64) -> ApplyResult {
        let mut commands = restore_of(1, &bytes(saved), 1000);
        let Some(Command::RestoreEnd(end)) = commands.pop() else { panic!("no end") };
        commands.into_iter().for_each(|command| drop(self.apply(command)));
        let result = self.apply(Command::RestoreFinish { end, min_index }).result;
        assert_eq!(read(&bytes(&self.state)).unwrap().table_digests(), self.state.table_digests());
        result
    }

    fn takes(&mut self, op: VarOp) -> bool {
        !self.apply(all([op])).result.is_refusal()
    }

    fn renews(&mut self, path: &str, lock_id: &str) -> bool {
        let name = LockName { namespace: "default".into(), path: path.into(), lock_id: lock_id.into() };
        !self.apply(Command::LockRenew(name)).result.is_refusal()
    }
}

// R1.95
#[test]
fn indexes_continue_above_the_snapshot_without_a_jump_in_the_log() {
    for (min_index, expected) in [(MIN_INDEX, MIN_INDEX), (0, high().index().0 + 1)] {
        let mut world = World::default();
        assert_eq!(world.restore(&high(), min_index), ApplyResult::Done);
        assert!(world.state.index().0 < 10 && world.state.api_index() == Index(expected));
        let var = world.var("app/x");
        assert_eq!(
            (var.create_index, var.modify_index),
            (high().var("default", "app/x").unwrap().create_index, expected)
        );
        assert!(world.takes(acquire("lock", ID)));
        assert_eq!((world.var("lock").fence, world.state.vars_index().0), (expected + 1, expected + 1));
        // A snapshot with an offset is restored above its API index, and no restore lowers the index.
        let mut next = World::default();
        next.restore(&world.state, 0);
        assert_eq!(next.state.api_index().0, expected + 2);
        next.restore(&State::new(), 0);
        assert!(next.state.api_index().0 > expected + 2);
    }
}

#[test]
fn an_index_near_two_to_the_53_is_refused() {
    let mut world = World::of([all([set("kept")])]);
    assert!(world.restore(&high(), 1 << 53).is_refusal());
    assert!(world.state.var("default", "kept").is_some() && world.state.api_index() == world.state.index());
}

// R1.95
#[test]
fn every_row_that_a_restore_changes_gets_its_index() {
    let changes = |version: &str| {
        let token = crate::wire::body::acl::AclToken { name: version.into(), ..token("t") };
        [all([set("changed")]), sent("n").version(version).command(), upsert(&[token]), policy("p", ""), namespace("x")]
    };
    let mut world = World::of([all([set("same"), set("deleted")])].into_iter().chain(changes("1")));
    let saved = world.state.clone();
    let pool = Command::NodePoolUpsert { pools: vec![NodePool { name: "gpu".into(), ..NodePool::default() }] };
    changes("2").into_iter().chain([all([delete("deleted")]), pool]).for_each(|command| drop(world.apply(command)));
    world.restore(&saved, MIN_INDEX);
    let state = &world.state;
    let indexes = [
        world.var("changed").modify_index,
        world.var("deleted").modify_index,
        state.node("n").unwrap().modify_index,
        state.tokens_from("").next().unwrap().body.modify_index,
        state.policy("p").unwrap().body.modify_index,
        state.namespace("x").unwrap().modify_index,
        state.vars_index().0,
        state.node_pools_index().0,
    ];
    assert_eq!(indexes, [MIN_INDEX; 8]);
    assert_eq!(world.var("same").modify_index, 1, "a check-and-set of an unchanged variable still works");
}

#[test]
fn a_snapshot_newer_than_the_cluster_marks_every_row() {
    let mut lost = World::of([all([set("a")])]);
    let mut rolled_back = World { state: lost.state.clone() };
    (0..10).for_each(|_| drop(lost.apply(Command::Noop)));
    rolled_back.restore(&lost.state, MIN_INDEX);
    assert_eq!(rolled_back.var("a").modify_index, MIN_INDEX);
}

// R8.1
#[test]
fn live_locks_stay_with_their_holders_and_ended_ones_do_not_return() {
    let mut world = World::of([all([set("taken"), acquire("passed", ID), acquire("ended", ID), acquire("kept", ID)])]);
    let saved = world.state.clone();
    let elsewhere = VarOp { namespace: "x".into(), ..acquire("new", OTHER) };
    world.apply(namespace("x"));
    assert!(world.takes(elsewhere) && world.takes(release("ended", ID)) && world.takes(release("passed", ID)));
    let later = |path| VarOp { encrypted: Some(encrypted("k1", "later")), ..acquire(path, OTHER) };
    assert!(world.takes(later("passed")) && world.takes(later("taken")) && world.takes(later("new")));
    let fence = world.var("passed").fence;
    world.restore(&saved, MIN_INDEX);
    for (path, holder, other) in [("kept", ID, OTHER), ("passed", OTHER, ID), ("taken", OTHER, ID), ("new", OTHER, ID)]
    {
        assert!(world.renews(path, holder) && !world.takes(acquire(path, other)), "{path}");
    }
    assert!(!world.renews("ended", ID) && world.var("ended").lock.is_none());
    assert_eq!((&world.var("taken").encrypted, &world.var("new").encrypted), (&Some(encrypted("k1", "new")), &None));
    assert!(world.state.var("x", "new").is_some() && world.state.namespace("x").is_some());
    assert!(world.takes(fenced(fence, under(OTHER, set("passed")))));
}

#[test]
fn a_new_cluster_gives_saved_locks_and_sessions_a_ttl_in_its_own_log_time() {
    let mut lost = World::of([const { Command::Noop }; 5]);
    lost.apply_at(START + YEAR, all([acquire("a", ID)]));
    lost.apply(Command::SessionOpen(SessionOpen { ttl: 20 * SECOND, ..SessionOpen::default() }));
    let mut world = World::default();
    world.restore(&lost.state, MIN_INDEX);
    let now = world.state.time_unix_nanos();
    assert_eq!(world.state.next_lock_due(), Some(now + 25 * SECOND));
    assert_eq!(world.state.next_session_look(), Some(now + 20 * SECOND));
    assert!(world.renews("a", ID));
    // A session that this cluster has closed stays closed.
    world.apply(Command::SessionClose { id: 7 });
    world.restore(&lost.state, MIN_INDEX);
    assert_eq!(world.state.session_count(), 0);
}

fn any_op() -> impl Strategy<Value = VarOp> {
    (0..5, prop::sample::select(vec!["a", "b", "c"]), prop::sample::select(vec![ID, OTHER]), 0..60_u64).prop_map(
        |(kind, path, id, fence)| match kind {
            0 => acquire(path, id),
            1 => release(path, id),
            2 => fenced(fence, delete(path)),
            3 => delete(path),
            _ => fenced(fence, set(path)),
        },
    )
}

proptest! {
    // R8.1
    #[test]
    fn no_fence_falls_and_no_held_lock_is_lost(
        saved in prop::collection::vec(any_op(), 0..20),
        later in prop::collection::vec(any_op(), 0..20),
        in_place: bool,
    ) {
        let saved = World::of(saved.into_iter().map(|op| all([op]))).state;
        let mut world = World { state: if in_place { saved.clone() } else { State::new() } };
        later.into_iter().for_each(|op| drop(world.apply(all([op]))));
        let before = world.state.clone();
        world.restore(&saved, MIN_INDEX);
        for path in ["a", "b", "c"] {
            let fence = |state: &State| state.vars.fence_of(&format!("default\0{path}"));
            prop_assert_eq!(fence(&world.state), fence(&before).max(fence(&saved)));
            let lock = |state: &State| state.var("default", path).and_then(|var| var.lock.clone());
            if in_place || lock(&before).is_some() {
                prop_assert_eq!(lock(&world.state), lock(&before));
            }
        }
    }
}
