//! Public paths of released versions, kept as aliases. The library itself uses the current paths.
//!
//! A `pub(crate)` module here has the name of a module that still exists, which re-exports its contents.

#![allow(missing_docs)]

pub(crate) mod keepalive {
    pub use crate::mux::keepalive::KeepaliveAction as Due;
}

pub(crate) mod liveness {
    pub use crate::mux::liveness::CheckResult as Look;
    pub use crate::mux::liveness::DeadReason as Dead;
    pub use crate::mux::liveness::IdleBytes as Meant;
}

pub(crate) mod stream {
    pub use crate::mux::stream::OpenState as Uptake;
}
