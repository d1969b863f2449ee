//! Public paths of released versions, kept as aliases. The library itself uses the current paths.

#![allow(missing_docs)]

pub mod nearest {
    pub use crate::base::suggest::*;
}

pub mod text {
    pub use crate::base::encoding::*;
}
