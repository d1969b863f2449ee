//! The tables of calls in progress and of parked blocking queries.

pub(super) mod calls;
pub(super) mod next;
pub(crate) mod parked;
