//! Locks.

mod waiters;
