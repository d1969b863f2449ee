//! Tests that fences refuse a stalled lock holder, even if the variable was deleted and created again (R8.1).

use super::vars::*;
use super::*;
use crate::state::var::VarOutcome;
use crate::state::var::fences::{Fences, MAX_FENCES, MAX_NAMESPACES};

#[test]
fn write_with_stale_fence_conflicts() {
    let mut world = World::default();
    let first = world.ok(acquire("a", ID)).unwrap().fence;
    world.apply(Command::LockBreak { namespace: "default".into(), path: "a".into() });
    let second = world.ok(acquire("a", OTHER)).unwrap().fence;
    assert!(second > first && first > 0);
    world.ok(release("a", OTHER));
    let stored = world.state.var("default", "a").cloned();
    for op in [set("a"), cas("a", 4), delete("a"), delete_cas("a", 4), acquire("a", ID), release("a", ID)] {
        assert_eq!(world.write(fenced(first, op)), VarOutcome::Conflict(stored.clone()));
    }
    world.ok(fenced(second, set("a")));
    world.ok(set("a"));
    assert_eq!(world.var("a").fence, second, "a write without a fence lowers nothing");
    world.ok(fenced(second + 100, set("a")));
    assert_eq!(world.write(fenced(second, set("a"))), VarOutcome::Conflict(world.state.var("default", "a").cloned()));
    let third = world.ok(acquire("a", ID)).unwrap().fence;
    assert_eq!(third, second + 101, "never below what a write brought");
}

#[test]
fn a_fence_outlives_its_variable() {
    let mut world = World::default();
    let fence = world.ok(acquire("a", ID)).unwrap().fence;
    world.ok(release("a", ID));
    world.ok(fenced(fence + 50, delete("a")));
    assert_eq!(world.write(fenced(fence, set("a"))), VarOutcome::Conflict(None));
    assert_eq!(world.write(fenced(fence, delete("a"))), VarOutcome::Conflict(None));
    assert_eq!(world.ok(set("a")).unwrap().fence, fence + 50);
    world.ok(delete("a"));
    assert_eq!(world.ok(acquire("a", ID)).unwrap().fence, fence + 51);
    // Also where there was nothing to remove: an older writer may come yet.
    world.ok(fenced(9, delete("b")));
    assert_eq!(world.state.vars_index().0, world.state.index().0 - 1);
    assert_eq!(world.write(fenced(8, set("b"))), VarOutcome::Conflict(None));
    // A refused write changes no fence.
    assert_eq!(world.write(fenced(99, cas("b", 7))), VarOutcome::Conflict(None));
    world.ok(fenced(9, set("b")));
    let applied = world.apply(all([fenced(1000, set("b")), cas("b", 1)]));
    assert_eq!(outcomes(&applied)[0], VarOutcome::Skipped);
    assert_eq!(world.var("b").fence, 9);
}

#[test]
fn fences_are_bounded() {
    let mut fences = Fences::default();
    let most = MAX_FENCES as u64;
    for nth in 1..=most {
        fences.keep(format!("ns\0p{nth}").into(), 10 + nth);
    }
    assert_eq!((fences.len(), fences.floor_of("ns"), fences.of("ns\0x")), (MAX_FENCES, 0, 0));
    fences.keep("ns\0new".into(), 3);
    assert_eq!((fences.len(), fences.floor_of("ns")), (MAX_FENCES, 3), "the lowest goes, though it came last");
    assert_eq!((fences.of("ns\0new"), fences.of("ns\0p1")), (3, 11));
    fences.keep("ns\0newer".into(), 9999);
    assert_eq!((fences.floor_of("ns"), fences.of("ns\0p1"), fences.of("ns\0x")), (11, 11, 11));
    assert_eq!((fences.len(), fences.floor(), fences.of("other\0x")), (MAX_FENCES, 0, 0), "others notice nothing");
    fences.keep("ns\0older".into(), 11);
    assert_eq!(fences.len(), MAX_FENCES, "the floor says so already");
    fences.forget("ns\0newer");
    fences.keep("ns\0again".into(), 12);
    fences.keep("ns\0again".into(), 11);
    assert_eq!((fences.len(), fences.of("ns\0again")), (MAX_FENCES, 12), "what is kept never falls");
    fences.raise_floor(5);
    assert_eq!((fences.floor(), fences.floor_of("ns")), (5, 11));
    fences.raise_floor(13);
    assert_eq!((fences.len(), fences.of("ns\0p2")), (MAX_FENCES - 3, 13), "2, 3 and the new one");
    fences.check_invariants();
}

