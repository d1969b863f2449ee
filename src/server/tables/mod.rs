//! The tables of calls in progress and of parked blocking queries, and the types that describe a call.

pub(super) mod calls;
pub(super) mod identity;
pub(super) mod next;
pub(crate) mod parked;
