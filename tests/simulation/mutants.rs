//! The checkers can fail: each mutant in the simulated edge is caught, and in how many seeds
//! (R7.2).

use holdfast::internal::sim::{Mutant, Options};

use crate::rig::Worlds;

const ONE: Worlds = Worlds { seeds: 0, of: Options::from_seed, with_mutant: Options::with_mutant_in_one };

mutants! {
    ONE, all of Mutant::ALL;
    ack_before_sync_is_caught: AckBeforeSync;
    skipped_sync_is_caught: SkipSync;
    lost_wake_up_is_caught: DropWakeUp;
    lost_watch_key_is_caught: LoseTouchedKey;
    write_proposed_twice_is_caught: ProposeTwice;
    read_of_an_old_state_is_caught: OldState;
    notice_before_state_publication_is_caught: NotifyBeforePublish;
    timer_following_the_wall_clock_is_caught: SkewedTimers;
    accepted_torn_record_is_caught: ForgetTornTail;
    duplicate_event_is_caught: DuplicateEvent;
    lost_event_is_caught: DropEvent;
    swap_of_job_outcomes_is_caught: SwapOutcomes;
    lost_job_outcome_is_caught: LoseOutcome;
    lost_proposal_resolution_is_caught: LoseResolution;
    ignored_short_write_is_caught: ForgetShortWrite;
    write_to_the_wrong_socket_is_caught: WrongSocket;
    late_timer_is_caught: LateTimeouts;
    unhandled_timer_is_caught: IgnoreTimeouts;
    leaked_socket_is_caught: LeakSocket;
    log_compacted_too_far_is_caught: CompactTooFar;
    unwritten_hard_state_is_caught: ForgetHardState;
    ignored_sync_failure_is_caught: IgnoreDiskError;
    page_cache_trusted_after_a_failed_sync_is_caught: TrustMemory;
    lost_eof_is_caught: LoseEof;
    lost_prefix_wake_up_is_caught: LosePrefixTouch;
    lost_variable_wake_up_is_caught: LoseVariableTouch;
    release_by_a_non_holder_is_caught: ReleaseAnybodysLock;
    accepted_stale_lock_is_caught: AcceptStaleLock;
    ignored_fence_is_caught: ForgetFence;
    fence_lost_on_delete_is_caught: LoseFenceOnDelete;
    acquire_during_the_lock_delay_is_caught: AcquireInDelay;
    partial_transaction_is_caught: HalfTransaction;
    lock_granted_out_of_order_is_caught: QueueOutOfOrder;
    ignored_renewal_is_caught: ForgetRenewal;
    missing_grace_period_is_caught: ForgetGrace;
    lock_that_never_expires_is_caught: ForgetExpiry;
}
