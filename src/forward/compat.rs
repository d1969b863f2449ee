//! Public paths of released versions, kept as aliases. The library itself uses the current paths.

#![allow(missing_docs)]

pub mod carriage {
    pub use crate::forward::resumable::*;
}

pub mod tries {
    pub use crate::forward::retry_budget::*;
}
