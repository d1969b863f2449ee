//! Many clients wait for locks while the leadership is transferred or the leader is killed, on both engines and behind a
//! relay (R8.28).

use holdfast::internal::sim::{Mutant, Options};

use crate::rig::{Worlds, run_briefly, seeds, try_all};

#[test]
#[ignore = "needs an optimized build"]
fn all_is_well_with_waiters_at_changing_leaders() {
    try_all(seeds(12), Options::with_lock_waiters, run_briefly, |report| assert!(report.reigns > 1));
}

#[test]
#[ignore = "needs an optimized build"]
fn a_killed_leader_that_leads_again_gets_the_order_back() {
    // In the second, it leads before it has linked to the others. In the third, it links before it is ready to lead.
    for seed in [1_799_531_945_024, 1_799_547_647_000, 1_799_547_647_126] {
        try_all(seed..seed + 1, Options::with_lock_waiters, run_briefly, |_| {});
    }
}

#[test]
#[ignore = "needs an optimized build"]
fn order_forgotten_by_a_new_leader_is_caught() {
    let with_mutant = |seed, mutant| Options { fault: Some(mutant), ..Options::with_lock_waiters(seed) };
    let worlds = Worlds { seeds: 0, of: Options::with_lock_waiters, with_mutant };
    worlds.catch_with(Mutant::ForgetLockOrder, 40, &[&["had its turn before"]]);
}
