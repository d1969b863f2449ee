//! Calls that wait without a thread: for a leader, for a change to their data, or for a lock.

mod ahead;
pub(super) mod holding;
mod lock_order;
pub(crate) mod lock_queue;
pub(super) mod parking;