// A client that writes and removes very many variables harms its own namespace alone.
#[test]
fn the_fullest_namespace_forgets_first() {
    let mut fences = Fences::default();
    for nth in 0..1_000 {
        fences.keep(format!("a\0p{nth}").into(), 10 + nth);
    }
    for nth in 0..MAX_FENCES as u64 + 500 {
        fences.keep(format!("b\0p{nth}").into(), 1 << 60);
    }
    fences.check_invariants();
    assert_eq!((fences.of("a\0p0"), fences.of("a\0new"), fences.of("c\0new")), (10, 0, 0));
    assert_eq!(fences.of("b\0new"), 1 << 60);
    fences.forget_all_of("b");
    assert_eq!((fences.of("b\0new"), fences.of("b\0p9"), fences.len()), (0, 0, 1_000));
    fences.check_invariants();
    // Namespaces that have a floor and nothing else are bounded too.
    for nth in 0..MAX_NAMESPACES as u64 + 10 {
        fences.raise_floor_of(&format!("n{nth:05}"), 3 + nth);
    }
    assert!(fences.floor() > 0 && fences.floor_of("n00000") >= 3);
    fences.check_invariants();
    fences.forget_all_of("*");
    assert_eq!(fences.floor(), 0);
    fences.check_invariants();
}

#[test]
fn fence_below_the_floor_conflicts() {
    let mut world = World::default();
    world.state.vars.fences.raise_floor(20);
    assert_eq!(world.write(fenced(19, set("a"))), VarOutcome::Conflict(None));
    world.ok(fenced(20, set("a")));
    assert_eq!(world.ok(set("b")).unwrap().fence, 20, "else an older write would be let in now");
    assert_eq!(world.ok(acquire("c", ID)).unwrap().fence, 21);
    world.ok(delete("a"));
    assert_eq!(world.state.vars.fences.len(), 0);
}

/// Returns a world with a floor of 100, and the fences of two held locks and of a released one below it.
fn under_a_floor() -> (World, [u64; 3]) {
    let mut world = World::default();
    let fences = ["old", "newer", "ended"].map(|path| world.ok(acquire(path, ID)).unwrap().fence);
    world.ok(release("ended", ID));
    world.ok(fenced(50, set("recorded")));
    world.ok(fenced(200, delete("deleted")));
    assert!(!world.state.needs_fence_exemption(&all([set("a")])));
    world.state.vars.fences.raise_floor_of("default", 100);
    assert!(!passes(&mut world, fences[0], "a") && world.state.needs_fence_exemption(&all([set("a")])));
    world.apply(Command::FencesExemptHeld);
    assert!(!world.state.needs_fence_exemption(&all([set("a")])));
    (world, fences)
}

fn passes(world: &mut World, fence: u64, path: &str) -> bool {
    matches!(world.write(fenced(fence, set(path))), VarOutcome::Ok(_))
}

#[test]
fn a_floor_refuses_only_locks_that_have_ended() {
    let (mut world, [old, newer, ended]) = under_a_floor();
    world.ok(set("unfenced"));
    world.state.check_summary();
    for path in ["unused", "unfenced"] {
        for (fence, is_taken) in [(ended, false), (old, true), (old, true), (ended, false), (newer, true), (old, false)]
        {
            assert_eq!(passes(&mut world, fence, path), is_taken, "{fence} at {path}");
            world.state = snapshot::read(&snapshot::write(&world.state).flatten().collect::<Vec<_>>()).unwrap();
        }
        assert!(world.state.check_verdicts(section::tag::VARS).iter().any(|what| what.contains("a recorded fence")));
    }
    assert!(!passes(&mut world, old, "recorded") && !passes(&mut world, old, "deleted"));
    world.ok(acquire("unfenced", OTHER));
    world.ok(release("unfenced", OTHER));
    assert!(!passes(&mut world, newer, "unfenced"), "a lock records its fence");
    world.ok(fenced(newer, delete("unused")));
    world.apply(Command::LockBreak { namespace: "default".into(), path: "old".into() });
    assert!(!passes(&mut world, old, "unused") && passes(&mut world, newer, "unused"));
}

#[test]
fn a_restore_keeps_floors_apart_from_recorded_fences() {
    let (mut world, [old, newer, ended]) = under_a_floor();
    let saved = World::of([all([set("gone"), set("taken")])]).state;
    world.ok(fenced(newer, set("taken")));
    assert_eq!(world.restore(&saved, 0), ApplyResult::Done);
    assert!(passes(&mut world, old, "gone") && !passes(&mut world, ended, "gone"));
    assert!(passes(&mut world, newer, "taken") && !passes(&mut world, old, "taken"));
}
