//! Public paths of released versions, kept as aliases. The library itself uses the current paths.
//!
//! A `pub(crate)` module here has the name of a module that still exists, which re-exports its contents.

#![allow(missing_docs)]

pub(crate) mod host {
    pub use crate::base::host::TrustedOrigin as Trusted;
}

pub mod nearest {
    pub use crate::base::suggest::*;
}

pub(crate) mod network {
    pub use crate::base::network::ParseNetworkError as NotANetwork;
}

pub mod text {
    pub use crate::base::encoding::EncodingError as NotText;
    pub use crate::base::encoding::*;
}
