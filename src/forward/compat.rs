//! Public paths of released versions, kept as aliases. The library itself uses the current paths.
//!
//! A `pub(crate)` module here has the name of a module that still exists, which re-exports its contents.

#![allow(missing_docs)]

pub mod carriage {
    pub use crate::forward::resumable::ResumableStream as Carriage;
    pub use crate::forward::resumable::*;
}

pub(crate) mod outbound {
    pub use crate::forward::outbound::OutboundRequest as Letter;
    pub use crate::forward::outbound::OutboundResult as Ended;
}

pub mod regions {
    pub use crate::forward::servers::Servers as Regions;
}

pub(crate) mod retry {
    pub use crate::forward::retry::ForwardFailure as Ended;
    pub use crate::forward::retry::Idempotency as Kind;
    pub use crate::forward::retry::RetryDecision as Next;
}

pub(crate) mod route {
    pub use crate::forward::route::RouteStatus as Known;
}

pub mod tries {
    pub use crate::forward::retry_budget::FailedAttempt as Stay;
    pub use crate::forward::retry_budget::RetryBudget as Tries;
    pub use crate::forward::retry_budget::*;
}
