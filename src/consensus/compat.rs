//! Public paths of released versions, kept as aliases. The library itself uses the current paths.
//!
//! A `pub(crate)` module here has the name of a module that still exists, which re-exports its contents.

#![allow(missing_docs)]

pub use crate::consensus::raft::io::{HardState, Log, MemberChange, Persist, Progress};

pub(crate) mod engine {
    pub use crate::consensus::engine::StartParams as Beginning;
}

pub(crate) mod lease {
    pub mod port {
        pub use crate::consensus::lease::io::LeaseTimes as Times;
        pub use crate::consensus::lease::io::*;
    }
}

pub mod log {}

pub(crate) mod raft {
    pub mod port {
        pub use crate::consensus::raft::io::*;
    }
}
