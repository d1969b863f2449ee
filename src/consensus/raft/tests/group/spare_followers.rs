//! Tests of the batches that a spare follower gets during a series of writes.

use super::*;
use crate::base::rng::Rng;

/// Returns a group in a series of writes, and the positions of its leader, its fast follower and its spare one.
fn busy() -> (Group, [usize; 3]) {
    let (mut group, leader) = Group::led(&limits());
    assert!((0..70).all(|_| group.commits(leader)));
    let mut followers = [(leader + 1) % 3, (leader + 2) % 3];
    followers.sort_by_key(|at| group.stored(*at));
    let [spare, fast] = followers;
    assert!(group.stored(spare) < group.stored(fast));
    (group, [leader, fast, spare])
}

impl Group {
    fn stored(&self, at: usize) -> u64 {
        self.rigs[at].replica.node.raft.raft_log.persisted
    }

    /// Returns whether a write is applied while no time passes.
    fn commits(&mut self, leader: usize) -> bool {
        self.rigs[leader].propose([1]);
        self.deliver();
        self.rigs[leader].state.index().0 == self.stored(leader)
    }

    fn wait(&mut self, millis: u64) {
        for rig in &mut self.rigs {
            rig.now += Duration::from_millis(millis);
            if rig.replica.poll_timeout().is_some_and(|at| at <= rig.now) {
                rig.input(Input::Timeout);
            }
        }
        self.deliver();
    }
}

#[test]
fn the_spare_follower_takes_the_place_of_a_failed_one() {
    let (mut group, [leader, fast, spare]) = busy();
    group.cut = vec![group.rigs[fast].replica.id.0];
    assert!(!group.commits(leader));
    group.wait(15);
    assert_eq!([group.rigs[leader].state.index().0, group.stored(spare)], [group.stored(leader); 2]);
    assert!((0..100).all(|_| group.commits(leader)));
}

#[test]
fn a_full_window_releases_the_held_entries() {
    let (mut group, [leader, fast, spare]) = busy();
    assert!((0..300).all(|_| group.commits(leader)));
    assert!(group.stored(leader) - group.stored(fast).min(group.stored(spare)) < 256);
}

#[test]
fn neither_a_read_nor_a_transfer_waits_for_a_batch() {
    let (mut group, [leader, _, spare]) = busy();
    group.rigs[spare].input(Input::ReadIndex { id: CallId(7) });
    group.deliver();
    assert!(group.rigs[spare].notices.contains(&Notice::ReadReady { id: CallId(7), ok: true }));
    assert!(group.commits(leader));
    let to = Some(group.rigs[spare].replica.id);
    group.rigs[leader].input(Input::Transfer { id: CallId(8), to });
    group.deliver();
    assert_eq!(group.leader(&[1, 2, 3]), Some(spare));
}

#[test]
fn applied_writes_are_on_a_majority_and_all_replicas_converge_despite_losses() {
    for seed in 0..8 {
        let ((mut group, [leader, fast, spare]), mut rng) = (busy(), Rng::from_seed(seed));
        for _ in 0..200 {
            if rng.chance(1, 20) {
                group.cut = vec![rng.below(6)];
            }
            group.commits(leader);
            group.wait(rng.below(4));
            assert!(group.rigs[leader].state.index().0 <= group.stored(fast).max(group.stored(spare)), "{seed}");
        }
        group.cut.clear();
        group.run(10);
        assert!(group.rigs.iter().all(|rig| rig.state.digest() == group.rigs[leader].state.digest()), "{seed}");
    }
}

#[test]
fn the_commit_of_a_large_batch_waits_longer_for_the_next_one() {
    let (mut group, [leader, fast, _]) = busy();
    group.rigs[leader].propose(1..=12);
    group.deliver();
    group.wait(14);
    assert!(group.rigs[fast].state.index() < group.rigs[leader].state.index());
    group.wait(1);
    assert!(group.rigs.iter().all(|rig| rig.state.index() == group.rigs[leader].state.index()));
}
