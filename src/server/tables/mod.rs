//! The tables of calls in progress and of parked blocking queries.

pub(super) mod calls;
pub(crate) mod parked;
