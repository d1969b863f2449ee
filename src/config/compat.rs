//! Public paths of released versions, kept as aliases. The library itself uses the current paths.
//!
//! A `pub(crate)` module here has the name of a module that still exists, which re-exports its contents.

#![allow(missing_docs)]

pub(crate) mod keys {
    pub use crate::config::keys::Unsupported as Later;
}
