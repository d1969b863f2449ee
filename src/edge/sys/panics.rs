//! Turns panics into errors, and keeps the mutexes that they poison usable.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Mutex, MutexGuard, PoisonError};

use crate::base::panics::panic_text;

/// Runs `work`. If it panics, returns the panic's message as the error.
pub(in crate::edge) fn catch_panic<T>(work: impl FnOnce() -> T) -> Result<T, String> {
    catch_unwind(AssertUnwindSafe(work)).map_err(|panic| panic_text(&*panic))
}

/// Locks a mutex, even if a thread has panicked while holding it.
pub(in crate::edge) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
